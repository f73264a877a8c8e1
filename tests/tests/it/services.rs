//! SERVICE objects, when the configuration enables them: a trigger monitor that starts and stops with the
//! queue manager, a program with a stop command, and one that exits on its own.

use std::time::Duration;

use integration_tests::service::Service;
use integration_tests::wait;

use crate::trigger_monitor::{connect_admin, put_trigger, trigger_for, wait_for_lines, write_script};
use crate::{GATEWAY, mqsc};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the process id of a SERVICE object, or `None` if it is not running.
fn service_pid(service: &Service, name: &str) -> Option<u32> {
    let file = service.folder().join("status.mqsc");
    std::fs::write(&file, format!("DISPLAY SVSTATUS({name}) STATUS PID\n")).unwrap();
    let output = crate::command(service, &["runmqsc", "-f", &file.display().to_string()]);
    let text = String::from_utf8(output.stdout).unwrap();
    let is_running = text.contains("STATUS(RUNNING)");
    text.split_once("PID(").filter(|_| is_running)?.1.split_once(')')?.0.parse().ok()
}

fn is_alive(process: u32) -> bool {
    std::path::Path::new(&format!("/proc/{process}/stat")).exists()
}

#[test]
fn service_programs_start_and_stop() {
    let mut service = Service::prepare(GATEWAY).with_config("[queue_manager]\nservices = true\n");
    service.restart();
    let output = mqsc(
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
    assert!(!output.contains("not enforced"), "{output}");
    assert_eq!(wait_for_lines(&service.folder().join("once.out"), 2), ["QM1 two  blanks"; 2]);
    let running = |service: &Service, name: &str| {
        wait::until(&format!("service {name}"), TIMEOUT, || service_pid(service, name))
    };
    let (first, sleeper) = (running(&service, "MONITOR"), running(&service, "SLEEPS"));
    assert!(service_pid(&service, "ONCE").is_none());
    mqsc(&service, "STOP SERVICE(SLEEPS)");
    wait::until("SLEEPS has exited", TIMEOUT, || {
        (service_pid(&service, "SLEEPS").is_none() && !is_alive(sleeper)).then_some(())
    });

    let program = write_script(&service, "program", "echo started >> started");
    put_trigger(&mut connect_admin(&service), &trigger_for(&program, ""));
    wait_for_lines(&service.folder().join("started"), 1);

    service.stop();
    assert!(!is_alive(first), "the monitor must exit with the queue manager");
    service.restart();
    assert_ne!(running(&service, "MONITOR"), first);
    put_trigger(&mut connect_admin(&service), &trigger_for(&program, ""));
    wait_for_lines(&service.folder().join("started"), 2);
    let log = std::fs::read_to_string(service.data().join("monitor.log")).unwrap();
    assert_eq!(log.matches("waiting for trigger messages").count(), 2, "{log}");

    // A service that cannot start logs the reason, and is not shown as running.
    mqsc(&service, "DEFINE SERVICE(GONE) SERVTYPE(SERVER) STARTCMD('/no/such/program')\nSTART SERVICE(GONE)");
    wait::until("the start failure is logged", TIMEOUT, || {
        service.log().contains("/no/such/program").then_some(())
    });
    assert!(service_pid(&service, "GONE").is_none());
    assert!(mqsc(&service, "DISPLAY QMSTATUS CHINIT").contains("CHINIT(RUNNING)"));
    // Stop gracefully, because a kill would orphan the monitor.
    service.stop();
}
