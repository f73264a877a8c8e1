//! Sockets that have not said who they are. They count against no limit of devices, and when there are too many the oldest
//! is closed: a device says HELLO at once, so sockets that say nothing cannot keep it out.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use mqe::ConnId;
use tokio::sync::oneshot;

/// So many may wait however few devices there may be.
const WAITING_MIN: usize = 256;

#[derive(Debug)]
pub(super) struct Lobby {
    /// The numbers of connections grow, so the first is the oldest.
    waiting: Mutex<BTreeMap<ConnId, oneshot::Sender<()>>>,
    waiting_max: usize,
}

/// A place in the lobby, until it is dropped.
#[derive(Debug)]
pub(super) struct Waiter<'a> {
    lobby: &'a Lobby,
    conn: ConnId,
    evicted: oneshot::Receiver<()>,
}

impl Lobby {
    /// For a fleet of so many, which may all come at once.
    pub(super) fn new(connections_max: u32) -> Self {
        Self { waiting: Mutex::default(), waiting_max: WAITING_MIN.max(connections_max as usize) }
    }

    /// The number of sockets in the lobby.
    pub(super) fn len(&self) -> u64 {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).len() as u64
    }

    /// Adds an accepted socket. If descriptors are `short`, it replaces the oldest one.
    pub(super) fn enter(&self, conn: ConnId, short: bool) -> Waiter<'_> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.len() >= self.waiting_max || short {
            waiting.pop_first();
        }
        let (stays, evicted) = oneshot::channel();
        waiting.insert(conn, stays);
        Waiter { lobby: self, conn, evicted }
    }
}

impl Waiter<'_> {
    /// Returns when its place was needed. Cancel safe.
    pub(super) async fn evicted(&mut self) {
        // Nothing is ever sent: the sender is dropped.
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.lobby.waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.conn);
    }
}
