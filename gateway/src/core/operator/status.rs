//! The core's part of the status and health reports.

use jiff::Timestamp;

use crate::core::delivery::dropped_reports::DroppedReports;
use crate::core::event_loop::Core;
use crate::core::storage::history::HistoryRecorder;
use crate::core::storage::offload::OffloadStats;
use crate::schema::{
    Advice, AreaReport, ChannelHealth, ProblemKind, QueueReport, Remedy, StatusReport, StoreReport, human,
};

/// The time without progress after which a source, outbox or channel is reported as stalled.
pub(crate) const STALLED_AFTER: std::time::Duration = std::time::Duration::from_secs(30);

/// The core's part of the health report.
#[derive(Debug, Default)]
pub(crate) struct CoreHealth {
    pub(crate) channels: Vec<ChannelHealth>,
    pub(crate) dead_letter_queue: Option<String>,
    /// The default transmission queue, unless a channel sends its messages.
    pub(crate) default_queue_without_channel: Option<String>,
    /// The number of entries in each outbox, including the outboxes of sources that were removed from the
    /// configuration.
    pub(crate) outboxes: Vec<(String, u64)>,
    pub(crate) index: crate::schema::IndexReport,
    pub(crate) dropped_reports: DroppedReports,
    pub(crate) presence: crate::schema::PresenceReport,
    pub(crate) deliveries: crate::schema::TrackingReport,
}

impl Core {
    pub(crate) fn health(&self) -> CoreHealth {
        let channels =
            self.queue_manager.channel_progress(crate::clock::now().into(), STALLED_AFTER).into_iter();
        let channels = channels.map(|channel| ChannelHealth {
            name: channel.name.to_string(),
            state: channel.state.to_string(),
            waiting: channel.waiting,
            stalled: channel.stalled,
        });
        let outboxes =
            self.outbox.targets().map(|name| (name.to_owned(), self.outbox.depth(name).messages as u64));
        CoreHealth {
            channels: channels.collect(),
            dead_letter_queue: self.queue_manager.dead_letter_queue().map(|queue| queue.to_string()),
            default_queue_without_channel: self
                .queue_manager
                .default_transmission_queue_without_channel()
                .map(|queue| queue.to_string()),
            outboxes: outboxes.collect(),
            index: self.index_report(),
            dropped_reports: self.dropped_reports.clone(),
            presence: self.presence_report(),
            deliveries: self.tracking_report(),
        }
    }

    pub(crate) fn index_report(&self) -> crate::schema::IndexReport {
        let (history, dropped) =
            self.process.history.as_ref().map(HistoryRecorder::stats).unwrap_or_default();
        crate::schema::IndexReport {
            history_events: history.events,
            history_disk_bytes: history.disk_bytes,
            history_events_dropped: dropped,
            ..self.store.index_stat().unwrap_or_default().into()
        }
    }

    /// Explains the messages that are parked under the gateway's own name, if there are any.
    pub(in crate::core) fn unroutable_parked_problem(&self) -> Option<Advice> {
        let parked = self.area.parked().find(|parked| self.is_gateway_name(&parked.device))?;
        let detail = self
            .process
            .last_park_reason
            .as_ref()
            .map_or_else(String::new, |detail| format!(" (most recent: {detail})"));
        let messages = human::count_with(parked.messages, "message is", "messages are");
        let fact = format!("{messages} parked under the gateway's own name as undeliverable{detail}");
        let remedy = Remedy::RetryParked { device: parked.device.to_string() };
        Some(remedy.advise(fact, ": fix the cause, then run ", ""))
    }

    /// Builds the status report, given the totals over all devices.
    pub(in crate::core) fn status(&self, area: AreaReport) -> StatusReport {
        let is_active = |view: &qmgr::QueueView| {
            view.depth > 0 || view.uncommitted > 0 || view.open_input > 0 || view.open_output > 0
        };
        let queues = self.queue_manager.queues().filter(is_active).map(|view| QueueReport {
            name: view.name.to_string(),
            depth: view.depth,
            uncommitted: view.uncommitted,
            open_input: view.open_input,
            open_output: view.open_output,
        });
        let mut report = StatusReport {
            queue_manager: self.queue_manager.name().to_string(),
            queues: queues.collect(),
            area,
            apply_us: (&self.process.apply_us).into(),
            store: self.store_report(),
            blocking: self.blocked_puts.recent(crate::clock::now().wall_ms),
            ..StatusReport::default()
        };
        if self.queue_manager.dead_letter_queue().is_none() {
            let description = "the queue manager has no dead-letter queue: undeliverable messages are parked, and the \
                 source blocks when the park area is full; set one with ALTER QMGR DEADQ(...)";
            report.add_problems(ProblemKind::Queue, [description.to_owned()]);
        } else if let Some(reason) = self.dead_letter_refusal {
            report.add_problems(
                ProblemKind::Queue,
                [format!(
                    "the dead-letter queue refused the last dead letter ({reason}: {}); the affected message \
                 is waiting",
                    reason.meaning().unwrap_or("see the reason code")
                )],
            );
        }
        if let Some((_, reason)) = self.last_report_refusal
            && report.area.owed > 0
        {
            let waiting = human::count_with(
                report.area.owed,
                "report or dead letter is",
                "reports or dead letters are",
            );
            let problem = format!(
                "{waiting} waiting to be put; the last was refused with {reason}: free space on its \
                 reply-to queue, the dead-letter queue or the outbox"
            );
            report.add_problems(ProblemKind::Queue, [problem]);
        }
        report.add_problems(ProblemKind::Delivery, self.area.blocked_fan_outs().map(|(class, copies)| {
            format!(
                "a message to {class} has reached {} and waits for space: raise [devices] total_bytes_max or \
                 total_messages_max, free disk space, or wait for devices to pull their messages",
                human::count(copies, "member")
            )
        }));
        report.add_problems(ProblemKind::Exit, self.copy_exits.problem.clone());
        report.add_problems(ProblemKind::Parked, self.unroutable_parked_problem());
        report.problems.extend(self.presence_problem());
        report.problems.extend(self.tracking_problems());
        self.add_channel_status(&mut report);
        let unsynced = crate::clock::instant().saturating_duration_since(self.last_sync_progress.1);
        if unsynced >= STALLED_AFTER {
            let seconds = unsynced.as_secs();
            report
                .problems
                .push(format!("a write to the journal has not completed for {seconds} s: check the disk"));
        }
        if report.store.short_of_room {
            let is_at_limit = self.context.lease.as_ref().is_some_and(|lease| lease.is_full());
            report.problems.push(if is_at_limit { AT_LIMIT } else { DISK_FULL }.to_owned());
        }
        if let Some(recovered) = &report.store.recovered {
            report.problems.push(format!(
                "the store recovered from {} since startup, most recently \
                 {recovered}; check the disk; restarting the service clears this problem",
                human::count(report.store.recoveries, "journal write failure")
            ));
        }
        report.problems.extend(report.store.damaged.iter().map(|description| {
            format!(
                "damaged: {description}; its segment cannot be compacted; stop the service and run `mqe-gateway \
                 store check`"
            )
        }));
        report.problems.extend(self.loader.problems());
        if self.store.index_stat().is_some_and(|index| index.is_failing) {
            let problem = "the queue index cannot be written, so memory grows with the backlog: see the log for the reason";
            report.problems.push(problem.to_owned());
        }
        report.add_problems(ProblemKind::Move, self.describe_stalled_moves());
        report.add_problems(
            ProblemKind::Source,
            self.outbox.targets().filter_map(|source| self.restored_outbox_notice(source)),
        );
        report.add_problems(ProblemKind::RefusedDevices, self.inspector.refusals.describe_lockouts());
        report.add_problems(ProblemKind::Queue, self.inspector.refusals.describe_blocked_put());
        report.problems.extend(self.process.incidents.problems());
        report.problems.extend(self.developer_warning());
        report.problems.extend(self.queue_manager.unmatchable_rules());
        report
            .problems
            .extend(self.process.damaged.values().map(|description| format!("damaged: {description}")));
        report
    }

    /// Adds the device store's memory, offloading and park statistics to a report.
    pub(in crate::core) fn with_area_stats(&self, area: AreaReport) -> AreaReport {
        let OffloadStats { evictions, loads, rebuilds } = self.process.offload_stats;
        AreaReport {
            classes: self.class_reports(),
            index_bytes: self.area.index_bytes(),
            index_bytes_max: self.area.index_bytes_max(),
            evicted_devices: self.area.evicted_devices() as u64,
            parked: self.area.parked_totals().0,
            parked_bytes: self.area.parked_totals().1,
            owed: self.area.pending_report_count() as u64,
            puts_waiting: self.area.puts_waiting() as u64,
            evictions,
            loads,
            rebuilds,
            ..area
        }
    }

    pub(crate) fn store_report(&self) -> StoreReport {
        let recoveries = &self.process.recoveries;
        StoreReport {
            recoveries: recoveries.count,
            recovered: recoveries
                .last
                .as_ref()
                .map(|(detail, when)| format!("{}: {detail}", format_time(*when))),
            ..StoreReport::of(self.store())
        }
    }
}

/// The problem that `status` reports when the disk is full.
const DISK_FULL: &str =
    "the disk is full and new messages are refused; free disk space, or drain queues and devices";
const AT_LIMIT: &str = "the store has reached [ha] bytes_max, so new messages are refused while delivery continues: drain or \
     purge messages, or raise the limit";

/// Formats a wall-clock time for display.
pub(in crate::core) fn format_time(wall_ms: u64) -> String {
    let time = i64::try_from(wall_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| "at an unknown time".to_owned(), |time| format!("{time:.0}"))
}
