//! Handles commands from message channel tasks, and passes new messages to waiting channels.
//!
//! An idle sending channel always has a request for messages outstanding. The request is fulfilled in the
//! event loop iteration in which a message arrives, so that the message and the record of its channel batch
//! share one write.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use mq_wire::{ChannelName, LastBatch, QMgrName, Reason};
use mqsc::{Name, Refusal};
use qmgr::{
    AutoDefinition, ChannelBatch, ChannelEndReason, ChannelInstanceId, ChannelMessage, ChannelRequest,
    ChannelSummary, ConfirmedBatch, Disposal, DisposalError, InDoubtReport, LetterForms,
    NegotiatedParameters, PartnerConnectError, PartnerConnectOutcome, PartnerConnectRequest, PingTarget,
    RequestedChannel, ResyncInfo, TlsSession, Traffic, UndeliverableMessage,
};
use store::{Id, Position};
use tokio::sync::oneshot;

use crate::clock;
use crate::core::messages::MqscResult;
use crate::core::storage::Storage;
use crate::core::turn::{LockedBody, NextMessages, NextMessagesResponder, Turn, reply};
use crate::core::undelivered::letter::with_record;
use crate::core::unit::stores::Stores;
use crate::schema::{ChannelsReport, ProblemKind, Remedy, StatusReport, human};

/// A command from a channel task, or from the task that starts channels.
#[derive(Debug)]
pub(crate) enum ChannelCommand {
    /// Enables starting channels, once there is a task to run them.
    EnableStarts,
    /// Opens a channel whose start was requested.
    Open { run: ChannelInstanceId, responder: oneshot::Sender<Result<(), Reason>> },
    /// Looks up the channel that an inbound partner connection requests.
    LookUp {
        call: Box<PartnerConnectRequest>,
        tls: Option<Arc<TlsSession>>,
        responder: oneshot::Sender<Result<RequestedChannel, PartnerConnectError>>,
    },
    /// Checks whether an unknown channel that a client requests would be auto-defined.
    LookUpModel {
        channel: ChannelName,
        address: IpAddr,
        exposed: bool,
        responder: oneshot::Sender<Option<AutoDefinition>>,
    },
    /// Completes an auto-definition with the verdict of CHADEXIT.
    Define {
        definition: Box<AutoDefinition>,
        verdict: Result<(), Reason>,
        responder: oneshot::Sender<Result<(), Reason>>,
    },
    /// Starts the channel for an inbound partner that has passed the security exit.
    Accept {
        call: Box<PartnerConnectRequest>,
        tls: Option<Arc<TlsSession>>,
        responder: oneshot::Sender<PartnerConnectOutcome>,
    },
    /// Records the address at which the partner was reached.
    Binding { run: ChannelInstanceId, connection: String, tls: Option<Arc<TlsSession>> },
    /// Records that negotiation is complete. The returned channel state may be sent to the partner once the
    /// returned position is durable.
    Bound {
        run: ChannelInstanceId,
        parameters: NegotiatedParameters,
        responder: oneshot::Sender<(Option<Result<ResyncInfo, QMgrName>>, Position)>,
    },
    /// Records the outcome of the batch that was in doubt.
    Resolved { run: ChannelInstanceId, committed: bool },
    /// Requests the next messages to send. Waits until there are some, or returns `None` after
    /// [`ChannelCommand::CancelNext`].
    Next { run: ChannelInstanceId, traffic: Traffic, responder: NextMessagesResponder },
    /// Cancels a pending [`ChannelCommand::Next`].
    CancelNext { run: ChannelInstanceId },
    /// Records that the partner is being asked to confirm the batch.
    AwaitingConfirm { run: ChannelInstanceId },
    /// The partner has committed the batch.
    Committed { run: ChannelInstanceId },
    /// The partner has backed out the batch.
    BackedOut { run: ChannelInstanceId },
    /// Removes a message that cannot be sent from the transmission queue.
    DisposeUnsendable {
        run: ChannelInstanceId,
        id: Id,
        letter: Box<UndeliverableMessage>,
        responder: oneshot::Sender<(DisposalResult, Position)>,
    },
    /// Leaves an unreadable message out of the batch.
    Skip { run: ChannelInstanceId, id: Id, responder: oneshot::Sender<Position> },
    /// Puts received messages. If one is refused, it is returned with all messages after it.
    Put {
        run: ChannelInstanceId,
        traffic: Traffic,
        messages: VecDeque<ChannelMessage>,
        responder: oneshot::Sender<Result<(), (Reason, VecDeque<ChannelMessage>)>>,
    },
    /// Marks the channel as PAUSED until it retries a message.
    Pause { run: ChannelInstanceId },
    /// Treats a received message as undeliverable.
    Undeliverable {
        run: ChannelInstanceId,
        message: Box<ChannelMessage>,
        reason: Reason,
        responder: oneshot::Sender<DisposalResult>,
    },
    /// Commits a batch that was received completely.
    Confirm {
        run: ChannelInstanceId,
        last: LastBatch,
        responder: oneshot::Sender<(Result<ConfirmedBatch, Reason>, Position)>,
    },
    /// Sets the next sequence number, after a RESET CHANNEL at the partner.
    Reset { run: ChannelInstanceId, sequence: u32 },
    /// The channel has ended.
    Ended { run: ChannelInstanceId, ending: ChannelEndReason },
    /// Requests the settings for contacting a channel's partner, and the batch that is in doubt, if any.
    GetPingPlan {
        name: Name,
        responder: oneshot::Sender<Result<(PingTarget, Option<InDoubtReport>), Refusal>>,
    },
    /// Applies an operator's decision on a batch that is in doubt.
    Resolve {
        name: Name,
        in_doubt: InDoubtReport,
        commit: bool,
        responder: oneshot::Sender<(Result<(), Refusal>, Position)>,
    },
}

/// The outcome for an undeliverable message, or `None` if its batch had already failed.
pub(crate) type DisposalResult = Option<Result<Disposal, DisposalError>>;

/// A request from the core to the task that starts channels.
#[derive(Debug)]
pub(crate) enum ChannelStarterRequest {
    /// A request from the queue manager.
    Request(ChannelRequest),
    /// Runs PING CHANNEL: contacts the partner, then responds to the command.
    Ping {
        name: Name,
        plan: PingTarget,
        bytes: usize,
        responder: oneshot::Sender<MqscResult>,
        result: MqscResult,
    },
}

/// The channels that are waiting for messages.
#[derive(Debug, Default)]
pub(super) struct WaitingChannels {
    requests: HashMap<ChannelInstanceId, NextMessagesResponder>,
}

impl WaitingChannels {
    pub(super) fn handle_channel_command(
        &mut self,
        command: ChannelCommand,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let now = turn.qmgr_now();
        let Turn { batch, mq_effects: out, .. } = turn;
        let manager = &mut stores.queue_manager;
        let first_op = batch.ops().len();
        match command {
            ChannelCommand::EnableStarts => manager.serve_channels(),
            ChannelCommand::Open { run, responder } => {
                reply(responder, manager.open_channel(now, run, batch));
            }
            ChannelCommand::LookUp { call, tls, responder } => {
                reply(responder, manager.called_channel_with_tls(now, &call, tls.as_deref(), batch, out));
            }
            ChannelCommand::LookUpModel { channel, address, exposed, responder } => {
                reply(responder, manager.auto_definition_for_client(channel, address, exposed));
            }
            ChannelCommand::Define { definition, verdict, responder } => {
                reply(responder, manager.auto_define(now, *definition, verdict, batch, out));
            }
            ChannelCommand::Accept { call, tls, responder } => {
                reply(responder, manager.channel_called_with_tls(now, &call, tls, batch, out));
            }
            ChannelCommand::Binding { run, connection, tls } => {
                manager.channel_connected(run, connection);
                manager.channel_secured(run, tls);
            }
            ChannelCommand::Bound { run, parameters, responder } => {
                reply(responder, (manager.channel_bound(run, parameters, batch), batch.position()));
            }
            ChannelCommand::Resolved { run, committed } => {
                manager.channel_resolved(now, run, committed, batch, out);
                if committed {
                    stores.watched.note_all_confirmed(&batch.ops()[first_op..]);
                }
            }
            ChannelCommand::Next { run, traffic, responder } => {
                manager.channel_traffic(run, traffic);
                self.next_messages(run, responder, stores, turn);
            }
            ChannelCommand::CancelNext { run } => {
                if let Some(responder) = self.requests.remove(&run) {
                    reply(responder, Ok(None));
                }
            }
            ChannelCommand::AwaitingConfirm { run } => manager.channel_confirm_requested(run),
            ChannelCommand::Committed { run } => {
                manager.channel_committed(run, batch);
                stores.watched.note_all_confirmed(&batch.ops()[first_op..]);
            }
            ChannelCommand::BackedOut { run } => manager.channel_backed_out(now, run, batch, out),
            ChannelCommand::DisposeUnsendable { run, id, letter, responder } => {
                let trail = stores.watched.in_transmission(id);
                let recorded = trail.map(|trail| with_record(&letter, trail, &stores.seal));
                let outcome = manager.channel_dispose_unsendable_as(
                    now,
                    run,
                    id,
                    LetterForms::new(*letter, recorded),
                    batch,
                    out,
                );
                if let Some(Ok(_)) = outcome {
                    stores.watched.note_unsent(id);
                }
                reply(responder, (outcome, batch.position()));
            }
            ChannelCommand::Skip { run, id, responder } => {
                manager.channel_skip_message(run, id, batch);
                reply(responder, batch.position());
            }
            ChannelCommand::Put { run, traffic, mut messages, responder } => {
                manager.channel_traffic(run, traffic);
                while let Some(message) = messages.front() {
                    if let Err(reason) = manager.channel_put(now, run, message, batch, out) {
                        return reply(responder, Err((reason, messages)));
                    }
                    messages.pop_front();
                }
                reply(responder, Ok(()));
            }
            ChannelCommand::Pause { run } => manager.pause_channel(run),
            ChannelCommand::Undeliverable { run, message, reason, responder } => {
                reply(responder, manager.channel_abandon_put(now, run, *message, reason, batch, out));
            }
            ChannelCommand::Confirm { run, last, responder } => {
                let confirmed = manager.channel_commit_received(now, run, last, batch, out);
                reply(responder, (confirmed, batch.position()));
            }
            ChannelCommand::Reset { run, sequence } => manager.channel_was_reset(run, sequence, batch),
            ChannelCommand::Ended { run, ending } => {
                self.requests.remove(&run);
                stores.queue_manager.channel_ended(now, run, ending, batch, out);
            }
            ChannelCommand::GetPingPlan { name, responder } => {
                reply(responder, manager.channel_in_doubt(name));
            }
            ChannelCommand::Resolve { name, in_doubt, commit, responder } => {
                let outcome = manager.resolve_batch(now, (name, &in_doubt), commit, batch, out);
                if commit {
                    stores.watched.note_all_confirmed(&batch.ops()[first_op..]);
                }
                reply(responder, (outcome, batch.position()));
            }
        }
    }

    /// Fetches a channel's next messages, or keeps the request until some arrive.
    fn next_messages(
        &mut self,
        run: ChannelInstanceId,
        responder: NextMessagesResponder,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        // The resend of a message that has expired in the batch must wait for the batch's outcome.
        let in_batch = stores.queue_manager.channel_batch(run);
        if in_batch.iter().any(|id| stores.watched.is_overdue(*id, turn.now.wall_ms)) {
            return reply(responder, Ok(None));
        }
        match stores.queue_manager.channel_next(turn.qmgr_now(), run, &mut turn.batch) {
            Ok(Some(next)) => turn.channels.push((responder, next)),
            Ok(None) => {
                self.requests.insert(run, responder);
            }
            Err(reason) => reply(responder, Err(reason)),
        }
    }

    /// Assigns the messages that arrived in this event loop iteration to the channels that are waiting for
    /// messages.
    pub(super) fn dispatch_to_waiting_channels(&mut self, stores: &mut Stores, turn: &mut Turn) {
        if self.requests.is_empty() {
            return;
        }
        for run in stores.queue_manager.ready_channels() {
            if let Some(responder) = self.requests.remove(&run) {
                self.next_messages(run, responder, stores, turn);
            }
        }
    }
}

/// Adds channel statistics to a status report, and lists the channels that hold up messages as problems.
pub(super) fn add_channel_status(report: &mut StatusReport, stores: &Stores) {
    const LISTED_CHANNELS_MAX: usize = 10;
    let ChannelSummary { active, retrying, stopped, undelivered } = stores.queue_manager.channel_summary();
    report.channels = ChannelsReport {
        active: active as u64,
        retrying: retrying.len() as u64,
        stopped: stopped.len() as u64,
        message_retries: undelivered.retries,
        dead_letters: undelivered.dead_letters,
        discarded: undelivered.discarded,
        dropped: undelivered.dropped,
        backed_out: undelivered.backed_out,
    };

    let stopped = stopped.iter().filter(|(_, waiting)| *waiting > 0).map(|(name, waiting)| {
        let waiting = human::count(waiting, "message");
        let fact = format!("channel {name} is STOPPED with {waiting} waiting; see the log for the cause");
        Remedy::StartChannel { name: name.to_string() }.advise(fact, ", then run ", "")
    });
    let retrying = retrying.iter().map(|(name, at)| {
        let seconds = at.saturating_duration_since(clock::instant()).as_secs();
        format!("channel {name} is RETRYING, next attempt in {seconds} s; see the log for the cause")
    });
    report.add_problems(
        ProblemKind::Channel,
        stopped.chain(retrying.map(Into::into)).take(LISTED_CHANNELS_MAX),
    );
}

/// Sends the fetched messages to their channel tasks. The batch must have been submitted, so that the
/// bodies are readable.
pub(super) fn reply_to_channels(
    batches: Vec<(NextMessagesResponder, ChannelBatch)>,
    after_durable: Position,
    storage: &Storage,
    stores: &Stores,
) {
    for (responder, next) in batches {
        let ChannelBatch { luwid, before: previous_sequence, messages, last: is_last, full: is_batch_full } =
            next;
        let ids = messages.iter().map(|locked| locked.id);
        let withdrawn = ids.filter(|id| stores.watched.withdrawn(*id).is_some()).collect();
        let messages = messages.into_iter().map(|locked| {
            let body = LockedBody {
                body: storage.store().body(locked.id, locked.place),
                length: locked.body_length as usize,
                expiry_ms: locked.expiry_ms,
            };
            (body, locked.persistent)
        });
        let next = NextMessages {
            luwid,
            previous_sequence,
            messages: messages.collect(),
            withdrawn,
            is_last,
            is_batch_full,
            after_durable,
        };
        reply(responder, Ok(Some(next)));
    }
}
