//! The core's implementation of operator queries and operations.

pub(super) mod delayed;
mod deliveries;
mod diagnose;
pub(super) mod exposure;
pub(super) mod groups;
pub(super) mod incidents;
pub(super) mod inspect;
pub(super) mod listing;
mod moves;
pub(super) mod operate;
mod predict;
mod registry;
pub(super) mod scan;
pub(super) mod scheduled;
pub(super) mod startup;
mod states;
pub(super) mod status;
mod stopped;
pub(super) mod submit;
mod versions;
