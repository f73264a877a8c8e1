//! `reload`.

use clap::Args;

use super::http::ServiceArgs;
use crate::report::{Operation, RemoveMode};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway reload --dry-run\n  mqe-gateway reload --mode drain")]
pub(super) struct ReloadArgs {
    /// Only say what would change
    #[arg(long)]
    dry_run: bool,
    /// What becomes of the messages of devices that are not listed any more
    #[arg(long, value_enum, default_value_t)]
    mode: RemoveMode,
    #[command(flatten)]
    service: ServiceArgs,
    /// Print what was done as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &ReloadArgs) -> anyhow::Result<()> {
    args.service.operate(&Operation::Reload { mode: args.mode, dry_run: args.dry_run }, args.json)
}
