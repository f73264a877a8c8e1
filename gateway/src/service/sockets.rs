//! The sockets that the service listens on, and their addresses.

use std::io;
use std::net::SocketAddr;

use anyhow::Context;
use tokio::net::TcpListener;

use crate::net;
use crate::schema::Listeners;
use crate::settings::Config;

/// The service's listening sockets.
pub(crate) struct Sockets {
    pub(crate) mq: net::Listener,
    pub(crate) devices: net::Listener,
    pub(crate) mqtt: Option<net::Listener>,
    pub(crate) http: Option<net::Listener>,
    /// `None` in a simulation.
    pub(crate) admin: Option<TcpListener>,
}

/// Listening sockets that stay open across role changes, so that a node keeps its ports and refuses no
/// connection during a change.
pub(super) struct PersistentSockets {
    mq: std::net::TcpListener,
    devices: std::net::TcpListener,
    mqtt: Option<std::net::TcpListener>,
    http: Option<std::net::TcpListener>,
    admin: std::net::TcpListener,
}

impl PersistentSockets {
    pub(super) fn bind(config: &Config) -> anyhow::Result<Self> {
        let bind = |name, address| anyhow::Ok(net::listen(name, address)?.into_std()?);
        Ok(Self {
            mq: bind("mq", config.queue_manager.listen)?,
            devices: bind("devices", config.devices.listen)?,
            mqtt: config.mqtt.listen.map(|address| bind("mqtt", address)).transpose()?,
            http: config.http.listen.map(|address| bind("http", address)).transpose()?,
            admin: bind("admin", config.admin.listen)?,
        })
    }

    /// Duplicates the sockets for use in the current runtime.
    pub(super) fn duplicate(&self) -> anyhow::Result<Sockets> {
        let handle = |socket: &std::net::TcpListener| TcpListener::from_std(socket.try_clone()?);
        let listener = |socket| handle(socket).map(net::Listener::Tcp);
        Ok(Sockets {
            mq: listener(&self.mq)?,
            devices: listener(&self.devices)?,
            mqtt: self.mqtt.as_ref().map(listener).transpose()?,
            http: self.http.as_ref().map(listener).transpose()?,
            admin: Some(handle(&self.admin)?),
        })
    }
}

impl Sockets {
    pub(super) fn listen(config: &Config) -> anyhow::Result<Self> {
        PersistentSockets::bind(config)?.duplicate()
    }

    /// Formats the addresses of the optional listeners (MQTT and HTTP) for the `ready` line.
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
