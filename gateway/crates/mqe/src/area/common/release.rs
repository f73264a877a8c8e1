//! The terms in which a group message is released to some of its recipients (rollouts.md). A hub sends them to its members.

use mq_wire::MsgId;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::rollout::Ending;
use crate::DeviceName;
use crate::slots::SlotSet;

/// The queue at the gateway to which applications put their requests for a rollback.
#[doc(hidden)]
pub const ROLLBACK_QUEUE: &str = "SYSTEM.MQE.ROLLBACK";

/// Identifies a retained message or a rollout in all its releases. A MsgId cannot, because applications may reuse it.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Version(pub(crate) u64);

/// One release of a version. No device gets a version twice, unless it is retried or sent again.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Release {
    /// The version.
    pub version: Version,
    /// The members that get a copy.
    pub audience: Audience,
    /// The index of the wave in which the copies count, if this is part of a rollout.
    pub wave: Option<u8>,
    /// Whether the rollout continues afterwards.
    pub is_running: bool,
    /// Whether the waiting copies are withdrawn, and the version stops being current.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_halted: bool,
    /// Whether that halt has another cause than failures, so that the devices which lose their copies miss the version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_blameless: bool,
    /// Whether a current message that it replaces is kept, in case this one is halted or rolled back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_previous: bool,
    /// Whether the message replaces the group's current one with its key.
    pub replaces_current: bool,
    /// Whether the message becomes the current one.
    pub is_retained: bool,
    /// Whether the copies count in a summary that the message requests.
    pub is_summarized: bool,
    /// How the rollout has ended, if the members that no wave has reached are to be counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreleased: Option<Ending>,
    /// The digits of the time at which a rollout counts as put. That was decided when it arrived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub counts_as_put: Option<u64>,
    /// The devices that get it at another member, or later.
    pub deferral: Option<Deferral>,
}

/// The members of a group that a release is for.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Audience {
    /// Every member.
    All,
    /// Those that are also in this group.
    Group(DeviceName),
    /// As many as bring the version to this percentage of the members. With 0, only those whose copies were withdrawn.
    Percent(u8),
    /// Those that have reported a failure, or no result in time.
    Failed,
    /// No member. The release only ends or halts a rollout.
    Nobody,
}

/// The slots that were moving when a retained message was routed. Their devices must not get it out of turn.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Deferral {
    pub(crate) slots: SlotSet,
    /// The last step in which it applies.
    pub(crate) last_epoch: u64,
}

impl Version {
    /// Returns the version for a message that has none: a rollout before its first wave, or an ordinary one that a device has missed.
    pub(crate) fn of_arrival(msg_id: MsgId) -> Self {
        Self(crate::digest(&msg_id.0))
    }
}

impl Release {
    /// Returns the release that makes a message the current one, and gives it to every member that has not had it.
    pub fn retained(version: Version) -> Self {
        Self {
            version,
            audience: Audience::All,
            wave: None,
            is_running: false,
            is_halted: false,
            is_blameless: false,
            keeps_previous: true,
            replaces_current: true,
            is_retained: true,
            is_summarized: true,
            unreleased: None,
            counts_as_put: None,
            deferral: None,
        }
    }

    /// Returns the release that tells a member where a rollout has arrived among its messages. Its waves come later.
    pub fn arrival(msg_id: MsgId) -> Self {
        Self {
            audience: Audience::Nobody,
            replaces_current: false,
            is_retained: false,
            is_summarized: false,
            ..Self::retained(Version::of_arrival(msg_id))
        }
    }

    /// Leaves out what version 0.1.14 would misread in a store.
    #[must_use]
    pub fn for_older_reader(self) -> Self {
        Self { keeps_previous: false, unreleased: None, ..self }
    }

    /// Returns whether it only ends or halts a rollout that has not completed.
    pub fn is_early_end(&self) -> bool {
        self.audience == Audience::Nobody && !self.replaces_current
    }
}

impl Deferral {
    /// The `last_epoch` once the version has been copied to the slots. It precedes every step.
    pub(crate) const RELEASED: u64 = 0;

    /// Returns a deferral that lasts until the step `last_epoch` has ended, or until the version has been copied to those slots.
    pub fn new(slots: SlotSet, last_epoch: u64) -> Self {
        Self { slots, last_epoch }
    }
}

impl Serialize for DeviceName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for DeviceName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse_name_or_class(&String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

impl Serialize for SlotSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.as_bytes().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SlotSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::from_bytes(&Vec::deserialize(deserializer)?)
            .ok_or_else(|| D::Error::custom("a set of slots has the wrong length"))
    }
}
