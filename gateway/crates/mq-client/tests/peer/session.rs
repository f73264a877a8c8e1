//! Runs a complete session against each FAP level, byte order, code page and size limit, as separate tests.

use bytes::Bytes;
use mq_wire::{CloseOptions, GetOptions, Mqgmo, Mqmd, Mqpmo, OpenOptions, PutOptions, Reason, Selector};

use crate::config::{CONNECTION_ID, PeerConfig, QUEUE_MANAGER};
use crate::layout::Fields;
use crate::pair::{connected, queue};
use crate::replies::full_md;

macro_rules! sessions {
    ($($name:ident: $setting:expr;)+) => {$(
        #[tokio::test]
        async fn $name() {
            run_session($setting).await;
        }
    )+};
}

fn peer() -> PeerConfig {
    PeerConfig::default()
}

sessions! {
    little_endian_fap_12: peer();
    big_endian_fap_12: peer().big_endian();
    fap_4: peer().fap(4);
    fap_8: peer().fap(8);
    fap_9: peer().fap(9);
    fap_10: peer().fap(10);
    fap_13_is_limited_to_offered_level: peer().fap(13);
    fap_14_is_limited_to_offered_level: peer().fap(14);
    fap_4_big_endian: peer().fap(4).big_endian();
    fap_9_big_endian: peer().fap(9).big_endian();
    code_page_437: peer().ccsid(437);
    code_page_850: peer().ccsid(850);
    code_page_850_big_endian: peer().ccsid(850).big_endian();
    code_page_1208: peer().ccsid(1208);
    ebcdic_big_endian: peer().ccsid(500).big_endian();
    ebcdic_little_endian: peer().ccsid(500);
    ebcdic_fap_4: peer().ccsid(500).big_endian().fap(4);
    ebcdic_fap_9: peer().ccsid(500).big_endian().fap(9);
    channel_with_sharing: peer().shared(10);
    spi_agreed: peer().spi();
    spi_agreed_big_endian: peer().spi().big_endian();
    short_segments: peer().max_segment_bytes(2048);
    short_messages: peer().max_message_bytes(100);
    frequent_heartbeats: peer().heartbeat(1);
    no_heartbeats: peer().heartbeat(0);
    response_of_160_bytes: PeerConfig { response_bytes: Some(160), ..peer() };
    response_of_240_bytes: PeerConfig { response_bytes: Some(240), ..peer() };
    connect_reply_of_112_bytes: PeerConfig { connect_body_length: Some(112), ..peer() };
    connect_reply_of_120_bytes: PeerConfig { connect_body_length: Some(120), ..peer() };
    connect_reply_of_260_bytes: PeerConfig { connect_body_length: Some(260), ..peer() };
    connect_reply_of_460_bytes: PeerConfig { connect_body_length: Some(460), ..peer() };
    connect_reply_of_472_bytes: PeerConfig { connect_body_length: Some(472), ..peer() };
    single_negotiation_round: PeerConfig { accepts_first_proposal: true, message_bytes_max: u32::MAX, fap: 12, spi: true, ..peer() }.heartbeat(1);
}

/// Connects, opens, puts, gets, inquires, sets, commits, closes and disconnects.
async fn run_session(config: PeerConfig) {
    let (mut connection, mut peer) = connected(config.clone()).await;
    assert_eq!(connection.qmgr_name().to_string(), QUEUE_MANAGER);
    let has_connection_id = peer.config.connect_body_length.unwrap_or(260) >= 260 && peer.fap() >= 7;
    assert_eq!(connection.connection_id(), if has_connection_id { CONNECTION_ID } else { [0; 24] });
    let terms = connection.terms();
    assert_eq!(u32::from(terms.fap_level), peer.accepted_data.number("FapLevel"));
    assert_eq!(terms.max_msg_length, peer.accepted_data.number("MaxMsgSize"));
    assert_eq!(terms.segment_bytes_max, peer.accepted_data.number("MaxTransmissionSize"));
    assert_eq!(terms.unanswered_puts, config.spi);
    let user = peer.user.clone().unwrap();
    assert_eq!(user.text("UserId"), "ALEXANDRA.LO", "the first twelve, in upper case");
    assert_eq!(user.text("Password"), "");
    if peer.fap() >= 5 {
        assert_eq!(user.text("LongUserId"), "Alexandra.Long-Name");
        assert_eq!((user.number("SidLength"), user.bytes("Sid")), (0, &[0; 38][..]));
    }
    assert_eq!(peer.credentials, None);

    let script = async {
        let call = peer.expect_call(0x83).await;
        let (od, options) = peer.reply_to_open(&call, 2).await;
        assert_eq!((od.number("ObjectType"), od.text("ObjectName"), options), (1, "APP.QUEUE", 0x2031));
        assert_eq!(call.body.len(), if peer.fap() < 9 { 172 } else { 200 }, "FOPA from FAP 9 on");

        let call = peer.expect_call(0x86).await;
        assert_eq!(call.handle, 2);
        let put = call.body_reader(&peer).put();
        assert_eq!((put.md.version, put.md.text("Format"), put.md.number("Expiry")), (1, "", u32::MAX));
        let sync = if config.spi { 0x2_0000 } else { 0 };
        assert_eq!((put.pmo.version, put.pmo.number("Options")), (1, 0x2 | sync));
        assert_eq!(put.data, b"hello");
        peer.reply_to_put(&call, 0, 0, None, &put, &full_md(1)).await;

        let call = peer.expect_call(0x85).await;
        let mut reader = call.body_reader(&peer);
        let (md, gmo, length) = (reader.md(), reader.gmo(), reader.number());
        reader.finish();
        assert_eq!((call.handle, length), (2, 1000.min(config.message_bytes_max)));
        assert_eq!((md.version, gmo.version), (1, 1));
        assert_eq!((gmo.number("Options"), gmo.number("WaitInterval")), (0x3, 5000));
        let gmo = gmo.set("ResolvedQName", "APP.QUEUE");
        let body = peer.get_reply_body(&full_md(1), &gmo, 7, b"welcome");
        peer.reply(&call, 0, 0, 2, &body).await;

        let call = peer.expect_call(0x89).await;
        let mut reader = call.body_reader(&peer);
        let requested = reader.selectors();
        reader.finish();
        assert_eq!(
            (requested.selectors.as_slice(), requested.integers, requested.chars),
            (&[3, 2016][..], 1, 48)
        );
        let mut body = requested.echo(peer.coding());
        body.extend(peer.coding().u32(17));
        body.extend(peer.coding().chars("APP.QUEUE", 48));
        peer.reply(&call, 0, 0, 2, &body).await;

        let call = peer.expect_call(0x88).await;
        let mut reader = call.body_reader(&peer);
        let requested = reader.selectors();
        assert_eq!(
            (requested.selectors.as_slice(), requested.integers, requested.chars),
            (&[10, 2023][..], 1, 64)
        );
        assert_eq!((reader.number(), reader.text(64)), (1, "some data".to_owned()));
        reader.finish();
        peer.reply(&call, 0, 0, 2, &[]).await;

        for kind in [0x8A, 0x8B] {
            let call = peer.expect_call(kind).await;
            assert!(call.body.is_empty());
            peer.reply(&call, 0, 0, 0, &[]).await;
        }
        let call = peer.expect_call(0x84).await;
        let mut reader = call.body_reader(&peer);
        assert_eq!((call.handle, reader.number()), (2, 1));
        reader.finish();
        peer.reply(&call, 0, 0, u32::MAX, &[]).await;
        peer.expect_disconnect().await;
    };
    let client = async {
        let options = OpenOptions::INPUT_AS_Q_DEF
            | OpenOptions::OUTPUT
            | OpenOptions::INQUIRE
            | OpenOptions::FAIL_IF_QUIESCING;
        let queue = connection.open(queue("APP.QUEUE"), options).await.unwrap();
        assert_eq!((queue.handle, queue.reason), (2, Reason::NONE));
        let pmo = Mqpmo { options: PutOptions::SYNCPOINT, ..Mqpmo::default() };
        let put = connection.put(2, Mqmd::default(), pmo, "hello".into()).await.unwrap();
        assert!(put.answered);
        assert_eq!(put.md.put_appl_name.to_string(), "demo.Main");
        assert_eq!(put.pmo.resolved_q_name.to_string(), "RESOLVED.Q");
        assert_eq!(put.pmo.resolved_q_mgr_name.to_string(), "QM.RESOLVED");
        let gmo = Mqgmo {
            options: GetOptions::WAIT | GetOptions::SYNCPOINT,
            wait_interval: 5000,
            ..Mqgmo::default()
        };
        let got = connection.get(2, Mqmd::default(), gmo, 1000).await.unwrap().unwrap();
        assert_eq!((got.data, got.total_length), (Bytes::from("welcome"), 7));
        assert_eq!(got.gmo.resolved_q_name.to_string(), "APP.QUEUE");
        assert_eq!(got.md.reply_to_q.to_string(), "REPLY.Q");
        let selectors = vec![Selector::IA_CURRENT_Q_DEPTH, Selector::CA_Q_NAME];
        let found = connection.inquire(2, selectors, 48).await.unwrap();
        assert_eq!((found.ints, found.chars), (vec![17], format!("{:48}", "APP.QUEUE").into_bytes()));
        let selectors = vec![Selector(10), Selector(2023)];
        let data = format!("{:64}", "some data").into_bytes();
        connection.set(2, selectors, vec![1], data).await.unwrap();
        connection.commit().await.unwrap();
        connection.back().await.unwrap();
        connection.close(2, CloseOptions::DELETE).await.unwrap();
        connection.disconnect().await.unwrap();
    };
    tokio::join!(client, script);
}

#[tokio::test]
async fn client_proposes_expected_initial_data() {
    let (_connection, peer) = connected(PeerConfig::default()).await;
    let id: &Fields = &peer.proposed;
    assert_eq!(id.number("FapLevel"), 12);
    assert_eq!(id.number("CapFlags1"), 0x26);
    assert_eq!(id.number("CapFlags2"), 0x41, "as IBM's client, without XA");
    assert_eq!(id.number("CapFlags3"), 0);
    assert_eq!(id.number("MaxTransmissionSize"), 32748);
    assert_eq!(id.number("MaxMsgSize"), 104_857_600);
    assert_eq!(id.number("ConvPerSocket"), 0);
    assert_eq!(id.text("QMgrName"), "");
    assert_eq!(id.number("EFLLength"), 0x6A);
}
