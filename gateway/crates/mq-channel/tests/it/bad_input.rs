//! Arbitrary input is rejected or ignored, and never causes a panic or a large allocation.

use std::sync::Arc;
use std::time::Instant;

use mq_channel::{
    ClientConnection, ClientEvent, ConnectionError, Event, PeerError, Reply, Request, ServerChannelConfig,
    ServerConnection,
};
use mq_wire::{
    ApiHeader, Body, Call, CompCode, Mqgmo, Mqmd, Mqpmo, OpenOptions, Reason, SegmentType, StatusCode,
};
use proptest::prelude::*;

use crate::pair::{Pair, client_config, connect_reply, segment, server_config};

/// Returns a server in each state, with the state's name.
fn servers_in_every_state() -> Vec<(&'static str, Pair)> {
    let deciding = {
        let mut pair = Pair::new();
        pair.drive();
        pair.server.poll_event();
        pair
    };
    let identifying = {
        let mut pair = Pair::new();
        let send_initial_data = |pair: &mut Pair| {
            let bytes = pair.client.poll_output().unwrap();
            pair.server.handle_bytes(pair.time, &bytes).unwrap();
        };
        send_initial_data(&mut pair);
        pair.server.poll_event();
        pair.server.channel_accepted(ServerChannelConfig::default()).unwrap();
        let response = pair.server.poll_output().unwrap();
        pair.client.handle_bytes(pair.time, &response).unwrap();
        send_initial_data(&mut pair);
        pair
    };
    let calling = {
        let mut pair = Pair::connected();
        pair.client.call(pair.time, Request::Commit).unwrap();
        pair.drive();
        pair
    };
    let disconnected = {
        let mut pair = Pair::connected();
        pair.client.call(pair.time, Request::Disconnect).unwrap();
        pair.drive();
        let (call, _) = pair.expect_call();
        pair.reply(call, Reply::DONE);
        pair
    };
    vec![
        ("start", Pair::new()),
        ("deciding", deciding),
        ("identifying", identifying),
        ("connected", Pair::connected()),
        ("calling", calling),
        ("disconnected", disconnected),
    ]
}

#[test]
fn unexpected_segment_closes_connection() {
    let allowed = |state: &str, segment_type: SegmentType| match state {
        "start" => segment_type == SegmentType::INITIAL_DATA,
        "identifying" => {
            [SegmentType::USERID, SegmentType::CONAUTH_INFO, SegmentType::MQCONN].contains(&segment_type)
        }
        "connected" => {
            segment_type == SegmentType::HEARTBEAT
                || (segment_type.is_call() && !segment_type.is_reply() && segment_type != SegmentType::MQCONN)
                || (0xA1..=0xAA).contains(&segment_type.0)
        }
        "calling" => segment_type == SegmentType::HEARTBEAT,
        "disconnected" => segment_type == SegmentType::STATUS,
        _ => false,
    };
    for code in 0..=255 {
        let segment_type = SegmentType(code);
        let body = if segment_type.is_call() {
            Body::Call(ApiHeader::default(), Call::Empty)
        } else {
            Body::Status(None)
        };
        for (state, mut pair) in servers_in_every_state() {
            if allowed(state, segment_type) {
                continue;
            }
            let error = pair
                .server
                .handle_bytes(pair.time, &segment(segment_type, 0x30, &body))
                .expect_err(&format!("{segment_type} in {state}"));
            while pair.server.poll_event().is_some() {}
            while pair.server.poll_output().is_some() {}
            assert!(pair.server.is_finished(), "{segment_type} in {state}: {error}");
            assert_eq!(pair.server.poll_timeout(), None);
            assert_eq!(
                pair.server.handle_bytes(pair.time, b"more"),
                Ok(()),
                "input after the close is ignored"
            );
        }
    }
}

#[test]
fn unknown_segment_type_closes_with_status() {
    let mut pair = Pair::connected();
    let bytes = segment(SegmentType(0x70), 0x30, &Body::Status(None));
    let error = pair.server.handle_bytes(pair.time, &bytes).unwrap_err();
    assert_eq!(error, ConnectionError::Peer(PeerError::Unknown(SegmentType(0x70))));
    let client_error = pair.try_drive().unwrap_err();
    assert_eq!(client_error, ConnectionError::Refused(StatusCode::PROTOCOL_SEGMENT_TYPE));
    assert_eq!(pair.to_client.last().unwrap().0.control_flags_1.bits(), 0x0A);
}

#[test]
fn unsupported_calls_fail_with_reason_2298() {
    for segment_type in [SegmentType::MQSUB, SegmentType::MQSUBRQ] {
        let mut pair = Pair::connected();
        let call = Body::Call(ApiHeader::default(), Call::Empty);
        pair.server.handle_bytes(pair.time, &segment(segment_type, 0x30, &call)).unwrap();
        assert_eq!(pair.server.poll_event(), None);
        let bytes = pair.server.poll_output().unwrap();
        assert_eq!(Some(SegmentType(bytes[9])), segment_type.reply());
        assert_eq!(bytes[32..40], [2, 0, 0, 0, 0xFA, 8, 0, 0], "CompCode 2, Reason 2298");
    }
}

#[test]
fn rejects_out_of_order_call_segments() {
    let call =
        |segment_type, flags| segment(segment_type, flags, &Body::Call(ApiHeader::default(), Call::Empty));
    let check = |sequence: &[(SegmentType, u8)]| {
        let mut pair = Pair::connected();
        let (last, before) = sequence.split_last().unwrap();
        for (segment_type, flags) in before {
            pair.server.handle_bytes(pair.time, &call(*segment_type, *flags)).unwrap();
        }
        let error = pair.server.handle_bytes(pair.time, &call(last.0, last.1)).unwrap_err();
        assert!(matches!(error, ConnectionError::Peer(PeerError::Continuation(_))), "{sequence:?}: {error}");
    };
    let (put, get) = (SegmentType::MQPUT, SegmentType::MQGET);
    check(&[(put, 0x20)]);
    check(&[(put, 0x00)]);
    check(&[(put, 0x10), (put, 0x30)]);
    check(&[(put, 0x10), (put, 0x10)]);
    check(&[(put, 0x10), (get, 0x20)]);
}

#[test]
fn rejects_unnegotiated_sharing_and_compression() {
    let mut pair = Pair::connected();
    let mut bytes = segment(SegmentType::MQCMIT, 0x30, &Body::Call(ApiHeader::default(), Call::Empty));
    bytes[11] = 0x02;
    let error = pair.server.handle_bytes(pair.time, &bytes).unwrap_err();
    assert_eq!(error, ConnectionError::Peer(PeerError::Compressed(SegmentType::MQCMIT)));
    let mut pair = Pair::connected();
    bytes[3] = b'C';
    let error = pair.server.handle_bytes(pair.time, &bytes).unwrap_err();
    assert_eq!(error, ConnectionError::Peer(PeerError::HeaderKind));
}

#[test]
fn rejects_oversized_segment_from_header_alone() {
    let mut pair = Pair::connected();
    let mut bytes = segment(SegmentType::MQCMIT, 0x30, &Body::Call(ApiHeader::default(), Call::Empty));
    bytes[4..8].copy_from_slice(&1_000_000_u32.to_be_bytes());
    assert!(pair.server.handle_bytes(pair.time, &bytes[..8]).is_err());
}

#[test]
fn truncated_call_reports_missing_structure() {
    let mut pair = Pair::connected();
    let request = Request::Get { handle: 1, md: Mqmd::default(), gmo: Mqgmo::default(), buffer_length: 10 };
    pair.client.call(pair.time, request).unwrap();
    let complete = pair.client.poll_output().unwrap();
    let (md, gmo) = (28 + 16, 28 + 16 + 324);
    for length in 28..complete.len() {
        let mut prefix = complete[..length].to_vec();
        prefix[4..8].copy_from_slice(&(length as u32).to_be_bytes());
        let mut pair = Pair::connected();
        let outcome = pair.server.handle_bytes(pair.time, &prefix);
        if length < md {
            // A segment without a complete API header is not a call.
            let error = outcome.unwrap_err();
            assert!(matches!(error, ConnectionError::Peer(PeerError::Decode { .. })), "{length}: {error}");
            continue;
        }
        let reason = match length {
            _ if length < gmo => Reason::MD_ERROR,
            _ if length < gmo + 72 => Reason::GMO_ERROR,
            _ => Reason::BUFFER_LENGTH_ERROR,
        };
        outcome.unwrap();
        let response = pair.server.poll_output().unwrap();
        assert_eq!(response[36..40], reason.0.to_le_bytes(), "{length}");
        assert_eq!(pair.server.poll_event(), None);
    }
}

#[test]
fn invalid_structure_fails_with_specific_reason() {
    let check = |offset: usize, reason: Reason| {
        let mut pair = Pair::connected();
        let (md, gmo) = (Mqmd::default(), Mqgmo::default());
        pair.client.call(pair.time, Request::Get { handle: 1, md, gmo, buffer_length: 10 }).unwrap();
        let mut bytes = pair.client.poll_output().unwrap().to_vec();
        bytes[offset] = 9;
        pair.server.handle_bytes(pair.time, &bytes).unwrap();
        pair.drive();
        match pair.client.poll_event() {
            Some(ClientEvent::Reply { reply, .. }) => assert_eq!(reply, Reply::failed(reason)),
            other => panic!("{other:?}"),
        }
    };
    // Corrupt the identifier and version of MQMD and MQGMO.
    check(44, Reason::MD_ERROR);
    check(48, Reason::MD_ERROR);
    check(44 + 324, Reason::GMO_ERROR);
    check(48 + 324, Reason::GMO_ERROR);
}

/// Feeds bytes to the server and responds to all its events, so that input reaches every state.
fn feed(server: &mut ServerConnection, now: Instant, bytes: &[u8]) -> Result<(), ConnectionError> {
    let result = server.handle_bytes(now, bytes);
    while let Some(event) = server.poll_event() {
        match event {
            Event::Security(_) => panic!("the channel has no exits"),
            Event::ChannelRequested(_) => server.channel_accepted(ServerChannelConfig::default()),
            Event::Call { call, request: Request::Connect(_), .. } => {
                server.reply(now, call, connect_reply())
            }
            Event::Call { call, .. } => server.reply(now, call, Reply::failed(Reason::HOBJ_ERROR)),
            Event::ConversationEnded { .. } | Event::Ended => Ok(()),
        }?;
    }
    while server.poll_output().is_some() {}
    result
}

/// Returns the segments that the client sends in a complete conversation.
fn client_segments() -> Vec<Vec<u8>> {
    let mut pair = Pair::new();
    let mut sent = Vec::new();
    let requests = [
        Request::Open { od: Box::default(), options: OpenOptions::INQUIRE },
        Request::Put { handle: 1, md: Mqmd::default(), pmo: Mqpmo::default(), data: vec![1; 40_000].into() },
        Request::Inquire { handle: 1, selectors: vec![], int_count: 1, char_length: 1 },
        Request::Disconnect,
    ];
    let mut requests = requests.into_iter();
    loop {
        while let Some(bytes) = pair.client.poll_output() {
            feed_pair(&mut pair, &bytes);
            sent.push(bytes.to_vec());
        }
        pair.client.poll_event();
        match requests.next() {
            Some(request) => pair.client.call(pair.time, request).unwrap(),
            None => return sent,
        };
    }
}

fn feed_pair(pair: &mut Pair, bytes: &[u8]) {
    pair.server.handle_bytes(pair.time, bytes).unwrap();
    while let Some(event) = pair.server.poll_event() {
        match event {
            Event::Security(_) => panic!("the channel has no exits"),
            Event::ChannelRequested(_) => {
                pair.server.channel_accepted(ServerChannelConfig::default()).unwrap();
            }
            Event::Call { call, request: Request::Connect(_), .. } => pair.reply(call, connect_reply()),
            Event::Call { call, request: Request::Disconnect, .. } => pair.reply(call, Reply::DONE),
            Event::Call { call, .. } => pair.reply(call, Reply::failed(Reason::HOBJ_ERROR)),
            Event::ConversationEnded { .. } | Event::Ended => {}
        }
    }
    while let Some(bytes) = pair.server.poll_output() {
        pair.client.handle_bytes(pair.time, &bytes).unwrap();
    }
}

proptest! {
    #[test]
    fn server_survives_random_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let now = Instant::now();
        let mut server = ServerConnection::new(Arc::new(server_config()), now);
        let _ = feed(&mut server, now, &bytes);
    }

    #[test]
    fn client_survives_random_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let now = Instant::now();
        let mut client = ClientConnection::new(Arc::new(client_config()), now);
        let _ = client.handle_bytes(now, &bytes);
    }

    /// Corrupts one to four bytes of a valid conversation, and delivers it in chunks of arbitrary size.
    #[test]
    fn server_survives_corrupted_conversation(
        changes in proptest::collection::vec((any::<proptest::sample::Index>(), any::<u8>()), 1..5),
        piece in 1_usize..5000,
    ) {
        let mut segments = client_segments();
        // Target the structures, not the message data that makes up most of the bytes.
        let offsets: Vec<(usize, usize)> = segments
            .iter()
            .enumerate()
            .flat_map(|(index, bytes)| (0..bytes.len().min(600)).map(move |offset| (index, offset)))
            .collect();
        for (index, value) in changes {
            let (segment, offset) = *index.get(&offsets);
            segments[segment][offset] = value;
        }
        let now = Instant::now();
        let mut server = ServerConnection::new(Arc::new(server_config()), now);
        for part in segments.iter().flat_map(|segment| segment.chunks(piece)) {
            if feed(&mut server, now, part).is_err() {
                break;
            }
        }
    }

    /// Corrupts one to four bytes of a queue manager's reply.
    #[test]
    fn client_survives_corrupted_reply(
        changes in proptest::collection::vec((any::<proptest::sample::Index>(), any::<u8>()), 1..5),
    ) {
        let mut pair = Pair::connected();
        let request = Request::Get {
            handle: 1,
            md: Mqmd::default(),
            gmo: Mqgmo::default(),
            buffer_length: 100,
        };
        pair.client.call(pair.time, request).unwrap();
        pair.drive();
        let (call, _) = pair.expect_call();
        pair.reply(call, Reply::Get {
            cc: CompCode::OK,
            reason: Reason::NONE,
            md: Mqmd::default(),
            gmo: Mqgmo::default(),
            total_length: 5,
            data: bytes::Bytes::from_static(b"hello"),
        });
        let mut bytes = pair.server.poll_output().unwrap().to_vec();
        for (index, value) in changes {
            let offset = index.index(bytes.len());
            bytes[offset] = value;
        }
        let _ = pair.client.handle_bytes(pair.time, &bytes);
    }
}

#[test]
fn truncated_conversation_is_broken_connection() {
    let segments = client_segments();
    let now = Instant::now();
    // Exclude the final STATUS, because the conversation ends normally once MQDISC is complete.
    let end = segments.iter().map(Vec::len).sum::<usize>() - 28;
    for prefix in (0..2500).chain(end - 500..end) {
        let mut server = ServerConnection::new(Arc::new(server_config()), now);
        let mut remaining = prefix;
        for segment in &segments {
            let count = remaining.min(segment.len());
            feed(&mut server, now, &segment[..count]).unwrap();
            remaining -= count;
        }
        assert!(
            matches!(server.handle_end_of_stream(), Err(ConnectionError::Closed(_))),
            "truncated at {prefix}"
        );
    }
}
