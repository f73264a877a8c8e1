//! What the area knows of one device. The resting part is small; what only a live or unsettled device has is apart.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use mq_wire::Reason;
use store::{Batch, Commit, Id, OwnerId, Position};

use super::clear::Clearing;
use super::counters::{Counter, Counters, Counts};
use super::history::Ended;
use super::hosted::Protocol;
use super::index::{Index, NEVER};
use super::keys;
use super::owed::{Debts, Owed};
use super::puts::PutMark;
use super::queue::{Entry, SubQueue};
use super::standing::{Access, Credential, Standing};
use crate::{ConnId, DeviceName, Incarnation, RequestId, Sequence, SessionId};

/// The bit of owners that are devices; queues have it clear.
const DEVICE_BIT: u64 = 1 << 63;

/// The owner of the messages in the store of the device with this number.
pub fn owner(number: u32) -> OwnerId {
    OwnerId(DEVICE_BIT | u64::from(number))
}

/// The device's number, if the owner is a device.
pub fn number_of(owner: OwnerId) -> Option<u32> {
    if owner.0 & DEVICE_BIT == 0 { None } else { u32::try_from(owner.0 & !DEVICE_BIT).ok() }
}

/// The resting part: 152 bytes. A device that put something has 32 more in `puts`.
#[derive(Debug)]
pub(super) struct Device {
    pub(super) name: DeviceName,
    pub(super) number: u32,
    /// The highest incarnation ever given.
    pub(super) given: Incarnation,
    /// The one in force.
    pub(super) in_force: Incarnation,
    /// Messages of open units.
    pub(super) unreal: u32,
    /// The session of the last RESUME.
    pub(super) last_session: SessionId,
    /// Bytes of everything it owns.
    pub(super) bytes: u64,
    pub(super) counts: Counts,
    credential: Credential,
    pub(super) access: Access,
    pub(super) queue: SubQueue,
    /// Marks of the last incarnations, the oldest first.
    pub(super) puts: Box<[(Incarnation, PutMark)]>,
    pub(super) live: Option<Box<Live>>,
    /// The second in which the sweep looks at it ([`Index`]).
    pub(super) due: u32,
    pub(super) flags: Flags,
}

/// What is so or not: in one byte, because all that a device has just fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Flags(u8);

impl Flags {
    /// Listed by an operator, not enrolled by itself.
    pub(super) const LISTED: Self = Self(1);
    /// An operator lets the next HELLO in, whatever its number.
    pub(super) const RESET: Self = Self(2);
    /// The counters are not stored as they are.
    pub(super) const COUNTED: Self = Self(4);
    /// It was there, or its entries were needed, since the eviction came by.
    pub(super) const RECENT: Self = Self(8);
    /// It is not known: its messages are parked.
    pub(super) const PARKED: Self = Self(16);
    /// Its messages are not handed out. Stored with its standing.
    const PAUSED: Self = Self(32);
    /// It is in one of the lists of devices to offload.
    pub(super) const RESIDENT: Self = Self(64);
    /// It is being moved, or was: nothing of it is handed out or ended here. Follows from its role, and is not stored.
    pub(super) const HELD: Self = Self(128);

    pub(super) fn is(self, flag: Self) -> bool {
        self.0 & flag.0 != 0
    }

    /// Sets one, and says what it was.
    pub(super) fn set(&mut self, flag: Self, on: bool) -> bool {
        let was = self.is(flag);
        self.0 = if on { self.0 | flag.0 } else { self.0 & !flag.0 };
        was
    }

    /// Those that are in the device's record.
    pub(super) fn to_byte(self) -> u8 {
        self.0 & (Self::LISTED.0 | Self::RESET.0 | Self::PARKED.0)
    }

    pub(super) fn from_byte(byte: u8) -> Self {
        Self(Self(byte).to_byte())
    }
}

/// What an idle, settled device has not.
#[derive(Debug, Default)]
pub(super) struct Live {
    pub(super) doubt: BTreeMap<Id, InDoubt>,
    pub(super) mark: Mark,
    pub(super) tombs: BTreeSet<Id>,
    /// The connection that messages are delivered to.
    pub(super) link: Option<Link>,
    /// A second connection, which can only put and settle. Exactly one of the two is HTTP.
    pub(super) second_link: Option<Box<Link>>,
    pub(super) timer: Option<Instant>,
    pub(super) clearing: Option<Box<Clearing>>,
}

impl Live {
    /// Adds a connection, and returns the one that it replaces: HTTP replaces only HTTP.
    pub(super) fn attach(&mut self, link: Link) -> Option<Link> {
        let replaced = self.detach(|old| old.is_http() == link.is_http());
        match self.link {
            Some(_) => self.second_link = Some(Box::new(link)),
            None => self.link = Some(link),
        }
        replaced
    }

    /// Removes the connection that matches.
    pub(super) fn detach(&mut self, matches: impl Fn(&Link) -> bool) -> Option<Link> {
        self.prefer(&matches);
        let removed = self.link.take_if(|link| matches(link))?;
        self.link = self.second_link.take().map(|link| *link);
        Some(removed)
    }

    /// Makes the connection that matches the one that messages are delivered to.
    pub(super) fn prefer(&mut self, matches: impl Fn(&Link) -> bool) {
        if let Some((link, second)) = self.link.as_mut().zip(self.second_link.as_deref_mut())
            && matches(second)
        {
            std::mem::swap(link, second);
        }
    }
}

/// A message that was handed out and not decided.
#[derive(Debug, Clone, Copy)]
pub(super) struct InDoubt {
    pub(super) entry: Entry,
    /// When it was last sent; none since the start.
    pub(super) sent: Option<Instant>,
    /// When it is ended by force.
    pub(super) overdue: Option<Instant>,
    /// The device refused it, and the dead-letter queue has not got it yet.
    pub(super) rejected: Option<Reason>,
}

/// Per priority the highest order key handed out since the last RESUME, and when (exactly-once.md#gateway-to-device).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Mark {
    pub(super) when_ms: u64,
    pub(super) orders: Vec<(u8, u64)>,
    /// Of units that became real when something newer was handed out already: they were not.
    pub(super) except: BTreeSet<Id>,
}

impl Mark {
    pub(super) fn covers(&self, priority: u8, id: Id) -> bool {
        let below = self.orders.iter().any(|(p, order)| *p == priority && id.as_u64() <= *order);
        below && !self.except.contains(&id)
    }

    /// Whether that changed it.
    pub(super) fn raise(&mut self, priority: u8, id: Id) -> bool {
        let order = id.as_u64();
        let excepted = self.except.remove(&id);
        match self.orders.iter_mut().find(|(p, _)| *p == priority) {
            Some((_, highest)) if *highest >= order => excepted,
            Some((_, highest)) => {
                *highest = order;
                true
            }
            None => {
                self.orders.push((priority, order));
                true
            }
        }
    }
}

/// A connection of a device.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) conn: ConnId,
    pub(super) session: SessionId,
    pub(super) incarnation: Incarnation,
    pub(super) resumed: bool,
    /// `None` is the native protocol. The state of the others is in a hosted session.
    pub(super) protocol: Option<Protocol>,
    /// A message that was sent repeatedly and never settled. Nothing follows it while it is in doubt.
    pub(super) suspect: Option<Id>,
    pub(super) get: Option<WaitingGet>,
    /// The put that was answered BUSY and not repeated.
    pub(super) busy: Option<Sequence>,
    /// Puts that were let through and not answered.
    pub(super) puts_in_flight: u32,
    /// Of these, those that wait for the end of their entries in the outbox, and until when.
    pub(super) put_waits: BTreeMap<Sequence, (RequestId, Instant)>,
    /// The newest position at which something of the device changed: "already gone" and "none" depend on it (exactly-once.md#general-rules).
    pub(super) newest: Position,
}

impl Link {
    pub(super) fn is_http(&self) -> bool {
        self.protocol == Some(Protocol::Http)
    }
}

/// A GET that waits for a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct WaitingGet {
    pub(super) request: RequestId,
    pub(super) messages: u32,
    pub(super) bytes: u32,
    pub(super) until: Instant,
}

impl Device {
    pub(super) fn new(name: DeviceName, number: u32) -> Self {
        Self {
            name,
            number,
            given: Incarnation(0),
            in_force: Incarnation(0),
            unreal: 0,
            last_session: SessionId(0),
            bytes: 0,
            counts: Counts::default(),
            credential: Credential::None,
            access: Access::Enabled,
            queue: SubQueue::default(),
            puts: Box::default(),
            due: NEVER,
            flags: Flags::default(),
            live: None,
        }
    }

    /// The live part, made when it is not there.
    pub(super) fn live(&mut self) -> &mut Live {
        self.live.get_or_insert_default()
    }

    pub(super) fn link(&self) -> Option<&Link> {
        self.live.as_ref()?.link.as_ref()
    }

    pub(super) fn link_mut(&mut self) -> Option<&mut Link> {
        self.live.as_mut()?.link.as_mut()
    }

    pub(super) fn links(&self) -> impl Iterator<Item = &Link> {
        self.live.iter().flat_map(|live| live.link.iter().chain(live.second_link.as_deref()))
    }

    pub(super) fn links_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.live.iter_mut().flat_map(|live| live.link.iter_mut().chain(live.second_link.as_deref_mut()))
    }

    pub(super) fn link_of(&self, conn: ConnId) -> Option<&Link> {
        self.links().find(|link| link.conn == conn)
    }

    pub(super) fn link_of_mut(&mut self, conn: ConnId) -> Option<&mut Link> {
        self.links_mut().find(|link| link.conn == conn)
    }

    /// Returns whether the device has a message that it has neither confirmed nor refused.
    pub(super) fn is_unsettled(&self, id: Id) -> bool {
        self.live.as_ref().and_then(|live| live.doubt.get(&id)).is_some_and(|doubt| doubt.rejected.is_none())
    }

    pub(super) fn in_doubt(&self) -> usize {
        self.live.as_ref().map_or(0, |live| live.doubt.len())
    }

    pub(super) fn standing(&self) -> Standing {
        Standing { credential: self.credential, access: self.access, paused: self.flags.is(Flags::PAUSED) }
    }

    pub(super) fn set_standing(&mut self, standing: Standing) {
        (self.credential, self.access) = (standing.credential, standing.access);
        self.flags.set(Flags::PAUSED, standing.paused);
    }

    /// Whether it is a device, and not only the record of what is parked or of a class.
    pub(super) fn is_known(&self) -> bool {
        !self.flags.is(Flags::PARKED) && !self.name.is_class()
    }

    /// How many messages it is told of. None while it is paused: it would ask for them without end.
    pub(super) fn offered(&self) -> usize {
        if self.standing().paused { 0 } else { self.queue.len() }
    }

    /// Waiting, in doubt, and in open units.
    pub(super) fn messages(&self) -> usize {
        self.queue.len() + self.in_doubt() + self.unreal as usize
    }

    /// Messages that a purge has not come to yet; nobody sees them.
    pub(super) fn clearing(&self) -> usize {
        let clearing = self.live.as_deref().and_then(|live| live.clearing.as_deref());
        clearing.map_or(0, Clearing::len)
    }

    /// Looks for a message that waits, or that a purge has not come to yet.
    pub(super) fn find(&self, id: Id) -> Option<Entry> {
        let clearing =
            || self.live.as_deref()?.clearing.as_deref()?.rest().iter().find_map(|rest| rest.find(id));
        self.queue.find(id).or_else(clearing)
    }

    /// Takes it out: it ends by the device's word.
    pub(super) fn take(&mut self, id: Id, index: &mut Index) -> Option<Entry> {
        let before = self.queue.bytes();
        if let Some(entry) = self.queue.remove(id) {
            index.left(self, before);
            return Some(entry);
        }
        let entry = self.live.as_deref_mut()?.clearing.as_deref_mut()?.remove(id)?;
        self.bytes += u64::from(entry.length());
        Some(entry)
    }

    /// What became of its messages, of which so many are not in memory.
    pub(super) fn counters(&self, away: usize) -> Counters {
        self.counts.get().with_live((self.queue.len() + self.in_doubt() + self.clearing() + away) as u64)
    }

    pub(super) fn count(&mut self, counter: Counter, count: u64) {
        self.counts.add(counter, count);
        self.flags.set(Flags::COUNTED, true);
    }

    /// What answers to its newest session depend on.
    pub(super) fn newest(&self) -> Position {
        self.links().map(|link| link.newest).max().unwrap_or_default()
    }

    /// Something of it changes at this position.
    pub(super) fn changed(&mut self, position: Position, newest: &mut Position) {
        *newest = position.max(*newest);
        for link in self.links_mut() {
            link.newest = position.max(link.newest);
        }
    }

    /// Lets the live part go when nothing is in it. Whether it has a mark that says nothing any more.
    pub(super) fn rest(&mut self) -> bool {
        let settled = self.live.as_ref().is_some_and(|live| {
            live.doubt.is_empty()
                && live.tombs.is_empty()
                && live.link.is_none()
                && live.mark.orders.is_empty()
                && live.clearing.is_none()
        });
        if settled {
            self.live = None;
        }
        self.has_idle_mark()
    }

    /// Whether its mark is needed no more: nothing is in doubt, and nobody is there to whom more will be handed out.
    pub(super) fn has_idle_mark(&self) -> bool {
        let idle = |live: &Live| live.doubt.is_empty() && live.link.is_none() && !live.mark.orders.is_empty();
        self.live.as_deref().is_some_and(idle)
    }

    /// A waiting message, at its place.
    pub(super) fn wait(&mut self, entry: Entry, index: &mut Index) {
        let before = self.queue.bytes();
        index.entered(self, entry.expiry_ms);
        self.queue.insert(entry);
        index.resized(before, &self.queue);
    }

    /// The end of a message: its death, and the count. The caller adds the counters to the commit once.
    pub(super) fn end(&mut self, entry: &Entry, how: Counter, commit: &mut Commit) -> Ended {
        commit.kill(entry.id, entry.place);
        self.ended(entry, how, None)
    }

    /// The same, by delivery or expiry: if the sender wants to hear of that, the record lives on.
    pub(super) fn end_reported(
        &mut self,
        entry: &Entry,
        how: Counter,
        now: Instant,
        debts: &mut Debts,
        commit: &mut Commit,
    ) -> Ended {
        match how {
            Counter::Delivered if entry.reports() => {
                self.end_owing(entry, how, Owed::Delivered, now, debts, commit)
            }
            Counter::Expired if entry.reports() => {
                self.end_owing(entry, how, Owed::Expired, now, debts, commit)
            }
            _ => self.end(entry, how, commit),
        }
    }

    /// The end of a message for which something is owed.
    pub(super) fn end_owing(
        &mut self,
        entry: &Entry,
        how: Counter,
        owed: Owed,
        now: Instant,
        debts: &mut Debts,
        commit: &mut Commit,
    ) -> Ended {
        debts.add((entry.id, entry.place), self.name, owed, now, commit);
        self.ended(entry, how, if let Owed::DeadLetter(reason) = owed { Some(reason) } else { None })
    }

    fn ended(&mut self, entry: &Entry, how: Counter, reason: Option<Reason>) -> Ended {
        self.bytes -= u64::from(entry.length());
        self.count(how, 1);
        Ended { number: self.number, id: entry.id, how, reason }
    }

    /// Adds the commit to the batch, with the counters if they changed; from now on answers depend on it.
    pub(super) fn commit(&mut self, mut commit: Commit, batch: &mut Batch, newest: &mut Position) {
        self.commit_counters(&mut commit);
        if !commit.is_empty() {
            self.changed(batch.position(), newest);
            batch.commit(commit);
        }
    }

    /// Adds the counters, if they changed, to a commit that is added to the batch at once.
    pub(super) fn commit_counters(&mut self, commit: &mut Commit) {
        if self.flags.set(Flags::COUNTED, false) {
            commit.set(keys::counters(self.number), self.counts.to_bytes());
        }
    }

    /// The record that says who it is.
    pub(super) fn set_record(&self, commit: &mut Commit) {
        commit.set(keys::device(&self.name), keys::device_value(self));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A known idle device costs at most 300 bytes of the whole process, its keys in the store included.
    #[test]
    fn an_idle_device_is_small() {
        assert_eq!(size_of::<Option<Device>>(), 152);
        assert_eq!(size_of::<(Incarnation, PutMark)>(), 24);
    }
}
