//! Converts between a message's MQTT properties or HTTP headers and its MQ descriptor and properties.

use std::collections::BTreeMap;

use bytes::Bytes;
use mq_wire::{
    Ccsid, Chars, CorrelId, FormatName, MessageFlags, Mqmd, MsgId, MsgType, Persistence, ReportOptions,
};
use mqe::fields::{self, FieldError, Value};
use mqe::frame::{MessageHead, Put};
use mqe::message::ENVELOPE_BYTES_MAX;
use mqe::{DeviceMessage, Sequence};

use super::http::MediaType;
use crate::settings::QueueAddress;

/// The MQ property with the content type.
pub(super) const CONTENT_TYPE: &str = "_mqtt_content_type";
/// The MQ property that holds, as a JSON array of pairs, the properties whose names are duplicated or invalid
/// in MQ.
const OTHER_PROPERTIES: &str = "_mqtt_user";

/// The fields of a segment or of a member of a message group.
pub(super) const PART_FIELDS: [&str; 5] =
    ["mq-group-id", "mq-group-sequence", "mq-group-last", "mq-segment-offset", "mq-segment-last"];

/// All of a message's attributes except its destination and payload. `Name` is the type of the field names,
/// which are constants in a message to a device.
#[derive(Debug, Default)]
pub(super) struct Metadata<Name = String> {
    /// Whether the payload is UTF-8 text.
    pub(super) is_text: bool,
    pub(super) content_type: Option<String>,
    pub(super) expiry_s: Option<u32>,
    /// The reply queue. Without a queue manager, it is a queue of the sending device.
    pub(super) reply_to: Option<QueueAddress>,
    /// In a request to a device, the CorrelId that the reply must have.
    pub(super) correl_id: Option<CorrelId>,
    /// Descriptor fields, whose names start with `mq-`.
    pub(super) fields: Vec<(Name, String)>,
    pub(super) properties: Vec<(String, String)>,
}

/// The reason a device's metadata cannot be converted to a message.
#[derive(Debug, thiserror::Error)]
pub(super) enum MetadataError {
    #[error("{name}: expected a number from 0 to {max}")]
    InvalidNumber { name: String, max: i32 },
    #[error("mq-format: expected up to 8 ASCII characters")]
    InvalidFormat,
    #[error("mq-message-id: expected 48 hexadecimal digits")]
    InvalidMessageId,
    #[error("{0:.40?} is not a descriptor field that a device can set")]
    UnknownField(String),
    #[error(transparent)]
    Property(#[from] FieldError),
    #[error("the properties exceed {ENVELOPE_BYTES_MAX} bytes")]
    PropertiesTooLong,
}

impl Metadata {
    /// Builds a persistent message. Its expiry counts from `now_ms`.
    pub(super) fn into_message(
        self,
        to: QueueAddress,
        payload: Bytes,
        now_ms: u64,
    ) -> Result<DeviceMessage, MetadataError> {
        let mut message = DeviceMessage::new(to.queue, payload);
        message.expiry_ms = self.expiry_s.map(|seconds| now_ms + u64::from(seconds) * 1_000);
        let md = &mut message.descriptor;
        md.persistence = Persistence::PERSISTENT;
        if self.is_text {
            (md.format, md.ccsid) = (FormatName::STRING, Ccsid::UTF_8);
        }
        if let Some(correl_id) = self.correl_id {
            (md.correl_id, md.msg_type) = (correl_id, MsgType::REPLY);
        }
        if let Some(QueueAddress { queue, q_mgr }) = self.reply_to {
            (md.reply_to_q, md.reply_to_q_mgr, md.msg_type) = (queue, q_mgr, MsgType::REQUEST);
            md.report.set(ReportOptions::PASS_CORREL_ID, self.correl_id.is_some());
        }
        for (name, value) in &self.fields {
            let invalid = |max| MetadataError::InvalidNumber { name: name.clone(), max };
            let number = |max| value.parse().ok().filter(|number| (0..=max).contains(number));
            let number = |max: i32| number(max).ok_or_else(|| invalid(max));
            match name.as_str() {
                "mq-priority" => md.priority = number(9)?,
                "mq-ccsid" => md.ccsid = Ccsid(number(65_535)?),
                "mq-type" => md.msg_type = MsgType(number(999_999_999)?),
                "mq-format" if value.len() <= 8 && value.is_ascii() => md.format = Chars::truncated(value),
                "mq-format" => return Err(MetadataError::InvalidFormat),
                "mq-message-id" => {
                    md.msg_id = MsgId::from_hex(value).ok_or(MetadataError::InvalidMessageId)?;
                }
                // Ignored, because a device that forwards a message sends these back with the other
                // properties.
                "mq-uid" => {}
                name if PART_FIELDS.contains(&name) => {}
                _ => return Err(MetadataError::UnknownField(name.clone())),
            }
        }

        let mut counts = BTreeMap::<&str, u32>::new();
        self.properties.iter().for_each(|(name, _)| *counts.entry(name).or_default() += 1);
        let (plain, others): (Vec<_>, Vec<_>) = self
            .properties
            .iter()
            .partition(|(name, _)| counts[name.as_str()] == 1 && is_usr_property_name(name));
        let others = (!others.is_empty()).then(|| serde_json::json!(others).to_string());
        let gateway_properties = [(CONTENT_TYPE, &self.content_type), (OTHER_PROPERTIES, &others)];
        let gateway_properties =
            gateway_properties.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
        for (name, value) in
            plain.into_iter().map(|(name, value)| (name.as_str(), value)).chain(gateway_properties)
        {
            message.properties.set(name, Value::Unicode(value.clone()))?;
        }
        Ok(message)
    }
}

impl Metadata<&'static str> {
    /// Returns the metadata of a message whose payload is sent as UTF-8 text, or unchanged.
    pub(super) fn describe(message: &DeviceMessage, head: &MessageHead, is_text: bool) -> Self {
        let md = &message.descriptor;
        let reply_to = QueueAddress { queue: md.reply_to_q, q_mgr: md.reply_to_q_mgr };
        let reply_to = (!md.reply_to_q.is_blank()).then_some(reply_to);
        let echoes_msg_id = reply_to.is_some()
            && !matches!(md.msg_type, MsgType::REPLY | MsgType::REPORT)
            && !md.report.contains(ReportOptions::PASS_CORREL_ID);
        let correl_id = if echoes_msg_id { md.msg_id.into() } else { md.correl_id };
        // A segment may be a part of valid text.
        let is_invalid_utf_8 = md.format == FormatName::STRING
            && md.ccsid == Ccsid::UTF_8
            && !md.msg_flags.intersects(MessageFlags::SEGMENT | MessageFlags::LAST_SEGMENT);
        let has_format = !is_text && !md.format.is_blank();
        let fields = [
            ("mq-uid", Some(head.uid.to_string())),
            ("mq-message-id", (!md.msg_id.is_none()).then(|| hex::encode(md.msg_id.0))),
            ("mq-priority", (md.priority != 0).then(|| md.priority.to_string())),
            ("mq-type", (md.msg_type != MsgType::DATAGRAM).then(|| md.msg_type.0.to_string())),
            ("mq-format", has_format.then(|| md.format.text())),
            ("mq-ccsid", (has_format && !is_invalid_utf_8).then(|| md.ccsid.0.to_string())),
        ];
        let declared_type = message.properties.get(CONTENT_TYPE).and_then(as_text);
        let content_type = declared_type.and_then(|declared| match MediaType::parse(&declared) {
            MediaType { essence, charset: Some(_) } if is_text => Some(format!("{essence}; charset=utf-8")),
            // A type without another character set promises UTF-8, or is read as that.
            MediaType { charset: None, .. } if !is_text && md.format == FormatName::STRING => None,
            _ => Some(declared),
        });
        Self {
            is_text,
            content_type,
            expiry_s: head.remaining_ms.map(|ms| u32::try_from(ms.div_ceil(1_000)).unwrap_or(u32::MAX)),
            reply_to,
            correl_id: (!correl_id.is_none()).then_some(correl_id),
            fields: fields
                .into_iter()
                .chain(PART_FIELDS.into_iter().zip(part_values(md)))
                .filter_map(|(name, value)| Some((name, value?)))
                .collect(),
            properties: device_properties(message),
        }
    }
}

/// Returns the values of [`PART_FIELDS`].
fn part_values(md: &Mqmd) -> [Option<String>; 5] {
    let has = |flags| md.msg_flags.intersects(flags);
    let is_member = has(MessageFlags::MSG_IN_GROUP | MessageFlags::LAST_MSG_IN_GROUP);
    let is_segment = has(MessageFlags::SEGMENT | MessageFlags::LAST_SEGMENT);
    [
        (is_member || is_segment).then(|| hex::encode(md.group_id.0)),
        is_member.then(|| md.msg_seq_number.to_string()),
        is_member.then(|| has(MessageFlags::LAST_MSG_IN_GROUP).to_string()),
        is_segment.then(|| md.offset.to_string()),
        is_segment.then(|| has(MessageFlags::LAST_SEGMENT).to_string()),
    ]
}

/// Returns the properties that a device sees as names and values.
pub(super) fn device_properties(message: &DeviceMessage) -> Vec<(String, String)> {
    let mut properties = Vec::new();
    for (name, value) in message.properties.iter().filter(|(name, _)| *name != CONTENT_TYPE) {
        let Some(value) = as_text(value) else { continue };
        let others =
            (name == OTHER_PROPERTIES).then(|| serde_json::from_str::<Vec<(String, String)>>(&value).ok());
        match others.flatten() {
            Some(others) => properties.extend(others),
            None => properties.push((name.to_owned(), value)),
        }
    }
    properties
}

/// The reason why a device's result cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ResultError {
    #[error(transparent)]
    MsgId(#[from] crate::schema::InvalidMsgId),
    #[error(transparent)]
    Result(#[from] mqe::result::InvalidResult),
    #[error(transparent)]
    Put(#[from] MetadataError),
}

/// Returns the put that reports a result for the message with a MsgId.
pub(super) fn result_put(msg_id: &str, data: &[u8]) -> Result<Put, ResultError> {
    let message = mqe::result::DeviceResult::parse(data)?.to_message(crate::schema::parse_msg_id(msg_id)?);
    Ok(to_put(QueueAddress { queue: message.queue, q_mgr: mq_wire::QMgrName::BLANK }, message)?)
}

/// Builds a put for `message`, without a sequence number.
pub(super) fn to_put(to: QueueAddress, message: DeviceMessage) -> Result<Put, MetadataError> {
    let envelope = message.envelope();
    if envelope.len() > ENVELOPE_BYTES_MAX {
        return Err(MetadataError::PropertiesTooLong);
    }
    Ok(Put {
        sequence: Sequence(0),
        queue: to.queue,
        queue_manager: to.q_mgr,
        envelope,
        payload: message.payload,
    })
}

/// Returns `true` if the name is valid in the `usr` folder. A dot would let a device write to other folders,
/// and the prefixes `_mqtt_` and `mq` would let it forge the gateway's own properties.
fn is_usr_property_name(name: &str) -> bool {
    !name.contains('.')
        && !name.starts_with("_mqtt_")
        && !name.get(..2).is_some_and(|start| start.eq_ignore_ascii_case("mq"))
        && fields::is_name(name.as_bytes())
        && mq_wire::check_property_name(name).is_ok()
}

pub(super) fn as_text(value: &Value) -> Option<String> {
    Some(match value {
        Value::Ascii(text) | Value::Unicode(text) => text.clone(),
        Value::Bytes(bytes) => hex::encode(bytes),
        Value::Boolean(value) => value.to_string(),
        Value::Byte(value) => value.cast_signed().to_string(),
        Value::Short(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Long(value) => value.to_string(),
        Value::Float(value) => value.to_string(),
        Value::Double(value) => value.to_string(),
        Value::Array(_) | Value::Fields(_) => return None,
    })
}
