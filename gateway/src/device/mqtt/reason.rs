//! MQTT 5 reason codes (section 2.4 of the standard), and the mapping of the gateway's errors to them.

use mq_wire::Reason;
use mqe::frame::ErrorCode;

pub(super) const UNSPECIFIED: u8 = 0x80;
pub(super) const MALFORMED_PACKET: u8 = 0x81;
pub(super) const PROTOCOL_ERROR: u8 = 0x82;
pub(super) const IMPLEMENTATION_SPECIFIC: u8 = 0x83;
pub(super) const UNSUPPORTED_VERSION: u8 = 0x84;
pub(super) const CLIENT_ID_NOT_VALID: u8 = 0x85;
pub(super) const BAD_PASSWORD: u8 = 0x86;
pub(super) const NOT_AUTHORIZED: u8 = 0x87;
pub(super) const SERVER_UNAVAILABLE: u8 = 0x88;
pub(super) const SERVER_BUSY: u8 = 0x89;
pub(super) const SHUTTING_DOWN: u8 = 0x8B;
pub(super) const BAD_AUTHENTICATION_METHOD: u8 = 0x8C;
pub(super) const KEEP_ALIVE_TIMEOUT: u8 = 0x8D;
pub(super) const SESSION_TAKEN_OVER: u8 = 0x8E;
pub(super) const TOPIC_NAME_INVALID: u8 = 0x90;
pub(super) const RECEIVE_MAXIMUM_EXCEEDED: u8 = 0x93;
pub(super) const TOPIC_ALIAS_INVALID: u8 = 0x94;
pub(super) const PACKET_TOO_LARGE: u8 = 0x95;
pub(super) const QUOTA_EXCEEDED: u8 = 0x97;
pub(super) const ADMINISTRATIVE_ACTION: u8 = 0x98;
pub(super) const PAYLOAD_FORMAT_INVALID: u8 = 0x99;
pub(super) const SERVER_MOVED: u8 = 0x9D;
pub(super) const NO_SHARED_SUBSCRIPTIONS: u8 = 0x9E;
pub(super) const NO_SUBSCRIPTION_IDS: u8 = 0xA1;

/// A refusal of a packet or a connection, with its reason string.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub(super) struct MqttError {
    pub(super) code: u8,
    pub(super) text: String,
}

impl MqttError {
    pub(super) fn new(code: u8, text: impl Into<String>) -> Self {
        Self { code, text: text.into() }
    }

    pub(super) fn malformed(detail: &str) -> Self {
        Self::new(MALFORMED_PACKET, format!("malformed packet: {detail}"))
    }

    pub(super) fn protocol(text: &str) -> Self {
        Self::new(PROTOCOL_ERROR, text)
    }

    pub(super) fn from_put_reason(reason: Reason) -> Self {
        let code = match reason {
            Reason::NOT_AUTHORIZED => NOT_AUTHORIZED,
            Reason::UNKNOWN_OBJECT_NAME | Reason::UNKNOWN_REMOTE_Q_MGR => TOPIC_NAME_INVALID,
            _ => IMPLEMENTATION_SPECIFIC,
        };
        Self::new(code, format!("the put was refused: {reason}"))
    }
}

/// Returns the reason code for CONNACK, or for DISCONNECT if the client `is_accepted`. The two packets allow
/// different codes.
pub(super) fn from_error_code(code: ErrorCode, is_accepted: bool) -> u8 {
    match (code, is_accepted) {
        (ErrorCode::LATER, _) => SERVER_BUSY,
        (ErrorCode::MOVED, _) => SERVER_MOVED,
        (ErrorCode::UNKNOWN_DEVICE, false) => CLIENT_ID_NOT_VALID,
        (ErrorCode::NOT_AUTHENTICATED, false) => BAD_PASSWORD,
        (ErrorCode::DISABLED, false) | (ErrorCode::NOT_AUTHENTICATED, true) => NOT_AUTHORIZED,
        (ErrorCode::UNKNOWN_DEVICE | ErrorCode::DISABLED, true) => ADMINISTRATIVE_ACTION,
        (ErrorCode::FENCED, true) => SESSION_TAKEN_OVER,
        (ErrorCode::STOPPING, true) => SHUTTING_DOWN,
        (_, true) => UNSPECIFIED,
        (_, false) => SERVER_UNAVAILABLE,
    }
}
