//! Sends the device's puts in order and within the credit, splitting long ones into parts
//! (exactly-once.md#device-to-mq).

use std::time::{Duration, Instant};

use super::{Action, Device, DeviceRecord, OutboxPut, PersistPurpose};
use crate::Sequence;
use crate::frame::{Frame, Put, PutOutcome};

impl Device {
    /// Sends puts in order, up to the credit above the lowest sequence number whose outcome is not yet
    /// durable on the device (exactly-once.md#device-to-mq).
    pub(super) fn send_puts(&mut self, now: Instant) {
        if self.busy_until.is_some() {
            return;
        }
        let open = self.state.outbox.keys().next().into_iter().chain(self.unpersisted_outcomes.first()).min();
        let Some(lowest) = open.copied() else { return };
        let limit = Sequence(lowest.0.saturating_add(u64::from(self.limits.put_credit)));
        loop {
            let next = Sequence(self.highest_sent.0.saturating_add(1));
            if next >= limit {
                return;
            }
            let Some((sequence, put)) = self.state.outbox.range(next..limit).next() else { return };
            if self.unpersisted_puts.contains(sequence) {
                return;
            }
            let OutboxPut { queue, queue_manager, envelope, payload } = put.clone();
            let sequence = *sequence;
            self.highest_sent = sequence;
            let put = |envelope, payload| Put { sequence, queue, queue_manager, envelope, payload };
            let Some(parts) = self.part_splitter.split(&sequence, &envelope, &payload) else {
                self.send(now, &Frame::Put(put(envelope, payload)));
                continue;
            };
            for (span, envelope, data) in parts {
                self.send(now, &Frame::PutPart(span, put(envelope, data)));
            }
        }
    }

    pub(super) fn handle_put_answer(&mut self, now: Instant, sequence: Sequence, outcome: PutOutcome) {
        if let PutOutcome::Busy(retry_after_ms) = outcome {
            if self.state.outbox.contains_key(&sequence) {
                self.highest_sent = self.highest_sent.min(Sequence(sequence.0.saturating_sub(1)));
                let until = now + Duration::from_millis(u64::from(retry_after_ms.max(1)));
                self.busy_until = Some(self.busy_until.map_or(until, |busy| busy.max(until)));
            }
            return;
        }
        if self.state.outbox.contains_key(&sequence) {
            let record = DeviceRecord::PutDecided { sequence };
            self.state.apply(&record);
            self.unpersisted_outcomes.insert(sequence);
            self.persist(vec![record], PersistPurpose::PutOutcome(sequence));
            self.actions.push_back(Action::PutDecided { sequence, outcome });
        }
    }
}
