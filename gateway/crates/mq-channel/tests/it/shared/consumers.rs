//! Tests of REQUEST_MSGS races and protocol violations that a real client triggers rarely or never.

use mq_channel::{CallDetails, ServerEvent};
use mq_wire::{Persistence, encode_segment};

use super::*;

const WAIT: u32 = 0x1;
const SYNCPOINT: u32 = 0x2;
const GET: u32 = 0x8;
const LISTENER: u32 = 0x1;

/// A segment that the server sent to a consumer.
#[derive(Debug, PartialEq)]
enum ConsumerOutput {
    /// An ASYNC_MESSAGE, with its handle and reason code.
    Message(u32, u32),
    /// A NOTIFICATION, with its code.
    Notification(u32),
}
const CHECK_MSG: ConsumerOutput = ConsumerOutput::Notification(11);

impl Socket {
    /// Creates a JMS socket with conversations 1 and 3. Conversation 1 has handles 1 and 2 open.
    fn for_jms() -> Self {
        let mut socket = Self::connected(ServerChannelConfig::default());
        socket.server = socket.server.with_jms();
        socket.start(3);
        socket.connect(3);
        for handle in [1, 2] {
            socket.call(1, SegmentType::MQOPEN, Call::Open(Box::default()));
            let (_, call, _) = socket.expect_call();
            let (od, defaults) = (Box::default(), OpenDefaults::default());
            socket.reply(call, Reply::Open { cc: CompCode::OK, reason: Reason::NONE, handle, od, defaults });
            socket.expect_reply(1);
        }
        socket
    }

    fn send_u32s(&mut self, conversation: u32, segment_type: SegmentType, confirm: bool, words: &[u32]) {
        let mut header = SegmentHeader::new(SegmentKind::Tshm, segment_type);
        header.conversation_id = conversation;
        header.control_flags_1.set(mq_wire::ControlFlags1::CONFIRM_REQUEST, confirm);
        let (body, mut out): (Vec<u8>, _) =
            (words.iter().flat_map(|word| word.to_le_bytes()).collect(), Default::default());
        encode_segment(&header, &body, &mut out);
        self.send(&out).unwrap();
    }

    /// Requests one message. `seen` is the global index of the last message that the client has seen.
    fn request_message(
        &mut self,
        conversation: u32,
        handle: u32,
        options: u32,
        flags: u32,
        seen: u32,
        confirm: bool,
    ) {
        let words = [1, handle, 0, 1, 4096, options, 1000, 0, flags, seen];
        self.send_u32s(conversation, SegmentType::REQUEST_MSGS, confirm, &words);
    }

    fn set_state(&mut self, state: u32, confirm: bool) {
        self.send_u32s(1, SegmentType::NOTIFICATION, confirm, &[1, u32::MAX, 3, state]);
    }

    /// Returns the gets that the server has issued, and discards all other events.
    fn take_gets(&mut self) -> Vec<(CallId, i32, CallDetails)> {
        let get = |event| match event {
            ServerEvent::Call { call, request: Request::Get { handle, .. }, details, .. } => {
                Some((call, handle, details))
            }
            _ => None,
        };
        std::iter::from_fn(|| self.server.poll_server_event()).filter_map(get).collect()
    }

    fn deliver(&mut self, call: CallId) {
        let (md, gmo) = (Mqmd { persistence: Persistence::PERSISTENT, ..Mqmd::default() }, Mqgmo::default());
        let data = Bytes::from_static(b"hello");
        self.reply(
            call,
            Reply::Get { cc: CompCode::OK, reason: Reason::NONE, md, gmo, total_length: 5, data },
        );
    }

    fn consumer_output(&mut self) -> Vec<ConsumerOutput> {
        let read = |bytes: Bytes| {
            let word = |index: usize| u32::from_le_bytes(bytes[36 + 4 * index..][..4].try_into().unwrap());
            assert_eq!(bytes.len() % 4, 0);
            match SegmentType(bytes[17]) {
                SegmentType::ASYNC_MESSAGE => ConsumerOutput::Message(word(1), word(6)),
                _ => ConsumerOutput::Notification(word(2)),
            }
        };
        std::iter::from_fn(|| self.server.poll_output()).map(read).collect()
    }
}

#[test]
fn repeated_request_delivers_only_one_message() {
    for is_sent_before in [true, false] {
        let mut socket = Socket::for_jms();
        socket.request_message(1, 1, WAIT, GET, 0, false);
        let call = socket.take_gets()[0].0;
        if is_sent_before {
            socket.deliver(call);
        }
        socket.request_message(1, 1, WAIT, GET, 0, true);
        if !is_sent_before {
            socket.deliver(call);
        }
        assert_eq!(
            (socket.consumer_output(), socket.take_gets()),
            (vec![ConsumerOutput::Message(1, 0), CHECK_MSG], vec![])
        );
    }
}

#[test]
fn busy_listener_blocks_other_listeners() {
    let mut socket = Socket::for_jms();
    socket.set_state(2, false);
    for handle in [1, 2] {
        socket.request_message(1, handle, SYNCPOINT, LISTENER, 0, false);
    }
    let round = socket.take_gets();
    socket.reply(round[1].0, Reply::failed(Reason::XWAIT_CANCELED));
    socket.deliver(round[0].0);
    assert_eq!((socket.consumer_output(), socket.take_gets()), (vec![ConsumerOutput::Message(1, 0)], vec![]));
    socket.request_message(1, 1, SYNCPOINT, LISTENER, 1, false);
    let next: Vec<_> =
        socket.take_gets().into_iter().map(|(_, handle, details)| (handle, details.listener_round)).collect();
    assert_eq!(next, [(2, Some(1)), (1, Some(1))], "the other listener comes first");
}

#[test]
fn stop_is_confirmed_after_in_flight_message() {
    let mut socket = Socket::for_jms();
    socket.set_state(2, false);
    socket.request_message(1, 1, SYNCPOINT, LISTENER, 0, false);
    let call = socket.take_gets()[0].0;
    socket.set_state(0, true);
    assert!(
        matches!(socket.server.poll_server_event(), Some(ServerEvent::CancelGet { call: found }) if found == call)
    );
    assert_eq!(socket.consumer_output(), []);
    socket.deliver(call);
    assert_eq!(socket.consumer_output(), [ConsumerOutput::Message(1, 0), ConsumerOutput::Notification(4)]);
}

#[test]
fn pending_request_survives_stop_and_start() {
    let mut socket = Socket::for_jms();
    socket.set_state(2, false);
    socket.request_message(1, 1, SYNCPOINT, LISTENER, 0, false);
    let call = socket.take_gets()[0].0;
    socket.set_state(0, true);
    assert!(matches!(socket.server.poll_server_event(), Some(ServerEvent::CancelGet { .. })));
    socket.reply(call, Reply::failed(Reason::XWAIT_CANCELED));
    assert_eq!(
        (socket.consumer_output(), socket.take_gets()),
        (vec![ConsumerOutput::Notification(4)], vec![])
    );
    socket.set_state(2, false);
    let call = socket.take_gets()[0].0;
    socket.deliver(call);
    assert_eq!(socket.consumer_output(), [ConsumerOutput::Message(1, 0)]);
}

#[test]
fn rejects_handle_of_another_conversation() {
    let mut socket = Socket::for_jms();
    socket.request_message(3, 1, WAIT, GET, 0, true);
    assert_eq!(
        (socket.consumer_output(), socket.take_gets()),
        (vec![ConsumerOutput::Message(1, 2019), CHECK_MSG], vec![])
    );
}

#[test]
fn violation_ends_only_its_conversation() {
    for segment_type in [SegmentType::REQUEST_MSGS, SegmentType::NOTIFICATION, SegmentType::PING] {
        let mut socket = Socket::for_jms();
        socket.send_u32s(1, segment_type, false, &[1]);
        let event = socket.server.poll_server_event();
        assert!(matches!(event, Some(ServerEvent::ConversationFailed { conversation: 1, .. })), "{event:?}");
        socket.request_message(1, 1, WAIT, GET, 0, true);
        assert_eq!(socket.consumer_output(), [ConsumerOutput::Message(1, 2009), CHECK_MSG]);
        socket.commit(3);
    }
}

#[test]
fn selector_is_passed_intact_or_rejected() {
    let mut socket = Socket::for_jms();
    let mut open = |offset, text: &[u8]| {
        let selection_string =
            mq_wire::Mqcharv { offset, length: text.len() as u32, ccsid: 1208, ..Default::default() };
        let od = Mqod { version: 4, selection_string, ..Mqod::default() };
        let records = if offset == 400 { Bytes::copy_from_slice(text) } else { Bytes::new() };
        socket.call(
            3,
            SegmentType::MQOPEN,
            Call::Open(Box::new(OpenBody { od, records, ..OpenBody::default() })),
        );
        let Some(ServerEvent::Call { call, details, .. }) = socket.server.poll_server_event() else {
            return Err(socket.expect_reply(3).2);
        };
        socket.reply(call, Reply::failed(Reason::SELECTOR_SYNTAX_ERROR));
        socket.expect_reply(3);
        Ok(details.selector.unwrap())
    };
    assert_eq!(open(400, b"n >= 100"), Ok("n >= 100".to_owned()));
    assert_eq!(open(400, b"s = '\xFF\xFF'"), Err(Reason::SELECTION_STRING_ERROR));
    assert_eq!(open(u32::MAX, b"n >= 100"), Err(Reason::SELECTION_STRING_ERROR));
}

#[test]
fn listener_retries_after_get_inhibited() {
    let mut socket = Socket::for_jms();
    socket.set_state(2, false);
    socket.request_message(1, 1, SYNCPOINT, LISTENER, 0, false);
    let call = socket.take_gets()[0].0;
    socket.reply(call, Reply::failed(Reason::GET_INHIBITED));
    assert_eq!((socket.consumer_output(), socket.take_gets()), (vec![], vec![]));
    socket.server.handle_timeout(socket.server.poll_timeout().unwrap()).unwrap();
    let call = socket.take_gets()[0].0;
    socket.deliver(call);
    assert_eq!(socket.consumer_output(), [ConsumerOutput::Message(1, 0)]);
}
