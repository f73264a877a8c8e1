//! Creates a gateway's schema, and migrates an older one (mirror.md#migrations).

use std::sync::atomic::Ordering;

use store::mirror::{MirrorError, State};

use crate::Database;
use crate::connect::Session;
use crate::database::{Failure, Parameters};
use crate::extents::KEEP_INLINE;
use crate::mirror::state_name;

/// The `head.version` of a new or upgraded schema. Version 2 allows store format 3 and gaps between extents.
#[doc(hidden)]
pub const SCHEMA_VERSION: u32 = 2;

/// The scripts that build the schema, in order. A released script never changes.
const MIGRATIONS: [&str; 3] =
    [include_str!("migrations/1.sql"), include_str!("migrations/2.sql"), include_str!("migrations/3.sql")];

impl Database {
    /// Returns `true` if the schema has been created.
    pub fn exists(&self) -> Result<bool, MirrorError> {
        // Use a qualified name, which raises an error if the role may not use the schema. The search path
        // would silently skip it.
        let sql = "SELECT WHERE to_regclass(quote_ident($1) || '.head') IS NOT NULL";
        Ok(!self.query(sql, &[&self.options.schema])?.is_empty())
    }

    /// Creates the schema with an empty store, unless it already exists.
    pub fn create(&self, state: State) -> Result<(), MirrorError> {
        if self.exists()? {
            return Ok(());
        }
        // An administrator may have created an empty schema for a role that cannot create one.
        let template = "SELECT CASE WHEN to_regnamespace(quote_ident($1)) IS NULL \
             THEN format('CREATE SCHEMA %I;', $1::text) ELSE '' END, \
             format('INSERT INTO head (version, gateway, state) VALUES (%s, %L, %L); SELECT require_durability(%L);', \
             $2::integer, $3::text, $4::text, $5::boolean)";
        let options = &self.options;
        let parameters: Parameters<'_> = &[
            &options.schema,
            &SCHEMA_VERSION.cast_signed(),
            &options.gateway,
            &state_name(state),
            &options.is_replicated_externally,
        ];
        let created = self.run(async |session| {
            let row = session.client.query_one(template, parameters).await?;
            let (before, after): (&str, &str) = (row.try_get(0)?, row.try_get(1)?);
            let script = [before, MIGRATIONS[0], KEEP_INLINE, after, &migrations_after(1)].join("\n");
            Ok(session.client.batch_execute(&script).await?)
        });
        // Another node may have created it first.
        created.or_else(|failure| if self.exists()? { Ok(()) } else { Err(failure.into()) })
    }

    /// Records the `version` column of a row that a durable commit has returned.
    pub(crate) fn record_version(&self, row: &tokio_postgres::Row) -> Result<(), Failure> {
        self.is_upgraded.store(row.try_get::<_, i32>("version")? >= 2, Ordering::Relaxed);
        Ok(())
    }

    /// Reads `head.version`.
    #[doc(hidden)]
    pub fn schema_version(&self) -> Result<u32, MirrorError> {
        let rows = self.query("SELECT * FROM head", &[])?;
        self.parse_first_head(&rows)?;
        Ok(rows[0].try_get::<_, i32>("version").map_err(Failure::from)?.cast_unsigned())
    }

    /// Durably raises `head.version` to [`SCHEMA_VERSION`], after which older programs refuse the schema.
    #[doc(hidden)]
    pub fn upgrade_schema(&self) -> Result<(), MirrorError> {
        self.migrate()?;
        self.require_durability()?;
        // This is not a migration, because it may have to wait for autovacuum, which a step must not.
        self.query(KEEP_INLINE, &[])?;
        let sql = "UPDATE head SET version = greatest(version, $1)";
        self.commit(sql, &[&SCHEMA_VERSION.cast_signed()], &mut || {})?;
        Ok(())
    }

    /// Applies the migrations that the schema lacks. This is checked once for each session, because a failover
    /// or a restore can bring an older schema back.
    pub(crate) fn migrate(&self) -> Result<(), Failure> {
        self.run(async |session| {
            if !session.is_migrated {
                // Never change the schema of another gateway or of a newer program.
                self.parse_first_head(&session.client.query("SELECT * FROM head", &[]).await?)?;
                let applied = count_applied(session).await?;
                if applied < MIGRATIONS.len() {
                    session.client.batch_execute(&migrations_after(applied)).await?;
                }
                session.is_migrated = true;
            }
            Ok(())
        })
    }

    /// Returns whether the schema has all migrations, without changing it.
    pub(crate) fn is_migrated(&self) -> Result<bool, Failure> {
        self.run(async |session| Ok(session.is_migrated || count_applied(session).await? >= MIGRATIONS.len()))
    }
}

async fn count_applied(session: &Session) -> Result<usize, Failure> {
    if session.client.query("SELECT WHERE to_regclass('migration') IS NOT NULL", &[]).await?.is_empty() {
        return Ok(1);
    }
    let row = session.client.query_one("SELECT max(number) FROM migration", &[]).await?;
    Ok(row.try_get::<_, i32>(0)? as usize)
}

/// Returns the statements of one transaction that applies all later migrations. The active node's steps queue
/// behind its locks, so it gives up quickly and does not wait for a replica. The next durable commit covers it.
fn migrations_after(applied: usize) -> String {
    format!(
        "SET LOCAL lock_timeout = '200ms'; SET LOCAL synchronous_commit = local;\n{}\n\
         INSERT INTO migration SELECT generate_series({}, {})",
        MIGRATIONS[applied..].join("\n"),
        applied + 1,
        MIGRATIONS.len()
    )
}
