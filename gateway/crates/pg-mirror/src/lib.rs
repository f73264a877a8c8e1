//! A PostgreSQL implementation of [`store::mirror::Mirror`], and the other state that a gateway's nodes share
//! in the database. See `gateway/docs/internals/mirror.md`.
//!
//! All calls block, so they must not be made from an async task. Each call has a client-side deadline,
//! because `statement_timeout` does not interrupt a wait for a replica.
//!
//! This crate is internal to mqe-gateway. Its documented items keep working in every 0.1 release, but hidden
//! items may change.

mod cluster;
mod connect;
mod database;
mod extents;
mod health;
mod losses;
mod mirror;
mod operations;
mod released;
mod schema;
mod servers;
mod transport;

pub use cluster::NodeRow;
pub use database::{Database, Options};
pub use health::Health;
pub use losses::LossRow;
#[doc(hidden)]
pub use operations::{OperationCursor, OperationLine};
#[doc(hidden)]
pub use schema::SCHEMA_VERSION;
pub use servers::{ConnectionStringError, Servers};
