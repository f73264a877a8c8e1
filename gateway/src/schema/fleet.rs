//! The states by which devices are counted and selected, and operations on many devices.

use clap::ValueEnum;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DeviceReport, Operation};

/// The maximum number of operations in a [`BatchRequest`].
pub(crate) const BATCH_OPERATIONS_MAX: usize = 1_000;

/// A condition of a device. A device is usually in several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DeviceState {
    /// Not-receiving, refused, full, no-token or move-blocked, unless an operator's hold explains that.
    Attention,
    /// Its last login, subscription or delivery was refused.
    Refused,
    /// At its message limit, or within a tenth of its byte limit.
    Full,
    /// A message has waited for a day, for a minute although the device is connected, or while it is paused, disabled
    /// or revoked; or its move is blocked.
    Stuck,
    /// It needs a token to connect, and has none.
    NoToken,
    /// Connected now.
    #[serde(alias = "online")]
    #[value(alias = "online")]
    Connected,
    /// Not connected.
    Offline,
    /// It has messages.
    Waiting,
    /// It has never connected.
    NeverSeen,
    /// Delivery is paused.
    Paused,
    /// Disabled, or being removed.
    Disabled,
    /// Its token is revoked.
    Revoked,
    /// It is moving to or from another gateway.
    Moving,
    /// It has moved to another gateway.
    Moved,
    /// It connects, but has received none of its waiting messages for a minute, or in three connections.
    NotReceiving,
    /// Its move to or from another gateway is blocked.
    MoveBlocked,
    /// An operator has paused, disabled or revoked it.
    Held,
    /// It is only offline, and a message has waited for a day.
    Overdue,
}

/// The devices that need attention for one cause. A device counts only for its most urgent one.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct AttentionCause {
    /// The state that is the cause.
    pub(crate) state: String,
    /// The number of devices.
    pub(crate) devices: u64,
    /// The ids of up to five of them.
    pub(crate) examples: Vec<String>,
}

impl AttentionCause {
    pub(crate) const EXAMPLES_MAX: usize = 5;

    /// Lists the examples.
    pub(crate) fn names(&self) -> String {
        let more = if self.devices > self.examples.len() as u64 { ", ..." } else { "" };
        self.examples.join(", ") + more
    }
}

impl DeviceState {
    /// The causes of [`Self::Attention`], most urgent first.
    pub(crate) const CAUSES: [Self; 5] =
        [Self::NotReceiving, Self::MoveBlocked, Self::Refused, Self::Full, Self::NoToken];

    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// One page of a device list.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeviceReportPage")]
pub(crate) struct DevicePage {
    /// The devices on this page.
    pub(crate) items: Vec<DeviceReport>,
    /// The `after` value for the next page, unless this is the last page.
    pub(crate) next: Option<String>,
    /// With `count`: the number of matching devices.
    pub(crate) total: Option<u64>,
    /// With `count`: the number of matching devices before this page.
    pub(crate) skipped: Option<u64>,
    /// With `count`: the `after` value for the previous page, unless that is the first.
    pub(crate) previous: Option<String>,
}

/// A device that a query has selected.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct SelectedDevice {
    /// The id that the device logs in with.
    pub(crate) id: String,
    /// Whether it has moved to another gateway.
    pub(crate) has_moved: bool,
    /// The number of messages that wait for it.
    pub(crate) waiting: u64,
}

/// A fact that explains why a device is not receiving messages.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Finding {
    /// `moved`, `moving`, `disabled`, `refusing`, `paused`, `revoked`, `no-token`, `refused`, `needs-reset`,
    /// `no-subscription`, `unmatched`, `never-connected`, `offline`, `not-receiving`, `unconfirmed`, `full`, `refused-messages`,
    /// `empty` or `source`.
    pub(crate) kind: String,
    /// The fact, without a remedy.
    pub(crate) text: String,
    /// Whether it prevents delivery until somebody acts. Being offline does not.
    pub(crate) is_obstacle: bool,
    /// The suggested action, if the console offers it.
    pub(crate) remedy: Option<super::Remedy>,
}

/// Operations that each concern one device. They are applied in order, and a refusal does not stop the others.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BatchRequest {
    /// Up to 1,000 operations: those whose names end in `-device`, and `abandon-move`, `move-scheduled`, `park`,
    /// `add-to-group` and `remove-from-group` for one device.
    pub(crate) operations: Vec<Operation>,
    /// Predict the results without changing anything.
    #[serde(default)]
    pub(crate) dry_run: bool,
}

/// The results of a batch, which are durable.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct BatchReport {
    /// One result for each operation, in order.
    pub(crate) results: Vec<BatchResult>,
}

/// The result of one operation in a batch.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct BatchResult {
    /// One sentence for each action taken.
    pub(crate) done: Vec<String>,
    /// Why the operation was refused, or why its outcome is unknown.
    pub(crate) error: Option<String>,
    /// Whether it may have been performed despite `error`, because a member of a sharded gateway did not respond.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) outcome_unknown: bool,
}

impl From<Result<Vec<String>, String>> for BatchResult {
    fn from(outcome: Result<Vec<String>, String>) -> Self {
        match outcome {
            Ok(done) => Self { done, ..Self::default() },
            Err(error) => Self { error: Some(error), ..Self::default() },
        }
    }
}
