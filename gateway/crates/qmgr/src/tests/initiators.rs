//! Tests of channel initiators: their limit, their queues, and which channel a trigger message starts.

use mq_wire::*;
use mqsc::{Outcome, Refusal};

use super::harness::*;
use crate::*;

/// Acknowledges the pending initiator requests. Returns each request's initiation queue, with `true` for a
/// start and `false` for a stop.
fn asked(qm: &mut Qm) -> Vec<(String, bool)> {
    let runs = std::mem::take(&mut qm.runs);
    let initiators = runs.into_iter().filter(|run| run.kind == mqsc::ObjectKind::LocalQueue);
    let said = |run: RunRequest| {
        let starts = run.start.is_some();
        qm.turn(|qm, now, _, _| qm.runs(now, run.kind, run.name, starts.then_some(1)));
        (run.name.to_string(), starts)
    };
    initiators.map(said).collect()
}

fn why(outcome: Outcome) -> String {
    match outcome {
        Outcome::Failed(refusal) => format!("{}: {refusal}", refusal.amq()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn one_starts_with_the_queue_manager_if_schinit_says_so_and_others_by_hand() {
    let mut qm = Qm::new();
    let state = |qm: &mut Qm| match qm.mqsc("DISPLAY QMSTATUS CHINIT") {
        Outcome::Displayed(objects) => format!("{:?}", objects[0].attributes[0].1),
        other => panic!("{other:?}"),
    };
    qm.script("ALTER QMGR SCHINIT(MANUAL)");
    qm.turn(|qm, now, _, out| qm.start_with_queue_manager(now, out));
    assert_eq!((asked(&mut qm), state(&mut qm).as_str()), (vec![], "Keyword(STOPPED)"));
    qm.script("ALTER QMGR SCHINIT(QMGR)");
    qm.turn(|qm, now, _, out| qm.start_with_queue_manager(now, out));
    let default = "SYSTEM.CHANNEL.INITQ".to_owned();
    assert_eq!(
        (asked(&mut qm), state(&mut qm).as_str()),
        (vec![(default.clone(), true)], "Keyword(RUNNING)")
    );

    assert!(why(qm.mqsc("START CHINIT")).contains("already reading it"));
    qm.script("START CHINIT IGNSTATE(YES)");
    for name in ["ONE", "TWO", "THREE"] {
        qm.script(&format!("DEFINE QLOCAL({name})"));
    }
    qm.script("DEFINE QALIAS(A) TARGET(ONE)\nSTART CHINIT INITQ(ONE)\nSTART CHINIT INITQ(TWO)");
    assert_eq!(asked(&mut qm), [("ONE".to_owned(), true), ("TWO".to_owned(), true)]);
    assert!(why(qm.mqsc("START CHINIT INITQ(THREE)")).contains("which is the limit"));
    qm.script("STOP CHINIT");
    assert_eq!(asked(&mut qm), [(default, false)]);
    assert!(why(qm.mqsc("STOP CHINIT")).contains("no channel initiator"));
    assert!(why(qm.mqsc("START CHINIT INITQ(A)")).contains("does not exist"));
    qm.script("START CHINIT INITQ(THREE)\nSTOP CHINIT INITQ(ONE)");
    assert_eq!(asked(&mut qm), [("THREE".to_owned(), true), ("ONE".to_owned(), false)]);
}

#[test]
fn the_channel_is_named_by_trigdata_or_userdata_or_found_by_its_transmission_queue() {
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
            trigger_data: Chars::cut(trigger_data),
            user_data: Chars::cut(user_data),
            ..Mqtm::default()
        };
        let started = qm.turn(|qm, now, batch, out| qm.start_triggered(now, &message, batch, out));
        let told = started.map_or_else(|why| why.to_string(), |name| name.to_string());
        assert!(told.starts_with(expected), "{trigger_data:?} {user_data:?} {queue}: {told}");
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
fn services_are_started_where_they_may_be_and_kept_everywhere() {
    for services in [false, true] {
        let mut qm = Qm::with(Settings { services, ..settings() });
        qm.script("DEFINE SERVICE(S) STARTCMD('/bin/true') SERVTYPE(SERVER) CONTROL(QMGR)\nSTART SERVICE(S)");
        assert_eq!(qm.runs.len(), usize::from(services));
        let again = qm.mqsc("START SERVICE(S)");
        assert_eq!(matches!(again, Outcome::Failed(Refusal::State { .. })), services, "{again:?}");
        qm.script("DEFINE SERVICE(C) STARTCMD('/bin/true')\nSTART SERVICE(C)\nSTART SERVICE(C)");
        assert_eq!(qm.runs.len(), if services { 3 } else { 0 }, "a command may run several times");
    }
}
