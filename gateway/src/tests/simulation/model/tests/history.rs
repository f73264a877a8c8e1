//! Builds a history with times in seconds, for devices that hold one message and give up on it after five seconds.

use std::ops::Range;

use super::*;

#[must_use]
pub(super) struct Case {
    scenario: Scenario,
    history: Vec<Entry>,
    counters: Counters,
}

pub(super) fn case<const N: usize>(features: &[Feature], messages: [Message; N]) -> Case {
    let scenario = scenario(&messages, features, "messages_max = 1\nin_doubt_seconds_max = 5");
    Case { scenario, history: Vec::new(), counters: Counters::default() }
}

impl Case {
    pub(super) fn event(mut self, message: usize, at: u64, event: Event) -> Self {
        self.history.push(Entry { at: Duration::from_secs(at), message: Some(message), event });
        self
    }

    pub(super) fn global(mut self, at: u64, event: Event) -> Self {
        self.history.push(Entry { at: Duration::from_secs(at), message: None, event });
        self
    }

    /// Adds the put of a message, and its stay in the device store.
    pub(super) fn waits(self, message: usize, period: Range<u64>) -> Self {
        self.event(message, period.start, Event::SendStarted).stays(message, period)
    }

    pub(super) fn stays(self, message: usize, period: Range<u64>) -> Self {
        self.stays_at("gateway", message, period)
    }

    pub(super) fn stays_at(self, host: &'static str, message: usize, period: Range<u64>) -> Self {
        self.stays_in(host, Location::DeviceStore, message, period)
    }

    pub(super) fn stays_in(
        self,
        host: &'static str,
        location: Location,
        message: usize,
        period: Range<u64>,
    ) -> Self {
        let id = store::Id::from_u64(self.history.len() as u64);
        let written = Event::Written { host, id, location };
        self.event(message, period.start, written).event(message, period.end, Event::Deleted { host, id })
    }

    /// Adds a delivery to the first device.
    pub(super) fn arrives(self, message: usize, at: u64) -> Self {
        let recorded = Event::Recorded { device: Some(0), state: "delivered".to_owned() };
        self.event(message, at, READ).event(message, at, STORED).event(message, at, recorded)
    }

    pub(super) fn device_limits(mut self, limits: &str) -> Self {
        self.scenario.limits[0].devices = limits.to_owned();
        self
    }

    pub(super) fn counters(self, counters: Counters) -> Self {
        Self { counters, ..self }
    }

    #[track_caller]
    pub(super) fn accepts(self) {
        assert_eq!(self.violations(), "");
    }

    #[track_caller]
    pub(super) fn rejects(self, expected: &str) {
        let found = self.violations();
        assert!(found.contains(expected), "{found:?}, not {expected:?}");
    }

    /// Checks one rule in a history that is too short for the others.
    #[track_caller]
    pub(super) fn passes(self, violation: &str) {
        let found = self.violations();
        assert!(!found.contains(violation), "{found:?}");
    }

    fn violations(mut self) -> String {
        self.history.sort_by_key(|entry| entry.at);
        violations_in(&self.scenario, &self.history, self.counters)
    }
}
