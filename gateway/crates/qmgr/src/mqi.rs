//! The MQI calls, and the per-connection state that they act on.

pub(super) mod browse;
pub(super) mod connection;
pub(super) mod delivery;
pub(super) mod get;
pub(super) mod handle_limits;
pub(super) mod inquire;
pub(super) mod marks;
pub(super) mod mismatch;
pub(super) mod offer;
pub(super) mod open;
pub(super) mod own_puts;
pub(super) mod put;
pub(super) mod read_first;
pub(super) mod scan;
pub(super) mod set;
pub(super) mod unit;
pub(super) mod verb;
pub(super) mod waiting;
