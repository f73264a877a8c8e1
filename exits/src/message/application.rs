//! The application's view of a message: its data, properties and destination, without the MQ headers.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use mq_wire::{
    Ccsid, Coding, DataDescription, FormatName, Mqmde, PropertyHeaders, PropertyValue, QMgrName, QName,
    Reader, Reason, TextDecoder, Writer, check_property_name, parse_properties,
};

use super::{Content, ExitMessage};
use crate::ExitError;

/// Properties that are not in the payload: those of a device's put, or of a group message's copy.
#[derive(Debug, Clone, Default)]
pub(super) struct SeparateProperties {
    list: Arc<[(String, PropertyValue)]>,
    is_changed: bool,
}

/// # Data, properties and destination
///
/// These methods handle the MQMDE, the MQRFH2, byte order and code page. Reading never copies the data, unless text
/// has to be converted.
impl ExitMessage {
    /// Returns the application's data, without any headers.
    pub fn data(&self) -> Result<&[u8], ExitError> {
        Ok(self.headers_and_data()?.1)
    }

    /// Replaces the application's data. The properties, format and code page are kept.
    pub fn set_data(&mut self, data: impl AsRef<[u8]>) -> Result<(), ExitError> {
        let payload = self.payload()?;
        let payload = [&payload[..payload.len() - self.data()?.len()], data.as_ref()].concat();
        self.content = Content::split(self.header_bytes(), payload.into());
        Ok(())
    }

    /// Returns the data as text, decoded from its code page. Data that declares none is read as UTF-8.
    pub fn text(&self) -> Result<Cow<'_, str>, ExitError> {
        let (headers, data) = self.headers_and_data()?;
        decode(data, headers.data_description)
    }

    /// Replaces the data with text, and declares it as a string in UTF-8. The properties are kept.
    pub fn set_text(&mut self, text: impl AsRef<str>) -> Result<(), ExitError> {
        let (mut headers, _) = self.headers_and_data()?;
        (headers.data_description.format, headers.data_description.ccsid) =
            (FormatName::STRING, Ccsid::UTF_8);
        self.rebuild(headers, Some(text.as_ref().as_bytes()))
    }

    /// Returns the format, byte order and code page of the data.
    pub fn data_description(&self) -> Result<DataDescription, ExitError> {
        Ok(self.headers_and_data()?.0.data_description)
    }

    /// Sets the format of the data. Set [`FormatName::NONE`] when binary data replaces text, so that MQ does not
    /// convert it.
    pub fn set_format(&mut self, format: FormatName) -> Result<(), ExitError> {
        let (mut headers, _) = self.headers_and_data()?;
        headers.data_description.format = format;
        self.rebuild(headers, None)
    }

    /// Returns the names and values of all properties.
    pub fn properties(&self) -> Result<Vec<(String, PropertyValue)>, ExitError> {
        let (description, payload) = self.payload_after_mqmde()?;
        let mut all = self.separate_properties.as_ref().map(|it| it.list.to_vec()).unwrap_or_default();
        all.extend(
            parse_properties(description, payload).iter().map(|it| (it.full_name(), it.value.clone())),
        );
        Ok(all)
    }

    /// Returns a property's value. `to_string` gives the text of a value of any type.
    pub fn property(&self, name: &str) -> Result<Option<PropertyValue>, ExitError> {
        let mut separate = self.separate_properties.iter().flat_map(|it| it.list.iter());
        if let Some((_, value)) = separate.find(|(other, _)| is_same_name(name, other)) {
            return Ok(Some(value.clone()));
        }
        let (description, payload) = self.payload_after_mqmde()?;
        Ok(parse_properties(description, payload).get(name).cloned())
    }

    /// Like [`Self::property`], but also takes the names `JMSCorrelationID`, `JMSType` and `JMSXGroupID`.
    ///
    /// Without an MQRFH2, `JMSCorrelationID` is the CorrelId, if that is text of up to 23 bytes.
    pub fn jms_property(&self, name: &str) -> Result<Option<PropertyValue>, ExitError> {
        match name {
            "JMSType" => self.property("mcd.Type"),
            "JMSXGroupID" => self.property("jms.Gid"),
            "JMSCorrelationID" => match self.property("jms.Cid")? {
                Some(id) => Ok(Some(id)),
                None => {
                    let id = self.xqh()?.msg_desc.correl_id.0;
                    let text = str::from_utf8(&id).unwrap_or_default().trim_end_matches('\0');
                    // A full field may be the truncated form of several ids.
                    let is_text = (1..id.len()).contains(&text.len()) && !text.contains(char::is_control);
                    Ok(is_text.then(|| text.into()))
                }
            },
            _ => self.property(name),
        }
    }

    /// Adds or replaces a property. The name must be valid both in MQ and for a device.
    pub fn set_property(&mut self, name: &str, value: impl Into<PropertyValue>) -> Result<(), ExitError> {
        let invalid = |why: &dyn std::fmt::Display| {
            failure(Reason::PROPERTY_NAME_ERROR, format!("invalid property name {name:?}: {why}"))
        };
        check_property_name(name).map_err(|error| invalid(&error))?;
        if !name.is_ascii() || name.len() > NAME_BYTES_MAX {
            return Err(invalid(&format_args!("use at most {NAME_BYTES_MAX} ASCII characters")));
        }
        if self.separate_properties.is_some() {
            self.remove_property(name)?;
            let name = name.strip_prefix("usr.").filter(|rest| !rest.contains('.')).unwrap_or(name);
            self.edit_separate_properties(|list| list.push((name.to_owned(), value.into())));
            return Ok(());
        }
        let (mut headers, _) = self.headers_and_data()?;
        headers.set(name, value.into()).map_err(|error| invalid(&error))?;
        self.rebuild(headers, None)
    }

    /// Removes a property, if the message has it.
    pub fn remove_property(&mut self, name: &str) -> Result<(), ExitError> {
        self.edit_separate_properties(|list| list.retain(|(other, _)| !is_same_name(name, other)));
        let (mut headers, _) = self.headers_and_data()?;
        if headers.remove(name) { self.rebuild(headers, None) } else { Ok(()) }
    }

    /// Returns the remaining lifetime, or `None` if the message never expires.
    pub fn expiry(&self) -> Option<Duration> {
        u64::try_from(self.descriptor.expiry).ok().map(|tenths| Duration::from_millis(tenths * 100))
    }

    /// Sets the remaining lifetime, rounded up to a tenth of a second. With `None`, the message never expires.
    pub fn set_expiry(&mut self, lifetime: Option<Duration>) -> Result<(), ExitError> {
        const TENTHS_MAX: u128 = 999_999_999;
        let tenths = lifetime.map_or(-1, |time| time.as_millis().div_ceil(100).clamp(1, TENTHS_MAX) as i32);
        self.xqh_mut()?.msg_desc.expiry = tenths;
        self.descriptor_mut().expiry = tenths;
        Ok(())
    }

    /// Returns the priority, from 0 (lowest) to 9.
    pub fn priority(&self) -> Result<u8, ExitError> {
        Ok(self.xqh()?.msg_desc.priority.clamp(0, 9) as u8)
    }

    /// Sets the priority, from 0 (lowest) to 9.
    pub fn set_priority(&mut self, priority: u8) -> Result<(), ExitError> {
        if priority > 9 {
            return Err(failure(
                Reason::PRIORITY_ERROR,
                format!("priority {priority} is not between 0 and 9"),
            ));
        }
        self.xqh_mut()?.msg_desc.priority = priority.into();
        Ok(())
    }

    /// Returns the destination queue. Before `destination-rewrite`, this is the whole `QUEUE%DEVICE`.
    pub fn queue(&self) -> Result<String, ExitError> {
        Ok(self.destination()?.0.to_string())
    }

    /// Sets the destination queue.
    pub fn set_queue(&mut self, queue: &str) -> Result<(), ExitError> {
        let invalid = |error| failure(Reason::UNKNOWN_OBJECT_NAME, format!("the queue {queue:?}: {error}"));
        self.xqh_mut()?.remote_q_name = QName::new(queue).map_err(invalid)?;
        Ok(())
    }

    /// Returns the MQ name of the destination: a device, a group such as `/north`, or a queue manager. Before
    /// `destination-rewrite`, this is the gateway.
    pub fn device(&self) -> Result<String, ExitError> {
        Ok(self.destination()?.1.to_string())
    }

    /// Sets the destination: a device, a group such as `/north`, or a queue manager. Each `-` and `:` becomes `_`,
    /// so a device's id works as well as its MQ name.
    pub fn set_device(&mut self, device: &str) -> Result<(), ExitError> {
        // With the reason for an unknown device, the message would be parked for a name that can never exist.
        let invalid =
            |error| failure(Reason::UNKNOWN_OBJECT_Q_MGR, format!("the device {device:?}: {error}"));
        self.xqh_mut()?.remote_q_mgr_name =
            QMgrName::new(&device.replace(['-', ':'], "_")).map_err(invalid)?;
        Ok(())
    }

    /// Returns whether the destination is a group or class, whose members each get a copy.
    pub fn is_for_group(&self) -> bool {
        self.destination().is_ok_and(|(_, name)| matches!(name.trimmed(), [b'/' | b'@', ..]))
    }

    /// Attaches properties that are not in the payload. Setting a property then leaves the payload unchanged.
    #[doc(hidden)]
    #[must_use]
    pub fn with_separate_properties(self, list: Vec<(String, PropertyValue)>) -> Self {
        // The default needs no allocation.
        let list = if list.is_empty() { Arc::default() } else { list.into() };
        Self { separate_properties: Some(SeparateProperties { list, is_changed: false }), ..self }
    }

    /// Returns the properties that are not in the payload, if an exit has changed them.
    #[doc(hidden)]
    pub fn changed_properties(&self) -> Option<&[(String, PropertyValue)]> {
        self.separate_properties.as_ref().filter(|it| it.is_changed).map(|it| &*it.list)
    }

    /// Returns whether this message differs from `other` at most in its separate properties.
    #[doc(hidden)]
    pub fn has_content_of(&self, other: &Self) -> bool {
        let ((header, payload), (other_header, other_payload)) =
            (self.content.parts(), other.content.parts());
        (header, &self.descriptor) == (other_header, &other.descriptor)
            && (std::ptr::eq(payload, other_payload) || payload == other_payload)
    }

    pub(crate) fn separate_properties(&self) -> &[(String, PropertyValue)] {
        self.separate_properties.as_ref().map_or(&[], |properties| &properties.list)
    }

    /// Returns the approximate size of the properties that are not in the payload.
    pub(crate) fn separate_property_bytes(&self) -> usize {
        let bytes = |(name, value): &(String, PropertyValue)| match value {
            PropertyValue::Bytes(bytes) => name.len() + bytes.len(),
            PropertyValue::String(text) => name.len() + text.len(),
            _ => name.len() + size_of::<u64>(),
        };
        self.separate_properties().iter().map(bytes).sum()
    }

    fn edit_separate_properties(&mut self, edit: impl FnOnce(&mut Vec<(String, PropertyValue)>)) {
        if let Some(properties) = &mut self.separate_properties {
            let mut list = properties.list.to_vec();
            edit(&mut list);
            *properties = SeparateProperties { list: list.into(), is_changed: true };
        }
    }

    fn headers_and_data(&self) -> Result<(PropertyHeaders, &[u8]), ExitError> {
        let (description, payload) = self.payload_after_mqmde()?;
        let headers = PropertyHeaders::parse(description, payload);
        let data = &payload[headers.data_offset..];
        Ok((headers, data))
    }

    /// Replaces the MQRFH2 headers and optionally the data, and updates the structure that describes them.
    fn rebuild(&mut self, headers: PropertyHeaders, data: Option<&[u8]>) -> Result<(), ExitError> {
        let (old, after_mqmde) = (self.payload()?, self.payload_after_mqmde()?.1);
        let data = data.unwrap_or(&after_mqmde[headers.data_offset..]);
        let (description, headers) = headers.encode();
        let mut extension = BytesMut::new();
        if after_mqmde.len() < old.len() {
            let md = self.xqh()?.msg_desc;
            let coding = Coding::detect(md.encoding, md.ccsid, old);
            let DataDescription { format, encoding, ccsid } = description;
            let mqmde = Mqmde { format, encoding, ccsid, ..Mqmde::decode(&mut Reader::new(old, coding))? };
            mqmde.encode(&mut Writer::new(&mut extension, coding));
        }
        self.content = Content::split(self.header_bytes(), [&extension, &headers, data].concat().into());
        if extension.is_empty() {
            description.apply_to(&mut self.xqh_mut()?.msg_desc);
        }
        Ok(())
    }
}

/// The length limit of a property's name in the device protocols.
const NAME_BYTES_MAX: usize = 255;

/// Decodes text in the given code page and byte order.
pub(crate) fn decode(data: &[u8], description: DataDescription) -> Result<Cow<'_, str>, ExitError> {
    let ccsid = if description.ccsid.0 > 0 { description.ccsid } else { Ccsid::UTF_8 };
    let text = TextDecoder::new(ccsid, description.encoding).and_then(|decoder| decoder.decode(data).ok());
    text.ok_or_else(|| {
        failure(Reason::FORMAT_ERROR, format!("cannot read the data as text in CCSID {}", ccsid.0))
    })
}

fn is_same_name(a: &str, b: &str) -> bool {
    a.strip_prefix("usr.").unwrap_or(a) == b.strip_prefix("usr.").unwrap_or(b)
}

fn failure(reason: Reason, why: String) -> ExitError {
    ExitError::Failed { reason, why }
}

#[cfg(test)]
mod tests;
