//! `status`: shows the state of the running service and any problems.

use std::time::Duration;

use anyhow::Context;
use clap::Args;

use super::members;
use crate::cli::http::{AccessDenied, ServiceArgs};
use crate::cli::response::ReportArgs;
use crate::cli::table::{bytes, table_from_items};
use crate::clock;
use crate::schema::{
    AreaReport, DeviceState, IncomingReport, LastBackup, ListenerReport, ListenerTls, Listeners,
    StatusReport, StoreReport, human,
};
use crate::settings::Problems;

/// The interval between the attempts of `--wait`.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway status\n  mqe-gateway status --wait 10 --json\n\n\
    Exit status: 0 if the service responds, even with problems, and 1 if it or one of its members does not.")]
pub(in crate::cli) struct StatusArgs {
    /// Wait for the service to start, for at most this long [default without a value: 30]
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "30", value_parser = parse_wait)]
    wait: Option<Duration>,
    /// Also show idle and SYSTEM queues, counters, and statistics of the store and the exits
    #[arg(long, short)]
    verbose: bool,
    #[command(flatten)]
    output: ReportArgs,
}

pub(in crate::cli) fn run(args: &StatusArgs) -> anyhow::Result<()> {
    if let Some(limit) = args.wait {
        wait_for_start(&args.output.service, limit)?;
    }
    let report = args.output.print_and_return("/status", |report| format_status(report, args.verbose))?;
    members::ensure_complete(&report.missing_members)
}

fn parse_wait(text: &str) -> anyhow::Result<Duration> {
    user_input::value::duration(text, Duration::from_secs(1))
        .context("expected seconds, or a time such as 2m")
}

fn wait_for_start(service: &ServiceArgs, limit: Duration) -> anyhow::Result<()> {
    let started = clock::instant();
    let remaining = || limit.saturating_sub(clock::instant().duration_since(started));
    let timeout = || remaining().clamp(Duration::from_secs(1), Duration::from_secs(60));
    while let Err(error) = service.get_json_within("/status", timeout()) {
        if error.is::<AccessDenied>() || error.is::<Problems>() {
            return Err(error);
        }
        if remaining().is_zero() {
            return Err(error.context(format!(
                "the service is not ready after {}; if it failed to start, its log has the reason (the standard \
                 error of `run`, or `journalctl -u mqe-gateway`). Last attempt",
                format_duration(limit.as_secs())
            )));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    Ok(())
}

/// The label and text of each line of the summary.
type Lines = Vec<(&'static str, String)>;

fn format_status(r: &StatusReport, is_verbose: bool) -> String {
    let mut out = match r.problems.len() {
        0 => format!("{:15}no problems found\n", "health"),
        problems => format!("{:15}{}\n", "health", human::count(problems, "problem")),
    };
    out.extend(r.problems.iter().map(|problem| format!("  PROBLEM: {}\n", user_input::escape(problem))));
    out.extend(r.warnings.iter().map(|warning| format!("  WARNING: {}\n", user_input::escape(warning))));
    if !r.limited_to.is_empty() {
        let lines =
            [vec![("limited to", r.limited_to.join(", "))], device_lines(r), message_lines(&r.area)].concat();
        return out + &String::from_iter(lines.iter().map(|(label, text)| format!("{label:<15}{text}\n")));
    }
    let mut lines = vec![("listeners", format_listeners(&r.listeners, &r.listening))];
    lines.extend([device_lines(r), message_lines(&r.area), service_lines(r)].concat());
    if is_verbose {
        lines.extend([counter_lines(r), incoming_lines(&r.incoming), store_lines(&r.store)].concat());
    }
    out.extend(lines.iter().map(|(label, text)| format!("{label:<15}{text}\n")));
    out.extend(tables(r, is_verbose).iter().map(|table| format!("\n{table}")));
    out
}

fn format_last_backup(last: Option<&LastBackup>) -> String {
    let Some(LastBackup { time_ms, to, node }) = last else { return "none recorded".to_owned() };
    let node = node.as_ref().map(|node| format!(" on node {node}")).unwrap_or_default();
    format!("{} in {to}{node}", human::time_and_age(*time_ms, clock::now().wall_ms))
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

fn device_lines(r: &StatusReport) -> Lines {
    use DeviceState::{
        Attention, Connected, Disabled, Held, Moved, Moving, NeverSeen, Overdue, Paused, Revoked,
    };
    let count = |state: DeviceState| r.area.states.get(&state.name()).copied();
    let describe =
        |state: DeviceState| Some(format!("{} {}", count(state).filter(|count| *count > 0)?, state.name()));
    // An older service reports no states.
    let connected = count(Connected).unwrap_or(r.device_connections);
    let mut parts = vec![format!("{} known, {connected} connected", r.area.devices)];
    parts.extend([NeverSeen, Moving, Moved].into_iter().filter_map(describe));
    let mut lines = vec![("devices", parts.join(", "))];
    if let Some(devices @ 1..) = count(Attention) {
        let devices = human::count_with(devices, "device needs", "devices need");
        lines.push(("attention", format!("{devices} attention (`devices list --state attention`)")));
        lines.extend(
            r.area
                .causes
                .iter()
                .map(|cause| ("", format!("{} {}: {}", cause.devices, cause.state, cause.names()))),
        );
    }
    let holds = Vec::from_iter([Paused, Disabled, Revoked].into_iter().filter_map(describe));
    if !holds.is_empty() {
        lines.push(("held", format!("{} (`devices list --state {}`)", holds.join(", "), Held.name())));
    }
    if let Some(devices @ 1..) = count(Overdue) {
        let devices = human::count(devices, "offline device");
        lines.push((
            "overdue",
            format!("{devices} with a message over a day old (`devices list --state overdue`)"),
        ));
    }
    lines
}

fn service_lines(r: &StatusReport) -> Lines {
    let custom = r.program.as_ref().map(|p| format!("{} {} on mqe-gateway ", p.name, p.version));
    let version = format!("{}{}, up {}", custom.unwrap_or_default(), r.version, format_duration(r.uptime_s));
    let mut lines = vec![
        ("MQ clients", format!("{} connected", r.mq_connections)),
        ("gateway", r.gateway.clone()),
        ("queue manager", r.queue_manager.clone()),
        ("version", version),
    ];
    lines.extend(r.ha.iter().map(|ha| ("nodes", user_input::escape(&ha.to_string()).into_owned())));
    // An older service that does not list its listeners does not record backups either.
    lines.extend(
        (!r.listening.is_empty()).then(|| ("last backup", format_last_backup(r.last_backup.as_ref()))),
    );
    lines
}

fn incoming_lines(incoming: &IncomingReport) -> Lines {
    let IncomingReport { bytes: used, disk_bytes, bytes_max, waiting, refused, stalled } = *incoming;
    let counts = format!("{waiting} waiting, {refused} refused and {stalled} stalled since startup");
    let on_disk = if disk_bytes > 0 { format!(", {} on disk", bytes(disk_bytes)) } else { String::new() };
    let text = format!("{} of {} in memory{on_disk}; {counts}", bytes(used), bytes(bytes_max));
    // An older service does not report incoming message memory, so its limit reads as 0.
    (bytes_max > 0).then_some(("incoming", text)).into_iter().collect()
}

fn message_lines(a: &AreaReport) -> Lines {
    let stored =
        format!("{}, {}, {} in doubt", human::count(a.messages, "message"), bytes(a.bytes), a.in_doubt);
    let mut lines = vec![("for devices", stored)];
    if a.devices_with_messages > 0 {
        let (devices, oldest) = (a.devices_with_messages, format_duration(a.oldest_age_s));
        let text = format!(
            "{}, oldest message {oldest} (`devices list --state waiting`)",
            human::count(devices, "device")
        );
        lines.push(("backlog", text));
    }
    if a.parked > 0 {
        let size = bytes(a.parked_bytes);
        lines.push(("park", format!("{}, {size}, for unknown devices", human::count(a.parked, "message"))));
    }
    if a.puts_waiting > 0 {
        lines.push(("puts", format!("{} waiting for their queue manager", a.puts_waiting)));
    }
    if a.owed > 0 {
        lines.push((
            "pending",
            human::count_with(a.owed, "report or dead letter", "reports and dead letters"),
        ));
    }
    lines
}

fn counter_lines(r: &StatusReport) -> Lines {
    let (a, devices, clients) = (&r.area, r.device_connections_total, r.mq_connections_total);
    let mut lines =
        vec![("connections", format!("{devices} by devices and {clients} by MQ clients since startup"))];
    if a.evictions + a.evicted_devices > 0 {
        let memory = format!("{} of {} in memory", bytes(a.index_bytes), bytes(a.index_bytes_max));
        let text = format!(
            "{} in sled, {memory}; {} loaded so far",
            human::count(a.evicted_devices, "queue"),
            a.loads
        );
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
            copying => format!(
                "; {} being copied",
                human::count_with(copying, "class-wide message is", "class-wide messages are")
            ),
        };
        let usage = format!(
            "{}, {}, {}",
            human::count(class.devices, "device"),
            human::count(class.messages, "message"),
            bytes(class.bytes)
        );
        lines.push(("class", format!("{} ({}): {usage}{copying}", class.name, class.pattern)));
    }
    lines
}

fn store_lines(s: &StoreReport) -> Lines {
    let live = format!("{}, {} live", human::count(s.messages, "record"), bytes(s.live_bytes));
    let disk = format!("{} on disk in {}", bytes(s.disk_bytes), human::count(s.segments, "segment"));
    let written =
        format!("{} written ({:.0} % by compaction)", bytes(s.written_bytes), s.moved_share * 100.0);
    let sync = format!(
        "sync time p50 {}, p99 {}",
        format_microseconds(s.sync_us.p50),
        format_microseconds(s.sync_us.p99)
    );
    let (average, lowest) = (s.live_share_average * 100.0, s.live_share_lowest * 100.0);
    let reuse = format!("{} compacted, {} reused", s.compacted, s.recycled);
    let bodies = format!("{}, {}", human::count(s.body_files, "body file"), bytes(s.body_bytes));
    let mut lines = vec![
        ("store", format!("{}: {live}, {disk}, start number {}", s.directory, s.start)),
        ("journal", format!("{}, {written}; {sync}", human::count(s.groups, "group commit"))),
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
fn tables(r: &StatusReport, is_verbose: bool) -> Vec<String> {
    let numbers = |values: &[u64]| values.iter().map(u64::to_string).collect::<Vec<_>>();
    let mut tables = Vec::from_iter(r.members.iter().map(members::format_members));
    let queues = Vec::from_iter(
        r.queues.iter().filter(|queue| is_verbose || queue.depth > 0 && !queue.name.starts_with("SYSTEM.")),
    );
    if !queues.is_empty() {
        let heading = ["QUEUE", "DEPTH", "UNCOMMITTED", "OPEN INPUT", "OPEN OUTPUT"];
        tables.push(table_from_items(&heading, &queues, |q| {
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
    if is_verbose && !r.exits.is_empty() {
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
    use crate::schema::{AttentionCause, QueueReport, SourceReport};

    #[test]
    fn formats_status_as_text() {
        let report = StatusReport {
            queue_manager: "QM1".to_owned(),
            gateway: "GATE1".to_owned(),
            uptime_s: 3700,
            area: AreaReport {
                states: ["attention", "stuck", "paused"].map(|state| (state.to_owned(), 1)).into(),
                causes: vec![AttentionCause {
                    state: "full".to_owned(),
                    devices: 2,
                    examples: vec!["TILL-1".to_owned()],
                }],
                ..Default::default()
            },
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
        let text = format_status(&report, false);
        let labels = Vec::from_iter(text.lines().take(4).filter_map(|line| line.split_whitespace().next()));
        assert_eq!(labels, ["health", "PROBLEM:", "listeners", "devices"]);
        assert!(!text.contains("journal") && format_status(&report, true).contains("journal"));
        for part in [
            "queue manager  QM1\n",
            "up 1 h 1 min\n",
            "QUEUE        DEPTH  UNCOMMITTED  OPEN INPUT  OPEN OUTPUT\nDEV.QUEUE.1     12            0           0            0\n",
            "STOPPED",
            "held           1 paused (",
            " 1 device needs attention (",
            " 2 full: TILL-1, ...\n",
            " 1 problem\n  PROBLEM: the listener is stopped: start it\n",
        ] {
            assert!(text.contains(part), "{part:?} in:\n{text}");
        }
    }
}
