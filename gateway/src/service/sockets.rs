//! The sockets that the service listens on, and their addresses.

use std::io;
use std::net::SocketAddr;

use anyhow::Context;
use tokio::net::TcpListener;

use crate::net;
use crate::schema::Listeners;
use crate::settings::{Config, DeviceListener};

/// The service's listening sockets.
pub(crate) struct Sockets {
    pub(crate) mq: net::Listener,
    /// In the order of [`Config::device_listeners`].
    pub(crate) devices: Vec<(DeviceListener, net::Listener)>,
    /// `None` in a simulation.
    pub(crate) admin: Option<TcpListener>,
}

/// Listening sockets that stay open across role changes, so that a node keeps its ports and refuses no
/// connection during a change.
pub(super) struct PersistentSockets {
    mq: std::net::TcpListener,
    devices: Vec<std::net::TcpListener>,
    admin: std::net::TcpListener,
}

impl PersistentSockets {
    pub(super) fn bind(config: &Config) -> anyhow::Result<Self> {
        let bind = |name: &str, address| anyhow::Ok(net::listen(name, address)?.into_std()?);
        Ok(Self {
            mq: bind("mq", config.queue_manager.listen)?,
            devices: config
                .device_listeners()
                .map(|(listener, address)| bind(&listener.title(), address))
                .collect::<Result<_, _>>()?,
            admin: bind("admin", config.admin.listen)?,
        })
    }

    /// Duplicates the sockets for use in the current runtime. `config` must have the listeners that were bound.
    pub(super) fn duplicate(&self, config: &Config) -> anyhow::Result<Sockets> {
        let handle = |socket: &std::net::TcpListener| TcpListener::from_std(socket.try_clone()?);
        let listener = |socket| handle(socket).map(net::Listener::Tcp);
        let devices = config.device_listeners().zip(&self.devices);
        Ok(Sockets {
            mq: listener(&self.mq)?,
            devices: devices
                .map(|((settings, _), socket)| Ok((settings, listener(socket)?)))
                .collect::<io::Result<_>>()?,
            admin: Some(handle(&self.admin)?),
        })
    }
}

impl Sockets {
    pub(super) fn listen(config: &Config) -> anyhow::Result<Self> {
        PersistentSockets::bind(config)?.duplicate(config)
    }

    /// Formats the addresses of the optional device listeners for the `ready` line.
    pub(super) fn optional_addresses(&self) -> io::Result<String> {
        let optional = self.devices.iter().skip(1);
        optional
            .map(|(settings, socket)| Ok(format!(" {}={}", settings.name, socket.local_addr()?)))
            .collect()
    }

    pub(super) fn addresses(&self) -> anyhow::Result<Listeners> {
        let text = |address: io::Result<SocketAddr>| -> anyhow::Result<String> {
            Ok(address.context("a listener has no address")?.to_string())
        };
        let admin = self.admin.as_ref().map(TcpListener::local_addr);
        Ok(Listeners {
            mq: text(self.mq.local_addr())?,
            devices: text(self.devices[0].1.local_addr())?,
            admin: admin.map_or_else(|| Ok(String::new()), text)?,
        })
    }
}
