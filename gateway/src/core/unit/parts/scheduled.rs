//! Remembers the parts of message groups that wait for their time, because a device does not lack those. A part stays behind
//! when its device moves, so the peer is told of each change to its note.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mq_wire::{MsgId, QMgrName};
use mqe::area::{CopyState, Role};
use mqe::{DeviceMessage, DeviceName};
use serde::{Deserialize, Serialize};

use super::part::Position;
use super::{DAY_S, STEP_RECORDS, YEAR_S};
use crate::core::exit_state::{DeviceKey, MovingKeys, Note, NoteTable};
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// The time that a due part may take to reach its device's queue.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(30);
/// The number of scheduled copies of one part that are considered.
const COPIES_MAX: usize = 64;

/// The note about a scheduled part. Its value is the time, and except at a hub's members, also its MsgId. The time 0 marks a
/// withdrawal that a peer must learn of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScheduledPart {
    /// The [`DeviceKey`] of its destination, GroupId and position, and then its MsgId, because a part can be scheduled twice.
    key: Vec<u8>,
    /// `None` once it has been withdrawn.
    due_ms: Option<u64>,
}

/// The progress of the regular check of the notes.
#[derive(Debug, Default)]
pub(super) struct ScheduleCheck {
    /// The key with which the next step starts.
    cursor: Vec<u8>,
    /// The notes about moved devices that have been sent to their peers since the start or the last failure of a link.
    sent: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The devices with other notes, by their peers.
    unsent: BTreeMap<QMgrName, BTreeSet<DeviceName>>,
}

impl ScheduledPart {
    pub(in crate::core) fn of(to: DeviceName, message: &DeviceMessage) -> Option<Self> {
        let md = &message.descriptor;
        let mut key = key_for(to, &md.group_id.0, Position::of(md)?);
        key.extend(md.msg_id.0);
        Some(Self { key, due_ms: Some(message.not_before_ms()?) })
    }
}

impl Unit<'_> {
    /// Stores or removes a note. `held` is the part's MsgId if this store has it.
    pub(in crate::core) fn note_scheduled_part(&mut self, part: &ScheduledPart, held: Option<MsgId>) {
        let now_ms = self.turn.now.wall_ms;
        let mut value = part.due_ms.unwrap_or(0).to_be_bytes().to_vec();
        value.extend(held.iter().flat_map(|msg_id| msg_id.0));
        let ttl_s = match part.due_ms {
            None => 0,
            Some(0) => YEAR_S,
            Some(due_ms) => due_ms.saturating_sub(now_ms) / 1_000 + DAY_S,
        };
        let note = Note { table: NoteTable::ScheduledParts, key: &part.key, value: &value, ttl_s };
        self.stores.exit_state.stage_note(&note, self.id, now_ms);
    }
}

impl Stores {
    /// Returns whether a part is scheduled for a device or one of its groups, or has just become due.
    pub(super) fn is_scheduled(
        &self,
        device: &DeviceName,
        (group_id, position): (&[u8], Position),
        wait_max: Duration,
        now_ms: u64,
    ) -> bool {
        let since_ms = now_ms.saturating_sub(wait_max.min(RELEASE_TIME_MAX).as_millis() as u64);
        let is_awaited_by = |to: DeviceName| {
            let start = key_for(to, group_id, position);
            let notes = self.exit_state.notes_from(NoteTable::ScheduledParts, start.clone(), COPIES_MAX);
            let copies = notes.iter().take_while(|note| note.key.starts_with(&start));
            copies.filter_map(|note| decode(&note.value)).any(|(due_ms, _)| due_ms > since_ms)
        };
        self.exit_state.has_notes(NoteTable::ScheduledParts)
            && self.area.groups_of(device).map(|group| group.address).chain([*device]).any(is_awaited_by)
    }

    /// Checks the next notes, and returns the changes for the parts that have ended before their time.
    pub(in crate::core) fn check_scheduled_parts(
        &mut self,
        has_peers: bool,
        turn: &mut Turn,
    ) -> Vec<ScheduledPart> {
        let check = &mut self.partial_groups.schedule;
        let start = std::mem::take(&mut check.cursor);
        let notes = self.exit_state.notes_from(NoteTable::ScheduledParts, start, STEP_RECORDS);
        match notes.get(STEP_RECORDS - 1) {
            Some(last) => check.cursor.clone_from(&last.key),
            None => check.sent.retain(|key, _| self.exit_state.has_note(NoteTable::ScheduledParts, key)),
        }

        let mut changes = Vec::new();
        for note in notes {
            let device = DeviceKey::parse(&note.key).and_then(|key| DeviceName::new(key.device).ok());
            let device = device.filter(|_| has_peers);
            let peer = device.and_then(|device| self.remember_peer(&device, turn));
            let is_moving =
                device.and_then(|it| self.area.device(&it)?.moving).is_some_and(|it| it.role != Role::Home);
            if let Some(change) =
                self.early_end(&note.key, &note.value, is_moving || peer.is_some(), turn.now.wall_ms)
            {
                changes.push(change);
            } else if let Some((peer, device)) = peer.zip(device)
                && self.partial_groups.schedule.sent.get(&note.key) != Some(&note.value)
            {
                self.partial_groups.schedule.unsent.entry(peer).or_default().insert(device);
            }
        }
        changes
    }

    /// Remembers the peer of a device that has just moved, if it has notes.
    pub(in crate::core) fn note_move_of_parts(&mut self, device: &DeviceName, turn: &mut Turn) {
        if !self.exit_state.notes_about(NoteTable::ScheduledParts, device, |_, _| true).is_empty() {
            self.remember_peer(device, turn);
        }
    }

    pub(in crate::core) fn has_unsent_parts(&self, peer: &QMgrName) -> bool {
        self.partial_groups.schedule.unsent.contains_key(peer)
    }

    /// Returns the notes that a peer may lack. Each is returned once.
    pub(crate) fn take_unsent_parts(&mut self, peer: &QMgrName) -> MovingKeys {
        let ScheduleCheck { sent, unsent, .. } = &mut self.partial_groups.schedule;
        let mut notes = MovingKeys::default();
        for device in unsent.remove(peer).unwrap_or_default() {
            notes.extend(self.exit_state.notes_about(NoteTable::ScheduledParts, &device, |key, value| {
                sent.insert(key.to_vec(), value.to_vec()).is_none_or(|earlier| earlier != value)
            }));
        }
        notes
    }

    /// Has the notes sent again, because a link has failed.
    pub(in crate::core) fn forget_sent_parts(&mut self) {
        self.partial_groups.schedule.sent.clear();
    }

    /// Returns the peer to which a device has moved, even if the device has been removed or replaced here since.
    fn remember_peer(&mut self, device: &DeviceName, turn: &mut Turn) -> Option<QMgrName> {
        let table = NoteTable::PeersOfScheduled;
        let stored = self.exit_state.note(table, device.trimmed());
        let stored = stored.and_then(|name| QMgrName::new(str::from_utf8(&name).ok()?).ok());
        let Some(moving) = self.area.device(device).and_then(|view| view.moving) else { return stored };
        let peer = (moving.role == Role::Away).then_some(moving.peer);
        if peer != stored {
            let value = peer.as_ref().map_or(&[][..], |peer| peer.trimmed());
            let ttl_s = if peer.is_some() { 2 * YEAR_S } else { 0 };
            let note = Note { table, key: device.trimmed(), value, ttl_s };
            self.exit_state.commit_note(&note, turn.now.wall_ms, &mut turn.batch);
        }
        peer
    }

    /// Returns the change to a note, if this store has held its part and no longer does.
    fn early_end(&self, key: &[u8], value: &[u8], concerns_peer: bool, now_ms: u64) -> Option<ScheduledPart> {
        let (due_ms, held) = decode(value)?;
        // A peer has no record of a part that has stayed behind.
        let view = self.area.delivery(held?).ok()?;
        if due_ms <= now_ms || view.not_before_ms.is_none() || view.is_scheduled {
            return None;
        }
        let is_forwarded = !view.is_cancelled && view.counts[CopyState::Moved] > 0;
        let is_on_its_way = view.counts[CopyState::Waiting] + view.counts[CopyState::InDoubt] > 0;
        if concerns_peer && is_on_its_way {
            return None;
        }
        let due_ms = (concerns_peer && !is_forwarded).then_some(0);
        Some(ScheduledPart { key: key.to_vec(), due_ms })
    }
}

fn key_for(to: DeviceName, group_id: &[u8], position: Position) -> Vec<u8> {
    DeviceKey { device: to.as_str(), rest: &[group_id, &position.to_bytes()].concat() }.to_bytes()
}

fn decode(value: &[u8]) -> Option<(u64, Option<MsgId>)> {
    let (due, held) = value.split_first_chunk()?;
    Some((u64::from_be_bytes(*due), held.try_into().ok().map(MsgId)))
}
