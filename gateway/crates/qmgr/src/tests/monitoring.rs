//! Tests of queue and connection monitoring: performance events, DISPLAY QSTATUS, statistics and accounting.

use mq_wire::pcf::{CommandId, Message, Parameter, ParameterId, ParameterValue};
use mq_wire::*;
use mqsc::Outcome;

use super::events::drain_events;
use super::harness::*;
use crate::*;

/// Runs a DISPLAY command that matches exactly one object, and formats that object's attributes.
fn display_one(qm: &mut Qm, command: &str) -> String {
    let Outcome::Displayed(objects) = qm.mqsc(command) else { panic!("{command}") };
    assert_eq!(objects.len(), 1, "{command}");
    let values = objects[0].attributes.iter().map(|(a, v)| match v {
        mqsc::Value::Text(text) => format!("{a}({text})"),
        mqsc::Value::List(list) => format!("{a}{list:?}"),
        other => format!("{a}={other:?}"),
    });
    values.collect::<Vec<_>>().join(" ")
}

#[test]
fn depth_events_fire_once_per_fill_cycle() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q) MAXDEPTH(10) QDEPTHHI(80) QDEPTHLO(20) QDPHIEV(ENABLED)");
    let conn = qm.connect();
    let handle = qm.open_all(conn, "Q");
    let fill =
        |qm: &mut Qm| (0..12).map(|_| qm.put(conn, handle, "x")).filter(|r| *r == Reason::Q_FULL).count();
    assert_eq!(fill(&mut qm), 2);
    assert_eq!(qm.drain(conn, handle).len(), 10);
    assert_eq!(drain_events(&mut qm, "PERFM"), [""; 0], "PERFMEV is off");
    qm.script("ALTER QMGR PERFMEV(ENABLED)");
    for _ in 0..2 {
        qm.advance(5_000);
        fill(&mut qm);
        qm.drain(conn, handle);
    }
    // Parameter ids: 35 is the time in seconds, 36 the highest depth, 37 the puts and 38 the gets, all since
    // the last reset. Each event resets them.
    let expected = [
        "2224 2002=Q 35=5 36=10 37=18 38=10",
        "2053 2002=Q 35=0 36=10 37=2 38=0",
        "2225 2002=Q 35=0 36=10 37=0 38=8",
        "2224 2002=Q 35=5 36=8 37=8 38=2",
        "2053 2002=Q 35=0 36=10 37=2 38=0",
        "2225 2002=Q 35=0 36=10 37=0 38=8",
    ];
    assert_eq!(drain_events(&mut qm, "PERFM"), expected);
    qm.script("ALTER QLOCAL(Q) QDPHIEV(DISABLED) QDPMAXEV(DISABLED)");
    fill(&mut qm);
    assert_eq!(drain_events(&mut qm, "PERFM"), [""; 0], "an ALTER resets which events are enabled");
}

#[test]
fn late_get_raises_service_interval_event() {
    let mut qm = Qm::new();
    qm.script("ALTER QMGR PERFMEV(ENABLED)\nDEFINE QLOCAL(Q) QSVCINT(1000) QSVCIEV(HIGH)");
    let conn = qm.connect();
    let handle = qm.open_all(conn, "Q");
    qm.put(conn, handle, "1");
    qm.advance(900);
    qm.put(conn, handle, "2");
    qm.put(conn, handle, "3");
    assert_eq!(drain_events(&mut qm, "PERFM"), [""; 0]);
    qm.advance(200);
    qm.next(conn, handle).unwrap();
    qm.advance(5_000);
    assert_eq!(drain_events(&mut qm, "PERFM"), ["2226 2002=Q 35=1 36=3 37=3 38=1"]);
    qm.next(conn, handle).unwrap();
    assert_eq!(drain_events(&mut qm, "PERFM"), [""; 0], "a second late get raises no new event");
    qm.advance(100);
    qm.next(conn, handle).unwrap();
    assert_eq!(drain_events(&mut qm, "PERFM"), ["2227 2002=Q 35=5 36=2 37=0 38=2"]);
    qm.advance(60_000);
    assert_eq!(qm.put(conn, handle, "4"), Reason::NONE);
    assert_eq!(drain_events(&mut qm, "PERFM"), [""; 0], "the interval does not run on an empty queue");
}

#[test]
fn monq_enables_qstatus_ages_and_dates() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    let conn = qm.connect();
    let handle = qm.open_all(conn, "Q");
    for body in ["1", "2"] {
        qm.put(conn, handle, body);
        qm.advance(90_000);
    }
    let all = "DISPLAY QSTATUS(Q) LGETDATE LGETTIME LPUTTIME MONQ MSGAGE QTIME UNCOM";
    let blank = "LGETDATE() LGETTIME() LPUTTIME() MONQ=Keyword(OFF) MSGAGE() QTIME() UNCOM=Keyword(NO)";
    assert_eq!(display_one(&mut qm, all), blank);
    qm.script("ALTER QMGR MONQ(MEDIUM)");
    let expected = "LGETDATE() LGETTIME() LPUTTIME(00.01.30) MONQ=Keyword(MEDIUM) MSGAGE=Int(180) QTIME() UNCOM=Keyword(NO)";
    assert_eq!(display_one(&mut qm, all), expected);
    let taken = qm.get(conn, handle, GetOptions::SYNCPOINT).unwrap();
    assert_eq!(text(&taken.body), "1");
    let expected = "LGETDATE(2025-01-01) LGETTIME(00.03.00) LPUTTIME(00.01.30) MONQ=Keyword(MEDIUM) MSGAGE=Int(90) \
                    QTIME[Int(180000000), Int(180000000)] UNCOM=Keyword(YES)";
    assert_eq!(display_one(&mut qm, all), expected);
    assert!(display_one(&mut qm, "DISPLAY CONN(*) UOWSTATE UOWSTDA UOWSTTI").contains("UOWSTTI(00.03.00)"));
    qm.backout(conn);
    qm.advance(60_000);
    let mut qm = qm.restart();
    qm.advance(60_000);
    assert_eq!(
        display_one(&mut qm, "DISPLAY QSTATUS(Q) MSGAGE"),
        "MSGAGE=Int(300)",
        "a restart keeps the message age"
    );
    qm.script("ALTER QLOCAL(Q) MONQ(OFF)");
    assert_eq!(display_one(&mut qm, "DISPLAY QSTATUS(Q) MSGAGE"), "MSGAGE()");
    qm.script("ALTER QLOCAL(Q) MONQ(HIGH)\nALTER QMGR MONQ(NONE)");
    assert_eq!(
        display_one(&mut qm, "DISPLAY QSTATUS(Q) MSGAGE"),
        "MSGAGE()",
        "NONE overrides the queue's setting"
    );
}

#[test]
fn stop_conn_backs_out_and_breaks_the_connection() {
    let mut qm = Qm::new();
    let (conn, other) = (qm.connect(), qm.connect());
    let handle = qm.open_all(conn, "DEV.QUEUE.1");
    let waiter_handle = qm.open_all(other, "DEV.QUEUE.1");
    qm.put_sync(conn, handle, "never");
    let wait = qm.send(other, Verb::Get(Box::new(request(waiter_handle, GetOptions::WAIT, -1))));
    assert!(display_one(&mut qm, "DISPLAY CONN(*) TYPE(HANDLE) WHERE(HSTATE EQ ACTIVE)").contains("ACTIVE"));
    assert!(matches!(qm.mqsc("STOP CONN(00000000000000FF)"), Outcome::Failed(_)));
    for conn in [conn, other] {
        qm.script(&format!("STOP CONN({:016X})", conn.0));
    }
    assert_eq!(reason(&qm.take_response(wait).reply), Reason::CONNECTION_BROKEN);
    assert_eq!(qm.put(conn, handle, "x"), Reason::CONNECTION_BROKEN);
    assert_eq!((qm.depth("DEV.QUEUE.1"), qm.qm.connections()), (0, 0));
    qm.close_socket(conn);
    assert_eq!(qm.put(conn, handle, "x"), Reason::HCONN_ERROR);
}

/// Drains a statistics or accounting queue and decodes its messages.
pub(super) fn drain_records(qm: &mut Qm, queue: &str) -> Vec<Message> {
    let conn = qm.connect();
    let queue = qm.open(conn, queue, OpenOptions::INPUT_SHARED);
    let taken = std::iter::from_fn(|| qm.get(conn, queue, GetOptions::NO_SYNCPOINT).ok());
    let messages = taken.map(|taken| {
        assert_eq!(taken.md.format, FormatName::ADMIN);
        Message::decode(Coding::new(taken.md.encoding, taken.md.ccsid), &taken.body).unwrap()
    });
    let messages = messages.collect();
    qm.close_socket(conn);
    messages
}

/// Returns the integer values of parameter `id` in a PCF message or group.
fn int_values(parameters: &[Parameter], id: ParameterId) -> Vec<i64> {
    let found = parameters.iter().find(|parameter| parameter.id == id);
    match &found.unwrap_or_else(|| panic!("{id}")).value {
        ParameterValue::Int(number) => vec![(*number).into()],
        ParameterValue::IntList(numbers) => numbers.iter().map(|number| (*number).into()).collect(),
        ParameterValue::Int64List(numbers) => numbers.clone(),
        other => panic!("{other:?}"),
    }
}

/// Runs a fixed workload on queue Q: puts, a failed put, gets, a browse and a commit.
fn run_workload(qm: &mut Qm) {
    let conn = qm.connect();
    let handle = qm.open_all(conn, "Q");
    qm.put(conn, handle, "12345");
    qm.put_sync(conn, handle, "123");
    qm.commit(conn);
    let bad = Mqmd { priority: -7, ..persistent() };
    assert_ne!(reason(&qm.put_md(conn, handle, bad, PutOptions::empty(), "x").reply), Reason::NONE);
    qm.put1(conn, "", "Q", PutOptions::empty(), Mqmd::default()).unwrap();
    qm.get(conn, handle, GetOptions::BROWSE_FIRST).unwrap();
    assert_eq!(qm.drain(conn, handle).len(), 3);
    qm.call(conn, Verb::Disconnect);
}

#[test]
fn statistics_are_written_every_statint_seconds() {
    const QUEUE: &str = "SYSTEM.ADMIN.STATISTICS.QUEUE";
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    run_workload(&mut qm);
    qm.advance(4_000_000);
    assert!(drain_records(&mut qm, QUEUE).is_empty());
    qm.script("ALTER QMGR STATMQI(ON) STATQ(ON) STATINT(60)\nALTER QLOCAL(SYSTEM.ADMIN.STATISTICS.QUEUE) STATQ(OFF)");
    run_workload(&mut qm);
    qm.advance(59_000);
    assert_eq!(qm.depth(QUEUE), 0);
    qm.advance(1_000);
    let [calls, queues] = &drain_records(&mut qm, QUEUE)[..] else { panic!() };
    assert_eq!(
        (calls.header.command, queues.header.command),
        (CommandId::STATISTICS_MQI, CommandId::STATISTICS_Q)
    );
    let mqi_values = |id| int_values(&calls.parameters, id);
    assert_eq!(mqi_values(ParameterId::IAMO_PUTS), [0, 2]);
    assert_eq!(mqi_values(ParameterId::IAMO_PUT1S), [1, 0]);
    assert_eq!(mqi_values(ParameterId::IAMO_PUTS_FAILED), [1]);
    assert_eq!(mqi_values(ParameterId::IAMO64_PUT_BYTES), [4, 8]);
    assert_eq!(mqi_values(ParameterId::IAMO_GETS), [1, 2]);
    assert_eq!(mqi_values(ParameterId::IAMO_GETS_FAILED), [1]);
    assert_eq!(mqi_values(ParameterId::IAMO_BROWSES), [0, 1]);
    assert_eq!(mqi_values(ParameterId::IAMO_COMMITS), [1]);
    assert_eq!(mqi_values(ParameterId::IAMO_OPENS), [0, 1, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(mqi_values(ParameterId::IAMO_DISCS), [1, 0, 0]);
    let Some(ParameterValue::Group(queue)) = queues.value(ParameterId::GACF_Q_STATISTICS_DATA) else {
        panic!()
    };
    assert_eq!(int_values(queue, ParameterId::IAMO_PUTS), [0, 2]);
    assert_eq!(int_values(queue, ParameterId::IAMO_PUT_MAX_BYTES), [0, 5]);
    qm.script("ALTER QMGR STATMQI(OFF) STATQ(OFF)\nALTER QLOCAL(Q) STATQ(ON)");
    run_workload(&mut qm);
    qm.script("RESET QMGR TYPE(STATISTICS)");
    assert_eq!(drain_records(&mut qm, QUEUE).len(), 1, "one immediate record, for the queue with STATQ(ON)");
    qm.script("ALTER QMGR STATQ(NONE)");
    run_workload(&mut qm);
    qm.script("RESET QMGR TYPE(STATISTICS)");
    assert!(drain_records(&mut qm, QUEUE).is_empty(), "NONE overrides the queue's setting");
}

#[test]
fn queue_statistics_count_closes_and_failures() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q) STATQ(ON) MAXDEPTH(0)");
    let conn = qm.connect();
    let handle = qm.open_all(conn, "Q");
    qm.put_md(conn, handle, persistent(), PutOptions::empty(), "x");
    assert!(qm.put1(conn, "", "Q", PutOptions::empty(), Mqmd::default()).is_err());
    assert!(qm.get(conn, handle, GetOptions::BROWSE_FIRST).is_err());
    assert!(qm.get(conn, handle, GetOptions::empty()).is_err());
    qm.call(conn, Verb::Close { handle, options: CloseOptions::empty() });
    qm.script("RESET QMGR TYPE(STATISTICS)");
    let records = drain_records(&mut qm, "SYSTEM.ADMIN.STATISTICS.QUEUE");
    let Some(ParameterValue::Group(queue)) = records[0].value(ParameterId::GACF_Q_STATISTICS_DATA) else {
        panic!()
    };
    for id in [
        ParameterId::IAMO_CLOSES,
        ParameterId::IAMO_PUTS_FAILED,
        ParameterId::IAMO_PUT1S_FAILED,
        ParameterId::IAMO_GETS_FAILED,
        ParameterId::IAMO_BROWSES_FAILED,
    ] {
        assert_eq!(int_values(queue, id), [1], "{id:?}");
    }
}

#[test]
fn accounting_is_written_on_disconnect_and_interval() {
    const QUEUE: &str = "SYSTEM.ADMIN.ACCOUNTING.QUEUE";
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)");
    run_workload(&mut qm);
    assert!(drain_records(&mut qm, QUEUE).is_empty());
    qm.script("ALTER QMGR ACCTMQI(ON) ACCTINT(60)\nALTER QLOCAL(Q) ACCTQ(ON)");
    run_workload(&mut qm);
    qm.script("ALTER QMGR ACCTMQI(OFF)");
    let [calls, queues] = &drain_records(&mut qm, QUEUE)[..] else { panic!() };
    assert_eq!(
        (calls.header.command, queues.header.command),
        (CommandId::ACCOUNTING_MQI, CommandId::ACCOUNTING_Q)
    );
    assert_eq!(int_values(&calls.parameters, ParameterId::IAMO_PUTS), [0, 2]);
    assert_eq!(int_values(&calls.parameters, ParameterId::IAMO_DISC_TYPE), [0]);
    let Some(ParameterValue::Group(queue)) = queues.value(ParameterId::GACF_Q_ACCOUNTING_DATA) else {
        panic!()
    };
    assert_eq!(int_values(queue, ParameterId::IAMO_GETS), [1, 2]);
    // An application that stays connected produces an accounting record every ACCTINT seconds.
    let conn = qm.connect();
    let handle = qm.open_all(conn, "Q");
    for number in 0..2 {
        qm.put(conn, handle, "x");
        qm.advance(60_000);
        let [queues] = &drain_records(&mut qm, QUEUE)[..] else { panic!() };
        assert_eq!(int_values(&queues.parameters, ParameterId::IACF_SEQUENCE_NUMBER), [number]);
    }
}

#[test]
fn display_shows_client_channel_and_address() {
    let mut qm = Qm::new();
    let (channel, address) = (ChannelName::new("DEV.APP.SVRCONN").unwrap(), [127, 0, 0, 1].into());
    let origin = ConnectionOrigin { channel, address, login: Login::None, exposed: false, exit_user: None };
    let conn = qm.try_connect("app", ConnectionKind::Channel(origin)).unwrap();
    qm.open(conn, "DEV.QUEUE.1", OpenOptions::OUTPUT);
    for target in ["CONN(*)", "QSTATUS(DEV.QUEUE.1) TYPE(HANDLE)"] {
        let displayed = display_one(&mut qm, &format!("DISPLAY {target} CHANNEL CONNAME"));
        assert_eq!(displayed, "CHANNEL(DEV.APP.SVRCONN) CONNAME(127.0.0.1)", "{target}");
    }
}
