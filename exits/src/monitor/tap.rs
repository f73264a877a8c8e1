//! Samples the calls of exits. A sample shares its messages' bytes, and a call never waits for the reader.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;

use super::ExitMonitor;
use crate::chain::lock;
use crate::{ExitMessage, ExitResponse};

/// One call of an exit.
#[doc(hidden)]
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CallSample {
    pub exit: String,
    pub message_number: u64,
    pub before: ExitMessage,
    pub after: ExitMessage,
    pub emitted: Vec<ExitMessage>,
    /// The exit's response, or `None` if it failed.
    pub response: Option<ExitResponse>,
    /// The description of the failure, if there was one.
    pub failure: Option<String>,
    pub elapsed: Duration,
}

type Filter = Arc<dyn Fn(&ExitMessage) -> bool + Send + Sync>;

/// Receives samples until it is dropped.
#[doc(hidden)]
#[derive(Debug)]
pub struct Tap {
    /// The subscriptions' counts bound this channel.
    samples: mpsc::UnboundedReceiver<CallSample>,
    monitors: Vec<Arc<ExitMonitor>>,
}

impl Tap {
    /// Samples up to `count` calls of each exit, whose message matches `filter` before or after the call.
    pub(crate) fn new(monitors: Vec<Arc<ExitMonitor>>, count: usize, filter: &Filter) -> Self {
        let (sender, samples) = mpsc::unbounded_channel();
        for monitor in &monitors {
            let subscription =
                Subscription { sender: sender.clone(), remaining: count, filter: Arc::clone(filter) };
            monitor.taps.update(|all| all.push(subscription));
        }
        Self { samples, monitors }
    }

    /// Waits for a sample. Returns `None` once all exits have reached the count.
    pub async fn next(&mut self) -> Option<CallSample> {
        self.samples.recv().await
    }

    /// Returns a sample that has already been taken.
    pub fn try_next(&mut self) -> Option<CallSample> {
        self.samples.try_recv().ok()
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        self.samples.close();
        self.monitors.iter().for_each(|monitor| monitor.taps.update(|_| ()));
    }
}

/// The taps on one exit.
#[derive(Default)]
pub(crate) struct Taps {
    is_active: AtomicBool,
    subscriptions: Mutex<Vec<Subscription>>,
}

struct Subscription {
    sender: mpsc::UnboundedSender<CallSample>,
    remaining: usize,
    filter: Filter,
}

impl Taps {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    pub(crate) fn offer(&self, sample: &CallSample) {
        self.update(|all| {
            for tap in
                all.iter_mut().filter(|tap| (tap.filter)(&sample.before) || (tap.filter)(&sample.after))
            {
                tap.remaining -= 1;
                _ = tap.sender.send(sample.clone());
            }
        });
    }

    /// Changes the subscriptions, and removes those that are finished.
    fn update(&self, change: impl FnOnce(&mut Vec<Subscription>)) {
        let mut all = lock(&self.subscriptions);
        change(&mut all);
        all.retain(|tap| tap.remaining > 0 && !tap.sender.is_closed());
        self.is_active.store(!all.is_empty(), Relaxed);
    }
}
