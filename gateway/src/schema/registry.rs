//! Parameter types for operations on the device registry, and the report of a device class.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A device and the digest of its token. The token itself is never sent to the admin API.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DeviceToken {
    /// Device name.
    pub device: String,
    /// The SHA-256 digest of the token in hexadecimal, or its first half.
    pub token_sha256: String,
}

/// Omits the digest.
impl std::fmt::Debug for DeviceToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeviceToken").field("device", &self.device).finish_non_exhaustive()
    }
}

/// A device and the hash of its password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct DevicePassword {
    /// Device name.
    pub device: String,
    /// A hash as in a mosquitto password file, starting with `$6$`, `$7$` or `$argon2id$`.
    pub password_hash: String,
}

/// Omits the hash.
impl std::fmt::Debug for DevicePassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DevicePassword").field("device", &self.device).finish_non_exhaustive()
    }
}

/// How to handle new messages for a disabled device.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Intake {
    /// Queue them for the device.
    #[default]
    Keep,
    /// Treat them as undelivered, with reason 2051.
    Refuse,
}

/// How to handle the messages of a device that is being removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum RemoveMode {
    /// Do not remove a device that has messages.
    #[default]
    #[value(name = "if-empty", alias = "refuse")]
    Refuse,
    /// Refuse new messages and remove the device once it has received the rest.
    Drain,
    /// Put them on the dead-letter queue of their originating queue manager, with reason 2052.
    Return,
    /// Delete them.
    Purge,
}

impl RemoveMode {
    /// Describes what happens to the device's messages.
    pub(crate) fn describe_outcome(self) -> &'static str {
        match self {
            Self::Refuse => "gone",
            Self::Drain => "fetched",
            Self::Return => "returned to the dead-letter queue",
            Self::Purge => "purged",
        }
    }
}

/// A class of devices.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClassReport {
    /// Class name.
    pub name: String,
    /// Pattern that member names match.
    pub pattern: String,
    /// Number of members.
    pub devices: u64,
    /// Messages held for members.
    pub messages: u64,
    /// Bytes of messages held for members.
    pub bytes: u64,
    /// Class-wide messages that are still being copied to members.
    pub fanning_out: u64,
}

/// A device's names, MQ address and protocol.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct DeviceIdentity {
    /// The id that the device logs in with.
    pub id: String,
    /// The device's MQ name, which has `_` for each `-` and `:` in the id.
    pub name: String,
    /// The queue and queue manager to which applications put the device's messages. QUEUE stands for the
    /// queue at the device.
    pub mq_address: String,
    /// `native`, `mqtt` or `http`; absent if the device has never connected.
    pub protocol: Option<String>,
    /// The IP address of the device's last login; absent if there was none since the gateway started.
    pub address: Option<String>,
    /// Whether the device's token is an imported password.
    #[serde(default)]
    pub has_password: bool,
    /// The device's groups, without its class and `all`.
    #[serde(default)]
    pub groups: Vec<String>,
}

/// Returns the correction for a QUEUE%DEVICE address that has a device's id in place of its MQ name.
pub(crate) fn mq_spelling_advice(address: &str) -> Option<String> {
    let (queue, id) = address.split_once('%')?;
    let name = mqe::DeviceId::new(id).ok()?.name();
    let corrected = mq_wire::QName::new(&format!("{queue}%{name}")).ok()?;
    Some(format!("MQ names cannot contain - or :, so write {name} for the device {id}: '{corrected}'"))
}

/// Returns a warning if a device's name leaves little or no space for the queue in an address.
pub(crate) fn long_name_warning(name: &str) -> Option<String> {
    /// The maximum length of an MQ queue name.
    const ADDRESS_BYTES: usize = 48;
    const QUEUE_BYTES_MIN: usize = 12;
    match ADDRESS_BYTES.saturating_sub(name.len() + 1) {
        0 => Some(format!(
            "the name is too long for QUEUE%DEVICE, which has at most {ADDRESS_BYTES} characters"
        )),
        remaining @ ..QUEUE_BYTES_MIN => Some(format!(
            "the name leaves only {} for the queue in QUEUE%DEVICE",
            crate::schema::human::count(remaining, "character")
        )),
        _ => None,
    }
}
