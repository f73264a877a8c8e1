//! Failures of the PostgreSQL database.

use integration_tests::disk::Disk;
use integration_tests::ha::Role;
use integration_tests::mq::reason;
use mq_wire::{GetOptions, OpenOptions, Reason};

use super::*;

const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'gate'";

/// Waits until a step that contains `text` is visible on the primary, which can happen before any replica has
/// it. Runs the given SQL statement before each poll.
fn wait_until_visible(cluster: &Cluster, text: &str, meanwhile: &str) {
    let query = format!("SELECT count(*) FROM mqe_gate1.extent WHERE position('{text}' IN bytes) > 0");
    wait::until("the step is visible", PATIENCE, || {
        cluster.sql(0, meanwhile);
        (cluster.sql(0, &query) == "1").then_some(())
    });
}

#[test]
fn a_step_with_an_unknown_outcome_is_applied_once_and_acknowledged_only_when_a_replica_has_it() {
    let Some(mut cluster) = Cluster::start(1) else { return };
    let nodes = start(&cluster, 1, "[ha]\nlease_ms = 600000");
    // The store writes a mark group shortly after a put. Wait for it, so that it is not the step that blocks
    // on the replica.
    put(&nodes[0], "before");
    let is_marked = "SELECT length(bytes) = 4096 AND position('before' IN bytes) = 0 FROM mqe_gate1.extent \
         WHERE file = (SELECT id FROM mqe_gate1.file WHERE path = 'journal/00000001.seg') ORDER BY start DESC LIMIT 1";
    cluster.wait_until_sql(0, is_marked, "t");
    cluster.wait_until_sql(0, &format!("SELECT count(*) {WAITING}"), "0");
    cluster.stop_server(1);
    let pending = begin_put(&nodes[0], "in doubt");
    let still_waits = |cluster: &Cluster| {
        cluster.wait_until_sql(0, &format!("SELECT count(*) {WAITING}"), "1");
        assert!(!pending.is_finished());
    };
    wait_until_visible(&cluster, "in doubt", &format!("SELECT pg_cancel_backend(pid) {WAITING}"));
    nodes[0].wait_until_logged("did not confirm that a replica has the commit");
    still_waits(&cluster);
    cluster.sql(0, &format!("SELECT pg_terminate_backend(pid, 30000) {WAITING}"));
    still_waits(&cluster);
    cluster.kill_server(0);
    cluster.start_server(0);
    still_waits(&cluster);
    cluster.start_server(1);
    assert!(pending.join().unwrap());
    wait_until_visible(&cluster, "in doubt", "SELECT");
    assert_eq!(drain(&nodes[0]), ["before", "in doubt"]);
    assert_eq!(report(&nodes[0])["epoch"], 1);
}

#[test]
fn switching_replication_off_acknowledges_nothing_even_if_it_releases_a_waiting_commit() {
    let Some(mut cluster) = Cluster::start(1) else { return };
    let nodes = start(&cluster, 1, "[ha]\nlease_ms = 600000");
    cluster.stop_server(1);
    let pending = begin_put(&nodes[0], "released");
    cluster.wait_until_sql(0, &format!("SELECT count(*) {WAITING}"), "1");
    let acknowledged = report(&nodes[0])["seq"].clone();
    let faults = [
        ("synchronous_standby_names", "", "*"),
        ("synchronous_commit", "local", "on"),
        ("fsync", "off", "on"),
    ];
    for (setting, unsafe_value, _) in faults {
        cluster.set(0, setting, unsafe_value);
        nodes[0].wait_until_problem(&format!("{setting} is"));
        assert!(!pending.is_finished() && report(&nodes[0])["seq"] == acknowledged, "{setting}");
    }
    assert!(nodes[0].ha(&["status"]).stdout.contains("PROBLEM: PostgreSQL: fsync is off"));
    faults.iter().for_each(|(setting, _, safe_value)| cluster.set(0, setting, safe_value));
    cluster.start_server(1);
    assert!(pending.join().unwrap());
    assert_eq!(drain(&nodes[0]), ["released"]);
}

#[test]
fn losing_one_replica_costs_nothing_and_losing_the_primary_a_pause() {
    let Some(mut cluster) = Cluster::start(2) else { return };
    let mut nodes = start(&cluster, 2, LONG_LEASE);
    cluster.kill_server(2);
    put(&nodes[0], "one replica");
    cluster.start_server(2);
    cluster.kill_server(0);
    let pending = begin_put(&nodes[0], "no primary");
    nodes[0].wait_until_problem("cannot connect to a PostgreSQL primary");
    cluster.promote(cluster.best_replica());
    assert!(pending.join().unwrap());
    assert_eq!(report(&nodes[0])["epoch"], 1);
    nodes[0].stop().succeeded();
    nodes[1].wait_until(Role::Active);
    assert_eq!(drain(&nodes[1]), ["one replica", "no primary"]);
}

#[test]
fn without_replicas_the_nodes_wait_and_say_why_and_the_primary_may_be_lost_with_the_active_node() {
    let Some(mut cluster) = Cluster::start(2) else { return };
    let mut nodes = start(&cluster, 2, "");
    put(&nodes[0], "first");
    [1, 2].into_iter().for_each(|replica| cluster.stop_server(replica));
    assert!(!begin_put(&nodes[0], "unknown").join().unwrap());
    nodes.0.iter().for_each(|node| wait_until_waiting(node, "waiting for a synchronous replica"));
    assert!(crate::refused(&nodes[1], &["status"]).contains("waiting for a synchronous replica"));
    [1, 2].into_iter().for_each(|replica| cluster.start_server(replica));
    let active = wait::until("a node serves again", PATIENCE, || {
        let active = nodes.active_now()?;
        let mut app =
            integration_tests::mq::Mq::connect(&nodes[active].connect_options("DEV.APP.SVRCONN")).ok()?;
        app.put_one("DEV.QUEUE.2", "", "probe").ok().map(|_| active)
    });
    put(&nodes[active], "second");
    nodes[active].destroy();
    cluster.kill_server(0);
    wait_until_waiting(&nodes[1 - active], "it is a replica");
    cluster.promote(cluster.best_replica());
    nodes[1 - active].wait_until(Role::Active);
    let mut texts = drain(&nodes[1 - active]);
    texts.retain(|text| text != "unknown");
    assert_eq!(texts, ["first", "second"]);
}

#[test]
fn promoting_a_lagging_replica_stops_the_nodes_and_the_best_directory_is_imported() {
    let Some(mut cluster) = Cluster::start(2) else { return };
    let mut nodes = start(&cluster, 1, "");
    put(&nodes[0], "on all");
    cluster.wait_until_replayed(2);
    cluster.stop_server(2);
    put(&nodes[0], "lost by the database");
    [0, 1].into_iter().for_each(|server| cluster.kill_server(server));
    cluster.start_server(2);
    cluster.promote(2);
    cluster.rejoin(1);
    assert_failed(&nodes[0].ended(), "the database has lost acknowledged writes");
    // A node with an empty data directory cannot detect the loss itself, but must still refuse to start.
    let mut empty = node(&cluster, "b", "");
    empty.start();
    assert_failed(&empty.ended(), "ha import");
    assert_failed(&nodes[0].ha(&["import"]), "already holds a store");
    cluster.sql(2, "DROP SCHEMA mqe_gate1 CASCADE");
    nodes[0].start();
    assert_failed(&nodes[0].ended(), "belongs to a different store");
    assert!(nodes[0].ha(&["import"]).succeeded().stdout.contains("it takes a new identity"));
    empty.start();
    empty.wait_until(Role::Active);
    assert_eq!(drain(&empty), ["on all", "lost by the database"]);
}

#[test]
fn a_loss_is_recorded_while_another_session_locks_the_head() {
    let Some(cluster) = Cluster::start(0) else { return };
    let mut nodes = start(&cluster, 1, "");
    put(&nodes[0], "lost by the database");
    nodes[0].stop().succeeded();
    cluster.sql(0, "UPDATE mqe_gate1.head SET seq = 0");
    // Lock the `head` row, as a commit that is waiting for a replica would.
    let _blocker = cluster.begin_sql(0, "UPDATE mqe_gate1.head SET seq = seq; SELECT pg_sleep(600)");
    cluster.wait_until_sql(0, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1");
    nodes[0].start();
    assert_failed(&nodes[0].ended(), "the database has lost acknowledged writes");
    assert_eq!(cluster.sql(0, "SELECT state FROM mqe_gate1.head"), "rolled-back");
}

#[test]
fn a_database_restored_from_a_backup_is_refused_until_it_is_accepted_and_gets_a_new_identity() {
    let Some(mut cluster) = Cluster::start(0) else { return };
    let mut nodes = start(&cluster, 1, "");
    put(&nodes[0], "in the backup");
    nodes[0].stop().succeeded();
    cluster.stop_server(0);
    let backup = cluster.backup(0);
    cluster.start_server(0);
    nodes[0].start();
    nodes[0].wait_until(Role::Active);
    put(&nodes[0], "after the backup");
    assert_failed(&nodes[0].ha(&["restored"]), "stop all nodes first");
    cluster.stop_server(0);
    wait_until_waiting(&nodes[0], "cannot connect to a PostgreSQL primary");
    cluster.restore(0, &backup);
    cluster.start_server(0);
    assert_failed(&nodes[0].ended(), "ha restored");
    let predicted = nodes[0].ha(&["restored", "--dry-run"]).succeeded().stdout;
    assert!(predicted.contains("so acknowledged changes would be lost"), "{predicted}");
    assert!(nodes[0].ha(&["status"]).stdout.contains("PROBLEM: the database has lost"));
    nodes[0].ha(&["restored"]).succeeded();
    nodes[0].start();
    nodes[0].wait_until(Role::Active);
    assert_eq!(drain(&nodes[0]), ["in the backup"]);
    nodes[0].wait_until_logged("the store has a new identity");
}

#[test]
fn above_bytes_max_intake_pauses_and_draining_goes_on() {
    let Some(cluster) = Cluster::start(0) else { return };
    let nodes = start(&cluster, 1, &format!("{SMALL_SEGMENTS}{LONG_LEASE}bytes_max = 4194304"));
    // Messages of the second size are stored in body files.
    for (bytes, expected) in [(200_000, 15..23), (1_500_000, 1..5)] {
        let (mut app, mut accepted) = (app(&nodes[0]), 0);
        // Intake can resume after a refusal, when compaction frees the segments of the previous round.
        let refusal = wait::until("the limit is reported", PATIENCE, || {
            let refusal = loop {
                match app.put_one(QUEUE, "", padded("filler", bytes)) {
                    Ok(_) => accepted += 1,
                    refusal => break reason(refusal),
                }
                assert!(accepted < expected.end);
            };
            nodes[0].problems().contains("bytes_max").then_some(refusal)
        });
        assert!(refusal == Reason(2192) && expected.contains(&accepted), "{refusal} after {accepted}");
        // A single commit frees all the space, and intake must resume without any further write.
        let queue = app.open(QUEUE, "", OpenOptions::INPUT_SHARED).unwrap();
        (0..accepted)
            .for_each(|_| assert!(app.get(queue, GetOptions::SYNCPOINT, Duration::ZERO).unwrap().is_some()));
        app.commit().unwrap();
        wait::until("intake resumes", PATIENCE, || {
            (nodes[0].metric("mqe_store_short_of_room") == 0.0).then_some(())
        });
    }
    put(&nodes[0], "again");
}

#[test]
fn while_the_database_is_full_everything_waits() {
    let Some(disk) = Disk::sound(32) else { return };
    let Some(cluster) = Cluster::start(0) else { return };
    let mut nodes = start(&cluster, 1, "");
    let space = disk.path().join("space");
    std::fs::create_dir(&space).unwrap();
    let owner = std::fs::metadata(cluster.directory(0)).unwrap();
    std::os::unix::fs::chown(&space, Some(std::os::unix::fs::MetadataExt::uid(&owner)), None).unwrap();
    for parent in disk.path().ancestors().take(2) {
        std::fs::set_permissions(parent, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    }
    cluster.sql(0, &format!("CREATE TABLESPACE small LOCATION '{}'", space.display()));
    cluster.sql(0, "ALTER TABLE mqe_gate1.extent SET TABLESPACE small");
    let active = nodes.active();
    put(&nodes[active], "before");
    let filler = disk.fill(0);
    assert!(!begin_put(&nodes[0], &padded("refused", 900_000)).join().unwrap());
    nodes[0].wait_until_logged("the database is full");
    nodes[0].stop();
    std::fs::remove_file(filler).unwrap();
    nodes[0].start();
    nodes[0].wait_until(Role::Active);
    assert_eq!(drain(&nodes[0]), ["before"]);
}
