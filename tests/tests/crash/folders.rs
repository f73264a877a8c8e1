//! Helpers that copy and check data directories.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use integration_tests::process::Process;

use crate::GATEWAY;

/// The subdirectory that holds the sled index, which can be rebuilt if it is lost.
pub(crate) const INDEX: &str = "index";
/// The timeout for `store check`, which reads the whole store.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Copies a directory recursively.
pub(crate) fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_folder(&entry.path(), &target);
        } else if entry.path().is_file() {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Asserts that `store check` finds no damage in the data directory of a stopped gateway.
#[track_caller]
pub(crate) fn assert_clean(data: &Path, folder: &Path) {
    let mut command = Command::new(GATEWAY);
    command.args(["store", "check", "--data"]).arg(data);
    let checked = Process::run("check", command, folder, TIMEOUT).assert_success();
    eprintln!("{}", checked.stdout.lines().next().unwrap_or_default());
}
