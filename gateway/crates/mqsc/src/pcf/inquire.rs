//! Converts PCF inquiries to DISPLAY commands, including their object selection, attribute list and filter.

use mq_wire::pcf::{Parameter, ParameterId, ParameterValue};
use mq_wire::{NameError, Reason};

use super::CommandError;
use super::arguments::{
    Arguments, as_text, is_filter, name_error, structure_type_error, unknown_parameter_reason,
};
use super::family::{CommandFamily, NO_ID};
use super::value;
use crate::command::{AttributeSelection, Display, Pattern};
use crate::filter::{Filter, Operand, Operator, Subject};
use crate::kind::{Kinds, ObjectKind};
use crate::table::{ValueType, group, row_by_selector};
use crate::value::Value;
use crate::words::Attribute;

/// Parameters that are accepted and ignored, because they request unsupported MQ features or data that is
/// always returned.
const IGNORED_PARAMETERS: &[ParameterId] = &[
    ParameterId::IACF_CLUSTER_INFO,
    ParameterId::IACF_OPEN_TYPE,
    ParameterId::IACH_MATCH,
    ParameterId::CACF_SERVICE_COMPONENT,
];

/// MQOT_ALL
pub(super) const EVERY_OBJECT_TYPE: i32 = 1001;

/// MQOT_CURRENT_CHANNEL and MQOT_SAVED_CHANNEL
pub(super) const CURRENT_CHANNEL: i32 = 1011;
pub(super) const SAVED_CHANNEL: i32 = 1012;

/// Parses an inquiry for objects. All attributes are returned unless the command lists some.
pub(super) fn objects(
    family: &CommandFamily,
    arguments: &mut Arguments<'_>,
) -> Result<Display, CommandError> {
    let mut display = Display::new(family.kinds, Pattern::ALL, AttributeSelection::All);
    let is_authority = family.kinds.contains(ObjectKind::AuthorityRecord);
    if is_authority {
        arguments.required(ParameterId::IACF_AUTH_OPTIONS)?;
    }
    if family.name == ParameterId::BACF_CONNECTION_ID {
        parse_connection_id(&mut display, arguments)?;
    } else if family.kinds.contains(ObjectKind::EntityAuthority) {
        parse_entity(&mut display, arguments)?;
    } else if family.has_name() {
        display.pattern = pattern(family, arguments)?;
    }
    if is_authority {
        let id = ParameterId::IACF_OBJECT_TYPE;
        let number = arguments.required_int(id)?;
        if number != EVERY_OBJECT_TYPE {
            add_selection(&mut display, &Parameter::int(id, number))?;
        }
    }
    display.kinds = match family.optional_kinds(arguments)? {
        Some(kinds) => kinds,
        // A status inquiry defaults to queues or connections rather than their handles.
        None if family.kinds.iter().all(|kind| kind.namespace() == crate::kind::Namespace::Status) => {
            family.kinds.iter().next().map_or(family.kinds, |kind| Kinds::of(&[kind]))
        }
        None if family.kinds == Kinds::CHANNELS => {
            family.kinds.without(Kinds::of(&[ObjectKind::ClientConnection]))
        }
        None => family.kinds,
    };
    if family.kinds.contains(ObjectKind::ChannelStatus)
        && arguments.int(ParameterId::IACH_CHANNEL_INSTANCE_TYPE)? == Some(SAVED_CHANNEL)
    {
        display.select.push((Attribute::SAVED, Value::Flag(true)));
    }
    if let Some(listed) = arguments.optional(family.attributes) {
        display.show = parse_attribute_list(family, listed)?;
    }
    for parameter in arguments.rest() {
        if is_filter(parameter) {
            display.filter = Some(filter(family, parameter)?);
        } else if !IGNORED_PARAMETERS.contains(&parameter.id) {
            add_selection(&mut display, parameter)?;
        }
    }
    Ok(display)
}

/// Parses an inquiry for object names.
pub(super) fn names(family: &CommandFamily, arguments: &mut Arguments<'_>) -> Result<Display, CommandError> {
    let pattern = pattern(family, arguments)?;
    let clients = Kinds::of(&[ObjectKind::ClientConnection]);
    let kinds = family.optional_kinds(arguments)?.unwrap_or(family.kinds.without(clients));
    Ok(Display::new(kinds, pattern, AttributeSelection::Identity))
}

/// Takes the object name, which may be generic.
fn pattern(family: &CommandFamily, arguments: &mut Arguments<'_>) -> Result<Pattern, CommandError> {
    let parameter = arguments.required(family.name)?;
    let ParameterValue::Text { text, .. } = &parameter.value else {
        return Err(structure_type_error(family.name));
    };
    // Profile names may contain wildcards themselves.
    let is_profile =
        family.kinds == Kinds::CHANNEL_AUTHS || family.name == ParameterId::CACF_AUTH_PROFILE_NAME;
    let read = if is_profile {
        Ok(Pattern::from_profile(text))
    } else {
        Pattern::new(text, family.max_name_length())
    };
    read.map_err(|error| match error {
        // A blank object name is invalid. Profiles skip this validation and may be blank, as the queue
        // manager's profile is.
        NameError::Blank => CommandError::parameter(Reason::CCF_OBJECT_NAME_ERROR, family.name),
        error => name_error(family.name, family.max_name_length(), &error),
    })
}

/// Parses the principal or group and the object of an entity authority inquiry.
///
/// The options are ignored. The response is always the effective authority from all profiles and groups
/// combined.
fn parse_entity(display: &mut Display, arguments: &mut Arguments<'_>) -> Result<(), CommandError> {
    // The options, entity and object type parameters are required, but clients send them in different orders.
    let mut require =
        |id| arguments.optional(id).ok_or(CommandError::parameter(Reason::CCF_PARM_MISSING, id));
    require(ParameterId::IACF_AUTH_OPTIONS)?;
    let name = Value::Text(as_text(require(ParameterId::CACF_ENTITY_NAME)?)?.to_owned());
    // MQZAET_PRINCIPAL and MQZAET_GROUP
    let entity_attribute = match require(ParameterId::IACF_ENTITY_TYPE)?.value {
        ParameterValue::Int(1) => Attribute::PRINCIPAL,
        ParameterValue::Int(2) => Attribute::GROUP,
        _ => {
            return Err(CommandError::parameter(Reason::CCF_PARM_VALUE_ERROR, ParameterId::IACF_ENTITY_TYPE));
        }
    };
    display.select.push((entity_attribute, Value::List(vec![name])));
    add_selection(display, require(ParameterId::IACF_OBJECT_TYPE)?)?;
    if let Some(object) = arguments.text(ParameterId::CACF_OBJECT_NAME)? {
        display.pattern = Pattern::from_profile(object);
    }
    Ok(())
}

/// The length in bytes of the connection id prefix (EXTCONN), which is the same for all connections of a
/// queue manager.
const EXTCONN_LENGTH: usize = 16;

/// Parses a connection id or a generic prefix of one. An empty prefix matches every connection.
fn parse_connection_id(display: &mut Display, arguments: &mut Arguments<'_>) -> Result<(), CommandError> {
    let generic = arguments.optional(ParameterId::BACF_GENERIC_CONNECTION_ID);
    let parameter = match generic {
        Some(generic) => generic,
        None => arguments.required(ParameterId::BACF_CONNECTION_ID)?,
    };
    let ParameterValue::Bytes(bytes) = &parameter.value else {
        return Err(structure_type_error(parameter.id));
    };
    let (external, local_part) = bytes.split_at(bytes.len().min(EXTCONN_LENGTH));
    let error_for = || CommandError::parameter(Reason::CCF_CONNECTION_ID_ERROR, parameter.id);
    let local_part = hex::encode_upper(local_part);
    display.pattern = match (generic, local_part.as_str()) {
        (None, "") => return Err(error_for()),
        (Some(_), "") => Pattern::ALL,
        (None, local_part) => Pattern::new(local_part, 48).map_err(|_| error_for())?,
        (Some(_), local_part) => Pattern::new(&format!("{local_part}*"), 48).map_err(|_| error_for())?,
    };
    if external.len() == EXTCONN_LENGTH {
        display.select.push((Attribute::EXTCONN, Value::Text(hex::encode_upper(external))));
    } else if !external.is_empty() {
        let operand = Operand::Text(format!("{}*", hex::encode_upper(external)));
        let subject = Subject::Attribute(Attribute::EXTCONN);
        display.filter = Some(Filter { subject, operator: Operator::Like, operand });
    }
    Ok(())
}

/// Parses the list of requested attributes. Name and type are always returned.
fn parse_attribute_list(
    family: &CommandFamily,
    listed: &Parameter,
) -> Result<AttributeSelection, CommandError> {
    let ids = match &listed.value {
        ParameterValue::IntList(ids) => ids.as_slice(),
        ParameterValue::Int(id) => std::slice::from_ref(id),
        _ => return Err(structure_type_error(listed.id)),
    };
    let mut attributes = Vec::new();
    for id in ids {
        match ParameterId(*id) {
            ParameterId::IACF_ALL => return Ok(AttributeSelection::All),
            id if id == family.name || (id == family.kind.id && id != NO_ID) => continue,
            ParameterId::IACF_Q_MGR_EVENT if family.kinds == Kinds::QUEUE_MANAGER => {
                attributes.extend(group(ObjectKind::QueueManager, "EVENT").unwrap_or_default());
                continue;
            }
            // For the other groups of queue manager attributes, return all attributes, which is more than was
            // requested.
            ParameterId::IACF_Q_MGR_SYSTEM
            | ParameterId::IACF_Q_MGR_DQM
            | ParameterId::IACF_Q_MGR_CLUSTER
            | ParameterId::IACF_Q_MGR_PUBSUB
            | ParameterId::IACF_Q_MGR_VERSION
                if family.kinds == Kinds::QUEUE_MANAGER =>
            {
                return Ok(AttributeSelection::All);
            }
            _ => {}
        }
        let Some(row) = family.kinds.iter().find_map(|kind| row_by_selector(kind, *id)) else {
            // Monitoring tools request every attribute that IBM MQ has and accept a subset, so skip those
            // that are unsupported.
            if (1_001..=1_500).contains(id) || ParameterId(*id).name().is_some() {
                continue;
            }
            let about = Some((ParameterId::IACF_SELECTOR, *id));
            return Err(CommandError { reason: Reason::SELECTOR_ERROR, about });
        };
        attributes.push(row.attribute());
    }
    Ok(AttributeSelection::Listed(attributes))
}

/// Adds an attribute value that objects must have to be returned.
fn add_selection(display: &mut Display, parameter: &Parameter) -> Result<(), CommandError> {
    let selects = display.kinds.iter().any(|kind| {
        matches!(kind, ObjectKind::ChannelStatus | ObjectKind::AuthorityRecord | ObjectKind::EntityAuthority)
            || Kinds::CHANNEL_AUTHS.contains(kind)
    });
    let row = display.kinds.iter().filter(|_| selects).find_map(|kind| row_by_selector(kind, parameter.id.0));
    let row =
        row.ok_or_else(|| CommandError::parameter(unknown_parameter_reason(parameter), parameter.id))?;
    let value = value::read(row, &parameter.value)
        .map_err(|_| CommandError::parameter(Reason::CCF_PARM_VALUE_ERROR, parameter.id))?;
    display.select.push((row.attribute(), value));
    Ok(())
}

/// Converts an MQCFIF or MQCFSF filter to a WHERE condition.
fn filter(family: &CommandFamily, parameter: &Parameter) -> Result<Filter, CommandError> {
    let error_for = |reason| CommandError::parameter(reason, parameter.id);
    let unknown_parameter = || error_for(unknown_parameter_reason(parameter));
    if parameter.id == family.kind.id && parameter.id != NO_ID {
        let ParameterValue::IntFilter { operator, value } = parameter.value else {
            return Err(unknown_parameter());
        };
        let kind = family.kinds.iter().find(|kind| kind.type_number() == Some(value));
        let word =
            kind.and_then(ObjectKind::type_words).ok_or_else(|| error_for(Reason::CCF_PARM_VALUE_ERROR))?.1;
        let operator =
            Operator::from_number(operator.0).ok_or_else(|| error_for(Reason::CCF_CFIF_OPERATOR_ERROR))?;
        return Ok(Filter { subject: Subject::Type, operator, operand: Operand::Text(word.to_owned()) });
    }
    let row = family
        .kinds
        .iter()
        .find_map(|kind| row_by_selector(kind, parameter.id.0))
        .ok_or_else(unknown_parameter)?;
    let item_type =
        if let ValueType::List { of: item_type, .. } = row.values() { *item_type } else { row.values() };
    let (operator, operand) = match &parameter.value {
        ParameterValue::IntFilter { operator, value } => {
            let operator = Operator::from_number(operator.0).filter(|operator| !operator.is_generic());
            let operand = match value::filter_keyword(row, *value).map_err(error_for)? {
                Some(word) => Operand::Text(word),
                None => Operand::Number(*value),
            };
            (operator.ok_or_else(|| error_for(Reason::CCF_CFIF_OPERATOR_ERROR))?, operand)
        }
        ParameterValue::TextFilter { operator, text, .. }
            if matches!(item_type, ValueType::Text { .. } | ValueType::Name) =>
        {
            let operator = Operator::from_number(operator.0);
            (operator.ok_or_else(|| error_for(Reason::CCF_CFSF_OPERATOR_ERROR))?, Operand::Text(text.clone()))
        }
        _ => return Err(unknown_parameter()),
    };
    Ok(Filter { subject: Subject::Attribute(row.attribute()), operator, operand })
}
