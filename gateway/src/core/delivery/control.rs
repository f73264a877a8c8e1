//! The messages that applications exchange with the gateway about a delivery: requests to cancel it or steer its rollout, and summaries
//! (delivery.md).

use bytes::Bytes;
use mq_wire::{
    Ccsid, DataDescription, Encoding, Feedback, FormatName, Mqmd, MsgId, QName, Reason, ReportOptions,
};
use mqe::DeviceMessage;
use mqe::area::{CopyCounts, CopyRef, CopyState, DeliveryView, DueSummary, TrackingError};
use qmgr::ReportKind;
use serde_json::json;
use store::{Commit, DiskSpace, UnitId};

use super::admit::{RequestedReport, requested_report};
use super::rollouts::rollout_request;
use super::transfer::Refusal;
use crate::audit::{Actor, Entry};
use crate::core::event_loop::{Core, Turn};
use crate::core::{CopyScan, RefusalSource};
use crate::message_dump::as_text;
use crate::refusal::RefusedBy;
use crate::schema::{CopyFilter, CopyReport, DeliveryReport, parse_msg_id};

/// The queue at the gateway to which applications put cancellations. Devices cannot use SYSTEM queues.
const CANCEL_QUEUE: &str = "SYSTEM.MQE.CANCEL";
/// The number of bytes of a cancellation that are read, which is enough for a MsgId in any character set.
const CANCEL_BYTES_MAX: usize = 256;
/// The feedback codes of a summary and of the answer to a cancellation. They are in MQ's range for applications.
const FINISHED: Feedback = Feedback(70_001);
const CANCELLED: Feedback = Feedback(70_002);
/// The maximum number of devices that a summary names.
pub(in crate::core) const LISTED_MAX: usize = 2_000;
/// The maximum number of requests that one step checks.
const STEP_MAX: usize = 16;

/// A summary whose copies are being counted. Its counts and its list come from the same visit of each copy.
#[derive(Debug)]
pub(in crate::core) struct SummaryScan {
    summary: DueSummary,
    scan: CopyScan,
}

/// The content of a summary, or of the answer to a cancellation.
#[derive(Debug)]
pub(in crate::core) struct Summary {
    pub(in crate::core) is_cancellation: bool,
    pub(in crate::core) report: DeliveryReport,
    pub(in crate::core) listed: Vec<CopyReport>,
}

pub(crate) fn is_cancel_queue(queue: &QName) -> bool {
    queue.trimmed() == CANCEL_QUEUE.as_bytes()
}

/// Returns whether a message to this queue is a request about another message.
pub(crate) fn is_control_queue(queue: &QName) -> bool {
    is_cancel_queue(queue) || rollout_request(queue).is_some()
}

/// Returns the text of a request, which should be a MsgId.
fn cancellation_text(request: &DeviceMessage) -> String {
    let description =
        DataDescription { format: FormatName::STRING, ..DataDescription::from_md(&request.descriptor) };
    as_text(&request.payload[..request.payload.len().min(CANCEL_BYTES_MAX)], description).unwrap_or_default()
}

fn cancelled_msg_id(request: &DeviceMessage) -> Result<MsgId, Refusal> {
    parse_msg_id(&cancellation_text(request)).map_err(|error| {
        Refusal::undeliverable(
            Reason::MSG_ID_ERROR,
            &format!("a message to {} must hold a MsgId: {error}", request.queue),
        )
    })
}

fn tracking_refusal(error: TrackingError) -> Refusal {
    Refusal::undeliverable(error.reason(), &error.to_string())
}

impl Core {
    /// Returns whether a message to the cancel queue would be accepted now.
    pub(crate) fn would_cancel(&self, request: &DeviceMessage) -> bool {
        cancelled_msg_id(request)
            .is_ok_and(|msg_id| self.area.check_cancellation(msg_id, request, None).is_ok())
    }

    /// Checks a message to a control queue as the next one of `unit`, and returns the MsgId that it is about.
    pub(super) fn check_control(
        &self,
        request: &DeviceMessage,
        unit: Option<UnitId>,
    ) -> Result<MsgId, Refusal> {
        let msg_id = cancelled_msg_id(request)?;
        if self.sharding.is_some() {
            return Ok(msg_id);
        }
        let checked = match rollout_request(&request.queue) {
            Some((asked, _)) => self.area.check_rollout_request((msg_id, asked), Some(request), unit),
            None => self.area.check_cancellation(msg_id, request, unit),
        };
        checked.map(|()| msg_id).map_err(tracking_refusal)
    }

    /// Accepts a message to a control queue as part of a unit. Returns the reports that it requests.
    pub(super) fn accept_control(
        &mut self,
        request: &DeviceMessage,
        unit: UnitId,
        turn: &mut Turn,
    ) -> Result<Vec<RequestedReport>, Refusal> {
        let message_id = parse_msg_id(&cancellation_text(request)).ok().map(|id| id.to_string());
        let (asked, action) = rollout_request(&request.queue).unzip();
        let unrouted = |error| Refusal::from_undelivered(&error, RefusalSource::Destination);
        let accepted = self.check_control(request, Some(unit)).and_then(|msg_id| {
            match (self.sharding.is_some(), asked) {
                (true, None) => self.route_cancellation(msg_id, request, unit, turn).map_err(unrouted),
                (true, Some(asked)) => {
                    self.route_rollout_request((msg_id, asked), request, unit, turn).map_err(unrouted)
                }
                (false, None) => {
                    self.area.accept_cancellation(msg_id, request, unit).map_err(tracking_refusal)
                }
                (false, Some(asked)) => self
                    .area
                    .accept_rollout_request((msg_id, asked), Some(request), unit)
                    .map_err(tracking_refusal),
            }
        });
        let actor = Actor::with_name("mq", request.descriptor.user_identifier.text());
        let details = json!({ "message_id": message_id, "queue_manager": request.origin_qmgr.to_string() });
        let entry = Entry::new(actor, action.unwrap_or("cancel-message"), details);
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
            let next = self.summary_scan.take().or_else(|| self.next_summary_scan());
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
            let outcome = self.send_summary(&summary, scan, &mut commit, turn);
            match outcome {
                Ok(()) => self.area.summary_sent(&summary, &mut commit),
                Err(_) => self.area.summary_failed(&summary),
            }
            self.end_summary(summary.msg_id, outcome, commit, turn);
        }
    }

    /// Returns whether the message has changed during a scan with these counts, so that its summary must wait.
    fn is_outdated(&self, summary: &DueSummary, counts: CopyCounts) -> bool {
        let Some(now) = self.summarized(summary) else { return false };
        if summary.is_cancellation {
            now.is_copying
                || now.is_cancelling
                || DeliveryReport::from_counts(now.counts).copies
                    != DeliveryReport::from_counts(counts).copies
        } else {
            // A result that is on its way to another member would be counted by both.
            (now.results.is_some() && self.is_giving_slots())
                || now.finished_ms.is_none()
                || now.is_copying
                || now.counts != counts
                || counts[CopyState::Waiting] > 0
        }
    }

    /// Returns the records that a summary covers. Those of a member's earlier parts are left out.
    fn summarized(&self, summary: &DueSummary) -> Option<DeliveryView> {
        if self.sharding.is_some() {
            self.area.summarized(summary)
        } else {
            self.area.delivery(summary.msg_id)
        }
        .ok()
    }

    fn next_summary_scan(&mut self) -> Option<SummaryScan> {
        let summary = self.area.next_summary()?;
        let first = if self.sharding.is_some() { summary.first } else { CopyRef::MIN };
        let (_, filter) = listed_copies(summary.is_cancellation);
        let mut scan = CopyScan::new(summary.msg_id, first, Some((filter, LISTED_MAX)));
        scan.is_summary = !summary.is_cancellation;
        Some(SummaryScan { summary, scan })
    }

    /// Puts a summary, or sends this member's part of it to the hub.
    fn send_summary(
        &mut self,
        due: &DueSummary,
        scan: CopyScan,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        let DueSummary { msg_id, is_cancellation, ref envelope, .. } = *due;
        let report = self.summarized(due).map(|view| DeliveryReport::new(&view, scan.counts));
        if let Some(unit) = commit.unit.filter(|_| self.sharding.is_some()) {
            let request =
                DeviceMessage::from_envelope(envelope, Bytes::new()).map_err(|_| Reason::UNEXPECTED_ERROR)?;
            self.send_part(
                (msg_id, is_cancellation),
                (report, scan.imported + self.area.redirected_imports(due), scan.listed),
                &request,
                unit,
                turn,
            );
            return Ok(());
        }
        let Some(report) = report else {
            tracing::warn!(message = %msg_id, "dropping a summary whose record is lost");
            return Ok(());
        };
        self.put_summary(Summary { is_cancellation, report, listed: scan.listed }, envelope, commit, turn)
    }

    /// Commits the unit of a summary, or backs it out if the summary was refused.
    pub(in crate::core) fn end_summary(
        &mut self,
        msg_id: MsgId,
        outcome: Result<(), Reason>,
        commit: Commit,
        turn: &mut Turn,
    ) {
        if let (Err(reason), Some(unit)) = (outcome, commit.unit) {
            self.back_out_unit(unit, turn);
            self.last_summary_refusal = Some((msg_id, reason));
        } else {
            self.commit_unit(commit, turn);
            self.last_summary_refusal.take_if(|(refused, _)| *refused == msg_id);
        }
    }

    /// Puts a summary as a reply to the message with this envelope.
    pub(in crate::core) fn put_summary(
        &mut self,
        summary: Summary,
        envelope: &[u8],
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        let Ok(request) = DeviceMessage::from_envelope(envelope, Bytes::new()) else {
            tracing::warn!(
                message = summary.report.message_id,
                "dropping a summary whose request is unreadable"
            );
            return Ok(());
        };
        let feedback = if summary.is_cancellation { CANCELLED } else { FINISHED };
        self.put_reply(feedback, self.summary_body(&summary), &request, commit, turn)
    }

    /// Puts a report with a JSON body to the reply-to queue of a message.
    pub(super) fn put_reply(
        &mut self,
        feedback: Feedback,
        body: Bytes,
        request: &DeviceMessage,
        commit: &mut Commit,
        turn: &mut Turn,
    ) -> Result<(), Reason> {
        if self.store.room() == DiskSpace::Short {
            return Err(Reason::STORAGE_MEDIUM_FULL);
        }
        // An exception report with full data carries any feedback and body, and is routed like the other reports.
        let asked = request.descriptor.clone();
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
        let kind = ReportKind::Exception(feedback);
        let dropped = self.put_report(None, request.origin_qmgr, kind, (&md, &body), commit, turn)?;
        dropped.filter(|reason| RefusedBy::Gateway(*reason).is_temporary()).map_or(Ok(()), Err)
    }

    /// Builds the JSON of a summary.
    fn summary_body(&self, Summary { is_cancellation, report, listed }: &Summary) -> Bytes {
        let (key, filter) = listed_copies(*is_cancellation);
        let mut body = json!(report);
        body["gateway"] = self.context.primary_name().to_string().into();
        body[key] = json!(listed);
        body["devices_omitted"] = count_copies(report, filter).saturating_sub(listed.len() as u64).into();
        body.to_string().into()
    }
}

/// Returns the JSON key of a summary's list, and the copies that belong in it.
fn listed_copies(is_cancellation: bool) -> (&'static str, CopyFilter) {
    if is_cancellation { ("too_late", CopyFilter::TooLate) } else { ("missing", CopyFilter::Missing) }
}

fn count_copies(report: &DeliveryReport, filter: CopyFilter) -> u64 {
    let by_state = CopyState::ALL.into_iter().zip(report.counts.to_array());
    let failures = report.results.as_ref().filter(|_| matches!(filter, CopyFilter::Missing));
    by_state.filter(|((state, _), _)| filter.matches(*state, None)).map(|(_, count)| count).sum::<u64>()
        + failures.map_or(0, |results| results.failed + results.no_result)
}
