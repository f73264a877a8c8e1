//! A watch channel with ordered wake-ups.
//!
//! Unlike `tokio::sync::watch`, which assigns waiters to groups at random, it wakes waiters in the order in
//! which they began to wait. That keeps the simulation deterministic for a given seed.

use std::fmt::Debug;
use std::ops::Deref;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

/// The only sender of a channel. Dropping it closes the channel.
#[derive(Debug)]
pub(crate) struct Sender<T>(Arc<Shared<T>>);

/// A receiver that can read the value and wait for changes.
#[derive(Debug)]
pub(crate) struct Receiver<T>(Arc<Shared<T>>);

#[derive(Debug)]
struct Shared<T> {
    /// The latest value, and whether the sender was dropped.
    state: Mutex<State<T>>,
    changed: Notify,
}

#[derive(Debug)]
struct State<T> {
    value: T,
    is_closed: bool,
}

/// The sender was dropped before the awaited value appeared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Closed;

/// Creates a channel with an initial value.
pub(crate) fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let state = Mutex::new(State { value, is_closed: false });
    let shared = Arc::new(Shared { state, changed: Notify::new() });
    (Sender(Arc::clone(&shared)), Receiver(shared))
}

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A borrow of the value. It holds the channel's lock.
pub(crate) struct Ref<'a, T>(MutexGuard<'a, State<T>>);

impl<T> Deref for Ref<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.value
    }
}

impl<T> Sender<T> {
    /// Modifies the value and wakes all waiters.
    pub(crate) fn update(&self, change: impl FnOnce(&mut T)) {
        change(&mut self.0.lock().value);
        self.0.changed.notify_waiters();
    }

    /// Borrows the current value.
    pub(crate) fn get(&self) -> Ref<'_, T> {
        Ref(self.0.lock())
    }

    /// Creates another receiver.
    pub(crate) fn receiver(&self) -> Receiver<T> {
        Receiver(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.lock().is_closed = true;
        self.0.changed.notify_waiters();
    }
}

impl<T> Receiver<T> {
    /// Borrows the current value.
    pub(crate) fn get(&self) -> Ref<'_, T> {
        Ref(self.0.lock())
    }

    /// Waits until `check` returns `Some` for the current value. Cancel safe.
    pub(crate) async fn wait<R>(&self, check: impl Fn(&T) -> Option<R>) -> Result<R, Closed> {
        // Most waits are already over, and registering a waiter takes a lock that all connections share.
        if let Some(seen) = check(&self.get()) {
            return Ok(seen);
        }

        loop {
            let mut changed = pin!(self.0.changed.notified());
            // Register before checking the value, so that no change is missed.
            changed.as_mut().enable();
            {
                let state = self.0.lock();
                if let Some(seen) = check(&state.value) {
                    return Ok(seen);
                }
                if state.is_closed {
                    return Err(Closed);
                }
            }
            changed.await;
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wakes_waiters_in_order() {
        let (sender, receiver) = channel(0);
        let woken = Arc::new(Mutex::new(Vec::new()));
        let waiting: Vec<_> = (0..40)
            .map(|number| {
                let (receiver, woken) = (receiver.clone(), Arc::clone(&woken));
                tokio::spawn(async move {
                    receiver.wait(|value| (*value > 0).then_some(())).await.unwrap();
                    woken.lock().unwrap().push(number);
                })
            })
            .collect();
        tokio::task::yield_now().await;
        sender.update(|value| *value = 1);
        for one in waiting {
            one.await.unwrap();
        }
        assert_eq!(*woken.lock().unwrap(), (0..40).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn closed_channel_keeps_last_value() {
        let (sender, receiver) = channel(0);
        let waiting = tokio::spawn({
            let receiver = receiver.clone();
            async move { receiver.wait(|value| (*value == 2).then_some(())).await }
        });
        tokio::task::yield_now().await;
        sender.update(|value| *value = 1);
        drop(sender);
        assert_eq!(waiting.await.unwrap(), Err(Closed));
        assert_eq!(receiver.wait(|value| (*value == 1).then_some(7)).await, Ok(7));
        assert_eq!(*receiver.get(), 1);
    }
}
