//! Reports that look at all devices: in steps, so that a hundred thousand of them do not hold up what else waits.

use std::collections::VecDeque;

use mqe::DeviceName;
use mqe::area::Counter;
use tokio::sync::oneshot;

use super::listing::Listing;
use crate::core::turn::{Core, reply};
use crate::report::{AreaReport, StatusReport};

/// Devices looked at in one step.
const STEP_DEVICES_MAX: usize = 1_000;
/// Sums over all devices are made again so often, if counts have moved meanwhile.
const AGAIN_MAX: u32 = 10;

/// A report in the making.
#[derive(Debug)]
pub(in crate::core) struct Walk {
    /// The last device that was looked at.
    after: Option<DeviceName>,
    what: What,
}

#[derive(Debug)]
enum What {
    Status { totals: Box<Totals>, answer: oneshot::Sender<StatusReport> },
    Devices { list: Box<Listing>, answer: oneshot::Sender<Box<Listing>> },
}

#[derive(Debug, Default)]
struct Totals {
    /// The figures that are plain sums or maximums.
    area: AreaReport,
    backlog: store::Histogram,
    /// In the order of [`Counter::ALL`].
    ends: Vec<u64>,
    /// [`mqe::area::Area::counter_moves`] at the beginning.
    moves: u64,
    /// How often it has begun.
    begun: u32,
}

impl Totals {
    fn begin(begun: u32) -> Box<Self> {
        Box::new(Self { ends: vec![0; Counter::ALL.len()], begun, ..Self::default() })
    }
}

impl Walk {
    pub(in crate::core) fn status(answer: oneshot::Sender<StatusReport>) -> Self {
        Self { after: None, what: What::Status { totals: Totals::begin(1), answer } }
    }

    pub(in crate::core) fn devices(list: Box<Listing>, answer: oneshot::Sender<Box<Listing>>) -> Self {
        Self { after: list.begins_behind(), what: What::Devices { list, answer } }
    }

    fn is_awaited(&self) -> bool {
        match &self.what {
            What::Status { answer, .. } => !answer.is_closed(),
            What::Devices { answer, .. } => !answer.is_closed(),
        }
    }
}

/// The reports in the making, in the order in which they were asked for.
pub(in crate::core) type Walks = VecDeque<Walk>;

impl Core {
    /// Begins a report; it is answered at once where there is little to look at.
    pub(in crate::core) fn begin_walk(&mut self, walk: Walk) {
        self.walks.push_back(walk);
        if self.walks.len() == 1 {
            self.walk();
        }
    }

    /// One step of the oldest report.
    pub(in crate::core) fn walk(&mut self) {
        // Anybody may ask for metrics and hang up.
        self.walks.retain(Walk::is_awaited);
        let Some(walk) = self.walks.pop_front() else { return };
        if let Some(rest) = self.walk_devices(walk) {
            self.walks.push_front(rest);
        }
    }

    /// Gives back what has not come to its end.
    fn walk_devices(&self, mut walk: Walk) -> Option<Walk> {
        if let (None, What::Status { totals, .. }) = (walk.after, &mut walk.what) {
            totals.moves = self.area.counter_moves();
        }
        let (mut looked_at, now_ms) = (0, crate::clock::now().wall_ms);
        for view in self.area.devices(walk.after.as_ref()).take(STEP_DEVICES_MAX) {
            looked_at += 1;
            walk.after = Some(view.name);
            match &mut walk.what {
                What::Status { totals, .. } => {
                    let (area, messages) = (&mut totals.area, (view.waiting + view.in_doubt) as u64);
                    area.devices += 1;
                    area.messages += messages;
                    area.in_doubt += view.in_doubt as u64;
                    area.bytes += view.bytes;
                    area.devices_with_messages += u64::from(messages > 0);
                    let age_s = view.oldest_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms) / 1_000);
                    area.oldest_age_s = area.oldest_age_s.max(age_s);
                    totals.backlog.add(messages);
                    for (sum, counter) in totals.ends.iter_mut().zip(Counter::ALL) {
                        *sum += view.counters.get(*counter);
                    }
                }
                What::Devices { list, .. } => {
                    let is_newer = |at_ms| {
                        let number = self.area.device_number(&view.name).unwrap_or(u32::MAX);
                        u64::from(number) >= self.enrolment_times.existed_below(at_ms)
                    };
                    if view.last_seen_ms.is_some() || !list.created_before_ms().is_some_and(is_newer) {
                        list.offer(view);
                    }
                }
            }
        }
        let is_complete = matches!(&walk.what, What::Devices { list, .. } if list.is_complete());
        if looked_at == STEP_DEVICES_MAX && !is_complete {
            return Some(walk);
        }
        match walk.what {
            // A counter that goes back, or counts something twice for a moment, is wrong for ever where rates are made of it.
            What::Status { totals, answer }
                if totals.moves != self.area.counter_moves() && totals.begun < AGAIN_MAX =>
            {
                let what = What::Status { totals: Totals::begin(totals.begun + 1), answer };
                return Some(Walk { after: None, what });
            }
            What::Status { mut totals, answer } => {
                // Ends of messages for devices that are not known are ends too.
                let unknown = self.area.unknown_counters();
                for (sum, counter) in totals.ends.iter_mut().zip(Counter::ALL) {
                    *sum += unknown.get(*counter);
                }
                reply(answer, self.status(self.with_memory((*totals).into())));
            }
            What::Devices { list, answer } => reply(answer, list),
        }
        None
    }
}

impl From<Totals> for AreaReport {
    fn from(totals: Totals) -> Self {
        let Totals { area, ends, backlog, .. } = totals;
        // Without devices nothing can have ended, but in the park area.
        let none = area.devices == 0 && ends.iter().all(|sum| *sum == 0);
        let ends = Counter::ALL.iter().map(|counter| counter.name().to_owned()).zip(ends);
        let ends = if none { Default::default() } else { ends.collect() };
        Self { ends, backlog: (&backlog).into(), ..area }
    }
}
