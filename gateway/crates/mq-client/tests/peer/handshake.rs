//! Tests of the handshake and its failures: status codes, MQCONN refusals, passwords, failed negotiation, and
//! a disconnect or timeout at each step.

use std::time::Duration;

use mq_client::{ClientError, ConnectOptions, Connection, Password};
use mq_wire::{Reason, StatusCode};
use tokio::io::AsyncWriteExt;

use crate::coding::Coding;
use crate::config::PeerConfig;
use crate::conversation::Peer;
use crate::layout::Fields;
use crate::pair::{connect_error, connected_with, options};
use crate::segment::{self, Header, Segment};
use crate::structures::{FCNO, ID};

/// Returns the reason code that IBM's Java client reports for a status code. The one difference is that 0x14
/// maps to 2035.
fn expected_reason(code: u32) -> u32 {
    match code {
        0x01 => 2540,
        0x02 | 0x0A..=0x12 => 2539,
        0x14 => 2035,
        0x16 | 0x17 => 2537,
        0x18 | 0x19 | 0x1C => 2397,
        0x20 => 2543,
        0x25 => 2025,
        _ => 2059,
    }
}

#[tokio::test]
async fn every_status_maps_to_reason_code() {
    for code in (0x01..=0x30).chain(0xF0..=0xF4).chain([0x1234_5678]) {
        for (config, length) in [(PeerConfig::default(), 8), (PeerConfig::default().big_endian(), 12)] {
            let error = connect_error(
                config,
                |_| {},
                |peer| async move {
                    let mut socket = peer.accept_socket().await;
                    let first = Segment::read(&mut socket).await.unwrap();
                    let coding = peer.config.coding;
                    let mut body = coding.u32(length).to_vec();
                    body.extend(coding.u32(code));
                    body.resize(length as usize, 0);
                    let segment_type = segment::STATUS;
                    Segment { coding, segment_type, cf1: 0x0A, body, ..first }.write(&mut socket).await;
                    // Read until the client closes, with or without a final STATUS.
                    while Segment::read(&mut socket).await.is_some() {}
                },
            )
            .await;
            assert!(matches!(error, ClientError::Channel { .. }), "{error}");
            assert_eq!(error.status(), Some(StatusCode(code)));
            assert_eq!(error.reason().0 as u32, expected_reason(code), "{code:02X}");
            assert!(error.is_broken() && !error.is_in_doubt());
        }
    }
}

/// The queue manager refuses after negotiation, after USERID, or after the password.
#[tokio::test]
async fn refusal_after_negotiation_is_reported() {
    for step in 0..3 {
        let with_password = |options: &mut ConnectOptions| options.password = Some(Password::new("secret"));
        let error = connect_error(PeerConfig::default(), with_password, |peer| async move {
            let mut conversation = peer.accept_negotiated().await;
            if step > 0 {
                let user = conversation.read_segment().await.unwrap();
                assert_eq!(user.segment_type, segment::USERID);
            }
            if step > 1 {
                let caut = conversation.read_segment().await.unwrap();
                assert_eq!(caut.segment_type, segment::CONAUTH_INFO);
            }
            conversation.send_status(0x14, 0x0A).await;
            while conversation.read_segment().await.is_some() {}
        })
        .await;
        assert_eq!((error.reason().0, error.status()), (2035, Some(StatusCode(0x14))), "step {step}");
        assert!(!error.to_string().contains("secret"));
    }
}

#[tokio::test]
async fn mqconn_refusal_is_reported_with_any_body() {
    for reason in [2035, 2058, 2059, 2161, 2162, 2025, 2002, 2063, 2577, 2202] {
        for has_body in [true, false] {
            let set_qmgr_name =
                |options: &mut ConnectOptions| options.qmgr_name = "QM.WANTED".parse().unwrap();
            let error = connect_error(PeerConfig::default().big_endian(), set_qmgr_name, |peer| async move {
                let mut conversation = peer.accept_with_credentials().await;
                let call = conversation.expect_call(0x81).await;
                conversation.check_connect(&call);
                assert_eq!(call.coding.text(&call.body[..48]), "QM.WANTED");
                assert_eq!(call.coding.text(&call.body[48..76]), "demo.Main");
                match has_body {
                    true => conversation.reply_to_connect(&call, 2, reason).await,
                    false => conversation.fail(&call, reason).await,
                }
                let end = conversation.read_segment().await.unwrap();
                assert_eq!((end.segment_type, end.cf1, end.body.len()), (segment::STATUS, 0x38, 0));
                conversation.expect_eof().await;
            })
            .await;
            assert!(matches!(error, ClientError::Refused { .. }), "{error}");
            assert_eq!(error.reason().0 as u32, reason);
            assert!(error.to_string().contains("QM.WANTED"), "{error}");
        }
    }
}

/// Queue managers on z/OS reply to MQCONN in big-endian EBCDIC, regardless of what the header declares.
#[tokio::test]
async fn decodes_z_os_mqconn_reply() {
    let (header, actual) =
        (Coding { big_endian: false, ccsid: 819 }, Coding { big_endian: true, ccsid: 500 });
    for (length, comp_code, reason) in
        [(260, 0, 0), (120, 0, 0), (332, 2, 2035), (0, 2, 2058), (112, 1, 2002)]
    {
        let peer = Peer::listen(PeerConfig::default()).await;
        let options = options(&peer);
        let script = async {
            let mut conversation = peer.accept_with_credentials().await;
            let call = conversation.expect_call(0x81).await;
            let mut body = actual.chars("CSQ1", 48);
            body.extend(actual.chars("demo.Main", 28));
            body.extend([0; 36 + 8]);
            body.extend(FCNO.write(&Fields::new(2).set("ConnTag", CONNECTION_TAG), actual));
            body.truncate(length);
            let mut segment = conversation.reply_segments(&call, 0, 0, 0, &body).remove(0);
            assert_eq!(segment.coding, header);
            segment.body[4..8].copy_from_slice(&actual.u32(comp_code));
            segment.body[8..12].copy_from_slice(&actual.u32(reason));
            segment.write(&mut conversation.socket).await;
            while conversation.read_segment().await.is_some() {}
        };
        let client = async {
            match Connection::connect(&options).await {
                Ok(connection) => {
                    assert_ne!(comp_code, 2);
                    assert_eq!(connection.qmgr_name().to_string(), crate::config::QUEUE_MANAGER);
                    let tagged =
                        if length >= 260 { CONNECTION_TAG[..24].try_into().unwrap() } else { [0; 24] };
                    assert_eq!(connection.connection_id(), tagged);
                }
                Err(error) => assert_eq!((comp_code, error.reason().0 as u32), (2, reason), "{error}"),
            }
        };
        tokio::join!(client, script);
    }
}

const CONNECTION_TAG: [u8; 128] = [0x77; 128];

#[tokio::test]
async fn sends_credentials_in_clear_text() {
    let plain = PeerConfig::default();
    for config in [
        plain.clone(),
        plain.clone().big_endian().ccsid(500),
        plain.clone().ccsid(1208),
        plain.fap(10).ccsid(850),
    ] {
        let change = |options: &mut ConnectOptions| {
            options.user = "ren\u{e9}e".to_owned();
            options.password = Some(Password::new("Pass w0rd, a longer one than twelve {}"));
        };
        let (connection, peer) = connected_with(config, change).await;
        let (user, password) = peer.credentials.clone().unwrap();
        assert_eq!(user, "renée", "CCSID {}", peer.config.coding.ccsid);
        assert_eq!(password, "Pass w0rd, a longer one than twelve {}");
        assert_eq!(peer.user.as_ref().unwrap().text("Password"), "", "USERID has no password");
        drop(connection);
        peer.expect_eof().await;
    }
}

/// The client accepts the same acknowledgements as IBM's Java client, and no others.
#[tokio::test]
async fn accepts_only_valid_password_acknowledgements() {
    for (cf1, is_valid) in [(0x00, true), (0x30, true), (0x40, true), (0x02, false), (0x0A, false)] {
        let peer = Peer::listen(PeerConfig::default()).await;
        let options = ConnectOptions { password: Some(Password::new("x")), ..options(&peer) };
        let script = async {
            let mut conversation = peer.accept_negotiated().await;
            for expected in [segment::USERID, segment::CONAUTH_INFO] {
                assert_eq!(conversation.read_segment().await.unwrap().segment_type, expected);
            }
            conversation.send_control(segment::STATUS, cf1, &[]).await;
            if is_valid {
                let call = conversation.expect_call(0x81).await;
                conversation.reply_to_connect(&call, 0, 0).await;
            } else {
                while conversation.read_segment().await.is_some() {}
            }
        };
        let (outcome, ()) = tokio::join!(Connection::connect(&options), script);
        assert_eq!(outcome.is_ok(), is_valid, "{cf1:02X}: {:?}", outcome.err());
    }
}

/// Covers responses to the first proposal that no client can accept.
#[tokio::test]
async fn unacceptable_response_fails_negotiation() {
    type Fault = fn(Fields) -> Fields;
    let faults: [(&str, Fault); 5] = [
        ("FAP level", |id| id.set("FapLevel", 1)),
        ("MaxTransmissionSize", |id| id.set("MaxTransmissionSize", 100)),
        ("MaxTransmissionSize", |id| id.set("MaxTransmissionSize", 0)),
        ("ConvPerSocket", |id| id.set("ConvPerSocket", 10)),
        ("rounds", |id| id.set("ErrFlags1", 0xFF)),
    ];
    for (expected_text, fault) in faults {
        let error = connect_error(
            PeerConfig::default(),
            |_| {},
            |peer| async move {
                let mut socket = peer.accept_socket().await;
                let mut rounds = 0;
                while let Some(request) = Segment::read(&mut socket).await {
                    if request.segment_type == segment::STATUS {
                        continue;
                    }
                    rounds += 1;
                    assert!(rounds < 10, "negotiation does not terminate");
                    let id = fault(ID.read_truncated(&request.body, 0, request.coding));
                    let body = ID.write_truncated(&id, request.body.len(), request.coding);
                    Segment { cf1: 0x02, body, ..request }.write(&mut socket).await;
                }
            },
        )
        .await;
        assert!(error.to_string().contains(expected_text), "{expected_text}: {error}");
        assert_eq!(error.reason(), Reason::CHANNEL_CONFIG_ERROR);
    }
}

/// The client does not adopt values that are higher than those it proposed.
#[tokio::test]
async fn server_cannot_raise_client_limits() {
    let peer = Peer::listen(PeerConfig::default()).await;
    let options = ConnectOptions { max_msg_length: 5000, heartbeat_s: 1, ..options(&peer) };
    let script = async {
        let mut socket = peer.accept_socket().await;
        let mut replies = 0;
        while let Some(request) = Segment::read(&mut socket).await {
            if request.segment_type == segment::INITIAL_DATA {
                let id = ID.read_truncated(&request.body, 0, request.coding);
                assert_eq!((id.number("FapLevel"), id.number("MaxMsgSize")), (12, 5000));
                assert_eq!(id.number("MaxTransmissionSize"), 32748);
                let raised = id.set("FapLevel", 17).set("MaxMsgSize", u32::MAX);
                let raised = raised.set("MaxTransmissionSize", 1_000_000).set("CapFlags3", 0xFF);
                let body = ID.write_truncated(&raised, request.body.len(), request.coding);
                let cf1 = if replies == 0 { 0x02 } else { 0x00 };
                replies += 1;
                Segment { cf1, body, ..request }.write(&mut socket).await;
            } else if request.segment_type == 0x81 {
                Segment { segment_type: 0x91, ..request }.write(&mut socket).await;
            }
        }
    };
    let client = async {
        let connection = Connection::connect(&options).await.unwrap();
        let terms = connection.terms();
        assert_eq!((terms.fap_level, terms.max_msg_length, terms.segment_bytes_max), (12, 5000, 32748));
    };
    tokio::join!(client, script);
}

/// The point in the handshake at which a fault is injected.
#[derive(Clone, Copy, Debug, PartialEq)]
enum HandshakeStep {
    Accepted,
    InitialDataRead,
    PartialResponse,
    Negotiated,
    UserIdRead,
    Connecting,
    PartialConnectReply,
}

const STEPS: [HandshakeStep; 7] = [
    HandshakeStep::Accepted,
    HandshakeStep::InitialDataRead,
    HandshakeStep::PartialResponse,
    HandshakeStep::Negotiated,
    HandshakeStep::UserIdRead,
    HandshakeStep::Connecting,
    HandshakeStep::PartialConnectReply,
];

/// Runs the handshake up to `step`, and returns the socket for the test to keep or close.
async fn handshake_up_to(step: HandshakeStep, peer: &Peer) -> tokio::net::TcpStream {
    if step <= HandshakeStep::PartialResponse {
        let mut socket = peer.accept_socket().await;
        if step > HandshakeStep::Accepted {
            let first = Segment::read(&mut socket).await.unwrap();
            if step == HandshakeStep::PartialResponse {
                socket.write_all(&first.bytes()[..100]).await.unwrap();
            }
        }
        return socket;
    }
    let mut conversation = peer.accept_negotiated().await;
    if step > HandshakeStep::Negotiated {
        conversation.read_credentials().await;
    }
    if step > HandshakeStep::UserIdRead {
        let call = conversation.expect_call(0x81).await;
        if step > HandshakeStep::Connecting {
            let bytes = conversation.reply_segments(&call, 0, 0, 0, &call.body.clone())[0].bytes();
            conversation.socket.write_all(&bytes[..200]).await.unwrap();
        }
    }
    conversation.socket
}

impl PartialOrd for HandshakeStep {
    fn partial_cmp(&self, other: &HandshakeStep) -> Option<std::cmp::Ordering> {
        (*self as usize).partial_cmp(&(*other as usize))
    }
}

#[tokio::test]
async fn disconnect_fails_handshake_at_every_step() {
    for step in STEPS {
        let error = connect_error(
            PeerConfig::default(),
            |_| {},
            |peer| async move {
                let mut socket = handshake_up_to(step, &peer).await;
                socket.shutdown().await.unwrap();
                // Drain the client's output, so that a reset does not overtake the end of the stream.
                while Segment::read(&mut socket).await.is_some() {}
            },
        )
        .await;
        assert_eq!(error.reason(), Reason::CONNECTION_BROKEN, "{step:?}: {error}");
        assert!(error.is_broken() && error.status().is_none());
    }
}

#[tokio::test]
async fn handshake_times_out_at_every_step() {
    for step in STEPS {
        let short_timeout =
            |options: &mut ConnectOptions| options.connect_timeout = Duration::from_millis(100);
        let error = connect_error(PeerConfig::default(), short_timeout, |peer| async move {
            let mut socket = handshake_up_to(step, &peer).await;
            while Segment::read(&mut socket).await.is_some() {}
        })
        .await;
        assert_eq!(error.reason(), Reason::CONNECTION_BROKEN, "{step:?}: {error}");
        assert!(error.to_string().contains("timed out"), "{step:?}: {error}");
    }
}

/// Covers segment types that are invalid as a response to the first proposal.
#[tokio::test]
async fn unexpected_segment_fails_handshake() {
    for segment_type in [0x02, 0x04, 0x07, 0x08, 0x0D, 0x0F, 0x91, 0x95, 0xB1, 0xFF] {
        let error = connect_error(
            PeerConfig::default(),
            |_| {},
            |peer| async move {
                let mut socket = peer.accept_socket().await;
                let first = Segment::read(&mut socket).await.unwrap();
                Segment { segment_type, cf1: 0x30, header: Header::Tsh, ..first }.write(&mut socket).await;
                while Segment::read(&mut socket).await.is_some() {}
            },
        )
        .await;
        assert!(matches!(error, ClientError::Channel { .. }), "{segment_type:02X}: {error}");
        assert_eq!(error.reason(), Reason::CONNECTION_BROKEN);
    }
}
