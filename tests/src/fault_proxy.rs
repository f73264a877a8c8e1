//! A fault-injecting proxy in front of a queue manager that understands MQ segment boundaries.
//!
//! Once armed, it injects one fault. It can disconnect before the n-th request, drop that request's reply and
//! disconnect, turn a commit into a backout, report a successful commit as failed, or hold a request or reply
//! until the test releases it ([`HeldSegment`]). For a lasting difference in behaviour, see
//! [`start_rewriting_proxy`].

mod held;
mod rewriting;

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

pub use held::HeldSegment;
pub use rewriting::{Segment, start_rewriting_proxy};

use crate::wait;

/// A fault to inject. Requests are counted across all connections, starting when the fault is armed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Closes the connection instead of forwarding the n-th request.
    DisconnectBefore(u32),
    /// Forwards the n-th request, then closes the connection instead of forwarding the reply.
    DisconnectAfter(u32),
    /// Turns the n-th MQCMIT into a backout, and replies with reason 2003.
    BackOut(u32),
    /// Forwards the n-th MQCMIT, but replies with reason 2195, which leaves the outcome unknown to the
    /// client.
    ReportFailure(u32),
    /// Holds the n-th request in the proxy.
    HoldRequest(u32),
    /// Forwards the n-th request, and holds its reply in the proxy.
    HoldReply(u32),
    /// Holds the n-th segment from the server, whether or not it is a reply.
    HoldFromServer(u32),
    /// Holds the n-th MQCMIT in the proxy.
    HoldCommit(u32),
}

/// Completion and reason codes used in replies.
const MQCC_WARNING: u32 = 1;
const MQCC_FAILED: u32 = 2;
const MQRC_BACKED_OUT: u32 = 2003;
const MQRC_UNEXPECTED_ERROR: u32 = 2195;

/// Segment types of MQI calls and their replies.
const MQDISC: u8 = 0x82;
const MQCLOSE: u8 = 0x84;
const MQGET: u8 = 0x85;
const MQCMIT: u8 = 0x8A;
const MQBACK: u8 = 0x8B;
const MQCMIT_REPLY: u8 = 0x9A;
const MQCLOSE_REPLY: u8 = 0x94;
const MQBACK_REPLY: u8 = 0x9B;
const MQGET_REPLY: u8 = 0x95;
/// The offset of the segment type in a TSH and in a TSHM. The type follows the id, length and byte order. A
/// TSHM has a conversation id and a request id before the byte order.
const TYPE: [usize; 2] = [9, 17];
const HEADER: [usize; 2] = [28, 36];
/// Offsets in the API header, which follows the transport header and holds the length, completion code,
/// reason and handle.
const COMPLETION: usize = 4;
const REASON: usize = 8;
const HANDLE: usize = 12;

#[derive(Debug, Default)]
struct State {
    fault: Option<Fault>,
    /// The fault to arm after `fault` has fired. Counting restarts at that point.
    next_fault: Option<Fault>,
    requests: u32,
    commits: u32,
    server_segments: u32,
    all_fired: bool,
    held: Option<HeldSegment>,
    /// The number of connections that sent MQDISC, which commits implicitly, with an uncommitted get. Never
    /// reset.
    uncommitted_disconnects: u32,
}

/// A proxy that injects a [`Fault`] into MQ connections.
#[derive(Debug)]
pub struct FaultProxy {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

/// The action to take for a request.
enum Action {
    Pass,
    Disconnect,
    /// Forward the request, and disconnect instead of forwarding the reply.
    DropReply,
    BackOut,
    ReportFailure,
    /// Hold the request until the test releases or drops it.
    Hold,
    /// Forward the request, and hold the reply.
    HoldReply,
}

/// One proxied connection between a client and the queue manager.
#[derive(Debug)]
struct Connection {
    client: TcpStream,
    server: TcpStream,
    state: Arc<Mutex<State>>,
    drop_reply: AtomicBool,
    hold_reply: AtomicBool,
    /// Whether to keep the server connection open although the client has disconnected.
    client_detached: AtomicBool,
    closed: AtomicBool,
    /// Whether a message was retrieved since the last MQCMIT or MQBACK. `queue` is the handle of the unit's
    /// first get.
    has_uncommitted_get: AtomicBool,
    queue: AtomicU32,
    rewrite: Rewrite,
}

/// A pending change to a reply: the segment type to match, and the new completion and reason codes.
type Rewrite = Mutex<Option<(u8, u32, u32)>>;

impl FaultProxy {
    /// Listens on an ephemeral port and forwards connections to `target`.
    pub fn start(target: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let state: Arc<Mutex<State>> = Arc::default();
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if let Ok(server) = TcpStream::connect(target) {
                    let _ = serve(client, server, &shared);
                }
            }
        });
        Ok(Self { address, state })
    }

    /// Returns the address that clients connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Arms `fault` to fire once. If `then` is given, it is armed after `fault` has fired.
    pub fn arm(&self, fault: Fault, then: Option<Fault>) {
        lock_state(&self.state).arm(Some(fault), then);
    }

    /// Waits until a segment is held, and returns it.
    #[track_caller]
    pub fn wait_for_held(&self, within: Duration) -> HeldSegment {
        wait::until("a held segment", within, || self.try_held())
    }

    /// Returns the held segment, if there is one.
    pub fn try_held(&self) -> Option<HeldSegment> {
        lock_state(&self.state).held.take()
    }

    /// Returns the number of connections that sent MQDISC with an uncommitted get, which MQDISC would commit.
    pub fn uncommitted_disconnects(&self) -> u32 {
        lock_state(&self.state).uncommitted_disconnects
    }

    /// Returns `true` once all armed faults have fired.
    pub fn all_fired(&self) -> bool {
        lock_state(&self.state).all_fired
    }
}

fn lock_state(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl State {
    fn arm(&mut self, fault: Option<Fault>, next_fault: Option<Fault>) {
        let Self { held, uncommitted_disconnects, .. } = std::mem::take(self);
        *self = Self { fault, next_fault, held, uncommitted_disconnects, ..Self::default() };
    }

    /// Counts a segment from the server, and returns whether to hold it.
    fn should_hold_from_server(&mut self) -> bool {
        self.server_segments += 1;
        self.fault.take_if(|fault| *fault == Fault::HoldFromServer(self.server_segments)).is_some()
    }

    fn action_for_request(&mut self, kind: u8) -> Action {
        self.requests += 1;
        self.commits += u32::from(kind == MQCMIT);
        let (requests, commits) = (self.requests, self.commits);
        let action = match self.fault {
            Some(Fault::DisconnectBefore(n)) if n == requests => Action::Disconnect,
            Some(Fault::DisconnectAfter(n)) if n == requests => Action::DropReply,
            Some(Fault::BackOut(n)) if kind == MQCMIT && n == commits => Action::BackOut,
            Some(Fault::ReportFailure(n)) if kind == MQCMIT && n == commits => Action::ReportFailure,
            Some(Fault::HoldRequest(n)) if n == requests => Action::Hold,
            Some(Fault::HoldReply(n)) if n == requests => Action::HoldReply,
            Some(Fault::HoldCommit(n)) if kind == MQCMIT && n == commits => Action::Hold,
            _ => return Action::Pass,
        };
        self.arm(self.next_fault, None);
        self.all_fired = self.fault.is_none();
        action
    }
}

fn serve(client: TcpStream, server: TcpStream, state: &Arc<Mutex<State>>) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, from_server) = (client.try_clone()?, server.try_clone()?);
    let connection = Arc::new(Connection {
        client,
        server,
        state: Arc::clone(state),
        drop_reply: AtomicBool::default(),
        hold_reply: AtomicBool::default(),
        client_detached: AtomicBool::default(),
        closed: AtomicBool::default(),
        has_uncommitted_get: AtomicBool::default(),
        queue: AtomicU32::default(),
        rewrite: Rewrite::default(),
    });
    let replies = Arc::clone(&connection);
    thread::spawn(move || connection.forward_requests(from_client));
    thread::spawn(move || replies.forward_replies(from_server));
    Ok(())
}

impl Connection {
    fn forward_requests(self: &Arc<Self>, mut from_client: TcpStream) {
        while let Some(mut segment) = read_segment(&mut from_client) {
            let at = type_offset(&segment);
            self.track_request(&segment);
            let action = lock_state(&self.state).action_for_request(segment[at]);
            match action {
                Action::Pass => {}
                Action::Disconnect => break,
                Action::DropReply => self.drop_reply.store(true, Ordering::SeqCst),
                Action::BackOut => {
                    segment[at] = MQBACK;
                    self.rewrite(MQBACK_REPLY, MQCC_WARNING, MQRC_BACKED_OUT);
                }
                Action::ReportFailure => self.rewrite(MQCMIT_REPLY, MQCC_FAILED, MQRC_UNEXPECTED_ERROR),
                Action::HoldReply => self.hold_reply.store(true, Ordering::SeqCst),
                Action::Hold if self.hold(&segment) => {}
                Action::Hold => {
                    self.close();
                    return;
                }
            }
            if (&self.server).write_all(&segment).is_err() {
                break;
            }
        }
        // If the server connection is being kept open, the last reply closes it instead.
        if !self.client_detached.load(Ordering::SeqCst) {
            self.close();
        }
    }

    fn forward_replies(self: &Arc<Self>, mut from_server: TcpStream) {
        while let Some(mut segment) = read_segment(&mut from_server) {
            if self.drop_reply.load(Ordering::SeqCst) {
                break;
            }
            let at = type_offset(&segment);
            let kind = segment[at];
            if self.client_detached.load(Ordering::SeqCst) {
                match kind {
                    MQCLOSE_REPLY => continue,
                    _ => break,
                }
            }
            let rewrite = self
                .rewrite
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take_if(|(reply_type, ..)| *reply_type == kind);
            if let Some((_, completion, reason)) = rewrite {
                segment[at] = MQCMIT_REPLY;
                write_field(&mut segment, COMPLETION, completion);
                write_field(&mut segment, REASON, reason);
            }
            if kind == MQGET_REPLY && read_field(&segment, COMPLETION) != MQCC_FAILED {
                self.has_uncommitted_get.store(true, Ordering::SeqCst);
            }
            let should_hold = lock_state(&self.state).should_hold_from_server();
            if (should_hold || self.hold_reply.swap(false, Ordering::SeqCst)) && !self.hold(&segment) {
                break;
            }
            if (&self.client).write_all(&segment).is_err() {
                break;
            }
        }
        self.close();
    }

    fn track_request(&self, segment: &[u8]) {
        let in_unit = self.has_uncommitted_get.load(Ordering::SeqCst);
        match segment[type_offset(segment)] {
            MQGET if !in_unit => self.queue.store(read_field(segment, HANDLE), Ordering::SeqCst),
            MQCMIT | MQBACK => self.has_uncommitted_get.store(false, Ordering::SeqCst),
            MQDISC => lock_state(&self.state).uncommitted_disconnects += u32::from(in_unit),
            _ => {}
        }
    }

    /// Blocks until the test releases the segment. Returns `false` if the connection must be closed instead.
    fn hold(self: &Arc<Self>, segment: &[u8]) -> bool {
        let (release, released) = channel();
        lock_state(&self.state).held = Some(HeldSegment::new(self, segment, release));
        released.recv().is_ok()
    }

    fn rewrite(&self, kind: u8, completion: u32, reason: u32) {
        *self.rewrite.lock().unwrap_or_else(PoisonError::into_inner) = Some((kind, completion, reason));
    }

    fn close(&self) {
        let _ = self.client.shutdown(Shutdown::Both);
        let _ = self.server.shutdown(Shutdown::Both);
        self.closed.store(true, Ordering::SeqCst);
    }
}

/// Returns the offset of the segment type.
fn type_offset(segment: &[u8]) -> usize {
    TYPE[usize::from(segment[3] == b'M')]
}

/// Reads a field of the API header, in the segment's byte order.
fn read_field(segment: &[u8], field: usize) -> u32 {
    let header_kind = usize::from(segment[3] == b'M');
    let at = HEADER[header_kind] + field;
    let bytes = segment.get(at..at + 4).and_then(|bytes| bytes.try_into().ok()).unwrap_or_default();
    if segment[TYPE[header_kind] - 1] == 2 { u32::from_le_bytes(bytes) } else { u32::from_be_bytes(bytes) }
}

fn write_field(segment: &mut [u8], field: usize, value: u32) {
    let header_kind = usize::from(segment[3] == b'M');
    let at = HEADER[header_kind] + field;
    let little = segment[TYPE[header_kind] - 1] == 2;
    segment[at..at + 4].copy_from_slice(&if little { value.to_le_bytes() } else { value.to_be_bytes() });
}

/// Reads the next segment. Returns `None` at the end of the stream, or if the length is invalid.
fn read_segment(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut head = [0; 8];
    stream.read_exact(&mut head).ok()?;
    let length = u32::from_be_bytes([head[4], head[5], head[6], head[7]]) as usize;
    if !(HEADER[0]..=64 << 20).contains(&length) {
        return None;
    }
    let mut segment = vec![0; length];
    segment[..8].copy_from_slice(&head);
    stream.read_exact(&mut segment[8..]).ok()?;
    Some(segment)
}
