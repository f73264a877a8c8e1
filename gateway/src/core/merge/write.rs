//! Writes merged messages to their destinations, or to the dead-letter queue. No exit runs and no report is
//! generated, because the lost history has done both.

use bytes::Bytes;
use mq_wire::{Coding, Mqmd, Persistence, QMgrName, Reader, Reason};
use mqe::DeviceMessage;
use mqe::area::{KeptMessage, PendingReport};
use mqe::outbox::OutboxEntry;
use qmgr::TransactionalPut;
use store::{Commit, Record, UnitId};

use super::MergeUnit;
use super::copy::{LostMessage, Owner};
use super::report::Outcome;
use crate::core::event_loop::{Core, Turn};
use crate::core::sharding::{Sender, take_trailer};
use crate::core::{DeadLetter, dead_letter_message, to_mq_even_if_expired};

impl Core {
    /// Commits messages together with their fingerprints under `key`. Returns the outcome for each message,
    /// and the key's value if it was set.
    pub(super) fn merge_unit(
        &mut self,
        MergeUnit { messages, held: mut done, .. }: MergeUnit,
        key: Vec<u8>,
        turn: &mut Turn,
    ) -> (Vec<Outcome>, Option<Bytes>) {
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let mut outcomes = Vec::with_capacity(messages.len());
        for (fingerprint, message) in messages {
            let outcome = self.merge_message(message, unit, &mut commit, turn);
            let outcome = outcome.unwrap_or_else(|error| Outcome::unreadable(&error));
            if !matches!(outcome, Outcome::Refused(_)) {
                done.push(fingerprint);
            }
            outcomes.push(outcome);
        }
        let progress = (!done.is_empty()).then(|| done.iter().flat_map(|done| done.0).collect::<Bytes>());
        if let Some(progress) = &progress {
            commit.set(key, progress.clone());
        }
        self.commit_unit(commit, turn);
        (outcomes, progress)
    }

    /// Writes one message in the unit. Fails if its envelope cannot be decoded.
    fn merge_message(
        &mut self,
        LostMessage { owner, record: Record { envelope, body, file, .. }, expiry_ms }: LostMessage,
        unit: UnitId,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> anyhow::Result<Outcome> {
        let (message, reason, (queue, q_mgr)) = match owner {
            Owner::Device { name, pending, .. } => {
                let message = DeviceMessage::from_envelope(&envelope, body)?.with_file(file);
                let reason = match pending {
                    Some(PendingReport::DeadLetter(reason)) => reason,
                    _ => {
                        match self.area.merge_message(turn.mqe_now(), &name, &message, unit, &mut turn.batch)
                        {
                            Ok(()) if self.area.device(&name).is_some() => return Ok(Outcome::Device),
                            Ok(()) => return Ok(Outcome::Parked),
                            Err(error) => error.reason(),
                        }
                    }
                };
                let address = message.address(&name);
                (message, reason, address)
            }
            Owner::Kept(KeptMessage { address: to, trailer_bytes, .. }) => {
                let mut message = DeviceMessage::from_envelope(&envelope, body)?.with_file(file);
                let original = take_trailer(&mut message, trailer_bytes)?;
                let Err(error) =
                    self.accept((to, &message), original.as_ref(), Sender::Application, unit, turn)
                else {
                    return Ok(Outcome::Device);
                };
                let address = message.address(&to);
                (original.unwrap_or(message), error.reason(), address)
            }
            Owner::Outbox(source) => {
                let mut entry = OutboxEntry::from_record(&envelope, body)?;
                entry.message.file = file;
                if let Some(is_added) = self.merge_queued_entry(&source, &envelope, &entry, unit, turn)? {
                    return Ok(if is_added { Outcome::Outbox } else { Outcome::Removed });
                }
                let Err(reason) = self.add_outbox_entry(&source, entry.device.as_ref(), &entry, unit, turn)
                else {
                    return Ok(Outcome::Outbox);
                };
                let (reason, address) = self.targets.dead_letter_header(&source, &entry, reason);
                (entry.message, reason, address)
            }
            Owner::Queue(origin) => {
                let mut md = Mqmd::decode(&mut Reader::new(&envelope, Coding::NATIVE))?;
                if expiry_ms > 0 {
                    let tenths = expiry_ms.saturating_sub(turn.now.wall_ms).div_ceil(100);
                    md.expiry = i32::try_from(tenths.max(1)).unwrap_or(i32::MAX);
                }
                let put = TransactionalPut { queue: origin.queue, q_mgr: QMgrName::BLANK, md, body };
                let (now, manager, batch) = (turn.qmgr_now(), &mut self.queue_manager, &mut turn.batch);
                let written =
                    manager.merge_message(now, put.clone(), file.clone(), Some(&origin), commit, batch);
                let Err(reason) = written else { return Ok(Outcome::Queue) };
                let TransactionalPut { queue, q_mgr, md, body } = put;
                return Ok(self.merge_dead_letter(
                    DeadLetter { reason, queue, q_mgr, md, body, file, explanation: None },
                    commit,
                    turn,
                ));
            }
        };
        let (md, body) = to_mq_even_if_expired(&message, turn.now.wall_ms);
        Ok(self.merge_dead_letter(
            DeadLetter { reason, queue, q_mgr, md, body, file: message.file, explanation: None },
            commit,
            turn,
        ))
    }

    fn merge_dead_letter(&mut self, letter: DeadLetter, commit: &mut Commit, turn: &mut Turn) -> Outcome {
        let (md, body) = dead_letter_message(&letter, turn.now.wall_ms);
        // The next start would delete a non-persistent dead letter before an operator could see it.
        let md = Mqmd { persistence: Persistence::PERSISTENT, ..md };
        let queue = self.queue_manager.dead_letter_queue().ok_or(Reason::UNKNOWN_OBJECT_NAME);
        let written = queue.and_then(|queue| {
            let put = TransactionalPut { queue, q_mgr: QMgrName::BLANK, md, body };
            self.queue_manager.merge_message(turn.qmgr_now(), put, letter.file, None, commit, &mut turn.batch)
        });
        match written {
            Ok(()) => Outcome::DeadLetter,
            Err(refused) => Outcome::Refused(format!(
                "the destination refused with {}, and the dead-letter queue with {refused}",
                letter.reason
            )),
        }
    }
}
