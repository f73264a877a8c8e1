//! Tests of late and incomplete input on a shared socket, and of cleanup when a handle is closed.

use mq_wire::CloseBody;

use super::*;

#[test]
fn connect_timeout_affects_only_its_conversation() {
    let mut socket =
        Socket::connected(ServerChannelConfig { heartbeat_s: 0, ..ServerChannelConfig::default() });
    let pending_get = socket.waiting_get(1);
    socket.start(3);
    let at = socket.time + server_config().handshake_timeout;
    assert_eq!(socket.server.poll_timeout(), Some(at));
    assert_eq!(socket.server.handle_timeout(at), Ok(()));
    assert_eq!(socket.server.poll_event(), Some(Event::ConversationEnded { conversation: 3 }));
    assert_eq!(socket.server.poll_timeout(), None);
    // The client's late credentials are acknowledged as usual, and its MQCONN then fails.
    let caut = ConnAuth::new(Bytes::from_static(b"app"), Bytes::from_static(b"secret"), 14);
    socket.send_segment(3, SegmentType::CONAUTH_INFO, &Body::ConnAuth(caut)).unwrap();
    assert_eq!(socket.next_segment().1, Body::Status(None));
    socket.call(3, SegmentType::MQCONN, Call::Connect(Box::default()));
    let (segment, cc, reason, _) = socket.expect_reply(3);
    assert_eq!(
        (segment, cc, reason),
        (SegmentType::MQCONN_REPLY, CompCode::FAILED, Reason::CONNECTION_BROKEN)
    );
    socket.send_action(3, SocketActionType::END).unwrap();
    // The other conversation continues, and a new one can start.
    socket.reply(pending_get, Reply::failed(Reason::NO_MSG_AVAILABLE));
    assert_eq!(socket.expect_reply(1).2, Reason::NO_MSG_AVAILABLE);
    socket.server.poll_event();
    socket.start(3);
    socket.connect(3);
}

#[test]
fn connect_timeout_closes_otherwise_unused_socket() {
    let mut socket =
        Socket::negotiated(ServerChannelConfig { heartbeat_s: 0, ..ServerChannelConfig::default() });
    let at = socket.server.poll_timeout().unwrap();
    assert_eq!(socket.server.handle_timeout(at), Err(ConnectionError::Silent("before MQCONN")));
    // The socket also closes if all of its conversations are late.
    let mut socket =
        Socket::negotiated(ServerChannelConfig { heartbeat_s: 0, ..ServerChannelConfig::default() });
    socket.start(3);
    let at = socket.server.poll_timeout().unwrap();
    assert_eq!(socket.server.handle_timeout(at), Err(ConnectionError::Silent("before MQCONN")));
}

#[test]
fn stalled_call_times_out_despite_other_traffic() {
    let mut socket =
        Socket::connected(ServerChannelConfig { heartbeat_s: 0, ..ServerChannelConfig::default() });
    socket.start(3);
    socket.connect(3);
    let header =
        SegmentHeader { conversation_id: 3, ..SegmentHeader::new(SegmentKind::Tshm, SegmentType::MQPUT) };
    let first_segment =
        segment_with(header, 0x10, &Body::Call(ApiHeader::default(), async_put(PutOptions::empty(), 100)));
    socket.send(&first_segment).unwrap();
    let at = socket.time + server_config().stall_timeout;
    assert_eq!(socket.server.poll_timeout(), Some(at));
    for _ in 0..3 {
        socket.advance_time(30);
        socket.commit(1);
    }
    assert_eq!(socket.server.poll_timeout(), Some(at), "other traffic does not extend the deadline");
    assert_eq!(socket.server.handle_timeout(socket.time), Ok(()));
    assert_eq!(socket.server.handle_timeout(at), Err(ConnectionError::Silent("on a shared socket")));
}

#[test]
fn close_with_warning_releases_handle() {
    let failed_put_object_name = |close: Reply| {
        let mut socket = Socket::connected(ServerChannelConfig::default());
        let od = Mqod { object_name: "DEV.QUEUE.1".parse().unwrap(), ..Mqod::default() };
        let open = OpenBody { od: od.clone(), options: OpenOptions::OUTPUT, ..OpenBody::default() };
        let call_and_reply = |socket: &mut Socket, segment, call, reply| {
            let header =
                SegmentHeader { conversation_id: 1, ..SegmentHeader::new(SegmentKind::Tshm, segment) };
            let body = Body::Call(ApiHeader { object_handle: 2, ..ApiHeader::default() }, call);
            socket.send(&segment_with(header, 0x30, &body)).unwrap();
            let (_, call, _) = socket.expect_call();
            socket.reply(call, reply);
        };
        let (cc, reason, defaults) = (CompCode::OK, Reason::NONE, OpenDefaults::default());
        let opened = Reply::Open { cc, reason, handle: 2, od: Box::new(od), defaults };
        call_and_reply(&mut socket, SegmentType::MQOPEN, Call::Open(Box::new(open)), opened);
        call_and_reply(&mut socket, SegmentType::MQCLOSE, Call::Close(CloseBody::default()), close);
        let put = async_put(PutOptions::NO_SYNCPOINT, 3);
        call_and_reply(&mut socket, SegmentType::MQPUT, put, Reply::failed(Reason::HOBJ_ERROR));
        while socket.server.poll_output().is_some() {}
        call_and_reply(&mut socket, SegmentType::MQSTAT, stat(0), Reply::DONE);
        let Call::Stat(body) = socket.expect_reply(1).3 else { panic!() };
        body.sts.object_name.to_string()
    };
    let warning = Reply::Plain { cc: CompCode::WARNING, reason: Reason(2241) };
    assert_eq!(failed_put_object_name(warning), "");
    assert_eq!(
        failed_put_object_name(Reply::failed(Reason(2045))),
        "DEV.QUEUE.1",
        "the handle is still open"
    );
}
