//! Reports a device that is left with only some of a message's segments, or of a group's members (exactly-once.md#parts).
//!
//! A refusal is an incident at once, wherever it occurs. Everything else is derived from a stored record of what the device has
//! received.

mod coverage;
mod part;
mod record;
mod scheduled;
mod verdict;

use std::collections::BTreeMap;
use std::fmt::Display;

use mq_wire::{GroupId, MessageFlags, Mqmd, MsgType, Reason};
use mqe::area::Role;
use mqe::{DeviceMessage, DeviceName};
use serde::{Deserialize, Serialize};

use self::coverage::Lack;
use self::part::{Part, Position};
use self::record::PartsRecord;
use self::scheduled::ScheduleCheck;
use self::verdict::Verdict;
use super::Unit;
use super::stores::Stores;
use crate::core::exit_state::{DeviceKey, Note, NoteTable};
use crate::core::incidents::{IncidentKind, REPORTED_FOR};
use crate::core::turn::Turn;

pub(crate) use self::part::is_later_part;
pub(in crate::core) use self::part::needs_whole_part;
pub(crate) use self::scheduled::ScheduledPart;
pub(in crate::core) use self::verdict::EndWait;

const DAY_S: u64 = 86_400;
const WEEK_S: u64 = 7 * DAY_S;
const YEAR_S: u64 = 365 * DAY_S;
/// How long a record must be unchanged before it is judged, because further parts may be about to be read.
const QUIET_MS: u64 = 2_000;
/// The number of records that one step checks.
const STEP_RECORDS: usize = 1_000;
/// The properties in which JMS sends a message's type and group.
const JMS_PROPERTIES: [&str; 2] = ["mcd.Msd", "jms.Gid"];

#[derive(Debug, Default)]
pub(in crate::core) struct PartialGroups {
    /// The problems for `status`, by the key of their record.
    reported: BTreeMap<Vec<u8>, String>,
    /// The key with which the next step starts.
    cursor: Vec<u8>,
    schedule: ScheduleCheck,
}

/// The value of a note about one device and GroupId, as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
struct OpenGroup {
    parts: PartsRecord,
    sender: String,
    /// Whether JMS has put it, whose applications often mark no last member.
    is_jms: bool,
    changed_ms: u64,
    /// When a second group began in this round.
    restarted_ms: Option<u64>,
    /// Whether it is kept only for its report, and in case a further part follows.
    is_judged: bool,
    report: Option<Report>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Report {
    lack: Lack,
    until_ms: u64,
}

impl PartialGroups {
    pub(in crate::core) fn problem(&self) -> Option<String> {
        let (_, first) = self.reported.first_key_value()?;
        Some(match self.reported.len() {
            1 => first.clone(),
            count => format!("{first} (one of {count} such groups in the log)"),
        })
    }
}

impl Unit<'_> {
    /// Records a delivery in the unit that ends its message, so that it counts once.
    pub(in crate::core) fn note_delivered_part(&mut self, device: DeviceName, message: &DeviceMessage) {
        let Some((key, part, mut group)) = self.stores.open_group(device, message, self.turn) else { return };
        group.parts.add_received(part);
        if group.parts.has_several_starts() {
            group.restarted_ms.get_or_insert(group.changed_ms);
        }
        let ttl_s = if group.parts.is_complete() && group.parts.is_at_end() { 0 } else { YEAR_S };
        let note = Note { table: NoteTable::Parts, key: &key, value: &group.to_json(), ttl_s };
        self.stores.exit_state.stage_note(&note, self.id, self.turn.now.wall_ms);
    }
}

impl Stores {
    pub(crate) fn note_refused_part(&mut self, to: impl Display, md: &Mqmd, reason: Reason) {
        if let Some(start) = Position::of(md)
            && reason != Reason::SEGMENTS_NOT_SUPPORTED
        {
            let cause = format!("{start} (message {}) was not delivered, with reason {reason}", md.msg_id);
            let description = format!(
                "{}; for a group of devices, `deliveries show MESSAGE --missing` lists all that lack it",
                describe(to, md.group_id, cause)
            );
            self.incidents.push((IncidentKind::MissingPart, description));
        }
    }

    /// Learns from a marked last member that its sender marks them, even if no device ever gets this one.
    pub(in crate::core) fn note_end_mark(&mut self, message: &DeviceMessage, turn: &mut Turn) {
        if is_last_member(&message.descriptor) {
            self.set_marks_end(&sender_of(message), true, turn);
        }
    }

    pub(in crate::core) fn note_expired_part(
        &mut self,
        device: DeviceName,
        message: &DeviceMessage,
        turn: &mut Turn,
    ) {
        let Some((key, part, mut group)) = self.open_group(device, message, turn) else { return };
        group.parts.add_expired(part);
        if !self.store_group(&key, &group, YEAR_S, turn) {
            let description = describe(device, message.descriptor.group_id, Lack::Expired(part.start));
            self.incidents.push((IncidentKind::MissingPart, description));
        }
    }

    pub(in crate::core) fn has_open_groups(&self) -> bool {
        self.exit_state.has_notes(NoteTable::Parts)
            || self.exit_state.has_notes(NoteTable::ScheduledParts)
            || !self.partial_groups.reported.is_empty()
    }

    /// Checks the next records, and updates the problem in `status`.
    pub(in crate::core) fn check_open_groups(&mut self, wait: EndWait, turn: &mut Turn) {
        let start = std::mem::take(&mut self.partial_groups.cursor);
        let notes = self.exit_state.notes_from(NoteTable::Parts, start.clone(), STEP_RECORDS);
        let end = notes.get(STEP_RECORDS - 1).map(|last| [&last.key[..], &[0]].concat());
        let is_in_step = |key: &Vec<u8>| *key >= start && end.as_ref().is_none_or(|end| key < end);
        self.partial_groups.reported.retain(|key, _| !is_in_step(key));
        self.partial_groups.cursor = end.unwrap_or_default();

        for note in notes {
            if let Ok(group) = serde_json::from_slice(&note.value)
                && let Some(problem) = self.check_group(&note.key, group, wait, turn)
            {
                self.partial_groups.reported.insert(note.key, problem);
            }
        }
    }

    /// Advances a record's state, and returns its problem.
    fn check_group(
        &mut self,
        key: &[u8],
        mut group: OpenGroup,
        wait: EndWait,
        turn: &mut Turn,
    ) -> Option<String> {
        let now_ms = turn.now.wall_ms;
        let DeviceKey { device, rest } = DeviceKey::parse(key)?;
        let device = DeviceName::parse_name_or_class(device).ok()?;
        let problem = |lack: Lack| {
            // A whole group leaves no record, because a repeat of its parts looks like the next group without the others.
            let cause =
                format!("{lack}, unless its sender has only repeated parts of a group that was whole");
            describe(device, GroupId(rest.try_into().unwrap_or_default()), cause)
        };
        let view = self.area.device(&device);
        let role = view.as_ref().and_then(|view| Some(view.moving.as_ref()?.role)).unwrap_or_default();
        // The device has been removed, or has taken its records to another gateway.
        if role == Role::Away || view.is_none() && group.parts.has_received() {
            self.store_group(key, &group, 0, turn);
            return None;
        }

        let is_due = !group.is_judged
            && group.changed_ms + QUIET_MS <= now_ms
            && role == Role::Home
            && !self.area.has_pending_reports(&device);
        let verdict = if is_due { self.judge(&group, &device, rest, wait, turn) } else { Verdict::TooEarly };
        match verdict {
            Verdict::TooEarly => {}
            Verdict::Whole
                if group.parts.is_complete() || group.parts.is_whole() && group.parts.is_at_end() =>
            {
                self.store_group(key, &group, 0, turn);
                return None;
            }
            // The rest of a resend may follow.
            Verdict::Whole => {
                group.close_round(group.report.filter(|_| !group.parts.is_whole()));
                self.store_group(key, &group, WEEK_S, turn);
            }
            Verdict::Unknown => {
                group.close_round(None);
                self.store_group(key, &group, DAY_S, turn);
            }
            Verdict::Lacks(lack) => {
                // A long group is reported once for its gap, and not for each part that follows.
                let known = group.report.filter(|report| report.lack == lack && !group.parts.has_new_group());
                if known.is_none() {
                    tracing::warn!(kind = ?IncidentKind::MissingPart, what = problem(lack), "incident");
                }
                let until_ms = now_ms + REPORTED_FOR.as_millis() as u64;
                group.close_round(known.or(Some(Report { lack, until_ms })));
                // A letter that is retried later must not look like a new group without its start.
                self.store_group(key, &group, WEEK_S, turn);
            }
        }
        group.report.filter(|report| now_ms < report.until_ms).map(|report| problem(report.lack))
    }

    /// Returns a part with the key and record of its group, which must then be checked again.
    fn open_group(
        &mut self,
        device: DeviceName,
        message: &DeviceMessage,
        turn: &mut Turn,
    ) -> Option<(Vec<u8>, Part, OpenGroup)> {
        let md = &message.descriptor;
        let part = Part::of(message)?;
        let key = DeviceKey { device: device.as_str(), rest: &md.group_id.0 }.to_bytes();
        let stored = self.exit_state.note(NoteTable::Parts, &key);
        let mut group: OpenGroup =
            stored.and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_else(|| OpenGroup {
                sender: sender_of(message),
                is_jms: JMS_PROPERTIES.iter().any(|name| message.properties.get(name).is_some()),
                ..OpenGroup::default()
            });
        self.note_end_mark(message, turn);
        // The group may have begun on another queue.
        if is_last_member(md) {
            self.set_marks_end(&group.sender, true, turn);
        }
        group.changed_ms = turn.now.wall_ms;
        group.is_judged = false;
        Some((key, part, group))
    }

    /// Returns `false` if too many groups are stored.
    fn store_group(&mut self, key: &[u8], group: &OpenGroup, ttl_s: u64, turn: &mut Turn) -> bool {
        let note = Note { table: NoteTable::Parts, key, value: &group.to_json(), ttl_s };
        self.exit_state.commit_note(&note, turn.now.wall_ms, &mut turn.batch)
    }

    /// Returns whether a sender's groups have a marked last member, if that is known.
    fn marks_end(&self, sender: &str) -> Option<bool> {
        Some(*self.exit_state.note(NoteTable::EndMarks, sender.as_bytes())? == [1])
    }

    fn set_marks_end(&mut self, sender: &str, marks_end: bool, turn: &mut Turn) {
        if self.marks_end(sender) != Some(marks_end) {
            let value = &[marks_end.into()];
            let note = Note { table: NoteTable::EndMarks, key: sender.as_bytes(), value, ttl_s: YEAR_S };
            self.exit_state.commit_note(&note, turn.now.wall_ms, &mut turn.batch);
        }
    }
}

impl OpenGroup {
    fn close_round(&mut self, report: Option<Report>) {
        self.parts.close_round();
        self.restarted_ms = None;
        self.is_judged = true;
        self.report = report;
    }

    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

fn is_last_member(md: &Mqmd) -> bool {
    md.msg_flags.contains(MessageFlags::LAST_MSG_IN_GROUP) && md.msg_type != MsgType::REPORT
}

/// Returns the queue, user and application of a message.
fn sender_of(message: &DeviceMessage) -> String {
    let md = &message.descriptor;
    format!("{} {} {}", message.queue, md.user_identifier.text(), md.put_appl_name.text())
}

fn describe(to: impl Display, group: GroupId, cause: impl Display) -> String {
    format!(
        "{to} may have only a part of the message group or segmented message {group}: {cause}; if it still does, retry any dead letter, or send the \
         whole again, with a new key if it passes `deduplicate`"
    )
}
