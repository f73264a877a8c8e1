//! Checks that no presence event is repeated, reordered, or missing between two others.

use std::collections::BTreeMap;

use super::{Model, Violation};
use crate::tests::simulation::feature::Feature;
use crate::tests::simulation::history::Event;

impl Model<'_> {
    pub(super) fn check_presence(&mut self) {
        let mut last_events = BTreeMap::new();
        let mut last_sequences = BTreeMap::new();
        for entry in self.history {
            let Event::Presence { device, event, sequence } = &entry.event else { continue };
            let previous = last_events.insert(device, event.as_str()).unwrap_or("removed");
            // Each member numbers its own events.
            let stream = self.scenario.has(Feature::Sharding).then_some(device);
            let last_sequence = last_sequences.insert(stream, *sequence).unwrap_or(0);
            let can_follow = matches!(
                (previous, event.as_str()),
                ("removed", "enrolled")
                    | ("connected", "disconnected")
                    | ("enrolled" | "disconnected", "connected" | "removed")
            );
            if !can_follow || *sequence <= last_sequence {
                let text = format!(
                    "presence of {device}: {event} {sequence} follows {previous} and {last_sequence}"
                );
                return self.violations.push(Violation { messages: Vec::new(), text });
            }
        }
    }
}
