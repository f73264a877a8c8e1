//! Tests of full and failing disks, online backups and large bodies, using the gateway binary on mounted file
//! systems. They are short by default, and run the full counts with `MQE_TESTS=full`.

// Test helpers panic on failure, as the tests do.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests panic on failure")]

mod ageing;
mod backup;
mod bodies;
mod checks;
mod failing;
mod full;
mod workload;

/// The gateway under test.
const GATEWAY: &str = env!("CARGO_BIN_EXE_mqe-gateway-under-test");
/// The device simulator under test.
const DEVICE_SIM: &str = env!("CARGO_BIN_EXE_device-sim-under-test");
