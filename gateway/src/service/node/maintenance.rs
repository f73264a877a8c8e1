//! A node's background maintenance. It exchanges reports and the shared audit trail with the other nodes and,
//! on the active node, updates the accounts and deletes the content of removed files.
//!
//! It has its own database connection, so that it never delays a write to the mirror.

use std::sync::mpsc::{self, TryRecvError};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use anyhow::Context;
use pg_mirror::Database;

use super::NodeState;
use crate::admin::last_backup;
use crate::audit::shared::SharedCopy;
use crate::ha::{self, accounts};
use crate::schema::NodeReport;
use crate::{admin, clock};

/// The number of maintenance runs between digest updates, which have to reread the configuration and its
/// files.
const DIGEST_INTERVAL_TICKS: u64 = 60;

/// The number of maintenance runs between inspections of the database, which log in to every server.
const HEALTH_INTERVAL_TICKS: u64 = 10;

/// A handle that stops the maintenance thread when it is dropped.
pub(super) struct MaintenanceHandle(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

pub(super) fn start(state: Arc<NodeState>) -> anyhow::Result<MaintenanceHandle> {
    // This thread is not joined, because it may be waiting for a replica, and can be interrupted at any point.
    let weak = Arc::downgrade(&state);
    let copier =
        std::thread::Builder::new().name("ha-audit".to_owned()).spawn(move || copy_shared_trail(&weak));
    copier.context("cannot start a thread")?;
    let (database, (stop, stopped)) = (state.database()?, mpsc::channel());
    let run = move || {
        state.reporter.get_or_init(std::thread::current);
        let is_stopped = || stopped.try_recv() != Err(TryRecvError::Empty);
        let mut is_connected = false;
        for number in 0_u64.. {
            if number.is_multiple_of(DIGEST_INTERVAL_TICKS) {
                update_digests(&state);
            }
            // Log at debug level only, because the watcher or the lease already reports database failures.
            let outcome =
                run_maintenance(&state, &database).inspect_err(|error| tracing::debug!("{error:#}"));
            is_connected = outcome.is_ok();
            if is_connected && number.is_multiple_of(HEALTH_INTERVAL_TICKS) {
                let _ = inspect_database(&state, &database).inspect_err(|error| tracing::debug!("{error:#}"));
            }
            if !is_stopped() {
                std::thread::park_timeout(state.lease_time() / 10);
            }
            if is_stopped() {
                break;
            }
        }
        if is_connected {
            // If this fails, the other nodes can tell from the report's age that it is stale.
            let _ = database.remove_report();
        }
    };
    let thread = std::thread::Builder::new().name("ha-chores".to_owned()).spawn(run);
    Ok(MaintenanceHandle(Some((stop, thread.context("cannot start a thread")?))))
}

impl Drop for MaintenanceHandle {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

/// Keeps the node's copy of the shared audit trail up to date, for as long as the node exists.
fn copy_shared_trail(state: &Weak<NodeState>) {
    let Some(config) = state.upgrade().map(|state| state.config()) else { return };
    let mut copy = SharedCopy::new(&config.store.directory, config.admin.audit_file_bytes_max);
    let mut is_failing = false;
    while let Some(state) = state.upgrade() {
        // A node knows an epoch only once it has checked that the schema belongs to its store.
        if state.report().own.epoch > 0 {
            let outcome = copy.update(&state.audit_database);
            if let (Err(error), false) = (&outcome, is_failing) {
                tracing::warn!("cannot update the shared audit trail; retrying: {error:#}");
            }
            is_failing = outcome.is_err();
        }
        drop(state);
        // A retry reads the whole trail, so it waits longer.
        std::thread::sleep(config.ha.lease() / if is_failing { 1 } else { 10 });
    }
}

fn update_digests(state: &NodeState) {
    let config = state.load_next_config().map_or_else(|_| state.config(), Arc::new);
    let token = admin::read_token(&config.store.directory).unwrap_or_default();
    let digests = ha::digests(&config, &token);
    state.edit_report(|report| report.own.digests = digests);
}

/// Updates the problems that the node reports about the database, and logs the new ones.
fn inspect_database(state: &NodeState, database: &Database) -> anyhow::Result<()> {
    let mut problems = database.health()?.problems;
    problems.extend(database.losses()?.iter().filter(|loss| !loss.is_decided).map(ha::losses::describe));
    let before =
        state.edit_report(|report| std::mem::replace(&mut report.own.database_problems, problems.clone()));
    problems
        .iter()
        .filter(|problem| !before.contains(problem))
        .for_each(|problem| tracing::warn!("{problem}"));
    Ok(())
}

fn run_maintenance(state: &NodeState, database: &Database) -> anyhow::Result<()> {
    let directory = &state.config().store.directory;
    let last = last_backup::read(directory);
    state.edit_report(|report| report.own.last_backup = last);
    let own = state.report().own;
    let rows =
        database.report(&serde_json::to_string(&own)?, state.lease_time()).and_then(|()| database.nodes());
    let recent = rows.iter().flatten().filter(|row| row.age < state.lease_time());
    let others = recent.filter_map(|row| serde_json::from_str(&row.report).ok()).collect();
    state.edit_report(|report| report.others = others);
    if let Some(lease) = state.lease().filter(|_| rows.is_ok()) {
        lease.set_has_older_node(state.report().has_older_node());
    }
    // Each node keeps the newest backup record, so that it survives a takeover.
    let reports = rows?.into_iter().filter_map(|row| serde_json::from_str::<NodeReport>(&row.report).ok());
    let newer = own.last_backup.map_or(0, |own| own.time_ms + 1)..=clock::now().wall_ms;
    let backups =
        reports.filter_map(|report| report.last_backup).filter(|backup| newer.contains(&backup.time_ms));
    if let Some(newest) = backups.max_by_key(|backup| backup.time_ms)
        && store::mirror::is_replica(directory)
        && let Err(error) = last_backup::write(directory, &newest)
    {
        tracing::debug!("cannot record another node's backup: {error:#}");
    }
    let Some(lease) = state.lease() else { return Ok(()) };
    let updated = accounts::download(database, directory, &|| {
        lease.confirm().is_ok() && accounts::has_last_step(database, &lease)
    });
    if let Err(error) = updated {
        tracing::warn!("cannot update the users and operators: {error:#}");
    }
    let deadline = clock::instant() + state.lease_time() / 2;
    let warn = |error: &_| tracing::warn!(%error, "cannot delete the rows of removed files; retrying");
    while database.collect_garbage().inspect_err(warn)? && clock::instant() < deadline {}
    Ok(())
}
