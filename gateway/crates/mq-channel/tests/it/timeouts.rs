//! Tests of incomplete handshakes, stalled calls, heartbeats and silent peers.

use bytes::Bytes;
use mq_channel::{ClientEvent, ConnectionError, Event, Reply, Request, ServerChannelConfig};
use mq_wire::{CompCode, GetOptions, Mqgmo, Mqmd, Mqpmo, Reason, SegmentType};

use crate::pair::{Pair, client_config, server_config};

fn waiting_get(wait_interval: i32) -> Request {
    let gmo = Mqgmo { options: GetOptions::WAIT, wait_interval, ..Mqgmo::default() };
    Request::Get { handle: 2, md: Mqmd::default(), gmo, buffer_length: 100 }
}

#[test]
fn handshake_times_out_at_every_step() {
    let steps: [fn(&mut Pair); 3] = [
        |_| {},
        |pair| {
            pair.drive();
            pair.server.poll_event();
        },
        |pair| {
            pair.drive();
            pair.server.poll_event();
            pair.server.channel_accepted(ServerChannelConfig::default()).unwrap();
        },
    ];
    for step in steps {
        let mut pair = Pair::new();
        step(&mut pair);
        let at = pair.server.poll_timeout().unwrap();
        assert_eq!(at, pair.time + server_config().handshake_timeout);
        assert_eq!(pair.server.handle_timeout(pair.time), Ok(()), "too early");
        assert!(matches!(pair.server.handle_timeout(at), Err(ConnectionError::Silent(_))));
        while pair.server.poll_output().is_some() {}
        assert!(pair.server.is_finished());
        assert_eq!(pair.server.poll_timeout(), None);
    }
}

#[test]
fn slow_input_does_not_extend_handshake_deadline() {
    let mut pair = Pair::new();
    let first = pair.client.poll_output().unwrap();
    let end = pair.time + server_config().handshake_timeout;
    for byte in &first[..50] {
        pair.advance_time(1);
        pair.server.handle_bytes(pair.time, &[*byte]).unwrap();
    }
    assert_eq!(pair.server.poll_timeout(), Some(end));
}

#[test]
fn client_handshake_times_out() {
    let mut pair = Pair::new();
    let at = pair.client.poll_timeout().unwrap();
    assert_eq!(at, pair.time + client_config().handshake_timeout);
    let error = pair.client.handle_timeout(at).unwrap_err();
    assert_eq!(
        (error.reason(), error),
        (Reason::CONNECTION_BROKEN, ConnectionError::Silent("while the channel starts"))
    );
}

#[test]
fn idle_connection_has_no_timers() {
    let pair = Pair::connected();
    assert_eq!(pair.server.poll_timeout(), None);
    assert_eq!(pair.client.poll_timeout(), None);
}

#[test]
fn stalled_call_times_out() {
    let mut pair = Pair::connected();
    let request = Request::Put {
        handle: 2,
        md: Mqmd::default(),
        pmo: Mqpmo::default(),
        data: Bytes::from(vec![0; 100_000]),
    };
    pair.client.call(pair.time, request).unwrap();
    let first = pair.client.poll_output().unwrap();
    pair.server.handle_bytes(pair.time, &first).unwrap();
    let at = pair.server.poll_timeout().unwrap();
    assert_eq!(at, pair.time + server_config().stall_timeout);
    assert!(matches!(pair.server.handle_timeout(at), Err(ConnectionError::Silent("between two calls"))));
}

#[test]
fn heartbeats_are_sent_only_during_waiting_get() {
    let mut pair =
        Pair::new().connect(ServerChannelConfig { heartbeat_s: 100, ..ServerChannelConfig::default() });
    pair.client.call(pair.time, Request::Commit).unwrap();
    pair.drive();
    assert_eq!(pair.server.poll_timeout(), None, "no heartbeat in MQCMIT");
    let (call, _) = pair.expect_call();
    pair.reply(call, Reply::DONE);
    pair.drive();
    pair.client.poll_event();

    pair.client.call(pair.time, waiting_get(-1)).unwrap();
    pair.drive();
    let (call, _) = pair.expect_call();
    for _ in 0..3 {
        assert_eq!(pair.server.poll_timeout(), Some(pair.time + std::time::Duration::from_secs(100)));
        pair.advance_time(100);
        pair.server.handle_timeout(pair.time).unwrap();
        let (heartbeat, length) = {
            pair.drive();
            *pair.to_client.last().unwrap()
        };
        let seen = (heartbeat.segment_type, heartbeat.control_flags_1.bits(), length);
        assert_eq!(seen, (SegmentType::HEARTBEAT, 0x01, 28));
        let (response, _) = pair.to_server.last().unwrap();
        assert_eq!((response.segment_type, response.control_flags_1.bits()), (SegmentType::HEARTBEAT, 0x30));
        assert_eq!(pair.server.poll_event(), None, "a heartbeat response produces no event");
        // Data received at the same instant as the heartbeat does not count as a response, so advance the
        // time slightly.
        pair.server.handle_bytes(pair.time + std::time::Duration::from_millis(1), &[]).unwrap();
    }
    pair.reply(call, Reply::failed(Reason::NO_MSG_AVAILABLE));
    pair.drive();
    assert!(matches!(pair.client.poll_event(), Some(ClientEvent::Reply { .. })));
    assert_eq!(pair.server.poll_timeout(), None);
}

#[test]
fn unanswered_heartbeat_times_out_client() {
    let mut pair =
        Pair::new().connect(ServerChannelConfig { heartbeat_s: 100, ..ServerChannelConfig::default() });
    pair.client.call(pair.time, waiting_get(-1)).unwrap();
    pair.drive();
    pair.advance_time(100);
    pair.server.handle_timeout(pair.time).unwrap();
    let at = pair.server.poll_timeout().unwrap();
    assert_eq!(at, pair.time + std::time::Duration::from_secs(60));
    assert!(matches!(pair.server.handle_timeout(at), Err(ConnectionError::Silent(_))));
}

#[test]
fn get_deadline_includes_wait_interval() {
    let mut pair =
        Pair::new().connect(ServerChannelConfig { heartbeat_s: 0, ..ServerChannelConfig::default() });
    pair.client.call(pair.time, waiting_get(5000)).unwrap();
    let at = pair.client.poll_timeout().unwrap();
    assert_eq!(at, pair.time + std::time::Duration::from_secs(5) + client_config().reply_timeout);
    assert!(matches!(pair.client.handle_timeout(at), Err(ConnectionError::Silent("during the call"))));

    let mut pair =
        Pair::new().connect(ServerChannelConfig { heartbeat_s: 0, ..ServerChannelConfig::default() });
    pair.client.call(pair.time, waiting_get(-1)).unwrap();
    assert_eq!(pair.client.poll_timeout(), None, "an unlimited wait has no deadline");
}

#[test]
fn missing_heartbeats_time_out_queue_manager() {
    let mut pair =
        Pair::new().connect(ServerChannelConfig { heartbeat_s: 100, ..ServerChannelConfig::default() });
    pair.client.call(pair.time, waiting_get(-1)).unwrap();
    let at = pair.client.poll_timeout().unwrap();
    assert_eq!(at, pair.time + std::time::Duration::from_secs(160));
    assert!(pair.client.handle_timeout(at).is_err());
}

#[test]
fn server_closes_lingering_connection_after_mqdisc() {
    let mut pair = Pair::connected();
    pair.client.call(pair.time, Request::Disconnect).unwrap();
    pair.drive();
    let (call, _) = pair.expect_call();
    pair.reply(call, Reply::Plain { cc: CompCode::OK, reason: Reason::NONE });
    while pair.server.poll_output().is_some() {}
    let at = pair.server.poll_timeout().unwrap();
    assert_eq!(pair.server.handle_timeout(at), Ok(()));
    assert_eq!(pair.server.poll_event(), Some(Event::Ended));
    assert!(pair.server.is_finished());
}
