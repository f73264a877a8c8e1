//! Test harness: a queue manager with an in-memory store, a manual clock and shorthands for MQI calls.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::*;
use mqsc::Outcome;
use store::mem::MemStore;
use store::{Batch, Deletion, Id, Location, MovedMessage, Op, Position, Store};

use crate::{Properties, *};

/// A queue manager with its store.
pub(super) struct Qm {
    pub(super) qm: QueueManager,
    store: Option<MemStore>,
    pub(super) now: Now,
    pub(super) next: u64,
    /// Responses that the test has not yet consumed.
    pub(super) responses: BTreeMap<CallId, Response>,
    pub(super) arrived: Vec<String>,
    /// Requests to start or stop listeners, services and channel initiators.
    pub(super) run_requests: Vec<RunRequest>,
    /// Warnings emitted for the log.
    pub(super) warnings: Vec<String>,
    /// Requests for the channel tasks.
    pub(super) channels: Vec<ChannelRequest>,
    /// Authorization failures (reason 2035), as reported to the caller.
    pub(super) refused: Vec<AccessRefusal>,
    /// If `true`, record reads are not performed automatically, and the test must perform them itself.
    pub(super) defer_reads: bool,
    pub(super) pending_reads: Vec<PendingRead>,
    /// Every stored message that has not been deleted, in the form in which compaction reports it.
    live: BTreeMap<Id, MovedMessage>,
    compactions: u32,
}

/// A record read that the queue manager has requested.
#[derive(Debug)]
pub(super) enum PendingRead {
    Get(ConnId, CallId, Box<RecordReadRequest>),
    Expired(Id, Location),
}

/// The response to a call.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) after_durable: Option<Position>,
    pub(super) reply: Reply,
}

/// A retrieved message.
#[derive(Debug)]
pub(super) struct Retrieved {
    pub(super) md: Mqmd,
    pub(super) body: Bytes,
    pub(super) result: GetResult,
}

pub(super) fn settings() -> Settings {
    let name = QMgrName::new("QM1").unwrap();
    let gateway = QMgrName::new("GATE1").unwrap();
    Settings { hash_key: [1, 2], ..Settings::new(name, Chars::truncated("QM1_2025-01-01_00.00.00"), gateway) }
}

impl Qm {
    pub(super) fn new() -> Self {
        Self::with_limits(Limits::default())
    }

    /// Creates a queue manager with the given limits, which also apply after restarts.
    pub(super) fn with_limits(limits: Limits) -> Self {
        Self::with_settings(Settings { limits, ..settings() })
    }

    pub(super) fn with_settings(settings: Settings) -> Self {
        let now = Now { wall_ms: 1_735_689_600_000, instant: Instant::now() };
        let (store, recovered) = MemStore::new(None);
        Self::start(settings, store, recovered, now)
    }

    fn start(settings: Settings, mut store: MemStore, recovered: store::Recovered, now: Now) -> Self {
        let mut batch = store.begin();
        let qm = QueueManager::new(settings, &recovered, now, &mut batch).unwrap();
        store.submit(batch);
        let found = store.recovered().messages.into_iter().map(|message| {
            let store::RecoveredMessage { id, owner, order, priority, place: location, .. } = message;
            (id, MovedMessage { id, owner, order, priority, from: location, to: location })
        });
        let live = found.collect();
        let (responses, arrived, run_requests, warnings) =
            (BTreeMap::new(), Vec::new(), Vec::new(), Vec::new());
        let (defer_reads, pending) = (false, Vec::new());
        Self {
            qm,
            store: Some(store),
            now,
            next: 0,
            responses,
            arrived,
            run_requests,
            warnings,
            channels: Vec::new(),
            refused: Vec::new(),
            defer_reads,
            pending_reads: pending,
            live,
            compactions: 0,
        }
    }

    /// Simulates a process restart.
    pub(super) fn restart(self) -> Self {
        let settings = Settings { hash_key: [7, 7], ..self.qm.settings.clone() };
        let (store, recovered) = self.store.unwrap().restart();
        Self::start(settings, store, recovered, self.now)
    }

    pub(super) fn store(&self) -> &MemStore {
        self.store.as_ref().unwrap()
    }

    /// Runs `act` on the queue manager with a new write batch, then submits the batch and collects the
    /// effects.
    pub(super) fn run_step<T>(
        &mut self,
        act: impl FnOnce(&mut QueueManager, Now, &mut Batch, &mut Vec<Effect>) -> T,
    ) -> T {
        let store = self.store.as_mut().unwrap();
        let (mut batch, mut out) = (store.begin(), Vec::new());
        let result = act(&mut self.qm, self.now, &mut batch, &mut out);
        assert_current_locations(&self.live, &out);
        for op in batch.ops() {
            track_op(&mut self.live, op);
            assert_current_locations(&self.live, &out);
        }
        let position = store.submit(batch);
        let mut pending: Vec<PendingRead> = Vec::new();
        for effect in out {
            match effect {
                Effect::Answer { conn, call, reply: Reply::ReadFirst(first), .. } if !self.defer_reads => {
                    pending.push(PendingRead::Get(conn, call, first));
                }
                Effect::ReadExpired { id, place: location } => {
                    pending.push(PendingRead::Expired(id, location));
                }
                Effect::Answer { call, needs, reply, .. } => {
                    assert!(
                        needs.is_none_or(|needs| needs <= position),
                        "{needs:?} is past the last submitted batch"
                    );
                    let before = self.responses.insert(call, Response { after_durable: needs, reply });
                    assert!(before.is_none(), "two responses to one call");
                }
                Effect::Run(request) => self.run_requests.push(*request),
                Effect::Warn(warning) => self.warnings.push(warning),
                Effect::Channel(request) => self.channels.push(*request),
                Effect::Refused(refused) => self.refused.push(*refused),
                Effect::Arrived { queue } => self.arrived.push(queue.to_string()),
            }
        }
        if !self.defer_reads {
            pending.into_iter().for_each(|pending| self.complete_read(pending));
        } else {
            self.pending_reads.extend(pending);
        }
        result
    }

    /// Performs a requested read and passes the record to the queue manager.
    pub(super) fn complete_read(&mut self, pending: PendingRead) {
        match pending {
            PendingRead::Get(conn, call, first) => {
                let record = self.read_records(first.id, first.place, &first.parts);
                self.run_step(|qm, now, batch, out| {
                    qm.record_read(now, conn, call, Some(record), batch, out);
                });
            }
            PendingRead::Expired(id, location) => {
                let record = self.read_records(id, location, &[]);
                self.run_step(|qm, now, batch, out| qm.expired_read(now, id, Some(record), batch, out));
            }
        }
    }

    /// Returns the envelope of the first record, and its body joined with the bodies of `parts`.
    fn read_records(&self, id: Id, location: Location, parts: &[SegmentLocation]) -> (Bytes, Bytes) {
        let record = self.store().body(id, location).read().unwrap();
        let mut body = record.body.to_vec();
        for part in parts {
            let part_record = self.store().body(part.id, part.place).read().unwrap();
            assert_eq!(part_record.body.len(), part.body_length as usize);
            body.extend_from_slice(&part_record.body);
        }
        (record.envelope, body.into())
    }

    /// Simulates a compaction that moves every second message, including uncommitted ones.
    pub(super) fn compact(&mut self) {
        self.compactions += 1;
        for (id, live) in &mut self.live {
            if id.counter() % 2 == u64::from(self.compactions) % 2 {
                let to = Location { segment: 1_000 + self.compactions, ..live.from };
                *live = MovedMessage { from: live.to, to, ..*live };
                assert!(self.qm.moved(live), "the queue manager holds a stale location");
            }
        }
    }

    /// Advances the clock by `ms` and handles the timeouts that become due.
    pub(super) fn advance(&mut self, ms: u64) {
        self.now.wall_ms += ms;
        self.now.instant += Duration::from_millis(ms);
        while self.qm.poll_timeout().is_some_and(|at| at <= self.now.instant) {
            self.run_step(QueueManager::handle_timeout);
        }
    }

    /// Issues a call without waiting for its response.
    pub(super) fn send(&mut self, conn: ConnId, verb: Verb) -> CallId {
        self.next += 1;
        let call = CallId(self.next);
        self.run_step(|qm, now, batch, out| qm.apply(now, conn, call, verb, batch, out));
        call
    }

    pub(super) fn take_response(&mut self, call: CallId) -> Response {
        self.responses.remove(&call).expect("a response")
    }

    pub(super) fn call(&mut self, conn: ConnId, verb: Verb) -> Response {
        let call = self.send(conn, verb);
        self.take_response(call)
    }

    /// Connects as an administrator.
    pub(super) fn connect(&mut self) -> ConnId {
        self.connect_as(Rights::Admin)
    }

    pub(super) fn connect_as(&mut self, rights: Rights) -> ConnId {
        self.try_connect("app", ConnectionKind::Owner(rights)).unwrap()
    }

    pub(super) fn try_connect(&mut self, user: &str, kind: ConnectionKind) -> Result<ConnId, Reason> {
        self.next += 1;
        let conn = ConnId(self.next);
        let connect = Connect {
            q_mgr: QMgrName::BLANK,
            user: Chars::truncated(user),
            appl_name: Chars::truncated("test"),
            appl_type: ApplType::UNIX,
            entrance: kind,
        };
        match self.call(conn, Verb::Connect(Box::new(connect))).reply {
            Reply::Connected(_) => Ok(conn),
            other => Err(reason(&other)),
        }
    }

    pub(super) fn close_socket(&mut self, conn: ConnId) {
        self.run_step(|qm, now, batch, out| qm.closed(now, conn, batch, out));
    }

    /// Runs one MQSC command.
    pub(super) fn mqsc(&mut self, text: &str) -> Outcome {
        let command = mqsc::read_command(text).unwrap();
        self.run_step(|qm, now, batch, out| qm.run(now, &command, batch, out))
    }

    /// Runs one MQSC command per line, and asserts that each succeeds.
    pub(super) fn script(&mut self, lines: &str) {
        for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let outcome = self.mqsc(line);
            assert!(matches!(outcome, Outcome::Done { .. }), "{line}: {outcome:?}");
        }
    }

    pub(super) fn try_open(
        &mut self,
        conn: ConnId,
        q_mgr: &str,
        queue: &str,
        options: OpenOptions,
    ) -> Result<OpenResponse, Reason> {
        self.open_od(conn, od(q_mgr, queue), options)
    }

    pub(super) fn open_od(
        &mut self,
        conn: ConnId,
        od: Mqod,
        options: OpenOptions,
    ) -> Result<OpenResponse, Reason> {
        match self.call(conn, Verb::Open(Box::new(OpenRequest { od, options }))).reply {
            Reply::Opened(opened) => Ok(*opened),
            other => Err(reason(&other)),
        }
    }

    pub(super) fn open(&mut self, conn: ConnId, queue: &str, options: OpenOptions) -> i32 {
        self.try_open(conn, "", queue, options).unwrap().handle
    }

    /// Opens a local queue for shared input, output, browse and inquire.
    pub(super) fn open_all(&mut self, conn: ConnId, queue: &str) -> i32 {
        let options =
            OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT | OpenOptions::BROWSE | OpenOptions::INQUIRE;
        self.open(conn, queue, options)
    }

    pub(super) fn close(&mut self, conn: ConnId, handle: i32, options: CloseOptions) -> Reason {
        reason(&self.call(conn, Verb::Close { handle, options }).reply)
    }

    pub(super) fn put_md(
        &mut self,
        conn: ConnId,
        handle: i32,
        md: Mqmd,
        options: PutOptions,
        body: &str,
    ) -> Response {
        let pmo = Mqpmo { options, ..Mqpmo::default() };
        let body = Bytes::copy_from_slice(body.as_bytes());
        self.call(
            conn,
            Verb::Put(Box::new(PutRequest {
                handle,
                md,
                pmo,
                body,
                passed: None,
                properties: Properties::default(),
            })),
        )
    }

    /// Puts a persistent message outside syncpoint.
    pub(super) fn put(&mut self, conn: ConnId, handle: i32, body: &str) -> Reason {
        reason(&self.put_md(conn, handle, persistent(), PutOptions::empty(), body).reply)
    }

    /// Puts a persistent message under syncpoint.
    pub(super) fn put_sync(&mut self, conn: ConnId, handle: i32, body: &str) -> Reason {
        reason(&self.put_md(conn, handle, persistent(), PutOptions::SYNCPOINT, body).reply)
    }

    /// Calls MQPUT1. The result holds the updated descriptor and the resolved names.
    pub(super) fn put1(
        &mut self,
        conn: ConnId,
        q_mgr: &str,
        queue: &str,
        options: PutOptions,
        md: Mqmd,
    ) -> Result<PutResponse, Reason> {
        let pmo = Mqpmo { options, ..Mqpmo::default() };
        let (od, body) = (od(q_mgr, queue), Bytes::from_static(b"data"));
        match self
            .call(
                conn,
                Verb::Put1(Box::new(Put1Request {
                    od,
                    md,
                    pmo,
                    body,
                    passed: None,
                    properties: Properties::default(),
                })),
            )
            .reply
        {
            Reply::Put(put) => Ok(*put),
            other => Err(reason(&other)),
        }
    }

    pub(super) fn get_with(&mut self, conn: ConnId, request: GetRequest) -> Result<Retrieved, Reason> {
        let call = self.send(conn, Verb::Get(Box::new(request)));
        self.get_result(call)
    }

    /// Consumes the response to a get and returns its message.
    pub(super) fn get_result(&mut self, call: CallId) -> Result<Retrieved, Reason> {
        match self.take_response(call).reply {
            Reply::Got(got) => Ok(self.read(*got)),
            other => Err(reason(&other)),
        }
    }

    /// Reads the message for a get response, as a connection task would.
    pub(super) fn read(&self, result: GetResult) -> Retrieved {
        let (envelope, body) = self.read_records(result.id, result.place, &result.parts);
        let mut md = Mqmd::decode(&mut Reader::new(&envelope, Coding::NATIVE)).unwrap();
        result.amend(&mut md);
        let extension = vec![b'E'; result.extension_length as usize];
        let body = Bytes::from([&extension, &body[result.skip as usize..]].concat());
        assert_eq!(body.len(), result.body_length as usize);
        Retrieved { md, body: body.slice(..result.deliver_length as usize), result }
    }

    pub(super) fn get(
        &mut self,
        conn: ConnId,
        handle: i32,
        options: GetOptions,
    ) -> Result<Retrieved, Reason> {
        self.get_with(conn, request(handle, options, 0))
    }

    /// Gets the next message outside syncpoint and returns its body.
    pub(super) fn next(&mut self, conn: ConnId, handle: i32) -> Result<String, Reason> {
        self.get(conn, handle, GetOptions::NO_SYNCPOINT).map(|taken| text(&taken.body))
    }

    /// Gets all available messages and returns their bodies in order.
    pub(super) fn drain(&mut self, conn: ConnId, handle: i32) -> Vec<String> {
        std::iter::from_fn(|| self.next(conn, handle).ok()).collect()
    }

    pub(super) fn commit(&mut self, conn: ConnId) -> Response {
        self.call(conn, Verb::Commit)
    }

    pub(super) fn backout(&mut self, conn: ConnId) {
        assert_eq!(reason(&self.call(conn, Verb::Back).reply), Reason::NONE);
    }

    pub(super) fn view(&self, queue: &str) -> QueueView {
        self.qm.queues().find(|view| view.name.to_string() == queue).expect("a queue")
    }

    pub(super) fn depth(&self, queue: &str) -> u64 {
        self.view(queue).depth
    }
}

/// Asserts that each get response refers to the message's current location.
fn assert_current_locations(live: &BTreeMap<Id, MovedMessage>, out: &[Effect]) {
    for effect in out {
        if let Effect::Answer { reply: Reply::Got(got), .. } = effect
            && let Some(moved) = live.get(&got.id)
        {
            assert_eq!(got.place, moved.to);
        }
    }
}

/// Applies `op` to `live`, and asserts that each deletion refers to the message's current location.
fn track_op(live: &mut BTreeMap<Id, MovedMessage>, op: &Op) {
    let deletions: &[Deletion] = match op {
        Op::Message(stored, message) => {
            let (id, order, location) = (stored.id, stored.order, stored.place);
            let (owner, priority) = (message.owner, message.priority);
            live.insert(id, MovedMessage { id, owner, order, priority, from: location, to: location });
            &[]
        }
        Op::Commit(commit) => &commit.kills,
        Op::BackOut(_, deletions) => deletions,
        _ => &[],
    };
    for deletion in deletions {
        let moved = live.remove(&deletion.id).expect("a message is deleted only once");
        assert_eq!(deletion.place, moved.to, "{}", deletion.id);
    }
}

/// Open options for shared input and output.
pub(super) const IO: OpenOptions = OpenOptions::INPUT_SHARED.union(OpenOptions::OUTPUT);

pub(super) fn od(q_mgr: &str, queue: &str) -> Mqod {
    let (object_name, object_q_mgr_name) =
        (ObjectName(Chars::truncated(queue)), QMgrName(Chars::truncated(q_mgr)));
    Mqod { version: 4, object_name, object_q_mgr_name, ..Mqod::default() }
}

pub(super) fn persistent() -> Mqmd {
    Mqmd { persistence: Persistence::PERSISTENT, ..Mqmd::default() }
}

pub(super) fn id(number: u8) -> [u8; 24] {
    [number; 24]
}

pub(super) fn request(handle: i32, options: GetOptions, wait_interval: i32) -> GetRequest {
    let gmo = Mqgmo { version: 4, options, wait_interval, ..Mqgmo::default() };
    GetRequest::new(handle, gmo, 1 << 20)
}

pub(super) fn reason(reply: &Reply) -> Reason {
    match reply {
        Reply::Plain { reason, .. } => *reason,
        Reply::NotGot(not) => not.reason,
        Reply::Put(put) => put.reason,
        Reply::Got(got) => got.reason,
        Reply::Inquired(inquired) => inquired.reason,
        Reply::Connected(_) | Reply::Opened(_) | Reply::Reserved { .. } | Reply::ReadFirst(_) => Reason::NONE,
    }
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Returns the rights of the default application user.
pub(super) fn app() -> Rights {
    Rights::User(Chars::truncated("app"))
}
