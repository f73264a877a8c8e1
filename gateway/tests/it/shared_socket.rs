//! Tests of conversations that share a socket. Each must act as a separate connection, and none may block
//! another. The client is hand-written, because `mq-client` does not share sockets.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use mq_wire::{
    ApiHeader, Body, Call, CapFlags1, CapFlags2, CapFlags3, CompCode, ConnectBody, ControlFlags1, GetBody,
    GetOptions, InitialData, InquireBody, Mqgmo, Mqmd, Mqod, Mqpmo, Mqsts, OpenBody, OpenOptions, PutBody,
    PutOptions, Reason, SegmentHeader, SegmentKind, SegmentType, Selector, SocketAction, SocketActionType,
    StatBody, Writer, encode_segment,
};

use crate::running::ServiceProcess;

const PROGRAM: &str = env!("CARGO_BIN_EXE_mqe-gateway");
/// The timeout for expected events. It is generous because a debug build on a busy host is slow.
const TIME_MAX: Duration = Duration::from_secs(60);

/// The service process and its listen address.
struct Service {
    _running: ServiceProcess,
    mq: String,
}

impl Service {
    #[expect(clippy::unwrap_used, reason = "without the service there is nothing to test")]
    fn start(folder: &Path, config: &str) -> Self {
        std::fs::write(folder.join("mqe-gateway.toml"), config).unwrap();
        let (running, ready_field) = ServiceProcess::start(Command::new(PROGRAM).current_dir(folder), &[]);
        Self { _running: running, mq: ready_field("mq") }
    }
}

/// A client's end of a shared socket.
struct Socket {
    stream: TcpStream,
    buffer: Vec<u8>,
}

#[expect(clippy::unwrap_used, clippy::panic, reason = "a panic is an ordinary test failure")]
impl Socket {
    /// Negotiates the channel, and connects conversation 1.
    fn connect(service: &Service) -> Self {
        let stream = TcpStream::connect(&service.mq).unwrap();
        stream.set_read_timeout(Some(TIME_MAX)).unwrap();
        let mut socket = Self { stream, buffer: Vec::new() };
        let first = InitialData {
            fap_level: 14,
            cap_flags_1: CapFlags1::from_bits_retain(0x26),
            cap_flags_2: CapFlags2::from_bits_retain(0x51),
            cap_flags_3: CapFlags3::from_bits_retain(0x28),
            max_transmission_size: 32_748,
            max_msg_size: 104_857_600,
            heartbeat_interval: 300,
            conv_per_socket: 10,
            product_id: mq_wire::Chars::truncated("MQJB09040100"),
            channel_name: "DEV.APP.SVRCONN".parse().unwrap(),
            ..InitialData::default()
        };
        socket.send(SegmentKind::Tsh, 0, SegmentType::INITIAL_DATA, &Body::InitialData(Box::new(first)));
        let (_, Body::InitialData(response)) = socket.receive() else { panic!() };
        assert_eq!((response.fap_level, response.conv_per_socket), (14, 10));
        socket.send(SegmentKind::Tshm, 1, SegmentType::INITIAL_DATA, &Body::InitialData(response));
        socket.receive();
        socket.mqconn(1);
        socket
    }

    fn mqconn(&mut self, conversation: u32) {
        let call = Call::Connect(Box::<ConnectBody>::default());
        let (api, _) = self.round_trip(conversation, SegmentType::MQCONN, 0, call);
        assert_eq!(api.reason, Reason::NONE);
    }

    /// Starts and connects another conversation.
    fn start_conversation(&mut self, conversation: u32) {
        let action = SocketAction {
            conversation_id: conversation,
            action: SocketActionType::START,
            ..SocketAction::default()
        };
        self.send(SegmentKind::Tshc, 0, SegmentType::SOCKET_ACTION, &Body::SocketAction(action));
        let (header, _) = self.receive();
        assert_eq!((header.kind, header.conversation_id), (SegmentKind::Tshm, conversation));
        self.mqconn(conversation);
    }

    fn send(&mut self, kind: SegmentKind, conversation_id: u32, segment_type: SegmentType, body: &Body) {
        let header = SegmentHeader { conversation_id, ..SegmentHeader::new(kind, segment_type) };
        let (mut bytes, mut segment) = (BytesMut::new(), BytesMut::new());
        body.encode(&mut Writer::new(&mut bytes, header.coding()));
        encode_segment(&header, &bytes, &mut segment);
        self.stream.write_all(&segment).unwrap();
    }

    fn call(&mut self, conversation: u32, segment_type: SegmentType, object_handle: i32, call: Call) {
        let api = ApiHeader { object_handle, ..ApiHeader::default() };
        self.send(SegmentKind::Tshm, conversation, segment_type, &Body::Call(api, call));
    }

    fn receive(&mut self) -> (SegmentHeader, Body) {
        loop {
            if let Some((header, length)) = SegmentHeader::peek(&self.buffer, 40_000).unwrap()
                && self.buffer.len() >= length
            {
                let segment: Vec<u8> = self.buffer.drain(..length).collect();
                let body = Bytes::copy_from_slice(&segment[header.length()..]);
                return (header, Body::decode(&header, &body, 14).unwrap());
            }
            let mut piece = [0; 4096];
            let read = self.stream.read(&mut piece).unwrap();
            assert!(read > 0, "the service has closed the socket");
            self.buffer.extend_from_slice(&piece[..read]);
        }
    }

    /// Reads the next response, which must belong to this conversation.
    fn response(&mut self, conversation: u32) -> (ApiHeader, Call) {
        let (header, body) = self.receive();
        assert_eq!(header.conversation_id, conversation, "{body:?}");
        let Body::Call(api, call) = body else { panic!("{body:?}") };
        (api, call)
    }

    fn round_trip(
        &mut self,
        conversation: u32,
        segment_type: SegmentType,
        handle: i32,
        call: Call,
    ) -> (ApiHeader, Call) {
        self.call(conversation, segment_type, handle, call);
        self.response(conversation)
    }

    fn open(&mut self, conversation: u32, queue: &str) -> i32 {
        let od = Mqod { object_name: queue.parse().unwrap(), ..Mqod::default() };
        let options = OpenOptions::OUTPUT | OpenOptions::INPUT_SHARED | OpenOptions::INQUIRE;
        let body = OpenBody { od, options, ..OpenBody::default() };
        let (api, _) = self.round_trip(conversation, SegmentType::MQOPEN, 0, Call::Open(Box::new(body)));
        assert_eq!(api.reason, Reason::NONE);
        api.object_handle
    }

    fn depth(&mut self, conversation: u32, handle: i32) -> i32 {
        let selectors = vec![Selector::IA_CURRENT_Q_DEPTH];
        let body = InquireBody { int_attr_count: 1, char_attr_length: 0, selectors };
        let (_, call) = self.round_trip(conversation, SegmentType::MQINQ, handle, Call::Inquire(body));
        let Call::Attributes(attributes) = call else { panic!("{call:?}") };
        attributes.int_attrs[0]
    }
}

fn put(options: PutOptions, data: &'static [u8]) -> Call {
    let pmo = Mqpmo { options, ..Mqpmo::default() };
    Call::Put(Box::new(PutBody { pmo, data: Bytes::from_static(data), ..PutBody::default() }))
}

fn get(options: GetOptions, wait_interval: i32) -> Call {
    let gmo = Mqgmo { options, wait_interval, ..Mqgmo::default() };
    Call::Get(Box::new(GetBody { md: Mqmd::default(), gmo, buffer_length: 100 }))
}

#[test]
fn put_wakes_get_in_another_conversation() {
    let folder = tempfile::tempdir().unwrap();
    let service = Service::start(folder.path(), "");
    let mut socket = Socket::connect(&service);
    let waiting_handle = socket.open(1, "DEV.QUEUE.1");
    for conversation in [3, 5] {
        socket.start_conversation(conversation);
    }
    socket.call(1, SegmentType::MQGET, waiting_handle, get(GetOptions::WAIT, -1));
    let out = socket.open(3, "DEV.QUEUE.1");
    assert_eq!(socket.depth(3, out), 0, "conversation 3 is served while conversation 1 waits");
    socket.call(5, SegmentType::MQCMIT, 0, Call::Empty);
    assert_eq!(socket.response(5).0.reason, Reason::NONE);
    socket.call(3, SegmentType::MQPUT, out, put(PutOptions::NO_SYNCPOINT, b"hello"));
    let mut responses = [socket.receive(), socket.receive()];
    responses.sort_by_key(|(header, _)| header.conversation_id);
    let [(first, Body::Call(_, Call::GetReply(reply))), (third, Body::Call(api, _))] = responses else {
        panic!("{responses:?}")
    };
    assert_eq!((first.conversation_id, &reply.data[..]), (1, &b"hello"[..]));
    assert_eq!((third.conversation_id, api.comp_code), (3, CompCode::OK));
}

#[test]
fn conversations_have_separate_units_and_handles() {
    let folder = tempfile::tempdir().unwrap();
    let service = Service::start(folder.path(), "");
    let mut socket = Socket::connect(&service);
    let watcher = socket.open(1, "DEV.QUEUE.1");
    socket.start_conversation(3);
    let out = socket.open(3, "DEV.QUEUE.1");
    let (api, _) = socket.round_trip(3, SegmentType::MQPUT, out, put(PutOptions::SYNCPOINT, b"one"));
    assert_eq!(api.reason, Reason::NONE);
    assert_eq!(socket.depth(1, watcher), 1, "the uncommitted message counts towards the depth");
    // Another conversation's handle is invalid.
    let (api, _) = socket.round_trip(1, SegmentType::MQPUT, out + 1, put(PutOptions::SYNCPOINT, b"two"));
    assert_eq!(api.reason, Reason::HOBJ_ERROR);
    let end = SocketAction { conversation_id: 3, action: SocketActionType::END, ..SocketAction::default() };
    socket.send(SegmentKind::Tshc, 0, SegmentType::SOCKET_ACTION, &Body::SocketAction(end));
    // The end of a conversation is processed before later calls on the socket.
    assert_eq!(socket.depth(1, watcher), 0);

    // Losing the socket ends all its conversations.
    socket.start_conversation(3);
    for conversation in [1, 3] {
        let handle = socket.open(conversation, "DEV.QUEUE.1");
        let (api, _) =
            socket.round_trip(conversation, SegmentType::MQPUT, handle, put(PutOptions::SYNCPOINT, b"lost"));
        assert_eq!(api.reason, Reason::NONE);
    }
    drop(socket);
    let mut socket = Socket::connect(&service);
    let watcher = socket.open(1, "DEV.QUEUE.1");
    let started = Instant::now();
    while socket.depth(1, watcher) != 0 {
        assert!(started.elapsed() < TIME_MAX, "the puts were not backed out");
    }
}

#[test]
fn async_puts_complete_before_next_call() {
    let folder = tempfile::tempdir().unwrap();
    let service = Service::start(folder.path(), "");
    let mut socket = Socket::connect(&service);
    let queue = socket.open(1, "DEV.QUEUE.1");
    for _ in 0..500 {
        socket.call(1, SegmentType::MQPUT, queue, put(PutOptions::ASYNC_RESPONSE, b"x"));
    }
    // This put fails, because the handle does not exist.
    socket.call(1, SegmentType::MQPUT, 77, put(PutOptions::ASYNC_RESPONSE, b"x"));
    assert_eq!(socket.depth(1, queue), 500);
    let stat = Call::Stat(Box::new(StatBody { stat_type: 0, sts: Mqsts::default() }));
    let (_, Call::Stat(body)) = socket.round_trip(1, SegmentType::MQSTAT, 0, stat) else { panic!() };
    let sts = body.sts;
    assert_eq!((sts.put_success_count, sts.put_failure_count, sts.reason), (500, 1, Reason::HOBJ_ERROR));
}

#[test]
fn stalled_client_is_disconnected_without_blocking_others() {
    let folder = tempfile::tempdir().unwrap();
    let config = "[limits]\nwrite_stall_seconds_max = 1\n";
    let service = Service::start(folder.path(), config);
    let mut stuck = Socket::connect(&service);
    let mut other = Socket::connect(&service);
    let handle = other.open(1, "DEV.QUEUE.2");
    // Keep requesting heartbeats without reading the responses.
    let heartbeat_request = SegmentHeader {
        control_flags_1: ControlFlags1::CONFIRM_REQUEST,
        ..SegmentHeader::new(SegmentKind::Tshc, SegmentType::HEARTBEAT)
    };
    let mut beats = BytesMut::new();
    for _ in 0..2000 {
        encode_segment(&heartbeat_request, &[], &mut beats);
    }
    stuck.stream.set_write_timeout(Some(Duration::from_millis(500))).unwrap();
    let mut disconnected = false;
    let started = Instant::now();
    while !disconnected && started.elapsed() < TIME_MAX {
        disconnected = match stuck.stream.write_all(&beats) {
            Ok(()) => false,
            // The client's send buffer is full too, so keep trying until the service disconnects it.
            Err(error) => {
                !matches!(error.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut)
            }
        };
        assert_eq!(other.depth(1, handle), 0, "others are served meanwhile");
    }
    assert!(disconnected, "a client that does not read is still connected");
}

#[test]
fn unknown_conversation_closes_socket() {
    let folder = tempfile::tempdir().unwrap();
    let service = Service::start(folder.path(), "");
    let mut socket = Socket::connect(&service);
    socket.call(9, SegmentType::MQCMIT, 0, Call::Empty);
    let (header, body) = socket.receive();
    assert_eq!((header.kind, header.segment_type), (SegmentKind::Tshc, SegmentType::STATUS));
    assert!(matches!(body, Body::Status(Some(_))));
    let mut rest = Vec::new();
    assert_eq!(socket.stream.read_to_end(&mut rest).unwrap(), 0);
    Socket::connect(&service);
}
