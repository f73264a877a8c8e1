//! Tests of asynchronous puts, their MQSTAT counters and reserved message ids.

use super::*;

#[test]
fn mqstat_counts_async_puts() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    let od = Mqod { object_name: "DEV.QUEUE.1".parse().unwrap(), ..Mqod::default() };
    let open = OpenBody { od: od.clone(), options: OpenOptions::OUTPUT, ..OpenBody::default() };
    socket.call(1, SegmentType::MQOPEN, Call::Open(Box::new(open)));
    let (_, call, _) = socket.expect_call();
    let (cc, reason, defaults) = (CompCode::OK, Reason::NONE, OpenDefaults::default());
    let resolved = Mqod { version: 4, resolved_q_name: od.object_name, ..od.clone() };
    socket.reply(call, Reply::Open { cc, reason, handle: 2, od: Box::new(resolved), defaults });
    socket.expect_reply(1);

    let put = |socket: &mut Socket, reply: Reply| {
        let header =
            SegmentHeader { conversation_id: 1, ..SegmentHeader::new(SegmentKind::Tshm, SegmentType::MQPUT) };
        let api = ApiHeader { object_handle: 2, ..ApiHeader::default() };
        let body = Body::Call(api, async_put(PutOptions::NO_SYNCPOINT, 3));
        socket.send(&segment_with(header, 0x30, &body)).unwrap();
        let (_, call, request) = socket.expect_call();
        assert!(matches!(request, Request::Put { handle: 2, .. }), "{request:?}");
        socket.reply(call, reply);
        assert!(socket.has_no_output());
    };
    put(&mut socket, put_ok());
    let (cc, reason) = (CompCode::WARNING, Reason::PRIORITY_EXCEEDS_MAXIMUM);
    put(&mut socket, Reply::Put { cc, reason, md: Mqmd::default(), pmo: Mqpmo::default() });
    put(&mut socket, Reply::failed(Reason::Q_FULL));
    put(&mut socket, Reply::failed(Reason::PUT_INHIBITED));
    let put1 = Put1Body { od, put: PutBody::default(), ..Put1Body::default() };
    let pmo = Mqpmo { options: PutOptions::ASYNC_RESPONSE, ..Mqpmo::default() };
    let put1 = Put1Body { put: PutBody { pmo, ..put1.put }, ..put1 };
    socket.call(1, SegmentType::MQPUT1, Call::Put1(Box::new(put1)));
    let (_, call, _) = socket.expect_call();
    socket.reply(call, Reply::failed(Reason::UNKNOWN_OBJECT_NAME));
    assert!(socket.has_no_output());

    // MQSTAT resets the counts after reporting them.
    for (cc, reason, counts) in
        [(CompCode::FAILED, Reason::Q_FULL, (1, 1, 3)), (CompCode::OK, Reason::NONE, (0, 0, 0))]
    {
        socket.call(1, SegmentType::MQSTAT, stat(0));
        let (_, call, request) = socket.expect_call();
        assert_eq!(request, Request::Stat { kind: 0 });
        socket.reply(call, Reply::DONE);
        let (_, stat_cc, _, Call::Stat(body)) = socket.expect_reply(1) else { panic!() };
        let sts = body.sts;
        assert_eq!((stat_cc, sts.comp_code, sts.reason), (CompCode::OK, cc, reason));
        assert_eq!((sts.put_success_count, sts.put_warning_count, sts.put_failure_count), counts);
        let name = if cc == CompCode::FAILED { "DEV.QUEUE.1" } else { "" };
        assert_eq!(
            (sts.object_name.to_string(), sts.resolved_object_name.to_string()),
            (name.into(), name.into())
        );
    }
    socket.call(1, SegmentType::MQSTAT, stat(1));
    assert_eq!(socket.expect_reply(1).2, Reason(2430));
}

#[test]
fn calls_after_async_puts_are_queued() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    let length = 30_000;
    let batch_size = UNANSWERED_BYTES_MAX / length;
    let rounds = 2 + HELD_BYTES_MAX / UNANSWERED_BYTES_MAX;
    for _ in 0..rounds * batch_size {
        socket.call(1, SegmentType::MQPUT, async_put(PutOptions::NO_SYNCPOINT, length));
    }
    socket.call(1, SegmentType::MQCMIT, Call::Empty);
    assert!(!socket.server.wants_input(), "reads pause when the queue is full");
    for _ in 0..rounds {
        let open: Vec<_> = (0..batch_size).map(|_| socket.expect_call()).collect();
        for (_, call, request) in open {
            assert!(matches!(request, Request::Put { .. }), "{request:?}");
            assert_eq!(
                socket.server.poll_event(),
                None,
                "no further call starts until the batch is complete"
            );
            socket.reply(call, put_ok());
        }
    }
    assert!(socket.server.wants_input());
    let (_, call, request) = socket.expect_call();
    assert_eq!(request, Request::Commit);
    assert!(socket.has_no_output());
    socket.reply(call, Reply::DONE);
    assert_eq!(socket.expect_reply(1).0, SegmentType::MQCMIT_REPLY);
}

#[test]
fn mqstat_reports_first_failure_in_call_order() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    for _ in 0..2 {
        socket.call(1, SegmentType::MQPUT, async_put(PutOptions::NO_SYNCPOINT, 3));
    }
    socket.call(1, SegmentType::MQSTAT, stat(0));
    let [first, second] = [socket.expect_call().1, socket.expect_call().1];
    socket.reply(second, Reply::failed(Reason::PUT_INHIBITED));
    socket.reply(first, Reply::failed(Reason::Q_FULL));
    let (_, call, _) = socket.expect_call();
    socket.reply(call, Reply::DONE);
    let (.., Call::Stat(body)) = socket.expect_reply(1) else { panic!() };
    assert_eq!((body.sts.reason, body.sts.put_failure_count), (Reason::Q_FULL, 2));
}

#[test]
fn failed_async_put_prevents_commit() {
    let failing_put = |socket: &mut Socket| {
        socket.call(1, SegmentType::MQPUT, async_put(PutOptions::SYNCPOINT, 3));
        let (_, call, _) = socket.expect_call();
        socket.reply(call, Reply::failed(Reason::Q_FULL));
    };
    let mut socket = Socket::connected(ServerChannelConfig::default());
    failing_put(&mut socket);
    socket.call(1, SegmentType::MQCMIT, Call::Empty);
    let (_, call, request) = socket.expect_call();
    assert_eq!(request, Request::Back);
    socket.reply(call, Reply::DONE);
    let (reply_type, cc, reason, _) = socket.expect_reply(1);
    assert_eq!((reply_type, cc, reason), (SegmentType::MQCMIT_REPLY, CompCode::WARNING, Reason::BACKED_OUT));
    socket.commit(1);

    // An explicit backout succeeds and clears the failure.
    failing_put(&mut socket);
    socket.call(1, SegmentType::MQBACK, Call::Empty);
    let (_, call, request) = socket.expect_call();
    assert_eq!(request, Request::Back);
    socket.reply(call, Reply::DONE);
    assert_eq!(socket.expect_reply(1).2, Reason::NONE);
    socket.commit(1);

    // MQDISC would commit, so a backout precedes it.
    failing_put(&mut socket);
    socket.call(1, SegmentType::MQDISC, Call::Empty);
    for expected in [Request::Back, Request::Disconnect] {
        let (_, call, request) = socket.expect_call();
        assert_eq!(request, expected);
        assert!(socket.has_no_output());
        socket.reply(call, Reply::DONE);
    }
    let (reply_type, cc, reason, _) = socket.expect_reply(1);
    assert_eq!((reply_type, cc, reason), (SegmentType::MQDISC_REPLY, CompCode::WARNING, Reason::BACKED_OUT));
    assert!(socket.server.is_ended());

    // A failure outside a unit of work is reported only by MQSTAT.
    let mut socket = Socket::connected(ServerChannelConfig::default());
    socket.call(1, SegmentType::MQPUT, async_put(PutOptions::NO_SYNCPOINT, 3));
    let (_, call, _) = socket.expect_call();
    socket.reply(call, Reply::failed(Reason::Q_FULL));
    socket.commit(1);
}

#[test]
fn oversized_async_put_counts_as_failure() {
    let mut socket =
        Socket::connected(ServerChannelConfig { max_msg_length: 100, ..ServerChannelConfig::default() });
    socket.call(1, SegmentType::MQPUT, async_put(PutOptions::NO_SYNCPOINT, 101));
    assert!(socket.has_no_output());
    socket.call(1, SegmentType::MQSTAT, stat(0));
    let (_, call, _) = socket.expect_call();
    socket.reply(call, Reply::DONE);
    let (_, _, _, Call::Stat(body)) = socket.expect_reply(1) else { panic!() };
    assert_eq!((body.sts.put_failure_count, body.sts.reason), (1, Reason::MSG_TOO_BIG_FOR_CHANNEL));
}

#[test]
fn reserved_id_count_fits_client_counter() {
    let mut socket = Socket::connected(ServerChannelConfig::default());
    for (requested, expected) in [(0xFF_FFFF, 0x7FFF), (5, 5), (0, 1)] {
        let header = SpiHeader { verb: SpiVerb::RESERVE, version: 1, max_reply_size: 44 };
        let call = SpiCall::Reserve(SpiReserve::Request { id_length: 24, wanted: requested });
        socket.call(1, SegmentType::SPI, Call::Spi(Box::new(SpiBody { header, call })));
        let (_, call, request) = socket.expect_call();
        assert_eq!(request, Request::Reserve);
        let base = MsgId(*b"AMQ QM1         123456\0\0");
        socket.reply(call, Reply::Reserved { base });
        let (_, _, reason, Call::Spi(body)) = socket.expect_reply(1) else { panic!() };
        assert_eq!(reason, Reason::NONE);
        let reserved = SpiReserve::Reply { granted: expected, counter_offset: 23, base };
        assert_eq!(body.call, SpiCall::Reserve(reserved));
    }
}
