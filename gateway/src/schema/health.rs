//! The measurements from which `status` derives its list of problems.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The category of a problem. Later versions can add categories.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ProblemKind {
    Blocking,
    Channel,
    ClockJump,
    DeadLetters,
    Delivery,
    Exit,
    Member,
    Move,
    NotReceiving,
    Parked,
    Queue,
    RefusedDevices,
    Source,
    #[serde(other)]
    Other,
}

/// The response to `GET /v1/health`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct HealthReport {
    /// Sources and outboxes that are running but make no progress.
    pub stalled_sources: Vec<StalledSource>,
    /// Up to 200 defined message channels, with INACTIVE ones last.
    pub channels: Vec<ChannelHealth>,
    /// Messages on the dead-letter queue of the embedded queue manager.
    pub dead_letters: u64,
    /// Reports that neither their reply-to queue nor a dead-letter queue accepted, since the data directory
    /// was created.
    pub reports_dropped: u64,
    /// Messages on a gateway queue, or in an outbox, that nothing drains.
    pub undrained_messages: u64,
    /// Size in seconds of the system clock jump that is being ignored, or 0.
    pub clock_jump_s: i64,
    /// Log lines that could not be written.
    pub log_lines_dropped: u64,
    /// Log lines withheld by the rate limit.
    pub log_lines_suppressed: u64,
    /// Open sockets of MQ clients, channels, devices and peers.
    pub sockets: u64,
    /// Maximum number of sockets allowed by the open file limit.
    pub sockets_max: u64,
    /// Connections refused because of that limit.
    pub connections_refused: u64,
    /// Connections that were closed before they sent a byte, such as a load balancer's probes.
    pub connections_empty: u64,
    /// The certificates in use, one for each file.
    pub certificates: Vec<CertificateHealth>,
    /// Full TLS handshakes on the MQ and device listeners.
    pub tls_handshakes_full: u64,
    /// TLS handshakes on the MQ and device listeners that resumed a session.
    pub tls_handshakes_resumed: u64,
    /// TLS handshakes on the MQ and device listeners that failed.
    pub tls_handshakes_failed: u64,
    /// Memory used by messages that are being received.
    pub incoming: IncomingReport,
    /// The events for `[devices] events_queue`.
    pub(crate) presence: PresenceReport,
    /// The delivery records.
    pub(crate) deliveries: super::TrackingReport,
    /// The groups, which only the metrics use.
    #[serde(skip)]
    pub(crate) groups: Vec<super::GroupReport>,
    /// The file system of the data directory, if it can be measured.
    pub(crate) disk: Option<super::server::DiskReport>,
    /// Every open listener.
    pub listening: Vec<ListenerReport>,
    /// The last successful backup, if one is known.
    pub last_backup: Option<LastBackup>,
    /// Statistics of the queue index and the message history.
    pub index: super::IndexReport,
    /// The roles of the nodes, if the store is mirrored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ha: Option<super::HaReport>,
}

/// Usage of the `[limits] incoming_bytes_max` budget.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct IncomingReport {
    /// Bytes of messages that are partly received, or complete and not stored yet.
    pub bytes: u64,
    /// Bytes of long messages that are in temporary files until they are complete and have memory.
    pub disk_bytes: u64,
    /// The memory budget, in bytes.
    pub bytes_max: u64,
    /// Connections that are not being read because their message does not fit.
    pub waiting: u64,
    /// Messages since startup whose senders were told to retry later.
    pub refused: u64,
    /// Messages since startup that were abandoned because they made no progress.
    pub stalled: u64,
}

/// An open listener.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ListenerReport {
    /// `mq`, `devices`, `mqtt`, `http`, `admin`, `admin-socket`, `monitoring`, or `LISTENER(NAME)` for an
    /// MQSC object.
    pub name: String,
    /// The listen address, or the path of the socket.
    pub address: String,
    /// Whether the listener uses TLS.
    pub tls: ListenerTls,
}

/// A listener's use of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ListenerTls {
    /// Only plain connections are accepted.
    Off,
    /// Each MQ channel's definition determines whether TLS is used.
    Optional,
    /// Only TLS connections are accepted.
    Required,
    /// Only TLS connections with a client certificate are accepted.
    Mutual,
}

/// A successful backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct LastBackup {
    /// Time of the backup, in Unix milliseconds.
    pub time_ms: u64,
    /// The backup directory.
    pub to: String,
    /// The node that has that directory, if the store is mirrored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// The certificate that determines when a file expires: the earliest to expire in a chain, or the latest in a
/// CA bundle.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CertificateHealth {
    /// The file.
    pub file: String,
    /// The certificate's subject.
    pub subject: String,
    /// The certificate's expiry time, in seconds since the Unix epoch.
    pub expires_s: u64,
    /// Whether the certificate expires in less than 30 days.
    pub expiring: bool,
}

/// A source or outbox that makes no progress.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StalledSource {
    /// The name of the source.
    pub name: String,
    /// `local`, `remote` or `outbox`.
    pub kind: String,
    /// Seconds since the source last completed a step.
    pub seconds: u64,
}

/// The state of a message channel.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ChannelHealth {
    /// The name of the channel.
    pub name: String,
    /// The channel's status as DISPLAY CHSTATUS shows it, or INACTIVE.
    pub state: String,
    /// Messages on the channel's transmission queue.
    pub waiting: u64,
    /// Whether the channel has messages to transfer but makes no progress.
    pub stalled: bool,
}

/// Counts of presence events.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct PresenceReport {
    /// Events put to the queue or to an outbox since the start.
    pub(crate) sent: u64,
    /// Events left out since the start, because later ones had superseded them.
    pub(crate) merged: u64,
    /// Devices whose events wait to be put.
    pub(crate) devices_waiting: u64,
}
