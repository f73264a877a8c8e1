//! Collects the audit trails for a replay: those of old data directories, and the one that the nodes of a
//! mirrored gateway share in their database.

use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use pg_mirror::{OperationCursor, OperationLine};
use store::mirror::Mirror;

use crate::audit::replay::History;
use crate::audit::shared;
use crate::cli::location::LocationArgs;
use crate::ha;
use crate::settings::Config;

#[derive(Debug, Default, Args)]
pub(super) struct SchemaArgs {
    /// Also replay the operations in this schema of the [ha] database, such as a renamed one; can be repeated
    #[arg(long, value_name = "SCHEMA")]
    replay_schema: Vec<String>,
}

/// The merged audit trails, and where they come from.
pub(super) struct Trails {
    pub(super) history: History,
    pub(super) paths: Vec<PathBuf>,
    /// The schemas that were read.
    pub(super) schemas: Vec<String>,
    /// Why the configured schema was not read.
    pub(super) schema_error: Option<anyhow::Error>,
}

impl Trails {
    /// Reads the trails in `paths`, in the named schemas and in the configured schema. Only the configured
    /// schema may be unavailable, because its loss is a reason for a restore.
    pub(super) fn read(
        paths: &[PathBuf],
        args: &SchemaArgs,
        location: &LocationArgs,
    ) -> anyhow::Result<Self> {
        let config = location.valid_settings();
        let (mut schemas, mut lines, mut schema_error) = (args.replay_schema.clone(), Vec::new(), None);
        for schema in &schemas {
            lines.extend(read_schema(&config, schema)?);
        }
        let configured = config.ha_schema();
        if config.ha.is_on() && !schemas.contains(&configured) {
            match read_schema(&config, &configured) {
                Ok(found) => {
                    lines.extend(found);
                    schemas.push(configured);
                }
                Err(error) => schema_error = Some(error),
            }
        }
        Ok(Self { history: History::read(paths, &lines)?, paths: paths.to_vec(), schemas, schema_error })
    }

    /// Returns `true` if no trail was read.
    pub(super) fn is_empty(&self) -> bool {
        self.paths.is_empty() && self.schemas.is_empty()
    }

    /// Lists the places that were read.
    pub(super) fn places(&self) -> String {
        let paths = self.paths.iter().map(|path| path.display().to_string());
        Vec::from_iter(paths.chain(self.schemas.iter().map(|schema| format!("schema {schema}")))).join(", ")
    }
}

fn read_schema(config: &Config, schema: &str) -> anyhow::Result<Vec<OperationLine>> {
    let mut config = config.clone();
    config.ha.schema = schema.to_owned();
    let read = || {
        let database = ha::database(&config)?;
        anyhow::ensure!(
            database.has_operations()?,
            "it is missing, or records no operations; if it was renamed, pass --replay-schema with its new name"
        );
        // This refuses the schema of another gateway.
        database.head()?;
        shared::read_table(&database, &mut OperationCursor::default())
    };
    read().with_context(|| format!("cannot read the operations in schema {schema}"))
}
