//! A fault-injecting proxy in front of the gateway. It can close a connection at a chosen byte in either
//! direction, or between the last byte of a request and the first of its response. It can also stall a
//! connection, read it slowly or repeat its confirms.
//!
//! The point at which a connection is closed depends only on the seed and the connection's number.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BufMut;
use mqe::frame::{Decoded, Frame, Splitter};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time;

#[doc(hidden)]
pub use crate::released::proxy::*;

/// The maximum number of bytes forwarded at once.
const CHUNK: usize = 16 * 1024;
/// The delay after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);
/// The maximum number of connections waiting to be accepted.
const BACKLOG: u32 = 4096;
/// The number of bytes that a slow reader reads between pauses, which gives 10 KiB per second.
const SLOW_BYTES: usize = 512;
const SLOW_PAUSE: Duration = Duration::from_millis(50);

/// The fault to inject into a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The connection is closed.
    Cut(DisconnectPoint),
    /// Forwarding pauses without notifying either end. It then resumes, even if one end has disconnected in
    /// the meantime.
    Stall {
        /// The number of bytes before the stall, in both directions together.
        at: u64,
        /// The duration of the stall.
        time: Duration,
    },
    /// The gateway's output is read slowly, through a small buffer.
    Slow,
    /// Every CONFIRM is sent twice, and a third time after the next CONFIRM.
    Reconfirm,
}

impl From<DisconnectPoint> for Fault {
    fn from(cut: DisconnectPoint) -> Self {
        Self::Cut(cut)
    }
}

/// The number of times each fault was injected.
#[derive(Debug, Default)]
pub struct InjectedFaults {
    /// The number of connections that the proxy closed.
    pub cuts: AtomicU64,
    /// The number of stalled connections.
    pub stalls: AtomicU64,
    /// The number of connections that were read slowly.
    pub slow: AtomicU64,
    /// The number of repeated confirms.
    pub confirms: AtomicU64,
}

/// The point at which the proxy closes a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisconnectPoint {
    /// The proxy does not close the connection.
    Never,
    /// After forwarding this many bytes to the gateway. The next byte is lost.
    Up(u64),
    /// After forwarding this many bytes from the gateway. The next byte is lost.
    Down(u64),
    /// On the gateway's first output after it has received this many bytes. That output is lost, so a request
    /// is processed but its response never arrives.
    Answer(u64),
}

impl DisconnectPoint {
    /// Chooses a connection's [`DisconnectPoint`] from the seed. All kinds occur, and early ones are more frequent than
    /// late ones.
    pub fn from_seed(seed: u64, connection: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ connection.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        let bytes_max = 1_u64 << random.random_range(0..18);
        let bytes = random.random_range(0..=bytes_max);
        match random.random_range(0..3) {
            0 => Self::Up(bytes),
            1 => Self::Down(bytes),
            _ => Self::Answer(bytes),
        }
    }
}

/// A proxy that runs until it is dropped.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    counters: Arc<Counters>,
    task: JoinHandle<()>,
}

#[derive(Debug, Default)]
struct Counters {
    faults: Arc<InjectedFaults>,
    full_slow_reads: AtomicU64,
}

impl Proxy {
    /// Listens on an ephemeral port and forwards to `gateway`. `plan` chooses the fault for each connection
    /// number. If `gateway` is a comma-separated list, the addresses are used in round-robin order.
    pub async fn start<F: Into<Fault>>(
        gateway: String,
        plan: impl Fn(u64) -> F + Send + 'static,
    ) -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let listener = socket.listen(BACKLOG)?;
        let address = listener.local_addr()?;
        let counters = Arc::default();
        let task =
            tokio::spawn(accept(listener, gateway, move |number| plan(number).into(), Arc::clone(&counters)));
        Ok(Self { address, counters, task })
    }

    /// Returns the counters of injected faults.
    pub fn injected_faults(&self) -> Arc<InjectedFaults> {
        Arc::clone(&self.counters.faults)
    }

    /// Returns the number of slow reads that filled their buffer. They show that a long message advances, which heartbeats do not.
    pub(crate) fn full_slow_reads(&self) -> u64 {
        self.counters.full_slow_reads.load(Ordering::Relaxed)
    }

    /// Returns the address that devices connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the number of connections that the proxy closed.
    pub fn cuts(&self) -> u64 {
        self.counters.faults.cuts.load(Ordering::Relaxed)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns the entry at `index` of a list such as `host:port,host:port`, wrapping around at the end.
pub(crate) fn nth_address(list: &str, index: usize) -> &str {
    list.split(',').nth(index % list.split(',').count()).unwrap_or(list).trim()
}

async fn accept(
    listener: TcpListener,
    gateway: String,
    plan: impl Fn(u64) -> Fault,
    counters: Arc<Counters>,
) {
    let mut connections = JoinSet::new();
    let mut number = 0;
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                // The process is out of descriptors, or the client disconnected before the accept. The device
                // will reconnect.
                let Ok((device, _)) = accepted else {
                    time::sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                let fault = plan(number);
                let gateway = nth_address(&gateway, number as usize).to_owned();
                let counters = Arc::clone(&counters);
                number += 1;
                connections.spawn(async move {
                    if let Ok(gateway) = TcpStream::connect(&gateway).await
                        && forward(device, gateway, fault, &counters).await.is_ok_and(|was_cut| was_cut)
                    {
                        counters.faults.cuts.fetch_add(1, Ordering::Relaxed);
                    }
                });
            }
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Forwards data until one side closes or the [`Cut`] is reached, and returns whether it was reached. Both
/// sockets are then closed, and data already forwarded is still delivered.
async fn forward(
    mut device: TcpStream,
    mut gateway: TcpStream,
    mut fault: Fault,
    Counters { faults: counts, full_slow_reads }: &Counters,
) -> io::Result<bool> {
    let cut = if let Fault::Cut(cut) = fault { cut } else { DisconnectPoint::Never };
    let mut repeater = (fault == Fault::Reconfirm).then(ConfirmRepeater::new);
    if fault == Fault::Slow {
        // Shrink the buffer, or the kernel would absorb the data and the gateway would see no backpressure.
        socket2::SockRef::from(&gateway).set_recv_buffer_size(CHUNK)?;
        counts.slow.fetch_add(1, Ordering::Relaxed);
    }
    device.set_nodelay(true)?;
    gateway.set_nodelay(true)?;
    let (mut up, mut down) = (vec![0; CHUNK], vec![0; CHUNK]);
    let (mut up_bytes, mut down_bytes) = (0, 0);
    loop {
        let step = match fault {
            Fault::Stall { at, time } if up_bytes + down_bytes == at => {
                counts.stalls.fetch_add(1, Ordering::Relaxed);
                time::sleep(time).await;
                fault = DisconnectPoint::Never.into();
                CHUNK
            }
            Fault::Stall { at, .. } => bytes_left(at, up_bytes + down_bytes),
            Fault::Slow => SLOW_BYTES,
            Fault::Cut(_) | Fault::Reconfirm => CHUNK,
        };
        let up_left = match cut {
            DisconnectPoint::Up(at) => bytes_left(at, up_bytes),
            DisconnectPoint::Never | DisconnectPoint::Down(_) | DisconnectPoint::Answer(_) => step,
        };
        let down_left = match cut {
            DisconnectPoint::Down(at) => bytes_left(at, down_bytes),
            DisconnectPoint::Answer(at) if up_bytes >= at => 0,
            DisconnectPoint::Never | DisconnectPoint::Up(_) | DisconnectPoint::Answer(_) => CHUNK,
        };
        if matches!(cut, DisconnectPoint::Up(_)) && up_left == 0
            || matches!(cut, DisconnectPoint::Down(_)) && down_left == 0
        {
            return Ok(true);
        }
        // While a write to one side blocks, nothing is read from the other. This cannot deadlock, because
        // both ends of the protocol always read.
        tokio::select! {
            read = device.read(&mut up[..up_left]) => match read? {
                0 => return Ok(false),
                length => {
                    match &mut repeater {
                        Some(repeater) => gateway.write_all(&repeater.forward(&up[..length], counts)).await?,
                        None => gateway.write_all(&up[..length]).await?,
                    }
                    up_bytes += length as u64;
                }
            },
            read = gateway.read(&mut down[..step]) => match read? {
                0 => return Ok(false),
                _ if down_left == 0 => return Ok(true),
                length => {
                    let length = length.min(down_left);
                    device.write_all(&down[..length]).await?;
                    down_bytes += length as u64;
                    if fault == Fault::Slow {
                        full_slow_reads.fetch_add((length / SLOW_BYTES) as u64, Ordering::Relaxed);
                        time::sleep(SLOW_PAUSE).await;
                    }
                }
            },
        }
    }
}

/// Repeats the CONFIRM frames in a device's output.
struct ConfirmRepeater {
    splitter: Splitter,
    last: Vec<u8>,
}

impl ConfirmRepeater {
    fn new() -> Self {
        Self { splitter: Splitter::new(u32::MAX as usize), last: Vec::new() }
    }

    /// Returns the frames that `bytes` completes, with the repeated confirms inserted.
    fn forward(&mut self, bytes: &[u8], counts: &InjectedFaults) -> Vec<u8> {
        let mut out = Vec::new();
        self.splitter.extend(bytes);
        while let Ok(Some(frame)) = self.splitter.next_frame() {
            let start = out.len();
            out.put_u32(frame.len() as u32);
            out.put_slice(&frame);
            if matches!(Frame::decode(&frame), Ok((_, Decoded::Frame(Frame::Confirm(_))))) {
                let previous = std::mem::replace(&mut self.last, out[start..].to_vec());
                out.put_slice(&self.last);
                out.put_slice(&previous);
                counts.confirms.fetch_add(1, Ordering::Relaxed);
            }
        }
        out
    }
}

fn bytes_left(at: u64, forwarded: u64) -> usize {
    usize::try_from(at - forwarded).unwrap_or(CHUNK).min(CHUNK)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 10 bytes to the gateway, which responds with 10 bytes once it has them all. Returns the bytes
    /// received by the gateway and by the device.
    async fn exchange(cut: impl Into<Fault> + Copy + Send + 'static) -> (usize, usize) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let proxy = Proxy::start(listener.local_addr().unwrap().to_string(), move |_| cut).await.unwrap();
        let gateway = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut received = 0;
            let mut buffer = [0; 64];
            loop {
                match stream.read(&mut buffer).await {
                    Ok(0) | Err(_) => return received,
                    Ok(length) => received += length,
                }
                if received == 10 {
                    let _ = stream.write_all(b"0123456789").await;
                }
            }
        });
        let mut device = TcpStream::connect(proxy.address()).await.unwrap();
        let _ = device.write_all(b"abcdefghij").await;
        let mut received = 0;
        let mut buffer = [0; 64];
        while received < 10 {
            match device.read(&mut buffer).await {
                Ok(0) | Err(_) => break,
                Ok(length) => received += length,
            }
        }
        drop(device);
        (gateway.await.unwrap(), received)
    }

    #[tokio::test]
    async fn closes_at_exact_byte() {
        assert_eq!(exchange(DisconnectPoint::Never).await, (10, 10));
        for at in 0..10 {
            assert_eq!(exchange(DisconnectPoint::Up(at as u64)).await, (at, 0), "up {at}");
            assert_eq!(
                exchange(DisconnectPoint::Down(at as u64)).await,
                (if at == 0 { 0 } else { 10 }, at),
                "down {at}"
            );
        }
        // The whole request arrives, but none of the response.
        assert_eq!(exchange(DisconnectPoint::Answer(10)).await, (10, 0));
        // The request is shorter than the threshold, so the response arrives.
        assert_eq!(exchange(DisconnectPoint::Answer(11)).await, (10, 10));
    }

    #[tokio::test]
    async fn stalls_and_slow_reads_lose_nothing() {
        for at in 0..20 {
            assert_eq!(exchange(Fault::Stall { at, time: Duration::ZERO }).await, (10, 10), "{at}");
        }
        assert_eq!(exchange(Fault::Slow).await, (10, 10));
    }

    #[tokio::test]
    async fn slow_reads_show_progress_only_for_long_output() {
        for (length, has_progress) in [(SLOW_BYTES - 1, false), (4 * SLOW_BYTES, true)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let proxy =
                Proxy::start(listener.local_addr().unwrap().to_string(), |_| Fault::Slow).await.unwrap();
            let mut device = TcpStream::connect(proxy.address()).await.unwrap();
            listener.accept().await.unwrap().0.write_all(&vec![0; length]).await.unwrap();
            assert_eq!(device.read_to_end(&mut Vec::new()).await.unwrap(), length);
            assert_eq!(proxy.full_slow_reads() > 0, has_progress);
        }
    }

    #[test]
    fn repeats_only_confirms() {
        let [a, b] = [1, 2].map(|request| Frame::Confirm(Vec::new()).to_bytes(mqe::RequestId(request)));
        let ping = Frame::Ping.to_bytes(mqe::RequestId(3));
        let (mut repeater, counts) = (ConfirmRepeater::new(), InjectedFaults::default());
        let sent = [&a[..], &ping, &b].concat();
        let forwarded: Vec<u8> = sent.chunks(3).flat_map(|bytes| repeater.forward(bytes, &counts)).collect();
        assert_eq!(forwarded, [&a[..], &a, &ping, &b, &b, &a].concat());
    }

    #[test]
    fn seed_determines_disconnect_points() {
        let plan = |seed| {
            (0..100).map(|connection| DisconnectPoint::from_seed(seed, connection)).collect::<Vec<_>>()
        };
        assert_eq!(plan(7), plan(7));
        assert_ne!(plan(7), plan(8));
        for kind in [DisconnectPoint::Up(0), DisconnectPoint::Down(0), DisconnectPoint::Answer(0)] {
            let is_kind =
                |cut: &DisconnectPoint| std::mem::discriminant(cut) == std::mem::discriminant(&kind);
            assert!(plan(7).iter().any(is_kind), "{kind:?}");
        }
    }
}
