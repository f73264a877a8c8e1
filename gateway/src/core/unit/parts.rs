//! Reports a device that is left with only some of a message's segments, or of a group's members.

use std::fmt::Display;
use std::time::{Duration, Instant};

use mq_wire::{GroupId, MessageFlags, Mqmd, MsgType, Reason};
use mqe::DeviceName;

use super::stores::Stores;
use crate::core::exit_state::{Note, NoteTable};
use crate::core::incidents::IncidentKind;
use crate::core::turn::Turn;

const DAY_S: u64 = 86_400;
/// How long a later part waits for the expiry of the first, because their records are read in any order.
const FIRST_PART_WAIT: Duration = Duration::from_secs(2);
const WAITING_PARTS_MAX: usize = 100_000;
const FIRST_HAS_EXPIRED: &str = "its first part has expired";

/// The state of a group whose first part has expired. If all of the others expire too, the device has no part.
#[derive(Debug, Clone, Copy)]
enum ExpiredGroup {
    LastPartWaits = 0,
    LastPartExpired = 1,
    Forgotten = 2,
}

/// A part other than the first that has been delivered or has expired.
#[derive(Debug)]
pub(in crate::core) struct EndedPart {
    at: Instant,
    device: DeviceName,
    group: GroupId,
    is_last: bool,
    /// Its description, if it has expired.
    expired: Option<String>,
}

impl EndedPart {
    fn new(device: DeviceName, md: &Mqmd, expired: Option<String>, turn: &Turn) -> Self {
        Self { at: turn.now.instant, device, group: md.group_id, is_last: is_last(md), expired }
    }
}

impl Stores {
    pub(crate) fn note_refused_part(&mut self, to: impl Display, md: &Mqmd, reason: Reason) {
        if is_part(md) && reason != Reason::SEGMENTS_NOT_SUPPORTED {
            self.report_part(
                to,
                md.group_id,
                format!("{} was not delivered, with reason {reason}", describe(md)),
            );
        }
    }

    pub(in crate::core) fn note_expired_part(&mut self, device: DeviceName, md: &Mqmd, turn: &mut Turn) {
        if !is_part(md) {
            return;
        }
        if !is_first(md) {
            self.add_ended_part(EndedPart::new(device, md, Some(describe(md)), turn), turn);
        } else if !self.set_expired_group(&key_of(device, &md.group_id.0), ExpiredGroup::LastPartWaits, turn)
        {
            self.report_part(device, md.group_id, FIRST_HAS_EXPIRED);
        }
    }

    pub(in crate::core) fn note_delivered_part(&mut self, device: DeviceName, md: &Mqmd, turn: &mut Turn) {
        if !is_part(md) {
            return;
        }
        if !is_first(md) {
            self.add_ended_part(EndedPart::new(device, md, None, turn), turn);
        } else if let Some(key) = self.expired_group(device, md.group_id) {
            self.set_expired_group(&key, ExpiredGroup::Forgotten, turn);
        }
    }

    /// Checks the parts that have waited long enough, or all if the core `is_stopping`.
    pub(in crate::core) fn check_ended_parts(&mut self, is_stopping: bool, turn: &mut Turn) {
        let now = turn.now.instant;
        while let Some(part) =
            self.ended_parts.pop_front_if(|it| is_stopping || it.at + FIRST_PART_WAIT <= now)
        {
            self.check_part(part, turn);
        }
    }

    /// Reports the incomplete groups of a device that has left, because its new gateway does not know of them.
    pub(in crate::core) fn note_moved_parts(&mut self, device: DeviceName, turn: &mut Turn) {
        let state = [ExpiredGroup::LastPartWaits as u8];
        for key in self.exit_state.find_notes(NoteTable::ExpiredGroups, key_of(device, &[]), &state) {
            self.set_expired_group(&key, ExpiredGroup::Forgotten, turn);
            self.report_part(
                device,
                GroupId(key.last_chunk().copied().unwrap_or_default()),
                FIRST_HAS_EXPIRED,
            );
        }
    }

    fn add_ended_part(&mut self, part: EndedPart, turn: &mut Turn) {
        if self.expired_group(part.device, part.group).is_some()
            || self.ended_parts.len() == WAITING_PARTS_MAX
        {
            self.check_part(part, turn);
        } else {
            self.ended_parts.push_back(part);
        }
    }

    /// Reports a part whose outcome differs from that of the first.
    fn check_part(&mut self, EndedPart { device, group, is_last, expired, .. }: EndedPart, turn: &mut Turn) {
        match (self.expired_group(device, group), expired) {
            (None, Some(part)) => self.report_part(device, group, format!("{part} has expired")),
            (Some(key), None) => {
                self.set_expired_group(&key, ExpiredGroup::Forgotten, turn);
                self.report_part(device, group, FIRST_HAS_EXPIRED);
            }
            (Some(key), Some(_)) if is_last => {
                self.set_expired_group(&key, ExpiredGroup::LastPartExpired, turn);
            }
            _ => {}
        }
    }

    /// Returns the key of a group, if its first part has expired.
    fn expired_group(&self, device: DeviceName, group: GroupId) -> Option<Vec<u8>> {
        let key = key_of(device, &group.0);
        self.exit_state.has_note(NoteTable::ExpiredGroups, &key).then_some(key)
    }

    /// Returns `false` if too many groups are stored.
    fn set_expired_group(&mut self, key: &[u8], state: ExpiredGroup, turn: &mut Turn) -> bool {
        let ttl_s = match state {
            ExpiredGroup::LastPartWaits => 365 * DAY_S,
            // A part between the two may still wait.
            ExpiredGroup::LastPartExpired => 7 * DAY_S,
            ExpiredGroup::Forgotten => 0,
        };
        let note = Note { table: NoteTable::ExpiredGroups, key, value: &[state as u8], ttl_s };
        self.exit_state.commit_note(&note, turn.now.wall_ms, &mut turn.batch)
    }

    fn report_part(&mut self, to: impl Display, group: GroupId, cause: impl Display) {
        let description = format!(
            "{to} may have only a part of the message group or segmented message {group}: {cause}; if it still does, retry any dead letter, or send the \
             whole again, with a new key if it passes `deduplicate`; for a group of devices, `deliveries show MESSAGE --missing` lists all that lack a part"
        );
        self.incidents.push((IncidentKind::MissingPart, description));
    }
}

/// Returns whether a message continues a group or a segmented message.
pub(crate) fn is_later_part(md: &Mqmd) -> bool {
    is_part(md) && !is_first(md)
}

fn key_of(device: DeviceName, group_id: &[u8]) -> Vec<u8> {
    [device.trimmed(), b" ", group_id].concat()
}

fn is_part(md: &Mqmd) -> bool {
    md.msg_flags.is_partial() && md.msg_type != MsgType::REPORT && !(is_first(md) && is_last(md))
}

fn is_last(md: &Mqmd) -> bool {
    let has = |flags| md.msg_flags.contains(flags);
    (!has(MessageFlags::MSG_IN_GROUP) || has(MessageFlags::LAST_MSG_IN_GROUP))
        && (!has(MessageFlags::SEGMENT) || has(MessageFlags::LAST_SEGMENT))
}

fn is_first(md: &Mqmd) -> bool {
    md.msg_seq_number <= 1 && md.offset == 0
}

fn describe(md: &Mqmd) -> String {
    format!("number {} at offset {} (message {})", md.msg_seq_number, md.offset, md.msg_id)
}
