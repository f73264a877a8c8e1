//! Simulates MQ for puts, reports and dead letters, by representing each as a key on the gateway's disk.

use bytes::Bytes;
use mq_wire::Reason;
use store::{Commit, Id};

use super::{Pair, PutMode, message_number};
use crate::area::{AreaEffect, PendingReport, PutConflict};
use crate::frame::PutOutcome;

/// The prefix of the keys that represent outbox entries.
const ENTRY: &[u8] = b"w";

impl Pair {
    /// Takes the oldest put from the exits, and handles it according to the current [`PutMode`] setting.
    pub(in super::super) fn finish_next_put(&mut self) {
        let Some((conn, request, put)) = self.puts_in_exits.pop_front() else { return };
        let (sequence, mode, key) = (put.sequence, self.put_mode, self.next_mq_key);
        self.next_mq_key += 1;
        self.turn(|area, now, batch, out| match mode {
            PutMode::Outbox => {
                let mut commit = Commit::default();
                match area.put_in_unit_with_entry(conn, sequence, Id::from_u64(key), &mut commit) {
                    Ok(()) => {
                        commit.set([ENTRY, &key.to_be_bytes()].concat(), put.payload.clone());
                        batch.commit(commit);
                        area.put_waits(now, conn, request, sequence);
                    }
                    Err(PutConflict::Seen(outcome)) => {
                        area.put_answer(conn, request, sequence, outcome, batch, out);
                    }
                    Err(PutConflict::Fenced) => {}
                }
            }
            PutMode::Refuse => area.put_refused(conn, request, sequence, Reason::NOT_AUTHORIZED, batch, out),
            PutMode::Busy => area.put_busy(conn, request, sequence, 500, out),
            PutMode::Accept | PutMode::Hold => {
                let mut commit = Commit::default();
                let outcome = match area.put_in_unit(conn, sequence, &mut commit) {
                    Ok(()) => {
                        // A key in the same store and unit represents the message in MQ.
                        commit.set([&b"q"[..], &key.to_be_bytes()].concat(), put.payload.clone());
                        PutOutcome::Taken
                    }
                    Err(PutConflict::Seen(outcome)) => outcome,
                    Err(PutConflict::Fenced) => return,
                };
                batch.commit(commit);
                area.put_answer(conn, request, sequence, outcome, batch, out);
            }
        });
    }

    /// Completes the oldest outbox entry, either by putting it to MQ or with the reason `refused`.
    pub(in super::super) fn complete_outbox_entry(&mut self, refused: Option<Reason>) {
        let Some((key, payload)) = self.disk.first_with_prefix(ENTRY) else { return };
        let number = key[ENTRY.len()..].try_into().map(u64::from_be_bytes).unwrap();
        self.turn(|area, _, batch, out| {
            let mut commit = Commit::default();
            area.on_outbox_entries_completed(&[Id::from_u64(number)], refused, &mut commit, batch, out);
            commit.remove(key);
            if refused.is_none() {
                commit.set([&b"q"[..], &number.to_be_bytes()].concat(), payload);
            }
            batch.commit(commit);
        });
    }

    /// Handles the oldest pending dead letter, report or class fan-out. A key represents the resulting
    /// message in MQ.
    pub(in super::super) fn send_pending_report(&mut self) {
        let (device, uid) = match self.pending_reports.pop_front() {
            None => return,
            Some(AreaEffect::Owes { id, device, owed: PendingReport::Copies, .. }) => {
                let (envelope, payload) = self.disk.body(id);
                let message = crate::DeviceMessage::from_envelope(&envelope, payload).unwrap();
                return self
                    .turn(|area, now, batch, out| area.fan_out(now, (id, device), &message, batch, out));
            }
            Some(AreaEffect::Owes { id, owed: report, .. }) => {
                return self.turn(|area, _, batch, _| {
                    let mut commit = Commit::default();
                    if area.report_sent(id, &mut commit) {
                        commit.set([&b"y"[..], &id.as_u64().to_be_bytes()].concat(), format!("{report:?}"));
                        batch.commit(commit);
                    }
                });
            }
            Some(AreaEffect::DeadLetter { device, uid, .. }) => (device, uid),
            Some(_) => return,
        };
        self.turn(|area, _, batch, out| {
            let mut commit = Commit::default();
            if area.finish_reject(&device, uid, &mut commit, batch, out) {
                commit.set([&b"x"[..], &uid.to_bytes()].concat(), Bytes::new());
                batch.commit(commit);
            }
        });
    }

    /// Returns the numbers of the messages that are durably in the simulated MQ, in put order.
    pub(in super::super) fn messages_in_mq(&self) -> Vec<u32> {
        self.disk.values(b"q").iter().map(|payload| message_number(payload)).collect()
    }

    pub(in super::super) fn dead_letters(&self) -> usize {
        self.disk.values(b"x").len()
    }
}
