//! The main sections and keys of the configuration file. `mqe-gateway.toml` documents them for users, and a
//! test checks that the two agree.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use mq_client::Sni;
use mq_wire::{QMgrName, QName, UserId};

use super::QueueAddress;
use super::class::Destinations;
use super::class::DeviceQueues;
use super::section::section;
use super::tls::{TLS_RECORD_BYTES_MAX, TLS_RECORD_BYTES_MIN};
use super::topics::Route;
use super::values::{
    ByteOrder, CertificateName, DeliveryOrder, DevicePattern, LogFormat, LogLevel, Onboarding, QueuePattern,
    SegmentMode, Separator, TopicStyle, WhenFull,
};

/// The default limit on the data of a message, which is that of MQ.
pub(crate) const MESSAGE_BYTES_DEFAULT: u32 = 4 << 20;
/// The smallest byte limit that can hold a message, whose descriptor alone counts for at least 280 bytes.
pub(super) const MESSAGE_BYTES_MIN: u64 = 300;

pub(super) const fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}

fn name(text: &str) -> QMgrName {
    QMgrName(mq_wire::Chars::truncated(text))
}

section! {
    /// The embedded queue manager.
    pub struct QueueManager, "queue_manager" {
        /// Queue manager name.
        name: QMgrName = name("QM1");
        /// Listen address for MQ clients; port 0 selects a free port.
        listen: SocketAddr = loopback(1414);
        /// Whether the MQ listeners accept TLS as well as plain connections.
        tls: bool = false;
        /// Whether to refuse plain connections, whatever their channel.
        require_tls: bool = false;
        /// The name that outgoing channels send as SNI: "channel" or "host".
        sni: Sni = Sni::Channel;
        /// Certificate of this listener. If empty, the certificate in `[tls]` is used.
        cert_file: Option<PathBuf> = None;
        /// Private key of this listener's own certificate.
        key_file: Option<PathBuf> = None;
        /// CAs that sign the certificates of this listener's clients.
        client_ca_file: Option<PathBuf> = None;
        /// MQSC scripts to apply in order at startup, before connections are accepted.
        mqsc: Vec<PathBuf> = Vec::new();
        /// Whether startup continues, with a log entry, when a script command fails.
        mqsc_continue: bool = false;
        /// Whether to create the developer objects: DEV.QUEUE.1 to .3, DEV.DEAD.LETTER.QUEUE, DEV.APP.SVRCONN
        /// and DEV.ADMIN.SVRCONN.
        dev_objects: bool = true;
        /// Whether SERVICE objects start their programs.
        services: bool = false;
        /// Byte order of the data sent to MQ clients: "little" or "big".
        byte_order: ByteOrder = ByteOrder::Little;
        /// Whether a reconnecting queue manager replaces its previous message channel instance if that still
        /// appears active.
        adopt_channels: bool = true;
        /// Timeout for a channel exit call (SCYEXIT, MSGEXIT and others), in milliseconds.
        channel_exit_limit_ms: u32 = 5000, in 1..=86_400_000;
        /// Highest MQ channel protocol (FAP) level offered to clients.
        fap_level_max: u32 = 14, in 12..=14;
    }
}

section! {
    /// The gateway, which moves messages from a transmission queue through the exits to devices.
    pub struct GatewaySection, "gateway" {
        /// Gateway name.
        name: QMgrName = name("GATE1");
        /// Transmission queue to drain. If empty, the gateway name is used.
        transmission_queue: Option<QName> = None;
        /// Additional transmission queues to drain.
        further_transmission_queues: Vec<QueuePattern> = Vec::new();
        /// Separator between the queue and device names in a destination: one of % / . _
        separator: Separator = Separator::PERCENT;
        /// Whether a device's reply-to queue is written `QUEUE%//DEVICE` where JMS would misread
        /// `QUEUE%DEVICE`.
        jms_safe_reply_to: bool = true;
        /// Whether an operator's changes to objects, and stopped or paused sources, last through a restart.
        keep_operator_changes: bool = false;
        /// Maximum number of messages moved in one transaction.
        batch_messages_max: u32 = 400, in 1..=10_000;
        /// Maximum bytes moved in one transaction; a larger message is moved on its own.
        batch_bytes_max: u64 = 4 << 20, in 4096..=1 << 30;
        /// Additional queue manager names that address the gateway.
        aliases: Vec<QMgrName> = Vec::new();
        /// Whether to drain the transmission queue of the embedded queue manager.
        local: bool = true;
        /// Destination of device puts whose queue manager is blank or unknown: "local" or the name of a
        /// source. If empty, the first `[[source]]` is used, or the embedded queue manager if there is none.
        device_puts: String = String::new();
        /// How to handle grouped and segmented messages.
        segments: SegmentMode = SegmentMode::Carry;
        /// Time for which an incomplete message waits for its next segment.
        segment_wait_seconds_max: u32 = 600, in 1..=604_800;
        /// Rule for undelivered messages.
        undelivered: String = "fleet".to_owned();
        /// Options for the rule, in a rule-specific format.
        undelivered_data: String = String::new();
        /// Timeout per message for a custom rule, in milliseconds.
        undelivered_limit_ms: u32 = 1_000, in 1..=86_400_000;
        /// Number of exit chain instances that run concurrently; 0 means one per CPU core.
        exit_instances: u32 = 0, in 0..=1_000;
    }
}

section! {
    /// The park area, which holds messages for unknown devices until those devices are added.
    pub struct Park, "park" {
        /// Maximum number of parked messages; further messages go to the dead-letter queue.
        messages_max: u32 = 10_000, in 0..=10_000_000;
        /// Maximum total size of parked messages, in bytes.
        bytes_max: u64 = 256 << 20, in 0..=1 << 50;
        /// Hours after which a parked message is dead-lettered with reason 2087.
        hours_max: u32 = 24, in 1..=87_600;
    }
}

section! {
    /// Device connections, onboarding, permissions and limits.
    pub struct Devices, "devices" {
        /// Listen address for devices; port 0 selects a free port.
        listen: SocketAddr = loopback(7414);
        /// Whether the listener uses TLS.
        tls: bool = false;
        /// Certificate of this listener. If empty, the certificate in `[tls]` is used.
        cert_file: Option<PathBuf> = None;
        /// Private key of this listener's own certificate.
        key_file: Option<PathBuf> = None;
        /// CAs that sign the certificates of this listener's clients.
        client_ca_file: Option<PathBuf> = None;
        /// Whether to refuse devices that present no certificate.
        require_certificate: bool = false;
        /// The certificate field that holds a device's name: "cn" or "san".
        certificate_name: CertificateName = CertificateName::CommonName;
        /// Maximum data in a TLS record that is sent to a device, in bytes.
        tls_record_bytes_max: u32 = TLS_RECORD_BYTES_MAX, in TLS_RECORD_BYTES_MIN..=TLS_RECORD_BYTES_MAX;
        /// Whether native devices connect through a proxy, whose close is no evidence of a failed delivery.
        behind_proxy: bool = false;
        /// How devices are created.
        onboarding: Onboarding = Onboarding::Auto;
        /// Devices to create at startup.
        listed: Vec<QMgrName> = Vec::new();
        /// Names admitted by "pattern" and "registered" onboarding, in addition to class patterns: a name, or
        /// a prefix followed by *.
        pattern: DevicePattern = DevicePattern::with_prefix("DEV");
        /// Maximum number of automatically created devices; further devices stay unknown.
        count_max: u32 = 100_000, in 1..=10_000_000;
        /// Maximum number of devices created automatically per minute; 0 means no limit.
        enrolments_per_minute_max: u32 = 0;
        /// Whether to refuse devices that have no token.
        require_token: bool = false;
        /// File containing the key with which a device can enrol itself and set its token.
        enrolment_key_file: Option<PathBuf> = None;
        /// Failed logins per minute from one address, after which its invalid logins get a retry-later
        /// response and are not logged. A valid token or certificate is always accepted.
        failed_logins_per_minute_max: u32 = 10, in 1..=10_000;
        /// User under which devices put messages in the embedded queue manager.
        user: UserId = UserId::truncated(qmgr::DEVICES);
        /// Destinations that devices can put to; * matches any characters.
        may_put: Vec<Destinations> = vec![Destinations::any()];
        /// Reply-to queues that devices can specify besides their own, in the same form as may_put.
        may_reply_to: Vec<Destinations> = vec![Destinations::any()];
        /// Users that may send to a group, a class or all devices; * matches any characters.
        group_senders: Vec<UserId> = vec![UserId::truncated("*")];
        /// Users that may cancel or roll back other users' messages by a control message; * matches any characters.
        cancel_users: Vec<UserId> = Vec::new();
        /// Successes that each wave of a rollout but the last needs, as a number or a percentage.
        wave_minimum: mqe::area::WaveMinimum = mqe::area::WaveMinimum::default();
        /// Whether a device gets its current versions again after `devices reset`, and when it connects with a new store.
        resend_on_reset: bool = false;
        /// Queues on which each message replaces the waiting ones; * matches any characters.
        newest_only: Vec<DeviceQueues> = Vec::new();
        /// Seconds for which a delivery record is kept after its last copy has an outcome.
        delivery_record_seconds: u32 = 604_800, in 1..=31_536_000;
        /// Memory for those records, above which the oldest are deleted early.
        delivery_record_bytes_max: u64 = 64 << 20, in 65_536..=1 << 40;
        /// Queue for presence events, as QUEUE or QUEUE@QMGR. If empty, there are none.
        events_queue: Option<QueueAddress> = None;
        /// Seconds without a request after which presence events report an HTTP device as disconnected.
        events_http_idle_seconds: u32 = 60, in 0..=604_800;
        /// Whether those events also have the properties `device` and `event`, which JMS applications can read.
        events_jms_properties: bool = false;
        /// Whether each message from a device gets the property _device_id with the device's authenticated
        /// id.
        sender_property: bool = false;
        /// Whether MQTT and HTTP devices get text in UTF-8. If not, they get the original bytes.
        convert_text: bool = true;
        /// Whether the batches of HTTP devices are compressed, if the device agrees.
        compress: bool = true;
        /// Maximum size of the data of one message to or from a device, in bytes.
        message_bytes_max: u32 = MESSAGE_BYTES_DEFAULT, in 1024..=mqe::frame::download::PAYLOAD_BYTES_MAX;
        /// Size above which an MQTT device is sent a notice, and fetches the message over HTTP.
        notice_above_bytes: u32 = MESSAGE_BYTES_DEFAULT, in 0..=MESSAGE_BYTES_DEFAULT;
        /// Maximum message bytes per second sent to each device; 0 means the rate in `[limits]`.
        bytes_per_second_max: u64 = 0, in 0..=1 << 40;
        /// Maximum number of messages per device, including those in doubt.
        messages_max: u64 = 100_000, in 1..=999_999_999;
        /// Maximum total size of one device's messages, in bytes.
        bytes_max: u64 = 1 << 30, in MESSAGE_BYTES_MIN..=1 << 50;
        /// The action taken when a device reaches messages_max or bytes_max.
        when_full: WhenFull = WhenFull::ExpiredFirst;
        /// Maximum time a message can wait before it expires, in seconds; 0 means no limit.
        age_seconds_max: u32 = 0;
        /// Maximum number of messages across all devices; 0 means no limit.
        total_messages_max: u64 = 0;
        /// Maximum total size of messages across all devices, in bytes; 0 means half of the disk.
        total_bytes_max: u64 = 0;
        /// Seconds after which a message that was sent but never confirmed is dead-lettered with reason 2124;
        /// 0 means never.
        in_doubt_seconds_max: u32 = 604_800;
        /// Seconds after which a device that has not connected is removed, and its messages are dead-lettered
        /// with reason 2052; 0 means never.
        retire_after_seconds: u32 = 0;
        /// Poison message limit: a message that its device releases this many times is dead-lettered with
        /// reason 2362.
        releases_max: u32 = 10, in 1..=100;
        /// Delivery limit: a message that its device receives this many times without acknowledging it is
        /// dead-lettered with reason 2362; 0 means no limit.
        deliveries_max: u32 = 10, in 0..=100;
        /// Whether a delivery counts towards `deliveries_max` once a proxy has read it.
        count_proxied_deliveries: bool = false;
        /// Delivery order: "priority" or "fifo".
        order: DeliveryOrder = DeliveryOrder::Priority;
        /// The topic layout for MQTT devices: "devices" or "telemetry".
        topics: TopicStyle = TopicStyle::Devices;
        /// The QoS at which "telemetry" devices are sent their messages.
        qos: u32 = 1, in 0..=2;
        /// The lowest QoS at which an MQTT device can subscribe.
        qos_min: u32 = 1, in 0..=2;
        /// Routes to queues for MQTT publications on topics outside the `topics` layout.
        routes: Vec<Route> = Vec::new();
        /// Topics for the messages of a device's queues, in place of those of the `topics` layout.
        deliver: Vec<super::DeliveryRule> = Vec::new();
        /// Milliseconds that a new "telemetry" session has to subscribe before it is sent its other messages.
        subscribe_wait_ms: u32 = 1_000, in 0..=60_000;
        /// Milliseconds for which a resumed MQTT session is sent nothing, unless it repeats its subscriptions.
        resume_wait_ms: u32 = 0, in 0..=60_000;
        /// Whether an unacknowledged QoS 1 message is sent again after it has expired.
        repeat_expired: bool = true;
        /// Maximum number of unacknowledged messages for an MQTT 3.1.1 client, which cannot state its own limit.
        mqtt3_window: u32 = 16, in 1..=10_000;
        /// Maximum number of messages that an MQTT client is sent at a time, at any QoS; 0 means no limit.
        burst_messages_max: u32 = 0, in 0..=10_000;
        /// Milliseconds between two bursts, if burst_messages_max is set.
        burst_pause_ms: u32 = 1_000, in 0..=3_600_000;
        /// Whether a publication's topic, QoS and retain flag become message properties.
        topic_properties: bool = false;
        /// Whether an MQTT 3.1.1 client is disconnected for a publication that has no route or is not
        /// permitted.
        disconnect_on_refusal: bool = false;
        /// Idle time after which a device sends a PING, in seconds.
        heartbeat_seconds: u32 = 60, in 1..=3600;
        /// Maximum number of messages returned for one device request.
        window_messages_max: u32 = 100, in 1..=10_000;
        /// Maximum bytes returned for one device request; a larger message is sent on its own.
        window_bytes_max: u32 = 4 << 20, in 4096..=1 << 30;
        /// Maximum time a device request waits for a message, in seconds.
        long_poll_seconds_max: u32 = 30, in 0..=3600;
    }
}

section! {
    /// Logging to standard error.
    pub struct Log, "log" {
        /// Log format: "text", or "json" for one object per line.
        format: LogFormat = LogFormat::Text;
        /// Log level, unless RUST_LOG is set: error, warn, info, debug, trace, off, or directives such as
        /// "info,mqe_gateway::device=debug".
        level: LogLevel = LogLevel::info();
    }
}

section! {
    /// Resource limits for connections.
    pub struct Limits, "limits" {
        /// Maximum number of concurrent MQ client connections.
        mq_connections_max: u32 = 5_000, in 1..=1_000_000;
        /// Maximum number of concurrent device connections.
        device_connections_max: u32 = 20_000, in 1..=1_000_000;
        /// Time allowed for a new connection to complete its handshake, in seconds.
        handshake_seconds_max: u32 = 10, in 1..=300;
        /// Maximum bytes of message bodies being sent, across all connections.
        in_flight_bytes_max: u64 = 256 << 20, in 1 << 20..=1 << 40;
        /// Maximum bytes of messages being received, across all listeners.
        incoming_bytes_max: u64 = 256 << 20, in 1 << 20..=1 << 40;
        /// Seconds after which a partly received message that makes no progress is abandoned.
        upload_stall_seconds_max: u32 = 30, in 1..=3600;
        /// Maximum device logins per second; 0 means no limit.
        hellos_per_second_max: u32 = 10_000, in 0..=10_000_000;
        /// Maximum requests per second read from one device, excluding puts; 0 means no limit.
        device_requests_per_second_max: u32 = 10_000, in 0..=10_000_000;
        /// Maximum message bytes per second sent to one device; 0 means no limit.
        device_bytes_per_second_max: u64 = 0, in 0..=1 << 40;
        /// Maximum message bytes per second sent to all devices, shared equally; 0 means no limit.
        fleet_bytes_per_second_max: u64 = 0, in 0..=1 << 40;
        /// Seconds after which a connection that does not read its data is closed.
        write_stall_seconds_max: u32 = 30, in 1..=3600;
        /// Time that shutdown waits for in-flight work, in seconds.
        grace_seconds: u32 = 10, in 0..=3600;
    }
}
