//! A TCP proxy that adds network latency, or limits the bandwidth.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::wait;

/// The maximum number of bytes forwarded at a time.
const CHUNK: usize = 64 * 1024;

/// Starts a proxy to `target` that adds half of `round_trip` in each direction, and returns its address. It
/// runs until the process exits.
pub fn start_delay_proxy(target: SocketAddr, round_trip: Duration) -> io::Result<SocketAddr> {
    start(target, Link { delay: round_trip / 2, time_per_byte: Duration::ZERO })
}

/// Starts a proxy to `target` that forwards `bytes_per_second` on each connection and in each direction, and
/// returns its address. It runs until the process exits.
pub fn start_slow_proxy(target: SocketAddr, bytes_per_second: u32) -> io::Result<SocketAddr> {
    start(target, Link { delay: Duration::ZERO, time_per_byte: Duration::from_secs(1) / bytes_per_second })
}

#[derive(Clone, Copy)]
struct Link {
    delay: Duration,
    time_per_byte: Duration,
}

fn start(target: SocketAddr, link: Link) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // If the target refuses the connection, close the client's connection too.
            if let Ok(server) = TcpStream::connect(target) {
                let _ = forward(&client, &server, link);
            }
        }
    });
    Ok(address)
}

fn forward(client: &TcpStream, server: &TcpStream, link: Link) -> io::Result<()> {
    for (from, to) in [(client, server), (server, client)] {
        to.set_nodelay(true)?;
        let (mut from, mut to) = (from.try_clone()?, to.try_clone()?);
        let (sender, receiver) = mpsc::channel::<(Instant, Vec<u8>)>();
        // Read and write on separate threads, so that a delayed chunk does not delay later ones further.
        thread::spawn(move || {
            let mut chunk = vec![0; CHUNK];
            while let Ok(length @ 1..) = from.read(&mut chunk) {
                if !link.time_per_byte.is_zero() {
                    wait::pause(link.time_per_byte * length as u32);
                }
                if sender.send((Instant::now() + link.delay, chunk[..length].to_vec())).is_err() {
                    break;
                }
            }
        });
        thread::spawn(move || {
            for (due, bytes) in receiver {
                wait::pause(due.saturating_duration_since(Instant::now()));
                if to.write_all(&bytes).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        });
    }
    Ok(())
}
