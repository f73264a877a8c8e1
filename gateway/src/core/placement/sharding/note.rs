//! The notes that tell the receiver of an entry what to do with it. They are stored and sent as JSON, except for the most
//! common one in each direction, which is empty.

use mq_wire::MsgId;
use mqe::DeviceName;
use mqe::area::{Release, RolloutRequest, Version};
use mqe::slots::SlotSet;
use mqe_exits::{Claim, Trail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::original::Original;
use super::to_json;
use super::topology::slot_set;
use crate::core::exit_state::ClaimChange;
use crate::core::placement::claims::may_miss_everyone;
use crate::core::unit::parts::ScheduledPart;
use crate::schema::{CopyReport, DeliveryReport};

/// A MsgId, as hexadecimal text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Subject(pub(super) MsgId);

/// Identifies one of a ticket's entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stub {
    /// The message that the ticket is for, or that it cancels.
    pub(super) subject: Subject,
    pub(super) ticket: u64,
    pub(super) index: usize,
}

/// The note on an entry from the hub to a member.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Routed {
    /// A new message for the entry's device.
    #[default]
    Plain,
    /// Any other message for the entry's device.
    Direct {
        is_retry: bool,
        is_from_device: bool,
        /// Whether it comes from the hub's schedule, and so has a record there.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        was_held: bool,
        stub: Option<Stub>,
    },
    /// A message that was parked at the previous owner of its slot.
    Parked,
    /// The records of dead letters from the previous owner of their slots, as the entry's data.
    LetterRecords,
    /// The keys of a put that has not reached its queue.
    FreeClaims { claims: Vec<Claim> },
    /// The keys of a group's message that the hub has freed without knowing whether any device has it.
    KeepForRecipients { claims: Vec<Claim>, subject: Subject, expiry_ms: u64 },
    /// Keys that count for one device each, as the entry's data.
    RecipientsKeys,
    /// A put that only the hub has found to be a duplicate, for its device's history.
    Duplicate { device: String, subject: Subject, why: String },
    /// A message with keys that the hub holds for a device, which only the member can tell from a misspelt one.
    Scheduled { device: String, due_ms: u64, trail: Box<Trail> },
    /// See [`Upstream::Repeated`].
    Repeated(Repeats),
    /// The versions that the hub remembers, as the entry's data.
    Versions,
    /// A part of a message group that the hub holds.
    ScheduledPart(ScheduledPart),
    /// The keys of parked messages that other messages have taken.
    TakenClaims { claims: Vec<Claim> },
    /// A message for those members of the entry's group that are in `scope`.
    Group {
        #[serde(with = "slot_set")]
        scope: SlotSet,
        stub: Stub,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_retry: bool,
    },
    /// The same, for a retained message or a step of a rollout.
    Release {
        #[serde(with = "slot_set")]
        scope: SlotSet,
        stub: Stub,
        release: Box<Release>,
    },
    /// A message that the hub's own store holds for its time or its waves.
    Hold {
        stub: Stub,
        /// Its time, unless it has waves.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        due_ms: Option<u64>,
    },
    /// An application's request about the rollout that is the stub's subject.
    Request { request: RolloutRequest, stub: Stub },
    /// A cancellation. Without a stub it gets no answer.
    Cancel { subject: Subject, is_operators: bool, stub: Option<Stub> },
    /// A message that the exits have changed, with its own note.
    Changed { original: Original, note: Box<Self> },
}

/// The note on an entry from a member to the hub.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Upstream {
    /// A put of the entry's device.
    #[default]
    Put,
    /// A put whose reply-to queue is a token for this queue of the device.
    Request { reply_queue: String },
    /// A message that an exit emitted for a put, to a destination that its section authorises.
    Authorised { reply_queue: Option<String> },
    /// A presence event.
    Event,
    /// A message whose report with this feedback is due.
    Report { feedback: i32 },
    /// A dead letter for the queue manager that the message came from.
    Letter { reason: i32, explanation: Option<String> },
    /// An undelivered message to be parked under the gateway's name, or else to become a dead letter.
    Park { reason: i32, detail: String },
    /// A message for a device in another member's slot.
    Reroute {
        is_parked: bool,
        #[serde(default)]
        original: Option<Original>,
    },
    /// The records of dead letters for the new owner of their slots, as the entry's data.
    LetterRecords,
    /// The outcome of a message that owns keys.
    Claims { trail: Box<Trail>, change: ClaimChange },
    /// The hub passes it on to every member.
    Repeated(Repeats),
    /// The copies that a member has taken out of its pending part of a summary, because of [`Routed::Repeated`].
    Uncounted { subject: Subject, copies: Vec<CopyReport> },
    /// A parked message that an operator has given to the entry's device. The entry's queue manager is its old address.
    Redirect,
    /// The outcome of an entry with a stub. One that is refused has its message.
    Receipt { stub: Stub, is_stored: bool, refusal: Option<i32> },
    /// A part of the summary that the entry's message requests.
    Part(Box<Part>),
    /// The old owner has nothing left in the slots of this step.
    Vacated { epoch: u64 },
    /// The old owner has sent its last presence event for the slots of this step.
    Announced { epoch: u64, sequence: u64 },
}

/// Devices that have had a new copy of a version, at another member than their earlier one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Repeats {
    pub(super) subject: Subject,
    pub(super) version: Version,
    /// Whether a pending part of the summary counts the new copies.
    pub(super) is_in_part: bool,
    pub(super) devices: Vec<DeviceName>,
}

/// A member's share of a summary, or the sum of several.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(super) subject: Subject,
    pub(super) is_cancellation: bool,
    /// The copies, including those that have moved away. `None` if the part covers no record.
    pub(super) report: Option<DeliveryReport>,
    /// The number of those copies that came from another member.
    pub(super) imported: u64,
    pub(super) listed: Vec<CopyReport>,
    /// The rest of that list, if it is longer than a summary's. A hub of version 0.1.14 ignores it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) further_listed: Vec<CopyReport>,
    /// Further copies, each of which stands for a dead letter in an earlier part.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) retried: Vec<CopyReport>,
}

impl Routed {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        if *self == Self::Plain { Vec::new() } else { to_json(self) }
    }

    /// Returns whether it is unknown to version 0.1.14, and needs no message.
    pub(super) fn is_optional(&self) -> bool {
        matches!(
            self,
            Self::FreeClaims { .. }
                | Self::KeepForRecipients { .. }
                | Self::RecipientsKeys
                | Self::Versions
                | Self::Repeated(_)
                | Self::Duplicate { .. }
                | Self::Scheduled { .. }
                | Self::ScheduledPart(_)
                | Self::TakenClaims { .. }
        )
    }

    /// Returns the number of slots for which its member reports that no device has got its group's message, if that happens.
    pub(super) fn slots_that_may_miss(&self) -> Option<usize> {
        match self {
            Self::Group { scope, .. } => Some(scope.len()),
            Self::Release { scope, release, .. } if may_miss_everyone(release) => Some(scope.len()),
            Self::Changed { note, .. } => note.slots_that_may_miss(),
            _ => None,
        }
    }

    pub(super) fn stub(&self) -> Option<Stub> {
        match self {
            Self::Direct { stub, .. } | Self::Cancel { stub, .. } => *stub,
            Self::Group { stub, .. }
            | Self::Release { stub, .. }
            | Self::Hold { stub, .. }
            | Self::Request { stub, .. } => Some(*stub),
            Self::Changed { note, .. } => note.stub(),
            Self::Plain
            | Self::Parked
            | Self::LetterRecords
            | Self::FreeClaims { .. }
            | Self::KeepForRecipients { .. }
            | Self::RecipientsKeys
            | Self::Versions
            | Self::Repeated(_)
            | Self::Duplicate { .. }
            | Self::Scheduled { .. }
            | Self::ScheduledPart(_)
            | Self::TakenClaims { .. } => None,
        }
    }
}

impl Upstream {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        if matches!(self, Self::Put) { Vec::new() } else { to_json(self) }
    }
}

pub(crate) fn parse_note<T: DeserializeOwned + Default>(note: &[u8]) -> serde_json::Result<T> {
    if note.is_empty() { Ok(T::default()) } else { serde_json::from_slice(note) }
}

impl TryFrom<String> for Subject {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        MsgId::from_hex(&text).map(Self).ok_or("not a MsgId")
    }
}

impl From<Subject> for String {
    fn from(subject: Subject) -> Self {
        subject.0.to_string()
    }
}
