//! Programmable command formats (PCF), the message format for commands, responses, events, statistics and
//! accounting. See "Structures for commands and responses" in the IBM MQ reference. The command server
//! defines what each command means and which parameters it takes.
//!
//! A message is a header followed by `ParameterCount` parameters. Each parameter is a structure that starts
//! with its type and length. A group is followed by its members, which may themselves be groups:
//!
//! ```text
//!  MQCFH, 36 bytes: ParameterCount 3
//! +------+-------------+---------+---------+--------------+---------+----------+--------+----------------+
//! | Type | StrucLength | Version | Command | MsgSeqNumber | Control | CompCode | Reason | ParameterCount |
//! +------+-------------+---------+---------+--------------+---------+----------+--------+----------------+
//!  MQCFST                                        (1st)
//! +------+-------------+-----------+----------------+--------------+---------------------------+
//! | 4    | StrucLength | Parameter | CodedCharSetId | StringLength | string, zeros to 4 bytes  |
//! +------+-------------+-----------+----------------+--------------+---------------------------+
//!  MQCFGR, 16 bytes: ParameterCount 1            (2nd)
//! +------+-------------+-----------+----------------+
//! | 20   | StrucLength | Parameter | ParameterCount |
//! +------+-------------+-----------+----------------+
//!    MQCFIN, 16 bytes                            (in the 2nd)
//! +------+-------------+-----------+-------+
//! | 3    | StrucLength | Parameter | Value |
//! +------+-------------+-----------+-------+
//!  MQCFIL                                        (3rd)
//! +------+-------------+-----------+-------+------------------+
//! | 5    | StrucLength | Parameter | Count | Count integers   |
//! +------+-------------+-----------+-------+------------------+
//! ```
//!
//! The [`Coding`] gives the message's byte order and character set, as declared by the MQMD or the preceding
//! header. A string either specifies its own character set, or uses the message's with [`Ccsid::DEFAULT`].
//! Text is decoded to a [`String`] without trailing blanks and zeros. It is encoded unchanged, so the caller
//! must pad fixed-length values.
//!
//! Lengths and counts in the input are not trusted. Decoding takes time and memory proportional to the input
//! size, and groups may be nested at most [`NESTING_MAX`] deep. A [`PcfError`] carries the reason code that a
//! command server returns.

mod command_id;
mod decode;
mod encode;
mod error;
mod header;
mod kind;
mod parameter;
mod parameter_id;

#[cfg(test)]
mod tests;

use bytes::Bytes;

pub use self::command_id::CommandId;
pub use self::error::PcfError;
pub use self::header::{Control, Header};
pub use self::kind::Type;
pub use self::parameter::{Operator, Parameter, ParameterValue};
pub use self::parameter_id::ParameterId;

use self::decode::Decoder;
use self::encode::Encoder;
use crate::Coding;
#[cfg(doc)]
use crate::{Ccsid, Reason};

/// The maximum nesting depth of groups in a decoded message. MQ's own messages use four levels (activity,
/// operation, message and descriptor).
pub const NESTING_MAX: usize = 16;

/// A PCF message: the data of a message with the format MQADMIN, MQEVENT or MQPCF.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The header. Its ParameterCount is not stored, because it is the length of `parameters`.
    pub header: Header,
    /// The top-level parameters, in order. Each group contains its members.
    pub parameters: Vec<Parameter>,
}

impl Message {
    /// Decodes a message of any type.
    pub fn decode(coding: Coding, bytes: &[u8]) -> Result<Self, PcfError> {
        Self::decode_with_check(coding, bytes, |_| Ok(()))
    }

    /// Decodes a command, validating the header before the parameters as a command server does.
    ///
    /// Rejects other message types ([`Reason::CCF_CFH_TYPE_ERROR`]). A command must also be a single message,
    /// so its sequence number must be 1 ([`Reason::CCF_CFH_MSG_SEQ_NUMBER_ERR`]) and it must be marked as
    /// last ([`Reason::CCF_CFH_CONTROL_ERROR`]).
    pub fn decode_command(coding: Coding, bytes: &[u8]) -> Result<Self, PcfError> {
        Self::decode_with_check(coding, bytes, Header::check_command)
    }

    fn decode_with_check(
        coding: Coding,
        bytes: &[u8],
        check: fn(&Header) -> Result<(), PcfError>,
    ) -> Result<Self, PcfError> {
        let mut decoder = Decoder::new(coding, bytes);
        let (header, count) = decoder.header()?;
        check(&header)?;
        let parameters = decoder.parameters(count)?;
        decoder.expect_end()?;
        Ok(Self { header, parameters })
    }

    /// Encodes the message. Unmappable characters become the substitution character. Text with an unsupported
    /// character set is written in the message's character set, or in UTF-8 if that is also unsupported.
    pub fn encode(&self, coding: Coding) -> Bytes {
        let mut encoder = Encoder::new(coding);
        encoder.header(&self.header, self.parameters.len());
        encoder.parameters(&self.parameters);
        encoder.finish()
    }

    /// Returns the value of the first top-level parameter with this id. Groups are not searched.
    pub fn value(&self, id: impl Into<ParameterId>) -> Option<&ParameterValue> {
        let id = id.into();
        self.parameters.iter().find(|parameter| parameter.id == id).map(|parameter| &parameter.value)
    }
}
