//! The area's configuration.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_wire::QMgrName;

use super::classes::Classes;
use crate::StoreIdentity;
use crate::frame::Limits;

/// The configuration of an [`Area`](crate::area::Area).
#[derive(Debug, Clone)]
pub struct AreaSettings {
    /// The gateway's name.
    pub gateway: QMgrName,
    /// The identity of the store. A restored store gets a new one (exactly-once.md#general-rules).
    pub identity: StoreIdentity,
    /// The rules for automatic enrolment of devices.
    pub onboarding: Onboarding,
    /// The protocol limits that are announced in WELCOME.
    pub limits: Limits,
    /// The authentication settings.
    pub logins: LoginSettings,
    /// The device classes, with their limits and policies.
    pub classes: Classes,
    /// The maximum number of messages across all devices.
    pub total_messages_max: u64,
    /// The maximum total size of the messages of all devices, in bytes.
    pub total_bytes_max: u64,
    /// The maximum payload size of a message for a device. The payload and envelope together must also fit
    /// into a frame.
    pub message_bytes_max: u32,
    /// The maximum number of in-doubt messages per device. At this limit a GET returns no further messages.
    pub in_doubt_max: u32,
    /// The time after which an unconfirmed message is sent again (exactly-once.md#gateway-to-device).
    pub resend_after: Duration,
    /// The longest pause between sweeps for expired messages. That after a sweep with little work is shorter.
    pub sweep_every: Duration,
    /// The memory budget for the index entries of waiting messages, in bytes. Above it, the entries of idle
    /// devices are offloaded.
    pub index_bytes_max: u64,
    /// Whether non-persistent messages survive a restart (`np_class`).
    pub non_persistent: NonPersistent,
    /// The maximum number of message events kept in memory for [`Area::trace`](crate::area::Area::trace).
    pub history_events_max: usize,
    /// The limits of the park area.
    pub park: ParkLimits,
    /// The gateways to which devices can be moved, each with the `host:port` at which devices reach it.
    pub peers: BTreeMap<QMgrName, String>,
}

impl AreaSettings {
    /// Returns the default settings, with automatic enrolment disabled.
    pub fn new(gateway: QMgrName, identity: StoreIdentity) -> Self {
        Self {
            gateway,
            identity,
            onboarding: Onboarding::default(),
            limits: Limits::default(),
            logins: LoginSettings::default(),
            classes: Classes::default(),
            total_messages_max: u64::MAX,
            total_bytes_max: u64::MAX,
            message_bytes_max: 4 * 1024 * 1024,
            in_doubt_max: 4_096,
            resend_after: Duration::from_secs(60),
            sweep_every: Duration::from_secs(30),
            index_bytes_max: 1 << 30,
            non_persistent: NonPersistent::LikePersistent,
            history_events_max: 0,
            park: ParkLimits::default(),
            peers: BTreeMap::new(),
        }
    }
}

/// The reloadable authentication settings and limits. Each field corresponds to the same field of
/// [`AreaSettings`].
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "the fields are documented in `AreaSettings`")]
pub struct FleetRules {
    pub onboarding: Onboarding,
    pub logins: LoginSettings,
    pub classes: Classes,
    pub total_messages_max: u64,
    pub total_bytes_max: u64,
    pub park: ParkLimits,
}

impl AreaSettings {
    /// Returns these settings with the rules replaced.
    pub fn with_rules(self, rules: FleetRules) -> Self {
        let FleetRules { onboarding, logins, classes, total_messages_max, total_bytes_max, park } = rules;
        Self { onboarding, logins, classes, total_messages_max, total_bytes_max, park, ..self }
    }
}

/// The rules for creating a device automatically on its first message or first HELLO.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Onboarding {
    /// Patterns for the names that may enrol, in which `*` matches any characters. If empty, only listed
    /// devices are accepted.
    pub patterns: Vec<String>,
    /// The maximum number of automatically enrolled devices.
    pub devices_max: u32,
}

/// The handling of non-persistent messages at a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NonPersistent {
    /// Non-persistent messages survive a restart.
    LikePersistent,
    /// Non-persistent messages are discarded and counted. Those in doubt leave a tombstone.
    Lost,
}

/// The settings for device authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoginSettings {
    /// Whether a device without a token is refused. A device that has a token must always present it.
    pub require_token: bool,
    /// Patterns for the names that may enrol with an enrolment key.
    pub registering: Vec<String>,
    /// The number of failures per address and minute after which further invalid logins are asked to retry
    /// once the minute has passed. A valid token or certificate is always accepted.
    pub failures_per_minute_max: u32,
    /// The maximum number of automatic enrolments per minute.
    pub enrolments_per_minute_max: u32,
}

impl Default for LoginSettings {
    fn default() -> Self {
        Self {
            require_token: false,
            registering: Vec::new(),
            failures_per_minute_max: 10,
            enrolments_per_minute_max: u32::MAX,
        }
    }
}

/// The size and time limits of the park area.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ParkLimits {
    /// The maximum number of parked messages.
    pub messages_max: u32,
    /// The maximum total size of the parked messages, in bytes.
    pub bytes_max: u64,
    /// The time after which a parked message becomes a dead letter.
    pub time_max: Duration,
}

impl Default for ParkLimits {
    /// Returns the defaults of the `[park]` section.
    fn default() -> Self {
        Self { messages_max: 10_000, bytes_max: 256 << 20, time_max: Duration::from_secs(24 * 60 * 60) }
    }
}
