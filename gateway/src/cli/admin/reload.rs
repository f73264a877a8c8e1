//! `reload`: applies configuration changes to the running service.

use std::path::Path;

use clap::Args;

use crate::cli::destructive::ConfirmArgs;
use crate::cli::http::ServiceArgs;
use crate::cli::response::{ResultArgs, parse};
use crate::schema::{Operation, RemoveMode, StatusReport};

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
    ensure_same_file(&args.output.service)?;
    args.output.operate(&operation)
}

/// Fails if `--config` names a file with other contents than the one that the service will read.
pub(super) fn ensure_same_file(service: &ServiceArgs) -> anyhow::Result<()> {
    let Some(given) = service.location.explicit_file().filter(|_| !service.has_explicit_address()) else {
        return Ok(());
    };
    let status: StatusReport = parse(&service.get_json("/status")?)?;
    let read = |file: &Path| user_input::read(file, user_input::Kind::CONFIGURATION).ok();
    if let Some(own) = status.config_file
        && read(&own).is_some_and(|text| Some(text) != read(given))
    {
        anyhow::bail!(
            "the service reloads {}, which differs from {}; edit the service's file, and name that with --config",
            own.display(),
            given.display()
        );
    }
    Ok(())
}
