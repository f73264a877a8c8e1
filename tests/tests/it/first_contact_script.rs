//! Runs `gateway/examples/ibm-mq/first-contact` against a second gateway that is set up like IBM's developer queue manager.

use std::process::Command;
use std::time::Duration;

use integration_tests::process::{Process, ProcessOutput};
use integration_tests::service::Service;
use pretty_assertions::assert_eq;

use crate::{DEVICE_SIM, GATEWAY, run_tool};

const ADMIN_PASSWORD: &str = "it's $admin \"secret\"";
const APP_PASSWORD: &str = "app-secret-4711";
/// Only the two developer channels admit anybody, and `app` may use only the developer queues.
const OBJECTS: &str = "\
    DEFINE QLOCAL(DEV.QUEUE.1)
    DEFINE QLOCAL(DEV.DEAD.LETTER.QUEUE)
    ALTER QMGR DEADQ(DEV.DEAD.LETTER.QUEUE)
    DEFINE CHANNEL(DEV.ADMIN.SVRCONN) CHLTYPE(SVRCONN)
    DEFINE CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) MCAUSER('app')
    SET CHLAUTH('*') TYPE(ADDRESSMAP) ADDRESS('*') USERSRC(NOACCESS)
    SET CHLAUTH(DEV.APP.SVRCONN) TYPE(ADDRESSMAP) ADDRESS('*') USERSRC(CHANNEL) CHCKCLNT(REQUIRED)
    SET CHLAUTH(DEV.ADMIN.SVRCONN) TYPE(BLOCKUSER) USERLIST('nobody')
    SET CHLAUTH(DEV.ADMIN.SVRCONN) TYPE(USERMAP) CLNTUSER('admin') USERSRC(MAP) MCAUSER('mqm')
    SET AUTHREC OBJTYPE(QMGR) PRINCIPAL('app') AUTHADD(CONNECT,INQ)
    SET AUTHREC PROFILE('DEV.**') OBJTYPE(QUEUE) PRINCIPAL('app') AUTHADD(GET,PUT,BROWSE,INQ)";

fn developer_queue_manager() -> Service {
    let mut service = Service::prepare(GATEWAY).with_config("[queue_manager]\ndev_objects = false\n");
    service.restart();
    for (user, password) in [("admin", ADMIN_PASSWORD), ("app", APP_PASSWORD)] {
        std::fs::write(service.folder().join("password"), password).unwrap();
        run_tool(&service, &["users", "add", user, "--password-file", "password"]);
    }
    for command in OBJECTS.lines() {
        service.mqsc(command.trim());
    }
    service
}

fn definitions(service: &Service) -> Vec<String> {
    let dump = run_tool(service, &["dmpmqcfg"]);
    dump.lines().filter(|line| !line.starts_with('*')).map(str::to_owned).collect()
}

/// Runs the script, checks that it left nothing behind and reported no password, and returns its output and report.
fn run(service: &Service, app_password: &str) -> (ProcessOutput, String) {
    let before = definitions(service);
    let temporary = tempfile::tempdir().unwrap();
    let mut command =
        Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../gateway/examples/ibm-mq/first-contact"));
    command.arg(service.mq().to_string()).current_dir(service.folder()).env("TMPDIR", temporary.path());
    command.env("MQE_GATEWAY", GATEWAY).env("DEVICE_SIM", DEVICE_SIM);
    command.env("MQ_ADMIN_PASSWORD", ADMIN_PASSWORD).env("MQ_APP_PASSWORD", app_password);
    let output = Process::run("first-contact", command, service.folder(), Duration::from_secs(400));
    let report = std::fs::read_to_string(service.folder().join("first-contact.txt")).unwrap();
    let packed: String = report.split_whitespace().collect();
    for password in [ADMIN_PASSWORD, app_password] {
        assert!(!report.contains(password) && !output.stdout.contains(password), "{report}");
        assert!(!packed.to_lowercase().contains(&hex::encode(password)), "{report}");
    }
    assert_eq!(definitions(service), before, "{report}");
    assert_eq!(std::fs::read_dir(temporary.path()).unwrap().count(), 0);
    (output, report)
}

#[test]
fn every_check_passes() {
    let (output, report) = run(&developer_queue_manager(), APP_PASSWORD);
    assert!(output.status.success(), "{report}");
    assert_eq!(output.stdout.lines().filter(|line| line.starts_with("ok ")).count(), 12, "{report}");
    let (_, after_kill) = report.split_once("the gateway was killed").unwrap();
    assert!(after_kill.contains("nothing lost, nothing duplicated, order kept"), "{report}");
}

#[test]
fn wrong_password_is_reported() {
    let (output, report) = run(&developer_queue_manager(), "mistyped-secret");
    assert_eq!(output.status.code(), Some(1), "{report}");
    assert!(output.stdout.contains("FAILED  log in as app") && report.contains("2035"), "{report}");
}
