//! Fuzzes MQ transport segments: the codec, the server end of a client connection, and the headers inside
//! message data.
//!
//! The first byte of an input selects the parser that reads the rest.

#![no_main]

use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use mq_channel::{Event, OpenDefaults, Reply, Request, ServerChannelConfig, ServerConfig, ServerConnection};
use mq_wire::{Body, Ccsid, Chars, CompCode, FormatName, MsgId, Reason, SegmentHeader, Writer, fuzz};

const SEGMENT: u8 = 0;
const CONNECTION: u8 = 1;
const PROPERTIES: u8 = 2;
/// This value and those above it select a message format to convert.
const FIRST_FORMAT: u8 = 3;

libfuzzer_sys::fuzz_target!(init: mqe_fuzz::write_seeds(seeds()), |input: &[u8]| {
    match input {
        [] => {}
        [SEGMENT, bytes @ ..] => segment(bytes),
        [CONNECTION, bytes @ ..] => serve(bytes),
        [PROPERTIES, bytes @ ..] => fuzz::properties(bytes),
        [format, bytes @ ..] => {
            if let Some(format) = FormatName::BUILT_IN.get(usize::from(format - FIRST_FORMAT)) {
                fuzz::conversion_with_format(*format, bytes);
            }
        }
    }
});

/// Checks that a segment survives a round trip. UTF-8 is exempt, because a field that is not valid UTF-8 is
/// read as ISO 8859-1 and may not fit when it is written.
fn segment(bytes: &[u8]) {
    match SegmentHeader::peek(bytes, 32_766) {
        Ok(Some((header, length))) if header.coding().ccsid == Ccsid::UTF_8 => {
            let body = Bytes::copy_from_slice(bytes.get(header.length()..length).unwrap_or_default());
            if let Ok(body) = Body::decode(&header, &body, 17) {
                body.encode(&mut Writer::new(&mut BytesMut::new(), header.coding()));
            }
        }
        _ => fuzz::segment(bytes),
    }
}

/// Feeds a stream to a server that accepts every call. The server must be finished when the stream ends.
fn serve(stream: &[u8]) {
    let now = Instant::now();
    let config = ServerConfig::new("QM1".parse().unwrap(), Chars::truncated("QM1_ID"));
    let mut server = ServerConnection::new(Arc::new(config), now).with_jms();
    for piece in stream.chunks(97) {
        let mut open = server.handle_bytes(now, piece).is_ok();
        while let Some(event) = server.poll_event() {
            open &= match event {
                Event::ChannelRequested(_) => server.channel_accepted(ServerChannelConfig::default()).is_ok(),
                Event::Call { call, request, .. } => server.reply(now, call, reply_to(request)).is_ok(),
                _ => true,
            };
        }
        while server.poll_output().is_some() {}
        if !open {
            break;
        }
    }
    _ = server.handle_end_of_stream();
    assert!(server.is_finished() && server.poll_timeout().is_none());
}

fn reply_to(request: Request) -> Reply {
    let (cc, reason) = (CompCode::OK, Reason::NONE);
    match request {
        Request::Connect(_) => {
            Reply::Connect { cc, reason, qmgr_name: "QM1".parse().unwrap(), connection_id: [1; 24] }
        }
        Request::Open { od, .. } => {
            Reply::Open { cc, reason, handle: 2, od, defaults: OpenDefaults::default() }
        }
        Request::Put { md, pmo, .. } => Reply::Put { cc, reason, md, pmo },
        Request::Put1 { od, md, pmo, .. } => Reply::Put1 { cc, reason, od, md, pmo },
        Request::Reserve => Reply::Reserved { base: MsgId([7; 24]) },
        Request::Get { .. } | Request::Inquire { .. } => Reply::failed(Reason::NO_MSG_AVAILABLE),
        _ => Reply::DONE,
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let tagged = |tag: u8, bytes: &[u8]| [&[tag], bytes].concat();
    let mut seeds = Vec::new();
    for recording in mqe_fuzz::files("tests/golden/wire", "jsonl") {
        let mut stream = Vec::new();
        for line in String::from_utf8(recording).unwrap().lines() {
            let digits = line.split('"').skip_while(|word| *word != "hex").nth(2).unwrap();
            let segment = hex::decode(digits).unwrap();
            seeds.push(tagged(SEGMENT, &segment));
            // The recordings are in UTF-8, so add a copy of each segment marked as ISO 8859-1 to exercise the
            // round trip.
            if let Some(at) = segment.windows(2).take(36).position(|pair| pair == 1208_u16.to_le_bytes()) {
                let twin = [&segment[..at], &819_u16.to_le_bytes(), &segment[at + 2..]].concat();
                seeds.push(tagged(SEGMENT, &twin));
            }
            if line.contains("\"c>s\"") {
                stream.extend(&segment);
                if stream.len() < 4096 {
                    seeds.push(tagged(CONNECTION, &stream));
                }
            }
        }
        seeds.push(tagged(CONNECTION, &stream));
    }
    for (format, _, data) in fuzz::messages() {
        let position = FormatName::BUILT_IN.iter().position(|known| *known == format).unwrap();
        seeds.push(tagged(FIRST_FORMAT + position as u8, &data));
        seeds.push(tagged(PROPERTIES, &data));
    }
    seeds
}
