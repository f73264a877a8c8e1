//! The `[[listener]]` tables, which add device listeners to those of `[devices]`, `[mqtt]` and `[http]`.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;
use toml::Spanned;
use toml::de::DeValue;

use super::section::{read_with_defaults, section};
use super::setting::read_text;
use super::tls::{TLS_RECORD_BYTES_MAX, TLS_RECORD_BYTES_MIN};
use super::{
    CertificateName, Config, DeviceProtocol, Devices, Http, IdentitySource, Mqtt, Section, Setting, Source,
};

/// The sections that have a device listener of their own.
const SECTIONS: [&str; 3] = [Devices::NAME, Mqtt::NAME, Http::NAME];
/// The other names that `status`, the `ready` line and the TLS settings use.
const RESERVED_NAMES: [&str; 6] = ["mq", "queue_manager", "admin", "admin-socket", "monitoring", "data"];

section! {
    /// A listener for devices.
    pub struct DeviceListener, "listener" {
        /// The name in `status` and the log.
        name: String = String::new();
        /// The protocol that devices use.
        protocol: DeviceProtocol = DeviceProtocol::Mqtt;
        /// Listen address.
        listen: Option<SocketAddr> = None;
        /// Whether the listener uses TLS.
        tls: bool = false;
        /// Certificate of this listener. If empty, the certificate in `[tls]` is used.
        cert_file: Option<PathBuf> = None;
        /// Private key of this listener's own certificate.
        key_file: Option<PathBuf> = None;
        /// CAs that sign the certificates of this listener's clients.
        client_ca_file: Option<PathBuf> = None;
        /// Whether clients need a certificate. The default is that of `[devices]`.
        require_certificate: bool = false;
        /// The certificate field with the device's id. The default is that of `[devices]`.
        certificate_name: CertificateName = CertificateName::CommonName;
        /// Maximum data in a TLS record that is sent, in bytes. The default is that of `[devices]`.
        tls_record_bytes_max: u32 = TLS_RECORD_BYTES_MAX, in TLS_RECORD_BYTES_MIN..=TLS_RECORD_BYTES_MAX;
        /// Where an MQTT client's device id comes from.
        identity: IdentitySource = IdentitySource::ClientId;
        /// The addresses whose connections start with a PROXY header.
        proxies: Vec<IpNet> = Vec::new();
        /// Whether clients connect through a proxy, whose close is no evidence of a failed delivery.
        behind_proxy: bool = false;
    }
}

impl DeviceListener {
    /// Returns the name of the section that configures this listener.
    pub(crate) fn section(&self) -> &'static str {
        SECTIONS.into_iter().find(|section| *section == self.name).unwrap_or(Self::NAME)
    }

    /// Returns the section, and the name too if the section has several listeners.
    pub(crate) fn title(&self) -> String {
        if self.section() == Self::NAME { format!("listener {}", self.name) } else { self.name.clone() }
    }

    pub(crate) fn needs_certificate(&self) -> bool {
        self.require_certificate || self.identity == IdentitySource::Certificate
    }

    pub(crate) fn is_proxy(&self, peer: SocketAddr) -> bool {
        is_listed(&self.proxies, peer)
    }
}

/// Returns whether a peer is in one of these networks.
pub(crate) fn is_listed(networks: &[IpNet], peer: SocketAddr) -> bool {
    networks.iter().any(|network| network.contains(&peer.ip().to_canonical()))
}

impl Setting for IpNet {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        const EXPECTED: &str = "an address or a network, such as \"10.0.0.5\" or \"10.0.1.0/24\"";
        let text = read_text(EXPECTED, value)?;
        let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(|one| one.to_canonical().into()));
        network.map_err(|_| format!("invalid proxy {text:?}: expected {EXPECTED}"))
    }
}

impl Config {
    /// Returns the device listeners with their addresses, starting with that of `[devices]`.
    pub(crate) fn device_listeners(&self) -> impl Iterator<Item = (DeviceListener, SocketAddr)> + use<> {
        self.device_listener_sections()
            .filter_map(|listener| listener.listen.map(|address| (listener, address)))
    }

    /// Returns `true` if `section` configures a device listener.
    pub(crate) fn is_device_listener(section: &str) -> bool {
        SECTIONS.contains(&section) || section == DeviceListener::NAME
    }

    /// Like [`Config::device_listeners`], but includes `[mqtt]` and `[http]` even if they have no address.
    pub(super) fn device_listener_sections(&self) -> impl Iterator<Item = DeviceListener> + use<> {
        macro_rules! listener_of {
            ($section:ident, $protocol:ident $(, $key:ident)*) => {
                DeviceListener {
                    name: stringify!($section).to_owned(),
                    protocol: DeviceProtocol::$protocol,
                    listen: self.$section.listen.into(),
                    tls: self.$section.tls,
                    cert_file: self.$section.cert_file.clone(),
                    key_file: self.$section.key_file.clone(),
                    client_ca_file: self.$section.client_ca_file.clone(),
                    $($key: self.$section.$key.clone(),)*
                    ..self.listener_defaults()
                }
            };
        }
        let own = [
            listener_of!(devices, Native, behind_proxy),
            listener_of!(mqtt, Mqtt, identity, proxies, behind_proxy),
            listener_of!(http, Http, identity, proxies, behind_proxy),
        ];
        let shared = self.sharding.proxies.clone();
        let with_proxies =
            move |it: DeviceListener| DeviceListener { proxies: [&it.proxies[..], &shared].concat(), ..it };
        own.into_iter().chain(self.listeners.clone()).map(with_proxies).chain(self.sharding.listener())
    }

    /// Reads the `[[listener]]` tables. `[devices]` must already have been read.
    pub(super) fn read_listeners(&mut self, value: &Spanned<DeValue<'_>>, source: &mut Source<'_>) {
        const FORM: &str = "`listener` must be an array of tables; start each listener with [[listener]]";
        let DeValue::Array(tables) = value.get_ref() else { return source.problem(value.span(), FORM) };
        for table in tables {
            let DeValue::Table(keys) = table.get_ref() else { return source.problem(table.span(), FORM) };
            let listener = read_with_defaults(self.listener_defaults(), keys, source);
            match self.listener_problem(&listener) {
                Some(problem) => source.problem(table.span(), problem),
                None => self.listeners.push(listener),
            }
        }
    }

    fn listener_defaults(&self) -> DeviceListener {
        let Devices { require_certificate, certificate_name, tls_record_bytes_max, .. } = self.devices;
        DeviceListener {
            require_certificate,
            certificate_name,
            tls_record_bytes_max,
            ..DeviceListener::default()
        }
    }

    fn listener_problem(&self, listener: &DeviceListener) -> Option<String> {
        let DeviceListener { name, protocol, listen, identity, .. } = listener;
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        Some(if !(1..=32).contains(&name.len()) || !name.bytes().all(is_name_byte) {
            "a listener needs a name of up to 32 of A-Z a-z 0-9 - _, such as name = \"mqtt-tls\"".to_owned()
        } else if RESERVED_NAMES.contains(&name.as_str())
            || self.device_listener_sections().any(|other| other.name == *name)
        {
            format!("the listener name {name:?} is in use; choose another")
        } else if listen.is_none() {
            format!("listener {name:?} needs an address, such as listen = \"0.0.0.0:8883\"")
        } else if *protocol == DeviceProtocol::Native && *identity != IdentitySource::ClientId {
            format!("listener {name:?}: identity applies only to MQTT clients")
        } else {
            return None;
        })
    }
}
