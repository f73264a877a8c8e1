//! Puts from devices (exactly-once.md#device-to-mq).
//!
//! The caller first calls [`Area::put_arrived`]. For [`PutCheck::New`] it runs the exits and checks
//! permissions. It then calls one of:
//!
//! - [`Area::put_in_unit`] in the unit of the put, followed by [`Area::put_answer`]
//! - [`Area::put_refused`]
//! - [`Area::put_busy`]
//!
//! If the response must wait until a remote queue manager has the message, the caller uses
//! [`Area::put_in_unit_with_entry`] instead. The put history then records the outbox entry, so that a
//! repeated put also waits for [`Area::on_outbox_entries_completed`].

use bytes::Bytes;
use mq_wire::Reason;
use store::{Batch, Commit, Id};

use crate::area::Area;
use crate::area::common::AreaEffect;
use crate::area::messages::Counter;
use crate::area::sessions::Checkpoint;
use crate::area::sessions::{Decision, PacketIdClaim, PutCheck, PutConflict, PutDigest, Repeat, WillId};
use crate::frame::{Put, PutOutcome};
use crate::{ConnId, DeviceName, Incarnation, Now, RequestId, Sequence};

impl Area {
    /// Checks whether an incoming put is new. A repeated put gets its original outcome as the response.
    pub fn put_arrived(
        &mut self,
        conn: ConnId,
        request: RequestId,
        sequence: Sequence,
        out: &mut Vec<AreaEffect>,
    ) -> PutCheck {
        self.exchange().put_arrived(conn, request, sequence, out)
    }

    /// Like [`Area::put_arrived`], but refuses a put that differs from the earlier one with its number.
    #[doc(hidden)]
    pub fn put_arrived_with_digest(
        &mut self,
        conn: ConnId,
        request: RequestId,
        sequence: Sequence,
        digest: PutDigest,
        out: &mut Vec<AreaEffect>,
    ) -> (PutCheck, Option<Repeat>) {
        self.exchange().put_arrived_with_digest((conn, request), sequence, digest, out)
    }

    /// Returns the incarnation under which a connection's puts are numbered.
    #[doc(hidden)]
    pub fn put_incarnation(&self, conn: ConnId) -> Option<Incarnation> {
        self.sessions.put_incarnation(conn)
    }

    /// Checks the put again, and if it is still new, adds the updated put history to `commit`. Call it once,
    /// in the same turn, just before the commit is added to the batch.
    pub fn put_in_unit(
        &mut self,
        conn: ConnId,
        sequence: Sequence,
        commit: &mut Commit,
    ) -> Result<(), PutConflict> {
        self.exchange().record_decision(conn, sequence, Decision::Accepted, commit)
    }

    /// Like [`Area::put_in_unit`], for a put whose response waits for an outbox entry that is created in the
    /// same unit. Call [`Area::put_waits`] once the commit is in the batch.
    pub fn put_in_unit_with_entry(
        &mut self,
        conn: ConnId,
        sequence: Sequence,
        entry: Id,
        commit: &mut Commit,
    ) -> Result<(), PutConflict> {
        self.exchange().record_decision(conn, sequence, Decision::AwaitingOutbox(entry), commit)
    }

    /// Defers the response to a recorded put until its outbox entry completes. After the maximum wait for a
    /// request, the device gets BUSY, which is not an outcome, and repeats the put.
    pub fn put_waits(&mut self, now: Now, conn: ConnId, request: RequestId, sequence: Sequence) {
        self.exchange().put_waits(now, conn, request, sequence);
    }

    /// Records the outcomes of the puts that waited for these outbox entries, and responds to them. `commit`
    /// must complete the entries and then be added to the batch. `refused` is the reason if the entries can
    /// never be put.
    pub fn on_outbox_entries_completed(
        &mut self,
        entries: &[Id],
        refused: Option<Reason>,
        commit: &mut Commit,
        batch: &Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        self.exchange().on_outbox_entries_completed(entries, refused, commit, batch, out);
    }

    /// Returns whether a put is waiting for this outbox entry.
    pub fn is_awaited(&self, entry: Id) -> bool {
        self.sessions.deferred_puts().contains_key(&entry)
    }

    /// Returns the device whose put is waiting for this outbox entry.
    pub fn device_awaiting_entry(&self, entry: Id) -> Option<DeviceName> {
        Some(self.registry[self.sessions.deferred_puts().get(&entry)?.device].name)
    }

    /// Returns the number of puts that are waiting for outbox entries.
    pub fn puts_waiting(&self) -> usize {
        self.sessions.deferred_puts().len()
    }

    /// Returns the outbox entries that puts are waiting for.
    pub fn awaited_entries(&self) -> impl Iterator<Item = Id> {
        self.sessions.deferred_puts().keys().copied()
    }

    /// Sends the response to a put whose unit was added to the batch, or whose outcome came from
    /// [`PutConflict::Seen`].
    pub fn put_answer(
        &mut self,
        conn: ConnId,
        request: RequestId,
        sequence: Sequence,
        outcome: PutOutcome,
        batch: &Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let position = (!batch.is_empty()).then(|| batch.position());
        self.exchange().put_answer((conn, request), sequence, outcome, position, out);
    }

    /// Refuses a put permanently. The refusal is recorded in the put history like any other outcome.
    pub fn put_refused(
        &mut self,
        conn: ConnId,
        request: RequestId,
        sequence: Sequence,
        reason: Reason,
        batch: &mut Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let mut commit = Commit::default();
        let outcome =
            match self.exchange().record_decision(conn, sequence, Decision::Refused(reason), &mut commit) {
                Ok(()) => PutOutcome::Refused(reason),
                Err(PutConflict::Seen(outcome)) => outcome,
                Err(PutConflict::Fenced) => return,
            };
        batch.commit(commit);
        self.put_answer(conn, request, sequence, outcome, batch, out);
    }

    /// Responds BUSY without recording an outcome. Later puts of the session are refused until this one is
    /// repeated.
    pub fn put_busy(
        &mut self,
        conn: ConnId,
        request: RequestId,
        sequence: Sequence,
        retry_after_ms: u32,
        out: &mut Vec<AreaEffect>,
    ) {
        self.exchange().put_busy((conn, request), sequence, retry_after_ms, out);
    }

    /// Withdraws a put that got a BUSY response and will not be repeated, so that later puts can proceed.
    /// Returns whether it still has no outcome, or `None` if the connection has lost its session.
    #[doc(hidden)]
    pub fn withdraw_put(&mut self, conn: ConnId, sequence: Sequence) -> Option<bool> {
        self.sessions.withdraw_put(conn, sequence)
    }

    /// Counts puts that the put history does not record, in the unit of this commit.
    #[doc(hidden)]
    pub fn count_puts(&mut self, device: &DeviceName, counter: Counter, count: u64, commit: &mut Commit) {
        if let Some(found) = self.registry.find(device) {
            self.messages.count_lazily(Some(found.number), counter, count, commit);
        }
    }

    /// Records in the unit of an accepted put that it holds a QoS 2 packet id, and the correlation data for
    /// its reply.
    pub fn remember_put(
        &mut self,
        conn: ConnId,
        claim: Option<(u16, PacketIdClaim)>,
        correlation: Option<Bytes>,
        commit: &mut Commit,
    ) {
        self.sessions.remember_put(conn, claim, correlation, commit);
    }

    /// Reserves an incarnation under which the device can number its own puts.
    pub fn reserve_incarnation(&mut self, conn: ConnId, batch: &mut Batch) -> Option<Incarnation> {
        let number = self.sessions.number_of(conn)?;
        let reserved = Incarnation(self.registry.device(number).highest_incarnation.0.checked_add(1)?);
        self.exchange().update_device(number, batch, |device| device.highest_incarnation = reserved);
        Some(reserved)
    }

    /// Like [`Self::reserve_incarnation`], unless the number is above the checkpoint's range. With `None`, any is expected.
    #[doc(hidden)]
    pub fn reserve_for_checkpoint(
        &mut self,
        conn: ConnId,
        checkpoint: Option<Checkpoint>,
        batch: &mut Batch,
    ) -> Option<Incarnation> {
        self.exchange().reserve_for_checkpoint(conn, checkpoint, batch)
    }

    /// Selects the incarnation for the next put: a reserved one, or with `None` the caller's own numbering.
    /// No other put may be in flight. The first use of a reserved incarnation invalidates the earlier ones.
    /// Returns whether the selection is valid.
    pub fn select_put_incarnation(
        &mut self,
        conn: ConnId,
        reserved: Option<Incarnation>,
        batch: &mut Batch,
    ) -> Option<bool> {
        self.exchange().select_put_incarnation(conn, reserved, batch)
    }

    /// Returns some of the wills that are due. Any that the caller does not complete are returned again after
    /// a few seconds.
    pub fn take_due_wills(&mut self, now_ms: u64) -> Vec<(WillId, DeviceName, Put)> {
        self.sessions.take_due_wills(now_ms, &self.registry)
    }

    /// Returns the wills of a device's earlier connections, oldest first. They must be completed before its
    /// next publication.
    #[doc(hidden)]
    pub fn pending_wills(&self, device: &DeviceName) -> Vec<(WillId, DeviceName, Put)> {
        self.registry.find(device).map(|device| self.sessions.pending_wills(device)).unwrap_or_default()
    }

    /// Returns whether a will has yet to be put.
    pub fn has_will(&self, id: WillId) -> bool {
        self.sessions.has_will(id)
    }

    /// Removes a will in the unit of this commit.
    pub fn remove_will(&mut self, id: WillId, commit: &mut Commit) {
        self.sessions.remove_will(id, commit);
    }
}
