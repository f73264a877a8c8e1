//! End-to-end, crash, interoperability and tidy tests; benches that need several parts. The library holds what the
//! tests share; what is tested is in `tests/`.
//!
//! By default the tests are short enough for `cargo test --workspace`; with `MQE_TESTS=full` they run the numbers that
//! a release is judged by. `MQE_SEED=N` repeats a run that printed `seed N`; with `MQE_KEEP` a failed one leaves its folder.

// What tests share fails as loudly as they do themselves.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "helpers of tests fail loudly")]

pub mod console;
pub mod cuts;
pub mod delay;
pub mod device;
pub mod disk;
pub mod exits;
pub mod frames;
pub mod ha;
pub mod java;
pub mod jms;
pub mod ledger;
pub mod linked;
pub mod mq;
pub mod mqtt;
pub mod ordeal;
pub mod pcap;
pub mod peers;
pub mod ping;
pub mod postgres;
pub mod process;
pub mod relay;
pub mod remote;
pub mod rounds;
pub mod seed;
pub mod service;
pub mod swarm;
pub mod tidy;
pub mod tls;
pub mod tools;
pub mod traffic;
pub mod wait;
