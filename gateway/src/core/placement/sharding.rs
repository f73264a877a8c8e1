//! The core's part in a sharded gateway (sharding.md). As the hub it routes messages (`route`), applies what the members
//! return (`upstream`), merges their answers (`merge`) and moves slots (`resize`). As a member it takes the hub's messages
//! (`member`). `queues` has what both ends of a queue do.
//!
//! | key | value |
//! |---|---|
//! | `gHn` | this member's name |
//! | `gHt` | the topology, as JSON |
//! | `gHa` queue | the entries of that queue that were applied last, each with any reason for its refusal |
//! | `gHo` member | empty: its last pull was that of version 0.1.14 |
//! | `gHk` number | a ticket, as JSON |
//! | `gHs` MsgId, and that of a cancellation | the parts of a summary so far: JSON, a newline and the envelope to reply to |

mod claims;
mod lost;
pub(in crate::core) mod member;
mod merge;
mod note;
mod original;
mod parts;
mod queues;
mod refused;
mod releases;
mod repeats;
mod resize;
pub(super) mod route;
mod topology;
mod upstream;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context;
use mq_wire::QMgrName;
use mqe::DeviceName;
use mqe::area::{Area, Version};
use mqe::outbox::{Outbox, TargetSettings, device_lane};
use store::{Batch, Commit, Recovered};

use self::merge::Merges;
use self::queues::{AppliedEntries, OldMembers};
use super::Placement;
use super::sources::without_alias;
use crate::core::presence::{Presence, SlotState};
use crate::core::turn::Turn;
use crate::core::unit::stores::Stores;
use crate::schema::DeliveryReport;
use crate::settings::Config;

pub(in crate::core) use self::member::empty_message;
pub(crate) use self::member::{RoutedBatch, RoutedNote, RoutedNotes, Whereabouts};
pub(crate) use self::note::{Routed, Upstream, parse_note};
pub(in crate::core) use self::original::{take_trailer, to_trailer};
pub(in crate::core) use self::queues::HUB_QUEUE;
pub(crate) use self::queues::{Pull, PullOutcome, Queue, Refused};
pub(crate) use self::resize::{Contact, MemberStatus, ShardingError};
pub(in crate::core) use self::route::Sender;
pub(crate) use self::topology::{Endpoints, Member, MemberName, Phase, StoreTag, Topology};
pub(crate) use self::upstream::{UpstreamBatch, UpstreamEntry, UpstreamOutcome};

const PREFIX: &[u8] = b"gH";
const NAME: &[u8] = b"gHn";
const TOPOLOGY: &[u8] = b"gHt";
/// The time in which a running member calls a hub that has started.
const MEMBERS_CALL_MS: u64 = 3_000;

/// The state of a hub or member.
#[derive(Debug)]
pub(crate) struct Sharding {
    name: MemberName,
    store: StoreTag,
    is_hub: bool,
    /// Whether the configuration has `[sharding]`. A tool may open the store without it.
    is_configured: bool,
    settings: crate::settings::Sharding,
    topology: Arc<Topology>,
    applied: AppliedEntries,
    merges: Merges,

    /// The result of the hub's last call to each member.
    contacts: BTreeMap<MemberName, Contact>,
    /// The counts that each member which does not respond has last reported for the rollouts.
    last_rollouts: BTreeMap<MemberName, Vec<(Version, DeliveryReport)>>,
    /// The last current message that the hub has sent to each member that lacks them. A restart repeats them.
    supplied: BTreeMap<MemberName, store::Id>,
    /// The marks that this member has sent for the current step. A repeated one has no effect, so they are not stored.
    sent_marks: BTreeSet<member::Mark>,

    /// Whether this member has inhibited puts to its own transmission queue since it started.
    refuses_applications: bool,
    /// Whether the hub may have dead letters. A member assumes so until the hub tells it otherwise.
    expects_letters: bool,
    old_members: OldMembers,
}

impl Sharding {
    /// Recovers the state, or creates it if the configuration asks for that. Returns `None` if the gateway is not sharded.
    pub(crate) fn recover(
        config: &Config,
        recovered: &Recovered,
        area: &mut Area,
        outbox: &mut Outbox,
        now: mqe::Now,
        batch: &mut Batch,
    ) -> anyhow::Result<Option<Self>> {
        let stored =
            |wanted: &[u8]| recovered.keyed.iter().find(|(key, _)| key == wanted).map(|(_, value)| value);
        let stored_name =
            stored(NAME).map(|name| String::from_utf8_lossy(name).parse::<MemberName>()).transpose()?;
        let configured = config
            .sharding
            .is_on()
            .then(|| MemberName(config.sharding.member.unwrap_or(config.gateway.name)));
        let Some(name) = stored_name.or(configured) else { return Ok(None) };

        if let Some(configured) = configured.filter(|configured| *configured != name) {
            anyhow::bail!(
                "the store is that of {name}, but [sharding] makes this {configured}; a member cannot be renamed"
            );
        }

        let topology = stored(TOPOLOGY).map(|value| serde_json::from_slice(value)).transpose();
        let topology: Topology = topology.context("cannot read the stored topology")?.unwrap_or_default();
        let mut sharding = Self {
            name,
            store: StoreTag(area.store_identity().0),
            is_hub: topology
                .hub()
                .map_or(configured.is_some() && !config.is_member(), |hub| hub.name == name),
            is_configured: configured.is_some(),
            settings: config.sharding.clone(),
            topology: Arc::default(),
            applied: AppliedEntries::recover(recovered),
            merges: Merges::recover(recovered).context("cannot read the parts of a summary")?,

            contacts: BTreeMap::new(),
            last_rollouts: BTreeMap::new(),
            supplied: BTreeMap::new(),
            sent_marks: BTreeSet::new(),

            refuses_applications: false,
            expects_letters: true,
            old_members: OldMembers::recover(recovered),
        };

        let mut commit = Commit::default();
        if stored_name.is_none() {
            sharding.begin(area, &mut commit)?;
        }
        let has_ended =
            !sharding.is_configured && topology.members.len() == 1 && sharding.end(area, outbox, &mut commit);
        batch.commit(commit);
        if has_ended {
            return Ok(None);
        }

        let topology = if sharding.is_hub && topology.members.len() <= 1 {
            // Unless a member says otherwise, no other store depends on this one, so a restore needs no operator.
            sharding.unblock_restored(outbox, batch);
            let is_new = topology.hub().map_or(area.device_count() == 0, |hub| hub.store != sharding.store);
            let waits_until_ms = if is_new { now.wall_ms + MEMBERS_CALL_MS } else { 0 };
            Topology { waits_until_ms, ..topology.of_one(name, sharding.store) }
        } else {
            topology
        };
        sharding.install(topology, area, outbox, now, batch);
        Ok(Some(sharding))
    }

    /// Makes an ordinary store that of a hub or member.
    fn begin(&mut self, area: &Area, commit: &mut Commit) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.is_hub || area.device_count() == 0,
            "the store has devices of its own; a new member needs an empty data directory"
        );
        anyhow::ensure!(
            !area.has_moves(),
            "some devices are moving or have moved to a [[peer]]; finish the moves and remove those devices before you add [sharding]"
        );
        if let Some((msg_id, origin)) = area.suspended_messages().pop_first() {
            anyhow::bail!(
                "devices wait for message {msg_id}, whose rollout is halted at {origin}; resume or cancel it before you add [sharding]"
            );
        }
        commit.set(NAME, self.name.to_string().into_bytes());
        area.pending_summaries().for_each(|msg_id| self.merges.await_summary(msg_id, self.name, commit));
        Ok(())
    }

    /// Makes a hub without members an ordinary gateway again, if it has nothing in progress. Returns whether it did.
    fn end(&mut self, area: &mut Area, outbox: &Outbox, commit: &mut Commit) -> bool {
        let has_entries = |queue: Queue| outbox.lanes(&queue.name()).next().is_some();
        if !self.is_hub
            || [Queue::To(self.name), Queue::ToHub].into_iter().any(has_entries)
            || !self.merges.is_empty()
        {
            return false;
        }
        [NAME, TOPOLOGY].into_iter().for_each(|key| commit.remove(key));
        self.applied.clear(|_| true, commit);
        area.end_sharding(commit);
        true
    }

    /// Stores a topology and applies it.
    fn install(
        &mut self,
        topology: Topology,
        area: &mut Area,
        outbox: &mut Outbox,
        now: mqe::Now,
        batch: &mut Batch,
    ) {
        let mut commit = Commit::default();
        commit.set(TOPOLOGY, to_json(&topology));
        batch.commit(commit);
        let members = topology.members.iter().filter(|_| self.is_hub).map(|member| Queue::To(member.name));
        for queue in members.chain([Queue::ToHub]) {
            let messages_max = self.settings.queue_messages_max;
            let bytes_max = self.settings.queue_bytes_max;
            outbox.set_target(TargetSettings { name: queue.name(), messages_max, bytes_max }, batch);
        }

        let peers = topology.members.iter().filter(|member| member.name != self.name);
        area.set_peers(
            now,
            peers.map(|member| (member.name.0, member.endpoints.for_devices.clone())).collect(),
        );
        area.set_slots(now, topology.slot_rules(self.name), batch);
        if topology.epoch != self.topology.epoch {
            self.sent_marks.clear();
        }
        self.contacts.retain(|name, _| topology.member(*name).is_some());
        self.last_rollouts.retain(|name, _| topology.member(*name).is_some());
        self.topology = Arc::new(topology);
    }

    /// Lets the entries that a restore has brought back be sent.
    fn unblock_restored(&self, outbox: &mut Outbox, batch: &mut Batch) {
        let mut commit = Commit::default();
        for name in Vec::from_iter(outbox.targets().filter(|name| Queue::is_name(name)).map(str::to_owned)) {
            outbox.release_restored(&name, &mut commit);
        }
        batch.commit(commit);
    }

    /// Returns whether the topology has this store, which is not so before `members add` or after a restore.
    fn is_accepted(&self) -> bool {
        self.topology.member(self.name).is_some_and(|member| member.store == self.store)
    }

    fn is_routing(&self) -> bool {
        self.is_hub && self.is_accepted() && self.topology.is_trusted(crate::clock::now().wall_ms)
    }
}

impl Placement {
    /// Returns the topology, which is empty if the gateway is not sharded.
    pub(crate) fn topology(&self) -> Arc<Topology> {
        self.sharding.as_ref().map(|sharding| Arc::clone(&sharding.topology)).unwrap_or_default()
    }

    /// Returns whether this is a member other than the hub, and therefore has no queue manager for applications.
    pub(super) fn is_remote_member(&self) -> bool {
        self.sharding.as_ref().is_some_and(|sharding| !sharding.is_hub)
    }

    /// Returns the name of the source that connects to a queue manager, here or at the hub.
    pub(in crate::core) fn source_name_for(&self, q_mgr: &QMgrName, stores: &Stores) -> Option<String> {
        match &self.sharding {
            Some(sharding) if !sharding.is_hub => sharding.topology.sources.get(&q_mgr.to_string()).cloned(),
            _ => self.source_for(&without_alias(*q_mgr), stores),
        }
    }

    /// Returns whether a name enrols itself with its first message or login, at whichever member owns it.
    pub(in crate::core) fn may_enrol_anywhere(&self, device: &DeviceName, stores: &Stores) -> bool {
        if self.sharding.is_some() {
            stores.area.matches_onboarding(device)
        } else {
            stores.area.may_enrol(device)
        }
    }

    /// Fails if the store is that of a hub or member, but the configuration does not say so.
    pub(crate) fn check_sharding_is_configured(&self) -> Result<(), ShardingError> {
        match self.sharding.as_ref().filter(|sharding| !sharding.is_configured) {
            Some(sharding) if sharding.is_hub && sharding.topology.members.len() == 1 => {
                Err(ShardingError::NotIdle)
            }
            Some(sharding) => Err(ShardingError::NotConfigured(sharding.name)),
            None => Ok(()),
        }
    }

    /// Performs the work that changes in this turn have made due.
    pub(in crate::core) fn step_sharding(
        &mut self,
        presence: &Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        if self.sharding.is_some() {
            self.refuse_applications(stores, turn);
            self.send_marks(presence, stores, turn);
        }
    }

    fn set_topology(
        &mut self,
        topology: Topology,
        presence: &mut Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let own_name = self.sharding.as_ref().map(|sharding| sharding.name);
        if let Some(step) =
            topology.step.as_ref().filter(|step| Some(step.from) == own_name && step.phase == Phase::Moving)
        {
            presence.save_unannounced(&step.slots, stores, turn);
        }
        let now = turn.mqe_now();
        let Some(sharding) = &mut self.sharding else { return };
        sharding.install(topology, &mut stores.area, &mut stores.outbox, now, &mut turn.batch);
        // A held lane may have opened.
        stores.readers.wake_pulls();
        self.announce_topology(presence);
        turn.urgent = true;
    }

    /// Passes the topology to the other tasks, and to the presence events.
    pub(in crate::core) fn announce_topology(&self, presence: &mut Presence) {
        let Some(Sharding { topology, name, .. }) = &self.sharding else { return };
        self.published.update(|published| *published = Arc::clone(topology));
        let arriving = topology.slot_rules(*name).incoming;
        presence.set_slots(SlotState {
            version: topology.version,
            sequence: topology.presence_sequence,
            arriving,
        });
    }

    /// Returns whether a device has puts here that must leave before it can move.
    pub(in crate::core) fn has_queued_puts(&self, device: &DeviceName, outbox: &Outbox) -> bool {
        match self.sharding {
            // The device's later puts reach the hub's outboxes behind these.
            Some(_) => outbox.has_lane(HUB_QUEUE, device_lane(device)),
            None => outbox.has_entries_for(device),
        }
    }
}

/// Encodes one of this module's own types, all of which JSON can represent.
fn to_json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}
