//! The thread-local state of a simulation: the random number generator, partitioned links, and the trace. A
//! simulation runs on one thread, and each thread runs at most one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, Weak};
use std::task::Waker;
use std::time::Duration;

use mq_wire::SegmentType;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use turmoil::net::TcpStream;

#[derive(Debug)]
struct Context {
    rng: StdRng,
    /// The open sockets, in the order in which they were opened.
    sockets: Vec<(IpAddr, Weak<Socket>)>,
    /// The number of times each link has been broken.
    link_breaks: BTreeMap<(IpAddr, IpAddr), u64>,
    trace: Vec<SentBytes>,
    trigger: Option<FaultTrigger>,
    /// The send buffer of each direction of a connection, by sender and receiver.
    buffers: BTreeMap<(SocketAddr, SocketAddr), Weak<Mutex<SendBuffer>>>,
    has_panicked: bool,
}

/// The bytes that one end has written and the other has not read.
#[derive(Debug, Default)]
pub(super) struct SendBuffer {
    pub(super) bytes: usize,
    pub(super) is_closed: bool,
    pub(super) writer: Option<Waker>,
}

/// A pending fault that fires after a number of sends on a link, while the last send's bytes are in flight.
#[derive(Debug, Clone, Copy)]
struct FaultTrigger {
    link: (IpAddr, IpAddr),
    target: TriggerFilter,
    sends: u64,
}

/// The kind of send that counts toward a fault trigger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TriggerFilter {
    All,
    /// MQCMIT requests and their replies.
    Commits,
}

impl TriggerFilter {
    fn matches(self, bytes: &[u8]) -> bool {
        let commits = [SegmentType::MQCMIT, SegmentType::MQCMIT_REPLY];
        // The type is the tenth byte of a segment header.
        let kind = bytes.get(9).filter(|_| bytes.starts_with(b"TSH"));
        self == Self::All || kind.is_some_and(|kind| commits.iter().any(|commit| commit.0 == *kind))
    }
}

/// A simulated socket, or `None` once it has been closed.
pub(super) type Socket = Mutex<Option<TcpStream>>;

/// A trace entry for one write to a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SentBytes {
    pub(crate) at: Duration,
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
    pub(crate) length: usize,
    pub(crate) checksum: u32,
}

thread_local! {
    static CONTEXT: RefCell<Option<Context>> = const { RefCell::new(None) };
}

/// Holds this thread's simulation context, and clears it on drop.
#[derive(Debug)]
pub(crate) struct Guard(());

impl Guard {
    pub(crate) fn begin(seed: u64) -> Self {
        let context = Context {
            rng: StdRng::seed_from_u64(seed),
            sockets: Vec::new(),
            link_breaks: BTreeMap::new(),
            trace: Vec::new(),
            trigger: None,
            buffers: BTreeMap::new(),
            has_panicked: false,
        };
        CONTEXT.with(|current| current.replace(Some(context)));
        Self(())
    }

    /// Takes the trace of all writes.
    pub(crate) fn trace(&self) -> Vec<SentBytes> {
        with_context(|context| std::mem::take(&mut context.trace)).unwrap_or_default()
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        CONTEXT.with(|current| current.replace(None));
    }
}

fn with_context<T>(f: impl FnOnce(&mut Context) -> T) -> Option<T> {
    CONTEXT.with(|current| current.borrow_mut().as_mut().map(f))
}

/// Returns a random number below `bound`.
pub(crate) fn random_below(bound: u64) -> u64 {
    with_context(|context| context.rng.random_range(0..bound)).unwrap_or_default()
}

/// Returns `true` with this probability in percent.
pub(super) fn chance(percent: u64) -> bool {
    random_below(100) < percent
}

pub(super) fn pick<T: Copy>(choices: &[T]) -> T {
    choices[random_below(choices.len() as u64) as usize]
}

/// Returns a random duration of up to `milliseconds_max`.
pub(crate) fn random_duration(milliseconds_max: u64) -> Duration {
    Duration::from_micros(random_below(milliseconds_max * 1000 + 1))
}

/// Fills `bytes` from the seeded generator. Returns `false` outside a simulation.
pub(crate) fn random(bytes: &mut [u8]) -> bool {
    with_context(|context| context.rng.fill_bytes(bytes)).is_some()
}

/// Registers a host's newly opened socket.
pub(super) fn register_socket(host: IpAddr, socket: &Arc<Socket>) {
    with_context(|context| {
        context.sockets.retain(|(_, socket)| socket.strong_count() > 0);
        context.sockets.push((host, Arc::downgrade(socket)));
    });
}

/// Returns the send buffer of one direction of a connection, which both ends share.
pub(super) fn send_buffer(from: SocketAddr, to: SocketAddr) -> Arc<Mutex<SendBuffer>> {
    let shared = |context: &mut Context| {
        context.buffers.retain(|_, buffer| buffer.strong_count() > 0);
        let buffer = context.buffers.get(&(from, to)).and_then(Weak::upgrade).unwrap_or_default();
        context.buffers.insert((from, to), Arc::downgrade(&buffer));
        buffer
    };
    with_context(shared).unwrap_or_default()
}

/// Records that a task has panicked, because its runtime would hide the panic.
pub(super) fn set_panicked() {
    with_context(|context| context.has_panicked = true);
}

pub(super) fn take_panic() -> bool {
    with_context(|context| std::mem::take(&mut context.has_panicked)).unwrap_or_default()
}

/// Returns a host's sockets, in the order in which they were opened.
pub(super) fn sockets(host: IpAddr) -> Vec<Arc<Socket>> {
    let host_sockets = |context: &mut Context| {
        let host_sockets = context.sockets.iter().filter(|(local, _)| *local == host);
        host_sockets.filter_map(|(_, socket)| socket.upgrade()).collect()
    };
    with_context(host_sockets).unwrap_or_default()
}

/// Records that a link was broken. Its existing connections no longer work, but neither end is notified.
pub(crate) fn record_link_break(a: IpAddr, b: IpAddr) {
    with_context(|context| *context.link_breaks.entry(link(a, b)).or_default() += 1);
}

/// Returns the number of times a link has been broken.
pub(super) fn link_break_count(a: IpAddr, b: IpAddr) -> u64 {
    with_context(|context| context.link_breaks.get(&link(a, b)).copied()).flatten().unwrap_or_default()
}

/// Arms the next fault to fire after `sends` matching sends on a link.
pub(crate) fn arm_trigger(a: IpAddr, b: IpAddr, target: TriggerFilter, sends: u64) {
    with_context(|context| context.trigger = Some(FaultTrigger { link: link(a, b), target, sends }));
}

/// Returns `true`, once, when the armed fault is due.
pub(crate) fn take_due_trigger() -> bool {
    with_context(|context| context.trigger.take_if(|trigger| trigger.sends == 0).is_some())
        .unwrap_or_default()
}

fn link(a: IpAddr, b: IpAddr) -> (IpAddr, IpAddr) {
    (a.min(b), a.max(b))
}

pub(super) fn record_send(from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
    let at = turmoil::sim_elapsed().unwrap_or_default();
    // The Date header of an HTTP response has the real time.
    let checksum = if from.port() == super::host::HTTP_PORT { 0 } else { crc32fast::hash(bytes) };
    let sent = SentBytes { at, from, to, length: bytes.len(), checksum };
    with_context(|context| {
        context.trace.push(sent);
        let on_link = |trigger: &&mut FaultTrigger| {
            trigger.link == link(from.ip(), to.ip()) && trigger.target.matches(bytes)
        };
        if let Some(trigger) = context.trigger.as_mut().filter(on_link) {
            trigger.sends = trigger.sends.saturating_sub(1);
        }
    });
}
