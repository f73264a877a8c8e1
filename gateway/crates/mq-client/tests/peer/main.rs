//! Tests of the client against a scripted queue manager. The peer is based on public descriptions and
//! observed behaviour, not on the code under test. It has its own readers, writers, code pages and offset
//! tables, so that it exposes codec bugs. It checks every field that the client sends. It can reply in any
//! FAP level, byte order and code page, reply incorrectly, or not reply at all.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a panic is an ordinary test failure"
)]

mod asynchronous;
mod attributes;
mod bad_input;
mod coding;
mod config;
mod conversation;
mod disconnects;
mod gets;
mod handshake;
mod heartbeats;
mod layout;
mod open_close;
mod pair;
mod puts;
mod replies;
mod segment;
mod session;
mod splits;
mod structures;
mod transactions;
