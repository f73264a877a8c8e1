//! Keeps the payload of each long put in the file `outbox/SEQUENCE`, so that compaction never copies it. The put's
//! record holds a reference with the payload's CRC-32.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use mqe::Sequence;
use mqe::device_end::{DeviceRecord, LONG_PUT_BYTES, OutboxPut};

use super::{io_error, sync_new_file};
use crate::storage::{Entry, FILE_REFERENCE, StateError, StoreContent};

const OUTBOX: &str = "outbox";

/// Makes the payloads of long puts durable, and returns the entries with references in their place.
pub(super) fn save(directory: &Path, mut entries: Vec<Entry>) -> Result<Vec<Entry>, StateError> {
    for entry in &mut entries {
        if let Entry::Record(DeviceRecord::Put { sequence, put }) = entry
            && put.payload.len() > LONG_PUT_BYTES
        {
            let path = path(directory, *sequence);
            // An existing file is complete, because `load` removes the others and a failed write ends the store.
            if !path.exists() {
                write(&path, &put.payload).map_err(io_error("write", &path))?;
            }
            let reference = reference(&put.payload);
            put.payload = std::mem::replace(&mut put.envelope, reference);
        }
    }
    Ok(entries)
}

/// Replaces the references in the outbox and the refused puts with their payloads, and removes the files without a reference.
pub(super) fn load(directory: &Path, content: &mut StoreContent) -> Result<(), StateError> {
    let is_reference = |put: &OutboxPut| put.envelope.starts_with(FILE_REFERENCE);
    // A release that keeps no refused puts removes their files.
    content.refused.retain(|sequence, put| {
        let is_intact = !is_reference(put) || path(directory, sequence).exists();
        if !is_intact {
            tracing::warn!(sequence = sequence.0, "dropping a refused put, because its file is missing");
        }
        is_intact
    });
    let mut referenced = Vec::new();
    let puts = content.state.outbox.iter_mut().chain(content.refused.iter_mut());
    for (sequence, put) in puts.filter(|(_, put)| is_reference(put)) {
        let path = path(directory, *sequence);
        let payload = fs::read(&path).map_err(io_error("read", &path))?;
        if reference(&payload) != put.envelope {
            return Err(io_error("read", &path)(io::Error::other("it no longer matches its checksum")));
        }
        put.envelope = std::mem::replace(&mut put.payload, payload.into());
        referenced.push(path);
    }
    let outbox = directory.join(OUTBOX);
    if !outbox.is_dir() {
        return Ok(());
    }
    for entry in fs::read_dir(&outbox).map_err(io_error("read", &outbox))? {
        let path = entry.map_err(io_error("read", &outbox))?.path();
        let is_payload = path.file_name().and_then(|name| name.to_str()?.parse::<u64>().ok()).is_some();
        if is_payload && !referenced.contains(&path) {
            fs::remove_file(&path).map_err(io_error("remove", &path))?;
        }
    }
    Ok(())
}

/// Returns the files of the long puts that these entries remove from the store.
pub(super) fn decided_files(directory: &Path, content: &StoreContent, entries: &[Entry]) -> Vec<PathBuf> {
    let dropped = content.refused.dropped(&content.state, entries).into_iter();
    let long = dropped.filter(|(_, put)| put.payload.len() > LONG_PUT_BYTES);
    long.map(|(sequence, _)| path(directory, sequence)).collect()
}

fn path(directory: &Path, sequence: Sequence) -> PathBuf {
    directory.join(OUTBOX).join(sequence.0.to_string())
}

fn reference(payload: &[u8]) -> Bytes {
    [FILE_REFERENCE, &crc32fast::hash(payload).to_be_bytes()].concat().into()
}

fn write(path: &Path, payload: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut file = File::create(path)?;
    file.write_all(payload)?;
    sync_new_file(&file, path)
}
