//! Runs the MQI test cases (`cases/mqi`) against the service with IBM's Java classes: with and without shared
//! conversations, at each protocol level, and in both byte orders. A case that did not run counts as a
//! failure. `interop/java/Mqi*.java` implements the cases and checks their results.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use integration_tests::service::Service;
use integration_tests::tools;

use crate::GATEWAY;
use crate::interop::java;

/// The header line of a case table.
const HEADER: &str = "id\tverb\toptions\tstate\tcc\treason\tsection";
/// The timeout for running all cases on a busy host.
const TIME: Duration = Duration::from_secs(900);
/// The channel with full authority.
const CHANNEL: &str = "DEV.ADMIN.SVRCONN";
/// The folder of the cases that shut the service down.
const ENDING: &str = "quiesce";
/// The minimum number of reason codes in `reasons.tsv`: those that an MQI call can return, excluding ranges.
const REASONS: usize = 200;
/// The minimum total number of cases.
const ROWS_MIN: usize = 400;
/// The groups of cases that run for non-default protocol levels and byte orders, unless `MQE_TESTS=full` is
/// set.
const SHORT: &[&str] = &["connect", "group", "inquire", "property"];

/// The protocol settings for one run of the cases.
struct Shape {
    /// The channel's SHARECNV: the number of conversations per socket, or 0 to disable sharing.
    sharing: u32,
    /// Additional gateway configuration, in TOML.
    config: &'static str,
}

/// One test case from a table.
struct Row {
    id: String,
    completion: u32,
    reason: u32,
    section: String,
}

#[test]
fn mqi_shape_a() {
    play("shape A", &Shape { sharing: 0, config: "" });
}

#[test]
fn mqi_shape_b() {
    play("shape B", &Shape { sharing: 10, config: "" });
}

#[test]
fn mqi_shape_b_fap_13() {
    let shape = Shape { sharing: 10, config: "[queue_manager]\nfap_level_max = 13\n" };
    play_areas("shape B, FAP 13", &shape);
}

#[test]
fn mqi_big_endian() {
    let shape = Shape { sharing: 10, config: "[queue_manager]\nbyte_order = \"big\"\n" };
    play_areas("shape B, big-endian", &shape);
}

/// Runs the cases in the subfolders, each of which needs a differently configured queue manager.
#[test]
fn mqi_other_queue_managers() {
    for folder in folders().into_iter().filter(|folder| !folder.ends_with(ENDING)) {
        for sharing in [0, 10] {
            play_folder(&folder, &Shape { sharing, config: "" });
        }
    }
}

/// Runs the cases for an orderly shutdown. Each case gets its own queue manager and stops it.
#[test]
fn mqi_quiesce() {
    let folder = cases().join(ENDING);
    for sharing in [0, 10] {
        for row in rows(&folder) {
            let Some(java) = java() else { return };
            let mut service = start(&folder, &Shape { sharing, config: "" });
            let pid = format!("pid={}", service.process().id());
            let args =
                arguments(&service, &folder).into_iter().chain([pid, row.id.clone()]).collect::<Vec<_>>();
            let ended = java.run("Mqi", &args, service.folder(), TIME);
            assert!(
                ended.stdout.contains(&format!("ok {}\n", row.id)),
                "SHARECNV({sharing}): {}",
                ended.stdout
            );
        }
    }
}

#[test]
fn all_tables_are_whole() {
    let all: Vec<PathBuf> = std::iter::once(cases()).chain(folders()).collect();
    let rows: Vec<Row> = all.iter().flat_map(|folder| rows(folder)).collect();
    let mut ids = BTreeSet::new();
    for row in &rows {
        assert!(ids.insert(&row.id), "{} is there twice", row.id);
        assert!(row.completion <= 2, "{}: completion code {}", row.id, row.completion);
        assert_eq!(row.completion == 0, row.reason == 0, "{}: {}/{}", row.id, row.completion, row.reason);
        assert!(is_section(&row.section), "{}: no section: {:?}", row.id, row.section);
    }
    assert!(rows.len() >= ROWS_MIN, "{} rows", rows.len());
    println!("{} rows in {} folders", rows.len(), all.len());
}

/// Checks that each reason code an MQI call can return is listed either with the cases that produce it, or
/// with an explanation of why no case can.
#[test]
fn each_reason_has_its_cases() {
    let all = std::iter::once(cases()).chain(folders());
    let rows: Vec<Row> = all.flat_map(|folder| rows(&folder)).collect();
    let table = std::fs::read_to_string(cases().join("reasons.tsv")).unwrap();
    let (mut numbers, mut given, mut not) = (BTreeSet::new(), 0, 0);
    for line in table.lines().skip(1) {
        let fields: Vec<&str> = line.split('\t').collect();
        let [number, name, ids, why] = fields[..] else { panic!("four fields: {line}") };
        let reason: u32 = number.parse().unwrap();
        assert!(numbers.insert(reason), "{reason} is there twice");
        assert!(!name.is_empty() && ids.is_empty() != why.is_empty(), "cases, or why there are none: {line}");
        for id in ids.split_whitespace() {
            let row = rows.iter().find(|row| row.id == id);
            let row = row.unwrap_or_else(|| panic!("{reason} {name}: there is no case {id}"));
            assert_eq!(row.reason, reason, "{id} is of another reason");
        }
        if ids.is_empty() {
            not += 1;
        } else {
            given += 1;
        }
    }
    assert!(numbers.len() >= REASONS, "{} reasons", numbers.len());
    println!("{} reasons: {given} with cases, {not} with why there are none", numbers.len());
}

/// Returns whether `text` names the source of an expected result.
fn is_section(text: &str) -> bool {
    let topic = |source: &str| text.strip_prefix(source).is_some_and(|topic| topic.len() > 2);
    topic("IBM MQ reference, ") || topic("observed, ")
}

fn cases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("cases/mqi")
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

fn folders() -> Vec<PathBuf> {
    entries(&cases()).into_iter().filter(|path| path.is_dir()).collect()
}

fn rows(folder: &Path) -> Vec<Row> {
    let tables = entries(folder).into_iter().filter(|path| path.extension().is_some_and(|end| end == "tsv"));
    let texts = tables.map(|table| std::fs::read_to_string(table).unwrap());
    texts.filter(|text| text.lines().next() == Some(HEADER)).flat_map(|text| table(&text)).collect()
}

fn table(text: &str) -> Vec<Row> {
    let row = |line: &str| {
        let cells: Vec<&str> = line.split('\t').collect();
        let [id, _verb, _options, _state, completion, reason, section] = cells[..] else {
            panic!("not seven cells: {line}");
        };
        Row {
            id: id.to_owned(),
            completion: completion.parse().unwrap(),
            reason: reason.parse().unwrap(),
            section: section.to_owned(),
        }
    };
    text.lines().skip(1).filter(|line| !line.trim().is_empty()).map(row).collect()
}

#[track_caller]
fn play(name: &str, shape: &Shape) {
    play_in(name, &cases(), shape);
}

/// Runs all cases if `MQE_TESTS=full` is set, and otherwise only the groups in [`SHORT`].
#[track_caller]
fn play_areas(name: &str, shape: &Shape) {
    if tools::full() {
        return play(name, shape);
    }
    let is_short = |id: &str| SHORT.iter().any(|area| id.to_ascii_lowercase().starts_with(area));
    let wanted = rows(&cases()).into_iter().map(|row| row.id).filter(|id| is_short(id)).collect();
    play_rows(name, &cases(), shape, SHORT, &wanted);
}

#[track_caller]
fn play_folder(folder: &Path, shape: &Shape) {
    let name = format!("{}, {} conversations", folder.file_name().unwrap().display(), shape.sharing);
    play_in(&name, folder, shape);
}

/// Runs the tables in a folder. Every case must run and give the expected result.
#[track_caller]
fn play_in(name: &str, folder: &Path, shape: &Shape) {
    let wanted = rows(folder).into_iter().map(|row| row.id).collect();
    play_rows(name, folder, shape, &[], &wanted);
}

#[track_caller]
fn play_rows(name: &str, folder: &Path, shape: &Shape, areas: &[&str], wanted: &BTreeSet<String>) {
    let Some(java) = java() else { return };
    let service = start(folder, shape);
    let mut args = arguments(&service, folder);
    args.extend(areas.iter().map(|area| (*area).to_owned()));
    let ended = java.run("Mqi", &args, service.folder(), TIME);
    let good: BTreeSet<String> =
        ended.stdout.lines().filter_map(|line| line.strip_prefix("ok ")).map(str::to_owned).collect();
    let failed: Vec<&str> = ended.stdout.lines().filter(|line| line.starts_with("FAILED")).collect();
    println!("{name}: {} rows, {} as the table says, {} not", wanted.len(), good.len(), failed.len());
    let missing: Vec<&String> = wanted.difference(&good).collect();
    assert!(
        failed.is_empty() && missing.is_empty() && ended.status.success(),
        "{name}: {failed:#?}\nnot good: {missing:?}\n{}",
        ended.stderr
    );
}

fn arguments(service: &Service, folder: &Path) -> Vec<String> {
    vec![service.mq().port().to_string(), CHANNEL.to_owned(), folder.display().to_string()]
}

/// Starts the service with the common test objects, the folder's own objects, and the given protocol
/// settings.
fn start(folder: &Path, shape: &Shape) -> Service {
    let mut service = Service::prepare(GATEWAY);
    if !shape.config.is_empty() {
        service = service.with_config(shape.config);
    }
    let channel = service.folder().join("shape.mqsc");
    let definition = format!(
        "DEFINE CHANNEL({CHANNEL}) CHLTYPE(SVRCONN) TRPTYPE(TCP) SHARECNV({}) REPLACE\n",
        shape.sharing
    );
    std::fs::write(&channel, definition).unwrap();
    let scripts =
        [cases().join("setup.mqsc"), cases().join("setup-messages.mqsc"), folder.join("setup.mqsc"), channel];
    let mut seen = BTreeSet::new();
    for script in scripts.into_iter().filter(|script| script.exists()) {
        if seen.insert(script.clone()) {
            service = service.with(&["--mqsc", &script.display().to_string()]);
        }
    }
    service.restart();
    service
}
