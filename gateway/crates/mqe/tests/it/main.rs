//! Tests of the public API, built as one executable to save link time.

mod move_model;
mod python_device;
mod slot_model;
