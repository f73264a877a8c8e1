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
                        | SourceCommand::Exchange { .. }
                )
                | Command::Object(ObjectCommand::DisplayStep { .. })
        );
        match command {
            Command::Mq(command) => self.mq_command(command, turn),
            Command::Device(command) => self.device_command(command, turn),
            Command::Source(command) => self.source_command(command, turn),
            Command::Object(command) => self.object_command(command, turn),
            Command::Admin(command) => self.admin_command(command, turn),
            Command::Jms(command) => self.jms_command(command, turn),
            Command::MessageChannel(command) => self.channel_command(command, turn),
            Command::Hosted(command) => self.hosted_command(command, turn),
            Command::Peer(command) => self.peer_command(command, turn),
            Command::Outbox { command } => self.outbox_command(command, turn),
            Command::LoadResult(done) => {
                self.on_load_result(done, turn);
                self.inspect_loaded(turn);
            }
            Command::Damaged { id, description } => self.record_damaged(id, description),
            Command::Inspect(inspection) => self.inspect(inspection, turn),
            Command::Quiesce => {
                self.queue_manager.quiesce(&mut turn.mq);
            }
            Command::Stopping => {
                self.queue_manager.stopping(&mut turn.mq);
            }
            Command::Stop => self.stopped = true,
        }
    }
}
