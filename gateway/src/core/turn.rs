//! One iteration of the core's event loop: receives pending commands, applies them, submits the batch and
//! dispatches the responses.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mq_wire::Reason;
use mqe::area::{Area, AreaEffect, PutCheck};
use mqe::outbox::Outbox;
use qmgr::{CallExtras, CallId, ConnId, Effect, QueueManager};
use store::{Batch, Id, Place, Position, Store, StoreError};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::channels::{self, ToChannels};
use super::command::{ChannelTerms, Command, LockedBody, MqscResult, ToDevice, ToMq};
use super::delivery::dropped_reports::DroppedReports;
use super::delivery::outbox::{NextBatch, Targets};
use super::delivery::remote::Remotes;
use super::delivery::tokens::Tokens;
use super::devices::moving::Links;
use super::handle::{CoreHandle, Generation};
use super::lanes::{self, LaneSender, Lanes};
use super::newest;
use super::operator::walk::{Walk, Walks};
use super::storage::cold::{Cold, ColdCounts};
use super::storage::downtime::LastWrite;
use super::storage::durable::Durable;
use super::storage::enrolment_times::EnrolmentTimes;
use super::storage::history::PART_EVENTS;
use super::storage::read_first::Reads;
use super::storage::recovery::{Lasting, Machines, Made, Recoveries};
use super::storage::space::Space;
use super::storage::uptime::Uptime;
use super::wiring::Wiring;
use crate::clock::{self, Moment};
use crate::core::BatchLimits;
use crate::net::DESCRIPTORS;

/// Bytes at which a batch is handed over although the one before it is still being written.
const BATCH_BYTES_FULL: usize = 1024 * 1024;

/// Commands after which a turn ends although more wait, so that answers leave.
const TURN_COMMANDS_MAX: usize = 1024;

/// Batches that may be with the committer: one is written while a full one waits.
const BATCHES_IN_FLIGHT_MAX: usize = 2;

/// Damaged messages that status remembers.
const DAMAGED_MAX: usize = 100;

/// How long a batch gathers in which nothing is waited for: puts in units of work, non-persistent messages. Each sync
/// costs about as much as twenty round trips, and who commits hands the batch over at once.
const GATHER: Duration = Duration::from_millis(3);

/// How often the store may take a checkpoint.
const MAINTAIN_EVERY: Duration = Duration::from_secs(1);

/// MQCHT_SVRCONN.
const SVRCONN: i32 = 7;

/// Queue manager, area and store, and whoever waits for their answers.
#[derive(Debug)]
pub(crate) struct Core {
    pub(super) store: Box<dyn Store>,
    pub(crate) queue_manager: QueueManager,
    pub(super) area: Area,
    pub(super) tokens: Tokens,
    pub(super) remotes: Remotes,
    pub(super) outbox: Outbox,
    pub(super) targets: Targets,
    /// Taken by [`Core::run`].
    pub(super) lanes: Option<Lanes<Command>>,
    generation: Arc<Generation>,
    durable: Durable,
    pub(super) mq: HashMap<ConnId, mpsc::UnboundedSender<ToMq>>,
    /// Answers that leave when what they need is on disk. They wait here, so that a connection is woken once for each,
    /// and only for its own.
    pub(super) waiting: Vec<(ConnId, ToMq)>,
    /// What was on disk when they were last looked at.
    pub(super) let_go: Position,
    /// The last batch that is with the store.
    submitted: Position,
    pub(super) dropped_reports: DroppedReports,
    pub(super) devices: HashMap<mqe::ConnId, mpsc::UnboundedSender<Box<ToDevice>>>,
    maintained: Instant,
    last_write: LastWrite,
    pub(super) enrolment_times: EnrolmentTimes,
    uptime: Uptime,
    /// What is on disk, and since when nothing more has reached it although batches were in flight.
    pub(super) synced: (Position, Instant),
    jumps_followed: u64,
    stopped: bool,
    pub(super) space: Space,
    pub(super) walks: Walks,
    pub(super) inspector: super::operator::inspect::Inspector,
    pub(super) cold: Cold,
    /// Whether the store could serve loads when it was last asked.
    pub(super) index_is_ready: bool,
    pub(super) reads: Reads,
    /// Why the dead-letter queue refused the last letter, for status; none if it took it.
    pub(super) letters_refused: Option<Reason>,
    /// The message whose pending report or dead letter was refused last, and why.
    pub(super) pending_refused: Option<(Id, Reason)>,
    /// Message channels that wait for messages.
    pub(super) channels: channels::Waiting,
    pub(super) links: Links,
    pub(super) wiring: Wiring,
    pub(super) lasting: Lasting,
}

/// Where the answer to a lock goes.
pub(super) type LockAnswer = oneshot::Sender<Result<Vec<LockedBody>, Reason>>;

/// Where the next batch of an outbox goes: number, entries with their lanes and whether devices wait for them, and when more
/// is due.
pub(super) type OutboxAnswer =
    (oneshot::Sender<NextBatch>, u64, Vec<(Id, Place, u64, bool)>, Option<Instant>);

/// What one turn makes: the batch, and what is to be said when it is handed over.
#[derive(Debug)]
pub(super) struct Turn {
    pub(super) now: Moment,
    pub(super) batch: Batch,
    pub(super) mq: Vec<Effect>,
    /// Of these so many do not leave at once.
    looked_at: usize,
    pub(super) area: Vec<AreaEffect>,
    /// Bodies that are wanted: they can be had when the batch is with the store.
    pub(super) locked: Vec<(LockAnswer, Vec<qmgr::Locked>)>,
    /// The same, of message channels.
    pub(super) channels: Vec<(channels::NextAnswer, qmgr::ChannelBatch)>,
    /// The same, of entries of outboxes.
    pub(super) outbox: Vec<OutboxAnswer>,
    /// Puts whose clients do not wait: what is answered next waits for the disk.
    pub(super) unawaited: HashSet<(ConnId, CallId)>,
    /// When it began.
    begun: Instant,
    /// Something in it may be waited for, or counts on being written soon; else it may gather for a while.
    pub(super) hurry: bool,
    /// Messages were moved in it: they can be read when it is with the store.
    pub(super) moved: bool,
}

impl Turn {
    pub(super) fn qmgr_now(&self) -> qmgr::Now {
        qmgr::Now { wall_ms: self.now.wall_ms, instant: self.now.instant }
    }

    pub(super) fn mqe_now(&self) -> mqe::Now {
        mqe::Now { wall_ms: self.now.wall_ms, instant: self.now.instant }
    }
}

impl Core {
    /// The first generation.
    pub(super) fn new(made: Made, durable: Durable, wiring: Wiring) -> Self {
        Self::of_generation(made, durable, wiring, None)
    }

    /// A generation, with what the one before has left.
    pub(super) fn of_generation(
        made: Made,
        durable: Durable,
        wiring: Wiring,
        lasting: Option<Lasting>,
    ) -> Self {
        let Made {
            store,
            machines: Machines { queue_manager, area, outbox, .. },
            tokens,
            remotes,
            targets,
            last_write,
            enrolment_times,
            uptime,
            dropped_reports,
            ..
        } = made;
        let (sender, lanes) = lanes::lanes();
        let space = Space::new();
        let generation = Arc::new(Generation {
            lanes: sender,
            durable: durable.clone(),
            ended: CancellationToken::new(),
            body_files: store.body_files(),
            room: space.watch(),
            audit: wiring.audit.clone(),
            lease: wiring.lease.clone(),
            services: queue_manager.starts_services(),
        });
        let now = clock::now().instant;
        let lasting = lasting.unwrap_or_else(|| Lasting {
            generations: newest::channel(Arc::clone(&generation)).0,
            started: now,
            parked_why: None,
            damaged: BTreeMap::new(),
            recoveries: Recoveries::default(),
            cold: ColdCounts::default(),
            history: None,
            apply_us: store::Histogram::default(),
        });
        lasting.generations.change(|newest| *newest = Arc::clone(&generation));
        Self {
            store,
            queue_manager,
            area,
            tokens,
            remotes,
            outbox,
            targets: targets.only(&wiring.outboxes),
            lanes: Some(lanes),
            generation,
            durable,
            mq: HashMap::new(),
            waiting: Vec::new(),
            let_go: Position::default(),
            submitted: Position::default(),
            dropped_reports,
            devices: HashMap::new(),
            maintained: now,
            last_write,
            enrolment_times,
            uptime,
            synced: (Position::default(), now),
            jumps_followed: clock::jumps_followed(),
            stopped: false,
            space,
            walks: Walks::new(),
            inspector: Default::default(),
            cold: Cold::default(),
            index_is_ready: true,
            reads: Reads::new(),
            letters_refused: None,
            pending_refused: None,
            channels: channels::Waiting::default(),
            links: Links::default(),
            wiring,
            lasting,
        }
    }

    /// The way into the core for the tasks around it.
    pub(crate) fn handle(&self) -> CoreHandle {
        CoreHandle::new(self.lasting.generations.receiver())
    }

    /// Applies commands until the last one, or until the journal fails: then it says why. All that waits in the lanes
    /// ends with this.
    pub(super) async fn run(&mut self) -> Option<Arc<StoreError>> {
        let mut lanes = self.lanes.take()?;
        let announcer = Arc::clone(&self.wiring.announcer);
        let mut said = std::pin::pin!(announcer.said());
        let mut alarm = clock::Alarm::new();
        let mut turn: Option<Turn> = None;
        while !self.stopped {
            // Where somebody waits, or the committer is at work, the end of the batch before is what is waited for.
            let gathers = |turn: &&Turn| turn.mq.is_empty() && self.store.in_flight() == 0;
            let gather = turn.as_ref().filter(gathers).map(|turn| turn.begun + GATHER);
            let offload = self.next_offload().filter(|_| turn.is_none());
            let timeout = [self.next_timeout(), gather, offload].into_iter().flatten().min();
            // A full batch waits for the committer: what comes meanwhile waits in the lanes.
            let full = turn.as_ref().is_some_and(|turn| turn.batch.bytes() >= BATCH_BYTES_FULL);
            tokio::select! {
                biased;
                () = &mut said => said.set(announcer.said()),
                ready = lanes.ready(), if !full => if !ready { break },
                () = tokio::task::yield_now(), if !self.walks.is_empty() => {}
                () = alarm.until(timeout) => {}
            }
            if let Some(error) = self.durable.failure() {
                // Before the lanes end, so that whoever finds them closed knows why.
                self.generation.ended.cancel();
                return Some(error);
            }
            let fresh = turn.is_none();
            let mut current = turn.take().unwrap_or_else(|| self.begin());
            current.now = clock::now();
            self.area.set_wall_clock(current.now.wall_ms);
            self.look_at_room();
            // First in a new batch, so that it has its share however much waits.
            let compacted = fresh && announcer.take_turn_wanted();
            if compacted {
                self.compact(&mut current);
            }
            let mut applied = 0;
            while applied < TURN_COMMANDS_MAX && current.batch.bytes() < BATCH_BYTES_FULL && !self.stopped {
                let taken = lanes.round(|command| self.apply(command, &mut current));
                if taken == 0 {
                    break;
                }
                applied += taken;
            }
            self.walk();
            let maintained = self.timeouts(&mut current);
            self.feed_channels(&mut current);
            // Once a turn, so that commands are not held up.
            if !compacted
                && current.batch.bytes() < BATCH_BYTES_FULL
                && (maintained || announcer.take_turn_wanted())
            {
                self.compact(&mut current);
            }
            if applied > 0 {
                self.lasting.apply_us.add((clock::now().instant - current.now.instant).as_micros() as u64);
            }
            turn = self.hand_over_batch(current);
            // Behind the batch: while it is being written the answers are on their way.
            self.let_go();
        }
        if let Some(turn) = turn {
            self.submit(turn);
        }
        None
    }

    /// Closes the store in order. May block.
    pub(crate) fn close(mut self) -> anyhow::Result<()> {
        self.offload_all();
        self.record_history(1);
        self.lasting.history.into_iter().for_each(super::storage::history::Recorder::close);
        Ok(self.store.close()?)
    }

    pub(super) fn begin(&mut self) -> Turn {
        self.measure_stored_bytes();
        let now = clock::now();
        Turn {
            now,
            begun: now.instant,
            hurry: false,
            moved: false,
            batch: self.store.begin(),
            mq: Vec::new(),
            looked_at: 0,
            area: Vec::new(),
            locked: Vec::new(),
            channels: Vec::new(),
            outbox: Vec::new(),
            unawaited: HashSet::new(),
        }
    }

    /// Hands the batch over if the committer is free for it, and somebody waits for it or it has gathered for a while;
    /// else it goes on gathering.
    fn hand_over_batch(&mut self, mut turn: Turn) -> Option<Turn> {
        // What depends on nothing leaves at once: a non-persistent put or get never waits for a neighbour's sync.
        let Turn { mq, looked_at, batch, moved, .. } = &mut turn;
        if mq.len() > *looked_at {
            let new = mq.split_off(*looked_at);
            mq.extend(new.into_iter().filter(|effect| !self.leaves_at_once(effect, batch, *moved)));
            *looked_at = mq.len();
        }
        let in_flight = self.store.in_flight();
        let free = in_flight == 0
            || (turn.batch.bytes() >= BATCH_BYTES_FULL && in_flight < BATCHES_IN_FLIGHT_MAX)
            || turn.batch.is_empty();
        let wanted = turn.hurry
            || !(turn.mq.is_empty()
                && turn.area.is_empty()
                && turn.locked.is_empty()
                && turn.channels.is_empty()
                && turn.outbox.is_empty())
            || turn.batch.is_empty()
            || turn.now.instant >= turn.begun + GATHER;
        if (free && wanted) || self.stopped {
            self.submit(turn);
            return None;
        }
        if !turn.moved {
            self.begin_reads();
        }
        Some(turn)
    }

    pub(super) fn submit(&mut self, turn: Turn) {
        let Turn { now, mut batch, mq, area, locked, channels, outbox, unawaited, .. } = turn;
        self.dropped_reports.collect(&mut self.queue_manager, &mut batch);
        self.last_write.save(now.wall_ms, &mut batch);
        self.enrolment_times.record(self.area.next_device_number(), now.wall_ms, &mut batch);
        let position = batch.position();
        let newest = self.store.submit(batch);
        self.submitted = newest;
        self.give_to_links(now.instant, newest);
        self.tend_queues(now);
        self.record_history(PART_EVENTS);
        self.tell_notices();
        for effect in mq {
            self.mq_effect(effect, &unawaited);
        }
        for effect in area {
            self.area_effect(effect);
        }
        for (answer, locked) in locked {
            let bodies = locked.into_iter().map(|locked| LockedBody {
                body: self.store.body(locked.id, locked.place),
                length: locked.body_length as usize,
                expiry_ms: locked.expiry_ms,
            });
            // Whoever asked may be gone: the service stops, and the locks die with it.
            reply(answer, Ok(bodies.collect()));
        }
        self.give_to_channels(channels, position);
        self.give_batches(outbox, position);
        self.give_inspected();
        self.begin_reads();
        self.begin_scans();
    }

    fn next_timeout(&self) -> Option<Instant> {
        let maintain = Some(self.maintained + MAINTAIN_EVERY);
        [self.queue_manager.poll_timeout(), self.area.poll_timeout(), maintain].into_iter().flatten().min()
    }

    /// What is due by the clock; whether the store had its turn.
    fn timeouts(&mut self, turn: &mut Turn) -> bool {
        let now = turn.now.instant;
        let due = |timeout: Option<Instant>| timeout.is_some_and(|timeout| timeout <= now);
        if due(self.queue_manager.poll_timeout()) {
            self.queue_manager.handle_timeout(turn.qmgr_now(), &mut turn.batch, &mut turn.mq);
        }
        if due(self.area.poll_timeout()) {
            self.area.handle_timeout(turn.mqe_now(), &mut turn.batch, &mut turn.area);
        }
        let maintain = now >= self.maintained + MAINTAIN_EVERY;
        if maintain || self.stopped {
            self.area.save_last_seen(&mut turn.batch);
        }
        if maintain {
            self.maintained = now;
            self.space.needs_measuring = true;
            self.record_history(1);
            DESCRIPTORS.set_segments(self.store.stat().segments);
            if self.store.in_flight() == 0 || self.store.durable() != self.synced.0 {
                self.synced = (self.store.durable(), now);
            }
            let followed = clock::jumps_followed();
            if std::mem::replace(&mut self.jumps_followed, followed) != followed {
                // The area would pause its sweep for a jump that was just held back or accepted.
                self.area.handle_timeout(turn.mqe_now(), &mut turn.batch, &mut turn.area);
                self.area.resume_sweep();
            }
            let since = now.duration_since(self.lasting.started);
            self.store.maintain(u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        }
        maintain
    }

    pub(super) fn apply(&mut self, command: Command, turn: &mut Turn) {
        // What sources, the command server and DISPLAY want is answered from the open batch, or waits for its position by itself.
        turn.hurry |= !matches!(
            command,
            Command::Mq { .. }
                | Command::Jms(_)
                | Command::Lock { .. }
                | Command::HandOver { .. }
                | Command::Show { .. }
                | Command::LockNext { .. }
                | Command::Exchange { .. }
        );
        match command {
            Command::MqOpened { conn, out } => {
                self.mq.insert(conn, out);
            }
            Command::MqSecured { conn, session } => self.queue_manager.connection_secured(conn, session),
            Command::Mq { conn, call, verb } => self.mq_call(conn, call, verb, CallExtras::default(), turn),
            Command::Jms(command) => self.jms_command(command, turn),
            Command::MqMismatched { conn, call, found } => {
                let now = turn.qmgr_now();
                self.queue_manager.mismatched(now, conn, call, *found, &mut turn.batch, &mut turn.mq);
            }
            Command::MqUnreadable { conn, ids } => {
                let now = turn.qmgr_now();
                self.queue_manager.unreadable(now, conn, ids, &mut turn.batch, &mut turn.mq);
            }
            // The share of the budget ends here; of a report with data the batch has the bytes, and its own bound.
            Command::RecordRead { conn, call, read } => {
                let now = turn.qmgr_now();
                self.reads.get_done();
                self.queue_manager.record_read(now, conn, call, read.record, &mut turn.batch, &mut turn.mq);
                drop(read.share);
            }
            Command::ExpiredRead { id, read } => {
                let now = turn.qmgr_now();
                self.reads.expired_done();
                self.queue_manager.expired_read(now, id, read.record, &mut turn.batch, &mut turn.mq);
                drop(read.share);
            }
            Command::MqClosed { conn } => {
                self.mq.remove(&conn);
                self.queue_manager.closed(turn.qmgr_now(), conn, &mut turn.batch, &mut turn.mq);
            }
            Command::Channel { channel, answer } => {
                let view = self.queue_manager.channel(&channel).filter(|view| view.chltype == SVRCONN);
                reply(
                    answer,
                    view.map(|view| ChannelTerms {
                        max_msg_length: u32::try_from(view.maxmsgl)
                            .ok()
                            .filter(|length| *length > 0)
                            .unwrap_or(MAX_MSG_LENGTH),
                        heartbeat_s: u32::try_from(view.hbint).unwrap_or_default(),
                        conversations: u32::try_from(view.sharecnv).unwrap_or_default(),
                        instances_max: u32::try_from(view.maxinst).unwrap_or_default(),
                        instances_of_client_max: u32::try_from(view.maxinstc).unwrap_or_default(),
                        idle_s: u32::try_from(view.discint).unwrap_or_default(),
                        stopped: self.queue_manager.is_channel_stopped(&channel),
                        ccsid: self.queue_manager.ccsid(),
                        fail_delay: self.queue_manager.fail_delay(),
                        attributes: view.attributes,
                    }),
                );
            }
            Command::MessageChannel(command) => self.channel_command(command, turn),
            Command::DeviceOpened { conn, out } => {
                self.devices.insert(conn, out);
            }
            Command::Device { conn, request, frame } => self.device_request(conn, request, frame, turn),
            Command::DeviceHello { conn, login } => self.device_hello(conn, *login, turn),
            Command::Hosted(command) => self.hosted_command(command, turn),
            Command::DevicePutsArrived { conn, puts, answer } => {
                let now = turn.mqe_now();
                let check = |(request, sequence)| {
                    match self.area.put_arrived(conn, request, sequence, &mut turn.area) {
                        PutCheck::New(device) => return Some(device),
                        PutCheck::Waits => self.area.put_waits(now, conn, request, sequence),
                        PutCheck::Done => {}
                    }
                    None
                };
                reply(answer, puts.into_iter().map(check).collect());
            }
            Command::DeviceClosed { conn } => {
                self.devices.remove(&conn);
                self.area.closed(conn);
            }
            Command::DevicePuts { conn, puts } => self.device_puts(conn, puts, turn),
            Command::Rejected { rejected } => self.rejected(*rejected, turn),
            Command::Owed { owed } => self.pay(*owed, turn),
            Command::Lock { queue, further, holder, limits, answer } => {
                let BatchLimits { messages_max, bytes_max } = limits;
                let (now, queues) = (turn.qmgr_now(), &mut self.queue_manager);
                let locked = if further.is_empty() {
                    // Each time: the queue may have been defined, or defined again, since.
                    queues.watch(&queue);
                    queues.lock_next(now, &queue, holder, messages_max, bytes_max)
                } else {
                    queues.drain(queue, &further);
                    queues.lock_next_of_drained(now, holder, messages_max, bytes_max)
                };
                self.give_locked(locked, answer, turn);
            }
            Command::Runs { kind, name, process } => {
                self.queue_manager.runs(turn.qmgr_now(), kind, name, process);
            }
            Command::StartWithQueueManager => {
                self.queue_manager.start_with_queue_manager(turn.qmgr_now(), &mut turn.mq);
            }
            Command::StartTriggered { message, answer } => {
                let (now, queues) = (turn.qmgr_now(), &mut self.queue_manager);
                reply(answer, queues.start_triggered(now, &message, &mut turn.batch, &mut turn.mq));
            }
            Command::Unlock { holder } => {
                self.queue_manager.unlock_all(turn.qmgr_now(), holder, &mut turn.batch, &mut turn.mq);
            }
            Command::HandOver { holder, deliveries, answer } => {
                let handed_over = self.hand_over(holder, deliveries, turn);
                reply(answer, handed_over);
            }
            Command::RemoteState { source, answer } => {
                reply(answer, self.remote_state(&source));
            }
            Command::RemoteBegin { source, q_mgr_id, number, answer } => {
                self.remote_begin(source, q_mgr_id, number, turn);
                reply(answer, turn.batch.position());
            }
            Command::RemotePrepare { batch, answer } => {
                let outcome = self.remote_prepare(*batch, turn);
                reply(answer, outcome);
            }
            Command::RemoteDecide { source, number, committed, answer } => {
                self.remote_decide(&source, number, committed, turn);
                reply(answer, turn.batch.position());
            }
            Command::Peer(command) => self.peer_command(command, turn),
            Command::Outbox { command } => self.outbox_command(command, turn),
            Command::Mqsc { command, answer } => {
                let outcome =
                    self.queue_manager.run(turn.qmgr_now(), &command, &mut turn.batch, &mut turn.mq);
                let needs = Some(turn.batch.position()).filter(|_| !turn.batch.is_empty());
                let result = MqscResult { outcome, needs };
                if let (mqsc::Command::PingChannel { channel: name, length }, mqsc::Outcome::Done { .. }) =
                    (&*command, &result.outcome)
                    && let Some(plan) = self.queue_manager.ping_plan(*name)
                {
                    // The partner has the last word.
                    let (name, bytes) = (*name, usize::try_from(*length).unwrap_or_default());
                    let ping = ToChannels::Ping { name, plan, bytes, answer, result };
                    drop(self.wiring.channels.send(ping));
                    return;
                }
                reply(answer, result);
            }
            Command::Script { commands, ends, answer } => reply(answer, self.script(&commands, ends, turn)),
            Command::MqscAs { user, command, answer } => {
                let (now, batch) = (turn.qmgr_now(), &mut turn.batch);
                let outcome = self.queue_manager.run_as(user, now, &command, batch, &mut turn.mq);
                let needs = Some(turn.batch.position()).filter(|_| !turn.batch.is_empty());
                reply(answer, MqscResult { outcome, needs });
            }
            Command::Show { display, user, after, answer } => self.show(&display, user, after, answer, turn),
            Command::LockNext { queue, holder, limits, answer } => {
                self.lock_next(queue, holder, limits, answer, turn);
            }
            Command::Exchange { exchange, answer } => {
                let outcome = self.exchange(*exchange, turn);
                reply(answer, outcome);
            }
            Command::Cold(done) => {
                self.cold_done(done, turn);
                self.inspect_loaded(turn);
            }
            Command::Damaged { id, what } => self.damaged(id, what),
            Command::Status { answer } => {
                self.begin_walk(Walk::status(answer));
            }
            Command::Query(query) => query.0(self),
            Command::Snapshot { answer } => {
                // The checkpoint for it is taken where the store is looked after: now, not in a second.
                self.maintained = self.maintained.checked_sub(MAINTAIN_EVERY).unwrap_or(self.maintained);
                reply(answer, self.store.snapshot());
            }
            Command::RecordUptime { started_ms, answer } => {
                if self.store.room() == store::Room::Enough {
                    self.uptime.record(started_ms, turn.now.wall_ms, &mut turn.batch);
                }
                reply(answer, self.uptime.clone());
            }
            Command::Inspect(inspection) => self.inspect(inspection, turn),
            Command::Operate { operation, answer } => {
                let outcome = self.operate(&operation, turn);
                reply(answer, outcome.map(|report| (report, self.position(turn))));
            }
            Command::Reconfigure { new, answer } => {
                reply(answer, (self.reconfigure(*new, turn), self.position(turn)));
            }
            Command::ExplainTrigger { queue, answer } => {
                reply(answer, self.queue_manager.explain_trigger(turn.qmgr_now(), queue));
            }
            Command::Quiesce => {
                self.queue_manager.quiesce(&mut turn.mq);
            }
            Command::Stopping => {
                self.queue_manager.stopping(&mut turn.mq);
            }
            Command::Stop => self.stopped = true,
        }
    }

    /// A stored message cannot be read. Told once: who asks for it again finds the same.
    pub(super) fn damaged(&mut self, id: Id, what: String) {
        let damaged = &mut self.lasting.damaged;
        if damaged.len() < DAMAGED_MAX && !damaged.contains_key(&id) {
            tracing::error!(what, "cannot read a stored message");
            damaged.insert(id, what);
        }
    }

    /// When this is on disk, so is all that was done so far. An empty batch is never written: nobody may wait for it.
    pub(super) fn position(&self, turn: &Turn) -> Position {
        if turn.batch.is_empty() { self.submitted } else { turn.batch.position() }
    }

    pub(super) fn store(&self) -> &dyn Store {
        &*self.store
    }

    pub(super) fn sender(&self) -> LaneSender<Command> {
        self.generation.lanes.for_connection()
    }
}

/// Answers a task. One that is gone, since its connection is or the service stops, needs no answer.
pub(super) fn reply<T>(answer: oneshot::Sender<T>, value: T) {
    drop(answer.send(value));
}

/// MAXMSGL of a channel that names none: that of the queue manager.
pub(super) const MAX_MSG_LENGTH: u32 = 104_857_600;
