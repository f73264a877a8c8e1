//! PCF commands and responses (IBM MQ reference, "Definitions of the Programmable Command Formats").
//!
//! A PCF message is parsed into the same [`Command`] as MQSC text, and its outcome is encoded as response
//! messages.
//!
//! Attribute ids come from the attribute table. A command's other parameters are defined in `family`
//! (commands for one kind of object) and `action` (all other commands). Required parameters must be first and
//! in the order that the reference gives. A parameter that does not belong to the command is an error.
//!
//! # Responses
//!
//! | Outcome | Messages |
//! |---|---|
//! | Success | One, without parameters |
//! | Objects found | One for each object, with its name, type and requested attributes. A names inquiry gets one with the list |
//! | Failure | One with the reason, plus MQIACF_PARAMETER_ID or MQIACF_SELECTOR if a parameter or attribute caused it; then [`Reason::CCF_COMMAND_FAILED`] |
//! | ESCAPE | The runmqsc output, with the command's completion code |
//!
//! Responses are numbered from 1, and the last one is flagged as last.

mod action;
mod arguments;
mod dump;
mod family;
mod inquire;
mod reason;
mod response;
mod value;

use mq_wire::pcf::{CommandId, Message, ParameterId, PcfError};
use mq_wire::{ByteOrder, Reason};

use self::arguments::Arguments;
pub use self::dump::{definition_from_response, inquiry};
pub use self::family::command_id;
use self::family::{CommandFamily, Operation};
use self::response::ResponseFormat;
pub use self::response::{Responses, parameters};
use crate::attributes::Attributes;
use crate::command::{Alter, Command, Define, Delete, Name};
use crate::kind::{Kinds, ObjectKind};
#[doc(hidden)]
pub use crate::released::pcf::*;
use crate::script::read_command;
use crate::verb::Verb;

/// An error in a PCF command, as reported in the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("reason {reason}{}", about.map(|(id, value)| format!(", {id} {value}")).unwrap_or_default())]
pub struct CommandError {
    /// An MQRCCF reason code, or an MQRC code where IBM MQ uses one.
    pub reason: Reason,
    /// The cause of the error: MQIACF_PARAMETER_ID with a parameter id, or MQIACF_SELECTOR with an attribute
    /// id.
    pub about: Option<(ParameterId, i32)>,
}

impl CommandError {
    const fn new(reason: Reason) -> Self {
        Self { reason, about: None }
    }

    fn parameter(reason: Reason, id: ParameterId) -> Self {
        Self { reason, about: Some((ParameterId::IACF_PARAMETER_ID, id.0)) }
    }
}

/// Parses a PCF message into a command and a builder for its responses. If the message is invalid, returns
/// the error responses to send.
pub fn read(message: &Message) -> Result<(Command, Responses), Vec<Message>> {
    let id = message.header.command;
    if id == CommandId::ESCAPE {
        return escape(message);
    }
    parse_command(message)
        .map_err(|command_error| Responses::new(id, ResponseFormat::Objects).reject(command_error))
}

/// Returns the error responses for bytes that are not a valid PCF message. They echo the command id if it can
/// be read.
pub fn reject_malformed(bytes: &[u8], order: ByteOrder, error: &PcfError) -> Vec<Message> {
    let number = bytes.get(12..16).and_then(|number| number.try_into().ok()).map(|number| match order {
        ByteOrder::Big => i32::from_be_bytes(number),
        ByteOrder::Little => i32::from_le_bytes(number),
    });
    let id = CommandId(number.unwrap_or_default());
    let command_error = match error.parameter {
        Some(parameter) => CommandError::parameter(error.reason(), parameter),
        None => CommandError::new(error.reason()),
    };
    Responses::new(id, ResponseFormat::Objects).reject(command_error)
}

fn parse_command(message: &Message) -> Result<(Command, Responses), CommandError> {
    let id = message.header.command;
    let mut arguments = Arguments::new(&message.parameters)?;
    let mut response_format = ResponseFormat::Objects;
    let command = match CommandFamily::for_command(id) {
        Some((family, Operation::Inquire)) => Command::Display(inquire::objects(family, &mut arguments)?),
        Some((family, Operation::Names(list))) => {
            response_format = ResponseFormat::names(family, list);
            Command::Display(inquire::names(family, &mut arguments)?)
        }
        Some((family, Operation::Create)) => define(family, false, &mut arguments)?,
        Some((family, Operation::Copy)) => define(family, true, &mut arguments)?,
        Some((family, Operation::Change)) => change(family, &mut arguments)?,
        Some((family, Operation::Delete)) => delete(family, &mut arguments)?,
        None => action::parse_command(id, &mut arguments)?,
    };
    arguments.finish()?;
    Ok((command, Responses::new(id, response_format)))
}

fn define(
    family: &CommandFamily,
    is_copy: bool,
    arguments: &mut Arguments<'_>,
) -> Result<Command, CommandError> {
    let (like, name) = if is_copy {
        let from = arguments.name(family.from, family.max_name_length())?;
        (Some(from), arguments.name(family.to, family.max_name_length())?)
    } else {
        (None, arguments.name(family.name, family.max_name_length())?)
    };
    let kind = family.required_kind(arguments)?;
    let replace = arguments.flag(ParameterId::IACF_REPLACE, Reason::CCF_REPLACE_VALUE_ERROR)?;
    let attributes = attributes(Verb::Define, kind, arguments)?;
    Ok(Command::Define(Define { kind, name, like, replace, attributes }))
}

fn change(family: &CommandFamily, arguments: &mut Arguments<'_>) -> Result<Command, CommandError> {
    let (mut kind, mut name) = (ObjectKind::QueueManager, Name::BLANK);
    if family.kinds != Kinds::QUEUE_MANAGER {
        name = arguments.name(family.name, family.max_name_length())?;
        kind = family.required_kind(arguments)?;
    }
    let force = arguments.flag(ParameterId::IACF_FORCE, Reason::CCF_FORCE_VALUE_ERROR)?;
    let attributes = attributes(Verb::Alter, kind, arguments)?;
    Ok(Command::Alter(Alter { kind, name, force, attributes }))
}

fn delete(family: &CommandFamily, arguments: &mut Arguments<'_>) -> Result<Command, CommandError> {
    let name = arguments.name(family.name, family.max_name_length())?;
    let mut kinds = family.kinds;
    let clients = Kinds::of(&[ObjectKind::ClientConnection]);
    if kinds == Kinds::CHANNELS {
        kinds = match arguments.int(ParameterId::IACH_CHANNEL_TABLE)? {
            None | Some(1) => kinds.without(clients),
            Some(2) => clients,
            Some(_) => {
                let table = ParameterId::IACH_CHANNEL_TABLE;
                return Err(CommandError::parameter(Reason::CCF_CHANNEL_TABLE_ERROR, table));
            }
        };
    }
    kinds = family.optional_kinds(arguments)?.unwrap_or(kinds);
    let purge = arguments.flag(ParameterId::IACF_PURGE, Reason::CCF_PURGE_VALUE_ERROR)?;
    let ignore_state = arguments.flag(ParameterId::IACF_IGNORE_STATE, Reason::CCF_PARM_VALUE_ERROR)?;
    let keep_authority = arguments.int(ParameterId::IACF_REMOVE_AUTHREC)? == Some(0);
    Ok(Command::Delete(Delete { kinds, name, purge, keep_authority, ignore_state }))
}

/// Parses all remaining parameters as attributes.
fn attributes(
    verb: Verb,
    kind: ObjectKind,
    arguments: &mut Arguments<'_>,
) -> Result<Attributes, CommandError> {
    arguments.rest().map(|parameter| value::attribute(verb, kind, parameter)).collect()
}

/// MQET_MQSC
const MQSC: i32 = 1;

/// Parses an ESCAPE command, which carries MQSC text.
fn escape(message: &Message) -> Result<(Command, Responses), Vec<Message>> {
    let read = || {
        let mut arguments = Arguments::new(&message.parameters)?;
        let kind = arguments.required_int(ParameterId::IACF_ESCAPE_TYPE)?;
        if kind != MQSC {
            return Err(CommandError::parameter(
                Reason::CCF_ESCAPE_TYPE_ERROR,
                ParameterId::IACF_ESCAPE_TYPE,
            ));
        }
        let text = arguments::as_text(arguments.required(ParameterId::CACF_ESCAPE_TEXT)?)?;
        arguments.finish()?;
        Ok(text)
    };
    let text = read().map_err(|command_error| {
        Responses::new(CommandId::ESCAPE, ResponseFormat::Objects).reject(command_error)
    })?;
    match read_command(text) {
        Ok(command) => {
            let responses = Responses::new(command_id(&command), ResponseFormat::text());
            Ok((command, responses))
        }
        Err(errors) => {
            let lines = errors.iter().map(|error| {
                let (amq, position) = (error.mistake.amq(), error.place);
                format!(
                    "{}: {}\nline {}, column {}: {}\n",
                    amq.with_letter(),
                    amq.text(),
                    position.line,
                    position.column,
                    error.mistake
                )
            });
            Err(Responses::new(CommandId::ESCAPE, ResponseFormat::text()).reject_with_text(lines.collect()))
        }
    }
}
