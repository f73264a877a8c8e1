//! The gateway's direct access to queues, without an MQ connection. It locks messages on a transmission
//! queue, and puts messages in a store transaction that also holds the caller's own records
//! (exactly-once.md#sources).
//!
//! Like a get under syncpoint, a lock hides the message until it is released or deleted.

use bytes::Bytes;
use mq_wire::{
    ApplName, ApplType, ChannelName, Mqmd, Mqod, OpenOptions, PutOptions, QMgrName, QName, Reason, UserId,
};
use store::{Batch, BodyFile, Commit, Id, Location, UnitId};

use crate::manager::QueueManager;
use crate::message::context::{ContextSource, Sender};
use crate::mqi::put::{ANY_LENGTH, Message};
use crate::mqi::verb::{Effect, Now, Properties, Rights};
use crate::queue::held::{HeldMessage, UnitMessages};
use crate::queue::index::{Entry, Key, MatchCriteria};
use crate::queue::{QueueObject, delete_message};

/// Identifies the owner of message locks. The caller assigns the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LockOwner(pub u64);

/// A locked message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockedMessage {
    /// The message's id in the store.
    pub id: Id,
    /// The message's location in the journal.
    pub place: Location,
    /// The message's order key within its queue and priority.
    pub order: u64,
    /// The priority, from 0 to 9.
    pub priority: u8,
    /// Whether the message is persistent.
    pub persistent: bool,
    /// The expiry time in wall clock milliseconds, or 0 if the message never expires.
    pub expiry_ms: u64,
    /// The length of the message data in bytes.
    pub body_length: u32,
    /// The number of times that the message was backed out.
    pub backout_count: u16,
}

impl LockedMessage {
    pub(crate) fn new(key: Key, entry: &Entry) -> Self {
        Self {
            id: entry.id,
            place: entry.location,
            order: key.order,
            priority: entry.priority,
            persistent: entry.persistent(),
            expiry_ms: entry.expiry_ms,
            body_length: entry.body_length,
            backout_count: entry.backouts,
        }
    }
}

/// The identity and rights for a put with [`crate::QueueManager::put_in_unit`].
#[derive(Debug, Clone)]
pub struct PutIdentity {
    /// The UserIdentifier for the message context.
    pub user: UserId,
    /// The PutApplName for the message context.
    pub appl_name: ApplName,
    /// The PutApplType for the message context.
    pub appl_type: ApplType,
    /// The rights that the put is checked against.
    pub rights: Rights,
    /// The source of the message context.
    pub context: PutContext,
}

/// The source of a message's context fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutContext {
    /// All context is taken from the [`PutIdentity`] and the clock.
    Default,
    /// The identity context is taken from the descriptor, and the origin context from the [`PutIdentity`] and the
    /// clock.
    SetIdentity,
    /// All context is taken from the descriptor, so dead letters keep their originator's. As for an MCA, the
    /// rest of the descriptor is not validated.
    SetAll,
}

/// The result of a successful put.
#[derive(Debug, Clone)]
pub struct PutOutcome {
    /// The resolved queue.
    pub queue: QName,
    /// The resolved queue manager.
    pub q_mgr: QMgrName,
    /// The descriptor as it is returned to the putter.
    pub md: Mqmd,
    /// `Reason::NONE`, or a warning (2049).
    pub reason: Reason,
    /// The message's id in the store, or that of its first segment if it was segmented.
    pub id: Id,
}

/// The channel attributes that the listener needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelView {
    /// The channel name.
    pub name: ChannelName,
    /// The channel type (MQCHT_*: 7 is SVRCONN).
    pub chltype: i32,
    /// The maximum message length, or 0 for the queue manager's.
    pub maxmsgl: i32,
    /// The heartbeat interval in seconds.
    pub hbint: i32,
    /// The user that the channel's connections act as. If empty, they keep their own.
    pub mcauser: String,
    /// The maximum number of conversations on a socket.
    pub sharecnv: i32,
    /// The maximum number of simultaneous instances.
    pub maxinst: i32,
    /// The maximum number of simultaneous instances for one client.
    pub maxinstc: i32,
    /// The number of seconds without a call after which a connection is closed, or 0 for no limit.
    pub discint: i32,
    /// All of the channel's attributes.
    pub attributes: mqsc::Attributes,
}

/// The status of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueView {
    /// The queue name.
    pub name: QName,
    /// The queue type (MQQT_*: 1 local, 2 model, 3 alias, 6 remote).
    pub q_type: i32,
    /// Whether it is a transmission queue.
    pub transmission: bool,
    /// The number of messages, including uncommitted puts.
    pub depth: u64,
    /// The number of uncommitted puts, gets and locks.
    pub uncommitted: u64,
    /// The number of handles open for input.
    pub open_input: u32,
    /// The number of handles open for output.
    pub open_output: u32,
    /// The number of waiting gets.
    pub waiting: u64,
    /// The total number of messages that have expired on the queue.
    pub expired: u64,
}

/// A message to put with [`QueueManager::put_in_unit`].
#[derive(Debug, Clone)]
pub struct TransactionalPut {
    /// The destination queue.
    pub queue: QName,
    /// The destination queue manager, or blank for this one.
    pub q_mgr: QMgrName,
    /// The message descriptor.
    pub md: Mqmd,
    /// The message data.
    pub body: Bytes,
}

/// A unit of work of the caller: the messages that it puts, and the locked messages that it deletes.
#[derive(Debug, Default)]
pub(crate) struct LocalUnitOfWork {
    puts: Vec<Id>,
    pending_deletes: Vec<(LockOwner, Id)>,
}

/// The number of header bytes by which a put from the gateway itself may exceed the queue manager's MAXMSGL.
const HEADER_ALLOWANCE: u32 = 4_000;

/// The limits on the messages that one call locks.
pub(crate) struct LockLimits {
    pub(crate) messages_max: usize,
    pub(crate) bytes_max: usize,
}

impl QueueManager {
    /// Locks the next messages of a queue, in order. Stops at `messages_max` or `bytes_max`, but the first
    /// message may exceed `bytes_max`. Returns an empty list if there are none. Fails with 2042 while the
    /// queue is open for exclusive input.
    pub fn lock_next(
        &mut self,
        now: Now,
        queue: &QName,
        lock_owner: LockOwner,
        messages_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<LockedMessage>, Reason> {
        if self.directory.by_name(*queue).is_some_and(QueueObject::is_held_exclusively) {
            return Err(Reason::OBJECT_IN_USE);
        }
        self.lock_next_exclusive(now, queue, lock_owner, messages_max, bytes_max)
    }

    /// Like [`Self::lock_next`], for a channel that has itself opened the queue exclusively.
    pub(crate) fn lock_next_exclusive(
        &mut self,
        now: Now,
        queue: &QName,
        lock_owner: LockOwner,
        messages_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<LockedMessage>, Reason> {
        let number = self.directory.number(*queue).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        let object = self.directory.get(number).ok_or(Reason::UNKNOWN_OBJECT_NAME)?;
        if !object.attrs.get_enabled {
            return Err(Reason::GET_INHIBITED);
        }
        if object.local.is_none() {
            return Err(Reason::OPTION_NOT_VALID_FOR_TYPE);
        }
        let (mut locked, mut bytes) = (Vec::new(), 0);
        self.lock_and_append(
            now,
            number,
            lock_owner,
            LockLimits { messages_max, bytes_max },
            &mut locked,
            &mut bytes,
        );
        self.schedule_immediate_sweep(now);
        Ok(locked)
    }

    /// Locks the next messages of a queue and appends them to `locked`. The limits apply to the totals in
    /// `locked` and `bytes`.
    pub(crate) fn lock_and_append(
        &mut self,
        now: Now,
        number: u64,
        lock_owner: LockOwner,
        LockLimits { messages_max, bytes_max }: LockLimits,
        locked: &mut Vec<LockedMessage>,
        bytes: &mut usize,
    ) {
        let mut expired = Vec::new();
        let before = locked.len();
        let Some(local) = self.directory.local_mut(number) else { return };
        while locked.len() < messages_max {
            let found = local.index.find(&MatchCriteria::default(), None, now.wall_ms, &mut expired);
            self.expired.expire(number, local, &expired);
            expired.clear();
            let Some(key) = found else { break };
            let length = local.index.get(key).map_or(0, |entry| entry.body_length as usize);
            if !locked.is_empty() && *bytes + length > bytes_max {
                break;
            }
            let Some(entry) = local.remove(key) else { break };
            *bytes += length;
            local.uncommitted_gets += 1;
            let id = self.held.add(HeldMessage { queue: number, key, entry });
            self.locks.insert((lock_owner, id));
            locked.push(LockedMessage::new(key, &entry));
        }
        if locked.len() > before {
            self.monitor_gets(now, number, locked[before..].iter().map(|locked| locked.id));
        }
    }

    /// Returns locked messages to their positions on the queue. Ignores ids that `lock_owner` has not locked.
    pub fn unlock(
        &mut self,
        now: Now,
        lock_owner: LockOwner,
        ids: &[Id],
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let ids = ids.iter().copied().filter(|id| self.locks.remove(&(lock_owner, *id))).collect();
        let held = self.held.take_all(ids);
        self.requeue_backed_out(now, held, batch, out);
        self.finish_step(now, batch, out);
    }

    /// Unlocks all messages that `lock_owner` has locked.
    pub fn unlock_all(&mut self, now: Now, lock_owner: LockOwner, batch: &mut Batch, out: &mut Vec<Effect>) {
        let all = self.locks.range((lock_owner, Id::from_u64(0))..=(lock_owner, Id::from_u64(u64::MAX)));
        let ids: Vec<Id> = all.map(|(_, id)| *id).collect();
        self.unlock(now, lock_owner, &ids, batch, out);
    }

    /// Returns whether `lock_owner` still has the message locked. Check this before writing anything for the
    /// message.
    pub fn is_locked(&self, lock_owner: LockOwner, id: Id) -> bool {
        self.locks.contains(&(lock_owner, id))
    }

    /// Adds the deletions of locked messages to the caller's commit record, after checking each lock again.
    /// Returns whether each message was locked. The deletions take effect with [`Self::on_commit`], or
    /// immediately if the record belongs to no unit.
    pub fn take_locked(&mut self, lock_owner: LockOwner, ids: &[Id], commit: &mut Commit) -> Vec<bool> {
        let mut taken = Vec::with_capacity(ids.len());
        for id in ids {
            let held = self.held.get(*id).filter(|_| self.locks.remove(&(lock_owner, *id)));
            taken.push(held.is_some());
            let Some(held) = held.copied() else { continue };
            delete_message(&held.entry, commit);
            if let Some(unit) = commit.unit {
                self.units.entry(unit).or_default().pending_deletes.push((lock_owner, *id));
                continue;
            }
            self.extra_attributes.remove(&held.entry);
            self.held.take(*id);
            if let Some(local) = self.directory.local_mut(held.queue) {
                local.uncommitted_gets = local.uncommitted_gets.saturating_sub(1);
                self.dirty.insert(held.queue);
            }
        }
        taken
    }

    /// Like [`Self::put_in_unit_with_file`], without a file.
    pub fn put_in_unit(
        &mut self,
        now: Now,
        putter: &PutIdentity,
        put: TransactionalPut,
        commit: &mut Commit,
        batch: &mut Batch,
    ) -> Result<PutOutcome, Reason> {
        self.put_in_unit_with_file(now, putter, put, None, commit, batch)
    }

    /// Puts a message in the unit of the caller's commit record. It stays hidden until [`Self::on_commit`].
    /// If there is a `file`, it already holds the tail of the body, and the record refers to it instead of
    /// repeating those bytes.
    pub fn put_in_unit_with_file(
        &mut self,
        now: Now,
        putter: &PutIdentity,
        mut put: TransactionalPut,
        file: Option<BodyFile>,
        commit: &mut Commit,
        batch: &mut Batch,
    ) -> Result<PutOutcome, Reason> {
        let unit = commit.unit.ok_or(Reason::UOW_NOT_AVAILABLE)?;
        let od = Mqod { object_name: put.queue.into(), object_q_mgr_name: put.q_mgr, ..Mqod::default() };
        let mut options = OpenOptions::OUTPUT;
        options.set(OpenOptions::PASS_ALL_CONTEXT, self.xmitq_override.is_some());
        let route = self.route(&od, options, putter.rights)?;
        self.check_not_model(&route)?;
        // A command runs as the user in its descriptor, so the right to put one must not allow impersonating
        // any user.
        if let (Rights::User(user), PutContext::SetAll) = (putter.rights, putter.context) {
            if user != put.md.user_identifier && route.queue == Self::command_queue() {
                self.route(&od, OpenOptions::OUTPUT | OpenOptions::SET_ALL_CONTEXT, putter.rights)?;
            }
            put.md.user_identifier = self.relayed_user(user, put.md.user_identifier, &route);
        }
        let context = match putter.context {
            PutContext::Default => ContextSource::Default,
            PutContext::SetIdentity => ContextSource::SetIdentity,
            PutContext::SetAll => ContextSource::SetAll,
        };
        let sender = Sender {
            user: putter.user,
            appl_name: putter.appl_name,
            appl_type: putter.appl_type,
            context,
            vouches_for_header: false,
        };
        // A device can have a message that never was on a queue, and its dead letter must not wait for ever.
        let is_dead_letter =
            putter.rights == Rights::Admin && put.md.format == mq_wire::FormatName::DEAD_LETTER_HEADER;
        let message = Message {
            properties: Properties::from_message(&put.md, &put.body),
            md: put.md,
            body: put.body,
            file,
            options: PutOptions::SYNCPOINT,
            put_group_state: None,
            header_allowance: if is_dead_letter { ANY_LENGTH } else { HEADER_ALLOWANCE },
            skip_descriptor_checks: putter.context == PutContext::SetAll,
            check_headers: false,
        };
        let prepared = self.prepare(now, &sender, &route, message, batch.start())?;
        let (md, reason) = (prepared.md.clone(), prepared.reason);
        let held = self.write(now, &route, prepared, Some(unit), batch)?;
        let id = held.first().ok_or(Reason::UNEXPECTED_ERROR)?.entry.id;
        self.hold_until_commit(unit, held, commit);
        Ok(PutOutcome { queue: route.queue, q_mgr: route.q_mgr, md, reason, id })
    }

    /// Hides messages that were written in the caller's unit until that unit commits.
    pub(crate) fn hold_until_commit(&mut self, unit: UnitId, held: Vec<HeldMessage>, commit: &mut Commit) {
        for held in held {
            self.extra_attributes.write(&held.entry, commit);
            let id = self.held.add(held);
            self.units.entry(unit).or_default().puts.push(id);
        }
    }

    /// Completes a unit after the caller has added its commit record to the batch. The unit's puts become
    /// visible, and the messages that it took are deleted.
    pub fn on_commit(&mut self, now: Now, unit: UnitId, batch: &mut Batch, out: &mut Vec<Effect>) {
        self.undelivered_counters.commit(unit);
        let Some(LocalUnitOfWork { puts, pending_deletes: taken }) = self.units.remove(&unit) else { return };
        let taken = taken.into_iter().map(|(_, id)| id).collect();
        let (puts, gets) = (self.held.take_all(puts), self.held.take_all(taken));
        let mut deletions = Commit::default();
        for held in puts.iter().filter(|held| self.directory.local(held.queue).is_none()) {
            delete_message(&held.entry, &mut deletions);
        }
        batch.commit(deletions);
        self.apply_committed_unit(now, UnitMessages { id: Some(unit), puts, gets }, batch, out);
        self.finish_step(now, batch, out);
    }

    /// Backs out a unit. Its puts are discarded, and the messages that it took are locked again. This writes
    /// the deletions only for puts made through the queue manager. Other writers in the unit must clean up
    /// their own records.
    pub fn unit_dropped(&mut self, unit: UnitId, batch: &mut Batch) {
        self.undelivered_counters.back_out(unit);
        let Some(LocalUnitOfWork { puts, pending_deletes }) = self.units.remove(&unit) else { return };
        let puts = self.held.take_all(puts);
        self.discard_puts(&UnitMessages { id: Some(unit), puts, gets: Vec::new() }, batch);
        // The messages are still in the table of held messages, so only their locks need restoring.
        self.locks.extend(pending_deletes);
    }
}
