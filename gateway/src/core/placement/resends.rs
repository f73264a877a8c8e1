//! Refuses a resend that would overtake its first message.
//!
//! A message that expires in transit frees its keys, although its receiver may have it. A resend that follows it on the same route
//! is withdrawn once that is known. On any other route it could arrive first, so it is refused until then.

use mq_wire::{QMgrName, QName};
use mqe::area::EnqueueError;
use mqe::slots::Slot;
use mqe::{DeviceMessage, DeviceName};
use qmgr::RouteOutcome;
use store::Id;

use super::Placement;
use super::sharding::{HUB_QUEUE, Queue};
use super::transit::name;
use crate::core::incidents::IncidentKind;
use crate::core::undelivered::trail::trail_of;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// The way in which a message leaves the gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::core) enum Route {
    /// It stays in a queue here, or cannot be withdrawn for another reason.
    Immediate,
    /// A source's outbox, or the hub's queue for a member.
    Outbox(String),
    Transmission(QName),
    /// The queues for all members, each of which leaves out the devices that have had the first message.
    AllMembers,
}

impl Route {
    /// Returns the route of a put to the embedded queue manager.
    pub(super) fn of_put(queue: QName, q_mgr: QMgrName, stores: &Stores) -> Self {
        match stores.queue_manager.explain_route(queue, q_mgr).outcome {
            RouteOutcome::Remote { transmission_queue, .. } => Self::Transmission(transmission_queue),
            _ => Self::Immediate,
        }
    }

    fn follows(&self, first: &Self) -> bool {
        match (self, first) {
            (Self::AllMembers, Self::Outbox(name)) => Queue::is_name(name),
            _ => self == first,
        }
    }
}

impl Placement {
    pub(super) fn route_to(&self, to: DeviceName) -> Route {
        match self.sharding.as_ref() {
            Some(sharding) if to.is_class() && !sharding.has_old_member() => Route::AllMembers,
            Some(_) if !to.is_class() => {
                let destination = self.topology().destination(Slot::of(&to));
                destination.map_or(Route::Immediate, |(member, _)| Route::Outbox(Queue::To(member).name()))
            }
            _ => Route::Immediate,
        }
    }
}

/// Refuses a message that would overtake an earlier one with its key.
pub(super) fn check_resend(
    message: &DeviceMessage,
    route: impl Fn() -> Route,
    stores: &Stores,
    now_ms: u64,
) -> Result<(), EnqueueError> {
    if message.annotation().is_none() || !stores.watched.has_any_in_transit() {
        return Ok(());
    }
    for claim in trail_of(message, None).claims {
        let firsts = stores.watched.overdue_with_key_of(&claim, now_ms);
        if firsts.filter_map(|first| unanswered_route(first, stores)).any(|first| !route().follows(&first)) {
            return Err(EnqueueError::KeyInDoubt { exit: claim.exit, key: claim.key });
        }
    }
    Ok(())
}

/// Does that for a message that is about to be written. A device learns only a reason code, so `status` has the explanation.
pub(in crate::core) fn admit_resend(
    message: &DeviceMessage,
    route: impl Fn(&Stores) -> Route,
    unit: &mut Unit<'_>,
) -> Result<(), EnqueueError> {
    let checked = check_resend(message, || route(unit.stores), unit.stores, unit.turn.now.wall_ms);
    checked.inspect_err(|error| {
        let sender = name(&trail_of(message, None), message.descriptor.msg_id);
        let description = format!("{sender} for {} was refused: {error}", message.queue);
        unit.stores.incidents.push((IncidentKind::EarlyResend, description));
    })
}

/// Returns the route of a record in transit, if it has been sent and its receiver has not answered.
fn unanswered_route(record: Id, stores: &Stores) -> Option<Route> {
    if let Some(queue) = stores.watched.transmission_queue(record) {
        return stores.queue_manager.is_in_channel_batch(record).then_some(Route::Transmission(queue));
    }
    let outbox = stores.outbox.targets().find(|name| stores.outbox.lane(name, record).is_some())?;
    let awaits_answer = match outbox {
        // The hub checks the keys of every put again.
        HUB_QUEUE => false,
        _ if Queue::is_name(outbox) => true,
        source => stores.puts_in_doubt(source).contains(&record),
    };
    (awaits_answer && stores.watched.may_have_arrived(record)).then(|| Route::Outbox(outbox.to_owned()))
}
