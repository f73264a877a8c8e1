//! Assigns GroupId, MsgSeqNumber and Offset when a message is put, and tracks each handle's incomplete group
//! or logical message (IBM MQ reference, "MQPMO options" and the reasons 2185, 2241, 2242, 2245). `segment`
//! splits messages into segments.

use mq_wire::{GroupId, MessageFlags, Mqmd, MsgType, Reason};

/// The maximum sequence number and the maximum offset.
pub(crate) const POSITION_MAX: i32 = 999_999_999;

const GROUP: MessageFlags = MessageFlags::MSG_IN_GROUP.union(MessageFlags::LAST_MSG_IN_GROUP);
const SEGMENT: MessageFlags = MessageFlags::SEGMENT.union(MessageFlags::LAST_SEGMENT);
/// Flags of later MQ versions that must be rejected if they are not supported.
const REJECTED: u32 = 0x0000_0FFF;
/// Flags of later MQ versions that are accepted only if the message is destined for another queue manager.
const ACCEPTED_IF_XMIT: u32 = 0x000F_F000;

/// A handle's state after a put that left a group or logical message incomplete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PutGroupState {
    group_id: GroupId,
    /// The sequence number of the logical message that was put last.
    seq_number: i32,
    /// The offset of the next segment, or `None` if the logical message is complete.
    next_offset: Option<i32>,
    flags: MessageFlags,
    persistent: bool,
    in_unit: bool,
    /// Whether the last put was in logical order.
    logical: bool,
}

impl PutGroupState {
    /// Returns 2242 for an incomplete logical message, or 2241 for an incomplete group.
    pub(crate) fn incomplete_reason(&self) -> Reason {
        if self.next_offset.is_some() { Reason::INCOMPLETE_MSG } else { Reason::INCOMPLETE_GROUP }
    }

    /// Returns [`Self::incomplete_reason`] if the last put was in logical order. A close reports it as a
    /// warning.
    pub(crate) fn incomplete_warning(&self) -> Option<Reason> {
        self.logical.then(|| self.incomplete_reason())
    }
}

/// The properties of a put that affect groups and segments.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PutMode {
    /// Whether MQPMO_LOGICAL_ORDER is set.
    pub(crate) logical: bool,
    pub(crate) persistent: bool,
    pub(crate) in_unit: bool,
    /// The length of the data in bytes.
    pub(crate) length: usize,
}

/// Checks that all message flags are known or may be ignored (2249). Returns them with the implied flags
/// added.
pub(crate) fn check_flags(flags: MessageFlags, remote: bool) -> Result<MessageFlags, Reason> {
    let rejected_mask = if remote { REJECTED } else { REJECTED | ACCEPTED_IF_XMIT };
    if flags.unknown() & rejected_mask != 0 {
        return Err(Reason::MSG_FLAGS_ERROR);
    }
    let mut flags = flags;
    flags.set(MessageFlags::SEGMENT, flags.intersects(SEGMENT));
    flags.set(MessageFlags::MSG_IN_GROUP, flags.intersects(GROUP));
    Ok(flags)
}

/// Checks the application's sequence number and offset (2250, 2251), unless the put is in logical order.
pub(crate) fn check_numbers(md: &Mqmd, logical: bool) -> Result<(), Reason> {
    if logical {
        return Ok(());
    }
    if !(1..=POSITION_MAX).contains(&md.msg_seq_number) {
        return Err(Reason::MSG_SEQ_NUMBER_ERROR);
    }
    if !(0..=POSITION_MAX).contains(&md.offset) {
        return Err(Reason::OFFSET_ERROR);
    }
    Ok(())
}

/// Writes a message's position in its group and logical message into `md`, which must be a validated version
/// 2 descriptor. Returns a warning, and the state for the handle to keep. `new_id` generates a unique group
/// id.
pub(crate) fn assign_group_position(
    previous: Option<&PutGroupState>,
    md: &mut Mqmd,
    mode: PutMode,
    new_id: impl FnOnce() -> GroupId,
) -> Result<(Reason, Option<PutGroupState>), Reason> {
    let flags = md.msg_flags;
    let segment = flags.contains(MessageFlags::SEGMENT);
    let last = flags.contains(MessageFlags::LAST_SEGMENT);
    let grouped = flags.contains(MessageFlags::MSG_IN_GROUP);
    // A report on a segment may have no data, because it carries the segment's length in OriginalLength.
    if segment && !last && mode.length == 0 && md.msg_type != MsgType::REPORT {
        return Err(Reason::SEGMENT_LENGTH_ZERO);
    }
    let mut warning = Reason::NONE;
    match previous {
        Some(previous) if mode.logical => continue_logical_order(previous, md, mode)?,
        _ if mode.logical => {
            (md.group_id, md.msg_seq_number, md.offset) = (GroupId::NONE, 1, 0);
        }
        previous => {
            warning = previous.and_then(PutGroupState::incomplete_warning).unwrap_or(Reason::NONE);
            if !grouped {
                md.msg_seq_number = 1;
            }
            if !segment {
                md.offset = 0;
            }
        }
    }
    if !(segment || grouped || flags.contains(MessageFlags::SEGMENTATION_ALLOWED)) {
        md.group_id = GroupId::NONE;
    } else if md.group_id.is_none() {
        md.group_id = new_id();
    }
    set_original_length(md, mode.length)?;
    // A report on a segment represents the whole segment, however much of its data it contains.
    let length = if segment { Some(md.original_length) } else { i32::try_from(mode.length).ok() };
    let end = length.and_then(|length| md.offset.checked_add(length));
    let end = end.filter(|end| *end <= POSITION_MAX).ok_or(Reason::OFFSET_ERROR)?;
    let ends_message = !segment || last;
    let ends_group = !grouped || (ends_message && flags.contains(MessageFlags::LAST_MSG_IN_GROUP));
    let next = (!(ends_message && ends_group)).then(|| PutGroupState {
        group_id: md.group_id,
        seq_number: md.msg_seq_number,
        next_offset: (!ends_message).then_some(end),
        flags,
        persistent: mode.persistent,
        in_unit: mode.in_unit,
        logical: mode.logical,
    });
    Ok((warning, next))
}

/// Continues an incomplete group or logical message in logical order.
fn continue_logical_order(previous: &PutGroupState, md: &mut Mqmd, mode: PutMode) -> Result<(), Reason> {
    let same = |flag| previous.flags.contains(flag) == md.msg_flags.contains(flag);
    match previous.next_offset {
        Some(offset) => {
            let is_valid = md.msg_flags.contains(MessageFlags::SEGMENT)
                && same(MessageFlags::MSG_IN_GROUP)
                && same(MessageFlags::LAST_MSG_IN_GROUP);
            if !is_valid {
                return Err(Reason::INCOMPLETE_MSG);
            }
            (md.msg_seq_number, md.offset) = (previous.seq_number, offset);
        }
        None => {
            if !md.msg_flags.contains(MessageFlags::MSG_IN_GROUP) {
                return Err(Reason::INCOMPLETE_GROUP);
            }
            if previous.seq_number >= POSITION_MAX {
                return Err(Reason::MSG_SEQ_NUMBER_ERROR);
            }
            (md.msg_seq_number, md.offset) = (previous.seq_number + 1, 0);
        }
    }
    if previous.persistent != mode.persistent {
        return Err(Reason::INCONSISTENT_PERSISTENCE);
    }
    if previous.in_unit != mode.in_unit {
        return Err(Reason::INCONSISTENT_UOW);
    }
    md.group_id = previous.group_id;
    Ok(())
}

/// Sets OriginalLength. A report on a segment keeps the application's value after validation (2252). Any
/// other segment gets the length of its data.
fn set_original_length(md: &mut Mqmd, length: usize) -> Result<(), Reason> {
    if !md.msg_flags.contains(MessageFlags::SEGMENT) {
        md.original_length = -1;
        return Ok(());
    }
    let length = i32::try_from(length).unwrap_or(i32::MAX);
    if md.msg_type != MsgType::REPORT {
        md.original_length = length;
        return Ok(());
    }
    let minimum = i32::from(!md.msg_flags.contains(MessageFlags::LAST_SEGMENT));
    let is_valid = md.original_length >= minimum && md.original_length >= length;
    if is_valid { Ok(()) } else { Err(Reason::ORIGINAL_LENGTH_ERROR) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNORDERED: PutMode = PutMode { logical: false, persistent: true, in_unit: false, length: 10 };
    const ORDERED: PutMode = PutMode { logical: true, ..UNORDERED };

    /// Runs the puts in order. Each expected result is `group seq offset reason`, or only the reason if the
    /// put is refused.
    fn check(puts: &[(u32, PutMode)], expected: &[&str]) {
        let (mut previous, mut ids, mut found) = (None, 0, Vec::new());
        for (flags, mode) in puts {
            let msg_flags = check_flags(MessageFlags::from_bits_retain(*flags), false).unwrap();
            let mut md = Mqmd { version: 2, msg_flags, group_id: GroupId([0; 24]), ..Mqmd::default() };
            (md.msg_seq_number, md.offset) = (7, 70);
            let new_id = || {
                ids += 1;
                GroupId([ids; 24])
            };
            match assign_group_position(previous.as_ref(), &mut md, *mode, new_id) {
                Ok((warning, next)) => {
                    previous = next;
                    let (group, seq, offset) = (md.group_id.0[0], md.msg_seq_number, md.offset);
                    found.push(format!("{group} {seq} {offset} {}", warning.0));
                }
                Err(reason) => found.push(reason.0.to_string()),
            }
        }
        assert_eq!(found, expected);
    }

    const ALLOWED: u32 = 1;
    const PART: u32 = 2;
    const LAST_PART: u32 = 4;
    const MEMBER: u32 = 8;
    const LAST_MEMBER: u32 = 16;

    #[test]
    fn application_sets_position_without_logical_order() {
        check(&[(0, UNORDERED)], &["0 1 0 0"]);
        check(&[(ALLOWED, UNORDERED)], &["1 1 0 0"]);
        check(&[(MEMBER, UNORDERED), (LAST_MEMBER, UNORDERED)], &["1 7 0 0", "2 7 0 0"]);
        check(&[(PART, UNORDERED), (LAST_PART, UNORDERED)], &["1 1 70 0", "2 1 70 0"]);
        check(&[(MEMBER | PART, UNORDERED)], &["1 7 70 0"]);
    }

    #[test]
    fn logical_order_assigns_positions() {
        check(&[(0, ORDERED), (ALLOWED, ORDERED)], &["0 1 0 0", "1 1 0 0"]);
        let group = [(MEMBER, ORDERED), (MEMBER, ORDERED), (LAST_MEMBER, ORDERED), (MEMBER, ORDERED)];
        check(&group, &["1 1 0 0", "1 2 0 0", "1 3 0 0", "2 1 0 0"]);
        let segments = [(PART, ORDERED), (PART, ORDERED), (LAST_PART, ORDERED), (PART, ORDERED)];
        check(&segments, &["1 1 0 0", "1 1 10 0", "1 1 20 0", "2 1 0 0"]);
        let both = [
            (MEMBER | PART, ORDERED),
            (MEMBER | LAST_PART, ORDERED),
            (LAST_MEMBER | PART, ORDERED),
            (LAST_MEMBER | LAST_PART, ORDERED),
            (0, ORDERED),
        ];
        check(&both, &["1 1 0 0", "1 1 10 0", "1 2 0 0", "1 2 10 0", "0 1 0 0"]);
    }

    #[test]
    fn rejects_put_that_breaks_logical_order() {
        check(&[(MEMBER, ORDERED), (0, ORDERED), (PART, ORDERED)], &["1 1 0 0", "2241", "2241"]);
        check(&[(PART, ORDERED), (0, ORDERED), (MEMBER, ORDERED)], &["1 1 0 0", "2242", "2242"]);
        let other_group =
            [(MEMBER | PART, ORDERED), (LAST_MEMBER | LAST_PART, ORDERED), (LAST_PART, ORDERED)];
        check(&other_group, &["1 1 0 0", "2242", "2242"]);
        let not_persistent = PutMode { persistent: false, ..ORDERED };
        check(&[(MEMBER, ORDERED), (MEMBER, not_persistent)], &["1 1 0 0", "2185"]);
        let in_unit = PutMode { in_unit: true, ..ORDERED };
        check(&[(MEMBER, ORDERED), (MEMBER, in_unit)], &["1 1 0 0", "2245"]);
    }

    #[test]
    fn leaving_logical_order_warns_once() {
        check(
            &[(MEMBER, ORDERED), (MEMBER, UNORDERED), (MEMBER, UNORDERED), (LAST_MEMBER, ORDERED)],
            &["1 1 0 0", "2 7 0 2241", "3 7 0 0", "3 8 0 0"],
        );
        check(&[(PART, ORDERED), (0, UNORDERED), (0, UNORDERED)], &["1 1 0 0", "0 1 0 2242", "0 1 0 0"]);
        check(&[(PART, UNORDERED), (LAST_PART, ORDERED)], &["1 1 70 0", "1 1 80 0"]);
    }

    #[test]
    fn rejects_empty_segments_and_offset_overflow() {
        let empty = PutMode { length: 0, ..UNORDERED };
        check(&[(PART, empty), (MEMBER | PART, empty), (LAST_PART, empty)], &["2253", "2253", "1 1 70 0"]);
        let long = PutMode { length: 999_999_999, ..ORDERED };
        check(&[(PART, long), (PART, ORDERED), (PART, UNORDERED)], &["1 1 0 0", "2251", "2 1 70 2242"]);
    }

    #[test]
    fn segment_report_advances_by_original_length() {
        let flags = MessageFlags::SEGMENT;
        let mut md = Mqmd { version: 2, msg_type: MsgType::REPORT, msg_flags: flags, ..Mqmd::default() };
        md.original_length = 500;
        let mode = PutMode { length: 0, ..ORDERED };
        let (_, previous) = assign_group_position(None, &mut md, mode, || GroupId([1; 24])).unwrap();
        assign_group_position(previous.as_ref(), &mut md, mode, || GroupId([2; 24])).unwrap();
        assert_eq!(md.offset, 500);
    }

    #[test]
    fn validates_and_completes_message_flags() {
        let check =
            |bits, remote| check_flags(MessageFlags::from_bits_retain(bits), remote).map(|f| f.bits());
        assert_eq!(check(LAST_PART | LAST_MEMBER, false), Ok(LAST_PART | PART | MEMBER | LAST_MEMBER));
        for (bits, valid_locally, valid_remotely) in
            [(0x20, false, false), (0x1000, false, true), (0x10_0000, true, true)]
        {
            assert_eq!(
                (check(bits, false).is_ok(), check(bits, true).is_ok()),
                (valid_locally, valid_remotely),
                "{bits:x}"
            );
        }
    }

    #[test]
    fn sets_and_validates_original_length() {
        let check = |msg_type, flags: u32, original_length, length| {
            let msg_flags = check_flags(MessageFlags::from_bits_retain(flags), false).unwrap();
            let mut md = Mqmd { version: 2, msg_type, msg_flags, original_length, ..Mqmd::default() };
            set_original_length(&mut md, length).map(|()| md.original_length).map_err(|reason| reason.0)
        };
        assert_eq!(check(MsgType::DATAGRAM, 0, 9, 5), Ok(-1));
        assert_eq!(check(MsgType::DATAGRAM, PART, 9, 5), Ok(5));
        assert_eq!(check(MsgType::REPORT, PART, 9, 5), Ok(9));
        assert_eq!(check(MsgType::REPORT, PART, 4, 5), Err(2252));
        assert_eq!(check(MsgType::REPORT, PART, 0, 0), Err(2252));
        assert_eq!(check(MsgType::REPORT, LAST_PART, 0, 0), Ok(0));
        assert_eq!(check(MsgType::REPORT, LAST_PART, -1, 0), Err(2252));
    }
}
