//! Tracks the messages in flight to a client, and the deadline for acknowledging them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mqe::Uid;
use mqe::area::InFlightSlot;

/// The minimum download rate assumed for a first delivery. Buffers outside the gateway hide the actual
/// progress.
const BYTES_PER_SECOND_MIN: u32 = 1024;
/// The maximum number of times that redeliveries halve the assumed rate, so that a slower link eventually
/// succeeds.
const HALVINGS_MAX: u8 = 5;
/// From this delivery count on, a silent client is disconnected only by the keep-alive timeout. Only other
/// traffic from the client then proves that it is ignoring the message.
pub(super) const SUSPECT_DELIVERIES: u8 = 3;

struct InFlightMessage {
    slot: InFlightSlot,
    uid: Uid,
    /// `None` until the message is sent on this connection.
    sent: Option<SentInfo>,
}

#[derive(Clone, Copy, Default)]
struct SentInfo {
    bytes: u32,
    deliveries: u8,
}

pub(super) struct InFlight {
    by_packet: BTreeMap<u16, InFlightMessage>,
    /// Messages from an earlier connection that were acknowledged before their resend was written.
    acked_before_resend: Vec<(u16, Uid)>,
    /// The last time a message was sent or acknowledged, or its download advanced.
    pub(super) last_progress: Instant,
    /// The length of the socket's send queue, if it was measured since the last message was sent.
    backlog: Option<u32>,
}

impl InFlight {
    pub(super) fn new(slots: Vec<(InFlightSlot, Uid)>, now: Instant) -> Self {
        // Messages that the client has acknowledged with PUBREC count as sent, because their PUBREL is sent
        // at once.
        let message = |(slot, uid): (InFlightSlot, Uid)| {
            (slot.packet, InFlightMessage { slot, uid, sent: slot.received.then(SentInfo::default) })
        };
        Self {
            by_packet: slots.into_iter().map(message).collect(),
            acked_before_resend: Vec::new(),
            last_progress: now,
            backlog: None,
        }
    }

    pub(super) fn slot(&mut self, packet: u16) -> Option<&mut InFlightSlot> {
        self.by_packet.get_mut(&packet).map(|message| &mut message.slot)
    }

    /// Adds a message, and returns whether it is a resend. Returns `None` if the client has acknowledged an
    /// earlier copy.
    pub(super) fn add(&mut self, slot: InFlightSlot, uid: Uid) -> Option<bool> {
        let known = self.slot(slot.packet).map(|known| known.received);
        if known == Some(true) || self.acked_before_resend.contains(&(slot.packet, uid)) {
            return None;
        }
        self.by_packet.insert(slot.packet, InFlightMessage { slot, uid, sent: None });
        Some(known.is_some())
    }

    pub(super) fn record_sent(&mut self, packet: u16, bytes: usize, deliveries: u8, now: Instant) {
        if let Some(message) = self.by_packet.get_mut(&packet) {
            message.sent = Some(SentInfo { bytes: bytes as u32, deliveries });
            (self.last_progress, self.backlog) = (now, None);
        }
    }

    /// Removes a message that the client has acknowledged.
    pub(super) fn remove(&mut self, packet: u16, now: Instant) -> Option<Uid> {
        let InFlightMessage { uid, sent, .. } = self.by_packet.remove(&packet)?;
        self.last_progress = now;
        self.acked_before_resend.extend(sent.is_none().then_some((packet, uid)));
        Some(uid)
    }

    /// Returns the message in flight, if there is exactly one.
    pub(super) fn single_message(&self) -> Option<Uid> {
        let mut sent = self.by_packet.values().filter(|message| message.sent.is_some());
        sent.next().filter(|_| sent.next().is_none()).map(|message| message.uid)
    }

    pub(super) fn has_suspected_poison_message(&self) -> bool {
        self.sent().any(|sent| sent.deliveries >= SUSPECT_DELIVERIES)
    }

    /// Returns the time after [`Self::last_progress`] within which an acknowledgement is due, or `None` if
    /// none is expected.
    pub(super) fn ack_time_limit(&self, ack_timeout: Duration) -> Option<Duration> {
        let weighted =
            |sent: SentInfo| u64::from(sent.bytes) << sent.deliveries.saturating_sub(1).min(HALVINGS_MAX);
        let bytes = self.sent().map(weighted).reduce(|sum, bytes| sum + bytes)?;
        Some(ack_timeout + Duration::from_secs(bytes) / BYTES_PER_SECOND_MIN)
    }

    /// Records the length of the socket's send queue, and returns whether it has shrunk, which counts as
    /// progress.
    pub(super) fn is_draining(&mut self, backlog: u32, now: Instant) -> bool {
        let before = self.backlog.replace(backlog).map(u64::from);
        let has_shrunk = u64::from(backlog)
            < before.unwrap_or_else(|| self.sent().map(|sent| u64::from(sent.bytes)).sum());
        if has_shrunk {
            self.last_progress = now;
        }
        has_shrunk
    }

    fn sent(&self) -> impl Iterator<Item = SentInfo> {
        self.by_packet.values().filter_map(|message| message.sent)
    }
}

#[cfg(test)]
mod tests {
    use mqe::RequestId;

    use super::*;
    use crate::clock;

    fn slot(packet: u32) -> (InFlightSlot, Uid) {
        let uid = Uid { store: Default::default(), id: store::Id::from_u64(packet.into()) };
        (InFlightSlot::of_message(RequestId(2 << 16 | packet), uid), uid)
    }

    #[test]
    fn ack_timeout_grows_with_size_and_redeliveries() {
        for (bytes, deliveries, seconds) in
            [(100, 1, 60), (200 << 10, 1, 260), (200 << 10, 3, 860), (1024, 7, 92)]
        {
            let now = clock::instant();
            let mut in_flight = InFlight::new(vec![slot(1)], now);
            assert_eq!(
                in_flight.ack_time_limit(Duration::from_secs(60)),
                None,
                "its resend has not been written yet"
            );
            in_flight.record_sent(1, bytes, deliveries, now);
            assert_eq!(in_flight.ack_time_limit(Duration::from_secs(60)).unwrap().as_secs(), seconds);
        }
    }

    #[test]
    fn only_shrinking_send_queue_counts_as_progress() {
        let now = clock::instant();
        let mut in_flight = InFlight::new(vec![slot(1)], now);
        in_flight.record_sent(1, 9_000, 1, now);
        assert_eq!(
            [9_000, 5_000, 5_000].map(|bytes| in_flight.is_draining(bytes, now)),
            [false, true, false]
        );
    }

    #[test]
    fn pending_resend_is_dropped_once_acknowledged() {
        let ((slot, uid), now) = (slot(1), clock::instant());
        let mut in_flight = InFlight::new(vec![(slot, uid)], now);
        assert_eq!(in_flight.remove(1, now), Some(uid));
        assert_eq!(in_flight.add(slot, uid), None);
    }
}
