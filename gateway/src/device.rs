//! The device listeners: the native protocol (`connection`), MQTT and HTTP. Each connection has a task that
//! moves bytes between its socket and its protocol implementation. All protocols reach the core through
//! `core_connection` and `puts`.

mod bucket;
mod connection;
mod core_connection;
mod download;
pub(crate) mod early_resends;
mod handshake;
mod http;
mod metadata;
pub(crate) mod mover;
mod mqtt;
mod pacing;
mod parts;
mod peer_link;
mod pending_logins;
mod policy;
mod puts;
mod text;
mod traffic;

use std::sync::Arc;
use std::time::Duration;

use mqe::area::{Area, AreaSettings, FleetRules, RecoverError};
use mqe::frame::{FRAME_BYTES_MAX, Limits};
use mqe::{Now, StoreIdentity};
use mqe_exits::Chain;
use store::{Batch, Recovered};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;

pub(crate) use download::{Layouts, Turns as DownloadTurns};
pub(crate) use mqtt::refuse_unavailable as refuse_mqtt;
pub(crate) use mqtt::{NoticeAddress, describe_mqtt};
pub(crate) use parts::MultipartPuts;
pub(crate) use peer_link::peer_secret;
pub(crate) use peer_link::{IDLE_TIMEOUT, Link, Peer, Peers, peers};
pub(crate) use policy::{fleet_rules, token_digest};
#[cfg(test)]
pub(crate) use puts::put_fingerprint;
pub(crate) use puts::{AddressingRules, unwrap_from_exits, wrap_message};
pub(crate) use traffic::TrafficLimiter;

use crate::clock::ClockReading;
use crate::core::{BodyBudget, ConnectionCount, CoreHandle, Identity};
use crate::net::{self, AcceptedConnection, Certificates, IncomingBudget, Listener};
use crate::settings::{Config, DeviceListener, DeviceProtocol};
use crate::supervisor::Supervisor;

/// The size of [`DeviceServer::read_ahead`].
pub(crate) const READ_AHEAD_BYTES_MAX: u64 = 32 << 20;
/// The number of deliveries through a proxy from which a message evidently blocks its device.
const BLOCKING_DELIVERIES: u8 = 7;

/// State shared by all connections of the device listeners.
#[derive(Debug)]
pub(crate) struct DeviceServer {
    /// The handle for sending commands to the core.
    pub(crate) core: CoreHandle,
    /// The limits passed to each protocol state machine.
    pub(crate) limits: Limits,
    /// The connection and rate limits that all devices share.
    pub(crate) traffic: TrafficLimiter,
    pub(crate) incoming: IncomingBudget,
    pub(crate) parts: MultipartPuts,
    /// The gateways or members to which devices can move.
    pub(crate) peers: Arc<Peers>,
    pub(crate) certificates: Arc<Certificates>,
    /// The proxies in front of all listeners, which may terminate TLS.
    pub(crate) sharding_proxies: Vec<ipnet::IpNet>,
    /// The time allowed for a new connection to send HELLO.
    pub(crate) handshake_timeout: Duration,
    pub(crate) bodies: BodyBudget,
    /// The budget for messages that MQTT connections have checked and not yet sent. No task waits for it.
    pub(crate) read_ahead: BodyBudget,
    /// The cached digests and block checksums of downloaded payloads.
    pub(crate) layouts: Arc<Layouts>,
    pub(crate) download_turns: DownloadTurns,
    /// Where MQTT devices fetch long messages.
    pub(crate) notice_address: NoticeAddress,
    /// The exit chain that puts run through.
    pub(crate) chain: Arc<Chain>,
    pub(crate) names: AddressingRules,
    /// The time after which an MQTT client that acknowledges nothing is disconnected.
    pub(crate) ack_timeout: Duration,
    /// The web origins that may use the HTTP listener.
    pub(crate) origins: Vec<String>,
    /// Whether the W3C trace headers of an HTTP put become properties.
    pub(crate) keeps_trace_context: bool,
    /// Whether a response that a proxy has read is evidence of a delivery.
    pub(crate) counts_proxied_deliveries: bool,
    /// Notified when an MQTT will message may be due.
    pub(crate) wills: Notify,
    /// Cancelled when shutdown begins, so that connections notify their devices.
    pub(crate) quiesce: CancellationToken,
    /// Cancelled to close all connections.
    pub(crate) stop: CancellationToken,
    /// The connection count that status reports.
    pub(crate) count: Arc<ConnectionCount>,
    /// The time after which a device that reads nothing is disconnected.
    pub(crate) write_stall: Duration,
}

impl DeviceServer {
    /// Returns whether a connection is a proxy's, so that it is no evidence of what the device has read.
    fn distrusts_connection(&self, is_proxied: bool) -> bool {
        is_proxied && !self.counts_proxied_deliveries
    }
}

/// Starts the device listeners and the tasks that move devices to peer gateways.
pub(crate) fn start(
    server: &Arc<DeviceServer>,
    mut listeners: Vec<(DeviceListener, Listener)>,
    tasks: &Supervisor,
) -> std::io::Result<()> {
    tasks.spawn_cancellable("links to peers", mover::run(Arc::clone(server), tasks.clone()));
    let sweeper_server = Arc::clone(server);
    tasks.spawn_job("sweeper of interrupted puts", async move {
        sweeper_server.quiesce.run_until_cancelled(sweeper_server.parts.sweep()).await;
    });
    if listeners.iter().any(|(settings, _)| settings.protocol != DeviceProtocol::Native) {
        tasks.spawn("sender of wills", mqtt::put_wills(Arc::clone(server)));
    }
    // The HTTP listeners share one router, so that a device has one session across them.
    let router = http::router(Arc::clone(server), tasks.tracker.clone());
    // An MQTT connection must find the address for its notices.
    listeners.sort_by_key(|(settings, _)| (settings.protocol != DeviceProtocol::Http, !settings.tls));
    for (settings, listener) in listeners {
        let address = listener.local_addr()?;
        match settings.protocol {
            DeviceProtocol::Native => listen(settings, listener, server, tasks, connection::serve),
            DeviceProtocol::Mqtt => {
                tracing::info!(%address, "serving MQTT devices");
                listen(settings, listener, server, tasks, mqtt::serve);
            }
            DeviceProtocol::Http => {
                tracing::info!(%address, "serving HTTP devices and MQTT over WebSocket");
                server.notice_address.add_listener(address, settings.tls);
                let router = router.clone();
                let serve =
                    move |server, settings, accepted| http::serve(server, router.clone(), settings, accepted);
                listen(settings, listener, server, tasks, serve);
            }
        }
    }
    Ok(())
}

fn listen<F: Future<Output = ()> + Send + 'static>(
    settings: DeviceListener,
    listener: Listener,
    server: &Arc<DeviceServer>,
    tasks: &Supervisor,
    serve: impl Fn(Arc<DeviceServer>, Arc<DeviceListener>, AcceptedConnection) -> F + Clone + Send + 'static,
) {
    // No limit here, because a connection counts against the device limit only once it logs in.
    let sockets = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
    let (name, settings) = (format!("{} listener", settings.name), Arc::new(settings));
    let (server, stop) = (Arc::clone(server), server.quiesce.clone());
    let serve = move |mut accepted: AcceptedConnection| {
        let (server, settings, serve) = (Arc::clone(&server), Arc::clone(&settings), serve.clone());
        async move {
            if !settings.is_proxy(accepted.peer)
                || handshake::resolve_proxy(&server, &settings, &mut accepted).await
            {
                serve(server, settings, accepted).await;
            }
        }
    };
    tasks.spawn(
        name,
        net::accept(listener, net::SocketKind::Device, sockets, tasks.tracker.clone(), stop, serve),
    );
}

/// Builds the device store from the configuration and the recovered state.
pub(crate) fn build_device_store(
    config: &Config,
    rules: FleetRules,
    identity: &Identity,
    recovered: &Recovered,
    now: ClockReading,
    batch: &mut Batch,
) -> Result<Area, RecoverError> {
    let settings = AreaSettings {
        limits: limits(config),
        peers: config.peer_redirects(),
        history_events_max: config.admin.trace_events_max as usize,
        index_bytes_max: config.store.index_bytes_max,
        ..AreaSettings::new(config.gateway.name, StoreIdentity(identity.store)).with_rules(rules)
    };
    let now = Now { wall_ms: now.wall_ms, instant: now.instant };
    let mut area = Area::new(settings, recovered, now, batch)?;
    area.set_group_rules(config.group_rules());
    area.set_tracking_rules(config.tracking_rules());
    area.set_payload_limits(config.payload_limits());
    Ok(area)
}

/// Adds the configured devices that are missing, and that belong here.
pub(crate) fn add_listed_devices(config: &Config, area: &mut Area, batch: &mut Batch) {
    for name in &config.devices.listed {
        if let Ok(device) = mqe::DeviceName::try_from(*name)
            && area.owns(&device)
            && area.device(&device).is_none()
            && let Err(error) = area.add_device(device, batch)
        {
            tracing::warn!(%device, %error, "cannot add a listed device");
        }
    }
}

/// Returns the limits that WELCOME announces.
pub(crate) fn limits(config: &Config) -> Limits {
    let devices = &config.devices;
    Limits {
        heartbeat_ms: devices.heartbeat_seconds.saturating_mul(1000),
        frame_bytes_max: FRAME_BYTES_MAX as u32,
        window_messages_max: devices.window_messages_max,
        window_bytes_max: devices.window_bytes_max,
        wait_ms_max: devices.long_poll_seconds_max.saturating_mul(1000),
        ..Limits::default()
    }
}
