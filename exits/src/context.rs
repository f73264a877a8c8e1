//! The contexts passed to an exit: the parts of MQ's MQCXP and MQCD that a message exit needs.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use mq_wire::QMgrName;

use crate::config::default_message_bytes_max;
use crate::devices::NoDevices;
use crate::emitted::Emitted;
use crate::{DeviceDirectory, DeviceInfo, EarlierAttempt, ExitError, ExitMessage, ExitState, StableId};

/// The direction in which a message travels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Direction {
    /// From a transmission queue: to a device, or over a message channel.
    FromMq,
    /// From a device to an MQ queue or another device. The gateway builds a transmission header for the
    /// exits.
    FromDevice,
}

/// The origin of a message. Each source or connection has one value, which is cheaply cloned for each
/// message.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Origin {
    source: Arc<str>,
    direction: Direction,
    dry_run: bool,
    pub(crate) is_copy: bool,
    /// Whether the source is a queue of the embedded queue manager.
    pub(crate) is_local: bool,
}

impl Origin {
    /// Creates an origin from the name of a source or channel, and a direction.
    pub fn new(source: &str, direction: Direction) -> Self {
        Self { source: source.into(), direction, dry_run: false, is_copy: false, is_local: false }
    }

    /// Creates the origin of a hypothetical message for [`crate::Chain::dry_run`].
    pub fn dry_run(source: &str, direction: Direction) -> Self {
        Self { dry_run: true, ..Self::new(source, direction) }
    }

    /// Marks the source as a queue of the embedded queue manager.
    #[doc(hidden)]
    #[must_use]
    pub fn local(self) -> Self {
        Self { is_local: true, ..self }
    }

    /// Returns the origin of a message that first came from this remote source or device.
    #[doc(hidden)]
    #[must_use]
    pub fn with_source(&self, source: &str, direction: Direction) -> Self {
        Self { dry_run: self.dry_run, ..Self::new(source, direction) }
    }

    /// Like [`Self::source`], but returns `local` for the embedded queue manager, as the configuration does.
    #[doc(hidden)]
    pub fn configured_source(&self) -> &str {
        if self.is_local { "local" } else { &self.source }
    }

    /// Marks the messages as copies of a group message.
    #[doc(hidden)]
    #[must_use]
    pub fn for_copies(self) -> Self {
        Self { is_copy: true, ..self }
    }

    /// Returns the name of the source, channel or device.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// Returns the direction of the message.
    pub fn direction(&self) -> Direction {
        self.direction
    }
}

/// The context that an exit receives at startup.
#[derive(Clone)]
pub struct InitContext {
    pub(crate) exit_name: Arc<str>,
    pub(crate) exit_data: Arc<str>,
    pub(crate) exit_number: usize,
    pub(crate) instance: usize,
    pub(crate) gateway_names: Arc<[QMgrName]>,
}

/// Omits the data, which may contain a secret.
impl fmt::Debug for InitContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InitContext")
            .field("exit_name", &self.exit_name)
            .field("exit_number", &self.exit_number)
            .field("instance", &self.instance)
            .field("gateway_names", &self.gateway_names)
            .finish_non_exhaustive()
    }
}

impl InitContext {
    /// Creates a context for testing an exit, from its data string and the gateway's names.
    pub fn new(exit_data: &str, gateway_names: &[QMgrName]) -> Self {
        Self {
            exit_name: "test".into(),
            exit_data: exit_data.into(),
            exit_number: 1,
            instance: 0,
            gateway_names: gateway_names.into(),
        }
    }

    /// Returns the exit's configured name.
    pub fn exit_name(&self) -> &str {
        &self.exit_name
    }

    /// Returns the user data string (MQCXP.ExitData).
    pub fn exit_data(&self) -> &str {
        &self.exit_data
    }

    /// Returns the exit's position in the chain, from 1 (MQCXP.ExitNumber).
    pub fn exit_number(&self) -> usize {
        self.exit_number
    }

    /// Returns the number of the chain instance. A replacement instance gets a new number.
    pub fn instance(&self) -> usize {
        self.instance
    }

    /// Returns the names under which the gateway is addressed. The first is its own name.
    pub fn gateway_names(&self) -> &[QMgrName] {
        &self.gateway_names
    }
}

/// The context that an exit receives with each message, including its state between calls.
#[derive(Debug)]
pub struct ExitContext {
    init: InitContext,
    origin: Origin,
    message_number: u64,
    pub(crate) stable_id: StableId,
    pub(crate) earlier_attempt: Option<EarlierAttempt>,
    pub(crate) state: ExitState,
    /// The number of times that this exit has asked to retry the message.
    pub(crate) retries: u32,
    user_area: ExitUserArea,
    pub(crate) devices: Arc<dyn DeviceDirectory>,
    pub(crate) emitted: Emitted,
    /// Whether this exit is certain to be called for the copies of a group message. A channel's exit never is.
    pub(crate) receives_copies: bool,
    /// Whether the exit's section has `classes`, so that it can select a copy without its original.
    pub(crate) selects_classes: bool,
}

impl ExitContext {
    /// Creates a context as the chain does. Also useful for testing an exit.
    pub fn new(init: InitContext, origin: Origin) -> Self {
        Self::with_devices(init, origin, Arc::new(NoDevices))
    }

    fn with_devices(init: InitContext, origin: Origin, devices: Arc<dyn DeviceDirectory>) -> Self {
        Self {
            state: ExitState::new(Arc::clone(&init.exit_name)),
            stable_id: StableId::default(),
            earlier_attempt: None,
            init,
            origin,
            message_number: 0,
            retries: 0,
            user_area: ExitUserArea::default(),
            devices,
            emitted: Emitted::new(default_message_bytes_max()),
            receives_copies: false,
            selects_classes: false,
        }
    }

    /// Returns a context for the same exit, with an empty user area.
    pub(crate) fn fork(&self) -> Self {
        Self {
            emitted: Emitted::new(self.emitted.bytes_max),
            ..Self::with_devices(self.init.clone(), self.origin.clone(), Arc::clone(&self.devices))
        }
    }

    /// Prepares the context for the next message.
    pub(crate) fn begin(&mut self, origin: &Origin, message_number: u64) {
        if self.origin != *origin {
            self.origin = origin.clone();
        }
        self.message_number = message_number;
        self.emitted.take();
    }

    /// Adds a further message, usually a changed clone of the current one. It runs through the later exits, follows
    /// the current message, and is committed in the same transaction.
    ///
    /// It is dropped if the current message is refused or retried, or if the exit fails. A call fails if it emits more
    /// than 20,000 messages, or more than `message_bytes_max` in all.
    pub fn emit(&mut self, mut message: ExitMessage) {
        message.origin = self.origin.clone();
        self.emitted.push(message);
    }

    /// Returns the exit's durable keys, whose changes are committed with the message.
    pub fn state(&mut self) -> &mut ExitState {
        &mut self.state
    }

    /// Returns an id that is the same in every attempt at the message, also after a restart or takeover. Each emitted
    /// message and each member's copy has its own. Use it to make a side effect idempotent.
    ///
    /// It is not the application's MsgId. An MQTT publication or unnumbered HTTP put that the device sends again, and a
    /// dead letter that is retried, count as new messages.
    pub fn stable_id(&self) -> StableId {
        self.stable_id
    }

    /// Returns the earlier attempt, if the message is a dead letter or parked message that is being retried. A sender cannot
    /// forge this. Exits whose changes the letter already has are not called again.
    pub fn retry_of(&self) -> Option<EarlierAttempt> {
        self.earlier_attempt
    }

    /// Looks up a device's class and groups. Pass [`ExitMessage::device`] for the destination, or [`Self::source`]
    /// for the sender of a device's put.
    pub fn device_info(
        &self,
        device: &str,
    ) -> impl Future<Output = Result<DeviceInfo, ExitError>> + Send + use<> {
        let devices = Arc::clone(&self.devices);
        let device = device.to_owned();
        async move { devices.device_info(&device).await }
    }

    /// Returns whether the message is one member's copy of a message to a group or class. See
    /// [`ReceiveExit::receives_copies`](crate::ReceiveExit::receives_copies).
    pub fn is_copy(&self) -> bool {
        self.origin.is_copy
    }

    /// Returns whether the message is for a group, and this exit will be called for its copies.
    pub(crate) fn copies_follow(&self, message: &ExitMessage) -> bool {
        self.receives_copies && self.direction() == Direction::FromMq && message.is_for_group()
    }

    /// Returns the exit's configured name.
    pub fn exit_name(&self) -> &str {
        self.init.exit_name()
    }

    /// Returns the user data string (MQCXP.ExitData).
    pub fn exit_data(&self) -> &str {
        self.init.exit_data()
    }

    /// Returns the exit's position in the chain, from 1 (MQCXP.ExitNumber).
    pub fn exit_number(&self) -> usize {
        self.init.exit_number()
    }

    /// Returns the number of the chain instance.
    pub fn instance(&self) -> usize {
        self.init.instance()
    }

    /// Returns the names under which the gateway is addressed. The first is its own name.
    pub fn gateway_names(&self) -> &[QMgrName] {
        self.init.gateway_names()
    }

    /// Returns the name of the source, channel or device that the message came from.
    pub fn source(&self) -> &str {
        self.origin.source()
    }

    /// Returns the direction of the message.
    pub fn direction(&self) -> Direction {
        self.origin.direction()
    }

    /// Returns whether this is a dry run (`route`). If so, the exit must change nothing except the message.
    pub fn is_dry_run(&self) -> bool {
        self.origin.dry_run
    }

    /// Returns the message's number since the chain was started, from 1, in order of arrival.
    pub fn message_number(&self) -> u64 {
        self.message_number
    }

    /// Returns the number of this attempt at the message: 1 at first, and one more after each retry that this exit
    /// has caused. The count survives a reload, but not a restart.
    pub fn attempt(&self) -> u32 {
        self.retries.saturating_add(1)
    }

    /// Returns the exit's memory between calls. Each instance and position in the chain has its own. For data that must
    /// last, use [`Self::state`].
    pub fn user_area(&mut self) -> &mut ExitUserArea {
        &mut self.user_area
    }
}

/// An exit's state between calls (MQCXP.ExitUserArea): 16 bytes as in MQ, or a value of any type.
#[derive(Default)]
pub struct ExitUserArea {
    /// MQ's 16 bytes, initially zero.
    pub bytes: [u8; 16],
    state: Option<Box<dyn Any + Send>>,
}

impl ExitUserArea {
    /// Returns the stored value. If there is none of type `T`, stores the result of `make` first.
    pub fn state<T: Send + 'static>(&mut self, make: impl FnOnce() -> T) -> &mut T {
        let kept = self.state.take().and_then(|state| state.downcast::<T>().ok());
        let state: Box<T> = kept.unwrap_or_else(|| Box::new(make()));
        let state: &mut Box<dyn Any + Send> = self.state.insert(state);
        #[expect(clippy::expect_used, reason = "the previous line stored a value of this type")]
        (**state).downcast_mut().expect("value was just stored")
    }
}

impl fmt::Debug for ExitUserArea {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExitUserArea")
            .field("bytes", &self.bytes)
            .field("state", &self.state.is_some())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_area_stores_any_type() {
        let mut area = ExitUserArea::default();
        *area.state(|| 7_u32) += 1;
        assert_eq!(*area.state(|| 0_u32), 8);
        assert_eq!(area.state(String::new), "", "a different type replaces the value");
        assert_eq!(area.bytes, [0; 16]);
    }
}
