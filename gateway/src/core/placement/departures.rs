//! The moved devices whose scheduled messages an operator has sent after them.
//!
//! Otherwise a scheduled message stays at the gateway that took it, which alone can order it among the later puts there.
//!
//! | key | value |
//! |---|---|
//! | `gZ` device | empty |

use std::collections::BTreeMap;

use mqe::DeviceName;
use mqe::area::{Area, Role, Scheduled};
use store::{Batch, KeyedChange, Recovered};

use crate::core::turn::Turn;

const PREFIX: &[u8] = b"gZ";

#[derive(Debug, Default)]
pub(in crate::core) struct Departures(BTreeMap<DeviceName, PeerSupport>);

/// Whether the device's new gateway holds a message until its time. An older one would deliver it at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerSupport {
    Unknown,
    Confirmed,
    Missing,
}

impl Departures {
    pub(in crate::core) fn recover(recovered: &Recovered) -> Self {
        let devices = recovered
            .keyed
            .iter()
            .filter_map(|(key, _)| DeviceName::new(str::from_utf8(key.strip_prefix(PREFIX)?).ok()?).ok());
        Self(devices.map(|device| (device, PeerSupport::Unknown)).collect())
    }

    pub(in crate::core) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::core) fn has_work(&self) -> bool {
        self.confirmed().next().is_some()
    }

    pub(in crate::core) fn start(&mut self, device: DeviceName, batch: &mut Batch) {
        self.0.insert(device, PeerSupport::Unknown);
        batch.keyed(None, KeyedChange { key: key(&device), value: Some(Vec::new().into()) });
    }

    pub(in crate::core) fn on_response(&mut self, device: &DeviceName, holds_scheduled: bool) {
        if let Some(support) = self.0.get_mut(device) {
            *support = if holds_scheduled { PeerSupport::Confirmed } else { PeerSupport::Missing };
        }
    }

    /// Asks the peers that have not responded, and forgets the devices for which nothing more can be done.
    pub(in crate::core) fn step(&mut self, area: &mut Area, turn: &mut Turn) {
        let is_over = |device: &DeviceName, support: &mut PeerSupport| {
            *support == PeerSupport::Missing
                || !is_away(device, area)
                || area.scheduled_for(*device).next().is_none()
        };
        for (device, support) in self.0.extract_if(.., is_over) {
            if support == PeerSupport::Missing {
                tracing::warn!(%device, "its scheduled messages stay here until due, because its new gateway needs an upgrade");
            }
            turn.batch.keyed(None, KeyedChange { key: key(&device), value: None });
        }
        for (device, _) in self.0.iter().filter(|(_, support)| **support == PeerSupport::Unknown) {
            area.ask_peer(turn.mqe_now(), device);
        }
    }

    /// Iterates over the messages to forward now. They pass through their device's queue, and enter it only when the peer
    /// has taken the earlier ones, so that they seldom become due there.
    pub(in crate::core) fn next_messages(&self, area: &Area) -> impl Iterator<Item = Scheduled> {
        let idle =
            self.confirmed().filter(|device| area.device(device).is_some_and(|view| view.waiting == 0));
        idle.flat_map(|device| area.scheduled_for(device))
    }

    fn confirmed(&self) -> impl Iterator<Item = DeviceName> {
        self.0.iter().filter(|(_, support)| **support == PeerSupport::Confirmed).map(|(device, _)| *device)
    }
}

pub(in crate::core) fn is_away(device: &DeviceName, area: &Area) -> bool {
    area.device(device).and_then(|view| view.moving).is_some_and(|moving| moving.role == Role::Away)
}

fn key(device: &DeviceName) -> Vec<u8> {
    [PREFIX, device.trimmed()].concat()
}
