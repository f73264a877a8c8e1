//! Starts channels by command, by trigger or on retry, and records what the two ends negotiate.

use mq_wire::{ApplType, Chars, LastBatch, Luwid, Mqod, OpenOptions, QMgrName, QName, Reason, UserId};
use mqsc::{Amq, Attribute, Attributes, Keyword, Name, Namespace, ObjectKind, Refusal, Value};
use store::{Batch, Commit};

use super::record::{IdleState, RetryCounts, SavedState, encode_state, state_key};
use super::{
    ChannelEnd, ChannelInstance, ChannelInstanceId, ChannelRequest, ChannelState, InFlightBatch,
    InstanceStats, can_connect, is_sending_kind,
};
use crate::manager::QueueManager;
use crate::mqi::connection::Connection;
use crate::mqi::verb::{ConnId, Connect, ConnectionKind, Effect, Now, OpenRequest, Rights};

/// The source of a request to start a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelStartSource {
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
pub struct NegotiatedParameters {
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
pub struct ResyncInfo {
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
pub enum ChannelEndReason {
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

/// A channel that is about to call its partner.
struct OutboundStart {
    name: Name,
    kind: ObjectKind,
    attributes: Attributes,
    retries_left: RetryCounts,
}

impl QueueManager {
    /// Starts a channel. A channel that cannot connect is only enabled: a receiver, a server-connection
    /// channel, or a server without a CONNAME.
    pub fn start_channel(
        &mut self,
        now: Now,
        name: Name,
        started_by: ChannelStartSource,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        let definition = self
            .other_definitions
            .get(&(Namespace::Channel, name))
            .ok_or(Refusal::NotFound { kind: ObjectKind::Sender, name })?;
        let (kind, attributes) = (definition.kind, definition.attributes.clone());
        let connects = can_connect(kind, &attributes);
        if connects && self.channels.channel_instances(name).next().is_some() {
            return match started_by {
                ChannelStartSource::Operator => {
                    let why = "the channel is already running".to_owned();
                    Err(Refusal::State { name, message: Amq::CHANNEL_IN_USE, why })
                }
                ChannelStartSource::Initiator | ChannelStartSource::Partner => Ok(()),
            };
        }
        match (self.channels.idle.get(&name), started_by) {
            (Some(IdleState::Stopped { .. } | IdleState::Retrying { .. }), ChannelStartSource::Initiator) => {
                return Ok(());
            }
            (Some(IdleState::Stopped { .. }), ChannelStartSource::Partner) => {
                let why = "the channel is stopped".to_owned();
                return Err(Refusal::State { name, message: Amq::CHANNEL_NOT_ACTIVE, why });
            }
            _ => {}
        }
        self.settings.exits.check_start(name, &attributes)?;
        self.enable_channel(now, name, &attributes, batch, out);
        if connects {
            let retries_left = retry_limits(&attributes);
            self.connect_to_partner(OutboundStart { name, kind, attributes, retries_left }, now, batch, out);
        }
        Ok(())
    }

    /// Allows channels to be started from now on. The first to start are those that were running when the
    /// queue manager ended, and those whose retry is due.
    pub fn serve_channels(&mut self) {
        self.channels.can_start = true;
    }

    /// Undoes STOP CHANNEL, so that the channel may start and its transmission queue allows gets again.
    pub(super) fn enable_channel(
        &mut self,
        now: Now,
        name: Name,
        attributes: &Attributes,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let idle_state = self.channels.idle.remove(&name);
        if idle_state.is_some() {
            self.remove_saved_state(name, batch);
        }
        if let Some(IdleState::Stopped { triggered, .. }) = idle_state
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
    fn connect_to_partner(
        &mut self,
        OutboundStart { name, kind, attributes, retries_left }: OutboundStart,
        now: Now,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let connection = attributes.text(Attribute::CONNAME).unwrap_or_default().to_owned();
        let attributes = Box::new(attributes);
        let run = self.add_instance(name, kind, attributes.clone(), true, connection, now);
        if let Some(run) = self.channels.instances.get_mut(&run) {
            run.retries_left = retries_left;
        }
        let mut commit = Commit::default();
        commit.set(state_key(name), encode_state(SavedState::Running, retries_left, false));
        batch.commit(commit);
        let name = name.channel();
        out.push(Effect::Channel(Box::new(ChannelRequest::Start { run, kind, name, attributes })));
    }

    pub(super) fn add_instance(
        &mut self,
        name: Name,
        kind: ObjectKind,
        attributes: Box<Attributes>,
        is_outbound: bool,
        connection: String,
        now: Now,
    ) -> ChannelInstanceId {
        let id = self.channels.new_instance_id();
        let run = ChannelInstance {
            name,
            kind,
            is_sender: is_sending_kind(kind),
            is_outbound,
            state: if is_outbound { ChannelState::Initializing } else { ChannelState::Binding },
            stop_request: None,
            conn: ConnId(FIRST_CONNECTION + id.0),
            queue: None,
            retries_left: retry_limits(&attributes),
            attributes,
            partner: QMgrName::BLANK,
            connection,
            tls: None,
            negotiated: None,
            in_flight: InFlightBatch::default(),
            stats: InstanceStats { since_ms: now.wall_ms, ..InstanceStats::default() },
        };
        self.channels.instances.insert(id, run);
        id
    }

    /// Prepares an instance when the caller starts to connect. A sending end opens its transmission queue for
    /// exclusive input.
    pub fn open_channel(
        &mut self,
        now: Now,
        run: ChannelInstanceId,
        batch: &mut Batch,
    ) -> Result<(), Reason> {
        let Some(instance) = self.channels.instances.get_mut(&run) else { return Err(Reason::HCONN_ERROR) };
        if instance.state == ChannelState::Initializing {
            instance.state = ChannelState::Starting;
        }
        let (conn, sends) = (instance.conn, instance.is_sender);
        let user = instance.attributes.text(Attribute::MCAUSER).unwrap_or_default();
        let connect = Connect {
            q_mgr: QMgrName::BLANK,
            user: UserId::truncated(user),
            appl_name: Chars::truncated(&instance.name.to_string()),
            appl_type: ApplType::QMGR,
            entrance: ConnectionKind::Owner(Rights::Admin),
        };
        let queue = instance.attributes.name(Attribute::XMITQ).filter(|_| sends);
        if self.connections.len() >= self.settings.limits.connections_max {
            return Err(Reason::MAX_CONNS_LIMIT_REACHED);
        }
        self.connections.entry(conn).or_insert_with(|| Connection::new(&connect, Rights::Admin, now.wall_ms));
        let Some(queue) = queue else { return Ok(()) };
        let number = self.directory.number(queue.into()).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        let queue_flags =
            self.directory.get(number).map(|object| (object.attrs.transmission, object.attrs.get_enabled));
        match queue_flags {
            Some((true, true)) => {}
            Some((true, false)) => return Err(Reason::GET_INHIBITED),
            _ => return Err(Reason::XMIT_Q_USAGE_ERROR),
        }
        let od = Mqod { object_name: queue, ..Mqod::default() };
        self.open(now, conn, OpenRequest { od, options: OpenOptions::INPUT_EXCLUSIVE }, None, batch)?;
        self.channels.queue_readers.insert(number, run);
        if let Some(instance) = self.channels.instances.get_mut(&run) {
            instance.queue = Some(number);
        }
        Ok(())
    }

    /// Records that the partner was reached at this address.
    pub fn channel_connected(&mut self, run: ChannelInstanceId, connection: String) {
        if let Some(run) = self.channels.instances.get_mut(&run) {
            run.connection = connection;
            if run.stop_request.is_none() {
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
        run: ChannelInstanceId,
        negotiated: NegotiatedParameters,
        batch: &mut Batch,
    ) -> Option<Result<ResyncInfo, QMgrName>> {
        let instance =
            self.channels.instances.get_mut(&run).filter(|instance| instance.stop_request.is_none())?;
        let partner = negotiated.partner;
        let end = ChannelEnd { channel: instance.name, is_sender: instance.is_sender, partner };
        (instance.negotiated, instance.partner) = (Some(negotiated), partner);
        instance.state = ChannelState::Running;
        // A sending end may have only one batch in doubt, even if it is a server with several partners,
        // because RESOLVE CHANNEL gives one outcome.
        if end.is_sender {
            let others = self.channels.sync_states(end.channel, true);
            let mut in_doubt =
                others.filter(|(other, sync)| other.partner != partner && sync.in_doubt.is_some());
            if let Some((other, _)) = in_doubt.next() {
                return Some(Err(other.partner));
            }
        }
        if let Some(instance) = self.channels.instances.get(&run) {
            let event = instance.event(Reason::CHANNEL_STARTED);
            self.raise_event(event);
        }
        let blank_end = ChannelEnd { partner: QMgrName::BLANK, ..end };
        let inherits_reset = !self.channels.sync_by_end.contains_key(&end)
            && self.channels.sync_by_end.contains_key(&blank_end);
        let sync = self.channels.sync_state(end);
        let status = ResyncInfo {
            last: sync.last_batch,
            next: sync.next_sequence,
            doubt: sync.in_doubt.as_ref().map(|in_doubt_batch| in_doubt_batch.batch),
        };
        // Write the state even if it is unchanged. The previous connection may have left a batch that is not
        // durable yet, and waiting for this record's position covers it.
        let mut commit = Commit::default();
        commit.set(end.key(), sync.encode());
        if inherits_reset {
            commit.remove(blank_end.key());
        }
        batch.commit(commit);
        Some(Ok(status))
    }

    /// Records the traffic totals since the connection opened.
    pub fn channel_traffic(&mut self, run: ChannelInstanceId, traffic: Traffic) {
        if let Some(run) = self.channels.instances.get_mut(&run) {
            run.stats.traffic = traffic;
        }
    }

    /// Starts the channels whose retry is due. After a restart of the queue manager, these include the
    /// channels that were running.
    pub(crate) fn retry_due_channels(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        let due = |idle_state: &IdleState| idle_state.retry_deadline().is_some_and(|at| at <= now.instant);
        let names: Vec<Name> = self
            .channels
            .idle
            .iter()
            .filter(|(_, idle_state)| due(idle_state))
            .map(|(name, _)| *name)
            .collect();
        for name in names {
            let Some(IdleState::Retrying { retries_left, .. }) = self.channels.idle.remove(&name) else {
                continue;
            };
            let found = self.other_definitions.get(&(Namespace::Channel, name));
            let Some((kind, attributes)) = found.map(|found| (found.kind, found.attributes.clone())) else {
                self.remove_saved_state(name, batch);
                continue;
            };
            self.connect_to_partner(OutboundStart { name, kind, attributes, retries_left }, now, batch, out);
        }
    }

    pub(super) fn remove_saved_state(&mut self, name: Name, batch: &mut Batch) {
        let mut commit = Commit::default();
        commit.remove(state_key(name));
        batch.commit(commit);
    }

    /// Begins a batch. Fails while another batch is in doubt, because its message list is the only record of
    /// what the partner may have.
    pub(super) fn begin_batch(&mut self, now: Now, run: ChannelInstanceId) -> Option<()> {
        let instance = self.channels.instances.get(&run)?;
        let (end, wrap) = (instance.channel_end(), instance.negotiated.as_ref()?.wrap);
        let sync = self.channels.sync_by_end.get(&end).filter(|sync| sync.in_doubt.is_none())?;
        // The operator sets the number of the next message, so start from the number before it.
        let sequence = match sync.next_sequence {
            Some(1) => wrap,
            Some(next) => next - 1,
            None => sync.last_batch.sequence,
        };
        let previous_luwid = sync.last_batch.luwid;
        let luwid: Luwid = self.channels.new_luwid(now.wall_ms, previous_luwid);
        let instance = self.channels.instances.get_mut(&run)?;
        instance.in_flight = InFlightBatch { luwid, sequence, ..InFlightBatch::default() };
        Some(())
    }
}

/// Returns the configured SHORTRTY and LONGRTY.
pub(super) fn retry_limits(attributes: &Attributes) -> RetryCounts {
    let count =
        |attribute| attributes.int(attribute).and_then(|count| u32::try_from(count).ok()).unwrap_or_default();
    RetryCounts { short: count(Attribute::SHORTRTY), long: count(Attribute::LONGRTY) }
}
