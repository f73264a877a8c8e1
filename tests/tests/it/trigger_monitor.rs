//! The trigger monitor as a program: the programs that it starts and their arguments, programs that cannot be
//! started, and its behaviour when it or the queue manager stops. The tests put the trigger messages
//! themselves, so that they can include invalid ones.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::BytesMut;
use integration_tests::mq::{Mq, dead_letter};
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::wait;
use mq_wire::{ApplType, Chars, Coding, Feedback, FormatName, Mqmd, Mqtm, Reason, Writer};
use pretty_assertions::assert_eq;

use crate::GATEWAY;

const TIMEOUT: Duration = Duration::from_secs(30);
const INITQ: &str = "SYSTEM.DEFAULT.INITIATION.QUEUE";
const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";

pub(crate) fn connect_admin(service: &Service) -> Mq {
    Mq::connect(&service.connect_options("DEV.ADMIN.SVRCONN")).unwrap()
}

/// Starts a trigger monitor, and returns once it is waiting for trigger messages.
#[track_caller]
pub(crate) fn start_monitor(service: &Service, name: &str, args: &[&str]) -> Process {
    // Discard stdout, which the triggered programs inherit.
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", "exec \"$0\" runmqtrm \"$@\" > /dev/null", GATEWAY])
        .args(args)
        .args(["--connect", &service.server("DEV.ADMIN.SVRCONN")]);
    command.current_dir(service.folder());
    let process = Process::start(name, command, service.folder());
    wait::until("the monitor is waiting for trigger messages", TIMEOUT, || {
        process.log().contains("waiting for trigger messages").then_some(())
    });
    process
}

pub(crate) fn trigger_for(program: &str, environment: &str) -> Mqtm {
    Mqtm {
        q_name: "DEV.QUEUE.1".parse().unwrap(),
        process_name: Chars::truncated("SERVE"),
        appl_type: ApplType::UNIX,
        appl_id: Chars::truncated(program),
        env_data: Chars::truncated(environment),
        ..Mqtm::default()
    }
}

pub(crate) fn put_trigger(app: &mut Mq, message: &Mqtm) {
    let mut data = BytesMut::new();
    message.encode(&mut Writer::new(&mut data, Coding::NATIVE));
    let md = Mqmd { format: FormatName::TRIGGER, ..Mqmd::default() };
    app.put_md(INITQ, "", md, data).unwrap();
}

/// Writes an executable script to the service's folder, and returns its path.
pub(crate) fn write_script(service: &Service, name: &str, text: &str) -> String {
    use std::os::unix::fs::PermissionsExt;
    let file = service.folder().join(name);
    std::fs::write(&file, format!("#!/bin/sh\n{text}\n")).unwrap();
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).unwrap();
    file.display().to_string()
}

#[track_caller]
pub(crate) fn wait_for_lines(file: &Path, count: usize) -> Vec<String> {
    wait::until(&format!("{count} lines in {}", file.display()), TIMEOUT, || {
        let text = std::fs::read_to_string(file).ok()?;
        let lines: Vec<_> = text.lines().map(str::to_owned).collect();
        (lines.len() >= count).then_some(lines)
    })
}

/// The triggered program reads the queue and queue manager names from its MQTMC2 argument, and gets its
/// messages with `amqsget`.
#[test]
fn program_receives_mqtmc2_argument() {
    let service = Service::start(GATEWAY);
    let mut app = connect_admin(&service);
    for text in ["one", "two", "three"] {
        app.put_one("DEV.QUEUE.1", "", text).unwrap();
    }
    let server = service.server("DEV.APP.SVRCONN");
    let serve = write_script(
        &service,
        "serve",
        &format!(
            "field() {{ printf %s \"$1\" | cut -c\"$2\" | tr -d ' '; }}\n\
             queue=$(field \"$1\" 9-56) qmgr=$(field \"$1\" 685-732)\n\
             echo \"${{#1}} $qmgr $2\" >> told\n\
             exec {GATEWAY} amqsget \"$queue\" \"$qmgr\" --connect '{server}' --wait 0 >> got"
        ),
    );
    let monitor = start_monitor(&service, "monitor", &["-m", "QM1"]);
    put_trigger(&mut app, &trigger_for(&serve, "-v"));
    assert_eq!(wait_for_lines(&service.folder().join("got"), 3), ["one", "two", "three"]);
    assert_eq!(wait_for_lines(&service.folder().join("told"), 1), ["732 QM1 -v"]);
    wait::until("an empty initiation queue", TIMEOUT, || (service.depth(INITQ) == 0).then_some(()));
    monitor.terminate();
    assert_eq!(monitor.wait(TIMEOUT).status.code(), Some(0));
}

#[test]
fn failed_start_is_dead_lettered() {
    let service = Service::start(GATEWAY);
    let mut app = connect_admin(&service);
    let monitor = start_monitor(&service, "monitor", &[]);
    let other = |appl_type| Mqtm { appl_type, ..trigger_for("/bin/true", "") };
    let cases = [
        (trigger_for("/no/such/program", ""), Feedback::APPL_CANNOT_BE_STARTED),
        (trigger_for("/bin/true > log", ""), Feedback::APPL_CANNOT_BE_STARTED),
        (trigger_for("/bin/true", "&"), Feedback::APPL_CANNOT_BE_STARTED),
        (other(ApplType::CICS), Feedback::APPL_TYPE_ERROR),
    ];
    for (message, _) in &cases {
        put_trigger(&mut app, message);
    }
    app.put_one(INITQ, "", "not a trigger message").unwrap();
    let fine = write_script(&service, "fine", "echo fine >> fine.log; exit 3");
    put_trigger(&mut app, &trigger_for(&fine, ""));
    wait_for_lines(&service.folder().join("fine.log"), 1);
    let letters = app.drain(DEAD);
    assert_eq!(letters.len(), cases.len() + 1);
    for ((message, feedback), letter) in cases.iter().zip(&letters) {
        let (header, data) = dead_letter(letter);
        assert_eq!(header.reason, Reason(feedback.0));
        assert_eq!(
            (header.dest_q_name.to_string(), header.dest_q_mgr_name.to_string()),
            (INITQ.into(), "QM1".into())
        );
        assert_eq!((header.format, header.put_appl_name.text().as_str()), (FormatName::TRIGGER, "runmqtrm"));
        let mut expected = BytesMut::new();
        message.encode(&mut Writer::new(&mut expected, Coding::NATIVE));
        assert_eq!(data, expected);
    }
    let (header, data) = dead_letter(&letters[cases.len()]);
    assert_eq!((header.reason, &data[..]), (Reason(Feedback::TM_ERROR.0), &b"not a trigger message"[..]));
    wait::until("the program's exit is logged", TIMEOUT, || {
        monitor.log().contains("exit status: 3").then_some(())
    });
    assert!(monitor.log().contains("--shell"), "{}", monitor.log());

    // If the dead-letter queue refuses the trigger message, the monitor logs a warning and continues.
    let mqsc = service.folder().join("inhibit.mqsc");
    std::fs::write(&mqsc, format!("ALTER QLOCAL({DEAD}) PUT(DISABLED)\n")).unwrap();
    crate::run_tool(&service, &["runmqsc", "-f", &mqsc.display().to_string()]);
    put_trigger(&mut app, &trigger_for("/no/such/program", ""));
    put_trigger(&mut app, &trigger_for(&fine, ""));
    wait_for_lines(&service.folder().join("fine.log"), 2);
    assert!(monitor.log().contains("trigger message discarded"), "{}", monitor.log());
    assert_eq!(service.depth(DEAD), 0);
}

/// A program that hangs keeps its slot, one that forks releases it, and one with very large output does not
/// increase the monitor's memory.
#[test]
fn tolerates_hanging_forking_and_noisy_programs() {
    let mut service = Service::start(GATEWAY);
    let mut app = connect_admin(&service);
    let monitor = start_monitor(&service, "monitor", &["--shell", "--programs", "3"]);
    let pipe = service.folder().join("pipe");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR).unwrap();
    // This program blocks on the pipe until the test opens it for writing.
    put_trigger(&mut app, &trigger_for("echo hangs >> log; cat pipe; echo", ">> hung"));
    put_trigger(&mut app, &trigger_for("head -c 1000000000 /dev/zero ; echo printed >> log; true", ""));
    for _ in 0..4 {
        // Each of these programs leaves a background process that also blocks on the pipe.
        put_trigger(&mut app, &trigger_for("sh -c 'echo forks >> log; cat pipe'", "> /dev/null &"));
    }
    put_trigger(&mut app, &trigger_for("echo last >> log; true", ""));
    let log = wait_for_lines(&service.folder().join("log"), 7);
    assert_eq!(log.iter().filter(|line| *line == "forks").count(), 4);
    let status = std::fs::read_to_string(format!("/proc/{}/status", monitor.id())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let peak: u64 = peak.trim().trim_end_matches("kB").trim().parse().unwrap();
    assert!(peak < 100_000, "{peak} KiB");
    assert!(
        !service.folder().join("hung").exists()
            || std::fs::read(service.folder().join("hung")).unwrap().is_empty()
    );
    // The monitor exits even though a program hangs. The programs keep running until the pipe is opened.
    monitor.terminate();
    assert_eq!(monitor.wait(TIMEOUT).status.code(), Some(0));
    drop(std::fs::OpenOptions::new().write(true).open(&pipe).unwrap());
    let hung = wait_for_lines(&service.folder().join("hung"), 1);
    assert!(hung[0].starts_with("TMC    2DEV.QUEUE.1"), "{hung:?}");
    service.stop();
}

/// Two monitors share one queue: while one runs a program, the other starts the next. Both survive a crash of
/// the queue manager.
#[test]
fn monitors_share_queue_and_reconnect() {
    let mut service = Service::start(GATEWAY);
    let monitors = ["one", "two"].map(|name| start_monitor(&service, name, &[]));
    service.kill();
    service.restart();
    let has_reconnected =
        |monitor: &Process| monitor.log().matches("waiting for trigger messages").count() == 2;
    wait::until("both monitors have reconnected", TIMEOUT, || {
        monitors.iter().all(has_reconnected).then_some(())
    });
    let pipe = service.folder().join("pipe");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR).unwrap();
    let program = write_script(&service, "waits", "echo started >> log; head -c 1 pipe; echo ended >> log");
    let mut app = connect_admin(&service);
    for _ in 0..2 {
        put_trigger(&mut app, &trigger_for(&program, ""));
    }
    assert_eq!(wait_for_lines(&service.folder().join("log"), 2), ["started"; 2]);
    // Write one byte for each program. Keep the pipe open, because the second program may not have opened it
    // yet.
    let mut open = std::fs::OpenOptions::new().write(true).open(&pipe).unwrap();
    std::io::Write::write_all(&mut open, b"12").unwrap();
    wait_for_lines(&service.folder().join("log"), 4);

    // The monitors exit when the queue manager shuts down gracefully.
    service.stop();
    for monitor in monitors {
        assert_eq!(monitor.wait(TIMEOUT).status.code(), Some(0));
    }
}
