//! Reads the message properties with which a sender requests tracking, replacement and a summary.

use std::borrow::Cow;

use mq_wire::{DataDescription, Folder, FormatName, PropertyHeaders, parse_properties};

use crate::area::common::{KEY_BYTES_MAX, REPLACE, SUMMARY, SenderMistake, TRACK, TrackingError};
use crate::convert::to_field_value;
use crate::fields::Value;
use crate::{DeviceMessage, DeviceName};

const OPTIONS: [&str; 3] = [REPLACE, SUMMARY, TRACK];
/// The maximum number of characters of a property's name in a report.
const REPORTED_NAME_MAX: usize = 100;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Options {
    pub(super) key: Option<Box<str>>,
    pub(super) wants_summary: bool,
    wants_record: bool,
}

impl Options {
    pub(super) fn read(message: &DeviceMessage) -> Result<Self, TrackingError> {
        // Headers stay in the payload if they are long, or hold more than properties.
        let in_payload = parse_properties(DataDescription::from_md(&message.descriptor), &message.payload);
        let find = |name| {
            let mut fields = message.properties.iter();
            let field = message.properties.get(name);
            let field = field
                .or_else(|| fields.find(|(other, _)| without_folder(other) == name).map(|(_, value)| value));
            field.map(Cow::Borrowed).or_else(|| in_payload.get(name).map(to_field_value).map(Cow::Owned))
        };
        let flag = |name| match find(name).as_deref() {
            None => Ok(false),
            Some(Value::Boolean(value)) => Ok(*value),
            Some(Value::Ascii(text) | Value::Unicode(text)) => {
                text.to_ascii_lowercase().parse().or(Err(TrackingError::FlagType(name)))
            }
            Some(_) => Err(TrackingError::FlagType(name)),
        };
        let key = find(REPLACE).as_deref().map(read_key).transpose()?;
        let options = Self { key, wants_summary: flag(SUMMARY)?, wants_record: flag(TRACK)? };
        if options.key.is_some() && message.descriptor.msg_flags.is_partial() {
            return Err(TrackingError::Partial);
        }
        if options.wants_summary && message.descriptor.reply_to_q.is_blank() {
            return Err(TrackingError::NoReplyQueue);
        }
        Ok(options)
    }
}

/// Finds a request in a message that [`Options::read`] does not understand.
pub(crate) fn ignored_request(to: DeviceName, message: &DeviceMessage) -> Option<SenderMistake> {
    let md = &message.descriptor;
    let msg_id = md.msg_id;
    let ignored = |name: &str| {
        Some(SenderMistake::IgnoredProperty {
            to,
            msg_id,
            name: name.chars().take(REPORTED_NAME_MAX).collect(),
        })
    };
    let is_misspelt = |name: &str| resembles_option(name) && !OPTIONS.contains(&without_folder(name));
    if let Some((name, _)) = message.properties.iter().find(|(name, _)| is_misspelt(name)) {
        return ignored(name);
    }
    // A segment may hold only the beginning of the headers.
    if md.format != FormatName::RF_HEADER_2 || md.msg_flags.is_partial() {
        return None;
    }
    let headers = PropertyHeaders::parse(DataDescription::from_md(md), &message.payload);
    let unreadable = Some(SenderMistake::UnreadableHeader { to, msg_id });
    for text in headers.folders() {
        let Ok(folder) = Folder::parse(text) else { return unreadable };
        let mut names = folder.properties.iter().map(mq_wire::Property::full_name);
        if let Some(name) =
            names.find(|name| is_misspelt(name) || (!folder.is_properties && resembles_option(name)))
        {
            return ignored(&name);
        }
    }
    if headers.data_description.format == FormatName::RF_HEADER_2 { unreadable } else { None }
}

fn without_folder(name: &str) -> &str {
    name.split_once('.').map_or(name, |(_, rest)| rest)
}

/// Returns whether a name has the prefix of the options, or is one of them with other separators or capitals.
fn resembles_option(name: &str) -> bool {
    let parts = name.match_indices('.').map(|(at, _)| &name[at + 1..]);
    std::iter::once(name).chain(parts).any(|part| {
        let Some((prefix, rest)) = part.split_at_checked(3) else { return false };
        let word = rest.trim_start_matches(['-', '.', '$']);
        let is_option = |option: &&str| option["mqe_".len()..].eq_ignore_ascii_case(word);
        prefix.eq_ignore_ascii_case("mqe") && (rest.starts_with('_') || OPTIONS.iter().any(is_option))
    })
}

fn read_key(value: &Value) -> Result<Box<str>, TrackingError> {
    let key = match value {
        Value::Ascii(text) | Value::Unicode(text) if !text.is_empty() => text.clone(),
        Value::Int(number) => number.to_string(),
        Value::Long(number) => number.to_string(),
        _ => return Err(TrackingError::KeyType),
    };
    if key.len() > KEY_BYTES_MAX { Err(TrackingError::KeyTooLong(key.len())) } else { Ok(key.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_misses_are_reported_and_other_names_are_not() {
        let check = |name: &str| {
            let mut message = DeviceMessage::new("Q".parse().unwrap(), bytes::Bytes::new());
            message.properties.set(name, Value::Unicode("key".to_owned())).unwrap();
            let has_key = Options::read(&message).unwrap().key.is_some();
            (has_key, ignored_request("DEV1".parse().unwrap(), &message).is_some())
        };
        for name in
            ["mqe_replace", "mq.mqe_replace", "mq_usr.mqe_replace", "usr.mqe_replace", "own.mqe_replace"]
        {
            assert_eq!(check(name), (true, false), "{name}");
        }
        for name in
            "mqe_replce mq.mqe_sumary MQE_REPLACE mqeReplace mqe.replace mqe-track a.b.mqe_replace".split(' ')
        {
            assert_eq!(check(name), (false, true), "{name}");
        }
        for name in ["replace", "mqext.Dlt", "mqema.x", "mqe", "my_mqe_replace", "mq.x"] {
            assert_eq!(check(name), (false, false), "{name}");
        }
    }
}
