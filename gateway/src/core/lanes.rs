//! The core's input queues, or lanes: control, completion and request. Separate lanes keep a flood of puts from
//! delaying confirms, while commands from one connection stay in order.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;

use tokio::sync::mpsc;

/// The priority queue ("lane") for a kind of command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Shutdown, administration and disconnects.
    Control,
    /// Commands that free resources: confirm, commit and back-out.
    Completion,
    /// Commands that use resources: put, get and open.
    Request,
}

const LANES: usize = 3;

/// The capacity of each command queue. Senders wait when it is full.
const LANE_COMMANDS_MAX: [usize; LANES] = [256, 4096, 4096];

/// The maximum number of commands taken from each queue in one pass, which sets the ratio between the queues.
const LANE_WEIGHTS: [usize; LANES] = [32, 128, 64];

/// The error returned once the core has stopped accepting commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the service is stopping")]
pub(crate) struct Stopped;

/// A queued command, with the guard that counts it for its connection.
struct QueuedCommand<C> {
    command: C,
    guard: QueuedGuard,
}

/// Counts a connection's command as queued until the core has applied it.
struct QueuedGuard {
    waiting: Arc<[AtomicU32; LANES]>,
    lane: usize,
}

impl Drop for QueuedGuard {
    fn drop(&mut self) {
        self.waiting[self.lane].fetch_sub(1, Ordering::AcqRel);
    }
}

/// The sending half of the command queues, for one connection.
pub(crate) struct LaneSender<C> {
    senders: [mpsc::Sender<QueuedCommand<C>>; LANES],
    waiting: Arc<[AtomicU32; LANES]>,
}

impl<C> LaneSender<C> {
    /// Returns whether the core has stopped receiving.
    pub(crate) fn is_closed(&self) -> bool {
        self.senders[0].is_closed()
    }

    /// Returns a sender for another connection. Commands stay in order only within one connection.
    pub(crate) fn for_connection(&self) -> Self {
        Self { senders: self.senders.clone(), waiting: Arc::default() }
    }

    /// Sends a command on the queue `lane`, or on the queue that already holds commands from this connection.
    ///
    /// Using two queues could reorder the commands: a higher-priority queue overtakes, and so can a
    /// lower-priority one when the other has a backlog.
    pub(crate) async fn send(&self, lane: Lane, command: C) -> Result<(), Stopped> {
        let in_use = (0..LANES).find(|index| self.waiting[*index].load(Ordering::Acquire) > 0);
        let lane = in_use.unwrap_or(lane as usize);
        self.waiting[lane].fetch_add(1, Ordering::AcqRel);
        let guard = QueuedGuard { waiting: Arc::clone(&self.waiting), lane };
        self.senders[lane].send(QueuedCommand { command, guard }).await.map_err(|_| Stopped)
    }
}

impl<C> std::fmt::Debug for LaneSender<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LaneSender").field("waiting", &self.waiting).finish_non_exhaustive()
    }
}

/// The receiving half of the command queues.
pub(crate) struct Lanes<C> {
    receivers: [mpsc::Receiver<QueuedCommand<C>>; LANES],
    /// The command that `ready` received, held until the next call to `drain_weighted`.
    first: Option<QueuedCommand<C>>,
}

/// Creates the command queues, and returns their sending and receiving halves.
pub(crate) fn lanes<C>() -> (LaneSender<C>, Lanes<C>) {
    let (control, control_rx) = mpsc::channel(LANE_COMMANDS_MAX[0]);
    let (completion, completion_rx) = mpsc::channel(LANE_COMMANDS_MAX[1]);
    let (request, request_rx) = mpsc::channel(LANE_COMMANDS_MAX[2]);
    let sender = LaneSender { senders: [control, completion, request], waiting: Arc::default() };
    (sender, Lanes { receivers: [control_rx, completion_rx, request_rx], first: None })
}

impl<C> Lanes<C> {
    /// Waits until a command is available. Returns `false` if all senders were dropped. Cancel safe.
    pub(crate) async fn ready(&mut self) -> bool {
        if self.first.is_some() {
            return true;
        }
        let receivers = &mut self.receivers;
        let first = poll_fn(|cx| {
            let mut open = false;
            for receiver in receivers.iter_mut() {
                match receiver.poll_recv(cx) {
                    Poll::Ready(Some(waiting)) => return Poll::Ready(Some(waiting)),
                    Poll::Ready(None) => {}
                    Poll::Pending => open = true,
                }
            }
            if open { Poll::Pending } else { Poll::Ready(None) }
        });
        self.first = first.await;
        self.first.is_some()
    }

    /// Makes one weighted pass over the queues, and returns the number of commands applied. Each command
    /// counts as queued for its connection until `apply` returns.
    pub(crate) fn drain_weighted(&mut self, mut apply: impl FnMut(C)) -> usize {
        let mut taken = 0;
        let mut one = |QueuedCommand { command, guard }: QueuedCommand<C>| {
            apply(command);
            drop(guard);
            taken += 1;
        };
        if let Some(first) = self.first.take() {
            one(first);
        }
        for (receiver, limit) in self.receivers.iter_mut().zip(LANE_WEIGHTS) {
            for _ in 0..limit {
                let Ok(waiting) = receiver.try_recv() else { break };
                one(waiting);
            }
        }
        taken
    }
}

impl<C> std::fmt::Debug for Lanes<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lanes").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn priority_applies_only_across_connections() {
        let (sender, mut lanes) = lanes();
        let (one, two) = (sender.for_connection(), sender.for_connection());
        one.send(Lane::Request, "one put").await.unwrap();
        one.send(Lane::Completion, "one commit").await.unwrap();
        two.send(Lane::Completion, "two confirm").await.unwrap();
        let mut seen = Vec::new();
        assert!(lanes.ready().await);
        lanes.drain_weighted(|command| seen.push(command));
        assert_eq!(seen, ["two confirm", "one put", "one commit"]);
        one.send(Lane::Completion, "one commit again").await.unwrap();
        two.send(Lane::Request, "two put").await.unwrap();
        seen.clear();
        lanes.drain_weighted(|command| seen.push(command));
        assert_eq!(seen, ["one commit again", "two put"]);
    }

    #[tokio::test]
    async fn backlog_does_not_reorder_connection() {
        let (sender, mut lanes) = lanes();
        let (others, mine) = (sender.for_connection(), sender.for_connection());
        for _ in 0..200 {
            others.send(Lane::Completion, "confirm of another").await.unwrap();
        }
        mine.send(Lane::Completion, "my unlock").await.unwrap();
        mine.send(Lane::Request, "my lock").await.unwrap();
        let mut seen = Vec::new();
        while lanes.drain_weighted(|command| seen.push(command)) > 0 {}
        let mine: Vec<_> = seen.into_iter().filter(|command| command.starts_with("my")).collect();
        assert_eq!(mine, ["my unlock", "my lock"]);
    }

    #[tokio::test]
    async fn queues_are_drained_by_weight() {
        let (sender, mut lanes) = lanes();
        let puts = sender.for_connection();
        for _ in 0..500 {
            puts.send(Lane::Request, Lane::Request).await.unwrap();
        }
        let confirms = sender.for_connection();
        for _ in 0..500 {
            confirms.send(Lane::Completion, Lane::Completion).await.unwrap();
        }
        let mut seen = Vec::new();
        lanes.drain_weighted(|command| seen.push(command));
        let count = |lane| seen.iter().filter(|seen| **seen == lane).count();
        assert_eq!((count(Lane::Completion), count(Lane::Request)), (128, 64));
    }
}
