//! A proxy that passes every segment through a function, to imitate a queue manager that behaves differently
//! from the embedded one.

use std::io::{self, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use bytes::{Bytes, BytesMut};
use mq_wire::{Body, ControlFlags1, SegmentHeader, Writer, encode_segment};

use super::read_segment;

/// A decoded segment.
#[derive(Debug, Clone, PartialEq)]
pub struct Segment {
    /// The transport header.
    pub header: SegmentHeader,
    /// The content.
    pub body: Body,
}

/// Forwards connections to `target` until the test process exits, and returns the address to connect to.
///
/// `rewrite` sees the segments of both directions, except those of a split call, and may change them. If it
/// returns `false`, the connection is closed instead.
pub fn start_rewriting_proxy(
    target: SocketAddr,
    rewrite: impl Fn(&mut Segment) -> bool + Send + Sync + 'static,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let (address, rewrite) = (listener.local_addr()?, Arc::new(rewrite));
    let serve = move |client: TcpStream| -> io::Result<()> {
        let server = TcpStream::connect(target)?;
        for (from, to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
            to.set_nodelay(true)?;
            let rewrite = Arc::clone(&rewrite);
            thread::spawn(move || forward(from, to, &*rewrite));
        }
        Ok(())
    };
    // If the target refuses a connection, the client's is closed too.
    thread::spawn(move || listener.incoming().flatten().for_each(|client| drop(serve(client))));
    Ok(address)
}

fn forward(mut from: TcpStream, mut to: TcpStream, rewrite: &dyn Fn(&mut Segment) -> bool) {
    while let Some(mut bytes) = read_segment(&mut from).map(Bytes::from) {
        if let Some(original) = decode(&bytes) {
            let mut segment = original.clone();
            if !rewrite(&mut segment) {
                break;
            }
            if segment != original {
                bytes = encode(&segment);
            }
        }
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
}

fn decode(bytes: &Bytes) -> Option<Segment> {
    let (header, _) = SegmentHeader::peek(bytes, usize::MAX).ok()??;
    let is_whole = header.control_flags_1.contains(ControlFlags1::FIRST | ControlFlags1::LAST);
    if header.segment_type.is_call() && !is_whole {
        return None;
    }
    Some(Segment { header, body: Body::decode(&header, &bytes.slice(header.length()..), 12).ok()? })
}

fn encode(segment: &Segment) -> Bytes {
    let (mut body, mut bytes) = (BytesMut::new(), BytesMut::new());
    segment.body.encode(&mut Writer::new(&mut body, segment.header.coding()));
    encode_segment(&segment.header, &body, &mut bytes);
    bytes.freeze()
}
