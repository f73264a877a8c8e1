//! The devices that have moved to a peer, and whose scheduled messages have yet to follow them.
//!
//! | key | value |
//! |---|---|
//! | `gZ` device | nothing |

use std::collections::BTreeSet;

use mqe::DeviceName;
use mqe::area::{Area, Role, Scheduled};
use store::{Batch, KeyedChange, Recovered};

const PREFIX: &[u8] = b"gZ";

#[derive(Debug, Default)]
pub(in crate::core) struct Departures(BTreeSet<DeviceName>);

impl Departures {
    pub(in crate::core) fn recover(recovered: &Recovered) -> Self {
        let names =
            recovered.keyed.iter().filter_map(|(key, _)| str::from_utf8(key.strip_prefix(PREFIX)?).ok());
        Self(names.filter_map(|name| DeviceName::new(name).ok()).collect())
    }

    pub(in crate::core) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::core) fn add(&mut self, device: DeviceName, area: &Area, batch: &mut Batch) {
        if area.scheduled_for(device).next().is_some() && self.0.insert(device) {
            batch.keyed(None, KeyedChange { key: key(&device), value: Some(Default::default()) });
        }
    }

    /// Forgets the devices that have no scheduled messages left here, or have returned.
    pub(in crate::core) fn remove_finished(&mut self, area: &Area, batch: &mut Batch) {
        let is_finished =
            |device: &DeviceName| area.scheduled_for(*device).next().is_none() || !is_away(device, area);
        for device in self.0.extract_if(.., is_finished) {
            batch.keyed(None, KeyedChange { key: key(&device), value: None });
        }
    }

    /// Iterates over the messages to forward now. Nothing holds them back in their device's queue, so they enter it only
    /// when the peer has taken all earlier ones.
    pub(in crate::core) fn next_messages(&self, area: &Area) -> impl Iterator<Item = Scheduled> {
        let is_idle = |device: &&DeviceName| area.device(device).is_some_and(|view| view.waiting == 0);
        self.0.iter().filter(is_idle).flat_map(|device| area.scheduled_for(*device))
    }
}

pub(in crate::core) fn is_away(device: &DeviceName, area: &Area) -> bool {
    area.device(device).and_then(|view| view.moving).is_some_and(|moving| moving.role == Role::Away)
}

fn key(device: &DeviceName) -> Vec<u8> {
    [PREFIX, device.trimmed()].concat()
}
