//! `ha upgrade`: lets the nodes write store format 3, which older programs cannot take over.

use pg_mirror::{Database, SCHEMA_VERSION};
use store::mirror::{Head, Mirror};

use super::status::{self, Node};
use crate::cli::PROGRAM;
use crate::settings::Config;

const DOWN_NODES: &str = "a node that is down must get the new program before it returns";

/// Why the schema cannot be upgraded now.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("an older program runs on node {}; install this version there first", .0.join(" and node "))]
    OlderProgram(Vec<String>),
    /// Reports do not survive a failover of the database, so other nodes may be missing too.
    #[error("node {0} holds the lease but is not reporting; try again when a node is active")]
    SilentHolder(String),
}

/// The state of the upgrade.
#[derive(Debug)]
pub(super) enum Upgrade {
    Done,
    Possible,
    Blocked(Obstacle),
}

impl Upgrade {
    pub(super) fn find(database: &Database, head: &Head, nodes: &[Node]) -> anyhow::Result<Self> {
        if database.schema_version()? >= SCHEMA_VERSION {
            return Ok(Self::Done);
        }
        let running = || nodes.iter().filter(|node| !node.is_silent).map(|node| &node.report);
        let older = running().filter(|node| node.schema_version_max < SCHEMA_VERSION);
        let older = Vec::from_iter(older.map(|node| node.node.clone()));
        Ok(if !older.is_empty() {
            Self::Blocked(Obstacle::OlderProgram(older))
        } else if head.holder.is_some() && !running().any(|node| node.node == head.node) {
            Self::Blocked(Obstacle::SilentHolder(head.node.clone()))
        } else {
            Self::Possible
        })
    }

    /// Returns the value for `ha status --json`.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Possible => "possible",
            Self::Blocked(_) => "blocked",
        }
    }

    /// Returns the note for `ha status`, unless the upgrade is done.
    pub(super) fn note(&self) -> Option<String> {
        let pending = format!("the store keeps its old format until you run `{PROGRAM} ha upgrade`");
        match self {
            Self::Done => None,
            Self::Possible => Some(format!("{pending}, which is possible now")),
            Self::Blocked(obstacle) => Some(format!("{pending}, which is not possible yet: {obstacle}")),
        }
    }
}

/// An upgrade that has passed its checks.
pub(super) struct Plan {
    schema: String,
    pub(super) is_done: bool,
}

impl Plan {
    pub(super) fn check(config: &Config, database: &Database) -> anyhow::Result<Self> {
        let head = database.head()?;
        match Upgrade::find(database, &head, &status::nodes(config, database, &head)?)? {
            Upgrade::Blocked(obstacle) => Err(obstacle.into()),
            upgrade => Ok(Self { schema: config.ha_schema(), is_done: matches!(upgrade, Upgrade::Done) }),
        }
    }

    pub(super) fn predict(&self) -> String {
        self.describe("would be")
    }

    /// Writes even if the upgrade is done, because an earlier attempt may not have reached a replica.
    pub(super) fn run(&self, database: &Database) -> anyhow::Result<String> {
        database.upgrade_schema()?;
        Ok(self.describe("is"))
    }

    fn describe(&self, verb: &str) -> String {
        let schema = &self.schema;
        match self.is_done {
            true => format!("schema {schema} has already been upgraded"),
            false => format!(
                "schema {schema} {verb} upgraded to store format 3, which older programs cannot use; {DOWN_NODES}"
            ),
        }
    }
}
