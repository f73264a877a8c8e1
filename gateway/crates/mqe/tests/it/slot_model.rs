//! An exhaustive model check of the rules in sharding.md, over every order of events for a hub, three members
//! and three devices. It tests the rules themselves, and uses none of the crate's code.
//!
//! Each device has its own slot, and one of them moves. An event is one durable transaction, so crashes need
//! no events. The queues and the transfer of a message are taken to be exactly-once (see `move_model.rs`).
//! Presence, priorities, expiry, backouts and messages that share a MsgId are not modelled.

mod search;

use Message::{Cancel, Direct, Group};
use search::check;

#[test]
fn rules_prevent_all_violations() {
    for model in [
        Model::new(&[Direct(MOVER), Group, Direct(MOVER)], &[A, B], &[A]).prepared(),
        Model::new(&[Group, Direct(MOVER)], &[A, B, A], &[A]),
        Model::new(&[Direct(MOVER), Direct(MOVER)], &[A, B, C], &[]).parked().summarized(),
        Model::new(&[Direct(MOVER), Cancel], &[A, B], &[]).parked().prepared(),
        Model::new(&[Group], &[A, B], &[A, B]).summarized().prepared(),
        Model::new(&[Group], &[A, B, A], &[A]).summarized(),
        Model::new(&[Group], &[A, B, C], &[B]).summarized(),
        Model::new(&[Group, Cancel], &[A, B], &[]).summarized(),
        Model::new(&[Group, Cancel], &[A, B, A], &[]).prepared(),
        Model::new(&[Group, Cancel, Direct(1)], &[A, B], &[A]),
        Model::new(&[Group, Cancel], &[A, B, C], &[]),
        Model::new(&[Cancel, Group], &[A, B], &[A]),
    ] {
        check(model, None);
    }
}

#[test]
fn every_rule_is_needed() {
    let direct = Model::new(&[Direct(MOVER), Direct(MOVER)], &[A, B], &[]);
    let group = Model::new(&[Group], &[A, B], &[A]);
    let spread = Model::new(&[Group], &[A, B], &[B]);
    let round_trip = Model::new(&[Group], &[A, B, A], &[]);
    let cancel = Model::new(&[Direct(MOVER), Cancel], &[A, B], &[]);
    let after_cancel = Model::new(&[Group, Cancel, Direct(1)], &[A, B], &[A]);
    let early_cancel = Model::new(&[Cancel, Group], &[A, B], &[A]);
    let no_step = Model::new(&[Group, Cancel], &[A], &[B]);
    for (rule, model, violation) in [
        (Rule::GroupHasScope, group, Violation::DeliveredTwice),
        (Rule::LaneIsHeld, direct, Violation::Reordered),
        (Rule::LaneBelongsToOneStep, round_trip, Violation::Stuck),
        (Rule::ClosingWaitsForOldOwner, direct, Violation::Lost),
        (Rule::ClosingWaitsForNewOwner, cancel, Violation::WrongCounts),
        (Rule::ClosingWaitsForPreparedUnit, direct.prepared(), Violation::Lost),
        (Rule::ClosingWaitsForAnswers, cancel, Violation::WrongCounts),
        (Rule::FreezeMakesCopies, group, Violation::Lost),
        (Rule::MovedSlotLeavesScope, Model { residents: &[A], ..round_trip }, Violation::DeliveredTwice),
        (Rule::MovingWaitsForReport, direct, Violation::Reordered),
        (Rule::MovingWaitsForParked, direct.parked(), Violation::Reordered),
        (Rule::ParkedIsAcceptedEarly, direct.parked(), Violation::Reordered),
        (Rule::ReleaseWaitsForVersion, direct, Violation::Reordered),
        (Rule::OpeningUsesLane, direct, Violation::Reordered),
        (Rule::OpeningWaitsForVersion, direct, Violation::Reordered),
        (Rule::PartWaitsForCopying, group.summarized(), Violation::WrongCounts),
        (Rule::PartCountsOnlyNewCopies, spread.summarized(), Violation::WrongCounts),
        (Rule::RequestMovesWithCopy, group.summarized(), Violation::Unanswered),
        (Rule::ReturningCopyIsNew, round_trip.summarized(), Violation::Unanswered),
        (Rule::SummaryWaitsForTickets, group.summarized(), Violation::WrongCounts),
        (Rule::PartFollowsReceipt, spread.summarized(), Violation::WrongCounts),
        (Rule::SummaryWaitsForMovedCopies, group.summarized(), Violation::WrongCounts),
        (Rule::LatePartIsDropped, round_trip.summarized(), Violation::AnsweredTwice),
        (Rule::CancelIsSentAtOnce, after_cancel, Violation::Escaped),
        (Rule::CancelTicketIsHeld, cancel, Violation::WrongCounts),
        (Rule::CancelIgnoresLaterEntries, early_cancel, Violation::WrongCounts),
        (Rule::CancelWaitsForPreparedUnit, no_step.prepared(), Violation::WrongCounts),
        (Rule::MovedCopyHasRecord, cancel, Violation::WrongCounts),
        (Rule::CancelledFlagMoves, cancel, Violation::Escaped),
    ] {
        check(Model { disabled_rule: Some(rule), ..model }, Some(violation));
    }
}

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const MEMBERS: usize = 3;
const DEVICES: usize = 3;
/// The device whose slot moves.
const MOVER: usize = 0;

// A version of the topology is `step * PHASES + phase`.
const STABLE: usize = 0;
const CLOSING: usize = 1;
const MOVING: usize = 2;
const OPENING: usize = 3;
const PHASES: usize = 4;

// The kinds of reply that the hub merges from parts.
const SUMMARY: usize = 0;
const ANSWER: usize = 1;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Rule {
    GroupHasScope,
    LaneIsHeld,
    /// Without this rule, the next step holds back the rest of the previous lane, and then waits for it.
    LaneBelongsToOneStep,
    ClosingWaitsForOldOwner,
    ClosingWaitsForNewOwner,
    ClosingWaitsForPreparedUnit,
    ClosingWaitsForAnswers,
    FreezeMakesCopies,
    /// The old owner forgets a departed device's early copy, so its cursor would copy again after a return.
    MovedSlotLeavesScope,
    MovingWaitsForReport,
    /// Returned parked messages are older than those in the held lane, but have higher ids.
    MovingWaitsForParked,
    /// Returned parked messages reach the new owner before it owns their slot.
    ParkedIsAcceptedEarly,
    ReleaseWaitsForVersion,
    OpeningUsesLane,
    OpeningWaitsForVersion,
    PartWaitsForCopying,
    PartCountsOnlyNewCopies,
    RequestMovesWithCopy,
    /// Without this rule, a copy that returns joins its old record, which a part has already counted.
    ReturningCopyIsNew,
    SummaryWaitsForTickets,
    PartFollowsReceipt,
    SummaryWaitsForMovedCopies,
    LatePartIsDropped,
    CancelIsSentAtOnce,
    CancelTicketIsHeld,
    /// Later entries overtake a held cancellation, but only those that are not held themselves.
    CancelIgnoresLaterEntries,
    /// Without this rule, a cancellation from another source finds the message at only some members.
    CancelWaitsForPreparedUnit,
    MovedCopyHasRecord,
    CancelledFlagMoves,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Violation {
    Lost,
    DeliveredTwice,
    Reordered,
    /// A device got a copy that an answer counted as cancelled, or that was still waiting when its member
    /// applied the cancellation or a later message to the device.
    Escaped,
    WrongCounts,
    AnsweredTwice,
    Unanswered,
    Stuck,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Message {
    Direct(usize),
    Group,
    Cancel,
}

#[derive(Debug, Clone, Copy, Default)]
struct Model {
    script: &'static [Message],
    /// The successive owners of the moving slot.
    route: &'static [usize],
    /// The owners of the other devices, which are numbered from 1.
    residents: &'static [usize],
    /// The message to which a summary or a cancellation refers.
    subject: usize,
    has_summary: bool,
    has_prepared_units: bool,
    /// Whether the moving slot's messages return through the hub, as parked ones do.
    is_parked: bool,
    disabled_rule: Option<Rule>,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct World {
    routed: usize,
    prepared: Option<usize>,
    version: usize,
    is_drained: bool,
    merges: [Option<Merge>; 2],
    /// The queues to the members, the queues back, and the members' records. Each is grouped by member, so
    /// that the order of unrelated events does not multiply the states.
    entries: Vec<Entry>,
    reports: Vec<(usize, Report)>,
    records: Vec<Record>,
    known_versions: [usize; MEMBERS],
    part_requests: [[bool; 2]; MEMBERS],
    completed_moves: usize,
    is_frozen: bool,
    /// A bit for each message that a device got. This and the following fields serve only the checks.
    received: [u8; DEVICES],
    must_not_receive: [bool; DEVICES],
    has_replied: [bool; 2],
    /// Whether the cancellation was routed before its message was committed, so that 2033 is a valid answer.
    may_refuse: bool,
    violation: Option<Violation>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Entry {
    member: usize,
    message: usize,
    /// A bit for each device.
    scope: u8,
    is_held: bool,
    has_ticket: bool,
    /// Whether the entry was routed before the latest step began.
    is_earlier: bool,
    parked: Option<Record>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Report {
    Receipt { kind: usize, is_stored: bool },
    Part { kind: usize, counts: Counts },
    Returned(Entry),
    Drained,
}

/// One copy of a message at one member.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Record {
    member: usize,
    device: usize,
    message: usize,
    state: State,
    is_cancelled: bool,
    has_arrived: bool,
    is_counted: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
enum State {
    /// The cursor of the group's original has yet to reach the device.
    #[default]
    Unmade,
    Waiting,
    InDoubt,
    Delivered,
    Cancelled,
    Moved,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Merge {
    tickets: u8,
    /// A bit for each member.
    awaited: u8,
    has_part: u8,
    counts: Counts,
}

/// Counts by device, so that one error cannot hide another.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Counts {
    /// The copies that are delivered, or for which a cancellation is too late.
    sent: [u8; DEVICES],
    cancelled: [u8; DEVICES],
    /// The copies that moved away, less those that arrived.
    in_transit: i8,
}

/// A callback that receives a candidate event: its name, its member, whether it is enabled, and its effect.
type Visitor<'a> = dyn FnMut(&'static str, Option<usize>, bool, &dyn Fn(&mut World)) + 'a;

impl Model {
    fn new(script: &'static [Message], route: &'static [usize], residents: &'static [usize]) -> Self {
        let subject = usize::from(script[0] == Cancel);
        Self { script, route, residents, subject, ..Self::default() }
    }

    fn summarized(self) -> Self {
        Self { has_summary: true, ..self }
    }

    fn prepared(self) -> Self {
        Self { has_prepared_units: true, ..self }
    }

    fn parked(self) -> Self {
        Self { is_parked: true, ..self }
    }

    fn has(&self, rule: Rule) -> bool {
        self.disabled_rule != Some(rule)
    }

    fn recipients(&self, message: usize) -> u8 {
        match self.script[message] {
            Direct(device) => 1 << device,
            Group => (2 << self.residents.len()) - 1,
            Cancel => 0,
        }
    }

    fn owner(&self, device: usize, version: usize) -> usize {
        if device == MOVER { self.route[(version + 1) / PHASES] } else { self.residents[device - 1] }
    }

    /// Returns the old and the new owner, or nothing between steps.
    fn step_members(&self, version: usize) -> &[usize] {
        if version % PHASES == STABLE { &[] } else { &self.route[version / PHASES..][..2] }
    }

    fn serves(&self, w: &World, member: usize, device: usize) -> bool {
        self.owner(device, w.completed_moves * PHASES) == member && !(device == MOVER && w.is_frozen)
    }

    fn hub_events(&self, world: &World, event: &mut Visitor) {
        if let Some(message) = self.script.get(world.routed) {
            let can_overtake = *message == Cancel && !self.has(Rule::CancelWaitsForPreparedUnit);
            event("route", None, world.prepared.is_none() || can_overtake, &|w| {
                w.may_refuse |= *message == Cancel && (w.routed == 0 || w.prepared.is_some());
                self.route(w, w.routed, self.recipients(w.routed));
                w.prepared = w.prepared.or(self.has_prepared_units.then_some(w.routed));
                w.routed += 1;
            });
        }
        event("commit", None, world.prepared.is_some(), &|w| w.prepared = None);
        let name = ["closing", "moving", "opening", "step ends"][world.version % PHASES];
        event(name, None, self.can_end_phase(world), &|w| {
            w.version += 1;
            w.is_drained = false;
            for entry in w.entries.iter_mut().filter(|_| w.version % PHASES == CLOSING) {
                entry.is_earlier = true;
                entry.is_held &= !self.has(Rule::LaneBelongsToOneStep);
            }
        });
    }

    fn can_end_phase(&self, w: &World) -> bool {
        let members = self.step_members(w.version);
        match w.version % PHASES {
            STABLE => w.version / PHASES + 1 < self.route.len(),
            CLOSING => {
                let skipped = w.prepared.filter(|_| !self.has(Rule::ClosingWaitsForPreparedUnit));
                let is_awaited = |entry: &Entry| {
                    let is_old = entry.member == members[0] && self.has(Rule::ClosingWaitsForOldOwner);
                    let is_new = entry.member == members[1] && self.has(Rule::ClosingWaitsForNewOwner);
                    entry.is_earlier && skipped != Some(entry.message) && (is_old || is_new)
                };
                let is_answering = members.iter().any(|member| w.part_requests[*member][ANSWER]);
                !(w.entries.iter().any(is_awaited) || is_answering && self.has(Rule::ClosingWaitsForAnswers))
            }
            MOVING => {
                let has_parked = w.entries.iter().any(|entry| entry.parked.is_some());
                (w.is_drained || !self.has(Rule::MovingWaitsForReport))
                    && !(has_parked && self.has(Rule::MovingWaitsForParked))
            }
            _ => {
                members.iter().all(|member| w.known_versions[*member] == w.version)
                    || !self.has(Rule::OpeningWaitsForVersion)
            }
        }
    }

    fn route(&self, w: &mut World, message: usize, recipients: u8) {
        let members = self.step_members(w.version);
        let has_ticket = self.has_summary && message == self.subject;
        for member in 0..MEMBERS {
            let entry = Entry { member, message, has_ticket, ..Entry::default() };
            if self.script[message] != Cancel {
                let owned = devices(recipients).filter(|device| self.owner(*device, w.version) == member);
                let mut scope = owned.map(|device| 1 << device).sum::<u8>();
                if !members.is_empty() {
                    scope &= !(1 << MOVER);
                }
                if scope != 0 {
                    self.write(w, Entry { scope, ..entry });
                }
                if members.last() == Some(&member) && recipients & 1 << MOVER != 0 {
                    let is_held = w.version % PHASES != OPENING || self.has(Rule::OpeningUsesLane);
                    self.write(w, Entry { scope: 1 << MOVER, is_held, ..entry });
                }
            } else if members.contains(&member) && self.has(Rule::CancelTicketIsHeld) {
                if self.has(Rule::CancelIsSentAtOnce) {
                    self.write(w, entry);
                }
                self.write(w, Entry { has_ticket: true, is_held: true, ..entry });
            } else if self.route.contains(&member) || self.residents.contains(&member) {
                self.write(w, Entry { has_ticket: true, ..entry });
            }
        }
    }

    fn write(&self, w: &mut World, entry: Entry) {
        if entry.has_ticket {
            w.merges[self.kind(entry)].get_or_insert_default().tickets += 1;
        }
        w.entries.insert(w.entries.partition_point(|other| other.member <= entry.member), entry);
    }

    fn kind(&self, entry: Entry) -> usize {
        if self.script[entry.message] == Cancel { ANSWER } else { SUMMARY }
    }

    fn receive(&self, w: &mut World, member: usize, report: Report) {
        match report {
            Report::Drained => w.is_drained = true,
            Report::Returned(entry) if entry.parked.is_some() => self.write(w, entry),
            Report::Returned(entry) => {
                self.route(w, entry.message, entry.scope);
                if entry.has_ticket {
                    self.receive(w, member, Report::Receipt { kind: SUMMARY, is_stored: false });
                }
            }
            Report::Receipt { kind, is_stored } => {
                let Some(merge) = &mut w.merges[kind] else { return };
                merge.tickets -= 1;
                if is_stored && (merge.has_part & 1 << member == 0 || self.has(Rule::PartFollowsReceipt)) {
                    merge.awaited |= 1 << member;
                }
                self.reply_if_complete(w, kind);
            }
            Report::Part { kind, .. } if w.merges[kind].is_none() && self.has(Rule::LatePartIsDropped) => {}
            Report::Part { kind, counts } => {
                let merge = w.merges[kind].get_or_insert_default();
                merge.awaited &= !(1 << member);
                merge.has_part |= 1 << member;
                merge.counts.in_transit += counts.in_transit;
                for device in 0..DEVICES {
                    merge.counts.sent[device] += counts.sent[device];
                    merge.counts.cancelled[device] += counts.cancelled[device];
                }
                self.reply_if_complete(w, kind);
            }
        }
    }

    fn reply_if_complete(&self, w: &mut World, kind: usize) {
        let is_complete = |merge: &mut Merge| {
            let needs_balance = kind == SUMMARY && self.has(Rule::SummaryWaitsForMovedCopies);
            merge.awaited == 0
                && (merge.tickets == 0 || !self.has(Rule::SummaryWaitsForTickets))
                && (merge.counts.in_transit == 0 || !needs_balance)
        };
        let Some(Merge { counts, has_part, .. }) = w.merges[kind].take_if(is_complete) else { return };
        w.require(!w.has_replied[kind], Violation::AnsweredTwice);
        w.has_replied[kind] = true;
        if kind == ANSWER && has_part == 0 && w.may_refuse {
            return;
        }
        for device in devices(self.recipients(self.subject)) {
            let has_received = w.received[device] & 1 << self.subject != 0;
            let is_cancelled = counts.cancelled[device] > 0;
            w.require(counts.sent[device] + counts.cancelled[device] == 1, Violation::WrongCounts);
            let is_in_doubt = kind == ANSWER && !has_received;
            w.require(has_received != is_cancelled || is_in_doubt, Violation::WrongCounts);
            w.must_not_receive[device] |= is_cancelled;
        }
    }

    fn member_events(&self, member: usize, world: &World, event: &mut Visitor) {
        let at = Some(member);
        let known = world.known_versions[member];
        // Other versions do not change what the member does, so learning them would only add states.
        let news = (known + 1..=world.version).rfind(|version| match version % PHASES {
            MOVING => self.step_members(*version)[0] == member,
            phase => phase == OPENING && self.step_members(*version).contains(&member),
        });
        if let Some(version) = news {
            event("learn version", at, true, &|w| w.known_versions[member] = version);
        }
        let is_open = matches!(world.version % PHASES, OPENING | STABLE);
        let has_version = news.is_none() || !self.has(Rule::ReleaseWaitsForVersion);
        let is_released = (is_open && has_version) || !self.has(Rule::LaneIsHeld);
        let is_visible = |entry: &Entry| {
            entry.member == member && world.prepared != Some(entry.message) && (is_released || !entry.is_held)
        };
        if let Some(index) = world.entries.iter().position(is_visible) {
            event("apply entry", at, true, &|w| {
                let entry = w.entries.remove(index);
                self.apply(w, entry);
            });
        }
        if let Some(index) = world.reports.iter().position(|(from, _)| *from == member) {
            event("report reaches hub", at, true, &|w| {
                let (_, report) = w.reports.remove(index);
                self.receive(w, member, report);
            });
        }
        let is_pending = |record: &Record| {
            let is_seen = record.state != State::Unmade || self.has(Rule::PartWaitsForCopying);
            record.member == member && record.message == self.subject && record.is_open() && is_seen
        };
        let [has_summary, has_answer] = world.part_requests[member];
        let is_due = has_summary && !world.records.iter().any(is_pending);
        event("send summary part", at, is_due, &|w| self.send_part(w, member, SUMMARY));
        event("send answer part", at, has_answer, &|w| self.send_part(w, member, ANSWER));
        if known % PHASES == MOVING && world.completed_moves == known / PHASES {
            self.move_events(member, self.step_members(known)[1], world, event);
        }
    }

    fn apply(&self, w: &mut World, entry: Entry) {
        let Entry { member, message, scope, .. } = entry;
        let is_owner = self.owner(MOVER, w.known_versions[member]) == member;
        let is_accepted = is_owner || (entry.parked.is_some() && self.has(Rule::ParkedIsAcceptedEarly));
        if scope & 1 << MOVER != 0 && !is_accepted {
            return w.report(member, Report::Returned(entry));
        }
        if let Some(record) = entry.parked {
            return self.arrive(w, member, record);
        }
        let is_cancel = self.script[message] == Cancel;
        let follows_cancel = self.script[self.subject..=message.max(self.subject)].contains(&Cancel);
        let mut is_stored = !is_cancel;
        for record in w.records.iter_mut().filter(|r| r.member == member && r.message == self.subject) {
            let is_waiting = matches!(record.state, State::Unmade | State::Waiting);
            let is_addressed = is_cancel || scope & 1 << record.device != 0;
            w.must_not_receive[record.device] |= follows_cancel && is_waiting && is_addressed;
            let is_found = if record.has_arrived {
                self.has(Rule::MovedCopyHasRecord)
            } else {
                record.message < message || !self.has(Rule::CancelIgnoresLaterEntries)
            };
            is_stored |= is_found;
            record.is_cancelled |= is_cancel && is_found && record.is_open();
        }
        let state = if self.script[message] == Group { State::Unmade } else { State::Waiting };
        for device in devices(if self.has(Rule::GroupHasScope) { scope } else { self.recipients(message) }) {
            w.store(Record { member, device, message, state, ..Record::default() });
        }
        if entry.has_ticket {
            w.part_requests[member][self.kind(entry)] |= is_stored;
            w.report(member, Report::Receipt { kind: self.kind(entry), is_stored });
        }
    }

    fn send_part(&self, w: &mut World, member: usize, kind: usize) {
        let counts_all = kind == ANSWER || !self.has(Rule::PartCountsOnlyNewCopies);
        let mut counts = Counts::default();
        for record in w.records.iter_mut().filter(|r| r.member == member && r.message == self.subject) {
            if record.is_counted && !counts_all {
                continue;
            }
            record.is_counted |= kind == SUMMARY;
            counts.in_transit += i8::from(record.state == State::Moved) - i8::from(record.has_arrived);
            match record.state {
                State::Moved => {}
                State::InDoubt | State::Delivered => counts.sent[record.device] += 1,
                State::Unmade | State::Waiting | State::Cancelled => counts.cancelled[record.device] += 1,
            }
        }
        w.part_requests[member][kind] = false;
        w.report(member, Report::Part { kind, counts });
    }

    fn move_events(&self, old: usize, new: usize, world: &World, event: &mut Visitor) {
        let at = Some(old);
        let find = |states: &[State]| {
            let is_found = |r: &Record| r.member == old && r.device == MOVER && states.contains(&r.state);
            world.records.iter().position(is_found)
        };
        if !world.is_frozen {
            let can_freeze = find(&[State::Unmade]).is_none() || !self.has(Rule::FreezeMakesCopies);
            event("freeze", at, can_freeze, &|w| w.is_frozen = true);
        } else if let Some(index) = find(&[State::Waiting, State::InDoubt]) {
            let record = world.records[index];
            event("transfer", at, true, &|w| {
                w.records[index].state = State::Moved;
                if self.is_parked {
                    let entry = Entry { member: new, message: record.message, ..Entry::default() };
                    let entry = Entry { scope: 1 << MOVER, parked: Some(record), ..entry };
                    w.report(old, Report::Returned(entry));
                } else {
                    self.arrive(w, new, record);
                }
            });
        } else {
            event("end move", at, true, &|w| {
                w.is_frozen = false;
                w.completed_moves += 1;
                w.report(old, Report::Drained);
                for record in world.records.iter().filter(|_| !self.has(Rule::MovedSlotLeavesScope)) {
                    if record.member == old && record.state == State::Unmade {
                        w.store(Record { device: MOVER, ..*record });
                    }
                }
            });
        }
    }

    fn arrive(&self, w: &mut World, member: usize, record: Record) {
        let was_counted = w.records.iter().any(|r| r.member == member && r.device == MOVER && r.is_counted);
        let is_counted = was_counted && !self.has(Rule::ReturningCopyIsNew);
        let is_cancelled = record.is_cancelled && self.has(Rule::CancelledFlagMoves);
        w.store(Record { member, is_cancelled, is_counted, has_arrived: true, ..record });
        w.part_requests[member][SUMMARY] |=
            self.has_summary && record.message == self.subject && self.has(Rule::RequestMovesWithCopy);
    }

    fn copy_events(&self, index: usize, world: &World, event: &mut Visitor) {
        let Record { member, device, message, state, is_cancelled, .. } = world.records[index];
        let at = Some(member);
        let is_served = self.serves(world, member, device);
        if state == State::Unmade {
            event("copy", at, is_served, &|w| w.records[index].state = State::Waiting);
            return event("skip absent device", at, !is_served, &|w| _ = w.records.remove(index));
        }
        let is_ahead = |other: &Record| other.member == member && other.device == device && other.is_open();
        if !is_served || world.records[..index].iter().any(is_ahead) {
            return;
        }
        // Only a cancellation treats a copy in doubt differently from one that waits.
        let can_doubt = state == State::Waiting && message == self.subject && self.script.contains(&Cancel);
        event("send", at, can_doubt, &|w| w.records[index].state = State::InDoubt);
        event("release", at, is_cancelled, &|w| w.records[index].state = State::Cancelled);
        event("deliver", at, !can_doubt, &|w| {
            w.require(w.received[device] & 1 << message == 0, Violation::DeliveredTwice);
            w.require(w.received[device] >> message == 0, Violation::Reordered);
            w.require(message != self.subject || !w.must_not_receive[device], Violation::Escaped);
            w.received[device] |= 1 << message;
            w.records[index].state = State::Delivered;
        });
    }

    /// Ends a transaction: withdraws the cancelled copies of served devices, and drops unneeded records.
    fn settle(&self, w: &mut World) {
        for index in 0..w.records.len() {
            let Record { member, device, state, is_cancelled, .. } = w.records[index];
            let is_waiting = matches!(state, State::Unmade | State::Waiting);
            if is_cancelled && is_waiting && self.serves(w, member, device) {
                w.records[index].state = State::Cancelled;
            }
            w.records[index].is_cancelled &= w.records[index].is_open();
        }
        let is_tracked = self.has_summary || self.script.contains(&Cancel);
        w.records.retain(|record| record.is_open() || (is_tracked && record.message == self.subject));
    }

    /// Judges a state in which no event is enabled.
    fn final_violation(&self, w: &World) -> Option<Violation> {
        if w.version != (self.route.len() - 1) * PHASES || !w.entries.is_empty() {
            return Some(Violation::Stuck);
        }
        for message in 0..self.script.len() {
            for device in devices(self.recipients(message)) {
                let is_withdrawn =
                    |r: &Record| r.device == device && r.message == message && r.state == State::Cancelled;
                if w.received[device] & 1 << message == 0 && !w.records.iter().any(is_withdrawn) {
                    return Some(Violation::Lost);
                }
            }
        }
        (w.has_replied != [self.has_summary, self.script.contains(&Cancel)]).then_some(Violation::Unanswered)
    }
}

impl World {
    fn report(&mut self, member: usize, report: Report) {
        self.reports.insert(self.reports.partition_point(|(from, _)| *from <= member), (member, report));
    }

    fn store(&mut self, record: Record) {
        let index = self.records.partition_point(|r| (r.member, r.device) <= (record.member, record.device));
        self.records.insert(index, record);
    }

    fn require(&mut self, condition: bool, violation: Violation) {
        if !condition {
            self.violation.get_or_insert(violation);
        }
    }
}

impl Record {
    fn is_open(&self) -> bool {
        matches!(self.state, State::Unmade | State::Waiting | State::InDoubt)
    }
}

fn devices(mask: u8) -> impl Iterator<Item = usize> {
    (0..DEVICES).filter(move |device| mask & 1 << device != 0)
}
