//! MQSC scripts that are applied at startup.

use std::fs;

use integration_tests::mq::{Mq, reason};
use integration_tests::service::{STOP_TIMEOUT, Service};
use mq_wire::{OpenOptions, Reason, Selector};

use crate::{GATEWAY, mqsc, run_tool};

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

const PRODUCTION_SCRIPT: &str = include_str!("../../../gateway/examples/production/objects.mqsc");
const CHANGES: &str = "ALTER QLOCAL(APP.FROM.DEVICES) MAXDEPTH(2000000) PUT(DISABLED)
    ALTER QMGR DEADQ(DEV.DEAD.LETTER.QUEUE)
    DELETE CHANNEL(APPS)
    SET CHLAUTH('APPS') TYPE(ADDRESSMAP) ADDRESS('*') USERSRC(NOACCESS) ACTION(REPLACE)
    SET AUTHREC OBJTYPE(QMGR) GROUP('apps') AUTHRMV(CONNECT)
    SET AUTHREC PROFILE('APP.**') OBJTYPE(QUEUE) GROUP('apps') AUTHRMV(PUT)";

fn start_with_script(config: &str) -> Service {
    let mut service = Service::prepare(GATEWAY).with_config(config).with_args(&["--mqsc", "objects.mqsc"]);
    fs::write(service.folder().join("objects.mqsc"), PRODUCTION_SCRIPT).unwrap();
    service.restart();
    service
}

fn restart_with_script(service: &mut Service, script: &str) {
    fs::write(service.folder().join("objects.mqsc"), script).unwrap();
    service.kill();
    service.restart();
}

fn definitions(service: &Service) -> Vec<String> {
    let dump = run_tool(service, &["dmpmqcfg", "-a"]);
    dump.lines().filter(|line| !line.starts_with('*')).map(str::to_owned).collect()
}

#[test]
fn production_keeps_an_operators_changes() {
    let production = include_str!("../../../gateway/examples/production/mqe-gateway.toml");
    let section = "[gateway]\nkeep_operator_changes = true\n";
    assert!(production.contains(section));
    let mut service = start_with_script(section);
    mqsc(&service, CHANGES);
    run_tool(&service, &["sources", "pause", "local"]);
    let changed = definitions(&service);
    restart_with_script(
        &mut service,
        &format!("* A new comment\n{}", PRODUCTION_SCRIPT.replace("DEFPSIST(YES)", " defpsist(yes)")),
    );
    assert_eq!(definitions(&service), changed);
    service.wait_until_source("local", "PAUSED");
    run_tool(&service, &["sources", "resume", "local"]);

    // New and edited commands run, and leave the other objects alone.
    let edited =
        PRODUCTION_SCRIPT.replace("'DEAD.LETTERS') MAXDEPTH(1000000)", "'DEAD.LETTERS') MAXDEPTH(7)");
    let added = "ALTER QMGR MAXHANDS(300)\nSET AUTHREC PROFILE('APP.**') OBJTYPE(QUEUE) GROUP('billing') AUTHADD(PUT)
        SET CHLAUTH('APPS') TYPE(ADDRESSMAP) ADDRESS('192.0.2.1') USERSRC(CHANNEL)\nDEFINE QLOCAL(APP.NEW) MAXDEPTH(8)";
    restart_with_script(&mut service, &format!("{added}\n{edited}"));
    let now = definitions(&service);
    let lost = Vec::from_iter(changed.iter().filter(|line| !now.contains(line)).map(|line| line.trim()));
    assert_eq!(lost, ["MAXHANDS(100000) +", "MAXDEPTH(1000000) +"]);
    service.wait_until_source("local", "RUNNING");
    let depths = service.mqsc("DISPLAY QLOCAL(*) MAXDEPTH");
    assert!(["(7)", "(8)", "(2000000)"].iter().all(|depth| depths.contains(depth)), "{depths}");
    assert!(!service.problems().contains("scripts"), "{}", service.problems());

    restart_with_script(&mut service, &edited.replace("DEFPSIST(YES)", "DEFPSIST(YES) DESCR('edited')"));
    service.wait_until_problem("undid changes to QUEUE(APP.FROM.DEVICES) [");

    // A command runs again if an edited one would otherwise have the last word.
    for depth in [1, 2] {
        restart_with_script(
            &mut service,
            &format!("DEFINE QLOCAL(APP.X) MAXDEPTH({depth}) REPLACE\nALTER QLOCAL(APP.X) MAXDEPTH(9)"),
        );
        assert!(service.mqsc("DISPLAY QLOCAL(APP.X) MAXDEPTH").contains("MAXDEPTH(9)"));
    }
}

#[test]
fn script_that_undoes_a_change_is_reported() {
    let mut service = start_with_script("");
    // Commands that undo each other, and edits, are not overrides.
    let script = format!("{PRODUCTION_SCRIPT}ALTER QLOCAL(DEAD.LETTERS) MAXDEPTH(7)\n");
    for _ in 0..2 {
        restart_with_script(&mut service, &script);
        assert!(!service.problems().contains("scripts"), "{}", service.problems());
    }
    mqsc(&service, CHANGES);
    assert!(run_tool(&service, &["sources", "stop", "local"]).contains("until the gateway restarts"));
    restart_with_script(&mut service, &script);
    service.wait_until_logged("the startup scripts undid");
    let problems = service.problems();
    for part in [
        "PUT(DISABLED)",
        "MAXDEPTH(2000000)",
        "QMGR [DEADQ]",
        "CHANNEL(APPS), which was deleted",
        "CHLAUTH(APPS)",
        "AUTHREC OBJTYPE(QMGR)",
        "AUTHREC PROFILE(APP.**)",
    ] {
        assert!(problems.contains(part), "{part}: {problems}");
    }
    assert!(!problems.contains("DEAD.LETTERS"), "{problems}");
}

#[test]
fn first_start_after_an_upgrade_reports_what_it_recreates() {
    let mut service = Service::prepare(GATEWAY).with_config("[store]\nsegment_bytes = 1048576\n");
    let fixture = service.folder().join("fixture");
    crate::upgrade::extract_fixture("puts-1", &fixture);
    fs::rename(fixture.join("data"), service.data()).unwrap();
    let script = "DEFINE QLOCAL(GONE) REPLACE\nALTER QLOCAL(DEV.QUEUE.2) PUT(ENABLED)";
    fs::write(service.folder().join("objects.mqsc"), script).unwrap();
    service = service.with_args(&["--mqsc", "objects.mqsc"]);
    service.restart();
    service.wait_until_problem("undid changes to QUEUE(GONE), which was deleted: ");
}
