//! Determines the outcome of the last batch by comparing the remote sync message with the journal
//! (exactly-once.md#sources). Runs with the transmission queue open exclusively, before the first get.
//!
//! | Sync message | Journal | Outcome |
//! |---|---|---|
//! | n | n is prepared | MQ committed: make n visible |
//! | n | n is the last committed | MQ committed nothing later: drop any prepared batch |
//! | none, and the queue has uncommitted messages | | an earlier unit of work may hold it: wait |
//! | none | | it was cleared: search for the messages by id |
//! | another number or store | | another gateway or store copy used the queue: stop |

use std::sync::Arc;

use super::super::listener::Interruption;
use super::RemoteQueue;
use crate::core::{Command, CoreHandle, Lane, RemoteState, SourceCommand};
use crate::remote::{Link, LinkError, SyncDirection, SyncKey, SyncLookup, SyncQueue};

impl RemoteQueue {
    /// Resolves the last batch, and returns the open sync queue if the source has one.
    pub(super) async fn recover(
        &mut self,
        core: &Arc<CoreHandle>,
        link: &mut Link,
        queue: i32,
    ) -> Result<Option<SyncQueue>, Interruption> {
        let source = self.settings.name.clone();
        let state = core
            .call(Lane::Control, |responder| {
                Command::Source(SourceCommand::RemoteState { source, responder })
            })
            .await?;
        // Act only on state that is durable, so that it still holds after a crash.
        core.wait_durable(state.after_durable).await.map_err(|_| Interruption::Recovery)?;
        let RemoteState { q_mgr_id, .. } = &state;
        if !q_mgr_id.is_empty() && *q_mgr_id != link.q_mgr_id {
            let name = &self.settings.name;
            return Err(Interruption::Stop(format!(
                "the queue manager is {}, but the last batch was with {q_mgr_id}; if it was replaced and \
                 the old one's last batch cannot be redelivered, run `sources start {name} \
                 --new-queue-manager`",
                link.q_mgr_id
            )));
        }
        let Some(sync_queue) = self.settings.sync_queue else {
            self.resolve_by_message_ids(core, link, queue, &state).await?;
            if q_mgr_id.is_empty() {
                self.begin(core, link, state.committed).await?;
            }
            return Ok(None);
        };
        let key = SyncKey {
            store: self.store,
            source: self.settings.name.clone(),
            direction: SyncDirection::Source,
        };
        let mut sync = match SyncQueue::open(link, sync_queue, key).await {
            Ok(sync) => sync,
            Err(failure) => return Err(self.disconnect_and_retry(failure)),
        };
        let found = match sync.find(link).await {
            Ok(found) => found,
            Err(failure) => return Err(self.disconnect_and_retry(failure)),
        };
        match found {
            SyncLookup::Message { number, .. } => {
                self.resolve_by_sync_message(core, link, &state, number).await?;
            }
            SyncLookup::Foreign => {
                return Err(Interruption::Stop(format!(
                    "the sync message on {sync_queue} belongs to a different store: the store was \
                     copied, or another gateway uses the same name; rename one of the gateways, or \
                     remove the message"
                )));
            }
            SyncLookup::UncommittedChanges => {
                let detail =
                    format!("recovery is waiting for an earlier unit of work on {sync_queue} to finish");
                return Err(Interruption::Retry { detail, after: self.backoff.next() });
            }
            SyncLookup::None => {
                // This is the first connection, or the sync queue was cleared and the message ids must
                // decide.
                if !q_mgr_id.is_empty() || state.prepared.is_some() {
                    tracing::warn!(
                        source = self.settings.name,
                        queue = %sync_queue,
                        "the sync message is missing; searching for the last batch by message id"
                    );
                }
                let committed = self.resolve_by_message_ids(core, link, queue, &state).await?;
                if let Err(failure) = write_sync_message(&mut sync, link, committed).await {
                    return Err(self.disconnect_and_retry(failure));
                }
                self.begin(core, link, committed).await?;
            }
        }
        Ok(Some(sync))
    }

    async fn resolve_by_sync_message(
        &mut self,
        core: &CoreHandle,
        link: &Link,
        state: &RemoteState,
        number: u64,
    ) -> Result<(), Interruption> {
        let prepared = state.prepared.as_ref().map(|batch| batch.number);
        if prepared == Some(number) {
            tracing::info!(
                source = self.settings.name,
                batch = number,
                "the queue manager had committed the batch"
            );
            self.resolve_batch(core, number, true).await
        } else if number == state.committed {
            if let Some(dropped) = prepared {
                tracing::info!(
                    source = self.settings.name,
                    batch = dropped,
                    "the queue manager had not committed the batch"
                );
                self.resolve_batch(core, dropped, false).await?;
            }
            if state.q_mgr_id.is_empty() {
                // An earlier start wrote the sync message, but did not record the queue manager.
                self.begin(core, link, number).await?;
            }
            Ok(())
        } else {
            Err(Interruption::Stop(format!(
                "the sync message has batch {number}, but the store has {} (in doubt: {prepared:?}); \
                 cannot recover: the store is an older copy, or another gateway uses the same name",
                state.committed
            )))
        }
    }

    /// Resolves the last batch without a sync message: MQ has committed it if none of its messages is still
    /// on the queue. Returns the number of the last committed batch.
    async fn resolve_by_message_ids(
        &mut self,
        core: &CoreHandle,
        link: &mut Link,
        queue: i32,
        state: &RemoteState,
    ) -> Result<u64, Interruption> {
        let Some(batch) = &state.prepared else { return Ok(state.committed) };
        // The exclusive open ensures that no other unit of work holds these messages.
        for id in &batch.msg_ids {
            match link.has_message(queue, *id).await {
                Ok(false) => {}
                Ok(true) => {
                    self.resolve_batch(core, batch.number, false).await?;
                    return Ok(state.committed);
                }
                Err(error) => return Err(self.disconnect_and_retry(error.into())),
            }
        }
        self.resolve_batch(core, batch.number, true).await?;
        Ok(batch.number)
    }

    /// Durably records the source's queue manager and the batch number to continue from.
    async fn begin(&self, core: &CoreHandle, link: &Link, number: u64) -> Result<(), Interruption> {
        let (source, q_mgr_id) = (self.settings.name.clone(), link.q_mgr_id.clone());
        let begin =
            |responder| Command::Source(SourceCommand::RemoteBegin { source, q_mgr_id, number, responder });
        let after_durable = core.call(Lane::Completion, begin).await?;
        core.wait_durable(Some(after_durable)).await.map_err(|_| Interruption::Recovery)
    }
}

/// Writes a new sync message with the number of the last committed batch, in its own unit of work.
async fn write_sync_message(sync: &mut SyncQueue, link: &mut Link, number: u64) -> Result<(), LinkError> {
    sync.replace(link, number, &[]).await?;
    link.connection.commit().await?;
    sync.record_commit();
    Ok(())
}
