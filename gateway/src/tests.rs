//! Tests that need private items of several modules.

mod references;
pub(crate) mod simulation;
