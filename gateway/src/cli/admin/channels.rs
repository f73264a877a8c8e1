//! `channels resolve`: resolves an in-doubt batch after checking the outcome at the channel partner, which
//! runmqsc does not do.

use clap::{Args, Subcommand};

use crate::cli::response::ResultArgs;
use crate::schema::Operation;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway channels resolve QM1.TO.QM2 --dry-run\n\n\
     Use MQSC for all other channel administration: echo 'DISPLAY CHSTATUS(*)' | mqe-gateway runmqsc")]
pub(in crate::cli) struct ChannelsArgs {
    #[command(subcommand)]
    command: ChannelsCommand,
}

#[derive(Debug, Subcommand)]
enum ChannelsCommand {
    /// Commit or back out an in-doubt batch to match the outcome at the partner
    #[command(after_help = "Example:\n  mqe-gateway channels resolve QM1.TO.QM2 --dry-run")]
    Resolve {
        /// Name of the channel at the sending end
        #[arg(value_name = "CHANNEL")]
        channel: String,
        /// Commit the batch: the partner received it, so delete the local copy
        #[arg(long, conflicts_with = "backout")]
        commit: bool,
        /// Back out the batch: the partner did not receive it, so send it again
        #[arg(long)]
        backout: bool,
        /// Proceed even if the partner disagrees or is unreachable
        #[arg(long)]
        force: bool,
        /// Show the state of the batch and the planned action without changing anything
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        output: ResultArgs,
    },
}

pub(in crate::cli) fn run(args: &ChannelsArgs) -> anyhow::Result<()> {
    let ChannelsCommand::Resolve { channel, commit, backout, force, dry_run, output } = &args.command;
    let operation = Operation::ResolveChannel {
        channel: channel.clone(),
        commit: (*commit || *backout).then_some(*commit),
        force: *force,
        dry_run: *dry_run,
    };
    output.operate(&operation)
}
