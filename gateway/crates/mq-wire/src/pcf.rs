//! Programmable command formats: commands, their answers, events, statistics and accounting as messages
//! (the IBM MQ reference, "Structures for commands and responses"). What a command means, and which
//! parameters it takes, is for the command server to say.
//!
//! A message is one header and the parameters that it counts. Each parameter is a structure of its own type with its
//! length in front; a group is followed by the parameters that it counts, which may be groups again:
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
//! | 5    | StrucLength | Parameter | Count | so many integers |
//! +------+-------------+-----------+-------+------------------+
//! ```
//!
//! All integers are in the byte order of the message, which comes in the [`Coding`] with its character set: both are what
//! the MQMD (or the header before) says. A string has a character set of its own, or [`Ccsid::DEFAULT`]: that of the
//! message. Text is a [`String`] here, without the blanks and zeros at its end; it is written as it is, so that what has
//! to have a fixed length is padded by whoever writes it.
//!
//! Lengths and counts are believed only as far as bytes are there: reading takes time and memory in proportion to the
//! bytes, whatever they say, and groups may be [`NESTING_MAX`] deep. An error has the reason with which a command server
//! answers, see [`PcfError`].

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

/// How many groups may stand in each other when a message is read. MQ's own messages have four (an activity, its
/// operation, the message, its descriptor).
pub const NESTING_MAX: usize = 16;

/// A message: the data of an MQMD with Format MQADMIN, MQEVENT or MQPCF.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The header. Its ParameterCount is the number of `parameters`, and is not said twice.
    pub header: Header,
    /// The parameters, in order; members of groups are in their groups.
    pub parameters: Vec<Parameter>,
}

impl Message {
    /// Reads a message of any type.
    pub fn decode(coding: Coding, bytes: &[u8]) -> Result<Self, PcfError> {
        Self::decode_if(coding, bytes, |_| Ok(()))
    }

    /// Reads a message as a command server does, which refuses what is no command before it looks at parameters: another
    /// type ([`Reason::CCF_CFH_TYPE_ERROR`]), and a command that is not in one message, number 1 and the last
    /// ([`Reason::CCF_CFH_MSG_SEQ_NUMBER_ERR`], [`Reason::CCF_CFH_CONTROL_ERROR`]).
    pub fn decode_command(coding: Coding, bytes: &[u8]) -> Result<Self, PcfError> {
        Self::decode_if(coding, bytes, Header::check_command)
    }

    fn decode_if(
        coding: Coding,
        bytes: &[u8],
        check: fn(&Header) -> Result<(), PcfError>,
    ) -> Result<Self, PcfError> {
        let mut decoder = Decoder::new(coding, bytes);
        let (header, count) = decoder.header()?;
        check(&header)?;
        let parameters = decoder.parameters(count)?;
        decoder.end()?;
        Ok(Self { header, parameters })
    }

    /// The message as bytes. A character that its character set has not got becomes the substitution character; text in a
    /// set that is not known here goes to that of the message, or to UTF-8 if that is not known either.
    pub fn encode(&self, coding: Coding) -> Bytes {
        let mut encoder = Encoder::new(coding);
        encoder.header(&self.header, self.parameters.len());
        encoder.parameters(&self.parameters);
        encoder.finish()
    }

    /// The first parameter with this id; not one inside a group.
    pub fn value(&self, id: impl Into<ParameterId>) -> Option<&ParameterValue> {
        let id = id.into();
        self.parameters.iter().find(|parameter| parameter.id == id).map(|parameter| &parameter.value)
    }
}
