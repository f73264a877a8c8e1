//! Message channels in the core: what their tasks ask for, and messages for those that wait.
//!
//! A channel that has nothing to send has asked for the next messages already. It is given them in the turn in which they come,
//! so that a message and the note of its batch are one write.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use mq_wire::{ChannelName, LastBatch, Luwid, QMgrName, Reason};
use mqsc::{Name, Refusal};
use qmgr::{
    AutoDefinition, CallOutcome, CallRefusal, CalledChannel, ChannelBatch, ChannelBound, ChannelEnding,
    ChannelLetter, ChannelMessage, ChannelRequest, ChannelRun, ChannelSummary, ConfirmedBatch, Disposal,
    DoubtReport, NowhereToGo, PartnerCall, PingPlan, Standing, TlsSession, Traffic,
};
use store::{Id, Position};
use tokio::sync::oneshot;

use super::command::{LockedBody, MqscResult};
use super::turn::{Core, Turn, reply};
use crate::clock;
use crate::report::{ChannelsReport, StatusReport};

/// What the tasks of channels, and those who start them, ask for.
#[derive(Debug)]
pub(crate) enum ChannelCommand {
    /// There are tasks: from now on channels are started.
    Serve,
    /// A channel that was asked for begins.
    Open { run: ChannelRun, answer: oneshot::Sender<Result<(), Reason>> },
    /// A partner calls: which channel is it?
    LookUp {
        call: Box<PartnerCall>,
        tls: Option<Arc<TlsSession>>,
        answer: oneshot::Sender<Result<CalledChannel, CallRefusal>>,
    },
    /// A client asks for a channel that is not there: would it be defined?
    LookUpModel {
        channel: ChannelName,
        address: IpAddr,
        exposed: bool,
        answer: oneshot::Sender<Option<AutoDefinition>>,
    },
    /// CHADEXIT has had its say.
    Define {
        definition: Box<AutoDefinition>,
        verdict: Result<(), Reason>,
        answer: oneshot::Sender<Result<(), Reason>>,
    },
    /// A partner that calls has passed the security exit.
    Called { call: Box<PartnerCall>, tls: Option<Arc<TlsSession>>, answer: oneshot::Sender<CallOutcome> },
    /// The partner was reached, at this address.
    Binds { run: ChannelRun, connection: String, tls: Option<Arc<TlsSession>> },
    /// Both ends agree. The partner may be told where this end stands when that is on disk.
    Bound {
        run: ChannelRun,
        bound: ChannelBound,
        answer: oneshot::Sender<(Option<Result<Standing, QMgrName>>, Position)>,
    },
    /// What became of the batch that was in doubt.
    Resolved { run: ChannelRun, committed: bool },
    /// The next messages to send, when there are some; none when [`ChannelCommand::Wake`] says so.
    Next { run: ChannelRun, traffic: Traffic, answer: NextAnswer },
    /// Whoever waits for the next messages does not want to wait any more.
    Wake { run: ChannelRun },
    /// The partner is asked for the batch.
    Asks { run: ChannelRun },
    /// The partner has the batch.
    Committed { run: ChannelRun },
    /// The partner has nothing of the batch.
    BackedOut { run: ChannelRun },
    /// A message cannot be sent.
    SetAside {
        run: ChannelRun,
        id: Id,
        letter: Box<ChannelLetter>,
        answer: oneshot::Sender<(Disposed, Position)>,
    },
    /// A message cannot even be read.
    Skip { run: ChannelRun, id: Id, answer: oneshot::Sender<Position> },
    /// Messages have come. If one is refused, it comes back with those behind it.
    Put {
        run: ChannelRun,
        traffic: Traffic,
        messages: VecDeque<ChannelMessage>,
        answer: oneshot::Sender<Result<(), (Reason, VecDeque<ChannelMessage>)>>,
    },
    /// A message will be tried again.
    Pause { run: ChannelRun },
    /// A message that has come is not to be put.
    GiveUp {
        run: ChannelRun,
        message: Box<ChannelMessage>,
        reason: Reason,
        answer: oneshot::Sender<Disposed>,
    },
    /// All of a batch has come.
    Confirm {
        run: ChannelRun,
        last: LastBatch,
        answer: oneshot::Sender<(Result<ConfirmedBatch, Reason>, Position)>,
    },
    /// The partner's operator has set the number of the next message.
    Reset { run: ChannelRun, sequence: u32 },
    /// The channel is over.
    Ended { run: ChannelRun, ending: ChannelEnding },
    /// What is needed to look at the partner of a channel, and what is in doubt with it.
    Plan { name: Name, answer: oneshot::Sender<Result<(PingPlan, Option<DoubtReport>), Refusal>> },
    /// An operator has decided about this batch.
    Resolve {
        name: Name,
        doubt: DoubtReport,
        commit: bool,
        answer: oneshot::Sender<(Result<(), Refusal>, Position)>,
    },
}

/// What became of a message that was not delivered; none if its batch was lost already.
pub(crate) type Disposed = Option<Result<Disposal, NowhereToGo>>;

/// Where the next messages of a channel go.
pub(crate) type NextAnswer = oneshot::Sender<Result<Option<NextMessages>, Reason>>;

/// Messages of a batch.
#[derive(Debug)]
pub(crate) struct NextMessages {
    pub(crate) luwid: Luwid,
    /// The number before that of the first message in the batch.
    pub(crate) before: u32,
    /// Each, and whether it is persistent.
    pub(crate) messages: Vec<(LockedBody, bool)>,
    /// There is nothing to add now.
    pub(crate) last: bool,
    /// Nothing may be added.
    pub(crate) full: bool,
    /// When this is on disk the partner may be asked for the batch.
    pub(crate) needs: Position,
}

/// What the core asks of whoever starts channels.
#[derive(Debug)]
pub(crate) enum ToChannels {
    /// Of the queue manager.
    Request(ChannelRequest),
    /// PING CHANNEL: calls the partner, and answers the command.
    Ping { name: Name, plan: PingPlan, bytes: usize, answer: oneshot::Sender<MqscResult>, result: MqscResult },
}

/// Channels that wait for messages.
pub(super) type Waiting = HashMap<ChannelRun, NextAnswer>;

impl Core {
    pub(super) fn channel_command(&mut self, command: ChannelCommand, turn: &mut Turn) {
        let now = turn.qmgr_now();
        let Turn { batch, mq: out, .. } = turn;
        let queues = &mut self.queue_manager;
        match command {
            ChannelCommand::Serve => queues.serve_channels(),
            ChannelCommand::Open { run, answer } => reply(answer, queues.open_channel(now, run, batch)),
            ChannelCommand::LookUp { call, tls, answer } => {
                reply(answer, queues.called_channel_over(now, &call, tls.as_deref(), batch, out));
            }
            ChannelCommand::LookUpModel { channel, address, exposed, answer } => {
                reply(answer, queues.auto_definition_for_client(channel, address, exposed));
            }
            ChannelCommand::Define { definition, verdict, answer } => {
                reply(answer, queues.auto_define(now, *definition, verdict, batch, out));
            }
            ChannelCommand::Called { call, tls, answer } => {
                reply(answer, queues.channel_called_over(now, &call, tls, batch, out));
            }
            ChannelCommand::Binds { run, connection, tls } => {
                queues.channel_binds(run, connection);
                queues.channel_secured(run, tls);
            }
            ChannelCommand::Bound { run, bound, answer } => {
                reply(answer, (queues.channel_bound(run, bound, batch), batch.position()));
            }
            ChannelCommand::Resolved { run, committed } => {
                queues.channel_resolved(now, run, committed, batch, out);
            }
            ChannelCommand::Next { run, traffic, answer } => {
                queues.channel_traffic(run, traffic);
                self.next_messages(run, answer, turn);
            }
            ChannelCommand::Wake { run } => {
                if let Some(answer) = self.channels.remove(&run) {
                    reply(answer, Ok(None));
                }
            }
            ChannelCommand::Asks { run } => queues.channel_asks(run),
            ChannelCommand::Committed { run } => queues.channel_committed(run, batch),
            ChannelCommand::BackedOut { run } => queues.channel_backed_out(now, run, batch, out),
            ChannelCommand::SetAside { run, id, letter, answer } => {
                let done = queues.channel_sets_aside(now, run, id, *letter, batch, out);
                reply(answer, (done, batch.position()));
            }
            ChannelCommand::Skip { run, id, answer } => {
                queues.channel_skips(run, id, batch);
                reply(answer, batch.position());
            }
            ChannelCommand::Put { run, traffic, mut messages, answer } => {
                queues.channel_traffic(run, traffic);
                while let Some(message) = messages.front() {
                    if let Err(reason) = queues.channel_put(now, run, message, batch, out) {
                        return reply(answer, Err((reason, messages)));
                    }
                    messages.pop_front();
                }
                reply(answer, Ok(()));
            }
            ChannelCommand::Pause { run } => queues.channel_pauses(run),
            ChannelCommand::GiveUp { run, message, reason, answer } => {
                reply(answer, queues.channel_gives_up(now, run, *message, reason, batch, out));
            }
            ChannelCommand::Confirm { run, last, answer } => {
                let confirmed = queues.channel_confirms(now, run, last, batch, out);
                reply(answer, (confirmed, batch.position()));
            }
            ChannelCommand::Reset { run, sequence } => queues.channel_was_reset(run, sequence, batch),
            ChannelCommand::Ended { run, ending } => {
                self.channels.remove(&run);
                self.queue_manager.channel_ended(now, run, ending, batch, out);
            }
            ChannelCommand::Plan { name, answer } => reply(answer, queues.channel_in_doubt(name)),
            ChannelCommand::Resolve { name, doubt, commit, answer } => {
                reply(
                    answer,
                    (queues.resolve_batch(now, (name, &doubt), commit, batch, out), batch.position()),
                );
            }
        }
    }

    /// Adds the channels to a status, and those that hold up messages to its problems.
    pub(super) fn report_channels(&self, report: &mut StatusReport) {
        const NAMED_MAX: usize = 10;
        let ChannelSummary { active, retrying, stopped, undelivered } = self.queue_manager.channel_summary();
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
            format!(
                "channel {name} is STOPPED with {waiting} messages waiting; see the log for the cause, \
                 then run START CHANNEL({name})"
            )
        });
        let retrying = retrying.iter().map(|(name, at)| {
            let seconds = at.saturating_duration_since(clock::now().instant).as_secs();
            format!("channel {name} is RETRYING, next attempt in {seconds} s; see the log for the cause")
        });
        report.problems.extend(stopped.chain(retrying).take(NAMED_MAX));
    }

    /// Messages for a channel now, or when there are some.
    fn next_messages(&mut self, run: ChannelRun, answer: NextAnswer, turn: &mut Turn) {
        match self.queue_manager.channel_next(turn.qmgr_now(), run, &mut turn.batch) {
            Ok(Some(next)) => turn.channels.push((answer, next)),
            Ok(None) => {
                self.channels.insert(run, answer);
            }
            Err(reason) => reply(answer, Err(reason)),
        }
    }

    /// Gives messages that have come in this turn to channels that wait for them.
    pub(super) fn feed_channels(&mut self, turn: &mut Turn) {
        if self.channels.is_empty() {
            return;
        }
        for run in self.queue_manager.ready_channels() {
            if let Some(answer) = self.channels.remove(&run) {
                self.next_messages(run, answer, turn);
            }
        }
    }

    /// The messages can be read now.
    pub(super) fn give_to_channels(&self, given: Vec<(NextAnswer, ChannelBatch)>, needs: Position) {
        for (answer, next) in given {
            let ChannelBatch { luwid, before, messages, last, full } = next;
            let messages = messages.into_iter().map(|locked| {
                let body = LockedBody {
                    body: self.store().body(locked.id, locked.place),
                    length: locked.body_length as usize,
                    expiry_ms: locked.expiry_ms,
                };
                (body, locked.persistent)
            });
            let next = NextMessages { luwid, before, messages: messages.collect(), last, full, needs };
            reply(answer, Ok(Some(next)));
        }
    }
}
