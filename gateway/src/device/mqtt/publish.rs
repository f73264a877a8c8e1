//! Converts between PUBLISH packets and messages (mqtt.md#properties).

use std::collections::VecDeque;
use std::num::NonZeroU32;

use bytes::Bytes;
use bytestring::ByteString;
use mq_wire::{Chars, CorrelId, Persistence, QMgrName, QName, Reason};
use mqe::DeviceMessage;
use mqe::area::{CORRELATIONS_MAX, SESSION_ENTRY_TAG};
use mqe::fields::Value;
use mqe::frame::{MessageHead, Put};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::PublishProperties;
use sha2::{Digest, Sha256};

use super::reason::{self, MqttError};
use super::replies;
use super::topics::TopicMapper;
use crate::device::metadata::PART_FIELDS;
use crate::device::metadata::{self, Metadata, MetadataError};
use crate::device::text::DevicePayload;
use crate::settings::QueueAddress;

/// The maximum length of correlation data, in bytes.
const CORRELATION_BYTES_MAX: usize = 256;
/// The maximum length of correlation data that is packed into the CorrelId. It is followed by `PACKED` and
/// its length.
const PACKED_BYTES_MAX: usize = 22;
const PACKED: u8 = 0xFE;

/// The maximum length of the topic stored in a dead letter, in bytes.
const DEAD_LETTER_TOPIC_BYTES_MAX: usize = 1024;

/// A publication converted to a put.
pub(super) struct Publication {
    pub(super) put: Put,
    /// The correlation data and Response Topic that the session must keep for the reply.
    pub(super) correlation: Option<Bytes>,
    /// The reason the publication cannot be put. If set, it only becomes a dead letter.
    pub(super) refusal: Option<Reason>,
}

impl From<MetadataError> for MqttError {
    fn from(error: MetadataError) -> Self {
        Self::new(reason::IMPLEMENTATION_SPECIFIC, error.to_string())
    }
}

/// Returns the put for a publication.
pub(super) fn to_put(topics: &TopicMapper, publish: Publish, now_ms: u64) -> Result<Publication, MqttError> {
    let invalid = |text| MqttError::new(reason::IMPLEMENTATION_SPECIFIC, text);
    if let Some(subject) = topics.result_subject(&publish.topic) {
        let put =
            metadata::result_put(subject, &publish.payload).map_err(|error| invalid(error.to_string()))?;
        return Ok(Publication { put, correlation: None, refusal: None });
    }
    let to = topics.destination(&publish.topic)?;
    let properties = publish.properties.unwrap_or_default();
    if properties.is_utf8_payload && std::str::from_utf8(&publish.payload).is_err() {
        return Err(MqttError::new(
            reason::PAYLOAD_FORMAT_INVALID,
            "the payload is marked as UTF-8, but is not",
        ));
    }
    let correlation = properties.correlation_data.filter(|data| !data.is_empty());
    if correlation.as_ref().is_some_and(|data| data.len() > CORRELATION_BYTES_MAX) {
        return Err(invalid(format!("the correlation data exceeds {CORRELATION_BYTES_MAX} bytes")));
    }
    if correlation.as_ref().is_some_and(|data| data.starts_with(SESSION_ENTRY_TAG)) {
        return Err(invalid("the correlation data starts with a reserved prefix".to_owned()));
    }
    let pairs = properties.user_properties.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    let (fields, pairs) = pairs.partition(|(name, _)| name.starts_with("mq-"));
    let metadata = Metadata {
        is_text: properties.is_utf8_payload,
        content_type: properties.content_type.map(|text| text.to_string()),
        expiry_s: properties.message_expiry_interval.map(NonZeroU32::get),
        reply_to: properties.response_topic.as_ref().map(|topic| topics.reply_to(topic)).transpose()?,
        correl_id: correlation.as_deref().map(correl_id),
        fields,
        properties: pairs,
    };
    let is_digest = |data: &Bytes| data.len() > PACKED_BYTES_MAX && data.len() != size_of::<CorrelId>();
    let stored_correlation = correlation.filter(|data| metadata.reply_to.is_some() && is_digest(data));
    let has_reply_queue = metadata.reply_to.is_some_and(|to| replies::is_reply_queue(&to.queue));
    let mut message = metadata.into_message(to, publish.payload, now_ms)?;
    if publish.qos == QoS::AtMostOnce {
        message.descriptor.persistence = Persistence::NOT_PERSISTENT;
    }
    if topics.rules.topic_properties {
        for (name, value) in [
            ("_mqtt_topic", Value::Unicode(publish.topic.to_string())),
            ("_mqtt_qos", Value::Int(publish.qos.value().into())),
            ("_mqtt_retain", Value::Boolean(publish.retain)),
        ] {
            message.properties.set(name, value).map_err(MetadataError::from)?;
        }
    }
    let correlation = match properties.response_topic.filter(|_| has_reply_queue) {
        Some(topic) => Some(replies::encode_entry(&topic, &stored_correlation.unwrap_or_default())),
        None => stored_correlation.map(|data| Bytes::copy_from_slice(&data)),
    };
    Ok(Publication { put: metadata::to_put(to, message)?, correlation, refusal: None })
}

/// Returns the dead letter for a publication that cannot be converted to a put. It has no destination, and
/// keeps only the topic and payload.
pub(super) fn to_dead_letter(
    topic: &str,
    payload: Bytes,
    fault: MqttError,
) -> Result<Publication, MqttError> {
    let refusal = Some(match fault.code {
        reason::NOT_AUTHORIZED => Reason::NOT_AUTHORIZED,
        reason::TOPIC_NAME_INVALID => Reason::UNKNOWN_OBJECT_NAME,
        reason::PAYLOAD_FORMAT_INVALID => Reason::FORMAT_ERROR,
        reason::QUOTA_EXCEEDED => Reason::MSG_TOO_BIG_FOR_Q,
        _ => Reason::MD_ERROR,
    });
    // Use a placeholder, because an envelope needs a queue name. The dead letter omits it.
    let placeholder = QueueAddress { queue: QName(Chars::truncated("NONE")), q_mgr: QMgrName::BLANK };
    let topic = Value::Unicode(topic[..topic.floor_char_boundary(DEAD_LETTER_TOPIC_BYTES_MAX)].to_owned());
    let put = Metadata::default().into_message(placeholder, payload, 0).and_then(|mut message| {
        message.properties.set("_mqtt_topic", topic)?;
        metadata::to_put(placeholder, message)
    });
    Ok(Publication { put: put.map_err(|_| fault)?, correlation: None, refusal })
}

/// Removes one of the gateway's own properties from an oversized PUBLISH. Returns `false` if none is left.
pub(super) fn drop_optional_property(publish: &mut Publish) -> bool {
    let Some(properties) = &mut publish.properties else { return false };
    // Remove the two long properties first. The uid is the more useful, so it is kept longer.
    let pairs = &mut properties.user_properties;
    let find = |predicate: fn(&str) -> bool| pairs.iter().position(|(name, _)| predicate(name));
    let optional = find(|name| name == "mq-message-id")
        .or_else(|| find(|name| name == "mq-uid"))
        .or_else(|| find(|name| name.starts_with("mq-") && !PART_FIELDS.contains(&name)));
    optional.map(|index| pairs.remove(index)).is_some()
        || std::mem::take(&mut properties.is_utf8_payload)
        || properties.message_expiry_interval.take().is_some()
}

/// Returns the PUBLISH for a message, at QoS 0. Only MQTT 5 has properties.
pub(super) fn from_message(
    topics: &TopicMapper,
    correlations: &CorrelationCache,
    topic: ByteString,
    message: &DeviceMessage,
    payload: &DevicePayload,
    head: &MessageHead,
    is_v5: bool,
) -> Publish {
    let properties = is_v5
        .then(|| to_properties(topics, correlations, Metadata::describe(message, head, payload.is_text)));
    let payload = payload.data.clone();
    Publish { dup: false, retain: false, qos: QoS::AtMostOnce, topic, packet_id: None, payload, properties }
}

fn to_properties(
    topics: &TopicMapper,
    correlations: &CorrelationCache,
    metadata: Metadata<&'static str>,
) -> PublishProperties {
    let text = |text: String| {
        ByteString::from(if text.contains('\0') { text.replace('\0', "\u{FFFD}") } else { text })
    };
    let fields = metadata.fields.into_iter().map(|(name, value)| (ByteString::from_static(name), value));
    let pairs = fields.chain(metadata.properties.into_iter().map(|(name, value)| (text(name), value)));
    PublishProperties {
        is_utf8_payload: metadata.is_text,
        content_type: metadata.content_type.map(text),
        // The codec cannot write 0, and without the property an expired repeat would seem to last for ever.
        message_expiry_interval: metadata.expiry_s.and_then(|seconds| NonZeroU32::new(seconds.max(1))),
        response_topic: metadata.reply_to.map(|to| text(topics.put_topic(to))),
        correlation_data: metadata.correl_id.map(|id| correlations.data_for(id)),
        user_properties: pairs.map(|(name, value)| (name, text(value))).collect(),
        ..PublishProperties::default()
    }
}

/// Maps correlation data to 24 bytes: unchanged if it has that length, packed if it is short, and otherwise
/// as a digest.
fn correl_id(data: &[u8]) -> CorrelId {
    let mut id = CorrelId::default();
    if data.len() <= PACKED_BYTES_MAX {
        id.0[..data.len()].copy_from_slice(data);
        id.0[PACKED_BYTES_MAX..].copy_from_slice(&[PACKED, data.len() as u8]);
    } else {
        id.0 = data.try_into().unwrap_or_else(|_| *Sha256::digest(data).first_chunk().unwrap_or(&id.0));
    }
    id
}

/// The correlation data of a device's recent requests whose CorrelId is a digest.
#[derive(Default)]
pub(super) struct CorrelationCache(VecDeque<(CorrelId, Bytes)>);

impl CorrelationCache {
    pub(super) fn add(&mut self, data: Bytes) {
        if self.0.len() == CORRELATIONS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((correl_id(&data), data));
    }

    /// Returns the correlation data for `id`. This is the inverse of [`correl_id`].
    fn data_for(&self, id: CorrelId) -> Bytes {
        if let Some((_, data)) = self.0.iter().find(|(known, _)| *known == id) {
            return data.clone();
        }
        let packed = id.0.get(..id.0[PACKED_BYTES_MAX + 1].into());
        Bytes::copy_from_slice(
            packed.filter(|data| !data.is_empty() && correl_id(data) == id).unwrap_or(&id.0),
        )
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use mq_wire::{Ccsid, MsgId};
    use mqe::{DeviceId, Uid};
    use rmqtt_codec::v3;
    use tokio_util::codec::Encoder;

    use super::*;
    use crate::core::TopicRules;
    use crate::device::text::PayloadForm;
    use crate::settings::Devices;

    const UID: Uid = Uid { store: mqe::StoreIdentity([1; 16]), id: store::Id::from_u64(7) };

    fn delivered(message: &DeviceMessage, is_v5: bool) -> Publish {
        let rules = TopicRules::from_settings(&Devices::default());
        let topics = TopicMapper::new(DeviceId::new("DEV-1").unwrap(), rules, QMgrName::BLANK);
        let head = MessageHead { uid: UID, deliveries: 1, resent: false, remaining_ms: Some(1_500) };
        let stored = DeviceMessage::from_envelope(&message.envelope(), message.payload.clone()).unwrap();
        let topic = topics.delivery_topic(&stored).unwrap().into();
        from_message(
            &topics,
            &CorrelationCache::default(),
            topic,
            &stored,
            &PayloadForm::Converted.payload(&stored),
            &head,
            is_v5,
        )
    }

    fn request(format: &str, ccsid: i32, payload: &'static [u8]) -> DeviceMessage {
        let mut message = DeviceMessage::new(QName::new("A/B").unwrap(), payload.into());
        let md = &mut message.descriptor;
        (md.format, md.ccsid, md.msg_id) = (Chars::truncated(format), Ccsid(ccsid), MsgId([2; 24]));
        md.reply_to_q = QName::new("C/D").unwrap();
        message.properties.set("colour", Value::Unicode("a\0b".to_owned())).unwrap();
        message
    }

    #[test]
    fn versions_differ_only_in_properties() {
        let encoded = |publish| {
            let mut packet = BytesMut::new();
            v3::Codec::default().encode(v3::Packet::Publish(Box::new(publish)), &mut packet).unwrap();
            packet
        };
        for format in ["MQSTR", "", "MQHRF2"] {
            for ccsid in [0, 367, 500, 819, 943, 1200, 1208, 1252] {
                for payload in [&b""[..], b"text", b"gr\xFCn", "grün".as_bytes()] {
                    let [old, new] =
                        [false, true].map(|is_v5| delivered(&request(format, ccsid, payload), is_v5));
                    assert!(old.properties.is_none());
                    assert_eq!(encoded(old), encoded(new), "{format} {ccsid} {payload:?}");
                }
            }
        }
    }

    #[test]
    fn version_5_has_all_properties() {
        let (uid, id) = (UID.to_string(), "02".repeat(24));
        let binary = [("mq-format", "OWN"), ("mq-ccsid", "500")];
        for (format, payload, fields) in [("MQSTR", &b"Hi"[..], &[][..]), ("OWN", b"\xC8\x89", &binary)] {
            let pairs =
                [&[("mq-uid", &*uid), ("mq-message-id", &*id)], fields, &[("colour", "a\u{FFFD}b")]].concat();
            let expected = PublishProperties {
                is_utf8_payload: fields.is_empty(),
                message_expiry_interval: NonZeroU32::new(2),
                response_topic: Some("devices/DEV-1/out/C~D".into()),
                correlation_data: Some(vec![2; 24].into()),
                user_properties: pairs.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
                ..PublishProperties::default()
            };
            let publish = delivered(&request(format, 500, b"\xC8\x89"), true);
            assert_eq!((&*publish.topic, &*publish.payload), ("devices/DEV-1/in/A~B", payload));
            assert_eq!(publish.properties, Some(expected));
        }
    }

    #[test]
    fn correlation_data_of_any_length_round_trips() {
        for length in 1..=CORRELATION_BYTES_MAX {
            for data in
                [vec![0; length], vec![PACKED; length], (1..).map(|n: u32| n as u8).take(length).collect()]
            {
                let mut correlations = CorrelationCache::default();
                if length > PACKED_BYTES_MAX && length != 24 {
                    correlations.add(data.clone().into());
                }
                assert_eq!(correlations.data_for(correl_id(&data)), data);
            }
        }
    }
}
