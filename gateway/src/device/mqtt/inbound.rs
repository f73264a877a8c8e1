//! The state machine that tracks a client's publications until they are put to MQ.
//!
//! Each publication gets the device's next sequence number, and is handled like a native put. A QoS 2
//! publication also claims its packet id in the put's transaction, so a duplicate maps to the same number.
//! Acknowledgements are sent in arrival order. A QoS 0 publication never waits for a full queue: it is
//! diverted, and put or dead-lettered outside that sequence.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::Reason;
use mqe::area::PacketIdClaim;
use mqe::frame::{Put, PutOutcome};
use mqe::{RequestId, Sequence};
use rmqtt_codec::types::QoS;

use super::publish::Publication;
use super::reason::{self, MqttError};
use crate::core::DevicePutOptions;
use crate::device::core_connection::QUEUED_PUT_BYTES_MAX;
use crate::device::puts::Submission;
use crate::net::MemoryReservation;

/// The maximum number of packet ids that a client may hold without releasing them. MQTT 5 has a stricter
/// limit for each connection.
const CLAIMS_MAX: usize = 4_096;
/// A reserved packet id that is more than this many puts old is treated as accepted. The core no longer has
/// its put's outcome, and a refusal would have released the id.
const CLAIM_AGE_MAX: u64 = 128;

/// The outcome of a publication, ready to be acknowledged.
pub(super) struct Acknowledgement {
    pub(super) qos: QoS,
    pub(super) packet: Option<NonZeroU16>,
    pub(super) outcome: Result<(), MqttError>,
}

struct Entry {
    qos: QoS,
    packet: Option<NonZeroU16>,
    sequence: Sequence,
    state: State,
}

impl Entry {
    fn is_pending_at_qos_0(&self) -> bool {
        self.qos == QoS::AtMostOnce && matches!(self.state, State::Pending(..))
    }
}

#[expect(clippy::large_enum_variant, reason = "nearly every entry is pending")]
enum State {
    /// Has no outcome yet. The flag is set while the put is with the core.
    Pending(Submission, bool),
    /// A duplicate of a pending entry, whose outcome it shares.
    Duplicate,
    Decided(Result<(), MqttError>),
}

/// How a refused publication is reported to the client. If it cannot be reported, the publication becomes a
/// dead letter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RefusalMode {
    /// MQTT 5: by the reason code of the acknowledgement, at QoS 1 and 2.
    ReasonCode,
    /// MQTT 3.1.1: by a disconnect, but only at QoS 1 and 2, and only if no dead letter can be written.
    DisconnectIfNoDeadLetter,
    /// MQTT 3.1.1: by a disconnect at any QoS, even if the only problem is a missing route or permission.
    Disconnect,
}

impl RefusalMode {
    pub(super) fn has_reason_code(self, qos: QoS) -> bool {
        self == Self::ReasonCode && qos != QoS::AtMostOnce
    }

    pub(super) fn disconnects(self, qos: QoS) -> bool {
        self == Self::Disconnect || (self == Self::DisconnectIfNoDeadLetter && qos != QoS::AtMostOnce)
    }
}

pub(super) struct InboundPublishes {
    entries: VecDeque<Entry>,
    packet_id_claims: BTreeMap<u16, PacketIdClaim>,
    /// The QoS 2 packet ids that count toward the Receive Maximum of this MQTT 5 connection.
    unreleased: BTreeSet<u16>,
    next: Sequence,
    credit: usize,
    pub(super) refusal_mode: RefusalMode,
    /// While the destination queue is full: the time of the first BUSY, and the time of the next retry.
    busy: Option<(Instant, Instant)>,
}

impl InboundPublishes {
    pub(super) fn new(
        packet_id_claims: BTreeMap<u16, PacketIdClaim>,
        next: Sequence,
        credit: u32,
        refusal_mode: RefusalMode,
    ) -> Self {
        Self {
            entries: VecDeque::new(),
            packet_id_claims,
            unreleased: BTreeSet::new(),
            next,
            credit: credit as usize,
            refusal_mode,
            busy: None,
        }
    }

    /// Returns `true` if closing the connection would lose no publication. The client resends those that wait
    /// for a full queue, because they are unacknowledged.
    pub(super) fn can_close_without_loss(&self) -> bool {
        self.entries.is_empty() || (self.retry_at().is_some() && self.pending_qos_0_count(true) == 0)
    }

    /// Returns the number of QoS 0 publications without an outcome. Those sent to the core count only if
    /// `with_sent` is set.
    pub(super) fn pending_qos_0_count(&self, with_sent: bool) -> usize {
        let is_counted = |entry: &&Entry| with_sent || matches!(entry.state, State::Pending(_, false));
        self.entries.iter().filter(|entry| entry.is_pending_at_qos_0()).filter(is_counted).count()
    }

    /// Returns `true` if reading must stop at the next publication. A client that uses exactly its credit is
    /// not paused.
    pub(super) fn is_full(&self) -> bool {
        self.entries.len() > self.credit
            || self.pending().map(|(_, put, _)| put.put.payload.len()).sum::<usize>() > QUEUED_PUT_BYTES_MAX
    }

    /// Adds a publication, or its refusal. `digest` identifies its content.
    pub(super) fn add(
        &mut self,
        qos: QoS,
        packet: Option<NonZeroU16>,
        digest: u64,
        put: Result<Publication, MqttError>,
        charge: Option<MemoryReservation>,
    ) -> Result<(), MqttError> {
        let claimed = packet.filter(|_| qos == QoS::ExactlyOnce).map(NonZeroU16::get);
        if (self.refusal_mode.has_reason_code(qos) && !self.take_receive_quota(claimed))
            || claimed.is_some_and(|id| {
                self.packet_id_claims.len() >= CLAIMS_MAX && !self.packet_id_claims.contains_key(&id)
            })
        {
            return Err(MqttError::new(reason::RECEIVE_MAXIMUM_EXCEEDED, "too many unfinished publications"));
        }
        let known =
            claimed.and_then(|id| self.packet_id_claims.get(&id)).filter(|claim| claim.digest == digest);
        let known = known.map(|claim| claim.sequence);
        let sequence = known.unwrap_or(self.next);
        let state = match put {
            _ if known.is_some() && self.is_pending(sequence) => State::Duplicate,
            Ok(_) if sequence.0 + CLAIM_AGE_MAX < self.next.0 => State::Decided(Ok(())),
            // A duplicate of a publication that was accepted before the routing rules changed.
            Err(_) if known.is_some() => State::Decided(Ok(())),
            Err(fault) => State::Decided(Err(fault)),
            Ok(Publication { put, correlation, refusal }) => {
                self.next.0 += u64::from(known.is_none());
                let claim = claimed.map(|id| (id, PacketIdClaim::new(sequence, digest)));
                self.packet_id_claims.extend(claim);
                let native = Submission::native(RequestId(0), Put { sequence, ..put });
                let options = DevicePutOptions {
                    packet_id_claim: claim,
                    correlation,
                    dead_letter_on_refusal: !self.refusal_mode.has_reason_code(qos),
                    no_dead_letter_if_forbidden: self.refusal_mode == RefusalMode::Disconnect,
                    close_on_refusal: self.refusal_mode.disconnects(qos),
                    ..native.options
                };
                State::Pending(
                    Submission { options, refusal, reservation: charge.map(Arc::new), ..native },
                    false,
                )
            }
        };
        self.entries.push_back(Entry { qos, packet, sequence, state });
        Ok(())
    }

    /// Releases a QoS 2 packet id, and returns whether it was in use.
    pub(super) fn release_packet_id(&mut self, packet: NonZeroU16) -> Result<bool, MqttError> {
        self.unreleased.remove(&packet.get());
        match self.packet_id_claims.remove(&packet.get()) {
            Some(claim) if self.is_pending(claim.sequence) => {
                Err(MqttError::protocol("PUBREL came before PUBREC"))
            }
            claim => Ok(claim.is_some()),
        }
    }

    /// Returns the puts that can be sent to the core now.
    pub(super) fn take_ready(&mut self, now: Instant) -> Vec<Submission> {
        // After BUSY, retry only the first put, so that the exits do not process later ones needlessly.
        let only = match self.busy {
            None => None,
            Some(_) if self.retry_at().is_none_or(|at| at > now) => return Vec::new(),
            Some(_) => self.pending().map(|(sequence, ..)| sequence).min(),
        };
        let mut ready = Vec::new();
        for entry in self.entries.iter_mut().take(self.credit) {
            match &mut entry.state {
                State::Pending(put, is_sent @ false) if only.is_none_or(|only| only == entry.sequence) => {
                    *is_sent = true;
                    ready.push(put.clone());
                }
                // This refusal closes the connection, so later publications could not be acknowledged.
                State::Decided(Err(_)) if self.refusal_mode.disconnects(entry.qos) => break,
                _ => {}
            }
        }
        ready
    }

    /// Removes and returns the QoS 0 publications that are blocked by a full queue. Those that follow an
    /// earlier publication to the same queue keep their position, unless the connection `is_closing` or its
    /// buffer is full.
    pub(super) fn take_blocked_qos_0(&mut self, is_closing: bool) -> Vec<Submission> {
        if self.retry_at().is_none() {
            return Vec::new();
        }
        let is_urgent = is_closing || self.is_full();
        let first = self.entries.iter().find(|entry| matches!(entry.state, State::Pending(..)));
        let is_blocked_by_qos_0 = first.is_some_and(Entry::is_pending_at_qos_0);
        let (mut diverted, mut held) = (Vec::new(), Vec::new());
        self.entries.retain(|entry| {
            let State::Pending(submission, _) = &entry.state else { return true };
            let destination = (submission.put.queue, submission.put.queue_manager);
            // If a QoS 0 publication caused the block, removing it lets the rest proceed in order.
            let can_pass =
                if is_blocked_by_qos_0 { held.is_empty() } else { is_urgent || !held.contains(&destination) };
            let stays = entry.qos != QoS::AtMostOnce || !can_pass;
            if stays {
                held.push(destination);
            } else {
                diverted.push(submission.clone());
            }
            stays
        });
        self.busy.take_if(|_| is_blocked_by_qos_0);
        diverted
    }

    /// Returns the time to retry a put that got BUSY, once the core has responded to all other puts.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.busy.map(|(_, at)| at).filter(|_| self.pending().all(|(.., is_sent)| !is_sent))
    }

    /// Returns how long puts have been getting BUSY.
    pub(super) fn busy_for(&self, now: Instant) -> Duration {
        self.busy.map_or(Duration::ZERO, |(since, _)| now - since)
    }

    /// Records the core's response to a put.
    pub(super) fn record_outcome(&mut self, now: Instant, sequence: Sequence, outcome: PutOutcome) {
        if matches!(outcome, PutOutcome::Refused(reason) if self.resubmit_as_dead_letter(sequence, reason)) {
            return;
        }
        for entry in self.entries.iter_mut().filter(|entry| entry.sequence == sequence) {
            match (&mut entry.state, outcome) {
                (State::Decided(_), _) | (State::Duplicate, PutOutcome::Busy(_)) => {}
                (State::Pending(_, is_sent), PutOutcome::Busy(ms)) => {
                    *is_sent = false;
                    let since = self.busy.map_or(now, |(since, _)| since);
                    self.busy = Some((since, now + Duration::from_millis(ms.into())));
                }
                (state, PutOutcome::Taken) => (*state, self.busy) = (State::Decided(Ok(())), None),
                (state, PutOutcome::Refused(reason)) => {
                    (*state, self.busy) = (State::Decided(Err(MqttError::from_put_reason(reason))), None);
                }
            }
        }
    }

    /// Resubmits a refused put as a dead letter if the refusal cannot be reported to the client, and returns
    /// whether it did. With `put_wait`, a remote queue manager can refuse a put after the core has accepted
    /// it.
    fn resubmit_as_dead_letter(&mut self, sequence: Sequence, reason: Reason) -> bool {
        let submission = self.entries.iter_mut().find_map(|entry| match &mut entry.state {
            State::Pending(submission, is_sent) if entry.sequence == sequence => Some((submission, is_sent)),
            _ => None,
        });
        let Some((submission, is_sent)) = submission else { return false };
        let disconnects = submission.options.no_dead_letter_if_forbidden && reason == Reason::NOT_AUTHORIZED;
        if !submission.options.dead_letter_on_refusal
            || submission.refusal.is_some()
            || submission.remote_refusal.is_some()
            || disconnects
        {
            return false;
        }
        let new = self.next;
        self.next.0 += 1;
        (submission.put.sequence, submission.remote_refusal, *is_sent) = (new, Some(reason), false);
        if let Some((id, claim)) = &mut submission.options.packet_id_claim {
            claim.sequence = new;
            self.packet_id_claims.insert(*id, *claim);
        }
        self.entries
            .iter_mut()
            .filter(|entry| entry.sequence == sequence)
            .for_each(|entry| entry.sequence = new);
        self.busy = None;
        true
    }

    /// Removes and returns the oldest publication, if it has an outcome.
    pub(super) fn next_acknowledgement(&mut self) -> Option<Acknowledgement> {
        let entry = self.entries.pop_front_if(|entry| matches!(entry.state, State::Decided(_)));
        if self.entries.is_empty() {
            self.entries = VecDeque::new();
        }
        let Entry { qos, packet, state: State::Decided(outcome), .. } = entry? else { return None };
        Some(Acknowledgement { qos, packet, outcome })
    }

    /// Counts a publication toward the Receive Maximum, and returns whether it is within that limit.
    fn take_receive_quota(&mut self, qos_2_id: Option<u16>) -> bool {
        let quota = self.credit.saturating_sub(self.unreleased.len());
        let is_repeat = qos_2_id.is_some_and(|id| !self.unreleased.insert(id));
        is_repeat
            || self.entries.len() < quota
            || self.entries.iter().filter(|entry| entry.qos == QoS::AtLeastOnce).count() < quota
    }

    fn is_pending(&self, sequence: Sequence) -> bool {
        self.pending().any(|(pending, ..)| pending == sequence)
    }

    fn pending(&self) -> impl Iterator<Item = (Sequence, &Submission, bool)> {
        self.entries.iter().filter_map(|entry| match &entry.state {
            State::Pending(put, is_sent) => Some((entry.sequence, put, *is_sent)),
            _ => None,
        })
    }
}
