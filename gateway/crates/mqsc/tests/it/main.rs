//! Tests of the public API, built as one executable to save link time.

mod attributes;
mod cases;
mod commands;
mod pcf;
mod properties;
