//! Merges the messages of a lost history into the store.
//!
//! When a database replica that lags is promoted, the store's history forks. The *copy* is the store
//! directory of the history that the database lost. Each unit of merged messages also stores their
//! fingerprints, and those of the messages that the store was found to hold, so that no later merge adds them.
//!
//! | key | value |
//! |---|---|
//! | `gM` number (u64, counted from 0) | the fingerprints of one unit, 16 bytes each |

pub(super) mod copy;
mod fingerprint;
mod report;
mod write;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Context;
use bytes::Bytes;
use mqe::area::device_of_owner;
use store::{BodyFile, Commit, Location, OwnerId, Record, Recovered, StoreError};
use tokio::runtime::Runtime;

use self::copy::{LostMessage, StoreCopy};
use self::fingerprint::{Fingerprint, Fingerprints};
use self::report::Outcome;
use self::write::merge_unit;
use crate::core::event_loop::Core;
use crate::core::handle::CoreHandle;
use crate::core::turn::Turn;

pub(crate) use self::report::MergeReport;

const PREFIX: &[u8] = b"gM";
/// The number of messages, and the total size of their bodies, at which a unit is committed.
const UNIT_MESSAGES_MAX: usize = 256;
const UNIT_BYTES_MAX: usize = 4 << 20;

/// The values of the `gM` keys. The core does not keep them, because a running service never needs them.
#[derive(Debug, Clone, Default)]
pub(crate) struct MergeProgress(Arc<Mutex<Vec<Bytes>>>);

impl MergeProgress {
    pub(crate) fn recover(&self, recovered: &Recovered) {
        let stored = recovered.keyed.iter().filter(|(key, _)| key.starts_with(PREFIX));
        *self.lock() = stored.map(|(_, value)| value.clone()).collect();
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Bytes>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Merges copies into a core that serves no clients. All methods block.
#[derive(Debug)]
pub(crate) struct Merger<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) core: &'a CoreHandle,
    pub(crate) progress: &'a MergeProgress,
}

/// The content of the next unit.
#[derive(Debug, Default)]
struct MergeUnit {
    messages: Vec<(Fingerprint, LostMessage)>,
    /// The messages that the store already holds.
    held: Vec<Fingerprint>,
    bytes: usize,
}

/// Describes the most that a merge of this copy would add.
pub(crate) fn predict_merge(directory: &Path, from: Location) -> anyhow::Result<String> {
    let copy = StoreCopy::open(directory, from)?;
    let mut report = MergeReport::default();
    for message in &copy.lost {
        report.count(copy.owner(message).map_or_else(|skipped| skipped, |owner| owner.expected_outcome()));
    }
    Ok(report.prediction())
}

impl Merger<'_> {
    pub(crate) fn merge(&self, directory: &Path, from: Location) -> anyhow::Result<MergeReport> {
        let mut copy = StoreCopy::open(directory, from)?;
        let tokens = std::mem::take(&mut copy.tokens);
        self.apply(|core, turn| {
            let mut commit = Commit::default();
            core.stores.tokens.add_all(tokens, &mut commit);
            turn.batch.commit(commit);
        })?;

        let mut held = self.held_messages(&copy)?;
        let mut merged = Fingerprints::decode(&self.progress.lock());
        let (mut report, mut unit, mut last_file) = (MergeReport::default(), MergeUnit::default(), None);
        for message in &copy.lost {
            match copy.owner(message).and_then(|owner| Ok((owner, copy.read(message)?))) {
                Err(outcome) => report.count(outcome),
                Ok((owner, mut record)) => {
                    let fingerprint = Fingerprint::of(message.id, copy.device(message), &record);
                    // Take from both sets, because the store may still hold a message that was merged before.
                    match (merged.take(fingerprint), held.take(fingerprint)) {
                        (true, _) => report.count(Outcome::MergedBefore),
                        (false, true) => {
                            report.count(Outcome::Held);
                            unit.held.push(fingerprint);
                        }
                        (false, false) => {
                            self.copy_body_file(&mut record, &mut last_file)?;
                            unit.bytes += record.body.len();
                            let expiry_ms = message.expiry_ms;
                            unit.messages.push((fingerprint, LostMessage { owner, record, expiry_ms }));
                        }
                    }
                }
            }
            if unit.messages.len() + unit.held.len() >= UNIT_MESSAGES_MAX || unit.bytes >= UNIT_BYTES_MAX {
                self.commit(std::mem::take(&mut unit), &mut report)?;
            }
        }
        self.commit(unit, &mut report)?;
        Ok(report)
    }

    /// Runs a function in one turn of the core, and waits until its changes are durable.
    pub(super) fn apply<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut Core, &mut Turn) -> T + Send + Sync + 'static,
    ) -> anyhow::Result<T> {
        let durable = self.runtime.block_on(async {
            let (result, position) = self.core.update(change).await.ok()?;
            self.core.wait_durable(Some(position)).await.ok().map(|()| result)
        });
        durable.context("cannot write the journal; repeat the command to continue the merge")
    }

    /// Returns the store's messages that can stand for a lost message of the copy. An unreadable message is
    /// left out, so that the copy replaces it.
    fn held_messages(&self, copy: &StoreCopy) -> anyhow::Result<Fingerprints> {
        let bodies = self.apply(|core, _| {
            // Scanning within the turn keeps compaction from moving a record before its handle is taken.
            let messages = core.storage.store.entries(OwnerId(0)).for_all_owners().read()?;
            let bodies = messages.into_iter().map(|message| {
                let device =
                    device_of_owner(message.owner).and_then(|number| core.stores.area.name_of(number));
                (core.storage.store.body(message.id, message.place), device)
            });
            Ok::<Vec<_>, StoreError>(bodies.collect())
        })??;

        let mut held = Fingerprints::default();
        for (body, device) in bodies {
            if let Ok(record) = body.read() {
                held.add(Fingerprint::of(body.id(), device, &record));
            }
        }

        // A message from before the fork must not be mistaken for an identical one that was put after it.
        for message in &copy.shared {
            if let Ok(record) = copy.read(message) {
                held.take(Fingerprint::of(message.id, copy.device(message), &record));
            }
        }
        Ok(held)
    }

    /// Replaces a record's body file with one in the store. Consecutive records that share a file, as the
    /// copies of a message to a class do, also share the new one.
    fn copy_body_file(&self, record: &mut Record, last: &mut Option<CopiedFile>) -> Result<(), StoreError> {
        let Some(original) = record.file.take() else { return Ok(()) };
        if last.as_ref().is_none_or(|last| last.original != original) {
            let tail = &record.body[record.body.len().saturating_sub(original.length() as usize)..];
            *last = Some(CopiedFile { original, new: self.core.body_files().write(tail)? });
        }
        record.file = last.as_ref().map(|last| last.new.clone());
        Ok(())
    }

    fn commit(&self, unit: MergeUnit, report: &mut MergeReport) -> anyhow::Result<()> {
        let key = [PREFIX, &(self.progress.lock().len() as u64).to_be_bytes()].concat();
        let (outcomes, progress) =
            self.apply(|core, turn| merge_unit(unit, key, &mut core.placement, &mut core.stores, turn))?;
        self.progress.lock().extend(progress);
        outcomes.into_iter().for_each(|outcome| report.count(outcome));
        Ok(())
    }
}

/// A body file of the copy, and the store's file with the same content.
struct CopiedFile {
    original: BodyFile,
    new: BodyFile,
}
