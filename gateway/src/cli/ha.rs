//! The `ha` commands, which manage a mirrored gateway. They connect directly to the database,
//! so they work on any node, even a stopped one.

mod recover;
mod status;
mod switch;
mod upgrade;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use clap::{Args, Subcommand};
use pg_mirror::Database;
use store::mirror::{self, CopySummary, Head, Mirror, ReplicaError, State};
use store::tools;

use super::destructive::{self, ConfirmArgs, DryRun};
use super::location::LocationArgs;
use super::table::bytes;
use super::{PROGRAM, owner};
use crate::audit::{Actor, Audit, Entry};
use crate::clock;
use crate::ha::{self, accounts};
use crate::schema::human;
use crate::settings::Config;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway ha status --config mqe-gateway.toml")]
pub(super) struct HaArgs {
    #[command(subcommand)]
    command: HaCommand,
}

#[derive(Debug, Subcommand)]
enum HaCommand {
    /// Show the nodes, their roles and their lag; exits with 1 if there is a problem
    #[command(after_help = "Example:\n  mqe-gateway ha status --json")]
    Status {
        #[command(flatten)]
        location: LocationArgs,
        /// Print the status as JSON
        #[arg(long)]
        json: bool,
    },
    /// Hand the active role to a standby, and wait until it serves
    #[command(after_help = "Example:\n  mqe-gateway ha switch --to node-b")]
    Switch {
        #[command(flatten)]
        location: LocationArgs,
        /// The standby [default: the one with the least lag]
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Switch the store to the current format, once all nodes run this version; this cannot be undone
    #[command(after_help = "Example:\n  mqe-gateway ha upgrade --config mqe-gateway.toml")]
    Upgrade {
        #[command(flatten)]
        location: LocationArgs,
        #[command(flatten)]
        dry_run: DryRun,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Move the store of a stopped gateway into an empty schema
    #[command(after_help = "Example:\n  mqe-gateway ha import --config mqe-gateway.toml")]
    Import {
        #[command(flatten)]
        location: LocationArgs,
        #[command(flatten)]
        dry_run: DryRun,
        /// Import a node's directory even if it lacks writes that the node has seen
        #[arg(long)]
        outdated: bool,
    },
    /// Move the store out of the database into a standalone data directory
    #[command(after_help = "Example:\n  mqe-gateway ha export /var/lib/mqe-standalone")]
    Export {
        /// A new or empty directory
        #[arg(value_name = "DIR")]
        to: PathBuf,
        #[command(flatten)]
        location: LocationArgs,
        #[command(flatten)]
        dry_run: DryRun,
    },
    /// Give the database this node's copy of the writes that it has lost; all nodes must be stopped
    #[command(after_help = "Example:\n  mqe-gateway ha recover --config mqe-gateway.toml")]
    Recover {
        #[command(flatten)]
        location: LocationArgs,
        #[command(flatten)]
        dry_run: DryRun,
        /// Use this node's copy even if another node has a newer one
        #[arg(long)]
        outdated: bool,
    },
    /// Delete a copy of lost writes that this node has set aside
    #[command(after_help = "Example:\n  mqe-gateway ha discard step-1367-5f3a09c2")]
    Discard {
        /// The copy, as `ha status` names it
        copy: String,
        /// Only remove the record of a copy on this node, which no longer exists
        #[arg(long, value_name = "NODE")]
        lost_node: Option<String>,
        #[command(flatten)]
        location: LocationArgs,
        #[command(flatten)]
        dry_run: DryRun,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Accept a database that was restored or has lost writes; the store takes a new identity
    #[command(after_help = "Example:\n  mqe-gateway ha restored --config mqe-gateway.toml")]
    Restored {
        #[command(flatten)]
        location: LocationArgs,
        #[command(flatten)]
        dry_run: DryRun,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

pub(super) fn run(args: &HaArgs) -> anyhow::Result<()> {
    let (HaCommand::Status { location, .. }
    | HaCommand::Switch { location, .. }
    | HaCommand::Upgrade { location, .. }
    | HaCommand::Import { location, .. }
    | HaCommand::Export { location, .. }
    | HaCommand::Recover { location, .. }
    | HaCommand::Discard { location, .. }
    | HaCommand::Restored { location, .. }) = &args.command;
    let config = location.config()?;
    let data = config.store.directory.as_path();
    let owner = match &args.command {
        HaCommand::Export { to, .. } => owner::adopt_file_owner(to, &[data]),
        _ => owner::adopt_file_owner(data, &[]),
    };
    let database = Arc::new(ha::database(&config)?);
    anyhow::ensure!(
        matches!(args.command, HaCommand::Import { .. }) || database.exists()?,
        "the database has no store in schema {}; start a node, or run `{PROGRAM} ha import`",
        config.ha_schema()
    );
    let (action, summary) = match &args.command {
        HaCommand::Status { json, .. } => return status::print(&config, &database, *json),
        HaCommand::Switch { to, .. } => ("ha-switch", switch::run(&config, &database, to.as_deref())?),
        HaCommand::Upgrade { dry_run, confirm, .. } => {
            let mut plan = upgrade::Plan::check(&config, &database)?;
            if dry_run.is_on {
                return destructive::print_effects(&[plan.predict()]);
            }
            if !plan.is_done && confirm.needs_confirmation_offline(&config) {
                destructive::prompt_to_continue(&[plan.predict()])?;
                // An older node may have started while the prompt was waiting.
                plan = upgrade::Plan::check(&config, &database)?;
            }
            ("ha-upgrade", plan.run(&database)?)
        }
        HaCommand::Import { dry_run, outdated, .. } => {
            ensure_newest(&config, &database, *outdated)?;
            if dry_run.is_on {
                return destructive::print_effects(&[predict_import(&config, &database)?]);
            }
            ("ha-import", import(&config, database)?)
        }
        HaCommand::Recover { dry_run, outdated, .. } => {
            let plan = recover::plan(&config, &database, *outdated)?;
            if dry_run.is_on {
                return destructive::print_effects(&plan.predict(&config, &database)?);
            }
            ("ha-recover", plan.run(location, &config, database)?)
        }
        HaCommand::Discard { copy, lost_node, dry_run, confirm, .. } => {
            let discard = recover::Discard::find(&config, &database, copy, lost_node.as_deref())?;
            if dry_run.is_on {
                return destructive::print_effects(&[discard.predict()]);
            }
            if confirm.needs_confirmation_offline(&config) {
                destructive::prompt_to_continue(&[discard.predict()])?;
            }
            ("ha-discard", discard.run(&config, &database)?)
        }
        HaCommand::Export { to, dry_run, .. } if dry_run.is_on => {
            return destructive::print_effects(&[predict_export(&config, &database, to)?]);
        }
        HaCommand::Export { to, .. } => {
            let summary = export(&config, &database, to)?;
            owner.map_or(Ok(()), |owner| owner.take_ownership(to))?;
            ("ha-export", summary)
        }
        HaCommand::Restored { dry_run, .. } if dry_run.is_on => {
            return destructive::print_effects(&predict_accept_restore(&config, &database)?);
        }
        HaCommand::Restored { confirm, .. } => {
            if confirm.needs_confirmation_offline(&config) {
                destructive::prompt_to_continue(&predict_accept_restore(&config, &database)?)?;
            }
            ("ha-restored", accept_restore(&config, &database)?)
        }
    };
    writeln!(io::stdout(), "{summary}")?;
    // Skip the audit entry on an operator's host that has the configuration but no data directory.
    if data.is_dir() {
        owner::adopt_file_owner(data, &[]);
        Audit::new(data, u64::MAX)
            .record_blocking(&Entry::new(
                Actor::current_process(),
                action,
                serde_json::json!({ "done": summary }),
            ))
            .context("it was done, but could not be recorded in the audit trail")?;
    }
    Ok(())
}

/// Polls the mirror's head until `is_reached` returns `true`. Returns `None` after `leases` lease periods.
fn wait_for(
    config: &Config,
    database: &Database,
    leases: u32,
    is_reached: impl Fn(&Head) -> bool,
) -> anyhow::Result<Option<Head>> {
    let deadline = clock::instant() + config.ha.lease() * leases;
    while clock::instant() < deadline {
        if let Some(head) = Some(database.head()?).filter(&is_reached) {
            return Ok(Some(head));
        }
        std::thread::sleep(config.ha.lease() / 100);
    }
    Ok(None)
}

fn ensure_importable(directory: &Path) -> anyhow::Result<()> {
    anyhow::ensure!(tools::is_data_directory(directory), "no store found in {}", directory.display());
    anyhow::ensure!(
        !directory.join(tools::REPLAY_FILE).exists(),
        "{} has operations from `store replay` pending; start the gateway once without [ha]",
        directory.display()
    );
    anyhow::ensure!(
        !tools::check(directory)?.is_damaged(),
        "the store in {} is damaged; see `{PROGRAM} store check`",
        directory.display()
    );
    Ok(())
}

/// Fails if an import of this node's directory could replace newer data with older.
fn ensure_newest(config: &Config, database: &Database, allows_outdated: bool) -> anyhow::Result<()> {
    let directory = &config.store.directory;
    let Some(progress) = mirror::progress_of(directory)?.filter(|_| !allows_outdated) else { return Ok(()) };
    let head = database.exists()?.then(|| database.head()).transpose()?;
    match head.filter(|head| head.store == progress.store) {
        Some(head) => anyhow::ensure!(
            head.state != State::Importing || head.node == ha::node_name(config),
            "node {} has begun to fill the schema; run the command there. If that node is lost, add --outdated",
            head.node
        ),
        None => anyhow::ensure!(
            progress.copied >= progress.seen,
            "{} has a copy of step {}, but the node has seen step {}; import the directory of a newer node, or keep the \
             old schema. If neither is left, add --outdated",
            directory.display(),
            progress.copied,
            progress.seen
        ),
    }
    Ok(())
}

fn predict_import(config: &Config, database: &Database) -> anyhow::Result<String> {
    let directory = &config.store.directory;
    ensure_importable(directory)?;
    let head = database.exists()?.then(|| database.head()).transpose()?;
    Ok(match mirror::predict_import(directory, head.as_ref())? {
        Some(copied) => {
            format!("the store would be imported into schema {} {}", config.ha_schema(), describe(copied))
        }
        None => format!("{} has already been imported", directory.display()),
    })
}

fn import(config: &Config, database: Arc<Database>) -> anyhow::Result<String> {
    let directory = &config.store.directory;
    ensure_importable(directory)?;
    database.create(State::Importing)?;
    let mut upload_accounts = || accounts::upload(&database, directory).map_err(to_replica_error);
    Ok(match mirror::import(directory, Arc::<Database>::clone(&database), &mut upload_accounts)? {
        Some(copied) => format!("imported the store into schema {} {}", config.ha_schema(), describe(copied)),
        None => format!("{} has already been imported", directory.display()),
    })
}

fn predict_export(config: &Config, database: &Database, to: &Path) -> anyhow::Result<String> {
    ensure_no_active_node(config, database)?;
    let (copied, schema) = (describe(mirror::predict_export(to, database)?), config.ha_schema());
    Ok(format!("schema {schema} would be retired, and its store exported to {} {copied}", to.display()))
}

fn export(config: &Config, database: &Database, to: &Path) -> anyhow::Result<String> {
    ensure_no_active_node(config, database)?;
    let mut download_accounts = || accounts::download(database, to, &|| true).map_err(to_replica_error);
    let copied = mirror::export(to, database, &mut download_accounts)?;
    Ok(format!("exported the store to {} {}; run it without [ha]", to.display(), describe(copied)))
}

fn predict_accept_restore(config: &Config, database: &Database) -> anyhow::Result<Vec<String>> {
    ensure_no_active_node(config, database)?;
    let head = database.head()?;
    if head.state == State::Importing {
        return Err(ReplicaError::Importing.into());
    }
    let mut effects = vec![
        format!("schema {} would be accepted as it is, at step {}", config.ha_schema(), head.seq),
        "the nodes would set aside what else they have, and the store would take a new identity".to_owned(),
    ];
    let directory = &config.store.directory;
    let progress = mirror::progress_of(directory)?.filter(|progress| progress.store == head.store);
    effects.extend(progress.filter(|progress| progress.seen > head.seq).map(|progress| {
        format!(
            "{} has seen step {}, so acknowledged changes would be lost",
            directory.display(),
            progress.seen
        )
    }));
    Ok(effects)
}

fn accept_restore(config: &Config, database: &Database) -> anyhow::Result<String> {
    ensure_no_active_node(config, database)?;
    database.accept_restore()?;
    Ok(format!(
        "the database is accepted as it is; the nodes set aside what else they have, and the store takes a new identity \
         at its next start\n{}",
        recover::replay_advice(database.time_before(None)?)
    ))
}

/// Fails if a node is active. Fencing a working gateway would be safe, but the operator is unlikely to intend
/// it.
fn ensure_no_active_node(config: &Config, database: &Database) -> anyhow::Result<()> {
    let head = database.head()?;
    let is_held = head.holder.is_some() && head.state == State::Live;
    anyhow::ensure!(
        !is_held || wait_for(config, database, 1, |current| current.seq != head.seq)?.is_none(),
        "node {} is active; stop all nodes first",
        head.node
    );
    Ok(())
}

fn describe(copied: CopySummary) -> String {
    let identity = if copied.is_restore { "it takes a new identity" } else { "its identity is unchanged" };
    format!("({}, {}); {identity}", human::count(copied.files, "file"), bytes(copied.bytes))
}

fn to_replica_error(error: anyhow::Error) -> ReplicaError {
    ReplicaError::Refused(format!("{error:#}"))
}
