//! An operator's message for a device or group.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum size of the data, in MiB.
pub(crate) const SEND_DATA_MIB_MAX: usize = 100;

/// A persistent message to send through the exits.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct SendRequest {
    /// A device, or `/` and the name of a group or class.
    pub(crate) to: String,
    /// The queue at the device.
    pub(crate) queue: String,
    /// Up to 100 MiB of data, in Base64. Valid UTF-8 is marked as text.
    pub(crate) data_base64: String,
    /// The code page of the data, which is then marked as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ccsid: Option<u16>,
    /// String properties, each as `NAME=VALUE`.
    #[serde(default)]
    pub(crate) properties: Vec<String>,
    /// Priority, from 0 (the default) to 9.
    pub(crate) priority: Option<u8>,
    /// Seconds after which the message expires.
    pub(crate) expiry_s: Option<u64>,
    /// The source whose exits process the message. Defaults to the first.
    pub(crate) from: Option<String>,
}

/// A message that has been stored durably.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct SendReport {
    /// MsgId in hexadecimal.
    pub(crate) message_id: String,
    /// Its destination after the exits, and those of any messages that they emitted.
    pub(crate) stored: Vec<StoredAt>,
}

/// The destination of a message.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StoredAt {
    /// The device, group or gateway.
    pub(crate) to: String,
    /// The queue there.
    pub(crate) queue: String,
}
