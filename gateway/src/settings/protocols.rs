//! The `[mqtt]` and `[http]` sections, and the queue addresses that their devices write.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use axum::http::Uri;
use ipnet::IpNet;
use mq_wire::{QMgrName, QName};
use toml::de::DeValue;

use super::section::section;
use super::setting::read_text;
use super::{IdentitySource, Setting};

section! {
    /// The listener for MQTT devices.
    pub struct Mqtt, "mqtt" {
        /// Listen address. If empty, there is no listener.
        listen: Option<SocketAddr> = None;
        /// Whether the listener uses TLS.
        tls: bool = false;
        /// Certificate of this listener. If empty, the certificate in `[tls]` is used.
        cert_file: Option<PathBuf> = None;
        /// Private key of this listener's own certificate.
        key_file: Option<PathBuf> = None;
        /// CAs that sign the certificates of this listener's clients.
        client_ca_file: Option<PathBuf> = None;
        /// Where an MQTT client's device id comes from.
        identity: IdentitySource = IdentitySource::ClientId;
        /// The addresses whose connections start with a PROXY header.
        proxies: Vec<IpNet> = Vec::new();
        /// Whether clients connect through a proxy, whose close is no evidence of a failed delivery.
        behind_proxy: bool = false;
        /// Seconds after which a client that acknowledges none of its messages is disconnected.
        ack_seconds_max: u32 = 60, in 1..=86_400;
    }
}

section! {
    /// The listener for HTTP devices and for MQTT over WebSocket.
    pub struct Http, "http" {
        /// Listen address. If empty, there is no listener.
        listen: Option<SocketAddr> = None;
        /// Whether the listener uses TLS.
        tls: bool = false;
        /// Certificate of this listener. If empty, the certificate in `[tls]` is used.
        cert_file: Option<PathBuf> = None;
        /// Private key of this listener's own certificate.
        key_file: Option<PathBuf> = None;
        /// CAs that sign the certificates of this listener's clients.
        client_ca_file: Option<PathBuf> = None;
        /// Where an MQTT client's device id comes from.
        identity: IdentitySource = IdentitySource::ClientId;
        /// The addresses whose connections start with a PROXY header.
        proxies: Vec<IpNet> = Vec::new();
        /// Whether clients connect through a proxy, whose close is no evidence of a failed delivery.
        behind_proxy: bool = false;
        /// Origins of the web pages that may connect.
        origins: Vec<String> = Vec::new();
        /// Whether the W3C trace headers of a put become message properties.
        trace_context: bool = false;
        /// The URL at which MQTT devices fetch long messages. If empty, their notices have the listener's address.
        public_url: Option<BaseUrl> = None;
    }
}

/// An HTTP or HTTPS URL to which a path can be appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BaseUrl(String);

impl Setting for BaseUrl {
    fn read(value: &DeValue<'_>) -> Result<Self, String> {
        const EXPECTED: &str = "a URL such as \"https://gw.example.com:8443\", without a query";
        let text = read_text(EXPECTED, value)?;
        let is_base = |url: Uri| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url.host().is_some_and(|host| !host.is_empty())
        };
        if text.parse().is_ok_and(is_base) && !text.contains(['?', '#', '@']) {
            Ok(Self(text.trim_end_matches('/').to_owned()))
        } else {
            Err(format!("invalid URL {text:?}: expected {EXPECTED}"))
        }
    }
}

impl fmt::Display for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A queue address as written by a device: `QUEUE` or `QUEUE@QMGR`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueAddress {
    pub(crate) queue: QName,
    pub(crate) q_mgr: QMgrName,
}

/// The error for text that is not a [`QueueAddress`].
#[derive(Debug, thiserror::Error)]
#[error("expected QUEUE or QUEUE@QMGR, each 1 to 48 of the characters A-Z a-z 0-9 . / _ %")]
pub struct InvalidQueueAddress;

impl FromStr for QueueAddress {
    type Err = InvalidQueueAddress;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (queue, q_mgr) = match text.split_once('@') {
            Some((queue, q_mgr)) => (QName::new(queue), QMgrName::new(q_mgr)),
            None => (QName::new(text), Ok(QMgrName::BLANK)),
        };
        let address = queue.ok().zip(q_mgr.ok()).map(|(queue, q_mgr)| Self { queue, q_mgr });
        address.ok_or(InvalidQueueAddress)
    }
}

impl fmt::Display for QueueAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = if self.q_mgr.is_blank() { "" } else { "@" };
        write!(f, "{}{at}{}", self.queue, self.q_mgr)
    }
}
