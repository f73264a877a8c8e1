//! Checks the workspace against the project's layout rules, which are implemented in
//! `integration_tests::tidy`.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use integration_tests::tidy::{File, packages, problems, read_tree};

fn workspace() -> io::Result<Vec<File>> {
    read_tree(&PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(".."))
}

#[test]
fn workspace_is_tidy() {
    let problems = problems(&workspace().unwrap());
    assert!(problems.is_empty(), "{} problems:\n{}", problems.len(), problems.join("\n"));
}

#[test]
fn finds_every_package() {
    let files = workspace().unwrap();
    let names: Vec<_> = packages(&files).into_iter().map(|package| package.name).collect();
    for name in ["device-sim", "integration-tests", "mq-wire", "mqe-exits", "mqe-gateway", "qmgr", "store"] {
        assert!(names.iter().any(|found| found == name), "{name} is not among {names:?}");
    }
    assert!(files.iter().filter(|file| file.is_rust()).count() > 40);
}

#[test]
fn gate_and_workflow_run_every_suite() {
    let files = workspace().unwrap();
    let words = |path: &str, start: &str, end: char| -> BTreeSet<&str> {
        let text = &files.iter().find(|file| file.path == path).unwrap().text;
        text.split(start).skip(1).flat_map(|rest| rest.split(end).next().unwrap().split(' ')).collect()
    };
    let gate = words(".ci/run", "\ngate=(", ')');
    assert_eq!(words(".github/workflows/ci.yml", "{ steps: ", ','), gate);

    let used = files.iter().flat_map(|file| words(&file.path, "\n#[suite::", ']')).collect();
    let suites = words(".cargo/config.toml", "\ntest-", ' ');
    assert_eq!(suites, used);
    assert_eq!(&suites - &gate, BTreeSet::from(["patroni", "released"]), "only `.ci/soak` runs these");
}

/// Checks that `exactly-once.md` names no test that was removed or renamed, because readers rely on its table
/// of rules and tests.
#[test]
fn tests_named_in_exactly_once_page_exist() {
    let files = workspace().unwrap();
    let document =
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../gateway/docs/internals/exactly-once.md");
    let text = std::fs::read_to_string(document).unwrap();
    let table = text
        .split("\n## ")
        .find(|section| section.starts_with("Tests of the rules"))
        .expect("the section exists");
    let names: Vec<&str> =
        table.lines().filter(|line| line.starts_with('|')).flat_map(backticked_spans).collect();
    assert!(names.len() > 20, "{names:?}");
    let definitions =
        files.iter().filter(|file| file.is_rust()).flat_map(|file| file.text.split("fn ").skip(1));
    let functions: BTreeSet<&str> = definitions.filter_map(|rest| rest.split('(').next()).collect();
    for name in names {
        assert!(functions.contains(name), "{name}");
    }
}

/// Checks that each numbered statement of the MQTT standards is listed in `mqtt-conformance.md` or cited by a
/// test. A citation is a version's label followed by ids.
#[test]
fn mqtt_statements_are_accounted_for() {
    // The last statement of each section.
    const V5: &str = "1.5.4-3 1.5.5-1 1.5.7-1 2.1.3-1 2.2.1-6 2.2.2-1 3.1.0-2 3.1.2-30 3.1.3-12 3.1.4-6 \
        3.2.0-2 3.2.2-22 3.3.1-13 3.3.2-20 3.3.4-10 3.4.2-3 3.5.2-3 3.6.1-1 3.6.2-3 3.7.2-3 \
        3.8.1-1 3.8.3-5 3.8.4-8 3.9.2-2 3.9.3-2 3.10.1-1 3.10.3-2 3.10.4-6 3.11.2-2 3.11.3-2 \
        3.12.4-1 3.14.0-1 3.14.1-1 3.14.2-4 3.14.4-3 3.15.1-1 3.15.2-3 4.1.0-2 4.2.0-1 4.3.1-1 \
        4.3.2-5 4.3.3-13 4.4.0-2 4.5.0-2 4.6.0-6 4.7.0-1 4.7.1-2 4.7.2-1 4.7.3-4 4.8.2-6 4.9.0-3 \
        4.12.0-7 4.12.1-2 4.13.1-1 4.13.2-1 6.0.0-4";
    const V3: &str = "1.5.3-3 2.2.2-2 2.3.1-7 3.1.0-2 3.1.2-24 3.1.3-11 3.1.4-5 3.2.0-1 3.2.2-6 3.3.1-12 \
        3.3.2-3 3.3.4-1 3.3.5-2 3.6.1-1 3.8.1-1 3.8.3-4 3.8.4-6 3.9.3-2 3.10.1-1 3.10.3-2 \
        3.10.4-6 3.12.4-1 3.14.1-1 3.14.4-3 4.1.0-2 4.3.1-1 4.3.2-2 4.3.3-2 4.4.0-1 4.5.0-2 \
        4.6.0-6 4.7.1-3 4.7.2-1 4.7.3-4 4.8.0-2 6.0.0-4 7.0.0-2 7.1.1-1 7.1.2-1";
    let files = workspace().unwrap();
    let page = files.iter().find(|file| file.path.ends_with("/mqtt-conformance.md")).unwrap();
    let mut problems = Vec::new();
    for (column, label, sections) in [(1, "MQTT 5: ", V5), (2, "MQTT 3.1.1: ", V3)] {
        let sections = sections.split(' ').filter_map(|last| last.split_once('-'));
        let ids: Vec<String> = sections
            .flat_map(|(section, last)| {
                (1..=last.parse().unwrap()).map(move |n: u8| format!("{section}-{n}"))
            })
            .collect();
        // MQTT 5 skips this number.
        let ids: BTreeSet<&str> = ids.iter().map(String::as_str).filter(|id| *id != "2.2.1-1").collect();
        let tests = files.iter().filter(|file| file.path.starts_with("tests/"));
        let cited = tests.flat_map(|file| file.text.split(label).skip(1));
        let listed = page.text.lines().filter_map(|row| row.split('|').nth(column));
        let found: BTreeSet<&str> = cited
            .chain(listed)
            .flat_map(|text| text.split_whitespace().take_while(|word| word.starts_with(char::is_numeric)))
            .collect();
        problems.extend(ids.difference(&found).map(|id| format!("{label}{id} is neither cited nor listed")));
        problems.extend(found.difference(&ids).map(|id| format!("{label}{id} does not exist")));
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

/// Returns the parts of `line` that are enclosed in backticks.
fn backticked_spans(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

#[test]
fn detects_injected_violations() {
    let mut files = workspace().unwrap();
    files.retain(File::is_manifest);
    let before = problems(&files).len();
    files.push(File::new("gateway/crates/qmgr/src/planted.rs", "use std::fs;\nfn f() { todo!() }\n"));
    // The three violations are the missing module comment, `std::fs` and `todo!`.
    assert_eq!(problems(&files).len(), before + 3);
}

/// Returns the version and magic constants of the stored formats, each as `FILE: NAME = VALUE`.
fn stored_formats(files: &[File]) -> Vec<String> {
    // The constants in these paths belong to protocols, to third-party file formats, or to the index, which
    // any version can rebuild.
    const NOT_STORED: [&str; 8] = [
        "/mq-wire/",
        "/mq-channel/",
        "/mqtt",
        "/mqe-version/",
        "/mqe-tls/",
        "/store/src/index",
        "/mqe/src/frame.rs",
        "/mqe/src/peer.rs",
    ];
    let is_product =
        |file: &&File| file.is_rust() && file.path.starts_with("gateway/") && !file.path.contains("/tests");
    let mut found = Vec::new();
    for file in
        files.iter().filter(is_product).filter(|file| !NOT_STORED.iter().any(|part| file.path.contains(part)))
    {
        found.extend(file.text.lines().filter_map(|line| {
            let (name, rest) = line.split_once("const ")?.1.split_once(':')?;
            let value = rest.split_once(" = ")?.1.trim_end_matches(';');
            (name.ends_with("VERSION") || name.ends_with("MAGIC"))
                .then(|| format!("{}: {name} = {value}", file.path))
        }));
    }
    found
}

/// Operators use the version to decide whether a program can read a data directory, so each version must have
/// exactly one set of formats.
#[test]
fn changed_format_requires_new_version() {
    let (files, version) = (workspace().unwrap(), env!("CARGO_PKG_VERSION"));
    let path = format!("tests/fixtures/formats/{version}.txt");
    let recorded = files.iter().find(|file| file.path == path).map(|file| file.text.trim_end());
    let found = stored_formats(&files).join("\n");
    assert!(recorded.is_some(), "{path} is missing; create it with these lines:\n{found}");
    assert!(
        recorded == Some(&found),
        "the stored formats differ from {path}; raise the version in Cargo.toml, and edit that file only if a constant \
         has moved. They are now:\n{found}"
    );
}
