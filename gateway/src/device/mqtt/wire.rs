//! Reads and writes the packets of one connection. The rest of the code sees only MQTT 5, because 3.1.1 is
//! translated here.
//!
//! This module also detects the protocol errors that the codec misses. `syntax` does so for malformed packets.

use std::io;
use std::num::NonZeroU16;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mq_wire::ReassemblyBuffer;
use rmqtt_codec::error::DecodeError;
use rmqtt_codec::types::{MQTT_LEVEL_31, Publish, QoS};
use rmqtt_codec::v5::{
    Connect, ConnectAck, ConnectAckReason, Disconnect, DisconnectReasonCode, LastWill, Packet, PublishAck,
    PublishAck2, PublishAck2Reason, PublishAckReason, Subscribe, SubscriptionOptions, Unsubscribe,
};
use rmqtt_codec::version::{ProtocolVersion, VersionCodec};
use rmqtt_codec::{v3, v5};
use tokio_util::codec::{Decoder, Encoder};

use super::link_probe::LinkProbe;
use super::reason::{self, MqttError};
use super::syntax::{self, CONNECT, PUBACK, PUBCOMP, PUBLISH, PUBREC, PUBREL, packet_lengths};
use super::websocket::Framing;
use crate::device::core_connection::{Failure, ProtocolOutput};
use crate::net::{PartialMessage, Pipe, SPOOLED_BYTES_MIN, Upload, UploadError};

/// The maximum size of a CONNECT, including its will.
const CONNECT_BYTES_MAX: usize = 16 * 1024;
/// The size of a successful MQTT 5 CONNACK with only the properties that it always has.
const CONNACK_BYTES_MIN: u32 = 17;
/// The timeout for writing a WebSocket close frame.
const CLOSE_TIME_MAX: Duration = Duration::from_secs(2);
/// The time after DISCONNECT in which a client that has unread output is expected to reset the connection.
const RESET_TIME_MAX: Duration = Duration::from_secs(1);

enum Codec {
    /// The version is not known until CONNECT arrives.
    Unknown,
    V3(v3::Codec),
    V5(v5::Codec),
}

pub(super) struct PacketStream {
    pipe: Pipe,
    /// The WebSocket framing, for MQTT over WebSocket.
    framing: Option<Box<Framing>>,
    codec: Codec,
    /// The input and output buffers, each freed when it is empty.
    input: BytesMut,
    output: BytesMut,
    /// The received part of a long publication, which precedes `input`.
    long_packet: Option<Box<ReassemblyBuffer>>,
    input_bytes_max: usize,
    /// The client's Maximum Packet Size.
    output_bytes_max: usize,
    write_stall: Duration,
    has_connect: bool,
    /// Whether the client uses MQTT 3.1, which has no Session Present flag.
    is_v31: bool,
    is_accepted: bool,
    /// Whether a write failed because the client closed its socket. Its remaining input is still processed.
    is_write_closed: bool,
    /// Whether the socket is a proxy's, and its close is no evidence of what the client has read.
    pub(super) is_proxied: bool,
    probe: LinkProbe,
    keep_alive: Duration,
}

impl PacketStream {
    pub(super) fn new(pipe: Pipe, write_stall: Duration) -> Self {
        Self {
            pipe,
            framing: None,
            is_proxied: false,
            probe: LinkProbe::None,
            keep_alive: Duration::ZERO,
            codec: Codec::Unknown,
            input: BytesMut::new(),
            output: BytesMut::new(),
            long_packet: None,
            input_bytes_max: CONNECT_BYTES_MAX,
            output_bytes_max: usize::MAX,
            write_stall,
            has_connect: false,
            is_v31: false,
            is_accepted: false,
            is_write_closed: false,
        }
    }

    pub(super) fn over_websocket(self) -> Self {
        Self { framing: Some(Box::default()), ..self }
    }

    pub(super) fn is_v5(&self) -> bool {
        matches!(self.codec, Codec::V5(_))
    }

    /// Returns the protocol level of the client's CONNECT.
    pub(super) fn level(&self) -> u8 {
        if self.is_v5() { 5 } else { 4 - u8::from(self.is_v31) }
    }

    /// Returns whether the connection uses neither TLS nor WebSocket.
    pub(super) fn is_plain_tcp(&self) -> bool {
        self.framing.is_none() && self.pipe.tls().is_none()
    }

    pub(super) fn limit_tls_records(&mut self, bytes: usize) {
        self.pipe.limit_tls_records(bytes);
    }

    pub(super) fn local_ip(&self) -> Option<std::net::IpAddr> {
        self.pipe.local_ip()
    }

    pub(super) fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    pub(super) fn client_attempted_tls(&self) -> bool {
        self.pipe.client_attempted_tls()
    }

    pub(super) fn record_if_empty_connection(&self) {
        self.pipe.record_if_empty_connection();
    }

    /// Waits for more input, and returns whether it had MQTT bytes rather than only WebSocket framing. Cancel
    /// safe.
    pub(super) async fn read(&mut self) -> Result<bool, Failure> {
        if self.has_close_frame() {
            return Err(Failure::Closed);
        }
        let bytes = self.pipe.read().await?.ok_or(Failure::Closed)?;
        self.probe.on_read();
        let before = self.input.len();
        match &mut self.framing {
            Some(framing) => framing.decode(&bytes, &mut self.input).map_err(io::Error::other)?,
            None if before == 0 => self.input = bytes.into(),
            None => self.input.extend_from_slice(&bytes),
        }
        Ok(self.input.len() > before)
    }

    pub(super) fn has_close_frame(&self) -> bool {
        self.framing.as_ref().is_some_and(|framing| framing.is_closed())
    }

    /// Returns whether the client had read everything when it closed the connection. Call it after a failed
    /// read.
    pub(super) fn peer_read_all_output(&self, failure: &Failure) -> bool {
        matches!(failure, Failure::Closed)
            && (!self.is_proxied || self.probe.explains_close())
            && !self.has_close_frame()
            && self.has_output_arrived()
    }

    /// Returns whether a client that has announced its departure has read everything. Waits briefly for it to close
    /// its socket, because only a reset reveals unread output.
    pub(super) async fn departing_peer_read_all_output(&mut self) -> bool {
        if self.is_proxied && !self.probe.explains_departure() {
            return false;
        }
        // The following wait must not make this departure look late.
        self.probe = LinkProbe::None;
        let end = tokio::time::timeout(RESET_TIME_MAX, self.read()).await;
        !matches!(end, Ok(Err(Failure::Socket(_)))) && self.has_output_arrived()
    }

    fn has_output_arrived(&self) -> bool {
        !self.is_write_closed && self.pipe.peer_read_all_output()
    }

    /// Behind a proxy, may probe the link with the delivery that was just added.
    pub(super) fn probe_link(&mut self) {
        if self.is_proxied {
            self.probe = LinkProbe::plan(self.output.len(), self.keep_alive);
        }
    }

    /// Returns whether a probe has shown that the client, which has closed the connection, did not crash.
    pub(super) fn rules_out_crash(&self) -> bool {
        self.probe.rules_out_crash()
    }

    /// Returns the number of written bytes that have not reached the client, or `None` if there are none.
    pub(super) fn backlog(&self) -> Option<u32> {
        self.pipe.backlog()
    }

    pub(super) fn is_publish_next(&self) -> bool {
        self.long_packet.is_some() || self.input.first().is_some_and(|first| first & 0xF0 == PUBLISH)
    }

    /// Returns the size of the buffered input, and the length of its first packet.
    pub(super) fn partial_message(&self) -> PartialMessage {
        if let Some(long) = &self.long_packet {
            return PartialMessage { received: long.len() + self.input.len(), expected: long.expected() };
        }
        let expected = packet_lengths(&self.input).ok().flatten().map_or(0, |(_, total)| total);
        PartialMessage { received: self.input.len(), expected }
    }

    /// Receives a long publication through the disk. Returns whether it has become the next packet.
    pub(super) async fn spool(&mut self, upload: &mut Upload) -> Result<bool, UploadError> {
        let input = self.partial_message();
        let is_long = (SPOOLED_BYTES_MIN + 1..=self.input_bytes_max).contains(&input.expected);
        if is_long && self.is_publish_next() && input.received < input.expected {
            self.long_packet.get_or_insert_default().append(&std::mem::take(&mut self.input), input.expected);
        } else if let Some(long) = &mut self.long_packet {
            // This includes the start of any later packets.
            long.append(&std::mem::take(&mut self.input), input.expected);
            long.mark_complete();
        }

        upload.spool(input, self.long_packet.as_deref_mut()).await?;
        let Some(whole) = self.long_packet.take_if(|long| long.is_complete() && long.moved_bytes() == 0)
        else {
            return Ok(false);
        };
        self.input = whole.into_bytes().into();
        Ok(true)
    }

    pub(super) fn discard_input(&mut self) {
        self.long_packet = None;
        self.input = BytesMut::new();
    }

    /// Returns the next packet, if all of it has arrived. The first is always CONNECT.
    pub(super) fn next_packet(&mut self) -> Result<Option<Packet>, MqttError> {
        if self.long_packet.is_some() {
            return Ok(None);
        }
        let Some(&first) = self.input.first() else {
            self.input = BytesMut::new();
            return Ok(None);
        };
        if self.has_connect == (first == CONNECT) {
            let text = if self.has_connect { "a second CONNECT" } else { "the first packet is not CONNECT" };
            return Err(MqttError::protocol(text));
        }
        let Some((_, total)) = packet_lengths(&self.input)? else { return Ok(None) };
        if let Codec::Unknown = self.codec {
            self.codec = match VersionCodec.decode(&mut self.input) {
                Ok(Some(ProtocolVersion::MQTT3)) => Codec::V3(v3::Codec::default()),
                Ok(Some(ProtocolVersion::MQTT5)) => Codec::V5(v5::Codec::default()),
                Ok(None) if self.input.len() < total => return Ok(None),
                Ok(None) => return Err(MqttError::malformed("CONNECT is too short")),
                Err(_) => {
                    self.codec = Codec::V3(v3::Codec::default());
                    return Err(MqttError::new(
                        reason::UNSUPPORTED_VERSION,
                        "the protocol is not MQTT 3.1.1 or 5",
                    ));
                }
            };
        }
        if total > self.input_bytes_max {
            let text = format!("a packet of {total} bytes exceeds the limit of {}", self.input_bytes_max);
            return Err(MqttError::new(reason::PACKET_TOO_LARGE, text));
        }
        let is_v5 = self.is_v5();
        // Pass only whole packets to the codec, because it allocates whatever length is announced.
        let Some(bytes) = self.input.get_mut(..total) else { return Ok(None) };
        let changes = syntax::prepare(bytes, is_v5)?;
        let mut packet = match &mut self.codec {
            Codec::V5(codec) => {
                codec.decode(&mut self.input).map_err(map_decode_error)?.map(|(packet, _)| packet)
            }
            Codec::V3(codec) => {
                let packet =
                    codec.decode(&mut self.input).map_err(map_decode_error)?.map(|(packet, _)| packet);
                if let Some(v3::Packet::Connect(connect)) = &packet {
                    self.is_v31 = connect.protocol.level() == MQTT_LEVEL_31;
                }
                packet.map(from_v3).transpose()?
            }
            Codec::Unknown => None,
        };
        if total > SPOOLED_BYTES_MIN {
            // The start of the next packet must not keep this one's memory.
            self.input = BytesMut::from(&self.input[..]);
        }
        if let Some(Packet::Connect(connect)) = &mut packet {
            connect.clean_start &= !changes.has_set_clean_start;
            self.has_connect = true;
            self.keep_alive = Duration::from_secs(connect.keep_alive.into());
            self.output_bytes_max = connect.max_packet_size.map_or(usize::MAX, |bytes| bytes.get() as usize);
        }
        packet.as_ref().map(check).transpose()?;
        Ok(packet)
    }

    /// Adds a packet to the output. Returns false if it is too large for the client, even without its reason
    /// string.
    pub(super) fn send(&mut self, mut packet: Packet) -> bool {
        if matches!(packet, Packet::Publish(_) | Packet::PublishRelease(_)) && self.probe != LinkProbe::Broken
        {
            self.probe = LinkProbe::None;
        }
        if let Some((first_byte, id)) = short_form(&packet) {
            let [high, low] = id.get().to_be_bytes();
            self.output.extend_from_slice(&[first_byte, 2, high, low]);
            return true;
        }
        let start = self.output.len();
        let shorter =
            reason_string(&mut packet).filter(|text| text.is_some()).is_some().then(|| packet.clone());
        let encoded = match &mut self.codec {
            Codec::V5(codec) => codec.encode(packet, &mut self.output),
            Codec::V3(codec) => to_v3(packet).map_or(Ok(()), |packet| codec.encode(packet, &mut self.output)),
            Codec::Unknown => Ok(()),
        };
        if encoded.is_ok() && self.output.len() - start <= self.output_bytes_max {
            return true;
        }
        self.output.truncate(start);
        shorter.is_some_and(|mut packet| {
            reason_string(&mut packet).map(Option::take);
            self.send(packet)
        })
    }

    /// Sends a successful CONNACK, and raises the packet size limit to `input_bytes_max`.
    pub(super) fn accept(&mut self, input_bytes_max: usize, mut ack: ConnectAck) -> Result<(), MqttError> {
        ack.session_present &= !self.is_v31;
        let shorter = ack.response_info.is_some().then(|| ConnectAck { response_info: None, ..ack.clone() });
        if ![ack].into_iter().chain(shorter).any(|ack| self.send(Packet::ConnectAck(Box::new(ack)))) {
            return Err(connack_too_large());
        }
        (self.input_bytes_max, self.is_accepted) = (input_bytes_max, true);
        Ok(())
    }

    /// Sends the reason for closing the connection, in as much detail as the client's MQTT version allows.
    pub(super) fn refuse(&mut self, fault: &MqttError, other_server: Option<&str>) {
        let (reason_string, server_reference) =
            (Some(fault.text.as_str().into()), other_server.map(Into::into));
        self.send(if self.is_accepted {
            let reason_code = fault.code.try_into().unwrap_or(DisconnectReasonCode::UnspecifiedError);
            Packet::Disconnect(Disconnect {
                reason_code,
                reason_string,
                server_reference,
                ..Disconnect::default()
            })
        } else {
            let reason_code = fault.code.try_into().unwrap_or(ConnectAckReason::UnspecifiedError);
            let ack = ConnectAck { reason_code, reason_string, server_reference, ..ConnectAck::default() };
            Packet::ConnectAck(Box::new(ack))
        });
    }

    pub(super) fn output_bytes(&self) -> usize {
        self.output.len()
    }

    pub(super) fn discard_output(&mut self) {
        self.output.clear();
        self.probe = LinkProbe::None;
    }

    /// Closes the connection. `is_final` means that the client has sent DISCONNECT, so no more input is due.
    pub(super) async fn close(mut self, is_final: bool) {
        // Without unread input, dropping the socket cannot reset the connection. TLS and WebSocket have
        // closing messages of their own.
        if is_final && self.is_plain_tcp() && self.partial_message().received == 0 {
            return;
        }
        self.discard_input();
        if self.framing.is_some() {
            // Ignore the error, because a disconnected client needs no close frame.
            let _ = self.pipe.write(Framing::close_frame(), CLOSE_TIME_MAX).await;
        }
        self.pipe.close().await;
    }

    async fn write(&mut self, mut bytes: Bytes) -> io::Result<()> {
        if let Some(framing) = &mut self.framing {
            bytes = framing.encode(&bytes);
        }
        if bytes.is_empty() || self.is_write_closed {
            return Ok(());
        }
        let written = self.pipe.write(bytes, self.write_stall).await;
        let is_closed_by_peer = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
        };
        self.is_write_closed = written.as_ref().is_err_and(is_closed_by_peer);
        if self.is_write_closed { Ok(()) } else { written }
    }
}

impl ProtocolOutput for PacketStream {
    async fn flush(&mut self) -> io::Result<()> {
        let mut bytes: Bytes = std::mem::take(&mut self.output).freeze();
        if let LinkProbe::Due { end, delay, window } = self.probe {
            self.probe = LinkProbe::None;
            // Each part is a whole WebSocket frame, because Paho for Java loses a frame that pauses.
            self.write(bytes.split_to(end - 1)).await?;
            // Boxed to keep an idle connection's task small.
            self.probe = Box::pin(LinkProbe::run(&mut self.pipe, delay, window)).await;
        }
        self.write(bytes).await
    }
}

fn connack_too_large() -> MqttError {
    MqttError::new(reason::PACKET_TOO_LARGE, "the client's Maximum Packet Size is too small for CONNACK")
}

fn map_decode_error(error: DecodeError) -> MqttError {
    match error {
        DecodeError::InvalidClientId => MqttError::new(reason::CLIENT_ID_NOT_VALID, "the client id is empty"),
        DecodeError::MalformedPacket => MqttError::malformed("a field or property is invalid"),
        error => MqttError::malformed(&error.to_string().to_lowercase()),
    }
}

fn check(packet: &Packet) -> Result<(), MqttError> {
    match packet {
        Packet::Publish(publish) => check_publish(publish),
        Packet::Connect(connect) if connect.auth_data.is_some() && connect.auth_method.is_none() => {
            Err(MqttError::protocol("authentication data needs an authentication method"))
        }
        // Refuse before the login, which would take over the device's session.
        Packet::Connect(connect)
            if connect.max_packet_size.is_some_and(|max| max.get() < CONNACK_BYTES_MIN) =>
        {
            Err(connack_too_large())
        }
        Packet::Subscribe(Subscribe { topic_filters, .. })
            if topic_filters
                .iter()
                .any(|(filter, options)| options.no_local && filter.starts_with("$share/")) =>
        {
            Err(MqttError::protocol("a shared subscription cannot have No Local"))
        }
        _ => Ok(()),
    }
}

/// Checks a PUBLISH from a client, or its will.
pub(super) fn check_publish(publish: &Publish) -> Result<(), MqttError> {
    let none = v5::PublishProperties::default();
    let properties = publish.properties.as_ref().unwrap_or(&none);
    let mut topics = [&publish.topic].into_iter().chain(&properties.response_topic);
    if publish.dup && publish.qos == QoS::AtMostOnce {
        Err(MqttError::malformed("DUP is set at QoS 0"))
    } else if properties.topic_alias.is_some() {
        Err(MqttError::new(reason::TOPIC_ALIAS_INVALID, "topic aliases are not supported"))
    } else if !properties.subscription_ids.is_empty() {
        Err(MqttError::protocol("a client cannot publish with a subscription identifier"))
    } else if topics.any(|topic| topic.is_empty() || topic.contains(['+', '#'])) {
        Err(MqttError::protocol("a topic name is empty or contains a wildcard"))
    } else {
        Ok(())
    }
}

fn reason_string(packet: &mut Packet) -> Option<&mut Option<bytestring::ByteString>> {
    match packet {
        Packet::ConnectAck(ack) => Some(&mut ack.reason_string),
        Packet::PublishAck(ack) | Packet::PublishReceived(ack) => Some(&mut ack.reason_string),
        Packet::SubscribeAck(ack) => Some(&mut ack.reason_string),
        Packet::Disconnect(disconnect) => Some(&mut disconnect.reason_string),
        _ => None,
    }
}

/// Builds a successful PUBACK or PUBREC.
pub(super) fn ack(packet_id: NonZeroU16) -> PublishAck {
    PublishAck {
        packet_id,
        reason_code: PublishAckReason::Success,
        properties: Vec::new(),
        reason_string: None,
    }
}

/// Builds a PUBREL or PUBCOMP.
pub(super) fn release_ack(packet_id: NonZeroU16, is_known: bool) -> PublishAck2 {
    let reason_code = if is_known { PublishAck2Reason::Success } else { PublishAck2Reason::PacketIdNotFound };
    PublishAck2 { packet_id, reason_code, properties: Vec::new(), reason_string: None }
}

/// Returns the first byte and the packet id of an acknowledgement that needs no reason code, as in 3.1.1.
/// PUBREL never gets one, because Paho for Python 1.6 fails on it.
fn short_form(packet: &Packet) -> Option<(u8, NonZeroU16)> {
    match packet {
        Packet::PublishAck(ack) if ack.reason_code == PublishAckReason::Success => {
            Some((PUBACK, ack.packet_id))
        }
        Packet::PublishReceived(ack) if ack.reason_code == PublishAckReason::Success => {
            Some((PUBREC, ack.packet_id))
        }
        Packet::PublishRelease(ack) => Some((PUBREL, ack.packet_id)),
        Packet::PublishComplete(ack) if ack.reason_code == PublishAck2Reason::Success => {
            Some((PUBCOMP, ack.packet_id))
        }
        _ => None,
    }
}

fn from_v3(packet: v3::Packet) -> Result<Packet, MqttError> {
    Ok(match packet {
        v3::Packet::Connect(connect) if connect.password.is_some() && connect.username.is_none() => {
            return Err(MqttError::malformed(
                "MQTT 3.1.1 needs a user name with a password; any name will do",
            ));
        }
        v3::Packet::Connect(connect) => Packet::Connect(Box::new(Connect {
            clean_start: connect.clean_session,
            session_expiry_interval_secs: if connect.clean_session { 0 } else { u32::MAX },
            keep_alive: connect.keep_alive,
            client_id: connect.client_id,
            username: connect.username,
            password: connect.password,
            last_will: connect.last_will.map(|v3::LastWill { qos, retain, topic, message }| LastWill {
                qos,
                retain,
                topic,
                message,
                will_delay_interval_sec: None,
                correlation_data: None,
                message_expiry_interval: None,
                content_type: None,
                user_properties: Vec::new(),
                is_utf8_payload: None,
                response_topic: None,
            }),
            ..Connect::default()
        })),
        v3::Packet::Publish(publish) => Packet::Publish(publish),
        v3::Packet::PublishAck { packet_id } => Packet::PublishAck(ack(packet_id)),
        v3::Packet::PublishReceived { packet_id } => Packet::PublishReceived(ack(packet_id)),
        v3::Packet::PublishRelease { packet_id } => Packet::PublishRelease(release_ack(packet_id, true)),
        v3::Packet::PublishComplete { packet_id } => Packet::PublishComplete(release_ack(packet_id, true)),
        v3::Packet::Subscribe { packet_id, topic_filters } => {
            let with_options = |(filter, qos)| (filter, SubscriptionOptions { qos, ..Default::default() });
            let topic_filters = topic_filters.into_iter().map(with_options).collect();
            Packet::Subscribe(Subscribe { packet_id, id: None, user_properties: Vec::new(), topic_filters })
        }
        v3::Packet::Unsubscribe { packet_id, topic_filters } => {
            Packet::Unsubscribe(Unsubscribe { packet_id, user_properties: Vec::new(), topic_filters })
        }
        v3::Packet::PingRequest => Packet::PingRequest,
        v3::Packet::Disconnect => Packet::Disconnect(Disconnect::default()),
        _ => return Err(MqttError::protocol("a packet that only a server may send")),
    })
}

/// Converts a packet to MQTT 3.1.1. Returns `None` if that version has no equivalent.
fn to_v3(packet: Packet) -> Option<v3::Packet> {
    Some(match packet {
        Packet::ConnectAck(ack) => {
            let return_code = match u8::from(ack.reason_code) {
                0 => v3::ConnectAckReason::ConnectionAccepted,
                reason::UNSUPPORTED_VERSION => v3::ConnectAckReason::UnacceptableProtocolVersion,
                reason::CLIENT_ID_NOT_VALID => v3::ConnectAckReason::IdentifierRejected,
                reason::BAD_PASSWORD => v3::ConnectAckReason::BadUserNameOrPassword,
                reason::NOT_AUTHORIZED | reason::TOPIC_NAME_INVALID => v3::ConnectAckReason::NotAuthorized,
                reason::SERVER_UNAVAILABLE | reason::SERVER_BUSY | reason::SERVER_MOVED => {
                    v3::ConnectAckReason::ServiceUnavailable
                }
                _ => return None,
            };
            v3::Packet::ConnectAck(v3::ConnectAck { return_code, session_present: ack.session_present })
        }
        Packet::Publish(publish) => v3::Packet::Publish(publish),
        Packet::PublishComplete(ack) => v3::Packet::PublishComplete { packet_id: ack.packet_id },
        Packet::SubscribeAck(ack) => {
            let granted = |code: v5::SubscribeAckReason| {
                QoS::try_from(u8::from(code))
                    .map_or(v3::SubscribeReturnCode::Failure, v3::SubscribeReturnCode::Success)
            };
            v3::Packet::SubscribeAck {
                packet_id: ack.packet_id,
                status: ack.status.into_iter().map(granted).collect(),
            }
        }
        Packet::UnsubscribeAck(ack) => v3::Packet::UnsubscribeAck { packet_id: ack.packet_id },
        Packet::PingResponse => v3::Packet::PingResponse,
        _ => return None,
    })
}
