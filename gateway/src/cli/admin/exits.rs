//! `exits list|reload`.

use std::io::{self, Write};

use anyhow::Context;
use clap::{Args, Subcommand};

use crate::cli::http::ServiceArgs;
use crate::cli::table::table;
use crate::report::{ExitReport, Operation};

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
    List {
        #[command(flatten)]
        service: ServiceArgs,
        /// Print the report as JSON
        #[arg(long)]
        json: bool,
    },
    /// Restart the exits from the configuration file; on failure the current exits keep running
    #[command(after_help = "Example:\n  mqe-gateway exits reload")]
    Reload {
        #[command(flatten)]
        service: ServiceArgs,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

pub(in crate::cli) fn run(args: &ExitsArgs) -> anyhow::Result<()> {
    match &args.command {
        ExitsCommand::List { service, json } => {
            let text = service.get_json("/exits")?;
            if *json {
                return Ok(writeln!(io::stdout(), "{text}")?);
            }
            let exits: Vec<ExitReport> =
                serde_json::from_str(&text).context("cannot parse the service's response")?;
            Ok(io::stdout().write_all(list(&exits).as_bytes())?)
        }
        ExitsCommand::Reload { service, json } => service.operate(&Operation::ReloadExits, *json),
    }
}

fn list(exits: &[ExitReport]) -> String {
    let rows: Vec<Vec<String>> = exits
        .iter()
        .map(|exit| {
            let numbers = [exit.calls, exit.refused, exit.failures, exit.late, exit.mean_us, exit.max_us];
            std::iter::once(exit.name.clone()).chain(numbers.map(|number| number.to_string())).collect()
        })
        .collect();
    table(&["EXIT", "CALLS", "REFUSED", "FAILURES", "TIMEOUTS", "MEAN US", "MAX US"], &rows)
}
