//! The version that `mqe-gateway --version` and `device-sim --version` print.

/// The package version and the commit that it was built from, such as `0.1.1 (1a2b3c4)`.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("MQE_COMMIT"), ")");
