//! Puts from devices: duplicate detection, credit, BUSY responses, and the put history, which is updated in
//! the unit of the put (exactly-once.md#device-to-mq).

mod history;
mod repeats;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mq_wire::Reason;
use store::{Batch, Commit, Id, Position};

use super::hosted::UNNUMBERED;
use super::link::Link;
use super::{Exchange, Sessions};
use crate::area::common::{AreaEffect, DeviceNumber, jitter_ms, keys};
use crate::area::messages::{Counter, Transaction};
use crate::area::registry::Role;
use crate::frame::{ErrorCode, Frame, PutOutcome};
use crate::{ConnId, DeviceName, Incarnation, Now, RequestId, Sequence};
pub use history::PutDigest;
use history::PutStatus;
pub(crate) use history::{Decision, PutHistory};
pub use repeats::Repeat;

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
    /// The put is a repeat whose outbox entry has not completed. Call [`Area::put_waits`](crate::area::Area::put_waits).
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
pub(crate) struct DeferredPut {
    pub(crate) device: DeviceNumber,
    pub(crate) incarnation: Incarnation,
    pub(crate) sequence: u64,
}

pub(crate) type PutHistories = Box<[(Incarnation, PutHistory)]>;

impl Sessions {
    pub(crate) fn put_histories(&self, number: DeviceNumber) -> &[(Incarnation, PutHistory)] {
        &self.put_histories[number]
    }

    pub(crate) fn put_incarnation(&self, conn: ConnId) -> Option<Incarnation> {
        self.link_of(conn).map(|link| link.incarnation)
    }

    pub(crate) fn deferred_puts(&self) -> &BTreeMap<Id, DeferredPut> {
        &self.deferred_puts
    }

    /// Replaces a device's put histories.
    pub(crate) fn replace_put_histories(
        &mut self,
        number: DeviceNumber,
        histories: PutHistories,
        commit: &mut Commit,
    ) {
        for (incarnation, history) in std::mem::take(&mut self.put_histories[number]) {
            self.drop_put_history(number, incarnation, &history, commit);
        }
        for (incarnation, history) in &histories {
            commit.set(keys::puts(number, *incarnation), history.to_bytes());
        }
        self.put_histories[number] = histories;
    }

    pub(crate) fn withdraw_put(&mut self, conn: ConnId, sequence: Sequence) -> Option<bool> {
        self.link_of_mut(conn)?.busy_sequence.take_if(|busy| *busy == sequence);
        Some(self.put_status(self.link_of(conn)?, sequence) == PutStatus::New)
    }

    pub(super) fn put_history(&self, number: DeviceNumber, incarnation: Incarnation) -> Option<&PutHistory> {
        self.put_histories[number].iter().find(|(other, _)| *other == incarnation).map(|(_, history)| history)
    }

    pub(super) fn recover_puts(
        &mut self,
        number: DeviceNumber,
        incarnation: Incarnation,
        history: PutHistory,
    ) {
        let deferred = history
            .deferred_puts()
            .map(|(sequence, id)| (id, DeferredPut { device: number, incarnation, sequence }));
        self.deferred_puts.extend(deferred);
        // The keys are sorted by incarnation, so appending preserves the order.
        let histories = &mut self.put_histories[number];
        *histories = std::mem::take(histories).into_iter().chain([(incarnation, history)]).collect();
    }

    /// Responds BUSY to all waiting puts of a connection once one of them has timed out, because the device
    /// then repeats all later puts too.
    pub(super) fn expire_deferred_puts(
        &mut self,
        number: DeviceNumber,
        now: Instant,
        out: &mut Vec<AreaEffect>,
    ) {
        let links = self.links_mut(number);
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

    fn put_history_mut(&mut self, number: DeviceNumber, incarnation: Incarnation) -> Option<&mut PutHistory> {
        self.put_histories[number]
            .iter_mut()
            .find(|(other, _)| *other == incarnation)
            .map(|(_, history)| history)
    }

    fn put_status(&self, link: &Link, sequence: Sequence) -> PutStatus {
        match self.put_history(link.number, link.incarnation) {
            Some(history) => history.lookup(sequence),
            None if sequence.0 == 0 => PutStatus::TooOld,
            None => PutStatus::New,
        }
    }

    /// Refuses a connection's later puts until this one is repeated.
    fn block_after(&mut self, conn: ConnId, sequence: Sequence) {
        if let Some(link) = self.link_of_mut(conn) {
            link.busy_sequence = Some(link.busy_sequence.map_or(sequence, |busy| busy.min(sequence)));
        }
    }

    /// Starts the put history of an incarnation. Drops the oldest ones, but never one that is in use. HTTP uses two of its own.
    fn add_put_history(
        &mut self,
        number: DeviceNumber,
        incarnation: Incarnation,
        active: Incarnation,
        commit: &mut Commit,
    ) {
        let mut histories = std::mem::take(&mut self.put_histories[number]).into_vec();
        histories.push((incarnation, PutHistory::default()));
        histories.sort_by_key(|(other, _)| *other);
        let numbered = self.session(number).map_or(UNNUMBERED, |session| session.http_incarnation);
        let in_use = [incarnation, active, numbered, UNNUMBERED];
        let surplus = histories.len().saturating_sub(INCARNATIONS_MAX);
        for (other, history) in histories.extract_if(.., |(other, _)| !in_use.contains(other)).take(surplus) {
            self.drop_put_history(number, other, &history, commit);
        }
        self.put_histories[number] = histories.into_boxed_slice();
    }

    fn drop_put_history(
        &mut self,
        number: DeviceNumber,
        incarnation: Incarnation,
        history: &PutHistory,
        commit: &mut Commit,
    ) {
        commit.remove(keys::puts(number, incarnation));
        history.deferred_puts().for_each(|(_, id)| _ = self.deferred_puts.remove(&id));
    }
}

impl Exchange<'_> {
    pub(crate) fn put_arrived(
        &mut self,
        conn: ConnId,
        request: RequestId,
        sequence: Sequence,
        out: &mut Vec<AreaEffect>,
    ) -> PutCheck {
        self.require_resumed(conn, request, out);
        let Some(link) = self.sessions.link_of(conn).filter(|link| link.resumed) else {
            return PutCheck::Done;
        };
        let device = &self.registry[link.number];
        let answer = |outcome| Frame::PutAnswer(sequence, outcome);
        // A put that is already waiting on this connection counts only once against the credit.
        let is_repeated = link.deferred_puts.contains_key(&sequence);
        if link.busy_sequence.is_some_and(|busy| sequence > busy) {
            out.push(AreaEffect::Frame {
                conn,
                needs: None,
                request,
                frame: answer(PutOutcome::Busy(BUSY_RETRY_MS)),
            });
            return PutCheck::Done;
        }
        let check = match self.sessions.put_status(link, sequence) {
            PutStatus::New | PutStatus::AwaitingOutbox
                if link.puts_in_flight >= self.settings.limits.put_credit && !is_repeated =>
            {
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
            PutStatus::New if self.messages.is_low_on_disk() || device.role() == Role::Leaving => {
                let frame = answer(PutOutcome::Busy(BUSY_RETRY_MS + jitter_ms(conn)));
                out.push(AreaEffect::Frame { conn, needs: None, request, frame });
                self.sessions.block_after(conn, sequence);
                return PutCheck::Done;
            }
            PutStatus::Duplicate(outcome) => {
                self.respond(device.number, (conn, request), answer(outcome), out);
                PutCheck::Done
            }
            PutStatus::New => PutCheck::New(device.name),
            PutStatus::AwaitingOutbox => PutCheck::Waits,
        };
        if let Some(link) = self.sessions.link_of_mut(conn) {
            link.busy_sequence.take_if(|busy| *busy == sequence);
            link.puts_in_flight += u32::from(check != PutCheck::Done && !is_repeated);
        }
        check
    }

    pub(crate) fn put_waits(&mut self, now: Now, conn: ConnId, request: RequestId, sequence: Sequence) {
        let until = now.instant + Duration::from_millis(self.settings.limits.wait_ms_max.into());
        let Some(link) = self.sessions.link_of_mut(conn) else { return };
        link.deferred_puts.insert(sequence, (request, until));
        let number = link.number;
        self.set_timer(number);
    }

    pub(crate) fn on_outbox_entries_completed(
        &mut self,
        entries: &[Id],
        refused: Option<Reason>,
        commit: &mut Commit,
        batch: &Batch,
        out: &mut Vec<AreaEffect>,
    ) {
        let mut tx = Transaction::continuing(commit);
        let counter = if refused.is_some() { Counter::PutRefused } else { Counter::PutTaken };
        let mut touched = BTreeSet::new();
        for entry in entries {
            let Some(DeferredPut { device: number, incarnation, sequence }) =
                self.sessions.deferred_puts.remove(entry)
            else {
                continue;
            };
            let history = self.sessions.put_history_mut(number, incarnation);
            if !history.is_some_and(|history| history.complete_entry(sequence, *entry, refused)) {
                continue;
            }
            self.messages.count(number, counter, 1, &mut tx);
            touched.insert((number, incarnation));
            let sequence = Sequence(sequence);
            if let Some(link) = self.sessions.links_mut(number).find(|link| link.incarnation == incarnation)
                && let Some((request, _)) = link.deferred_puts.remove(&sequence)
            {
                link.puts_in_flight = link.puts_in_flight.saturating_sub(1);
                let frame =
                    Frame::PutAnswer(sequence, refused.map_or(PutOutcome::Taken, PutOutcome::Refused));
                out.push(AreaEffect::Frame {
                    conn: link.conn,
                    needs: Some(batch.position()),
                    request,
                    frame,
                });
            }
        }
        for (number, incarnation) in touched {
            if let Some(history) = self.sessions.put_history(number, incarnation) {
                tx.set(keys::puts(number, incarnation), history.to_bytes());
            }
            self.set_timer(number);
        }
        *commit = self.messages.save(tx, Some(batch.position()));
    }

    /// Sends the response to a put. `position` is that of the batch with its changes, if there are any.
    pub(crate) fn put_answer(
        &mut self,
        (conn, request): (ConnId, RequestId),
        sequence: Sequence,
        outcome: PutOutcome,
        position: Option<Position>,
        out: &mut Vec<AreaEffect>,
    ) {
        // A fenced connection gets no response. The device will repeat the put.
        let Some(number) = self.sessions.link_of_mut(conn).map(|link| link.end_put(sequence)) else { return };
        self.messages.record_change(number, position.unwrap_or_default());
        self.respond(number, (conn, request), Frame::PutAnswer(sequence, outcome), out);
    }

    pub(crate) fn put_busy(
        &mut self,
        (conn, request): (ConnId, RequestId),
        sequence: Sequence,
        retry_after_ms: u32,
        out: &mut Vec<AreaEffect>,
    ) {
        match self.sessions.link_of(conn).map(|link| self.sessions.put_status(link, sequence)) {
            None => {}
            // Blocking later puts until this one is repeated would block them for ever.
            Some(PutStatus::Duplicate(outcome)) => {
                self.put_answer((conn, request), sequence, outcome, None, out);
            }
            Some(_) => {
                self.sessions.link_of_mut(conn).map(|link| link.end_put(sequence));
                self.sessions.block_after(conn, sequence);
                let frame = Frame::PutAnswer(sequence, PutOutcome::Busy(retry_after_ms));
                out.push(AreaEffect::Frame { conn, needs: None, request, frame });
            }
        }
    }

    /// Checks a put again, and if it is still new, adds the updated put history to `commit`.
    pub(crate) fn record_decision(
        &mut self,
        conn: ConnId,
        sequence: Sequence,
        decision: Decision,
        commit: &mut Commit,
    ) -> Result<(), PutConflict> {
        let link = self.sessions.link_of(conn).ok_or(PutConflict::Fenced)?;
        let Link { number, incarnation, .. } = *link;
        // An earlier put got BUSY while this one was in the exits, so this one must wait to preserve the
        // order.
        if link.busy_sequence.is_some_and(|busy| sequence > busy) {
            return Err(PutConflict::Seen(PutOutcome::Busy(BUSY_RETRY_MS)));
        }
        let retry_ms = match self.sessions.put_status(link, sequence) {
            PutStatus::Duplicate(outcome) => return Err(PutConflict::Seen(outcome)),
            PutStatus::TooOld => return Err(PutConflict::Fenced),
            // When the device repeats the put, `put_arrived` finds that it is waiting.
            PutStatus::AwaitingOutbox => Some(BUSY_RETRY_MS),
            PutStatus::New => self.messages.is_low_on_disk().then(|| BUSY_RETRY_MS + jitter_ms(conn)),
        };
        if let Some(retry_ms) = retry_ms {
            self.sessions.block_after(conn, sequence);
            return Err(PutConflict::Seen(PutOutcome::Busy(retry_ms)));
        }
        let mut tx = Transaction::continuing(commit);
        if self.sessions.put_history(number, incarnation).is_none() {
            self.sessions.add_put_history(
                number,
                incarnation,
                self.registry.device(number).active_incarnation,
                &mut tx,
            );
        }
        let digest = self.sessions.link_of_mut(conn).and_then(|link| link.put_digests.remove(&sequence));
        if let Some(history) = self.sessions.put_history_mut(number, incarnation) {
            history.record(sequence, decision);
            if let Some(digest) = digest {
                history.set_digest(sequence, digest);
            }
            tx.set(keys::puts(number, incarnation), history.to_bytes());
        }
        if decision == Decision::Refused(Reason::NOT_AUTHORIZED) {
            self.messages.count(number, Counter::PutNotAuthorized, 1, &mut tx);
        }
        match decision {
            Decision::Accepted => self.messages.count(number, Counter::PutTaken, 1, &mut tx),
            Decision::Refused(_) => self.messages.count(number, Counter::PutRefused, 1, &mut tx),
            // The put is counted when its outbox entry completes.
            Decision::AwaitingOutbox(id) => {
                self.sessions
                    .deferred_puts
                    .insert(id, DeferredPut { device: number, incarnation, sequence: sequence.0 });
            }
        }
        *commit = self.messages.save(tx, None);
        Ok(())
    }
}

impl Link {
    /// Stops counting a put against the credit, and returns the device.
    fn end_put(&mut self, sequence: Sequence) -> DeviceNumber {
        self.puts_in_flight = self.puts_in_flight.saturating_sub(1);
        self.put_digests.remove(&sequence);
        self.number
    }
}

#[cfg(test)]
mod tests;
