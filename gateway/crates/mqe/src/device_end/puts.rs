//! Sends the device's puts in order and within the credit, splitting long ones into parts
//! (exactly-once.md#device-to-mq).

use std::time::{Duration, Instant};

use super::{Action, Device, DeviceRecord, OutboxPut, PersistPurpose};
use crate::Sequence;
use crate::frame::{Frame, Put, PutOutcome};
use crate::parts::PartSpan;

/// The payload length above which a put is *long*: it does not fit into one frame.
pub const LONG_PUT_BYTES: usize = 4 << 20;

/// A put whose parts are encoded one at a time.
#[derive(Debug)]
pub(super) struct Upload {
    put: Put,
    next: PartSpan,
}

impl Device {
    /// Outputs the next part of a long put, and returns whether there was one. A caller that has chosen
    /// [`Device::with_large_messages`] calls this whenever it has written all output, so that the payload is not
    /// copied as a whole and other frames do not wait for it.
    #[doc(hidden)]
    pub fn continue_put(&mut self, now: Instant) -> bool {
        let Some(mut upload) = self.upload.take() else { return false };
        let Put { envelope, payload, .. } = &upload.put;
        let (span, envelope, payload) = self.part_splitter.part(upload.next, envelope, payload);
        upload.next.offset += payload.len() as u32;
        // Parts do not postpone the next PING, because its PONG is the only input during a long put.
        let request = self.new_request();
        self.output
            .push_back(Frame::PutPart(span, Put { envelope, payload, ..upload.put }).to_bytes(request));
        if upload.next.offset < span.total {
            self.upload = Some(upload);
        } else {
            self.pump(now);
        }
        true
    }

    /// Sends puts in order, up to the credit above the lowest sequence number whose outcome is not yet
    /// durable on the device (exactly-once.md#device-to-mq).
    pub(super) fn send_puts(&mut self, now: Instant) {
        if self.busy_until.is_some() {
            return;
        }
        let open = self.state.outbox.keys().next().into_iter().chain(self.unpersisted_outcomes.first()).min();
        let Some(lowest) = open.copied() else { return };
        let limit = Sequence(lowest.0.saturating_add(u64::from(self.limits.put_credit)));
        while self.upload.is_none() {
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
            let is_too_long = self.put_bytes_max.is_some_and(|max| payload.len() > max as usize);
            if self.downloads.threshold.is_some()
                && (is_too_long || payload.len() > LONG_PUT_BYTES)
                && let Some(mut next) = self.part_splitter.first_span(&sequence, &payload)
            {
                if is_too_long {
                    // The gateway needs only the last part to refuse the put.
                    let step = self.part_splitter.step();
                    next.offset = (next.total - 1) / step * step;
                }
                self.upload = Some(Box::new(Upload { put: put(envelope, payload), next }));
                return;
            }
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
                self.upload.take_if(|upload| upload.put.sequence >= sequence);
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
