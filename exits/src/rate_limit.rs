//! The `rate-limit` exit.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use mq_wire::Reason;

use crate::{DataOptions, Direction, ExitContext, ExitError, ExitMessage, ExitResponse, ReceiveExit};

/// The maximum number of devices tracked at once. Applications choose the names, so their number is
/// unbounded.
const DEVICES_MAX: usize = 100_000;
/// The minimum interval between scans for full buckets. A scan visits every bucket.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The key of the shared bucket, used with `per=total` and for devices beyond [`DEVICES_MAX`].
const SHARED: &str = "";

/// `rate-limit`: limits messages per second, per device or in total, with token buckets.
///
/// | Option | Values |
/// |---|---|
/// | `per_second` | Messages per second: 1 to 1000000; required |
/// | `burst` | Messages allowed at once after an idle period: 1 to 1000000, default `per_second` |
/// | `per` | `device` (the default), `total` |
/// | `action` | `wait` (delays the message and later ones from its source; the default), `refuse` (undelivered with 2071) |
///
/// Waiting counts towards the exit's time limit, so set a limit above the longest wait. All instances share
/// the buckets. A device whose bucket has refilled is forgotten. At most 100,000 devices are tracked; while
/// that many are active, new devices share one bucket.
///
/// With `per=device`, a group message takes a token from the group's bucket, and each copy one from its member's.
#[derive(Debug)]
pub struct RateLimit {
    per_second: f64,
    burst: f64,
    per_device: bool,
    refuse_when_limited: bool,
    buckets: Mutex<Buckets>,
}

#[derive(Debug, Default)]
struct Buckets {
    by_device: HashMap<String, Bucket>,
    last_scan: Option<Instant>,
}

/// A token bucket's level at time `updated_at`. The level is negative while messages wait for tokens.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    tokens: f64,
    updated_at: Instant,
}

impl RateLimit {
    /// The exit's kind in the configuration.
    pub const KIND: &'static str = "rate-limit";

    /// Creates the exit from its data string.
    pub fn from_data(data: &str) -> Result<Self, ExitError> {
        let mut options = DataOptions::parse(data)?;
        let per_second = options.take_number("per_second", 1, 1_000_000)?;
        let per_second = per_second.ok_or_else(|| ExitError::option("per_second", "is missing"))?;
        let burst = options.take_number("burst", 1, 1_000_000)?.unwrap_or(per_second);
        let exit = Self {
            per_second: per_second as f64,
            burst: burst as f64,
            per_device: options.take_choice("per", &[("device", true), ("total", false)])?,
            refuse_when_limited: options.take_choice("action", &[("wait", false), ("refuse", true)])?,
            buckets: Mutex::default(),
        };
        options.finish(&["per_second", "burst", "per", "action"])?;
        Ok(exit)
    }

    /// Takes a token and returns the time until it is available. With `action=refuse`, an unavailable token
    /// is not taken.
    fn take(&self, name: String, now: Instant) -> Duration {
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        let name = if buckets.by_device.len() < DEVICES_MAX || buckets.by_device.contains_key(&name) {
            name
        } else {
            let due = |at: Instant| now.saturating_duration_since(at) >= SCAN_INTERVAL;
            if buckets.last_scan.is_none_or(due) {
                buckets.last_scan = Some(now);
                buckets.by_device.retain(|_, bucket| self.tokens_at(*bucket, now) < self.burst);
            }
            if buckets.by_device.len() < DEVICES_MAX { name } else { SHARED.to_owned() }
        };
        let bucket = buckets.by_device.entry(name).or_insert(Bucket { tokens: self.burst, updated_at: now });
        let tokens = self.tokens_at(*bucket, now) - 1.0;
        if tokens < 0.0 && self.refuse_when_limited {
            return Duration::from_secs_f64(-tokens / self.per_second);
        }
        *bucket = Bucket { tokens, updated_at: now };
        Duration::from_secs_f64((-tokens / self.per_second).max(0.0))
    }

    fn tokens_at(&self, bucket: Bucket, now: Instant) -> f64 {
        let elapsed = now.saturating_duration_since(bucket.updated_at).as_secs_f64();
        (bucket.tokens + elapsed * self.per_second).min(self.burst)
    }
}

#[async_trait]
impl ReceiveExit for RateLimit {
    fn receives_copies(&self) -> bool {
        self.per_device
    }

    fn is_restriction(&self) -> bool {
        true
    }

    fn inline_bytes_max(&self) -> Option<usize> {
        self.refuse_when_limited.then_some(usize::MAX)
    }

    async fn receive(
        &self,
        cx: &mut ExitContext,
        message: &mut ExitMessage,
    ) -> Result<ExitResponse, ExitError> {
        if cx.is_dry_run() {
            return Ok(ExitResponse::Ok);
        }
        let name = match (self.per_device, cx.direction()) {
            // The copies take their tokens from the same bucket.
            (false, _) if cx.copies_follow(message) => return Ok(ExitResponse::Ok),
            (false, _) => SHARED.to_owned(),
            (true, Direction::FromMq) => message.device()?,
            (true, Direction::FromDevice) => cx.source().to_owned(),
        };
        let wait = self.take(name, tokio::time::Instant::now().into_std());
        if wait.is_zero() {
            return Ok(ExitResponse::Ok);
        }
        if self.refuse_when_limited {
            let why = format!("more than {} per second", user_input::count(self.per_second, "message"));
            return Ok(ExitResponse::SuppressFunction { reason: Reason::STORAGE_NOT_AVAILABLE, why });
        }
        tokio::time::sleep(wait).await;
        Ok(ExitResponse::Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Harness, TestMessage};

    #[tokio::test(start_paused = true)]
    async fn messages_wait_for_their_tokens() {
        let mut harness = Harness::new(RateLimit::from_data("per_second=10 burst=2").unwrap());
        let start = tokio::time::Instant::now();
        let mut elapsed_ms = Vec::new();
        for device in ["DEV1", "DEV1", "DEV1", "DEV2", "DEV1"] {
            let mut message = TestMessage::to("Q", device).build();
            assert_eq!(harness.run(&mut message).await.unwrap(), ExitResponse::Ok);
            elapsed_ms.push(start.elapsed().as_millis() / 10 * 10);
        }
        assert_eq!(elapsed_ms, [0, 0, 100, 100, 200]);
    }

    #[tokio::test(start_paused = true)]
    async fn refused_messages_consume_no_tokens() {
        let data = "per_second=10 burst=1 per=total action=refuse";
        let mut harness = Harness::new(RateLimit::from_data(data).unwrap());
        let mut passes = async |device: &str| {
            let mut message = TestMessage::to("Q", device).build();
            harness.run(&mut message).await.unwrap() == ExitResponse::Ok
        };
        assert!(passes("DEV1").await);
        for _ in 0..5 {
            assert!(!passes("DEV2").await);
        }
        tokio::time::advance(Duration::from_millis(101)).await;
        assert!(passes("DEV2").await);
    }

    #[test]
    fn excess_devices_share_a_bucket() {
        let exit = RateLimit::from_data("per_second=1 burst=1 action=refuse").unwrap();
        let now = Instant::now();
        for device in 0..DEVICES_MAX {
            assert!(exit.take(format!("DEV{device}"), now).is_zero());
        }
        assert!(exit.take("NEW1".to_owned(), now).is_zero());
        assert!(!exit.take("NEW2".to_owned(), now).is_zero(), "NEW2 shares a bucket with NEW1");
        assert_eq!(exit.buckets.lock().unwrap().by_device.len(), DEVICES_MAX + 1);
        let later = now + Duration::from_secs(2);
        for device in ["NEW1", "NEW2", "NEW3"] {
            assert!(exit.take(device.to_owned(), later).is_zero());
        }
        assert_eq!(exit.buckets.lock().unwrap().by_device.len(), 3);
    }

    #[test]
    fn errors_name_the_option() {
        let error = |data: &str| RateLimit::from_data(data).unwrap_err().to_string();
        assert!(error("").contains("per_second") && error("per_second=0").contains("from 1 to 1000000"));
    }
}
