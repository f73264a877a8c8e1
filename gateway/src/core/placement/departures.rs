//! The devices that move to a peer, and whose scheduled messages have yet to follow them.
//!
//! They follow when the move has ended, so that one gateway orders the device's messages until then, however long that
//! takes. Those that become due before the end, or just after it, go with the move.
//!
//! | key | value |
//! |---|---|
//! | `gZ` device | nothing |

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mqe::DeviceName;
use mqe::area::{Area, Role, Scheduled};
use store::{Batch, KeyedChange, Recovered};

use crate::core::turn::Turn;

const PREFIX: &[u8] = b"gZ";
/// A message that is due this soon may not reach the peer in time by following its device.
const NEARLY_DUE_MS: u64 = 1_000;
/// The longest time for which such messages delay the end of a move. The device has no gateway meanwhile.
const DELAY_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(in crate::core) struct Departures {
    /// The devices whose queues are being transferred.
    begun: BTreeSet<DeviceName>,
    /// The devices whose moves are ready to end, with the time until which they wait.
    ending: BTreeMap<DeviceName, Instant>,
    /// The devices whose moves have ended. Only these are stored, because each connection begins a move again.
    ended: BTreeSet<DeviceName>,
}

impl Departures {
    pub(in crate::core) fn recover(recovered: &Recovered) -> Self {
        let names =
            recovered.keyed.iter().filter_map(|(key, _)| str::from_utf8(key.strip_prefix(PREFIX)?).ok());
        Self { ended: names.filter_map(|name| DeviceName::new(name).ok()).collect(), ..Self::default() }
    }

    pub(in crate::core) fn is_idle(&self) -> bool {
        self.ending.is_empty() && self.ended.is_empty()
    }

    pub(in crate::core) fn on_begun(&mut self, device: DeviceName, area: &Area) {
        if has_scheduled(device, area) && has_role(&device, Role::Frozen, area) {
            self.begun.insert(device);
        }
    }

    /// Returns whether the request that ends a move must be dropped. The move repeats it when its wait is over.
    pub(in crate::core) fn delay_end(&mut self, device: DeviceName, now: Instant) -> bool {
        if self.begun.remove(&device) {
            self.ending.insert(device, now + DELAY_MAX);
        }
        self.ending.contains_key(&device)
    }

    pub(in crate::core) fn on_ended(&mut self, device: DeviceName, area: &Area, batch: &mut Batch) {
        if has_scheduled(device, area) && self.ended.insert(device) {
            batch.keyed(None, KeyedChange { key: key(&device), value: Some(Default::default()) });
        }
    }

    /// Lets the moves end whose wait is over. Forgets the devices that have no scheduled messages left here, or have returned.
    pub(in crate::core) fn remove_finished(&mut self, area: &mut Area, turn: &mut Turn) {
        self.begun.retain(|device| has_role(device, Role::Frozen, area));
        self.ending.retain(|device, deadline| {
            let is_nearly_due = area
                .scheduled_for(*device)
                .next()
                .is_some_and(|first| first.due_ms <= turn.now.wall_ms + NEARLY_DUE_MS);
            let waits = *deadline > turn.now.instant && is_nearly_due && has_role(device, Role::Frozen, area);
            if !waits {
                area.extend_move(turn.mqe_now(), device);
            }
            waits
        });

        let is_finished = |device: &DeviceName| !has_scheduled(*device, area) || !is_away(device, area);
        for device in self.ended.extract_if(.., is_finished) {
            turn.batch.keyed(None, KeyedChange { key: key(&device), value: None });
        }
    }

    /// Iterates over the messages to forward now. They pass through their device's queue, and enter it only when the peer
    /// has taken the earlier ones, so that they seldom become due there.
    pub(in crate::core) fn next_messages(&self, area: &Area) -> impl Iterator<Item = Scheduled> {
        let is_idle = |device: &&DeviceName| area.device(device).is_some_and(|view| view.waiting == 0);
        self.ended.iter().filter(is_idle).flat_map(|device| area.scheduled_for(*device))
    }
}

pub(in crate::core) fn is_away(device: &DeviceName, area: &Area) -> bool {
    has_role(device, Role::Away, area)
}

fn has_role(device: &DeviceName, role: Role, area: &Area) -> bool {
    area.device(device).and_then(|view| view.moving).is_some_and(|moving| moving.role == role)
}

fn has_scheduled(device: DeviceName, area: &Area) -> bool {
    area.scheduled_for(device).next().is_some()
}

fn key(device: &DeviceName) -> Vec<u8> {
    [PREFIX, device.trimmed()].concat()
}
