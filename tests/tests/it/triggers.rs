//! End-to-end tests of triggering: `explain-trigger` on a running service, and trigger messages as read by
//! IBM's Java classes.

use std::time::Duration;

use integration_tests::mq::Mq;
use integration_tests::service::Service;
use mq_wire::{ApplType, Chars, Mqtm, OpenOptions, QMgrName};
use serde_json::Value;

use crate::interop::java;
use crate::{GATEWAY, expect_refusal, run_tool};

const TIMEOUT: Duration = Duration::from_secs(60);
const SCRIPT: &str = "\
DEFINE QLOCAL(INIT)
DEFINE QLOCAL(JOBS) TRIGGER TRIGTYPE(EVERY) INITQ(INIT) PROCESS(PRINT) TRIGDATA('for \u{fc}') REPLACE
";

/// Starts a service with a triggered queue whose process is not defined.
fn start_service() -> Service {
    let mut service = Service::prepare(GATEWAY).with_args(&["--mqsc", "triggers.mqsc"]);
    std::fs::write(service.folder().join("triggers.mqsc"), SCRIPT).unwrap();
    service.restart();
    service
}

fn mqsc(service: &Service, command: &str) {
    let file = service.folder().join("more.mqsc");
    std::fs::write(&file, command).unwrap();
    run_tool(service, &["runmqsc", "-f", &file.display().to_string()]);
}

#[test]
fn explain_trigger_lists_unmet_conditions() {
    let service = start_service();
    let mut admin = Mq::connect(&service.connect_options("DEV.ADMIN.SVRCONN")).unwrap();
    admin.put_one("JOBS", "", "one").unwrap();
    let text = run_tool(&service, &["explain-trigger", "JOBS"]);
    assert!(
        text.starts_with("JOBS, 1 message: the next one will not generate a trigger message.\n"),
        "{text}"
    );
    assert!(text.contains("  C6: there is no process PRINT\n      Fix: DEFINE PROCESS(PRINT)"), "{text}");
    assert!(
        text.contains("  C8: no program has INIT open for input\n      Fix: start a trigger monitor"),
        "{text}"
    );
    let warnings = service.log();
    assert_eq!(warnings.matches("JOBS does not trigger").count(), 1, "{warnings}");

    mqsc(&service, "DEFINE PROCESS(PRINT) APPLICID('/bin/print') ENVRDATA('-v') USERDATA('tray 2')\n");
    let init = admin.open("INIT", "", OpenOptions::INPUT_SHARED).unwrap();
    let report: Value =
        serde_json::from_str(&run_tool(&service, &["explain-trigger", "JOBS", "--json"])).unwrap();
    assert_eq!((&report["triggers"], &report["depth"]), (&true.into(), &1.into()), "{report:#}");
    assert_eq!(
        report["past"].as_array().unwrap().last().unwrap()["outcome"],
        "trigger message",
        "{report:#}"
    );
    let trigger = admin.get_one(init, TIMEOUT);
    assert_eq!(trigger.data.len(), 684, "a trigger message for the message that was already queued");

    let error = expect_refusal(&service, &["explain-trigger", "NOT.DEFINED"]);
    assert!(error.contains("NOT.DEFINED") && error.contains("2085"), "{error}");
}

#[suite::java]
#[test]
fn ibm_classes_read_mqtm_and_mqtmc2() {
    let java = java();
    let service = start_service();
    mqsc(&service, "DEFINE PROCESS(PRINT) APPLICID('/bin/print') ENVRDATA('-v') USERDATA('tray 2')\n");
    let given = Mqtm {
        q_name: "JOBS".parse().unwrap(),
        process_name: Chars::truncated("PRINT"),
        appl_type: ApplType::UNIX,
        appl_id: Chars::truncated("/bin/print"),
        env_data: Chars::truncated("-v"),
        user_data: Chars::truncated("tray 2"),
        ..Mqtm::default()
    };
    let file = service.folder().join("given");
    std::fs::write(&file, given.to_mqtmc2(QMgrName::new("QM1").unwrap())).unwrap();
    let args = [service.mq().port().to_string(), "INIT".into(), "JOBS".into(), file.display().to_string()];
    let exited = java.run("Trigger", &args, service.folder(), TIMEOUT).assert_success();
    let expected = "\
MQTRIG  , 684 bytes, persistence 0, type 7
TM  |1|JOBS|PRINT|for \u{fc}|6|/bin/print|-v|tray 2
TMC |   2|JOBS|PRINT|||/bin/print|-v|tray 2|QM1
";
    assert_eq!(exited.stdout, expected);
}
