//! What an operator asks of a running service over the admin listener, and the answers.
//!
//! These types and their comments are `openapi.json`: `MQE_UPDATE=1 cargo test -p mqe-gateway --lib references` writes it anew. A field
//! with a secret has `token`, `password`, `secret` or `credential` in its name: that keeps it out of the audit trail.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DeviceToken, Intake, RemoveMode};

/// Something that an operator wants done. Each is written into the audit trail, without its secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Operation {
    /// With one source and its outbox, or with all of them.
    Source {
        /// Which; none is all.
        name: Option<String>,
        /// What.
        act: SourceAct,
        /// The queue manager was replaced, and nothing of the last batch with the old one can come again.
        #[serde(default)]
        new_queue_manager: bool,
        /// The outbox was restored, or its sync message was cleared: the puts in doubt are there, or are not.
        #[serde(default)]
        outbox: Option<ClearedOutbox>,
    },
    /// An entry of an outbox that cannot be read ends.
    DropEntry {
        /// The source.
        source: String,
        /// Its id, as status names it.
        entry: String,
    },
    /// With what is parked for a device, or for all.
    Park {
        /// What.
        act: ParkAct,
        /// For which device; none is all.
        device: Option<String>,
    },
    /// The configuration file is read again, and followed as far as that needs no restart: all of that, or nothing.
    Reload {
        /// What becomes of the messages of devices that are not listed any more; without it there may be no such device.
        #[serde(default)]
        remove: Option<RemoveMode>,
        /// Only say what would change.
        #[serde(default)]
        dry_run: bool,
    },
    /// The exits are started anew from the configuration file.
    ReloadExits,
    /// A batch of a message channel that is in doubt is committed or backed out.
    ResolveChannel {
        /// The channel.
        channel: String,
        /// Which of the two; none is what the partner says.
        commit: Option<bool>,
        /// Whatever the partner says.
        force: bool,
        /// Only say what is known.
        dry_run: bool,
    },
    /// The messages that wait for a device end. Those in doubt stay.
    PurgeDevice {
        /// Its name.
        device: String,
    },
    /// One message of a device ends.
    RemoveMessage {
        /// The device's name.
        device: String,
        /// The message's id or uid.
        id: String,
        /// Also if it is in doubt: the device may have it.
        #[serde(default)]
        force: bool,
    },
    /// A device becomes known.
    AddDevice {
        /// Its name.
        device: String,
    },
    /// Devices become known, if they are not, and get their first tokens: all of them or none.
    EnrolDevices {
        /// The devices.
        devices: Vec<DeviceToken>,
    },
    /// Devices get new tokens: all of them or none.
    RotateTokens {
        /// The devices.
        devices: Vec<DeviceToken>,
        /// The old tokens end now, and not when the new ones are first used.
        #[serde(default)]
        at_once: bool,
    },
    /// A device is locked out until it gets a new token.
    RevokeDevice {
        /// Its name.
        device: String,
    },
    /// A device may not connect.
    DisableDevice {
        /// Its name.
        device: String,
        /// What becomes of new messages for it.
        #[serde(default)]
        intake: Intake,
    },
    /// A device may connect again; a removal that is under way is called off.
    EnableDevice {
        /// Its name.
        device: String,
    },
    /// The messages of a device are kept and not delivered.
    PauseDevice {
        /// Its name.
        device: String,
    },
    /// The messages of a device are delivered again.
    ResumeDevice {
        /// Its name.
        device: String,
    },
    /// A device is forgotten.
    RemoveDevice {
        /// Its name.
        device: String,
        /// What becomes of its messages.
        #[serde(default)]
        mode: RemoveMode,
        /// Messages in doubt are returned or purged too.
        #[serde(default)]
        force: bool,
    },
    /// A device is moved to another gateway with its messages. The report of the device says how far that is.
    MoveDevice {
        /// Its name.
        device: String,
        /// The name of a peer.
        to: String,
    },
    /// A move that has not ended is called off.
    AbandonMove {
        /// The name of the device.
        device: String,
    },
    /// The next HELLO of a device is let in, whatever its store.
    ResetDevice {
        /// Its name.
        device: String,
    },
}

/// What is done with a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SourceAct {
    /// It connects and moves messages, also if it had stopped by itself.
    Start,
    /// It ends its connection.
    Stop,
    /// It moves nothing, and keeps its connection.
    Pause,
    /// It goes on.
    Resume,
}

/// What became of the puts that were under way when the outbox's sync message was cleared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ClearedOutbox {
    /// They are in the queue manager.
    Drained,
    /// They are not: put them again.
    Again,
}

/// What is done with parked messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ParkAct {
    /// The device is let in, and they wait for it.
    Release,
    /// They end.
    Purge,
}

/// What was done.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperationReport {
    /// A sentence each.
    pub done: Vec<String>,
}

/// What is parked for a device that is not known.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ParkedReport {
    /// The device.
    pub device: String,
    /// Messages.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
    /// When the oldest was parked: milliseconds since 1970.
    pub oldest_ms: u64,
}

/// Where a message would go that is put to a queue at a queue manager.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteReport {
    /// What was looked at, and what was found: a sentence each.
    pub steps: Vec<String>,
    /// Where it ends.
    pub ends: String,
}

/// What the next message on a queue would trigger, and why.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TriggerReport {
    /// The local queue onto which messages for the name go.
    pub queue: String,
    /// Whether the next message makes a trigger message.
    pub triggers: bool,
    /// Messages on the queue.
    pub depth: u64,
    /// Every condition of a trigger message.
    pub conditions: Vec<TriggerConditionReport>,
    /// What happened lately, the oldest first.
    pub past: Vec<TriggerPastReport>,
}

/// A condition of a trigger message, as it is now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TriggerConditionReport {
    /// Its number, 1 to 10.
    pub number: u8,
    /// What must be so.
    pub condition: String,
    /// Whether it is.
    pub holds: bool,
    /// What was found.
    pub found: String,
    /// What to do if it is not so.
    pub advice: String,
}

/// Events that could have made a trigger message, and were alike.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TriggerPastReport {
    /// When the first one was: milliseconds since 1970.
    pub since_ms: u64,
    /// When the last one was.
    pub last_ms: u64,
    /// How many there were.
    pub times: u64,
    /// What happened.
    pub cause: String,
    /// What came of it.
    pub outcome: String,
}

/// A command of MQSC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MqscRequest {
    /// The command, in one line or several that are joined.
    pub command: String,
    /// To go on with a DISPLAY: what its answer before has said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

impl From<&str> for MqscRequest {
    fn from(command: &str) -> Self {
        Self { command: command.to_owned(), after: None }
    }
}

/// What runmqsc shows for a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MqscAnswer {
    /// Its lines.
    pub text: String,
    /// Whether nothing was done.
    pub failed: bool,
    /// Where a long DISPLAY goes on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}
