//! Reads a queue's entries from the index, outside the core.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::indexer::{Shared, View};
use super::row::{Row, STARTUP_KEY};
use crate::table::TableError;
use crate::{Id, RecoveredMessage};

#[derive(Debug, Clone, Copy)]
pub(super) enum Query {
    Owner(u64),
    Id(Id),
}

impl Query {
    pub(super) fn matches(self, row: &Row) -> bool {
        match self {
            Self::Owner(owner) => row.key() == owner,
            Self::Id(id) => row.key() != STARTUP_KEY && row.id() == id.as_u64(),
        }
    }
}

/// A pending read of the index, which sees the state at the time the lookup was created.
#[derive(Debug)]
pub struct Lookup {
    pub(super) query: Query,
    pub(super) view: Arc<View>,
    pub(super) buffered: Vec<Row>,
    pub(super) shared: Arc<Shared>,
    pub(super) epoch: u64,
}

/// Messages that may still be live. Use [`crate::QueueIndex::resolve`] to filter them.
#[derive(Debug)]
pub struct Candidates(pub(super) Vec<RecoveredMessage>);

impl Lookup {
    /// Performs the blocking read from sled. Returns `None` if the index is damaged, in which case the store
    /// rebuilds it.
    pub fn read(self) -> Option<Candidates> {
        if let Query::Owner(owner) = self.query {
            self.shared.record_load(owner, self.epoch);
        }
        let mut rows = self.read_runs().inspect_err(|error| self.shared.mark_damaged(error)).ok()?;
        self.shared.entries_read.fetch_add(rows.len() as u64, Ordering::Relaxed);
        let unsaved = match self.query {
            Query::Owner(owner) => {
                let rest = &self.view.unsaved[self.view.unsaved.partition_point(|row| row.key() < owner)..];
                &rest[..rest.partition_point(|row| row.key() == owner)]
            }
            Query::Id(_) => &self.view.unsaved,
        };
        rows.extend(unsaved.iter().filter(|row| self.query.matches(row)).chain(&self.buffered));
        let mut messages: Vec<RecoveredMessage> = rows.iter().filter_map(Row::message).collect();
        messages.sort_by_key(|message| message.id);
        Some(Candidates(messages))
    }

    fn read_runs(&self) -> Result<Vec<Row>, TableError> {
        let mut rows = Vec::new();
        for run in &self.view.runs {
            match self.query {
                Query::Owner(owner) => run.cursor().visit(owner, |row| rows.push(row))?,
                Query::Id(id) if (run.info.first_id..=run.info.last_id).contains(&id.as_u64()) => {
                    for row in run.cursor() {
                        rows.extend(Some(row?).filter(|row| self.query.matches(row)));
                    }
                }
                Query::Id(_) => {}
            }
        }
        Ok(rows)
    }
}
