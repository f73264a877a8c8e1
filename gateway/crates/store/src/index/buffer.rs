//! The write buffer: rows of the records that were written since the last checkpoint.

use std::collections::HashMap;
use std::ops::RangeInclusive;

use super::lookup::Query;
use super::row::{Row, STARTUP_KEY};
use crate::format::record::{self, ParsedRecord};
use crate::{Location, Op, OwnerId};

#[derive(Debug)]
pub(crate) struct Buffer {
    owners: RangeInclusive<u64>,
    /// The rows, each with the index of the previous row of the same queue.
    rows: Vec<(Row, Option<u32>)>,
    /// The index in `rows` of each queue's newest row.
    newest: HashMap<u64, u32>,
}

impl Buffer {
    pub(crate) fn new(owners: RangeInclusive<u64>) -> Self {
        Self { owners, rows: Vec::new(), newest: HashMap::new() }
    }

    pub(crate) fn is_indexed(&self, owner: OwnerId) -> bool {
        self.owners.contains(&owner.0) && owner.0 != STARTUP_KEY
    }

    pub(crate) fn add(&mut self, row: Row) {
        let (owned, startup_copy) = row.keyed_copies(&self.owners);
        if let Some(row) = owned {
            let previous = self.newest.insert(row.key(), self.rows.len() as u32);
            self.rows.push((row, previous));
        }
        self.rows.extend(startup_copy.map(|row| (row, None)));
    }

    /// Adds the rows of an operation that is being submitted.
    pub(super) fn add_op(&mut self, op: &Op, location: Location, length: u32) {
        match op {
            Op::Message(stored, message) => {
                self.add(Row::from_message(
                    &message.recovered(stored),
                    length,
                    message.unit,
                    message.file.is_some(),
                ));
            }
            Op::Keyed(unit, _) => self.add(Row::from_record(location, length, *unit)),
            Op::Commit(commit) => {
                for (change, location) in
                    commit.changes.iter().zip(record::change_locations(commit, location))
                {
                    self.add(Row::from_record(location, record::keyed_length(change) as u32, None));
                }
            }
            Op::Prepare(prepare) => self.add(Row::from_record(location, length, Some(prepare.unit))),
            Op::Moved(copies) => {
                for (copy, to) in copies.iter().zip(record::moved_locations(copies, location)) {
                    if let Some(parsed) = record::parse(&copy.bytes, to) {
                        self.add_parsed(&parsed, to, copy.bytes.len() as u32);
                    }
                }
            }
            Op::BackOut(..) => {}
        }
    }

    /// Adds the rows for a decoded record.
    pub(crate) fn add_parsed(&mut self, parsed: &ParsedRecord, location: Location, length: u32) {
        match parsed {
            ParsedRecord::Message(message, unit, file) => {
                self.add(Row::from_message(message, length, *unit, file.is_some()));
            }
            ParsedRecord::Keyed(unit, _) => self.add(Row::from_record(location, length, *unit)),
            ParsedRecord::Commit { changes, .. } => {
                for (change, location) in changes {
                    self.add(Row::from_record(*location, record::keyed_length(change) as u32, None));
                }
            }
            ParsedRecord::Prepare { unit, .. } => self.add(Row::from_record(location, length, Some(*unit))),
            ParsedRecord::Moved(copies) => {
                copies.iter().for_each(|copy| self.add_parsed(&copy.parsed, copy.to, copy.bytes as u32));
            }
            ParsedRecord::BackOut(_) => {}
        }
    }

    pub(super) fn find(&self, query: Query) -> Vec<Row> {
        let Query::Owner(owner) = query else {
            return self.rows().filter(|row| query.matches(row)).collect();
        };
        let newest = self.newest.get(&owner).map(|at| &self.rows[*at as usize]);
        let chain = std::iter::successors(newest, |(_, previous)| Some(&self.rows[(*previous)? as usize]));
        chain.map(|(row, _)| *row).collect()
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        self.rows.iter().map(|(row, _)| *row)
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns whether the buffer contains a message of an indexed queue.
    pub(super) fn has_messages(&self) -> bool {
        !self.newest.is_empty()
    }

    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.owners.clone()))
    }
}
