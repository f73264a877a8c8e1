//! The device message store: a durable queue per device, and the gateway's side of exactly-once delivery
//! (exactly-once.md#general-rules).
//!
//! This is a pure state machine. It adds changes to the current [`Batch`], and returns responses and actions
//! as [`AreaEffect`]s, each with the position that must be durable first. It holds no message bodies, only a
//! 24-byte index entry per message. The caller reads bodies, runs exits, checks permissions and calls the
//! queue manager.
//!
//! A method that takes a [`Commit`] changes memory immediately, so the caller must add that commit to the
//! batch before it calls any other method.

mod access;
mod capacity;
mod classes;
mod clear;
mod counters;
mod defer;
mod deliver;
mod device;
mod devices;
mod error;
mod evict;
mod expire;
mod fan_out;
mod finish;
mod groups;
mod history;
mod hosted;
mod identity;
mod idle;
mod index;
mod intake;
mod keys;
mod limits;
mod login;
mod merge;
mod moving;
mod notices;
mod offload;
mod onboard;
mod outcome;
mod park;
mod passwords;
mod pending_reports;
mod poison;
mod presence;
mod puts;
mod queue;
mod recount;
mod recover;
mod relocate;
mod retire;
mod rules;
mod selection;
mod sessions;
mod settle;
mod times;
mod tracking;
mod usage;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mq_wire::{QMgrName, Reason};
#[cfg(doc)]
use store::{Batch, Commit};
use store::{DiskSpace, Id, Location, Position, UnitId};

use crate::frame::{ErrorCode, Frame, Limits, MessageHead};
use crate::{ConnId, DeviceId, DeviceName, RequestId, StoreIdentity, Uid};

pub use crate::released::area::*;
pub use access::{Access, AccessState, Credential, TOKEN_BYTES_MIN, TokenDigest};
#[doc(hidden)]
pub use capacity::TotalLimits;
pub use classes::{Class, Classes, Policy, QueueFullPolicy, matches};
pub use clear::PurgeSummary;
pub use counters::{Counter, Counters, DeferredRefusals};
pub use device::{owner as owner_of, owner_device_number as device_of_owner};
#[doc(hidden)]
pub use error::{ALL_DEVICES, GroupError, TrackingError};
pub use error::{AdoptError, EnqueueError, MoveError, OnboardError};
pub use evict::{OffloadIndexError, OffloadRequest, rebuild_offloaded_entries};
#[doc(hidden)]
pub use fan_out::CopyDecision;
#[doc(hidden)]
pub use groups::{GroupRule, GroupRules, GroupView, MemberChange, MemberPage};
pub use history::{EventCursor, HistorySearch, NewEvents, TraceEntry, TraceEventKind, TraceKey};
#[doc(hidden)]
pub use hosted::MqttSessionView;
#[doc(hidden)]
pub use hosted::SESSION_ENTRY_TAG;
pub use hosted::{
    CORRELATIONS_MAX, Filters, InFlightSlot, PacketIdClaim, Protocol, SessionAction, SessionParams,
    SessionSnapshot, WillId,
};
pub use intake::EnqueueOutcome;
pub use login::{LoginClientInfo, LoginSettings};
pub use moving::{MoveView, Role};
#[doc(hidden)]
pub use notices::SenderMistake;
pub use notices::{Notice, NoticeKind};
pub use offload::{OWNERS, unsettled_owners};
pub use park::{ParkLimits, ParkedView};
pub use pending_reports::PendingReport;
#[doc(hidden)]
pub use poison::SuspectView;
#[doc(hidden)]
pub use presence::{DevicePresence, DisconnectReason};
pub use puts::{PutCheck, PutConflict};
#[doc(hidden)]
pub use puts::{PutDigest, Repeat};
#[doc(hidden)]
pub use recount::RecountError;
pub use recover::RecoverError;
pub use retire::RemovalMode;
pub use rules::FleetRules;
#[doc(hidden)]
pub use selection::{SelectionUpdate, UncheckedMessage, UnmatchedMessages};
#[doc(hidden)]
pub use tracking::{
    CopyCounts, CopyRef, CopyState, CopyView, DeliveryView, DueSummary, TrackingRules, TrackingStats,
};
pub use usage::Usage;
pub use view::{DeviceView, MessageState, MessageView};

use devices::Devices;

/// The configuration of an [`Area`].
#[derive(Debug, Clone)]
pub struct AreaSettings {
    /// The gateway's name.
    pub gateway: QMgrName,
    /// The identity of the store. A restored store gets a new one (exactly-once.md#general-rules).
    pub identity: StoreIdentity,
    /// The rules for automatic enrolment of devices.
    pub onboarding: Onboarding,
    /// The protocol limits that are announced in WELCOME.
    pub limits: Limits,
    /// The authentication settings.
    pub logins: LoginSettings,
    /// The device classes, with their limits and policies.
    pub classes: Classes,
    /// The maximum number of messages across all devices.
    pub total_messages_max: u64,
    /// The maximum total size of the messages of all devices, in bytes.
    pub total_bytes_max: u64,
    /// The maximum payload size of a message for a device. The payload and envelope together must also fit
    /// into a frame.
    pub message_bytes_max: u32,
    /// The maximum number of in-doubt messages per device. At this limit a GET returns no further messages.
    pub in_doubt_max: u32,
    /// The time after which an unconfirmed message is sent again (exactly-once.md#gateway-to-device).
    pub resend_after: Duration,
    /// The interval between sweeps for expired messages.
    pub sweep_every: Duration,
    /// The memory budget for the index entries of waiting messages, in bytes. Above it, the entries of idle
    /// devices are offloaded.
    pub index_bytes_max: u64,
    /// Whether non-persistent messages survive a restart (`np_class`).
    pub non_persistent: NonPersistent,
    /// The maximum number of message events kept in memory for [`Area::trace`].
    pub history_events_max: usize,
    /// The limits of the park area.
    pub park: ParkLimits,
    /// The gateways to which devices can be moved, each with the `host:port` at which devices reach it.
    pub peers: BTreeMap<QMgrName, String>,
}

impl AreaSettings {
    /// Returns the default settings, with automatic enrolment disabled.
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

/// The rules for creating a device automatically on its first message or first HELLO.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Onboarding {
    /// Patterns for the names that may enrol, in which `*` matches any characters. If empty, only listed
    /// devices are accepted.
    pub patterns: Vec<String>,
    /// The maximum number of automatically enrolled devices.
    pub devices_max: u32,
}

/// The handling of non-persistent messages at a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NonPersistent {
    /// Non-persistent messages survive a restart.
    LikePersistent,
    /// Non-persistent messages are discarded and counted. Those in doubt leave a tombstone.
    Lost,
}

/// An action that the caller must perform. The effects for one connection must be performed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum AreaEffect {
    /// Send a frame on a connection.
    Frame {
        /// The connection to send on.
        conn: ConnId,
        /// The journal position that must be durable before the frame is sent.
        needs: Option<Position>,
        /// The request that the frame responds to.
        request: RequestId,
        /// The frame to send.
        frame: Frame,
    },
    /// Send a MESSAGE frame, whose envelope and payload are read outside the core. Later frames wait until it
    /// is sent.
    Message {
        /// The connection to send on.
        conn: ConnId,
        /// The journal position that must be durable before the frame is sent.
        needs: Position,
        /// The GET that the frame responds to, or 0 for a resend.
        request: RequestId,
        /// The frame's fields that precede the envelope.
        head: MessageHead,
        /// The id of the record that holds the envelope and payload.
        id: Id,
        /// The location of the record in the journal.
        place: Location,
        /// The combined size of the envelope and payload.
        bytes: u32,
    },
    /// Close the connection after sending the preceding frames.
    Close {
        /// The connection to close.
        conn: ConnId,
        /// The reason, for the log.
        why: ErrorCode,
    },
    /// A completed message still needs a report, a dead letter or another follow-up action. Read the message,
    /// perform the action, and call [`Area::report_sent`] in the same unit. Call [`Area::report_failed`] if
    /// the action cannot be performed yet.
    Owes {
        /// The id of the message.
        id: Id,
        /// The location of the message in the journal.
        place: Location,
        /// The device that the message was for.
        device: DeviceName,
        /// The action to perform.
        owed: PendingReport,
    },
    /// A device has permanently rejected a message. Read it, put it to the dead-letter queue with `reason`,
    /// and call [`Area::finish_reject`] in the unit of that put.
    ///
    /// A failure need not be reported. The effect is emitted again after [`AreaSettings::resend_after`], and
    /// whenever the device repeats its rejection.
    DeadLetter {
        /// The device that rejected the message.
        device: DeviceName,
        /// The uid of the message.
        uid: Uid,
        /// The location of the message in the journal.
        place: Location,
        /// The reason code for the dead-letter header.
        reason: Reason,
    },
}

/// The device message store. See the module documentation.
#[derive(Debug)]
pub struct Area {
    settings: AreaSettings,
    /// Every identity that the store has had, with the number of the first start that used it.
    identities: Vec<(u32, StoreIdentity)>,
    devices: Devices,
    next_number: u32,
    /// The number of automatically enrolled devices.
    auto_enrolled_count: u32,
    login_period: login::LoginPeriod,
    /// Previous tokens, each valid until its device first uses the new one.
    previous_tokens: BTreeMap<u32, TokenDigest>,
    passwords: passwords::Passwords,
    /// The address of each device's last login. Not stored.
    addresses: BTreeMap<u32, std::net::IpAddr>,
    /// The device ids that differ from their device's name, by device number.
    bound_ids: BTreeMap<u32, DeviceId>,
    hosted_sessions: hosted::HostedSessions,
    pending_removals: retire::PendingRemovals,
    limit_state: limits::LimitState,
    /// The unsuccessful deliveries of each message that has had any.
    attempts: BTreeMap<(u32, Id), poison::DeliveryAttempts>,
    fan_outs: fan_out::FanOuts,
    groups: groups::Groups,
    tracking: tracking::Tracking,
    notices: notices::Notices,
    presence_changes: presence::PresenceChanges,
    links: BTreeMap<ConnId, u32>,
    open_units: BTreeMap<UnitId, intake::OpenUnit>,
    timers: BTreeSet<(Instant, u32)>,
    sessions_issued: u64,
    /// The state of the disk. While space is short, nothing new is accepted.
    disk_space: DiskSpace,
    bytes: u64,
    /// The journal position of the most recent change to any device.
    last_change: Position,
    /// A position at or after the last change to any device's access state, or `None` if it has not been
    /// determined yet.
    last_access_change: Option<Position>,
    index: index::Index,
    history: history::History,
    arrivals: times::ArrivalTimes,
    last_seen: times::LastSeen,
    /// The most recent monotonic time passed in by the caller.
    now: Instant,
    sweep: expire::ExpirySweep,
    /// The devices whose delivery mark (the high-water mark of sent messages) is obsolete and can be removed.
    obsolete_delivery_marks: BTreeSet<u32>,
    /// Devices with a purge in progress.
    purging_devices: BTreeSet<u32>,
    offloaded: evict::OffloadedQueues,
    /// The offloading state, or `None` until [`Area::start_offloading`] is called.
    offload: Option<offload::OffloadSchedule>,
    delays: defer::Delays,
    moves: moving::Moves,
    pending_reports: pending_reports::PendingReports,
    /// Puts whose response waits for an outbox entry to complete, by the id of that entry.
    deferred_puts: BTreeMap<Id, puts::DeferredPut>,
    parked: park::ParkIndex,
    /// The numbers of the placeholder records for unknown devices with parked messages.
    placeholder_numbers: BTreeSet<u32>,
    orphan_counters: counters::OrphanCounters,
    /// The refusals collected while their counting is deferred.
    deferred_refusals: Option<DeferredRefusals>,
}

impl Area {
    /// Sets the state of the disk. While space is short, new messages, puts and devices are refused
    /// temporarily, but operations that drain the store continue (store.md#a-full-or-failing-disk).
    pub fn set_disk_space(&mut self, disk_space: DiskSpace) {
        self.disk_space = disk_space;
    }

    /// Returns how often counters have been transferred between a device and [`Self::unknown_counters`]. A
    /// sum over all devices that is computed in several steps is valid only if this value has not changed in
    /// between.
    pub fn counter_moves(&self) -> u64 {
        self.orphan_counters.transfer_count
    }

    fn is_low_on_disk(&self) -> bool {
        self.disk_space == DiskSpace::Short
    }
}
