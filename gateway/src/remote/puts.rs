//! Puts messages in a unit of work: one at a time, or a whole batch in one round trip, with
//! asynchronous puts and MQSTAT.

use bytes::Bytes;
use mq_client::PutResult;
use mq_wire::{Mqmd, Mqod, Mqpmo, PutOptions, Reason};

use super::bindings::{Binding, is_stale_binding};
use super::link::{Link, LinkError};

/// The maximum number of bytes of puts sent in one write.
const WRITE_BYTES_MAX: usize = 64 * 1024;

/// A message and its destination.
#[derive(Debug, Clone)]
pub(crate) struct Put {
    pub(crate) od: Mqod,
    pub(crate) md: Mqmd,
    /// The options besides those of every put in a unit of work.
    pub(crate) options: PutOptions,
    pub(crate) body: Bytes,
    /// Whether the message must reach the same instance of a cluster queue as earlier ones.
    pub(crate) is_ordered: bool,
}

/// The reason why a batch of asynchronous puts was backed out. The connection is still usable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AsyncPutError {
    /// MQSTAT does not report which put was refused, so only synchronous puts can handle the refusal.
    #[error("a put was refused with reason {0}")]
    PutRefused(Reason),
    #[error("the queue manager did not agree to asynchronous puts")]
    NotNegotiated,
    /// SPI QUERY, SPI RESERVE or MQSTAT was refused.
    #[error("{0}")]
    CallRefused(String),
    #[error("MQSTAT counted {counted} of {sent} puts")]
    Miscounted { counted: i64, sent: i64 },
}

impl Link {
    /// Puts a message under syncpoint.
    pub(crate) async fn put(&mut self, put: Put) -> Result<PutResult, LinkError> {
        if !put.is_ordered {
            return self.put_to(Binding::Named(put.od.object_q_mgr_name), put).await;
        }
        if let Some(binding) = self.bindings.find(&put) {
            match self.put_to(binding, put.clone()).await {
                Err(LinkError::Refused(reason, _)) if is_stale_binding(reason) => {
                    self.unbind(&put, reason).await?;
                }
                outcome => return self.unbind_if_refused(&put, outcome).await,
            }
        }
        let outcome = match self.bind(&put).await {
            Ok(binding) => self.put_to(binding, put.clone()).await,
            Err(error) => Err(error),
        };
        self.unbind_if_refused(&put, outcome).await
    }

    async fn put_to(&mut self, binding: Binding, put: Put) -> Result<PutResult, LinkError> {
        let options = put.options | PutOptions::SYNCPOINT | PutOptions::FAIL_IF_QUIESCING;
        let pmo = Mqpmo { options, ..Mqpmo::default() };
        Ok(match binding {
            Binding::Handle(handle) => self.connection.put(handle, put.md, pmo, put.body).await?,
            Binding::Named(object_q_mgr_name) => {
                self.connection.put1(Mqod { object_q_mgr_name, ..put.od }, put.md, pmo, put.body).await?
            }
        })
    }

    async fn unbind_if_refused(
        &mut self,
        put: &Put,
        outcome: Result<PutResult, LinkError>,
    ) -> Result<PutResult, LinkError> {
        if let Err(LinkError::Refused(reason, _)) = outcome {
            self.unbind(put, reason).await?;
        }
        outcome
    }

    /// Puts a batch into an empty unit of work, and calls `on_progress` before each put. Unless MQSTAT accounts
    /// for every put, backs the unit of work out and returns the inner error.
    pub(crate) async fn put_asynchronously(
        &mut self,
        puts: Vec<Put>,
        on_progress: impl Fn(),
    ) -> Result<Result<(), AsyncPutError>, LinkError> {
        if !self.connection.terms().unanswered_puts {
            return Ok(Err(AsyncPutError::NotNegotiated));
        }
        let outcome = match self.put_and_count(puts, on_progress).await {
            Err(LinkError::Refused(_, detail)) => Err(AsyncPutError::CallRefused(detail)),
            outcome => outcome?,
        };
        if outcome.is_err() {
            self.connection.back().await?;
        }
        Ok(outcome)
    }

    async fn put_and_count(
        &mut self,
        puts: Vec<Put>,
        on_progress: impl Fn(),
    ) -> Result<Result<(), AsyncPutError>, LinkError> {
        if puts.iter().any(|put| put.md.msg_id.is_none()) {
            self.connection.reserve_ids(1).await?;
        }
        self.connection.gather_puts(WRITE_BYTES_MAX);
        let (mut sent, mut refusal) = (0, None);
        for put in puts {
            on_progress();
            match self.put(Put { options: put.options | PutOptions::ASYNC_RESPONSE, ..put }).await {
                Ok(put) => sent += i64::from(!put.answered),
                Err(LinkError::Refused(reason, _) | LinkError::UnitOfWork(reason, _)) => {
                    refusal = Some(reason);
                    break;
                }
                Err(failure) => return Err(failure),
            }
        }
        // Call MQSTAT even after a refusal, because it resets the counts for the next batch.
        let status = self.connection.stat().await?;
        let counted = i64::from(status.successes) + i64::from(status.warnings);
        Ok(match refusal.or((status.failures != 0).then_some(status.reason)) {
            Some(reason) => Err(AsyncPutError::PutRefused(reason)),
            None if counted != sent => Err(AsyncPutError::Miscounted { counted, sent }),
            None => Ok(()),
        })
    }
}
