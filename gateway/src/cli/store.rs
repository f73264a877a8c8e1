//! `store`: whether the store is whole, what is in it, backups, and what can be saved when it is not.

mod progress;
mod replay;
mod show;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use jiff::Timestamp;
use mqe_tls::TlsArgs;
use serde_json::{Value, json};
use store::StoreError;
use store::tools;

use progress::shown;

use super::Said;
use super::http::ServiceArgs;
use super::place::Place;
use crate::audit::replay::History;
use crate::cli::response::parse;
use crate::report::{BackupReport, BackupRequest, IndexReport};
use crate::{clock, users};

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway store stat\n  mqe-gateway store backup /backup/mqe --incremental"
)]
pub(super) struct StoreArgs {
    #[command(subcommand)]
    command: StoreCommand,
}

#[derive(Debug, Subcommand)]
enum StoreCommand {
    /// Verify every byte of a stopped store or a backup and report any damage; read-only
    #[command(
        after_help = "Example:\n  mqe-gateway store check --data /var/lib/mqe\n  mqe-gateway store check --data \
         /backup/mqe --json\n\n\
         Exit status: 0 no damage found, 1 damage found, 2 usage error."
    )]
    Check(DataArgs),
    /// Show segment, message and size statistics of a running or stopped store
    #[command(
        after_help = "Example:\n  mqe-gateway store stat\n  mqe-gateway store stat --data /var/lib/mqe --json"
    )]
    Stat {
        #[command(flatten)]
        data: DataArgs,
        /// Admin address of the running service [default: from endpoints.json in the data directory]
        #[arg(long, value_name = "ADDR")]
        admin: Option<String>,
        #[command(flatten)]
        tls: TlsArgs,
    },
    /// Write a consistent backup of the store and users to TO; the service can keep running
    #[command(
        after_help = "Example:\n  mqe-gateway store backup /backup/mqe\n  mqe-gateway store backup /backup/mqe \
         --incremental\n\n\
         If the service is running, it writes the backup, so TO must be on its machine.\n\
         An interrupted backup leaves TO with either the previous backup or the new one. An interrupted \
         first backup leaves none."
    )]
    Backup {
        /// Backup directory; must be new or empty, or hold an earlier backup if --incremental is set
        #[arg(value_name = "TO")]
        to: PathBuf,
        /// Update the earlier backup in TO, copying only what changed
        #[arg(long)]
        incremental: bool,
        #[command(flatten)]
        data: DataArgs,
        /// Admin address of the running service [default: from endpoints.json in the data directory]
        #[arg(long, value_name = "ADDR")]
        admin: Option<String>,
        #[command(flatten)]
        tls: TlsArgs,
    },
    /// Restore the backup in FROM to a new data directory
    #[command(
        after_help = "Example:\n  mqe-gateway store restore /backup/mqe --data /var/lib/mqe-restored\n\n\
             The restored store gets a new identity. The command prints the consequences for devices and \
             MQ."
    )]
    Restore {
        /// Backup directory
        #[arg(value_name = "FROM")]
        from: PathBuf,
        /// Also replay revocations made after the backup, from the audit trail in this old data directory or
        /// file
        #[arg(long, value_name = "OLD")]
        replay: Option<PathBuf>,
        #[command(flatten)]
        data: DataArgs,
    },
    /// Reapply device and user revocations made after the backup, using the old audit trail
    #[command(
        after_help = "Example:\n  mqe-gateway store replay /var/lib/mqe --since 2026-03-01T02:00:00Z --data \
             /var/lib/mqe-restored\n\n\
             `store restore` prints this command with the time of the backup filled in."
    )]
    Replay {
        /// Old data directory, or a copy of its audit.jsonl
        #[arg(value_name = "OLD")]
        old: PathBuf,
        /// Time of the backup, including its UTC offset
        #[arg(long, value_name = "TIME")]
        since: Timestamp,
        #[command(flatten)]
        data: DataArgs,
        #[command(flatten)]
        tls: TlsArgs,
    },
    /// Copy the readable data of a damaged store to a new one and list saved, lost and doubtful messages
    #[command(after_help = "Example:\n  mqe-gateway store salvage /var/lib/mqe /var/lib/mqe-saved\n\n\
         FROM is not modified. The list is written to TO/salvage.json. Prefer restoring a good backup if \
         you have one.")]
    Salvage {
        /// Damaged data directory or backup
        #[arg(value_name = "FROM")]
        from: PathBuf,
        /// New data directory; must not exist
        #[arg(value_name = "TO")]
        to: PathBuf,
        /// Print the report as JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Args)]
struct DataArgs {
    #[command(flatten)]
    place: Place,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

/// Prints a report as JSON or as text.
fn print(as_json: bool, json: impl FnOnce() -> Value, text: impl FnOnce() -> String) -> io::Result<()> {
    let mut out = io::stdout();
    if as_json {
        writeln!(out, "{:#}", json())
    } else {
        out.write_all(user_input::escape_lines(&text()).as_bytes())
    }
}

pub(super) fn run(args: &StoreArgs) -> anyhow::Result<()> {
    match &args.command {
        StoreCommand::Check(data) => check(data),
        StoreCommand::Stat { data, admin, tls } => stat(data, admin.as_deref(), tls),
        StoreCommand::Backup { to, incremental, data, admin, tls } => {
            let request = BackupRequest { to: to.clone(), incremental: *incremental };
            backup(request, data, admin.as_deref(), tls)
        }
        StoreCommand::Restore { from, replay, data } => restore(from, replay.as_deref(), data),
        StoreCommand::Replay { old, since, data, tls } => {
            let mut plan = History::read(old)?.since(*since);
            let sentences = replay::apply(&mut plan, &data.place, tls)?;
            print(data.json, || json!(plan), || sentences.join("\n") + "\n")?;
            let failed = plan.not_applied.len();
            anyhow::ensure!(
                failed == 0,
                "{failed} operations were not applied; fix the causes and run the command again"
            );
            Ok(())
        }
        StoreCommand::Salvage { from, to, json } => {
            let report = shown("salvage", || tools::salvage(from, to));
            let mut report = report.map_err(|error| when_stopped(error, "salvage"))?;
            report.notes.extend(
                users::read(to).err().map(|error| format!("The service will fail to start: {error:#}")),
            );
            Ok(print_copy(*json, from, show::salvage_json(&report), show::salvage(&report))?)
        }
    }
}

/// Prints the report of a copy of `from`, with what it has left out.
fn print_copy(as_json: bool, from: &Path, mut json: Value, mut text: String) -> io::Result<()> {
    let left_out = tools::left_out(from);
    show::sentences(&mut text, "Omitted:", &left_out);
    json["left_out"] = left_out.into();
    print(as_json, || json, || text)
}

fn restore(from: &Path, old: Option<&Path>, data: &DataArgs) -> anyhow::Result<()> {
    // First, so that a wrong path leaves nothing half done.
    let history = old.map(History::read).transpose()?;
    let directory = data.place.directory()?;
    let mut report = shown("restore", || tools::restore(from, &directory))?;
    let since = Timestamp::from_millisecond(report.time_ms.cast_signed())?;
    let command = format!("mqe-gateway store replay OLD_DATA_DIRECTORY --since {since} --data {}", report.to);
    let plan = history.map(|history| history.since(since));
    if plan.is_none() {
        report.to_do.insert(
            0,
            format!("Before the first start, replay later revocations from the audit trail: `{command}`."),
        );
    }
    let (mut json, mut text) = (show::restore_json(&report), show::restore(&report));
    if let Some(mut plan) = plan {
        // No service is running on a new store.
        let sentences = replay::apply(&mut plan, &data.place, &TlsArgs::default());
        let sentences =
            sentences.with_context(|| format!("the backup was restored, but `{command}` is still needed"))?;
        show::sentences(&mut text, "From the audit trail:", &sentences);
        json["replay"] = json!(plan);
    }
    Ok(print_copy(data.json, from, json, text)?)
}

fn check(data: &DataArgs) -> anyhow::Result<()> {
    let directory = data.place.directory()?;
    let report = shown("check", || tools::check(&directory));
    let mut report = report.map_err(|error| when_stopped(error, "check"))?;
    // The store copies these files without knowing what they must contain. In a backup they have checksums.
    let beside = [
        (tools::USERS_FILE, users::read(&directory).err()),
        (tools::REPLAY_FILE, crate::audit::replay::pending(&directory).err()),
    ];
    for (name, error) in beside.into_iter().filter(|_| !report.backup) {
        let Some(error) = error else { continue };
        report.findings.insert(
            0,
            tools::Finding {
                severity: tools::Severity::Damage,
                path: directory.join(name).display().to_string(),
                offset: None,
                what: format!("{error:#}"),
                to_do: "repair or replace the file; the service cannot start with it".to_owned(),
                affected: tools::Affected::default(),
            },
        );
    }
    print(data.json, || show::check_json(&report), || show::check(&report))?;
    if report.is_damaged() { Err(Said.into()) } else { Ok(()) }
}

/// Only stat and backup know how to ask a running service.
fn when_stopped(error: StoreError, command: &str) -> anyhow::Error {
    if !matches!(error, StoreError::InUse { .. }) {
        return error.into();
    }
    anyhow::Error::new(error).context(format!(
        "store {command} requires a stopped service or a backup (use `store backup TO` to back up a \
         running service)"
    ))
}

fn stat(data: &DataArgs, admin: Option<&str>, tls: &TlsArgs) -> anyhow::Result<()> {
    let directory = data.place.directory()?;
    if admin.is_none() {
        match shown("stat", || tools::stat(&directory)) {
            Ok(stat) => {
                let index = tools::index_stat(&directory).map(IndexReport::from);
                let json = || with_index(show::stopped_json(&stat), index.as_ref());
                return Ok(print(data.json, json, || show::stopped(&stat, index.as_ref()))?);
            }
            Err(StoreError::InUse { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let service = ServiceArgs::of(admin, &data.place, tls);
    let json = service.get_json("/store")?;
    // A service of release 0.1.0 does not have this route.
    let index = service.get_json("/store/index").ok().map(|json| parse::<IndexReport>(&json)).transpose()?;
    let (value, report) = (parse(&json)?, parse(&json)?);
    Ok(print(data.json, || with_index(value, index.as_ref()), || show::running(&report, index.as_ref()))?)
}

fn with_index(mut stat: Value, index: Option<&IndexReport>) -> Value {
    stat["index"] = json!(index);
    stat
}

fn backup(request: BackupRequest, data: &DataArgs, admin: Option<&str>, tls: &TlsArgs) -> anyhow::Result<()> {
    let directory = data.place.directory()?;
    let now_ms = clock::now().wall_ms;
    let stopped = || tools::backup(&directory, &request.to, request.incremental, now_ms);
    let report = match admin.is_none().then(|| shown("backup", stopped)) {
        None | Some(Err(StoreError::InUse { .. })) => {
            of_running(request, &ServiceArgs::of(admin, &data.place, tls))?
        }
        Some(report) => report?.into(),
    };
    Ok(print_copy(data.json, &directory, json!(report), show::backup(&report))?)
}

fn of_running(mut request: BackupRequest, service: &ServiceArgs) -> anyhow::Result<BackupReport> {
    // The service is in another directory than we are.
    request.to = std::path::absolute(&request.to).context("TO is not a valid path")?;
    let request = serde_json::to_string(&request)?;
    let text = shown("backup by the service", || service.post_and_wait("/store/backup", &request))?;
    parse(&text)
}

#[cfg(test)]
mod tests;
