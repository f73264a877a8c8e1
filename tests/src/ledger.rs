//! Records the outcome of every put and every message received, and checks at the end that delivery was
//! exactly once and in order.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The outcome of a put, as seen by the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutStatus {
    /// The message is durable on its device, which may not have sent it yet. It must arrive exactly once.
    StoredOnDevice,
    /// The put was acknowledged. The message must arrive exactly once.
    Acknowledged,
    /// The put was refused or backed out. The message must not arrive.
    Refused,
    /// The connection broke before the response. Either all messages of the unit of work arrive, or none do.
    InDoubt,
}

/// The record of puts and gets, shared by all applications in a test.
#[derive(Debug, Default)]
pub struct Ledger {
    state: Mutex<LedgerState>,
}

#[derive(Debug, Default)]
struct LedgerState {
    entries: BTreeMap<String, Entry>,
    units: u64,
    /// The highest number received in each sequence.
    highest_numbers: BTreeMap<String, u64>,
    errors: Vec<String>,
}

#[derive(Debug, Default)]
struct Entry {
    put: Option<(PutStatus, u64)>,
    received: u32,
    /// The number of times the message was retrieved in a unit of work whose outcome is unknown.
    in_doubt_gets: u32,
    /// Whether a getter has started to commit the message.
    is_committing: bool,
}

/// Returns the name and body of message `number` of `sequence`, padded to `size` bytes.
pub fn message(sequence: &str, number: u64, size: usize) -> (String, Vec<u8>) {
    let name = format!("{sequence}/{number}/{size}");
    let bytes = body(&name, size);
    (name, bytes)
}

/// Builds a body from the name, followed by padding that differs for each message.
fn body(name: &str, size: usize) -> Vec<u8> {
    // Generating every byte is slow without optimisation, so long padding repeats a numbered block.
    const BLOCK_BYTES: usize = 4_093;
    let mut bytes = format!("{name} ").into_bytes();
    let size = size.max(bytes.len());
    let mut state = name.bytes().fold(1_u64, |state, byte| state.wrapping_mul(31) + u64::from(byte));
    while bytes.len() < size.min(BLOCK_BYTES) {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        bytes.push(b'a' + u8::try_from((state >> 33) % 26).unwrap_or(0));
    }
    while bytes.len() < size {
        bytes.extend_from_slice(bytes.len().to_string().as_bytes());
        bytes.extend_from_within(..BLOCK_BYTES);
    }
    bytes.truncate(size);
    bytes
}

impl Ledger {
    /// Records the outcome of the puts in one unit of work.
    pub fn record_put(&self, names: &[String], put: PutStatus) {
        let mut state = self.state();
        state.units += 1;
        let unit = state.units;
        for name in names {
            state.entries.entry(name.clone()).or_default().put = Some((put, unit));
        }
    }

    /// Records a committed get. The message must not arrive again.
    pub fn record_get(&self, bytes: &[u8]) {
        let mut state = self.state();
        let Some(name) = state.verified_name(bytes) else { return };
        let (sequence, number) = parse_name(&name);
        let highest = state.highest_numbers.entry(sequence.to_owned()).or_default();
        if number <= *highest {
            let line = format!("{name} arrived after number {highest}");
            state.errors.push(line);
        } else {
            *highest = number;
        }
        state.entries.entry(name).or_default().received += 1;
    }

    /// Records a get whose outcome is unknown. The message may arrive again.
    pub fn record_in_doubt_get(&self, bytes: &[u8]) {
        let mut state = self.state();
        if let Some(name) = state.verified_name(bytes) {
            state.entries.entry(name).or_default().in_doubt_gets += 1;
        }
    }

    /// Records that a getter is about to commit a message, so the store may delete it before the getter
    /// learns of that.
    pub fn record_commit_start(&self, bytes: &[u8]) {
        let mut state = self.state();
        if let Some(name) = state.verified_name(bytes) {
            state.entries.entry(name).or_default().is_committing = true;
        }
    }

    /// Returns the number of messages that must arrive but have not.
    pub fn missing_count(&self) -> usize {
        self.state().entries.values().filter(|entry| entry.is_missing()).count()
    }

    /// Returns the number of messages that have arrived.
    pub fn arrived_count(&self) -> usize {
        self.state().entries.values().filter(|entry| entry.received > 0).count()
    }

    /// Returns the number of messages whose put had the given outcome.
    pub fn count(&self, put: PutStatus) -> usize {
        self.state().entries.values().filter(|entry| entry.put.is_some_and(|known| known.0 == put)).count()
    }

    /// Returns the names of the acknowledged messages that the store must still have.
    pub fn required_messages(&self) -> Vec<String> {
        let state = self.state();
        let is_awaited = |entry: &Entry| {
            entry.is_missing()
                && !entry.is_committing
                && entry.put.is_some_and(|(put, _)| put == PutStatus::Acknowledged)
        };
        let missing = state.entries.iter().filter(|(_, entry)| is_awaited(entry));
        missing.map(|(name, _)| name.clone()).collect()
    }

    /// Creates a ledger for checking the contents of a store. The messages in `required` are required. Every
    /// other message in `original` is optional, unless it was refused. No message may arrive twice.
    #[must_use]
    pub fn with_required(required: &[String], original: &Ledger) -> Self {
        let ledger = Self::default();
        for (name, entry) in &original.state().entries {
            if entry.put.is_none_or(|(put, _)| put != PutStatus::Refused) {
                ledger.record_put(std::slice::from_ref(name), PutStatus::InDoubt);
            }
        }
        for name in required {
            ledger.record_put(std::slice::from_ref(name), PutStatus::Acknowledged);
        }
        ledger
    }

    /// Panics if a message was lost, duplicated, corrupted or reordered, or if only part of a unit of work
    /// arrived.
    #[track_caller]
    pub fn assert_exactly_once(&self) {
        let state = self.state();
        let mut errors = state.errors.clone();
        let mut units: BTreeMap<u64, [usize; 2]> = BTreeMap::new();
        for (name, entry) in &state.entries {
            let Entry { put, received, in_doubt_gets, .. } = entry;
            let Some((put, unit)) = put else {
                errors.push(format!("{name} arrived, but was never put"));
                continue;
            };
            if entry.is_missing() {
                errors.push(format!("{name} is lost"));
            }
            if *received > 1 {
                errors.push(format!("{name} arrived {received} times"));
            }
            if *put == PutStatus::Refused && received + in_doubt_gets > 0 {
                errors.push(format!("{name} was refused, but arrived"));
            }
            if *put == PutStatus::InDoubt {
                units.entry(*unit).or_default()[usize::from(received + in_doubt_gets > 0)] += 1;
            }
        }
        let torn = units.values().filter(|[absent, present]| *absent > 0 && *present > 0).count();
        if torn > 0 {
            errors.push(format!("{torn} units of work arrived only in part"));
        }
        let summary = errors.iter().take(20).cloned().collect::<Vec<_>>().join("\n");
        assert!(errors.is_empty(), "{} ledger errors:\n{summary}", errors.len());
    }

    fn state(&self) -> MutexGuard<'_, LedgerState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn is_missing(&self) -> bool {
        self.put.is_some_and(|(put, _)| matches!(put, PutStatus::StoredOnDevice | PutStatus::Acknowledged))
            && self.received + self.in_doubt_gets == 0
    }
}

impl LedgerState {
    /// Returns the name of an intact message. Records an error and returns `None` if the message is
    /// corrupted.
    fn verified_name(&mut self, bytes: &[u8]) -> Option<String> {
        let name = bytes.split(|byte| *byte == b' ').next().and_then(|name| std::str::from_utf8(name).ok());
        let size = name.and_then(|name| name.rsplit('/').next()?.parse().ok());
        match (name, size) {
            (Some(name), Some(size)) if body(name, size) == bytes => Some(name.to_owned()),
            _ => {
                let prefix = String::from_utf8_lossy(&bytes[..bytes.len().min(60)]).into_owned();
                self.errors.push(format!("a message of {} bytes is corrupted: {prefix:?}", bytes.len()));
                None
            }
        }
    }
}

fn parse_name(name: &str) -> (&str, u64) {
    let mut parts = name.rsplitn(3, '/');
    let number = parts.nth(1).and_then(|number| number.parse().ok()).unwrap_or(0);
    (parts.next().unwrap_or(name), number)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Puts one unit of two messages with outcome `put`, receives the messages numbered in `received`, and
    /// checks the ledger's verdict.
    fn check(put: PutStatus, received: &[u64], expected: bool) {
        let ledger = Ledger::default();
        let messages = [1, 2].map(|number| message("s", number, 100));
        ledger.record_put(&messages.clone().map(|(name, _)| name), put);
        for number in received {
            ledger.record_get(&message("s", *number, 100).1);
        }
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| ledger.assert_exactly_once()));
        assert_eq!(outcome.is_ok(), expected, "{put:?} {received:?}");
    }

    #[test]
    fn detects_loss_duplication_reordering_and_corruption() {
        check(PutStatus::Acknowledged, &[1, 2], true);
        check(PutStatus::Acknowledged, &[1], false);
        check(PutStatus::StoredOnDevice, &[1], false);
        check(PutStatus::StoredOnDevice, &[1, 2], true);
        check(PutStatus::Acknowledged, &[1, 2, 2], false);
        check(PutStatus::Acknowledged, &[2, 1], false);
        check(PutStatus::InDoubt, &[], true);
        check(PutStatus::InDoubt, &[1, 2], true);
        check(PutStatus::InDoubt, &[2], false);
        check(PutStatus::Refused, &[], true);
        check(PutStatus::Refused, &[1], false);
        check(PutStatus::Acknowledged, &[1, 2, 3], false);
        let ledger = Ledger::default();
        ledger.record_put(&["s/1/100".to_owned()], PutStatus::StoredOnDevice);
        assert_eq!(
            (ledger.missing_count(), ledger.required_messages().len()),
            (1, 0),
            "the gateway may not have the message yet"
        );
        ledger.record_put(&["s/1/100".to_owned()], PutStatus::Acknowledged);
        assert_eq!((ledger.missing_count(), ledger.required_messages().len()), (1, 1));
        let mut changed = message("s", 1, 100).1;
        changed[99] ^= 1;
        ledger.record_get(&changed);
        assert_eq!(ledger.arrived_count(), 0);
        assert!(
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| ledger.assert_exactly_once())).is_err()
        );
    }
}
