//! Processes one outbox entry in a unit of work: puts it to its destination or the remote dead-letter queue,
//! or skips it if it has expired.

use bytes::Bytes;
use mq_wire::{Chars, Feedback, Mqmd, Mqod, Mqpmo, ObjectName, PutOptions, Reason, ReportOptions};
use mqe::outbox::{EntryKind, OutboxEntry};
use qmgr::{ReportKind, ReportMessage, report_message};

use super::Open;
use crate::clock;
use crate::core::{DeadLetter, EXPIRED, EndedHere};
use crate::remote::{Failed, Refusal, RemoteSettings, is_temporary, qmgr_now};
use crate::report::SourceReport;
use crate::settings::MessageContext;

/// The result of putting an entry.
pub(super) enum Put {
    /// The entry is complete once the unit of work commits.
    Done(End),
    /// The entry was refused temporarily.
    Later(Reason),
    /// The entry was refused permanently: the remote dead-letter queue refused it too, or its device is
    /// waiting for the outcome.
    Never(Reason, String),
}

/// The final outcome for an entry.
#[derive(Debug, Clone, Copy)]
pub(super) enum End {
    Put,
    DeadLettered,
    /// Discarded because of the message's report options.
    Discarded,
    Expired,
}

/// The number of each outcome in a batch.
#[derive(Debug, Default)]
pub(super) struct Counts {
    put: u64,
    pub(super) dead_lettered: u64,
    discarded: u64,
    expired: u64,
}

impl Counts {
    pub(super) fn add(&mut self, end: End) {
        *match end {
            End::Put => &mut self.put,
            End::DeadLettered => &mut self.dead_lettered,
            End::Discarded => &mut self.discarded,
            End::Expired => &mut self.expired,
        } += 1;
    }

    /// Adds the counts to a source's status report.
    pub(super) fn tell(&self, report: &mut SourceReport) {
        report.moved += self.put;
        report.dead_lettered += self.dead_lettered;
        report.discarded += self.discarded;
        report.expired += self.expired;
    }
}

/// Counts an entry that was resolved locally.
pub(super) fn tell_ended(ended: EndedHere, report: &mut SourceReport) {
    match ended {
        EndedHere::DeadLettered => report.dead_lettered += 1,
        EndedHere::Parked => report.parked += 1,
        EndedHere::Discarded => report.discarded += 1,
        // A refusal is counted for its device instead.
        EndedHere::Refused | EndedHere::Gone => {}
    }
}

impl Open {
    /// Puts an entry in the unit of work. If its device is waiting for the outcome, a refusal goes to the
    /// device instead of the remote dead-letter queue.
    pub(super) async fn put(
        &mut self,
        settings: &RemoteSettings,
        entry: &OutboxEntry,
        awaited: bool,
    ) -> Result<Put, Failed> {
        let message = &entry.message;
        let Some((md, body)) = message.to_mq_with_properties(clock::now().wall_ms) else {
            return self.expired(entry).await;
        };
        let refused = match entry.kind {
            EntryKind::Put => {
                match self.put1(settings, entry, (md.clone(), body.clone()), PutOptions::empty()).await {
                    Ok(_) => None,
                    Err(Failed::Refused(reason, why)) => Some((reason, why)),
                    Err(failed) => return Err(failed),
                }
            }
            EntryKind::Report => {
                let (queue, q_mgr) = (message.queue, entry.q_mgr);
                let report = ReportMessage { queue, q_mgr, md, body };
                if matches!(report.md.feedback, Feedback::COA | Feedback::COD | Feedback::EXPIRATION) {
                    return self.report(report, End::Put).await;
                }
                // An exception report may be the only trace of its message, so it is never dropped.
                return Ok(match self.letters.try_report(&mut self.link, &report).await? {
                    None => Put::Done(End::Put),
                    Some(Refusal { reason, .. }) if is_temporary(reason) => Put::Later(reason),
                    Some(Refusal { reason, why, .. }) => Put::Never(reason, why),
                });
            }
            EntryKind::DeadLetter(reason) => Some((reason, String::new())),
        };
        let Some((reason, why)) = refused else { return Ok(Put::Done(End::Put)) };
        if is_temporary(reason) && entry.kind == EntryKind::Put {
            return Ok(Put::Later(reason));
        }
        if awaited {
            return Ok(Put::Never(reason, why));
        }
        if entry.kind == EntryKind::Put {
            let source = &settings.name;
            tracing::warn!(source, queue = %message.queue, %reason, why, "put redirected to the remote dead-letter queue");
        }
        let (queue, q_mgr) = match entry.kind {
            EntryKind::DeadLetter(_) => (message.via_queue, message.via_qmgr),
            _ => (message.queue, if entry.q_mgr.is_blank() { self.link.q_mgr } else { entry.q_mgr }),
        };
        let discarded = md.report.contains(ReportOptions::DISCARD_MSG);
        let dead = DeadLetter { reason, queue, q_mgr, md, body, file: None };
        Ok(match self.letters.put(&mut self.link, &dead, false).await? {
            None => Put::Done(if discarded { End::Discarded } else { End::DeadLettered }),
            Some(Refusal { reason: refused, why: letter_why, .. }) if is_for_ever(refused) => {
                match entry.kind {
                    EntryKind::Put => Put::Never(reason, format!("{why}; {letter_why}")),
                    _ => Put::Never(refused, letter_why),
                }
            }
            Some(Refusal { reason, why, .. }) => {
                tracing::warn!(source = settings.name, %reason, why, "the remote dead-letter queue refused the message");
                Put::Later(reason)
            }
        })
    }

    /// Handles an expired entry as a queue would: puts only the expiry report, if one is requested.
    async fn expired(&mut self, entry: &OutboxEntry) -> Result<Put, Failed> {
        let md = Mqmd { expiry: EXPIRED, ..entry.message.descriptor.clone() };
        let (md, data) = entry.message.joined(md);
        let (this, kind) = (self.link.q_mgr, ReportKind::Expiration);
        match report_message(qmgr_now(), this, kind, &md, &data, md.expiry) {
            Some(report) => self.report(report, End::Expired).await,
            None => Ok(Put::Done(End::Expired)),
        }
    }

    /// Puts the report that completes an entry.
    async fn report(&mut self, report: ReportMessage, end: End) -> Result<Put, Failed> {
        match self.letters.report(&mut self.link, report).await {
            Err(Failed::Refused(reason, _)) => Ok(Put::Later(reason)),
            outcome => outcome.map(|()| Put::Done(end)),
        }
    }

    /// Puts an entry's message to its destination under syncpoint, with additional options.
    pub(super) async fn put1(
        &mut self,
        settings: &RemoteSettings,
        entry: &OutboxEntry,
        (mut md, body): (Mqmd, Bytes),
        mut options: PutOptions,
    ) -> Result<mq_client::Put, Failed> {
        let object_name = ObjectName::from(entry.message.queue);
        let od = Mqod { object_name, object_q_mgr_name: entry.q_mgr, ..Mqod::default() };
        options |= PutOptions::SYNCPOINT | PutOptions::FAIL_IF_QUIESCING;
        if let (MessageContext::SetIdentity, EntryKind::Put, Some(device)) =
            (settings.context, entry.kind, &entry.device)
        {
            options |= PutOptions::SET_IDENTITY_CONTEXT;
            // Use the authenticated name, never one that the device supplied.
            md.user_identifier = Chars::cut(&device.to_string());
        }
        Ok(self.link.connection.put1(od, md, Mqpmo { options, ..Mqpmo::default() }, body).await?)
    }
}

/// Returns whether a refusal by the dead-letter queue is permanent: the queue does not exist, the put is not
/// authorised, or the message is too long for the queue or the channel.
fn is_for_ever(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::UNKNOWN_OBJECT_NAME
            | Reason::UNKNOWN_REMOTE_Q_MGR
            | Reason::NOT_AUTHORIZED
            | Reason::MSG_TOO_BIG_FOR_Q
            | Reason::MSG_TOO_BIG_FOR_Q_MGR
            | Reason::MSG_TOO_BIG_FOR_CHANNEL
            | Reason::DATA_LENGTH_ERROR
            | Reason::BUFFER_LENGTH_ERROR
    )
}
