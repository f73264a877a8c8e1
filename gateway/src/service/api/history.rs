//! The routes that return the history of a message or device, and the operators' actions in it.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use mqe::area::{DisconnectReason, Happening, HistoryEntry, Protocol, TraceEventKind};
use mqe::{DeviceId, DeviceName};

use super::messages;
use super::routes::Context;
use crate::audit::Actor;
use crate::core::CoreHandle;
use crate::schema::{Problem, Scope, TraceEvent, TraceReport, human};

pub(super) async fn trace(context: &Context, name: &str) -> Result<TraceReport, Problem> {
    let (key, device) = messages::parse_trace_subject(name);
    if key.is_none() {
        context.require_device(name).await?;
    }
    let core = &context.backend.core.live_connection().await?;
    let found = messages::search_history(core, key, device).await?;
    let mut found = found.ok_or_else(|| messages::unknown_trace_subject(name))?;
    let mut held_for = match key.filter(|_| found.events.is_empty()) {
        Some(key) => messages::find_device(core, key).await?,
        None => None,
    };
    if key.is_some() && context.scope().is_limited() {
        // The totals would count other devices, so the history begins with the events that can be checked.
        if found.totals.iter().map(|(_, count)| count).sum::<u64>() > found.events.len() as u64 {
            found.since_ms = found.events.first().map_or(found.since_ms, |event| event.at_ms);
        }
        keep_in_scope(core, context.scope(), &mut found.events).await?;
        found.totals = found.events.iter().map(|event| (event.happening, 1)).collect();
        held_for = in_scope(core, context.scope(), BTreeSet::from_iter(held_for)).await?.pop_first();
    }
    let mut totals = BTreeMap::<_, u64>::new();
    for (happening, count) in found.totals {
        *totals.entry(event_name(happening).0.to_owned()).or_default() += count;
    }
    let events = describe_all(found.events, context.scope());
    Ok(TraceReport {
        events_omitted: totals.values().sum::<u64>().saturating_sub(events.len() as u64),
        events,
        totals,
        held_for: held_for.map(|name| name.to_string()),
        history_since_ms: found.since_ms,
        history_events_max: found.events_max,
        cursor: found.cursor.to_string(),
    })
}

/// Removes the events of other devices, and those without a device.
pub(super) async fn keep_in_scope(
    core: &CoreHandle,
    scope: &Scope,
    events: &mut Vec<HistoryEntry>,
) -> Result<(), Problem> {
    if scope.is_limited() {
        let own = in_scope(core, scope, events.iter().filter_map(|event| event.device).collect()).await?;
        events.retain(|event| event.device.is_some_and(|device| own.contains(&device)));
    }
    Ok(())
}

/// Converts events. Only the first of a message has its queue, so the later ones get it from there.
pub(super) fn describe_all(entries: Vec<HistoryEntry>, scope: &Scope) -> Vec<TraceEvent> {
    let mut queues = BTreeMap::new();
    let mut events = Vec::from_iter(entries.into_iter().map(describe));
    for event in &mut events {
        match (&event.id, &mut event.queue) {
            (Some(id), Some(queue)) => _ = queues.insert(id.clone(), queue.clone()),
            (Some(id), queue) => *queue = queues.get(id).cloned(),
            // The queue manager of a put may be another device.
            (None, Some(to)) if scope.is_limited() => to.truncate(to.find('@').unwrap_or(to.len())),
            (None, _) => {}
        }
    }
    events
}

/// Adds a successful action, which began at `at_ms`, to the history of each device.
pub(super) async fn note_action(
    core: &CoreHandle,
    (actor, action): (&Actor, &str),
    devices: &[&str],
    at_ms: u64,
) {
    let devices = Vec::from_iter(devices.iter().filter_map(|id| DeviceId::new(id).ok()).map(|id| id.name()));
    // None of the parts can have a tab.
    let text = [Some(action), actor.operator.as_deref(), actor.note.as_deref()]
        .map(Option::unwrap_or_default)
        .join("\t");
    if !devices.is_empty() {
        // The audit trail has the action even if the core has stopped.
        _ = core.update(move |core, _| core.note_action(&devices, at_ms, &text)).await;
    }
}

async fn in_scope(
    core: &CoreHandle,
    scope: &Scope,
    devices: BTreeSet<DeviceName>,
) -> Result<BTreeSet<DeviceName>, Problem> {
    let scope = scope.clone();
    Ok(core
        .query(move |core| {
            devices.iter().copied().filter(|device| core.is_in_scope(&scope, device)).collect()
        })
        .await?)
}

/// Returns the name of an event, and its reason code.
fn event_name(happening: Happening) -> (&'static str, Option<NonZeroU16>) {
    let kind = match happening {
        Happening::Message(kind) => kind,
        Happening::Connected(_) => return ("connected", None),
        Happening::Disconnected(_) => return ("disconnected", None),
        Happening::Refused => return ("refused", None),
        Happening::Action => return ("operator_action", None),
        _ => return ("omitted", None),
    };
    match kind {
        TraceEventKind::Stored => ("stored", None),
        TraceEventKind::Parked => ("parked", None),
        TraceEventKind::Withdrawn => ("withdrawn", None),
        TraceEventKind::HandedOut => ("sent", None),
        TraceEventKind::WaitsAgain => ("waits_again", None),
        TraceEventKind::REPLACED => ("replaced", None),
        TraceEventKind::REDIRECTED => ("redirected", None),
        TraceEventKind::SEGMENT => ("segment_taken", None),
        TraceEventKind::CANCELLED => ("cancelled", None),
        TraceEventKind::Ended(outcome, reason) => (outcome.name(), reason),
        TraceEventKind::Discarded(None) => ("discarded_by_exit", None),
        TraceEventKind::Discarded(reason) => ("discarded", reason),
    }
}

fn describe(entry: HistoryEntry) -> TraceEvent {
    let (name, reason) = event_name(entry.happening);
    let device = entry.device.map(|device| device.to_string());
    let text = entry.text.as_deref().cloned();
    let from = entry.address.map(|address| format!(" from {address}")).unwrap_or_default();
    let mut event = TraceEvent {
        at_ms: entry.at_ms,
        event: name.to_owned(),
        id: entry.id.map(|id| id.to_string()),
        device_id: entry.device_id.map(|id| id.to_string()).filter(|id| Some(id) != device.as_ref()),
        device,
        reason: reason.map(u16::from),
        address: entry.address.map(|address| address.to_string()),
        ..TraceEvent::default()
    };
    match entry.happening {
        Happening::Connected(protocol) => {
            let (name, shown) = match protocol {
                Some(Protocol::Mqtt) => ("mqtt", "MQTT"),
                Some(Protocol::Http) => ("http", "HTTP"),
                _ => ("native", "the native protocol"),
            };
            event.protocol = Some(name.to_owned());
            event.text = Some(format!("over {shown}{from}"));
        }
        Happening::Disconnected(reason) => {
            event.cause = Some(reason.map_or("replaced", DisconnectReason::name).to_owned());
            event.text = Some(explain(reason).to_owned());
        }
        Happening::Refused => {
            // Some reasons have the address already.
            let with_address =
                |text: String| if text.contains(&from) { text } else { format!("{text} ({})", from.trim()) };
            event.text = text.map(with_address);
        }
        Happening::Action => describe_action(&text.unwrap_or_default(), &mut event),
        Happening::Omitted(count) => {
            event.count = Some(count);
            let events = human::count_with(count, "connection or refusal", "connections or refusals");
            event.text = Some(format!("{events}, because the device had too many"));
        }
        Happening::Message(TraceEventKind::Discarded(None) | TraceEventKind::SEGMENT) => event.text = text,
        _ => event.queue = text,
    }
    event
}

fn explain(reason: Option<DisconnectReason>) -> &'static str {
    match reason {
        None => "a newer connection with its id took over",
        Some(DisconnectReason::Lost) => "the connection was lost",
        Some(DisconnectReason::Timeout) => "it was silent for too long",
        Some(DisconnectReason::Error) => "the gateway closed the connection after an error",
        Some(DisconnectReason::Revoked) => "its token was revoked or replaced",
        Some(DisconnectReason::Disabled) => "it was disabled",
        Some(DisconnectReason::Moved) => "it is moving to another gateway",
        Some(DisconnectReason::Restart) => "the gateway was stopping",
        Some(_) => "the device closed the connection",
    }
}

fn describe_action(stored: &str, event: &mut TraceEvent) {
    let mut parts = stored.splitn(3, '\t').map(|part| Some(part.to_owned()).filter(|part| !part.is_empty()));
    event.action = parts.next().flatten();
    event.operator = parts.next().flatten();
    event.note = parts.next().flatten();
    let verb = match event.action.as_deref().unwrap_or_default() {
        "pause-device" => "paused",
        "resume-device" => "resumed",
        "disable-device" => "disabled",
        "enable-device" => "enabled",
        "revoke-device" => "revoked",
        "reset-device" => "reset",
        "add-device" => "added",
        "enrol-devices" => "enrolled",
        "import-passwords" => "given a password",
        "rotate-tokens" => "given a new token",
        "purge-device" => "messages deleted",
        "remove-message" => "a message deleted",
        "remove-device" => "removal started",
        "move-device" => "move started",
        "move-scheduled" => "move of scheduled messages started",
        "abandon-move" => "move cancelled",
        "add-to-group" => "added to a group",
        "remove-from-group" => "removed from a group",
        "resend-current" => "current messages sent again",
        "park" => "parked messages released",
        "redirect-parked" => "given parked messages",
        "send" => "a message sent",
        other => other,
    };
    let note = event.note.as_ref().map(|note| format!(": {note}")).unwrap_or_default();
    event.text = Some(format!("{verb} by {}{note}", event.operator.as_deref().unwrap_or("admin.token")));
}
