//! Runs the model's steps against the real queue manager, with a restartable in-memory store.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::*;
use mqsc::{Outcome, Value};
use qmgr::{
    CallId, ConnId, Connect, ConnectionKind, Effect, GetRequest, Now, OpenRequest, Properties, Put1Request,
    QueueManager, Reply, Rights, Settings, Verb,
};
use store::mem::MemStore;
use store::{Batch, Recovered, Store};

use crate::model::{Change, DEAD, INIT1, INIT2, INIT2_MAX_DEPTH, QUEUES, Step, Type};

pub(crate) struct Driver {
    qm: QueueManager,
    store: Option<MemStore>,
    now: Now,
    next: u64,
    conns: BTreeMap<usize, ConnId>,
    /// The handles that are open for input, each with its connection and queue.
    inputs: Vec<((usize, usize), i32)>,
    replies: Vec<(CallId, Reply)>,
}

/// A dedicated connection that only browses.
const BROWSER_CONN: usize = usize::MAX;

impl Driver {
    pub(crate) fn new() -> Self {
        let now = Now { wall_ms: 1_735_689_600_000, instant: Instant::now() };
        let (store, recovered) = MemStore::new(None);
        let (qm, store) = start(store, recovered, now);
        let (conns, inputs, replies) = (BTreeMap::new(), Vec::new(), Vec::new());
        let mut driver = Self { qm, store: Some(store), now, next: 0, conns, inputs, replies };
        for command in [
            "DEFINE PROCESS(P)".to_owned(),
            "DEFINE QLOCAL(INIT1)".to_owned(),
            format!("DEFINE QLOCAL(INIT2) MAXDEPTH({INIT2_MAX_DEPTH})"),
            "DEFINE QLOCAL(APP1) TRIGGER TRIGTYPE(FIRST) INITQ(INIT1) PROCESS(P)".to_owned(),
            "DEFINE QLOCAL(APP2) TRIGGER TRIGTYPE(FIRST) INITQ(INIT2) PROCESS(P)".to_owned(),
            "DEFINE QLOCAL(XMIT) TRIGGER TRIGTYPE(FIRST) INITQ(INIT1) USAGE(XMITQ)".to_owned(),
            "DEFINE QLOCAL(DEAD) TRIGGER TRIGTYPE(EVERY) INITQ(INIT1) PROCESS(P)".to_owned(),
            "ALTER QMGR DEADQ(DEAD)".to_owned(),
        ] {
            driver.mqsc(&command);
        }
        driver
    }

    fn run_step<T>(
        &mut self,
        act: impl FnOnce(&mut QueueManager, Now, &mut Batch, &mut Vec<Effect>) -> T,
    ) -> T {
        let store = self.store.as_mut().expect("a store");
        let (mut batch, mut out) = (store.begin(), Vec::new());
        let result = act(&mut self.qm, self.now, &mut batch, &mut out);
        store.submit(batch);
        for effect in out {
            if let Effect::Answer { call, reply, .. } = effect {
                self.replies.push((call, reply));
            }
        }
        result
    }

    fn mqsc(&mut self, text: &str) -> Outcome {
        let command = mqsc::read_command(text).expect("a command");
        self.run_step(|qm, now, batch, out| qm.run(now, &command, batch, out))
    }

    fn call(&mut self, conn: usize, verb: Verb) -> Reply {
        let conn = self.conn(conn);
        self.next += 1;
        let call = CallId(self.next);
        self.run_step(|qm, now, batch, out| qm.apply(now, conn, call, verb, batch, out));
        let at = self.replies.iter().position(|(id, _)| *id == call).expect("a response");
        self.replies.remove(at).1
    }

    fn conn(&mut self, conn: usize) -> ConnId {
        if let Some(id) = self.conns.get(&conn) {
            return *id;
        }
        self.next += 1;
        let id = ConnId(self.next);
        self.conns.insert(conn, id);
        let connect = Connect {
            q_mgr: QMgrName::BLANK,
            user: Chars::BLANK,
            appl_name: Chars::BLANK,
            appl_type: ApplType::UNIX,
            entrance: ConnectionKind::Owner(Rights::Admin),
        };
        assert!(matches!(self.call(conn, Verb::Connect(Box::new(connect))), Reply::Connected(_)));
        id
    }

    fn open(&mut self, conn: usize, queue: usize, options: OpenOptions) -> i32 {
        match self.call(conn, Verb::Open(Box::new(OpenRequest { od: od(queue), options }))) {
            Reply::Opened(opened) => opened.handle,
            other => panic!("{other:?}"),
        }
    }

    /// Applies a step, and returns whether it succeeded.
    pub(crate) fn apply(&mut self, step: Step) -> bool {
        match step {
            Step::Open { conn, queue } => {
                let handle = self.open(conn, queue, OpenOptions::INPUT_SHARED);
                self.inputs.push(((conn, queue), handle));
            }
            Step::Browse { conn, queue } => _ = self.open(conn, queue, OpenOptions::BROWSE),
            Step::Close { conn, queue } => {
                let Some(at) = self.inputs.iter().position(|(key, _)| *key == (conn, queue)) else {
                    return false;
                };
                let (_, handle) = self.inputs.remove(at);
                self.call(conn, Verb::Close { handle, options: CloseOptions::empty() });
            }
            Step::Put { conn, queue, priority, in_unit } => {
                let options = if in_unit { PutOptions::SYNCPOINT } else { PutOptions::empty() };
                let put = Put1Request {
                    od: od(queue),
                    md: Mqmd {
                        priority: priority.into(),
                        persistence: Persistence::PERSISTENT,
                        ..Mqmd::default()
                    },
                    pmo: Mqpmo { options, ..Mqpmo::default() },
                    body: Bytes::new(),
                    passed: None,
                    properties: Properties::default(),
                };
                return matches!(self.call(conn, Verb::Put1(Box::new(put))), Reply::Put(_));
            }
            Step::Get { conn, queue, in_unit } => {
                let Some((_, handle)) = self.inputs.iter().find(|(key, _)| *key == (conn, queue)) else {
                    return false;
                };
                let options = if in_unit { GetOptions::SYNCPOINT } else { GetOptions::NO_SYNCPOINT };
                let gmo = Mqgmo { options, ..Mqgmo::default() };
                let get = GetRequest::new(*handle, gmo, 1 << 16);
                return matches!(self.call(conn, Verb::Get(Box::new(get))), Reply::Got(_));
            }
            Step::Commit { conn } => _ = self.call(conn, Verb::Commit),
            Step::Backout { conn } => _ = self.call(conn, Verb::Back),
            Step::ConnectionLost { conn } => {
                if let Some(id) = self.conns.remove(&conn) {
                    self.run_step(|qm, now, batch, out| qm.closed(now, id, batch, out));
                }
                self.inputs.retain(|((key, _), _)| *key != conn);
            }
            Step::Alter { queue, change } => _ = self.mqsc(&alter_command(queue, change)),
            Step::DefineProcess => _ = self.mqsc("DEFINE PROCESS(P) REPLACE"),
            Step::DeleteProcess => _ = self.mqsc("DELETE PROCESS(P)"),
            Step::TrigInt { ms } => _ = self.mqsc(&format!("ALTER QMGR TRIGINT({ms})")),
            Step::AdvanceTime { ms } => {
                self.now.wall_ms += ms;
                self.now.instant += Duration::from_millis(ms);
                while self.qm.poll_timeout().is_some_and(|at| at <= self.now.instant) {
                    self.run_step(QueueManager::handle_timeout);
                }
            }
            Step::Restart => {
                (self.qm, self.store) = {
                    let (qm, store) = restart(self.store.take().expect("a store"), self.now);
                    (qm, Some(store))
                };
                self.conns.clear();
                self.inputs.clear();
            }
        }
        true
    }

    /// Returns the trigger messages in the same form as the model. An entry is `None` if its queue cannot be
    /// browsed because gets are inhibited.
    pub(crate) fn trigger_messages(&mut self) -> Vec<Option<Vec<usize>>> {
        [INIT1, INIT2, DEAD].map(|queue| self.browse_triggers(queue)).to_vec()
    }

    fn browse_triggers(&mut self, queue: usize) -> Option<Vec<usize>> {
        let handle = self.open(BROWSER_CONN, queue, OpenOptions::BROWSE);
        let (mut triggered, mut options) = (Vec::new(), GetOptions::BROWSE_FIRST);
        let inhibited = loop {
            let gmo = Mqgmo { options, ..Mqgmo::default() };
            match self.call(BROWSER_CONN, Verb::Get(Box::new(GetRequest::new(handle, gmo, 1 << 16)))) {
                Reply::Got(got) => {
                    let record = self
                        .store
                        .as_ref()
                        .expect("a store")
                        .body(got.id, got.place)
                        .read()
                        .expect("a record");
                    // Read the MQTM from the end, because a dead letter has a header before it.
                    if record.body.len() >= 684 {
                        let tm = &record.body[record.body.len() - 684..];
                        let tm = Mqtm::decode(&mut Reader::new(tm, Coding::NATIVE)).expect("an MQTM");
                        triggered.extend(QUEUES.iter().position(|name| *name == tm.q_name.to_string()));
                    }
                }
                Reply::NotGot(not_got) => break not_got.reason == Reason::GET_INHIBITED,
                Reply::Plain { reason, .. } => break reason == Reason::GET_INHIBITED,
                other => panic!("{other:?}"),
            }
            options = GetOptions::BROWSE_NEXT;
        };
        self.call(BROWSER_CONN, Verb::Close { handle, options: CloseOptions::empty() });
        (!inhibited).then_some(triggered)
    }

    /// Returns, for each queue, whether `explain-trigger` predicts that the next message will trigger.
    pub(crate) fn predicted_triggers(&mut self) -> Vec<bool> {
        let now = self.now;
        let mut explained = |name: &&str| {
            let explained = self.qm.explain_trigger(now, QName::new(name).expect("a name")).expect("a queue");
            let all = explained.conditions.iter().all(|found| found.holds && found.advice.is_empty());
            assert_eq!(explained.unmet.is_none(), all, "{explained:?}");
            all
        };
        QUEUES.iter().map(&mut explained).collect()
    }

    /// Returns, for each queue, whether TRIGGER is set.
    pub(crate) fn trigger_flags(&mut self) -> Vec<bool> {
        let is_trigger_on = |name: &&str| {
            let Outcome::Displayed(objects) = self.mqsc(&format!("DISPLAY QLOCAL({name}) TRIGGER")) else {
                panic!()
            };
            objects[0].attributes.iter().any(|(_, value)| *value == Value::Flag(true))
        };
        QUEUES.iter().map(is_trigger_on).collect()
    }
}

fn od(queue: usize) -> Mqod {
    Mqod { object_name: ObjectName(Chars::truncated(QUEUES[queue])), ..Mqod::default() }
}

fn alter_command(queue: usize, change: Change) -> String {
    let enabled = |on| if on { "ENABLED" } else { "DISABLED" };
    let change = match change {
        Change::Trigger(true) => "TRIGGER".to_owned(),
        Change::Trigger(false) => "NOTRIGGER".to_owned(),
        Change::Type(Type::None) => "TRIGTYPE(NONE)".to_owned(),
        Change::Type(Type::First) => "TRIGTYPE(FIRST)".to_owned(),
        Change::Type(Type::Every) => "TRIGTYPE(EVERY)".to_owned(),
        Change::Type(Type::Depth) => "TRIGTYPE(DEPTH)".to_owned(),
        Change::Priority(priority) => format!("TRIGMPRI({priority})"),
        Change::Depth(depth) => format!("TRIGDPTH({depth})"),
        Change::Get(on) => format!("GET({})", enabled(on)),
        Change::Put(on) => format!("PUT({})", enabled(on)),
        Change::InitQ(init_q) => format!("INITQ('{}')", init_q.map_or(" ", |init_q| QUEUES[init_q])),
        Change::Process(true) => "PROCESS(P)".to_owned(),
        Change::Process(false) => "PROCESS(' ')".to_owned(),
    };
    format!("ALTER QLOCAL({}) {change}", QUEUES[queue])
}

fn start(mut store: MemStore, recovered: Recovered, now: Now) -> (QueueManager, MemStore) {
    let name = QMgrName::new("QM1").expect("a name");
    let settings = Settings {
        hash_key: [1, 2],
        ..Settings::new(
            name,
            Chars::truncated("QM1_2025-01-01_00.00.00"),
            QMgrName::new("GATE1").expect("a name"),
        )
    };
    let mut batch = store.begin();
    let qm = QueueManager::new(settings, &recovered, now, &mut batch).expect("the queue manager starts");
    store.submit(batch);
    (qm, store)
}

fn restart(store: MemStore, now: Now) -> (QueueManager, MemStore) {
    let (store, recovered) = store.restart();
    start(store, recovered, now)
}
