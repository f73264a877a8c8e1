//! Converts a transmission queue message to a device message or a dead letter.

use std::sync::Arc;

use mq_wire::{Chars, Mqxqh, QMgrName, QName, Reader, Reason, field_text};
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::{ExitMessage, Trail};

use crate::clock;
use crate::core::{Delivery, EmittedPut, dead_letter, set_trail, split_xqh};

/// The settings needed to resolve a message's destination.
#[derive(Debug, Clone)]
pub(crate) struct AddressSettings {
    /// The queue manager that has the transmission queue.
    pub(crate) q_mgr: QMgrName,
    /// The names under which the gateway is addressed. The first is its primary name.
    pub(crate) names: Arc<[QMgrName]>,
    /// Whether grouped and segmented messages, which devices do not support, are treated as undeliverable.
    pub(crate) refuses_segments: bool,
}

/// Resolves the destination of a message that has run through the exits, from the queue and device now in its
/// MQXQH.
pub(crate) fn resolve_delivery(
    message: ExitMessage,
    addressing: &AddressSettings,
    original: &ExitMessage,
    expiry_ms: u64,
) -> Delivery {
    let undeliverable = |reason, detail: &str| Delivery::Undeliverable { reason, detail: detail.to_owned() };
    let outer_expiry = message.descriptor().expiry;
    let trail = trail_to_store(&message);
    let Some((mut xqh, payload)) = split_xqh(message) else {
        return undeliverable(Reason::XQH_ERROR, "the transmission queue header is missing or malformed");
    };
    if addressing.refuses_segments && xqh.msg_desc.msg_flags.is_partial() {
        return undeliverable(Reason::SEGMENTS_NOT_SUPPORTED, "grouped and segmented messages are refused");
    }
    let (queue, q_mgr) = (xqh.remote_q_name, addressing.q_mgr);
    let new_expiry = changed_expiry(original, xqh.msg_desc.expiry, outer_expiry);
    xqh.msg_desc.expiry = new_expiry.unwrap_or(-1);
    let mut message = DeviceMessage::from_mq(queue, q_mgr, &xqh.msg_desc, payload, clock::now().wall_ms);
    if new_expiry.is_none() {
        // The embedded descriptor has the lifetime at the time of the put, so the source's deadline applies
        // instead.
        message.expiry_ms = Some(expiry_ms).filter(|at| *at > 0);
    }
    set_trail(&mut message, trail.as_ref());
    let (via_queue, via_qmgr) = original_destination(original);
    let message = Box::new(message.with_via(via_queue, via_qmgr).with_extracted_properties());
    if addressing.names.contains(&xqh.remote_q_mgr_name) {
        return Delivery::Queue { message };
    }
    match DeviceName::parse_name_or_class(&field_text(xqh.remote_q_mgr_name.trimmed())) {
        Ok(device) => Delivery::Device { device, message },
        Err(error) => {
            let detail = format!("{} is not a valid device name: {error}", xqh.remote_q_mgr_name);
            undeliverable(Reason::UNKNOWN_REMOTE_Q_MGR, &detail)
        }
    }
}

/// Returns as much of a passed message's trail as a later dead letter needs.
fn trail_to_store(passed: &ExitMessage) -> Option<Trail> {
    let mut trail = passed.trail()?.clone();
    trail.first_id = None;
    trail.due_ms = None;
    if trail.destination() == passed.destination().ok() {
        trail.address = None;
    }
    Some(trail)
}

/// Redirects an emitted message whose "device" is one of these queue managers. An application's own message cannot take
/// this way, because it would be put with the gateway's rights.
pub(crate) fn resolve_emitted(
    delivery: Delivery,
    emitted: &ExitMessage,
    queue_managers: &[QMgrName],
) -> Delivery {
    match delivery {
        Delivery::Device { device, message } if queue_managers.contains(&device.queue_manager()) => {
            let message = message.with_via(QName::BLANK, QMgrName::BLANK);
            Delivery::Emitted(Box::new(EmittedPut {
                q_mgr: device.queue_manager(),
                message,
                may_emit: emitted.may_emit(),
            }))
        }
        delivery => delivery,
    }
}

/// Completes the address of a discarded message that its exit's section keeps on a queue.
pub(crate) fn address_to_origin(emitted: &mut ExitMessage, origin: QMgrName) {
    if emitted.may_emit().is_some()
        && let Ok(mut header) = emitted.xqh_mut()
        && header.remote_q_mgr_name.is_blank()
    {
        header.remote_q_mgr_name = origin;
    }
}

/// Returns the expiry that an exit has set, if any. The application's descriptor takes precedence over the
/// transmission queue's.
fn changed_expiry(original: &ExitMessage, inner: i32, outer: i32) -> Option<i32> {
    // Only this field is decoded, because this runs for every message.
    const EXPIRY_OFFSET: usize = Mqxqh::MSG_DESC_OFFSET + 16;
    let mut reader =
        Reader::new(original.bytes().get(EXPIRY_OFFSET..).unwrap_or_default(), original.coding());
    if reader.field("MQMD", "Expiry").unwrap_or(-1) != inner {
        return Some(inner);
    }
    // `ExitMessage::wrap` copies the inner value to the outer descriptor, which is not a change.
    (outer != original.descriptor().expiry && outer != inner).then_some(outer)
}

/// Returns the queue and queue manager that the application originally addressed.
pub(crate) fn original_destination(original: &ExitMessage) -> (QName, QMgrName) {
    original
        .destination()
        .unwrap_or_else(|_| (QName(Chars::truncated(original.origin().source())), QMgrName::BLANK))
}

/// Converts a message that matches no device into one that can be parked. It keeps the original destination,
/// for a later retry or dead letter.
pub(crate) fn to_parkable(original: &ExitMessage, q_mgr: QMgrName) -> DeviceMessage {
    let letter = dead_letter(original, None, Reason::NONE);
    letter.to_message(letter.queue, q_mgr, clock::now().wall_ms)
}

#[cfg(test)]
mod tests {
    use mq_wire::{Ccsid, Encoding};
    use mqe_exits::testing::TestMessage;
    use mqe_exits::{Chain, ExitConfig, Registry, Verdict};

    use super::*;

    #[tokio::test]
    async fn rewritten_message_shares_the_payload() {
        let name = QMgrName::new("GATE1").unwrap();
        let addressing = AddressSettings { q_mgr: name, names: [name].into(), refuses_segments: false };
        let exits = ["destination-rewrite", "header-stamp"].map(ExitConfig::new).into();
        let chain = Chain::start(&Registry::with_shipped(), exits, [name], None).await.unwrap();
        let original = TestMessage::to("Q%DEV1", "GATE1").payload("data").build();
        let Some(Verdict::Pass(passed)) = chain.run(vec![original.clone()]).await.pop() else {
            panic!("refused")
        };
        let Delivery::Device { device, message } = resolve_delivery(passed, &addressing, &original, 0) else {
            panic!("not for a device")
        };
        assert_eq!(device.as_str(), "DEV1");
        assert!(std::ptr::eq(&*message.payload, original.payload().unwrap()));
    }

    #[test]
    fn exit_can_change_expiry() {
        const DEADLINE_MS: u64 = 5;
        type Exit = fn(&mut ExitMessage);
        let name = QMgrName::new("QM1").unwrap();
        let addressing = AddressSettings { q_mgr: name, names: [name].into(), refuses_segments: false };
        let mut original = TestMessage::to("Q", "DEV1")
            .coded(Encoding::BIG, Ccsid(500))
            .descriptor(|md| md.expiry = 900)
            .build();
        original.descriptor_mut().expiry = 300;
        let expiry_ms = |exit: Exit| {
            let mut message = original.clone();
            exit(&mut message);
            match resolve_delivery(message, &addressing, &original, DEADLINE_MS) {
                Delivery::Device { message, .. } => message.expiry_ms,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(expiry_ms(|_| {}), Some(DEADLINE_MS));
        let rebuild: Exit = |old| *old = ExitMessage::wrap(old.origin().clone(), &old.xqh().unwrap(), b"new");
        assert_eq!(expiry_ms(rebuild), Some(DEADLINE_MS));
        assert_eq!(expiry_ms(|message| message.xqh_mut().unwrap().msg_desc.expiry = -1), None);
        let inner: Exit = |message| message.xqh_mut().unwrap().msg_desc.expiry = 10;
        for exit in [inner, |message| message.descriptor_mut().expiry = 10] {
            let (before, at, after) = (clock::now().wall_ms, expiry_ms(exit).unwrap(), clock::now().wall_ms);
            assert!((before + 1_000..=after + 1_000).contains(&at), "{at}");
        }
    }
}
