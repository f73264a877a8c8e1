//! Rejects calls that this client or the negotiated FAP level cannot support. The queue manager checks
//! everything else.
//!
//! A structure that is too new for the FAP level is downgraded to the highest supported version, if that
//! loses no information. The additions of MQ 7.0 require FAP 9.

use mq_wire::{MessageFlags, Mqgmo, Mqmd, Mqod, Mqpmo, PutOptions, Reason};

/// The FAP level of MQ 7.0, which introduced MQOD 4, MQPMO 3 and MQGMO 4.
const MQ_7_FAP_LEVEL: u8 = 9;

/// MQRC_OBJECT_STRING_ERROR.
const OBJECT_STRING_ERROR: Reason = Reason(2441);

/// Checks the MQOD of an MQOPEN or MQPUT1, and downgrades it if necessary.
pub(crate) fn check_od(od: Mqod, fap_level: u8) -> Result<Mqod, Reason> {
    if od.version >= 2 && od.recs_present != 0 {
        // Distribution lists are not supported.
        return Err(Reason::RECS_PRESENT_ERROR);
    }
    if od.version < 4 {
        return Ok(od);
    }
    // This client's API has no way to pass the contents of the MQOD's variable-length strings.
    if od.object_string.length != 0 {
        return Err(OBJECT_STRING_ERROR);
    }
    if od.selection_string.length != 0 {
        return Err(Reason::SELECTION_STRING_ERROR);
    }
    let version = if fap_level < MQ_7_FAP_LEVEL && od.version == 4 { 3 } else { od.version };
    Ok(Mqod { version, ..od })
}

/// Checks an MQPMO, and downgrades it if necessary.
pub(crate) fn check_pmo(pmo: Mqpmo, fap_level: u8) -> Result<Mqpmo, Reason> {
    if pmo.version >= 2 && pmo.recs_present != 0 {
        return Err(Reason::RECS_PRESENT_ERROR);
    }
    if fap_level >= MQ_7_FAP_LEVEL || pmo.version != 3 {
        return Ok(pmo);
    }
    if (pmo.original_msg_handle, pmo.new_msg_handle, pmo.action) != (0, 0, 0) {
        return Err(Reason::PMO_ERROR);
    }
    Ok(Mqpmo { version: 2, ..pmo })
}

/// Checks an MQGMO, and downgrades it if necessary.
pub(crate) fn check_gmo(gmo: Mqgmo, fap_level: u8) -> Result<Mqgmo, Reason> {
    if fap_level >= MQ_7_FAP_LEVEL || gmo.version != 4 {
        return Ok(gmo);
    }
    if gmo.msg_handle != 0 {
        return Err(Reason::WRONG_GMO_VERSION);
    }
    Ok(Mqgmo { version: 3, ..gmo })
}

/// Returns `true` if a put can be sent without waiting for a reply: ASYNC_RESPONSE is set, and the queue
/// manager need not return any ids other than MsgId and CorrelId.
pub(crate) fn can_put_async(md: &Mqmd, pmo: &Mqpmo) -> bool {
    let in_group = MessageFlags::MSG_IN_GROUP
        | MessageFlags::LAST_MSG_IN_GROUP
        | MessageFlags::SEGMENT
        | MessageFlags::LAST_SEGMENT;
    let makes_group_id = md.version >= 2 && md.msg_flags.intersects(in_group) && md.group_id.is_none();
    pmo.options.contains(PutOptions::ASYNC_RESPONSE)
        && !pmo.options.contains(PutOptions::LOGICAL_ORDER)
        && !makes_group_id
}

#[cfg(test)]
mod tests {
    use mq_wire::Mqcharv;

    use super::*;

    #[test]
    fn downgrades_versions_to_fap_level() {
        let check = |fap_level, expected: [u32; 3]| {
            let versions = [
                check_od(Mqod { version: 4, ..Mqod::default() }, fap_level).unwrap().version,
                check_pmo(Mqpmo { version: 3, ..Mqpmo::default() }, fap_level).unwrap().version,
                check_gmo(Mqgmo { version: 4, ..Mqgmo::default() }, fap_level).unwrap().version,
            ];
            assert_eq!(versions.map(|version| version as u32), expected, "FAP {fap_level}");
        };
        check(4, [3, 2, 3]);
        check(8, [3, 2, 3]);
        check(9, [4, 3, 4]);
        check(12, [4, 3, 4]);
        assert_eq!(check_od(Mqod::default(), 4).unwrap().version, 1);
    }

    #[test]
    fn rejects_fields_that_cannot_be_sent() {
        let string = Mqcharv { length: 1, ..Mqcharv::default() };
        let refused = |outcome: Result<Mqod, Reason>| outcome.unwrap_err();
        assert_eq!(
            refused(check_od(Mqod { version: 2, recs_present: 1, ..Mqod::default() }, 12)),
            Reason::RECS_PRESENT_ERROR
        );
        assert_eq!(
            refused(check_od(Mqod { version: 4, object_string: string, ..Mqod::default() }, 12)),
            OBJECT_STRING_ERROR
        );
        assert_eq!(
            refused(check_od(Mqod { version: 4, selection_string: string, ..Mqod::default() }, 12)),
            Reason::SELECTION_STRING_ERROR
        );
        let records = Mqpmo { version: 2, recs_present: 2, ..Mqpmo::default() };
        assert_eq!(check_pmo(records, 12).unwrap_err(), Reason::RECS_PRESENT_ERROR);
        let handle = Mqpmo { version: 3, new_msg_handle: 1, ..Mqpmo::default() };
        assert_eq!(
            (check_pmo(handle.clone(), 8).unwrap_err(), check_pmo(handle, 9).is_ok()),
            (Reason::PMO_ERROR, true)
        );
        let handle = Mqgmo { version: 4, msg_handle: 1, ..Mqgmo::default() };
        assert_eq!(check_gmo(handle, 8).unwrap_err(), Reason::WRONG_GMO_VERSION);
    }

    #[test]
    fn puts_needing_group_id_are_synchronous() {
        let async_pmo = Mqpmo { options: PutOptions::ASYNC_RESPONSE, ..Mqpmo::default() };
        let plain = Mqmd::default();
        let grouped = Mqmd { version: 2, msg_flags: MessageFlags::MSG_IN_GROUP, ..Mqmd::default() };
        let named = Mqmd { group_id: mq_wire::GroupId([1; 24]), ..grouped.clone() };
        assert!(can_put_async(&plain, &async_pmo));
        assert!(can_put_async(&named, &async_pmo));
        assert!(!can_put_async(&grouped, &async_pmo));
        assert!(!can_put_async(&plain, &Mqpmo::default()));
        let logical = Mqpmo { options: async_pmo.options | PutOptions::LOGICAL_ORDER, ..async_pmo };
        assert!(!can_put_async(&plain, &logical));
    }
}
