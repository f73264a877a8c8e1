//! MQCFH, the header (the IBM MQ reference, "MQCFH - PCF header").

use super::{CommandId, PcfError, Type};
use crate::{CompCode, DecodeError, DecodeErrorKind, Reason};

/// The header, without StrucLength, which is 36, and ParameterCount, which the message's parameters say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// What kind of message it is. Numbers that are not known here are kept.
    pub message_type: Type,
    /// 1 to 3, which have the same fields. What is new in MQ, like groups, comes with 3.
    pub version: i32,
    /// The command, or what is reported.
    pub command: CommandId,
    /// The place of this message in its answer, from 1. 1 in all but answers.
    pub msg_seq_number: i32,
    /// Whether the answer goes on in a further message.
    pub control: Control,
    /// Of an answer or an event; 0 in a command.
    pub comp_code: CompCode,
    /// Of an answer or an event; 0 in a command.
    pub reason: Reason,
}

/// Whether a message is the last of its answer (MQCFC).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// MQCFC_NOT_LAST (0).
    NotLast,
    /// MQCFC_LAST (1).
    Last,
}

impl Control {
    /// The control with this number.
    pub const fn of(value: i32) -> Option<Self> {
        match value {
            0 => Some(Self::NotLast),
            1 => Some(Self::Last),
            _ => None,
        }
    }

    /// Its number.
    pub const fn value(self) -> i32 {
        match self {
            Self::NotLast => 0,
            Self::Last => 1,
        }
    }
}

impl Header {
    /// The structure's name in the manuals.
    pub const TITLE: &'static str = "MQCFH";
    /// Its length in bytes.
    pub const LENGTH: usize = 36;
    /// The newest version.
    pub const VERSION_MAX: i32 = 3;

    /// That of a command.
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

    /// That of an answer in one message, or the last of several. For the others, set `msg_seq_number` and `control`.
    pub const fn response(command: CommandId, comp_code: CompCode, reason: Reason) -> Self {
        Self { message_type: Type::RESPONSE, comp_code, reason, ..Self::command(command) }
    }

    /// That of an event. CompCode is a warning, as in those of the queue manager, of performance and of channels.
    pub const fn event(command: CommandId, reason: Reason) -> Self {
        Self { message_type: Type::EVENT, comp_code: CompCode::WARNING, reason, ..Self::command(command) }
    }

    /// See [`super::Message::decode_command`].
    pub(super) fn check_command(&self) -> Result<(), PcfError> {
        let refused = |reason, field, offset, kind| {
            let error = DecodeError { structure: Self::TITLE, field, offset, kind };
            Err(PcfError { reason, parameter: None, error })
        };
        let value = |found| DecodeErrorKind::Value { found };
        if ![Type::COMMAND, Type::COMMAND_XR].contains(&self.message_type) {
            return refused(Reason::CCF_CFH_TYPE_ERROR, "Type", 0, value(self.message_type.0));
        }
        if self.msg_seq_number != 1 {
            let reason = Reason::CCF_CFH_MSG_SEQ_NUMBER_ERR;
            return refused(reason, "MsgSeqNumber", 16, value(self.msg_seq_number));
        }
        if self.control != Control::Last {
            return refused(Reason::CCF_CFH_CONTROL_ERROR, "Control", 20, value(self.control.value()));
        }
        Ok(())
    }
}
