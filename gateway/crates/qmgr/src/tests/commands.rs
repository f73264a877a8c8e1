//! Tests of the MQSC commands that define, alter, delete and display objects.

use mq_wire::*;
use mqsc::{Outcome, Refusal};

use super::harness::*;
use crate::*;

fn expect_refusal(outcome: Outcome) -> Refusal {
    match outcome {
        Outcome::Failed(refusal) => refusal,
        other => panic!("{other:?}"),
    }
}

/// Runs a DISPLAY command, and returns one line per object with its name and values.
fn display_lines(qm: &mut Qm, command: &str) -> Vec<String> {
    let Outcome::Displayed(objects) = qm.mqsc(command) else { return Vec::new() };
    let line = |object: &mqsc::DisplayedObject| {
        let values: Vec<_> = object.attributes.iter().map(|(a, v)| format!("{a}={v:?}")).collect();
        format!("{} {}", object.name, values.join(" ")).trim_end().to_owned()
    };
    objects.iter().map(line).collect()
}

#[test]
fn define_inherits_from_like_or_current_default() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(ONE) MAXDEPTH(7)");
    qm.script("DEFINE QLOCAL(TWO) LIKE(ONE) MAXMSGL(100)");
    qm.script("ALTER QLOCAL(SYSTEM.DEFAULT.LOCAL.QUEUE) MAXDEPTH(11)");
    qm.script("DEFINE QLOCAL(THREE)");
    assert_eq!(
        display_lines(&mut qm, "DISPLAY QLOCAL(TWO) MAXDEPTH MAXMSGL"),
        ["TWO MAXDEPTH=Int(7) MAXMSGL=Int(100)"]
    );
    assert_eq!(
        display_lines(&mut qm, "DISPLAY QLOCAL(T*) MAXDEPTH"),
        ["THREE MAXDEPTH=Int(11)", "TWO MAXDEPTH=Int(7)"]
    );
    let missing = expect_refusal(qm.mqsc("DEFINE QLOCAL(FOUR) LIKE(NOPE)"));
    assert!(matches!(missing, Refusal::NotFound { .. }));
}

#[test]
fn replace_sets_every_attribute_and_keeps_messages() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q) MAXDEPTH(7) DESCR('old')");
    let conn = qm.connect();
    let handle = qm.open_all(conn, "Q");
    qm.put(conn, handle, "x");
    assert!(matches!(expect_refusal(qm.mqsc("DEFINE QLOCAL(Q)")), Refusal::Exists { .. }));
    assert!(matches!(expect_refusal(qm.mqsc("DEFINE QALIAS(Q) TARGET(A) REPLACE")), Refusal::Exists { .. }));
    qm.script("DEFINE QLOCAL(Q) DESCR('new') REPLACE");
    assert_eq!(
        display_lines(&mut qm, "DISPLAY QLOCAL(Q) MAXDEPTH CURDEPTH"),
        ["Q CURDEPTH=Int(1) MAXDEPTH=Int(5000)"]
    );
    let in_use = expect_refusal(qm.mqsc("DEFINE QLOCAL(Q) USAGE(XMITQ) REPLACE"));
    assert!(matches!(in_use, Refusal::InUse { .. }));
    assert_eq!(qm.next(conn, handle).unwrap(), "x");
}

#[test]
fn alter_changes_only_named_attributes() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q) MAXDEPTH(7) DESCR('text')");
    qm.advance(86_400_000);
    qm.script("ALTER QLOCAL(Q) MAXDEPTH(8)");
    let expected =
        "Q ALTDATE=Text(\"2025-01-02\") CRDATE=Text(\"2025-01-01\") DESCR=Text(\"text\") MAXDEPTH=Int(8)";
    assert_eq!(display_lines(&mut qm, "DISPLAY QLOCAL(Q) CRDATE ALTDATE DESCR MAXDEPTH"), [expected]);
    assert!(matches!(expect_refusal(qm.mqsc("ALTER QALIAS(Q) DESCR('x')")), Refusal::NotFound { .. }));
    assert!(matches!(expect_refusal(qm.mqsc("ALTER QLOCAL(NOPE) DESCR('x')")), Refusal::NotFound { .. }));
    qm.script("ALTER QMGR DESCR('mine')");
    assert_eq!(
        display_lines(&mut qm, "DISPLAY QMGR DESCR PLATFORM"),
        ["QM1 DESCR=Text(\"mine\") PLATFORM=Int(3)"]
    );
}

#[test]
fn delete_refuses_open_or_non_empty_queue() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    qm.script("DEFINE QALIAS(A) TARGET(Q)");
    let conn = qm.connect();
    let handle = qm.open_all(conn, "A");
    qm.put(conn, handle, "x");
    assert!(matches!(expect_refusal(qm.mqsc("DELETE QLOCAL(Q)")), Refusal::InUse { .. }));
    assert!(matches!(expect_refusal(qm.mqsc("DELETE QALIAS(A)")), Refusal::InUse { .. }));
    qm.put_sync(conn, handle, "y");
    qm.close(conn, handle, CloseOptions::empty());
    assert!(
        matches!(expect_refusal(qm.mqsc("DELETE QLOCAL(Q) PURGE")), Refusal::InUse { .. }),
        "uncommitted"
    );
    qm.backout(conn);
    assert!(matches!(expect_refusal(qm.mqsc("DELETE QLOCAL(Q)")), Refusal::NotEmpty { .. }));
    assert!(matches!(expect_refusal(qm.mqsc("DELETE QALIAS(Q)")), Refusal::NotFound { .. }));
    qm.script("DELETE QLOCAL(Q) PURGE\nDELETE QALIAS(A)");
    assert!(qm.store().recovered().messages.is_empty());
    let qm = qm.restart();
    assert!(qm.qm.queues().all(|view| !["Q", "A"].contains(&view.name.to_string().as_str())));
}

#[test]
fn channel_definitions_survive_restart() {
    let mut qm = Qm::new();
    qm.script("DEFINE CHANNEL(MINE) CHLTYPE(SVRCONN) MCAUSER('someone') MAXMSGL(1000) SHARECNV(0) HBINT(30)");
    let name = ChannelName::new("MINE").unwrap();
    let view = qm.qm.channel(&name).unwrap();
    assert_eq!((view.chltype, view.maxmsgl, view.sharecnv, view.hbint), (7, 1_000, 0, 30));
    assert_eq!(view.mcauser, "someone");
    qm.script("ALTER CHANNEL(MINE) CHLTYPE(SVRCONN) HBINT(60)");
    let mut qm = qm.restart();
    assert_eq!(qm.qm.channel(&name).unwrap().hbint, 60);
    assert_eq!(display_lines(&mut qm, "DISPLAY CHANNEL(MINE) HBINT"), ["MINE HBINT=Int(60)"]);
    qm.script("DELETE CHANNEL(MINE)");
    assert_eq!(qm.restart().qm.channel(&name), None);
}

#[test]
fn new_queue_manager_has_default_objects() {
    let mut qm = Qm::new();
    let expected =
        ["DEV.APP.MODEL.QUEUE", "DEV.DEAD.LETTER.QUEUE", "DEV.QUEUE.1", "DEV.QUEUE.2", "DEV.QUEUE.3"];
    assert_eq!(display_lines(&mut qm, "DISPLAY QUEUE(DEV*)"), expected);
    let gate = "GATE1 MAXDEPTH=Int(999999999) MAXMSGL=Int(104857600) USAGE=XMITQ";
    assert_eq!(display_lines(&mut qm, "DISPLAY QLOCAL(GATE1) MAXDEPTH MAXMSGL USAGE").len(), 1, "{gate}");
    assert_eq!(display_lines(&mut qm, "DISPLAY CHANNEL(DEV*)"), ["DEV.ADMIN.SVRCONN", "DEV.APP.SVRCONN"]);
    for name in ["SYSTEM.DEF.SVRCONN", "SYSTEM.AUTO.SVRCONN"] {
        assert!(qm.qm.channel(&ChannelName::new(name).unwrap()).is_some(), "{name}");
    }
    let systems = display_lines(&mut qm, "DISPLAY QUEUE(SYSTEM*)");
    for name in ["SYSTEM.DEFAULT.LOCAL.QUEUE", "SYSTEM.DEFAULT.MODEL.QUEUE", "SYSTEM.CHANNEL.INITQ"] {
        assert!(systems.iter().any(|system| system == name), "{name}");
    }
    qm.script("DELETE QLOCAL(DEV.QUEUE.3)");
    let mut qm = qm.restart();
    assert_eq!(
        display_lines(&mut qm, "DISPLAY QUEUE(DEV*)"),
        expected[..4],
        "deleted default objects are not recreated"
    );
    let all = display_lines(&mut qm, "DISPLAY QLOCAL(GATE1) ALL");
    assert!(
        all[0].contains("DEFTYPE=PREDEFINED") || all[0].contains("DEFTYPE=Keyword(PREDEFINED)"),
        "{all:?}"
    );
}

#[test]
fn large_display_is_paginated() {
    let mut qm = Qm::new();
    let start = display_lines(&mut qm, "DISPLAY QUEUE(*)").len();
    for number in 0..2_500 {
        qm.script(&format!("DEFINE {}(Q.{number:04})", ["QLOCAL", "QREMOTE"][number % 2]));
    }
    let steps = |qm: &Qm, command: &str| {
        let mqsc::Command::Display(display) = mqsc::read_command(command).unwrap() else {
            panic!("{command}")
        };
        let (mut lengths, mut names, mut next) = (Vec::new(), Vec::new(), None);
        loop {
            let (objects, after) = qm.qm.display(qm.now, &display, next);
            lengths.push(objects.len());
            names.extend(objects.iter().map(|object| object.name.to_string()));
            match after {
                Some(_) => next = after,
                None => return (lengths, names),
            }
        }
    };
    let (lengths, names) = steps(&qm, "DISPLAY QUEUE(*)");
    assert_eq!((lengths.iter().max(), names.len()), (Some(&4), 2_500 + start));
    assert!(names.is_sorted());
    assert_eq!(names, display_lines(&mut qm, "DISPLAY QUEUE(*)"));
    assert_eq!(
        steps(&qm, "DISPLAY QMODEL(Q.*)").0,
        [0, 0, 0],
        "queues of other kinds count towards the step limit"
    );
    let (_, names) = steps(&qm, "DISPLAY QLOCAL(Q.*)");
    assert_eq!(names.len(), 1_250);
    assert_eq!((names.first().unwrap().as_str(), names.last().unwrap().as_str()), ("Q.0000", "Q.2498"));
    assert_eq!(steps(&qm, "DISPLAY QUEUE(Q.1000)"), (vec![1], vec!["Q.1000".to_owned()]));
    assert_eq!(steps(&qm, "DISPLAY QMGR"), (vec![1], vec!["QM1".to_owned()]));
    assert_eq!(steps(&qm, "DISPLAY CHANNEL(DEV.*)").0, [2]);
}

#[test]
fn all_object_kinds_survive_restart_until_deleted() {
    let mut qm = Qm::new();
    qm.script(
        "DEFINE PROCESS(P) APPLICID('prog') APPLTYPE(WINDOWSNT)\n\
         DEFINE NAMELIST(N) NAMES(A,B)\n\
         DEFINE LISTENER(L) TRPTYPE(TCP) PORT(2414)\n\
         DEFINE SERVICE(S) STARTCMD('/bin/x')\n\
         DEFINE CHANNEL(C) CHLTYPE(SDR) CONNAME('h(1414)') XMITQ(X)\n\
         DEFINE CHANNEL(C) CHLTYPE(CLNTCONN) CONNAME('h(1414)')\n\
         DEFINE AUTHINFO(A) AUTHTYPE(IDPWOS) CHCKCLNT(REQUIRED)\n\
         DEFINE TOPIC(T) TOPICSTR('a/b')\n\
         DEFINE SUB(U) TOPICSTR('a/b') DEST(Q)\n\
         DEFINE COMMINFO(I)\n\
         ALTER PROCESS(P) USERDATA('more')",
    );
    let show = [
        ("DISPLAY PROCESS(P) APPLICID USERDATA", "P APPLICID=Text(\"prog\") USERDATA=Text(\"more\")"),
        ("DISPLAY NAMELIST(N) NAMES NAMCOUNT", "N NAMCOUNT=Int(2) NAMES=List([Name(\"A\"), Name(\"B\")])"),
        ("DISPLAY LISTENER(L) PORT", "L PORT=Int(2414)"),
        ("DISPLAY SERVICE(S) STARTCMD", "S STARTCMD=Text(\"/bin/x\")"),
        ("DISPLAY CHANNEL(C) CHLTYPE(SDR) XMITQ", "C XMITQ=Name(\"X\")"),
        ("DISPLAY CHANNEL(C) CHLTYPE(CLNTCONN) CONNAME", "C CONNAME=Text(\"h(1414)\")"),
        ("DISPLAY AUTHINFO(A) CHCKCLNT", "A CHCKCLNT=Keyword(REQUIRED)"),
        ("DISPLAY TOPIC(T) TOPICSTR", "T TOPICSTR=Text(\"a/b\")"),
        ("DISPLAY SUB(U) DEST", "U DEST=Name(\"Q\")"),
        ("DISPLAY COMMINFO(I) PORT", "I PORT=Int(1414)"),
    ];
    for (command, expected) in show {
        assert_eq!(display_lines(&mut qm, command), [expected], "{command}");
    }
    let mut qm = qm.restart();
    for (command, expected) in show {
        assert_eq!(display_lines(&mut qm, command), [expected], "{command}");
    }
    assert_eq!(
        display_lines(&mut qm, "DISPLAY CHANNEL(C)").len(),
        2,
        "a client-connection channel may have the same name"
    );
    qm.script("DELETE CHANNEL(C)");
    assert_eq!(display_lines(&mut qm, "DISPLAY CHANNEL(C) CONNAME").len(), 1);
    qm.script("DELETE CHANNEL(C) CHLTABLE(CLNTTBL)\nDELETE PROCESS(P)\nDELETE PROCESS(P) IGNSTATE(YES)");
    assert!(matches!(expect_refusal(qm.mqsc("DELETE PROCESS(P)")), Refusal::NotFound { .. }));
    assert!(matches!(expect_refusal(qm.mqsc("DISPLAY PROCESS(P)")), Refusal::NoneFound { .. }));
}

#[test]
fn channel_type_determines_required_attributes() {
    let mut qm = Qm::new();
    let missing = |qm: &mut Qm, command: &str| match expect_refusal(qm.mqsc(command)) {
        Refusal::Missing { attribute, .. } => attribute.to_string(),
        other => panic!("{other:?}"),
    };
    assert_eq!(missing(&mut qm, "DEFINE CHANNEL(C) CHLTYPE(SDR) XMITQ(X)"), "CONNAME");
    assert_eq!(missing(&mut qm, "DEFINE CHANNEL(C) CHLTYPE(SDR) CONNAME(H)"), "XMITQ");
    assert_eq!(missing(&mut qm, "DEFINE CHANNEL(C) CHLTYPE(RQSTR)"), "CONNAME");
    qm.script("DEFINE CHANNEL(C) CHLTYPE(SVR) XMITQ(X)\nDEFINE CHANNEL(D) CHLTYPE(SVR) LIKE(C)");
    assert_eq!(missing(&mut qm, "ALTER CHANNEL(C) CHLTYPE(SVR) XMITQ(' ')"), "XMITQ");
    assert!(matches!(
        expect_refusal(qm.mqsc("ALTER CHANNEL(C) CHLTYPE(SDR) DESCR(X)")),
        Refusal::NotFound { .. }
    ));
}

#[test]
fn listener_commands_emit_run_requests() {
    let mut qm = Qm::new();
    qm.script("DEFINE LISTENER(L) TRPTYPE(TCP) PORT(2414) CONTROL(QMGR)");
    let state = |qm: &mut Qm| display_lines(qm, "DISPLAY LSSTATUS(*) STATUS PORT");
    assert!(matches!(expect_refusal(qm.mqsc("STOP LISTENER(L)")), Refusal::State { .. }));
    assert!(matches!(expect_refusal(qm.mqsc("START LISTENER(M)")), Refusal::NotFound { .. }));
    qm.script("STOP LISTENER(L) IGNSTATE(YES)\nSTART LISTENER(L)");
    let requests = std::mem::take(&mut qm.run_requests);
    assert_eq!((requests.len(), requests[0].start.is_some()), (1, true));
    assert_eq!(state(&mut qm), ["L PORT=Int(2414) STATUS=Keyword(STARTING)"]);
    let (kind, name) = (requests[0].kind, requests[0].name);
    qm.run_step(|qm, now, _, _| qm.set_running_process(now, kind, name, Some(7)));
    assert_eq!(state(&mut qm), ["L PORT=Int(2414) STATUS=Keyword(RUNNING)"]);
    assert!(matches!(expect_refusal(qm.mqsc("START LISTENER(L)")), Refusal::State { .. }));
    assert!(matches!(expect_refusal(qm.mqsc("DELETE LISTENER(L)")), Refusal::InUse { .. }));
    qm.script("STOP LISTENER(L)");
    assert!(std::mem::take(&mut qm.run_requests)[0].start.is_none());
    assert_eq!(state(&mut qm), ["L PORT=Int(2414) STATUS=Keyword(STOPPING)"]);
    qm.run_step(|qm, now, _, _| qm.set_running_process(now, kind, name, None));
    assert!(state(&mut qm).is_empty());
    // A listener with CONTROL(QMGR) starts with the queue manager.
    qm.run_step(|qm, now, _, out| qm.start_with_queue_manager(now, out));
    assert!(qm.run_requests.iter().any(|run| (run.kind, run.name) == (kind, name)));
}

#[test]
fn where_filters_and_shows_compared_attribute() {
    let mut qm = Qm::new();
    qm.script(
        "DEFINE QLOCAL(A.1) MAXDEPTH(1)\nDEFINE QLOCAL(A.2) MAXDEPTH(2)\nDEFINE QALIAS(A.3) TARGET(A.1)",
    );
    assert_eq!(
        display_lines(&mut qm, "DISPLAY QUEUE(A.*) WHERE(MAXDEPTH GT 1)"),
        ["A.2 MAXDEPTH=Int(2)"],
        "those without the attribute are left out"
    );
    assert_eq!(
        display_lines(&mut qm, "DISPLAY QUEUE(A.*) WHERE(TARGET EQ A.1)"),
        ["A.3 TARGET=Name(\"A.1\")"]
    );
    assert!(display_lines(&mut qm, "DISPLAY QUEUE(A.*) WHERE(MAXDEPTH GT 2)").is_empty());
    let senders = display_lines(&mut qm, "DISPLAY CHANNEL(SYSTEM.DEF.*) WHERE(CHLTYPE EQ SDR)");
    assert_eq!(senders, ["SYSTEM.DEF.SENDER"]);
}

/// Tests MQOPEN and MQINQ on a process and a namelist.
#[test]
fn processes_and_namelists_support_inquire() {
    let mut qm = Qm::new();
    qm.script("DEFINE PROCESS(P) APPLICID('prog')\nDEFINE NAMELIST(N) NAMES(A,B)");
    let conn = qm.connect();
    for (kind, name, selectors, expected) in [
        (ObjectType::PROCESS, "P", &[2001, 2012, 1][..], "prog P 6"),
        (ObjectType::NAMELIST, "N", &[2020, 2010, 19][..], "A B N 2"),
    ] {
        let od =
            Mqod { object_type: kind, object_name: ObjectName(Chars::truncated(name)), ..Mqod::default() };
        let handle = qm.open_od(conn, od, OpenOptions::INQUIRE).unwrap().handle;
        let Reply::Inquired(inquired) = inquire(&mut qm, conn, handle, selectors) else { panic!() };
        let characters = String::from_utf8(inquired.characters.to_vec()).unwrap();
        let mut words: Vec<String> = characters.split_whitespace().map(str::to_owned).collect();
        words.extend(inquired.integers.iter().map(ToString::to_string));
        assert_eq!(words.join(" "), expected);
        qm.script(if name == "P" { "DELETE PROCESS(P)" } else { "DELETE NAMELIST(N)" });
        assert_eq!(reason(&inquire(&mut qm, conn, handle, selectors)), Reason::OBJECT_CHANGED);
    }
}

fn inquire(qm: &mut Qm, conn: ConnId, handle: i32, selectors: &[i32]) -> Reply {
    let selectors = selectors.to_vec();
    qm.call(conn, Verb::Inquire { handle, selectors, int_count: 8, char_length: 1_000 }).reply
}

#[test]
fn status_commands_show_open_handles() {
    let mut qm = Qm::new();
    let conn = qm.connect();
    let handle = qm.open_all(conn, "DEV.QUEUE.1");
    qm.put_sync(conn, handle, "x");
    let status = display_lines(&mut qm, "DISPLAY QSTATUS(DEV.QUEUE.1) CURDEPTH IPPROCS OPPROCS UNCOM MONQ");
    assert_eq!(
        status,
        ["DEV.QUEUE.1 CURDEPTH=Int(1) IPPROCS=Int(1) MONQ=Keyword(OFF) OPPROCS=Int(1) UNCOM=Keyword(YES)"]
    );
    let handles = display_lines(&mut qm, "DISPLAY QSTATUS(DEV.*) TYPE(HANDLE) INPUT OUTPUT BROWSE");
    assert_eq!(handles, ["DEV.QUEUE.1 BROWSE=Keyword(YES) INPUT=Keyword(SHARED) OUTPUT=Keyword(YES)"]);
    let connections = display_lines(&mut qm, "DISPLAY CONN(*) UOWSTATE");
    assert_eq!(
        (connections.len(), connections[0].ends_with("UOWSTATE=Keyword(ACTIVE)")),
        (1, true),
        "{connections:?}"
    );
    let objects = display_lines(&mut qm, "DISPLAY CONN(*) TYPE(HANDLE) OBJNAME OBJTYPE");
    assert!(objects[0].ends_with("OBJNAME=Name(\"DEV.QUEUE.1\") OBJTYPE=Keyword(QUEUE)"), "{objects:?}");
    let by_name = format!("DISPLAY CONN({}) UOWSTATE", connections[0].split(' ').next().unwrap());
    assert_eq!(display_lines(&mut qm, &by_name), connections);
    assert_eq!(
        display_lines(&mut qm, "DISPLAY QMSTATUS STATUS CONNS"),
        ["QM1 CONNS=Int(1) STATUS=Keyword(RUNNING)"]
    );
    assert!(display_lines(&mut qm, "DISPLAY QSTATUS(DEV.*) WHERE(CURDEPTH GT 1) CURDEPTH").is_empty());
    qm.close_socket(conn);
    assert!(display_lines(&mut qm, "DISPLAY CONN(*) ALL").is_empty());
}

#[test]
fn upgrade_adds_newer_default_objects() {
    let mut qm = Qm::new();
    qm.script("DELETE PROCESS(SYSTEM.DEFAULT.PROCESS)\nDELETE QLOCAL(SYSTEM.CICS.INITIATION.QUEUE)");
    let found = |qm: &mut Qm| {
        ["PROCESS(SYSTEM.DEFAULT.PROCESS)", "QLOCAL(SYSTEM.CICS.INITIATION.QUEUE)"]
            .map(|object| display_lines(qm, &format!("DISPLAY {object}")).len())
    };
    let mut qm = qm.restart();
    assert_eq!(found(&mut qm), [0, 0], "deleted default objects are not recreated");
    qm.run_step(|_, _, batch, _| {
        let mut commit = store::Commit::default();
        commit.remove(object::key::DEFAULTS.to_vec());
        batch.commit(commit);
    });
    let mut qm = qm.restart();
    assert_eq!(found(&mut qm), [1, 0], "version 1 had no processes");
    assert_eq!(found(&mut qm.restart()), [1, 0]);
}

#[test]
fn reset_qstats_reports_and_resets_counters() {
    let mut qm = Qm::new();
    qm.script(
        "DEFINE QLOCAL(COUNTED.A)\nDEFINE QLOCAL(COUNTED.B)\nDEFINE QALIAS(COUNTED.C) TARGET(COUNTED.A)",
    );
    let conn = qm.connect();
    let handle = qm.open_all(conn, "COUNTED.A");
    for _ in 0..3 {
        qm.put(conn, handle, "x");
    }
    qm.next(conn, handle).unwrap();
    qm.advance(7_000);
    assert_eq!(
        display_lines(&mut qm, "RESET QSTATS(COUNTED*)"),
        [
            "COUNTED.A RESETINT=Int(7) HIQDEPTH=Int(3) MSGSIN=Int(3) MSGSOUT=Int(1)",
            "COUNTED.B RESETINT=Int(7) HIQDEPTH=Int(0) MSGSIN=Int(0) MSGSOUT=Int(0)"
        ]
    );
    assert_eq!(
        display_lines(&mut qm, "RESET QSTATS(COUNTED.A)"),
        ["COUNTED.A RESETINT=Int(0) HIQDEPTH=Int(2) MSGSIN=Int(0) MSGSOUT=Int(0)"]
    );
    assert!(matches!(expect_refusal(qm.mqsc("RESET QSTATS(NO.SUCH)")), Refusal::NoneFound { .. }));
}

#[test]
fn scmdserv_controls_command_server_startup() {
    let mut qm = Qm::new();
    let state = |qm: &mut Qm| display_lines(qm, "DISPLAY QMSTATUS CMDSERV").concat();
    assert_eq!(state(&mut qm), "QM1 CMDSERV=Keyword(RUNNING)");
    qm.script("STOP CMDSERV");
    assert_eq!(state(&mut qm), "QM1 CMDSERV=Keyword(STOPPED)");
    let mut qm = qm.restart();
    assert_eq!(state(&mut qm), "QM1 CMDSERV=Keyword(RUNNING)");
    qm.script("ALTER QMGR SCMDSERV(MANUAL)");
    let mut qm = qm.restart();
    assert_eq!(state(&mut qm), "QM1 CMDSERV=Keyword(STOPPED)");
    qm.script("START CMDSERV");
    assert_eq!(state(&mut qm), "QM1 CMDSERV=Keyword(RUNNING)");
}
