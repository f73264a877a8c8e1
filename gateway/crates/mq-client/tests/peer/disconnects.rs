//! Breaks the connection during each call: before the reply, in the middle of it, with a STATUS, or with an
//! invalid reply. The call must fail with reason 2009, and the connection must become unusable.

use std::time::Duration;

use bytes::Bytes;
use mq_client::{ClientError, ConnectOptions, Connection};
use mq_wire::{
    CloseOptions, Mqgmo, Mqmd, Mqpmo, MsgId, OpenOptions, PutOptions, Reason, Selector, StatusCode,
};
use tokio::io::AsyncWriteExt;

use crate::config::PeerConfig;
use crate::pair::{connected, connected_with, queue};

const CALLS: [(u8, &str); 10] = [
    (0x83, "MQOPEN"),
    (0x84, "MQCLOSE"),
    (0x85, "MQGET"),
    (0x86, "MQPUT"),
    (0x87, "MQPUT1"),
    (0x88, "MQSET"),
    (0x89, "MQINQ"),
    (0x8A, "MQCMIT"),
    (0x8B, "MQBACK"),
    (0x8D, "MQSTAT"),
];

async fn call(connection: &mut Connection, kind: u8) -> Result<(), ClientError> {
    let pmo = Mqpmo::default();
    match kind {
        0x83 => connection.open(queue("Q"), OpenOptions::OUTPUT).await.map(drop),
        0x84 => connection.close(2, CloseOptions::empty()).await.map(drop),
        0x85 => connection.get(2, Mqmd::default(), Mqgmo::default(), 10).await.map(drop),
        0x86 => connection.put(2, Mqmd::default(), pmo, Bytes::new()).await.map(drop),
        0x87 => connection.put1(queue("Q"), Mqmd::default(), pmo, Bytes::new()).await.map(drop),
        0x88 => connection.set(2, vec![Selector(9)], vec![0], vec![]).await.map(drop),
        0x89 => connection.inquire(2, vec![Selector(9)], 0).await.map(drop),
        0x8A => connection.commit().await,
        0x8B => connection.back().await,
        _ => connection.stat().await.map(drop),
    }
}

/// The fault that the peer injects instead of replying.
#[derive(Clone, Copy, Debug)]
enum Fault {
    NoReply,
    PartialReply,
    Status(u32),
    WrongReply,
    Garbage,
    TruncatedBody,
}

#[tokio::test]
async fn every_fault_breaks_every_call() {
    let faults = [
        Fault::NoReply,
        Fault::PartialReply,
        Fault::Status(0x05),
        Fault::Status(0x07),
        Fault::Status(0x1234),
        Fault::WrongReply,
        Fault::Garbage,
        Fault::TruncatedBody,
    ];
    for (kind, name) in CALLS {
        for fault in faults {
            // A reply that normally has no body cannot be truncated.
            if matches!((kind, fault), (0x84 | 0x88 | 0x8A | 0x8B, Fault::TruncatedBody)) {
                continue;
            }
            let (mut connection, mut peer) = connected(PeerConfig::default().big_endian()).await;
            let script = async {
                let request = peer.expect_call(kind).await;
                match fault {
                    Fault::NoReply => {}
                    Fault::PartialReply => {
                        let bytes = peer.reply_segments(&request, 0, 0, 2, &[])[0].bytes();
                        peer.socket.write_all(&bytes[..43]).await.unwrap();
                    }
                    Fault::Status(code) => peer.send_status(code, 0x0A).await,
                    Fault::WrongReply => {
                        let mut segment = peer.reply_segments(&request, 0, 0, 2, &[]).remove(0);
                        segment.segment_type = if kind == 0x8A { 0x9B } else { 0x9A };
                        segment.write(&mut peer.socket).await;
                    }
                    Fault::Garbage => peer.socket.write_all(&[0xA5; 64]).await.unwrap(),
                    Fault::TruncatedBody => {
                        let body = vec![0; 3];
                        peer.reply(&request, 0, 0, 2, &body).await;
                    }
                }
                peer.close().await;
            };
            let (outcome, ()) = tokio::join!(call(&mut connection, kind), script);
            let error = outcome.unwrap_err();
            let reported_call = match &error {
                ClientError::OutcomeUnknown { call, .. } if kind == 0x8A => *call,
                ClientError::Broken { call, .. } if kind != 0x8A => *call,
                other => panic!("{name} {fault:?}: {other}"),
            };
            assert_eq!((reported_call, error.reason()), (name, Reason::CONNECTION_BROKEN), "{fault:?}");
            let code = if let Fault::Status(code) = fault { Some(StatusCode(code)) } else { None };
            assert_eq!(error.status(), code, "{name}");
            assert!(error.is_broken() && error.is_in_doubt() && !connection.is_usable());
            assert!(matches!(call(&mut connection, kind).await, Err(ClientError::Unusable)));
        }
    }
}

/// The queue manager ends the channel while a long message is being sent. Its status is reported only if the
/// operating system still delivers it.
#[tokio::test]
async fn close_during_long_put_breaks_connection() {
    let (mut connection, mut peer) = connected(PeerConfig::default().max_message_bytes(100 << 20)).await;
    let script = async {
        let first = peer.read_segment().await.unwrap();
        assert_eq!((first.segment_type, first.cf1), (0x86, 0x10));
        peer.send_status(0x05, 0x0A).await;
        peer.close().await;
    };
    let long = Bytes::from(vec![7; 50 << 20]);
    let put = connection.put(2, Mqmd::default(), Mqpmo::default(), long);
    let (outcome, ()) = tokio::join!(put, script);
    let error = outcome.unwrap_err();
    assert!(matches!(error, ClientError::Broken { call: "MQPUT", .. }), "{error}");
    assert_eq!(error.reason(), Reason::CONNECTION_BROKEN);
    assert!(!connection.is_usable());
}

/// Drops the future after the peer has read the request. The late reply must never be mistaken for the reply
/// to another call.
#[tokio::test]
async fn cancelling_any_call_makes_connection_unusable() {
    for (kind, name) in CALLS {
        let (mut connection, mut peer) = connected(PeerConfig::default()).await;
        let request = tokio::select! {
            outcome = call(&mut connection, kind) => panic!("{name} ended: {outcome:?}"),
            request = peer.expect_call(kind) => request,
        };
        assert!(!connection.is_usable(), "{name}");
        peer.reply(&request, 0, 0, 2, &[]).await;
        for (next, _) in CALLS {
            assert!(matches!(call(&mut connection, next).await, Err(ClientError::Unusable)), "{name}");
        }
        assert!(matches!(connection.disconnect().await, Err(ClientError::Unusable)));
        peer.expect_eof().await;
    }
}

/// A put times out if the queue manager stops reading, whether or not the put expects a reply.
#[tokio::test]
async fn put_times_out_when_peer_stops_reading() {
    for options in [PutOptions::empty(), PutOptions::ASYNC_RESPONSE] {
        let config = PeerConfig::default().spi().max_message_bytes(100 << 20);
        let short_timeout = |options: &mut ConnectOptions| options.reply_timeout = Duration::from_millis(100);
        let (mut connection, peer) = connected_with(config, short_timeout).await;
        let md = Mqmd { msg_id: MsgId([1; 24]), ..Mqmd::default() };
        let pmo = Mqpmo { options, ..Mqpmo::default() };
        let long = Bytes::from(vec![7; 50 << 20]);
        let error = connection.put(2, md, pmo, long).await.unwrap_err();
        assert!(matches!(error, ClientError::Broken { call: "MQPUT", .. }), "{error}");
        assert!(error.is_in_doubt() && !connection.is_usable());
        drop(peer);
    }
}
