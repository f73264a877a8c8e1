//! The version that `mqe-gateway --version` and `device-sim --version` print.
//!
//! This crate is internal to mqe-gateway. Its documented items keep working in every 0.1 release, but hidden
//! items may change.

/// The package version and the commit that it was built from, such as `0.1.1 (1a2b3c4)`. A debug build of a
/// checkout has `debug build` in place of the commit.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("MQE_COMMIT"), ")");
