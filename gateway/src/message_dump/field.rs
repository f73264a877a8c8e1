//! The display form of an MQ structure's fields: their documented names, and their values with the matching
//! constant names.

use std::borrow::Cow;
use std::fmt::Write as _;

use mq_wire::{
    ApplType, Ccsid, Chars, Encoding, Feedback, FormatName, MessageFlags, MsgType, Persistence, Reason,
    ReportOptions,
};

/// A field, named as in the IBM MQ documentation.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Field {
    pub(super) name: Cow<'static, str>,
    pub(super) value: Value,
}

/// The value of a field.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    /// A number and its constant name or meaning, which is empty if there is none.
    Number(i64, String),
    /// Text without trailing blanks, and its constant name or meaning.
    Text(String, String),
    /// Opaque bytes, such as a MsgId.
    Id(Vec<u8>),
    Numbers(Vec<i64>),
    Texts(Vec<String>),
    /// A nested structure.
    Structure(Vec<Field>),
}

impl Field {
    fn new(name: &'static str, value: Value) -> Self {
        Self { name: name.into(), value }
    }

    pub(super) fn number(name: &'static str, number: impl Into<i64>) -> Self {
        Self::new(name, Value::Number(number.into(), String::new()))
    }

    pub(super) fn labeled(name: &'static str, number: i32, label: impl Into<String>) -> Self {
        Self::new(name, Value::Number(number.into(), label.into()))
    }

    pub(super) fn text(name: &'static str, text: impl Into<String>) -> Self {
        Self::new(name, Value::Text(text.into(), String::new()))
    }

    pub(super) fn id(name: &'static str, id: &[u8]) -> Self {
        Self::new(name, Value::Id(id.to_vec()))
    }

    pub(super) fn structure(name: &'static str, fields: Vec<Self>) -> Self {
        Self::new(name, Value::Structure(fields))
    }

    pub(super) fn report(report: ReportOptions) -> Self {
        let names = format_flags("MQRO_", report.names(), report.unknown());
        Self::new("Report", Value::Number(report.bits().into(), names))
    }

    pub(super) fn msg_type(msg_type: MsgType) -> Self {
        Self::labeled("MsgType", msg_type.0, msg_type.name().unwrap_or_default())
    }

    /// Creates the `Expiry` field from a value in tenths of a second.
    pub(super) fn expiry(expiry: i32) -> Self {
        let meaning = match expiry {
            -1 => "MQEI_UNLIMITED".to_owned(),
            tenths => format!("{}.{} s left", tenths / 10, (tenths % 10).abs()),
        };
        Self::labeled("Expiry", expiry, meaning)
    }

    /// Creates a field for a feedback or reason code. The two share no numbers other than 0.
    pub(super) fn feedback_or_reason(name: &'static str, code: i32) -> Self {
        let feedback = Feedback(code).name().filter(|_| name == "Feedback" || code != 0);
        Self::labeled(name, code, feedback.or(Reason(code).name()).unwrap_or_default())
    }

    pub(super) fn encoding(encoding: Encoding) -> Self {
        let part = |mask: i32, names: &[(i32, &'static str)]| {
            names.iter().find(|(value, _)| *value == encoding.0 & mask).map(|(_, name)| *name)
        };
        let integer = part(0xF, &[(1, "INTEGER_NORMAL"), (2, "INTEGER_REVERSED")]);
        let decimal = part(0xF0, &[(0x10, "DECIMAL_NORMAL"), (0x20, "DECIMAL_REVERSED")]);
        let floats = [
            (0x100, "FLOAT_IEEE_NORMAL"),
            (0x200, "FLOAT_IEEE_REVERSED"),
            (0x300, "FLOAT_S390"),
            (0x400, "FLOAT_TNS"),
        ];
        let names = [integer, decimal, part(0xF00, &floats)].into_iter().flatten().collect();
        Self::labeled("Encoding", encoding.0, join_with_prefix("MQENC_", names))
    }

    /// Creates the `CodedCharSetId` field. `zero_name` is the constant name for 0, which differs between
    /// structures.
    pub(super) fn ccsid(ccsid: Ccsid, zero_name: &'static str) -> Self {
        let label = match ccsid.0 {
            0 => zero_name,
            -1 => "MQCCSI_EMBEDDED",
            -2 => "MQCCSI_INHERIT",
            -3 => "MQCCSI_APPL",
            _ => "",
        };
        Self::labeled("CodedCharSetId", ccsid.0, label)
    }

    pub(super) fn format(format: FormatName) -> Self {
        let label = format.constant().unwrap_or_default().to_owned();
        Self::new("Format", Value::Text(format.text(), label))
    }

    pub(super) fn priority(priority: i32) -> Self {
        let label = match priority {
            -1 => "MQPRI_PRIORITY_AS_Q_DEF",
            -2 => "MQPRI_PRIORITY_AS_PARENT",
            -3 => "MQPRI_PRIORITY_AS_PUBLISHED",
            _ => "",
        };
        Self::labeled("Priority", priority, label)
    }

    pub(super) fn persistence(persistence: Persistence) -> Self {
        let label = match persistence {
            Persistence::AS_Q_DEF => "MQPER_PERSISTENCE_AS_Q_DEF",
            Persistence::AS_PARENT => "MQPER_PERSISTENCE_AS_PARENT",
            other => other.name().unwrap_or_default(),
        };
        Self::labeled("Persistence", persistence.0, label)
    }

    pub(super) fn appl_type(name: &'static str, appl_type: ApplType) -> Self {
        Self::labeled(name, appl_type.0, appl_type.name().unwrap_or_default())
    }

    pub(super) fn put_date(date: Chars<8>) -> Self {
        let digits = digits(&date);
        let formatted = digits.map(|d| format!("{}-{}-{}", &d[..4], &d[4..6], &d[6..])).unwrap_or_default();
        Self::new("PutDate", Value::Text(date.text(), formatted))
    }

    pub(super) fn put_time(time: Chars<8>) -> Self {
        let digits = digits(&time);
        let formatted = |d: String| format!("{}:{}:{}.{} GMT", &d[..2], &d[2..4], &d[4..6], &d[6..]);
        Self::new("PutTime", Value::Text(time.text(), digits.map(formatted).unwrap_or_default()))
    }

    pub(super) fn msg_flags(flags: MessageFlags) -> Self {
        let names = format_flags("MQMF_", flags.names(), flags.unknown());
        Self::new("MsgFlags", Value::Number(flags.bits().into(), names))
    }

    pub(super) fn original_length(length: i32) -> Self {
        let label = if length == -1 { "MQOL_UNDEFINED" } else { "" };
        Self::labeled("OriginalLength", length, label)
    }
}

/// Returns the field's text if it consists of eight digits.
fn digits(field: &Chars<8>) -> Option<String> {
    field.as_bytes().iter().all(u8::is_ascii_digit).then(|| field.text())
}

fn join_with_prefix(prefix: &str, names: Vec<&'static str>) -> String {
    names.into_iter().map(|name| format!("{prefix}{name}")).collect::<Vec<_>>().join(" + ")
}

/// Joins the names of the options that are set and any unknown bits. Returns the `NONE` constant if none is
/// set.
fn format_flags(prefix: &str, names: Vec<&'static str>, unknown: u32) -> String {
    if names.is_empty() && unknown == 0 {
        return format!("{prefix}NONE");
    }
    let mut text = join_with_prefix(prefix, names);
    if unknown != 0 {
        let plus = if text.is_empty() { "" } else { " + " };
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{plus}{unknown:#x}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(field: &Field, expected: &str) {
        match &field.value {
            Value::Number(_, label) | Value::Text(_, label) => assert_eq!(label, expected, "{field:?}"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn values_show_constant_names() {
        check(&Field::report(ReportOptions::empty()), "MQRO_NONE");
        let report = ReportOptions::COA_WITH_DATA | ReportOptions::PASS_MSG_ID;
        check(&Field::report(report), "MQRO_PASS_MSG_ID + MQRO_COA_WITH_DATA");
        check(&Field::report(ReportOptions::from_bits_retain(0x1000_0001)), "MQRO_PAN + 0x10000000");
        check(&Field::msg_type(MsgType::REQUEST), "MQMT_REQUEST");
        check(&Field::msg_type(MsgType(70_000)), "");
        check(&Field::expiry(-1), "MQEI_UNLIMITED");
        check(&Field::expiry(305), "30.5 s left");
        check(&Field::feedback_or_reason("Feedback", 0), "MQFB_NONE");
        check(&Field::feedback_or_reason("Reason", 0), "MQRC_NONE");
        check(&Field::feedback_or_reason("Feedback", 2053), "MQRC_Q_FULL");
        check(&Field::feedback_or_reason("Reason", 271), "MQFB_XMIT_Q_MSG_ERROR");
        check(
            &Field::encoding(Encoding::NATIVE),
            "MQENC_INTEGER_REVERSED + MQENC_DECIMAL_REVERSED + MQENC_FLOAT_IEEE_REVERSED",
        );
        check(&Field::encoding(Encoding(0)), "");
        check(&Field::ccsid(Ccsid::INHERIT, ""), "MQCCSI_INHERIT");
        check(&Field::ccsid(Ccsid::UTF_8, "MQCCSI_Q_MGR"), "");
        check(&Field::format(FormatName::RF_HEADER_2), "MQFMT_RF_HEADER_2");
        check(&Field::format(FormatName::truncated("MINE")), "");
        check(&Field::persistence(Persistence::PERSISTENT), "MQPER_PERSISTENT");
        check(&Field::msg_flags(MessageFlags::SEGMENT), "MQMF_SEGMENT");
    }

    #[test]
    fn only_valid_dates_and_times_are_formatted() {
        check(&Field::put_date(Chars::truncated("20260102")), "2026-01-02");
        check(&Field::put_time(Chars::truncated("23595998")), "23:59:59.98 GMT");
        check(&Field::put_date(Chars::BLANK), "");
        check(&Field::put_time(Chars::truncated("12:00")), "");
    }
}
