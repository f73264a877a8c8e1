//! MQINQ, and the values of attributes, whether defined or supplied by the queue manager. `set` implements
//! MQSET.

use bytes::{BufMut, BytesMut};
use mq_wire::{CompCode, ObjectName, OpenOptions, QName, Reason, Selector};
use mqsc::{Attribute, Attributes, Keyword, ObjectKind, Value, row, row_by_selector};

use crate::clock::definition_date_time;
use crate::manager::{QueueManager, Response};
use crate::mqi::connection::Target;
use crate::mqi::verb::{ConnId, InquireResult, Reply};
use crate::object::{Definition, DefinitionType};
use crate::queue::{LocalQueue, position_to_await};

/// The first selector for character attributes (MQCA_FIRST). Integer selectors are lower.
pub(crate) const FIRST_CHARACTER_SELECTOR: i32 = 2001;
/// The maximum number of selectors in a call (2066).
pub(crate) const SELECTORS_MAX: usize = 256;
/// The value of an integer attribute that does not apply to the queue's type (MQIAV_NOT_APPLICABLE).
const NOT_APPLICABLE: i32 = -1;
/// The MQPL_UNIX platform code.
const PLATFORM_UNIX: i32 = 3;

impl QueueManager {
    pub(crate) fn inquire(
        &self,
        conn: ConnId,
        handle: i32,
        selectors: &[i32],
        int_count: u32,
        char_length: u32,
    ) -> Result<Response, Reason> {
        let connection = self.connections.get(&conn).ok_or(Reason::HCONN_ERROR)?;
        let handle = connection.handle(handle)?;
        if selectors.len() > SELECTORS_MAX {
            return Err(Reason::SELECTOR_LIMIT_EXCEEDED);
        }
        if !handle.options.contains(OpenOptions::INQUIRE) {
            return Err(Reason::NOT_OPEN_FOR_INQUIRE);
        }
        let ((definition, local), position) = match &handle.target {
            Target::QueueManager => {
                ((&self.qmgr_definition, None), position_to_await(self.qmgr_definition_position))
            }
            Target::Other(namespace, name) => {
                let definition =
                    self.other_definitions.get(&(*namespace, *name)).ok_or(Reason::OBJECT_CHANGED)?;
                ((definition, None), position_to_await(self.qmgr_definition_position))
            }
            Target::Queue(route) => {
                route.check(&self.directory)?;
                // An inquiry on an alias returns the alias's attributes, not its target's.
                let object = self.directory.get(route.named_object).ok_or(Reason::OBJECT_CHANGED)?;
                ((&object.definition, object.local.as_deref()), self.required_position(route.named_object))
            }
        };
        let (mut integers, mut characters) = (Vec::new(), BytesMut::new());
        // If several warnings apply, the first in this order is returned.
        let (mut for_other_type, mut too_few, mut too_short) = (false, false, false);
        for selector in selectors {
            let value = match self.selector_value(definition, local, *selector)? {
                SelectorValue::NotApplicable(length) => {
                    for_other_type = true;
                    match length {
                        None => SelectorValue::Integer(NOT_APPLICABLE),
                        Some(length) => SelectorValue::Characters(vec![b'*'; length]),
                    }
                }
                value => value,
            };
            match value {
                SelectorValue::Integer(value) if integers.len() < int_count as usize => integers.push(value),
                // Values that do not fit are omitted. A character attribute is omitted whole, along with all
                // later ones.
                SelectorValue::Characters(value)
                    if !too_short && characters.len() + value.len() <= char_length as usize =>
                {
                    characters.put_slice(&value);
                }
                SelectorValue::Integer(_) => too_few = true,
                SelectorValue::Characters(_) | SelectorValue::NotApplicable(_) => too_short = true,
            }
        }
        let (cc, reason) = match (for_other_type, too_few, too_short) {
            (true, _, _) => (CompCode::WARNING, Reason::SELECTOR_NOT_FOR_TYPE),
            (_, true, _) => (CompCode::WARNING, Reason::INT_ATTR_COUNT_TOO_SMALL),
            (_, _, true) => (CompCode::WARNING, Reason::CHAR_ATTRS_TOO_SHORT),
            _ => (CompCode::OK, Reason::NONE),
        };
        let inquired = InquireResult { cc, reason, integers, characters: characters.freeze() };
        Ok(Response::deferred(position, Reply::Inquired(Box::new(inquired))))
    }

    fn selector_value(
        &self,
        definition: &Definition,
        local: Option<&LocalQueue>,
        selector: i32,
    ) -> Result<SelectorValue, Reason> {
        let kind = definition.kind;
        let name = || SelectorValue::Characters(definition.name.object().0.as_bytes().to_vec());
        match (Selector(selector), kind) {
            (Selector::CA_Q_MGR_NAME, ObjectKind::QueueManager) => {
                return Ok(SelectorValue::Characters(self.settings.name.0.as_bytes().to_vec()));
            }
            // MQ Advanced is not licensed.
            (Selector::IA_ADVANCED_CAPABILITY, ObjectKind::QueueManager) => {
                return Ok(SelectorValue::Integer(0));
            }
            (Selector::CA_Q_NAME, kind) if kind.is_queue() => return Ok(name()),
            (Selector::CA_PROCESS_NAME, ObjectKind::Process)
            | (Selector::CA_NAMELIST_NAME, ObjectKind::Namelist) => return Ok(name()),
            (Selector::IA_Q_TYPE, kind) if kind.is_queue() => {
                return Ok(SelectorValue::Integer(kind.type_number().unwrap_or_default()));
            }
            _ => {}
        }
        if let Some(row) = row_by_selector(kind, selector) {
            let value =
                self.attribute_value(definition, local, row.attribute()).ok_or(Reason::SELECTOR_ERROR)?;
            // Concatenate all names, 48 characters each. NAMCOUNT gives their number.
            if let Value::List(names) = &value {
                let names = names.iter().filter_map(|name| {
                    if let Value::Name(name) = name { Some(name.0.as_bytes()) } else { None }
                });
                return Ok(SelectorValue::Characters(names.flatten().copied().collect()));
            }
            if let Some(mut characters) = row.characters(&value) {
                // The queue manager's character set may have characters that ISO 8859-1 lacks.
                if let Value::Text(text) = &value
                    && text.chars().any(|character| u8::try_from(character).is_err())
                {
                    characters = mq_wire::text_field(text, characters.len(), self.ccsid());
                }
                return Ok(SelectorValue::Characters(characters));
            }
            return row.number(&value).map(SelectorValue::Integer).ok_or(Reason::SELECTOR_ERROR);
        }
        // If another type of queue has the attribute, the result is only a warning (2068).
        let others = ObjectKind::ALL.iter().filter(|other| kind.is_queue() && other.is_queue());
        let row =
            others.filter_map(|other| row_by_selector(*other, selector).map(|row| (*other, row))).next();
        let (other, row) = row.ok_or(Reason::SELECTOR_ERROR)?;
        if selector < FIRST_CHARACTER_SELECTOR {
            return Ok(SelectorValue::NotApplicable(None));
        }
        let value = Attributes::defaults(other).get(row.attribute()).cloned();
        let length = value
            .and_then(|value| row.characters(&value))
            .map_or(ObjectName::BLANK.0.as_bytes().len(), |c| c.len());
        Ok(SelectorValue::NotApplicable(Some(length)))
    }

    /// Returns the value of an attribute, for MQINQ and DISPLAY.
    pub(crate) fn attribute_value(
        &self,
        definition: &Definition,
        local: Option<&LocalQueue>,
        attribute: Attribute,
    ) -> Option<Value> {
        // Return the effective CHCKCLNT instead of the defined one.
        if attribute == Attribute::CHCKCLNT && self.are_credentials_required(self.settings.exposed) {
            return definition.attributes.get(attribute).map(|_| Value::Keyword(Keyword::REQUIRED));
        }
        if let Some(value) = definition.attributes.get(attribute) {
            return Some(value.clone());
        }
        let count = |number: u64| Value::Int(i32::try_from(number).unwrap_or(i32::MAX));
        let level = self.settings.command_level;
        Some(match attribute {
            Attribute::CRDATE => Value::Text(definition_date_time(definition.created_ms).0),
            Attribute::CRTIME => Value::Text(definition_date_time(definition.created_ms).1),
            Attribute::ALTDATE => Value::Text(definition_date_time(definition.altered_ms).0),
            Attribute::ALTTIME => Value::Text(definition_date_time(definition.altered_ms).1),
            Attribute::CURDEPTH => count(local?.depth()),
            Attribute::IPPROCS => count(local?.open_input.into()),
            Attribute::OPPROCS => count(local?.open_output.into()),
            Attribute::DEFTYPE => Value::Keyword(match definition.dynamic {
                DefinitionType::Predefined => Keyword::PREDEFINED,
                DefinitionType::Permanent => Keyword::PERMDYN,
                DefinitionType::Temporary => Keyword::TEMPDYN,
            }),
            Attribute::NAMCOUNT => {
                count(definition.attributes.list(Attribute::NAMES).unwrap_or_default().len() as u64)
            }
            Attribute::RESETSEQ => count(self.pending_reset(definition.name, definition.kind).into()),
            Attribute::CMDLEVEL => Value::Int(level),
            Attribute::VERSION => {
                Value::Text(format!("{:02}{:02}{:02}00", level / 100, level / 10 % 10, level % 10))
            }
            Attribute::PLATFORM => Value::Int(PLATFORM_UNIX),
            Attribute::MAXPRTY => Value::Int(9),
            Attribute::SYNCPT => Value::Flag(true),
            Attribute::DISTL => Value::Keyword(Keyword::NO),
            Attribute::QMID => Value::Text(self.settings.id.text()),
            Attribute::COMMANDQ => Value::Name(QName::new(COMMAND_QUEUE).ok()?.into()),
            _ => return row(definition.kind, attribute)?.default_value(),
        })
    }
}

/// The name of the command queue, which the COMMANDQ attribute reports.
pub(crate) const COMMAND_QUEUE: &str = "SYSTEM.ADMIN.COMMAND.QUEUE";

enum SelectorValue {
    Integer(i32),
    Characters(Vec<u8>),
    /// The attribute does not apply to this type of queue. Holds the length if it is a character attribute.
    NotApplicable(Option<usize>),
}
