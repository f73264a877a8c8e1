//! Decides which commands of the startup scripts have to run.

use std::collections::{BTreeMap, BTreeSet};

use mqsc::{Attribute, Attributes, Command, Keyword, Kinds, Name, Namespace, ObjectKind, RecordAction};
use twox_hash::XxHash64;

/// The attributes that tell the CHLAUTH records of one profile and type apart.
const MATCHED_BY: [Attribute; 5] =
    [Attribute::ADDRESS, Attribute::CLNTUSER, Attribute::QMNAME, Attribute::SSLPEER, Attribute::SSLCERTI];

/// The commands of the startup scripts, and what is known about them before they run.
#[derive(Debug, Default)]
pub(crate) struct ScriptPlan {
    /// The digests of each subject's commands, and whether each has been applied.
    pub(super) commands: BTreeMap<Subject, BTreeMap<u64, bool>>,
    /// The settings of the subjects that have changed since the scripts left them.
    pub(super) changed: BTreeMap<Subject, Vec<String>>,
    /// What the commands that have been scheduled so far will set.
    scheduled: BTreeMap<Subject, Scope>,
}

/// Identifies a command that changes a definition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommandId {
    subject: Subject,
    digest: u64,
}

impl CommandId {
    /// Returns `None` for a command that changes no definition, such as START.
    pub(crate) fn new(command: &Command, text: &str) -> Option<Self> {
        // Outside quotes, neither case nor blanks matter.
        let pieces = text.split('\'').enumerate().map(|(index, piece)| match index % 2 {
            0 => piece.split_whitespace().collect::<String>().to_ascii_uppercase(),
            _ => piece.to_owned(),
        });
        let digest = pieces.fold(0, |digest, piece| XxHash64::oneshot(digest, piece.as_bytes()));
        Some(Self { subject: Subject::of_command(command)?, digest })
    }
}

impl ScriptPlan {
    pub(crate) fn add(&mut self, id: CommandId) {
        self.set_applied(id, false);
    }

    /// Returns whether the next command must run, because it is new or because an earlier one will overwrite its effect.
    pub(crate) fn schedule(&mut self, id: CommandId, command: &Command) -> bool {
        let is_applied =
            self.commands.get(&id.subject).and_then(|commands| commands.get(&id.digest)) == Some(&true);
        let scope = Scope::of(command);
        if is_applied && self.scheduled.get(&id.subject).is_none_or(|earlier| !earlier.overlaps(&scope)) {
            return false;
        }
        self.set_applied(id, false);
        self.scheduled.entry(id.subject).or_insert(Scope::Parts(BTreeSet::new())).extend(scope);
        true
    }

    /// Returns whether any command for a subject was scheduled.
    pub(super) fn has_run(&self, subject: Subject) -> bool {
        self.scheduled.contains_key(&subject)
    }

    pub(crate) fn set_applied(&mut self, id: CommandId, is_applied: bool) {
        self.commands.entry(id.subject).or_default().insert(id.digest, is_applied);
    }
}

/// What a command sets within its subject.
#[derive(Debug)]
enum Scope {
    Whole,
    /// Some attributes of an object, or some records of a profile.
    Parts(BTreeSet<String>),
}

impl Scope {
    fn of(command: &Command) -> Self {
        Self::Parts(match command {
            Command::Alter(alter) => {
                alter.attributes.iter().map(|(attribute, _)| attribute.to_string()).collect()
            }
            Command::SetAuthority(set) => {
                let entities =
                    set.attributes.texts(Attribute::PRINCIPAL).chain(set.attributes.texts(Attribute::GROUP));
                entities.map(str::to_owned).collect()
            }
            Command::SetChannelAuth(set) if set.action != RecordAction::RemoveAll => {
                let matched = MATCHED_BY.map(|attribute| set.attributes.text(attribute).unwrap_or_default());
                [format!("{:?} {matched:?}", set.kind)].into()
            }
            _ => return Self::Whole,
        })
    }

    fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Parts(own), Self::Parts(others)) => !own.is_disjoint(others),
            _ => true,
        }
    }

    fn extend(&mut self, other: Self) {
        match (&mut *self, other) {
            (Self::Parts(own), Self::Parts(others)) => own.extend(others),
            _ => *self = Self::Whole,
        }
    }
}

/// What a command defines: an object, the queue manager, or the CHLAUTH or AUTHREC records of one profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Subject {
    pub(super) namespace: Namespace,
    pub(super) name: Name,
}

impl Subject {
    /// Returns `None` for a command that changes no definition, such as START.
    fn of_command(command: &Command) -> Option<Self> {
        let none = Attributes::new();
        Some(match command {
            Command::Define(define) => Self::new(define.kind, define.name, &none),
            Command::Alter(alter) => Self::new(alter.kind, alter.name, &none),
            Command::Delete(delete) => Self::new(delete.kinds.iter().next()?, delete.name, &none),
            Command::SetChannelAuth(set) => Self { namespace: Namespace::ChannelAuth, name: set.profile },
            Command::SetAuthority(set) => {
                Self::new(ObjectKind::AuthorityRecord, set.profile, &set.attributes)
            }
            _ => return None,
        })
    }

    pub(super) fn new(kind: ObjectKind, name: Name, attributes: &Attributes) -> Self {
        let is_queue_manager = kind == ObjectKind::QueueManager
            || (kind == ObjectKind::AuthorityRecord && attributes.is(Attribute::OBJTYPE, Keyword::QMGR));
        Self { namespace: kind.namespace(), name: if is_queue_manager { Name::BLANK } else { name } }
    }

    pub(super) fn is_profile(self) -> bool {
        matches!(self.namespace, Namespace::ChannelAuth | Namespace::Authority)
    }

    /// Returns the name for operators, which is also part of the stored key.
    pub(super) fn label(self) -> String {
        let word = match self.namespace {
            Namespace::QueueManager => return "QMGR".to_owned(),
            Namespace::Authority if self.name == Name::BLANK => return "AUTHREC OBJTYPE(QMGR)".to_owned(),
            Namespace::Authority => "AUTHREC PROFILE",
            Namespace::ChannelAuth => "CHLAUTH",
            Namespace::ClientChannel => "CLNTCONN",
            namespace => kinds_in(namespace).iter().next().map_or("", ObjectKind::name_word),
        };
        format!("{word}({})", self.name)
    }
}

pub(super) fn kinds_in(namespace: Namespace) -> Kinds {
    match namespace {
        Namespace::ChannelAuth => Kinds::CHANNEL_AUTHS,
        Namespace::Authority => Kinds::of(&[ObjectKind::AuthorityRecord]),
        _ => Kinds::of(&Vec::from_iter(
            ObjectKind::ALL.iter().copied().filter(|kind| kind.namespace() == namespace),
        )),
    }
}
