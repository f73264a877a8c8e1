//! Moves messages between transmission queues, devices and outboxes.

pub(super) mod admit;
pub(super) mod control;
pub(super) mod copies;
pub(super) mod dead_letter;
pub(super) mod dropped_reports;
pub(super) mod emitted;
pub(super) mod explanation;
pub(super) mod outbox;
pub(super) mod redrive;
pub(super) mod releases;
pub(super) mod remote;
pub(super) mod reports;
pub(super) mod rollouts;
pub(super) mod tokens;
pub(super) mod transfer;
