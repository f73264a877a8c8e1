//! Keeps the puts that the gateway has refused, until the application sends them again or removes them.
//!
//! [`Entry`] is released and can gain no variant. So a refusal of a reserved uid, written just before the put's outcome,
//! keeps the put, and the use of that uid removes it.

use std::collections::BTreeMap;

use mq_wire::Reason;
use mqe::device_end::{DeviceRecord, DeviceState, OutboxPut};
use mqe::frame::Refusal;
use mqe::{DeviceMessage, Sequence, Uid};
use tokio::sync::oneshot;

use crate::driver::Command;
use crate::storage::reserved_uid;
use crate::{Device, DeviceError, Entry, NewPut};

/// The store identity of a reserved uid is this and a sequence number.
const RESERVED: &[u8; 8] = b"refused:";

/// A put that the gateway has refused permanently. See [`Device::refused`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct RefusedPut {
    /// The number that the put had.
    pub sequence: Sequence,
    /// The gateway's reason.
    pub reason: Reason,
    /// The put, which may be corrected before [`Device::resend`].
    pub put: NewPut,
}

/// The refused puts in a store.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct RefusedPuts(BTreeMap<Sequence, (Reason, OutboxPut)>);

impl Device {
    /// Returns the refused puts that [`DeviceBuilder::keep_refused`](crate::DeviceBuilder::keep_refused) has kept, oldest first.
    pub async fn refused(&self) -> Result<Vec<RefusedPut>, DeviceError> {
        let (reply, response) = oneshot::channel();
        self.command(Command::ListRefused { reply }).await?;
        response.await.map_err(|_| self.stopped_error())
    }

    /// Atomically moves a refused put to the end of the outbox, and returns its new number. Returns `None` if it has
    /// already been resent or removed.
    pub async fn resend(&mut self, refused: RefusedPut) -> Result<Option<Sequence>, DeviceError> {
        if self.refused().await?.iter().all(|kept| kept.sequence != refused.sequence) {
            return Ok(None);
        }
        Ok(self.answer(&[uid_of(refused.sequence)], vec![refused.put]).await?.pop())
    }

    /// Deletes a refused put. The change is durable when this returns.
    pub async fn remove_refused(&self, refused: &RefusedPut) -> Result<(), DeviceError> {
        self.used(&[uid_of(refused.sequence)]).await
    }
}

impl RefusedPuts {
    /// Returns the entry that keeps a put, if it precedes the put's outcome.
    pub(crate) fn entry(sequence: Sequence, reason: Reason) -> Entry {
        Entry::Record(DeviceRecord::Refused { uid: uid_of(sequence), refusal: Refusal::Rejected(reason) })
    }

    /// Applies an entry, and returns whether it concerns nothing else.
    pub(crate) fn apply(&mut self, entry: &Entry, state: &DeviceState) -> bool {
        match entry {
            Entry::Record(DeviceRecord::Refused { uid, refusal: Refusal::Rejected(reason) })
                if let Some(sequence) = sequence_of(uid) =>
            {
                self.0.extend(state.outbox.get(&sequence).map(|put| (sequence, (*reason, put.clone()))));
                true
            }
            Entry::Used(uids) => {
                for sequence in uids.iter().filter_map(sequence_of) {
                    self.0.remove(&sequence);
                }
                false
            }
            _ => false,
        }
    }

    /// Returns the puts that the store no longer holds after these entries.
    pub(crate) fn dropped<'a>(
        &'a self,
        state: &'a DeviceState,
        entries: &[Entry],
    ) -> Vec<(Sequence, &'a OutboxPut)> {
        let mut dropped = Vec::new();
        let mut kept = Vec::new();
        for entry in entries {
            match entry {
                Entry::Record(DeviceRecord::Refused { uid, .. }) => kept.extend(sequence_of(uid)),
                Entry::Record(DeviceRecord::PutDecided { sequence }) if !kept.contains(sequence) => {
                    dropped.extend(state.outbox.get(sequence).map(|put| (*sequence, put)));
                }
                Entry::Used(uids) => {
                    let sequences = uids.iter().filter_map(sequence_of);
                    dropped
                        .extend(sequences.filter_map(|sequence| Some((sequence, &self.0.get(&sequence)?.1))));
                }
                _ => {}
            }
        }
        dropped
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(Sequence, &OutboxPut) -> bool) {
        self.0.retain(|sequence, (_, put)| keep(*sequence, put));
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&Sequence, &mut OutboxPut)> {
        self.0.iter_mut().map(|(sequence, (_, put))| (sequence, put))
    }

    /// Iterates over entries that rebuild them.
    pub(crate) fn snapshot(&self) -> impl Iterator<Item = Entry> {
        self.0.iter().flat_map(|(&sequence, (reason, put))| {
            [
                Entry::Record(DeviceRecord::Put { sequence, put: put.clone() }),
                Self::entry(sequence, *reason),
                Entry::Record(DeviceRecord::PutDecided { sequence }),
            ]
        })
    }

    pub(crate) fn list(&self) -> Vec<RefusedPut> {
        let decoded = self.0.iter().filter_map(|(&sequence, (reason, stored))| {
            let message = DeviceMessage::from_envelope(&stored.envelope, stored.payload.clone()).ok()?;
            let put = NewPut { queue: stored.queue, queue_manager: stored.queue_manager, message };
            Some(RefusedPut { sequence, reason: *reason, put })
        });
        decoded.collect()
    }
}

fn uid_of(sequence: Sequence) -> Uid {
    reserved_uid(RESERVED, sequence.0)
}

fn sequence_of(uid: &Uid) -> Option<Sequence> {
    let number = uid.store.0.strip_prefix(RESERVED)?.try_into().ok()?;
    Some(Sequence(u64::from_be_bytes(number)))
}
