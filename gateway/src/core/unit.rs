//! The unit of work: one transaction across the queue manager, the device store, the outboxes, the segments and the exits' state.

pub(super) mod dropped_reports;
pub(super) mod parts;
pub(super) mod puts;
pub(super) mod readers;
pub(super) mod redrive_queue;
pub(super) mod reports;
pub(super) mod stores;
pub(super) mod tokens;

use bytes::Bytes;
use mq_wire::{MsgId, QName, Reason};
use mqe::DeviceName;
use mqe_exits::{Claim, Trail};
use qmgr::ReportMessage;
use store::{Commit, Prepare, UnitId};

use self::stores::Stores;
use crate::core::exit_state::{ClaimChange, Duplicate, StateUse};
use crate::core::turn::Turn;

/// State outside the [`Stores`] that depends on the outcome of a unit.
pub(super) trait Participant {
    fn on_unit_ended(&mut self, unit: UnitId, is_committed: bool);
}

/// An open transaction. It borrows the stores, so nothing else can change them until it has ended.
#[derive(Debug)]
#[must_use = "a unit must be committed, prepared or backed out"]
pub(super) struct Unit<'a> {
    pub(super) id: UnitId,
    /// The deletions and key changes that take effect with the commit.
    pub(super) record: Commit,
    pub(super) stores: &'a mut Stores,
    pub(super) turn: &'a mut Turn,
    /// For a remote source's batch, the reports that its task puts in the unit of work at its own queue manager.
    remote_reports: Option<Vec<ReportMessage>>,
    new_tokens: Vec<QName>,
    /// The changes to claimed keys, which wait until the writes of their message are staged.
    claim_changes: Vec<(Claim, ClaimChange)>,
    /// The size of the batch when the unit began, or `None` if the unit was prepared earlier.
    batch_bytes: Option<usize>,
    has_ended: bool,
}

impl<'a> Unit<'a> {
    pub(super) fn begin(stores: &'a mut Stores, turn: &'a mut Turn) -> Self {
        let mut unit = Self::resume(turn.batch.new_unit(), stores, turn);
        unit.batch_bytes = Some(unit.turn.batch.bytes());
        unit
    }

    /// Begins a unit that will be prepared, and therefore cannot put to the embedded queue manager.
    pub(super) fn begin_remote(stores: &'a mut Stores, turn: &'a mut Turn) -> Self {
        let mut unit = Self::begin(stores, turn);
        unit.remote_reports = Some(Vec::new());
        unit
    }

    /// Continues a prepared unit, to commit it or back it out.
    pub(super) fn resume(id: UnitId, stores: &'a mut Stores, turn: &'a mut Turn) -> Self {
        let record = Commit { unit: Some(id), ..Commit::default() };
        Self {
            id,
            record,
            stores,
            turn,
            remote_reports: None,
            new_tokens: Vec::new(),
            claim_changes: Vec::new(),
            batch_bytes: None,
            has_ended: false,
        }
    }

    pub(super) fn is_remote(&self) -> bool {
        self.remote_reports.is_some()
    }

    pub(super) fn add_reply_token(
        &mut self,
        token: QName,
        device: DeviceName,
        queue: QName,
    ) -> Result<(), Reason> {
        if self.stores.tokens.add(token, device, queue, &mut self.record)? {
            self.new_tokens.push(token);
        }
        Ok(())
    }

    /// Finds the message that has taken a key of one that has passed the exits earlier.
    pub(super) fn find_duplicate(&self, trail: &Trail) -> Option<Duplicate> {
        self.stores.exit_state.find_duplicate(trail, Some(self.id), self.turn.now.wall_ms)
    }

    /// Discards a duplicate that its exit has accepted, and returns the explanation for `trace`.
    pub(super) fn discard(&mut self, duplicate: &Duplicate) -> String {
        self.keep_through_restart(duplicate.non_persistent_first().as_slice());
        self.stores.exit_state.discard(duplicate)
    }

    /// Does that, and records it for `trace`.
    pub(super) fn discard_and_trace(&mut self, duplicate: &Duplicate, msg_id: MsgId) {
        let why = self.discard(duplicate);
        self.stores.area.note_discarded_by_exit(None, &msg_id, &why);
    }

    pub(super) fn change_claims(&mut self, claims: &[Claim], change: ClaimChange) {
        self.claim_changes.extend(claims.iter().map(|claim| (claim.clone(), change)));
    }

    /// Adds the state that the exits wrote for an accepted message, and then the changes to claimed keys so far.
    pub(super) fn stage_state(&mut self, used: Option<&StateUse>) {
        let now_ms = self.turn.now.wall_ms;
        if let Some(used) = used {
            self.keep_through_restart(&used.non_persistent_firsts());
        }
        self.stores.exit_state.stage(used, self.id, now_ms);
        for (claim, change) in self.claim_changes.drain(..) {
            self.stores.exit_state.change_claim(&claim, change, self.id, now_ms);
        }
    }

    pub(super) fn commit(mut self, participant: &mut impl Participant) {
        self.stage_state(None);
        let Self { id, record, stores, turn, batch_bytes, .. } = &mut self;
        stores.area.seal_unit(turn.mqe_now(), *id, record);
        stores.segments.commit_unit(*id, record);
        stores.exit_state.commit_unit(*id, record, turn.now.wall_ms);

        // A blocked source ends an empty unit at every attempt, which must not use up a full disk's reserve.
        let has_written = *batch_bytes != Some(turn.batch.bytes());
        if has_written || !record.kills.is_empty() || !record.changes.is_empty() {
            turn.batch.commit(std::mem::take(record));
        }

        stores.queue_manager.on_commit(turn.qmgr_now(), *id, &mut turn.batch, &mut turn.mq_effects);
        stores.area.on_commit(turn.mqe_now(), *id, &mut turn.batch, &mut turn.area_effects);
        participant.on_unit_ended(*id, true);
        for outbox in stores.outbox.on_commit(*id) {
            stores.readers.wake(&outbox);
        }
        self.has_ended = true;
    }

    /// Makes the unit durable but not visible. Returns the reports that its source must put.
    pub(super) fn prepare(mut self, note: Bytes) -> Vec<ReportMessage> {
        self.stores.area.prepare_unit(self.id, &mut self.turn.batch);
        if let Some(change) = self.stores.exit_state.hold_unit(self.id) {
            self.turn.batch.keyed(Some(self.id), change);
        }
        self.turn.batch.prepare(Prepare { unit: self.id, kills: Vec::new(), note });
        self.has_ended = true;
        self.remote_reports.take().unwrap_or_default()
    }

    pub(super) fn back_out(mut self, participant: &mut impl Participant) {
        self.undo(participant);
        self.has_ended = true;
    }

    pub(super) fn commit_or_back_out(self, has_succeeded: bool, participant: &mut impl Participant) {
        if has_succeeded { self.commit(participant) } else { self.back_out(participant) }
    }

    /// Backs out everything so far, and continues as a new unit.
    pub(super) fn restart(&mut self, participant: &mut impl Participant) {
        self.undo(participant);
        self.id = self.turn.batch.new_unit();
        self.record = Commit { unit: Some(self.id), ..Commit::default() };
    }

    /// Protects the non-persistent messages with these claims, because the sender of a discarded duplicate now relies on them.
    fn keep_through_restart(&mut self, claims: &[Claim]) {
        for claim in claims {
            self.stores.watched.keep(claim, &mut self.stores.queue_manager, &mut self.record);
        }
    }

    fn undo(&mut self, participant: &mut impl Participant) {
        for token in self.new_tokens.drain(..) {
            self.stores.tokens.remove(&token);
        }
        self.stores.queue_manager.unit_dropped(self.id, &mut self.turn.batch);
        self.stores.exit_state.forget_unit(self.id);
        self.claim_changes.clear();
        participant.on_unit_ended(self.id, false);

        let mut written = self.stores.area.on_rollback(self.id);
        written.extend(self.stores.outbox.unit_dropped(self.id));
        written.extend(self.stores.segments.unit_dropped(self.id));
        let was_prepared = self.batch_bytes.is_none();
        if was_prepared || !written.is_empty() {
            self.turn.batch.back_out(self.id, written);
        }
    }
}

impl Drop for Unit<'_> {
    fn drop(&mut self) {
        debug_assert!(self.has_ended || std::thread::panicking(), "a unit was dropped without an outcome");
    }
}
