//! Tests of the client against a minimal queue manager, over loopback sockets.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "in a test that is a failure like any other"
)]

mod calls;
mod failures;
mod server;
