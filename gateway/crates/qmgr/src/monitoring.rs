//! Event messages, statistics and status counters.

pub(super) mod asked;
pub(super) mod events;
pub(super) mod figures;
pub(super) mod statistics;
pub(super) mod tally;
pub(super) mod traffic;
