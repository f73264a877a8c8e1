//! Remembers recent events that nobody was told about in a response, for `status`: a request that had no effect, or an
//! effect that nobody requested.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mqe::area::SenderMistake;
use qmgr::AccessRefusal;

use crate::clock;
use crate::core::devices::Devices;
use crate::core::devices::refusals::RefusedAction;
use crate::core::turn::format_time;
use crate::core::unit::stores::Stores;

/// How long `status` reports an incident.
const REPORTED_FOR: Duration = Duration::from_secs(3_600);

/// The kinds of incident. `status` has one line for each, so that a frequent kind cannot hide another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::core) enum IncidentKind {
    ScriptOverride,
    FailedStart,
    ReplacedUser,
    ReusedNumber,
    OldRepeat,
    IgnoredProperty,
    UnreadableHeader,
    UnconvertedText,
}

#[derive(Debug)]
struct Latest {
    description: String,
    at: Instant,
    wall_ms: u64,
    /// The number of incidents of this kind since the start.
    count: u64,
}

#[derive(Debug, Default)]
pub(in crate::core) struct Incidents(BTreeMap<IncidentKind, Latest>);

impl Incidents {
    pub(in crate::core) fn record(&mut self, kind: IncidentKind, description: String) {
        tracing::warn!(?kind, what = description, "incident");
        let now = clock::now();
        let count = self.0.get(&kind).map_or(0, |latest| latest.count) + 1;
        self.0.insert(kind, Latest { description, at: now.instant, wall_ms: now.wall_ms, count });
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        let now = clock::instant();
        self.0.values().filter(move |latest| now < latest.at + REPORTED_FOR).map(|latest| {
            let Latest { description, count, .. } = latest;
            let others = if *count > 1 {
                format!("; the last of {count} such cases in the log")
            } else {
                String::new()
            };
            format!("{description} ({}{others})", format_time(latest.wall_ms))
        })
    }
}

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
        _ => return None,
    })
}
