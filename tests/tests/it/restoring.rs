//! Backup generations, the record of the last backup, and the dry runs, warnings and audit replay of a
//! restore.

use std::fs;

use integration_tests::linked::app;
use integration_tests::service::Service;
use pretty_assertions::assert_eq;
use serde_json::{Value, json};

use crate::backup::contents;
use crate::production::shell;
use crate::{GATEWAY, run_tool};

const METRIC: &str = "mqe_backup_last_success_timestamp_seconds";

#[track_caller]
fn run(service: &Service, script: &str) -> String {
    shell(service.folder(), script).assert_success().stdout
}

#[track_caller]
fn store_json(service: &Service, args: &str) -> Value {
    serde_json::from_str(&run(service, &format!("$G store {args} --json"))).unwrap()
}

#[test]
fn backup_generations_are_kept_and_share_files() {
    let mut service = Service::prepare(GATEWAY).with_config("[store]\nsegment_bytes = 1048576");
    service.restart();
    assert_eq!((service.metric(METRIC), &service.status()["last_backup"]), (0.0, &Value::Null));
    app(&service).put_one("DEV.QUEUE.1", "", vec![7; 1_200_000]).unwrap();
    store_json(&service, "backup backup --data data");
    let keep = "backup backup --keep 2 --data data";
    let first = store_json(&service, keep);
    run(&service, "mkdir backup/generations/mine backup/generations/2020-01-01T000000.000Z");
    let second = store_json(&service, keep);
    assert_eq!(second["generations"][1], first["generations"][0]);
    assert_ne!(run(&service, "find backup/bodies -type f -links 3"), "");
    service.mqsc("CLEAR QLOCAL(DEV.QUEUE.1)");
    let predicted = store_json(&service, &format!("{keep} --dry-run"));
    let third = store_json(&service, keep);
    assert_eq!(
        [&predicted["deleted_generations"], &third["deleted_generations"]],
        [&first["generations"]; 2]
    );
    assert_eq!(third["generations"][1], second["generations"][0]);
    assert_eq!(
        run(&service, "ls backup/generations | wc -l; ls -d backup/generations/mine"),
        "3\nbackup/generations/mine\n"
    );

    // A failed backup does not update the time of the last backup, and that time survives a restart.
    assert!(!shell(service.folder(), "$G store backup backup --data data").status.success());
    service.kill();
    service.restart();
    assert_eq!(service.metric(METRIC), third["time_ms"].as_f64().unwrap() / 1e3);
    service.stop();
    let offline = store_json(&service, "backup backup --incremental --data data");
    service.restart();
    assert_eq!(service.status()["last_backup"]["time_ms"], offline["time_ms"]);
    assert!(run_tool(&service, &["status"]).contains(" ago) in /"));

    service.stop();
    run(&service, &format!("mv data old; $G store restore {} --data data", second["generations"][0]));
    service.restart();
    assert_eq!(
        (service.depth("DEV.QUEUE.1"), &service.status()["last_backup"]["time_ms"]),
        (1, &second["time_ms"])
    );
}

#[test]
fn another_store_cannot_overwrite_backup() {
    let (lost, mut empty) = (Service::start(GATEWAY), Service::start(GATEWAY));
    let created = store_json(&lost, "backup backup --keep 1 --data data");
    let (backup, generation) = (lost.folder().join("backup"), created["generations"][0].as_str().unwrap());
    let refusal = |service: &Service, args: String| {
        let outcome = shell(service.folder(), &format!("$G store backup {args} --data data 2>&1"));
        assert!(!outcome.status.success());
        outcome.stdout
    };
    let before = contents(&backup);
    assert!(refusal(&empty, format!("{} --keep 1", backup.display())).contains("another store"));
    empty.stop();
    assert!(refusal(&empty, format!("{} --incremental", backup.display())).contains("another store"));
    assert!(refusal(&lost, format!("{generation} --incremental")).contains("is a generation"));
    assert!(contents(&backup) == before);
    run(&lost, "$G store backup elsewhere --data data; $G store backup backup --keep 1 --data data");
}

#[test]
fn restore_warns_if_backup_is_newer_than_audit_log() {
    let mut service = Service::start(GATEWAY);
    let keep = "backup backup --keep 2 --data data";
    let restore = format!("restore {} --replay first", store_json(&service, keep)["generations"][0]);
    service.stop();
    run(&service, "mv data first");
    assert_eq!(store_json(&service, &format!("{restore} --data data"))["warnings"], json!([]));
    service.restart();
    store_json(&service, keep);
    let again = store_json(&service, &format!("{restore} --data again --dry-run"));
    assert!(again["warnings"].to_string().contains("after the audit trail in first ends"), "{again}");
}

#[test]
fn replay_dry_run_reads_rotated_files() {
    let service = Service::start(GATEWAY);
    run(
        &service,
        "export MQE_DATA=data; $G devices enrol PUMP7; $G devices revoke PUMP7; cp data/audit.jsonl copy.jsonl.1
         tail -1 data/audit.jsonl | sed s/PUMP7/PUMP8/g > copy.jsonl",
    );
    let plan = store_json(&service, "replay copy.jsonl --since 2020-01-01T00:00:00Z --data data --dry-run")
        .to_string();
    assert!(plan.contains("PUMP7") && plan.contains("PUMP8") && service.device("PUMP8").is_none(), "{plan}");
}

#[test]
fn dry_run_predicts_restore_and_salvage() {
    let mut service = Service::start(GATEWAY);
    app(&service).put_one("DEV.QUEUE.1", "", "small").unwrap();
    app(&service).put_one("DEV.QUEUE.1", "", vec![7; 1_200_000]).unwrap();
    run(&service, "mkdir -p {backup,restored,saved,data}/lost+found; $G devices add PUMP7 --data data");
    assert!(!run(&service, "$G store backup backup --data data").contains("lost+found"));
    run_tool(&service, &["devices", "revoke", "PUMP7"]);
    service.stop();
    run(&service, "rm data/bodies/*");
    for (args, target) in
        [("restore backup --replay data --data restored", "restored"), ("salvage data saved", "saved")]
    {
        let before = contents(&service.data());
        let mut predicted = store_json(&service, &format!("{args} --dry-run"));
        assert_eq!(run(&service, &format!("ls -A {target}")), "lost+found\n");
        assert_eq!(predicted["dry_run"], true);
        predicted["dry_run"] = false.into();
        assert_eq!(predicted, store_json(&service, args));
        assert!(
            predicted["lost"][0].is_object() || predicted["replay"]["operations"][1]["do"] == "revoke-device"
        );
        assert!(contents(&service.data()) == before);
        assert!(!run(&service, &format!("$G store check --data {target}")).contains("did not create"));
        let refusal = shell(service.folder(), &format!("$G store {args} --dry-run 2>&1"));
        assert!(!refusal.status.success() && refusal.stdout.contains("not empty"), "{}", refusal.stdout);
    }
}

#[test]
fn operator_changes_survive_repeated_restores() {
    let mut service = Service::start(GATEWAY);
    run(
        &service,
        "export MQE_DATA=data; $G devices enrol EARLY STOLEN PAUSED RESUMED; $G devices pause RESUMED
         $G store backup first; $G devices revoke EARLY; $G store backup second
         $G devices revoke STOLEN; $G devices pause PAUSED; $G devices resume RESUMED; $G devices add ADDED
         $G devices purge PAUSED; $G operators add ann --role admin; echo 'DEFINE QLOCAL(NEW)' | $G runmqsc",
    );
    let states = |service: &Service| {
        ["EARLY", "STOLEN", "PAUSED", "RESUMED", "ADDED"].map(|name| {
            let device = service.device(name).unwrap();
            json!([name, device["state"], device["credential"], device["paused"]])
        })
    };
    let before = states(&service);
    assert!(before[2][3] == true && before[0][2] != before[2][2], "{before:?}");
    service.stop();
    let output = run(&service, "mv data 1; $G store restore second --data data --replay 1");
    for part in [
        "Read the audit trail from 2",
        "purge-device PAUSED",
        "`operators add`): ann",
        "DEFINE QLOCAL('NEW')",
    ] {
        assert!(output.contains(part), "{part}: {output}");
    }
    assert!(!output.contains("WARNING"), "{output}");
    // Restore an older backup before any service has started and applied the previous replay.
    let output = run(&service, "mv data 2; $G store restore first --data data --replay 2");
    assert!(output.contains("WARNING: a newer backup exists"), "{output}");
    service.restart();
    assert_eq!((states(&service), service.problems()), (before.clone(), String::new()));
    service.stop();

    // The operator's changes also survive if the replay was run as a separate command.
    run(
        &service,
        "rm -r data; $G store restore first --data 3; $G store replay 1 --since 2020-01-01T00:00:00Z --data 3
         $G store restore first --data data --replay 3",
    );
    service.restart();
    assert_eq!(states(&service), before);
}

#[test]
fn restore_warns_of_stale_and_mismatched_input() {
    let (mut service, mut other) = (Service::start(GATEWAY), Service::start(GATEWAY));
    run(
        &service,
        "$G devices add PUMP7 --data data; cp data/audit.jsonl copy.jsonl; $G store backup backup --data data",
    );
    run_tool(&other, &["devices", "add", "PUMP8"]);
    service.stop();
    other.stop();
    let line = json!({ "time": "2020-01-02T00:00:00Z", "act": "reload", "outcome": "done", "who": {} });
    fs::write(service.folder().join("old.jsonl"), line.to_string()).unwrap();
    fs::write(service.folder().join("other.toml"), "[queue_manager]\nname = 'QM2'\n").unwrap();
    store::tools::backup(&service.data(), &service.folder().join("ancient"), false, 1_000).unwrap();
    run(
        &service,
        "$G store backup later --data data; $G store restore later --data unreplayed; cp -r data outer; cp -r data outer/inner",
    );
    let foreign = format!("later --replay {}", other.data().display());
    for (args, expected) in [
        ("later --replay data", &[][..]),
        ("backup --replay data", &["a newer backup exists"]),
        ("backup --replay copy.jsonl", &["before the backup", "does not record this backup"]),
        ("ancient --replay old.jsonl", &["the backup is from 1970", "ends at 2020", "does not record"]),
        (&foreign, &["before the backup", "different gateways"]),
        ("later --replay outer", &["outer/inner is a data directory too"]),
        ("later --config other.toml", &["belongs to queue manager QM1"]),
    ] {
        let report = store_json(&service, &format!("restore {args} --data new --dry-run"));
        let warnings = report["warnings"].as_array().unwrap();
        let all_match =
            warnings.iter().zip(expected).all(|(warning, part)| warning.to_string().contains(part));
        assert!(all_match && warnings.len() == expected.len(), "{args}: {warnings:?}");
    }
    let gap = run(&service, "$G store restore backup --replay unreplayed --data new --dry-run");
    assert!(gap.contains("WARNING: the audit trail begins with a restore"), "{gap}");
}
