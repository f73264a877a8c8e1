//! Executes MQSC and PCF commands, and runs the objects that they start: listeners, programs and channel
//! initiators.

pub(super) mod command_server;
pub(super) mod execute;
mod initiator;
mod move_messages;
mod programs;
mod runners;
pub(crate) mod scripts;
