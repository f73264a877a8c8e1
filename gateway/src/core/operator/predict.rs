//! Dry runs of operations on devices and messages. They borrow the core immutably, and use the checks of the
//! real operation.

use mqe::DeviceName;
use mqe::area::{Access, Role};

use super::moves::parse_peer;
use super::operate::{OperationError, OperationResult, PURGE_MAX};
use crate::core::event_loop::Core;
use crate::core::operator::scheduled::ScheduledBacklog;
use crate::schema::{DeviceToken, ParkAct, RemoveMode, human};

impl Core {
    /// Predicts a change that any known device accepts. `outcome` completes the sentence "device X would be".
    pub(crate) fn predict_change(&self, device: &str, outcome: &str) -> OperationResult {
        let device = self.resolve_device(device)?;
        self.stores.area.access_state(&device)?;
        Ok(vec![format!("device {device} would be {outcome}")])
    }

    pub(crate) fn predict_addition(&self, device: &str) -> OperationResult {
        self.check_addition(device)?;
        Ok(vec![format!("device {device} would be added")])
    }

    pub(crate) fn predict_enrolment(&self, devices: &[DeviceToken]) -> OperationResult {
        self.check_enrolment(devices)?;
        Ok(devices.iter().map(|token| format!("device {} would be enrolled", token.device)).collect())
    }

    pub(crate) fn predict_rotation(&self, devices: &[DeviceToken], at_once: bool) -> OperationResult {
        self.check_rotation(devices)?;
        let old = if at_once { ", and its old one would stop working" } else { "" };
        Ok(devices
            .iter()
            .map(|token| format!("device {} would get a new token{old}", token.device))
            .collect())
    }

    pub(crate) fn predict_abandonment(&self, device: &str) -> OperationResult {
        let role = self.stores.area.may_abandon(&self.resolve_device(device)?)?;
        let condition = if role == Role::Home { "" } else { ", unless the other gateway has completed it" };
        Ok(vec![format!("the move of device {device} would be abandoned{condition}")])
    }

    pub(crate) fn predict_drop(&self, source: &str, entry: &str) -> OperationResult {
        let id = self.damaged_entry(source, entry)?;
        Ok(vec![format!("entry {id} of the outbox for {source} would be dropped and its message lost")])
    }

    pub(crate) fn predict_removal(
        &self,
        device: &DeviceName,
        mode: RemoveMode,
        force: bool,
    ) -> Result<String, OperationError> {
        let access = self.stores.area.may_retire(device, mode.into(), force)?;
        let (messages, outcome) = (self.stored_message_count(device), mode.describe_outcome());
        Ok(match access {
            None => format!("device {device} would be removed"),
            Some(Access::Draining) => {
                format!(
                    "device {device} would be removed when its {} {outcome}",
                    human::count_with(messages, "message is", "messages are")
                )
            }
            Some(_) => format!(
                "device {device} would be removed, and its {} {outcome}",
                human::count(messages, "message")
            ),
        })
    }

    /// Like [`Self::predict_removal`], with any warning.
    pub(crate) fn predict_removal_by_operator(
        &self,
        device: &str,
        mode: RemoveMode,
        force: bool,
    ) -> OperationResult {
        let device = self.resolve_device(device)?;
        let removed = self.predict_removal(&device, mode, force)?;
        let scheduled = ScheduledBacklog::of(device, &self.stores).predict(mode)?;
        self.check_nothing_withheld(device, mode)?;
        Ok([removed].into_iter().chain(scheduled).chain(self.lost_gateway_warning(&device)).collect())
    }

    pub(crate) fn predict_purge(&self, device: &str) -> OperationResult {
        let device = self.resolve_device(device)?;
        let cleared = self.stores.area.may_clear(&device)?;
        let purged = format!(
            "{} ({} bytes) of device {device} would be purged",
            human::count(cleared.messages, "message"),
            cleared.bytes
        );
        let kept = (cleared.kept > 0)
            .then(|| format!("{} would be kept because they are in doubt or still arriving", cleared.kept));
        let scheduled = ScheduledBacklog::of(device, &self.stores).predict(RemoveMode::Purge)?;
        Ok([purged].into_iter().chain(scheduled).chain(kept).collect())
    }

    pub(crate) fn predict_adoption(&self, device: &str) -> OperationResult {
        let device = self.resolve_device(device)?;
        let (messages, is_known) = (self.stored_message_count(&device), self.stores.area.may_adopt(&device)?);
        let disabled =
            if is_known { "" } else { ", and disabled because its current token and state are not here" };
        let adopted = format!(
            "device {device} would be adopted with the {} stored here{disabled}",
            human::count(messages, "message")
        );
        Ok([adopted].into_iter().chain(self.lost_gateway_warning(&device)).collect())
    }

    pub(crate) fn predict_move(&self, device: &str, to: &str) -> OperationResult {
        let (device, to) = (self.resolve_device(device)?, parse_peer(to)?);
        let messages = self.stored_message_count(&device);
        let line = match self.stores.area.may_move(&device, to)? {
            true => format!(
                "device {device} would be moved to gateway {to} with its {}",
                human::count(messages, "message")
            ),
            false => {
                format!("nothing would change: the move of device {device} to gateway {to} has been ordered")
            }
        };
        Ok([line]
            .into_iter()
            .chain(ScheduledBacklog::of(device, &self.stores).describe_move(&self.stores.area))
            .collect())
    }

    pub(crate) fn predict_park(&self, act: ParkAct, name: Option<&str>) -> OperationResult {
        let named = name.map(|name| self.resolve_device(name)).transpose()?;
        let mut lines = Vec::new();
        for parked in
            self.stores.area.parked().filter(|parked| named.is_none_or(|named| named == parked.device))
        {
            let (device, all) = (parked.device, parked.messages as u64);
            let (messages, more) =
                (all.min(PURGE_MAX), if all > PURGE_MAX { "; more would remain" } else { "" });
            match act {
                ParkAct::Purge => lines.push(format!(
                    "{} for device {device} would be purged{more}",
                    human::count(messages, "message")
                )),
                ParkAct::Release if self.placement.is_gateway_name(&device) => lines.push(format!(
                    "{} parked under the gateway's name would be retried as originally addressed{more}",
                    human::count(messages, "message")
                )),
                ParkAct::Release => lines.push(format!(
                    "device {device} would be added with {} waiting",
                    human::count(all, "message")
                )),
            }
        }

        match named {
            Some(device) if lines.is_empty() => Err(OperationError::NothingParked(device)),
            _ => Ok(lines),
        }
    }
}
