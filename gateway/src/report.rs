//! The request and response types of the admin API, for clients and for implementations of
//! [`AdminBackend`](crate::admin::AdminBackend).
//!
//! `openapi.json` describes their fields. The types that are defined here are frozen: they read every
//! response of the service, but omit the fields and operations that later releases add. The service does not
//! use them.

use std::collections::BTreeMap;

use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::schema;
pub use crate::schema::{
    BackupReport, CertificateHealth, ChannelHealth, ChannelsReport, ClassReport, ClearedOutbox,
    DeviceIdentity, DeviceOrder, DeviceToken, HaReport, HealthReport, HistogramReport, IncomingReport,
    IndexReport, Intake, LastBackup, ListenerReport, ListenerTls, Listeners, MessageQuery, MoveReport,
    MqscAnswer, MqscRequest, NodeReport, NodeRole, Page, ParkAct, QueueReport, RemoveMode, RouteReport,
    SegmentReport, SourceAct, StalledSource, TriggerConditionReport, TriggerPastReport, TriggerReport,
};

/// The request body of `POST /store/backup`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupRequest {
    pub to: std::path::PathBuf,
    #[serde(default)]
    pub incremental: bool,
}

/// The state of the service, as shown by `status`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct StatusReport {
    pub queue_manager: String,
    pub gateway: String,
    pub version: String,
    pub uptime_s: u64,
    pub listeners: Listeners,
    pub mq_connections: u64,
    pub mq_connections_total: u64,
    pub device_connections: u64,
    pub device_connections_total: u64,
    pub queues: Vec<QueueReport>,
    pub channels: ChannelsReport,
    pub sources: Vec<SourceReport>,
    pub area: AreaReport,
    pub store: StoreReport,
    pub exits: Vec<ExitReport>,
    pub apply_us: HistogramReport,
    pub problems: Vec<String>,
}

/// The state of a source, which drains a transmission queue, or of the outbox to a queue manager.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SourceReport {
    pub name: String,
    pub kind: String,
    pub queue: String,
    pub queue_manager: String,
    pub address: String,
    pub state: String,
    pub since_ms: u64,
    pub reason: Option<String>,
    pub next_try_ms: Option<u64>,
    pub moved: u64,
    pub parked: u64,
    pub dead_lettered: u64,
    pub discarded: u64,
    pub expired: u64,
    pub batch: u64,
    pub waiting: u64,
    pub waiting_bytes: u64,
}

/// Totals for the device message store.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AreaReport {
    pub classes: Vec<ClassReport>,
    pub devices: u64,
    pub devices_with_messages: u64,
    pub oldest_age_s: u64,
    pub backlog: HistogramReport,
    pub messages: u64,
    pub bytes: u64,
    pub in_doubt: u64,
    pub ends: BTreeMap<String, u64>,
    pub index_bytes: u64,
    pub index_bytes_max: u64,
    pub evicted_devices: u64,
    pub parked: u64,
    pub parked_bytes: u64,
    pub owed: u64,
    pub puts_waiting: u64,
    pub evictions: u64,
    pub loads: u64,
    pub rebuilds: u64,
}

/// The state of a device.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct DeviceReport {
    pub name: String,
    pub class: Option<String>,
    pub state: String,
    pub paused: bool,
    pub credential: String,
    pub moving: Option<MoveReport>,
    pub connected: bool,
    pub last_seen_ms: Option<u64>,
    pub oldest_ms: Option<u64>,
    pub waiting: u64,
    pub in_doubt: u64,
    pub bytes: u64,
    pub incarnation: u32,
    pub counters: BTreeMap<String, u64>,
}

/// Statistics for one exit in the chain.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ExitReport {
    pub name: String,
    pub calls: u64,
    pub refused: u64,
    pub failures: u64,
    pub late: u64,
    pub mean_us: u64,
    pub max_us: u64,
}

/// Store statistics. Counters cover the time since the store was last opened, unless noted otherwise.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct StoreReport {
    pub directory: String,
    pub start: u32,
    pub messages: u64,
    pub keys: u64,
    pub live_bytes: u64,
    pub segments: u64,
    pub disk_bytes: u64,
    pub body_files: u64,
    pub body_bytes: u64,
    pub groups: u64,
    pub syncs: u64,
    pub records: u64,
    pub bytes_by_kind: BTreeMap<String, u64>,
    pub written_bytes: u64,
    pub moved_bytes: u64,
    pub moved_share: f64,
    pub compacted: u64,
    pub recycled: u64,
    pub checkpoints: u64,
    pub group_bytes: HistogramReport,
    pub sync_us: HistogramReport,
    pub wait_us: HistogramReport,
    pub index_rebuilds: u64,
    pub memory_bytes: u64,
    pub short_of_room: bool,
    pub recoveries: u64,
    pub recovered: Option<String>,
    pub damaged: Vec<String>,
    pub live_share_lowest: f64,
    pub live_share_average: f64,
    pub by_segment: Vec<SegmentReport>,
}

/// Filters, sort order and pagination for a device list.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DeviceQuery {
    pub name: Option<String>,
    pub class: Option<String>,
    pub connected: Option<bool>,
    pub waiting: bool,
    pub older_than_s: Option<u64>,
    pub unseen_for_s: Option<u64>,
    pub sort: DeviceOrder,
    pub limit: Option<usize>,
    pub after: Option<String>,
}

/// A device, with the reasons why it is not receiving messages.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct DeviceDiagnosis {
    #[serde(flatten)]
    pub device: DeviceReport,
    pub why: Vec<String>,
}

/// A message for a device.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct MessageReport {
    pub id: String,
    pub uid: String,
    pub state: String,
    pub arrived_ms: Option<u64>,
    pub expiry_ms: Option<u64>,
    pub priority: u8,
    pub deliveries: u8,
    pub bytes: u32,
    pub queue: Option<String>,
    pub message_id: Option<String>,
    pub unreadable: Option<String>,
}

/// A message with its descriptor fields, properties and data.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct MessageContent {
    #[serde(flatten)]
    pub message: MessageReport,
    pub correlation_id: String,
    pub user: String,
    pub application: String,
    pub origin_qmgr: String,
    pub reply_to: String,
    pub reply_to_qmgr: String,
    pub persistent: bool,
    pub format: String,
    pub encoding: i32,
    pub ccsid: i32,
    pub properties: serde_json::Map<String, serde_json::Value>,
    pub payload_base64: String,
}

/// The delivery history of a message.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct TraceReport {
    pub events: Vec<TraceEvent>,
    pub held_for: Option<String>,
    pub history_since_ms: u64,
    pub history_events_max: usize,
}

/// An event in a message's history.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct TraceEvent {
    pub at_ms: u64,
    pub event: String,
    pub id: Option<String>,
    pub device: Option<String>,
    pub reason: Option<u16>,
}

/// An administrative operation. Each is recorded in the audit trail, with secrets omitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Operation {
    Source {
        name: Option<String>,
        act: SourceAct,
        #[serde(default)]
        new_queue_manager: bool,
        #[serde(default)]
        outbox: Option<ClearedOutbox>,
    },
    DropEntry {
        source: String,
        entry: String,
    },
    Park {
        act: ParkAct,
        device: Option<String>,
    },
    Reload {
        #[serde(default)]
        remove: Option<RemoveMode>,
        #[serde(default)]
        dry_run: bool,
    },
    ReloadExits,
    ResolveChannel {
        channel: String,
        commit: Option<bool>,
        force: bool,
        dry_run: bool,
    },
    PurgeDevice {
        device: String,
    },
    RemoveMessage {
        device: String,
        id: String,
        #[serde(default)]
        force: bool,
    },
    AddDevice {
        device: String,
    },
    EnrolDevices {
        devices: Vec<DeviceToken>,
    },
    RotateTokens {
        devices: Vec<DeviceToken>,
        #[serde(default)]
        at_once: bool,
    },
    RevokeDevice {
        device: String,
    },
    DisableDevice {
        device: String,
        #[serde(default)]
        intake: Intake,
    },
    EnableDevice {
        device: String,
    },
    PauseDevice {
        device: String,
    },
    ResumeDevice {
        device: String,
    },
    RemoveDevice {
        device: String,
        #[serde(default)]
        mode: RemoveMode,
        #[serde(default)]
        force: bool,
    },
    MoveDevice {
        device: String,
        to: String,
    },
    AbandonMove {
        device: String,
    },
    ResetDevice {
        device: String,
    },
}

/// The result of an operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperationReport {
    pub done: Vec<String>,
}

/// The messages parked for one unknown device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ParkedReport {
    pub device: String,
    pub messages: u64,
    pub bytes: u64,
    pub oldest_ms: u64,
}

impl From<store::Stat> for StoreReport {
    fn from(stat: store::Stat) -> Self {
        convert(&schema::StoreReport::from(stat))
    }
}

/// An error response (RFC 9457).
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{detail}")]
pub struct Problem {
    pub status: u16,
    pub title: String,
    pub detail: String,
}

/// Converts the message of a request that the service understood but refused.
impl From<String> for Problem {
    fn from(detail: String) -> Self {
        schema::Problem::refused(detail).into_public()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        self.into_internal().into_response()
    }
}

impl Problem {
    /// Converts to the service's type. This type has no field for an MQ reason code, so the code is taken
    /// from text such as `2085 (MQRC_UNKNOWN_OBJECT_NAME)`.
    pub(crate) fn into_internal(self) -> schema::Problem {
        let Self { status, title, detail } = self;
        let reason =
            detail.split_once(" (MQRC_").and_then(|(before, _)| before.rsplit(' ').next()?.parse().ok());
        schema::Problem { status, title, detail, reason, field: None, advice: None }
    }
}

impl schema::Problem {
    pub(crate) fn into_public(self) -> Problem {
        Problem { status: self.status, title: self.title, detail: self.detail }
    }
}

/// Converts between a frozen report and the service's report of the same name, which has the same fields and
/// defaults for the newer ones.
pub(crate) fn convert<T: DeserializeOwned + Default>(report: &impl Serialize) -> T {
    serde_json::to_value(report).and_then(serde_json::from_value).unwrap_or_else(|error| {
        tracing::error!(report = std::any::type_name::<T>(), %error, "cannot convert a report; using an empty one");
        T::default()
    })
}

#[cfg(test)]
mod tests {
    use schemars::schema_for;
    use serde_json::Value;

    use super::*;

    /// Asserts that everything in the schema `frozen`, except descriptions, is also in `current`.
    fn assert_contained(frozen: &Value, current: &Value, path: &str) {
        match frozen {
            Value::Object(fields) => {
                for (key, value) in
                    fields.iter().filter(|(key, _)| !["description", "default"].contains(&key.as_str()))
                {
                    assert_contained(value, &current[key], &format!("{path}/{key}"));
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    assert_contained(item, &current[index], &format!("{path}/{index}"));
                }
            }
            _ => assert_eq!(frozen, current, "{path}"),
        }
    }

    #[test]
    fn service_types_keep_every_released_field() {
        macro_rules! check {
            ($($name:ident),+) => {$(
let frozen = schema_for!($name);
let current = schema_for!(schema::$name);
                assert_contained(frozen.as_value(), current.as_value(), stringify!($name));
            )+};
        }
        check!(StatusReport, DeviceQuery, DeviceDiagnosis, MessageContent, TraceReport, ParkedReport);
        check!(Operation, OperationReport, Problem);
    }

    #[test]
    fn reports_convert_in_both_directions() {
        let store = StoreReport::from(store::Stat { keys: 3, ..store::Stat::default() });
        let status: schema::StatusReport = convert(&StatusReport { store, ..StatusReport::default() });
        assert_eq!(status.store.keys, 3);
    }
}
