//! Records the connections and refusals of each device within an allowance, so that one that reconnects all day cannot push
//! the others' events out of the history. It also tracks whether a device's connections deliver anything.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::History;
use super::event::{Event, Happening};
use crate::area::common::{DeviceNumber, Protocol};
use crate::area::registry::DisconnectReason;

/// A device can have this many connections recorded at once, and as many refusals.
const BURST: u32 = 16;
/// The time in which it earns another of each.
const REFILL_S: u32 = 900;
/// An HTTP device's requests are one connection until they are this far apart.
const HTTP_IDLE_S: u32 = 300;

/// The recent connections of a device. They are not stored, so they begin at the start.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct VisitView {
    /// The time since its last connection began or it last confirmed a message.
    pub idle_ms: u64,
    /// The number of connections that have found messages since it last confirmed one.
    pub unserved: u8,
    /// The time since the first of those.
    pub unserved_ms: u64,
    /// Whether it has been making HTTP requests.
    pub is_using_http: bool,
}

#[derive(Debug, Default)]
pub(super) struct Visits {
    /// By device number.
    devices: Vec<DeviceVisits>,
    omitted: BTreeMap<(DeviceNumber, Allowance), Omitted>,
}

/// Refusals have an allowance of their own, because any client can claim a device's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Allowance {
    Connections,
    Refusals,
}

/// Times are in Unix seconds.
#[derive(Debug, Clone, Copy, Default)]
struct DeviceVisits {
    /// When each allowance will be whole again.
    refilled_s: [u32; 2],
    active_s: u32,
    last_http_s: u32,
    unserved: u8,
    first_unserved_s: u32,
}

/// The events since an allowance ran out. The newest stay in memory, because they explain the device's state.
#[derive(Debug)]
struct Omitted {
    /// The number of those before `newest`.
    count: u32,
    newest: Event,
    last_end: Option<Event>,
}

impl Visits {
    fn of(&mut self, number: DeviceNumber) -> &mut DeviceVisits {
        let index = number.0 as usize;
        self.devices.resize(self.devices.len().max(index + 1), DeviceVisits::default());
        &mut self.devices[index]
    }

    pub(super) fn on_delivered(&mut self, number: DeviceNumber, now_ms: u64) {
        if let Some(visits) = self.devices.get_mut(number.0 as usize) {
            visits.active_s = (now_ms / 1_000) as u32;
            visits.unserved = 0;
        }
    }

    /// Returns whether a device keeps reconnecting beyond its allowance without a delivery.
    pub(super) fn is_looping(&self, number: DeviceNumber) -> bool {
        self.omitted.contains_key(&(number, Allowance::Connections))
            && self.devices.get(number.0 as usize).is_some_and(|visits| u32::from(visits.unserved) > BURST)
    }

    /// Iterates over the events of a device that are only in memory, each allowance's oldest first.
    pub(super) fn unrecorded(&self, number: DeviceNumber) -> impl Iterator<Item = Event> {
        let own = self.omitted.range((number, Allowance::Connections)..=(number, Allowance::Refusals));
        own.flat_map(move |(_, Omitted { count, newest, last_end })| {
            let mut events = Vec::from_iter(last_end.iter().chain([newest]).cloned());
            events.sort_by_key(|event| (event.at_ms, event != newest));
            let gap = (*count > 0).then(|| Event::new(events[0].at_ms, number, Happening::Omitted(*count)));
            gap.into_iter().chain(events)
        })
    }
}

impl History {
    /// Records a login. `has_messages` is whether the device is expected to confirm one now.
    pub(crate) fn record_connection(
        &mut self,
        number: DeviceNumber,
        (protocol, address): (Option<Protocol>, Option<IpAddr>),
        has_messages: bool,
    ) {
        let now_s = (self.now_ms / 1_000) as u32;
        let visits = self.visits.of(number);
        if protocol == Some(Protocol::Http) {
            if now_s < std::mem::replace(&mut visits.last_http_s, now_s) + HTTP_IDLE_S {
                return;
            }
        } else {
            visits.last_http_s = 0;
        }
        if visits.unserved == 0 {
            visits.first_unserved_s = now_s;
        }
        visits.unserved = if has_messages { visits.unserved.saturating_add(1) } else { 0 };
        visits.active_s = now_s;
        let event = Event::new(self.now_ms, number, Happening::Connected(protocol)).with_address(address);
        self.push_within(Allowance::Connections, event);
    }

    /// Records that a download has advanced, which shows that the device's connections deliver something.
    pub(crate) fn record_progress(&mut self, number: DeviceNumber) {
        self.visits.on_delivered(number, self.now_ms);
    }

    /// Records the end of a connection. Without a reason, a newer one has replaced it.
    pub(crate) fn record_disconnection(&mut self, number: DeviceNumber, reason: Option<DisconnectReason>) {
        let event = Event::new(self.now_ms, number, Happening::Disconnected(reason));
        match self.visits.omitted.get_mut(&(number, Allowance::Connections)) {
            Some(omitted) => omitted.last_end = Some(event),
            None => self.push(event),
        }
    }

    pub(crate) fn record_refusal(&mut self, number: DeviceNumber, address: Option<IpAddr>, text: &str) {
        let event = Event::new(self.now_ms, number, Happening::Refused).with_address(address);
        let text = self.texts.share(text);
        self.push_within(Allowance::Refusals, event.with_text(text));
    }

    pub(crate) fn visits(&self, number: DeviceNumber, now_ms: u64) -> Option<VisitView> {
        let visits = self.visits.devices.get(number.0 as usize).filter(|visits| visits.active_s > 0)?;
        Some(VisitView {
            idle_ms: now_ms.saturating_sub(u64::from(visits.active_s) * 1_000),
            unserved: visits.unserved,
            unserved_ms: now_ms.saturating_sub(u64::from(visits.first_unserved_s) * 1_000),
            is_using_http: now_ms / 1_000 < u64::from(visits.last_http_s + HTTP_IDLE_S),
        })
    }

    pub(crate) fn forget_device(&mut self, number: DeviceNumber) {
        for allowance in [Allowance::Connections, Allowance::Refusals] {
            self.visits.omitted.remove(&(number, allowance));
        }
    }

    fn push_within(&mut self, allowance: Allowance, event: Event) {
        if self.events_max == 0 {
            return;
        }
        let now_s = (self.now_ms / 1_000) as u32;
        let key = (event.number, allowance);
        let refilled_s = &mut self.visits.of(event.number).refilled_s[allowance as usize];
        // The upper bound matters if the clock was set back.
        *refilled_s = (*refilled_s).clamp(now_s, now_s + BURST * REFILL_S);
        if *refilled_s > now_s + (BURST - 1) * REFILL_S {
            if let Some(omitted) = self.visits.omitted.get_mut(&key) {
                omitted.count = omitted.count.saturating_add(1);
                omitted.newest = event;
            } else {
                self.visits.omitted.insert(key, Omitted { count: 0, newest: event, last_end: None });
            }
            return;
        }
        *refilled_s += REFILL_S;
        if let Some(omitted) = self.visits.omitted.remove(&key) {
            self.push(Event::new(
                event.at_ms,
                event.number,
                Happening::Omitted(omitted.count.saturating_add(1)),
            ));
        }
        self.push(event);
    }
}

#[cfg(test)]
mod tests {
    use super::super::{HistorySearch, TraceEventKind};
    use super::*;

    const START_MS: u64 = 1_800_000_000_000;

    fn story(history: &History, number: u32) -> Vec<Happening> {
        let found = history.search(HistorySearch::for_device(DeviceNumber(number))).found;
        found.iter().filter_map(Event::happening).collect()
    }

    #[test]
    fn device_that_reconnects_all_day_leaves_room_for_others() {
        let mut history = History::new(1_000, START_MS);
        history.record_connection(DeviceNumber(1), (None, None), false);
        for second in 0..86_400 {
            history.now_ms = START_MS + second * 1_000;
            history.record_connection(DeviceNumber(2), (None, None), true);
            history.record(DeviceNumber(2), store::Id::from_u64(1), TraceEventKind::HandedOut);
            history.record_refusal(DeviceNumber(2), None, "wrong token");
            let reason = if second < 86_399 { DisconnectReason::Lost } else { DisconnectReason::Timeout };
            history.record_disconnection(DeviceNumber(2), Some(reason));
        }
        assert_eq!(story(&history, 1), [Happening::Connected(None)]);
        let story = story(&history, 2);
        assert!(story.contains(&Happening::Disconnected(Some(DisconnectReason::Timeout))));
        let count = |event: &Happening| match event {
            Happening::Connected(_) | Happening::Refused => 1,
            Happening::Omitted(count) => *count,
            _ => 0,
        };
        assert_eq!(story.iter().map(count).sum::<u32>(), 2 * 86_400);
    }

    #[test]
    fn http_requests_are_one_connection_until_a_pause() {
        let mut history = History::new(1_000, START_MS);
        for minute in [0, 1, 5, 9, 20] {
            history.now_ms = START_MS + minute * 60_000;
            history.record_connection(DeviceNumber(1), (Some(Protocol::Http), None), true);
        }
        assert_eq!(story(&history, 1), [Happening::Connected(Some(Protocol::Http)); 2]);
        assert_eq!(history.visits(DeviceNumber(1), history.now_ms).unwrap().unserved, 2);
    }
}
