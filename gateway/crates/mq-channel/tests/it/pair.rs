//! A test fixture that connects a client and a server state machine in memory, with simulated time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use mq_channel::{
    CallId, ClientConfig, ClientConnection, ClientEvent, ConnectionError, Event, Reply, Request,
    ServerChannelConfig, ServerConfig, ServerConnection,
};
use mq_wire::{
    Body, Chars, CompCode, ControlFlags1, Reason, SegmentHeader, SegmentKind, SegmentType, Writer,
    encode_segment,
};

pub(crate) fn server_config() -> ServerConfig {
    ServerConfig::new("QM1".parse().unwrap(), Chars::truncated("QM1_2026-11-30_10.00.00"))
}

pub(crate) fn client_config() -> ClientConfig {
    ClientConfig {
        appl_name: Chars::truncated("demo.Main"),
        user: "app".to_owned(),
        ..ClientConfig::new("DEV.APP.SVRCONN".parse().unwrap())
    }
}

/// The header and length of a transferred segment.
pub(crate) type SegmentInfo = (SegmentHeader, usize);

pub(crate) struct Pair {
    pub(crate) time: Instant,
    pub(crate) client: ClientConnection,
    pub(crate) server: ServerConnection,
    /// The number of bytes delivered at a time, or 0 for no limit.
    pub(crate) chunk_size: usize,
    /// The segments sent to the server.
    pub(crate) to_server: Vec<SegmentInfo>,
    /// The segments sent to the client.
    pub(crate) to_client: Vec<SegmentInfo>,
}

impl Pair {
    pub(crate) fn new() -> Self {
        Self::with_configs(server_config(), client_config())
    }

    pub(crate) fn with_configs(server: ServerConfig, client: ClientConfig) -> Self {
        let time = Instant::now();
        Self {
            time,
            client: ClientConnection::new(Arc::new(client), time),
            server: ServerConnection::new(Arc::new(server), time),
            chunk_size: 0,
            to_server: Vec::new(),
            to_client: Vec::new(),
        }
    }

    /// Creates a pair that has completed MQCONN.
    pub(crate) fn connected() -> Self {
        Self::new().connect(ServerChannelConfig::default())
    }

    /// Runs the channel handshake and MQCONN.
    pub(crate) fn connect(mut self, terms: ServerChannelConfig) -> Self {
        self.drive();
        let Some(Event::ChannelRequested(_)) = self.server.poll_event() else {
            panic!("no channel was requested")
        };
        self.server.channel_accepted(terms).unwrap();
        self.drive();
        let (call, request) = self.expect_call();
        assert!(matches!(request, Request::Connect(_)), "{request:?}");
        self.reply(call, connect_reply());
        self.drive();
        assert!(matches!(self.client.poll_event(), Some(ClientEvent::Connected { .. })));
        self
    }

    /// Transfers bytes until neither end has output. Panics if either end fails.
    pub(crate) fn drive(&mut self) {
        self.try_drive().unwrap();
    }

    pub(crate) fn try_drive(&mut self) -> Result<(), ConnectionError> {
        loop {
            let up: Vec<u8> = std::iter::from_fn(|| self.client.poll_output()).flatten().collect();
            self.to_server.extend(segments(&up));
            let down: Vec<u8> = std::iter::from_fn(|| self.server.poll_output()).flatten().collect();
            self.to_client.extend(segments(&down));
            if up.is_empty() && down.is_empty() {
                return Ok(());
            }
            for piece in up.chunks(if self.chunk_size == 0 { usize::MAX } else { self.chunk_size }) {
                self.server.handle_bytes(self.time, piece)?;
            }
            for piece in down.chunks(if self.chunk_size == 0 { usize::MAX } else { self.chunk_size }) {
                self.client.handle_bytes(self.time, piece)?;
            }
        }
    }

    /// Returns the server's next event, which must be a call.
    pub(crate) fn expect_call(&mut self) -> (CallId, Request) {
        match self.server.poll_event() {
            Some(Event::Call { conversation: 0, call, request }) => (call, request),
            other => panic!("{other:?} instead of a call"),
        }
    }

    pub(crate) fn reply(&mut self, call: CallId, reply: Reply) {
        self.server.reply(self.time, call, reply).unwrap();
    }

    /// Makes a call and replies to it. Returns the request that the server received and the reply that the
    /// client received.
    pub(crate) fn round_trip(&mut self, request: Request, reply: Reply) -> (Request, Reply) {
        let sent = self.client.call(self.time, request).unwrap();
        self.drive();
        let (call, request) = self.expect_call();
        self.reply(call, reply);
        self.drive();
        match self.client.poll_event() {
            Some(ClientEvent::Reply { call, reply }) => {
                assert_eq!(call, sent);
                (request, reply)
            }
            other => panic!("{other:?} instead of a reply"),
        }
    }

    pub(crate) fn advance_time(&mut self, seconds: u64) {
        self.time += Duration::from_secs(seconds);
    }
}

pub(crate) fn connect_reply() -> Reply {
    Reply::Connect {
        cc: CompCode::OK,
        reason: Reason::NONE,
        qmgr_name: "QM1".parse().unwrap(),
        connection_id: *b"AMQCQM1         \x01\x02\x03\x04\x05\x06\x07\x08",
    }
}

/// Parses a byte stream that consists of complete segments.
pub(crate) fn segments(mut bytes: &[u8]) -> Vec<SegmentInfo> {
    let mut seen = Vec::new();
    while !bytes.is_empty() {
        let (header, length) = SegmentHeader::peek(bytes, 1 << 20).unwrap().expect("a whole header");
        seen.push((header, length));
        bytes = &bytes[length..];
    }
    seen
}

/// Encodes a segment as this crate's client would.
pub(crate) fn segment(segment_type: SegmentType, flags: u8, body: &Body) -> Vec<u8> {
    segment_with(SegmentHeader::new(SegmentKind::Tsh, segment_type), flags, body)
}

/// Encodes a segment with a custom header.
pub(crate) fn segment_with(header: SegmentHeader, flags: u8, body: &Body) -> Vec<u8> {
    let header = SegmentHeader { control_flags_1: ControlFlags1::from_bits_retain(flags), ..header };
    let mut bytes = BytesMut::new();
    body.encode(&mut Writer::new(&mut bytes, header.coding()));
    let mut out = BytesMut::new();
    encode_segment(&header, &bytes, &mut out);
    out.to_vec()
}
