//! Reads the message properties with which a sender controls the delivery of a message.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use jiff::Timestamp;
use mq_wire::{DataDescription, Folder, FormatName, PropertyHeaders, parse_properties};

use crate::area::common::{
    KEY_BYTES_MAX, NOT_BEFORE, REPLACE, RESULT, RETAIN, Rollout, SUMMARY, SenderMistake, TRACK,
    TrackingError, WAVE_MINIMUM, WAVES, Waves,
};
use crate::convert::to_field_value;
use crate::fields::Value;
use crate::{DeviceMessage, DeviceName};

const RESULT_TIMEOUT: &str = "mqe_result_timeout";
const WAVE_SUCCESS: &str = "mqe_wave_success";
const WAVE_FAILURES: &str = "mqe_wave_failures";
const WAVE_TIMEOUT: &str = "mqe_wave_timeout";
const OPTIONS: [&str; 12] = [
    REPLACE,
    SUMMARY,
    TRACK,
    RETAIN,
    NOT_BEFORE,
    RESULT,
    RESULT_TIMEOUT,
    WAVES,
    WAVE_SUCCESS,
    WAVE_FAILURES,
    WAVE_MINIMUM,
    WAVE_TIMEOUT,
];
const SUCCESS_PERCENT_DEFAULT: u32 = 90;
const FAILURE_PERCENT_DEFAULT: u32 = 10;
const TIMEOUT_S_DEFAULT: u32 = 3_600;
const TIMEOUT_S_MAX: u32 = 30 * 24 * 3_600;
const TIMEOUTS: &str = "a number of seconds from 1 to 2592000";
/// The lowest valid time in milliseconds, in 1973. A lower number is probably in seconds.
const TIME_MS_MIN: i64 = 100_000_000_000;
/// The maximum number of characters of a property's name in a report.
const REPORTED_NAME_MAX: usize = 100;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Options {
    pub(super) key: Option<Box<str>>,
    pub(super) wants_summary: bool,
    wants_record: bool,
    pub(super) is_retained: bool,
    pub(super) not_before_ms: Option<u64>,
    /// The time that a device has for its result, if one is requested.
    pub(super) result_s: Option<u32>,
    pub(super) rollout: Option<Rollout>,
}

impl Options {
    pub(super) fn read(message: &DeviceMessage) -> Result<Self, TrackingError> {
        // Headers stay in the payload if they are long, or hold more than properties.
        let in_payload = parse_properties(DataDescription::from_md(&message.descriptor), &message.payload);
        if in_payload.is_empty() && !message.properties.iter().any(|(name, _)| name.contains("mqe_")) {
            return Ok(Self::default());
        }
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
        let number = |name, range: RangeInclusive<u32>, expected| {
            let read = |value: Cow<'_, Value>| {
                let text = scalar_text(&value).unwrap_or_default();
                let digits = text.strip_suffix('%').filter(|_| *range.end() == 100).unwrap_or(&text);
                digits
                    .parse()
                    .ok()
                    .filter(|number| range.contains(number))
                    .ok_or(TrackingError::InvalidValue { name, expected })
            };
            find(name).map(read).transpose()
        };
        let mut options = Self {
            key,
            wants_summary: flag(SUMMARY)?,
            wants_record: flag(TRACK)?,
            is_retained: flag(RETAIN)?,
            not_before_ms: find(NOT_BEFORE).as_deref().map(read_time).transpose()?,
            ..Self::default()
        };
        if flag(RESULT)? {
            options.result_s =
                Some(number(RESULT_TIMEOUT, 1..=TIMEOUT_S_MAX, TIMEOUTS)?.unwrap_or(TIMEOUT_S_DEFAULT));
        } else if find(RESULT_TIMEOUT).is_some() {
            return Err(TrackingError::Needs { name: RESULT_TIMEOUT, needed: "mqe_result=true" });
        }
        if let Some(waves) = find(WAVES) {
            let waves: Waves = scalar_text(&waves).unwrap_or_default().parse()?;
            let success = number(WAVE_SUCCESS, 1..=100, "a percentage from 1 to 100")?
                .unwrap_or(SUCCESS_PERCENT_DEFAULT);
            let failures = number(WAVE_FAILURES, 0..=100, "a percentage from 0 to 100")?
                .unwrap_or(FAILURE_PERCENT_DEFAULT);
            let timeout_s = number(WAVE_TIMEOUT, 1..=TIMEOUT_S_MAX, TIMEOUTS)?.unwrap_or(TIMEOUT_S_DEFAULT);
            let mut rollout =
                Rollout::new(waves, [success as u8, failures as u8], timeout_s, options.is_retained);
            rollout.minimum =
                find(WAVE_MINIMUM).map(|it| scalar_text(&it).unwrap_or_default().parse()).transpose()?;
            options.rollout = Some(rollout);
        } else if let Some(name) = [WAVE_SUCCESS, WAVE_FAILURES, WAVE_MINIMUM, WAVE_TIMEOUT]
            .into_iter()
            .find(|name| find(name).is_some())
        {
            return Err(TrackingError::Needs { name, needed: "the property mqe_waves" });
        }
        if options.is_retained && options.key.is_none() {
            return Err(TrackingError::Needs { name: RETAIN, needed: "a key in the property mqe_replace" });
        }
        if options.rollout.is_some() && message.descriptor.msg_flags.is_partial() {
            return Err(TrackingError::Needs {
                name: WAVES,
                needed: "a whole message, outside an MQ message group",
            });
        }
        if options.key.is_some() && message.descriptor.msg_flags.is_partial() {
            return Err(TrackingError::Partial);
        }
        if options.wants_summary && message.descriptor.reply_to_q.is_blank() {
            return Err(TrackingError::NoReplyQueue);
        }
        Ok(options)
    }

    /// Refuses the options that only a message to a group can have.
    pub(super) fn check_address(&self, to: DeviceName) -> Result<(), TrackingError> {
        let name = if self.rollout.is_some() { Some(WAVES) } else { self.is_retained.then_some(RETAIN) };
        name.filter(|_| !to.is_class())
            .map_or(Ok(()), |name| Err(TrackingError::Needs { name, needed: "a message to a group" }))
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

pub(super) fn is_wave_option(name: &str) -> bool {
    [WAVES, WAVE_SUCCESS, WAVE_FAILURES, WAVE_MINIMUM, WAVE_TIMEOUT].contains(&without_folder(name))
}

/// Returns a string or an integer as text.
fn scalar_text(value: &Value) -> Option<String> {
    match value {
        Value::Ascii(text) | Value::Unicode(text) => Some(text.clone()),
        Value::Int(number) => Some(number.to_string()),
        Value::Long(number) => Some(number.to_string()),
        _ => None,
    }
}

fn read_time(value: &Value) -> Result<u64, TrackingError> {
    let text = scalar_text(value).unwrap_or_default();
    let time = text.parse().map_or_else(|_| text.parse(), Timestamp::from_millisecond);
    let time_ms = time.ok().map(Timestamp::as_millisecond).filter(|time_ms| *time_ms >= TIME_MS_MIN);
    time_ms.map(i64::unsigned_abs).ok_or(TrackingError::InvalidValue {
        name: NOT_BEFORE,
        expected: "a time with its offset, such as 2027-01-04T02:00:00+01:00, or Unix milliseconds",
    })
}

fn read_key(value: &Value) -> Result<Box<str>, TrackingError> {
    let key = scalar_text(value).filter(|key| !key.is_empty()).ok_or(TrackingError::KeyType)?;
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
