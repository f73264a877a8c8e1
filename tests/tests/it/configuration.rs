//! Configuration handling: every command finds the same data directory, `check` agrees with `run`, and errors
//! state the rule that was violated.

use std::fs;
use std::path::Path;
use std::process::Command;

use integration_tests::process::{Process, folder};
use integration_tests::service::{STOP_TIMEOUT, Service, free_address};
use integration_tests::wait;

use crate::{GATEWAY, command};

fn program(folder: &Path, line: &str) -> Command {
    let mut command = Command::new(GATEWAY);
    command.args(line.split(' ')).current_dir(folder).env_remove("MQE_DATA").env("MQ_PASSWORD", "password");
    command
}

/// Runs a command line, asserts that its exit status matches `succeeds`, and returns its stdout and stderr.
#[track_caller]
fn run_and_capture(folder: &Path, line: &str, succeeds: bool) -> String {
    let output = program(folder, line).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.success(), succeeds, "{line}: {text}");
    text
}

#[test]
fn all_commands_use_configured_data_directory() {
    let service = Service::start(GATEWAY);
    let (here, elsewhere) = (service.folder(), folder());
    let file = here.join("mqe-gateway.toml");
    fs::write(&file, "[store]\ndirectory = 'data'\n").unwrap();
    assert!(run_and_capture(here, "users add ann", true).contains("wrote data/users.toml"));
    for line in ["status", "users list", "dspmq", "devices list", "store stat", "dmpmqcfg", "park list"] {
        run_and_capture(here, line, true);
        run_and_capture(elsewhere.path(), &format!("{line} --config {}", file.display()), true);
    }
    run_and_capture(here, "store backup backup", true);
    assert!(
        run_and_capture(here, "store backup other --data nowhere", false)
            .contains("cannot find a store in nowhere")
    );
    // An error elsewhere in the file is ignored, but one that could hide the directory setting fails the
    // command.
    fs::write(&file, "[store]\ndirectory = 'data'\n[log]\nlevl = 1\n").unwrap();
    run_and_capture(here, "status", true);
    fs::write(&file, "[store]\ndirectry = 'data'\n").unwrap();
    assert!(run_and_capture(here, "users add bob", false).contains("directry"));
    assert!(!here.join("mqe-data").exists());
}

#[test]
fn check_and_run_report_exposed_developer_objects() {
    const WARNING: &str = "DELETE CHANNEL(DEV.APP.SVRCONN)";
    let folder = folder();
    let here = folder.path();
    let config = "[devices]\nlisten = '127.0.0.1:0'\n[admin]\nlisten = '127.0.0.1:0'\n[queue_manager]\nlisten = '0.0.0.0:0'\n";
    fs::write(here.join("mqe-gateway.toml"), config).unwrap();
    assert!(run_and_capture(here, "check", false).contains(&run_and_capture(here, "run", false)));
    run_and_capture(here, "check --insecure", true);
    run_and_capture(here, "users add ann", true);
    assert!(run_and_capture(here, "check", true).contains(WARNING));
    assert!(run_and_capture(here, "check --no-dev-objects", true).contains("no problems found"));

    let mut service = Process::start("gateway", program(here, "run"), here);
    service.line(STOP_TIMEOUT).unwrap();
    wait::until("the warning in the log", STOP_TIMEOUT, || service.log().contains(WARNING).then_some(()));
    assert!(String::from_utf8(program(here, "status").output().unwrap().stdout).unwrap().contains(WARNING));
    service.terminate();
    service.wait(STOP_TIMEOUT);
    // The developer objects are already in the store, so `--no-dev-objects` does not remove the warning.
    assert!(run_and_capture(here, "check --no-dev-objects", true).contains(WARNING));
    fs::write(here.join("delete.mqsc"), format!("{WARNING}\nDELETE CHANNEL(DEV.ADMIN.SVRCONN)")).unwrap();
    run_and_capture(here, "runmqsc -f delete.mqsc", true);
    assert!(run_and_capture(here, "check --no-dev-objects", true).contains("no problems found"));
    fs::write(here.join("mqe-data/format"), "99\n").unwrap();
    assert!(run_and_capture(here, "check", false).contains("use a newer program"));
}

#[test]
fn listener_object_also_exposes_developer_objects() {
    let service = Service::start(GATEWAY);
    service.mqsc(&format!("DEFINE LISTENER(ALL) TRPTYPE(TCP) PORT({})", free_address().port()));
    assert_eq!(service.status()["problems"].to_string(), "[]");
    service.mqsc("START LISTENER(ALL)");
    assert!(service.status()["problems"].to_string().contains("developer objects"));
}

#[test]
fn check_errors_state_violated_rule() {
    let folder = folder();
    let yaml = "# objects\nkind: ConfigMap\ndata:\n  objects.mqsc: |-\n    DEFINE QLOCAL(A)\n";
    fs::write(folder.path().join("map.yaml"), yaml).unwrap();
    for (config, expected) in [
        ("[devices]\nbytes_max = 10", "must be from 300 to"),
        ("[devices]\nmessages_max = -1", "must be from 1 to 999999999"),
        ("[admin]\nconnections_max = 99999999999", "must be from 1 to 10000"),
        ("[park]\nbytes_max = 10", "too small for any message"),
        (
            "[queue_manager]\nmqsc = ['map.yaml']",
            "is YAML, not MQSC; move the script to its own file; the script begins on line 5",
        ),
    ] {
        fs::write(folder.path().join("mqe-gateway.toml"), config).unwrap();
        let text = run_and_capture(folder.path(), "check", false);
        assert!(text.contains(expected) && text.matches("mqe-gateway: ").count() == 1, "{text}");
    }
}

#[test]
fn api_errors_and_enrolment_summary_are_informative() {
    let service = Service::start(GATEWAY);
    let (status, body) = service.get("/trigger?queue=NOSUCH");
    assert!(status == 404 && body.contains("\"reason\":2085"), "{status} {body}");
    assert_eq!(service.get("/trigger?queue=A-B").0, 400);
    assert_eq!(service.get("/definitions?kind=nosuch").0, 400);
    assert!(service.get("/devices/DEV%2F1").1.contains("A-Z a-z 0-9 . _ %"));

    let names: Vec<String> = (0..11).map(|number| format!("PUMP{number}")).collect();
    fs::write(service.folder().join("names"), names.join("\n")).unwrap();
    let output = command(&service, &["devices", "enrol", "--file", "names", "--out", "tokens"]);
    assert_eq!(
        String::from_utf8(output.stderr).unwrap(),
        "11 devices will be enrolled: PUMP0, PUMP1, ... PUMP10\n11 devices are enrolled; their tokens are in tokens\n"
    );
}
