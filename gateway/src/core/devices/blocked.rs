//! Tracks the puts that devices have to repeat, and those that an operator has set aside.
//!
//! The gateway does not have such a put, because it has not accepted it. So setting it aside leaves a mark, and the
//! put becomes a dead letter if it is refused again when the device repeats it. The mark lasts until then, or until the
//! device is removed or moved.
//!
//! | key | value |
//! |---|---|
//! | `gA` id | the explanation for the dead letter |

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Weak;

use mq_wire::Reason;
use mqe::DeviceName;
use mqe_exits::STOPPED_BY_MSG_EXIT;
use store::{Batch, Commit, Recovered};

use super::Devices;
use crate::core::jobs::SharedChain;
use crate::core::messages::DevicePutOptions;
use crate::core::turn::Turn;
use crate::core::unit::stores::Stores;
use crate::schema::blocking::destination;
use crate::schema::{Blocked, BlockingMessage, Problem};
use crate::settings::QueueAddress;

const PREFIX: &[u8] = b"gA";
/// The maximum number of puts that are tracked.
const TRACKED_MAX: usize = 4_096;
/// How long `status` reports a put that its device does not repeat, in milliseconds.
const REPORTED_FOR_MS: u64 = 300_000;
const SWEEP_INTERVAL_MS: u64 = 1_000;

/// Identifies a put by its content, because an MQTT device has no number that survives a reconnection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PutId {
    pub(super) device: DeviceName,
    pub(super) fingerprint: u32,
}

impl PutId {
    fn parse(text: &str) -> Option<Self> {
        let (device, fingerprint) = text.rsplit_once(':')?;
        Some(Self {
            device: DeviceName::new(device).ok()?,
            fingerprint: u32::from_str_radix(fingerprint, 16).ok()?,
        })
    }

    fn all_of(device: DeviceName) -> RangeInclusive<Self> {
        Self { device, fingerprint: 0 }..=Self { device, fingerprint: u32::MAX }
    }

    fn key(self) -> Vec<u8> {
        [PREFIX, self.to_string().as_bytes()].concat()
    }
}

impl fmt::Display for PutId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:08X}", self.device, self.fingerprint)
    }
}

#[derive(Debug, Default)]
pub(in crate::core) struct BlockedPuts {
    waiting: BTreeMap<PutId, BlockingMessage>,
    /// The waiting puts that another one for the same queue has passed, and whether their device has repeated them since.
    passed: BTreeMap<PutId, bool>,
    /// The puts that were set aside, with the explanations for their dead letters.
    set_aside: BTreeMap<PutId, String>,
    next_sweep_ms: u64,
    chain: SharedChain,
}

impl BlockedPuts {
    pub(in crate::core) fn recover(recovered: &Recovered) -> Self {
        let set_aside = recovered.keyed.iter().filter_map(|(key, value)| {
            let id = PutId::parse(str::from_utf8(key.strip_prefix(PREFIX)?).ok()?)?;
            Some((id, String::from_utf8_lossy(value).into_owned()))
        });
        Self { set_aside: set_aside.collect(), ..Self::default() }
    }

    pub(in crate::core) fn with_chain(self, chain: Option<SharedChain>) -> Self {
        Self { chain: chain.unwrap_or_default(), ..self }
    }

    /// Returns the puts that their devices have recently tried, and have not given up.
    pub(in crate::core) fn recent(&self, now_ms: u64) -> Vec<BlockingMessage> {
        let tried = self.waiting.iter().filter(|(id, _)| self.passed.get(id) != Some(&false));
        tried.map(|(_, put)| put).filter(|put| is_recent(put, now_ms)).cloned().collect()
    }

    /// Records that a put was accepted. An HTTP device need not repeat its earlier ones first, and may have given them up.
    pub(super) fn record_accepted(&mut self, device: DeviceName, to: QueueAddress, now_ms: u64) {
        let destination = LazyCell::new(|| destination(to.queue, to.q_mgr));
        let mut abandoned = Vec::new();
        let passed =
            self.waiting.range(PutId::all_of(device)).filter(|(_, put)| put.destination == *destination);
        for (id, put) in passed {
            if is_recent(put, now_ms) {
                self.passed.entry(*id).or_insert(false);
            } else {
                abandoned.push(*id);
            }
        }
        // Every later put of the device would otherwise visit them again.
        abandoned.into_iter().for_each(|id| self.stop_tracking(id));
    }

    fn stop_tracking(&mut self, id: PutId) {
        self.waiting.remove(&id);
        self.passed.remove(&id);
    }

    /// Records that a put was refused temporarily, unless the cause concerns the whole gateway.
    pub(super) fn record(
        &mut self,
        id: PutId,
        to: QueueAddress,
        reason: Reason,
        by_exit: Option<String>,
        now_ms: u64,
    ) {
        let why = match (by_exit, reason) {
            (Some(explanation), _) => explanation,
            (None, Reason::Q_FULL | Reason::PUT_INHIBITED | Reason::Q_SPACE_NOT_AVAILABLE) => {
                reason.to_string()
            }
            (None, _) => return,
        };
        if self.waiting.len() >= TRACKED_MAX && now_ms >= self.next_sweep_ms {
            self.next_sweep_ms = now_ms + SWEEP_INTERVAL_MS;
            self.waiting.retain(|_, put| is_recent(put, now_ms));
            self.passed.retain(|id, _| self.waiting.contains_key(id));
        }

        if self.waiting.len() >= TRACKED_MAX && !self.waiting.contains_key(&id) {
            return;
        }
        let put = BlockingMessage {
            id: id.to_string(),
            blocks: Blocked::Device,
            source: None,
            device: Some(id.device.to_string()),
            destination: destination(to.queue, to.q_mgr),
            reason: letter_reason(reason).0,
            why,
            last_attempt_ms: now_ms,
        };
        self.waiting.insert(id, put);
        self.passed.entry(id).and_modify(|is_repeated| *is_repeated = true);
    }

    /// Makes any refusal of a put a dead letter, if an operator has set the put aside.
    pub(super) fn apply_mark<T>(
        &self,
        id: PutId,
        body: &mut Result<T, Reason>,
        options: &mut DevicePutOptions,
    ) {
        let Some(explanation) = self.set_aside.get(&id) else { return };
        if let Err(reason) = body {
            *reason = letter_reason(*reason);
        }
        options.is_set_aside = true;
        options.dead_letter_on_refusal = true;
        options.exits.explanation = Some(explanation.clone());
    }

    /// Forgets a put that has its outcome.
    pub(super) fn finish(&mut self, id: PutId, batch: &mut Batch) {
        self.stop_tracking(id);
        if self.set_aside.remove(&id).is_some() {
            let mut commit = Commit::default();
            commit.remove(id.key());
            batch.commit(commit);
            self.end_wait_for_exit(id.device);
        }
    }

    /// Forgets the puts of a device that no longer sends to this gateway.
    pub(super) fn forget_device(&mut self, device: DeviceName, batch: &mut Batch) {
        let waiting = self.waiting.range(PutId::all_of(device)).map(|(id, _)| *id);
        let set_aside = self.set_aside.range(PutId::all_of(device)).map(|(id, _)| *id);
        for id in Vec::from_iter(waiting.chain(set_aside)) {
            self.finish(id, batch);
        }
        self.end_wait_for_exit(device);
    }

    pub(super) fn end_wait_for_exit(&self, device: DeviceName) {
        if let Some(chain) = self.chain.get().and_then(Weak::upgrade) {
            chain.end_wait_of(device.as_str());
        }
    }
}

impl Devices {
    /// Returns the puts that a device had to repeat and has not got past, however long ago.
    pub(crate) fn blocking_puts_of(&self, device: DeviceName) -> Vec<BlockingMessage> {
        self.blocked_puts.waiting.range(PutId::all_of(device)).map(|(_, put)| put.clone()).collect()
    }

    /// Returns the ids of a device's puts that were set aside, and that it has yet to repeat.
    pub(crate) fn set_aside_puts_of(&self, device: DeviceName) -> Vec<String> {
        self.blocked_puts.set_aside.range(PutId::all_of(device)).map(|(id, _)| id.to_string()).collect()
    }

    /// Finds a put that can be set aside.
    pub(crate) fn find_blocking_put(&self, id: &str, stores: &Stores) -> Result<BlockingMessage, Problem> {
        self.blocking_put(id, stores).map(|(_, put)| put.clone())
    }

    pub(crate) fn set_aside_put(
        &mut self,
        id: &str,
        stores: &Stores,
        turn: &mut Turn,
    ) -> Result<String, Problem> {
        let (id, put) = self.blocking_put(id, stores)?;
        let explanation = put.explanation();
        let mut commit = Commit::default();
        commit.set(id.key(), explanation.clone());
        turn.batch.commit(commit);
        self.blocked_puts.stop_tracking(id);
        self.blocked_puts.set_aside.insert(id, explanation);
        let done = format!("message {id} becomes a dead letter when device {} sends it again", id.device);
        tracing::warn!(what = done, "operator action");
        Ok(done)
    }

    fn blocking_put(&self, text: &str, stores: &Stores) -> Result<(PutId, &BlockingMessage), Problem> {
        let id = PutId::parse(text);
        let Some((id, put)) = id.and_then(|id| self.blocked_puts.waiting.get_key_value(&id)) else {
            let is_set_aside = id.is_some_and(|id| self.blocked_puts.set_aside.contains_key(&id));
            return Err(Problem::refused(if is_set_aside {
                format!("message {text} is already set aside, and waits until its device sends it again")
            } else {
                format!("no message {text:?} blocks anything now; `mqe-gateway status` names those that do")
            }));
        };
        if stores.queue_manager.dead_letter_queue().is_none() {
            return Err(Problem::refused(
                "the queue manager has no dead-letter queue: ALTER QMGR DEADQ(...) sets one",
            ));
        }
        Ok((*id, put))
    }
}

fn is_recent(put: &BlockingMessage, now_ms: u64) -> bool {
    now_ms < put.last_attempt_ms + REPORTED_FOR_MS
}

/// Returns the reason for the dead letter of a put. Only its device is told that the exits are quiescing.
fn letter_reason(reason: Reason) -> Reason {
    if reason == Reason::Q_MGR_QUIESCING { STOPPED_BY_MSG_EXIT } else { reason }
}

#[cfg(test)]
mod tests {
    use mq_wire::QMgrName;

    use super::*;

    #[test]
    fn passed_put_is_forgotten_once_it_is_no_longer_repeated() {
        let device = DeviceName::new("DEV1").unwrap();
        let address = |queue: &str| QueueAddress { queue: queue.parse().unwrap(), q_mgr: QMgrName::BLANK };
        let mut puts = BlockedPuts::default();
        for (fingerprint, queue) in [(1, "SALES"), (2, "STOCK")] {
            puts.record(PutId { device, fingerprint }, address(queue), Reason::Q_FULL, None, 0);
        }
        puts.record_accepted(device, address("SALES"), 1);
        assert_eq!((puts.recent(1).len(), puts.waiting.len()), (1, 2));
        puts.record_accepted(device, address("SALES"), REPORTED_FOR_MS);
        assert_eq!(Vec::from_iter(puts.waiting.keys().map(|id| id.fingerprint)), [2]);
        assert!(puts.passed.is_empty());
    }
}
