//! Builds the responses to a PCF command.
//!
//! Objects may be supplied in several batches, so each message is held back until it is known whether it is
//! the last.

use mq_wire::pcf::{CommandId, Control, Header, Message, Parameter, ParameterId};
use mq_wire::{CompCode, Reason};

use super::family::{CommandFamily, NO_ID, name_id};
use super::inquire::{CURRENT_CHANNEL, SAVED_CHANNEL};
use super::{CommandError, reason, value};
use crate::kind::ObjectKind;
use crate::outcome::{DisplayedObject, Outcome, Refusal};
use crate::print::{print_object, print_outcome};
use crate::table::row;
use crate::value::Value;
use crate::words::Attribute;

/// The text size in bytes at which an ESCAPE response is split into another message.
const TEXT_BYTES: usize = 16 * 1024;
/// The maximum number of names in one response. A list of this size fits in a message of the default maximum
/// length.
const NAMES_MAX: usize = 50_000;

/// Builds the sequence of response messages for one command.
#[derive(Debug, Clone)]
pub struct Responses {
    command: CommandId,
    format: ResponseFormat,
    /// The sequence number of the most recent message.
    number: i32,
    pending_message: Option<Message>,
}

/// The format of a command's responses.
#[derive(Debug, Clone)]
pub(super) enum ResponseFormat {
    /// One message for each object.
    Objects,
    /// Lists of names, with a parallel list of types for queues and channels.
    Names { list: ParameterId, types: Option<ParameterId>, names: Vec<String>, numbers: Vec<i32> },
    /// The text that runmqsc prints.
    Text { text: String },
}

impl ResponseFormat {
    pub(super) fn names(family: &CommandFamily, list: ParameterId) -> Self {
        let types = match family.name {
            ParameterId::CA_Q_NAME => Some(ParameterId::IACF_Q_TYPES),
            ParameterId::CACH_CHANNEL_NAME => Some(ParameterId::IACH_CHANNEL_TYPES),
            _ => None,
        };
        Self::Names { list, types, names: Vec::new(), numbers: Vec::new() }
    }

    pub(super) fn text() -> Self {
        Self::Text { text: String::new() }
    }
}

impl Responses {
    pub(super) fn new(command: CommandId, format: ResponseFormat) -> Self {
        Self { command, format, number: 0, pending_message: None }
    }

    /// Appends a remark to the runmqsc text. Other response formats cannot carry remarks and ignore it.
    pub fn remark(&mut self, remark: &str) {
        if let ResponseFormat::Text { text } = &mut self.format {
            text.push_str(remark);
        }
    }

    /// Adds a batch of objects for a DISPLAY that is not finished yet, and returns the messages that are
    /// ready to send.
    pub fn push_objects(&mut self, objects: &[DisplayedObject]) -> Vec<Message> {
        let mut out = Vec::new();
        for object in objects {
            match &mut self.format {
                ResponseFormat::Objects => {
                    let parameters = parameters(object);
                    self.emit(CompCode::OK, Reason::NONE, parameters, &mut out);
                }
                ResponseFormat::Names { names, numbers, .. } => {
                    let length = if object.kind.is_channel() { 20 } else { 48 };
                    names.push(format!("{:length$}", object.name.to_string()));
                    numbers.push(object.kind.type_number().unwrap_or_default());
                    if names.len() == NAMES_MAX {
                        self.emit_names(&mut out);
                    }
                }
                ResponseFormat::Text { text } => {
                    text.push_str(&print_object(object));
                    if text.len() >= TEXT_BYTES {
                        self.emit_text(CompCode::OK, Reason::NONE, &mut out);
                    }
                }
            }
        }
        out
    }

    /// Returns the final responses for the command's outcome.
    ///
    /// After [`Responses::push_objects`], the outcome is [`Refusal::NoneFound`] if there were no further
    /// objects. That is an error only if no objects were found earlier.
    pub fn finish(mut self, outcome: &Outcome) -> Vec<Message> {
        let mut out = Vec::new();
        match outcome {
            Outcome::Displayed(objects) => out = self.push_objects(objects),
            Outcome::Done { .. } => match &mut self.format {
                ResponseFormat::Text { text } => text.insert_str(0, &print_outcome(outcome)),
                _ => self.emit(CompCode::OK, Reason::NONE, Vec::new(), &mut out),
            },
            Outcome::Failed(Refusal::NoneFound { .. }) if self.has_output() => {}
            Outcome::Failed(refusal) => {
                let error = reason::refusal_to_error(refusal);
                let ResponseFormat::Text { text } = &mut self.format else { return self.reject(error) };
                *text = print_outcome(outcome);
                self.emit_text(CompCode::FAILED, error.reason, &mut out);
                return self.flush_last(out);
            }
        }
        match self.format {
            ResponseFormat::Names { .. } => self.emit_names(&mut out),
            ResponseFormat::Text { .. } => self.emit_text(CompCode::OK, Reason::NONE, &mut out),
            ResponseFormat::Objects => {}
        }
        self.flush_last(out)
    }

    /// Returns the error responses for an invalid command.
    pub fn reject(mut self, error: CommandError) -> Vec<Message> {
        let mut out = Vec::new();
        let about = error.about.map(|(id, value)| Parameter::int(id, value)).into_iter().collect();
        self.emit(CompCode::FAILED, error.reason, about, &mut out);
        self.emit(CompCode::FAILED, Reason::CCF_COMMAND_FAILED, Vec::new(), &mut out);
        self.flush_last(out)
    }

    /// Returns the response for ESCAPE text that is not a valid MQSC command.
    pub(super) fn reject_with_text(mut self, error_text: String) -> Vec<Message> {
        let mut out = Vec::new();
        self.format = ResponseFormat::Text { text: error_text };
        self.emit_text(CompCode::FAILED, Reason::CCF_COMMAND_FAILED, &mut out);
        self.flush_last(out)
    }

    /// Returns `true` if there is already a result to report. A name list counts even if it is empty.
    fn has_output(&self) -> bool {
        match &self.format {
            ResponseFormat::Objects => self.number > 0,
            ResponseFormat::Names { .. } => true,
            ResponseFormat::Text { text } => self.number > 0 || !text.is_empty(),
        }
    }

    fn emit_names(&mut self, out: &mut Vec<Message>) {
        let ResponseFormat::Names { list, types, names, numbers } = &mut self.format else { return };
        // Send an empty list only if it is the sole response.
        if names.is_empty() && self.number > 0 {
            return;
        }
        let (names, numbers) = (std::mem::take(names), std::mem::take(numbers));
        let mut parameters = vec![Parameter::texts(*list, names)];
        parameters.extend(types.map(|types| Parameter::ints(types, numbers)));
        self.emit(CompCode::OK, Reason::NONE, parameters, out);
    }

    fn emit_text(&mut self, comp_code: CompCode, reason: Reason, out: &mut Vec<Message>) {
        let ResponseFormat::Text { text } = &mut self.format else { return };
        if text.is_empty() && self.number > 0 {
            return;
        }
        let parameters = vec![
            Parameter::int(ParameterId::IACF_ESCAPE_TYPE, super::MQSC),
            Parameter::text(ParameterId::CACF_ESCAPE_TEXT, std::mem::take(text)),
        ];
        self.emit(comp_code, reason, parameters, out);
    }

    /// Holds back a new message and moves the previous one, which cannot be the last, to `out`.
    fn emit(
        &mut self,
        comp_code: CompCode,
        reason: Reason,
        parameters: Vec<Parameter>,
        out: &mut Vec<Message>,
    ) {
        self.number += 1;
        let header = Header {
            msg_seq_number: self.number,
            control: Control::NotLast,
            ..Header::response(self.command, comp_code, reason)
        };
        out.extend(self.pending_message.replace(Message { header, parameters }));
    }

    fn flush_last(self, mut out: Vec<Message>) -> Vec<Message> {
        out.extend(self.pending_message.map(|mut last| {
            last.header.control = Control::Last;
            last
        }));
        out
    }
}

/// Returns the PCF parameters for an object: its name, its type, and the attributes that have a PCF id.
pub fn parameters(object: &DisplayedObject) -> Vec<Parameter> {
    let kind = object.kind;
    let (name, length) = (name_id(kind), if kind.is_channel() { 20 } else { 48 });
    let mut parameters = Vec::with_capacity(2 + object.attributes.len());
    if name == ParameterId::BACF_CONNECTION_ID {
        let external = object.attributes.iter().find(|(attribute, _)| *attribute == Attribute::EXTCONN);
        let external = if let Some((_, Value::Text(text))) = external { text.as_str() } else { "" };
        parameters.push(Parameter::bytes(name, value::decode_hex(&format!("{external}{}", object.name))));
    } else {
        parameters.push(value::padded_text(name, &object.name.to_string(), length));
    }
    if let Some((id, number)) =
        CommandFamily::for_kind(kind).map(|family| family.kind.id).zip(kind.type_number())
        && id != NO_ID
    {
        parameters.push(Parameter::int(id, number));
    }
    if kind == ObjectKind::ChannelStatus {
        let is_saved = object.attributes.contains(&(Attribute::SAVED, Value::Flag(true)));
        let instance = if is_saved { SAVED_CHANNEL } else { CURRENT_CHANNEL };
        parameters.push(Parameter::int(ParameterId::IACH_CHANNEL_INSTANCE_TYPE, instance));
    }
    parameters.extend(
        object
            .attributes
            .iter()
            .filter_map(|(attribute, value)| value::parameter(row(kind, *attribute)?, value)),
    );
    parameters
}
