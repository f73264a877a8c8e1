//! An operator's commands that move devices between gateways.

use mq_wire::QMgrName;
use mqe::DeviceName;
use mqe::area::{AdoptError, Role};

use super::operate::{OperationError, OperationResult};
use crate::core::event_loop::Core;
use crate::core::operator::scheduled::ScheduledBacklog;
use crate::core::turn::Turn;
use crate::schema::human;

/// The maximum number of stalled moves that `status` lists.
const PROBLEMS_MAX: usize = 10;

impl Core {
    pub(crate) fn move_device(&mut self, device: &str, to: &str, turn: &mut Turn) -> OperationResult {
        let device = self.resolve_movable(device)?;
        let to = parse_peer(to)?;
        self.stores.area.move_device(turn.mqe_now(), &device, to, &mut turn.batch)?;
        let scheduled = ScheduledBacklog::of(device, &self.stores).describe_move(&self.stores.area);
        Ok([format!("device {device} is being moved to gateway {to}")].into_iter().chain(scheduled).collect())
    }

    pub(crate) fn move_scheduled(&mut self, device: &str, turn: &mut Turn) -> OperationResult {
        let device = self.resolve_movable(device)?;
        let line = ScheduledBacklog::of(device, &self.stores).describe_departure("will")?;
        self.placement.departures.start(device, &mut turn.batch);
        Ok(vec![line])
    }

    pub(crate) fn predict_scheduled_move(&self, device: &str) -> OperationResult {
        let device = self.resolve_movable(device)?;
        Ok(vec![ScheduledBacklog::of(device, &self.stores).describe_departure("would")?])
    }

    pub(crate) fn adopt_device(&mut self, device: &str, turn: &mut Turn) -> OperationResult {
        let device = self.resolve_movable(device)?;
        let warning = self.lost_gateway_warning(&device);
        let is_known = self.stores.area.adopt(turn.mqe_now(), &device, &mut turn.batch)?;
        let mut lines = vec![format!("device {device} was adopted with the messages that are here")];
        if !is_known {
            lines.push(
                "it is disabled, because its current token and state are not here: check its token, then run `devices enable`"
                    .to_owned(),
            );
        }
        lines.extend(warning);
        Ok(lines)
    }

    pub(crate) fn abandon_move(&mut self, device: &str, turn: &mut Turn) -> OperationResult {
        let device = self.resolve_movable(device)?;
        self.stores.area.abandon_move(turn.mqe_now(), &device, &mut turn.batch)?;
        Ok(vec![format!("the move of device {device} is being abandoned")])
    }

    /// Resolves a device whose moves an operator may direct.
    fn resolve_movable(&self, device: &str) -> Result<DeviceName, OperationError> {
        if self.placement.has_whole_fleet() {
            self.resolve_device(device)
        } else {
            Err(OperationError::Sharded)
        }
    }

    /// Returns the stalled moves as problems for `status`.
    pub(super) fn describe_stalled_moves(&self) -> impl Iterator<Item = String> {
        self.stores.area.stalled_moves().take(PROBLEMS_MAX).map(|(device, view)| {
            let (state, detail) = (view.role.name(), view.trouble.unwrap_or_default());
            let remedy = self.lost_gateway_remedy(&device, view.role);
            let cancel = if view.role == Role::Frozen && self.placement.has_whole_fleet() {
                format!("; while that gateway responds, `devices move {device} --abandon` cancels the move")
            } else {
                String::new()
            };
            format!(
                "device {device} ({state}) is waiting for gateway {}: {detail}{cancel}{remedy}",
                view.peer
            )
        })
    }

    /// Returns the requests of `devices move --scheduled` that wait for their peers, as problems for `status`.
    pub(super) fn describe_stalled_departures(&self) -> impl Iterator<Item = String> {
        self.placement.departures.stalled(&self.stores.area).into_iter().map(|((peer, cause), devices)| {
            format!(
                "the scheduled messages of {}, starting with {}, are waiting to follow to gateway {peer}: \
                 {cause}{}",
                human::count(devices.len(), "device"),
                devices[0],
                self.lost_gateway_remedy(&devices[0], Role::Away)
            )
        })
    }

    pub(crate) fn count_moving(&self, devices: &[DeviceName]) -> u64 {
        devices.iter().filter(|device| self.stores.area.is_held_by_move(device)).count() as u64
    }

    /// Returns the clause that tells an operator how to free a device whose other gateway is lost.
    pub(super) fn lost_gateway_remedy(&self, device: &DeviceName, role: Role) -> String {
        let adopt = format!("run `devices move {device} --adopt`");
        let steps = match (role, self.stores.area.may_adopt(device)) {
            _ if !self.placement.has_whole_fleet() => "replace it and run `members accept`".to_owned(),
            (Role::Leaving, _) => format!("run `devices move {device} --abandon`"),
            (Role::Away, Ok(_)) => format!("{adopt} or `devices remove {device} --mode return`"),
            (_, Err(AdoptError::StillAPeer { .. })) => {
                format!("remove its [[peer]] section, reload, and {adopt}")
            }
            (_, Ok(_)) => adopt,
            (_, Err(_)) => return String::new(),
        };
        format!("; if that gateway is lost for good, {steps}")
    }

    /// Returns the warning for an operation that takes back or removes a device that has moved to a lost gateway.
    pub(super) fn lost_gateway_warning(&self, device: &DeviceName) -> Option<String> {
        let peer = self.stores.area.lost_gateway_of(device)?;
        Some(format!(
            "warning: duplicates are possible, because gateway {peer} may have delivered messages of device {device} \
             that are still here, or accepted puts that the device will repeat; do not let {peer} serve the device again"
        ))
    }
}

pub(in crate::core) fn parse_peer(text: &str) -> Result<QMgrName, OperationError> {
    QMgrName::new(text).map_err(|error| OperationError::InvalidPeer { text: text.to_owned(), error })
}
