//! Tests of a shared socket: independent conversations, heartbeats and asynchronous puts.

mod async_puts;
mod consumers;
mod late;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_channel::{
    CallId, ConnectionError, Event, HELD_BYTES_MAX, OpenDefaults, PeerError, Reply, Request,
    ServerChannelConfig, ServerConnection, UNANSWERED_BYTES_MAX,
};
use mq_wire::{
    ApiHeader, Body, Call, CapFlags1, CapFlags2, CapFlags3, CompCode, ConnAuth, ConnectBody, GetBody,
    GetOptions, InitialData, Mqgmo, Mqmd, Mqod, Mqpmo, Mqsts, MsgId, OpenBody, OpenOptions, Put1Body,
    PutBody, PutOptions, Reason, SegmentHeader, SegmentKind, SegmentType, SocketAction, SocketActionType,
    SpiBody, SpiCall, SpiHeader, SpiReserve, SpiVerb, StatBody, UserIdData,
};

use crate::pair::{connect_reply, segment_with, server_config};

/// A server, driven by a hand-written client with several conversations.
struct Socket {
    time: Instant,
    server: ServerConnection,
}

/// The header and body of a segment from the server.
type SentSegment = (SegmentHeader, Body);

impl Socket {
    /// Creates a socket on which conversation 1 is connected.
    fn connected(terms: ServerChannelConfig) -> Self {
        let mut socket = Self::negotiated(terms);
        socket.connect(1);
        socket
    }

    /// Creates a socket that has completed negotiation, but not MQCONN.
    fn negotiated(terms: ServerChannelConfig) -> Self {
        let time = Instant::now();
        let mut socket = Self { time, server: ServerConnection::new(Arc::new(server_config()), time) };
        let first = InitialData {
            fap_level: 17,
            cap_flags_1: CapFlags1::from_bits_retain(0x26),
            cap_flags_2: CapFlags2::from_bits_retain(0x51),
            cap_flags_3: CapFlags3::from_bits_retain(0x28),
            max_transmission_size: 32_748,
            max_msg_size: 104_857_600,
            heartbeat_interval: 1,
            conv_per_socket: 10,
            product_id: mq_wire::Chars::truncated("MQJB09040100"),
            channel_name: "DEV.APP.SVRCONN".parse().unwrap(),
            ..InitialData::default()
        };
        let header = SegmentHeader::new(SegmentKind::Tsh, SegmentType::INITIAL_DATA);
        socket.send(&segment_with(header, 0x31, &Body::InitialData(Box::new(first)))).unwrap();
        assert!(matches!(socket.server.poll_event(), Some(Event::ChannelRequested(_))));
        socket.server.channel_accepted(terms).unwrap();
        let (header, Body::InitialData(response)) = socket.next_segment() else { panic!() };
        assert_eq!((header.kind, header.control_flags_1.bits()), (SegmentKind::Tsh, 0x02));
        socket.send_segment(1, SegmentType::INITIAL_DATA, &Body::InitialData(response)).unwrap();
        let (header, _) = socket.next_segment();
        assert_eq!((header.kind, header.control_flags_1.bits()), (SegmentKind::Tshm, 0x00));
        socket
    }

    fn send(&mut self, bytes: &[u8]) -> Result<(), ConnectionError> {
        self.server.handle_bytes(self.time, bytes)
    }

    fn send_segment(
        &mut self,
        conversation: u32,
        segment_type: SegmentType,
        body: &Body,
    ) -> Result<(), ConnectionError> {
        let header = SegmentHeader {
            conversation_id: conversation,
            ..SegmentHeader::new(SegmentKind::Tshm, segment_type)
        };
        self.send(&segment_with(header, 0x30, body))
    }

    fn try_call(
        &mut self,
        conversation: u32,
        segment_type: SegmentType,
        call: Call,
    ) -> Result<(), ConnectionError> {
        self.send_segment(conversation, segment_type, &Body::Call(ApiHeader::default(), call))
    }

    fn call(&mut self, conversation: u32, segment_type: SegmentType, call: Call) {
        self.try_call(conversation, segment_type, call).unwrap();
    }

    /// Returns the server's next event, which must be a call, with its conversation.
    fn expect_call(&mut self) -> (u32, CallId, Request) {
        match self.server.poll_event() {
            Some(Event::Call { conversation, call, request }) => (conversation, call, request),
            other => panic!("{other:?} instead of a call"),
        }
    }

    fn reply(&mut self, call: CallId, reply: Reply) {
        self.server.reply(self.time, call, reply).unwrap();
    }

    /// Returns the next segment that the server sent.
    fn next_segment(&mut self) -> SentSegment {
        let bytes = self.server.poll_output().expect("nothing was sent");
        let (header, length) = SegmentHeader::peek(&bytes, 1 << 20).unwrap().unwrap();
        assert_eq!(length, bytes.len());
        (header, Body::decode(&header, &bytes.slice(header.length()..), 14).unwrap())
    }

    /// Returns the next segment, which must be a reply on `conversation`.
    fn expect_reply(&mut self, conversation: u32) -> (SegmentType, CompCode, Reason, Call) {
        let (header, body) = self.next_segment();
        assert_eq!((header.kind, header.conversation_id), (SegmentKind::Tshm, conversation));
        let Body::Call(api, call) = body else { panic!("{body:?}") };
        (header.segment_type, api.comp_code, api.reason, call)
    }

    fn has_no_output(&mut self) -> bool {
        self.server.poll_output().is_none()
    }

    fn send_action(&mut self, conversation: u32, action: SocketActionType) -> Result<(), ConnectionError> {
        self.send_action_with_flags(0x30, conversation, action)
    }

    fn send_action_with_flags(
        &mut self,
        flags: u8,
        conversation: u32,
        action: SocketActionType,
    ) -> Result<(), ConnectionError> {
        let body =
            SocketAction { conversation_id: conversation, request_id: 0, action, parm_1: 30, parm_2: 13 };
        let header = SegmentHeader::new(SegmentKind::Tshc, SegmentType::SOCKET_ACTION);
        self.send(&segment_with(header, flags, &Body::SocketAction(body)))
    }

    /// Sends MQCONN and replies to it.
    fn connect(&mut self, conversation: u32) {
        self.call(conversation, SegmentType::MQCONN, Call::Connect(Box::<ConnectBody>::default()));
        let (received, call, request) = self.expect_call();
        assert!(received == conversation && matches!(request, Request::Connect(_)), "{request:?}");
        self.reply(call, connect_reply());
        assert_eq!(self.expect_reply(conversation).0, SegmentType::MQCONN_REPLY);
    }

    fn start(&mut self, conversation: u32) {
        self.send_action(conversation, SocketActionType::START).unwrap();
        let (header, body) = self.next_segment();
        assert_eq!((header.kind, header.control_flags_1.bits()), (SegmentKind::Tshm, 0));
        assert_eq!((header.conversation_id, header.request_id), (conversation, 0));
        let Body::SocketAction(response) = body else { panic!("{body:?}") };
        assert_eq!((response.conversation_id, response.action), (conversation, SocketActionType::STARTED));
    }

    /// Sends MQCMIT and replies to it.
    fn commit(&mut self, conversation: u32) {
        self.call(conversation, SegmentType::MQCMIT, Call::Empty);
        let (received, call, request) = self.expect_call();
        assert_eq!((received, request), (conversation, Request::Commit));
        self.reply(call, Reply::DONE);
        assert_eq!(self.expect_reply(conversation).0, SegmentType::MQCMIT_REPLY);
    }

    /// Starts a waiting get and leaves it pending.
    fn waiting_get(&mut self, conversation: u32) -> CallId {
        let gmo = Mqgmo { options: GetOptions::WAIT, wait_interval: -1, ..Mqgmo::default() };
        let body = GetBody { md: Mqmd::default(), gmo, buffer_length: 100 };
        self.call(conversation, SegmentType::MQGET, Call::Get(Box::new(body)));
        let (received, call, request) = self.expect_call();
        assert!(received == conversation && matches!(request, Request::Get { .. }), "{request:?}");
        call
    }

    fn advance_time(&mut self, seconds: u64) {
        self.time += Duration::from_secs(seconds);
    }
}

fn async_put(options: PutOptions, length: usize) -> Call {
    let pmo = Mqpmo { options: options | PutOptions::ASYNC_RESPONSE, ..Mqpmo::default() };
    let data = Bytes::from(vec![b'x'; length]);
    Call::Put(Box::new(PutBody { md: Mqmd::default(), pmo, records: Bytes::new(), data }))
}

fn put_ok() -> Reply {
    let (md, pmo) = (Mqmd::default(), Mqpmo::default());
    Reply::Put { cc: CompCode::OK, reason: Reason::NONE, md, pmo }
}

fn stat(kind: u32) -> Call {
    Call::Stat(Box::new(StatBody { stat_type: kind, sts: Mqsts::default() }))
}

#[test]
fn waiting_get_blocks_only_its_conversation() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    let pending_get = socket.waiting_get(1);
    for conversation in [3, 5] {
        socket.start(conversation);
        socket.connect(conversation);
        socket.commit(conversation);
    }
    let second_get = socket.waiting_get(5);
    socket.commit(3);
    socket.reply(second_get, Reply::failed(Reason::NO_MSG_AVAILABLE));
    assert_eq!(socket.expect_reply(5).2, Reason::NO_MSG_AVAILABLE);
    socket.reply(pending_get, Reply::failed(Reason::GET_INHIBITED));
    assert_eq!(socket.expect_reply(1).2, Reason::GET_INHIBITED);
    // A conversation still allows only one call at a time.
    socket.waiting_get(1);
    let error = socket.try_call(1, SegmentType::MQCMIT, Call::Empty).unwrap_err();
    let (segment, state) = (SegmentType::MQCMIT, "while a call is in progress");
    assert_eq!(error, ConnectionError::Peer(PeerError::Unexpected { segment, state }));
}

#[test]
fn split_calls_may_be_interleaved() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    socket.start(3);
    socket.connect(3);
    let parts: Vec<Vec<Vec<u8>>> = [1_u32, 3]
        .map(|conversation| {
            let header = SegmentHeader {
                conversation_id: conversation,
                request_id: 9,
                ..SegmentHeader::new(SegmentKind::Tshm, SegmentType::MQPUT)
            };
            let data = Bytes::from(vec![conversation as u8; 5000]);
            let put = PutBody { data, ..PutBody::default() };
            let body = Body::Call(ApiHeader::default(), Call::Put(Box::new(put)));
            let unsplit = segment_with(header, 0x30, &body);
            let chunks: Vec<&[u8]> = unsplit[36..].chunks(2000).collect();
            let last = chunks.len() - 1;
            let segment = |(index, chunk): (usize, &&[u8])| {
                let flags = [0x10, 0x00, 0x20][usize::from(index > 0) + usize::from(index == last)];
                segment_with(header, flags, &Body::Opaque(Bytes::copy_from_slice(chunk)))
            };
            chunks.iter().enumerate().map(segment).collect()
        })
        .into();
    for index in 0..parts[0].len() {
        for call in &parts {
            socket.send(&call[index]).unwrap();
        }
    }
    for conversation in [1, 3] {
        let (received, call, request) = socket.expect_call();
        let Request::Put { data, .. } = request else { panic!("{request:?}") };
        assert_eq!((received, data), (conversation, Bytes::from(vec![conversation as u8; 5000])));
        socket.reply(call, put_ok());
        let (header, _) = socket.next_segment();
        assert_eq!(
            (header.conversation_id, header.request_id),
            (conversation, 9),
            "the reply echoes the request's ids"
        );
    }
}

#[test]
fn conversations_end_independently() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    socket.start(3);
    socket.connect(3);
    let pending_get = socket.waiting_get(3);
    socket.send_action(3, SocketActionType::END).unwrap();
    assert_eq!(socket.server.poll_event(), Some(Event::ConversationEnded { conversation: 3 }));
    assert!(socket.has_no_output(), "ending a conversation gets no response");
    socket.reply(pending_get, Reply::failed(Reason::NO_MSG_AVAILABLE));
    assert!(socket.has_no_output(), "a late reply is discarded");
    // The conversation id can be reused.
    socket.start(3);
    socket.connect(3);
    assert!(
        socket.server.reply(socket.time, pending_get, Reply::DONE).is_err(),
        "the call belongs to the previous conversation with this id"
    );
}

#[test]
fn socket_closes_after_last_conversation() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    socket.call(1, SegmentType::MQDISC, Call::Empty);
    let (_, call, request) = socket.expect_call();
    assert_eq!(request, Request::Disconnect);
    socket.reply(call, Reply::DONE);
    assert_eq!(socket.expect_reply(1).0, SegmentType::MQDISC_REPLY);
    assert!(socket.server.is_ended());
    socket.send_action_with_flags(0x38, 1, SocketActionType::END).unwrap();
    assert_eq!(socket.server.poll_event(), Some(Event::ConversationEnded { conversation: 1 }));
    assert_eq!(socket.server.poll_event(), Some(Event::Ended));
    assert!(socket.server.is_finished());

    // A client that does not announce the close has some time to start another conversation.
    let mut socket = Socket::connected(ServerChannelConfig::default());
    socket.send_action(1, SocketActionType::END).unwrap();
    assert_eq!(socket.server.poll_event(), Some(Event::ConversationEnded { conversation: 1 }));
    assert_eq!(socket.server.poll_timeout(), Some(socket.time + server_config().handshake_timeout));
    socket.start(3);
    socket.connect(3);
    socket.send_action(3, SocketActionType::END).unwrap();
    while socket.server.poll_event().is_some() {}
    socket.time = socket.server.poll_timeout().unwrap();
    socket.server.handle_timeout(socket.time).unwrap();
    assert_eq!(socket.server.poll_event(), Some(Event::Ended));
}

#[test]
fn invalid_conversation_use_closes_connection() {
    let check = |violate: fn(&mut Socket) -> Result<(), ConnectionError>, expected: PeerError| {
        let mut socket =
            Socket::connected(ServerChannelConfig { conversations: 2, ..ServerChannelConfig::default() });
        let error = violate(&mut socket).unwrap_err();
        assert_eq!(error, ConnectionError::Peer(expected));
        let (status, _) = socket.next_segment();
        assert_eq!((status.kind, status.segment_type), (SegmentKind::Tshc, SegmentType::STATUS));
        assert_eq!(status.control_flags_1.bits(), 0x0A);
        assert!(socket.server.is_finished());
    };
    check(|socket| socket.try_call(3, SegmentType::MQCMIT, Call::Empty), PeerError::Conversation(3));
    check(|socket| socket.send_action(1, SocketActionType::START), PeerError::Conversation(1));
    check(|socket| socket.send_action(3, SocketActionType::END), PeerError::Conversation(3));
    let other = SocketActionType(7);
    check(|socket| socket.send_action(3, SocketActionType(7)), PeerError::SocketAction(other));
    let too_many = |socket: &mut Socket| {
        socket.start(3);
        socket.send_action(5, SocketActionType::START)
    };
    check(too_many, PeerError::Conversation(5));
    let plain = |socket: &mut Socket| {
        let body = Body::Call(ApiHeader::default(), Call::Empty);
        socket.send(&crate::pair::segment(SegmentType::MQCMIT, 0x30, &body))
    };
    check(plain, PeerError::Conversation(0));
    let plain_heartbeat = |socket: &mut Socket| {
        socket.send(&crate::pair::segment(SegmentType::HEARTBEAT, 0x31, &Body::Status(None)))
    };
    check(plain_heartbeat, PeerError::HeaderKind);
    let early = |socket: &mut Socket| {
        socket.start(3);
        socket.try_call(3, SegmentType::MQCMIT, Call::Empty)
    };
    let (segment, state) = (SegmentType::MQCMIT, "before MQCONN");
    check(early, PeerError::Unexpected { segment, state });
}

#[test]
fn heartbeats_apply_to_whole_socket() {
    let mut socket =
        Socket::connected(ServerChannelConfig { heartbeat_s: 20, ..ServerChannelConfig::default() });
    let header = SegmentHeader::new(SegmentKind::Tshc, SegmentType::HEARTBEAT);
    socket.send(&segment_with(header, 0x31, &Body::Status(None))).unwrap();
    let (response, _) = socket.next_segment();
    assert_eq!((response.kind, response.segment_type), (SegmentKind::Tshc, SegmentType::HEARTBEAT));
    assert_eq!(response.control_flags_1.bits(), 0x30);
    // A socket without conversations also gets heartbeat responses.
    let mut empty_socket =
        Socket::connected(ServerChannelConfig { heartbeat_s: 20, ..ServerChannelConfig::default() });
    empty_socket.send_action(1, SocketActionType::END).unwrap();
    empty_socket.send(&segment_with(header, 0x31, &Body::Status(None))).unwrap();
    assert_eq!(empty_socket.next_segment().0.segment_type, SegmentType::HEARTBEAT);
    // The client's heartbeat is due after 20 seconds of silence, and the server's 5 seconds later.
    assert_eq!(socket.server.poll_timeout(), Some(socket.time + Duration::from_secs(25)));
    socket.advance_time(25);
    socket.server.handle_timeout(socket.time).unwrap();
    let (received, _) = socket.next_segment();
    assert_eq!((received.kind, received.control_flags_1.bits()), (SegmentKind::Tshc, 0x01));
    // A response resets the timer.
    socket.advance_time(1);
    socket.send(&segment_with(header, 0x30, &Body::Status(None))).unwrap();
    assert!(socket.has_no_output(), "a heartbeat response gets no response");
    assert_eq!(socket.server.poll_timeout(), Some(socket.time + Duration::from_secs(25)));
    // Without a response, the connection times out.
    socket.advance_time(25);
    socket.server.handle_timeout(socket.time).unwrap();
    assert_eq!(socket.server.poll_timeout(), Some(socket.time + Duration::from_secs(20)));
    socket.advance_time(20);
    assert!(matches!(socket.server.handle_timeout(socket.time), Err(ConnectionError::Silent(_))));
}

#[test]
fn zero_interval_disables_heartbeats() {
    let socket = Socket::connected(ServerChannelConfig { heartbeat_s: 0, ..ServerChannelConfig::default() });
    assert_eq!(socket.server.poll_timeout(), None);
}

#[test]
fn disconnect_interval_ends_idle_conversations() {
    let terms = ServerChannelConfig { heartbeat_s: 0, idle_s: 10, ..ServerChannelConfig::default() };
    let mut socket = Socket::connected(terms);
    socket.start(3);
    socket.connect(3);
    // A conversation with a waiting get is not idle.
    let pending_get = socket.waiting_get(3);
    socket.advance_time(10);
    socket.server.handle_timeout(socket.time).unwrap();
    assert_eq!(socket.server.poll_event(), Some(Event::ConversationEnded { conversation: 1 }));
    socket.call(1, SegmentType::MQCMIT, Call::Empty);
    assert_eq!(socket.expect_reply(1).2, Reason::CONNECTION_BROKEN);
    assert_eq!(socket.server.poll_timeout(), None);
    socket.reply(pending_get, Reply::failed(Reason::NO_MSG_AVAILABLE));
    assert_eq!(socket.server.poll_timeout(), Some(socket.time + Duration::from_secs(10)));
    socket.advance_time(10);
    assert_eq!(socket.server.handle_timeout(socket.time), Err(ConnectionError::Idle));
    assert!(
        socket.expect_reply(3).0 == SegmentType::MQGET_REPLY && socket.has_no_output(),
        "the socket closes without a STATUS"
    );
}

#[test]
fn conversation_user_defaults_to_socket_user() {
    let mut socket = Socket::negotiated(ServerChannelConfig::default());
    let uid = UserIdData { user_id: mq_wire::Chars::truncated("APP"), ..UserIdData::default() };
    socket.send_segment(1, SegmentType::USERID, &Body::UserId(Box::new(uid))).unwrap();
    let user = |socket: &mut Socket, conversation| {
        socket.call(conversation, SegmentType::MQCONN, Call::Connect(Box::default()));
        let (_, call, request) = socket.expect_call();
        let Request::Connect(connect) = request else { panic!("{request:?}") };
        socket.reply(call, connect_reply());
        socket.expect_reply(conversation);
        connect.user
    };
    assert_eq!(user(&mut socket, 1), "APP");
    socket.start(3);
    assert_eq!(user(&mut socket, 3), "APP");
    socket.start(5);
    let caut = ConnAuth::new(Bytes::from_static(b"other"), Bytes::from_static(b"secret"), 14);
    socket.send_segment(5, SegmentType::CONAUTH_INFO, &Body::ConnAuth(caut)).unwrap();
    let (acknowledgement, body) = socket.next_segment();
    assert_eq!(
        (acknowledgement.kind, acknowledgement.conversation_id, body),
        (SegmentKind::Tshm, 5, Body::Status(None))
    );
    assert_eq!(user(&mut socket, 5), "other");
    socket.start(7);
    assert_eq!(user(&mut socket, 7), "APP");
}

#[test]
fn xa_calls_get_error_replies() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    for code in 0xA1..=0xAA_u8 {
        let fields: [u8; 20] = [0, 0, 0, 48, 0, 0, 0, 0, 0, 0, 0, 4, 7, 0, 0, 0, 3, b'Q', b'M', b'1'];
        let body = Body::Opaque(Bytes::copy_from_slice(&fields));
        socket.send_segment(1, SegmentType(code), &body).unwrap();
        let (header, Body::Opaque(response)) = socket.next_segment() else { panic!() };
        assert_eq!(header.segment_type, SegmentType(code + 0x10));
        let value = i32::from_le_bytes(response[4..8].try_into().unwrap());
        assert_eq!(value, if code == 0xA3 { -3 } else { -6 }, "{code:x}");
        assert_eq!(response[8..16], fields[8..16], "flags and resource manager");
        assert_eq!(response.len(), if code == 0xA9 { 20 } else { 16 });
        assert_eq!(response[..4], (28 + response.len() as u32).to_be_bytes());
    }
    socket.commit(1);
}

#[test]
fn unsupported_calls_get_error_replies() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    for segment_type in [SegmentType::MQSUB, SegmentType::MQSUBRQ] {
        socket.call(1, segment_type, Call::Opaque(Bytes::from_static(&[0; 400])));
        let (reply_type, cc, reason, _) = socket.expect_reply(1);
        assert_eq!(Some(reply_type), segment_type.reply());
        assert_eq!((cc, reason), (CompCode::FAILED, Reason::FUNCTION_NOT_SUPPORTED));
    }
    for verb in [SpiVerb::PUT, SpiVerb::GET, SpiVerb::SUBSCRIBE, SpiVerb::NOTIFY, SpiVerb(99)] {
        let header = SpiHeader { verb, version: 1, max_reply_size: 0 };
        let call = SpiCall::Opaque(Bytes::new());
        socket.call(1, SegmentType::SPI, Call::Spi(Box::new(SpiBody { header, call })));
        assert_eq!(socket.expect_reply(1).2, Reason::FUNCTION_NOT_SUPPORTED, "{verb}");
    }
    socket.commit(1);
}

#[test]
fn padding_is_excluded_from_message_data() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    let header =
        SegmentHeader { conversation_id: 1, ..SegmentHeader::new(SegmentKind::Tshm, SegmentType::MQPUT) };
    let put = PutBody { data: Bytes::from_static(b"abc"), ..PutBody::default() };
    let mut segment = segment_with(header, 0x30, &Body::Call(ApiHeader::default(), Call::Put(Box::new(put))));
    segment.push(0x5A);
    let length = (segment.len() as u32).to_be_bytes();
    segment[4..8].copy_from_slice(&length);
    socket.send(&segment).unwrap();
    let (_, _, Request::Put { data, .. }) = socket.expect_call() else { panic!() };
    assert_eq!(&data[..], b"abc");
}

#[test]
fn shutdown_fails_waiting_gets() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    socket.waiting_get(1);
    socket.start(3);
    socket.connect(3);
    socket.call(3, SegmentType::MQCMIT, Call::Empty);
    socket.server.terminate();
    assert_eq!(socket.expect_reply(1).2, Reason::Q_MGR_STOPPING);
    // The commit's outcome is unknown, so it gets no reply and the client sees a broken connection.
    let (status, body) = socket.next_segment();
    assert_eq!((status.kind, status.segment_type), (SegmentKind::Tshc, SegmentType::STATUS));
    assert!(matches!(body, Body::Status(Some(_))));
    assert!(socket.server.is_finished());
}

#[test]
fn lost_socket_ends_all_conversations() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    socket.start(3);
    socket.connect(3);
    assert!(matches!(socket.server.handle_end_of_stream(), Err(ConnectionError::Closed(_))));
    assert!(socket.server.is_finished());
}
