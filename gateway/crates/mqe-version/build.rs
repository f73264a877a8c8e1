//! Finds the commit that is being built. Setting `MQE_COMMIT` overrides it.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

fn main() {
    println!("cargo::rerun-if-env-changed=MQE_COMMIT");
    let given = env::var("MQE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(commit_from_package).or_else(commit_from_checkout);
    println!("cargo::rustc-env=MQE_COMMIT={}", commit.as_deref().unwrap_or("unknown commit"));
}

/// Reads the commit that `cargo package` records in the archive.
fn commit_from_package() -> Option<String> {
    let info = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    Some(info.split_once("\"sha1\": \"")?.1.get(..7)?.to_owned())
}

fn commit_from_checkout() -> Option<String> {
    // Naming the commit would rebuild the gateway and its tests after each one.
    if env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        return Some("debug build".to_owned());
    }
    // A source archive may have been unpacked inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    // Watch the reflog, because it changes with every commit, even on a branch whose ref is packed.
    for file in ["HEAD", "logs/HEAD"].into_iter().filter_map(|name| git(&["rev-parse", "--git-path", name])) {
        if Path::new(&file).exists() {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
