//! Runs the till of each device library through the black-box suite in `interop/tills`.

use std::process::Command;
use std::time::Duration;

use integration_tests::process::{self, Process};
use integration_tests::tools;

use crate::GATEWAY;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/interop/tills");
/// The suite has a deadline for each of its steps, so this is only a last resort.
const TIMEOUT: Duration = Duration::from_secs(3_600);

#[suite::tools]
#[test]
fn python_till_is_exact() {
    tools::require_python_modules("setuptools, wheel, pip");
    run_suite(&["--language", "python"]);
}

#[suite::tools]
#[test]
fn java_till_is_exact() {
    tools::require_programs(&["mvn", "javac"]);
    run_suite(&["--language", "java"]);
}

#[suite::tools]
#[test]
fn rust_till_is_exact() {
    run_suite(&["--language", "rust", "--rust-till", env!("CARGO_BIN_EXE_till-under-test")]);
}

#[suite::tools]
#[test]
fn curl_and_wget_never_keep_a_cut_or_joined_download() {
    tools::require_programs(&["curl", "wget", "nginx"]);
    run_script("resumption.py", &[]);
}

fn run_suite(arguments: &[&str]) {
    tools::require_programs(&["nginx", "tinyproxy", "prlimit"]);
    run_script("suite.py", arguments);
}

fn run_script(name: &str, arguments: &[&str]) {
    let python = tools::program("python3");
    let folder = process::folder();
    let mut command = Command::new(python);
    command.args(["-B", &format!("{SCRIPTS}/{name}"), "--gateway", GATEWAY]).args(arguments);
    if tools::is_full_run() {
        command.arg("--full");
    }
    Process::run("tills", command, folder.path(), TIMEOUT).assert_success();
}
