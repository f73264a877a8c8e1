//! The hub's routing of held and retained messages, and its supply of the current ones to new members
//! (sharding.md#rollouts-and-current-messages).

use std::time::Instant;

use mq_wire::MsgId;
use mqe::area::{Deferral, EnqueueError, KeptMessage, Release, RolloutRequest, Version};
use mqe::slots::SlotSet;
use mqe::{DeviceMessage, DeviceName};
use store::Id;

use super::Sharding;
use super::member::empty_message;
use super::merge::{Answer, Ticket};
use super::note::{Routed, Subject};
use super::original::Original;
use super::queues::{Lane, LaneContent, Queue};
use super::resize::MemberStatus;
use super::route::{Sender, check_route, to_entry};
use super::topology::{Destination, MemberName, Topology};
use crate::core::placement::Placement;
use crate::core::presence::Presence;
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;
use crate::schema::{DeliveryReport, WaveReport};

impl Placement {
    /// Returns whether any message is held or current, is about to be, or can be rolled back. Members without slots then need to
    /// know of replacements and cancellations too.
    pub(super) fn keeps_messages(&self, stores: &Stores) -> bool {
        stores.area.has_kept() || stores.area.has_versions() || self.is_hub_behind(|_, ticket| ticket.is_kept)
    }

    /// Returns the members that get a cancellation.
    pub(super) fn concerned_members(&self, stores: &Stores) -> Vec<MemberName> {
        let topology = self.topology();
        if self.keeps_messages(stores) {
            topology.members.iter().map(|member| member.name).collect()
        } else {
            topology.serving().collect()
        }
    }

    /// Routes a message to the hub's own store, which holds it.
    pub(in crate::core::placement) fn route_hold(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        before_exits: Option<&DeviceMessage>,
        due_ms: Option<u64>,
        unit: &mut Unit<'_>,
    ) {
        let mut entry = to_entry(Some(to), message);
        let original = before_exits.and_then(|original| Original::attach(&mut entry, original));
        // A follower requests its summary when it enters.
        let is_summarized = message.asks_to_be_held();
        let mut ticket = ticket_for(to, message, is_summarized, true, unit.stores);
        ticket.scheduled = due_ms.map(|due_ms| (due_ms, to.to_string()));
        let note = |stub| Routed::Hold { stub, due_ms }.with_original(original.as_ref());
        let entries = self.own_queue().map(|hub| (hub, note));
        self.route_with_ticket(message.descriptor.msg_id, ticket, entries, &entry, unit);
    }

    /// Tells the members of a rollout's arrival, which orders it among the messages that have the same put time.
    pub(in crate::core::placement) fn announce_rollout(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) {
        if self.sharding.is_none() || unit.stores.area.subject(&to, message).is_none() {
            return;
        }
        let msg_id = message.descriptor.msg_id;
        let mut empty = empty_message();
        empty.descriptor.msg_id = msg_id;
        let release = Release::arrival(msg_id);
        let note = move |stub| Routed::Release { scope: SlotSet::NONE, stub, release: Box::new(release) };
        let topology = self.topology();
        let entries = topology.members.iter().skip(1).map(|member| ((member.name, false), note));
        if topology.members.len() > 1 {
            self.route_with_ticket(msg_id, Ticket::new(None), entries, &to_entry(Some(to), &empty), unit);
        }
    }

    /// Routes a release to every member.
    pub(in crate::core::placement) fn route_release(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        before_exits: Option<&DeviceMessage>,
        release: Release,
        sender: Sender,
        unit: &mut Unit<'_>,
    ) -> Result<(), EnqueueError> {
        let sharding = self.sharding.as_ref().ok_or(EnqueueError::NotRouting)?;
        // Permanent refusals were checked when the message was accepted.
        if let Err(error) = check_route(sharding, to, message, sender, unit.stores)
            && error.is_temporary()
        {
            return Err(error);
        }

        let topology = self.topology();
        let mut entry = to_entry(Some(to), message);
        let original = before_exits.and_then(|original| Original::attach(&mut entry, original));
        let original = original.as_ref();
        let entries = topology.scopes_of_all().into_iter().map(|(destination @ (member, is_held), scope)| {
            let mut release = release;
            // A member that still lacks the current messages gets this one with them, after its previous versions.
            release.is_retained &=
                !scope.is_empty() || topology.member(member).is_none_or(|it| !it.lacks_current);
            // The new owner's deferral lasts until it has the entry in its held lane.
            let step = topology.step.as_ref().filter(|_| !is_held);
            release.deferral = step.map(|step| {
                Deferral::new(step.slots, if step.to == member { u64::MAX } else { topology.epoch })
            });
            let release = Box::new(release);
            (destination, move |stub| Routed::Release { scope, stub, release }.with_original(original))
        });
        let mut ticket = ticket_for(to, message, release.is_summarized, release.is_retained, unit.stores);
        ticket.set_sender(sender, message);
        self.route_with_ticket(message.descriptor.msg_id, ticket, entries, &entry, unit);
        Ok(())
    }

    /// Routes an application's request about a rollout to the hub's own store, behind the rollout itself.
    pub(in crate::core::placement) fn route_rollout_request(
        &mut self,
        msg_id: MsgId,
        request: RolloutRequest,
        message: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<(), EnqueueError> {
        if !self.sharding.as_ref().is_some_and(Sharding::is_routing) {
            return Err(EnqueueError::NotRouting);
        }
        let entries = self.own_queue().map(|hub| (hub, |stub| Routed::Request { request, stub }));
        self.route_with_ticket(msg_id, Ticket::new(None), entries, &to_entry(None, message), unit);
        Ok(())
    }

    /// Returns whether the hub's own store has yet to apply an entry that may cancel or replace a kept message. The other
    /// members may have applied theirs, so a release would come after it.
    pub(in crate::core) fn may_change_soon(&self, kept: &KeptMessage, stores: &Stores) -> bool {
        self.has_own_cancellation(stores)
            || self.is_hub_behind(|subject, ticket| {
                subject == Subject(kept.msg_id)
                    || (kept.version.is_some() && ticket.key.is_some() && ticket.key == kept.subject)
            })
    }

    fn has_own_cancellation(&self, stores: &Stores) -> bool {
        self.own_queue().is_some_and(|(hub, _)| {
            stores
                .outbox
                .lanes(&Queue::To(hub).name())
                .any(|key| Lane::from_key(key).content == LaneContent::Cancellations)
        })
    }

    /// Iterates over the last status of each member other than the hub, if it has responded.
    fn remote_statuses(&self) -> impl Iterator<Item = Option<&MemberStatus>> {
        self.sharding.iter().flat_map(|sharding| {
            sharding.topology.members.iter().skip(1).map(|member| sharding.status_since(member.name, 0))
        })
    }

    pub(in crate::core) fn is_giving_slots(&self) -> bool {
        self.sharding
            .as_ref()
            .is_some_and(|it| it.topology.step.as_ref().is_some_and(|step| step.from == it.name))
    }

    /// Returns whether this member has given up its slots to be removed. It would then miss cancellations and newer versions.
    pub(in crate::core) fn is_leaving(&self) -> bool {
        self.sharding.as_ref().is_some_and(|Sharding { topology, name, is_hub, .. }| {
            let is_drained =
                topology.member(*name).is_some_and(|member| member.is_draining && member.slots.is_empty());
            is_drained && !is_hub && !topology.is_in_step(*name)
        })
    }

    /// Returns a member that lacks the current messages, and can be given them now.
    pub(in crate::core) fn member_to_supply(&self) -> Option<MemberName> {
        let sharding = self.sharding.as_ref().filter(|sharding| sharding.is_hub)?;
        let topology = &sharding.topology;
        let lacking = topology.members.iter().filter(|member| member.lacks_current && !member.is_draining);
        // With an older topology, it may believe that it is leaving.
        let is_informed = |name| sharding.status_since(name, topology.version).is_some();
        lacking.map(|member| member.name).find(|name| !topology.is_in_step(*name) && is_informed(*name))
    }

    /// Returns the next current message that a member lacks.
    pub(in crate::core) fn next_supply(&self, stores: &Stores) -> Option<(MemberName, Id)> {
        let member = self.member_to_supply()?;
        let last = self.sharding.as_ref()?.supplied.get(&member);
        stores.area.current_and_previous().find(|id| Some(id) > last).map(|id| (member, id))
    }

    pub(in crate::core) fn supply(
        &mut self,
        member: MemberName,
        kept: &KeptMessage,
        message: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) {
        self.sharding.iter_mut().for_each(|sharding| _ = sharding.supplied.insert(member, kept.id));
        let entries = kept.version.map(|version| {
            let mut release = Box::new(Release::retained(version));
            release.is_summarized = false;
            if unit.stores.area.has_older_reader() {
                *release = release.for_older_reader();
            }
            ((member, false), |stub| Routed::Release { scope: SlotSet::NONE, stub, release })
        });
        self.route_with_ticket(
            kept.msg_id,
            Ticket::new(None),
            entries,
            &to_entry(Some(kept.address), message),
            unit,
        );
    }

    /// Lets a member take slots once it has been sent every current message, and the other versions that devices may hold.
    pub(in crate::core) fn finish_supply(
        &mut self,
        presence: &mut Presence,
        stores: &mut Stores,
        turn: &mut Turn,
    ) {
        if let Some(name) = self.member_to_supply()
            && self.next_supply(stores).is_none()
            && !self.is_hub_behind(|_, ticket| ticket.is_kept)
            && !self.has_own_cancellation(stores)
        {
            let versions = DeviceMessage { payload: stores.area.export_versions().into(), ..empty_message() };
            let mut unit = Unit::begin(stores, turn);
            self.add_routed((name, false), &to_entry(None, &versions), &Routed::Versions, &mut unit);
            unit.commit(self);

            let mut topology = Topology::clone(&self.topology());
            topology.member_mut(name).into_iter().for_each(|member| member.lacks_current = false);
            self.publish(topology, presence, stores, turn);
        }
    }

    fn own_queue(&self) -> Option<Destination> {
        self.sharding.as_ref().map(|sharding| (sharding.name, false))
    }

    /// Returns whether the hub's own store has yet to confirm an entry whose ticket matches.
    fn is_hub_behind(&self, matches: impl Fn(Subject, &Ticket) -> bool) -> bool {
        self.sharding.as_ref().is_some_and(|sharding| {
            sharding.merges.awaiting(sharding.name).any(|(subject, it)| matches(subject, it))
        })
    }

    pub(in crate::core) fn is_moving_slots(&self) -> bool {
        self.topology().step.is_some()
    }

    /// Returns the number of slot moves so far, unless one is in progress or a member has yet to confirm this message.
    pub(in crate::core) fn settled_epoch(&self, msg_id: MsgId) -> Option<u64> {
        (!self.is_moving_slots() && !self.is_routing(msg_id)).then(|| self.topology().epoch)
    }

    /// Returns whether every other store has reported its counts after this time.
    pub(in crate::core) fn has_counts_since(&self, since: Instant) -> bool {
        self.remote_statuses().all(|status| status.is_some_and(|status| status.asked_at > Some(since)))
    }

    /// Returns a rollout's counts in all stores as last reported, and whether any store is still making copies.
    pub(in crate::core) fn fleet_report(
        &self,
        kept: &KeptMessage,
        stores: &Stores,
    ) -> Option<(DeliveryReport, bool)> {
        let version = kept.version?;
        let mut sum = version_report(kept.msg_id, version, stores)?;
        let others = self.remote_statuses().flatten().flat_map(|status| &status.rollouts);
        let unresponsive =
            self.sharding.iter().flat_map(|sharding| sharding.last_rollouts.values().flatten());
        let others = others.chain(unresponsive);
        others.filter(|(other, _)| *other == version).for_each(|(_, report)| sum.add(report.clone()));
        let is_copying = sum.is_copying;
        Some((if self.sharding.is_some() { sum.without_moved() } else { sum }, is_copying))
    }
}

pub(super) fn ticket_for(
    to: DeviceName,
    message: &DeviceMessage,
    is_summarized: bool,
    is_kept: bool,
    stores: &Stores,
) -> Ticket {
    let wants_summary = is_summarized && stores.area.wants_summary(message);
    let mut ticket = Ticket::new(wants_summary.then_some(Answer::Summary));
    ticket.key = stores.area.subject(&to, message);
    ticket.is_kept = is_kept;
    ticket
}

/// Returns this store's counts for each rollout that continues, has ended with failures, or has ended early and left copies.
pub(super) fn running_reports(stores: &Stores) -> Vec<(Version, DeliveryReport)> {
    let report = |(msg_id, version)| Some((version, version_report(msg_id, version, stores)?));
    let is_needed = |(version, report): &(Version, DeliveryReport)| {
        let mut waves = report.waves.iter().map(WaveReport::counts);
        let is_abandoned = stores.area.is_abandoned(*version);
        is_abandoned && report.is_copying
            || waves.any(|it| it.failed + it.retrying > 0 || is_abandoned && it.waiting > 0)
    };
    let ended = stores.area.ended_versions().filter_map(report).filter(is_needed);
    stores.area.running_versions().filter_map(report).chain(ended).collect()
}

fn version_report(msg_id: MsgId, version: Version, stores: &Stores) -> Option<DeliveryReport> {
    stores.area.delivery_of_version(msg_id, version).map(|view| DeliveryReport::new(&view, view.counts))
}
