//! Reports that scan all devices. They run in steps, so that a hundred thousand devices do not delay other
//! commands.

use std::collections::VecDeque;

use mqe::DeviceName;
use mqe::area::Counter;
use tokio::sync::oneshot;

use super::listing::Listing;
use crate::core::event_loop::{Core, reply};
use crate::report::{AreaReport, StatusReport};

/// The maximum number of devices visited in one step.
const STEP_DEVICES_MAX: usize = 1_000;
/// The maximum number of attempts to sum over all devices. A scan restarts if counters are transferred while
/// it runs.
const AGAIN_MAX: u32 = 10;

/// A scan in progress.
#[derive(Debug)]
pub(in crate::core) struct Walk {
    /// The last device visited.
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
    /// The statistics that are plain sums or maximums.
    area: AreaReport,
    backlog: store::Histogram,
    /// The sum of each counter, in the order of [`Counter::ALL`].
    ends: Vec<u64>,
    /// The value of [`mqe::area::Area::counter_moves`] when the scan began.
    moves: u64,
    /// The number of this attempt, starting at 1.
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

/// The scans in progress, in request order.
pub(in crate::core) type Walks = VecDeque<Walk>;

impl Core {
    /// Queues a scan. If no other is in progress, runs its first step, which completes a small scan.
    pub(in crate::core) fn begin_walk(&mut self, walk: Walk) {
        self.walks.push_back(walk);
        if self.walks.len() == 1 {
            self.walk();
        }
    }

    /// Runs one step of the oldest scan.
    pub(in crate::core) fn walk(&mut self) {
        // Drop abandoned scans, because any client can request metrics and disconnect.
        self.walks.retain(Walk::is_awaited);
        let Some(walk) = self.walks.pop_front() else { return };
        if let Some(rest) = self.walk_devices(walk) {
            self.walks.push_front(rest);
        }
    }

    /// Visits the next devices. Returns the scan if it is not finished.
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
            // Restart, because a counter that drops or briefly counts twice permanently distorts the rates
            // derived from it.
            What::Status { totals, answer }
                if totals.moves != self.area.counter_moves() && totals.begun < AGAIN_MAX =>
            {
                let what = What::Status { totals: Totals::begin(totals.begun + 1), answer };
                return Some(Walk { after: None, what });
            }
            What::Status { mut totals, answer } => {
                // Include the outcomes of messages for unknown devices.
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
        // Without devices, only parked messages can have been counted.
        let none = area.devices == 0 && ends.iter().all(|sum| *sum == 0);
        let ends = Counter::ALL.iter().map(|counter| counter.name().to_owned()).zip(ends);
        let ends = if none { Default::default() } else { ends.collect() };
        Self { ends, backlog: (&backlog).into(), ..area }
    }
}
