//! The words of operations on the registry of devices, and what is reported of classes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A device and what is kept of its token. The token itself never reaches the admin listener.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeviceToken {
    /// Its name.
    pub device: String,
    /// The SHA-256 of the token in hexadecimal, or the first half of that.
    pub token_sha256: String,
}

/// Leaves out the digest.
impl std::fmt::Debug for DeviceToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeviceToken").field("device", &self.device).finish_non_exhaustive()
    }
}

/// What becomes of new messages for a device that is disabled.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Intake {
    /// They wait for it.
    #[default]
    Keep,
    /// They are undelivered, with reason 2051.
    Refuse,
}

/// What becomes of the messages of a device that is removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum RemoveMode {
    /// A device that has any is not removed.
    #[default]
    Refuse,
    /// It gets no new ones, and is removed when it has fetched the rest.
    Drain,
    /// They go to the dead-letter queue of the queue manager that they came from, with reason 2052.
    Return,
    /// They are thrown away.
    Purge,
}

/// A class of devices.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClassReport {
    /// Its name.
    pub name: String,
    /// The names of its members.
    pub pattern: String,
    /// How many they are.
    pub devices: u64,
    /// Their messages.
    pub messages: u64,
    /// The bytes of these.
    pub bytes: u64,
    /// Messages to the whole class of which not every member has its copy yet.
    pub fanning_out: u64,
}
