//! Remembers what an HTTP device's polls have shown about the message that it keeps leaving unsettled. Nothing is stored,
//! because later polls show it again.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use mqe::{DeviceName, Uid};

/// The first redelivery that checks for a hidden proxy, unless the delivery limit is nearer.
const PROXY_CHECK_REDELIVERY: u8 = 5;
/// The number of times that each proxy test is sent, because an aborted poll can invalidate one.
pub(super) const TRIALS: u8 = 3;
const SUSPECT_REDELIVERIES: u8 = 2;

/// The latest redelivered message of each device.
#[derive(Debug, Default)]
pub(in crate::device) struct Redeliveries(Mutex<HashMap<DeviceName, History>>);

impl Redeliveries {
    /// Begins the history of a message. `failures_left` is the distance to the delivery limit, if there is one.
    pub(super) fn begin(&self, device: DeviceName, uid: Uid, failures_left: Option<u8>) {
        let latest = failures_left.unwrap_or(u8::MAX).saturating_sub(TRIALS - 1);
        let history = History {
            uid,
            count: 1,
            was_read: false,
            proxy_check: ProxyCheck::Due { at: PROXY_CHECK_REDELIVERY.min(latest), left: TRIALS },
            header_trials_left: TRIALS,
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
    proxy_check: ProxyCheck,
    header_trials_left: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProxyCheck {
    Due { at: u8, left: u8 },
    Found,
}

impl History {
    pub(super) fn add_redelivery(&mut self) {
        self.count = self.count.saturating_add(1);
    }

    /// Returns whether this redelivery must check for a hidden proxy.
    pub(super) fn take_proxy_check(&mut self) -> bool {
        match &mut self.proxy_check {
            ProxyCheck::Due { at, left: left @ 1.. } if self.count >= *at => {
                *left -= 1;
                true
            }
            _ => false,
        }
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

    /// Records the result of the check, and returns whether the proxy was unknown until now.
    pub(super) fn set_hidden_proxy(&mut self) -> bool {
        std::mem::replace(&mut self.proxy_check, ProxyCheck::Found) != ProxyCheck::Found
    }

    pub(super) fn has_hidden_proxy(&self) -> bool {
        self.proxy_check == ProxyCheck::Found
    }

    /// Returns whether the message has come back often enough to justify asking the device to keep or discard its body.
    pub(super) fn is_suspect(&self) -> bool {
        self.count >= SUSPECT_REDELIVERIES
    }
}
