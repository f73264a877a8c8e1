//! The manifest of a backup: its files, their paths in a data directory, and their checksums. The manifest is
//! written last, so a directory without one is not a backup.
//!
//! The format is human-readable text. The last line holds the checksum of all preceding lines.

use std::fmt::Write as _;
use std::path::Path;

use crate::StoreError;
use crate::layout::JournalOffset;

/// The name of the manifest in the backup directory.
pub(crate) const NAME: &str = "manifest";
/// The temporary name of a manifest that is being written.
pub(crate) const NEW: &str = "manifest.new";

const MAGIC: &str = "mqe-store-backup 1";
/// The maximum size of a manifest. At under 100 bytes per line, this allows more files than a disk holds.
const BYTES_MAX: u64 = 1 << 30;

/// The description of a backup and its files.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Manifest {
    /// The version of the store's format.
    pub(crate) format: u32,
    /// The time of the backup, in milliseconds since 1970.
    pub(crate) time_ms: u64,
    /// The store's current or most recent start number at the time of the backup.
    pub(crate) start: u32,
    /// The checkpoint's position.
    pub(crate) position: JournalOffset,
    pub(crate) files: Vec<BackupFile>,
}

/// A file of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupFile {
    /// The file's path in the data directory.
    pub(crate) path: String,
    /// The file's path in the backup.
    pub(crate) backup_path: String,
    pub(crate) length: u64,
    pub(crate) checksum: u32,
}

impl Manifest {
    /// Loads the manifest of the backup in `root`. Returns `None` if there is no manifest.
    pub(crate) fn load(root: &Path) -> Result<Option<Self>, StoreError> {
        let path = root.join(NAME);
        let failed = |error: std::io::Error| StoreError::Io {
            action: "read",
            path: path.display().to_string(),
            error: error.to_string(),
        };
        let damaged = |description: &str| StoreError::Damaged {
            path: path.display().to_string(),
            offset: 0,
            what: description.to_owned(),
        };
        match std::fs::metadata(&path) {
            Ok(metadata) if metadata.len() > BYTES_MAX => return Err(damaged("it is too long")),
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == std::io::ErrorKind::NotADirectory => return Ok(None),
            Err(error) => return Err(failed(error)),
        }
        let bytes = std::fs::read(&path).map_err(failed)?;
        let manifest = std::str::from_utf8(&bytes).ok().and_then(Self::decode);
        manifest.map(Some).ok_or_else(|| damaged("the backup's manifest does not verify"))
    }

    pub(crate) fn encode(&self) -> String {
        let mut text = format!("{MAGIC}\nformat {}\ntime_ms {}\n", self.format, self.time_ms);
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "start {}", self.start);
        let _ = writeln!(text, "position {} {}", self.position.segment, self.position.offset);
        for BackupFile { path, backup_path, length, checksum } in &self.files {
            let _ = writeln!(text, "file {path} {backup_path} {length} {checksum:08x}");
        }
        let checksum = crc32fast::hash(text.as_bytes());
        let _ = writeln!(text, "sum {checksum:08x}");
        text
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        let last = text.strip_suffix('\n')?.rfind('\n')? + 1;
        let (checked, sum) = text.split_at(last);
        let sum = u32::from_str_radix(sum.strip_prefix("sum ")?.trim_end(), 16).ok()?;
        if crc32fast::hash(checked.as_bytes()) != sum {
            return None;
        }
        let mut lines = checked.lines();
        if lines.next()? != MAGIC {
            return None;
        }
        let mut value = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
        let format = value("format")?.parse().ok()?;
        let time_ms = value("time_ms")?.parse().ok()?;
        let start = value("start")?.parse().ok()?;
        let (segment, offset) = value("position")?.split_once(' ')?;
        let position = JournalOffset { segment: segment.parse().ok()?, offset: offset.parse().ok()? };
        let files: Option<Vec<_>> = lines.map(BackupFile::decode).collect();
        Some(Self { format, time_ms, start, position, files: files? })
    }

    pub(crate) fn find(&self, path: &str) -> Option<&BackupFile> {
        self.files.iter().find(|file| file.path == path)
    }
}

impl BackupFile {
    fn decode(line: &str) -> Option<Self> {
        let mut fields = line.strip_prefix("file ")?.split(' ');
        let (path, backup_path) = (fields.next()?, fields.next()?);
        let (length, checksum) = (fields.next()?.parse().ok()?, fields.next()?);
        let checksum = u32::from_str_radix(checksum, 16).ok()?;
        // The manifest is untrusted input, so its paths must not escape the directory.
        let stays_inside = |path: &str| {
            !path.is_empty() && path.split('/').all(|part| !part.is_empty() && part != "." && part != "..")
        };
        let is_valid = fields.next().is_none() && stays_inside(path) && stays_inside(backup_path);
        is_valid.then(|| Self {
            path: path.to_owned(),
            backup_path: backup_path.to_owned(),
            length,
            checksum,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Manifest {
        let file = |path: &str, backup_path: &str| BackupFile {
            path: path.to_owned(),
            backup_path: backup_path.to_owned(),
            length: 8192,
            checksum: 0xdead_beef,
        };
        Manifest {
            format: 2,
            time_ms: 1_764_529_000_000,
            start: 4,
            position: JournalOffset { segment: 7, offset: 4096 },
            files: vec![
                file("checkpoint", "checkpoint"),
                file("journal/00000007.seg", "journal/00000007.seg-1"),
            ],
        }
    }

    #[test]
    fn round_trips_and_detects_corruption() {
        let text = sample().encode();
        assert_eq!(Manifest::decode(&text), Some(sample()));
        for at in 0..text.len() {
            let mut bad = text.clone().into_bytes();
            bad[at] ^= 1;
            let read = String::from_utf8(bad).ok().and_then(|bad| Manifest::decode(&bad));
            assert!(read.is_none_or(|read| read == sample()), "byte {at}");
            assert_eq!(Manifest::decode(&text[..at]), None, "truncated at {at}");
        }
    }

    #[test]
    fn rejects_paths_outside_directory() {
        for path in ["../x", "/etc/passwd", "a/../../b", "a//b", "."] {
            let mut manifest = sample();
            manifest.files[0].path = path.to_owned();
            assert_eq!(Manifest::decode(&manifest.encode()), None, "{path}");
        }
    }
}
