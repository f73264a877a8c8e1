//! The devices that move to a peer, and whose scheduled messages have yet to follow them.
//!
//! They follow when the move has ended, so that one gateway orders the device's messages until then, however long that
//! takes. Those that become due before the end, or just after it, go with the move. One that is put later follows too
//! if it is due among them, because two gateways could not keep them in order.
//!
//! | key | value |
//! |---|---|
//! | `gZ` device | the time of the last message that follows, big-endian |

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
    /// The devices whose moves have ended, with the time of the last message that follows. Only these are stored, because
    /// each connection begins a move again.
    ended: BTreeMap<DeviceName, u64>,
}

impl Departures {
    pub(in crate::core) fn recover(recovered: &Recovered) -> Self {
        let ended = recovered.keyed.iter().filter_map(|(key, value)| {
            let device = DeviceName::new(str::from_utf8(key.strip_prefix(PREFIX)?).ok()?).ok()?;
            Some((device, value[..].try_into().map_or(0, u64::from_be_bytes)))
        });
        Self { ended: ended.collect(), ..Self::default() }
    }

    pub(in crate::core) fn is_empty(&self) -> bool {
        self.ending.is_empty() && self.ended.is_empty()
    }

    pub(in crate::core) fn has_work(&self, area: &Area) -> bool {
        !self.ending.is_empty()
            || self.ended.iter().any(|(device, last_ms)| {
                area.scheduled_for(*device).next().is_some_and(|first| first.due_ms <= *last_ms)
            })
    }

    pub(in crate::core) fn on_begun(&mut self, device: DeviceName, area: &Area) {
        if area.scheduled_for(device).next().is_some() && has_role(&device, Role::Frozen, area) {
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
        if let Some(last) = area.scheduled_for(device).last() {
            self.ended.insert(device, last.due_ms);
            let value = Some(last.due_ms.to_be_bytes().to_vec().into());
            batch.keyed(None, KeyedChange { key: key(&device), value });
        }
    }

    /// Lets the moves end whose wait is over. Forgets the devices whose last message is due, or that have returned.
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

        let is_finished =
            |device: &DeviceName, last_ms: &mut u64| *last_ms < turn.now.wall_ms || !is_away(device, area);
        for (device, _) in self.ended.extract_if(.., is_finished) {
            turn.batch.keyed(None, KeyedChange { key: key(&device), value: None });
        }
    }

    /// Iterates over the messages to forward now. They pass through their device's queue, and enter it only when the peer
    /// has taken the earlier ones, so that they seldom become due there.
    pub(in crate::core) fn next_messages(&self, area: &Area) -> impl Iterator<Item = Scheduled> {
        let is_idle = |device| area.device(device).is_some_and(|view| view.waiting == 0);
        let idle = self.ended.iter().filter(move |(device, _)| is_idle(*device));
        idle.flat_map(|(device, last_ms)| area.scheduled_for(*device).take_while(|it| it.due_ms <= *last_ms))
    }
}

pub(in crate::core) fn is_away(device: &DeviceName, area: &Area) -> bool {
    has_role(device, Role::Away, area)
}

fn has_role(device: &DeviceName, role: Role, area: &Area) -> bool {
    area.device(device).and_then(|view| view.moving).is_some_and(|moving| moving.role == role)
}

fn key(device: &DeviceName) -> Vec<u8> {
    [PREFIX, device.trimmed()].concat()
}
