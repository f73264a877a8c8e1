//! Copies of a backup that share its files through hard links.
//!
//! An incremental backup never changes a file: it adds new ones and removes obsolete ones. A linked copy
//! therefore keeps its content, and takes space only for the files that the backup has dropped since.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use super::manifest::{self, Manifest};
use super::restore::ensure_empty;
use super::{segment, snapshot};
use crate::files::real::RealFiles;
use crate::files::{Files, map_io_error};
use crate::{StoreError, bodies};

/// Creates a complete backup in `to` by hard-linking the files of the backup in `from`. Files that cannot be
/// linked are copied.
#[doc(hidden)]
pub fn link_backup(from: &Path, to: &Path) -> Result<(), StoreError> {
    let manifest = Manifest::load(from)?.ok_or_else(|| StoreError::Io {
        action: "keep a generation of",
        path: from.display().to_string(),
        error: "this command finds no backup there".to_owned(),
    })?;
    ensure_empty(to, "keep a generation in")?;
    let (files, directories) = (RealFiles::new(to), ["", segment::DIRECTORY, bodies::DIRECTORY]);
    for directory in directories {
        files.make_directory(directory).map_err(map_io_error(&files, "create", directory))?;
    }
    for name in manifest.files.iter().map(|file| &file.backup_path) {
        link_or_copy(&from.join(name), &to.join(name)).map_err(map_io_error(&files, "create", name))?;
    }
    for directory in directories {
        files.sync_directory(directory).map_err(map_io_error(&files, "sync", directory))?;
    }
    snapshot::write_manifest(&files, &manifest)
}

/// Deletes a backup. The manifest is removed first, so that an interruption leaves nothing that looks
/// complete.
#[doc(hidden)]
pub fn remove_backup(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(manifest::NAME)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => fs::remove_dir_all(directory),
    }
}

fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(from, to) {
        // An existing target may be a link to the source, which a copy would truncate.
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            fs::copy(from, to)?;
            fs::File::open(to)?.sync_all()
        }
        linked => linked,
    }
}
