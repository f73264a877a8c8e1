//! A [`store::mirror::Mirror`] in PostgreSQL, and what else the nodes of a gateway share there (mirror.md).
//!
//! All calls block, so they must not be made from an async task. Each has a deadline of its own, because
//! `statement_timeout` does not end a wait for a replica.

mod cluster;
mod connect;
mod database;
mod mirror;
mod servers;

pub use cluster::NodeRow;
pub use database::{Database, Options};
pub use servers::{ConnectionStringError, Servers};
