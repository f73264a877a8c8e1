//! Measures the cost that triggering adds to a put inside the core: on a queue that has a consumer, with
//! TRIGTYPE(EVERY), whose trigger message is a second put, and with ten thousand triggered queues instead of
//! ten. The variants are interleaved, and each result is the median of nine rounds. No timings are asserted.
//!
//! `cargo bench -p qmgr --bench trigger [-- --short]`, where `--short` runs a tenth of the puts.

#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, reason = "benchmark code")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use mq_wire::{
    ApplType, Chars, GetOptions, Mqgmo, Mqmd, Mqod, Mqpmo, ObjectName, OpenOptions, Persistence, QMgrName,
};
use qmgr::{
    CallId, ConnId, Connect, ConnectionKind, Effect, GetRequest, Now, OpenRequest, Properties, PutRequest,
    QueueManager, Reply, Rights, Settings, Verb,
};
use store::Store;
use store::mem::MemStore;

const ROUNDS: usize = 9;
const PUTS: usize = 20_000;
const CONN: ConnId = ConnId(1);

struct Bench {
    qm: QueueManager,
    store: MemStore,
    now: Now,
    calls: u64,
    init: i32,
}

impl Bench {
    /// Creates a queue manager with INIT open for input, as a trigger monitor would have it.
    fn new() -> Self {
        let name = QMgrName(Chars::truncated("QM1"));
        let settings = Settings {
            hash_key: [1, 2],
            ..Settings::new(name, Chars::truncated("QM1_1"), QMgrName(Chars::truncated("GATE1")))
        };
        let now = Now { wall_ms: 1_735_689_600_000, instant: Instant::now() };
        let (mut store, recovered) = MemStore::new(None);
        let mut batch = store.begin();
        let qm = QueueManager::new(settings, &recovered, now, &mut batch).unwrap();
        store.submit(batch);
        let mut bench = Self { qm, store, now, calls: 0, init: 0 };
        bench.mqsc("ALTER QMGR MAXHANDS(999999)");
        bench.mqsc("DEFINE PROCESS(P)");
        bench.mqsc("DEFINE QLOCAL(INIT) MAXDEPTH(999999999)");
        let connect = Connect {
            q_mgr: QMgrName::BLANK,
            user: Chars::truncated("app"),
            appl_name: Chars::truncated("bench"),
            appl_type: ApplType::UNIX,
            entrance: ConnectionKind::Owner(Rights::Admin),
        };
        bench.call(Verb::Connect(Box::new(connect)));
        bench.init = bench.open("INIT", OpenOptions::INPUT_SHARED);
        bench
    }

    fn mqsc(&mut self, command: &str) {
        let command = mqsc::read_command(command).unwrap();
        let mut batch = self.store.begin();
        self.qm.run(self.now, &command, &mut batch, &mut Vec::new());
        self.store.submit(batch);
    }

    /// Makes a call, and returns its reply and duration.
    fn call(&mut self, verb: Verb) -> (Reply, Duration) {
        self.calls += 1;
        let (mut batch, mut out) = (self.store.begin(), Vec::new());
        let start = Instant::now();
        self.qm.apply(self.now, CONN, CallId(self.calls), verb, &mut batch, &mut out);
        let elapsed = start.elapsed();
        self.store.submit(batch);
        match out.into_iter().next() {
            Some(Effect::Answer { reply, .. }) => (reply, elapsed),
            other => panic!("{other:?}"),
        }
    }

    fn open(&mut self, queue: &str, options: OpenOptions) -> i32 {
        let od = Mqod { object_name: ObjectName(Chars::truncated(queue)), ..Mqod::default() };
        match self.call(Verb::Open(Box::new(OpenRequest { od, options }))).0 {
            Reply::Opened(opened) => opened.handle,
            other => panic!("{other:?}"),
        }
    }

    /// Defines `count` queues with these attributes, and opens them for input and output.
    fn open_queues(&mut self, prefix: &str, count: usize, attributes: &str) -> Vec<i32> {
        let mut handles = Vec::with_capacity(count);
        for number in 0..count {
            let name = format!("{prefix}.{number}");
            self.mqsc(&format!(
                "DEFINE QLOCAL({name}) MAXDEPTH(999999999) INITQ(INIT) PROCESS(P) {attributes}"
            ));
            handles.push(self.open(&name, OpenOptions::INPUT_SHARED | OpenOptions::OUTPUT));
        }
        handles
    }

    /// Puts to the queues in rotation, then empties them. Returns the time per put in nanoseconds.
    fn run_round(&mut self, queues: &[i32], puts: usize) -> u128 {
        let mut sum = Duration::ZERO;
        for handle in queues.iter().cycle().take(puts) {
            let md = Mqmd { persistence: Persistence::PERSISTENT, ..Mqmd::default() };
            let (pmo, body) = (Mqpmo::default(), Bytes::from_static(b"x"));
            let request = PutRequest {
                handle: *handle,
                md,
                pmo,
                body,
                passed: None,
                properties: Properties::default(),
            };
            let (reply, elapsed) = self.call(Verb::Put(Box::new(request)));
            assert!(matches!(reply, Reply::Put(_)), "{reply:?}");
            sum += elapsed;
        }
        for handle in queues.iter().copied().chain([self.init]) {
            let gmo = Mqgmo { options: GetOptions::NO_SYNCPOINT, ..Mqgmo::default() };
            while let Reply::Got(_) =
                self.call(Verb::Get(Box::new(GetRequest::new(handle, gmo.clone(), 1_000)))).0
            {}
        }
        sum.as_nanos() / puts as u128
    }
}

/// Runs the variants interleaved, and prints each median and its ratio to the first.
fn compare(bench: &mut Bench, variants: &[(&str, &[i32])], puts: usize) {
    let mut times = vec![Vec::new(); variants.len()];
    for _ in 0..ROUNDS {
        for ((_, queues), times) in variants.iter().zip(&mut times) {
            times.push(bench.run_round(queues, puts));
        }
    }
    let medians: Vec<u128> = times
        .iter_mut()
        .map(|times| {
            times.sort_unstable();
            times[ROUNDS / 2]
        })
        .collect();
    for ((label, _), median) in variants.iter().zip(&medians) {
        println!("{label:<60} {median:>7} ns  {:>5.2} x", *median as f64 / medians[0] as f64);
    }
}

fn main() {
    let short = std::env::args().any(|word| word == "--short");
    let puts = if short { PUTS / 10 } else { PUTS };
    let mut bench = Bench::new();
    let plain = bench.open_queues("PLAIN", 1, "");
    let first = bench.open_queues("FIRST", 1, "TRIGGER TRIGTYPE(FIRST)");
    let every = bench.open_queues("EVERY", 1, "TRIGGER TRIGTYPE(EVERY)");
    let variants = [
        ("a put on a queue that a program serves", &plain[..]),
        ("with TRIGTYPE(FIRST)", &first[..]),
        ("with TRIGTYPE(EVERY): the trigger message is a second put", &every[..]),
    ];
    compare(&mut bench, &variants, puts);

    let mut bench = Bench::new();
    let ten = bench.open_queues("TEN", 10, "TRIGGER TRIGTYPE(EVERY)");
    let before = bench.run_round(&ten, puts);
    let many = bench.open_queues("MANY", 10_000, "TRIGGER TRIGTYPE(EVERY)");
    let plain = bench.open_queues("PLAIN", 10_000, "");
    println!("\nten queues with EVERY, and no others: {before} ns");
    let variants = [
        ("the same ten, beside 10,000 with EVERY", &ten[..]),
        ("10,000 with EVERY in turn", &many[..]),
        ("ten without a trigger", &plain[..10]),
        ("10,000 without a trigger in turn", &plain[..]),
    ];
    compare(&mut bench, &variants, puts);
}
