//! Recognises a CONNECT that a later connection of the same device has overtaken.
//!
//! A device can give up a connection whose CONNECT is still on its way, and log in again. If the delayed packet asks
//! for a clean start, it would discard the session that the device is using, and so repeat QoS 2 messages in both
//! directions.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::{Duration, Instant};

use mqe::DeviceName;
use mqe::area::SessionParams;

use crate::net::OpeningOrder;

/// The position of an MQTT login among the others.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoginOrder {
    pub(crate) opened: OpeningOrder,
    /// The longest time for which the login of an earlier connection can still arrive.
    pub(crate) delay_max: Duration,
}

/// The recent logins that opened or resumed a persistent session. The limit on the login rate bounds their number.
#[derive(Debug, Default)]
pub(in crate::core) struct RecentLogins {
    by_device: BTreeSet<(DeviceName, OpeningOrder)>,
    by_expiry: VecDeque<(Instant, DeviceName, OpeningOrder)>,
}

impl RecentLogins {
    /// Records an authenticated login. Returns `false` if it would discard the session of a later connection.
    pub(super) fn admit(
        &mut self,
        device: DeviceName,
        order: LoginOrder,
        join: &SessionParams,
        now: Instant,
    ) -> bool {
        while let Some((_, device, opened)) = self.by_expiry.pop_front_if(|(expiry, ..)| *expiry < now) {
            self.by_device.remove(&(device, opened));
        }
        if join.clean && self.has_later(device, order.opened) {
            return false;
        }
        if join.expiry_s > 0 {
            self.by_device.insert((device, order.opened));
            self.by_expiry.push_back((now + order.delay_max, device, order.opened));
        }
        true
    }

    fn has_later(&self, device: DeviceName, opened: OpeningOrder) -> bool {
        let mut later = self.by_device.range((Bound::Excluded((device, opened)), Bound::Unbounded));
        later.next().is_some_and(|(other, _)| *other == device)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_later_session_stops_a_clean_start() {
        let [first, second, third] = std::array::from_fn(|_| OpeningOrder::next());
        let mut logins = RecentLogins::default();
        let start = crate::clock::instant();
        for (case, device, opened, clean, expiry_s, seconds, is_admitted) in [
            ("the persistent session", "B", second, true, 60, 0, true),
            ("an earlier clean start", "B", first, true, 60, 1, false),
            ("an earlier resumption", "B", first, false, 60, 1, true),
            ("another device", "A", first, true, 0, 1, true),
            ("a later clean start", "B", third, true, 0, 9, true),
            ("after the time limit", "B", first, true, 0, 11, true),
        ] {
            let mut join = SessionParams::default();
            join.clean = clean;
            join.expiry_s = expiry_s;
            let order = LoginOrder { opened, delay_max: Duration::from_secs(10) };
            let now = start + Duration::from_secs(seconds);
            assert_eq!(logins.admit(device.parse().unwrap(), order, &join, now), is_admitted, "{case}");
        }
    }
}
