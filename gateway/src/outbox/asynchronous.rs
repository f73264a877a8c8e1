//! Puts a whole batch in one round trip, with asynchronous puts and MQSTAT.
//!
//! MQSTAT reports counts, not which put failed. Unless every put is accounted for, the unit of work is backed
//! out and the caller repeats the batch with synchronous puts, which handle each refusal.

use std::time::Duration;

use mq_wire::PutOptions;
use mqe::outbox::EntryKind;

use super::{OpenConnection, read_entry};
use crate::clock;
use crate::core::NextEntry;
use crate::remote::{LinkError, RemoteSettings};
use crate::source::SourceControl;

/// The maximum number of bytes of puts sent in one write.
const WRITE_BYTES_MAX: usize = 64 * 1024;

impl OpenConnection {
    /// Returns whether all entries are now in the unit of work. If not, the unit of work is empty.
    pub(super) async fn put_asynchronously(
        &mut self,
        settings: &RemoteSettings,
        control: &SourceControl,
        batch: &[NextEntry],
    ) -> Result<bool, LinkError> {
        // MQSTAT costs as much as one synchronous put.
        if batch.len() < 2 || !self.link.connection.terms().unanswered_puts {
            return Ok(false);
        }
        let mut messages = Vec::with_capacity(batch.len());
        for next in batch {
            let Ok(entry) = read_entry(next.body.clone()).await else { return Ok(false) };
            match (entry.kind, entry.message.to_mq_with_properties(clock::now().wall_ms)) {
                (EntryKind::Put | EntryKind::Report, Some(message)) => messages.push((entry, message)),
                // Dead letters and expired messages need more than a plain put.
                _ => return Ok(false),
            }
        }
        self.link.connection.gather_puts(WRITE_BYTES_MAX);
        let (mut async_count, mut refused) = (0, false);
        for (entry, (md, body)) in messages {
            control.record_progress(Duration::ZERO);
            match self.put1(settings, &entry, md, body, PutOptions::ASYNC_RESPONSE).await {
                Ok(put) => async_count += i64::from(!put.answered),
                Err(LinkError::Refused(..) | LinkError::UnitOfWork(..)) => {
                    refused = true;
                    break;
                }
                Err(failure) => return Err(failure),
            }
        }
        // Call MQSTAT even after a refusal, because it resets the counts for the next batch.
        let is_complete = match self.link.connection.stat().await.map_err(LinkError::from) {
            Ok(puts) => {
                !refused
                    && puts.failures == 0
                    && i64::from(puts.successes) + i64::from(puts.warnings) == async_count
            }
            Err(LinkError::Refused(..)) => false,
            Err(failure) => return Err(failure),
        };
        if !is_complete {
            tracing::debug!(source = settings.name, "repeating a batch with synchronous puts");
            self.link.connection.back().await?;
        }
        Ok(is_complete)
    }
}
