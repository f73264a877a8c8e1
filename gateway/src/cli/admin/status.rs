//! `status`: shows the state of the running service and any problems.

use clap::Args;

use crate::cli::response::ReportArgs;
use crate::cli::table::{bytes, table_from_items};
use crate::schema::{
    AreaReport, IncomingReport, LastBackup, ListenerReport, ListenerTls, Listeners, StatusReport,
    StoreReport, human,
};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway status\n  mqe-gateway status --json --data /var/lib/mqe")]
pub(in crate::cli) struct StatusArgs {
    #[command(flatten)]
    output: ReportArgs,
}

pub(in crate::cli) fn run(args: &StatusArgs) -> anyhow::Result<()> {
    args.output.print("/status", |report| format_status(&report))
}

/// The label and text of each line of the summary.
type Lines = Vec<(&'static str, String)>;

fn format_status(r: &StatusReport) -> String {
    let StatusReport { listening, last_backup, incoming, ha, .. } = r;
    let roles = ha.iter().map(|ha| ("nodes", user_input::escape(&ha.to_string()).into_owned())).collect();
    // An older service that does not list its listeners does not record backups either.
    let backup = Vec::from_iter(
        (!listening.is_empty()).then(|| ("last backup", format_last_backup(last_backup.as_ref()))),
    );
    let lines = [
        service_lines(r, listening),
        roles,
        area_lines(&r.area),
        incoming_lines(incoming),
        store_lines(&r.store),
        backup,
    ]
    .concat();
    let mut out: String = lines.iter().map(|(label, text)| format!("{label:<15}{text}\n")).collect();
    out.extend(tables(r).iter().map(|table| format!("\n{table}")));
    out.push('\n');
    if r.problems.is_empty() {
        out.push_str("no problems found\n");
    }
    out.extend(r.problems.iter().map(|problem| format!("PROBLEM: {}\n", user_input::escape(problem))));
    out
}

fn format_last_backup(last: Option<&LastBackup>) -> String {
    let Some(LastBackup { time_ms, to, node }) = last else { return "none recorded".to_owned() };
    let node = node.as_ref().map(|node| format!(" on node {node}")).unwrap_or_default();
    format!("{} in {to}{node}", human::time_and_age(*time_ms, crate::clock::now().wall_ms))
}

fn format_listeners(Listeners { mq, devices, admin }: &Listeners, listening: &[ListenerReport]) -> String {
    if listening.is_empty() {
        return format!("mq {mq}, devices {devices}, admin {admin}");
    }
    let lines = listening.iter().map(|ListenerReport { name, address, tls }| {
        let tls = match tls {
            ListenerTls::Off => "no TLS",
            ListenerTls::Optional => "TLS optional",
            ListenerTls::Required => "TLS required",
            ListenerTls::Mutual => "TLS and client certificate required",
        };
        format!("{name} {address}, {tls}")
    });
    Vec::from_iter(lines).join(&format!("\n{:15}", ""))
}

fn service_lines(r: &StatusReport, listening: &[ListenerReport]) -> Lines {
    let (known, connected, total) = (r.area.devices, r.device_connections, r.device_connections_total);
    let custom = r.program.as_ref().map(|p| format!("{} {} on mqe-gateway ", p.name, p.version));
    vec![
        ("queue manager", r.queue_manager.clone()),
        ("gateway", r.gateway.clone()),
        (
            "version",
            format!("{}{}, up {}", custom.unwrap_or_default(), r.version, format_duration(r.uptime_s)),
        ),
        ("listeners", format_listeners(&r.listeners, listening)),
        ("MQ clients", format!("{} connected, {} since startup", r.mq_connections, r.mq_connections_total)),
        ("devices", format!("{known} known, {connected} connected, {total} connections since startup")),
    ]
}

fn incoming_lines(incoming: &IncomingReport) -> Lines {
    let IncomingReport { bytes: used, bytes_max, waiting, refused, stalled } = *incoming;
    let counts = format!("{waiting} waiting, {refused} refused and {stalled} stalled since startup");
    let text = format!("{} of {} in memory; {counts}", bytes(used), bytes(bytes_max));
    // An older service does not report incoming message memory, so its limit reads as 0.
    (bytes_max > 0).then_some(("incoming", text)).into_iter().collect()
}

fn area_lines(a: &AreaReport) -> Lines {
    let stored = format!("{} messages, {}, {} in doubt", a.messages, bytes(a.bytes), a.in_doubt);
    let mut lines = vec![("for devices", stored)];
    if a.devices_with_messages > 0 {
        let (devices, oldest) = (a.devices_with_messages, format_duration(a.oldest_age_s));
        let text = format!("{devices} devices, oldest message {oldest} (`devices list --waiting`)");
        lines.push(("backlog", text));
    }
    if a.evictions + a.evicted_devices > 0 {
        let memory = format!("{} of {} in memory", bytes(a.index_bytes), bytes(a.index_bytes_max));
        let text = format!("{} queues in sled, {memory}; {} loaded so far", a.evicted_devices, a.loads);
        lines.push(("device index", text));
    }
    let totals = a.ends.iter().filter(|(_, count)| **count > 0);
    let totals: Vec<_> = totals.map(|(kind, count)| format!("{kind} {count}")).collect();
    if !totals.is_empty() {
        lines.push(("totals", totals.join(", ")));
    }
    for class in &a.classes {
        let copying = match class.fanning_out {
            0 => String::new(),
            count => format!("; {count} class-wide messages are being copied"),
        };
        let usage = format!("{} devices, {} messages, {}", class.devices, class.messages, bytes(class.bytes));
        lines.push(("class", format!("{} ({}): {usage}{copying}", class.name, class.pattern)));
    }
    if a.parked > 0 {
        let size = bytes(a.parked_bytes);
        lines.push(("park", format!("{} messages, {size}, for unknown devices", a.parked)));
    }
    if a.puts_waiting > 0 {
        lines.push(("puts", format!("{} waiting for their queue manager", a.puts_waiting)));
    }
    if a.owed > 0 {
        lines.push(("pending", format!("{} reports and dead letters", a.owed)));
    }
    lines
}

fn store_lines(s: &StoreReport) -> Lines {
    let live = format!("{} messages, {} live", s.messages, bytes(s.live_bytes));
    let disk = format!("{} on disk in {} segments", bytes(s.disk_bytes), s.segments);
    let written =
        format!("{} written ({:.0} % by compaction)", bytes(s.written_bytes), s.moved_share * 100.0);
    let sync = format!(
        "sync time p50 {}, p99 {}",
        format_microseconds(s.sync_us.p50),
        format_microseconds(s.sync_us.p99)
    );
    let (average, lowest) = (s.live_share_average * 100.0, s.live_share_lowest * 100.0);
    let reuse = format!("{} compacted, {} reused", s.compacted, s.recycled);
    let bodies = format!("{} body files, {}", s.body_files, bytes(s.body_bytes));
    let mut lines = vec![
        ("store", format!("{}: {live}, {disk}, start number {}", s.directory, s.start)),
        ("journal", format!("{} group commits, {written}; {sync}", s.groups)),
        ("segments", format!("{average:.0} % live (lowest {lowest:.0} %); {reuse}; {bodies}")),
    ];
    if s.short_of_room {
        lines.push(("disk", "full: new messages are refused".to_owned()));
    }
    if let Some(recovered) = &s.recovered {
        lines.push(("recoveries", format!("{} in this process, last {recovered}", s.recoveries)));
    }
    lines
}

/// Returns the tables that have rows.
fn tables(r: &StatusReport) -> Vec<String> {
    let numbers = |values: &[u64]| values.iter().map(u64::to_string).collect::<Vec<_>>();
    let mut tables = Vec::new();
    if !r.queues.is_empty() {
        let heading = ["QUEUE", "DEPTH", "UNCOMMITTED", "OPEN INPUT", "OPEN OUTPUT"];
        tables.push(table_from_items(&heading, &r.queues, |q| {
            let counts = numbers(&[q.depth, q.uncommitted, q.open_input.into(), q.open_output.into()]);
            [vec![q.name.clone()], counts].concat()
        }));
    }
    if !r.sources.is_empty() {
        let heading =
            ["SOURCE", "KIND", "QUEUE", "STATE", "MOVED", "PARKED", "DEAD LETTERS", "WAITING", "REASON"];
        tables.push(table_from_items(&heading, &r.sources, |s| {
            let mut row = vec![s.name.clone(), s.kind.clone(), s.queue.clone(), s.state.clone()];
            row.extend(numbers(&[s.moved, s.parked, s.dead_lettered, s.waiting]));
            row.push(s.remark());
            row
        }));
    }
    if !r.exits.is_empty() {
        tables.push(table_from_items(&["EXIT", "CALLS", "FAILURES", "MEAN US"], &r.exits, |e| {
            [vec![e.name.clone()], numbers(&[e.calls, e.failures, e.mean_us])].concat()
        }));
    }
    tables
}

fn format_microseconds(us: u64) -> String {
    match us {
        0..10_000 => format!("{us} us"),
        10_000..10_000_000 => format!("{} ms", us / 1_000),
        _ => format!("{} s", us / 1_000_000),
    }
}

fn format_duration(seconds: u64) -> String {
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min {} s", seconds % 60),
        (0, _, _) => format!("{hours} h {minutes} min"),
        _ => format!("{days} d {hours} h"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{QueueReport, SourceReport};

    #[test]
    fn formats_status_as_text() {
        let report = StatusReport {
            queue_manager: "QM1".to_owned(),
            gateway: "GATE1".to_owned(),
            uptime_s: 3700,
            queues: vec![QueueReport { name: "DEV.QUEUE.1".to_owned(), depth: 12, ..Default::default() }],
            sources: vec![SourceReport {
                name: "local".to_owned(),
                state: "STOPPED".to_owned(),
                reason: Some("2016".to_owned()),
                ..Default::default()
            }],
            problems: vec!["the listener is stopped: start it".to_owned()],
            ..Default::default()
        };
        let text = format_status(&report);
        for part in [
            "queue manager  QM1\n",
            "up 1 h 1 min\n",
            "QUEUE        DEPTH  UNCOMMITTED  OPEN INPUT  OPEN OUTPUT\nDEV.QUEUE.1     12            0           0            0\n",
            "STOPPED",
            "\nPROBLEM: the listener is stopped: start it\n",
        ] {
            assert!(text.contains(part), "{part:?} in:\n{text}");
        }
    }
}
