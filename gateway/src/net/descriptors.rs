//! One budget of file descriptors for all sockets of the process, so that connections cannot starve the
//! store.
//!
//! ```text
//!  0                                      capacity   + overflow                      limit
//!  |  MQ clients, channels, devices, peers    | to be refused |  store, audit trail, admin  |
//! ```

use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Notify;

/// The descriptor budget of this process. It is unlimited until [`DescriptorBudget::use_process_limit`] is called.
pub(crate) static DESCRIPTORS: DescriptorBudget = DescriptorBudget::new(u64::MAX);

/// The reserve is a quarter of the limit, within these bounds, plus one descriptor for each journal segment.
const RESERVE_MIN: u64 = 48;
const RESERVE_MAX: u64 = 1_024;
/// The maximum number of sockets beyond the capacity that stay open long enough to be refused in their own
/// protocol.
const OVERFLOW_MAX: u64 = 64;

/// The purpose of a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SocketKind {
    /// Accepted on an MQ listener.
    Mq,
    /// Accepted on a device listener: native, MQTT or HTTP.
    Device,
    /// Opened by the service or by an administrator. It is counted, but never refused.
    Internal,
}

#[derive(Debug)]
pub(crate) struct DescriptorBudget {
    state: Mutex<State>,
    released: Notify,
}

#[derive(Debug)]
struct State {
    limit: u64,
    segments: u64,
    /// The number of open sockets, indexed by [`SocketKind`].
    used: [u64; 3],
    refused: u64,
}

/// Statistics of the descriptor budget.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) limit: u64,
    /// The number of sockets that may be open.
    pub(crate) capacity: u64,
    pub(crate) used: u64,
    /// The number of connections refused for lack of descriptors since startup.
    pub(crate) refused: u64,
}

/// One socket's part of the budget, released when it is dropped.
#[derive(Debug)]
pub(crate) struct DescriptorPermit {
    budget: &'static DescriptorBudget,
    kind: SocketKind,
}

impl State {
    fn reserve(&self) -> u64 {
        (self.limit / 4).clamp(RESERVE_MIN, RESERVE_MAX)
    }

    fn overflow(&self) -> u64 {
        (self.limit / 32).clamp(2, OVERFLOW_MAX)
    }

    /// Returns the number of sockets that may be open. Never zero, because a store that has used up the limit
    /// can shrink only if clients drain it.
    fn capacity(&self) -> u64 {
        self.limit.saturating_sub(self.reserve() + self.overflow() + self.segments).max(8)
    }

    /// Returns the number of sockets that listeners of this kind may have. An eighth is reserved for the
    /// other kind, so that MQ clients and devices cannot lock each other out.
    fn max_sockets_for(&self, kind: SocketKind) -> u64 {
        let [mq, devices, own] = self.used;
        let other = if kind == SocketKind::Mq { devices } else { mq };
        let capacity = self.capacity().saturating_sub(own);
        let guaranteed = capacity.div_ceil(8);
        capacity.saturating_sub(other.max(guaranteed)).max(guaranteed)
    }
}

impl DescriptorBudget {
    const fn new(limit: u64) -> Self {
        let state = State { limit, segments: 0, used: [0; 3], refused: 0 };
        Self { state: Mutex::new(state), released: Notify::const_new() }
    }

    /// Raises the open file limit as far as `sockets` requires and the system allows, and uses the result as
    /// the budget.
    pub(crate) fn use_process_limit(&self, sockets: u64) {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let current = current.unwrap_or(u64::MAX);
        // Double the number, because sockets that have not logged in and the store's segments need
        // descriptors too.
        let raised = (2 * (sockets + RESERVE_MAX)).min(maximum.unwrap_or(u64::MAX)).max(current);
        let outcome = setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum });
        self.state().limit = outcome.map_or(current, |()| raised);
    }

    /// Reserves descriptors for this many journal segments, which stay open.
    pub(crate) fn set_segments(&self, segments: u64) {
        self.state().segments = segments;
    }

    /// Returns the maximum number of connections that the admin listener may take from the reserve.
    pub(crate) fn admin_connections_max(&self) -> usize {
        let state = self.state();
        if state.reserve() == RESERVE_MAX { usize::MAX } else { (state.reserve() / 4) as usize }
    }

    /// Takes a slot for a file that the service can do without, if an eighth of the capacity then remains.
    pub(crate) fn take_spare(&'static self) -> Option<DescriptorPermit> {
        let Usage { capacity, used, .. } = self.usage();
        if used < capacity - capacity / 8 { self.take(SocketKind::Internal) } else { None }
    }

    /// Takes a slot, or returns `None` if both the listener's share and its overflow are used up.
    pub(crate) fn take(&'static self, kind: SocketKind) -> Option<DescriptorPermit> {
        let mut state = self.state();
        let fits = kind == SocketKind::Internal
            || state.used[kind as usize] < state.max_sockets_for(kind) + state.overflow() / 2;
        fits.then(|| {
            state.used[kind as usize] += 1;
            DescriptorPermit { budget: self, kind }
        })
    }

    /// Waits for a slot.
    pub(crate) async fn wait(&'static self, kind: SocketKind) -> DescriptorPermit {
        loop {
            let released = self.released.notified();
            match self.take(kind) {
                Some(slot) => return slot,
                None => released.await,
            }
        }
    }

    /// Returns `true` if the listeners of this kind exceed their share, not counting `evictable` sockets.
    pub(crate) fn is_exceeded(&self, kind: SocketKind, evictable: u64) -> bool {
        let state = self.state();
        state.used[kind as usize].saturating_sub(evictable) > state.max_sockets_for(kind)
    }

    pub(crate) fn count_refusal(&self) {
        self.state().refused += 1;
    }

    pub(crate) fn usage(&self) -> Usage {
        let state = self.state();
        let (limit, refused) = (state.limit, state.refused);
        Usage { limit, capacity: state.capacity(), used: state.used.iter().sum(), refused }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for DescriptorPermit {
    fn drop(&mut self) {
        self.budget.state().used[self.kind as usize] -= 1;
        self.budget.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(budget: &'static DescriptorBudget, kind: SocketKind) -> Vec<DescriptorPermit> {
        std::iter::from_fn(|| budget.take(kind)).collect()
    }

    #[test]
    fn listeners_respect_reserve_and_each_other() {
        static BUDGET: DescriptorBudget = DescriptorBudget::new(1_024);
        for (first, second) in [(SocketKind::Mq, SocketKind::Device), (SocketKind::Device, SocketKind::Mq)] {
            let (flood, others) = (take_all(&BUDGET, first), take_all(&BUDGET, second));
            assert_eq!((flood.len(), others.len()), (660, 108));
            assert_eq!(BUDGET.usage().used, 1_024 - 256);
            assert!(BUDGET.is_exceeded(first, 0) && !BUDGET.is_exceeded(first, 50));
        }
        assert_eq!(BUDGET.usage().used, 0);
    }

    #[test]
    fn segments_and_outgoing_sockets_reduce_listener_share() {
        static BUDGET: DescriptorBudget = DescriptorBudget::new(1_024);
        BUDGET.set_segments(300);
        let _own: Vec<_> = (0..36).map(|_| BUDGET.take(SocketKind::Internal).unwrap()).collect();
        assert_eq!(take_all(&BUDGET, SocketKind::Device).len(), 350 + 16);
    }
}
