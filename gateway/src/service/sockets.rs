//! The sockets that the service listens on, and their addresses.

use std::io;
use std::net::SocketAddr;

use anyhow::Context;
use tokio::net::TcpListener;

use crate::net;
use crate::report::Listeners;
use crate::settings::Config;

/// Where the service can be reached.
pub(crate) struct Sockets {
    pub(crate) mq: net::Listener,
    pub(crate) devices: net::Listener,
    pub(crate) mqtt: Option<net::Listener>,
    pub(crate) http: Option<net::Listener>,
    /// A simulation has none.
    pub(crate) admin: Option<TcpListener>,
}

impl Sockets {
    pub(super) fn listen(config: &Config) -> anyhow::Result<Self> {
        let optional = |what, address: Option<SocketAddr>| {
            address.map(|address| net::listen(what, address).map(net::Listener::Tcp)).transpose()
        };
        Ok(Self {
            mq: net::Listener::Tcp(net::listen("mq", config.queue_manager.listen)?),
            devices: net::Listener::Tcp(net::listen("devices", config.devices.listen)?),
            mqtt: optional("mqtt", config.mqtt.listen)?,
            http: optional("http", config.http.listen)?,
            admin: Some(net::listen("admin", config.admin.listen)?),
        })
    }

    /// The listeners that are off by default, as the `ready` line shows them.
    pub(super) fn optional_addresses(&self) -> io::Result<String> {
        let listeners = [("mqtt", &self.mqtt), ("http", &self.http)].into_iter();
        let open = listeners.filter_map(|(name, listener)| Some((name, listener.as_ref()?)));
        open.map(|(name, listener)| Ok(format!(" {name}={}", listener.local_addr()?))).collect()
    }

    pub(super) fn addresses(&self) -> anyhow::Result<Listeners> {
        let text = |address: io::Result<SocketAddr>| -> anyhow::Result<String> {
            Ok(address.context("a listener has no address")?.to_string())
        };
        let admin = self.admin.as_ref().map(TcpListener::local_addr);
        Ok(Listeners {
            mq: text(self.mq.local_addr())?,
            devices: text(self.devices.local_addr())?,
            admin: admin.map_or_else(|| Ok(String::new()), text)?,
        })
    }
}
