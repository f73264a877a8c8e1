//! A gateway on the loopback interface whose frames each test scripts.

use std::time::Duration;

use bytes::Bytes;
use mqe::frame::download::{DownloadFrame, FETCHES_MAX, PayloadSummary};
use mqe::frame::{Decoded, Frame, HEAD_BYTES, Limits, MessageHead, Welcome};
use mqe::{DeviceMessage, Incarnation, RequestId, Sequence, SessionId, StoreIdentity, Uid};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::{DeviceOptions, Fields};

pub(super) const DEADLINE: Duration = Duration::from_secs(60);

pub(super) struct Gateway {
    listener: TcpListener,
    pub(super) welcome: Welcome,
    pub(super) put_bytes_max: Option<u32>,
}

pub(super) struct Connection {
    stream: TcpStream,
    pub(super) hello: Fields,
    pub(super) resume: Frame,
}

#[derive(Debug, PartialEq)]
pub(super) enum Request {
    Frame(RequestId, Frame),
    Fetch { uid: Uid, offset: usize, length: usize },
}

#[derive(Clone)]
pub(super) struct Message {
    pub(super) uid: Uid,
    pub(super) payload: Bytes,
    pub(super) sha256: [u8; 32],
}

impl Message {
    pub(super) fn new(number: u8, length: usize) -> Self {
        let payload: Bytes = (0..length).map(|index| (index % 251) as u8 ^ number).collect();
        Self { uid: uid(number), sha256: Sha256::digest(&payload).into(), payload }
    }

    fn head(&self) -> MessageHead {
        MessageHead { uid: self.uid, deliveries: 1, resent: false, remaining_ms: None }
    }
}

impl Gateway {
    pub(super) async fn start() -> Self {
        let welcome = Welcome {
            version: 2,
            gateway: "GATE1".parse().unwrap(),
            session: SessionId(1),
            incarnation: Incarnation(1),
            limits: Limits::default(),
            waiting: 0,
            giver: None,
            part_bytes: 64 * 1024,
            partial: None,
        };
        Self { listener: TcpListener::bind("127.0.0.1:0").await.unwrap(), welcome, put_bytes_max: None }
    }

    pub(super) fn options(&self) -> DeviceOptions {
        let address = self.listener.local_addr().unwrap().to_string();
        DeviceOptions {
            pause_first: Duration::from_millis(1),
            ..DeviceOptions::new(address, "DEV1".parse().unwrap())
        }
    }

    /// Accepts a connection, and completes its handshake.
    pub(super) async fn accept(&self) -> Connection {
        self.handshake(self.accept_stream().await).await
    }

    pub(super) async fn accept_stream(&self) -> TcpStream {
        let (stream, _) = timeout(DEADLINE, self.listener.accept()).await.unwrap().unwrap();
        stream.set_nodelay(true).unwrap();
        stream
    }

    pub(super) async fn handshake(&self, stream: TcpStream) -> Connection {
        let mut connection = Connection { stream, hello: Fields::new(), resume: Frame::Ping };
        connection.hello = Fields::from_bytes(&connection.read().await[HEAD_BYTES..]).unwrap();
        connection.write(self.welcome.to_bytes_with(self.put_bytes_max, RequestId(1))).await;
        let (request, resume) = connection.frame().await;
        connection.resume = resume;
        connection.send(request, Frame::Resumed { ended: 0 }).await;
        connection
    }
}

impl Connection {
    pub(super) async fn request(&mut self) -> Request {
        let bytes = self.read().await;
        match (Frame::decode(&bytes).unwrap(), DownloadFrame::decode(&bytes).unwrap()) {
            ((request, Decoded::Frame(frame)), _) => Request::Frame(request, frame),
            (_, Some(DownloadFrame::Fetch { uid, offset, length })) => {
                Request::Fetch { uid, offset: offset as usize, length: length as usize }
            }
            other => panic!("{other:?}"),
        }
    }

    /// Reads a request that must not be a FETCH.
    pub(super) async fn frame(&mut self) -> (RequestId, Frame) {
        match self.request().await {
            Request::Frame(request, frame) => (request, frame),
            fetch => panic!("{fetch:?}"),
        }
    }

    pub(super) async fn expect_get(&mut self) -> RequestId {
        let (request, frame) = self.frame().await;
        assert!(matches!(frame, Frame::Get { .. }), "{frame:?}");
        request
    }

    /// Reads up to the next GET, and returns it with the ranges that were requested before it.
    pub(super) async fn hold_fetches(&mut self) -> (RequestId, Vec<(usize, usize)>) {
        let mut held = Vec::new();
        loop {
            match self.request().await {
                Request::Fetch { offset, length, .. } => held.push((offset, length)),
                Request::Frame(request, Frame::Get { .. }) => return (request, held),
                other => panic!("{other:?}"),
            }
            assert!(held.len() <= FETCHES_MAX);
        }
    }

    pub(super) async fn expect_confirm(&mut self, message: &Message) {
        let (request, frame) = self.frame().await;
        assert_eq!(frame, Frame::Confirm(vec![message.uid]));
        self.send(request, Frame::Confirmed { ended: 1 }).await;
    }

    /// Answers the next GET with an offer.
    pub(super) async fn offer(&mut self, message: &Message) {
        let get = self.expect_get().await;
        self.offer_to(get, message).await;
    }

    pub(super) async fn offer_to(&mut self, get: RequestId, message: &Message) {
        let payload = PayloadSummary::new(message.payload.len() as u32, message.sha256);
        self.send_download(DownloadFrame::Offer { head: message.head(), envelope: envelope(), payload })
            .await;
        self.end(get, 1).await;
    }

    pub(super) async fn send_whole(&mut self, get: RequestId, message: &Message) {
        self.send(get, Frame::Message(message.head(), envelope(), message.payload.clone())).await;
        self.end(get, 1).await;
    }

    pub(super) async fn end(&mut self, get: RequestId, given: u32) {
        self.send(get, Frame::End { given, waiting: 0, in_doubt: 0 }).await;
    }

    /// Serves exactly the bytes from `start` to `end`. Nothing else may be requested meanwhile.
    pub(super) async fn serve(&mut self, message: &Message, mut start: usize, end: usize) {
        while start < end {
            let request = self.request().await;
            let Request::Fetch { uid, offset, length } = request else { panic!("{request:?}") };
            assert_eq!((uid, offset), (message.uid, start));
            assert!(length > 0 && offset + length <= message.payload.len());
            start = end.min(offset + length);
            self.chunk(message, offset, start - offset).await;
        }
    }

    pub(super) async fn chunk(&mut self, message: &Message, offset: usize, length: usize) {
        let data = message.payload.slice(offset..offset + length);
        self.send_download(DownloadFrame::Chunk { uid: message.uid, offset: offset as u32, data }).await;
    }

    /// Reads the parts of a put up to the last, and returns the first offset and the bytes.
    pub(super) async fn read_put(&mut self, sequence: Sequence) -> (usize, Vec<u8>) {
        let mut start = None;
        let mut bytes = Vec::new();
        loop {
            let (_, Frame::PutPart(span, put)) = self.frame().await else { panic!("expected a part") };
            let start = *start.get_or_insert(span.offset as usize);
            assert_eq!((put.sequence, span.offset as usize), (sequence, start + bytes.len()));
            bytes.extend_from_slice(&put.payload);
            if start + bytes.len() == span.total as usize {
                assert_eq!(put.envelope, envelope());
                return (start, bytes);
            }
        }
    }

    pub(super) async fn send(&mut self, request: RequestId, frame: Frame) {
        self.write(frame.to_bytes(request)).await;
    }

    pub(super) async fn send_download(&mut self, frame: DownloadFrame) {
        self.write(frame.to_bytes(RequestId(0))).await;
    }

    pub(super) async fn read_to_end(&mut self) -> std::io::Result<usize> {
        timeout(DEADLINE, self.stream.read_to_end(&mut Vec::new())).await.unwrap()
    }

    async fn write(&mut self, bytes: Bytes) {
        timeout(DEADLINE, self.stream.write_all(&bytes)).await.unwrap().unwrap();
    }

    async fn read(&mut self) -> Bytes {
        let length = timeout(DEADLINE, self.stream.read_u32()).await.unwrap().unwrap();
        let mut bytes = vec![0; length as usize];
        timeout(DEADLINE, self.stream.read_exact(&mut bytes)).await.unwrap().unwrap();
        bytes.into()
    }
}

pub(super) fn uid(number: u8) -> Uid {
    Uid { store: StoreIdentity([7; 16]), id: store_types::Id::from_u64(number.into()) }
}

fn envelope() -> Bytes {
    DeviceMessage::new("Q".parse().unwrap(), Bytes::new()).envelope()
}
