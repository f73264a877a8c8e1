//! The core's implementation of operator queries and operations.

pub(super) mod delayed;
pub(super) mod deliveries;
mod device_ids;
pub(super) mod diagnose;
pub(super) mod exposure;
pub(super) mod groups;
pub(super) mod incidents;
pub(super) mod inspect;
pub(super) mod kept;
pub(super) mod listing;
mod name_suggestion;
pub(super) mod operate;
mod predict;
mod redirect;
pub(super) mod refusals;
mod route;
pub(super) mod scan;
mod scope;
mod states;
pub(super) mod status;
pub(super) mod submit;
