//! Maps PCF commands to object kinds, and defines the ids of the parameters that are not attributes (IBM MQ
//! reference, "Definitions of the Programmable Command Formats").

use mq_wire::Reason;
use mq_wire::pcf::{CommandId as C, ParameterId as P};

use super::CommandError;
use super::arguments::Arguments;
use crate::command::{Command, ComponentKind, Stop};
use crate::kind::{Kinds, Namespace, ObjectKind as O};
use crate::refresh::RefreshConfiguration;
use crate::verb::Verb;

/// The PCF commands and parameter ids for one namespace. Missing entries are [`C::NONE`] or [`NO_ID`].
pub(super) struct CommandFamily {
    pub(super) kinds: Kinds,
    pub(super) inquire: C,
    change: C,
    create: C,
    copy: C,
    delete: C,
    /// The command that inquires names, and the id of the list in its response.
    names: (C, P),
    /// The id of the name parameter.
    pub(super) name: P,
    /// The id of the type parameter, and the value that means "all types", if there is one.
    pub(super) kind: TypeParameter,
    /// The id of the parameter that lists the requested attributes.
    pub(super) attributes: P,
    /// The id of the source name in a COPY command.
    pub(super) from: P,
    /// The id of the target name in a COPY command.
    pub(super) to: P,
}

/// The operation that a command performs on its objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Inquire,
    /// Inquires names. Holds the id of the list in the response.
    Names(P),
    Change,
    Create,
    Copy,
    Delete,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct TypeParameter {
    pub(super) id: P,
    pub(super) all: Option<i32>,
}

pub(super) const NO_ID: P = P(0);

const fn read_only_family(
    kinds: Kinds,
    inquire: C,
    name: P,
    kind: TypeParameter,
    attributes: P,
) -> CommandFamily {
    CommandFamily {
        kinds,
        inquire,
        change: C::NONE,
        create: C::NONE,
        copy: C::NONE,
        delete: C::NONE,
        names: (C::NONE, NO_ID),
        name,
        kind,
        attributes,
        from: NO_ID,
        to: NO_ID,
    }
}

impl CommandFamily {
    /// Adds the CHANGE, CREATE, COPY and DELETE commands.
    const fn with_definition_commands(
        mut self,
        [change, create, copy, delete]: [C; 4],
        [from, to]: [P; 2],
    ) -> Self {
        (self.change, self.create, self.copy, self.delete) = (change, create, copy, delete);
        (self.from, self.to) = (from, to);
        self
    }

    const fn with_names_command(mut self, command: C, list: P) -> Self {
        self.names = (command, list);
        self
    }
}

const fn single_kind(kind: O) -> Kinds {
    Kinds::of(&[kind])
}

/// The type entry for a family without a type parameter.
const NO_TYPE: TypeParameter = TypeParameter { id: NO_ID, all: None };
/// MQIA_AUTH_INFO_TYPE
const AUTH_INFO_TYPE: P = P(66);

static FAMILIES: &[CommandFamily] = &[
    CommandFamily {
        change: C::CHANGE_Q_MGR,
        ..read_only_family(
            Kinds::QUEUE_MANAGER,
            C::INQUIRE_Q_MGR,
            P::CA_Q_MGR_NAME,
            NO_TYPE,
            P::IACF_Q_MGR_ATTRS,
        )
    },
    read_only_family(
        Kinds::QUEUES,
        C::INQUIRE_Q,
        P::CA_Q_NAME,
        TypeParameter { id: P::IA_Q_TYPE, all: Some(1001) },
        P::IACF_Q_ATTRS,
    )
    .with_definition_commands(
        [C::CHANGE_Q, C::CREATE_Q, C::COPY_Q, C::DELETE_Q],
        [P::CACF_FROM_Q_NAME, P::CACF_TO_Q_NAME],
    )
    .with_names_command(C::INQUIRE_Q_NAMES, P::CACF_Q_NAMES),
    read_only_family(
        Kinds::CHANNELS,
        C::INQUIRE_CHANNEL,
        P::CACH_CHANNEL_NAME,
        TypeParameter { id: P::IACH_CHANNEL_TYPE, all: Some(5) },
        P::IACF_CHANNEL_ATTRS,
    )
    .with_definition_commands(
        [C::CHANGE_CHANNEL, C::CREATE_CHANNEL, C::COPY_CHANNEL, C::DELETE_CHANNEL],
        [P::CACF_FROM_CHANNEL_NAME, P::CACF_TO_CHANNEL_NAME],
    )
    .with_names_command(C::INQUIRE_CHANNEL_NAMES, P::CACH_CHANNEL_NAMES),
    read_only_family(
        single_kind(O::Process),
        C::INQUIRE_PROCESS,
        P::CA_PROCESS_NAME,
        NO_TYPE,
        P::IACF_PROCESS_ATTRS,
    )
    .with_definition_commands(
        [C::CHANGE_PROCESS, C::CREATE_PROCESS, C::COPY_PROCESS, C::DELETE_PROCESS],
        [P::CACF_FROM_PROCESS_NAME, P::CACF_TO_PROCESS_NAME],
    )
    .with_names_command(C::INQUIRE_PROCESS_NAMES, P::CACF_PROCESS_NAMES),
    read_only_family(
        single_kind(O::Namelist),
        C::INQUIRE_NAMELIST,
        P::CA_NAMELIST_NAME,
        NO_TYPE,
        P::IACF_NAMELIST_ATTRS,
    )
    .with_definition_commands(
        [C::CHANGE_NAMELIST, C::CREATE_NAMELIST, C::COPY_NAMELIST, C::DELETE_NAMELIST],
        [P::CACF_FROM_NAMELIST_NAME, P::CACF_TO_NAMELIST_NAME],
    )
    .with_names_command(C::INQUIRE_NAMELIST_NAMES, P::CACF_NAMELIST_NAMES),
    read_only_family(
        single_kind(O::Listener),
        C::INQUIRE_LISTENER,
        P::CACH_LISTENER_NAME,
        NO_TYPE,
        P::IACF_LISTENER_ATTRS,
    )
    .with_definition_commands(
        [C::CHANGE_LISTENER, C::CREATE_LISTENER, C::COPY_LISTENER, C::DELETE_LISTENER],
        [P::CACF_FROM_LISTENER_NAME, P::CACF_TO_LISTENER_NAME],
    ),
    read_only_family(
        single_kind(O::Service),
        C::INQUIRE_SERVICE,
        P::CA_SERVICE_NAME,
        NO_TYPE,
        P::IACF_SERVICE_ATTRS,
    )
    .with_definition_commands(
        [C::CHANGE_SERVICE, C::CREATE_SERVICE, C::COPY_SERVICE, C::DELETE_SERVICE],
        [P::CACF_FROM_SERVICE_NAME, P::CACF_TO_SERVICE_NAME],
    ),
    read_only_family(
        Kinds::AUTH_INFOS,
        C::INQUIRE_AUTH_INFO,
        P::CA_AUTH_INFO_NAME,
        TypeParameter { id: AUTH_INFO_TYPE, all: Some(0) },
        P::IACF_AUTH_INFO_ATTRS,
    )
    .with_definition_commands(
        [C::CHANGE_AUTH_INFO, C::CREATE_AUTH_INFO, C::COPY_AUTH_INFO, C::DELETE_AUTH_INFO],
        [P::CACF_FROM_AUTH_INFO_NAME, P::CACF_TO_AUTH_INFO_NAME],
    )
    .with_names_command(C::INQUIRE_AUTH_INFO_NAMES, P::CACF_AUTH_INFO_NAMES),
    read_only_family(single_kind(O::Topic), C::INQUIRE_TOPIC, P::CA_TOPIC_NAME, NO_TYPE, P::IACF_TOPIC_ATTRS)
        .with_definition_commands(
            [C::CHANGE_TOPIC, C::CREATE_TOPIC, C::COPY_TOPIC, C::DELETE_TOPIC],
            [P::CACF_FROM_TOPIC_NAME, P::CACF_TO_TOPIC_NAME],
        )
        .with_names_command(C::INQUIRE_TOPIC_NAMES, P::CACF_TOPIC_NAMES),
    read_only_family(
        single_kind(O::Subscription),
        C::INQUIRE_SUBSCRIPTION,
        P::CACF_SUB_NAME,
        NO_TYPE,
        P::IACF_SUB_ATTRS,
    )
    .with_definition_commands(
        [C::CHANGE_SUBSCRIPTION, C::CREATE_SUBSCRIPTION, C::COPY_SUBSCRIPTION, C::DELETE_SUBSCRIPTION],
        [P::CACF_FROM_SUB_NAME, P::CACF_TO_SUB_NAME],
    ),
    read_only_family(
        single_kind(O::CommInfo),
        C::INQUIRE_COMM_INFO,
        P::CA_COMM_INFO_NAME,
        NO_TYPE,
        P::IACF_COMM_INFO_ATTRS,
    )
    .with_definition_commands(
        [C::CHANGE_COMM_INFO, C::CREATE_COMM_INFO, C::COPY_COMM_INFO, C::DELETE_COMM_INFO],
        [P::CACF_FROM_COMM_INFO_NAME, P::CACF_TO_COMM_INFO_NAME],
    ),
    read_only_family(
        Kinds::CHANNEL_AUTHS,
        C::INQUIRE_CHLAUTH_RECS,
        P::CACH_CHANNEL_NAME,
        TypeParameter { id: P::IACF_CHLAUTH_TYPE, all: Some(0) },
        P::IACF_CHLAUTH_ATTRS,
    ),
    read_only_family(
        single_kind(O::AuthorityRecord),
        C::INQUIRE_AUTH_RECS,
        P::CACF_AUTH_PROFILE_NAME,
        NO_TYPE,
        P::IACF_AUTH_PROFILE_ATTRS,
    ),
    read_only_family(
        single_kind(O::EntityAuthority),
        C::INQUIRE_ENTITY_AUTH,
        P::CACF_OBJECT_NAME,
        NO_TYPE,
        P::IACF_AUTH_PROFILE_ATTRS,
    ),
    // Without a type parameter, the first kind applies.
    read_only_family(
        Kinds::of(&[O::QueueStatus, O::QueueHandle]),
        C::INQUIRE_Q_STATUS,
        P::CA_Q_NAME,
        TypeParameter { id: P::IACF_Q_STATUS_TYPE, all: None },
        P::IACF_Q_STATUS_ATTRS,
    ),
    read_only_family(single_kind(O::QueueStatistics), C::NONE, P::CA_Q_NAME, NO_TYPE, NO_ID),
    read_only_family(
        Kinds::of(&[O::Connection, O::ConnectionHandle]),
        C::INQUIRE_CONNECTION,
        P::BACF_CONNECTION_ID,
        TypeParameter { id: P::IACF_CONN_INFO_TYPE, all: Some(1113) },
        P::IACF_CONNECTION_ATTRS,
    ),
    read_only_family(
        single_kind(O::ChannelStatus),
        C::INQUIRE_CHANNEL_STATUS,
        P::CACH_CHANNEL_NAME,
        NO_TYPE,
        P::IACH_CHANNEL_INSTANCE_ATTRS,
    ),
    read_only_family(
        single_kind(O::ListenerStatus),
        C::INQUIRE_LISTENER_STATUS,
        P::CACH_LISTENER_NAME,
        NO_TYPE,
        P::IACF_LISTENER_STATUS_ATTRS,
    ),
    read_only_family(
        single_kind(O::ServiceStatus),
        C::INQUIRE_SERVICE_STATUS,
        P::CA_SERVICE_NAME,
        NO_TYPE,
        P::IACF_SERVICE_STATUS_ATTRS,
    ),
    read_only_family(
        single_kind(O::QueueManagerStatus),
        C::INQUIRE_Q_MGR_STATUS,
        P::CA_Q_MGR_NAME,
        NO_TYPE,
        P::IACF_Q_MGR_STATUS_ATTRS,
    ),
];

impl CommandFamily {
    /// Returns the family and operation of a command id.
    pub(super) fn for_command(id: C) -> Option<(&'static Self, Operation)> {
        FAMILIES.iter().filter(|_| id != C::NONE).find_map(|family| {
            let operations = [
                (family.inquire, Operation::Inquire),
                (family.names.0, Operation::Names(family.names.1)),
                (family.change, Operation::Change),
                (family.create, Operation::Create),
                (family.copy, Operation::Copy),
                (family.delete, Operation::Delete),
            ];
            operations
                .into_iter()
                .find(|(command, _)| *command == id)
                .map(|(_, operation)| (family, operation))
        })
    }

    /// Returns the family that `kind` belongs to.
    pub(super) fn for_kind(kind: O) -> Option<&'static Self> {
        FAMILIES.iter().find(|family| family.kinds.contains(kind))
    }

    /// Returns the maximum name length.
    pub(super) fn max_name_length(&self) -> usize {
        if self.name == P::CACH_CHANNEL_NAME { 20 } else { 48 }
    }

    /// Returns `true` if the family's commands take an object name.
    pub(super) fn has_name(&self) -> bool {
        self.name != P::CA_Q_MGR_NAME
    }

    fn kinds_for_type(&self, number: i32) -> Result<Kinds, CommandError> {
        if self.kind.all == Some(number) {
            return Ok(self.kinds);
        }
        let found = self.kinds.iter().find(|kind| kind.type_number() == Some(number));
        found.map(single_kind).ok_or_else(|| {
            let reason = match self.kind.id {
                P::IA_Q_TYPE => Reason::CCF_Q_TYPE_ERROR,
                P::IACH_CHANNEL_TYPE => Reason::CCF_CHANNEL_TYPE_ERROR,
                P::IACF_CHLAUTH_TYPE => Reason::CCF_CHLAUTH_TYPE_ERROR,
                _ => Reason::CCF_PARM_VALUE_ERROR,
            };
            CommandError::parameter(reason, self.kind.id)
        })
    }

    /// Returns the kind for a command that creates or changes an object. If the family has several kinds,
    /// takes the type as the next required parameter.
    pub(super) fn required_kind(&self, arguments: &mut Arguments<'_>) -> Result<O, CommandError> {
        if let Some(kind) = self.kinds.single() {
            return Ok(kind);
        }
        let kinds = self.kinds_for_type(arguments.required_int(self.kind.id)?)?;
        kinds.single().ok_or_else(|| CommandError::parameter(Reason::CCF_PARM_VALUE_ERROR, self.kind.id))
    }

    /// Takes the optional type parameter and returns the kinds that it selects.
    pub(super) fn optional_kinds(
        &self,
        arguments: &mut Arguments<'_>,
    ) -> Result<Option<Kinds>, CommandError> {
        if self.kind.id == NO_ID {
            return Ok(None);
        }
        arguments.int(self.kind.id)?.map(|number| self.kinds_for_type(number)).transpose()
    }
}

/// Returns the PCF command id that corresponds to `command`.
pub fn command_id(command: &Command) -> C {
    let id_for = |kind: O, id: fn(&CommandFamily) -> C| CommandFamily::for_kind(kind).map_or(C::NONE, id);
    match command {
        Command::Define(define) if define.like.is_some() => id_for(define.kind, |family| family.copy),
        Command::Define(define) => id_for(define.kind, |family| family.create),
        Command::Alter(_) if RefreshConfiguration::from_command(command).is_some() => C::REFRESH_Q_MGR,
        Command::Alter(alter) => id_for(alter.kind, |family| family.change),
        Command::Delete(delete) => {
            delete.kinds.iter().next().map_or(C::NONE, |kind| id_for(kind, |f| f.delete))
        }
        Command::Display(display) => {
            display.kinds.iter().next().map_or(C::NONE, |kind| id_for(kind, |family| family.inquire))
        }
        Command::Clear { .. } => C::CLEAR_Q,
        Command::Move { .. } => C::MOVE_Q,
        Command::Start(start) => match start.what {
            ComponentKind::CommandServer => C::NONE,
            ComponentKind::Channel => C::START_CHANNEL,
            ComponentKind::ChannelInitiator => C::START_CHANNEL_INIT,
            ComponentKind::Listener => C::START_CHANNEL_LISTENER,
            ComponentKind::Service => C::START_SERVICE,
        },
        Command::Stop(Stop::Channel(_)) => C::STOP_CHANNEL,
        Command::Stop(Stop::Connection { .. }) => C::STOP_CONNECTION,
        Command::Stop(Stop::Other { what: target, .. }) => match target {
            ComponentKind::CommandServer => C::NONE,
            ComponentKind::Channel => C::STOP_CHANNEL,
            ComponentKind::ChannelInitiator => C::STOP_CHANNEL_INIT,
            ComponentKind::Listener => C::STOP_CHANNEL_LISTENER,
            ComponentKind::Service => C::STOP_SERVICE,
        },
        Command::PingQueueManager => C::PING_Q_MGR,
        Command::PingChannel { .. } => C::PING_CHANNEL,
        Command::ResetChannel { .. } => C::RESET_CHANNEL,
        Command::ResetQueueStatistics { .. } => C::RESET_Q_STATS,
        Command::ResetStatistics => C::RESET_Q_MGR,
        Command::ResolveChannel { .. } => C::RESOLVE_CHANNEL,
        Command::RefreshSecurity => C::REFRESH_SECURITY,
        Command::SetChannelAuth(_) => C::SET_CHLAUTH_REC,
        Command::SetAuthority(set) if set.delete => C::DELETE_AUTH_REC,
        Command::SetAuthority(_) => C::SET_AUTH_REC,
        Command::NoEffect { verb: Verb::Refresh, noun: "CLUSTER" } => C::REFRESH_CLUSTER,
        Command::NoEffect { verb: Verb::Reset, noun: "CLUSTER" } => C::RESET_CLUSTER,
        Command::NoEffect { verb: Verb::Refresh, .. } => C::REFRESH_Q_MGR,
        Command::NoEffect { verb: Verb::Reset, .. } => C::RESET_Q_MGR,
        Command::NoEffect { verb: Verb::Resume, .. } => C::RESUME_Q_MGR_CLUSTER,
        Command::NoEffect { verb: Verb::Suspend, .. } => C::SUSPEND_Q_MGR_CLUSTER,
        Command::NoEffect { .. } | Command::End => C::NONE,
    }
}

/// Returns the parameter id of an object's name in a response.
pub(super) fn name_id(kind: O) -> P {
    match kind.namespace() {
        Namespace::ClientChannel => P::CACH_CHANNEL_NAME,
        _ => CommandFamily::for_kind(kind).map_or(NO_ID, |family| family.name),
    }
}
