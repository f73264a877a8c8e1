//! The members of a sharded gateway, the slots that each owns, and those that are moving.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use base64::prelude::{BASE64_STANDARD, Engine};
use mq_wire::{NameError, QMgrName};
use mqe::area::SlotRules;
use mqe::slots::{SLOTS, Slot, SlotSet};
use serde::{Deserialize, Serialize};

/// The name of a member. The hub has that of the gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct MemberName(pub(crate) QMgrName);

/// The identity of a member's store, which a restore changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct StoreTag(pub(crate) [u8; 16]);

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Topology {
    pub(crate) version: u64,
    /// The number of steps that have begun.
    pub(crate) epoch: u64,
    /// The hub comes first.
    pub(crate) members: Vec<Member>,
    pub(crate) step: Option<Step>,
    /// The hub's sources, by the name of their queue manager.
    pub(super) sources: BTreeMap<String, String>,
    /// The last sequence number of a member's presence events when it gave up slots.
    pub(super) presence_sequence: u64,
    /// A member that has called a hub without members, and has slots. The hub has lost its store, or has an old one.
    #[serde(default)]
    pub(crate) unknown_owner: Option<MemberName>,
    /// The time until which a new or restored hub without members waits for such a call.
    #[serde(skip)]
    pub(crate) waits_until_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) name: MemberName,
    /// The host:port of each of its nodes, separated by commas. The members have the hub's in their configuration.
    pub(crate) address: String,
    pub(crate) store: StoreTag,
    #[serde(with = "slot_set")]
    pub(crate) slots: SlotSet,
    pub(crate) is_draining: bool,
    pub(crate) endpoints: Endpoints,
    /// Whether its store has yet to be sent the current messages. It takes no slots until then.
    #[serde(default)]
    pub(super) lacks_current: bool,
}

/// Where devices reach a member's active node.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Endpoints {
    /// The address of the link between the node and the hub. The hub has none while it is alone.
    pub(crate) host: Option<IpAddr>,
    /// The bound address of each device listener, by its name.
    pub(crate) listeners: BTreeMap<String, std::net::SocketAddr>,
    /// The value of `address_for_devices`.
    pub(crate) for_devices: String,
}

/// A move of slots from one member to another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Step {
    #[serde(with = "slot_set")]
    pub(crate) slots: SlotSet,
    pub(crate) from: MemberName,
    pub(crate) to: MemberName,
    pub(crate) phase: Phase,
    pub(crate) began_ms: u64,
    /// The version in which the phase began.
    pub(super) since: u64,
    /// Whether the old owner has reported that it has nothing left in the slots.
    pub(super) is_vacated: bool,
    /// Whether the old owner's last presence events for the slots have reached the hub.
    pub(super) is_announced: bool,
    /// Whether the hub and the new owner are newer than 0.1.14, and so can take the records of dead letters.
    #[serde(default)]
    pub(super) moves_letter_records: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    Closing,
    Moving,
    Opening,
}

/// A member's queue, and whether an entry joins its held lane.
pub(super) type Destination = (MemberName, bool);

impl Topology {
    /// Returns whether messages and devices may be routed by this topology, because no member contradicts it.
    pub(crate) fn is_trusted(&self, now_ms: u64) -> bool {
        self.members.len() > 1 || self.unknown_owner.is_none() && now_ms >= self.waits_until_ms
    }

    /// Returns this topology with the hub as the owner of all slots.
    pub(super) fn of_one(self, name: MemberName, store: StoreTag) -> Self {
        let hub = Member { slots: SlotSet::ALL, ..Member::new(name, String::new(), store) };
        Self { version: self.version + 1, members: vec![hub], ..self }
    }

    pub(crate) fn hub(&self) -> Option<&Member> {
        self.members.first()
    }

    pub(crate) fn member(&self, name: MemberName) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }

    pub(super) fn member_mut(&mut self, name: MemberName) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.name == name)
    }

    pub(crate) fn owner(&self, slot: Slot) -> Option<MemberName> {
        self.members.iter().find(|member| member.slots.contains(slot)).map(|member| member.name)
    }

    /// Returns the members that may have the devices of a slot, in the direction in which they move.
    pub(crate) fn holders(&self, slot: Slot) -> Vec<MemberName> {
        match self.step_of(slot) {
            Some(step) if step.phase != Phase::Opening => vec![step.from, step.to],
            _ => self.owner(slot).into_iter().collect(),
        }
    }

    pub(crate) fn step_of(&self, slot: Slot) -> Option<&Step> {
        self.step.as_ref().filter(|step| step.slots.contains(slot))
    }

    /// Returns the members, with the new owner of any moving slots last. Asking them in this order misses no device.
    pub(crate) fn in_order_of_moves(&self) -> Vec<MemberName> {
        let mut names = Vec::from_iter(self.members.iter().map(|member| member.name));
        names.sort_by_key(|name| self.step.as_ref().is_some_and(|step| step.to == *name));
        names
    }

    /// Returns where the messages of a slot go.
    pub(in crate::core::placement) fn destination(&self, slot: Slot) -> Option<Destination> {
        self.step_of(slot).map(|step| (step.to, true)).or_else(|| Some((self.owner(slot)?, false)))
    }

    /// Returns where a message to a group goes, with the slots for which each entry is.
    pub(super) fn scopes(&self) -> Vec<(Destination, SlotSet)> {
        self.scopes_of_all().into_iter().filter(|(_, scope)| !scope.is_empty()).collect()
    }

    /// Like [`Self::scopes`], with the members that have no slots.
    pub(super) fn scopes_of_all(&self) -> Vec<(Destination, SlotSet)> {
        let moving = self.step.as_ref().map(|step| step.slots).unwrap_or_default();
        let staying = self.members.iter().map(|member| ((member.name, false), member.slots.without(&moving)));
        let held = self.step.iter().map(|step| ((step.to, true), step.slots));
        staying.chain(held).collect()
    }

    /// Iterates over the members that may have copies. One that is about to be removed gets no more entries.
    pub(super) fn serving(&self) -> impl Iterator<Item = MemberName> + Clone {
        let is_leaving =
            |member: &Member| member.is_draining && member.slots.is_empty() && !self.is_in_step(member.name);
        self.members
            .iter()
            .enumerate()
            .filter(move |(index, member)| *index == 0 || !is_leaving(member))
            .map(|(_, it)| it.name)
    }

    pub(crate) fn is_in_step(&self, name: MemberName) -> bool {
        self.step.as_ref().is_some_and(|step| [step.from, step.to].contains(&name))
    }

    pub(super) fn slot_rules(&self, name: MemberName) -> SlotRules {
        let mut rules = SlotRules::default();
        rules.epoch = self.epoch;
        rules.owned = self.member(name).map(|member| member.slots).unwrap_or_default();
        match &self.step {
            Some(step) if step.to == name => rules.incoming = step.slots,
            Some(step) if step.from == name && step.phase == Phase::Moving => {
                rules.owned = rules.owned.without(&step.slots);
                rules.leaving = step.slots;
                rules.destination = step.to.0;
            }
            _ => {}
        }

        let others = self
            .members
            .iter()
            .filter(|member| member.name != name && !member.endpoints.for_devices.is_empty());
        rules.redirects = others
            .map(|member| (member.slots, member.name.0, member.endpoints.for_devices.clone()))
            .collect();
        rules
    }

    /// Returns the number of slots that each member should own. Those that own the most get any remainder, so that the
    /// fewest move.
    pub(crate) fn shares(&self) -> BTreeMap<MemberName, usize> {
        let mut takers = Vec::from_iter(self.members.iter().filter(|member| !member.is_draining));
        takers.sort_by_key(|member| std::cmp::Reverse(member.slots.len()));
        let mut shares = BTreeMap::from_iter(self.members.iter().map(|member| (member.name, 0)));
        for (rank, member) in takers.iter().enumerate() {
            shares.insert(member.name, SLOTS / takers.len() + usize::from(rank < SLOTS % takers.len()));
        }
        shares
    }

    /// Returns the members that own more than their share and those that own less, each with the difference, largest first.
    pub(super) fn imbalance(&self) -> [Vec<(usize, MemberName)>; 2] {
        let shares = self.shares();
        let differences = |difference: fn(usize, usize) -> usize| {
            let all = self
                .members
                .iter()
                .map(|member| (difference(member.slots.len(), shares[&member.name]), member.name));
            let mut found = Vec::from_iter(all.filter(|(slots, _)| *slots > 0));
            found.sort_by(|a, b| b.cmp(a));
            found
        };
        [differences(usize::saturating_sub), differences(|owned, share| share.saturating_sub(owned))]
    }

    /// Returns the number of slots that have yet to move.
    pub(crate) fn slots_to_move(&self) -> usize {
        self.imbalance()[0].iter().map(|(slots, _)| slots).sum()
    }
}

impl Member {
    pub(super) fn new(name: MemberName, address: String, store: StoreTag) -> Self {
        Self {
            name,
            address,
            store,
            slots: SlotSet::NONE,
            is_draining: false,
            endpoints: Endpoints::default(),
            lacks_current: false,
        }
    }
}

impl Phase {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Closing => "closing",
            Self::Moving => "moving",
            Self::Opening => "opening",
        }
    }
}

impl FromStr for MemberName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        QMgrName::new(text).map(Self)
    }
}

impl TryFrom<String> for MemberName {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        text.parse()
    }
}

impl From<MemberName> for String {
    fn from(name: MemberName) -> Self {
        name.to_string()
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Represents a set of slots as Base64.
pub(super) mod slot_set {
    use serde::de::Error;
    use serde::{Deserializer, Serializer};

    use super::{BASE64_STANDARD, Deserialize, Engine, SlotSet};

    pub(in crate::core) fn serialize<S: Serializer>(
        slots: &SlotSet,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(slots.as_bytes()))
    }

    pub(in crate::core) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<SlotSet, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?).map_err(D::Error::custom)?;
        SlotSet::from_bytes(&bytes).ok_or_else(|| D::Error::custom("a set of slots has the wrong length"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(owned: &[(usize, bool)], shares: &[usize], to_move: usize) {
        let mut slots = Slot::all();
        let members = owned.iter().enumerate().map(|(index, (count, is_draining))| Member {
            slots: slots.by_ref().take(*count).collect(),
            is_draining: *is_draining,
            ..Member::new(format!("M{index}").parse().unwrap(), String::new(), StoreTag::default())
        });
        let topology = Topology { members: members.collect(), ..Topology::default() };
        assert_eq!(Vec::from_iter(topology.shares().into_values()), shares);
        assert_eq!(topology.slots_to_move(), to_move);
        assert_eq!(serde_json::from_slice::<Topology>(&super::super::to_json(&topology)).unwrap(), topology);
    }

    #[test]
    fn shares_are_even_and_move_the_fewest_slots() {
        check(&[(1024, false)], &[1024], 0);
        check(&[(512, false), (512, false), (0, false)], &[342, 341, 341], 341);
        check(&[(341, false), (341, false), (342, false)], &[341, 341, 342], 0);
        check(&[(256, true), (256, false), (256, false), (256, false)], &[0, 342, 341, 341], 256);
    }
}
