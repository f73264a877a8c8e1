//! `channels resolve`: what runmqsc does not ask before it decides about a batch in doubt.

use clap::{Args, Subcommand};

use crate::cli::http::ServiceArgs;
use crate::report::Operation;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway channels resolve QM1.TO.QM2 --dry-run\n\n\
                        Everything else about channels is MQSC: echo 'DISPLAY CHSTATUS(*)' | mqe-gateway runmqsc")]
pub(in crate::cli) struct ChannelsArgs {
    #[command(subcommand)]
    command: ChannelsCommand,
}

#[derive(Debug, Subcommand)]
enum ChannelsCommand {
    /// Ask the partner what became of a batch that is in doubt, and do the same here
    #[command(after_help = "Example:\n  mqe-gateway channels resolve QM1.TO.QM2 --dry-run")]
    Resolve {
        /// The channel, at its sending end
        #[arg(value_name = "CHANNEL")]
        channel: String,
        /// The partner has the batch: delete it here
        #[arg(long, conflicts_with = "backout")]
        commit: bool,
        /// The partner has nothing of it: send it again
        #[arg(long)]
        backout: bool,
        /// Do it also if the partner says otherwise, or cannot be asked
        #[arg(long)]
        force: bool,
        /// Say what is known and what would be done, and do nothing
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        service: ServiceArgs,
        /// Print what was done as JSON
        #[arg(long)]
        json: bool,
    },
}

pub(in crate::cli) fn run(args: &ChannelsArgs) -> anyhow::Result<()> {
    let ChannelsCommand::Resolve { channel, commit, backout, force, dry_run, service, json } = &args.command;
    let operation = Operation::ResolveChannel {
        channel: channel.clone(),
        commit: (*commit || *backout).then_some(*commit),
        force: *force,
        dry_run: *dry_run,
    };
    service.operate(&operation, *json)
}
