//! Shared state other than the store's files (node reports and shared files), and operator actions on a
//! schema.

use std::time::Duration;

use store::mirror::{EMPTY_CHECKSUM, Head, MirrorError};

use crate::Database;
use crate::database::Failure;

/// The latest status report of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeRow {
    /// The node's name.
    pub name: String,
    /// The report text, which is opaque to this crate.
    pub report: String,
    /// The age of the report, by the database's clock.
    pub age: Duration,
}

impl Database {
    /// Stores this node's status report. Also deletes the stale reports of this node's earlier sessions, and
    /// any report older than a day.
    pub fn report(&self, report: &str, stale_after: Duration) -> Result<(), MirrorError> {
        let sql = "WITH gone AS (DELETE FROM node WHERE pid <> pg_backend_pid() AND (reported_at < now() - interval '1 day' \
                 OR name = $1 AND (reported_at < now() - make_interval(secs => $3) \
                     OR pid NOT IN (SELECT pid FROM pg_stat_activity)))) \
             INSERT INTO node VALUES (pg_backend_pid(), $1, $2, now()) \
             ON CONFLICT (pid) DO UPDATE SET name = $1, report = $2, reported_at = now() \
             RETURNING set_config('synchronous_commit', 'local', true)";
        self.query(sql, &[&self.options.node, &report, &stale_after.as_secs_f64()])?;
        Ok(())
    }

    /// Deletes this connection's status report.
    pub fn remove_report(&self) -> Result<(), MirrorError> {
        let sql = "DELETE FROM node WHERE pid = pg_backend_pid() RETURNING set_config('synchronous_commit', 'local', true)";
        self.query(sql, &[])?;
        Ok(())
    }

    /// Returns the reports of all other connections, ordered by name.
    pub fn nodes(&self) -> Result<Vec<NodeRow>, MirrorError> {
        let sql = "SELECT name, report, abs(extract(epoch FROM now() - reported_at) * 1000)::bigint \
             FROM node WHERE pid <> pg_backend_pid() ORDER BY 1";
        let node = |row: tokio_postgres::Row| {
            let age = Duration::from_millis(row.try_get::<_, i64>(2)?.cast_unsigned());
            Ok(NodeRow { name: row.try_get(0)?, report: row.try_get(1)?, age })
        };
        Ok(self.query(sql, &[])?.into_iter().map(node).collect::<Result<_, Failure>>()?)
    }

    /// Fails if commits would not be durable, because of the database's settings or a missing replica.
    pub fn check_durability(&self) -> Result<(), MirrorError> {
        Ok(self.require_durability()?)
    }

    /// Returns the content of a shared file, or `None` if it does not exist.
    pub fn shared_file(&self, name: &str) -> Result<Option<String>, MirrorError> {
        let rows = self.query("SELECT content FROM shared_file WHERE name = $1", &[&name])?;
        Ok(rows.first().map(|row| row.try_get(0)).transpose().map_err(Failure::from)?)
    }

    /// Durably writes a shared file if it is absent, or if its content is still `expected` or already
    /// `content`. Returns `true` if it was written.
    pub fn replace_shared_file(
        &self,
        name: &str,
        expected: Option<&str>,
        content: &str,
    ) -> Result<bool, MirrorError> {
        let sql = "INSERT INTO shared_file VALUES ($1, $3) ON CONFLICT (name) DO UPDATE SET content = $3 \
             WHERE shared_file.content IN ($2, $3) RETURNING true";
        self.require_durability()?;
        Ok(!self.commit(sql, &[&name, &expected, &content], &mut || {})?.is_empty())
    }

    /// Deletes about 16 MiB of the extents of removed files. Returns `false` if there was nothing to delete.
    pub fn collect_garbage(&self) -> Result<bool, MirrorError> {
        let sql = "WITH oldest AS (SELECT min(file) AS file FROM garbage), \
             first AS (SELECT min(start) AS start FROM extent WHERE file = (SELECT file FROM oldest)), \
             deleted AS (DELETE FROM extent WHERE file = (SELECT file FROM oldest) \
                 AND start < (SELECT start FROM first) + (16 << 20)), \
             finished AS (DELETE FROM garbage WHERE file = (SELECT file FROM oldest) AND NOT EXISTS (SELECT FROM extent \
                 WHERE file = (SELECT file FROM oldest) AND start >= (SELECT start FROM first) + (16 << 20))) \
             SELECT set_config('synchronous_commit', 'local', true) FROM oldest WHERE file IS NOT NULL";
        Ok(!self.query(sql, &[])?.is_empty())
    }

    /// Requests that the lease holder in `seen` transfer the lease to `successor`. Returns `false` if that
    /// node has lost the lease.
    pub fn request_switch(&self, seen: &Head, successor: &str) -> Result<bool, MirrorError> {
        let sql = "UPDATE head SET successor = $1 WHERE epoch = $2 AND holder IS NOT NULL RETURNING true";
        Ok(!self.commit(sql, &[&successor, &seen.epoch.cast_signed()], &mut || {})?.is_empty())
    }

    /// Accepts the database's current content, although later writes may have been lost. This fences the
    /// lease holder and makes the next start create a new store identity.
    pub fn accept_restore(&self) -> Result<(), MirrorError> {
        let sql = "WITH accepted AS (UPDATE head SET state = 'live', epoch = epoch + 1, holder = NULL, successor = NULL, \
                 restored_at = greatest(restored_at + 1, (extract(epoch FROM now()) * 1000)::bigint) \
                 WHERE state <> 'importing' RETURNING epoch), \
             named AS (INSERT INTO file_name SELECT epoch << 32, 'restored' FROM accepted ON CONFLICT DO NOTHING \
                 RETURNING id), \
             ended AS (INSERT INTO file_end SELECT id, 0, $1 FROM named), \
             decided AS (UPDATE loss SET is_decided = true WHERE is_set_aside AND EXISTS (SELECT FROM accepted)), \
             dropped AS (DELETE FROM loss WHERE NOT is_set_aside AND EXISTS (SELECT FROM accepted)) \
             SELECT FROM accepted";
        if self.force_commit(sql, &[&EMPTY_CHECKSUM.cast_signed()])?.is_empty() {
            return Err(MirrorError::Unusable(
                "the schema holds an incomplete import; run it again".to_owned(),
            ));
        }
        Ok(())
    }
}
