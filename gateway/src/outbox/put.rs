//! Processes one outbox entry in a unit of work: puts it to its destination or the remote dead-letter queue,
//! or skips it if it has expired.

use bytes::Bytes;
use mq_wire::{Chars, DataDescription, Feedback, Mqmd, Mqod, ObjectName, PutOptions, Reason, ReportOptions};
use mqe::outbox::{EntryKind, OutboxEntry};
use qmgr::{ReportKind, ReportMessage, report_message};
use store::Id;

use super::OpenConnection;
use crate::clock;
use crate::core::{
    CoreHandle, Custody, DeadLetter, FALLBACK_EXPIRY, LetterRecord, LocalOutcome, Stopped, Verdict,
    default_source_alias, entry_reporter, refusal_of_expired, trail_of, without_record,
};
use crate::refusal::{RefusedBy, is_too_long};
use crate::remote::{LinkError, Put, Refusal, RemoteSettings, qmgr_now};
use crate::schema::SourceReport;
use crate::settings::MessageContext;

/// The result of putting an entry.
pub(super) enum PutResult {
    /// The entry is complete once the unit of work commits.
    Done(EntryOutcome),
    /// The entry was refused temporarily.
    Deferred(Reason),
    /// The entry was refused permanently: the remote dead-letter queue refused it too, or its device is
    /// waiting for the outcome.
    Refused(Reason, String),
}

/// The final outcome for an entry.
#[derive(Debug, Clone, Copy)]
pub(super) enum EntryOutcome {
    Forwarded,
    DeadLettered,
    /// Discarded because of the message's report options.
    Discarded,
    Expired,
}

/// The number of each outcome in a batch.
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) put: u64,
    pub(super) dead_lettered: u64,
    discarded: u64,
    expired: u64,
}

impl Counts {
    pub(super) fn add(&mut self, entry_outcome: EntryOutcome) {
        *match entry_outcome {
            EntryOutcome::Forwarded => &mut self.put,
            EntryOutcome::DeadLettered => &mut self.dead_lettered,
            EntryOutcome::Discarded => &mut self.discarded,
            EntryOutcome::Expired => &mut self.expired,
        } += 1;
    }

    /// Adds the counts to a source's status report.
    pub(super) fn add_to_report(&self, report: &mut SourceReport) {
        report.moved += self.put;
        report.dead_lettered += self.dead_lettered;
        report.discarded += self.discarded;
        report.expired += self.expired;
    }
}

/// Frees the keys of a put that the remote queue manager has not accepted. This precedes MQCMIT, whose response can be lost.
pub(super) async fn free_claims(core: &CoreHandle, entry: &OutboxEntry) -> Result<(), Stopped> {
    let trail = trail_of(&entry.message, None);
    if entry.kind != EntryKind::Put || trail.claims.is_empty() {
        return Ok(());
    }
    core.update_durably(move |core, turn| core.placement.free_claims_of_entry(&trail, &mut core.stores, turn))
        .await
}

/// Discards an entry that has turned out to be a duplicate.
pub(super) async fn discard_withdrawn(
    core: &CoreHandle,
    source: String,
    id: Id,
    entry: OutboxEntry,
) -> Result<(), Stopped> {
    core.update_durably(move |core, turn| {
        core.placement.discard_withdrawn_entry(&source, id, entry, &mut core.stores, turn);
    })
    .await
}

/// Counts an entry that was resolved locally.
pub(super) fn count_local_outcome(outcome: LocalOutcome, report: &mut SourceReport) {
    match outcome {
        LocalOutcome::DeadLettered => report.dead_lettered += 1,
        LocalOutcome::Parked => report.parked += 1,
        LocalOutcome::Discarded => report.discarded += 1,
        // A refusal is counted for its device instead.
        LocalOutcome::Refused | LocalOutcome::Gone => {}
    }
}

impl OpenConnection {
    /// Puts an entry in the unit of work. If its device is waiting for the outcome, a refusal goes to the
    /// device instead of the remote dead-letter queue.
    pub(super) async fn put(
        &mut self,
        settings: &RemoteSettings,
        entry: &OutboxEntry,
        awaited: bool,
    ) -> Result<PutResult, LinkError> {
        let message = &entry.message;
        let Some((md, body)) = message.to_mq_with_properties(clock::now().wall_ms) else {
            if awaited && let Some(reason) = refusal_of_expired(message, clock::now().wall_ms) {
                return Ok(PutResult::Refused(reason, "it has expired in the outbox".to_owned()));
            }
            return self.put_expiry_report(entry).await;
        };
        let refused = match entry.kind {
            EntryKind::Put => {
                match self.put_message(entry, to_put(settings, entry, md.clone(), body.clone())).await {
                    Ok(()) => None,
                    Err(LinkError::Refused(reason, detail)) => Some((reason, detail)),
                    Err(failure) => return Err(failure),
                }
            }
            EntryKind::Report => {
                let (queue, q_mgr) = (message.queue, entry.q_mgr);
                let report = ReportMessage { queue, q_mgr, md, body };
                if matches!(report.md.feedback, Feedback::COA | Feedback::COD | Feedback::EXPIRATION) {
                    return self.put_report(report, EntryOutcome::Forwarded).await;
                }
                // An exception report may be the only trace of its message, so it is never dropped.
                return Ok(match self.dead_letters.try_put_report(&mut self.link, &report).await? {
                    None => PutResult::Done(EntryOutcome::Forwarded),
                    Some(Refusal { reason, .. }) if RefusedBy::RemoteQueueManager(reason).is_temporary() => {
                        PutResult::Deferred(reason)
                    }
                    Some(Refusal { reason, detail, .. }) => PutResult::Refused(reason, detail),
                });
            }
            EntryKind::DeadLetter(reason) => Some((reason, String::new())),
        };
        let Some((reason, detail)) = refused else { return Ok(PutResult::Done(EntryOutcome::Forwarded)) };
        let custody = if awaited {
            Custody::Sender
        } else {
            Custody::Gateway { can_wait: entry.kind == EntryKind::Put && !trail_of(message, None).is_kept }
        };
        match custody.decide(RefusedBy::RemoteQueueManager(reason)) {
            Verdict::Wait => return Ok(PutResult::Deferred(reason)),
            Verdict::Refuse => return Ok(PutResult::Refused(reason, detail)),
            _ => {}
        }

        if entry.kind == EntryKind::Put {
            let source = &settings.name;
            tracing::warn!(source, queue = %message.queue, %reason, why = detail, "put redirected to the remote dead-letter queue");
        }
        let (queue, q_mgr) = match entry.kind {
            EntryKind::DeadLetter(_) => (message.via_queue, message.via_qmgr),
            _ => (message.queue, if entry.q_mgr.is_blank() { self.link.q_mgr } else { entry.q_mgr }),
        };
        let discarded = md.report.contains(ReportOptions::DISCARD_MSG);
        let letter = DeadLetter::of_entry(entry, queue, q_mgr, reason, clock::now().wall_ms);
        Ok(match self.dead_letters.put(&mut self.link, &letter, entry_reporter(entry), false).await? {
            None => {
                PutResult::Done(if discarded { EntryOutcome::Discarded } else { EntryOutcome::DeadLettered })
            }
            Some(Refusal { reason: refused, detail: letter_detail, .. })
                if !RefusedBy::RemoteQueueManager(refused).is_temporary() =>
            {
                match entry.kind {
                    EntryKind::Put => PutResult::Refused(reason, format!("{detail}; {letter_detail}")),
                    _ => PutResult::Refused(refused, letter_detail),
                }
            }
            Some(Refusal { reason, detail, .. }) => {
                tracing::warn!(source = settings.name, %reason, why = detail, "the remote dead-letter queue refused the message");
                PutResult::Deferred(reason)
            }
        })
    }

    /// Returns whether an entry is a message that goes back to its queue manager. It must keep its context, because
    /// the sender decides which groups it may reach, and the put time which messages it replaces.
    pub(super) fn is_returning(&self, entry: &OutboxEntry) -> bool {
        entry.kind == EntryKind::Put
            && entry.device.is_none()
            && [self.link.q_mgr, default_source_alias()].contains(&entry.message.origin_qmgr)
    }

    /// Puts a message. One from the park area goes without its record, if that is optional and does not fit.
    async fn put_message(&mut self, entry: &OutboxEntry, put: Put) -> Result<(), LinkError> {
        let has_optional_record = || {
            entry.device.is_none()
                && LetterRecord::read(DataDescription::from_md(&put.md), &put.body)
                    .is_some_and(|record| record.is_optional())
        };
        match self.put_with_context(entry, put.clone()).await {
            Err(LinkError::Refused(reason, _)) if is_too_long(reason) && has_optional_record() => {
                let (md, body) = without_record(put.md, put.body);
                self.put_with_context(entry, Put { md, body, ..put }).await
            }
            outcome => outcome,
        }
    }

    async fn put_with_context(&mut self, entry: &OutboxEntry, put: Put) -> Result<(), LinkError> {
        if self.is_returning(entry) {
            match self
                .link
                .put(Put { options: PutOptions::SET_ALL_CONTEXT, is_ordered: false, ..put.clone() })
                .await
            {
                Err(LinkError::Refused(Reason::NOT_AUTHORIZED, _)) => tracing::warn!(
                    queue = %entry.message.queue,
                    "a released message loses its sender and put time; grant SETALL as in `init --ibm-mq`"
                ),
                outcome => return outcome.map(drop),
            }
        }
        self.link.put(put).await.map(drop)
    }

    /// Handles an expired entry as a queue would: puts only the expiry report, if one is requested.
    async fn put_expiry_report(&mut self, entry: &OutboxEntry) -> Result<PutResult, LinkError> {
        let md = Mqmd { expiry: FALLBACK_EXPIRY, ..entry.message.descriptor.clone() };
        let (md, data) = entry.message.to_mq_with_descriptor(md);
        let (reporting_q_mgr, kind) =
            (entry_reporter(entry).unwrap_or(self.link.q_mgr), ReportKind::Expiration);
        match report_message(qmgr_now(), reporting_q_mgr, kind, &md, &data, md.expiry) {
            Some(report) => self.put_report(report, EntryOutcome::Expired).await,
            None => Ok(PutResult::Done(EntryOutcome::Expired)),
        }
    }

    /// Puts the report that completes an entry.
    async fn put_report(
        &mut self,
        report: ReportMessage,
        entry_outcome: EntryOutcome,
    ) -> Result<PutResult, LinkError> {
        match self.dead_letters.put_report(&mut self.link, report).await {
            Err(LinkError::Refused(reason, _)) => Ok(PutResult::Deferred(reason)),
            outcome => outcome.map(|()| PutResult::Done(entry_outcome)),
        }
    }
}

/// Returns the put of an entry's message to its destination.
pub(super) fn to_put(settings: &RemoteSettings, entry: &OutboxEntry, mut md: Mqmd, body: Bytes) -> Put {
    let object_name = ObjectName::from(entry.message.queue);
    let od = Mqod { object_name, object_q_mgr_name: entry.q_mgr, ..Mqod::default() };
    let mut options = PutOptions::empty();
    if let (MessageContext::SetIdentity, EntryKind::Put, Some(device)) =
        (settings.context, entry.kind, &entry.device)
    {
        options |= PutOptions::SET_IDENTITY_CONTEXT;
        // Use the authenticated name, never one that the device supplied.
        md.user_identifier = Chars::truncated(&device.to_string());
    }
    Put { od, md, options, body, is_ordered: entry.kind == EntryKind::Put }
}
