//! `accept-clock`: confirms that a jump of the system clock was a correction.

use std::io::{self, Write};

use anyhow::Context;
use clap::Args;

use crate::cli::http::ServiceArgs;
use crate::report::OperationReport;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway accept-clock\n\n\
     If the system clock jumps by more than a minute, the service ignores the jump for ten minutes so \
     that an incorrect clock cannot expire messages. This command ends that period. Messages that have \
     expired by the new time are removed.")]
pub(in crate::cli) struct AcceptClockArgs {
    #[command(flatten)]
    service: ServiceArgs,
}

pub(in crate::cli) fn run(args: &AcceptClockArgs) -> anyhow::Result<()> {
    let response = args.service.post_and_wait("/clock/accept", "{}")?;
    let report: OperationReport =
        serde_json::from_str(&response).context("cannot parse the service's response")?;
    Ok(writeln!(io::stdout(), "{}", report.done.join("\n"))?)
}
