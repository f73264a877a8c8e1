//! Disposes of messages that either end of a channel cannot deliver. The requested report is put first, and
//! then the message is discarded or dead-lettered. The caller decides whether to retry the put before that.

use std::fmt;

use bytes::Bytes;
use mq_wire::{ApplType, Chars, Feedback, Mqmd, QMgrName, QName, Reason, ReportOptions};
use mqsc::{Attribute, Keyword};
use store::{Batch, Commit};

use super::{ChannelInstanceId, MCA_APPL_NAME};
use crate::manager::QueueManager;
use crate::message::report::ReportKind;
use crate::mqi::verb::Now;

/// A message that a channel cannot send or put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndeliverableMessage {
    /// The reason for the failure.
    pub reason: Reason,
    /// The destination queue.
    pub queue: QName,
    /// The destination queue manager.
    pub q_mgr: QMgrName,
    /// The message descriptor.
    pub md: Mqmd,
    /// The message data.
    pub body: Bytes,
}

/// An undeliverable message, and another form of it that its dead letter has if that fits.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct LetterForms {
    original: UndeliverableMessage,
    preferred: Option<UndeliverableMessage>,
}

impl LetterForms {
    pub fn new(original: UndeliverableMessage, preferred: Option<UndeliverableMessage>) -> Self {
        Self { original, preferred }
    }
}

/// How an undeliverable message was disposed of. The channel can continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposal {
    /// The message was put to the dead-letter queue.
    DeadLetter,
    /// The message was discarded, as it requested (MQRO_DISCARD_MSG).
    Discarded,
    /// The message was dropped, because disposal failed and it was in no batch that could be backed out.
    Dropped(DisposalError),
}

impl fmt::Display for Disposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DeadLetter => f.write_str(
                "it is moved to the dead-letter queue; fix the cause, then see `mqe-gateway dead-letters list`",
            ),
            Self::Discarded => f.write_str("it is discarded, as its report options request"),
            Self::Dropped(error) => {
                write!(f, "it is discarded, as it is not persistent and NPMSPEED is FAST: {error}")
            }
        }
    }
}

/// Why a message cannot be disposed of. The error text includes a remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DisposalError {
    /// The requested report cannot be put, so the message must be kept.
    #[error(
        "neither its reply-to queue nor the dead-letter queue accepts the report that it requests; free space on one of them"
    )]
    Report,
    /// The channel has USEDLQ(NO).
    #[error("the channel has USEDLQ(NO); fix the cause, or ALTER CHANNEL with USEDLQ(YES)")]
    NotUsed,
    /// There is no dead-letter queue, or it refused the message.
    #[error(
        "the dead-letter queue does not accept it ({0}); free space on that queue, or set one with ALTER QMGR DEADQ()"
    )]
    DeadLetterQueue(Reason),
}

/// Counts of undeliverable channel messages since the start. Disposals are counted when their batch commits.
/// Retries and back-outs are counted as they occur.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UndeliveredCounts {
    /// The number of pauses before retrying a put.
    pub retries: u64,
    /// The number of [`Disposal::DeadLetter`] outcomes.
    pub dead_letters: u64,
    /// The number of [`Disposal::Discarded`] outcomes.
    pub discarded: u64,
    /// The number of [`Disposal::Dropped`] outcomes.
    pub dropped: u64,
    /// The number of messages that failed with [`DisposalError`] and caused a batch to be backed out.
    pub backed_out: u64,
}

impl QueueManager {
    /// Disposes of a message in the commit's unit of work. After an error, that unit must be dropped because
    /// it may contain a report.
    pub(super) fn dispose(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        LetterForms { original, preferred }: LetterForms,
        in_batch: bool,
        commit: &mut Commit,
        batch: &mut Batch,
    ) -> Result<Disposal, DisposalError> {
        let UndeliverableMessage { reason, md, body, .. } = &original;
        let unit = *commit.unit.get_or_insert_with(|| batch.new_unit());
        let (kind, mut held) = (ReportKind::Exception(Feedback(reason.0)), Vec::new());
        let outcome = if kind.is_wanted(md)
            && self.report(now, kind, md, body, md.expiry, Some(unit), batch, &mut held).is_some()
        {
            Err(DisposalError::Report)
        } else if md.report.contains(ReportOptions::DISCARD_MSG) {
            Ok(Disposal::Discarded)
        } else if self
            .channels
            .instances
            .get(&run)
            .is_some_and(|instance| instance.attributes.is(Attribute::USEDLQ, Keyword::NO))
        {
            Err(DisposalError::NotUsed)
        } else {
            let name = Chars::truncated(MCA_APPL_NAME);
            let mut put =
                |letter| self.dead_letter_as(now, ApplType::UNIX, name, letter, Some(unit), batch, &mut held);
            preferred
                .map(&mut put)
                .filter(Result::is_ok)
                .unwrap_or_else(|| put(original))
                .map(|()| Disposal::DeadLetter)
                .map_err(DisposalError::DeadLetterQueue)
        };
        self.hold_until_commit(unit, held, commit);
        let outcome =
            outcome.or_else(|error| if in_batch { Err(error) } else { Ok(Disposal::Dropped(error)) });
        match outcome {
            Ok(Disposal::DeadLetter) => self.undelivered_counters.for_unit(unit).dead_letters += 1,
            Ok(Disposal::Discarded) => self.undelivered_counters.for_unit(unit).discarded += 1,
            Ok(Disposal::Dropped(_)) => self.undelivered_counters.for_unit(unit).dropped += 1,
            Err(_) => self.channels.backed_out += 1,
        }
        outcome
    }
}
