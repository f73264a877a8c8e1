//! Builds the peer's segments byte by byte, independently of the code under test.

use std::path::PathBuf;

/// Returns segment `number`, counted from 1, of the golden transcript.
pub(super) fn transcript(number: usize) -> Vec<u8> {
    let path =
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../tests/golden/wire/message-channel.jsonl");
    let text = std::fs::read_to_string(path).unwrap();
    let line = text.lines().nth(number - 1).unwrap();
    let value: serde_json::Value = serde_json::from_str(line).unwrap();
    let hex = value["hex"].as_str().unwrap();
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

pub(super) const INITIAL_DATA: u8 = 1;
pub(super) const RESYNC: u8 = 2;
pub(super) const RESET: u8 = 3;
pub(super) const MESSAGE: u8 = 4;
pub(super) const STATUS: u8 = 5;
pub(super) const PING: u8 = 7;
pub(super) const HEARTBEAT: u8 = 9;

/// Builds a segment in little-endian and CCSID 437, as in the transcript.
pub(super) fn segment(kind: u8, cf1: u8, luwid: [u8; 8], body: &[u8]) -> Vec<u8> {
    let mut out = b"TSH ".to_vec();
    out.extend((28 + body.len() as u32).to_be_bytes());
    out.extend([2, kind, cf1, 0]);
    out.extend(luwid);
    out.extend([0x22, 2, 0, 0, 0xB5, 1, 0, 0]);
    out.extend(body);
    out
}

/// Builds an error STATUS with a code and an optional value.
pub(super) fn status(code: u32, value: Option<u32>) -> Vec<u8> {
    let mut body = if value.is_some() { 12_u32 } else { 8 }.to_le_bytes().to_vec();
    body.extend(code.to_le_bytes());
    body.extend(value.iter().flat_map(|value| value.to_le_bytes()));
    segment(STATUS, 0x0A, [0; 8], &body)
}

/// Builds the body of a message segment: an MSH followed by `part` of the message.
pub(super) fn msh(sequence: u32, data_length: u32, number: u32, length: u32, part: &[u8]) -> Vec<u8> {
    let mut body = b"MSH ".to_vec();
    [sequence, data_length, number, length].iter().for_each(|field| body.extend(field.to_le_bytes()));
    body.extend(part);
    body
}

/// Returns `data` prefixed with the MQXQH of the transcript's first message, with the given persistence.
pub(super) fn with_xqh(data: &[u8], persistent: bool) -> Vec<u8> {
    // In the segment, the 428-byte transmission header starts at offset 48, and its persistence field is at
    // offset 196.
    let mut message = transcript(3)[48..476].to_vec();
    message[196 - 48] = u8::from(persistent);
    message.extend(data);
    message
}

/// Splits a byte stream into segments by their length fields.
pub(super) fn segments(mut bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let length = u32::from_be_bytes(bytes[4..8].try_into().unwrap()) as usize;
        all.push(bytes[..length].to_vec());
        bytes = &bytes[length..];
    }
    all
}

/// Returns the type, ControlFlags1 and body of a segment.
pub(super) fn segment_parts(segment: &[u8]) -> (u8, u8, &[u8]) {
    (segment[9], segment[10], &segment[28..])
}
