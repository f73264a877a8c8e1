//! Message channels between queue managers. Each has a task that moves bytes between its socket and the
//! protocol state machine (`mq_channel::message`), and messages between that state machine and the core. The
//! queue manager (`qmgr`, `channels`) decides what a channel may do, and tracks its state.
//!
//! | Module | Contents |
//! |---|---|
//! | `starter` | starts and stops channels as the queue manager requests |
//! | `outbound`, `inbound` | the startup of outbound and inbound channels |
//! | `sending`, `receiving` | message transfer at each end |
//! | `outgoing` | prepares a message from the transmission queue for sending |
//! | `auto_definition` | automatic channel definition |
//! | `exits` | the exits that a channel definition names |
//! | `in_doubt` | manual resolution of an in-doubt batch |
//! | `address` | parses CONNAME and LOCLADDR |
//! | `link` | a channel's socket and its traffic counters |
//! | `error` | channel errors, with advice for the operator |

mod address;
mod auto_definition;
mod error;
mod exits;
mod in_doubt;
mod inbound;
pub(crate) mod instances;
mod link;
mod outbound;
mod outgoing;
mod receiving;
mod sending;
mod starter;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mq_channel::message::{MessageChannelConfig, NegotiatedChannelParams, OpenChannel};
use mq_wire::{Ccsid, ChannelName, Chars, QMgrName};
use mqe_exits::channel::{ChannelExitError, ExitHost};
use mqe_exits::{Chain, Deduplicate};
use mqe_exits::{Direction, Origin};
use mqsc::{Attribute, Attributes, Keyword};
use qmgr::{ChannelEndReason, ChannelInstanceId, NegotiatedParameters};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::core::{BodyBudget, ChannelCommand, Command, ConnectionCount, CoreHandle, Lane, Stopped};
use crate::net::{Certificates, Pipe};

pub(crate) use exits::{exit_names, named_exits};
pub(crate) use in_doubt::{ResolveRequest, resolve};
pub(crate) use inbound::serve;
pub(crate) use starter::ChannelStarter;

use error::{ChannelError, NotEncrypted};
use link::Link;

/// State shared by all message channels.
#[derive(Debug)]
pub(crate) struct ChannelServer {
    /// The handle for sending commands to the core.
    pub(crate) core: CoreHandle,
    /// The name of the embedded queue manager.
    pub(crate) q_mgr: QMgrName,
    pub(crate) q_mgr_id: Chars<48>,
    /// The certificates for outgoing channels with SSLCIPH.
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) sni: mq_client::Sni,
    /// Whether incoming plain connections are refused, including those of clients.
    pub(crate) requires_tls: bool,
    /// The host that starts channel exits, including those of server-connection channels.
    pub(crate) exits: ExitHost,
    /// The gateway's own exits.
    pub(crate) chain: Arc<Chain>,
    pub(crate) bodies: BodyBudget,
    pub(crate) incoming: crate::net::IncomingBudget,
    /// Cancelled when the queue manager is stopping, so that channels stop between batches.
    pub(crate) quiesce: CancellationToken,
    /// Cancelled to stop all channels immediately.
    pub(crate) stop: CancellationToken,
    /// The time allowed for channel negotiation.
    pub(crate) handshake_timeout: Duration,
    /// The time after which a partner that reads nothing is disconnected.
    pub(crate) write_stall: Duration,
    /// The connection count that status reports. It includes the channels that this end started.
    pub(crate) count: Arc<ConnectionCount>,
    pub(crate) running: RunningChannels,
    /// The sockets of server-connection channels.
    pub(crate) clients: instances::InstanceCounter,
}

/// Cancellation handles for the running channels.
#[derive(Debug, Default)]
pub(crate) struct RunningChannels(Mutex<HashMap<ChannelInstanceId, StopTokens>>);

/// The tokens that stop one channel.
#[derive(Debug, Clone)]
pub(crate) struct StopTokens {
    /// Stops the channel between batches.
    quiesce: CancellationToken,
    immediate: CancellationToken,
}

impl RunningChannels {
    fn lock(&self) -> MutexGuard<'_, HashMap<ChannelInstanceId, StopTokens>> {
        // Ignore poisoning, because each critical section is one map operation, which leaves no partial
        // state.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stop(&self, run: ChannelInstanceId, immediate: bool) {
        if let Some(stop_tokens) = self.lock().get(&run) {
            if immediate { stop_tokens.immediate.cancel() } else { stop_tokens.quiesce.cancel() }
        }
    }
}

impl ChannelServer {
    /// Refuses an incoming plain connection if the configuration requires TLS.
    pub(crate) fn check_encrypted(&self, pipe: &Pipe) -> Result<(), NotEncrypted> {
        if self.requires_tls && pipe.tls().is_none() {
            return Err(NotEncrypted);
        }
        Ok(())
    }

    /// Registers a channel as running, and returns its stop tokens.
    fn register(&self, run: ChannelInstanceId) -> StopTokens {
        let stop_tokens =
            StopTokens { quiesce: self.quiesce.child_token(), immediate: self.stop.child_token() };
        self.running.lock().insert(run, stop_tokens.clone());
        stop_tokens
    }

    /// Returns the terms that a channel definition proposes to the partner.
    fn terms(&self, channel: ChannelName, attributes: &Attributes) -> MessageChannelConfig {
        let number = |attribute| {
            attributes.int(attribute).and_then(|number| u32::try_from(number).ok()).unwrap_or_default()
        };
        // A fast message that is lost with its link would keep its key, and its resend would be discarded.
        let needs_batches =
            attributes.name(Attribute::XMITQ).is_some() && self.chain.has_kind(Deduplicate::KIND);
        MessageChannelConfig {
            channel,
            qmgr_name: self.q_mgr,
            qmgr_id: self.q_mgr_id,
            product_id: Chars::truncated(mq_channel::ServerConfig::PRODUCT_ID),
            // The CCSID of the headers (mq_wire::Coding::NATIVE), regardless of the CCSID of the queue
            // manager's messages.
            ccsid: Ccsid::LATIN_1,
            batch_messages: u16::try_from(number(Attribute::BATCHSZ)).unwrap_or(u16::MAX),
            max_msg_length: match number(Attribute::MAXMSGL) {
                0 => LENGTH_MAX,
                length => length,
            },
            wrap: number(Attribute::SEQWRAP),
            heartbeat_s: number(Attribute::HBINT),
            fast: attributes.is(Attribute::NPMSPEED, Keyword::FAST) && !needs_batches,
            secures: attributes.text(Attribute::SCYEXIT).is_some_and(|exit| !exit.is_empty()),
        }
    }
}

/// The maximum message length for MAXMSGL(0), which means the queue manager's limit.
const LENGTH_MAX: u32 = 104_857_600;

/// Converts the negotiated terms to the queue manager's type.
fn to_negotiated_parameters(terms: &NegotiatedChannelParams) -> NegotiatedParameters {
    NegotiatedParameters {
        partner: terms.partner.qmgr_name,
        product: terms.partner.product_id,
        batch_messages: terms.batch_messages,
        wrap: terms.wrap,
        heartbeat_s: terms.heartbeat_s,
        fast: terms.fast,
    }
}

/// Sends a channel command to the core, and waits for the response.
async fn call_core<T>(
    core: &CoreHandle,
    command: impl FnOnce(oneshot::Sender<T>) -> ChannelCommand,
) -> Result<T, Stopped> {
    core.call(Lane::Completion, |responder| Command::MessageChannel(command(responder))).await
}

/// A running channel, from connection to close.
struct Channel<'a> {
    server: &'a ChannelServer,
    core: &'a CoreHandle,
    run: ChannelInstanceId,
    name: ChannelName,
    attributes: &'a Attributes,
    stop_tokens: &'a StopTokens,
}

impl Channel<'_> {
    /// Transfers messages on a negotiated channel until it stops.
    async fn transfer(&self, mut opened: OpenChannel, mut link: Link) -> Result<(), ChannelError> {
        let terms = to_negotiated_parameters(opened.terms());
        let partner = terms.partner;
        let (sync_state, after_durable) = call_core(self.core, |responder| ChannelCommand::Bound {
            run: self.run,
            parameters: terms,
            responder,
        })
        .await?;
        let sync_state = sync_state.ok_or(ChannelError::Stopped { with_in_doubt: false })?;
        let sync_state = sync_state.map_err(|other| ChannelError::InDoubtWithOther { partner, other })?;
        // Wait for durability, because the sender forgets a batch once its outcome is reported to it.
        let durable =
            self.stop_tokens.immediate.run_until_cancelled(self.core.wait_durable(Some(after_durable))).await;
        durable
            .ok_or(ChannelError::Stopped { with_in_doubt: false })?
            .map_err(|_| ChannelError::Core { with_in_doubt: false })?;
        link.open(&mut opened);
        tracing::info!(%partner, sends = opened.sends(), "channel started");
        let outcome = if opened.sends() {
            sending::send(self, opened, sync_state, &mut link).await
        } else {
            receiving::receive(self, opened, sync_state, &mut link).await
        };
        link.close().await;
        outcome
    }

    /// Returns the origin of this channel's messages, for the exits.
    fn origin(&self) -> Origin {
        Origin::new(&self.name.to_string(), Direction::FromMq)
    }

    async fn notify_core(&self, command: ChannelCommand) -> Result<(), ChannelError> {
        Ok(self.core.send(Lane::Completion, Command::MessageChannel(command)).await?)
    }

    /// Logs how the channel stopped, and reports it to the queue manager.
    async fn finish(&self, outcome: Result<(), ChannelError>) {
        self.server.running.lock().remove(&self.run);
        let in_doubt = outcome.as_ref().is_err_and(ChannelError::is_in_doubt);
        let ending = match &outcome {
            _ if self.server.quiesce.is_cancelled() => ChannelEndReason::WithQueueManager { in_doubt },
            Ok(()) => ChannelEndReason::InOrder,
            Err(ChannelError::CallbackExpected) => ChannelEndReason::CallsBack,
            Err(ChannelError::Exit { error: ChannelExitError::Closed { .. }, .. }) => {
                ChannelEndReason::ByExit { in_doubt }
            }
            Err(_) => ChannelEndReason::Failed { in_doubt },
        };
        match outcome {
            Ok(()) => tracing::info!("AMQ9001: channel ended"),
            Err(error) if error.is_benign() => tracing::info!("{error}"),
            Err(error) => tracing::warn!("{error}"),
        }
        // Ignore the error: if the core has stopped, it has no record of the channel.
        let _ = self.notify_core(ChannelCommand::Ended { run: self.run, ending }).await;
    }
}
