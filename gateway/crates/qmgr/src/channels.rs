//! Message channels between queue managers, as far as they are the queue manager's: which of them run, in what
//! state they are, which batches went through them, and which one is in doubt. Sockets and segments are the owner's.
//!
//! ```text
//!               START, a trigger, the partner                    Bound
//!   (inactive) ───────────────────────────────> INITIALIZING ─> STARTING ─> BINDING ──> RUNNING ─> STOPPING
//!    ^  ^                                            ^                                     │
//!    │  └── DISCINT, STATUS(INACTIVE), a receiver's ─┼──────────────── ended ──────────────┤
//!    │      partner is gone                          │ time is over, START                 │ an error, and this end calls
//!    │                                               │                                     v
//!    └─ START ── STOPPED <── no try left, STOP ──────┴────────────────────────────────  RETRYING
//! ```
//!
//! What must survive a crash is keyed state, written in one record with the messages that it is about: the last batch that both
//! ends have, and the messages of the one that only the partner may have. SYSTEM.CHANNEL.SYNCQ is there for scripts; nothing is
//! ever read from it.

mod auto_definition;
mod called;
mod client;
mod display;
mod exit_names;
mod operate;
mod progress;
mod receiving;
mod record;
mod run;
mod sending;
mod statistics;
mod stop;
mod undelivered;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;

use mq_wire::pcf::ParameterId;
use mq_wire::{ChannelName, Luwid, QMgrName, Reason};
use mqsc::{Attribute, Attributes, Keyword, Name, ObjectKind};
use store::{Commit, Id};

use crate::local::Holder;
use crate::monitoring::events::Event;
use crate::mqi::verb::ConnId;

pub use auto_definition::AutoDefinition;
pub use called::{CallOutcome, CallRefusal, CalledChannel, PartnerCall};
pub use client::ClientSocket;
pub use display::ChannelSummary;
pub use exit_names::ExitNames;
pub use operate::{DoubtReport, PingPlan};
pub use progress::ChannelProgress;
pub use receiving::{ChannelMessage, ConfirmedBatch};
pub use run::{ChannelBound, ChannelEnding, Standing, StartedBy, Traffic};
pub use sending::ChannelBatch;
pub use undelivered::{ChannelLetter, Disposal, NowhereToGo, UndeliveredCounts};

pub(crate) use record::{REST, Rest, SYNC, Sync};
pub(crate) use statistics::ChannelStatistics;

/// The program that an MCA is, for the headers of its dead letters.
const AGENT: &str = "mqe-gateway";

/// A channel at work: one for each partner of a receiver. Never given again while the queue manager lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelRun(pub u64);

/// What the owner is asked to do for a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChannelRequest {
    /// To call the partner, as the definition says.
    Start {
        /// The channel at work.
        run: ChannelRun,
        /// Its type.
        kind: ObjectKind,
        /// Its name.
        name: ChannelName,
        /// Its attributes.
        attributes: Box<Attributes>,
    },
    /// To end it.
    Stop {
        /// The channel at work.
        run: ChannelRun,
        /// Whether the batch that is under way is not waited for.
        at_once: bool,
    },
    /// To close the sockets of clients whose connections were ended.
    HangUp {
        /// Their server-connection channel.
        channel: ChannelName,
        /// Where they are.
        address: IpAddr,
    },
}

/// How far a channel is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelState {
    /// The owner was asked to start it.
    Initializing,
    /// It looks for its partner.
    Starting,
    /// The two ends agree, and look at what the last batch was.
    Binding,
    /// Messages go through it, or could.
    Running,
    /// A receiver waits before it tries a message again.
    Paused,
    /// It is to end.
    Stopping,
    /// A requester waits for the call of its sender.
    Requesting,
    /// The next try has its time.
    Retrying,
    /// It starts with START CHANNEL only.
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

/// One end of a channel with one partner: what its durable state belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct End {
    pub(crate) channel: Name,
    pub(crate) sends: bool,
    pub(crate) partner: QMgrName,
}

/// All channels that are not inactive, and what is known of the others.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    pub(crate) syncs: BTreeMap<End, Sync>,
    /// Channels that do not run and are not inactive.
    pub(crate) rests: BTreeMap<Name, Rest>,
    pub(crate) runs: BTreeMap<ChannelRun, Run>,
    /// Whether the owner starts channels: not where it only looks into the directory of a stopped queue manager.
    pub(crate) served_by_owner: bool,
    /// Whether startup has reached the point at which the channel initiator starts. Restored channels may run before that.
    pub(crate) is_initiator_due: bool,
    last_run: u64,
    last_holder: u64,
    /// Names of LUWIDs are times, and never given twice.
    last_luwid: u64,
    /// Queues that channels drain, and who.
    pub(crate) served: BTreeMap<u64, ChannelRun>,
    /// Of those on which something has come.
    pub(crate) ready: BTreeSet<ChannelRun>,
    /// [`UndeliveredCounts::retries`]
    retries: u64,
    /// [`UndeliveredCounts::backed_out`]
    backed_out: u64,
}

/// A channel at work.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) name: Name,
    pub(crate) kind: ObjectKind,
    pub(crate) attributes: Box<Attributes>,
    pub(crate) sends: bool,
    /// Whether this end has called, and so calls again.
    pub(crate) calls: bool,
    pub(crate) state: ChannelState,
    /// It is to stop; and whether it is STOPPED then, or inactive.
    pub(crate) stop: Option<bool>,
    /// As whom it uses queues.
    pub(crate) conn: ConnId,
    /// The transmission queue.
    pub(crate) queue: Option<u64>,
    /// Tries that are left: of SHORTRTY, of LONGRTY.
    pub(crate) tries: (u32, u32),
    /// Blank until it is known.
    pub(crate) partner: QMgrName,
    pub(crate) connection: String,
    pub(crate) tls: Option<std::sync::Arc<crate::TlsSession>>,
    pub(crate) bound: Option<ChannelBound>,
    /// Of the batch under way.
    pub(crate) flight: Flight,
    pub(crate) figures: Figures,
}

/// A batch under way.
#[derive(Debug, Default)]
pub(crate) struct Flight {
    pub(crate) luwid: Luwid,
    /// The number of its last message.
    pub(crate) sequence: u32,
    pub(crate) messages: u32,
    pub(crate) bytes: u64,
    /// At the sending end.
    pub(crate) ids: Vec<Id>,
    /// The partner was asked whether it has the batch: it is in doubt until there is an answer.
    pub(crate) asked: bool,
    /// At the receiving end: the record that will make it real.
    pub(crate) commit: Option<Commit>,
    pub(crate) dead_letters: u32,
    /// At the receiving end: why it cannot be had as a whole.
    pub(crate) refused: Option<Reason>,
}

/// What DISPLAY CHSTATUS counts.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    pub(crate) since_ms: u64,
    pub(crate) last_message_ms: u64,
    pub(crate) messages: u64,
    pub(crate) batches: u64,
    pub(crate) traffic: Traffic,
}

impl Run {
    /// An event about it (the IBM MQ reference, "Channel Started").
    fn event(&self, reason: Reason) -> Event {
        let event = Event::of_channel(reason, self.name.channel());
        let event = event.text(ParameterId::CACH_CONNECTION_NAME, &self.connection);
        match self.attributes.name(Attribute::XMITQ).filter(|_| self.sends) {
            Some(queue) => event.chars(ParameterId::CACH_XMIT_Q_NAME, queue.0),
            None => event,
        }
    }

    /// A batch went through, or there is nothing to send: it has all its tries again. To reach the partner is not enough, or a
    /// batch that is always refused would never end in STOPPED.
    fn has_recovered(&mut self) {
        self.tries = run::all_tries(&self.attributes);
    }

    /// The durable state that it goes on with.
    pub(crate) fn end(&self) -> End {
        End { channel: self.name, sends: self.sends, partner: self.partner }
    }
}

impl Channels {
    /// The owner's tasks may outlive the queue manager that they were made for: no other one gives the same numbers.
    pub(crate) fn begin(&mut self, start: u32) {
        self.last_run = u64::from(start) << 32;
    }

    fn new_run(&mut self) -> ChannelRun {
        self.last_run += 1;
        ChannelRun(self.last_run)
    }

    /// Holders of channels are above those that the owner gives.
    pub(crate) fn new_holder(&mut self) -> Holder {
        const FIRST: u64 = 1 << 32;
        self.last_holder += 1;
        Holder(FIRST + self.last_holder)
    }

    /// Batches in one millisecond count on, as they do when the clock was set back.
    fn new_luwid(&mut self, wall_ms: u64, before: Luwid) -> Luwid {
        let least = self.last_luwid.max(u64::from_be_bytes(before.0)) + 1;
        self.last_luwid = least.max(wall_ms << 16);
        Luwid(self.last_luwid.to_be_bytes())
    }

    /// The state of an end with its partner. What an operator has said before the first one came goes to that one.
    pub(crate) fn sync(&mut self, end: End) -> &mut Sync {
        let first = End { partner: QMgrName::BLANK, ..end };
        let known = self.syncs.contains_key(&end);
        let given = if known { None } else { self.syncs.remove(&first) };
        let holder = self.new_holder();
        self.syncs.entry(end).or_insert_with(|| given.unwrap_or_else(|| Sync::new(holder)))
    }

    /// Every partner's state at one end of a channel.
    pub(crate) fn syncs_of(&self, channel: Name, sends: bool) -> impl Iterator<Item = (&End, &Sync)> {
        let first = End { channel, sends, partner: QMgrName::BLANK };
        self.syncs.range(first..).take_while(move |(end, _)| (end.channel, end.sends) == (channel, sends))
    }

    /// Runs of a channel.
    pub(crate) fn runs_of(&self, name: Name) -> impl Iterator<Item = (ChannelRun, &Run)> {
        self.runs.iter().filter(move |(_, run)| run.name == name).map(|(id, run)| (*id, run))
    }

    /// When the next try is due; never, as long as nobody is there to call.
    pub(crate) fn next_try(&self) -> Option<Instant> {
        if !self.served_by_owner {
            return None;
        }
        self.rests.values().filter_map(Rest::due).min()
    }

    /// Something can be had on a queue.
    pub(crate) fn arrived(&mut self, queue: u64) {
        if let Some(run) = self.served.get(&queue) {
            self.ready.insert(*run);
        }
    }
}

/// Whether a channel of this kind takes messages off a transmission queue.
pub(crate) fn sends(kind: ObjectKind) -> bool {
    matches!(kind, ObjectKind::Sender | ObjectKind::Server)
}

/// Whether this end may call its partner: a server only if it is said whom.
pub(crate) fn may_call(kind: ObjectKind, attributes: &Attributes) -> bool {
    match kind {
        ObjectKind::Sender | ObjectKind::Requester => true,
        ObjectKind::Server => !attributes.text(Attribute::CONNAME).unwrap_or_default().is_empty(),
        _ => false,
    }
}
