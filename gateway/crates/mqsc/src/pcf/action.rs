//! Parses the PCF commands that do not manage object definitions: clear, reset, resolve, ping, start, stop,
//! and setting records.

use mq_wire::pcf::{CommandId, ParameterId, ParameterValue};
use mq_wire::{Chars, ObjectName, QName, Reason};

use super::arguments::{Arguments, as_text, name_error, structure_type_error};
use super::{CommandError, attributes, value};
use crate::attributes::Attributes;
use crate::command::{
    AttributeSelection, Command, ComponentKind, Display, Name, Pattern, RecordAction, SetAuthority,
    SetChannelAuth, Start, Stop, StopChannel, StopMode,
};
use crate::kind::{Kinds, ObjectKind};
use crate::refresh::{MINUTES_MAX, ObjectType, RefreshConfiguration};
use crate::resolve::{DEFAULT_LISTENER, INITIATION_QUEUE, PING_BYTES, SEQUENCE_MAX};
use crate::verb::Verb;
use crate::words::Attribute;

/// The maximum name length for queues and most other objects. Channel names are shorter.
const NAME_LENGTH: usize = 48;
const CHANNEL_NAME_LENGTH: usize = 20;

/// MQACT_COLLECT_STATISTICS, the action of RESET QMGR.
const COLLECT_STATISTICS: i32 = 3;
/// MQRT_CONFIGURATION, the only type of REFRESH QMGR that has an effect.
const REFRESH_CONFIGURATION: i32 = 1;

pub(super) fn parse_command(id: CommandId, arguments: &mut Arguments<'_>) -> Result<Command, CommandError> {
    let channel = ParameterId::CACH_CHANNEL_NAME;
    Ok(match id {
        CommandId::PING_Q_MGR => Command::PingQueueManager,
        CommandId::CLEAR_Q => Command::Clear { queue: arguments.name(ParameterId::CA_Q_NAME, NAME_LENGTH)? },
        CommandId::RESET_Q_STATS => {
            let id = ParameterId::CA_Q_NAME;
            let name = as_text(arguments.required(id)?)?;
            let pattern =
                Pattern::new(name, NAME_LENGTH).map_err(|error| name_error(id, NAME_LENGTH, &error))?;
            Command::ResetQueueStatistics { pattern }
        }
        CommandId::RESET_Q_MGR => {
            let action = ParameterId::IACF_ACTION;
            if arguments.required_int(action)? != COLLECT_STATISTICS {
                return Err(CommandError::parameter(Reason::CCF_ACTION_VALUE_ERROR, action));
            }
            Command::ResetStatistics
        }
        CommandId::REFRESH_SECURITY => {
            arguments.optional(ParameterId::IACF_SECURITY_TYPE);
            Command::RefreshSecurity
        }
        CommandId::START_CHANNEL => {
            start(ComponentKind::Channel, arguments.name(channel, CHANNEL_NAME_LENGTH)?, arguments)?
        }
        CommandId::START_CHANNEL_INIT => {
            let name_text = arguments.text(ParameterId(2008))?;
            start(ComponentKind::ChannelInitiator, optional_name(name_text, INITIATION_QUEUE), arguments)?
        }
        CommandId::START_CHANNEL_LISTENER => {
            let name_text = arguments.text(ParameterId::CACH_LISTENER_NAME)?;
            arguments.optional(ParameterId::IACH_XMIT_PROTOCOL_TYPE);
            start(ComponentKind::Listener, optional_name(name_text, DEFAULT_LISTENER), arguments)?
        }
        CommandId::START_SERVICE => start(
            ComponentKind::Service,
            arguments.name(ParameterId::CA_SERVICE_NAME, NAME_LENGTH)?,
            arguments,
        )?,
        CommandId::STOP_CHANNEL => stop_channel(arguments)?,
        CommandId::STOP_CHANNEL_LISTENER => stop(
            ComponentKind::Listener,
            arguments.name(ParameterId::CACH_LISTENER_NAME, NAME_LENGTH)?,
            arguments,
        )?,
        CommandId::STOP_SERVICE => stop(
            ComponentKind::Service,
            arguments.name(ParameterId::CA_SERVICE_NAME, NAME_LENGTH)?,
            arguments,
        )?,
        CommandId::STOP_CONNECTION => {
            let id = ParameterId::BACF_CONNECTION_ID;
            let ParameterValue::Bytes(bytes) = &arguments.required(id)?.value else {
                return Err(structure_type_error(id));
            };
            // The first 16 bytes identify the queue manager.
            let local_part = bytes.get(16..).unwrap_or_default();
            Command::Stop(Stop::Connection { connection: hex::encode_upper(local_part) })
        }
        CommandId::PING_CHANNEL => {
            let name = arguments.name(channel, CHANNEL_NAME_LENGTH)?;
            let (min, max, length) = PING_BYTES;
            let id = ParameterId::IACH_DATA_COUNT;
            let length = arguments.int(id)?.unwrap_or(length);
            if !(min..=max).contains(&length) {
                return Err(CommandError::parameter(Reason::CCF_PING_DATA_COUNT_ERROR, id));
            }
            Command::PingChannel { channel: name, length }
        }
        CommandId::RESET_CHANNEL => {
            let name = arguments.name(channel, CHANNEL_NAME_LENGTH)?;
            let id = ParameterId::IACH_MSG_SEQUENCE_NUMBER;
            let sequence = arguments.int(id)?.unwrap_or(1);
            if !(1..=SEQUENCE_MAX).contains(&sequence) {
                return Err(CommandError::parameter(Reason::CCF_MSG_SEQ_NUMBER_ERROR, id));
            }
            Command::ResetChannel { channel: name, sequence }
        }
        CommandId::RESOLVE_CHANNEL => {
            let name = arguments.name(channel, CHANNEL_NAME_LENGTH)?;
            let id = ParameterId::IACH_IN_DOUBT;
            let commit = match arguments.required_int(id)? {
                1 => true,
                2 => false,
                _ => return Err(CommandError::parameter(Reason::CCF_INDOUBT_VALUE_ERROR, id)),
            };
            Command::ResolveChannel { channel: name, commit }
        }
        // Unsupported features have no objects to display and no actions to perform, so their parameters are
        // ignored.
        CommandId::INQUIRE_CLUSTER_Q_MGR
        | CommandId::INQUIRE_PUBSUB_STATUS
        | CommandId::INQUIRE_SUB_STATUS
        | CommandId::INQUIRE_TOPIC_STATUS => {
            arguments.skip_rest();
            Command::Display(Display::new(Kinds::NONE, Pattern::ALL, AttributeSelection::All))
        }
        CommandId::REFRESH_CLUSTER => no_effect(Verb::Refresh, "CLUSTER", arguments),
        CommandId::RESET_CLUSTER => no_effect(Verb::Reset, "CLUSTER", arguments),
        CommandId::REFRESH_Q_MGR => refresh_queue_manager(arguments)?,
        CommandId::RESUME_Q_MGR_CLUSTER => no_effect(Verb::Resume, "QMGR", arguments),
        CommandId::SUSPEND_Q_MGR_CLUSTER => no_effect(Verb::Suspend, "QMGR", arguments),
        CommandId::SET_AUTH_REC => authority(false, arguments)?,
        CommandId::DELETE_AUTH_REC => authority(true, arguments)?,
        CommandId::SET_CHLAUTH_REC => channel_auth(arguments)?,
        _ => return Err(CommandError::new(Reason::CCF_CFH_COMMAND_ERROR)),
    })
}

fn no_effect(verb: Verb, noun: &'static str, arguments: &mut Arguments<'_>) -> Command {
    arguments.skip_rest();
    Command::NoEffect { verb, noun }
}

fn refresh_queue_manager(arguments: &mut Arguments<'_>) -> Result<Command, CommandError> {
    if arguments.int(ParameterId::IACF_REFRESH_TYPE)? != Some(REFRESH_CONFIGURATION) {
        return Ok(no_effect(Verb::Refresh, "QMGR", arguments));
    }
    let invalid = |id| CommandError::parameter(Reason::CCF_PARM_VALUE_ERROR, id);
    let mut refresh = RefreshConfiguration::ALL;
    let id = ParameterId::IACF_OBJECT_TYPE;
    if let Some(number) = arguments.int(id)? {
        refresh.object_type = ObjectType::from_number(number).ok_or_else(|| invalid(id))?;
    }
    let id = ParameterId::CACF_OBJECT_NAME;
    if let Some(name) = arguments.text(id)?.filter(|name| !name.is_empty()) {
        refresh.pattern =
            Pattern::new(name, NAME_LENGTH).map_err(|error| name_error(id, NAME_LENGTH, &error))?;
    }
    let id = ParameterId::IACF_REFRESH_INTERVAL;
    refresh.minutes = arguments.int(id)?.unwrap_or_default();
    if !(0..=MINUTES_MAX).contains(&refresh.minutes) {
        return Err(invalid(id));
    }
    Ok(refresh.into_command())
}

fn start(target: ComponentKind, name: Name, arguments: &mut Arguments<'_>) -> Result<Command, CommandError> {
    let ignore_state = arguments.flag(ParameterId::IACF_IGNORE_STATE, Reason::CCF_PARM_VALUE_ERROR)?;
    Ok(Command::Start(Start { what: target, name, ignore_state }))
}

fn stop(target: ComponentKind, name: Name, arguments: &mut Arguments<'_>) -> Result<Command, CommandError> {
    let ignore_state = arguments.flag(ParameterId::IACF_IGNORE_STATE, Reason::CCF_PARM_VALUE_ERROR)?;
    Ok(Command::Stop(Stop::Other { what: target, name, ignore_state }))
}

fn optional_name(text: Option<&str>, default: &str) -> Name {
    Name::from(QName(Chars::truncated(text.unwrap_or(default))))
}

fn stop_channel(arguments: &mut Arguments<'_>) -> Result<Command, CommandError> {
    let name = arguments.name(ParameterId::CACH_CHANNEL_NAME, CHANNEL_NAME_LENGTH)?;
    // MQMODE
    let mode = match arguments.int(ParameterId::IACF_MODE)? {
        None | Some(1) => StopMode::Quiesce,
        Some(0) => StopMode::Force,
        Some(2) => StopMode::Terminate,
        Some(_) => return Err(CommandError::parameter(Reason::CCF_MODE_VALUE_ERROR, ParameterId::IACF_MODE)),
    };
    let queue_manager = arguments.text(ParameterId::CA_Q_MGR_NAME)?.map(|text| optional_name(Some(text), ""));
    let connection = arguments.text(ParameterId::CACH_CONNECTION_NAME)?.map(str::to_owned);
    let id = ParameterId::IACH_CHANNEL_STATUS;
    // MQCHS
    let stays_stopped = match arguments.int(id)? {
        // As in MQSC, a channel stays stopped by default, but a selected instance may restart automatically.
        None => queue_manager.is_none() && connection.is_none(),
        Some(6) => true,
        Some(0) => false,
        Some(_) => return Err(CommandError::parameter(Reason::CCF_PARM_VALUE_ERROR, id)),
    };
    let ignore_state = arguments.flag(ParameterId::IACF_IGNORE_STATE, Reason::CCF_PARM_VALUE_ERROR)?;
    Ok(Command::Stop(Stop::Channel(StopChannel {
        name,
        mode,
        stays_stopped,
        queue_manager,
        connection,
        ignore_state,
    })))
}

/// Takes a required profile name, which may contain wildcards.
fn profile(id: ParameterId, length: usize, arguments: &mut Arguments<'_>) -> Result<Name, CommandError> {
    let ParameterValue::Text { text, .. } = &arguments.required(id)?.value else {
        return Err(structure_type_error(id));
    };
    let is_allowed = |byte: u8| mq_wire::is_name_byte(byte) || matches!(byte, b'*' | b'?' | b'@');
    if text.len() > length || !text.bytes().all(is_allowed) {
        return Err(CommandError::parameter(Reason::CCF_PROFILE_NAME_ERROR, id));
    }
    Ok(Name::checked(ObjectName(Chars::truncated(text))))
}

fn authority(delete: bool, arguments: &mut Arguments<'_>) -> Result<Command, CommandError> {
    let profile = profile(ParameterId::CACF_AUTH_PROFILE_NAME, NAME_LENGTH, arguments)?;
    let object_type = arguments.required(ParameterId::IACF_OBJECT_TYPE)?;
    let kind = ObjectKind::AuthorityRecord;
    let mut attributes: Attributes = attributes(Verb::Set, kind, arguments)?;
    let (attribute, value) = value::attribute(Verb::Set, kind, object_type)?;
    attributes.set(attribute, value);
    let has_items = |attribute| attributes.list(attribute).is_some_and(|list| !list.is_empty());
    if !has_items(Attribute::PRINCIPAL) && !has_items(Attribute::GROUP) {
        return Err(CommandError::new(Reason::CCF_ENTITY_NAME_MISSING));
    }
    if !delete && !has_items(Attribute::AUTHADD) && !has_items(Attribute::AUTHRMV) {
        return Err(CommandError::new(Reason::CCF_AUTH_VALUE_MISSING));
    }
    Ok(Command::SetAuthority(SetAuthority { profile, delete, attributes }))
}

fn channel_auth(arguments: &mut Arguments<'_>) -> Result<Command, CommandError> {
    let profile = profile(ParameterId::CACH_CHANNEL_NAME, CHANNEL_NAME_LENGTH, arguments)?;
    let id = ParameterId::IACF_CHLAUTH_TYPE;
    let number = arguments.required_int(id)?;
    let kind = Kinds::CHANNEL_AUTHS.iter().find(|kind| kind.type_number() == Some(number));
    let kind = kind.ok_or_else(|| CommandError::parameter(Reason::CCF_CHLAUTH_TYPE_ERROR, id))?;
    // MQACT
    let action = match arguments.int(ParameterId::IACF_ACTION)? {
        None | Some(5) => RecordAction::Add,
        Some(6) => RecordAction::Replace,
        Some(7) => RecordAction::Remove,
        Some(8) => RecordAction::RemoveAll,
        Some(_) => {
            return Err(CommandError::parameter(Reason::CCF_ACTION_VALUE_ERROR, ParameterId::IACF_ACTION));
        }
    };
    let attributes = attributes(Verb::Set, kind, arguments)?;
    Ok(Command::SetChannelAuth(SetChannelAuth { kind: Some(kind), profile, action, attributes }))
}
