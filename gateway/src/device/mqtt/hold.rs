//! Withholds all deliveries for a while: after a session resumes, and between bursts.

use std::time::{Duration, Instant};

use super::subscriptions::Subscriptions;

/// The reason why a connection requests no messages.
#[derive(Default)]
pub(super) enum DeliveryHold {
    #[default]
    None,
    /// The client may not have registered its handlers yet. It has once it has subscribed to all `filters` again.
    Resuming { until: Instant, filters: Subscriptions },
    /// A burst has been sent. This is a time, because QoS 0 gives no sign that the client has read a message.
    Pausing { until: Instant },
}

impl DeliveryHold {
    pub(super) fn for_resumed_session(now: Instant, wait: Duration, filters: &Subscriptions) -> Self {
        if wait.is_zero() {
            Self::None
        } else {
            Self::Resuming { until: now + wait, filters: filters.clone() }
        }
    }

    /// Returns the time at which the hold ends, if there is one.
    pub(super) fn until(&self) -> Option<Instant> {
        match self {
            Self::None => None,
            Self::Resuming { until, .. } | Self::Pausing { until } => Some(*until),
        }
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if self.until().is_some_and(|until| until <= now) {
            *self = Self::None;
        }
    }

    /// Records that the client has subscribed to a filter, or unsubscribed from it.
    pub(super) fn renew(&mut self, filter: &str) {
        if let Self::Resuming { filters, .. } = self
            && filters.remove(filter)
            && filters.0.is_empty()
        {
            *self = Self::None;
        }
    }
}
