//! Tests of the device library over real sockets, against a minimal gateway: the protocol's other end and an
//! in-memory device store.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "in a test that is a failure like any other"
)]

mod conversation;
mod gateway;
mod polling;
