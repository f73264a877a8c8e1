//! When the devices of a scenario are online, and for how long any device has been offline.

use std::collections::VecDeque;
use std::ops::Range;

/// Shorter windows are rounding errors.
const WINDOW_SECONDS_MIN: f64 = 1e-6;
/// The number of offline periods that are kept for each device. Older ones count as time online.
const HISTORY_MAX: usize = 64;

/// The online schedule of a kind of device, in real seconds since the start of the run.
#[derive(Debug, Clone, Default)]
pub(super) struct Online {
    /// The periods in which the devices are switched on, in order.
    pub(super) periods: Vec<Range<f64>>,
    /// Each device's periods are later by up to this time.
    pub(super) spread: f64,
    /// The times for which a device is alternately connected and disconnected while it is switched on.
    pub(super) cycle: Option<(f64, f64)>,
    pub(super) outages: Vec<Outage>,
}

#[derive(Debug, Clone)]
pub(super) struct Outage {
    pub(super) period: Range<f64>,
    /// The fraction of the devices that it affects.
    pub(super) fraction: f64,
    pub(super) reconnect_within: f64,
}

/// A period in which a device is connected.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Window {
    pub(super) period: Range<f64>,
    /// Whether an outage ends it, so that the device cannot finish its exchange.
    pub(super) is_cut: bool,
}

impl Online {
    /// Returns the first window at or after `time` of the device with this seed.
    pub(super) fn next_window(&self, seed: u64, mut time: f64) -> Option<Window> {
        let outages: Vec<Range<f64>> = (3..)
            .zip(&self.outages)
            .filter(|(salt, outage)| fraction(seed, *salt) < outage.fraction)
            .map(|(_, it)| it.period.start..it.period.end + it.reconnect_within * fraction(seed, 2))
            .collect();
        let shift = self.spread * fraction(seed, 0);
        loop {
            let period = self.periods.iter().find(|period| period.end + shift > time)?;
            let (mut start, mut end) = (time.max(period.start + shift), period.end + shift);
            if let Some((on, off)) = self.cycle {
                let phase = (start + (on + off) * fraction(seed, 1)) % (on + off);
                let regular = start - phase + if phase < on { 0.0 } else { on + off };
                // The end of an outage starts an extra window, which makes the reconnect storm.
                let extra = outages.iter().map(|outage| outage.end).filter(|opens| opens + on > start);
                let opens = extra.fold(regular, f64::min);
                (start, end) = (start.max(opens), end.min(opens + on));
            }
            if let Some(outage) = outages.iter().find(|outage| outage.contains(&start)) {
                time = outage.end;
            } else if end - start < WINDOW_SECONDS_MIN {
                time = start + WINDOW_SECONDS_MIN;
            } else {
                let cut =
                    outages.iter().map(|outage| outage.start).filter(|at| *at > start).fold(end, f64::min);
                return Some(Window { period: start..cut, is_cut: cut < end });
            }
        }
    }
}

/// Returns a number from 0 to 1 that depends only on the arguments, by the SplitMix64 function.
pub(super) fn fraction(seed: u64, salt: u64) -> f64 {
    let mut bits = seed.wrapping_add(salt.wrapping_add(1).wrapping_mul(0xD1B5_4A32_D192_ED03));
    bits = (bits ^ bits >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    ((bits ^ bits >> 31) >> 11) as f64 / (1_u64 << 53) as f64
}

/// The recent periods in which a device was offline on purpose, in microseconds since the start of the run.
#[derive(Debug, Default)]
pub(super) struct OfflineHistory(VecDeque<Range<u64>>);

impl OfflineHistory {
    pub(super) fn add(&mut self, period: Range<u64>) {
        if self.0.len() == HISTORY_MAX {
            self.0.pop_front();
        }
        self.0.push_back(period);
    }

    pub(super) fn total_since(&self, since_us: u64) -> u64 {
        let recent = self.0.iter().rev().take_while(|period| period.end > since_us);
        recent.map(|period| period.end.saturating_sub(period.start.max(since_us))).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_follow_hours_cycle_and_outage() {
        let online = Online {
            periods: vec![10.0..100.0, 200.0..300.0],
            cycle: Some((1.0, 9.0)),
            outages: vec![Outage { period: 40.0..60.0, fraction: 1.0, reconnect_within: 0.0 }],
            ..Online::default()
        };
        let next = |seed, time| online.next_window(seed, time).map(|window| window.period);
        let windows: Vec<_> = (0..1_000)
            .flat_map(|seed| std::iter::successors(next(seed, 0.0), move |last| next(seed, last.end)))
            .collect();
        let connected = |time| windows.iter().filter(|window| window.contains(&time)).count();
        assert_eq!([5.0, 40.0, 59.9, 60.5, 150.0, 300.0].map(connected), [0, 0, 0, 1_000, 0, 0]);
        for time in [10.0, 39.0, 75.0, 250.0] {
            assert!((70..130).contains(&connected(time)), "{} at {time}", connected(time));
        }
    }

    #[test]
    fn counts_only_time_offline_since_the_message() {
        let mut history = OfflineHistory::default();
        history.add(0..10);
        history.add(20..30);
        assert_eq!([4, 15, 25, 30].map(|since| history.total_since(since)), [16, 10, 5, 0]);
    }
}
