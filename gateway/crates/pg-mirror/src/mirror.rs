//! The SQL statements that implement [`Mirror`].

use std::sync::atomic::Ordering;
use std::time::Instant;

use store::Location;
use store::mirror::{
    Change, EMPTY_CHECKSUM, Epoch, FileEntry, Head, History, Mirror, MirrorError, Proof, Receipt, State,
    Step, StepId, Withdrawal,
};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;

use crate::connect::Patience;
use crate::database::{Failure, Parameters};
use crate::{Database, SCHEMA_VERSION, extents};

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
    fn parse_head(&self, row: &Row) -> Result<Head, Failure> {
        let unusable = |reason: String| Failure::Other(MirrorError::Unusable(reason));
        let (schema, version, gateway): (_, i32, &str) =
            (&self.options.schema, row.try_get("version")?, row.try_get("gateway")?);
        if !(1..=SCHEMA_VERSION).contains(&version.cast_unsigned()) {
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

    pub(crate) fn parse_first_head(&self, rows: &[Row]) -> Result<Head, Failure> {
        let empty = || MirrorError::Unusable(format!("the table {}.head is empty", self.options.schema));
        self.parse_head(rows.first().ok_or_else(|| Failure::Other(empty()))?)
    }

    /// Applies a step, without its file content if `is_withdrawing`.
    fn apply(
        &self,
        step: &Step,
        is_withdrawing: bool,
        meanwhile: &mut dyn FnMut(),
    ) -> Result<Withdrawal, MirrorError> {
        let (mut kinds, mut files, mut paths) = (Vec::new(), Vec::new(), Vec::new());
        let (mut starts, mut lengths, mut checksums) = (Vec::new(), Vec::new(), Vec::new());
        let (mut extent_files, mut extent_starts, mut extent_bytes) = (Vec::new(), Vec::new(), Vec::new());
        let is_upgraded = self.is_upgraded.load(Ordering::Relaxed);
        let (mut withdrawn_file, mut withdrawn_start) = (None, None);
        for (file, change) in &step.changes {
            let (kind, path, start, bytes, checksum): (_, &str, _, &[u8], _) = match change {
                Change::Create { path } => ("create", path, 0, &[], EMPTY_CHECKSUM),
                Change::Append { offset, .. } if is_withdrawing => {
                    (withdrawn_file, withdrawn_start) =
                        (Some(file.cast_signed()), Some(offset.cast_signed()));
                    continue;
                }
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
            if let Change::Append { .. } = change {
                let whole = 0..bytes.len();
                for range in if is_upgraded { extents::split(start, bytes) } else { vec![whole] } {
                    extent_files.push(file.cast_signed());
                    extent_starts.push((start + range.start as u64).cast_signed());
                    extent_bytes.push(&bytes[range]);
                }
            }
        }
        let [epoch, holder, seq] = [step.epoch, step.holder, step.seq].map(u64::cast_signed);
        let external = self.options.is_replicated_externally;
        self.migrate()?;
        let rows = self.commit(
            "SELECT outcome, $14::bigint IS NOT NULL AND NOT has_extent($14, $15), (SELECT version FROM lease) \
             FROM apply_step($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13) AS outcome",
            &[
                &external,
                &epoch,
                &holder,
                &seq,
                &kinds,
                &files,
                &paths,
                &starts,
                &lengths,
                &checksums,
                &extent_files, &extent_starts, &extent_bytes,
                &withdrawn_file,
                &withdrawn_start,
            ],
            meanwhile,
        )?;
        let receipt = match rows.first().and_then(|row| row.try_get(0).ok()) {
            Some("applied") => Receipt::Applied { hand_over: false },
            Some("hand-over") => Receipt::Applied { hand_over: true },
            _ => Receipt::Fenced,
        };
        if let Receipt::Applied { .. } = receipt {
            self.record_version(&rows[0])?;
        }
        let is_withdrawn =
            rows.first().map(|row| row.try_get(1)).transpose().map_err(Failure::from)? == Some(true);
        Ok(if is_withdrawn { Withdrawal::Withdrawn(receipt) } else { Withdrawal::TooLate(receipt) })
    }

    /// Commits a change to `head` that takes precedence over the lease holder's steps.
    pub(crate) fn force_commit(
        &self,
        sql: &'static str,
        parameters: Parameters<'_>,
    ) -> Result<Vec<Row>, Failure> {
        self.migrate()?;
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
                self.query(TERMINATE_BLOCKERS, &[]).map_err(|failure| {
                    let locked = "PostgreSQL: a session of a more privileged role has locked the schema's lease; \
                         find it in pg_locks, and end it";
                    let is_privileged = failure.has_sql_state(&SqlState::INSUFFICIENT_PRIVILEGE);
                    if is_privileged { Failure::unavailable(locked) } else { failure }
                })?;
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
        // Only a listed file has all its extents, so that a gap means zeros. Those of a removed file are
        // deleted incrementally.
        let sql = "SELECT least(length, $3), greatest(start, $2), \
             substr(bytes, (greatest($2 - start, 0) + 1)::integer, ($3 - greatest(start, $2))::integer) \
             FROM file, extent WHERE id = $1 AND extent.file = $1 AND start < $3 \
             AND start >= (SELECT max(start) FROM extent WHERE extent.file = $1 AND start <= $2) ORDER BY start";
        let started = Instant::now();
        let length = length.min(self.read_limit().bytes(started));
        let [file, offset, end] = [file, offset, offset + length].map(u64::cast_signed);
        let rows =
            self.query(sql, &[&file, &offset, &end]).inspect_err(|_| self.read_limit().on_failure(length))?;
        self.read_limit().on_success(length, started, Instant::now());
        Ok(join_extents(offset, &rows)?)
    }

    fn take(&self, seen: &Head, holder: u64) -> Result<Option<Head>, MirrorError> {
        let sql = "SELECT * FROM take($1, $2, $3, $4, $5, $6)";
        let [holder, store, epoch, seq] = [holder, seen.store, seen.epoch, seen.seq].map(u64::cast_signed);
        let rows = self.force_commit(
            sql,
            &[&holder, &self.options.node, &store, &state_name(seen.state), &epoch, &seq],
        )?;
        let Some(row) = rows.first() else { return Ok(None) };
        let head = self.parse_head(row)?;
        self.record_version(row)?;
        Ok(Some(head))
    }

    fn append(&self, step: &Step, meanwhile: &mut dyn FnMut()) -> Result<Receipt, MirrorError> {
        self.apply(step, false, meanwhile).map(Withdrawal::receipt)
    }

    fn withdraw(&self, step: &Step) -> Result<Withdrawal, MirrorError> {
        self.apply(step, true, &mut || {})
    }

    fn history(&self, since: u64, proof: Proof) -> Result<History, MirrorError> {
        macro_rules! select {
            () => {
                "SELECT head.*, last_seq, history.epoch AS step_epoch, history.holder AS step_holder, start_segment, \
                 start_offset FROM head LEFT JOIN history ON last_seq >= $1 ORDER BY last_seq"
            };
        }
        // A commit that a replica confirms makes all earlier commits durable too.
        let with_commit = concat!(
            "WITH probed AS (INSERT INTO probe VALUES ($2) ON CONFLICT (node) DO UPDATE SET node = $2) ",
            select!()
        );
        if proof == Proof::Current {
            let choice = self.choose_server(Patience::Full)?;
            // Without replicas a former primary confirms commits too, so only the other servers can expose it.
            if let Some(silent) = choice.unreachable.first().filter(|_| self.options.is_replicated_externally)
            {
                let reason = format!(
                    "{silent}, so it may be the current primary; if it is gone, remove it from [ha] postgres"
                );
                return Err(MirrorError::Unavailable(reason));
            }
        }
        self.migrate()?;
        let since = since.cast_signed();
        let rows = if proof == Proof::Visible {
            self.query(select!(), &[&since])?
        } else {
            self.require_durability()?;
            self.commit(with_commit, &[&since, &self.options.node], &mut || {})?
        };
        let epochs = rows.iter().filter_map(|row| parse_epoch(row).transpose()).collect::<Result<_, _>>()?;
        Ok(History::new(self.parse_first_head(&rows)?, epochs, self.server_name()))
    }

    fn extend_history(&self, seen: &Head, steps: &[StepId]) -> Result<bool, MirrorError> {
        let column =
            |field: fn(&StepId) -> u64| Vec::from_iter(steps.iter().map(|step| field(step).cast_signed()));
        let [seqs, epochs, holders] =
            [column(|step| step.seq), column(|step| step.epoch), column(|step| step.holder)];
        let [store, epoch, seq] = [seen.store, seen.epoch, seen.seq].map(u64::cast_signed);
        let rows = self.force_commit(
            "SELECT WHERE extend_history($1, $2, $3, $4, $5, $6, $7)",
            &[&self.options.node, &store, &epoch, &seq, &seqs, &epochs, &holders],
        )?;
        Ok(!rows.is_empty())
    }

    /// Only taking the lease and each step update this, because a plain read can show an upgrade that a failover
    /// loses.
    fn store_format(&self) -> u32 {
        if self.is_upgraded.load(Ordering::Relaxed) { 3 } else { 2 }
    }

    fn release(&self, holder: u64) -> Result<(), MirrorError> {
        self.commit("UPDATE head SET holder = NULL WHERE holder = $1", &[&holder.cast_signed()], &mut || {})?;
        Ok(())
    }

    fn set_state(&self, seen: &Head, state: State) -> Result<bool, MirrorError> {
        let sql = "UPDATE head SET state = $1 WHERE store = $2 AND restored_at = $3 AND epoch = $4 \
             AND ($1 <> 'rolled-back' OR seq = $5) \
             RETURNING CASE WHEN $1 = 'rolled-back' THEN set_config('synchronous_commit', 'local', true) END";
        let [store, restored_at, epoch, seq] =
            [seen.store, seen.restored_at, seen.epoch, seen.seq].map(u64::cast_signed);
        let parameters: Parameters<'_> = &[&state_name(state), &store, &restored_at, &epoch, &seq];
        // Mark a rolled-back database even without replication, because the mark only stops nodes from
        // serving.
        let rows = match state {
            State::RolledBack => self.retry_after_terminating_blockers(|| self.query(sql, parameters))?,
            _ => self.force_commit(sql, parameters)?,
        };
        Ok(!rows.is_empty())
    }
}

/// Returns a file's content from `offset`. Each row has the end of that content, and the start and bytes of
/// an extent within it.
fn join_extents(offset: i64, rows: &[Row]) -> Result<Vec<u8>, Failure> {
    let Some(first) = rows.first() else { return Ok(Vec::new()) };
    let relative = |position: i64| (position - offset).max(0) as usize;
    let length = relative(first.try_get(0)?);
    let mut content = Vec::with_capacity(length);
    for row in rows {
        content.resize(relative(row.try_get(1)?), 0);
        content.extend_from_slice(row.try_get(2)?);
    }
    content.resize(length, 0);
    Ok(content)
}

fn parse_epoch(row: &Row) -> Result<Option<Epoch>, Failure> {
    let Some(seq) = row.try_get::<_, Option<i64>>("last_seq")? else { return Ok(None) };
    let number = |name| row.try_get(name).map(i64::cast_unsigned);
    let last = StepId::new(seq.cast_unsigned(), number("step_epoch")?, number("step_holder")?);
    let [segment, offset] = [number("start_segment")?, number("start_offset")?].map(|number| number as u32);
    Ok(Some(Epoch::new(last, Location { segment, offset, record: 0 })))
}

pub(crate) fn state_name(state: State) -> &'static str {
    STATES.iter().find(|(known, _)| *known == state).map_or("", |(_, name)| name)
}
