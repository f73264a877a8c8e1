//! Tests of event messages, which are put on the `SYSTEM.ADMIN.*.EVENT` queues when enabled.

use mq_wire::pcf::{Message, Parameter, ParameterValue};
use mq_wire::*;

use super::harness::*;
use crate::*;

fn format_parameter(parameter: &Parameter) -> String {
    let value = match &parameter.value {
        ParameterValue::Int(value) => value.to_string(),
        ParameterValue::Text { text, .. } => text.clone(),
        ParameterValue::Group(members) => {
            format!("[{}]", members.iter().map(format_parameter).collect::<String>().trim_start())
        }
        other => format!("{other:?}"),
    };
    format!(" {}={value}", parameter.id.0)
}

/// Drains an event queue and returns one line per event: the reason code, then the parameters that follow the
/// queue manager name.
pub(super) fn drain_events(qm: &mut Qm, class: &str) -> Vec<String> {
    let conn = qm.connect();
    let queue = qm.open(conn, &format!("SYSTEM.ADMIN.{class}.EVENT"), OpenOptions::INPUT_SHARED);
    let taken = std::iter::from_fn(|| qm.get(conn, queue, GetOptions::NO_SYNCPOINT).ok());
    let lines = taken.map(|taken| {
        assert_eq!(taken.md.format, FormatName::EVENT);
        assert_eq!(taken.md.put_appl_type, ApplType::QMGR);
        let message = Message::decode(Coding::new(taken.md.encoding, taken.md.ccsid), &taken.body).unwrap();
        let mut line = message.header.reason.0.to_string();
        let mut parameters = message.parameters.iter().map(format_parameter);
        assert_eq!(parameters.next().as_deref(), Some(" 2015=QM1"));
        line.extend(parameters);
        line
    });
    let lines = lines.collect();
    qm.close_socket(conn);
    lines
}

#[test]
fn strstpev_enables_start_and_stop_events() {
    let start = |qm: &mut Qm| {
        qm.run_step(|qm, now, _, out| qm.start_with_queue_manager(now, out));
        qm.advance(0);
    };
    let mut qm = Qm::new();
    start(&mut qm);
    assert_eq!(drain_events(&mut qm, "QMGR"), ["2222"]);
    qm.script("ALTER QLOCAL(SYSTEM.ADMIN.QMGR.EVENT) DEFPSIST(YES)");
    qm.run_step(|qm, _, _, out| qm.quiesce(out));
    qm.run_step(|qm, _, _, out| qm.stopping(out));
    qm.advance(0);
    let mut qm = qm.restart();
    start(&mut qm);
    assert_eq!(drain_events(&mut qm, "QMGR"), ["2223 1020=6", "2222"]);
    qm.script("ALTER QMGR STRSTPEV(DISABLED)");
    let mut qm = qm.restart();
    start(&mut qm);
    assert_eq!(drain_events(&mut qm, "QMGR"), [""; 0]);
}

#[test]
fn inhibtev_enables_inhibit_events() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(Q)\nDEFINE QALIAS(A) TARGET(Q)");
    let conn = qm.connect();
    let handle = qm.open_all(conn, "A");
    qm.script("ALTER QLOCAL(Q) PUT(DISABLED) GET(DISABLED)");
    let both = |qm: &mut Qm| {
        assert_eq!(qm.put(conn, handle, "x"), Reason::PUT_INHIBITED);
        assert_eq!(qm.next(conn, handle), Err(Reason::GET_INHIBITED));
    };
    both(&mut qm);
    qm.script("ALTER QMGR INHIBTEV(ENABLED)");
    both(&mut qm);
    assert_eq!(
        drain_events(&mut qm, "QMGR"),
        ["2051 2016=A 1=6 3024=test 3023=", "2016 2016=A 1=6 3024=test"]
    );
}

#[test]
fn localev_and_remoteev_report_unresolved_names() {
    let mut qm = Qm::new();
    qm.script(
        "DEFINE QALIAS(TO.NOTHING) TARGET(NOTHING)\n\
         DEFINE QALIAS(TO.ALIAS) TARGET(TO.NOTHING)\n\
         DEFINE QREMOTE(FAR) RNAME(Q) RQMNAME(QM2) XMITQ(NO.XMITQ)\n\
         DEFINE QREMOTE(BAD) RNAME(Q) RQMNAME(QM2) XMITQ(DEV.QUEUE.1)",
    );
    let conn = qm.connect();
    let all = [("", "NOTHING"), ("", "TO.NOTHING"), ("", "TO.ALIAS"), ("QM9", "Q"), ("", "FAR"), ("", "BAD")];
    let try_all = |qm: &mut Qm| {
        for (q_mgr, name) in all {
            assert!(qm.try_open(conn, q_mgr, name, OpenOptions::OUTPUT).is_err(), "{name}");
        }
    };
    try_all(&mut qm);
    assert_eq!(drain_events(&mut qm, "QMGR"), [""; 0]);
    qm.script("ALTER QMGR LOCALEV(ENABLED)");
    try_all(&mut qm);
    let local = [
        "2085 2016=NOTHING 1=6 3024=test 3023=",
        "2082 2016=TO.NOTHING 2002=NOTHING 1=6 3024=test 3023=",
        "2001 2016=TO.ALIAS 2002=TO.NOTHING 20=3 1=6 3024=test 3023=",
    ];
    assert_eq!(drain_events(&mut qm, "QMGR"), local);
    qm.script("ALTER QMGR LOCALEV(DISABLED) REMOTEEV(ENABLED)");
    try_all(&mut qm);
    let remote = [
        "2087 2016=Q 1=6 3024=test 3023=QM9",
        "2196 2016=FAR 2024=NO.XMITQ 1=6 3024=test 3023=",
        "2092 2016=BAD 2024=DEV.QUEUE.1 1=6 3024=test 3023=",
    ];
    assert_eq!(drain_events(&mut qm, "QMGR"), remote);
    assert_eq!(qm.put1(conn, "", "FAR", PutOptions::empty(), Mqmd::default()).unwrap_err().0, 2196);
    assert_eq!(drain_events(&mut qm, "QMGR"), [remote[1]], "MQPUT1 opens too");
}

#[test]
fn chlev_enables_channel_events() {
    let mut qm = Qm::new();
    let events = || {
        let name = ChannelName::new("TO.QM2").unwrap();
        let channel = |reason| Event::of_channel(reason, name);
        [
            channel(Reason::CHANNEL_STARTED),
            channel(Reason::CHANNEL_STOPPED).qualified(Qualifier::ChannelStoppedOk),
            channel(Reason::CHANNEL_STOPPED).qualified(Qualifier::ChannelStoppedRetry),
        ]
    };
    let all = ["2282 3501=TO.QM2", "2283 1020=7 3501=TO.QM2", "2283 1020=9 3501=TO.QM2"];
    for (switch, expected) in [("DISABLED", &all[..0]), ("EXCEPTION", &all[2..]), ("ENABLED", &all[..])] {
        qm.script(&format!("ALTER QMGR CHLEV({switch})"));
        for event in events() {
            qm.run_step(|qm, _, _, _| qm.raise_event(event));
        }
        qm.advance(0);
        assert_eq!(drain_events(&mut qm, "CHANNEL"), expected, "{switch}");
    }
}

#[test]
fn undeliverable_event_does_not_affect_call() {
    let mut qm = Qm::new();
    qm.script("ALTER QMGR LOCALEV(ENABLED)\nALTER QLOCAL(SYSTEM.ADMIN.QMGR.EVENT) MAXDEPTH(2)");
    let conn = qm.connect();
    for _ in 0..3 {
        let opened = qm.try_open(conn, "", "NOTHING", OpenOptions::OUTPUT);
        assert_eq!(opened.unwrap_err(), Reason::UNKNOWN_OBJECT_NAME);
    }
    assert_eq!(drain_events(&mut qm, "QMGR").len(), 2);
    qm.script("DELETE QLOCAL(SYSTEM.ADMIN.QMGR.EVENT)");
    let opened = qm.try_open(conn, "", "NOTHING", OpenOptions::OUTPUT);
    assert_eq!(opened.unwrap_err(), Reason::UNKNOWN_OBJECT_NAME);
}

#[test]
fn cmdev_enables_command_events() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(A)\nALTER QMGR CMDEV(ENABLED)\nDEFINE QLOCAL(B) DESCR('new')");
    assert!(matches!(qm.mqsc("DEFINE QLOCAL(B)"), mqsc::Outcome::Failed(_)));
    qm.mqsc("DISPLAY QLOCAL(B)");
    let command =
        |id: u16, text: &str| format!("2412 8001=[3045= 1011=1 3047=QM1 1021={id}] 8002=[3075={text}]");
    let expected = [
        command(1, "ALTER QMGR CMDEV(ENABLED)"),
        command(11, "DEFINE QLOCAL('B') DESCR('new')"),
        command(13, "DISPLAY QLOCAL(B)"),
    ];
    assert_eq!(drain_events(&mut qm, "COMMAND"), expected);
    qm.script("ALTER QMGR CMDEV(NODISPLAY)");
    qm.mqsc("DISPLAY QLOCAL(B)");
    assert_eq!(drain_events(&mut qm, "COMMAND"), [command(1, "ALTER QMGR CMDEV(NODISPLAY)")]);
}

#[test]
fn configev_enables_configuration_events() {
    let mut qm = Qm::new();
    // The value of CONFIGEV in each event of the command.
    let mut check = |command: &str, expected: &[&str]| {
        qm.script(command);
        let events = drain_events(&mut qm, "CONFIG");
        let values =
            events.iter().filter_map(|event| event.split(' ').find_map(|piece| piece.strip_prefix("51=")));
        assert_eq!(Vec::from_iter(values), expected, "{command}");
    };
    check("ALTER QMGR CONFIGEV(ENABLED)", &["0", "1"]);
    check("ALTER QMGR CONFIGEV(DISABLED)", &["1", "0"]);
    check("ALTER QMGR CONFIGEV(DISABLED)", &[]);
    check("ALTER QMGR CONFIGEV(ENABLED)", &["0", "1"]);
    qm.script("DEFINE NAMELIST(N) DESCR('one')");
    qm.script("ALTER NAMELIST(N) DESCR('two')\nDELETE NAMELIST(N)\nCLEAR QLOCAL(DEV.QUEUE.1)");
    let all = drain_events(&mut qm, "CONFIG");
    let brief: Vec<String> = all
        .iter()
        .map(|event| {
            let descr = event.split(' ').find(|piece| piece.starts_with("2009=")).unwrap_or_default();
            format!("{} {descr}", event.split(' ').next().unwrap_or_default())
        })
        .collect();
    assert_eq!(brief, ["2367 2009=one", "2368 2009=one", "2368 2009=two", "2369 2009=two"]);
    assert!(all[0].starts_with("2367 3045= 1011=1 3047=QM1 1016=2 2010=N"), "{}", all[0]);
}

#[test]
fn refresh_reports_selected_objects() {
    let mut qm = Qm::new();
    qm.script("DEFINE QLOCAL(APP.OLD)\nDEFINE NAMELIST(APP.LIST)");
    qm.script("DEFINE CHANNEL(APP.OUT) CHLTYPE(SDR) CONNAME(H) XMITQ(X) PASSWORD('hush')");
    qm.script("SET CHLAUTH('APP.*') TYPE(BLOCKUSER) USERLIST('eve')");
    qm.advance(120_000);
    qm.script("DEFINE QALIAS(APP.NEW)\nALTER QMGR CONFIGEV(ENABLED)");
    drain_events(&mut qm, "CONFIG");
    // Each event begins with the object's type and name.
    let mut check = |selection: &str, expected: &[&str]| {
        qm.script(&format!("REFRESH QMGR TYPE(CONFIGEV) {selection}"));
        let events = drain_events(&mut qm, "CONFIG");
        assert_eq!(events.len(), expected.len(), "{selection}: {events:?}");
        for (event, object) in events.iter().zip(expected) {
            assert!(event.starts_with(&format!("2370 3045= 1011=1 3047=QM1 1016={object} ")), "{event}");
            assert!(!event.contains("hush"), "{event}");
        }
    };
    check("OBJECT(QMGR) NAME(*)", &["5 2015=QM1"]);
    check("OBJECT(QLOCAL) NAME(APP.*)", &["1 2016=APP.OLD"]);
    check("OBJECT(QUEUE) INCLINT(1)", &["1 2016=APP.NEW"]);
    check("NAME(APP.LIST)", &["2 2010=APP.LIST"]);
    check("NAME(NONE)", &[]);
    check(
        "NAME(APP*)",
        &["1016 3501=APP.*", "1 2016=APP.NEW", "1 2016=APP.OLD", "6 3501=APP.OUT", "2 2010=APP.LIST"],
    );
}

#[test]
fn incomplete_refresh_is_logged() {
    let mut qm = Qm::new();
    for (setup, events, warning) in [
        ("ALTER QLOCAL(SYSTEM.ADMIN.CONFIG.EVENT) MAXDEPTH(3)", 0, "CONFIGEV(ENABLED)"),
        ("ALTER QMGR CONFIGEV(ENABLED) CMDEV(ENABLED)", 3, "2053"),
    ] {
        qm.script(&format!("{setup}\nREFRESH QMGR TYPE(CONFIGEV)"));
        assert_eq!(drain_events(&mut qm, "CONFIG").len(), events);
        let warnings = std::mem::take(&mut qm.warnings);
        assert!(matches!(&warnings[..], [only] if only.contains(warning)), "{warnings:?}");
    }
    let command = drain_events(&mut qm, "COMMAND").pop().unwrap();
    assert!(command.contains("1021=16] 8002=[3075=REFRESH QMGR TYPE(CONFIGEV)"), "{command}");
}
