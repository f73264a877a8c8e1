//! Holds the segments of incomplete messages (exactly-once.md#segments).
//!
//! A segment is transferred like any message, but into this store. The one that completes its message is transferred as the
//! whole message, and the same unit deletes the others.
//!
//! A record has the form of an outbox entry, so that the tools and older versions keep it. Its header has all that the index
//! needs:
//!
//! | field | content |
//! |---|---|
//! | owner | the outbox's bits, bit 31, and a digest of the source's name |
//! | tags | the message's key; the segment's offset, last flag and digest |
//! | order | the lengths of the segment and of its properties, and a digest of its MsgId; or [`JOINED`] in a record that marks its message as joined by a prepared unit |

mod abandoned;
pub(super) mod coverage;
pub(super) mod reuse;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use bytes::Bytes;
use mq_wire::{MsgId, QMgrName, QName, Reason};
use mqe::DeviceMessage;
use mqe::outbox::{EntryKind, OutboxEntry};
use qmgr::LockedMessage;
use store::{
    Batch, Commit, Deletion, Id, Location, MovedMessage, NewMessage, OwnerId, Recovered, RecoveredMessage,
    UnitId,
};
use twox_hash::XxHash64;

use self::coverage::{Coverage, Revision, SegmentFault, Span};
use self::reuse::EarlierUse;
use crate::clock;

const OWNER_BITS: u64 = 0b11 << 62 | 1 << 31;
/// No segment has this order, which stands for properties that are longer than the whole.
const JOINED: u64 = 1 << 32;
/// The totals beyond which the oldest incomplete messages become dead letters. At twice as much, segments are refused.
const SEGMENTS_MAX: usize = 200_000;
const BYTES_MAX: u64 = 8 << 30;

/// Identifies a segmented message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentedId(pub(crate) u64);

/// What a source needs to know about the message of a segment.
#[derive(Debug)]
pub(crate) struct StoredSegments {
    pub(crate) coverage: Coverage,
    pub(crate) earlier_use: Option<EarlierUse>,
    /// The length of the longest message that any device accepts, with its properties.
    pub(crate) bytes_max: u64,
}

/// The relation of a transfer to the stored segments of its message.
#[derive(Debug, Clone)]
pub(crate) struct SegmentUse {
    pub(crate) id: SegmentedId,
    /// The MsgId of the segment that the source has fetched.
    pub(crate) msg_id: MsgId,
    /// The segments that the source has seen. If the store has others, the transfer is outdated.
    pub(crate) seen: Revision,
    /// Whether the transfer has the whole message, so that any outcome of it deletes the segments.
    pub(crate) is_joined: bool,
    /// The remote queue manager that has refused the dead letter as too long. It then goes the way of a stored message's.
    pub(crate) refused_letter_at: Option<QMgrName>,
}

/// A segment that leaves its message incomplete.
#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub(crate) id: SegmentedId,
    pub(crate) span: Span,
    pub(crate) source: String,
    /// The segment with its original address, as for parking.
    pub(crate) message: DeviceMessage,
    pub(crate) fault: Option<SegmentFault>,
}

#[derive(Debug, Default)]
pub(super) struct SegmentStore {
    messages: BTreeMap<SegmentedId, Incomplete>,
    /// The messages that may still become whole, by the time of their latest segment.
    waiting: BTreeSet<(Instant, SegmentedId)>,
    /// The others.
    abandoned: BTreeSet<SegmentedId>,
    units: BTreeMap<UnitId, Staged>,
    /// All records, including uncommitted ones.
    locations: BTreeMap<Id, Location>,
    bytes: u64,
    /// Why the last dead letter of a segment was refused.
    pub(super) letter_refusal: Option<Reason>,
}

#[derive(Debug)]
struct Incomplete {
    coverage: Coverage,
    segments: VecDeque<(Id, Span)>,
    /// The source and the time of the latest segment.
    owner: OwnerId,
    since: Instant,
}

#[derive(Debug, Default)]
struct Staged {
    changes: Vec<(SegmentedId, Change)>,
    revisions: BTreeMap<SegmentedId, Revision>,
}

#[derive(Debug, Clone, Copy)]
enum Change {
    Add { record: Id, span: Span, owner: OwnerId, fault: Option<SegmentFault> },
    Join { mark: Option<Id> },
}

struct RecordHeader {
    owner: OwnerId,
    tags: [u64; 2],
    order: u64,
}

pub(super) fn is_segment_owner(owner: OwnerId) -> bool {
    owner.0 & OWNER_BITS == OWNER_BITS
}

pub(super) fn is_stored_segment(record: &RecoveredMessage) -> bool {
    is_segment_owner(record.owner) && record.order != JOINED
}

impl SegmentStore {
    pub(super) fn recover(recovered: &Recovered, batch: &mut Batch) -> Self {
        let mut store = Self::default();
        let mut commit = Commit::default();
        for (id, change) in store.read_changes(&recovered.messages) {
            store.apply(id, change, &mut commit);
        }
        batch.commit(commit);
        for prepared in &recovered.prepared {
            for (id, change) in store.read_changes(&prepared.messages) {
                store.stage(prepared.unit, id, change);
            }
        }
        store
    }

    /// Returns whether a transfer can be the next in `unit`.
    pub(super) fn is_current(&self, used: &SegmentUse, unit: Option<UnitId>) -> bool {
        !self.is_in_other_unit(used.id, unit) && self.revision(used.id, unit) == used.seen
    }

    /// Returns what has arrived of a message, or `None` while a remote source's batch with some of it is in doubt.
    pub(super) fn coverage(&self, id: SegmentedId) -> Option<Coverage> {
        if self.is_in_other_unit(id, None) {
            return None;
        }
        Some(self.messages.get(&id).map(|message| message.coverage.clone()).unwrap_or_default())
    }

    /// Returns the offset and record of each stored segment of a message.
    pub(super) fn records(&self, id: SegmentedId) -> impl Iterator<Item = (u32, LockedMessage)> {
        let segments = self.messages.get(&id).into_iter().flat_map(|message| &message.segments);
        segments.filter_map(|(record, span)| Some((span.offset, self.locate(*record, *span)?)))
    }

    pub(super) fn add(&mut self, segment: &Segment, unit: UnitId, batch: &mut Batch) -> Result<(), Reason> {
        if self.exceeds(2) {
            return Err(Reason::Q_FULL);
        }

        let Segment { id, span, fault, .. } = *segment;
        let owner = owner_of(&segment.source);
        let header = RecordHeader { owner, tags: [id.0, span.to_tag()], order: span.packed_lengths() };
        let record = self.write(header, segment.message.clone(), unit, batch);
        self.stage(unit, id, Change::Add { record, span, owner, fault });
        Ok(())
    }

    /// Deletes the segments of a message that has an outcome as a whole. A unit that `will_be_prepared` gets a record of that.
    pub(super) fn remove_joined(
        &mut self,
        id: SegmentedId,
        unit: UnitId,
        will_be_prepared: bool,
        batch: &mut Batch,
    ) {
        let mut mark = None;
        if will_be_prepared {
            let header = RecordHeader { owner: OwnerId(OWNER_BITS), tags: [id.0, 0], order: JOINED };
            mark = Some(self.write(header, DeviceMessage::new(QName::BLANK, Bytes::new()), unit, batch));
        }
        self.stage(unit, id, Change::Join { mark });
    }

    pub(super) fn commit_unit(&mut self, unit: UnitId, commit: &mut Commit) {
        for (id, change) in self.units.remove(&unit).unwrap_or_default().changes {
            self.apply(id, change, commit);
        }
    }

    /// Forgets a unit that will never commit. Returns the deletions for the records that it wrote.
    pub(super) fn unit_dropped(&mut self, unit: UnitId) -> Vec<Deletion> {
        let mut written = Commit::default();
        for (_, change) in self.units.remove(&unit).unwrap_or_default().changes {
            if let Change::Add { record, .. } | Change::Join { mark: Some(record) } = change {
                self.delete(record, &mut written);
            }
        }
        written.kills
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn incomplete_count(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn has(&self, id: SegmentedId) -> bool {
        self.messages.contains_key(&id)
    }

    pub(super) fn moved(&mut self, moved: &MovedMessage) -> bool {
        self.locations.entry(moved.id).and_modify(|location| *location = moved.to);
        true
    }

    fn write(&mut self, header: RecordHeader, message: DeviceMessage, unit: UnitId, batch: &mut Batch) -> Id {
        let entry = OutboxEntry { kind: EntryKind::Put, device: None, q_mgr: message.via_qmgr, message };
        let stored = batch.message(NewMessage {
            unit: Some(unit),
            owner: header.owner,
            order: Some(header.order),
            priority: 0,
            persistent: true,
            expiry_ms: 0,
            tags: header.tags,
            envelope: entry.envelope(&[]),
            body: entry.message.payload,
            file: entry.message.file,
        });
        self.locations.insert(stored.id, stored.place);
        stored.id
    }

    fn read_changes(&mut self, records: &[RecoveredMessage]) -> Vec<(SegmentedId, Change)> {
        let mut changes = BTreeMap::new();
        for &RecoveredMessage { id, owner, order, tags, place, .. } in
            records.iter().filter(|record| is_segment_owner(record.owner))
        {
            let change = match order {
                JOINED => Change::Join { mark: Some(id) },
                lengths => {
                    Change::Add { record: id, span: Span::unpack(tags[1], lengths), owner, fault: None }
                }
            };
            self.locations.insert(id, place);
            changes.insert(id, (SegmentedId(tags[0]), change));
        }
        changes.into_values().collect()
    }

    fn is_in_other_unit(&self, id: SegmentedId, own: Option<UnitId>) -> bool {
        self.units.iter().any(|(unit, staged)| Some(*unit) != own && staged.revisions.contains_key(&id))
    }

    fn revision(&self, id: SegmentedId, unit: Option<UnitId>) -> Revision {
        let staged = unit.and_then(|unit| self.units.get(&unit)?.revisions.get(&id).copied());
        staged.or_else(|| Some(self.messages.get(&id)?.coverage.revision())).unwrap_or_default()
    }

    fn stage(&mut self, unit: UnitId, id: SegmentedId, change: Change) {
        let revision = match change {
            Change::Add { span, fault, .. } => self.revision(id, Some(unit)).with(span, fault.is_some()),
            Change::Join { .. } => Revision::default(),
        };
        let staged = self.units.entry(unit).or_default();
        staged.changes.push((id, change));
        staged.revisions.insert(id, revision);
    }

    fn apply(&mut self, id: SegmentedId, change: Change, commit: &mut Commit) {
        let (mut coverage, mut segments) =
            self.take(id).map(|message| (message.coverage, message.segments)).unwrap_or_default();
        match change {
            Change::Add { record, span, owner, fault } => {
                coverage.add(span);
                if let Some(fault) = fault {
                    coverage.fail(fault);
                }
                segments.push_back((record, span));
                self.bytes += u64::from(span.length);
                self.insert(id, Incomplete { coverage, segments, owner, since: clock::instant() });
            }
            Change::Join { mark } => {
                for (record, span) in segments {
                    self.bytes -= u64::from(span.length);
                    self.delete(record, commit);
                }
                if let Some(mark) = mark {
                    self.delete(mark, commit);
                }
            }
        }
    }

    fn take(&mut self, id: SegmentedId) -> Option<Incomplete> {
        let message = self.messages.remove(&id)?;
        self.waiting.remove(&(message.since, id));
        self.abandoned.remove(&id);
        Some(message)
    }

    fn insert(&mut self, id: SegmentedId, message: Incomplete) {
        match message.coverage.fault() {
            Some(_) => self.abandoned.insert(id),
            None => self.waiting.insert((message.since, id)),
        };
        self.messages.insert(id, message);
    }

    fn delete(&mut self, record: Id, commit: &mut Commit) {
        if let Some(location) = self.locations.remove(&record) {
            commit.delete(record, location);
        }
    }

    /// Returns whether the store exceeds this multiple of its limits.
    fn exceeds(&self, factor: usize) -> bool {
        self.locations.len() > factor * SEGMENTS_MAX || self.bytes > factor as u64 * BYTES_MAX
    }

    /// Describes a record in the form in which the bodies of locked messages are requested.
    fn locate(&self, id: Id, span: Span) -> Option<LockedMessage> {
        let place = *self.locations.get(&id)?;
        Some(LockedMessage {
            id,
            place,
            order: 0,
            priority: 0,
            persistent: true,
            expiry_ms: 0,
            body_length: span.length,
            backout_count: 0,
        })
    }
}

fn owner_of(source: &str) -> OwnerId {
    OwnerId(OWNER_BITS | XxHash64::oneshot(0, source.as_bytes()) >> 33)
}
