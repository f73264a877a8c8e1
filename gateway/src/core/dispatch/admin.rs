//! Applies the commands of the admin API and of reloads.

use store::{Position, SnapshotTicket};
use tokio::sync::oneshot;

use crate::core::command::{Change, Query};
use crate::core::event_loop::{Core, MAINTAIN_EVERY, Turn, reply};
use crate::core::operator::scan::DeviceScan;
use crate::core::{OperationResult, Reconfiguration, Uptime};
use crate::schema::StatusReport;

#[derive(Debug)]
pub(crate) enum AdminCommand {
    /// Applies a new configuration.
    Reconfigure { new: Box<Reconfiguration>, answer: oneshot::Sender<(OperationResult, Position)> },
    /// Requests the core's part of the status report.
    Status { answer: oneshot::Sender<StatusReport> },
    /// Runs a read-only function on the core's state: see [`CoreHandle::query`].
    Query(Query),
    /// Takes a snapshot of the store. The ticket provides its files outside the core.
    Snapshot { answer: oneshot::Sender<SnapshotTicket> },
    /// Records that the service has run since this time, and returns all such periods.
    RecordUptime { started_ms: u64, answer: oneshot::Sender<Uptime> },
    /// Runs an operator's operation on devices. It is complete once the returned position is durable.
    Operate { change: Change, answer: oneshot::Sender<(OperationResult, Position)> },
}

impl Core {
    pub(super) fn admin_command(&mut self, command: AdminCommand, turn: &mut Turn) {
        match command {
            AdminCommand::Status { answer } => {
                self.begin_device_scan(DeviceScan::status(answer));
            }
            AdminCommand::Query(query) => query.0(self),
            AdminCommand::Snapshot { answer } => {
                // The snapshot's checkpoint is taken during maintenance, so make maintenance due now.
                self.maintained = self.maintained.checked_sub(MAINTAIN_EVERY).unwrap_or(self.maintained);
                reply(answer, self.store.snapshot());
            }
            AdminCommand::RecordUptime { started_ms, answer } => {
                if self.store.room() == store::DiskSpace::Enough {
                    self.uptime.record(started_ms, turn.now.wall_ms, &mut turn.batch);
                }
                reply(answer, self.uptime.clone());
            }
            AdminCommand::Operate { change, answer } => {
                reply(answer, (self.operate(change, turn), self.position(turn)))
            }
            AdminCommand::Reconfigure { new, answer } => {
                reply(answer, (self.reconfigure(*new, turn), self.position(turn)));
            }
        }
    }
}
