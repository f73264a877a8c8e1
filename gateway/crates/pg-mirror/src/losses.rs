//! The record of writes that the database has lost and that nodes still have (mirror.md#lost-writes).

use store::Location;
use store::mirror::{LossCause, LostWrites, MirrorError};

use crate::Database;
use crate::database::Failure;

/// A node's copy of writes that the database lacks.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LossRow {
    /// The node that has the copy.
    pub node: String,
    /// The name of the copy.
    pub copy: String,
    /// The last step that the node has seen.
    pub seen: u64,
    /// The step up to which the copy is complete.
    pub copied: u64,
    /// Whether the writes are known to have been durable.
    pub is_certain: bool,
    /// Whether the copy has been set aside. If not, it is the node's data directory.
    pub is_set_aside: bool,
    /// Whether an operator has recovered the writes or accepted their loss.
    pub is_decided: bool,
}

impl Database {
    /// Records this node's copies. A copy that is set aside stays on record until an operator removes it, even
    /// if the node no longer lists it.
    #[doc(hidden)]
    pub fn record_losses(&self, copies: &[LostWrites]) -> Result<(), MirrorError> {
        let insert = "INSERT INTO loss VALUES ($1, $2, $3, $4, $5, $6, $7) ON CONFLICT (node, copy) \
             DO UPDATE SET is_certain = $5, is_set_aside = $6, is_decided = $7 WHERE NOT loss.is_set_aside \
             RETURNING set_config('synchronous_commit', 'local', true)";
        let delete = "DELETE FROM loss WHERE node = $1 AND NOT is_set_aside AND copy <> ALL($2) \
             RETURNING set_config('synchronous_commit', 'local', true)";
        let node = &self.options.node;
        self.migrate()?;
        for LostWrites { name, seen, copied, cause, fork, .. } in copies {
            let [seen, copied] = [*seen, *copied].map(|step| i64::try_from(step).unwrap_or(i64::MAX));
            let (is_certain, is_decided) = (*cause != LossCause::InDoubt, *cause == LossCause::Accepted);
            self.query(insert, &[node, name, &seen, &copied, &is_certain, &fork.is_some(), &is_decided])?;
        }
        self.query(delete, &[node, &Vec::from_iter(copies.iter().map(|copy| &copy.name))])?;
        Ok(())
    }

    /// Returns the copies of all nodes, newest first.
    #[doc(hidden)]
    pub fn losses(&self) -> Result<Vec<LossRow>, MirrorError> {
        if !self.is_migrated()? {
            return Ok(Vec::new());
        }
        let parse = |row: tokio_postgres::Row| {
            Ok(LossRow {
                node: row.try_get("node")?,
                copy: row.try_get("copy")?,
                seen: row.try_get::<_, i64>("seen")?.cast_unsigned(),
                copied: row.try_get::<_, i64>("copied")?.cast_unsigned(),
                is_certain: row.try_get("is_certain")?,
                is_set_aside: row.try_get("is_set_aside")?,
                is_decided: row.try_get("is_decided")?,
            })
        };
        let rows = self.query("SELECT * FROM loss ORDER BY copied DESC, node", &[])?;
        Ok(rows.into_iter().map(parse).collect::<Result<_, Failure>>()?)
    }

    /// Records that the messages of one of this node's copies have been recovered.
    #[doc(hidden)]
    pub fn mark_recovered(&self, copy: &str) -> Result<(), MirrorError> {
        let sql = "UPDATE loss SET is_decided = true WHERE node = $1 AND copy = $2";
        self.commit(sql, &[&self.options.node, &copy], &mut || {})?;
        Ok(())
    }

    /// Returns the time, in Unix milliseconds, of the last step that is known to precede the journal location
    /// `fork`, or of the last step of all.
    #[doc(hidden)]
    pub fn time_before(&self, fork: Option<Location>) -> Result<Option<u64>, MirrorError> {
        let sql = "SELECT (extract(epoch FROM max(written_at)) * 1000)::bigint FROM history \
             WHERE (start_segment, start_offset) < ($1, $2)";
        let [segment, offset] = fork.map_or([i64::MAX; 2], |fork| [fork.segment.into(), fork.offset.into()]);
        self.migrate()?;
        let rows = self.query(sql, &[&segment, &offset])?;
        Ok(rows.first().and_then(|row| row.try_get(0).ok()).map(i64::cast_unsigned))
    }

    /// Removes the record of a copy.
    #[doc(hidden)]
    pub fn forget_loss(&self, node: &str, copy: &str) -> Result<(), MirrorError> {
        self.commit("DELETE FROM loss WHERE node = $1 AND copy = $2", &[&node, &copy], &mut || {})?;
        Ok(())
    }
}
