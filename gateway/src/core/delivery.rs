//! Moves messages between transmission queues, devices and outboxes.

pub(super) mod dead_letter;
pub(super) mod dropped_reports;
pub(super) mod transfer;
pub(super) mod outbox;
pub(super) mod reports;
pub(super) mod redrive;
pub(super) mod remote;
pub(super) mod tokens;
