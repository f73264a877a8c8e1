//! Describes and cancels the delivery of a message. Each function does a bounded amount of work.

use mq_wire::MsgId;
use mqe::area::{CopyCounts, CopyRef, CopyState, CopyView, DeliveryView, TrackingError, TrackingStats};
use store::Id;

use crate::core::OperationResult;
use crate::core::event_loop::{Core, Turn};
use crate::schema::{CopyFilter, CopyReport, TrackingReport};

/// The maximum number of copies that one query examines.
const STEP_COPIES_MAX: usize = 4_096;

/// The progress of a scan over a message's copies.
#[derive(Debug, Clone)]
pub(crate) struct CopyScan {
    pub(crate) msg_id: MsgId,
    /// The next copy to examine, or `None` at the end.
    pub(crate) next: Option<CopyRef>,
    /// The copies that were examined, by state.
    pub(crate) counts: CopyCounts,
    /// The number of them that came with their devices from another gateway or member.
    pub(crate) imported: u64,
    pub(crate) listed: Vec<CopyReport>,
    /// The copies to list, and the number at which the scan stops.
    selection: Option<(CopyFilter, usize)>,
}

impl CopyScan {
    pub(crate) fn new(msg_id: MsgId, from: CopyRef, selection: Option<(CopyFilter, usize)>) -> Self {
        Self {
            msg_id,
            next: Some(from),
            counts: CopyCounts::default(),
            imported: 0,
            listed: Vec::new(),
            selection,
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.next.is_none() || self.is_full()
    }

    /// Lets a scan whose list is full count the remaining copies.
    pub(in crate::core) fn count_beyond_list(&mut self) {
        if self.is_full() {
            self.selection = None;
        }
    }

    fn is_full(&self) -> bool {
        self.selection.is_some_and(|(_, max)| self.listed.len() >= max)
    }
}

impl Core {
    pub(crate) fn delivery(&self, msg_id: MsgId) -> Result<DeliveryView, TrackingError> {
        self.area.delivery(msg_id)
    }

    pub(crate) fn group_deliveries(&self, before: Option<Id>, max: usize) -> Vec<(Id, DeliveryView)> {
        self.area.group_deliveries(before).take(max).collect()
    }

    /// Advances a scan by one step.
    pub(crate) fn scan_copies(&self, mut scan: CopyScan) -> CopyScan {
        let Some(from) = scan.next.take() else { return scan };
        for (examined, copy) in self.area.copies(scan.msg_id, from).enumerate() {
            if examined == STEP_COPIES_MAX || scan.is_full() {
                scan.next = Some(copy.at);
                break;
            }
            scan.counts[copy.state] += 1;
            scan.imported += u64::from(copy.is_imported);
            // The member that has the copy now lists it.
            let is_elsewhere = copy.state == CopyState::Moved && self.sharding.is_some();
            if !is_elsewhere && scan.selection.is_some_and(|(filter, _)| filter.matches(copy.state)) {
                scan.listed.push(self.copy_report(copy));
            }
        }
        scan
    }

    fn copy_report(&self, CopyView { number, state, .. }: CopyView) -> CopyReport {
        CopyReport {
            name: self.area.name_of(number).map(|name| name.to_string()),
            state: state.name().to_owned(),
        }
    }

    pub(crate) fn cancel_message(&mut self, msg_id: MsgId, turn: &mut Turn) -> OperationResult {
        self.area.cancel(turn.mqe_now(), msg_id, &mut turn.batch)?;
        Ok(vec![format!("message {msg_id} is being cancelled")])
    }

    pub(super) fn tracking_report(&self) -> TrackingReport {
        let TrackingStats { records, open: pending, requests, uncollected, withdrawn, .. } =
            self.area.tracking_stats();
        let (replaced, cancelled) = (withdrawn[CopyState::Replaced], withdrawn[CopyState::Cancelled]);
        TrackingReport { records, pending, requests, replaced, cancelled, uncollected }
    }

    pub(super) fn tracking_problems(&self) -> impl Iterator<Item = String> {
        let suspended = self.area.tracking_stats().is_newest_only_suspended;
        let suspended =
            suspended.then(|| format!("newest_only has no effect: {}", TrackingError::StoreNotUpgraded));
        let refused = self.last_summary_refusal.map(|(msg_id, reason)| {
            format!("the summary of message {msg_id} waits, because its put fails with {reason}: check the sender's reply-to queue")
        });
        suspended.into_iter().chain(refused)
    }
}
