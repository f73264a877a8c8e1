//! The core's part of the status and health reports.

use mq_wire::{ChannelName, Chars};
use mqe::area::Stuck;

use super::exposure::{DEVELOPER_CHANNELS, developer_warning};
use crate::core::channels::add_channel_status;
use crate::core::event_loop::Core;
use crate::core::incidents::IncidentKind;
use crate::core::placement::resends::refused_resends_problem;
use crate::core::placement::sources::restored_outbox_notice;
use crate::core::storage::offload::OffloadStats;
use crate::core::turn::format_time;
use crate::core::unit::dropped_reports::DroppedReports;
use crate::schema::{
    Advice, AreaReport, ChannelHealth, ProblemKind, QueueReport, Remedy, StatusReport, StoreReport, human,
};

/// The time without progress after which a source, outbox or channel is reported as stalled.
pub(crate) const STALLED_AFTER: std::time::Duration = std::time::Duration::from_secs(30);
/// The problem that `status` reports when the disk is full.
const DISK_FULL: &str =
    "the disk is full and new messages are refused; free disk space, or drain queues and devices";
const AT_LIMIT: &str = "the store has reached [ha] bytes_max, so new messages are refused while delivery continues: drain or \
     purge messages, or raise the limit";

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
            self.stores.queue_manager.channel_progress(crate::clock::now().into(), STALLED_AFTER).into_iter();
        let channels = channels.map(|channel| ChannelHealth {
            name: channel.name.to_string(),
            state: channel.state.to_string(),
            waiting: channel.waiting,
            stalled: channel.stalled,
        });
        let outboxes = self
            .stores
            .outbox
            .targets()
            .map(|name| (name.to_owned(), self.stores.outbox.depth(name).messages as u64));
        CoreHealth {
            channels: channels.collect(),
            dead_letter_queue: self.stores.queue_manager.dead_letter_queue().map(|queue| queue.to_string()),
            default_queue_without_channel: self
                .stores
                .queue_manager
                .default_transmission_queue_without_channel()
                .map(|queue| queue.to_string()),
            outboxes: outboxes.collect(),
            index: self.index_report(),
            dropped_reports: self.stores.dropped_reports.clone(),
            presence: self.presence.presence_report(),
            deliveries: self.tracking_report(),
        }
    }

    pub(crate) fn index_report(&self) -> crate::schema::IndexReport {
        let (history, dropped) = self.storage.history_stats();
        crate::schema::IndexReport {
            history_events: history.events,
            history_disk_bytes: history.disk_bytes,
            history_events_dropped: dropped,
            ..self.storage.store.index_stat().unwrap_or_default().into()
        }
    }

    /// Explains the messages that are parked under the gateway's own name, if there are any.
    pub(super) fn unroutable_parked_problem(&self) -> Option<Advice> {
        let parked =
            self.stores.area.parked().find(|parked| self.placement.is_gateway_name(&parked.device))?;
        let detail = self
            .stores
            .last_park_reason
            .as_ref()
            .map_or_else(String::new, |detail| format!(" (most recent: {detail})"));
        let messages = human::count_with(parked.messages, "message is", "messages are");
        let fact = format!("{messages} parked under the gateway's own name as undeliverable{detail}");
        let remedy = Remedy::RetryParked { device: parked.device.to_string() };
        Some(remedy.advise(fact, ": fix the cause, then run ", ""))
    }

    /// Builds the status report, given the totals over all devices.
    pub(super) fn status(&self, area: AreaReport, stuck: Vec<Stuck>) -> StatusReport {
        let is_active = |view: &qmgr::QueueView| {
            view.depth > 0 || view.uncommitted > 0 || view.open_input > 0 || view.open_output > 0
        };
        let queues = self.stores.queue_manager.queues().filter(is_active).map(|view| QueueReport {
            name: view.name.to_string(),
            depth: view.depth,
            uncommitted: view.uncommitted,
            open_input: view.open_input,
            open_output: view.open_output,
        });
        let mut report = StatusReport {
            queue_manager: self.stores.queue_manager.name().to_string(),
            queues: queues.collect(),
            area,
            apply_us: (&self.process.apply_us).into(),
            store: self.store_report(),
            blocking: self.devices.blocked_puts.recent(crate::clock::now().wall_ms),
            ..StatusReport::default()
        };
        report.blocking.extend(self.releases.blocking_messages(&self.stores).cloned());
        if self.stores.queue_manager.dead_letter_queue().is_none() {
            let description = "the queue manager has no dead-letter queue: undeliverable messages are parked, and the \
                 source blocks when the park area is full; set one with ALTER QMGR DEADQ(...)";
            report.add_problems(ProblemKind::Queue, [description.to_owned()]);
        } else if let Some(reason) = self.stores.lasting_dead_letter_refusal() {
            report.add_problems(
                ProblemKind::Queue,
                [format!(
                    "the dead-letter queue refused the last dead letter ({reason}: {}); until it accepts them, \
                     undeliverable messages wait or are parked",
                    reason.meaning().unwrap_or("see the reason code")
                )],
            );
        }

        if let Some(reason) = self.reports.refusal()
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

        report.add_problems(ProblemKind::Delivery, self.stores.area.blocked_fan_outs().map(|(class, copies)| {
            format!(
                "a message to {class} has reached {} and waits for space: raise [devices] total_bytes_max or \
                 total_messages_max, free disk space, or wait for devices to pull their messages",
                human::count(copies, "member")
            )
        }));
        report.add_problems(ProblemKind::Exit, self.copies.problem());
        report.add_problems(ProblemKind::Parked, self.unroutable_parked_problem());
        report.problems.extend(self.presence.presence_problem(&self.stores));
        report.problems.extend(super::stopped::problems(&self.stores));
        report.problems.extend(self.tracking_problems());
        report.problems.extend(self.version_problems(stuck));
        add_channel_status(&mut report, &self.stores);

        let unsynced = crate::clock::instant().saturating_duration_since(self.storage.last_progress());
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
        report.problems.extend(self.storage.load_problems());
        if self.storage.store.index_stat().is_some_and(|index| index.is_failing) {
            let problem = "the queue index cannot be written, so memory grows with the backlog: see the log for the reason";
            report.problems.push(problem.to_owned());
        }

        report.add_problems(ProblemKind::Move, self.describe_stalled_moves());
        report.add_problems(ProblemKind::Move, self.describe_stalled_departures());
        report.add_problems(
            ProblemKind::Source,
            self.stores.outbox.targets().filter_map(|source| restored_outbox_notice(source, &self.stores)),
        );
        report.add_problems(ProblemKind::RefusedDevices, self.devices.refusals.describe_lockouts());
        report.add_problems(ProblemKind::Queue, self.devices.refusals.describe_blocked_put());
        report.problems.extend(self.process.incidents.problems());
        report.problems.extend(refused_resends_problem(&self.stores));
        report.problems.extend(self.stores.segments.problems());
        report.problems.extend(self.stores.partial_groups.problem());
        report.problems.extend(self.developer_warning());
        report.problems.extend(self.stores.queue_manager.unmatchable_rules());
        report
            .problems
            .extend(self.storage.damaged().values().map(|description| format!("damaged: {description}")));
        report
    }

    /// Adds the device store's memory, offloading and park statistics to a report.
    pub(super) fn with_area_stats(&self, area: AreaReport) -> AreaReport {
        let OffloadStats { evictions, loads, rebuilds } = self.storage.offload_stats();
        AreaReport {
            classes: self.class_reports(),
            index_bytes: self.stores.area.index_bytes(),
            index_bytes_max: self.stores.area.index_bytes_max(),
            evicted_devices: self.stores.area.evicted_devices() as u64,
            parked: self.stores.area.parked_totals().0,
            parked_bytes: self.stores.area.parked_totals().1,
            owed: self.stores.area.pending_report_count() as u64,
            puts_waiting: self.stores.area.puts_waiting() as u64,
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
            ..StoreReport::of(self.storage.store())
        }
    }

    /// Returns the warning if it applies. Checks the objects rather than `dev_objects`, because they remain
    /// when that is turned off.
    pub(crate) fn developer_warning(&self) -> Option<String> {
        let is_exposed = |name: &&str| {
            self.stores.queue_manager.channel(&ChannelName(Chars::truncated(name))).is_some()
                && self.stores.queue_manager.is_reachable()
        };
        developer_warning(&DEVELOPER_CHANNELS.into_iter().filter(is_exposed).collect::<Vec<_>>())
    }

    pub(crate) fn record_failed_start(&mut self, description: String) {
        self.process.incidents.record(IncidentKind::FailedStart, description);
    }
}
