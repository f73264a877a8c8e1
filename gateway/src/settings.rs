//! The service's configuration.
//!
//! In increasing order of precedence, values come from the defaults, the file, the environment and the flags.
//! Parsing reports every problem in a file, each with its location.

mod admin;
mod changes;
mod class;
mod description;
mod exits;
mod group;
mod ha;
mod listener;
mod nearest;
mod oidc;
mod peer;
mod problem;
mod protocols;
mod secret_file;
mod section;
mod sections;
mod setting;
mod sharding;
mod source;
mod source_queues;
mod store;
mod tls;
mod topics;
mod values;

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mq_wire::{QMgrName, QName};
use mqe_exits::ExitSection;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

pub use admin::Admin;
pub use class::{Destinations, DeviceClass};
pub(crate) use description::ConfigSection;
pub(crate) use group::{GroupSection, InvalidGroupName, group_address, group_or_class_address};
pub use ha::Ha;
pub use listener::DeviceListener;
pub(crate) use listener::is_listed;
pub use nearest::{nearest, suggestion};
pub(crate) use oidc::is_private_transport;
pub use oidc::{Oidc, OidcRole};
pub use peer::PeerSection;
pub use problem::{Location, Problem, Problems, Source};
pub use protocols::{Http, Mqtt, QueueAddress};
pub use section::Section;
pub(crate) use sections::MESSAGE_BYTES_DEFAULT;
pub use sections::{Devices, GatewaySection, Limits, Log, Park, QueueManager};
pub use setting::Setting;
pub use sharding::Sharding;
pub(crate) use sharding::{HUB_SOURCE, MEMBERS_SOURCE, is_address_list};
pub use source::SourceSection;
pub(crate) use source_queues::SourceQueues;
pub use store::StoreSection;
pub(crate) use tls::TLS_RECORD_BYTES_MAX;
pub use tls::Tls;
pub use topics::{DeliveryRule, Route};
pub(crate) use topics::{TOPIC_BYTES_MAX, TemplatePart, filter_matches, is_topic_filter};
pub use values::{
    Address, Addresses, ByteOrder, CertificateName, DeliveryOrder, DevicePattern, DeviceProtocol,
    IdentitySource, LogFormat, LogLevel, MessageContext, OnLeave, Onboarding, PutsWhenStopped, QueuePattern,
    Replication, SegmentMode, Segments, Separator, TopicStyle, WhenFull,
};

pub(crate) use changes::section_values;
pub(crate) use exits::RoutingGap;
use exits::{default_exit, read_exits};
pub(crate) use secret_file::SecretFile;
use section::read_section;

/// The configuration file to read if none is specified.
pub const DEFAULT_FILE: &str = "mqe-gateway.toml";

/// The annotated configuration template, with every key, its default and a description.
pub const ANNOTATED: &str = include_str!("../mqe-gateway.toml");

/// The maximum file size for which parsing continues after a syntax error.
const ERROR_RECOVERY_BYTES_MAX: usize = 512 << 10;

/// The complete configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// `[queue_manager]`
    pub queue_manager: QueueManager,
    /// `[gateway]`
    pub gateway: GatewaySection,
    /// `[[source]]`
    pub sources: Vec<SourceSection>,
    /// `[[exit]]`, in chain order.
    pub exits: Vec<ExitSection>,
    /// `[park]`
    pub park: Park,
    /// `[devices]`
    pub devices: Devices,
    /// `[mqtt]`
    pub mqtt: Mqtt,
    /// `[http]`
    pub http: Http,
    /// `[[listener]]`
    pub listeners: Vec<DeviceListener>,
    /// `[[class]]`, in matching order.
    pub classes: Vec<DeviceClass>,
    /// `[[group]]`
    pub groups: Vec<GroupSection>,
    /// `[[peer]]`
    pub peers: Vec<PeerSection>,
    /// `[tls]`
    pub tls: Tls,
    /// `[store]`
    pub store: StoreSection,
    /// `[ha]`
    pub ha: Ha,
    /// `[sharding]`
    pub sharding: Sharding,
    /// `[admin]`
    pub admin: Admin,
    /// `[oidc]`
    pub oidc: Oidc,
    /// `[[oidc_role]]`
    pub oidc_roles: Vec<OidcRole>,
    /// `[log]`
    pub log: Log,
    /// `[limits]`
    pub limits: Limits,
    /// Whether other hosts can connect without credentials while no user is defined. Set only by
    /// `--insecure`.
    pub insecure: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            queue_manager: QueueManager::default(),
            gateway: GatewaySection::default(),
            sources: Vec::new(),
            exits: vec![default_exit()],
            park: Park::default(),
            devices: Devices::default(),
            mqtt: Mqtt::default(),
            http: Http::default(),
            listeners: Vec::new(),
            classes: Vec::new(),
            groups: Vec::new(),
            peers: Vec::new(),
            tls: Tls::default(),
            store: StoreSection::default(),
            ha: Ha::default(),
            sharding: Sharding::default(),
            admin: Admin::default(),
            oidc: Oidc::default(),
            oidc_roles: Vec::new(),
            log: Log::default(),
            limits: Limits::default(),
            insecure: false,
        }
    }
}

/// Settings from flags and the environment. Unset values are `None`, empty or false.
#[derive(Debug, Clone, Default)]
pub struct Overrides {
    /// The data directory.
    pub data: Option<PathBuf>,
    /// MQSC scripts to apply after those in the file.
    pub mqsc: Vec<PathBuf>,
    /// Whether startup continues when a script command fails.
    pub mqsc_continue: bool,
    /// Whether to omit the DEV objects.
    pub no_dev_objects: bool,
    /// Listen address for MQ clients.
    pub listen_mq: Option<SocketAddr>,
    /// Listen address for devices.
    pub listen_devices: Option<SocketAddr>,
    /// Listen address for MQTT devices.
    pub listen_mqtt: Option<SocketAddr>,
    /// Listen address for HTTP devices and WebSocket.
    pub listen_http: Option<SocketAddr>,
    /// Listen address for the admin API.
    pub listen_admin: Option<SocketAddr>,
    /// The log format.
    pub log_format: Option<LogFormat>,
    /// Whether other hosts can connect without credentials.
    pub insecure: bool,
}

impl Config {
    /// Loads the given file, or [`DEFAULT_FILE`] if none is given and it exists, and applies `overrides`.
    pub fn load(file: Option<&Path>, overrides: &Overrides) -> Result<Self, Problems> {
        let (_, config, problems) = Self::examine(file, overrides);
        if problems.is_empty() { Ok(config) } else { Err(Problems(problems)) }
    }

    /// Like [`Config::load`], but returns the file that was read, the usable configuration and all problems.
    pub fn examine(file: Option<&Path>, overrides: &Overrides) -> (Option<PathBuf>, Self, Vec<Problem>) {
        let file = file_to_read(file);
        let (mut config, mut problems) = file.as_deref().map(Self::read).unwrap_or_default();
        config.apply(overrides);
        problems.extend(config.conflicts());
        (file, config, problems)
    }

    /// Parses text read from `file` and returns the configuration and its problems. Invalid keys keep their
    /// defaults.
    pub fn parse(file: &Path, text: &str) -> (Self, Vec<Problem>) {
        let mut source = Source::new(file, text);
        // Stop at the first syntax error in a large file, because collecting them all takes a hundred times
        // the file's size in memory.
        if text.len() > ERROR_RECOVERY_BYTES_MAX
            && let Err(error) = DeTable::parse(text)
        {
            source.syntax_error(error.span().unwrap_or_default(), error.message());
            let mut problems = source.finish();
            problems.push(Problem::without_location(format!(
                "{}: only the first error of so large a file is shown",
                file.display()
            )));
            return (Self::default(), problems);
        }
        let (table, errors) = DeTable::parse_recoverable(text);
        for error in errors {
            source.syntax_error(error.span().unwrap_or_default(), error.message());
        }
        let mut config = Self::default();
        let mut tables: Vec<_> = table.get_ref().iter().collect();
        // Read listeners, classes and then groups last, because they inherit their defaults from [devices].
        tables.sort_by_key(|(key, _)| {
            [GroupSection::NAME, DeviceClass::NAME, DeviceListener::NAME].map(|name| key.get_ref() == name)
        });
        for (key, value) in tables {
            config.read_table(key, value, &mut source);
        }
        (config, source.finish())
    }

    /// Returns the transmission queue that the gateway drains.
    pub fn transmission_queue(&self) -> QName {
        self.gateway.transmission_queue.unwrap_or(QName(self.gateway.name.0))
    }

    /// Returns that queue, and the further ones that are drained with it.
    pub(crate) fn source_queues(&self) -> SourceQueues {
        let further = self.gateway.further_transmission_queues.iter().map(|pattern| pattern.0).collect();
        SourceQueues { main: self.transmission_queue(), further }
    }

    /// Returns the source whose outbox receives device puts with no queue manager name, or `None` for the
    /// embedded queue manager.
    pub fn device_puts(&self) -> Option<String> {
        match self.gateway.device_puts.as_str() {
            "" => self.sources.first().map(|source| self.source_name(source)),
            LOCAL_SOURCE => None,
            name => Some(name.to_owned()),
        }
    }

    /// Returns the gateway's name followed by its aliases.
    pub fn gateway_names(&self) -> Arc<[QMgrName]> {
        std::iter::once(self.gateway.name).chain(self.gateway.aliases.iter().copied()).collect()
    }

    /// Returns the effective onboarding mode, which is never [`Onboarding::Auto`].
    pub fn onboarding(&self) -> Onboarding {
        let mut listeners =
            self.device_listeners().filter(|(listener, _)| !self.is_sharding_listener(listener));
        let is_local = listeners.all(|(_, address)| address.ip().is_loopback());
        match self.devices.onboarding {
            Onboarding::Auto if is_local && self.queue_manager.dev_objects => Onboarding::Pattern,
            Onboarding::Auto => Onboarding::Registered,
            chosen => chosen,
        }
    }

    /// Returns the section name and address of each listener that other hosts can reach. Device listeners are
    /// omitted if they require tokens or certificates, and the admin listener if it uses TLS.
    pub fn exposed(&self) -> Vec<(&'static str, SocketAddr)> {
        let exposed = self
            .all_listeners()
            .filter(|(_, address, is_secured)| !is_secured && !address.ip().is_loopback());
        exposed.map(|(section, address, _)| (section, address)).collect()
    }

    /// Returns the section and address of each listener, and whether it is secured as [`Config::exposed`] requires.
    fn all_listeners(&self) -> impl Iterator<Item = (&'static str, SocketAddr, bool)> {
        let devices = self.device_listeners().map(|(listener, address)| {
            if self.is_sharding_listener(&listener) {
                return (Sharding::NAME, address, true);
            }
            (listener.section(), address, self.requires_tokens() || listener.needs_certificate())
        });
        let mq = std::iter::once((QueueManager::NAME, self.queue_manager.listen, false));
        mq.chain(devices).chain([(Admin::NAME, self.admin.listen, self.admin.tls)])
    }

    fn read(file: &Path) -> (Self, Vec<Problem>) {
        match user_input::read(file, user_input::Kind::CONFIGURATION) {
            Ok(text) => Self::parse(file, &text),
            Err(error) => {
                let message = format!("cannot read the configuration {}: {error}", file.display());
                (Self::default(), vec![Problem::without_location(message)])
            }
        }
    }

    fn read_table(
        &mut self,
        key: &Spanned<impl AsRef<str>>,
        value: &Spanned<DeValue<'_>>,
        source: &mut Source<'_>,
    ) {
        match key.get_ref().as_ref() {
            "exit" => self.exits = read_exits(value, source),
            SourceSection::NAME => self.sources = read_sources(value, source),
            DeviceClass::NAME => self.read_classes(value, source),
            GroupSection::NAME => self.read_groups(value, source),
            DeviceListener::NAME => self.read_listeners(value, source),
            PeerSection::NAME => self.read_peers(value, source),
            OidcRole::NAME => self.read_oidc_roles(value, source),
            "auth" => source.problem(
                key.span(),
                "[auth] is not supported: manage users with `mqe-gateway users` and permissions with MQSC",
            ),
            name => self.read_single_table(name, key.span(), value, source),
        }
    }

    /// Reads a section that occurs once. `span` is the location of its name.
    fn read_single_table(
        &mut self,
        name: &str,
        span: Range<usize>,
        value: &Spanned<DeValue<'_>>,
        source: &mut Source<'_>,
    ) {
        let known: Vec<&str> = sections()
            .iter()
            .map(|(name, _)| *name)
            .chain(["exit", SourceSection::NAME, DeviceClass::NAME, GroupSection::NAME, PeerSection::NAME])
            .chain([DeviceListener::NAME, OidcRole::NAME])
            .collect();
        if !known.contains(&name) {
            let hint = suggestion(name, known.iter().copied());
            let hint = if hint.is_empty() { format!("; expected one of {}", known.join(", ")) } else { hint };
            source.problem(span, format!("unknown section `{name}`{hint}"));
            return;
        }
        let DeValue::Table(table) = value.get_ref() else {
            source.problem(value.span(), format!("`{name}` is a section: write [{name}] above its keys"));
            return;
        };
        match name {
            QueueManager::NAME => self.queue_manager = read_section(table, source),
            GatewaySection::NAME => self.gateway = read_section(table, source),
            Park::NAME => self.park = read_section(table, source),
            Devices::NAME => self.devices = read_section(table, source),
            Mqtt::NAME => self.mqtt = read_section(table, source),
            Http::NAME => self.http = read_section(table, source),
            Tls::NAME => self.tls = read_section(table, source),
            StoreSection::NAME => self.store = read_section(table, source),
            Ha::NAME => self.ha = read_section(table, source),
            Sharding::NAME => self.sharding = read_section(table, source),
            Admin::NAME => self.admin = read_section(table, source),
            Oidc::NAME => self.oidc = read_section(table, source),
            Log::NAME => self.log = read_section(table, source),
            Limits::NAME => self.limits = read_section(table, source),
            _ => {}
        }
    }

    fn apply(&mut self, overrides: &Overrides) {
        let Overrides { data, mqsc, mqsc_continue, no_dev_objects, .. } = overrides;
        if let Some(data) = data {
            self.store.directory.clone_from(data);
        }
        self.queue_manager.mqsc.extend_from_slice(mqsc);
        self.queue_manager.mqsc_continue |= mqsc_continue;
        self.queue_manager.dev_objects &= !no_dev_objects;
        self.queue_manager.listen = overrides.listen_mq.unwrap_or(self.queue_manager.listen);
        self.devices.listen = overrides.listen_devices.unwrap_or(self.devices.listen);
        self.mqtt.listen = overrides.listen_mqtt.or(self.mqtt.listen);
        self.http.listen = overrides.listen_http.or(self.http.listen);
        self.admin.listen = overrides.listen_admin.unwrap_or(self.admin.listen);
        self.log.format = overrides.log_format.unwrap_or(self.log.format);
        self.insecure |= overrides.insecure;
    }

    /// Returns the conflicts between settings that are each valid on their own.
    fn conflicts(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let listeners = Vec::from_iter(self.all_listeners());
        for (index, (name, address, _)) in listeners.iter().enumerate() {
            for (other, other_address, _) in &listeners[..index] {
                if address == other_address && address.port() != 0 {
                    let message =
                        format!("[{other}] and [{name}] both listen on {address}; change one of the ports");
                    problems.push(Problem::without_location(message));
                }
            }
        }
        if self.queue_manager.name == self.gateway.name {
            let name = self.gateway.name;
            let message = format!(
                "the queue manager and the gateway are both named {name}: messages for {name} would stay \
                 in the queue manager"
            );
            problems.push(Problem::without_location(message));
        }
        self.check_source_conflicts(&mut problems);
        self.check_device_conflicts(&mut problems);
        self.check_peer_conflicts(&mut problems);
        self.check_tls_conflicts(&mut problems);
        self.check_ha_conflicts(&mut problems);
        self.check_sharding_conflicts(&mut problems);
        self.check_oidc_conflicts(&mut problems);
        self.check_exit_conflicts(&mut problems);
        problems
    }

    fn check_source_conflicts(&self, problems: &mut Vec<Problem>) {
        let mut problem = |message: String| problems.push(Problem::without_location(message));
        for (index, source) in self.sources.iter().enumerate() {
            let name = self.source_name(source);
            let earlier = &self.sources[..index];
            if name == LOCAL_SOURCE || earlier.iter().any(|other| self.source_name(other) == name) {
                problem(format!("two sources are named {name:?}; rename one"));
            }
            if source.connect.0.is_empty() && source.ccdt_file.is_none() {
                problem(format!("source {name:?} has no address; set connect = \"CHANNEL/TCP/host(1414)\""));
            }
            let queue = |source: &SourceSection| {
                (
                    source.queue_manager,
                    source.connect.clone(),
                    source.ccdt_file.clone(),
                    self.transmission_queue_of(source),
                )
            };
            if earlier.iter().any(|other| queue(other) == queue(source)) {
                let queue = self.transmission_queue_of(source);
                problem(format!("two sources drain {queue} on the same queue manager; remove one"));
            }
        }
        let target = self.gateway.device_puts.as_str();
        let known = |target: &str| self.sources.iter().any(|source| self.source_name(source) == target);
        if !target.is_empty() && target != LOCAL_SOURCE && !known(target) {
            problem(format!("[gateway] device_puts: unknown source {target:?}"));
        }
    }

    /// Returns the effective name of a source.
    pub fn source_name(&self, source: &SourceSection) -> String {
        if source.name.is_empty() {
            self.transmission_queue_of(source).to_string()
        } else {
            source.name.clone()
        }
    }

    /// Returns the transmission queue that a source drains.
    pub fn transmission_queue_of(&self, source: &SourceSection) -> QName {
        source.transmission_queue.unwrap_or(QName(self.gateway.name.0))
    }
}

/// The name of the source that drains the embedded queue manager's transmission queue.
pub const LOCAL_SOURCE: &str = "local";

/// Returns the sections and their keys.
pub fn sections() -> &'static [(&'static str, &'static [&'static str])] {
    &[
        (QueueManager::NAME, QueueManager::KEYS),
        (GatewaySection::NAME, GatewaySection::KEYS),
        (Park::NAME, Park::KEYS),
        (Devices::NAME, Devices::KEYS),
        (Mqtt::NAME, Mqtt::KEYS),
        (Http::NAME, Http::KEYS),
        (Tls::NAME, Tls::KEYS),
        (StoreSection::NAME, StoreSection::KEYS),
        (Ha::NAME, Ha::KEYS),
        (Sharding::NAME, Sharding::KEYS),
        (Admin::NAME, Admin::KEYS),
        (Oidc::NAME, Oidc::KEYS),
        (Log::NAME, Log::KEYS),
        (Limits::NAME, Limits::KEYS),
    ]
}

/// Returns the specified configuration file, or else the default one if it exists.
pub(crate) fn file_to_read(specified: Option<&Path>) -> Option<PathBuf> {
    specified.or_else(|| Some(Path::new(DEFAULT_FILE)).filter(|file| file.exists())).map(Path::to_owned)
}

/// Reads the `[[source]]` tables.
fn read_sources(value: &Spanned<DeValue<'_>>, source: &mut Source<'_>) -> Vec<SourceSection> {
    let DeValue::Array(tables) = value.get_ref() else {
        source
            .problem(value.span(), "`source` must be an array of tables; start each source with [[source]]");
        return Vec::new();
    };
    let mut sources = Vec::new();
    for table in tables {
        match table.get_ref() {
            DeValue::Table(keys) => sources.push(read_section(keys, source)),
            _ => source.problem(table.span(), "a source must be a table; start it with [[source]]"),
        }
    }
    sources
}
