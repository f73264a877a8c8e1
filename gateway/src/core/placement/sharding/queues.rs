//! Both ends of the queues between the hub and its members (sharding.md#queues).

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut};
use mq_wire::Reason;
use mqe::area::CopyState;
use mqe::outbox::OutboxEntry;
use serde::{Deserialize, Serialize};
use store::{Batch, Commit, Id, KeyedChange, Record, Recovered};
use tokio::sync::oneshot;

use super::note::{Routed, Upstream, parse_note};
use super::resize::ShardingError;
use super::topology::{MemberName, Phase, StoreTag};
use crate::core::placement::Placement;
use crate::core::presence::Presence;
use crate::core::turn::{NextBatch, Turn};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

const APPLIED: &[u8] = b"gHa";
const OLD_MEMBER: &[u8] = b"gHo";
/// The name of the outbox of [`Queue::ToHub`].
pub(in crate::core) const HUB_QUEUE: &str = "(hub)";
/// The maximum number and total size of the entries in a batch.
const BATCH_MAX: (usize, u64) = (1_000, 4 << 20);
/// The reason with which a member acknowledges a message that it has not stored in its device's queue.
pub(super) const NOT_QUEUED: i32 = -1;

/// An outbox that another member pulls from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Queue {
    To(MemberName),
    ToHub,
}

/// The lane of an entry in a queue to a member. Entries are sent in the order of their ids, except for [`LaneContent::Keys`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lane {
    /// The step during or after which the entry was routed.
    pub(super) epoch: u64,
    /// Whether the entry waits for the end of that step.
    pub(super) is_held: bool,
    pub(super) content: LaneContent,
}

/// The kind of the entries in a lane. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LaneContent {
    Messages = 0,
    Cancellations = 1,
    /// Parked messages and the records of dead letters from the old owner.
    MovingWithSlot = 2,
    /// Changes to keys, which overtake all other entries.
    Keys = 3,
}

/// An entry that its receiver has applied, with the reason if that was to refuse it to its waiting device, or [`NOT_QUEUED`].
pub(crate) type Refused = (u64, Option<i32>);

/// A request for the next entries of a queue.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Pull {
    /// The receiver's store, and the sender's as the receiver knows it.
    pub(crate) stores: [StoreTag; 2],
    /// The version of the receiver's topology.
    pub(crate) version: u64,
    /// Whether the receiver owns slots in that topology.
    pub(crate) has_slots: bool,
    /// The entries whose effects are durable at the receiver.
    pub(crate) applied: Vec<Refused>,
    /// The entries that the receiver cannot apply now, and whose lanes should wait.
    pub(crate) deferred: Vec<u64>,
    /// Whether the lanes that wait should be sent again now.
    pub(crate) ends_delays: bool,
    /// Whether the receiver is blocked, and takes only the entries that may overtake: cancellations and keys.
    pub(crate) wants_only_cancellations: bool,
    /// Whether the response should wait a while for an entry.
    pub(crate) waits: bool,
    /// Whether the receiver can read the notes about claimed keys. Version 0.1.14 would refuse their whole batch.
    #[serde(default)]
    pub(crate) knows_claims: bool,
}

#[derive(Debug)]
pub(crate) struct PullOutcome {
    pub(crate) batch: oneshot::Receiver<NextBatch>,
    /// Completes when a repeated pull may find more.
    pub(crate) changed: oneshot::Receiver<()>,
}

/// For each queue that this member pulls from, the applied entries that their sender may still have.
#[derive(Debug, Default)]
pub(super) struct AppliedEntries(BTreeMap<Vec<u8>, Vec<Refused>>);

/// The stored keys of the members that do not know claims. A hub needs this while they are down, also after its own restart.
#[derive(Debug, Default)]
pub(super) struct OldMembers(BTreeSet<Vec<u8>>);

impl OldMembers {
    pub(super) fn recover(recovered: &Recovered) -> Self {
        let keys = recovered.keyed.iter().map(|(key, _)| key);
        Self(keys.filter(|key| key.starts_with(OLD_MEMBER)).cloned().collect())
    }

    pub(super) fn contains(&self, member: MemberName) -> bool {
        self.0.contains(&Self::key(member))
    }

    fn set(&mut self, member: MemberName, is_old: bool, batch: &mut Batch) {
        let key = Self::key(member);
        let has_changed = if is_old { self.0.insert(key.clone()) } else { self.0.remove(&key) };
        if has_changed {
            batch.keyed(None, KeyedChange { key, value: is_old.then(Default::default) });
        }
    }

    fn key(member: MemberName) -> Vec<u8> {
        [OLD_MEMBER, member.0.trimmed()].concat()
    }
}

impl Pull {
    /// Returns whether an entry with this note must be deleted instead of being sent.
    pub(crate) fn omits(&self, note: &[u8]) -> bool {
        !self.knows_claims
            && (parse_note(note).is_ok_and(|note: Routed| note.is_optional())
                || matches!(
                    parse_note(note),
                    Ok(Upstream::Claims { .. } | Upstream::Repeated(_) | Upstream::Uncounted { .. })
                ))
    }

    pub(crate) fn senders_store(&self) -> StoreTag {
        self.stores[1]
    }
}

impl Queue {
    /// Returns the name of its outbox.
    pub(crate) fn name(self) -> String {
        match self {
            Self::To(member) => format!("(member {member})"),
            Self::ToHub => HUB_QUEUE.to_owned(),
        }
    }

    pub(crate) fn is_name(name: &str) -> bool {
        name == HUB_QUEUE || name.starts_with("(member ")
    }
}

impl Lane {
    pub(super) fn from_key(key: u64) -> Self {
        use LaneContent::{Cancellations, Keys, Messages, MovingWithSlot};
        let content = [Messages, Cancellations, MovingWithSlot, Keys][(key >> 1 & 3) as usize];
        Self { epoch: key >> 3, is_held: key & 1 != 0, content }
    }

    pub(super) fn key(self) -> u64 {
        self.epoch << 3 | (self.content as u64) << 1 | u64::from(self.is_held)
    }
}

impl AppliedEntries {
    pub(super) fn recover(recovered: &Recovered) -> Self {
        let decode = |mut value: &[u8]| {
            let next = || {
                Some((
                    value.try_get_u64().ok()?,
                    Some(value.try_get_i32().ok()?).filter(|reason| *reason != 0),
                ))
            };
            std::iter::from_fn(next).collect()
        };
        let stored = recovered.keyed.iter().filter(|(key, _)| key.starts_with(APPLIED));
        Self(stored.map(|(key, value)| (key.clone(), decode(value))).collect())
    }

    /// Adds entries of the queue from `sender`, or from the hub, and forgets those that the sender has deleted.
    pub(super) fn record(
        &mut self,
        sender: Option<MemberName>,
        deleted: &[Refused],
        new: Vec<Refused>,
        commit: &mut Commit,
    ) {
        if new.is_empty() {
            return;
        }
        let applied = self.0.entry(Self::key(sender)).or_default();
        // A pull names the entries in this order.
        if applied.iter().take(deleted.len()).map(|(id, _)| id).eq(deleted.iter().map(|(id, _)| id)) {
            applied.drain(..deleted.len());
        }
        applied.extend(new);
        Self::save(sender, applied, commit);
    }

    fn save(sender: Option<MemberName>, applied: &[Refused], commit: &mut Commit) {
        let mut value = Vec::with_capacity(12 * applied.len());
        for (id, reason) in applied {
            value.put_u64(*id);
            value.put_i32(reason.unwrap_or(0));
        }
        commit.set(Self::key(sender), value);
    }

    /// Forgets the entries from the selected senders, whose stores may use their ids again.
    pub(super) fn clear(&mut self, is_selected: impl Fn(&[u8]) -> bool, commit: &mut Commit) {
        self.0.extract_if(.., |key, _| is_selected(key)).for_each(|(key, _)| commit.remove(key));
    }

    pub(super) fn key(sender: Option<MemberName>) -> Vec<u8> {
        [APPLIED, sender.as_ref().map_or(&[][..], |member| member.0.trimmed())].concat()
    }
}

impl Placement {
    /// Returns the next pull from a member, or from the hub. Send it only when the current batch is durable.
    pub(crate) fn next_pull(&self, sender: Option<MemberName>) -> Result<Pull, ShardingError> {
        let sharding = self.accepted_sharding()?;
        let topology = &sharding.topology;
        let other = sender.map_or(topology.hub(), |name| topology.member(name));
        Ok(Pull {
            stores: [sharding.store, other.ok_or(ShardingError::NotAdded(sharding.name))?.store],
            version: topology.version,
            has_slots: topology.member(sharding.name).is_some_and(|own| !own.slots.is_empty()),
            applied: sharding.applied.0.get(&AppliedEntries::key(sender)).cloned().unwrap_or_default(),
            knows_claims: true,
            ..Pull::default()
        })
    }

    /// Corrects the acknowledgement of the hub's entry for a parked message, which has reached its device's queue since.
    pub(in crate::core::placement) fn acknowledge_as_queued(&mut self, entry: u64, commit: &mut Commit) {
        if let Some(sharding) = &mut self.sharding
            && let Some(applied) = sharding.applied.0.get_mut(&AppliedEntries::key(None))
            && let Some((_, reason)) = applied.iter_mut().find(|(id, _)| *id == entry)
        {
            *reason = None;
            AppliedEntries::save(None, applied, commit);
        }
    }

    /// Discards a withdrawn entry of a queue, and stops waiting for its receipt.
    pub(crate) fn discard_withdrawn_record(
        &mut self,
        queue: Queue,
        id: Id,
        record: Record,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> anyhow::Result<()> {
        let mut entry = OutboxEntry::from_record(&record.envelope, record.body)?;
        let mut receipt = None;
        let mut was_held = false;
        if let Queue::To(member) = queue {
            let mut note: Routed = parse_note(OutboxEntry::split_note(&record.envelope).0)?;
            note.take_original(&mut entry)?;
            receipt = note.stub().map(|stub| (member, stub));
            was_held = matches!(note, Routed::Direct { was_held: true, .. });
        }

        let mut unit = Unit::begin(stores, turn);
        // Unlike any other duplicate, it has a delivery record already.
        if was_held && let Some(to) = entry.device {
            self.record_refused(to, &entry.message, CopyState::Discarded, &mut unit);
        }
        if let (Some(sharding), Some((member, stub))) = (&mut self.sharding, receipt) {
            sharding.merges.add_receipt(member, stub, false, None, &mut unit.record);
        }
        self.discard_entry(&queue.name(), id, entry, &mut unit);
        unit.commit(self);
        Ok(())
    }

    /// Deletes the entries that `receiver` has applied, and selects its next ones.
    pub(crate) fn serve_pull(
        &mut self,
        receiver: MemberName,
        queue: Queue,
        pull: &Pull,
        presence: &mut Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> Result<PullOutcome, ShardingError> {
        // A drained member's last pull may be late, but it names this store.
        if pull.has_slots && self.sharding.as_ref().is_some_and(|own| own.store != pull.senders_store()) {
            self.note_owner(receiver, presence, stores, turn);
        }

        if let Some(sharding) = self.sharding.as_mut().filter(|_| queue != Queue::ToHub) {
            sharding.old_members.set(receiver, !pull.knows_claims, &mut turn.batch);
        }

        let sharding = self.accepted_sharding()?;
        let topology = self.topology();
        let member = topology.member(receiver).ok_or(ShardingError::NotAdded(receiver))?;
        match pull.stores {
            [theirs, _] if theirs != member.store => return Err(ShardingError::OtherStore(receiver)),
            [_, ours] if ours != sharding.store => return Err(ShardingError::OtherStore(sharding.name)),
            _ => {}
        }

        if self.is_remote_member() && pull.knows_claims {
            stores.exit_state.begin_first_term(turn.now.wall_ms, &mut turn.batch);
        }

        let name = queue.name();
        let now = turn.mqe_now();
        // A hub that knows claims decides on a put itself.
        if queue != Queue::ToHub || !pull.knows_claims {
            let accepted = pull.applied.iter().filter(|(_, refusal)| refusal.is_none());
            stores.watched.note_confirmed(accepted.map(|(id, _)| Id::from_u64(*id)), pull.knows_claims);
        }
        delete_applied(&name, &pull.applied, stores, turn);
        // This can add keys that must precede a resend.
        if stores.watched.has_late_confirmation(now.wall_ms) {
            self.settle_claims(false, stores, turn);
        }
        pull.deferred.iter().for_each(|id| _ = stores.outbox.hold(now, &name, Id::from_u64(*id)));
        let mut sent = Commit::default();
        stores.watched.note_sent(pull.deferred.iter().map(|id| Id::from_u64(*id)), false, &mut sent);
        if pull.ends_delays {
            stores.outbox.end_delays(now, &name);
        }

        let topology = self.topology();
        let is_holding = topology
            .step
            .as_ref()
            .is_some_and(|step| step.phase != Phase::Opening || pull.version < step.since);
        // A group message may have a second entry in a held lane, which its cancellation must not overtake.
        let cancellations_overtake = pull.wants_only_cancellations
            && !stores.outbox.lanes(&name).any(|key| Lane::from_key(key).is_held);
        let is_selected = |key| {
            let lane = Lane::from_key(key);
            let is_held = lane.is_held && lane.epoch == topology.epoch && is_holding;
            let may_overtake = lane.content == LaneContent::Cancellations && cancellations_overtake;
            queue == Queue::ToHub || (!is_held && (!pull.wants_only_cancellations || may_overtake))
        };
        let has_keys = |key| queue != Queue::ToHub && Lane::from_key(key).content == LaneContent::Keys;
        let mut entries = stores.outbox.first_entries(now, &name, (BATCH_MAX.0, u64::MAX), has_keys);
        let limits = (BATCH_MAX.0 - entries.len(), BATCH_MAX.1);
        entries.extend(
            stores.outbox.first_entries(now, &name, limits, |key| is_selected(key) && !has_keys(key)),
        );
        // By the receiver's clock, the message that a resend repeats may not have expired.
        if let Some(resend) = stores.watched.first_resend(entries.iter().map(|(id, _)| *id), now.wall_ms) {
            entries.truncate(resend);
        }
        stores.watched.note_sent(entries.iter().map(|(id, _)| *id), true, &mut sent);
        turn.batch.commit(sent);
        // Version 0.1.14 gives no reason, so an entry counts as arrived if it was last sent before its expiry.
        if !pull.knows_claims {
            entries.iter().for_each(|(id, _)| stores.watched.note_if_sent_too_late(*id, now.wall_ms));
        }
        let entries = entries.into_iter().map(|(id, location)| {
            (id, location, stores.outbox.lane(&name, id).unwrap_or_default(), stores.is_refusable(id))
        });
        let (responder, batch) = oneshot::channel();
        turn.outbox.push((responder, 0, entries.collect(), stores.outbox.next_due(&name)));

        let changed = stores.readers.watch(name);
        if !pull.applied.is_empty() {
            self.advance_resize(presence, stores, turn);
        }
        Ok(PullOutcome { batch, changed })
    }
}

fn delete_applied(queue: &str, applied: &[Refused], stores: &mut Stores, turn: &mut Turn) {
    let mut commit = Commit::default();
    for (id, refusal) in applied {
        let id = Id::from_u64(*id);
        // Its state was committed while the hub had it. The hub gets it again, and then makes a dead letter of it.
        if refusal.is_some() && stores.exit_state.has_committed(id) {
            continue;
        }
        if stores.outbox.remove(queue, id, &mut commit) && stores.area.is_awaited(id) {
            let refusal = refusal.map(Reason);
            stores.complete_puts(&[id], refusal, &mut commit, turn);
        }
    }
    turn.batch.commit(commit);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::exit_state::ClaimChange;

    #[test]
    fn older_receiver_gets_no_notes_about_claims() {
        let new = Pull { knows_claims: true, ..Pull::default() };
        let mut fields = serde_json::to_value(&new).unwrap();
        fields.as_object_mut().unwrap().remove("knows_claims");
        let old: Pull = serde_json::from_value(fields).unwrap();

        for (note, is_omitted) in [
            (Routed::Plain.to_bytes(), false),
            (Upstream::Event.to_bytes(), false),
            (Routed::TakenClaims { claims: Vec::new() }.to_bytes(), true),
            (Upstream::Claims { trail: Box::default(), change: ClaimChange::Parked }.to_bytes(), true),
        ] {
            assert_eq!([old.omits(&note), new.omits(&note)], [is_omitted, false]);
        }
    }
}
