//! The channel state that survives a restart, and its record formats.
//!
//! | Key | Value |
//! |---|---|
//! | `q` `y` `S` or `R`, channel, 0, partner | version (u8, 1), LUWID and last sequence number of the last batch that both ends committed, next sequence number if an operator has set it (u32, else 0), LUWID and last sequence number of the batch in doubt, count (u32) and ids (u64 each) of its messages |
//! | `q` `z` channel | version (u8, 1), state (u8: 3 running, 5 retrying, 6 stopped), remaining SHORTRTY and LONGRTY retries (u32 each), whether the transmission queue had triggering on (u8) |
//!
//! Integers are little-endian. `S` is the sending end. The partner is blank until one has connected.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mq_wire::{Chars, LastBatch, Luwid, QMgrName, QName};
use mqsc::Name;
use store::{Id, Recovered};

use super::{ChannelEnd, Channels};
use crate::error::RecordError;
use crate::local::LockOwner;

pub(crate) const SYNC_PREFIX: &[u8] = b"qy";
pub(crate) const STATE_PREFIX: &[u8] = b"qz";
const VERSION: u8 = 1;

/// The synchronization state of one channel end with one partner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SyncState {
    /// The last batch that both ends committed.
    pub(crate) last_batch: LastBatch,
    /// The next sequence number, if an operator has set it.
    pub(crate) next_sequence: Option<u32>,
    /// The batch in doubt, if any.
    pub(crate) in_doubt: Option<InDoubtBatch>,
    /// The owner of the locks on the batch's messages.
    pub(crate) lock_owner: LockOwner,
}

/// A batch that the partner may or may not have committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InDoubtBatch {
    pub(crate) batch: LastBatch,
    pub(crate) ids: Vec<Id>,
}

impl SyncState {
    pub(crate) fn new(lock_owner: LockOwner) -> Self {
        Self { last_batch: LastBatch::default(), next_sequence: None, in_doubt: None, lock_owner }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let empty = InDoubtBatch { batch: LastBatch::default(), ids: Vec::new() };
        let in_doubt = self.in_doubt.as_ref().unwrap_or(&empty);
        let mut out = BytesMut::with_capacity(33 + 8 * in_doubt.ids.len());
        out.put_u8(VERSION);
        put_batch(&mut out, self.last_batch);
        out.put_u32_le(self.next_sequence.unwrap_or_default());
        put_batch(&mut out, in_doubt.batch);
        out.put_u32_le(in_doubt.ids.len() as u32);
        in_doubt.ids.iter().for_each(|id| out.put_u64_le(id.as_u64()));
        out.freeze()
    }

    fn decode(mut record: &[u8], lock_owner: LockOwner) -> Option<Self> {
        record.advance(1);
        let (last_batch, next, batch) =
            (take_batch(&mut record)?, record.try_get_u32_le().ok()?, take_batch(&mut record)?);
        let count = record.try_get_u32_le().ok()? as usize;
        let ids: Vec<Id> = record
            .as_chunks::<8>()
            .0
            .iter()
            .take(count)
            .map(|id| Id::from_u64(u64::from_le_bytes(*id)))
            .collect();
        let in_doubt = (batch != LastBatch::default()).then_some(InDoubtBatch { batch, ids });
        let is_complete = in_doubt.as_ref().is_none_or(|in_doubt| in_doubt.ids.len() == count);
        is_complete.then_some(Self {
            last_batch,
            next_sequence: Some(next).filter(|next| *next != 0),
            in_doubt,
            lock_owner,
        })
    }
}

fn put_batch(out: &mut BytesMut, batch: LastBatch) {
    out.put_slice(&batch.luwid.0);
    out.put_u32_le(batch.sequence);
}

fn take_batch(record: &mut &[u8]) -> Option<LastBatch> {
    let (luwid, rest) = record.split_first_chunk::<8>()?;
    *record = rest;
    Some(LastBatch { luwid: Luwid(*luwid), sequence: record.try_get_u32_le().ok()? })
}

impl ChannelEnd {
    pub(crate) fn key(&self) -> Vec<u8> {
        let end: &[u8] = if self.is_sender { b"S" } else { b"R" };
        [SYNC_PREFIX, end, self.channel.object().0.trimmed(), &[0], self.partner.0.trimmed()].concat()
    }

    fn from_key(key: &[u8]) -> Option<Self> {
        let (end, names) = key.get(2..)?.split_first()?;
        let at = names.iter().position(|byte| *byte == 0)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let channel = Name::from(QName(Chars::truncated(&text(&names[..at]))));
        Some(Self {
            channel,
            is_sender: *end == b'S',
            partner: QMgrName(Chars::truncated(&text(&names[at + 1..]))),
        })
    }
}

/// Numbers of short (SHORTRTY) and long (LONGRTY) retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RetryCounts {
    pub(crate) short: u32,
    pub(crate) long: u32,
}

impl RetryCounts {
    pub(crate) const NONE: Self = Self { short: 0, long: 0 };
}

/// The state of a channel that is neither running nor inactive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum IdleState {
    /// Only START CHANNEL can start the channel.
    Stopped {
        /// Whether the transmission queue had triggering on, so that START must turn it on again.
        triggered: bool,
        /// The connection name that DISPLAY shows.
        connection: String,
    },
    /// The channel will reconnect automatically.
    Retrying {
        /// The time of the next attempt.
        at: Instant,
        /// The remaining SHORTRTY and LONGRTY retries.
        retries_left: RetryCounts,
        /// The connection name that DISPLAY shows.
        connection: String,
    },
    /// A requester is waiting for its sender to call back.
    Requesting {
        /// The connection name that DISPLAY shows.
        connection: String,
    },
}

/// A channel's state as stored in its record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SavedState {
    /// The channel was running, so it restarts with the queue manager.
    Running,
    Retrying,
    Stopped,
}

impl IdleState {
    pub(crate) fn retry_deadline(&self) -> Option<Instant> {
        if let Self::Retrying { at, .. } = self { Some(*at) } else { None }
    }
}

/// Returns the stored messages that a channel's partner may have committed.
#[doc(hidden)]
pub fn messages_in_doubt(recovered: &Recovered) -> BTreeSet<Id> {
    let records = recovered
        .keyed
        .iter()
        .filter(|(key, value)| key.starts_with(SYNC_PREFIX) && value.first() == Some(&VERSION));
    let batches = records.filter_map(|(_, value)| SyncState::decode(value, LockOwner(0))?.in_doubt);
    batches.flat_map(|batch| batch.ids).collect()
}

pub(crate) fn state_key(channel: Name) -> Vec<u8> {
    [STATE_PREFIX, channel.object().0.trimmed()].concat()
}

pub(crate) fn encode_state(state: SavedState, retries_left: RetryCounts, triggered: bool) -> Bytes {
    let state = match state {
        SavedState::Running => 3,
        SavedState::Retrying => 5,
        SavedState::Stopped => 6,
    };
    let mut out = BytesMut::with_capacity(11);
    out.put_slice(&[VERSION, state]);
    out.put_u32_le(retries_left.short);
    out.put_u32_le(retries_left.long);
    out.put_u8(u8::from(triggered));
    out.freeze()
}

impl Channels {
    /// Loads a record from the store. `now` is the queue manager's start time, at which retries become due.
    pub(crate) fn recover(&mut self, key: &[u8], value: &[u8], now: Instant) -> Result<(), RecordError> {
        let key_text = || String::from_utf8_lossy(key).into_owned();
        match value.first() {
            Some(&VERSION) => {}
            Some(&version) => return Err(RecordError::Version { key: key_text(), version }),
            None => return Err(RecordError::Damaged { key: key_text(), what: "it is empty" }),
        }
        let decoded = if key.starts_with(SYNC_PREFIX) {
            let sync = SyncState::decode(value, self.new_lock_owner());
            ChannelEnd::from_key(key).zip(sync).map(|(end, sync)| drop(self.sync_by_end.insert(end, sync)))
        } else {
            let name =
                Name::from(QName(Chars::truncated(&String::from_utf8_lossy(&key[STATE_PREFIX.len()..]))));
            decode_state(value, now).map(|rest| drop(self.idle.insert(name, rest)))
        };
        decoded.ok_or_else(|| RecordError::Damaged { key: key_text(), what: "it is truncated" })
    }

    /// Returns the messages that are in doubt, each with its lock owner.
    pub(crate) fn in_doubt_messages(&self) -> BTreeMap<Id, LockOwner> {
        let batches =
            self.sync_by_end.values().filter_map(|sync| Some((sync.lock_owner, sync.in_doubt.as_ref()?)));
        batches
            .flat_map(|(lock_owner, in_doubt)| in_doubt.ids.iter().map(move |id| (*id, lock_owner)))
            .collect()
    }
}

fn decode_state(value: &[u8], now: Instant) -> Option<IdleState> {
    let [_, state, rest @ ..] = value else { return None };
    let mut rest = rest;
    let retries_left = RetryCounts { short: rest.try_get_u32_le().ok()?, long: rest.try_get_u32_le().ok()? };
    let triggered = rest.try_get_u8().ok()? != 0;
    let connection = String::new();
    Some(match state {
        6 => IdleState::Stopped { triggered, connection },
        _ => IdleState::Retrying { at: now, retries_left, connection },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_reject_truncation() {
        let end = ChannelEnd {
            channel: Name::from(QName(Chars::truncated("QM1.TO.QM2"))),
            is_sender: true,
            partner: QMgrName(Chars::truncated("QM2")),
        };
        let batch = |number: u8| LastBatch { luwid: Luwid([number; 8]), sequence: number.into() };
        let in_doubt = InDoubtBatch { batch: batch(2), ids: vec![Id::new(1, 2), Id::new(1, 3)] };
        let now = Instant::now();
        let recovered = |key: &[u8], value: &[u8]| {
            let mut channels = Channels::default();
            channels.recover(key, value, now).map(|()| channels)
        };
        for in_doubt in [None, Some(in_doubt)] {
            let sync = SyncState {
                last_batch: batch(1),
                next_sequence: Some(5),
                in_doubt,
                lock_owner: LockOwner(0),
            };
            let record = sync.encode();
            let channels = recovered(&end.key(), &record).unwrap();
            let found = &channels.sync_by_end[&end];
            assert_eq!(*found, SyncState { lock_owner: found.lock_owner, ..sync });
            for length in 0..record.len() {
                assert!(recovered(&end.key(), &record[..length]).is_err(), "{length}");
            }
        }
        let key = state_key(end.channel);
        let record = encode_state(SavedState::Retrying, RetryCounts { short: 3, long: 4 }, false);
        let channels = recovered(&key, &record).unwrap();
        let retrying = IdleState::Retrying {
            at: now,
            retries_left: RetryCounts { short: 3, long: 4 },
            connection: String::new(),
        };
        assert_eq!(channels.idle[&end.channel], retrying);
        assert!(recovered(&key, &record[..9]).is_err());
    }
}
