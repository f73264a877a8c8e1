//! Tests of MQCMIT, MQBACK and MQDISC: success, failure, backout, and connection loss during a commit.

use mq_client::ClientError;
use mq_wire::{Mqmd, Mqpmo, Reason, StatusCode};

use crate::config::PeerConfig;
use crate::pair::connected;

/// Each case has the peer's completion and reason codes, and the result that the application must see.
#[tokio::test]
async fn completion_codes_map_to_results() {
    let cases: [((u32, u32), Result<(), u32>); 7] = [
        ((0, 0), Ok(())),
        ((1, 2003), Err(2003)),
        ((1, 2124), Err(2124)),
        ((2, 2003), Err(2003)),
        ((2, 2012), Err(2012)),
        ((2, 2162), Err(2162)),
        ((1, 2344), Ok(())),
    ];
    for (codes, expected) in cases {
        for config in [PeerConfig::default(), PeerConfig::default().big_endian()] {
            let (mut connection, mut peer) = connected(config).await;
            let script = async {
                for kind in [0x8A, 0x8B, 0x82] {
                    let call = peer.expect_call(kind).await;
                    peer.reply(&call, codes.0, codes.1, 0, &[]).await;
                }
                // Read until the client closes, with or without a final STATUS.
                while peer.read_segment().await.is_some() {}
            };
            let client = async {
                let reason =
                    |outcome: Result<(), ClientError>| outcome.map_err(|error| error.reason().0 as u32);
                assert_eq!(reason(connection.commit().await), expected, "MQCMIT {codes:?}");
                assert_eq!(reason(connection.back().await), expected, "MQBACK {codes:?}");
                assert_eq!(reason(connection.disconnect().await), expected, "MQDISC {codes:?}");
            };
            tokio::join!(client, script);
        }
    }
}

/// How the connection is lost during a commit.
#[derive(Clone, Copy, Debug)]
enum ConnectionLoss {
    Eof,
    PartialReply,
    Status(u32),
    EmptyStatus,
}

#[tokio::test]
async fn interrupted_commit_is_in_doubt() {
    for loss in [
        ConnectionLoss::Eof,
        ConnectionLoss::PartialReply,
        ConnectionLoss::Status(0x05),
        ConnectionLoss::Status(0x07),
        ConnectionLoss::EmptyStatus,
    ] {
        for disconnects in [false, true] {
            let (mut connection, mut peer) = connected(PeerConfig::default()).await;
            let script = async {
                let call = peer.expect_call(if disconnects { 0x82 } else { 0x8A }).await;
                match loss {
                    ConnectionLoss::Eof => {}
                    ConnectionLoss::PartialReply => {
                        let bytes = peer.reply_segments(&call, 0, 0, 0, &[])[0].bytes();
                        use tokio::io::AsyncWriteExt;
                        peer.socket.write_all(&bytes[..30]).await.unwrap();
                    }
                    ConnectionLoss::Status(code) => peer.send_status(code, 0x0A).await,
                    ConnectionLoss::EmptyStatus => peer.send_control(crate::segment::STATUS, 0x38, &[]).await,
                }
                peer.close().await;
            };
            let client = async {
                if disconnects {
                    return connection.disconnect().await;
                }
                let outcome = connection.commit().await;
                assert!(!connection.is_usable());
                assert!(matches!(connection.back().await, Err(ClientError::Unusable)));
                outcome
            };
            let (outcome, ()) = tokio::join!(client, script);
            let error = outcome.unwrap_err();
            let call = if disconnects { "MQDISC" } else { "MQCMIT" };
            assert!(
                matches!(error, ClientError::OutcomeUnknown { call: failed_call, .. } if failed_call == call),
                "{error}"
            );
            assert!(error.is_broken() && error.is_in_doubt());
            assert_eq!(error.reason(), Reason::CONNECTION_BROKEN);
            let code = if let ConnectionLoss::Status(code) = loss { Some(StatusCode(code)) } else { None };
            assert_eq!(error.status(), code, "{loss:?}");
            assert!(error.to_string().contains("may or may not"), "{error}");
        }
    }
}

/// A lost backout has the same effect as a completed one, so its outcome is not reported as unknown.
#[tokio::test]
async fn interrupted_backout_reports_broken_connection() {
    let (mut connection, mut peer) = connected(PeerConfig::default()).await;
    let script = async {
        peer.expect_call(0x8B).await;
        peer.close().await;
    };
    let (outcome, ()) = tokio::join!(connection.back(), script);
    assert!(matches!(outcome.unwrap_err(), ClientError::Broken { call: "MQBACK", .. }));
}

/// The queue manager closes the connection between calls. If the client detects that before the commit, the
/// commit is not sent. The close may still be in transit, so the test retries.
#[tokio::test]
async fn commit_on_closed_connection_is_not_sent() {
    for status in [None, Some(0x05)] {
        let mut tries = 0;
        loop {
            let error = commit_after_close(status).await;
            assert!(error.is_broken());
            assert_eq!(error.reason(), Reason::CONNECTION_BROKEN);
            if let ClientError::Ended { call: "MQCMIT", .. } = error {
                assert!(!error.is_in_doubt());
                assert_eq!(error.status(), status.map(StatusCode));
                assert!(error.to_string().contains("was not sent"), "{error}");
                break;
            }
            assert!(matches!(error, ClientError::OutcomeUnknown { .. }), "{error}");
            tries += 1;
            assert!(tries < 100, "the close is never detected");
        }
    }
}

async fn commit_after_close(status: Option<u32>) -> ClientError {
    let (mut connection, mut peer) = connected(PeerConfig::default()).await;
    let script = async {
        let call = peer.expect_call(0x86).await;
        let put = call.body_reader(&peer).put();
        let md = put.md.clone();
        peer.reply_to_put(&call, 0, 0, None, &put, &md).await;
        if let Some(code) = status {
            peer.send_status(code, 0x0A).await;
        }
        peer.close().await;
    };
    let put = connection.put(2, Mqmd::default(), Mqpmo::default(), "data".into());
    let (outcome, ()) = tokio::join!(put, script);
    outcome.unwrap();
    let error = connection.commit().await.unwrap_err();
    assert!(matches!(connection.commit().await, Err(ClientError::Unusable)));
    error
}
