//! The core's part of the `route` command: describes what would happen to a message at its destination.

use mq_wire::{QMgrName, QName};
use mqe::DeviceName;
use mqe::area::{DeviceView, MoveView, Role};
use mqe::slots::Slot;
use qmgr::RouteOutcome;

use super::Placement;
use super::control::{is_cancel_queue, rollout_request};
use crate::core::unit::stores::Stores;
use crate::schema::human;

impl Placement {
    /// Describes what would happen to a message for a device.
    pub(crate) fn describe_device_route(&self, device: &DeviceName, stores: &Stores) -> String {
        match stores.area.device(device) {
            Some(DeviceView { moving: Some(MoveView { role: Role::Away, peer, .. }), .. }) => {
                format!("device {device} was moved to gateway {peer}: the message is forwarded there")
            }
            Some(view) if !view.standing.access.takes_messages() => format!(
                "device {device} is {} and does not accept messages: undelivered",
                view.standing.access.name()
            ),
            Some(view) => {
                format!("device {device} is known and has {} waiting", human::count(view.waiting, "message"))
            }
            None if let Some(owner) =
                self.topology().owner(Slot::of(device)).filter(|_| !stores.area.owns(device)) =>
            {
                format!(
                    "the message goes to member {owner}; `devices show {device}` tells whether it has the device"
                )
            }
            None if stores.area.may_enrol(device) => {
                format!("device {device} is unknown and will be created by its first message")
            }
            None => format!("device {device} is unknown and no onboarding rule admits it: undelivered"),
        }
    }
}

/// Describes what would happen to a message for one of the gateway's own queues.
pub(crate) fn describe_gateway_queue_route(queue: &QName, stores: &Stores) -> String {
    if is_cancel_queue(queue) {
        return "the gateway cancels the message whose MsgId is in the data".to_owned();
    }
    if let Some((_, action)) = rollout_request(queue) {
        return format!("the gateway applies {action} to the message whose MsgId is in the data");
    }
    if let Some((device, queue)) = stores.tokens.find(queue) {
        return format!("the address is a reply token for queue {queue} of device {device}");
    }
    match stores.queue_manager.explain_route(*queue, QMgrName::BLANK).outcome {
        RouteOutcome::Local { queue } => {
            format!("the message is for the gateway's own local queue {queue}")
        }
        _ => format!("the message is for the gateway itself, which has no local queue {queue}: undelivered"),
    }
}
