//! The operations that an operator can request through the admin API, and their responses.
//!
//! `openapi.json` is generated from these types and their comments. Regenerate it with
//! `MQE_UPDATE=1 cargo test -p mqe-gateway --lib references`. A field that holds a secret must have `token`,
//! `password`, `secret` or `credential` in its name, which keeps it out of the audit trail.

use mqe::area::RolloutRequest;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DeviceToken, Intake, RemoveMode, pattern};

/// An administrative operation. Each is recorded in the audit trail, with secrets omitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Operation {
    /// Controls one source and its outbox, or all sources.
    Source {
        /// Source name. Defaults to all sources.
        name: Option<String>,
        /// The action to perform.
        act: SourceAct,
        /// Confirms that the queue manager was replaced and that its last batch cannot be redelivered.
        #[serde(default)]
        new_queue_manager: bool,
        /// Resolves in-doubt puts after the outbox was restored or its sync message was cleared.
        #[serde(default)]
        outbox: Option<ClearedOutbox>,
    },
    /// Discards an unreadable outbox entry.
    DropEntry {
        /// Source name.
        source: String,
        /// Entry id, as shown in the status.
        entry: String,
    },
    /// Releases or purges parked messages.
    Park {
        /// The action to perform.
        act: ParkAct,
        /// Device name. Defaults to all devices.
        device: Option<String>,
    },
    /// Rereads the configuration file and atomically applies the changes that need no restart.
    Reload {
        /// How to handle the messages of devices that are no longer listed. Required if there are such
        /// devices.
        #[serde(default)]
        remove: Option<RemoveMode>,
        /// Report the changes without applying them.
        #[serde(default)]
        dry_run: bool,
    },
    /// Restarts the exits from the configuration file.
    // With braces, because a unit variant would accept unknown fields.
    ReloadExits {},
    /// Commits or backs out an in-doubt batch on a message channel.
    ResolveChannel {
        /// Channel name.
        channel: String,
        /// True to commit, false to back out. Defaults to the outcome that the partner reports.
        commit: Option<bool>,
        /// Proceed even if the partner disagrees or is unreachable.
        force: bool,
        /// Report the state of the batch without changing anything.
        dry_run: bool,
    },
    /// Deletes the messages waiting for a device, except those in doubt.
    PurgeDevice {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
    },
    /// Deletes one of a device's messages.
    RemoveMessage {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
        /// Message id or uid.
        #[schemars(regex(pattern = pattern::ID_OR_UID))]
        id: String,
        /// Delete the message even if it is in doubt; the device may already have it.
        #[serde(default)]
        force: bool,
    },
    /// Adds a device.
    AddDevice {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
    },
    /// Atomically sets the first tokens of devices, adding any that are unknown.
    EnrolDevices {
        /// The devices and their token digests.
        devices: Vec<DeviceToken>,
    },
    /// Atomically replaces the tokens of devices.
    RotateTokens {
        /// The devices and their token digests.
        devices: Vec<DeviceToken>,
        /// Invalidate the old tokens immediately instead of when the new ones are first used.
        #[serde(default)]
        at_once: bool,
    },
    /// Locks a device out until it is issued a new token.
    RevokeDevice {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
    },
    /// Prevents a device from connecting.
    DisableDevice {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
        /// How to handle new messages for the device.
        #[serde(default)]
        intake: Intake,
    },
    /// Allows a device to connect again and cancels any pending removal.
    EnableDevice {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
    },
    /// Suspends delivery to a device and keeps its messages.
    PauseDevice {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
    },
    /// Resumes delivery to a device.
    ResumeDevice {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
    },
    /// Removes a device.
    RemoveDevice {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
        /// How to handle the device's messages.
        #[serde(default)]
        mode: RemoveMode,
        /// Also return or purge in-doubt messages.
        #[serde(default)]
        force: bool,
    },
    /// Starts moving a device and its messages to another gateway. The device's report shows the progress.
    MoveDevice {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
        /// Name of the destination peer, or `@here` to adopt a moving or moved device because the other
        /// gateway is lost.
        #[schemars(with = "String")]
        to: MoveTarget,
    },
    /// Cancels an unfinished move.
    AbandonMove {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
    },
    /// Accepts the device's next login regardless of its stored state.
    ResetDevice {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
    },
    /// Atomically adds known devices to a group, and creates the group if it is new.
    AddToGroup {
        /// Group name.
        #[schemars(regex(pattern = pattern::GROUP))]
        group: String,
        /// Up to 1,000 device names. Those that were added before are skipped.
        devices: Vec<String>,
    },
    /// Atomically removes devices that were added to a group.
    RemoveFromGroup {
        /// Group name.
        #[schemars(regex(pattern = pattern::GROUP))]
        group: String,
        /// Up to 1,000 device names. Those that are not members are skipped.
        devices: Vec<String>,
    },
    /// Withdraws all waiting copies of a message. `/deliveries/{message_id}/devices?state=too_late` lists the others.
    CancelMessage {
        /// MsgId, in hexadecimal.
        #[schemars(regex(pattern = pattern::JMS_MSG_ID))]
        message_id: String,
    },
    /// Cancels a retained message or a rollout, and sends the previous version to the devices that have it.
    RollBackMessage {
        /// MsgId, in hexadecimal.
        #[schemars(regex(pattern = pattern::JMS_MSG_ID))]
        message_id: String,
    },
    /// Stops a rollout from releasing further waves.
    PauseRollout {
        /// MsgId, in hexadecimal.
        #[schemars(regex(pattern = pattern::JMS_MSG_ID))]
        message_id: String,
    },
    /// Continues a paused rollout. If it has paused itself, its waves so far count as passed.
    ResumeRollout {
        /// MsgId, in hexadecimal.
        #[schemars(regex(pattern = pattern::JMS_MSG_ID))]
        message_id: String,
    },
    /// Sends a rollout's message again to the devices that have failed, or given no result in time.
    RetryRollout {
        /// MsgId, in hexadecimal.
        #[schemars(regex(pattern = pattern::JMS_MSG_ID))]
        message_id: String,
    },
    /// Sends a device the current messages of its groups again.
    ResendCurrent {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
        /// MsgId of one current message, in hexadecimal. Defaults to all.
        #[serde(default)]
        message_id: Option<String>,
    },
    /// Atomically sets the passwords of devices, adding any that are unknown. A token is never replaced.
    ImportPasswords {
        /// The devices and their password hashes.
        devices: Vec<super::DevicePassword>,
    },
    /// Makes a dead letter of a message that blocks a source, an outbox or a device's puts.
    SetAside {
        /// The message's `id` in the `blocking` list of the status.
        id: String,
    },
    /// Gives the messages that are parked for an unknown device to a known one. They keep their queues, and do not pass the
    /// exits again.
    RedirectParked {
        /// The name under which they are parked.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
        /// The device that gets them.
        #[schemars(regex(pattern = pattern::DEVICE))]
        to: String,
    },
    /// Starts sending a moved device's scheduled messages to its new gateway, for when applications put to that one.
    MoveScheduled {
        /// Device name.
        #[schemars(regex(pattern = pattern::DEVICE))]
        device: String,
    },
}

impl Operation {
    pub(crate) fn change_members(group: String, devices: Vec<String>, is_member: bool) -> Self {
        if is_member { Self::AddToGroup { group, devices } } else { Self::RemoveFromGroup { group, devices } }
    }

    /// Returns the MsgId and the request, if the operation is about a rollout.
    pub(crate) fn rollout_request(&self) -> Option<(&str, RolloutRequest)> {
        match self {
            Self::PauseRollout { message_id } => Some((message_id, RolloutRequest::Pause)),
            Self::ResumeRollout { message_id } => Some((message_id, RolloutRequest::Resume)),
            Self::RetryRollout { message_id } => Some((message_id, RolloutRequest::Retry)),
            _ => None,
        }
    }

    /// Returns the devices that the operation names.
    pub(crate) fn devices(&self) -> Vec<&str> {
        match (self, self.replay()) {
            (_, ReplayAction::Devices(devices, _)) => devices,
            (
                Self::PurgeDevice { device }
                | Self::RemoveMessage { device, .. }
                | Self::ResendCurrent { device, .. }
                | Self::RedirectParked { device, .. }
                | Self::ResetDevice { device },
                _,
            )
            | (Self::Park { device: Some(device), .. }, _) => vec![device],
            _ => Vec::new(),
        }
    }

    /// Returns the operation for only some of [`Self::devices`].
    pub(crate) fn with_devices(&self, indexes: &[usize]) -> Self {
        fn select<T: Clone>(all: &[T], indexes: &[usize]) -> Vec<T> {
            indexes.iter().filter_map(|index| all.get(*index).cloned()).collect()
        }
        match self {
            Self::EnrolDevices { devices } => Self::EnrolDevices { devices: select(devices, indexes) },
            Self::RotateTokens { devices, at_once } => {
                Self::RotateTokens { devices: select(devices, indexes), at_once: *at_once }
            }
            Self::ImportPasswords { devices } => Self::ImportPasswords { devices: select(devices, indexes) },
            Self::AddToGroup { group, devices } | Self::RemoveFromGroup { group, devices } => {
                Self::change_members(
                    group.clone(),
                    select(devices, indexes),
                    matches!(self, Self::AddToGroup { .. }),
                )
            }
            _ => self.clone(),
        }
    }

    /// Returns how `store replay` treats this operation when it finds it in the audit trail.
    pub(crate) fn replay(&self) -> ReplayAction<'_> {
        fn replay_for_devices<'a>(devices: &'a [DeviceToken], change: DeviceChange<'a>) -> ReplayAction<'a> {
            ReplayAction::Devices(devices.iter().map(|token| token.device.as_str()).collect(), change)
        }
        match self {
            Self::Source { .. } | Self::Reload { .. } | Self::ReloadExits {} | Self::ResetDevice { .. } => {
                ReplayAction::Ignored
            }
            Self::ResolveChannel { dry_run: true, .. } => ReplayAction::Ignored,
            Self::ResolveChannel { channel, .. } => ReplayAction::NotRepeated(vec![channel]),
            Self::DropEntry { source, entry } => ReplayAction::NotRepeated(vec![source, entry]),
            Self::Park { act, device } => {
                let act = if *act == ParkAct::Release { "release" } else { "purge" };
                ReplayAction::NotRepeated([act].into_iter().chain(device.as_deref()).collect())
            }
            Self::RedirectParked { device, to } => ReplayAction::NotRepeated(vec![device, to]),
            Self::SetAside { id } => ReplayAction::NotRepeated(vec![id]),
            Self::ResendCurrent { device, .. } => ReplayAction::NotRepeated(vec![device]),
            Self::CancelMessage { message_id }
            | Self::RollBackMessage { message_id }
            | Self::PauseRollout { message_id }
            | Self::ResumeRollout { message_id }
            | Self::RetryRollout { message_id } => ReplayAction::NotRepeated(vec![message_id]),
            Self::PurgeDevice { device } => ReplayAction::NotRepeated(vec![device]),
            Self::RemoveMessage { device, id, .. } => ReplayAction::NotRepeated(vec![device, id]),
            Self::AddToGroup { group, devices } | Self::RemoveFromGroup { group, devices } => {
                let group = group.trim_start_matches('/');
                let is_member = matches!(self, Self::AddToGroup { .. });
                let devices = devices.iter().map(String::as_str).collect();
                ReplayAction::Devices(devices, DeviceChange::Membership { group, is_member })
            }
            Self::AddDevice { device } => ReplayAction::Devices(vec![device], DeviceChange::Added),
            Self::EnrolDevices { devices } => replay_for_devices(devices, DeviceChange::Enrolled),
            Self::ImportPasswords { devices } => {
                let devices = devices.iter().map(|password| password.device.as_str());
                ReplayAction::Devices(devices.collect(), DeviceChange::Enrolled)
            }
            Self::RotateTokens { devices, at_once } => {
                replay_for_devices(devices, DeviceChange::Rotated { at_once: *at_once })
            }
            Self::RevokeDevice { device } => ReplayAction::Devices(vec![device], DeviceChange::Revoked),
            Self::DisableDevice { device, intake } => {
                ReplayAction::Devices(vec![device], DeviceChange::Disabled(*intake))
            }
            Self::EnableDevice { device } => ReplayAction::Devices(vec![device], DeviceChange::Enabled),
            Self::PauseDevice { device } => ReplayAction::Devices(vec![device], DeviceChange::Paused(true)),
            Self::ResumeDevice { device } => ReplayAction::Devices(vec![device], DeviceChange::Paused(false)),
            Self::RemoveDevice { device, .. } => ReplayAction::Devices(vec![device], DeviceChange::Removed),
            Self::MoveDevice { device, to: MoveTarget::Peer(_) } | Self::MoveScheduled { device } => {
                ReplayAction::Devices(vec![device], DeviceChange::Moved(true))
            }
            Self::MoveDevice { device, to: MoveTarget::Adopt } | Self::AbandonMove { device } => {
                ReplayAction::Devices(vec![device], DeviceChange::Moved(false))
            }
        }
    }
}

/// The meaning of an operation for a store that was restored from an earlier backup.
#[derive(Debug)]
pub(crate) enum ReplayAction<'a> {
    /// The operation needs neither repeating nor mentioning.
    Ignored,
    /// The operation changed messages. It is only listed, with these arguments, because undoing it may be the
    /// reason for the restore.
    NotRepeated(Vec<&'a str>),
    /// The operation changed the registration of these devices.
    Devices(Vec<&'a str>, DeviceChange<'a>),
}

/// A change to a device's registration.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DeviceChange<'a> {
    Added,
    Enrolled,
    Rotated {
        at_once: bool,
    },
    Revoked,
    Disabled(Intake),
    Enabled,
    Paused(bool),
    Removed,
    /// Whether the device now belongs to another gateway.
    Moved(bool),
    Membership {
        group: &'a str,
        is_member: bool,
    },
}

/// The destination of [`Operation::MoveDevice`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MoveTarget {
    /// This gateway, because the other gateway of an unfinished move is lost. No gateway can have the name
    /// that represents it in JSON.
    #[serde(rename = "@here")]
    Adopt,
    #[serde(untagged)]
    Peer(String),
}

/// An action on a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SourceAct {
    /// Connect and transfer messages, even if the source stopped after an error.
    Start,
    /// Close the connection.
    Stop,
    /// Suspend transfer but stay connected.
    Pause,
    /// Resume transfer after a pause.
    Resume,
}

/// The outcome of the puts that were in flight when the outbox's sync message was cleared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ClearedOutbox {
    /// The puts reached the queue manager; do not send them again.
    Drained,
    /// The puts did not reach the queue manager; send them again.
    Again,
}

/// An action on parked messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ParkAct {
    /// Add the device and queue the messages for delivery.
    Release,
    /// Delete the messages.
    Purge,
}

/// The result of an operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct OperationReport {
    /// One sentence for each action taken.
    pub(crate) done: Vec<String>,
}

/// The messages parked for one unknown device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ParkedReport {
    /// Device name.
    pub(crate) device: String,
    /// Number of parked messages.
    pub(crate) messages: u64,
    /// Bytes of parked messages.
    pub(crate) bytes: u64,
    /// Time the oldest message was parked, in Unix milliseconds.
    pub(crate) oldest_ms: u64,
    /// Why the messages could not be delivered, if they are parked under the gateway's own name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) problem: Option<String>,
    /// The same problem, as a fact and a typed remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) advice: Option<super::Advice>,
}

/// How a message put to a given queue and queue manager would be routed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteReport {
    /// One sentence for each routing step.
    pub steps: Vec<String>,
    /// The final destination or outcome.
    pub ends: String,
}

/// Whether the next message on a queue would fire its trigger, and why.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TriggerReport {
    /// The local queue that the name resolves to.
    pub queue: String,
    /// Whether the next message would generate a trigger message.
    pub triggers: bool,
    /// Messages on the queue.
    pub depth: u64,
    /// All trigger conditions.
    pub conditions: Vec<TriggerConditionReport>,
    /// Recent trigger events, oldest first.
    pub past: Vec<TriggerPastReport>,
}

/// The current state of one trigger condition.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TriggerConditionReport {
    /// Condition number, 1 to 10.
    pub number: u8,
    /// Description of the condition.
    pub condition: String,
    /// Whether the condition is met.
    pub holds: bool,
    /// The observed state.
    pub found: String,
    /// Suggested fix if the condition is not met.
    pub advice: String,
}

/// A group of similar events that could have generated a trigger message.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TriggerPastReport {
    /// Time of the first event, in Unix milliseconds.
    pub since_ms: u64,
    /// Time of the last event, in Unix milliseconds.
    pub last_ms: u64,
    /// Number of events.
    pub times: u64,
    /// The cause of the events.
    pub cause: String,
    /// The outcome of the events.
    pub outcome: String,
}

/// A request to run an MQSC command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MqscRequest {
    /// The command text, with continuation lines already joined.
    pub command: String,
    /// To continue a DISPLAY, the `after` value of the previous response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

impl From<&str> for MqscRequest {
    fn from(command: &str) -> Self {
        Self { command: command.to_owned(), after: None }
    }
}

/// The output of an MQSC command, as runmqsc prints it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MqscAnswer {
    /// The output text.
    pub text: String,
    /// Whether the command failed.
    pub failed: bool,
    /// Cursor for continuing a long DISPLAY.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}
