//! Puts presence events to `[devices] events_queue`, in bounded steps (devices.md#presence).

mod backlog;
mod message;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{Mqmd, QMgrName, Reason};
use mqe::DeviceId;
use mqe::area::DisconnectReason;
use mqe::slots::SlotSet;
use store::{Commit, DiskSpace, Id, Recovered};

use self::backlog::{Backlog, Observation, State};

use crate::core::turn::Turn;
use crate::core::unit::stores::Stores;
use crate::core::unit::{Participant, Unit};
use crate::schema::{PresenceReport, human};
use crate::settings::{Config, QueueAddress};

/// The maximum number of events in one step. With the interval, it limits their share of the core's time.
const STEP_EVENTS_MAX: usize = 100;
const STEP_INTERVAL: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time in an outbox after which `status` reports the events as waiting.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// An upper bound on the size of an event's outbox entry.
pub(super) const ENTRY_BYTES_MAX: u64 = 1_536;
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

/// The slots of a store that has only some of the devices.
#[derive(Debug, Clone, Copy)]
pub(super) struct SlotState {
    pub(super) version: u64,
    /// The last sequence number that a previous owner of these slots has used.
    pub(super) sequence: u64,
    pub(super) arriving: SlotSet,
}

/// Takes the events to their queue.
pub(super) trait EventSink: Participant {
    fn gateway_name(&self) -> QMgrName;

    /// Returns the outbox that takes the events for a queue, if any, and their address from there.
    fn route_event(
        &self,
        address: QueueAddress,
        stores: &Stores,
    ) -> Result<(Option<String>, QueueAddress), Reason>;

    /// Puts an event, and returns its outbox entry if it has one.
    fn put_event(
        &self,
        source: Option<&str>,
        address: QueueAddress,
        md: Mqmd,
        body: Bytes,
        unit: &mut Unit<'_>,
    ) -> Result<Option<Id>, Reason>;
}

#[derive(Debug, Default)]
pub(crate) struct Presence {
    settings: PresenceSettings,
    slots: Option<SlotState>,
    /// The devices in arriving slots. Their events wait, because the old owner's last ones must come first.
    held: BTreeSet<u32>,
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

impl Presence {
    pub(super) fn recover(recovered: &Recovered) -> Self {
        let mut presence = Self::default();
        for (key, value) in &recovered.keyed {
            presence.backlog.recover(key, value);
        }
        presence
    }

    pub(super) fn configure(&mut self, settings: PresenceSettings) {
        self.settings = settings;
    }

    pub(super) fn set_slots(&mut self, slots: SlotState) {
        self.slots = Some(slots);
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.next_step.filter(|_| self.backlog.device_count() > 0)
    }

    /// Turns the changes of this iteration into events, and puts some if a step is due.
    pub(super) fn step_presence(
        &mut self,
        placement: &mut impl EventSink,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let now = turn.now.instant;
        // A tool that opens a stopped store sends nothing, and neither does a service that is closing its
        // connections. The next start reports the difference.
        let queue = self.settings.queue.filter(|_| turn.is_serving);
        self.observe_changes(queue, stores, turn);

        let Some(queue) = queue else { return };
        if let Some(slots) = self.slots
            && slots.version != self.topology_version
        {
            self.topology_version = slots.version;
            self.backlog.raise_sequence(slots.sequence);
            for number in std::mem::take(&mut self.held) {
                self.observe_presence(number, None, stores, turn);
            }
        }

        while let Some(number) = self.idle.first_due(now) {
            self.observe_presence(number, Some(DisconnectReason::Idle), stores, turn);
        }
        if self.backlog.device_count() > 0 && self.next_step.is_none_or(|at| at <= now) {
            let refusal = self.put_events(queue, placement, stores, turn).err();
            if let Some(reason) = refusal.filter(|_| refusal != self.refusal) {
                tracing::warn!(%queue, %reason, "cannot put presence events yet");
            }
            self.refusal = refusal;
            self.next_step = Some(now + refusal.map_or(STEP_INTERVAL, |_| RETRY_DELAY));
        }
    }

    /// Stores the enrolments and removals in these slots that are yet to be announced, because the next member does not
    /// announce them. Call it before the slots begin to move.
    pub(super) fn save_unannounced(&mut self, slots: &SlotSet, stores: &mut Stores, turn: &mut Turn) {
        self.observe_changes(self.settings.queue, stores, turn);
        let mut commit = Commit::default();
        self.backlog.save_unannounced(|id| slots.covers(&id.name()), &mut commit);
        turn.batch.commit(commit);
    }

    /// Brings the backlog up to date for this queue.
    fn observe_changes(&mut self, queue: Option<QueueAddress>, stores: &mut Stores, turn: &mut Turn) {
        if queue != self.queue {
            self.restart_presence(queue, stores, turn);
        }
        if queue.is_none() {
            return;
        }
        let idle_until = turn.now.instant + self.settings.http_idle;
        for (number, reason) in stores.area.take_presence_changes() {
            match reason {
                Some(DisconnectReason::Idle) => self.idle.insert(number, idle_until),
                _ => self.observe_presence(number, reason, stores, turn),
            }
        }
    }

    pub(super) fn presence_report(&self) -> PresenceReport {
        let Presence { backlog, sent, .. } = self;
        PresenceReport { sent: *sent, merged: backlog.merged, devices_waiting: backlog.device_count() as u64 }
    }

    pub(super) fn presence_problem(&self, stores: &Stores) -> Option<String> {
        let Presence { backlog, queue, last_entry, refusal, .. } = self;
        let (queue, devices) = (queue.as_ref()?, backlog.device_count());
        let is_stalled =
            |(id, added_at)| stores.outbox.has(id) && crate::clock::instant() >= added_at + STALLED_AFTER;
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
    fn restart_presence(&mut self, queue: Option<QueueAddress>, stores: &mut Stores, turn: &mut Turn) {
        let Self { settings, slots, held, backlog, sent, .. } = std::mem::take(self);
        *self = Self { settings, slots, held, backlog, sent, queue, ..Self::default() };
        stores.area.watch_presence(queue.is_some());
        let Some(queue) = queue else { return self.backlog.clear() };

        let stream = [&stores.area.store_identity().0, queue.to_string().as_bytes()].concat();
        let is_new_stream = !self.backlog.has_stream(&stream);
        let mut numbers = self.backlog.restart(stream);
        numbers.retain(|number| stores.area.presence(*number).is_none());
        numbers.extend(stores.area.presences().map(|device| device.number));
        for number in numbers {
            self.observe_presence(number, Some(DisconnectReason::Restart), stores, turn);
        }
        if is_new_stream && self.slots.is_some() {
            // The stream starts with every device, wherever it was enrolled.
            self.backlog.announce_arrivals();
            let mut commit = Commit::default();
            self.backlog.save_stream(&mut commit);
            turn.batch.commit(commit);
        }
    }

    fn observe_presence(
        &mut self,
        number: u32,
        reason: Option<DisconnectReason>,
        stores: &Stores,
        turn: &mut Turn,
    ) {
        let device = stores.area.presence(number);
        self.idle.remove(number);
        let is_move = match self
            .slots
            .is_some()
            .then(|| self.follow_slots(number, device.map(|it| it.id), reason, stores, turn))
        {
            Some(SlotChange::Held) => return,
            change => change == Some(SlotChange::Moved),
        };
        let protocol = device.and_then(|device| device.protocol);
        let (state, reason) = match (device, protocol) {
            (None, _) => (State::Absent, Some(stores.area.absence_reason(number))),
            (_, None) => (State::Offline, reason.or(Some(DisconnectReason::Closed))),
            _ => (State::Online, None),
        };
        let observed = Observation { state, at_ms: turn.now.wall_ms, protocol, reason, is_move };
        self.backlog.observe(number, device.map(|device| device.id), observed);
    }

    /// Decides what a slot move means for an observation, and stores what a restart could not work out again.
    fn follow_slots(
        &mut self,
        number: u32,
        present: Option<DeviceId>,
        reason: Option<DisconnectReason>,
        stores: &Stores,
        turn: &mut Turn,
    ) -> SlotChange {
        let backlog = &mut self.backlog;
        let announced = backlog.announced_id(number);
        let Some((id, slots)) = present.or(announced).zip(self.slots) else {
            let has_left = stores.area.absence_reason(number) == DisconnectReason::Moved;
            return if has_left { SlotChange::Moved } else { SlotChange::None };
        };

        let is_held = slots.arriving.covers(&id.name());
        self.held.extend(is_held.then_some(number));
        let is_owned = stores.area.owns(&id.name());
        let is_move = if present.is_some() {
            announced.is_none() && stores.area.has_moved_here(number)
        } else {
            // After a restart, the device store may have forgotten why a device is absent.
            let may_have_left = reason == Some(DisconnectReason::Restart) && !is_owned && !is_held;
            stores.area.absence_reason(number) == DisconnectReason::Moved
                || may_have_left && !backlog.is_removed(number)
        };
        let mut commit = Commit::default();
        match present {
            Some(id) if is_move && is_held => backlog.save_arrival(number, id, &mut commit),
            None if !is_move && !is_owned => backlog.save_removal(number, &mut commit),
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
        let Presence { backlog, queue, .. } = self;
        let is_waiting =
            *queue != self.settings.queue || backlog.waiting_ids().any(|id| slots.covers(&id.name()));
        (!is_waiting).then(|| backlog.last_sequence())
    }

    /// Puts the next events in one unit of work.
    fn put_events(
        &mut self,
        address: QueueAddress,
        placement: &mut impl EventSink,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        if turn.disk_space == DiskSpace::Short {
            return Err(Reason::STORAGE_MEDIUM_FULL);
        }
        let (source, address) = placement.route_event(address, stores)?;
        let max = match &source {
            Some(_) if self.last_entry.is_some_and(|(id, _)| stores.outbox.has(id)) => return Ok(()),
            Some(source) => stores.outbox.free_entries(source, ENTRY_BYTES_MAX) / OUTBOX_SHARE,
            None => usize::MAX,
        };

        let mut unit = Unit::begin(stores, turn);
        let mut announced = Commit::default();
        let outcome = self.backlog.publish(
            max.clamp(1, STEP_EVENTS_MAX),
            unit.turn.now.wall_ms,
            &mut announced,
            |id, event, sequence| {
                if event.is_silent() {
                    return Ok(());
                }
                let has_jms_properties = self.settings.has_jms_properties;
                let (md, body) =
                    message::build(placement.gateway_name(), id, event, sequence, has_jms_properties);
                let entry = placement.put_event(source.as_deref(), address, md, body, &mut unit)?;
                self.last_entry = entry.map(|id| (id, unit.turn.now.instant));
                self.sent += 1;
                Ok(())
            },
        );

        let has_events = !announced.is_empty();
        unit.record.changes.extend(announced.changes);
        unit.commit_or_back_out(has_events, placement);
        outcome
    }
}
