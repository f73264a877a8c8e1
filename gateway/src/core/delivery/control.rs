//! The messages that applications exchange with the gateway about a delivery: requests to cancel it, and summaries
//! (delivery.md).

use bytes::Bytes;
use mq_wire::{
    Ccsid, DataDescription, Encoding, Feedback, FormatName, Mqmd, MsgId, QName, Reason, ReportOptions,
};
use mqe::DeviceMessage;
use mqe::area::{CopyCounts, CopyRef, CopyState, DueSummary, TrackingError};
use qmgr::ReportKind;
use serde_json::json;
use store::{Commit, DiskSpace, UnitId};

use super::admit::{RequestedReport, requested_report};
use super::transfer::Refusal;
use crate::audit::{Actor, Entry};
use crate::core::CopyScan;
use crate::core::event_loop::{Core, Turn};
use crate::message_dump::as_text;
use crate::refusal::RefusedBy;
use crate::schema::{CopyFilter, DeliveryReport, parse_msg_id};

/// The queue at the gateway to which applications put cancellations. Devices cannot use SYSTEM queues.
const CANCEL_QUEUE: &str = "SYSTEM.MQE.CANCEL";
/// The number of bytes of a cancellation that are read, which is enough for a MsgId in any character set.
const CANCEL_BYTES_MAX: usize = 256;
/// The feedback codes of a summary and of the answer to a cancellation. They are in MQ's range for applications.
const FINISHED: Feedback = Feedback(70_001);
const CANCELLED: Feedback = Feedback(70_002);
/// The maximum number of devices that a summary names.
const LISTED_MAX: usize = 2_000;
/// The maximum number of requests that one step checks.
const STEP_MAX: usize = 16;

/// A summary whose copies are being counted. Its counts and its list come from the same visit of each copy.
#[derive(Debug)]
pub(in crate::core) struct SummaryScan {
    summary: DueSummary,
    scan: CopyScan,
}

pub(crate) fn is_cancel_queue(queue: &QName) -> bool {
    queue.trimmed() == CANCEL_QUEUE.as_bytes()
}

/// Returns the text of a cancellation, which should be a MsgId.
fn cancellation_text(request: &DeviceMessage) -> String {
    let description =
        DataDescription { format: FormatName::STRING, ..DataDescription::from_md(&request.descriptor) };
    as_text(&request.payload[..request.payload.len().min(CANCEL_BYTES_MAX)], description).unwrap_or_default()
}

fn tracking_refusal(error: TrackingError) -> Refusal {
    Refusal::undeliverable(error.reason(), &error.to_string())
}

impl Core {
    /// Returns whether a message to the cancel queue would be accepted now.
    pub(crate) fn would_cancel(&self, request: &DeviceMessage) -> bool {
        self.check_cancellation(request, None).is_ok()
    }

    /// Checks a message to the cancel queue as the next one of `unit`, and returns the MsgId that it cancels.
    pub(super) fn check_cancellation(
        &self,
        request: &DeviceMessage,
        unit: Option<UnitId>,
    ) -> Result<MsgId, Refusal> {
        let msg_id = parse_msg_id(&cancellation_text(request)).map_err(|error| {
            Refusal::undeliverable(
                Reason::MSG_ID_ERROR,
                &format!("a message to {CANCEL_QUEUE} must hold a MsgId: {error}"),
            )
        })?;
        self.area.check_cancellation(msg_id, request, unit).map(|()| msg_id).map_err(tracking_refusal)
    }

    /// Accepts a message to the cancel queue as part of a unit. Returns the reports that it requests.
    pub(super) fn accept_cancellation(
        &mut self,
        request: &DeviceMessage,
        unit: UnitId,
        turn: &Turn,
    ) -> Result<Vec<RequestedReport>, Refusal> {
        let message_id = parse_msg_id(&cancellation_text(request)).ok().map(|id| id.to_string());
        let checked = self.check_cancellation(request, Some(unit));
        let accepted = checked.and_then(|msg_id| {
            self.area.accept_cancellation(msg_id, request, unit).map_err(tracking_refusal)
        });
        let actor = Actor::with_name("mq", request.descriptor.user_identifier.text());
        let details = json!({ "message_id": message_id, "queue_manager": request.origin_qmgr.to_string() });
        let entry = Entry::new(actor, "cancel-message", details);
        // Audit it now, because a prepared unit may be committed by another process after a crash.
        self.context.audit.record_access(&match &accepted {
            Ok(()) => entry,
            Err(refusal) => entry.mark_refused(&refusal.detail),
        });
        accepted?;
        let kinds = [ReportKind::Arrival, ReportKind::Delivery];
        Ok(kinds.into_iter().filter_map(|kind| requested_report(kind, request, turn)).collect())
    }

    /// Returns whether [`Self::step_summaries`] has work to do.
    pub(in crate::core) fn has_summary_work(&self) -> bool {
        self.summary_scan.is_some() || self.area.may_have_summary()
    }

    /// Puts the summaries that are due, each in the unit that completes its request. One with many copies takes
    /// several steps.
    pub(in crate::core) fn step_summaries(&mut self, turn: &mut Turn) {
        for _ in 0..STEP_MAX {
            if !self.has_summary_work() {
                return;
            }
            let next = self.summary_scan.take().or_else(|| self.area.next_summary().map(SummaryScan::new));
            let Some(SummaryScan { summary, mut scan }) = next else { continue };
            scan.count_beyond_list();
            let scan = self.scan_copies(scan);
            if scan.next.is_some() {
                self.summary_scan = Some(SummaryScan { summary, scan });
                return;
            }
            if self.is_outdated(&summary, scan.counts) {
                self.area.summary_failed(&summary);
                continue;
            }
            let unit = turn.batch.new_unit();
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            if let Err(reason) = self.put_summary(&summary, &scan, &mut commit, turn) {
                self.back_out_unit(unit, turn);
                self.area.summary_failed(&summary);
                self.last_summary_refusal = Some((summary.msg_id, reason));
            } else {
                self.area.summary_sent(&summary, &mut commit);
                self.commit_unit(commit, turn);
                self.last_summary_refusal.take_if(|(refused, _)| *refused == summary.msg_id);
            }
        }
    }

    /// Returns whether the message has changed during a scan with these counts, so that its summary must wait.
    fn is_outdated(&self, summary: &DueSummary, counts: CopyCounts) -> bool {
        let Ok(now) = self.area.delivery(summary.msg_id) else { return false };
        if summary.is_cancellation {
            now.is_copying
                || now.is_cancelling
                || count_copies(now.counts, CopyFilter::All) != count_copies(counts, CopyFilter::All)
        } else {
            now.is_copying || now.counts != counts || counts[CopyState::Waiting] > 0
        }
    }

    fn put_summary(
        &mut self,
        summary: &DueSummary,
        scan: &CopyScan,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        if self.store.room() == DiskSpace::Short {
            return Err(Reason::STORAGE_MEDIUM_FULL);
        }
        let request = DeviceMessage::from_envelope(&summary.envelope, Bytes::new());
        let (Ok(request), Some(body)) = (request, self.summary_body(summary, scan)) else {
            tracing::warn!(message = %summary.msg_id, "dropping a summary whose record is lost");
            return Ok(());
        };
        // An exception report with full data carries any feedback and body, and is routed like the other reports.
        let asked = request.descriptor;
        let md = Mqmd {
            report: ReportOptions::EXCEPTION_WITH_FULL_DATA
                | asked.report & (ReportOptions::PASS_MSG_ID | ReportOptions::PASS_CORREL_ID),
            format: FormatName::STRING,
            ccsid: Ccsid::UTF_8,
            encoding: Encoding::NATIVE,
            group_id: Default::default(),
            msg_seq_number: 1,
            offset: 0,
            msg_flags: Default::default(),
            ..asked
        };
        let kind = ReportKind::Exception(if summary.is_cancellation { CANCELLED } else { FINISHED });
        let dropped = self.put_report(None, request.origin_qmgr, kind, (&md, &body), commit, turn)?;
        dropped.filter(|reason| RefusedBy::Gateway(*reason).is_temporary()).map_or(Ok(()), Err)
    }

    /// Builds the JSON of a summary.
    fn summary_body(&self, summary: &DueSummary, scan: &CopyScan) -> Option<Bytes> {
        let (key, filter) = listed_copies(summary);
        let mut body = json!(DeliveryReport::new(&self.area.delivery(summary.msg_id).ok()?, scan.counts));
        body["gateway"] = self.context.primary_name().to_string().into();
        body[key] = json!(scan.listed);
        body["devices_omitted"] = (count_copies(scan.counts, filter) - scan.listed.len() as u64).into();
        Some(body.to_string().into())
    }
}

impl SummaryScan {
    fn new(summary: DueSummary) -> Self {
        let (_, filter) = listed_copies(&summary);
        Self { scan: CopyScan::new(summary.msg_id, CopyRef::MIN, Some((filter, LISTED_MAX))), summary }
    }
}

/// Returns the JSON key of a summary's list, and the copies that belong in it.
fn listed_copies(summary: &DueSummary) -> (&'static str, CopyFilter) {
    if summary.is_cancellation { ("too_late", CopyFilter::TooLate) } else { ("missing", CopyFilter::Missing) }
}

fn count_copies(counts: CopyCounts, filter: CopyFilter) -> u64 {
    let states = CopyState::ALL.into_iter().map(|(state, _)| state);
    states.filter(|state| filter.matches(*state)).map(|state| counts[state]).sum()
}
