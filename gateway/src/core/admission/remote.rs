//! Commits batches from remote sources (exactly-once.md#sources).
//!
//! A batch is first made durable but invisible, as a prepared transaction, and becomes visible once MQCMIT
//! succeeds. Each source's progress is kept in the key-value state:
//!
//! | key | value |
//! |---|---|
//! | `gS` name | version, last committed batch, highest number used, the queue manager's identifier |
//!
//! The note of a prepared transaction holds `R`, the version, the batch number, the source, the devices whose
//! message had expired, and the message ids.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mq_wire::MsgId;
use mqe::area::{Area, DeferredRefusals};
use qmgr::ReportMessage;
use store::{Commit, Position, Recovered, UnitId};

use super::deliver;
use crate::core::messages::{Delivery, Disposition, MessageKey, Transfer, TransferResult};
use crate::core::placement::Placement;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::dead_letter;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

const PREFIX: &[u8] = b"gS";
const VERSION: u8 = 1;
const PREPARE_METADATA_TAG: u8 = b'R';

/// The stored state of a remote source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RemoteState {
    /// The queue manager's identifier; empty until the first batch.
    pub(crate) q_mgr_id: String,
    /// The number of the last batch that the remote queue manager committed.
    pub(crate) committed: u64,
    /// The highest batch number used so far. Numbers are never reused.
    pub(crate) highest_used: u64,
    /// The batch that is prepared but not yet decided.
    pub(crate) prepared: Option<PreparedBatch>,
    /// The position at which this state is durable.
    pub(crate) after_durable: Option<Position>,
    /// The device refusals in the current batch, by message key. They are counted when the batch commits, and
    /// are not stored.
    refusals: BTreeMap<MessageKey, DeferredRefusals>,
}

/// A batch that is durable but not yet visible.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PreparedBatch {
    pub(crate) number: u64,
    unit: UnitId,
    /// The ids of the batch's messages on the transmission queue.
    pub(crate) msg_ids: Vec<MsgId>,
}

/// A batch to prepare.
#[derive(Debug)]
pub(crate) struct RemoteBatch {
    pub(crate) source: String,
    /// Every message in the unit of work, including those that the source handles itself.
    pub(crate) deliveries: VecDeque<Transfer>,
    pub(crate) msg_ids: Vec<MsgId>,
}

/// The result of preparing a batch. If any message was refused, nothing was written.
#[derive(Debug)]
pub(crate) struct PreparedOutcome {
    pub(crate) number: u64,
    pub(crate) result: TransferResult,
    /// The reports on arrival and expiry, which the source puts in the batch's unit of work.
    pub(crate) reports: Vec<ReportMessage>,
}

/// The stored state of all remote sources.
#[derive(Debug, Default)]
pub(crate) struct RemoteStates(BTreeMap<String, RemoteState>);

impl RemoteStates {
    pub(in crate::core) fn is_prepared(&self, unit: UnitId) -> bool {
        self.0.values().any(|state| state.prepared.as_ref().is_some_and(|batch| batch.unit == unit))
    }

    /// Rebuilds the state from the store, and passes the prepared batches' expired messages to the device
    /// store.
    pub(in crate::core) fn recover(recovered: &Recovered, area: &mut Area) -> anyhow::Result<Self> {
        let mut remotes = Self::default();
        for (key, value) in &recovered.keyed {
            let Some(name) = key.strip_prefix(PREFIX) else { continue };
            let name = String::from_utf8_lossy(name).into_owned();
            let state = decode_state(value)
                .ok_or_else(|| anyhow::anyhow!("cannot read the stored state of source {name}"))?;
            remotes.0.insert(name, state);
        }

        for prepared in &recovered.prepared {
            let Some((source, number, expired, msg_ids)) = decode_prepare_metadata(&prepared.note) else {
                continue;
            };
            area.adopt_expired(prepared.unit, expired);
            let state = remotes.0.entry(source).or_default();
            state.highest_used = state.highest_used.max(number);
            state.prepared = Some(PreparedBatch { number, unit: prepared.unit, msg_ids });
        }
        Ok(remotes)
    }

    fn save(&self, source: &str, commit: &mut Commit) {
        let Some(RemoteState { q_mgr_id, committed, highest_used, .. }) = self.0.get(source) else { return };
        let mut value = BytesMut::with_capacity(17 + q_mgr_id.len());
        value.put_u8(VERSION);
        value.put_u64(*committed);
        value.put_u64(*highest_used);
        value.put_slice(q_mgr_id.as_bytes());
        commit.set([PREFIX, source.as_bytes()].concat(), value.freeze());
    }

    /// Returns the stored state of a source.
    pub(in crate::core) fn remote_state(&self, source: &str) -> RemoteState {
        self.0.get(source).cloned().unwrap_or_default()
    }

    /// Sets a source's queue manager, and the batch number found in its sync message.
    pub(in crate::core) fn init_remote_source(
        &mut self,
        source: String,
        q_mgr_id: String,
        number: u64,
        turn: &mut Turn,
    ) {
        let state = self.0.entry(source.clone()).or_default();
        state.q_mgr_id = q_mgr_id;
        state.committed = number;
        state.highest_used = state.highest_used.max(number);
        state.after_durable = Some(turn.batch.position());
        let mut commit = Commit::default();
        self.save(&source, &mut commit);
        turn.batch.commit(commit);
    }

    /// Writes a batch as a prepared transaction. If any message is refused, nothing is written.
    pub(in crate::core) fn prepare_remote_batch(
        &mut self,
        batch: RemoteBatch,
        placement: &mut Placement,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> PreparedOutcome {
        let RemoteBatch { source, deliveries, msg_ids } = batch;
        let RemoteState { highest_used, refusals: mut earlier, .. } = self.remote_state(&source);
        let number = highest_used + 1;
        let mut refusals = BTreeMap::new();

        let mut result = TransferResult { after_durable: turn.batch.position(), ..TransferResult::default() };
        let mut unit = Unit::begin_remote(stores, turn);
        for transfer in &deliveries {
            if unit.stores.has_outdated_state(transfer, Some(unit.id), unit.turn) {
                // The messages ahead of it come again as a smaller batch, and are refused then.
                result.refused.clear();
                result.outdated = Some(transfer.key);
                break;
            }
            unit.stores.area.defer_refusals();
            let disposition = deliver(transfer, transfer.intake(), placement, &mut unit);
            // A refused batch is offered again with the same keys, but a backed-out batch gets new keys.
            let key = transfer.key;
            let now = unit.stores.area.take_refusals();
            let refused = Some(now).filter(|now| *now != DeferredRefusals::default());
            refusals.extend(earlier.remove(&key).or(refused).map(|refused| (key, refused)));
            match disposition {
                Ok(disposition) => result.count(disposition),
                Err(refusal) => result.refused.push(refusal.for_message(transfer.key)),
            }
        }
        self.0.entry(source.clone()).or_default().refusals = refusals;
        if !result.refused.is_empty() || result.outdated.is_some() {
            unit.back_out(placement);
            let TransferResult { refused, outdated, after_durable, .. } = result;
            let result = TransferResult {
                refused,
                outdated,
                remaining: deliveries,
                after_durable,
                ..TransferResult::default()
            };
            return PreparedOutcome { number, result, reports: Vec::new() };
        }
        for transfer in &deliveries {
            unit.stores.trace_segment(transfer);
            match transfer.delivery {
                Delivery::DiscardedByExit => unit.stores.trace_undelivered(transfer, Disposition::Discarded),
                Delivery::DeadLetter(reason) | Delivery::Discard(reason) => {
                    let letter = dead_letter(&transfer.original, None, reason);
                    unit.stores.note_refused_part(letter.recipient(transfer.reporter), &letter.md, reason);
                }
                _ => {}
            }
        }
        let note =
            encode_prepare_metadata(&source, number, &unit.stores.area.unit_expired(unit.id), &msg_ids);
        let prepared = PreparedBatch { number, unit: unit.id, msg_ids };
        let reports = unit.prepare(note);
        let state = self.0.entry(source).or_default();
        state.highest_used = number;
        state.after_durable = Some(turn.batch.position());
        state.prepared = Some(prepared);
        PreparedOutcome { number, result, reports }
    }

    /// Resets a source whose queue manager was replaced. A prepared batch is committed, because the old queue
    /// manager will not deliver it again.
    pub(in crate::core) fn reset_remote_source(
        &mut self,
        source: &str,
        placement: &mut Placement,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        if let Some(PreparedBatch { number, .. }) = self.remote_state(source).prepared {
            self.resolve_remote_batch(source, number, true, placement, stores, turn);
        }
        let number = self.remote_state(source).committed;
        self.init_remote_source(source.to_owned(), String::new(), number, turn);
    }

    /// Commits or backs out the prepared batch with this number. Does nothing if it is already decided.
    pub(in crate::core) fn resolve_remote_batch(
        &mut self,
        source: &str,
        number: u64,
        committed: bool,
        placement: &mut Placement,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let Some(state) = self.0.get_mut(source) else { return };
        let Some(PreparedBatch { unit, .. }) = state.prepared.take_if(|batch| batch.number == number) else {
            return;
        };

        state.after_durable = Some(turn.batch.position());
        let refusals = std::mem::take(&mut state.refusals);
        let mut unit = Unit::resume(unit, stores, turn);
        if committed {
            state.committed = number;
            self.save(source, &mut unit.record);
            unit.commit(placement);
            refusals.into_values().for_each(|refused| stores.area.count_refusals(refused, &mut turn.batch));
        } else {
            unit.back_out(placement);
            let mut commit = Commit::default();
            // Store the number, so that it is not reused after a restart.
            self.save(source, &mut commit);
            turn.batch.commit(commit);
        }
    }
}

fn decode_state(mut value: &[u8]) -> Option<RemoteState> {
    if value.try_get_u8().ok()? != VERSION {
        return None;
    }
    let committed = value.try_get_u64().ok()?;
    let highest_used = value.try_get_u64().ok()?;
    let q_mgr_id = std::str::from_utf8(value).ok()?.to_owned();
    Some(RemoteState { q_mgr_id, committed, highest_used, ..RemoteState::default() })
}

fn encode_prepare_metadata(source: &str, number: u64, expired: &[u32], msg_ids: &[MsgId]) -> Bytes {
    let mut note = BytesMut::with_capacity(16 + source.len() + 4 * expired.len() + 24 * msg_ids.len());
    note.put_u8(PREPARE_METADATA_TAG);
    note.put_u8(VERSION);
    note.put_u64(number);
    note.put_u16(source.len() as u16);
    note.put_slice(source.as_bytes());
    note.put_u32(expired.len() as u32);
    expired.iter().for_each(|device| note.put_u32(*device));
    msg_ids.iter().for_each(|id| note.put_slice(&id.0));
    note.freeze()
}

fn decode_prepare_metadata(note: &[u8]) -> Option<(String, u64, Vec<u32>, Vec<MsgId>)> {
    let mut rest = note.strip_prefix(&[PREPARE_METADATA_TAG, VERSION])?;
    let number = rest.try_get_u64().ok()?;
    let length = usize::from(rest.try_get_u16().ok()?);
    let (source, mut rest) = rest.split_at_checked(length)?;
    let count = rest.try_get_u32().ok()? as usize;
    if rest.len() < 4 * count || !(rest.len() - 4 * count).is_multiple_of(24) {
        return None;
    }
    let expired = (0..count).map(|_| rest.get_u32()).collect();
    let msg_ids = rest.as_chunks::<24>().0.iter().map(|id| MsgId(*id)).collect();
    Some((String::from_utf8_lossy(source).into_owned(), number, expired, msg_ids))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prepare_metadata_and_state_round_trip() {
        let ids = [MsgId([1; 24]), MsgId([2; 24])];
        let written = encode_prepare_metadata("hq", 7, &[3, 4], &ids);
        assert_eq!(decode_prepare_metadata(&written), Some(("hq".to_owned(), 7, vec![3, 4], ids.to_vec())));
        assert_eq!(decode_prepare_metadata(&written[..written.len() - 1]), None);
        assert_eq!(decode_prepare_metadata(b"another kind of note"), None);
        let state = RemoteState {
            q_mgr_id: "HQ_2026".to_owned(),
            committed: 5,
            highest_used: 9,
            ..RemoteState::default()
        };
        let mut remotes = RemoteStates::default();
        remotes.0.insert("hq".to_owned(), state.clone());
        let mut commit = Commit::default();
        remotes.save("hq", &mut commit);
        let value = commit.changes[0].value.clone().unwrap();
        assert_eq!(decode_state(&value), Some(state));
        assert_eq!(decode_state(&value[..10]), None);
    }
}
