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
//!
//! [`Area`] connects these parts. Each owns its state, and uses only those below it in the table.
//!
//! | Part | State |
//! |---|---|
//! | `sessions` | Connections, MQTT and HTTP sessions, timers and put histories |
//! | `moves` | The moves of devices between gateways |
//! | `groups` | The members of groups, and the copying of messages to them |
//! | `messages` | Queues, totals, index, delivery attempts, history and delivery records |
//! | `registry` | Devices and other recipients, with their credentials |
//! | `common` | Settings, errors, effects and stored keys |

mod common;
mod groups;
mod messages;
mod moves;
mod operations;
mod registry;
mod sessions;

use std::sync::Arc;

#[cfg(doc)]
use store::{Batch, Commit};

pub use crate::released::area::*;
#[doc(hidden)]
pub use common::{
    ALL_DEVICES, Audience, Deferral, Ending, GroupError, Pause, ROLLBACK_QUEUE, Release, Rollout,
    RolloutRequest, RolloutStep, SenderMistake, TrackingError, Version, Wave, WaveCounts, WaveMinimum,
};
pub use common::{
    AdoptError, AreaEffect, AreaSettings, Class, Classes, EnqueueError, FleetRules, LoginSettings, MoveError,
    NonPersistent, Notice, NoticeKind, OWNERS, OnboardError, Onboarding, ParkLimits, PendingReport, Policy,
    QueueFullPolicy, RecoverError, TOKEN_BYTES_MIN, TokenDigest, device_of_owner, matches, owner_of,
};
#[doc(hidden)]
pub use groups::{CopyDecision, GroupRule, GroupRules, GroupView, MemberChange, MemberPage};
#[doc(hidden)]
pub use messages::{
    CopyCounts, CopyRef, CopyState, CopyView, DeliveryView, Difference, DownloadStep, DownloadView,
    DueSummary, Happening, HistoryEntry, HistoryPage, KeptMessage, KeptStats, PayloadLimits, PeerNotices,
    RecipientList, RecountError, RepeatsElsewhere, ResultCounts, ResultState, RollbackCounts, Scheduled,
    Stuck, StuckSearch, SuspectView, TotalLimits, TrackingRules, TrackingStats, Treatment, UncheckedMessage,
    UnconfirmedStop, VersionStanding, VisitView,
};
pub use messages::{
    Counter, Counters, DeferredRefusals, EventCursor, HistorySearch, OffloadIndexError, OffloadRequest,
    ParkedView, PurgeSummary, TraceEntry, TraceEventKind, TraceKey, Usage, rebuild_offloaded_entries,
};
pub use moves::MoveView;
#[doc(hidden)]
pub use operations::{Admission, Arrival, Arrivals, BehindPage, Intake, Resend};
pub use operations::{DeviceView, EnqueueOutcome, MessageState, MessageView, RemovalMode, unsettled_owners};
pub use registry::{Access, AccessState, Credential, LoginClientInfo, Role};
#[doc(hidden)]
pub use registry::{DevicePresence, DisconnectReason, SlotRules};
pub use sessions::{
    CORRELATIONS_MAX, Filters, InFlightSlot, PacketIdClaim, Protocol, PutCheck, PutConflict, SessionAction,
    SessionParams, SessionSnapshot, WillId,
};
#[doc(hidden)]
pub use sessions::{
    Checkpoint, DownloadRefusal, Downloadable, MqttSessionView, PutDigest, Repeat, SESSION_ENTRY_TAG,
    SelectionUpdate, UnmatchedMessages,
};

use common::Notices;
use groups::Groups;
use messages::Messages;
use moves::Moves;
use operations::{RemovalCheck, SlotSweep};
use registry::Registry;
use sessions::{Exchange, Sessions};

/// The device message store. See the module documentation.
#[derive(Debug)]
pub struct Area {
    settings: Arc<AreaSettings>,
    registry: Registry,
    messages: Messages,
    groups: Groups,
    moves: Moves,
    sessions: Sessions,
    notices: Notices,
    removals: RemovalCheck,
    slot_sweep: SlotSweep,
    stopped: operations::StoppedDevices,
}

impl Area {
    /// Lends the sessions the parts that their requests act on.
    fn exchange(&mut self) -> Exchange<'_> {
        let Self { settings, registry, messages, groups, moves, sessions, notices, .. } = self;
        Exchange { settings, registry, messages, groups, moves, sessions, notices }
    }
}
