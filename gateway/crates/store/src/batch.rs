//! A batch: the records that one iteration of the core's loop makes durable.
//!
//! A batch is not atomic. Each operation takes effect or is lost independently. Records that belong together
//! are written ahead in a unit ([`NewMessage::unit`]) and take effect with one [`Commit`], which also deletes
//! messages and sets keyed state. Several state machines may contribute to one [`Commit`] before it is added.

use std::sync::Arc;

use bytes::Bytes;

use crate::format::message::{self, COMPACT_HEAD, CompactForm};
use crate::format::record;
use crate::head::JournalHead;
use crate::layout::{GroupPlan, JournalOffset, Layout};
use crate::planted::{Bug, is_injected};
use crate::recent_bodies::{BodyDigest, StoredBody};
use crate::sharing::BodyPlace;
use crate::{
    BodyFile, BodyRef, Id, Location, OwnerId, Position, ReadRecord, Record, RecoveredMessage,
    ShareableRecord, SharedBody, StoreError, UnitId,
};

/// A message to be stored.
#[derive(Debug, Clone)]
pub struct NewMessage {
    /// The unit that commits the message. With `None`, the message is committed as soon as it is written.
    pub unit: Option<UnitId>,
    /// The id of the queue that holds the message.
    pub owner: OwnerId,
    /// The key that orders messages with the same owner and priority. `None` uses the message id.
    pub order: Option<u64>,
    /// The priority, from 0 to 9.
    pub priority: u8,
    /// Whether the message should survive a restart.
    pub persistent: bool,
    /// The expiry time in milliseconds since the Unix epoch, or 0 for never.
    pub expiry_ms: u64,
    /// Two hashes chosen by the caller (of MsgId and CorrelId), which are kept in the index.
    pub tags: [u64; 2],
    /// The caller's metadata for the body.
    pub envelope: Bytes,
    /// The complete body.
    pub body: Bytes,
    /// The file that holds the tail of the body, already written with [`crate::BodyFiles::write`]. The record
    /// then contains only the part before the tail.
    pub file: Option<BodyFile>,
}

impl NewMessage {
    /// Returns the index entry that a restart would find for this message once it is committed.
    pub fn recovered(&self, stored: &MessagePlacement) -> RecoveredMessage {
        RecoveredMessage {
            id: stored.id,
            owner: self.owner,
            order: stored.order,
            priority: self.priority,
            persistent: self.persistent,
            expiry_ms: self.expiry_ms,
            tags: self.tags,
            place: stored.place,
            envelope_length: self.envelope.len() as u32,
            body_length: self.body.len() as u32,
        }
    }
}

/// The id, order key and location assigned to a [`NewMessage`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessagePlacement {
    /// The message id.
    pub id: Id,
    /// The order key.
    pub order: u64,
    /// The location at which the record will be written.
    pub place: Location,
}

/// The deletion of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deletion {
    /// The message id.
    pub id: Id,
    /// The location of the message's record.
    pub place: Location,
}

/// A change of keyed state, which sets or removes one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyedChange {
    /// The key. Composite keys are big-endian, so that a scan returns them in the intended order.
    pub key: Vec<u8>,
    /// The new value, or `None` to remove the key.
    pub value: Option<Bytes>,
}

/// A record that atomically commits a unit, deletes messages and changes keyed state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Commit {
    /// The unit to commit, or `None` if no records were written ahead.
    pub unit: Option<UnitId>,
    /// The messages to delete.
    pub kills: Vec<Deletion>,
    /// The keys to set or remove.
    pub changes: Vec<KeyedChange>,
}

impl Commit {
    /// Deletes a message as part of this commit.
    pub fn delete(&mut self, id: Id, location: Location) {
        self.kills.push(Deletion { id, place: location });
    }

    /// Sets a key.
    pub fn set(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Bytes>) {
        self.changes.push(KeyedChange { key: key.into(), value: Some(value.into()) });
    }

    /// Removes a key.
    pub fn remove(&mut self, key: impl Into<Vec<u8>>) {
        self.changes.push(KeyedChange { key: key.into(), value: None });
    }

    /// Returns `true` if the commit has no unit, deletions or changes.
    pub fn is_empty(&self) -> bool {
        self.unit.is_none() && self.kills.is_empty() && self.changes.is_empty()
    }
}

/// The prepare record of a two-phase commit. A prepared unit and its records survive a restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepare {
    /// The unit to prepare, including all records already written in it.
    pub unit: UnitId,
    /// The messages that the commit will delete.
    pub kills: Vec<Deletion>,
    /// The caller's description of the unit, such as the transaction manager's id for it.
    pub note: Bytes,
}

/// One operation in a batch, which becomes a journal record.
#[derive(Debug, Clone)]
pub enum Op {
    /// A message.
    Message(MessagePlacement, NewMessage),
    /// A change of keyed state. It takes effect when its unit commits, or immediately if it has no unit.
    Keyed(Option<UnitId>, KeyedChange),
    /// A commit record.
    Commit(Commit),
    /// The rollback of a unit, with the messages that were written in it.
    BackOut(UnitId, Vec<Deletion>),
    /// A prepare record.
    Prepare(Prepare),
    /// Copies of live records that compaction is moving. Only [`crate::Store::compact`] adds this.
    Moved(Vec<MovedRecord>),
}

/// A copy of a record that compaction is moving.
#[derive(Debug, Clone)]
pub struct MovedRecord {
    /// The old location.
    pub(crate) from: Location,
    pub(crate) bytes: Bytes,
    /// Whether the record's unit is still open or prepared.
    pub(crate) is_unit_pending: bool,
    pub(crate) kind: MovedKind,
}

/// The kind of record that was copied.
#[derive(Debug, Clone)]
pub(crate) enum MovedKind {
    Message {
        id: Id,
        /// The unit in which the message was written, even if that has since committed.
        unit: Option<UnitId>,
        /// Whether the caller still refers to the old location.
        old_location_in_use: bool,
    },
    Keyed(Vec<u8>),
    /// A keyed change or the prepare record of an open or prepared unit.
    UnitRecord(UnitId),
}

/// The place and size of an operation's record.
#[derive(Debug)]
pub(crate) struct PlannedRecord {
    pub(crate) location: Location,
    pub(crate) length: u64,
    /// The length of the footer entries for the record and those nested in it.
    pub(crate) footer_length: u64,
    /// The form of a compact message.
    pub(crate) form: Option<CompactForm>,
}

/// The way in which a new message stores its body.
enum BodyStorage {
    /// The record or its file has it, and no later message needs to know.
    Own,
    /// The record refers to an earlier one.
    Shared(CompactForm),
    /// The record or its file has the offered `data`, for later messages too.
    New { data: Bytes, digest: Option<BodyDigest> },
}

/// The records of one iteration of the core's loop.
///
/// A batch is not atomic. Use a unit and a [`Commit`] for records that must take effect together.
#[derive(Debug)]
pub struct Batch {
    pub(crate) position: Position,
    pub(crate) next_id: u64,
    pub(crate) next_unit: u64,
    pub(crate) ops: Vec<Op>,
    /// The record of each operation.
    pub(crate) records: Vec<PlannedRecord>,
    /// The index in `ops` of each message. The messages have consecutive ids.
    pub(crate) messages: Vec<u32>,
    pub(crate) groups: Vec<GroupPlan>,
    /// The end offsets of the segments that this batch fills.
    pub(crate) segment_ends: Vec<JournalOffset>,
    pub(crate) bytes: usize,
    /// The length of the body parts that are stored in body files, which the batch also keeps in memory.
    pub(crate) file_bytes: usize,
    /// The write position, taken from `head` when the first record is added. Until then the committer may
    /// still append a sync marker.
    layout: Option<Layout>,
    /// The body that the next messages may share.
    shared_body: Option<SharedBody>,
    deduplicates_next: bool,
    head: Arc<JournalHead>,
}

impl Batch {
    /// Creates a batch that belongs to no store, for testing state machines that write to a batch.
    pub fn detached(start: u32) -> Self {
        let layout = Layout::new(DETACHED_SEGMENT_BYTES, JournalOffset { segment: 1, offset: 0 }, 0, 0);
        Self::new(Position { start, batch: 1 }, 1, 1, Arc::new(JournalHead::new(layout)))
    }

    /// Creates a batch whose message and unit ids begin at the given counters.
    pub(crate) fn new(position: Position, next_id: u64, next_unit: u64, head: Arc<JournalHead>) -> Self {
        Self {
            position,
            next_id,
            next_unit,
            ops: Vec::new(),
            records: Vec::new(),
            messages: Vec::new(),
            groups: Vec::new(),
            segment_ends: Vec::new(),
            bytes: 0,
            file_bytes: 0,
            layout: None,
            shared_body: None,
            deduplicates_next: false,
            head,
        }
    }

    /// Returns the position that must be durable before this batch's records are acknowledged.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Returns the store's current start number.
    pub fn start(&self) -> u32 {
        self.position.start
    }

    /// Allocates a unit id. Nothing is stored until a record is written in the unit.
    pub fn new_unit(&mut self) -> UnitId {
        let unit = UnitId(Id::new(self.position.start, self.next_unit));
        self.next_unit += 1;
        unit
    }

    /// Adds a message, and returns its assigned id and location. Envelope and body may total up to 1 GiB.
    pub fn message(&mut self, message: NewMessage) -> MessagePlacement {
        self.add_message(message, None)
    }

    /// Like [`Batch::message`], but compresses the envelope and the first `header_bytes` of the body. Use it for
    /// headers with many unused fields.
    #[doc(hidden)]
    pub fn packed_message(&mut self, message: NewMessage, header_bytes: usize) -> MessagePlacement {
        self.add_message(message, Some(header_bytes))
    }

    /// Offers a body to the messages that are added next, until another is offered. A message whose body has the
    /// same end refers to the stored bytes, if they are in its segment, instead of writing them again.
    #[doc(hidden)]
    pub fn share_body(&mut self, body: SharedBody) {
        self.shared_body = Some(body);
    }

    /// Adds the place of the offered body to the record that it came from, for offering it to a later batch.
    #[doc(hidden)]
    pub fn with_offered_place(&self, record: Record) -> ShareableRecord {
        let place = self.shared_body.as_ref().and_then(|offered| offered.place_of(&record.body));
        ShareableRecord { record, place, shares_body: false }
    }

    /// Like [`Batch::share_body`], for data that many messages may have, such as that of a dead letter. Unless the
    /// offered body ends with it and is at hand, the store looks for equal data among what was recently offered in
    /// this way. That costs a digest, and also finds a body file.
    #[doc(hidden)]
    pub fn deduplicate(&mut self, data: Bytes) {
        let offered = self.shared_body.take().unwrap_or_else(|| SharedBody::new(Bytes::new()));
        self.shared_body = Some(offered.recurring(data));
    }

    /// Like [`Batch::deduplicate`], for the body of the next message.
    #[doc(hidden)]
    pub fn deduplicate_next(&mut self) {
        self.deduplicates_next = true;
    }

    /// Like [`Batch::deduplicate`], for the offered body.
    #[doc(hidden)]
    pub fn deduplicate_offered(&mut self) {
        if let Some(offered) = &mut self.shared_body {
            offered.recurs = true;
        }
    }

    /// Adds a change of keyed state. It takes effect when `unit` commits, or immediately without a unit.
    pub fn keyed(&mut self, unit: Option<UnitId>, change: KeyedChange) {
        self.allocate(record::keyed_length(&change), 1, record::SHORT_FOOTER_ENTRY, None);
        self.ops.push(Op::Keyed(unit, change));
    }

    /// Adds a commit record, unless it is empty.
    pub fn commit(&mut self, commit: Commit) {
        if !commit.is_empty() {
            let records = 1 + commit.changes.len() as u32;
            let lines = u64::from(records) * record::SHORT_FOOTER_ENTRY;
            self.allocate(record::commit_length(&commit), records, lines, None);
            self.ops.push(Op::Commit(commit));
        }
    }

    /// Rolls back a unit. `written` lists the messages that were written in it.
    pub fn back_out(&mut self, unit: UnitId, written: Vec<Deletion>) {
        self.allocate(record::SHORT_HEAD, 1, record::SHORT_FOOTER_ENTRY, None);
        self.ops.push(Op::BackOut(unit, written));
    }

    /// Adds a prepare record, which makes the unit survive a restart.
    pub fn prepare(&mut self, prepare: Prepare) {
        self.allocate(record::prepare_length(&prepare), 1, record::SHORT_FOOTER_ENTRY, None);
        self.ops.push(Op::Prepare(prepare));
    }

    /// Adds copies of records for compaction, and returns their new locations.
    pub(crate) fn add_moved(&mut self, moved: Vec<MovedRecord>) -> Vec<Location> {
        let lines = record::moved_footer_length(&moved);
        let location = self.allocate(record::moved_length(&moved), 1 + moved.len() as u32, lines, None);
        let locations = record::moved_locations(&moved, location).collect();
        self.ops.push(Op::Moved(moved));
        locations
    }

    /// Returns each operation with its record.
    pub(crate) fn planned_ops(&self) -> impl Iterator<Item = (&Op, &PlannedRecord)> {
        self.ops.iter().zip(&self.records)
    }

    /// Returns the operations added so far.
    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// Returns `true` if no operations were added.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Returns the encoded size of all records so far, plus the size of each earlier body that they share. The
    /// core uses it to decide when to submit the batch.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a handle to a message in this batch, for reading it before the batch is submitted.
    pub fn body(&self, id: Id) -> Option<BodyRef> {
        let (planned, message) = self.find(id)?;
        Some(BodyRef::new(
            id,
            planned.location,
            Arc::new(UnsubmittedRecord(self.shareable(planned, message))),
        ))
    }

    /// Returns one of this batch's messages as a read would.
    pub(crate) fn shareable(&self, planned: &PlannedRecord, message: &NewMessage) -> ShareableRecord {
        let NewMessage { owner, envelope, body, file, .. } = message.clone();
        ShareableRecord {
            record: Record { owner, envelope, body, file },
            place: self.body_place(planned, message),
            shares_body: planned.form.as_ref().is_some_and(CompactForm::shares_tail),
        }
    }

    /// Returns the message with this id, if it is in this batch.
    pub(crate) fn find(&self, id: Id) -> Option<(&PlannedRecord, &NewMessage)> {
        let first = self.next_id.checked_sub(self.messages.len() as u64)?;
        let index = usize::try_from(id.counter().checked_sub(first)?).ok()?;
        let index = *self.messages.get(index)? as usize;
        match self.ops.get(index)? {
            Op::Message(stored, message) if stored.id == id => Some((self.records.get(index)?, message)),
            _ => None,
        }
    }

    /// Returns the place of the tail of one of this batch's messages.
    pub(crate) fn body_place(&self, planned: &PlannedRecord, message: &NewMessage) -> Option<BodyPlace> {
        let Location { segment, offset, .. } = planned.location;
        let tail = message::planned_tail(message, planned.form.as_ref(), offset)?;
        Some(BodyPlace { journal: self.head.id(), segment, tail })
    }

    /// Closes the last group, and returns the layout to the journal head.
    pub(crate) fn seal(&mut self) {
        self.shared_body = None;
        if let Some(mut layout) = self.layout.take() {
            layout.close();
            self.head.finish_batch(layout);
        }
    }

    fn add_message(&mut self, mut message: NewMessage, header_bytes: Option<usize>) -> MessagePlacement {
        if std::mem::take(&mut self.deduplicates_next) {
            self.deduplicate(message.body.clone());
        }
        let id = Id::new(self.position.start, self.next_id);
        self.next_id += 1;
        let (sharing, new_body) = match self.find_body(&mut message, header_bytes.is_some()) {
            BodyStorage::Own => (None, None),
            BodyStorage::Shared(form) => (Some(form), None),
            BodyStorage::New { data, digest } => (None, Some((data, digest))),
        };
        let allows_compact = message.file.is_none() && self.head.allows_compact();
        let packed = || CompactForm::packed(&message, header_bytes.filter(|_| allows_compact)?);
        let form = sharing.or_else(packed);
        let (length, footer_length) = match &form {
            Some(form) => (form.record_length(&message), COMPACT_HEAD),
            None => (message::plain_length(&message), record::MESSAGE_HEAD),
        };
        let location = self.allocate(length, 1, footer_length, form);
        if let Some((data, digest)) = new_body {
            self.remember_body(&message, data, digest);
        }
        let stored = MessagePlacement { id, order: message.order.unwrap_or(id.as_u64()), place: location };
        self.messages.push(self.ops.len() as u32);
        if let Some(file) = &message.file {
            self.file_bytes = self.file_bytes.saturating_add(file.reference.length as usize);
        }
        self.ops.push(Op::Message(stored, message));
        stored
    }

    /// Looks for stored data with which a message ends, and gives the message its file if it is in one.
    fn find_body(&mut self, message: &mut NewMessage, should_pack: bool) -> BodyStorage {
        let Some(offered) = self.shared_body.as_ref().filter(|body| !body.is_in_file(message.file.as_ref()))
        else {
            return BodyStorage::Own;
        };
        let recurs = offered.recurs;
        let Some(length) = offered.common_length(&message.body) else { return BodyStorage::Own };
        if let Some(form) = self.sharing_form(message, should_pack) {
            return BodyStorage::Shared(form);
        }
        let data = message.body.slice(message.body.len() - length..);
        let digest = recurs.then(|| BodyDigest::of(&data)).flatten();
        let stored = digest.and_then(|digest| self.head.recent_bodies().get(digest));
        match (stored, &mut self.shared_body) {
            (Some(StoredBody::File(file)), _) => message.file = file.upgrade().or(message.file.take()),
            (Some(StoredBody::Journal(place)), Some(offered)) => {
                offered.set_place(data.clone(), Some(place), false);
                if let Some(form) = self.sharing_form(message, should_pack) {
                    return BodyStorage::Shared(form);
                }
            }
            _ => {}
        }
        BodyStorage::New { data, digest }
    }

    /// Lets later messages share `data`, with which the message that was just planned ends.
    fn remember_body(&mut self, message: &NewMessage, data: Bytes, digest: Option<BodyDigest>) {
        let place = self.records.last().and_then(|planned| self.body_place(planned, message));
        // A longer file also has the headers of this message.
        let file = message.file.as_ref().filter(|file| file.length() <= data.len() as u64);
        let stored = place.map(StoredBody::Journal).or(file.map(|file| StoredBody::File(file.downgrade())));
        if let Some((digest, stored)) = digest.zip(stored) {
            self.head.recent_bodies().insert(digest, stored);
        }
        if let Some(offered) = self.shared_body.as_mut().filter(|_| place.is_some()) {
            offered.set_place(data, place, true);
        }
    }

    /// Returns the form in which a message refers to the offered body, if the record would be in its segment.
    fn sharing_form(&mut self, message: &NewMessage, should_pack: bool) -> Option<CompactForm> {
        if message.file.is_some() || !self.head.allows_compact() {
            return None;
        }
        let layout = *self.layout.get_or_insert_with(|| self.head.begin_batch());
        let segment = layout.next_offset().segment;
        let (tail, is_counted) =
            self.shared_body.as_mut()?.reference(&message.body, self.head.id(), segment)?;
        let form = CompactForm::sharing(message, tail, should_pack);
        if layout.segment_for(form.record_length(message), COMPACT_HEAD) != segment {
            return None;
        }
        // After a crash, the next start copies this batch with the bodies that it refers to. Counting them keeps
        // that within the disk reserve.
        if is_counted && !is_injected(Bug::SharedBytesUncounted) {
            self.bytes = self.bytes.saturating_add(tail.place.length as usize);
        }
        Some(form)
    }

    /// Plans the record of the operation that is pushed next, which counts as `records` records.
    fn allocate(
        &mut self,
        length: u64,
        records: u32,
        footer_length: u64,
        form: Option<CompactForm>,
    ) -> Location {
        self.bytes = self.bytes.saturating_add(usize::try_from(length).unwrap_or(usize::MAX));
        let layout = self.layout.get_or_insert_with(|| self.head.begin_batch());
        let before = layout.end_of_group();
        let (location, opened) = layout.allocate(length, records, footer_length);
        if location.segment != before.segment {
            self.segment_ends.push(before);
        }
        if let Some(position) = opened {
            self.groups.push(GroupPlan { position, first_record: location.record, first_op: self.ops.len() });
        }
        self.records.push(PlannedRecord { location, length, footer_length, form });
        location
    }
}

/// A message in a batch that has not been submitted yet.
#[derive(Debug)]
struct UnsubmittedRecord(ShareableRecord);

impl ReadRecord for UnsubmittedRecord {
    fn read(&self, _id: Id, _place: Location) -> Result<Record, StoreError> {
        Ok(self.0.record.clone())
    }

    fn read_shareable(&self, _id: Id, _place: Location) -> Result<ShareableRecord, StoreError> {
        Ok(self.0.clone())
    }

    fn try_read_shareable(&self, _id: Id, _place: Location) -> Option<ShareableRecord> {
        Some(self.0.clone())
    }

    fn is_cached(&self, _place: Location) -> bool {
        true
    }
}

const DETACHED_SEGMENT_BYTES: u64 = 64 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    /// The core limits a batch by its size, so every kind of record must count towards it.
    #[test]
    fn every_record_adds_to_batch_size() {
        let mut batch = Batch::detached(1);
        let unit = batch.new_unit();
        let (id, location) = (Id::new(1, 1), Location::default());
        let change = KeyedChange { key: vec![b'k'; 10], value: Some(Bytes::from(vec![0; 1_000])) };
        let mut commit = Commit::default();
        commit.set(vec![b'k'; 10], vec![0; 1_000]);
        (0..100).for_each(|_| commit.delete(id, location));
        let deletions = vec![Deletion { id, place: location }; 100];
        let message = NewMessage {
            unit: Some(unit),
            owner: OwnerId(1),
            order: None,
            priority: 0,
            persistent: true,
            expiry_ms: 0,
            tags: [0; 2],
            envelope: Bytes::from(vec![0; 500]),
            body: Bytes::from(vec![0; 500]),
            file: None,
        };
        let adds: [&dyn Fn(&mut Batch); 5] = [
            &|batch| _ = batch.message(message.clone()),
            &|batch| batch.keyed(Some(unit), change.clone()),
            &|batch| batch.prepare(Prepare { unit, kills: deletions.clone(), note: Bytes::from(vec![0; 9]) }),
            &|batch| batch.commit(commit.clone()),
            &|batch| batch.back_out(unit, Vec::new()),
        ];
        for (add, min_bytes) in adds.iter().zip([1_000, 1_010, 809, 1_810, 8]) {
            let before = batch.bytes();
            add(&mut batch);
            assert!(batch.bytes() - before >= min_bytes, "{:?}", batch.ops().last());
        }
        // The size equals the distance from the first record to where the next one would begin.
        let end = batch.allocate(1, 1, 1, None);
        assert_eq!(batch.records[0].location.offset as usize + batch.bytes() - 1, end.offset as usize);
    }
}
