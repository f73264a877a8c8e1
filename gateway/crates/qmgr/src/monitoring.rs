//! Event messages, statistics and status counters.

pub(super) mod counters;
pub(super) mod events;
pub(super) mod queue_stats;
pub(super) mod settings;
pub(super) mod statistics;
pub(super) mod tally;
