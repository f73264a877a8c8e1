//! The request and response types of the admin API, which commands also print with `--json`.
//!
//! Their doc comments become `openapi.json`. A `pub` type here is also released as part of [`crate::report`].
//! Unless it is `#[non_exhaustive]`, copy it into that module and make it `pub(crate)` here before you extend
//! it.

mod access;
pub(crate) mod blocking;
pub(crate) mod connection;
pub(crate) mod csv;
mod dead_letters;
mod definitions;
mod delivery;
pub(crate) mod exits;
mod fleet;
mod groups;
mod ha;
mod health;
pub(crate) mod human;
mod index;
mod members;
mod messages;
mod operation;
pub(crate) mod pattern;
pub(crate) mod policy;
pub(crate) mod problem;
mod queues;
mod registry;
mod remedy;
mod rollout;
mod send;
pub(crate) mod server;
mod store;
mod versions;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use crate::rights::{Grant, Role, Scope};
pub(crate) use blocking::{Blocked, BlockingMessage};
pub(crate) use dead_letters::{
    DeadLetter, DeadLetterAction, DeadLetterCause, DeadLetterCauses, DeadLetterFailure, DeadLetterOutcome,
    DeadLetterQuery, DeadLetterRequest, ReDriveRequest,
};
pub(crate) use definitions::{definition_filter, full_type_name};
pub(crate) use delivery::{
    CopyFilter, CopyQuery, CopyReport, DeliveryCounts, DeliveryKind, DeliveryQuery, DeliveryReport,
    InvalidMsgId, TrackingReport, parse_msg_id,
};
pub(crate) use exits::{
    ExitCall, ExitHistogram, ExitMetric, ExitReport, MessageDirection, MessageSample, ROUTE_DATA_MIB_MAX,
    RouteRequest, TapRequest,
};
pub(crate) use fleet::{
    AttentionCause, BATCH_OPERATIONS_MAX, BatchReport, BatchRequest, BatchResult, DevicePage, DeviceState,
    Finding, SelectedDevice,
};
pub(crate) use groups::{GROUP_CHANGE_DEVICES_MAX, GroupMember, GroupReport, PageQuery};
pub(crate) use ha::node_problems;
pub use ha::{HaReport, NodeReport, NodeRole};
pub use health::{
    CertificateHealth, ChannelHealth, HealthReport, IncomingReport, LastBackup, ListenerReport, ListenerTls,
    StalledSource,
};
pub(crate) use health::{PresenceReport, ProblemKind};
pub use index::IndexReport;
pub(crate) use members::{MemberChange, MemberReport, MembersReport, StepReport};
pub(crate) use messages::NEVER_SEEN;
pub(crate) use messages::{
    DeviceDiagnosis, DeviceQuery, DownloadProgress, EventPage, EventQuery, MessageContent, MessageReport,
    TraceEvent, TraceReport,
};
pub use messages::{DeviceOrder, MessageQuery, Page};
pub use operation::{
    ClearedOutbox, MqscAnswer, MqscRequest, ParkAct, RouteReport, SourceAct, TriggerConditionReport,
    TriggerPastReport, TriggerReport,
};
pub(crate) use operation::{DeviceChange, MoveTarget, ReplayAction};
pub(crate) use operation::{Operation, OperationReport, ParkedReport};
pub(crate) use problem::Problem;
pub(crate) use queues::{CountedPage, OffsetQuery, QueueMessage, WithContent};
pub(crate) use registry::DevicePassword;
pub use registry::{ClassReport, DeviceIdentity, DeviceToken, Intake, RemoveMode};
pub(crate) use registry::{long_name_warning, mq_spelling_advice};
pub(crate) use remedy::{Advice, Remedy};
pub(crate) use rollout::{RetryReport, WaveReport};
pub(crate) use send::{SEND_DATA_MIB_MAX, SendReport, SendRequest, StoredAt};
pub(crate) use store::RECORD_KINDS;
pub use store::{BackupReport, HistogramReport, SegmentReport};
pub(crate) use store::{BackupRequest, DirectoryIdentity, StoreReport};
pub(crate) use versions::{BehindReport, RollbackReport, VersionReport};

/// The state of the service, as shown by `status`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StatusReport {
    /// Name of the queue manager.
    pub(crate) queue_manager: String,
    /// Absolute path of the configuration file that a reload reads, if there is one.
    #[serde(default)]
    pub(crate) config_file: Option<std::path::PathBuf>,
    /// Name of the gateway.
    pub(crate) gateway: String,
    /// Version of mqe-gateway.
    pub(crate) version: String,
    /// The name and version of a custom gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) program: Option<crate::program::CustomProgram>,
    /// Seconds since the service started.
    pub(crate) uptime_s: u64,
    /// Listen addresses.
    pub(crate) listeners: Listeners,
    /// Open MQ client connections.
    pub(crate) mq_connections: u64,
    /// MQ client connections since startup.
    pub(crate) mq_connections_total: u64,
    /// Open device connections.
    pub(crate) device_connections: u64,
    /// Device connections since startup.
    pub(crate) device_connections_total: u64,
    /// Queues that are open or not empty.
    pub(crate) queues: Vec<QueueReport>,
    /// Channels to other queue managers.
    pub(crate) channels: ChannelsReport,
    /// Sources and outboxes.
    pub(crate) sources: Vec<SourceReport>,
    /// Totals for the device message store.
    pub(crate) area: AreaReport,
    /// Store statistics.
    pub(crate) store: StoreReport,
    /// Exits, in chain order.
    pub(crate) exits: Vec<ExitReport>,
    /// Time spent applying commands in each iteration of the core's event loop, in microseconds.
    pub(crate) apply_us: HistogramReport,
    /// Current problems, each with a suggested fix.
    pub(crate) problems: Vec<String>,
    /// Settings that are probably a mistake, but may be intended. They raise no alert.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
    /// The category of each problem, keyed by its text. Not every problem has an entry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) problem_kinds: BTreeMap<String, ProblemKind>,
    /// The fact and remedy of each problem that has a typed remedy, keyed by its text.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) advice: BTreeMap<String, Advice>,
    /// Up to 100 messages that hold up others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) blocking: Vec<BlockingMessage>,
    /// Every open listener.
    #[serde(default)]
    pub(crate) listening: Vec<ListenerReport>,
    /// The last successful backup, if one is known.
    #[serde(default)]
    pub(crate) last_backup: Option<LastBackup>,
    /// The roles of the nodes, if the store is mirrored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ha: Option<HaReport>,
    /// Memory used by messages that are being received.
    #[serde(default)]
    pub(crate) incoming: IncomingReport,
    /// The members, if this is the hub of a sharded gateway. The figures of devices then cover all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) members: Option<MembersReport>,
    /// The members that did not respond, and that the figures therefore lack.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) missing_members: Vec<String>,
    /// The groups to which the operator's role is limited. The report then has only the counts of their devices.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) limited_to: Vec<String>,
}

impl StatusReport {
    pub(crate) fn add_problems(
        &mut self,
        kind: ProblemKind,
        problems: impl IntoIterator<Item: Into<Advice>>,
    ) {
        for problem in problems.into_iter().map(Into::into) {
            self.problem_kinds.insert(problem.text.clone(), kind);
            self.problems.push(problem.text.clone());
            if problem.remedy.is_some() {
                self.advice.insert(problem.text.clone(), problem);
            }
        }
    }
}

/// The addresses of the listeners.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Listeners {
    /// Address for MQ clients.
    pub mq: String,
    /// Address for devices.
    pub devices: String,
    /// Address of the admin API.
    pub admin: String,
}

/// Totals for all message channels since startup; use DISPLAY CHSTATUS for a single channel. A resent message
/// is counted again.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ChannelsReport {
    /// Active message channel instances.
    pub active: u64,
    /// Channels in RETRYING state.
    pub retrying: u64,
    /// Channels in STOPPED state.
    pub stopped: u64,
    /// Message retry waits on receiving channels.
    pub message_retries: u64,
    /// Messages put on the dead-letter queue.
    pub dead_letters: u64,
    /// Undeliverable messages discarded because of their report options.
    pub discarded: u64,
    /// Undeliverable fast non-persistent messages that were dropped.
    pub dropped: u64,
    /// Batches backed out because of an undeliverable message.
    pub backed_out: u64,
}

/// The state of a queue.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct QueueReport {
    /// Queue name.
    pub name: String,
    /// Messages on the queue.
    pub depth: u64,
    /// Messages put or got by an uncommitted unit of work; included in `depth`.
    pub uncommitted: u64,
    /// Handles open for input.
    pub open_input: u32,
    /// Handles open for output.
    pub open_output: u32,
}

/// The state of a source, which drains a transmission queue, or of the outbox to a queue manager.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct SourceReport {
    /// Source name.
    pub(crate) name: String,
    /// `local`, `remote` or `outbox`.
    pub(crate) kind: String,
    /// The transmission queue.
    pub(crate) queue: String,
    /// The queue manager most recently connected to; empty for the embedded one.
    pub(crate) queue_manager: String,
    /// Address of that queue manager.
    pub(crate) address: String,
    /// STARTING, RUNNING, RETRYING, STOPPING, STOPPED or PAUSED.
    pub(crate) state: String,
    /// Time of the last state change, in Unix milliseconds.
    pub(crate) since_ms: u64,
    /// Why the source is not running.
    pub(crate) reason: Option<String>,
    /// Why the source uses plain synchronous calls for now, although `pipelined_gets` or `asynchronous_puts`
    /// is on.
    pub(crate) fallback: Option<String>,
    /// Time of the next retry, in Unix milliseconds.
    pub(crate) next_try_ms: Option<u64>,
    /// Messages transferred to devices or to the queue manager since startup.
    pub(crate) moved: u64,
    /// Messages parked since startup.
    pub(crate) parked: u64,
    /// Messages sent to the dead-letter queue since startup.
    pub(crate) dead_lettered: u64,
    /// Messages discarded since startup because of their report options or a rule.
    pub(crate) discarded: u64,
    /// Outbox messages that expired before they could be put, since startup.
    pub(crate) expired: u64,
    /// Number of the last batch committed in the remote queue manager.
    pub(crate) batch: u64,
    /// Messages waiting in the outbox.
    pub(crate) waiting: u64,
    /// Bytes waiting in the outbox.
    pub(crate) waiting_bytes: u64,
}

impl SourceReport {
    /// Returns the text for the REASON column of a table.
    pub(crate) fn remark(&self) -> String {
        self.reason.as_ref().or(self.fallback.as_ref()).cloned().unwrap_or_default()
    }
}

/// Totals for the device message store.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct AreaReport {
    /// Device classes.
    pub(crate) classes: Vec<ClassReport>,
    /// Known devices.
    pub(crate) devices: u64,
    /// Devices that have messages.
    pub(crate) devices_with_messages: u64,
    /// Approximate age of the oldest message, in seconds.
    pub(crate) oldest_age_s: u64,
    /// Distribution of the number of messages per device.
    pub(crate) backlog: HistogramReport,
    /// Messages that are waiting or in doubt.
    pub(crate) messages: u64,
    /// Bytes of messages that are waiting or in doubt.
    pub(crate) bytes: u64,
    /// Messages sent but not yet confirmed; included in `messages`.
    pub(crate) in_doubt: u64,
    /// Message outcomes by kind since the data directory was created.
    pub(crate) ends: BTreeMap<String, u64>,
    /// Approximate memory used by the message index, in bytes.
    pub(crate) index_bytes: u64,
    /// Index size above which idle devices are evicted from memory (`index_bytes_max` in the `store`
    /// section).
    pub(crate) index_bytes_max: u64,
    /// Devices whose index is partly or fully evicted from memory.
    pub(crate) evicted_devices: u64,
    /// Messages parked for unknown devices.
    pub(crate) parked: u64,
    /// Bytes of parked messages.
    pub(crate) parked_bytes: u64,
    /// Deleted messages with a pending report or dead letter.
    pub(crate) owed: u64,
    /// Device puts waiting to be committed in their queue manager before they are acknowledged.
    pub(crate) puts_waiting: u64,
    /// Device index evictions since startup.
    pub(crate) evictions: u64,
    /// Device indexes loaded back into memory since startup.
    pub(crate) loads: u64,
    /// Loads that rebuilt the index from the journal.
    pub(crate) rebuilds: u64,
    /// The number of devices in each state.
    pub(crate) states: BTreeMap<String, u64>,
    /// Of the devices that need attention, the ten with the most messages.
    pub(crate) attention: Vec<DeviceReport>,
    /// The devices that need attention, by their cause. A device can have several.
    #[serde(default)]
    pub(crate) causes: Vec<AttentionCause>,
}

/// The state of a device.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DeviceReport {
    /// Device name.
    pub(crate) name: String,
    /// The device's class.
    pub(crate) class: Option<String>,
    /// `enabled`, `disabled`, `disabled-refusing`, `draining` or `removing`.
    pub(crate) state: String,
    /// Whether delivery is paused.
    pub(crate) paused: bool,
    /// `none`, `token`, `rotating` (the new token has not been used yet) or `revoked`.
    pub(crate) credential: String,
    /// Present if the device is moving or has moved to another gateway.
    pub(crate) moving: Option<MoveReport>,
    /// Whether the device is connected.
    pub(crate) connected: bool,
    /// Time the device was last connected, in Unix milliseconds.
    pub(crate) last_seen_ms: Option<u64>,
    /// Approximate arrival time of the oldest message, in Unix milliseconds.
    pub(crate) oldest_ms: Option<u64>,
    /// Messages waiting for delivery.
    pub(crate) waiting: u64,
    /// Messages sent but not yet confirmed.
    pub(crate) in_doubt: u64,
    /// Bytes of messages that are waiting or in doubt.
    pub(crate) bytes: u64,
    /// The current incarnation of the device's local store.
    pub(crate) incarnation: u32,
    /// Message outcomes and puts by kind since the device was created.
    pub(crate) counters: BTreeMap<String, u64>,
    /// The id that the device logs in with. Its name has `_` for each `-` and `:` in it.
    #[serde(default)]
    pub(crate) id: String,
    /// Every value of the `state` filter that selects the device.
    #[serde(default)]
    pub(crate) states: Vec<String>,
}

/// The state of a device's move between gateways.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct MoveReport {
    /// `leaving`, `frozen`, `abandoning` or `moved` at the old gateway; `arriving` or `returning` at the new
    /// one.
    pub state: String,
    /// The other gateway.
    pub gateway: String,
    /// Why the move or message forwarding is blocked.
    pub trouble: Option<String>,
}
