//! Gets in logical order (IBM MQ reference, "MQGMO options", MQGMO_LOGICAL_ORDER). A handle tracks its
//! position in the current group and logical message, separately for destructive gets and for browses. That
//! position determines which message the next get in logical order requires.

use mq_wire::{GetOptions, MatchOptions, Reason};

use crate::mqi::connection::Handle;
use crate::mqi::get::GetAction;
use crate::mqi::verb::GetRequest;
use crate::queue::index::{GroupPosition, GroupReadiness, Key, MatchCriteria, Member};

/// A handle's position in a group or logical message after its last get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupProgress {
    /// The position of the next message, or `None` if the group and logical message are complete.
    next: Option<GroupPosition>,
    /// Whether the last get was within the unit of work.
    in_unit: bool,
    /// Whether the last get was in logical order.
    logical: bool,
    /// The queue key at which the group or logical message begins.
    start: Key,
}

impl GroupProgress {
    /// Returns the position after a get. `last` describes the last segment that the get returned, or is
    /// `None` if the message is in no group. `next_offset` is the offset of the segment that would follow it.
    pub(crate) fn from_last_get(
        previous: Option<&Self>,
        key: Key,
        last: Option<(GroupPosition, Member)>,
        next_offset: i32,
        in_unit: bool,
        logical: bool,
    ) -> Self {
        let next = last.and_then(|(position, member)| {
            if !member.is_last_segment() {
                return Some(GroupPosition { offset: next_offset, ..position });
            }
            let group_continues = member.in_group() && !member.is_last_in_group();
            group_continues.then_some(GroupPosition {
                seq_number: position.seq_number.saturating_add(1),
                offset: 0,
                ..position
            })
        });
        let same_group = previous.filter(|previous| {
            let follows =
                |next: GroupPosition| last.is_some_and(|(position, _)| position.group_id == next.group_id);
            previous.next.is_some_and(follows)
        });
        Self { next, in_unit, logical, start: same_group.map_or(key, |previous| previous.start) }
    }

    /// Returns the warning for an incomplete logical message or group (2242, 2241), if the last get was in
    /// logical order.
    pub(crate) fn incomplete_warning(&self) -> Option<Reason> {
        let next = self.next.filter(|_| self.logical)?;
        Some(if next.offset > 0 { Reason::INCOMPLETE_MSG } else { Reason::INCOMPLETE_GROUP })
    }

    /// Checks that a get which continues a group uses syncpoint in the same way as the earlier ones (2245).
    pub(crate) fn check_unit(&self, in_unit: bool) -> Result<(), Reason> {
        if self.next.is_none() || self.in_unit == in_unit { Ok(()) } else { Err(Reason::INCONSISTENT_UOW) }
    }
}

/// The match criteria of a get in logical order.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LogicalMatch {
    pub(super) criteria: MatchCriteria,
    /// The MsgId and CorrelId hashes that the next message must have (2247).
    pub(super) required_hashes: [Option<u64>; 2],
    /// The key after which the search starts.
    pub(super) start_after: Option<Key>,
}

/// Restricts a get's match criteria to the next message in logical order.
pub(super) fn apply_order(
    handle: &Handle,
    action: GetAction,
    request: &GetRequest,
    matching: MatchOptions,
    criteria: MatchCriteria,
) -> Result<LogicalMatch, Reason> {
    let progress = handle.progress(action.is_browse()).filter(|_| action != GetAction::BrowseFirst);
    let position = progress.and_then(|progress| progress.next);
    let first = GroupPosition { group_id: request.group_id, seq_number: 1, offset: 0 };
    let next = position.unwrap_or(first);
    // Only `next` can be returned, so match options that request anything else are an error.
    let differs = |option, differs: bool| matching.contains(option) && differs;
    let conflicts = differs(MatchOptions::MSG_SEQ_NUMBER, request.msg_seq_number != next.seq_number)
        || differs(MatchOptions::OFFSET, request.offset != next.offset)
        || (criteria.group_id.is_some_and(|wanted| wanted != next.group_id));
    if conflicts {
        return Err(Reason::MATCH_OPTIONS_ERROR);
    }
    let has = |option| request.gmo.options.contains(option);
    let complete = has(GetOptions::COMPLETE_MSG);
    let needs_all_segments = complete || has(GetOptions::ALL_SEGMENTS_AVAILABLE);
    let needs_all_messages = has(GetOptions::ALL_MSGS_AVAILABLE);
    let Some(position) = position else {
        let ready = match (needs_all_messages, complete, needs_all_segments) {
            (true, true, _) => GroupReadiness::FirstSegmentAtGroupStart,
            (true, false, _) => GroupReadiness::StartOfGroup,
            (false, true, _) => GroupReadiness::FirstSegmentAtStart,
            (false, false, true) => GroupReadiness::StartOfMessage,
            (false, false, false) => GroupReadiness::Start,
        };
        let criteria = MatchCriteria { seq_number: None, offset: None, ready: Some(ready), ..criteria };
        let start_after = match action {
            GetAction::BrowseNext => progress.map(|progress| progress.start).or(handle.cursor),
            _ => None,
        };
        return Ok(LogicalMatch { criteria, required_hashes: [None; 2], start_after });
    };
    // Once a group has been started, wait for each logical message to be complete, but not for the rest of
    // the group.
    let ready = match (position.offset == 0, complete, needs_all_segments || needs_all_messages) {
        (_, true, _) => Some(GroupReadiness::FirstSegment),
        (true, _, true) => Some(GroupReadiness::Message),
        _ => None,
    };
    let required_hashes = [criteria.msg_id, criteria.correl_id];
    Ok(LogicalMatch {
        criteria: MatchCriteria {
            ready,
            token_key: criteria.token_key,
            ..MatchCriteria::at_group_position(position)
        },
        required_hashes,
        start_after: None,
    })
}

/// Returns the completeness requirement of a get that is not in logical order.
pub(super) fn required_readiness(options: GetOptions) -> Option<GroupReadiness> {
    let has = |option| options.contains(option);
    let needs_all_messages = has(GetOptions::ALL_MSGS_AVAILABLE);
    match (has(GetOptions::COMPLETE_MSG), needs_all_messages, has(GetOptions::ALL_SEGMENTS_AVAILABLE)) {
        (true, true, _) => Some(GroupReadiness::FirstSegmentInGroup),
        (true, false, _) => Some(GroupReadiness::FirstSegment),
        (false, true, _) => Some(GroupReadiness::Group),
        (false, false, true) => Some(GroupReadiness::Message),
        (false, false, false) => None,
    }
}
