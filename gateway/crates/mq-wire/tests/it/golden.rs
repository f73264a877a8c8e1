//! Checks that recorded conversations of IBM's Java classes (tests/golden/wire) round-trip byte for byte.

#![expect(clippy::unwrap_used, clippy::panic, reason = "an invalid recording must fail the test")]

use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use mq_wire::{Body, Call, ControlFlags1, SegmentHeader, SegmentType, Writer, encode_segment};

struct RecordedSegment {
    location: String,
    type_name: String,
    bytes: Bytes,
}

/// Loads the segments of a recording.
fn load_recording(file: &str) -> Vec<RecordedSegment> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../tests/golden/wire").join(file);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let segments: Vec<_> = text
        .lines()
        .map(|line| {
            let value: serde_json::Value = serde_json::from_str(line).unwrap();
            let hex = value["hex"].as_str().unwrap();
            let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
            let type_name = value["type"].as_str().unwrap().to_owned();
            RecordedSegment { location: format!("{file} {}", value["n"]), type_name, bytes: bytes.collect() }
        })
        .collect();
    assert!(!segments.is_empty(), "{file} is empty");
    segments
}

fn parse_header(segment: &RecordedSegment) -> SegmentHeader {
    let peeked =
        SegmentHeader::peek(&segment.bytes, 32_766).unwrap_or_else(|e| panic!("{}: {e}", segment.location));
    let (header, length) = peeked.unwrap_or_else(|| panic!("{}: too short", segment.location));
    assert_eq!(length, segment.bytes.len(), "{}", segment.location);
    assert_eq!(header.segment_type.name(), Some(segment.type_name.as_str()), "{}", segment.location);
    header
}

/// Returns `false` for a segment that holds only part of a call. The rest of such a call was not recorded.
fn is_complete(header: &SegmentHeader) -> bool {
    !header.segment_type.is_call()
        || header.control_flags_1.contains(ControlFlags1::FIRST | ControlFlags1::LAST)
}

/// Round-trips every segment in a recording. Returns the number of segments and the number of partial calls.
fn round_trip_recording(file: &str, fap_level: u8) -> (usize, usize) {
    let segments = load_recording(file);
    let mut parts = 0;
    for segment in &segments {
        let header = parse_header(segment);
        let body = segment.bytes.slice(header.length()..);
        let body = if is_complete(&header) {
            let decoded = Body::decode(&header, &body, fap_level);
            let decoded = decoded.unwrap_or_else(|error| panic!("{}: {error}", segment.location));
            let opaque = matches!(&decoded, Body::Opaque(_) | Body::Call(_, Call::Opaque(_)));
            // Only empty bodies, such as heartbeats, may remain opaque.
            assert!(
                !opaque || body.is_empty(),
                "{}: {} was not decoded",
                segment.location,
                segment.type_name
            );
            let mut out = BytesMut::new();
            decoded.encode(&mut Writer::as_read(&mut out, header.coding()));
            out.freeze()
        } else {
            parts += 1;
            body
        };
        let mut out = BytesMut::new();
        encode_segment(&header, &body, &mut out);
        assert_eq!(out, segment.bytes, "{}: {}", segment.location, segment.type_name);
    }
    (segments.len(), parts)
}

#[test]
fn unshared_conversation_round_trips() {
    // Segments 72 and 76 are the last segments of a long put and a long get.
    assert_eq!(round_trip_recording("base-fap12-tsh.jsonl", 12), (91, 2));
}

#[test]
fn command_level_600_conversation_round_trips() {
    assert_eq!(round_trip_recording("base-fap12-tsh-level600.jsonl", 12), (87, 2));
}

#[test]
fn other_recordings_decode_and_headers_round_trip() {
    let mut counts = Vec::new();
    for (file, fap_level) in [
        ("base-fap17-tshm-syncget.jsonl", 17),
        ("base-fap13-tshm-bigendian.jsonl", 13),
        ("base-fap13-tshm-async.jsonl", 13),
        ("base-extra.jsonl", 13),
        ("jms-ext.jsonl", 13),
        ("jms-shared.jsonl", 12),
        ("jms-single.jsonl", 13),
        ("jms-syncget.jsonl", 13),
        ("jms-tsh.jsonl", 12),
    ] {
        let segments = load_recording(file);
        for segment in &segments {
            let header = parse_header(segment);
            let body = segment.bytes.slice(header.length()..);
            let mut out = BytesMut::new();
            encode_segment(&header, &body, &mut out);
            assert_eq!(out, segment.bytes, "{}", segment.location);
            // Skip credentials, because those in base-extra.jsonl come from several FAP levels, only one of
            // which is 17.
            if is_complete(&header) && header.segment_type != SegmentType::CONAUTH_INFO {
                let decoded = Body::decode(&header, &body, fap_level);
                decoded.unwrap_or_else(|e| panic!("{}: {}: {e}", segment.location, segment.type_name));
            }
        }
        counts.push(segments.len());
    }
    assert_eq!(counts, [89, 89, 94, 146, 241, 225, 239, 212, 350]);
}

/// This conversation is reconstructed from public descriptions, not recorded.
#[test]
fn message_channel_batch_round_trips() {
    assert_eq!(round_trip_recording("message-channel.jsonl", 13), (8, 0));
}
