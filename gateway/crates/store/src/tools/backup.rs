//! `store backup` for a stopped store. It copies everything that the next start would read, unchanged.

use std::path::Path;
use std::sync::Arc;

use super::snapshot::{CopyLength, SegmentPart, Snapshot, read_state_files};
use super::source::Source;
use super::stat::supported_version;
use super::survey::{CHECKPOINT, CheckpointState, FaultKind, Options, StoreScan, scan_store};
use crate::StoreError;
use crate::files::real::RealFiles;
use crate::files::{Files, map_io_error};
use crate::format::checkpoint::Checkpoint;

/// The result of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupReport {
    /// The destination directory.
    pub to: String,
    /// The time of the backup, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The store's start number.
    pub start: u32,
    /// The checkpoint's position, formatted for display.
    pub position: String,
    /// The number of files copied.
    pub files_copied: u64,
    /// The number of bytes copied.
    pub bytes_copied: u64,
    /// The number of files reused from the previous backup.
    pub files_kept: u64,
    /// The number of bytes reused from the previous backup.
    pub bytes_kept: u64,
    /// The number of obsolete files removed from the previous backup.
    pub removed: u64,
}

/// Backs up a stopped store. `time_ms` is the current time in milliseconds since the Unix epoch.
pub fn backup(
    directory: &Path,
    to: &Path,
    incremental: bool,
    time_ms: u64,
) -> Result<BackupReport, StoreError> {
    let source = Source::new(directory)?;
    let _lock = source.lock()?;
    let declared_format = supported_version(&source, directory)?;
    if source.manifest().is_some() {
        return Err(StoreError::Io {
            action: "back up",
            path: directory.display().to_string(),
            error: "it is already a backup; copy the directory instead".to_owned(),
        });
    }
    let survey = scan_store(&source, Options::default())?;
    let checkpoint = require_intact(&source, &survey)?;
    let files: Arc<dyn Files> = Arc::new(RealFiles::new(directory));
    let mut segments = Vec::new();
    for (number, part) in survey.segments.iter().filter(|(_, part)| !part.leftover) {
        let path = super::segment::segment_path(*number);
        let file = files.open(&path).map_err(map_io_error(files.as_ref(), "open", &path))?;
        let Some(file) = file else { continue };
        let end = u64::from(part.end);
        if *number >= checkpoint.position.segment {
            // Also copy the data after the valid groups, because recovery uses it to distinguish damage from
            // a torn tail.
            segments.push(SegmentPart {
                number: *number,
                file,
                end: 0,
                length: CopyLength::Bytes(part.used),
            });
        } else {
            segments.push(SegmentPart::sealed(*number, end, file));
        }
    }
    let mut bodies: Vec<_> = survey.contents.messages.values().filter_map(|message| message.file).collect();
    bodies.sort_unstable_by_key(|reference| reference.number);
    bodies.dedup();
    let bytes = source.read(CHECKPOINT)?.unwrap_or_default();
    let start = survey.newest_start;
    let position = checkpoint.position;
    let state_files = read_state_files(&source)?;
    let snapshot = Snapshot {
        files,
        format: survey.format_at_least(declared_format),
        time_ms,
        start,
        position,
        checkpoint: bytes,
        segments,
        bodies,
        state_files,
        guard: None,
    };
    snapshot.copy_to(to, incremental)
}

/// Returns the checkpoint, or an error if any data that recovery needs is damaged.
fn require_intact<'a>(source: &Source, survey: &'a StoreScan) -> Result<&'a Checkpoint, StoreError> {
    let damaged = |problem: &str| StoreError::Damaged {
        path: source.display_path(CHECKPOINT),
        offset: 0,
        what: problem.to_owned(),
    };
    let fault =
        survey.faults.iter().find(|fault| !matches!(fault.kind, FaultKind::Footer | FaultKind::Unread));
    if let Some(fault) = fault {
        return Err(fault.to_error(source));
    }
    match &survey.checkpoint {
        CheckpointState::Valid(checkpoint, _) => Ok(checkpoint),
        CheckpointState::Missing => Err(damaged("it is missing")),
        CheckpointState::Broken => Err(damaged("it does not verify")),
    }
}
