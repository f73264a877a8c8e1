//! Message channels between queue managers: one task for each, which moves bytes between socket and protocol machine
//! (`mq_channel::message`), and messages between machine and core. What a channel may do and what becomes of it is the queue
//! manager's to say (`qmgr`, `channels`).
//!
//! | module | what is in it |
//! |---|---|
//! | `starter` | starts and stops what the queue manager asks for |
//! | `calling`, `called` | how a channel begins, at either end |
//! | `sending`, `receiving` | how messages go, at either end |
//! | `outgoing` | a message from the transmission queue as it is sent |
//! | `auto_definition` | channels that define themselves |
//! | `exits` | which exits a definition names |
//! | `doubt` | what an operator is told before he decides about a batch in doubt |
//! | `address` | CONNAME and LOCLADDR |
//! | `link` | the socket of a channel, and what went over it |
//! | `error` | why a channel ends, with what to do |

mod address;
mod auto_definition;
mod called;
mod calling;
mod doubt;
mod error;
mod exits;
pub(crate) mod instances;
mod link;
mod outgoing;
mod receiving;
mod sending;
mod starter;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use mq_channel::message::{AgreedTerms, MessageTerms, Opened};
use mq_wire::{Ccsid, ChannelName, Chars, QMgrName};
use mqe_exits::channel::{EndedByExit, ExitHost};
use mqe_exits::{Direction, Origin};
use mqsc::{Attribute, Attributes, Keyword};
use qmgr::{ChannelBound, ChannelEnding, ChannelRun};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::core::{Bodies, ChannelCommand, Command, ConnectionCount, CoreHandle, Lane, Stopped};
use crate::net::{Certificates, Pipe};

pub(crate) use called::serve;
pub(crate) use doubt::{Order, resolve};
pub(crate) use exits::{exit_names, named_exits};
pub(crate) use starter::Starter;

use error::ChannelError;
use link::Link;

/// Product and version, as partners show them: a queue manager on this platform, of the level that the
/// protocol here is of.
const PRODUCT: &str = "MQMM09040000";

/// What all message channels share.
#[derive(Debug)]
pub(crate) struct ChannelServer {
    /// The way into the core.
    pub(crate) core: CoreHandle,
    /// The queue manager.
    pub(crate) q_mgr: QMgrName,
    pub(crate) q_mgr_id: Chars<48>,
    /// For outgoing channels with SSLCIPH.
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) sni: mq_client::Sni,
    /// Whether incoming plain connections are refused, also those of clients.
    pub(crate) requires_tls: bool,
    /// Starts exits, also those of server-connection channels.
    pub(crate) exits: ExitHost,
    /// Reads bodies.
    pub(crate) bodies: Bodies,
    pub(crate) incoming: crate::net::IncomingBudget,
    /// Ends channels between batches: the queue manager stops.
    pub(crate) quiesce: CancellationToken,
    /// Ends them at once.
    pub(crate) stop: CancellationToken,
    /// How long two ends may take to agree.
    pub(crate) patience: Duration,
    /// A partner that takes nothing for this long is cut.
    pub(crate) write_stall: Duration,
    /// For the counts in status: those that this end started are among the connections.
    pub(crate) count: Arc<ConnectionCount>,
    /// What ends each channel.
    pub(crate) at_work: AtWork,
    /// The sockets of server-connection channels.
    pub(crate) clients: instances::Instances,
}

/// What ends each channel that is at work.
#[derive(Debug, Default)]
pub(crate) struct AtWork(Mutex<HashMap<ChannelRun, Ends>>);

/// What ends a channel.
#[derive(Debug, Clone)]
pub(crate) struct Ends {
    /// Between batches.
    quiesce: CancellationToken,
    at_once: CancellationToken,
}

impl AtWork {
    fn lock(&self) -> MutexGuard<'_, HashMap<ChannelRun, Ends>> {
        // A few lines of map each: no state can be half done.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stop(&self, run: ChannelRun, at_once: bool) {
        if let Some(ends) = self.lock().get(&run) {
            if at_once { ends.at_once.cancel() } else { ends.quiesce.cancel() }
        }
    }
}

impl ChannelServer {
    /// Refuses an incoming plain connection if the configuration requires TLS.
    pub(crate) fn check_encrypted(&self, pipe: &Pipe) -> Result<(), &'static str> {
        if self.requires_tls && pipe.tls().is_none() {
            return Err(
                "AMQ9639: the connection does not use TLS, and [queue_manager] has require_tls = true",
            );
        }
        Ok(())
    }

    /// A channel begins.
    fn enter(&self, run: ChannelRun) -> Ends {
        let ends = Ends { quiesce: self.quiesce.child_token(), at_once: self.stop.child_token() };
        self.at_work.lock().insert(run, ends.clone());
        ends
    }

    /// What a definition says to the partner.
    fn terms(&self, channel: ChannelName, attributes: &Attributes) -> MessageTerms {
        let number = |attribute| {
            attributes.int(attribute).and_then(|number| u32::try_from(number).ok()).unwrap_or_default()
        };
        MessageTerms {
            channel,
            qmgr_name: self.q_mgr,
            qmgr_id: self.q_mgr_id,
            product_id: Chars::cut(PRODUCT),
            // That of the headers (mq_wire::Coding::NATIVE), whatever that of the queue manager's messages is.
            ccsid: Ccsid::LATIN_1,
            batch_messages: u16::try_from(number(Attribute::BATCHSZ)).unwrap_or(u16::MAX),
            max_msg_length: match number(Attribute::MAXMSGL) {
                0 => LENGTH_MAX,
                length => length,
            },
            wrap: number(Attribute::SEQWRAP),
            heartbeat_s: number(Attribute::HBINT),
            fast: attributes.is(Attribute::NPMSPEED, Keyword::FAST),
            secures: attributes.text(Attribute::SCYEXIT).is_some_and(|exit| !exit.is_empty()),
        }
    }
}

/// MAXMSGL(0): that of the queue manager.
const LENGTH_MAX: u32 = 104_857_600;

/// What was agreed, as the queue manager needs it.
fn bound(terms: &AgreedTerms) -> ChannelBound {
    ChannelBound {
        partner: terms.partner.qmgr_name,
        product: terms.partner.product_id,
        batch_messages: terms.batch_messages,
        wrap: terms.wrap,
        heartbeat_s: terms.heartbeat_s,
        fast: terms.fast,
    }
}

/// Asks the core.
async fn ask<T>(
    core: &CoreHandle,
    command: impl FnOnce(oneshot::Sender<T>) -> ChannelCommand,
) -> Result<T, Stopped> {
    core.ask(Lane::Complete, |answer| Command::MessageChannel(command(answer))).await
}

/// A channel at work, from the call to its end.
struct Channel<'a> {
    server: &'a ChannelServer,
    core: &'a CoreHandle,
    run: ChannelRun,
    name: ChannelName,
    attributes: &'a Attributes,
    ends: &'a Ends,
}

impl Channel<'_> {
    /// Both ends agree: messages go until it is over.
    async fn open(&self, mut opened: Opened, mut link: Link) -> Result<(), ChannelError> {
        let terms = bound(opened.terms());
        let partner = terms.partner;
        let (standing, needs) =
            ask(self.core, |answer| ChannelCommand::Bound { run: self.run, bound: terms, answer }).await?;
        let standing = standing.ok_or(ChannelError::Stopped { in_doubt: false })?;
        let standing = standing.map_err(|other| ChannelError::DoubtWith { partner, other })?;
        // A sender that hears of a batch here forgets it.
        let durable = self.ends.at_once.run_until_cancelled(self.core.durable(Some(needs))).await;
        durable
            .ok_or(ChannelError::Stopped { in_doubt: false })?
            .map_err(|_| ChannelError::Core { in_doubt: false })?;
        link.open(&mut opened);
        tracing::info!(%partner, sends = opened.sends(), "channel started");
        let outcome = if opened.sends() {
            sending::send(self, opened, standing, &mut link).await
        } else {
            receiving::receive(self, opened, standing, &mut link).await
        };
        link.close().await;
        outcome
    }

    /// Where its messages come from, for the exits.
    fn origin(&self) -> Origin {
        Origin::new(&self.name.to_string(), Direction::FromMq)
    }

    async fn tell(&self, command: ChannelCommand) -> Result<(), ChannelError> {
        Ok(self.core.send(Lane::Complete, Command::MessageChannel(command)).await?)
    }

    /// Says how it ended, to the queue manager and to people.
    async fn over(&self, outcome: Result<(), ChannelError>) {
        self.server.at_work.lock().remove(&self.run);
        let in_doubt = outcome.as_ref().is_err_and(ChannelError::leaves_doubt);
        let ending = match &outcome {
            _ if self.server.quiesce.is_cancelled() => ChannelEnding::WithQueueManager { in_doubt },
            Ok(()) => ChannelEnding::InOrder,
            Err(ChannelError::CallsBack) => ChannelEnding::CallsBack,
            Err(ChannelError::Exit { error: EndedByExit::Closed { .. }, .. }) => {
                ChannelEnding::ByExit { in_doubt }
            }
            Err(_) => ChannelEnding::Failed { in_doubt },
        };
        match outcome {
            Ok(()) => tracing::info!("AMQ9001: channel ended"),
            Err(error) if error.is_ordinary() => tracing::info!("{error}"),
            Err(error) => tracing::warn!("{error}"),
        }
        // A core that has ended has forgotten the channel.
        let _ = self.tell(ChannelCommand::Ended { run: self.run, ending }).await;
    }
}
