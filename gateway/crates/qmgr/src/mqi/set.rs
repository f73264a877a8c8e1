//! MQSET, which sets either all of the requested attributes or none. It has the same effects as ALTER.

use mq_wire::{OpenOptions, Reason};
use mqsc::{Attribute, Attributes, ObjectKind, row_by_selector};
use store::Batch;

use crate::manager::{QueueManager, Response, success_reply, written_position};
use crate::mqi::connection::Target;
use crate::mqi::inquire::{FIRST_CHARACTER_SELECTOR, SELECTORS_MAX};
use crate::mqi::verb::{ConnId, Effect, Now, SetRequest};

impl QueueManager {
    pub(crate) fn set(
        &mut self,
        now: Now,
        conn: ConnId,
        request: &SetRequest,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<Response, Reason> {
        let connection = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?;
        let handle = connection.handle(request.handle)?;
        if request.selectors.len() > SELECTORS_MAX {
            return Err(Reason::SELECTOR_LIMIT_EXCEEDED);
        }
        if !handle.options.contains(OpenOptions::SET) {
            return Err(Reason::NOT_OPEN_FOR_SET);
        }
        let Target::Queue(route) = &handle.target else { return Err(Reason::NOT_OPEN_FOR_SET) };
        route.check(&self.directory)?;
        let number = route.named_object;
        let object = self.directory.get(number).ok_or(Reason::OBJECT_CHANGED)?;
        let attributes = parse_attributes(object.definition.kind, request)?;
        if attributes.is_empty() {
            return Ok(Response::deferred(self.required_position(number), success_reply()));
        }
        self.check_space_for_definition()?;
        self.alter_queue(now, number, &attributes, batch, out);
        Ok(Response::deferred(written_position(batch), success_reply()))
    }
}

/// The attributes that MQSET can change, each with the reason code for an invalid value.
const SETTABLE: &[(Attribute, Reason)] = &[
    (Attribute::GET, Reason::INHIBIT_VALUE_ERROR),
    (Attribute::PUT, Reason::INHIBIT_VALUE_ERROR),
    (Attribute::DISTL, Reason::SELECTOR_ERROR),
    (Attribute::TRIGGER, Reason::TRIGGER_CONTROL_ERROR),
    (Attribute::TRIGTYPE, Reason::TRIGGER_TYPE_ERROR),
    (Attribute::TRIGMPRI, Reason::TRIGGER_MSG_PRIORITY_ERR),
    (Attribute::TRIGDPTH, Reason::TRIGGER_DEPTH_ERROR),
    (Attribute::TRIGDATA, Reason::CHAR_ATTR_LENGTH_ERROR),
];

/// Parses the attributes of an MQSET. Checks all selectors first (2067), then that each has a value (2021,
/// 2006), and then the values.
fn parse_attributes(kind: ObjectKind, request: &SetRequest) -> Result<Attributes, Reason> {
    let mut requested = Vec::with_capacity(request.selectors.len());
    let (mut int_count, mut char_length) = (0, 0);
    for selector in &request.selectors {
        let row = row_by_selector(kind, *selector).ok_or(Reason::SELECTOR_ERROR)?;
        let settable = SETTABLE.iter().find(|(attribute, _)| *attribute == row.attribute());
        let (_, refusal) = settable.ok_or(Reason::SELECTOR_ERROR)?;
        let length = (*selector >= FIRST_CHARACTER_SELECTOR)
            .then(|| row.default_value().and_then(|value| row.characters(&value)).map_or(0, |c| c.len()));
        int_count += usize::from(length.is_none());
        char_length += length.unwrap_or_default();
        requested.push((row, length, *refusal));
    }
    if request.integers.len() < int_count {
        return Err(Reason::INT_ATTR_COUNT_ERROR);
    }
    if request.characters.len() < char_length {
        return Err(Reason::CHAR_ATTR_LENGTH_ERROR);
    }
    let mut attributes = Attributes::new();
    let (mut integers, mut characters) = (request.integers.iter(), &request.characters[..]);
    for (row, length, refusal) in requested {
        let value = match length {
            None => row.value_from_number(*integers.next().ok_or(Reason::INT_ATTR_COUNT_ERROR)?),
            Some(length) => {
                let split = characters.split_at_checked(length);
                let (text, rest) = split.ok_or(Reason::CHAR_ATTR_LENGTH_ERROR)?;
                characters = rest;
                row.value_from_characters(text)
            }
        };
        attributes.set(row.attribute(), value.map_err(|_| refusal)?);
    }
    Ok(attributes)
}
