//! The memory budget for messages that are being received, shared by all listeners
//! (limits.md#incoming-messages).
//!
//! Bytes are charged as they arrive, so an idle upload costs only what it has sent. An upload may grow only
//! while its full length would fit alongside the other uploads' bytes. The upload that grew last can
//! therefore always finish, and partial messages cannot deadlock.
//!
//! A long message is received into a file (`spool`), and is charged only from when it is complete.

mod body;
mod spool;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use mq_wire::ReassemblyBuffer;
use tokio::sync::Notify;

pub(crate) use self::body::BodyError;
pub(crate) use self::spool::SPOOLED_BYTES_MIN;
use self::spool::Spool;
use crate::clock;
use crate::schema::IncomingReport;

/// Messages up to this length are charged but never wait, because they need little more memory than one read.
const SHORT_BYTES_MAX: usize = 128 * 1024;
/// The divisor for the reserve: the part of the budget that other uploads may hold while the longest messages
/// are received.
const RESERVE_DIVISOR: usize = 8;
/// The number of received bytes that counts as progress.
const PROGRESS_BYTES: usize = 1024;
/// The minimum size of a stalled upload that is aborted early when others wait for memory.
const EVICTED_BYTES_MIN: usize = 16 * 1024;
/// The minimum number of freed bytes that wakes waiting uploads. Smaller amounts are noticed within
/// [`RECHECK_INTERVAL`].
const WAKING_BYTES_MIN: usize = 64 * 1024;
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a complete message waits for memory while others take their turns.
pub(crate) const QUEUED_TIME_MAX: Duration = Duration::from_secs(300);

/// How long the joining of segments waits for memory, during which its source does nothing else.
const JOIN_WAIT_MAX: Duration = Duration::from_secs(10);
const JOIN_RECHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A handle to the memory budget. Clones share the same budget.
#[derive(Debug, Clone)]
pub(crate) struct IncomingBudget(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    bytes_max: usize,
    stall_max: Duration,
    usage: Mutex<IncomingReport>,
    released: Notify,
    spool: Arc<Spool>,
    /// The number of messages that have been loaded from their files.
    loads: AtomicU64,
    /// Held by the joined message that is next, so that two of them do not wait for each other.
    next_joined: tokio::sync::Mutex<()>,
}

/// The kind of sender, which decides how long its upload may wait.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SenderKind {
    /// Devices retry automatically, so they are refused promptly.
    Device,
    /// MQ applications, queue managers and peers expect flow control, and many treat a refusal as an error.
    Server,
}

impl SenderKind {
    /// Returns how long an upload waits for memory before it is refused.
    fn wait_max(self) -> Duration {
        Duration::from_secs(match self {
            Self::Device => 5,
            // MQ clients commonly wait a minute for a reply.
            Self::Server => 45,
        })
    }

    /// Returns how long an upload may make no progress while others wait for memory.
    pub(crate) fn contended_stall_max(self) -> Duration {
        Duration::from_secs(match self {
            Self::Device => 3,
            Self::Server => 10,
        })
    }
}

/// The reason an upload is aborted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UploadError {
    #[error("the memory for incoming messages ([limits] incoming_bytes_max) is in use; retry later")]
    NoMemory,
    #[error("a partly received message made no progress for {0} s; send it again")]
    Stalled(u64),
    #[error("cannot read a long message back from its temporary file; send it again")]
    Unreadable,
}

/// The input that a connection has buffered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PartialMessage {
    pub(crate) received: usize,
    /// The length of the complete message, as far as it is known.
    pub(crate) expected: usize,
}

/// Bytes that count against the budget until this is dropped.
#[derive(Debug)]
pub(crate) struct MemoryReservation {
    budget: IncomingBudget,
    bytes: usize,
}

/// Accounts for one connection's input, and decides when the connection may read.
#[derive(Debug)]
pub(crate) struct Upload {
    reservation: MemoryReservation,
    sender: SenderKind,
    state: State,
    /// The part of the connection's input that is received into files, and needs no memory.
    spooled: PartialMessage,
    /// Set while a complete message waits in its file.
    queued: Option<Box<QueuedSince>>,
}

#[derive(Debug)]
struct QueuedSince {
    /// When another message was last seen to get its turn, and the number of loads then.
    last_turn: Instant,
    loads: u64,
}

#[derive(Debug)]
enum State {
    /// No message is partly received, or the connection has paused its reads for another reason.
    Idle,
    /// A message is being received. `received` is its length at the time of the last progress.
    Receiving {
        last_progress: Instant,
        received: usize,
    },
    Waiting {
        since: Instant,
        partial: PartialMessage,
    },
}

impl IncomingBudget {
    /// Creates a budget whose temporary files are in `directory`.
    pub(crate) fn new(bytes_max: u64, stall_max: Duration, directory: PathBuf) -> Self {
        let usage = Mutex::new(IncomingReport { bytes_max, ..IncomingReport::default() });
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        Self(Arc::new(Shared {
            bytes_max,
            stall_max,
            usage,
            released: Notify::new(),
            spool: Spool::new(directory),
            loads: AtomicU64::new(0),
            next_joined: tokio::sync::Mutex::new(()),
        }))
    }

    pub(crate) fn upload(&self, sender: SenderKind) -> Upload {
        Upload {
            reservation: MemoryReservation { budget: self.clone(), bytes: 0 },
            sender,
            state: State::Idle,
            spooled: PartialMessage::default(),
            queued: None,
        }
    }

    /// Counts bytes that are already in memory, whether or not they fit.
    pub(crate) fn reserve(&self, bytes: usize) -> MemoryReservation {
        let mut charge = MemoryReservation { budget: self.clone(), bytes: 0 };
        charge.set(bytes);
        charge
    }

    /// Reserves memory for a message that is joined from stored segments. It goes ahead of the waiting uploads, and is never
    /// refused.
    pub(crate) async fn reserve_for_joining(&self, bytes: usize) -> MemoryReservation {
        let deadline = clock::instant() + JOIN_WAIT_MAX;
        let _turn = self.0.next_joined.lock().await;
        let reservation = self.reserve(bytes);
        let others = || self.usage().bytes as usize - bytes;
        while !self.fits(bytes, others()) && clock::instant() < deadline {
            clock::sleep_until(Some(clock::instant() + JOIN_RECHECK_INTERVAL)).await;
        }
        reservation
    }

    pub(crate) fn report(&self) -> IncomingReport {
        IncomingReport { disk_bytes: self.0.spool.bytes(), ..*self.usage() }
    }

    /// Returns whether a long message has lacked disk space or a file descriptor since the last call.
    pub(crate) fn take_spool_overflow(&self) -> bool {
        self.0.spool.take_overflow()
    }

    /// Returns `true` if any upload is waiting for memory.
    pub(crate) fn is_contended(&self) -> bool {
        self.usage().waiting > 0
    }

    /// Returns whether a message of this length can be completed while other uploads hold `others` bytes.
    ///
    /// The message must leave twice its length free, up to half the budget, for the copy that reassembles it
    /// and for shorter messages. A message too long for that rule fits once the others hold no more than the
    /// reserve.
    fn fits(&self, length: usize, others: usize) -> bool {
        let reserve = self.0.bytes_max / RESERVE_DIVISOR;
        let spare = length.saturating_mul(2).min(self.0.bytes_max / 2);
        let needed = length.saturating_add(spare).min(self.0.bytes_max - reserve);
        length <= SHORT_BYTES_MAX || others.saturating_add(needed) <= self.0.bytes_max
    }

    fn usage(&self) -> MutexGuard<'_, IncomingReport> {
        self.0.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MemoryReservation {
    pub(crate) fn is_long(&self) -> bool {
        self.bytes > SHORT_BYTES_MAX
    }

    fn set(&mut self, bytes: usize) {
        if bytes == self.bytes {
            return;
        }
        let before = std::mem::replace(&mut self.bytes, bytes);
        let mut usage = self.budget.usage();
        usage.bytes = usage.bytes + bytes as u64 - before as u64;
        let wakes = usage.waiting > 0 && before >= bytes + WAKING_BYTES_MIN;
        drop(usage);
        if wakes {
            self.budget.0.released.notify_waiters();
        }
    }

    /// Counts the bytes that have arrived, unless the rest of the message would not fit.
    fn try_set(&mut self, PartialMessage { received, expected }: PartialMessage) -> bool {
        if received <= self.bytes {
            self.set(received);
            return true;
        }
        let mut usage = self.budget.usage();
        let others = usage.bytes as usize - self.bytes;
        let fits = self.budget.fits(expected.max(received), others);
        if fits {
            (usage.bytes, self.bytes) = ((others + received) as u64, received);
        }
        fits
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Upload {
    /// Moves the long messages among a connection's input to disk, and loads a complete one if there is memory for it.
    /// Returns whether it has, so that the input must be parsed again. Call this before [`Self::may_read`].
    pub(crate) async fn spool<'a>(
        &mut self,
        input: PartialMessage,
        buffers: impl IntoIterator<Item = &'a mut ReassemblyBuffer>,
    ) -> Result<bool, UploadError> {
        self.spooled = PartialMessage::default();
        let mut long = Vec::new();
        for buffer in buffers {
            if buffer.expected() > SPOOLED_BYTES_MIN || buffer.moved_bytes() > 0 {
                long.push(buffer);
            }
        }
        if long.is_empty() {
            self.queued = None;
            return Ok(false);
        }
        // Boxed, so that idle connections reserve no space for it.
        Box::pin(self.spool_long(input, long)).await
    }

    /// Counts the buffered input, and returns whether the connection may read. `wants_input` is `false` if
    /// reads are paused for another reason. Call this before each read, and await [`Upload::watch`]
    /// concurrently with the read.
    pub(crate) fn may_read(&mut self, partial: PartialMessage, wants_input: bool) -> bool {
        let is_counted = self.reservation.try_set(self.in_memory(partial)) && self.queued.is_none();
        let state = match self.state {
            _ if partial.received == 0 || !wants_input => State::Idle,
            State::Waiting { since, .. } if !is_counted => State::Waiting { since, partial },
            _ if !is_counted => State::Waiting { since: clock::instant(), partial },
            State::Receiving { received, .. }
                if (received..received + PROGRESS_BYTES).contains(&partial.received) =>
            {
                return true;
            }
            _ => State::Receiving { last_progress: clock::instant(), received: partial.received },
        };
        self.set_state(state);
        wants_input && is_counted
    }

    /// Returns `Ok` when a waiting upload may continue, and an error when the upload must be aborted. Cancel
    /// safe.
    pub(crate) async fn watch(&mut self) -> Result<(), UploadError> {
        // Boxed, so that idle connections reserve no space for the timers.
        let outcome = match self.state {
            State::Idle => std::future::pending().await,
            State::Receiving { last_progress, .. } => Err(Box::pin(self.wait_for_stall(last_progress)).await),
            State::Waiting { since, partial } => Box::pin(self.wait_for_memory(since, partial)).await,
        };
        self.set_state(State::Idle);
        outcome
    }

    /// Runs one read under the budget, for connections that wait for nothing else.
    pub(crate) async fn read<T>(
        &mut self,
        partial: PartialMessage,
        read: impl Future<Output = T>,
    ) -> Result<T, UploadError> {
        while !self.may_read(partial, true) {
            self.watch().await?;
        }
        tokio::select! {
            biased;
            read = read => Ok(read),
            Err(error) = self.watch() => Err(error),
        }
    }

    /// Records that a message of this length is complete. A long one counts until the returned reservation is
    /// dropped, which the caller does once the message is stored or refused.
    pub(crate) fn complete(&mut self, bytes: usize) -> Option<MemoryReservation> {
        self.set_state(State::Idle);
        (bytes > SHORT_BYTES_MAX).then(|| {
            let counted = bytes.min(self.reservation.bytes);
            self.reservation.bytes -= counted;
            let mut charge = MemoryReservation { budget: self.reservation.budget.clone(), bytes: counted };
            charge.set(bytes);
            charge
        })
    }

    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting { .. })
    }

    async fn spool_long(
        &mut self,
        input: PartialMessage,
        buffers: Vec<&mut ReassemblyBuffer>,
    ) -> Result<bool, UploadError> {
        let shared = Arc::clone(&self.reservation.budget.0);
        let mut complete = None;
        for buffer in buffers {
            if buffer.is_complete() {
                complete = (buffer.moved_bytes() > 0).then_some(buffer);
            } else if shared.spool.drain(buffer).await {
                self.spooled.received += buffer.len();
                self.spooled.expected += buffer.expected();
            }
        }

        let queued = self.queued.take();
        let Some(buffer) = complete else { return Ok(false) };
        if !self.reservation.try_set(self.in_memory(input)) {
            let first =
                || Box::new(QueuedSince { last_turn: clock::instant(), loads: shared.loads.load(Relaxed) });
            self.queued = Some(queued.unwrap_or_else(first));
            return Ok(false);
        }
        shared.loads.fetch_add(1, Relaxed);
        shared.spool.load(buffer).await.map_err(|error| {
            tracing::warn!(%error, "cannot read a long upload from disk");
            UploadError::Unreadable
        })?;
        Ok(true)
    }

    fn in_memory(&self, input: PartialMessage) -> PartialMessage {
        PartialMessage {
            received: input.received.saturating_sub(self.spooled.received),
            expected: input.expected.saturating_sub(self.spooled.expected),
        }
    }

    /// Returns the end of a wait for memory. A complete message would be costly to send again, so it waits while the queue moves.
    fn wait_deadline(&mut self, since: Instant) -> Instant {
        let Some(queued) = &mut self.queued else { return since + self.sender.wait_max() };
        let loads = self.reservation.budget.0.loads.load(Relaxed);
        if queued.loads != loads {
            **queued = QueuedSince { last_turn: clock::instant(), loads };
        }
        (queued.last_turn + SenderKind::Server.wait_max()).min(since + QUEUED_TIME_MAX)
    }

    fn set_state(&mut self, state: State) {
        let was_waiting = self.is_waiting();
        self.state = state;
        if was_waiting != self.is_waiting() {
            let mut usage = self.reservation.budget.usage();
            usage.waiting = if was_waiting { usage.waiting - 1 } else { usage.waiting + 1 };
        }
    }

    async fn wait_for_stall(&self, last_progress: Instant) -> UploadError {
        let budget = &self.reservation.budget;
        let deadline = last_progress + budget.0.stall_max;
        let mut check_at = match self.reservation.bytes {
            ..EVICTED_BYTES_MIN => deadline,
            _ => last_progress + self.sender.contended_stall_max(),
        };
        loop {
            clock::sleep_until(Some(check_at.min(deadline))).await;
            let now = clock::instant();
            if now >= deadline || budget.is_contended() {
                budget.usage().stalled += 1;
                return UploadError::Stalled((now - last_progress).as_secs());
            }
            check_at = now + RECHECK_INTERVAL;
        }
    }

    async fn wait_for_memory(&mut self, since: Instant, partial: PartialMessage) -> Result<(), UploadError> {
        let budget = self.reservation.budget.clone();
        loop {
            let released = budget.0.released.notified();
            if self.reservation.try_set(self.in_memory(partial)) {
                return Ok(());
            }
            let deadline = self.wait_deadline(since);
            let now = clock::instant();
            if now >= deadline {
                budget.usage().refused += 1;
                return Err(UploadError::NoMemory);
            }
            tokio::select! {
                biased;
                () = released => {}
                () = clock::sleep_until(Some(deadline.min(now + RECHECK_INTERVAL))) => {}
            }
        }
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.set_state(State::Idle);
    }
}

#[cfg(test)]
mod tests;
