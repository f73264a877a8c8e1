//! `ha recover` and `ha discard`: an operator's decision on a node's copy of writes that the database has lost.

use std::ops::ControlFlow;
use std::sync::Arc;

use anyhow::Context;
use pg_mirror::Database;
use store::mirror::{self, ActiveReplica, LeaseOptions, LostWrites, Mirror, Recovery, Replica, State};

use super::{describe, ensure_importable, ensure_newest, ensure_no_active_node, to_replica_error};
use crate::cli::PROGRAM;
use crate::cli::location::LocationArgs;
use crate::cli::store::replay;
use crate::ha::{self, accounts};
use crate::schema::human;
use crate::service::Offline;
use crate::settings::Config;

/// The action that `ha recover` takes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Plan {
    /// Replaces the database's store with the node's files, which extend it.
    Replace,
    /// Completes a replacement that was interrupted.
    Resume,
    /// Adds the messages of the node's diverged copies to the database's store.
    Merge,
}

/// Chooses the plan that loses nothing from either side, or fails with the reason why there is none.
pub(super) fn plan(config: &Config, database: &Database, allows_outdated: bool) -> anyhow::Result<Plan> {
    let directory = &config.store.directory;
    let progress = mirror::progress_of(directory)?.with_context(|| {
        format!(
            "{} is not a node's data directory; run this on a node that `{PROGRAM} ha status` names",
            directory.display()
        )
    })?;
    ensure_no_active_node(config, database)?;
    let head = database.head()?;
    if (head.state, head.store) == (State::Importing, progress.store) {
        ensure_newest(config, database, allows_outdated)?;
        return Ok(Plan::Resume);
    }
    match mirror::plan_recovery(directory, database)? {
        Recovery::Replace => {
            let losses = database.losses()?;
            let newer = losses.iter().find(|loss| !loss.is_set_aside && loss.copied > progress.copied);
            if let Some(newer) = newer.filter(|_| !allows_outdated) {
                anyhow::bail!(
                    "this node has a copy of step {}, but node {} has one of step {}; run the command there. If that \
                     node is lost, add --outdated",
                    progress.copied,
                    newer.node,
                    newer.copied
                );
            }
            let node = ha::node_name(config);
            let is_compared = losses.iter().any(|loss| !loss.is_set_aside && loss.node != node);
            anyhow::ensure!(
                !progress.was_standby || is_compared || allows_outdated,
                "this node was a standby, so the active node may have a newer copy; run the command on that node. If \
                 it is lost, add --outdated"
            );
            ensure_importable(directory)?;
            Ok(Plan::Replace)
        }
        Recovery::NothingNewer => anyhow::bail!(
            "this node has a copy of step {}, and the database is at step {}, so there is nothing to recover here. Use \
             a node with a newer copy (see `{PROGRAM} ha status`), or accept the loss with `{PROGRAM} ha restored`",
            progress.copied,
            head.seq
        ),
        Recovery::NotNeeded if mirror::set_aside_in(directory)?.is_empty() => {
            anyhow::bail!(
                "the database has everything that this node has seen, so there is nothing to recover"
            )
        }
        _ => Ok(Plan::Merge),
    }
}

impl Plan {
    pub(super) fn predict(self, config: &Config, database: &Database) -> anyhow::Result<Vec<String>> {
        let (directory, schema) = (&config.store.directory, config.ha_schema());
        let mut effects = Vec::new();
        if let Self::Merge = self {
            if mirror::plan_recovery(directory, database)? == Recovery::Diverged {
                effects.push(format!(
                    "this node's files would be set aside, and their messages added to schema {schema}"
                ));
            }
            for copy in mirror::set_aside_in(directory)?.iter().filter(|copy| copy.copied > 0) {
                let counts = Offline::predict_merge(&copy.path(directory), copy.fork.unwrap_or_default())?;
                effects.push(format!(
                    "the messages of {} would be added to schema {schema}\n{counts}",
                    copy.name
                ));
            }
        } else {
            effects.push(format!("this node's newer files would replace the store in schema {schema}"));
        }
        effects.push("the store would take a new identity".to_owned());
        Ok(effects)
    }

    pub(super) fn run(
        self,
        location: &LocationArgs,
        config: &Config,
        database: Arc<Database>,
    ) -> anyhow::Result<String> {
        let (directory, mirror) = (&config.store.directory, Arc::<Database>::clone(&database));
        let mut upload_accounts = || accounts::upload(&database, directory).map_err(to_replica_error);
        let copied = match self {
            Self::Replace => mirror::recover(directory, mirror, &mut upload_accounts)?,
            Self::Resume => {
                mirror::import(directory, mirror, &mut upload_accounts)?.context("it is complete already")?
            }
            Self::Merge => return merge(location, config, &database),
        };
        Ok(format!(
            "recovered schema {} from this node {}. Start the nodes",
            config.ha_schema(),
            describe(copied)
        ))
    }
}

fn merge(location: &LocationArgs, config: &Config, database: &Arc<Database>) -> anyhow::Result<String> {
    let active = take_lease(config, database)?;
    let (lease, directory) = (Arc::clone(active.lease()), &config.store.directory);
    let copies = mirror::set_aside_in(directory)?;
    database.record_losses(&copies)?;
    let (losses, node) = (database.losses()?, ha::node_name(config));
    let is_open = |copy: &&LostWrites| {
        losses.iter().any(|loss| loss.node == node && loss.copy == copy.name && !loss.is_decided)
    };
    let first_fork = copies.iter().filter(is_open).filter_map(|copy| copy.fork).min();
    // Devices and queue managers may remember the lost history, as they do after a restore.
    active.mark_as_restored()?;
    let store = Offline::open_mirrored(config.clone(), active)?;
    let (mut lines, mut is_complete) = (Vec::new(), true);
    // Repeat revocations only once, because devices may have been given new tokens after an earlier run.
    if first_fork.is_some() {
        match database.time_before(first_fork)?.and_then(human::time) {
            Some(since) => {
                let replayed = replay::apply_to_mirror(&store, location, since)?;
                (lines, is_complete) = (replayed.lines, replayed.is_complete);
            }
            None => lines.push(replay_advice(None)),
        }
    }
    let is_replayed = is_complete;
    for copy in &copies {
        if copy.copied == 0 {
            lines.push(format!("{} is not a complete store, so it has no messages to return", copy.name));
            continue;
        }
        let report = store.merge(&copy.path(directory), copy.fork.unwrap_or_default());
        let report = report.with_context(|| format!("cannot recover {}", copy.name))?;
        lines.push(format!("from {}:\n{report}", copy.name));
        if is_replayed && report.is_complete() {
            database.mark_recovered(&copy.name)?;
        }
        is_complete &= report.is_complete();
    }
    store.close()?;
    lease.release()?;
    let summary = lines.join("\n");
    anyhow::ensure!(is_complete, "{summary}\nremove the cause, and run the command again");
    Ok(format!("{summary}\nthe store has a new identity. Start the nodes"))
}

/// Takes the lease as a node would, which sets the directory's files aside if they have diverged.
fn take_lease(config: &Config, database: &Arc<Database>) -> anyhow::Result<ActiveReplica> {
    let mut replica = Replica::open(&config.store.directory, Arc::<Database>::clone(database))?;
    let (head, contended) = (database.head()?, "another node is using the schema; stop all nodes first");
    // A node can mark the schema just as another begins to serve it.
    anyhow::ensure!(head.state != State::RolledBack || database.set_state(&head, State::Live)?, contended);
    let (head, _) = replica.follow(&mut |_| ControlFlow::Continue(()))?;
    replica.take_over(&head, LeaseOptions::new(config.ha.lease()))?.context(contended)
}

/// Returns the command that repeats the credential changes since `since_ms`, which the database may have lost.
pub(super) fn replay_advice(since_ms: Option<u64>) -> String {
    let (since, explanation) = match since_ms.and_then(human::time) {
        Some(time) => (time.to_string(), ""),
        None => (
            "TIME".to_owned(),
            ", where TIME is that of the database's backup or failover, such as 2030-01-31T14:00:00Z",
        ),
    };
    format!(
        "to repeat the revocations that were lost, run `{PROGRAM} store replay --since {since}` on the active node{explanation}"
    )
}

/// A copy that `ha discard` removes.
pub(super) struct Discard {
    node: String,
    name: String,
    /// The files, if this node has them.
    files: Option<LostWrites>,
    is_decided: bool,
}

impl Discard {
    pub(super) fn find(
        config: &Config,
        database: &Database,
        name: &str,
        lost_node: Option<&str>,
    ) -> anyhow::Result<Self> {
        let node = lost_node.map_or_else(|| ha::node_name(config), str::to_owned);
        let local =
            if lost_node.is_none() { mirror::set_aside_in(&config.store.directory)? } else { Vec::new() };
        let files = local.into_iter().find(|copy| copy.name == name);
        let record = database.losses()?.into_iter().find(|loss| loss.node == node && loss.copy == name);
        anyhow::ensure!(
            files.is_some() || record.is_some(),
            "node {node} has no copy named {name:?}; run this on the node that `{PROGRAM} ha status` names"
        );
        Ok(Self {
            node,
            name: name.to_owned(),
            files,
            is_decided: record.is_some_and(|loss| loss.is_decided),
        })
    }

    pub(super) fn predict(&self) -> String {
        let Self { node, name, .. } = self;
        match (&self.files, self.is_decided) {
            (None, _) => format!("the record of {name} on node {node} would be removed"),
            (Some(_), true) => format!("{name} would be deleted"),
            (Some(_), false) => {
                format!("{name} would be deleted, with acknowledged messages that may have no other copy")
            }
        }
    }

    pub(super) fn run(&self, config: &Config, database: &Database) -> anyhow::Result<String> {
        self.files.iter().try_for_each(|files| files.remove(&config.store.directory))?;
        database.forget_loss(&self.node, &self.name)?;
        Ok(format!("discarded {} of node {}", self.name, self.node))
    }
}
