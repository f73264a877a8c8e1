//! Converts between attribute values and PCF parameters, using only the attribute table.

use bytes::Bytes;
use mq_wire::pcf::{Parameter, ParameterId, ParameterValue};
use mq_wire::{Ccsid, ConnectOptions, OpenOptions, Reason};

use super::CommandError;
use super::arguments::{structure_type_error, unknown_parameter_reason};
use super::reason;
use crate::kind::ObjectKind;
use crate::secret::HIDDEN;
use crate::table::{Row, ValueType, row_by_selector};
use crate::value::{Value, ValueError};
use crate::verb::Verb;
use crate::words::Attribute;

/// MQMON_NOT_AVAILABLE, and also MQCOMPRESS_NOT_AVAILABLE, which is used to pad lists.
const NOT_AVAILABLE: i32 = -1;
/// The maximum length to which strings in responses are padded. Attributes with a larger limit are sent
/// unpadded.
const FIXED_MAX: usize = 264;
/// The selectors of byte string attributes (MQBACF). These are ids, which the table holds as hexadecimal
/// text.
const BYTES: std::ops::RangeInclusive<i32> = 7_001..=8_000;

/// Converts a command parameter to the attribute and value that it sets.
pub(super) fn attribute(
    verb: Verb,
    kind: ObjectKind,
    parameter: &Parameter,
) -> Result<(Attribute, Value), CommandError> {
    let row = row_by_selector(kind, parameter.id.0).filter(|row| row.allows(verb)).ok_or_else(|| {
        let channel_type_reason = reason::wrong_channel_type_reason(kind, parameter.id.0);
        CommandError::parameter(
            channel_type_reason.unwrap_or_else(|| unknown_parameter_reason(parameter)),
            parameter.id,
        )
    })?;
    let value = read(row, &parameter.value).map_err(|error| match error {
        ValueError::WrongType => structure_type_error(parameter.id),
        error => {
            CommandError::parameter(reason::invalid_value_reason(kind, row.attribute(), &error), parameter.id)
        }
    })?;
    Ok((row.attribute(), value))
}

/// Converts a parameter value to a validated attribute value.
pub(super) fn read(row: &Row, value: &ParameterValue) -> Result<Value, ValueError> {
    let values = row.values();
    let value = match (values, value) {
        (ValueType::List { of: item_type, .. }, ParameterValue::IntList(numbers)) => {
            // Drop the -1 padding, unless -1 is a valid item, as it is in authority lists.
            let is_value =
                |number: &&i32| **number != NOT_AVAILABLE || item_type.value_from_number(**number).is_ok();
            let given = numbers.iter().filter(is_value);
            Value::List(given.map(|number| item_type.value_from_number(*number)).collect::<Result<_, _>>()?)
        }
        (ValueType::List { of: item_type, .. }, ParameterValue::TextList { texts, .. }) => {
            let given = texts.iter().filter(|text| !text.is_empty());
            Value::List(given.map(|text| item_type.read_one(text, true)).collect::<Result<_, _>>()?)
        }
        (ValueType::List { of: item_type, .. }, ParameterValue::Int(number)) => {
            Value::List(vec![item_type.value_from_number(*number)?])
        }
        (ValueType::List { .. }, ParameterValue::Text { text, .. }) if text.is_empty() => {
            Value::List(Vec::new())
        }
        (ValueType::List { of: item_type, .. }, ParameterValue::Text { text, .. }) => {
            Value::List(vec![item_type.read_one(text, true)?])
        }
        (ValueType::List { .. }, _) => return Err(ValueError::WrongType),
        (_, ParameterValue::Int(number)) => values.value_from_number(*number)?,
        (ValueType::Text { .. } | ValueType::Name, ParameterValue::Text { text, .. }) => {
            values.read_one(text, true)?
        }
        (ValueType::Text { .. }, ParameterValue::Bytes(bytes))
            if row.selector().is_some_and(|id| BYTES.contains(&id)) =>
        {
            Value::Text(hex::encode_upper(bytes))
        }
        _ => return Err(ValueError::WrongType),
    };
    row.check(&value)?;
    Ok(value)
}

/// Encodes an attribute as a response parameter. Returns `None` if it has no selector.
pub(super) fn parameter(row: &Row, value: &Value) -> Option<Parameter> {
    let selector = row.selector()?;
    let id = ParameterId(selector);
    if row.is_secret() && *value != Value::Text(String::new()) {
        return Some(Parameter::text(id, HIDDEN));
    }
    if BYTES.contains(&selector) {
        let Value::Text(hexadecimal) = value else { return None };
        return Some(Parameter::bytes(id, decode_hex(hexadecimal)));
    }
    Some(match (row.values(), value) {
        // PCF encodes OPENOPTS and CONNOPTS as one integer, the bitwise OR of the options.
        (_, Value::List(names)) if row.attribute() == Attribute::OPENOPTS => {
            let set = strip_option_prefix(names, "MQOO_").filter_map(OpenOptions::from_name);
            Parameter::int(id, set.fold(0, |sum, option| sum | option.bits()).cast_signed())
        }
        (_, Value::List(names)) if row.attribute() == Attribute::CONNOPTS => {
            let set = strip_option_prefix(names, "MQCNO_").filter_map(ConnectOptions::from_name);
            Parameter::int(id, set.fold(0, |sum, option| sum | option.bits()).cast_signed())
        }
        (ValueType::List { of: item_type, .. }, Value::List(items)) => match item_type {
            ValueType::Text { max } => padded_text_list(id, items, *max),
            ValueType::Name => padded_text_list(id, items, 48),
            item_type => Parameter::ints(
                id,
                items.iter().filter_map(|item| item_type.number(item)).collect::<Vec<_>>(),
            ),
        },
        (ValueType::List { of: ValueType::Int { .. }, .. }, _) => {
            Parameter::ints(id, [NOT_AVAILABLE, NOT_AVAILABLE])
        }
        (ValueType::List { .. }, _) => return None,
        (ValueType::Text { max }, Value::Text(text)) => padded_text(id, text, max),
        (ValueType::Name, Value::Name(name)) => padded_text(id, &name.to_string(), 48),
        // A name that does not apply to this status entry is sent as blanks.
        (ValueType::Text { .. } | ValueType::Name, _) => padded_text(id, "", 48),
        (_, value) => Parameter::int(id, row.number(value).unwrap_or(NOT_AVAILABLE)),
    })
}

fn strip_option_prefix<'a>(names: &'a [Value], prefix: &'a str) -> impl Iterator<Item = &'a str> {
    names.iter().filter_map(move |name| match name {
        Value::Text(name) => name.strip_prefix(prefix),
        _ => None,
    })
}

/// Builds a string parameter padded with blanks to its fixed length, for programs that read at fixed offsets.
pub(super) fn padded_text(id: ParameterId, text: &str, length: usize) -> Parameter {
    let length = if length > FIXED_MAX { 0 } else { length };
    Parameter::text(id, format!("{text:length$}"))
}

fn padded_text_list(id: ParameterId, items: &[Value], length: usize) -> Parameter {
    let length = if length > FIXED_MAX { 0 } else { length };
    let texts = items.iter().filter_map(|item| match item {
        Value::Text(text) => Some(format!("{text:length$}")),
        Value::Name(name) => Some(format!("{:length$}", name.to_string())),
        _ => None,
    });
    let value = ParameterValue::TextList { texts: texts.collect(), ccsid: Ccsid::DEFAULT };
    Parameter { id, value }
}

/// Decodes a hexadecimal id, skipping anything that is not a pair of hex digits.
pub(super) fn decode_hex(hexadecimal: &str) -> Bytes {
    let pairs = hexadecimal.as_bytes().as_chunks::<2>().0.iter();
    pairs.filter_map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}

/// Returns the keyword for the number in an integer filter, or `None` if the attribute is a plain integer.
pub(super) fn filter_keyword(row: &Row, number: i32) -> Result<Option<String>, Reason> {
    let values =
        if let ValueType::List { of: item_type, .. } = row.values() { *item_type } else { row.values() };
    match values {
        ValueType::Choice(_) | ValueType::Flag => match values.value_from_number(number) {
            Ok(Value::Keyword(keyword)) => Ok(Some(keyword.word().to_owned())),
            Ok(Value::Flag(on)) => Ok(Some(if on { "YES" } else { "NO" }.to_owned())),
            _ => Err(Reason::CCF_PARM_VALUE_ERROR),
        },
        ValueType::Int { .. } => Ok(None),
        _ => Err(Reason::CCF_STRUCTURE_TYPE_ERROR),
    }
}
