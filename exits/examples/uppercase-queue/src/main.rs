//! The standard gateway with one additional exit, which is configured with `kind = "uppercase-queue"`.

use std::process::ExitCode;
use std::sync::Arc;

use example_exit::UppercaseQueue;

fn main() -> ExitCode {
    mqe_gateway::Gateway::builder()
        .exit(UppercaseQueue::KIND, |config| Ok(Arc::new(UppercaseQueue::from_data(&config.data)?)))
        .run_from_args()
}
