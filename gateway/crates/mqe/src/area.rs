//! The device message store: a durable queue per device, and the gateway's side of exactly-once delivery
//! (exactly-once.md#general-rules).
//!
//! This is a pure state machine. It adds changes to the current [`Batch`], and returns responses and actions as
//! [`AreaEffect`]s, each with the position that must be durable first. It holds no message bodies, only a 24-byte index entry
//! per message. The caller reads bodies, runs exits, checks permissions and calls the queue manager.
//!
//! A method that takes a [`Commit`] changes memory immediately, so the caller must add that commit to the batch before it
//! calls any other method.

mod classes;
mod clear;
mod cold;
mod counters;
mod defer;
mod device;
mod devices;
mod expire;
mod fan_out;
mod give_up;
mod hand_out;
mod history;
mod hosted;
mod identity;
mod index;
mod intake;
mod keys;
mod limits;
mod login;
mod moved;
mod moving;
mod notices;
mod offload;
mod onboard;
mod owed;
mod park;
mod puts;
mod queue;
mod recover;
mod rest;
mod retire;
mod rules;
mod sessions;
mod settle;
mod standing;
mod times;
mod usage;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mq_wire::{QMgrName, Reason};
#[cfg(doc)]
use store::{Batch, Commit};
use store::{Id, Place, Position, Room, UnitId};

use crate::frame::{ErrorCode, Frame, Limits, MessageHead};
use crate::{ConnId, DeviceId, DeviceName, RequestId, StoreIdentity, Uid};

pub use classes::{Class, Classes, Policy, WhenFull, matches};
pub use clear::Cleared;
pub use cold::{ColdError, ColdWork, cold_entries};
pub use counters::{Counter, Counters, DeferredRefusals};
pub use device::{number_of as device_of_owner, owner as owner_of};
pub use history::{Happened, HistorySearch, Sought, Traced};
pub use hosted::{CORRELATIONS_MAX, Claim, Filters, Join, Joined, Protocol, Slot, Step, WillId};
pub use intake::{Accepted, Undelivered};
pub use login::{Caller, LoginSettings};
pub use moving::{AdoptError, MoveError, MoveView, Role};
pub use notices::{Notice, NoticeKind};
pub use offload::{OWNERS, unsettled_owners};
pub use onboard::OnboardError;
pub use owed::Owed;
pub use park::{ParkLimits, ParkedView};
pub use puts::{PutCheck, PutGone};
pub use recover::RecoverError;
pub use retire::Removal;
pub use rules::FleetRules;
pub use standing::{Access, Credential, Standing, TOKEN_BYTES_MIN, TokenDigest};
pub use usage::Usage;
pub use view::{DeviceView, MessageState, MessageView};

use devices::Devices;

/// What an area is told at its start.
#[derive(Debug, Clone)]
pub struct AreaSettings {
    /// The gateway's name.
    pub gateway: QMgrName,
    /// The identity of the store; another one after a restore (exactly-once.md#general-rules).
    pub identity: StoreIdentity,
    /// Who may enrol itself.
    pub onboarding: Onboarding,
    /// What WELCOME says.
    pub limits: Limits,
    /// Who is let in.
    pub logins: LoginSettings,
    /// Limits and policies of devices.
    pub classes: Classes,
    /// Most messages of all devices.
    pub total_messages_max: u64,
    /// Most bytes of all devices.
    pub total_bytes_max: u64,
    /// Longest payload of a message for a device; with its envelope it must fit into a frame.
    pub message_bytes_max: u32,
    /// Most messages in doubt of one device; a GET gives nothing beyond.
    pub in_doubt_max: u32,
    /// Without a confirm for so long a message is sent again (exactly-once.md#gateway-to-device).
    pub resend_after: Duration,
    /// Time between two sweeps for expired messages.
    pub sweep_every: Duration,
    /// Most bytes that the entries of waiting messages take in memory; above it those of idle devices leave it.
    pub index_bytes_max: u64,
    /// What becomes of non-persistent messages at a start (`np_class`).
    pub non_persistent: NonPersistent,
    /// Events of messages that are remembered for [`Area::trace`].
    pub history_events_max: usize,
    /// What the park area holds.
    pub park: ParkLimits,
    /// The gateways to which devices can be moved, each with the `host:port` at which devices reach it.
    pub peers: BTreeMap<QMgrName, String>,
}

impl AreaSettings {
    /// The defaults, without anybody who may enrol itself.
    pub fn new(gateway: QMgrName, identity: StoreIdentity) -> Self {
        Self {
            gateway,
            identity,
            onboarding: Onboarding::default(),
            limits: Limits::default(),
            logins: LoginSettings::default(),
            classes: Classes::default(),
            total_messages_max: u64::MAX,
            total_bytes_max: u64::MAX,
            message_bytes_max: 4 * 1024 * 1024,
            in_doubt_max: 4_096,
            resend_after: Duration::from_secs(60),
            sweep_every: Duration::from_secs(30),
            index_bytes_max: 1 << 30,
            non_persistent: NonPersistent::LikePersistent,
            history_events_max: 0,
            park: ParkLimits::default(),
            peers: BTreeMap::new(),
        }
    }
}

/// Devices that are created by their first message or first HELLO.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Onboarding {
    /// Names that may; `*` stands for any characters. None: listed devices only.
    pub patterns: Vec<String>,
    /// The most devices there may be by that.
    pub devices_max: u32,
}

/// What becomes of non-persistent messages at a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NonPersistent {
    /// They survive.
    LikePersistent,
    /// They are lost, and counted; those in doubt leave a tombstone.
    Lost,
}

/// What must be said or done, in this order for each connection.
#[derive(Debug, Clone, PartialEq)]
pub enum AreaEffect {
    /// A frame for a connection.
    Frame {
        /// For whom.
        conn: ConnId,
        /// What must be durable before it leaves.
        needs: Option<Position>,
        /// Which request it answers.
        request: RequestId,
        /// The frame.
        frame: Frame,
    },
    /// A MESSAGE frame whose envelope and payload are read outside of the core. Frames behind it wait for it.
    Message {
        /// For whom.
        conn: ConnId,
        /// What must be durable before it leaves.
        needs: Position,
        /// Which GET it answers; 0 when it is sent again.
        request: RequestId,
        /// What stands before the envelope.
        head: MessageHead,
        /// Where envelope and payload lie.
        id: Id,
        /// Where envelope and payload lie.
        place: Place,
        /// Bytes of both.
        bytes: u32,
    },
    /// The connection ends, behind the frames before it.
    Close {
        /// Which.
        conn: ConnId,
        /// Why, for the log.
        why: ErrorCode,
    },
    /// A message has ended, and something is owed for that: read it, do it, and call [`Area::paid`] in that unit; or
    /// [`Area::unpaid`], if it cannot be done now.
    Owes {
        /// The message.
        id: Id,
        /// Where it lies.
        place: Place,
        /// Whose it was.
        device: DeviceName,
        /// What is owed.
        owed: Owed,
    },
    /// A device refused a message for good: read it, put it to the dead-letter queue with `reason`, and call
    /// [`Area::finish_reject`] in the unit of that put. Where that does not come about nothing need be said: it comes
    /// again after [`AreaSettings::resend_after`], and when the device repeats its refusal.
    DeadLetter {
        /// Who refused it.
        device: DeviceName,
        /// Its name.
        uid: Uid,
        /// Where it lies.
        place: Place,
        /// Why.
        reason: Reason,
    },
}

/// The area. See the module's text.
#[derive(Debug)]
pub struct Area {
    settings: AreaSettings,
    /// Identities with the first start of each.
    identities: Vec<(u32, StoreIdentity)>,
    devices: Devices,
    next_number: u32,
    /// Devices that enrolled themselves.
    enrolled: u32,
    period: login::Period,
    /// Tokens that stay valid until their devices have used the new ones.
    former_tokens: BTreeMap<u32, TokenDigest>,
    /// The ids that differ from their devices' names.
    ids: BTreeMap<u32, DeviceId>,
    hosted: hosted::Hosted,
    retiring: retire::Retiring,
    crowded: limits::Crowded,
    /// The unsuccessful deliveries of each message that has had any.
    attempts: BTreeMap<(u32, Id), give_up::Attempts>,
    fan_outs: fan_out::FanOuts,
    notices: notices::Notices,
    links: BTreeMap<ConnId, u32>,
    units: BTreeMap<UnitId, intake::OpenUnit>,
    timers: BTreeSet<(Instant, u32)>,
    sessions_given: u64,
    /// While it is short nothing new is taken.
    room: Room,
    bytes: u64,
    /// The newest position at which something of any device changed.
    newest: Position,
    /// A position at or after the last change of any device's standing; none if that is not worked out yet.
    standings_changed: Option<Position>,
    index: index::Index,
    history: history::History,
    arrivals: times::Arrivals,
    seen: times::Seen,
    /// The latest time that anybody said.
    latest: Instant,
    sweep: expire::Sweep,
    /// Devices whose mark may be removed.
    resting: BTreeSet<u32>,
    /// Devices with a purge that has not come to its end.
    clearing: BTreeSet<u32>,
    cold: cold::Cold,
    /// None until [`Area::start_offloading`].
    offload: Option<offload::Offload>,
    delays: defer::Delays,
    moves: moving::Moves,
    debts: owed::Debts,
    /// Puts that are answered when these entries of the outbox end.
    put_waits: BTreeMap<Id, puts::PutWait>,
    parked: park::Parked,
    /// Devices that are not known, and for which messages are parked.
    parked_numbers: BTreeSet<u32>,
    forgotten: counters::Forgotten,
    /// Where refusals go while their counting is deferred.
    deferred_refusals: Option<DeferredRefusals>,
}

impl Area {
    /// Says whether the store has room. While it is short, messages, puts and new devices are told to come later; what
    /// drains the store goes on (store.md#a-full-or-failing-disk).
    pub fn set_room(&mut self, room: Room) {
        self.room = room;
    }

    /// How often counters have moved from a device to [`Self::unknown_counters`] or back. Sums over all devices that are made in
    /// steps are right if this has not changed meanwhile.
    pub fn counter_moves(&self) -> u64 {
        self.forgotten.moves
    }

    fn is_short(&self) -> bool {
        self.room == Room::Short
    }
}
