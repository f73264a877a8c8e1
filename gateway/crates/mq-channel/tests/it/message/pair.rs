//! A test fixture that connects a sending end to a receiving end.

use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_channel::message::{
    ChannelCaller, ChannelResponder, HandshakeOutcome, LastBatch, MessageChannelConfig, OpenChannel,
    ReceivingEnd, ReceivingEvent, SendingEnd, SendingEvent,
};
use mq_wire::{Ccsid, ChannelName, Chars, Luwid, QMgrName};

use super::partner::with_xqh;

pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn terms(q_mgr: &str) -> MessageChannelConfig {
    MessageChannelConfig {
        channel: ChannelName::new("QM1.TO.QM2").unwrap(),
        qmgr_name: QMgrName::new(q_mgr).unwrap(),
        qmgr_id: Chars::truncated("QM_2024-01-01_00.00.00"),
        product_id: Chars::truncated("MQMM09040100"),
        ccsid: Ccsid::LATIN_1,
        batch_messages: 50,
        max_msg_length: 4_194_304,
        wrap: 999_999_999,
        heartbeat_s: 300,
        fast: true,
        secures: false,
    }
}

/// Runs the handshake, and returns the open channel of the calling end and of the responder.
pub(super) fn open(
    now: Instant,
    caller: MessageChannelConfig,
    responder_terms: MessageChannelConfig,
    caller_sends: bool,
) -> (OpenChannel, OpenChannel) {
    let (mut one, mut other) = (
        ChannelCaller::new(caller, caller_sends, now, HANDSHAKE_TIMEOUT),
        ChannelResponder::new(now, HANDSHAKE_TIMEOUT),
    );
    for _ in 0..4 {
        while let Some(bytes) = one.poll_output() {
            other.handle_bytes(now, &bytes).unwrap();
        }
        if let Some(call) = other.call() {
            assert_eq!(call.requests, !caller_sends);
            other.accept(now, responder_terms.clone()).unwrap();
        }
        while let Some(bytes) = other.poll_output() {
            one.handle_bytes(now, &bytes).unwrap();
        }
        match one.outcome() {
            HandshakeOutcome::Goes(in_progress) => one = in_progress,
            HandshakeOutcome::Opened(opened) => return (opened, other.opened().unwrap()),
            HandshakeOutcome::CallsBack => panic!("unexpected callback"),
        }
    }
    panic!("negotiation did not complete");
}

/// A sending end, a receiving end and the simulated time.
pub(super) struct Pair {
    pub(super) now: Instant,
    pub(super) sending: SendingEnd,
    pub(super) receiving: ReceivingEnd,
}

impl Pair {
    pub(super) fn new(last: LastBatch) -> Self {
        Self::with_terms(terms("QM1"), terms("QM2"), last)
    }

    pub(super) fn with_terms(
        sender: MessageChannelConfig,
        receiver: MessageChannelConfig,
        last: LastBatch,
    ) -> Self {
        let now = Instant::now();
        let (one, other) = open(now, sender, receiver, true);
        let sending = SendingEnd::new(one).unwrap();
        Self { now, sending, receiving: ReceivingEnd::new(other, last, None).unwrap() }
    }

    /// Transfers bytes in both directions until neither end has output.
    pub(super) fn drive(&mut self) {
        loop {
            let mut quiet = true;
            while let Some(bytes) = self.sending.poll_output() {
                quiet = false;
                self.receiving.handle_bytes(self.now, &bytes).unwrap();
            }
            while let Some(bytes) = self.receiving.poll_output() {
                quiet = false;
                self.sending.handle_bytes(self.now, &bytes).unwrap();
            }
            if quiet {
                return;
            }
        }
    }

    pub(super) fn send(&mut self, luwid: u8, sequence: u32, data: &[u8]) {
        self.sending.send(self.now, Luwid([luwid; 8]), sequence, Bytes::from(with_xqh(data, true)));
    }

    /// Returns the data of the received messages, and the receiving end's other events.
    pub(super) fn received(&mut self) -> (Vec<Vec<u8>>, Vec<ReceivingEvent>) {
        let (mut messages, mut others) = (Vec::new(), Vec::new());
        while let Some(event) = self.receiving.poll_event() {
            match event {
                ReceivingEvent::Message(message) => messages.push(message.data.to_vec()),
                other => others.push(other),
            }
        }
        (messages, others)
    }

    pub(super) fn sender_events(&mut self) -> Vec<SendingEvent> {
        std::iter::from_fn(|| self.sending.poll_event()).collect()
    }
}
