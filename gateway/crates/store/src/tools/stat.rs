//! `store stat`: statistics of a stopped store or a backup.

use std::path::Path;

use super::bodies;
use super::segment::DIRECTORY;
use super::source::Source;
use super::survey::{CheckpointState, Options, scan_store};
use crate::format::VERSION;
use crate::{SegmentStat, StoreError};

/// Statistics of a stopped store or a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OfflineStats {
    /// The directory that was read.
    pub directory: String,
    /// The time of the backup in milliseconds since 1970, or `None` if the directory is not a backup.
    pub backup_ms: Option<u64>,
    /// The checkpoint's position, formatted for display.
    pub checkpoint: String,
    /// The end of the journal, formatted for display.
    pub end: String,
    /// The start numbers of the existing segments.
    pub starts: Vec<u32>,
    /// The number of live messages, including those of prepared units.
    pub messages: u64,
    /// The number of keys.
    pub keys: u64,
    /// The number of prepared units.
    pub prepared: u64,
    /// The number of open units that the next startup will back out.
    pub cut_off: u64,
    /// The number of body files.
    pub body_files: u64,
    /// The total size of the body files.
    pub body_bytes: u64,
    /// The total size of the records of live messages. A body that they share counts once.
    pub live_bytes: u64,
    /// The total size of the records read, including dead ones, by kind: message, keyed, commit, back-out,
    /// prepare, moved.
    pub bytes_by_kind: [u64; 6],
    /// The total size of segments, spare and reserve files, and body files.
    pub disk_bytes: u64,
    /// Statistics for each segment.
    pub by_segment: Vec<SegmentStat>,
    /// The number of faults found. `store check` describes them.
    pub faults: u64,
}

/// Collects the statistics of a stopped store or a backup.
pub fn stat(directory: &Path) -> Result<OfflineStats, StoreError> {
    let source = Source::new(directory)?;
    let _lock = source.lock()?;
    supported_version(&source, directory)?;
    let survey = scan_store(&source, Options::default())?;
    let files = bodies::list(&source)?.files;
    let body_bytes = files.iter().map(|(_, bytes)| bytes).sum();
    let mut other_bytes = 0;
    for name in &survey.unknown_entries {
        other_bytes += source.open(&format!("{DIRECTORY}/{name}"))?.map_or(0, |input| input.length);
    }
    let live_records = survey.contents.live_records();
    let segments = survey.segments.iter().map(|(number, info)| SegmentStat {
        number: *number,
        bytes: u64::from(info.end),
        records: info.records,
        live: live_records.get(number).map_or(0, |records| records.len() as u32),
    });
    let checkpoint = match &survey.checkpoint {
        CheckpointState::Valid(checkpoint, _) => checkpoint.position.to_string(),
        CheckpointState::Missing => "missing".to_owned(),
        CheckpointState::Broken => "damaged".to_owned(),
    };
    let messages = survey.contents.messages.values();
    let segment_bytes: u64 = survey.segments.values().map(|info| info.file_bytes).sum();
    let shared_bytes: u64 = survey.segments.values().map(|info| info.shared_bytes).sum();
    Ok(OfflineStats {
        directory: directory.display().to_string(),
        backup_ms: source.manifest().map(|manifest| manifest.time_ms),
        checkpoint,
        end: survey.end.to_string(),
        starts: survey.starts.clone(),
        messages: survey.contents.messages.len() as u64,
        keys: survey.contents.keyed.len() as u64,
        prepared: survey.contents.units.values().filter(|unit| unit.prepared.is_some()).count() as u64,
        cut_off: survey.open_units.len() as u64,
        body_files: files.len() as u64,
        body_bytes,
        live_bytes: messages.map(|message| u64::from(message.length)).sum::<u64>() + shared_bytes,
        bytes_by_kind: survey.bytes_by_kind,
        disk_bytes: segment_bytes + other_bytes + body_bytes,
        by_segment: segments.collect(),
        faults: survey.faults.len() as u64,
    })
}

/// Returns the statistics of a stopped store's queue index as of its last flush, if it has an index.
pub fn index_stat(directory: &Path) -> Option<crate::IndexStat> {
    crate::index::read_offline_stats(directory)
}

/// Returns the format version. Fails if the format is too new, or the directory is not a store.
pub(crate) fn supported_version(source: &Source, directory: &Path) -> Result<u32, StoreError> {
    let found = match source.manifest() {
        Some(manifest) => Some(manifest.format),
        None => {
            let bytes = source.read("format")?;
            let text = bytes.as_deref().and_then(|bytes| std::str::from_utf8(bytes).ok());
            text.and_then(|text| text.trim().parse().ok())
        }
    };
    match found {
        Some(found) if found > VERSION => {
            Err(StoreError::Format { directory: directory.display().to_string(), found, known: VERSION })
        }
        Some(found) => Ok(found),
        None if source.open("format")?.is_none() && source.list(DIRECTORY)?.is_empty() => {
            Err(StoreError::Io {
                action: "find a store in",
                path: directory.display().to_string(),
                error: "there is no format file and no journal; pass the correct --data or --config"
                    .to_owned(),
            })
        }
        None => Err(StoreError::Damaged {
            path: source.display_path("format"),
            offset: 0,
            what: "there is no version number, so this is not a store, or it is damaged".to_owned(),
        }),
    }
}
