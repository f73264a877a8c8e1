//! Paces the devices' puts to the capacity of their destination queue.
//!
//! The gateway responds to a put to a full queue with a delay of a second or more, during which the
//! application empties the queue and then idles. Waiting here instead resumes the devices as soon as there is
//! free space.

use std::sync::OnceLock;

use tokio::sync::Semaphore;

/// The queue's free capacity, in messages. It is zero until the queue's maximum depth is known.
#[derive(Debug)]
pub(super) struct QueueCapacity {
    free: Semaphore,
    capacity: OnceLock<usize>,
}

impl QueueCapacity {
    pub(super) fn new() -> Self {
        Self { free: Semaphore::new(0), capacity: OnceLock::new() }
    }

    pub(super) fn is_known(&self) -> bool {
        self.capacity.get().is_some()
    }

    /// Sets the capacity. Only the first call has an effect. `None` means unlimited.
    pub(super) fn set_capacity(&self, capacity: Option<usize>) {
        let unlimited = Semaphore::MAX_PERMITS / 2;
        if self.capacity.set(capacity.unwrap_or(unlimited).clamp(1, unlimited)).is_ok() {
            self.release(usize::MAX);
        }
    }

    /// Waits for free capacity, reserves it for up to `requested` messages, and returns the number reserved.
    /// Cancel safe.
    pub(super) async fn reserve(&self, requested: u64) -> u64 {
        if let Ok(first) = self.free.acquire().await {
            first.forget();
        }
        1 + self.free.forget_permits(requested.saturating_sub(1) as usize) as u64
    }

    /// Releases capacity for up to `count` messages, without exceeding the maximum.
    pub(super) fn release(&self, count: usize) {
        let capacity = self.capacity.get().copied().unwrap_or(0);
        self.free.add_permits(count.min(capacity.saturating_sub(self.free.available_permits())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reservations_never_exceed_capacity() {
        let queue = QueueCapacity::new();
        queue.set_capacity(Some(20));
        assert_eq!([queue.reserve(16).await, queue.reserve(16).await], [16, 4]);
        queue.release(3);
        assert_eq!(queue.reserve(16).await, 3);
        queue.release(usize::MAX);
        assert_eq!(queue.reserve(100).await, 20);
    }
}
