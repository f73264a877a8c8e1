//! The remedies that the operator runs for the problems that a service reports.
//!
//! A message that is refused after every transient cause has ended is set aside, whichever it is. The model accepts
//! that dead letter only if the message could never have succeeded.

use std::collections::BTreeSet;
use std::time::Duration;

use mq_wire::{MsgId, Reason};

use super::Operator;
use crate::admin::AdminService;
use crate::core::Core;
use crate::device::put_fingerprint;
use crate::schema::{Blocked, BlockingMessage, DeviceQuery, Operation, ParkAct, RemoveMode, SourceAct};
use crate::service::api::messages;
use crate::tests::simulation::application::id;
use crate::tests::simulation::context::{chance, random_below};
use crate::tests::simulation::device::destination_queue;
use crate::tests::simulation::exits::REPAIRED_AT;
use crate::tests::simulation::feature::Feature;
use crate::tests::simulation::history::{Event, is_deleted_by_park_purge};
use crate::tests::simulation::run::{Status, crowd_copies};
use crate::tests::simulation::scenario::{
    MISSPELT_NAME, REMOVED_DEVICE, UNKNOWN_DEVICE, device_name, shard_host,
};
use crate::tests::simulation::workload::{ExitAction, Message};
use crate::tests::simulation::world::EPOCH;

/// The time from which no attempt can fail for a transient cause. An attempt may last a while.
const CAUSES_END: Duration = REPAIRED_AT.saturating_add(Duration::from_secs(3));
/// How often the operator releases messages that the undelivered rule parks again.
const RELEASES_MAX: usize = 10;

impl Operator<'_> {
    pub(super) async fn fix_reported_problems(&self, status: &Status) {
        self.record_stalls(&status.report.blocking);
        let lacks_space =
            status.report.problems.iter().any(|problem| problem.contains("waits for space: raise [devices]"));
        if lacks_space && self.is_filled_by_crowd(status) {
            self.reload(None).await;
            return self.record_remedy("reload with higher limits");
        }
        for message in &status.report.blocking {
            // As for a source that the rule has stopped, the operator first removes the causes that it can.
            if message.blocks == Blocked::Schedule
                && [Reason::Q_FULL, Reason::UNKNOWN_REMOTE_Q_MGR].contains(&Reason(message.reason))
            {
                self.reload(None).await;
                self.operate(Operation::AddDevice { device: device_name(REMOVED_DEVICE) }).await;
            }
            // An atomic section makes the messages that need a waiting put's keys wait for its outcome.
            let scenario = &self.host.run.scenario;
            let holds_keys = message.blocks == Blocked::Outbox
                && scenario.has(Feature::AtomicExit)
                && scenario.has(Feature::PutWait);
            if self.is_hopeless(message, status) && (holds_keys || self.others_have_finished(message).await) {
                self.set_aside(message, status).await;
            }
        }
        self.start_halted_source(status).await;
        for parked in self.admin.core.query(Core::parked_reports).await.unwrap_or_default() {
            if parked.device == MISSPELT_NAME {
                if self.redirect_misspelt().await {
                    self.record_remedy("park redirect");
                }
                continue;
            } else if parked.device == status.report.gateway && self.only_blockers_return() {
                self.host.run.record_global(Event::HopelessPurged);
                self.operate(Operation::Park { act: ParkAct::Purge, device: Some(parked.device) }).await;
                self.record_remedy("park purge");
                continue;
            } else if parked.device == status.report.gateway {
                self.reload(None).await;
                self.host.run.record_global(Event::ParkedReleased);
            }
            if self.operate(Operation::Park { act: ParkAct::Release, device: Some(parked.device) }).await {
                self.record_remedy("park release");
            }
        }
        self.restore_devices().await;
    }

    /// Sets aside a message whose cause may be transient, so that the command meets every kind of fault.
    pub(super) async fn set_aside_at_random(&self) {
        let run = &self.host.run;
        let Ok((report, _)) = self.admin.status_and_health().await else { return };
        self.record_stalls(&report.blocking);
        if report.blocking.is_empty() || chance(50) {
            return;
        }
        let blocking = &report.blocking[random_below(report.blocking.len() as u64) as usize];
        match self.identify(blocking) {
            Some(number) => run.record(number, Event::SetAsideEarly),
            // This is a dead letter or a report, which has no number of its own.
            None if blocking.blocks == Blocked::Outbox
                && blocking.device.is_some()
                && !blocking.destination.starts_with("EVENTS") =>
            {
                let letter = self.message_in_outbox(blocking);
                if let Some(number) = letter {
                    run.record(number, Event::LetterSetAside);
                }
            }
            None => return,
        }
        if self.operate(Operation::SetAside { id: blocking.id.clone() }).await {
            self.record_remedy(&format!("messages set-aside during faults, {:?}", blocking.blocks));
        }
    }

    /// Returns the number of the planned message that `status` names.
    fn identify(&self, blocking: &BlockingMessage) -> Option<usize> {
        let run = &self.host.run;
        let is_named = |message: &&Message| match (blocking.blocks, message.sender()) {
            (Blocked::Source | Blocked::Schedule, _) => {
                MsgId(id(b'M', message.number)).to_string() == blocking.id
            }
            (Blocked::Outbox, Some(_)) => self.message_in_outbox(blocking) == Some(message.number),
            (Blocked::Device, Some(device)) => {
                let fingerprint =
                    put_fingerprint(destination_queue(message).parse().unwrap(), &message.data());
                format!("{}:{fingerprint:08X}", device_name(device)) == blocking.id
            }
            (_, None) => false,
        };
        run.scenario.messages.iter().find(is_named).map(|message| message.number)
    }

    /// Returns the number of the message in an entry of an outbox, or of a member's queue.
    fn message_in_outbox(&self, blocking: &BlockingMessage) -> Option<usize> {
        let (host, id) = blocking
            .id
            .split_once(':')
            .map_or((self.host.name, &*blocking.id), |(member, id)| (shard_host(member), id));
        self.host.run.history().message_in(host, id.parse().unwrap())
    }

    fn record_stalls(&self, blocking: &[BlockingMessage]) {
        for BlockingMessage { id, blocks, reason, .. } in blocking {
            let stall = Event::Stall { id: id.clone(), blocks: *blocks, reason: Reason(*reason) };
            if !self.host.run.history().entries.iter().any(|entry| entry.event == stall) {
                self.host.run.record_global(stall);
            }
        }
    }

    pub(super) fn record_remedy(&self, command: &str) {
        self.host.run.record_global(Event::Remedy(command.to_owned()));
    }

    async fn start_halted_source(&self, Status { report, .. }: &Status) {
        let is_named = |reason: &&String| report.problems.iter().any(|problem| problem.contains(*reason));
        let halted = report.sources.iter().filter(|source| ["STOPPED", "PAUSED"].contains(&&*source.state));
        let Some(reason) = halted.filter_map(|source| source.reason.as_ref()).find(is_named) else { return };
        if reason.starts_with("by rule") {
            self.reload(None).await;
            self.operate(Operation::AddDevice { device: device_name(REMOVED_DEVICE) }).await;
        }
        self.control_sources(SourceAct::Start).await;
        self.record_remedy("sources start");
    }

    /// Returns whether the operator has kept releasing parked messages, and only hopeless ones have moved meanwhile.
    fn only_blockers_return(&self) -> bool {
        let run = &self.host.run;
        let history = run.history();
        let is_blocker = |number: usize| run.scenario.messages[number].is_blocker();
        let recent = history.entries.iter().rev().take_while(|entry| entry.message.is_none_or(is_blocker));
        recent.filter(|entry| entry.event == Event::ParkedReleased).count() >= RELEASES_MAX
    }

    /// Returns whether waiting longer cannot help a message.
    fn is_hopeless(&self, message: &BlockingMessage, status: &Status) -> bool {
        if Duration::from_millis(message.last_attempt_ms) < EPOCH + CAUSES_END {
            return false;
        }
        let is_for_devices = matches!(message.blocks, Blocked::Source | Blocked::Schedule);
        // A limit makes a message wait for those that devices have yet to fetch, which the crowd never does. The
        // operator also restores the devices that refuse messages.
        let has_other_remedy = match Reason(message.reason) {
            Reason::Q_FULL | Reason::Q_SPACE_NOT_AVAILABLE | Reason::UNKNOWN_REMOTE_Q_MGR => true,
            reason => reason == Reason::PUT_INHIBITED && is_for_devices,
        };
        let lacks_space = Reason(message.reason) == Reason::Q_SPACE_NOT_AVAILABLE;
        !has_other_remedy || is_for_devices && lacks_space && self.is_filled_by_crowd(status)
    }

    /// Returns whether no space has been freed for a while, and only the crowd has messages.
    fn is_filled_by_crowd(&self, Status { report, .. }: &Status) -> bool {
        report.area.messages > 0
            && report.area.messages + report.area.parked == crowd_copies(report)
            && self.host.run.now() > self.host.run.history().last_deletion + Duration::from_secs(15)
    }

    /// Returns whether everything that a blocked message does not concern has finished without a remedy.
    async fn others_have_finished(&self, blocking: &BlockingMessage) -> bool {
        let run = &self.host.run;
        let blockers = run.scenario.messages.iter().filter(|message| message.is_blocker());
        let mut concerned = BTreeSet::from_iter(blockers.filter_map(Message::sender).map(device_name));
        // A duplicate waits for the answer to the put that has its key, which may be behind the blocked one.
        let is_answered = |put: &Message| {
            run.history()
                .events_for_message(put.number)
                .any(|it| matches!(it, Event::Accepted | Event::Refused))
        };
        for second in
            run.scenario.messages.iter().filter(|it| run.scenario.has(Feature::PutWait) && !is_answered(it))
        {
            let Some(first) = second.put_key.map(|number| &run.scenario.messages[number]) else { continue };
            let senders =
                Vec::from_iter([first, second].into_iter().filter_map(Message::sender).map(device_name));
            if !is_answered(first) && senders.iter().any(|sender| concerned.contains(sender)) {
                concerned.extend(senders);
            }
        }

        let is_other = |message: &&Message| {
            message.sender().is_some_and(|device| !concerned.contains(&device_name(device)))
        };
        let was_park_purged =
            run.history().entries.iter().any(|entry| entry.event == Event::Purge { device: None });
        let has_finished = |message: &Message| {
            let has =
                |matches: fn(&Event) -> bool| run.history().events_for_message(message.number).any(matches);
            has(|event| {
                matches!(
                    event,
                    Event::Retrieved | Event::DeadLetter { .. } | Event::Refused | Event::SentAtQos0
                )
            }) || (message.exit == ExitAction::Split(0) || message.put_key.is_some())
                && has(|event| *event == Event::Accepted)
                || was_park_purged && has(|event| *event == Event::SetAsideEarly)
                || is_deleted_by_park_purge(&run.history().entries, message.number)
        };
        if !run.scenario.messages.iter().filter(is_other).all(has_finished) {
            return false;
        }
        let query = DeviceQuery { waiting: true, ..DeviceQuery::default() };
        let Ok(waiting) = messages::devices(&self.admin.core, query).await else { return false };
        blocking.blocks == Blocked::Source
            || (waiting.items.iter())
                .all(|device| device.class.as_deref() == Some("crowd") || concerned.contains(&device.name))
    }

    async fn set_aside(&self, message: &BlockingMessage, status: &Status) {
        let command = format!("`mqe-gateway messages set-aside {}`", message.id);
        if !status.report.problems.iter().any(|problem| problem.contains(&command)) {
            return;
        }
        if let Some(number) = self.identify(message) {
            self.host.run.record_global(Event::HopelessSetAside(number));
        }
        if self.operate(Operation::SetAside { id: message.id.clone() }).await {
            self.record_remedy(&format!("messages set-aside, {:?}", message.blocks));
        }
    }

    /// Undoes what keeps devices from receiving their messages.
    async fn restore_devices(&self) {
        let Ok(devices) = messages::devices(&self.admin.core, DeviceQuery::default()).await else { return };
        let unknown = device_name(UNKNOWN_DEVICE);
        if self.host.run.owner_of(UNKNOWN_DEVICE) == self.host.name
            && !devices.items.iter().any(|device| device.name == unknown)
        {
            self.operate(Operation::AddDevice { device: unknown }).await;
        }
        for device in devices.items.into_iter().filter(|device| device.moving.is_none()) {
            if device.name == device_name(REMOVED_DEVICE) && device.waiting > 0 {
                self.remove_device(RemoveMode::Return).await;
            } else if device.paused {
                self.operate(Operation::ResumeDevice { device: device.name }).await;
            } else if device.state.starts_with("disabled") {
                self.operate(Operation::EnableDevice { device: device.name }).await;
            }
        }
    }
}
