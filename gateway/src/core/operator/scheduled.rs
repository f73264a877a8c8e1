//! An operator's commands on the scheduled messages of one device. A hub has them for the devices of all members.

use mqe::area::{Area, MessageView, Scheduled};
use mqe::{DeviceName, Uid};

use super::operate::OperationError;
use crate::core::placement::departures::is_away;
use crate::core::turn::{Turn, format_time};
use crate::core::unit::stores::Stores;
use crate::schema::{Advice, DeviceDiagnosis, RemoveMode, human};

/// The messages that are scheduled for a device, in the order in which they are due.
#[derive(Debug)]
pub(crate) struct ScheduledBacklog {
    device: DeviceName,
    messages: Vec<Scheduled>,
    has_moved: bool,
}

impl ScheduledBacklog {
    pub(crate) fn of(device: DeviceName, stores: &Stores) -> Self {
        Self {
            device,
            messages: stores.area.scheduled_for(device).collect(),
            has_moved: is_away(&device, &stores.area),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) fn has_uid(&self, uid: &str, stores: &Stores) -> bool {
        Uid::from_text(uid).is_some_and(|uid| self.views(stores).any(|view| view.uid == uid))
    }

    pub(crate) fn add_to(&self, found: &mut DeviceDiagnosis) {
        let Some(first) = self.messages.first() else { return };
        if found.scheduled > 0 {
            return;
        }
        found.scheduled = self.messages.len() as u64;
        found.remove_finding("empty");
        let messages = human::count_with(found.scheduled, "message is", "messages are");
        let fact = format!("{messages} scheduled for it, the first for {}", format_time(first.due_ms));
        found.note("scheduled", Advice::new(fact, &format!("; see `messages list {}`", found.device.id)));
    }

    /// Checks a removal, and describes what it would do.
    pub(crate) fn predict(&self, mode: RemoveMode) -> Result<Option<String>, OperationError> {
        self.describe(mode, "message would be", "messages would be")
    }

    /// Purges the messages, or returns them to the dead-letter queue. A draining device accepts no further message either.
    pub(crate) fn remove(
        self,
        mode: RemoveMode,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> Result<Option<String>, OperationError> {
        let done = self.describe(mode, "message is", "messages are")?;
        for scheduled in self.messages {
            match mode {
                RemoveMode::Purge => stores.area.cancel_scheduled(scheduled.id, &mut turn.batch),
                _ => stores.area.return_scheduled(scheduled, &mut turn.batch),
            }
        }
        Ok(done)
    }

    pub(super) fn views(&self, stores: &Stores) -> impl Iterator<Item = MessageView> {
        self.messages.iter().filter_map(|scheduled| stores.area.scheduled_view(scheduled.id))
    }

    /// Says which scheduled messages and waves a move leaves behind.
    pub(super) fn describe_move(&self, area: &Area) -> Vec<String> {
        let device = &self.device;
        let mut lines = Vec::new();
        if !self.is_empty() {
            let count =
                human::count_with(self.messages.len(), "scheduled message stays", "scheduled messages stay");
            lines.push(format!(
                "its {count} here until due; once applications put to the new gateway, run \
                 `devices move {device} --scheduled`"
            ));
        }

        let is_member = |address| area.group(&address).is_some_and(|group| area.is_member(&group, device));
        let unfinished = area.rollouts().filter(|(_, rollout)| rollout.ending().is_none());
        let rollouts =
            unfinished.filter_map(|(id, _)| area.kept_message(id)).filter(|it| is_member(it.address)).count();
        if rollouts > 0 {
            lines.push(format!(
                "it leaves {}: it gets no further wave from this gateway, so the new gateway needs the same put; \
                 see `deliveries list`",
                human::count(rollouts, "unfinished rollout")
            ));
        }

        let missed = area.scheduled_for_groups().filter(|it| is_member(it.address)).count();
        if missed > 0 {
            lines.push(format!(
                "it will miss {} to its groups, which the new gateway needs too: see \
                 `deliveries list --scheduled`",
                human::count(missed, "scheduled message")
            ));
        }
        lines
    }

    /// Checks that the messages can follow their device, and says that they will or would.
    pub(super) fn describe_departure(&self, auxiliary: &str) -> Result<String, OperationError> {
        if !self.has_moved {
            return Err(OperationError::NotMoved(self.device));
        }
        let count = human::count(self.messages.len(), "scheduled message");
        Ok(format!("{count} {auxiliary} follow device {}, if its new gateway can hold messages", self.device))
    }

    fn describe(&self, mode: RemoveMode, one: &str, several: &str) -> Result<Option<String>, OperationError> {
        let Self { device, ref messages, has_moved } = *self;
        let outcome = match mode {
            _ if messages.is_empty() => return Ok(None),
            RemoveMode::Refuse if has_moved => {
                return Err(OperationError::MovedWithoutScheduled { device, messages: messages.len() });
            }
            RemoveMode::Refuse => {
                return Err(OperationError::HasScheduled { device, messages: messages.len() });
            }
            RemoveMode::Purge => "purged",
            RemoveMode::Drain | RemoveMode::Return => "returned to the dead-letter queue",
        };
        let messages =
            human::count_with(messages.len(), &format!("scheduled {one}"), &format!("scheduled {several}"));
        Ok(Some(format!("{messages} {outcome} for device {device}")))
    }
}
