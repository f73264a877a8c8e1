//! Generates and checks `gateway/docs/reference/attributes.md`.
//!
//! The page lists each attribute's selector, default and verbs, taken from the tables. It also names the test
//! that shows the attribute's effect, or gives the reason that it has none, taken from `attributes.txt` in
//! this directory.
//!
//! Regenerate the page with `MQE_UPDATE=1 cargo test -p mqe-gateway -p mqsc references`.

// Test helpers may panic, like the tests themselves.
#![allow(clippy::unwrap_used, reason = "tests may panic")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use mqsc::{Effect, ObjectKind, Row, Value, Verb, rows};

/// The sections of the page. Each covers the kinds that share a table.
const FAMILIES: &[(&str, &[ObjectKind])] = {
    use ObjectKind::*;
    &[
        ("Queue manager", &[QueueManager]),
        ("Queues", &[LocalQueue, ModelQueue, AliasQueue, RemoteQueue]),
        (
            "Channels",
            &[
                Sender,
                Server,
                Receiver,
                Requester,
                ServerConnection,
                ClientConnection,
                ClusterReceiver,
                ClusterSender,
                TelemetryChannel,
                AmqpChannel,
            ],
        ),
        ("Processes", &[Process]),
        ("Namelists", &[Namelist]),
        ("Listeners", &[Listener]),
        ("Services", &[Service]),
        ("Authentication information", &[CrlLdap, Ocsp, IdpwOs, IdpwLdap]),
        (
            "Channel authentication records",
            &[BlockAddress, BlockUser, SslPeerMap, AddressMap, UserMap, QueueManagerMap],
        ),
        ("Authority records", &[AuthorityRecord]),
        ("Topics", &[Topic]),
        ("Subscriptions", &[Subscription]),
        ("Communication information", &[CommInfo]),
        ("Status of queues", &[QueueStatus]),
        ("Statistics of queues", &[QueueStatistics]),
        ("Handles of queues", &[QueueHandle]),
        ("Connections", &[Connection, ConnectionHandle]),
        ("Status of channels", &[ChannelStatus]),
        ("Status of listeners", &[ListenerStatus]),
        ("Status of services", &[ServiceStatus]),
        ("Status of the queue manager", &[QueueManagerStatus]),
    ]
};

/// An entry of `attributes.txt` for one attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
enum AttributeCoverage {
    /// The name of the test that shows the attribute's effect.
    Test(String),
    /// The reason that the attribute has no effect.
    None(String),
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

/// Parses `attributes.txt`, keyed by section and attribute. Each line has attribute names, a colon, and
/// either `test NAME` or a reason.
fn read_coverage() -> BTreeMap<(String, String), Vec<AttributeCoverage>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/attributes.txt");
    let (mut family, mut found) = (String::new(), BTreeMap::new());
    for line in fs::read_to_string(path).unwrap().lines() {
        if let Some(title) = line.strip_prefix("# ") {
            title.clone_into(&mut family);
        } else if let Some((words, entry)) = line.split_once(": ") {
            let entry = entry.strip_prefix("test ").map_or_else(
                || AttributeCoverage::None(entry.to_owned()),
                |test| AttributeCoverage::Test(test.to_owned()),
            );
            for word in words.split_whitespace() {
                let all: &mut Vec<AttributeCoverage> =
                    found.entry((family.clone(), word.to_owned())).or_default();
                let is_same_variant = |other: &AttributeCoverage| {
                    std::mem::discriminant(other) == std::mem::discriminant(&entry)
                };
                assert!(!all.iter().any(is_same_variant), "{family}: {word} is listed twice");
                all.push(entry.clone());
            }
        }
    }
    found
}

/// Collects the names of all test functions under `folder`.
fn collect_test_names(folder: &Path, names: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            collect_test_names(&path, names);
        } else if name.ends_with(".rs") {
            let text = fs::read_to_string(&path).unwrap();
            // Take the first function after each test attribute, skipping anything in between.
            for test in text.split("test]").skip(1) {
                let name = test.split("fn ").nth(1).and_then(|rest| rest.split('(').next());
                names.extend(name.map(str::to_owned));
            }
        }
    }
}

fn default(row: &Row) -> String {
    let plain = |value: &Value| match value {
        Value::Int(number) => {
            row.keyword_for(*number).map_or_else(|| number.to_string(), |word| word.to_string())
        }
        Value::Text(text) => text.clone(),
        Value::Name(name) => name.to_string(),
        Value::Keyword(word) => word.to_string(),
        Value::Flag(true) => row.attribute().to_string(),
        Value::Flag(false) => format!("NO{}", row.attribute()),
        Value::List(_) => String::new(),
    };
    match row.default_value() {
        None if row.allows(Verb::Alter) => "absent".to_owned(),
        None => "supplied".to_owned(),
        Some(Value::List(items)) => items.iter().map(plain).collect::<Vec<_>>().join(","),
        Some(value) => plain(&value),
    }
}

fn verbs(kind: ObjectKind, row: &Row) -> String {
    let kind_verbs: &[Verb] = match kind {
        ObjectKind::QueueManager => &[Verb::Alter, Verb::Display],
        kind if kind.is_defined() => &[Verb::Define, Verb::Alter, Verb::Display],
        _ => &[Verb::Set, Verb::Display],
    };
    let allowed = kind_verbs.iter().filter(|verb| row.allows(**verb));
    allowed.map(|verb| verb.word()).collect::<Vec<_>>().join(" ")
}

#[test]
fn references_cover_every_attribute() {
    let evidence = read_coverage();
    let mut tests = BTreeSet::new();
    collect_test_names(&root(), &mut tests);
    let mut problems = Vec::new();
    let mut used = BTreeSet::new();
    let mut page = HEAD.to_owned();
    for (family, kinds) in FAMILIES {
        _ = write!(
            page,
            "\n## {family}\n\n| attribute | of | PCF | default | verbs | |\n|---|---|---|---|---|---|\n"
        );
        let mut attributes: Vec<&str> = Vec::new();
        for row in kinds.iter().flat_map(|kind| rows(*kind)) {
            if !attributes.contains(&row.word()) {
                attributes.push(row.word());
            }
        }
        attributes.sort_unstable();
        for attribute in attributes {
            let key = ((*family).to_owned(), attribute.to_string());
            let entry = evidence.get(&key).cloned().unwrap_or_default();
            used.insert(key);
            for evidence in &entry {
                if let AttributeCoverage::Test(test) = evidence
                    && !tests.contains(test)
                {
                    problems
                        .push(format!("{family}: {attribute} names the test {test}, which does not exist"));
                }
            }
            // Kinds whose cells differ get separate table rows.
            let mut lines: Vec<(Vec<&str>, String)> = Vec::new();
            for kind in *kinds {
                let Some(row) = rows(*kind).find(|row| row.word() == attribute) else { continue };
                let has_effect = matches!(row.effect(), Effect::Now | Effect::IfAllowed);
                // A read-only attribute may always be blank, so either a test or a reason is accepted.
                let is_read_only = row.default_value().is_none();
                let fits = |entry: &&AttributeCoverage| {
                    is_read_only || matches!(entry, AttributeCoverage::Test(_)) == has_effect
                };
                let entry = match entry.iter().find(fits) {
                    Some(AttributeCoverage::Test(test)) => format!("`{test}`"),
                    Some(AttributeCoverage::None(reason)) => format!("no effect: {reason}"),
                    None => {
                        let needs = if has_effect { "a test" } else { "a reason" };
                        problems.push(format!("{family}: {attribute} of a {kind} lacks {needs}"));
                        continue;
                    }
                };
                let selector = row.selector().map_or_else(String::new, |selector| selector.to_string());
                let cells = format!("{selector} | {} | {} | {entry}", default(row), verbs(*kind, row));
                let name = kind.type_words().map_or(kind.noun(), |(_, word)| word);
                match lines.iter_mut().find(|(_, other)| *other == cells) {
                    Some((names, _)) => names.push(name),
                    None => lines.push((vec![name], cells)),
                }
            }
            for (names, cells) in lines {
                let kind_names = if names.len() == kinds.len() { "all".to_owned() } else { names.join(" ") };
                _ = writeln!(page, "| {attribute} | {kind_names} | {cells} |");
            }
        }
    }
    for (family, word) in evidence.keys().filter(|key| !used.contains(*key)) {
        problems.push(format!("{family}: there is no {word}"));
    }
    assert!(problems.is_empty(), "{} problems:\n{}", problems.len(), problems.join("\n"));
    let path = root().join("gateway/docs/reference/attributes.md");
    if std::env::var_os("MQE_UPDATE").is_some() {
        fs::write(&path, &page).unwrap();
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == page,
        "gateway/docs/reference/attributes.md is out of date; run `MQE_UPDATE=1 cargo test -p mqe-gateway -p mqsc references`"
    );
}

const HEAD: &str = "# Attributes

Generated from the tables of `mqsc` by `gateway/crates/mqsc/tests/it/attributes.rs`. Do not edit this page.

This page lists each MQSC and PCF attribute with its PCF and MQINQ selector, its default value, and the verbs that accept it. The last
column names the test that shows the attribute's effect, or explains why it has none. An attribute without effect is still validated,
stored and displayed.
";
