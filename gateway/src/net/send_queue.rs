//! Queries the kernel for how much written data has reached the peer. A completed write does not show this,
//! because socket buffers can hold minutes of data for a slow link.

use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpStream;

/// Constants from sock_diag(7) and netlink(7).
const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const REQUEST_BYTES: u32 = 72;
/// The offset of `idiag_wqueue` in a response.
const WQUEUE_OFFSET: usize = 76;

/// The send queue length that still counts as empty. It allows for a ping response or the end of the stream.
const EMPTY_BYTES_MAX: u32 = 32;
/// The minimum number of bytes that a peer must accept between two checks of a blocked write.
const PROGRESS_BYTES_MIN: u32 = 1024;
/// The maximum number of consecutive timeout extensions for a peer that sends but does not read.
const EXTENSIONS_MAX: u8 = 8;

/// Identifies the send queue of a TCP connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SendQueue {
    local: SocketAddr,
    peer: SocketAddr,
}

impl SendQueue {
    pub(super) fn for_socket(socket: &TcpStream) -> Option<Self> {
        Some(Self { local: socket.local_addr().ok()?, peer: socket.peer_addr().ok()? })
    }

    /// Returns the number of bytes that the peer's TCP has not acknowledged, if there are any and the kernel
    /// reports them.
    pub(crate) fn backlog(self) -> Option<u32> {
        self.query().ok().filter(|bytes| *bytes > EMPTY_BYTES_MAX)
    }

    fn query(self) -> io::Result<u32> {
        let family = i32::from(Domain::for_address(self.local)) as u8;
        let request = [
            &REQUEST_BYTES.to_ne_bytes()[..],
            &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
            &NLM_F_REQUEST.to_ne_bytes(),
            // Sequence number and port id.
            &[0; 8],
            &[family, i32::from(Protocol::TCP) as u8, 0, 0],
            // Any state.
            &[0xFF; 4],
            &self.local.port().to_be_bytes(),
            &self.peer.port().to_be_bytes(),
            &octets(self.local.ip()),
            &octets(self.peer.ip()),
            // Any interface, and no cookie.
            &[0; 4],
            &[0xFF; 8],
        ];
        let mut netlink = Socket::new(AF_NETLINK.into(), Type::DGRAM, Some(NETLINK_SOCK_DIAG.into()))?;
        // The kernel responds before `send` returns.
        netlink.set_nonblocking(true)?;
        netlink.send(&request.concat())?;
        let mut response = [0; 256];
        let length = netlink.read(&mut response)?;
        // If the connection no longer exists, the response is an error or describes the listener, whose peer
        // port is 0.
        let is_found = response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()
            && response[22..24] == self.peer.port().to_be_bytes();
        let bytes =
            response[..length].get(WQUEUE_OFFSET..).and_then(<[u8]>::first_chunk).filter(|_| is_found);
        bytes.copied().map(u32::from_ne_bytes).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

/// Returns `true` if a peer that has closed its stream had read all output. This is detectable because a
/// socket that is closed with unread data, or receives more afterwards, resets the connection.
pub(super) fn peer_read_all_output(socket: Option<&TcpStream>) -> bool {
    socket.is_none_or(|socket| {
        SendQueue::for_socket(socket).and_then(SendQueue::backlog).is_none()
            && matches!(socket.take_error(), Ok(None))
    })
}

/// Distinguishes a slow reader from a stalled one while a write is blocked. Readiness is not enough, because
/// the socket becomes writable only when a third of its buffer has drained.
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    backlog: Option<u32>,
    extensions: u8,
}

impl StallDetector {
    /// Returns whether to extend the write timeout by another period. `has_input` is whether the peer has
    /// sent anything meanwhile.
    pub(super) fn should_keep_waiting(&mut self, socket: Option<&TcpStream>, has_input: bool) -> bool {
        let backlog = socket.and_then(SendQueue::for_socket).and_then(SendQueue::backlog);
        let before = std::mem::replace(&mut self.backlog, backlog);
        if backlog
            .is_some_and(|now| before.is_none_or(|before| before.saturating_sub(now) >= PROGRESS_BYTES_MIN))
        {
            self.extensions = 0;
            return true;
        }
        self.extensions += 1;
        has_input && self.extensions <= EXTENSIONS_MAX
    }
}

fn octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(address) => address.octets(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn distinguishes_slow_reader_from_stalled_reader() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut reader = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (writer, _) = listener.accept().await.unwrap();
        writer.writable().await.unwrap();
        while writer.try_write(&[0; 1 << 16]).is_ok() {}

        let mut stall = StallDetector::default();
        assert!(stall.should_keep_waiting(Some(&writer), false), "the first check only measures");
        while stall.should_keep_waiting(Some(&writer), false) {}
        assert!(stall.should_keep_waiting(Some(&writer), true));
        assert!(!peer_read_all_output(Some(&writer)));
        reader.read_exact(&mut vec![0; 1 << 18]).await.unwrap();
        assert!(stall.should_keep_waiting(Some(&writer), false));
    }
}
