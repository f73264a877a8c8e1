//! Releases held messages when their time or their next wave is due (devices.md#releases).
//!
//! A held message is read outside the core. What was due is therefore checked again when it returns.

pub(super) mod rollouts;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::{MsgId, Reason};
use mqe::area::{EnqueueError, Intake, KeptMessage, RolloutStep};
use mqe::{DeviceMessage, DeviceName};
use store::{Id, ShareableRecord, StoreError};

use self::rollouts::{Reviews, report_pause};
use crate::core::bodies::{MemoryPermit, read_shareable};
use crate::core::jobs::Jobs;
use crate::core::placement::Placement;
use crate::core::placement::sharding::{MemberName, Sender, empty_message, take_trailer};
use crate::core::presence::Presence;
use crate::core::storage::Storage;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::DeadLetter;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// The interval between checks, while a rollout is in progress or a scheduled message is nearly due.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The core wakes at least this often anyway.
const WAKE_INTERVAL_MS: u64 = 1_100;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of messages that one job reads, and the size at which it takes no more.
const JOB_MESSAGES_MAX: usize = 256;
const JOB_BYTES_MAX: u64 = 1 << 20;

/// The messages that a job has read, with the memory permit for them.
#[derive(Debug)]
pub(crate) struct DueMessages {
    read: Vec<(Id, Work, Result<ShareableRecord, StoreError>)>,
    _permit: Option<MemoryPermit>,
}

#[derive(Debug)]
pub(super) struct Releases {
    jobs: Arc<Jobs<DueMessages>>,
    is_reading: bool,
    next_check: Option<Instant>,
    /// Whether the core must wake for the next check.
    is_active: bool,
    /// The messages that have failed for a reason of their own, with the time of their next attempt.
    delayed: BTreeMap<Id, Instant>,
    /// The devices and groups whose next scheduled message has no room yet, with the time of its next attempt.
    without_room: BTreeMap<DeviceName, Instant>,
    /// The last message that could not be released, and why.
    refusal: Option<(Id, MsgId, Reason)>,
    reviews: Reviews,
}

/// The action that is due for a kept message.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Work {
    /// Its scheduled time has come.
    Send,
    Rollout(RolloutStep),
    /// A member lacks this current message.
    Supply(MemberName),
}

/// Why a release must be tried again.
enum Obstacle {
    /// It would stop the next message too.
    General(Reason),
    /// A message to another address may have room. Those to the same one must stay behind it.
    Address(Reason),
    Own(Reason),
}

/// A kept message, with its original if it is scheduled and the exits have changed it.
type Content = (DeviceMessage, Option<DeviceMessage>);

impl From<EnqueueError> for Obstacle {
    fn from(error: EnqueueError) -> Self {
        Self::General(error.reason())
    }
}

impl Releases {
    pub(super) fn new(jobs: Arc<Jobs<DueMessages>>) -> Self {
        Self {
            jobs,
            is_reading: false,
            next_check: None,
            is_active: false,
            delayed: BTreeMap::new(),
            without_room: BTreeMap::new(),
            refusal: None,
            reviews: Reviews::default(),
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.next_check.filter(|_| self.is_active && !self.is_reading)
    }

    /// Judges the rollouts, and starts a job that reads the messages whose release is due.
    pub(super) fn step_releases(
        &mut self,
        placement: &mut Placement,
        presence: &mut Presence,
        storage: &Storage,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let now = turn.now.instant;
        if !stores.area.has_kept() && placement.member_to_supply().is_none() {
            self.is_active = false;
            return;
        }
        if self.is_reading || self.next_check.is_some_and(|at| at > now) {
            return;
        }

        self.next_check = Some(now + CHECK_INTERVAL);
        self.is_active = false;
        if placement.is_leaving() {
            stores.area.forget_current(&mut turn.batch);
        }
        if !placement.holds_messages() || !turn.is_serving {
            return;
        }

        self.delayed.retain(|_, due| *due > now);
        self.without_room.retain(|_, due| *due > now);
        self.review_rollouts(placement, stores, turn);
        placement.finish_supply(presence, stores, turn);
        let due = self.due_work(placement, stores, turn);
        let soon = mqe::Now { wall_ms: turn.now.wall_ms + WAKE_INTERVAL_MS, ..turn.mqe_now() };
        self.is_active = !due.is_empty()
            || stores.area.rollouts().any(|(id, rollout)| {
                rollout.deadline_ms().is_some() || stores.area.rollout_step(soon, id).is_some()
            })
            || placement.member_to_supply().is_some()
            || stores.area.scheduled().next().is_some_and(|(at_ms, _)| at_ms < soon.wall_ms);

        // A relocated message is readable only after its batch is submitted.
        if !due.is_empty() && !turn.has_relocations {
            self.read_kept(due, storage, turn);
        }
    }

    pub(super) fn release_problem(&self, stores: &Stores) -> Option<String> {
        let (_, msg_id, reason) = self.refusal.filter(|(id, ..)| stores.area.is_kept(*id))?;
        Some(format!("message {msg_id} is due, but its release or report fails with {reason}"))
    }

    fn due_work(&self, placement: &Placement, stores: &Stores, turn: &Turn) -> Vec<(KeptMessage, Work)> {
        let scheduled = stores.area.scheduled().take_while(|(at_ms, _)| *at_ms <= turn.now.wall_ms);
        let steps = stores
            .area
            .rollouts()
            .filter_map(|(id, _)| Some((id, Work::Rollout(stores.area.rollout_step(turn.mqe_now(), id)?))));
        let supplies = placement.next_supply(stores).map(|(member, id)| (id, Work::Supply(member)));
        let all =
            steps.chain(supplies).chain(scheduled.map(|(_, id)| (id, Work::Send)).take(4 * JOB_MESSAGES_MAX));
        let all = all.filter(|(id, _)| !self.delayed.contains_key(id));
        let mut bytes = 0;
        all.filter_map(|(id, work)| Some((stores.area.kept_message(id)?, work)))
            .filter(|(kept, work)| self.may_perform(kept, work, placement, stores))
            .take(JOB_MESSAGES_MAX)
            .take_while(|(kept, _)| {
                bytes += kept.bytes;
                bytes - kept.bytes < JOB_BYTES_MAX
            })
            .collect()
    }

    fn may_perform(&self, kept: &KeptMessage, work: &Work, placement: &Placement, stores: &Stores) -> bool {
        match work {
            Work::Send if self.without_room.contains_key(&kept.address) => false,
            Work::Rollout(RolloutStep::Report) => true,
            // A device that is between two members is in neither's share.
            Work::Rollout(_) if placement.is_moving_slots() => false,
            _ => !placement.may_change_soon(kept, stores),
        }
    }

    fn read_kept(&mut self, due: Vec<(KeptMessage, Work)>, storage: &Storage, turn: &Turn) {
        let body = |kept: &KeptMessage| {
            turn.batch.body(kept.id).unwrap_or_else(|| storage.store.body(kept.id, kept.location))
        };
        let due = Vec::from_iter(due.into_iter().map(|(kept, work)| (kept.id, work, body(&kept))));

        self.is_reading = true;
        self.jobs.spawn("reader of held messages", |jobs| async move {
            let file_bytes: usize = due.iter().map(|(.., body)| body.file_bytes()).sum();
            let _permit = jobs.bodies.acquire(file_bytes.max(mqe::frame::FRAME_BYTES_MAX)).await;
            let mut read = Vec::new();
            for (id, work, body) in due {
                read.push((id, work, read_shareable(body).await));
            }
            jobs.finish(DueMessages { read, _permit }).await;
        });
    }

    pub(super) fn perform_all(
        &mut self,
        due: DueMessages,
        placement: &mut Placement,
        storage: &mut Storage,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        self.is_reading = false;
        self.next_check = None;
        for (id, work, record) in due.read {
            let is_due = match work {
                Work::Send => true,
                Work::Rollout(step) => stores.area.rollout_step(turn.mqe_now(), id) == Some(step),
                Work::Supply(member) => placement.next_supply(stores) == Some((member, id)),
            };
            let Some(kept) = stores
                .area
                .kept_message(id)
                .filter(|kept| is_due && self.may_perform(kept, &work, placement, stores))
            else {
                continue;
            };
            let mut unit = Unit::begin(stores, turn);

            let content = decode_kept(&kept, &work, record, storage, unit.turn);
            let Err(obstacle) =
                content.and_then(|content| self.perform(&kept, work, &content, placement, &mut unit))
            else {
                self.refusal.take_if(|(refused, ..)| *refused == id);

                unit.commit(placement);
                continue;
            };
            unit.back_out(placement);
            let (Obstacle::General(reason) | Obstacle::Address(reason) | Obstacle::Own(reason)) = obstacle;
            self.refusal = Some((id, kept.msg_id, reason));
            let next_attempt = turn.now.instant + RETRY_DELAY;
            match obstacle {
                Obstacle::General(_) => {
                    self.next_check = Some(next_attempt);
                    return;
                }
                Obstacle::Address(_) => _ = self.without_room.insert(kept.address, next_attempt),
                Obstacle::Own(_) => _ = self.delayed.insert(id, next_attempt),
            }
        }
    }

    fn perform(
        &mut self,
        kept: &KeptMessage,
        work: Work,
        content: &Content,
        placement: &mut Placement,
        unit: &mut Unit<'_>,
    ) -> Result<(), Obstacle> {
        let (message, before_exits) = content;
        let step = match work {
            Work::Supply(member) => {
                placement.supply(member, kept, message, unit);
                return Ok(());
            }
            Work::Send => {
                send_scheduled(kept.address, message, before_exits.as_ref(), placement, unit)?;
                None
            }
            Work::Rollout(step @ RolloutStep::Release(release)) => {
                placement.release(kept.address, message, None, release, unit)?;
                self.reviews.forget(kept.id);
                Some(step)
            }
            Work::Rollout(step) => {
                report_pause(kept, message, placement, unit).map_err(Obstacle::Own)?;
                Some(step)
            }
        };
        unit.stores.area.complete_step(kept.id, step, &mut unit.record);
        Ok(())
    }
}

fn decode_kept(
    kept: &KeptMessage,
    work: &Work,
    record: Result<ShareableRecord, StoreError>,
    storage: &mut Storage,
    turn: &mut Turn,
) -> Result<Content, Obstacle> {
    let content = record.map_err(anyhow::Error::from).and_then(|record| {
        let (record, shared_body) = record.into_parts();
        turn.batch.share_body(shared_body);
        let mut message = DeviceMessage::from_envelope(&record.envelope, record.body)?.with_file(record.file);
        let original = take_trailer(&mut message, kept.trailer_bytes)?;
        Ok((message, original))
    });
    match (content, work) {
        (Ok(content), _) => Ok(content),
        // The early end of a rollout needs no content, so a damaged one can be cancelled.
        (Err(_), Work::Rollout(RolloutStep::Release(release))) if release.is_early_end() => {
            let mut message = empty_message();
            message.descriptor.msg_id = kept.msg_id;
            Ok((message, None))
        }
        (Err(error), _) => {
            storage.record_damaged(
                kept.id,
                format!("message {} to {}, which is held: {error}", kept.msg_id, kept.address),
            );
            Err(Obstacle::Own(Reason::OBJECT_DAMAGED))
        }
    }
}

/// Sends a message whose time has come. Its source has let go of it, so a refusal parks it or makes it a dead letter.
fn send_scheduled(
    to: DeviceName,
    message: &DeviceMessage,
    before_exits: Option<&DeviceMessage>,
    placement: &mut Placement,
    unit: &mut Unit<'_>,
) -> Result<(), Obstacle> {
    let mut outcome = placement.accept(to, message, before_exits, Sender::Application, unit);
    if let Err(EnqueueError::UnknownDevice { .. }) = outcome {
        outcome = placement.store_here(to, message, Intake::Park, unit);
    }

    let origin = message.origin_qmgr;
    match outcome {
        Ok(None) => Ok(()),
        Ok(Some(report)) => {
            // As at a source, a report that has no place is dropped.
            _ = placement.put_report(Some(&to), origin, &report, unit);
            Ok(())
        }
        Err(
            error @ (EnqueueError::TooMany { .. } | EnqueueError::NoRoom { .. } | EnqueueError::NotRouting),
        ) => Err(error.into()),
        Err(error) if error.is_temporary() => Err(Obstacle::Address(error.reason())),
        Err(error) => {
            let original = before_exits.unwrap_or(message);
            let mut letter = DeadLetter::for_device(original, &to, error.reason(), unit.turn.now.wall_ms);
            letter.explanation = Some(error.to_string());
            placement.dead_letter_to_origin(Some(&to), origin, letter, unit).map_err(Obstacle::Own)
        }
    }
}
