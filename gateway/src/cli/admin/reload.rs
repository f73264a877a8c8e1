//! `reload`.

use clap::Args;

use crate::cli::http::ServiceArgs;
use crate::report::{Operation, RemoveMode};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway reload --dry-run\n  mqe-gateway reload --remove drain")]
pub(in crate::cli) struct ReloadArgs {
    /// Only say what would change
    #[arg(long)]
    dry_run: bool,
    /// Remove the devices that are not listed any more; MODE says what becomes of their messages
    #[arg(long, value_enum, value_name = "MODE")]
    remove: Option<RemoveMode>,
    #[command(flatten)]
    service: ServiceArgs,
    /// Print what was done as JSON
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn run(args: &ReloadArgs) -> anyhow::Result<()> {
    args.service.operate(&Operation::Reload { remove: args.remove, dry_run: args.dry_run }, args.json)
}
