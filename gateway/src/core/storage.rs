//! The core's use of the store: bodies, durability, free space, recovery and identity.

pub(super) mod bodies;
pub(super) mod downtime;
pub(super) mod durable;
pub(super) mod enrolment_times;
pub(super) mod history;
pub(super) mod identity;
pub(super) mod offload;
mod pairs;
pub(super) mod read_first;
pub(super) mod recovery;
pub(super) mod space;
pub(super) mod uptime;
