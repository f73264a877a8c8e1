//! When messages are due. A schedule depends only on the plan, never on how the gateway responds, so a stall
//! delays messages without removing them from the figures. Times are real seconds since the start of the run.

use std::ops::Range;

/// A period in which the load changes linearly. A load of 1 is the nominal rate.
#[derive(Debug, Clone)]
pub(super) struct Stage {
    pub(super) period: Range<f64>,
    pub(super) initial_load: f64,
    /// The change of load per second.
    pub(super) slope: f64,
}

impl Stage {
    pub(super) fn constant(period: Range<f64>) -> Self {
        Self { period, initial_load: 1.0, slope: 0.0 }
    }

    /// Returns the part of the stage that lies within `period`.
    pub(super) fn within(&self, period: &Range<f64>) -> Option<Self> {
        let period = self.period.start.max(period.start)..self.period.end.min(period.end);
        let initial_load = self.initial_load + self.slope * (period.start - self.period.start);
        (!period.is_empty()).then_some(Self { period, initial_load, slope: self.slope })
    }

    /// Returns the integral of the load up to `time`.
    fn work_until(&self, time: f64) -> f64 {
        let length = time.clamp(self.period.start, self.period.end) - self.period.start;
        length * (self.initial_load + self.slope * length / 2.0)
    }

    /// The inverse of [`Stage::work_until`].
    fn time_of(&self, work: f64) -> f64 {
        let final_load = (self.initial_load.powi(2) + 2.0 * self.slope * work).max(0.0).sqrt();
        self.period.start + if work > 0.0 { 2.0 * work / (self.initial_load + final_load) } else { 0.0 }
    }
}

/// The times of a flow's messages. The devices take turns, so position `p` is message `p / devices` of device
/// `p % devices`, and times never decrease with the position.
#[derive(Debug, Clone)]
pub(super) enum Schedule {
    /// A fixed number of messages for each device. The flow is queue `slot` of `slots` that take turns and share
    /// the rate. Without a rate, the times only give the order.
    Counted { messages: u32, slot: u32, slots: u32, per_second: Option<f64> },
    /// Each device has a message at this interval, divided by the load.
    Every { interval: f64, stages: Vec<Stage> },
    /// All devices have a message at each of these times.
    At(Vec<f64>),
}

impl Schedule {
    pub(super) fn is_paced(&self) -> bool {
        !matches!(self, Self::Counted { per_second: None, .. })
    }

    /// Returns the number of messages for all devices together.
    pub(super) fn len(&self, devices: u64) -> u64 {
        match self {
            Self::Counted { messages, .. } => devices * u64::from(*messages),
            Self::Every { interval, stages } => {
                let work: f64 = stages.iter().map(|stage| stage.work_until(f64::MAX)).sum();
                (work / interval * devices as f64).round() as u64
            }
            Self::At(times) => devices * times.len() as u64,
        }
    }

    /// Returns when the message at a position below [`Schedule::len`] is due.
    pub(super) fn due(&self, devices: u64, position: u64) -> f64 {
        match self {
            Self::Counted { slot, slots, per_second, .. } => {
                let round = position / devices * u64::from(*slots) + u64::from(*slot);
                (round * devices + position % devices) as f64 / per_second.unwrap_or(1.0)
            }
            Self::Every { interval, stages } => {
                let mut work = position as f64 * interval / devices as f64;
                for stage in stages {
                    let whole = stage.work_until(f64::MAX);
                    if work < whole {
                        return stage.time_of(work);
                    }
                    work -= whole;
                }
                stages.last().map_or(0.0, |stage| stage.period.end)
            }
            Self::At(times) => times[(position / devices) as usize],
        }
    }

    /// Returns the number of messages that are due by `time`.
    pub(super) fn due_by(&self, devices: u64, time: f64) -> u64 {
        let (mut low, mut high) = (0, self.len(devices));
        while low < high {
            let middle = low.midpoint(high);
            if self.due(devices, middle) <= time { low = middle + 1 } else { high = middle }
        }
        low
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_follows_ramps_and_pauses() {
        let stages = vec![
            Stage { period: 0.0..10.0, initial_load: 0.0, slope: 0.2 },
            Stage { period: 10.0..20.0, initial_load: 0.0, slope: 0.0 },
            Stage { period: 10.0..30.0, initial_load: 2.0, slope: -0.1 }.within(&(20.0..99.0)).unwrap(),
        ];
        let schedule = Schedule::Every { interval: 1.0, stages };
        let due = [5.0, 10.0, 20.0, 25.0, 30.0].map(|time| schedule.due_by(100, time - 1e-6));
        assert_eq!(due, [250, 1_000, 1_000, 1_375, 1_500]);
    }

    #[test]
    fn queues_of_a_fleet_share_one_even_rate() {
        let times = |slot| {
            let schedule = Schedule::Counted { messages: 2, slot, slots: 2, per_second: Some(0.5) };
            Vec::from_iter((0..schedule.len(2)).map(|position| schedule.due(2, position)))
        };
        assert_eq!([times(0), times(1)], [[0.0, 2.0, 8.0, 10.0], [4.0, 6.0, 12.0, 14.0]]);
    }
}
