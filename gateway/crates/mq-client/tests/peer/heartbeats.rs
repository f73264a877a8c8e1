//! Tests of heartbeats and timeouts. The client responds to heartbeats at any time, never sends its own on an
//! unshared socket, and times out a silent peer.

use std::time::Duration;

use mq_client::ClientError;
use mq_wire::{GetOptions, Mqgmo, Mqmd, Reason};

use crate::config::PeerConfig;
use crate::pair::{connected, connected_with};
use crate::replies::full_md;
use crate::segment;

fn waiting_gmo() -> Mqgmo {
    Mqgmo { options: GetOptions::WAIT, wait_interval: -1, ..Mqgmo::default() }
}

#[tokio::test]
async fn responds_to_heartbeats_during_waiting_get() {
    for config in
        [PeerConfig::default(), PeerConfig::default().big_endian().ccsid(500), PeerConfig::default().fap(4)]
    {
        let (mut connection, mut peer) = connected(config).await;
        let script = async {
            let call = peer.expect_call(0x85).await;
            for _ in 0..3 {
                peer.send_heartbeat(0x01).await;
                peer.expect_heartbeat_response().await;
            }
            // A heartbeat without CONFIRM_REQUEST gets no response, so the next segment is the next call.
            peer.send_heartbeat(0x30).await;
            let mut reader = call.body_reader(&peer);
            let (_, gmo) = (reader.md(), reader.gmo());
            let body = peer.get_reply_body(&full_md(1), &gmo, 2, b"ok");
            peer.reply(&call, 0, 0, 2, &body).await;
            assert_eq!(peer.heartbeats_answered, 3);
            let call = peer.expect_call(0x8A).await;
            peer.reply(&call, 0, 0, 0, &[]).await;
        };
        let client = async {
            let got = connection.get(2, Mqmd::default(), waiting_gmo(), 10).await.unwrap().unwrap();
            assert_eq!(&got.data[..], b"ok");
            connection.commit().await.unwrap();
        };
        tokio::join!(client, script);
    }
}

/// A queue manager should not send a heartbeat between calls. If it does, the client responds during the next
/// call, before or after the request.
#[tokio::test]
async fn tolerates_heartbeats_between_calls() {
    let (mut connection, mut peer) = connected(PeerConfig::default()).await;
    let script = async {
        let call = peer.expect_call(0x8B).await;
        peer.reply(&call, 0, 0, 0, &[]).await;
        peer.send_heartbeat(0x01).await;
        let mut seen = Vec::new();
        while seen.len() < 2 {
            let segment = peer.read_segment().await.unwrap();
            seen.push(segment.segment_type);
            if segment.segment_type == 0x8B {
                peer.reply(&call, 0, 0, 0, &[]).await;
            }
        }
        seen.sort_unstable();
        assert_eq!(seen, [segment::HEARTBEAT, 0x8B]);
        let call = peer.expect_call(0x8A).await;
        peer.reply(&call, 0, 0, 0, &[]).await;
    };
    let client = async {
        connection.back().await.unwrap();
        connection.back().await.unwrap();
        connection.commit().await.unwrap();
    };
    tokio::join!(client, script);
}

#[tokio::test]
async fn unresponsive_queue_manager_times_out() {
    for (kind, name) in [(0x83, "MQOPEN"), (0x8A, "MQCMIT"), (0x85, "MQGET")] {
        let change =
            |options: &mut mq_client::ConnectOptions| options.reply_timeout = Duration::from_millis(60);
        let (mut connection, mut peer) = connected_with(PeerConfig::default(), change).await;
        let script = async {
            peer.expect_call(kind).await;
            // Read until the client closes, with or without a final STATUS.
            while peer.read_segment().await.is_some() {}
        };
        let client = async {
            let error = match kind {
                0x83 => {
                    connection.open(crate::pair::queue("Q"), mq_wire::OpenOptions::INPUT_SHARED).await.err()
                }
                0x8A => connection.commit().await.err(),
                _ => connection.get(2, Mqmd::default(), Mqgmo::default(), 10).await.err(),
            };
            let error = error.unwrap();
            assert_eq!(error.reason(), Reason::CONNECTION_BROKEN);
            assert!(error.to_string().contains(name) && error.to_string().contains("timed out"), "{error}");
            assert_eq!(matches!(error, ClientError::OutcomeUnknown { .. }), kind == 0x8A);
            drop(connection);
        };
        tokio::join!(client, script);
    }
}
