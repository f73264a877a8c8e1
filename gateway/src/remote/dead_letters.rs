//! Puts dead letters, and requested arrival and exception reports, to a remote queue manager in a batch's
//! unit of work.

use std::sync::Arc;

use mq_client::ClientError;
use mq_wire::{
    Feedback, Mqmd, Mqod, Mqpmo, ObjectName, OpenOptions, Persistence, PutOptions, QMgrName, QName, Reason,
    ReportOptions,
};
use qmgr::{DroppedReport, ReportKind, ReportMessage, TransactionalPut, report_message};

use super::link::{Link, LinkError};
use super::puts::Put;
use super::repair::repaired;
use crate::clock;
use crate::core::{
    Command, CoreHandle, DeadLetter, Lane, OutboxCommand, RefusalSource, Seal, Stopped, dead_letter_message,
};
use crate::refusal::RefusedBy;

/// The number of reply-to queues that refuse a context, after which no other is tried.
const CONTEXT_REFUSALS_MAX: usize = 100;

/// Puts dead letters and reports. Opens the dead-letter queue on first use.
#[derive(Debug)]
pub(crate) struct DeadLetterWriter {
    queue: Option<QName>,
    seal: Arc<Seal>,
    /// Whether every letter gets the header with its explanation and record. Otherwise only those do that need the record.
    explains: bool,
    /// The dead-letter queue's handle, and whether the message's own context may be set.
    handle: Option<(i32, bool)>,
    /// The reports dropped in the open unit of work.
    dropped: Vec<DroppedReport>,
    /// The reply-to queues on which the gateway may not set the context. Each refusal is an entry in the queue
    /// manager's error log, so they are not tried again on this connection.
    without_context: Vec<(QName, QMgrName)>,
}

/// The reason a dead letter or report was not put.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) reason: Reason,
    pub(crate) detail: String,
    pub(crate) refused_by: RefusalSource,
}

pub(crate) fn qmgr_now() -> qmgr::Now {
    let now = clock::now();
    qmgr::Now { wall_ms: now.wall_ms, instant: now.instant }
}

impl DeadLetterWriter {
    pub(crate) fn new(queue: Option<QName>, core: &CoreHandle, explains: bool) -> Self {
        Self {
            queue,
            seal: Arc::clone(core.seal()),
            explains,
            handle: None,
            dropped: Vec::new(),
            without_context: Vec::new(),
        }
    }

    /// Counts the dropped reports durably. This precedes MQCMIT, so a crash can count a report twice but
    /// never miss it.
    pub(crate) async fn count_dropped(&mut self, core: &CoreHandle) -> Result<(), Stopped> {
        if self.dropped.is_empty() {
            return Ok(());
        }
        let reports = std::mem::take(&mut self.dropped);
        let count =
            |responder| Command::Outbox { command: OutboxCommand::ReportsDropped { reports, responder } };
        let after_durable = core.call(Lane::Completion, count).await?;
        core.wait_durable(Some(after_durable)).await.map_err(|_| Stopped)
    }

    /// Forgets the dropped reports of a unit of work that was backed out.
    pub(crate) fn record_backout(&mut self) {
        self.dropped.clear();
    }

    /// Puts a dead letter and the requested exception report, or only the report if the message is to be
    /// discarded. After a refusal nothing has been put, and the message must be kept.
    pub(crate) async fn put(
        &mut self,
        link: &mut Link,
        dead_letter: &DeadLetter,
        reporter: Option<QMgrName>,
        discard: bool,
    ) -> Result<Option<Refusal>, LinkError> {
        let now = qmgr_now();
        let kind = ReportKind::Exception(Feedback(dead_letter.reason.0));
        let reporter = reporter.unwrap_or(link.q_mgr);
        let report =
            report_message(now, reporter, kind, &dead_letter.md, &dead_letter.body, dead_letter.md.expiry);
        if discard || dead_letter.is_discarded() {
            let Some(report) = report else { return Ok(None) };
            return self.try_put_report(link, &report).await;
        }
        if let Some((reason, detail)) = self.put_dead_letter(link, dead_letter).await? {
            return Ok(Some(Refusal { reason, detail, refused_by: RefusalSource::DeadLetterQueue }));
        }
        if let Some(report) = report {
            self.put_report(link, report).await?;
        }
        Ok(None)
    }

    /// Puts a report, or drops it if no queue accepts it. If a persistent report is refused temporarily by
    /// either queue, returns [`LinkError::Refused`] instead, and the caller retries.
    pub(crate) async fn put_report(
        &mut self,
        link: &mut Link,
        report: ReportMessage,
    ) -> Result<(), LinkError> {
        let Some(Refusal { reason, detail, .. }) = self.try_put_report(link, &report).await? else {
            return Ok(());
        };
        if RefusedBy::RemoteQueueManager(reason).is_temporary()
            && report.md.persistence == Persistence::PERSISTENT
        {
            return Err(LinkError::Refused(reason, detail));
        }
        self.dropped.push(DroppedReport::new(&report.md, report.queue, report.q_mgr, reason));
        Ok(())
    }

    /// Puts a report to its reply-to queue, or else to the dead-letter queue. If both refuse it, returns the
    /// refusal, preferring a temporary reason. A report that has inherited MQRO_DISCARD_MSG is dropped
    /// instead.
    pub(crate) async fn try_put_report(
        &mut self,
        link: &mut Link,
        report: &ReportMessage,
    ) -> Result<Option<Refusal>, LinkError> {
        let (reason, detail) = match self.put_to_reply_queue(link, report).await {
            Ok(()) => return Ok(None),
            Err(LinkError::Refused(reason, detail)) => (reason, detail),
            Err(link_error) => return Err(link_error),
        };
        let ReportMessage { queue, q_mgr, md, body } = report.clone();
        let dead_letter = DeadLetter::new(TransactionalPut { queue, q_mgr, md, body }, None, reason);
        let Some((dead_letter_reason, dead_letter_detail)) = self.put_dead_letter(link, &dead_letter).await?
        else {
            return Ok(None);
        };
        if report.md.report.contains(ReportOptions::DISCARD_MSG) {
            self.dropped.push(DroppedReport::new(&report.md, queue, q_mgr, reason));
            return Ok(None);
        }
        let reason = if RefusedBy::RemoteQueueManager(dead_letter_reason).is_temporary()
            && !RefusedBy::RemoteQueueManager(reason).is_temporary()
        {
            dead_letter_reason
        } else {
            reason
        };
        let detail = format!("cannot put a report to {queue}: {detail}; {dead_letter_detail}");
        Ok(Some(Refusal { reason, detail, refused_by: RefusalSource::ReportQueues }))
    }

    /// Returns whether to put a report with its own context, so that PutApplName names its device too.
    pub(crate) fn sets_context(&self, link: &Link, report: &Mqmd, reply_to: (QName, QMgrName)) -> bool {
        let refused = &self.without_context;
        report.reply_to_q_mgr != link.q_mgr
            && refused.len() < CONTEXT_REFUSALS_MAX
            && !refused.contains(&reply_to)
    }

    async fn put_to_reply_queue(&mut self, link: &mut Link, report: &ReportMessage) -> Result<(), LinkError> {
        let ReportMessage { queue, q_mgr, md, body } = report;
        let od = Mqod { object_name: ObjectName::from(*queue), object_q_mgr_name: *q_mgr, ..Mqod::default() };
        let put =
            |options| Put { od: od.clone(), md: md.clone(), options, body: body.clone(), is_ordered: false };
        if self.sets_context(link, md, (*queue, *q_mgr)) {
            match link.put(put(PutOptions::SET_ALL_CONTEXT)).await {
                Err(LinkError::Refused(Reason::NOT_AUTHORIZED, _)) => {
                    self.without_context.push((*queue, *q_mgr));
                }
                outcome => return outcome.map(drop),
            }
        }
        link.put(put(PutOptions::empty())).await.map(drop)
    }

    /// Puts a dead letter. Returns the reason if the dead-letter queue refuses it.
    async fn put_dead_letter(
        &mut self,
        link: &mut Link,
        letter: &DeadLetter,
    ) -> Result<Option<(Reason, String)>, LinkError> {
        let mut letter = repaired(letter);
        if !self.explains {
            letter.explanation = None;
        }
        let has_record = self.explains || letter.needs_record();
        let (md, body) = dead_letter_message(&letter, has_record.then_some(&self.seal), clock::now().wall_ms);
        match self.put_with_handle(link, md.clone(), body.clone()).await? {
            // The definition has changed since the queue was opened, and a new handle sees the new one.
            Some((Reason::OBJECT_CHANGED | Reason::Q_DELETED, _)) => {
                self.put_with_handle(link, md, body).await
            }
            Some((reason, _)) if letter.may_fit_without_record(reason) => {
                let (md, body) = dead_letter_message(&letter, None, clock::now().wall_ms);
                self.put_with_handle(link, md, body).await
            }
            outcome => Ok(outcome),
        }
    }

    async fn put_with_handle(
        &mut self,
        link: &mut Link,
        md: Mqmd,
        body: bytes::Bytes,
    ) -> Result<Option<(Reason, String)>, LinkError> {
        let Some(queue) = self.queue else {
            let detail = "the queue manager has no dead-letter queue".to_owned();
            return Ok(Some((Reason::UNKNOWN_OBJECT_NAME, detail)));
        };
        let (handle, sets_context) = match self.handle {
            Some(handle) => handle,
            None => match open(link, queue).await {
                Ok(handle) => *self.handle.insert(handle),
                Err(LinkError::Refused(reason, detail)) => return Ok(Some((reason, detail))),
                Err(link_error) => return Err(link_error),
            },
        };
        let context = if sets_context { PutOptions::SET_ALL_CONTEXT } else { PutOptions::empty() };
        let options = PutOptions::SYNCPOINT | PutOptions::FAIL_IF_QUIESCING | context;
        let pmo = Mqpmo { options, ..Mqpmo::default() };
        let Err(error) = link.connection.put(handle, md, pmo, body).await else { return Ok(None) };
        let refused = refusal(error, queue)?;
        // Close the handle, because some refusals last as long as it is open.
        self.handle = None;
        link.close_destination(handle).await?;
        Ok(refused)
    }
}

fn refusal(error: ClientError, queue: QName) -> Result<Option<(Reason, String)>, LinkError> {
    match LinkError::from(error) {
        LinkError::Refused(reason, detail) => Ok(Some((reason, format!("{queue}: {detail}")))),
        link_error => Err(link_error),
    }
}

/// Opens the dead-letter queue. Without the authority to set all context, dead letters get the context of the
/// channel's user.
async fn open(link: &mut Link, queue: QName) -> Result<(i32, bool), LinkError> {
    match link.open(queue, OpenOptions::OUTPUT | OpenOptions::SET_ALL_CONTEXT).await {
        Err(LinkError::Refused(Reason::NOT_AUTHORIZED, _)) => {
            link.open(queue, OpenOptions::OUTPUT).await.map(|handle| (handle, false))
        }
        opened => opened.map(|handle| (handle, true)),
    }
}
