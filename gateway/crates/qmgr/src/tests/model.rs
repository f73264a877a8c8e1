//! Property test against a simple model: no sequence of calls may lose, duplicate or reorder a message.

use std::collections::BTreeMap;

use mq_wire::*;
use proptest::prelude::*;

use super::harness::*;
use crate::*;

const CONNECTIONS: usize = 3;

#[derive(Debug, Clone)]
enum Step {
    Put { conn: usize, priority: u8, sync: bool, persistent: bool },
    Get { conn: usize, sync: bool },
    GetByCorrelId { conn: usize, priority: u8, sync: bool },
    Browse { conn: usize, first: bool },
    Commit { conn: usize },
    Backout { conn: usize },
    Disconnect { conn: usize },
    LoseConnection { conn: usize },
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let conn = 0..CONNECTIONS;
    prop_oneof![
        8 => (conn.clone(), 0..3_u8, any::<bool>(), any::<bool>())
            .prop_map(|(conn, priority, sync, persistent)| Step::Put { conn, priority, sync, persistent }),
        6 => (conn.clone(), any::<bool>()).prop_map(|(conn, sync)| Step::Get { conn, sync }),
        3 => (conn.clone(), 0..3_u8, any::<bool>())
            .prop_map(|(conn, priority, sync)| Step::GetByCorrelId { conn, priority, sync }),
        3 => (conn.clone(), any::<bool>()).prop_map(|(conn, first)| Step::Browse { conn, first }),
        2 => conn.clone().prop_map(|conn| Step::Commit { conn }),
        2 => conn.clone().prop_map(|conn| Step::Backout { conn }),
        1 => conn.clone().prop_map(|conn| Step::Disconnect { conn }),
        1 => conn.prop_map(|conn| Step::LoseConnection { conn }),
        1 => Just(Step::Restart),
    ]
}

/// A message in the model. Its CorrelId is derived from its priority, so that several messages share one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Message {
    priority: u8,
    persistent: bool,
    backouts: i32,
}

/// The sort key for queue order: descending priority, then put order.
type OrderKey = (u8, u32);

#[derive(Default)]
struct Model {
    queue: BTreeMap<OrderKey, Message>,
    puts: [BTreeMap<OrderKey, Message>; CONNECTIONS],
    gets: [BTreeMap<OrderKey, Message>; CONNECTIONS],
    /// The number of its own uncommitted puts that each unit of work has retrieved.
    own_gets: [u64; CONNECTIONS],
    cursors: [Option<OrderKey>; CONNECTIONS],
    next: u32,
}

impl Model {
    fn commit(&mut self, conn: usize) {
        self.queue.append(&mut self.puts[conn]);
        self.gets[conn].clear();
        self.own_gets[conn] = 0;
    }

    fn back_out(&mut self, conn: usize) {
        self.puts[conn].clear();
        self.own_gets[conn] = 0;
        for (key, message) in std::mem::take(&mut self.gets[conn]) {
            self.queue.insert(key, Message { backouts: message.backouts + 1, ..message });
        }
    }

    /// Applies a get, and returns the expected message's number and backout count.
    fn get(&mut self, conn: usize, sync: bool, match_priority: Option<u8>) -> Option<(u32, i32)> {
        let is_match = |message: &Message| match_priority.is_none_or(|priority| priority == message.priority);
        let visible = self.queue.iter().chain(self.puts[conn].iter().filter(|_| sync));
        let key = visible.filter(|(_, message)| is_match(message)).map(|(key, _)| *key).min()?;
        if self.puts[conn].remove(&key).is_some() {
            self.own_gets[conn] += 1;
            return Some((key.1, 0));
        }
        let message = self.queue.remove(&key)?;
        if sync {
            self.gets[conn].insert(key, message);
        }
        Some((key.1, message.backouts))
    }

    fn browse(&mut self, conn: usize, first: bool) -> Option<(u32, i32)> {
        let cursor = self.cursors[conn].filter(|_| !first);
        let visible = self.queue.iter().chain(&self.puts[conn]);
        let after_cursor = visible.filter(|(key, _)| cursor.is_none_or(|at| **key > at));
        let (key, message) = after_cursor.min_by_key(|(key, _)| **key)?;
        self.cursors[conn] = Some(*key);
        Some((key.1, message.backouts))
    }

    fn restart(&mut self) {
        // A crash does not increment backout counts.
        for conn in 0..CONNECTIONS {
            self.puts[conn].clear();
            self.queue.append(&mut self.gets[conn]);
        }
        self.queue.retain(|_, message| message.persistent);
        (self.cursors, self.own_gets) = Default::default();
    }
}

struct Run {
    qm: Option<Qm>,
    model: Model,
    conns: Vec<(ConnId, i32)>,
}

impl Run {
    fn qm(&mut self) -> &mut Qm {
        self.qm.as_mut().unwrap()
    }

    fn connect(&mut self, conn: usize) {
        let id = self.qm().connect();
        let handle = self.qm().open_all(id, "Q");
        self.model.cursors[conn] = None;
        self.conns[conn] = (id, handle);
    }

    fn step(&mut self, step: Step) {
        self.qm().compact();
        match step {
            Step::Put { conn, priority, sync, persistent } => {
                let number = self.model.next;
                self.model.next += 1;
                let persistence =
                    if persistent { Persistence::PERSISTENT } else { Persistence::NOT_PERSISTENT };
                let correl_id = CorrelId(id(priority + 1));
                let md = Mqmd { priority: priority.into(), persistence, correl_id, ..Mqmd::default() };
                let options = if sync { PutOptions::SYNCPOINT } else { PutOptions::NO_SYNCPOINT };
                let (id, handle) = self.conns[conn];
                let put = self.qm().put_md(id, handle, md, options, &number.to_string());
                assert_eq!(reason(&put.reply), Reason::NONE);
                let message = Message { priority, persistent, backouts: 0 };
                let target = if sync { &mut self.model.puts[conn] } else { &mut self.model.queue };
                target.insert((9 - priority, number), message);
            }
            Step::Get { conn, sync } => {
                let expected = self.model.get(conn, sync, None);
                self.check_get(conn, syncpoint_option(sync), None, expected);
            }
            Step::GetByCorrelId { conn, priority, sync } => {
                let expected = self.model.get(conn, sync, Some(priority));
                self.check_get(conn, syncpoint_option(sync), Some(priority), expected);
            }
            Step::Browse { conn, first } => {
                let expected = self.model.browse(conn, first);
                let option = if first { GetOptions::BROWSE_FIRST } else { GetOptions::BROWSE_NEXT };
                self.check_get(conn, option, None, expected);
            }
            Step::Commit { conn } => {
                let id = self.conns[conn].0;
                self.qm().commit(id);
                self.model.commit(conn);
            }
            Step::Backout { conn } => {
                let id = self.conns[conn].0;
                self.qm().backout(id);
                self.model.back_out(conn);
            }
            Step::Disconnect { conn } => {
                let id = self.conns[conn].0;
                self.qm().call(id, Verb::Disconnect);
                self.model.commit(conn);
                self.connect(conn);
            }
            Step::LoseConnection { conn } => {
                let id = self.conns[conn].0;
                self.qm().close_socket(id);
                self.model.back_out(conn);
                self.connect(conn);
            }
            Step::Restart => {
                self.qm = self.qm.take().map(Qm::restart);
                self.model.restart();
                for conn in 0..CONNECTIONS {
                    self.connect(conn);
                }
            }
        }
        let view = self.qm().view("Q");
        let count =
            |maps: &[BTreeMap<OrderKey, Message>]| maps.iter().map(BTreeMap::len).sum::<usize>() as u64;
        let (puts, gets) = (count(&self.model.puts), count(&self.model.gets));
        let gets = gets + self.model.own_gets.iter().sum::<u64>();
        assert_eq!((view.depth, view.uncommitted), (self.model.queue.len() as u64 + puts, puts + gets));
    }

    fn check_get(
        &mut self,
        conn: usize,
        options: GetOptions,
        match_priority: Option<u8>,
        expected: Option<(u32, i32)>,
    ) {
        let (conn, handle) = self.conns[conn];
        let mut get_request = request(handle, options, 0);
        if let Some(priority) = match_priority {
            get_request.correl_id = CorrelId(id(priority + 1));
        }
        let found = self.qm().get_with(conn, get_request);
        let found = found.ok().map(|taken| (text(&taken.body).parse().unwrap(), taken.result.backout_count));
        assert_eq!(found, expected);
    }
}

fn syncpoint_option(sync: bool) -> GetOptions {
    if sync { GetOptions::SYNCPOINT } else { GetOptions::NO_SYNCPOINT }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_message_is_lost_duplicated_or_reordered(steps in prop::collection::vec(step(), 1..80)) {
        let mut qm = Qm::new();
        qm.script("DEFINE QLOCAL(Q) MAXDEPTH(1000)");
        let mut run = Run { qm: Some(qm), model: Model::default(), conns: vec![(ConnId(0), 0); CONNECTIONS] };
        for conn in 0..CONNECTIONS {
            run.connect(conn);
        }
        for step in steps {
            run.step(step);
        }
        // Finally, the queue must hold exactly the model's messages.
        run.step(Step::Restart);
        let (conn, handle) = run.conns[0];
        let remaining = run.qm().drain(conn, handle);
        let expected: Vec<_> = run.model.queue.keys().map(|(_, number)| number.to_string()).collect();
        prop_assert_eq!(remaining, expected);
        prop_assert!(run.qm().store().recovered().messages.is_empty());
    }
}
