//! A link to one device that breaks again and again, and counts the bytes that were sent into it.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

/// The bytes that the link holds, which a break loses. The kernel doubles this.
const BUFFER_BYTES: u32 = 64 << 10;

/// The settings of a link, which a test changes while it runs.
#[derive(Debug, Clone, Copy)]
pub struct Course {
    pub gateway: SocketAddr,
    /// The total number of bytes at which the link stalls.
    pub bytes_max: u64,
}

#[derive(Debug)]
pub struct CuttingLink {
    pub address: SocketAddr,
    counts: Arc<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    sent_bytes: AtomicU64,
    cuts: AtomicU64,
}

impl CuttingLink {
    /// Starts a link that breaks each connection after it has carried `cut_bytes` to the device.
    pub fn start(runtime: &Runtime, course: watch::Receiver<Course>, cut_bytes: usize) -> Self {
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).unwrap();
        let link = Self { address: listener.local_addr().unwrap(), counts: Arc::default() };
        let counts = Arc::clone(&link.counts);
        runtime.spawn(async move {
            while let Ok((device, _)) = listener.accept().await {
                tokio::spawn(relay(device, course.clone(), cut_bytes, Arc::clone(&counts)));
            }
        });
        link
    }

    /// Returns the bytes that have left the gateway, including those that a break has lost.
    pub fn sent_bytes(&self) -> u64 {
        self.counts.sent_bytes.load(Ordering::Relaxed)
    }

    pub fn cuts(&self) -> u64 {
        self.counts.cuts.load(Ordering::Relaxed)
    }
}

async fn relay(
    mut device: TcpStream,
    mut course: watch::Receiver<Course>,
    cut_bytes: usize,
    counts: Arc<Counts>,
) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(BUFFER_BYTES)?;
    let address = course.borrow().gateway;
    let mut gateway = socket.connect(address).await?;
    gateway.set_nodelay(true)?;
    device.set_nodelay(true)?;
    let mut buffer = vec![0; 4 * BUFFER_BYTES as usize];
    let (mut from_device, mut to_device) = device.split();
    let (mut from_gateway, mut to_gateway) = gateway.split();
    let download = async {
        let mut left = cut_bytes;
        while left > 0 {
            let has_room = |course: &Course| counts.sent_bytes.load(Ordering::Relaxed) < course.bytes_max;
            course.wait_for(has_room).await.map(drop).map_err(io::Error::other)?;
            let length = from_gateway.read(&mut buffer).await?;
            if length == 0 {
                return Ok(());
            }
            counts.sent_bytes.fetch_add(length as u64, Ordering::Relaxed);
            to_device.write_all(&buffer[..length.min(left)]).await?;
            left = left.saturating_sub(length);
        }
        counts.cuts.fetch_add(1, Ordering::Relaxed);
        io::Result::Ok(())
    };
    tokio::select! {
        _ = download => {}
        _ = tokio::io::copy(&mut from_device, &mut to_gateway) => {}
    }
    counts.sent_bytes.fetch_add(gateway.try_read(&mut buffer).unwrap_or(0) as u64, Ordering::Relaxed);
    Ok(())
}
