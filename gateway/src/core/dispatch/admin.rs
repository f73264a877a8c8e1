//! Applies the commands of the admin API and of reloads.

use store::{Position, SnapshotTicket};
use tokio::sync::oneshot;

use crate::core::command::{StateQuery, StateUpdate};
use crate::core::event_loop::Core;
use crate::core::operator::operate::OperationResult;
use crate::core::operator::scan::DeviceScan;
use crate::core::reload::Reconfiguration;
use crate::core::storage::uptime::Uptime;
use crate::core::turn::{Turn, reply};
use crate::schema::StatusReport;

#[derive(Debug)]
pub(crate) enum AdminCommand {
    /// Applies a new configuration.
    Reconfigure { new: Box<Reconfiguration>, responder: oneshot::Sender<(OperationResult, Position)> },
    /// Requests the core's part of the status report.
    Status { responder: oneshot::Sender<StatusReport> },
    /// Runs a read-only function on the core's state: see [`CoreHandle::query`].
    Query(StateQuery),
    /// Takes a snapshot of the store. The ticket provides its files outside the core.
    Snapshot { responder: oneshot::Sender<SnapshotTicket> },
    /// Records that the service has run since this time, and returns all such periods.
    RecordUptime { started_ms: u64, responder: oneshot::Sender<Uptime> },
    /// Runs a function that may change the state: see [`CoreHandle::update`].
    Update(StateUpdate),
}

impl Core {
    pub(super) fn handle_admin_command(&mut self, command: AdminCommand, turn: &mut Turn) {
        match command {
            AdminCommand::Status { responder } => {
                self.begin_device_scan(DeviceScan::status(responder));
            }
            AdminCommand::Query(query) => query.0(self),
            AdminCommand::Snapshot { responder } => {
                reply(responder, self.storage.snapshot());
            }
            AdminCommand::RecordUptime { started_ms, responder } => {
                if self.storage.store.room() == store::DiskSpace::Enough {
                    self.storage.times.uptime.record(started_ms, turn.now.wall_ms, &mut turn.batch);
                }
                reply(responder, self.storage.times.uptime.clone());
            }
            AdminCommand::Update(update) => update.0(self, turn),
            AdminCommand::Reconfigure { new, responder } => {
                reply(responder, (self.reconfigure(*new, turn), self.storage.position(turn)));
            }
        }
    }
}
