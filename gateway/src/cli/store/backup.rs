//! `store backup`: copies a stopped store, or has the running service make the copy, and keeps older backups
//! as generations.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use serde_json::json;
use store::{StoreError, tools};

use super::generations::{self, Retention};
use super::progress::with_progress;
use super::{CopyReport, StoreAccessArgs, show};
use crate::admin::last_backup;
use crate::audit::{Actor, Audit, Entry};
use crate::cli::http::ServiceArgs;
use crate::cli::response::parse;
use crate::cli::{PROGRAM, destructive, owner};
use crate::clock;
use crate::core::Identity;
use crate::schema::{BackupReport, BackupRequest, LastBackup};
use crate::service::api::backup_target;

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway store backup /backup/mqe\n  mqe-gateway store backup /backup/mqe \
         --incremental\n  mqe-gateway store backup /backup/mqe --keep 6 --keep-days 7\n\n\
         If the service is running, it writes the backup, so TO must be on its machine.\n\
         An interrupted backup leaves TO with either the previous backup or the new one. An interrupted \
         first backup leaves none."
)]
pub(in crate::cli) struct BackupArgs {
    /// Backup directory; must be new or empty, or hold an earlier backup if --incremental is set
    #[arg(value_name = "TO")]
    to: PathBuf,
    /// Update the earlier backup in TO, copying only what changed
    #[arg(long)]
    incremental: bool,
    #[command(flatten)]
    retention: Retention,
    /// List the generations that would be deleted, and make no backup
    #[arg(long, requires = "Retention")]
    dry_run: bool,
    #[command(flatten)]
    source: StoreAccessArgs,
}

pub(in crate::cli) fn run(args: &BackupArgs) -> anyhow::Result<()> {
    let StoreAccessArgs { data, admin, tls } = &args.source;
    let service = ServiceArgs::new(admin.as_deref(), &data.location, tls);
    let directory = service.data_directory()?;
    // Use an absolute path, because the service has a different working directory.
    let to = std::path::absolute(&args.to).context("TO is not a valid path")?;
    let request =
        BackupRequest { to, incremental: args.incremental || args.retention.is_enabled(), caller_sees: None };
    anyhow::ensure!(
        !generations::is_generation(&request.to),
        "{} is a generation, which must not change; specify the backup directory that contains it",
        args.to.display()
    );
    if args.dry_run {
        let (_, surplus) = args.retention.plan(&request.to, clock::now().wall_ms)?;
        if data.json {
            return Ok(writeln!(
                io::stdout(),
                "{}",
                json!({ "dry_run": true, "deleted_generations": surplus })
            )?);
        }
        return destructive::print_effects(&Vec::from_iter(
            surplus.iter().map(|path| format!("{path} would be deleted")),
        ));
    }
    // Create files as the service's user, so that its next incremental backup can update this one.
    owner::adopt_file_owner(&directory, &[]);
    let back_up_offline = || {
        // Check the target only if the service is stopped, because a running service checks it itself.
        if tools::is_in_use(&directory).is_ok_and(|is_in_use| !is_in_use) {
            backup_target::ensure_same_store(&directory, &request, || Identity::read_origin(&directory))?;
        }
        tools::backup(&directory, &args.to, request.incremental, clock::now().wall_ms)
    };
    let report = match (!service.has_explicit_address()).then(|| with_progress("backup", back_up_offline)) {
        None | Some(Err(StoreError::InUse { .. })) => {
            let is_local = tools::is_in_use(&directory).unwrap_or(false);
            with_progress("backup by the service", || back_up_online(&service, &request, is_local))?
        }
        Some(report) => {
            let report = report?.into();
            if let Err(error) = record(&directory, &request, &report) {
                eprintln!(
                    "{PROGRAM}: warning: the backup is complete, but `status` will not show it: {error:#}"
                );
            }
            report
        }
    };
    let (mut json, mut text) = (json!(report), show::backup(&report));
    if args.retention.is_enabled() {
        let outcome = args.retention.apply(&request.to, report.time_ms);
        let (kept, deleted) =
            outcome.context("the backup is complete, but its generations were not updated")?;
        show::append_list(&mut text, "Generations:", &kept);
        show::append_list(&mut text, "Deleted generations:", &deleted);
        (json["generations"], json["deleted_generations"]) = (kept.into(), deleted.into());
    }
    Ok(CopyReport::new(&directory, json, text).print(data.json)?)
}

/// Has the running service make the backup. If it is on this machine, the backup must be visible here.
fn back_up_online(
    service: &ServiceArgs,
    request: &BackupRequest,
    is_local: bool,
) -> anyhow::Result<BackupReport> {
    const UNKNOWN_FIELD: u16 = 422;
    let post =
        |request: &BackupRequest| service.post_and_wait("/store/backup", &serde_json::to_string(request)?);
    let caller_sees = if is_local { backup_target::nearest_directory(&request.to) } else { None };
    let mut response = post(&BackupRequest { caller_sees, ..request.clone() })?;
    if response.status == UNKNOWN_FIELD {
        // During an upgrade, the service is older than this program.
        response = post(request)?;
    }
    let report = parse(&response.into_success_body()?)?;
    let to = request.to.display();
    // A caller that may not look into the directory cannot tell.
    if request.to.join("manifest").try_exists().is_ok_and(|exists| !exists) {
        anyhow::ensure!(
            !is_local,
            "the service reports a backup in {to}, but there is none: it runs in a sandbox with its own copy of that \
             directory; with the package, use a directory in /var/backups/mqe-gateway"
        );
        eprintln!(
            "{PROGRAM}: note: {to} is a directory of the service's machine or container; check the backup there"
        );
    }
    Ok(report)
}

/// Records the backup of a stopped store, as a running service does.
fn record(directory: &Path, request: &BackupRequest, report: &BackupReport) -> anyhow::Result<()> {
    anyhow::ensure!(
        !store::mirror::is_replica(directory),
        "a stopped node may have an outdated store; back up the active node"
    );
    owner::ensure_service_user(directory)?;
    let (time_ms, to) = (report.time_ms, request.to.display().to_string());
    let record = LastBackup { time_ms, to, node: None };
    let entry = Entry::new(Actor::current_process(), "backup", json!(request)).with_result(json!(record));
    Audit::new(directory, u64::MAX).record_blocking(&entry)?;
    last_backup::write(directory, &record)
}
