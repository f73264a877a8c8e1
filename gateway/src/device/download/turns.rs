//! Keeps downloads from delaying the other connections of the runtime (devices.md#downloads).

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// The queue in which downloads wait before each chunk. Without it, a request would wait for a chunk of every download that is
/// ready, because the runtime runs tasks in order and rarely polls its sockets while it is busy.
#[derive(Debug, Clone)]
pub(crate) struct Turns(Arc<Semaphore>);

impl Turns {
    /// Allows as many turns at a time as half of the current runtime's workers.
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(Handle::current().metrics().num_workers().div_ceil(2))))
    }

    /// Waits for the earlier downloads, and then lets the runtime poll its sockets and run other tasks.
    pub(super) async fn wait(&self) {
        let Self(turns) = self.clone();
        // The turn has its own task, because a connection that is blocked in a write would not poll it and release the permit.
        let turn = tokio::spawn(async move {
            let _permit = turns.acquire().await;
            tokio::task::yield_now().await;
        });
        // It fails only when the runtime is stopping.
        let _ = turn.await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn other_task_runs_between_chunks() {
        let turns = Turns::new();
        let chunks = Arc::new(AtomicUsize::new(0));
        for _ in 0..200 {
            let turns = turns.clone();
            let chunks = Arc::clone(&chunks);
            tokio::spawn(async move {
                turns.wait().await;
                chunks.fetch_add(1, Ordering::Relaxed);
            });
        }
        let mut before = 0;
        while before < 200 {
            tokio::spawn(async {}).await.unwrap();
            let after = chunks.load(Ordering::Relaxed);
            assert!(after - before <= 2, "{before} to {after}");
            before = after;
        }
    }

    #[tokio::test]
    async fn download_that_is_not_polled_delays_no_other() {
        let turns = Turns::new();
        let mut stalled = Box::pin(turns.wait());
        assert!(stalled.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        tokio::time::timeout(std::time::Duration::from_secs(60), turns.wait()).await.unwrap();
    }
}
