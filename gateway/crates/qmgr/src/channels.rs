//! The queue manager's part of message channels: which instances run, their states, their committed batches,
//! and the batch in doubt. The caller handles sockets and protocol segments.
//!
//! ```text
//!               START, a trigger, the partner                                   negotiated
//!   (inactive) ───────────────────────────────> INITIALIZING ─> STARTING ─> BINDING ──> RUNNING ─> STOPPING
//!    ^  ^                                            ^                                     │
//!    │  └── DISCINT, STATUS(INACTIVE), a receiver's ─┼──────────────── ended ──────────────┤
//!    │      partner disconnects                      │ retry timer, START                  │ an error at the calling end
//!    │                                               │                                     v
//!    └─ START ── STOPPED <── no retry left, STOP ────┴────────────────────────────────  RETRYING
//! ```
//!
//! Two things must survive a crash: the last batch that both ends committed, and the messages of the batch in
//! doubt. They are keyed state, written in the same record as the messages that they describe.
//! SYSTEM.CHANNEL.SYNCQ exists only for scripts, and is never read.

mod auto_definition;
mod client;
mod display;
mod exit_names;
mod inbound;
mod operate;
mod progress;
mod receiving;
mod record;
mod run;
mod sending;
mod statistics;
mod stop;
mod stop_clients;
mod undelivered;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use mq_wire::pcf::ParameterId;
use mq_wire::{ChannelName, Luwid, QMgrName, Reason};
use mqsc::{Attribute, Attributes, Keyword, Name, ObjectKind};
use store::{Commit, Id};

use crate::local::LockOwner;
use crate::monitoring::events::Event;
use crate::mqi::verb::ConnId;

pub use auto_definition::AutoDefinition;
pub use client::ClientSocket;
pub use display::ChannelSummary;
pub use exit_names::ExitNames;
pub use inbound::{PartnerConnectError, PartnerConnectOutcome, PartnerConnectRequest, RequestedChannel};
pub use operate::{InDoubtReport, PingTarget};
pub use progress::ChannelProgress;
pub use receiving::{ChannelMessage, ConfirmedBatch};
pub use record::messages_in_doubt;
pub use run::{ChannelEndReason, ChannelStartSource, NegotiatedParameters, ResyncInfo, Traffic};
pub use sending::ChannelBatch;
pub use undelivered::{Disposal, DisposalError, LetterForms, UndeliverableMessage, UndeliveredCounts};

pub(crate) use record::{IdleState, STATE_PREFIX, SYNC_PREFIX, SyncState};
pub(crate) use statistics::ChannelStatistics;

/// The application name that a message channel agent (MCA) writes in dead-letter headers.
const MCA_APPL_NAME: &str = "mqe-gateway";

/// Identifies a running channel instance. A receiver has one instance for each partner. Ids are never reused
/// during the queue manager's lifetime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelInstanceId(pub u64);

/// A channel action that the caller must perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChannelRequest {
    /// Connect to the partner, as the channel's definition specifies.
    Start {
        /// The channel instance.
        run: ChannelInstanceId,
        /// The channel type.
        kind: ObjectKind,
        /// The channel name.
        name: ChannelName,
        /// The channel's attributes.
        attributes: Box<Attributes>,
    },
    /// Stop a channel instance.
    Stop {
        /// The channel instance.
        run: ChannelInstanceId,
        /// Whether to stop without waiting for the current batch.
        at_once: bool,
    },
    /// Close the sockets of clients whose connections were stopped.
    HangUp {
        /// The clients' server-connection channel.
        channel: ChannelName,
        /// The clients' address.
        address: IpAddr,
    },
}

/// The state of a message channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelState {
    /// The caller has been asked to start the channel.
    Initializing,
    /// The channel is connecting to its partner.
    Starting,
    /// The two ends are negotiating, and comparing their last batches.
    Binding,
    /// The channel is transferring messages, or is ready to.
    Running,
    /// A receiver is waiting to retry a put.
    Paused,
    /// A stop was requested.
    Stopping,
    /// A requester is waiting for its sender to call back.
    Requesting,
    /// The channel is waiting for its next connection attempt.
    Retrying,
    /// Only START CHANNEL can start the channel.
    Stopped,
}

impl ChannelState {
    pub(crate) fn keyword(self) -> Keyword {
        match self {
            Self::Initializing => Keyword::INITIALIZING,
            Self::Starting => Keyword::STARTING,
            Self::Binding => Keyword::BINDING,
            Self::Running => Keyword::RUNNING,
            Self::Paused => Keyword::PAUSED,
            Self::Stopping => Keyword::STOPPING,
            Self::Requesting => Keyword::REQUESTING,
            Self::Retrying => Keyword::RETRYING,
            Self::Stopped => Keyword::STOPPED,
        }
    }
}

/// One end of a channel with one partner. This is the key of the channel's durable state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChannelEnd {
    pub(crate) channel: Name,
    pub(crate) is_sender: bool,
    pub(crate) partner: QMgrName,
}

/// The state of all active channels, and the saved state of inactive ones.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    pub(crate) sync_by_end: BTreeMap<ChannelEnd, SyncState>,
    /// The channels that are stopped, retrying or requesting.
    pub(crate) idle: BTreeMap<Name, IdleState>,
    pub(crate) instances: BTreeMap<ChannelInstanceId, ChannelInstance>,
    /// Whether the caller starts channels. False when it only opens the data directory of a stopped queue
    /// manager.
    pub(crate) can_start: bool,
    /// Whether startup has reached the point at which the channel initiator starts. Channels restored from
    /// the store may run earlier.
    pub(crate) reached_initiator_startup: bool,
    last_instance_id: u64,
    last_lock_owner: u64,
    /// The last LUWID issued. LUWIDs are derived from the time, and are never reused.
    last_luwid: u64,
    /// The instance that drains each transmission queue.
    pub(crate) queue_readers: BTreeMap<u64, ChannelInstanceId>,
    /// The instances whose transmission queue has received messages.
    pub(crate) ready: BTreeSet<ChannelInstanceId>,
    /// The number of pauses before retrying a put. See [`UndeliveredCounts::retries`].
    retries: u64,
    /// The number of undeliverable messages that caused a batch to be backed out. See
    /// [`UndeliveredCounts::backed_out`].
    backed_out: u64,
}

/// A running channel instance.
#[derive(Debug)]
pub(crate) struct ChannelInstance {
    pub(crate) name: Name,
    pub(crate) kind: ObjectKind,
    pub(crate) attributes: Box<Attributes>,
    pub(crate) is_sender: bool,
    /// Whether this end initiated the connection, and so is the one to reconnect.
    pub(crate) is_outbound: bool,
    pub(crate) state: ChannelState,
    /// Set once a stop is requested: `true` if the channel then becomes STOPPED, `false` if it becomes
    /// inactive.
    pub(crate) stop_request: Option<bool>,
    /// The connection through which the instance accesses queues.
    pub(crate) conn: ConnId,
    /// The object number of the transmission queue.
    pub(crate) queue: Option<u64>,
    /// The remaining SHORTRTY and LONGRTY retries.
    pub(crate) retries_left: record::RetryCounts,
    /// The partner's queue manager, or blank until it is known.
    pub(crate) partner: QMgrName,
    pub(crate) connection: String,
    pub(crate) tls: Option<std::sync::Arc<crate::TlsSession>>,
    pub(crate) negotiated: Option<NegotiatedParameters>,
    pub(crate) in_flight: InFlightBatch,
    pub(crate) stats: InstanceStats,
}

/// The batch that is being sent or received.
#[derive(Debug, Default)]
pub(crate) struct InFlightBatch {
    pub(crate) luwid: Luwid,
    /// The sequence number of the batch's last message.
    pub(crate) sequence: u32,
    pub(crate) messages: u32,
    pub(crate) bytes: u64,
    /// The ids of the batch's messages. Used only at the sending end.
    pub(crate) ids: Vec<Id>,
    /// Whether the partner has been asked to confirm. The batch is then in doubt until the partner responds.
    pub(crate) confirm_requested: bool,
    /// The record that will commit the batch. Used only at the receiving end.
    pub(crate) commit: Option<Commit>,
    pub(crate) dead_letters: u32,
    /// The reason why the whole batch must be refused. Used only at the receiving end.
    pub(crate) refusal_reason: Option<Reason>,
}

/// The counters that DISPLAY CHSTATUS shows.
#[derive(Debug, Default)]
pub(crate) struct InstanceStats {
    pub(crate) since_ms: u64,
    pub(crate) last_message_ms: u64,
    pub(crate) messages: u64,
    pub(crate) batches: u64,
    pub(crate) traffic: Traffic,
}

impl ChannelInstance {
    /// Creates an event for this instance (IBM MQ reference, "Channel Started").
    fn event(&self, reason: Reason) -> Event {
        let event = Event::of_channel(reason, self.name.channel());
        let event = event.text(ParameterId::CACH_CONNECTION_NAME, &self.connection);
        match self.attributes.name(Attribute::XMITQ).filter(|_| self.is_sender) {
            Some(queue) => event.chars(ParameterId::CACH_XMIT_Q_NAME, queue.0),
            None => event,
        }
    }

    /// Resets the retry counts, after a batch has committed or the queue was found empty. Merely reaching the
    /// partner does not reset them, or a batch that is always refused would never lead to STOPPED.
    fn reset_retries(&mut self) {
        self.retries_left = run::retry_limits(&self.attributes);
    }

    /// Returns the key of the instance's durable state.
    pub(crate) fn channel_end(&self) -> ChannelEnd {
        ChannelEnd { channel: self.name, is_sender: self.is_sender, partner: self.partner }
    }
}

impl Channels {
    /// Seeds the channel instance ids from the store's restart counter. Channel tasks may outlive this queue
    /// manager, so the next one must not issue the same ids.
    pub(crate) fn seed_instance_ids(&mut self, start: u32) {
        self.last_instance_id = u64::from(start) << 32;
    }

    fn new_instance_id(&mut self) -> ChannelInstanceId {
        self.last_instance_id += 1;
        ChannelInstanceId(self.last_instance_id)
    }

    /// Returns a new lock owner id for a channel. Channels use higher numbers than the ids that the caller
    /// assigns.
    pub(crate) fn new_lock_owner(&mut self) -> LockOwner {
        const FIRST: u64 = 1 << 32;
        self.last_lock_owner += 1;
        LockOwner(FIRST + self.last_lock_owner)
    }

    /// Returns a strictly increasing LUWID, even within one millisecond or after the clock moves back.
    fn new_luwid(&mut self, wall_ms: u64, previous: Luwid) -> Luwid {
        let minimum = self.last_luwid.max(u64::from_be_bytes(previous.0)) + 1;
        self.last_luwid = minimum.max(wall_ms << 16);
        Luwid(self.last_luwid.to_be_bytes())
    }

    /// Returns the durable state of a channel end, and creates it if needed. The first partner inherits any
    /// sequence number that an operator set before it connected.
    pub(crate) fn sync_state(&mut self, end: ChannelEnd) -> &mut SyncState {
        let blank_end = ChannelEnd { partner: QMgrName::BLANK, ..end };
        let known = self.sync_by_end.contains_key(&end);
        let inherited = if known { None } else { self.sync_by_end.remove(&blank_end) };
        let lock_owner = self.new_lock_owner();
        self.sync_by_end.entry(end).or_insert_with(|| inherited.unwrap_or_else(|| SyncState::new(lock_owner)))
    }

    /// Returns the durable state for each partner at one end of a channel.
    pub(crate) fn sync_states(
        &self,
        channel: Name,
        is_sender: bool,
    ) -> impl Iterator<Item = (&ChannelEnd, &SyncState)> {
        let blank_end = ChannelEnd { channel, is_sender, partner: QMgrName::BLANK };
        self.sync_by_end
            .range(blank_end..)
            .take_while(move |(end, _)| (end.channel, end.is_sender) == (channel, is_sender))
    }

    /// Returns the running instances of a channel.
    pub(crate) fn channel_instances(
        &self,
        name: Name,
    ) -> impl Iterator<Item = (ChannelInstanceId, &ChannelInstance)> {
        self.instances.iter().filter(move |(_, run)| run.name == name).map(|(id, run)| (*id, run))
    }

    /// Returns when the next retry is due, or `None` while the caller does not start channels.
    pub(crate) fn next_retry(&self) -> Option<Instant> {
        if !self.can_start {
            return None;
        }
        self.idle.values().filter_map(IdleState::retry_deadline).min()
    }

    /// Marks the instance that drains `queue` as ready, because a message is available.
    pub(crate) fn mark_ready(&mut self, queue: u64) {
        if let Some(run) = self.queue_readers.get(&queue) {
            self.ready.insert(*run);
        }
    }
}

/// Returns whether a channel of this kind takes messages from a transmission queue.
pub(crate) fn is_sending_kind(kind: ObjectKind) -> bool {
    matches!(kind, ObjectKind::Sender | ObjectKind::Server)
}

/// Returns whether this end may connect to its partner. A server may do so only if it has a CONNAME.
pub(crate) fn can_connect(kind: ObjectKind, attributes: &Attributes) -> bool {
    match kind {
        ObjectKind::Sender | ObjectKind::Requester => true,
        ObjectKind::Server => !attributes.text(Attribute::CONNAME).unwrap_or_default().is_empty(),
        _ => false,
    }
}
