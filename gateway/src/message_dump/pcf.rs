//! Decodes PCF messages (commands, responses, events, statistics and accounting) into named fields.

use std::borrow::Cow;

use mq_wire::pcf::{Header, Message, Parameter, ParameterId, ParameterValue, PcfError};
use mq_wire::{ApplType, Coding, Reason};
use mqsc::{Attribute, ObjectKind, rows};

use super::field::{Field, Value};

/// Decodes a PCF message into its header fields followed by its parameters.
pub(super) fn message(coding: Coding, data: &[u8]) -> Result<Vec<Field>, PcfError> {
    let Message { header, parameters } = Message::decode(coding, data)?;
    let Header { message_type, version, command, msg_seq_number, control, comp_code, reason } = header;
    let mut fields = vec![
        Field::labeled("Type", message_type.0, message_type.name().unwrap_or_default()),
        Field::number("Version", version),
        Field::labeled("Command", command.0, command.name().unwrap_or_default()),
        Field::number("MsgSeqNumber", msg_seq_number),
        Field::number("Control", control.value()),
        Field::labeled("CompCode", comp_code.0, comp_code.name().unwrap_or_default()),
        Field::feedback_or_reason("Reason", reason.0),
    ];
    fields.extend(parameters.iter().map(parameter));
    Ok(fields)
}

fn parameter(Parameter { id, value }: &Parameter) -> Field {
    let texts = |texts: &[String]| texts.iter().map(|text| text.trim_end().to_owned()).collect();
    let value = match value {
        ParameterValue::Int(number) => Value::Number((*number).into(), constant_name(*id, *number)),
        ParameterValue::Int64(number) => Value::Number(*number, String::new()),
        ParameterValue::IntList(numbers) => Value::Numbers(numbers.iter().copied().map(i64::from).collect()),
        ParameterValue::Int64List(numbers) => Value::Numbers(numbers.clone()),
        ParameterValue::Text { text, .. } => Value::Text(text.trim_end().to_owned(), String::new()),
        ParameterValue::TextList { texts: list, .. } => Value::Texts(texts(list)),
        ParameterValue::Bytes(bytes) => Value::Id(bytes.to_vec()),
        ParameterValue::Group(members) => Value::Structure(members.iter().map(parameter).collect()),
        ParameterValue::IntFilter { operator, value } => {
            Value::Text(format!("{operator} {value}"), String::new())
        }
        ParameterValue::TextFilter { operator, text, .. } => {
            Value::Text(format!("{operator} {text}"), String::new())
        }
        ParameterValue::BytesFilter { operator, bytes } => {
            Value::Text(format!("{operator} {}", hex::encode_upper(bytes)), String::new())
        }
    };
    Field { name: name(*id), value }
}

/// Returns a parameter's name in the IBM MQ documentation, or else the attribute's MQSC keyword, or else its
/// number.
fn name(id: ParameterId) -> Cow<'static, str> {
    match (id.name(), attribute(id)) {
        (Some(name), _) => name.into(),
        (None, Some((_, attribute))) => attribute.word().into(),
        (None, None) => id.0.to_string().into(),
    }
}

fn attribute(id: ParameterId) -> Option<(ObjectKind, Attribute)> {
    ObjectKind::ALL.iter().find_map(|kind| {
        let row = rows(*kind).find(|row| row.selector() == Some(id.0))?;
        Some((*kind, row.attribute()))
    })
}

/// Returns the constant name for the value of an enumerated parameter, or an empty string.
fn constant_name(id: ParameterId, number: i32) -> String {
    match id {
        ParameterId::IA_APPL_TYPE | ParameterId::IACF_EVENT_APPL_TYPE => {
            ApplType(number).name().unwrap_or_default().to_owned()
        }
        ParameterId::IACF_REASON_CODE | ParameterId::IACF_ERROR_IDENTIFIER => {
            Reason(number).name().unwrap_or_default().to_owned()
        }
        ParameterId::IACF_PARAMETER_ID | ParameterId::IACF_SELECTOR => name(ParameterId(number)).into_owned(),
        _ => String::new(),
    }
}
