//! Tests of channel initiators: their limit, their queues, and which channel a trigger message starts.

use mq_wire::*;
use mqsc::{Outcome, Refusal};

use super::harness::*;
use crate::*;

/// Acknowledges the pending initiator requests. Returns each request's initiation queue, with `true` for a
/// start and `false` for a stop.
fn ack_initiator_requests(qm: &mut Qm) -> Vec<(String, bool)> {
    let runs = std::mem::take(&mut qm.run_requests);
    let initiators = runs.into_iter().filter(|run| run.kind == mqsc::ObjectKind::LocalQueue);
    let acknowledge = |run: RunRequest| {
        let starts = run.start.is_some();
        qm.run_step(|qm, now, _, _| qm.set_running_process(now, run.kind, run.name, starts.then_some(1)));
        (run.name.to_string(), starts)
    };
    initiators.map(acknowledge).collect()
}

fn failure_text(outcome: Outcome) -> String {
    match outcome {
        Outcome::Failed(refusal) => format!("{}: {refusal}", refusal.amq()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn initiators_start_by_schinit_or_command() {
    let mut qm = Qm::new();
    let state = |qm: &mut Qm| match qm.mqsc("DISPLAY QMSTATUS CHINIT") {
        Outcome::Displayed(objects) => format!("{:?}", objects[0].attributes[0].1),
        other => panic!("{other:?}"),
    };
    qm.script("ALTER QMGR SCHINIT(MANUAL)");
    qm.run_step(|qm, now, _, out| qm.start_with_queue_manager(now, out));
    assert_eq!((ack_initiator_requests(&mut qm), state(&mut qm).as_str()), (vec![], "Keyword(STOPPED)"));
    qm.script("ALTER QMGR SCHINIT(QMGR)");
    qm.run_step(|qm, now, _, out| qm.start_with_queue_manager(now, out));
    let default = "SYSTEM.CHANNEL.INITQ".to_owned();
    assert_eq!(
        (ack_initiator_requests(&mut qm), state(&mut qm).as_str()),
        (vec![(default.clone(), true)], "Keyword(RUNNING)")
    );

    assert!(failure_text(qm.mqsc("START CHINIT")).contains("already reading it"));
    qm.script("START CHINIT IGNSTATE(YES)");
    for name in ["ONE", "TWO", "THREE"] {
        qm.script(&format!("DEFINE QLOCAL({name})"));
    }
    qm.script("DEFINE QALIAS(A) TARGET(ONE)\nSTART CHINIT INITQ(ONE)\nSTART CHINIT INITQ(TWO)");
    assert_eq!(ack_initiator_requests(&mut qm), [("ONE".to_owned(), true), ("TWO".to_owned(), true)]);
    assert!(failure_text(qm.mqsc("START CHINIT INITQ(THREE)")).contains("which is the limit"));
    qm.script("STOP CHINIT");
    assert_eq!(ack_initiator_requests(&mut qm), [(default, false)]);
    assert!(failure_text(qm.mqsc("STOP CHINIT")).contains("no channel initiator"));
    assert!(failure_text(qm.mqsc("START CHINIT INITQ(A)")).contains("does not exist"));
    qm.script("START CHINIT INITQ(THREE)\nSTOP CHINIT INITQ(ONE)");
    assert_eq!(ack_initiator_requests(&mut qm), [("THREE".to_owned(), true), ("ONE".to_owned(), false)]);
}

#[test]
fn trigdata_userdata_or_xmitq_selects_channel() {
    let mut qm = Qm::new();
    qm.script(
        "DEFINE CHANNEL(Z.SENDS) CHLTYPE(SDR) CONNAME(H) XMITQ(X)\n\
         DEFINE CHANNEL(M.SENDS) CHLTYPE(SVR) XMITQ(X)\n\
         DEFINE CHANNEL(A.SENDS) CHLTYPE(SDR) CONNAME(H) XMITQ(OTHER)\n\
         DEFINE CHANNEL(A.CLIENTS) CHLTYPE(SVRCONN)",
    );
    let mut check = |trigger_data: &str, user_data: &str, queue: &str, expected: &str| {
        let message = Mqtm {
            q_name: QName::new(queue).unwrap(),
            trigger_data: Chars::truncated(trigger_data),
            user_data: Chars::truncated(user_data),
            ..Mqtm::default()
        };
        let started = qm.run_step(|qm, now, batch, out| qm.start_triggered(now, &message, batch, out));
        let actual = started.map_or_else(|error| error.to_string(), |name| name.to_string());
        assert!(actual.starts_with(expected), "{trigger_data:?} {user_data:?} {queue}: {actual}");
    };
    check("Z.SENDS", "A.SENDS", "X", "Z.SENDS");
    check("", "A.SENDS", "X", "A.SENDS");
    check("", "", "X", "M.SENDS");
    check("", "", "Y", "no channel is named");
    check("NO.SUCH", "A.SENDS", "X", "the sender channel NO.SUCH does not exist");
    // Only the first 20 characters are used, whatever they contain.
    check(&"\u{1}\"; $(x) ".repeat(9), "", "X", "the sender channel ");
    check(&format!("{:20}AND MORE", "Z.SENDS"), "", "X", "Z.SENDS");
}

#[test]
fn services_start_only_when_enabled() {
    for services in [false, true] {
        let mut qm = Qm::with_settings(Settings { services, ..settings() });
        qm.script("DEFINE SERVICE(S) STARTCMD('/bin/true') SERVTYPE(SERVER) CONTROL(QMGR)\nSTART SERVICE(S)");
        assert_eq!(qm.run_requests.len(), usize::from(services));
        let again = qm.mqsc("START SERVICE(S)");
        assert_eq!(matches!(again, Outcome::Failed(Refusal::State { .. })), services, "{again:?}");
        qm.script("DEFINE SERVICE(C) STARTCMD('/bin/true')\nSTART SERVICE(C)\nSTART SERVICE(C)");
        assert_eq!(qm.run_requests.len(), if services { 3 } else { 0 }, "a command may run several times");
    }
}
