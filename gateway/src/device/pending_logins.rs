//! Sockets that have not logged in yet. They do not count against the device limit, and the oldest is closed
//! when there are too many. A real device sends HELLO at once, so idle sockets cannot lock it out.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use mqe::ConnId;
use tokio::sync::oneshot;

/// The minimum capacity, however low the device limit is.
const CAPACITY_MIN: usize = 256;

#[derive(Debug)]
pub(super) struct PendingLogins {
    /// The pending sockets. Connection ids increase, so the first entry is the oldest.
    waiting: Mutex<BTreeMap<ConnId, oneshot::Sender<()>>>,
    waiting_max: usize,
}

/// A socket's entry in [`PendingLogins`], removed on drop.
#[derive(Debug)]
pub(super) struct PendingLogin<'a> {
    logins: &'a PendingLogins,
    conn: ConnId,
    evicted: oneshot::Receiver<()>,
}

impl PendingLogins {
    /// Creates a set that is large enough for `connections_max` devices to connect at once.
    pub(super) fn new(connections_max: u32) -> Self {
        Self { waiting: Mutex::default(), waiting_max: CAPACITY_MIN.max(connections_max as usize) }
    }

    /// Returns the number of sockets that have not logged in.
    pub(super) fn len(&self) -> u64 {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).len() as u64
    }

    /// Adds an accepted socket. Evicts the oldest one if the set is full, or if `lacks_descriptors` is set.
    pub(super) fn register(&self, conn: ConnId, lacks_descriptors: bool) -> PendingLogin<'_> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.len() >= self.waiting_max || lacks_descriptors {
            waiting.pop_first();
        }
        let (sender, evicted) = oneshot::channel();
        waiting.insert(conn, sender);
        PendingLogin { logins: self, conn, evicted }
    }
}

impl PendingLogin<'_> {
    /// Waits until this socket is evicted. Cancel safe.
    pub(super) async fn evicted(&mut self) {
        // Eviction is signalled by dropping the sender.
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for PendingLogin<'_> {
    fn drop(&mut self) {
        self.logins.waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.conn);
    }
}
