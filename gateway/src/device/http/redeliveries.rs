//! Remembers what an HTTP device's polls have shown about the message that it keeps leaving unsettled. Nothing is stored,
//! because later polls show it again.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use mqe::{DeviceName, Uid};

/// The redelivery that checks for a hidden proxy, unless the delivery limit is nearer.
const PROXY_CHECK_REDELIVERY: u8 = 5;
const SUSPECT_REDELIVERIES: u8 = 2;

/// The latest redelivered message of each device.
#[derive(Debug, Default)]
pub(in crate::device) struct Redeliveries(Mutex<HashMap<DeviceName, History>>);

impl Redeliveries {
    /// Begins the history of a message. `failures_left` is the distance to the delivery limit, if there is one.
    pub(super) fn begin(&self, device: DeviceName, uid: Uid, failures_left: Option<u8>) {
        let at = PROXY_CHECK_REDELIVERY.min(failures_left.unwrap_or(u8::MAX));
        let history = History {
            uid,
            count: 1,
            was_read: false,
            proxy_check: ProxyCheck::Due { at },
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
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProxyCheck {
    Due { at: u8 },
    Sent,
    Found,
}

impl History {
    pub(super) fn add_redelivery(&mut self) {
        self.count = self.count.saturating_add(1);
    }

    /// Returns whether this redelivery must check for a hidden proxy. Only one does.
    pub(super) fn take_proxy_check(&mut self) -> bool {
        let is_due = matches!(self.proxy_check, ProxyCheck::Due { at } if self.count >= at);
        if is_due {
            self.proxy_check = ProxyCheck::Sent;
        }
        is_due
    }

    /// Records the result of the check, and returns whether that is news.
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
