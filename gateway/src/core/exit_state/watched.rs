//! Watches the stored messages that own keys, and can end without being read before they reach a destination's queue.
//!
//! | key | value |
//! |---|---|
//! | `gK` record id | [`Watched`], as JSON |

mod transit;

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::MsgId;
use mqe::DeviceName;
use mqe::area::{Area, CopyState, Role};
use mqe::slots::SLOTS;
use mqe_exits::{Claim, StateKey, Trail};
use qmgr::QueueManager;
use serde::{Deserialize, Serialize};
use store::{Batch, Commit, Id, KeyedChange, Op, Recovered, RecoveredMessage, UnitId};

use super::claims::ClaimChange;

const PREFIX: &[u8] = b"gK";

/// The ways in which a stored message can fail to arrive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::core) struct Risks {
    pub(in crate::core) is_non_persistent: bool,
    /// Whether it was put as non-persistent, but survives a restart because a duplicate of it has been acknowledged.
    pub(in crate::core) is_repeated: bool,
    /// The unknown device that it waits for.
    pub(in crate::core) parked_for: Option<String>,
    /// Its device, if that is between two gateways or has moved, so that the message may go to a peer.
    pub(in crate::core) moving_device: Option<String>,
    /// Whether it has been sent to a peer, without a response so far.
    pub(in crate::core) is_offered: bool,
    /// Whether another message has taken its key. It then becomes a dead letter, unless it is withdrawn.
    pub(in crate::core) is_superseded: bool,
    /// Whether it is a resend that must be discarded, because the first message has arrived after all.
    pub(in crate::core) is_withdrawn: bool,
    /// The transmission queue that has it, and from which it can still be refused or cleared.
    pub(in crate::core) transmission_queue: Option<String>,
    /// Its expiry, if it is parked, in an outbox, on a transmission queue or on its way to a peer.
    pub(in crate::core) expiry_ms: Option<u64>,
    /// Its MsgId in hexadecimal, if another gateway or queue manager can have it before this one learns of that.
    pub(in crate::core) in_transit: Option<String>,
    /// Its device, if it is in the queue to that device's member.
    pub(in crate::core) routed_to: Option<String>,
    /// The entry of the hub's queue that has brought it to this member, if it is parked.
    pub(in crate::core) routed_entry: Option<u64>,
    /// Whether it waits for its time or its waves.
    pub(in crate::core) is_held: bool,
    /// Whether the hub holds it until `expiry_ms`, and this member only watches for its device.
    pub(in crate::core) is_at_hub: bool,
    /// The number of slots for which it is copied or in transit, if it is for a group.
    pub(in crate::core) group_slots: Option<usize>,
    /// Whether some of those copies are held, so that it stays watched after its own deletion.
    pub(in crate::core) has_held_copies: bool,
}

/// The outcome of a watched message.
#[derive(Debug, Clone, Copy)]
pub(in crate::core) enum Ending {
    Known(ClaimChange),
    /// It has expired or been lost in transit, unless its receiver has it already.
    Unconfirmed,
    /// It is for a group, and has expired in transit to all members that may have it.
    UnconfirmedForGroup {
        msg_id: MsgId,
        expiry_ms: u64,
    },
    /// Its receiver has it after all.
    Confirmed(Confirmation),
    /// Its receiver has it, although it is superseded.
    Repeated(MsgId),
    /// It was parked when this member applied the hub's entry with this id, and is in its device's queue now.
    Queued(u64),
}

/// A receiver's late answer that it has a message.
#[derive(Debug, Clone, Copy)]
pub(in crate::core) struct Confirmation {
    pub(in crate::core) msg_id: MsgId,
    /// The device that has it, unless it is for a group or a queue manager.
    pub(in crate::core) device: Option<DeviceName>,
    /// Whether the receiver is a member that can leave out the copies of a group's resend that would repeat it.
    pub(in crate::core) checks_copies: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Watched {
    trail: Trail,
    #[serde(flatten)]
    risks: Risks,
    /// Its index entry, if it is not persistent.
    #[serde(skip)]
    entry: Option<Box<RecoveredMessage>>,
    /// Whether it is certain that its receiver lacks it, if it is in an outbox.
    #[serde(default)]
    is_unsent: bool,
    /// The last resend that was refused because this message may have arrived.
    #[serde(skip)]
    refused_resend: Option<String>,
}

#[derive(Debug, Default)]
pub(in crate::core) struct WatchedMessages {
    messages: BTreeMap<Id, Watched>,
    parked: BTreeMap<DeviceName, BTreeSet<Id>>,
    expiring: BTreeSet<(u64, Id)>,
    /// The private keys of the claims of the messages that are parked, held, moving, in transit or non-persistent.
    by_claim: BTreeSet<(StateKey, Id)>,
    /// The keys of the messages in transit.
    in_transit: BTreeSet<(StateKey, Id)>,
    /// The entries for groups that have expired in transit, while their messages have their keys.
    overdue_for_groups: BTreeSet<Id>,
    /// The messages with a `refused_resend`.
    refusing: BTreeSet<Id>,
    /// The messages whose keys others have taken, until their return has begun.
    superseded: BTreeSet<Id>,
    /// The messages with [`Risks::has_held_copies`].
    with_held_copies: BTreeSet<Id>,
    /// The number of devices when the parked messages were last checked.
    devices_checked: usize,
    /// The messages that a restart or the current batch has deleted on their way.
    lost: Vec<Id>,
    /// The messages that have been confirmed in the current batch, and whether their receiver knows claims.
    confirmed: Vec<(Id, bool)>,
}

impl WatchedMessages {
    /// Makes messages persistent for the queue manager's recovery: the repeated ones, and those that a channel's partner may have.
    pub(in crate::core) fn keep_through_recovery(recovered: &mut Recovered) {
        let in_doubt = qmgr::messages_in_doubt(recovered);
        let kept =
            stored_messages(recovered).filter(|(id, it)| it.risks.is_repeated || in_doubt.contains(id));
        let kept = BTreeSet::from_iter(kept.map(|(id, _)| id));
        for message in &mut recovered.messages {
            message.persistent |= kept.contains(&message.id);
        }
    }

    /// `batch` must have the deletions of the recovery.
    pub(in crate::core) fn recover(recovered: &Recovered, batch: &mut Batch) -> Self {
        let mut watched = Self::default();
        for (id, message) in stored_messages(recovered) {
            watched.insert(id, message);
        }
        if watched.messages.is_empty() {
            return watched;
        }
        // A backup does not know what was sent after it.
        if recovered.restored {
            let mut commit = Commit::default();
            let records = Vec::from_iter(watched.messages.keys().copied());
            watched.note_sent(records.into_iter(), true, &mut commit);
            batch.commit(commit);
        }

        // The recovery does not list the messages of an offloaded queue, so a parked one that is missing may still exist.
        let may_be_lost = |risks: &Risks| risks.is_non_persistent && risks.parked_for.is_none();
        let candidates = watched.messages.iter().filter(|(_, message)| may_be_lost(&message.risks));
        let mut lost = BTreeSet::from_iter(candidates.map(|(id, _)| *id));
        for record in
            recovered.messages.iter().chain(recovered.prepared.iter().flat_map(|unit| &unit.messages))
        {
            lost.remove(&record.id);
        }
        lost.extend(deletions(batch.ops()).filter(|id| watched.messages.contains_key(id)));
        watched.lost = lost.into_iter().collect();
        watched
    }

    pub(in crate::core) fn add(
        &mut self,
        record: Id,
        trail: Trail,
        risks: Risks,
        unit: UnitId,
        batch: &mut Batch,
    ) {
        let entry = if risks.is_non_persistent { entry_of(record, batch.ops()) } else { None };
        let message = Watched { trail, risks, entry, is_unsent: true, refused_resend: None };
        self.remove(record, &mut Commit::default());
        batch.keyed(Some(unit), message.to_change(record));
        self.insert(record, message);
    }

    /// Makes the get of a non-persistent message durable. A restart would otherwise take a message that was read for a lost one.
    pub(in crate::core) fn make_get_durable(&self, record: Id, queue_manager: &mut QueueManager) {
        if let Some(entry) = self.messages.get(&record).and_then(|message| message.entry.as_ref()) {
            queue_manager.make_get_durable(entry);
        }
    }

    /// Lets the non-persistent message that has a claim survive a restart.
    pub(in crate::core) fn keep(
        &mut self,
        claim: &Claim,
        queue_manager: &mut QueueManager,
        commit: &mut Commit,
    ) {
        for record in self.with_claim(claim) {
            if let Some(message) = self.messages.get_mut(&record)
                && let Some(entry) = &message.entry
                && queue_manager.expect_to_survive_restart(entry, commit)
            {
                message.risks.is_repeated = true;
                commit.changes.push(message.to_change(record));
            }
        }
    }

    /// Stops watching a parked or held message that continues as another record, or a group's whose held copy does.
    pub(in crate::core) fn forget(&mut self, record: Id, commit: &mut Commit) {
        self.remove(record, commit);
    }

    /// Watches the record that was written in place of a watched one, since the batch had `first_op` operations.
    pub(in crate::core) fn follow(&mut self, old: Id, first_op: usize, unit: UnitId, batch: &mut Batch) {
        if let Some(Watched { trail, risks, .. }) = self.messages.get(&old).cloned()
            && let Some((new, _)) = first_written(&batch.ops()[first_op..])
        {
            self.add(new, trail, risks, unit, batch);
        }
    }

    /// Records the hub's entry for the parked message that was written since the batch had `first_op` operations.
    pub(in crate::core) fn set_routed_entry(
        &mut self,
        entry: u64,
        first_op: usize,
        unit: UnitId,
        batch: &mut Batch,
    ) {
        if let Some((record, _)) = first_written(&batch.ops()[first_op..])
            && let Some(message) = self.messages.get_mut(&record)
        {
            message.risks.routed_entry = Some(entry);
            batch.keyed(Some(unit), message.to_change(record));
        }
    }

    pub(in crate::core) fn is_superseded(&self, record: Id) -> bool {
        self.messages.get(&record).is_some_and(|message| message.risks.is_superseded)
    }

    /// Returns the trail with which a message has been sent to a peer.
    pub(in crate::core) fn offered(&self, record: Id) -> Option<&Trail> {
        let message = self.messages.get(&record)?;
        message.risks.is_offered.then_some(&message.trail)
    }

    /// Stops watching a group's message if a copy is in a device's queue. Call it after each step, before a device can reject that.
    pub(in crate::core) fn check_copies(
        &mut self,
        original: Id,
        has_held: bool,
        area: &Area,
        batch: &mut Batch,
    ) {
        let Some(message) = self.messages.get_mut(&original) else { return };
        let mut commit = Commit::default();
        if has_reached_a_member(original, area) {
            self.remove(original, &mut commit);
        } else if has_held && self.with_held_copies.insert(original) {
            message.risks.has_held_copies = true;
            commit.changes.push(message.to_change(original));
        } else {
            return;
        }
        batch.commit(commit);
    }

    /// Stops watching the messages that have expired or been deleted, and returns the changes to their keys.
    pub(in crate::core) fn take_ended(
        &mut self,
        batch: &Batch,
        area: &Area,
        now_ms: u64,
        commit: &mut Commit,
    ) -> Vec<(Trail, Ending)> {
        let mut changes = Vec::new();
        if self.messages.is_empty() {
            return changes;
        }
        for op in batch.ops() {
            let Op::BackOut(_, written) = op else { continue };
            for record in written {
                self.remove(record.id, &mut Commit::default());
            }
        }
        for (id, checks_copies) in std::mem::take(&mut self.confirmed) {
            let Some(Watched { trail, risks, .. }) = self.remove(id, commit) else { continue };
            let Some(msg_id) = risks.msg_id_in_transit() else { continue };
            if risks.is_superseded {
                changes.push((trail, Ending::Repeated(msg_id)));
            } else if risks.has_expired(now_ms) {
                let device = risks.routed_to.and_then(|name| DeviceName::new(&name).ok());
                changes.push((trail, Ending::Confirmed(Confirmation { msg_id, device, checks_copies })));
            }
        }

        let mut lost = std::mem::take(&mut self.lost);
        for (_, id) in self.expiring.extract_if(..=(now_ms, Id::from_u64(u64::MAX)), |_| true) {
            match self.messages.get(&id).filter(|message| message.risks.in_transit.is_some()) {
                Some(message) if message.risks.group_slots.is_some() => {
                    _ = self.overdue_for_groups.insert(id);
                }
                // It stays watched for its receiver's answer.
                Some(message) => changes.push((message.trail.clone(), Ending::Unconfirmed)),
                None => lost.push(id),
            }
        }
        let ended = lost.into_iter().map(|id| (id, true)).chain(deletions(batch.ops()).map(|id| (id, false)));
        let mut ended = Vec::from_iter(ended.filter(|(id, _)| !self.with_held_copies.contains(id)));
        ended.extend(
            self.with_held_copies.iter().filter(|id| !area.has_copies_to_come(**id)).map(|id| (*id, false)),
        );
        for (id, is_lost) in ended {
            let parked_for = self.parked_for(id);
            let Some(message) = self.remove(id, commit) else { continue };
            if message.risks.in_transit.is_some() {
                if is_lost && message.risks.group_slots.is_none() {
                    changes.push((message.trail, Ending::Unconfirmed));
                }
                continue;
            }
            let moving_device = message.risks.moving_device.as_deref();
            let change = match (message.risks.group_slots, parked_for) {
                (Some(slots), _) => {
                    (!has_reached_a_member(id, area)).then_some(ClaimChange::Missed { slots })
                }
                // A peer that has the message has its keys too, and alone knows when they are free.
                _ if moving_device.is_some_and(|device| !is_served_here(device, area)) => {
                    Some(ClaimChange::Undelivered)
                }
                _ if moving_device.is_some() && !message.risks.is_non_persistent => {
                    Some(ClaimChange::Unparked)
                }
                _ if message.risks.is_at_hub => None,
                _ if message.risks.is_held => Some(ClaimChange::Missed { slots: SLOTS }),
                // It has reached its device's queue before it expired.
                _ if message.risks.has_expired(now_ms)
                    && message.device().is_some_and(|device| area.has_device(&device)) =>
                {
                    Some(ClaimChange::Unparked)
                }
                _ if is_lost => Some(ClaimChange::Undelivered),
                (_, Some(device)) if area.has_device(&device) => Some(ClaimChange::Unparked),
                (_, Some(_)) => Some(ClaimChange::Undelivered),
                (_, None) => None,
            };
            changes.extend(change.map(|change| (message.trail, message.risks.ending(change))));
        }
        changes
    }

    /// Notes that other messages have taken the keys of these parked or moving ones.
    pub(in crate::core) fn supersede(&mut self, claims: &[Claim], commit: &mut Commit) {
        for claim in claims {
            for record in self.with_claim(claim) {
                if self.transit(record).is_none() {
                    self.mark_superseded(record, false, commit);
                }
            }
        }
    }

    /// Makes dead letters of those messages, which would otherwise be delivered once their devices are added.
    pub(in crate::core) fn return_superseded(&mut self, area: &mut Area, batch: &mut Batch) {
        self.superseded.retain(|id| {
            let Some(message) = self.messages.get(id) else { return false };
            let moving = message.risks.moving_device.as_ref().and_then(|name| DeviceName::new(name).ok());
            let device = message.device().or(moving);
            device.is_some_and(|it| area.is_held_by_move(&it)) || !area.return_parked(device, *id, batch)
        });
    }

    /// Returns the changes for the parked messages whose devices exist now. Unless `is_forced`, it looks only after the number of
    /// devices has changed.
    pub(in crate::core) fn take_unparked(&mut self, area: &Area, is_forced: bool) -> Vec<(Trail, Ending)> {
        let checked = std::mem::replace(&mut self.devices_checked, area.device_count());
        if checked == self.devices_checked && !is_forced {
            return Vec::new();
        }
        let unparked =
            self.parked.extract_if(.., |device, _| area.has_device(device)).flat_map(|(_, ids)| ids);
        let unparked = unparked.filter_map(|id| self.messages.get(&id));
        unparked.map(|message| (message.trail.clone(), message.risks.ending(ClaimChange::Unparked))).collect()
    }

    /// Returns the claims that may yet be freed.
    pub(super) fn claims_at_risk(&self) -> impl Iterator<Item = &Claim> {
        let is_safe = |risks: &Risks| risks.is_repeated && risks.transmission_queue.is_none();
        let at_risk = self.messages.values().filter(move |message| !is_safe(&message.risks));
        at_risk.flat_map(|message| &message.trail.claims)
    }

    pub(super) fn with_claim(&self, claim: &Claim) -> Vec<Id> {
        let key = claim.private_key();
        let later = self.by_claim.range((key.clone(), Id::from_u64(0))..);
        later.take_while(|(other, _)| *other == key).map(|(_, id)| *id).collect()
    }

    fn mark_superseded(&mut self, record: Id, is_withdrawn: bool, commit: &mut Commit) {
        let Some(message) = self.messages.get_mut(&record) else { return };
        message.risks.is_superseded = true;
        message.risks.is_withdrawn |= is_withdrawn;
        commit.changes.push(message.to_change(record));
        if message.risks.in_transit.is_none() {
            self.superseded.insert(record);
        }
    }

    /// Returns the device that a message waits for, unless that has been added since.
    fn parked_for(&self, record: Id) -> Option<DeviceName> {
        let device = self.messages.get(&record)?.device()?;
        self.parked.get(&device)?.contains(&record).then_some(device)
    }

    fn insert(&mut self, record: Id, message: Watched) {
        if let Some(device) = message.device() {
            self.parked.entry(device).or_default().insert(record);
        }
        let Risks { parked_for, moving_device, in_transit, is_held, .. } = &message.risks;
        if parked_for.is_some()
            || moving_device.is_some()
            || in_transit.is_some()
            || *is_held
            || message.entry.is_some()
        {
            self.by_claim.extend(message.trail.claims.iter().map(|claim| (claim.private_key(), record)));
        }
        if in_transit.is_some() {
            self.in_transit.extend(message.trail.claims.iter().map(|claim| (claim.state_key(), record)));
        } else if message.risks.is_superseded {
            self.superseded.insert(record);
        }
        self.with_held_copies.extend(message.risks.has_held_copies.then_some(record));
        self.expiring.extend(message.risks.expiry_ms.map(|at| (at, record)));
        self.messages.insert(record, message);
    }

    fn remove(&mut self, record: Id, commit: &mut Commit) -> Option<Watched> {
        let message = self.messages.remove(&record)?;
        commit.remove(key_of(record));
        self.overdue_for_groups.remove(&record);
        self.with_held_copies.remove(&record);
        self.refusing.remove(&record);
        if !self.by_claim.is_empty() {
            for claim in &message.trail.claims {
                self.by_claim.remove(&(claim.private_key(), record));
                self.in_transit.remove(&(claim.state_key(), record));
            }
        }
        if let Some(at) = message.risks.expiry_ms {
            self.expiring.remove(&(at, record));
        }
        if let Some(device) = message.device()
            && self.parked.get_mut(&device).is_some_and(|ids| ids.remove(&record) && ids.is_empty())
        {
            self.parked.remove(&device);
        }
        Some(message)
    }
}

impl Risks {
    fn has_expired(&self, now_ms: u64) -> bool {
        self.expiry_ms.is_some_and(|at| at <= now_ms)
    }

    fn msg_id_in_transit(&self) -> Option<MsgId> {
        MsgId::from_hex(self.in_transit.as_ref()?)
    }

    fn ending(&self, change: ClaimChange) -> Ending {
        match (change, self.routed_entry) {
            (ClaimChange::Unparked, Some(entry)) => Ending::Queued(entry),
            _ => Ending::Known(change),
        }
    }
}

impl Watched {
    fn to_change(&self, record: Id) -> KeyedChange {
        KeyedChange { key: key_of(record), value: serde_json::to_vec(self).ok().map(Into::into) }
    }

    fn device(&self) -> Option<DeviceName> {
        DeviceName::new(self.risks.parked_for.as_ref()?).ok()
    }
}

/// Returns the first record that these operations write, and whether it is persistent.
pub(in crate::core) fn first_written(ops: &[Op]) -> Option<(Id, bool)> {
    ops.iter().find_map(|op| match op {
        Op::Message(stored, written) => Some((stored.id, written.persistent)),
        _ => None,
    })
}

fn is_served_here(device: &str, area: &Area) -> bool {
    let view = DeviceName::new(device).ok().and_then(|name| area.device(&name));
    view.is_some_and(|view| {
        view.moving.is_none_or(|moving| matches!(moving.role, Role::Home | Role::Leaving))
    })
}

fn stored_messages(recovered: &Recovered) -> impl Iterator<Item = (Id, Watched)> {
    let prepared = recovered.prepared.iter().flat_map(|unit| &unit.changes);
    let prepared = prepared.filter_map(|change| Some((&change.key, change.value.as_ref()?)));
    recovered.keyed.iter().map(|(key, value)| (key, value)).chain(prepared).filter_map(|(key, value)| {
        let id = u64::from_be_bytes(key.strip_prefix(PREFIX)?.try_into().ok()?);
        Some((Id::from_u64(id), serde_json::from_slice(value).ok()?))
    })
}

fn entry_of(record: Id, ops: &[Op]) -> Option<Box<RecoveredMessage>> {
    ops.iter().rev().find_map(|op| match op {
        Op::Message(stored, written) if stored.id == record => Some(Box::new(written.recovered(stored))),
        _ => None,
    })
}

/// Returns whether a device has a group's message, may yet get it, or has a newer version instead.
fn has_reached_a_member(original: Id, area: &Area) -> bool {
    use CopyState::{Delivered, InDoubt, Moved, Replaced, Waiting};
    let Some(counts) = area.copy_counts(original) else { return true };
    [Waiting, InDoubt, Delivered, Moved, Replaced].into_iter().any(|state| counts[state] > 0)
}

fn key_of(record: Id) -> Vec<u8> {
    [PREFIX, &record.as_u64().to_be_bytes()].concat()
}

fn deletions(ops: &[Op]) -> impl Iterator<Item = Id> {
    let commits = ops.iter().filter_map(|op| if let Op::Commit(commit) = op { Some(commit) } else { None });
    commits.flat_map(|commit| &commit.kills).map(|deletion| deletion.id)
}
