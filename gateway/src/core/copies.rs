//! Runs the copies of a group message through the exits that ask for them.
//!
//! Exits may wait, so they run outside the core, for a page of members at a time. The results are only in memory
//! until a step commits its copies. After a crash, the exits are called again for the remaining members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mq_wire::{Mqmd, Mqxqh, PropertyValue, Reason};
use mqe::area::{CopyDecision, PendingReport};
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{Chain, ChainOutcome, Direction, ExitMessage, Origin, StableId, Stage};
use store::{Id, Record, ShareableRecord};

use crate::clock;
use crate::core::jobs::{Jobs, SharedChain};
use crate::core::placement::Placement;
use crate::core::turn::Turn;
use crate::core::undelivered::explanation::{EXPLANATION_PROPERTY, explanation_value};
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::core::unit::stores::Stores;
use crate::schema::{Advice, Remedy};
use crate::settings::LOCAL_SOURCE;

/// The maximum number of members for which the exits run between two steps.
const PAGE_MEMBERS: usize = 500;
/// The time after which a page ends, because a device with a later message may be waiting for an early copy.
const PAGE_TIME_MAX: Duration = Duration::from_millis(100);
/// The number of successive calls of an exit between two checks of that time.
const CALLS_PER_CHECK: usize = 4;
/// The interval at which stopped exits are tried again.
const STOPPED_RETRY: Duration = Duration::from_secs(10);

/// The exits' outcomes for the next members of one message.
pub(crate) type CopyOutcomes = BTreeMap<DeviceName, ChainOutcome>;

/// The state of the exits for the messages that are being copied.
#[derive(Debug)]
pub(super) struct Copies {
    /// `None` in tests of the core alone.
    chain: Option<SharedChain>,
    jobs: Arc<Jobs<ProcessedPage>>,
    /// The message that is being copied, so that not every step reads it.
    cached_original: Option<(Id, ShareableRecord)>,
    /// The outcomes for each original. They outlast the steps of other messages, so that an exit sees each copy once.
    pages: BTreeMap<Id, Page>,
    /// The reason why the copying waits, for `status`.
    problem: Option<Advice>,
}

/// A group message, with the exits' outcomes for its next members.
#[derive(Debug)]
pub(super) struct ProcessedPage {
    pub(super) id: Id,
    pub(super) address: DeviceName,
    pub(super) original: ShareableRecord,
    pub(super) outcomes: CopyOutcomes,
}

#[derive(Debug, Default)]
struct Page {
    outcomes: CopyOutcomes,
    /// Whether a step has reached a member without an outcome.
    is_exhausted: bool,
}

/// A message to a group, as it was read from the store.
#[derive(Debug)]
pub(super) struct GroupMessage {
    pub(super) id: Id,
    pub(super) address: DeviceName,
    pub(super) message: DeviceMessage,
    pub(super) record: Record,
}

impl Copies {
    pub(super) fn new(chain: Option<SharedChain>, jobs: Arc<Jobs<ProcessedPage>>) -> Self {
        Self { chain, jobs, cached_original: None, pages: BTreeMap::new(), problem: None }
    }

    #[cfg(test)]
    pub(super) fn remove_exits(&mut self) {
        self.chain = None;
    }

    pub(super) fn problem(&self) -> Option<Advice> {
        self.problem.clone()
    }

    pub(super) fn take_cached(&mut self, id: Id) -> Option<ShareableRecord> {
        self.cached_original.take_if(|(cached, _)| *cached == id).map(|(_, original)| original)
    }

    pub(super) fn clear_cache(&mut self) {
        self.cached_original = None;
    }

    /// Makes the next copies of a group message, or first asks the exits about them.
    pub(super) fn make_copies(
        &mut self,
        GroupMessage { id, address, mut message, record }: GroupMessage,
        placement: &Placement,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        // Without the exits, in an offline command or during shutdown, the copies stay pending until the next start.
        let chain = match self.chain.as_ref().map(|exits| exits.get()?.upgrade()) {
            Some(None) => return,
            chain => chain.flatten(),
        };
        // An expired copy is never delivered, so it must not wait for an exit.
        let chain =
            chain.filter(|chain| chain.receives_copies() && message.to_mq(turn.now.wall_ms).is_some());
        let mut page = self.pages.remove(&id);
        if let Some(chain) = chain
            && page.as_ref().is_none_or(|page| page.is_exhausted)
        {
            let mut known = page.unwrap_or_default().outcomes;
            let mut members = stores.area.next_recipients(id, &address, PAGE_MEMBERS);
            self.set_copy_outcomes(
                id,
                members.iter().filter_map(|member| known.remove_entry(member)).collect(),
            );
            members.retain(|member| !self.pages[&id].outcomes.contains_key(member));
            let original = turn.batch.with_offered_place(record);
            let source = placement.source_name_for(&message.origin_qmgr, stores);
            let origin = Origin::new(source.as_deref().unwrap_or(LOCAL_SOURCE), Direction::FromMq);
            let page = ProcessedPage { id, address, original, outcomes: CopyOutcomes::new() };
            return self.run_copy_exits(chain, origin, message, members, page);
        }

        // A reload may have removed the exits.
        page.take_if(|page| page.is_exhausted);
        let was_begun = stores.area.pending_report(id).is_some();
        let trail = trail_of(&message, None);
        // The copies of a letter that was redirected to a group are no retries themselves.
        if trail.is_retried_copy {
            let mut of_copies = trail.clone();
            of_copies.is_retried_copy = false;
            of_copies.retry_id = 0;
            set_trail(&mut message, Some(&of_copies));
        }
        mark_as_copy(&mut message, &[]);
        let mut problem = None;
        let mut duplicates = Vec::new();
        // The later copies of a current message are for devices that have joined, or for which an operator has asked.
        let may_repeat = !stores.area.is_only_kept(id);
        let now_ms = turn.now.wall_ms;
        let mut prepare = |member: &DeviceName, copy: &mut DeviceMessage| {
            if may_repeat && let Some(duplicate) = stores.exit_state.find_earlier_copy(&trail, member, now_ms)
            {
                duplicates.push(duplicate);
                return CopyDecision::Omit;
            }
            let Some(Page { outcomes, is_exhausted }) = &mut page else { return CopyDecision::Store };
            match outcomes.get(member) {
                Some(ChainOutcome::Passed { message: Some(passed), .. }) => apply_copy_changes(passed, copy)
                    .map_or_else(|reason| refuse(copy, reason), |()| CopyDecision::Store),
                Some(ChainOutcome::Passed { message: None, .. }) => CopyDecision::Skip,
                Some(ChainOutcome::Refused { reason, why }) => {
                    let explanation: (_, PropertyValue) =
                        (EXPLANATION_PROPERTY.to_owned(), explanation_value(why));
                    // With too many properties, the dead letter has no explanation.
                    _ = copy.set_flat_properties(&[copy.flat_properties(), vec![explanation]].concat());
                    refuse(copy, *reason)
                }
                Some(ChainOutcome::Held { retry_after, why, .. }) => {
                    let id = copy.descriptor.msg_id;
                    let fact = format!("message {id} to {address} is waiting at member {member}: {why}");
                    let remedy = Remedy::CancelMessage { message_id: id.to_string() };
                    problem = Some(remedy.advise(fact, "; if the cause cannot be fixed, ", " withdraws it"));
                    CopyDecision::Wait(retry_after.unwrap_or(STOPPED_RETRY))
                }
                _ => {
                    *is_exhausted = true;
                    CopyDecision::NextStep
                }
            }
        };

        let followers = trail.due_ms.map_or_else(BTreeMap::new, |due_ms| {
            let ahead = stores.area.ahead_of_copies(id, address, &message, due_ms);
            decide_on_followers(&ahead, due_ms, stores.area.has_room_for_follower(&message), placement)
        });
        let mut has_held = false;
        let mut prepare = |member: &DeviceName, copy: &mut DeviceMessage| match prepare(member, copy) {
            CopyDecision::Store => {
                let decision = followers.get(member).copied().unwrap_or(CopyDecision::Store);
                has_held |= matches!(decision, CopyDecision::Hold { .. });
                decision
            }
            decision => decision,
        };
        stores.area.fan_out_with(
            turn.mqe_now(),
            (id, address),
            &message,
            &mut prepare,
            &mut turn.batch,
            &mut turn.area_effects,
        );

        for duplicate in duplicates {
            let why = stores.exit_state.discard(&duplicate);
            stores.area.note_discarded_by_exit(None, &message.descriptor.msg_id, &why);
        }
        stores.watched.check_copies(id, has_held, &stores.area, &mut turn.batch);

        let has_more = stores.area.pending_report(id) == Some(PendingReport::Copies);
        if has_more {
            self.cached_original = Some((id, turn.batch.with_offered_place(record)));
        }
        if has_more && problem.is_none() {
            self.pages.extend(page.map(|page| (id, page)));
        }

        // A step that only made early copies of a queued message says nothing about the one that is being copied.
        if was_begun {
            self.problem = problem;
        }
    }

    /// Stores the result of [`Self::run_copy_exits`] for the next steps.
    pub(super) fn set_copy_outcomes(&mut self, id: Id, outcomes: CopyOutcomes) {
        self.pages.entry(id).or_default().outcomes.extend(outcomes);
    }

    /// Spawns a job that runs the exits for some members, and returns the original with their outcomes.
    fn run_copy_exits(
        &self,
        chain: Arc<Chain>,
        origin: Origin,
        message: DeviceMessage,
        members: Vec<DeviceName>,
        page: ProcessedPage,
    ) {
        self.jobs.spawn("exits for group copies", |jobs| async move {
            let copy = |member: &DeviceName| {
                // Several messages can have one MsgId, but not one place in the store.
                let stable_id = StableId::derive(&[
                    &message.descriptor.msg_id.0,
                    &page.id.as_u64().to_be_bytes(),
                    member.trimmed(),
                ]);
                copy_for_exits(&origin, &message, member).with_stable_id(stable_id)
            };
            let copies = members.iter().map(copy).collect();
            let Some(outcomes) = jobs.tasks.stopping.run_until_cancelled(process_page(&chain, copies)).await
            else {
                return;
            };
            let outcomes = members.into_iter().zip(outcomes).collect();
            jobs.finish(ProcessedPage { outcomes, ..page }).await;
        });
    }
}

/// Returns a member's copy as the exits see it. It shares the original's data.
pub(crate) fn copy_for_exits(origin: &Origin, message: &DeviceMessage, member: &DeviceName) -> ExitMessage {
    let msg_desc = message
        .to_mq(clock::now().wall_ms)
        .unwrap_or_else(|| Mqmd { expiry: 0, ..message.descriptor.clone() });
    let header = Mqxqh {
        remote_q_name: message.queue,
        remote_q_mgr_name: member.queue_manager(),
        msg_desc,
        ..Mqxqh::default()
    };
    ExitMessage::wrap_shared(origin.clone().for_copies(), &header, message.payload.clone())
        .with_separate_properties(message.flat_properties())
}

/// Returns the outcomes for the first copies: for all of them, unless the exits are slow.
async fn process_page(chain: &Chain, copies: Vec<ExitMessage>) -> Vec<ChainOutcome> {
    let deadline = clock::instant() + PAGE_TIME_MAX;
    let mut outcomes = Vec::new();
    for part in copies.chunks(CALLS_PER_CHECK * chain.copy_concurrency()) {
        outcomes.extend(chain.process(part.to_vec()).await);
        if let Some(held @ ChainOutcome::Held { .. }) = outcomes.last() {
            outcomes.resize(copies.len(), held.clone());
            break;
        }
        if clock::instant() >= deadline {
            break;
        }
    }
    outcomes
}

/// Gives a copy the properties with which it has left the exits.
pub(crate) fn apply_copy_changes(passed: &ExitMessage, copy: &mut DeviceMessage) -> Result<(), Reason> {
    if let Some(properties) = passed.changed_properties() {
        copy.set_flat_properties(properties)?;
    }
    if let Some(trail) = passed.trail() {
        mark_as_copy(copy, &trail.copy_changed_by);
    }
    Ok(())
}

/// Refuses a copy. It stores the reason, because an outranked copy becomes a dead letter only if it returns as a spare.
fn refuse(copy: &mut DeviceMessage, reason: Reason) -> CopyDecision {
    let mut trail = trail_of(copy, None);
    trail.refusal = Some((reason.0, None));
    set_trail(copy, Some(&trail));
    CopyDecision::Refuse(reason)
}

/// Records that only the exits for copies apply to a message. An unchanged one can run through the whole chain again.
fn mark_as_copy(message: &mut DeviceMessage, changed_by: &[String]) {
    let mut trail = trail_of(message, None);
    trail.copy_changed_by = changed_by.to_vec();
    trail.address = None;
    trail.due_ms = None;
    trail.repeats_until_s = None;
    trail.stage = Stage::Copy;
    set_trail(message, trail.is_changed().then_some(&trail));
}

/// Decides on the copies for the members whose scheduled messages a group's message has passed.
fn decide_on_followers(
    ahead: &[(DeviceName, DeviceName)],
    due_ms: u64,
    has_room: bool,
    placement: &Placement,
) -> BTreeMap<DeviceName, CopyDecision> {
    let mut decisions = BTreeMap::new();
    for (member, address) in ahead {
        let decision = decisions.entry(*member).or_insert(CopyDecision::Hold { due_ms });
        if !has_room && placement.order.is_refusing(address) {
            *decision = CopyDecision::Refuse(Reason::Q_FULL);
        }
    }
    decisions
}
