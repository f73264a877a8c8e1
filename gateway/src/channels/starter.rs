//! The task that starts and stops channels at the queue manager's request.

use std::sync::Arc;

use mqsc::{Amq, Outcome, Refusal};
use qmgr::ChannelRequest;
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use super::{ChannelServer, outbound};
use crate::core::{ChannelCommand, ChannelStarterRequest, Command, Lane, MqscResult};
use crate::erased::boxed;

pub(crate) struct ChannelStarter {
    pub(crate) server: Arc<ChannelServer>,
    pub(crate) requests: mpsc::UnboundedReceiver<ChannelStarterRequest>,
    pub(crate) tracker: TaskTracker,
}

impl ChannelStarter {
    /// Runs until the service stops.
    pub(crate) async fn run(mut self) {
        let quiesce = self.server.quiesce.clone();
        loop {
            let core = tokio::select! {
                () = quiesce.cancelled() => return,
                core = self.server.core.live_connection() => core,
            };
            let Ok(core) = core else { return };
            // Register again after each recovery of the core, which then restarts the channels that were
            // running.
            let serve = Command::MessageChannel(ChannelCommand::EnableStarts);
            if core.send(Lane::Control, serve).await.is_err() {
                continue;
            }
            loop {
                tokio::select! {
                    biased;
                    () = quiesce.cancelled() => return,
                    () = core.wait_for_journal_failure() => break,
                    request = self.requests.recv() => match request {
                        Some(request) => self.handle_request(request),
                        None => return,
                    }
                }
            }
        }
    }

    fn handle_request(&self, request: ChannelStarterRequest) {
        let server = Arc::clone(&self.server);
        match request {
            ChannelStarterRequest::Request(ChannelRequest::Start { run, kind, name, attributes }) => {
                let span = tracing::info_span!("channel", %name);
                self.tracker
                    .spawn(boxed(outbound::start(server, run, kind, name, attributes).instrument(span)));
            }
            ChannelStarterRequest::Request(ChannelRequest::Stop { run, at_once }) => {
                server.running.stop(run, at_once);
            }
            ChannelStarterRequest::Request(ChannelRequest::HangUp { channel, address }) => {
                server.clients.disconnect(channel, address);
            }
            ChannelStarterRequest::Ping { name, plan, bytes, responder, result } => {
                self.tracker.spawn(boxed(async move {
                    let pinged = outbound::ping(&server, name.channel(), &plan.attributes, bytes).await;
                    let result = match pinged {
                        Ok(()) => result,
                        Err(error) => {
                            let (message, detail) = (Amq::CHANNEL_FAILED, error.to_string());
                            let outcome = Outcome::Failed(Refusal::State { name, message, why: detail });
                            MqscResult { outcome, ..result }
                        }
                    };
                    // Ignore the error, because the requester may have disconnected.
                    drop(responder.send(result));
                }));
            }
        }
    }
}
