//! `ha status`: shows the lease and the nodes as recorded in the database, and any problems.

use std::io::{self, Write};

use pg_mirror::Database;
use serde::Serialize;
use serde_json::json;
use store::mirror::{Head, Mirror, ReplicaError, State};

use super::upgrade::Upgrade;
use crate::cli::AlreadyReported;
use crate::cli::table::{bytes, table_from_items};
use crate::ha::losses;
use crate::schema::{NodeReport, NodeRole, human, node_problems};
use crate::settings::Config;

/// A node's last report.
#[derive(Serialize)]
pub(super) struct Node {
    #[serde(flatten)]
    pub(super) report: NodeReport,
    /// The age of the report.
    age_ms: u128,
    /// Whether the report is older than the lease time.
    pub(super) is_silent: bool,
}

pub(super) fn nodes(config: &Config, database: &Database, head: &Head) -> anyhow::Result<Vec<Node>> {
    let node = |row: pg_mirror::NodeRow| {
        let mut report =
            NodeReport { node: row.name, ..serde_json::from_str(&row.report).unwrap_or_default() };
        // The command inspects the database itself, and a node's findings may be out of date.
        report.database_problems.clear();
        // Correct the role from the mirror's head, which is newer than the nodes' reports just after a
        // takeover.
        if report.epoch < head.epoch || head.holder.is_none() {
            let holds_lease = head.holder.is_some() && report.node == head.node;
            report.role = if holds_lease { NodeRole::Active } else { NodeRole::Standby };
        }
        Node { report, age_ms: row.age.as_millis(), is_silent: row.age > config.ha.lease() }
    };
    Ok(database.nodes()?.into_iter().map(node).collect())
}

pub(super) fn print(config: &Config, database: &Database, json: bool) -> anyhow::Result<()> {
    let health = database.health()?;
    let (head, files) = database.list()?;
    let nodes = nodes(config, database, &head)?;
    let size: u64 = files.iter().map(|file| file.length).sum();
    let mut problems = problems(&head, &nodes);
    let mut notes = notes(&nodes);
    let upgrade = Upgrade::find(database, &head, &nodes)?;
    notes.extend(upgrade.note());
    let older =
        nodes.iter().filter(|it| !it.is_silent && it.report.feature_level < NodeReport::FEATURE_LEVEL);
    notes.extend(older.map(|it| {
        format!("node {} runs an older program, so no rollout can be halted or rolled back", it.report.node)
    }));
    for loss in database.losses()? {
        if loss.is_decided { &mut notes } else { &mut problems }.push(losses::describe(&loss));
    }
    problems.extend(health.problems);
    problems.extend(database.try_commit().err().map(|error| error.to_string()));
    notes.extend(health.notes);
    let server = health.server;
    let (schema, active) = (config.ha_schema(), head.holder.map(|_| &head.node));
    let text = if json {
        let status = json!({
            "schema": schema, "active": active, "epoch": head.epoch, "seq": head.seq, "files": files.len(),
            "bytes": size, "nodes": nodes, "problems": problems, "notes": notes, "server": server,
            "upgrade": upgrade.name(),
        });
        format!("{status}\n")
    } else {
        let lease = active.map_or("free".to_owned(), |node| format!("held by {}", user_input::escape(node)));
        let table =
            table_from_items(&["NODE", "ROLE", "STEP", "LAG", "VERSION", "REPORTED"], &nodes, |node| {
                let NodeReport { node: name, role, seq, lag_bytes, version, .. } = &node.report;
                let role = if node.is_silent { "unknown".to_owned() } else { role.to_string() };
                let age = format!("{} s ago", node.age_ms / 1_000);
                vec![name.clone(), role, seq.to_string(), bytes(*lag_bytes), version.clone(), age]
            });
        let line = |label: &str, text: &String| format!("{label}: {}\n", user_input::escape(text));
        let mut verdict: String = notes.iter().map(|note| line("note", note)).collect();
        verdict.extend(problems.iter().map(|problem| line("PROBLEM", problem)));
        verdict.push_str(if problems.is_empty() { "no problems found\n" } else { "" });
        let (files, size, Head { epoch, seq, .. }) = (files.len(), bytes(size), head);
        format!(
            "server  {server}\nschema  {schema}: {}, {size}\nlease   {lease}, epoch {epoch}, step {seq}\n\n{table}\n{verdict}",
            human::count(files, "file")
        )
    };
    io::stdout().write_all(text.as_bytes())?;
    if problems.is_empty() { Ok(()) } else { Err(AlreadyReported.into()) }
}

fn problems(head: &Head, nodes: &[Node]) -> Vec<String> {
    let state = match head.state {
        State::Live => None,
        State::Importing => Some(ReplicaError::Importing),
        State::Retired => Some(ReplicaError::Retired),
        State::RolledBack => Some(ReplicaError::RolledBack("a node has recorded this".to_owned())),
    };
    if let Some(state) = state {
        return vec![state.to_string()];
    }
    node_problems(&Vec::from_iter(nodes.iter().filter(|node| !node.is_silent).map(|node| &node.report)))
}

/// Returns notes on the differences between running nodes. Differences may be intentional, as during a
/// rolling change.
fn notes(nodes: &[Node]) -> Vec<String> {
    let mut running = nodes.iter().filter(|node| !node.is_silent).map(|node| &node.report);
    let (Some(first), mut notes) = (running.next(), Vec::new()) else { return Vec::new() };
    for other in running {
        let differing = other
            .digests
            .iter()
            // Another version may have other configuration keys, and so another digest of them.
            .filter(|(part, _)| other.version == first.version || *part != "configuration")
            .filter(|(part, digest)| first.digests.get(*part).is_some_and(|own| own != *digest));
        notes.extend(
            differing
                .map(|(part, _)| format!("nodes {} and {} differ in their {part}", first.node, other.node)),
        );
    }
    notes
}
