//! The channel initiator. It reads an initiation queue, and starts the channel for each trigger message. The
//! queue manager determines which channel that is and whether it may start.

use bytes::Bytes;
use mq_wire::{Coding, FormatName, Mqmd, Mqtm, OpenOptions, QName, Reader, Reason};
use tokio_util::sync::CancellationToken;

use crate::core::{Application, BodyBudget, Command, CoreHandle, Lane, ObjectCommand};
use crate::remote::{Backoff, is_shutdown};

/// The application name that the initiator connects with.
const APPL_NAME: &str = "runmqchi";
/// The buffer size for a get, which is larger than any trigger message.
const BYTES_MAX: u32 = 4096;

/// A channel initiator for one initiation queue.
pub(in crate::service) struct Initiator {
    pub(in crate::service) core: CoreHandle,
    pub(in crate::service) bodies: BodyBudget,
    pub(in crate::service) queue: QName,
    pub(in crate::service) stop: CancellationToken,
}

impl Initiator {
    /// Reads the queue until the initiator or the queue manager stops. Other errors may be temporary, so they
    /// are retried with backoff.
    pub(in crate::service) async fn run(self) {
        let mut backoff = Backoff::new(APPL_NAME, &[0; 16]);
        loop {
            let Some(Err(reason)) = self.stop.run_until_cancelled(self.serve(&mut backoff)).await else {
                return;
            };
            if is_shutdown(reason) {
                return;
            }
            let delay = backoff.next();
            tracing::warn!(queue = %self.queue, %reason, again_in = ?delay, "the channel initiator cannot read its queue");
            if self.stop.run_until_cancelled(tokio::time::sleep(delay)).await.is_none() {
                return;
            }
        }
    }

    async fn serve(&self, backoff: &mut Backoff) -> Result<(), Reason> {
        let mut application = Application::connect(&self.core, &self.bodies, APPL_NAME).await?;
        let options = OpenOptions::INPUT_SHARED | OpenOptions::FAIL_IF_QUIESCING;
        let handle = application.open(self.queue, options).await?;
        tracing::info!(queue = %self.queue, "the channel initiator is waiting for trigger messages");
        loop {
            let (md, data) = application.get(handle, BYTES_MAX).await?;
            backoff.reset();
            match trigger_message(&md, &data) {
                Ok(message) => self.start(message).await?,
                Err(error) => {
                    tracing::warn!(queue = %self.queue, why = error.to_string(), "discarding a message that is not a trigger message");
                }
            }
        }
    }

    async fn start(&self, message: Mqtm) -> Result<(), Reason> {
        let queue = message.q_name;
        let core = self.core.live_connection().await.map_err(|_| Reason::CONNECTION_BROKEN)?;
        let command = |responder| {
            Command::Object(ObjectCommand::StartTriggered { message: Box::new(message), responder })
        };
        match core.call(Lane::Control, command).await.map_err(|_| Reason::CONNECTION_BROKEN)? {
            Ok(channel) => tracing::info!(%queue, %channel, "triggered"),
            Err(error) => tracing::error!(%queue, why = %error, "channel not started"),
        }
        Ok(())
    }
}

fn trigger_message(md: &Mqmd, data: &Bytes) -> anyhow::Result<Mqtm> {
    anyhow::ensure!(md.format == FormatName::TRIGGER, "the format is {:?}, expected MQTRIG", md.format);
    let mut reader = Reader::new(data, Coding::detect(md.encoding, md.ccsid, data));
    Ok(Mqtm::decode(&mut reader)?)
}
