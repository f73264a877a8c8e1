//! The `mqe-gateway` binary for the tests. It is rebuilt here because Cargo does not build the binaries of
//! other packages for a test.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    integration_tests::exits::register(mqe_gateway::Gateway::builder()).run_from_args()
}
