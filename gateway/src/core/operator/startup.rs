//! Keeps a start from undoing an operator's changes, or reports that it has.
//!
//! For each object that the startup scripts name, a record has digests of the commands that were applied, and of the
//! settings that they left. The former show which commands are new, and the latter what someone has changed since.
//!
//! | key | value |
//! |---|---|
//! | `gOs` | nothing; absent in a store whose scripts ran without leaving records |
//! | `gOs` subject | the number of commands (4 bytes), their digests (8 each), and those of the settings (4 each) |
//! | `gOp` source | 1 if an operator has paused the source, or 0 if stopped |

pub(in crate::core) mod plan;

use std::collections::{BTreeMap, BTreeSet};

use mqsc::{AttributeSelection, Attributes, Display, DisplayedObject, Kinds, Name, Namespace, Pattern};
use store::{Batch, Commit, Recovered};
use twox_hash::XxHash64;

use self::plan::{ScriptPlan, Subject, kinds_in};
use crate::clock;
use crate::core::event_loop::Core;
use crate::core::incidents::IncidentKind;
use crate::core::turn::Turn;

const SCRIPTS: &[u8] = b"gOs";
const SOURCES: &[u8] = b"gOp";
/// The maximum number of records in one commit.
const COMMIT_RECORDS_MAX: usize = 1_000;
/// The maximum number of overridden objects that `status` names.
const LISTED_MAX: usize = 10;

/// An object's attributes, or a profile's records, each as MQSC. An object that does not exist has none.
type Settings = Vec<String>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ScriptRecord {
    commands: BTreeSet<u64>,
    settings: BTreeSet<u32>,
}

impl ScriptRecord {
    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = (self.commands.len() as u32).to_be_bytes().to_vec();
        bytes.extend(self.commands.iter().flat_map(|digest| digest.to_be_bytes()));
        bytes.extend(self.settings.iter().flat_map(|digest| digest.to_be_bytes()));
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (count, rest) = bytes.split_first_chunk()?;
        let (commands, settings) = rest.split_at_checked(8 * u32::from_be_bytes(*count) as usize)?;
        Some(Self {
            commands: commands.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect(),
            settings: settings.as_chunks().0.iter().copied().map(u32::from_be_bytes).collect(),
        })
    }
}

#[derive(Debug, Default)]
pub(in crate::core) struct StartupRecords {
    /// The stored records, by the label of their subject, until the scripts have run.
    scripts: BTreeMap<String, ScriptRecord>,
    /// Whether the scripts may have run without leaving records.
    predates_records: bool,
    /// Whether each source that was stopped or paused before this start is only paused.
    sources: BTreeMap<String, bool>,
}

impl StartupRecords {
    pub(in crate::core) fn recover(recovered: &Recovered, batch: &mut Batch) -> Self {
        let mut records = Self { predates_records: !recovered.keyed.is_empty(), ..Self::default() };
        for (key, value) in &recovered.keyed {
            if key == SCRIPTS {
                records.predates_records = false;
            } else if let Some(label) = key.strip_prefix(SCRIPTS) {
                let record = ScriptRecord::from_bytes(value).unwrap_or_default();
                records.scripts.insert(String::from_utf8_lossy(label).into_owned(), record);
            } else if let Some(source) = key.strip_prefix(SOURCES) {
                records
                    .sources
                    .insert(String::from_utf8_lossy(source).into_owned(), value.first() == Some(&1));
            }
        }

        if recovered.keyed.is_empty() {
            let mut commit = Commit::default();
            commit.set(SCRIPTS, Vec::new());
            batch.commit(commit);
        }
        records
    }
}

impl Core {
    /// Completes a plan before the scripts run. With `keeps_changes`, commands that have run before count as applied.
    pub(crate) fn plan_scripts(&self, mut plan: ScriptPlan, keeps_changes: bool) -> ScriptPlan {
        let mut profiles = self.profile_settings(&plan);
        for (subject, commands) in &mut plan.commands {
            let record = self.startup.scripts.get(&subject.label());
            for (digest, is_applied) in &mut *commands {
                *is_applied = keeps_changes && record.is_some_and(|record| record.commands.contains(digest));
            }
            let will_run = commands.values().any(|is_applied| !is_applied);
            if will_run && (record.is_some() || self.startup.predates_records) {
                let settings = self.settings_of(*subject, &mut profiles);
                if record.is_none_or(|record| record.settings != digests(&settings)) {
                    plan.changed.insert(*subject, settings);
                }
            }
        }
        plan
    }

    /// Saves the records after the scripts have run, and reports the changes that they have undone.
    pub(crate) fn finish_scripts(&mut self, plan: &ScriptPlan, keeps_changes: bool, turn: &mut Turn) {
        let mut profiles = self.profile_settings(plan);
        let mut previous = std::mem::take(&mut self.startup.scripts);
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

        for (subject, commands) in &plan.commands {
            let label = subject.label();
            let old = previous.remove(&label);
            let applied = commands.iter().filter(|(_, is_applied)| **is_applied).map(|(digest, _)| *digest);
            let mut record = ScriptRecord { commands: applied.collect(), ..old.clone().unwrap_or_default() };
            let mut after = Settings::new();
            if plan.has_run(*subject) {
                after = self.settings_of(*subject, &mut profiles);
                record.settings = digests(&after);
            }

            if let Some(before) = plan.changed.get(subject) {
                // Without a record, assume that the scripts have left the same as now.
                let left = old.as_ref().map_or(&record.settings, |old| &old.settings).clone();
                overridden.extend(describe_override(*subject, &left, before, &after));
                // The changes that have survived stay the operator's.
                let before = digests(before);
                let survivors = &(&before ^ &left) - &(&before ^ &record.settings);
                record.settings = &record.settings ^ &survivors;
            }
            if old.as_ref() != Some(&record) {
                write(&label, Some(record.to_bytes()));
            }
        }

        // A start without scripts, perhaps with the wrong configuration, must not make the next one run them all.
        if !plan.commands.is_empty() {
            previous.keys().for_each(|label| write(label, None));
        }
        if std::mem::take(&mut self.startup.predates_records) {
            write("", Some(Vec::new()));
        }
        turn.batch.commit(commit);
        self.report_overrides(overridden, keeps_changes);
    }

    /// Returns the sources that were stopped or paused before this start, and whether each is only paused.
    pub(crate) fn halted_sources(&self) -> BTreeMap<String, bool> {
        self.startup.sources.clone()
    }

    /// Records that sources are stopped or paused, or with `None` that they run.
    pub(crate) fn save_source_states(sources: &[String], is_paused: Option<bool>, turn: &mut Turn) {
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
    fn profile_settings(&self, plan: &ScriptPlan) -> BTreeMap<Subject, Settings> {
        let mut profiles = BTreeMap::<Subject, Settings>::new();
        if plan.commands.keys().any(|subject| subject.is_profile()) {
            let kinds = kinds_in(Namespace::ChannelAuth).and(kinds_in(Namespace::Authority));
            for (subject, lines) in self.definitions(kinds, Pattern::ALL) {
                profiles.entry(subject).or_default().push(lines.join(" "));
            }
        }
        profiles
    }

    fn settings_of(&self, subject: Subject, profiles: &mut BTreeMap<Subject, Settings>) -> Settings {
        if subject.is_profile() {
            return profiles.remove(&subject).unwrap_or_default();
        }
        let pattern =
            if subject.name == Name::BLANK { Pattern::ALL } else { Pattern::Specific(subject.name) };
        self.definitions(kinds_in(subject.namespace), pattern).flat_map(|(_, lines)| lines).collect()
    }

    /// Returns the lines of the commands that would recreate the matching objects and records.
    fn definitions(&self, kinds: Kinds, pattern: Pattern) -> impl Iterator<Item = (Subject, Vec<String>)> {
        let display = Display::new(kinds, pattern, AttributeSelection::All);
        let (objects, _) = self.stores.queue_manager.display(clock::now().into(), &display, None);
        objects.into_iter().map(|DisplayedObject { kind, name, attributes }| {
            let attributes = Attributes::from_iter(attributes);
            let command = mqsc::definition(kind, name, &attributes, false);
            let lines = command.lines().map(|line| line.trim_matches([' ', '+']).to_owned());
            (Subject::new(kind, name, &attributes), lines.collect())
        })
    }
}

fn digest(setting: &str) -> u32 {
    XxHash64::oneshot(0, setting.as_bytes()) as u32
}

fn digests(settings: &[String]) -> BTreeSet<u32> {
    settings.iter().map(|setting| digest(setting)).collect()
}

/// Describes the changes that were made since the scripts `left` a subject, and that they have now undone.
fn describe_override(
    subject: Subject,
    left: &BTreeSet<u32>,
    before: &[String],
    after: &[String],
) -> Option<String> {
    let label = subject.label();
    let lost = before.iter().filter(|setting| !left.contains(&digest(setting)) && !after.contains(setting));
    let lost = Vec::from_iter(lost.map(String::as_str));
    let restored =
        after.iter().filter(|setting| left.contains(&digest(setting)) && !before.contains(setting));
    let restored = Vec::from_iter(restored.map(String::as_str));
    if lost.is_empty() && restored.is_empty() {
        return None;
    }

    Some(match (subject.is_profile(), before.is_empty()) {
        (true, _) if lost.is_empty() => format!("{label} [the removal of {}]", restored.join("; ")),
        (true, _) => format!("{label} [{}]", lost.join("; ")),
        (false, true) => format!("{label}, which was deleted"),
        (false, false) if after.is_empty() => format!("{label}, which was defined"),
        (false, false) => {
            // Leave out quoted values, because they may be secrets.
            let shown =
                lost.iter().map(|setting| setting.split_once("('").map_or(*setting, |(word, _)| word));
            format!("{label} [{}]", Vec::from_iter(shown).join(" "))
        }
    })
}
