//! Tests of channel negotiation, authentication, refusal and disconnection.

use std::sync::Arc;
use std::time::Instant;

use mq_channel::{
    ClientConfig, ClientEvent, ConnectionError, Event, Password, PeerError, Reply, Request,
    ServerChannelConfig, ServerConfig, ServerConnection,
};
use mq_wire::{
    Body, ByteOrder, CapFlags1, CapFlags2, CapFlags3, Ccsid, Coding, Encoding, ErrFlags1, GetOptions,
    InitialData, Mqgmo, Mqmd, Reason, SegmentHeader, SegmentKind, SegmentType, StatusCode,
};

use crate::pair::{Pair, client_config, connect_reply, segment, segment_with, server_config};

#[test]
fn negotiation_takes_two_rounds() {
    let mut pair = Pair::new();
    pair.drive();
    let Some(Event::ChannelRequested(request)) = pair.server.poll_event() else { panic!() };
    assert_eq!(request.channel.to_string(), "DEV.APP.SVRCONN");
    assert_eq!(request.fap_level, 12);
    pair.server
        .channel_accepted(ServerChannelConfig {
            max_msg_length: 1000,
            heartbeat_s: 300,
            ..ServerChannelConfig::default()
        })
        .unwrap();
    pair.drive();
    let flags: Vec<_> = pair
        .to_client
        .iter()
        .map(|(header, _)| (header.segment_type, header.control_flags_1.bits()))
        .collect();
    assert_eq!(flags, [(SegmentType::INITIAL_DATA, 0x02), (SegmentType::INITIAL_DATA, 0x00)]);
    let types: Vec<_> = pair.to_server.iter().map(|(header, _)| header.segment_type).collect();
    let (id, uid, conn) = (SegmentType::INITIAL_DATA, SegmentType::USERID, SegmentType::MQCONN);
    assert_eq!(types, [id, id, uid, conn], "no response is awaited after USERID");
    let (call, request) = pair.expect_call();
    let Request::Connect(connect) = request else { panic!() };
    assert_eq!((connect.user.as_str(), &connect.password), ("app", &None));
    assert_eq!(connect.appl_name.to_string(), "demo.Main");
    pair.reply(call, connect_reply());
    pair.drive();
    match pair.client.poll_event() {
        Some(ClientEvent::Connected { qmgr_name, connection_id, max_msg_length }) => {
            assert_eq!((qmgr_name.to_string().as_str(), max_msg_length), ("QM1", 1000));
            assert_eq!(&connection_id[..4], b"AMQC");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn mqconn_reply_reports_password_failure() {
    let client = ClientConfig { password: Some(Password::new("passw0rd")), ..client_config() };
    let mut pair = Pair::with_configs(server_config(), client);
    pair.drive();
    pair.server.poll_event();
    pair.server.channel_accepted(ServerChannelConfig::default()).unwrap();
    pair.drive();
    let (status, length) = pair.to_client.last().unwrap();
    assert_eq!(
        (status.segment_type, status.control_flags_1.bits(), *length),
        (SegmentType::STATUS, 0x40, 28)
    );
    let (call, request) = pair.expect_call();
    let Request::Connect(connect) = request else { panic!() };
    assert_eq!(connect.user, "app");
    assert_eq!(connect.password.as_ref().unwrap().as_bytes(), b"passw0rd");
    assert!(!format!("{connect:?}").contains("passw0rd"));
    pair.reply(call, Reply::failed(Reason::NOT_AUTHORIZED));
    pair.drive();
    assert_eq!(pair.client.poll_event(), Some(ClientEvent::Refused(Reason::NOT_AUTHORIZED)));
    assert!(pair.client.is_finished());
    assert_eq!(pair.server.poll_event(), Some(Event::Ended), "the client's STATUS has arrived");
    assert!(pair.server.is_finished());
}

#[test]
fn channel_refusal_maps_status_to_reason() {
    let check = |code: StatusCode, reason: Reason| {
        let mut pair = Pair::new();
        pair.drive();
        pair.server.poll_event();
        pair.server.channel_refused(code).unwrap();
        let error = pair.try_drive().unwrap_err();
        assert_eq!((error.reason(), error), (reason, ConnectionError::Refused(code)));
        let (status, length) = pair.to_client.last().unwrap();
        assert_eq!((status.control_flags_1.bits(), *length), (0x0A, 36));
        assert!(pair.server.is_finished());
    };
    check(StatusCode::NO_CHANNEL, Reason::UNKNOWN_CHANNEL_NAME);
    check(StatusCode::CHANNEL_WRONG_TYPE, Reason::CHANNEL_CONFIG_ERROR);
    check(StatusCode::QM_UNAVAILABLE, Reason::Q_MGR_NOT_AVAILABLE);
    check(StatusCode::CONNECTION_LIMIT, Reason::MAX_CONNS_LIMIT_REACHED);
    check(StatusCode::CHANNEL_UNAVAILABLE, Reason::CHANNEL_NOT_AVAILABLE);
}

#[test]
fn unknown_queue_manager_fails_mqconn() {
    let mut pair = Pair::new();
    pair.drive();
    pair.server.poll_event();
    pair.server.channel_accepted(ServerChannelConfig::default()).unwrap();
    pair.drive();
    let (call, _) = pair.expect_call();
    pair.reply(call, Reply::failed(Reason::Q_MGR_NAME_ERROR));
    pair.drive();
    assert_eq!(pair.client.poll_event(), Some(ClientEvent::Refused(Reason::Q_MGR_NAME_ERROR)));
}

#[test]
fn both_ends_use_server_byte_order() {
    for (order, encoding) in [(ByteOrder::Big, Encoding::BIG), (ByteOrder::Little, Encoding::LITTLE)] {
        let coding = Coding { order, ccsid: Ccsid(437) };
        let mut pair = Pair::with_configs(ServerConfig { coding, ..server_config() }, client_config())
            .connect(ServerChannelConfig::default());
        let (_, reply) = pair.round_trip(Request::Commit, Reply::DONE);
        assert_eq!(reply, Reply::DONE);
        for (header, _) in pair.to_client.iter().chain(&pair.to_server[1..]) {
            assert_eq!((header.order, header.encoding, header.ccsid), (order, encoding, 437));
        }
    }
}

#[test]
fn read_size_does_not_affect_conversation() {
    for chunk_size in [1, 2, 3, 7, 28, 29, 100] {
        let mut pair = Pair { chunk_size, ..Pair::new() }.connect(ServerChannelConfig::default());
        assert_eq!(pair.round_trip(Request::Back, Reply::DONE), (Request::Back, Reply::DONE), "{chunk_size}");
    }
}

#[test]
fn mqdisc_and_status_close_connection() {
    let mut pair = Pair::connected();
    assert_eq!(pair.round_trip(Request::Disconnect, Reply::DONE), (Request::Disconnect, Reply::DONE));
    let (status, length) = pair.to_server.last().unwrap();
    assert_eq!(
        (status.segment_type, status.control_flags_1.bits(), *length),
        (SegmentType::STATUS, 0x38, 28)
    );
    assert!(pair.client.is_finished());
    assert_eq!(pair.server.poll_event(), Some(Event::Ended));
    assert!(pair.server.is_finished());
    assert_eq!(pair.server.handle_end_of_stream(), Ok(()));
    assert_eq!(pair.client.handle_end_of_stream(), Ok(()));
}

#[test]
fn eof_is_normal_only_after_mqdisc() {
    let mut pair = Pair::connected();
    let sent = pair.client.call(pair.time, Request::Disconnect).unwrap();
    pair.drive();
    let (call, _) = pair.expect_call();
    pair.reply(call, Reply::DONE);
    assert_eq!(pair.server.handle_end_of_stream(), Ok(()));
    assert_eq!(pair.server.poll_event(), Some(Event::Ended));
    let _ = sent;

    let mut pair = Pair::connected();
    assert!(matches!(pair.server.handle_end_of_stream(), Err(ConnectionError::Closed(_))));
    assert_eq!(pair.server.poll_event(), None);
    let error = pair.client.handle_end_of_stream().unwrap_err();
    assert_eq!(error.reason(), Reason::CONNECTION_BROKEN);
}

#[test]
fn shutdown_breaks_connection() {
    let mut pair = Pair::connected();
    pair.server.terminate();
    let error = pair.try_drive().unwrap_err();
    assert_eq!(error, ConnectionError::Refused(StatusCode::QM_TERMINATING));
    assert!(pair.server.is_finished());
}

#[test]
fn shutdown_fails_waiting_get() {
    let mut pair = Pair::connected();
    let gmo = Mqgmo { options: GetOptions::WAIT, wait_interval: -1, ..Mqgmo::default() };
    let request = Request::Get { handle: 2, md: Mqmd::default(), gmo, buffer_length: 10 };
    let call = pair.client.call(pair.time, request).unwrap();
    pair.drive();
    pair.server.terminate();
    pair.drive();
    let reply = Reply::failed(Reason::Q_MGR_STOPPING);
    assert_eq!(pair.client.poll_event(), Some(ClientEvent::Reply { call, reply }));
    assert!(pair.server.is_finished());
}

/// Sends hand-built proposals to a server on an unshared channel, and returns its responses.
fn negotiate(proposals: &[InitialData]) -> Result<Vec<InitialData>, ConnectionError> {
    negotiate_with_terms(
        ServerChannelConfig { conversations: 0, ..ServerChannelConfig::default() },
        proposals,
    )
}

fn negotiate_with_terms(
    terms: ServerChannelConfig,
    proposals: &[InitialData],
) -> Result<Vec<InitialData>, ConnectionError> {
    let now = Instant::now();
    let mut server = ServerConnection::new(Arc::new(server_config()), now);
    let mut responses: Vec<InitialData> = Vec::new();
    for proposal in proposals {
        let body = Body::InitialData(Box::new(proposal.clone()));
        let shared = responses.last().is_some_and(|response| response.conv_per_socket != 0);
        let kind = if shared && proposal.conv_per_socket != 0 { SegmentKind::Tshm } else { SegmentKind::Tsh };
        let header = SegmentHeader {
            conversation_id: if kind == SegmentKind::Tshm { 1 } else { 0 },
            ..SegmentHeader::new(kind, SegmentType::INITIAL_DATA)
        };
        server.handle_bytes(now, &segment_with(header, 0x31, &body))?;
        if let Some(Event::ChannelRequested(_)) = server.poll_event() {
            server.channel_accepted(terms).unwrap();
        }
        let bytes = server.poll_output().unwrap();
        let (response_header, _) = SegmentHeader::peek(&bytes, 40_000).unwrap().unwrap();
        assert_eq!(
            (response_header.kind, response_header.conversation_id),
            (header.kind, header.conversation_id)
        );
        let body = bytes.slice(response_header.length()..);
        let Body::InitialData(response) = Body::decode(&response_header, &body, 0).unwrap() else { panic!() };
        responses.push(*response);
    }
    Ok(responses)
}

/// Returns the first proposal of IBM's Java client.
fn java_proposal() -> InitialData {
    InitialData {
        fap_level: 17,
        cap_flags_1: CapFlags1::from_bits_retain(0x26),
        cap_flags_2: CapFlags2::from_bits_retain(0x51),
        cap_flags_3: CapFlags3::from_bits_retain(0x28),
        max_transmission_size: 32_748,
        max_msg_size: 104_857_600,
        heartbeat_interval: 1,
        conv_per_socket: 10,
        product_id: mq_wire::Chars::truncated("MQJB09040100"),
        channel_name: "A".parse().unwrap(),
        ..InitialData::default()
    }
}

#[test]
fn server_lowers_and_flags_unsupported_values() {
    let first = &negotiate(&[java_proposal()]).unwrap()[0];
    assert_eq!((first.fap_level, first.max_msg_size, first.heartbeat_interval), (12, 4_194_304, 300));
    assert_eq!((first.conv_per_socket, first.length), (0, 240));
    assert_eq!(
        first.err_flags_1,
        ErrFlags1::FAP_LEVEL | ErrFlags1::MAX_MSG_SIZE | ErrFlags1::HEARTBEAT_INTERVAL
    );
    assert_eq!(
        (first.cap_flags_2.bits(), first.ecap_flags_2.bits()),
        (0x40, 0x11),
        "no distribution lists, no XA"
    );
    assert_eq!((first.cap_flags_3.bits(), first.ecap_flags_3.bits()), (0, 0x08));
    assert_eq!(first.q_mgr_name.to_string(), "QM1");
}

#[test]
fn negotiates_sharing_and_related_options() {
    let algorithms = [1, 0, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF, 0xFFFF];
    let java = InitialData { password_algorithms: algorithms, random: [7; 12], ..java_proposal() };
    let terms = ServerChannelConfig { conversations: 3, ..ServerChannelConfig::default() };
    let first = negotiate_with_terms(terms, std::slice::from_ref(&java)).unwrap().remove(0);
    assert_eq!((first.fap_level, first.conv_per_socket), (14, 3));
    assert_eq!((first.cap_flags_3.bits(), first.ecap_flags_3.bits()), (0x08, 0));
    assert_eq!(
        (first.cap_flags_2.bits(), first.ecap_flags_2.bits()),
        (0x40, 0x11),
        "no distribution lists, no XA"
    );
    // The response has the client's algorithms and the server's random bytes.
    assert_eq!((first.password_algorithms, first.random), (algorithms, [0; 12]));
    let second_round = |change: fn(&mut InitialData)| {
        let mut second = first.clone();
        change(&mut second);
        negotiate_with_terms(terms, &[java.clone(), second]).map(|responses| responses[1].clone())
    };
    let response = second_round(|_| {}).unwrap();
    assert_eq!((response.fap_level, response.conv_per_socket, response.err_flags_1.bits()), (14, 3, 0));
    // A client may still choose lower values, or no sharing at all.
    let unshared = second_round(|id| (id.conv_per_socket, id.fap_level) = (0, 12)).unwrap();
    assert_eq!((unshared.conv_per_socket, unshared.cap_flags_3.bits()), (0, 0));
    assert_eq!(second_round(|id| id.conv_per_socket = 1).unwrap().conv_per_socket, 1);
    assert!(second_round(|id| id.conv_per_socket = 4).is_err());
    assert!(second_round(|id| id.fap_level = 15).is_err());
    // Reject values that would make the client use REQUEST_MSGS.
    assert!(second_round(|id| id.fap_level = 12).is_err());
    assert!(second_round(|id| id.cap_flags_3 = CapFlags3::GEN_CONNTAG_CAP).is_err());
}

#[test]
fn accepts_short_initial_data_but_rejects_old_fap() {
    let short = InitialData { length: 44, fap_level: 4, ..java_proposal() };
    assert_eq!(negotiate(&[short]).unwrap()[0].length, 44);
    let old = InitialData { length: 44, fap_level: 1, ..java_proposal() };
    assert!(matches!(
        negotiate(&[old]),
        Err(ConnectionError::Negotiation { what: "FAP level", ours: 4, theirs: 1 })
    ));
}

#[test]
fn rejects_initial_data_above_server_limits() {
    let second_round = |change: fn(&mut InitialData)| {
        let mut second = negotiate(&[java_proposal()]).unwrap()[0].clone();
        change(&mut second);
        negotiate(&[java_proposal(), second]).map(|responses| responses[1].clone())
    };
    let response = second_round(|_| {}).unwrap();
    assert_eq!(
        (response.err_flags_1.bits(), response.ecap_flags_2.bits(), response.ecap_flags_3.bits()),
        (0, 0, 0)
    );
    assert!(second_round(|id| id.fap_level = 13).is_err());
    assert!(second_round(|id| id.max_msg_size += 1).is_err());
    assert!(second_round(|id| id.max_transmission_size += 1).is_err());
    assert!(second_round(|id| id.conv_per_socket = 1).is_err());
    assert!(second_round(|id| id.channel_name = "B".parse().unwrap()).is_err());
    let without = InitialData { cap_flags_2: CapFlags2::from_bits_retain(0x11), ..java_proposal() };
    let with = InitialData { fap_level: 12, conv_per_socket: 0, ..java_proposal() };
    assert!(negotiate(&[without, with]).is_err(), "SPIREQUEST cannot be added in the second proposal");
    assert_eq!(second_round(|id| id.max_transmission_size = 4096).unwrap().max_transmission_size, 4096);
}

#[test]
fn sender_channel_is_rejected_as_non_client() {
    let sender = InitialData { cap_flags_1: CapFlags1::from_bits_retain(0x07), ..java_proposal() };
    assert_eq!(negotiate(&[sender]), Err(ConnectionError::Peer(PeerError::NotAClient)));
}

/// Simulates a queue manager's response to the proposal. Returns the type and length of each segment that the
/// client sends next.
fn client_output_after_response(change: fn(&mut InitialData), flags: u8) -> Vec<(SegmentType, usize)> {
    let mut pair = Pair::new();
    let bytes = pair.client.poll_output().unwrap();
    let (header, _) = SegmentHeader::peek(&bytes, 40_000).unwrap().unwrap();
    let Body::InitialData(mut id) = Body::decode(&header, &bytes.slice(28..), 0).unwrap() else { panic!() };
    change(&mut id);
    for flags in [flags, 0x00] {
        let response = segment(SegmentType::INITIAL_DATA, flags, &Body::InitialData(id.clone()));
        pair.client.handle_bytes(pair.time, &response).unwrap();
        if flags == 0x00 {
            break;
        }
    }
    std::iter::from_fn(|| pair.client.poll_output())
        .map(|bytes| (SegmentType(bytes[9]), bytes.len()))
        .collect()
}

#[test]
fn client_adopts_lower_fap_level() {
    let (id, uid, conn) = (SegmentType::INITIAL_DATA, SegmentType::USERID, SegmentType::MQCONN);
    // The recorded lengths are 128, 160 and 208 for initial data, and 260 and 332 for MQCONN.
    let sent = client_output_after_response(|id| id.fap_level = 8, 0x02);
    assert_eq!(sent, [(id, 28 + 128), (uid, 28 + 132), (conn, 28 + 16 + 260)]);
    let sent = client_output_after_response(|id| id.fap_level = 9, 0x02);
    assert_eq!(sent, [(id, 28 + 160), (uid, 28 + 132), (conn, 28 + 16 + 260)]);
    let sent = client_output_after_response(|id| id.max_msg_size = 4_194_304, 0x02);
    assert_eq!(sent, [(id, 28 + 208), (uid, 28 + 132), (conn, 28 + 16 + 332)]);
    // If the first proposal is accepted, the client does not resend it.
    let sent = client_output_after_response(|_| {}, 0x00);
    assert_eq!(sent, [(uid, 28 + 132), (conn, 28 + 16 + 332)]);
}

#[test]
fn client_aborts_failed_negotiation() {
    let response = |change: fn(&mut InitialData)| {
        let mut pair = Pair::new();
        let mut id = java_proposal();
        change(&mut id);
        let response = segment(SegmentType::INITIAL_DATA, 0x02, &Body::InitialData(Box::new(id)));
        (0..10).find_map(|_| pair.client.handle_bytes(pair.time, &response).err())
    };
    let attribute = |error| match error {
        Some(ConnectionError::Negotiation { what: attribute, .. }) => attribute,
        other => panic!("{other:?}"),
    };
    assert_eq!(attribute(response(|_| {})), "ConvPerSocket");
    assert_eq!(attribute(response(|id| (id.conv_per_socket, id.fap_level) = (0, 3))), "FAP level");
    assert_eq!(
        attribute(response(|id| (id.conv_per_socket, id.max_transmission_size) = (0, 100))),
        "MaxTransmissionSize"
    );
    assert_eq!(attribute(response(|id| id.conv_per_socket = 0)), "the number of rounds");
}

#[test]
fn debug_output_omits_passwords() {
    let client = ClientConfig { password: Some(Password::new("passw0rd")), ..client_config() };
    let mut pair = Pair::with_configs(server_config(), client);
    let mut debug_output = String::new();
    for _ in 0..4 {
        while let Some(bytes) = pair.client.poll_output() {
            let (first, second) = bytes.split_at(bytes.len() - 1);
            pair.server.handle_bytes(pair.time, first).unwrap();
            debug_output += &format!("{:?} {:?}", pair.client, pair.server);
            pair.server.handle_bytes(pair.time, second).unwrap();
        }
        if let Some(Event::ChannelRequested(_)) = pair.server.poll_event() {
            pair.server.channel_accepted(ServerChannelConfig::default()).unwrap();
        }
        while let Some(bytes) = pair.server.poll_output() {
            pair.client.handle_bytes(pair.time, &bytes).unwrap();
        }
        debug_output += &format!("{:?} {:?}", pair.client, pair.server);
    }
    assert!(debug_output.contains("Calling"), "the handshake reached MQCONN");
    assert!(!debug_output.contains("passw0rd"));
}
