//! An MQTT 5 device that uses rumqttc's packet codec, with a session that survives crashes.
//!
//! rumqttc's own event loop forgets the packet ids of received messages when it reconnects, so it cannot
//! guarantee QoS 2. This client keeps them in the store: a published message's uid in the `noted` set encodes
//! its packet id, and a put's packet id is derived from its sequence number. Duplicates are detected by packet id
//! alone, so that the ledger tests the gateway's QoS 2.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use mq_client::Transport;
use mq_wire::{CorrelId, Reason};
use mqe::device_end::DeviceRecord;
use mqe::result::is_result_queue;
use mqe::{DeviceMessage, Incarnation, Sequence, SessionId, StoreIdentity, Uid};
use mqe_device::{DeviceError, ErrorCode};
use rumqttc::v5::mqttbytes::v5::{
    Connect, ConnectProperties, ConnectReturnCode, Filter, Login, Packet, PingReq, PubAck, PubAckReason,
    PubComp, PubRec, PubRecReason, PubRel, Publish, PublishProperties, Subscribe, SubscribeReasonCode,
};
use rumqttc::v5::mqttbytes::{Error, QoS};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{self, Instant};

use super::{ConnectionResult, Endpoint, OutgoingPut, add, build_message, notices};

/// The maximum number of puts in flight, including those that await PUBCOMP.
const WINDOW: u64 = 16;
/// The packet id of SUBSCRIBE. Puts use the others.
const SUBSCRIBE_ID: u16 = u16::MAX;

struct Connection<'a> {
    endpoint: &'a Endpoint,
    qos: QoS,
    stream: Box<dyn Transport>,
    input: BytesMut,
    output: BytesMut,
    /// The puts in flight, by packet id.
    in_flight: BTreeMap<u16, Sequence>,
    next_put: Sequence,
    /// The number of acknowledgements sent since the last SUBSCRIBE. `acks_awaiting_suback` counts those sent before the
    /// pending SUBSCRIBE, whose SUBACK proves that they are durable.
    unsynced_acks: usize,
    acks_awaiting_suback: Option<usize>,
    subacks: u32,
}

pub(super) async fn run(endpoint: &Endpoint, qos: QoS) -> ConnectionResult {
    let mut connection = Connection {
        endpoint,
        qos,
        stream: endpoint.dial().await?,
        input: BytesMut::new(),
        output: BytesMut::new(),
        in_flight: BTreeMap::new(),
        next_put: Sequence(0),
        unsynced_acks: 0,
        acks_awaiting_suback: None,
        subacks: 0,
    };
    time::timeout(endpoint.options.connect_timeout, Box::pin(connection.log_in())).await??;
    let _session = endpoint.session();
    let (mut last_activity, mut has_pinged) = (Instant::now(), false);
    loop {
        while let Some(packet) = connection.next_packet()? {
            Box::pin(connection.handle(packet)).await?;
        }
        connection.publish().await?;
        connection.sync().await?;
        endpoint.with_timeout(Duration::ZERO, connection.flush()).await??;
        let idle_limit = endpoint.timeout.unwrap_or_default() / if has_pinged { 1 } else { 2 };
        tokio::select! {
            biased;
            read = connection.read() => {
                read?;
                (last_activity, has_pinged) = (Instant::now(), false);
            }
            () = time::sleep_until(last_activity + idle_limit), if endpoint.timeout.is_some() => {
                anyhow::ensure!(!has_pinged, "timed out waiting for the gateway");
                connection.send(Packet::PingReq(PingReq))?;
                (last_activity, has_pinged) = (Instant::now(), true);
            }
            () = endpoint.outbox_notify.notified() => {}
        }
    }
}

impl Connection<'_> {
    async fn log_in(&mut self) -> anyhow::Result<()> {
        let Endpoint { id, options, .. } = self.endpoint;
        let clean_start = self.endpoint.read(|state| state.incarnation.0 == 0).await;
        let properties =
            Some(ConnectProperties { session_expiry_interval: Some(u32::MAX), ..ConnectProperties::new() });
        let connect = Connect { keep_alive: 0, client_id: id.to_string(), clean_start, properties };
        self.send(Packet::Connect(
            connect,
            None,
            Some(Login::new("", String::from_utf8_lossy(&options.token))),
        ))?;
        self.flush().await?;
        let ack = loop {
            match self.next_packet()? {
                Some(Packet::ConnAck(ack)) => break ack,
                Some(other) => bail!("expected CONNACK, got {other:?}"),
                None => self.read().await?,
            }
        };
        let text = ack.properties.and_then(|properties| properties.reason_string).unwrap_or_default();
        let refused = |code| Err(DeviceError::Refused { code, text: text.clone() }.into());
        match ack.code {
            ConnectReturnCode::Success if !clean_start && !ack.session_present => {
                return refused(ErrorCode::INCARNATION);
            }
            ConnectReturnCode::Success => {}
            ConnectReturnCode::BadUserNamePassword => return refused(ErrorCode::NOT_AUTHENTICATED),
            ConnectReturnCode::ClientIdentifierNotValid => return refused(ErrorCode::UNKNOWN_DEVICE),
            code => bail!("the gateway refused the connection: {code:?}: {text}"),
        }
        if clean_start {
            self.endpoint
                .record(DeviceRecord::Resuming { incarnation: Incarnation(1), session: SessionId(0) })
                .await?;
        }
        // Resend PUBREL for the most recent puts, because any of them may not have received its PUBCOMP.
        self.next_put =
            self.endpoint.read(|state| *state.outbox.keys().next().unwrap_or(&state.next_sequence)).await;
        let released = self.next_put.0.saturating_sub(WINDOW).max(1)..self.next_put.0;
        for sequence in released.map(Sequence).filter(|_| self.qos == QoS::ExactlyOnce).collect::<Vec<_>>() {
            self.in_flight.insert(packet_id(sequence), sequence);
            self.send(Packet::PubRel(PubRel::new(packet_id(sequence), None)))?;
        }
        Ok(())
    }

    async fn handle(&mut self, packet: Packet) -> anyhow::Result<()> {
        let endpoint = self.endpoint;
        match packet {
            Packet::Publish(publish) => self.receive(publish).await?,
            Packet::PubRel(PubRel { pkid, .. }) => {
                if let Some(uid) = self.uid_for_packet(pkid).await {
                    endpoint.record(DeviceRecord::Forgotten(vec![uid])).await?;
                }
                self.acknowledge(Packet::PubComp(PubComp::new(pkid, None)))?;
            }
            Packet::PubAck(PubAck { pkid, reason, .. }) => {
                let sequence = self.in_flight.remove(&pkid).context("PUBACK for an unknown packet id")?;
                endpoint
                    .record_put_outcome(sequence, (reason != PubAckReason::Success).then_some(Reason::NONE))
                    .await?;
            }
            Packet::PubRec(PubRec { pkid, reason, .. }) => {
                let sequence = *self.in_flight.get(&pkid).context("PUBREC for an unknown packet id")?;
                endpoint
                    .record_put_outcome(sequence, (reason != PubRecReason::Success).then_some(Reason::NONE))
                    .await?;
                self.send(Packet::PubRel(PubRel::new(pkid, None)))?;
            }
            Packet::PubComp(PubComp { pkid, .. }) => drop(self.in_flight.remove(&pkid)),
            Packet::SubAck(ack) if matches!(ack.return_codes[..], [SubscribeReasonCode::Success(_)]) => {
                add(&endpoint.options.counts.confirmed, self.acks_awaiting_suback.take().unwrap_or(0));
                self.subacks += 1;
                // Queued messages follow the first SUBACK, so only a later one shows that they have all
                // arrived.
                endpoint.status.send_modify(|status| status.empty += u64::from(self.subacks > 1));
            }
            Packet::PingResp(_) => {}
            other => bail!("the gateway sent {other:?}"),
        }
        Ok(())
    }

    async fn receive(&mut self, publish: Publish) -> anyhow::Result<()> {
        let pkid = publish.pkid;
        if publish.payload.starts_with(notices::PREFIX) {
            let is_acknowledged = publish.qos != QoS::AtMostOnce;
            notices::accept(self.endpoint, read_message(publish)?.1).await?;
            return if is_acknowledged { self.send(Packet::PubAck(PubAck::new(pkid, None))) } else { Ok(()) };
        }
        if self.uid_for_packet(pkid).await.is_some() {
            add(&self.endpoint.options.counts.resent, 1);
        } else {
            let (uid, message) = read_message(publish)?;
            self.endpoint.store_and_deliver(Uid { store: packet_id_identity(pkid), ..uid }, message).await?;
        }
        if self.qos == QoS::ExactlyOnce {
            return self.send(Packet::PubRec(PubRec::new(pkid, None)));
        }
        self.endpoint
            .record(DeviceRecord::Forgotten(Vec::from_iter(self.uid_for_packet(pkid).await)))
            .await?;
        self.acknowledge(Packet::PubAck(PubAck::new(pkid, None)))
    }

    async fn uid_for_packet(&self, packet: u16) -> Option<Uid> {
        self.endpoint
            .read(|state| state.noted.iter().find(|uid| uid.store == packet_id_identity(packet)).copied())
            .await
    }

    async fn publish(&mut self) -> anyhow::Result<()> {
        let (first, capacity) = (self.next_put, WINDOW as usize - self.in_flight.len());
        let unsent = |state: &mqe::device_end::DeviceState| -> Vec<_> {
            state
                .outbox
                .range(first..)
                .take(capacity)
                .map(|(sequence, put)| (*sequence, put.clone()))
                .collect()
        };
        for (sequence, put) in self.endpoint.read(unsent).await {
            let OutgoingPut { address, correl_id, properties, is_text, payload } = OutgoingPut::new(&put)?;
            let properties = PublishProperties {
                payload_format_indicator: is_text.then_some(1),
                user_properties: properties,
                correlation_data: Some(Bytes::copy_from_slice(&correl_id.0)),
                ..PublishProperties::default()
            };
            let topic = match is_result_queue(&put.queue) {
                true => format!("devices/{}/result/{}", self.endpoint.id, hex::encode(correl_id.0)),
                false => format!("devices/{}/out/{address}", self.endpoint.id),
            };
            let publish = Publish::new(topic, self.qos, payload, Some(properties));
            self.send(Packet::Publish(Publish { pkid: packet_id(sequence), ..publish }))?;
            self.in_flight.insert(packet_id(sequence), sequence);
            self.next_put = Sequence(sequence.0 + 1);
        }
        Ok(())
    }

    /// Subscribes, and later subscribes again to verify that the gateway has received the acknowledgements.
    async fn sync(&mut self) -> anyhow::Result<()> {
        if self.acks_awaiting_suback.is_some() {
            return Ok(());
        }
        if self.subacks > 1 && self.unsynced_acks == 0 {
            self.endpoint.update_settled().await;
            return Ok(());
        }
        self.acks_awaiting_suback = Some(std::mem::take(&mut self.unsynced_acks));
        let filter = Filter::new(format!("devices/{}/in/#", self.endpoint.id), self.qos);
        self.send(Packet::Subscribe(Subscribe { pkid: SUBSCRIBE_ID, ..Subscribe::new(filter, None) }))
    }

    fn acknowledge(&mut self, packet: Packet) -> anyhow::Result<()> {
        self.unsynced_acks += 1;
        self.endpoint.status.send_modify(|status| status.settled = false);
        self.send(packet)
    }

    fn send(&mut self, packet: Packet) -> anyhow::Result<()> {
        Ok(packet.write(&mut self.output, None).map(drop)?)
    }

    fn next_packet(&mut self) -> anyhow::Result<Option<Packet>> {
        match Packet::read(&mut self.input, None) {
            Err(Error::InsufficientBytes(_)) => Ok(None),
            packet => Ok(Some(packet?)),
        }
    }

    async fn flush(&mut self) -> std::io::Result<()> {
        self.stream.write_all(&std::mem::take(&mut self.output)).await?;
        self.stream.flush().await
    }

    /// Reads more bytes from the socket. Cancel safe.
    async fn read(&mut self) -> anyhow::Result<()> {
        self.input.reserve(self.input.len().max(512));
        anyhow::ensure!(
            self.stream.read_buf(&mut self.input).await? > 0,
            "the gateway closed the connection"
        );
        Ok(())
    }
}

/// Returns whether a uid in the store encodes a packet id. Otherwise it is that of a downloaded message.
pub(super) fn has_packet_id(uid: Uid) -> bool {
    u16::try_from(u128::from_be_bytes(uid.store.0)).is_ok()
}

fn read_message(Publish { topic, payload, properties, .. }: Publish) -> anyhow::Result<(Uid, DeviceMessage)> {
    let properties = properties.unwrap_or_default();
    let property = properties.user_properties.iter().find(|(name, _)| name == "mq-uid");
    let uid = property.and_then(|(_, uid)| Uid::from_text(uid)).context("a message has no mq-uid")?;
    let last_level = |topic: &str| topic.rsplit('/').next().unwrap_or_default().replace('~', "/");
    let reply_to = properties.response_topic.as_deref().map(last_level);
    let correl_id = properties.correlation_data.and_then(|data| data[..].try_into().ok()).map(CorrelId);
    let queue = last_level(str::from_utf8(&topic)?);
    Ok((uid, build_message(&queue, reply_to.as_deref(), correl_id, properties.user_properties, payload)?))
}

fn packet_id(sequence: Sequence) -> u16 {
    (sequence.0 % u64::from(SUBSCRIBE_ID - 1)) as u16 + 1
}

/// Encodes a packet id as the store identity of a uid.
fn packet_id_identity(packet: u16) -> StoreIdentity {
    StoreIdentity(u128::from(packet).to_be_bytes())
}
