//! Validates the options and message descriptor of MQPUT and MQPUT1, without reference to any queue (IBM MQ
//! reference, "Report options and message flags").
//!
//! The descriptor's fields are checked in the order in which they appear in it.

use mq_wire::{MessageFlags, Mqmd, Mqpmo, MsgType, PutOptions, Reason, ReportOptions};

use crate::error::reason;
use crate::message::{headers, order};

/// Options that request a report, and therefore require a reply-to queue.
const REPORTS: ReportOptions = ReportOptions::EXCEPTION_WITH_FULL_DATA
    .union(ReportOptions::EXPIRATION_WITH_FULL_DATA)
    .union(ReportOptions::COA_WITH_FULL_DATA)
    .union(ReportOptions::COD_WITH_FULL_DATA)
    .union(ReportOptions::PAN)
    .union(ReportOptions::NAN);
/// MQRO_ACTIVITY. It is accepted but has no effect, because this queue manager generates no activity reports.
const ACTIVITY: u32 = 0x4;
/// MQRO_REJECT_UNSUP_MASK. Unknown options in this mask are rejected.
const REJECT_UNSUP_MASK: u32 = 0x101C_0000;
/// MQRO_ACCEPT_UNSUP_IF_XMIT_MASK. Unknown options in this mask are rejected unless the message is put to a
/// transmission queue.
const ACCEPT_UNSUP_IF_XMIT_MASK: u32 = 0x0003_FF00;
/// The highest feedback code available to applications.
const FEEDBACK_MAX: i32 = 999_999_999;
const MSG_TYPE_MAX: i32 = 999_999_999;
/// MQACTP_REPORT, the highest action code.
const ACTION_MAX: i32 = 3;

/// The MQI call being validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Put,
    Put1,
}

/// Rejects options that are unknown, mutually exclusive or invalid for this call (2046). Also rejects a
/// distribution list (2154), because the queue manager reports DISTL(NO).
pub(crate) fn check_options(call: Call, pmo: &Mqpmo) -> Result<(), Reason> {
    let options = pmo.options;
    let context = PutOptions::DEFAULT_CONTEXT
        | PutOptions::NO_CONTEXT
        | PutOptions::PASS_IDENTITY_CONTEXT
        | PutOptions::PASS_ALL_CONTEXT
        | PutOptions::SET_IDENTITY_CONTEXT
        | PutOptions::SET_ALL_CONTEXT;
    let syncpoint = PutOptions::SYNCPOINT | PutOptions::NO_SYNCPOINT;
    let response = PutOptions::ASYNC_RESPONSE | PutOptions::SYNC_RESPONSE;
    let at_most_one = |mask: PutOptions| (options & mask).bits().count_ones() <= 1;
    let invalid_for_call = match call {
        Call::Put => PutOptions::ALTERNATE_USER_AUTHORITY,
        Call::Put1 => PutOptions::LOGICAL_ORDER,
    };
    let is_valid = options.unknown() == 0
        && at_most_one(context)
        && at_most_one(syncpoint)
        && at_most_one(response)
        && !options.intersects(invalid_for_call);
    if !is_valid {
        return Err(Reason::OPTIONS_ERROR);
    }
    if pmo.version >= 2 && pmo.recs_present != 0 {
        return Err(Reason::RECS_PRESENT_ERROR);
    }
    // The action only needs to be valid. It controls how a descriptor is composed from message handles, and a
    // supplied descriptor is used unchanged.
    if pmo.version >= 3 && !(0..=ACTION_MAX).contains(&pmo.action) {
        return Err(reason::ACTION_ERROR);
    }
    let handles = pmo.version >= 3 && (pmo.original_msg_handle, pmo.new_msg_handle) != (0, 0);
    match (handles, options.contains(PutOptions::MD_FOR_OUTPUT_ONLY)) {
        // A client never sends message handles, because it has already merged their contents into the
        // descriptor and the data.
        (true, _) => Err(Reason::HMSG_ERROR),
        (false, true) => Err(Reason::MD_ERROR),
        (false, false) => Ok(()),
    }
}

/// Checks a version 2 descriptor and the headers in the data, as any queue manager does for a put. An error means
/// that no queue will accept the message.
pub fn check_message(md: &Mqmd, data: &[u8]) -> Result<(), Reason> {
    check_descriptor(md, PutOptions::empty(), true)?;
    headers::check(md, data)
}

/// The result of validating a message descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CheckedDescriptor {
    /// The message flags, including implied ones.
    pub(crate) flags: MessageFlags,
    /// `Reason::NONE`, or 2104 for an unknown report option.
    pub(crate) warning: Reason,
}

/// Validates a message descriptor, which must already be converted to version 2. `remote` is `true` if the
/// message is put to a transmission queue.
pub(crate) fn check_descriptor(
    md: &Mqmd,
    options: PutOptions,
    remote: bool,
) -> Result<CheckedDescriptor, Reason> {
    let warning = check_report(md.report, remote)?;
    if !(1..=MSG_TYPE_MAX).contains(&md.msg_type.0) {
        return Err(Reason::MSG_TYPE_ERROR);
    }
    if md.expiry <= 0 && md.expiry != -1 {
        return Err(Reason::EXPIRY_ERROR);
    }
    if !(0..=FEEDBACK_MAX).contains(&md.feedback.0) {
        return Err(Reason::FEEDBACK_ERROR);
    }
    if md.priority < -1 {
        return Err(Reason::PRIORITY_ERROR);
    }
    if !(0..=2).contains(&md.persistence.0) {
        return Err(Reason::PERSISTENCE_ERROR);
    }
    let needs_reply_queue = md.msg_type == MsgType::REQUEST || md.report.intersects(REPORTS);
    let suppressed = options.contains(PutOptions::SUPPRESS_REPLYTO) && md.report.intersects(REPORTS);
    if (needs_reply_queue && md.reply_to_q.is_blank()) || suppressed {
        return Err(Reason::MISSING_REPLY_TO_Q);
    }
    order::check_numbers(md, options.contains(PutOptions::LOGICAL_ORDER))?;
    let flags = order::check_flags(md.msg_flags, remote)?;
    Ok(CheckedDescriptor { flags, warning })
}

/// Checks for unknown report options, which are rejected (2061) or ignored with a warning (2104), depending
/// on their bits. A with-data bit counts as unknown if its report is not requested.
fn check_report(report: ReportOptions, remote: bool) -> Result<Reason, Reason> {
    let unknown = (report.unknown() & !ACTIVITY) | invalid_report_data_bits(report);
    let refused = if remote { REJECT_UNSUP_MASK } else { REJECT_UNSUP_MASK | ACCEPT_UNSUP_IF_XMIT_MASK };
    if unknown & refused != 0 {
        return Err(Reason::REPORT_OPTIONS_ERROR);
    }
    Ok(if unknown == 0 { Reason::NONE } else { Reason::UNKNOWN_REPORT_OPTION })
}

fn invalid_report_data_bits(report: ReportOptions) -> u32 {
    let families = [
        [ReportOptions::COA, ReportOptions::COA_WITH_DATA, ReportOptions::COA_WITH_FULL_DATA],
        [ReportOptions::COD, ReportOptions::COD_WITH_DATA, ReportOptions::COD_WITH_FULL_DATA],
        [
            ReportOptions::EXPIRATION,
            ReportOptions::EXPIRATION_WITH_DATA,
            ReportOptions::EXPIRATION_WITH_FULL_DATA,
        ],
        [
            ReportOptions::EXCEPTION,
            ReportOptions::EXCEPTION_WITH_DATA,
            ReportOptions::EXCEPTION_WITH_FULL_DATA,
        ],
    ];
    let stray_bits = |[plain, data, full]: &[ReportOptions; 3]| {
        let bits_set = report & *full;
        let known = bits_set.is_empty() || bits_set == *plain || bits_set == *data || bits_set == *full;
        if known { 0 } else { (bits_set & !*plain).bits() }
    };
    families.iter().map(stray_bits).fold(0, |all, bits| all | bits)
}

#[cfg(test)]
mod tests {
    use mq_wire::{Feedback, Persistence, QName};

    use super::*;

    fn options_reason(call: Call, bits: u32) -> u32 {
        let pmo = Mqpmo { options: PutOptions::from_bits_retain(bits), ..Mqpmo::default() };
        check_options(call, &pmo).map_or_else(|reason| reason.0 as u32, |()| 0)
    }

    #[test]
    fn invalid_option_combinations_are_rejected() {
        for bits in [0, 0x2, 0x4, 0x20, 0x1_0000, 0x2_0000, 0x20C2, 0x4_0000, 0x8_0000, 0x20_0000, 0x800_0000]
        {
            assert_eq!(
                (options_reason(Call::Put, bits), options_reason(Call::Put1, bits)),
                (0, 0),
                "{bits:x}"
            );
        }
        for bits in [0x1, 0x8, 0x10, 0x10_0000, 0x40_0000, 0x8000_0000, 0x6, 0x3_0000, 0x60 | 0x100, 0x4020] {
            assert_eq!(
                (options_reason(Call::Put, bits), options_reason(Call::Put1, bits)),
                (2046, 2046),
                "{bits:x}"
            );
        }
        assert_eq!(
            (options_reason(Call::Put, 0x1000), options_reason(Call::Put1, 0x1000)),
            (2046, 0),
            "alternate user"
        );
        assert_eq!(
            (options_reason(Call::Put, 0x8000), options_reason(Call::Put1, 0x8000)),
            (0, 2046),
            "logical order"
        );
        assert_eq!(options_reason(Call::Put, 0x80_0000), 2026, "no handle whose descriptor it would be");
        let lists = Mqpmo { version: 2, recs_present: 2, ..Mqpmo::default() };
        assert_eq!(check_options(Call::Put, &lists), Err(Reason::RECS_PRESENT_ERROR));
        let handle = Mqpmo { version: 3, new_msg_handle: 7, ..Mqpmo::default() };
        assert_eq!(check_options(Call::Put, &handle), Err(Reason::HMSG_ERROR));
    }

    #[test]
    fn undefined_action_is_rejected() {
        let check =
            |version, action| check_options(Call::Put, &Mqpmo { version, action, ..Mqpmo::default() });
        assert_eq!([check(3, 0), check(3, 3), check(2, 4)], [Ok(()); 3]);
        assert_eq!([check(3, -1), check(3, 4)], [Err(Reason(2535)); 2]);
    }

    #[test]
    fn unknown_report_options_fail_or_warn() {
        let check = |bits, remote| match check_report(ReportOptions::from_bits_retain(bits), remote) {
            Ok(reason) | Err(reason) => reason.0,
        };
        for bits in [0, 0x4, 0xC0, 0x700, 0x3800, 0x4000, 0xE0_0000, 0x700_0000, 0xF00_0000, 0x0FE0_7FC7] {
            assert_eq!((check(bits, false), check(bits, true)), (0, 0), "{bits:x}");
        }
        for (bits, local_reason, remote_reason) in [
            (0x1000_0000, 2061, 2061),
            (0x4_0000, 2061, 2061),
            (0x8000, 2061, 2104),
            (0x2_0000, 2061, 2104),
            (0x200, 2061, 2104),
            (0x500, 2061, 2104),
            (0x10, 2104, 2104),
            (0x40_0000, 2104, 2104),
            (0x8000_0000, 2104, 2104),
        ] {
            assert_eq!((check(bits, false), check(bits, true)), (local_reason, remote_reason), "{bits:x}");
        }
    }

    /// Starts with every field invalid and fixes them one by one, which shows the order of the checks.
    #[test]
    fn fields_are_checked_in_descriptor_order() {
        let mut md = Mqmd {
            version: 2,
            report: ReportOptions::from_bits_retain(0x1000_0000),
            msg_type: MsgType(0),
            expiry: 0,
            feedback: Feedback(-1),
            priority: -2,
            persistence: Persistence(3),
            msg_seq_number: 0,
            offset: -1,
            msg_flags: MessageFlags::from_bits_retain(0x20),
            ..Mqmd::default()
        };
        type Fix = fn(&mut Mqmd);
        let fixes: [(i32, Fix); 10] = [
            (2061, |md| md.report = ReportOptions::empty()),
            (2029, |md| md.msg_type = MsgType::REQUEST),
            (2013, |md| md.expiry = -1),
            (2014, |md| md.feedback = Feedback(999_999_999)),
            (2050, |md| md.priority = -1),
            (2047, |md| md.persistence = Persistence::AS_Q_DEF),
            (2027, |md| md.reply_to_q = QName::new("REPLY").unwrap()),
            (2250, |md| md.msg_seq_number = 1),
            (2251, |md| md.offset = 0),
            (2249, |md| md.msg_flags = MessageFlags::LAST_SEGMENT),
        ];
        for (expected, fix) in fixes {
            let found = check_descriptor(&md, PutOptions::empty(), false);
            assert_eq!(found.map_err(|reason| reason.0), Err(expected));
            fix(&mut md);
        }
        let flags = MessageFlags::SEGMENT | MessageFlags::LAST_SEGMENT;
        let checked = CheckedDescriptor { flags, warning: Reason::NONE };
        assert_eq!(check_descriptor(&md, PutOptions::empty(), false), Ok(checked));
    }

    #[test]
    fn descriptor_boundary_values() {
        let check = |md: Mqmd| {
            let md = Mqmd { version: 2, ..md };
            check_descriptor(&md, PutOptions::empty(), false).map_or_else(|reason| reason.0, |_| 0)
        };
        let plain = Mqmd::default;
        for (msg_type, expected) in
            [(1, 2027), (65_535, 0), (65_536, 0), (999_999_999, 0), (1_000_000_000, 2029), (-1, 2029)]
        {
            assert_eq!(check(Mqmd { msg_type: MsgType(msg_type), ..plain() }), expected, "{msg_type}");
        }
        for (expiry, expected) in [(1, 0), (i32::MAX, 0), (-1, 0), (-2, 2013), (0, 2013)] {
            assert_eq!(check(Mqmd { expiry, ..plain() }), expected, "{expiry}");
        }
        for (feedback, expected) in [(0, 0), (1, 0), (65_535, 0), (65_536, 0), (1_000_000_000, 2014)] {
            assert_eq!(check(Mqmd { feedback: Feedback(feedback), ..plain() }), expected, "{feedback}");
        }
        for (report, expected) in [(0x1, 2027), (0x100, 2027), (0x20_0000, 2027), (0xC0, 0), (0x800_0000, 0)]
        {
            let report = ReportOptions::from_bits_retain(report);
            assert_eq!(check(Mqmd { report, ..plain() }), expected, "{report:?}");
        }
    }
}
