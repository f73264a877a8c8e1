//! Runs a socket's slow operations concurrently, such as waits for the disk or the memory budget, so that one
//! conversation does not block the others.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// A set of futures that are polled together. There is at most one for each outstanding call.
pub(super) struct PendingOps<T> {
    futures: Vec<Pin<Box<dyn Future<Output = T> + Send>>>,
}

impl<T> PendingOps<T> {
    pub(super) fn new() -> Self {
        Self { futures: Vec::new() }
    }

    pub(super) fn push(&mut self, work: impl Future<Output = T> + Send + 'static) {
        self.futures.push(Box::pin(work));
    }

    /// Waits for the next future to complete. Never returns if the set is empty. Cancel safe.
    pub(super) async fn next(&mut self) -> T {
        poll_fn(|cx| {
            for index in 0..self.futures.len() {
                if let Poll::Ready(done) = self.futures[index].as_mut().poll(cx) {
                    drop(self.futures.swap_remove(index));
                    return Poll::Ready(done);
                }
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn yields_in_completion_order() {
        let mut ops = PendingOps::new();
        let (slow, waits) = oneshot::channel::<u32>();
        ops.push(async move { waits.await.unwrap() });
        ops.push(async { 2 });
        assert_eq!(ops.next().await, 2);
        slow.send(1).unwrap();
        assert_eq!(ops.next().await, 1);
        assert!(ops.futures.is_empty());
    }
}
