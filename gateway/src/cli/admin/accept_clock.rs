//! `clock accept`: confirms that a jump of the system clock was a correction.

use std::io::{self, Write};

use clap::Args;

use crate::cli::destructive::{self, ConfirmArgs};
use crate::cli::http::ServiceArgs;
use crate::cli::response;
use crate::schema::{HealthReport, OperationReport};

#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Example:\n  mqe-gateway clock accept --dry-run")]
pub(in crate::cli) enum ClockCommand {
    /// Accept a system clock jump so that message expiry uses the new time
    Accept(AcceptClockArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway clock accept\n\n\
     If the system clock jumps by more than a minute, the service ignores the jump for ten minutes so \
     that an incorrect clock cannot expire messages. This command ends that period. Messages that have \
     expired by the new time are removed.")]
pub(in crate::cli) struct AcceptClockArgs {
    /// Show the jump without accepting it
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    service: ServiceArgs,
}

pub(in crate::cli) fn run(args: &AcceptClockArgs) -> anyhow::Result<()> {
    if args.dry_run || args.confirm.needs_confirmation(&args.service)? {
        let health: HealthReport = response::parse(&args.service.get_json("/health")?)?;
        anyhow::ensure!(
            health.clock_jump_s != 0,
            "the system clock has not jumped: there is nothing to accept"
        );
        let effect = format!(
            "the system clock jump of {:+} s would be accepted, and the messages that have expired by the new time removed",
            health.clock_jump_s
        );
        if args.dry_run {
            return Ok(writeln!(io::stdout(), "{effect}")?);
        }
        destructive::prompt_to_continue(&[effect])?;
    }
    let report: OperationReport =
        response::parse(&args.service.post_and_wait("/clock/accept", "{}")?.into_success_body()?)?;
    Ok(writeln!(io::stdout(), "{}", report.done.join("\n"))?)
}
