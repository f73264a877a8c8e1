//! Remembers what an HTTP device's polls have shown about the message that it keeps leaving unsettled. Nothing is stored,
//! because later polls show it again.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use mqe::{DeviceName, Uid};

use super::proxy_check::{ProxyCheck, Trial};

/// The first redelivery that checks for a hidden proxy, unless the delivery limit is nearer.
const PROXY_CHECK_REDELIVERY: u8 = 5;
/// The number of times that a proxy is offered long headers, because an aborted poll can invalidate a trial.
pub(super) const HEADER_TRIALS: u8 = 3;
const SUSPECT_REDELIVERIES: u8 = 2;

/// The latest redelivered message of each device.
#[derive(Debug, Default)]
pub(in crate::device) struct Redeliveries(Mutex<HashMap<DeviceName, History>>);

impl Redeliveries {
    /// Begins the history of a message. `failures_left` is the distance to the delivery limit, if there is one.
    pub(super) fn begin(&self, device: DeviceName, uid: Uid, failures_left: Option<u8>) {
        // The failure of the previous delivery may not have been counted yet.
        let latest = failures_left.unwrap_or(u8::MAX).saturating_sub(1);
        let history = History {
            uid,
            count: 1,
            was_read: false,
            proxy_check: ProxyCheck::default(),
            first_proxy_trial: PROXY_CHECK_REDELIVERY.min(latest),
            header_trials_left: HEADER_TRIALS,
            has_open_offer: false,
        };
        self.lock().insert(device, history);
    }

    /// Returns `None` if the message has no history.
    pub(super) fn update<T>(
        &self,
        device: &DeviceName,
        uid: Uid,
        change: impl FnOnce(&mut History) -> T,
    ) -> Option<T> {
        self.lock().get_mut(device).filter(|history| history.uid == uid).map(change)
    }

    pub(super) fn end(&self, device: &DeviceName, uid: Uid) {
        let mut histories = self.lock();
        if histories.get(device).is_some_and(|history| history.uid == uid) {
            histories.remove(device);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<DeviceName, History>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
pub(super) struct History {
    uid: Uid,
    count: u8,
    /// Whether the device or its proxy has read a response to its end.
    pub(super) was_read: bool,
    /// Whether the body has been sent as a download since the device was last told to discard it.
    pub(super) has_open_offer: bool,
    pub(super) proxy_check: ProxyCheck,
    first_proxy_trial: u8,
    header_trials_left: u8,
}

impl History {
    /// Returns whether the previous delivery has shown a hidden proxy.
    pub(super) fn add_redelivery(&mut self) -> bool {
        self.count = self.count.saturating_add(1);
        self.proxy_check.end_trial()
    }

    /// Returns the trial with which this redelivery must check for a hidden proxy, if any.
    pub(super) fn begin_proxy_trial(&mut self) -> Option<Trial> {
        if self.count < self.first_proxy_trial {
            return None;
        }
        self.proxy_check.begin_trial()
    }

    /// Returns whether the proxy gets a further chance to read the message's long headers.
    pub(super) fn take_header_trial(&mut self) -> bool {
        let is_left = self.header_trials_left > 0;
        self.header_trials_left = self.header_trials_left.saturating_sub(1);
        is_left
    }

    /// Returns whether a device that has kept the body must discard it. One that refuses still gets every other delivery.
    pub(super) fn demands_discard(&self) -> bool {
        self.has_open_offer || !self.count.is_multiple_of(2)
    }

    /// Returns whether the message has come back often enough to justify asking the device to keep or discard its body.
    pub(super) fn is_suspect(&self) -> bool {
        self.count >= SUSPECT_REDELIVERIES
    }
}
