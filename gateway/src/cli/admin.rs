//! Commands that call the admin API of a running service.

pub(super) mod accept_clock;
mod bulk;
pub(super) mod channels;
mod client_command;
pub(super) mod dead_letters;
pub(super) mod delivery;
mod device_list;
pub(super) mod devices;
pub(super) mod exits;
pub(super) mod explain_trigger;
pub(super) mod groups;
pub(super) mod members;
pub(super) mod messages;
pub(super) mod move_device;
pub(super) mod pages;
pub(super) mod park;
mod passwords;
pub(super) mod query;
pub(super) mod queues;
pub(super) mod registry;
pub(super) mod reload;
pub(super) mod route;
mod selector;
pub(super) mod send;
pub(super) mod sources;
pub(super) mod status;
pub(super) mod trace;
