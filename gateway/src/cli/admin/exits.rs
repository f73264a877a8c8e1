//! `exits list|reload`: lists or reloads the receive exits.

use clap::{Args, Subcommand};

use crate::cli::response::{ReportArgs, ResultArgs};
use crate::cli::table::table_from_items;
use crate::schema::{ExitReport, Operation};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway exits list\n  mqe-gateway exits reload")]
pub(in crate::cli) struct ExitsArgs {
    #[command(subcommand)]
    command: ExitsCommand,
}

#[derive(Debug, Subcommand)]
enum ExitsCommand {
    /// List the exits in chain order, with call statistics
    #[command(after_help = "Example:\n  mqe-gateway exits list --json")]
    List(ReportArgs),
    /// Restart the exits from the configuration file; on failure the current exits keep running
    #[command(after_help = "Example:\n  mqe-gateway exits reload")]
    Reload(ResultArgs),
}

pub(in crate::cli) fn run(args: &ExitsArgs) -> anyhow::Result<()> {
    match &args.command {
        ExitsCommand::List(output) => output.print("/exits", |exits: Vec<_>| list(&exits)),
        ExitsCommand::Reload(output) => output.operate(&Operation::ReloadExits),
    }
}

fn list(exits: &[ExitReport]) -> String {
    table_from_items(
        &["EXIT", "CALLS", "REFUSED", "FAILURES", "TIMEOUTS", "MEAN US", "MAX US"],
        exits,
        |exit| {
            let numbers = [exit.calls, exit.refused, exit.failures, exit.late, exit.mean_us, exit.max_us];
            std::iter::once(exit.name.clone()).chain(numbers.map(|number| number.to_string())).collect()
        },
    )
}
