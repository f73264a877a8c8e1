//! MQCFH, the PCF header (see "MQCFH - PCF header" in the IBM MQ reference).

use super::{CommandId, PcfError, Type};
use crate::{CompCode, DecodeError, DecodeErrorKind, Reason};

/// The PCF header. It omits StrucLength, which is always 36, and ParameterCount, which is derived from the
/// message's parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The message type. Unknown values are preserved.
    pub message_type: Type,
    /// The version, from 1 to 3. All versions have the same fields, but newer MQ features such as groups use
    /// version 3.
    pub version: i32,
    /// The command, or the kind of event or report.
    pub command: CommandId,
    /// The position of this message in a response, starting at 1. Always 1 in other message types.
    pub msg_seq_number: i32,
    /// Whether this is the last message of a response.
    pub control: Control,
    /// The completion code of a response or event; 0 in a command.
    pub comp_code: CompCode,
    /// The reason code of a response or event; 0 in a command.
    pub reason: Reason,
}

/// Whether a message is the last of its response (MQCFC).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// MQCFC_NOT_LAST (0).
    NotLast,
    /// MQCFC_LAST (1).
    Last,
}

impl Control {
    /// Converts a wire value, or returns `None` if it is invalid.
    pub const fn from_value(value: i32) -> Option<Self> {
        match value {
            0 => Some(Self::NotLast),
            1 => Some(Self::Last),
            _ => None,
        }
    }

    /// Returns the wire value.
    pub const fn value(self) -> i32 {
        match self {
            Self::NotLast => 0,
            Self::Last => 1,
        }
    }
}

impl Header {
    /// The structure's name in the IBM MQ reference.
    pub const TITLE: &'static str = "MQCFH";
    /// The encoded length in bytes.
    pub const LENGTH: usize = 36;
    /// The newest version.
    pub const VERSION_MAX: i32 = 3;

    /// Creates the header of a command.
    pub const fn command(command: CommandId) -> Self {
        Self {
            message_type: Type::COMMAND,
            version: 1,
            command,
            msg_seq_number: 1,
            control: Control::Last,
            comp_code: CompCode::OK,
            reason: Reason::NONE,
        }
    }

    /// Creates the header of a single-message response. For a response in several messages, set
    /// `msg_seq_number` on each, and `control` on all but the last.
    pub const fn response(command: CommandId, comp_code: CompCode, reason: Reason) -> Self {
        Self { message_type: Type::RESPONSE, comp_code, reason, ..Self::command(command) }
    }

    /// Creates the header of an event. The completion code is a warning, as in queue manager, performance and
    /// channel events.
    pub const fn event(command: CommandId, reason: Reason) -> Self {
        Self { message_type: Type::EVENT, comp_code: CompCode::WARNING, reason, ..Self::command(command) }
    }

    /// Checks that this is the header of a single-message command. See [`super::Message::decode_command`].
    pub(super) fn check_command(&self) -> Result<(), PcfError> {
        let reject = |reason, field, offset, kind| {
            let error = DecodeError { structure: Self::TITLE, field, offset, kind };
            Err(PcfError { reason, parameter: None, error })
        };
        let value = |found| DecodeErrorKind::Value { found };
        if ![Type::COMMAND, Type::COMMAND_XR].contains(&self.message_type) {
            return reject(Reason::CCF_CFH_TYPE_ERROR, "Type", 0, value(self.message_type.0));
        }
        if self.msg_seq_number != 1 {
            let reason = Reason::CCF_CFH_MSG_SEQ_NUMBER_ERR;
            return reject(reason, "MsgSeqNumber", 16, value(self.msg_seq_number));
        }
        if self.control != Control::Last {
            return reject(Reason::CCF_CFH_CONTROL_ERROR, "Control", 20, value(self.control.value()));
        }
        Ok(())
    }
}
