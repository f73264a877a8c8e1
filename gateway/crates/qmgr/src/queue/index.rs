//! The index of a queue's available messages, in delivery order.
//!
//! Uncommitted and locked messages (retrieved in a unit of work, or by the gateway) are not in the index, so
//! a search never has to skip them. Their holder keeps their keys, so that they can return to their
//! positions.
//!
//! A message costs little more than its 56-byte [`Entry`]. One that can expire is also indexed by expiry
//! time. The MsgId and CorrelId indexes are built on the first get by id from a long queue, and dropped when
//! the queue is empty. Messages in groups are also indexed by group position. The set of ungrouped messages
//! is built on the first get that needs it.

mod chunks;
mod groups;

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Included};

use mq_wire::GroupId;
use store::{Id, Location};

use self::chunks::Chunks;
use self::groups::Groups;
pub(crate) use self::groups::{GroupPosition, GroupReadiness, Member};
use crate::queue::extra_attributes::ExtraAttributes;

/// The position of a message in its queue: first its class, then the store's order key. The class is 9 minus
/// the priority, or 0 on a FIFO queue. Class 0 is delivered first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key {
    pub(crate) class: u8,
    pub(crate) order: u64,
}

impl Key {
    /// Returns the key immediately before this one.
    pub(crate) fn predecessor(self) -> Option<Self> {
        match (self.class, self.order) {
            (0, 0) => None,
            (class, 0) => Some(Self { class: class - 1, order: u64::MAX }),
            (class, order) => Some(Self { class, order: order - 1 }),
        }
    }
}

/// The in-memory metadata of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: Id,
    /// The expiry time in wall clock milliseconds, or 0 for never.
    pub(crate) expiry_ms: u64,
    /// The hashes of MsgId and CorrelId.
    pub(crate) tags: [u64; 2],
    pub(crate) location: Location,
    pub(crate) body_length: u32,
    /// The number of the batch that committed the message in this run. Replies that reveal the message wait
    /// until that batch is durable. 0 means that no wait is needed, and [`Entry::BATCH_OVERFLOW`] that the
    /// number does not fit in a `u32`.
    pub(crate) batch: u32,
    pub(crate) backouts: u16,
    pub(crate) priority: u8,
    pub(crate) flags: Flags,
}

/// The boolean attributes of a message, packed to keep an entry small.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Flags(u8);

impl Flags {
    /// The message is persistent.
    pub(crate) const PERSISTENT: Self = Self(1);
    /// The message has further attributes. See [`crate::queue::special`].
    pub(crate) const EXTRA_ATTRIBUTES: Self = Self(2);
    /// The message requests a report when it is consumed (COD).
    pub(crate) const COD: Self = Self(4);
    /// The message requests a report when it expires.
    pub(crate) const EXPIRATION: Self = Self(8);
    /// The message is in a group, or is a segment.
    pub(crate) const GROUPED: Self = Self(16);
    /// The data starts with message properties.
    pub(crate) const PROPERTIES: Self = Self(32);
    /// The message is not persistent, but survives a restart if it reached the store (NPMCLASS(HIGH)).
    pub(crate) const NPM_HIGH: Self = Self(64);

    pub(crate) fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    #[must_use]
    pub(crate) fn with(self, other: Self, on: bool) -> Self {
        if on { Self(self.0 | other.0) } else { Self(self.0 & !other.0) }
    }
}

impl Entry {
    /// Marks a batch number that is too large for [`Entry::batch`].
    pub(crate) const BATCH_OVERFLOW: u32 = u32::MAX;

    pub(crate) fn persistent(&self) -> bool {
        self.flags.contains(Flags::PERSISTENT)
    }

    /// Returns `true` if the message survives a restart. Its deletion must then be durable before it is
    /// reported.
    pub(crate) fn survives_restart(&self) -> bool {
        self.persistent() || self.flags.contains(Flags::NPM_HIGH)
    }

    pub(crate) fn is_expired(&self, wall_ms: u64) -> bool {
        self.expiry_ms != 0 && self.expiry_ms <= wall_ms
    }
}

/// A simplified match criterion, under which waiting gets are indexed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MatchKey {
    Any,
    MsgId(u64),
    CorrelId(u64),
    Both(u64, u64),
    /// A match by message token, which encodes the key.
    Token(Key),
    Group(GroupId),
}

impl MatchKey {
    /// Returns every criterion that the message matches.
    pub(crate) fn all_matching(
        key: Key,
        entry: &Entry,
        group_id: Option<GroupId>,
    ) -> impl Iterator<Item = Self> {
        let [msg_id, correl_id] = entry.tags;
        let always = [
            Self::Any,
            Self::MsgId(msg_id),
            Self::CorrelId(correl_id),
            Self::Both(msg_id, correl_id),
            Self::Token(key),
        ];
        always.into_iter().chain(group_id.map(Self::Group))
    }
}

/// The complete match criteria of a get.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct MatchCriteria {
    /// The key encoded in the requested message token.
    pub(crate) token_key: Option<Key>,
    /// The hash of the requested MsgId. `correl_id` is also a hash.
    pub(crate) msg_id: Option<u64>,
    pub(crate) correl_id: Option<u64>,
    pub(crate) group_id: Option<GroupId>,
    pub(crate) seq_number: Option<i32>,
    pub(crate) offset: Option<i32>,
    /// The required completeness of the message's group or logical message.
    pub(crate) ready: Option<GroupReadiness>,
}

impl MatchCriteria {
    /// Returns criteria that match exactly this position in a group.
    pub(crate) fn at_group_position(position: GroupPosition) -> Self {
        let GroupPosition { group_id, seq_number, offset } = position;
        let (seq_number, offset) = (Some(seq_number), Some(offset));
        Self { group_id: Some(group_id), seq_number, offset, ..Self::default() }
    }

    /// Returns the key under which a waiting get is indexed, and whether that key expresses all of the
    /// criteria. Only a new message that matches the key can satisfy the get. If the key is not exact, the
    /// get must search again, because the new message may make a different one eligible.
    pub(crate) fn match_key(&self) -> (MatchKey, bool) {
        let has_other_criteria = self.seq_number.is_some() || self.offset.is_some() || self.ready.is_some();
        match (self.token_key, self.msg_id, self.correl_id, self.group_id) {
            (None, None, None, None) => (MatchKey::Any, !has_other_criteria),
            (None, Some(msg_id), None, None) if !has_other_criteria => (MatchKey::MsgId(msg_id), true),
            (None, None, Some(correl_id), None) if !has_other_criteria => {
                (MatchKey::CorrelId(correl_id), true)
            }
            (None, Some(msg_id), Some(correl_id), None) if !has_other_criteria => {
                (MatchKey::Both(msg_id, correl_id), true)
            }
            (Some(key), None, None, None) if !has_other_criteria => (MatchKey::Token(key), true),
            (at, msg_id, correl_id, Some(group_id)) => {
                let all = !has_other_criteria && at.is_none() && msg_id.is_none() && correl_id.is_none();
                (MatchKey::Group(group_id), all)
            }
            _ => (MatchKey::Any, false),
        }
    }

    fn tags_match(&self, entry: &Entry) -> bool {
        let [msg_id, correl_id] = entry.tags;
        self.msg_id.is_none_or(|expected| expected == msg_id)
            && self.correl_id.is_none_or(|expected| expected == correl_id)
    }
}

/// The maximum queue length at which matching uses a linear search.
const LINEAR_SEARCH_MAX: usize = 64;

/// The available messages of one queue.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The non-empty classes, in delivery order.
    classes: Vec<(u8, Chunks)>,
    count: usize,
    by_msg_id: Option<BTreeSet<(u64, Key)>>,
    by_correl_id: Option<BTreeSet<(u64, Key)>>,
    groups: Groups,
    /// The messages that are not in `groups`. Built only when a get needs it.
    ungrouped: Option<BTreeSet<Key>>,
    /// The total number of entries visited. Tests check this instead of elapsed time.
    pub(crate) steps: u64,
}

impl Index {
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns the id of the oldest message of any priority.
    pub(crate) fn oldest(&self) -> Option<Id> {
        self.classes.iter().filter_map(|(_, class)| Some(class.iter_after(None).next()?.1.id)).min()
    }

    /// Returns the number of messages in classes up to and including `class`.
    pub(crate) fn len_up_to(&self, class: u8) -> usize {
        self.classes.iter().take_while(|(other, _)| *other <= class).map(|(_, entries)| entries.len()).sum()
    }

    /// Returns the earliest expiry time of any message.
    pub(crate) fn first_expiry(&self) -> Option<u64> {
        self.classes.iter().filter_map(|(_, class)| class.first_expiry()).min()
    }

    /// Returns the keys of up to `messages_max` expired messages.
    pub(crate) fn expired(&self, wall_ms: u64, messages_max: usize) -> Vec<Key> {
        let expired_in_class = |(class, entries): &(u8, Chunks)| {
            let class = *class;
            entries
                .expired(wall_ms)
                .map(move |order| Key { class, order })
                .take(messages_max)
                .collect::<Vec<_>>()
        };
        self.classes.iter().flat_map(expired_in_class).take(messages_max).collect()
    }

    pub(crate) fn get(&self, key: Key) -> Option<&Entry> {
        self.class(key.class)?.get(key.order)
    }

    /// Updates the location of the message at `key` after compaction. Returns `false` if no message with this
    /// id is at `key`.
    pub(crate) fn set_location(&mut self, key: Key, id: Id, location: Location) -> bool {
        let Some(entry) = self.entry_mut(key, id) else { return false };
        entry.location = location;
        true
    }

    /// Returns the message at `key` if it has this id. The caller must not change what the indexes depend on.
    pub(crate) fn entry_mut(&mut self, key: Key, id: Id) -> Option<&mut Entry> {
        self.class_mut(key.class)?.get_mut(key.order).filter(|entry| entry.id == id)
    }

    /// Inserts a message. `special` holds its extra attributes, if the entry is flagged as having any.
    pub(crate) fn insert(&mut self, key: Key, entry: Entry, special: Option<&ExtraAttributes>) {
        let at = self.classes.partition_point(|(class, _)| *class < key.class);
        if self.classes.get(at).is_none_or(|(class, _)| *class != key.class) {
            self.classes.reserve_exact(1);
            self.classes.insert(at, (key.class, Chunks::default()));
        }
        if let Some(replaced) = self.classes.get_mut(at).and_then(|(_, class)| class.insert(key.order, entry))
        {
            self.on_remove(key, &replaced);
        }
        self.count += 1;
        if let Some(index) = &mut self.by_msg_id {
            index.insert((entry.tags[0], key));
        }
        if let Some(index) = &mut self.by_correl_id {
            index.insert((entry.tags[1], key));
        }
        let group = special.and_then(|special| Some((special.group?, special.properties.length)));
        match (group, &mut self.ungrouped) {
            (Some((group, properties)), _) => {
                self.groups.insert(key, &group, entry.body_length, properties);
            }
            (None, Some(ungrouped)) => _ = ungrouped.insert(key),
            (None, None) => {}
        }
    }

    pub(crate) fn remove(&mut self, key: Key) -> Option<Entry> {
        let class = self.class_mut(key.class)?;
        let entry = class.remove(key.order)?;
        if class.is_empty() {
            self.classes.retain(|(class, _)| *class != key.class);
        }
        self.on_remove(key, &entry);
        Some(entry)
    }

    /// Updates the count and the secondary indexes after an entry was removed.
    fn on_remove(&mut self, key: Key, entry: &Entry) {
        self.count -= 1;
        if self.count == 0 {
            self.drop_lazy_indexes();
        }
        if let Some(index) = &mut self.by_msg_id {
            index.remove(&(entry.tags[0], key));
        }
        if let Some(index) = &mut self.by_correl_id {
            index.remove(&(entry.tags[1], key));
        }
        if let Some(ungrouped) = &mut self.ungrouped {
            ungrouped.remove(&key);
        }
        if !self.groups.is_empty() {
            self.groups.remove(key);
        }
    }

    /// Returns the group position and metadata of a message that is in a group or is a segment.
    pub(crate) fn member(&self, key: Key) -> Option<(GroupPosition, Member)> {
        self.groups.member(key)
    }

    /// Returns the offset of the segment that follows the given one.
    pub(crate) fn next_offset(&self, position: GroupPosition, member: Member) -> i32 {
        self.groups.next_offset(position, member)
    }

    /// Returns the segments after the first one of a logical message, or `None` if any is missing.
    pub(crate) fn remaining_segments(&self, head: Key) -> Option<Vec<Key>> {
        match self.groups.member(head) {
            Some((position, _)) if position.offset == 0 => self.groups.segments(head).map(|mut keys| {
                keys.remove(0);
                keys
            }),
            Some(_) => None,
            None => Some(Vec::new()),
        }
    }

    fn class(&self, class: u8) -> Option<&Chunks> {
        self.classes.iter().find(|(other, _)| *other == class).map(|(_, chunks)| chunks)
    }

    fn class_mut(&mut self, class: u8) -> Option<&mut Chunks> {
        self.classes.iter_mut().find(|(other, _)| *other == class).map(|(_, chunks)| chunks)
    }

    /// Removes and returns up to `messages_max` messages from the head of the queue.
    pub(crate) fn take_first(&mut self, messages_max: usize) -> Vec<Entry> {
        let keys: Vec<Key> = self.iter_after(None).take(messages_max).map(|(key, _)| key).collect();
        keys.into_iter().filter_map(|key| self.remove(key)).collect()
    }

    /// Drops the secondary indexes that are built on demand.
    pub(crate) fn drop_lazy_indexes(&mut self) {
        (self.by_msg_id, self.by_correl_id, self.ungrouped) = (None, None, None);
    }

    /// Like [`Self::drop_lazy_indexes`], but also drops the group index.
    pub(crate) fn drop_secondary_indexes(&mut self) {
        self.drop_lazy_indexes();
        self.groups = Groups::default();
    }

    /// Returns the first unexpired message after `after` that matches `criteria`. Expired messages found on
    /// the way are added to `expired`, and the caller must remove them.
    pub(crate) fn find(
        &mut self,
        criteria: &MatchCriteria,
        after: Option<Key>,
        wall_ms: u64,
        expired: &mut Vec<Key>,
    ) -> Option<Key> {
        let mut after = after;
        loop {
            let key = self.next_match(criteria, after)?;
            self.steps += 1;
            if !self.get(key).is_some_and(|entry| entry.is_expired(wall_ms)) {
                return Some(key);
            }
            expired.push(key);
            after = Some(key);
        }
    }

    /// Returns `true` if the message at `key` matches `criteria`.
    pub(crate) fn matches(&self, criteria: &MatchCriteria, key: Key, entry: &Entry) -> bool {
        criteria.token_key.is_none_or(|at| at == key)
            && criteria.tags_match(entry)
            && self.group_matches(criteria, key)
    }

    fn group_matches(&self, criteria: &MatchCriteria, key: Key) -> bool {
        if criteria.group_id.is_none() && criteria.match_key().1 {
            return true;
        }
        let found = self.groups.position(key);
        let position = found.unwrap_or(GroupPosition { group_id: GroupId::NONE, seq_number: 1, offset: 0 });
        criteria.group_id.is_none_or(|expected| expected == position.group_id)
            && criteria.seq_number.is_none_or(|expected| expected == position.seq_number)
            && criteria.offset.is_none_or(|expected| expected == position.offset)
            && criteria.ready.is_none_or(|ready| found.is_none() || self.groups.is_ready(key, ready))
    }

    /// Returns the first message after `after` that matches `criteria`, even if it has expired.
    pub(crate) fn next_match(&mut self, criteria: &MatchCriteria, after: Option<Key>) -> Option<Key> {
        if let Some(key) = criteria.token_key {
            let is_after = after.is_none_or(|after| after < key);
            return self.get(key).filter(|entry| is_after && self.matches(criteria, key, entry)).map(|_| key);
        }
        if criteria.match_key() == (MatchKey::Any, true) {
            return self.iter_after(after).next().map(|(key, _)| key);
        }
        if self.count <= LINEAR_SEARCH_MAX && self.by_msg_id.is_none() && self.by_correl_id.is_none() {
            let (mut steps, mut found) = (0, None);
            for (key, entry) in self.iter_after(after) {
                steps += 1;
                if self.matches(criteria, key, entry) {
                    found = Some(key);
                    break;
                }
            }
            self.steps += steps;
            return found;
        }
        let mut after = after;
        loop {
            let key = self.next_candidate(criteria, after)?;
            if self.get(key).is_some_and(|entry| self.matches(criteria, key, entry)) {
                return Some(key);
            }
            self.steps += 1;
            after = Some(key);
        }
    }

    /// Returns the next message that may match, using the most selective index.
    fn next_candidate(&mut self, criteria: &MatchCriteria, after: Option<Key>) -> Option<Key> {
        match *criteria {
            // Prefer the MsgId, which is almost always unique. CorrelIds need not be.
            MatchCriteria { msg_id: Some(tag), .. } => keys_with_tag(self.tag_index(0), tag, after).next(),
            MatchCriteria { correl_id: Some(tag), .. } => keys_with_tag(self.tag_index(1), tag, after).next(),
            MatchCriteria {
                group_id: Some(group_id),
                seq_number: Some(seq_number),
                offset: Some(offset),
                ..
            } => self.groups.next_at_position(GroupPosition { group_id, seq_number, offset }, after),
            MatchCriteria { group_id: Some(group_id), .. } => self.groups.next_in_group(group_id, after),
            MatchCriteria { seq_number, offset, ready, .. } => {
                let grouped = self.groups.next_ready(ready, after);
                // An ungrouped message counts as the first message of its own group.
                let ungrouped_can_match =
                    seq_number.is_none_or(|number| number == 1) && offset.is_none_or(|at| at == 0);
                let ungrouped = if ungrouped_can_match { self.next_ungrouped(after) } else { None };
                [grouped, ungrouped].into_iter().flatten().min()
            }
        }
    }

    /// Returns the next ungrouped message.
    fn next_ungrouped(&mut self, after: Option<Key>) -> Option<Key> {
        if self.groups.is_empty() {
            return self.iter_after(after).next().map(|(key, _)| key);
        }
        if self.ungrouped.is_none() {
            self.steps += self.count as u64;
            let all = self.iter_after(None).map(|(key, _)| key);
            self.ungrouped = Some(all.filter(|key| self.groups.position(*key).is_none()).collect());
        }
        groups::first_after(self.ungrouped.as_ref()?, after)
    }

    /// Iterates over the messages after `after`, in order.
    pub(crate) fn iter_after(&self, after: Option<Key>) -> impl Iterator<Item = (Key, &Entry)> {
        let first = after.map_or(0, |key| key.class);
        let classes = self.classes.iter().filter(move |(class, _)| *class >= first);
        classes.flat_map(move |(class, entries)| {
            let class = *class;
            let after = after.filter(|key| key.class == class).map(|key| key.order);
            entries.iter_after(after).map(move |(order, entry)| (Key { class, order }, entry))
        })
    }

    /// Returns the index by MsgId (`tag` 0) or CorrelId (`tag` 1), building it if necessary.
    fn tag_index(&mut self, tag: usize) -> &BTreeSet<(u64, Key)> {
        let missing = if tag == 0 { self.by_msg_id.is_none() } else { self.by_correl_id.is_none() };
        let built = missing.then(|| {
            self.steps += self.count as u64;
            self.iter_after(None).map(|(key, entry)| (entry.tags[tag], key)).collect::<BTreeSet<_>>()
        });
        let index = if tag == 0 { &mut self.by_msg_id } else { &mut self.by_correl_id };
        index.get_or_insert_with(|| built.unwrap_or_default())
    }
}

fn keys_with_tag(
    index: &BTreeSet<(u64, Key)>,
    tag: u64,
    after: Option<Key>,
) -> impl Iterator<Item = Key> + use<'_> {
    let first = Key { class: 0, order: 0 };
    let from = after.map_or(Included((tag, first)), |key| Excluded((tag, key)));
    let last = Key { class: u8::MAX, order: u64::MAX };
    index.range((from, Included((tag, last)))).map(|(_, key)| *key)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn entry(number: u64, tags: [u64; 2], expiry_ms: u64) -> Entry {
        Entry {
            id: Id::from_u64(number),
            expiry_ms,
            tags,
            location: Location::default(),
            body_length: 0,
            batch: 0,
            backouts: 0,
            priority: 0,
            flags: Flags::default(),
        }
    }

    fn key(class: u8, order: u64) -> Key {
        Key { class, order }
    }

    const ANY: MatchCriteria = MatchCriteria {
        token_key: None,
        msg_id: None,
        correl_id: None,
        group_id: None,
        seq_number: None,
        offset: None,
        ready: None,
    };

    #[test]
    fn entry_fits_in_56_bytes() {
        assert!(size_of::<Entry>() <= 56, "{}", size_of::<Entry>());
    }

    #[test]
    fn sorts_by_class_then_order_key() {
        let mut index = Index::default();
        for (class, order) in [(9, 1), (0, 7), (9, 0), (3, 5)] {
            index.insert(key(class, order), entry(order, [0, 0], 0), None);
        }
        let keys: Vec<_> = index.iter_after(None).map(|(key, _)| key).collect();
        assert_eq!(keys, [key(0, 7), key(3, 5), key(9, 0), key(9, 1)]);
        assert_eq!(index.find(&ANY, Some(key(3, 5)), 0, &mut Vec::new()), Some(key(9, 0)));
        assert_eq!(index.find(&ANY, Some(key(9, 1)), 0, &mut Vec::new()), None);
        let at = MatchCriteria { token_key: Some(key(9, 0)), ..ANY };
        assert_eq!(index.find(&at, None, 0, &mut Vec::new()), Some(key(9, 0)));
    }

    #[test]
    fn match_cost_is_independent_of_depth() {
        let mut index = Index::default();
        for number in 0..10_000 {
            index.insert(key(9, number), entry(number, [number, number / 2], 0), None);
        }
        let find = |index: &mut Index, (msg_id, correl_id), after| {
            let criteria = MatchCriteria { msg_id, correl_id, ..ANY };
            index.find(&criteria, after, 0, &mut Vec::new())
        };
        assert_eq!(find(&mut index, (Some(77), None), None), Some(key(9, 77)));
        assert_eq!(find(&mut index, (None, Some(4_999)), None), Some(key(9, 9_998)));
        assert_eq!(find(&mut index, (None, Some(4_999)), Some(key(9, 9_998))), Some(key(9, 9_999)));
        assert_eq!(find(&mut index, (Some(9), Some(4)), None), Some(key(9, 9)));
        assert_eq!(find(&mut index, (Some(9), Some(5)), None), None);
        let before = index.steps;
        for number in (0..10_000).rev() {
            assert_eq!(find(&mut index, (Some(number), None), None), Some(key(9, number)));
            index.remove(key(9, number));
        }
        assert!(index.steps - before <= 20_000, "{}", index.steps - before);
        assert!(index.by_msg_id.is_none(), "an empty queue keeps no index");
    }

    #[test]
    fn find_skips_and_reports_expired_messages() {
        let mut index = Index::default();
        index.insert(key(9, 1), entry(1, [0, 0], 100), None);
        index.insert(key(9, 2), entry(2, [0, 0], 101), None);
        let mut expired = Vec::new();
        assert_eq!(index.find(&ANY, None, 100, &mut expired), Some(key(9, 2)));
        assert_eq!(expired, [key(9, 1)]);
        assert_eq!(index.first_expiry(), Some(100));
        assert_eq!(index.expired(100, 9), [key(9, 1)]);
        assert_eq!(index.expired(101, 1), [key(9, 1)]);
        index.remove(key(9, 1));
        assert_eq!((index.first_expiry(), index.expired(100, 9)), (Some(101), Vec::new()));
    }
}
