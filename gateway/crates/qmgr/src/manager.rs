//! The [`QueueManager`] type: its state, and the entry points for calls, timeouts and shutdown.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use mq_wire::{Ccsid, ChannelName, CompCode, GetOptions, MsgId, QMgrName, QName, Reason, UserId};
use mqsc::{Attribute, Name, ObjectKind, Space};
use store::{Batch, Commit, Id, Position, Room, UnitId};

use crate::admin::running::Running;
use crate::authority::{Refused, Rules};
use crate::channels::Channels;
use crate::drain::Drained;
use crate::local::{ChannelView, Holder, OwnUnit, QueueView};
use crate::monitoring::settings::Asked;
use crate::monitoring::events::{Event, Qualifier, Subject, Told};
use crate::monitoring::statistics::{Ending, Statistics};
use crate::mqi::connection::Connection;
use crate::mqi::read_first::Reading;
use crate::mqi::scan::Scans;
use crate::mqi::verb::{CallExtras, CallId, ConnId, Connect, Connected, Effect, Entrance, Now, Reply, Verb};
use crate::mqi::waiting::{Turn, Waiter};
use crate::object::resolve::Resolver;
use crate::object::{Definition, key};
use crate::queue::ages::Ages;
use crate::queue::clearing::Clearing;
use crate::queue::delayed::Delayed;
use crate::queue::hash::hash;
use crate::queue::held::Table;
use crate::queue::special::Specials;
use crate::queue::sweep::Sweep;
use crate::queue::{Directory, Expired, Local, needs};
use crate::settings::Settings;
use crate::trigger::Triggers;

/// The queue manager. See the [crate documentation](crate) for an overview.
#[derive(Debug)]
pub struct QueueManager {
    pub(crate) settings: Settings,
    /// The key for the hashes in the index and in the store.
    pub(crate) hash_key: [u64; 2],
    pub(crate) this: Definition,
    pub(crate) this_position: Position,
    pub(crate) directory: Directory,
    /// The definitions of all objects other than queues.
    pub(crate) others: BTreeMap<(Space, Name), Definition>,
    pub(crate) connections: BTreeMap<ConnId, Connection>,
    /// The connections that an operator has stopped, kept until their sockets close.
    pub(crate) stopped: BTreeSet<ConnId>,
    /// The TLS sessions of client connections.
    pub(crate) tls_sessions: BTreeMap<ConnId, std::sync::Arc<crate::TlsSession>>,
    /// The sockets of client connections.
    pub(crate) client_sockets: BTreeMap<ConnId, std::sync::Arc<crate::ClientSocket>>,
    /// The caller's open units of work ([`crate::local`]).
    pub(crate) units: BTreeMap<UnitId, OwnUnit>,
    /// All messages that are temporarily held off their queues.
    pub(crate) held: Table,
    /// The messages that are locked through [`crate::local`].
    pub(crate) locks: BTreeSet<(Holder, Id)>,
    /// The deadlines of waiting gets.
    pub(crate) deadlines: BTreeSet<(Instant, u64, Turn)>,
    pub(crate) next_turn: Turn,
    /// The next object number. `numbers_reserved` is the limit up to which numbers are durably reserved.
    pub(crate) next_number: u64,
    pub(crate) numbers_reserved: u64,
    /// The counter for message ids generated since the start. See [`QueueManager::new_msg_id`].
    pub(crate) unique: u64,
    /// The counter for MsgId bases given to clients since the start.
    pub(crate) reserved: u32,
    pub(crate) expired: Expired,
    pub(crate) delayed: Delayed,
    pub(crate) scans: Scans,
    /// The gets that have taken a message and are waiting for its record to be read.
    pub(crate) reading: BTreeMap<(ConnId, CallId), Reading>,
    /// The time at which the first co-operative mark expires, for each queue.
    pub(crate) marks_end: BTreeSet<(Instant, u64)>,
    /// The rarely used message attributes that are stored apart from the index entries.
    pub(crate) specials: Specials,
    /// The running listeners, services and channel initiators.
    pub(crate) running: Running,
    /// The pending trigger messages and trigger checks.
    pub(crate) triggers: Triggers,
    pub(crate) channels: Channels,
    /// The authorization records.
    pub(crate) rules: Rules,
    /// The names of the queues that the caller watches, whether or not they exist.
    pub(crate) watched: BTreeSet<QName>,
    /// The queues that the caller drains by generic name.
    pub(crate) drained: Drained,
    /// See [`Self::divert`].
    pub(crate) diverted: Option<QName>,
    /// The watched queues on which a message has become available since the last notification.
    pub(crate) arrived: BTreeSet<u64>,
    /// The queues from which messages were deleted while no batch was available. The next step records the
    /// position of that change.
    pub(crate) dirty: BTreeSet<u64>,
    /// The start time, in wall clock milliseconds since 1970.
    pub(crate) started_ms: u64,
    pub(crate) quiescing: bool,
    pub(crate) stopping: bool,
    /// Whether the store has enough disk space for new messages.
    pub(crate) room: Room,
    pub(crate) sweep: Sweep,
    /// The cleared messages that still have to be deleted. `clear_at` is the time of the next step.
    pub(crate) clearing: Clearing,
    pub(crate) clear_at: Option<Instant>,
    /// The id of the newest message since the start.
    pub(crate) highest_id: Id,
    /// The number of messages in the store that belong to no queue.
    pub(crate) orphans: u64,
    /// Whether the command server is running.
    pub(crate) serves_commands: bool,
    pub(crate) tallies: crate::monitoring::tally::Tallies,
    /// The event, statistics and accounting messages to put at the end of this step.
    pub(crate) told: Vec<Told>,
    pub(crate) asked: Asked,
    pub(crate) statistics: Statistics,
    pub(crate) ages: Ages,
    /// The user who issued the next command, if it arrived in a message.
    pub(crate) giver: Option<UserId>,
    /// The time of the last step.
    pub(crate) seen: Instant,
}

impl QueueManager {
    /// Runs an MQI call of a connection.
    pub fn apply(
        &mut self,
        now: Now,
        conn: ConnId,
        call: CallId,
        verb: Verb,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        self.apply_with(now, conn, call, verb, CallExtras::default(), batch, out);
    }

    /// Like [`Self::apply`], with the extra options that JMS uses.
    #[expect(clippy::too_many_arguments, reason = "a call, and where its effects go")]
    pub fn apply_with(
        &mut self,
        now: Now,
        conn: ConnId,
        call: CallId,
        verb: Verb,
        extras: CallExtras,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        self.clean(batch);
        let delay_ms = extras.delay_ms;
        let (subject, counted) = (Subject::of(&verb), self.counted(conn, &verb));
        let done = match verb {
            Verb::Connect(connect) => self.connect(now, conn, &connect),
            _ if self.stopped.contains(&conn) => Err(Reason::CONNECTION_BROKEN),
            _ if !self.connections.contains_key(&conn) => Err(Reason::HCONN_ERROR),
            Verb::Disconnect => Ok(self.disconnect(now, conn, batch, out)),
            _ if self.stopping => Err(Reason::Q_MGR_STOPPING),
            Verb::Open(request) => self.open(now, conn, *request, extras.selector, batch),
            Verb::Close { handle, options } => self.close(now, (conn, handle), options, batch, out),
            Verb::Put(request) => self.put(now, conn, (*request, None), delay_ms, batch, out),
            Verb::PutFile(request, file) => self.put(now, conn, (*request, Some(file)), delay_ms, batch, out),
            Verb::Put1(request) => self.put1(now, conn, (*request, None), delay_ms, batch, out),
            Verb::Put1File(request, file) => {
                self.put1(now, conn, (*request, Some(file)), delay_ms, batch, out)
            }
            Verb::Get(request) => match self.get(now, conn, call, (&request, &extras), None, batch, out) {
                Ok(None) => return self.finish(now, batch, out),
                Ok(Some(answer)) => Ok(answer),
                Err(reason) => Err(reason),
            },
            Verb::Inquire { handle, selectors, int_count, char_length } => {
                self.inquire(conn, handle, &selectors, int_count, char_length)
            }
            Verb::Set(request) => self.set(now, conn, &request, batch, out),
            Verb::Reserve => Ok(self.reserve(batch.start())),
            Verb::Commit => Ok(self.commit(now, conn, batch, out)),
            Verb::Back => Ok(self.back(now, conn, batch, out)),
        };
        self.count_call(conn, counted, done.as_ref().map(|answer| &answer.reply).map_err(|reason| *reason));
        if let Err(reason) = &done {
            self.name_refused(conn);
            self.tell_failed(conn, subject, *reason);
        }
        let answer = done.unwrap_or_else(|reason| Answer::now(failed(reason)));
        out.push(Effect::Answer { conn, call, needs: answer.needs, reply: answer.reply });
        self.finish(now, batch, out);
    }

    /// Handles a closed socket. Backs out the connection's unit of work, closes its handles and drops its
    /// waiting gets.
    pub fn closed(&mut self, now: Now, conn: ConnId, batch: &mut Batch, out: &mut Vec<Effect>) {
        self.drop_waits(conn);
        self.drop_reading(now, conn, batch, out);
        self.back_out(now, conn, batch, out);
        self.close_all(now, conn, batch, out);
        self.tell_account(now, conn, Some(Ending::Implicit));
        self.connections.remove(&conn);
        self.stopped.remove(&conn);
        self.tls_sessions.remove(&conn);
        self.client_sockets.remove(&conn);
        self.finish(now, batch, out);
    }

    /// Returns when [`Self::handle_timeout`] must next be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let wait = self.deadlines.first().map(|(deadline, ..)| *deadline);
        let marks = self.marks_end.first().map(|(at, _)| *at);
        let channel = self.channels.next_try();
        let events = (!self.told.is_empty()).then_some(self.seen);
        // Pending trigger checks are due immediately, so use a time in the past.
        let triggers = (!self.triggers.is_idle()).then_some(self.triggers.started);
        let Statistics { due, accounts_due, .. } = self.statistics;
        let others = [events, triggers, due, accounts_due, channel];
        [wait, marks, self.sweep.at, self.clear_at, self.delayed.at].into_iter().chain(others).flatten().min()
    }

    /// Runs everything that is due: wait and mark timeouts, delayed messages, statistics, the expiry sweep,
    /// queue clearing and channel retries.
    pub fn handle_timeout(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        while let Some((_, number, turn)) =
            self.deadlines.first().copied().filter(|(at, ..)| *at <= now.instant)
        {
            self.deadlines.pop_first();
            self.wait_is_over(number, turn, out);
        }
        if self.delayed.at.is_some_and(|at| at <= now.instant) {
            self.release_due(now, batch, out);
        }
        self.end_marks(now, batch, out);
        self.tell_counted(now);
        if self.sweep.at.is_some_and(|at| at <= now.instant) {
            self.sweep(now);
        }
        if self.clear_at.is_some_and(|at| at <= now.instant) {
            self.clear_some(now, batch);
        }
        if self.channels.next_try().is_some_and(|at| at <= now.instant) {
            self.try_channels(now, batch, out);
        }
        self.finish(now, batch, out);
    }

    /// Begins a controlled shutdown, in which new connections are refused. Calls with a FAIL_IF_QUIESCING
    /// option fail with 2161, including waiting gets. Other calls continue, so that applications can finish.
    pub fn quiesce(&mut self, out: &mut Vec<Effect>) {
        self.tell_end(Qualifier::QueueManagerQuiescing);
        self.quiescing = true;
        let asks = |waiter: &Waiter| waiter.plan.has(GetOptions::FAIL_IF_QUIESCING);
        self.end_waits_of(|waiter, _| asks(waiter), Reason::Q_MGR_QUIESCING, out);
    }

    /// Like [`Self::quiesce`], for one connection. Its calls fail with 2202.
    pub fn quiesce_connection(&mut self, conn: ConnId, out: &mut Vec<Effect>) {
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        connection.quiescing = true;
        let asks = |waiter: &Waiter| waiter.conn == conn && waiter.plan.has(GetOptions::FAIL_IF_QUIESCING);
        self.end_waits_of(|waiter, _| asks(waiter), Reason::CONNECTION_QUIESCING, out);
    }

    /// Stops the queue manager immediately. All waiting gets fail with 2162, as does every later call but
    /// MQDISC.
    pub fn stopping(&mut self, out: &mut Vec<Effect>) {
        self.tell_end(Qualifier::QueueManagerStopping);
        (self.quiescing, self.stopping) = (true, true);
        self.end_waits(|_| true, Reason::Q_MGR_STOPPING, out);
    }

    /// Raises the queue manager's stop event, once.
    fn tell_end(&mut self, how: Qualifier) {
        if !self.quiescing {
            self.tell(Event::new(Attribute::STRSTPEV, Reason::Q_MGR_NOT_ACTIVE).qualified(how));
        }
    }

    /// Fails with 2161 or 2202 if the call has FAIL_IF_QUIESCING, and the queue manager or connection is
    /// quiescing.
    pub(crate) fn check_quiescing(&self, conn: ConnId, asks: bool) -> Result<(), Reason> {
        if self.quiescing && asks {
            return Err(Reason::Q_MGR_QUIESCING);
        }
        match self.connections.get(&conn) {
            Some(connection) if connection.quiescing && asks => Err(Reason::CONNECTION_QUIESCING),
            _ => Ok(()),
        }
    }

    /// Sets the store's disk space state. Call this whenever it changes. While space is short, puts fail with
    /// 2192, and definitions and MQSET with 2071 (store.md#a-full-or-failing-disk). Everything that drains
    /// queues continues: gets, browses, commits (including those of earlier puts), back-outs, closes and
    /// DELETE.
    pub fn set_room(&mut self, room: Room) {
        self.room = room;
    }

    /// Notifies the caller with [`Effect::Arrived`] whenever a message becomes available on the local queue
    /// with this name, even if the queue is defined later or redefined. Returns whether the queue exists now.
    pub fn watch(&mut self, queue: &QName) -> bool {
        self.watched.insert(*queue);
        let Some(number) = self.directory.number(*queue) else { return false };
        let Some(local) = self.directory.local(number) else { return false };
        if local.index.len() > 0 {
            self.arrived.insert(number);
        }
        true
    }

    /// Stops the notifications for a queue.
    pub fn unwatch(&mut self, queue: &QName) {
        self.watched.remove(queue);
    }

    /// Returns the DEADQ, if it is set and names a local queue.
    pub fn dead_letter_queue(&self) -> Option<QName> {
        let name = QName::from(self.this.attributes.name(Attribute::DEADQ)?);
        self.directory.by_name(name).filter(|object| object.local.is_some()).map(|_| name)
    }

    /// Returns the queue manager's name.
    pub fn name(&self) -> QMgrName {
        self.settings.name
    }

    /// Returns the queue manager's character set.
    pub fn ccsid(&self) -> Ccsid {
        Ccsid(self.this.attributes.int(Attribute::CCSID).unwrap_or(Ccsid::LATIN_1.0))
    }

    /// Returns the attributes of a channel that the listener needs.
    pub fn channel(&self, name: &ChannelName) -> Option<ChannelView> {
        let definition = self.others.get(&(Space::Channel, Name::from(*name)))?;
        let int = |attribute| definition.attributes.int(attribute).unwrap_or_default();
        Some(ChannelView {
            name: *name,
            chltype: definition.kind.type_number()?,
            maxmsgl: int(Attribute::MAXMSGL),
            hbint: int(Attribute::HBINT),
            mcauser: definition.attributes.text(Attribute::MCAUSER).unwrap_or_default().to_owned(),
            sharecnv: int(Attribute::SHARECNV),
            maxinst: int(Attribute::MAXINST),
            maxinstc: int(Attribute::MAXINSTC),
            discint: int(Attribute::DISCINT),
            attributes: definition.attributes.clone(),
        })
    }

    /// Returns the status of every queue, in name order.
    pub fn queues(&self) -> impl Iterator<Item = QueueView> {
        self.directory.iter().map(|object| {
            let local = object.local.as_deref();
            QueueView {
                name: object.definition.queue_name(),
                q_type: object.definition.kind.type_number().unwrap_or_default(),
                transmission: object.facts.transmission,
                depth: local.map_or(0, Local::depth),
                uncommitted: local.map_or(0, Local::uncommitted),
                open_input: local.map_or(0, |local| local.open_input),
                open_output: local.map_or(0, |local| local.open_output),
                waiting: local.map_or(0, |local| local.waiting.len() as u64),
                expired: local.map_or(0, |local| local.expired),
            }
        })
    }

    /// Returns the number of connections.
    pub fn connections(&self) -> usize {
        self.connections.len()
    }

    /// Returns the number of stored messages that belong to no queue. They are found at startup and left
    /// untouched.
    pub fn orphans(&self) -> u64 {
        self.orphans
    }

    fn connect(&mut self, now: Now, conn: ConnId, connect: &Connect) -> Result<Answer, Reason> {
        if self.stopping {
            return Err(Reason::Q_MGR_STOPPING);
        }
        if self.quiescing {
            return Err(Reason::Q_MGR_QUIESCING);
        }
        if !connect.q_mgr.is_blank() && connect.q_mgr != self.settings.name {
            return Err(Reason::Q_MGR_NAME_ERROR);
        }
        if self.connections.len() >= self.settings.limits.connections_max {
            return Err(Reason::MAX_CONNS_LIMIT_REACHED);
        }
        if self.connections.contains_key(&conn) {
            return Err(Reason::ALREADY_CONNECTED);
        }
        let rights = match &connect.entrance {
            Entrance::Owner(rights) => *rights,
            // This is a new conversation on a socket that was opened before the channel stopped.
            Entrance::Channel(arrival) if self.is_channel_stopped(&arrival.channel) => {
                return Err(Reason::CHANNEL_NOT_AVAILABLE);
            }
            Entrance::Channel(arrival) => {
                let tls = self.tls_sessions.get(&conn).cloned();
                self.admit(connect, arrival, tls.as_deref()).ok_or(Reason::NOT_AUTHORIZED)?
            }
        };
        self.connections.insert(conn, Connection::new(connect, rights, now.wall_ms));
        let connected = Connected { q_mgr: self.settings.name, id: self.settings.id, ccsid: self.ccsid() };
        Ok(Answer::now(Reply::Connected(Box::new(connected))))
    }

    /// Adds the connection's application name to the pending refusals.
    fn name_refused(&mut self, conn: ConnId) {
        let Some(connection) = self.connections.get(&conn) else { return };
        for refused in &mut self.rules.refused {
            refused.appl_name = connection.appl_name;
        }
    }

    fn disconnect(&mut self, now: Now, conn: ConnId, batch: &mut Batch, out: &mut Vec<Effect>) -> Answer {
        self.drop_waits(conn);
        self.drop_reading(now, conn, batch, out);
        let answer = self.commit(now, conn, batch, out);
        self.close_all(now, conn, batch, out);
        self.tell_account(now, conn, Some(Ending::Normal));
        self.connections.remove(&conn);
        answer
    }

    /// Finishes a step. Puts event and trigger messages, writes the deletions of expired messages, and
    /// notifies the caller of available messages and refusals.
    pub(crate) fn finish(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        self.seen = now.instant;
        self.put_told(now, batch, out);
        if !self.triggers.is_idle() {
            self.trigger(now, batch, out);
        }
        if !batch.is_empty()
            && let Some(record) = self.ages.record(now)
        {
            let mut commit = Commit::default();
            commit.set(key::AGES, record);
            batch.commit(commit);
        }
        self.clean(batch);
        self.expired.write(&mut self.directory, &mut self.specials, batch);
        let unread = self.expired.tell();
        out.extend(unread.into_iter().map(|(id, place)| Effect::ReadExpired { id, place }));
        self.sweep_soon(now);
        self.tell_arrived(out);
        let refused = self.rules.refused.drain(..);
        out.extend(refused.map(|refused: Refused| Effect::Refused(Box::new(refused))));
    }

    /// Updates the change position of the queues in `dirty`. The record that deleted their messages is in
    /// this batch, or in the previous one if this batch is still empty. An empty batch never becomes durable.
    fn clean(&mut self, batch: &Batch) {
        let mut position = batch.position();
        if batch.is_empty() {
            position.batch = position.batch.saturating_sub(1);
        }
        for number in std::mem::take(&mut self.dirty) {
            if let Some(local) = self.directory.local_mut(number) {
                local.changed = local.changed.max(position);
            }
        }
    }

    pub(crate) fn tell_arrived(&mut self, out: &mut Vec<Effect>) {
        for number in std::mem::take(&mut self.arrived) {
            if let Some(object) = self.directory.get(number) {
                if self.drained.has(object) {
                    self.drained.arrived(number);
                }
                self.channels.arrived(number);
                out.push(Effect::Arrived { queue: object.definition.queue_name() });
            }
        }
    }

    pub(crate) fn resolver(&self) -> Resolver<'_> {
        let default_xmitq = self.this.attributes.name(Attribute::DEFXMITQ).unwrap_or_default();
        Resolver { directory: &self.directory, this: self.settings.name, default_xmitq: default_xmitq.into() }
    }

    /// Checks that there is disk space to write a definition (2071).
    pub(crate) fn may_define(&self) -> Result<(), Reason> {
        match self.room {
            Room::Enough => Ok(()),
            Room::Short => Err(Reason::STORAGE_NOT_AVAILABLE),
        }
    }

    /// Returns an integer attribute of the queue manager.
    pub(crate) fn number(&self, attribute: Attribute) -> i32 {
        self.this.attributes.int(attribute).unwrap_or_default()
    }

    /// Returns MAXUMSGS.
    pub(crate) fn unit_messages_max(&self) -> usize {
        self.number(Attribute::MAXUMSGS).try_into().unwrap_or_default()
    }

    /// Returns a unique MsgId: `AMQ `, the start of the queue manager's name, the store's start number (3
    /// bytes, because the store allows 2^24 starts) and a counter (5 bytes).
    pub(crate) fn new_msg_id(&mut self, start: u32) -> MsgId {
        self.unique += 1;
        let mut id = [b' '; 24];
        id[..4].copy_from_slice(b"AMQ ");
        id[4..16].copy_from_slice(&self.settings.name.0.as_bytes()[..12]);
        id[16..19].copy_from_slice(&start.to_be_bytes()[1..]);
        id[19..].copy_from_slice(&self.unique.to_be_bytes()[3..]);
        MsgId(id)
    }

    /// Reserves a base for MsgIds that a client generates itself. The client counts in the last two bytes,
    /// and the others are unique.
    fn reserve(&mut self, start: u32) -> Answer {
        // Setting the top bit avoids collisions, because the counter of `new_msg_id` never reaches it.
        const RESERVED: u32 = 0x80_0000;
        self.reserved = (self.reserved + 1) % RESERVED;
        let mut base = self.new_msg_id(start);
        base.0[19..22].copy_from_slice(&(RESERVED | self.reserved).to_be_bytes()[1..]);
        base.0[22..].fill(0);
        Answer::now(Reply::Reserved { base })
    }

    /// Returns the hash of a MsgId or CorrelId.
    pub(crate) fn tag(&self, id: &[u8; 24]) -> u64 {
        hash(self.hash_key, id)
    }

    /// Returns a unique object number. Numbers are reserved durably in blocks, so that a temporary dynamic
    /// queue needs no record. The caller must always add `commit` to the batch, because later numbers may
    /// depend on its reservation.
    pub(crate) fn new_number(&mut self, commit: &mut Commit) -> u64 {
        const RESERVE: u64 = 1_000;
        let number = self.next_number;
        self.next_number += 1;
        if self.next_number > self.numbers_reserved {
            self.numbers_reserved = number + RESERVE;
            commit.set(key::NUMBER, self.numbers_reserved.to_le_bytes().to_vec());
        }
        number
    }

    /// Returns the position that must be durable before a response may show this queue's definition and
    /// messages.
    pub(crate) fn position_of(&self, number: u64) -> Option<Position> {
        let object = self.directory.get(number)?;
        let changed = object.local.as_ref().map_or(Position::default(), |local| local.changed);
        needs(object.position.max(changed))
    }

    /// Returns the kind of the queue with this name.
    pub(crate) fn kind_of(&self, name: QName) -> Option<ObjectKind> {
        self.directory.by_name(name).map(|object| object.definition.kind)
    }
}

/// A reply, with the journal position that must be durable before it is sent.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) needs: Option<Position>,
    pub(crate) reply: Reply,
}

impl Answer {
    /// Creates a response that can be sent immediately.
    pub(crate) fn now(reply: Reply) -> Self {
        Self { needs: None, reply }
    }

    pub(crate) fn at(needs: Option<Position>, reply: Reply) -> Self {
        Self { needs, reply }
    }
}

/// Returns the position of the batch, or `None` if it is empty, because an empty batch never becomes durable.
pub(crate) fn written(batch: &Batch) -> Option<Position> {
    (!batch.is_empty()).then(|| batch.position())
}

pub(crate) fn failed(reason: Reason) -> Reply {
    Reply::Plain { cc: CompCode::FAILED, reason }
}

pub(crate) fn done() -> Reply {
    Reply::Plain { cc: CompCode::OK, reason: Reason::NONE }
}
