//! Runs an accepted MQTT connection: converts packets to updates of the stored session, and the core's
//! responses to packets.

mod delivery;
mod selection;

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use mq_wire::Reason;
use mqe::area::{InFlightSlot, SessionAction, SessionSnapshot};
use mqe::frame::{self, ErrorCode, Frame, PutOutcome};
use mqe::{DeviceMessage, RequestId, Uid, digest};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{Connect, Disconnect, DisconnectReasonCode, Packet, PublishAck, PublishAckReason};
use store::{Id, Position};

use super::CloseReason;
use super::hold::DeliveryHold;
use super::in_flight::InFlight;
use super::inbound::{Acknowledgement, InboundPublishes, RefusalMode};
use super::publish::{self, CorrelationCache};
use super::reason::{self, MqttError};
use super::subscriptions::Subscriptions;
use super::takeover::{TakeoverTicket, TakeoverWaiter};
use super::topics::TopicMapper;
use super::wire::{PacketStream, ack, release_ack};
use crate::clock;
use crate::core::{
    Command, DeviceOutput, DownloadSource, IncidentKind, Lane, RefusedAction, SessionCommand, Stopped,
    SubscriptionUpdate,
};
use crate::device::core_connection::{
    COALESCE_BYTES_MAX, CoreConnection, Failure, PutTask, Refusal, wait_for_puts,
};
use crate::device::{DeviceServer, puts};
use crate::net::{MemoryReservation, SenderKind, Upload, UploadError};
use selection::ReadAhead;

/// How long a request for messages waits in the core before it is renewed.
const GET_WAIT: Duration = Duration::from_secs(3_600);
/// The maximum time that a client's puts wait for a full queue before its connection is closed.
const BUSY_TIME_MAX: Duration = Duration::from_secs(30);
/// The redelivery delay for a message that the client refused with "quota exceeded".
const QUOTA_RETRY_MS: u32 = 10_000;
/// The time without input after which a connection counts as having caught up.
const QUIET_TIME: Duration = Duration::from_millis(5);
/// The request id for session updates that must be durable before their reply packets are sent.
const AWAITED_REQUEST: RequestId = RequestId(1);

pub(super) struct Session<'a> {
    server: &'a DeviceServer,
    topics: TopicMapper,
    /// The changed filters and the checked messages, until they are sent to the core with the next request.
    subscription_update: Option<Box<SubscriptionUpdate>>,
    read_ahead: ReadAhead,
    /// The messages that count as matching only because they could not be read.
    unreadable: BTreeSet<Id>,
    correlations: CorrelationCache,
    in_flight: InFlight,
    inbound: InboundPublishes,
    put_task: PutTask<'a>,
    put_bytes_max: u32,
    upload: Upload,
    /// The session updates not yet sent to the core, and the reply packets to send once they are durable.
    pending_updates: Vec<SessionAction>,
    replies: Vec<Packet>,
    /// The reply packets for each batch of session updates sent to the core, oldest first.
    awaiting_durable: VecDeque<Vec<Packet>>,
    /// The id of the latest request for messages, and whether another is due.
    get: RequestId,
    is_get_due: bool,
    hold: DeliveryHold,
    /// The last refusal, until it is reported to the core.
    last_refusal: Option<(RefusedAction, String)>,
    /// The incidents of sent messages, until they are reported to the core.
    incidents: Vec<(IncidentKind, String)>,
    /// The keep-alive timeout: one and a half keep-alive intervals.
    keep_alive_timeout: Option<Duration>,
    had_expiry: bool,
    last_input: Instant,
    /// The device's newer connections that wait for this one to catch up, and the time at which the newest
    /// began to wait.
    takeover_waiters: Option<(Vec<TakeoverWaiter>, Instant)>,
    /// A message that blocks the client, until the core is told.
    blocking: Option<Uid>,
    /// The time until which reads are paused, because the client exceeded its request rate.
    paused_until: Option<Instant>,
    /// The result to close the connection with, once every publication already read has an outcome or is
    /// blocked by a full queue.
    closing: Option<Result<(), CloseReason>>,
}

impl<'a> Session<'a> {
    /// Resumes a stored session, and queues its outstanding PUBRELs first.
    pub(super) fn new(
        core_conn: &CoreConnection<'a>,
        mut topics: TopicMapper,
        joined: SessionSnapshot,
        connect: &Connect,
        wire: &mut PacketStream,
    ) -> Self {
        let server = core_conn.server;
        let received = joined.slots.iter().filter(|(slot, _)| slot.received);
        for packet in received.filter_map(|(slot, _)| NonZeroU16::new(slot.packet)) {
            wire.send(Packet::PublishRelease(release_ack(packet, true)));
        }
        let (now, wait) = (clock::instant(), topics.rules.subscribe_wait);
        topics.subscriptions = Subscriptions::from_stored(topics.id, joined.filters, joined.subscriptions);
        topics.subscribing_until =
            (topics.is_telemetry() && !joined.resumed && !wait.is_zero()).then(|| now + wait);
        let resume_wait = if joined.resumed { topics.rules.resume_wait } else { Duration::ZERO };
        let hold = DeliveryHold::for_resumed_session(now, resume_wait, &topics.subscriptions);
        let refusal_mode = match (wire.is_v5(), topics.rules.disconnect_on_refusal) {
            (true, _) => RefusalMode::ReasonCode,
            (false, false) => RefusalMode::DisconnectIfNoDeadLetter,
            (false, true) => RefusalMode::Disconnect,
        };
        let mut session = Self {
            server,
            topics,
            subscription_update: None,
            read_ahead: ReadAhead::default(),
            unreadable: BTreeSet::new(),
            blocking: None,
            correlations: CorrelationCache::default(),
            in_flight: InFlight::new(joined.slots, now),
            inbound: InboundPublishes::new(
                joined.claims,
                joined.next_put,
                server.limits.put_credit,
                refusal_mode,
            ),
            put_task: None,
            put_bytes_max: core_conn.put_bytes_max,
            upload: server.incoming.upload(SenderKind::Device),
            pending_updates: Vec::new(),
            replies: Vec::new(),
            awaiting_durable: VecDeque::new(),
            get: AWAITED_REQUEST,
            is_get_due: true,
            hold,
            last_refusal: None,
            incidents: Vec::new(),
            keep_alive_timeout: (connect.keep_alive > 0)
                .then(|| Duration::from_millis(1_500) * connect.keep_alive.into()),
            had_expiry: connect.session_expiry_interval_secs > 0,
            last_input: now,
            takeover_waiters: None,
            paused_until: None,
            closing: None,
        };
        joined.correlations.into_iter().for_each(|entry| session.remember_request(entry));
        if session.topics.is_selective() {
            session.restart_selection();
        }
        session
    }

    /// Requests messages, and waits until the buffered CONNACK may be sent. The request comes first, so that
    /// both can share a disk sync. With `with_window`, also buffers the first messages, which saves a write.
    pub(super) async fn start(
        &mut self,
        core_conn: &mut CoreConnection<'a>,
        wire: &mut PacketStream,
        after_durable: Option<Position>,
        with_window: bool,
    ) -> Result<(), CloseReason> {
        let with_window = with_window && self.topics.delivery_qos().is_some() && self.hold.until().is_none();
        let candidates = std::mem::take(&mut core_conn.first_candidates);
        if self.subscription_update.is_some()
            && !candidates.is_empty()
            && self.reserve_read_ahead(&candidates)
        {
            self.check_messages(candidates).await;
        }
        let started = async {
            // Wait for a confirmation, which the core sends even if it withholds the messages.
            self.send_updates(core_conn, with_window).await?;
            let first = if with_window { Some(core_conn.next_response().await?) } else { None };
            core_conn.wait_durable(after_durable).await.map(|()| first)
        };
        let Some(first) = started.await.inspect_err(|_| wire.discard_output())? else { return Ok(()) };
        self.handle_responses(first, core_conn, wire).await
    }

    pub(super) async fn run(
        &mut self,
        core_conn: &mut CoreConnection<'a>,
        wire: &mut PacketStream,
        ticket: &TakeoverTicket<'_>,
    ) -> Result<(), CloseReason> {
        let outcome = self.serve(core_conn, wire, ticket).await;
        // The core responds to every accepted put before it closes a session. After other failures, the
        // outcome of a sent put is unknown.
        let is_known = match &outcome {
            Err(CloseReason::Failure(Failure::Refused(Refusal { code, .. }))) => {
                ![ErrorCode::STOPPING, ErrorCode::LATER].contains(code)
            }
            outcome => matches!(outcome, Err(CloseReason::Fault(_))),
        };
        let count = self.inbound.pending_qos_0_count(is_known) as u64;
        if count > 0 {
            core_conn
                .send_session_command(SessionCommand::Dropped { device: self.topics.id.name(), count })
                .await?;
        }
        outcome
    }

    async fn serve(
        &mut self,
        core_conn: &mut CoreConnection<'a>,
        wire: &mut PacketStream,
        ticket: &TakeoverTicket<'_>,
    ) -> Result<(), CloseReason> {
        // Create this future once, because each new wait takes a lock that all connections share.
        let mut quiesce = std::pin::pin!(self.server.quiesce.cancelled());
        let mut alarm = clock::DeadlineTimer::new();
        loop {
            let was_open_and_flushed = self.closing.is_none() && wire.output_bytes() == 0;
            self.acknowledge(wire)?;
            if let Err(fault) = self.handle_packets(wire) {
                self.closing = Some(Err(fault.into()));
            }
            if was_open_and_flushed && matches!(self.closing, Some(Ok(()))) {
                // This precedes any further output, which a closed socket would answer with a reset.
                Box::pin(self.report_ignored_message(core_conn, wire)).await?;
            }
            let was_blocked = self.is_blocked(wire);
            self.acknowledge(wire)?;
            self.send_updates(core_conn, false).await?;
            self.flush(core_conn, wire).await?;
            let is_idle = self.is_idle();
            if let Some(outcome) = self.closing.take_if(|_| is_idle) {
                return outcome;
            }
            if self.put_task.is_none() {
                self.start_puts(core_conn);
            }
            if was_blocked && !self.is_blocked(wire) {
                // There is capacity again for packets that are already buffered.
                continue;
            }
            if wire.spool(&mut self.upload).await.map_err(Refusal::from)? {
                continue;
            }
            let wants_input = self.closing.is_none() && self.paused_until.is_none() && !was_blocked;
            let may_read = self.upload.may_read(wire.partial_message(), wants_input);
            let catch_up_at =
                self.takeover_waiters.as_ref().filter(|_| self.is_idle() && self.paused_until.is_none());
            let catch_up_at = catch_up_at.map(|(_, since)| self.last_input.max(*since) + QUIET_TIME);
            if !may_read {
                // Do not time out a client while its reads are paused.
                (self.last_input, self.in_flight.last_progress) = (clock::instant(), clock::instant());
            }
            let retry_at = self.inbound.retry_at().filter(|_| self.put_task.is_none());
            let deadlines = self.deadlines().map(|deadline| deadline.filter(|_| may_read));
            let wake_times =
                [self.paused_until, retry_at, catch_up_at, self.topics.subscribing_until, self.hold.until()];
            let timeout = wake_times.into_iter().chain(deadlines).flatten().min();
            tokio::select! {
                biased;
                () = &mut quiesce => {
                    self.pending_updates.push(SessionAction::Stopping);
                    self.send_updates(core_conn, false).await?;
                    return Err(Refusal::stopping().into());
                }
                outcome = wait_for_puts(&mut self.put_task) => outcome?,
                response = core_conn.next_response() => {
                    // Boxed to keep an idle connection's task small.
                    Box::pin(self.handle_responses(response?, core_conn, wire)).await?;
                }
                read = wire.read(), if may_read => match read {
                    Ok(true) => self.last_input = clock::instant(),
                    Ok(false) => {}
                    Err(failure) => {
                        if let Some(uid) = self.in_flight.single_message().filter(|_| wire.peer_read_all_output(&failure)) {
                            core_conn.count_failed_delivery(self.topics.id.name(), uid).await?;
                        } else if wire.has_close_frame() {
                            Box::pin(self.report_ignored_message(core_conn, wire)).await?;
                        }
                        self.closing = Some(Err(failure.into()));
                    }
                },
                outcome = self.upload.watch() => match outcome {
                    Ok(()) => (self.last_input, self.in_flight.last_progress) = (clock::instant(), clock::instant()),
                    Err(error) => {
                        wire.discard_input();
                        let code = if error == UploadError::NoMemory { reason::SERVER_BUSY } else { reason::UNSPECIFIED };
                        self.closing = Some(Err(MqttError::new(code, error.to_string()).into()));
                    }
                },
                () = ticket.takeover_requested() => {
                    let mut successors = self.takeover_waiters.take().map(|(earlier, _)| earlier).unwrap_or_default();
                    successors.retain(|successor| !successor.is_closed());
                    successors.extend(ticket.take_waiters());
                    self.takeover_waiters = Some((successors, clock::instant()));
                }
                () = alarm.sleep_until(timeout) => {
                    Box::pin(self.handle_timeout(deadlines, catch_up_at, core_conn, wire)).await?;
                }
            }
        }
    }

    /// Returns whether the next packet must wait. Pings and acknowledgements wait only if a publication
    /// precedes them.
    fn is_blocked(&self, wire: &PacketStream) -> bool {
        wire.is_publish_next() && self.inbound.is_full()
    }

    fn is_idle(&self) -> bool {
        self.put_task.is_none() && self.inbound.can_close_without_loss()
    }

    /// Writes the output. Time spent writing to a slow link does not count toward the client's timeouts.
    async fn flush(
        &mut self,
        core_conn: &mut CoreConnection<'a>,
        wire: &mut PacketStream,
    ) -> Result<(), CloseReason> {
        let started = clock::instant();
        core_conn.flush(wire).await?;
        let elapsed = clock::instant() - started;
        self.last_input += elapsed;
        self.in_flight.last_progress += elapsed;
        Ok(())
    }

    fn start_puts(&mut self, core_conn: &CoreConnection<'a>) {
        let (core, conn, server) = (core_conn.core, core_conn.conn, self.server);
        let diverted =
            self.inbound.take_blocked_qos_0(self.closing.is_some() || self.takeover_waiters.is_some());
        if diverted.is_empty() {
            let puts = self.inbound.take_ready(clock::instant());
            self.put_task = (!puts.is_empty()).then(|| Box::pin(puts::submit(core, conn, server, puts)) as _);
            return;
        }
        self.put_task = Some(Box::pin(puts::divert(core, conn, server, self.topics.id.name(), diverted)));
    }

    /// Returns the keep-alive deadline and the acknowledgement deadline.
    fn deadlines(&self) -> [Option<Instant>; 2] {
        let time_to_ack = self.in_flight.ack_time_limit(self.server.ack_timeout).filter(|time_to_ack| {
            self.keep_alive_timeout.is_none()
                || self.was_recently_active(*time_to_ack)
                || !self.in_flight.has_suspected_poison_message()
        });
        [
            self.keep_alive_timeout.map(|limit| self.last_input + limit),
            time_to_ack.map(|limit| self.in_flight.last_progress + limit),
        ]
    }

    /// Returns `true` if input arrived in the second half of the client's time to acknowledge.
    fn was_recently_active(&self, time_to_ack: Duration) -> bool {
        self.last_input > self.in_flight.last_progress + time_to_ack / 2
    }

    async fn handle_timeout(
        &mut self,
        deadlines: [Option<Instant>; 2],
        catch_up_at: Option<Instant>,
        core_conn: &mut CoreConnection<'a>,
        wire: &mut PacketStream,
    ) -> Result<(), Stopped> {
        let now = clock::instant();
        self.paused_until.take_if(|until| *until <= now);
        self.hold.handle_timeout(now);
        if self.topics.subscribing_until.take_if(|until| *until <= now).is_some() {
            self.restart_selection();
        }
        if catch_up_at.is_some_and(|at| at <= now) {
            core_conn.barrier().await?;
            self.takeover_waiters = None;
        }
        let [is_silent, is_late] = deadlines.map(|deadline| deadline.is_some_and(|at| at <= now));
        if !is_silent && !is_late {
            return Ok(());
        }
        let backlog = wire.backlog();
        if backlog.is_some_and(|bytes| self.in_flight.is_draining(bytes, now)) {
            self.last_input = now;
            return Ok(());
        }
        let fault = if is_silent {
            MqttError::new(reason::KEEP_ALIVE_TIMEOUT, "nothing was received within the keep-alive time")
        } else {
            let is_alive = self
                .in_flight
                .ack_time_limit(self.server.ack_timeout)
                .is_some_and(|limit| self.was_recently_active(limit));
            if let Some(uid) = self.in_flight.single_message().filter(|_| is_alive && backlog.is_none()) {
                core_conn.count_failed_delivery(self.topics.id.name(), uid).await?;
            }
            MqttError::new(
                reason::UNSPECIFIED,
                "the client acknowledged no message within [mqtt] ack_seconds_max",
            )
        };
        self.closing = Some(Err(fault.into()));
        Ok(())
    }

    /// Sends the accumulated session updates to the core as one command. The core confirms them if replies
    /// depend on them, or if `must_confirm` is set.
    async fn send_updates(
        &mut self,
        core_conn: &mut CoreConnection<'_>,
        must_confirm: bool,
    ) -> Result<(), Stopped> {
        for (kind, problem) in std::mem::take(&mut self.incidents) {
            core_conn.core.send(Lane::Control, Command::Incident { kind, problem }).await?;
        }
        if let Some(uid) = self.blocking.take() {
            core_conn
                .send_session_command(SessionCommand::Blocked { device: self.topics.id.name(), uid })
                .await?;
        }
        if let Some((action, detail)) = self.last_refusal.take() {
            core_conn
                .send_session_command(SessionCommand::Refused {
                    device: self.topics.id.name(),
                    action,
                    detail,
                })
                .await?;
        }
        // A closing connection still replaces a waiting request that its old subscriptions made.
        let is_open = self.closing.is_none();
        let is_get_due = self.hold.until().is_none() && std::mem::take(&mut self.is_get_due);
        if is_get_due && (is_open || self.subscription_update.is_some()) {
            self.get = RequestId(self.get.0.wrapping_add(1));
            let (qos, bytes) =
                (self.topics.delivery_qos().filter(|_| is_open), core_conn.flow.window(u32::MAX));
            self.pending_updates.push(SessionAction::Get { request: self.get, qos, bytes, wait: GET_WAIT });
        }
        let is_awaited = must_confirm || !self.replies.is_empty();
        if self.pending_updates.is_empty() && !is_awaited {
            return Ok(());
        }
        let request = if is_awaited { AWAITED_REQUEST } else { RequestId(0) };
        self.awaiting_durable.extend(is_awaited.then(|| std::mem::take(&mut self.replies)));
        let now = clock::instant();
        let pause = core_conn.flow.count_request(now);
        self.paused_until = (!pause.is_zero()).then(|| now + pause);
        let (conn, steps) = (core_conn.conn, std::mem::take(&mut self.pending_updates));
        let subscriptions = self.subscription_update.take();
        core_conn
            .send_session_command(SessionCommand::UpdateState { conn, request, steps, subscriptions })
            .await
    }

    fn handle_packets(&mut self, wire: &mut PacketStream) -> Result<(), MqttError> {
        while self.closing.is_none()
            && !self.is_blocked(wire)
            && let Some(packet) = wire.next_packet()?
        {
            let payload_bytes =
                if let Packet::Publish(publish) = &packet { publish.payload.len() } else { 0 };
            let charge = self.upload.complete(payload_bytes);
            match packet {
                Packet::Publish(publish) => self.handle_publish(*publish, charge)?,
                Packet::PublishAck(ack) => self.handle_ack(&ack, 1)?,
                Packet::PublishReceived(ack) => self.handle_ack(&ack, 2)?,
                Packet::PublishComplete(ack) => self.handle_pubcomp(ack.packet_id)?,
                Packet::PublishRelease(release) => {
                    let is_known = self.inbound.release_packet_id(release.packet_id)?;
                    self.pending_updates.push(SessionAction::Unclaim(release.packet_id.get()));
                    self.replies.push(Packet::PublishComplete(release_ack(release.packet_id, is_known)));
                }
                Packet::Subscribe(subscribe) => self.subscribe(subscribe)?,
                Packet::Unsubscribe(unsubscribe) => self.unsubscribe(unsubscribe)?,
                Packet::PingRequest => _ = wire.send(Packet::PingResponse),
                Packet::Disconnect(disconnect) => self.disconnect(&disconnect)?,
                _ => return Err(MqttError::protocol("AUTH, or a packet that only a server may send")),
            }
        }
        Ok(())
    }

    fn handle_publish(
        &mut self,
        publish: Publish,
        charge: Option<MemoryReservation>,
    ) -> Result<(), MqttError> {
        let content = || digest(publish.topic.as_bytes()).rotate_left(1) ^ digest(&publish.payload);
        let (qos, packet) = (publish.qos, publish.packet_id);
        let digest = if qos == QoS::ExactlyOnce { content() } else { 0 };
        let (refusal_mode, topic, payload) =
            (self.inbound.refusal_mode, publish.topic.clone(), publish.payload.clone());
        let put = match self.put_bytes_max {
            limit if payload.len() > limit as usize => {
                Err(MqttError::new(reason::QUOTA_EXCEEDED, format!("a payload may have up to {limit} bytes")))
            }
            _ => publish::to_put(&self.topics, publish, clock::now().wall_ms),
        };
        let put = put.or_else(|fault| {
            self.record_refusal(RefusedAction::Publication, &fault);
            let is_reported = refusal_mode.has_reason_code(qos) || refusal_mode == RefusalMode::Disconnect;
            if is_reported { Err(fault) } else { publish::to_dead_letter(&topic, payload, fault) }
        });
        if let Some(data) = put.as_ref().ok().and_then(|put| put.correlation.clone()) {
            self.remember_request(data);
        }
        self.inbound.add(qos, packet, digest, put, charge)
    }

    /// Acknowledges the publications that have an outcome.
    fn acknowledge(&mut self, wire: &mut PacketStream) -> Result<(), MqttError> {
        while let Some(Acknowledgement { qos, packet, outcome }) = self.inbound.next_acknowledgement() {
            let refusal = match outcome {
                Err(fault) if self.inbound.refusal_mode.disconnects(qos) => return Err(fault),
                outcome => outcome.err(),
            };
            let Some(mut ack) = packet.map(ack) else { continue };
            if let Some(MqttError { code, text }) = refusal {
                ack.reason_code = code.try_into().unwrap_or(PublishAckReason::UnspecifiedError);
                ack.reason_string = Some(text.into());
                // A refusal frees the packet id without PUBREL.
                if qos == QoS::ExactlyOnce && self.inbound.release_packet_id(ack.packet_id)? {
                    self.pending_updates.push(SessionAction::Unclaim(ack.packet_id.get()));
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

    /// Handles PUBACK (QoS 1) and PUBREC (QoS 2).
    fn handle_ack(&mut self, ack: &PublishAck, qos: u8) -> Result<(), MqttError> {
        let packet = ack.packet_id.get();
        let Some(slot) = self.in_flight.slot(packet) else {
            self.replies.extend((qos == 2).then(|| Packet::PublishRelease(release_ack(ack.packet_id, true))));
            return Ok(());
        };
        if slot.publish_qos() != qos {
            return Err(MqttError::protocol("an acknowledgement does not match the QoS of its message"));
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
            self.complete_delivery(packet, refusal);
        } else {
            // Delete the message only at PUBCOMP, because some clients deliver it at PUBREL.
            slot.received = true;
            self.in_flight.last_progress = clock::instant();
            self.pending_updates.push(SessionAction::Received(packet));
            self.replies.push(Packet::PublishRelease(release_ack(ack.packet_id, true)));
        }
        Ok(())
    }

    fn handle_pubcomp(&mut self, packet: NonZeroU16) -> Result<(), MqttError> {
        if self.in_flight.slot(packet.get()).is_some_and(|slot| !slot.received) {
            return Err(MqttError::protocol("PUBCOMP came before PUBREC"));
        }
        self.complete_delivery(packet.get(), None);
        Ok(())
    }

    fn complete_delivery(&mut self, packet: u16, refusal: Option<frame::Refusal>) {
        let is_notice = self.in_flight.slot(packet).is_some_and(|slot| slot.is_notice());
        let Some(uid) = self.in_flight.remove(packet, clock::instant()) else { return };
        self.pending_updates.push(match refusal {
            // The device confirms the message over HTTP, once it has the payload.
            None if is_notice => SessionAction::Received(packet),
            _ => SessionAction::Settle { uid, packet: Some(packet), refusal },
        });
    }

    fn disconnect(&mut self, disconnect: &Disconnect) -> Result<(), MqttError> {
        let expiry_s = disconnect.session_expiry_interval_secs;
        if !self.had_expiry && expiry_s.is_some_and(|seconds| seconds > 0) {
            return Err(MqttError::protocol("DISCONNECT cannot extend a session whose expiry was 0"));
        }
        let keep_will = disconnect.reason_code != DisconnectReasonCode::NormalDisconnection;
        self.pending_updates.push(SessionAction::Disconnect { keep_will, expiry_s });
        self.closing = Some(Ok(()));
        Ok(())
    }

    fn record_refusal(&mut self, action: RefusedAction, fault: &MqttError) {
        tracing::info!(device = %self.topics.id, why = fault.text, "{action} was refused");
        self.last_refusal = Some((action, fault.text.clone()));
    }

    /// Handles the core's responses in order, each once it is durable, until enough output is buffered.
    async fn handle_responses(
        &mut self,
        first: Box<DeviceOutput>,
        core_conn: &mut CoreConnection<'_>,
        wire: &mut PacketStream,
    ) -> Result<(), CloseReason> {
        let mut next = Some(first);
        while let Some(response) = next {
            match *response {
                DeviceOutput::Frame { after_durable, request, frame } => {
                    core_conn.wait_durable(after_durable).await?;
                    self.handle_frame(request, frame, core_conn, wire)?;
                }
                DeviceOutput::Message { after_durable, request, head, body, bytes, .. }
                    if InFlightSlot::of_message(request, head.uid).is_notice() =>
                {
                    core_conn.wait_durable(Some(after_durable)).await?;
                    let slot = InFlightSlot::of_message(request, head.uid);
                    Box::pin(self.send_notice(slot, DownloadSource { head, body, bytes }, core_conn, wire))
                        .await?;
                }
                DeviceOutput::Message { after_durable, request, head, body, .. } => {
                    let message = if let Some(message) = self.read_ahead.take(body.id()) {
                        core_conn.wait_durable(Some(after_durable)).await?;
                        message
                    } else {
                        let record = core_conn.read_message(after_durable, head.uid, body).await?;
                        match DeviceMessage::from_envelope(&record.envelope, record.body) {
                            Ok(message) => self.address(message),
                            Err(error) => {
                                return Err(core_conn
                                    .report_damaged(head.uid, error.to_string())
                                    .await
                                    .into());
                            }
                        }
                    };
                    let slot = InFlightSlot::of_message(request, head.uid);
                    self.deliver(slot, &head, message, core_conn.payload_form, wire);
                }
                DeviceOutput::Rules(_) => {}
                DeviceOutput::Candidates { request, .. } if request != self.get => {}
                DeviceOutput::Candidates { candidates, .. } => {
                    if !self.reserve_read_ahead(&candidates) {
                        core_conn.flush(wire).await?;
                    }
                    Box::pin(self.check_messages(candidates)).await;
                }
                // An ERROR frame precedes this and closes the connection.
                DeviceOutput::Close { .. } | DeviceOutput::SessionOpened { .. } => {
                    return Err(Failure::Closed.into());
                }
            }
            next =
                if wire.output_bytes() < COALESCE_BYTES_MAX { core_conn.try_next_response() } else { None };
        }
        Ok(())
    }

    fn handle_frame(
        &mut self,
        request: RequestId,
        frame: Frame,
        core_conn: &mut CoreConnection<'_>,
        wire: &mut PacketStream,
    ) -> Result<(), CloseReason> {
        match frame {
            Frame::Confirmed { .. } => {
                for packet in self.awaiting_durable.pop_front().into_iter().flatten() {
                    wire.send(packet);
                }
            }
            Frame::End { waiting, .. } if request == self.get => {
                core_conn.flow.set_waiting(waiting);
                if waiting == 0 {
                    self.read_ahead = ReadAhead::default();
                }
                self.is_get_due = true;
            }
            Frame::PutAnswer(sequence, mut outcome) => {
                let now = clock::instant();
                if let PutOutcome::Busy(ms) = &mut outcome {
                    if self.inbound.busy_for(now) > BUSY_TIME_MAX {
                        let text = "the queue is full or not accepting messages; publish again later";
                        self.closing.get_or_insert(Err(MqttError::new(reason::SERVER_BUSY, text).into()));
                    }
                    *ms = self.server.traffic.put_retry_ms(now).max(*ms);
                }
                self.inbound.record_outcome(now, sequence, outcome);
                self.acknowledge(wire)?;
            }
            Frame::Error { code, retry_after_ms, text } => {
                return Err(Refusal::new(code, retry_after_ms, text).into());
            }
            _ => {}
        }
        Ok(())
    }
}
