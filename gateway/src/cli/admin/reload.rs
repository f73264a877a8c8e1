//! `reload`: applies configuration changes to the running service.

use clap::Args;

use crate::cli::destructive::ConfirmArgs;
use crate::cli::response::ResultArgs;
use crate::schema::{Operation, RemoveMode};

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway reload --dry-run\n  mqe-gateway reload --remove-unlisted drain"
)]
pub(in crate::cli) struct ReloadArgs {
    /// Show the changes without applying them
    #[arg(long)]
    dry_run: bool,
    /// Remove devices that are no longer listed; MODE specifies how to handle their messages
    #[arg(long = "remove-unlisted", alias = "remove", value_enum, value_name = "MODE")]
    remove: Option<RemoveMode>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: ResultArgs,
}

pub(in crate::cli) fn run(args: &ReloadArgs) -> anyhow::Result<()> {
    let operation = Operation::Reload { remove: args.remove, dry_run: args.dry_run };
    if args.remove.is_some() && !args.dry_run {
        args.confirm.confirm(&args.output.service, &operation)?;
    }
    args.output.operate(&operation)
}
