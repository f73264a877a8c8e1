//! Gives up on incomplete messages, whose segments must then become dead letters.

use std::time::Duration;

use qmgr::LockedMessage;
use store::{Commit, Id};

use super::coverage::SegmentFault;
use super::{SegmentStore, SegmentedId, owner_of};
use crate::clock;
use crate::schema::human;

/// The number of messages that one step gives up on, and of segments that it returns.
const STEP_MAX: usize = 100;
/// The time without a further segment after which `status` reports a message.
const REPORTED_AFTER: Duration = Duration::from_secs(30);

impl SegmentStore {
    pub(in crate::core) fn problems(&self) -> Vec<String> {
        let now = clock::instant();
        let mut problems = Vec::new();
        let late = self.waiting.iter().take_while(|(since, _)| *since + REPORTED_AFTER <= now).count();
        if late > 0 {
            problems.push(format!(
                "{} waiting for missing segments; without them, the others become dead letters after [gateway] segment_wait_seconds_max",
                human::count_with(late as u64, "segmented message is", "segmented messages are")
            ));
        }
        if let Some(reason) = self.letter_refusal
            && !self.abandoned.is_empty()
        {
            problems.push(format!("the dead-letter queue refuses the segments of incomplete messages, which are kept meanwhile: {reason}"));
        }
        problems
    }

    /// Gives up on the messages that are overdue. The time of those from `idle_sources` starts again, because their other
    /// segments may be waiting on the transmission queue.
    pub(in crate::core) fn abandon_overdue(&mut self, wait_max: Duration, idle_sources: &[String]) {
        let now = clock::instant();
        let oldest = self.waiting.iter().filter(|(_, id)| !self.is_in_other_unit(*id, None));
        for (since, id) in Vec::from_iter(oldest.take(STEP_MAX).copied()) {
            let is_crowded = self.exceeds(1) && self.abandoned.is_empty();
            if !is_crowded && now < since + wait_max {
                break;
            }
            let Some(mut message) = self.take(id) else { continue };
            if is_crowded {
                message.coverage.fail(SegmentFault::Crowded);
            } else if idle_sources.iter().any(|source| owner_of(source) == message.owner) {
                message.since = now;
            } else {
                message.coverage.time_out();
            }
            self.insert(id, message);
        }
    }

    /// Returns the next segments that must become dead letters, each with its message.
    pub(in crate::core) fn next_abandoned(&self) -> impl Iterator<Item = (SegmentedId, LockedMessage)> {
        let free = self.abandoned.iter().filter(|id| !self.is_in_other_unit(**id, None));
        free.flat_map(|&id| self.records(id).map(move |(_, record)| (id, record))).take(STEP_MAX)
    }

    /// Returns the fault of a message whose first segment is `record`, if that can be removed now.
    pub(in crate::core) fn fault_of_first(&self, id: SegmentedId, record: Id) -> Option<SegmentFault> {
        let message = self.messages.get(&id)?;
        if message.segments.front()?.0 != record || self.is_in_other_unit(id, None) {
            return None;
        }
        message.coverage.fault()
    }

    pub(in crate::core) fn remove_first(&mut self, id: SegmentedId, commit: &mut Commit) {
        let Some(mut message) = self.take(id) else { return };
        if let Some((record, span)) = message.segments.pop_front() {
            self.bytes -= u64::from(span.length);
            self.delete(record, commit);
        }
        if !message.segments.is_empty() {
            self.insert(id, message);
        }
    }
}
