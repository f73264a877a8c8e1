//! Starts channels by command, by trigger or on retry, and records what the two ends negotiate.

use mq_wire::{ApplType, Chars, LastBatch, Luwid, Mqod, OpenOptions, QMgrName, QName, Reason, UserId};
use mqsc::{Amq, Attribute, Attributes, Keyword, Name, ObjectKind, Refusal, Space, Value};
use store::{Batch, Commit};

use super::record::{Remembered, Rest, encode_rest, rest_key};
use super::{ChannelRequest, ChannelRun, ChannelState, End, Figures, Flight, Run, may_call, sends};
use crate::manager::QueueManager;
use crate::mqi::connection::Connection;
use crate::mqi::verb::{ConnId, Connect, Effect, Entrance, Now, OpenRequest, Rights};

/// The source of a request to start a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartedBy {
    /// START CHANNEL.
    Operator,
    /// The channel initiator, for a trigger message. A channel that is stopped, retrying or running is left
    /// unchanged.
    Initiator,
    /// A requester that asks to be called back.
    Partner,
}

/// The parameters that the two ends of a channel negotiated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelBound {
    /// The partner's queue manager.
    pub partner: QMgrName,
    /// The partner's product and version.
    pub product: Chars<12>,
    /// The maximum number of messages in a batch.
    pub batch_messages: u16,
    /// The highest sequence number.
    pub wrap: u32,
    /// The heartbeat interval in seconds.
    pub heartbeat_s: u32,
    /// Whether non-persistent messages are sent outside of batches.
    pub fast: bool,
}

/// The synchronization state of a channel end when the channel opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// The last batch that both ends committed.
    pub last: LastBatch,
    /// The next sequence number, if an operator has set it.
    pub next: Option<u32>,
    /// The batch in doubt, if any.
    pub doubt: Option<LastBatch>,
}

/// The bytes and buffers transferred in each direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Traffic {
    /// The number of bytes sent.
    pub bytes_sent: u64,
    /// The number of bytes received.
    pub bytes_received: u64,
    /// The number of socket writes.
    pub buffers_sent: u64,
    /// The number of socket reads.
    pub buffers_received: u64,
}

/// How a channel ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelEnding {
    /// The channel ended normally: it was idle for long enough, it was stopped, or the sender closed it.
    InOrder,
    /// The channel is a requester whose sender will call back.
    CallsBack,
    /// The queue manager is shutting down. Channels that were running restart with it.
    WithQueueManager {
        /// Whether the partner may have committed the current batch.
        in_doubt: bool,
    },
    /// An exit at this end closed the channel. A sending end that initiated the connection becomes STOPPED.
    ByExit {
        /// Whether the partner may have committed the current batch.
        in_doubt: bool,
    },
    /// The channel ended with an error.
    Failed {
        /// Whether the partner may have committed the current batch.
        in_doubt: bool,
    },
}

/// The first connection id for channels, which is above those of applications.
const FIRST_CONNECTION: u64 = 1 << 63;

impl QueueManager {
    /// Starts a channel. A channel that cannot connect is only enabled: a receiver, a server-connection
    /// channel, or a server without a CONNAME.
    pub fn start_channel(
        &mut self,
        now: Now,
        name: Name,
        by: StartedBy,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let definition = self
            .others
            .get(&(Space::Channel, name))
            .ok_or(Refusal::NotFound { kind: ObjectKind::Sender, name })?;
        let (kind, attributes) = (definition.kind, definition.attributes.clone());
        let calls = may_call(kind, &attributes);
        if calls && self.channels.runs_of(name).next().is_some() {
            return match by {
                StartedBy::Operator => {
                    let why = "the channel is already running".to_owned();
                    Err(Refusal::State { name, message: Amq::CHANNEL_IN_USE, why })
                }
                StartedBy::Initiator | StartedBy::Partner => Ok(()),
            };
        }
        match (self.channels.rests.get(&name), by) {
            (Some(Rest::Stopped { .. } | Rest::Retrying { .. }), StartedBy::Initiator) => return Ok(()),
            (Some(Rest::Stopped { .. }), StartedBy::Partner) => {
                let why = "the channel is stopped".to_owned();
                return Err(Refusal::State { name, message: Amq::CHANNEL_NOT_ACTIVE, why });
            }
            _ => {}
        }
        self.settings.exits.check_start(name, &attributes)?;
        self.enable(now, name, &attributes, batch, out);
        if calls {
            let tries = all_tries(&attributes);
            self.call_partner(name, (kind, attributes), tries, now, batch, out);
        }
        Ok(())
    }

    /// Declares that the caller starts channels from now on. The first ones are those that were running when
    /// the queue manager ended, and those whose retry is due.
    pub fn serve_channels(&mut self) {
        self.channels.served_by_owner = true;
    }

    /// Undoes STOP CHANNEL, so that the channel may start and its transmission queue allows gets again.
    pub(super) fn enable(
        &mut self,
        now: Now,
        name: Name,
        attributes: &Attributes,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let rest = self.channels.rests.remove(&name);
        if rest.is_some() {
            self.forget_rest(name, batch);
        }
        if let Some(Rest::Stopped { triggered, .. }) = rest
            && let Some(queue) = self.transmission_queue(attributes)
        {
            let mut enabled = Attributes::new();
            enabled.set(Attribute::GET, Value::Keyword(Keyword::ENABLED));
            if triggered {
                enabled.set(Attribute::TRIGGER, Value::Flag(true));
            }
            self.alter_queue(now, queue, &enabled, batch, out);
        }
    }

    /// Returns the object number of the XMITQ, if that queue exists.
    pub(super) fn transmission_queue(&self, attributes: &Attributes) -> Option<u64> {
        self.directory.number(QName::from(attributes.name(Attribute::XMITQ)?))
    }

    /// Creates an instance, and requests the caller to connect it to the partner.
    fn call_partner(
        &mut self,
        name: Name,
        (kind, attributes): (ObjectKind, Attributes),
        tries: (u32, u32),
        now: Now,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let connection = attributes.text(Attribute::CONNAME).unwrap_or_default().to_owned();
        let attributes = Box::new(attributes);
        let run = self.new_run(name, (kind, attributes.clone()), (sends(kind), true), connection, now);
        if let Some(run) = self.channels.runs.get_mut(&run) {
            run.tries = tries;
        }
        let mut commit = Commit::default();
        commit.set(rest_key(name), encode_rest(Remembered::Ran, tries, false));
        batch.commit(commit);
        let name = name.channel();
        out.push(Effect::Channel(Box::new(ChannelRequest::Start { run, kind, name, attributes })));
    }

    pub(super) fn new_run(
        &mut self,
        name: Name,
        (kind, attributes): (ObjectKind, Box<Attributes>),
        (sends, calls): (bool, bool),
        connection: String,
        now: Now,
    ) -> ChannelRun {
        let id = self.channels.new_run();
        let run = Run {
            name,
            kind,
            sends,
            calls,
            state: if calls { ChannelState::Initializing } else { ChannelState::Binding },
            stop: None,
            conn: ConnId(FIRST_CONNECTION + id.0),
            queue: None,
            tries: all_tries(&attributes),
            attributes,
            partner: QMgrName::BLANK,
            connection,
            tls: None,
            bound: None,
            flight: Flight::default(),
            figures: Figures { since_ms: now.wall_ms, ..Figures::default() },
        };
        self.channels.runs.insert(id, run);
        id
    }

    /// Prepares an instance when the caller starts to connect. A sending end opens its transmission queue for
    /// exclusive input.
    pub fn open_channel(&mut self, now: Now, run: ChannelRun, batch: &mut Batch) -> Result<(), Reason> {
        let Some(work) = self.channels.runs.get_mut(&run) else { return Err(Reason::HCONN_ERROR) };
        if work.state == ChannelState::Initializing {
            work.state = ChannelState::Starting;
        }
        let (conn, sends) = (work.conn, work.sends);
        let user = work.attributes.text(Attribute::MCAUSER).unwrap_or_default();
        let connect = Connect {
            q_mgr: QMgrName::BLANK,
            user: UserId::cut(user),
            appl_name: Chars::cut(&work.name.to_string()),
            appl_type: ApplType::QMGR,
            entrance: Entrance::Owner(Rights::Admin),
        };
        let queue = work.attributes.name(Attribute::XMITQ).filter(|_| sends);
        if self.connections.len() >= self.settings.limits.connections_max {
            return Err(Reason::MAX_CONNS_LIMIT_REACHED);
        }
        self.connections.entry(conn).or_insert_with(|| Connection::new(&connect, Rights::Admin, now.wall_ms));
        let Some(queue) = queue else { return Ok(()) };
        let number = self.directory.number(queue.into()).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        let facts = self.directory.get(number).map(|object| (object.facts.transmission, object.facts.get));
        match facts {
            Some((true, true)) => {}
            Some((true, false)) => return Err(Reason::GET_INHIBITED),
            _ => return Err(Reason::XMIT_Q_USAGE_ERROR),
        }
        let od = Mqod { object_name: queue, ..Mqod::default() };
        self.open(now, conn, OpenRequest { od, options: OpenOptions::INPUT_EXCLUSIVE }, None, batch)?;
        self.channels.served.insert(number, run);
        if let Some(work) = self.channels.runs.get_mut(&run) {
            work.queue = Some(number);
        }
        Ok(())
    }

    /// Records that the partner was reached at this address.
    pub fn channel_binds(&mut self, run: ChannelRun, connection: String) {
        if let Some(run) = self.channels.runs.get_mut(&run) {
            run.connection = connection;
            if run.stop.is_none() {
                run.state = ChannelState::Binding;
            }
        }
    }

    /// Records the negotiated parameters. Returns this end's synchronization state, which is valid once
    /// `batch` is durable.
    ///
    /// If a batch is in doubt with a different queue manager, the error names it, because only that one can
    /// resolve the batch. Returns `None` if the instance has ended or is stopping, because the caller may
    /// have received the stop request before the channel had a task to pass it to.
    pub fn channel_bound(
        &mut self,
        run: ChannelRun,
        bound: ChannelBound,
        batch: &mut Batch,
    ) -> Option<Result<Standing, QMgrName>> {
        let work = self.channels.runs.get_mut(&run).filter(|work| work.stop.is_none())?;
        let partner = bound.partner;
        let end = End { channel: work.name, sends: work.sends, partner };
        (work.bound, work.partner) = (Some(bound), partner);
        work.state = ChannelState::Running;
        // This applies to servers too. RESOLVE CHANNEL gives one outcome, so only one batch may be in doubt.
        if end.sends {
            let others = self.channels.syncs_of(end.channel, true);
            let mut in_doubt =
                others.filter(|(other, sync)| other.partner != partner && sync.doubt.is_some());
            if let Some((other, _)) = in_doubt.next() {
                return Some(Err(other.partner));
            }
        }
        if let Some(work) = self.channels.runs.get(&run) {
            let event = work.event(Reason::CHANNEL_STARTED);
            self.tell(event);
        }
        let first = End { partner: QMgrName::BLANK, ..end };
        let given = !self.channels.syncs.contains_key(&end) && self.channels.syncs.contains_key(&first);
        let sync = self.channels.sync(end);
        let standing = Standing {
            last: sync.last,
            next: sync.next,
            doubt: sync.doubt.as_ref().map(|doubt| doubt.batch),
        };
        // Write the state even if it is unchanged. The previous connection may have left a batch that is not
        // durable yet, and waiting for this record's position covers it.
        let mut commit = Commit::default();
        commit.set(end.key(), sync.encode());
        if given {
            commit.remove(first.key());
        }
        batch.commit(commit);
        Some(Ok(standing))
    }

    /// Records the traffic totals since the connection opened.
    pub fn channel_traffic(&mut self, run: ChannelRun, traffic: Traffic) {
        if let Some(run) = self.channels.runs.get_mut(&run) {
            run.figures.traffic = traffic;
        }
    }

    /// Starts the channels whose retry is due. After a restart of the queue manager, these include the
    /// channels that were running.
    pub(crate) fn try_channels(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        let due = |rest: &Rest| rest.due().is_some_and(|at| at <= now.instant);
        let names: Vec<Name> =
            self.channels.rests.iter().filter(|(_, rest)| due(rest)).map(|(name, _)| *name).collect();
        for name in names {
            let Some(Rest::Retrying { tries, .. }) = self.channels.rests.remove(&name) else { continue };
            let found = self.others.get(&(Space::Channel, name));
            let Some((kind, attributes)) = found.map(|found| (found.kind, found.attributes.clone())) else {
                self.forget_rest(name, batch);
                continue;
            };
            self.call_partner(name, (kind, attributes), tries, now, batch, out);
        }
    }

    pub(super) fn forget_rest(&mut self, name: Name, batch: &mut Batch) {
        let mut commit = Commit::default();
        commit.remove(rest_key(name));
        batch.commit(commit);
    }

    /// Begins a batch. Fails while another batch is in doubt, because its message list is the only record of
    /// what the partner may have.
    pub(super) fn begin_flight(&mut self, now: Now, run: ChannelRun) -> Option<()> {
        let work = self.channels.runs.get(&run)?;
        let (end, wrap) = (work.end(), work.bound.as_ref()?.wrap);
        let sync = self.channels.syncs.get(&end).filter(|sync| sync.doubt.is_none())?;
        // The operator sets the number of the next message, so start from the number before it.
        let sequence = match sync.next {
            Some(1) => wrap,
            Some(next) => next - 1,
            None => sync.last.sequence,
        };
        let before = sync.last.luwid;
        let luwid: Luwid = self.channels.new_luwid(now.wall_ms, before);
        let work = self.channels.runs.get_mut(&run)?;
        work.flight = Flight { luwid, sequence, ..Flight::default() };
        Some(())
    }
}

/// Returns the configured SHORTRTY and LONGRTY.
pub(super) fn all_tries(attributes: &Attributes) -> (u32, u32) {
    let count =
        |attribute| attributes.int(attribute).and_then(|count| u32::try_from(count).ok()).unwrap_or_default();
    (count(Attribute::SHORTRTY), count(Attribute::LONGRTY))
}
