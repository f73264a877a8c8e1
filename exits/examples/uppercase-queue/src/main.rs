//! The standard gateway with one additional exit, which is configured with `kind = "uppercase-queue"`.

use std::process::ExitCode;
use std::sync::Arc;

use example_exit::UppercaseQueue;

#[global_allocator]
static ALLOCATOR: mqe_gateway::Allocator = mqe_gateway::Allocator;

fn main() -> ExitCode {
    mqe_gateway::Gateway::builder()
        .program(env!("CARGO_PKG_NAME"), env!("CARGO_PKG_VERSION"))
        .exit(UppercaseQueue::KIND, |config| Ok(Arc::new(UppercaseQueue::from_data(&config.data)?)))
        .run_from_args()
}
