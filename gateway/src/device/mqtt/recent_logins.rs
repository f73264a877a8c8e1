//! Recognises a CONNECT that a later connection of the same device has overtaken.
//!
//! A device can give up a connection whose CONNECT is still on its way, and log in again. If the delayed packet asks
//! for a clean start, it would discard the session that the device is using, and so repeat QoS 2 messages in both
//! directions.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use mqe::{ConnId, DeviceName};

/// The recent logins that opened or resumed a persistent session.
#[derive(Debug, Default)]
pub(in crate::device) struct RecentLogins(Mutex<Logins>);

#[derive(Debug, Default)]
struct Logins {
    by_device: BTreeSet<(DeviceName, ConnId)>,
    by_time: VecDeque<(Instant, DeviceName, ConnId)>,
}

impl RecentLogins {
    /// Records a login, and forgets those that are older than `age_max`.
    pub(super) fn record(&self, device: DeviceName, conn: ConnId, now: Instant, age_max: Duration) {
        let mut logins = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some((_, device, conn)) = logins.by_time.pop_front_if(|(at, ..)| *at + age_max < now) {
            logins.by_device.remove(&(device, conn));
        }
        logins.by_device.insert((device, conn));
        logins.by_time.push_back((now, device, conn));
    }

    /// Returns whether the device has logged in on a connection that was opened after `conn`.
    pub(super) fn has_later(&self, device: DeviceName, conn: ConnId) -> bool {
        let logins = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        logins.by_device.range((device, conn)..=(device, ConnId(u64::MAX))).any(|(_, other)| *other != conn)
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
        logins.record(first, ConnId(5), start, age_max);
        assert_eq!([4, 5, 6].map(|conn| logins.has_later(first, ConnId(conn))), [true, false, false]);
        assert!(!logins.has_later(second, ConnId(4)));
        logins.record(second, ConnId(7), start + 2 * age_max, age_max);
        assert!(!logins.has_later(first, ConnId(4)));
    }
}
