//! `store`: checks, inspects, backs up, restores and salvages the message store.

pub(super) mod backup;
mod generations;
mod progress;
pub(super) mod replay;
pub(super) mod restore;
mod show;
mod stale;
mod trails;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use jiff::Timestamp;
use mqe_tls::TlsArgs;
use serde_json::{Value, json};
use store::StoreError;
use store::tools;

use progress::with_progress;
use trails::{SchemaArgs, Trails};

use super::http::ServiceArgs;
use super::location::LocationArgs;
use super::{AlreadyReported, owner};
use crate::cli::response::parse;
use crate::schema::{IndexReport, human};
use crate::users;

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
    Stat(StoreAccessArgs),
    /// Write a consistent backup of the store and users to TO; the service can keep running
    Backup(backup::BackupArgs),
    /// Restore the backup in FROM to a new data directory
    Restore(restore::RestoreArgs),
    /// Reapply the revocations, pauses and other decisions made after the backup, using the old audit trail
    #[command(
        after_help = "Example:\n  mqe-gateway store replay /var/lib/mqe --since 2026-03-01T02:00:00Z --data \
             /var/lib/mqe-restored\n\n\
             `store restore` prints this command with the time of the backup filled in."
    )]
    Replay {
        /// Old data directories, or copies of their audit.jsonl; with [ha], the database is read as well
        #[arg(value_name = "OLD")]
        old: Vec<PathBuf>,
        #[command(flatten)]
        schemas: SchemaArgs,
        /// Time of the backup, including its UTC offset
        #[arg(long, value_name = "TIME")]
        since: Timestamp,
        /// List what would be replayed, without changing anything
        #[arg(long)]
        dry_run: bool,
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
        /// New data directory; must be missing or empty
        #[arg(value_name = "TO")]
        to: PathBuf,
        /// Report what would be saved and lost, without writing anything
        #[arg(long)]
        dry_run: bool,
        /// Print the report as JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(Debug, Args)]
struct DataArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct StoreAccessArgs {
    #[command(flatten)]
    data: DataArgs,
    /// Admin address of the running service [default: the socket in the data directory]
    #[arg(long, value_name = "ADDR")]
    admin: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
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
        StoreCommand::Stat(StoreAccessArgs { data, admin, tls }) => stat(data, admin.as_deref(), tls),
        StoreCommand::Backup(args) => backup::run(args),
        StoreCommand::Restore(args) => restore::run(args),
        StoreCommand::Replay { old, schemas, since, dry_run, data, tls } => {
            let trails = Trails::read(old, schemas, &data.location)?;
            if trails.is_empty() {
                let missing =
                    || anyhow::anyhow!("specify the old data directory, or a configuration with [ha]");
                return Err(trails.schema_error.unwrap_or_else(missing));
            }
            eprintln!("{}", trails.history.describe(*since));
            stale::trail_warnings(&trails, *since, false)
                .iter()
                .for_each(|warning| eprintln!("WARNING: {warning}"));
            let mut plan = trails.history.plan_since(*since);
            let lines = replay::apply(&mut plan, &data.location, tls, *dry_run)?;
            print(data.json, || json!(plan), || lines.join("\n") + "\n")?;
            let failed = plan.not_applied.len();
            anyhow::ensure!(
                failed == 0,
                "{} not applied; fix the causes and run the command again",
                human::count_with(failed, "operation was", "operations were")
            );
            Ok(())
        }
        StoreCommand::Salvage { from, to, dry_run, json } => salvage(from, to, *dry_run, *json),
    }
}

fn salvage(from: &Path, to: &Path, dry_run: bool, as_json: bool) -> anyhow::Result<()> {
    let owner = owner::adopt_file_owner(to, &[from]).filter(|_| !dry_run);
    let salvage = if dry_run { tools::predict_salvage } else { tools::salvage };
    let mut report = with_progress("salvage", || salvage(from, to))
        .map_err(|error| explain_if_in_use(error, "salvage"))?;
    owner.map_or(Ok(()), |owner| owner.take_ownership(to))?;
    let users = users::read(if dry_run { from } else { to });
    report.notes.extend(users.err().map(|error| format!("The service will fail to start: {error:#}")));
    let mut copy = CopyReport::new(from, show::salvage_json(&report), show::salvage(&report));
    copy.mark_dry_run(dry_run);
    Ok(copy.print(as_json)?)
}

/// The report of a command that copies a store, as both JSON and text.
struct CopyReport {
    json: Value,
    text: String,
}

impl CopyReport {
    /// Creates the report, adding a list of the files that a copy of `from` omits.
    fn new(from: &Path, mut json: Value, mut text: String) -> Self {
        let excluded = tools::excluded_files(from);
        show::append_list(&mut text, "Omitted:", &excluded);
        json["left_out"] = excluded.into();
        Self { json, text }
    }

    fn mark_dry_run(&mut self, dry_run: bool) {
        self.json["dry_run"] = dry_run.into();
        if dry_run {
            self.text
                .insert_str(0, "dry run: nothing was written; without --dry-run, the result would be:\n\n");
        }
    }

    fn print(self, as_json: bool) -> io::Result<()> {
        print(as_json, || self.json, || self.text)
    }
}

fn check(data: &DataArgs) -> anyhow::Result<()> {
    let directory = data.location.directory()?;
    let report = with_progress("check", || tools::check(&directory));
    let mut report = report.map_err(|error| explain_if_in_use(error, "check"))?;
    // Validate the users, operators and replay files here, because the store copies them without parsing
    // them. In a backup, checksums cover them.
    let side_files = [
        (tools::USERS_FILE, users::read(&directory).err()),
        (tools::OPERATORS_FILE, crate::admin::Operators::read(&directory).err()),
        (tools::REPLAY_FILE, crate::audit::replay::pending(&directory).err()),
    ];
    for (name, error) in side_files.into_iter().filter(|_| !report.backup) {
        let Some(error) = error else { continue };
        report.findings.insert(
            0,
            tools::Finding {
                severity: tools::Severity::Damage,
                path: directory.join(name).display().to_string(),
                offset: None,
                what: format!("{error:#}"),
                to_do: "repair or replace the file; the service cannot use it".to_owned(),
                affected: tools::AffectedMessages::default(),
            },
        );
    }
    print(data.json, || show::check_json(&report), || show::check(&report))?;
    if report.is_damaged() { Err(AlreadyReported.into()) } else { Ok(()) }
}

/// Adds advice to the error for a store that is in use. Only `stat` and `backup` work through a running
/// service.
fn explain_if_in_use(error: StoreError, command: &str) -> anyhow::Error {
    if !matches!(error, StoreError::InUse { .. }) {
        return error.into();
    }
    anyhow::Error::new(error).context(format!(
        "store {command} requires a stopped service or a backup (use `store backup TO` to back up a \
         running service)"
    ))
}

fn stat(data: &DataArgs, admin: Option<&str>, tls: &TlsArgs) -> anyhow::Result<()> {
    if admin.is_none() {
        let directory = data.location.directory()?;
        match with_progress("stat", || tools::stat(&directory)) {
            Ok(stat) => {
                let index = tools::index_stat(&directory).map(IndexReport::from);
                let json = || with_index(show::stopped_stats_json(&stat), index.as_ref());
                return Ok(print(data.json, json, || show::stopped_stats(&stat, index.as_ref()))?);
            }
            Err(StoreError::InUse { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let service = ServiceArgs::new(admin, &data.location, tls);
    let json = service.get_json("/store")?;
    // An older service may not have this route.
    let index = service.get_json("/store/index").ok().map(|json| parse::<IndexReport>(&json)).transpose()?;
    let (value, report) = (parse(&json)?, parse(&json)?);
    Ok(print(
        data.json,
        || with_index(value, index.as_ref()),
        || show::running_stats(&report, index.as_ref()),
    )?)
}

fn with_index(mut stat: Value, index: Option<&IndexReport>) -> Value {
    stat["index"] = json!(index);
    stat
}

#[cfg(test)]
mod tests;
