//! `store check`: reports every problem in a stopped store or a backup, with its impact and a remedy.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;

use super::bodies;
use super::inventory::{self, Role};
use super::restore::RESTORED;
use super::segment::{DIRECTORY, LostRecords, segment_path};
use super::source::Source;
use super::stat::supported_version;
use super::survey::{CHECKPOINT, CheckpointState, Fault, FaultKind, Options, StoreScan, scan_store};
use super::unfinished;
use crate::format::VERSION;
use crate::{Id, OwnerId, StoreError};

/// The maximum number of ids, and of owners, that a finding lists. Any others are only counted.
const LISTED_MAX: usize = 100;

const RESTORE_OR_SALVAGE: &str =
    "restore a backup (store restore), or recover what is readable (store salvage)";
const NO_MESSAGE_AFFECTED: &str = "it is not needed: no message is affected";

/// The result of a check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// The directory that was checked.
    pub directory: String,
    /// Whether the directory is a backup.
    pub backup: bool,
    /// The number of segments read.
    pub segments: u64,
    /// The number of live messages read.
    pub messages: u64,
    /// The number of keys read.
    pub keys: u64,
    /// The number of body files that live messages refer to.
    pub bodies: u64,
    /// The number of bytes read.
    pub bytes: u64,
    /// The findings, most severe first.
    pub findings: Vec<Finding>,
}

impl CheckReport {
    /// Returns `true` if data is lost or startup would fail.
    pub fn is_damaged(&self) -> bool {
        self.findings.iter().any(|finding| finding.severity == Severity::Damage)
    }
}

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Required data is missing, or startup would fail.
    Damage,
    /// A file differs from what was written, but no data is lost.
    Harmless,
    /// Information only; not an error.
    Note,
}

/// A problem or observation that a check reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The severity of the finding.
    pub severity: Severity,
    /// The path of the affected file.
    pub path: String,
    /// The offset in the file, if the finding has one.
    pub offset: Option<u64>,
    /// A description of the finding.
    pub what: String,
    /// The recommended action.
    pub to_do: String,
    /// The impact on messages.
    pub affected: AffectedMessages,
}

/// The messages that a finding affects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AffectedMessages {
    /// A description of the impact.
    pub meaning: String,
    /// The number of live records of any kind that are known to be affected.
    pub records: u64,
    /// The ids of the affected messages, where known. At most 100 are listed.
    pub ids: Vec<Id>,
    /// The ids of the queues that hold the affected messages. At most 100 are listed.
    pub owners: Vec<OwnerId>,
}

/// Checks a stopped store or a backup, without modifying it.
pub fn check(directory: &Path) -> Result<CheckReport, StoreError> {
    let source = Source::new(directory)?;
    let _lock = source.lock()?;
    let mut checker = Checker {
        report: CheckReport {
            directory: directory.display().to_string(),
            backup: source.manifest().is_some(),
            ..CheckReport::default()
        },
        source,
    };
    if checker.check_format()? {
        let survey = scan_store(&checker.source, Options::default())?;
        checker.check_version(&survey, directory)?;
        checker.check_checkpoint(&survey);
        checker.report_faults(&survey);
        checker.check_segments(&survey)?;
        checker.check_bodies(&survey)?;
        let report = &mut checker.report;
        report.segments = survey.segments.len() as u64;
        report.messages = survey.contents.messages.len() as u64;
        report.keys = survey.contents.keyed.len() as u64;
        report.bytes += survey.segments.values().map(|info| info.file_bytes).sum::<u64>();
    }
    checker.check_root()?;
    checker.report.findings.sort_by_key(|finding| finding.severity);
    Ok(checker.report)
}

#[derive(Debug)]
struct Checker {
    source: Source,
    report: CheckReport,
}

impl Checker {
    fn add_finding(
        &mut self,
        severity: Severity,
        path: &str,
        offset: Option<u64>,
        description: impl Into<String>,
        remedy: &str,
        affected: AffectedMessages,
    ) {
        self.report.findings.push(Finding {
            severity,
            path: self.source.display_path(path),
            offset,
            what: description.into(),
            to_do: remedy.to_owned(),
            affected,
        });
    }

    /// Checks the format version, and returns whether the directory holds a store that can be read.
    fn check_format(&mut self) -> Result<bool, StoreError> {
        if let Some(manifest) = self.source.manifest() {
            if manifest.format > VERSION {
                return Err(self.too_new_error(manifest.format));
            }
            self.check_backup_files()?;
            return Ok(true);
        }
        let Some(bytes) = self.source.read("format")? else {
            let no_store = self.source.list(DIRECTORY)?.is_empty();
            let (description, remedy) = if no_store {
                (
                    "not a data directory: there is no format file and no journal",
                    "pass the correct --data".to_owned(),
                )
            } else {
                (
                    "it is missing, but there is a journal, so the gateway will not start; this may be an interrupted restore \
                     or an unfinished backup",
                    format!("repeat the interrupted operation; or, {}", format_remedy()),
                )
            };
            self.add_finding(Severity::Damage, "format", None, description, &remedy, startup_failure());
            return Ok(!no_store);
        };
        // An empty `format` file next to existing segments indicates damage, not an interrupted restore.
        let is_just_created = bytes.is_empty() && self.source.list(DIRECTORY)?.is_empty();
        if is_just_created || unfinished::is_marker(&bytes) {
            let (description, remedy) = (
                "a restore or salvage into this directory was interrupted: it is not a usable store",
                "remove the directory and repeat the operation",
            );
            self.add_finding(Severity::Damage, "format", None, description, remedy, startup_failure());
            return Ok(false);
        }
        let version = std::str::from_utf8(&bytes).ok().and_then(|text| text.trim().parse::<u32>().ok());
        match version {
            None => {
                self.add_finding(
                    Severity::Damage,
                    "format",
                    Some(0),
                    "no version number",
                    &format_remedy(),
                    startup_failure(),
                );
            }
            Some(version) if version > VERSION => return Err(self.too_new_error(version)),
            Some(_) => {}
        }
        Ok(true)
    }

    /// Reports a data directory that declares an older format.
    fn check_version(&mut self, survey: &StoreScan, directory: &Path) -> Result<(), StoreError> {
        let declared = supported_version(&self.source, directory).ok();
        let Some(version) = declared.filter(|version| *version < VERSION && !self.report.backup) else {
            return Ok(());
        };
        let (severity, consequence, remedy) = if survey.format_at_least(version) > version {
            (
                Severity::Harmless,
                format!("older programs cannot read its records of format {VERSION}"),
                format_remedy(),
            )
        } else {
            let is_mirrored = self.source.open(crate::mirror::MARKER)?.is_some();
            let event = if is_mirrored { "`ha upgrade` raises" } else { "the next start upgrades" };
            (
                Severity::Note,
                format!("{event} it to {VERSION}, after which older programs reject it"),
                "nothing".to_owned(),
            )
        };
        let description = format!("format {version}: {consequence}");
        self.add_finding(severity, "format", None, description, &remedy, AffectedMessages::default());
        Ok(())
    }

    fn too_new_error(&self, found: u32) -> StoreError {
        StoreError::Format { directory: self.report.directory.clone(), found, known: VERSION }
    }

    /// Verifies each file of a backup against its length and checksum in the manifest.
    fn check_backup_files(&mut self) -> Result<(), StoreError> {
        let files = self.source.manifest().map(|manifest| manifest.files.clone()).unwrap_or_default();
        for file in files {
            let bytes = self.source.read(&file.path)?;
            self.report.bytes += file.length;
            let description = match bytes {
                None => "it is listed in the backup's manifest, but is missing",
                Some(bytes) if bytes.len() as u64 != file.length => {
                    "its length has changed since it was written"
                }
                Some(bytes) if crc32fast::hash(&bytes) != file.checksum => {
                    "its content has changed since it was written"
                }
                Some(_) => continue,
            };
            let remedy = "make another backup; to recover data from this one, run store salvage";
            let affected = AffectedMessages {
                meaning: "this backup cannot be restored".to_owned(),
                ..AffectedMessages::default()
            };
            self.add_finding(Severity::Damage, &file.path, None, description, remedy, affected);
        }
        Ok(())
    }

    fn check_checkpoint(&mut self, survey: &StoreScan) {
        let description = match &survey.checkpoint {
            CheckpointState::Valid(_, true) => return,
            CheckpointState::Valid(_, false) => {
                let (description, remedy) =
                    ("one of its two copies is damaged", "nothing: the next checkpoint rewrites both");
                let unaffected = AffectedMessages {
                    meaning: "no message is affected".to_owned(),
                    ..AffectedMessages::default()
                };
                return self.add_finding(
                    Severity::Harmless,
                    CHECKPOINT,
                    None,
                    description,
                    remedy,
                    unaffected,
                );
            }
            CheckpointState::Missing => "it is missing",
            CheckpointState::Broken => "it does not verify",
        };
        let meaning = "without it the set of live messages is unknown: messages that were deleted long ago could reappear";
        let affected = AffectedMessages { meaning: meaning.to_owned(), ..AffectedMessages::default() };
        self.add_finding(Severity::Damage, CHECKPOINT, Some(0), description, RESTORE_OR_SALVAGE, affected);
    }

    fn report_faults(&mut self, survey: &StoreScan) {
        for fault in &survey.faults {
            let path = segment_path(fault.segment);
            let affected = affected_messages(fault, survey);
            let (severity, remedy) = match fault.kind {
                FaultKind::Missing if fault.lost.is_empty() => (
                    Severity::Damage,
                    "put it back if it was moved: startup needs it although it has no live records",
                ),
                FaultKind::Missing | FaultKind::Journal => (Severity::Damage, RESTORE_OR_SALVAGE),
                FaultKind::Live if affected.records == 0 && !fault.lost.is_empty() => {
                    (Severity::Harmless, "nothing: it is removed with its segment")
                }
                FaultKind::Live => (Severity::Damage, RESTORE_OR_SALVAGE),
                FaultKind::Dead if self.is_sealed(survey, fault.segment) => {
                    (Severity::Harmless, "nothing: it is removed with its segment")
                }
                // Without a footer, startup reads the groups and would fail on the damaged one.
                FaultKind::Dead => (Severity::Damage, RESTORE_OR_SALVAGE),
                FaultKind::Footer | FaultKind::Unread => {
                    (Severity::Harmless, "nothing: it is removed with its segment")
                }
            };
            self.add_finding(
                severity,
                &path,
                Some(fault.offset),
                fault.description.clone(),
                remedy,
                affected,
            );
        }
    }

    fn is_sealed(&self, survey: &StoreScan, segment: u32) -> bool {
        survey.segments.get(&segment).is_some_and(|info| info.sealed)
    }

    fn check_segments(&mut self, survey: &StoreScan) -> Result<(), StoreError> {
        let unaffected =
            || AffectedMessages { meaning: NO_MESSAGE_AFFECTED.to_owned(), ..AffectedMessages::default() };
        for (number, info) in &survey.segments {
            let path = segment_path(*number);
            if info.leftover {
                let (description, remedy) =
                    ("the checkpoint no longer needs this segment", "nothing: the next start removes it");
                self.add_finding(Severity::Note, &path, None, description, remedy, unaffected());
            }
            self.check_permissions(&path)?;
        }
        for name in &survey.unknown_entries {
            let path = format!("{DIRECTORY}/{name}");
            let spare = name.strip_prefix("spare-").is_some_and(|n| n.parse::<u64>().is_ok());
            if spare || name == "reserve" || name.starts_with("reserve-") {
                continue;
            }
            let (description, remedy) =
                ("this file does not belong to the store", "find out who put it there");
            self.add_finding(Severity::Note, &path, None, description, remedy, unaffected());
        }
        Ok(())
    }

    fn check_permissions(&mut self, path: &str) -> Result<(), StoreError> {
        // A backup need not be writable.
        if self.report.backup {
            return Ok(());
        }
        if self.source.open(path)?.is_some_and(|input| !input.writable) {
            let (description, remedy) = ("it is read-only, so startup fails here", "chmod u+w it");
            self.add_finding(Severity::Damage, path, None, description, remedy, startup_failure());
        }
        Ok(())
    }

    fn check_bodies(&mut self, survey: &StoreScan) -> Result<(), StoreError> {
        let mut users = BTreeMap::<_, Vec<_>>::new();
        for message in survey.contents.messages.values() {
            let Some(name) = &message.file else { continue };
            users.entry(name).or_default().push(&message.entry);
        }
        let referenced: HashSet<u64> = users.keys().map(|name| name.number).collect();
        for (name, entries) in users {
            self.report.bytes += name.length;
            if let Some(description) = bodies::find_fault(&self.source, name)? {
                let owners = BTreeSet::from_iter(entries.iter().map(|entry| entry.owner));
                let affected = AffectedMessages {
                    meaning: "the message exists, but its body cannot be read".to_owned(),
                    records: entries.len() as u64,
                    ids: entries.iter().map(|entry| entry.id).take(LISTED_MAX).collect(),
                    owners: owners.into_iter().take(LISTED_MAX).collect(),
                };
                let path = crate::bodies::body_file_path(name.number);
                self.add_finding(Severity::Damage, &path, Some(0), description, RESTORE_OR_SALVAGE, affected);
            }
        }
        self.report.bodies = referenced.len() as u64;
        let present = bodies::list(&self.source)?;
        let unaffected =
            || AffectedMessages { meaning: NO_MESSAGE_AFFECTED.to_owned(), ..AffectedMessages::default() };
        for (number, _) in present.files {
            let path = crate::bodies::body_file_path(number);
            if !referenced.contains(&number) {
                let (description, remedy) = ("no message refers to this file", "nothing: startup removes it");
                self.add_finding(Severity::Note, &path, None, description, remedy, unaffected());
            }
        }
        for name in present.unknown_entries {
            let path = format!("{}/{name}", crate::bodies::DIRECTORY);
            let (description, remedy) =
                ("this file does not belong to the store", "find out who put it there");
            self.add_finding(Severity::Note, &path, None, description, remedy, unaffected());
        }
        Ok(())
    }

    /// Checks the top-level entries of the data directory.
    fn check_root(&mut self) -> Result<(), StoreError> {
        if self.report.backup {
            return Ok(());
        }
        for path in ["format", CHECKPOINT, "lock"] {
            self.check_permissions(path)?;
        }
        for entry in self.source.list("")? {
            let (description, remedy) = match inventory::role(&entry.name) {
                _ if entry.name == RESTORED => (
                    "the store has not been started since the restore: the next start assigns a new identity",
                    "nothing",
                ),
                Some(Role::Temporary) => ("it is left from an interrupted write", "nothing: it is not read"),
                Some(_) => continue,
                None => (
                    "the gateway did not create it, and backups leave it out",
                    "move it elsewhere, or back it up separately",
                ),
            };
            self.add_finding(
                Severity::Note,
                &entry.name,
                None,
                description,
                remedy,
                AffectedMessages::default(),
            );
        }
        Ok(())
    }
}

fn format_remedy() -> String {
    format!("if everything else is intact, write the text {VERSION} and a line feed into the file")
}

fn startup_failure() -> AffectedMessages {
    AffectedMessages {
        meaning: "startup fails here; this alone loses no message".to_owned(),
        ..AffectedMessages::default()
    }
}

/// Returns the impact of a segment fault on messages.
fn affected_messages(fault: &Fault, survey: &StoreScan) -> AffectedMessages {
    let mut affected = AffectedMessages::default();
    let (mut ids, mut owners) = (BTreeSet::new(), BTreeSet::new());
    for lost in &fault.lost {
        let entry = lost.head.and_then(|head| head.index_entry(lost.location));
        // A message that was deleted after the checkpoint is not a loss.
        if entry.is_some_and(|entry| survey.contents.dead.contains(&entry.id)) {
            continue;
        }
        affected.records += u64::from(lost.count);
        if let Some(entry) = entry {
            ids.insert(entry.id);
            owners.insert(entry.owner);
        }
    }
    affected.meaning = describe_impact(fault, affected.records);
    affected.ids = ids.into_iter().take(LISTED_MAX).collect();
    affected.owners = owners.into_iter().take(LISTED_MAX).collect();
    if fault.kind == FaultKind::Dead {
        affected = AffectedMessages { meaning: affected.meaning, ..AffectedMessages::default() };
    }
    affected
}

fn describe_impact(fault: &Fault, records: u64) -> String {
    let numbers = || LostRecords::format_ranges(&fault.lost);
    match fault.kind {
        FaultKind::Missing if records == 0 => "no message is affected".to_owned(),
        FaultKind::Missing => format!("{records} live records are lost with it"),
        FaultKind::Journal if records == 0 => {
            "startup fails here; the damaged range may have held new messages, or deletions of older ones"
                .to_owned()
        }
        FaultKind::Journal => format!("startup fails here; records {} of the segment are lost", numbers()),
        FaultKind::Live if fault.lost.is_empty() => {
            "startup may read different data than was written".to_owned()
        }
        FaultKind::Live if records == 0 => {
            "the records there have since been deleted: no message is affected".to_owned()
        }
        FaultKind::Live => {
            format!(
                "records {} of the segment cannot be read; startup fails, or reading them returns an error",
                numbers()
            )
        }
        FaultKind::Dead if fault.lost.is_empty() => {
            "every record there can be read: no message is affected".to_owned()
        }
        FaultKind::Dead => "only deleted records are stored there: no message is affected".to_owned(),
        FaultKind::Footer => "no message is affected; startup takes longer".to_owned(),
        FaultKind::Unread => "nothing reads these bytes: no message is affected".to_owned(),
    }
}
