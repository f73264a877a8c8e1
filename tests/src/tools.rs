//! Finds the external programs that tests need, and selects short or full counts.

use std::path::PathBuf;
use std::process::Command;

/// Debian's Python, which has the modules that apt installs.
pub const PYTHON: &str = "/usr/bin/python3";

/// Returns `true` if `MQE_TESTS=full` is set.
pub fn is_full_run() -> bool {
    std::env::var("MQE_TESTS").is_ok_and(|tests| tests == "full")
}

/// Returns `full_count` if `MQE_TESTS=full` is set, and `short_count` otherwise.
pub fn count<T>(full_count: T, short_count: T) -> T {
    if is_full_run() { full_count } else { short_count }
}

/// Returns all cases if `MQE_TESTS=full` is set, and otherwise every `step`th from the one at `first`. Callers that
/// pass different values of `first` share the cases among them.
pub fn sample<T>(cases: impl IntoIterator<Item = T>, first: usize, step: usize) -> impl Iterator<Item = T> {
    cases.into_iter().skip(count(0, first % step)).step_by(count(1, step))
}

/// Returns the path of a program, and fails the test if it is missing.
#[track_caller]
pub fn program(name: &str) -> PathBuf {
    let found = find(name);
    require(found.is_some(), &format!("{name} on the PATH"));
    found.unwrap()
}

/// Fails the test unless all of the programs are on the PATH.
#[track_caller]
pub fn require_programs(names: &[&str]) {
    for name in names {
        program(name);
    }
}

/// Fails the test unless [`PYTHON`] can import `modules`.
#[track_caller]
pub fn require_python_modules(modules: &str) {
    let output = Command::new(PYTHON).args(["-c", &format!("import {modules}")]).output();
    require(output.is_ok_and(|output| output.status.success()), &format!("{PYTHON} with {modules}"));
}

/// Fails the test if `tool` is not available. A test outside the named suites fails even if it is, because that test
/// would fail on other machines.
#[track_caller]
pub fn require(is_available: bool, tool: &str) {
    // The harness names a test's thread after the test. Benchmarks run on the main thread.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("main");
    let Some((_, suite)) = test.strip_suffix("_suite").and_then(|name| name.rsplit_once('_')) else {
        assert!(test == "main", "this test needs {tool}; give it an attribute such as #[suite::tools]");
        assert!(is_available, "this needs {tool}");
        return;
    };
    assert!(is_available, "this test needs {tool}; as root, `.ci/run {suite}` installs it");
}

/// Returns the path of a program that a benchmark compares with, or reports that it is missing.
pub fn optional_peer(name: &str) -> Option<PathBuf> {
    let found = find(name);
    if found.is_none() {
        eprintln!("SKIPPED: {name} is not on the PATH");
    }
    found
}

fn find(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|folder| folder.join(name)).find(|file| file.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "give it an attribute"]
    fn default_test_cannot_use_an_installed_tool() {
        program("sh");
    }

    #[suite::tools]
    #[test]
    #[should_panic = "needs no-such-program on the PATH; as root, `.ci/run tools`"]
    fn missing_tool_fails() {
        program("no-such-program");
    }
}
