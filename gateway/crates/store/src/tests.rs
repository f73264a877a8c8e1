//! Test code that several modules share.

pub(super) mod conformance;
pub(super) mod second_reader;
