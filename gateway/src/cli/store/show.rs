//! Formats the reports of the `store` commands as text and as JSON.

use std::fmt::Write;

use serde_json::{Value, json};
use store::tools::{CheckReport, Finding, OfflineStats, RestoreReport, SalvageReport, Severity};
use store::{Id, OwnerId, SegmentStat};

use crate::cli::table::{bytes, table, time};
use crate::schema::{BackupReport, IndexReport, RECORD_KINDS, StoreReport, human};

/// The maximum number of list items shown in text output. JSON output has all of them.
const SHOWN_MAX: usize = 20;

/// Appends a formatted line to a `String`, which cannot fail.
macro_rules! line {
    ($out:expr, $($text:tt)*) => {{ let _ = writeln!($out, $($text)*); }};
}

pub(super) fn check(report: &CheckReport) -> String {
    let mut out = String::new();
    let description = if report.backup { "backup" } else { "store" };
    let CheckReport { directory, segments, bodies, messages, keys, .. } = report;
    let read = format!(
        "{} in {} and {}",
        bytes(report.bytes),
        human::count(segments, "segment"),
        human::count(bodies, "body file")
    );
    line!(
        out,
        "{description} {directory}: read {read}: {}, {}",
        human::count(messages, "message"),
        human::count(keys, "key")
    );
    for Finding { severity, path, offset, what: description, to_do, affected } in &report.findings {
        let location = offset.map_or_else(String::new, |offset| format!(" at {offset}"));
        line!(out, "\n{}: {path}{location}: {description}", severity_label(*severity));
        if !affected.meaning.is_empty() {
            line!(out, "  impact {}", affected.meaning);
        }
        if !affected.ids.is_empty() {
            line!(out, "  ids    {}", abbreviated_list(&affected.ids));
            line!(out, "  owners {}", abbreviated_list(&owners(&affected.owners)));
        }
        line!(out, "  fix    {to_do}");
    }
    let damage = report.findings.iter().filter(|finding| finding.severity == Severity::Damage).count();
    match (damage, report.findings.len()) {
        (0, 0) => line!(out, "no problems found"),
        (0, _) => line!(out, "\nno damage found"),
        (damage, _) => line!(out, "\n{damage} damaged"),
    }
    out
}

/// Joins up to `SHOWN_MAX` values with commas, followed by the number omitted.
pub(super) fn abbreviated_list(values: &[impl ToString]) -> String {
    let shown: Vec<String> = values.iter().take(SHOWN_MAX).map(ToString::to_string).collect();
    let more = values.len().saturating_sub(SHOWN_MAX);
    if more == 0 { shown.join(", ") } else { format!("{} and {more} more", shown.join(", ")) }
}

fn severity_label(severity: Severity) -> &'static str {
    match severity {
        Severity::Damage => "DAMAGE",
        Severity::Harmless => "harmless",
        Severity::Note => "note",
    }
}

pub(super) fn check_json(report: &CheckReport) -> Value {
    let finding = |finding: &Finding| {
        json!({
            "severity": severity_label(finding.severity).to_lowercase(),
            "path": finding.path,
            "offset": finding.offset,
            "what": finding.what,
            "to_do": finding.to_do,
            "meaning": finding.affected.meaning,
            "records": finding.affected.records,
            "ids": ids(&finding.affected.ids),
            "owners": owners(&finding.affected.owners),
        })
    };
    json!({
        "directory": report.directory,
        "backup": report.backup,
        "damaged": report.is_damaged(),
        "segments": report.segments,
        "messages": report.messages,
        "keys": report.keys,
        "bodies": report.bodies,
        "bytes": report.bytes,
        "findings": report.findings.iter().map(finding).collect::<Vec<_>>(),
    })
}

fn ids(ids: &[Id]) -> Vec<String> {
    ids.iter().map(ToString::to_string).collect()
}

fn owners(owners: &[OwnerId]) -> Vec<u64> {
    owners.iter().map(|owner| owner.0).collect()
}

pub(super) fn stopped_stats(stat: &OfflineStats, index: Option<&IndexReport>) -> String {
    let mut out = String::new();
    let kind = if stat.backup_ms.is_some() { "backup" } else { "stopped" };
    line!(out, "store        {} ({kind})", stat.directory);
    line!(out, "messages     {}, {} of records", stat.messages, bytes(stat.live_bytes));
    line!(out, "keys         {}", stat.keys);
    line!(out, "transactions {} prepared, {} incomplete", stat.prepared, stat.cut_off);
    line!(out, "bodies       {}, {}", human::count(stat.body_files, "file"), bytes(stat.body_bytes));
    line!(
        out,
        "on disk      {} in {}",
        bytes(stat.disk_bytes),
        human::count(stat.by_segment.len(), "segment")
    );
    append_index_stats(&mut out, index);
    line!(out, "checkpoint   {}, the journal ends at {}", stat.checkpoint, stat.end);
    line!(out, "starts       {}", abbreviated_list(&stat.starts));
    append_record_kinds(&mut out, RECORD_KINDS.iter().copied().zip(stat.bytes_by_kind));
    append_segments(&mut out, stat.by_segment.iter().map(|s| (s.number, s.bytes, s.records, s.live)));
    if stat.faults > 0 {
        line!(
            out,
            "\nPROBLEM: {} damaged; run `store check` for details",
            human::count_with(stat.faults, "location is", "locations are")
        );
    }
    out
}

/// Formats the statistics of a running service's store.
pub(super) fn running_stats(report: &StoreReport, index: Option<&IndexReport>) -> String {
    let mut out = String::new();
    line!(out, "store        {} (running, start number {})", report.directory, report.start);
    line!(out, "messages     {}, {} live", report.messages, bytes(report.live_bytes));
    line!(out, "keys         {}", report.keys);
    line!(out, "bodies       {}, {}", human::count(report.body_files, "file"), bytes(report.body_bytes));
    line!(out, "on disk      {} in {}", bytes(report.disk_bytes), human::count(report.segments, "segment"));
    append_index_stats(&mut out, index);
    if let Some(index) = index {
        line!(
            out,
            "sled use     {} buffered, {} read, {}",
            human::count(index.buffered_entries, "entry"),
            index.entries_read,
            human::count(index.rebuilds, "rebuild")
        );
        line!(
            out,
            "history      {}, {} on disk",
            human::count(index.history_events, "event"),
            bytes(index.history_disk_bytes)
        );
    }
    line!(out, "checkpoints  {}, recoveries {}", report.checkpoints, report.recoveries);
    let (written, moved) = (bytes(report.written_bytes), bytes(report.moved_bytes));
    line!(
        out,
        "written      {written} in {}, {moved} by compaction",
        human::count(report.groups, "group commit")
    );
    line!(out, "sync time    p50 {} us, p99 {} us", report.sync_us.p50, report.sync_us.p99);
    append_record_kinds(&mut out, report.bytes_by_kind.iter().map(|(kind, bytes)| (kind.as_str(), *bytes)));
    append_segments(&mut out, report.by_segment.iter().map(|s| (s.number, s.bytes, s.records, s.live)));
    if report.short_of_room {
        line!(out, "\nPROBLEM: the disk is full and new messages are refused; free disk space");
    }
    for location in &report.damaged {
        line!(out, "\nPROBLEM: {location}; stop the service and run `store check`");
    }
    out
}

fn append_index_stats(out: &mut String, index: Option<&IndexReport>) {
    if let Some(IndexReport { entries, runs, disk_bytes, position, .. }) = index {
        line!(
            out,
            "sled index   {} in {}, {} on disk, up to {position}",
            human::count(entries, "entry"),
            human::count(runs, "run"),
            bytes(*disk_bytes)
        );
    }
}

fn append_record_kinds<'a>(out: &mut String, kinds: impl Iterator<Item = (&'a str, u64)>) {
    let written: Vec<String> = kinds
        .filter(|(_, count)| *count > 0)
        .map(|(kind, count)| format!("{kind} {}", bytes(count)))
        .collect();
    if !written.is_empty() {
        line!(out, "records      {}", written.join(", "));
    }
}

fn append_segments(out: &mut String, segments: impl Iterator<Item = (u32, u64, u32, u32)>) {
    let rows: Vec<Vec<String>> = segments
        .map(|(number, bytes, records, live)| {
            let share = (u64::from(live) * 100).checked_div(records.into()).unwrap_or(0);
            [u64::from(number), bytes, records.into(), live.into(), share].map(|n| n.to_string()).to_vec()
        })
        .collect();
    if !rows.is_empty() {
        out.push('\n');
        out.push_str(&table(&["SEGMENT", "BYTES", "RECORDS", "LIVE", "LIVE %"], &rows));
    }
}

pub(super) fn stopped_stats_json(stat: &OfflineStats) -> Value {
    let segment = |s: &SegmentStat| json!({ "number": s.number, "bytes": s.bytes, "records": s.records, "live": s.live });
    let kinds: serde_json::Map<String, Value> =
        RECORD_KINDS.iter().map(ToString::to_string).zip(stat.bytes_by_kind.map(Value::from)).collect();
    json!({
        "directory": stat.directory,
        "running": false,
        "backup_ms": stat.backup_ms,
        "messages": stat.messages,
        "keys": stat.keys,
        "prepared": stat.prepared,
        "cut_off": stat.cut_off,
        "body_files": stat.body_files,
        "body_bytes": stat.body_bytes,
        "live_bytes": stat.live_bytes,
        "disk_bytes": stat.disk_bytes,
        "segments": stat.by_segment.len(),
        "bytes_by_kind": kinds,
        "checkpoint": stat.checkpoint,
        "end": stat.end,
        "starts": stat.starts,
        "faults": stat.faults,
        "by_segment": stat.by_segment.iter().map(segment).collect::<Vec<_>>(),
    })
}

pub(super) fn backup(report: &BackupReport) -> String {
    let mut out = String::new();
    let BackupReport { to, start, position, .. } = report;
    line!(out, "backup in {to} (start number {start}, journal position {position})");
    line!(out, "copied    {}, {}", human::count(report.files_copied, "file"), bytes(report.bytes_copied));
    if report.files_kept + report.removed > 0 {
        line!(out, "kept      {}, {}", human::count(report.files_kept, "file"), bytes(report.bytes_kept));
        line!(out, "removed   {}", human::count(report.removed, "obsolete file"));
    }
    out
}

pub(super) fn restore(report: &RestoreReport) -> String {
    let mut out = String::new();
    line!(out, "restored {}: {}, {}", report.to, human::count(report.files, "file"), bytes(report.bytes));
    let RestoreReport { time_ms, start, position, .. } = report;
    line!(out, "backup of {} (start number {start}, journal position {position})", format_time(*time_ms));
    append_list(&mut out, "Consequences:", &report.meaning);
    append_list(&mut out, "Next steps:", &report.to_do);
    out
}

fn format_time(time_ms: u64) -> String {
    time(time_ms).map_or_else(|| format!("{time_ms} ms since 1970"), |time| time.to_string())
}

pub(super) fn append_list(out: &mut String, heading: &str, items: &[String]) {
    if !items.is_empty() {
        line!(out, "\n{heading}");
    }
    for item in items {
        line!(out, "- {item}");
    }
}

pub(super) fn restore_json(report: &RestoreReport) -> Value {
    json!({
        "to": report.to,
        "time_ms": report.time_ms,
        "start": report.start,
        "position": report.position,
        "files": report.files,
        "bytes": report.bytes,
        "meaning": report.meaning,
        "to_do": report.to_do,
    })
}

pub(super) fn salvage(report: &SalvageReport) -> String {
    let mut out = String::new();
    let SalvageReport { keys, prepared, from, to, .. } = report;
    let saved = report.saved.len();
    line!(
        out,
        "saved {}, {}, {} from {from} into {to}",
        human::count(saved, "message"),
        human::count(keys, "key"),
        human::count(prepared, "prepared transaction")
    );
    line!(out, "the full list is in {to}/salvage.json");
    for lost in report.lost.iter().take(SHOWN_MAX) {
        line!(out, "\nLOST: {} at {}: {}", lost.path, lost.offset, lost.what);
        line!(out, "  records {}", lost.records);
        if !lost.ids.is_empty() {
            line!(out, "  ids     {}", abbreviated_list(&lost.ids));
            line!(out, "  owners  {}", abbreviated_list(&owners(&lost.owners)));
        }
    }
    let more = report.lost.len().saturating_sub(SHOWN_MAX);
    if more > 0 {
        line!(out, "\nLOST: {}; see the list", human::count(more, "more location"));
    }
    if report.lost.is_empty() {
        line!(out, "no known losses");
    }
    if !report.doubtful.is_empty() {
        let doubtful: Vec<Id> = report.doubtful.iter().map(|doubt| doubt.id).collect();
        line!(
            out,
            "\nDOUBTFUL: {}; see the list for the reasons",
            human::count(doubtful.len(), "saved message")
        );
        line!(out, "  ids     {}", abbreviated_list(&doubtful));
    }
    if report.undecided > 0 {
        line!(
            out,
            "\n{} never committed; the writes were discarded",
            human::count_with(report.undecided, "transaction was", "transactions were")
        );
    }
    append_list(&mut out, "Notes:", &report.notes);
    out
}

pub(super) fn salvage_json(report: &SalvageReport) -> Value {
    let lost = report.lost.iter().map(|lost| {
        json!({
            "path": lost.path,
            "offset": lost.offset,
            "what": lost.what,
            "records": lost.records,
            "ids": ids(&lost.ids),
            "owners": owners(&lost.owners),
        })
    });
    let doubtful = report
        .doubtful
        .iter()
        .map(|doubt| json!({ "id": doubt.id.to_string(), "owner": doubt.owner.0, "why": doubt.why }));
    json!({
        "from": report.from,
        "to": report.to,
        "saved": report.saved.len(),
        "keys": report.keys,
        "prepared": report.prepared,
        "undecided": report.undecided,
        "lost": lost.collect::<Vec<_>>(),
        "doubtful": doubtful.collect::<Vec<_>>(),
        "notes": report.notes,
    })
}

#[cfg(test)]
mod tests {
    use store::tools::{AffectedMessages, DoubtfulMessage, LostData};

    use super::*;

    fn check_parts(text: &str, parts: &[&str]) {
        for part in parts {
            assert!(text.contains(part), "{part:?} in:\n{text}");
        }
    }

    #[test]
    fn formats_check_report() {
        let affected = AffectedMessages {
            meaning: "one is gone".to_owned(),
            records: 1,
            ids: vec![Id::new(1, 7)],
            owners: vec![OwnerId(9)],
        };
        let finding = Finding {
            severity: Severity::Damage,
            path: "d/journal/00000001.seg".to_owned(),
            offset: Some(4096),
            what: "the group does not verify".to_owned(),
            to_do: "restore".to_owned(),
            affected,
        };
        let report = CheckReport { directory: "d".to_owned(), findings: vec![finding], ..Default::default() };
        check_parts(
            &check(&report),
            &[
                "\nDAMAGE: d/journal/00000001.seg at 4096: the group does not verify\n",
                "  ids    1-7\n  owners 9\n  fix    restore\n",
                "\n1 damaged\n",
            ],
        );
        let json = check_json(&report);
        assert_eq!((&json["damaged"], &json["findings"][0]["severity"]), (&json!(true), &json!("damage")));
        check_parts(&check(&CheckReport::default()), &["no problems found\n"]);
    }

    #[test]
    fn formats_store_stats() {
        let by_segment = vec![SegmentStat { number: 3, bytes: 4096, records: 8, live: 2 }];
        let stat = OfflineStats { by_segment, starts: vec![1, 2], faults: 1, ..Default::default() };
        check_parts(
            &stopped_stats(&stat, None),
            &[
                "starts       1, 2\n",
                "SEGMENT  BYTES  RECORDS  LIVE  LIVE %\n      3   4096        8     2      25\n",
                "PROBLEM: 1",
            ],
        );
        let report = StoreReport { short_of_room: true, start: 4, ..Default::default() };
        check_parts(
            &running_stats(&report, None),
            &["(running, start number 4)", "PROBLEM: the disk is full"],
        );
    }

    #[test]
    fn formats_salvage_and_restore_reports() {
        let lost = LostData {
            path: "p".to_owned(),
            offset: 1,
            what: "gone".to_owned(),
            records: "3 to 5".to_owned(),
            ids: vec![Id::new(1, 2)],
            owners: vec![OwnerId(4)],
        };
        let doubtful = (0..30)
            .map(|n| DoubtfulMessage { id: Id::new(1, n), owner: OwnerId(1), why: "perhaps" })
            .collect();
        let report = SalvageReport { lost: vec![lost], doubtful, to: "t".to_owned(), ..Default::default() };
        check_parts(
            &salvage(&report),
            &[
                "LOST: p at 1: gone\n  records 3 to 5\n",
                "30 saved messages",
                "1-19 and 10 more\n",
                "t/salvage.json",
            ],
        );
        assert_eq!(salvage_json(&report)["lost"][0]["owners"], json!([4]));
        let restored = RestoreReport { time_ms: 0, meaning: vec!["so".to_owned()], ..Default::default() };
        check_parts(&restore(&restored), &["1970-01-01T00:00:00Z", "Consequences:\n- so\n"]);
    }
}
