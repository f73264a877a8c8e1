//! Builds the data of a flow's messages, and finds the label in a received message.
//!
//! A generated payload starts with its label. The label of a user's file, or of a payload that exits may change,
//! travels in a message property instead.

use bytes::Bytes;
use mq_wire::{
    Ccsid, Chars, DataDescription, Mqmd, Persistence, Properties, parse_properties, prepend_properties,
    without_properties,
};
use mqe::DeviceMessage;
use mqe::fields::{Fields, Value};

use super::online::fraction;
use super::payload::{Label, LabelError, PayloadScan, shortest_payload};

const LABEL_PROPERTY: &str = "sim_label";
const CHECKSUM_PROPERTY: &str = "sim_checksum";
/// Up to this length, native devices download into memory, which spares the simulator the syncs of files.
const MEMORY_PAYLOAD_BYTES_MAX: usize = 1024 * 1024;

/// A mix of payloads, each with its weight. It is never empty.
#[derive(Debug, Clone)]
pub(super) struct Content(pub(super) Vec<(Body, f64)>);

#[derive(Debug, Clone)]
pub(super) enum Body {
    Generated(usize),
    File { data: Bytes, is_text: bool },
}

impl Content {
    pub(super) fn generated(size: usize) -> Self {
        Self(vec![(Body::Generated(size), 1.0)])
    }

    /// Returns whether any payload is too long for each device to hold one in memory.
    pub(super) fn is_long(&self) -> bool {
        self.0.iter().any(|(body, _)| match body {
            Body::Generated(size) => *size > MEMORY_PAYLOAD_BYTES_MAX,
            Body::File { data, .. } => data.len() > MEMORY_PAYLOAD_BYTES_MAX,
        })
    }

    /// Fills a persistent message that a device puts.
    pub(super) fn fill(&self, label: Label, may_change: bool, message: &mut DeviceMessage) {
        let (data, properties) = self.parts(label, may_change, &mut message.descriptor);
        (message.payload, message.properties) = (data, device_properties(properties));
    }

    /// Returns the data of a persistent message that the application puts, and describes it in `md`.
    pub(super) fn build(&self, label: Label, may_change: bool, replaces: bool, md: &mut Mqmd) -> Bytes {
        let ((data, pairs), mut properties) = (self.parts(label, may_change, md), Properties::default());
        let key = replaces.then(|| ("mqe_replace", format!("device-sim.{}", label.stream.queue)));
        for (name, value) in pairs.into_iter().chain(key) {
            // These names are valid.
            let _ = properties.set(name, value.into());
        }
        let (description, data) = prepend_properties(&properties, DataDescription::from_md(md), &data);
        description.apply_to(md);
        data
    }

    fn parts(&self, label: Label, may_change: bool, md: &mut Mqmd) -> (Bytes, Vec<(&'static str, String)>) {
        let (data, is_text, has_label) = match self.choose(label) {
            Body::Generated(size) => (label.payload(*size), true, true),
            Body::File { data, is_text } => (data.clone(), *is_text, false),
        };
        md.format = Chars::truncated(if is_text { "MQSTR" } else { "" });
        (md.ccsid, md.persistence) = (Ccsid::UTF_8, Persistence::PERSISTENT);
        let label_text = || String::from_utf8_lossy(&label.payload(0)).replace(' ', "_");
        let properties = [
            (may_change || !has_label).then(|| (LABEL_PROPERTY, label_text())),
            (!may_change && !has_label).then(|| (CHECKSUM_PROPERTY, PayloadScan::of(&data).checksum())),
        ];
        (data, properties.into_iter().flatten().collect())
    }

    /// The choice depends only on the message's id, so that every run of a scenario moves the same bytes.
    fn choose(&self, Label { stream, sequence, .. }: Label) -> &Body {
        let drawn = fraction(u64::from(stream.device) << 32 | u64::from(sequence), stream.queue.into());
        let mut remaining = drawn * self.0.iter().map(|(_, weight)| weight).sum::<f64>();
        let chosen = self.0.iter().find(|(_, weight)| {
            remaining -= weight;
            remaining < 0.0
        });
        &chosen.unwrap_or(&self.0[0]).0
    }
}

/// Converts text properties, leaving out those whose names are not valid.
pub(super) fn device_properties(pairs: impl IntoIterator<Item = (impl AsRef<str>, String)>) -> Fields {
    let mut fields = Fields::new();
    for (name, value) in pairs {
        let _ = fields.set(name.as_ref(), Value::Unicode(value));
    }
    fields
}

/// Returns a text or numeric property of a device's message. A dot in the name can follow a folder.
pub(super) fn property_text(properties: &Fields, name: &str) -> Option<String> {
    match properties.get(name) {
        Some(Value::Ascii(text) | Value::Unicode(text)) => Some(text.clone()),
        Some(Value::Short(number)) => Some(number.to_string()),
        Some(Value::Int(number)) => Some(number.to_string()),
        Some(Value::Long(number)) => Some(number.to_string()),
        Some(Value::Double(number)) => Some(number.to_string()),
        _ => {
            let (folder, rest) = name.split_once('.')?;
            if let Value::Fields(nested) = properties.get(folder)? {
                property_text(nested, rest)
            } else {
                None
            }
        }
    }
}

/// Verifies a message from MQ and returns its label.
pub(super) fn read_label(md: &Mqmd, data: &Bytes) -> Result<Label, LabelError> {
    let description = DataDescription::from_md(md);
    let properties = parse_properties(description, data);
    let body = PayloadScan::of(&without_properties(description, data).1);
    verify(&body, |name| properties.get(name).map(ToString::to_string))
}

/// Verifies a message on a device and returns its label.
pub(super) fn read_device_label(message: &DeviceMessage) -> Result<Label, LabelError> {
    verify(&PayloadScan::of(&message.payload), |name| property_text(&message.properties, name))
}

/// Gives a downloaded message a short payload for which [`read_device_label`] has the same result as for `body`, so
/// that no device holds a long payload in memory.
pub(super) fn abridge(message: &mut DeviceMessage, body: &PayloadScan) {
    message.payload = shortest_payload(verify(body, |name| property_text(&message.properties, name)));
    message.properties.remove(LABEL_PROPERTY);
    message.properties.remove(CHECKSUM_PROPERTY);
}

fn verify(body: &PayloadScan, property: impl Fn(&str) -> Option<String>) -> Result<Label, LabelError> {
    match (property(LABEL_PROPERTY), property(CHECKSUM_PROPERTY)) {
        (_, Some(expected)) if expected != body.checksum() => Err(LabelError::Damaged),
        (Some(label), _) => Label::read(label.replace('_', " ").as_bytes()),
        (None, _) => body.label(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::payload::{MessageDirection, Stream};
    use super::*;

    fn label(sequence: u32) -> Label {
        Label {
            run: 1,
            stream: Stream { way: MessageDirection::Down, device: 2, queue: 3 },
            sequence,
            made_us: 4,
        }
    }

    #[test]
    fn changed_payload_is_damaged_unless_allowed() {
        let file = Content(vec![(Body::File { data: Bytes::from_static(b"\xff\0"), is_text: false }, 1.0)]);
        for content in [file, Content::generated(100)] {
            for (may_change, expected) in [(false, Err(LabelError::Damaged)), (true, Ok(label(1)))] {
                let mut md = Mqmd::default();
                let data = content.build(label(1), may_change, true, &mut md);
                assert_eq!(read_label(&md, &data), Ok(label(1)));
                assert_eq!(read_label(&md, &[&data[..], b"!"].concat().into()), expected);
            }
        }
    }

    #[test]
    fn abridged_message_has_the_same_verdict() {
        let file = Content(vec![(Body::File { data: vec![0xFF; 500].into(), is_text: false }, 1.0)]);
        for content in [file, Content::generated(500)] {
            for may_change in [false, true] {
                for changed in [None, Some(0), Some(30), Some(499)] {
                    let mut message = DeviceMessage::new(mq_wire::QName::BLANK, Bytes::new());
                    content.fill(label(1), may_change, &mut message);
                    let mut payload = message.payload.to_vec();
                    changed.into_iter().for_each(|offset| payload[offset] ^= 1);
                    let mut body = PayloadScan::default();
                    payload.chunks(7).for_each(|piece| body.update(piece));
                    message.payload = payload.into();
                    let expected = read_device_label(&message);
                    assert_eq!(expected.is_ok(), may_change || changed.is_none());
                    abridge(&mut message, &body);
                    assert_eq!(read_device_label(&message), expected);
                    assert!(message.payload.len() < 100);
                }
            }
        }
    }

    #[test]
    fn mix_follows_weights() {
        let content = Content(vec![(Body::Generated(1), 9.0), (Body::Generated(2), 1.0)]);
        let rare = (1..=1_000).filter(|n| matches!(content.choose(label(*n)), Body::Generated(2))).count();
        assert!((70..130).contains(&rare), "{rare}");
    }
}
