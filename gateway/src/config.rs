//! The public configuration types, with the keys of release 0.1.0.
//!
//! These structs can be built with struct literals, so they cannot gain fields without breaking
//! compatibility. They are views of the service's internal settings: keys added later are parsed and
//! validated, but do not appear here.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mq_wire::{QMgrName, QName, UserId};
use mqe_exits::ExitConfig;
use toml::de::DeValue;

use crate::admin::AdminBounds;
use crate::settings;
pub use crate::settings::{
    ANNOTATED, Address, Addresses, ByteOrder, DEFAULT_FILE, DeliveryOrder, Destinations, DevicePattern,
    LOCAL_SOURCE, Location, Log, LogFormat, LogLevel, MessageContext, Onboarding, Park, Problem, Problems,
    PutsWhenStopped, QueuePattern, Section, Segments, Separator, Setting, Source, WhenFull, nearest,
    suggestion,
};

/// Declares a public view of a type in `settings`, and the conversions between the two.
macro_rules! view {
    ($(#[$meta:meta])* $name:ident { $($field:ident: $ty:ty),* $(; $($list:ident: [$item:ty]),*)? $(,)? }) => {
        $(#[$meta])*
        #[derive(Debug, Clone)]
        pub struct $name {
            $(#[doc = concat!("The setting `", stringify!($field), "`.")] pub $field: $ty,)*
            $($(#[doc = concat!("The ", stringify!($list), ", in the order of the file.")] pub $list: Vec<$item>,)*)?
        }

        impl From<settings::$name> for $name {
            fn from(full: settings::$name) -> Self {
                Self {
                    $($field: full.$field.into(),)*
                    $($($list: full.$list.into_iter().map(Into::into).collect(),)*)?
                }
            }
        }

        impl From<$name> for settings::$name {
            fn from(view: $name) -> Self {
                let mut full = Self::default();
                $(full.$field = view.$field.into();)*
                $($(full.$list = view.$list.into_iter().map(Into::into).collect();)*)?
                full
            }
        }

        impl Default for $name {
            fn default() -> Self {
                settings::$name::default().into()
            }
        }
    };
}

/// Declares a public view of a configuration section, and implements `Section` for it.
macro_rules! section_view {
    ($(#[$meta:meta])* $name:ident { $($field:ident: $ty:ty),* $(,)? }) => {
        section_view! { $(#[$meta])* $name, &[$(stringify!($field)),*], { $($field: $ty),* } }
    };
    ($(#[$meta:meta])* $name:ident, $keys:expr, { $($field:ident: $ty:ty),* }) => {
        view! { $(#[$meta])* #[derive(PartialEq)] $name { $($field: $ty),* } }

        impl Section for $name {
            const NAME: &'static str = settings::$name::NAME;
            const KEYS: &'static [&'static str] = $keys;

            fn set(&mut self, key: &str, value: &DeValue<'_>) -> Result<(), String> {
                let mut full = settings::$name::from(self.clone());
                full.set(key, value)?;
                *self = full.into();
                Ok(())
            }

            fn rebase(&mut self, key: &str, folder: &Path) {
                let mut full = settings::$name::from(self.clone());
                full.rebase(key, folder);
                *self = full.into();
            }

            fn shown(&self, key: &str) -> String {
                settings::$name::from(self.clone()).shown(key)
            }
        }
    };
}

section_view! {
    /// `[queue_manager]`
    QueueManager {
        name: QMgrName, listen: SocketAddr, mqsc: Vec<PathBuf>, mqsc_continue: bool, dev_objects: bool,
        services: bool, byte_order: ByteOrder, adopt_channels: bool, channel_exit_limit_ms: u32,
        fap_level_max: u32,
    }
}

section_view! {
    /// `[gateway]`
    GatewaySection {
        name: QMgrName, transmission_queue: Option<QName>, further_transmission_queues: Vec<QueuePattern>,
        separator: Separator, batch_messages_max: u32, batch_bytes_max: u64, aliases: Vec<QMgrName>,
        local: bool, device_puts: String, segments: Segments, undelivered: String,
        undelivered_data: String, undelivered_limit_ms: u32, exit_instances: u32,
    }
}

section_view! {
    /// `[[source]]`
    SourceSection {
        name: String, connect: Addresses, queue_manager: Option<QMgrName>, user: String,
        password_file: Option<PathBuf>, transmission_queue: Option<QName>, sync_queue: Option<QName>,
        dead_letter_queue: Option<QName>, batch_messages_max: u32, batch_bytes_max: u64,
        wait_seconds: u32, start: bool, outbox_messages_max: u32, outbox_bytes_max: u64,
        puts_when_stopped: PutsWhenStopped, put_wait: bool, context: MessageContext,
    }
}

section_view! {
    /// `[devices]`
    Devices {
        listen: SocketAddr, onboarding: Onboarding, listed: Vec<QMgrName>, pattern: DevicePattern,
        count_max: u32, enrolments_per_minute_max: u32, require_token: bool,
        enrolment_key_file: Option<PathBuf>, failed_logins_per_minute_max: u32, user: UserId,
        may_put: Vec<Destinations>, may_reply_to: Vec<Destinations>, messages_max: u64, bytes_max: u64,
        when_full: WhenFull, age_seconds_max: u32, total_messages_max: u64, total_bytes_max: u64,
        in_doubt_seconds_max: u32, releases_max: u32, order: DeliveryOrder, heartbeat_seconds: u32,
        window_messages_max: u32, window_bytes_max: u32, long_poll_seconds_max: u32,
    }
}

section_view! {
    /// `[[peer]]`
    PeerSection {
        name: QMgrName, address: String, address_for_devices: String, secret_file: PathBuf,
    }
}

section_view! {
    /// `[store]`
    StoreSection {
        directory: PathBuf, segment_bytes: u64, index_bytes_max: u64,
    }
}

section_view! {
    /// `[admin]`
    Admin {
        listen: SocketAddr, connections_max: u32, request_seconds_max: u32, trace_events_max: u32,
        audit_file_bytes_max: u64,
    }
}

section_view! {
    /// `[limits]`
    Limits {
        mq_connections_max: u32, device_connections_max: u32, handshake_seconds_max: u32,
        in_flight_bytes_max: u64, incoming_bytes_max: u64, hellos_per_second_max: u32,
        device_requests_per_second_max: u32, device_bytes_per_second_max: u64,
        fleet_bytes_per_second_max: u64, write_stall_seconds_max: u32, grace_seconds: u32,
    }
}

section_view! {
    /// `[[class]]`: a name, and the effective `[devices]` settings of its members.
    DeviceClass, settings::DeviceClass::KEYS, { name: String, devices: Devices }
}

view! {
    /// Settings from flags and the environment. Unset values are `None`, empty or false.
    Overrides {
        data: Option<PathBuf>, mqsc: Vec<PathBuf>, mqsc_continue: bool, no_dev_objects: bool,
        listen_mq: Option<SocketAddr>, listen_devices: Option<SocketAddr>,
        listen_admin: Option<SocketAddr>, log_format: Option<LogFormat>, insecure: bool,
    }
}

view! {
    /// The complete configuration.
    #[derive(PartialEq)]
    Config {
        queue_manager: QueueManager, gateway: GatewaySection, park: Park, devices: Devices,
        store: StoreSection, admin: Admin, log: Log, limits: Limits, insecure: bool;
        sources: [SourceSection], exits: [ExitConfig], classes: [DeviceClass], peers: [PeerSection],
    }
}

impl Config {
    /// Loads the given file, or [`DEFAULT_FILE`] if none is given and it exists, and applies `overrides`.
    pub fn load(file: Option<&Path>, overrides: &Overrides) -> Result<Self, Problems> {
        settings::Config::load(file, &overrides.clone().into()).map(Self::from)
    }

    /// Like [`Config::load`], but returns the file that was read, the usable configuration and all problems.
    pub fn examine(file: Option<&Path>, overrides: &Overrides) -> (Option<PathBuf>, Self, Vec<Problem>) {
        let (file, config, problems) = settings::Config::examine(file, &overrides.clone().into());
        (file, config.into(), problems)
    }

    /// Parses text read from `file`. Invalid keys keep their defaults.
    pub fn parse(file: &Path, text: &str) -> (Self, Vec<Problem>) {
        let (config, problems) = settings::Config::parse(file, text);
        (config.into(), problems)
    }

    /// Returns `true` if every device needs a token.
    pub fn requires_tokens(&self) -> bool {
        self.to_settings().requires_tokens()
    }

    /// Returns the transmission queue that the gateway drains.
    pub fn transmission_queue(&self) -> QName {
        self.to_settings().transmission_queue()
    }

    /// Returns the source that receives device puts with no queue manager name, if any.
    pub fn device_puts(&self) -> Option<String> {
        self.to_settings().device_puts()
    }

    /// Returns the gateway's name followed by its aliases.
    pub fn gateway_names(&self) -> Arc<[QMgrName]> {
        self.to_settings().gateway_names()
    }

    /// Returns the effective exit chain.
    pub fn chain(&self) -> Vec<ExitConfig> {
        self.to_settings().chain().into_iter().map(Into::into).collect()
    }

    /// Returns the effective onboarding mode, which is never [`Onboarding::Auto`].
    pub fn onboarding(&self) -> Onboarding {
        self.to_settings().onboarding()
    }

    /// Returns the listeners that other hosts can reach, except a device listener that requires tokens. TLS
    /// settings are not part of this view, so they are not considered.
    pub fn exposed(&self) -> Vec<(&'static str, SocketAddr)> {
        self.to_settings().exposed()
    }

    /// Returns the effective name of a source.
    pub fn source_name(&self, source: &SourceSection) -> String {
        self.to_settings().source_name(&source.clone().into())
    }

    /// Returns the transmission queue that a source drains.
    pub fn transmission_queue_of(&self, source: &SourceSection) -> QName {
        self.to_settings().transmission_queue_of(&source.clone().into())
    }

    fn to_settings(&self) -> settings::Config {
        self.clone().into()
    }
}

impl PeerSection {
    /// Returns the address sent to devices in REDIRECT.
    pub fn redirect(&self) -> &str {
        if self.address_for_devices.is_empty() { &self.address } else { &self.address_for_devices }
    }
}

impl From<&Admin> for AdminBounds {
    fn from(admin: &Admin) -> Self {
        Self::from(&settings::Admin::from(admin.clone()))
    }
}

/// Returns the sections and their keys.
pub fn sections() -> [(&'static str, &'static [&'static str]); 8] {
    [
        (QueueManager::NAME, QueueManager::KEYS),
        (GatewaySection::NAME, GatewaySection::KEYS),
        (Park::NAME, Park::KEYS),
        (Devices::NAME, Devices::KEYS),
        (StoreSection::NAME, StoreSection::KEYS),
        (Admin::NAME, Admin::KEYS),
        (Log::NAME, Log::KEYS),
        (Limits::NAME, Limits::KEYS),
    ]
}
