//! The limits that device connections share: connection slots, logins per second and bytes per second.
//!
//! Nothing here sleeps or reads a clock. Methods return the delay that the connection must apply.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, SemaphorePermit};

use super::bucket::Bucket;
use super::pending_logins::Lobby;
use super::mqtt::Succession;
use crate::net::{DESCRIPTORS, Use};
use crate::settings::Limits;

/// The number of bytes granted to a device in one round, and the minimum window.
const QUANTUM: u64 = 16 * 1024;
/// The retry delay for a device that is refused because all connection slots are in use.
const FULL_RETRY: Duration = Duration::from_secs(10);
/// The fleet-wide rate of retries for puts that got BUSY, and the maximum retry delay.
const REPEATS_PER_SECOND: u64 = 4_000;
const REPEAT_MAX: Duration = Duration::from_secs(50);
/// The maximum retry delay for a refused login.
const RETRY_MAX: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) struct Traffic {
    pub(super) lobby: Lobby,
    pub(super) succession: Succession,
    places: Semaphore,
    hellos: Mutex<Bucket>,
    /// Spreads the retry times of refused logins, so that devices return at the rate at which they can be
    /// admitted.
    returns: Mutex<Bucket>,
    /// Spreads the retry times of puts that got BUSY.
    repeats: Mutex<Bucket>,
    bytes: Mutex<Bucket>,
    /// The number of connections that have messages waiting.
    backlogged: AtomicU64,
    limits: Limits,
}

/// The reason and retry delay for refusing a HELLO with LATER.
#[derive(Debug)]
pub(super) struct Later {
    pub(super) why: &'static str,
    pub(super) retry_after: Duration,
}

/// One connection's rate limits, and its share of [`Traffic`].
#[derive(Debug)]
pub(super) struct Flow<'a> {
    traffic: &'a Traffic,
    place: Option<SemaphorePermit<'a>>,
    requests: Bucket,
    bytes: Bucket,
    /// Bytes that have been granted but not sent yet.
    credit: u64,
    is_backlogged: bool,
}

impl Traffic {
    pub(crate) fn new(limits: &Limits) -> Self {
        let hellos = Bucket::new(limits.hellos_per_second_max.into());
        Self {
            lobby: Lobby::new(limits.device_connections_max),
            succession: Succession::default(),
            places: Semaphore::new(limits.device_connections_max as usize),
            hellos: Mutex::new(hellos),
            returns: Mutex::new(hellos),
            repeats: Mutex::new(Bucket::new(REPEATS_PER_SECOND)),
            bytes: Mutex::new(Bucket::new(limits.fleet_bytes_per_second_max)),
            backlogged: AtomicU64::new(0),
            limits: limits.clone(),
        }
    }

    pub(super) fn flow(&self) -> Flow<'_> {
        Flow {
            traffic: self,
            place: None,
            requests: Bucket::new(self.limits.device_requests_per_second_max.into()),
            bytes: Bucket::new(self.limits.device_bytes_per_second_max),
            credit: 0,
            is_backlogged: false,
        }
    }

    /// Returns the retry delay in milliseconds for a put that got BUSY. If thousands of devices resent their
    /// outboxes every second, they would starve the gets that free space for them.
    pub(super) fn repeat_ms(&self, now: Instant) -> u32 {
        lock(&self.repeats).take_within(now, REPEAT_MAX).unwrap_or(REPEAT_MAX).as_millis() as u32
    }
}

impl Flow<'_> {
    /// Admits a login, and returns how long it must wait under the login rate limit.
    pub(super) fn admit(&mut self, now: Instant) -> Result<Duration, Later> {
        let traffic = self.traffic;
        let later = |why, at_least: Duration| {
            let turn = lock(&traffic.returns).take_within(now, RETRY_MAX);
            Later { why, retry_after: turn.map_or(RETRY_MAX, |turn| (at_least + turn).min(RETRY_MAX)) }
        };
        if DESCRIPTORS.is_exceeded(Use::Device, traffic.lobby.len()) {
            DESCRIPTORS.count_refusal();
            return Err(later("the gateway has reached its limit of open files (ulimit -n)", FULL_RETRY));
        }
        let full = "the gateway has reached [limits] device_connections_max";
        let place = traffic.places.try_acquire().map_err(|_| later(full, FULL_RETRY))?;
        let patience = Duration::from_secs(traffic.limits.handshake_seconds_max.into()) / 2;
        let turn = lock(&traffic.hellos).take_within(now, patience);
        let rush = "the connection rate exceeds [limits] hellos_per_second_max";
        let turn = turn.ok_or_else(|| later(rush, patience))?;
        self.place = Some(place);
        Ok(turn)
    }

    /// Counts a request, and returns how long reads must be paused.
    pub(super) fn requested(&mut self, now: Instant) -> Duration {
        self.requests.take(now, 1)
    }

    /// Records the number of waiting messages that was reported to the device.
    pub(super) fn set_waiting(&mut self, messages: u32) {
        match (std::mem::replace(&mut self.is_backlogged, messages > 0), messages > 0) {
            (false, true) => self.traffic.backlogged.fetch_add(1, Ordering::Relaxed),
            (true, false) => self.traffic.backlogged.fetch_sub(1, Ordering::Relaxed),
            _ => return,
        };
    }

    /// Returns the window for a GET, capped at an equal share of the in-flight bytes. Each connection has one
    /// GET in the core's queue, so under load all get the same amount in each round, whatever they request.
    pub(super) fn window(&self, asked: u32) -> u32 {
        let sharers = self.traffic.backlogged.load(Ordering::Relaxed).max(1);
        let share = QUANTUM.max(self.traffic.limits.in_flight_bytes_max / sharers);
        asked.min(u32::try_from(share).unwrap_or(u32::MAX))
    }

    /// Credits the bytes of a message that was charged but not sent.
    pub(super) fn refund(&mut self, bytes: u64) {
        self.credit = self.credit.saturating_add(bytes);
    }

    /// Charges the first of about `messages` messages to the byte rates. Returns `None` if it may be sent, or
    /// else the delay after which to call again.
    ///
    /// Tokens are taken one quantum at a time (deficit round robin), so that large messages get no more bytes
    /// per second than small ones.
    pub(super) fn pay(&mut self, now: Instant, bytes: u64, messages: u64) -> Option<Duration> {
        let limits = &self.traffic.limits;
        if limits.fleet_bytes_per_second_max == 0 && limits.device_bytes_per_second_max == 0 {
            return None;
        }
        if let Some(left) = self.credit.checked_sub(bytes) {
            self.credit = left;
            return None;
        }
        let tokens = QUANTUM.min(bytes * messages.max(1) - self.credit);
        self.credit += tokens;
        Some(self.bytes.take(now, tokens).max(lock(&self.traffic.bytes).take(now, tokens)))
    }
}

impl Drop for Flow<'_> {
    fn drop(&mut self) {
        self.set_waiting(0);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::clock;

    /// Returns the bytes that each device receives in `seconds`, given an endless backlog of messages of its
    /// size in `sizes`.
    fn served(limits: &Limits, sizes: &[u64], seconds: u64) -> Vec<u64> {
        let (traffic, start) = (Traffic::new(limits), clock::now().instant);
        let mut flows: Vec<_> = sizes.iter().map(|_| (traffic.flow(), 0)).collect();
        let mut turns: BTreeSet<_> = (0..sizes.len()).map(|device| (Duration::ZERO, device)).collect();
        while let Some((at, device)) = turns.pop_first().filter(|(at, _)| at.as_secs() < seconds) {
            let (flow, served) = &mut flows[device];
            let wait = loop {
                match flow.pay(start + at, sizes[device], 64) {
                    Some(wait) => break wait,
                    None => *served += sizes[device],
                }
            };
            turns.insert((at + wait + Duration::from_micros(1), device));
        }
        flows.iter().map(|(_, served)| *served).collect()
    }

    #[test]
    fn acceptance_15_ten_thousand_devices_share_a_rate_evenly_whatever_the_size_of_their_messages() {
        let limits = Limits { fleet_bytes_per_second_max: 20_000_000, ..Limits::default() };
        let sizes: Vec<u64> = [2_000, 9_000, 50_000].into_iter().cycle().take(10_000).collect();
        let served = served(&limits, &sizes, 100);
        let (least, most) = (served.iter().min().unwrap(), served.iter().max().unwrap());
        assert!(*most <= least * 3 / 2, "{least} to {most}");
        assert!((1_800_000_000..=2_020_000_000).contains(&served.iter().sum::<u64>()));
    }

    #[test]
    fn a_device_gets_its_own_rate_and_a_burst_of_a_second() {
        let limits = Limits { device_bytes_per_second_max: 100_000, ..Limits::default() };
        for served in served(&limits, &[1_000, 20_000], 10) {
            assert!((1_060_000..=1_100_000).contains(&served), "{served}");
        }
    }

    #[test]
    fn a_storm_is_let_in_at_the_rate_and_nobody_is_sent_away_twice() {
        let traffic = Traffic::new(&Limits { hellos_per_second_max: 500, ..Limits::default() });
        let start = clock::now().instant;
        let first: Vec<_> = (0..10_000).map(|_| traffic.flow().admit(start)).collect();
        assert_eq!(first.iter().flatten().count(), 3_000, "the burst, and five seconds");
        let mut in_second = BTreeMap::<u64, u32>::new();
        for outcome in first {
            let again =
                |Later { retry_after, .. }| retry_after + traffic.flow().admit(start + retry_after).unwrap();
            *in_second.entry(outcome.unwrap_or_else(again).as_secs()).or_default() += 1;
        }
        assert!(in_second.values().skip(1).all(|count| *count <= 500), "{in_second:?}");
        assert_eq!(in_second.len(), 20);
    }

    #[test]
    fn windows_shrink_with_those_who_have_a_backlog_and_not_with_the_idle() {
        let traffic = Traffic::new(&Limits::default());
        let mut others: Vec<_> = (0..8_192).map(|_| traffic.flow()).collect();
        let flow = traffic.flow();
        assert_eq!(flow.window(4 << 20), 4 << 20);
        others.iter_mut().for_each(|other| other.set_waiting(7));
        assert_eq!((flow.window(4 << 20), flow.window(100)), (32 << 10, 100));
        drop(others);
        assert_eq!(flow.window(4 << 20), 4 << 20);
    }

    #[test]
    fn repeats_of_puts_are_spread_out_only_when_there_are_thousands() {
        let (traffic, now) = (Traffic::new(&Limits::default()), clock::now().instant);
        let seconds: Vec<u32> = (0..300_000).map(|_| traffic.repeat_ms(now) / 1_000).collect();
        assert_eq!([seconds[3_000], seconds[46_000], seconds[299_999]], [0, 10, 50]);
    }

    #[test]
    fn a_flood_of_requests_pauses_its_own_connection() {
        let traffic = Traffic::new(&Limits { device_requests_per_second_max: 100, ..Limits::default() });
        let (mut flood, now) = (traffic.flow(), clock::now().instant);
        assert_eq!((0..300).map(|_| flood.requested(now)).max(), Some(Duration::from_secs(2)));
        assert_eq!(traffic.flow().requested(now), Duration::ZERO);
    }
}
