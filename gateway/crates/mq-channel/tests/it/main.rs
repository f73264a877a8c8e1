//! Protocol tests for the client and server state machines, run against each other or against raw bytes.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a panic is an ordinary test failure"
)]

mod bad_input;
mod message;
mod mutated;
mod pair;
mod recorded;
mod shared;
mod split;
mod start;
mod timeouts;
mod verbs;
