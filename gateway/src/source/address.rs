//! Converts a transmission queue message to a device message or a dead letter.

use std::sync::Arc;

use mq_wire::{Chars, MessageFlags, Mqxqh, QMgrName, QName, Reader, Reason};
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::ExitMessage;

use crate::clock;
use crate::core::{DeadLetter, Delivery, dead_letter, split};

/// What addressing has to know.
#[derive(Debug, Clone)]
pub(crate) struct Addressing {
    /// The queue manager that has the transmission queue.
    pub(crate) q_mgr: QMgrName,
    /// The names under which the gateway is addressed; the first is its own.
    pub(crate) names: Arc<[QMgrName]>,
    /// Whether groups and segments, which devices do not know, are undelivered.
    pub(crate) refuses_segments: bool,
}

/// Where a message goes that came through the exits: queue and device are what its MQXQH says now.
pub(crate) fn delivery(
    message: ExitMessage,
    addressing: &Addressing,
    original: &ExitMessage,
    expiry_ms: u64,
) -> Delivery {
    let undeliverable = |reason, why: &str| Delivery::Undeliverable { reason, why: why.to_owned() };
    let Some((xqh, payload)) = split(message) else {
        return undeliverable(Reason::XQH_ERROR, "the transmission queue header is missing or malformed");
    };
    let flags = MessageFlags::SEGMENT | MessageFlags::LAST_SEGMENT | MessageFlags::MSG_IN_GROUP;
    if addressing.refuses_segments
        && xqh.msg_desc.msg_flags.intersects(flags | MessageFlags::LAST_MSG_IN_GROUP)
    {
        return undeliverable(Reason::SEGMENTS_NOT_SUPPORTED, "grouped and segmented messages are refused");
    }
    let (queue, q_mgr) = (xqh.remote_q_name, addressing.q_mgr);
    let mut message = DeviceMessage::from_mq(queue, q_mgr, &xqh.msg_desc, payload, clock::now().wall_ms);
    // The embedded descriptor has the expiry of the time of the put; what counts is when the store says it is over.
    message.expiry_ms = Some(expiry_ms).filter(|at| *at > 0);
    let (via_queue, via_qmgr) = addressed_to(original);
    let message = Box::new(message.with_via(via_queue, via_qmgr).with_properties_apart());
    if addressing.names.contains(&xqh.remote_q_mgr_name) {
        return Delivery::Queue { message };
    }
    match DeviceName::or_class(&xqh.remote_q_mgr_name.to_string()) {
        Ok(device) => Delivery::Device { device, message },
        Err(error) => {
            let why = format!("{} is not a valid device name: {error}", xqh.remote_q_mgr_name);
            undeliverable(Reason::UNKNOWN_REMOTE_Q_MGR, &why)
        }
    }
}

/// Where the application sent it: for those who look for it.
pub(crate) fn addressed_to(original: &ExitMessage) -> (QName, QMgrName) {
    // Only the names are decoded, because this runs for every message.
    let names = || {
        let mut reader = Reader::new(original.bytes().get(..Mqxqh::LENGTH)?, original.coding());
        reader.struc_id("MQXQH", Mqxqh::ID).ok()?;
        reader.field::<i32>("MQXQH", "Version").ok()?;
        Some((reader.field("MQXQH", "RemoteQName").ok()?, reader.field("MQXQH", "RemoteQMgrName").ok()?))
    };
    names().unwrap_or_else(|| (QName(Chars::cut(original.origin().source())), QMgrName::BLANK))
}

/// A message that is for no device, as one that can be parked: what is to be said of it later is in it.
pub(crate) fn parked_whole(original: &ExitMessage, q_mgr: QMgrName) -> DeviceMessage {
    let DeadLetter { queue, q_mgr: dead_q_mgr, md, body, .. } = dead_letter(original, None, Reason::NONE);
    DeviceMessage::from_mq(queue, q_mgr, &md, body, clock::now().wall_ms).with_via(queue, dead_q_mgr)
}
