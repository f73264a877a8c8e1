//! Tests of the Cargo features that each documented command builds with. Cargo compiles a crate and all of its
//! dependents again for each set of features, so one difference costs minutes.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use crate::tidy::{File, read_tree};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// The files whose commands run in another workspace, such as a copy of the exit template.
const OTHER_WORKSPACES: [&str; 3] =
    ["gateway/docs/guide/exits.md", "gateway/docs/reference/exit-api.md", ".ci/fuzz"];

/// The parts of a Cargo command that determine its features.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Build {
    selection: Vec<String>,
    has_dev_dependencies: bool,
    is_release: bool,
}

impl Build {
    /// Parses Cargo's arguments. Returns `None` if they build neither a program nor debug tests.
    fn parse(arguments: &str) -> Option<Self> {
        let words: Vec<&str> = arguments.split_whitespace().take_while(|word| *word != "--").collect();
        let verb = *words.first()?;
        let is_release = verb == "bench" || words.contains(&"--release");
        let is_dev_target = |word: &&str| {
            ["--example", "--test", "--bench", "--all-targets"].iter().any(|flag| word.starts_with(flag))
        };
        let has_dev_dependencies = match verb {
            "build" | "run" => words.iter().any(is_dev_target),
            // Optimised unit tests need the test features, but end-to-end tests must run the programs as released.
            "test" if !is_release || words.contains(&"integration-tests") => true,
            "bench" => true,
            _ => return None,
        };

        let mut selection = Vec::new();
        for pair in words.windows(2) {
            match pair {
                [flag @ ("-p" | "--package" | "--exclude" | "-F" | "--features"), value] => {
                    selection.push(format!("{flag}={value}"));
                }
                [_, flag @ ("--workspace" | "--all-features" | "--no-default-features")] => {
                    selection.push((*flag).to_owned());
                }
                _ => {}
            }
        }
        Some(Self { selection, has_dev_dependencies, is_release })
    }

    /// Returns a line for each crate, with its name, version and features.
    fn crates(&self) -> BTreeSet<String> {
        let edges = if self.has_dev_dependencies { "normal,build,dev" } else { "normal,build" };
        let output = Command::new(env!("CARGO"))
            .args([
                "tree",
                "--frozen",
                "--color=never",
                "--prefix=none",
                "--format={p} {f}",
                "--edges",
                edges,
            ])
            .args(&self.selection)
            .env_remove("CARGO_RESOLVER_FEATURE_UNIFICATION")
            .current_dir(ROOT)
            .output()
            .unwrap();
        assert!(output.status.success(), "{self:?}: {}", String::from_utf8_lossy(&output.stderr));
        let tree = String::from_utf8(output.stdout).unwrap();
        tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    }
}

fn crates_of(arguments: &str) -> BTreeSet<String> {
    Build::parse(arguments).unwrap().crates()
}

/// Returns the builds of the aliases, scripts, comments and manual, each with one place that names it.
fn documented_builds() -> BTreeMap<Build, String> {
    let mut builds = BTreeMap::new();
    for File { path, text } in read_tree(ROOT.as_ref()).unwrap() {
        if OTHER_WORKSPACES.contains(&path.as_str()) || !text.contains("cargo ") {
            continue;
        }
        let prefix = if path == ".cargo/config.toml" { " = \"" } else { "cargo " };
        for rest in text.split(prefix).skip(1) {
            let arguments = rest.split(['\n', '`', '"', '#', '&', '|']).next().unwrap();
            if let Some(build) = Build::parse(arguments) {
                builds.insert(build, format!("{path}: cargo {arguments}"));
            }
        }
    }
    builds
}

#[test]
fn debug_commands_share_one_build() {
    let shared = crates_of("test --workspace");
    let mut builds = documented_builds();
    builds.retain(|build, _| !build.is_release);
    assert!(builds.len() >= 4, "{builds:#?}");

    for (build, place) in builds {
        let different = &build.crates() - &shared;
        assert!(different.is_empty(), "{place} compiles these again, with other features: {different:#?}");
    }
}

#[test]
fn release_builds_have_no_test_features() {
    let has_test_features = |crates: BTreeSet<String>| crates.iter().any(|line| line.contains("test-util"));
    assert!(has_test_features(crates_of("test --workspace")));
    assert!(!has_test_features(crates_of("build --release --workspace")));

    for (build, place) in documented_builds() {
        assert!(!build.is_release || !has_test_features(build.crates()), "{place}");
    }
}

#[test]
fn scripts_keep_the_debug_profile() {
    for File { path, text } in read_tree(ROOT.as_ref()).unwrap() {
        if path.starts_with(".ci/") && !OTHER_WORKSPACES.contains(&path.as_str()) {
            for variable in ["CARGO_PROFILE_DEV", "CARGO_PROFILE_TEST", "CARGO_INCREMENTAL=", "RUSTFLAGS"] {
                assert!(!text.contains(variable), "{path} sets {variable}, which needs a build of its own");
            }
        }
    }
}

#[test]
fn devices_and_exits_do_not_link_the_store() {
    for package in ["mqe-device", "mqe-exits"] {
        let crates = crates_of(&format!("build -p {package}"));
        let has = |name| crates.iter().any(|line| line.split(' ').next() == Some(name));
        assert!(has("mq-wire") && !has("store") && !has("sled"), "{crates:#?}");
    }
}
