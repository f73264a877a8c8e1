//! The groups of devices and their members.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::pattern;

/// The maximum number of devices in one operation on a group.
pub(crate) const GROUP_CHANGE_DEVICES_MAX: usize = 1_000;

/// A set of devices that applications address as `QUEUE%/name`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct GroupReport {
    /// Name, without the slash.
    pub(crate) name: String,
    /// `group`, `class`, or `built-in` for the address of all devices.
    pub(crate) kind: String,
    /// Pattern for member names, if one is configured.
    pub(crate) pattern: Option<String>,
    /// Number of members at this gateway.
    pub(crate) devices: u64,
    /// Members that an operator has added.
    pub(crate) added: u64,
    /// Messages that have not been copied to all members yet.
    pub(crate) fanning_out: u64,
    /// Patterns for the users that may send to it.
    pub(crate) senders: Vec<String>,
    /// For a class, one sentence for each earlier class that takes members from it.
    pub(crate) warnings: Vec<String>,
}

impl GroupReport {
    pub(crate) fn describe_senders(&self) -> String {
        match &self.senders[..] {
            [] => "nobody".to_owned(),
            senders if senders.iter().any(|sender| sender == "*") => "any user".to_owned(),
            senders => senders.join(", "),
        }
    }
}

/// A member of a group.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct GroupMember {
    /// Device name.
    pub(crate) name: String,
    /// The id with which the device logs in, if it differs from its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    /// Whether the name matches the group's pattern. Otherwise an operator has added the device.
    pub(crate) by_pattern: bool,
    /// Whether the device is connected.
    pub(crate) connected: bool,
    /// Messages waiting for the device, from any sender.
    pub(crate) waiting: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PageQuery {
    /// The `next` value of the previous page.
    #[schemars(regex(pattern = pattern::PAGE_CURSOR))]
    pub(crate) after: Option<String>,
    /// Maximum number of items, up to the default of 1,000.
    pub(crate) limit: Option<usize>,
}
