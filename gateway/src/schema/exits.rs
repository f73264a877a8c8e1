//! Requests and responses about exits: their statistics, test messages and samples.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Statistics for one exit in the chain, since the service started.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ExitReport {
    /// Exit name.
    pub(crate) name: String,
    /// Messages processed.
    pub(crate) calls: u64,
    /// Messages refused.
    pub(crate) refused: u64,
    /// Failures, including panics and timeouts.
    pub(crate) failures: u64,
    /// Calls that timed out; included in `failures`.
    pub(crate) late: u64,
    /// Mean call duration, in microseconds.
    pub(crate) mean_us: u64,
    /// Maximum call duration, in microseconds.
    pub(crate) max_us: u64,
    /// Calls after which the message had to be tried again.
    pub(crate) retries: u64,
    /// Messages discarded on purpose.
    pub(crate) discarded: u64,
    /// Further messages emitted.
    pub(crate) emitted: u64,
    /// Devices whose next put is waiting for a retry.
    pub(crate) waiting_devices: u64,
    /// The exit's explanation for the device that has waited longest.
    pub(crate) device_wait_reason: Option<String>,
    /// The problem that the exit has reported.
    pub(crate) problem: Option<String>,
    /// Keys in the exit's state.
    pub(crate) state_keys: u64,
    /// Size of the exit's state.
    pub(crate) state_bytes: u64,
    /// The limit for `state_bytes`.
    pub(crate) state_bytes_max: u64,
    /// Call durations, in seconds.
    pub(crate) call_seconds: ExitHistogram,
    /// The exit's own metrics, by name.
    pub(crate) metrics: BTreeMap<String, ExitMetric>,
}

/// The size of an exit's state. Expired keys count for up to a minute.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ExitStateReport {
    /// Exit name.
    pub(crate) exit: String,
    /// Number of keys.
    pub(crate) keys: u64,
    /// Size of the keys and values.
    pub(crate) bytes: u64,
    /// The limit for `bytes`, or null if the exit is no longer configured.
    pub(crate) bytes_max: Option<u64>,
}

/// Selects keys of an exit: by default all. In a key, `\xNN` is a byte.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StateSelection {
    /// Exit name.
    pub(crate) exit: String,
    /// Only this key.
    pub(crate) key: Option<String>,
    /// Only the keys that begin with this.
    pub(crate) prefix: Option<String>,
}

/// Requests a page of an exit's keys, in ascending order. In a key, `\xNN` is a byte.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StateQuery {
    /// Exit name.
    pub(crate) exit: String,
    /// Only this key.
    pub(crate) key: Option<String>,
    /// Only the keys that begin with this.
    pub(crate) prefix: Option<String>,
    /// The `next` of the previous page.
    pub(crate) after: Option<String>,
    /// The maximum number of keys. Default 100, maximum 1,000.
    pub(crate) limit: Option<usize>,
}

/// A page of an exit's keys.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StatePage {
    /// The keys and their values.
    pub(crate) entries: Vec<StateEntry>,
    /// The `after` of the next page, if there is one.
    pub(crate) next: Option<String>,
}

/// A key of an exit. A backslash, a control character and a byte that is not UTF-8 are written as `\xNN`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StateEntry {
    /// The key.
    pub(crate) key: String,
    /// The first 1,000 bytes of the value, or for a claimed key the message that has it.
    pub(crate) value: String,
    /// The length of the whole value.
    pub(crate) value_bytes: usize,
    /// When the key expires, in milliseconds since 1970, or null for never.
    pub(crate) expires_ms: Option<u64>,
}

/// The result of clearing an exit's keys.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ClearedState {
    /// Number of keys removed.
    pub(crate) removed: u64,
}

/// A counter or histogram that an exit has registered.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ExitMetric {
    /// The exit's description of the metric.
    pub(crate) help: String,
    /// The value, if the metric is a counter.
    pub(crate) value: Option<u64>,
    /// The distribution, if the metric is a histogram.
    pub(crate) histogram: Option<ExitHistogram>,
}

/// A distribution of values.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ExitHistogram {
    /// The inclusive upper bounds of the buckets.
    pub(crate) bounds: Vec<f64>,
    /// The number of values in each bucket, and then the number above the last bound.
    pub(crate) counts: Vec<u64>,
    /// The sum of all values.
    pub(crate) sum: f64,
}

/// The direction of a message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum MessageDirection {
    /// From an MQ application to a device
    #[default]
    FromMq,
    /// From a device to MQ or another device
    FromDevice,
}

impl From<mqe_exits::Direction> for MessageDirection {
    fn from(direction: mqe_exits::Direction) -> Self {
        match direction {
            mqe_exits::Direction::FromMq => Self::FromMq,
            mqe_exits::Direction::FromDevice => Self::FromDevice,
        }
    }
}

/// The maximum size of a test message's data, in MiB.
pub(crate) const ROUTE_DATA_MIB_MAX: usize = 16;

/// A test message. It runs through temporary instances of the exits, and is not sent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RouteRequest {
    /// Queue name, as the sender would specify it.
    pub(crate) queue: String,
    /// Queue manager name, as the sender would specify it.
    pub(crate) q_mgr: String,
    /// Defaults to `from-mq`.
    pub(crate) direction: MessageDirection,
    /// The source, by default the first. With `from-device`, the sending device, by default `DEV00001`.
    pub(crate) from: Option<String>,
    /// The data, in Base64.
    pub(crate) data_base64: String,
    /// The code page of the data. Defaults to 1208 (UTF-8).
    pub(crate) ccsid: Option<u16>,
    /// String properties, each as `NAME=VALUE`.
    pub(crate) properties: Vec<String>,
}

/// Selects the exit calls to sample. The response follows within a second of the first, or is empty after five.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct TapRequest {
    /// Only calls of the exit with this name.
    pub(crate) exit: Option<String>,
    /// Only messages in this direction.
    pub(crate) direction: Option<MessageDirection>,
    /// Only messages for queues that match this pattern, before or after the call.
    pub(crate) queue: Option<String>,
    /// Only messages for or from devices that match this pattern, before or after the call.
    pub(crate) device: Option<String>,
    /// The maximum number of calls of each exit. Default 10, maximum 100.
    pub(crate) limit: Option<usize>,
}

/// One call of an exit. The exits' secrets are masked.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ExitCall {
    /// Exit name.
    pub(crate) exit: String,
    /// The message's number since the exits were started. Emitted messages have their original's.
    pub(crate) message_number: u64,
    /// The direction of the message.
    pub(crate) direction: MessageDirection,
    /// The source or device that the message came from.
    pub(crate) from: String,
    /// `passed`, `refused`, `discarded`, `retry`, `stopped` or `failed`.
    pub(crate) outcome: String,
    /// The exit's explanation of any outcome but `passed`.
    pub(crate) explanation: Option<String>,
    /// The duration of the call, in microseconds.
    pub(crate) elapsed_us: u64,
    /// The message that the exit received.
    pub(crate) before: MessageSample,
    /// The message that the exit passed on, if any.
    pub(crate) after: Option<MessageSample>,
    /// A description of each change, and of the first emitted messages.
    pub(crate) changes: Vec<String>,
}

/// A message as an exit sees it.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct MessageSample {
    /// MsgId in hexadecimal.
    pub(crate) message_id: String,
    /// The destination queue.
    pub(crate) queue: String,
    /// The destination device, group or queue manager.
    pub(crate) device: String,
    /// The first 100 properties, as text.
    pub(crate) properties: BTreeMap<String, String>,
    /// The size of the data.
    pub(crate) bytes: usize,
    /// The first 1,000 characters of the data. Bytes that are not text are replaced.
    pub(crate) data: String,
}

impl ExitCall {
    /// Returns the outcome with its explanation, unless it is evident, and then the changes.
    pub(crate) fn lines(&self) -> Vec<String> {
        let outcome = match &self.explanation {
            Some(why) => Some(format!("{}: {why}", self.outcome)),
            None => self.changes.is_empty().then(|| "no change".to_owned()),
        };
        outcome.into_iter().chain(self.changes.iter().cloned()).collect()
    }
}

impl std::fmt::Display for MessageSample {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {}", self.queue, self.device)?;
        self.properties.iter().try_for_each(|(name, value)| write!(f, ", {name}={value}"))?;
        write!(f, ", {}: {}", super::human::count(self.bytes, "byte"), self.data)
    }
}
