//! A TCP proxy that writes all traffic to a pcap file.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use crate::pcap::{Capture, Flow, Sender};

/// The maximum number of bytes forwarded at a time.
const CHUNK: usize = 64 * 1024;

/// A capturing proxy. It runs until the test process exits.
#[derive(Debug)]
pub struct CapturingProxy {
    address: SocketAddr,
    capture: Arc<Mutex<Capture>>,
    traffic: Arc<Traffic>,
}

/// The number of bytes forwarded, by sender.
#[derive(Debug, Default)]
struct Traffic {
    client: AtomicUsize,
    server: AtomicUsize,
    /// The bytes that clients have sent since [`CapturingProxy::record`] started.
    recording: Mutex<Option<Vec<u8>>>,
}

impl CapturingProxy {
    /// Listens on an ephemeral port, forwards connections to `target`, and writes the capture to `file`.
    pub fn start(target: SocketAddr, file: &Path) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let capture = Arc::new(Mutex::new(Capture::create(file)?));
        let shared = Arc::clone(&capture);
        let traffic = Arc::new(Traffic::default());
        let shared_traffic = Arc::clone(&traffic);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // If the target refuses the connection, close the client's connection too.
                if let Ok(server) = TcpStream::connect(target) {
                    let _ = forward(client, server, &shared, &shared_traffic);
                }
            }
        });
        Ok(Self { address, capture, traffic })
    }

    /// Returns the address that clients connect to, which is the server address in the capture.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the number of bytes forwarded so far, from clients and to clients.
    pub fn bytes(&self) -> (usize, usize) {
        (self.traffic.client.load(Ordering::Relaxed), self.traffic.server.load(Ordering::Relaxed))
    }

    /// Runs a client, and returns the bytes that it sent up to its last reply.
    pub fn record(&self, client: impl FnOnce()) -> Vec<u8> {
        let recording = || self.traffic.recording.lock().expect("no relay thread panics");
        *recording() = Some(Vec::new());
        client();
        recording().take().unwrap_or_default()
    }

    /// Runs `read` while writes to the capture file are blocked. The file is flushed whenever one side of a
    /// connection closes.
    pub fn with_capture_locked<T>(&self, read: impl FnOnce() -> T) -> T {
        let _guard = self.capture.lock().expect("no relay thread panics");
        read()
    }
}

fn forward(
    client: TcpStream,
    server: TcpStream,
    capture: &Arc<Mutex<Capture>>,
    traffic: &Arc<Traffic>,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (SocketAddr::V4(from), SocketAddr::V4(to)) = (client.peer_addr()?, client.local_addr()?) else {
        return Err(io::Error::other("the relay is for IPv4"));
    };
    let flow = Arc::new(Mutex::new(begin_flow(capture, from, to)?));
    for (reader, writer, sender) in
        [(client.try_clone()?, server.try_clone()?, Sender::Client), (server, client, Sender::Server)]
    {
        let (capture, flow, traffic) = (Arc::clone(capture), Arc::clone(&flow), Arc::clone(traffic));
        thread::spawn(move || pump(reader, writer, sender, &flow, &capture, &traffic));
    }
    Ok(())
}

fn begin_flow(capture: &Mutex<Capture>, from: SocketAddrV4, to: SocketAddrV4) -> io::Result<Flow> {
    capture.lock().expect("no relay thread panics").record_connect(from, to)
}

/// Forwards one direction of a connection. Data is captured before it is forwarded, so that the capture has
/// the true order.
fn pump(
    mut from: TcpStream,
    mut to: TcpStream,
    sender: Sender,
    flow: &Mutex<Flow>,
    capture: &Mutex<Capture>,
    traffic: &Traffic,
) {
    let counter = match sender {
        Sender::Client => &traffic.client,
        Sender::Server => &traffic.server,
    };
    let mut buffer = vec![0; CHUNK];
    loop {
        let read = from.read(&mut buffer).unwrap_or(0);
        let written = {
            let mut capture = capture.lock().expect("no relay thread panics");
            let mut flow = flow.lock().expect("no relay thread panics");
            counter.fetch_add(read, Ordering::Relaxed);
            let mut recording = traffic.recording.lock().expect("no relay thread panics");
            if let (Sender::Client, Some(recording)) = (sender, recording.as_mut()) {
                recording.extend_from_slice(&buffer[..read]);
            }
            match read {
                0 => capture.record_close(&mut flow, sender),
                _ => capture.record_data(&mut flow, sender, &buffer[..read]),
            }
        };
        if read == 0 || written.is_err() || to.write_all(&buffer[..read]).is_err() {
            let _ = to.shutdown(Shutdown::Write);
            return;
        }
    }
}
