//! Generates arrival, delivery, expiry and exception reports (IBM MQ reference, "Report"). Each is put to its
//! message's reply-to queue by name resolution, in the same unit of work as the action that it reports. If
//! that fails, it is put to the dead-letter queue, and if that fails too, it is dropped and counted. An
//! application's call never fails because a report cannot be put.
//!
//! A report never requests further reports. It is put only where both a device and the user of its message
//! may put (`authority/on_behalf`).

use std::fmt;

use bytes::Bytes;
use mq_wire::{
    ApplType, Chars, Coding, CorrelId, Feedback, FormatName, MessageFlags, Mqmd, Mqxqh, MsgId, MsgType,
    QMgrName, QName, Reader, Reason, ReportOptions,
};
use store::{Batch, Commit, UnitId};

use crate::UndeliverableMessage;
use crate::clock::put_date_time;
use crate::manager::QueueManager;
use crate::message::envelope::{take_extension, to_version_2};
use crate::message::generated::GeneratedMessage;
use crate::message::headers::Headers;
use crate::mqi::verb::{ConnId, Effect, Now, Rights};
use crate::queue::held::HeldMessage;

/// The number of bytes of application data in a report with data.
const DATA_LENGTH: usize = 100;

/// The expiry that an expired message passes on to its report, in tenths of a second. It is one minute, so
/// that the report does not expire immediately.
const EXPIRY_REPORT_LIFETIME: i32 = 600;

/// The kind of a report message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReportKind {
    /// The message has arrived (COA).
    Arrival,
    /// The message was delivered (COD).
    Delivery,
    /// The message has expired.
    Expiration,
    /// The message could not be delivered, for the given reason.
    Exception(Feedback),
}

/// The action that an undeliverable message requests (MQRO_DEAD_LETTER_Q, MQRO_DISCARD_MSG).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UndeliveredAction {
    /// Put the message to the dead-letter queue.
    DeadLetter,
    /// Discard the message.
    Discard,
}

impl ReportKind {
    /// Returns the options that request this report: without data, with data, and with full data.
    fn options(self) -> [ReportOptions; 3] {
        match self {
            Self::Arrival => {
                [ReportOptions::COA, ReportOptions::COA_WITH_DATA, ReportOptions::COA_WITH_FULL_DATA]
            }
            Self::Delivery => {
                [ReportOptions::COD, ReportOptions::COD_WITH_DATA, ReportOptions::COD_WITH_FULL_DATA]
            }
            Self::Expiration => [
                ReportOptions::EXPIRATION,
                ReportOptions::EXPIRATION_WITH_DATA,
                ReportOptions::EXPIRATION_WITH_FULL_DATA,
            ],
            Self::Exception(_) => [
                ReportOptions::EXCEPTION,
                ReportOptions::EXCEPTION_WITH_DATA,
                ReportOptions::EXCEPTION_WITH_FULL_DATA,
            ],
        }
    }

    /// Returns whether the message requests this report. Messages on transmission and dead-letter queues,
    /// which are recognized by their format, get no arrival or delivery reports.
    pub fn is_wanted(self, md: &Mqmd) -> bool {
        let is_confirmation = matches!(self, Self::Arrival | Self::Delivery);
        let is_wrapped =
            md.format == FormatName::XMIT_Q_HEADER || md.format == FormatName::DEAD_LETTER_HEADER;
        md.report.contains(self.options()[0]) && !(is_confirmation && is_wrapped)
    }

    /// Returns whether the report carries any of the message's data.
    #[doc(hidden)]
    pub fn has_data(self, md: &Mqmd) -> bool {
        md.report.contains(self.options()[1])
    }

    /// Returns whether the report carries all of the message's data, or its length.
    #[doc(hidden)]
    pub fn needs_whole_message(self, md: &Mqmd) -> bool {
        md.report.contains(self.options()[2]) || md.msg_flags.contains(MessageFlags::SEGMENT)
    }

    /// Returns the report's feedback code.
    #[doc(hidden)]
    pub fn feedback(self) -> Feedback {
        match self {
            Self::Arrival => Feedback::COA,
            Self::Delivery => Feedback::COD,
            Self::Expiration => Feedback::EXPIRATION,
            Self::Exception(feedback) => feedback,
        }
    }

    /// Returns the data of the report: nothing, the headers and the first 100 bytes, or everything.
    fn data(self, md: &Mqmd, data: &Bytes) -> Bytes {
        let [_, with_data, with_full_data] = self.options();
        if md.report.contains(with_full_data) {
            data.clone()
        } else if md.report.contains(with_data) {
            let headers = Headers::parse(md, data).length;
            data.slice(..data.len().min(headers + DATA_LENGTH))
        } else {
            Bytes::new()
        }
    }
}

/// A report for another queue manager to put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportMessage {
    /// The destination queue.
    pub queue: QName,
    /// The destination queue manager.
    pub q_mgr: QMgrName,
    /// The report's descriptor. Unless the message passes on its own MsgId, the id is empty so that the put
    /// assigns one.
    pub md: Mqmd,
    /// The report's data.
    pub body: Bytes,
}

/// Identifies a report that neither its reply-to queue nor the dead-letter queue accepted.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DroppedReport {
    feedback: Feedback,
    correl_id: CorrelId,
    reply_to: (QName, QMgrName),
    reason: Reason,
}

impl DroppedReport {
    /// Describes a report with this descriptor, which its reply-to queue refused for `reason`.
    pub fn new(report: &Mqmd, queue: QName, q_mgr: QMgrName, reason: Reason) -> Self {
        Self { feedback: report.feedback, correl_id: report.correl_id, reply_to: (queue, q_mgr), reason }
    }
}

impl fmt::Display for DroppedReport {
    /// Identifies the message by the report's CorrelId, which is the message's MsgId, or its CorrelId with
    /// MQRO_PASS_CORREL_ID.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { feedback, correl_id, reply_to: (queue, q_mgr), reason } = self;
        let kind = match *feedback {
            Feedback::COA => "COA",
            Feedback::COD => "COD",
            Feedback::EXPIRATION => "expiry",
            _ => "exception",
        };
        write!(f, "the {kind} report on message ")?;
        correl_id.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        write!(f, " for {queue} at {q_mgr}: {reason}")
    }
}

/// Builds the report that a message requests, or returns `None` if it does not request this kind.
/// `local_q_mgr` is the reporting queue manager, and `expiry` is the message's remaining lifetime in tenths
/// of a second.
pub fn report_message(
    now: Now,
    local_q_mgr: QMgrName,
    kind: ReportKind,
    md: &Mqmd,
    data: &Bytes,
    expiry: i32,
) -> Option<ReportMessage> {
    kind.is_wanted(md).then(|| ReportMessage {
        queue: md.reply_to_q,
        q_mgr: md.reply_to_q_mgr,
        md: report_descriptor(now, local_q_mgr, kind, md, data.len(), expiry, MsgId::NONE),
        body: kind.data(md, data),
    })
}

impl QueueManager {
    /// Puts the requested report, if any, for a message that has left this queue manager's queues. The report
    /// joins the unit of work of the caller's commit record. `expiry` is the message's remaining lifetime in
    /// tenths of a second.
    #[expect(clippy::too_many_arguments, reason = "takes the message, the report kind and the outputs")]
    pub fn report_in_unit(
        &mut self,
        now: Now,
        kind: ReportKind,
        md: &Mqmd,
        body: &Bytes,
        expiry: i32,
        commit: &mut Commit,
        batch: &mut Batch,
    ) {
        self.try_report_in_unit(now, kind, (md, body), expiry, commit, batch);
    }

    /// Like [`Self::report_in_unit`], but returns the reason if neither the reply-to queue nor the
    /// dead-letter queue accepts the report, unless the report may be discarded. A temporary reason from
    /// either queue takes precedence, so that the caller can drop the unit and try again later.
    pub fn try_report_in_unit(
        &mut self,
        now: Now,
        kind: ReportKind,
        (md, body): (&Mqmd, &Bytes),
        expiry: i32,
        commit: &mut Commit,
        batch: &mut Batch,
    ) -> Option<Reason> {
        self.report_on_behalf(now, None, kind, (&Mqmd { expiry, ..md.clone() }, body), commit, batch)
    }

    /// Puts the exception report of an undeliverable message, if requested, in the unit of work of the
    /// caller's commit record. `feedback` is a reason code or an MQFB_* code. Returns what to do with the
    /// message itself.
    pub fn exception_report(
        &mut self,
        now: Now,
        md: &Mqmd,
        body: &Bytes,
        feedback: Feedback,
        commit: &mut Commit,
        batch: &mut Batch,
    ) -> Result<UndeliveredAction, Reason> {
        let unit = commit.unit.ok_or(Reason::UOW_NOT_AVAILABLE)?;
        let mut held = Vec::new();
        let kind = ReportKind::Exception(feedback);
        if kind.is_wanted(md) {
            self.report(now, kind, md, body, md.expiry, Some(unit), batch, &mut held);
        }
        self.hold_until_commit(unit, held, commit);
        let discard = md.report.contains(ReportOptions::DISCARD_MSG);
        Ok(if discard { UndeliveredAction::Discard } else { UndeliveredAction::DeadLetter })
    }

    /// Like [`Self::try_report_in_unit`], on behalf of the queue manager `reporter` if one is given.
    #[doc(hidden)]
    pub fn report_on_behalf(
        &mut self,
        now: Now,
        reporter: Option<QMgrName>,
        kind: ReportKind,
        (md, body): (&Mqmd, &Bytes),
        commit: &mut Commit,
        batch: &mut Batch,
    ) -> Option<Reason> {
        let unit = commit.unit.filter(|_| kind.is_wanted(md))?;
        let mut held = Vec::new();
        let outcome = self.put_report(now, reporter, kind, md, body, md.expiry, Some(unit), batch, &mut held);
        self.hold_until_commit(unit, held, commit);
        self.count_dropped_report(md, Some(unit), outcome.err()?)
    }

    /// Does not count the report that [`Self::report_on_behalf`] has just failed to put, because the caller will try again.
    #[doc(hidden)]
    pub fn retract_dropped_report(&mut self, unit: UnitId) {
        self.undelivered_counters.retract_dropped_report(unit);
    }

    /// Puts the exception report, if requested, of a message that the same unit of work is to discard. If no
    /// queue accepts the report and the report may not be discarded, this writes nothing and returns the
    /// reason, and the message must be kept. The report names `reporter`, or else this queue manager.
    #[doc(hidden)]
    pub fn report_before_discarding(
        &mut self,
        now: Now,
        reporter: Option<QMgrName>,
        feedback: Feedback,
        (md, body): (&Mqmd, &Bytes),
        commit: &mut Commit,
        batch: &mut Batch,
    ) -> Result<(), Reason> {
        let (unit, kind) = (commit.unit.ok_or(Reason::UOW_NOT_AVAILABLE)?, ReportKind::Exception(feedback));
        if !kind.is_wanted(md) {
            return Ok(());
        }
        let mut held = Vec::new();
        match self.put_report(now, reporter, kind, md, body, md.expiry, Some(unit), batch, &mut held) {
            Err(failure) if !is_report_discardable(md) => return Err(failure.reason),
            Err(failure) => self.undelivered_counters.drop_report(Some(unit), failure),
            Ok(()) => self.hold_until_commit(unit, held, commit),
        }
        Ok(())
    }

    /// Returns the number of reports that neither their reply-to queue nor the dead-letter queue accepted.
    pub fn reports_dropped(&self) -> u64 {
        self.undelivered_counters.committed.reports_dropped
    }

    /// Returns the reports that were dropped since the last call, up to a limit.
    #[doc(hidden)]
    pub fn take_dropped_reports(&mut self) -> Vec<DroppedReport> {
        self.undelivered_counters.take_dropped_reports()
    }

    /// Puts a delivery report, either in the unit of work of the connection that got the message, or
    /// immediately together with the deletion in `deletion`. `expiry` is the message's remaining lifetime in
    /// tenths of a second. Returns whether a persistent report was committed.
    #[expect(clippy::too_many_arguments, reason = "takes the message, its syncpoint mode and the outputs")]
    pub(crate) fn report_cod(
        &mut self,
        now: Now,
        conn: ConnId,
        in_unit: bool,
        record: Option<(&Bytes, &Bytes)>,
        expiry: i32,
        deletion: Commit,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> bool {
        if !in_unit {
            return self.delete_with_report(now, ReportKind::Delivery, record, expiry, deletion, batch, out);
        }
        let Some((md, body)) = decode_if_requested(ReportKind::Delivery, record) else { return false };
        let Some(connection) = self.connections.get(&conn) else { return false };
        let unit = connection.unit.id.unwrap_or_else(|| batch.new_unit());
        let mut held = Vec::new();
        self.report(now, ReportKind::Delivery, &md, &body, expiry, Some(unit), batch, &mut held);
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.unit.id = Some(unit);
            connection.unit.triggers += self.triggers.count_caused_by(&held);
            connection.unit.puts.extend(held.into_iter().map(|held| self.held.add(held)));
        }
        false
    }

    /// Puts an expiry report together with the message's deletion in `deletion`.
    pub(crate) fn report_expiration(
        &mut self,
        now: Now,
        record: Option<(&Bytes, &Bytes)>,
        deletion: Commit,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        self.delete_with_report(
            now,
            ReportKind::Expiration,
            record,
            EXPIRY_REPORT_LIFETIME,
            deletion,
            batch,
            out,
        );
    }

    /// Writes a message's deletion and its report atomically. Returns whether a persistent report was
    /// written.
    #[expect(clippy::too_many_arguments, reason = "takes the message, the report kind and the outputs")]
    fn delete_with_report(
        &mut self,
        now: Now,
        kind: ReportKind,
        record: Option<(&Bytes, &Bytes)>,
        expiry: i32,
        mut deletion: Commit,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> bool {
        let mut held = Vec::new();
        if let Some((md, body)) = decode_if_requested(kind, record) {
            let unit = batch.new_unit();
            self.report(now, kind, &md, &body, expiry, Some(unit), batch, &mut held);
            self.undelivered_counters.commit(unit);
            deletion.unit = (!held.is_empty()).then_some(unit);
        }
        for held in &held {
            self.extra_attributes.write(&held.entry, &mut deletion);
        }
        batch.commit(deletion);
        let persistent = held.iter().any(|held| held.entry.persistent());
        let position = persistent.then(|| batch.position());
        self.make_visible(now, held, position, batch, out);
        persistent
    }

    /// Generates a report, writes it in `unit` if given, and adds it to `held`. If no queue accepts the
    /// report, counts it as dropped, and returns the reason unless the report allows being discarded.
    #[expect(clippy::too_many_arguments, reason = "takes the message, the report kind and the outputs")]
    pub(crate) fn report(
        &mut self,
        now: Now,
        kind: ReportKind,
        md: &Mqmd,
        data: &Bytes,
        expiry: i32,
        unit: Option<UnitId>,
        batch: &mut Batch,
        held: &mut Vec<HeldMessage>,
    ) -> Option<Reason> {
        let failure = self.put_report(now, None, kind, md, data, expiry, unit, batch, held).err()?;
        self.count_dropped_report(md, unit, failure)
    }

    fn count_dropped_report(
        &mut self,
        md: &Mqmd,
        unit: Option<UnitId>,
        failure: DroppedReport,
    ) -> Option<Reason> {
        let reason = failure.reason;
        self.undelivered_counters.drop_report(unit, failure);
        (!is_report_discardable(md)).then_some(reason)
    }

    /// Puts a report to its reply-to queue, or else to the dead-letter queue.
    #[expect(clippy::too_many_arguments, reason = "takes the message, the report kind and the outputs")]
    #[expect(clippy::result_large_err, reason = "the callers consume the error at once")]
    fn put_report(
        &mut self,
        now: Now,
        reporter: Option<QMgrName>,
        kind: ReportKind,
        md: &Mqmd,
        data: &Bytes,
        expiry: i32,
        unit: Option<UnitId>,
        batch: &mut Batch,
        held: &mut Vec<HeldMessage>,
    ) -> Result<(), DroppedReport> {
        let report_data = kind.data(md, data);
        let msg_id = self.new_msg_id(batch.start());
        let report = report_descriptor(
            now,
            reporter.unwrap_or(self.settings.name),
            kind,
            md,
            data.len(),
            expiry,
            msg_id,
        );
        let (queue, q_mgr) = (md.reply_to_q, md.reply_to_q_mgr);
        // Without context there is no user to authorize, and without data the report contains nothing from
        // the sender.
        let is_bare = md.user_identifier.is_blank() && report_data.is_empty();
        let allowed = if is_bare { Ok(()) } else { self.may_put_for(md.user_identifier, queue, q_mgr) };
        let put = allowed.and_then(|()| {
            let message = GeneratedMessage { queue, q_mgr, md: report.clone(), body: report_data.clone() };
            self.put_generated(now, message, Rights::Device, unit, batch, held)
        });
        let Err(reason) = put else { return Ok(()) };
        let failure = DroppedReport::new(&report, queue, q_mgr, reason);
        if is_report_discardable(md) {
            return Err(failure);
        }
        let is_blocked = |reason| matches!(reason, Reason::Q_FULL | Reason::PUT_INHIBITED);
        let letter = UndeliverableMessage { reason, queue, q_mgr, md: report, body: report_data };
        self.dead_letter(now, letter, unit, batch, held).map_err(|dead_letter_reason| DroppedReport {
            reason: if is_blocked(dead_letter_reason) && !is_blocked(reason) {
                dead_letter_reason
            } else {
                reason
            },
            ..failure
        })
    }
}

/// Returns whether a message's reports inherit its MQRO_DISCARD_MSG.
fn is_report_discardable(md: &Mqmd) -> bool {
    md.report.contains(ReportOptions::PASS_DISCARD_AND_EXPIRY | ReportOptions::DISCARD_MSG)
}

/// Decodes the descriptor and data of a stored message, if it requests this report.
fn decode_if_requested(kind: ReportKind, record: Option<(&Bytes, &Bytes)>) -> Option<(Mqmd, Bytes)> {
    let (envelope, body) = record?;
    let md = Mqmd::decode(&mut Reader::new(envelope, Coding::NATIVE)).ok()?;
    if !kind.is_wanted(&md) {
        return None;
    }
    // For a message that expires on a transmission queue, report the embedded descriptor and data, which are
    // what its sender knows.
    let header = Mqxqh::decode(&mut Reader::new(body, Coding::detect(md.encoding, md.ccsid, body)));
    let Some(header) = header.ok().filter(|_| md.format == FormatName::XMIT_Q_HEADER) else {
        return Some((md, body.clone()));
    };
    let (inner, data) = (to_version_2(header.msg_desc), body.slice(Mqxqh::LENGTH..));
    Some(take_extension(&inner, &data, md.ccsid).ok().flatten().unwrap_or((inner, data)))
}

/// Builds a report's descriptor. `length` is the length of the message's data, and `expiry` its remaining
/// lifetime. The length is set only for segments, where reassembly needs it (IBM MQ reference,
/// OriginalLength).
fn report_descriptor(
    now: Now,
    local_q_mgr: QMgrName,
    kind: ReportKind,
    md: &Mqmd,
    length: usize,
    expiry: i32,
    new_msg_id: MsgId,
) -> Mqmd {
    let passed = md.report.contains(ReportOptions::PASS_DISCARD_AND_EXPIRY);
    let discard = passed && md.report.contains(ReportOptions::DISCARD_MSG);
    let segment = md.msg_flags.contains(MessageFlags::SEGMENT);
    let pass_msg_id = md.report.contains(ReportOptions::PASS_MSG_ID);
    let pass_correl_id = md.report.contains(ReportOptions::PASS_CORREL_ID);
    let has_data = md.report.contains(kind.options()[1]);
    let (put_date, put_time) = put_date_time(now.wall_ms);
    Mqmd {
        version: 2,
        report: if discard { ReportOptions::DISCARD_MSG } else { ReportOptions::empty() },
        msg_type: MsgType::REPORT,
        expiry: if passed { expiry } else { -1 },
        feedback: kind.feedback(),
        encoding: md.encoding,
        ccsid: md.ccsid,
        // A format that indicates a header would make the empty report unreadable for JMS.
        format: if has_data || !Headers::is_header_format(md.format) { md.format } else { FormatName::NONE },
        priority: md.priority,
        persistence: md.persistence,
        msg_id: if pass_msg_id { md.msg_id } else { new_msg_id },
        correl_id: if pass_correl_id { md.correl_id } else { CorrelId::from(md.msg_id) },
        backout_count: 0,
        reply_to_q: QName::BLANK,
        reply_to_q_mgr: local_q_mgr,
        user_identifier: md.user_identifier,
        accounting_token: md.accounting_token,
        appl_identity_data: md.appl_identity_data,
        put_appl_type: ApplType::QMGR,
        put_appl_name: Chars::truncated(&local_q_mgr.0.text()),
        put_date,
        put_time,
        appl_origin_data: Chars::BLANK,
        group_id: md.group_id,
        msg_seq_number: md.msg_seq_number,
        offset: md.offset,
        msg_flags: md.msg_flags,
        original_length: if segment { i32::try_from(length).unwrap_or(i32::MAX) } else { -1 },
    }
}
