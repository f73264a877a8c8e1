//! `store restore`: creates a data directory from a backup, and reports the consequences for exactly-once
//! delivery (exactly-once.md#general-rules).

use std::path::Path;

use super::inventory::{self, USERS_FILE};
use super::manifest::{BackupFile, Manifest, NAME};
use super::progress;
use super::segment;
use super::source::Source;
use super::survey::{FaultKind, Options, scan_store};
use super::unfinished;
use crate::StoreError;
use crate::bodies;
use crate::files::real::RealFiles;
use crate::files::{Files, map_io_error};
use crate::format::{PLAIN_VERSION, VERSION};

/// The empty marker file that gives the store a new identity at its first startup (see "Files" in
/// disk-format.md).
pub(crate) const RESTORED: &str = "restored";
/// The size of each read and write while copying.
const CHUNK_BYTES: usize = 1 << 20;

/// The result of a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreReport {
    /// The directory of the restored store.
    pub to: String,
    /// The time of the backup, in milliseconds since 1970.
    pub time_ms: u64,
    /// The store's start number at the time of the backup.
    pub start: u32,
    /// The checkpoint's position, formatted for display.
    pub position: String,
    /// The number of files restored.
    pub files: u64,
    /// The number of bytes written.
    pub bytes: u64,
    /// The consequences of the restore, as text for the operator.
    pub meaning: Vec<String>,
    /// The next steps for the operator.
    pub to_do: Vec<String>,
}

/// Restores the backup in `from` into `to`, which must be missing or empty.
pub fn restore(from: &Path, to: &Path) -> Result<RestoreReport, StoreError> {
    restore_with(from, to, |source, manifest| write(source, manifest, &RealFiles::new(to)))
}

/// Returns the report that [`restore`] would return, without writing anything.
#[doc(hidden)]
pub fn predict_restore(from: &Path, to: &Path) -> Result<RestoreReport, StoreError> {
    restore_with(from, to, |_, manifest| {
        ensure_writable(to, "restore into")?;
        Ok(manifest.files.iter().map(|file| file.length).sum())
    })
}

/// Checks the backup and the target, and then calls `copy`, which returns the number of bytes.
fn restore_with(
    from: &Path,
    to: &Path,
    copy: impl FnOnce(&Source, &Manifest) -> Result<u64, StoreError>,
) -> Result<RestoreReport, StoreError> {
    let source = Source::new(from)?;
    let Some(manifest) = source.manifest() else {
        let error = match from.exists() {
            true => format!("it has no file `{NAME}`, so it is not a backup, or the backup is unfinished"),
            false => "it does not exist".to_owned(),
        };
        return Err(StoreError::Io { action: "restore from", path: from.display().to_string(), error });
    };
    if manifest.format > VERSION {
        let directory = from.display().to_string();
        return Err(StoreError::Format { directory, found: manifest.format, known: VERSION });
    }
    ensure_empty(to, "restore into")?;
    for file in &manifest.files {
        verify(&source, file, |_, _| Ok(()))?;
    }
    // The checksums of the files do not show whether their compact messages can be read.
    if manifest.format > PLAIN_VERSION {
        let faults = scan_store(&source, Options::default())?.faults;
        if let Some(fault) = faults.iter().find(|fault| fault.kind == FaultKind::Live) {
            return Err(fault.to_error(&source));
        }
    }
    let bytes = copy(&source, manifest)?;
    let no_users = manifest.find(USERS_FILE).is_none().then_some(&NO_USERS);
    Ok(RestoreReport {
        to: to.display().to_string(),
        time_ms: manifest.time_ms,
        start: manifest.start,
        position: manifest.position.to_string(),
        files: manifest.files.len() as u64,
        bytes,
        meaning: CONSEQUENCES.iter().map(|text| (*text).to_owned()).collect(),
        to_do: no_users.into_iter().chain(NEXT_STEPS).map(|text| (*text).to_owned()).collect(),
    })
}

/// Returns an error unless the directory is missing or empty.
pub(crate) fn ensure_empty(to: &Path, action: &'static str) -> Result<(), StoreError> {
    let refuse = |error: String| Err(StoreError::Io { action, path: to.display().to_string(), error });
    match inventory::is_empty(to) {
        Ok(true) => Ok(()),
        Ok(false)
            if std::fs::read(to.join(unfinished::FORMAT)).is_ok_and(|text| unfinished::is_marker(&text)) =>
        {
            refuse(
                "an earlier operation there was interrupted; remove the directory or its contents".to_owned(),
            )
        }
        Ok(false) => refuse("it is not empty; specify a new or empty directory".to_owned()),
        Err(error) => refuse(error.to_string()),
    }
}

/// Returns an error if the directory could not be created or written to.
pub(super) fn ensure_writable(to: &Path, action: &'static str) -> Result<(), StoreError> {
    let existing = to.ancestors().find(|part| part.exists()).unwrap_or(Path::new("."));
    rustix::fs::access(existing, rustix::fs::Access::WRITE_OK).map_err(|error| StoreError::Io {
        action,
        path: to.display().to_string(),
        error: error.to_string(),
    })
}

/// Reads a file of the backup in chunks, passing each to `on_chunk`, and verifies the checksum at the end.
fn verify(
    source: &Source,
    file: &BackupFile,
    mut on_chunk: impl FnMut(&[u8], u64) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let damaged = |description: &str| StoreError::Damaged {
        path: source.display_path(&file.path),
        offset: 0,
        what: description.to_owned(),
    };
    let input = source.open(&file.path)?;
    let input = input.ok_or_else(|| damaged("it is listed in the backup's manifest, but is missing"))?;
    if input.length != file.length {
        return Err(damaged("its length has changed since it was written"));
    }
    let mut checksum = crc32fast::Hasher::new();
    let mut offset = 0;
    while offset < file.length {
        let bytes = input.read(offset, CHUNK_BYTES)?;
        if bytes.is_empty() {
            return Err(damaged("it became shorter while it was read"));
        }
        checksum.update(&bytes);
        on_chunk(&bytes, offset)?;
        offset += bytes.len() as u64;
    }
    if checksum.finalize() != file.checksum {
        return Err(damaged("its content has changed since it was written"));
    }
    Ok(())
}

/// Writes all files, and the format version last, so that startup rejects an interrupted restore.
pub(super) fn write(source: &Source, manifest: &Manifest, to: &dyn Files) -> Result<u64, StoreError> {
    to.make_directory("").map_err(map_io_error(to, "create", ""))?;
    unfinished::begin(to)?;
    for directory in [segment::DIRECTORY, bodies::DIRECTORY] {
        to.make_directory(directory).map_err(map_io_error(to, "create", directory))?;
    }
    let mut bytes = 0;
    for backup_file in &manifest.files {
        let path = &backup_file.path;
        let file = to.create(path, 0).map_err(map_io_error(to, "create", path))?;
        verify(source, backup_file, |chunk, offset| {
            progress::add_written(chunk.len());
            file.write_at(chunk, offset).map_err(map_io_error(to, "write", path))
        })?;
        file.sync().map_err(map_io_error(to, "sync", path))?;
        bytes += backup_file.length;
    }
    for directory in [segment::DIRECTORY, bodies::DIRECTORY] {
        to.sync_directory(directory).map_err(map_io_error(to, "sync", directory))?;
    }
    mark_restored(to)?;
    unfinished::finish(to, manifest.format)?;
    Ok(bytes)
}

/// Writes the marker that gives the store a new identity at its next startup.
pub(crate) fn mark_restored(to: &dyn Files) -> Result<(), StoreError> {
    let file = to.create(RESTORED, 0).map_err(map_io_error(to, "create", RESTORED))?;
    file.sync().map_err(map_io_error(to, "sync", RESTORED))?;
    to.sync_directory("").map_err(map_io_error(to, "sync", ""))
}

const CONSEQUENCES: &[&str] = &[
    "This is the store as it was when the backup was made. At its first start it takes a new identity, so that message \
     ids are not used twice.",
    "Everything stored after the backup is lost, even if it was acknowledged: messages for devices, messages on local \
     queues, definitions, and batches that were taken from a transmission queue.",
    "Credentials and permissions are those of the backup. Except for the changes that --replay lists, tokens that \
     were revoked or rotated since are valid again, and tokens that were issued since are refused. The same holds \
     for users, passwords, CHLAUTH and AUTHREC records.",
    "Devices may receive again the messages that they confirmed after the backup. In-doubt messages that the \
     device has already recorded are not delivered twice.",
    "Applications may get again the messages on local queues that they got after the backup.",
    "Messages in an outbox may have reached their queue manager after the backup, so an outbox that is not empty stays \
     stopped until you decide.",
];

const NO_USERS: &str = "The backup has no users.toml: either no users were defined, or an earlier version made it. If \
                        there were users, copy users.toml from the old data directory before the first start.";

const NEXT_STEPS: &[&str] = &[
    "Keep the old data directory: it has the audit trail, and store salvage may save what was put after the backup.",
    "Never start the old directory again once this one was started: two stores would hold the same messages.",
    "Start the service on the new directory, and read mqe-gateway status.",
    "For each stopped outbox, check whether its messages arrived. Then run `mqe-gateway sources start NAME --outbox \
     drained` to discard them, or `--outbox again` to put them.",
    "Devices that replaced their own state after the backup are refused. Status names them, and `mqe-gateway devices \
     reset --file FILE` readmits them.",
    "Tell those who own the devices that messages confirmed since the backup can arrive a second time.",
];
