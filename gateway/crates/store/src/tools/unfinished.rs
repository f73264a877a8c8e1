//! Marks a data directory as unfinished while a restore or salvage creates it. The marker in the `format`
//! file makes startup fail, so that a partial store is not mistaken for a complete or empty one.

use crate::StoreError;
use crate::files::{Files, map_io_error};

/// The file that holds the format version.
pub(crate) const FORMAT: &str = "format";
const FORMAT_NEW: &str = "format.new";
/// The marker text. It is not a number, so it cannot be parsed as a version.
const MARKER: &str = "not finished: a restore or salvage was cut off here\n";

/// Returns `true` if the content of a `format` file is the marker, or a partially written marker.
pub(crate) fn is_marker(format: &[u8]) -> bool {
    !format.is_empty() && MARKER.as_bytes().starts_with(format)
}

/// Marks the directory as unfinished, so that startup rejects it.
pub(crate) fn begin(files: &dyn Files) -> Result<(), StoreError> {
    if files.open(FORMAT).map_err(map_io_error(files, "open", FORMAT))?.is_some() {
        return replace(files, MARKER);
    }
    // Startup also rejects an empty `format` file, so a new one need not be written atomically.
    write(files, FORMAT, MARKER)?;
    files.sync_directory("").map_err(map_io_error(files, "sync", ""))
}

/// Replaces the marker with the format version. All other files must already be durable.
pub(crate) fn finish(files: &dyn Files, version: u32) -> Result<(), StoreError> {
    replace(files, &format!("{version}\n"))
}

fn replace(files: &dyn Files, text: &str) -> Result<(), StoreError> {
    write(files, FORMAT_NEW, text)?;
    files.rename(FORMAT_NEW, FORMAT).map_err(map_io_error(files, "rename", FORMAT_NEW))?;
    files.sync_directory("").map_err(map_io_error(files, "sync", ""))
}

fn write(files: &dyn Files, path: &str, text: &str) -> Result<(), StoreError> {
    let file = files.create(path, 0).map_err(map_io_error(files, "create", path))?;
    file.write_at(text.as_bytes(), 0).map_err(map_io_error(files, "write", path))?;
    file.sync().map_err(map_io_error(files, "sync", path))
}
