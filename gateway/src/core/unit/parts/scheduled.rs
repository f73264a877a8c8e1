//! Remembers the parts of message groups that wait for their time, because a device does not lack those.

use std::time::Duration;

use mq_wire::MsgId;
use mqe::area::DeliveryView;
use mqe::{DeviceMessage, DeviceName};
use serde::{Deserialize, Serialize};

use super::part::Position;
use super::{DAY_S, STEP_RECORDS};
use crate::core::exit_state::{DeviceKey, Note, NoteTable};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// The time that a due part may take to reach its device's queue.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(30);
/// The number of scheduled copies of one part that are considered.
const COPIES_MAX: usize = 64;

/// The note about a scheduled part. Its value is the time, and except at a hub's members, also its MsgId.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScheduledPart {
    /// The [`DeviceKey`] of its destination, GroupId and position, and then its MsgId, because a part can be scheduled twice.
    key: Vec<u8>,
    /// `None` once it has been withdrawn.
    due_ms: Option<u64>,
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
        let ttl_s = part.due_ms.map_or(0, |due_ms| due_ms.saturating_sub(now_ms) / 1_000 + DAY_S);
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

    /// Checks the next notes, and returns the removals for the parts that have ended before their time.
    pub(in crate::core) fn find_withdrawn_parts(&mut self, now_ms: u64) -> Vec<ScheduledPart> {
        let start = std::mem::take(&mut self.partial_groups.schedule_cursor);
        let notes = self.exit_state.notes_from(NoteTable::ScheduledParts, start, STEP_RECORDS);
        if let Some(last) = notes.get(STEP_RECORDS - 1) {
            self.partial_groups.schedule_cursor.clone_from(&last.key);
        }
        let is_withdrawn = |(due_ms, held): (u64, Option<MsgId>)| {
            // A peer has no record of a part that has stayed behind.
            let has_ended = |view: DeliveryView| view.not_before_ms.is_some() && !view.is_scheduled;
            due_ms > now_ms && held.is_some_and(|msg_id| self.area.delivery(msg_id).is_ok_and(has_ended))
        };
        let withdrawn = notes.into_iter().filter(|note| decode(&note.value).is_some_and(is_withdrawn));
        withdrawn.map(|note| ScheduledPart { key: note.key, due_ms: None }).collect()
    }
}

fn key_for(to: DeviceName, group_id: &[u8], position: Position) -> Vec<u8> {
    DeviceKey { device: to.as_str(), rest: &[group_id, &position.to_bytes()].concat() }.to_bytes()
}

fn decode(value: &[u8]) -> Option<(u64, Option<MsgId>)> {
    let (due, held) = value.split_first_chunk()?;
    Some((u64::from_be_bytes(*due), held.try_into().ok().map(MsgId)))
}
