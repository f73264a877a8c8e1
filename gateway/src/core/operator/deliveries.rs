//! Describes and cancels the delivery of a message. Each function does a bounded amount of work.

use mq_wire::MsgId;
use mqe::DeviceName;
use mqe::area::{
    CopyCounts, CopyRef, CopyState, CopyView, DeliveryView, KeptStats, Resend, TrackingError, TrackingStats,
};
use store::Id;

use super::operate::OperationError;
use crate::core::OperationResult;
use crate::core::event_loop::{Core, Turn};
use crate::schema::{CopyFilter, CopyReport, DeliveryKind, DeliveryReport, TrackingReport};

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
    /// Whether it leaves out the copies that another member has counted in its part of a summary.
    pub(in crate::core) is_summary: bool,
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
            is_summary: false,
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

    pub(crate) fn group_deliveries(
        &self,
        before: Option<Id>,
        only: Option<DeliveryKind>,
        max: usize,
    ) -> Vec<(Id, DeliveryReport)> {
        let views = self
            .area
            .group_deliveries(before)
            .filter(|(_, view)| only.is_none() || view.is_current || view.is_scheduled);
        let reports = views.map(|(id, view)| (id, DeliveryReport::new(&view, view.counts)));
        reports.filter(|(_, report)| only.is_none_or(|only| only.matches(report))).take(max).collect()
    }

    /// Sends a device the current messages of its groups again.
    pub(crate) fn resend_current(
        &mut self,
        device: &str,
        only: Option<MsgId>,
        turn: &mut Turn,
    ) -> OperationResult {
        let device = self.resolve_device(device)?;
        describe_resend(device, only, &self.area.resend_current(&device, only, &mut turn.batch)?, "is")
    }

    pub(crate) fn predict_resend(&self, device: &str, only: Option<MsgId>) -> OperationResult {
        let device = self.resolve_device(device)?;
        describe_resend(device, only, &self.area.plan_resend(&device, only)?, "would be")
    }

    /// Advances a scan by one step.
    pub(crate) fn scan_copies(&self, mut scan: CopyScan) -> CopyScan {
        let Some(from) = scan.next.take() else { return scan };
        for (examined, copy) in self.area.copies(scan.msg_id, from).enumerate() {
            if examined == STEP_COPIES_MAX || scan.is_full() {
                scan.next = Some(copy.at);
                break;
            }
            if scan.is_summary && copy.is_summarized {
                continue;
            }
            scan.counts[copy.state] += 1;
            scan.imported += u64::from(copy.is_imported);
            // The member that has the copy now lists it.
            let is_elsewhere = copy.state == CopyState::Moved && self.sharding.is_some();
            if !is_elsewhere
                && scan.selection.is_some_and(|(filter, _)| filter.matches(copy.state, copy.result))
            {
                scan.listed.push(self.copy_report(copy));
            }
        }
        scan
    }

    fn copy_report(&self, CopyView { at, number, state, result, .. }: CopyView) -> CopyReport {
        CopyReport {
            name: self.area.name_of(number).map(|name| name.to_string()),
            id: self.area.name_of(number).and_then(|name| self.distinct_id(&name)),
            state: state.name().to_owned(),
            result: result.map(|result| result.name().to_owned()),
            text: self.area.failure_text(at).map(str::to_owned),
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
        let KeptStats { scheduled, current, rollouts, paused: paused_rollouts, .. } = self.area.kept_stats();
        TrackingReport {
            records,
            pending,
            requests,
            replaced,
            cancelled,
            uncollected,
            scheduled,
            current,
            rollouts,
            paused_rollouts,
        }
    }

    pub(super) fn tracking_problems(&self) -> impl Iterator<Item = String> {
        let suspended = self.area.tracking_stats().is_newest_only_suspended;
        let suspended =
            suspended.then(|| format!("newest_only has no effect: {}", TrackingError::StoreNotUpgraded));
        let refused = self.last_summary_refusal.map(|(msg_id, reason)| {
            format!("the summary of message {msg_id} waits, because its put fails with {reason}: check the sender's reply-to queue")
        });
        suspended.into_iter().chain(refused).chain(self.release_problem()).chain(self.paused_rollouts())
    }
}

fn describe_resend(
    device: DeviceName,
    only: Option<MsgId>,
    resends: &[Resend],
    verb: &str,
) -> OperationResult {
    let describe = |Resend { message, is_waiting, .. }: &Resend| {
        let subject = format!("message {} to {}", message.msg_id, message.address);
        if *is_waiting {
            format!("{subject}, or a newer version, is already waiting for device {device}")
        } else {
            format!("{subject} {verb} sent to device {device} again")
        }
    };
    match only {
        _ if !resends.is_empty() => Ok(resends.iter().map(describe).collect()),
        Some(msg_id) => Err(OperationError::NotCurrent { msg_id, device }),
        None => Ok(vec![format!("the groups of device {device} have no current message")]),
    }
}
