//! Adapter that runs the model's calls against the real queue manager, with an in-memory store and a manual
//! clock. It maps the names, ids and tokens that each side generates, and translates responses into the
//! model's outcomes.

mod locations;
mod names;
mod responses;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{
    ApplName, ApplType, Chars, CloseOptions, CorrelId, FormatName, GetOptions, GroupId, MatchOptions,
    MessageFlags, Mqgmo, Mqmd, Mqod, Mqpmo, MsgId, MsgType, ObjectName, OpenOptions, Persistence, PutOptions,
    QMgrName, QName, ReportOptions,
};
use mqsc::Refusal;
use qmgr::{
    CallId, ConnId, Connect, ConnectionKind, Context, Effect, GetRequest, IdMismatch, Limits, Now,
    OpenRequest, Properties, Put1Request, PutRequest, QueueManager, Reply, Rights, SetRequest, Verb,
};
use store::mem::MemStore;
use store::{Batch, Id, Location, Record, Store};

use crate::calls::value::*;
use crate::calls::{Call, Conn, Gmo, Hobj, Md, Outcome, Output, Step};
use crate::model::{Definition, Kind, Settings, TEMPORARY, program_name, user_name};
use locations::Locations;
use names::NameMapping;

/// A call that is waiting for its response.
#[derive(Debug, Clone)]
struct PendingCall {
    conn: Conn,
    hobj: Hobj,
    get: Option<GetRequest>,
}

/// A handle's saved context. The outer `None` means that the handle does not save context, and the inner one
/// that it has none yet.
type SavedContext = Option<Option<Box<Context>>>;

pub(crate) struct Engine {
    qm: QueueManager,
    store: Option<MemStore>,
    locations: Locations,
    settings: qmgr::Settings,
    now: Now,
    next: u64,
    conns: BTreeMap<Conn, ConnId>,
    /// The real handle and its saved context, keyed by the model's handle number.
    handles: BTreeMap<Hobj, (i32, SavedContext)>,
    pending: BTreeMap<CallId, PendingCall>,
    responses: BTreeMap<CallId, Reply>,
    names: NameMapping,
}

impl Engine {
    pub(crate) fn new(model: &Settings, definitions: &[Definition]) -> Self {
        let name = QMgrName(Chars::truncated(&model.name));
        let limits = Limits { sweep_interval_ms: 0, clear_messages_max: 3, ..Limits::default() };
        let settings = qmgr::Settings {
            hash_key: [1, 2],
            limits,
            ..qmgr::Settings::new(
                name,
                Chars::truncated("QM1_2025-01-01_00.00.00"),
                QMgrName(Chars::truncated("GATE1")),
            )
        };
        let now = Now { wall_ms: 1_735_689_600_000, instant: Instant::now() };
        let (store, recovered) = MemStore::new(None);
        let (qm, store) = start(settings.clone(), store, recovered, now);
        let mut engine = Self {
            qm,
            locations: Locations::from_store(&store),
            store: Some(store),
            settings,
            now,
            next: 0,
            conns: BTreeMap::new(),
            handles: BTreeMap::new(),
            pending: BTreeMap::new(),
            responses: BTreeMap::new(),
            names: NameMapping::default(),
        };
        for def in definitions {
            engine.define(def);
        }
        let Settings { max_uncommitted, max_handles, mark_ms, dead_q, .. } = model;
        // The model has no authorization. Reports on messages without context are put as `nobody`, so allow
        // that user.
        engine.mqsc("SET AUTHREC PROFILE('**') OBJTYPE(QUEUE) PRINCIPAL('nobody') AUTHADD(PUT)");
        engine.mqsc(&format!(
            "ALTER QMGR MAXUMSGS({max_uncommitted}) MAXHANDS({max_handles}) MARKINT({mark_ms}) DEADQ('{dead_q}')"
        ));
        engine
    }

    fn define(&mut self, def: &Definition) {
        let Definition { name, priority, max_depth, max_length, .. } = def;
        let yes = |on: bool, yes: &'static str, no: &'static str| if on { yes } else { no };
        let persistent = yes(def.persistent, "YES", "NO");
        let defaults = format!("DEFPRTY({priority}) DEFPSIST({persistent})");
        let local = format!(
            "{defaults} MAXDEPTH({max_depth}) MAXMSGL({max_length}) {} DEFSOPT({}) MSGDLVSQ({}) USAGE({}) NPMCLASS({})",
            yes(def.share, "SHARE", "NOSHARE"),
            yes(def.exclusive, "EXCL", "SHARED"),
            yes(def.fifo, "FIFO", "PRIORITY"),
            yes(def.transmission, "XMITQ", "NORMAL"),
            yes(def.class_high, "HIGH", "NORMAL"),
        );
        let text = match &def.kind {
            Kind::Local => format!("DEFINE QLOCAL('{name}') {local}"),
            Kind::Model => {
                let kind = yes(def.dynamic == TEMPORARY, "TEMPDYN", "PERMDYN");
                format!("DEFINE QMODEL('{name}') {local} DEFTYPE({kind})")
            }
            Kind::Alias { target } => format!("DEFINE QALIAS('{name}') {defaults} TARGET('{target}')"),
            Kind::Remote { q, qm, xmitq } => {
                format!("DEFINE QREMOTE('{name}') {defaults} RNAME('{q}') RQMNAME('{qm}') XMITQ('{xmitq}')")
            }
        };
        self.mqsc(&text);
    }

    fn mqsc(&mut self, text: &str) {
        let command = mqsc::read_command(text).unwrap_or_else(|error| panic!("{text}: {error:?}"));
        let outcome = self.run_step(|qm, now, batch, out| qm.run(now, &command, batch, out));
        assert!(matches!(outcome, mqsc::Outcome::Done { .. }), "{text}: {outcome:?}");
    }

    /// Runs `act` on the queue manager with a new write batch, then submits the batch and handles the
    /// effects.
    fn run_step<T>(
        &mut self,
        act: impl FnOnce(&mut QueueManager, Now, &mut Batch, &mut Vec<Effect>) -> T,
    ) -> T {
        let store = self.store.as_mut().expect("a store");
        let (mut batch, mut out) = (store.begin(), Vec::new());
        let result = act(&mut self.qm, self.now, &mut batch, &mut out);
        self.locations.track(batch.ops());
        let position = store.submit(batch);
        let mut reads = Vec::new();
        for effect in out {
            match effect {
                Effect::Answer { conn, call, reply: Reply::ReadFirst(read), .. } => {
                    let parts = read.parts.iter().map(|part| (part.id, part.place));
                    let locations = std::iter::once((read.id, read.place)).chain(parts).collect();
                    reads.push((Some((conn, call)), locations));
                }
                Effect::ReadExpired { id, place: location } => reads.push((None, vec![(id, location)])),
                Effect::Answer { call, needs, reply, .. } => {
                    assert!(
                        needs.is_none_or(|needs| needs <= position),
                        "{needs:?} is past the last submitted batch"
                    );
                    let before = self.responses.insert(call, reply);
                    assert!(before.is_none(), "two responses to one call");
                }
                Effect::Arrived { .. }
                | Effect::Run(_)
                | Effect::Channel(_)
                | Effect::Warn(_)
                | Effect::Refused(_) => {}
            }
        }
        reads.into_iter().for_each(|(call, locations)| self.read_requested_records(call, &locations));
        result
    }

    /// Reads the records that the queue manager requested, for the get in `call` or else for an expired
    /// message.
    fn read_requested_records(&mut self, call: Option<(ConnId, CallId)>, locations: &[(Id, Location)]) {
        let records: Vec<_> =
            locations.iter().map(|(id, location)| self.read_record(*id, *location)).collect();
        let body: Vec<u8> = records.iter().flat_map(|record| record.body.to_vec()).collect();
        let record = Some((records[0].envelope.clone(), Bytes::from(body)));
        match call {
            Some((conn, call)) => {
                self.run_step(|qm, now, batch, out| qm.record_read(now, conn, call, record, batch, out));
            }
            None => {
                let id = locations[0].0;
                self.run_step(|qm, now, batch, out| qm.expired_read(now, id, record, batch, out));
            }
        }
    }

    /// Reads a record, and asserts that `location` is its current location.
    fn read_record(&self, id: Id, location: Location) -> Record {
        let store = self.store.as_ref().expect("a store");
        store.body(id, self.locations.actual_location(id, location)).read().expect("a record")
    }

    /// Simulates a compaction that moves half of the messages.
    pub(crate) fn compact(&mut self) {
        let qm = &mut self.qm;
        self.locations.compact(|moved| assert!(qm.moved(moved), "the queue manager holds a stale location"));
    }

    /// Runs `call` if it is an administrative command. Returns the refusal code if the command was refused.
    fn run_command(&mut self, call: &Call) -> Option<i32> {
        let result = match call {
            Call::Clear { name } => {
                let name = QName(Chars::truncated(self.names.queue(name)));
                self.run_step(|qm, now, batch, out| qm.clear(now, &name, batch, out))
            }
            Call::Delete { name, purge } => {
                let purge = if *purge { "PURGE" } else { "NOPURGE" };
                let text = format!("DELETE QLOCAL('{}') {purge}", self.names.queue(name));
                let command = mqsc::read_command(&text).expect("a command");
                match self.run_step(|qm, now, batch, out| qm.run(now, &command, batch, out)) {
                    mqsc::Outcome::Failed(refusal) => Err(refusal),
                    _ => Ok(()),
                }
            }
            _ => return None,
        };
        result.err().map(|refusal| match refusal {
            Refusal::InUse { .. } => REFUSED_IN_USE,
            Refusal::NotEmpty { .. } => REFUSED_NOT_EMPTY,
            Refusal::NotFound { .. } => REFUSED_NOT_FOUND,
            other => panic!("{call:?}: {other:?}"),
        })
    }

    /// Applies a call. `expected` is used only to map generated names, ids and tokens to those of the model.
    pub(crate) fn apply(&mut self, call: &Call, expected: &Step) -> Step {
        let refused = self.run_command(call);
        let own_call = match call {
            Call::Crash => {
                let store = self.store.take().expect("a store");
                self.settings.hash_key = [7, 7];
                let (store, recovered) = store.restart();
                let (qm, store) = start(self.settings.clone(), store, recovered, self.now);
                self.locations = Locations::from_store(&store);
                (self.qm, self.store) = (qm, Some(store));
                self.conns.clear();
                self.handles.clear();
                self.pending.clear();
                self.names.clear_tokens();
                None
            }
            Call::Advance { ms } => {
                for _ in 0..ms / 100 {
                    self.now.wall_ms += 100;
                    self.now.instant += Duration::from_millis(100);
                    self.handle_timeouts();
                }
                None
            }
            Call::ConnectionLost { conn } => {
                let id = self.conns.remove(conn);
                self.pending.retain(|_, pending| pending.conn != *conn);
                if let Some(id) = id {
                    self.run_step(|qm, now, batch, out| qm.closed(now, id, batch, out));
                }
                None
            }
            Call::Connect { conn } => {
                self.next += 1;
                self.conns.insert(*conn, ConnId(self.next));
                let connect = Connect {
                    q_mgr: QMgrName::BLANK,
                    user: Chars::truncated(&user_name(*conn)),
                    appl_name: Chars::truncated(&program_name(*conn)),
                    appl_type: ApplType::UNIX,
                    entrance: ConnectionKind::Owner(Rights::Admin),
                };
                Some(self.send(*conn, 0, Verb::Connect(Box::new(connect))))
            }
            call => self.to_verb(call).map(|(conn, hobj, verb)| self.send(conn, hobj, verb)),
        };
        self.handle_timeouts();
        let mut step = self.outcomes(own_call, call, expected);
        if let Some(reason) = refused {
            step.outcome = Outcome::failed(reason);
        }
        self.locations.clear_deleted();
        step
    }

    /// Handles due timeouts. The loop is bounded because, with a sweep interval of zero, another timeout is
    /// always due.
    fn handle_timeouts(&mut self) {
        for _ in 0..3 {
            if self.qm.poll_timeout().is_some_and(|at| at <= self.now.instant) {
                self.run_step(QueueManager::handle_timeout);
            }
        }
    }

    /// Collects the outcomes of the call itself and of the waiting calls that it completed.
    fn outcomes(&mut self, own_call: Option<CallId>, call: &Call, expected: &Step) -> Step {
        let mut outcome = Outcome::ok(if own_call.is_some() { Output::Waiting } else { Output::Nothing });
        let mut woken = Vec::new();
        let responses = std::mem::take(&mut self.responses);
        for (id, reply) in responses {
            let Some(pending) = self.pending.remove(&id) else { continue };
            if Some(id) == own_call {
                outcome = self.outcome(&pending, id, reply, &expected.outcome, call);
            } else {
                let other = expected.woken.iter().find(|(conn, _)| *conn == pending.conn);
                let nothing = Outcome::ok(Output::Nothing);
                let expected = other.map_or(&nothing, |(_, outcome)| outcome);
                woken.push((pending.conn, self.outcome(&pending, id, reply, expected, call)));
            }
        }
        if let Call::Disconnect { conn } = call {
            self.conns.remove(conn);
        }
        Step { outcome, woken, possible_reasons: Vec::new() }
    }

    fn send(&mut self, conn: Conn, hobj: Hobj, verb: Verb) -> CallId {
        self.next += 1;
        let call = CallId(self.next);
        let get = if let Verb::Get(get) = &verb { Some((**get).clone()) } else { None };
        self.pending.insert(call, PendingCall { conn, hobj, get });
        let id = self.conns[&conn];
        self.run_step(|qm, now, batch, out| qm.apply(now, id, call, verb, batch, out));
        call
    }

    fn real_handle(&self, hobj: Hobj) -> i32 {
        self.handles.get(&hobj).map_or(-1, |(handle, _)| *handle)
    }

    fn to_verb(&self, call: &Call) -> Option<(Conn, Hobj, Verb)> {
        let verb = match call {
            Call::Open { conn, name, qm, dynamic, options } => {
                let od = Mqod { dynamic_q_name: ObjectName(Chars::truncated(dynamic)), ..self.od(name, qm) };
                let options = OpenOptions::from_bits_retain(options.cast_unsigned());
                (*conn, 0, Verb::Open(Box::new(OpenRequest { od, options })))
            }
            Call::Close { conn, hobj, options } => {
                let options = CloseOptions::from_bits_retain(options.cast_unsigned());
                (*conn, *hobj, Verb::Close { handle: self.real_handle(*hobj), options })
            }
            Call::Put { conn, hobj, md, options, context, data } => {
                let (handle, passed) = match self.handles.get(context) {
                    Some((handle, saved)) => (*handle, saved.clone().flatten()),
                    None => (0, None),
                };
                let options = PutOptions::from_bits_retain(options.cast_unsigned());
                let pmo = Mqpmo { options, context: handle, ..Mqpmo::default() };
                let request = PutRequest {
                    handle: self.real_handle(*hobj),
                    md: self.md(md),
                    pmo,
                    body: Bytes::copy_from_slice(&data.0),
                    passed,
                    properties: Properties::default(),
                };
                (*conn, *hobj, Verb::Put(Box::new(request)))
            }
            Call::Put1 { conn, name, qm, md, options, data } => {
                let options = PutOptions::from_bits_retain(options.cast_unsigned());
                let request = Put1Request {
                    od: self.od(name, qm),
                    md: self.md(md),
                    pmo: Mqpmo { options, ..Mqpmo::default() },
                    body: Bytes::copy_from_slice(&data.0),
                    passed: None,
                    properties: Properties::default(),
                };
                (*conn, 0, Verb::Put1(Box::new(request)))
            }
            Call::Get { conn, hobj, gmo, buffer } => {
                (*conn, *hobj, Verb::Get(Box::new(self.get_request(*hobj, gmo, *buffer))))
            }
            Call::Inquire { conn, hobj, selectors } => {
                let int_count = selectors.len() as u32;
                let verb = Verb::Inquire {
                    handle: self.real_handle(*hobj),
                    selectors: selectors.clone(),
                    int_count,
                    char_length: 0,
                };
                (*conn, *hobj, verb)
            }
            Call::Set { conn, hobj, values } => {
                let (selectors, integers) = values.iter().copied().unzip();
                let request = SetRequest {
                    handle: self.real_handle(*hobj),
                    selectors,
                    integers,
                    characters: Bytes::new(),
                };
                (*conn, *hobj, Verb::Set(Box::new(request)))
            }
            Call::Commit { conn } => (*conn, 0, Verb::Commit),
            Call::Backout { conn } => (*conn, 0, Verb::Back),
            Call::Disconnect { conn } => (*conn, 0, Verb::Disconnect),
            Call::Connect { .. }
            | Call::ConnectionLost { .. }
            | Call::Clear { .. }
            | Call::Delete { .. }
            | Call::Advance { .. }
            | Call::Crash => return None,
        };
        Some(verb)
    }

    fn od(&self, name: &str, qm: &str) -> Mqod {
        Mqod {
            version: 4,
            object_name: ObjectName(Chars::truncated(self.names.queue(name))),
            object_q_mgr_name: QMgrName(Chars::truncated(qm)),
            ..Mqod::default()
        }
    }

    fn md(&self, md: &Md) -> Mqmd {
        Mqmd {
            version: 2,
            report: ReportOptions::from_bits_retain(md.report.cast_unsigned()),
            msg_type: MsgType(md.msg_type),
            expiry: md.expiry,
            format: FormatName::truncated(&md.format),
            priority: md.priority,
            persistence: Persistence(md.persistence),
            msg_id: MsgId(self.names.id(&md.msg_id)),
            correl_id: CorrelId(self.names.id(&md.correl_id)),
            reply_to_q: QName(Chars::truncated(self.names.queue(&md.reply_q))),
            reply_to_q_mgr: QMgrName(Chars::truncated(&md.reply_qm)),
            user_identifier: Chars::truncated(&md.user),
            appl_identity_data: Chars::truncated(&md.identity),
            put_appl_type: ApplType(md.put_type),
            put_appl_name: ApplName::truncated(&md.put_name),
            appl_origin_data: Chars::truncated(&md.origin),
            group_id: GroupId(self.names.id(&md.group_id)),
            msg_seq_number: md.seq,
            offset: md.offset,
            msg_flags: MessageFlags::from_bits_retain(md.flags.cast_unsigned()),
            original_length: md.original_length,
            ..Mqmd::default()
        }
    }

    fn get_request(&self, hobj: Hobj, gmo: &Gmo, buffer: usize) -> GetRequest {
        let options = Mqgmo {
            version: 4,
            options: GetOptions::from_bits_retain(gmo.options.cast_unsigned()),
            wait_interval: gmo.wait_ms,
            match_options: MatchOptions::from_bits_retain(gmo.matches.cast_unsigned()),
            msg_token: self.names.token(gmo.token),
            ..Mqgmo::default()
        };
        GetRequest {
            msg_id: MsgId(self.names.id(&gmo.msg_id)),
            correl_id: CorrelId(self.names.id(&gmo.correl_id)),
            group_id: GroupId(self.names.id(&gmo.group_id)),
            msg_seq_number: gmo.seq,
            offset: gmo.offset,
            ..GetRequest::new(self.real_handle(hobj), options, buffer as u32)
        }
    }

    /// Reports an id mismatch to the queue manager, as a connection task does when a record's ids differ from
    /// those requested.
    fn report_mismatch(
        &mut self,
        pending: PendingCall,
        call: CallId,
        got: qmgr::GetResult,
        envelope: Bytes,
        body: Bytes,
    ) {
        let Some(request) = pending.get.clone() else { return };
        let id = self.conns[&pending.conn];
        self.pending.insert(call, pending);
        let mismatch = IdMismatch { got, record: (envelope, body), request };
        self.run_step(|qm, now, batch, out| qm.handle_mismatch(now, id, call, mismatch, batch, out));
    }

    /// Returns `true` if every id and token in `call` is already mapped to one of the queue manager's.
    pub(crate) fn can_translate(&self, call: &Call) -> bool {
        let Call::Get { gmo, .. } = call else { return true };
        let ids = [&gmo.msg_id, &gmo.correl_id, &gmo.group_id];
        if !ids.into_iter().all(|id| self.names.has_id_mapping(id)) {
            return false;
        }
        gmo.matches & MO_TOKEN == 0 || self.names.has_token_mapping(gmo.token)
    }

    /// Returns the CURDEPTH of each non-empty queue, keyed by the model's queue name.
    pub(crate) fn depths(&self) -> BTreeMap<String, usize> {
        let depths = self
            .qm
            .queues()
            .map(|view| (self.names.model_queue_name(view.name.0.text()), view.depth as usize));
        depths.filter(|(_, depth)| *depth > 0).collect()
    }

    /// Registers a newly opened handle, with an empty saved context if it has MQOO_SAVE_ALL_CONTEXT.
    fn register_handle(&mut self, hobj: Hobj, handle: i32, options: i32) {
        let context = (options & OO_SAVE_ALL != 0).then_some(None);
        self.handles.insert(hobj, (handle, context));
    }
}

fn start(
    settings: qmgr::Settings,
    mut store: MemStore,
    recovered: store::Recovered,
    now: Now,
) -> (QueueManager, MemStore) {
    let mut batch = store.begin();
    let qm = QueueManager::new(settings, &recovered, now, &mut batch).expect("the queue manager starts");
    store.submit(batch);
    (qm, store)
}
