//! Stores a message's [`Trail`] in its envelope, so that a later dead letter knows what the exits have done.

use mq_wire::QMgrName;
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{Stage, Trail};

/// Precedes the sender's name in place of JSON. Every unchanged message between devices has that trail, so it must be short.
const SENDER_MARK: &[u8] = b"<";

/// Returns the trail of a message, which is for `device` if that is known.
pub(crate) fn trail_of(message: &DeviceMessage, device: Option<&DeviceName>) -> Trail {
    let stored = message.annotation().and_then(|bytes| match bytes.strip_prefix(SENDER_MARK) {
        Some(sender) => Some(Trail::default().put_by(str::from_utf8(sender).ok()?, Stage::CheckedPut)),
        None => serde_json::from_slice(bytes).ok(),
    });
    let mut trail: Trail = stored.unwrap_or_default();
    // The address is not stored if it is the final one.
    if let Some(device) = device
        && trail.is_changed()
        && trail.address.is_none()
    {
        trail.set_address(message.queue, device.queue_manager());
    }
    trail
}

pub(crate) fn set_trail(message: &mut DeviceMessage, trail: Option<&Trail>) {
    let trail = trail.filter(|trail| **trail != Trail::default());
    message.set_annotation(trail.and_then(|trail| serde_json::to_vec(trail).ok()));
}

/// Sets the trail of a device's put that has passed the exits.
pub(crate) fn set_sender_trail(message: &mut DeviceMessage, sender: &DeviceName) {
    if message.annotation().is_none() {
        message.set_annotation(Some([SENDER_MARK, sender.trimmed()].concat()));
    } else {
        let trail = trail_of(message, None).put_by(sender.as_str(), Stage::CheckedPut);
        set_trail(message, Some(&trail));
    }
}

/// Replaces a gateway's names in the addresses that a message's dead letter would have. Returns whether it had one of them.
pub(crate) fn rename_gateway(
    message: &mut DeviceMessage,
    old_names: &[QMgrName],
    new_name: QMgrName,
) -> bool {
    let mut trail = trail_of(message, None);
    let in_trail = trail.destination().filter(|(_, q_mgr)| old_names.contains(q_mgr));
    if let Some((queue, _)) = in_trail {
        trail.set_address(queue, new_name);
        set_trail(message, Some(&trail));
    }
    let is_in_header = old_names.contains(&message.via_qmgr);
    if is_in_header {
        message.via_qmgr = new_name;
    }
    is_in_header || in_trail.is_some()
}
