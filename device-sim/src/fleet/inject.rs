//! The self-test's faults. Between the devices and their applications, one message is dropped, one is
//! duplicated and two are swapped. The ledger must find exactly these faults.

use bytes::Bytes;

use super::ledger::DeliverySummary;
use super::payload::{Label, MessageDirection, Stream};

const LOST: (u32, u32) = (1, 2);
const DUPLICATED: (u32, u32) = (2, 2);
const SWAPPED: (u32, u32) = (3, 2);

/// The self-test's fault injector for one device.
#[derive(Debug, Default)]
pub(super) struct Injector {
    delayed_payload: Option<Bytes>,
    lost: u64,
}

impl Injector {
    /// Returns the number of messages that were dropped.
    pub(super) fn lost(&self) -> u64 {
        self.lost
    }

    /// Returns the payloads to deliver to the application in place of `payload`.
    pub(super) fn inject(&mut self, payload: Bytes) -> Vec<Bytes> {
        let Ok(Label { stream: Stream { way: MessageDirection::Down, device, queue: 1 }, sequence, .. }) =
            Label::read(&payload)
        else {
            return vec![payload];
        };
        match (device, sequence) {
            LOST => {
                self.lost += 1;
                Vec::new()
            }
            DUPLICATED => vec![payload.clone(), payload],
            SWAPPED => {
                self.delayed_payload = Some(payload);
                Vec::new()
            }
            // Deliver a held message after its successor.
            _ => [Some(payload), self.delayed_payload.take()].into_iter().flatten().collect(),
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
                    let payload = Label { run: 9, stream, sequence, made_us: 0 }.payload(0);
                    for payload in injector.inject(payload) {
                        ledger.arrived(&payload, MessageDirection::Down, Some(device), Some(queue));
                    }
                }
                ledger.sent(stream, 5);
            }
        }
        assert!(found_injected_faults(&ledger.account(MessageDirection::Down)));
        assert!(!found_injected_faults(&DeliverySummary::default()));
    }
}
