//! Reads the audit trail backwards, a page at a time.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use serde_json::Value;

use super::{ACCESS_FILE, ACTIONS_FILE, ROTATED_FILES};
use crate::schema::server::{AuditLog, AuditQuery};
use crate::schema::{Page, Problem};

const BLOCK_BYTES: u64 = 128 << 10;
/// A longer line is skipped. The longest that the service writes has an operation of 4 MiB.
const LINE_BYTES_MAX: u64 = 8 << 20;
/// A page ends when this much has been searched, or when its lines have this size.
const SEARCHED_BYTES_MAX: u64 = 32 << 20;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Returns the newest lines that match. A cursor is a file's inode, which survives its rotation, and an offset. Blocks.
pub(crate) fn read(directory: &Path, query: &AuditQuery) -> Result<Page<Value>, Problem> {
    let parse = |text: &str| {
        text.split_once('-').and_then(|(inode, end)| Some((inode.parse().ok()?, end.parse().ok()?)))
    };
    let invalid = || Problem::invalid("after", "`after` must be the `next` value of the previous page");
    let cursor = query.after.as_deref().map(|text| parse(text).ok_or_else(invalid)).transpose()?;
    read_page(directory, query, cursor)
        .map_err(|error| Problem::unavailable(format!("cannot read the audit trail: {error}")))
}

fn read_page(
    directory: &Path,
    query: &AuditQuery,
    mut cursor: Option<(u64, u64)>,
) -> io::Result<Page<Value>> {
    let name = match query.log {
        AuditLog::Actions => ACTIONS_FILE,
        AuditLog::Access => ACCESS_FILE,
    };
    let search = query.search.as_deref().map(str::to_lowercase);
    let limit = query.limit.unwrap_or(100).clamp(1, 1_000);
    let mut items = Vec::new();
    let mut page_bytes = 0;
    let mut searched = 0;
    for number in 0..=ROTATED_FILES {
        let path = directory.join(if number == 0 { name.to_owned() } else { format!("{name}.{number}") });
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file?,
        };
        let metadata = file.metadata()?;
        if cursor.is_some_and(|(inode, _)| inode != metadata.ino()) {
            continue;
        }
        let mut end = cursor.take().map_or(u64::MAX, |(_, end)| end).min(metadata.len());
        while end > 0 {
            for line in lines_before(&file, end)?.split_inclusive(|byte| *byte == b'\n').rev() {
                if items.len() == limit || page_bytes >= PAGE_BYTES_MAX || searched >= SEARCHED_BYTES_MAX {
                    return Ok(Page { items, next: Some(format!("{}-{end}", metadata.ino())) });
                }
                end -= line.len() as u64;
                searched += line.len() as u64;
                if let Some(entry) = select(line, search.as_deref()) {
                    page_bytes += line.len();
                    items.push(entry);
                }
            }
        }
    }
    Ok(Page { items, next: None })
}

/// Returns at least one of the lines that end at or before an offset.
fn lines_before(file: &File, end: u64) -> io::Result<Vec<u8>> {
    let mut length = BLOCK_BYTES;
    loop {
        let start = end.saturating_sub(length);
        let mut block = vec![0; (end - start) as usize];
        file.read_exact_at(&mut block, start)?;
        match block[..block.len() - 1].iter().position(|byte| *byte == b'\n') {
            Some(at) if start > 0 => return Ok(block.split_off(at + 1)),
            None if start > 0 && length < LINE_BYTES_MAX => length *= 2,
            _ => return Ok(block),
        }
    }
}

/// Parses a line that matches. One that a full disk has truncated does not.
fn select(line: &[u8], search: Option<&str>) -> Option<Value> {
    if search.is_some_and(|search| !String::from_utf8_lossy(line).to_lowercase().contains(search)) {
        return None;
    }
    let entry: Value = serde_json::from_slice(line).ok()?;
    (entry.is_object() && (search.is_some() || entry["outcome"] != "asked")).then_some(entry)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::audit::{Actor, Audit, Entry};

    #[test]
    fn pages_continue_through_rotations_and_damage() {
        let folder = tempfile::tempdir().unwrap();
        let audit = Audit::new(folder.path(), 400_000);
        std::fs::write(folder.path().join(ACTIONS_FILE), b"\xff\0[1]\n\n7\n{\"time\":").unwrap();
        let record = |number: usize| {
            let details = json!({ "number": number, "filler": "x".repeat(if number.is_multiple_of(4) { 300_000 } else { 9 }) });
            audit.record_blocking(&Entry::new(Actor::with_name("test", "Ann"), "try", details)).unwrap();
        };
        (0..12).for_each(record);
        let mut query =
            AuditQuery { limit: Some(5), search: Some("ANN".to_owned()), ..AuditQuery::default() };
        let mut numbers = Vec::new();
        for round in 0..3 {
            let page = read(folder.path(), &query).unwrap();
            numbers.extend(page.items.iter().map(|item| item["details"]["number"].as_u64().unwrap()));
            query.after = page.next;
            record(12 + 4 * round);
        }
        assert_eq!((numbers, query.after), (Vec::from_iter((0..12).rev()), None));
    }
}
