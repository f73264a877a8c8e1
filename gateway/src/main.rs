//! The `mqe-gateway` program: the gateway with the shipped exits. A program with custom exits is the same,
//! except that it registers them with the builder.

use std::process::ExitCode;

use mqe_gateway::Gateway;

/// jemalloc returns memory to the system after startup has read a large store (see store.md). A custom
/// program can use it too.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    Gateway::builder().run_from_args()
}
