//! Queries about devices and their messages, and their responses. Times are in Unix milliseconds.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Advice, DeviceReport, DeviceState, Finding, pattern};

/// The value of [`DeviceQuery::unseen_for_s`] that selects the devices which have never connected.
pub(crate) const NEVER_SEEN: u64 = u64::MAX;

/// Filters, sort order and pagination for a device list.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct DeviceQuery {
    /// Only names that match this pattern; `*` matches any characters.
    pub(crate) name: Option<String>,
    /// Only members of this class.
    pub(crate) class: Option<String>,
    /// Only connected devices if true, only offline devices if false.
    pub(crate) connected: Option<bool>,
    /// Only devices with messages that are waiting or in doubt.
    pub(crate) waiting: bool,
    /// Only devices with a message at least this many seconds old.
    pub(crate) older_than_s: Option<u64>,
    /// Only devices not seen for this many seconds, counted from their enrolment if they have never
    /// connected. The largest value selects all that have never connected. Excludes moving and moved devices.
    pub(crate) unseen_for_s: Option<u64>,
    /// Only devices in this state.
    pub(crate) state: Option<DeviceState>,
    /// Only members of this group or class.
    pub(crate) group: Option<String>,
    /// Match `name` regardless of case.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ignore_case: bool,
    /// Reverse the sort order.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reverse: bool,
    /// Also count the matching devices, which visits every device.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) count: bool,
    /// Sort order.
    pub(crate) sort: DeviceOrder,
    /// Page size. Default 1,000, maximum 10,000.
    pub(crate) limit: Option<usize>,
    /// The `next` value of the previous page.
    #[schemars(regex(pattern = pattern::DEVICE_CURSOR))]
    pub(crate) after: Option<String>,
}

/// The sort order of a device list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum DeviceOrder {
    /// By name. This is the only order that keeps pagination stable while devices change.
    #[default]
    Name,
    /// Most messages first.
    Waiting,
    /// Most bytes first.
    Bytes,
    /// Oldest message first.
    Oldest,
    /// Least recently seen first.
    LastSeen,
}

impl DeviceOrder {
    /// Returns the position of a device with these figures. Its name breaks a tie.
    pub(crate) fn rank(
        self,
        messages: u64,
        bytes: u64,
        oldest_ms: Option<u64>,
        (is_connected, last_seen_ms): (bool, Option<u64>),
    ) -> u64 {
        match self {
            Self::Name => 0,
            Self::Waiting => u64::MAX - messages,
            Self::Bytes => u64::MAX - bytes,
            Self::Oldest => oldest_ms.unwrap_or(u64::MAX),
            // Use a fixed rank for connected devices, whose last-seen time changes between pages.
            Self::LastSeen if is_connected => u64::MAX,
            Self::LastSeen => last_seen_ms.unwrap_or(0),
        }
    }
}

/// One page of a list.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub struct Page<T> {
    /// The items on this page. Can be empty even if more pages follow.
    pub items: Vec<T>,
    /// The `after` value for the next page, unless this is the last page.
    pub next: Option<String>,
}

/// A device, with the reasons why it is not receiving messages.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DeviceDiagnosis {
    /// The state of the device.
    #[serde(flatten)]
    pub(crate) device: DeviceReport,
    /// One sentence for each reason, with a suggested fix.
    pub(crate) why: Vec<String>,
    /// The same reasons, classified and without commands.
    #[serde(default)]
    pub(crate) findings: Vec<Finding>,
    /// The messages that it has begun to download, and not yet settled.
    #[serde(default)]
    pub(crate) downloads: Vec<DownloadProgress>,
    /// The bytes of messages that it was sent since the gateway started, including repeats.
    #[serde(default)]
    pub(crate) sent_bytes: u64,
    /// Number of messages that are addressed to it and wait for their time.
    #[serde(default)]
    pub(crate) scheduled: u64,
    /// Its position for each replacement key of its groups' retained messages and rollouts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) versions: Vec<super::VersionReport>,
}

/// The progress of a download since the gateway started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DownloadProgress {
    /// The message's id, as in `messages list`.
    pub(crate) id: String,
    /// The length of its data.
    pub(crate) length: u32,
    /// The offset up to which the data has been sent.
    pub(crate) position: u32,
    /// The bytes sent, including repeats.
    pub(crate) sent_bytes: u64,
}

impl DeviceDiagnosis {
    /// Adds a fact that needs no action.
    pub(crate) fn note(&mut self, kind: &str, advice: impl Into<Advice>) {
        self.add(kind, advice.into(), false);
    }

    pub(crate) fn remove_finding(&mut self, kind: &str) {
        if let Some(index) = self.findings.iter().position(|finding| finding.kind == kind) {
            let finding = self.findings.remove(index);
            self.why.retain(|text| !text.starts_with(&finding.text));
        }
    }

    /// Adds a fact that prevents delivery.
    pub(crate) fn obstacle(&mut self, kind: &str, advice: impl Into<Advice>) {
        self.add(kind, advice.into(), true);
    }

    /// Replaces the details of a blocked source or put, which can name another device.
    pub(crate) fn hide_other_devices(&mut self) {
        for (why, finding) in self.why.iter_mut().zip(&mut self.findings) {
            let fact = match &*finding.kind {
                "source" => "a source of messages is blocked or stopped",
                "blocked-put" => "one of its messages is blocked, and holds up its later ones",
                _ => continue,
            };
            *why = format!("{fact}; an operator of the whole gateway can see why");
            finding.text.clone_from(why);
            finding.remedy = None;
        }
    }

    fn add(&mut self, kind: &str, Advice { fact, remedy, text }: Advice, is_obstacle: bool) {
        self.why.push(text);
        self.findings.push(Finding { kind: kind.to_owned(), text: fact, is_obstacle, remedy });
    }
}

/// Filters and pagination for a device's messages, which are listed in order of arrival.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MessageQuery {
    /// Only messages for this device queue.
    pub queue: Option<String>,
    /// Number of messages to scan for one page. Default and maximum 1,000.
    pub limit: Option<usize>,
    /// The `next` value of the previous page.
    #[schemars(regex(pattern = pattern::ID))]
    pub after: Option<String>,
}

/// A message for a device.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct MessageReport {
    /// The message's id in this gateway.
    pub(crate) id: String,
    /// The message's id as the device sees it.
    pub(crate) uid: String,
    /// `scheduled`, `waiting`, `deferred` (by the device), `in-doubt` (sent and not confirmed) or `rejected` (about to be
    /// dead-lettered).
    pub(crate) state: String,
    /// Approximate arrival time, in Unix milliseconds.
    pub(crate) arrived_ms: Option<u64>,
    /// Expiry time, in Unix milliseconds.
    pub(crate) expiry_ms: Option<u64>,
    /// Priority, 0 to 9. Higher priorities are delivered first.
    pub(crate) priority: u8,
    /// Delivery attempts since startup, capped at 7.
    pub(crate) deliveries: u8,
    /// Bytes of descriptor, properties and data.
    pub(crate) bytes: u32,
    /// Destination queue on the device.
    pub(crate) queue: Option<String>,
    /// MsgId in hexadecimal.
    pub(crate) message_id: Option<String>,
    /// The error, if the message cannot be read.
    pub(crate) unreadable: Option<String>,
    /// When a scheduled message is due, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) due_ms: Option<u64>,
    /// Bytes of data, unless the message cannot be read.
    pub(crate) payload_bytes: Option<usize>,
}

/// A message with its descriptor fields, properties and data.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct MessageContent {
    /// The summary shown in message lists.
    #[serde(flatten)]
    pub(crate) message: MessageReport,
    /// CorrelId in hexadecimal.
    pub(crate) correlation_id: String,
    /// The user who put the message.
    pub(crate) user: String,
    /// The application that put the message.
    pub(crate) application: String,
    /// The originating queue manager.
    pub(crate) origin_qmgr: String,
    /// Reply-to queue.
    pub(crate) reply_to: String,
    /// Reply-to queue manager.
    pub(crate) reply_to_qmgr: String,
    /// Whether the descriptor marks the message as persistent.
    pub(crate) persistent: bool,
    /// Format name of the data.
    pub(crate) format: String,
    /// Numeric encoding of the data.
    pub(crate) encoding: i32,
    /// Character set of the data.
    pub(crate) ccsid: i32,
    /// Message properties by name.
    pub(crate) properties: serde_json::Map<String, serde_json::Value>,
    /// The complete message data in Base64.
    pub(crate) payload_base64: String,
}

/// The delivery history of a message.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct TraceReport {
    /// Up to 1,000 of the most recent events, oldest first.
    pub(crate) events: Vec<TraceEvent>,
    /// The device that the message is held for; looked up only if no events are recorded.
    pub(crate) held_for: Option<String>,
    /// Start of the retained history, in Unix milliseconds.
    pub(crate) history_since_ms: u64,
    /// Maximum number of events that memory holds before they are written to disk.
    pub(crate) history_events_max: usize,
    /// Number of older events that the history has but `events` does not list.
    #[serde(default)]
    pub(crate) events_omitted: u64,
    /// Number of events of each kind, including the omitted ones.
    #[serde(default)]
    pub(crate) totals: BTreeMap<String, u64>,
    /// The `after` value with which `/events` continues this history.
    #[serde(default)]
    pub(crate) cursor: String,
}

/// Selects new events.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct EventQuery {
    /// Only events of this device, message id, uid or MsgId.
    pub(crate) id: Option<String>,
    /// The `cursor` of the previous response. Defaults to now.
    pub(crate) after: Option<String>,
}

/// The events after a cursor.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct EventPage {
    /// Up to 10,000 events, oldest first.
    pub(crate) events: Vec<TraceEvent>,
    /// The `after` value for the next request.
    pub(crate) cursor: String,
    /// Whether events may be missing, because the gateway has restarted or the cursor was too old.
    pub(crate) missed: bool,
}

/// An event in the history of a message or device.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct TraceEvent {
    /// Time of the event, in Unix milliseconds.
    pub(crate) at_ms: u64,
    /// `stored`, `parked`, `withdrawn`, `sent`, `waits_again`, `discarded`, `discarded_by_exit`, `replaced`,
    /// `cancelled`, `redirected`, `segment_taken`, or the counter name of a final outcome, such as `delivered`, or `puts_accepted` and `put_refused` for a device's put.
    /// A device's history also has `connected`, `disconnected`, `refused`, `operator_action` and `omitted`.
    pub(crate) event: String,
    /// The message's id in this gateway, if it was stored for a device.
    pub(crate) id: Option<String>,
    /// The destination device, unless it has been removed.
    pub(crate) device: Option<String>,
    /// The reason code of a dead letter.
    pub(crate) reason: Option<u16>,
    /// The id with which the device logs in, if it differs from its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) device_id: Option<String>,
    /// The message's queue at the device, or the destination of a device's put as `QUEUE` or `QUEUE@QMGR`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) queue: Option<String>,
    /// `native`, `mqtt` or `http`, for `connected`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) protocol: Option<String>,
    /// The client's address, for `connected` and `refused`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<String>,
    /// For `disconnected`: `replaced`, or the reason of a presence event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<String>,
    /// The name of an operator's action in the audit trail, such as `pause-device`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) action: Option<String>,
    /// The operator, unless the data directory's token was used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) operator: Option<String>,
    /// The operator's note.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) note: Option<String>,
    /// For `omitted`: the number of connections or refusals that were not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) count: Option<u32>,
    /// The details of a device's event, as text for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) text: Option<String>,
}
