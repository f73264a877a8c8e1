//! Reports a device that is left with only some of a message's segments, or of a group's members.

use std::collections::BTreeSet;
use std::fmt::Display;

use mq_wire::{MessageFlags, Mqmd, MsgType, Reason};
use mqe::DeviceName;

use super::stores::Stores;
use crate::core::incidents::IncidentKind;

/// The number of groups that are remembered in each of two generations.
const GENERATION_MAX: usize = 50_000;

type GroupAtDevice = (DeviceName, [u8; 24]);

/// The groups whose first part has expired. If all of the others expire too, the device has no part.
#[derive(Debug, Default)]
pub(in crate::core) struct ExpiredGroups {
    newer: BTreeSet<GroupAtDevice>,
    older: BTreeSet<GroupAtDevice>,
}

impl ExpiredGroups {
    fn insert(&mut self, group: GroupAtDevice) {
        if self.newer.len() == GENERATION_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(group);
    }

    fn contains(&self, group: &GroupAtDevice) -> bool {
        self.newer.contains(group) || self.older.contains(group)
    }

    fn remove(&mut self, group: &GroupAtDevice) -> bool {
        self.newer.remove(group) | self.older.remove(group)
    }
}

impl Stores {
    pub(in crate::core) fn note_refused_part(&mut self, to: impl Display, md: &Mqmd, reason: Reason) {
        if is_part(md) && reason != Reason::SEGMENTS_NOT_SUPPORTED {
            self.report_part(to, md, format!("{} was not delivered, with reason {reason}", describe(md)));
        }
    }

    pub(in crate::core) fn note_expired_part(&mut self, device: DeviceName, md: &Mqmd) {
        if !is_part(md) {
            return;
        }
        let group = (device, md.group_id.0);
        if is_first(md) {
            self.expired_groups.insert(group);
        } else if !self.expired_groups.contains(&group) {
            self.report_part(device, md, format!("{} has expired", describe(md)));
        }
    }

    pub(in crate::core) fn note_delivered_part(&mut self, device: DeviceName, md: &Mqmd) {
        if is_part(md) && self.expired_groups.remove(&(device, md.group_id.0)) && !is_first(md) {
            self.report_part(device, md, "its first part has expired");
        }
    }

    fn report_part(&mut self, to: impl Display, md: &Mqmd, cause: impl Display) {
        let description = format!(
            "{to} may have only a part of the message group or segmented message {}: {cause}; retry any dead letter, or send the \
             whole again; for a group of devices, `deliveries show MESSAGE --missing` lists all that lack a part",
            md.group_id
        );
        self.incidents.push((IncidentKind::MissingPart, description));
    }
}

fn is_part(md: &Mqmd) -> bool {
    let has = |flags| md.msg_flags.contains(flags);
    let is_last = (!has(MessageFlags::MSG_IN_GROUP) || has(MessageFlags::LAST_MSG_IN_GROUP))
        && (!has(MessageFlags::SEGMENT) || has(MessageFlags::LAST_SEGMENT));
    md.msg_flags.is_partial() && md.msg_type != MsgType::REPORT && !(is_first(md) && is_last)
}

fn is_first(md: &Mqmd) -> bool {
    md.msg_seq_number <= 1 && md.offset == 0
}

fn describe(md: &Mqmd) -> String {
    format!("number {} at offset {} (message {})", md.msg_seq_number, md.offset, md.msg_id)
}
