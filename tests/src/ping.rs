//! A bare TCP echo server and client. Benchmarks use them to measure the host's best possible round trip in
//! the same run.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

/// The sizes of a request and its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketSizes {
    /// The size of a request, in bytes.
    pub request: usize,
    /// The size of a response, in bytes.
    pub response: usize,
}

/// Starts a server that responds to every request, with one thread per connection, and returns its address.
/// It runs until the process exits.
pub fn start_echo_server(sizes: PacketSizes) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
    let address = listener.local_addr().expect("the listener is bound");
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            std::thread::spawn(move || {
                let (mut request, response) = (vec![0; sizes.request], vec![0; sizes.response]);
                stream.set_nodelay(true).ok();
                while stream.read_exact(&mut request).is_ok() && stream.write_all(&response).is_ok() {}
            });
        }
    });
    address
}

/// A bare TCP connection to an echo server.
#[derive(Debug)]
pub struct PingClient {
    stream: TcpStream,
    request: Vec<u8>,
    response: Vec<u8>,
}

impl PingClient {
    /// Connects to an [`start_echo_server`] server that was started with the same sizes.
    pub fn connect(address: SocketAddr, sizes: PacketSizes) -> Self {
        let stream = TcpStream::connect(address).expect("the echo server listens");
        stream.set_nodelay(true).expect("TCP_NODELAY can be set");
        Self { stream, request: vec![0; sizes.request], response: vec![0; sizes.response] }
    }

    /// Sends one request and reads its response.
    pub fn round_trip(&mut self) {
        self.stream.write_all(&self.request).expect("the echo server reads");
        self.stream.read_exact(&mut self.response).expect("the echo server responds");
    }

    /// Makes round trips for the duration `span`, and returns their number.
    pub fn round_trips_for(&mut self, span: Duration) -> usize {
        let started = Instant::now();
        let mut rounds = 0;
        while started.elapsed() < span {
            self.round_trip();
            rounds += 1;
        }
        rounds
    }
}
