//! Gives a device's connection the speed and delay of a slow network. It works inside the process, because a
//! proxy would need two more sockets for each device.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf};
use tokio::time::{self, Instant};

use super::shared::lock;

/// The time allowed for the device and the gateway to react to each other.
const TURNAROUND: Duration = Duration::from_millis(20);
const PACKET_BYTES: usize = 1_400;
/// The maximum number of packets in transit in one direction, like a TCP window.
const WINDOW_PACKETS: usize = 256;

#[derive(Debug, Clone, Copy)]
pub(super) struct LinkShape {
    /// The speed in each direction, which may be infinite.
    pub(super) bytes_per_second: f64,
    /// The delay in each direction.
    pub(super) delay: Duration,
}

/// The link of one device, which all of its connections use.
#[derive(Debug, Clone)]
pub(super) struct Link {
    shape: LinkShape,
    /// When the latest bytes from the gateway reach the device.
    last_arrival: Arc<Mutex<Instant>>,
    /// Counts the full packets that have arrived. They show progress, which heartbeats do not.
    packets: Arc<AtomicU64>,
}

impl Link {
    pub(super) fn new(shape: LinkShape, packets: Arc<AtomicU64>) -> Self {
        Self { shape, packets, last_arrival: Arc::new(Mutex::new(Instant::now())) }
    }

    /// Returns when the current download has arrived, and the gateway could have started another.
    pub(super) fn quiet_at(&self) -> Instant {
        *lock(&self.last_arrival) + self.shape.delay + TURNAROUND
    }

    /// Returns the device's end of a link to `socket`. Dropping it closes the socket.
    pub(super) fn relay(self, socket: impl AsyncRead + AsyncWrite + Send + 'static) -> DuplexStream {
        let (device, near) = tokio::io::duplex(2 * PACKET_BYTES);
        tokio::spawn(async move {
            let ((from_device, to_device), (from_gateway, to_gateway)) =
                (tokio::io::split(near), tokio::io::split(socket));
            // A device that switches off loses what it was sending. The gateway's last bytes still arrive,
            // because they say why it closed the connection.
            tokio::select! {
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
        let (mut busy_until, mut is_open) = (Instant::now(), true);
        while is_open || is_to_device && !in_transit.is_empty() {
            let arrival = in_transit.front().map(|(arrival, _)| *arrival);
            tokio::select! {
                biased;
                read = read_packet(&mut from), if is_open && in_transit.len() < WINDOW_PACKETS => match read {
                    None => is_open = false,
                    Some(packet) => {
                        let sending = Duration::from_secs_f64(packet.len() as f64 / self.shape.bytes_per_second);
                        busy_until = busy_until.max(Instant::now()) + sending;
                        in_transit.push_back((busy_until + self.shape.delay, packet));
                        if is_to_device {
                            let mut last_arrival = lock(&self.last_arrival);
                            *last_arrival = (*last_arrival).max(busy_until + self.shape.delay);
                        }
                    }
                },
                () = time::sleep_until(arrival.unwrap_or(busy_until)), if arrival.is_some() => {
                    let now = Instant::now();
                    let arrived = in_transit.partition_point(|(arrival, _)| *arrival <= now);
                    let bytes = Vec::from_iter(in_transit.drain(..arrived).map(|(_, packet)| packet)).concat();
                    self.packets.fetch_add((bytes.len() / PACKET_BYTES) as u64, Ordering::Relaxed);
                    to.write_all(&bytes).await?;
                    to.flush().await?;
                }
            }
        }
        Ok(())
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

    #[tokio::test(start_paused = true)]
    async fn transfer_takes_size_over_speed_plus_delay() {
        let (socket, mut gateway) = tokio::io::duplex(1 << 20);
        let mut device = Link::new(
            LinkShape { bytes_per_second: 10_000.0, delay: Duration::from_millis(300) },
            Arc::default(),
        )
        .relay(socket);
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
