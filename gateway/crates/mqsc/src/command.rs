//! Parsed commands whose values have been validated. The queue manager decides whether a command can be
//! executed.

use std::fmt;

use mq_wire::{ChannelName, Chars, NameError, ObjectName, QMgrName, QName};

use crate::amq::Amq;
use crate::attributes::Attributes;
use crate::filter::Filter;
use crate::kind::{Kinds, ObjectKind};
use crate::outcome::DisplayedObject;
use crate::refresh::RefreshConfiguration;
use crate::table::{Effect, Row, is_always_shown, row, rows};
use crate::value::Value;
use crate::verb::Verb;
use crate::words::{Attribute, Keyword};

/// A validated MQSC command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// DEFINE
    Define(Define),
    /// ALTER
    Alter(Alter),
    /// DELETE
    Delete(Delete),
    /// DISPLAY
    Display(Display),
    /// CLEAR QLOCAL: removes all messages from a queue.
    Clear {
        /// The queue to clear.
        queue: Name,
    },
    /// MOVE QLOCAL: moves all messages from one queue to another.
    Move {
        /// The source queue.
        from: Name,
        /// The target queue.
        to: Name,
        /// Whether the target queue may already hold messages (TYPE(ADD)).
        add: bool,
    },
    /// START
    Start(Start),
    /// STOP
    Stop(Stop),
    /// PING QMGR, which always succeeds.
    PingQueueManager,
    /// PING CHANNEL: sends test data to the channel partner, which returns it.
    PingChannel {
        /// The channel to ping.
        channel: Name,
        /// The length of the test data in bytes.
        length: i32,
    },
    /// RESET CHANNEL: sets the sequence number of the channel's next message.
    ResetChannel {
        /// The channel to reset.
        channel: Name,
        /// The new sequence number.
        sequence: i32,
    },
    /// RESET QSTATS: reports and resets the put and get counts of queues.
    ResetQueueStatistics {
        /// The queue names to match.
        pattern: Pattern,
    },
    /// RESET QMGR TYPE(STATISTICS): writes the collected statistics and starts a new interval.
    ResetStatistics,
    /// RESOLVE CHANNEL: commits or backs out a batch that is in doubt.
    ResolveChannel {
        /// The channel to resolve.
        channel: Name,
        /// `true` to commit the batch, `false` to back it out.
        commit: bool,
    },
    /// REFRESH SECURITY: reloads users and certificates.
    RefreshSecurity,
    /// SET CHLAUTH
    SetChannelAuth(SetChannelAuth),
    /// SET AUTHREC, DELETE AUTHREC
    SetAuthority(SetAuthority),
    /// A valid command for an unsupported MQ feature. It is accepted and changes nothing.
    NoEffect {
        /// The command's verb.
        verb: Verb,
        /// The command's object type.
        noun: &'static str,
    },
    /// END: stops reading the script.
    End,
}

/// A DEFINE command. Omitted attributes are copied from `like`, or else from the current default object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Define {
    /// The kind of object to define.
    pub kind: ObjectKind,
    /// The object name.
    pub name: Name,
    /// The object to copy attributes from (LIKE).
    pub like: Option<Name>,
    /// Whether to replace an existing object of this name and kind. Its messages are kept.
    pub replace: bool,
    /// The attributes that the command specifies.
    pub attributes: Attributes,
}

/// An ALTER command. Only the specified attributes change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alter {
    /// The kind of object to alter.
    pub kind: ObjectKind,
    /// The object name. Blank for the queue manager.
    pub name: Name,
    /// Whether to alter the object even if it is in use (FORCE).
    pub force: bool,
    /// The attributes that the command specifies.
    pub attributes: Attributes,
}

/// A DELETE command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    /// The kinds that the object may have. There can be several because DELETE CHANNEL does not specify the
    /// channel type.
    pub kinds: Kinds,
    /// The object name.
    pub name: Name,
    /// Whether to delete the queue's messages with it (PURGE).
    pub purge: bool,
    /// Whether to keep the authority records whose profile is exactly this name (AUTHREC(NO)).
    pub keep_authority: bool,
    /// Whether the command succeeds if the object does not exist (IGNSTATE).
    pub ignore_state: bool,
}

/// A DISPLAY command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Display {
    /// The kinds of objects to display.
    pub kinds: Kinds,
    /// The names to match. For the queue manager, it matches every name.
    pub pattern: Pattern,
    /// The attributes to display.
    pub show: AttributeSelection,
    /// The WHERE condition that objects must satisfy.
    pub filter: Option<Filter>,
    /// Attribute values that objects must have. These are the selection parameters of DISPLAY CHSTATUS,
    /// CHLAUTH and AUTHREC.
    pub select: Vec<(Attribute, Value)>,
    /// How the pattern is compared with record profiles, which may contain wildcards themselves.
    pub matching: MatchMode,
}

/// The MATCH parameter of DISPLAY CHLAUTH and DISPLAY AUTHREC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MatchMode {
    /// A trailing `*` matches any suffix.
    #[default]
    Generic,
    /// The profile must equal the name literally, including any wildcards (EXACT).
    Exact,
    /// Matches every record that applies to the name (ALL, PROFILE, MEMBERSHIP).
    All,
    /// Reports how a connection would be handled, and why (RUNCHECK).
    RunCheck,
}

impl Display {
    /// Creates a DISPLAY command with no filter or selection parameters.
    pub fn new(kinds: Kinds, pattern: Pattern, show: AttributeSelection) -> Self {
        Self { kinds, pattern, show, filter: None, select: Vec::new(), matching: MatchMode::default() }
    }

    /// Builds the displayed form of an object, reading its attributes through `value`. Returns `None` if the
    /// filter or the selection parameters exclude it.
    pub fn object(
        &self,
        kind: ObjectKind,
        name: Name,
        value: impl Fn(Attribute) -> Option<Value>,
    ) -> Option<DisplayedObject> {
        // Secrets cannot be filtered on, because WHERE(PASSWORD LK 'a*') would reveal a password letter by
        // letter.
        let is_filterable = |attribute: &Attribute| !row(kind, *attribute).is_some_and(Row::is_secret);
        let filter_value =
            self.filter.as_ref().and_then(Filter::attribute).filter(is_filterable).and_then(&value);
        if self.filter.as_ref().is_some_and(|filter| !filter.matches(kind, filter_value.as_ref())) {
            return None;
        }
        if !self.select.iter().all(|(attribute, wanted)| value(*attribute).as_ref() == Some(wanted)) {
            return None;
        }
        let shown = self.attributes(kind).filter_map(|attribute| Some((attribute, value(attribute)?)));
        Some(DisplayedObject { kind, name, attributes: shown.collect() })
    }

    /// Returns the attributes to display for this kind, in print order. The filter's attribute is always
    /// included.
    pub fn attributes(&self, kind: ObjectKind) -> impl Iterator<Item = Attribute> {
        let filtered = self.filter.as_ref().and_then(Filter::attribute);
        rows(kind).filter(|row| row.allows(Verb::Display)).map(Row::attribute).filter(move |attribute| {
            Some(*attribute) == filtered
                || self.show.includes(*attribute)
                || is_always_shown(kind, *attribute)
        })
    }
}

/// The target of a START or STOP command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ComponentKind {
    /// A channel.
    Channel,
    /// The channel initiator, which is named after its initiation queue.
    ChannelInitiator,
    /// The command server, which has no name.
    CommandServer,
    /// A listener.
    Listener,
    /// A service.
    Service,
}

/// A START command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// The kind of component to start.
    pub what: ComponentKind,
    /// The component's name.
    pub name: Name,
    /// Whether the command succeeds if the component is already running (IGNSTATE).
    pub ignore_state: bool,
}

/// A STOP command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    /// STOP CHANNEL
    Channel(StopChannel),
    /// STOP CHINIT, CMDSERV, LISTENER, SERVICE
    Other {
        /// The kind of component to stop.
        what: ComponentKind,
        /// The component's name.
        name: Name,
        /// Whether the command succeeds if the component is not running (IGNSTATE).
        ignore_state: bool,
    },
    /// STOP CONN
    Connection {
        /// The connection id in hexadecimal, as shown by DISPLAY CONN.
        connection: String,
    },
}

/// The MODE parameter of STOP CHANNEL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopMode {
    /// Stop after the current batch.
    Quiesce,
    /// Stop immediately.
    Force,
    /// Stop immediately, regardless of what the channel is doing.
    Terminate,
}

/// A STOP CHANNEL command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopChannel {
    /// The channel name.
    pub name: Name,
    /// How urgently to stop the channel.
    pub mode: StopMode,
    /// Whether the channel stays stopped. If `false`, it becomes inactive and may restart automatically.
    pub stays_stopped: bool,
    /// Stops only the instances connected to this queue manager (QMNAME).
    pub queue_manager: Option<Name>,
    /// Stops only the instances with this connection name (CONNAME).
    pub connection: Option<String>,
    /// Whether the command succeeds if the channel is not running (IGNSTATE).
    pub ignore_state: bool,
}

/// A SET CHLAUTH command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetChannelAuth {
    /// The record type, or `None` if ACTION(REMOVEALL) applies to all types.
    pub kind: Option<ObjectKind>,
    /// The channel name, which may contain `*`.
    pub profile: Name,
    /// The change to make to the record.
    pub action: RecordAction,
    /// The attributes that the command specifies.
    pub attributes: Attributes,
}

/// The ACTION parameter of SET CHLAUTH.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordAction {
    /// Adds a record, or adds addresses and users to an existing record.
    Add,
    /// Creates the record, or overwrites an existing one.
    Replace,
    /// Removes a record, or removes addresses and users from it.
    Remove,
    /// Removes all records with this profile and type.
    RemoveAll,
}

/// A SET AUTHREC or DELETE AUTHREC command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetAuthority {
    /// The object name, which may contain wildcards.
    pub profile: Name,
    /// `true` for DELETE AUTHREC.
    pub delete: bool,
    /// The object type, the principals or groups, and the authorities to add and remove.
    pub attributes: Attributes,
}

/// An object name, validated against the length limit of its kind: 20 characters for channels, 48 for all
/// others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Name(ObjectName);

impl Name {
    /// The blank name.
    pub const BLANK: Self = Self(ObjectName::BLANK);

    pub(crate) fn checked(name: ObjectName) -> Self {
        Self(name)
    }

    /// Validates a name of at most `length_max` characters.
    pub(crate) fn new(text: &str, length_max: usize) -> Result<Self, NameError> {
        let text = text.trim_end_matches(' ');
        let name = ObjectName::new(text)?;
        if text.len() > length_max {
            return Err(NameError::TooLong { name: text.to_owned(), max: length_max });
        }
        Ok(Self(name))
    }

    /// Returns the name as an object name.
    pub fn object(self) -> ObjectName {
        self.0
    }

    /// Returns the name as a queue name.
    pub fn queue(self) -> QName {
        QName(self.0.0)
    }

    /// Returns the name as a channel name.
    pub fn channel(self) -> ChannelName {
        ChannelName(Chars::truncated(&self.0.0.text()))
    }
}

impl From<QName> for Name {
    fn from(name: QName) -> Self {
        Self(name.into())
    }
}

impl From<QMgrName> for Name {
    fn from(name: QMgrName) -> Self {
        Self(name.into())
    }
}

impl From<ChannelName> for Name {
    fn from(name: ChannelName) -> Self {
        Self(ObjectName(Chars::truncated(&name.0.text())))
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// The names that a DISPLAY command selects: one exact name, or all names with a prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pattern {
    /// An exact name.
    Specific(Name),
    /// A prefix, written `NAME*`. For `*` alone, the prefix is blank.
    Generic(Name),
}

impl Pattern {
    /// The pattern that matches every name.
    pub const ALL: Self = Self::Generic(Name::BLANK);

    /// Parses a name, or a prefix followed by `*`.
    pub(crate) fn new(text: &str, length_max: usize) -> Result<Self, NameError> {
        match text.strip_suffix('*') {
            Some("") => Ok(Self::ALL),
            Some(prefix) => Name::new(prefix, length_max).map(Self::Generic),
            None => Name::new(text, length_max).map(Self::Specific),
        }
    }

    /// Like `new`, but for profiles, which may contain wildcards themselves and are not validated.
    pub(crate) fn from_profile(text: &str) -> Self {
        let name = |text: &str| Name(ObjectName(Chars::truncated(text)));
        match text.strip_suffix('*') {
            Some("") => Self::ALL,
            Some(prefix) => Self::Generic(name(prefix)),
            None => Self::Specific(name(text)),
        }
    }

    /// Returns `true` if `name` matches the pattern.
    pub fn matches(&self, name: Name) -> bool {
        match self {
            Self::Specific(wanted) => *wanted == name,
            Self::Generic(prefix) => name.0.trimmed().starts_with(prefix.0.trimmed()),
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Specific(name) => write!(f, "{name}"),
            Self::Generic(prefix) => write!(f, "{prefix}*"),
        }
    }
}

/// The attributes that a DISPLAY command shows. Name and type are always shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttributeSelection {
    /// Only name and type. This is the default for a generic name.
    Identity,
    /// Every attribute. Selected by ALL, and the default for a specific name.
    All,
    /// The listed attributes, if the object has them.
    Listed(Vec<Attribute>),
}

impl AttributeSelection {
    fn includes(&self, attribute: Attribute) -> bool {
        match self {
            Self::Identity => false,
            Self::All => true,
            Self::Listed(listed) => listed.contains(&attribute),
        }
    }
}

impl Command {
    /// Returns the message that reports success. Returns `None` for END, and for DISPLAY and RESET QSTATS,
    /// which print a message with each object.
    pub fn success_message(&self) -> Option<Amq> {
        Some(match self {
            Self::Define(define) => Amq::created(define.kind),
            Self::Alter(_) if RefreshConfiguration::from_command(self).is_some() => {
                Amq::QUEUE_MANAGER_REFRESHED
            }
            Self::Alter(alter) => Amq::changed(alter.kind),
            Self::Delete(delete) => Amq::deleted(delete.kinds.iter().next()?),
            Self::Clear { .. } => Amq::QUEUE_CLEARED,
            Self::Move { .. } => Amq::QUEUE_MOVED,
            Self::Start(start) => match start.what {
                ComponentKind::Channel => Amq::CHANNEL_START,
                ComponentKind::ChannelInitiator => Amq::CHANNEL_INITIATOR_STARTED,
                ComponentKind::CommandServer => Amq::COMMAND_SERVER_STARTED,
                ComponentKind::Listener => Amq::LISTENER_START,
                ComponentKind::Service => Amq::SERVICE_START,
            },
            Self::Stop(Stop::Channel(_)) => Amq::CHANNEL_STOP,
            Self::Stop(Stop::Connection { .. }) => Amq::CONNECTION_STOP,
            Self::Stop(Stop::Other { what: ComponentKind::CommandServer, .. }) => Amq::COMMAND_SERVER_ENDED,
            Self::Stop(Stop::Other { what: ComponentKind::Service, .. }) => Amq::SERVICE_STOP,
            Self::Stop(Stop::Other { what: ComponentKind::ChannelInitiator, .. }) => {
                Amq::CHANNEL_INITIATOR_STOP
            }
            Self::Stop(Stop::Other { .. }) => Amq::LISTENER_STOP,
            Self::PingQueueManager => Amq::QUEUE_MANAGER_PING,
            Self::PingChannel { .. } => Amq::CHANNEL_PING,
            Self::ResetChannel { .. } => Amq::CHANNEL_RESET,
            Self::ResetStatistics => Amq::QUEUE_MANAGER_RESET,
            Self::ResolveChannel { .. } => Amq::CHANNEL_RESOLVED,
            Self::RefreshSecurity => Amq::SECURITY_REFRESHED,
            Self::SetChannelAuth(_) => Amq::CHANNEL_AUTH_SET,
            Self::SetAuthority(SetAuthority { delete: true, .. }) => Amq::AUTHORITY_DELETED,
            Self::SetAuthority(_) => Amq::AUTHORITY_SET,
            Self::NoEffect { .. } => Amq::NO_EFFECT,
            Self::Display(_) | Self::ResetQueueStatistics { .. } | Self::End => return None,
        })
    }

    /// Returns the attributes that the command sets but that may have no effect in this version. They are
    /// stored and displayed, and the user should be warned about them.
    pub fn without_effect(&self) -> Vec<(Attribute, Effect)> {
        self.rows_without_effect().map(|row| (row.attribute(), row.effect())).collect()
    }

    /// Returns the table rows of the attributes that [`Command::without_effect`] returns.
    pub fn rows_without_effect(&self) -> impl Iterator<Item = &'static Row> {
        let given = match self {
            Self::Define(define) => Some((define.kind, &define.attributes)),
            Self::Alter(alter) => Some((alter.kind, &alter.attributes)),
            Self::SetChannelAuth(SetChannelAuth { kind: Some(kind), attributes, .. }) => {
                Some((*kind, attributes))
            }
            _ => None,
        };
        let rows = given
            .into_iter()
            .flat_map(|(kind, given)| given.iter().filter_map(move |(attribute, _)| row(kind, attribute)));
        rows.filter(|row| row.effect() != Effect::Now)
    }

    /// Returns the effect of the command as a whole. Its object may belong to an unsupported MQ feature.
    pub fn effect(&self) -> Effect {
        let kind = match self {
            Self::NoEffect { .. } => return Effect::Never,
            Self::Define(Define { attributes, .. }) | Self::Alter(Alter { attributes, .. })
                if attributes.is(Attribute::TARGTYPE, Keyword::TOPIC) =>
            {
                return Effect::Never;
            }
            Self::Start(Start { what: ComponentKind::Service, .. })
            | Self::Stop(Stop::Other { what: ComponentKind::Service, .. }) => return Effect::IfAllowed,
            Self::Define(define) => define.kind,
            Self::Alter(alter) => alter.kind,
            _ => return Effect::Now,
        };
        if UNSUPPORTED_KINDS.contains(kind) { Effect::Never } else { Effect::Now }
    }
}

/// The kinds that are validated, stored and displayed, but have no effect.
const UNSUPPORTED_KINDS: Kinds = Kinds::of(&[
    ObjectKind::ClientConnection,
    ObjectKind::ClusterReceiver,
    ObjectKind::ClusterSender,
    ObjectKind::TelemetryChannel,
    ObjectKind::AmqpChannel,
    ObjectKind::CrlLdap,
    ObjectKind::Ocsp,
    ObjectKind::IdpwLdap,
    ObjectKind::Topic,
    ObjectKind::Subscription,
    ObjectKind::CommInfo,
]);
