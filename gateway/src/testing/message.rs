//! A message as a test sees it, and its conversion to and from the forms of MQ and devices.

use std::collections::BTreeMap;

use bytes::Bytes;
use mq_wire::{
    Ccsid, Chars, DataDescription, Mqmd, Persistence, Properties, PropertyNameError, PropertyValue, QMgrName,
    QName, parse_properties, prepend_properties, without_properties,
};
use mqe::DeviceMessage;

/// A message that a test puts or has received.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Message {
    /// The queue on which the message arrived. A put ignores it.
    pub queue: String,
    /// The descriptor, whose format and code page are those of `data`.
    pub descriptor: Mqmd,
    /// The properties by name, without the prefix `usr.`.
    pub properties: BTreeMap<String, PropertyValue>,
    /// The data without the properties. That of a dead letter starts with an MQDLH, followed by any
    /// explanation of an exit.
    pub data: Bytes,
}

impl Message {
    /// Creates a persistent message, which is a text message if `data` is UTF-8.
    pub fn new(data: impl AsRef<[u8]>) -> Self {
        let data = Bytes::copy_from_slice(data.as_ref());
        let descriptor = Mqmd {
            version: 2,
            format: if str::from_utf8(&data).is_ok() { Chars::truncated("MQSTR") } else { Chars::BLANK },
            ccsid: Ccsid::UTF_8,
            persistence: Persistence::PERSISTENT,
            ..Mqmd::default()
        };
        Self { queue: String::new(), descriptor, properties: BTreeMap::new(), data }
    }

    /// Sets a string property.
    #[must_use]
    pub fn with_property(mut self, name: &str, value: &str) -> Self {
        self.properties.insert(name.to_owned(), PropertyValue::String(value.to_owned()));
        self
    }

    /// Returns a property's value, if it is a string.
    pub fn property(&self, name: &str) -> Option<&str> {
        match self.properties.get(name)? {
            PropertyValue::String(value) => Some(value),
            _ => None,
        }
    }

    pub(super) fn from_mq(queue: String, md: Mqmd, data: &Bytes) -> Self {
        let description = DataDescription::from_md(&md);
        let mut properties = BTreeMap::new();
        for property in parse_properties(description, data).iter() {
            let name = property.full_name();
            properties.insert(name.strip_prefix("usr.").unwrap_or(&name).to_owned(), property.value.clone());
        }
        let (DataDescription { format, encoding, ccsid }, data) = without_properties(description, data);
        Self { queue, descriptor: Mqmd { format, encoding, ccsid, ..md }, properties, data }
    }

    pub(super) fn from_device(message: &DeviceMessage) -> Self {
        let md = message.to_mq(crate::clock::now().wall_ms).unwrap_or_else(|| message.descriptor.clone());
        let (md, data) = message.to_mq_with_descriptor(md);
        Self::from_mq(message.queue.to_string(), md, &data)
    }

    pub(super) fn into_mq(self) -> Result<(Mqmd, Bytes), PropertyNameError> {
        let mut properties = Properties::default();
        for (name, value) in self.properties {
            properties.set(&name, value)?;
        }
        let (DataDescription { format, encoding, ccsid }, data) =
            prepend_properties(&properties, DataDescription::from_md(&self.descriptor), &self.data);
        Ok((Mqmd { format, encoding, ccsid, ..self.descriptor }, data))
    }

    pub(super) fn into_device(self, queue: QName) -> Result<DeviceMessage, PropertyNameError> {
        let (md, data) = self.into_mq()?;
        let message = DeviceMessage::from_mq(queue, QMgrName::BLANK, &md, data, crate::clock::now().wall_ms);
        // A device sends its properties as fields only.
        Ok(DeviceMessage { headers: None, ..message.with_extracted_properties() })
    }
}
