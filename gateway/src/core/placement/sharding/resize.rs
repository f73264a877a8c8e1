//! The hub changes the members, and moves slots until each has its share (sharding.md#moving-slots).

use std::collections::BTreeMap;
use std::time::Instant;

use mqe::area::Version;
use mqe::slots::SlotSet;
use serde::{Deserialize, Serialize};
use store::{Commit, DiskSpace};

use super::note::Upstream;
use super::queues::{AppliedEntries, HUB_QUEUE, Lane, LaneContent, Queue};
use super::releases::running_reports;
use super::topology::{Endpoints, Member, MemberName, Phase, Step, StoreTag, Topology};
use super::{Sharding, TOPOLOGY, to_json};
use crate::core::placement::Placement;
use crate::core::presence::Presence;
use crate::core::storage::Storage;
use crate::core::turn::Turn;
use crate::core::unit::stores::Stores;
use crate::schema::DeliveryReport;

const MEMBERS_MAX: usize = 64;
/// The limits of one step, estimated from the old owner's averages. A step moves at least one slot.
const STEP_SLOTS_MAX: usize = 128;
const STEP_DEVICES_MAX: u64 = 1_000;
const STEP_MESSAGES_MAX: u64 = 10_000;
const STEP_BYTES_MAX: u64 = 32 << 20;

#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum ShardingError {
    #[error("the gateway is not sharded; add a [sharding] section and restart")]
    NotSharded,
    #[error("this is a member; run the command at the hub")]
    NotTheHub,
    #[error("{0} is not a member; `mqe-gateway members add {0} --address HOST:PORT` at the hub adds it")]
    NotAdded(MemberName),
    #[error(
        "the store of {0} was restored or replaced; once every member runs, confirm that with `mqe-gateway members accept`"
    )]
    OtherStore(MemberName),
    #[error(
        "the store is that of {0}, which is part of a sharded gateway, but the configuration has no [sharding]"
    )]
    NotConfigured(MemberName),
    #[error(
        "the hub still has messages or summaries in progress; keep [sharding] until `members list` shows none"
    )]
    NotIdle,
    #[error(
        "{0} has devices of its own; a new member needs an empty data directory, and `members accept` recovers a lost hub"
    )]
    HasDevices(MemberName),
    #[error("{0} is not a member; `mqe-gateway members list` shows them")]
    NoSuchMember(MemberName),
    #[error(
        "{0} has slots that this hub does not know of, so nothing is routed; run `mqe-gateway members accept --member {0}=HOST:PORT`, or stop {0} and run `members accept` if it is obsolete"
    )]
    UnknownOwner(MemberName),
    #[error("a gateway can have at most {MEMBERS_MAX} members")]
    TooMany,
    #[error("{0} is the only member that takes devices; add another first")]
    LastMember(MemberName),
}

/// The status that a member reports to the hub.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemberStatus {
    pub(crate) store: StoreTag,
    /// The version of its topology.
    pub(crate) version: u64,
    pub(crate) devices: u64,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// The number of entries in its queue to the hub.
    pub(crate) queued: u64,
    /// Why it should neither give nor take slots now.
    pub(crate) obstacle: Option<String>,
    /// Whether it has nothing that would be lost with it.
    pub(crate) is_empty: bool,
    pub(crate) endpoints: Endpoints,
    /// A digest of each section of the configuration that all members should share.
    pub(crate) digests: BTreeMap<String, String>,
    /// Its counts for each rollout that continues.
    pub(crate) rollouts: Vec<(Version, DeliveryReport)>,
    /// Whether it understands `Routed::LetterRecords`, which 0.1.14 does not.
    pub(crate) takes_letter_records: bool,
    /// The version of its program, which 0.1.14 does not report.
    pub(crate) program: Option<String>,
    /// Whether a node that can take over its store has an older program.
    pub(crate) has_older_node: bool,
    /// Whether it keeps the records that the retries of dead letters need. Version 0.1.14 does not report that.
    pub(crate) expects_letters: Option<bool>,
    /// When the hub asked for this status.
    #[serde(skip)]
    pub(crate) asked_at: Option<Instant>,
}

/// The result of the hub's last call to a member.
pub(crate) type Contact = Result<MemberStatus, String>;

impl Sharding {
    /// Returns the status of a member that responds, has its store and has at least this version of the topology.
    pub(super) fn status_since(&self, name: MemberName, version: u64) -> Option<&MemberStatus> {
        let status = self.contacts.get(&name)?.as_ref().ok()?;
        (status.version >= version && self.topology.member(name)?.store == status.store).then_some(status)
    }

    /// Records that the member is not empty before it has deleted the entries that the hub has just applied.
    pub(super) fn expect_new_status(&mut self, name: MemberName) {
        self.contacts.get_mut(&name).into_iter().flatten().for_each(|status| status.is_empty = false);
    }

    fn is_ready(&self, name: MemberName) -> bool {
        self.status_since(name, 0).is_some_and(|status| status.obstacle.is_none())
    }
}

impl Placement {
    pub(crate) fn member_status(
        &self,
        storage: &Storage,
        stores: &Stores,
    ) -> Result<MemberStatus, ShardingError> {
        let sharding = self.sharding.as_ref().ok_or(ShardingError::NotSharded)?;
        let usage = stores.area.total_usage();
        let devices = stores.area.device_count() as u64;
        let queued = stores.outbox.depth(HUB_QUEUE).messages as u64;
        let pending = stores.area.pending_report_count() as u64 + stores.area.tracking_stats().requests;
        // Its counts are part of the rollouts.
        let rollouts = running_reports(stores);
        let pending = pending + rollouts.len() as u64 + stores.area.kept_stats().current;
        Ok(MemberStatus {
            store: sharding.store,
            version: sharding.topology.version,
            devices,
            messages: usage.messages,
            bytes: usage.bytes,
            queued,
            obstacle: (storage.store.room() == DiskSpace::Short).then(|| "its disk is full".to_owned()),
            is_empty: devices + usage.messages + stores.area.parked_totals().0 + queued + pending == 0,
            rollouts,
            takes_letter_records: true,
            expects_letters: Some(sharding.expects_letters),
            program: Some(env!("CARGO_PKG_VERSION").to_owned()),
            has_older_node: storage.has_older_node(),
            ..MemberStatus::default()
        })
    }

    /// Returns whether a member, or a node of one, has version 0.1.14. Apart from the hub, a member knows that only while it gives
    /// up slots.
    pub(in crate::core) fn has_older_member(&self) -> bool {
        self.sharding.as_ref().is_some_and(|sharding| {
            if !sharding.is_hub {
                let step = sharding.topology.step.as_ref();
                return step.is_some_and(|step| step.from == sharding.name && !step.moves_letter_records);
            }
            sharding.topology.members.iter().any(|member| match sharding.status_since(member.name, 0) {
                Some(status) => status.program.is_none() || status.has_older_node,
                None => sharding.old_members.contains(member.name),
            })
        })
    }

    /// Returns the last contact with each member, and the number of entries in its queue.
    pub(crate) fn member_contacts(&self, stores: &Stores) -> Vec<(Member, Option<Contact>, u64)> {
        let Some(sharding) = &self.sharding else { return Vec::new() };
        let describe = |member: &Member| {
            let queued = stores.outbox.depth(&Queue::To(member.name).name()).messages as u64;
            (member.clone(), sharding.contacts.get(&member.name).cloned(), queued)
        };
        sharding.topology.members.iter().map(describe).collect()
    }

    /// Records the result of a call to a member.
    pub(crate) fn record_contact(
        &mut self,
        name: MemberName,
        contact: Contact,
        presence: &mut Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        if let Some(sharding) = &mut self.sharding {
            match (sharding.contacts.insert(name, contact.clone()), &contact) {
                (Some(Ok(last)), Err(_)) => _ = sharding.last_rollouts.insert(name, last.rollouts),
                (_, Ok(_)) => _ = sharding.last_rollouts.remove(&name),
                _ => {}
            }
        }
        let Ok(mut topology) = self.hub_topology() else { return };
        let Some(member) = topology.member_mut(name) else { return };
        if let Some(status) = contact.as_ref().ok().filter(|status| status.store == member.store) {
            member.endpoints = Endpoints {
                host: status.endpoints.host.or(member.endpoints.host),
                ..status.endpoints.clone()
            };
        }
        topology.sources = self.targets.sources().collect();
        self.publish(topology, presence, stores, turn);
        self.advance_resize(presence, stores, turn);
    }

    /// Stops a hub without members from routing, because another gateway has slots.
    pub(super) fn note_owner(
        &mut self,
        name: MemberName,
        presence: &mut Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let own = self.topology();
        if own.members.len() == 1
            && own.member(name).is_none()
            && own.unknown_owner.is_none()
            && let Ok(topology) = self.hub_topology()
        {
            self.publish(Topology { unknown_owner: Some(name), ..topology }, presence, stores, turn);
        }
    }

    /// Adds a member, changes its address, or lets one that is draining take slots again.
    pub(crate) fn add_member(
        &mut self,
        name: MemberName,
        found: Option<(String, MemberStatus)>,
        presence: &mut Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> Result<(), ShardingError> {
        let mut topology = self.hub_topology()?;
        if let Some(owner) = topology.unknown_owner {
            return Err(ShardingError::UnknownOwner(owner));
        }

        let count = topology.members.len();
        let hub = topology.hub().map_or(name, |hub| hub.name);
        self.sharding.iter_mut().for_each(|sharding| _ = sharding.supplied.remove(&name));
        match (topology.member_mut(name), found) {
            (Some(member), Some((_, status))) if status.store != member.store => {
                return Err(ShardingError::OtherStore(name));
            }
            (Some(member), found) => {
                member.lacks_current |= std::mem::take(&mut member.is_draining) && name != hub;
                found.into_iter().for_each(|(address, _)| member.address = address);
            }
            (None, None) => return Err(ShardingError::NotAdded(name)),
            (None, Some((_, status))) if status.devices > 0 => return Err(ShardingError::HasDevices(name)),
            (None, Some(_)) if count >= MEMBERS_MAX => return Err(ShardingError::TooMany),
            (None, Some((address, status))) => {
                topology.version = topology.version.max(status.version);
                // A hub routes once it has a member, and must not begin to wait again if that one leaves.
                topology.waits_until_ms = 0;
                topology.members.push(Member {
                    lacks_current: self.keeps_messages(stores) || status.version > 0,
                    ..Member::new(name, address, status.store)
                });
                self.forget_store_of(name, stores, turn);
            }
        }
        self.publish(topology, presence, stores, turn);
        Ok(())
    }

    /// Starts to take all slots from a member. It is then removed, unless it is the hub.
    pub(crate) fn drain_member(
        &mut self,
        name: MemberName,
        presence: &mut Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> Result<(), ShardingError> {
        let mut topology = self.hub_topology()?;
        topology.member_mut(name).ok_or(ShardingError::NoSuchMember(name))?.is_draining = true;
        if topology.members.iter().all(|member| member.is_draining) {
            return Err(ShardingError::LastMember(name));
        }
        self.publish(topology, presence, stores, turn);
        Ok(())
    }

    /// Continues from the newest topology that any member has, with the stores that they have now. Returns the members
    /// whose stores have changed.
    pub(crate) fn accept_stores(
        &mut self,
        newest: Topology,
        tags: &BTreeMap<MemberName, StoreTag>,
        mut addresses: BTreeMap<MemberName, String>,
        presence: &mut Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> Vec<MemberName> {
        let own = self.topology();
        // A hub that has lost its store has begun a topology of its own.
        let is_newer = newest.version > own.version || own.members.len() == 1;
        let mut topology = if is_newer {
            Topology { version: newest.version.max(own.version), ..newest }
        } else {
            Topology::clone(&own)
        };
        topology.unknown_owner = None;

        let mut changed = Vec::new();
        for member in &mut topology.members {
            addresses.remove(&member.name).into_iter().for_each(|address| member.address = address);
            let store = tags.get(&member.name).copied().unwrap_or(member.store);
            changed.extend((std::mem::replace(&mut member.store, store) != store).then_some(member.name));
        }

        for member in topology.members.iter_mut().skip(1).filter(|member| changed.contains(&member.name)) {
            member.lacks_current = self.keeps_messages(stores);
        }
        let is_hub_new = topology.hub().is_some_and(|hub| changed.contains(&hub.name));
        for member in topology.members.iter().filter(|member| is_hub_new || changed.contains(&member.name)) {
            self.forget_store_of(member.name, stores, turn);
        }
        if let Some(sharding) = self.sharding.as_mut().filter(|_| is_hub_new) {
            let mut commit = Commit::default();
            sharding.applied.clear(|_| true, &mut commit);
            turn.batch.commit(commit);
            sharding.unblock_restored(&mut stores.outbox, &mut turn.batch);
        }
        self.publish(topology, presence, stores, turn);
        changed
    }

    /// Returns the next topology if a step's old owner has reported progress, and stores it with `commit`.
    pub(super) fn with_marks(
        &self,
        member: MemberName,
        marks: &[Upstream],
        commit: &mut Commit,
    ) -> Option<Topology> {
        marks.first()?;
        let mut topology = self.hub_topology().ok()?;
        let step = topology.step.as_mut().filter(|step| step.from == member)?;
        for mark in marks {
            match *mark {
                Upstream::Vacated { epoch } if epoch == topology.epoch => step.is_vacated = true,
                Upstream::Announced { epoch, sequence } if epoch == topology.epoch => {
                    step.is_announced = true;
                    topology.presence_sequence = topology.presence_sequence.max(sequence);
                }
                _ => {}
            }
        }
        topology.version += 1;
        commit.set(TOPOLOGY, to_json(&topology));
        Some(topology)
    }

    /// Takes the next step of a resize, if it is due.
    pub(super) fn advance_resize(&mut self, presence: &mut Presence, stores: &mut Stores, turn: &mut Turn) {
        let Some(sharding) =
            self.sharding.as_ref().filter(|sharding| sharding.is_hub && sharding.is_accepted())
        else {
            return;
        };

        let current = &sharding.topology;
        let is_due = match &current.step {
            Some(step) => has_phase_ended(sharding, step, stores),
            None => current.members.iter().any(|member| member.is_draining) || current.slots_to_move() > 0,
        };
        if !is_due {
            return;
        }

        let mut topology = Topology::clone(current);
        let since = topology.version + 1;
        match topology.step.take() {
            Some(step) if step.phase == Phase::Closing => {
                topology.step = Some(Step { phase: Phase::Moving, since, ..step });
            }
            Some(step) if step.phase == Phase::Moving => {
                for member in &mut topology.members {
                    member.slots = if member.name == step.to {
                        member.slots.union(&step.slots)
                    } else {
                        member.slots.without(&step.slots)
                    };
                }
                topology.step = Some(Step { phase: Phase::Opening, since, ..step });
            }
            _ => {
                topology.members.retain(|member| !is_drained(sharding, member, stores));
                topology.step = plan_step(sharding, &topology, turn.now.wall_ms);
                topology.epoch += u64::from(topology.step.is_some());
            }
        }
        self.publish(topology, presence, stores, turn);
    }

    /// Returns a copy of the topology to change.
    fn hub_topology(&self) -> Result<Topology, ShardingError> {
        let sharding = self.accepted_sharding()?;
        if sharding.is_hub { Ok(Topology::clone(&sharding.topology)) } else { Err(ShardingError::NotTheHub) }
    }

    /// Makes a changed topology the next version.
    pub(in crate::core) fn publish(
        &mut self,
        topology: Topology,
        presence: &mut Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        let current = self.topology();
        if topology != *current {
            if let Some(step) = topology.step.as_ref().filter(|step| step.since > current.version) {
                let Step { slots, from, to, phase, .. } = step;
                tracing::info!(slots = slots.len(), %from, %to, phase = phase.name(), "moving slots");
            }
            self.set_topology(Topology { version: topology.version + 1, ..topology }, presence, stores, turn);
        }
    }

    fn forget_store_of(&mut self, member: MemberName, stores: &Stores, turn: &mut Turn) {
        let Some(sharding) = &mut self.sharding else { return };
        sharding.supplied.remove(&member);
        let mut commit = Commit::default();
        sharding.applied.clear(|key| key == AppliedEntries::key(Some(member)), &mut commit);
        if sharding.topology.member(member).is_some() {
            sharding.merges.give_up(member, |id| stores.outbox.has(id), &mut commit);
        }
        turn.batch.commit(commit);
    }
}

fn has_phase_ended(sharding: &Sharding, step: &Step, stores: &Stores) -> bool {
    let has_lane = |member, matches: &dyn Fn(Lane) -> bool| {
        stores.outbox.lanes(&Queue::To(member).name()).map(Lane::from_key).any(matches)
    };
    let is_settled = |member| {
        !has_lane(member, &|lane| lane.epoch < sharding.topology.epoch)
            && !sharding.merges.awaits_cancellation(member, |id| stores.outbox.has(id))
    };
    let members = [step.from, step.to];
    let have_version = members.iter().all(|member| sharding.status_since(*member, step.since).is_some());
    match step.phase {
        Phase::Closing => have_version && members.into_iter().all(is_settled),
        Phase::Moving => {
            step.is_vacated && !has_lane(step.to, &|lane| lane.content == LaneContent::MovingWithSlot)
        }
        Phase::Opening => have_version && step.is_announced,
    }
}

fn is_drained(sharding: &Sharding, member: &Member, stores: &Stores) -> bool {
    let status = sharding.status_since(member.name, sharding.topology.version);
    member.is_draining
            && member.slots.is_empty()
            && member.name != sharding.name
            // It gets no later topology, and would repeat the marks of this step after each restart.
            && !sharding.topology.is_in_step(member.name)
            && status.is_some_and(|status| status.is_empty)
            && stores.outbox.lanes(&Queue::To(member.name).name()).next().is_none()
            && !sharding.merges.awaits(member.name)
}

/// Chooses the next slots to move, between two members that are ready.
fn plan_step(sharding: &Sharding, topology: &Topology, now_ms: u64) -> Option<Step> {
    let [givers, takers] = topology.imbalance();
    let may_take = |name| topology.member(name).is_some_and(|member| !member.lacks_current);
    let (deficit, to) = takers.into_iter().find(|(_, name)| sharding.is_ready(*name) && may_take(*name))?;
    givers.into_iter().filter(|(_, name)| sharding.is_ready(*name)).find_map(|(excess, from)| {
        let owned = topology.member(from)?.slots;
        let MemberStatus { devices, messages, bytes, .. } = *sharding.status_since(from, 0)?;
        let fitting =
            |total: u64, max: u64| (owned.len() as u64 * max / total.max(1)).try_into().unwrap_or(usize::MAX);
        let limits = [
            fitting(devices, STEP_DEVICES_MAX),
            fitting(messages, STEP_MESSAGES_MAX),
            fitting(bytes, STEP_BYTES_MAX),
        ];
        let count = limits.into_iter().fold(STEP_SLOTS_MAX, usize::min).clamp(1, excess.min(deficit));
        let slots = SlotSet::from_iter(owned.iter().rev().take(count));
        Some(Step {
            slots,
            from,
            to,
            phase: Phase::Closing,
            began_ms: now_ms,
            since: topology.version + 1,
            is_vacated: false,
            is_announced: false,
            moves_letter_records: sharding.status_since(to, 0)?.takes_letter_records,
        })
    })
}
