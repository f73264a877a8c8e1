//! The client side of a configuration dump: builds PCF inquiries and converts their responses to MQSC.

use mq_wire::pcf::{Header, Message, Parameter, ParameterId, ParameterValue};
use mq_wire::{Chars, QName};

use super::family::{CommandFamily, NO_ID};
use super::inquire::EVERY_OBJECT_TYPE;
use super::value;
use crate::table::row_by_selector;
use crate::{Attribute, Attributes, Keyword, Name, ObjectKind, Pattern, Verb, definition};

/// The options that inquire all authority records: MQAUTHOPT_ENTITY_EXPLICIT, MQAUTHOPT_NAME_ALL_MATCHING and
/// MQAUTHOPT_NAME_AS_WILDCARD.
const EVERY_RECORD: i32 = 0x01 | 0x20 | 0x40;

/// Builds the command that inquires all attributes of the matching objects.
pub fn inquiry(kind: ObjectKind, pattern: Pattern) -> Option<Message> {
    let family = CommandFamily::for_kind(kind)?;
    let mut parameters = Vec::new();
    if family.has_name() {
        parameters.push(Parameter::text(family.name, pattern.to_string()));
    }
    if kind == ObjectKind::AuthorityRecord {
        parameters.insert(0, Parameter::int(ParameterId::IACF_AUTH_OPTIONS, EVERY_RECORD));
        parameters.push(Parameter::int(ParameterId::IACF_OBJECT_TYPE, EVERY_OBJECT_TYPE));
    }
    if let Some(number) = kind.type_number().filter(|_| family.kind.id != NO_ID) {
        parameters.push(Parameter::int(family.kind.id, number));
    }
    Some(Message { header: Header::command(family.inquire), parameters })
}

/// Converts an inquiry response to the MQSC command that recreates the object. Returns `None` for a temporary
/// queue.
///
/// A value that has no known keyword is omitted, with a comment in the output.
pub fn definition_from_response(kind: ObjectKind, response: &Message) -> Option<String> {
    let ParameterValue::Text { text: name, .. } = response.value(CommandFamily::for_kind(kind)?.name)? else {
        return None;
    };
    let (mut attributes, mut text) = (Attributes::new(), String::new());
    for parameter in &response.parameters {
        let Some(row) = row_by_selector(kind, parameter.id.0) else { continue };
        match value::read(row, &parameter.value) {
            Ok(value) => attributes.set(row.attribute(), value),
            Err(_) if row.allows(Verb::Alter) || row.allows(Verb::Set) => {
                text += &format!("* {} is left out: its value is not known here\n", row.word());
            }
            Err(_) => {}
        }
    }
    let is_temporary = kind == ObjectKind::LocalQueue && attributes.is(Attribute::DEFTYPE, Keyword::TEMPDYN);
    (!is_temporary)
        .then(|| text + &definition(kind, Name::from(QName(Chars::truncated(name))), &attributes, true))
}
