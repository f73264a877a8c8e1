//! Gives a device's connection the speed, delay and breaks of a bad network. It works inside the process,
//! because a proxy would need two more sockets for each device.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf};
use tokio::sync::Notify;
use tokio::time::{self, Instant};

use super::online::fraction;
use super::shared::lock;

/// The time allowed for the device and the gateway to react to each other.
const TURNAROUND: Duration = Duration::from_millis(20);
const PACKET_BYTES: usize = 1_400;
/// The maximum number of packets in transit in one direction, like a TCP window.
const WINDOW_PACKETS: usize = 256;
/// A connection reserves the link for no longer than this and a round trip, so that the device's other connections
/// get a turn. It may always have `WINDOW_PACKETS_MIN` in transit.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(1);
const WINDOW_PACKETS_MIN: usize = 4;

#[derive(Debug, Clone, Copy)]
pub(super) struct LinkShape {
    /// The speed in each direction, which may be infinite.
    pub(super) bytes_per_second: f64,
    /// The delay in each direction.
    pub(super) delay: Duration,
    /// The average number of bytes to the device after which the link breaks.
    pub(super) cut_after: Option<usize>,
}

/// The counters of all links of a fleet.
#[derive(Debug, Default)]
pub(super) struct LinkCounts {
    /// The full packets that have arrived. They show progress, which heartbeats do not. A link that breaks counts
    /// none, because it may carry the start of the same message forever.
    pub(super) packets: AtomicU64,
    pub(super) cuts: AtomicU64,
}

/// The link of one device. All of its connections share its speed, and break together.
#[derive(Debug, Clone)]
pub(super) struct Link {
    shape: LinkShape,
    state: Arc<Mutex<LinkState>>,
    cut: Arc<Notify>,
    counts: Arc<LinkCounts>,
}

#[derive(Debug)]
struct LinkState {
    /// When the link has sent the queued bytes to the gateway, and those to the device.
    busy_until: [Instant; 2],
    /// When the latest bytes from the gateway reach the device.
    last_arrival: Instant,
    bytes_until_cut: usize,
    seed: u64,
    cuts: u64,
}

impl LinkState {
    /// Draws the distance to the next cut, from half of the average to one and a half times it.
    fn plan_cut(&mut self, average: Option<usize>) {
        let factor = 0.5 + fraction(self.seed, self.cuts);
        self.bytes_until_cut = average.map_or(usize::MAX, |average| (average as f64 * factor) as usize);
    }
}

impl Link {
    pub(super) fn new(shape: LinkShape, seed: u64, counts: Arc<LinkCounts>) -> Self {
        let now = Instant::now();
        let mut state =
            LinkState { busy_until: [now; 2], last_arrival: now, bytes_until_cut: 0, seed, cuts: 0 };
        state.plan_cut(shape.cut_after);
        Self { shape, state: Arc::new(Mutex::new(state)), cut: Arc::default(), counts }
    }

    /// Returns when the current download has arrived, and the gateway could have started another.
    pub(super) fn quiet_at(&self) -> Instant {
        lock(&self.state).last_arrival + self.shape.delay + TURNAROUND
    }

    /// Returns the device's end of a link to `socket`. Dropping it closes the socket.
    pub(super) fn relay(self, socket: impl AsyncRead + AsyncWrite + Send + 'static) -> DuplexStream {
        let (device, near) = tokio::io::duplex(2 * PACKET_BYTES);
        tokio::spawn(async move {
            let (from_device, to_device) = tokio::io::split(near);
            let (from_gateway, to_gateway) = tokio::io::split(socket);
            // A device that switches off loses what it was sending. The gateway's last bytes still arrive,
            // because they say why it closed the connection.
            tokio::select! {
                biased;
                () = self.cut.notified() => {}
                Ok(()) = self.carry(from_device, to_gateway, false) => {}
                _ = self.carry(from_gateway, to_device, true) => {}
            }
        });
        device
    }

    async fn carry(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        is_to_device: bool,
    ) -> io::Result<()> {
        let mut in_transit: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
        let mut is_open = true;
        while is_open || is_to_device && !in_transit.is_empty() {
            let now = Instant::now();
            let arrival = in_transit.front().map(|(arrival, _)| *arrival);
            let horizon = now + 2 * self.shape.delay + QUEUE_TIME_MAX;
            let has_capacity = in_transit.len() < WINDOW_PACKETS_MIN
                || in_transit.len() < WINDOW_PACKETS
                    && in_transit.back().is_some_and(|(last, _)| *last < horizon);
            tokio::select! {
                biased;
                read = read_packet(&mut from), if is_open && has_capacity => match read {
                    None => is_open = false,
                    Some(packet) => in_transit.push_back((self.reserve(packet.len(), is_to_device), packet)),
                },
                () = time::sleep_until(arrival.unwrap_or(now)), if arrival.is_some() => {
                    let now = Instant::now();
                    let arrived = in_transit.partition_point(|(arrival, _)| *arrival <= now);
                    let bytes = Vec::from_iter(in_transit.drain(..arrived).map(|(_, packet)| packet)).concat();
                    if self.shape.cut_after.is_none() {
                        self.counts.packets.fetch_add((bytes.len() / PACKET_BYTES) as u64, Ordering::Relaxed);
                    }
                    let length = if is_to_device { self.take_until_cut(bytes.len()) } else { bytes.len() };
                    to.write_all(&bytes[..length]).await?;
                    to.flush().await?;
                    if length < bytes.len() {
                        self.cut();
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// Queues a packet, and returns when it arrives.
    fn reserve(&self, length: usize, is_to_device: bool) -> Instant {
        let mut state = lock(&self.state);
        let busy_until = &mut state.busy_until[usize::from(is_to_device)];
        let sending = Duration::from_secs_f64(length as f64 / self.shape.bytes_per_second);
        *busy_until = Instant::now().max(*busy_until) + sending;
        let arrival = *busy_until + self.shape.delay;
        if is_to_device {
            state.last_arrival = arrival;
        }
        arrival
    }

    /// Returns how many of `length` bytes reach the device before the link breaks.
    fn take_until_cut(&self, length: usize) -> usize {
        let mut state = lock(&self.state);
        let taken = length.min(state.bytes_until_cut);
        state.bytes_until_cut -= taken;
        taken
    }

    /// Closes all connections, which lose their packets in transit.
    fn cut(&self) {
        let mut state = lock(&self.state);
        state.busy_until = [Instant::now(); 2];
        state.cuts += 1;
        state.plan_cut(self.shape.cut_after);
        self.counts.cuts.fetch_add(1, Ordering::Relaxed);
        self.cut.notify_waiters();
    }
}

/// Returns `None` once the stream has ended or failed. It holds no buffer while it waits.
async fn read_packet(from: &mut (impl AsyncRead + Unpin)) -> Option<Vec<u8>> {
    std::future::poll_fn(|context| {
        let mut bytes = [0; PACKET_BYTES];
        let mut buffer = ReadBuf::new(&mut bytes);
        let read = Pin::new(&mut *from).poll_read(context, &mut buffer);
        read.map(|_| Some(buffer.filled().to_vec()).filter(|packet| !packet.is_empty()))
    })
    .await
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    fn link(cut_after: Option<usize>) -> Link {
        let shape = LinkShape { bytes_per_second: 10_000.0, delay: Duration::from_millis(300), cut_after };
        Link::new(shape, 1, Arc::default())
    }

    /// Sends `length` bytes on a new connection, and returns how many arrive.
    async fn receive(link: &Link, length: usize) -> usize {
        let (socket, mut gateway) = tokio::io::duplex(length);
        gateway.write_all(&vec![0; length]).await.unwrap();
        drop(gateway);
        link.clone().relay(socket).read_to_end(&mut Vec::new()).await.unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn connections_share_the_speed() {
        let link = link(None);
        let started = Instant::now();
        assert_eq!(tokio::join!(receive(&link, 50_000), receive(&link, 50_000)), (50_000, 50_000));
        assert_eq!(started.elapsed().as_secs(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn cut_closes_all_connections_near_the_average() {
        let link = link(Some(10_000));
        for cuts in 1..20 {
            let (socket, _gateway) = tokio::io::duplex(1);
            let mut idle = link.clone().relay(socket);
            assert!((5_000..15_000).contains(&receive(&link, 20_000).await));
            assert_eq!(idle.read(&mut [0]).await.unwrap(), 0);
            assert_eq!(link.counts.cuts.load(Ordering::Relaxed), cuts);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn transfer_takes_size_over_speed_plus_delay() {
        let (socket, mut gateway) = tokio::io::duplex(1 << 20);
        let mut device = link(None).relay(socket);
        let started = Instant::now();
        device.write_all(&[1; 1_000]).await.unwrap();
        gateway.read_exact(&mut [0; 1_000]).await.unwrap();
        assert_eq!(started.elapsed().as_millis() / 10, 40);
        gateway.write_all(&[2; 20_000]).await.unwrap();
        drop(gateway);
        assert_eq!(device.read_to_end(&mut Vec::new()).await.unwrap(), 20_000);
        assert_eq!(started.elapsed().as_millis() / 10, 270);
    }
}
