//! Writes the traffic of a connection to a pcap file, with synthesised Ethernet, IP and TCP headers. Unlike a
//! live capture, this needs no privileges or interface, and drops no packets under load.
//!
//! The format: <https://www.ietf.org/archive/id/draft-ietf-opsawg-pcap-04.html>.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// The link type `LINKTYPE_ETHERNET`.
const ETHERNET: u32 = 1;
/// The maximum size of a record, in bytes.
const SNAPLEN: u32 = 65_535;
/// The maximum payload of a TCP segment over Ethernet, in bytes.
const SEGMENT_BYTES_MAX: usize = 1460;

const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const PSH: u8 = 0x08;
const ACK: u8 = 0x10;

/// A capture file.
#[derive(Debug)]
pub struct Capture {
    file: BufWriter<File>,
}

/// One connection in a capture.
#[derive(Debug, Clone)]
pub struct Flow {
    client: SocketAddrV4,
    server: SocketAddrV4,
    /// The next TCP sequence numbers of the client and the server.
    next_sequence: [u32; 2],
}

/// The side of a connection that sent a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sender {
    /// The side that connected.
    Client,
    /// The side that accepted the connection.
    Server,
}

impl Capture {
    /// Creates the file and writes the pcap header.
    pub fn create(path: &Path) -> io::Result<Self> {
        let mut file = BufWriter::new(File::create(path)?);
        file.write_all(&0xA1B2_C3D4_u32.to_le_bytes())?;
        file.write_all(&2_u16.to_le_bytes())?;
        file.write_all(&4_u16.to_le_bytes())?;
        for word in [0, 0, SNAPLEN, ETHERNET] {
            file.write_all(&word.to_le_bytes())?;
        }
        Ok(Self { file })
    }

    /// Records the three-way handshake of a new connection.
    pub fn record_connect(&mut self, client: SocketAddrV4, server: SocketAddrV4) -> io::Result<Flow> {
        let mut flow = Flow { client, server, next_sequence: [1000, 2000] };
        self.segment(&mut flow, Sender::Client, SYN, &[])?;
        self.segment(&mut flow, Sender::Server, SYN | ACK, &[])?;
        self.segment(&mut flow, Sender::Client, ACK, &[])?;
        Ok(flow)
    }

    /// Records data sent by `sender`.
    pub fn record_data(&mut self, flow: &mut Flow, sender: Sender, bytes: &[u8]) -> io::Result<()> {
        bytes.chunks(SEGMENT_BYTES_MAX).try_for_each(|chunk| self.segment(flow, sender, PSH | ACK, chunk))
    }

    /// Records a FIN from `sender`, and flushes the file.
    pub fn record_close(&mut self, flow: &mut Flow, sender: Sender) -> io::Result<()> {
        self.segment(flow, sender, FIN | ACK, &[])?;
        self.file.flush()
    }

    fn segment(&mut self, flow: &mut Flow, sender: Sender, flags: u8, payload: &[u8]) -> io::Result<()> {
        let (from, to, own, other) = match sender {
            Sender::Client => (flow.client, flow.server, 0, 1),
            Sender::Server => (flow.server, flow.client, 1, 0),
        };
        let acknowledged = if flags & ACK == 0 { 0 } else { flow.next_sequence[other] };
        let tcp = tcp_header(from, to, flow.next_sequence[own], acknowledged, flags);
        let length = 20 + tcp.len() + payload.len();
        let ip = ip_header(*from.ip(), *to.ip(), u16::try_from(length).map_err(io::Error::other)?);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_err(io::Error::other)?;
        let captured = u32::try_from(14 + length).map_err(io::Error::other)?;
        let seconds = u32::try_from(now.as_secs()).map_err(io::Error::other)?;
        for word in [seconds, now.subsec_micros(), captured, captured] {
            self.file.write_all(&word.to_le_bytes())?;
        }
        // The Ethernet header: zero MAC addresses, and the type IPv4.
        self.file.write_all(&[0; 12])?;
        self.file.write_all(&[0x08, 0x00])?;
        self.file.write_all(&ip)?;
        self.file.write_all(&tcp)?;
        self.file.write_all(payload)?;
        let sequence_length =
            u32::try_from(payload.len()).map_err(io::Error::other)? + u32::from(flags & (SYN | FIN) != 0);
        flow.next_sequence[own] = flow.next_sequence[own].wrapping_add(sequence_length);
        Ok(())
    }
}

/// Builds a TCP header. The checksum is left at 0, because analysers do not verify it by default.
fn tcp_header(from: SocketAddrV4, to: SocketAddrV4, sequence: u32, acknowledged: u32, flags: u8) -> [u8; 20] {
    let mut header = [0; 20];
    header[0..2].copy_from_slice(&from.port().to_be_bytes());
    header[2..4].copy_from_slice(&to.port().to_be_bytes());
    header[4..8].copy_from_slice(&sequence.to_be_bytes());
    header[8..12].copy_from_slice(&acknowledged.to_be_bytes());
    header[12] = 5 << 4;
    header[13] = flags;
    header[14..16].copy_from_slice(&u16::MAX.to_be_bytes());
    header
}

fn ip_header(from: Ipv4Addr, to: Ipv4Addr, length: u16) -> [u8; 20] {
    let mut header = [0; 20];
    header[0] = 0x45;
    header[2..4].copy_from_slice(&length.to_be_bytes());
    header[6] = 0x40;
    header[8] = 64;
    header[9] = 6;
    header[12..16].copy_from_slice(&from.octets());
    header[16..20].copy_from_slice(&to.octets());
    let sum: u32 = header.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
    let folded = (sum & 0xFFFF) + (sum >> 16);
    let checksum = !u16::try_from((folded & 0xFFFF) + (folded >> 16)).unwrap_or(0);
    header[10..12].copy_from_slice(&checksum.to_be_bytes());
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ip_header_checksum_is_valid() {
        let header = ip_header(Ipv4Addr::new(127, 0, 0, 1), Ipv4Addr::new(10, 1, 2, 3), 1500);
        let sum: u32 = header.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
        assert_eq!((sum & 0xFFFF) + (sum >> 16), 0xFFFF);
    }

    #[test]
    fn capture_has_one_record_per_segment() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.pcap");
        let mut capture = Capture::create(&path).unwrap();
        let [client, server] = [5000, 1414].map(|port| SocketAddrV4::new(Ipv4Addr::LOCALHOST, port));
        let mut flow = capture.record_connect(client, server).unwrap();
        capture.record_data(&mut flow, Sender::Client, &[7; 2000]).unwrap();
        capture.record_close(&mut flow, Sender::Server).unwrap();
        // Six segments: three for the handshake, two with data, and one FIN.
        assert_eq!(std::fs::read(&path).unwrap().len(), 24 + 6 * (16 + 54) + 2000);
        assert_eq!(flow.next_sequence, [1000 + 1 + 2000, 2000 + 1 + 1]);
    }
}
