//! Encodes a status report as OpenMetrics text. The metrics are defined in tables. No label has one value per
//! device, which keeps the cardinality low.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType::{self as Kind, Counter, Gauge};
use prometheus_client::registry::{Registry, Unit};

use crate::schema::{
    CertificateHealth, ChannelHealth, ClassReport, ExitHistogram, ExitReport, GroupReport, HaReport,
    HealthReport, HistogramReport, MemberReport, NodeRole, SourceReport, StatusReport,
};

/// The content type that OpenMetrics requires.
pub(super) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// A metric's name, type and help text, and the function that reads its value from a report. The name's
/// suffix is the unit. For a `_seconds` metric, the function returns microseconds.
type Metric<T> = (&'static str, Kind, &'static str, fn(&T) -> u64);

const METRICS: &[Metric<StatusReport>] = &[
    ("mqe_uptime_seconds", Gauge, "Seconds since the service started.", |r| r.uptime_s * 1_000_000),
    ("mqe_problems", Gauge, "Number of problems reported by the status command.", |r| {
        r.problems.len() as u64
    }),
    ("mqe_mq_connections", Gauge, "Open MQ client connections.", |r| r.mq_connections),
    ("mqe_mq_connections_accepted", Counter, "MQ client connections since startup.", |r| {
        r.mq_connections_total
    }),
    ("mqe_device_connections", Gauge, "Open device connections.", |r| r.device_connections),
    ("mqe_device_connections_accepted", Counter, "Device connections since startup.", |r| {
        r.device_connections_total
    }),
    ("mqe_queue_messages", Gauge, "Messages on queues.", |r| r.queues.iter().map(|q| q.depth).sum()),
    ("mqe_queue_uncommitted_messages", Gauge, "Messages in open units of work.", |r| {
        r.queues.iter().map(|q| q.uncommitted).sum()
    }),
    ("mqe_channels_active", Gauge, "Active message channel instances.", |r| r.channels.active),
    ("mqe_channels_retrying", Gauge, "Channels in RETRYING state.", |r| r.channels.retrying),
    ("mqe_channels_stopped", Gauge, "Channels in STOPPED state.", |r| r.channels.stopped),
    ("mqe_channel_message_retries", Counter, "Message retry waits on receiving channels.", |r| {
        r.channels.message_retries
    }),
    ("mqe_channel_dead_letters", Counter, "Messages that channels put on the dead-letter queue.", |r| {
        r.channels.dead_letters
    }),
    (
        "mqe_channel_messages_discarded",
        Counter,
        "Undeliverable messages that channels discarded because of their report options.",
        |r| r.channels.discarded,
    ),
    (
        "mqe_channel_messages_dropped",
        Counter,
        "Undeliverable fast non-persistent messages that channels dropped.",
        |r| r.channels.dropped,
    ),
    (
        "mqe_channel_batches_backed_out",
        Counter,
        "Batches backed out because of an undeliverable message.",
        |r| r.channels.backed_out,
    ),
    ("mqe_devices", Gauge, "Known devices.", |r| r.area.devices),
    ("mqe_devices_with_messages", Gauge, "Devices that have messages.", |r| r.area.devices_with_messages),
    ("mqe_device_oldest_message_age_seconds", Gauge, "Age of the oldest message for any device.", |r| {
        r.area.oldest_age_s * 1_000_000
    }),
    ("mqe_device_messages", Gauge, "Device messages that are waiting or in doubt.", |r| r.area.messages),
    ("mqe_device_messages_bytes", Gauge, "Bytes of device messages that are waiting or in doubt.", |r| {
        r.area.bytes
    }),
    ("mqe_device_messages_in_doubt", Gauge, "Messages sent to devices and not yet confirmed.", |r| {
        r.area.in_doubt
    }),
    ("mqe_device_index_bytes", Gauge, "Approximate memory used by the device message index.", |r| {
        r.area.index_bytes
    }),
    (
        "mqe_device_index_limit_bytes",
        Gauge,
        "Index size above which idle devices are evicted from memory.",
        |r| r.area.index_bytes_max,
    ),
    ("mqe_devices_evicted", Gauge, "Devices whose index is partly or fully evicted from memory.", |r| {
        r.area.evicted_devices
    }),
    ("mqe_device_index_evictions", Counter, "Device index evictions.", |r| r.area.evictions),
    ("mqe_device_index_loads", Counter, "Device indexes loaded back into memory.", |r| r.area.loads),
    ("mqe_device_index_rebuilds", Counter, "Device indexes rebuilt from the journal.", |r| r.area.rebuilds),
    ("mqe_park_messages", Gauge, "Messages parked for unknown devices.", |r| r.area.parked),
    ("mqe_park_messages_bytes", Gauge, "Bytes of parked messages.", |r| r.area.parked_bytes),
    ("mqe_device_messages_owed", Gauge, "Deleted messages with a pending report or dead letter.", |r| {
        r.area.owed
    }),
    (
        "mqe_device_puts_waiting",
        Gauge,
        "Device puts waiting to be committed in their queue manager before they are acknowledged.",
        |r| r.area.puts_waiting,
    ),
    ("mqe_store_messages", Gauge, "Live messages in the store.", |r| r.store.messages),
    ("mqe_store_live_bytes", Gauge, "Bytes of live records, in which a shared body counts once.", |r| {
        r.store.live_bytes
    }),
    ("mqe_store_keys", Gauge, "Entries in the store's key-value state.", |r| r.store.keys),
    (
        "mqe_store_disk_bytes",
        Gauge,
        "Bytes on disk, including spare segments, reserved space and body files.",
        |r| r.store.disk_bytes,
    ),
    ("mqe_store_body_files", Gauge, "Files holding large message bodies.", |r| r.store.body_files),
    ("mqe_store_body_bytes", Gauge, "Bytes in large message body files.", |r| r.store.body_bytes),
    ("mqe_store_memory_bytes", Gauge, "Approximate memory used by the store's internal maps.", |r| {
        r.store.memory_bytes
    }),
    ("mqe_store_short_of_room", Gauge, "1 if the disk is too full to accept new messages.", |r| {
        u64::from(r.store.short_of_room)
    }),
    ("mqe_store_damaged", Gauge, "Damaged records found by compaction.", |r| r.store.damaged.len() as u64),
    ("mqe_store_segments", Gauge, "Journal segments.", |r| r.store.segments),
    ("mqe_store_groups", Counter, "Group commits since startup.", |r| r.store.groups),
    ("mqe_store_syncs", Counter, "Disk syncs since startup.", |r| r.store.syncs),
    ("mqe_store_records", Counter, "Records written since startup.", |r| r.store.records),
    ("mqe_store_checkpoints", Counter, "Checkpoints since startup.", |r| r.store.checkpoints),
    ("mqe_store_written_bytes", Counter, "Bytes written to segments, padding included.", |r| {
        r.store.written_bytes
    }),
    ("mqe_store_moved_bytes", Counter, "Bytes of records rewritten by compaction.", |r| r.store.moved_bytes),
    ("mqe_store_segments_compacted", Counter, "Segments emptied by compaction.", |r| r.store.compacted),
    ("mqe_store_segments_recycled", Counter, "Segments reused.", |r| r.store.recycled),
    ("mqe_store_index_rebuilds", Counter, "Store index rebuilds.", |r| r.store.index_rebuilds),
    ("mqe_store_recoveries", Counter, "In-process recoveries after a journal failure.", |r| {
        r.store.recoveries
    }),
];

const HEALTH: &[Metric<HealthReport>] = &[
    (
        "mqe_backup_last_success_timestamp_seconds",
        Gauge,
        "Unix time of the last successful backup, or 0.",
        |h| h.last_backup.as_ref().map_or(0, |backup| backup.time_ms * 1_000),
    ),
    ("mqe_delivery_records", Gauge, "Messages with a delivery record.", |h| h.deliveries.records),
    ("mqe_deliveries_pending", Gauge, "Delivery records with a copy that has no outcome.", |h| {
        h.deliveries.pending
    }),
    ("mqe_delivery_requests", Gauge, "Summaries and cancellations that are not complete.", |h| {
        h.deliveries.requests
    }),
    ("mqe_messages_scheduled", Gauge, "Messages without waves that wait for their time.", |h| {
        h.deliveries.scheduled
    }),
    ("mqe_messages_current", Gauge, "Messages that new members of their groups get.", |h| {
        h.deliveries.current
    }),
    ("mqe_rollouts", Gauge, "Rollouts that have not ended.", |h| h.deliveries.rollouts),
    ("mqe_rollouts_paused", Gauge, "Rollouts that are paused.", |h| h.deliveries.paused_rollouts),
    ("mqe_copies_replaced", Counter, "Copies that a newer message replaced.", |h| h.deliveries.replaced),
    ("mqe_copies_cancelled", Counter, "Copies that were cancelled.", |h| h.deliveries.cancelled),
    ("mqe_copies_uncollected", Gauge, "Replaced and cancelled copies that still use disk space.", |h| {
        h.deliveries.uncollected
    }),
    ("mqe_presence_events", Counter, "Presence events put.", |h| h.presence.sent),
    ("mqe_presence_events_merged", Counter, "Presence events superseded by later ones.", |h| {
        h.presence.merged
    }),
    ("mqe_presence_devices_waiting", Gauge, "Devices with unsent presence events.", |h| {
        h.presence.devices_waiting
    }),
    ("mqe_sled_entries", Gauge, "Entries of the queue index in sled.", |h| h.index.entries),
    ("mqe_sled_runs", Gauge, "Sorted runs of the queue index.", |h| h.index.runs),
    ("mqe_sled_disk_bytes", Gauge, "Disk space of the queue index.", |h| h.index.disk_bytes),
    ("mqe_sled_buffered_entries", Gauge, "Entries in the queue index's write buffer.", |h| {
        h.index.buffered_entries
    }),
    ("mqe_sled_entries_read", Counter, "Entries read from sled to load devices' queues.", |h| {
        h.index.entries_read
    }),
    ("mqe_sled_flushes", Counter, "Flushes of the write buffer to sled.", |h| h.index.flushes),
    ("mqe_sled_rebuilds", Counter, "Rebuilds of the queue index from the journal.", |h| h.index.rebuilds),
    ("mqe_history_events", Gauge, "Events in the message history.", |h| h.index.history_events),
    ("mqe_history_disk_bytes", Gauge, "Disk space of the message history.", |h| h.index.history_disk_bytes),
    ("mqe_history_events_dropped", Counter, "Events that could not be written to the history.", |h| {
        h.index.history_events_dropped
    }),
    ("mqe_dead_letter_queue_messages", Gauge, "Messages on the embedded dead-letter queue.", |h| {
        h.dead_letters
    }),
    (
        "mqe_undrained_messages",
        Gauge,
        "Messages on a gateway queue or in an outbox that nothing drains.",
        |h| h.undrained_messages,
    ),
    ("mqe_clock_jump_seconds", Gauge, "Size of the jump of the system clock that is being ignored.", |h| {
        h.clock_jump_s.unsigned_abs() * 1_000_000
    }),
    ("mqe_reports_dropped", Counter, "Reports that no reply-to or dead-letter queue accepted.", |h| {
        h.reports_dropped
    }),
    ("mqe_log_lines_dropped", Counter, "Log lines that could not be written.", |h| h.log_lines_dropped),
    ("mqe_log_lines_suppressed", Counter, "Log lines withheld by the rate limit.", |h| {
        h.log_lines_suppressed
    }),
    ("mqe_incoming_bytes", Gauge, "Bytes of messages that are being received.", |h| h.incoming.bytes),
    ("mqe_incoming_disk_bytes", Gauge, "Bytes of long incoming messages in temporary files.", |h| {
        h.incoming.disk_bytes
    }),
    ("mqe_incoming_limit_bytes", Gauge, "Memory budget for messages that are being received.", |h| {
        h.incoming.bytes_max
    }),
    ("mqe_incoming_waiting", Gauge, "Connections whose incoming message is waiting for memory.", |h| {
        h.incoming.waiting
    }),
    (
        "mqe_incoming_refused",
        Counter,
        "Messages refused because the memory for incoming messages was in use.",
        |h| h.incoming.refused,
    ),
    ("mqe_incoming_stalled", Counter, "Partly received messages abandoned for lack of progress.", |h| {
        h.incoming.stalled
    }),
    ("mqe_sockets", Gauge, "Open sockets of MQ clients, channels, devices and peers.", |h| h.sockets),
    ("mqe_sockets_limit", Gauge, "Sockets that the limit of open files allows.", |h| h.sockets_max),
    ("mqe_connections_refused", Counter, "Connections refused at the limit of open files.", |h| {
        h.connections_refused
    }),
    ("mqe_connections_empty", Counter, "Connections closed before they sent a byte.", |h| {
        h.connections_empty
    }),
    ("mqe_tls_handshakes_full", Counter, "Full TLS handshakes of MQ clients, partners and devices.", |h| {
        h.tls_handshakes_full
    }),
    ("mqe_tls_handshakes_resumed", Counter, "TLS handshakes that resumed a session.", |h| {
        h.tls_handshakes_resumed
    }),
    ("mqe_tls_handshakes_failed", Counter, "TLS handshakes that failed.", |h| h.tls_handshakes_failed),
];

/// High-availability metrics, exported only if the store is mirrored. A standby exports no others.
const HA: &[Metric<HaReport>] = &[
    ("mqe_ha_active", Gauge, "1 on the active node, 0 on a standby.", |ha| {
        (ha.own.role == NodeRole::Active).into()
    }),
    ("mqe_ha_epoch", Gauge, "The epoch of the lease, which rises with each takeover.", |ha| ha.own.epoch),
    ("mqe_ha_lag_bytes", Gauge, "Bytes that this standby has still to fetch.", |ha| ha.own.lag_bytes),
    ("mqe_ha_standbys", Gauge, "Other nodes that are following the database.", |ha| {
        ha.standbys().count() as u64
    }),
    (
        "mqe_ha_problem",
        Gauge,
        "1 if this node cannot follow, take over or write, or has found a problem in its takeover or in the database.",
        |ha| {
            (ha.own.problem.is_some()
                || !ha.own.role_problems.is_empty()
                || !ha.own.database_problems.is_empty())
            .into()
        },
    ),
];

/// Metrics for each certificate file, with the label `file`.
const CERTIFICATES: &[Metric<CertificateHealth>] = &[
    ("mqe_certificate_expiry_timestamp_seconds", Gauge, "When the certificate expires, as Unix time.", |c| {
        c.expires_s * 1_000_000
    }),
    ("mqe_certificate_expiring", Gauge, "1 if the certificate expires within 30 days.", |c| {
        c.expiring.into()
    }),
];

/// Metrics for each message channel, with the label `channel`.
const CHANNELS: &[Metric<ChannelHealth>] = &[
    ("mqe_channel_messages_waiting", Gauge, "Messages on the channel's transmission queue.", |c| c.waiting),
    ("mqe_channel_stalled", Gauge, "1 if the channel has messages but is not transferring them.", |c| {
        c.stalled.into()
    }),
];

/// Metrics for each source and outbox, with the labels `source` and `kind` (local, remote, outbox).
const SOURCES: &[Metric<SourceReport>] = &[
    ("mqe_source_running", Gauge, "1 if the source is running.", |s| u64::from(s.state == "RUNNING")),
    ("mqe_source_retrying", Gauge, "1 if the source is waiting to retry.", |s| {
        u64::from(s.state == "RETRYING")
    }),
    ("mqe_source_messages_moved", Counter, "Messages transferred to devices or to the queue manager.", |s| {
        s.moved
    }),
    ("mqe_source_messages_parked", Counter, "Messages parked.", |s| s.parked),
    ("mqe_source_messages_dead_lettered", Counter, "Messages sent to the dead-letter queue.", |s| {
        s.dead_lettered
    }),
    (
        "mqe_source_messages_discarded",
        Counter,
        "Messages discarded because of their report options or a rule.",
        |s| s.discarded,
    ),
    ("mqe_source_messages_expired", Counter, "Outbox messages that expired before they could be put.", |s| {
        s.expired
    }),
    ("mqe_source_messages_waiting", Gauge, "Messages waiting in the outbox.", |s| s.waiting),
    ("mqe_source_messages_waiting_bytes", Gauge, "Bytes waiting in the outbox.", |s| s.waiting_bytes),
];

/// Metrics for each device class, with the label `class`.
const CLASSES: &[Metric<ClassReport>] = &[
    ("mqe_class_devices", Gauge, "Members of the class.", |c| c.devices),
    ("mqe_class_messages", Gauge, "Messages for members of the class.", |c| c.messages),
    ("mqe_class_messages_bytes", Gauge, "Bytes of messages for members of the class.", |c| c.bytes),
];

/// Metrics for each address of a group or class, with the label `group`.
const GROUPS: &[Metric<GroupReport>] = &[
    ("mqe_group_devices", Gauge, "Members of the group or class.", |g| g.devices),
    ("mqe_group_messages_copying", Gauge, "Messages not yet copied to all members.", |g| g.fanning_out),
];

/// Metrics that a hub has for each member, with the label `member`.
const MEMBERS: &[Metric<MemberReport>] = &[
    ("mqe_member_up", Gauge, "1 if the member answered the hub's last call.", |m| m.responds.into()),
    ("mqe_member_slots", Gauge, "Slots that the member owns.", |m| m.slots),
    ("mqe_member_messages_from_hub", Gauge, "Entries in the hub's queue for the member.", |m| {
        m.queued_at_hub
    }),
    ("mqe_member_messages_to_hub", Gauge, "Entries in the member's queue for the hub.", |m| {
        m.queued_at_member
    }),
];

/// Metrics for each exit in the chain, with the label `exit`.
const EXITS: &[Metric<ExitReport>] = &[
    ("mqe_exit_calls", Counter, "Messages processed by the exit.", |e| e.calls),
    ("mqe_exit_refused", Counter, "Messages refused by the exit.", |e| e.refused),
    ("mqe_exit_failures", Counter, "Exit failures, including panics and timeouts.", |e| e.failures),
    ("mqe_exit_late", Counter, "Exit calls that timed out.", |e| e.late),
    ("mqe_exit_retries", Counter, "Exit calls after which the message had to be tried again.", |e| e.retries),
    ("mqe_exit_discarded", Counter, "Messages that the exit discarded on purpose.", |e| e.discarded),
    ("mqe_exit_emitted", Counter, "Further messages emitted by the exit.", |e| e.emitted),
    ("mqe_exit_waiting_devices", Gauge, "Devices whose next put is waiting for a retry by the exit.", |e| {
        e.waiting_devices
    }),
    ("mqe_exit_problem", Gauge, "1 while the exit reports a problem.", |e| e.problem.is_some().into()),
    ("mqe_exit_state_keys", Gauge, "Keys in the exit's state.", |e| e.state_keys),
    ("mqe_exit_state_bytes", Gauge, "Size of the exit's state.", |e| e.state_bytes),
    ("mqe_exit_state_limit_bytes", Gauge, "The exit's state_bytes_max.", |e| e.state_bytes_max),
    ("mqe_exit_call_mean_seconds", Gauge, "Mean duration of an exit call.", |e| e.mean_us),
    ("mqe_exit_call_longest_seconds", Gauge, "Maximum duration of an exit call.", |e| e.max_us),
];

/// A ratio's name and help text, and the function that reads its value (0 to 1) from a report.
type RatioMetric = (&'static str, &'static str, fn(&StatusReport) -> f64);

const RATIOS: &[RatioMetric] = &[
    ("mqe_store_live_lowest_ratio", "Lowest fraction of live bytes in any segment.", |r| {
        r.store.live_share_lowest
    }),
    ("mqe_store_live_ratio", "Fraction of live bytes across all segments.", |r| r.store.live_share_average),
    ("mqe_store_moved_ratio", "Fraction of written bytes that compaction wrote.", |r| r.store.moved_share),
];

/// A histogram's name, help text, scale (report units per metric unit), the powers of two that get a bucket,
/// and the function that reads it from a report.
type HistogramMetric =
    (&'static str, &'static str, f64, RangeInclusive<usize>, fn(&StatusReport) -> &HistogramReport);

const HISTOGRAMS: &[HistogramMetric] = &[
    (
        "mqe_core_apply_seconds",
        "Time spent applying commands in each iteration of the core's event loop.",
        1e6,
        2..=22,
        |r| &r.apply_us,
    ),
    ("mqe_store_group_bytes", "Size of each journal write.", 1.0, 12..=26, |r| &r.store.group_bytes),
    ("mqe_store_sync_seconds", "Duration of each disk sync.", 1e6, 5..=24, |r| &r.store.sync_us),
    ("mqe_store_wait_seconds", "Time from submitting a batch until it is durable.", 1e6, 5..=24, |r| {
        &r.store.wait_us
    }),
];

/// A counter family's name and help text, and the function that reads its counts by the label `kind`.
type CounterFamily = (&'static str, &'static str, fn(&StatusReport) -> &BTreeMap<String, u64>);

const COUNTER_FAMILIES: &[CounterFamily] = &[
    ("mqe_store_record_bytes", "Bytes of records written since startup.", |r| &r.store.bytes_by_kind),
    (
        "mqe_device_messages_counted",
        "Outcomes of messages to and from devices since the data directory was created.",
        |r| &r.area.ends,
    ),
];

static UNITS: [(&str, Unit); 2] = [("_seconds", Unit::Seconds), ("_bytes", Unit::Bytes)];

/// Encodes the reports as OpenMetrics text.
pub(crate) fn text(mut report: StatusReport, health: HealthReport) -> String {
    // Export every counter from the start, because `rate()` misses the first events of a series that does not
    // begin at zero.
    for counter in mqe::area::Counter::ALL {
        report.area.ends.entry(counter.name().to_owned()).or_default();
    }
    encode(StatusCollector(report, health))
}

/// Encodes the metrics of a standby as OpenMetrics text.
pub(super) fn standby_text(report: HaReport) -> String {
    encode(StandbyCollector(report))
}

/// Builds the HTTP response, converting `open_metrics` to the format that the request accepts.
pub(super) fn response(headers: &HeaderMap, open_metrics: String) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    let (content_type, text) = negotiate(accept, open_metrics);
    ([(header::CONTENT_TYPE, content_type)], text).into_response()
}

fn encode(collector: impl Collector) -> String {
    let (mut registry, mut out) = (Registry::default(), String::new());
    registry.register_collector(Box::new(collector));
    // Writing to a `String` cannot fail.
    let _ = text::encode(&mut out, &registry);
    out
}

/// Returns the content type and text for a client's `Accept` header. The samples are the same in every case.
///
/// OpenMetrics describes a counter under its name without `_total`, whereas Prometheus's text format includes
/// the suffix. A client that accepts neither format explicitly gets untyped counters, which are valid in
/// both.
pub(super) fn negotiate(accept: &str, open_metrics: String) -> (&'static str, String) {
    if accept.contains("application/openmetrics-text") {
        return (CONTENT_TYPE, open_metrics);
    }
    let is_plain = accept.contains("text/plain");
    let counters: BTreeSet<_> = open_metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"))
        .collect();
    let rewrite = |line: &str| match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
        ["#", keyword, name, rest] if counters.contains(name) => (keyword == "HELP"
            || keyword == "TYPE" && is_plain)
            .then(|| format!("# {keyword} {name}_total {rest}\n")),
        _ => Some(format!("{line}\n")),
    };
    let content_type = if is_plain { "text/plain; version=0.0.4; charset=utf-8" } else { CONTENT_TYPE };
    (content_type, open_metrics.lines().filter_map(rewrite).collect())
}

#[derive(Debug)]
struct StandbyCollector(HaReport);

impl Collector for StandbyCollector {
    fn encode(&self, mut out: DescriptorEncoder) -> fmt::Result {
        encode_unlabelled(HA, &self.0, &mut out)
    }
}

#[derive(Debug)]
struct StatusCollector(StatusReport, HealthReport);

impl Collector for StatusCollector {
    fn encode(&self, mut out: DescriptorEncoder) -> fmt::Result {
        let (report, out) = (&self.0, &mut out);
        let names = [("version", &report.version), ("gateway", &report.gateway)];
        // Exported as a gauge, because Prometheus's text format rejects the type `info`.
        let mut family =
            encode_descriptor("mqe_build_info", Gauge, "Version and identity of the service.", out)?;
        family.encode_family(&names)?.encode_gauge(&1_i64)?;
        if let Some(program) = &report.program {
            let labels = [("name", &program.name), ("version", &program.version)];
            let mut family =
                encode_descriptor("mqe_program_info", Gauge, "Name and version of a custom gateway.", out)?;
            family.encode_family(&labels)?.encode_gauge(&1_i64)?;
        }
        encode_unlabelled(METRICS, report, out)?;
        encode_labelled(SOURCES, &report.sources, out, |s| vec![("source", &s.name), ("kind", &s.kind)])?;
        let health = &self.1;
        let help = "1 if the source is running but making no progress.";
        let mut family = encode_descriptor("mqe_source_stalled", Gauge, help, out)?;
        for SourceReport { name, kind, .. } in &report.sources {
            let stalled =
                health.stalled_sources.iter().any(|stalled| (&stalled.name, &stalled.kind) == (name, kind));
            family.encode_family(&[("source", name), ("kind", kind)])?.encode_gauge(&i64::from(stalled))?;
        }
        encode_unlabelled(HEALTH, health, out)?;
        health.ha.iter().try_for_each(|ha| encode_unlabelled(HA, ha, out))?;
        encode_labelled(CERTIFICATES, &health.certificates, out, |c| vec![("file", &c.file)])?;
        encode_labelled(CHANNELS, &health.channels, out, |c| vec![("channel", &c.name)])?;
        let state: Metric<ChannelHealth> =
            ("mqe_channel_state", Gauge, "1 for the channel's current state.", |_| 1);
        encode_labelled(&[state], &health.channels, out, |c| {
            vec![("channel", &c.name), ("state", &c.state)]
        })?;
        encode_labelled(EXITS, &report.exits, out, |e| vec![("exit", &e.name)])?;
        encode_exit_metrics(&report.exits, out)?;
        encode_labelled(CLASSES, &report.area.classes, out, |c| vec![("class", &c.name)])?;
        encode_labelled(GROUPS, &health.groups, out, |g| vec![("group", &g.name)])?;
        if let Some(sharded) = &report.members {
            encode_labelled(MEMBERS, &sharded.members, out, |m| vec![("member", &m.name)])?;
        }
        // Exported as gauges, because these counts can decrease and a histogram's buckets must not.
        let help = "Devices with at least the given number of messages.";
        let mut family = encode_descriptor("mqe_devices_with_backlog", Gauge, help, out)?;
        for exponent in [4, 8, 12, 16] {
            let devices: u64 = report.area.backlog.buckets.iter().skip(exponent + 1).sum();
            family.encode_family(&[("at_least", 1u32 << exponent)])?.encode_gauge(&devices)?;
        }
        let help = "Devices in each state. A device is usually in several.";
        let mut family = encode_descriptor("mqe_devices_in_state", Gauge, help, out)?;
        for (state, devices) in &report.area.states {
            family.encode_family(&[("state", state)])?.encode_gauge(devices)?;
        }
        for (name, help, value) in RATIOS {
            encode_descriptor(name, Gauge, help, out)?.encode_gauge(&value(report))?;
        }
        for (name, help, counts) in COUNTER_FAMILIES {
            let mut family = encode_descriptor(name, Counter, help, out)?;
            for (kind, count) in counts(report) {
                encode_sample(name, Counter, *count, family.encode_family(&[("kind", kind)])?)?;
            }
        }
        HISTOGRAMS.iter().try_for_each(|distribution| encode_histogram(distribution, report, out))
    }
}

fn encode_descriptor<'a>(
    name: &'a str,
    kind: Kind,
    help: &str,
    out: &'a mut DescriptorEncoder,
) -> Result<MetricEncoder<'a>, fmt::Error> {
    let split = UNITS.iter().find_map(|(suffix, unit)| Some((name.strip_suffix(suffix)?, Some(unit))));
    let (name, unit) = split.unwrap_or((name, None));
    out.encode_descriptor(name, help, unit, kind)
}

fn encode_sample(name: &str, kind: Kind, value: u64, mut out: MetricEncoder) -> fmt::Result {
    match kind {
        Counter => out.encode_counter::<NoLabelSet, _, u64>(&value, None),
        _ if name.ends_with("_seconds") => out.encode_gauge(&(value as f64 / 1e6)),
        _ => out.encode_gauge(&i64::try_from(value).unwrap_or(i64::MAX)),
    }
}

/// Encodes every metric in `table`, without labels.
fn encode_unlabelled<T>(table: &[Metric<T>], source: &T, out: &mut DescriptorEncoder) -> fmt::Result {
    table.iter().try_for_each(|(name, kind, help, value)| {
        encode_sample(name, *kind, value(source), encode_descriptor(name, *kind, help, out)?)
    })
}

/// Encodes every metric in `table` for each item, with that item's labels.
fn encode_labelled<T>(
    table: &[Metric<T>],
    source: &[T],
    out: &mut DescriptorEncoder,
    labels: fn(&T) -> Vec<(&str, &String)>,
) -> fmt::Result {
    for (name, kind, help, value) in table {
        let mut family = encode_descriptor(name, *kind, help, out)?;
        for item in source {
            encode_sample(name, *kind, value(item), family.encode_family(&labels(item))?)?;
        }
    }
    Ok(())
}

/// Encodes the exits' call times and their own metrics.
fn encode_exit_metrics(exits: &[ExitReport], out: &mut DescriptorEncoder) -> fmt::Result {
    let histogram = |ExitHistogram { bounds, counts, sum }: &ExitHistogram, mut out: MetricEncoder| {
        let buckets =
            Vec::from_iter(bounds.iter().copied().chain([f64::INFINITY]).zip(counts.iter().copied()));
        out.encode_histogram::<NoLabelSet>(*sum, counts.iter().sum(), &buckets, None)
    };
    let mut family =
        encode_descriptor("mqe_exit_call_seconds", Kind::Histogram, "Duration of each exit call.", out)?;
    for exit in exits.iter().filter(|exit| !exit.call_seconds.counts.is_empty()) {
        histogram(&exit.call_seconds, family.encode_family(&[("exit", &exit.name)])?)?;
    }
    for (key, metric) in BTreeMap::from_iter(exits.iter().flat_map(|exit| &exit.metrics)) {
        let name = format!("mqe_exit_custom_{}", key.trim_end_matches("_total"));
        let kind = if metric.histogram.is_some() { Kind::Histogram } else { Counter };
        // The two exposition formats escape help texts differently.
        let help = metric.help.replace('"', "'").replace(|it: char| it == '\\' || it.is_control(), " ");
        let mut family = encode_descriptor(&name, kind, &help, out)?;
        for (exit, metric) in exits.iter().filter_map(|exit| Some((&exit.name, exit.metrics.get(key)?))) {
            let labels = [("exit", exit)];
            match &metric.histogram {
                Some(values) => histogram(values, family.encode_family(&labels)?)?,
                None => encode_sample(
                    &name,
                    kind,
                    metric.value.unwrap_or_default(),
                    family.encode_family(&labels)?,
                )?,
            }
        }
    }
    Ok(())
}

fn encode_histogram(
    (name, help, units, exponents, value): &HistogramMetric,
    report: &StatusReport,
    out: &mut DescriptorEncoder,
) -> fmt::Result {
    let HistogramReport { count, sum, buckets, .. } = value(report);
    let (mut bucket_counts, mut counted) = (Vec::new(), 0);
    for exponent in exponents.clone() {
        // The report's bucket bounds are exclusive, but those of OpenMetrics are inclusive. The values are
        // integers, so subtract one from the bound.
        let below: u64 = buckets.iter().take(exponent + 1).sum();
        bucket_counts.push((((1u64 << exponent) - 1) as f64 / units, below - counted));
        counted = below;
    }
    bucket_counts.push((f64::INFINITY, count.saturating_sub(counted)));
    let sum = *sum as f64 / units;
    encode_descriptor(name, Kind::Histogram, help, out)?.encode_histogram::<NoLabelSet>(
        sum,
        *count,
        &bucket_counts,
        None,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_bounds_are_inclusive() {
        let mut report = StatusReport::default();
        let mut times = store::Histogram::default();
        [0, 31, 32, 63, 64, 1 << 40].into_iter().for_each(|us| times.add(us));
        report.store.sync_us = (&times).into();
        let text = text(report, HealthReport::default());
        for line in [
            "# TYPE mqe_store_sync_seconds histogram\n# UNIT mqe_store_sync_seconds seconds\n",
            "mqe_store_sync_seconds_bucket{le=\"0.000031\"} 2\n",
            "mqe_store_sync_seconds_bucket{le=\"0.000063\"} 4\n",
            "mqe_store_sync_seconds_bucket{le=\"16.777215\"} 5\n",
            "mqe_store_sync_seconds_bucket{le=\"+Inf\"} 6\n",
            "mqe_store_sync_seconds_sum 1099511.627966\n\
             mqe_store_sync_seconds_count 6\n",
            "# TYPE mqe_store_live_lowest_ratio gauge\n",
            "mqe_store_group_bytes_bucket{le=\"4095.0\"} 0\n",
        ] {
            assert!(text.contains(line), "{line:?} is not in\n{text}");
        }
    }
}
