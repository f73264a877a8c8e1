//! Tests of message channels with disk syncs suspended, and with a stalled partner.

use mq_channel::message::{
    ChannelCaller, ChannelResponder, HandshakeOutcome, LastBatch, MessageChannelConfig, SendingEnd,
    SendingEvent,
};
use mq_wire::{Ccsid, Coding, Luwid, Mqxqh, Writer};
use tokio::net::TcpListener;

use super::*;
use crate::clock;
use crate::core::ObjectCommand;
use crate::net::{self, Pipe, Stream};

fn channel_params() -> MessageChannelConfig {
    MessageChannelConfig {
        channel: "LINK".parse().unwrap(),
        qmgr_name: "QM2".parse().unwrap(),
        qmgr_id: Chars::truncated("QM2"),
        product_id: Chars::truncated("MQMM09040000"),
        ccsid: Ccsid::LATIN_1,
        batch_messages: 50,
        max_msg_length: 1 << 25,
        wrap: 999_999_999,
        heartbeat_s: 300,
        fast: true,
        secures: false,
    }
}

/// Runs an MQSC command directly in the core, without waiting for durability.
async fn mqsc(fixture: &TestService, text: &str) -> String {
    let command = Box::new(mqsc::read_command(text).unwrap());
    let result = fixture
        .service
        .core
        .call(Lane::Control, |responder| Command::Object(ObjectCommand::Mqsc { command, responder }))
        .await;
    mqsc::print_outcome(&result.unwrap().outcome)
}

async fn read(pipe: &mut Pipe) -> Bytes {
    tokio::time::timeout(TIMEOUT, pipe.read()).await.unwrap().unwrap().unwrap()
}

/// The sending end of a channel that is connected to the service.
struct Sender {
    pipe: Pipe,
    end: SendingEnd,
}

impl Sender {
    /// Connects, and asks the receiver whether `batch` was committed.
    async fn connect_and_resolve(fixture: &TestService, batch: LastBatch) -> Self {
        let now = clock::instant();
        let mut pipe = net::dial(fixture.service.backend.listeners.mq.parse().unwrap(), &[]).await.unwrap();
        let mut caller = ChannelCaller::new(channel_params(), true, now, TIMEOUT);
        let mut end = loop {
            pipe.write_from(|| caller.poll_output(), TIMEOUT).await.unwrap();
            caller.handle_bytes(now, &read(&mut pipe).await).unwrap();
            match caller.outcome() {
                HandshakeOutcome::Goes(pending) => caller = pending,
                HandshakeOutcome::Opened(opened) => break SendingEnd::new(opened).unwrap(),
                HandshakeOutcome::CallsBack => panic!("no requester"),
            }
        };
        end.resolve(now, batch);
        pipe.write_from(|| end.poll_output(), TIMEOUT).await.unwrap();
        Self { pipe, end }
    }

    /// Returns the next event, or `None` if the connection closes first.
    async fn next_event(&mut self) -> Option<SendingEvent> {
        loop {
            let bytes = tokio::time::timeout(TIMEOUT, self.pipe.read()).await.unwrap().ok()??;
            let outcome = self.end.handle_bytes(clock::instant(), &bytes);
            if let Some(event) = self.end.poll_event() {
                return Some(event);
            }
            outcome.ok()?;
        }
    }
}

#[tokio::test]
async fn batch_resolution_waits_for_durability() {
    let fixture = TestService::start().await;
    mqsc(&fixture, "DEFINE CHANNEL(LINK) CHLTYPE(RCVR)").await;
    let wait_for_status = async |text| {
        wait_until(async || mqsc(&fixture, "DISPLAY CHSTATUS(LINK) ALL").await.contains(text)).await;
    };
    let batch = LastBatch { luwid: Luwid([7; 8]), sequence: 1 };
    let mut first = Sender::connect_and_resolve(&fixture, batch).await;
    assert_eq!(first.next_event().await, Some(SendingEvent::Resolved { committed: false }));

    fixture.disk.set_sync_paused(true);
    let msg_desc = Mqmd { version: 1, persistence: Persistence::PERSISTENT, ..Mqmd::default() };
    let header = Mqxqh { remote_q_name: "DEV.QUEUE.1".parse().unwrap(), msg_desc, ..Mqxqh::default() };
    let mut message = bytes::BytesMut::new();
    header.encode(&mut Writer::new(&mut message, Coding::NATIVE));
    first.end.send(clock::instant(), batch.luwid, 1, message.freeze());
    first.end.confirm(clock::instant(), None);
    first.pipe.write_from(|| first.end.poll_output(), TIMEOUT).await.unwrap();
    wait_for_status("LSTSEQNO(1)").await;

    let mut second = Sender::connect_and_resolve(&fixture, batch).await;
    wait_for_status(" STATUS(RUNNING)").await;
    // The third connection closes the second, so that everything that was sent to the second can be read.
    let mut third = Sender::connect_and_resolve(&fixture, batch).await;
    assert_eq!((first.next_event().await, second.next_event().await), (None, None));
    fixture.disk.set_sync_paused(false);
    assert_eq!(third.next_event().await, Some(SendingEvent::Resolved { committed: true }));
    drop((first, second, third));
    fixture.shut_down().await;
}

#[tokio::test]
async fn stalled_receiver_does_not_hold_memory_budget() {
    let fixture = TestService::start_with(|config, _| config.limits.in_flight_bytes_max = 1 << 20).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    for command in [
        "ALTER QMGR MAXMSGL(33554432)",
        "ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) MAXMSGL(33554432)",
        "DEFINE QLOCAL(QM2) USAGE(XMITQ) MAXMSGL(33554432)",
        &format!(
            "DEFINE CHANNEL(LINK) CHLTYPE(SDR) XMITQ(QM2) CONNAME('127.0.0.1({port})') MAXMSGL(33554432)"
        ),
        "START CHANNEL(LINK)",
    ] {
        mqsc(&fixture, command).await;
    }
    let mut pipe = Pipe::new(Stream::Tcp(listener.accept().await.unwrap().0));
    let now = clock::instant();
    let mut responder = ChannelResponder::new(now, TIMEOUT);
    while responder.call().is_none() {
        responder.handle_bytes(now, &read(&mut pipe).await).unwrap();
    }
    responder.accept(now, channel_params()).unwrap();
    pipe.write_from(|| responder.poll_output(), TIMEOUT).await.unwrap();
    // The message is larger than the socket buffers.
    let (od, md, pmo) = put_args("ORDERS", "QM2", PutOptions::NO_SYNCPOINT);
    let md = Mqmd { persistence: Persistence::NOT_PERSISTENT, ..md };
    let mut app = Connection::connect(&fixture.mq()).await.unwrap();
    app.put1(od, md, pmo, Bytes::from(vec![0; 1 << 24])).await.unwrap();
    read(&mut pipe).await;
    assert!(fixture.service.devices.bodies.try_acquire(1 << 19).is_some());
    drop((pipe, app));
    fixture.shut_down().await;
}
