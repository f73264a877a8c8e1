//! Exponential backoff for retries: 1, 2, 4 ... 60 seconds. The jitter differs between sources, so that many
//! gateways do not reconnect at the same moment.

use std::time::Duration;

const FIRST_DELAY: Duration = Duration::from_secs(1);
const DELAY_MAX: Duration = Duration::from_secs(60);

/// The retry state of one connection, such as that of a source or an outbox.
#[derive(Debug, Clone)]
pub(crate) struct Backoff {
    attempts: u32,
    /// The jitter state. It differs between sources, and between gateways whose sources have the same name.
    seed: u64,
}

impl Backoff {
    /// Creates a backoff whose jitter is seeded from the source's name and the store identity.
    pub(crate) fn new(name: &str, store: &[u8; 16]) -> Self {
        Self { attempts: 0, seed: mqe::digest(&[store, name.as_bytes()].concat()) }
    }

    /// Resets the delay after a success.
    pub(crate) fn reset(&mut self) {
        self.attempts = 0;
    }

    /// Returns the next delay.
    pub(crate) fn next(&mut self) -> Duration {
        let wait = FIRST_DELAY.saturating_mul(1 << self.attempts.min(6)).min(DELAY_MAX);
        self.attempts = self.attempts.saturating_add(1);
        self.seed = self.seed.wrapping_mul(0x5851_F42D_4C95_7F2D).wrapping_add(1);
        // Subtract up to an eighth as jitter.
        wait - wait * (self.seed >> 48) as u32 / (8 * 0x1_0000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_to_one_minute_and_resets() {
        let mut backoff = Backoff::new("hq", &[1; 16]);
        let waits: Vec<u64> = (0..9).map(|_| backoff.next().as_millis() as u64).collect();
        for (wait, nominal) in waits.iter().zip([1, 2, 4, 8, 16, 32, 60, 60, 60]) {
            let nominal = nominal * 1_000;
            assert!(*wait <= nominal && *wait >= nominal * 7 / 8, "{waits:?}");
        }
        assert_ne!(waits[7], waits[8]);
        backoff.reset();
        assert!(backoff.next() <= FIRST_DELAY);
        let first = |name: &str, store| Backoff::new(name, &[store; 16]).next();
        assert_ne!(first("hq", 1), first("branch", 1));
        assert_ne!(first("hq", 1), first("hq", 2));
    }
}
