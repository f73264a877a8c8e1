//! Tests of the public API, built as one executable to save link time.

mod golden;
mod offsets;
mod samples;
