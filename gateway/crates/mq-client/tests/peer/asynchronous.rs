//! Tests of asynchronous puts. If SPIREQUEST was negotiated, they get no reply, use ids from SPI RESERVE, and
//! are reported by MQSTAT. Otherwise they get a normal reply.

use bytes::Bytes;
use mq_client::ClientError;
use mq_wire::{CompCode, CorrelId, MessageFlags, Mqmd, Mqpmo, MsgId, PutOptions, Reason};

use crate::config::PeerConfig;
use crate::conversation::{Call, Conversation};
use crate::layout::Fields;
use crate::pair::{connected, connected_with, open, queue};
use crate::replies::full_md;
use crate::structures::STS;

const ASYNC: u32 = 0x1_0000;
const SYNC: u32 = 0x2_0000;
const RESERVE: u32 = 6;

fn pmo(options: PutOptions) -> Mqpmo {
    Mqpmo { options, ..Mqpmo::default() }
}

/// Receives an SPI QUERY and replies that only this verb is supported.
async fn support_verb(peer: &mut Conversation, verb: u32) {
    let call = peer.expect_call(0x8C).await;
    let coding = peer.coding();
    let numbers = |values: &[u32]| values.iter().flat_map(|value| coding.u32(*value)).collect::<Vec<_>>();
    let start = [numbers(&[1, 1, 256]), coding.chars("SPQU", 4), numbers(&[1, 12])].concat();
    assert_eq!(call.body, [start.clone(), coding.chars("SPQI", 4), numbers(&[1, 12])].concat());
    let body = [start, coding.chars("SPQO", 4), numbers(&[1, 36, 1, verb, 1, 1, 1, 1])].concat();
    peer.reply(&call, 0, 0, 0, &body).await;
}

/// Receives an SPI RESERVE and grants the given ids.
async fn grant_reservation(peer: &mut Conversation, granted: u32, counter: u32, base: [u8; 24]) {
    let call = peer.expect_call(0x8C).await;
    check_reserve(&call);
    let coding = peer.coding();
    let mut body = call.body[..12].to_vec();
    for (id, length) in [("SPRU", 12), ("SPRO", 44)] {
        body.extend(coding.chars(id, 4));
        body.extend(coding.u32(1));
        body.extend(coding.u32(length));
    }
    body.extend(coding.u32(granted));
    body.extend(coding.u32(counter));
    body.extend(base);
    peer.reply(&call, 0, 0, 0, &body).await;
}

fn check_reserve(call: &Call) {
    let coding = call.coding;
    let number = |at: usize| coding.read_u32(&call.body[at..]);
    assert_eq!([number(0), number(4), number(8)], [6, 1, 44]);
    assert_eq!(coding.text(&call.body[12..16]), "SPRU");
    assert_eq!([number(16), number(20)], [1, 12]);
    assert_eq!(coding.text(&call.body[24..28]), "SPRI");
    assert_eq!([number(28), number(32), number(36), number(40)], [1, 20, 24, 0xFF_FFFF]);
    assert_eq!(call.body.len(), 44);
}

#[tokio::test]
async fn async_puts_use_reserved_ids_without_replies() {
    for config in [PeerConfig::default().spi(), PeerConfig::default().spi().big_endian().ccsid(500)] {
        let (mut connection, mut peer) = connected(config).await;
        let handle = open(&mut connection, &mut peer, 2).await;
        let mut base = [0x41; 24];
        base[21..].copy_from_slice(&[0xFF, 0x77, 0x00]);
        let script = async {
            support_verb(&mut peer, RESERVE).await;
            // Grant only two ids, so that the third put needs a new reservation.
            grant_reservation(&mut peer, 2, 22, base).await;
            for number in 0..4_u8 {
                if number == 2 {
                    grant_reservation(&mut peer, 0x7F_FFFF, 22, [0x42; 24]).await;
                }
                let call = peer.expect_call(0x86).await;
                let put = call.body_reader(&peer).put();
                assert_eq!((call.handle, put.pmo.number("Options")), (2, ASYNC | 0x2));
                assert_eq!(put.data, [number; 100]);
                let id = put.md.bytes("MsgId");
                assert_eq!(id[20], if number < 2 { 0x41 } else { 0x42 });
                assert_eq!(put.md.bytes("CorrelId"), [0; 24]);
            }
            // Expect a put with its own id, then an MQPUT1 that requests a new MsgId and CorrelId.
            let call = peer.expect_call(0x86).await;
            assert_eq!(call.body_reader(&peer).put().md.bytes("MsgId"), [9; 24]);
            let call = peer.expect_call(0x87).await;
            assert_eq!(call.handle, u32::MAX);
            let mut reader = call.body_reader(&peer);
            let od = reader.od();
            let put = reader.put();
            assert_eq!((od.text("ObjectName"), put.pmo.number("Options")), ("ONE", ASYNC));
            assert_ne!(put.md.bytes("MsgId"), [9; 24], "a new MsgId was requested");
            assert_ne!(put.md.bytes("CorrelId"), [0; 24]);
            // A synchronous put sets SYNC_RESPONSE and gets a reply.
            let call = peer.expect_call(0x86).await;
            let put = call.body_reader(&peer).put();
            assert_eq!(put.pmo.number("Options"), SYNC | 0x4);
            peer.reply_to_put(&call, 0, 0, None, &put, &full_md(1)).await;
            reply_to_stat(&mut peer).await;
            let call = peer.expect_call(0x8A).await;
            peer.reply(&call, 0, 0, 0, &[]).await;
        };
        let client = async {
            let options = PutOptions::ASYNC_RESPONSE | PutOptions::SYNCPOINT;
            let mut ids = Vec::new();
            for number in 0..4_u8 {
                let data = Bytes::from(vec![number; 100]);
                let put = connection.put(handle, Mqmd::default(), pmo(options), data).await.unwrap();
                assert!(!put.answered);
                ids.push(put.md.msg_id.0);
            }
            assert_eq!(ids[0], base);
            assert_eq!(ids[1][21..], [0x00, 0x78, 0x00], "the counter carries into the next byte");
            assert_eq!(
                ids[2..],
                [[0x42; 24], {
                    let mut next = [0x42; 24];
                    next[21] = 0x43;
                    next
                }]
            );
            let own = Mqmd { msg_id: MsgId([9; 24]), ..Mqmd::default() };
            let put = connection.put(handle, own.clone(), pmo(options), Bytes::new()).await.unwrap();
            assert_eq!(put.md.msg_id, own.msg_id);
            let new_ids = PutOptions::ASYNC_RESPONSE | PutOptions::NEW_MSG_ID | PutOptions::NEW_CORREL_ID;
            let put = connection.put1(queue("ONE"), own, pmo(new_ids), Bytes::new()).await.unwrap();
            assert!(!put.answered && put.md.msg_id != MsgId([9; 24]) && put.md.correl_id != CorrelId::NONE);
            let put = connection.put(handle, Mqmd::default(), pmo(PutOptions::NO_SYNCPOINT), Bytes::new());
            assert!(put.await.unwrap().answered);
            check_stat(connection.stat().await.unwrap());
            connection.commit().await.unwrap();
        };
        tokio::join!(client, script);
    }
}

async fn reply_to_stat(peer: &mut Conversation) {
    let call = peer.expect_call(0x8D).await;
    assert_eq!((call.handle, call.body.len()), (0, 228));
    let mut reader = call.body_reader(peer);
    let (kind, sts) = (reader.number(), reader.sts());
    reader.finish();
    assert_eq!((kind, sts.version), (0, 1));
    let sts = Fields::new(1)
        .set("CompCode", 2)
        .set("Reason", 2053)
        .set("PutSuccessCount", 10)
        .set("PutWarningCount", 2)
        .set("PutFailureCount", 3)
        .set("ObjectType", 1)
        .set("ObjectName", "FULL.QUEUE")
        .set("ObjectQMgrName", "QM.A")
        .set("ResolvedObjectName", "FULL.BASE")
        .set("ResolvedQMgrName", "QM.B");
    let body = [peer.coding().u32(0).to_vec(), STS.write(&sts, peer.coding())].concat();
    peer.reply(&call, 0, 0, 0, &body).await;
}

fn check_stat(puts: mq_client::AsyncPuts) {
    assert_eq!((puts.cc, puts.reason), (CompCode::FAILED, Reason::Q_FULL));
    assert_eq!((puts.successes, puts.warnings, puts.failures), (10, 2, 3));
    let object = puts.object;
    let names = [object.name.to_string(), object.resolved_name.to_string()];
    assert_eq!(names, ["FULL.QUEUE", "FULL.BASE"]);
    let managers = [object.q_mgr_name.to_string(), object.resolved_q_mgr_name.to_string()];
    assert_eq!(managers, ["QM.A", "QM.B"]);
}

/// If SPIREQUEST was not offered or not accepted, the option is sent unchanged and the client waits for the
/// reply.
#[tokio::test]
async fn async_put_awaits_reply_without_spirequest() {
    let not_offered = |options: &mut mq_client::ConnectOptions| options.asynchronous_puts = false;
    for offered in [true, false] {
        let config = if offered { PeerConfig::default() } else { PeerConfig::default().spi() };
        let (mut connection, mut peer) =
            if offered { connected(config).await } else { connected_with(config, not_offered).await };
        assert!(!connection.terms().unanswered_puts);
        let script = async {
            let call = peer.expect_call(0x86).await;
            let put = call.body_reader(&peer).put();
            assert_eq!((put.pmo.number("Options"), put.md.bytes("MsgId")), (ASYNC, &[0; 24][..]));
            peer.reply_to_put(&call, 0, 0, None, &put, &full_md(1)).await;
            reply_to_stat(&mut peer).await;
        };
        let client = async {
            let options = pmo(PutOptions::ASYNC_RESPONSE);
            let put = connection.put(2, Mqmd::default(), options, Bytes::new()).await.unwrap();
            assert!(put.answered && !put.md.msg_id.is_none());
            check_stat(connection.stat().await.unwrap());
        };
        tokio::join!(client, script);
    }
}

/// A put must wait for its reply if no ids can be reserved, or if the queue manager has to generate a group
/// id.
#[tokio::test]
async fn put_needing_generated_ids_awaits_reply() {
    let (mut connection, mut peer) = connected(PeerConfig::default().spi()).await;
    let script = async {
        // QUERY is refused, QUERY does not list RESERVE, and RESERVE is refused.
        for verb in [None, Some(1), Some(RESERVE)] {
            if let Some(verb) = verb {
                support_verb(&mut peer, verb).await;
            }
            if verb != Some(1) {
                let call = peer.expect_call(0x8C).await;
                peer.fail(&call, 2298).await;
            }
            let call = peer.expect_call(0x86).await;
            let put = call.body_reader(&peer).put();
            assert_eq!(put.pmo.number("Options"), SYNC);
            peer.reply_to_put(&call, 0, 0, None, &put, &full_md(1)).await;
        }
        for _ in 0..2 {
            let call = peer.expect_call(0x86).await;
            let put = call.body_reader(&peer).put();
            assert_eq!(put.pmo.number("Options") & (SYNC | ASYNC), SYNC);
            peer.reply_to_put(&call, 0, 0, None, &put, &full_md(2)).await;
        }
    };
    let client = async {
        let asynchronous = PutOptions::ASYNC_RESPONSE;
        for _ in 0..3 {
            let put = connection.put(2, Mqmd::default(), pmo(asynchronous), Bytes::new()).await.unwrap();
            assert!(put.answered);
        }
        let md = Mqmd { version: 2, ..Mqmd::default() };
        let logical = pmo(asynchronous | PutOptions::LOGICAL_ORDER);
        assert!(connection.put(2, md.clone(), logical, Bytes::new()).await.unwrap().answered);
        let grouped = Mqmd { msg_flags: MessageFlags::MSG_IN_GROUP, ..md };
        assert!(connection.put(2, grouped, pmo(asynchronous), Bytes::new()).await.unwrap().answered);
    };
    tokio::join!(client, script);
}

/// An unusable reservation is a protocol violation, because ids derived from it would not be unique.
#[tokio::test]
async fn invalid_reservation_breaks_connection() {
    for (granted, counter) in [(0, 22), (5, 0), (5, 24), (5, u32::MAX)] {
        let (mut connection, mut peer) = connected(PeerConfig::default().spi()).await;
        let script = async {
            support_verb(&mut peer, RESERVE).await;
            grant_reservation(&mut peer, granted, counter, [1; 24]).await;
        };
        let put = connection.put(2, Mqmd::default(), pmo(PutOptions::ASYNC_RESPONSE), Bytes::new());
        let (outcome, ()) = tokio::join!(put, script);
        assert_eq!(outcome.unwrap_err().reason(), Reason::CONNECTION_BROKEN, "{granted} from {counter}");
        assert!(!connection.is_usable());
    }
}

/// The outbox relies on this error to fall back to synchronous puts.
#[tokio::test]
async fn unanswered_query_breaks_connection() {
    let no_patience =
        |options: &mut mq_client::ConnectOptions| options.reply_timeout = std::time::Duration::ZERO;
    let (mut connection, _peer) = connected_with(PeerConfig::default().spi(), no_patience).await;
    let error = connection.reserve_ids(1).await.unwrap_err();
    assert!(matches!(error, ClientError::Broken { call: "SPI QUERY", .. }), "{error}");
}

/// Long asynchronous puts are split into segments as usual, and the next call follows them in order.
#[tokio::test]
async fn long_async_puts_arrive_in_order() {
    let (mut connection, mut peer) = connected(PeerConfig::default().spi().max_segment_bytes(2048)).await;
    let script = async {
        support_verb(&mut peer, RESERVE).await;
        grant_reservation(&mut peer, 1000, 23, [3; 24]).await;
        for number in 0..50_u8 {
            let call = peer.expect_call(0x86).await;
            let put = call.body_reader(&peer).put();
            assert!(put.data == vec![number; 50_000], "{number}");
        }
        let call = peer.expect_call(0x8A).await;
        peer.reply(&call, 0, 0, 0, &[]).await;
    };
    let client = async {
        for number in 0..50_u8 {
            let options = pmo(PutOptions::ASYNC_RESPONSE | PutOptions::SYNCPOINT);
            let data = Bytes::from(vec![number; 50_000]);
            connection.put(2, Mqmd::default(), options, data).await.unwrap();
        }
        connection.commit().await.unwrap();
    };
    tokio::join!(client, script);
}

#[tokio::test]
async fn buffered_puts_are_flushed_in_order() {
    let (mut connection, mut peer) = connected(PeerConfig::default().spi()).await;
    let handle = open(&mut connection, &mut peer, 2).await;
    connection.gather_puts(2_000);
    for number in 1..=10 {
        let syncpoint = if number < 10 { PutOptions::SYNCPOINT } else { PutOptions::NO_SYNCPOINT };
        let md = Mqmd { msg_id: MsgId([number; 24]), ..Mqmd::default() };
        let put =
            connection.put(handle, md, pmo(syncpoint | PutOptions::ASYNC_RESPONSE), vec![number].into());
        assert!(!put.await.unwrap().answered);
    }
    for number in 1..=10 {
        assert_eq!(peer.expect_call(0x86).await.body_reader(&peer).put().data, [number]);
    }
}
