//! WebSocket framing (RFC 6455) under MQTT, as a byte stream.
//!
//! tungstenite parses the handshake and the frame headers. Its own reader is not used, because it allocates
//! the announced length of a frame at once, and keeps that buffer for the life of the connection.

use std::io::Cursor;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];
const CONTROL_BYTES_MAX: u64 = 125;

#[derive(Debug, thiserror::Error)]
pub(in crate::device) enum WebSocketError {
    #[error(transparent)]
    Protocol(#[from] tungstenite::Error),
    #[error("expected the WebSocket subprotocol mqtt")]
    Subprotocol,
    #[error("MQTT needs binary frames")]
    Text,
    #[error("invalid WebSocket frame: {0}")]
    Frame(&'static str),
}

/// Checks an upgrade request, and returns the response that accepts it.
pub(super) fn accept(request: &Request) -> Result<Response, WebSocketError> {
    let mut response = tungstenite::handshake::server::create_response_with_body(request, Body::empty)?;
    let offers = || {
        let lists = request.headers().get_all(header::SEC_WEBSOCKET_PROTOCOL).into_iter();
        lists.filter_map(|list| list.to_str().ok()).flat_map(|list| list.split(','))
    };
    let subprotocol = SUBPROTOCOLS.into_iter().find(|name| offers().any(|offer| offer.trim() == *name));
    let subprotocol = HeaderValue::from_static(subprotocol.ok_or(WebSocketError::Subprotocol)?);
    response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, subprotocol);
    Ok(response)
}

/// The server's end of an open WebSocket.
#[derive(Debug, Default)]
pub(super) struct Framing {
    /// An incomplete frame header or control frame.
    pending: BytesMut,
    /// The bytes left in the current data frame, and the mask for the next four.
    remaining: u64,
    mask: [u8; 4],
    /// Whether the next data frame must continue a message.
    is_fragmented: bool,
    /// The payload of the latest ping that still needs a pong.
    ping: Option<Bytes>,
    is_closed: bool,
}

impl Framing {
    /// Returns whether the client has sent its close frame.
    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Decodes `bytes` and appends their payload to `payload`, without waiting for the end of a frame.
    pub(super) fn decode(&mut self, bytes: &[u8], payload: &mut BytesMut) -> Result<(), WebSocketError> {
        let mut input = std::mem::take(&mut self.pending);
        input.extend_from_slice(bytes);
        while !input.is_empty() && !self.is_closed {
            if self.remaining > 0 {
                let mut data = input.split_to(self.remaining.min(input.len() as u64) as usize);
                unmask(&mut data, self.mask);
                self.mask.rotate_left(data.len() % 4);
                self.remaining -= data.len() as u64;
                payload.extend_from_slice(&data);
            } else if !self.start_frame(&mut input)? {
                // Copy, so that a few bytes do not keep the whole read buffer in memory.
                self.pending = input[..].into();
                break;
            }
        }
        Ok(())
    }

    /// Encodes a pong if one is due, followed by a data frame unless `payload` is empty.
    pub(super) fn encode(&mut self, payload: &[u8]) -> Bytes {
        let mut output = BytesMut::new();
        if let Some(ping) = self.ping.take() {
            write_frame(OpCode::Control(Control::Pong), &ping, &mut output);
        }
        if !payload.is_empty() {
            write_frame(OpCode::Data(Data::Binary), payload, &mut output);
        }
        output.freeze()
    }

    pub(super) fn close_frame() -> Bytes {
        let mut output = BytesMut::new();
        write_frame(OpCode::Control(Control::Close), &[], &mut output);
        output.freeze()
    }

    /// Consumes the header of a data frame, or a whole control frame. Returns false if more input is needed.
    fn start_frame(&mut self, input: &mut BytesMut) -> Result<bool, WebSocketError> {
        let mut cursor = Cursor::new(&input[..]);
        let Some((header, length)) = FrameHeader::parse(&mut cursor)? else { return Ok(false) };
        let header_bytes = cursor.position() as usize;
        let mask = header.mask.ok_or(WebSocketError::Frame("it is not masked"))?;
        if header.rsv1 || header.rsv2 || header.rsv3 {
            return Err(WebSocketError::Frame("reserved bits are set"));
        }
        match header.opcode {
            OpCode::Data(Data::Text) => return Err(WebSocketError::Text),
            OpCode::Data(kind) if (kind == Data::Continue) != self.is_fragmented => {
                return Err(WebSocketError::Frame("the fragments of a message are out of order"));
            }
            OpCode::Data(_) => {
                input.advance(header_bytes);
                (self.remaining, self.mask, self.is_fragmented) = (length, mask, !header.is_final);
            }
            OpCode::Control(_) if !header.is_final || length > CONTROL_BYTES_MAX => {
                return Err(WebSocketError::Frame("a control frame is fragmented or too long"));
            }
            OpCode::Control(_) if input.len() < header_bytes + length as usize => return Ok(false),
            OpCode::Control(kind) => {
                input.advance(header_bytes);
                let mut data = input.split_to(length as usize);
                unmask(&mut data, mask);
                self.is_closed = kind == Control::Close;
                if kind == Control::Ping {
                    self.ping = Some(data.freeze());
                }
            }
        }
        Ok(true)
    }
}

fn unmask(data: &mut [u8], mask: [u8; 4]) {
    let (words, rest) = data.as_chunks_mut::<4>();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(mask)).to_ne_bytes();
    }
    rest.iter_mut().zip(mask).for_each(|(byte, mask)| *byte ^= mask);
}

fn write_frame(opcode: OpCode, payload: &[u8], output: &mut BytesMut) {
    let header = FrameHeader { opcode, ..FrameHeader::default() };
    output.reserve(header.len(payload.len() as u64) + payload.len());
    // Writing to memory cannot fail.
    let _ = header.format(payload.len() as u64, &mut output.writer());
    output.extend_from_slice(payload);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a client's frame from its first byte.
    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let mask = [0x11, 0x22, 0x33, 0x44];
        let length = match payload.len() {
            length @ ..126 => vec![0x80 | length as u8],
            length => [&[0xFE][..], &(length as u16).to_be_bytes()].concat(),
        };
        let masked: Vec<u8> =
            payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect();
        [&[first][..], &length, &mask, &masked].concat()
    }

    #[test]
    fn decodes_payload_split_at_any_boundary() {
        let long: Vec<u8> = (0..=255).collect();
        let frames = [
            (0x02, &b"abc"[..]),
            (0x89, b"ping"),
            (0x00, b""),
            (0x80, &long),
            (0x8A, b""),
            (0x82, b"z"),
            (0x88, b""),
            (0x82, b"late"),
        ];
        let stream = frames.map(|(first, payload)| frame(first, payload)).concat();
        for size in 1..=stream.len() {
            let (mut framing, mut payload) = (Framing::default(), BytesMut::new());
            stream.chunks(size).for_each(|read| framing.decode(read, &mut payload).unwrap());
            assert_eq!(payload, [b"abc", &long[..], b"z"].concat());
            assert_eq!(framing.encode(b"x"), &b"\x8A\x04ping\x82\x01x"[..]);
            assert!(framing.is_closed() && framing.encode(b"").is_empty());
        }
    }

    #[test]
    fn invalid_frames_are_refused() {
        let check = |stream: Vec<u8>, expected: &str| {
            let error = Framing::default().decode(&stream, &mut BytesMut::new()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        };
        check(frame(0x81, b"text"), "binary");
        check(b"\x82\x01x".to_vec(), "not masked");
        check(frame(0xC2, b"x"), "reserved bits");
        check(frame(0x83, b"x"), "opcode");
        check(frame(0x80, b"x"), "out of order");
        check([frame(0x02, b"x"), frame(0x82, b"y")].concat(), "out of order");
        check(frame(0x09, b""), "control frame");
        check(frame(0x89, &[0; 126]), "control frame");
    }
}
