//! Lists, reads and verifies body files for the operator tools.

use super::source::Source;
use crate::StoreError;
use crate::bodies::{BodyFileRef, DIRECTORY, body_file_path};

/// The read size for checksum verification.
const CHUNK_BYTES: usize = 1 << 20;

/// Verifies a body file. Returns a description of the problem, or `None` if the file is intact.
pub(crate) fn find_fault(
    source: &Source,
    file_ref: &BodyFileRef,
) -> Result<Option<&'static str>, StoreError> {
    let Some(input) = source.open(&body_file_path(file_ref.number))? else {
        return Ok(Some("a body file is missing"));
    };
    if input.length != file_ref.length {
        return Ok(Some("a body file has the wrong length"));
    }
    let mut checksum = crc32fast::Hasher::new();
    let mut offset = 0;
    while offset < input.length {
        let bytes = input.read(offset, CHUNK_BYTES)?;
        if bytes.is_empty() {
            break;
        }
        checksum.update(&bytes);
        offset += bytes.len() as u64;
    }
    Ok((checksum.finalize() != file_ref.checksum).then_some("a body file does not match its checksum"))
}

/// Returns the content of a body file, or `None` if it is missing or fails verification.
pub(crate) fn read(source: &Source, file_ref: &BodyFileRef) -> Result<Option<Vec<u8>>, StoreError> {
    let bytes = source.read(&body_file_path(file_ref.number))?;
    Ok(bytes
        .filter(|bytes| bytes.len() as u64 == file_ref.length && crc32fast::hash(bytes) == file_ref.checksum))
}

/// The entries of the `bodies` directory.
#[derive(Debug, Default)]
pub(crate) struct BodyListing {
    /// The number and length in bytes of each body file.
    pub(crate) files: Vec<(u64, u64)>,
    /// The names of entries that are not body files.
    pub(crate) unknown_entries: Vec<String>,
}

/// Lists the `bodies` directory.
pub(crate) fn list(source: &Source) -> Result<BodyListing, StoreError> {
    let mut listing = BodyListing::default();
    for entry in source.list(DIRECTORY)? {
        // Accept only names as the store writes them, without leading zeros or a sign.
        match entry.name.parse::<u64>().ok().filter(|n| !entry.is_directory && n.to_string() == entry.name) {
            Some(number) => {
                let input = source.open(&body_file_path(number))?;
                listing.files.push((number, input.map_or(0, |input| input.length)));
            }
            None => listing.unknown_entries.push(entry.name),
        }
    }
    Ok(listing)
}
