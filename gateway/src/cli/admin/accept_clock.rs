//! `accept-clock`: confirms that a jump of the system clock was a correction.

use std::io::{self, Write};

use anyhow::Context;
use clap::Args;

use crate::cli::http::ServiceArgs;
use crate::report::OperationReport;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway accept-clock\n\n\
                  When the system clock jumps by more than a minute, the service keeps the earlier time for ten minutes, so that \
                  a wrong clock expires no message. This command ends that period: messages that are too old by the new time \
                  are removed.")]
pub(in crate::cli) struct AcceptClockArgs {
    #[command(flatten)]
    service: ServiceArgs,
}

pub(in crate::cli) fn run(args: &AcceptClockArgs) -> anyhow::Result<()> {
    let response = args.service.post_and_wait("/clock/accept", "{}")?;
    let report: OperationReport = serde_json::from_str(&response).context("the response is not a report")?;
    Ok(writeln!(io::stdout(), "{}", report.done.join("\n"))?)
}
