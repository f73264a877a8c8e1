//! The faults that a fleet injects, parsed from text such as `cut=0.1,crash=0.01`.

use std::str::FromStr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use crate::proxy::{DisconnectPoint, Fault};

/// The maximum duration of a connection stall.
const STALL_MS_MAX: u64 = 3_000;

/// The faults to inject. All fields except `kill` are fractions from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct Faults {
    /// The fraction of connections that are closed at a random byte.
    pub cut: f64,
    /// The fraction of connections that stall at a random byte, for up to three seconds.
    pub stall: f64,
    /// The fraction of connections that are read slowly.
    pub slow: f64,
    /// The fraction of connections on which every confirm is repeated, both immediately and later.
    pub reconfirm: f64,
    /// The fraction of received or put messages after which the device crashes.
    pub crash: f64,
    /// The fraction of devices that lose their store once.
    pub wipe: f64,
    /// The number of times that the simulator itself is killed. The `device-sim` program injects this fault;
    /// [`super::run`] does not.
    pub kill: u32,
}

/// An error in a fault specification.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FaultsError {
    /// The fault name is unknown.
    #[error("unknown fault {0:?}; expected cut, stall, slow, reconfirm, crash, wipe, all or kill")]
    Name(String),
    /// The value is not a fraction from 0 to 1.
    #[error("{0} is not a fraction from 0 to 1")]
    Fraction(String),
    /// The value of `kill` is not a whole number.
    #[error("{0} is not a whole number of kills")]
    Count(String),
    /// The connection faults add up to more than 1.
    #[error(
        "cut, stall, slow and reconfirm must add up to at most 1, because a connection has at most one of these faults"
    )]
    Sum,
}

impl Faults {
    /// Returns the fraction of connections that have a fault.
    pub(super) fn faulty_link_fraction(&self) -> f64 {
        self.cut + self.stall + self.slow + self.reconfirm
    }

    /// Chooses the fault for a faulty connection.
    pub(super) fn link_fault(&self, seed: u64, connection: u64) -> Fault {
        let mut random = StdRng::seed_from_u64(seed.wrapping_add(connection).rotate_left(32));
        let drawn = random.random::<f64>() * self.faulty_link_fraction();
        if drawn < self.stall {
            let bytes_max = 1_u64 << random.random_range(4..14);
            let time = Duration::from_millis(random.random_range(1..=STALL_MS_MAX));
            Fault::Stall { at: random.random_range(0..bytes_max), time }
        } else if drawn < self.stall + self.slow {
            Fault::Slow
        } else if drawn < self.stall + self.slow + self.reconfirm {
            Fault::Reconfirm
        } else {
            DisconnectPoint::from_seed(seed, connection).into()
        }
    }
}

impl FromStr for Faults {
    type Err = FaultsError;

    fn from_str(text: &str) -> Result<Self, FaultsError> {
        let mut faults = Self::default();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let Self { cut, stall, slow, reconfirm, crash, wipe, kill } = &mut faults;
            let fields = match name {
                "cut" => vec![cut],
                "stall" => vec![stall],
                "slow" => vec![slow],
                "reconfirm" => vec![reconfirm],
                "crash" => vec![crash],
                "wipe" => vec![wipe],
                "all" => vec![cut, stall, slow, reconfirm, crash, wipe],
                "kill" => {
                    *kill = value.parse().map_err(|_| FaultsError::Count(part.to_owned()))?;
                    continue;
                }
                _ => return Err(FaultsError::Name(name.to_owned())),
            };
            let fraction = value.parse().ok().filter(|fraction| (0.0..=1.0).contains(fraction));
            let fraction = fraction.ok_or_else(|| FaultsError::Fraction(part.to_owned()))?;
            fields.into_iter().for_each(|field| *field = fraction);
        }
        if faults.faulty_link_fraction() > 1.0 + f64::EPSILON { Err(FaultsError::Sum) } else { Ok(faults) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_fault_specifications() {
        let none = Faults::default();
        let check = |text: &str, faults| assert_eq!(text.parse(), Ok(faults), "{text}");
        check("", none);
        check("cut=0.1, crash=1,kill=3", Faults { cut: 0.1, crash: 1.0, kill: 3, ..none });
        check(
            "all=0.1,wipe=0",
            Faults { cut: 0.1, stall: 0.1, slow: 0.1, reconfirm: 0.1, crash: 0.1, ..none },
        );
        let check = |text: &str, part: &str| {
            let message = text.parse::<Faults>().unwrap_err().to_string();
            assert!(message.contains(part), "{message}");
        };
        check("burn=1", "burn");
        check("cut", "fraction");
        check("cut=2", "cut=2");
        check("cut=-0.1", "fraction");
        check("cut=NaN", "fraction");
        check("kill=0.5", "whole number");
        check("all=0.3", "add up");
    }
}
