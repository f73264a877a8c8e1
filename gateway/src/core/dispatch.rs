//! Passes each command to the handler of its subject.

mod admin;
mod device;
mod mq;
mod objects;
mod source;

pub(crate) use admin::AdminCommand;
pub(crate) use device::DeviceCommand;
pub(crate) use mq::MqCommand;
pub(crate) use objects::ObjectCommand;
pub(crate) use source::SourceCommand;

use super::command::Command;
use super::event_loop::{Core, Turn};

impl Core {
    pub(super) fn apply(&mut self, command: Command, turn: &mut Turn) {
        // The commands listed here do not force an immediate write: they are served from the open batch, or
        // their senders wait for durability themselves.
        turn.urgent |= !matches!(
            command,
            Command::Mq(MqCommand::Call { .. })
                | Command::Jms(_)
                | Command::Source(
                    SourceCommand::Lock { .. }
                        | SourceCommand::Transfer { .. }
                        | SourceCommand::LockNext { .. }
                        | SourceCommand::ReplaceMessages { .. }
                )
                | Command::Object(ObjectCommand::DisplayStep { .. })
        );
        match command {
            Command::Mq(command) => self.handle_mq_command(command, turn),
            Command::Device(command) => self.handle_device_command(command, turn),
            Command::Source(command) => self.handle_source_command(command, turn),
            Command::Object(command) => self.handle_object_command(command, turn),
            Command::Admin(command) => self.handle_admin_command(command, turn),
            Command::Jms(command) => self.handle_jms_command(command, turn),
            Command::MessageChannel(command) => self.handle_channel_command(command, turn),
            Command::Session(command) => self.handle_session_command(command, turn),
            Command::Peer(command) => self.handle_peer_command(command, turn),
            Command::Outbox { command } => self.handle_outbox_command(command, turn),
            Command::LoadResult(done) => {
                self.on_load_result(done, turn);
                self.run_pending_inspections(turn);
            }
            Command::Damaged { id, description } => self.record_damaged(id, description),
            Command::Inspect(inspection) => self.inspect(inspection, turn),
            Command::Quiesce => {
                self.queue_manager.quiesce(&mut turn.mq_effects);
            }
            Command::Stopping => {
                self.queue_manager.stopping(&mut turn.mq_effects);
            }
            Command::Stop => self.stopped = true,
        }
    }
}
