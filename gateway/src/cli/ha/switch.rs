//! `ha switch`: hands the active role to a standby, and waits until that node serves.

use anyhow::Context;
use pg_mirror::Database;
use store::mirror::{Head, Mirror};

use super::{status, wait_for};
use crate::cli::PROGRAM;
use crate::clock;
use crate::schema::{NodeReport, NodeRole};
use crate::settings::Config;

/// Switches to the standby `to`, or to the best one. Returns a summary, which lists the successor's problems.
pub(super) fn run(config: &Config, database: &Database, to: Option<&str>) -> anyhow::Result<String> {
    let head = database.head()?;
    anyhow::ensure!(head.holder.is_some(), "no node is active; see `{PROGRAM} ha status`");
    if to == Some(&head.node) {
        return Ok(format!("node {} is already active", head.node));
    }
    let standbys = reports(config, database, &head)?
        .filter(|node| node.role == NodeRole::Standby && node.problem.is_none())
        .filter(|node| to.is_none_or(|to| to == node.node));
    let chosen = standbys.min_by_key(|node| (!node.role_problems.is_empty(), node.lag_bytes));
    let successor = chosen.map(|node| node.node).with_context(|| {
        let name = to.map(|to| format!(" named {to:?}")).unwrap_or_default();
        format!("no standby{name} is available; see `{PROGRAM} ha status`")
    })?;
    anyhow::ensure!(
        database.request_switch(&head, &successor)?,
        "the active node has just changed; try again"
    );
    let taken = wait_for(config, database, 3, |current| current.epoch > head.epoch)?;
    let taken = taken.with_context(|| format!("no node has taken over yet; see `{PROGRAM} ha status`"))?;
    // A higher epoch means that the successor may have taken the lease and given it up again between two polls.
    anyhow::ensure!(
        taken.node == successor || taken.epoch > head.epoch + 1,
        "node {successor} did not take over in time; node {} has",
        taken.node
    );
    let report = wait_until_serving(config, database, &successor, &taken)?;
    let summary = format!("node {successor} has taken over from {}, in epoch {}", head.node, taken.epoch);
    Ok(summary + &describe_problems(&report))
}

/// Waits for as long as `successor` renews the lease of `taken`, because opening a large store takes minutes.
fn wait_until_serving(
    config: &Config,
    database: &Database,
    successor: &str,
    taken: &Head,
) -> anyhow::Result<NodeReport> {
    let (mut seq, mut renewed_at) = (taken.seq, clock::instant());
    loop {
        let (head, now) = (database.head()?, clock::instant());
        let has_lease = head.epoch == taken.epoch && head.holder.is_some() && head.node == successor;
        if has_lease && head.seq != seq {
            (seq, renewed_at) = (head.seq, now);
        }
        let report =
            reports(config, database, &head)?.find(|node| node.node == successor).unwrap_or_default();
        if has_lease && report.role == NodeRole::Active && report.epoch == head.epoch && !report.is_starting {
            return Ok(report);
        }
        // A node reports the reason shortly after it has released the lease.
        let has_failed = !has_lease && !report.is_starting && !report.role_problems.is_empty();
        anyhow::ensure!(
            !has_failed && now - renewed_at < config.ha.lease(),
            "node {successor} could not take over; see `{PROGRAM} ha status`{}",
            describe_problems(&report)
        );
        std::thread::sleep(config.ha.lease() / 100);
    }
}

/// Returns the reports of the nodes that are running.
fn reports(
    config: &Config,
    database: &Database,
    head: &Head,
) -> anyhow::Result<impl Iterator<Item = NodeReport> + use<>> {
    Ok(status::nodes(config, database, head)?
        .into_iter()
        .filter(|node| !node.is_silent)
        .map(|node| node.report))
}

fn describe_problems(node: &NodeReport) -> String {
    let problems = node.problem.iter().chain(&node.role_problems);
    problems.map(|problem| format!("\nPROBLEM: {}", user_input::escape(problem))).collect()
}
