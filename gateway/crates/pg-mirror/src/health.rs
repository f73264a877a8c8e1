//! Finds conditions in the database that endanger the store without making a call fail.

use store::mirror::{Mirror, MirrorError, Proof};

use crate::Database;
use crate::connect::Patience;
use crate::database::Failure;

/// The age of a snapshot, in transactions, from which it keeps a noticeable amount of deleted rows.
const SNAPSHOT_AGE_NOTED: i32 = 100_000;

/// The state of the database's servers.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Health {
    /// The address of the primary in use.
    pub server: String,
    /// Conditions that an operator must fix.
    pub problems: Vec<String>,
    /// Conditions that need no action yet.
    pub notes: Vec<String>,
}

impl Database {
    /// Moves this handle to the current primary, and inspects the servers and their settings.
    #[doc(hidden)]
    pub fn health(&self) -> Result<Health, MirrorError> {
        let choice = self.choose_server(Patience::Brief)?;
        let stale = |stale: &String| {
            format!(
                "PostgreSQL server {stale} is a stale primary; the nodes use {}. Stop the stale one, or make it \
                 a replica",
                choice.server
            )
        };
        let mut problems = Vec::from_iter(choice.stale.iter().map(stale));
        let sql = "SELECT current_setting('synchronous_standby_names') ~ '(^|[(,])\\s*\"?\\*', \
             current_setting('transaction_read_only') = 'on', \
             (SELECT coalesce(max(age(backend_xmin)), 0) FROM pg_stat_activity)";
        let (has_wildcard, is_read_only, snapshot_age): (bool, bool, i32) = self.run(async |session| {
            let row = session.client.query_one(sql, &[]).await?;
            Ok::<_, Failure>((row.try_get(0)?, row.try_get(1)?, row.try_get(2)?))
        })?;
        if has_wildcard && !self.options.is_replicated_externally {
            problems.push(
                "synchronous_standby_names contains *, so a backup or change-data-capture tool can confirm a \
                 commit that no replica has; name the replicas, as in 'ANY 1 (db1,db2,db3)', unless Patroni manages \
                 them: in strict mode it writes * while no replica is available, so start one"
                    .to_owned(),
            );
        }
        if is_read_only {
            problems.push(
                "PostgreSQL is read-only, so no node can serve or report; see default_transaction_read_only"
                    .to_owned(),
            );
        }
        let note = (snapshot_age >= SNAPSHOT_AGE_NOTED).then(|| {
            format!(
                "a snapshot in PostgreSQL is {snapshot_age} transactions old, and the schema grows until it ends; \
                 see backend_xmin in pg_stat_activity"
            )
        });
        Ok(Health { server: choice.server, problems, notes: note.into_iter().collect() })
    }

    /// Fails unless a commit is confirmed now. A replica that has been cut off still seems connected for up to
    /// a minute, so [`Database::check_durability`] can miss it.
    #[doc(hidden)]
    pub fn try_commit(&self) -> Result<(), MirrorError> {
        self.check_durability()?;
        if self.is_migrated()? {
            self.history(i64::MAX.cast_unsigned(), Proof::Durable)?;
        }
        Ok(())
    }
}
