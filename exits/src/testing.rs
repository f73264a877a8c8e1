//! Builds the arguments of every exit trait, so that exits can be unit-tested without a gateway.
//!
//! | Argument | Built with |
//! |---|---|
//! | [`ExitMessage`] | [`TestMessage::build`] |
//! | [`ExitSetup`] | [`setup`] |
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

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use mq_wire::{
    Ccsid, ChannelName, Chars, Coding, DataDescription, Encoding, FormatName, MessageFlags, Mqmd, Mqmde,
    Mqxqh, Properties, PropertyValue, QMgrName, QName, Reason, Writer, prepend_properties,
};

use crate::attempts::Attempts;
use crate::channel::{ChannelContext, ChannelDefinition, FailedPut};
use crate::state::{Call, MemoryState, Run};
use crate::{
    DeviceInfo, Direction, ExitConfig, ExitContext, ExitError, ExitMessage, ExitResponse, ExitSection,
    ExitSetup, InitContext, Origin, PendingWrites, ReceiveExit, StableId, StateKey, StateReader,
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
    properties: Properties,
    is_in_group: bool,
    is_copy: bool,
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
        Self {
            header,
            payload,
            direction: Direction::FromMq,
            source,
            coding: Coding::NATIVE,
            dry_run: false,
            properties: Properties::default(),
            is_in_group: false,
            is_copy: false,
        }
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

    /// Sets a property.
    ///
    /// # Panics
    ///
    /// If MQ does not allow the name.
    #[must_use]
    pub fn property(mut self, name: &str, value: impl Into<PropertyValue>) -> Self {
        assert_eq!(self.properties.set(name, value.into()), Ok(()), "property {name:?}");
        self
    }

    /// Puts the message in an MQ message group, so that an MQMDE precedes its data on a transmission queue.
    #[must_use]
    pub fn in_group(self) -> Self {
        Self { is_in_group: true, ..self }
    }

    /// Marks the message as one member's copy of a message to a group of devices.
    #[must_use]
    pub fn copy_for_member(self) -> Self {
        Self { is_copy: true, ..self }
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
    pub fn build(mut self) -> ExitMessage {
        let has_headers = self.direction == Direction::FromMq && !self.is_copy;
        if has_headers {
            self.prepend_headers();
        }
        let mut bytes = BytesMut::new();
        let mut writer = Writer::new(&mut bytes, self.coding);
        self.header.encode(&mut writer);
        writer.raw(&self.payload);
        let descriptor = Mqmd {
            version: 2,
            encoding: encoding(self.coding),
            ccsid: self.coding.ccsid,
            format: ExitMessage::transmission_format(),
            ..self.header.msg_desc.clone()
        };
        let origin = if self.dry_run { Origin::dry_run } else { Origin::new };
        let mut message = ExitMessage::new(origin(&self.source, self.direction), descriptor, bytes.freeze());
        message.origin.is_copy = self.is_copy;
        let properties =
            self.properties.iter().map(|property| (property.full_name(), property.value.clone()));
        if has_headers { message } else { message.with_separate_properties(properties.collect()) }
    }

    fn prepend_headers(&mut self) {
        let (md, mut bytes) = (&mut self.header.msg_desc, BytesMut::new());
        let data = std::mem::take(&mut self.payload).into();
        let (description, data) = prepend_properties(&self.properties, DataDescription::from_md(md), &data);
        description.apply_to(md);
        if self.is_in_group {
            let mqmde = Mqmde { msg_flags: MessageFlags::LAST_MSG_IN_GROUP, ..Mqmde::from_md(md) };
            mqmde.encode(&mut Writer::new(&mut bytes, self.coding));
            (md.format, md.encoding, md.ccsid) =
                (FormatName::MD_EXTENSION, encoding(self.coding), self.coding.ccsid);
        }
        self.payload = [&bytes[..], &data].concat();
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
    pub fn failed_put(mut self, reason: Reason) -> FailedPut {
        self.prepend_headers();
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

fn encoding(coding: Coding) -> Encoding {
    match coding.order {
        mq_wire::ByteOrder::Big => Encoding::BIG,
        mq_wire::ByteOrder::Little => Encoding::LITTLE,
    }
}

/// Returns a constructor's argument for the keys of an options table, such as `"limit = 5"`. Paths are relative to the
/// current directory.
pub fn setup(options: &str) -> ExitSetup {
    let mut section = ExitSection::from(ExitConfig::new("test"));
    section.options.set_source("options".as_ref(), options.into(), None);
    ExitSetup::new(section, Arc::default())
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
    devices: BTreeMap<String, DeviceInfo>,
    section: ExitSection,
    attempts: Attempts,
    state: Arc<MemoryState>,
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
        let section = ExitConfig::new(init.exit_name()).into();
        Self {
            exit,
            init,
            context,
            calls: 0,
            devices: BTreeMap::new(),
            section,
            attempts: Attempts::default(),
            state: Arc::default(),
        }
    }

    /// Sets the section's `retries_max`, beyond which [`Self::run`] turns a retry into a refusal.
    #[must_use]
    pub fn retries_max(mut self, retries: u32) -> Self {
        self.section.retries_max = NonZeroU32::new(retries);
        self
    }

    /// Adds a device for [`ExitContext::device_info`].
    #[must_use]
    pub fn device(mut self, name: &str, class: Option<&str>, groups: &[&str]) -> Self {
        let (class, groups) = (class.map(str::to_owned), groups.iter().map(ToString::to_string).collect());
        self.devices.insert(name.to_owned(), DeviceInfo { is_known: true, class, groups });
        self
    }

    /// Removes and returns the messages that the last call emitted.
    pub fn emitted(&mut self) -> Vec<ExitMessage> {
        self.context.emitted.take()
    }

    /// Returns the committed value of a key of the exit's [state](ExitContext::state).
    pub fn state(&self, key: impl AsRef<[u8]>) -> Option<Bytes> {
        self.state.get(&StateKey::new(Arc::clone(&self.init.exit_name), Bytes::copy_from_slice(key.as_ref())))
    }

    /// Lets time pass for the exit's state. Its keys expire only through this.
    pub fn advance(&mut self, time: Duration) {
        self.state.advance(time);
    }

    /// Calls [`ReceiveExit::init`].
    pub async fn init(&self) -> Result<(), ExitError> {
        self.exit.init(&self.init).await
    }

    /// Calls [`ReceiveExit::receive`], without the chain's time limit, panic guard and size limit. The default limits
    /// on emitted messages apply. Changes to the state are committed if the exit passes or discards the message.
    ///
    /// After a retry, pass the original message again to make the next [attempt](ExitContext::attempt).
    pub async fn run(&mut self, message: &mut ExitMessage) -> Result<ExitResponse, ExitError> {
        self.calls += 1;
        self.context.devices = Arc::new(self.devices.clone());
        self.context.begin(message.origin(), self.calls);
        let original = message.clone();
        let name = self.init.exit_name();
        self.context.retries = self.attempts.counts(std::slice::from_ref(&original))[0].of(name);
        self.context.stable_id = StableId::of(&original);
        self.context.earlier_attempt = original.earlier_attempt.as_deref().copied();
        let run = Run::new(Some(Arc::clone(&self.state) as _), PendingWrites::default(), true);
        let is_copy = self.context.is_copy();
        self.context.state.begin(Call { run: Arc::clone(&run), input: 0, is_copy, is_out_of_turn: false });
        let result = self.exit.receive(&mut self.context, message).await;
        let result = result.and_then(|response| self.context.emitted.check().map(|()| response));
        self.context
            .state
            .end(!self.context.is_dry_run() && result.as_ref().is_ok_and(ExitResponse::accepts));
        run.finish().into_values().for_each(|access| self.state.commit(access));
        let mut response = result?;
        if let ExitResponse::Retry { why } = &response {
            let Some(why) = self.section.explain_exhaustion(self.context.retries, why) else {
                self.attempts.record_retry(&original, name, Instant::now());
                return Ok(response);
            };
            response = ExitResponse::suppress(why);
        }
        self.attempts.record_outcome(&original);
        Ok(response)
    }

    /// Calls [`ReceiveExit::term`].
    pub async fn term(&self) {
        self.exit.term().await;
    }
}
