//! Makes one answer of the members' receipts and parts (sharding.md#one-answer-from-many-members).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{MsgId, Reason};
use mqe::area::{Area, CopyState, DueSummary};
use mqe::{DeviceMessage, DeviceName};
use serde::{Deserialize, Serialize};
use store::{Batch, Commit, Id, KeyedChange, Recovered, UnitId};

use super::member::send_part;
use super::note::{Part, Stub, Subject};
use super::parts::Corrections;
use super::route::Sender;
use super::topology::{MemberName, Topology};
use super::{PREFIX, Sharding, to_json};
use crate::core::placement::Placement;
use crate::core::placement::answers::{LISTED_MAX, ScannedCopies, Summary, copy_report};
use crate::core::turn::Turn;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;
use crate::schema::DeliveryReport;

const TICKET: &[u8] = b"gHk";
const TALLY: &[u8] = b"gHs";
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The width of the counter in a ticket's number. The higher bits are the store's start number.
const COUNTER_BITS: u32 = 40;

type TicketKey = (Subject, u64);

type TallyKey = (Subject, Answer);

/// The reply that an application has requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Answer {
    Summary,
    /// The answer to the cancellation with this MsgId.
    Cancellation(Subject),
}

/// The receipts that the hub awaits for one message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Ticket {
    /// The member and id of each entry, until its receipt arrives.
    pub(super) awaited: Vec<Option<(MemberName, u64)>>,
    answer: Option<Answer>,
    is_cancellation: bool,
    /// Whether any member has stored the message or accepted the cancellation.
    is_stored: bool,
    /// The reason for the dead letter if none does.
    refusal: Option<i32>,
    /// A digest of the message's address, queue and replacement key, if it has a key.
    #[serde(default)]
    pub(super) key: Option<u64>,
    /// Whether the message is to be held, or to become current.
    #[serde(default)]
    pub(super) is_kept: bool,
    /// The time and address of a scheduled message that is on its way to the hub's own store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) scheduled: Option<(u64, String)>,
    /// The envelope of a group's message that has been held, in hexadecimal. Its refusal needs a delivery record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    due_envelope: Option<String>,
}

/// The parts of one answer so far.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Tally {
    /// The members that have stored the message since their last part.
    awaited: BTreeSet<MemberName>,
    sum: Option<Part>,
    #[serde(default)]
    corrections: Corrections,
    /// Whether copies may have been lost with a store, so that the moves need not add up.
    is_incomplete: bool,
    #[serde(skip)]
    envelope: Bytes,
}

#[derive(Debug, Default)]
pub(super) struct Merges {
    tickets: BTreeMap<TicketKey, Ticket>,
    uncommitted: BTreeMap<UnitId, Vec<TicketKey>>,
    /// The tickets of scheduled messages, by their times.
    scheduled: BTreeMap<(u64, TicketKey), DeviceName>,
    tallies: BTreeMap<TallyKey, Tally>,
    /// The tallies that may be complete.
    unchecked: BTreeSet<TallyKey>,
    /// The tallies whose put was refused or whose message is scheduled, and when they are tried again.
    delayed: Option<(Instant, BTreeSet<TallyKey>)>,
    issued: u64,
}

impl Ticket {
    pub(super) fn new(answer: Option<Answer>) -> Self {
        Self {
            awaited: Vec::new(),
            answer,
            is_cancellation: false,
            is_stored: false,
            refusal: None,
            key: None,
            is_kept: false,
            scheduled: None,
            due_envelope: None,
        }
    }

    pub(super) fn of_cancellation(answer: Option<Answer>) -> Self {
        Self { is_cancellation: true, ..Self::new(answer) }
    }

    pub(super) fn set_sender(&mut self, sender: Sender, message: &DeviceMessage) {
        self.due_envelope =
            matches!(sender, Sender::Schedule { .. }).then(|| hex::encode(message.envelope()));
    }

    /// Returns the message without its payload, if it has been held.
    pub(super) fn due_message(&self) -> Option<DeviceMessage> {
        let envelope = Bytes::from(hex::decode(self.due_envelope.as_ref()?).ok()?);
        DeviceMessage::from_envelope(&envelope, Bytes::new()).ok()
    }

    fn is_open(&self) -> bool {
        self.awaited.iter().any(Option::is_some)
    }

    /// Returns this ticket with a receipt applied.
    fn with_receipt(mut self, index: usize, is_stored: bool, refusal: Option<Reason>) -> Self {
        self.awaited.get_mut(index).and_then(Option::take);
        self.is_stored |= is_stored;
        self.due_envelope.take_if(|_| is_stored);
        // A member that has the record knows more than one that has none.
        if self.refusal != Some(Reason::NOT_AUTHORIZED.0) {
            self.refusal = refusal.map(|reason| reason.0).or(self.refusal);
        }
        self
    }
}

impl Merges {
    pub(super) fn recover(recovered: &Recovered) -> serde_json::Result<Self> {
        let mut merges = Self::default();
        let committed = recovered.keyed.iter().map(|(key, value)| (key, value, None));
        let prepared = recovered.prepared.iter().flat_map(|prepared| {
            let changes = prepared.changes.iter();
            changes.filter_map(|change| Some((&change.key, change.value.as_ref()?, Some(prepared.unit))))
        });
        for (key, value, unit) in committed.chain(prepared).filter(|(key, ..)| key.starts_with(PREFIX)) {
            if let Some(key) = key.strip_prefix(TICKET) {
                let key = serde_json::from_slice(key)?;
                merges.insert_ticket(key, serde_json::from_slice(value)?);
                unit.into_iter().for_each(|unit| merges.uncommitted.entry(unit).or_default().push(key));
            } else if let Some(key) = key.strip_prefix(TALLY) {
                let end = value.iter().position(|byte| *byte == b'\n').unwrap_or(value.len());
                let envelope = Bytes::copy_from_slice(value.get(end + 1..).unwrap_or_default());
                merges.tallies.insert(
                    serde_json::from_slice(key)?,
                    Tally { envelope, ..serde_json::from_slice(&value[..end])? },
                );
            }
        }
        merges.unchecked.extend(merges.tallies.keys());
        Ok(merges)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tickets.is_empty() && self.tallies.is_empty()
    }

    pub(super) fn next_number(&mut self, batch: &Batch) -> u64 {
        self.issued += 1;
        u64::from(batch.start()) << COUNTER_BITS | self.issued
    }

    pub(super) fn add_ticket(&mut self, key: TicketKey, ticket: Ticket, unit: UnitId, batch: &mut Batch) {
        let value = Some(to_json(&ticket).into());
        batch.keyed(Some(unit), KeyedChange { key: [TICKET, &to_json(&key)].concat(), value });
        self.insert_ticket(key, ticket);
        self.uncommitted.entry(unit).or_default().push(key);
    }

    /// Keeps the tickets of a unit that has ended, or drops them.
    pub(super) fn on_unit_ended(&mut self, unit: UnitId, is_committed: bool) {
        for key in self.uncommitted.remove(&unit).into_iter().flatten().filter(|_| !is_committed) {
            if let Some(ticket) = self.tickets.remove(&key) {
                self.on_ticket_ended(key, &ticket);
            }
        }
    }

    pub(super) fn is_being_cancelled(&self, msg_id: MsgId) -> bool {
        self.tickets_of(Subject(msg_id)).any(|ticket| ticket.is_cancellation)
    }

    /// Returns whether a unit other than `unit` has yet to commit a message with this MsgId.
    pub(super) fn is_uncommitted_elsewhere(&self, msg_id: MsgId, unit: UnitId) -> bool {
        let others = self.uncommitted.iter().filter(|(other, _)| **other != unit).flat_map(|(_, keys)| keys);
        others
            .filter(|key| key.0 == Subject(msg_id))
            .any(|key| self.tickets.get(key).is_some_and(|ticket| !ticket.is_cancellation))
    }

    /// Returns whether a member has applied a cancellation, and has yet to answer it. `is_queued` tells whether an entry
    /// still waits for it.
    pub(super) fn awaits_cancellation(&self, member: MemberName, is_queued: impl Fn(Id) -> bool) -> bool {
        let mut entries = self
            .tickets
            .values()
            .filter(|ticket| ticket.is_cancellation)
            .flat_map(|ticket| &ticket.awaited)
            .flatten();
        let mut tallies = self.tallies.iter().filter(|((_, answer), _)| *answer != Answer::Summary);
        entries.any(|(other, id)| *other == member && !is_queued(Id::from_u64(*id)))
            || tallies.any(|(_, tally)| tally.awaited.contains(&member))
    }

    /// Returns whether any receipt or part of a member is awaited.
    pub(super) fn awaits(&self, member: MemberName) -> bool {
        self.tickets.values().flat_map(|ticket| &ticket.awaited).flatten().any(|(other, _)| *other == member)
            || self.tallies.values().any(|tally| tally.awaited.contains(&member))
    }

    /// Iterates over the tickets for which a member's receipt is awaited.
    pub(super) fn awaiting(&self, member: MemberName) -> impl Iterator<Item = (Subject, &Ticket)> {
        let tickets = self.tickets.iter().map(|((subject, _), ticket)| (*subject, ticket));
        tickets.filter(move |(_, ticket)| ticket.awaited.iter().flatten().any(|(other, _)| *other == member))
    }

    pub(super) fn ticket(&self, stub: Stub) -> Option<&Ticket> {
        self.tickets.get(&(stub.subject, stub.ticket))
    }

    pub(super) fn has_undecided_due_message(&self, msg_id: MsgId) -> bool {
        self.tickets_of(Subject(msg_id)).any(|ticket| ticket.due_envelope.is_some())
    }

    pub(super) fn await_summary(&mut self, msg_id: MsgId, member: MemberName, commit: &mut Commit) {
        self.change_tally((Subject(msg_id), Answer::Summary), commit, |tally| {
            _ = tally.awaited.insert(member);
        });
    }

    /// Returns the reason for a dead letter, if this receipt is the last one and no member has stored the message.
    pub(super) fn refusal_after(
        &self,
        stub: Stub,
        is_stored: bool,
        refusal: Option<Reason>,
    ) -> Option<Reason> {
        let ticket = self.ticket(stub)?.clone().with_receipt(stub.index, is_stored, refusal);
        ticket.refusal.filter(|_| !ticket.is_open() && !ticket.is_stored).map(Reason)
    }

    pub(super) fn add_receipt(
        &mut self,
        member: MemberName,
        stub: Stub,
        is_stored: bool,
        refusal: Option<Reason>,
        commit: &mut Commit,
    ) {
        let key = (stub.subject, stub.ticket);
        let Some(ticket) = self.tickets.remove(&key) else { return };
        if let Some(answer) = ticket.answer.filter(|_| is_stored) {
            self.change_tally((stub.subject, answer), commit, |tally| _ = tally.awaited.insert(member));
        }
        self.save_ticket(key, ticket.with_receipt(stub.index, is_stored, refusal), commit);
    }

    /// Adds a part, unless nothing is open for its message. `request` is the message that asked for the answer.
    pub(super) fn add_part(
        &mut self,
        member: MemberName,
        mut part: Part,
        request: &DeviceMessage,
        topology: &Topology,
        commit: &mut Commit,
    ) {
        let answer = if part.is_cancellation {
            Answer::Cancellation(Subject(request.descriptor.msg_id))
        } else {
            Answer::Summary
        };
        let key = (part.subject, answer);
        part.listed.append(&mut part.further_listed);
        if self.tallies.contains_key(&key) || self.has_ticket_for(key) {
            self.change_tally(key, commit, |tally| {
                tally.awaited.remove(&member);
                tally.envelope = request.envelope();
                tally.corrections.note_part(member, &part, topology);
                match &mut tally.sum {
                    Some(sum) => sum.add(part),
                    sum => sum.insert(part).count_retried(),
                }
            });
        }
    }

    /// Stops waiting for what a member's lost store would have sent. `is_queued` is as for [`Self::awaits_cancellation`].
    pub(super) fn give_up(
        &mut self,
        member: MemberName,
        is_queued: impl Fn(Id) -> bool,
        commit: &mut Commit,
    ) {
        let is_committed =
            |key: &TicketKey, _: &mut _| !self.uncommitted.values().flatten().any(|other| other == key);
        for (key, mut ticket) in Vec::from_iter(self.tickets.extract_if(.., is_committed)) {
            for entry in &mut ticket.awaited {
                ticket.is_stored |=
                    entry.take_if(|(other, id)| *other == member && !is_queued(Id::from_u64(*id))).is_some();
            }
            self.save_ticket(key, ticket, commit);
        }
        for key in Vec::from_iter(self.tallies.keys().copied()) {
            self.change_tally(key, commit, |tally| {
                tally.awaited.remove(&member);
                tally.is_incomplete = true;
            });
        }
    }

    fn tickets_of(&self, subject: Subject) -> impl Iterator<Item = &Ticket> {
        self.tickets.range((subject, 0)..=(subject, u64::MAX)).map(|(_, ticket)| ticket)
    }

    fn has_ticket_for(&self, key: TallyKey) -> bool {
        let (subject, answer) = key;
        self.tickets_of(subject).any(|ticket| ticket.answer == Some(answer))
    }

    fn save_ticket(&mut self, key: TicketKey, ticket: Ticket, commit: &mut Commit) {
        let stored_key = [TICKET, &to_json(&key)].concat();
        if ticket.is_open() {
            commit.set(stored_key, to_json(&ticket));
            self.tickets.insert(key, ticket);
        } else {
            commit.remove(stored_key);
            self.on_ticket_ended(key, &ticket);
        }
    }

    fn insert_ticket(&mut self, key: TicketKey, ticket: Ticket) {
        if let Some((due_ms, address)) = &ticket.scheduled
            && let Ok(address) = DeviceName::parse_name_or_class(address)
        {
            self.scheduled.insert((*due_ms, key), address);
        }
        self.tickets.insert(key, ticket);
    }

    fn on_ticket_ended(&mut self, key: TicketKey, ticket: &Ticket) {
        if let Some((due_ms, _)) = ticket.scheduled {
            self.scheduled.remove(&(due_ms, key));
        }
        self.recheck(key.0);
    }

    fn recheck(&mut self, subject: Subject) {
        let keys = self.tallies.range((subject, Answer::Summary)..).map(|(key, _)| *key);
        self.unchecked.extend(keys.take_while(|key| key.0 == subject));
    }

    fn change_tally(&mut self, key: TallyKey, commit: &mut Commit, change: impl FnOnce(&mut Tally)) {
        let tally = self.tallies.entry(key).or_default();
        change(tally);
        commit.set([TALLY, &to_json(&key)].concat(), [&to_json(tally)[..], b"\n", &tally.envelope].concat());
        self.unchecked.insert(key);
    }

    fn delay(&mut self, key: TallyKey, now: Instant) {
        self.delayed.get_or_insert((now + RETRY_DELAY, BTreeSet::new())).1.insert(key);
    }

    /// Returns whether a message is in the hub's schedule, or on its way there. A redirected one can be after its first part.
    fn is_scheduled(&self, subject: Subject, area: &Area) -> bool {
        self.tickets_of(subject).any(|ticket| ticket.scheduled.is_some())
            || area.delivery(subject.0).is_ok_and(|view| view.is_scheduled)
    }

    /// Returns the next complete tally, with its answer if it has any copy.
    fn next_complete(&mut self, now: Instant, area: &Area) -> Option<(TallyKey, Option<(Summary, Bytes)>)> {
        if let Some((_, keys)) = self.delayed.take_if(|(due, _)| *due <= now) {
            self.unchecked.extend(keys);
        }
        while let Some(key) = self.unchecked.pop_first() {
            let Some(Tally { awaited, sum, corrections, is_incomplete, envelope }) = self.tallies.get(&key)
            else {
                continue;
            };
            let is_moving = !is_incomplete && sum.as_ref().is_some_and(Part::has_copies_in_transit);
            if !awaited.is_empty() || is_moving || self.has_ticket_for(key) {
                continue;
            }
            if key.1 == Answer::Summary && self.is_scheduled(key.0, area) {
                self.delay(key, now);
            } else {
                let summary = sum.clone().and_then(|sum| sum.corrected(corrections).into_summary());
                return Some((key, summary.map(|summary| (summary, envelope.clone()))));
            }
        }
        None
    }
}

impl Placement {
    /// Puts the next answer whose parts are complete, in the unit that deletes them. Returns its message and the outcome.
    pub(in crate::core) fn put_merged_summary(
        &mut self,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> Option<(MsgId, Result<(), Reason>)> {
        let now = turn.now.instant;
        let (key, answer) = self.sharding.as_mut()?.merges.next_complete(now, &stores.area)?;
        let mut unit = Unit::begin(stores, turn);
        let outcome =
            answer.map_or(Ok(()), |(summary, envelope)| self.put_summary(summary, &envelope, &mut unit));
        unit.record.remove([TALLY, &to_json(&key)].concat());
        unit.commit_or_back_out(outcome.is_ok(), self);

        let merges = &mut self.sharding.as_mut()?.merges;
        if outcome.is_ok() {
            merges.tallies.remove(&key);
        } else {
            merges.delay(key, now);
        }
        Some((key.0.0, outcome))
    }

    /// Changes the corrections of a summary, unless that has been put.
    pub(super) fn correct_summary(
        &mut self,
        subject: Subject,
        unit: &mut Unit<'_>,
        change: impl FnOnce(&mut Corrections),
    ) {
        let key = (subject, Answer::Summary);
        if let Some(sharding) = self.sharding.as_mut().filter(|it| it.merges.tallies.contains_key(&key)) {
            sharding.merges.change_tally(key, &mut unit.record, |tally| change(&mut tally.corrections));
        }
    }

    /// Counts a held message as ended without a copy.
    pub(in crate::core) fn record_refused(
        &mut self,
        to: DeviceName,
        message: &DeviceMessage,
        state: CopyState,
        unit: &mut Unit<'_>,
    ) {
        let area = &mut unit.stores.area;
        let is_recorded = area.record_refused(to, message, state, &mut unit.record, &mut unit.turn.batch);
        // A follower's ticket has requested no summary.
        if is_recorded
            && area.wants_summary(message)
            && let Some(sharding) = &mut self.sharding
        {
            sharding.merges.await_summary(message.descriptor.msg_id, sharding.name, &mut unit.record);
        }
    }

    /// Returns whether a member has yet to confirm that it has a message with a ticket, or its cancellation.
    pub(crate) fn is_routing(&self, msg_id: MsgId) -> bool {
        self.sharding
            .as_ref()
            .is_some_and(|sharding| sharding.merges.tickets_of(Subject(msg_id)).next().is_some())
    }

    /// Returns the number of tickets and incomplete answers.
    pub(crate) fn pending_answers(&self) -> u64 {
        self.sharding
            .as_ref()
            .map_or(0, |Sharding { merges, .. }| merges.tickets.len() + merges.tallies.len()) as u64
    }

    /// Iterates over the addresses of the messages that are due by this time, and that the hub's own store has yet to confirm.
    pub(crate) fn routed_holds(&self, until_ms: u64) -> impl Iterator<Item = DeviceName> {
        let scheduled = self.sharding.iter().flat_map(|sharding| &sharding.merges.scheduled);
        scheduled.take_while(move |((due_ms, _), _)| *due_ms <= until_ms).map(|(_, address)| *address)
    }

    pub(in crate::core) fn has_merge_work(&self) -> bool {
        self.sharding.as_ref().is_some_and(|sharding| !sharding.merges.unchecked.is_empty())
    }

    /// Puts a summary, or sends this member's part of it to the hub.
    pub(in crate::core) fn send_summary(
        &self,
        due: &DueSummary,
        scanned: ScannedCopies,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        let ScannedCopies { counts, imported, brought, mut listed } = scanned;
        let DueSummary { msg_id, is_cancellation, ref envelope, .. } = *due;
        let report = self.summarized(due, unit.stores).map(|view| DeliveryReport::new(&view, counts));
        if self.sharding.is_some() {
            let request =
                DeviceMessage::from_envelope(envelope, Bytes::new()).map_err(|_| Reason::UNEXPECTED_ERROR)?;
            let imported = imported + unit.stores.area.redirected_imports(due);
            let retried =
                unit.stores.area.retried_copies(due).map(|copy| copy_report(copy, unit.stores)).collect();
            let further_listed = listed.split_off(listed.len().min(LISTED_MAX));
            let part = Part {
                subject: Subject(msg_id),
                is_cancellation,
                report,
                imported,
                listed,
                further_listed,
                retried,
            };
            send_part(part, &request, unit);
            return Ok(());
        }
        let Some(report) = report else {
            tracing::warn!(message = %msg_id, "dropping a summary whose record is lost");
            return Ok(());
        };
        self.put_summary(Summary { is_cancellation, report, listed, brought }, envelope, unit)
    }
}
