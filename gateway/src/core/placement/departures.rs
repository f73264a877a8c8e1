//! The moved devices whose scheduled messages an operator has sent after them.
//!
//! Otherwise a scheduled message stays at the gateway that took it, which alone can order it among the later puts there.
//!
//! | key | value |
//! |---|---|
//! | `gZ` device | empty |

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mq_wire::QMgrName;
use mqe::DeviceName;
use mqe::area::{Area, Role, Scheduled};
use store::{Batch, KeyedChange, Recovered};

use crate::clock;
use crate::core::turn::Turn;

const PREFIX: &[u8] = b"gZ";
/// The interval between requests to a peer that has not confirmed its support, and the time that it has to respond.
const ASK_INTERVAL: Duration = Duration::from_secs(3);
/// Why a peer ignores what version 0.1.14 does not know.
pub(in crate::core) const OLDER_PEER: &str = "it needs a newer version or `ha upgrade`";

#[derive(Debug, Default)]
pub(in crate::core) struct Departures {
    devices: BTreeMap<DeviceName, PeerSupport>,
    next_ask: Option<Instant>,
    /// The error of each peer whose last link failed.
    link_errors: BTreeMap<QMgrName, String>,
}

/// Whether the device's new gateway holds a message until its time. An older one would deliver it at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PeerSupport {
    Unknown { since: Instant },
    Confirmed,
    Missing,
}

impl Departures {
    pub(in crate::core) fn recover(recovered: &Recovered) -> Self {
        let devices = recovered
            .keyed
            .iter()
            .filter_map(|(key, _)| DeviceName::new(str::from_utf8(key.strip_prefix(PREFIX)?).ok()?).ok());
        let support = PeerSupport::Unknown { since: clock::instant() };
        Self { devices: devices.map(|device| (device, support)).collect(), ..Self::default() }
    }

    pub(in crate::core) fn is_empty(&self) -> bool {
        self.devices.is_empty()
    }

    pub(in crate::core) fn has_work(&self) -> bool {
        self.confirmed().next().is_some()
    }

    pub(in crate::core) fn start(&mut self, device: DeviceName, batch: &mut Batch) {
        self.devices.entry(device).or_insert(PeerSupport::Unknown { since: clock::instant() });
        self.next_ask = None;
        batch.keyed(None, KeyedChange { key: key(&device), value: Some(Vec::new().into()) });
    }

    pub(in crate::core) fn on_response(&mut self, device: &DeviceName, holds_scheduled: bool) {
        if let Some(support) = self.devices.get_mut(device) {
            *support = if holds_scheduled { PeerSupport::Confirmed } else { PeerSupport::Missing };
        }
    }

    pub(in crate::core) fn link_error(&self, peer: QMgrName) -> Option<&str> {
        self.link_errors.get(&peer).map(String::as_str)
    }

    pub(in crate::core) fn set_link_error(&mut self, peer: QMgrName, error: Option<String>) {
        self.link_errors.remove(&peer);
        self.link_errors.extend(error.map(|error| (peer, error)));
    }

    /// Forgets the finished requests, and asks the peers that have not confirmed their support.
    pub(in crate::core) fn step(&mut self, area: &mut Area, turn: &mut Turn) {
        let should_ask = self.next_ask.is_none_or(|at| at <= turn.now.instant);
        let is_over = |device: &DeviceName, support: &mut PeerSupport| {
            (should_ask || *support == PeerSupport::Confirmed) && !is_pending(device, area)
        };
        for (device, _) in self.devices.extract_if(.., is_over) {
            turn.batch.keyed(None, KeyedChange { key: key(&device), value: None });
        }

        if should_ask {
            self.next_ask = Some(turn.now.instant + ASK_INTERVAL);
            for (device, _) in self.devices.iter().filter(|(_, support)| **support != PeerSupport::Confirmed)
            {
                area.ask_peer(turn.mqe_now(), device);
            }
        }
    }

    /// Returns the devices whose requests wait for a peer, by that peer and the cause.
    pub(in crate::core) fn stalled(&self, area: &Area) -> BTreeMap<(QMgrName, &str), Vec<DeviceName>> {
        let now = clock::instant();
        let mut stalled = BTreeMap::<_, Vec<_>>::new();
        for (device, support) in self.devices.iter().filter(|(device, _)| is_pending(device, area)) {
            let Some(moving) = area.device(device).and_then(|view| view.moving) else { continue };
            let cause = match (*support, self.link_errors.get(&moving.peer)) {
                // Its messages are in its queue, so any trouble is that of a stalled move.
                (PeerSupport::Confirmed, _) => continue,
                _ if area.lost_gateway_of(device).is_some() => "it is no longer a peer",
                (_, Some(error)) => error,
                (PeerSupport::Missing, None) => OLDER_PEER,
                (PeerSupport::Unknown { since }, None) if now < since + ASK_INTERVAL => continue,
                (PeerSupport::Unknown { .. }, None) => "it has not responded",
            };
            stalled.entry((moving.peer, cause)).or_default().push(*device);
        }
        stalled
    }

    /// Iterates over the messages to forward now. They pass through their device's queue, and enter it only when the peer
    /// has taken the earlier ones, so that they seldom become due there.
    pub(in crate::core) fn next_messages(&self, area: &Area) -> impl Iterator<Item = Scheduled> {
        let idle =
            self.confirmed().filter(|device| area.device(device).is_some_and(|view| view.waiting == 0));
        idle.flat_map(|device| area.scheduled_for(device))
    }

    fn confirmed(&self) -> impl Iterator<Item = DeviceName> {
        self.devices
            .iter()
            .filter(|(_, support)| **support == PeerSupport::Confirmed)
            .map(|(device, _)| *device)
    }
}

pub(in crate::core) fn is_away(device: &DeviceName, area: &Area) -> bool {
    area.device(device).and_then(|view| view.moving).is_some_and(|moving| moving.role == Role::Away)
}

fn is_pending(device: &DeviceName, area: &Area) -> bool {
    is_away(device, area) && area.scheduled_for(*device).next().is_some()
}

fn key(device: &DeviceName) -> Vec<u8> {
    [PREFIX, device.trimmed()].concat()
}
