//! Tests of the client against a minimal queue manager, over loopback sockets.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a panic is an ordinary test failure"
)]

mod calls;
mod failures;
mod server;
