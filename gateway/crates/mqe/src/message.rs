//! The message exchanged between gateway and device (destination, MQ descriptor, properties and payload), and
//! its envelope encoding.
//!
//! The *envelope* is everything except the payload, encoded as [`Fields`] with reserved names. Default values
//! are omitted, and the payload is never modified. `device-protocol.md` lists the field names.

use bytes::Bytes;
use mq_wire::{
    AccountingToken, ApplType, Ccsid, Chars, CorrelId, Encoding, Feedback, GroupId, MessageFlags, Mqmd,
    MsgId, MsgType, Persistence, QMgrName, QName, ReportOptions,
};
#[cfg(feature = "gateway")]
use store::BodyFile;

use crate::DeviceName;
use crate::convert::RawHeaders;
use crate::fields::{Fields, FieldsWriter, Value, ValueRef};
use crate::wire::{DecodeError, DecodeErrorKind};

/// Replaces the store's body file in builds without the store. It has no values, so [`DeviceMessage::file`]
/// is always `None`.
#[cfg(not(feature = "gateway"))]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum BodyFile {}

/// The maximum size of an envelope, in bytes.
pub const ENVELOPE_BYTES_MAX: usize = 60 * 1024;

/// A message for a device, or from one.
#[derive(Debug, Clone, PartialEq)]
pub struct DeviceMessage {
    /// The destination queue.
    pub queue: QName,
    /// The queue manager that first accepted the message, or blank if unknown.
    pub origin_qmgr: QMgrName,
    /// The queue name that the application used, which a dead-letter header reports. Blank if it equals the
    /// queue at the device.
    pub via_queue: QName,
    /// The queue manager name that the application used.
    pub via_qmgr: QMgrName,
    /// The expiry time, in milliseconds since 1970.
    pub expiry_ms: Option<u64>,
    /// The descriptor, version 2. Priority and persistence are resolved; `expiry` is not used (see
    /// `expiry_ms`).
    pub descriptor: Mqmd,
    /// The application's message properties.
    pub properties: Fields,
    /// The original MQ headers, kept for converting the message back ([`crate::convert`]). Devices can ignore
    /// them.
    pub headers: Option<RawHeaders>,
    /// The data, as it was put.
    pub payload: Bytes,
    /// The store's file that holds the tail of exactly this payload, if one was written. Clear it when
    /// changing the payload. It never leaves the gateway.
    pub file: Option<BodyFile>,
}

/// The initial capacity of an envelope buffer, which is enough for one with ids and context fields.
const ENVELOPE_BYTES_TYPICAL: usize = 448;

/// MQ's expiry unit, a tenth of a second, in milliseconds.
const EXPIRY_UNIT_MS: u64 = 100;
/// The longest expiry that IBM MQ accepts, in those units. It is about 3.2 years.
const EXPIRY_MAX: u64 = 999_999_999;

impl DeviceMessage {
    /// Creates a datagram with default settings.
    pub fn new(queue: QName, payload: Bytes) -> Self {
        Self {
            queue,
            origin_qmgr: QMgrName::BLANK,
            via_queue: QName::BLANK,
            via_qmgr: QMgrName::BLANK,
            expiry_ms: None,
            descriptor: default_descriptor(),
            properties: Fields::new(),
            headers: None,
            payload,
            file: None,
        }
    }

    /// Converts an MQ message. The descriptor's expiry counts from now. An unresolved priority becomes 0, and
    /// unresolved persistence becomes not persistent.
    pub fn from_mq(
        queue: QName,
        origin_qmgr: QMgrName,
        descriptor: &Mqmd,
        payload: Bytes,
        wall_ms: u64,
    ) -> Self {
        let expiry = u64::try_from(descriptor.expiry).ok();
        let expiry_ms = expiry.map(|tenths| wall_ms.saturating_add(tenths * EXPIRY_UNIT_MS));
        let persistence = if descriptor.persistence == Persistence::PERSISTENT {
            Persistence::PERSISTENT
        } else {
            Persistence::NOT_PERSISTENT
        };
        let descriptor = Mqmd {
            version: 2,
            expiry: -1,
            priority: descriptor.priority.clamp(0, 9),
            persistence,
            ..descriptor.clone()
        };
        Self { origin_qmgr, expiry_ms, descriptor, ..Self::new(queue, payload) }
    }

    /// Sets the address that the application used.
    pub fn with_via(self, via_queue: QName, via_qmgr: QMgrName) -> Self {
        Self { via_queue, via_qmgr, ..self }
    }

    /// Gives the message the address with which its sender would have put it for another device.
    #[doc(hidden)]
    #[must_use]
    pub fn readdressed(self, from: &DeviceName, to: &DeviceName) -> Self {
        let mut via = self.via_queue.to_string();
        if from.is_class() {
            via = via.replace('@', "/");
        }
        let queue =
            via.strip_suffix(from.as_str()).filter(|queue| from.is_class() || queue.ends_with(['%', '/']));
        let via_queue = queue.and_then(|queue| QName::new(&format!("{queue}{to}")).ok());
        Self { via_queue: via_queue.unwrap_or(QName::BLANK), ..self }
    }

    /// Returns the destination for a dead-letter header, given the device that the message was for.
    pub fn address(&self, device: &DeviceName) -> (QName, QMgrName) {
        if self.via_queue.is_blank() {
            (self.queue, device.queue_manager())
        } else {
            (self.via_queue, self.via_qmgr)
        }
    }

    /// Sets the file that already holds the tail of the payload.
    pub fn with_file(self, file: Option<BodyFile>) -> Self {
        Self { file, ..self }
    }

    /// Returns the bytes that the gateway stores with the message for its own use.
    #[doc(hidden)]
    pub fn annotation(&self) -> Option<&[u8]> {
        self.properties.annotation.as_deref().map(AsRef::as_ref)
    }

    /// Sets or removes the annotation.
    #[doc(hidden)]
    pub fn set_annotation(&mut self, annotation: Option<Vec<u8>>) {
        self.properties.annotation = annotation.map(|bytes| Box::new(bytes.into()));
    }

    /// Returns the MQ descriptor with the remaining expiry, rounded up and at most MQ's maximum. Returns `None` if
    /// the message has expired and must not be put.
    pub fn to_mq(&self, wall_ms: u64) -> Option<Mqmd> {
        let expiry = match self.expiry_ms {
            None => -1,
            Some(at) => {
                let left = at.checked_sub(wall_ms).filter(|left| *left > 0)?;
                left.div_ceil(EXPIRY_UNIT_MS).min(EXPIRY_MAX) as i32
            }
        };
        Some(Mqmd { expiry, ..self.descriptor.clone() })
    }

    /// Returns the priority, from 0 to 9.
    pub fn priority(&self) -> u8 {
        self.descriptor.priority.clamp(0, 9) as u8
    }

    /// Returns whether the message survives restarts.
    pub fn is_persistent(&self) -> bool {
        self.descriptor.persistence == Persistence::PERSISTENT
    }

    /// Encodes everything except the payload.
    pub fn envelope(&self) -> Bytes {
        let md = &self.descriptor;
        let base = default_descriptor();
        let mut writer = FieldsWriter::with_capacity(ENVELOPE_BYTES_TYPICAL);
        let out = &mut writer;
        // The fields must be written in ascending name order.
        write_id(out, ACCOUNTING, &md.accounting_token.0);
        if let Some(annotation) = self.annotation() {
            out.bytes(ANNOTATION, annotation);
        }
        write_text(out, APPL_IDENTITY, &md.appl_identity_data);
        write_text(out, APPL_ORIGIN, &md.appl_origin_data);
        write_int(out, BACKOUT_COUNT, md.backout_count, base.backout_count);
        write_int(out, CCSID, md.ccsid.0, base.ccsid.0);
        write_id(out, CORRELATION_ID, &md.correl_id.0);
        write_int(out, ENCODING, md.encoding.0, base.encoding.0);
        if let Some(at) = self.expiry_ms {
            out.value(EXPIRES, &Value::Long(i64::try_from(at).unwrap_or(i64::MAX)));
        }
        write_int(out, FEEDBACK, md.feedback.0, base.feedback.0);
        write_int(out, FLAGS, md.msg_flags.bits() as i32, 0);
        write_text(out, FORMAT, &md.format);
        write_id(out, GROUP, &md.group_id.0);
        write_int(out, SEQUENCE_IN_GROUP, md.msg_seq_number, base.msg_seq_number);
        if let Some(RawHeaders { encoding, ccsid, bytes }) = &self.headers {
            out.bytes(HEADERS, bytes);
            out.value(HEADERS_CCSID, &Value::Int(ccsid.0));
            out.value(HEADERS_ENCODING, &Value::Int(encoding.0));
        }
        write_id(out, MESSAGE_ID, &md.msg_id.0);
        write_int(out, OFFSET, md.offset, base.offset);
        write_text(out, ORIGIN, &self.origin_qmgr.0);
        write_int(out, ORIGINAL_LENGTH, md.original_length, base.original_length);
        if self.is_persistent() {
            out.value(PERSISTENT, &Value::Boolean(true));
        }
        if md.priority != base.priority {
            out.value(PRIORITY, &Value::Byte(self.priority()));
        }
        if !self.properties.is_empty() {
            out.value(PROPERTIES, &Value::Fields(self.properties.clone()));
        }
        write_text(out, PUT_APPL_NAME, &md.put_appl_name);
        write_int(out, PUT_APPL_TYPE, md.put_appl_type.0, base.put_appl_type.0);
        write_text(out, PUT_DATE, &md.put_date);
        write_text(out, PUT_TIME, &md.put_time);
        write_text(out, QUEUE, &self.queue.0);
        write_text(out, REPLY_TO_Q, &md.reply_to_q.0);
        write_text(out, REPLY_TO_Q_MGR, &md.reply_to_q_mgr.0);
        write_int(out, REPORT, md.report.bits() as i32, 0);
        write_int(out, TYPE, md.msg_type.0, base.msg_type.0);
        write_text(out, USER, &md.user_identifier);
        write_text(out, VIA_QMGR, &self.via_qmgr.0);
        write_text(out, VIA_QUEUE, &self.via_queue.0);
        writer.finish()
    }

    /// Decodes a message from its envelope and payload. Unknown fields are ignored.
    pub fn from_envelope(envelope: &[u8], payload: Bytes) -> Result<Self, DecodeError> {
        let mut message = Self::new(QName::BLANK, payload);
        Fields::visit(envelope, |name, value| message.set_field(name, value))?;
        if message.queue.is_blank() {
            return Err(decode_error(QUEUE, DecodeErrorKind::Missing));
        }
        if !message.queue.is_valid() {
            return Err(decode_error(QUEUE, DecodeErrorKind::Name));
        }
        if !message.origin_qmgr.is_valid() {
            return Err(decode_error(ORIGIN, DecodeErrorKind::Name));
        }
        let priority = message.descriptor.priority;
        if !(0..=9).contains(&priority) {
            let found = u64::from(priority.unsigned_abs());
            return Err(decode_error(PRIORITY, DecodeErrorKind::TooLarge { found, max: 9 }));
        }
        Ok(message)
    }

    /// Applies one envelope field. The fields arrive in name order, so the headers precede their encoding.
    fn set_field(&mut self, name: &str, value: ValueRef<'_>) -> Result<(), DecodeError> {
        let md = &mut self.descriptor;
        match name {
            QUEUE => self.queue = QName(read_chars(QUEUE, value)?),
            ORIGIN => self.origin_qmgr = QMgrName(read_chars(ORIGIN, value)?),
            // These fields hold whatever the application specified, so they need not be valid names.
            VIA_QUEUE => self.via_queue = QName(read_chars(VIA_QUEUE, value)?),
            VIA_QMGR => self.via_qmgr = QMgrName(read_chars(VIA_QMGR, value)?),
            EXPIRES => {
                let ValueRef::Other(Value::Long(at @ 0..)) = value else { return Err(wrong_type(EXPIRES)) };
                self.expiry_ms = Some(at.unsigned_abs());
            }
            PERSISTENT => match value {
                ValueRef::Other(Value::Boolean(true)) => md.persistence = Persistence::PERSISTENT,
                ValueRef::Other(Value::Boolean(false)) => {}
                _ => return Err(wrong_type(PERSISTENT)),
            },
            PROPERTIES => {
                let ValueRef::Other(Value::Fields(fields)) = value else {
                    return Err(wrong_type(PROPERTIES));
                };
                self.properties.replace_values(fields);
            }
            ANNOTATION if let ValueRef::Bytes(bytes) = value => self.set_annotation(Some(bytes.to_vec())),
            HEADERS => {
                let ValueRef::Bytes(bytes) = value else { return Err(wrong_type(HEADERS)) };
                let Mqmd { encoding, ccsid, .. } = default_descriptor();
                self.headers = Some(RawHeaders { encoding, ccsid, bytes: Bytes::copy_from_slice(bytes) });
            }
            HEADERS_ENCODING if let Some(headers) = &mut self.headers => {
                headers.encoding = Encoding(read_int(HEADERS_ENCODING, value)?);
            }
            HEADERS_CCSID if let Some(headers) = &mut self.headers => {
                headers.ccsid = Ccsid(read_int(HEADERS_CCSID, value)?);
            }
            REPORT => md.report = ReportOptions::from_bits_retain(read_int(REPORT, value)? as u32),
            TYPE => md.msg_type = MsgType(read_int(TYPE, value)?),
            FEEDBACK => md.feedback = Feedback(read_int(FEEDBACK, value)?),
            ENCODING => md.encoding = Encoding(read_int(ENCODING, value)?),
            CCSID => md.ccsid = Ccsid(read_int(CCSID, value)?),
            FORMAT => md.format = read_chars(FORMAT, value)?,
            PRIORITY => md.priority = read_int(PRIORITY, value)?,
            MESSAGE_ID => md.msg_id = MsgId(read_id(MESSAGE_ID, value)?),
            CORRELATION_ID => md.correl_id = CorrelId(read_id(CORRELATION_ID, value)?),
            BACKOUT_COUNT => md.backout_count = read_int(BACKOUT_COUNT, value)?,
            REPLY_TO_Q => md.reply_to_q = QName(read_chars(REPLY_TO_Q, value)?),
            REPLY_TO_Q_MGR => md.reply_to_q_mgr = QMgrName(read_chars(REPLY_TO_Q_MGR, value)?),
            USER => md.user_identifier = read_chars(USER, value)?,
            ACCOUNTING => md.accounting_token = AccountingToken(read_id(ACCOUNTING, value)?),
            APPL_IDENTITY => md.appl_identity_data = read_chars(APPL_IDENTITY, value)?,
            PUT_APPL_TYPE => md.put_appl_type = ApplType(read_int(PUT_APPL_TYPE, value)?),
            PUT_APPL_NAME => md.put_appl_name = read_chars(PUT_APPL_NAME, value)?,
            PUT_DATE => md.put_date = read_chars(PUT_DATE, value)?,
            PUT_TIME => md.put_time = read_chars(PUT_TIME, value)?,
            APPL_ORIGIN => md.appl_origin_data = read_chars(APPL_ORIGIN, value)?,
            GROUP => md.group_id = GroupId(read_id(GROUP, value)?),
            SEQUENCE_IN_GROUP => md.msg_seq_number = read_int(SEQUENCE_IN_GROUP, value)?,
            OFFSET => md.offset = read_int(OFFSET, value)?,
            FLAGS => md.msg_flags = MessageFlags::from_bits_retain(read_int(FLAGS, value)? as u32),
            ORIGINAL_LENGTH => md.original_length = read_int(ORIGINAL_LENGTH, value)?,
            _ => {}
        }
        Ok(())
    }
}

const QUEUE: &str = "queue";
const ORIGIN: &str = "origin";
const VIA_QUEUE: &str = "via_queue";
const VIA_QMGR: &str = "via_qmgr";
const EXPIRES: &str = "expires";
const PRIORITY: &str = "priority";
const PERSISTENT: &str = "persistent";
const REPORT: &str = "report";
const TYPE: &str = "type";
const FEEDBACK: &str = "feedback";
const ENCODING: &str = "encoding";
const CCSID: &str = "ccsid";
const BACKOUT_COUNT: &str = "backouts";
const PUT_APPL_TYPE: &str = "put_appl_type";
const SEQUENCE_IN_GROUP: &str = "group_seq";
const OFFSET: &str = "offset";
const FLAGS: &str = "flags";
const ORIGINAL_LENGTH: &str = "original_length";
const MESSAGE_ID: &str = "message_id";
const CORRELATION_ID: &str = "correlation_id";
const ACCOUNTING: &str = "accounting";
const GROUP: &str = "group_id";
const FORMAT: &str = "format";
const REPLY_TO_Q: &str = "reply_to_q";
const REPLY_TO_Q_MGR: &str = "reply_to_qmgr";
const USER: &str = "user";
const APPL_IDENTITY: &str = "appl_identity";
const PUT_APPL_NAME: &str = "put_appl_name";
const PUT_DATE: &str = "put_date";
const PUT_TIME: &str = "put_time";
const APPL_ORIGIN: &str = "appl_origin";
const PROPERTIES: &str = "properties";
const ANNOTATION: &str = "annotation";
const HEADERS: &str = "headers";
const HEADERS_ENCODING: &str = "headers_encoding";
const HEADERS_CCSID: &str = "headers_ccsid";

/// Returns the descriptor of a message whose envelope has no optional fields.
fn default_descriptor() -> Mqmd {
    Mqmd { version: 2, priority: 0, persistence: Persistence::NOT_PERSISTENT, ..Mqmd::default() }
}

fn write_int(out: &mut FieldsWriter, name: &'static str, value: i32, default: i32) {
    if value != default {
        out.value(name, &Value::Int(value));
    }
}

fn decode_error(context: &'static str, kind: DecodeErrorKind) -> DecodeError {
    DecodeError { what: context, offset: 0, kind }
}

fn wrong_type(name: &'static str) -> DecodeError {
    decode_error(name, DecodeErrorKind::Missing)
}

fn read_int(name: &'static str, value: ValueRef<'_>) -> Result<i32, DecodeError> {
    let ValueRef::Other(value) = value else { return Err(wrong_type(name)) };
    value.int().ok_or(wrong_type(name))
}

fn write_text<const N: usize>(out: &mut FieldsWriter, name: &'static str, value: &Chars<N>) {
    if !value.is_blank() {
        out.text(name, value.trimmed());
    }
}

fn read_chars<const N: usize>(name: &'static str, value: ValueRef<'_>) -> Result<Chars<N>, DecodeError> {
    let bytes = match value {
        ValueRef::Ascii(text) => text.as_bytes(),
        ValueRef::Bytes(bytes) => bytes,
        ValueRef::Other(_) => return Err(wrong_type(name)),
    };
    padded(name, bytes, b' ').map(Chars::from_bytes)
}

fn write_id(out: &mut FieldsWriter, name: &'static str, value: &[u8]) {
    if value.iter().any(|b| *b != 0) {
        out.bytes(name, value);
    }
}

/// Reads a fixed-length id field. Shorter values are padded with zeros, as MQ ids are.
fn read_id<const N: usize>(name: &'static str, value: ValueRef<'_>) -> Result<[u8; N], DecodeError> {
    let ValueRef::Bytes(bytes) = value else { return Err(wrong_type(name)) };
    padded(name, bytes, 0)
}

fn padded<const N: usize>(name: &'static str, bytes: &[u8], pad: u8) -> Result<[u8; N], DecodeError> {
    let mut field = [pad; N];
    let too_large = DecodeErrorKind::TooLarge { found: bytes.len() as u64, max: N as u64 };
    field.get_mut(..bytes.len()).ok_or(decode_error(name, too_large))?.copy_from_slice(bytes);
    Ok(field)
}

#[cfg(test)]
mod tests;
