//! Indexes messages that are in a group or are segments, by group position and by completeness.
//!
//! A logical message is complete when all of its segments are on the queue, and a group when all of its
//! logical messages are complete. Completeness is updated on each insertion and removal, so a get never has
//! to visit a message that it cannot take. An incomplete message or group costs a get nothing. A change of
//! completeness costs one pass over the affected message or group.
//!
//! A report on a grouped message has the group id and position of its original. Reports on the segments of a
//! message are reassembled only if they are all of one type. A get that only requires all segments to be
//! available accepts mixed types (IBM MQ documentation, "Reports and segmented messages").

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};

use mq_wire::{Feedback, GroupId, MessageFlags};

use super::Key;
use crate::queue::extra_attributes::GroupFields;

/// A condition on a message's group position and completeness that a get can require, in addition to ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupReadiness {
    /// The message is the first segment of the first logical message of its group.
    Start,
    /// The message is a segment of a complete logical message.
    Message,
    /// The message is the first segment of a logical message that can be reassembled.
    FirstSegment,
    /// The message is a member of a complete group.
    Group,
    /// The message starts its group, and its logical message is complete.
    StartOfMessage,
    /// The message starts its group, and the group is complete.
    StartOfGroup,
    /// The message is the first segment of a logical message that can be reassembled, and its group is
    /// complete.
    FirstSegmentInGroup,
    /// The message starts its group, and its logical message can be reassembled.
    FirstSegmentAtStart,
    /// The message starts a complete group, and its logical message can be reassembled.
    FirstSegmentAtGroupStart,
}

/// The position of a message in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupPosition {
    pub(crate) group_id: GroupId,
    pub(crate) seq_number: i32,
    pub(crate) offset: i32,
}

/// The indexed metadata of a grouped message or segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Member {
    pub(crate) flags: MessageFlags,
    /// The feedback code, if the message is a report.
    pub(crate) feedback: Option<Feedback>,
    /// The data length in bytes. For a report, this is the length of the original.
    pub(crate) length: u32,
    /// The part of `length` that is message properties, which segment offsets may exclude.
    pub(crate) properties: u32,
}

impl Member {
    /// Returns `true` if the message is a segment of a logical message.
    pub(crate) fn is_segment(self) -> bool {
        self.flags.intersects(MessageFlags::SEGMENT | MessageFlags::LAST_SEGMENT)
    }

    pub(crate) fn in_group(self) -> bool {
        self.flags.intersects(MessageFlags::MSG_IN_GROUP | MessageFlags::LAST_MSG_IN_GROUP)
    }

    /// Returns `true` if the message belongs to the last logical message of its group.
    pub(crate) fn is_last_in_group(self) -> bool {
        self.flags.contains(MessageFlags::LAST_MSG_IN_GROUP)
    }

    /// Returns `true` if the message is the last or only segment of its logical message.
    pub(crate) fn is_last_segment(self) -> bool {
        !self.is_segment() || self.flags.contains(MessageFlags::LAST_SEGMENT)
    }

    /// Returns `true` if a segment at offset `next` directly follows this one, which is at `offset`.
    fn is_followed_by(self, offset: i32, next: i32) -> bool {
        let distance = i64::from(next) - i64::from(offset);
        distance == i64::from(self.length) || distance == i64::from(self.length) - i64::from(self.properties)
    }
}

/// Identifies a logical message, or the reports of one type on it, by group id, sequence number and feedback
/// code.
type LogicalMessageId = (GroupId, i32, Option<Feedback>);

/// The state of a logical message that has at least one segment on the queue.
#[derive(Debug, Default)]
struct LogicalMessage {
    /// The total length of the segments in bytes, counting duplicates once. `properties` is the number of
    /// these bytes that are message properties.
    bytes: u64,
    properties: u64,
    /// The offset and key of the logical message's last segment. There can be several, because of duplicates.
    last_segments: BTreeSet<(i32, Key)>,
    is_complete: bool,
}

/// The state of a group that has at least one message on the queue.
#[derive(Debug, Default)]
struct Group {
    /// The sequence numbers and keys of the messages flagged as last in the group.
    last_messages: BTreeSet<(i32, Key)>,
    /// The number of complete logical messages in the group.
    complete_messages: usize,
    is_complete: bool,
}

/// The group and segment index of one queue.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// The members by logical message and offset. A report has a second entry under its feedback code.
    members: BTreeMap<(LogicalMessageId, i32, Key), Member>,
    /// The members of each group, in queue order.
    ordered: BTreeSet<(GroupId, Key)>,
    positions: BTreeMap<Key, (GroupPosition, Option<Feedback>)>,
    messages: BTreeMap<LogicalMessageId, LogicalMessage>,
    groups: BTreeMap<GroupId, Group>,
    /// For each [`GroupReadiness`] condition, the messages that satisfy it.
    ready: [BTreeSet<Key>; 9],
}

impl Groups {
    pub(super) fn is_empty(&self) -> bool {
        self.positions.is_empty()
    }

    pub(super) fn position(&self, key: Key) -> Option<GroupPosition> {
        self.positions.get(&key).map(|(position, _)| *position)
    }

    pub(super) fn member(&self, key: Key) -> Option<(GroupPosition, Member)> {
        let (position, feedback) = *self.positions.get(&key)?;
        Some((position, *self.members.get(&(logical_id(position, feedback), position.offset, key))?))
    }

    pub(super) fn is_ready(&self, key: Key, ready: GroupReadiness) -> bool {
        self.ready[ready as usize].contains(&key)
    }

    /// Returns the next message in queue order that satisfies `ready`.
    pub(super) fn next_ready(&self, ready: Option<GroupReadiness>, after: Option<Key>) -> Option<Key> {
        match ready {
            Some(ready) => first_after(&self.ready[ready as usize], after),
            None => {
                let from = after.map_or(std::ops::Bound::Unbounded, Excluded);
                self.positions.range((from, std::ops::Bound::Unbounded)).next().map(|(key, _)| *key)
            }
        }
    }

    /// Returns the group's next message in queue order.
    pub(super) fn next_in_group(&self, group_id: GroupId, after: Option<Key>) -> Option<Key> {
        let from = after.map_or(Included((group_id, FIRST)), |key| Excluded((group_id, key)));
        self.ordered.range((from, Included((group_id, LAST)))).next().map(|(_, key)| *key)
    }

    /// Returns the next message with this group position.
    pub(super) fn next_at_position(&self, position: GroupPosition, after: Option<Key>) -> Option<Key> {
        let (all, offset) = (logical_id(position, None), position.offset);
        let from = after.map_or(Included((all, offset, FIRST)), |key| Excluded((all, offset, key)));
        self.members.range((from, Included((all, offset, LAST)))).next().map(|((_, _, key), _)| *key)
    }

    /// Returns all segments of the logical message that starts at `head`, including `head`, or `None` if any
    /// is missing.
    pub(super) fn segments(&self, head: Key) -> Option<Vec<Key>> {
        let (position, mut member) = self.member(head)?;
        let (message_id, mut offset) = (logical_id(position, member.feedback), position.offset);
        let mut keys = vec![head];
        while !member.is_last_segment() {
            let later = (Excluded((message_id, offset, LAST)), Included((message_id, i32::MAX, LAST)));
            let ((_, next, key), found) = self.members.range(later).next()?;
            if !member.is_followed_by(offset, *next) {
                return None;
            }
            keys.push(*key);
            (offset, member) = (*next, *found);
        }
        Some(keys)
    }

    /// Returns the offset of the next segment: its actual offset if it is on the queue, and otherwise the
    /// expected one.
    pub(super) fn next_offset(&self, position: GroupPosition, member: Member) -> i32 {
        let without_properties =
            position.offset.saturating_add_unsigned(member.length.saturating_sub(member.properties));
        let at = |offset| self.next_at_position(GroupPosition { offset, ..position }, None).is_some();
        if member.properties > 0 && at(without_properties) {
            return without_properties;
        }
        position.offset.saturating_add_unsigned(member.length)
    }

    pub(super) fn insert(&mut self, key: Key, group: &GroupFields, length: u32, properties: u32) {
        let position =
            GroupPosition { group_id: group.group_id, seq_number: group.seq_number, offset: group.offset };
        let GroupFields { flags, feedback, .. } = *group;
        let length = group.length(length);
        let member = Member { flags, feedback, length, properties: properties.min(length) };
        self.positions.insert(key, (position, feedback));
        self.ordered.insert((position.group_id, key));
        self.update(key, position, member, true);
    }

    pub(super) fn remove(&mut self, key: Key) {
        let Some((position, member)) = self.member(key) else { return };
        self.positions.remove(&key);
        self.ordered.remove(&(position.group_id, key));
        for ready in &mut self.ready {
            ready.remove(&key);
        }
        self.update(key, position, member, false);
    }

    /// Adds or removes a member, and updates the completeness of its logical message and group.
    fn update(&mut self, key: Key, position: GroupPosition, member: Member, is_insert: bool) {
        let changed = self.update_message(key, position, member, None, is_insert);
        let mut refreshed = changed;
        if member.feedback.is_some() {
            refreshed |= self.update_message(key, position, member, member.feedback, is_insert);
        }
        let group_changed = member.in_group() && self.update_group(key, position, member, is_insert, changed);
        let message_id = logical_id(position, None);
        let keys: Vec<Key> = if group_changed {
            let all = (position.group_id, FIRST)..=(position.group_id, LAST);
            self.ordered.range(all).map(|(_, key)| *key).collect()
        } else if refreshed {
            let all = (message_id, i32::MIN, FIRST)..=(message_id, i32::MAX, LAST);
            self.members.range(all).map(|((_, _, key), _)| *key).collect()
        } else {
            Vec::from_iter(is_insert.then_some(key))
        };
        keys.into_iter().for_each(|key| self.refresh_readiness(key));
    }

    /// Adds a member to a logical message or removes it. With `kind`, updates the reports of that type
    /// instead. Returns `true` if the completeness changed.
    fn update_message(
        &mut self,
        key: Key,
        position: GroupPosition,
        member: Member,
        kind: Option<Feedback>,
        is_insert: bool,
    ) -> bool {
        let message_id = logical_id(position, kind);
        let before = self.lengths_at(message_id, position.offset);
        if is_insert {
            self.members.insert((message_id, position.offset, key), member);
        } else {
            self.members.remove(&(message_id, position.offset, key));
        }
        if !member.is_segment() && !member.in_group() {
            // The message has a group id, but is neither in a group nor a segment.
            return false;
        }
        let after = self.lengths_at(message_id, position.offset);
        let logical = self.messages.entry(message_id).or_default();
        logical.bytes = (logical.bytes + after.0).saturating_sub(before.0);
        logical.properties = (logical.properties + after.1).saturating_sub(before.1);
        if member.is_last_segment() {
            set_membership(&mut logical.last_segments, (position.offset, key), is_insert);
        }
        let end = logical.last_segments.first().and_then(|(offset, key)| {
            let member = self.members.get(&(message_id, *offset, *key))?;
            Some(u64::try_from(*offset).ok()? + u64::from(member.length))
        });
        // Segment offsets may include or exclude the properties, so accept either total. An unsegmented
        // message always matches the total that includes them.
        let lengths_add_up =
            end.is_some_and(|end| end == logical.bytes || end == logical.bytes - logical.properties);
        // Overlapping segments can still add up to the correct length.
        let now_complete = lengths_add_up && self.is_contiguous(message_id);
        let logical = self.messages.entry(message_id).or_default();
        let changed = std::mem::replace(&mut logical.is_complete, now_complete) != now_complete;
        if logical.bytes == 0 && logical.last_segments.is_empty() {
            let all = (message_id, i32::MIN, FIRST)..=(message_id, i32::MAX, LAST);
            if self.members.range(all).next().is_none() {
                self.messages.remove(&message_id);
            }
        }
        changed
    }

    /// Returns `true` if each segment starts where the previous one ends.
    fn is_contiguous(&self, message_id: LogicalMessageId) -> bool {
        let at = |offset| self.members.range((message_id, offset, FIRST)..=(message_id, offset, LAST)).next();
        let Some((_, mut member)) = at(0) else { return false };
        let mut offset = 0;
        while !member.is_last_segment() {
            let later = (Excluded((message_id, offset, LAST)), Included((message_id, i32::MAX, LAST)));
            let Some(((_, next, _), found)) = self.members.range(later).next() else { return false };
            if !member.is_followed_by(offset, *next) {
                return false;
            }
            (offset, member) = (*next, found);
        }
        true
    }

    /// Updates a group after a member was added or removed. Returns `true` if its completeness changed.
    fn update_group(
        &mut self,
        key: Key,
        position: GroupPosition,
        member: Member,
        is_insert: bool,
        message_changed: bool,
    ) -> bool {
        let group = self.groups.entry(position.group_id).or_default();
        if member.flags.contains(MessageFlags::LAST_MSG_IN_GROUP) {
            set_membership(&mut group.last_messages, (position.seq_number, key), is_insert);
        }
        let is_message_complete =
            self.messages.get(&logical_id(position, None)).is_some_and(|logical| logical.is_complete);
        match (message_changed, is_message_complete) {
            (true, true) => group.complete_messages += 1,
            (true, false) => group.complete_messages = group.complete_messages.saturating_sub(1),
            (false, _) => {}
        }
        let messages =
            group.last_messages.first().and_then(|(seq_number, _)| usize::try_from(*seq_number).ok());
        let now_complete = messages.is_some_and(|messages| messages == group.complete_messages);
        let changed = std::mem::replace(&mut group.is_complete, now_complete) != now_complete;
        if group.last_messages.is_empty() && self.next_in_group(position.group_id, None).is_none() {
            self.groups.remove(&position.group_id);
        }
        changed
    }

    /// Returns the data length and properties length of the first member at this position.
    fn lengths_at(&self, message_id: LogicalMessageId, offset: i32) -> (u64, u64) {
        let candidates = (message_id, offset, FIRST)..=(message_id, offset, LAST);
        let mut candidates = self.members.range(candidates).map(|(_, member)| *member);
        let member = candidates.find(|member| member.is_segment() || member.in_group());
        member.map_or((0, 0), |member| (member.length.into(), member.properties.into()))
    }

    /// Recomputes which [`GroupReadiness`] conditions the message satisfies.
    fn refresh_readiness(&mut self, key: Key) {
        let Some((position, member)) = self.member(key) else { return };
        let is_standalone = !member.is_segment() && !member.in_group();
        let is_message_complete =
            |kind| self.messages.get(&logical_id(position, kind)).is_some_and(|logical| logical.is_complete);
        let message = is_standalone || is_message_complete(None);
        let group = match member.in_group() {
            true => self.groups.get(&position.group_id).is_some_and(|group| group.is_complete),
            false => message,
        };
        let head = is_standalone || position.offset == 0;
        let start = head && (!member.in_group() || position.seq_number == 1);
        let can_reassemble = head && (is_standalone || is_message_complete(member.feedback));
        let in_order = [
            start,
            message,
            can_reassemble,
            group,
            start && message,
            start && group,
            group && can_reassemble,
        ];
        let included =
            in_order.into_iter().chain([start && can_reassemble, start && group && can_reassemble]);
        for (set, included) in self.ready.iter_mut().zip(included) {
            set_membership(set, key, included);
        }
    }
}

fn logical_id(position: GroupPosition, feedback: Option<Feedback>) -> LogicalMessageId {
    (position.group_id, position.seq_number, feedback)
}

fn set_membership<T: Ord>(set: &mut BTreeSet<T>, item: T, included: bool) {
    if included {
        set.insert(item);
    } else {
        set.remove(&item);
    }
}

/// Returns the first key in `set` after `after`.
pub(super) fn first_after(set: &BTreeSet<Key>, after: Option<Key>) -> Option<Key> {
    let from = after.map_or(std::ops::Bound::Unbounded, Excluded);
    set.range((from, std::ops::Bound::Unbounded)).next().copied()
}

const FIRST: Key = Key { class: 0, order: 0 };
const LAST: Key = Key { class: u8::MAX, order: u64::MAX };

#[cfg(test)]
mod tests {
    use mq_wire::{Ccsid, Encoding};

    use super::*;

    const PART: u32 = 2;
    const LAST_PART: u32 = 6;
    const MEMBER: u32 = 8;
    const LAST_MEMBER: u32 = 24;

    fn grouped(group: u8, seq_number: i32, offset: i32, flags: u32) -> GroupFields {
        let flags = MessageFlags::from_bits_retain(flags);
        let (group_id, ccsid, encoding) = (GroupId([group; 24]), Ccsid(1208), Encoding::NATIVE);
        GroupFields {
            group_id,
            seq_number,
            offset,
            flags,
            original_length: -1,
            ccsid,
            encoding,
            feedback: None,
        }
    }

    fn key(order: u64) -> Key {
        Key { class: 9, order }
    }

    fn ready(groups: &Groups, ready: GroupReadiness) -> Vec<u64> {
        groups.ready[ready as usize].iter().map(|key| key.order).collect()
    }

    #[test]
    fn group_is_ready_only_while_complete() {
        let mut groups = Groups::default();
        groups.insert(key(3), &grouped(1, 3, 0, LAST_MEMBER), 10, 0);
        groups.insert(key(1), &grouped(1, 1, 0, MEMBER), 10, 0);
        assert_eq!(ready(&groups, GroupReadiness::Group), []);
        assert_eq!(ready(&groups, GroupReadiness::Start), [1]);
        assert_eq!(ready(&groups, GroupReadiness::Message), [1, 3], "each is a complete message");
        groups.insert(key(2), &grouped(1, 2, 0, MEMBER), 0, 0);
        assert_eq!(ready(&groups, GroupReadiness::Group), [1, 2, 3]);
        assert_eq!(ready(&groups, GroupReadiness::StartOfGroup), [1]);
        groups.remove(key(2));
        assert_eq!(ready(&groups, GroupReadiness::Group), []);
        groups.remove(key(1));
        groups.remove(key(3));
        assert!(groups.is_empty() && groups.messages.is_empty() && groups.groups.is_empty());
        assert!(groups.ready.iter().all(BTreeSet::is_empty) && groups.members.is_empty());
    }

    #[test]
    fn contiguous_segments_complete_a_message() {
        let mut groups = Groups::default();
        groups.insert(key(1), &grouped(1, 1, 0, PART), 10, 0);
        groups.insert(key(5), &grouped(1, 1, 20, LAST_PART), 5, 0);
        assert_eq!((ready(&groups, GroupReadiness::Message), groups.segments(key(1))), (vec![], None));
        groups.insert(key(7), &grouped(1, 1, 10, PART), 10, 0);
        groups.insert(key(9), &grouped(1, 1, 10, PART), 10, 0);
        assert_eq!(ready(&groups, GroupReadiness::Message), [1, 5, 7, 9], "one segment is duplicated");
        assert_eq!(ready(&groups, GroupReadiness::FirstSegment), [1]);
        assert_eq!(groups.segments(key(1)), Some(vec![key(1), key(7), key(5)]));
        groups.remove(key(7));
        assert_eq!(groups.segments(key(1)), Some(vec![key(1), key(9), key(5)]));
        groups.remove(key(9));
        assert_eq!(ready(&groups, GroupReadiness::FirstSegment), []);
    }

    /// A report counts with the length of its original, whatever data it carries. Only reports of one type
    /// are reassembled.
    #[test]
    fn segment_reports_are_reassembled_by_type() {
        let mut groups = Groups::default();
        let report = |feedback: Feedback, offset: i32, flags: u32, original_length: i32| GroupFields {
            feedback: Some(feedback),
            original_length,
            ..grouped(1, 1, offset, flags)
        };
        groups.insert(key(1), &report(Feedback::COA, 0, PART, 10), 0, 0);
        groups.insert(key(2), &report(Feedback::COD, 0, PART, 10), 5, 0);
        groups.insert(key(3), &report(Feedback::COD, 10, LAST_PART, 7), 0, 0);
        assert_eq!(
            ready(&groups, GroupReadiness::Message),
            [1, 2, 3],
            "every segment has a report of some type"
        );
        assert_eq!(ready(&groups, GroupReadiness::FirstSegment), [2]);
        assert_eq!(ready(&groups, GroupReadiness::FirstSegmentAtStart), [2]);
        assert_eq!(groups.segments(key(2)), Some(vec![key(2), key(3)]));
        assert_eq!(groups.segments(key(1)), None);
        let (position, member) = groups.member(key(1)).unwrap();
        assert_eq!(groups.next_offset(position, member), 10);
        groups.insert(key(4), &report(Feedback::COA, 10, LAST_PART, 7), 0, 0);
        assert_eq!(groups.segments(key(1)), Some(vec![key(1), key(4)]));
        assert_eq!(
            groups.next_at_position(GroupPosition { offset: 10, ..position }, None),
            Some(key(3)),
            "matches any report type"
        );
        (1..=4).for_each(|order| groups.remove(key(order)));
        assert!(groups.is_empty() && groups.messages.is_empty() && groups.members.is_empty());
    }

    #[test]
    fn group_members_can_be_segmented() {
        let mut groups = Groups::default();
        groups.insert(key(1), &grouped(1, 1, 0, MEMBER | PART), 10, 4);
        groups.insert(key(2), &grouped(1, 1, 6, MEMBER | LAST_PART), 10, 0);
        groups.insert(key(3), &grouped(1, 2, 0, LAST_MEMBER), 10, 0);
        assert_eq!(ready(&groups, GroupReadiness::Group), [1, 2, 3]);
        assert_eq!(ready(&groups, GroupReadiness::FirstSegmentInGroup), [1, 3]);
        let (position, member) = groups.member(key(1)).unwrap();
        assert_eq!(groups.next_offset(position, member), 6, "properties are not counted");
        groups.remove(key(2));
        assert_eq!(groups.next_offset(position, member), 10);
        assert_eq!(ready(&groups, GroupReadiness::Message), [3]);
    }

    #[test]
    fn message_with_only_group_id_is_ready() {
        let mut groups = Groups::default();
        groups.insert(key(1), &grouped(1, 1, 0, 1), 10, 0);
        assert!(groups.ready.iter().all(|ready| ready.len() == 1));
        groups.remove(key(1));
        assert!(groups.is_empty() && groups.members.is_empty());
    }

    /// Inserts a thousand segments out of order. The message is complete only after the last insertion.
    #[test]
    fn segments_can_arrive_in_any_order() {
        let mut groups = Groups::default();
        let numbers = (0..1_000_u64).map(|number| number * 367 % 1_000);
        for (count, number) in numbers.enumerate() {
            let flags = if number == 999 { LAST_PART } else { PART };
            groups.insert(key(number), &grouped(1, 1, number as i32 * 10, flags), 10, 0);
            assert_eq!(ready(&groups, GroupReadiness::Message).len(), if count == 999 { 1_000 } else { 0 });
        }
        assert_eq!(groups.segments(key(0)).unwrap().len(), 1_000);
    }
}
