//! Two peer gateways whose links pass through a proxy, at which a test can hold any frame.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::process::{Process, ProcessOutput};
use crate::service::{Service, free_address};

/// The name of the file with the shared secret, in each service's folder.
pub const SECRET_FILE: &str = "peer.secret";
/// The number of handshake frames that each side sends before the first request.
const HANDSHAKE_FRAMES: usize = 2;

/// A pending hold: the number of frames still to forward, and the channel on which to deliver the held
/// frame's handle.
type PendingHold = Arc<Mutex<Option<(usize, Sender<HeldFrame>)>>>;

/// The handle of a held frame. Sending on it forwards the frame. Dropping it discards the frame and closes
/// the link.
pub type HeldFrame = Sender<()>;

/// A proxy for the links between gateways that can hold one of their frames.
#[derive(Debug, Default)]
pub struct LinkProxy(PendingHold, SharedBarrier);

/// Selects the frames that a proxy refuses.
pub type FrameFilter = fn(&[u8]) -> bool;

type SharedBarrier = Arc<Mutex<Option<Barrier>>>;

#[derive(Debug)]
struct Barrier {
    filter: FrameFilter,
    has_refused: bool,
}

impl LinkProxy {
    /// Starts a listener that forwards to `target` through this proxy, and returns its address.
    pub fn forward_to(&self, target: SocketAddr) -> SocketAddr {
        start_proxy(target, Arc::clone(&self.0), Arc::clone(&self.1))
    }

    /// Closes every link that carries a selected frame, until the next call.
    pub fn refuse(&self, filter: FrameFilter) {
        *self.1.lock().unwrap() = Some(Barrier { filter, has_refused: false });
    }

    /// Returns `true` if the current filter has selected a frame.
    pub fn has_refused(&self) -> bool {
        self.1.lock().unwrap().as_ref().is_some_and(|barrier| barrier.has_refused)
    }

    /// Forwards `frames` requests and responses, then holds the next one. The receiver yields its handle.
    pub fn hold_after(&self, frames: usize) -> Receiver<HeldFrame> {
        let (sender, receiver) = mpsc::channel();
        *self.0.lock().unwrap() = Some((frames, sender));
        receiver
    }
}

/// The peer gateways GATE1 and GATE2.
#[derive(Debug)]
pub struct Peers {
    /// The two gateways.
    pub gateways: [Service; 2],
    /// The proxy that their links pass through.
    pub proxy: LinkProxy,
}

impl Peers {
    /// Starts both gateways.
    pub fn start(program: &'static str) -> Self {
        Self::start_with(program, "")
    }

    /// Starts both gateways, with the sections in `config` added to their configuration.
    pub fn start_with(program: &'static str, config: &str) -> Self {
        let (one, two, proxy) = (Service::prepare(program), Service::prepare(program), LinkProxy::default());
        let (address_one, address_two) = (one.devices(), two.devices());
        let first = peer_section("GATE1", proxy.forward_to(address_one), address_one);
        let second = peer_section("GATE2", proxy.forward_to(address_two), address_two);
        let gateways =
            [start_gateway(one, "GATE1", &(second + config)), start_gateway(two, "GATE2", &(first + config))];
        Self { gateways, proxy }
    }

    /// Runs `devices move` on gateway `at`, with the space-separated arguments in `args`.
    pub fn move_device(&self, at: usize, args: &str) -> ProcessOutput {
        move_device(&self.gateways[at], args)
    }
}

/// Starts a further gateway, and makes it a peer of this one alone with a reload.
pub fn add_peer(gateway: &Service, program: &'static str, name: &'static str) -> Service {
    let section = peer_section(gateway.names().1, gateway.devices(), gateway.devices());
    let added = start_gateway(Service::prepare(program), name, &section);
    reload_with_peer(gateway, &added);
    added
}

/// Makes two running gateways peers of each other.
pub fn connect_peers(one: &Service, other: &Service) {
    reload_with_peer(one, other);
    reload_with_peer(other, one);
}

/// Configures a gateway as a hub without members, from its next start.
pub fn replace_peers_with_sharding(gateway: &Service) {
    let mut config: toml::Table = std::fs::read_to_string(gateway.config_file()).unwrap().parse().unwrap();
    config.remove("peer");
    let address = free_address();
    let sharding =
        format!("[sharding]\nlisten = '{address}'\nhub = '{address}'\nsecret_file = '{SECRET_FILE}'");
    std::fs::write(gateway.config_file(), format!("{config}{sharding}")).unwrap();
}

fn write_secret(gateway: &Service) {
    std::fs::write(gateway.folder().join(SECRET_FILE), "0123456789abcdef".repeat(2)).unwrap();
}

fn reload_with_peer(gateway: &Service, peer: &Service) {
    write_secret(gateway);
    let config = std::fs::read_to_string(gateway.config_file()).unwrap();
    let section = peer_section(peer.names().1, peer.devices(), peer.devices());
    std::fs::write(gateway.config_file(), format!("{config}\n{section}")).unwrap();
    let mut command = Command::new(gateway.program());
    command.args(["reload", "--data"]).arg(gateway.data());
    Process::run("reload", command, gateway.folder(), Duration::from_secs(90)).assert_success();
}

/// Runs `devices move` with the space-separated arguments in `args`.
pub fn move_device(gateway: &Service, args: &str) -> ProcessOutput {
    let mut command = Command::new(gateway.program());
    command.args(["devices", "move"]).args(args.split(' ')).arg("--data").arg(gateway.data());
    Process::run("move", command, gateway.folder(), Duration::from_secs(90))
}

fn peer_section(name: &str, address: SocketAddr, address_for_devices: SocketAddr) -> String {
    format!(
        "[[peer]]\nname = '{name}'\naddress = '{address}'\naddress_for_devices = '{address_for_devices}'\nsecret_file = '{SECRET_FILE}'\n"
    )
}

fn start_gateway(service: Service, name: &'static str, config: &str) -> Service {
    write_secret(&service);
    let config = format!("[gateway]\nname = '{name}'\n[store]\nsegment_bytes = 1048576\n{config}");
    let mut service = service.with_protocols().with_names("QM1", name).with_config(&config);
    service.restart();
    service
}

fn start_proxy(target: SocketAddr, hold: PendingHold, barrier: SharedBarrier) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(target) else { continue };
            for (from, to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                let hold = Arc::clone(&hold);
                let barrier = Arc::clone(&barrier);
                _ = to.set_nodelay(true);
                thread::spawn(move || {
                    // Close both sides, whatever the reason that forwarding stopped.
                    let _ = (
                        forward_frames(&from, &to, &hold, &barrier),
                        from.shutdown(Shutdown::Both),
                        to.shutdown(Shutdown::Both),
                    );
                });
            }
        }
    });
    address
}

fn forward_frames(
    mut from: &TcpStream,
    mut to: &TcpStream,
    hold: &PendingHold,
    barrier: &SharedBarrier,
) -> io::Result<()> {
    for count in 0.. {
        let mut length = [0; 4];
        from.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        from.read_exact(&mut frame)?;
        if let Some(barrier) =
            barrier.lock().unwrap().as_mut().filter(|it| count >= HANDSHAKE_FRAMES && (it.filter)(&frame))
        {
            barrier.has_refused = true;
            break;
        }
        let is_due = |(remaining, _): &mut (usize, _)| {
            count >= HANDSHAKE_FRAMES && std::mem::replace(remaining, remaining.saturating_sub(1)) == 0
        };
        let due = hold.lock().unwrap().take_if(is_due);
        if let Some((_, sender)) = due {
            let (held, released) = mpsc::channel();
            sender.send(held).unwrap();
            if released.recv().is_err() {
                break;
            }
        }
        to.write_all(&[&length[..], &frame].concat())?;
    }
    Ok(())
}
