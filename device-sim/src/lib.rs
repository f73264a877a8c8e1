//! Simulated devices for the gateway: a single manually driven device, or a fleet whose deliveries are
//! verified by a ledger.
//!
//! - [`device`]: the device library, also meant for real devices. It has a durable outbox, tracks unconfirmed
//!   messages and reconnects automatically.
//! - [`fleet`]: simulates many devices and the MQ application at the other end, and verifies what was
//!   delivered.
//! - [`proxy`]: injects network faults, such as closing a connection at any byte.
//! - [`main`]: the `device-sim` program. No other part prints output or sets an exit status.
//!
//! The device protocol is implemented in [`mqe`]. This crate contains no gateway logic.
//!
//! This crate is supported API: its documented items keep working in every 0.1 release.

mod cli;
pub mod fleet;
pub mod proxy;
mod released;

use std::process::ExitCode;

pub use mqe_device as device;

/// Runs the `device-sim` program with the process's arguments.
pub fn main() -> ExitCode {
    cli::main()
}
