//! Tells a crash from a broken link behind a proxy, which closes its socket in both cases (limits.md#behind-a-proxy).
//!
//! The last byte of a suspect is withheld for a random time. A crash follows that byte every time, whereas a link breaks just
//! after it only by chance. A WebSocket ping would be more direct, but Paho for C and Java disconnect at one.

use std::time::{Duration, Instant};

use crate::clock;
use crate::net::Pipe;

const DELAY_MAX: Duration = Duration::from_secs(6);
/// A close counts within this fraction of the longest delay, which is also the chance that a broken link passes for a crash.
const WINDOW_DIVISOR: u32 = 4;

/// The probe of a connection's latest delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkProbe {
    None,
    /// The delivery ends at the offset `end` in the next output.
    Due {
        end: usize,
        delay: Duration,
        window: Duration,
    },
    /// The connection ended before the last byte.
    Broken,
    /// The link has held, and a close is evidence until this time.
    Passed {
        until: Instant,
        input: Input,
    },
}

/// Where the client's input stands after a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Input {
    /// Input from before the last byte waits in the pipe.
    EarlierWaits,
    /// The latest input is from before the last byte.
    Earlier,
    Later,
}

impl LinkProbe {
    /// Probes half of the deliveries, so that a link that lasts only briefly still gets the message through.
    pub(super) fn plan(end: usize, keep_alive: Duration) -> Self {
        // The client's pings get no response meanwhile.
        let longest = if keep_alive.is_zero() { DELAY_MAX } else { DELAY_MAX.min(keep_alive / 2) };
        let mut bytes = [0; 2];
        if crate::system::random(&mut bytes).is_err() || bytes[0].is_multiple_of(2) {
            return Self::None;
        }
        let delay = longest * u32::from(bytes[1]) / u32::from(u8::MAX);
        Self::Due { end, delay, window: longest / WINDOW_DIVISOR }
    }

    /// Waits before the last byte.
    pub(super) async fn run(pipe: &mut Pipe, delay: Duration, window: Duration) -> Self {
        if tokio::time::timeout(delay, pipe.closed()).await.is_ok() {
            return Self::Broken;
        }
        let input = if pipe.has_input() { Input::EarlierWaits } else { Input::Earlier };
        Self::Passed { until: clock::instant() + window, input }
    }

    pub(super) fn on_read(&mut self) {
        if let Self::Passed { input, .. } = self {
            *input = if *input == Input::EarlierWaits { Input::Earlier } else { Input::Later };
        }
    }

    /// Returns whether a close at this moment follows from the message.
    pub(super) fn explains_close(self) -> bool {
        matches!(self, Self::Passed { until, .. } if clock::instant() <= until)
    }

    /// Returns whether a close at this moment shows that the client does not crash on the message.
    pub(super) fn rules_out_crash(self) -> bool {
        self == Self::Broken || (matches!(self, Self::Passed { .. }) && !self.explains_close())
    }

    /// Returns whether a DISCONNECT or a close frame in the latest input follows from the message.
    pub(super) fn explains_departure(self) -> bool {
        self.explains_close() && matches!(self, Self::Passed { input: Input::Later, .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_stays_within_half_the_keep_alive() {
        for (keep_alive, longest) in [(0, 6), (2, 1), (60, 6)] {
            let plans = (0..200).map(|_| LinkProbe::plan(1, Duration::from_secs(keep_alive)));
            let longest = Duration::from_secs(longest);
            let is_within = |plan| match plan {
                LinkProbe::Due { delay, window, .. } => Some(delay <= longest && window == longest / 4),
                _ => None,
            };
            assert_eq!(plans.filter_map(is_within).min(), Some(true));
        }
    }

    #[test]
    fn close_before_or_after_the_window_rules_out_a_crash() {
        let second = Duration::from_secs(1);
        let passed = |until| LinkProbe::Passed { until, input: Input::Earlier };
        let in_time = passed(clock::instant() + 3_600 * second);
        let late = passed(clock::instant().checked_sub(second).unwrap());
        let probes = [LinkProbe::None, LinkProbe::Broken, in_time, late];
        assert_eq!(probes.map(LinkProbe::explains_close), [false, false, true, false]);
        assert_eq!(probes.map(LinkProbe::rules_out_crash), [false, true, false, true]);
        assert!(!in_time.explains_departure());
    }
}
