//! STATUS, which carries a status code or, with an empty body, an acknowledgement.

use bytes::Bytes;

use crate::{DecodeError, DecodeErrorKind, Reader, Writer};

constants! {
    /// The reason why a channel is refused or closed.
    pub struct StatusCode(u32), "" {
        NONE = 0x00, "no error";
        NO_CHANNEL = 0x01, "there is no channel of that name: define it at this end";
        CHANNEL_WRONG_TYPE = 0x02, "the channel's type is not compatible with the partner's";
        QM_UNAVAILABLE = 0x03, "the queue manager is not available";
        MSG_SEQUENCE_ERROR = 0x04, "the sequence numbers of the two ends differ: resolve, then RESET CHANNEL";
        QM_TERMINATING = 0x05, "the queue manager is ending";
        CAN_NOT_STORE = 0x06, "a message could be stored neither on its queue nor on the dead-letter queue";
        USER_CLOSED = 0x07, "an operator stopped the channel";
        TIMEOUT_EXPIRED = 0x08, "timed out waiting for the partner";
        TARGET_Q_UNKNOWN = 0x09, "the queue of a message is not known";
        PROTOCOL_SEGMENT_TYPE = 0x0A, "unexpected segment type";
        PROTOCOL_LENGTH = 0x0B, "invalid segment length";
        PROTOCOL_INVALID_DATA = 0x0C, "invalid segment content";
        PROTOCOL_SEGMENT = 0x0D, "unexpected segment";
        PROTOCOL_ID = 0x0E, "initial data that cannot be read";
        PROTOCOL_MSH = 0x0F, "a message segment header that cannot be read";
        PROTOCOL_GENERAL = 0x10, "protocol error";
        BATCH_FAILURE = 0x11, "the batch was backed out";
        MESSAGE_LENGTH = 0x12, "invalid message length";
        SEGMENT_NUMBER = 0x13, "a segment of a message is missing";
        SECURITY_FAILURE = 0x14, "the partner is not authorized";
        WRAP_VALUE = 0x15, "SEQWRAP differs: set the same value at both ends";
        CHANNEL_UNAVAILABLE = 0x16, "the channel is stopped or busy";
        CLOSED_BY_EXIT = 0x17, "an exit closed the channel";
        CIPHER_SPEC = 0x18, "the ciphers do not match: set the same SSLCIPH at both ends";
        PEER_NAME = 0x19, "the certificate's name is not the one expected";
        SSL_CLIENT_CERTIFICATE = 0x1A, "the partner has no certificate";
        RMT_RSRCS_IN_RECOVERY = 0x1B, "the partner is recovering";
        SSL_REFRESHING = 0x1C, "the TLS environment is being refreshed";
        INVALID_HOBJ = 0x1D, "there is no such handle";
        CONV_ID_ERROR = 0x1E, "there is no such conversation";
        SOCKET_ACTION_TYPE = 0x1F, "unknown socket action";
        STANDBY_Q_MGR = 0x20, "the queue manager is a standby instance";
        CONNECTION_LIMIT = 0x25, "the channel has reached its instance limit";
        CCSID_NOT_SUPPORTED = 0xF0, "the character set is not supported";
        ENCODING_INVALID = 0xF1, "the encoding is not supported";
        FAP_LEVEL = 0xF2, "the protocol level is not supported";
        NEGOTIATION_FAILED = 0xF3, "negotiation failed";
    }
}

const TITLE: &str = "STATUS";

/// The body of a STATUS segment. A segment without a body is a plain acknowledgement.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Status {
    pub code: StatusCode,
    /// An additional value that accompanies some codes.
    pub value: Option<u32>,
    /// Additional bytes sent by newer peers.
    pub tail: Bytes,
}

impl Status {
    /// Creates a status with only a code.
    pub const fn new(code: StatusCode) -> Self {
        Self { code, value: None, tail: Bytes::new() }
    }

    /// Decodes the rest of a segment. Returns `None` for an empty body, which is a plain acknowledgement.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Option<Self>, DecodeError> {
        if reader.rest().is_empty() {
            return Ok(None);
        }
        let at_length = reader.clone();
        let length: u32 = reader.field(TITLE, "Length")?;
        if length < 8 {
            let kind = DecodeErrorKind::Range { found: length.into(), min: 8, max: u32::MAX.into() };
            return Err(at_length.error(TITLE, "Length", kind));
        }
        let code = reader.field(TITLE, "Code")?;
        let value = if length >= 12 { Some(reader.field(TITLE, "Value")?) } else { None };
        // The checks above keep this subtraction from underflowing, and `take` checks the result against the
        // input.
        let tail_length = length as usize - if value.is_some() { 12 } else { 8 };
        let tail = Bytes::copy_from_slice(reader.take(TITLE, "tail", tail_length)?);
        Ok(Some(Self { code, value, tail }))
    }

    pub fn encode(&self, writer: &mut Writer<'_>) {
        let length = if self.value.is_some() { 12 } else { 8 };
        writer.field(&(length + self.tail.len() as u32));
        writer.field(&self.code);
        if let Some(value) = &self.value {
            writer.field(value);
        }
        writer.raw(&self.tail);
    }
}
