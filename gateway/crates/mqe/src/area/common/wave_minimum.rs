//! The number of successes without which a wave does not pass, however many of its devices are offline.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::error::{TrackingError, WAVE_MINIMUM};

/// A number of devices, or a share of a wave.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum WaveMinimum {
    /// This many, or all of a smaller wave.
    Devices(u32),
    /// This percentage, rounded up.
    Percent(u8),
}

impl WaveMinimum {
    /// Returns the number for a wave of this size.
    pub(super) fn of(self, copies: u64) -> u64 {
        match self {
            Self::Devices(count) => copies.min(count.into()),
            Self::Percent(percent) => (copies * u64::from(percent)).div_ceil(100),
        }
    }
}

impl Default for WaveMinimum {
    fn default() -> Self {
        Self::Devices(1)
    }
}

impl FromStr for WaveMinimum {
    type Err = TrackingError;

    fn from_str(text: &str) -> Result<Self, TrackingError> {
        let minimum = match text.strip_suffix('%') {
            Some(digits) => {
                digits.parse().ok().filter(|percent| (1..=100).contains(percent)).map(Self::Percent)
            }
            None => text.parse().ok().filter(|count| *count > 0).map(Self::Devices),
        };
        let expected = "a number of devices from 1, or a percentage from 1% to 100%";
        minimum.ok_or(TrackingError::InvalidValue { name: WAVE_MINIMUM, expected })
    }
}

impl fmt::Display for WaveMinimum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Devices(count) => write!(f, "{count}"),
            Self::Percent(percent) => write!(f, "{percent}%"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minimum_is_rounded_up_and_never_exceeds_its_wave() {
        for (text, expected) in [("1", 1), ("3", 3), ("8", 5), ("1%", 1), ("50%", 3), ("100%", 5)] {
            assert_eq!(text.parse::<WaveMinimum>().unwrap().of(5), expected, "{text}");
        }
        for invalid in ["", "0", "-1", "0%", "101%", "1.5", "half", "5 %"] {
            assert!(invalid.parse::<WaveMinimum>().is_err(), "{invalid}");
        }
    }
}
