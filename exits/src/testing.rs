//! Builds the arguments of every exit trait, so that exits can be unit-tested without a gateway.
//!
//! | Argument | Built with |
//! |---|---|
//! | [`ExitMessage`] | [`TestMessage::build`] |
//! | [`ExitContext`], [`InitContext`] | [`Harness`], or their `new` functions |
//! | [`UndeliveredMessage`] | [`TestMessage::undelivered`] |
//! | [`FailedPut`] | [`TestMessage::failed_put`] |
//! | [`ChannelContext`] | [`channel_context`] |
//! | [`ChannelDefinition`] | [`channel_definition`] |
//! | A transmission segment | [`segment`] |
//!
//! ```
//! use mqe_exits::testing::{Harness, TestMessage};
//! use mqe_exits::{ExitResponse, SizeLimit};
//!
//! # tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
//! let mut harness = Harness::new(SizeLimit::from_data("max=4").unwrap());
//! let mut message = TestMessage::to("ORDERS%DEV00042", "GATE1").payload("four").build();
//! assert_eq!(harness.run(&mut message).await.unwrap(), ExitResponse::Ok);
//! # });
//! ```

use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::BytesMut;
use mq_wire::{
    Ccsid, ChannelName, Chars, Coding, Encoding, FormatName, Mqmd, Mqxqh, QMgrName, QName, Reason, Writer,
};

use crate::channel::{ChannelContext, ChannelDefinition, FailedPut};
use crate::{
    Direction, ExitContext, ExitError, ExitMessage, ExitResponse, InitContext, Origin, ReceiveExit,
    UndeliveredMessage,
};

/// A builder for a message on a transmission queue. Names are not validated, because exits receive whatever
/// applications send.
#[derive(Debug, Clone)]
pub struct TestMessage {
    header: Mqxqh,
    payload: Vec<u8>,
    direction: Direction,
    source: String,
    coding: Coding,
    dry_run: bool,
}

impl TestMessage {
    /// Starts an empty string message in the native encoding, addressed to `queue` at `q_mgr`.
    pub fn to(queue: &str, q_mgr: &str) -> Self {
        let msg_desc = Mqmd { format: FormatName::STRING, ccsid: Ccsid::UTF_8, ..Mqmd::default() };
        let header = Mqxqh {
            remote_q_name: QName(Chars::truncated(queue)),
            remote_q_mgr_name: QMgrName(Chars::truncated(q_mgr)),
            msg_desc,
            ..Mqxqh::default()
        };
        let (payload, source) = (Vec::new(), "GATE1".to_owned());
        Self { header, payload, direction: Direction::FromMq, source, coding: Coding::NATIVE, dry_run: false }
    }

    /// Sets the message data.
    #[must_use]
    pub fn payload(self, payload: impl Into<Vec<u8>>) -> Self {
        Self { payload: payload.into(), ..self }
    }

    /// Changes the application's descriptor, which is inside the MQXQH.
    #[must_use]
    pub fn descriptor(mut self, change: impl FnOnce(&mut Mqmd)) -> Self {
        change(&mut self.header.msg_desc);
        self
    }

    /// Puts the message in a group, so that an MQMDE precedes its data. Call it after the payload and
    /// descriptor are set.
    #[cfg(test)]
    pub(crate) fn in_group(mut self) -> Self {
        let md = &mut self.header.msg_desc;
        let mqmde = mq_wire::Mqmde {
            msg_flags: mq_wire::MessageFlags::LAST_MSG_IN_GROUP,
            ..mq_wire::Mqmde::from_md(md)
        };
        (md.format, md.encoding, md.ccsid) = (FormatName::MD_EXTENSION, Encoding::NATIVE, Ccsid::UTF_8);
        let mut bytes = BytesMut::new();
        mqmde.encode(&mut Writer::new(&mut bytes, Coding::NATIVE));
        self.payload.splice(..0, bytes);
        self
    }

    /// Marks the message as put by `device`.
    #[must_use]
    pub fn from_device(self, device: &str) -> Self {
        Self { direction: Direction::FromDevice, source: device.to_owned(), ..self }
    }

    /// Sets the header's byte order and code page, for example to a mainframe's (big-endian, 500).
    #[must_use]
    pub fn coded(self, encoding: Encoding, ccsid: Ccsid) -> Self {
        Self { coding: Coding::new(encoding, ccsid), ..self }
    }

    /// Marks the message as a dry run, as `mqe-gateway route` does.
    ///
    /// ```
    /// use mqe_exits::{Direction, Origin, testing::TestMessage};
    ///
    /// let message = TestMessage::to("ORDERS", "GATE1").dry_run().build();
    /// assert_eq!(*message.origin(), Origin::dry_run("GATE1", Direction::FromMq));
    /// ```
    #[must_use]
    pub fn dry_run(self) -> Self {
        Self { dry_run: true, ..self }
    }

    /// Builds the message.
    pub fn build(self) -> ExitMessage {
        let mut bytes = BytesMut::new();
        let mut writer = Writer::new(&mut bytes, self.coding);
        self.header.encode(&mut writer);
        writer.raw(&self.payload);
        let encoding = match self.coding.order {
            mq_wire::ByteOrder::Big => Encoding::BIG,
            mq_wire::ByteOrder::Little => Encoding::LITTLE,
        };
        let descriptor = Mqmd {
            version: 2,
            encoding,
            ccsid: self.coding.ccsid,
            format: ExitMessage::transmission_format(),
            ..self.header.msg_desc.clone()
        };
        let origin = if self.dry_run { Origin::dry_run } else { Origin::new };
        ExitMessage::new(origin(&self.source, self.direction), descriptor, bytes.freeze())
    }

    /// Builds the argument of an [`UndeliveredRule`](crate::UndeliveredRule): a permanent failure on the
    /// first attempt.
    ///
    /// ```
    /// use mqe_exits::{UndeliveredMessage, mq_wire::Reason, testing::TestMessage};
    ///
    /// let first = TestMessage::to("ORDERS%DEV00042", "GATE1").undelivered(Reason::Q_FULL);
    /// let third = UndeliveredMessage { temporary: true, attempt: 3, ..first };
    /// assert_eq!(third.queue.to_string(), "ORDERS%DEV00042");
    /// ```
    pub fn undelivered(self, reason: Reason) -> UndeliveredMessage {
        UndeliveredMessage {
            reason,
            why: reason.to_string(),
            temporary: false,
            source: self.source.clone(),
            queue: self.header.remote_q_name,
            q_mgr: self.header.remote_q_mgr_name,
            attempt: 1,
            waited: Duration::ZERO,
            message: self.build(),
        }
    }

    /// Builds the argument of a [`RetryExit`](crate::channel::RetryExit): the first failure, with MRRTY(10)
    /// and MRTMR(1000).
    ///
    /// ```
    /// use mqe_exits::{mq_wire::Reason, testing::TestMessage};
    ///
    /// let put = TestMessage::to("ORDERS", "GATE1").payload("data").failed_put(Reason::Q_FULL);
    /// assert_eq!((put.count, &put.data[..]), (1, &b"data"[..]));
    /// ```
    pub fn failed_put(self, reason: Reason) -> FailedPut {
        let interval = Duration::from_secs(1);
        FailedPut {
            reason,
            count: 1,
            retries_max: 10,
            interval,
            header: self.header,
            data: self.payload.into(),
        }
    }
}

/// Returns the context of a channel that `partner` opened from the loopback address. For a client, `partner`
/// is empty.
///
/// ```
/// use mqe_exits::{channel::ChannelContext, testing::channel_context};
///
/// let outbound = ChannelContext { calls: true, ..channel_context("GATE1.TO.HQ", "HQ") };
/// assert_eq!(outbound.partner.to_string(), "HQ");
/// ```
pub fn channel_context(name: &str, partner: &str) -> ChannelContext {
    let (name, partner) = (ChannelName(Chars::truncated(name)), QMgrName(Chars::truncated(partner)));
    ChannelContext { name, partner, address: Ipv4Addr::LOCALHOST.into(), calls: false }
}

/// Returns a channel definition with the given MQSC attributes.
///
/// ```
/// let definition = mqe_exits::testing::channel_definition(&[("CHLTYPE", "RCVR")]);
/// assert_eq!(definition.value("CHLTYPE"), Some("RCVR"));
/// ```
pub fn channel_definition(attributes: &[(&str, &str)]) -> ChannelDefinition {
    let mut definition = ChannelDefinition::default();
    for (attribute, value) in attributes {
        definition.set(attribute, value);
    }
    definition
}

/// Returns a segment for a [`SegmentExit`](crate::channel::SegmentExit): the 8 reserved bytes (eye-catcher
/// and length), then `rest`.
///
/// ```
/// assert_eq!(&mqe_exits::testing::segment(b"data")[..], b"TSH \0\0\0\x0cdata");
/// ```
pub fn segment(rest: &[u8]) -> BytesMut {
    let length = u32::try_from(8 + rest.len()).unwrap_or(u32::MAX);
    BytesMut::from(&[b"TSH ", &length.to_be_bytes(), rest].concat()[..])
}

/// Calls an exit as an instance of the chain does, with a context that it keeps between calls.
#[derive(Debug)]
pub struct Harness<E> {
    exit: E,
    init: InitContext,
    context: ExitContext,
    calls: u64,
}

impl<E: ReceiveExit> Harness<E> {
    /// Wraps an exit, for a gateway named GATE1.
    pub fn new(exit: E) -> Self {
        Self::with_gateway(exit, "", &[QMgrName(Chars::truncated("GATE1"))])
    }

    /// Wraps an exit, with the given data string and gateway names.
    pub fn with_gateway(exit: E, data: &str, names: &[QMgrName]) -> Self {
        let init = InitContext::new(data, names);
        let context = ExitContext::new(init.clone(), Origin::new("GATE1", Direction::FromMq));
        Self { exit, init, context, calls: 0 }
    }

    /// Calls [`ReceiveExit::init`].
    pub async fn init(&self) -> Result<(), ExitError> {
        self.exit.init(&self.init).await
    }

    /// Calls [`ReceiveExit::receive`], without the chain's time limit, panic guard and size limit.
    pub async fn run(&mut self, message: &mut ExitMessage) -> Result<ExitResponse, ExitError> {
        self.calls += 1;
        self.context.begin(message.origin(), self.calls);
        self.exit.receive(&mut self.context, message).await
    }

    /// Calls [`ReceiveExit::term`].
    pub async fn term(&self) {
        self.exit.term().await;
    }
}
