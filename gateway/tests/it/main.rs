//! Tests that run the `mqe-gateway` program, built as one executable to save link time.

mod backup;
mod check;
mod eviction;
mod long_bodies;
mod put_get;
mod recovery;
mod running;
mod shared_socket;
