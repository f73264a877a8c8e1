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
use super::forward::PutTarget;
use super::sharding::{HUB_QUEUE, Queue};
use super::transit::name;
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

    /// Predicts whether a message for a device or group would be refused as a resend.
    pub(crate) fn predict_resend(
        &self,
        to: DeviceName,
        message: &DeviceMessage,
        stores: &Stores,
        now_ms: u64,
    ) -> Result<(), EnqueueError> {
        if !to.is_class() && message.not_before_ms() > Some(now_ms) {
            return Ok(());
        }
        check_resend(message, || self.route_to(to), stores, now_ms)
    }

    /// Does that for a device's put to a queue manager, or to another device. Returns the source whose outbox would take it.
    pub(crate) fn predict_resent_put(
        &self,
        q_mgr: QMgrName,
        message: &DeviceMessage,
        stores: &Stores,
        now_ms: u64,
    ) -> Result<Option<String>, EnqueueError> {
        // A hub does not know the devices of its members.
        let is_device =
            |name: DeviceName| stores.area.has_device(&name) || self.may_enrol_anywhere(&name, stores);
        let (route, source) =
            match self.put_target(q_mgr, DeviceName::try_from(q_mgr).is_ok_and(is_device), stores) {
                PutTarget::Source(source, _) => (Route::Outbox(source.clone()), Some(source)),
                PutTarget::Device(device) => (self.route_to(device), None),
                PutTarget::Embedded => (Route::of_put(message.queue, q_mgr, stores), None),
                PutTarget::Ambiguous => return Ok(self.addressing.default_source.clone()),
            };
        check_resend(message, || route.clone(), stores, now_ms).map(|()| source)
    }
}

/// Returns the message in transit that a message would overtake, and the error for that.
fn find_overtaken(
    message: &DeviceMessage,
    route: impl Fn() -> Route,
    stores: &Stores,
    now_ms: u64,
) -> Option<(Id, EnqueueError)> {
    if message.annotation().is_none() || !stores.watched.has_any_in_transit() {
        return None;
    }
    let is_overtaken = |first: &Id| unanswered_route(*first, stores).is_some_and(|it| !route().follows(&it));
    trail_of(message, None).claims.into_iter().find_map(|claim| {
        let first = stores.watched.overdue_with_key_of(&claim, now_ms).find(is_overtaken)?;
        Some((first, EnqueueError::KeyInDoubt { exit: claim.exit, key: claim.key }))
    })
}

/// Refuses a message that would overtake an earlier one with its key.
pub(super) fn check_resend(
    message: &DeviceMessage,
    route: impl Fn() -> Route,
    stores: &Stores,
    now_ms: u64,
) -> Result<(), EnqueueError> {
    find_overtaken(message, route, stores, now_ms).map_or(Ok(()), |(_, error)| Err(error))
}

/// Does that for a message that is about to be written. A device learns only a reason code, so `status` has the explanation.
pub(in crate::core) fn admit_resend(
    message: &DeviceMessage,
    route: impl Fn(&Stores) -> Route,
    unit: &mut Unit<'_>,
) -> Result<(), EnqueueError> {
    let overtaken = find_overtaken(message, || route(unit.stores), unit.stores, unit.turn.now.wall_ms);
    let Some((first, error)) = overtaken else { return Ok(()) };
    let sender = name(&trail_of(message, None), message.descriptor.msg_id);
    let description = format!("{sender} for {} was refused: {error}", message.queue);
    tracing::warn!(what = description, "a resend could have overtaken its first message");
    unit.stores.watched.note_refused_resend(first, description);
    Err(error)
}

/// Describes a refused resend, for as long as it would be refused again.
pub(in crate::core) fn refused_resends_problem(stores: &Stores) -> Option<String> {
    let mut current =
        stores.watched.refused_resends().filter(|(first, _)| unanswered_route(*first, stores).is_some());
    let (_, description) = current.next()?;
    Some(match current.count() {
        0 => description.to_owned(),
        others => format!("{description}; the log has {others} more"),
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
