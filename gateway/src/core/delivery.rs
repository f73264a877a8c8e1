//! Moves messages between transmission queues, devices and outboxes.

pub(super) mod dead_letter;
pub(super) mod dropped_reports;
pub(super) mod hand_over;
pub(super) mod outbox;
pub(super) mod owed;
pub(super) mod redrive;
pub(super) mod remote;
pub(super) mod tokens;
