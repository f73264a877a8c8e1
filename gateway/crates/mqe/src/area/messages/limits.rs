//! Enforces the per-device, per-class and gateway-wide limits.
//!
//! Old messages are displaced when the unit with the new ones commits, not when they are offered. A batch
//! that is backed out therefore loses no messages.

use store::{Batch, SHARED_BYTES_MIN};

use super::Messages;
use super::admission::{Plan, Route};
use super::counters::Counter;
use super::finish::Taken;
use super::outcome::Outcome;
use super::queue::{Entry, SubQueue};
use super::totals::{Category, Usage};
use super::tracking::Freed;
use super::transaction::Transaction;
use crate::Now;
use crate::area::common::{DeviceNumber, EnqueueError, NoticeKind, Notices, QueueFullPolicy};
use crate::area::registry::{Recipient, Registry, Role};

/// The maximum number of messages removed in one step to free capacity.
const STEP_MAX: usize = 1_000;
/// The high and low water marks, as a percentage of a limit. They match MQ's defaults for QDEPTHHI and
/// QDEPTHLO.
const HIGH_PERCENT: u64 = 80;
const LOW_PERCENT: u64 = 20;

/// The limits on the messages of all devices together.
#[derive(Debug, Clone, Copy)]
#[doc(hidden)]
#[non_exhaustive]
pub struct TotalLimits {
    messages_max: u64,
    bytes_max: u64,
}

impl TotalLimits {
    /// Fails if even an empty store would refuse messages that need this much.
    pub fn check(self, needed: Usage) -> Result<(), EnqueueError> {
        if needed.bytes > self.bytes_max {
            return Err(EnqueueError::NeverFits { unit: "bytes", needed: needed.bytes, max: self.bytes_max });
        }
        if needed.messages > self.messages_max {
            return Err(EnqueueError::NeverFits {
                unit: "messages",
                needed: needed.messages,
                max: self.messages_max,
            });
        }
        Ok(())
    }
}

/// How a message fits into the limits.
#[derive(Debug, Default)]
pub(super) struct Room {
    freed: Freed,
    /// Whether the recipient's expired messages must end first.
    needs_expiry: bool,
    /// The limit that only the displacement of other messages will restore.
    exceeded: Option<EnqueueError>,
    /// Whether the message is stored outside the limits of its device and class.
    pub(super) is_exempt: bool,
}

impl Messages {
    pub(crate) fn total_limits(&self) -> TotalLimits {
        TotalLimits {
            messages_max: self.settings.total_messages_max,
            bytes_max: self.settings.total_bytes_max,
        }
    }

    /// Returns whether the devices use so much of the gateway-wide limit that the longest message may not fit.
    pub(super) fn is_near_total_limit(&self) -> bool {
        self.totals.used_bytes().saturating_add(self.longest_payload().into()) > self.settings.total_bytes_max
    }

    /// Checks the limits that apply to a message. Returns `None` if those of its recipient do not.
    pub(super) fn find_room(
        &self,
        now: Now,
        registry: &Registry,
        to: &Recipient,
        plan: &Plan<'_>,
    ) -> Result<Option<Room>, EnqueueError> {
        // A scheduled message that follows its device is stored already.
        if to.is_held()
            && matches!(plan.route, Route::New { .. })
            && plan.message.not_before_ms() > Some(now.wall_ms)
        {
            return Ok(None);
        }
        if matches!(plan.route, Route::Copy { original, .. } if self.is_copied_as_spare(to, original)) {
            return Ok(None);
        }
        // If a disabled device refused the messages that move with it, the move could never finish and the device could not
        // be enabled.
        if plan.route != Route::Moved
            && !plan.route.is_overflow()
            && !plan.is_further()
            && !to.access_state().access.takes_messages()
        {
            return Err(EnqueueError::Disabled { device: to.name });
        }
        let policy = to.policy(&self.settings.classes);
        let mut bytes = plan.length();
        match plan.route {
            // It may exceed the limits, unless it would displace another message.
            Route::Merged if policy.when_full == QueueFullPolicy::DropOldest && !to.is_parked() => {
                return self.device_limit_error(to, bytes, Usage::default()).map_or(Ok(None), Err);
            }
            Route::Merged => return Ok(None),
            // An abandoned move must end, and these messages were here before.
            Route::Moved if to.role() == Role::Regaining => return Ok(None),
            // The peer has accepted the message. If it exceeds a limit on its own, waiting would not help.
            Route::Moved | Route::Forwarded if bytes > self.lowest_byte_limit(to) => bytes = 0,
            _ => {}
        }
        if to.is_parked() {
            self.check_park_limits(bytes)?;
        }
        // A device's limits do not apply while it is being moved (exactly-once.md#moving-a-device).
        let is_moving = to.is_held() && to.role() != Role::Away;
        let room = if is_moving { None } else { Some(self.find_own_room(now, registry, to, plan, bytes)?) };
        let mut excluded = room.as_ref().map_or_else(Usage::default, |room| room.freed.total);
        if passes_transit(to, plan) {
            excluded = excluded.plus(self.totals.all_in_transit());
        }
        if passes_transit(to, plan) || matches!(plan.route, Route::Copy { .. }) {
            // The originals could otherwise use up the capacity that their own copies need.
            excluded = excluded.plus(self.totals.of(Category::Groups));
        }
        // The messages that wait for an early copy may be the ones that fill the gateway.
        if matches!(plan.route, Route::Copy { is_early: true, .. }) || self.may_exceed_total(plan) {
            return Ok(room);
        }
        self.check_total_limits(bytes, plan.shared_bytes(), excluded)
            .or_else(|_| self.check_beside_overflow(plan, bytes, excluded))?;
        Ok(room)
    }

    /// Makes the copies of a due group message overflow, if this member has no room for it.
    pub(crate) fn overflow_if_full(&self, plan: &mut Plan<'_>) {
        let bytes = plan.length();
        let body = plan.message.payload.len();
        if self.is_sharded()
            && plan.message.is_scheduled()
            && self.check_beside_overflow(plan, bytes, Usage::default()).is_err()
            && self.tracking.overflow(|_| true).bytes + bytes <= self.settings.total_bytes_max
            && let Some(record) = &mut plan.record
        {
            record.set_shared_overflow(if body >= SHARED_BYTES_MIN { body as u32 } else { 0 });
        }
    }

    /// Makes the room that [`Self::find_room`] has found.
    pub(super) fn make_room(
        &mut self,
        now: Now,
        to: &Recipient,
        (room, plan): (Room, &Plan<'_>),
        tx: &mut Transaction,
        notices: &mut Notices,
    ) {
        if room.needs_expiry {
            self.expire_messages(to, STEP_MAX, now, tx);
        }
        let is_added = room.freed.device.messages == 0 && !room.is_exempt;
        if is_added || room.needs_expiry || room.exceeded.is_some() {
            self.report_queue_level(to, plan.length(), room.exceeded.as_ref(), notices);
        }
        // A copy replaces older ones at once.
        if let Some(unit) = plan.unit
            && plan.record.is_some()
        {
            let exempt =
                if room.is_exempt { Usage::of_message(plan.length() as u32) } else { Usage::default() };
            self.tracking.credit(to, &room.freed, exempt, unit);
        }
    }

    /// Counts a refusal by a recipient's limits, and starts the work that may lift it.
    pub(crate) fn on_refused(
        &mut self,
        now: Now,
        to: &Recipient,
        error: &EnqueueError,
        tx: &mut Transaction,
        notices: &mut Notices,
    ) {
        match error {
            EnqueueError::Disabled { .. } => {
                self.count_refusal(Some(to.number), Counter::RefusedDisabled, tx);
            }
            EnqueueError::NotInMemory { .. } => self.offloaded.request_load(to.number),
            EnqueueError::Full { .. } | EnqueueError::ClassFull { .. } => {
                if self.may_expire_for_room(to, now) {
                    self.expire_messages(to, STEP_MAX, now, tx);
                }
                self.report_queue_level(to, 0, Some(error), notices);
                self.count_refusal(Some(to.number), Counter::RefusedFull, tx);
            }
            _ => {}
        }
    }

    /// Displaces messages until a device with the drop-oldest policy is within its limits. Messages that were
    /// sent before are kept, and so are exempt ones, which would free no space.
    pub(crate) fn displace(&mut self, to: &Recipient, batch: &mut Batch) {
        if !self.displaces(to) {
            return;
        }
        let number = to.number;
        let policy = to.policy(&self.settings.classes);
        // An obsolete message in doubt must not displace the one that replaces it.
        let in_doubt = self.mailboxes[number].in_doubt().map(|doubt| doubt.entry);
        let obsolete = in_doubt
            .filter(|entry| self.is_obsolete(to, entry.id) && !self.tracking.is_exempt(number, entry.id));
        let excluded = Usage::of_entries(self.uncommitted_of(number).chain(obsolete))
            .plus(self.tracking.overflow_of(number))
            .plus(self.tracking.exempt_of(number));
        let mut tx = Transaction::default();
        let mut exempt = Vec::new();
        for examined in 0.. {
            // The exempt messages are out of the queue until the end, but still in its size.
            let set_aside = Usage { messages: exempt.len() as u64, ..Usage::default() };
            let usage = self.usage_in_queue(number).plus(set_aside).minus(excluded);
            if usage.messages <= policy.messages_max.into() && usage.bytes <= policy.bytes_max {
                break;
            }
            if self.offloaded.contains(number) {
                // Displacement continues once the entries are loaded.
                self.offloaded.request_load(number);
                break;
            }
            if examined == STEP_MAX + exempt.len() {
                self.chores.displacing.insert(number);
                break;
            }
            let Some(entry) = self.change_ranked(number, SubQueue::pop_lowest_priority) else { break };
            if self.tracking.is_exempt(number, entry.id) {
                exempt.push(entry);
            } else {
                self.finish(Taken::new(to, entry), Outcome::Displaced, &mut tx);
            }
        }
        for entry in exempt {
            self.enqueue(number, entry);
        }
        self.commit(tx, batch);
    }

    /// Continues a displacement that did not finish in one step.
    pub(crate) fn continue_displacing(&mut self, registry: &Registry, batch: &mut Batch) {
        if let Some(number) = self.chores.displacing.pop_first() {
            self.displace(&registry[number], batch);
        }
    }

    /// Checks the limits of a recipient and its class for a message of `bytes` bytes.
    fn find_own_room(
        &self,
        now: Now,
        registry: &Registry,
        to: &Recipient,
        plan: &Plan<'_>,
        bytes: u64,
    ) -> Result<Room, EnqueueError> {
        let in_transit = if passes_transit(to, plan) {
            self.totals.in_transit(Category::of(to))
        } else {
            Usage::default()
        };
        let is_in_class = |number| registry.get(number).is_some_and(|other| other.class() == to.class());
        let class_error = |freed: &Freed| {
            let excluded = freed.class.plus(in_transit);
            self.class_limit_error(to, bytes, excluded)?;
            self.class_limit_error(to, bytes, excluded.plus(self.tracking.overflow(is_in_class)))
        };
        let limit_error =
            |freed: &Freed| self.device_limit_error(to, bytes, freed.device).or_else(|| class_error(freed));
        let mut room = Room { freed: self.freed(to, plan, &[]), ..Room::default() };
        room.exceeded = limit_error(&room.freed);
        let bytes_max = to.policy(&self.settings.classes).bytes_max;
        if (plan.is_further() || room.freed.replaces_exempt) && bytes <= bytes_max {
            room.is_exempt = room.exceeded.take().is_some() || plan.is_further();
            return Ok(room);
        }
        room.needs_expiry = room.exceeded.is_some() && self.may_expire_for_room(to, now);
        if room.needs_expiry {
            let expired = Vec::from_iter(self.mailboxes[to.number].queue.expired(now.wall_ms).take(STEP_MAX));
            room.freed = self.freed(to, plan, &expired);
            room.exceeded = limit_error(&room.freed);
        }
        let mut displaces = self.displaces(to) && bytes <= bytes_max;
        if displaces && room.exceeded.is_some() && self.must_survive(to, plan, &room.freed) {
            displaces = self.survives_displacement(to, plan, &room.freed)?;
        }

        let refusal = if plan.route.is_overflow() {
            None
        } else if displaces {
            class_error(&room.freed)
        } else {
            room.exceeded.clone()
        };
        let has_expired_offloaded = room.needs_expiry && self.offloaded.has_expired(to.number, now.wall_ms);
        match refusal {
            None => Ok(room),
            // The entries that are being loaded may include expired messages, which would free capacity.
            Some(_) if has_expired_offloaded || self.offloaded.is_load_pending(to.number) => {
                Err(EnqueueError::NotInMemory { device: to.name })
            }
            Some(refusal) => Err(refusal),
        }
    }

    /// Returns whether a message must be refused if it would displace itself. The device would otherwise get neither it nor
    /// an older version, and a retry would lose its dead letter.
    fn must_survive(&self, to: &Recipient, plan: &Plan<'_>, freed: &Freed) -> bool {
        match plan.route {
            Route::New { is_retry: true, .. } => !plan.is_outdated(),
            Route::New { .. } | Route::Copy { .. } if self.supersedes_undelivered(to, plan) => true,
            _ => !freed.replaced.is_empty(),
        }
    }

    /// Returns whether a message fits beside those that it cannot displace: the ones with a higher priority, the ones that
    /// were put after it, and the ones that were sent.
    fn survives_displacement(
        &self,
        to: &Recipient,
        plan: &Plan<'_>,
        freed: &Freed,
    ) -> Result<bool, EnqueueError> {
        let policy = to.policy(&self.settings.classes);
        let priority = policy.priority_of(plan.message.priority());
        let rank = plan.rank();
        if self.offloaded.may_outrank(to.number, priority, rank) {
            return Err(EnqueueError::NotInMemory { device: to.name });
        }
        let mailbox = &self.mailboxes[to.number];
        let stays = |entry: &Entry| {
            ((entry.priority, self.rank(entry.id)) > (priority, rank) || entry.deliveries() > 0)
                && freed.replaced.iter().all(|(id, _)| *id != entry.id)
                && !self.tracking.is_exempt(to.number, entry.id)
        };
        let superseded = self.superseded_ids(to, plan);
        let in_doubt = mailbox.in_doubt().map(|doubt| doubt.entry);
        let in_doubt =
            in_doubt.filter(|entry| !superseded.contains(&entry.id) && !self.is_obsolete(to, entry.id));
        let kept = Usage::of_entries(
            mailbox.queue.iter().chain(self.uncommitted_of(to.number)).chain(in_doubt).filter(stays),
        );
        Ok(kept.messages < policy.messages_max.into() && kept.bytes + plan.length() <= policy.bytes_max)
    }

    fn displaces(&self, to: &Recipient) -> bool {
        to.is_device()
            && !to.is_held()
            && to.policy(&self.settings.classes).when_full == QueueFullPolicy::DropOldest
    }

    /// Returns whether expired messages may make room. Without the check of the schedule, every message for a full device
    /// would scan its whole queue.
    fn may_expire_for_room(&self, to: &Recipient, now: Now) -> bool {
        to.policy(&self.settings.classes).when_full != QueueFullPolicy::Reject
            && !to.is_held()
            && u64::from(self.mailboxes[to.number].sweep_due_s) <= now.wall_ms.div_ceil(1_000)
    }

    /// Returns the usage that a recipient's own limits apply to.
    fn limited_usage(&self, number: DeviceNumber) -> Usage {
        self.usage_in_queue(number).minus(self.tracking.exempt_of(number))
    }

    /// Returns the usage of a recipient's messages that are not being purged.
    fn usage_in_queue(&self, number: DeviceNumber) -> Usage {
        let mailbox = &self.mailboxes[number];
        let messages = mailbox.message_count() + self.offloaded.waiting_count(number);
        Usage { devices: 0, messages: messages as u64, bytes: mailbox.bytes }
    }

    /// Returns the lowest of the byte limits of a device, its class and the gateway.
    fn lowest_byte_limit(&self, to: &Recipient) -> u64 {
        let classes = &self.settings.classes;
        let of_class = to.class().map_or(u64::MAX, |at| classes.named[at].total_bytes_max);
        to.policy(classes).bytes_max.min(of_class).min(self.settings.total_bytes_max)
    }

    fn device_limit_error(&self, to: &Recipient, bytes: u64, freed: Usage) -> Option<EnqueueError> {
        let policy = to.policy(&self.settings.classes);
        let usage = self.limited_usage(to.number);
        let kept = usage.minus(freed);
        let is_full = kept.messages >= policy.messages_max.into() || kept.bytes + bytes > policy.bytes_max;
        is_full.then_some(EnqueueError::Full {
            device: to.name,
            messages: usage.messages as usize,
            bytes: usage.bytes,
        })
    }

    fn class_limit_error(&self, to: &Recipient, bytes: u64, freed: Usage) -> Option<EnqueueError> {
        let class = &self.settings.classes.named[to.class()?];
        let usage = self.totals.of(Category::of(to)).minus(self.tracking.exempt_in_class(to.class()));
        let kept = usage.minus(freed);
        let is_full = kept.messages >= class.total_messages_max || kept.bytes + bytes > class.total_bytes_max;
        is_full.then(|| EnqueueError::ClassFull {
            class: class.name.clone(),
            messages: usage.messages,
            bytes: usage.bytes,
        })
    }

    /// Checks the gateway-wide limits for a message that shares `shared_bytes` with one that is stored, not counting the
    /// usage in `excluded`.
    fn check_total_limits(&self, bytes: u64, shared_bytes: u64, excluded: Usage) -> Result<(), EnqueueError> {
        self.total_limits().check(Usage { messages: 1, bytes, ..Usage::default() })?;
        let in_full = self.totals.bytes().saturating_sub(excluded.bytes) + bytes;
        let stored =
            self.totals.stored_bytes().saturating_sub(excluded.bytes).saturating_add(bytes - shared_bytes);
        if in_full.min(stored) > self.settings.total_bytes_max {
            return Err(EnqueueError::AllFull { bytes: self.totals.used_bytes() });
        }
        let messages = self.totals.all().messages;
        if messages.saturating_sub(excluded.messages) >= self.settings.total_messages_max {
            return Err(EnqueueError::TooMany { messages });
        }
        Ok(())
    }

    /// Like [`Self::check_total_limits`], with the overflow in a total of the same size.
    fn check_beside_overflow(
        &self,
        plan: &Plan<'_>,
        bytes: u64,
        excluded: Usage,
    ) -> Result<(), EnqueueError> {
        let mut overflow = self.tracking.overflow(|_| true);
        let is_overflow = match plan.route {
            Route::Copy { original, .. } => self.tracking.has_overflowing_copies(original),
            route => route.is_overflow(),
        };
        if is_overflow && overflow.bytes + bytes - plan.shared_bytes() <= self.settings.total_bytes_max {
            return Ok(());
        }
        overflow.bytes = overflow.bytes.min(self.settings.total_bytes_max);
        self.check_total_limits(bytes, plan.shared_bytes(), excluded.plus(overflow))
    }

    /// Issues a notice if a queue has crossed a water mark since its last one.
    fn report_queue_level(
        &mut self,
        to: &Recipient,
        added_bytes: u64,
        full: Option<&EnqueueError>,
        notices: &mut Notices,
    ) {
        let policy = to.policy(&self.settings.classes);
        let percent = |usage: Usage| {
            let message_percent = usage.messages * 100 / u64::from(policy.messages_max.max(1));
            message_percent.max(usage.bytes.saturating_mul(100) / policy.bytes_max.max(1))
        };
        let usage = self.limited_usage(to.number);
        let after = percent(usage.plus(Usage { devices: 0, messages: 1, bytes: added_bytes }));
        let (kind, text) = match (self.limit_notices.get(&to.number), full) {
            (None | Some(NoticeKind::QueueHigh), Some(full)) => (NoticeKind::QueueFull, full.to_string()),
            (None, None) if after >= HIGH_PERCENT => {
                (NoticeKind::QueueHigh, format!("it has reached {after} % of its limit"))
            }
            (Some(_), None) if percent(usage) <= LOW_PERCENT => {
                (NoticeKind::QueueLow, "it has free capacity again".to_owned())
            }
            _ => return,
        };
        match kind {
            NoticeKind::QueueLow => self.limit_notices.remove(&to.number),
            _ => self.limit_notices.insert(to.number, kind),
        };
        notices.push(to.name, kind, text);
    }
}

/// Returns whether a message is checked without those of moving and moved devices. They drain only once a peer's batch is
/// accepted, so a batch that waited for them could wait for ever. One that is only passed on has no such exemption.
fn passes_transit(to: &Recipient, plan: &Plan<'_>) -> bool {
    plan.route == Route::Moved || plan.route == Route::Forwarded && !to.is_held()
}
