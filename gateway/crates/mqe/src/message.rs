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
use crate::fields::{Fields, FieldsWriter, Value};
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

    /// Returns the MQ descriptor with the remaining expiry, rounded up. Returns `None` if the message has
    /// expired and must not be put.
    pub fn to_mq(&self, wall_ms: u64) -> Option<Mqmd> {
        let expiry = match self.expiry_ms {
            None => -1,
            Some(at) => {
                let left = at.checked_sub(wall_ms).filter(|left| *left > 0)?;
                i32::try_from(left.div_ceil(EXPIRY_UNIT_MS)).unwrap_or(i32::MAX)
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
        let fields = Fields::from_bytes(envelope)?;
        let queue = QName(read_chars(&fields, QUEUE)?);
        if queue.is_blank() {
            return Err(decode_error(QUEUE, DecodeErrorKind::Missing));
        }
        if !queue.is_valid() {
            return Err(decode_error(QUEUE, DecodeErrorKind::Name));
        }
        let origin_qmgr = QMgrName(read_chars(&fields, ORIGIN)?);
        if !origin_qmgr.is_valid() {
            return Err(decode_error(ORIGIN, DecodeErrorKind::Name));
        }
        // These fields hold whatever the application specified, so they need not be valid names.
        let (via_queue, via_qmgr) =
            (QName(read_chars(&fields, VIA_QUEUE)?), QMgrName(read_chars(&fields, VIA_QMGR)?));
        let base = default_descriptor();
        let int = |name: &'static str, default: i32| match fields.get(name) {
            None => Ok(default),
            Some(_) => fields.int(name).ok_or(decode_error(name, DecodeErrorKind::Missing)),
        };
        let priority = int(PRIORITY, base.priority)?;
        if !(0..=9).contains(&priority) {
            let found = u64::from(priority.unsigned_abs());
            return Err(decode_error(PRIORITY, DecodeErrorKind::TooLarge { found, max: 9 }));
        }
        let persistence = match fields.get(PERSISTENT) {
            None | Some(Value::Boolean(false)) => Persistence::NOT_PERSISTENT,
            Some(Value::Boolean(true)) => Persistence::PERSISTENT,
            Some(_) => return Err(decode_error(PERSISTENT, DecodeErrorKind::Missing)),
        };
        let expiry_ms = match fields.get(EXPIRES) {
            None => None,
            Some(_) => {
                let at = fields.long(EXPIRES).and_then(|at| u64::try_from(at).ok());
                Some(at.ok_or(decode_error(EXPIRES, DecodeErrorKind::Missing))?)
            }
        };
        let properties = match fields.get(PROPERTIES) {
            None => Fields::new(),
            Some(Value::Fields(properties)) => properties.clone(),
            Some(_) => return Err(decode_error(PROPERTIES, DecodeErrorKind::Missing)),
        };
        let headers = match fields.get(HEADERS) {
            Some(Value::Bytes(bytes)) => Some(RawHeaders {
                encoding: Encoding(int(HEADERS_ENCODING, base.encoding.0)?),
                ccsid: Ccsid(int(HEADERS_CCSID, base.ccsid.0)?),
                bytes: bytes.clone(),
            }),
            Some(_) => return Err(decode_error(HEADERS, DecodeErrorKind::Missing)),
            None => None,
        };
        let descriptor = Mqmd {
            report: ReportOptions::from_bits_retain(int(REPORT, 0)? as u32),
            msg_type: MsgType(int(TYPE, base.msg_type.0)?),
            feedback: Feedback(int(FEEDBACK, base.feedback.0)?),
            encoding: Encoding(int(ENCODING, base.encoding.0)?),
            ccsid: Ccsid(int(CCSID, base.ccsid.0)?),
            format: read_chars(&fields, FORMAT)?,
            priority,
            persistence,
            msg_id: MsgId(read_id(&fields, MESSAGE_ID)?),
            correl_id: CorrelId(read_id(&fields, CORRELATION_ID)?),
            backout_count: int(BACKOUT_COUNT, 0)?,
            reply_to_q: QName(read_chars(&fields, REPLY_TO_Q)?),
            reply_to_q_mgr: QMgrName(read_chars(&fields, REPLY_TO_Q_MGR)?),
            user_identifier: read_chars(&fields, USER)?,
            accounting_token: AccountingToken(read_id(&fields, ACCOUNTING)?),
            appl_identity_data: read_chars(&fields, APPL_IDENTITY)?,
            put_appl_type: ApplType(int(PUT_APPL_TYPE, base.put_appl_type.0)?),
            put_appl_name: read_chars(&fields, PUT_APPL_NAME)?,
            put_date: read_chars(&fields, PUT_DATE)?,
            put_time: read_chars(&fields, PUT_TIME)?,
            appl_origin_data: read_chars(&fields, APPL_ORIGIN)?,
            group_id: GroupId(read_id(&fields, GROUP)?),
            msg_seq_number: int(SEQUENCE_IN_GROUP, base.msg_seq_number)?,
            offset: int(OFFSET, base.offset)?,
            msg_flags: MessageFlags::from_bits_retain(int(FLAGS, 0)? as u32),
            original_length: int(ORIGINAL_LENGTH, base.original_length)?,
            ..base
        };
        let message =
            Self { headers, origin_qmgr, expiry_ms, descriptor, properties, ..Self::new(queue, payload) };
        Ok(message.with_via(via_queue, via_qmgr))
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

fn write_text<const N: usize>(out: &mut FieldsWriter, name: &'static str, value: &Chars<N>) {
    if !value.is_blank() {
        out.text(name, value.trimmed());
    }
}

fn read_chars<const N: usize>(fields: &Fields, name: &'static str) -> Result<Chars<N>, DecodeError> {
    let bytes = match fields.get(name) {
        None => return Ok(Chars::BLANK),
        Some(Value::Ascii(text)) => text.as_bytes(),
        Some(Value::Bytes(bytes)) => bytes,
        Some(_) => return Err(decode_error(name, DecodeErrorKind::Missing)),
    };
    let mut padded = [b' '; N];
    match padded.get_mut(..bytes.len()) {
        Some(prefix) => prefix.copy_from_slice(bytes),
        None => {
            let kind = DecodeErrorKind::TooLarge { found: bytes.len() as u64, max: N as u64 };
            return Err(decode_error(name, kind));
        }
    }
    Ok(Chars::from_bytes(padded))
}

fn write_id(out: &mut FieldsWriter, name: &'static str, value: &[u8]) {
    if value.iter().any(|b| *b != 0) {
        out.bytes(name, value);
    }
}

/// Reads a fixed-length id field. Shorter values are padded with zeros, as MQ ids are.
fn read_id<const N: usize>(fields: &Fields, name: &'static str) -> Result<[u8; N], DecodeError> {
    let mut padded = [0; N];
    match fields.get(name) {
        None => {}
        Some(Value::Bytes(bytes)) => match padded.get_mut(..bytes.len()) {
            Some(prefix) => prefix.copy_from_slice(bytes),
            None => {
                let kind = DecodeErrorKind::TooLarge { found: bytes.len() as u64, max: N as u64 };
                return Err(decode_error(name, kind));
            }
        },
        Some(_) => return Err(decode_error(name, DecodeErrorKind::Missing)),
    }
    Ok(padded)
}

#[cfg(test)]
mod tests;
