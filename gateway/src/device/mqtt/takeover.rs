//! Session takeover: a device's new connection waits until its earlier ones have processed the input that has
//! already arrived.
//!
//! The login closes the earlier connection, which would otherwise lose its last publications and its
//! DISCONNECT. Only a client with valid credentials may wait, because the wait reveals the earlier connection
//! and changes how it treats a full queue.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use mqe::{ConnId, DeviceName};
use tokio::sync::{Notify, oneshot};

/// A newer connection that is waiting. Dropping the sender lets it proceed.
pub(super) type TakeoverWaiter = oneshot::Sender<()>;

/// The MQTT connections that have sent CONNECT.
#[derive(Debug, Default)]
pub(in crate::device) struct TakeoverRegistry(Mutex<BTreeMap<(DeviceName, ConnId), Entry>>);

#[derive(Debug)]
struct Entry {
    requested: Arc<Notify>,
    waiters: Vec<TakeoverWaiter>,
}

/// A connection's entry in [`TakeoverRegistry`], removed on drop.
pub(super) struct TakeoverTicket<'a> {
    takeovers: &'a TakeoverRegistry,
    key: (DeviceName, ConnId),
    takeover_requested: Arc<Notify>,
}

impl TakeoverRegistry {
    /// Returns whether the device has a connection.
    pub(super) fn contains(&self, device: DeviceName) -> bool {
        self.entries().range((device, ConnId(0))..=(device, ConnId(u64::MAX))).next().is_some()
    }

    /// Adds a connection. The returned future completes when the device's other connections have caught up or
    /// closed, or at once if `waits` is `false`.
    pub(super) fn register(
        &self,
        device: DeviceName,
        conn: ConnId,
        waits: bool,
    ) -> (TakeoverTicket<'_>, impl Future<Output = ()> + use<>) {
        let mut entries = self.entries();
        let mut others = entries.range_mut((device, ConnId(0))..=(device, ConnId(u64::MAX)));
        // Wait for the oldest and the newest. The newest has waited for those in between, but its login may
        // still fail.
        let waits = [others.next(), others.next_back()].map(|other| {
            let ((_, entry), (successor, wait)) = (other.filter(|_| waits)?, oneshot::channel());
            entry.waiters.retain(|successor| !successor.is_closed());
            entry.waiters.push(successor);
            entry.requested.notify_one();
            Some(wait)
        });
        let (key, requested) = ((device, conn), Arc::<Notify>::default());
        entries.insert(key, Entry { requested: Arc::clone(&requested), waiters: Vec::new() });
        let caught_up = async {
            for wait in waits.into_iter().flatten() {
                // Completion is signalled by dropping the sender.
                let _ = wait.await;
            }
        };
        (TakeoverTicket { takeovers: self, key, takeover_requested: requested }, caught_up)
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<(DeviceName, ConnId), Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TakeoverTicket<'_> {
    /// Waits until a newer connection starts waiting for this one. Cancel safe.
    pub(super) async fn takeover_requested(&self) {
        self.takeover_requested.notified().await;
    }

    /// Removes and returns the connections that wait for this one.
    pub(super) fn take_waiters(&self) -> Vec<TakeoverWaiter> {
        let mut entries = self.takeovers.entries();
        entries.get_mut(&self.key).map(|entry| std::mem::take(&mut entry.waiters)).unwrap_or_default()
    }
}

impl Drop for TakeoverTicket<'_> {
    fn drop(&mut self) {
        self.takeovers.entries().remove(&self.key);
    }
}
