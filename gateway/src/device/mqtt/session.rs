//! Runs an accepted MQTT connection: turns packets into steps of the hosted session, and the core's answers into packets.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use mq_wire::Reason;
use mqe::area::{Filters, Joined, Slot, Step};
use mqe::frame::{self, Frame, MessageHead, PutOutcome};
use mqe::{DeviceMessage, RequestId, Uid, digest};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{
    Connect, Disconnect, DisconnectReasonCode, Packet, PublishAck, PublishAckReason, Subscribe, SubscribeAck,
    SubscribeAckReason, Unsubscribe, UnsubscribeAck, UnsubscribeAckReason,
};

use super::Ended;
use super::inbound::{Answer, Inbound};
use super::publish::{self, Correlations};
use super::reason::{self, Fault};
use super::topics::Topics;
use super::wire::{Wire, ack, ack2};
use crate::clock;
use crate::core::{HostedCommand, Stopped, ToDevice};
use crate::device::attachment::{Attachment, Failure, GATHER_BYTES_MAX, Refusal, Room, Work, worked};
use crate::device::{DeviceServer, puts};

/// How long a request for messages waits in the core before it is renewed.
const GET_WAIT: Duration = Duration::from_secs(3_600);
/// How long a client's puts are held for a full queue before its connection ends.
const BUSY_TIME_MAX: Duration = Duration::from_secs(30);
/// When a message comes again that the client refused with "quota exceeded".
const QUOTA_RETRY_MS: u32 = 10_000;
/// The request id of steps whose durability some packets wait for.
const AWAITED: RequestId = RequestId(1);

pub(super) struct Session<'a> {
    server: &'a DeviceServer,
    topics: Topics,
    filters: Filters,
    correlations: Correlations,
    /// The messages in flight to the client, by packet id.
    slots: BTreeMap<u16, (Slot, Uid)>,
    inbound: Inbound,
    work: Work<'a>,
    room: Room<'a>,
    /// Steps that have not gone to the core, and the packets that wait for them to be durable.
    steps: Vec<Step>,
    replies: Vec<Packet>,
    /// The packets of the steps that the core has, oldest first.
    awaiting: VecDeque<Vec<Packet>>,
    /// The newest request for messages, and whether another is due.
    get: RequestId,
    wants_get: bool,
    /// The last refusal, until the core has been told.
    refused: Option<(&'static str, String)>,
    /// One and a half keep-alive intervals.
    silence_max: Option<Duration>,
    had_expiry: bool,
    heard: Instant,
    /// When a message was last sent or acknowledged.
    progressed: Instant,
    /// The client has exceeded the request rate, so nothing is read before.
    paused_until: Option<Instant>,
    /// How the connection ends once the publications that were read have their outcomes, or find no room.
    closing: Option<Result<(), Ended>>,
}

impl<'a> Session<'a> {
    /// Continues a session, which begins with the PUBRELs that it owes.
    pub(super) fn new(
        server: &'a DeviceServer,
        topics: Topics,
        joined: Joined,
        connect: &Connect,
        wire: &mut Wire,
    ) -> Self {
        let received = joined.slots.iter().filter(|(slot, _)| slot.received);
        for packet in received.filter_map(|(slot, _)| NonZeroU16::new(slot.packet)) {
            wire.send(Packet::PublishRelease(ack2(packet, true)));
        }
        let mut correlations = Correlations::default();
        joined.correlations.into_iter().for_each(|data| correlations.add(data));
        let now = clock::now().instant;
        Self {
            server,
            topics,
            filters: joined.filters,
            correlations,
            slots: joined.slots.into_iter().map(|(slot, uid)| (slot.packet, (slot, uid))).collect(),
            inbound: Inbound::new(joined.claims, joined.next_put, server.limits.put_credit, wire.is_v5()),
            work: None,
            room: Room::default(),
            steps: Vec::new(),
            replies: Vec::new(),
            awaiting: VecDeque::new(),
            get: AWAITED,
            wants_get: true,
            refused: None,
            silence_max: (connect.keep_alive > 0)
                .then(|| Duration::from_millis(1_500) * connect.keep_alive.into()),
            had_expiry: connect.session_expiry_interval_secs > 0,
            heard: now,
            progressed: now,
            paused_until: None,
            closing: None,
        }
    }

    pub(super) async fn run(
        &mut self,
        attachment: &mut Attachment<'a>,
        wire: &mut Wire,
    ) -> Result<(), Ended> {
        // Made once: each new wait takes a lock that all connections share.
        let mut quiesce = std::pin::pin!(self.server.quiesce.cancelled());
        let mut alarm = clock::Alarm::new();
        loop {
            self.acknowledge(wire)?;
            if let Err(fault) = self.take_packets(wire) {
                self.closing = Some(Err(fault.into()));
            }
            let was_full = self.inbound.is_full();
            self.acknowledge(wire)?;
            self.send_steps(attachment).await?;
            attachment.flush(wire).await?;
            if let Some(outcome) = self.closing.take_if(|_| self.inbound.is_empty() || self.inbound.is_busy())
            {
                return outcome;
            }
            if was_full && !self.inbound.is_full() {
                // Refusals have made room for packets that are already here.
                continue;
            }
            if self.work.is_none() {
                let puts = self.inbound.take_ready(clock::now().instant);
                let (core, conn, server) = (attachment.core, attachment.conn, self.server);
                self.work =
                    (!puts.is_empty()).then(|| Box::pin(puts::deliver(core, conn, server, puts)) as _);
            }
            let reads = self.closing.is_none()
                && self.paused_until.is_none()
                && !was_full
                && self.room.allows(self.server, wire.announced());
            if !reads {
                // A client that is not listened to is not silent.
                (self.heard, self.progressed) = (clock::now().instant, clock::now().instant);
            }
            let retry_at = self.inbound.retry_at().filter(|_| self.work.is_none());
            let deadlines = self.deadlines().map(|deadline| deadline.filter(|_| reads));
            let timeout = [self.paused_until, retry_at].into_iter().chain(deadlines).flatten().min();
            tokio::select! {
                biased;
                () = &mut quiesce => return Err(Refusal::stopping().into()),
                outcome = worked(&mut self.work) => outcome?,
                answer = attachment.answers.recv() => {
                    // Boxed, so that an idle connection keeps no room for it.
                    Box::pin(self.answers(answer.ok_or(Stopped)?, attachment, wire)).await?;
                }
                read = wire.read(), if reads => match read {
                    Ok(()) => self.heard = clock::now().instant,
                    Err(failure) => self.closing = Some(Err(failure.into())),
                },
                () = self.room.comes() => self.heard = clock::now().instant,
                () = alarm.until(timeout) => self.check_time(clock::now().instant, deadlines)?,
            }
        }
    }

    /// When the client has been silent for too long, and when it has left its messages unacknowledged for too long.
    fn deadlines(&self) -> [Option<Instant>; 2] {
        // Even without keep-alive, half a long packet cannot hold its share of memory for ever.
        let silence_max =
            self.silence_max.or(matches!(self.room, Room::Had(_)).then_some(self.server.ack_timeout));
        let unacknowledged = (!self.slots.is_empty()).then(|| self.progressed + self.server.ack_timeout);
        [silence_max.map(|limit| self.heard + limit), unacknowledged]
    }

    fn check_time(
        &mut self,
        now: Instant,
        [silent, unacknowledged]: [Option<Instant>; 2],
    ) -> Result<(), Fault> {
        self.paused_until.take_if(|until| *until <= now);
        if silent.is_some_and(|at| at <= now) {
            return Err(Fault::new(
                reason::KEEP_ALIVE_TIMEOUT,
                "nothing was received within the keep-alive time",
            ));
        }
        if unacknowledged.is_some_and(|at| at <= now) {
            let text = "the client acknowledged no message within [mqtt] ack_seconds_max";
            return Err(Fault::new(reason::UNSPECIFIED, text));
        }
        Ok(())
    }

    /// Sends the steps that have gathered, as one command.
    pub(super) async fn send_steps(&mut self, attachment: &mut Attachment<'_>) -> Result<(), Stopped> {
        if let Some((what, why)) = self.refused.take() {
            attachment.tell(HostedCommand::Refused { device: self.topics.id.name(), what, why }).await?;
        }
        if std::mem::take(&mut self.wants_get) && self.closing.is_none() {
            self.get = RequestId(self.get.0.wrapping_add(1));
            let (qos, bytes) = (self.topics.delivery_qos(self.filters), attachment.flow.window(u32::MAX));
            self.steps.push(Step::Get { request: self.get, qos, bytes, wait: GET_WAIT });
        }
        if self.steps.is_empty() && self.replies.is_empty() {
            return Ok(());
        }
        let request = if self.replies.is_empty() { RequestId(0) } else { AWAITED };
        self.awaiting.extend(Some(std::mem::take(&mut self.replies)).filter(|replies| !replies.is_empty()));
        let now = clock::now().instant;
        let pause = attachment.flow.requested(now);
        self.paused_until = (!pause.is_zero()).then(|| now + pause);
        let steps = std::mem::take(&mut self.steps);
        attachment.tell(HostedCommand::Steps { conn: attachment.conn, request, steps }).await
    }

    fn take_packets(&mut self, wire: &mut Wire) -> Result<(), Fault> {
        while self.closing.is_none()
            && !self.inbound.is_full()
            && let Some(packet) = wire.next_packet()?
        {
            self.room = Room::NotNeeded;
            match packet {
                Packet::Publish(publish) => self.published(*publish)?,
                Packet::PublishAck(ack) => self.acknowledged(&ack, 1)?,
                Packet::PublishReceived(ack) => self.acknowledged(&ack, 2)?,
                Packet::PublishComplete(ack) => self.completed(ack.packet_id)?,
                Packet::PublishRelease(release) => {
                    let is_known = self.inbound.unclaim(release.packet_id)?;
                    self.steps.push(Step::Unclaim(release.packet_id.get()));
                    self.replies.push(Packet::PublishComplete(ack2(release.packet_id, is_known)));
                }
                Packet::Subscribe(subscribe) => self.subscribe(subscribe)?,
                Packet::Unsubscribe(unsubscribe) => self.unsubscribe(&unsubscribe),
                Packet::PingRequest => _ = wire.send(Packet::PingResponse),
                Packet::Disconnect(disconnect) => self.disconnect(&disconnect)?,
                _ => return Err(Fault::protocol("AUTH, or a packet that only a server may send")),
            }
        }
        Ok(())
    }

    fn published(&mut self, publish: Publish) -> Result<(), Fault> {
        let content = || digest(publish.topic.as_bytes()).rotate_left(1) ^ digest(&publish.payload);
        let header =
            (publish.qos, publish.packet_id, if publish.qos == QoS::ExactlyOnce { content() } else { 0 });
        let put = publish::to_put(&self.topics, publish, clock::now().wall_ms);
        match &put {
            Ok((_, Some(data))) => self.correlations.add(data.clone()),
            Ok(_) => {}
            Err(fault) => self.note_refusal("a publication", fault),
        }
        self.inbound.add(header, put)
    }

    /// Answers the publications that have an outcome.
    fn acknowledge(&mut self, wire: &mut Wire) -> Result<(), Fault> {
        while let Some(Answer { qos, packet, outcome }) = self.inbound.next_answer() {
            let refusal = match outcome {
                Err(fault) if !wire.is_v5() => return Err(fault),
                outcome => outcome.err(),
            };
            let Some(mut ack) = packet.map(ack) else { continue };
            if let Some(Fault { code, text }) = refusal {
                ack.reason_code = code.try_into().unwrap_or(PublishAckReason::UnspecifiedError);
                ack.reason_string = Some(text.into());
                // A refusal frees the packet id without PUBREL.
                if qos == QoS::ExactlyOnce && self.inbound.unclaim(ack.packet_id)? {
                    self.steps.push(Step::Unclaim(ack.packet_id.get()));
                }
            }
            wire.send(if qos == QoS::ExactlyOnce {
                Packet::PublishReceived(ack)
            } else {
                Packet::PublishAck(ack)
            });
        }
        Ok(())
    }

    /// Handles PUBACK, which is for QoS 1, and PUBREC.
    fn acknowledged(&mut self, ack: &PublishAck, qos: u8) -> Result<(), Fault> {
        let packet = ack.packet_id.get();
        let Some((slot, _)) = self.slots.get_mut(&packet) else {
            self.replies.extend((qos == 2).then(|| Packet::PublishRelease(ack2(ack.packet_id, true))));
            return Ok(());
        };
        if slot.qos != qos {
            return Err(Fault::protocol("an acknowledgement does not match the QoS of its message"));
        }
        let refusal = match ack.reason_code {
            PublishAckReason::Success | PublishAckReason::NoMatchingSubscribers => None,
            PublishAckReason::QuotaExceeded => Some(frame::Refusal::Deferred(QUOTA_RETRY_MS)),
            PublishAckReason::NotAuthorized => Some(frame::Refusal::Rejected(Reason::NOT_AUTHORIZED)),
            PublishAckReason::TopicNameInvalid => Some(frame::Refusal::Rejected(Reason::UNKNOWN_OBJECT_NAME)),
            PublishAckReason::PayloadFormatInvalid => Some(frame::Refusal::Rejected(Reason::FORMAT_ERROR)),
            _ => Some(frame::Refusal::Rejected(Reason::UNEXPECTED_ERROR)),
        };
        if qos == 1 || refusal.is_some() {
            self.settle(packet, refusal);
        } else {
            // The message ends only at PUBCOMP, because some clients deliver it at PUBREL.
            (slot.received, self.progressed) = (true, clock::now().instant);
            self.steps.push(Step::Received(packet));
            self.replies.push(Packet::PublishRelease(ack2(ack.packet_id, true)));
        }
        Ok(())
    }

    fn completed(&mut self, packet: NonZeroU16) -> Result<(), Fault> {
        if self.slots.get(&packet.get()).is_some_and(|(slot, _)| !slot.received) {
            return Err(Fault::protocol("PUBCOMP came before PUBREC"));
        }
        self.settle(packet.get(), None);
        Ok(())
    }

    fn settle(&mut self, packet: u16, refusal: Option<frame::Refusal>) {
        if let Some((_, uid)) = self.slots.remove(&packet) {
            self.progressed = clock::now().instant;
            self.steps.push(Step::Settle { uid, packet: Some(packet), refusal });
        }
    }

    fn subscribe(&mut self, Subscribe { packet_id, id, topic_filters, .. }: Subscribe) -> Result<(), Fault> {
        if id.is_some() {
            return Err(Fault::new(
                reason::NO_SUBSCRIPTION_IDS,
                "subscription identifiers are not supported",
            ));
        }
        let mut ack =
            SubscribeAck { packet_id, properties: Vec::new(), reason_string: None, status: Vec::new() };
        for (filter, options) in topic_filters {
            let code = self.topics.subscribe(&mut self.filters, &filter, options.qos.value()).unwrap_or_else(
                |fault| {
                    self.note_refusal("a subscription", &fault);
                    ack.reason_string.get_or_insert(fault.text.into());
                    fault.code
                },
            );
            ack.status.push(code.try_into().unwrap_or(SubscribeAckReason::UnspecifiedError));
        }
        self.filters_changed(Packet::SubscribeAck(ack));
        Ok(())
    }

    fn unsubscribe(&mut self, Unsubscribe { packet_id, topic_filters, .. }: &Unsubscribe) {
        let status = topic_filters.iter().map(|filter| {
            let existed = self.topics.filter_index(filter).and_then(|index| self.filters[index].take());
            existed.map_or(UnsubscribeAckReason::NoSubscriptionExisted, |_| UnsubscribeAckReason::Success)
        });
        let (packet_id, status) = (*packet_id, status.collect());
        let ack = UnsubscribeAck { packet_id, properties: Vec::new(), reason_string: None, status };
        self.filters_changed(Packet::UnsubscribeAck(ack));
    }

    fn filters_changed(&mut self, reply: Packet) {
        self.steps.push(Step::Subscribe(self.filters));
        self.replies.push(reply);
        self.wants_get = true;
    }

    fn disconnect(&mut self, disconnect: &Disconnect) -> Result<(), Fault> {
        let expiry_s = disconnect.session_expiry_interval_secs;
        if !self.had_expiry && expiry_s.is_some_and(|seconds| seconds > 0) {
            return Err(Fault::protocol("DISCONNECT cannot extend a session whose expiry was 0"));
        }
        let keep_will = disconnect.reason_code != DisconnectReasonCode::NormalDisconnection;
        self.steps.push(Step::Disconnect { keep_will, expiry_s });
        self.closing = Some(Ok(()));
        Ok(())
    }

    fn note_refusal(&mut self, what: &'static str, fault: &Fault) {
        tracing::info!(device = %self.topics.id, why = fault.text, "{what} was refused");
        self.refused = Some((what, fault.text.clone()));
    }

    /// Handles the core's answers in order, each when it is durable, until enough output has gathered.
    async fn answers(
        &mut self,
        first: Box<ToDevice>,
        attachment: &mut Attachment<'_>,
        wire: &mut Wire,
    ) -> Result<(), Ended> {
        let mut next = Some(first);
        while let Some(answer) = next {
            match *answer {
                ToDevice::Frame { needs, request, frame } => {
                    attachment.durable(needs).await?;
                    self.frame(request, frame, attachment, wire)?;
                }
                ToDevice::Message { needs, request, head, body, bytes } => {
                    let record = attachment.read(wire, needs, (head.uid, body, bytes)).await?;
                    match DeviceMessage::from_envelope(&record.envelope, record.body) {
                        Ok(message) => {
                            self.deliver(Slot::of_message(request, head.uid), &head, &message, wire);
                        }
                        Err(error) => {
                            return Err(attachment.damaged(head.uid, error.to_string()).await.into());
                        }
                    }
                }
                // An ERROR comes first, and ends the connection.
                ToDevice::Close { .. } | ToDevice::Joined { .. } => return Err(Failure::Closed.into()),
            }
            next = if wire.output_bytes() < GATHER_BYTES_MAX {
                attachment.answers.try_recv().ok()
            } else {
                None
            };
        }
        Ok(())
    }

    fn frame(
        &mut self,
        request: RequestId,
        frame: Frame,
        attachment: &mut Attachment<'_>,
        wire: &mut Wire,
    ) -> Result<(), Ended> {
        match frame {
            Frame::Confirmed { .. } => {
                for packet in self.awaiting.pop_front().into_iter().flatten() {
                    wire.send(packet);
                }
            }
            Frame::End { waiting, .. } if request == self.get => {
                attachment.flow.set_waiting(waiting);
                self.wants_get = true;
            }
            Frame::PutAnswer(sequence, mut outcome) => {
                let now = clock::now().instant;
                if let PutOutcome::Busy(ms) = &mut outcome {
                    if self.inbound.busy_for(now) > BUSY_TIME_MAX {
                        let text = "the queue is full or not accepting messages; publish again later";
                        return Err(Fault::new(reason::SERVER_BUSY, text).into());
                    }
                    *ms = self.server.traffic.repeat_ms(now).max(*ms);
                }
                self.inbound.decide(now, sequence, outcome);
                self.acknowledge(wire)?;
            }
            Frame::Error { code, retry_after_ms, text } => {
                return Err(Refusal::new(code, retry_after_ms, text).into());
            }
            _ => {}
        }
        Ok(())
    }

    fn deliver(&mut self, slot: Slot, head: &MessageHead, message: &DeviceMessage, wire: &mut Wire) {
        let known = self.slots.get(&slot.packet).map(|(known, _)| known.received);
        if known == Some(true) {
            // The client has answered an earlier copy meanwhile.
            return;
        }
        self.slots.insert(slot.packet, (slot, head.uid));
        self.progressed = clock::now().instant;
        if matches!(self.closing, Some(Ok(()))) {
            return;
        }
        let publish = Publish {
            dup: known.is_some(),
            qos: slot.qos.try_into().unwrap_or(QoS::AtLeastOnce),
            packet_id: NonZeroU16::new(slot.packet).filter(|_| slot.qos > 0),
            ..publish::of_message(&self.topics, &self.correlations, message, head)
        };
        if !wire.send(Packet::Publish(Box::new(publish))) {
            let text = format!(
                "message {} exceeds the client's Maximum Packet Size, and is a dead letter",
                head.uid
            );
            self.note_refusal("a delivery", &Fault::new(reason::PACKET_TOO_LARGE, text));
            self.settle(slot.packet, Some(frame::Refusal::Rejected(Reason::MSG_TOO_BIG_FOR_Q)));
        } else if slot.qos == 0 {
            self.settle(slot.packet, None);
        }
    }
}
