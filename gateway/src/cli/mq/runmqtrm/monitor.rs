//! Runs a trigger monitor on one connection. Each trigger message is retrieved in a unit of work that commits
//! only after its program has started or the message has been dead-lettered, so none is lost if the monitor
//! is killed.

use std::sync::Arc;
use std::time::Duration;

use mq_client::{ClientError, Connection, GetResult};
use mq_wire::{GetOptions, Mqgmo, Mqmd, Mqod, Mqpmo, Mqtm, OpenOptions, PutOptions, QName, Reason};
use tokio::process::Child;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::program::{LaunchError, LaunchOptions, start, trigger_message};
use crate::clock;
use crate::core::{DeadLetter, dead_letter_message_with_appl_name};
use crate::dead_letters::dead_letter_queue;
use crate::erased::boxed;

/// The MQWI_UNLIMITED wait interval.
const WAIT_UNLIMITED: i32 = -1;
/// The number of bytes retrieved from a message that exceeds the channel's limit. Such a message cannot be a
/// trigger message.
const TRUNCATED_GET_BYTES: u32 = 4096;
/// The delay before retrying a program that could not start because of a temporary resource shortage.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The shell's exit status for "command not found" (POSIX.1-2017, Shell Command Language, 2.8.2).
const NOT_FOUND: i32 = 127;

#[derive(Debug)]
pub(super) struct Monitor {
    connection: Connection,
    queue: QName,
    handle: i32,
    launch: LaunchOptions,
    /// The semaphore that limits the number of concurrently running programs.
    program_permits: Arc<Semaphore>,
    /// The dead-letter queue, if its own triggered program could not be started.
    dlq_with_failed_trigger: Option<QName>,
}

impl Monitor {
    /// Opens the initiation queue, which lets the queue manager generate trigger messages.
    pub(super) async fn open(
        mut connection: Connection,
        queue: QName,
        launch: LaunchOptions,
        program_permits: Arc<Semaphore>,
    ) -> Result<Self, ClientError> {
        let od = Mqod { object_name: queue.into(), ..Mqod::default() };
        let options =
            OpenOptions::INPUT_SHARED | OpenOptions::SAVE_ALL_CONTEXT | OpenOptions::FAIL_IF_QUIESCING;
        let handle = connection.open(od, options).await?.handle;
        tracing::info!(%queue, queue_manager = %connection.qmgr_name(), "waiting for trigger messages");
        Ok(Self { connection, queue, handle, launch, program_permits, dlq_with_failed_trigger: None })
    }

    /// Starts programs until `stop` is cancelled. An error ends the use of this connection.
    pub(super) async fn serve(&mut self, stop: &CancellationToken) -> Result<(), ClientError> {
        loop {
            let permit = stop.run_until_cancelled(Arc::clone(&self.program_permits).acquire_owned()).await;
            let Some(Ok(permit)) = permit else { return Ok(()) };
            // A cancelled GET ends when its socket is closed, which backs out any message that it retrieved.
            let Some(received) = stop.run_until_cancelled(self.next()).await else { return Ok(()) };
            if let Some(received) = received? {
                self.handle_trigger(&received, permit).await?;
            }
        }
    }

    /// Gets the next message under syncpoint.
    async fn next(&mut self) -> Result<Option<GetResult>, ClientError> {
        let options = GetOptions::WAIT | GetOptions::SYNCPOINT | GetOptions::FAIL_IF_QUIESCING;
        let gmo = Mqgmo { options, wait_interval: WAIT_UNLIMITED, ..Mqgmo::default() };
        match self.connection.get_whole(self.handle, Mqmd::default(), gmo.clone()).await {
            Err(ClientError::TooLongForChannel { .. }) => {
                let gmo = Mqgmo { options: options | GetOptions::ACCEPT_TRUNCATED_MSG, ..gmo };
                self.connection.get(self.handle, Mqmd::default(), gmo, TRUNCATED_GET_BYTES).await
            }
            received => received,
        }
    }

    async fn handle_trigger(
        &mut self,
        received: &GetResult,
        permit: OwnedSemaphorePermit,
    ) -> Result<(), ClientError> {
        let q_mgr = self.connection.qmgr_name();
        let message = trigger_message(received);
        let started = message.and_then(|message| Ok((start(&message, q_mgr, &self.launch)?, message)));
        match started {
            Ok((child, message)) => {
                if self.dlq_with_failed_trigger == Some(message.q_name) {
                    self.dlq_with_failed_trigger = None;
                }
                tokio::spawn(boxed(wait_for_exit(child, message, permit)));
            }
            Err(cause) if cause.is_temporary() => {
                tracing::warn!(why = %cause, "temporary failure to start the program; retrying");
                self.connection.back().await?;
                tokio::time::sleep(RETRY_DELAY).await;
                return Ok(());
            }
            Err(cause) => self.dead_letter_or_discard(received, &cause).await?,
        }
        self.connection.commit().await
    }

    /// Moves the trigger message to the dead-letter queue. If that is not possible, discards it and logs a
    /// warning.
    async fn dead_letter_or_discard(
        &mut self,
        received: &GetResult,
        cause: &LaunchError,
    ) -> Result<(), ClientError> {
        let triggered = trigger_message(received).map(|message| message.q_name).unwrap_or_default();
        let discarded = match dead_letter_queue(&mut self.connection).await? {
            None => "the queue manager has no dead-letter queue".to_owned(),
            // Avoid a loop in which each dead letter triggers the next one.
            Some(queue) if self.dlq_with_failed_trigger == Some(queue) && triggered == queue => {
                format!("{queue} already holds such a dead letter, and each new one would trigger it again")
            }
            Some(queue) => match self.put_dead_letter(received, cause, queue).await? {
                Ok(()) => {
                    self.dlq_with_failed_trigger =
                        if triggered == queue { Some(queue) } else { self.dlq_with_failed_trigger };
                    tracing::warn!(%triggered, why = %cause, "program not started; trigger message moved to {queue}");
                    return Ok(());
                }
                Err(refused) => format!("{queue} refused the message: {refused}"),
            },
        };
        tracing::warn!(%triggered, why = %cause, discarded, "program not started; trigger message discarded");
        Ok(())
    }

    /// Puts the dead letter with the message's original context, or with the monitor's own if it is not
    /// authorized to pass context. The inner error is the reason why the queue refused the message.
    async fn put_dead_letter(
        &mut self,
        received: &GetResult,
        cause: &LaunchError,
        queue: QName,
    ) -> Result<Result<(), ClientError>, ClientError> {
        let dead_letter = DeadLetter::new(
            qmgr::TransactionalPut {
                queue: self.queue,
                q_mgr: self.connection.qmgr_name(),
                md: received.md.clone(),
                body: received.data.clone(),
            },
            None,
            Reason(cause.feedback().0),
        );
        let (md, body) =
            dead_letter_message_with_appl_name("runmqtrm", &dead_letter, None, clock::now().wall_ms);
        let od = Mqod { object_name: queue.into(), ..Mqod::default() };
        let options = PutOptions::SYNCPOINT | PutOptions::FAIL_IF_QUIESCING;
        let pass_context = Mqpmo {
            options: options | PutOptions::PASS_ALL_CONTEXT,
            context: self.handle,
            ..Mqpmo::default()
        };
        let put = self.connection.put1(od.clone(), md.clone(), pass_context, body.clone()).await;
        let put = match put {
            Err(ClientError::Call { reason: Reason::NOT_AUTHORIZED, .. }) => {
                self.connection.put1(od, md, Mqpmo { options, ..Mqpmo::default() }, body).await
            }
            put => put,
        };
        match put {
            Ok(_) => Ok(Ok(())),
            // The unit of work was backed out, so the trigger message is back on its queue.
            Err(error) if error.is_broken() || error.reason() == Reason::BACKED_OUT => Err(error),
            Err(refused) => Ok(Err(refused)),
        }
    }
}

/// Waits for a program to exit and logs its status. Holds the program's concurrency permit until then.
async fn wait_for_exit(mut child: Child, message: Mqtm, permit: OwnedSemaphorePermit) {
    let (queue, process, pid) = (message.q_name, message.process_name, child.id().unwrap_or_default());
    tracing::info!(%queue, %process, pid, "program started");
    let exit = child.wait().await;
    drop(permit);
    match exit {
        Ok(status) if status.success() => tracing::info!(%queue, %process, pid, "program exited"),
        Ok(status) if status.code() == Some(NOT_FOUND) => {
            tracing::warn!(%queue, %process, pid, %status, "program exited with the shell's status for command not found");
        }
        Ok(status) => tracing::warn!(%queue, %process, pid, %status, "program failed"),
        Err(error) => {
            tracing::warn!(%queue, %process, pid, %error, "cannot determine the program's exit status");
        }
    }
}
