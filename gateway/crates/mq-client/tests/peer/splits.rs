//! Tests of messages longer than a segment, in both directions and at lengths around each segment boundary.

use bytes::Bytes;
use mq_client::{ClientError, Connection};
use mq_wire::{Mqgmo, Mqmd, Mqpmo};

use crate::config::PeerConfig;
use crate::conversation::{Conversation, Peer};
use crate::layout::Fields;
use crate::pair::{connected, options};
use crate::replies::full_md;
use crate::segment::{Header, Segment};
use crate::structures::ID;

fn data(length: usize) -> Bytes {
    (0..length).map(|index| (index % 251) as u8).collect()
}

/// The segment header (28), API header (16), MQMD (324), MQPMO (128) and DataLength (4). A get reply has an
/// MQGMO (72) instead of the MQPMO.
const PUT_OVERHEAD: usize = 500;
const GET_OVERHEAD: usize = 444;

async fn round_trip(connection: &mut Connection, peer: &mut Conversation, length: usize) {
    let sent = data(length);
    let script = async {
        let call = peer.expect_call(0x86).await;
        let segments = peer.segments_in;
        let put = call.body_reader(peer).put();
        assert_eq!(put.data, sent);
        peer.reply_to_put(&call, 0, 0, None, &put, &full_md(1)).await;
        let max_bytes = peer.config.transmission_bytes_max as usize;
        let rest = (PUT_OVERHEAD + length).saturating_sub(max_bytes);
        assert_eq!(segments, 1 + rest.div_ceil(max_bytes - 28), "{length} bytes in segments of {max_bytes}");

        let call = peer.expect_call(0x85).await;
        let mut reader = call.body_reader(peer);
        let (md, gmo) = (reader.md(), reader.gmo());
        let body = peer.get_reply_body(&md, &gmo, length, &sent);
        peer.reply(&call, 0, 0, 2, &body).await;
        let rest = (GET_OVERHEAD + length).saturating_sub(max_bytes);
        assert_eq!(peer.segments_out, 1 + rest.div_ceil(max_bytes - 28));
    };
    let client = async {
        connection.put(2, Mqmd::default(), Mqpmo::default(), sent.clone()).await.unwrap();
        let got = connection.get(2, Mqmd::default(), Mqgmo::default(), length as u32).await.unwrap().unwrap();
        assert!(got.data == sent, "{length} bytes differ");
        assert_eq!(got.total_length as usize, length);
    };
    tokio::join!(client, script);
}

#[tokio::test]
async fn messages_round_trip_at_segment_boundaries() {
    for config in [
        PeerConfig::default().max_segment_bytes(2048),
        PeerConfig::default().max_segment_bytes(4096).big_endian(),
        PeerConfig::default().max_segment_bytes(2049).big_endian().ccsid(500),
        PeerConfig::default().fap(4).max_segment_bytes(3001),
        PeerConfig::default(),
    ] {
        let max_bytes = config.transmission_bytes_max as usize;
        let (mut connection, mut peer) = connected(config).await;
        for segments in 1..=3 {
            let full = max_bytes + (segments - 1) * (max_bytes - 28);
            for overhead in [PUT_OVERHEAD, GET_OVERHEAD] {
                for length in full - overhead - 1..=full - overhead + 1 {
                    round_trip(&mut connection, &mut peer, length).await;
                }
            }
        }
        round_trip(&mut connection, &mut peer, 0).await;
        round_trip(&mut connection, &mut peer, 1_000_003).await;
    }
}

#[tokio::test]
async fn maximum_length_message_round_trips() {
    let (mut connection, mut peer) =
        connected(PeerConfig::default().max_message_bytes(4_194_304).big_endian()).await;
    round_trip(&mut connection, &mut peer, 4_194_304).await;
}

/// If SPLIT_MESSAGE is refused, a put that needs several segments is rejected before anything is sent.
#[tokio::test]
async fn unsplittable_put_must_fit_one_segment() {
    let peer = Peer::listen(PeerConfig::default()).await;
    let options = options(&peer);
    let script = async {
        let mut socket = peer.accept_socket().await;
        // Negotiate manually, because the scripted peer never refuses SPLIT_MESSAGE.
        let first = Segment::read(&mut socket).await.unwrap();
        let id = ID.read_truncated(&first.body, 0, first.coding);
        let refused = id.set("CapFlags1", 0x22).set("ECapFlags1", 0x04);
        let body = ID.write_truncated(&refused, first.body.len(), peer.config.coding);
        let response = Segment { coding: peer.config.coding, cf1: 0x02, body, ..first };
        response.write(&mut socket).await;
        let second = Segment::read(&mut socket).await.unwrap();
        assert_eq!(ID.read_truncated(&second.body, 0, second.coding).number("CapFlags1"), 0x22);
        Segment { cf1: 0x00, ..second }.write(&mut socket).await;
        let _user = Segment::read(&mut socket).await.unwrap();
        let connect = Segment::read(&mut socket).await.unwrap();
        assert_eq!((connect.segment_type, connect.header), (0x81, Header::Tsh));
        Segment { segment_type: 0x91, ..connect }.write(&mut socket).await;
        let put = Segment::read(&mut socket).await.unwrap();
        assert_eq!((put.segment_type, put.cf1, put.body.len() + 28), (0x86, 0x30, 32748));
        let mut body = put.body[..16 + 324 + 128 + 4].to_vec();
        let length = body.len() as u32 + 28;
        body[..4].copy_from_slice(&length.to_be_bytes());
        Segment { segment_type: 0x96, body, ..put }.write(&mut socket).await;
        socket
    };
    let client = async {
        let mut connection = Connection::connect(&options).await.unwrap();
        assert!(!connection.terms().splits_messages);
        let max_bytes = 32748 - PUT_OVERHEAD;
        let long =
            connection.put(2, Mqmd::default(), Mqpmo::default(), data(max_bytes + 1)).await.unwrap_err();
        assert!(
            matches!(long, ClientError::TooLongForChannel { max, .. } if max as usize == max_bytes),
            "{long}"
        );
        connection.put(2, Mqmd::default(), Mqpmo::default(), data(max_bytes)).await.unwrap();
    };
    tokio::join!(client, script);
}

/// Covers reply segments that are inconsistent or exceed the limits.
#[tokio::test]
async fn invalid_reply_segments_break_connection() {
    for fault in 0..6 {
        let (mut connection, mut peer) =
            connected(PeerConfig::default().max_segment_bytes(2048).max_message_bytes(10_000)).await;
        let script = async {
            let call = peer.expect_call(0x85).await;
            let gmo = Fields::new(1);
            let body = peer.get_reply_body(&full_md(1), &gmo, 5000, &data(5000));
            let mut segments = peer.reply_segments(&call, 0, 0, 2, &body);
            match fault {
                0 => segments[1].cf1 = 0x10,
                1 => segments[0].cf1 = 0x00,
                2 => segments[1].segment_type = 0x96,
                3 => segments[1].header = Header::Tshm { conversation: 1, request: 0 },
                4 => segments[1].body.extend([0; 100]),
                // Send many continuation segments, but never the last one.
                _ => {
                    segments.truncate(2);
                    let more = segments[1].clone();
                    segments.extend(std::iter::repeat_n(more, 40));
                }
            }
            for segment in segments {
                use tokio::io::AsyncWriteExt;
                // The client may have closed the connection already.
                if peer.socket.write_all(&segment.bytes()).await.is_err() {
                    break;
                }
            }
            peer
        };
        let (outcome, _peer) =
            tokio::join!(connection.get(2, Mqmd::default(), Mqgmo::default(), 6000), script);
        let error = outcome.unwrap_err();
        assert!(matches!(error, ClientError::Broken { call: "MQGET", .. }), "{fault}: {error}");
        assert!(!error.to_string().contains("timed out"), "{fault} is noticed at once: {error}");
        assert!(!connection.is_usable());
    }
}
