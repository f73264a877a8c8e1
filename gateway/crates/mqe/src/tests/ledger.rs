//! An independent record of which messages were offered and which arrived, in order. It shares no
//! deduplication logic with the state machines under test.

use std::collections::BTreeMap;

use crate::{DeviceName, Uid};

#[derive(Debug, Clone)]
struct OfferedMessage {
    uid: Uid,
    priority: u8,
    device: DeviceName,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    offered: BTreeMap<u32, OfferedMessage>,
    /// The device and message number of each arrival, in the order in which the devices stored them.
    arrived: Vec<(usize, u32)>,
}

/// A violation of the delivery guarantees.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Violation {
    Lost(u32),
    Duplicated(u32),
    Reordered(u32, u32),
    NeverOffered(u32),
}

impl Ledger {
    pub(super) fn offered(&mut self, number: u32, uid: Uid, priority: u8, device: DeviceName) {
        self.offered.insert(number, OfferedMessage { uid, priority, device });
    }

    pub(super) fn arrived(&mut self, number: u32, device: usize) {
        self.arrived.push((device, number));
    }

    /// Forgets a message that was lost in a crash before its unit was synced.
    pub(super) fn remove_unsynced(&mut self, number: u32) {
        self.offered.remove(&number);
    }

    pub(super) fn uid(&self, number: u32) -> Option<Uid> {
        self.offered.get(&number).map(|offered| offered.uid)
    }

    /// Returns the violations of exactly-once delivery and, if `order` is set, of ordering within a priority.
    /// `other_outcomes` lists the messages that had an outcome other than delivery.
    pub(super) fn check(&self, other_outcomes: &[u32], order: bool) -> Vec<Violation> {
        let mut violations = Vec::new();
        let mut counts: BTreeMap<u32, u32> = BTreeMap::new();
        for (_, number) in &self.arrived {
            *counts.entry(*number).or_default() += 1;
        }
        for (number, count) in &counts {
            if *count > 1 {
                violations.push(Violation::Duplicated(*number));
            }
            if !self.offered.contains_key(number) {
                violations.push(Violation::NeverOffered(*number));
            }
        }
        for number in self.offered.keys() {
            match (counts.contains_key(number), other_outcomes.contains(number)) {
                (false, false) => violations.push(Violation::Lost(*number)),
                (true, true) => violations.push(Violation::Duplicated(*number)),
                _ => {}
            }
        }
        if order {
            self.check_order(&mut violations);
        }
        violations.sort();
        violations.dedup();
        violations
    }

    fn check_order(&self, violations: &mut Vec<Violation>) {
        let mut newest: BTreeMap<(DeviceName, u8), (Uid, u32)> = BTreeMap::new();
        for (_, number) in &self.arrived {
            let Some(offered) = self.offered.get(number) else { continue };
            let lane = (offered.device, offered.priority);
            if let Some((before, earlier)) = newest.get(&lane)
                && *before > offered.uid
            {
                violations.push(Violation::Reordered(*earlier, *number));
            }
            newest.insert(lane, (offered.uid, *number));
        }
    }
}

#[cfg(test)]
mod tests {
    use store::Id;

    use super::*;
    use crate::StoreIdentity;

    fn sample_ledger() -> Ledger {
        let mut ledger = Ledger::default();
        let device = DeviceName::new("DEV1").unwrap();
        for number in 1..=3 {
            let uid = Uid { store: StoreIdentity::default(), id: Id::from_u64(u64::from(number)) };
            ledger.offered(number, uid, 0, device);
        }
        ledger
    }

    fn check(arrived: &[u32], expected: &[Violation]) {
        let mut ledger = sample_ledger();
        arrived.iter().for_each(|number| ledger.arrived(*number, 0));
        assert_eq!(ledger.check(&[], true), expected);
    }

    #[test]
    fn detects_loss_duplication_and_reordering() {
        check(&[1, 2, 3], &[]);
        check(&[1, 3], &[Violation::Lost(2)]);
        check(&[1, 2, 2, 3], &[Violation::Duplicated(2)]);
        check(&[1, 3, 2], &[Violation::Reordered(3, 2)]);
        check(&[1, 2, 3, 4], &[Violation::NeverOffered(4)]);
    }

    #[test]
    fn delivery_after_final_outcome_is_duplicate() {
        let mut ledger = sample_ledger();
        [1, 2, 3].iter().for_each(|number| ledger.arrived(*number, 0));
        assert_eq!(ledger.check(&[3], true), [Violation::Duplicated(3)]);
    }
}
