//! The table of the operations that a restore replays. It is a set of text lines that are opaque to this crate.

use store::mirror::MirrorError;

use crate::Database;
use crate::database::Failure;

/// The amount of text in one statement, beyond its first line. It is small, so that a slow link meets the
/// deadline.
const BATCH_BYTES: usize = 256 << 10;

/// One line of the table.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OperationLine {
    /// The time of the operation, in Unix milliseconds.
    pub time_ms: i64,
    /// The text, without a line break.
    pub text: String,
}

impl OperationLine {
    /// Creates a line.
    pub fn new(time_ms: i64, text: String) -> Self {
        Self { time_ms, text }
    }
}

/// The position after the last line that a reader has received. The default is the start of the table.
#[doc(hidden)]
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct OperationCursor {
    id: i64,
    digest: Vec<u8>,
}

impl Database {
    /// Returns `true` if the schema exists and has the table of operations.
    #[doc(hidden)]
    pub fn has_operations(&self) -> Result<bool, MirrorError> {
        let sql = "SELECT WHERE to_regclass(quote_ident($1) || '.operation') IS NOT NULL";
        Ok(!self.query(sql, &[&self.options.schema])?.is_empty())
    }

    /// Durably adds the lines that the table does not have yet. They must differ from each other.
    #[doc(hidden)]
    pub fn add_operations(&self, lines: &[OperationLine]) -> Result<(), MirrorError> {
        // The lock makes rows visible in the order of their ids. A repeated line is written again, so that its
        // commit waits for a replica.
        let sql = "WITH locked AS MATERIALIZED (SELECT pg_advisory_xact_lock('operation'::regclass::oid::bigint)) \
             INSERT INTO operation (time_ms, digest, line) SELECT time_ms, sha256(convert_to(line, 'UTF8')), line \
             FROM locked, unnest($1::bigint[], $2::text[]) AS added (time_ms, line) \
             ON CONFLICT (digest) DO UPDATE SET time_ms = excluded.time_ms";
        let mut rest = lines.iter().peekable();
        while rest.peek().is_some() {
            let (mut times, mut texts, mut bytes) = (Vec::new(), Vec::new(), 0);
            while let Some(line) = rest.next_if(|_| bytes < BATCH_BYTES) {
                times.push(line.time_ms);
                texts.push(line.text.as_str());
                bytes += line.text.len();
            }
            self.require_durability()?;
            self.commit(sql, &[&times, &texts], &mut || {})?;
        }
        Ok(())
    }

    /// Returns the lines after `cursor` in the order in which they were added, and advances the cursor.
    ///
    /// Returns `None` if the table no longer has the cursor's line, for example because the database was
    /// restored. The caller must then start again. After an error, the cursor is unchanged.
    #[doc(hidden)]
    pub fn operations_after(
        &self,
        cursor: &mut OperationCursor,
    ) -> Result<Option<Vec<OperationLine>>, MirrorError> {
        let sql = "SELECT id, digest, time_ms, line FROM (SELECT *, sum(octet_length(line)) OVER (ORDER BY id) AS total \
             FROM (SELECT * FROM operation WHERE id > $1 ORDER BY id LIMIT 2000) AS next) AS counted \
             WHERE total - octet_length(line) < $2::bigint ORDER BY id";
        let read = |cursor: &mut OperationCursor| -> Result<_, Failure> {
            let (mut position, mut lines) = (cursor.clone(), Vec::new());
            loop {
                let rows = self.query(sql, &[&position.id, &(BATCH_BYTES as i64)])?;
                let check = "SELECT FROM operation WHERE id = $1 AND digest = $2";
                if position.id > 0 && self.query(check, &[&position.id, &position.digest])?.is_empty() {
                    return Ok(None);
                }
                let Some(last) = rows.last() else { break };
                position = OperationCursor { id: last.try_get(0)?, digest: last.try_get(1)? };
                for row in &rows {
                    lines.push(OperationLine::new(row.try_get(2)?, row.try_get(3)?));
                }
            }
            *cursor = position;
            Ok(Some(lines))
        };
        Ok(read(cursor)?)
    }

    /// Deletes the lines from before `time_ms`.
    #[doc(hidden)]
    pub fn delete_operations_before(&self, time_ms: i64) -> Result<(), MirrorError> {
        self.query("DELETE FROM operation WHERE time_ms < $1", &[&time_ms])?;
        Ok(())
    }
}
