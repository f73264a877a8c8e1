//! Replays recorded conversations with each segment corrupted, truncated, omitted, duplicated or swapped. The
//! server may fail, reply or ignore the input, but must never panic or wait without a deadline.

use std::sync::Arc;
use std::time::Instant;

use mq_channel::{Event, Request, ServerChannelConfig, ServerConfig, ServerConnection};

use crate::recorded::{describe_and_reply, is_unsplit, load_recording, recorded_config};

const FILES: [&str; 6] = [
    "base-fap12-tsh.jsonl",
    "base-fap12-tsh-level600.jsonl",
    "base-fap17-tshm-syncget.jsonl",
    "base-fap13-tshm-bigendian.jsonl",
    "base-fap13-tshm-async.jsonl",
    "base-extra.jsonl",
];

/// Returns the segments that the client sent in a recording.
fn client_segments(file: &str) -> Vec<Vec<u8>> {
    let lines = load_recording(file);
    lines
        .into_iter()
        .filter(|line| line.from_client && is_unsplit(&line.bytes))
        .map(|line| line.bytes)
        .collect()
}

fn config(file: &str) -> Arc<ServerConfig> {
    Arc::new(recorded_config(file))
}

/// Feeds segments to a server until it fails, and replies to every request.
fn feed<'a>(config: &Arc<ServerConfig>, segments: impl IntoIterator<Item = &'a [u8]>) {
    let now = Instant::now();
    let mut server = ServerConnection::new(Arc::clone(config), now).with_jms();
    for bytes in segments {
        let outcome = server.handle_bytes(now, bytes);
        while let Some(event) = server.poll_event() {
            let result = match event {
                Event::Security(_) => panic!("the channel has no exits"),
                Event::ChannelRequested(_) => server.channel_accepted(ServerChannelConfig::default()),
                Event::Call { call, request, .. } => match request {
                    Request::Set { .. } => server.reply(now, call, mq_channel::Reply::DONE),
                    request => server.reply(now, call, describe_and_reply(&request).1),
                },
                Event::ConversationEnded { .. } | Event::Ended => Ok(()),
            };
            result.unwrap();
        }
        while server.poll_output().is_some() {}
        if outcome.is_err() {
            assert!(server.is_finished(), "an error closes the connection");
            assert_eq!(server.poll_timeout(), None);
            return;
        }
    }
    // The end of the stream finishes the connection in every state.
    let _ = server.handle_end_of_stream();
    assert!(server.is_finished() && server.poll_timeout().is_none());
}

#[suite::long]
#[test]
fn server_survives_corrupted_bytes() {
    for file in FILES {
        let (config, segments) = (config(file), client_segments(file));
        for index in 0..segments.len() {
            // Corrupt only the headers and structures, not the message data after them.
            let length_limit = segments[index].len().min(260);
            for offset in (0..length_limit).step_by(if length_limit > 120 { 5 } else { 2 }) {
                for value in [0x00, 0xFF, segments[index][offset] ^ 0x01] {
                    let mut corrupted = segments[index].clone();
                    corrupted[offset] = value;
                    let (before, after) = (&segments[..index], segments.get(index + 1));
                    // Send the handshake, the preceding segment, the corrupted segment and the next one.
                    let start = before.iter().take(5).chain(before.iter().skip(5).rev().take(1));
                    feed(&config, start.map(|b| &b[..]).chain([&corrupted[..]]).chain(after.map(|b| &b[..])));
                }
            }
        }
    }
}

#[test]
fn server_survives_truncated_segments() {
    for file in FILES {
        let (config, segments) = (config(file), client_segments(file));
        for index in 0..segments.len() {
            let start = segments[..index].iter().take(5);
            for length in (8..segments[index].len()).step_by(5) {
                let mut truncated = segments[index][..length].to_vec();
                truncated[4..8].copy_from_slice(&(length as u32).to_be_bytes());
                feed(&config, start.clone().map(|b| &b[..]).chain([&truncated[..]]));
            }
        }
    }
}

#[test]
fn server_survives_omitted_duplicated_or_swapped_segments() {
    for file in FILES {
        let (config, segments) = (config(file), client_segments(file));
        for index in 0..segments.len() {
            let all = || segments.iter().map(|bytes| &bytes[..]);
            feed(&config, all().take(index).chain(all().skip(index + 1)));
            feed(&config, all().take(index + 1).chain(all().skip(index)));
            let mut swapped: Vec<&[u8]> = all().collect();
            swapped.swap(index, (index + 1) % segments.len());
            feed(&config, swapped);
        }
    }
}

#[test]
fn server_survives_mixed_sharing_modes() {
    for file in FILES {
        for other in FILES {
            let (config, first, rest) = (config(file), client_segments(file), client_segments(other));
            feed(&config, first.iter().take(3).chain(rest.iter().skip(2)).map(|bytes| &bytes[..]));
        }
    }
}
