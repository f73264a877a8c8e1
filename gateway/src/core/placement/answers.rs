//! Puts the gateway's replies about a delivery: summaries, and answers to cancellations (delivery.md).

use bytes::Bytes;
use mq_wire::{Ccsid, Encoding, Feedback, FormatName, Mqmd, Reason, ReportOptions};
use mqe::DeviceMessage;
use mqe::area::{CopyCounts, CopyRef, CopyState, CopyView, DeliveryView, DueSummary};
use qmgr::ReportKind;
use serde_json::json;
use store::DiskSpace;

use super::Placement;
use crate::core::unit::Unit;
use crate::core::unit::reports::RequestedReport;
use crate::core::unit::stores::Stores;
use crate::refusal::RefusedBy;
use crate::schema::{CopyFilter, CopyReport, DeliveryReport};

/// The feedback codes of a summary and of the answer to a cancellation. They are in MQ's range for applications.
const FINISHED: Feedback = Feedback(70_001);
const CANCELLED: Feedback = Feedback(70_002);
/// The maximum number of devices that a summary names.
pub(super) const LISTED_MAX: usize = 2_000;
/// The maximum number of devices that a member's part names. The hub needs the names to replace a copy with a later one.
const PART_LISTED_MAX: usize = 20_000;

/// The content of a summary, or of the answer to a cancellation.
#[derive(Debug)]
pub(in crate::core) struct Summary {
    pub(in crate::core) is_cancellation: bool,
    pub(in crate::core) report: DeliveryReport,
    pub(in crate::core) listed: Vec<CopyReport>,
    /// See `CopyScan::brought`.
    pub(in crate::core) brought: u64,
}

/// The result of a visit to each copy that a summary covers. The fields are those of `CopyScan`.
#[derive(Debug)]
pub(in crate::core) struct ScannedCopies {
    pub(in crate::core) counts: CopyCounts,
    pub(in crate::core) imported: u64,
    pub(in crate::core) brought: u64,
    pub(in crate::core) listed: Vec<CopyReport>,
}

impl Placement {
    /// Returns the records that a summary covers. Those of a member's earlier parts are left out.
    pub(in crate::core) fn summarized(&self, summary: &DueSummary, stores: &Stores) -> Option<DeliveryView> {
        if self.sharding.is_some() {
            stores.area.summarized(summary)
        } else {
            stores.area.delivery(summary.msg_id)
        }
        .ok()
    }

    /// Returns the first copy that a summary covers.
    pub(in crate::core) fn first_summarized(&self, summary: &DueSummary) -> CopyRef {
        if self.sharding.is_some() { summary.first } else { CopyRef::MIN }
    }

    /// Puts a summary as a reply to the message with this envelope.
    pub(super) fn put_summary(
        &self,
        summary: Summary,
        envelope: &[u8],
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        let Ok(request) = DeviceMessage::from_envelope(envelope, Bytes::new()) else {
            tracing::warn!(
                message = summary.report.message_id,
                "dropping a summary whose request is unreadable"
            );
            return Ok(());
        };
        let feedback = if summary.is_cancellation { CANCELLED } else { FINISHED };
        self.put_reply(feedback, self.summary_body(&summary), &request, unit)
    }

    /// Returns how many devices this gateway lists for a summary.
    pub(in crate::core) fn listed_max(&self) -> usize {
        if self.sharding.is_some() { PART_LISTED_MAX } else { LISTED_MAX }
    }

    /// Puts a report with a JSON body to the reply-to queue of a message.
    pub(in crate::core) fn put_reply(
        &self,
        feedback: Feedback,
        body: Bytes,
        request: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        if unit.turn.disk_space == DiskSpace::Short {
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
        let dropped =
            self.put_report(None, request.origin_qmgr, &RequestedReport { kind, md, data: body }, unit)?;
        dropped.filter(|reason| RefusedBy::Gateway(*reason).is_temporary()).map_or(Ok(()), Err)
    }

    /// Builds the JSON of a summary.
    fn summary_body(&self, Summary { is_cancellation, report, listed, brought }: &Summary) -> Bytes {
        let (key, filter) = listed_copies(*is_cancellation);
        let mut body = json!(report);
        body["gateway"] = self.primary_name().to_string().into();
        body[key] = json!(listed);
        let total = count_copies(report, filter).saturating_sub(if *is_cancellation { 0 } else { *brought });
        body["devices_omitted"] = total.saturating_sub(listed.len() as u64).into();
        body.to_string().into()
    }
}

/// Returns the JSON key of a summary's list, and the copies that belong in it.
pub(in crate::core) fn listed_copies(is_cancellation: bool) -> (&'static str, CopyFilter) {
    if is_cancellation { ("too_late", CopyFilter::TooLate) } else { ("missing", CopyFilter::Missing) }
}

fn count_copies(report: &DeliveryReport, filter: CopyFilter) -> u64 {
    let by_state = CopyState::ALL.into_iter().zip(report.counts.to_array());
    let failures = report.results.as_ref().filter(|_| matches!(filter, CopyFilter::Missing));
    by_state.filter(|((state, _), _)| filter.matches(*state, None)).map(|(_, count)| count).sum::<u64>()
        + failures.map_or(0, |results| results.failed + results.no_result)
}

pub(in crate::core) fn copy_report(
    CopyView { at, number, unnumbered, state, result, brought, .. }: CopyView,
    stores: &Stores,
) -> CopyReport {
    let name = stores.area.name_of(number).or(unnumbered);
    CopyReport {
        name: name.map(|name| name.to_string()),
        id: name.and_then(|name| stores.distinct_id(&name)),
        state: state.name().to_owned(),
        result: result.map(|result| result.name().to_owned()),
        text: stores.area.failure_text(brought.unwrap_or(at)).map(str::to_owned),
    }
}
