//! The `[[peer]]` tables, which list the gateways that devices can be moved to and from.

use std::collections::BTreeMap;
use std::path::PathBuf;

use mq_wire::QMgrName;
use toml::Spanned;
use toml::de::DeValue;

use super::section::{read_section, section};
use super::{Config, Problem, Source};

section! {
    /// Another gateway that devices can move to or from (`devices move`).
    pub struct PeerSection, "peer" {
        /// The peer's name, as set in its `[gateway]` section.
        name: QMgrName = QMgrName::BLANK;
        /// The host:port of the peer's device listener, or those of its active and standby nodes, separated
        /// by commas.
        address: String = String::new();
        /// The host:port that devices are redirected to, or a list of them for devices that support it. If
        /// empty, `address` is used, which then must not be a list.
        address_for_devices: String = String::new();
        /// File containing the secret shared by both gateways, read on every connection.
        secret_file: PathBuf = PathBuf::new();
        /// Whether to connect over TLS, with the certificates of `[tls]`.
        tls: bool = false;
    }
}

impl PeerSection {
    /// Returns each host:port of `address`.
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.address.split(',').map(str::trim)
    }

    /// Returns the address sent to devices in REDIRECT.
    pub fn redirect(&self) -> &str {
        if self.address_for_devices.is_empty() { &self.address } else { &self.address_for_devices }
    }
}

impl Config {
    /// Returns the address to which the devices of each peer are redirected.
    pub(crate) fn peer_redirects(&self) -> BTreeMap<QMgrName, String> {
        self.peers.iter().map(|peer| (peer.name, peer.redirect().to_owned())).collect()
    }

    pub(super) fn read_peers(&mut self, value: &Spanned<DeValue<'_>>, source: &mut Source<'_>) {
        const FORM: &str = "`peer` must be an array of tables; start each peer with [[peer]]";
        let DeValue::Array(tables) = value.get_ref() else { return source.problem(value.span(), FORM) };
        for table in tables {
            let DeValue::Table(keys) = table.get_ref() else { return source.problem(table.span(), FORM) };
            let peer: PeerSection = read_section(keys, source);
            let invalid_address =
                peer.addresses().chain(peer.redirect().split(',')).find(|text| !is_address(text));
            if peer.name.is_blank() || peer.address.is_empty() || peer.secret_file.as_os_str().is_empty() {
                source.problem(table.span(), "a [[peer]] needs a name, an address and a secret_file");
            } else if peer.address.contains(',') && peer.address_for_devices.is_empty() {
                let message =
                    "`address` is a list, which not every device can follow; set address_for_devices";
                source.problem(table.span(), format!("[[peer]] {}: {message}", peer.name));
            } else if peer.redirect().len() > u8::MAX.into() {
                let message = "the address for devices is longer than 255 bytes";
                source.problem(table.span(), format!("[[peer]] {}: {message}", peer.name));
            } else if let Some(invalid) = invalid_address {
                source.problem(
                    table.span(),
                    format!(
                        "[[peer]] {}: {invalid:?} is not host:port, as in \"gate2.example.com:7414\"",
                        peer.name
                    ),
                );
            } else if self.peers.iter().any(|other| other.name == peer.name) {
                source.problem(table.span(), format!("two peers are named {}; remove one", peer.name));
            } else {
                self.peers.push(peer);
            }
        }
    }

    pub(super) fn check_peer_conflicts(&self, problems: &mut Vec<Problem>) {
        let name = self.gateway.name;
        if self.peers.iter().any(|peer| peer.name == name) {
            let message = format!(
                "[[peer]] {name} has the same name as this gateway; each gateway needs a unique name"
            );
            problems.push(Problem::without_location(message));
        }
    }
}

pub(super) fn is_address(text: &str) -> bool {
    let has_port =
        text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    has_port && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/')
}
