//! Tests of calls and replies that are longer than a segment.

use bytes::Bytes;
use mq_channel::{ClientEvent, ConnectionError, PeerError, Reply, Request, ServerChannelConfig, UsageError};
use mq_wire::{CompCode, ControlFlags1, Mqgmo, Mqmd, Mqpmo, Reason, SegmentType};

use crate::pair::{Pair, SegmentInfo, client_config, server_config};

fn data(length: usize) -> Bytes {
    (0..length).map(|i| (i % 251) as u8).collect()
}

fn put(data: Bytes) -> Request {
    Request::Put { handle: 2, md: Mqmd::default(), pmo: Mqpmo::default(), data }
}

fn put_reply() -> Reply {
    Reply::Put { cc: CompCode::OK, reason: Reason::NONE, md: Mqmd::default(), pmo: Mqpmo::default() }
}

/// Asserts that FIRST and LAST mark the first and last segments, and that every segment except the last has
/// exactly the negotiated size.
fn assert_split(seen: &[SegmentInfo], segment_type: SegmentType, segment_bytes: usize) {
    let call: Vec<_> = seen.iter().filter(|(header, _)| header.segment_type == segment_type).collect();
    for (index, (header, length)) in call.iter().enumerate() {
        let (is_first, is_last) = (index == 0, index == call.len() - 1);
        let mut flags = ControlFlags1::empty();
        flags.set(ControlFlags1::FIRST, is_first);
        flags.set(ControlFlags1::LAST, is_last);
        assert_eq!(header.control_flags_1, flags, "segment {index}");
        assert!(if is_last { *length <= segment_bytes } else { *length == segment_bytes }, "segment {index}");
    }
}

#[test]
fn splits_messages_at_segment_boundaries() {
    // The structures before the data take 16 + 324 + 128 + 4 bytes in a put, and 16 + 324 + 72 + 4 in a get
    // reply.
    for segment_bytes in [2048_u32, 4096, 32_748] {
        let body_size = segment_bytes as usize - 28;
        for length in [
            0,
            1,
            body_size - 473,
            body_size - 472,
            body_size - 471,
            body_size - 416,
            2 * body_size - 472,
            2 * body_size - 471,
            100_000,
        ] {
            let mut server = server_config();
            server.max_transmission = segment_bytes;
            let mut pair =
                Pair::with_configs(server, client_config()).connect(ServerChannelConfig::default());
            let (seen, reply) = pair.round_trip(put(data(length)), put_reply());
            assert_eq!((seen, reply), (put(data(length)), put_reply()), "{length} in {segment_bytes}");
            assert_split(&pair.to_server, SegmentType::MQPUT, segment_bytes as usize);
            get_round_trip(&mut pair, length);
            assert_split(&pair.to_client, SegmentType::MQGET_REPLY, segment_bytes as usize);
        }
    }
}

#[test]
fn large_message_survives_any_read_size() {
    for chunk_size in [0, 1000, 65_536] {
        let mut pair = Pair { chunk_size, ..Pair::new() }.connect(ServerChannelConfig::default());
        let length = 4 * 1024 * 1024;
        let (seen, _) = pair.round_trip(put(data(length)), put_reply());
        assert_eq!(seen, put(data(length)));
        get_round_trip(&mut pair, length);
    }
}

fn get_round_trip(pair: &mut Pair, length: usize) {
    let (md, gmo) = (Mqmd::default(), Mqgmo::default());
    let request =
        Request::Get { handle: 2, md: md.clone(), gmo: gmo.clone(), buffer_length: 4 * 1024 * 1024 };
    let (cc, reason) = (CompCode::OK, Reason::NONE);
    let reply = Reply::Get { cc, reason, md, gmo, total_length: length as u32, data: data(length) };
    assert_eq!(pair.round_trip(request.clone(), reply.clone()), (request, reply));
}

#[test]
fn client_rejects_oversized_message() {
    let terms =
        ServerChannelConfig { max_msg_length: 1000, heartbeat_s: 0, ..ServerChannelConfig::default() };
    let mut pair = Pair::new().connect(terms);
    let error = pair.client.call(pair.time, put(data(1001))).unwrap_err();
    assert_eq!(error, UsageError::MessageLength { length: 1001, max: 1000 });
    pair.round_trip(put(data(1000)), put_reply());
}

#[test]
fn partial_put_reports_size_and_can_be_rejected() {
    let (md, pmo) = (Mqmd::default(), Mqpmo::default());
    for request in [put(data(500_000)), Request::Put1 { od: Box::default(), md, pmo, data: data(500_000) }] {
        let mut pair = Pair::connected();
        pair.client.call(pair.time, request).unwrap();
        let bytes: Vec<u8> = std::iter::from_fn(|| pair.client.poll_output()).flatten().collect();
        pair.server.handle_bytes(pair.time, &bytes[..200_000]).unwrap();
        let (received, expected) = pair.server.partial_input();
        assert!((199_000..=200_000).contains(&received) && (500_000..501_000).contains(&expected));
        pair.server.refuse_partial_input(Reason::STORAGE_NOT_AVAILABLE);
        assert!(pair.server.partial_input().0 < 33_000, "only an incomplete segment is left");
        pair.server.handle_bytes(pair.time, &bytes[200_000..]).unwrap();
        pair.client.handle_bytes(pair.time, &pair.server.poll_output().unwrap()).unwrap();
        let Some(ClientEvent::Reply { reply, .. }) = pair.client.poll_event() else { panic!("no reply") };
        assert_eq!(reply, Reply::failed(Reason::STORAGE_NOT_AVAILABLE));
        pair.round_trip(put(data(1000)), put_reply());
    }
}

#[test]
fn server_rejects_oversized_message() {
    for length in [1001, 9000, 1_000_000] {
        let mut pair = Pair::connected();
        // Send from a client that has not negotiated the 1000-byte limit to a server that has.
        let terms =
            ServerChannelConfig { max_msg_length: 1000, heartbeat_s: 0, ..ServerChannelConfig::default() };
        let mut small = Pair::new().connect(terms);
        let mut refused = |request: Request| {
            pair.client.call(pair.time, request).unwrap();
            while let Some(bytes) = pair.client.poll_output() {
                small.server.handle_bytes(small.time, &bytes).unwrap();
            }
            assert_eq!(small.server.poll_event(), None, "the call does not reach the caller");
            while let Some(bytes) = small.server.poll_output() {
                pair.client.handle_bytes(pair.time, &bytes).unwrap();
            }
            match pair.client.poll_event() {
                Some(ClientEvent::Reply { reply, .. }) => {
                    assert_eq!(reply, Reply::failed(Reason::MSG_TOO_BIG_FOR_CHANNEL), "{length}");
                }
                other => panic!("{other:?}"),
            }
        };
        let data = data(length);
        refused(put(data.clone()));
        let (md, pmo) = (Mqmd::default(), Mqpmo::default());
        refused(Request::Put1 { od: Box::default(), md, pmo, data });
    }
}

#[test]
fn oversized_non_put_call_closes_connection() {
    let mut pair = Pair::connected();
    let terms =
        ServerChannelConfig { max_msg_length: 1000, heartbeat_s: 0, ..ServerChannelConfig::default() };
    let mut small = Pair::new().connect(terms);
    let request = Request::Set { handle: 1, selectors: vec![], ints: vec![7; 10_000], chars: vec![] };
    pair.client.call(pair.time, request).unwrap();
    let mut result = Ok(());
    while let (Some(bytes), Ok(())) = (pair.client.poll_output(), &result) {
        result = small.server.handle_bytes(small.time, &bytes);
    }
    let (segment, max) = (SegmentType::MQSET, 1000 + 8192);
    assert_eq!(result, Err(ConnectionError::Peer(PeerError::CallLength { segment, max })));
}
