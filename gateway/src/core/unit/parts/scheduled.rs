//! Remembers the parts of message groups that wait for their time, because a device does not lack those.

use std::time::Duration;

use mqe::{DeviceMessage, DeviceName};
use serde::{Deserialize, Serialize};

use super::DAY_S;
use crate::core::exit_state::{DeviceKey, Note, NoteTable};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// The time that a due part may take to reach its device's queue.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScheduledPart {
    /// The [`DeviceKey`] of its destination and GroupId.
    key: Vec<u8>,
    due_ms: u64,
}

impl ScheduledPart {
    pub(in crate::core) fn of(to: DeviceName, message: &DeviceMessage) -> Option<Self> {
        let md = &message.descriptor;
        let due_ms = md.msg_flags.is_partial().then(|| message.not_before_ms())??;
        Some(Self { key: DeviceKey { device: to.as_str(), rest: &md.group_id.0 }.to_bytes(), due_ms })
    }
}

impl Unit<'_> {
    pub(in crate::core) fn note_scheduled_part(&mut self, part: &ScheduledPart) {
        let now_ms = self.turn.now.wall_ms;
        let state = &mut self.stores.exit_state;
        let known = state.note_in(NoteTable::ScheduledParts, &part.key, self.id, now_ms);
        if known.and_then(|due| decode_time(&due)) < Some(part.due_ms) {
            let value = &part.due_ms.to_be_bytes();
            let ttl_s = part.due_ms.saturating_sub(now_ms) / 1_000 + DAY_S;
            let note = Note { table: NoteTable::ScheduledParts, key: &part.key, value, ttl_s };
            state.stage_note(&note, self.id, now_ms);
        }
    }
}

impl Stores {
    /// Returns whether a part with this GroupId is scheduled for a device or one of its groups, or has just become due.
    pub(super) fn has_scheduled_part(
        &self,
        device: &DeviceName,
        group_id: &[u8],
        wait_max: Duration,
        now_ms: u64,
    ) -> bool {
        let since_ms = now_ms.saturating_sub(wait_max.min(RELEASE_TIME_MAX).as_millis() as u64);
        let is_awaited_by = |to: DeviceName| {
            let key = DeviceKey { device: to.as_str(), rest: group_id }.to_bytes();
            let due = self.exit_state.note(NoteTable::ScheduledParts, &key);
            due.and_then(|due| decode_time(&due)) > Some(since_ms)
        };
        self.exit_state.has_notes(NoteTable::ScheduledParts)
            && self.area.groups_of(device).map(|group| group.address).chain([*device]).any(is_awaited_by)
    }
}

fn decode_time(stored: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(stored.try_into().ok()?))
}
