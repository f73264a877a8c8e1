//! MQSC commands, and the listeners and services that they start and stop.

pub(super) mod command_server;
pub(super) mod define;
pub(super) mod display;
pub(super) mod run;
pub(super) mod running;
pub(super) mod status;
