//! Finds the external programs that tests need, reports skips, and selects short or full counts.

use std::io::Write;
use std::path::PathBuf;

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

/// Returns the path of a program, or `None` after calling [`skip_or_fail`].
#[track_caller]
pub fn program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|folder| folder.join(name)).find(|file| file.is_file());
    if found.is_none() {
        skip_or_fail(&format!("the program {name} is not on the PATH"));
    }
    found
}

/// Reports that the current test is skipped because something is missing. If `CI` is set, the test fails
/// instead.
#[track_caller]
pub fn skip_or_fail(reason: &str) {
    let is_ci = std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&value.as_str()));
    assert!(!is_ci, "{reason}; tests are not skipped when CI is set");
    report_skip(reason);
}

/// Reports a skip that is also allowed in CI.
pub fn report_skip(reason: &str) {
    // The harness would capture `eprintln!`, and hide it because the test passes.
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}
