//! Results as text for people, in 80 columns. The HTML report shows the same rows and sentences.

use std::fmt;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{CellAlignment, Table};
use mq_wire::Reason;

use super::payload::MessageDirection;
use super::report::Latency;
use super::results::{DirectionResults, Results};

const COLUMNS: usize = 80;
/// The number of messages that a finding names.
const NAMED_MAX: usize = 10;

pub(super) fn count_text(count: u64) -> String {
    let digits = count.to_string();
    Vec::from_iter(digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy)).join(",")
}

pub(super) fn rate_text(rate: f64) -> String {
    if rate < 100.0 { format!("{rate:.1}") } else { count_text(rate.round() as u64) }
}

pub(super) fn time_text(ms: f64) -> String {
    match ms {
        ..100.0 => format!("{ms:.1} ms"),
        ..1e3 => format!("{ms:.0} ms"),
        ..1e4 => format!("{:.2} s", ms / 1e3),
        ..6e5 => format!("{:.1} s", ms / 1e3),
        ..7.2e6 => format!("{:.1} min", ms / 6e4),
        _ => format!("{:.1} h", ms / 3.6e6),
    }
}

fn bytes_text(bytes: u64) -> String {
    let units = [("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.into_iter().find(|(_, shift)| bytes >> shift > 0) {
        Some((unit, shift)) => format!("{:.1} {unit}", bytes as f64 / f64::from(1 << shift)),
        None => format!("{bytes} B"),
    }
}

impl Results {
    /// Returns the table of counts and rates, with its heading first.
    pub(super) fn message_rows(&self) -> Vec<Vec<String>> {
        let directions = self.directions();
        let mut rows = vec![Vec::from_iter(
            ["Messages"].into_iter().chain(directions.iter().map(|it| it.1)).map(str::to_owned),
        )];
        // A cell's function is told whether the simulator put the messages. A row without values is left out.
        let mut add = |name: &str, cell: &dyn Fn(&DirectionResults, bool) -> Option<String>| {
            let is_own = |way| way == MessageDirection::Up || self.devices_only.is_none();
            let cells =
                Vec::from_iter(directions.iter().map(|(way, _, results)| cell(results, is_own(*way))));
            if cells.iter().any(Option::is_some) {
                rows.push(
                    [name.to_owned()]
                        .into_iter()
                        .chain(cells.into_iter().map(|it| it.unwrap_or("-".to_owned())))
                        .collect(),
                );
            }
        };
        let if_any = |count: u64| (count > 0).then(|| count_text(count));
        let is_numbered = self.devices_only.as_ref().is_some_and(|checks| checks.sequence_property.is_some());
        add("expected", &|way, _| if_any(way.expected));
        add("put", &|way, is_own| is_own.then(|| count_text(way.account.sent)));
        add("delivered", &|way, _| Some(count_text(way.account.delivered)));
        for (result, count) in &self.results {
            add(&format!("reported as {}", user_input::escape(result)), &|_, is_own| {
                (!is_own).then(|| count_text(*count))
            });
        }
        add("replaced", &|way, _| if_any(way.replaced));
        add("expired", &|way, _| if_any(way.expired));
        add("dead-lettered", &|way, _| if_any(way.dead_lettered.values().sum()));
        add("refused", &|way, _| if_any(way.refused.values().sum()));
        add("still waiting", &|way, _| if_any(way.waiting.count));
        add(self.lost_label(), &|way, is_own| {
            (is_own || is_numbered || way.expected > 0).then(|| count_text(way.account.lost.count))
        });
        add("duplicated", &|way, _| Some(count_text(way.account.duplicated.count)));
        add("out of order", &|way, is_own| {
            (is_own || is_numbered).then(|| count_text(way.account.reordered.count))
        });
        add("phantom", &|way, _| if_any(way.account.phantom.count));
        add("requested per second", &|way, _| way.requested_per_second.map(rate_text));
        add("put per second", &|way, _| way.put_per_second.map(rate_text));
        add("delivered per second", &|way, _| Some(rate_text(way.messages_per_second)));
        add("largest backlog", &|way, _| if_any(way.peak_backlog));
        rows
    }

    /// A gap in the user's messages may have causes other than a loss.
    fn lost_label(&self) -> &'static str {
        if self.devices_only.is_some() { "missing" } else { "lost" }
    }

    /// Returns the table of latencies, with its heading first.
    pub(super) fn latency_rows(&self) -> Vec<Vec<String>> {
        let mut rows = vec![["Latency", "p50", "p99", "max"].map(str::to_owned).to_vec()];
        let mut add = |name: String, &Latency { count, p50_ms, p99_ms, max_ms, .. }| {
            rows.extend(
                (count > 0).then(|| vec![name, time_text(p50_ms), time_text(p99_ms), time_text(max_ms)]),
            );
        };
        for (_, name, way) in self.directions() {
            add(format!("{name}: put to delivery"), &way.put_to_delivery);
            add(format!("{name}: once online"), &way.latency);
        }
        add(format!("connects ({})", count_text(self.connect_latency.count)), &self.connect_latency);
        rows
    }

    /// Returns the tables of counts and of latencies for each kind of device, each with its heading first.
    pub(super) fn kind_tables(&self) -> [Vec<Vec<String>>; 2] {
        let heading = |cells: &[&str]| vec![Vec::from_iter(cells.iter().copied().map(str::to_owned))];
        let mut counts = heading(&["Kind", "devices", "received", "missing", "bytes in", "connections"]);
        let mut latencies = heading(&["MQ to kind: once online", "p50", "p90", "p99", "max"]);
        for kind in &self.kinds {
            let name = user_input::escape(&kind.name).to_string();
            counts.push(vec![
                name.clone(),
                count_text(kind.devices),
                count_text(kind.received),
                count_text(kind.missing),
                bytes_text(kind.received_bytes),
                count_text(kind.connections),
            ]);
            let Latency { count, p50_ms, p90_ms, p99_ms, max_ms, .. } = kind.latency;
            if count > 0 {
                latencies.push(
                    [name].into_iter().chain([p50_ms, p90_ms, p99_ms, max_ms].map(time_text)).collect(),
                );
            }
        }
        [counts, latencies]
    }

    /// Returns a sentence for each kind of message that did not arrive as it should.
    pub(super) fn findings(&self) -> Vec<String> {
        let mut findings = Vec::new();
        for (
            _,
            name,
            DirectionResults { account, waiting, dead_lettered, refused, expired_unexpectedly, .. },
        ) in self.directions()
        {
            let lists = [
                (self.lost_label(), &account.lost),
                ("duplicated", &account.duplicated),
                ("out of order", &account.reordered),
                ("phantom", &account.phantom),
            ];
            let waiting = (!self.interrupted).then_some(("still waiting", waiting));
            for (label, list) in lists.into_iter().chain(waiting).filter(|(_, list)| list.count > 0) {
                let (ids, rest) = list.ids.split_at(list.ids.len().min(NAMED_MAX));
                findings.push(format!(
                    "{name}: {label}: {}{}",
                    ids.join(", "),
                    if rest.is_empty() { "" } else { " and more" }
                ));
            }
            for (label, reasons) in [("dead-lettered", dead_lettered), ("refused", refused)] {
                findings.extend(reasons.iter().map(|(code, count)| match code.parse() {
                    Ok(code @ 1..) => {
                        format!("{name}: {} {label} with reason {}", count_text(*count), Reason(code))
                    }
                    _ => format!("{name}: {} {label}; the gateway's log has the reason", count_text(*count)),
                }));
            }
            if dead_lettered.contains_key(&Reason::UNKNOWN_OBJECT_Q_MGR.0.to_string()) {
                findings.push(
                    "the gateway does not know a device or group; see `mqe-gateway groups list`".to_owned(),
                );
            }
            if *expired_unexpectedly > 0 {
                findings.push(format!(
                    "{name}: {expired_unexpectedly} expired, although the simulator set no expiry"
                ));
            }
        }
        let others = [
            ("damaged", self.damaged),
            ("misrouted", self.astray.count),
            ("without a number in the sequence property", self.unnumbered),
        ];
        findings.extend(
            others.iter().filter(|(_, count)| *count > 0).map(|(label, count)| format!("{label}: {count}")),
        );
        if self.devices_only.is_some() && self.down.account.delivered == 0 {
            findings
                .push("no message reached a device; does your application put to their names?".to_owned());
        }
        let label = if self.interrupted { "stopped" } else { "gave up" };
        findings.extend(self.gave_up.as_ref().map(|reason| format!("{label}: {reason}")));
        findings
    }

    /// Returns the faults that occurred, and the consequences that they excuse.
    pub(super) fn fault_rows(&self) -> Vec<(String, String)> {
        let excused = [
            (
                "messages delivered to a lost store and again to its replacement",
                self.down.account.delivered_to_both.count,
            ),
            ("puts that were lost with their device's store", self.up.account.gone_with_store.count),
            ("messages from outside this run", self.foreign),
        ];
        let all = self.hardships.iter().map(|(name, count)| (name.as_str(), *count)).chain(excused);
        let words = |name: &str| name.replace('_', " ").replace("mq", "MQ").replace("qos", "QoS");
        all.filter(|(_, count)| *count > 0).map(|(name, count)| (words(name), count_text(count))).collect()
    }

    pub(crate) fn verdict(&self) -> String {
        let repeats = self.hardships.get("repeats_at_qos_1").is_some_and(|count| *count > 0);
        let duplicates = if repeats { "nothing duplicated except at QoS 1" } else { "nothing duplicated" };
        let failed = self.thresholds.iter().filter(|threshold| threshold.passed == Some(false)).count();
        let has_faults = !self.down.account.is_exact()
            || !self.up.account.is_exact()
            || self.damaged > 0
            || self.astray.count > 0;
        match (self.exact, &self.devices_only) {
            _ if self.interrupted => {
                "INCOMPLETE: the run was stopped, and these figures are partial".to_owned()
            }
            _ if self.gave_up.is_some() && !has_faults => {
                format!("INCOMPLETE: the run stalled; seed={}", self.seed)
            }
            _ if self.unnumbered > 0 && !has_faults => {
                "NOT VERIFIED: messages lack the sequence property".to_owned()
            }
            (false, _) if self.self_test => {
                "self-test FAILED: the ledger did not report exactly the injected faults".to_owned()
            }
            (false, _) => format!("NOT EXACT; seed={}", self.seed),
            _ if failed > 0 => {
                format!("THRESHOLDS FAILED: {failed} of {}; delivery was exact", self.thresholds.len())
            }
            _ if self.self_test => {
                "self-test: the ledger found the lost, the duplicated and the swapped message".to_owned()
            }
            (_, Some(checks)) if checks.sequence_property.is_some() => {
                format!("verified: no gaps, {duplicates}, order kept")
            }
            (_, Some(_)) => format!("verified: {duplicates}; gaps and order were not checked"),
            (_, None) => format!("exact: nothing lost, {duplicates}, order kept"),
        }
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tables = [self.message_rows(), self.latency_rows()].into_iter().chain(self.kind_tables());
        for mut rows in tables.filter(|rows| rows.len() > 1) {
            let mut table = Table::new();
            table.load_style(UTF8_FULL_CONDENSED).set_header(rows.remove(0)).add_rows(rows);
            table
                .column_iter_mut()
                .skip(1)
                .for_each(|column| column.set_cell_alignment(CellAlignment::Right));
            writeln!(f, "{table}")?;
        }
        writeln!(
            f,
            "{:.1} s; most devices seen connected: {}",
            self.seconds,
            count_text(self.peak_connected())
        )?;
        for (name, count) in self.fault_rows() {
            writeln!(f, "{count:>8}  {}", user_input::escape(&name))?;
        }
        let thresholds = self.thresholds.iter().map(|result| {
            let outcome = result.passed.map_or("not judged", |passed| if passed { "met" } else { "FAILED" });
            format!("threshold {outcome}: {} ({})", result.threshold, result.measured)
        });
        let warnings = self.warnings.iter().map(|warning| format!("warning: {warning}"));
        for sentence in warnings.chain(self.findings()).chain(thresholds) {
            write_wrapped(f, &user_input::escape(&sentence))?;
        }
        f.write_str(&self.verdict())
    }
}

fn write_wrapped(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    let mut line = String::new();
    for word in text.split_inclusive(' ') {
        if line.len() + word.len() > COLUMNS {
            writeln!(f, "{}", std::mem::replace(&mut line, "  ".to_owned()).trim_end())?;
        }
        line += word;
    }
    writeln!(f, "{line}")
}
