//! The part of a delivery record that only scheduled and retained messages, rollouts and requests for results have. It is
//! stored as MessagePack.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Checksum;
use super::claims::Claims;
use super::exempt::ExemptPositions;
use super::held_copies::CopyOf;
use super::peer_notices::{AtPeer, Decision};
use super::reconcile::Lack;
use crate::DeviceName;
use crate::area::common::{Deferral, DeviceNumber, Ending, Rollout, Version};
use crate::area::messages::Usage;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Extras {
    /// The time that a device has for its result, if one is requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) result_s: Option<u32>,
    /// The distinct texts of the failures, to which the copies refer by index.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) failures: Vec<Box<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) not_before_ms: Option<u64>,
    /// The digits of its own put time, if it is scheduled or that was in the future.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) put_before_schedule: Option<u64>,
    /// The digits that stand for its put time, if that was in the future when it arrived. 0 if that was at another store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) counts_as_put: Option<u64>,
    /// For the last release of a rollout that has ended early: the outcome for the members that no wave has reached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) unreleased: Option<Ending>,
    /// For a release: the id under which its message is held, or at a member, that of the last record before it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) held_as: Option<u64>,
    /// Whether it is a version that was a dead letter.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_retried_letter: bool,
    /// Whether it is a new put that a later one from another source, or with another priority, has overtaken.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_overtaken: bool,
    /// For a version with a key, also one of a peer: the checksum by which the two gateways compare their versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) checksum: Option<Checksum>,
    /// In a moving device's state: that the device lacks this version of its old gateway. Not stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) lack: Option<Lack>,
    /// The peers that have its copies, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) at_peers: BTreeMap<Box<str>, AtPeer>,
    /// For a message from a peer: the last decision of the gateway at which it was put.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) decision: Option<Box<Decision>>,
    /// The peers that have sent that decision, and so lead to the origin.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) upstream: BTreeSet<Box<str>>,
    /// The message's failures here when an operator released its copies despite the origin's halt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) accepted_failures: Option<i64>,
    /// In a peer's record: the failures that were reported here. In a wave: those that have left for peers, less those that have
    /// arrived from them.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) peer_failures: i64,
    /// In a peer's record: the positions of the copies that have failed here, and whose results have moved on.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) departed_failures: BTreeSet<u32>,
    /// Whether it is a peer's retry. The failures that it repeats still count at the origin.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_moved_retry: bool,
    /// Whether it is a release of a message with `mqe_retain`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_retained: bool,
    /// Whether its cancelled copies were withdrawn by a halt, and so still belong to their wave.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) was_halted: bool,
    #[serde(skip_serializing_if = "ExemptPositions::is_empty")]
    pub(super) exempt: ExemptPositions,
    /// Whether it is a wave for all members here, of which one has had the message already.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_omitted: bool,
    /// For a scheduled message that has returned with its device: its first id here, which orders it among those with its time.
    /// A held copy has that of its group's message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rank: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<Version>,
    /// The index of the wave in which the copies count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) wave: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) selection: Option<Selection>,
    /// Whether its copies are from the record of a retry, because they were held or have moved from another member.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) continues_retry: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rollout: Option<Rollout>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) kept: Option<Kept>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) copy_of: Option<CopyOf>,
    /// Whether its copies have moved here from a member that owed no summary for them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_summarized: bool,
    /// The device of a dead letter's copy that has moved here with its slot, if no device had that name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) absent_device: Option<DeviceName>,
    /// The positions of the copies that were stored beyond the limits.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) overflow: BTreeSet<u32>,
    /// For a group's message that was stored beyond the limits with all its copies: the bytes that they share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) shared_overflow: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) claims: Option<Box<Claims>>,
    /// When a group's message with a key expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) expiry_ms: Option<u64>,
    /// Until when the record waits for a spare that is being put again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) awaits_spare_until_ms: Option<u64>,
    #[serde(skip)]
    pub(super) results: ResultTotals,
}

/// The members of its group that a release gives a copy, unless they have had its version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Selection {
    All,
    /// Those that are also in this group.
    Group(DeviceName),
    /// Those whose lot for the version is at most this.
    Lots(u32),
    /// Those that have failed, although they have had the version.
    Failed,
}

impl Selection {
    /// Those that are owed a copy, and no further ones.
    pub(crate) const OWED: Self = Self::Lots(0);
}

/// A message that stays in the store under the id of its record, outside any queue.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Kept {
    /// Whether it is its group's current message. Otherwise it is held for its releases, and has no copies of its own.
    pub(super) is_current: bool,
    /// Whether it was current before, and only becomes so again if its successor is halted or rolled back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_previous: bool,
    pub(super) bytes: u64,
    pub(super) expiry_ms: Option<u64>,
    pub(super) deferral: Option<Box<Deferral>>,
    /// See `KeptMessage::trailer_bytes`.
    #[serde(default)]
    pub(super) trailer_bytes: u32,
    /// Whether it has only ever waited for its turn, and so counts towards the limits for followers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_follower: bool,
}

/// The number of a record's copies with each result.
#[derive(Debug, Clone, Default)]
pub(super) struct ResultTotals {
    pub(super) awaited: u64,
    pub(super) applied: u64,
    pub(super) missing: u64,
    /// The failures, by the index of their text.
    pub(super) failed: Vec<u64>,
}

impl Extras {
    /// Returns what a kept message counts towards its limits.
    pub(super) fn limited_usage(&self) -> Usage {
        let shares_body = self.copy_of.is_some_and(|link| link.shares_body);
        let bytes = self.kept.as_ref().filter(|_| !shares_body).map_or(0, |kept| kept.bytes);
        Usage { devices: 0, messages: 1, bytes }
    }

    /// Returns whether its copies were sent again after a failure.
    pub(super) fn is_retry(&self) -> bool {
        self.continues_retry || matches!(self.selection, Some(Selection::Failed))
    }

    pub(super) fn is_follower(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.is_follower)
    }

    /// Returns whether the message waits for its time or for a further wave.
    pub(super) fn is_held(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| !kept.is_current)
            && self.rollout.as_ref().is_none_or(|it| !it.has_ended())
    }
}

impl Version {
    /// Returns a device's place in the order in which percentages are filled. It differs for each version, so that the same
    /// devices are not always first.
    pub(crate) fn lot(self, device: DeviceNumber) -> u32 {
        ((u64::from(device.0) ^ self.0).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as u32
    }
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}
