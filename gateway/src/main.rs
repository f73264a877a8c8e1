//! The `mqe-gateway` program: the gateway with the shipped exits. A program with custom exits is the same,
//! except that it registers them with the builder.

use std::process::ExitCode;

use mqe_gateway::Gateway;

#[global_allocator]
static ALLOCATOR: mqe_gateway::Allocator = mqe_gateway::Allocator;

fn main() -> ExitCode {
    Gateway::builder().run_from_args()
}
