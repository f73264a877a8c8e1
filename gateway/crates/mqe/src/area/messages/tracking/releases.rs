//! Plans the messages that are held or released, and applies a release to the versions and kept messages (devices.md#releases).

use bytes::Bytes;
use mq_wire::MsgId;
use store::{Id, UnitId};

use super::extras::{Kept, Selection};
use super::intake::{NewRecord, Staged};
use super::marks::{Caveat, Mark};
use super::options::{Options, is_wave_option};
use super::rank::was_put_after;
use super::record::{CopyRef, LAST_ID, Origin, Record};
use super::requests::reply_envelope;
use super::versions::{Head, Subject};
use super::{Checksum, Tracking};
use crate::area::common::{
    Audience, Deferral, DeviceNumber, Ending, NOT_BEFORE, Release, Rollout, TrackingError, Version, Wave,
};
use crate::area::messages::Messages;
use crate::area::messages::admission::Plan;
use crate::area::messages::transaction::Transaction;
use crate::{DeviceMessage, DeviceName, Now};

/// How far ahead a message can be scheduled.
const SCHEDULE_MS_MAX: u64 = 366 * 24 * 3_600_000;

/// How a new message is accepted.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Treatment {
    /// It is stored for its recipients.
    Ordinary,
    /// It is released at once, as the current message.
    Retained,
    /// It is held for its time or its waves.
    Held {
        /// Whether it has waves.
        has_waves: bool,
    },
}

impl Tracking {
    /// Returns the version that a group's original releases, with the members that it selects.
    pub(crate) fn selection(&self, original: Id) -> Option<(Version, Selection)> {
        let extras =
            if self.versions.is_empty() { None } else { self.records.get(original)?.extras.as_ref() }?;
        extras.version.zip(extras.selection)
    }

    pub(crate) fn mark(&self, version: Version, number: DeviceNumber) -> Mark {
        self.versions.mark(version, number)
    }

    /// Iterates over the versions whose rollouts continue.
    pub(crate) fn running_versions(&self) -> impl Iterator<Item = (MsgId, Version)> {
        self.versions.running()
    }

    /// Iterates over the versions whose rollouts have ended without a halt, and so may still be judged.
    pub(crate) fn ended_versions(&self) -> impl Iterator<Item = (MsgId, Version)> {
        let ended = self.versions.iter().filter(|(_, it)| it.is_rollout && !it.is_running && !it.is_halted);
        ended.map(|(version, head)| (head.msg_id, version))
    }

    pub(crate) fn is_abandoned(&self, version: Version) -> bool {
        self.versions.get(version).is_some_and(Head::is_abandoned)
    }

    /// Gives the record of a rollout's wave, or of a scheduled message, the place at which its message arrived.
    pub(super) fn set_held_as(&self, record: &mut Record) {
        let is_own = |id: &Id| {
            let held =
                self.records.get(*id).filter(|held| held.extras.as_ref().is_some_and(|it| it.is_held()));
            held.is_some_and(|held| held.put_at == record.put_at && held.copy_of().is_none())
        };
        if record.key.is_none() || record.wave().is_none() && !record.is_due_after(0) {
            return;
        }
        let held = self.kept.ids_for(record.msg_id, record.address).find(is_own).map(Id::as_u64);
        let heads = record.version().into_iter().flat_map(|it| [it, Version::of_arrival(record.msg_id)]);
        let announced = || heads.filter_map(|version| self.versions.get(version)?.held_as).next();
        record.extras.get_or_insert_default().held_as = held.or_else(announced);
    }

    /// Ends the deferral of a current or previous message, if the original whose copying has ended was its release to the deferred slots.
    /// Until then, a copy of the current message would overtake the earlier ones in those slots.
    pub(super) fn end_deferral(&mut self, original: Id) {
        let Some(record) = self.records.get(original).filter(|record| record.version().is_some()) else {
            return;
        };
        let is_released = |deferral: &Deferral| {
            deferral.last_epoch != Deferral::RELEASED
                && record.scope.as_ref().is_none_or(|scope| deferral.slots.without(scope).is_empty())
        };
        let is_deferred = |id: &Id| {
            self.records.get(*id).is_some_and(|current| {
                current.version() == record.version()
                    && current.kept().and_then(|kept| kept.deferral.as_deref()).is_some_and(is_released)
            })
        };
        if let Some(id) = self.kept.current.iter().chain(&self.kept.previous).copied().find(is_deferred) {
            self.records.change_extras(id, |extras| {
                if let Some(deferral) = extras.kept.as_mut().and_then(|kept| kept.deferral.as_mut()) {
                    deferral.last_epoch = Deferral::RELEASED;
                }
            });
            self.kept.unchecked.insert(id);
        }
    }

    /// Returns the record at whose id a device's copy of an original is ranked, unless that has been deleted. In slots that were
    /// moving, a current message has the place of its release to them, which came after their earlier messages.
    pub(super) fn ranking_record(&self, original: Id, device: &DeviceName) -> Option<Id> {
        let record = self.records.get(original)?;
        let deferral = record.kept().and_then(|kept| kept.deferral.as_deref());
        if !deferral.is_some_and(|it| it.last_epoch == Deferral::RELEASED && it.slots.covers(device)) {
            return Some(original);
        }

        let later = self.records.with_msg_id(record.msg_id, original).skip(1);
        let mut releases = later.filter(|(_, other)| other.wave() == record.wave()).map(|(id, _)| id);
        releases.find(|id| self.selection(*id).map(|(version, _)| version) == record.version())
    }
}

impl Messages {
    /// Decides how a new message is accepted, and checks the limits for keeping it.
    pub(crate) fn treatment(
        &self,
        now: Now,
        to: DeviceName,
        message: &DeviceMessage,
    ) -> Result<Treatment, TrackingError> {
        // Ordinary admission refuses invalid options, unless the message has expired.
        let Ok(options) = Options::read(message) else { return Ok(Treatment::Ordinary) };
        let has_waves = options.rollout.is_some() && to.is_class();
        let is_early = options.not_before_ms > Some(now.wall_ms);
        let is_retained = options.is_retained && to.is_class();
        if !(has_waves || is_early || is_retained)
            || message.expiry_ms.is_some_and(|at_ms| at_ms <= now.wall_ms)
        {
            return Ok(Treatment::Ordinary);
        }
        if !self.tracking.is_enabled() {
            return Err(TrackingError::StoreNotUpgraded);
        }
        let invalid = |expected| Err(TrackingError::InvalidValue { name: NOT_BEFORE, expected });
        if options.not_before_ms > Some(now.wall_ms + SCHEDULE_MS_MAX) {
            return invalid("at most 366 days ahead");
        }
        if message.expiry_ms.is_some_and(|at_ms| Some(at_ms) <= options.not_before_ms) {
            return invalid("before the message expires");
        }
        let is_held = has_waves || is_early;
        options.check_address(to)?;
        let record = kept_record(now, to, message, options, is_held);
        self.tracking.check_kept_limits(&record, self.settings.total_bytes_max)?;
        Ok(if is_held { Treatment::Held { has_waves } } else { Treatment::Retained })
    }

    /// Returns the groups that a message's waves name.
    pub(crate) fn wave_groups(&self, message: &DeviceMessage) -> Vec<DeviceName> {
        let rollout = Options::read(message).ok().and_then(|options| options.rollout);
        let waves = rollout.iter().flat_map(Rollout::waves);
        waves.filter_map(|wave| if let Wave::Group(group) = wave { Some(*group) } else { None }).collect()
    }

    /// Makes a planned message one that is held for `to`.
    pub(crate) fn plan_hold(
        &self,
        now: Now,
        (plan, trailer_bytes): (&mut Plan<'_>, u32),
        to: DeviceName,
        version: Version,
        due_ms: Option<u64>,
    ) {
        let options = Options::read(plan.message).unwrap_or_default();
        // A message that only waits behind another has not arrived yet, and has no summary if it never does.
        let has_arrived = plan.message.asks_to_be_held();
        let reply =
            if options.wants_summary && has_arrived { reply_envelope(plan.message) } else { Bytes::new() };
        let checksum = options.rollout.as_ref().and_then(|_| self.checksum_for_peers(plan.message, &options));
        let mut record = kept_record(now, to, plan.message, options, true);
        let extras = record.extras.get_or_insert_default();
        extras.checksum = checksum;
        let is_follower = extras.rollout.is_none() && plan.message.not_before_ms() <= Some(now.wall_ms);
        extras.not_before_ms = due_ms.or(extras.not_before_ms);
        extras.version = extras.rollout.is_some().then_some(version);
        if let Some(kept) = &mut extras.kept {
            kept.trailer_bytes = trailer_bytes;
            kept.is_follower = is_follower;
        }
        plan.expiry_ms = 0;
        plan.record = Some(Box::new(NewRecord {
            source: Some(plan.message.origin_qmgr),
            ..NewRecord::new(record, reply)
        }));
    }

    /// Returns the record of a release, or of an ordinary message to a group.
    pub(crate) fn release_record(
        &self,
        now: Now,
        (to, message): (DeviceName, &DeviceMessage),
        release: Option<(&Release, Selection)>,
    ) -> Box<NewRecord> {
        let options = Options::read(message).unwrap_or_default();
        let is_summarized =
            options.wants_summary && release.is_some_and(|(release, _)| release.is_summarized);
        let reply = if is_summarized { reply_envelope(message) } else { Bytes::new() };
        let is_retained = options.is_retained;
        let checksum = release.and_then(|_| self.checksum_for_peers(message, &options));
        let mut record = Record::new(to, message, options, Origin::Local, now.wall_ms);
        if let Some((release, selection)) = release {
            let extras = record.extras.get_or_insert_default();
            extras.version = Some(release.version);
            extras.wave = release.wave;
            extras.selection = Some(selection);
            extras.is_retained = is_retained;
            extras.counts_as_put =
                release.counts_as_put.or(extras.counts_as_put).filter(|it| *it != record.put_at);
            extras.unreleased = release.unreleased;
            extras.checksum = checksum;
            // The member keeps it only for devices that may come later.
            extras.is_summarized = self.tracking.is_sharded
                && release.is_retained
                && release.wave.is_none()
                && !release.is_summarized;
            let deferral = release.deferral.map(Box::new);
            extras.kept = release.is_retained.then(|| Kept { deferral, ..kept(message, true) });
        }
        self.tracking.set_held_as(&mut record);
        self.note_claims(&mut record, message, false);
        let source = record.wave().is_none().then_some(message.origin_qmgr);
        Box::new(NewRecord { source, ..NewRecord::new(record, reply) })
    }

    /// Returns the checksum of a version, if it has a key. A sharded gateway has no peers.
    pub(super) fn checksum_for_peers(&self, message: &DeviceMessage, options: &Options) -> Option<Checksum> {
        (options.key.is_some() && !self.tracking.is_sharded).then(|| Checksum::of(message))
    }

    pub(crate) fn stage_release(&mut self, record: Box<NewRecord>, release: Option<Release>, unit: UnitId) {
        self.tracking
            .stage(Staged::Release { record: Box::new(record.record), release: release.map(Box::new) }, unit);
    }

    /// Applies what a release or an ordinary group message does besides making copies.
    pub(super) fn apply_release(&mut self, record: &Record, release: Option<&Release>, tx: &mut Transaction) {
        if let Some(&Release {
            version,
            audience,
            wave,
            is_running,
            is_halted,
            is_blameless,
            replaces_current,
            ..
        }) = release
        {
            let held_as = if version == Version::of_arrival(record.msg_id) {
                Some(self.tracking.records.last_id().as_u64())
            } else {
                record.extras.as_ref().and_then(|extras| extras.held_as)
            };
            self.tracking.versions.update(version, record.msg_id, self.now.wall_ms, |head| {
                head.held_as = held_as;
                head.has_completed |= wave.is_some() && replaces_current;
                head.is_rollout |= wave.is_some();
                head.is_running = is_running;
                head.is_halted = is_halted;
                head.is_blameless |= is_blameless;
                head.is_retained |= record.extras.as_ref().is_some_and(|extras| extras.is_retained);
                head.sender = Some(*record.user.as_bytes());
                head.subject = head.subject.or(Subject::of(record));
                head.checksum = head.checksum.or(record.checksum());
            });
            let is_final = |head: Head| head.is_abandoned() || head.has_completed && !head.is_retained;
            let may_be_missed = || {
                self.tracking.is_owed_to_any(version)
                    || self.tracking.versions.devices_with(version, Caveat::PassedOver).next().is_some()
            };
            if self.tracking.versions.get(version).is_some_and(is_final) && may_be_missed() {
                self.tracking.versions.supersede(version, record, self.now.wall_ms);
            }
            // A retry makes none of the copies that are owed.
            if audience == Audience::Failed {
                self.tracking.begin_retry(version);
            } else {
                self.tracking.requested.remove(&version);
            }
            if is_halted {
                self.tracking.halting.insert(version, CopyRef::MIN);
                self.restore_previous(version, tx);
                self.tracking.repeat_uncovered(record.msg_id);
            }
            self.tracking.requests.on_record_changed(record.msg_id);
        }
        // The release to moving slots comes again, also after the version has been rolled back.
        let head = release.and_then(|release| self.tracking.versions.get(release.version));
        if record.key.is_none() || !self.tracking.has_kept() || head.is_some_and(|head| head.is_recalled) {
            return;
        }
        let replaces_current = release.is_none_or(|release| release.replaces_current);
        let replaces_rollouts = replaces_current || release.is_some_and(|release| release.is_running);
        let Tracking { kept, records, .. } = &self.tracking;
        let keeps_previous = release.is_some_and(|release| release.keeps_previous);
        let previous = kept.previous.iter().filter(|_| !keeps_previous);
        let current = kept.current.iter().chain(previous).filter(|_| replaces_current);
        let is_replaced = |id: &Id| {
            let Some(old) = records.get(*id).filter(|old| old.has_subject_of(record)) else { return false };
            let is_unstarted = self.tracking.rollout(*id).is_some_and(|rollout| rollout.released() == 0);
            let not_before_ms = old.extras.as_ref().and_then(|extras| extras.not_before_ms);
            let is_later = is_unstarted && not_before_ms > Some(self.now.wall_ms)
                || was_put_after((*id, old), (LAST_ID, record));
            old.version() != record.version() && !is_later
        };
        // A completed rollout is judged for as long as devices can get it.
        let can_end = |id: &&Id| {
            let stays_in_use = keeps_previous
                && self.tracking.head_with_id(**id).is_some_and(|it| it.is_current || it.is_previous);
            replaces_current && !stays_in_use || self.tracking.rollout(**id).is_some_and(|it| !it.has_ended())
        };
        let rollouts = kept.rollouts.iter().filter(|_| replaces_rollouts).filter(can_end);
        for id in Vec::from_iter(current.chain(rollouts).copied().filter(is_replaced)) {
            if self.tracking.is_current(id) && keeps_previous {
                self.keep_as_previous(id, tx);
            } else {
                self.tracking.pass_on_absences(id, record);
                self.withdraw_kept(id, Ending::Replaced, tx);
            }
        }
    }

    /// Makes a new record's message the current one, unless its version has been before or a newer one is.
    pub(super) fn make_current(&mut self, record: &mut Record) {
        let Some(version) = record.version().filter(|_| record.kept().is_some()) else { return };
        let Tracking { kept: index, records, versions, put_times, is_sharded, .. } = &mut self.tracking;
        let mut current = index.current.iter().filter_map(|id| records.get(*id));
        // A later message that is not retained has left nothing current, unless it is a peer's.
        let has_ended_it = |other: &&Record| {
            other.has_subject_of(record)
                && (other.origin == Origin::Local || *is_sharded)
                && other.version().is_none()
                && other.kept().is_none()
                && other.put_time().compare(record.put_time()).is_gt()
        };
        let to_groups = put_times.has_later_than(record).then_some(&records.to_groups).into_iter().flatten();
        let other = current
            .find(|other| other.has_subject_of(record))
            .or_else(|| to_groups.filter_map(|id| records.get(*id)).find(has_ended_it));
        // The release to moving slots comes again, after later messages.
        let is_new = versions.get(version).is_none_or(|head| !head.was_current);
        if other.is_none() && is_new {
            return versions.update(version, record.msg_id, self.now.wall_ms, |head| {
                head.is_current = true;
                head.was_current = true;
            });
        }
        if let Some(other) =
            other.filter(|it| is_new && it.version() != Some(version) && record.has_known_arrival())
        {
            let by = other.msg_id;
            self.tracking.note_outranked(record.msg_id, by);
        }
        record.extras.iter_mut().for_each(|extras| extras.kept = None);
    }

    /// Returns the message that a wave copies, which lacks the properties that steer the rollout. The original keeps them, so
    /// that its dead letter cannot reach the whole group at once.
    pub(crate) fn without_waves(&self, original: Id, message: &DeviceMessage) -> Option<DeviceMessage> {
        self.tracking.records.get(original)?.wave()?;
        let mut properties = message.flat_properties();
        properties.retain(|(name, _)| !is_wave_option(name));
        let mut message = message.clone();
        message.set_flat_properties(&properties).ok()?;
        Options::read(&message).is_ok().then_some(message)
    }
}

impl DeviceMessage {
    /// Returns whether the message has a valid time before which it is not sent.
    #[doc(hidden)]
    pub fn is_scheduled(&self) -> bool {
        self.not_before_ms().is_some()
    }

    /// Returns that time.
    #[doc(hidden)]
    pub fn not_before_ms(&self) -> Option<u64> {
        Options::read(self).ok()?.not_before_ms
    }

    /// Returns whether the message has such a time, or waves.
    #[doc(hidden)]
    pub fn asks_to_be_held(&self) -> bool {
        Options::read(self).is_ok_and(|options| options.not_before_ms.is_some() || options.rollout.is_some())
    }

    /// Returns the latest time at which the message may count as put, by its descriptor and its schedule.
    #[doc(hidden)]
    pub fn counts_as_put_ms(&self) -> Option<u64> {
        let time = self.descriptor.put_time.text();
        let (seconds, hundredths) = time.split_at_checked(6)?;
        let put: jiff::Timestamp =
            format!("{}T{seconds}.{hundredths}9Z", self.descriptor.put_date.text()).parse().ok()?;
        u64::try_from(put.as_millisecond()).ok().max(self.not_before_ms())
    }
}

fn kept(message: &DeviceMessage, is_current: bool) -> Kept {
    let bytes = (message.envelope().len() + message.payload.len()) as u64;
    Kept { is_current, bytes, expiry_ms: message.expiry_ms, ..Kept::default() }
}

fn kept_record(
    now: Now,
    to: DeviceName,
    message: &DeviceMessage,
    mut options: Options,
    is_held: bool,
) -> Record {
    let rollout = options.rollout.take().filter(|_| to.is_class());
    let mut record =
        Record { is_copying: false, ..Record::new(to, message, options, Origin::Local, now.wall_ms) };
    let extras = record.extras.get_or_insert_default();
    extras.rollout = rollout;
    extras.kept = Some(kept(message, !is_held));
    record
}
