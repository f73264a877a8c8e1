//! The messages that hold up others, and the command that sets one aside.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Advice, Remedy};

/// A message that is refused again and again, and holds up the messages behind it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct BlockingMessage {
    /// The id for the operation `set-aside`. For a source, it is the message's MsgId.
    pub(crate) id: String,
    /// The kind of sequence that the message blocks.
    pub(crate) blocks: Blocked,
    /// The source whose transmission queue or outbox has the message.
    pub(crate) source: Option<String>,
    /// The device whose puts wait, if any.
    pub(crate) device: Option<String>,
    /// The queue, and the queue manager if one is named.
    pub(crate) destination: String,
    /// The reason code for the message's dead letter.
    pub(crate) reason: i32,
    /// Why the last attempt failed.
    pub(crate) why: String,
    /// Time of the last attempt, in Unix milliseconds.
    pub(crate) last_attempt_ms: u64,
}

/// The kind of sequence that a message blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Blocked {
    /// All later messages on a source's transmission queue.
    Source,
    /// The later entries of one device in an outbox.
    Outbox,
    /// The later puts of a device, which still has the message.
    Device,
    /// The later messages to the device or group of a scheduled message.
    Schedule,
}

impl BlockingMessage {
    /// Returns a sentence that names the message and what it blocks.
    pub(crate) fn description(&self) -> String {
        let Self { id, destination, why, .. } = self;
        let source = self.source.as_deref().unwrap_or_default();
        match (self.blocks, &self.device) {
            // A source reports the cause with its state.
            (Blocked::Source, _) => format!("message {id} for {destination} blocks source {source}"),
            (Blocked::Outbox, Some(device)) => {
                format!(
                    "message {id} for {destination} blocks device {device} in the outbox of {source}: {why}"
                )
            }
            (Blocked::Outbox, None) => {
                format!("message {id} for {destination} blocks the outbox of {source}: {why}")
            }
            (Blocked::Schedule, _) => {
                format!("message {id} for {destination} is due, but blocks its destination: {why}")
            }
            (Blocked::Device, device) => {
                let device = device.as_deref().unwrap_or_default();
                format!("message {id} for {destination} blocks the puts of device {device}: {why}")
            }
        }
    }

    /// Returns [`Self::description`] with its remedy.
    pub(crate) fn advice(&self) -> Advice {
        let remedy = Remedy::SetAside { id: self.id.clone() };
        remedy.advise(self.description(), "; if the cause cannot be fixed, ", " makes it a dead letter")
    }

    /// Returns the explanation for the message's dead letter.
    pub(crate) fn explanation(&self) -> String {
        format!("set aside by an operator: {}", self.why)
    }
}

/// Formats an address for [`BlockingMessage::destination`].
pub(crate) fn destination(queue: mq_wire::QName, q_mgr: mq_wire::QMgrName) -> String {
    if q_mgr.is_blank() { queue.to_string() } else { format!("{queue} at {q_mgr}") }
}
