//! Validates combinations of MQGET options (IBM MQ reference, "Rules for validating MQI options" and "MQGMO
//! options").

use mq_wire::{GetOptions, MatchOptions, Mqgmo, Reason};

use crate::mqi::get::GetAction;

pub(super) const BROWSE: GetOptions =
    GetOptions::BROWSE_FIRST.union(GetOptions::BROWSE_NEXT).union(GetOptions::BROWSE_MSG_UNDER_CURSOR);
const UNDER_CURSOR: GetOptions = GetOptions::MSG_UNDER_CURSOR.union(GetOptions::BROWSE_MSG_UNDER_CURSOR);
const SYNCPOINT: GetOptions = GetOptions::SYNCPOINT.union(GetOptions::SYNCPOINT_IF_PERSISTENT);
/// Options that exist only on z/OS, and are treated as undefined here.
const ZOS_ONLY: GetOptions = GetOptions::SET_SIGNAL.union(GetOptions::MARK_SKIP_BACKOUT);
const MARK: GetOptions = GetOptions::MARK_BROWSE_HANDLE.union(GetOptions::MARK_BROWSE_CO_OP);
pub(super) const UNMARK: GetOptions = GetOptions::UNMARK_BROWSE_HANDLE.union(GetOptions::UNMARK_BROWSE_CO_OP);
pub(super) const CO_OP: GetOptions = GetOptions::MARK_BROWSE_CO_OP.union(GetOptions::UNMARK_BROWSE_CO_OP);
/// The options for groups and segments, which require MQGMO version 2.
const GROUPS: GetOptions = GetOptions::LOGICAL_ORDER
    .union(GetOptions::COMPLETE_MSG)
    .union(GetOptions::ALL_MSGS_AVAILABLE)
    .union(GetOptions::ALL_SEGMENTS_AVAILABLE);
const PROPERTIES: GetOptions = GetOptions::PROPERTIES_FORCE_MQRFH2
    .union(GetOptions::NO_PROPERTIES)
    .union(GetOptions::PROPERTIES_IN_HANDLE)
    .union(GetOptions::PROPERTIES_COMPATIBILITY);

/// Validates the options (2046, 2256, 2460), and returns the action that they request.
pub(super) fn parse_action(gmo: &Mqgmo) -> Result<GetAction, Reason> {
    let options = gmo.options;
    if !are_compatible(options) {
        return Err(Reason::OPTIONS_ERROR);
    }
    if gmo.version < 2 && options.intersects(GROUPS) {
        return Err(Reason::WRONG_GMO_VERSION);
    }
    // Without a property option, the properties are returned in the supplied message handle.
    let uses_handle = gmo.version >= 4 && gmo.msg_handle != 0 && !options.intersects(PROPERTIES);
    if uses_handle || options.contains(GetOptions::PROPERTIES_IN_HANDLE) {
        // The queue manager creates no message handles, so none is valid.
        return Err(Reason::HMSG_ERROR);
    }
    Ok(match options {
        options if options.contains(GetOptions::UNLOCK) => GetAction::Unlock,
        options if options.contains(GetOptions::BROWSE_FIRST) => GetAction::BrowseFirst,
        options if options.contains(GetOptions::BROWSE_NEXT) => GetAction::BrowseNext,
        options if options.contains(GetOptions::BROWSE_MSG_UNDER_CURSOR) => GetAction::BrowseUnderCursor,
        options if options.contains(GetOptions::MSG_UNDER_CURSOR) => GetAction::TakeUnderCursor,
        _ => GetAction::Take,
    })
}

fn are_compatible(options: GetOptions) -> bool {
    let one_of = |choices: GetOptions| (options & choices).bits().count_ones() <= 1;
    let has = |any_of: GetOptions| options.intersects(any_of);
    let browses = has(BROWSE);
    let known = options.unknown() == 0 && !has(ZOS_ONLY);
    let no_conflicts = one_of(BROWSE | GetOptions::MSG_UNDER_CURSOR)
        && one_of(SYNCPOINT | GetOptions::NO_SYNCPOINT)
        && one_of(GetOptions::MARK_BROWSE_HANDLE | GetOptions::UNMARK_BROWSE_HANDLE)
        && one_of(CO_OP)
        && one_of(PROPERTIES);
    let in_unit = !has(SYNCPOINT) || !(browses || has(GetOptions::LOCK | GetOptions::UNLOCK));
    let persistent = !(has(GetOptions::SYNCPOINT_IF_PERSISTENT) && has(GetOptions::COMPLETE_MSG));
    let lock = !has(GetOptions::LOCK) || browses;
    let unlock = !has(GetOptions::UNLOCK)
        || (GetOptions::UNLOCK | GetOptions::NO_SYNCPOINT | GetOptions::FAIL_IF_QUIESCING).contains(options);
    // Marks apply only to single messages that are browsed without a lock.
    let marking = MARK | GetOptions::UNMARKED_BROWSE_MSG;
    let marks = !has(marking | UNMARK) || !has(GROUPS | GetOptions::LOCK | GetOptions::UNLOCK);
    let browsed = !has(marking) || browses;
    let unmarked = !(has(GetOptions::UNMARKED_BROWSE_MSG) && has(UNMARK));
    known && no_conflicts && in_unit && persistent && lock && unlock && marks && browsed && unmarked
}

/// Validates and returns the match options (2247, 2256, 2257, 2331).
pub(super) fn match_options(gmo: &Mqgmo, md_version: i32) -> Result<MatchOptions, Reason> {
    if gmo.version < 2 {
        return Ok(MatchOptions::MSG_ID | MatchOptions::CORREL_ID);
    }
    let options = gmo.match_options;
    if options.unknown() != 0 {
        return Err(Reason::MATCH_OPTIONS_ERROR);
    }
    let version_2_options = MatchOptions::GROUP_ID | MatchOptions::MSG_SEQ_NUMBER | MatchOptions::OFFSET;
    if options.intersects(version_2_options) && md_version < 2 {
        return Err(Reason::WRONG_MD_VERSION);
    }
    if options.contains(MatchOptions::MSG_TOKEN) {
        if gmo.version < 3 {
            return Err(Reason::WRONG_GMO_VERSION);
        }
        if gmo.options.contains(GetOptions::WAIT) && !gmo.options.intersects(UNDER_CURSOR) {
            return Err(Reason::MSG_TOKEN_ERROR);
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(options: &[GetOptions], expected: bool) {
        let options = options.iter().fold(GetOptions::empty(), |all, option| all | *option);
        assert_eq!(are_compatible(options), expected, "{options:?}");
    }

    #[test]
    fn rejects_message_handle_without_property_option() {
        let get = |options| parse_action(&Mqgmo { version: 4, options, msg_handle: 7, ..Mqgmo::default() });
        assert_eq!(get(GetOptions::empty()), Err(Reason::HMSG_ERROR));
        assert_eq!(get(GetOptions::PROPERTIES_FORCE_MQRFH2), Ok(GetAction::Take));
    }

    #[test]
    fn validates_option_combinations() {
        use GetOptions as O;
        check(&[], true);
        check(&[O::WAIT, O::SYNCPOINT, O::CONVERT, O::FAIL_IF_QUIESCING, O::ACCEPT_TRUNCATED_MSG], true);
        for browse in [O::BROWSE_FIRST, O::BROWSE_NEXT, O::BROWSE_MSG_UNDER_CURSOR] {
            check(&[browse, O::LOCK, O::WAIT, O::NO_SYNCPOINT], true);
            check(&[browse, O::MARK_BROWSE_HANDLE, O::MARK_BROWSE_CO_OP, O::UNMARKED_BROWSE_MSG], true);
            check(&[browse, O::UNMARK_BROWSE_CO_OP, O::UNMARK_BROWSE_HANDLE], true);
            check(&[browse, O::LOGICAL_ORDER, O::COMPLETE_MSG], true);
            check(&[browse, O::SYNCPOINT], false);
            check(&[browse, O::SYNCPOINT_IF_PERSISTENT], false);
            check(&[browse, O::MSG_UNDER_CURSOR], false);
            check(&[browse, O::UNMARK_BROWSE_CO_OP, O::UNMARKED_BROWSE_MSG], false);
            for option in [O::LOGICAL_ORDER, O::COMPLETE_MSG, O::ALL_MSGS_AVAILABLE, O::LOCK] {
                check(&[browse, O::MARK_BROWSE_HANDLE, option], false);
                check(&[browse, O::UNMARKED_BROWSE_MSG, option], false);
            }
        }
        check(&[O::BROWSE_FIRST, O::BROWSE_NEXT], false);
        check(&[O::SYNCPOINT, O::NO_SYNCPOINT], false);
        check(&[O::SYNCPOINT_IF_PERSISTENT, O::COMPLETE_MSG], false);
        check(&[O::LOCK], false);
        check(&[O::MARK_BROWSE_HANDLE], false);
        check(&[O::UNMARKED_BROWSE_MSG], false);
        check(&[O::BROWSE_FIRST, O::MARK_BROWSE_CO_OP, O::UNMARK_BROWSE_CO_OP], false);
        check(&[O::UNLOCK], true);
        check(&[O::UNLOCK, O::NO_SYNCPOINT], true);
        for option in [O::WAIT, O::SYNCPOINT, O::LOCK, O::BROWSE_FIRST, O::ACCEPT_TRUNCATED_MSG] {
            check(&[O::UNLOCK, option], false);
        }
        check(&[O::NO_PROPERTIES, O::PROPERTIES_FORCE_MQRFH2], false);
        check(&[O::SET_SIGNAL], false);
        check(&[O::MARK_SKIP_BACKOUT, O::SYNCPOINT], false);
        check(&[O::from_bits_retain(0x4000_0000)], false);
    }
}
