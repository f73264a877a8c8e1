//! The self-test's faults. Between the devices and their applications, one message is dropped, one is
//! duplicated and two are swapped. The ledger must find exactly these faults.

use super::ledger::{DeliverySummary, Observation};
use super::payload::{MessageDirection, Stream};

const LOST: (u32, u32) = (1, 2);
const DUPLICATED: (u32, u32) = (2, 2);
const SWAPPED: (u32, u32) = (3, 2);

/// The self-test's fault injector for one device.
#[derive(Debug, Default)]
pub(super) struct Injector {
    delayed: Option<Observation>,
    lost: u64,
}

impl Injector {
    /// Returns the number of messages that were dropped.
    pub(super) fn lost(&self) -> u64 {
        self.lost
    }

    /// Returns the observations to record in place of `seen`.
    pub(super) fn inject(&mut self, seen: Observation) -> Vec<Observation> {
        let Some((Stream { way: MessageDirection::Down, device, queue: 1 }, sequence)) = seen.id() else {
            return vec![seen];
        };
        match (device, sequence) {
            LOST => {
                self.lost += 1;
                Vec::new()
            }
            DUPLICATED => vec![seen, seen],
            SWAPPED => {
                self.delayed = Some(seen);
                Vec::new()
            }
            // Deliver a held message after its successor.
            _ => [Some(seen), self.delayed.take()].into_iter().flatten().collect(),
        }
    }
}

/// Returns whether the ledger found exactly the injected faults.
pub(super) fn found_injected_faults(account: &DeliverySummary) -> bool {
    let id = |(device, sequence)| {
        vec![format!("{}/{sequence}", Stream { way: MessageDirection::Down, device, queue: 1 })]
    };
    account.lost.ids == id(LOST)
        && account.duplicated.ids == id(DUPLICATED)
        && account.reordered.ids == id(SWAPPED)
        && account.phantom.count == 0
}

#[cfg(test)]
mod tests {
    use super::super::ledger::Ledger;
    use super::*;

    #[test]
    fn ledger_finds_each_injected_fault() {
        let mut ledger = Ledger::new(9);
        for device in 1..=4 {
            let mut injector = Injector::default();
            for queue in 1..=2 {
                let stream = Stream { way: MessageDirection::Down, device, queue };
                for sequence in 1..=5 {
                    for seen in injector.inject(Observation::Message((stream, sequence), 0, 0)) {
                        ledger.record(seen);
                    }
                }
                ledger.sent(stream, 5);
            }
        }
        assert!(found_injected_faults(&ledger.account(MessageDirection::Down)));
        assert!(!found_injected_faults(&DeliverySummary::default()));
    }
}
