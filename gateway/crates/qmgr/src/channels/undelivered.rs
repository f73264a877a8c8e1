//! What either end of a channel does with a message that cannot go on: the report that it asks for, then
//! discard or dead letter. Whether a put is tried again before that, the owner decides.

use std::fmt;

use bytes::Bytes;
use mq_wire::{ApplType, Chars, Feedback, Mqmd, QMgrName, QName, Reason, ReportOptions};
use mqsc::{Attribute, Keyword};
use store::{Batch, Commit};

use super::{AGENT, ChannelRun};
use crate::manager::QueueManager;
use crate::message::report::ReportKind;
use crate::mqi::verb::Now;

/// A message that cannot be sent, or put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelLetter {
    /// Why.
    pub reason: Reason,
    /// The queue that it was for.
    pub queue: QName,
    /// And its queue manager.
    pub q_mgr: QMgrName,
    /// Its descriptor.
    pub md: Mqmd,
    /// Its data.
    pub body: Bytes,
}

/// What became of it. The channel goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposal {
    /// It is on the dead-letter queue.
    DeadLetter,
    /// It is gone, as it asked (MQRO_DISCARD_MSG).
    Discarded,
    /// It is gone: it had nowhere to go, and was in no batch that could go back.
    Dropped(NowhereToGo),
}

impl fmt::Display for Disposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DeadLetter => f.write_str(
                "it is moved to the dead-letter queue; fix the cause, then see `mqe-gateway re-drive`",
            ),
            Self::Discarded => f.write_str("it is discarded, as its report options request"),
            Self::Dropped(why) => {
                write!(f, "it is discarded, as it is not persistent and NPMSPEED is FAST: {why}")
            }
        }
    }
}

/// Why a message cannot be disposed of, with what to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NowhereToGo {
    /// Without its report it must not go.
    #[error(
        "neither its reply-to queue nor the dead-letter queue accepts the report that it requests; free space on one of them"
    )]
    Report,
    /// USEDLQ(NO).
    #[error("the channel has USEDLQ(NO); fix the cause, or ALTER CHANNEL with USEDLQ(YES)")]
    NotUsed,
    /// There is no dead-letter queue, or it refuses.
    #[error(
        "the dead-letter queue does not accept it ({0}); free space on that queue, or set one with ALTER QMGR DEADQ()"
    )]
    DeadLetterQueue(Reason),
}

/// What channels did about undelivered messages since the start. Disposals count when their batch is committed;
/// retries and back-outs count each time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UndeliveredCounts {
    /// Waits before another try.
    pub retries: u64,
    /// [`Disposal::DeadLetter`]
    pub dead_letters: u64,
    /// [`Disposal::Discarded`]
    pub discarded: u64,
    /// [`Disposal::Dropped`]
    pub dropped: u64,
    /// Messages with [`NowhereToGo`], for which a batch went back.
    pub backed_out: u64,
}

impl QueueManager {
    /// Disposes of a message in the unit of the commit. After an error that unit is to be dropped: it may hold a report.
    pub(super) fn dispose(
        &mut self,
        now: Now,
        run: ChannelRun,
        (letter, in_batch): (ChannelLetter, bool),
        commit: &mut Commit,
        batch: &mut Batch,
    ) -> Result<Disposal, NowhereToGo> {
        let ChannelLetter { reason, queue, q_mgr, md, body } = letter;
        let unit = *commit.unit.get_or_insert_with(|| batch.new_unit());
        let (kind, mut held) = (ReportKind::Exception(Feedback(reason.0)), Vec::new());
        let outcome = if kind.is_wanted(&md)
            && self.report(now, kind, (&md, &body), md.expiry, Some(unit), batch, &mut held).is_some()
        {
            Err(NowhereToGo::Report)
        } else if md.report.contains(ReportOptions::DISCARD_MSG) {
            Ok(Disposal::Discarded)
        } else if self
            .channels
            .runs
            .get(&run)
            .is_some_and(|work| work.attributes.is(Attribute::USEDLQ, Keyword::NO))
        {
            Err(NowhereToGo::NotUsed)
        } else {
            let by = (ApplType::UNIX, Chars::cut(AGENT));
            self.dead_letter_by(now, by, (queue, q_mgr), reason, (md, body), Some(unit), batch, &mut held)
                .map(|()| Disposal::DeadLetter)
                .map_err(NowhereToGo::DeadLetterQueue)
        };
        self.hold_for_owner(unit, held, commit);
        let outcome = outcome.or_else(|why| if in_batch { Err(why) } else { Ok(Disposal::Dropped(why)) });
        match outcome {
            Ok(Disposal::DeadLetter) => self.tallies.of(unit).dead_letters += 1,
            Ok(Disposal::Discarded) => self.tallies.of(unit).discarded += 1,
            Ok(Disposal::Dropped(_)) => self.tallies.of(unit).dropped += 1,
            Err(_) => self.channels.backed_out += 1,
        }
        outcome
    }
}
