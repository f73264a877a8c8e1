//! Crash tests. They send SIGKILL repeatedly at random moments, and then check that every message was
//! delivered exactly once. They are short by default, and run the full counts with `MQE_TESTS=full`.

// Test helpers panic on failure, as the tests do.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests panic on failure")]

mod channels;
mod cleared;
mod dead_letters;
mod devices;
mod disconnects;
mod fleet;
mod folders;
mod half_open;
mod index;
mod moves;
mod mq;
mod mqtt;
mod remote;
mod scale;
mod stops;
mod takeovers;
mod thermostat;
mod triggers;
mod unfinished_unit;
mod world;

/// The minimum segment size, so that the journal has many segments.
const CONFIG: &str = "[store]\nsegment_bytes = 1048576\n";
/// The gateway under test.
const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-under-test");
/// The device simulator under test.
const DEVICE_SIM: &str = env!("CARGO_BIN_EXE_device-sim-under-test");
