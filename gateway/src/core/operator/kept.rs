//! Keeps a start from undoing an operator's changes, or reports that it has.
//!
//! For each object that the startup scripts name, a record has digests of its commands and of the definition that they
//! left. The first shows whether a script was edited, and the second whether someone has changed the object since.
//!
//! | key | value |
//! |---|---|
//! | `gOs` | nothing; absent in a store whose scripts ran without leaving records |
//! | `gOs` subject | the two digests, big-endian |
//! | `gOp` source | 1 if an operator has paused the source, or 0 if stopped |

use std::collections::{BTreeMap, BTreeSet};

use mqsc::{
    Attribute, AttributeSelection, Attributes, Command, Display, DisplayedObject, Keyword, Kinds, Name,
    Namespace, ObjectKind, Pattern,
};
use store::{Batch, Commit, Recovered};
use twox_hash::XxHash64;

use super::incidents::IncidentKind;
use crate::clock;
use crate::core::event_loop::{Core, Turn};

const SCRIPTS: &[u8] = b"gOs";
const SOURCES: &[u8] = b"gOp";
/// The maximum number of records in one commit.
const COMMIT_RECORDS_MAX: usize = 1_000;
/// The maximum number of overridden objects that `status` names.
const LISTED_MAX: usize = 10;

/// What a command defines: an object, the queue manager, or the CHLAUTH or AUTHREC records of one profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Subject {
    namespace: Namespace,
    name: Name,
}

impl Subject {
    /// Returns `None` for a command that changes no definition, such as START.
    pub(crate) fn of_command(command: &Command) -> Option<Self> {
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

    fn new(kind: ObjectKind, name: Name, attributes: &Attributes) -> Self {
        let is_queue_manager = kind == ObjectKind::QueueManager
            || (kind == ObjectKind::AuthorityRecord && attributes.is(Attribute::OBJTYPE, Keyword::QMGR));
        Self { namespace: kind.namespace(), name: if is_queue_manager { Name::BLANK } else { name } }
    }

    fn is_profile(self) -> bool {
        matches!(self.namespace, Namespace::ChannelAuth | Namespace::Authority)
    }

    /// Returns the name for operators, which is also part of the stored key.
    fn label(self) -> String {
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

fn kinds_in(namespace: Namespace) -> Kinds {
    match namespace {
        Namespace::ChannelAuth => Kinds::CHANNEL_AUTHS,
        Namespace::Authority => Kinds::of(&[ObjectKind::AuthorityRecord]),
        _ => Kinds::of(&Vec::from_iter(
            ObjectKind::ALL.iter().copied().filter(|kind| kind.namespace() == namespace),
        )),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ScriptRecord {
    commands: u64,
    definition: u64,
}

#[derive(Debug, Default)]
pub(in crate::core) struct KeptChanges {
    /// The records, by the label of their subject.
    scripts: BTreeMap<String, ScriptRecord>,
    /// Whether the scripts may have run without leaving records.
    predates_records: bool,
    /// Whether each source that was stopped or paused before this start is only paused.
    sources: BTreeMap<String, bool>,
}

impl KeptChanges {
    pub(in crate::core) fn recover(recovered: &Recovered, batch: &mut Batch) -> Self {
        let mut kept = Self { predates_records: !recovered.keyed.is_empty(), ..Self::default() };
        for (key, value) in &recovered.keyed {
            if key == SCRIPTS {
                kept.predates_records = false;
            } else if let Some(label) = key.strip_prefix(SCRIPTS)
                && let [commands, definition] = value.as_chunks().0
            {
                let record = ScriptRecord {
                    commands: u64::from_be_bytes(*commands),
                    definition: u64::from_be_bytes(*definition),
                };
                kept.scripts.insert(String::from_utf8_lossy(label).into_owned(), record);
            } else if let Some(source) = key.strip_prefix(SOURCES) {
                kept.sources.insert(String::from_utf8_lossy(source).into_owned(), value.first() == Some(&1));
            }
        }
        if recovered.keyed.is_empty() {
            let mut commit = Commit::default();
            commit.set(SCRIPTS, Vec::new());
            batch.commit(commit);
        }
        kept
    }
}

/// The subjects of the startup scripts, and what is known about them before the scripts run.
#[derive(Debug, Default)]
pub(crate) struct ScriptPlan {
    /// The digest of each subject's commands.
    commands: BTreeMap<Subject, u64>,
    /// The subjects whose commands do not run.
    skipped: BTreeSet<Subject>,
    /// The subjects for which a command has failed, so that the next start must run them again.
    failed: BTreeSet<Subject>,
    /// The definitions that have changed since the scripts left them.
    changed: BTreeMap<Subject, String>,
}

impl ScriptPlan {
    pub(crate) fn add(&mut self, subject: Subject, command_text: &str) {
        let digest = self.commands.entry(subject).or_default();
        let words = command_text.split_whitespace();
        *digest = words.fold(*digest, |digest, word| XxHash64::oneshot(digest, word.as_bytes()));
    }

    pub(crate) fn skips(&self, command: &Command) -> bool {
        Subject::of_command(command).is_some_and(|subject| self.skipped.contains(&subject))
    }

    pub(crate) fn record_failure(&mut self, subject: Subject) {
        self.failed.insert(subject);
    }
}

impl Core {
    /// Completes a plan before the scripts run. With `keeps_changes`, commands that have run before are skipped.
    pub(crate) fn plan_scripts(&self, mut plan: ScriptPlan, keeps_changes: bool) -> ScriptPlan {
        let mut profiles = self.profile_definitions(&plan);
        for (subject, commands) in &plan.commands {
            let record = self.kept.scripts.get(&subject.label());
            if keeps_changes && record.is_some_and(|record| record.commands == *commands) {
                plan.skipped.insert(*subject);
            } else if record.is_some() || self.kept.predates_records {
                let definition = self.definition_of(*subject, &mut profiles);
                let digest = XxHash64::oneshot(0, definition.as_bytes());
                if record.map_or(!definition.is_empty(), |record| record.definition != digest) {
                    plan.changed.insert(*subject, definition);
                }
            }
        }
        plan
    }

    /// Saves the records after the scripts have run, and reports the changes that they have undone.
    pub(crate) fn finish_scripts(&mut self, plan: &ScriptPlan, keeps_changes: bool, turn: &mut Turn) {
        let mut profiles = self.profile_definitions(plan);
        let mut previous = std::mem::take(&mut self.kept.scripts);
        let mut overridden = Vec::new();
        let mut commit = Commit::default();
        let mut write = |label: &str, value: Option<Vec<u8>>| {
            let key = [SCRIPTS, label.as_bytes()].concat();
            match value {
                Some(value) => commit.set(key, value),
                None => commit.remove(key),
            }
            if commit.changes.len() >= COMMIT_RECORDS_MAX {
                turn.batch.commit(std::mem::take(&mut commit));
            }
        };
        // A start without scripts, perhaps with the wrong configuration, must not make the next one run them all.
        if plan.commands.is_empty() {
            self.kept.scripts.append(&mut previous);
        }
        for (subject, commands) in &plan.commands {
            let label = subject.label();
            let old = previous.remove(&label);
            if let Some(old) = old.filter(|_| plan.skipped.contains(subject)) {
                self.kept.scripts.insert(label, old);
                continue;
            }
            let definition = self.definition_of(*subject, &mut profiles);
            if let Some(before) = plan.changed.get(subject).filter(|before| **before != definition) {
                overridden.push(describe_override(*subject, before, &definition));
            }
            let record = ScriptRecord {
                commands: if plan.failed.contains(subject) { 0 } else { *commands },
                definition: XxHash64::oneshot(0, definition.as_bytes()),
            };
            if old != Some(record) {
                write(
                    &label,
                    Some([record.commands.to_be_bytes(), record.definition.to_be_bytes()].concat()),
                );
            }
            self.kept.scripts.insert(label, record);
        }
        previous.keys().for_each(|label| write(label, None));
        if std::mem::take(&mut self.kept.predates_records) {
            write("", Some(Vec::new()));
        }
        turn.batch.commit(commit);
        self.report_overrides(overridden, keeps_changes);
    }

    /// Returns the sources that were stopped or paused before this start, and whether each is only paused.
    pub(crate) fn halted_sources(&self) -> BTreeMap<String, bool> {
        self.kept.sources.clone()
    }

    /// Records that sources are stopped or paused, or with `None` that they run.
    pub(crate) fn keep_source_states(sources: &[String], is_paused: Option<bool>, turn: &mut Turn) {
        let mut commit = Commit::default();
        for source in BTreeSet::from_iter(sources) {
            let key = [SOURCES, source.as_bytes()].concat();
            match is_paused {
                Some(is_paused) => commit.set(key, vec![u8::from(is_paused)]),
                None => commit.remove(key),
            }
        }
        turn.batch.commit(commit);
    }

    fn report_overrides(&mut self, mut overridden: Vec<String>, keeps_changes: bool) {
        if overridden.is_empty() {
            return;
        }
        let unlisted = overridden.split_off(overridden.len().min(LISTED_MAX));
        if !unlisted.is_empty() {
            tracing::warn!(changes = unlisted.join(", "), "the startup scripts undid further changes");
            overridden.push(format!("and {} more", unlisted.len()));
        }
        let remedy = match keeps_changes {
            true => {
                "their commands are new or were edited, so make the changes again if they are still needed"
            }
            false => {
                "make the changes again, and set [gateway] keep_operator_changes = true or put them into the scripts"
            }
        };
        let description = format!("the startup scripts undid changes to {}: {remedy}", overridden.join(", "));
        self.process.incidents.record(IncidentKind::ScriptOverride, description);
    }

    /// Returns the CHLAUTH and AUTHREC records by profile. They are listed together, because any DISPLAY visits them all.
    fn profile_definitions(&self, plan: &ScriptPlan) -> BTreeMap<Subject, String> {
        let mut definitions = BTreeMap::<Subject, String>::new();
        if plan.commands.keys().any(|subject| subject.is_profile()) {
            let kinds = kinds_in(Namespace::ChannelAuth).and(kinds_in(Namespace::Authority));
            for (subject, definition) in self.definitions(kinds, Pattern::ALL) {
                definitions.entry(subject).or_default().push_str(&definition);
            }
        }
        definitions
    }

    /// Returns the MQSC that would recreate a subject, which is empty if it does not exist.
    fn definition_of(&self, subject: Subject, profiles: &mut BTreeMap<Subject, String>) -> String {
        if subject.is_profile() {
            return profiles.remove(&subject).unwrap_or_default();
        }
        let pattern =
            if subject.name == Name::BLANK { Pattern::ALL } else { Pattern::Specific(subject.name) };
        self.definitions(kinds_in(subject.namespace), pattern).map(|(_, definition)| definition).collect()
    }

    fn definitions(&self, kinds: Kinds, pattern: Pattern) -> impl Iterator<Item = (Subject, String)> {
        let display = Display::new(kinds, pattern, AttributeSelection::All);
        let (objects, _) = self.queue_manager.display(clock::now().into(), &display, None);
        objects.into_iter().map(|DisplayedObject { kind, name, attributes }| {
            let attributes = Attributes::from_iter(attributes);
            (Subject::new(kind, name, &attributes), mqsc::definition(kind, name, &attributes, false))
        })
    }
}

/// Names a subject with the settings that it has lost. Quoted values are left out, because they may be secrets.
fn describe_override(subject: Subject, before: &str, after: &str) -> String {
    let label = subject.label();
    if before.is_empty() {
        return format!("{label}, which was deleted");
    }
    if after.is_empty() || subject.is_profile() {
        return label;
    }
    let settings = |definition| str::lines(definition).skip(1).map(|line| line.trim_matches([' ', '+']));
    let lost = settings(before).filter(|setting| settings(after).all(|other| other != *setting));
    let shown = lost.map(|setting| setting.split_once("('").map_or(setting, |(word, _)| word));
    format!("{label} [{}]", Vec::from_iter(shown).join(" "))
}
