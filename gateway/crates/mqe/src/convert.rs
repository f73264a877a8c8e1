//! Converts message properties between MQ and devices. In MQ they are MQRFH2 headers before the data. For a
//! device they are typed fields of the message, and the payload holds only application data.
//!
//! A message from MQ round-trips byte for byte. The original headers are kept in the envelope alongside the
//! fields, and are restored when the message returns to MQ unchanged, as a dead letter or a report with data.
//! Properties set by a device become an MQRFH2. Anything that cannot be parsed as properties stays in the
//! payload.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use mq_wire::{
    Ccsid, DataDescription, Encoding, Mqmd, Properties, PropertyHeaders, PropertyValue, Reason,
    check_property_name, parse_properties, prepend_properties, properties_length,
};

use crate::DeviceMessage;
use crate::fields::{Fields, Value};

/// The maximum size of the headers that are parsed. Longer ones stay in the payload, so that the envelope
/// stays small.
const HEADERS_BYTES_MAX: usize = 32 * 1024;

/// The original property headers of a message, with their encoding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawHeaders {
    /// The numeric encoding of the first header.
    pub encoding: Encoding,
    /// The character set of the first header.
    pub ccsid: Ccsid,
    /// The raw bytes of the headers.
    pub bytes: Bytes,
}

impl DeviceMessage {
    /// Converts the property headers of an MQ message to fields, and removes them from the payload.
    #[must_use]
    pub fn with_extracted_properties(mut self) -> Self {
        let description = DataDescription::from_md(&self.descriptor);
        let length = properties_length(description, &self.payload);
        let Some(after) = format_after_headers(description, &self.payload, length) else { return self };
        let found = parse_properties(description, &self.payload);
        let mut properties = Fields::new();
        for property in found.iter() {
            let name = property.full_name();
            if properties.get(&name).is_some()
                || properties.set(&name, to_field_value(&property.value)).is_err()
            {
                // The name is a duplicate or not a valid field name, so pass the message to the device
                // unchanged.
                return self;
            }
        }
        self.headers = Some(RawHeaders {
            encoding: description.encoding,
            ccsid: description.ccsid,
            bytes: self.payload.slice(..length),
        });
        self.payload = self.payload.slice(length..);
        self.properties.replace_values(properties);
        let md = &mut self.descriptor;
        (md.format, md.encoding, md.ccsid) = (after.format, after.encoding, after.ccsid);
        self
    }

    /// Returns the descriptor and data for MQ, or `None` if the message has expired. The data starts with the
    /// original property headers, or with headers built from the fields.
    pub fn to_mq_with_properties(&self, wall_ms: u64) -> Option<(Mqmd, Bytes)> {
        let md = self.to_mq(wall_ms)?;
        Some(self.to_mq_with_descriptor(md))
    }

    /// Returns the properties, with nested fields and arrays flattened as they are for MQ.
    #[doc(hidden)]
    pub fn flat_properties(&self) -> Vec<(String, PropertyValue)> {
        flatten_fields(&self.properties)
    }

    /// Applies the differences between [`Self::flat_properties`] and `new` to the fields and the original headers.
    #[doc(hidden)]
    pub fn set_flat_properties(&mut self, new: &[(String, PropertyValue)]) -> Result<(), Reason> {
        let old = self.flat_properties();
        let removed = Vec::from_iter(old.iter().filter(|property| !new.contains(property)));
        let added = Vec::from_iter(new.iter().filter(|property| !old.contains(property)));
        // A member of a nested field or an array has no field of its own, so changing it flattens them all.
        let is_flat = removed.iter().all(|(name, _)| self.properties.remove(name).is_some());
        if !is_flat {
            self.properties.replace_values(Fields::new());
        }
        for (name, value) in new.iter().filter(|property| !is_flat || added.contains(property)) {
            self.properties.set(name, to_field_value(value)).map_err(|_| Reason::PROPERTY_NAME_ERROR)?;
        }
        let Some(RawHeaders { encoding, ccsid, bytes }) = self.headers.take() else { return Ok(()) };
        let format = mq_wire::FormatName::RF_HEADER_2;
        let mut headers = PropertyHeaders::parse(DataDescription { format, encoding, ccsid }, &bytes);
        headers.data_description = DataDescription::from_md(&self.descriptor);
        for (name, _) in removed {
            headers.remove(name);
        }
        for (name, value) in added {
            headers.set(name, value.clone()).map_err(|_| Reason::PROPERTY_NAME_ERROR)?;
        }
        let (DataDescription { encoding, ccsid, .. }, bytes) = headers.encode();
        self.headers = (!bytes.is_empty()).then(|| RawHeaders { encoding, ccsid, bytes: bytes.freeze() });
        Ok(())
    }

    /// Checks that MQ can hold every property of a device's put under its own name.
    pub fn check_properties_for_mq(&self) -> Result<(), Reason> {
        let (mut names, properties) = (BTreeSet::new(), flatten_fields(&self.properties));
        let fits = match &self.headers {
            _ if properties.is_empty() => true,
            // The headers are passed on instead of the fields, so the two must agree.
            Some(RawHeaders { encoding, ccsid, bytes }) => {
                let format = mq_wire::FormatName::RF_HEADER_2;
                let found =
                    parse_properties(DataDescription { format, encoding: *encoding, ccsid: *ccsid }, bytes);
                properties.iter().all(|(name, value)| found.get(name) == Some(value))
            }
            None => properties.into_iter().map(|(name, _)| mq_property_name(name)).all(|name| {
                check_property_name(&name).is_ok()
                    && names.insert(name.strip_prefix("usr.").unwrap_or(&name).to_owned())
            }),
        };
        if fits { Ok(()) } else { Err(Reason::PROPERTY_NAME_ERROR) }
    }

    /// Like [`Self::to_mq_with_properties`], but with the given descriptor and no expiry check.
    pub fn to_mq_with_descriptor(&self, md: Mqmd) -> (Mqmd, Bytes) {
        if let Some(RawHeaders { encoding, ccsid, bytes }) = &self.headers {
            let mut combined = BytesMut::with_capacity(bytes.len() + self.payload.len());
            combined.extend_from_slice(bytes);
            combined.extend_from_slice(&self.payload);
            let format = mq_wire::FormatName::RF_HEADER_2;
            return (Mqmd { format, encoding: *encoding, ccsid: *ccsid, ..md }, combined.freeze());
        }
        let mut properties = Properties::default();
        for (name, value) in flatten_fields(&self.properties) {
            let name = mq_property_name(name);
            // An invalid name occurs only in a dead letter or report for a device-to-device message.
            if check_property_name(&name).is_ok() && properties.get(&name).is_none() {
                let _ = properties.set(&name, value);
            } else {
                let _ = properties
                    .set(&format!("usr.{}_{}", escape_property_name(&name), properties.len()), value);
            }
        }
        let (after, payload) = prepend_properties(&properties, DataDescription::from_md(&md), &self.payload);
        (Mqmd { format: after.format, encoding: after.encoding, ccsid: after.ccsid, ..md }, payload)
    }
}

/// Returns the format of the data after the property headers, or `None` if there are no headers or they are
/// too long to parse.
fn format_after_headers(
    description: DataDescription,
    payload: &Bytes,
    length: usize,
) -> Option<DataDescription> {
    if length == 0 || length > HEADERS_BYTES_MAX {
        return None;
    }
    let (after, rest) = mq_wire::without_properties(description, payload);
    // Leave the message unchanged if the headers also hold folders that are not properties.
    (rest.len() == payload.len() - length).then_some(after)
}

pub(crate) fn to_field_value(value: &PropertyValue) -> Value {
    match value {
        PropertyValue::Null => Value::Array(Vec::new()),
        PropertyValue::Boolean(value) => Value::Boolean(*value),
        PropertyValue::Int8(value) => Value::Byte(*value as u8),
        PropertyValue::Int16(value) => Value::Short(*value),
        PropertyValue::Int32(value) => Value::Int(*value),
        PropertyValue::Int64(value) => Value::Long(*value),
        PropertyValue::Float32(value) => Value::Float(*value),
        PropertyValue::Float64(value) => Value::Double(*value),
        PropertyValue::Bytes(value) => Value::Bytes(Bytes::copy_from_slice(value)),
        PropertyValue::String(value) => Value::Unicode(value.clone()),
    }
}

/// Returns the properties with nested fields as `outer.inner`, and the elements of an array as `name_0`,
/// `name_1` and so on.
fn flatten_fields(fields: &Fields) -> Vec<(String, PropertyValue)> {
    fn add(name: String, value: &Value, all: &mut Vec<(String, PropertyValue)>) {
        match (to_property_value(value), value) {
            (Some(property), _) => all.push((name, property)),
            (None, Value::Array(values)) => {
                (0..).zip(values).for_each(|(at, value)| add(format!("{name}_{at}"), value, all));
            }
            (None, Value::Fields(inner)) => {
                inner.iter().for_each(|(part, value)| add(format!("{name}.{part}"), value, all));
            }
            (None, _) => {}
        }
    }
    let mut all = Vec::new();
    fields.iter().for_each(|(name, value)| add(name.to_owned(), value, &mut all));
    all
}

/// Returns a property's name in MQ. Folders that start with `mq` are reserved for the queue manager, so a
/// name such as `mqtt.topic` is placed in `usr`.
fn mq_property_name(name: String) -> String {
    if name.get(..2).is_some_and(|start| start.eq_ignore_ascii_case("mq")) {
        format!("usr.{name}")
    } else {
        name
    }
}

/// Returns a valid property name that resembles `name`.
fn escape_property_name(name: &str) -> String {
    "_".chars()
        .chain(name.chars().take(1_000).map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }))
        .collect()
}

/// Converts a field value to a property value. Returns `None` for a non-empty array or nested fields.
fn to_property_value(value: &Value) -> Option<PropertyValue> {
    Some(match value {
        Value::Array(values) if values.is_empty() => PropertyValue::Null,
        Value::Fields(fields) if fields.is_empty() => PropertyValue::Null,
        Value::Boolean(value) => PropertyValue::Boolean(*value),
        Value::Byte(value) => PropertyValue::Int8(*value as i8),
        Value::Short(value) => PropertyValue::Int16(*value),
        Value::Int(value) => PropertyValue::Int32(*value),
        Value::Long(value) => PropertyValue::Int64(*value),
        Value::Float(value) => PropertyValue::Float32(*value),
        Value::Double(value) => PropertyValue::Float64(*value),
        Value::Bytes(value) => PropertyValue::Bytes(value.to_vec()),
        Value::Ascii(value) | Value::Unicode(value) => PropertyValue::String(value.clone()),
        Value::Array(_) | Value::Fields(_) => return None,
    })
}

#[cfg(test)]
mod tests {
    use mq_wire::{FormatName, QMgrName, QName};
    use proptest::prelude::*;

    use super::*;

    fn values() -> impl Strategy<Value = PropertyValue> {
        prop_oneof![
            any::<bool>().prop_map(PropertyValue::Boolean),
            any::<i8>().prop_map(PropertyValue::Int8),
            any::<i16>().prop_map(PropertyValue::Int16),
            any::<i32>().prop_map(PropertyValue::Int32),
            any::<i64>().prop_map(PropertyValue::Int64),
            (-1e6f64..1e6).prop_map(PropertyValue::Float64),
            prop::collection::vec(any::<u8>(), 0..20).prop_map(PropertyValue::Bytes),
            "[ -~&&[^<>&]]{0,20}".prop_map(PropertyValue::String),
        ]
    }

    fn message(md: Mqmd, body: Bytes) -> DeviceMessage {
        DeviceMessage::from_mq(QName::new("Q").unwrap(), QMgrName::BLANK, &md, body, 1_000)
    }

    proptest! {
        /// A message sent from MQ to a device and back has the same bytes, for any code page of the data.
        #[test]
        fn mq_message_round_trips_exactly(
            values in prop::collection::btree_map("p_[a-z]{1,8}", values(), 0..6),
            data in prop::collection::vec(any::<u8>(), 0..200),
            ccsid in prop::sample::select(vec![37, 500, 1047, 437, 850, 819, 1252, 1208]),
        ) {
            let mut properties = Properties::default();
            for (name, value) in &values {
                properties.set(name, value.clone()).unwrap();
            }
            let original = DataDescription { format: FormatName::STRING, encoding: Encoding::BIG, ccsid: Ccsid(ccsid) };
            let (description, body) = prepend_properties(&properties, original, &Bytes::from(data.clone()));
            let md = Mqmd {
                format: description.format, encoding: description.encoding, ccsid: description.ccsid, ..Mqmd::default()
            };
            let device = message(md.clone(), body.clone()).with_extracted_properties();
            prop_assert_eq!(&device.payload[..], &data[..]);
            prop_assert_eq!((device.descriptor.format, device.descriptor.ccsid), (original.format, original.ccsid));
            prop_assert_eq!(device.properties.len(), values.len());
            // Round-trip through the encoding used on the wire and on disk.
            let decoded = DeviceMessage::from_envelope(&device.envelope(), device.payload.clone()).unwrap();
            let (returned, combined) = decoded.to_mq_with_properties(1_000).unwrap();
            prop_assert_eq!(combined, body);
            prop_assert_eq!((returned.format, returned.encoding, returned.ccsid), (md.format, md.encoding, md.ccsid));
        }
    }

    #[test]
    fn device_properties_become_mq_properties() {
        let mut device =
            message(Mqmd { format: FormatName::STRING, ..Mqmd::default() }, Bytes::from_static(b"data"));
        device.properties.set("colour", Value::Unicode("green".to_owned())).unwrap();
        device.properties.set("count", Value::Int(7)).unwrap();
        device.properties.set("mqtt.qos", Value::Int(1)).unwrap();
        let mut nested = Fields::new();
        nested.set("sizes", Value::Array(vec![Value::Int(1), Value::Int(2)])).unwrap();
        device.properties.set("nested", Value::Fields(nested)).unwrap();
        assert_eq!(device.check_properties_for_mq(), Ok(()));
        let (md, body) = device.to_mq_with_properties(1_000).unwrap();
        assert_eq!(md.format, FormatName::RF_HEADER_2);
        let found = parse_properties(DataDescription::from_md(&md), &body);
        assert_eq!(found.get("colour"), Some(&PropertyValue::String("green".to_owned())));
        assert_eq!((found.get("count"), found.len()), (Some(&PropertyValue::Int32(7)), 5));
        assert_eq!(found.get("mqtt.qos"), Some(&PropertyValue::Int32(1)));
        assert_eq!(found.get("nested.sizes_1"), Some(&PropertyValue::Int32(2)));
        assert!(body.ends_with(b"data"));

        device.properties.set("km/h", Value::Int(9)).unwrap();
        assert_eq!(device.check_properties_for_mq(), Err(Reason::PROPERTY_NAME_ERROR));
        let (md, dead_letter) = device.to_mq_with_descriptor(device.descriptor.clone());
        let found = parse_properties(DataDescription::from_md(&md), &dead_letter);
        assert!(
            found.iter().any(|kept| kept.name.starts_with("_km_h_") && kept.value == PropertyValue::Int32(9))
        );
    }

    #[test]
    fn invalid_header_stays_in_payload() {
        for body in [&b"RFH \x00\x00\x00\x02 and then nothing"[..], b"", b"plain"] {
            let md = Mqmd { format: FormatName::RF_HEADER_2, ..Mqmd::default() };
            let device = message(md.clone(), Bytes::from_static(body)).with_extracted_properties();
            assert_eq!((&device.payload[..], device.headers.is_none()), (body, true));
            let (returned, combined) = device.to_mq_with_properties(1_000).unwrap();
            assert_eq!((returned.format, &combined[..]), (md.format, body));
        }
    }
}
