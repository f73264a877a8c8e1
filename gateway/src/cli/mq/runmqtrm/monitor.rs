//! A trigger monitor on one connection: a trigger message is got in a unit of work that ends when its program has started,
//! or when the message is a dead letter. So none is lost, whenever the monitor is killed.

use std::sync::Arc;
use std::time::Duration;

use mq_client::{ClientError, Connection, Got};
use mq_wire::{GetOptions, Mqgmo, Mqmd, Mqod, Mqpmo, Mqtm, OpenOptions, PutOptions, QName, Reason};
use tokio::process::Child;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::program::{Manner, NotStarted, start, trigger_message};
use crate::cli::mq::connect::Destination;
use crate::clock;
use crate::core::{DeadLetter, dead_letter_by};
use crate::dead_letters::dead_letter_queue;

/// MQWI_UNLIMITED.
const WITHOUT_END: i32 = -1;
/// So much is taken of a message that is longer than the channel allows: a trigger message it is not.
const BEGINNING_BYTES: u32 = 4096;
/// Before a program is tried again that the machine had no room for.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// What a shell ends with that has not found the program (POSIX.1-2017, Shell Command Language, 2.8.2).
const NOT_FOUND: i32 = 127;

#[derive(Debug)]
pub(super) struct Monitor {
    connection: Connection,
    queue: QName,
    handle: i32,
    manner: Manner,
    /// For programs that run at the same time.
    places: Arc<Semaphore>,
    /// The dead-letter queue, if the program that serves it could not be started.
    unserved: Option<QName>,
}

impl Monitor {
    /// Connects, and opens the initiation queue: from then on the queue manager makes trigger messages.
    pub(super) async fn connect(
        destination: &Destination,
        queue: QName,
        manner: Manner,
        places: Arc<Semaphore>,
    ) -> Result<Self, ClientError> {
        let mut connection = destination.connect().await?;
        let od = Mqod { object_name: queue.into(), ..Mqod::default() };
        let options =
            OpenOptions::INPUT_SHARED | OpenOptions::SAVE_ALL_CONTEXT | OpenOptions::FAIL_IF_QUIESCING;
        let handle = connection.open(od, options).await?.handle;
        tracing::info!(%queue, queue_manager = %connection.qmgr_name(), "waiting for trigger messages");
        Ok(Self { connection, queue, handle, manner, places, unserved: None })
    }

    /// Starts programs until it is to stop; an error ends the connection.
    pub(super) async fn serve(&mut self, stop: &CancellationToken) -> Result<(), ClientError> {
        loop {
            let place = stop.run_until_cancelled(Arc::clone(&self.places).acquire_owned()).await;
            let Some(Ok(place)) = place else { return Ok(()) };
            // A get that is given up ends with its socket, and what it had got is backed out.
            let Some(got) = stop.run_until_cancelled(self.next()).await else { return Ok(()) };
            if let Some(got) = got? {
                self.act(&got, place).await?;
            }
        }
    }

    /// The next message, in a unit of work.
    async fn next(&mut self) -> Result<Option<Got>, ClientError> {
        let options = GetOptions::WAIT | GetOptions::SYNCPOINT | GetOptions::FAIL_IF_QUIESCING;
        let gmo = Mqgmo { options, wait_interval: WITHOUT_END, ..Mqgmo::default() };
        match self.connection.get_whole(self.handle, Mqmd::default(), gmo.clone()).await {
            Err(ClientError::TooLongForChannel { .. }) => {
                let gmo = Mqgmo { options: options | GetOptions::ACCEPT_TRUNCATED_MSG, ..gmo };
                self.connection.get(self.handle, Mqmd::default(), gmo, BEGINNING_BYTES).await
            }
            got => got,
        }
    }

    async fn act(&mut self, got: &Got, place: OwnedSemaphorePermit) -> Result<(), ClientError> {
        let q_mgr = self.connection.qmgr_name();
        let message = trigger_message(got);
        let started = message.and_then(|message| Ok((start(&message, q_mgr, &self.manner)?, message)));
        match started {
            Ok((child, message)) => {
                if self.unserved == Some(message.q_name) {
                    self.unserved = None;
                }
                tokio::spawn(watch(child, message, place));
            }
            Err(why) if why.is_temporary() => {
                tracing::warn!(%why, "temporary failure to start the program; retrying");
                self.connection.back().await?;
                tokio::time::sleep(AGAIN_AFTER).await;
                return Ok(());
            }
            Err(why) => self.not_started(got, &why).await?,
        }
        self.connection.commit().await
    }

    /// Makes a dead letter of the message; if that cannot be, it is gone, and the log has it.
    async fn not_started(&mut self, got: &Got, why: &NotStarted) -> Result<(), ClientError> {
        let triggered = trigger_message(got).map(|message| message.q_name).unwrap_or_default();
        let discarded = match dead_letter_queue(&mut self.connection).await? {
            None => "the queue manager has no dead-letter queue".to_owned(),
            // Each letter there could trigger the next one.
            Some(queue) if self.unserved == Some(queue) && triggered == queue => {
                format!("{queue} already holds such a dead letter, and each new one would trigger it again")
            }
            Some(queue) => match self.put_dead_letter(got, why, queue).await? {
                Ok(()) => {
                    self.unserved = if triggered == queue { Some(queue) } else { self.unserved };
                    tracing::warn!(%triggered, %why, "program not started; trigger message moved to {queue}");
                    return Ok(());
                }
                Err(refused) => format!("{queue} refused the message: {refused}"),
            },
        };
        tracing::warn!(%triggered, %why, discarded, "program not started; trigger message discarded");
        Ok(())
    }

    /// Puts it with the context that it came with, or, without the right to that, with the monitor's own. Gives why the
    /// queue does not take it.
    async fn put_dead_letter(
        &mut self,
        got: &Got,
        why: &NotStarted,
        queue: QName,
    ) -> Result<Result<(), ClientError>, ClientError> {
        let dead = DeadLetter {
            reason: Reason(why.feedback().0),
            queue: self.queue,
            q_mgr: self.connection.qmgr_name(),
            md: got.md.clone(),
            body: got.data.clone(),
            file: None,
        };
        let (md, body) = dead_letter_by("runmqtrm", &dead, clock::now().wall_ms);
        let od = Mqod { object_name: queue.into(), ..Mqod::default() };
        let options = PutOptions::SYNCPOINT | PutOptions::FAIL_IF_QUIESCING;
        let passing = Mqpmo {
            options: options | PutOptions::PASS_ALL_CONTEXT,
            context: self.handle,
            ..Mqpmo::default()
        };
        let put = self.connection.put1(od.clone(), md.clone(), passing, body.clone()).await;
        let put = match put {
            Err(ClientError::Call { reason: Reason::NOT_AUTHORIZED, .. }) => {
                self.connection.put1(od, md, Mqpmo { options, ..Mqpmo::default() }, body).await
            }
            put => put,
        };
        match put {
            Ok(_) => Ok(Ok(())),
            // With the unit of work the trigger message is back on its queue.
            Err(error) if error.is_broken() || error.reason() == Reason::BACKED_OUT => Err(error),
            Err(refused) => Ok(Err(refused)),
        }
    }
}

/// Says how a program ends; until then it has its place.
async fn watch(mut child: Child, message: Mqtm, place: OwnedSemaphorePermit) {
    let (queue, process, pid) = (message.q_name, message.process_name, child.id().unwrap_or_default());
    tracing::info!(%queue, %process, pid, "program started");
    let ended = child.wait().await;
    drop(place);
    match ended {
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
