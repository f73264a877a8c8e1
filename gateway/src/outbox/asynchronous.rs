//! Decides whether a batch is put asynchronously, and what a failure of that attempt means. The caller repeats
//! a batch that was not put with synchronous puts, which handle each refusal.

use std::time::Duration;

use mq_wire::{PutOptions, Reason};
use mqe::outbox::EntryKind;

use super::put::to_put;
use super::{OpenConnection, read_entry};
use crate::clock;
use crate::core::NextEntry;
use crate::remote::{AsyncPutError, LinkError, RemoteSettings, is_stale_binding};
use crate::source::{Fallback, SourceControl};

/// The result of an attempt to put a batch asynchronously. Unless it is `Put`, the unit of work is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    Put,
    /// Asynchronous puts are off or suspended, or the batch needs synchronous ones.
    Skipped,
    /// A put was refused with this reason, and a synchronous put should be refused too.
    Refused(Reason),
}

impl OpenConnection {
    pub(super) async fn put_asynchronously(
        &mut self,
        settings: &RemoteSettings,
        control: &SourceControl,
        fallback: &mut Fallback,
        batch: &[NextEntry],
    ) -> Result<Attempt, LinkError> {
        // MQSTAT costs as much as one synchronous put.
        if batch.len() < 2 || !fallback.allows_optimisation() || control.blocking.has_request() {
            return Ok(Attempt::Skipped);
        }
        let (mut puts, mut has_report) = (Vec::with_capacity(batch.len()), false);
        for next in batch {
            let Ok(entry) = read_entry(next.body.clone()).await else { return Ok(Attempt::Skipped) };
            has_report |= entry.kind == EntryKind::Report;
            match (entry.kind, entry.message.to_mq_with_properties(clock::now().wall_ms)) {
                (EntryKind::Put | EntryKind::Report, Some((md, body)))
                    if !self.is_returning(&entry) && !next.is_withdrawn =>
                {
                    let (mut put, address) =
                        (to_put(settings, &entry, md, body), (entry.message.queue, entry.q_mgr));
                    if entry.kind == EntryKind::Report
                        && self.dead_letters.sets_context(&self.link, &put.md, address)
                    {
                        put.options |= PutOptions::SET_ALL_CONTEXT;
                    }
                    puts.push(put);
                }
                // Dead letters, and expired, returning or withdrawn messages, need more than a plain put.
                _ => return Ok(Attempt::Skipped),
            }
        }
        fallback.record_use();
        Ok(match self.link.put_asynchronously(puts, || control.record_progress(Duration::ZERO)).await? {
            Ok(()) => Attempt::Put,
            Err(AsyncPutError::PutRefused(reason)) => {
                tracing::debug!(source = settings.name, %reason, "repeating a batch with synchronous puts");
                fallback.record_backout();
                // A full queue may drain before the repetition, which also binds a destination again and
                // redirects a refused report.
                if reason == Reason::Q_FULL || is_stale_binding(reason) || has_report {
                    Attempt::Skipped
                } else {
                    Attempt::Refused(reason)
                }
            }
            Err(error) => {
                fallback.suspend(&error.to_string());
                Attempt::Skipped
            }
        })
    }
}
