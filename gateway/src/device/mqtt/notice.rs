//! The notices that take the place of long messages (large-messages.md#mqtt).

use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

use bytes::Bytes;
use mqe::frame::download::PayloadSummary;
use mqe::{DeviceId, Uid};
use serde_json::json;

use crate::device::http::body_path;
use crate::settings::Config;

/// The first bytes of every notice.
pub(super) const PREFIX: &str = "{\"mqe_download\":";

/// The address at which devices fetch the payloads.
#[derive(Debug)]
pub(crate) struct NoticeAddress {
    public_url: Option<String>,
    /// An HTTP listener's address, and whether it uses TLS.
    listener: OnceLock<(SocketAddr, bool)>,
}

impl NoticeAddress {
    pub(crate) fn from_config(config: &Config) -> Self {
        Self {
            public_url: config.http.public_url.as_ref().map(ToString::to_string),
            listener: OnceLock::new(),
        }
    }

    /// Adds an HTTP listener. Notices name the first.
    pub(in crate::device) fn add_listener(&self, address: SocketAddr, uses_tls: bool) {
        self.listener.get_or_init(|| (address, uses_tls));
    }

    /// Returns the start of the URLs for a device that has reached this host at `local`, unless there is no listener.
    pub(super) fn base_url(&self, local: Option<IpAddr>) -> Option<String> {
        let (mut address, uses_tls) = *self.listener.get()?;
        if let Some(local) = local.filter(|_| address.ip().is_unspecified()) {
            address.set_ip(local);
        }
        let scheme = if uses_tls { "https" } else { "http" };
        Some(self.public_url.clone().unwrap_or_else(|| format!("{scheme}://{address}")))
    }
}

pub(super) fn encode(base_url: &str, device: DeviceId, uid: Uid, payload: PayloadSummary) -> Bytes {
    let fields = json!({
        "url": format!("{base_url}{}", body_path(device, uid)),
        "uid": uid.to_string(),
        "length": payload.length,
        "sha256": hex::encode(payload.sha256),
    });
    format!("{PREFIX}{fields}}}").into()
}
