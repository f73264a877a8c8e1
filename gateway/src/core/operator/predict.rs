//! Dry runs of operations on devices and messages. They borrow the core immutably, and use the checks of the
//! real operation.

use mq_wire::QMgrName;
use mqe::DeviceName;
use mqe::area::{Access, Role};

use super::operate::PURGE_MAX;
use crate::core::event_loop::Core;
use crate::report::{ADOPT, DeviceToken, Operation, ParkAct, RemoveMode};

impl Core {
    /// Returns a sentence for each effect that an operation would have, or why it would be refused.
    pub(crate) fn predict(&self, operation: &Operation) -> Result<Vec<String>, String> {
        let change = |device: &str, what: &str| {
            let device = self.resolve_device(device)?;
            self.area.access_state(&device).map_err(|error| error.to_string())?;
            Ok(vec![format!("device {device} would be {what}")])
        };
        let each = |devices: &[DeviceToken], what: &str| {
            devices.iter().map(|DeviceToken { device, .. }| format!("device {device} would {what}")).collect()
        };
        match operation {
            Operation::RevokeDevice { device } => {
                change(device, "revoked, and locked out until it gets a new token")
            }
            Operation::DisableDevice { device, .. } => change(device, "disabled"),
            Operation::EnableDevice { device } => change(device, "enabled"),
            Operation::PauseDevice { device } => change(device, "paused"),
            Operation::ResumeDevice { device } => change(device, "resumed"),
            Operation::ResetDevice { device } => {
                change(device, "accepted with a new incarnation at its next login")
            }
            Operation::AddDevice { device } => {
                self.check_addition(device).map(|_| vec![format!("device {device} would be registered")])
            }
            Operation::EnrolDevices { devices } => {
                self.check_enrolment(devices).map(|_| each(devices, "be enrolled"))
            }
            Operation::RotateTokens { devices, at_once } => {
                let what = if *at_once {
                    "get a new token, and its old one would stop working"
                } else {
                    "get a new token"
                };
                self.check_rotation(devices).map(|_| each(devices, what))
            }
            Operation::RemoveDevice { device, mode, force } => {
                Ok(vec![self.predict_removal(&self.resolve_device(device)?, *mode, *force)?])
            }
            Operation::PurgeDevice { device } => self.predict_purge(&self.resolve_device(device)?),
            Operation::MoveDevice { device, to } => {
                Ok(vec![self.predict_move(&self.resolve_device(device)?, to)?])
            }
            Operation::AbandonMove { device } => {
                let role = self
                    .area
                    .may_abandon(&self.resolve_device(device)?)
                    .map_err(|error| error.to_string())?;
                let condition =
                    if role == Role::Home { "" } else { ", unless the other gateway has completed it" };
                Ok(vec![format!("the move of device {device} would be abandoned{condition}")])
            }
            Operation::DropEntry { source, entry } => {
                let id = self.damaged_entry(source, entry)?;
                Ok(vec![format!(
                    "entry {id} of the outbox for {source} would be dropped and its message lost"
                )])
            }
            Operation::Park { act, device } => self.predict_park(*act, device.as_deref()),
            Operation::Source { .. }
            | Operation::RemoveMessage { .. }
            | Operation::Reload { .. }
            | Operation::ReloadExits
            | Operation::ResolveChannel { .. } => Ok(Vec::new()),
        }
    }

    pub(in crate::core) fn predict_removal(
        &self,
        device: &DeviceName,
        mode: RemoveMode,
        force: bool,
    ) -> Result<String, String> {
        let access = self.area.may_retire(device, mode.into(), force).map_err(|error| error.to_string())?;
        let (messages, fate) = (self.held_count(device), mode.describe_outcome());
        Ok(match access {
            None => format!("device {device} would be removed"),
            Some(Access::Draining) => {
                format!("device {device} would be removed when its {messages} messages are {fate}")
            }
            Some(_) => format!("device {device} would be removed, and its {messages} messages {fate}"),
        })
    }

    fn predict_purge(&self, device: &DeviceName) -> Result<Vec<String>, String> {
        let cleared = self.area.may_clear(device).map_err(|error| error.to_string())?;
        let purged = format!(
            "{} messages ({} bytes) of device {device} would be purged",
            cleared.messages, cleared.bytes
        );
        let kept = (cleared.kept > 0)
            .then(|| format!("{} would be kept because they are in doubt or still arriving", cleared.kept));
        Ok([purged].into_iter().chain(kept).collect())
    }

    fn predict_move(&self, device: &DeviceName, to: &str) -> Result<String, String> {
        let messages = self.held_count(device);
        if to == ADOPT {
            let is_known = self.area.may_adopt(device).map_err(|error| error.to_string())?;
            let disabled =
                if is_known { "" } else { ", and disabled because its token and state did not arrive" };
            return Ok(format!(
                "device {device} would be adopted with the {messages} messages that are here{disabled}"
            ));
        }
        let to = QMgrName::new(to).map_err(|error| format!("{to}: {error}"))?;
        Ok(match self.area.may_move(device, to).map_err(|error| error.to_string())? {
            true => format!("device {device} would be moved to gateway {to} with its {messages} messages"),
            false => {
                format!("nothing would change: the move of device {device} to gateway {to} has been ordered")
            }
        })
    }

    fn predict_park(&self, act: ParkAct, name: Option<&str>) -> Result<Vec<String>, String> {
        let named = name.map(|name| self.resolve_device(name)).transpose()?;
        let mut lines = Vec::new();
        for parked in self.area.parked().filter(|parked| named.is_none_or(|named| named == parked.device)) {
            let (device, all) = (parked.device, parked.messages as u64);
            let (messages, more) =
                (all.min(PURGE_MAX), if all > PURGE_MAX { "; more would remain" } else { "" });
            match act {
                ParkAct::Purge => lines.push(format!("{messages} messages for device {device} would be purged{more}")),
                ParkAct::Release if self.is_own_name(&device) => lines.push(format!(
                    "{messages} messages parked under the gateway's name would be retried at their original destinations{more}"
                )),
                ParkAct::Release => lines.push(format!("device {device} would be registered with {all} messages waiting")),
            }
        }
        match named {
            Some(device) if lines.is_empty() => Err(format!("nothing is parked for device {device}")),
            _ => Ok(lines),
        }
    }
}
