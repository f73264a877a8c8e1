//! The standard gateway, with one additional exit and one additional undelivered rule.

use std::process::ExitCode;
use std::sync::Arc;

use my_gateway::{PutTimeLimit, SmallHours};

#[global_allocator]
static ALLOCATOR: mqe_gateway::Allocator = mqe_gateway::Allocator;

fn main() -> ExitCode {
    mqe_gateway::Gateway::builder()
        .program(env!("CARGO_PKG_NAME"), env!("CARGO_PKG_VERSION"))
        .exit(PutTimeLimit::KIND, |config| Ok(Arc::new(PutTimeLimit::from_data(&config.data)?)))
        .rule(SmallHours::KIND, |data| Ok(Arc::new(SmallHours::from_data(data)?)))
        .run_from_args()
}
