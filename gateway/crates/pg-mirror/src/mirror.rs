//! Schema creation, and the SQL statements that implement [`Mirror`].

use std::borrow::Cow;

use store::mirror::{Change, EMPTY_CHECKSUM, FileEntry, Head, Mirror, MirrorError, Receipt, State, Step};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;

use crate::Database;
use crate::database::{Failure, Parameters};

/// The version of `schema.sql`.
const VERSION: i32 = 1;

const STATES: [(State, &str); 4] = [
    (State::Importing, "importing"),
    (State::Live, "live"),
    (State::RolledBack, "rolled-back"),
    (State::Retired, "retired"),
];

/// Terminates the sessions that hold the lock on `head`. Their commits get an unknown outcome, which their
/// clients already handle.
const TERMINATE_BLOCKERS: &str = "SELECT pg_terminate_backend(pid) FROM (SELECT DISTINCT pid FROM pg_locks \
     WHERE relation = 'head'::regclass AND mode IN ('RowShareLock', 'RowExclusiveLock') AND granted \
     AND database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
     AND pid <> pg_backend_pid()) AS blockers";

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
             format('INSERT INTO head (version, gateway, state) VALUES (%s, %L, %L); SELECT require_durability(%L)', \
             $2::integer, $3::text, $4::text, $5::boolean)";
        let options = &self.options;
        let parameters: Parameters<'_> = &[
            &options.schema,
            &VERSION,
            &options.gateway,
            &state_name(state),
            &options.is_replicated_externally,
        ];
        let created = self.run(async |session| {
            let row = session.client.query_one(template, parameters).await?;
            let (before, after): (&str, &str) = (row.try_get(0)?, row.try_get(1)?);
            Ok(session
                .client
                .batch_execute(
                    &[before, include_str!("schema.sql"), include_str!("operations.sql"), after].join("\n"),
                )
                .await?)
        });
        // Another node may have created it first. This commit need not be durable yet, because taking a lease
        // waits for it.
        created.or_else(|failure| if self.exists()? { Ok(()) } else { Err(failure.into()) })
    }

    fn parse_head(&self, row: &Row) -> Result<Head, Failure> {
        let unusable = |reason: String| Failure::Other(MirrorError::Unusable(reason));
        let (schema, version, gateway): (_, i32, &str) =
            (&self.options.schema, row.try_get("version")?, row.try_get("gateway")?);
        if version != VERSION {
            return Err(unusable(format!("schema {schema} has version {version}; use a newer program")));
        }
        if gateway != self.options.gateway {
            return Err(unusable(format!(
                "schema {schema} belongs to gateway {gateway}; set another [ha] schema"
            )));
        }
        let (state, number): (&str, _) =
            (row.try_get("state")?, |name| row.try_get(name).map(i64::cast_unsigned));
        let known = STATES.iter().find(|(_, name)| *name == state);
        Ok(Head {
            store: number("store")?,
            restored_at: number("restored_at")?,
            state: known.ok_or_else(|| unusable(format!("schema {schema} has the unknown state {state}")))?.0,
            epoch: number("epoch")?,
            seq: number("seq")?,
            changed: number("changed")?,
            holder: row.try_get::<_, Option<i64>>("holder")?.map(i64::cast_unsigned),
            node: row.try_get("node")?,
            successor: row.try_get("successor")?,
        })
    }

    fn parse_first_head(&self, rows: &[Row]) -> Result<Head, Failure> {
        let empty = || MirrorError::Unusable(format!("the table {}.head is empty", self.options.schema));
        self.parse_head(rows.first().ok_or_else(|| Failure::Other(empty()))?)
    }

    /// Commits a change to `head` that takes precedence over the lease holder's steps.
    pub(crate) fn force_commit(
        &self,
        sql: &'static str,
        parameters: Parameters<'_>,
    ) -> Result<Vec<Row>, Failure> {
        self.require_durability()?;
        self.retry_after_terminating_blockers(|| self.commit(sql, parameters, &mut || {}))
    }

    /// Runs a change to `head`. If other sessions hold its lock, terminates them and retries once.
    fn retry_after_terminating_blockers(
        &self,
        change: impl Fn() -> Result<Vec<Row>, Failure>,
    ) -> Result<Vec<Row>, Failure> {
        match change() {
            Err(failure) if failure.has_sql_state(&SqlState::LOCK_NOT_AVAILABLE) => {
                self.query(TERMINATE_BLOCKERS, &[])?;
                change()
            }
            outcome => outcome,
        }
    }
}

impl Mirror for Database {
    fn head(&self) -> Result<Head, MirrorError> {
        Ok(self.parse_first_head(&self.query("SELECT * FROM head", &[])?)?)
    }

    fn list(&self) -> Result<(Head, Vec<FileEntry>), MirrorError> {
        let sql = "SELECT * FROM head, (SELECT array_agg(id) AS ids, array_agg(path) AS paths, \
             array_agg(length) AS lengths, array_agg(checksum) AS checksums FROM file) AS files";
        let rows = self.query(sql, &[])?;
        let head = self.parse_first_head(&rows)?;
        let numbers = |name| rows[0].try_get::<_, Option<Vec<i64>>>(name).map(Option::unwrap_or_default);
        let entries = || -> Result<_, Failure> {
            let paths = rows[0].try_get::<_, Option<Vec<String>>>("paths")?.unwrap_or_default();
            let columns =
                paths.into_iter().zip(numbers("ids")?).zip(numbers("lengths")?).zip(numbers("checksums")?);
            Ok(Vec::from_iter(columns.map(|(((path, id), length), checksum)| {
                let [id, length, checksum] = [id, length, checksum].map(i64::cast_unsigned);
                FileEntry { id, path, length, checksum }
            })))
        };
        Ok((head, entries()?))
    }

    fn read(&self, file: u64, offset: u64, length: u64) -> Result<Vec<u8>, MirrorError> {
        let sql = "SELECT greatest(start, $2), \
             substr(bytes, (greatest($2 - start, 0) + 1)::integer, ($3 - greatest(start, $2))::integer) FROM extent \
             WHERE file = $1 AND start < $3 \
             AND start >= (SELECT max(start) FROM extent WHERE file = $1 AND start <= $2) ORDER BY start";
        let [file, offset, end] = [file, offset, offset + length].map(u64::cast_signed);
        let mut content = Vec::new();
        for row in self.query(sql, &[&file, &offset, &end])? {
            // Stop at a gap. The extents of a removed file are deleted incrementally.
            if row.try_get::<_, i64>(0).map_err(Failure::from)? != offset + content.len() as i64 {
                break;
            }
            content.extend_from_slice(row.try_get(1).map_err(Failure::from)?);
        }
        Ok(content)
    }

    fn take(&self, seen: &Head, holder: u64) -> Result<Option<Head>, MirrorError> {
        let sql = "UPDATE head SET epoch = epoch + (holder IS DISTINCT FROM $1)::integer, holder = $1, node = $2, \
             successor = NULL WHERE store = $3 AND state = $4 AND (holder = $1 OR epoch = $5 AND seq = $6) RETURNING *";
        let [holder, store, epoch, seq] = [holder, seen.store, seen.epoch, seen.seq].map(u64::cast_signed);
        let rows = self.force_commit(
            sql,
            &[&holder, &self.options.node, &store, &state_name(seen.state), &epoch, &seq],
        )?;
        Ok(rows.first().map(|row| self.parse_head(row)).transpose()?)
    }

    fn append(&self, step: &Step, meanwhile: &mut dyn FnMut()) -> Result<Receipt, MirrorError> {
        let (mut kinds, mut files, mut paths) = (Vec::new(), Vec::new(), Vec::new());
        let (mut starts, mut lengths, mut checksums) = (Vec::new(), Vec::new(), Vec::new());
        let mut content = Cow::Borrowed(&[][..]);
        for (file, change) in &step.changes {
            let (kind, path, start, bytes, checksum): (_, &str, _, &[u8], _) = match change {
                Change::Create { path } => ("create", path, 0, &[], EMPTY_CHECKSUM),
                Change::Append { offset, bytes, checksum } => ("append", "", *offset, bytes, *checksum),
                Change::Rename { path } => ("rename", path, 0, &[], 0),
                Change::Remove => ("remove", "", 0, &[], 0),
            };
            kinds.push(kind);
            files.push(file.cast_signed());
            paths.push(path);
            starts.push(start.cast_signed());
            lengths.push(bytes.len() as i32);
            checksums.push(checksum.cast_signed());
            if content.is_empty() {
                content = Cow::Borrowed(bytes);
            } else if !bytes.is_empty() {
                content.to_mut().extend_from_slice(bytes);
            }
        }
        let [epoch, holder, seq] = [step.epoch, step.holder, step.seq].map(u64::cast_signed);
        let (external, content) = (self.options.is_replicated_externally, content.as_ref());
        let rows = self.commit(
            "SELECT append($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11)",
            &[
                &external, &epoch, &holder, &seq, &kinds, &files, &paths, &starts, &lengths, &checksums,
                &content,
            ],
            meanwhile,
        )?;
        Ok(match rows.first().and_then(|row| row.try_get(0).ok()) {
            Some("applied") => Receipt::Applied { hand_over: false },
            Some("hand-over") => Receipt::Applied { hand_over: true },
            _ => Receipt::Fenced,
        })
    }

    fn release(&self, holder: u64) -> Result<(), MirrorError> {
        self.commit("UPDATE head SET holder = NULL WHERE holder = $1", &[&holder.cast_signed()], &mut || {})?;
        Ok(())
    }

    fn set_state(&self, seen: &Head, state: State) -> Result<bool, MirrorError> {
        let sql =
            "UPDATE head SET state = $1 WHERE store = $2 AND restored_at = $3 AND epoch = $4 RETURNING true";
        let [store, restored_at, epoch] = [seen.store, seen.restored_at, seen.epoch].map(u64::cast_signed);
        let parameters: Parameters<'_> = &[&state_name(state), &store, &restored_at, &epoch];
        // Mark a rolled-back database even without replication, because the mark only stops nodes from
        // serving.
        let rows = match state {
            State::RolledBack => self.retry_after_terminating_blockers(|| self.query(sql, parameters))?,
            _ => self.force_commit(sql, parameters)?,
        };
        Ok(!rows.is_empty())
    }
}

fn state_name(state: State) -> &'static str {
    STATES.iter().find(|(known, _)| *known == state).map_or("", |(_, name)| name)
}
