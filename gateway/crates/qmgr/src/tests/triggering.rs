//! Triggering: each condition and event with what just misses it.

mod cases;
mod conditions;
mod events;
mod explained;
mod messages;
mod units;

use mq_wire::*;

use super::harness::*;
use crate::*;

/// A queue Q, a process, an initiation queue that a monitor reads, and an application that puts.
struct World {
    qm: Qm,
    app: ConnId,
    q: i32,
    monitor: ConnId,
    init: i32,
}

/// Q with these attributes beside TRIGGER, PROCESS and INITQ.
fn world(attributes: &str) -> World {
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
    World { qm, app, q, monitor, init }
}

impl World {
    /// Puts with this priority outside of syncpoint.
    fn put(&mut self, priority: i32) {
        self.put_with(priority, PutOptions::empty());
    }

    fn put_in_unit(&mut self, priority: i32) {
        self.put_with(priority, PutOptions::SYNCPOINT);
    }

    fn put_with(&mut self, priority: i32, options: PutOptions) {
        let md = Mqmd { priority, ..persistent() };
        let answered = self.qm.put_md(self.app, self.q, md, options, "work");
        assert_eq!(reason(&answered.reply), Reason::NONE);
    }

    /// A server opens Q and takes a message, if it gets that far.
    fn serve(&mut self) -> (ConnId, i32) {
        let server = self.qm.connect();
        (server, self.qm.open(server, "Q", OpenOptions::INPUT_SHARED))
    }

    /// How many trigger messages have come since it was last asked.
    fn triggered(&mut self) -> usize {
        self.trigger_messages().len()
    }

    fn trigger_messages(&mut self) -> Vec<(Mqmd, Mqtm)> {
        let (monitor, init) = (self.monitor, self.init);
        let next = || self.qm.get(monitor, init, GetOptions::NO_SYNCPOINT).ok();
        std::iter::from_fn(next).map(|taken| (taken.md, trigger_of(&taken.body))).collect()
    }

    fn mqsc(&mut self, script: &str) {
        self.qm.script(script);
    }

    /// How Q's TRIGGER stands.
    fn is_armed(&self) -> bool {
        self.qm.qm.directory.by_name(QName::new("Q").unwrap()).unwrap().facts.trigger.on
    }
}

fn trigger_of(body: &[u8]) -> Mqtm {
    assert_eq!(body.len(), 684);
    Mqtm::decode(&mut Reader::new(body, Coding::NATIVE)).unwrap()
}
