//! Tests common administration errors against the gateway binary. The scripts in `tests/cases/mqsc` cover
//! more.

use std::fmt::Write as _;
use std::fs;
use std::process::{Command, Output};
use std::time::Duration;

use integration_tests::mq::{Mq, reason};
use integration_tests::process::Process;
use integration_tests::service::{STOP_TIMEOUT, Service};
use integration_tests::tools;
use mq_wire::{GetOptions, OpenOptions, PutOptions, Reason};

use crate::GATEWAY;

/// Runs a script through runmqsc, and returns its output and exit status.
fn runmqsc(service: &Service, script: impl AsRef<[u8]>) -> (String, i32) {
    let file = service.folder().join("case.mqsc");
    fs::write(&file, script).unwrap();
    let Output { stdout, stderr, status } = Command::new(GATEWAY)
        .args(["runmqsc", "-e", "-f"])
        .arg(&file)
        .arg("--data")
        .arg(service.data())
        .current_dir(service.folder())
        .output()
        .unwrap();
    (String::from_utf8([stdout, stderr].concat()).unwrap(), status.code().unwrap())
}

/// Returns a script that defines twenty queues, with `line` inserted as line 7.
fn script_with_inserted_line(line: &str) -> String {
    let mut script = String::new();
    for number in 1..=21 {
        match number {
            7 => script.push_str(line),
            _ => _ = write!(script, "DEFINE QLOCAL(P68.{number})"),
        }
        script.push('\n');
    }
    script
}

#[test]
fn invalid_comment_is_reported_with_line_number() {
    let service = Service::start(GATEWAY);
    for (number, comment) in ["-- test", "# test", "// test"].into_iter().enumerate() {
        let (out, status) =
            runmqsc(&service, script_with_inserted_line(comment).replace("P68.", &format!("P68.{number}.")));
        assert_eq!(status, 10, "{out}");
        assert_eq!(out.matches("AMQ8006I").count(), 20, "the other commands ran: {out}");
        assert!(out.contains("line 7, column 1: ") && out.contains("comments begin with *"), "{out}");
        assert!(out.contains("One command has a syntax error."), "{out}");
    }
    let (out, status) = runmqsc(&service, "\u{feff}DEFINE QLOCAL(P68.BOM);DEFINE QLOCAL(P68.TWO) +\n;\n");
    assert_eq!((out.matches("AMQ8006I").count(), status), (2, 0), "{out}");
    let utf_16: Vec<u8> = "\u{feff}DEFINE QLOCAL(A)\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let (out, status) = runmqsc(&service, utf_16);
    assert!(status == 0 && out.contains("AMQ8006I"), "{out}");

    let mut strict = Service::prepare(GATEWAY);
    fs::write(strict.folder().join("start.mqsc"), script_with_inserted_line("-- test")).unwrap();
    let mut command = strict.command();
    command.args(["--mqsc", "start.mqsc"]);
    let finished = Process::run("strict", command, strict.folder(), STOP_TIMEOUT);
    assert_eq!(finished.status.code(), Some(1), "{}", finished.stderr);
    assert!(finished.stderr.contains("start.mqsc:7:"), "{}", finished.stderr);
    strict.restart();
    assert!(runmqsc(&strict, "DISPLAY QLOCAL(P68*)\n").0.contains("AMQ8147E"), "nothing was applied");
}

#[test]
fn joins_continued_lines_and_locates_unclosed_quote() {
    let service = Service::start(GATEWAY);
    let mut long = "DEFINE NAMELIST(P69) +\n* between\n\nNAMES(A000".to_owned();
    for number in 1..100 {
        _ = write!(long, ",+\n   A{number:03}");
    }
    let (out, status) = runmqsc(&service, format!("{long})\nDISPLAY NAMELIST(P69) NAMCOUNT\n"));
    assert_eq!(status, 0, "{out}");
    assert!(out.contains("NAMCOUNT(100)"), "{out}");
    let (out, status) = runmqsc(&service, "DEFINE QLOCAL(P69.A)\nDEFINE QLOCAL(P69.B) DESCR('never closed\n");
    assert_eq!((status, out.matches("AMQ8006I").count()), (10, 1), "{out}");
    assert!(out.contains("line 2, "), "{out}");
}

#[test]
fn ignstate_makes_state_commands_idempotent() {
    let service = Service::start(GATEWAY);
    let script = "DEFINE LISTENER(P72) TRPTYPE(TCP) PORT(0)\nSTOP LISTENER(P72) IGNSTATE(YES)\n\
                  DELETE QLOCAL(P72.NONE) IGNSTATE(YES)\n";
    assert_eq!(runmqsc(&service, script).1, 0);
    let (out, status) = runmqsc(&service, "STOP LISTENER(P72)\nDELETE QLOCAL(P72.NONE)\n");
    assert_eq!(status, 10, "{out}");
    assert!(out.contains("2 valid MQSC commands could not be processed."), "{out}");
}

#[suite::long]
#[test]
fn displays_and_filters_thousands_of_queues() {
    let count = tools::count(20_000, 3_000);
    let mut service = Service::prepare(GATEWAY).with_args(&["--mqsc", "many.mqsc"]);
    let mut script = String::new();
    for number in 0..count {
        _ = writeln!(script, "DEFINE QLOCAL({}.{number:05}) NOREPLACE", ["ABC", "XYZ"][number % 2]);
    }
    fs::write(service.folder().join("many.mqsc"), script).unwrap();
    service.restart();
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    for queue in ["ABC.00002", "XYZ.02999"] {
        app.put_one(queue, "", "x").unwrap();
    }
    let (all, _) = runmqsc(&service, "DISPLAY QUEUE(*) ALL\n");
    assert!(all.matches("AMQ8409I").count() > count);
    let (some, _) = runmqsc(&service, "DISPLAY QUEUE(ABC*) CURDEPTH\n");
    assert_eq!((some.matches("AMQ8409I").count(), some.matches("CURDEPTH(1)").count()), (count / 2, 1));
    let (filled, _) = runmqsc(&service, "DISPLAY QL(*) WHERE(CURDEPTH GT 0)\n");
    // The third queue holds the queue manager's start event.
    assert_eq!(filled.matches("AMQ8409I").count(), 3, "{filled}");
}

#[test]
fn depth_includes_uncommitted_and_may_exceed_maximum() {
    let service = Service::start(GATEWAY);
    runmqsc(&service, "DEFINE QLOCAL(P28) MAXDEPTH(5)\n");
    let connect = || Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let (mut getter, mut putter) = (connect(), connect());
    let five = |putter: &mut Mq| (0..5).for_each(|_| _ = putter.put_one("P28", "", "x").unwrap());
    five(&mut putter);
    let handle = getter.open("P28", "", OpenOptions::INPUT_SHARED).unwrap();
    for _ in 0..5 {
        getter.get(handle, GetOptions::SYNCPOINT, Duration::ZERO).unwrap().unwrap();
    }
    five(&mut putter);
    getter.back_out().unwrap();
    let output = |service: &Service| runmqsc(service, "DISPLAY QSTATUS(P28) CURDEPTH UNCOM\n").0;
    assert!(output(&service).contains("CURDEPTH(10)"), "{}", output(&service));
    assert_eq!(reason(putter.put_one("P28", "", "x")), Reason::Q_FULL);
    assert_eq!(getter.drain("P28").len(), 10, "nothing is lost");
    let handle = putter.open("P28", "", OpenOptions::OUTPUT).unwrap();
    putter.put(handle, integration_tests::mq::persistent(), PutOptions::SYNCPOINT, "x").unwrap();
    let text = output(&service);
    assert!(text.contains("CURDEPTH(1)") && text.contains("UNCOM(YES)"), "{text}");
    assert!(getter.drain("P28").is_empty());
}

#[test]
fn operator_sees_event_and_stops_connection() {
    let service = Service::start(GATEWAY);
    runmqsc(&service, "ALTER QMGR LOCALEV(ENABLED)\n");
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let handle = app.open("DEV.QUEUE.1", "", OpenOptions::OUTPUT).unwrap();
    app.put(handle, integration_tests::mq::persistent(), PutOptions::SYNCPOINT, "never").unwrap();
    assert_eq!(reason(app.open("WRONG.NAME", "", OpenOptions::OUTPUT)), Reason::UNKNOWN_OBJECT_NAME);

    let connect = service.server("DEV.ADMIN.SVRCONN");
    let events = ["amqsbcg", "SYSTEM.ADMIN.QMGR.EVENT", "--connect", &connect];
    let output = Command::new(GATEWAY).args(events).output().unwrap();
    let output = String::from_utf8(output.stdout).unwrap();
    assert!(output.contains("(MQRC_UNKNOWN_OBJECT_NAME)") && output.contains("'WRONG.NAME'"), "{output}");

    let (output, _) = runmqsc(&service, "DISPLAY CONN(*) WHERE(UOWSTATE EQ ACTIVE)\n");
    let id = output.split("CONN(").nth(1).and_then(|rest| rest.split(')').next()).expect(&output);
    let (out, status) = runmqsc(&service, format!("STOP CONN({id})\n"));
    assert_eq!(status, 0, "{out}");
    let put = app.put(handle, integration_tests::mq::persistent(), PutOptions::NO_SYNCPOINT, "x");
    assert_eq!(reason(put), Reason::CONNECTION_BROKEN);
    assert_eq!(service.depth("DEV.QUEUE.1"), 0, "the put was backed out");
}

#[test]
fn syntax_error_suggests_expected_keywords() {
    let service = Service::start(GATEWAY);
    for (command, part) in [
        ("alt ql(a) maxdept(5)", "did you mean MAXDEPTH?"),
        ("def qlocl(a)", "did you mean QLOCAL?"),
        ("def process(a) ?", "expected APPLICID, APPLTYPE, DESCR, ENVRDATA, LIKE"),
        ("ping ?", "expected QMGR, CHANNEL"),
        ("reset chl(a) to(1)", "expected SEQNUM"),
        ("alt ql(a) usage(x)", "XMITQ"),
    ] {
        let (out, status) = runmqsc(&service, command);
        assert!(status == 10 && out.contains(part), "{command}: {out}");
    }
}

#[test]
fn json_output_has_one_line_per_command() {
    let service = Service::start(GATEWAY);
    fs::write(service.folder().join("in"), "def ql(a)\ndef ql(a)\nnonsense\nquit\nping qmgr\n").unwrap();
    let output = crate::command(&service, &["runmqsc", "--json", "-f", "in"]);
    let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<serde_json::Value>();
    let outcomes: Vec<_> =
        lines.map(Result::unwrap).map(|line| format!("{} {}", line["outcome"], line["message"])).collect();
    assert_eq!(outcomes, [r#""done" "AMQ8006""#, r#""failed" "AMQ8150""#, r#""syntax-error" "AMQ8405""#]);
    assert_eq!(output.status.code(), Some(10));
}

#[test]
fn unsupported_features_are_not_syntax_errors() {
    let script = "alter qmgr imgintvl(60) imglogln(off) imgrcovo(yes) imgrcovq(yes) imgsched(manual) psclus(enabled) +\n\
                  suiteb(none) keyrpwd(' ') initkey(' ') force\n\
                  dis qcluster(*)\ndis q(*) type(qcluster)\nclear topicstr('a/b') cltrtype(retained)\n";
    let (out, _) = runmqsc(&Service::start(GATEWAY), script);
    assert!(out.contains("4 MQSC commands read.\nNo commands have a syntax error."), "{out}");
}

#[test]
fn huge_unterminated_command_gets_short_error() {
    let script =
        format!("def ql(a) descr('{}\nping qmgr\n", format!("{}+\n", "x".repeat(998)).repeat(2_000) + "x");
    let (out, status) = runmqsc(&Service::start(GATEWAY), script);
    assert!(
        status == 10 && out.len() < 3_000 && out.contains("line 1,") && out.contains("AMQ8415I"),
        "{out:.4000}"
    );
}

#[test]
fn displays_client_and_listener_status() {
    let service = Service::start(GATEWAY);
    let mut options = service.connect_options("DEV.APP.SVRCONN");
    options.appl_name = mq_wire::Chars::truncated("till");
    let client = Mq::connect(&options).unwrap();
    let output = service.mqsc("dis chs(dev.*) all");
    for part in [
        "CHLTYPE(SVRCONN)",
        "STATUS(RUNNING)",
        "CONNAME(127.0.0.1)",
        "MCAUSER(app)",
        "RAPPLTAG(till)",
        "CURSHCNV(1)",
    ] {
        assert!(output.contains(part), "{part}: {output}");
    }
    client.disconnect().unwrap();
    assert!(service.try_mqsc("dis chs(dev.*)").0.starts_with("AMQ8420"));
    assert!(service.mqsc("dis lsstatus(*) port").contains(&format!("PORT({})", service.mq().port())));
}

#[test]
fn runcheck_reports_outcome_for_queue_manager() {
    let service = Service::start(GATEWAY);
    service.mqsc("set chlauth(in) type(qmgrmap) qmname(hq) mcauser('hq')");
    service.mqsc("set chlauth(in) type(addressmap) address('*') usersrc(noaccess)");
    let check = |name: &str| {
        service.mqsc(&format!("dis chlauth(in) match(runcheck) address('192.0.2.1') qmname({name})"))
    };
    assert!(check("hq").contains("DESCR(let in)") && check("hq").contains("MCAUSER(hq)"), "{}", check("hq"));
    assert!(check("other").contains("DESCR(refused"));
}

#[test]
fn amqsput_sets_properties() {
    let service = Service::start(GATEWAY);
    fs::write(service.folder().join("text"), "hello").unwrap();
    let run = |args: &[&str]| {
        let mut command = Command::new(GATEWAY);
        command.args(args).env("MQSERVER", service.server("DEV.APP.SVRCONN")).current_dir(service.folder());
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    };
    run(&["amqsput", "DEV.QUEUE.1", "--file", "text", "--property", "colour=a=<b>"]);
    let output = run(&["amqsbcg", "DEV.QUEUE.1"]);
    assert!(
        output.contains("colour") && output.contains("'a=<b>'") && output.contains("Data: 5 bytes"),
        "{output}"
    );
}
