//! Recognises a CONNECT that a later connection of the same device has overtaken.
//!
//! A device can give up a connection whose CONNECT is still on its way, and log in again. If the delayed packet asks
//! for a clean start, it would discard the session that the device is using, and so repeat QoS 2 messages in both
//! directions.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use mqe::DeviceName;

use crate::net::OpeningOrder;

/// The recent logins that opened or resumed a persistent session.
#[derive(Debug, Default)]
pub(in crate::device) struct RecentLogins(Mutex<Logins>);

#[derive(Debug, Default)]
struct Logins {
    by_device: BTreeSet<(DeviceName, OpeningOrder)>,
    by_time: VecDeque<(Instant, DeviceName, OpeningOrder)>,
}

impl RecentLogins {
    /// Records a login, and forgets those that are older than `age_max`.
    pub(super) fn record(&self, device: DeviceName, opened: OpeningOrder, now: Instant, age_max: Duration) {
        let mut logins = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some((_, device, opened)) = logins.by_time.pop_front_if(|(at, ..)| *at + age_max < now) {
            logins.by_device.remove(&(device, opened));
        }
        logins.by_device.insert((device, opened));
        logins.by_time.push_back((now, device, opened));
    }

    /// Returns whether the device has logged in on a connection that is later than `opened`.
    pub(super) fn has_later(&self, device: DeviceName, opened: OpeningOrder) -> bool {
        let logins = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut later = logins.by_device.range((Bound::Excluded((device, opened)), Bound::Unbounded));
        later.next().is_some_and(|(other, _)| *other == device)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_later_logins_of_the_device_count() {
        let [first, second] = ["A", "B"].map(|name| name.parse().unwrap());
        let logins = RecentLogins::default();
        let start = crate::clock::instant();
        let age_max = Duration::from_secs(10);
        let order: [_; 4] = std::array::from_fn(|_| OpeningOrder::next());
        logins.record(first, order[1], start, age_max);
        assert_eq!(order.map(|opened| logins.has_later(first, opened)), [true, false, false, false]);
        assert!(!logins.has_later(second, order[0]));
        logins.record(second, order[3], start + 2 * age_max, age_max);
        assert!(!logins.has_later(first, order[0]));
    }
}
