//! A frame-level device client. A test sends each frame explicitly, and keeps any state that a real device
//! would store.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use mqe::frame::{Decoded, FRAME_BYTES_MAX, Frame, Hello, Put, PutOutcome, Splitter, Welcome};
use mqe::{DeviceMessage, Incarnation, RequestId, Sequence, SessionId, Uid};

/// The timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A device connection to the gateway. Unless created by `open`, it has completed HELLO and RESUME.
#[derive(Debug)]
pub struct FrameClient {
    stream: TcpStream,
    splitter: Splitter,
    request: u32,
    incarnation: Incarnation,
    session: SessionId,
}

impl FrameClient {
    /// Connects a device with the given store incarnation and last resumed session. Both are 0 for a new
    /// device.
    #[track_caller]
    pub fn connect(
        gateway: SocketAddr,
        name: &str,
        incarnation: Incarnation,
        last_session: SessionId,
    ) -> Self {
        Self::resume(
            gateway,
            Hello { incarnation, last_session, ..Hello::new(name.parse().unwrap()) },
            Vec::new(),
        )
    }

    /// Opens the socket without sending anything.
    #[track_caller]
    pub fn open(gateway: SocketAddr) -> Self {
        let stream = TcpStream::connect(gateway).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self {
            stream,
            splitter: Splitter::new(FRAME_BYTES_MAX),
            request: 0,
            incarnation: Incarnation(0),
            session: SessionId(0),
        }
    }

    /// Returns the HELLO that this device would send on its next connection.
    pub fn hello(&self, name: &str) -> Hello {
        Hello {
            incarnation: self.incarnation,
            last_session: self.session,
            ..Hello::new(name.parse().unwrap())
        }
    }

    /// Returns the socket, for sending raw bytes.
    pub fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Sends GETs until `count` messages have arrived. Does not confirm them.
    #[track_caller]
    pub fn get(&mut self, count: usize) -> Vec<(Uid, Bytes)> {
        let mut messages = Vec::new();
        for _ in 0..count {
            self.send(&Frame::Get { messages: 1, bytes: u32::MAX, wait_ms: u32::MAX });
            let message = self.receive();
            let Frame::Message(head, _, payload) = message else { panic!("{message:?}") };
            assert!(matches!(self.receive(), Frame::End { .. }));
            messages.push((head.uid, payload));
        }
        messages
    }

    /// Connects a device, and reports the messages in `stored` in its RESUME.
    #[track_caller]
    pub fn resume(gateway: SocketAddr, hello: Hello, stored: Vec<Uid>) -> Self {
        let mut client = Self::open(gateway);
        client.send(&Frame::Hello(hello));
        let response = client.receive();
        let Frame::Welcome(Welcome { incarnation, session, .. }) = response else { panic!("{response:?}") };
        (client.incarnation, client.session) = (incarnation, session);
        client.send(&Frame::Resume { stored, refused: Vec::new() });
        let response = client.receive();
        assert!(matches!(response, Frame::Resumed { .. }), "{response:?}");
        client
    }

    /// Opens a new connection for the same device.
    #[track_caller]
    pub fn reconnect(&self, gateway: SocketAddr, name: &str) -> Self {
        Self::connect(gateway, name, self.incarnation, self.session)
    }

    #[track_caller]
    pub fn send(&mut self, frame: &Frame) {
        self.request += 1;
        self.stream.write_all(&frame.to_bytes(RequestId(self.request))).unwrap();
    }

    /// Removes the timeout, for a response that the gateway limits itself.
    pub fn wait_without_limit(&self) {
        self.stream.set_read_timeout(None).unwrap();
    }

    /// Receives the next frame other than WAKE or PONG. Panics on timeout.
    #[track_caller]
    pub fn receive(&mut self) -> Frame {
        let mut buffer = [0; 4096];
        loop {
            if let Some(bytes) = self.splitter.next_frame().unwrap() {
                match Frame::decode(&bytes).unwrap().1 {
                    Decoded::Frame(Frame::Wake { .. } | Frame::Pong) => continue,
                    Decoded::Frame(frame) => return frame,
                    Decoded::Unknown(kind) => panic!("a frame of type {kind}"),
                }
            }
            let read = self.stream.read(&mut buffer).unwrap();
            assert!(read > 0, "the gateway closed the connection");
            self.splitter.extend(&buffer[..read]);
        }
    }

    /// Sends a PUT for a queue on the gateway's default queue manager, and returns the outcome.
    #[track_caller]
    pub fn put(&mut self, sequence: u64, message: &DeviceMessage) -> PutOutcome {
        match self.put_frame(sequence, message) {
            Frame::PutAnswer(Sequence(response_sequence), outcome) if response_sequence == sequence => {
                outcome
            }
            frame => panic!("{frame:?}"),
        }
    }

    /// Like `put`, but returns the response frame, whatever its type.
    #[track_caller]
    pub fn put_frame(&mut self, sequence: u64, message: &DeviceMessage) -> Frame {
        self.send(&Frame::Put(Put {
            sequence: Sequence(sequence),
            queue: message.queue,
            queue_manager: mq_wire::QMgrName::BLANK,
            envelope: message.envelope(),
            payload: message.payload.clone(),
        }));
        self.receive()
    }
}
