//! Enables the features that the simulation's turmoil adds to tokio and other shared dependencies.
//!
//! The end-to-end tests need them only to share the debug build, and must omit them to test a release build. A
//! dev-dependency cannot be optional, so this empty crate holds the switch.

#[cfg(feature = "simulation")]
use turmoil as _;
