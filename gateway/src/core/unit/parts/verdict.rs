//! Decides whether the parts that a device lacks are missing, or may still arrive.

use std::time::Duration;

use mqe::DeviceName;

use super::OpenGroup;
use super::coverage::Lack;
use crate::core::turn::Turn;
use crate::core::unit::stores::Stores;

/// The longest time by which a source that is not running puts off a report.
const IDLE_SOURCE_WAIT_MS: u64 = 3_600_000;

/// The conditions under which the end of a group counts as missing.
#[derive(Debug, Clone, Copy)]
pub(in crate::core) struct EndWait {
    pub(in crate::core) wait_max: Duration,
    /// Whether all sources have been running for that time. Otherwise the rest may be on a transmission queue.
    pub(in crate::core) have_sources_run: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Verdict {
    TooEarly,
    Whole,
    Lacks(Lack),
    /// Nothing shows that the device should have more.
    Unknown,
}

impl Stores {
    pub(super) fn judge(
        &mut self,
        group: &OpenGroup,
        device: &DeviceName,
        group_id: &[u8],
        wait: EndWait,
        turn: &mut Turn,
    ) -> Verdict {
        let now_ms = turn.now.wall_ms;
        // Further groups with the same id must not put off the report. It waits only for the end of one.
        let since_ms = group.restarted_ms.filter(|_| group.parts.is_at_end()).unwrap_or(group.changed_ms);
        let overdue_ms = since_ms + wait.wait_max.as_millis() as u64;
        let grace_ms = if wait.have_sources_run { 0 } else { IDLE_SOURCE_WAIT_MS };
        let is_overdue = now_ms >= overdue_ms + grace_ms;
        // Only its later parts may show whether this is a resend or another group.
        if group.parts.is_restarting() && !is_overdue {
            return Verdict::TooEarly;
        }

        let may_have_parts = self.area.may_have_parts(device);
        let lack = match group.parts.lack() {
            Some(lack @ Lack::Expired(_)) => return Verdict::Lacks(lack),
            Some(Lack::Gap(at) | Lack::End(at))
                if self.is_scheduled(device, (group_id, at), wait.wait_max, now_ms) =>
            {
                return Verdict::TooEarly;
            }
            Some(lack) => lack,
            None if may_have_parts && (group.parts.is_complete() || !group.parts.has_received()) => {
                return Verdict::TooEarly;
            }
            None if group.parts.has_received() => return Verdict::Whole,
            None => return Verdict::Unknown,
        };

        let marks_end = self.marks_end(&group.sender);
        let has_end = group.parts.has_end_mark || marks_end == Some(true);
        let is_certain = match lack {
            // An endless group can outlive its record, and then seems to lack its start.
            Lack::Gap(at) => has_end || !at.is_first(),
            Lack::End(at) | Lack::Expired(at) => has_end || at.is_inside_member(),
        };

        let was_reported = group.report.is_some() && !group.parts.has_new_group();
        let is_lasting_gap = matches!(lack, Lack::Gap(_)) && (!may_have_parts || is_overdue);
        if is_certain && (was_reported || is_lasting_gap) {
            return Verdict::Lacks(lack);
        }
        if !is_overdue && !was_reported {
            return Verdict::TooEarly;
        }
        if !is_certain && (group.is_jms || marks_end.is_some() || was_reported) {
            return Verdict::Unknown;
        }

        if may_have_parts {
            return Verdict::TooEarly;
        }
        // Only the first group that looks endless is reported for a sender that has never marked an end.
        if !is_certain {
            self.set_marks_end(&group.sender, false, turn);
        }
        Verdict::Lacks(lack)
    }
}
