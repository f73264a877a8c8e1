//! The limits that device connections share: connection slots, logins per second and bytes per second.
//!
//! Nothing here sleeps or reads a clock. Methods return the delay that the connection must apply.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::{Semaphore, SemaphorePermit};

use super::bucket::TokenBucket;
use super::http::Redeliveries;
use super::mqtt::TakeoverRegistry;
use super::pending_logins::PendingLogins;
use crate::net::{DESCRIPTORS, SocketKind};
use crate::settings::Limits;

/// The number of bytes granted to a device in one round-robin pass, and the minimum window.
const QUANTUM: u64 = 16 * 1024;
/// The retry delay for a device that is refused because all connection slots are in use.
const FULL_RETRY: Duration = Duration::from_secs(10);
/// The fleet-wide rate of retries for puts that got BUSY, and the maximum retry delay.
const PUT_RETRIES_PER_SECOND: u64 = 4_000;
const PUT_RETRY_MAX: Duration = Duration::from_secs(50);
/// The maximum retry delay for a refused login.
const RETRY_MAX: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) struct TrafficLimiter {
    pub(super) pending_logins: PendingLogins,
    pub(super) takeovers: TakeoverRegistry,
    pub(super) redeliveries: Redeliveries,
    slots: Semaphore,
    login_rate: Mutex<TokenBucket>,
    /// Spreads the retry times of refused logins, so that devices return at the rate at which they can be
    /// admitted.
    login_retries: Mutex<TokenBucket>,
    /// Spreads the retry times of puts that got BUSY.
    put_retries: Mutex<TokenBucket>,
    bytes: Arc<Mutex<TokenBucket>>,
    /// The number of connections that have messages waiting.
    backlogged: AtomicU64,
    limits: Limits,
}

/// The reason and retry delay for refusing a HELLO with LATER.
#[derive(Debug)]
pub(super) struct RetryLater {
    pub(super) detail: &'static str,
    pub(super) retry_after: Duration,
}

/// One connection's rate limits, and its share of [`TrafficLimiter`].
#[derive(Debug)]
pub(super) struct FlowControl<'a> {
    traffic: &'a TrafficLimiter,
    slot: Option<SemaphorePermit<'a>>,
    requests: TokenBucket,
    bytes: ByteRates,
    /// Bytes that have been granted but not sent yet.
    credit: u64,
    is_backlogged: bool,
}

/// The byte rates that apply to a connection. Its downloads have clones.
#[derive(Debug, Clone)]
pub(super) struct ByteRates {
    own: Arc<Mutex<TokenBucket>>,
    fleet: Option<Arc<Mutex<TokenBucket>>>,
}

impl ByteRates {
    /// Charges bytes, and returns the delay until they may be sent.
    pub(super) fn take(&self, now: Instant, bytes: u64) -> Duration {
        let fleet = self.fleet.as_ref().map_or(Duration::ZERO, |fleet| lock(fleet).take(now, bytes));
        lock(&self.own).take(now, bytes).max(fleet)
    }

    /// Returns the most that a download may take at once, so that it is never silent for long, and the fleet takes turns.
    pub(super) fn turn_bytes_max(&self) -> u64 {
        let own = match lock(&self.own).per_second() {
            0 => u64::MAX,
            rate => (rate / 16).max(rate.min(QUANTUM)),
        };
        self.fleet.as_ref().map_or(own, |fleet| own.min(QUANTUM.max(lock(fleet).per_second() / 1_024)))
    }

    /// Returns the number of clones.
    pub(super) fn sharers(&self) -> usize {
        Arc::strong_count(&self.own) - 1
    }

    pub(super) fn is_limited(&self) -> bool {
        self.fleet.is_some() || lock(&self.own).per_second() > 0
    }
}

impl TrafficLimiter {
    pub(crate) fn new(limits: &Limits) -> Self {
        let hellos = TokenBucket::new(limits.hellos_per_second_max.into());
        Self {
            pending_logins: PendingLogins::new(limits.device_connections_max),
            takeovers: TakeoverRegistry::default(),
            redeliveries: Redeliveries::default(),
            slots: Semaphore::new(limits.device_connections_max as usize),
            login_rate: Mutex::new(hellos),
            login_retries: Mutex::new(hellos),
            put_retries: Mutex::new(TokenBucket::new(PUT_RETRIES_PER_SECOND)),
            bytes: Arc::new(Mutex::new(TokenBucket::new(limits.fleet_bytes_per_second_max))),
            backlogged: AtomicU64::new(0),
            limits: limits.clone(),
        }
    }

    pub(super) fn new_flow_control(&self) -> FlowControl<'_> {
        FlowControl {
            traffic: self,
            slot: None,
            requests: TokenBucket::new(self.limits.device_requests_per_second_max.into()),
            bytes: ByteRates {
                own: Arc::new(Mutex::new(TokenBucket::new(self.limits.device_bytes_per_second_max))),
                fleet: (self.limits.fleet_bytes_per_second_max > 0).then(|| Arc::clone(&self.bytes)),
            },
            credit: 0,
            is_backlogged: false,
        }
    }

    /// Returns the retry delay in milliseconds for a put that got BUSY. If thousands of devices resent their
    /// outboxes every second, they would starve the gets that free space for them.
    pub(super) fn put_retry_ms(&self, now: Instant) -> u32 {
        lock(&self.put_retries).try_take(now, PUT_RETRY_MAX).unwrap_or(PUT_RETRY_MAX).as_millis() as u32
    }
}

impl FlowControl<'_> {
    /// Admits a login, and returns how long it must wait under the login rate limit.
    pub(super) fn admit(&mut self, now: Instant) -> Result<Duration, RetryLater> {
        let traffic = self.traffic;
        let retry_later = |detail, at_least: Duration| {
            let delay = lock(&traffic.login_retries).try_take(now, RETRY_MAX);
            RetryLater {
                detail,
                retry_after: delay.map_or(RETRY_MAX, |delay| (at_least + delay).min(RETRY_MAX)),
            }
        };
        if DESCRIPTORS.is_exceeded(SocketKind::Device, traffic.pending_logins.len()) {
            DESCRIPTORS.count_refusal();
            return Err(retry_later(
                "the gateway has reached its limit of open files (ulimit -n)",
                FULL_RETRY,
            ));
        }
        let full = "the gateway has reached [limits] device_connections_max";
        let slot = traffic.slots.try_acquire().map_err(|_| retry_later(full, FULL_RETRY))?;
        let delay_max = Duration::from_secs(traffic.limits.handshake_seconds_max.into()) / 2;
        let delay = lock(&traffic.login_rate).try_take(now, delay_max);
        let rate_exceeded = "the connection rate exceeds [limits] hellos_per_second_max";
        let delay = delay.ok_or_else(|| retry_later(rate_exceeded, delay_max))?;
        self.slot = Some(slot);
        Ok(delay)
    }

    /// Applies the byte rate of the device's class, which is 0 if it has none.
    pub(super) fn set_class_rate(&mut self, per_second: u64) {
        let per_second =
            if per_second > 0 { per_second } else { self.traffic.limits.device_bytes_per_second_max };
        *lock(&self.bytes.own) = TokenBucket::new(per_second);
    }

    pub(super) fn rates(&self) -> &ByteRates {
        &self.bytes
    }

    /// Counts a request, and returns how long reads must be paused.
    pub(super) fn count_request(&mut self, now: Instant) -> Duration {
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
    pub(super) fn window(&self, requested: u32) -> u32 {
        let sharers = self.traffic.backlogged.load(Ordering::Relaxed).max(1);
        let share = QUANTUM.max(self.traffic.limits.in_flight_bytes_max / sharers);
        requested.min(u32::try_from(share).unwrap_or(u32::MAX))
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
    pub(super) fn charge(&mut self, now: Instant, bytes: u64, messages: u64) -> Option<Duration> {
        if !self.bytes.is_limited() {
            return None;
        }
        if let Some(left) = self.credit.checked_sub(bytes) {
            self.credit = left;
            return None;
        }
        let tokens = QUANTUM.min(bytes * messages.max(1) - self.credit);
        self.credit += tokens;
        Some(self.bytes.take(now, tokens))
    }
}

impl Drop for FlowControl<'_> {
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
    fn bytes_served(limits: &Limits, sizes: &[u64], seconds: u64) -> Vec<u64> {
        let (traffic, start) = (TrafficLimiter::new(limits), clock::instant());
        let mut flows: Vec<_> = sizes.iter().map(|_| (traffic.new_flow_control(), 0)).collect();
        let mut turns: BTreeSet<_> = (0..sizes.len()).map(|device| (Duration::ZERO, device)).collect();
        while let Some((at, device)) = turns.pop_first().filter(|(at, _)| at.as_secs() < seconds) {
            let (flow, served) = &mut flows[device];
            let wait = loop {
                match flow.charge(start + at, sizes[device], 64) {
                    Some(wait) => break wait,
                    None => *served += sizes[device],
                }
            };
            turns.insert((at + wait + Duration::from_micros(1), device));
        }
        flows.iter().map(|(_, served)| *served).collect()
    }

    #[test]
    fn devices_share_rate_evenly_across_message_sizes() {
        let limits = Limits { fleet_bytes_per_second_max: 20_000_000, ..Limits::default() };
        let sizes: Vec<u64> = [2_000, 9_000, 50_000].into_iter().cycle().take(10_000).collect();
        let served = bytes_served(&limits, &sizes, 100);
        let (least, most) = (served.iter().min().unwrap(), served.iter().max().unwrap());
        assert!(*most <= least * 3 / 2, "{least} to {most}");
        assert!((1_800_000_000..=2_020_000_000).contains(&served.iter().sum::<u64>()));
    }

    #[test]
    fn device_rate_allows_one_second_burst() {
        let limits = Limits { device_bytes_per_second_max: 100_000, ..Limits::default() };
        for served in bytes_served(&limits, &[1_000, 20_000], 10) {
            assert!((1_060_000..=1_100_000).contains(&served), "{served}");
        }
    }

    #[test]
    fn login_storm_needs_at_most_one_retry() {
        let traffic = TrafficLimiter::new(&Limits { hellos_per_second_max: 500, ..Limits::default() });
        let start = clock::instant();
        let first: Vec<_> = (0..10_000).map(|_| traffic.new_flow_control().admit(start)).collect();
        assert_eq!(first.iter().flatten().count(), 3_000, "the burst, and five seconds");
        let mut in_second = BTreeMap::<u64, u32>::new();
        for outcome in first {
            let retry = |RetryLater { retry_after, .. }| {
                retry_after + traffic.new_flow_control().admit(start + retry_after).unwrap()
            };
            *in_second.entry(outcome.unwrap_or_else(retry).as_secs()).or_default() += 1;
        }
        assert!(in_second.values().skip(1).all(|count| *count <= 500), "{in_second:?}");
        assert_eq!(in_second.len(), 20);
    }

    #[test]
    fn only_backlogged_connections_shrink_windows() {
        let traffic = TrafficLimiter::new(&Limits::default());
        let mut others: Vec<_> = (0..8_192).map(|_| traffic.new_flow_control()).collect();
        let flow = traffic.new_flow_control();
        assert_eq!(flow.window(4 << 20), 4 << 20);
        others.iter_mut().for_each(|other| other.set_waiting(7));
        assert_eq!((flow.window(4 << 20), flow.window(100)), (32 << 10, 100));
        drop(others);
        assert_eq!(flow.window(4 << 20), 4 << 20);
    }

    #[test]
    fn put_retries_are_spread_only_under_load() {
        let (traffic, now) = (TrafficLimiter::new(&Limits::default()), clock::instant());
        let seconds: Vec<u32> = (0..300_000).map(|_| traffic.put_retry_ms(now) / 1_000).collect();
        assert_eq!([seconds[3_000], seconds[46_000], seconds[299_999]], [0, 10, 50]);
    }

    #[test]
    fn request_flood_pauses_only_its_connection() {
        let traffic =
            TrafficLimiter::new(&Limits { device_requests_per_second_max: 100, ..Limits::default() });
        let (mut flood, now) = (traffic.new_flow_control(), clock::instant());
        assert_eq!((0..300).map(|_| flood.count_request(now)).max(), Some(Duration::from_secs(2)));
        assert_eq!(traffic.new_flow_control().count_request(now), Duration::ZERO);
    }
}
