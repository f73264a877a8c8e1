//! Puts presence events to `[devices] events_queue`, in bounded steps (devices.md#presence).

mod backlog;
mod message;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{Mqmd, QMgrName, Reason};
use mqe::area::DisconnectReason;
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::slots::SlotSet;
use mqe::{DeviceId, DeviceMessage, DeviceName};
use qmgr::{PutContext, PutIdentity, Rights, TransactionalPut};
use store::{Commit, DiskSpace, Id, Recovered};

use super::delivery::transfer::gateway_put_identity;
use super::event_loop::{Core, Turn};
use super::sharding::{Queue, Upstream};
use super::to_mq_even_if_expired;
use crate::schema::{PresenceReport, human};
use crate::settings::{Config, QueueAddress};
use backlog::{Backlog, Observation, State};

/// The maximum number of events in one step. With the interval, it limits their share of the core's time.
const STEP_EVENTS_MAX: usize = 100;
const STEP_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time in an outbox after which `status` reports the events as waiting.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// An upper bound on the size of an event's outbox entry.
const ENTRY_BYTES_MAX: u64 = 1_536;
/// Events use at most one in this many of an outbox's free places, so that devices can still put.
const OUTBOX_SHARE: usize = 4;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PresenceSettings {
    queue: Option<QueueAddress>,
    http_idle: Duration,
    has_jms_properties: bool,
}

impl PresenceSettings {
    pub(crate) fn from_config(Config { devices, .. }: &Config) -> Self {
        Self {
            queue: devices.events_queue,
            http_idle: Duration::from_secs(devices.events_http_idle_seconds.into()),
            has_jms_properties: devices.events_jms_properties,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Presence {
    backlog: Backlog,
    /// The queue for which the backlog is up to date.
    queue: Option<QueueAddress>,
    idle: IdleDevices,
    next_step: Option<Instant>,
    /// The last event in an outbox, and when it was added. The next ones wait here, where they can be merged.
    last_entry: Option<(Id, Instant)>,
    /// Why the last step failed.
    refusal: Option<Reason>,
    sent: u64,
    /// The version of the topology for which the held events were last checked.
    topology_version: u64,
}

impl Presence {
    pub(super) fn recover(recovered: &Recovered) -> Self {
        let mut presence = Self::default();
        for (key, value) in &recovered.keyed {
            presence.backlog.recover(key, value);
        }
        presence
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.next_step.filter(|_| self.backlog.device_count() > 0)
    }
}

/// The effect of the slots on an observation of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SlotChange {
    None,
    /// The device has come from another member, or has left for one.
    Moved,
    /// Its slot is arriving, so its events must wait.
    Held,
}

/// The HTTP devices that still count as connected between their requests.
#[derive(Debug, Default)]
struct IdleDevices {
    deadlines: BTreeMap<u32, Instant>,
    by_deadline: BTreeSet<(Instant, u32)>,
}

impl IdleDevices {
    fn insert(&mut self, number: u32, deadline: Instant) {
        self.remove(number);
        self.deadlines.insert(number, deadline);
        self.by_deadline.insert((deadline, number));
    }

    fn remove(&mut self, number: u32) {
        if let Some(deadline) = self.deadlines.remove(&number) {
            self.by_deadline.remove(&(deadline, number));
        }
    }

    fn first_due(&self, now: Instant) -> Option<u32> {
        self.by_deadline.first().filter(|(deadline, _)| *deadline <= now).map(|(_, number)| *number)
    }
}

impl Core {
    /// Turns the changes of this iteration into events, and puts some if a step is due.
    pub(super) fn step_presence(&mut self, turn: &mut Turn) {
        let settings = self.context.presence;
        let now = turn.now.instant;
        // A tool that opens a stopped store sends nothing, and neither does a service that is closing its
        // connections. The next start reports the difference.
        let queue = settings.queue.filter(|_| self.context.serving.load(Ordering::Acquire));
        self.observe_changes(queue, turn);
        let Some(queue) = queue else { return };
        if let Some(sharding) = &mut self.sharding {
            self.presence.backlog.raise_sequence(sharding.presence_sequence());
            for number in sharding.take_held_events(&mut self.presence.topology_version) {
                self.observe_presence(number, None, turn);
            }
        }
        while let Some(number) = self.presence.idle.first_due(now) {
            self.observe_presence(number, Some(DisconnectReason::Idle), turn);
        }
        if self.presence.backlog.device_count() > 0 && self.presence.next_step.is_none_or(|at| at <= now) {
            let refusal = self.put_events(queue, turn).err();
            if let Some(reason) = refusal.filter(|_| refusal != self.presence.refusal) {
                tracing::warn!(%queue, %reason, "cannot put presence events yet");
            }
            self.presence.refusal = refusal;
            self.presence.next_step = Some(now + refusal.map_or(STEP_INTERVAL, |_| RETRY_DELAY));
        }
    }

    /// Stores the enrolments and removals in these slots that are yet to be announced, because the next member does not
    /// announce them. Call it before the slots begin to move.
    pub(super) fn keep_unannounced(&mut self, slots: &SlotSet, turn: &mut Turn) {
        self.observe_changes(self.context.presence.queue, turn);
        let mut commit = Commit::default();
        self.presence.backlog.keep_unannounced(|id| slots.covers(&id.name()), &mut commit);
        turn.batch.commit(commit);
    }

    /// Brings the backlog up to date for this queue.
    fn observe_changes(&mut self, queue: Option<QueueAddress>, turn: &mut Turn) {
        if queue != self.presence.queue {
            self.restart_presence(queue, turn);
        }
        if queue.is_none() {
            return;
        }
        let idle_until = turn.now.instant + self.context.presence.http_idle;
        for (number, reason) in self.area.take_presence_changes() {
            match reason {
                Some(DisconnectReason::Idle) => self.presence.idle.insert(number, idle_until),
                _ => self.observe_presence(number, reason, turn),
            }
        }
    }

    pub(super) fn presence_report(&self) -> PresenceReport {
        let Presence { backlog, sent, .. } = &self.presence;
        PresenceReport { sent: *sent, merged: backlog.merged, devices_waiting: backlog.device_count() as u64 }
    }

    pub(super) fn presence_problem(&self) -> Option<String> {
        let Presence { backlog, queue, last_entry, refusal, .. } = &self.presence;
        let (queue, devices) = (queue.as_ref()?, backlog.device_count());
        let is_stalled =
            |(id, added_at)| self.outbox.has(id) && crate::clock::instant() >= added_at + STALLED_AFTER;
        match refusal {
            Some(reason) => Some(format!(
                "the presence events of {} wait, because the put to {queue} fails with {reason}: \
                 define that queue, free space on it, or correct [devices] events_queue",
                human::count(devices, "device")
            )),
            None if devices > 0 && last_entry.is_some_and(is_stalled) => Some(format!(
                "the presence events of {} wait behind earlier ones for {queue} in the outbox: see \
                 `sources list`",
                human::count(devices, "device")
            )),
            None => None,
        }
    }

    /// Compares every device with what was announced. This visits all devices in one turn.
    fn restart_presence(&mut self, queue: Option<QueueAddress>, turn: &mut Turn) {
        let Presence { backlog, sent, .. } = std::mem::take(&mut self.presence);
        self.presence = Presence { backlog, sent, queue, ..Presence::default() };
        self.area.watch_presence(queue.is_some());
        let Some(queue) = queue else { return self.presence.backlog.clear() };
        let stream = [&self.area.store_identity().0, queue.to_string().as_bytes()].concat();
        let is_new_stream = !self.presence.backlog.has_stream(&stream);
        let mut numbers = self.presence.backlog.restart(stream);
        numbers.retain(|number| self.area.presence(*number).is_none());
        numbers.extend(self.area.presences().map(|device| device.number));
        for number in numbers {
            self.observe_presence(number, Some(DisconnectReason::Restart), turn);
        }
        if is_new_stream && self.sharding.is_some() {
            // The stream starts with every device, wherever it was enrolled.
            self.presence.backlog.announce_arrivals();
            let mut commit = Commit::default();
            self.presence.backlog.save_stream(&mut commit);
            turn.batch.commit(commit);
        }
    }

    fn observe_presence(&mut self, number: u32, reason: Option<DisconnectReason>, turn: &mut Turn) {
        let device = self.area.presence(number);
        self.presence.idle.remove(number);
        let is_move = match self
            .sharding
            .is_some()
            .then(|| self.follow_slots(number, device.map(|it| it.id), reason, turn))
        {
            Some(SlotChange::Held) => return,
            change => change == Some(SlotChange::Moved),
        };
        let protocol = device.and_then(|device| device.protocol);
        let (state, reason) = match (device, protocol) {
            (None, _) => (State::Absent, Some(self.area.absence_reason(number))),
            (_, None) => (State::Offline, reason.or(Some(DisconnectReason::Closed))),
            _ => (State::Online, None),
        };
        let observed = Observation { state, at_ms: turn.now.wall_ms, protocol, reason, is_move };
        self.presence.backlog.observe(number, device.map(|device| device.id), observed);
    }

    /// Decides what a slot move means for an observation, and stores what a restart could not work out again.
    fn follow_slots(
        &mut self,
        number: u32,
        present: Option<DeviceId>,
        reason: Option<DisconnectReason>,
        turn: &mut Turn,
    ) -> SlotChange {
        let backlog = &mut self.presence.backlog;
        let announced = backlog.announced_id(number);
        let Some((id, sharding)) = present.or(announced).zip(self.sharding.as_mut()) else {
            let has_left = self.area.absence_reason(number) == DisconnectReason::Moved;
            return if has_left { SlotChange::Moved } else { SlotChange::None };
        };
        let is_held = sharding.holds_events_of(number, &id.name());
        let is_owned = self.area.owns(&id.name());
        let is_move = if present.is_some() {
            announced.is_none() && self.area.has_moved_here(number)
        } else {
            // After a restart, the device store may have forgotten why a device is absent.
            let may_have_left = reason == Some(DisconnectReason::Restart) && !is_owned && !is_held;
            self.area.absence_reason(number) == DisconnectReason::Moved
                || may_have_left && !backlog.is_removed(number)
        };
        let mut commit = Commit::default();
        match present {
            Some(id) if is_move && is_held => backlog.keep_arrival(number, id, &mut commit),
            None if !is_move && !is_owned => backlog.keep_removal(number, &mut commit),
            _ => {}
        }
        turn.batch.commit(commit);
        match (is_held, is_move) {
            (true, _) => SlotChange::Held,
            (_, true) => SlotChange::Moved,
            _ => SlotChange::None,
        }
    }

    /// Returns the last sequence number, unless an event for a device in these slots has yet to be put.
    pub(super) fn sequence_after_events_of(&self, slots: &SlotSet) -> Option<u64> {
        let Presence { backlog, queue, .. } = &self.presence;
        let is_waiting =
            *queue != self.context.presence.queue || backlog.waiting_ids().any(|id| slots.covers(&id.name()));
        (!is_waiting).then(|| backlog.last_sequence())
    }

    /// Puts a member's event, unless the outbox for it is half full.
    pub(super) fn put_members_event(
        &mut self,
        q_mgr: QMgrName,
        event: &DeviceMessage,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        let (source, address) = self.route_event(QueueAddress { queue: event.queue, q_mgr })?;
        if source
            .as_ref()
            .is_some_and(|it| self.outbox.free_entries(it, ENTRY_BYTES_MAX) <= self.outbox.depth(it).messages)
        {
            return Err(Reason::Q_FULL);
        }
        self.put_event(
            source.as_deref(),
            address,
            to_mq_even_if_expired(event, turn.now.wall_ms),
            commit,
            turn,
        )
        .map(drop)
    }

    /// Returns the outbox that takes the events for a queue, if any, and their address from there. The queue manager is
    /// chosen as for a device's put.
    fn route_event(&self, mut address: QueueAddress) -> Result<(Option<String>, QueueAddress), Reason> {
        if self.is_remote_member() {
            return Ok((Some(Queue::ToHub.name()), address));
        }
        let q_mgr = address.q_mgr;
        let named = self.source_for(&q_mgr);
        let is_local = q_mgr == self.queue_manager.name() || self.context.names.contains(&q_mgr);
        let default = self.context.default_source.clone().filter(|_| !is_local);
        if named.is_some() {
            address.q_mgr = QMgrName::BLANK;
        } else if !q_mgr.is_blank() && self.is_ambiguous(&q_mgr, default.as_deref()) {
            return Err(Reason::Q_MGR_NOT_AVAILABLE);
        }
        Ok((named.or(default), address))
    }

    /// Puts the next events in one unit of work.
    fn put_events(&mut self, address: QueueAddress, turn: &mut Turn) -> Result<(), Reason> {
        if self.store.room() == DiskSpace::Short {
            return Err(Reason::STORAGE_MEDIUM_FULL);
        }
        let (source, address) = self.route_event(address)?;
        let max = match &source {
            Some(_) if self.presence.last_entry.is_some_and(|(id, _)| self.outbox.has(id)) => return Ok(()),
            Some(source) => self.outbox.free_entries(source, ENTRY_BYTES_MAX) / OUTBOX_SHARE,
            None => usize::MAX,
        };
        let mut commit = Commit { unit: Some(turn.batch.new_unit()), ..Commit::default() };
        let (mut backlog, now_ms) = (std::mem::take(&mut self.presence.backlog), turn.now.wall_ms);
        let outcome = backlog.publish(
            max.clamp(1, STEP_EVENTS_MAX),
            now_ms,
            &mut commit,
            |id, event, sequence, commit| {
                if event.is_silent() {
                    return Ok(());
                }
                let has_jms_properties = self.context.presence.has_jms_properties;
                let message =
                    message::build(self.context.primary_name(), id, event, sequence, has_jms_properties);
                let entry = self.put_event(source.as_deref(), address, message, commit, turn)?;
                self.presence.last_entry = entry.map(|id| (id, turn.now.instant));
                self.presence.sent += 1;
                Ok(())
            },
        );
        self.presence.backlog = backlog;
        match commit.unit.filter(|_| commit.changes.is_empty()) {
            Some(unit) => self.back_out_unit(unit, turn),
            None => self.commit_unit(commit, turn),
        }
        outcome
    }

    /// Puts an event, and returns its outbox entry if it has one.
    fn put_event(
        &mut self,
        source: Option<&str>,
        QueueAddress { queue, q_mgr }: QueueAddress,
        (md, body): (Mqmd, Bytes),
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<Option<Id>, Reason> {
        let Some((source, unit)) = source.zip(commit.unit) else {
            let putter = PutIdentity { context: PutContext::Default, ..gateway_put_identity(Rights::Device) };
            let (now, put) = (turn.qmgr_now(), TransactionalPut { queue, q_mgr, md, body });
            return self
                .queue_manager
                .put_in_unit_with_file(now, &putter, put, None, commit, &mut turn.batch)
                .map(|_| None);
        };
        let message = DeviceMessage::from_mq(queue, self.context.primary_name(), &md, body, turn.now.wall_ms);
        let entry = OutboxEntry { kind: EntryKind::Put, device: None, q_mgr, message };
        if self.is_remote_member() {
            return Ok(self.send_to_hub(self.events_lane(), &entry, &Upstream::Event, unit, turn));
        }
        // Events are ordered under the gateway's name, so that a full queue holds back no device's puts.
        let owner = DeviceName::try_from(self.context.primary_name()).ok();
        self.add_outbox_entry(source, owner.as_ref(), &entry, unit, turn).map(Some)
    }
}
