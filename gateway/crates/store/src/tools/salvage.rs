//! `store salvage`: builds a new store from the readable data, and reports which messages were saved, lost or
//! are doubtful.
//!
//! The checkpoint, if there is one, determines which records are live. Otherwise the whole journal is
//! replayed, and every deletion in it is applied.
//!
//! A message is doubtful if its deletion, or the record that decided its unit, may be in a damaged range or a
//! missing segment. Such a unit is assumed to be committed, because a duplicate can be found and corrected
//! but a lost message cannot. A prepared unit stays prepared.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::contents::Message;
use super::messages::{self, StoredMessage};
use super::rebuild::{OldForm, StoreBuilder};
use super::restore::{ensure_empty, ensure_writable, mark_restored};
use super::segment::{LostRecords, Segment, segment_path};
use super::source::Source;
use super::stat::supported_version;
use super::survey::{CheckpointState, FaultKind, Options, StoreScan, scan_store};
use super::unfinished;
use super::{inventory, json};
use crate::files::real::RealFiles;
use crate::files::{Files, map_io_error};
use crate::format::{PLAIN_VERSION, VERSION};
use crate::layout::JournalOffset;
use crate::{Deletion, Id, KeyedChange, NewMessage, OwnerId, Prepare, StoreError, UnitId, bodies};

/// The name of the report file in the new data directory.
pub(crate) const REPORT_FILE: &str = "salvage.json";

/// The result of a salvage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SalvageReport {
    /// The directory that was read.
    pub from: String,
    /// The directory of the new store.
    pub to: String,
    /// The saved messages, including those of prepared units.
    pub saved: Vec<SavedMessage>,
    /// The number of keys saved.
    pub keys: u64,
    /// The number of prepared units saved.
    pub prepared: u64,
    /// The number of units that were discarded because they were never decided.
    pub undecided: u64,
    /// The locations at which data was lost.
    pub lost: Vec<LostData>,
    /// The saved messages whose state is uncertain.
    pub doubtful: Vec<DoubtfulMessage>,
    /// Notes for the operator to read before using the new store.
    pub notes: Vec<String>,
}

/// A message that was saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SavedMessage {
    /// The message's id in the old store.
    pub id: Id,
    /// The message's id in the new store.
    pub new_id: Id,
    /// The id of the queue that holds the message.
    pub owner: OwnerId,
}

/// A location at which data was lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostData {
    /// The path of the file.
    pub path: String,
    /// The offset in the file.
    pub offset: u64,
    /// A description of the damage.
    pub what: String,
    /// The numbers of the lost records in the segment, if known.
    pub records: String,
    /// The ids of the lost messages, where known.
    pub ids: Vec<Id>,
    /// The ids of the queues that held the messages in `ids`.
    pub owners: Vec<OwnerId>,
}

/// A saved message that may already have been deleted, or whose unit has an uncertain outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DoubtfulMessage {
    /// The message's id in the old store.
    pub id: Id,
    /// The id of the queue that holds the message.
    pub owner: OwnerId,
    /// The reason why the message is doubtful.
    pub why: &'static str,
}

const MAY_BE_DELETED: &str = "possibly duplicated: the record that deleted it may be lost; it may have been delivered, consumed or expired";
const MAY_BE_UNDECIDED: &str = "possibly never committed: the record that ended its unit of work is lost, and was assumed to be a commit";
const MAY_BE_DECIDED: &str =
    "possibly already resolved: the record that ended its prepared unit of work may be lost";

/// Copies the readable data of the store in `from` into a new store in `to`, which must be missing or empty.
pub fn salvage(from: &Path, to: &Path) -> Result<SalvageReport, StoreError> {
    let source = Source::new(from)?;
    let _lock = source.lock()?;
    let (directory, survey, mut report) = scan_source(&source, from, to)?;
    if directory.parent() == Some(to) {
        unfinished::begin(&RealFiles::new(to))?;
    }
    let start = survey.contents.messages.keys().map(|id| id.start()).max().unwrap_or(0);
    let store = StoreBuilder::new(&directory, survey.newest_start.max(start))?;
    populate_store(&source, &survey, store, &mut report)?;
    report.doubtful = find_uncertain_messages(&survey, &report.saved);
    copy_files(&source, Some(&RealFiles::new(&directory)), &mut report)?;
    add_notes(&source, &survey, &mut report);
    // The new store has compact messages only if the old one had, so it can keep an older format.
    let declared_format = supported_version(&source, from).unwrap_or(VERSION).max(PLAIN_VERSION);
    finish(&directory, to, survey.format_at_least(declared_format), &report)?;
    Ok(report)
}

/// Returns the report that [`salvage`] would return, without writing anything. The messages get no new ids.
#[doc(hidden)]
pub fn predict_salvage(from: &Path, to: &Path) -> Result<SalvageReport, StoreError> {
    let source = Source::new(from)?;
    let _lock = source.lock()?;
    let (_, survey, mut report) = scan_source(&source, from, to)?;
    ensure_writable(to, "salvage into")?;
    let mut reader = Reader { source: &source, segments: BTreeMap::new() };
    for (id, message) in &survey.contents.messages {
        match reader.read(message)? {
            Ok(_) => report.saved.push(SavedMessage { id: *id, new_id: *id, owner: message.entry.owner }),
            Err(description) => report.lost.push(lost_message(&source, message, &description.to_string())),
        }
    }
    report.doubtful = find_uncertain_messages(&survey, &report.saved);
    copy_files(&source, None, &mut report)?;
    add_notes(&source, &survey, &mut report);
    Ok(report)
}

/// Checks the target and reads the store. Returns the staging directory, the scan result and a partial
/// report.
fn scan_source(
    source: &Source,
    from: &Path,
    to: &Path,
) -> Result<(PathBuf, StoreScan, SalvageReport), StoreError> {
    ensure_empty(to, "salvage into")?;
    let directory = staging_directory(to)?;
    let survey = scan_store(source, Options { lenient: true, salvage: true })?;
    let contents = &survey.contents;
    let mut report = SalvageReport {
        from: from.display().to_string(),
        to: to.display().to_string(),
        keys: contents.keyed.len() as u64,
        prepared: contents.units.values().filter(|unit| unit.prepared.is_some()).count() as u64,
        undecided: contents.abandoned_units + survey.open_units.len() as u64,
        ..SalvageReport::default()
    };
    report_lost_data(source, &survey, &mut report);
    Ok((directory, survey, report))
}

/// Returns the staging directory for the new store, so that a partial store is never mistaken for a complete
/// one.
fn staging_directory(to: &Path) -> Result<PathBuf, StoreError> {
    // An existing directory may be a mount point, which a rename cannot replace.
    if to.exists() {
        return Ok(to.join("unfinished"));
    }
    let refuse = |path: &Path, error: &str| StoreError::Io {
        action: "salvage into",
        path: path.display().to_string(),
        error: error.to_owned(),
    };
    let name = to.file_name().ok_or_else(|| refuse(to, "specify a directory name"))?;
    let mut name = name.to_owned();
    name.push(".unfinished");
    let path = to.with_file_name(name);
    if path.exists() {
        return Err(refuse(&path, "it is left over from an interrupted salvage; remove it"));
    }
    Ok(path)
}

/// Copies the gateway's other state files, if there is a target. An unreadable file is reported as lost.
fn copy_files(source: &Source, to: Option<&dyn Files>, report: &mut SalvageReport) -> Result<(), StoreError> {
    for (name, bytes) in inventory::read_state_files(source) {
        match bytes {
            Ok(bytes) => {
                if let Some(to) = to {
                    let file = to.create(name, 0).map_err(map_io_error(to, "create", name))?;
                    file.write_at(&bytes, 0)
                        .and_then(|()| file.sync())
                        .map_err(map_io_error(to, "write", name))?;
                }
                report.notes.push(format!("{name} was copied unchanged."));
            }
            Err(error) => report.lost.push(LostData {
                path: source.display_path(name),
                offset: 0,
                what: error.to_string(),
                records: "the whole file".to_owned(),
                ids: Vec::new(),
                owners: Vec::new(),
            }),
        }
    }
    Ok(())
}

fn find_uncertain_messages(survey: &StoreScan, saved: &[SavedMessage]) -> Vec<DoubtfulMessage> {
    let contents = &survey.contents;
    let reason = |saved: &SavedMessage| {
        let message = contents.messages.get(&saved.id)?;
        if contents.assumed_committed.contains(&saved.id) {
            Some(MAY_BE_UNDECIDED)
        } else if message.unit.is_some_and(|unit| contents.unknown_outcome.contains(&unit)) {
            Some(MAY_BE_DECIDED)
        } else {
            contents.gap.filter(|gap| *gap > message.last_live_offset).map(|_| MAY_BE_DELETED)
        }
    };
    let doubt = |saved: &SavedMessage| {
        Some(DoubtfulMessage { id: saved.id, owner: saved.owner, why: reason(saved)? })
    };
    saved.iter().filter_map(doubt).collect()
}

fn report_lost_data(source: &Source, survey: &StoreScan, report: &mut SalvageReport) {
    for fault in &survey.faults {
        let journal = fault.kind == FaultKind::Journal && (fault.is_extent_unknown || !fault.lost.is_empty());
        let live = matches!(fault.kind, FaultKind::Live | FaultKind::Missing) && !fault.lost.is_empty();
        if !journal && !live {
            continue;
        }
        // A message that was recovered anyway has another copy, written at a startup or by compaction.
        let is_lost =
            |id: &Id| !survey.contents.messages.contains_key(id) && !survey.contents.dead.contains(id);
        let entries = fault.lost.iter().filter_map(|lost| lost.head?.index_entry(lost.location));
        let entries: Vec<_> = entries.filter(|entry| is_lost(&entry.id)).collect();
        let owners: BTreeSet<OwnerId> = entries.iter().map(|entry| entry.owner).collect();
        report.lost.push(LostData {
            path: source.display_path(&segment_path(fault.segment)),
            offset: fault.offset,
            what: fault.description.clone(),
            records: if fault.is_extent_unknown {
                "not known".to_owned()
            } else {
                LostRecords::format_ranges(&fault.lost)
            },
            ids: entries.iter().map(|entry| entry.id).collect(),
            owners: owners.into_iter().collect(),
        });
    }
}

/// The reason why a message cannot be salvaged.
#[derive(Debug, thiserror::Error)]
enum UnreadableReason {
    #[error("the segment is missing")]
    SegmentMissing,
    #[error("the record no longer verifies")]
    Record,
    #[error("its body file is missing or does not verify")]
    BodyFile,
}

/// The envelope and body of a message.
struct Content {
    envelope: Bytes,
    /// The body, except for the part in a body file.
    inline: Bytes,
    file: Option<Vec<u8>>,
    form: OldForm,
}

/// Reads messages from their segments.
struct Reader<'a> {
    source: &'a Source,
    segments: BTreeMap<u32, Segment>,
}

impl Reader<'_> {
    fn read(&mut self, message: &Message) -> Result<Result<Content, UnreadableReason>, StoreError> {
        let location = message.entry.place;
        if !self.segments.contains_key(&location.segment)
            && let Some(segment) = Segment::open(self.source, location.segment)?
        {
            self.segments.insert(location.segment, segment);
        }
        let Some(segment) = self.segments.get(&location.segment) else {
            return Ok(Err(UnreadableReason::SegmentMissing));
        };
        let Some(StoredMessage { head, content, is_compact }) = messages::read(segment, message)? else {
            return Ok(Err(UnreadableReason::Record));
        };
        let shared_tail = content.shared.map(|tail| messages::read_tail(segment, tail)).transpose()?;
        let Some(shared_tail) = shared_tail.unwrap_or(Some(Bytes::new())) else {
            return Ok(Err(UnreadableReason::Record));
        };
        let tail = head.tail(location.offset);
        let form = OldForm {
            is_compact,
            tail_end: tail.map(|tail| JournalOffset { segment: location.segment, offset: tail.end }),
            tail_length: tail.map_or(0, |tail| tail.length),
        };
        let (inline, envelope) = (content.body(shared_tail), content.envelope);
        let file = match &message.file {
            None => None,
            Some(name) => match super::bodies::read(self.source, name)? {
                Some(bytes) => Some(bytes),
                None => return Ok(Err(UnreadableReason::BodyFile)),
            },
        };
        Ok(Ok(Content { envelope, inline, file, form }))
    }
}

/// Writes the contents of the old store into the new one.
fn populate_store(
    source: &Source,
    survey: &StoreScan,
    mut store: StoreBuilder,
    report: &mut SalvageReport,
) -> Result<(), StoreError> {
    let contents = &survey.contents;
    for (key, (value, _)) in &contents.keyed {
        store.add_keyed(None, KeyedChange { key: key.clone(), value: Some(value.clone()) })?;
    }
    let mut deletions: HashMap<Id, Option<Deletion>> = HashMap::new();
    let mut units: BTreeMap<UnitId, UnitId> = BTreeMap::new();
    for (unit, pending) in &contents.units {
        units.insert(*unit, store.new_unit());
        deletions.extend(pending.prepared.iter().flat_map(|p| &p.0).map(|id| (*id, None)));
    }
    let mut reader = Reader { source, segments: BTreeMap::new() };
    // The copies of a message to a group share a body file, and must do so in the new store too.
    let mut new_files = BTreeMap::new();
    for (id, message) in &contents.messages {
        let entry = &message.entry;
        let Content { envelope, inline, file, form } = match reader.read(message)? {
            Ok(content) => content,
            Err(description) => {
                report.lost.push(lost_message(source, message, &description.to_string()));
                continue;
            }
        };
        let (body, file) = match file {
            None => (inline, None),
            Some(tail) => {
                let file = match new_files.entry(message.file) {
                    Entry::Vacant(entry) => entry.insert(store.write_body_file(&tail)?).clone(),
                    Entry::Occupied(entry) => entry.get().clone(),
                };
                (Bytes::from([inline.as_ref(), &tail].concat()), Some(file))
            }
        };
        let new = NewMessage {
            unit: message.unit.and_then(|unit| units.get(&unit).copied()),
            owner: entry.owner,
            order: Some(entry.order),
            priority: entry.priority,
            persistent: entry.persistent,
            expiry_ms: entry.expiry_ms,
            tags: entry.tags,
            envelope,
            body,
            file,
        };
        let stored = store.add_message(new, form)?;
        report.saved.push(SavedMessage { id: *id, new_id: stored.id, owner: entry.owner });
        if let Some(deletion) = deletions.get_mut(id) {
            *deletion = Some(Deletion { id: stored.id, place: stored.place });
        }
    }
    for (old, pending) in &contents.units {
        let Some(unit) = units.get(old).copied() else { continue };
        for (change, _) in &pending.changes {
            store.add_keyed(Some(unit), change.clone())?;
        }
        let Some((ids, note, _)) = &pending.prepared else { continue };
        let deletions = ids.iter().filter_map(|id| deletions.get(id).copied().flatten()).collect();
        store.prepare(Prepare { unit, kills: deletions, note: note.clone() })?;
    }
    store.finish()
}

fn lost_message(source: &Source, message: &Message, description: &str) -> LostData {
    let entry = &message.entry;
    let (path, offset) = match &message.file {
        Some(name) => (bodies::body_file_path(name.number), 0),
        None => (segment_path(entry.place.segment), u64::from(entry.place.offset)),
    };
    LostData {
        path: source.display_path(&path),
        offset,
        what: description.to_owned(),
        records: entry.place.record.to_string(),
        ids: vec![entry.id],
        owners: vec![entry.owner],
    }
}

fn add_notes(source: &Source, survey: &StoreScan, report: &mut SalvageReport) {
    let notes = &mut report.notes;
    if !matches!(survey.checkpoint, CheckpointState::Valid(..)) {
        notes.push(
            "The checkpoint cannot be read, so the live records were determined from the journal alone. Messages and \
             keys whose deletion was recorded in segments that no longer exist may have reappeared."
                .to_owned(),
        );
        if !survey.missing.is_empty() {
            let format_range = |(first, last): &(u32, u32)| match last - first {
                0 => first.to_string(),
                _ => format!("{first} to {last}"),
            };
            let numbers: Vec<String> = survey.missing.iter().map(format_range).collect();
            notes.push(format!(
                "Missing segments: {}. Most likely they had no live records and were removed normally; if they were lost, \
                 their contents are lost too.",
                numbers.join(", ")
            ));
        }
    }
    let version = source.read("format").ok().flatten();
    let version = version.as_deref().and_then(|bytes| std::str::from_utf8(bytes).ok());
    let version = version.and_then(|text| text.trim().parse::<u32>().ok());
    if source.manifest().is_none() && version.is_none_or(|version| version > VERSION) {
        notes.push(format!("The files were read as format {VERSION}."));
    }
    if survey.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Journal | FaultKind::Live)) {
        notes.push(
            "Keys (definitions, devices, high-water marks, counters) may have an older value if the newer one was \
             lost."
                .to_owned(),
        );
    }
    notes.push(
        "The messages have new ids, and their order is preserved. Keys were copied unchanged, so ids in them still \
         refer to the old store. A device's in-doubt mark is based on order and remains valid, but an unfinished \
         purge no longer hides messages, and an outbox entry that refers to another message will not find it."
            .to_owned(),
    );
    notes.push(
        "At its first start the store takes a new identity. Devices may receive confirmed messages again, and an \
         outbox that is not empty stays stopped until you decide: see mqe-gateway status."
            .to_owned(),
    );
    notes
        .push("Keep the damaged directory, and never start it again once this store was started.".to_owned());
}

/// Writes the report file, marks the store as restored, and moves it to `to`.
fn finish(directory: &Path, to: &Path, format: u32, report: &SalvageReport) -> Result<(), StoreError> {
    let failed = |action: &'static str, path: &Path| {
        let path = path.display().to_string();
        move |error: std::io::Error| StoreError::Io { action, path, error: error.to_string() }
    };
    let path = directory.join(REPORT_FILE);
    let write = || {
        let file = std::fs::File::create(&path)?;
        let mut out = BufWriter::new(file);
        write_report(&mut out, report)?;
        out.into_inner().map_err(std::io::IntoInnerError::into_error)?.sync_all()
    };
    write().map_err(failed("write", &path))?;
    let files = RealFiles::new(directory);
    mark_restored(&files)?;
    unfinished::finish(&files, format)?;
    if directory.parent() == Some(to) {
        return move_into_parent(directory, to).map_err(failed("move the files of", directory));
    }
    std::fs::rename(directory, to).map_err(failed("rename", directory))?;
    let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let synced = std::fs::File::open(parent).and_then(|parent| parent.sync_all());
    synced.map_err(failed("sync", parent))
}

/// Moves a finished store into its parent directory. The `format` file is moved last, because it replaces the
/// marker of an unfinished store.
fn move_into_parent(directory: &Path, parent: &Path) -> std::io::Result<()> {
    let entries: Vec<_> = std::fs::read_dir(directory)?.collect::<Result<_, _>>()?;
    for entry in entries.iter().filter(|entry| entry.file_name() != unfinished::FORMAT) {
        std::fs::rename(entry.path(), parent.join(entry.file_name()))?;
    }
    std::fs::File::open(parent)?.sync_all()?;
    std::fs::rename(directory.join(unfinished::FORMAT), parent.join(unfinished::FORMAT))?;
    std::fs::remove_dir(directory)?;
    std::fs::File::open(parent)?.sync_all()
}

fn write_report(out: &mut impl Write, report: &SalvageReport) -> std::io::Result<()> {
    let ids = |ids: &[Id]| ids.iter().map(|id| json::quote(&id.to_string())).collect::<Vec<_>>().join(", ");
    let owners = |owners: &[OwnerId]| owners.iter().map(|owner| owner.0.to_string()).collect::<Vec<_>>();
    writeln!(out, "{{\n  \"from\": {},\n  \"to\": {},", json::quote(&report.from), json::quote(&report.to))?;
    let SalvageReport { keys, prepared, undecided, .. } = report;
    writeln!(out, "  \"keys\": {keys},\n  \"prepared\": {prepared},\n  \"undecided\": {undecided},")?;
    json::write_array(out, "notes", &report.notes, |note| json::quote(note))?;
    writeln!(out, ",")?;
    json::write_array(out, "lost", &report.lost, |lost| {
        format!(
            "{{\"path\": {}, \"offset\": {}, \"what\": {}, \"records\": {}, \"ids\": [{}], \"owners\": [{}]}}",
            json::quote(&lost.path),
            lost.offset,
            json::quote(&lost.what),
            json::quote(&lost.records),
            ids(&lost.ids),
            owners(&lost.owners).join(", ")
        )
    })?;
    writeln!(out, ",")?;
    json::write_array(out, "doubtful", &report.doubtful, |doubt| {
        let (id, reason) = (json::quote(&doubt.id.to_string()), json::quote(doubt.why));
        format!("{{\"id\": {id}, \"owner\": {}, \"why\": {reason}}}", doubt.owner.0)
    })?;
    writeln!(out, ",")?;
    json::write_array(out, "saved", &report.saved, |saved| {
        let (id, new) = (json::quote(&saved.id.to_string()), json::quote(&saved.new_id.to_string()));
        format!("{{\"id\": {id}, \"new_id\": {new}, \"owner\": {}}}", saved.owner.0)
    })?;
    writeln!(out, "\n}}")
}
