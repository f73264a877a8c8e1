//! The device listener. Each connection has a task that moves bytes between the socket and the protocol state
//! machine, sends requests to the core and runs puts through the exits.

mod bucket;
mod connection;
mod lobby;
mod mover;
mod peer_link;
mod policy;
mod puts;
mod secure;
mod traffic;

use std::sync::Arc;

use mqe::area::{Area, AreaSettings, FleetRules, RecoverError};
use mqe::frame::{FRAME_BYTES_MAX, Limits};
use mqe::{Now, StoreIdentity};
use store::{Batch, Recovered};
use tokio::sync::Semaphore;

pub(crate) use connection::DeviceServer;
pub(crate) use peer_link::peers;
pub(crate) use policy::{fleet_rules, token_digest};
pub(crate) use traffic::Traffic;

use crate::clock::Moment;
use crate::core::Identity;
use crate::net;
use crate::settings::Config;
use crate::supervisor::Supervisor;

/// Serves devices on the listener, and moves them to other gateways.
pub(crate) fn start(server: &Arc<DeviceServer>, listener: net::Listener, tasks: &Supervisor) {
    for peer in &server.peers {
        tasks.spawn(format!("link to peer {}", peer.name), mover::run(Arc::clone(server), peer.clone()));
    }
    // Devices count from their HELLO on, not from here.
    let sockets = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
    let (server, stop) = (Arc::clone(server), server.quiesce.clone());
    let serve = move |accepted| connection::serve(Arc::clone(&server), accepted);
    tasks.spawn(
        "device listener",
        net::accept((listener, net::Use::Device), sockets, tasks.tracker.clone(), stop, serve),
    );
}

/// The area as the configuration wants it, with what was recovered.
pub(crate) fn area(
    config: &Config,
    rules: FleetRules,
    identity: &Identity,
    recovered: &Recovered,
    now: Moment,
    batch: &mut Batch,
) -> Result<Area, RecoverError> {
    let settings = AreaSettings {
        limits: limits(config),
        peers: config.peers.iter().map(|peer| (peer.name, peer.redirect().to_owned())).collect(),
        history_events_max: config.admin.trace_events_max as usize,
        index_bytes_max: config.store.index_bytes_max,
        ..AreaSettings::new(config.gateway.name, StoreIdentity(identity.store)).with_rules(rules)
    };
    let now = Now { wall_ms: now.wall_ms, instant: now.instant };
    let mut area = Area::new(settings, recovered, now, batch)?;
    for name in &config.devices.listed {
        if let Ok(device) = mqe::DeviceName::try_from(*name)
            && area.device(&device).is_none()
            && let Err(error) = area.add_device(device, batch)
        {
            tracing::warn!(%device, %error, "cannot add a listed device");
        }
    }
    Ok(area)
}

/// What WELCOME says.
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
