//! Watches the stored messages that own keys, and can end without being read: non-persistent and parked ones, and
//! those that can expire in transit.
//!
//! | key | value |
//! |---|---|
//! | `gK` record id | [`Watched`], as JSON |

use std::collections::{BTreeMap, BTreeSet};

use mqe::DeviceName;
use mqe::area::Area;
use mqe_exits::{Claim, StateKey, Trail};
use serde::{Deserialize, Serialize};
use store::{Batch, Commit, Id, KeyedChange, Op, Recovered, UnitId};

use super::claims::ClaimChange;

const PREFIX: &[u8] = b"gK";

/// The ways in which a stored message can fail to arrive.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::core) struct Risks {
    pub(in crate::core) is_non_persistent: bool,
    /// The unknown device that it waits for.
    pub(in crate::core) parked_for: Option<String>,
    /// Its expiry, if it is in an outbox or on a transmission queue.
    pub(in crate::core) expiry_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Watched {
    trail: Trail,
    #[serde(flatten)]
    risks: Risks,
}

#[derive(Debug, Default)]
pub(in crate::core) struct WatchedMessages {
    messages: BTreeMap<Id, Watched>,
    parked: BTreeMap<DeviceName, BTreeSet<Id>>,
    expiring: BTreeSet<(u64, Id)>,
    /// The keys of the messages that the current batch has parked. A scheduled one then continues as another record.
    newly_parked: BTreeSet<StateKey>,
    /// The messages that the restart has deleted.
    lost: Vec<Id>,
}

impl WatchedMessages {
    /// `batch` must have the deletions of the recovery.
    pub(in crate::core) fn recover(recovered: &Recovered, batch: &Batch) -> Self {
        let mut watched = Self::default();
        let prepared = recovered.prepared.iter().flat_map(|unit| &unit.changes);
        let prepared = prepared.filter_map(|change| Some((&change.key, change.value.as_ref()?)));
        for (key, value) in recovered.keyed.iter().map(|(key, value)| (key, value)).chain(prepared) {
            if let Some(Ok(id)) = key.strip_prefix(PREFIX).map(TryInto::try_into)
                && let Ok(message) = serde_json::from_slice(value)
            {
                watched.insert(Id::from_u64(u64::from_be_bytes(id)), message);
            }
        }
        if watched.messages.is_empty() {
            return watched;
        }

        // The recovery does not list the messages of an offloaded queue, so a parked one that is missing may still exist.
        let may_be_lost = |risks: &Risks| risks.is_non_persistent && risks.parked_for.is_none();
        let candidates = watched.messages.iter().filter(|(_, message)| may_be_lost(&message.risks));
        let mut lost = BTreeSet::from_iter(candidates.map(|(id, _)| *id));
        for record in
            recovered.messages.iter().chain(recovered.prepared.iter().flat_map(|unit| &unit.messages))
        {
            lost.remove(&record.id);
        }
        lost.extend(deletions(batch).filter(|id| watched.messages.contains_key(id)));
        watched.lost = lost.into_iter().collect();
        watched
    }

    pub(in crate::core) fn add(
        &mut self,
        record: Id,
        trail: Trail,
        risks: Risks,
        unit: UnitId,
        batch: &mut Batch,
    ) {
        if risks.parked_for.is_some() {
            self.newly_parked.extend(trail.claims.iter().map(Claim::state_key));
        }
        let message = Watched { trail, risks };
        let value = serde_json::to_vec(&message).ok().map(Into::into);
        batch.keyed(Some(unit), KeyedChange { key: key_of(record), value });
        self.insert(record, message);
    }

    /// Stops watching a parked message that continues as another record.
    pub(in crate::core) fn forget(&mut self, record: Id, commit: &mut Commit) {
        self.remove(record, commit);
    }

    /// Stops watching the messages that have expired or been deleted, and returns the changes to their keys.
    pub(in crate::core) fn take_ended(
        &mut self,
        batch: &Batch,
        area: &Area,
        now_ms: u64,
        commit: &mut Commit,
    ) -> Vec<(Trail, ClaimChange)> {
        let mut changes = Vec::new();
        if self.messages.is_empty() {
            return changes;
        }
        let mut ended = std::mem::take(&mut self.lost);
        ended.extend(self.expiring.iter().take_while(|(at, _)| *at <= now_ms).map(|(_, id)| *id));
        for id in ended {
            changes.extend(self.remove(id, commit).map(|message| (message.trail, ClaimChange::Undelivered)));
        }
        for op in batch.ops() {
            let Op::BackOut(_, written) = op else { continue };
            for record in written {
                self.remove(record.id, &mut Commit::default());
            }
        }
        let newly_parked = std::mem::take(&mut self.newly_parked);
        for id in deletions(batch) {
            if let Some(message) = self.remove(id, commit)
                && let Some(device) = message.device()
                && !message.trail.claims.iter().any(|claim| newly_parked.contains(&claim.state_key()))
            {
                let change =
                    if area.has_device(&device) { ClaimChange::Unparked } else { ClaimChange::Undelivered };
                changes.push((message.trail, change));
            }
        }
        changes
    }

    /// Returns the changes for the parked messages whose devices exist now.
    pub(in crate::core) fn take_unparked(&mut self, area: &Area) -> Vec<(Trail, ClaimChange)> {
        let mut changes = Vec::new();
        for id in self.parked.extract_if(.., |device, _| area.has_device(device)).flat_map(|(_, ids)| ids) {
            if let Some(message) = self.messages.get_mut(&id) {
                message.risks.parked_for = None;
                changes.push((message.trail.clone(), ClaimChange::Unparked));
            }
        }
        changes
    }

    fn insert(&mut self, record: Id, message: Watched) {
        if let Some(device) = message.device() {
            self.parked.entry(device).or_default().insert(record);
        }
        self.expiring.extend(message.risks.expiry_ms.map(|at| (at, record)));
        self.messages.insert(record, message);
    }

    fn remove(&mut self, record: Id, commit: &mut Commit) -> Option<Watched> {
        let message = self.messages.remove(&record)?;
        commit.remove(key_of(record));
        if let Some(at) = message.risks.expiry_ms {
            self.expiring.remove(&(at, record));
        }
        if let Some(device) = message.device()
            && self.parked.get_mut(&device).is_some_and(|ids| ids.remove(&record) && ids.is_empty())
        {
            self.parked.remove(&device);
        }
        Some(message)
    }
}

impl Watched {
    fn device(&self) -> Option<DeviceName> {
        DeviceName::new(self.risks.parked_for.as_ref()?).ok()
    }
}

fn key_of(record: Id) -> Vec<u8> {
    [PREFIX, &record.as_u64().to_be_bytes()].concat()
}

fn deletions(batch: &Batch) -> impl Iterator<Item = Id> {
    let commits =
        batch.ops().iter().filter_map(|op| if let Op::Commit(commit) = op { Some(commit) } else { None });
    commits.flat_map(|commit| &commit.kills).map(|deletion| deletion.id)
}
