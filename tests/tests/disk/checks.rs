//! Checks that the disk tests share.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use integration_tests::process::{Process, ProcessOutput};
use integration_tests::service::Service;
use serde_json::Value;

use crate::GATEWAY;

/// The timeout for anything that the service should do promptly.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns `true` if the status reports a full disk. Asserts that its flag and its list of problems agree.
#[track_caller]
pub(crate) fn is_disk_full(service: &Service) -> bool {
    let status = service.status();
    let is_full = status["store"]["short_of_room"].as_bool().unwrap();
    assert_eq!(has_problem(&status, "the disk is full"), is_full, "{status:#}");
    is_full
}

/// Returns `true` if the status lists a problem that contains `text`.
pub(crate) fn has_problem(status: &Value, text: &str) -> bool {
    let problems = status["problems"].as_array().unwrap();
    problems.iter().any(|problem| problem.as_str().unwrap().contains(text))
}

/// Returns `true` if no messages remain, apart from event messages such as the start event.
#[track_caller]
pub(crate) fn is_drained(service: &Service) -> bool {
    let status = service.status();
    let queues = status["queues"].as_array().unwrap().iter();
    let others = queues.filter(|queue| !queue["name"].as_str().unwrap().starts_with("SYSTEM.ADMIN."));
    let depths = others.map(|queue| queue["depth"].as_u64().unwrap());
    status["area"]["messages"] == 0 && depths.sum::<u64>() == 0
}

/// Runs a gateway command to completion.
#[track_caller]
pub(crate) fn run_cli(args: &[&str], folder: &Path) -> ProcessOutput {
    let mut command = Command::new(GATEWAY);
    command.args(args).current_dir(folder);
    Process::run("command", command, folder, TIMEOUT)
}

/// Asserts that `store check` finds no damage in a backup or in a stopped gateway's data directory.
#[track_caller]
pub(crate) fn assert_clean(directory: &Path, folder: &Path) {
    let checked = run_cli(&["store", "check", "--json", "--data", &directory.display().to_string()], folder);
    let checked = checked.assert_success();
    let report: Value = serde_json::from_str(&checked.stdout).unwrap();
    assert_eq!(report["damaged"], false, "{report:#}");
}
