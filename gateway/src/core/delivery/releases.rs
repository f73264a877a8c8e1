//! Accepts the messages that are held or retained, and releases the held ones when their time or their next wave is due
//! (devices.md#releases). In a sharded gateway only the hub does this.
//!
//! A held message is read outside the core. What was due is therefore checked again when it returns.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mq_wire::{MsgId, Reason};
use mqe::area::{EnqueueError, Intake, KeptMessage, Release, RolloutStep, Treatment};
use mqe::slots::SlotSet;
use mqe::{DeviceMessage, DeviceName};
use qmgr::ReportKind;
use store::{Commit, Id, ShareableRecord, StoreError, UnitId};

use super::admit::{RequestedReport, requested_report};
use super::rollouts::Reviews;
use crate::core::DeadLetter;
use crate::core::event_loop::{Core, Turn};
use crate::core::sharding::{MemberName, Sender, take_trailer, to_trailer};

/// The interval between checks, while a rollout is in progress or a scheduled message is nearly due.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The core wakes at least this often anyway.
const WAKE_INTERVAL_MS: u64 = 1_100;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of messages that one job reads, and the size at which it takes no more.
const JOB_MESSAGES_MAX: usize = 256;
const JOB_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(in crate::core) struct Releases {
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
    pub(super) reviews: Reviews,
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
    pub(in crate::core) fn poll_timeout(&self) -> Option<Instant> {
        self.next_check.filter(|_| self.is_active && !self.is_reading)
    }
}

impl Core {
    /// Accepts a new message for a device or group as part of a unit. Returns the report that it requests now.
    pub(in crate::core) fn accept(
        &mut self,
        (to, message): (DeviceName, &DeviceMessage),
        before_exits: Option<&DeviceMessage>,
        sender: Sender,
        unit: UnitId,
        turn: &mut Turn,
    ) -> Result<Option<RequestedReport>, EnqueueError> {
        let now = turn.mqe_now();
        let treatment = self.area.treatment(now, to, message)?;
        if let Some(sharding) = self.sharding.as_ref().filter(|_| treatment != Treatment::Ordinary) {
            self.check_route(sharding, (to, message), sender)?;
        }
        match treatment {
            Treatment::Held { has_waves } => {
                // Nothing refuses a wave.
                let before_exits = before_exits.filter(|_| !has_waves);
                if self.sharding.is_some() {
                    self.route_hold((to, message), before_exits, unit, turn);
                } else {
                    let trailer = to_trailer(message, before_exits);
                    self.area.hold(now, (to, message), &trailer, unit, &mut turn.batch)?;
                }
                // A message that is only scheduled arrives when it is released.
                Ok(requested_report(ReportKind::Arrival, message, turn).filter(|_| has_waves))
            }
            Treatment::Retained => {
                let release = Release::retained(self.area.new_version(&mut turn.batch));
                self.release((to, message), before_exits, release, unit, turn)?;
                Ok(requested_report(ReportKind::Arrival, message, turn))
            }
            _ if self.sharding.is_some() => self.route((to, message), before_exits, sender, unit, turn),
            _ => {
                let intake = if sender == Sender::DeadLetterQueue { Intake::Retry } else { Intake::Deliver };
                self.store_here(to, message, intake, unit, turn)
            }
        }
    }

    /// Judges the rollouts, and starts a job that reads the messages whose release is due.
    pub(in crate::core) fn step_releases(&mut self, turn: &mut Turn) {
        let now = turn.now.instant;
        if !self.area.has_kept() && self.member_to_supply().is_none() {
            self.releases.is_active = false;
            return;
        }
        if self.releases.is_reading || self.releases.next_check.is_some_and(|at| at > now) {
            return;
        }
        self.releases.next_check = Some(now + CHECK_INTERVAL);
        self.releases.is_active = false;
        if self.is_leaving() {
            self.area.forget_current(&mut turn.batch);
        }
        if self.is_remote_member() || !self.context.serving.load(Ordering::Acquire) {
            return;
        }
        self.releases.delayed.retain(|_, due| *due > now);
        self.releases.without_room.retain(|_, due| *due > now);
        self.review_rollouts(turn);
        self.finish_supply(turn);
        let due = self.due_work(turn);
        let soon = mqe::Now { wall_ms: turn.now.wall_ms + WAKE_INTERVAL_MS, ..turn.mqe_now() };
        self.releases.is_active = !due.is_empty()
            || self.area.rollouts().any(|(id, rollout)| {
                rollout.deadline_ms().is_some() || self.area.rollout_step(soon, id).is_some()
            })
            || self.member_to_supply().is_some()
            || self.area.scheduled().next().is_some_and(|(at_ms, _)| at_ms < soon.wall_ms);
        // A relocated message is readable only after its batch is submitted.
        if !due.is_empty() && !turn.has_relocations {
            self.read_kept(due, turn);
        }
    }

    pub(in crate::core) fn release_problem(&self) -> Option<String> {
        let (_, msg_id, reason) = self.releases.refusal.filter(|(id, ..)| self.area.is_kept(*id))?;
        Some(format!("message {msg_id} is due, but its release or report fails with {reason}"))
    }

    fn release(
        &mut self,
        (to, message): (DeviceName, &DeviceMessage),
        before_exits: Option<&DeviceMessage>,
        release: Release,
        unit: UnitId,
        turn: &mut Turn,
    ) -> Result<(), EnqueueError> {
        if self.sharding.is_some() {
            return self.route_release((to, message), before_exits, release, unit, turn);
        }
        self.area
            .accept_release(turn.mqe_now(), (to, SlotSet::ALL), (message, &release), unit, &mut turn.batch)
            .map(drop)
    }

    fn due_work(&self, turn: &Turn) -> Vec<(KeptMessage, Work)> {
        let scheduled = self.area.scheduled().take_while(|(at_ms, _)| *at_ms <= turn.now.wall_ms);
        let steps = self
            .area
            .rollouts()
            .filter_map(|(id, _)| Some((id, Work::Rollout(self.area.rollout_step(turn.mqe_now(), id)?))));
        let supplies = self.next_supply().map(|(member, id)| (id, Work::Supply(member)));
        let all =
            steps.chain(supplies).chain(scheduled.map(|(_, id)| (id, Work::Send)).take(4 * JOB_MESSAGES_MAX));
        let all = all.filter(|(id, _)| !self.releases.delayed.contains_key(id));
        let mut bytes = 0;
        all.filter_map(|(id, work)| Some((self.area.kept_message(id)?, work)))
            .filter(|(kept, work)| self.may_perform(kept, work))
            .take(JOB_MESSAGES_MAX)
            .take_while(|(kept, _)| {
                bytes += kept.bytes;
                bytes - kept.bytes < JOB_BYTES_MAX
            })
            .collect()
    }

    fn may_perform(&self, kept: &KeptMessage, work: &Work) -> bool {
        match work {
            Work::Send if self.releases.without_room.contains_key(&kept.address) => false,
            Work::Rollout(RolloutStep::Report) => true,
            // A device that is between two members is in neither's share.
            Work::Rollout(_) if self.topology().step.is_some() => false,
            _ => !self.may_change_soon(kept),
        }
    }

    fn read_kept(&mut self, due: Vec<(KeptMessage, Work)>, turn: &Turn) {
        let body = |kept: &KeptMessage| {
            turn.batch.body(kept.id).unwrap_or_else(|| self.store.body(kept.id, kept.location))
        };
        let due = Vec::from_iter(due.into_iter().map(|(kept, work)| (kept.id, work, body(&kept))));
        let core = self.handle().connection();
        let bodies = self.context.bodies.clone();
        self.releases.is_reading = true;
        self.context.tasks.spawn_job("reader of held messages", async move {
            let file_bytes: usize = due.iter().map(|(.., body)| body.file_bytes()).sum();
            let _permit = bodies.acquire(file_bytes.max(mqe::frame::FRAME_BYTES_MAX)).await;
            let mut read = Vec::new();
            for (id, work, body) in due {
                read.push((id, work, crate::core::read_shareable(body).await));
            }
            // If the core has stopped, the messages are still due at the next start.
            _ = core.update(move |core, turn| core.perform_all(read, turn)).await;
        });
    }

    fn perform_all(&mut self, read: Vec<(Id, Work, Result<ShareableRecord, StoreError>)>, turn: &mut Turn) {
        self.releases.is_reading = false;
        self.releases.next_check = None;
        for (id, work, record) in read {
            let is_due = match work {
                Work::Send => true,
                Work::Rollout(step) => self.area.rollout_step(turn.mqe_now(), id) == Some(step),
                Work::Supply(member) => self.next_supply() == Some((member, id)),
            };
            let Some(kept) =
                self.area.kept_message(id).filter(|kept| is_due && self.may_perform(kept, &work))
            else {
                continue;
            };
            let unit = turn.batch.new_unit();
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            let content = self.decode_kept(&kept, &work, record, turn);
            let Err(obstacle) =
                content.and_then(|content| self.perform(&kept, work, &content, (unit, &mut commit), turn))
            else {
                self.releases.refusal.take_if(|(refused, ..)| *refused == id);
                self.area.seal_unit(turn.mqe_now(), unit, &mut commit);
                self.commit_sealed_unit(unit, commit, turn);
                continue;
            };
            self.back_out_unit(unit, turn);
            let (Obstacle::General(reason) | Obstacle::Address(reason) | Obstacle::Own(reason)) = obstacle;
            self.releases.refusal = Some((id, kept.msg_id, reason));
            let next_attempt = turn.now.instant + RETRY_DELAY;
            match obstacle {
                Obstacle::General(_) => {
                    self.releases.next_check = Some(next_attempt);
                    return;
                }
                Obstacle::Address(_) => _ = self.releases.without_room.insert(kept.address, next_attempt),
                Obstacle::Own(_) => _ = self.releases.delayed.insert(id, next_attempt),
            }
        }
    }

    fn decode_kept(
        &mut self,
        kept: &KeptMessage,
        work: &Work,
        record: Result<ShareableRecord, StoreError>,
        turn: &mut Turn,
    ) -> Result<Content, Obstacle> {
        let content = record.map_err(anyhow::Error::from).and_then(|record| {
            let (record, shared_body) = record.into_parts();
            turn.batch.share_body(shared_body);
            let mut message =
                DeviceMessage::from_envelope(&record.envelope, record.body)?.with_file(record.file);
            let original = take_trailer(&mut message, kept.trailer_bytes)?;
            Ok((message, original))
        });
        match (content, work) {
            (Ok(content), _) => Ok(content),
            // The early end of a rollout needs no content, so a damaged one can be cancelled.
            (Err(_), Work::Rollout(RolloutStep::Release(release))) if release.is_early_end() => {
                let mut message = crate::core::sharding::empty_message();
                message.descriptor.msg_id = kept.msg_id;
                Ok((message, None))
            }
            (Err(error), _) => {
                self.record_damaged(
                    kept.id,
                    format!("message {} to {}, which is held: {error}", kept.msg_id, kept.address),
                );
                Err(Obstacle::Own(Reason::OBJECT_DAMAGED))
            }
        }
    }

    fn perform(
        &mut self,
        kept: &KeptMessage,
        work: Work,
        (message, before_exits): &Content,
        (unit, commit): (UnitId, &mut Commit),
        turn: &mut Turn,
    ) -> Result<(), Obstacle> {
        let step = match work {
            Work::Supply(member) => {
                self.supply(member, (kept, message), unit, turn);
                return Ok(());
            }
            Work::Send => {
                self.send_scheduled((kept.address, message), before_exits.as_ref(), (unit, commit), turn)?;
                None
            }
            Work::Rollout(step @ RolloutStep::Release(release)) => {
                self.release((kept.address, message), None, release, unit, turn)?;
                self.releases.reviews.forget(kept.id);
                Some(step)
            }
            Work::Rollout(step) => {
                self.report_pause(kept, message, commit, turn).map_err(Obstacle::Own)?;
                Some(step)
            }
        };
        self.area.complete_step(kept.id, step, commit);
        Ok(())
    }

    /// Sends a message whose time has come. Its source has let go of it, so a refusal parks it or makes it a dead letter.
    fn send_scheduled(
        &mut self,
        (to, message): (DeviceName, &DeviceMessage),
        before_exits: Option<&DeviceMessage>,
        (unit, commit): (UnitId, &mut Commit),
        turn: &mut Turn,
    ) -> Result<(), Obstacle> {
        let mut outcome = self.accept((to, message), before_exits, Sender::Application, unit, turn);
        if let Err(EnqueueError::UnknownDevice { .. }) = outcome {
            outcome = self.store_here(to, message, Intake::Park, unit, turn);
        }
        let origin = message.origin_qmgr;
        match outcome {
            Ok(None) => Ok(()),
            Ok(Some((kind, md, data))) => {
                // As at a source, a report that has no place is dropped.
                _ = self.put_report(Some(&to), origin, kind, (&md, &data), commit, turn);
                Ok(())
            }
            Err(
                error @ (EnqueueError::TooMany { .. }
                | EnqueueError::NoRoom { .. }
                | EnqueueError::NotRouting),
            ) => Err(error.into()),
            Err(error) if error.is_temporary() => Err(Obstacle::Address(error.reason())),
            Err(error) => {
                let original = before_exits.unwrap_or(message);
                let mut letter =
                    DeadLetter::of_message(original, message.address(&to), error.reason(), turn.now.wall_ms);
                letter.explanation = Some(error.to_string());
                self.dead_letter_to_origin(Some(&to), origin, letter, commit, turn).map_err(Obstacle::Own)
            }
        }
    }
}
