//! Puts from devices: duplicate detection, credit, BUSY responses, and the put history, which is updated in
//! the unit of the put (exactly-once.md#device-to-mq).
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

mod history;
mod repeats;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use mq_wire::Reason;
use store::{Batch, Commit, DiskSpace, Id};

pub use self::history::PutDigest;
pub(super) use self::history::PutHistory;
use self::history::{Decision, PutStatus};
pub use self::repeats::Repeat;
use super::counters::Counter;
use super::device::Device;
use super::hosted::UNNUMBERED;
use super::sessions::jitter_ms;
use super::{Area, AreaEffect, Role, keys};
use crate::frame::{ErrorCode, Frame, PutOutcome};
use crate::{ConnId, DeviceName, Incarnation, Now, RequestId, Sequence};

/// The number of most recent sequence numbers whose outcomes are kept. This is also the upper bound for the
/// credit.
pub(crate) const CREDIT_MAX: u64 = 256;
/// The number of incarnations whose put histories are kept (exactly-once.md#gateway-to-device).
const INCARNATIONS_MAX: usize = 8;
/// The base retry delay in a BUSY response.
const BUSY_RETRY_MS: u32 = 1_000;

/// The caller's next step for a put that has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutCheck {
    /// The put is new. Process it on behalf of this device.
    New(DeviceName),
    /// The put is a repeat whose outbox entry has not completed. Call [`Area::put_waits`].
    Waits,
    /// A response was sent or the connection was closed. There is nothing more to do.
    Done,
}

/// The reason why a put must not be added to its unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PutConflict {
    /// A newer session has replaced this one. The device will repeat the put.
    #[error("the put's session has ended")]
    Fenced,
    /// The put got an outcome in the meantime. Respond with this outcome.
    #[error("the put already has an outcome")]
    Seen(PutOutcome),
}

/// A put whose response waits until its outbox entry has completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DeferredPut {
    pub(super) device: u32,
    pub(super) incarnation: Incarnation,
    pub(super) sequence: u64,
}

impl Area {
    /// Checks whether an incoming put is new. A repeated put gets its original outcome as the response.
    pub fn put_arrived(
        &mut self,
        conn: ConnId,
        request: RequestId,
        sequence: Sequence,
        out: &mut Vec<AreaEffect>,
    ) -> PutCheck {
        let Some(number) = self.require_resumed(conn, request, out) else { return PutCheck::Done };
        let credit = self.settings.limits.put_credit.min(CREDIT_MAX as u32);
        let Some(device) = self.devices.get_mut(number) else { return PutCheck::Done };
        let (name, last_change) = (device.name, device.last_change());
        let Some(link) = device.link_for(conn) else { return PutCheck::Done };
        let (busy, in_flight, incarnation) = (link.busy_sequence, link.puts_in_flight, link.incarnation);
        // A put that is already waiting on this connection counts only once against the credit.
        let repeated = link.deferred_puts.contains_key(&sequence);
        if busy.is_some_and(|busy| sequence > busy) {
            let frame = Frame::PutAnswer(sequence, PutOutcome::Busy(BUSY_RETRY_MS));
            out.push(AreaEffect::Frame { conn, needs: None, request, frame });
            return PutCheck::Done;
        }
        let status = lookup(&device.put_histories, incarnation, sequence);
        match status {
            PutStatus::New | PutStatus::AwaitingOutbox if in_flight >= credit && !repeated => {
                self.close_with_error(
                    conn,
                    request,
                    ErrorCode::CREDIT,
                    "more puts than the credit allows",
                    out,
                );
                return PutCheck::Done;
            }
            PutStatus::TooOld => {
                let text = "a sequence number older than the put history";
                self.close_with_error(conn, request, ErrorCode::SEQUENCE, text, out);
                return PutCheck::Done;
            }
            PutStatus::New
                if self.disk_space == DiskSpace::Short || self.moves.role(number) == Role::Leaving =>
            {
                // Respond as `put_busy` would: record no outcome, and block later puts until this one is
                // repeated.
                let retry_ms = BUSY_RETRY_MS + jitter_ms(conn);
                let frame = Frame::PutAnswer(sequence, PutOutcome::Busy(retry_ms));
                out.push(AreaEffect::Frame { conn, needs: None, request, frame });
                if let Some(link) = device.link_for_mut(conn) {
                    link.busy_sequence = Some(sequence);
                }
                return PutCheck::Done;
            }
            PutStatus::Duplicate(outcome) => {
                let frame = Frame::PutAnswer(sequence, outcome);
                out.push(AreaEffect::Frame { conn, needs: Some(last_change), request, frame });
            }
            PutStatus::New | PutStatus::AwaitingOutbox => {}
        }
        let check = match status {
            PutStatus::New => PutCheck::New(name),
            PutStatus::AwaitingOutbox => PutCheck::Waits,
            PutStatus::Duplicate(_) | PutStatus::TooOld => PutCheck::Done,
        };
        if let Some(link) = device.link_for_mut(conn) {
            if busy == Some(sequence) {
                link.busy_sequence = None;
            }
            link.puts_in_flight += u32::from(check != PutCheck::Done && !repeated);
        }
        check
    }

    /// Checks the put again, and if it is still new, adds the updated put history to `commit`. Call it once,
    /// in the same turn, just before the commit is added to the batch.
    pub fn put_in_unit(
        &mut self,
        conn: ConnId,
        sequence: Sequence,
        commit: &mut Commit,
    ) -> Result<(), PutConflict> {
        self.record_decision(conn, sequence, Decision::Accepted, commit)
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
        self.record_decision(conn, sequence, Decision::AwaitingOutbox(entry), commit)
    }

    /// Defers the response to a recorded put until its outbox entry completes. After the maximum wait for a
    /// request, the device gets BUSY, which is not an outcome, and repeats the put.
    pub fn put_waits(&mut self, now: Now, conn: ConnId, request: RequestId, sequence: Sequence) {
        let until = now.instant + Duration::from_millis(self.settings.limits.wait_ms_max.into());
        let Some(number) = self.links.get(&conn).copied() else { return };
        let Some(link) = self.devices.get_mut(number).and_then(|device| device.link_for_mut(conn)) else {
            return;
        };
        link.deferred_puts.insert(sequence, (request, until));
        self.set_timer(number);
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
        let mut touched = BTreeSet::new();
        for entry in entries {
            let Some(DeferredPut { device: number, incarnation, sequence }) =
                self.deferred_puts.remove(entry)
            else {
                continue;
            };
            let Some(device) = self.devices.get_mut(number) else { continue };
            let history = device
                .put_histories
                .iter_mut()
                .find(|(other, _)| *other == incarnation)
                .map(|(_, history)| history);
            if !history.is_some_and(|history| history.complete_entry(sequence, *entry, refused)) {
                continue;
            }
            device.count(if refused.is_some() { Counter::PutRefused } else { Counter::PutTaken }, 1);
            device.record_change(batch.position(), &mut self.last_change);
            touched.insert((number, incarnation));
            let needs = Some(device.last_change());
            let outcome = refused.map_or(PutOutcome::Taken, PutOutcome::Refused);
            let sequence = Sequence(sequence);
            let Some(link) = device.links_mut().find(|link| link.incarnation == incarnation) else {
                continue;
            };
            if let Some((request, _)) = link.deferred_puts.remove(&sequence) {
                link.puts_in_flight = link.puts_in_flight.saturating_sub(1);
                let (conn, frame) = (link.conn, Frame::PutAnswer(sequence, outcome));
                out.push(AreaEffect::Frame { conn, needs, request, frame });
            }
        }
        for (number, incarnation) in touched {
            let Some(device) = self.devices.get_mut(number) else { continue };
            if let Some((_, history)) = device.put_histories.iter().find(|(other, _)| *other == incarnation) {
                commit.set(keys::puts(number, incarnation), history.to_bytes());
            }
            device.commit_counters(commit);
            self.set_timer(number);
        }
    }

    /// Returns whether a put is waiting for this outbox entry.
    pub fn is_awaited(&self, entry: Id) -> bool {
        self.deferred_puts.contains_key(&entry)
    }

    /// Returns the device whose put is waiting for this outbox entry.
    pub fn device_awaiting_entry(&self, entry: Id) -> Option<DeviceName> {
        let wait = self.deferred_puts.get(&entry)?;
        Some(self.devices.get(wait.device)?.name)
    }

    /// Returns the number of puts that are waiting for outbox entries.
    pub fn puts_waiting(&self) -> usize {
        self.deferred_puts.len()
    }

    /// Returns the outbox entries that puts are waiting for.
    pub fn awaited_entries(&self) -> impl Iterator<Item = Id> {
        self.deferred_puts.keys().copied()
    }

    /// Responds BUSY to all waiting puts of a connection once one of them has timed out, because the device
    /// then repeats all later puts too.
    pub(super) fn expire_deferred_puts(&mut self, number: u32, now: Instant, out: &mut Vec<AreaEffect>) {
        let links = self.devices.get_mut(number).into_iter().flat_map(Device::links_mut);
        for link in links.filter(|link| link.deferred_puts.values().any(|(_, until)| *until <= now)) {
            let waits = std::mem::take(&mut link.deferred_puts);
            let conn = link.conn;
            link.puts_in_flight = link.puts_in_flight.saturating_sub(waits.len() as u32);
            let lowest = waits.first_key_value().map(|(sequence, _)| *sequence);
            link.busy_sequence = [link.busy_sequence, lowest].into_iter().flatten().min();
            for (sequence, (request, _)) in waits {
                let frame = Frame::PutAnswer(sequence, PutOutcome::Busy(BUSY_RETRY_MS + jitter_ms(conn)));
                out.push(AreaEffect::Frame { conn, needs: None, request, frame });
            }
        }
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
        // A fenced connection gets no response. The device will repeat the put.
        let Some(device) = self.links.get(&conn).and_then(|number| self.devices.get_mut(*number)) else {
            return;
        };
        if !batch.is_empty() {
            device.record_change(batch.position(), &mut self.last_change);
        }
        let needs = Some(device.last_change());
        if let Some(link) = device.link_for_mut(conn) {
            link.puts_in_flight = link.puts_in_flight.saturating_sub(1);
            link.put_digests.remove(&sequence);
        }
        out.push(AreaEffect::Frame { conn, needs, request, frame: Frame::PutAnswer(sequence, outcome) });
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
        let outcome = match self.record_decision(conn, sequence, Decision::Refused(reason), &mut commit) {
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
        let Some(device) = self.links.get(&conn).and_then(|number| self.devices.get_mut(*number)) else {
            return;
        };
        let Some(incarnation) = device.link_for(conn).map(|link| link.incarnation) else { return };
        let (status, last_change) =
            (lookup(&device.put_histories, incarnation, sequence), device.last_change());
        let Some(link) = device.link_for_mut(conn) else { return };
        link.puts_in_flight = link.puts_in_flight.saturating_sub(1);
        link.put_digests.remove(&sequence);
        if let PutStatus::Duplicate(outcome) = status {
            // The put already has an outcome. Blocking later puts until it is repeated would block them for
            // ever.
            let frame = Frame::PutAnswer(sequence, outcome);
            return out.push(AreaEffect::Frame { conn, needs: Some(last_change), request, frame });
        }
        // The lowest BUSY put blocks all later ones.
        link.busy_sequence = Some(link.busy_sequence.map_or(sequence, |busy| busy.min(sequence)));
        let frame = Frame::PutAnswer(sequence, PutOutcome::Busy(retry_after_ms));
        out.push(AreaEffect::Frame { conn, needs: None, request, frame });
    }

    /// Withdraws a put that got a BUSY response and will not be repeated, so that later puts can proceed.
    /// Returns whether it still has no outcome, or `None` if the connection has lost its session.
    #[doc(hidden)]
    pub fn withdraw_put(&mut self, conn: ConnId, sequence: Sequence) -> Option<bool> {
        let device = self.devices.get_mut(*self.links.get(&conn)?)?;
        let link = device.link_for_mut(conn)?;
        link.busy_sequence.take_if(|busy| *busy == sequence);
        let incarnation = link.incarnation;
        Some(lookup(&device.put_histories, incarnation, sequence) == PutStatus::New)
    }

    /// Counts puts that the put history does not record, in the unit of this commit.
    #[doc(hidden)]
    pub fn count_puts(&mut self, device: &DeviceName, counter: Counter, count: u64, commit: &mut Commit) {
        let Some(device) = self.devices.number(device).and_then(|number| self.devices.get_mut(number)) else {
            return;
        };
        device.count(counter, count);
        // The space reserved on a full disk is only for draining the store. The next counter update stores
        // this count too.
        if self.disk_space != DiskSpace::Short {
            let key = keys::counters(device.number);
            commit.changes.retain(|change| change.key != key);
            device.commit_counters(commit);
        }
    }

    fn record_decision(
        &mut self,
        conn: ConnId,
        sequence: Sequence,
        decision: Decision,
        commit: &mut Commit,
    ) -> Result<(), PutConflict> {
        let Some(device) = self.links.get(&conn).and_then(|number| self.devices.get_mut(*number)) else {
            return Err(PutConflict::Fenced);
        };
        let Some(link) = device.link_for(conn) else { return Err(PutConflict::Fenced) };
        // An earlier put got BUSY while this one was in the exits, so this one must wait to preserve the
        // order.
        if link.busy_sequence.is_some_and(|busy| sequence > busy) {
            return Err(PutConflict::Seen(PutOutcome::Busy(BUSY_RETRY_MS)));
        }
        let incarnation = link.incarnation;
        match lookup(&device.put_histories, incarnation, sequence) {
            PutStatus::New => {}
            PutStatus::Duplicate(outcome) => return Err(PutConflict::Seen(outcome)),
            // Respond BUSY. When the device repeats the put, `put_arrived` finds that it is waiting.
            PutStatus::AwaitingOutbox => {
                if let Some(link) = device.link_for_mut(conn) {
                    link.busy_sequence = Some(sequence);
                }
                return Err(PutConflict::Seen(PutOutcome::Busy(BUSY_RETRY_MS)));
            }
            PutStatus::TooOld => return Err(PutConflict::Fenced),
        }
        if self.disk_space == DiskSpace::Short {
            if let Some(link) = device.link_for_mut(conn) {
                link.busy_sequence = Some(sequence);
            }
            return Err(PutConflict::Seen(PutOutcome::Busy(BUSY_RETRY_MS + jitter_ms(conn))));
        }
        if !device.put_histories.iter().any(|(other, _)| *other == incarnation) {
            let mut puts = std::mem::take(&mut device.put_histories).into_vec();
            puts.push((incarnation, PutHistory::default()));
            puts.sort_by_key(|(other, _)| *other);
            // Drop the oldest histories, but never one that is in use. HTTP uses two of its own.
            let numbered = self
                .hosted_sessions
                .sessions
                .get(&device.number)
                .map_or(UNNUMBERED, |session| session.http_incarnation);
            let in_use = [incarnation, device.active_incarnation, numbered, UNNUMBERED];
            let surplus = puts.len().saturating_sub(INCARNATIONS_MAX);
            for (other, history) in puts.extract_if(.., |(other, _)| !in_use.contains(other)).take(surplus) {
                commit.remove(keys::puts(device.number, other));
                for (_, id) in history.deferred_puts() {
                    self.deferred_puts.remove(&id);
                }
            }
            device.put_histories = puts.into_boxed_slice();
        }
        let digest = device.link_for_mut(conn).and_then(|link| link.put_digests.remove(&sequence));
        if let Some((_, history)) = device.put_histories.iter_mut().find(|(other, _)| *other == incarnation) {
            history.record(sequence, decision);
            if let Some(digest) = digest {
                history.set_digest(sequence, digest);
            }
            commit.set(keys::puts(device.number, incarnation), history.to_bytes());
        }
        if decision == Decision::Refused(Reason::NOT_AUTHORIZED) {
            device.count(Counter::PutNotAuthorized, 1);
        }
        match decision {
            Decision::Accepted => device.count(Counter::PutTaken, 1),
            Decision::Refused(_) => device.count(Counter::PutRefused, 1),
            // The put is counted when its outbox entry completes.
            Decision::AwaitingOutbox(id) => {
                let wait = DeferredPut { device: device.number, incarnation, sequence: sequence.0 };
                self.deferred_puts.insert(id, wait);
            }
        }
        device.commit_counters(commit);
        Ok(())
    }
}

fn lookup(puts: &[(Incarnation, PutHistory)], incarnation: Incarnation, sequence: Sequence) -> PutStatus {
    match puts.iter().find(|(other, _)| *other == incarnation) {
        Some((_, history)) => history.lookup(sequence),
        None if sequence.0 == 0 => PutStatus::TooOld,
        None => PutStatus::New,
    }
}

#[cfg(test)]
mod tests;
