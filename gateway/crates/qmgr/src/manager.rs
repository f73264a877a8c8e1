//! The [`QueueManager`] type: its state, and the entry points for calls, timeouts and shutdown.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use mq_wire::{Ccsid, ChannelName, CompCode, GetOptions, ObjectName, QMgrName, QName, Reason, UserId};
use mqsc::{Attribute, Name, Namespace, ObjectKind};
use store::{Batch, Commit, DiskSpace, Id, Position, UnitId};

use crate::admin::running::RunningObjects;
use crate::authority::{AccessRefusal, Rules};
use crate::channels::Channels;
use crate::drain::DrainSet;
use crate::local::{ChannelView, LocalUnitOfWork, LockOwner, QueueView};
use crate::monitoring::events::{CallTarget, Event, PendingEvent, Qualifier};
use crate::monitoring::settings::MonitoringSettings;
use crate::monitoring::statistics::{DisconnectType, Statistics};
use crate::mqi::connection::Connection;
use crate::mqi::get::GetCall;
use crate::mqi::put::PutExtras;
use crate::mqi::read_first::PendingRead;
use crate::mqi::scan::ScanScheduler;
use crate::mqi::verb::{
    CallExtras, CallId, ConnId, Connect, ConnectResponse, ConnectionKind, Effect, Now, Reply, Verb,
};
use crate::mqi::waiting::{Turn, Waiter};
use crate::object::resolve::Resolver;
use crate::object::{Definition, key};
use crate::queue::ages::MessageAgeTracker;
use crate::queue::clearing::ClearedMessages;
use crate::queue::delayed::DelayedMessages;
use crate::queue::extra_attributes::ExtraAttributeTable;
use crate::queue::hash::hash;
use crate::queue::held::HeldMessageTable;
use crate::queue::sweep::ExpirySweep;
use crate::queue::{Directory, ExpiredMessages, LocalQueue, position_to_await};
use crate::settings::Settings;
use crate::trigger::Triggers;

/// The queue manager. See the [crate documentation](crate) for an overview.
#[derive(Debug)]
pub struct QueueManager {
    pub(crate) settings: Settings,
    /// The key for the hashes in the index and in the store.
    pub(crate) hash_key: [u64; 2],
    pub(crate) qmgr_definition: Definition,
    pub(crate) qmgr_definition_position: Position,
    pub(crate) directory: Directory,
    /// The definitions of all objects other than queues.
    pub(crate) other_definitions: BTreeMap<(Namespace, Name), Definition>,
    pub(crate) connections: BTreeMap<ConnId, Connection>,
    /// The number of handles that all connections have open.
    pub(crate) open_handles: usize,
    /// The times at which the connections of stopped channels will be broken.
    pub(crate) grace_periods: BTreeSet<(Instant, ConnId)>,
    /// The connections that an operator has stopped, kept until their sockets close.
    pub(crate) stopped_connections: BTreeSet<ConnId>,
    /// The TLS sessions of client connections.
    pub(crate) tls_sessions: BTreeMap<ConnId, std::sync::Arc<crate::TlsSession>>,
    /// The sockets of client connections.
    pub(crate) client_sockets: BTreeMap<ConnId, std::sync::Arc<crate::ClientSocket>>,
    /// The caller's open units of work ([`crate::local`]).
    pub(crate) units: BTreeMap<UnitId, LocalUnitOfWork>,
    /// All messages that are temporarily held off their queues.
    pub(crate) held: HeldMessageTable,
    /// The messages that are locked through [`crate::local`].
    pub(crate) locks: BTreeSet<(LockOwner, Id)>,
    /// The deadlines of waiting gets.
    pub(crate) deadlines: BTreeSet<(Instant, u64, Turn)>,
    pub(crate) next_waiter_seq: Turn,
    /// The next object number. `numbers_reserved` is the limit up to which numbers are durably reserved.
    pub(crate) next_number: u64,
    pub(crate) numbers_reserved: u64,
    /// The counter in generated MsgIds and queue names. See [`QueueManager::seed_ids`].
    pub(crate) id_counter: u64,
    pub(crate) expired: ExpiredMessages,
    pub(crate) delayed: DelayedMessages,
    pub(crate) scans: ScanScheduler,
    /// The gets that have taken a message and are waiting for its record to be read.
    pub(crate) pending_reads: BTreeMap<(ConnId, CallId), PendingRead>,
    /// The time at which the first co-operative browse mark expires, for each queue.
    pub(crate) mark_deadlines: BTreeSet<(Instant, u64)>,
    /// The rarely used message attributes that are stored apart from the index entries.
    pub(crate) extra_attributes: ExtraAttributeTable,
    /// The running listeners, services and channel initiators.
    pub(crate) running: RunningObjects,
    /// The pending trigger messages and trigger checks.
    pub(crate) triggers: Triggers,
    pub(crate) channels: Channels,
    /// The authorization records.
    pub(crate) rules: Rules,
    /// The names of the queues that the caller watches, whether or not they exist.
    pub(crate) watched: BTreeSet<QName>,
    /// The queues that the caller drains by generic name.
    pub(crate) drain_set: DrainSet,
    /// The transmission queue that overrides name resolution for the current call. See [`Self::divert`].
    pub(crate) xmitq_override: Option<QName>,
    /// The watched queues on which a message has become available since the last notification.
    pub(crate) queues_with_arrivals: BTreeSet<u64>,
    /// The queues from which messages were deleted while no write batch was available. The next call records
    /// the journal position of that change.
    pub(crate) dirty: BTreeSet<u64>,
    /// The start time, in wall clock milliseconds since 1970.
    pub(crate) started_ms: u64,
    pub(crate) quiescing: bool,
    pub(crate) stopping: bool,
    /// Whether the store has enough disk space for new messages.
    pub(crate) disk_space: DiskSpace,
    pub(crate) sweep: ExpirySweep,
    /// The cleared messages that still have to be deleted. `clear_at` is the time of the next step.
    pub(crate) clearing: ClearedMessages,
    pub(crate) clear_at: Option<Instant>,
    /// The id of the newest message since the start.
    pub(crate) highest_id: Id,
    /// The number of messages in the store that belong to no queue.
    pub(crate) orphans: u64,
    /// Whether the command server is running.
    pub(crate) command_server_running: bool,
    pub(crate) undelivered_counters: crate::monitoring::tally::UndeliveredCounters,
    /// The event, statistics and accounting messages to put at the end of this step.
    pub(crate) pending_events: Vec<PendingEvent>,
    pub(crate) monitoring: MonitoringSettings,
    pub(crate) statistics: Statistics,
    pub(crate) ages: MessageAgeTracker,
    /// The user who issued the next command, if it arrived in a message.
    pub(crate) command_user: Option<UserId>,
    /// The time at which the queue manager last handled a call or timeout.
    pub(crate) last_step: Instant,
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
    #[expect(clippy::too_many_arguments, reason = "takes the call's parameters and both output buffers")]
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
        self.update_dirty_positions(batch);
        let (delay_ms, is_listener) = (extras.delay_ms, extras.listener_round.is_some());
        let (target, call_kind) = (CallTarget::from_verb(&verb), self.classify_call(conn, &verb));
        let result = match verb {
            Verb::Connect(connect) => self.connect(now, conn, &connect),
            _ if self.stopped_connections.contains(&conn) => Err(Reason::CONNECTION_BROKEN),
            _ if !self.connections.contains_key(&conn) => Err(Reason::HCONN_ERROR),
            Verb::Disconnect => Ok(self.disconnect(now, conn, batch, out)),
            _ if self.stopping => Err(Reason::Q_MGR_STOPPING),
            Verb::Open(request) => self.open(now, conn, *request, extras.selector, batch),
            Verb::Close { handle, options } => self.close(now, conn, handle, options, batch, out),
            Verb::Put(request) => {
                self.put(now, conn, *request, PutExtras { file: None, delay_ms }, batch, out)
            }
            Verb::PutFile(request, file) => {
                self.put(now, conn, *request, PutExtras { file: Some(file), delay_ms }, batch, out)
            }
            Verb::Put1(request) => {
                self.put1(now, conn, *request, PutExtras { file: None, delay_ms }, batch, out)
            }
            Verb::Put1File(request, file) => {
                self.put1(now, conn, *request, PutExtras { file: Some(file), delay_ms }, batch, out)
            }
            Verb::Get(request) => {
                let get = GetCall { conn, call, request: &request, extras: &extras };
                match self.get(now, get, None, batch, out) {
                    Ok(None) => return self.finish_step(now, batch, out),
                    Ok(Some(response)) => Ok(response),
                    Err(reason) => Err(reason),
                }
            }
            Verb::Inquire { handle, selectors, int_count, char_length } => {
                self.inquire(conn, handle, &selectors, int_count, char_length)
            }
            Verb::Set(request) => self.set(now, conn, &request, batch, out),
            Verb::Reserve => Ok(self.reserve_id_base(batch.start())),
            Verb::Commit => Ok(self.commit(now, conn, batch, out)),
            Verb::Back => Ok(self.handle_mqback(now, conn, batch, out)),
        };
        let result = result.map_err(|reason| self.reason_for_client(conn, is_listener, reason));
        self.count_call(
            conn,
            call_kind,
            result.as_ref().map(|response| &response.reply).map_err(|reason| *reason),
        );
        if let Err(reason) = &result {
            self.add_appl_name_to_refusals(conn);
            self.raise_failed_call_event(conn, target, *reason);
            if *reason == Reason::HANDLE_NOT_AVAILABLE {
                self.warn_of_handle_limit(now, conn, out);
            }
        }
        let response = result.unwrap_or_else(|reason| Response::immediate(failure_reply(reason)));
        out.push(Effect::Answer { conn, call, needs: response.after_durable, reply: response.reply });
        self.finish_step(now, batch, out);
    }

    /// Handles a closed socket. Backs out the connection's unit of work, closes its handles and drops its
    /// waiting gets.
    pub fn closed(&mut self, now: Now, conn: ConnId, batch: &mut Batch, out: &mut Vec<Effect>) {
        self.drop_waiting_gets(conn);
        self.cancel_reads(now, conn, batch, out);
        self.back_out(now, conn, batch, out);
        self.close_all(now, conn, batch, out);
        self.publish_accounting(now, conn, Some(DisconnectType::Implicit));
        self.connections.remove(&conn);
        self.stopped_connections.remove(&conn);
        self.tls_sessions.remove(&conn);
        self.client_sockets.remove(&conn);
        self.finish_step(now, batch, out);
    }

    /// Returns when [`Self::handle_timeout`] must next be called.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let wait = self.deadlines.first().map(|(deadline, ..)| *deadline);
        let marks = self.mark_deadlines.first().map(|(at, _)| *at);
        let channel = self.channels.next_retry();
        let events = (!self.pending_events.is_empty()).then_some(self.last_step);
        // Pending trigger checks are due immediately, so use a time in the past.
        let triggers = (!self.triggers.is_idle()).then_some(self.triggers.started);
        let Statistics { due, accounting_due, .. } = self.statistics;
        let grace = self.grace_periods.first().map(|(at, _)| *at);
        let others = [events, triggers, due, accounting_due, channel, grace];
        [wait, marks, self.sweep.next_step, self.clear_at, self.delayed.next_check]
            .into_iter()
            .chain(others)
            .flatten()
            .min()
    }

    /// Runs everything that is due: wait and mark timeouts, delayed messages, statistics, the expiry sweep,
    /// queue clearing, channel retries and the grace periods of stopped clients.
    pub fn handle_timeout(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        while let Some((_, number, turn)) =
            self.deadlines.first().copied().filter(|(at, ..)| *at <= now.instant)
        {
            self.deadlines.pop_first();
            self.on_wait_timeout(number, turn, out);
        }
        if self.delayed.next_check.is_some_and(|at| at <= now.instant) {
            self.release_due(now, batch, out);
        }
        self.end_grace_periods(now, batch, out);
        self.expire_marks(now, batch, out);
        self.publish_due_statistics(now);
        if self.sweep.next_step.is_some_and(|at| at <= now.instant) {
            self.sweep(now);
        }
        if self.clear_at.is_some_and(|at| at <= now.instant) {
            self.clear_step(now, batch);
        }
        if self.channels.next_retry().is_some_and(|at| at <= now.instant) {
            self.retry_due_channels(now, batch, out);
        }
        self.finish_step(now, batch, out);
    }

    /// Begins a controlled shutdown, in which new connections are refused. Calls with a FAIL_IF_QUIESCING
    /// option fail with 2161, including waiting gets. Other calls continue, so that applications can finish.
    pub fn quiesce(&mut self, out: &mut Vec<Effect>) {
        self.raise_stop_event(Qualifier::QueueManagerQuiescing);
        self.quiescing = true;
        let fails_if_quiescing = |waiter: &Waiter| waiter.plan.has_option(GetOptions::FAIL_IF_QUIESCING);
        self.fail_waiting_gets_if(|waiter, _| fails_if_quiescing(waiter), Reason::Q_MGR_QUIESCING, out);
    }

    /// Like [`Self::quiesce`], for one connection. Its calls fail with 2202.
    pub fn quiesce_connection(&mut self, conn: ConnId, out: &mut Vec<Effect>) {
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        connection.quiescing = true;
        let fails_if_quiescing =
            |waiter: &Waiter| waiter.conn == conn && waiter.plan.has_option(GetOptions::FAIL_IF_QUIESCING);
        self.fail_waiting_gets_if(|waiter, _| fails_if_quiescing(waiter), Reason::CONNECTION_QUIESCING, out);
    }

    /// Stops the queue manager immediately. All waiting gets fail with 2162, as does every later call but
    /// MQDISC.
    pub fn stopping(&mut self, out: &mut Vec<Effect>) {
        self.raise_stop_event(Qualifier::QueueManagerStopping);
        (self.quiescing, self.stopping) = (true, true);
        self.fail_waiting_gets_by_route(|_| true, Reason::Q_MGR_STOPPING, out);
    }

    /// Raises the queue manager's stop event, once.
    fn raise_stop_event(&mut self, qualifier: Qualifier) {
        if !self.quiescing {
            self.raise_event(Event::new(Attribute::STRSTPEV, Reason::Q_MGR_NOT_ACTIVE).qualified(qualifier));
        }
    }

    /// Fails with 2161 or 2202 if the call has FAIL_IF_QUIESCING, and the queue manager or connection is
    /// quiescing.
    pub(crate) fn check_quiescing(&self, conn: ConnId, fails_if_quiescing: bool) -> Result<(), Reason> {
        if self.quiescing && fails_if_quiescing {
            return Err(Reason::Q_MGR_QUIESCING);
        }
        match self.connections.get(&conn) {
            Some(connection) if connection.quiescing && fails_if_quiescing => {
                Err(Reason::CONNECTION_QUIESCING)
            }
            _ => Ok(()),
        }
    }

    /// Sets the store's disk space state. Call this whenever it changes. While space is short, puts fail with
    /// 2192, and definitions and MQSET with 2071 (store.md#a-full-or-failing-disk). Everything that drains
    /// queues continues: gets, browses, commits (including those of earlier puts), back-outs, closes and
    /// DELETE.
    pub fn set_disk_space(&mut self, disk_space: DiskSpace) {
        self.disk_space = disk_space;
    }

    /// Notifies the caller with [`Effect::Arrived`] whenever a message becomes available on the local queue
    /// with this name, even if the queue is defined later or redefined. Returns whether the queue exists now.
    pub fn watch(&mut self, queue: &QName) -> bool {
        self.watched.insert(*queue);
        let Some(number) = self.directory.number(*queue) else { return false };
        let Some(local) = self.directory.local(number) else { return false };
        if local.index.len() > 0 {
            self.queues_with_arrivals.insert(number);
        }
        true
    }

    /// Stops the notifications for a queue.
    pub fn unwatch(&mut self, queue: &QName) {
        self.watched.remove(queue);
    }

    /// Returns the DEADQ, if it is set and names a local queue.
    pub fn dead_letter_queue(&self) -> Option<QName> {
        let name = QName::from(self.qmgr_definition.attributes.name(Attribute::DEADQ)?);
        self.directory.by_name(name).filter(|object| object.local.is_some()).map(|_| name)
    }

    /// Returns the queue manager's name.
    pub fn name(&self) -> QMgrName {
        self.settings.name
    }

    /// Returns the queue manager's character set.
    pub fn ccsid(&self) -> Ccsid {
        Ccsid(self.qmgr_definition.attributes.int(Attribute::CCSID).unwrap_or(Ccsid::LATIN_1.0))
    }

    /// Returns the attributes of a channel that the listener needs.
    pub fn channel(&self, name: &ChannelName) -> Option<ChannelView> {
        let definition = self.other_definitions.get(&(Namespace::Channel, Name::from(*name)))?;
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

    /// Returns the number of expired messages that have left their queues, but are still in the store.
    #[doc(hidden)]
    pub fn undeleted_expired_count(&self) -> usize {
        self.expired.count()
    }

    /// Returns the status of every queue, in name order.
    pub fn queues(&self) -> impl Iterator<Item = QueueView> {
        self.directory.iter().map(|object| {
            let local = object.local.as_deref();
            QueueView {
                name: object.definition.queue_name(),
                q_type: object.definition.kind.type_number().unwrap_or_default(),
                transmission: object.attrs.transmission,
                depth: local.map_or(0, LocalQueue::depth),
                uncommitted: local.map_or(0, LocalQueue::uncommitted),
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

    fn connect(&mut self, now: Now, conn: ConnId, connect: &Connect) -> Result<Response, Reason> {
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
            ConnectionKind::Owner(rights) => *rights,
            // This is a new conversation on a socket that was opened before the channel stopped.
            ConnectionKind::Channel(origin) if self.is_channel_stopped(&origin.channel) => {
                return Err(Reason::CHANNEL_NOT_AVAILABLE);
            }
            ConnectionKind::Channel(origin) => {
                let tls = self.tls_sessions.get(&conn).cloned();
                self.admit(connect, origin, tls.as_deref()).ok_or(Reason::NOT_AUTHORIZED)?
            }
        };
        self.connections.insert(conn, Connection::new(connect, rights, now.wall_ms));
        let connected =
            ConnectResponse { q_mgr: self.settings.name, id: self.settings.id, ccsid: self.ccsid() };
        Ok(Response::immediate(Reply::Connected(Box::new(connected))))
    }

    /// Adds the connection's application name to the pending refusals.
    fn add_appl_name_to_refusals(&mut self, conn: ConnId) {
        let Some(connection) = self.connections.get(&conn) else { return };
        for refusal in &mut self.rules.refusals {
            refusal.appl_name = connection.appl_name;
        }
    }

    fn disconnect(&mut self, now: Now, conn: ConnId, batch: &mut Batch, out: &mut Vec<Effect>) -> Response {
        self.drop_waiting_gets(conn);
        self.cancel_reads(now, conn, batch, out);
        let response = self.commit(now, conn, batch, out);
        self.close_all(now, conn, batch, out);
        self.publish_accounting(now, conn, Some(DisconnectType::Normal));
        self.connections.remove(&conn);
        response
    }

    /// Runs at the end of every call or timeout. Puts event and trigger messages, writes the deletions of
    /// expired messages, and notifies the caller of available messages and refusals.
    pub(crate) fn finish_step(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<Effect>) {
        self.last_step = now.instant;
        self.put_pending_events(now, batch, out);
        if !self.triggers.is_idle() {
            self.process_triggers(now, batch, out);
        }
        if !batch.is_empty()
            && let Some(record) = self.ages.encode_if_due(now)
        {
            let mut commit = Commit::default();
            commit.set(key::AGES, record);
            batch.commit(commit);
        }
        self.update_dirty_positions(batch);
        self.expired.write_deletions(&mut self.directory, &mut self.extra_attributes, batch);
        let read_requests = self.expired.take_read_requests();
        out.extend(
            read_requests.into_iter().map(|(id, location)| Effect::ReadExpired { id, place: location }),
        );
        self.schedule_immediate_sweep(now);
        self.notify_arrivals(out);
        let refusal = self.rules.refusals.drain(..);
        out.extend(refusal.map(|refusal: AccessRefusal| Effect::Refused(Box::new(refusal))));
    }

    /// Updates the change position of the queues in `dirty`. The record that deleted their messages is in
    /// this batch, or in the previous one if this batch is still empty. An empty batch never becomes durable.
    fn update_dirty_positions(&mut self, batch: &Batch) {
        let mut position = batch.position();
        if batch.is_empty() {
            position.batch = position.batch.saturating_sub(1);
        }
        for number in std::mem::take(&mut self.dirty) {
            if let Some(local) = self.directory.local_mut(number) {
                local.last_change_position = local.last_change_position.max(position);
            }
        }
    }

    pub(crate) fn notify_arrivals(&mut self, out: &mut Vec<Effect>) {
        for number in std::mem::take(&mut self.queues_with_arrivals) {
            if let Some(object) = self.directory.get(number) {
                if self.drain_set.contains(object) {
                    self.drain_set.mark_ready(number);
                }
                self.channels.mark_ready(number);
                out.push(Effect::Arrived { queue: object.definition.queue_name() });
            }
        }
    }

    /// Returns the default transmission queue (DEFXMITQ), unless a channel is defined to send its messages.
    #[doc(hidden)]
    pub fn default_transmission_queue_without_channel(&self) -> Option<ObjectName> {
        let queue =
            self.qmgr_definition.attributes.name(Attribute::DEFXMITQ).filter(|name| !name.is_blank())?;
        let mut definitions = self.other_definitions.values();
        definitions.all(|other| other.attributes.name(Attribute::XMITQ) != Some(queue)).then_some(queue)
    }

    pub(crate) fn resolver(&self) -> Resolver<'_> {
        let default_xmitq = self.qmgr_definition.attributes.name(Attribute::DEFXMITQ).unwrap_or_default();
        Resolver {
            directory: &self.directory,
            local_q_mgr: self.settings.name,
            default_xmitq: default_xmitq.into(),
        }
    }

    /// Checks that there is disk space to write a definition (2071).
    pub(crate) fn check_space_for_definition(&self) -> Result<(), Reason> {
        match self.disk_space {
            DiskSpace::Enough => Ok(()),
            DiskSpace::Short => Err(Reason::STORAGE_NOT_AVAILABLE),
        }
    }

    /// Returns an integer attribute of the queue manager.
    pub(crate) fn int_attribute(&self, attribute: Attribute) -> i32 {
        self.qmgr_definition.attributes.int(attribute).unwrap_or_default()
    }

    /// Returns MAXUMSGS.
    pub(crate) fn unit_messages_max(&self) -> usize {
        self.int_attribute(Attribute::MAXUMSGS).try_into().unwrap_or_default()
    }

    /// Returns the hash of a MsgId or CorrelId.
    pub(crate) fn hash_id(&self, id: &[u8; 24]) -> u64 {
        hash(self.hash_key, id)
    }

    /// Returns a unique object number. Numbers are reserved durably in blocks, so that a temporary dynamic
    /// queue needs no record. The caller must always add `commit` to the batch, because later numbers may
    /// depend on its reservation.
    pub(crate) fn new_object_number(&mut self, commit: &mut Commit) -> u64 {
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
    pub(crate) fn required_position(&self, number: u64) -> Option<Position> {
        let object = self.directory.get(number)?;
        let changed = object.local.as_ref().map_or(Position::default(), |local| local.last_change_position);
        position_to_await(object.position.max(changed))
    }

    /// Returns the kind of the queue with this name.
    pub(crate) fn queue_kind(&self, name: QName) -> Option<ObjectKind> {
        self.directory.by_name(name).map(|object| object.definition.kind)
    }
}

/// A reply, with the journal position that must be durable before it is sent.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) after_durable: Option<Position>,
    pub(crate) reply: Reply,
}

impl Response {
    /// Creates a response that can be sent immediately.
    pub(crate) fn immediate(reply: Reply) -> Self {
        Self { after_durable: None, reply }
    }

    pub(crate) fn deferred(after_durable: Option<Position>, reply: Reply) -> Self {
        Self { after_durable, reply }
    }
}

/// Returns the position of the batch, or `None` if it is empty, because an empty batch never becomes durable.
pub(crate) fn written_position(batch: &Batch) -> Option<Position> {
    (!batch.is_empty()).then(|| batch.position())
}

pub(crate) fn failure_reply(reason: Reason) -> Reply {
    Reply::Plain { cc: CompCode::FAILED, reason }
}

pub(crate) fn success_reply() -> Reply {
    Reply::Plain { cc: CompCode::OK, reason: Reason::NONE }
}
