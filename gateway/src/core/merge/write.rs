//! Writes merged messages to their destinations, or to the dead-letter queue. No exit runs and no report is
//! generated, because the lost history has done both.

use bytes::Bytes;
use mq_wire::{Coding, Mqmd, Persistence, QMgrName, Reader, Reason};
use mqe::DeviceMessage;
use mqe::area::{KeptMessage, PendingReport};
use mqe::outbox::OutboxEntry;
use qmgr::TransactionalPut;
use store::Record;

use super::MergeUnit;
use super::copy::{LostMessage, Owner};
use super::report::Outcome;
use crate::core::placement::Placement;
use crate::core::placement::sharding::{Sender, take_trailer};
use crate::core::turn::Turn;
use crate::core::undelivered::letter::{DeadLetter, dead_letter_message};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// Commits messages together with their fingerprints under `key`. Returns the outcome for each message,
/// and the key's value if it was set.
pub(super) fn merge_unit(
    MergeUnit { messages, held: mut done, .. }: MergeUnit,
    key: Vec<u8>,
    placement: &mut Placement,
    stores: &mut Stores,
    turn: &mut Turn,
) -> (Vec<Outcome>, Option<Bytes>) {
    let mut unit = Unit::begin(stores, turn);

    let mut outcomes = Vec::with_capacity(messages.len());
    for (fingerprint, message) in messages {
        let outcome = merge_message(message, placement, &mut unit);
        let outcome = outcome.unwrap_or_else(|error| Outcome::unreadable(&error));
        if !matches!(outcome, Outcome::Refused(_)) {
            done.push(fingerprint);
        }
        outcomes.push(outcome);
    }
    let progress = (!done.is_empty()).then(|| done.iter().flat_map(|done| done.0).collect::<Bytes>());
    if let Some(progress) = &progress {
        unit.record.set(key, progress.clone());
    }
    unit.commit(placement);
    (outcomes, progress)
}

/// Writes one message in the unit. Fails if its envelope cannot be decoded.
fn merge_message(
    LostMessage { owner, record: Record { envelope, body, file, .. }, expiry_ms }: LostMessage,
    placement: &mut Placement,
    unit: &mut Unit<'_>,
) -> anyhow::Result<Outcome> {
    let wall_ms = unit.turn.now.wall_ms;
    let letter = match owner {
        Owner::Device { name, pending, .. } => {
            let message = DeviceMessage::from_envelope(&envelope, body)?.with_file(file);
            let reason = match pending {
                Some(PendingReport::DeadLetter(reason)) => reason,
                _ => {
                    match unit.stores.area.merge_message(
                        unit.turn.mqe_now(),
                        &name,
                        &message,
                        unit.id,
                        &mut unit.turn.batch,
                    ) {
                        Ok(()) if unit.stores.area.has_device(&name) => return Ok(Outcome::Device),
                        Ok(()) => return Ok(Outcome::Parked),
                        Err(error) => error.reason(),
                    }
                }
            };
            DeadLetter::for_device(&message, &name, reason, wall_ms)
        }
        Owner::Kept(KeptMessage { address: to, trailer_bytes, .. }) => {
            let mut message = DeviceMessage::from_envelope(&envelope, body)?.with_file(file);
            let original = take_trailer(&mut message, trailer_bytes)?;
            let Err(error) =
                placement.accept(to, &message, original.as_ref(), Sender::of_held(&message), unit)
            else {
                return Ok(Outcome::Device);
            };
            DeadLetter::for_device(&original.unwrap_or(message), &to, error.reason(), wall_ms)
        }
        Owner::Outbox(source) => {
            let mut entry = OutboxEntry::from_record(&envelope, body)?;
            entry.message.file = file;
            if let Some(is_added) = placement.merge_queued_entry(&source, &envelope, &entry, unit)? {
                return Ok(if is_added { Outcome::Outbox } else { Outcome::Removed });
            }
            let Err(reason) = unit.add_outbox_entry(&source, entry.device.as_ref(), &entry) else {
                return Ok(Outcome::Outbox);
            };
            placement.letter_of_entry(&source, &entry, reason, wall_ms)
        }
        Owner::Segment => {
            let segment = OutboxEntry::from_record(&envelope, body)?.message.with_file(file);
            DeadLetter::of_segment(&segment, Reason::INCOMPLETE_MSG, wall_ms)
        }
        Owner::Queue(origin) => {
            let mut md = Mqmd::decode(&mut Reader::new(&envelope, Coding::NATIVE))?;
            if expiry_ms > 0 {
                let tenths = expiry_ms.saturating_sub(unit.turn.now.wall_ms).div_ceil(100);
                md.expiry = i32::try_from(tenths.max(1)).unwrap_or(i32::MAX);
            }
            let put = TransactionalPut { queue: origin.queue, q_mgr: QMgrName::BLANK, md, body };
            let (now, manager, batch) =
                (unit.turn.qmgr_now(), &mut unit.stores.queue_manager, &mut unit.turn.batch);
            let written =
                manager.merge_message(now, put.clone(), file.clone(), Some(&origin), &mut unit.record, batch);
            let Err(reason) = written else { return Ok(Outcome::Queue) };
            DeadLetter::new(put, file, reason)
        }
    };
    Ok(merge_dead_letter(letter, unit))
}

fn merge_dead_letter(letter: DeadLetter, unit: &mut Unit<'_>) -> Outcome {
    let (md, body) = dead_letter_message(&letter, Some(&unit.stores.seal), unit.turn.now.wall_ms);
    // The next start would delete a non-persistent dead letter before an operator could see it.
    let md = Mqmd { persistence: Persistence::PERSISTENT, ..md };
    let queue = unit.stores.queue_manager.dead_letter_queue().ok_or(Reason::UNKNOWN_OBJECT_NAME);
    let written = queue.and_then(|queue| {
        let put = TransactionalPut { queue, q_mgr: QMgrName::BLANK, md, body };
        unit.stores.queue_manager.merge_message(
            unit.turn.qmgr_now(),
            put,
            letter.file,
            None,
            &mut unit.record,
            &mut unit.turn.batch,
        )
    });

    match written {
        Ok(()) => Outcome::DeadLetter,
        Err(refused) => Outcome::Refused(format!(
            "the destination refused with {}, and the dead-letter queue with {refused}",
            letter.reason
        )),
    }
}
