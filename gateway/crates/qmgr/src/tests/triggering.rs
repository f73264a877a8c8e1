//! Tests of triggering: each trigger condition and event, including the cases that narrowly fail to trigger.

mod cases;
mod conditions;
mod events;
mod explained;
mod messages;
mod units;

use mq_wire::*;

use super::harness::*;
use crate::*;

/// A triggered queue Q with its process, a trigger monitor on the initiation queue, and a producing
/// application.
struct Fixture {
    qm: Qm,
    app: ConnId,
    q: i32,
    monitor: ConnId,
    init: i32,
}

/// Creates a fixture in which Q has `attributes` in addition to TRIGGER, PROCESS and INITQ.
fn fixture(attributes: &str) -> Fixture {
    let mut qm = Qm::new();
    qm.script(&format!(
        "DEFINE PROCESS(P) APPLICID('/bin/serve') APPLTYPE(UNIX) ENVRDATA('-v') USERDATA('tray 2')
        DEFINE QLOCAL(INIT) DEFPRTY(4)
        DEFINE QLOCAL(Q) TRIGGER PROCESS(P) INITQ(INIT)
        ALTER QLOCAL(Q) {attributes}"
    ));
    let (monitor, app) = (qm.connect(), qm.connect());
    let init = qm.open(monitor, "INIT", OpenOptions::INPUT_SHARED);
    let q = qm.open(app, "Q", OpenOptions::OUTPUT);
    Fixture { qm, app, q, monitor, init }
}

impl Fixture {
    /// Puts a message with the given priority, outside syncpoint.
    fn put(&mut self, priority: i32) {
        self.put_with(priority, PutOptions::empty());
    }

    fn put_in_unit(&mut self, priority: i32) {
        self.put_with(priority, PutOptions::SYNCPOINT);
    }

    fn put_with(&mut self, priority: i32, options: PutOptions) {
        let md = Mqmd { priority, ..persistent() };
        let response = self.qm.put_md(self.app, self.q, md, options, "work");
        assert_eq!(reason(&response.reply), Reason::NONE);
    }

    /// Connects a server application and opens Q for input.
    fn open_server(&mut self) -> (ConnId, i32) {
        let server = self.qm.connect();
        (server, self.qm.open(server, "Q", OpenOptions::INPUT_SHARED))
    }

    /// Drains the initiation queue and returns the number of trigger messages.
    fn take_trigger_count(&mut self) -> usize {
        self.take_trigger_messages().len()
    }

    fn take_trigger_messages(&mut self) -> Vec<(Mqmd, Mqtm)> {
        let (monitor, init) = (self.monitor, self.init);
        let next = || self.qm.get(monitor, init, GetOptions::NO_SYNCPOINT).ok();
        std::iter::from_fn(next).map(|taken| (taken.md, parse_trigger(&taken.body))).collect()
    }

    fn mqsc(&mut self, script: &str) {
        self.qm.script(script);
    }

    /// Returns `true` if Q is set to TRIGGER.
    fn is_trigger_on(&self) -> bool {
        self.qm.qm.directory.by_name(QName::new("Q").unwrap()).unwrap().attrs.trigger.on
    }
}

fn parse_trigger(body: &[u8]) -> Mqtm {
    assert_eq!(body.len(), 684);
    Mqtm::decode(&mut Reader::new(body, Coding::NATIVE)).unwrap()
}
