//! The service's side of the admin API: its routes, and the queries and operations behind them.

pub(crate) mod backend;
pub(crate) mod backup_target;
pub(crate) mod batch;
mod blocking;
mod connection;
pub(crate) mod dead_letters;
mod deliveries;
pub(super) mod dry_run;
pub(super) mod events;
pub(super) mod exit_calls;
mod exit_state;
mod exits;
mod gather;
mod groups;
pub(super) mod health;
mod history;
pub(crate) mod members;
pub(crate) mod messages;
pub(super) mod operations;
mod queues;
mod redirect;
pub(crate) mod routes;
pub(crate) mod send;
mod server;
mod submitter;
mod trigger;
mod versions;
