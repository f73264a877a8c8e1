//! Property test of exactly-once delivery. It mixes units of work, waiting gets, lost connections, timeouts,
//! restarts, and the locks and units of the local API. Every committed message must be consumed exactly once
//! or remain on the queue.

use std::collections::{BTreeMap, BTreeSet};

use mq_wire::*;
use proptest::prelude::*;
use store::{Commit, Id};

use super::harness::*;
use crate::*;

const CONNECTIONS: usize = 3;
const LOCK_OWNER: LockOwner = LockOwner(7);

#[derive(Debug, Clone)]
enum Step {
    Put {
        conn: usize,
        correl: u8,
        sync: bool,
    },
    /// Gets with a wait interval, optionally matching a CorrelId.
    Get {
        conn: usize,
        correl: Option<u8>,
        sync: bool,
        wait_ms: i32,
    },
    Commit {
        conn: usize,
    },
    Backout {
        conn: usize,
    },
    LoseConnection {
        conn: usize,
    },
    Lock {
        messages: usize,
    },
    Unlock,
    /// Removes the locked messages and puts a new one in a single transaction, which is either committed or
    /// aborted.
    Transfer {
        committed: bool,
    },
    AdvanceTime {
        ms: u64,
    },
    /// Disconnects all applications and clears the queue.
    Clear,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let conn = 0..CONNECTIONS;
    let correl = || 0..3_u8;
    prop_oneof![
        8 => (conn.clone(), correl(), any::<bool>()).prop_map(|(conn, correl, sync)| Step::Put { conn, correl, sync }),
        8 => (conn.clone(), prop::option::of(correl()), any::<bool>(), prop_oneof![Just(0), Just(50), Just(-1)])
            .prop_map(|(conn, correl, sync, wait_ms)| Step::Get { conn, correl, sync, wait_ms }),
        3 => conn.clone().prop_map(|conn| Step::Commit { conn }),
        2 => conn.clone().prop_map(|conn| Step::Backout { conn }),
        1 => conn.prop_map(|conn| Step::LoseConnection { conn }),
        2 => (1..4_usize).prop_map(|messages| Step::Lock { messages }),
        1 => Just(Step::Unlock),
        2 => any::<bool>().prop_map(|committed| Step::Transfer { committed }),
        2 => (1..100_u64).prop_map(|ms| Step::AdvanceTime { ms }),
        1 => Just(Step::Clear),
        1 => Just(Step::Restart),
    ]
}

/// The state of one connection, as seen by its application.
#[derive(Default)]
struct App {
    conn: Option<(ConnId, i32)>,
    /// The outstanding gets, each with whether it is under syncpoint.
    waiting: BTreeMap<CallId, bool>,
    puts: BTreeSet<u32>,
    gets: BTreeSet<u32>,
}

#[derive(Default)]
struct Run {
    qm: Option<Qm>,
    apps: [App; CONNECTIONS],
    locked: Vec<Id>,
    next: u32,
    /// Messages whose put has been committed.
    committed: BTreeSet<u32>,
    /// Messages that have been permanently consumed.
    consumed: BTreeSet<u32>,
}

impl Run {
    fn qm(&mut self) -> &mut Qm {
        self.qm.as_mut().unwrap()
    }

    fn connect(&mut self, app: usize) -> (ConnId, i32) {
        if let Some(conn) = self.apps[app].conn {
            return conn;
        }
        let id = self.qm().connect();
        let handle = self.qm().open_all(id, "Q");
        self.apps[app] = App { conn: Some((id, handle)), ..App::default() };
        (id, handle)
    }

    fn next_number(&mut self) -> u32 {
        self.next += 1;
        self.next
    }

    fn mark_consumed(&mut self, number: u32) {
        assert!(self.committed.contains(&number), "{number} was never committed");
        assert!(self.consumed.insert(number), "{number} was consumed twice");
    }

    fn step(&mut self, step: Step) {
        self.qm().compact();
        match step {
            Step::Put { conn: app, correl, sync } => {
                let (conn, handle) = self.connect(app);
                let number = self.next_number();
                let md = Mqmd { correl_id: CorrelId(id(correl + 1)), ..persistent() };
                let options = if sync { PutOptions::SYNCPOINT } else { PutOptions::NO_SYNCPOINT };
                // Record the message first, because outside syncpoint a waiting get can receive it before the
                // put returns.
                let target = if sync { &mut self.apps[app].puts } else { &mut self.committed };
                target.insert(number);
                let put = self.qm().put_md(conn, handle, md, options, &number.to_string());
                assert_eq!(reason(&put.reply), Reason::NONE);
            }
            Step::Get { conn: app, correl, sync, wait_ms } => {
                let (conn, handle) = self.connect(app);
                let options = if sync { GetOptions::SYNCPOINT } else { GetOptions::NO_SYNCPOINT };
                let mut get_request = request(handle, options | GetOptions::WAIT, wait_ms);
                if let Some(correl) = correl {
                    get_request.correl_id = CorrelId(id(correl + 1));
                }
                let call = self.qm().send(conn, Verb::Get(Box::new(get_request)));
                self.apps[app].waiting.insert(call, sync);
            }
            Step::Commit { conn: app } => {
                let (conn, _) = self.connect(app);
                let (puts, gets) =
                    (std::mem::take(&mut self.apps[app].puts), std::mem::take(&mut self.apps[app].gets));
                self.committed.extend(puts);
                gets.into_iter().for_each(|number| self.mark_consumed(number));
                self.qm().commit(conn);
            }
            Step::Backout { conn: app } => {
                let (conn, _) = self.connect(app);
                self.apps[app].puts.clear();
                self.apps[app].gets.clear();
                self.qm().backout(conn);
            }
            Step::LoseConnection { conn: app } => {
                if let Some((conn, _)) = self.apps[app].conn {
                    self.apps[app] = App::default();
                    self.qm().close_socket(conn);
                }
            }
            Step::Lock { messages } => {
                let queue = QName::new("Q").unwrap();
                let lock = |qm: &mut QueueManager, now, _: &mut _, _: &mut _| {
                    qm.lock_next(now, &queue, LOCK_OWNER, messages, usize::MAX).unwrap()
                };
                let locked = self.qm().run_step(lock);
                self.locked.extend(locked.iter().map(|locked| locked.id));
            }
            Step::Unlock => {
                let ids = std::mem::take(&mut self.locked);
                self.qm().run_step(|qm, now, batch, out| qm.unlock(now, LOCK_OWNER, &ids, batch, out));
            }
            Step::Transfer { committed } => self.transfer(committed),
            Step::AdvanceTime { ms } => self.qm().advance(ms),
            Step::Clear => self.clear(),
            Step::Restart => {
                self.qm = self.qm.take().map(Qm::restart);
                self.apps = Default::default();
                self.locked.clear();
            }
        }
        self.check_responses();
    }

    fn clear(&mut self) {
        for app in 0..CONNECTIONS {
            self.step(Step::LoseConnection { conn: app });
        }
        let queue = QName::new("Q").unwrap();
        let clear =
            |qm: &mut QueueManager, now, batch: &mut _, out: &mut _| qm.clear(now, &queue, batch, out);
        if !self.locked.is_empty() {
            assert!(self.qm().run_step(clear).is_err(), "a queue with locked messages cannot be cleared");
            self.step(Step::Unlock);
        }
        self.qm().run_step(clear).unwrap();
        assert_eq!(self.qm().depth("Q"), 0);
        self.consumed.clone_from(&self.committed);
    }

    fn transfer(&mut self, committed: bool) {
        let ids = if committed { std::mem::take(&mut self.locked) } else { self.locked.clone() };
        let number = self.next_number();
        if committed {
            self.committed.insert(number);
        }
        let numbers: Vec<u32> = ids.iter().map(|id| self.stored_number(*id)).collect();
        let taken = self.qm().run_step(|qm, now, batch, out| {
            let unit = batch.new_unit();
            let mut commit = Commit { unit: Some(unit), ..Commit::default() };
            let taken = qm.take_locked(LOCK_OWNER, &ids, &mut commit);
            let putter = PutIdentity {
                user: Chars::BLANK,
                appl_name: Chars::BLANK,
                appl_type: ApplType::USER,
                rights: Rights::Device,
                context: PutContext::Default,
            };
            let md = Mqmd { correl_id: CorrelId(id(1)), ..persistent() };
            let body = number.to_string().into();
            let put = TransactionalPut { queue: QName::new("Q").unwrap(), q_mgr: QMgrName::BLANK, md, body };
            qm.put_in_unit(now, &putter, put, &mut commit, batch).unwrap();
            if committed {
                batch.commit(commit);
                qm.on_commit(now, unit, batch, out);
            } else {
                qm.unit_dropped(unit, batch);
            }
            taken
        });
        assert!(taken.iter().all(|taken| *taken), "every lock is still held");
        if committed {
            numbers.into_iter().for_each(|number| self.mark_consumed(number));
        }
    }

    /// Returns the number in the body of a stored message.
    fn stored_number(&mut self, id: Id) -> u32 {
        let recovered = self.qm().store().recovered();
        let message = recovered.messages.iter().find(|message| message.id == id).expect("a locked message");
        let record = store::Store::body(self.qm().store(), id, message.place).read().unwrap();
        text(&record.body).parse().unwrap()
    }

    fn check_responses(&mut self) {
        let responses = std::mem::take(&mut self.qm().responses);
        for (call, response) in responses {
            let app = self.apps.iter_mut().find(|app| app.waiting.contains_key(&call));
            let app = app.unwrap_or_else(|| panic!("no pending call for {response:?}"));
            let sync = app.waiting.remove(&call).unwrap();
            let Reply::Got(got) = response.reply else { continue };
            let taken = self.qm.as_ref().unwrap().read(*got);
            let number: u32 = text(&taken.body).parse().unwrap();
            if sync {
                let is_visible = self.committed.contains(&number) || app.puts.contains(&number);
                assert!(is_visible && !self.consumed.contains(&number), "{number}");
                assert!(app.gets.insert(number), "{number} was retrieved twice");
            } else {
                self.mark_consumed(number);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_message_is_delivered_exactly_once(steps in prop::collection::vec(step(), 1..100)) {
        let mut qm = Qm::with_limits(Limits { clear_messages_max: 2, ..Limits::default() });
        qm.script("DEFINE QLOCAL(Q) MAXDEPTH(1000)");
        let mut run = Run { qm: Some(qm), ..Run::default() };
        for step in steps {
            run.step(step);
        }
        run.step(Step::Restart);
        let (conn, handle) = run.connect(0);
        for body in run.qm().drain(conn, handle) {
            run.mark_consumed(body.parse().unwrap());
        }
        run.qm().advance(0);
        prop_assert_eq!(&run.committed, &run.consumed);
        let recovered = run.qm().store().recovered();
        prop_assert!(recovered.messages.is_empty());
        prop_assert!(recovered.keyed.iter().all(|(key, _)| !key.starts_with(b"qb")), "no backout count remains");
        prop_assert!(recovered.keyed.iter().all(|(key, _)| !key.starts_with(b"qc")), "no clear is in progress");
    }
}
