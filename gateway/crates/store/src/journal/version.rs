//! Reads and raises the version in a store's `format` file.

use super::space::ReservedSpace;
use crate::StoreError;
use crate::files::{Files, map_io_error};
use crate::format::VERSION;

pub(super) const FORMAT: &str = "format";
const FORMAT_NEW: &str = "format.new";
/// The oldest readable format. Newer formats only add to it (disk-format.md).
const OLDEST_VERSION: u32 = 1;

/// Returns the store's version, or `None` if it has no `format` file. Fails if the version is not supported.
pub(super) fn read(files: &dyn Files) -> Result<Option<u32>, StoreError> {
    let Some(file) = files.open(FORMAT).map_err(map_io_error(files, "open", FORMAT))? else {
        return Ok(None);
    };
    let mut bytes = [0; 16];
    let read = file.read_at(&mut bytes, 0).map_err(map_io_error(files, "read", FORMAT))?;
    let text = std::str::from_utf8(&bytes[..read]).ok();
    let found = text.and_then(|t| t.trim().parse::<u32>().ok()).ok_or_else(|| StoreError::Damaged {
        path: files.display_path(FORMAT),
        offset: 0,
        what: "no version number".to_owned(),
    })?;
    if !(OLDEST_VERSION..=VERSION).contains(&found) {
        return Err(StoreError::Format { directory: files.display_path(""), found, known: VERSION });
    }
    Ok(Some(found))
}

/// Durably raises the version from `current` as far as the files allow, and returns the new version.
pub(super) fn upgrade(space: &mut ReservedSpace, current: u32) -> Result<u32, StoreError> {
    let version = space.files().newest_format();
    if version > current {
        write(space, version)?;
        tracing::info!(from = current, to = version, "the store was upgraded");
    }
    Ok(version.max(current))
}

/// Atomically replaces the `format` file.
pub(super) fn write(space: &mut ReservedSpace, version: u32) -> Result<(), StoreError> {
    let files = space.files();
    let files = files.as_ref();
    let written = space.retry_if_full(|files| {
        if files.open(FORMAT_NEW)?.is_some() {
            files.remove(FORMAT_NEW)?;
        }
        let file = files.create(FORMAT_NEW, 0)?;
        file.write_at(format!("{version}\n").as_bytes(), 0)?;
        file.sync()
    });
    written.map_err(map_io_error(files, "write", FORMAT_NEW))?;
    files.rename(FORMAT_NEW, FORMAT).map_err(map_io_error(files, "rename", FORMAT_NEW))?;
    files.sync_directory("").map_err(map_io_error(files, "sync", ""))
}
