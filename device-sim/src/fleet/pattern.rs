//! Timing patterns for puts and connections, such as `storm`, `steady=500` and `duty=2/10`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The maximum pause that a pattern may specify.
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The distribution of events over time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Pattern {
    /// All events happen at once.
    Storm,
    /// This many events happen per second.
    Steady(f64),
    /// Active and idle periods alternate.
    Duty {
        /// The length of the active period.
        on: Duration,
        /// The length of the idle period.
        off: Duration,
    },
}

impl Pattern {
    /// Returns how long an event must wait for an active period, at this time since the start of the run.
    pub(super) fn idle_time(self, now: Duration) -> Duration {
        let Self::Duty { on, off } = self else { return Duration::ZERO };
        let phase = Duration::from_nanos((now.as_nanos() % (on + off).as_nanos().max(1)) as u64);
        if phase < on { Duration::ZERO } else { on + off - phase }
    }

    /// Returns the longest time for which the pattern may delay this many events. Such a delay is not a
    /// stall.
    pub(super) fn max_delay(self, events: u32) -> Duration {
        match self {
            Self::Storm => Duration::ZERO,
            Self::Steady(rate) => Duration::try_from_secs_f64(f64::from(events) / rate).unwrap_or_default(),
            Self::Duty { on, off } => on + off,
        }
    }
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let span = |seconds: f64| {
            Duration::try_from_secs_f64(seconds).ok().filter(|span| !span.is_zero() && *span <= PAUSE_MAX)
        };
        let read = || match text.split_once('=') {
            None if text == "storm" => Some(Self::Storm),
            Some(("steady", rate)) => {
                rate.parse().ok().filter(|rate: &f64| span(1.0 / rate).is_some()).map(Self::Steady)
            }
            Some(("duty", times)) => {
                let (on, off) = times.split_once('/')?;
                Some(Self::Duty { on: span(on.parse().ok()?)?, off: span(off.parse().ok()?)? })
            }
            _ => None,
        };
        read().ok_or_else(|| {
            "expected storm, steady=PER_SECOND or duty=SECONDS_ON/SECONDS_OFF, with numbers above 0"
                .to_owned()
        })
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Storm => f.write_str("storm"),
            Self::Steady(rate) => write!(f, "steady={rate}"),
            Self::Duty { on, off } => write!(f, "duty={}/{}", on.as_secs_f64(), off.as_secs_f64()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_and_parse_round_trip() {
        for text in ["storm", "steady=0.5", "duty=0.25/10"] {
            assert_eq!(text.parse::<Pattern>().unwrap().to_string(), text);
        }
        for invalid in [
            "",
            "storm=1",
            "steady",
            "steady=0",
            "steady=-1",
            "steady=NaN",
            "duty=1",
            "duty=0/1",
            "duty=1/1e30",
        ] {
            assert!(invalid.parse::<Pattern>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn duty_cycle_waits_for_active_period() {
        let pattern: Pattern = "duty=1/3".parse().unwrap();
        assert_eq!(
            [0, 1_500, 4_000].map(|ms| pattern.idle_time(Duration::from_millis(ms)).as_millis()),
            [0, 2_500, 0]
        );
    }
}
