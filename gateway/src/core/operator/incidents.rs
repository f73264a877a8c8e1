//! Collects the incidents of a turn, and describes them.

use mqe::area::SenderMistake;
use qmgr::AccessRefusal;

use crate::core::devices::Devices;
use crate::core::devices::refusals::RefusedAction;
use crate::core::incidents::{IncidentKind, Incidents};
use crate::core::unit::stores::Stores;

/// Records the incidents that the queue manager and the device store have found.
pub(in crate::core) fn collect_incidents(
    devices: &mut Devices,
    incidents: &mut Incidents,
    stores: &mut Stores,
) {
    if let Some(AccessRefusal { user, asked, rule, remedy, .. }) = stores.queue_manager.take_replaced_user() {
        let grant = if remedy.is_empty() { remedy } else { format!("; to grant it: {remedy}") };
        let description = format!("user {:?} lacks the authority to {asked}, so {rule}{grant}", user.text());
        incidents.record(IncidentKind::ReplacedUser, description);
    }
    for (kind, description) in stores.incidents.drain(..) {
        incidents.record(kind, description);
    }
    for mistake in stores.area.take_mistakes() {
        let Some((kind, description)) = describe(&mistake) else { continue };
        if let SenderMistake::ReusedNumber { device, .. } = mistake {
            devices.refusals.record(device, RefusedAction::Put, &description);
        }
        incidents.record(kind, description);
    }
}

fn describe(mistake: &SenderMistake) -> Option<(IncidentKind, String)> {
    let remedy = |device, is_http: &bool| match is_http {
        true => "it must request a new incarnation".to_owned(),
        false => format!("`mqe-gateway devices reset {device}` gives it new numbers"),
    };
    Some(match mistake {
        SenderMistake::ReusedNumber { device, sequence, is_http } => (
            IncidentKind::ReusedNumber,
            format!(
                "device {device} reused the number {sequence} for another put, which was refused, so its state was \
                 probably restored from a backup: {}",
                remedy(device, is_http)
            ),
        ),
        SenderMistake::OldRepeat { device, sequence, is_http } => (
            IncidentKind::OldRepeat,
            format!(
                "device {device} used the old put number {sequence} again, which counted as an unverified repeat and \
                 was not stored; if its state was restored from a backup, {}",
                remedy(device, is_http)
            ),
        ),
        SenderMistake::IgnoredProperty { to, msg_id, name } => (
            IncidentKind::IgnoredProperty,
            format!(
                "message {msg_id} to {to} was accepted, but its property {name:?} has no effect: the gateway reads \
                 mqe_replace, mqe_summary, mqe_track, mqe_retain, mqe_not_before, mqe_result, mqe_waves and their settings, \
                 in a folder of properties"
            ),
        ),
        SenderMistake::UnreadableHeader { to, msg_id } => (
            IncidentKind::UnreadableHeader,
            format!(
                "message {msg_id} to {to} was accepted with an MQRFH2 header that cannot be parsed, so the properties \
                 in it have no effect and the device gets it as data: correct the application"
            ),
        ),
        SenderMistake::Outranked { msg_id, by } => (
            IncidentKind::OutrankedPut,
            format!(
                "message {msg_id} arrived after message {by} but has an earlier put time, so it does not replace that; \
                 that is right for an old dead letter, but if it is a new message, correct its sender's clock and put it again"
            ),
        ),
        _ => return None,
    })
}
