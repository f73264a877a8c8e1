//! REFRESH QMGR TYPE(CONFIGEV), which requests configuration events for existing objects.
//!
//! [`Command`] is exhaustive and released, so this command has no variant of its own. It is represented as an
//! ALTER of the queue manager's status, which no other command produces.

use std::fmt;

use crate::command::{Alter, Command, Name, Pattern};
use crate::kind::{Kinds, ObjectKind};
use crate::print::quoted;
use crate::value::Value;
use crate::words::Attribute;

/// The maximum of INCLINT, in minutes.
pub(crate) const MINUTES_MAX: i32 = 999_999;

/// The values of OBJECT. The first is the default.
pub(crate) const OBJECT_TYPES: &[ObjectType] = {
    use ObjectKind as O;
    const fn one(word: &'static str, number: i32, kind: O) -> ObjectType {
        ObjectType { word, number, kinds: Kinds::of(&[kind]) }
    }
    const OTHERS: Kinds = Kinds::of(&[
        O::QueueManager,
        O::AuthorityRecord,
        O::CommInfo,
        O::Listener,
        O::Namelist,
        O::Process,
        O::Service,
        O::Topic,
    ]);
    const ALL: Kinds =
        OTHERS.and(Kinds::QUEUES).and(Kinds::CHANNELS).and(Kinds::AUTH_INFOS).and(Kinds::CHANNEL_AUTHS);
    &[
        ObjectType { word: "ALL", number: 1001, kinds: ALL },
        ObjectType { word: "AUTHINFO", number: 7, kinds: Kinds::AUTH_INFOS },
        one("AUTHREC", 1022, O::AuthorityRecord),
        ObjectType { word: "CHANNEL", number: 6, kinds: Kinds::CHANNELS },
        ObjectType { word: "CHLAUTH", number: 1016, kinds: Kinds::CHANNEL_AUTHS },
        one("COMMINFO", 9, O::CommInfo),
        one("LISTENER", 11, O::Listener),
        one("NAMELIST", 2, O::Namelist),
        one("PROCESS", 3, O::Process),
        one("QALIAS", 1002, O::AliasQueue),
        one("QLOCAL", 1004, O::LocalQueue),
        one("QMGR", 5, O::QueueManager),
        one("QMODEL", 1003, O::ModelQueue),
        one("QREMOTE", 1005, O::RemoteQueue),
        ObjectType { word: "QUEUE", number: 1, kinds: Kinds::QUEUES },
        one("SERVICE", 12, O::Service),
        one("TOPIC", 8, O::Topic),
    ]
};

/// A REFRESH QMGR TYPE(CONFIGEV) command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct RefreshConfiguration {
    pub(crate) object_type: ObjectType,
    /// The names to match.
    pub pattern: Pattern,
    /// Selects only objects that changed within this many minutes (INCLINT). Zero selects all.
    pub minutes: i32,
}

/// A value of OBJECT, with its MQOT number for PCF.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ObjectType {
    pub(crate) word: &'static str,
    number: i32,
    kinds: Kinds,
}

impl ObjectType {
    pub(crate) fn from_number(number: i32) -> Option<Self> {
        OBJECT_TYPES.iter().find(|known| known.number == number).copied()
    }
}

impl RefreshConfiguration {
    /// The command without any selection.
    pub(crate) const ALL: Self = Self { object_type: OBJECT_TYPES[0], pattern: Pattern::ALL, minutes: 0 };

    /// Returns the kinds of objects to report.
    pub fn kinds(&self) -> Kinds {
        self.object_type.kinds
    }

    /// Returns the parameters of `command`, if it is a REFRESH QMGR TYPE(CONFIGEV).
    pub fn from_command(command: &Command) -> Option<Self> {
        let Command::Alter(Alter { kind: ObjectKind::QueueManagerStatus, attributes, .. }) = command else {
            return None;
        };
        Some(Self {
            object_type: ObjectType::from_number(attributes.int(Attribute::OBJTYPE)?)?,
            pattern: Pattern::from_profile(attributes.text(Attribute::OBJNAME)?),
            minutes: attributes.int(Attribute::STATINT)?,
        })
    }

    pub(crate) fn into_command(self) -> Command {
        let attributes = [
            (Attribute::OBJTYPE, Value::Int(self.object_type.number)),
            (Attribute::OBJNAME, Value::Text(self.pattern.to_string())),
            (Attribute::STATINT, Value::Int(self.minutes)),
        ];
        let (kind, attributes) = (ObjectKind::QueueManagerStatus, attributes.into_iter().collect());
        Command::Alter(Alter { kind, name: Name::BLANK, force: false, attributes })
    }
}

impl fmt::Display for RefreshConfiguration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (object, name) = (self.object_type.word, quoted(&self.pattern.to_string()));
        write!(f, "REFRESH QMGR TYPE(CONFIGEV) OBJECT({object}) NAME({name}) INCLINT({})", self.minutes)
    }
}
