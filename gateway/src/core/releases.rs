//! Releases held messages when their time or their next wave is due (devices.md#releases).
//!
//! A held message is read outside the core. What was due is therefore checked again when it returns.

mod blocking;
pub(super) mod rollouts;
mod scheduled;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use self::blocking::Blocking;
use self::scheduled::Question;
use mq_wire::{MsgId, Reason};
use mqe::DeviceMessage;
use mqe::area::{Area, CopyState, Scheduled};
use mqe::area::{EnqueueError, KeptMessage, RolloutStep};
use mqe_exits::Rule;
use store::{BodyRef, Id, SharedBody};

use self::rollouts::{Reviews, report_pause};
use crate::core::bodies::{MemoryPermit, read_shareable};
use crate::core::jobs::Jobs;
use crate::core::placement::Placement;
use crate::core::placement::departures::is_away;
use crate::core::placement::order::Stall;
use crate::core::placement::sharding::{MemberName, Sender, empty_message, take_trailer};
use crate::core::presence::Presence;
use crate::core::storage::Storage;
use crate::core::turn::Turn;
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
    read: Vec<(Id, Work, anyhow::Result<Content>)>,
    questions: BTreeMap<Id, Question>,
    _permit: Option<MemoryPermit>,
}

#[derive(Debug)]
pub(crate) struct Releases {
    jobs: Arc<Jobs<DueMessages>>,
    is_reading: bool,
    next_check: Option<Instant>,
    /// Whether the core must wake for the next check.
    is_active: bool,
    /// The messages that have failed and hold up no others, with the time of their next attempt.
    delayed: BTreeMap<Id, Instant>,

    /// The last message that could not be released, and why.
    refusal: Option<(Id, MsgId, Reason)>,
    reviews: Reviews,
    blocking: Blocking,
    rule: Arc<OnceLock<Arc<Rule>>>,
    /// The refusals of the scheduled messages that are still held.
    questions: BTreeMap<Id, Question>,
}

/// The action that is due for a kept message.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Work {
    /// Its scheduled time has come.
    Send,
    /// It is scheduled for a device that has moved.
    Forward,
    Rollout(RolloutStep),
    /// A member lacks this current message.
    Supply(MemberName),
    /// It is a version whose checksum is unknown.
    Checksum,
}

/// Why a release must be tried again.
enum Obstacle {
    NeedsRule,
    Wait {
        reason: Reason,
        delay: Duration,
        /// The destination's permanent refusal, if the message waits because of the rule or a fallback.
        refusal: Option<Reason>,
    },
}

impl From<Reason> for Obstacle {
    fn from(reason: Reason) -> Self {
        Self::Wait { reason, delay: RETRY_DELAY, refusal: None }
    }
}

#[derive(Debug)]
struct Content {
    message: DeviceMessage,
    /// The original, if the message is scheduled and the exits have changed it.
    before_exits: Option<DeviceMessage>,
    shared_body: Option<SharedBody>,
}

impl Content {
    async fn read(kept: &KeptMessage, body: BodyRef) -> anyhow::Result<Self> {
        let (record, shared_body) = read_shareable(body).await?.into_parts();
        let mut message = DeviceMessage::from_envelope(&record.envelope, record.body)?.with_file(record.file);
        let before_exits = take_trailer(&mut message, kept.trailer_bytes)?;
        Ok(Self { message, before_exits, shared_body: Some(shared_body) })
    }

    fn original(&self) -> &DeviceMessage {
        self.before_exits.as_ref().unwrap_or(&self.message)
    }
}

impl From<EnqueueError> for Obstacle {
    fn from(error: EnqueueError) -> Self {
        error.reason().into()
    }
}

impl Releases {
    pub(super) fn new(rule: Arc<OnceLock<Arc<Rule>>>, jobs: Arc<Jobs<DueMessages>>) -> Self {
        Self {
            jobs,
            rule,
            blocking: Blocking::default(),
            questions: BTreeMap::new(),
            is_reading: false,
            next_check: None,
            is_active: false,
            delayed: BTreeMap::new(),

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
        placement.order.check_backlog(turn);
        if !stores.area.has_kept()
            && !placement.order.has_stalls()
            && placement.departures.is_empty()
            && placement.member_to_supply().is_none()
        {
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

        self.blocking.retain_held(&stores.area);
        self.questions.retain(|id, _| stores.area.is_kept(*id));
        self.review_rollouts(placement, stores, turn);
        placement.finish_supply(presence, stores, turn);
        placement.departures.step(&mut stores.area, turn);
        let due = self.due_work(placement, stores, turn);
        let soon = mqe::Now { wall_ms: turn.now.wall_ms + WAKE_INTERVAL_MS, ..turn.mqe_now() };
        self.is_active = !due.is_empty()
            || placement.departures.has_work()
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
        let (_, msg_id, reason) =
            self.refusal.filter(|(id, ..)| stores.area.is_kept(*id) && !self.blocking.contains(*id))?;
        Some(format!("message {msg_id} is due, but its release or report fails with {reason}"))
    }

    fn due_work(&self, placement: &mut Placement, stores: &Stores, turn: &Turn) -> Vec<(KeptMessage, Work)> {
        let retries = placement.order.retries(&stores.area, turn);
        placement.skip_waiting(&stores.area, turn.now);
        let scheduled =
            placement.due_messages(&stores.area, turn.now.wall_ms).map(|due| due.id).chain(retries);
        let steps = stores
            .area
            .rollouts()
            .filter_map(|(id, _)| Some((id, Work::Rollout(stores.area.rollout_step(turn.mqe_now(), id)?))));
        let supplies = placement.next_supply(stores).map(|(member, id)| (id, Work::Supply(member)));
        let all = steps.chain(supplies).chain(scheduled.map(|id| (id, Work::Send)));
        let is_ready =
            |it: &Scheduled| {
                stores.area.scheduled_for(it.address).next().is_some_and(|first| {
                    first.due_ms > turn.now.wall_ms && !self.delayed.contains_key(&first.id)
                })
            };
        let departing = placement.departures.next_messages(&stores.area).filter(is_ready);
        let all = all
            .chain(departing.map(|it| (it.id, Work::Forward)))
            .chain(stores.area.lacking_checksum().map(|id| (id, Work::Checksum)))
            .filter(|(id, _)| !self.delayed.contains_key(id));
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
        let is_behind = |due_ms| placement.is_behind_another(kept.address, due_ms, kept.id, &stores.area);
        match work {
            Work::Rollout(RolloutStep::Report) | Work::Checksum => true,
            // A device that is between two members is in neither's share.
            Work::Rollout(_) if placement.is_moving_slots() => false,
            Work::Rollout(RolloutStep::Release(release))
                if !release.is_early_end()
                    && (kept.due_ms.is_some_and(is_behind) || stores.area.has_prepared_version(kept)) =>
            {
                false
            }
            _ => !placement.may_change_soon(kept, stores),
        }
    }

    fn read_kept(&mut self, due: Vec<(KeptMessage, Work)>, storage: &Storage, turn: &Turn) {
        let body = |kept: &KeptMessage| {
            turn.batch.body(kept.id).unwrap_or_else(|| storage.store.body(kept.id, kept.location))
        };
        let due = Vec::from_iter(due.into_iter().map(|(kept, work)| (kept, work, body(&kept))));
        let mut questions =
            BTreeMap::from_iter(due.iter().filter_map(|(kept, ..)| self.questions.remove_entry(&kept.id)));
        let rule = Arc::clone(&self.rule);

        self.is_reading = true;
        self.jobs.spawn("reader of held messages", |jobs| async move {
            let file_bytes: usize = due.iter().map(|(.., body)| body.file_bytes()).sum();
            let _permit = jobs.bodies.acquire(file_bytes.max(mqe::frame::FRAME_BYTES_MAX)).await;
            let mut read = Vec::new();
            for (kept, work, body) in due {
                let content = Content::read(&kept, body).await;
                if let (Ok(content), Some(question), Some(rule)) =
                    (&content, questions.get_mut(&kept.id), rule.get())
                {
                    question.ask(rule, kept.address, content).await;
                }
                read.push((kept.id, work, content));
            }
            jobs.finish(DueMessages { read, questions, _permit }).await;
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
        self.questions.extend(due.questions);
        let mut stalled = BTreeSet::new();
        for (id, work, content) in due.read {
            let is_due = match work {
                Work::Send | Work::Checksum => true,
                Work::Forward => is_next_to_forward(id, &stores.area),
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
            let now = turn.now.instant;
            let mut due_ms =
                kept.due_ms.filter(|due_ms| work == Work::Send && *due_ms != Scheduled::RETURNED_MS);
            if let Some(due_ms) = due_ms
                && placement.is_behind_another(kept.address, due_ms, id, &stores.area)
            {
                // An earlier message of this job may have stalled the address already.
                if stalled.insert(kept.address) {
                    placement.order.wait(kept.address, due_ms, now + CHECK_INTERVAL);
                }
                continue;
            }

            let content = check_content(&kept, &work, content, storage);
            if content.is_err() && due_ms.take().is_some() {
                placement.order.record_unreadable(id);
            }
            let mut unit = Unit::begin(stores, turn);
            let outcome =
                content.and_then(|content| self.perform(&kept, work, &content, placement, &mut unit));
            unit.commit_or_back_out(outcome.is_ok(), placement);

            stalled.extend(outcome.is_err().then_some(kept.address));
            match (outcome, due_ms) {
                (Ok(()), _) => {
                    self.refusal.take_if(|(refused, ..)| *refused == id);
                    // After a refusal, the address's next message is tried alone.
                    if self.questions.remove(&id).is_none() {
                        placement.order.record_entry(&kept.address);
                    }
                }
                (Err(Obstacle::NeedsRule), _) => {
                    placement.order.wait(kept.address, due_ms.unwrap_or_default(), now);
                }
                (Err(Obstacle::Wait { reason, delay, refusal }), Some(due_ms)) => {
                    self.refusal = Some((id, kept.msg_id, reason));
                    let stall = Stall {
                        due_ms,
                        retry_at: now + delay,
                        has_failed: true,
                        is_refused: refusal.is_some(),
                        entered: 0,
                    };
                    placement.order.stall(kept.address, stall);
                }
                (Err(Obstacle::Wait { .. }), None) if work == Work::Forward => {
                    _ = self.delayed.insert(id, now + CHECK_INTERVAL);
                }
                (Err(Obstacle::Wait { reason, delay, .. }), None) => {
                    self.refusal = Some((id, kept.msg_id, reason));
                    self.delayed.insert(id, now + delay);
                }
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
        let message = &content.message;
        if let Some(body) = content.shared_body.as_ref().filter(|_| work != Work::Checksum) {
            unit.turn.batch.share_body(body.clone());
        }

        let step = match work {
            Work::Supply(member) => {
                placement.supply(member, kept, message, unit);
                return Ok(());
            }
            Work::Checksum => {
                unit.stores.area.add_checksum(kept.id, message, &mut unit.record);
                return Ok(());
            }
            Work::Send => {
                let set_aside = self.blocking.set_aside_if_requested(kept, content, placement, unit);
                let outcome = if set_aside {
                    placement.record_refused(kept.address, message, CopyState::DeadLettered, unit);
                    Ok(())
                } else {
                    self.send_scheduled(kept, content, placement, unit)
                };
                outcome.inspect_err(|obstacle| self.blocking.record(kept, content, obstacle, unit.turn))?;
                None
            }
            Work::Forward => {
                scheduled::forward(kept.address, message, placement, unit)?;
                placement.record_if_expired(kept, message, unit);
                None
            }
            Work::Rollout(step @ RolloutStep::Release(release)) => {
                let message = placement.mark_if_passing(kept, message, unit.turn);
                placement.release(kept.address, &message, None, release, Sender::Application, unit)?;
                self.reviews.forget(kept.id);
                Some(step)
            }
            Work::Rollout(step) => {
                report_pause(kept, message, placement, unit)?;
                Some(step)
            }
        };
        // From here on, its keys depend on where it has gone.
        if step.is_none() {
            unit.stores.watched.forget(kept.id, &mut unit.record);
        }
        unit.stores.area.complete_step(kept.id, step, &mut unit.record);
        Ok(())
    }
}

fn check_content(
    kept: &KeptMessage,
    work: &Work,
    content: anyhow::Result<Content>,
    storage: &mut Storage,
) -> Result<Content, Obstacle> {
    match (content, work) {
        (Ok(content), _) => Ok(content),
        // The early end of a rollout needs no content, so a damaged one can be cancelled.
        (Err(_), Work::Rollout(RolloutStep::Release(release))) if release.is_early_end() => {
            let mut message = empty_message();
            message.descriptor.msg_id = kept.msg_id;
            Ok(Content { message, before_exits: None, shared_body: None })
        }
        (Err(error), _) => {
            storage.record_damaged(
                kept.id,
                format!("message {} to {}, which is held: {error}", kept.msg_id, kept.address),
            );
            Err(Reason::OBJECT_DAMAGED.into())
        }
    }
}

fn is_next_to_forward(id: Id, area: &Area) -> bool {
    area.kept_message(id).is_some_and(|kept| {
        is_away(&kept.address, area)
            && area.scheduled_for(kept.address).next().is_some_and(|first| first.id == id)
    })
}
