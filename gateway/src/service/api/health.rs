//! Detects conditions that stop messages from moving without causing an error, and describes them for
//! `status`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::core::sharding::Queue;
use crate::core::{CoreHealth, redrive_queue};
use crate::net::{self, Certificates, DESCRIPTORS};
use crate::schema::{
    CertificateHealth, HealthReport, ProblemKind, Remedy, StalledSource, StatusReport, human,
};
use crate::settings::{Config, SourceQueues};
use crate::source::{SourceKind, Sources};
use crate::{clock, telemetry};

/// How long an increase of a counter is reported as a problem.
const RECENT_WINDOW: Duration = Duration::from_secs(300);
/// The maximum number of channels in the report and the metrics.
const CHANNELS_MAX: usize = 200;
/// The maximum number of listed problems of each kind.
const LISTED_MAX: usize = 10;
/// The transmission queue through which IBM MQ Telemetry reaches its clients.
const TELEMETRY_QUEUE: &str = "SYSTEM.MQTT.TRANSMIT.QUEUE";

#[derive(Debug)]
pub(in crate::service) struct HealthMonitor {
    sources: Arc<Sources>,
    certificates: Arc<Certificates>,
    /// Whether the local source is enabled.
    local_source_enabled: bool,
    source_queues: SourceQueues,
    /// The queues that the gateway's names resolve to.
    gateway_queues: Vec<String>,
    /// Each counter's latest value, and when that value was first seen.
    counters: Mutex<BTreeMap<String, (u64, Instant)>>,
}

impl HealthMonitor {
    pub(in crate::service) fn new(
        config: &Config,
        sources: Arc<Sources>,
        certificates: Arc<Certificates>,
    ) -> Self {
        Self {
            sources,
            certificates,
            local_source_enabled: config.gateway.local,
            source_queues: config.source_queues(),
            gateway_queues: config.gateway_names().iter().map(ToString::to_string).collect(),
            counters: Mutex::default(),
        }
    }

    /// Adds the problems found to `status`, and returns the measurements.
    pub(in crate::service) fn check(&self, core: CoreHealth, status: &mut StatusReport) -> HealthReport {
        let CoreHealth {
            mut channels,
            dead_letter_queue,
            default_queue_without_channel,
            outboxes,
            index,
            dropped_reports,
            presence,
            deliveries,
        } = core;
        channels.sort_by_key(|channel| (!channel.stalled, channel.state == "INACTIVE"));
        channels.truncate(CHANNELS_MAX);
        let mut report = HealthReport { channels, index, presence, deliveries, ..HealthReport::default() };
        self.check_progress(status, &mut report);
        self.check_dead_letters(dead_letter_queue, status, &mut report);
        report.reports_dropped = dropped_reports.total;
        if let Some(last) = dropped_reports.last
            && self.recently_increased("reports", dropped_reports.since_start)
        {
            status.add_problems(
                ProblemKind::Queue,
                [format!(
                    "{} dropped since the start because the reply-to queue and the dead-letter queue refused \
                 the put, most recently {last}: free space on these queues, or correct the reply-to queue",
                    human::count_with(dropped_reports.since_start, "report was", "reports were")
                )],
            );
        }
        self.check_undrained_queues(default_queue_without_channel.as_deref(), &outboxes, status, &mut report);
        self.check_resources(status, &mut report);
        self.check_certificates(&mut report, &mut status.problems);
        report
    }

    fn check_progress(&self, status: &mut StatusReport, report: &mut HealthReport) {
        for control in self.sources.iter_including_hidden() {
            let Some(idle) = control.stalled_for() else { continue };
            let name = control.name();
            let kind = control.kind().name();
            let seconds = idle.as_secs();
            let suspects = match control.kind() {
                SourceKind::Local => "the exits and the disk",
                SourceKind::Remote | SourceKind::Outbox => "the queue manager, the network and the disk",
            };
            status.add_problems(
                ProblemKind::Source,
                [format!("source {name} ({kind}) has made no progress for {seconds} s: check {suspects}")],
            );
            report.stalled_sources.push(StalledSource { name, kind: kind.to_owned(), seconds });
        }
        // The core already reports the RETRYING and STOPPED states, in more detail.
        let is_reported = |state: &str| matches!(state, "RETRYING" | "STOPPED");
        let stalled =
            report.channels.iter().filter(|channel| channel.stalled && !is_reported(&channel.state));
        status.add_problems(
            ProblemKind::Channel,
            stalled.take(LISTED_MAX).map(|channel| {
                let name = &channel.name;
                let state = channel.state.as_str();
                let waiting = channel.waiting;
                match state {
                "PAUSED" => {
                    format!("channel {name} is PAUSED to retry a message: see the log for the reason").into()
                }
                "INACTIVE" => {
                    let waiting = human::count_with(waiting, "message waits", "messages wait");
                    let fact = format!("channel {name} is INACTIVE and {waiting} for it");
                    Remedy::StartChannel { name: name.clone() }.advise(fact, ": ", ", or set up triggering")
                }
                _ => format!(
                    "channel {name} is {state} but does not move its {}: check the partner and the network",
                    human::count(waiting, "message")
                ).into(),
            }
            }),
        );
    }

    fn check_dead_letters(
        &self,
        queue: Option<String>,
        status: &mut StatusReport,
        report: &mut HealthReport,
    ) {
        let found = status.queues.iter().find(|found| Some(&found.name) == queue.as_ref());
        if let Some(found) = found.filter(|found| found.depth > 0) {
            report.dead_letters = found.depth;
            let letters = human::count_with(found.depth, "dead letter is", "dead letters are");
            let advice =
                Remedy::ListDeadLetters.advise(format!("{letters} on {}", found.name), ": ", " shows why");
            status.add_problems(ProblemKind::DeadLetters, [advice]);
        }
        for control in self.sources.iter_including_hidden() {
            let source = control.report();
            let count = control.remote_dead_letters();
            if self.recently_increased(&format!("{} {}", source.name, source.kind), count) {
                status.add_problems(ProblemKind::Source, [format!(
                    "source {} ({}) recently put dead letters on the dead-letter queue of {}, {count} since the start: handle them \
                     there",
                    source.name, source.kind, source.queue_manager
                )]);
            }
        }
    }

    fn check_undrained_queues(
        &self,
        default_queue: Option<&str>,
        outboxes: &[(String, u64)],
        status: &mut StatusReport,
        report: &mut HealthReport,
    ) {
        let redrive = redrive_queue().to_string();
        let unread = status.queues.iter().filter(|queue| queue.depth > 0 && queue.open_input == 0);
        let mut listed = 0;
        for queue in unread.filter(|queue| queue.name != redrive) {
            let name = mq_wire::QName(mq_wire::Chars::truncated(&queue.name));
            let remedy = match (self.source_queues.contains(name), self.local_source_enabled) {
                (true, false) => "set [gateway] local = true",
                (false, _) if self.gateway_queues.contains(&queue.name) => {
                    "list it in [gateway] further_transmission_queues with local = true"
                }
                (false, _) if queue.name == TELEMETRY_QUEUE || default_queue == Some(&*queue.name) => {
                    "if they are for devices, list it in [gateway] further_transmission_queues with local = true; \
                     otherwise define a channel for it"
                }
                _ => continue,
            };
            report.undrained_messages += queue.depth;
            listed += 1;
            if listed <= LISTED_MAX {
                status.problems.push(format!(
                    "{} on the gateway's queue {}, which nothing drains: {remedy}",
                    human::count_with(queue.depth, "message is", "messages are"),
                    queue.name
                ));
            }
        }
        for (name, waiting) in outboxes.iter().filter(|(name, waiting)| *waiting > 0 && !Queue::is_name(name))
        {
            if !self.sources.find_by_name(Some(name)).any(|control| control.kind() == SourceKind::Outbox) {
                report.undrained_messages += waiting;
                status.problems.push(format!(
                    "{} in the outbox of source {name}, which nothing drains: configure a [[source]] of that \
                     name with a sync_queue",
                    human::count_with(waiting, "message is", "messages are")
                ));
            }
        }
    }

    fn check_resources(&self, status: &mut StatusReport, report: &mut HealthReport) {
        (report.log_lines_dropped, report.log_lines_suppressed) = telemetry::lost_lines();
        if self.recently_increased("log", report.log_lines_dropped) {
            status.problems.push(format!(
                "{} dropped because standard error is closed, full or not being read: check the log collector", human::count_with(report.log_lines_dropped, "log line was", "log lines were")));
        }
        let usage = DESCRIPTORS.usage();
        report.sockets = usage.used;
        report.sockets_max = usage.capacity;
        report.connections_refused = usage.refused;
        report.connections_empty = net::empty_connections();
        if self.recently_increased("refused", usage.refused) {
            status.problems.push(format!(
                "{} refused because the limit of {} open files allows only {} sockets: raise it (ulimit -n, \
                 LimitNOFILE)",
                human::count_with(usage.refused, "connection was", "connections were"),
                usage.limit,
                usage.capacity
            ));
        }
        if let Some(jump) = clock::pending_jump() {
            report.clock_jump_s = jump.delta_ms / 1_000;
            let fact = format!(
                "the system clock jumped by {:+} s; expiry and age limits ignore the jump for another {} s",
                report.clock_jump_s,
                jump.hold_until.saturating_duration_since(clock::instant()).as_secs()
            );
            let advice = Remedy::AcceptClock.advise(fact, ": correct the clock, or run ", " if it is right");
            status.add_problems(ProblemKind::ClockJump, [advice]);
        }
    }

    /// Returns a problem if messages were recently refused for lack of memory.
    pub(in crate::service) fn incoming_problem(
        &self,
        incoming: &crate::schema::IncomingReport,
    ) -> Option<String> {
        self.recently_increased("incoming", incoming.refused).then(|| {
            format!(
                "{} refused because the memory budget was in use: raise [limits] \
                 incoming_bytes_max, or send fewer large messages at once",
                human::count_with(incoming.refused, "incoming message was", "incoming messages were")
            )
        })
    }

    fn check_certificates(&self, report: &mut HealthReport, problems: &mut Vec<String>) {
        [report.tls_handshakes_full, report.tls_handshakes_resumed, report.tls_handshakes_failed] =
            net::handshake_counts();
        problems.extend(self.certificates.errors());
        let now_s = (clock::now().wall_ms / 1_000).cast_signed();
        let mut findings = self.certificates.findings();
        findings.retain(|finding| finding.severity != mqe_tls::Severity::Note);
        for mqe_tls::Expiry { file, certificate, .. } in self.certificates.expiries() {
            // Drop the findings for an expired file, because its expiry is reported below.
            findings.retain(|finding| finding.file != file || certificate.not_after >= now_s);
            let advice = net::renewal_advice(&certificate, &file);
            let file = file.display().to_string();
            let remaining_s = certificate.not_after - now_s;
            let expiring = remaining_s < mqe_tls::EXPIRY_WARNING_DAYS * 86_400;
            if expiring {
                let subject = &certificate.subject;
                let date = certificate.expiry_date();
                let verb = if remaining_s < 0 { "expired" } else { "expires" };
                problems.push(format!("the certificate {subject} {verb} on {date}: {advice}"));
            }
            let expires_s = certificate.not_after.try_into().unwrap_or_default();
            report.certificates.push(CertificateHealth {
                file,
                subject: certificate.subject,
                expires_s,
                expiring,
            });
        }
        problems.extend(findings.iter().map(ToString::to_string));
    }

    /// Returns whether a counter was seen to increase within the last [`RECENT`].
    fn recently_increased(&self, counter: &str, value: u64) -> bool {
        let now = clock::instant();
        let mut counters = self.counters.lock().unwrap_or_else(PoisonError::into_inner);
        let seen = counters.entry(counter.to_owned()).or_insert((value, now));
        if seen.0 != value {
            *seen = (value, now);
        }
        value > 0 && now < seen.1 + RECENT_WINDOW
    }
}

#[cfg(test)]
mod tests {
    use mq_wire::QName;

    use super::*;
    use crate::source::{DesiredState, SourceControl, State};

    #[tokio::test(start_paused = true)]
    async fn stalled_source_is_reported_until_it_progresses() {
        let control =
            SourceControl::new("hq", &QName::new("GATE1").unwrap(), SourceKind::Remote, DesiredState::Run);
        let mut sources = Sources::default();
        sources.add(Arc::clone(&control));
        let health = HealthMonitor::new(&Config::default(), Arc::new(sources), Arc::default());
        let after = async |seconds| {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let mut status = StatusReport::default();
            let report = health.check(CoreHealth::default(), &mut status);
            assert_eq!(report.stalled_sources.len(), status.problems.len());
            status.problems.concat()
        };
        control.set(State::Running, None, None);
        assert_eq!(after(25).await, "");
        assert!(after(10).await.starts_with("source hq (remote) has made no progress for 35 s"));
        control.record_progress(Duration::from_secs(300));
        assert_eq!(after(320).await, "", "a long MQGET wait is no stall");
        assert!(after(20).await.contains("340 s"));
        control.set(State::Paused, None, None);
        assert_eq!(after(1_000).await, "");
    }

    #[tokio::test(start_paused = true)]
    async fn counter_increase_is_reported_for_five_minutes() {
        let health = HealthMonitor::new(&Config::default(), Arc::default(), Arc::default());
        assert!(!health.recently_increased("log", 0) && health.recently_increased("log", 3));
        tokio::time::advance(RECENT_WINDOW).await;
        assert!(!health.recently_increased("log", 3) && health.recently_increased("log", 4));
    }
}
