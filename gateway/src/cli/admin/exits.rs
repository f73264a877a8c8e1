//! `exits list|reload|tap`: lists, reloads or samples the receive exits.

use std::io::{self, Write};

use clap::{Args, Subcommand};

use crate::cli::response::{self, ListingArgs, ReportArgs, ResultArgs};
use crate::cli::table::table_from_items;
use crate::schema::{ExitCall, ExitReport, MessageDirection, Operation, TapRequest};

const CSV_COLUMNS: &str = "name calls refused failures late mean_us max_us retries discarded emitted";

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
    List(ListingArgs),
    /// Reload the exits from the configuration file; on failure the current exits keep running
    #[command(after_help = "Example:\n  mqe-gateway exits reload")]
    Reload(ResultArgs),
    /// Stream a sample of live messages, before and after each exit; needs the admin role and is audited
    #[command(after_help = "Example:\n  mqe-gateway exits tap --device 'SHOP*' --count 5")]
    Tap(TapArgs),
    /// Inspect or clear the keys that exits have stored
    #[command(subcommand, after_help = "Example:\n  mqe-gateway exits state list")]
    State(super::exit_state::StateCommand),
}

#[derive(Debug, Args)]
struct TapArgs {
    /// Only calls of this exit
    #[arg(value_name = "EXIT")]
    exit: Option<String>,
    /// Only messages in this direction
    #[arg(long, value_enum)]
    direction: Option<MessageDirection>,
    /// Only messages for matching queues; * is a wildcard
    #[arg(long, value_name = "PATTERN")]
    queue: Option<String>,
    /// Only messages for or from matching devices; * is a wildcard
    #[arg(long, value_name = "PATTERN")]
    device: Option<String>,
    /// Maximum number of calls of each exit to sample per second
    #[arg(long, alias = "limit", value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=100))]
    rate: u8,
    /// Stop after this many messages [default: run until interrupted]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    count: Option<u32>,
    #[command(flatten)]
    output: ReportArgs,
}

pub(in crate::cli) fn run(args: &ExitsArgs) -> anyhow::Result<()> {
    match &args.command {
        ExitsCommand::List(output) => {
            output.format.print(&output.get::<Vec<_>>("/exits")?, CSV_COLUMNS, list)
        }
        ExitsCommand::Reload(output) => {
            super::reload::ensure_same_file(&output.service)?;
            output.operate(&Operation::ReloadExits {})
        }
        ExitsCommand::Tap(args) => tap(args),
        ExitsCommand::State(command) => super::exit_state::run(command),
    }
}

fn list(exits: &[ExitReport]) -> String {
    table_from_items(
        &[
            "EXIT",
            "CALLS",
            "REFUSED",
            "FAILURES",
            "TIMEOUTS",
            "MEAN US",
            "MAX US",
            "RETRIES",
            "DISCARDED",
            "EMITTED",
        ],
        exits,
        |exit| {
            let numbers = [
                exit.calls,
                exit.refused,
                exit.failures,
                exit.late,
                exit.mean_us,
                exit.max_us,
                exit.retries,
                exit.discarded,
                exit.emitted,
            ];
            std::iter::once(exit.name.clone()).chain(numbers.map(|number| number.to_string())).collect()
        },
    )
}

fn tap(args: &TapArgs) -> anyhow::Result<()> {
    let request = TapRequest {
        exit: args.exit.clone(),
        direction: args.direction,
        queue: args.queue.clone(),
        device: args.device.clone(),
        limit: Some(args.rate.into()),
    };
    let (mut out, mut remaining) =
        (io::stdout().lock(), args.count.map_or(usize::MAX, |count| count as usize));
    while remaining > 0 {
        let calls: Vec<ExitCall> = response::parse(&args.output.service.post_json("/exits/tap", &request)?)?;
        for calls in calls.chunk_by(|a, b| a.message_number == b.message_number).take(remaining) {
            remaining -= 1;
            if args.output.json {
                calls.iter().try_for_each(|call| writeln!(out, "{}", serde_json::json!(call)))?;
                continue;
            }
            writeln!(
                out,
                "message {} from {}",
                calls[0].before.message_id,
                user_input::escape(&calls[0].from)
            )?;
            for call in calls {
                writeln!(
                    out,
                    "  {}",
                    user_input::escape(&format!("{} received {}", call.exit, call.before))
                )?;
                call.lines().iter().try_for_each(|line| writeln!(out, "    {}", user_input::escape(line)))?;
            }
        }
    }
    Ok(())
}
