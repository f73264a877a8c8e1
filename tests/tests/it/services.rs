//! SERVICE objects, when the configuration enables them: a trigger monitor that starts and stops with the
//! queue manager, a program with a stop command, and one that exits on its own.

use std::time::Duration;

use integration_tests::service::Service;
use integration_tests::wait;

use crate::trigger_monitor::{admin, lines, put_trigger, script, trigger};
use crate::{GATEWAY, mqsc};

const TIME: Duration = Duration::from_secs(30);

/// Returns the process id of a SERVICE object, or `None` if it is not running.
fn process(service: &Service, name: &str) -> Option<u32> {
    let file = service.folder().join("status.mqsc");
    std::fs::write(&file, format!("DISPLAY SVSTATUS({name}) STATUS PID\n")).unwrap();
    let output = crate::command(service, &["runmqsc", "-f", &file.display().to_string()]);
    let text = String::from_utf8(output.stdout).unwrap();
    let runs = text.contains("STATUS(RUNNING)");
    text.split_once("PID(").filter(|_| runs)?.1.split_once(')')?.0.parse().ok()
}

fn lives(process: u32) -> bool {
    std::path::Path::new(&format!("/proc/{process}/stat")).exists()
}

#[test]
fn programs_of_services_start_and_stop_with_the_queue_manager_and_by_command() {
    let mut service = Service::prepare(GATEWAY).with_config("[queue_manager]\nservices = true\n");
    service.restart();
    let told = mqsc(
        &service,
        "DEFINE SERVICE(MONITOR) CONTROL(QMGR) SERVTYPE(SERVER) STARTCMD('+MQ_INSTALL_PATH+/bin/runmqtrm') +
           STARTARG('-m +QMNAME+') STDERR('+MQ_Q_MGR_DATA_PATH+/monitor.log')
         DEFINE SERVICE(SLEEPS) SERVTYPE(SERVER) STARTCMD('/bin/sleep') STARTARG(1000) +
           STOPCMD('/bin/kill ') STOPARG(+MQ_SERVER_PID+)
         DEFINE SERVICE(ONCE) STARTCMD('/bin/echo') STARTARG('+QMNAME+ \"two  blanks\"') STDOUT('once.out')
         START SERVICE(MONITOR)
         START SERVICE(SLEEPS)
         START SERVICE(ONCE)
         START SERVICE(ONCE)",
    );
    assert!(!told.contains("not enforced"), "{told}");
    assert_eq!(lines(&service.folder().join("once.out"), 2), ["QM1 two  blanks"; 2]);
    let running = |service: &Service, name: &str| {
        wait::until(&format!("service {name}"), TIME, || process(service, name))
    };
    let (first, sleeps) = (running(&service, "MONITOR"), running(&service, "SLEEPS"));
    assert!(process(&service, "ONCE").is_none());
    mqsc(&service, "STOP SERVICE(SLEEPS)");
    wait::until("the end of SLEEPS", TIME, || {
        (process(&service, "SLEEPS").is_none() && !lives(sleeps)).then_some(())
    });

    let program = script(&service, "program", "echo started >> started");
    put_trigger(&mut admin(&service), &trigger(&program, ""));
    lines(&service.folder().join("started"), 1);

    service.stop();
    assert!(!lives(first), "it ends with the queue manager");
    service.restart();
    assert_ne!(running(&service, "MONITOR"), first);
    put_trigger(&mut admin(&service), &trigger(&program, ""));
    lines(&service.folder().join("started"), 2);
    let log = std::fs::read_to_string(service.data().join("monitor.log")).unwrap();
    assert_eq!(log.matches("waiting for trigger messages").count(), 2, "{log}");

    // A service that cannot start logs the reason, and is not shown as running.
    mqsc(&service, "DEFINE SERVICE(GONE) SERVTYPE(SERVER) STARTCMD('/no/such/program')\nSTART SERVICE(GONE)");
    wait::until("why it does not start", TIME, || service.log().contains("/no/such/program").then_some(()));
    assert!(process(&service, "GONE").is_none());
    assert!(mqsc(&service, "DISPLAY QMSTATUS CHINIT").contains("CHINIT(RUNNING)"));
    // Stop gracefully, because a kill would orphan the monitor.
    service.stop();
}
