//! Compares each end with the golden transcript, byte for byte.

use std::time::Instant;

use bytes::Bytes;
use mq_channel::message::{
    ChannelCaller, ChannelEnd, ChannelResponder, HandshakeOutcome, LastBatch, ReceivingEnd, ReceivingEvent,
    SendingEnd, SendingEvent,
};
use mq_wire::{Ccsid, Luwid};

use super::pair::{HANDSHAKE_TIMEOUT, terms};
use super::partner::{INITIAL_DATA, segment_parts, segments, transcript};

/// Clears a segment's CCSID, which is 437 in the transcript and 819 in this implementation.
fn without_ccsid(segment: &[u8]) -> Vec<u8> {
    let mut segment = segment.to_vec();
    segment[24..26].fill(0);
    segment
}

#[test]
fn receiver_matches_golden_transcript() {
    let now = Instant::now();
    let mut responder = ChannelResponder::new(now, HANDSHAKE_TIMEOUT);
    let mut proposal = transcript(1);
    responder.handle_bytes(now, &proposal).unwrap();
    let call = responder.call().unwrap();
    assert_eq!((call.channel.to_string(), call.requests), ("QM1.TO.QM2".to_owned(), false));
    assert_eq!((call.partner.qmgr_name.to_string(), call.partner.ccsid), ("QM1".to_owned(), Ccsid(437)));
    responder.accept(now, terms("QM2")).unwrap();
    // Distribution lists, trace route and properties are not supported, so the response requests a second
    // proposal.
    let response = responder.poll_output().unwrap();
    let (kind, cf1, id) = segment_parts(&response);
    assert_eq!((kind, cf1, id.len()), (INITIAL_DATA, 0x02, 240));
    // CapFlags2 and its refused flags are at offset 44, and CapFlags3 and its refused flags at 132.
    assert_eq!((id[44], id[45], id[132], id[133]), (0x06, 0x81, 0, 0x05));
    assert!(!responder.is_agreed());
    proposal[28 + 44] = 0x06;
    proposal[28 + 132] = 0;
    responder.handle_bytes(now, &proposal).unwrap();
    let response = responder.poll_output().unwrap();
    assert_eq!(
        (segment_parts(&response).1, segment_parts(&response).2[45], segment_parts(&response).2[133]),
        (0, 0, 0)
    );
    let mut end = ReceivingEnd::new(responder.opened().unwrap(), LastBatch::default(), None).unwrap();
    assert_eq!((end.terms().batch_messages, end.terms().heartbeat_s, end.terms().fast), (50, 300, true));

    end.handle_bytes(now, &transcript(3)).unwrap();
    end.handle_bytes(now, &transcript(4)).unwrap();
    for data in [&b"first"[..], b"second"] {
        let Some(ReceivingEvent::Message(message)) = end.poll_event() else { panic!("no message") };
        assert_eq!((&message.data[..], message.in_batch), (data, true));
        assert_eq!(message.header.remote_q_name.to_string(), "Q2");
        assert_eq!(message.header.msg_desc.put_appl_name.to_string(), "demo");
    }
    let luwid = Luwid([0x13, 0xDC, 0xA3, 0x3D, 0x21, 0x70, 0x01, 0x00]);
    let batch = LastBatch { luwid, sequence: 2 };
    assert_eq!(end.poll_event(), Some(ReceivingEvent::Confirm(batch)));
    assert_eq!(end.poll_output(), None, "nothing is confirmed before it is on disk");
    end.committed(now, false).unwrap();
    assert_eq!(without_ccsid(&end.poll_output().unwrap()), without_ccsid(&transcript(5)));

    end.handle_bytes(now, &transcript(6)).unwrap();
    assert_eq!(without_ccsid(&end.poll_output().unwrap()), without_ccsid(&transcript(7)));
    end.handle_bytes(now, &transcript(8)).unwrap();
    assert_eq!(end.poll_event(), Some(ReceivingEvent::Ended(ChannelEnd::Said)));
    end.handle_end_of_stream().unwrap();
    assert_eq!((end.poll_event(), end.poll_output()), (None, None));
}

#[test]
fn sender_matches_golden_transcript() {
    let now = Instant::now();
    let mut caller = ChannelCaller::new(terms("QM1"), true, now, HANDSHAKE_TIMEOUT);
    let proposal = caller.poll_output().unwrap();
    let captured = transcript(1);
    assert_eq!(proposal.len(), captured.len());
    // Compare the header; the level and flags; the limits and channel name; and the queue manager name,
    // heartbeat and length.
    for (from, to) in [(0, 24), (28, 36), (36, 72), (76, 130), (130, 160), (236, 268)] {
        assert_eq!(proposal[from..to], captured[from..to], "bytes {from} to {to}");
    }
    caller.handle_bytes(now, &transcript(2)).unwrap();
    let HandshakeOutcome::Opened(opened) = caller.outcome() else { panic!("not open") };
    let mut end = SendingEnd::new(opened).unwrap();
    assert_eq!(end.terms().partner.qmgr_name.to_string(), "QM2");

    let luwid = Luwid([0x13, 0xDC, 0xA3, 0x3D, 0x21, 0x70, 0x01, 0x00]);
    for sequence in 1..=2 {
        let data = Bytes::from(transcript(2 + sequence)[48..].to_vec());
        end.send(now, luwid, sequence as u32, data);
    }
    // The second message is held back, because it may be the last of the batch.
    assert_eq!(without_ccsid(&end.poll_output().unwrap()), without_ccsid(&transcript(3)));
    assert!(!end.is_in_doubt());
    end.confirm(now, None);
    assert_eq!(without_ccsid(&end.poll_output().unwrap()), without_ccsid(&transcript(4)));
    assert!(end.is_in_doubt());
    end.handle_bytes(now, &transcript(5)).unwrap();
    assert_eq!(end.poll_event(), Some(SendingEvent::Committed { dead_letters: false }));
    assert!(!end.is_in_doubt());

    let heartbeat_at = end.poll_timeout().unwrap();
    assert_eq!(heartbeat_at - now, std::time::Duration::from_secs(300));
    end.handle_timeout(heartbeat_at).unwrap();
    assert_eq!(without_ccsid(&end.poll_output().unwrap()), without_ccsid(&transcript(6)));
    end.handle_bytes(heartbeat_at, &transcript(7)).unwrap();
    end.close(heartbeat_at);
    assert_eq!(without_ccsid(&end.poll_output().unwrap()), without_ccsid(&transcript(8)));
    end.handle_end_of_stream().unwrap();
}

#[test]
fn message_is_split_at_negotiated_size() {
    let now = Instant::now();
    let (one, _) = super::pair::open(now, terms("QM1"), terms("QM2"), true);
    let mut end = SendingEnd::new(one).unwrap();
    end.send(now, Luwid([1; 8]), 1, Bytes::from(vec![7; 100_000]));
    end.confirm(now, None);
    let mut sent = Vec::new();
    while let Some(bytes) = end.poll_output() {
        sent.extend_from_slice(&bytes);
    }
    let segments = segments(&sent);
    let lengths: Vec<usize> = segments.iter().map(Vec::len).collect();
    assert_eq!(lengths, [32_748, 32_748, 32_748, 100_000 - 3 * 32_700 + 48]);
    let flags: Vec<u8> = segments.iter().map(|segment| segment[10]).collect();
    assert_eq!(flags, [0x10, 0, 0, 0x21]);
    // The MSH fields are the sequence number, the bytes in this segment, the segment number and the total
    // length.
    let field = |segment: &[u8], at: usize| u32::from_le_bytes(segment[at..at + 4].try_into().unwrap());
    let numbers: Vec<_> = segments.iter().map(|s| [32, 36, 40, 44].map(|at| field(s, at))).collect();
    assert_eq!(numbers[1], [1, 32_700, 1, 100_000]);
    assert_eq!(numbers[3], [1, 1_900, 3, 100_000]);
}
