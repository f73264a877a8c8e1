//! Sends every MQI verb through the client and server, and checks that requests and replies arrive unchanged.

use bytes::Bytes;
use mq_channel::{
    AsyncPuts, ClientConfig, OpenDefaults, PutObject, Reply, Request, ServerChannelConfig, ServerConfig,
    UsageError,
};
use mq_wire::{
    ApiHeader, Body, ByteOrder, Call, Ccsid, Chars, CloseOptions, Coding, CompCode, GetOptions, Lpoo, Mqgmo,
    Mqmd, Mqod, Mqpmo, MsgId, OpenBody, OpenOptions, Persistence, PutOptions, QMgrName, Reason,
    SegmentHeader, SegmentType, Selector, SpiBody, SpiCall, SpiHeader, SpiOpen, SpiVerb,
};

use crate::pair::{Pair, client_config, connect_reply, segment, server_config};

const OK: (CompCode, Reason) = (CompCode::OK, Reason::NONE);

fn od() -> Mqod {
    Mqod { object_name: "DEV.QUEUE.1".parse().unwrap(), ..Mqod::default() }
}

/// Decodes the server's next reply, which the client would reduce to its reason if it is a failure.
fn next_reply(pair: &mut Pair) -> Call {
    let bytes = pair.server.poll_output().unwrap();
    let (header, _) = SegmentHeader::peek(&bytes, 40_000).unwrap().unwrap();
    let Body::Call(_, call) = Body::decode(&header, &bytes.slice(28..), 12).unwrap() else {
        panic!("not a reply")
    };
    call
}

#[test]
fn open_and_close_round_trip() {
    let mut pair = Pair::connected();
    for version in [1, 2, 3, 4] {
        let requested = Mqod { version, ..od() };
        let options = OpenOptions::OUTPUT | OpenOptions::FAIL_IF_QUIESCING;
        let mut resolved = requested.clone();
        if version >= 3 {
            resolved.resolved_q_name = "DEV.QUEUE.1".parse().unwrap();
        }
        // The reply uses the request's version, regardless of the version that the queue manager supplies.
        let supplied = Box::new(Mqod { version: 4, ..resolved.clone() });
        let defaults = OpenDefaults { persistence: Persistence::PERSISTENT, ..OpenDefaults::default() };
        let reply = Reply::Open { cc: OK.0, reason: OK.1, handle: 4, od: supplied, defaults };
        let request = Request::Open { od: Box::new(requested.clone()), options };
        let (seen, received) = pair.round_trip(request.clone(), reply);
        assert_eq!(seen, request);
        let expected = Reply::Open { cc: OK.0, reason: OK.1, handle: 4, od: Box::new(resolved), defaults };
        assert_eq!(received, expected);
    }
    let close = Request::Close { handle: 4, options: CloseOptions::DELETE };
    assert_eq!(pair.round_trip(close.clone(), Reply::DONE), (close, Reply::DONE));
}

#[test]
fn failed_call_returns_its_structures() {
    let md = Mqmd { version: 2, msg_id: MsgId([3; 24]), ..Mqmd::default() };
    let (pmo, gmo, data) = (Mqpmo::default(), Mqgmo { version: 2, ..Mqgmo::default() }, Bytes::from("data"));
    let check = |request: Request, is_expected: &dyn Fn(Call) -> bool| {
        let mut pair = Pair::connected();
        pair.client.call(pair.time, request.clone()).unwrap();
        pair.drive();
        let (call, _) = pair.expect_call();
        pair.reply(call, Reply::failed(Reason::HOBJ_ERROR));
        assert!(is_expected(next_reply(&mut pair)), "{}", request.name());
    };
    check(
        Request::Open { od: Box::new(od()), options: OpenOptions::BROWSE },
        &|call| matches!(call, Call::Open(open) if open.od == od() && open.fopa.as_ref().unwrap().def_put_response == -1),
    );
    check(
        Request::Get { handle: 2, md: md.clone(), gmo: gmo.clone(), buffer_length: 9 },
        &|call| matches!(call, Call::GetReply(get) if get.md == md && get.gmo == gmo && get.data_length == 0),
    );
    check(
        Request::Put { handle: 2, md: md.clone(), pmo: pmo.clone(), data: data.clone() },
        &|call| matches!(call, Call::PutReply(put) if put.md == md && put.pmo == pmo && put.data_length == 4),
    );
    check(
        Request::Put1 { od: Box::new(od()), md: md.clone(), pmo, data },
        &|call| matches!(call, Call::Put1Reply(put1) if put1.od == od() && put1.put.md == md),
    );
    let selectors = vec![Selector::CA_Q_NAME];
    check(
        Request::Inquire { handle: 2, selectors: selectors.clone(), int_count: 0, char_length: 48 },
        &|call| matches!(call, Call::Attributes(attributes) if attributes.selectors == selectors),
    );
    check(Request::Stat { kind: 0 }, &|call| matches!(call, Call::Stat(_)));
    check(Request::Reserve, &|call| matches!(call, Call::Spi(_)));
}

#[test]
fn connect_reply_repeats_request() {
    let check = |requested: &str, reply: Reply, expected: &str| {
        let qmgr_name = QMgrName(Chars::truncated(requested));
        let mut pair = Pair::with_configs(server_config(), ClientConfig { qmgr_name, ..client_config() });
        pair.drive();
        pair.server.poll_event();
        pair.server.channel_accepted(ServerChannelConfig::default()).unwrap();
        pair.drive();
        let (call, _) = pair.expect_call();
        pair.reply(call, reply);
        let Call::Connect(body) = next_reply(&mut pair) else { panic!("the reply has no body") };
        assert_eq!(
            (body.q_mgr_name.to_string().as_str(), body.appl_name),
            (expected, client_config().appl_name)
        );
        assert!(body.options.unwrap().fcno.is_some());
    };
    check("*", connect_reply(), "*");
    check("*", Reply::failed(Reason::NOT_AUTHORIZED), "*");
    check("", connect_reply(), "QM1");
}

/// Covers SPI OPEN as sent by JMS (an 88-byte LPOO) and by base Java (32 bytes).
#[test]
fn spi_open_gets_spi_format_reply() {
    for length in [Lpoo::LEAST, Lpoo::WHOLE] {
        for fails in [false, true] {
            let lpoo = Lpoo { length, open_options: OpenOptions::BROWSE, lpi_options: 3, ..Lpoo::default() };
            let requested = Mqod { version: 4, ..od() };
            let open = SpiOpen {
                in_out_version: 1,
                version: 1,
                reply: false,
                lpoo,
                od: requested.clone(),
                tail: Bytes::new(),
            };
            let header = SpiHeader { verb: SpiVerb::OPEN, version: 1, max_reply_size: 444 };
            let spi = SpiBody { header, call: SpiCall::Open(Box::new(open.clone())) };
            let api = ApiHeader { object_handle: -1, ..ApiHeader::default() };
            let mut pair = Pair::connected();
            let body = Body::Call(api, Call::Spi(Box::new(spi)));
            pair.server.handle_bytes(pair.time, &segment(SegmentType::SPI, 0x30, &body)).unwrap();
            let (call, request) = pair.expect_call();
            assert_eq!(
                request,
                Request::Open { od: Box::new(requested.clone()), options: OpenOptions::BROWSE }
            );
            let mut resolved = requested;
            if fails {
                pair.reply(call, Reply::failed(Reason::UNKNOWN_OBJECT_NAME));
            } else {
                resolved.resolved_q_name = resolved.object_name;
                let (cc, reason, od) = (OK.0, OK.1, Box::new(resolved.clone()));
                pair.reply(
                    call,
                    Reply::Open { cc, reason, handle: 8, od, defaults: OpenDefaults::default() },
                );
            }
            let bytes = pair.server.poll_output().unwrap();
            let (segment, _) = SegmentHeader::peek(&bytes, 40_000).unwrap().unwrap();
            let Body::Call(api, Call::Spi(body)) = Body::decode(&segment, &bytes.slice(28..), 12).unwrap()
            else {
                // A failure may decode as opaque bytes, but this one has a complete body.
                panic!("not an SPI reply");
            };
            assert_eq!(api.reason, if fails { Reason::UNKNOWN_OBJECT_NAME } else { Reason::NONE });
            assert_eq!(api.object_handle, if fails { -1 } else { 8 });
            let SpiCall::Open(response) = body.call else { panic!("not an open") };
            assert_eq!(body.header, header);
            assert!(response.reply);
            assert_eq!(
                (response.lpoo.length, response.lpoo.version, response.lpoo.lpi_options),
                (length, 1, 3)
            );
            let Lpoo { def_persistence, def_put_response, def_read_ahead, property_control, .. } =
                response.lpoo;
            let defaults = [def_persistence, def_put_response, def_read_ahead, property_control];
            assert_eq!(defaults, if fails { [-1; 4] } else { [0, 1, 0, 0] });
            assert_eq!(response.lpoo.policy_length, 0);
            assert_eq!((response.od, response.tail), (resolved, Bytes::new()));
        }
    }
}

#[test]
fn other_spi_verbs_are_not_supported() {
    let mut pair = Pair::connected();
    let header = SpiHeader { verb: SpiVerb::ACTIVATE, version: 1, max_reply_size: 0 };
    let spi = SpiBody { header, call: SpiCall::Opaque(Bytes::new()) };
    let body = Body::Call(ApiHeader::default(), Call::Spi(Box::new(spi)));
    pair.server.handle_bytes(pair.time, &segment(SegmentType::SPI, 0x30, &body)).unwrap();
    assert_eq!(pair.server.poll_event(), None);
    assert_eq!(pair.server.poll_output().unwrap()[36..40], 2298_u32.to_le_bytes());
}

#[test]
fn distribution_lists_are_not_supported() {
    let mut pair = Pair::connected();
    let requested = Mqod { version: 2, recs_present: 1, object_rec_offset: 200, ..od() };
    let open = OpenBody { od: requested, records: Bytes::from(vec![b' '; 96]), ..OpenBody::default() };
    let body = Body::Call(ApiHeader::default(), Call::Open(Box::new(open)));
    pair.server.handle_bytes(pair.time, &segment(SegmentType::MQOPEN, 0x30, &body)).unwrap();
    assert_eq!(pair.server.poll_event(), None);
    assert_eq!(pair.server.poll_output().unwrap()[36..40], 2044_u32.to_le_bytes());
    assert_eq!(pair.round_trip(Request::Commit, Reply::DONE).1, Reply::DONE, "the connection remains usable");
}

#[test]
fn put_round_trips_in_request_version() {
    let mut pair = Pair::connected();
    for (md_version, pmo_version) in [(1, 1), (1, 2), (2, 3)] {
        let md = Mqmd { version: md_version, ..Mqmd::default() };
        let pmo = Mqpmo { version: pmo_version, options: PutOptions::SYNCPOINT, ..Mqpmo::default() };
        let request =
            Request::Put { handle: 2, md: md.clone(), pmo: pmo.clone(), data: Bytes::from_static(b"hello") };
        let filled = Mqmd { msg_id: MsgId([7; 24]), ..md };
        let (cc, reason) = (CompCode::WARNING, Reason::PRIORITY_EXCEEDS_MAXIMUM);
        let supplied = Reply::Put {
            cc,
            reason,
            md: Mqmd { version: 2, ..filled.clone() },
            pmo: Mqpmo { version: 3, ..pmo.clone() },
        };
        let (seen, received) = pair.round_trip(request.clone(), supplied);
        assert_eq!(seen, request);
        assert_eq!(received, Reply::Put { cc, reason, md: filled, pmo });
    }
}

#[test]
fn put1_round_trips_unchanged() {
    let mut pair = Pair::connected();
    let (md, pmo) = (Mqmd::default(), Mqpmo::default());
    let request = Request::Put1 {
        od: Box::new(od()),
        md: md.clone(),
        pmo: pmo.clone(),
        data: Bytes::from_static(b"x"),
    };
    let supplied =
        Reply::Put1 { cc: OK.0, reason: OK.1, od: Box::new(od()), md: md.clone(), pmo: pmo.clone() };
    assert_eq!(pair.round_trip(request.clone(), supplied.clone()), (request, supplied));
}

#[test]
fn get_round_trips_in_request_version() {
    let mut pair = Pair::connected();
    for (md_version, gmo_version) in [(1, 1), (2, 2), (2, 3), (1, 4)] {
        let md = Mqmd { version: md_version, ..Mqmd::default() };
        let gmo = Mqgmo { version: gmo_version, options: GetOptions::BROWSE_NEXT, ..Mqgmo::default() };
        let request = Request::Get { handle: 2, md: md.clone(), gmo: gmo.clone(), buffer_length: 4096 };
        let data = Bytes::from_static(b"hello");
        let supplied = Reply::Get {
            cc: OK.0,
            reason: OK.1,
            md: Mqmd { version: 2, ..md.clone() },
            gmo: Mqgmo { version: 4, ..gmo.clone() },
            total_length: 5,
            data: data.clone(),
        };
        let (seen, received) = pair.round_trip(request.clone(), supplied);
        assert_eq!(seen, request);
        assert_eq!(received, Reply::Get { cc: OK.0, reason: OK.1, md, gmo, total_length: 5, data });
    }
}

#[test]
fn converts_status_and_attribute_characters() {
    let coding = Coding { order: ByteOrder::Big, ccsid: Ccsid(500) };
    let mut pair = Pair::with_configs(ServerConfig { coding, ..server_config() }, client_config())
        .connect(ServerChannelConfig::default());
    let (md, gmo) = (Mqmd::default(), Mqgmo { version: 2, ..Mqgmo::default() });
    let request = Request::Get { handle: 2, md: md.clone(), gmo: gmo.clone(), buffer_length: 10 };
    pair.client.call(pair.time, request).unwrap();
    pair.drive();
    let (call, _) = pair.expect_call();
    let gmo = Mqgmo { group_status: b'G', segment_status: b'L', segmentation: b'A', ..gmo };
    let (cc, reason, data) = (OK.0, OK.1, Bytes::new());
    pair.reply(call, Reply::Get { cc, reason, md, gmo, total_length: 0, data });
    let bytes = pair.server.poll_output().unwrap();
    // The offset after the segment header, API header, MQMD, MQGMO version 1 and MatchOptions.
    let at = 28 + 16 + 324 + 72 + 4;
    assert_eq!(bytes[at..at + 3], [0xC7, 0xD3, 0xC1]);

    let requested = Request::Inquire { handle: 2, selectors: vec![], int_count: 0, char_length: 3 };
    pair.client.handle_bytes(pair.time, &bytes).unwrap();
    pair.client.poll_event();
    pair.client.call(pair.time, requested).unwrap();
    pair.drive();
    let (call, _) = pair.expect_call();
    pair.reply(call, Reply::Inquire { cc, reason, ints: vec![], chars: b"QM1".to_vec() });
    let bytes = pair.server.poll_output().unwrap();
    assert_eq!(bytes[bytes.len() - 3..], [0xD8, 0xD4, 0xF1]);
}

#[test]
fn unlock_returns_no_message() {
    let mut pair = Pair::connected();
    for (cc, reason) in [OK, (CompCode::WARNING, Reason::NO_MSG_LOCKED)] {
        let md = Mqmd { msg_id: MsgId([3; 24]), ..Mqmd::default() };
        let gmo = Mqgmo { version: 2, options: GetOptions::UNLOCK, ..Mqgmo::default() };
        let request = Request::Get { handle: 2, md: md.clone(), gmo: gmo.clone(), buffer_length: 0 };
        let (_, received) = pair.round_trip(request, Reply::Plain { cc, reason });
        let data = Bytes::new();
        assert_eq!(received, Reply::Get { cc, reason, md, gmo, total_length: 0, data });
    }
}

#[test]
fn truncated_message_keeps_total_length() {
    let mut pair = Pair::connected();
    let (md, gmo) = (Mqmd::default(), Mqgmo::default());
    let request = Request::Get { handle: 2, md: md.clone(), gmo: gmo.clone(), buffer_length: 3 };
    let (cc, reason) = (CompCode::WARNING, Reason::TRUNCATED_MSG_FAILED);
    let supplied =
        Reply::Get { cc, reason, md, gmo, total_length: 100_000, data: Bytes::from_static(b"abc") };
    assert_eq!(pair.round_trip(request, supplied.clone()).1, supplied);
}

#[test]
fn every_verb_returns_failure_reason() {
    let (md, pmo, gmo) = (Mqmd::default(), Mqpmo::default(), Mqgmo::default());
    let requests = [
        Request::Close { handle: 1, options: CloseOptions::empty() },
        Request::Put { handle: 1, md: md.clone(), pmo: pmo.clone(), data: Bytes::new() },
        Request::Put1 { od: Box::new(od()), md: md.clone(), pmo, data: Bytes::new() },
        Request::Get { handle: 1, md, gmo, buffer_length: 0 },
        Request::Inquire { handle: 1, selectors: vec![], int_count: 0, char_length: 0 },
        Request::Set { handle: 1, selectors: vec![], ints: vec![], chars: vec![] },
        Request::Commit,
        Request::Back,
        Request::Stat { kind: 0 },
        Request::Disconnect,
    ];
    let mut pair = Pair::connected();
    for request in requests {
        let failed = Reply::failed(Reason::HOBJ_ERROR);
        assert_eq!(pair.round_trip(request.clone(), failed.clone()), (request, failed));
    }
}

#[test]
fn inquire_sends_only_needed_characters() {
    let mut pair = Pair::connected();
    let selectors = vec![Selector::IA_MAX_Q_DEPTH, Selector::CA_Q_NAME];
    let request = Request::Inquire { handle: 2, selectors, int_count: 3, char_length: 6 };
    let supplied = Reply::Inquire { cc: OK.0, reason: OK.1, ints: vec![5000], chars: b"NAME".to_vec() };
    let (seen, received) = pair.round_trip(request.clone(), supplied);
    assert_eq!(seen, request);
    let expected =
        Reply::Inquire { cc: OK.0, reason: OK.1, ints: vec![5000, 0, 0], chars: b"NAME  ".to_vec() };
    assert_eq!(received, expected, "the client pads the characters");
    // The segment header, API header, counts, selectors, integers and characters.
    assert_eq!(pair.to_client.last().unwrap().1, 28 + 16 + 12 + 8 + 12 + 4);
}

#[test]
fn set_stat_commit_and_back_round_trip() {
    let mut pair = Pair::connected();
    let set = Request::Set {
        handle: 2,
        selectors: vec![Selector::IA_INHIBIT_PUT],
        ints: vec![1],
        chars: b"x".to_vec(),
    };
    assert_eq!(pair.round_trip(set.clone(), Reply::DONE), (set, Reply::DONE));
    let puts = AsyncPuts {
        cc: CompCode::FAILED,
        reason: Reason::Q_FULL,
        successes: 3,
        warnings: 2,
        failures: 1,
        object: PutObject::default(),
    };
    let stat = Reply::Stat { cc: OK.0, reason: OK.1, puts };
    assert_eq!(pair.round_trip(Request::Stat { kind: 0 }, stat.clone()), (Request::Stat { kind: 0 }, stat));
    let backed_out = Reply::failed(Reason::BACKED_OUT);
    assert_eq!(pair.round_trip(Request::Commit, backed_out.clone()), (Request::Commit, backed_out));
    assert_eq!(pair.round_trip(Request::Back, Reply::DONE), (Request::Back, Reply::DONE));
}

#[test]
fn api_misuse_returns_usage_error() {
    let mut pair = Pair::connected();
    pair.client.call(pair.time, Request::Commit).unwrap();
    let twice = pair.client.call(pair.time, Request::Commit).unwrap_err();
    assert_eq!(twice, UsageError::CallNotPossible("while another call is in progress"));
    pair.drive();
    let (call, _) = pair.expect_call();
    let mismatched = Reply::Inquire { cc: OK.0, reason: OK.1, ints: vec![], chars: vec![] };
    let error = pair.server.reply(pair.time, call, mismatched).unwrap_err();
    assert_eq!(error, UsageError::WrongReply("MQCMIT").into());
    assert!(pair.try_drive().is_err(), "the client finds the connection broken");
    assert_eq!(pair.server.reply(pair.time, call, Reply::DONE), Ok(()), "a late reply is ignored");

    let mut pair = Pair::connected();
    let request = Request::Get { handle: 2, md: Mqmd::default(), gmo: Mqgmo::default(), buffer_length: 2 };
    pair.client.call(pair.time, request).unwrap();
    pair.drive();
    let (call, _) = pair.expect_call();
    let long = Reply::Get {
        cc: OK.0,
        reason: OK.1,
        md: Mqmd::default(),
        gmo: Mqgmo::default(),
        total_length: 3,
        data: Bytes::from_static(b"abc"),
    };
    let error = pair.server.reply(pair.time, call, long).unwrap_err();
    assert_eq!(error, UsageError::TooMuchData { length: 3, buffer_length: 2 }.into());
    assert!(pair.client.call(pair.time, Request::Connect(Box::default())).is_err());
}
