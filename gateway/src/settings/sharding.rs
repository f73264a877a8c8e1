//! The `[sharding]` section.

use std::net::SocketAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use mq_wire::QMgrName;

use super::peer::is_address;
use super::section::section;
use super::{Config, DeviceListener, DeviceProtocol, Problem, Section};

/// The name of the source that takes a member's messages from the hub.
pub(crate) const HUB_SOURCE: &str = "hub";
/// The name under which the hub reports the messages that it takes from its members.
pub(crate) const MEMBERS_SOURCE: &str = "members";

section! {
    /// One gateway on several machines: a hub, and members that share the devices.
    pub struct Sharding, "sharding" {
        /// Listen address for the hub and the other members. If empty, the gateway is not sharded.
        listen: Option<SocketAddr> = None;
        /// File containing the secret that the hub and all members share, read on every connection.
        secret_file: Option<PathBuf> = None;
        /// This member's name. If empty, this is the hub.
        member: Option<QMgrName> = None;
        /// The host:port of the hub's listener, or those of its nodes, separated by commas.
        hub: String = String::new();
        /// Whether the listener and the links to the others use TLS, with the certificates of `[tls]`.
        tls: bool = false;
        /// The addresses of the proxies, which start each device's connection with a PROXY header, and may terminate its TLS.
        proxies: Vec<IpNet> = Vec::new();
        /// The host:port to which other members redirect this one's native devices. Leave it empty behind a proxy.
        address_for_devices: String = String::new();
        /// Maximum number of messages in each queue between the hub and a member.
        queue_messages_max: u32 = 1_000_000, in 1..=100_000_000;
        /// Maximum total size of the messages in each such queue, in bytes.
        queue_bytes_max: u64 = 4 << 30, in 4096..=1 << 50;
        /// Whether a device's put is acknowledged only once the hub has accepted it.
        put_wait: bool = false;
    }
}

impl Sharding {
    pub(crate) fn is_on(&self) -> bool {
        self.listen.is_some()
    }

    /// Returns the listener, which has the TLS settings and the standby's refusals of a native one.
    pub(super) fn listener(&self) -> Option<DeviceListener> {
        self.is_on().then(|| DeviceListener {
            name: Self::NAME.to_owned(),
            protocol: DeviceProtocol::Native,
            listen: self.listen,
            tls: self.tls,
            ..DeviceListener::default()
        })
    }
}

/// Returns whether the text is a list of host:port, separated by commas.
pub(crate) fn is_address_list(text: &str) -> bool {
    text.split(',').map(str::trim).all(is_address)
}

impl Config {
    /// Returns whether this is a member of a sharded gateway, and not its hub.
    pub(crate) fn is_member(&self) -> bool {
        self.sharding.member.is_some()
    }

    /// Returns whether a listener is that of `[sharding]`, which no device uses.
    pub(crate) fn is_sharding_listener(&self, listener: &DeviceListener) -> bool {
        self.sharding.is_on() && listener.name == Sharding::NAME
    }

    pub(super) fn check_sharding_conflicts(&self, problems: &mut Vec<Problem>) {
        let sharding = &self.sharding;
        let mut check = |is_invalid: bool, message: &str| {
            problems.extend(is_invalid.then(|| Problem::without_location(format!("[sharding]: {message}"))));
        };
        if !sharding.is_on() {
            return check(*sharding != Sharding::default(), "its other keys have no effect without listen");
        }
        let Sharding { secret_file, member, hub, address_for_devices, .. } = sharding;
        check(secret_file.is_none(), "it needs a secret_file; generate one with `openssl rand -hex 32`");
        check(
            (self.is_member() || !hub.is_empty()) && !is_address_list(hub),
            "hub must be the hub's host:port, as in \"hub.example.com:7415\"",
        );
        check(
            *member == Some(self.gateway.name),
            "member must differ from the gateway's name, which the hub has",
        );
        check(
            !address_for_devices.is_empty()
                && (!is_address_list(address_for_devices) || address_for_devices.len() > u8::MAX.into()),
            "address_for_devices must be host:port, in at most 255 bytes",
        );
        check(!self.peers.is_empty(), "a sharded gateway cannot have a [[peer]]");
        check(self.is_member() && !self.sources.is_empty(), "only the hub can have a [[source]]");
        check(
            self.sources.iter().any(|source| source.put_wait),
            "a [[source]] cannot have put_wait; put_wait in this section waits for the hub",
        );
        let is_reserved =
            |name: String| [HUB_SOURCE, MEMBERS_SOURCE].contains(&&*name) || name.starts_with('(');
        check(
            self.sources.iter().map(|source| self.source_name(source)).any(is_reserved),
            "the name of a [[source]] cannot be hub or members, or start with (",
        );
        check(
            self.listeners.iter().any(|listener| listener.name == Sharding::NAME),
            "a [[listener]] cannot be named sharding",
        );
    }
}
