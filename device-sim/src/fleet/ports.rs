//! Keeps a large fleet from running short of local ports.
//!
//! Linux searches all even ports for each `connect` before it tries an odd one. With the default range, that takes
//! milliseconds once 14,000 are in use. `bind` prefers the odd ports, so every other socket is bound first.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mqe_device::SocketFactory;
use tokio::net::TcpSocket;

use super::plan::Plan;

/// Smaller fleets connect and close in the ordinary way.
const LARGE_FLEET: usize = 5_000;

pub(super) fn socket_factory(plan: &Plan) -> Option<SocketFactory> {
    (plan.devices().len() >= LARGE_FLEET).then_some(socket_for)
}

fn socket_for(peer: SocketAddr) -> io::Result<TcpSocket> {
    static BINDS_NEXT: AtomicBool = AtomicBool::new(false);
    let (socket, any): (_, IpAddr) = match peer {
        SocketAddr::V4(_) => (TcpSocket::new_v4()?, Ipv4Addr::UNSPECIFIED.into()),
        SocketAddr::V6(_) => (TcpSocket::new_v6()?, Ipv6Addr::UNSPECIFIED.into()),
    };
    // Close with a reset, or the port would stay in TIME_WAIT for a minute.
    socket2::SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    if BINDS_NEXT.fetch_not(Ordering::Relaxed) {
        // If no port is unused, `connect` can still share one with a connection to another address.
        let _ = socket.bind((any, 0).into());
    }
    Ok(socket)
}
