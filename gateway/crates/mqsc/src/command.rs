//! What a command says, with every value checked. Whether it can be done is for the queue manager to say.

use std::fmt;

use mq_wire::{ChannelName, Chars, NameError, ObjectName, QMgrName, QName};

use crate::amq::Amq;
use crate::attributes::Attributes;
use crate::filter::Filter;
use crate::kind::{Kinds, ObjectKind};
use crate::outcome::DisplayedObject;
use crate::table::{Effect, Row, is_always_shown, row, rows};
use crate::value::Value;
use crate::verb::Verb;
use crate::words::Attribute;

/// A command of a script.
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
    /// CLEAR QLOCAL: takes all messages off it.
    Clear {
        /// The queue.
        queue: Name,
    },
    /// MOVE QLOCAL: puts the messages of a queue on another.
    Move {
        /// From this queue.
        from: Name,
        /// To this one.
        to: Name,
        /// Whether the other may have messages already.
        add: bool,
    },
    /// START
    Start(Start),
    /// STOP
    Stop(Stop),
    /// PING QMGR, which is always answered.
    PingQueueManager,
    /// PING CHANNEL: so many bytes to the other end and back.
    PingChannel {
        /// The channel.
        channel: Name,
        /// Bytes of data.
        length: i32,
    },
    /// RESET CHANNEL: the number that its next message has.
    ResetChannel {
        /// The channel.
        channel: Name,
        /// The number.
        sequence: i32,
    },
    /// RESET QSTATS: what was put on and got from queues since it was last asked.
    ResetQueueStatistics {
        /// Which queues.
        pattern: Pattern,
    },
    /// RESET QMGR TYPE(STATISTICS): what has been counted is written and begins anew.
    ResetStatistics,
    /// RESOLVE CHANNEL: what becomes of a batch that is in doubt.
    ResolveChannel {
        /// The channel.
        channel: Name,
        /// Committed, or backed out.
        commit: bool,
    },
    /// REFRESH SECURITY: users and certificates are read again.
    RefreshSecurity,
    /// SET CHLAUTH
    SetChannelAuth(SetChannelAuth),
    /// SET AUTHREC, DELETE AUTHREC
    SetAuthority(SetAuthority),
    /// A command for a part of MQ that is not offered: it is right, and changes nothing.
    NoEffect {
        /// What it would do.
        verb: Verb,
        /// To what.
        noun: &'static str,
    },
    /// END: nothing behind it is read.
    End,
}

/// DEFINE: what is not among the attributes comes from `like`, else from the default object as it now is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Define {
    /// What to define.
    pub kind: ObjectKind,
    /// Its name.
    pub name: Name,
    /// The object that lends its attributes.
    pub like: Option<Name>,
    /// Whether an object of this name and kind is replaced; its messages stay.
    pub replace: bool,
    /// What is given.
    pub attributes: Attributes,
}

/// ALTER: only what is named changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alter {
    /// What to alter.
    pub kind: ObjectKind,
    /// Its name; blank for the queue manager.
    pub name: Name,
    /// Whether it is altered although somebody uses it.
    pub force: bool,
    /// What is given.
    pub attributes: Attributes,
}

/// DELETE
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    /// What it may be; several, since DELETE CHANNEL does not say the type.
    pub kinds: Kinds,
    /// Its name.
    pub name: Name,
    /// Whether its messages are deleted with it.
    pub purge: bool,
    /// Whether the authority records with just its name stay (AUTHREC(NO)).
    pub keep_authority: bool,
    /// Whether it is no failure that there is none (IGNSTATE).
    pub ignore_state: bool,
}

/// DISPLAY
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Display {
    /// Which kinds of objects.
    pub kinds: Kinds,
    /// Which names; everything for the queue manager.
    pub pattern: Pattern,
    /// Which attributes.
    pub show: Show,
    /// Only those with such a value (WHERE).
    pub filter: Option<Filter>,
    /// Only those that have these values: what stands beside the name in DISPLAY CHSTATUS, CHLAUTH and AUTHREC.
    pub select: Vec<(Attribute, Value)>,
    /// How names of records that may have wildcards themselves are compared with the one that is given.
    pub matching: Matching,
}

/// MATCH of DISPLAY CHLAUTH and AUTHREC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Matching {
    /// A `*` at the end stands for any end.
    #[default]
    Generic,
    /// The profile must be written as the name is, wildcards and all (EXACT).
    Exact,
    /// All records that are about such a name (ALL, PROFILE, MEMBERSHIP).
    All,
    /// What would become of a connection, and why (RUNCHECK).
    RunCheck,
}

impl Display {
    /// All of some kinds, with what a list of attributes says.
    pub fn of(kinds: Kinds, pattern: Pattern, show: Show) -> Self {
        Self { kinds, pattern, show, filter: None, select: Vec::new(), matching: Matching::default() }
    }

    /// An object with these values as it is shown; none if it is not among those that were asked for.
    pub fn object(
        &self,
        kind: ObjectKind,
        name: Name,
        value: impl Fn(Attribute) -> Option<Value>,
    ) -> Option<DisplayedObject> {
        // WHERE(PASSWORD LK 'a*') would tell a password letter by letter.
        let is_open = |attribute: &Attribute| !row(kind, *attribute).is_some_and(Row::is_secret);
        let of_filter = self.filter.as_ref().and_then(Filter::attribute).filter(is_open).and_then(&value);
        if self.filter.as_ref().is_some_and(|filter| !filter.matches(kind, of_filter.as_ref())) {
            return None;
        }
        if !self.select.iter().all(|(attribute, wanted)| value(*attribute).as_ref() == Some(wanted)) {
            return None;
        }
        let shown = self.attributes(kind).filter_map(|attribute| Some((attribute, value(attribute)?)));
        Some(DisplayedObject { kind, name, attributes: shown.collect() })
    }

    /// The attributes to show of an object of this kind, in the order in which they are printed: that of the filter always.
    pub fn attributes(&self, kind: ObjectKind) -> impl Iterator<Item = Attribute> {
        let filtered = self.filter.as_ref().and_then(Filter::attribute);
        rows(kind).filter(|row| row.allows(Verb::Display)).map(Row::attribute).filter(move |attribute| {
            Some(*attribute) == filtered || self.show.has(*attribute) || is_always_shown(kind, *attribute)
        })
    }
}

/// What can be started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Runs {
    /// A channel.
    Channel,
    /// The channel initiator; its name is that of the initiation queue.
    ChannelInitiator,
    /// The command server, which has no name.
    CommandServer,
    /// A listener.
    Listener,
    /// A service.
    Service,
}

/// START
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// What.
    pub what: Runs,
    /// Its name.
    pub name: Name,
    /// Whether it is no failure that it runs (IGNSTATE).
    pub ignore_state: bool,
}

/// STOP
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    /// STOP CHANNEL
    Channel(StopChannel),
    /// STOP CHINIT, CMDSERV, LISTENER, SERVICE
    Other {
        /// What.
        what: Runs,
        /// Its name.
        name: Name,
        /// Whether it is no failure that it does not run (IGNSTATE).
        ignore_state: bool,
    },
    /// STOP CONN
    Connection {
        /// Its identifier in hexadecimal, as DISPLAY CONN shows it.
        connection: String,
    },
}

/// How fast a channel is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopMode {
    /// After the batch.
    Quiesce,
    /// At once.
    Force,
    /// At once, and whatever it does.
    Terminate,
}

/// STOP CHANNEL
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopChannel {
    /// The channel.
    pub name: Name,
    /// How fast.
    pub mode: StopMode,
    /// Whether it stays stopped; else it is inactive, and may start again by itself.
    pub stays_stopped: bool,
    /// Only to this queue manager.
    pub queue_manager: Option<Name>,
    /// Only with this partner.
    pub connection: Option<String>,
    /// Whether it is no failure that it does not run (IGNSTATE).
    pub ignore_state: bool,
}

/// SET CHLAUTH
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetChannelAuth {
    /// The type of the record; none for ACTION(REMOVEALL) of all types.
    pub kind: Option<ObjectKind>,
    /// The channels: a name, which may have `*` in it.
    pub profile: Name,
    /// What to do with it.
    pub action: RecordAction,
    /// What is given.
    pub attributes: Attributes,
}

/// What SET CHLAUTH does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordAction {
    /// Adds a record, or addresses and users to one.
    Add,
    /// A record is as it is given, whatever it was.
    Replace,
    /// Removes a record, or addresses and users from one.
    Remove,
    /// Removes all records of the profile and type.
    RemoveAll,
}

/// SET AUTHREC, DELETE AUTHREC
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetAuthority {
    /// The objects: a name, which may have wildcards in it.
    pub profile: Name,
    /// Whether the records are deleted.
    pub delete: bool,
    /// Type of the objects, who, and what is added and removed.
    pub attributes: Attributes,
}

/// The name of an object, checked for the length that its kind allows: 20 for channels, 48 for all others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Name(ObjectName);

impl Name {
    /// No name.
    pub const BLANK: Self = Self(ObjectName::BLANK);

    pub(crate) fn checked(name: ObjectName) -> Self {
        Self(name)
    }

    /// A name of at most so many characters.
    pub(crate) fn new(text: &str, length_max: usize) -> Result<Self, NameError> {
        let text = text.trim_end_matches(' ');
        let name = ObjectName::new(text)?;
        if text.len() > length_max {
            return Err(NameError::TooLong { name: text.to_owned(), max: length_max });
        }
        Ok(Self(name))
    }

    /// The name of an object.
    pub fn object(self) -> ObjectName {
        self.0
    }

    /// The name of a queue.
    pub fn queue(self) -> QName {
        QName(self.0.0)
    }

    /// The name of a channel.
    pub fn channel(self) -> ChannelName {
        ChannelName(Chars::cut(&self.0.0.text()))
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
        Self(ObjectName(Chars::cut(&name.0.text())))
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

/// Which names a DISPLAY is about: one, or all that begin with something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pattern {
    /// Exactly this one.
    Specific(Name),
    /// `NAME*`; for `*` the name is blank.
    Generic(Name),
}

impl Pattern {
    /// Every name.
    pub const ALL: Self = Self::Generic(Name::BLANK);

    /// A name, or the beginning of names with `*` behind it.
    pub(crate) fn new(text: &str, length_max: usize) -> Result<Self, NameError> {
        match text.strip_suffix('*') {
            Some("") => Ok(Self::ALL),
            Some(beginning) => Name::new(beginning, length_max).map(Self::Generic),
            None => Name::new(text, length_max).map(Self::Specific),
        }
    }

    /// The same of names that may have wildcards in themselves.
    pub(crate) fn of_profile(text: &str) -> Self {
        let name = |text: &str| Name(ObjectName(Chars::cut(text)));
        match text.strip_suffix('*') {
            Some("") => Self::ALL,
            Some(beginning) => Self::Generic(name(beginning)),
            None => Self::Specific(name(text)),
        }
    }

    /// Whether it is about this name.
    pub fn matches(&self, name: Name) -> bool {
        match self {
            Self::Specific(wanted) => *wanted == name,
            Self::Generic(beginning) => name.0.trimmed().starts_with(beginning.0.trimmed()),
        }
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Specific(name) => write!(f, "{name}"),
            Self::Generic(beginning) => write!(f, "{beginning}*"),
        }
    }
}

/// Which attributes a DISPLAY shows. Name and type are always shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Show {
    /// Name and type only: a generic name without a list.
    Identity,
    /// All there are: ALL, or a specific name without a list.
    All,
    /// These, where an object has them.
    Listed(Vec<Attribute>),
}

impl Show {
    fn has(&self, attribute: Attribute) -> bool {
        match self {
            Self::Identity => false,
            Self::All => true,
            Self::Listed(listed) => listed.contains(&attribute),
        }
    }
}

impl Command {
    /// The message when it has been done; none for DISPLAY, whose message comes with each object, and END.
    pub fn done(&self) -> Option<Amq> {
        Some(match self {
            Self::Define(define) => Amq::created(define.kind),
            Self::Alter(alter) => Amq::changed(alter.kind),
            Self::Delete(delete) => Amq::deleted(delete.kinds.iter().next()?),
            Self::Clear { .. } => Amq::QUEUE_CLEARED,
            Self::Move { .. } => Amq::QUEUE_MOVED,
            Self::Start(start) => match start.what {
                Runs::Channel => Amq::CHANNEL_START,
                Runs::ChannelInitiator => Amq::CHANNEL_INITIATOR_STARTED,
                Runs::CommandServer => Amq::COMMAND_SERVER_STARTED,
                Runs::Listener => Amq::LISTENER_START,
                Runs::Service => Amq::SERVICE_START,
            },
            Self::Stop(Stop::Channel(_)) => Amq::CHANNEL_STOP,
            Self::Stop(Stop::Connection { .. }) => Amq::CONNECTION_STOP,
            Self::Stop(Stop::Other { what: Runs::CommandServer, .. }) => Amq::COMMAND_SERVER_ENDED,
            Self::Stop(Stop::Other { what: Runs::Service, .. }) => Amq::SERVICE_STOP,
            Self::Stop(Stop::Other { what: Runs::ChannelInitiator, .. }) => Amq::CHANNEL_INITIATOR_STOP,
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

    /// The attributes that it sets and that have no effect in this version: they are kept and shown, and a script's
    /// author should be told.
    pub fn without_effect(&self) -> Vec<(Attribute, Effect)> {
        self.rows_without_effect().map(|row| (row.attribute(), row.effect())).collect()
    }

    /// The rows of the attributes that [`Command::without_effect`] returns.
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

    /// Whether it has an effect as a whole: its object may belong to a part of MQ that is not offered.
    pub fn effect(&self) -> Effect {
        let kind = match self {
            Self::NoEffect { .. } => return Effect::Never,
            Self::Start(Start { what: Runs::Service, .. })
            | Self::Stop(Stop::Other { what: Runs::Service, .. }) => return Effect::IfAllowed,
            Self::Define(define) => define.kind,
            Self::Alter(alter) => alter.kind,
            _ => return Effect::Now,
        };
        if NOT_OFFERED.contains(kind) { Effect::Never } else { Effect::Now }
    }
}

/// Kinds that are checked, kept and shown, and that is all.
const NOT_OFFERED: Kinds = Kinds::of(&[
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
