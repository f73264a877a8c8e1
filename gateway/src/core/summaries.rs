//! Counts the copies of the messages whose summaries are due, in bounded steps (delivery.md).

pub(super) mod scan;

use mq_wire::{MsgId, Reason};
use mqe::area::{CopyCounts, CopyState, DueSummary};

use self::scan::{CopyScan, scan_copies};
use crate::core::placement::Placement;
use crate::core::placement::answers::{ScannedCopies, listed_copies};
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;
use crate::schema::DeliveryReport;

/// The maximum number of requests that one step checks.
const STEP_MAX: usize = 16;

/// A summary whose copies are being counted. Its counts and its list come from the same visit of each copy.
#[derive(Debug)]
pub(super) struct SummaryScan {
    summary: DueSummary,
    scan: CopyScan,
}

#[derive(Debug, Default)]
pub(super) struct Summaries {
    scan: Option<SummaryScan>,
    /// The last summary that could not be put, and the reason.
    refusal: Option<(MsgId, Reason)>,
}

impl Summaries {
    /// Returns whether [`Self::step_summaries`] has work to do.
    pub(super) fn has_summary_work(&self, stores: &Stores) -> bool {
        self.scan.is_some() || stores.area.may_have_summary()
    }

    /// Puts the summaries that are due, each in the unit that completes its request. One with many copies takes
    /// several steps.
    pub(super) fn step_summaries(&mut self, placement: &mut Placement, stores: &mut Stores, turn: &mut Turn) {
        for _ in 0..STEP_MAX {
            let Some((msg_id, outcome)) = placement.put_merged_summary(stores, turn) else { break };
            self.record_outcome(msg_id, outcome);
        }

        for _ in 0..STEP_MAX {
            if !self.has_summary_work(stores) {
                return;
            }
            let next = self.scan.take().or_else(|| next_summary_scan(placement, stores));
            let Some(SummaryScan { summary, mut scan }) = next else { continue };
            scan.count_beyond_list();
            let scan = scan_copies(scan, placement, stores);
            if scan.next.is_some() {
                self.scan = Some(SummaryScan { summary, scan });
                return;
            }
            if is_outdated(&summary, scan.counts, placement, stores) {
                stores.area.summary_failed(&summary);
                continue;
            }
            let mut unit = Unit::begin(stores, turn);

            let CopyScan { counts, imported, brought, listed, .. } = scan;
            let scanned = ScannedCopies { counts, imported, brought, listed };
            let outcome = placement.send_summary(&summary, scanned, &mut unit);
            match outcome {
                Ok(()) => unit.stores.area.summary_sent(&summary, &mut unit.record),
                Err(_) => unit.stores.area.summary_failed(&summary),
            }
            unit.commit_or_back_out(outcome.is_ok(), placement);
            self.record_outcome(summary.msg_id, outcome);
        }
    }

    fn record_outcome(&mut self, msg_id: MsgId, outcome: Result<(), Reason>) {
        match outcome {
            Ok(()) => _ = self.refusal.take_if(|(refused, _)| *refused == msg_id),
            Err(reason) => self.refusal = Some((msg_id, reason)),
        }
    }

    pub(super) fn summary_problem(&self) -> Option<String> {
        let (msg_id, reason) = self.refusal?;
        Some(format!(
            "the summary of message {msg_id} waits, because its put fails with {reason}: check the sender's reply-to queue"
        ))
    }
}

/// Returns whether the message has changed during a scan with these counts, so that its summary must wait.
fn is_outdated(summary: &DueSummary, counts: CopyCounts, placement: &Placement, stores: &Stores) -> bool {
    // A result that is on its way to another member would be counted by both.
    let may_move = placement.is_giving_slots();
    if may_move && stores.area.retried_copies(summary).any(|copy| copy.result.is_some()) {
        return true;
    }
    let Some(now) = placement.summarized(summary, stores) else { return false };
    if summary.is_cancellation {
        now.is_copying
            || now.is_cancelling
            || DeliveryReport::from_counts(now.counts).copies != DeliveryReport::from_counts(counts).copies
    } else {
        (may_move && now.results.is_some())
            || (counts == CopyCounts::default() && placement.may_record_refusal(summary.msg_id))
            || now.finished_ms.is_none()
            || now.is_copying
            || now.counts != counts
            || counts[CopyState::Waiting] > 0
    }
}

fn next_summary_scan(placement: &Placement, stores: &mut Stores) -> Option<SummaryScan> {
    let summary = stores.area.next_summary()?;
    let first = placement.first_summarized(&summary);
    let (_, filter) = listed_copies(summary.is_cancellation);
    let mut scan = CopyScan::new(summary.msg_id, first, Some((filter, placement.listed_max())));
    scan.is_summary = !summary.is_cancellation;
    Some(SummaryScan { summary, scan })
}
