//! Keeps a due message ahead of everything that is put for its devices after its time (devices.md#releases).
//!
//! A new message that would overtake one becomes its *follower*: it is held as if it were scheduled for its own time. So
//! there is one order, that of the schedule, and a message that cannot enter holds up no source.
//!
//! | key | value |
//! |---|---|
//! | `gF` | the time of the latest follower, big-endian |
//! | `gFp` | the time of the latest group's message that has passed stalled devices |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use mq_wire::MsgId;
use mqe::area::{Area, CopyState, KeptMessage, Scheduled};
use mqe::{DeviceMessage, DeviceName};
use store::{Id, KeyedChange, Recovered, UnitId};

use super::Placement;
use crate::clock::ClockReading;
use crate::core::turn::Turn;
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

const FLOOR_KEY: &[u8] = b"gF";
const PASSED_KEY: &[u8] = b"gFp";
/// After an outage, overdue messages wait for those that were put during it: until none has arrived for the
/// first of these times, and at most for the second.
const BACKLOG_PAUSE: Duration = Duration::from_secs(1);
const BACKLOG_WAIT_MAX: Duration = Duration::from_secs(10);
/// The number of overdue messages whose repeated attempts are recognised.
const OVERDUE_MAX: usize = 64;
/// The maximum number of a stalled address's messages that are tried at once.
const RETRIES_MAX: usize = 128;
/// If more than this number of messages wait behind stalled ones, they are examined only at this interval.
const SKIPPED_MIN: usize = 1_000;
const SKIP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(in crate::core) struct EntryOrder {
    /// The time of the latest follower. No later arrival gets an earlier one, whatever its sender's clock says.
    floor_ms: u64,
    followers: u64,
    /// The times and addresses of the scheduled messages in open and prepared units.
    uncommitted: BTreeSet<(u64, DeviceName, UnitId)>,
    stalls: BTreeMap<DeviceName, Stall>,
    /// The groups' messages that have passed stalled devices, which stay stalled until the copies are made.
    passing: Vec<MsgId>,
    /// The time and id of the latest such message.
    passed: Option<(u64, Id)>,
    /// Its time from before the start, until the copies are made. The stalls are not stored, so it stands for them.
    passed_before_start_ms: Option<u64>,
    /// The damaged messages, which hold up nothing.
    unreadable: BTreeSet<Id>,
    backlog: Option<Backlog>,
    /// The latest overdue messages that have arrived.
    overdue: VecDeque<(MsgId, DeviceName)>,
    skipped: Option<Skipped>,
}

/// The start of the schedule, in which no message could enter when it was last examined.
#[derive(Debug, Clone, Copy)]
struct Skipped {
    before_ms: u64,
    until: Instant,
}

/// Why the next due message of an address has not entered.
#[derive(Debug, Clone, Copy)]
pub(in crate::core) struct Stall {
    pub(in crate::core) due_ms: u64,
    pub(in crate::core) retry_at: Instant,
    /// Whether an attempt has failed. Otherwise the message only waits for its turn or for the rule.
    pub(in crate::core) has_failed: bool,
    /// Whether the destination itself has refused it. A limit of the whole gateway stops the sources anyway.
    pub(in crate::core) is_refused: bool,
    /// The number of messages that have entered since. As many are tried at once.
    pub(in crate::core) entered: usize,
}

/// The wait for the messages that were put before `started_ms`.
#[derive(Debug)]
struct Backlog {
    started_ms: u64,
    /// When the wait began, and when the last such message arrived.
    began: Instant,
    last_arrival: Instant,
    unconnected: BTreeSet<String>,
}

impl Backlog {
    fn new(now: ClockReading) -> Self {
        Self {
            started_ms: now.wall_ms,
            began: now.instant,
            last_arrival: now.instant,
            unconnected: BTreeSet::new(),
        }
    }
}

impl EntryOrder {
    pub(in crate::core) fn recover(recovered: &Recovered) -> Self {
        let stored_time = |wanted: &[u8]| {
            let (_, value) = recovered.keyed.iter().find(|(key, _)| key == wanted)?;
            value[..].try_into().ok().map(u64::from_be_bytes)
        };
        let now = crate::clock::now();
        let backlog = (!recovered.keyed.is_empty()).then(|| Backlog::new(now));
        Self {
            floor_ms: stored_time(FLOOR_KEY).unwrap_or(0),
            passed: stored_time(PASSED_KEY).map(|due_ms| (due_ms, Id::from_u64(0))),
            passed_before_start_ms: stored_time(PASSED_KEY),
            backlog,
            ..Self::default()
        }
    }

    /// Returns the number of followers since the start.
    pub(in crate::core) fn followers(&self) -> u64 {
        self.followers
    }

    pub(in crate::core) fn has_stalls(&self) -> bool {
        !self.stalls.is_empty()
    }

    pub(in crate::core) fn is_refusing(&self, address: &DeviceName) -> bool {
        self.stalls.get(address).is_some_and(|stall| stall.is_refused)
    }

    pub(in crate::core) fn stall(&mut self, address: DeviceName, stall: Stall) {
        self.stalls.insert(address, stall);
    }

    /// Stalls an address until a time, without counting that as a failure.
    pub(in crate::core) fn wait(&mut self, address: DeviceName, due_ms: u64, retry_at: Instant) {
        let stall = self.stalls.entry(address).or_insert(Stall {
            due_ms,
            retry_at,
            has_failed: false,
            is_refused: false,
            entered: 0,
        });
        *stall = Stall { due_ms, retry_at, ..*stall };
    }

    /// Records that a message has entered. An address that has refused one stays stalled until it has taken all that are due,
    /// because a group's message may have passed them.
    pub(in crate::core) fn record_entry(&mut self, address: &DeviceName) {
        match self.stalls.get_mut(address) {
            Some(stall) if stall.has_failed => stall.entered += 1,
            _ => _ = self.stalls.remove(address),
        }
    }

    pub(in crate::core) fn record_unreadable(&mut self, id: Id) {
        self.unreadable.insert(id);
    }

    /// Records that a remote source has connected, so that its backlog is about to arrive.
    pub(super) fn record_connection(&mut self, source: &str) {
        if let Some(backlog) = &mut self.backlog
            && backlog.unconnected.remove(source)
        {
            backlog.last_arrival = crate::clock::instant();
        }
    }

    pub(super) fn expect_sources(&mut self, sources: impl Iterator<Item = String>) {
        if let Some(backlog) = &mut self.backlog {
            backlog.unconnected.extend(sources);
        }
    }

    /// Begins or widens the wait for a backlog. A repeated attempt does not, or a blocked source would stop the schedule.
    fn record_overdue(&mut self, msg_id: MsgId, to: DeviceName, now: ClockReading) {
        if !self.overdue.contains(&(msg_id, to)) {
            self.overdue.truncate(OVERDUE_MAX - 1);
            self.overdue.push_front((msg_id, to));
            self.backlog.get_or_insert_with(|| Backlog::new(now)).started_ms = now.wall_ms;
        }
    }

    /// Ends the wait for the backlog when its time has come.
    pub(in crate::core) fn check_backlog(&mut self, turn: &Turn) {
        let Some(backlog) = &mut self.backlog else { return };
        let now = turn.now.instant;
        if !turn.is_serving {
            *backlog =
                Backlog { unconnected: std::mem::take(&mut backlog.unconnected), ..Backlog::new(turn.now) };
        } else if backlog.unconnected.is_empty() && now >= backlog.last_arrival + BACKLOG_PAUSE
            || now >= backlog.began + BACKLOG_WAIT_MAX
        {
            self.backlog = None;
        }
    }

    /// Forgets the stalls of the addresses that have nothing due. Returns the next messages of each other one whose retry is due,
    /// the longest-waiting first.
    pub(in crate::core) fn retries(&mut self, area: &Area, turn: &Turn) -> Vec<Id> {
        self.passing.retain(|msg_id| area.is_being_copied(*msg_id));
        self.passed_before_start_ms.take_if(|_| !area.has_pending_fan_outs());

        let mut retries = Vec::new();
        self.stalls.retain(|address, stall| {
            let to_group = area
                .scheduled_for_groups()
                .take_while(|_| address.is_class())
                .filter(|it| it.address == *address);
            let mut waiting = area
                .scheduled_for(*address)
                .chain(to_group)
                .filter(|it| !self.unreadable.contains(&it.id))
                .take_while(|it| it.due_ms <= turn.now.wall_ms);
            let Some(due) = waiting.next() else { return false };
            // The message that was refused may have been cancelled.
            let is_due = stall.retry_at <= turn.now.instant || stall.due_ms != due.due_ms;
            if is_due && (self.passing.is_empty() || !stall.has_failed) {
                let next = [due].into_iter().chain(waiting).take(stall.entered.clamp(1, RETRIES_MAX));
                retries.push((stall.retry_at, Vec::from_iter(next.map(|it| it.id))));
            }
            true
        });
        retries.sort_unstable();
        retries.into_iter().flat_map(|(_, ids)| ids).collect()
    }

    pub(super) fn record_hold(&mut self, due_ms: u64, address: DeviceName, unit: UnitId) {
        self.uncommitted.insert((due_ms, address, unit));
    }

    pub(super) fn record_follower(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        due_ms: u64,
        unit: &mut Unit<'_>,
    ) {
        // A scheduled message has no order among those that were put after it but before its time.
        if message.not_before_ms() == Some(due_ms) {
            return;
        }
        // The followers of a group's message get later times, because its copies can join the schedule after them.
        let due_ms = due_ms + u64::from(to.is_class());
        self.followers += 1;
        if due_ms > self.floor_ms {
            self.floor_ms = due_ms;
            store_time(FLOOR_KEY, due_ms, unit.turn);
        }
    }

    pub(super) fn on_unit_ended(&mut self, unit: UnitId) {
        self.uncommitted.retain(|(.., other)| *other != unit);
    }

    pub(super) fn earliest_time(&self, put_ms: u64) -> u64 {
        put_ms.max(self.floor_ms).max(Scheduled::RETURNED_MS + 1)
    }

    fn awaits_backlog(&self, due_ms: u64) -> bool {
        due_ms != Scheduled::RETURNED_MS
            && self.backlog.as_ref().is_some_and(|backlog| due_ms <= backlog.started_ms)
    }

    /// Returns whether an address must stay stalled until a group's message has made its copies.
    fn is_being_passed(&self, to: DeviceName, area: &Area) -> bool {
        let Some((due_ms, id)) = self.passed else { return false };
        !self.passing.is_empty()
            && (self.stalls.get(&to).is_some_and(|stall| stall.has_failed)
                || area.scheduled_for(to).next().as_ref().is_some_and(area.scheduled_before(due_ms, id)))
    }

    fn can_enter(&self, scheduled: &Scheduled) -> bool {
        scheduled.due_ms != Scheduled::RETURNED_MS && !self.unreadable.contains(&scheduled.id)
    }
}

impl Placement {
    /// Lets [`Self::due_messages`] skip many waiting messages, such as the held copies for a large group.
    pub(in crate::core) fn skip_waiting(&mut self, area: &Area, now: ClockReading) {
        let has_stalls = self.order.has_stalls();
        self.order.skipped.take_if(|skipped| !has_stalls || skipped.until <= now.instant);
        if has_stalls
            && self.order.skipped.is_none()
            && let Some(last) = area.schedule().nth(SKIPPED_MIN)
        {
            let before_ms = self.due_messages(area, now.wall_ms).next().map_or(now.wall_ms, |it| it.due_ms);
            self.order.skipped = (last.due_ms < before_ms)
                .then_some(Skipped { before_ms, until: now.instant + SKIP_INTERVAL });
        }
    }

    /// Iterates over the due messages that are not behind a stalled one.
    pub(in crate::core) fn due_messages(&self, area: &Area, now_ms: u64) -> impl Iterator<Item = Scheduled> {
        let due = area
            .schedule_from(self.order.skipped.map_or(0, |skipped| skipped.before_ms))
            .take_while(move |it| it.due_ms <= now_ms)
            .filter(|it| !self.order.awaits_backlog(it.due_ms));
        let is_stalled = |address| self.order.stalls.contains_key(&address);
        due.filter(move |it| {
            it.due_ms == Scheduled::RETURNED_MS
                || !is_stalled(it.address)
                    && !self
                        .ahead_of(it.address, it.due_ms, it.id, area)
                        .any(|ahead| is_stalled(ahead) && !self.may_pass(it.address, ahead, area))
        })
    }

    /// Returns whether followers are about to enter. A source then waits, or its next messages would follow them in turn.
    pub(crate) fn is_releasing(&self, stores: &Stores) -> bool {
        let now_ms = crate::clock::now().wall_ms;

        self.order.backlog.is_none()
            && (self.routed_holds(now_ms).next().is_some()
                || self.due_messages(&stores.area, now_ms).any(|it| self.order.can_enter(&it)))
    }

    /// Returns whether another message must enter before a scheduled one.
    pub(in crate::core) fn is_behind_another(
        &self,
        to: DeviceName,
        due_ms: u64,
        id: Id,
        area: &Area,
    ) -> bool {
        self.order.awaits_backlog(due_ms)
            || Some(due_ms) <= self.order.passed_before_start_ms
            || self.order.is_being_passed(to, area)
            || self.ahead_of(to, due_ms, id, area).any(|ahead| !self.may_pass(to, ahead, area))
            || self.routed_holds(due_ms.saturating_sub(1)).any(|ahead| self.must_follow(to, ahead, area))
    }

    /// Returns whether a new message would wait for one that its own destination has refused.
    pub(super) fn is_behind_refused(&self, to: DeviceName, area: &Area) -> bool {
        self.order.stalls.iter().any(|(ahead, stall)| {
            stall.is_refused && !self.may_pass(to, *ahead, area) && self.must_follow(to, *ahead, area)
        })
    }

    /// Gives a group's message its time if it enters while devices are stalled, so that their copies are held.
    pub(in crate::core) fn mark_if_passing(
        &mut self,
        kept: &KeptMessage,
        message: &DeviceMessage,
        turn: &mut Turn,
    ) -> DeviceMessage {
        let mut message = message.clone();
        if kept.address.is_class()
            && let Some(due_ms) = kept.due_ms
            && self.sharding.is_none()
            && self.order.has_stalls()
        {
            let mut trail = trail_of(&message, None);
            trail.due_ms = kept.due_ms;
            set_trail(&mut message, Some(&trail));
            self.order.passing.push(message.descriptor.msg_id);
            if Some((due_ms, kept.id)) > self.order.passed {
                self.order.passed = Some((due_ms, kept.id));
                store_time(PASSED_KEY, due_ms, turn);
            }
        }
        message
    }

    /// Counts a held message that has expired before its turn. A member does that for one that is routed to it.
    pub(in crate::core) fn record_if_expired(
        &mut self,
        kept: &KeptMessage,
        message: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) {
        if has_expired(message, unit) && (self.sharding.is_none() || kept.address.is_class()) {
            unit.stores.area.end_held_copy(kept.id, CopyState::Expired);
            self.record_refused(kept.address, message, CopyState::Expired, unit);
        }
    }

    /// Returns the time for which a new message must be held, if it would overtake a due one.
    pub(super) fn time_as_follower(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        unit: &Unit<'_>,
    ) -> Option<u64> {
        let now = unit.turn.now;
        let area = &unit.stores.area;
        // A message that has become due on its way shows that its source has a backlog.
        let is_overdue =
            message.not_before_ms().is_some_and(|due_ms| Some(due_ms) == message.counts_as_put_ms());
        let mut due_ms = now.wall_ms;
        if is_overdue {
            self.order.record_overdue(message.descriptor.msg_id, to, now);
            due_ms = message.not_before_ms().map_or(due_ms, |own_ms| own_ms.min(due_ms));
        }

        if let Some(backlog) = &mut self.order.backlog
            && let Some(put_ms) = message.counts_as_put_ms().filter(|put_ms| *put_ms < backlog.started_ms)
        {
            backlog.last_arrival = now.instant;
            due_ms = put_ms;
        }

        // An overdue message waits for the rest of the backlog, if it can be held.
        if is_overdue && !has_expired(message, unit) && area.check_hold(to, message).is_ok() {
            return Some(self.order.earliest_time(due_ms));
        }
        let latest_ms = self.time_behind_due(to, message, due_ms, unit)?;

        // A source that lags may still bring overdue messages, so the follower stays as close to its put time as it can.
        let Some(put_ms) =
            message.counts_as_put_ms().filter(|_| self.routed_holds(latest_ms).next().is_none())
        else {
            return Some(latest_ms);
        };
        let uncommitted =
            self.order.uncommitted.iter().map(|(at_ms, ..)| *at_ms).rfind(|at_ms| *at_ms <= latest_ms);
        let ahead_ms = area.last_due_ms(latest_ms).max(uncommitted).unwrap_or(latest_ms);
        Some(self.order.earliest_time(put_ms.max(ahead_ms + 1)).min(latest_ms))
    }

    /// Like [`Self::time_as_follower`], for a message that counts as put at the given time.
    pub(super) fn time_behind_due(
        &self,
        to: DeviceName,
        message: &DeviceMessage,
        put_ms: u64,
        unit: &Unit<'_>,
    ) -> Option<u64> {
        let area = &unit.stores.area;
        let due_ms = self.order.earliest_time(put_ms);
        let uncommitted = self.order.uncommitted.iter().take_while(|(at_ms, ..)| *at_ms <= due_ms);
        let mut arriving = uncommitted.map(|(_, address, _)| *address).chain(self.routed_holds(due_ms));
        let is_behind = self.ahead_of(to, due_ms, Id::from_u64(u64::MAX), area).next().is_some()
            || arriving.any(|ahead| self.must_follow(to, ahead, area));
        (is_behind && !has_expired(message, unit)).then_some(due_ms)
    }

    /// Iterates over the addresses of the scheduled messages that must enter before one with this time and id.
    fn ahead_of(&self, to: DeviceName, due_ms: u64, id: Id, area: &Area) -> impl Iterator<Item = DeviceName> {
        let is_earlier = area.scheduled_before(due_ms, id);
        let for_group = to.is_class().then(|| area.schedule().take_while(is_earlier));
        let for_device = (!to.is_class()).then(|| {
            area.scheduled_for_groups()
                .take_while(is_earlier)
                .chain(area.scheduled_for(to).take_while(is_earlier))
        });
        let earlier = for_group.into_iter().flatten().chain(for_device.into_iter().flatten());

        let mut previous = None;
        earlier.filter(|it| self.order.can_enter(it)).map(|it| it.address).filter(move |ahead| {
            previous.replace(*ahead) != Some(*ahead) && self.must_follow(to, *ahead, area)
        })
    }

    /// Returns whether a group's message may enter although an earlier one for some members cannot. Their copies are held instead.
    fn may_pass(&self, to: DeviceName, ahead: DeviceName, area: &Area) -> bool {
        let stalls = &self.order.stalls;
        let waits_for_group = || {
            !ahead.is_class()
                && stalls.iter().any(|(group, stall)| {
                    group.is_class() && stall.has_failed && self.must_follow(ahead, *group, area)
                })
        };
        self.sharding.is_none()
            && to.is_class()
            && to != ahead
            && (stalls.get(&ahead).is_some_and(|stall| stall.has_failed) || waits_for_group())
    }

    /// Returns whether a message to one address must wait for an earlier one to another.
    fn must_follow(&self, to: DeviceName, ahead: DeviceName, area: &Area) -> bool {
        if to == ahead || !to.is_class() && !ahead.is_class() {
            return to == ahead;
        }
        let has_member = |group: &DeviceName, device: &DeviceName| {
            area.group(group).is_some_and(|group| area.is_member(&group, device))
        };
        match self.order.stalls.get(&ahead) {
            // Only the members of a sharded gateway know who is in a group.
            _ if self.sharding.is_some() => true,
            _ if !to.is_class() => has_member(&ahead, &to),
            // The device may join the group before the copies are made, or while the message is current.
            _ if !ahead.is_class() => true,
            // Comparing two groups takes longer than a release.
            None => true,
            Some(_) => area
                .devices(None)
                .any(|device| has_member(&to, &device.name) && has_member(&ahead, &device.name)),
        }
    }
}

pub(super) fn has_expired(message: &DeviceMessage, unit: &Unit<'_>) -> bool {
    message.expiry_ms.is_some_and(|at_ms| at_ms <= unit.turn.now.wall_ms)
}

fn store_time(key: &[u8], time_ms: u64, turn: &mut Turn) {
    let value = Some(time_ms.to_be_bytes().to_vec().into());
    turn.batch.keyed(None, KeyedChange { key: key.to_vec(), value });
}
