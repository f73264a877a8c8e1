//! Tests of the device library over real sockets, against a minimal gateway: the protocol's other end and an
//! in-memory device store.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a panic in a test is an ordinary failure"
)]

mod conversation;
mod gateway;
mod polling;
