//! Tests of the client against a scripted queue manager. The peer is based on public descriptions and
//! observed behaviour, not on the code under test. It has its own readers, writers, code pages and offset
//! tables, so that it exposes codec bugs. It checks every field that the client sends. It can reply in any
//! FAP level, byte order and code page, reply incorrectly, or not reply at all.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "in a test that is a failure like any other"
)]

mod replies;
mod asynchronous;
mod attributes;
mod bad_input;
mod coding;
mod conversation;
mod disconnects;
mod gets;
mod heartbeats;
mod layout;
mod open_close;
mod pair;
mod puts;
mod segment;
mod session;
mod config;
mod splits;
mod handshake;
mod structures;
mod transactions;
