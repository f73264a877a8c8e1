//! The roles of a gateway's nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{LastBackup, human};

/// The response to `GET /v1/ha`: this node, and the others that it knows of.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct HaReport {
    /// This node.
    #[serde(flatten)]
    pub own: NodeReport,
    /// The other nodes that have reported within the lease time.
    pub others: Vec<NodeReport>,
}

/// One node of a gateway.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeReport {
    /// The node's name.
    pub node: String,
    /// The node's role.
    pub role: NodeRole,
    /// The latest lease epoch that the node has seen. It increases with each takeover.
    pub epoch: u64,
    /// The latest mirror step that the node has seen.
    pub seq: u64,
    /// Bytes that the node still had to fetch when it last checked the database; 0 on the active node.
    pub lag_bytes: u64,
    /// Why the node cannot follow, take over or write.
    pub problem: Option<String>,
    /// Failures in the current role, such as a startup script, and the reason why the last term ended.
    /// Unlike `problem`, these do not keep it from serving or from trying to take over.
    pub role_problems: Vec<String>,
    /// Problems that the node has found in the database, such as lost writes or a stale primary.
    pub database_problems: Vec<String>,
    /// Whether the node holds the lease, but does not serve clients yet.
    pub is_starting: bool,
    /// The node's program version.
    pub version: String,
    /// The newest database schema version that the program supports, or 0 if it is too old to report that.
    pub schema_version_max: u32,
    /// The level of what the program can read within that schema, or 0 for version 0.1.14 and earlier ones.
    pub feature_level: u32,
    /// Digests of the configuration that must be identical on all nodes.
    pub digests: BTreeMap<String, String>,
    /// The gateway's last successful backup, as far as this node knows.
    pub last_backup: Option<LastBackup>,
}

/// The role of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum NodeRole {
    /// The node holds the lease.
    Active,
    /// The node follows the database, and refuses clients.
    #[default]
    Standby,
}

impl NodeReport {
    /// Level 1 has halted rollouts, previous versions and rollbacks.
    pub(crate) const FEATURE_LEVEL: u32 = 1;
}

impl HaReport {
    pub(crate) fn has_older_node(&self) -> bool {
        self.others.iter().any(|node| node.feature_level < NodeReport::FEATURE_LEVEL)
    }

    /// Returns the other nodes that are standbys without a problem.
    pub fn standbys(&self) -> impl Iterator<Item = &NodeReport> {
        self.others.iter().filter(|other| other.role == NodeRole::Standby && other.problem.is_none())
    }

    /// Returns the problems of all nodes.
    pub fn problems(&self) -> Vec<String> {
        node_problems(&Vec::from_iter(std::iter::once(&self.own).chain(&self.others)))
    }
}

/// Returns the problems of the nodes that are running.
pub(crate) fn node_problems(nodes: &[&NodeReport]) -> Vec<String> {
    let mut problems = Vec::new();
    if !nodes.iter().any(|node| node.role == NodeRole::Active) {
        problems.push("no node is active".to_owned());
    }
    if !nodes.iter().any(|node| node.role == NodeRole::Standby) {
        problems.push("no standby is running, so nothing would take over".to_owned());
    }
    for (index, NodeReport { node: name, problem, role_problems, .. }) in nodes.iter().enumerate() {
        if nodes[..index].iter().any(|earlier| earlier.node == *name) {
            problems.push(format!("two nodes are named {name}: give each its own [ha] node"));
        }
        problems.extend(problem.iter().chain(role_problems).map(|problem| format!("node {name}: {problem}")));
    }
    problems.extend(
        BTreeSet::from_iter(nodes.iter().flat_map(|node| &node.database_problems)).into_iter().cloned(),
    );
    problems
}

impl fmt::Display for NodeRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Active { "active" } else { "standby" })
    }
}

impl fmt::Display for NodeReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role {
            NodeRole::Active => write!(f, "node {} is active in epoch {}", self.node, self.epoch),
            NodeRole::Standby => {
                write!(f, "node {} is a standby, {} behind", self.node, human::bytes(self.lag_bytes))
            }
        }
    }
}

/// Formats the roles and lags on one line. Problems are omitted, so the line may be shown without a token.
impl fmt::Display for HaReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.own)?;
        if self.others.is_empty() {
            f.write_str("; no other node is reporting")?;
        }
        self.others.iter().try_for_each(|other| write!(f, "; {other}"))
    }
}
