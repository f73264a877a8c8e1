//! The shared trail of a mirrored gateway: the lines of all nodes' audit trails that decide who has access.
//!
//! A line is committed to the database before its command succeeds. Each node also keeps a copy of all lines,
//! and uploads those that the database lacks, so they survive the loss of either the nodes or the database.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use jiff::Timestamp;
use pg_mirror::{Database, OperationCursor, OperationLine};
use serde_json::Value;
use store::tools::SHARED_TRAIL_FILE;

use super::replay::{self, Line, RESTORE};
use super::{ACTIONS_FILE, Actor, Entry, parse_operation};
use crate::schema::ReplayAction;

/// The action of the line before whose time all lines have been dropped.
pub(super) const DROPPED: &str = "earlier-lines-dropped";
/// The size of the shared trail, as a multiple of the size of an audit file.
const FILES_MAX: u64 = 4;
/// The limit for that size, because a node holds the whole trail in memory while it reconciles.
const BYTES_MAX: u64 = 128 << 20;

/// A node's copy of the shared trail.
#[derive(Debug)]
pub(crate) struct SharedCopy {
    directory: PathBuf,
    bytes_max: u64,
    /// The position in the database up to which the file is complete, if it is known.
    cursor: Option<OperationCursor>,
    /// The expected length of the file.
    bytes: u64,
    /// The node's own trail, positioned after the lines that the database is known to have had.
    own_trail: Option<File>,
}

impl SharedCopy {
    pub(crate) fn new(directory: &Path, audit_file_bytes_max: u64) -> Self {
        let bytes_max = (audit_file_bytes_max * FILES_MAX).min(BYTES_MAX);
        Self { directory: directory.to_owned(), bytes_max, cursor: None, bytes: 0, own_trail: None }
    }

    /// Appends the database's new lines to the copy, and uploads this node's new lines that are not among them.
    /// Reconciles everything instead the first time, after an error, when either has lost lines, and when the
    /// trail is too large.
    pub(crate) fn update(&mut self, database: &Database) -> anyhow::Result<()> {
        let path = self.directory.join(SHARED_TRAIL_FILE);
        let is_usable =
            self.bytes <= self.bytes_max && fs::metadata(&path).is_ok_and(|file| file.len() == self.bytes);
        let Some(mut cursor) = self.cursor.take().filter(|_| is_usable) else {
            return self.reconcile(database);
        };
        let Some(mut own) = self.read_own_lines()? else { return self.reconcile(database) };
        let Some(lines) = database.operations_after(&mut cursor)? else { return self.reconcile(database) };

        if !lines.is_empty() {
            let (text, mut file) = (to_text(&lines), File::options().append(true).open(path)?);
            file.write_all(text.as_bytes())?;
            file.sync_data()?;
            self.bytes += text.len() as u64;
        }

        // The cursor cannot show that a later line was refused or lost.
        let mut seen: HashSet<String> = lines.into_iter().map(|line| line.text).collect();
        own.retain(|line| seen.insert(line.text.clone()));
        database.add_operations(&own)?;
        self.cursor = Some(cursor);
        Ok(())
    }

    /// Returns the shared lines that this node has written since the last call, or `None` if it has begun a new file.
    fn read_own_lines(&mut self) -> io::Result<Option<Vec<OperationLine>>> {
        let open = self.own_trail.as_ref().map(File::metadata).transpose()?;
        let current = File::open(self.directory.join(ACTIONS_FILE)).and_then(|file| file.metadata());
        if open.map(|file| file.ino()) != current.ok().map(|file| file.ino()) {
            return Ok(None);
        }

        let mut bytes = Vec::new();
        if let Some(trail) = &mut self.own_trail {
            trail.read_to_end(&mut bytes)?;
            let unfinished = bytes.iter().rev().take_while(|byte| **byte != b'\n').count();
            trail.seek_relative(-(unfinished as i64))?;
        }
        Ok(Some(String::from_utf8_lossy(&bytes).lines().filter_map(shared_line).collect()))
    }

    /// Gives both the database and the copy every line that either of them or this node's own trail has.
    fn reconcile(&mut self, database: &Database) -> anyhow::Result<()> {
        self.own_trail = File::open(self.directory.join(ACTIONS_FILE)).ok();
        // The lines so far are read below.
        self.own_trail.take_if(|trail| trail.seek(SeekFrom::End(0)).is_err());

        let mut cursor = OperationCursor::default();
        let stored = read_table(database, &mut cursor)?;
        let mut lines = stored.clone();
        let mut files = replay::existing_files(&self.directory.join(ACTIONS_FILE));
        files.extend(Some(self.directory.join(SHARED_TRAIL_FILE)).filter(|file| file.exists()));
        for file in files {
            // An unreadable file must not keep the node from copying the other nodes' lines.
            let text = replay::read_text(&file).inspect_err(|error| tracing::warn!("{error:#}"));
            lines.extend(text.unwrap_or_default().lines().filter_map(shared_line));
        }
        let dropped_before = merge(&mut lines, self.bytes_max);
        self.bytes = write(&self.directory, &lines)?;
        let stored: HashSet<&str> = stored.iter().map(|line| line.text.as_str()).collect();
        lines.retain(|line| !stored.contains(line.text.as_str()));
        database.add_operations(&lines)?;
        dropped_before.map_or(Ok(()), |time_ms| database.delete_operations_before(time_ms))?;
        self.cursor = Some(cursor);
        Ok(())
    }
}

/// Reads all lines in the database from a new `cursor`.
pub(crate) fn read_table(
    database: &Database,
    cursor: &mut OperationCursor,
) -> anyhow::Result<Vec<OperationLine>> {
    let lines = database.operations_after(cursor)?;
    lines.context("the operations in the database changed while they were read; try again")
}

/// Returns whether an action belongs in the shared trail. Backups and restores do, because they show whether a
/// trail belongs to a backup.
pub(super) fn is_shared(action: &str, details: &Value) -> bool {
    match action {
        "add-user" | "set-password" | "set-groups" | "remove-user" | "add-operator" | "rotate-operator"
        | "remove-operator" => true,
        "backup" | RESTORE | DROPPED => true,
        // The line with the outcome of these omits the devices, so it cannot be parsed.
        "enrol-devices" | "import-passwords" | "rotate-tokens" | "add-to-group" | "remove-from-group" => true,
        "mqsc" => replay::changes_rights(details),
        _ => parse_operation(action, details)
            .is_some_and(|operation| matches!(operation.replay(), ReplayAction::Devices(..))),
    }
}

/// Parses a line of an audit file. Returns `None` if it is invalid or not shared.
pub(super) fn shared_line(text: &str) -> Option<OperationLine> {
    let line: Line = serde_json::from_str(text).ok()?;
    is_shared(&line.act, &line.details)
        .then(|| OperationLine::new(line.time.as_millisecond(), text.to_owned()))
}

/// Durably replaces a directory's copy, and returns its length.
pub(super) fn write(directory: &Path, lines: &[OperationLine]) -> anyhow::Result<u64> {
    let text = to_text(lines);
    replay::replace_file(directory, SHARED_TRAIL_FILE, text.as_bytes())
        .with_context(|| format!("cannot write {}", directory.join(SHARED_TRAIL_FILE).display()))?;
    Ok(text.len() as u64)
}

pub(super) fn to_text(lines: &[OperationLine]) -> String {
    lines.iter().flat_map(|line| [line.text.as_str(), "\n"]).collect()
}

/// Sorts lines by time, and removes duplicates and the oldest lines. Returns the time before which lines have
/// been dropped, now or earlier. A line records that time, so that a replay can warn about it and no node
/// uploads the dropped lines again.
fn merge(lines: &mut Vec<OperationLine>, bytes_max: u64) -> Option<i64> {
    let mut seen = HashSet::new();
    lines.retain(|line| seen.insert(line.text.clone()));
    lines.sort_by_key(|line| line.time_ms);
    let is_mark = |line: &&OperationLine| {
        line.text.contains(DROPPED)
            && serde_json::from_str(&line.text).is_ok_and(|line: Line| line.act == DROPPED)
    };
    let mut dropped_before = lines.iter().rfind(is_mark).map(|line| line.time_ms);
    lines.retain(|line| Some(line.time_ms) >= dropped_before);
    let size = |line: &OperationLine| line.text.len() as u64 + 1;
    if lines.iter().map(size).sum::<u64>() > bytes_max {
        // Free a quarter, so that this happens rarely.
        let mut kept = 0;
        let newest_dropped = lines.iter().rfind(|line| {
            kept += size(line);
            kept > bytes_max / 4 * 3
        });
        dropped_before = newest_dropped.map(|line| line.time_ms + 1);
        lines.retain(|line| Some(line.time_ms) >= dropped_before);
        lines.splice(..0, dropped_before.map(dropped_line));
    }
    dropped_before
}

fn dropped_line(time_ms: i64) -> OperationLine {
    let entry = Entry::new(Actor::with_name("gateway", "retention"), DROPPED, Value::Null);
    let line = entry.line_at(Timestamp::from_millisecond(time_ms).unwrap_or_default());
    OperationLine::new(time_ms, line.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_access_decisions_are_shared() {
        for (action, details, expected) in [
            ("revoke-device", json!({ "device": "D" }), true),
            ("rotate-tokens", json!({ "at_once": true }), true),
            ("remove-user", json!({ "user": "ann" }), true),
            ("mqsc", json!({ "command": "SET CHLAUTH('*') TYPE(ADDRESSMAP)" }), true),
            ("mqsc", json!({ "command": "PING CHANNEL('C')" }), false),
            ("purge-device", json!({ "device": "D" }), false),
            ("read-message", json!({ "device": "D" }), false),
        ] {
            assert_eq!(is_shared(action, &details), expected, "{action} {details}");
        }
    }

    #[test]
    fn dropped_lines_do_not_return() {
        let all: Vec<_> = (0..20).map(|time| OperationLine::new(time, format!("{time:099}"))).collect();
        let mut lines = [&all[10..], &all[..]].concat();
        assert_eq!((merge(&mut lines, 2_000), &lines), (None, &all));
        assert_eq!(merge(&mut lines, 1_600), Some(8));
        let expected = [&[dropped_line(8)], &all[8..]].concat();
        assert_eq!(lines, expected);
        lines.extend(all);
        assert_eq!((merge(&mut lines, 1_600), lines), (Some(8), expected));
    }
}
