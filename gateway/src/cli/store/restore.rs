//! `store restore`: creates a data directory from a backup, and replays the old audit trail onto it.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use jiff::Timestamp;
use mqe_tls::TlsArgs;
use serde_json::json;
use store::tools;

use super::progress::with_progress;
use super::trails::{SchemaArgs, Trails};
use super::{CopyReport, DataArgs, replay, show, stale};
use crate::admin::last_backup;
use crate::audit::replay::{History, RESTORE};
use crate::audit::{Actor, Audit, Entry};
use crate::cli::owner;
use crate::schema::LastBackup;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway store restore /backup/mqe --data /var/lib/mqe-restored\n\n\
             The restored store gets a new identity. The command prints the consequences for devices and \
             MQ.")]
pub(in crate::cli) struct RestoreArgs {
    /// Backup directory, or one of its generations
    #[arg(value_name = "FROM")]
    from: PathBuf,
    /// Also replay the revocations and pauses made after the backup, from the audit trail in this old data
    /// directory or file; can be repeated. With [ha], those in the database are always replayed
    #[arg(long, value_name = "OLD")]
    replay: Vec<PathBuf>,
    #[command(flatten)]
    schemas: SchemaArgs,
    /// Verify the backup and report the outcome, without writing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    data: DataArgs,
}

pub(in crate::cli) fn run(
    RestoreArgs { from, replay: old, schemas, dry_run, data }: &RestoreArgs,
) -> anyhow::Result<()> {
    let location = &data.location;
    // Read the trail first, so that an invalid path does not leave a partial restore.
    let trails = Trails::read(old, schemas, location)?;
    let history = (!trails.is_empty()).then_some(&trails.history);
    let directory = location.directory()?;
    let related: Vec<_> =
        old.iter().map(PathBuf::as_path).filter(|old| old.is_dir()).chain([from.as_path()]).collect();
    let owner = owner::adopt_file_owner(&directory, &related);
    let restore = if *dry_run { tools::predict_restore } else { tools::restore };
    let mut report = with_progress("restore", || restore(from, &directory))?;
    let since = Timestamp::from_millisecond(report.time_ms.cast_signed())?;
    let command = format!("mqe-gateway store replay OLD_DATA_DIRECTORY --since {since} --data {}", report.to);
    if history.is_none() {
        report.to_do.insert(
            0,
            format!("Before the first start, replay later revocations from the audit trail: `{command}`."),
        );
    }
    let (mut json, mut text) = (show::restore_json(&report), show::restore(&report));
    let unfinished = || format!("the backup was restored, but `{command}` is still needed");
    if !dry_run {
        owner.map_or(Ok(()), |owner| owner.take_ownership(&directory)).with_context(unfinished)?;
        record(&directory, from, report.time_ms, history).with_context(unfinished)?;
    }
    if let Some(history) = history {
        let mut plan = history.plan_since(since);
        let mut lines = match dry_run {
            true => replay::predict(&plan),
            // No TLS options are needed, because no service is running on a new store.
            false => {
                replay::apply(&mut plan, location, &TlsArgs::default(), false).with_context(unfinished)?
            }
        };
        lines.insert(0, history.describe(since));
        show::append_list(&mut text, "From the audit trail:", &lines);
        json["replay"] = json!(plan);
        json["trail"] = json!({ "from": history.span.0.to_string(), "to": history.span.1.to_string(), "schemas": trails.schemas });
    }
    let warnings = with_progress("restore", || stale::restore_warnings(from, since, &trails, location));
    let mut copy = CopyReport::new(from, json, text);
    copy.mark_dry_run(*dry_run);
    copy.text.extend(warnings.iter().map(|warning| format!("\nWARNING: {warning}\n")));
    copy.json["warnings"] = warnings.into();
    Ok(copy.print(data.json)?)
}

/// Sets up the new directory's audit trail and records the restored backup as the last one, because any later
/// backups belong to a different history.
fn record(directory: &Path, from: &Path, time_ms: u64, history: Option<&History>) -> anyhow::Result<()> {
    let from = std::path::absolute(from)?.display().to_string();
    history.map_or(Ok(()), |history| history.copy_into(directory))?;
    let entry = Entry::new(Actor::current_process(), RESTORE, json!({ "from": from, "time_ms": time_ms }));
    Audit::new(directory, u64::MAX).record_blocking(&entry)?;
    last_backup::write(directory, &LastBackup { time_ms, to: from, node: None })
}
