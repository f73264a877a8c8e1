//! Passes each command to the handler of its subject.

mod admin;
mod device;
mod mq;
mod objects;
mod segments;
mod source;

use crate::core::command::Command;
use crate::core::event_loop::Core;
use crate::core::outboxes::handle_outbox_command;
use crate::core::turn::Turn;

pub(crate) use self::admin::AdminCommand;
pub(crate) use self::device::DeviceCommand;
pub(crate) use self::mq::MqCommand;
pub(crate) use self::objects::ObjectCommand;
pub(crate) use self::source::SourceCommand;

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
            Command::MessageChannel(command) => {
                self.channels.handle_channel_command(command, &mut self.stores, turn);
            }
            Command::Session(command) => self.devices.handle_session_command(
                command,
                &mut self.placement,
                &self.storage,
                &mut self.stores,
                turn,
            ),
            Command::Peer(command) => self.devices.handle_peer_command(
                command,
                &mut self.placement,
                &mut self.storage,
                &mut self.stores,
                turn,
            ),
            Command::Outbox { command } => {
                handle_outbox_command(
                    command,
                    &mut self.remotes,
                    &mut self.placement,
                    &mut self.stores,
                    turn,
                );
            }
            Command::LoadResult(done) => {
                self.storage.on_load_result(done, &mut self.stores, turn);
                self.run_pending_inspections(turn);
            }
            Command::Due(due) => {
                self.releases.perform_all(
                    due,
                    &mut self.placement,
                    &mut self.storage,
                    &mut self.stores,
                    turn,
                );
            }
            Command::Damaged { id, description } => self.storage.record_damaged(id, description),
            Command::Incident { kind, problem } => self.process.incidents.record(kind, problem),
            Command::Inspect(inspection) => self.inspect(inspection, turn),
            Command::Quiesce => {
                self.stores.queue_manager.quiesce(&mut turn.mq_effects);
            }
            Command::Stopping => {
                self.stores.queue_manager.stopping(&mut turn.mq_effects);
            }
            Command::Stop => self.stopped = true,
        }
    }
}
