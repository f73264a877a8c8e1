//! MQSC scripts that are applied at startup.

use std::fs;

use integration_tests::mq::{Mq, reason};
use integration_tests::service::{STOP_TIMEOUT, Service};
use mq_wire::{OpenOptions, Reason, Selector};

use crate::GATEWAY;

fn depth_max(service: &Service, queue: &str) -> i32 {
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    let handle = app.open(queue, "", OpenOptions::INQUIRE).unwrap();
    app.inquire_integers(handle, &[Selector::IA_MAX_Q_DEPTH]).unwrap()[0]
}

#[test]
fn script_applies_at_startup_and_repeat_warns() {
    let mut service = Service::prepare(GATEWAY).with_args(&["--mqsc", "one.mqsc", "--mqsc", "two.mqsc"]);
    fs::write(
        service.folder().join("one.mqsc"),
        "* Of the first script\nDEFINE QLOCAL(APP.ONE) MAXDEPTH(11)\n",
    )
    .unwrap();
    let two = "DEFINE QLOCAL(APP.TWO) +\n  MAXDEPTH(22)\nDEFINE QALIAS(APP.ALIAS) TARGET(APP.TWO)\n";
    fs::write(service.folder().join("two.mqsc"), two).unwrap();
    service.restart();
    assert_eq!(depth_max(&service, "APP.ONE"), 11);
    assert_eq!(depth_max(&service, "APP.TWO"), 22);
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    app.put_one("APP.ALIAS", "", "through the alias").unwrap();
    let first = service.log();
    assert!(!first.contains("AMQ8150"), "{first}");
    assert!(service.stop().status.success());

    service.restart();
    assert_eq!(depth_max(&service, "APP.ONE"), 11);
    let log = service.log();
    let warned: Vec<&str> = log.lines().filter(|line| line.contains("AMQ8150")).collect();
    assert_eq!(warned.len(), 3, "each object exists: {warned:#?}");
    assert!(warned.iter().all(|line| line.contains("WARN")), "{warned:#?}");
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    assert_eq!(app.drain("APP.TWO").len(), 1);
}

#[test]
fn syntax_error_prevents_all_startup_scripts() {
    let mut service = Service::prepare(GATEWAY);
    let good = service.folder().join("good.mqsc");
    let broken = service.folder().join("broken.mqsc");
    fs::write(&good, "DEFINE QLOCAL(APP.GOOD)\n").unwrap();
    fs::write(&broken, "DEFINE QLOCAL(APP.BEFORE)\nDEFNE QLOCAL(APP.BROKEN)\n").unwrap();
    let mut command = service.command();
    command.arg("--mqsc").arg(&good).arg("--mqsc").arg(&broken);
    let exited = integration_tests::process::Process::run("broken", command, service.folder(), STOP_TIMEOUT);
    assert_eq!(exited.status.code(), Some(1), "{}", exited.stderr);
    assert!(!exited.stdout.contains("ready"), "{}", exited.stdout);
    assert!(exited.stderr.contains("broken.mqsc:2:"), "{}", exited.stderr);

    service.restart();
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    for queue in ["APP.GOOD", "APP.BEFORE"] {
        assert_eq!(reason(app.open(queue, "", OpenOptions::INQUIRE)), Reason::UNKNOWN_OBJECT_NAME, "{queue}");
    }
}

#[test]
fn startup_script_can_move_messages() {
    let mut service = Service::start(GATEWAY);
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    app.put_one("DEV.QUEUE.1", "", "goes along").unwrap();
    service.kill();
    fs::write(
        service.folder().join("move.mqsc"),
        "DEFINE QLOCAL(NEW)\nMOVE QLOCAL(DEV.QUEUE.1) TOQLOCAL(NEW)\n",
    )
    .unwrap();
    let mut service = service.with_args(&["--mqsc", "move.mqsc"]);
    service.restart();
    assert_eq!(["DEV.QUEUE.1", "NEW"].map(|queue| service.depth(queue)), [0, 1]);
}
