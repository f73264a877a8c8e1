//! Support code for the end-to-end, crash, interoperability and tidy tests, and for benchmarks that span
//! several crates. The tests themselves are in `tests/`.
//!
//! By default the tests are short enough for `cargo test --workspace`. With `MQE_TESTS=full` they run the
//! full counts that a release must pass. `MQE_SEED=N` repeats a run that printed `seed N`. With `MQE_KEEP`, a
//! failed test keeps its directory.

// Test helpers panic on failure, as the tests do.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "test helpers panic on failure")]

pub mod broker;
pub mod console;
pub mod cutting;
pub mod delay;
pub mod device;
pub mod disk;
pub mod exits;
pub mod fault_proxy;
pub mod fleet_stress;
pub mod frames;
pub mod ha;
pub mod identity_provider;
pub mod java;
pub mod jms;
pub mod ledger;
pub mod linked;
pub mod mq;
pub mod mqtt;
pub mod pcap;
pub mod peers;
pub mod ping;
pub mod postgres;
pub mod process;
pub mod recorders;
pub mod relay;
pub mod remote;
pub mod rounds;
pub mod seed;
pub mod service;
pub mod shards;
pub mod simulator;
pub mod swarm;
pub mod tidy;
pub mod tls;
pub mod tools;
pub mod traffic;
pub mod uploads;
pub mod wait;
