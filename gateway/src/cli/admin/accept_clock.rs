//! `accept-clock`: confirms that a jump of the system clock was a correction.

use std::io::{self, Write};

use clap::Args;

use crate::cli::http::ServiceArgs;
use crate::cli::response;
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
    let report: OperationReport = response::parse(&args.service.post_and_wait("/clock/accept", "{}")?)?;
    Ok(writeln!(io::stdout(), "{}", report.done.join("\n"))?)
}
