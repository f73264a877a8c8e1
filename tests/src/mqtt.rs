//! A blocking MQTT client that sends exactly the packets that a test specifies. It uses rumqttc's packet
//! types.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::BytesMut;
pub use rumqttc::v5::mqttbytes::QoS;
pub use rumqttc::v5::mqttbytes::v5::*;

use crate::service::Service;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A connection to a service's MQTT listener.
#[derive(Debug)]
pub struct Client {
    stream: TcpStream,
    input: BytesMut,
}

/// Builds a CONNECT for a session that never expires.
pub fn connect(id: &str, clean_start: bool) -> Connect {
    let properties =
        ConnectProperties { session_expiry_interval: Some(u32::MAX), ..ConnectProperties::new() };
    Connect { keep_alive: 0, client_id: id.to_owned(), clean_start, properties: Some(properties) }
}

/// Builds a PUBLISH with the packet id `pkid`.
pub fn publish(topic: &str, qos: QoS, pkid: u16, payload: &str) -> Publish {
    Publish { pkid, ..Publish::new(topic, qos, payload.to_owned(), None) }
}

/// Encodes an MQTT 3.1.1 packet from its first byte and the parts of a short body.
pub fn encode_v3_packet(first: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&[first, body.len().try_into().ok().filter(|length| *length < 128).unwrap()], &body[..]].concat()
}

/// Encodes a string with its length.
pub fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

/// Receives the next packet, which must match the pattern, and returns the expression.
#[macro_export]
macro_rules! expect {
    ($client:expr, $pattern:pat $(if $guard:expr)? => $result:expr) => {
        match $client.receive() {
            $pattern $(if $guard)? => $result,
            other => panic!("expected {}, got {other:?}", stringify!($pattern $(if $guard)?)),
        }
    };
    ($client:expr, $pattern:pat $(if $guard:expr)?) => {
        $crate::expect!($client, $pattern $(if $guard)? => ())
    };
}

impl Client {
    /// Opens the socket and sends nothing.
    pub fn open(service: &Service) -> Self {
        Self::open_at(service.mqtt())
    }

    /// Opens a socket to the listener at `address`.
    pub fn open_at(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        Self { stream, input: BytesMut::new() }
    }

    /// Sends CONNECT and returns the CONNACK, whatever its return code.
    #[track_caller]
    pub fn try_connect(
        service: &Service,
        connect: Connect,
        will: Option<LastWill>,
        token: &str,
    ) -> (Self, ConnAck) {
        let mut client = Self::open(service);
        client.send(Packet::Connect(connect, will, Some(Login::new("", token))));
        let ack = expect!(client, Packet::ConnAck(ack) => ack);
        (client, ack)
    }

    /// Connects, and checks whether a session was present.
    #[track_caller]
    pub fn connect(service: &Service, connect: Connect, is_resumed: bool) -> Self {
        let (client, ack) = Self::try_connect(service, connect, None, "");
        assert_eq!((ack.code, ack.session_present), (ConnectReturnCode::Success, is_resumed), "{ack:?}");
        client
    }

    /// Starts a clean session that subscribes to the device's messages.
    #[track_caller]
    pub fn connect_and_subscribe(service: &Service, id: &str, qos: QoS) -> Self {
        let mut client = Self::connect(service, connect(id, true), false);
        assert_eq!(client.subscribe(&format!("devices/{id}/in/#"), qos).0, SubscribeReasonCode::Success(qos));
        client
    }

    /// Connects with MQTT 3.1.1 and a persistent session.
    #[track_caller]
    pub fn connect_v3(service: &Service, id: &str) -> Self {
        let mut client = Self::open(service);
        client.send_bytes(&encode_v3_packet(0x10, &[&string("MQTT"), &[4, 0, 0, 0], &string(id)]));
        assert!(matches!(client.receive_bytes(4)[..], [0x20, 2, _, 0]));
        client
    }

    /// Subscribes, and returns the code and the reason string of the SUBACK.
    #[track_caller]
    pub fn subscribe(&mut self, filter: &str, qos: QoS) -> (SubscribeReasonCode, String) {
        self.send(Packet::Subscribe(Subscribe { pkid: 1, ..Subscribe::new(Filter::new(filter, qos), None) }));
        let ack = expect!(self, Packet::SubAck(ack) => ack);
        (
            ack.return_codes[0],
            ack.properties.and_then(|properties| properties.reason_string).unwrap_or_default(),
        )
    }

    /// Publishes at QoS 1, and returns the code and the reason string of the PUBACK.
    #[track_caller]
    pub fn put(&mut self, publish: Publish) -> (PubAckReason, String) {
        let pkid = publish.pkid;
        self.send(Packet::Publish(publish));
        let ack = expect!(self, Packet::PubAck(ack) if ack.pkid == pkid => ack);
        (ack.reason, ack.properties.and_then(|properties| properties.reason_string).unwrap_or_default())
    }

    /// Receives a PUBLISH with this payload.
    #[track_caller]
    pub fn expect_message(&mut self, payload: &str) -> Publish {
        expect!(self, Packet::Publish(publish) if publish.payload == payload => publish)
    }

    /// Waits until everything sent so far is durable, and checks that the gateway had nothing else to send.
    #[track_caller]
    pub fn sync(&mut self) {
        self.send(Packet::Unsubscribe(Unsubscribe { pkid: 1, ..Unsubscribe::new("none", None) }));
        expect!(self, Packet::UnsubAck(_));
    }

    /// Receives the gateway's DISCONNECT and the end of the stream, and returns the reason code.
    #[track_caller]
    pub fn expect_disconnect(mut self) -> DisconnectReasonCode {
        // Parse only the reason code, because rumqttc miscounts the properties of this packet.
        let rest = self.read_to_end();
        assert_eq!(rest.first(), Some(&0xE0), "{rest:?}");
        rest[if rest[1] < 128 { 2 } else { 3 }].try_into().unwrap()
    }

    pub fn send(&mut self, packet: Packet) {
        let mut bytes = BytesMut::new();
        packet.write(&mut bytes, None).unwrap();
        self.send_bytes(&bytes);
    }

    /// Sends raw bytes.
    pub fn send_bytes(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).unwrap();
    }

    /// Receives an MQTT 5 packet.
    #[track_caller]
    pub fn receive(&mut self) -> Packet {
        loop {
            match Packet::read(&mut self.input, None) {
                Err(rumqttc::v5::mqttbytes::Error::InsufficientBytes(_)) => assert!(self.fill(), "closed"),
                packet => return packet.unwrap(),
            }
        }
    }

    /// Receives exactly `count` bytes.
    #[track_caller]
    pub fn receive_bytes(&mut self, count: usize) -> Vec<u8> {
        while self.input.len() < count {
            assert!(self.fill(), "closed after {:?}", self.input);
        }
        self.input.split_to(count).into()
    }

    /// Receives all remaining bytes, until the gateway closes the connection.
    #[track_caller]
    pub fn read_to_end(&mut self) -> Vec<u8> {
        while self.fill() {}
        self.input.split().into()
    }

    #[track_caller]
    fn fill(&mut self) -> bool {
        let mut buffer = [0; 4096];
        let count = match self.stream.read(&mut buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => 0,
            read => read.expect("the gateway responds"),
        };
        self.input.extend_from_slice(&buffer[..count]);
        count > 0
    }
}
