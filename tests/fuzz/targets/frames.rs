//! Fuzzes the device protocol: the gateway's end of a connection, frames in both directions, envelopes,
//! fields and peer requests.

#![no_main]

use std::time::{Duration, Instant};

use bytes::Bytes;
use mqe::fields::Fields;
use mqe::frame::{Decoded, Frame, Hello, Limits, Put, Welcome};
use mqe::gateway_end::{DeviceConnection, DeviceEvent};
use mqe::{DeviceMessage, RequestId, Sequence, SessionId, peer};

libfuzzer_sys::fuzz_target!(init: mqe_fuzz::write_seeds(seeds()), |input: &[u8]| {
    let bytes = Bytes::copy_from_slice(input);
    if let Ok((request, Decoded::Frame(frame))) = Frame::decode(&bytes) {
        let again = frame.to_bytes(request).slice(4..);
        assert_eq!(Frame::decode(&again), Ok((request, Decoded::Frame(frame))));
    }
    read_envelope(input);
    if let Ok(fields) = Fields::from_bytes(input) {
        let written = fields.to_bytes();
        assert_eq!(Fields::from_bytes(&written).unwrap().to_bytes(), written);
    }
    _ = (peer::decode_requests(&bytes), peer::decode_responses(input));
    serve(input);
});

fn read_envelope(envelope: &[u8]) {
    let Ok(message) = DeviceMessage::from_envelope(envelope, Bytes::new()) else { return };
    message.to_mq(1_700_000_000_000);
    let written = message.envelope();
    assert_eq!(DeviceMessage::from_envelope(&written, Bytes::new()).unwrap().envelope(), written);
}

fn serve(stream: &[u8]) {
    let now = Instant::now();
    let mut connection = DeviceConnection::new(now, Limits::default(), Duration::from_secs(10));
    for piece in stream.chunks(61) {
        connection.handle_bytes(now, piece);
        while let Some(DeviceEvent::Request { request, frame }) = connection.poll_event() {
            match frame {
                Frame::Hello(hello) => connection.send(request, &welcome(&hello)),
                Frame::Put(put) => read_envelope(&put.envelope),
                _ => {}
            }
        }
        while connection.poll_output().is_some() {}
    }
    assert_eq!(connection.output_bytes(), 0);
}

fn welcome(hello: &Hello) -> Frame {
    Frame::Welcome(Welcome {
        version: hello.common_version().unwrap_or(1),
        gateway: "GATE1".parse().unwrap(),
        session: SessionId(1),
        incarnation: hello.incarnation,
        limits: Limits::default(),
        waiting: 0,
        giver: None,
        part_bytes: hello.part_bytes,
        partial: None,
    })
}

/// Returns the seeds: an envelope, a short conversation, and every frame type with bodies of several lengths.
fn seeds() -> Vec<Vec<u8>> {
    let (queue, payload) = ("ORDERS".parse().unwrap(), Bytes::from_static(b"payload"));
    let envelope = DeviceMessage::new(queue, payload.clone()).envelope();
    let mut seeds = vec![envelope.to_vec()];
    let hello = Hello::new("DEV1".parse().unwrap());
    let put = Put { sequence: Sequence(1), queue, queue_manager: "QM1".parse().unwrap(), envelope, payload };
    let frames = [Frame::Hello(hello.clone()), Frame::Put(put), Frame::Ping, welcome(&hello)];
    let frames = frames.map(|frame| frame.to_bytes(RequestId(1)));
    seeds.push(frames.concat());
    seeds.extend(frames.iter().map(|frame| frame[4..].to_vec()));
    for frame_type in 0..=u8::MAX {
        seeds.extend([8, 32, 128].map(|length| [vec![frame_type], vec![0; length]].concat()));
    }
    seeds
}
