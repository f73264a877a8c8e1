//! Startup errors. Each prints one line that explains what to do. The exit status is 1 for a failure and 2
//! for a usage error.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use integration_tests::process::{Process, ProcessOutput, folder};
use integration_tests::service::{STOP_TIMEOUT, Service, free_address};
use pretty_assertions::assert_eq;

use crate::GATEWAY;

#[track_caller]
fn run(folder: &Path, args: &[&str]) -> ProcessOutput {
    let mut command = Command::new(GATEWAY);
    command.args(args).current_dir(folder);
    // Give each run its own log file, so that the test reads only that run's output.
    let name = format!("run-{}", fs::read_dir(folder).unwrap().count());
    Process::run(&name, command, folder, STOP_TIMEOUT)
}

/// Asserts that the start failed with `status`, and printed exactly one error line, which contains all of
/// `parts`.
#[track_caller]
fn assert_start_failed(exited: &ProcessOutput, status: i32, parts: &[&str]) {
    assert_eq!(exited.status.code(), Some(status), "{}", exited.stderr);
    assert_eq!(exited.stdout, "", "standard output must be empty");
    let errors: Vec<&str> = exited.stderr.lines().filter(|line| line.starts_with("mqe-gateway: ")).collect();
    assert_eq!(errors.len(), 1, "expected exactly one error line:\n{}", exited.stderr);
    for part in parts {
        assert!(errors[0].contains(part), "{part:?} is not in: {}", errors[0]);
    }
    assert!(!exited.stderr.contains("panicked"), "{}", exited.stderr);
}

#[test]
fn rejects_data_directory_in_use() {
    let service = Service::start(GATEWAY);
    let data = service.data();
    let addresses =
        ["--listen-mq", "127.0.0.1:0", "--listen-devices", "127.0.0.1:0", "--listen-admin", "127.0.0.1:0"];
    let args = [&["run", "--data", data.to_str().unwrap()][..], &addresses].concat();
    let exited = run(service.folder(), &args);
    assert_start_failed(&exited, 1, &[data.to_str().unwrap(), "another"]);
    // The first process is unaffected.
    assert_eq!(service.get("/readyz").0, 200);
}

#[test]
fn rejects_unwritable_data_directory() {
    let folder = folder();
    fs::write(folder.path().join("file"), "not a folder").unwrap();
    for data in ["file/data", "/proc/mqe-data"] {
        let exited = run(folder.path(), &["run", "--data", data, "--listen-mq", "127.0.0.1:0"]);
        assert_start_failed(&exited, 1, &[data]);
    }
}

#[test]
fn reports_port_in_use() {
    let folder = folder();
    for option in ["--listen-mq", "--listen-devices", "--listen-admin"] {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap().to_string();
        let mut args = vec!["run", "--data", "data"];
        let free = "127.0.0.1:0";
        for flag in ["--listen-mq", "--listen-devices", "--listen-admin"] {
            args.extend([flag, if flag == option { address.as_str() } else { free }]);
        }
        assert_start_failed(&run(folder.path(), &args), 1, &[&address, option]);
    }
}

#[test]
fn rejects_invalid_configuration() {
    let folder = folder();
    let check = |config: &str, status: i32, parts: &[&str]| {
        fs::write(folder.path().join("mqe-gateway.toml"), config).unwrap();
        assert_start_failed(&run(folder.path(), &["run", "--data", "data"]), status, parts);
        assert_check_failed(&run(folder.path(), &["check"]), parts);
        assert!(!folder.path().join("data").exists(), "a refused start must not create the data directory");
    };
    check("[queue_manager]\nname = \"QM1\n", 1, &["mqe-gateway.toml:2:"]);
    check("[devises]\n", 1, &["mqe-gateway.toml:1:", "devises", "devices"]);
    check("[devices]\nheartbeat = 5\n", 1, &["mqe-gateway.toml:2:1", "heartbeat_seconds"]);
    check("[limits]\ngrace_seconds = \"long\"\n", 1, &["mqe-gateway.toml:2:", "grace_seconds", "an integer"]);
    assert_start_failed(&run(folder.path(), &["run", "--config", "missing.toml"]), 1, &["missing.toml"]);
}

/// Asserts that `check` failed with an error that contains all of `parts`.
#[track_caller]
fn assert_check_failed(exited: &ProcessOutput, parts: &[&str]) {
    assert_eq!(exited.status.code(), Some(1), "{}", exited.stderr);
    for part in parts {
        assert!(exited.stderr.contains(part), "{part:?} is not in: {}", exited.stderr);
    }
}

#[test]
fn rejects_invalid_mqsc_script() {
    let service = Service::prepare(GATEWAY);
    let folder = service.folder();
    fs::write(folder.join("broken.mqsc"), "DEFINE QLOCAL(A) MAXDEPTH(many)\n").unwrap();
    let start = |script: &str| {
        let mut command = service.command();
        command.arg("--mqsc").arg(script);
        Process::run(&format!("run-{script}"), command, folder, STOP_TIMEOUT)
    };
    let broken = start("broken.mqsc");
    assert_eq!(broken.status.code(), Some(1), "{}", broken.stderr);
    assert!(broken.stderr.contains("broken.mqsc:1:"), "{}", broken.stderr);
    assert_start_failed(&start("missing.mqsc"), 1, &["missing.mqsc"]);
    let checked = run(folder, &["check", "--mqsc", "broken.mqsc", "--mqsc", "missing.mqsc"]);
    assert_check_failed(&checked, &["broken.mqsc:1:", "missing.mqsc"]);
}

#[test]
fn rejects_unprotected_public_listener() {
    let folder = folder();
    for option in ["--listen-mq", "--listen-devices", "--listen-admin"] {
        let exited = run(folder.path(), &["run", "--data", "data", option, "0.0.0.0:0"]);
        assert_start_failed(&exited, 1, &["0.0.0.0:0", "--insecure"]);
    }
    assert!(!folder.path().join("data").exists());
}

#[test]
fn usage_errors_exit_with_status_2() {
    let folder = folder();
    let address = free_address().to_string();
    for args in [
        vec!["run", "--listen-mq", "somewhere"],
        vec!["run", "--no-such-option"],
        vec!["walk"],
        vec!["run", "--listen-mq", &address, "extra"],
    ] {
        let exited = run(folder.path(), &args);
        assert_eq!(exited.status.code(), Some(2), "{args:?}: {}", exited.stderr);
        assert_eq!(exited.stdout, "");
        assert!(
            exited.stderr.contains("Usage") || exited.stderr.contains("--help"),
            "{args:?}: {}",
            exited.stderr
        );
    }
}
