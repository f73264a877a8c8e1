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
const TIMEOUT: Duration = Duration::from_secs(900);
/// The channel with full authority.
const CHANNEL: &str = "DEV.ADMIN.SVRCONN";
/// The folder of the cases that shut the service down.
const QUIESCE_FOLDER: &str = "quiesce";
/// The minimum number of reason codes in `reasons.tsv`: those that an MQI call can return, excluding ranges.
const REASONS_MIN: usize = 200;
/// The minimum total number of cases.
const ROWS_MIN: usize = 400;
/// The number of protocol variants. Unless `MQE_TESTS=full` is set, each case runs with only one of them.
const VARIANTS: usize = 4;

/// The protocol settings for one run of the cases.
struct ProtocolVariant {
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

#[suite::java]
#[test]
fn mqi_without_shared_conversations() {
    run_share("unshared conversations", 0, &ProtocolVariant { sharing: 0, config: "" });
}

#[suite::java]
#[test]
fn mqi_with_shared_conversations() {
    run_share("shared conversations", 1, &ProtocolVariant { sharing: 10, config: "" });
}

#[suite::java]
#[test]
fn mqi_at_fap_13() {
    let variant = ProtocolVariant { sharing: 10, config: "[queue_manager]\nfap_level_max = 13\n" };
    run_share("shared conversations, FAP 13", 2, &variant);
}

#[suite::java]
#[test]
fn mqi_big_endian() {
    let variant = ProtocolVariant { sharing: 10, config: "[queue_manager]\nbyte_order = \"big\"\n" };
    run_share("shared conversations, big-endian", 3, &variant);
}

/// Runs the cases in the subfolders, each of which needs a differently configured queue manager.
#[suite::java]
#[test]
fn mqi_with_other_qmgr_configurations() {
    for (number, folder) in
        folders().into_iter().filter(|folder| !folder.ends_with(QUIESCE_FOLDER)).enumerate()
    {
        for sharing in tools::sample([0, 10], number, 2) {
            run_subfolder(&folder, &ProtocolVariant { sharing, config: "" });
        }
    }
}

/// Runs the cases for an orderly shutdown. Each case gets its own queue manager and stops it.
#[suite::java]
#[test]
fn mqi_during_quiesce() {
    let folder = cases_dir().join(QUIESCE_FOLDER);
    for (number, sharing) in [0, 10].into_iter().enumerate() {
        for row in tools::sample(rows(&folder), number, 2) {
            let java = java();
            let mut service = start(&folder, &ProtocolVariant { sharing, config: "" });
            let pid = format!("pid={}", service.process().id());
            let args =
                arguments(&service, &folder).into_iter().chain([pid, row.id.clone()]).collect::<Vec<_>>();
            let exited = java.run("Mqi", &args, service.folder(), TIMEOUT);
            assert!(
                exited.stdout.contains(&format!("ok {}\n", row.id)),
                "SHARECNV({sharing}): {}",
                exited.stdout
            );
        }
    }
}

#[test]
fn case_tables_are_well_formed() {
    let all: Vec<PathBuf> = std::iter::once(cases_dir()).chain(folders()).collect();
    let rows: Vec<Row> = all.iter().flat_map(|folder| rows(folder)).collect();
    let mut ids = BTreeSet::new();
    for row in &rows {
        assert!(ids.insert(&row.id), "{} is duplicated", row.id);
        assert!(row.completion <= 2, "{}: completion code {}", row.id, row.completion);
        assert_eq!(row.completion == 0, row.reason == 0, "{}: {}/{}", row.id, row.completion, row.reason);
        assert!(is_source_reference(&row.section), "{}: no section: {:?}", row.id, row.section);
    }
    assert!(rows.len() >= ROWS_MIN, "{} rows", rows.len());
    println!("{} rows in {} folders", rows.len(), all.len());
}

/// Checks that each reason code an MQI call can return is listed either with the cases that produce it, or
/// with an explanation of why no case can.
#[test]
fn every_reason_code_is_accounted_for() {
    let all = std::iter::once(cases_dir()).chain(folders());
    let rows: Vec<Row> = all.flat_map(|folder| rows(&folder)).collect();
    let table = std::fs::read_to_string(cases_dir().join("reasons.tsv")).unwrap();
    let (mut numbers, mut with_cases, mut without_cases) = (BTreeSet::new(), 0, 0);
    for line in table.lines().skip(1) {
        let fields: Vec<&str> = line.split('\t').collect();
        let [number, name, ids, explanation] = fields[..] else { panic!("expected four fields: {line}") };
        let reason: u32 = number.parse().unwrap();
        assert!(numbers.insert(reason), "{reason} is duplicated");
        assert!(
            !name.is_empty() && ids.is_empty() != explanation.is_empty(),
            "expected either cases or an explanation: {line}"
        );
        for id in ids.split_whitespace() {
            let row = rows.iter().find(|row| row.id == id);
            let row = row.unwrap_or_else(|| panic!("{reason} {name}: there is no case {id}"));
            assert_eq!(row.reason, reason, "{id} has a different reason code");
        }
        if ids.is_empty() {
            without_cases += 1;
        } else {
            with_cases += 1;
        }
    }
    assert!(numbers.len() >= REASONS_MIN, "{} reasons", numbers.len());
    println!("{} reasons: {with_cases} with cases, {without_cases} with an explanation", numbers.len());
}

/// Returns whether `text` names the source of an expected result.
fn is_source_reference(text: &str) -> bool {
    let topic = |source: &str| text.strip_prefix(source).is_some_and(|topic| topic.len() > 2);
    topic("IBM MQ reference, ") || topic("observed, ")
}

fn cases_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("cases/mqi")
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

fn folders() -> Vec<PathBuf> {
    entries(&cases_dir()).into_iter().filter(|path| path.is_dir()).collect()
}

fn rows(folder: &Path) -> Vec<Row> {
    let tables = entries(folder)
        .into_iter()
        .filter(|path| path.extension().is_some_and(|extension| extension == "tsv"));
    let texts = tables.map(|table| std::fs::read_to_string(table).unwrap());
    texts.filter(|text| text.lines().next() == Some(HEADER)).flat_map(|text| parse_table(&text)).collect()
}

fn parse_table(text: &str) -> Vec<Row> {
    let row = |line: &str| {
        let cells: Vec<&str> = line.split('\t').collect();
        let [id, _verb, _options, _state, completion, reason, section] = cells[..] else {
            panic!("expected seven cells: {line}");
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

/// Runs the share of the main cases that belongs to the variant with this number.
#[track_caller]
fn run_share(name: &str, number: usize, variant: &ProtocolVariant) {
    let ids = tools::sample(rows(&cases_dir()), number, VARIANTS).map(|row| row.id).collect();
    let selection = if tools::is_full_run() { Vec::new() } else { Vec::from_iter(BTreeSet::clone(&ids)) };
    run_rows(name, &cases_dir(), variant, selection, &ids);
}

#[track_caller]
fn run_subfolder(folder: &Path, variant: &ProtocolVariant) {
    let name = format!("{}, {} conversations", folder.file_name().unwrap().display(), variant.sharing);
    let expected_ids = rows(folder).into_iter().map(|row| row.id).collect();
    run_rows(&name, folder, variant, Vec::new(), &expected_ids);
}

/// Runs the selected cases of a folder, or all if none is selected. Each must give the expected result.
#[track_caller]
fn run_rows(
    name: &str,
    folder: &Path,
    variant: &ProtocolVariant,
    selection: Vec<String>,
    expected_ids: &BTreeSet<String>,
) {
    let java = java();
    let service = start(folder, variant);
    let mut args = arguments(&service, folder);
    args.extend(selection);
    let exited = java.run("Mqi", &args, service.folder(), TIMEOUT);
    let passed: BTreeSet<String> =
        exited.stdout.lines().filter_map(|line| line.strip_prefix("ok ")).map(str::to_owned).collect();
    let failed: Vec<&str> = exited.stdout.lines().filter(|line| line.starts_with("FAILED")).collect();
    println!("{name}: {} rows, {} passed, {} failed", expected_ids.len(), passed.len(), failed.len());
    let missing: Vec<&String> = expected_ids.difference(&passed).collect();
    assert!(
        failed.is_empty() && missing.is_empty() && exited.status.success(),
        "{name}: {failed:#?}\nnot passed: {missing:?}\n{}",
        exited.stderr
    );
}

fn arguments(service: &Service, folder: &Path) -> Vec<String> {
    vec![service.mq().port().to_string(), CHANNEL.to_owned(), folder.display().to_string()]
}

/// Starts the service with the common test objects, the folder's own objects, and the given protocol
/// settings.
fn start(folder: &Path, variant: &ProtocolVariant) -> Service {
    let mut service = Service::prepare(GATEWAY);
    if !variant.config.is_empty() {
        service = service.with_config(variant.config);
    }
    let channel = service.folder().join("shape.mqsc");
    let definition = format!(
        "DEFINE CHANNEL({CHANNEL}) CHLTYPE(SVRCONN) TRPTYPE(TCP) SHARECNV({}) REPLACE\n",
        variant.sharing
    );
    std::fs::write(&channel, definition).unwrap();
    let scripts = [
        cases_dir().join("setup.mqsc"),
        cases_dir().join("setup-messages.mqsc"),
        folder.join("setup.mqsc"),
        channel,
    ];
    let mut seen = BTreeSet::new();
    for script in scripts.into_iter().filter(|script| script.exists()) {
        if seen.insert(script.clone()) {
            service = service.with_args(&["--mqsc", &script.display().to_string()]);
        }
    }
    service.restart();
    service
}
