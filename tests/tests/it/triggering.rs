//! Runs the configurations in `tests/cases/trigger` with real programs, and checks the behaviour described in
//! its `expected.md`. The queue manager generates the trigger messages, and `runmqtrm` starts the programs.
//! Program paths are redirected into the test's folder.

use std::path::PathBuf;
use std::time::Duration;

use integration_tests::linked::{Channel, ChannelKind, queue_manager};
use integration_tests::mq::{Mq, dead_letter, persistent};
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::{ApplType, Coding, Feedback, FormatName, Mqmd, Mqtm, OpenOptions, Persistence, Reader, Reason};
use pretty_assertions::assert_eq;

use crate::trigger_monitor::{connect_admin, start_monitor, wait_for_lines, write_script};
use crate::{GATEWAY, mqsc};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Applies a case's MQSC script, and returns the output of `runmqsc`.
#[track_caller]
fn apply(service: &Service, name: &str) -> String {
    mqsc(service, &case_text(service, name))
}

fn case_text(service: &Service, name: &str) -> String {
    let case = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("cases/trigger").join(name);
    let text = std::fs::read_to_string(case).unwrap();
    let folder = service.folder().display();
    text.replace("/var/log/", &format!("{folder}/")).replace("/opt/", &format!("{folder}/opt/"))
}

/// Writes a script to the path that a case's configuration refers to.
fn install_program(service: &Service, path: &str, text: &str) {
    std::fs::create_dir_all(service.folder().join(path).parent().unwrap()).unwrap();
    write_script(service, path, text);
}

fn put(app: &mut Mq, queue: &str, text: &str) {
    app.put_one(queue, "", text.to_owned()).unwrap();
}

/// Gets and decodes the next trigger message from an open initiation queue.
#[track_caller]
fn get_trigger_message(app: &mut Mq, handle: i32) -> (Mqmd, Mqtm) {
    let got = app.get_one(handle, TIMEOUT);
    assert_eq!((got.md.format, got.data.len()), (FormatName::TRIGGER, 684));
    let message =
        Mqtm::decode(&mut Reader::new(&got.data, Coding::new(got.md.encoding, got.md.ccsid))).unwrap();
    (got.md, message)
}

/// Covers cases 01, 04, 07 and 08 in `tests/cases/trigger`.
#[test]
fn first_every_and_depth_triggers_start_programs() {
    let service = Service::start(GATEWAY);
    let mut app = connect_admin(&service);
    let get = format!("{GATEWAY} amqsget --connect '{}' --wait 0", service.server("DEV.APP.SVRCONN"));
    install_program(
        &service,
        "opt/print/bin/printsrv",
        &format!("echo \"$# $2\" >> printsrv; {get} PRINT.JOBS >> printed"),
    );
    install_program(&service, "opt/bell/ring", "printf %s \"$1\" | cut -c557-684 >> rung");
    install_program(
        &service,
        "opt/show/showarg",
        "file=$(mktemp arg.XXXXXX); printf %s \"$1\" > $file; echo \"$# ${#1} $2 $file\" >> shown",
    );
    for case in
        ["01-first-application", "04-every-application", "07-process-in-the-wrong-place", "08-argument"]
    {
        let output = apply(&service, &format!("{case}.mqsc"));
        assert!(output.contains("No commands have a syntax error"), "{output}");
    }

    // Read the initiation queue directly, to check the trigger message itself.
    let init_queue = app.open("SYSTEM.DEFAULT.INITIATION.QUEUE", "", OpenOptions::INPUT_SHARED).unwrap();
    put(&mut app, "PRINT.JOBS", "job 1");
    let (md, message) = get_trigger_message(&mut app, init_queue);
    assert_eq!(md.persistence, Persistence::NOT_PERSISTENT);
    let texts = [
        &message.process_name.text(),
        &message.trigger_data.text(),
        &message.env_data.text(),
        &message.user_data.text(),
    ]
    .map(|text| text.trim_end().to_owned());
    assert_eq!((message.q_name.to_string(), message.appl_type), ("PRINT.JOBS".into(), ApplType::UNIX));
    assert_eq!(texts, ["PRINT.START", "", "-v", "tray 2"]);
    app.close(init_queue).unwrap();

    // Opening the initiation queue generates a trigger message for a queue that already has messages.
    let monitor = start_monitor(&service, "monitor", &[]);
    assert_eq!(wait_for_lines(&service.folder().join("printed"), 1), ["job 1"]);
    assert_eq!(wait_for_lines(&service.folder().join("printsrv"), 1), ["2 -v"]);

    for text in ["1", "2", "3"] {
        put(&mut app, "BELL.RING", text);
    }
    let rung = wait_for_lines(&service.folder().join("rung"), 3);
    assert_eq!(rung.iter().map(|line| line.trim_end()).collect::<Vec<_>>(), ["FRONT"; 3]);

    put(&mut app, "LESSON.Q", "never read");
    put(&mut app, "SHOW.FIRST", "1");
    put(&mut app, "SHOW.EVERY", "1");
    for text in ["1", "2", "3"] {
        put(&mut app, "SHOW.DEPTH", text);
    }
    let expected = [("SHOW.FIRST", "for the first"), ("SHOW.EVERY", ""), ("SHOW.DEPTH", "")];
    for (line, (queue, data)) in wait_for_lines(&service.folder().join("shown"), 3).iter().zip(expected) {
        let (output, file) = line.rsplit_once(' ').unwrap();
        assert_eq!(output, "2 732 last");
        let argument = std::fs::read_to_string(service.folder().join(file)).unwrap();
        let program = format!("{}/opt/show/showarg", service.folder().display());
        let user = "two  blanks, \"quotes\", it's $(id) `id` ; touch pwned";
        let fields = [
            format!("TMC    2{queue:48}{:48}{data:64}    {program:256}", "SHOW.ARG"),
            format!("{:128}{user:128}{:48}", "last", "QM1"),
        ];
        assert_eq!(argument, fields.concat());
    }
    assert!(mqsc(&service, "DISPLAY QLOCAL(SHOW.DEPTH) TRIGGER").contains("NOTRIGGER"));
    assert!(!service.folder().join("pwned").exists());
    assert_eq!(service.depth("LESSON.Q"), 1);
    monitor.terminate();
    assert_eq!(monitor.wait(TIMEOUT).status.code(), Some(0));
}

/// Covers cases 05 and 06 in `tests/cases/trigger`.
#[test]
fn shell_allows_redirection_and_background_programs() {
    let mut service = queue_manager(GATEWAY, "QMYARD");
    service.restart();
    let mut app = connect_admin(&service);
    let bin = service.folder().join("opt/mq/bin");
    std::fs::create_dir_all(&bin).unwrap();
    std::os::unix::fs::symlink(GATEWAY, bin.join("runmqdlq")).unwrap();
    std::fs::write(service.folder().join("yard.rules"), "WAIT(NO)\nACTION(FWD) FWDQ(YARD.REALLY.DEAD)")
        .unwrap();
    let output = apply(&service, "05-dead-letter-handler.mqsc");
    assert!(output.contains("Accepted, not enforced: starting programs requires"), "{output}");
    mqsc(&service, "DEFINE QLOCAL(YARD.REALLY.DEAD)");
    apply(&service, "06-redirected-output.mqsc");
    let clock = start_monitor(&service, "clock", &["--shell"]);
    let yard = start_monitor(&service, "yard", &["--shell", "-q", "YARD.INITQ"]);
    put(&mut app, "CLOCK.IN", "now");
    let seconds = &wait_for_lines(&service.folder().join("clock1.log"), 1)[0];
    assert!(seconds.parse::<u64>().is_ok(), "{seconds}");
    app.put_one("NO.SUCH.QUEUE", "GATE1", "lost").unwrap();
    let forwarded = app.open("YARD.REALLY.DEAD", "", OpenOptions::INPUT_SHARED).unwrap();
    let (header, data) = dead_letter(&app.get_one(forwarded, TIMEOUT));
    assert_eq!((header.dest_q_name.to_string(), &data[..]), ("NO.SUCH.QUEUE".to_owned(), &b"lost"[..]));
    wait::until("an empty dead-letter queue", TIMEOUT, || (service.depth("YARD.DLQ") == 0).then_some(()));
    for monitor in [clock, yard] {
        monitor.terminate();
        monitor.wait(TIMEOUT);
    }

    // Without a shell, the `<` redirection fails. The resulting dead letter must not cause an endless trigger
    // loop.
    let yard = start_monitor(&service, "yard-plain", &["-q", "YARD.INITQ"]);
    app.put_one("NO.SUCH.QUEUE", "GATE1", "lost again").unwrap();
    wait::until("a trigger message among the dead letters", TIMEOUT, || {
        (service.depth("YARD.DLQ") == 2).then_some(())
    });
    let letters = app.drain("YARD.DLQ");
    let reasons: Vec<_> = letters.iter().map(|letter| dead_letter(letter).0.reason).collect();
    assert_eq!(reasons, [Reason::UNKNOWN_OBJECT_NAME, Reason(Feedback::APPL_CANNOT_BE_STARTED.0)]);
    assert!(yard.log().contains("--shell"), "{}", yard.log());
}

/// Covers case 09 in `tests/cases/trigger`, in which each queue fails one trigger condition. Every put
/// succeeds nevertheless.
#[test]
fn unmet_conditions_start_no_program() {
    let service = Service::start(GATEWAY);
    let mut app = connect_admin(&service);
    apply(&service, "09-one-condition-missing.mqsc");
    put(&mut app, "UNMET.FULL", "it is full");
    let _short = app.open("UNMET.SHORT", "", OpenOptions::INPUT_SHARED).unwrap();
    let _full = app.open("UNMET.FULL", "", OpenOptions::INPUT_SHARED).unwrap();
    let monitor = start_monitor(&service, "monitor", &["-q", "UNMET.INITQ"]);
    for queue in 'A'..='J' {
        put(&mut app, &format!("UNMET.{queue}"), "one message");
    }
    wait::until("four dead letters", TIMEOUT, || (service.depth("UNMET.DEAD") == 4).then_some(()));
    let mut found: Vec<_> = app.drain("UNMET.DEAD").iter().map(describe_dead_letter).collect();
    found.sort();
    let expected = [
        ("UNMET.G", Reason::MSG_TOO_BIG_FOR_Q, "UNMET.SHORT"),
        ("UNMET.H", Reason::Q_FULL, "UNMET.FULL"),
        ("UNMET.I", Reason(Feedback::APPL_TYPE_ERROR.0), "UNMET.INITQ"),
        ("UNMET.J", Reason(Feedback::APPL_CANNOT_BE_STARTED.0), "UNMET.INITQ"),
    ];
    assert_eq!(found, expected.map(|(queue, reason, to)| (queue.to_owned(), reason.0, to.to_owned())));

    let urgent = Mqmd { priority: 5, ..persistent() };
    app.put_md("UNMET.F", "", urgent, "urgent").unwrap();
    let started = |queue: &str| {
        monitor.log().lines().any(|line| line.contains("program started") && line.contains(queue))
    };
    wait::until("a program for the urgent message", TIMEOUT, || started("UNMET.F").then_some(()));

    // With the dead-letter queue inhibited, each trigger message is discarded with a warning, and the monitor
    // continues.
    mqsc(&service, "ALTER QLOCAL(UNMET.DEAD) PUT(DISABLED)");
    for queue in 'G'..='J' {
        put(&mut app, &format!("UNMET.{queue}"), "another message");
    }
    let discarded = || monitor.log().matches("trigger message discarded").count();
    wait::until("two warnings from the monitor", TIMEOUT, || (discarded() == 2).then_some(()));
    app.put_md("UNMET.F", "", Mqmd { priority: 5, ..persistent() }, "urgent").unwrap();
    wait::until("another program", TIMEOUT, || {
        (monitor.log().matches("queue=UNMET.F").count() > 2).then_some(())
    });
    assert_eq!(service.depth("UNMET.DEAD"), 0);
}

/// Returns the triggered queue, the reason and the initiation queue of a dead-lettered trigger message.
fn describe_dead_letter(got: &mq_client::GetResult) -> (String, i32, String) {
    let (header, data) = dead_letter(got);
    assert_eq!((header.format, data.len()), (FormatName::TRIGGER, 684));
    let message = Mqtm::decode(&mut Reader::new(&data, Coding::NATIVE)).unwrap();
    (message.q_name.to_string(), header.reason.0, header.dest_q_name.to_string())
}

/// Covers cases 02 and 03 in `tests/cases/trigger`, with DISCINT(1) instead of DISCINT(8).
#[test]
fn process_or_trigdata_triggers_channel() {
    let mill = Service::start(GATEWAY);
    let mut baker = queue_manager(GATEWAY, "QMBAKER");
    baker.restart();
    mqsc(
        &baker,
        "DEFINE QLOCAL(ORDERS)\nDEFINE CHANNEL(MILL_TO_BAKER) CHLTYPE(RCVR)\nDEFINE CHANNEL(MILL_TO_BREWER) CHLTYPE(RCVR)",
    );
    let port = baker.mq().port().to_string();
    let configure = |case: &str| {
        let text = case_text(&mill, case).replace("DISCINT(8)", "DISCINT(1)");
        mqsc(&mill, &text.replace("24191", &port).replace("24192", &port))
    };
    let (mut miller, mut orders) = (connect_admin(&mill), connect_admin(&baker));
    let handle = orders.open("ORDERS", "", OpenOptions::INPUT_SHARED).unwrap();
    let mut assert_delivered = |queue: &str, text: &str| {
        put(&mut miller, queue, text);
        assert_eq!(orders.get_one(handle, TIMEOUT).data, text.as_bytes());
    };
    let wait_until_inactive = |name: &'static str| {
        Channel { name, kind: ChannelKind::SenderReceiver }.wait_until(&mill, "INACTIVE");
    };
    configure("02-channel-by-process.mqsc");
    for text in ["flour", "and more of it, a while later"] {
        assert_delivered("QR.BAKER.ORDERS", text);
        wait_until_inactive("MILL_TO_BAKER");
    }
    configure("03-channel-by-trigdata.mqsc");
    mqsc(&mill, "DEFINE QREMOTE(QR.BREWER.ORDERS) RNAME(ORDERS) RQMNAME(QMBAKER) XMITQ(QX.BREWER)");
    assert_delivered("QR.BAKER.ORDERS", "rye");
    assert_delivered("QR.BREWER.ORDERS", "malt");
    assert!(!mill.log().contains("NOT_THIS_ONE"), "{}", mill.log());
}
