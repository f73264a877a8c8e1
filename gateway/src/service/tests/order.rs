//! Tests that a device receives frames in the order in which the core produced them, even if one body is slow
//! to read (exactly-once.md#general-rules).

use mqe::frame::{Decoded, Frame, Hello, Splitter, VERSION};
use mqe::{Incarnation, RequestId, SessionId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::core::OutboxCommand;

/// A device connection that sends and receives raw frames.
struct RawDevice {
    stream: TcpStream,
    splitter: Splitter,
}

impl RawDevice {
    async fn connect(gateway: &TestService, name: &str) -> Self {
        let stream = TcpStream::connect(&gateway.service.backend.listeners.devices).await.unwrap();
        let mut frames = Self { stream, splitter: Splitter::new(1 << 20) };
        let (incarnation, last_session, token) = (Incarnation(0), SessionId(0), Bytes::new());
        let (device, product) = (name.parse().unwrap(), String::new());
        let hello =
            Hello { version: VERSION, incarnation, last_session, token, product, ..Hello::new(device) };
        frames.write(&[&Frame::Hello(hello)]).await;
        assert!(matches!(frames.next().await, Frame::Welcome(_)));
        frames.write(&[&Frame::Resume { stored: Vec::new(), refused: Vec::new() }]).await;
        assert!(matches!(frames.next().await, Frame::Resumed { .. }));
        frames
    }

    async fn write(&mut self, frames: &[&Frame]) {
        let bytes: Vec<Bytes> = frames.iter().map(|frame| frame.to_bytes(RequestId(1))).collect();
        self.stream.write_all(&bytes.concat()).await.unwrap();
    }

    async fn next(&mut self) -> Frame {
        let mut buffer = [0; 4096];
        loop {
            if let Some(bytes) = self.splitter.next_frame().unwrap() {
                let Decoded::Frame(frame) = Frame::decode(&bytes).unwrap().1 else { panic!("a frame") };
                return frame;
            }
            let read = tokio::time::timeout(TIMEOUT, self.stream.read(&mut buffer)).await.unwrap().unwrap();
            assert!(read > 0, "the connection was closed");
            self.splitter.extend(&buffer[..read]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_body_delays_later_responses() {
    let fixture = TestService::start_with(|config, _| config.limits.in_flight_bytes_max = 1 << 20).await;
    let mut attempts = 0;
    put(&fixture, "ORDERS%DEV1", "GATE1", &mut attempts).await;
    let report = async || fixture.service.backend.device("DEV1").await.ok().map(|found| found.device);
    wait_until(async || report().await.is_some_and(|device| device.waiting == 1)).await;
    let mut frames = RawDevice::connect(&fixture, "DEV1").await;
    // Exhaust the memory budget, so that reading a body has to wait.
    let bodies = &fixture.service.devices.bodies;
    let permits: Vec<_> = std::iter::from_fn(|| bodies.try_acquire(1)).collect();
    assert!(!permits.is_empty());
    // Send both requests in one write, because the connection reads nothing more while the first is in
    // progress.
    let get = Frame::Get { messages: 10, bytes: 1 << 20, wait_ms: 0 };
    frames.write(&[&get, &get]).await;
    wait_until(async || report().await.is_some_and(|device| device.in_doubt == 1)).await;
    // After this round trip, the core has also responded to the second request, which needs no body.
    let depths = |responder| Command::Outbox { command: OutboxCommand::Depths { responder } };
    fixture.service.core.live_connection().await.unwrap().call(Lane::Request, depths).await.unwrap();
    drop(permits);
    let order = [frames.next().await, frames.next().await, frames.next().await];
    assert!(
        matches!(order, [Frame::Message(..), Frame::End { given: 1, .. }, Frame::End { given: 0, .. }]),
        "{order:?}"
    );
    drop(frames);
    fixture.shut_down().await;
}
