//! Failures of the PostgreSQL database.

use integration_tests::disk::Disk;
use integration_tests::ha::Role;
use integration_tests::mq::reason;
use mq_wire::{GetOptions, OpenOptions, Reason};

use super::*;

const FROM_SYNC_REP_WAITERS: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'gate'";

/// Waits until a mirrored write that contains `text` is visible on the primary, which can happen before any
/// replica has it. Runs the given SQL statement before each poll.
fn wait_until_visible(cluster: &Cluster, text: &str, statement: &str) {
    let query = format!("SELECT count(*) FROM mqe_gate1.extent WHERE position('{text}' IN bytes) > 0");
    wait::until("the step is visible", TIMEOUT, || {
        cluster.sql(0, statement);
        (cluster.sql(0, &query) == "1").then_some(())
    });
}

#[suite::postgres]
#[test]
fn in_doubt_write_applies_once_after_replication() {
    let mut cluster = Cluster::start(1);
    let nodes = start(&cluster, 1, "[ha]\nlease_ms = 600000");
    // The store writes a sync marker shortly after a put. Wait for the marker, so that its database write is
    // not the one that blocks on the replica.
    put(&nodes[0], "before");
    let is_marked = "SELECT length(bytes) <= 80 FROM mqe_gate1.extent \
         WHERE file = (SELECT id FROM mqe_gate1.file WHERE path = 'journal/00000001.seg') ORDER BY start DESC LIMIT 1";
    cluster.wait_until_sql(0, is_marked, "t");
    cluster.wait_until_sql(0, &format!("SELECT count(*) {FROM_SYNC_REP_WAITERS}"), "0");
    cluster.stop_server(1);
    let pending = begin_put(&nodes[0], "in doubt");
    let assert_still_waiting = |cluster: &Cluster| {
        cluster.wait_until_sql(0, &format!("SELECT count(*) {FROM_SYNC_REP_WAITERS}"), "1");
        assert!(!pending.is_finished());
    };
    wait_until_visible(
        &cluster,
        "in doubt",
        &format!("SELECT pg_cancel_backend(pid) {FROM_SYNC_REP_WAITERS}"),
    );
    nodes[0].wait_until_logged("did not confirm that a replica has the commit");
    assert_still_waiting(&cluster);
    cluster.sql(0, &format!("SELECT pg_terminate_backend(pid, 30000) {FROM_SYNC_REP_WAITERS}"));
    assert_still_waiting(&cluster);
    cluster.kill_server(0);
    cluster.start_server(0);
    assert_still_waiting(&cluster);
    cluster.start_server(1);
    assert!(pending.join().unwrap());
    wait_until_visible(&cluster, "in doubt", "SELECT");
    assert_eq!(drain(&nodes[0]), ["before", "in doubt"]);
    assert_eq!(ha_report(&nodes[0])["epoch"], 1);
}

#[suite::postgres]
#[test]
fn unsafe_database_settings_block_acknowledgements() {
    let mut cluster = Cluster::start(1);
    // The gateway overrides this setting, so its commits still wait for the replica.
    cluster.set(0, "synchronous_commit", "local");
    let nodes = start(&cluster, 1, "[ha]\nlease_ms = 600000");
    cluster.stop_server(1);
    let pending = begin_put(&nodes[0], "released");
    cluster.wait_until_sql(0, &format!("SELECT count(*) {FROM_SYNC_REP_WAITERS}"), "1");
    let acknowledged = ha_report(&nodes[0])["seq"].clone();
    let faults = [("synchronous_standby_names", "", postgres::STANDBY_NAMES), ("fsync", "off", "on")];
    for (setting, unsafe_value, _) in faults {
        cluster.set(0, setting, unsafe_value);
        nodes[0].wait_until_problem(&format!("{setting} is"));
        assert!(!pending.is_finished() && ha_report(&nodes[0])["seq"] == acknowledged, "{setting}");
    }
    assert!(nodes[0].ha(&["status"]).stdout.contains("PROBLEM: PostgreSQL: fsync is off"));
    faults.iter().for_each(|(setting, _, safe_value)| cluster.set(0, setting, safe_value));
    cluster.start_server(1);
    assert!(pending.join().unwrap());
    assert_eq!(drain(&nodes[0]), ["released"]);
}

#[suite::postgres]
#[test]
fn survives_loss_of_replica_or_primary() {
    let mut cluster = Cluster::start(2);
    let mut nodes = start(&cluster, 2, LONG_LEASE);
    cluster.kill_server(2);
    put(&nodes[0], "one replica");
    cluster.start_server(2);
    cluster.kill_server(0);
    let pending = begin_put(&nodes[0], "no primary");
    nodes[0].wait_until_problem("cannot connect to a PostgreSQL primary");
    cluster.promote(cluster.best_replica());
    assert!(pending.join().unwrap());
    assert_eq!(ha_report(&nodes[0])["epoch"], 1);
    nodes[0].stop().assert_success();
    nodes[1].wait_until(Role::Active);
    assert_eq!(drain(&nodes[1]), ["one replica", "no primary"]);
}

#[suite::postgres]
#[test]
fn recovers_from_replica_outage_and_double_failure() {
    let mut cluster = Cluster::start(2);
    let mut nodes = start(&cluster, 2, "");
    put(&nodes[0], "first");
    [1, 2].into_iter().for_each(|replica| cluster.stop_server(replica));
    assert!(!begin_put(&nodes[0], "unknown").join().unwrap());
    nodes.0.iter().for_each(|node| wait_for_standby_problem(node, "waiting for a synchronous replica"));
    assert!(crate::expect_refusal(&nodes[1], &["status"]).contains("waiting for a synchronous replica"));
    [1, 2].into_iter().for_each(|replica| cluster.start_server(replica));
    let active = wait::until("a node serves again", TIMEOUT, || {
        let active = nodes.try_active()?;
        let mut app =
            integration_tests::mq::Mq::connect(&nodes[active].connect_options("DEV.APP.SVRCONN")).ok()?;
        app.put_one("DEV.QUEUE.2", "", "probe").ok().map(|_| active)
    });
    put(&nodes[active], "second");
    nodes[active].destroy();
    cluster.kill_server(0);
    wait_for_standby_problem(&nodes[1 - active], "it is a replica");
    cluster.promote(cluster.best_replica());
    nodes[1 - active].wait_until(Role::Active);
    let mut texts = drain(&nodes[1 - active]);
    texts.retain(|text| text != "unknown");
    assert_eq!(texts, ["first", "second"]);
}

#[suite::postgres]
#[test]
fn node_of_rolled_back_database_can_be_imported() {
    let mut cluster = Cluster::start(2);
    let mut nodes = start(&cluster, 1, "");
    put(&nodes[0], "on all");
    cluster.wait_until_replayed(2);
    cluster.stop_server(2);
    put(&nodes[0], "lost by the database");
    [0, 1].into_iter().for_each(|server| cluster.kill_server(server));
    cluster.start_server(2);
    cluster.promote(2);
    cluster.rejoin(1);
    assert_failed(&nodes[0].wait_for_exit(), "the database has lost acknowledged writes");
    // A node with an empty data directory cannot detect the loss itself, but must still refuse to start.
    let mut empty = node(&cluster, "b", "");
    empty.start();
    assert_failed(&empty.wait_for_exit(), "ha recover");
    assert_failed(&nodes[0].ha(&["import"]), "already holds this store");
    cluster.sql(2, "ALTER SCHEMA mqe_gate1 RENAME TO old");
    nodes[0].start();
    assert_failed(&nodes[0].wait_for_exit(), "belongs to a different store");
    assert!(nodes[0].ha(&["import"]).assert_success().stdout.contains("it takes a new identity"));
    empty.start();
    empty.wait_until(Role::Active);
    assert_eq!(drain(&empty), ["on all", "lost by the database"]);
}

#[suite::postgres]
#[test]
fn data_loss_is_recorded_despite_row_lock() {
    let cluster = Cluster::start(0);
    let mut nodes = start(&cluster, 1, "");
    put(&nodes[0], "lost by the database");
    nodes[0].stop().assert_success();
    cluster.sql(0, "DELETE FROM mqe_gate1.history WHERE last_seq > 0");
    // Lock the `head` row, as a commit that is waiting for a replica would.
    let _blocker = cluster.spawn_sql(0, "UPDATE mqe_gate1.head SET epoch = epoch; SELECT pg_sleep(600)");
    cluster.wait_until_sql(0, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1");
    nodes[0].start();
    assert_failed(&nodes[0].wait_for_exit(), "the database has lost acknowledged writes");
    assert_eq!(cluster.sql(0, "SELECT state FROM mqe_gate1.head"), "rolled-back");
}

#[suite::postgres]
#[test]
fn restored_database_is_refused_until_accepted() {
    let mut cluster = Cluster::start(0);
    let mut nodes = start(&cluster, 1, "");
    put(&nodes[0], "in the backup");
    nodes[0].stop().assert_success();
    cluster.stop_server(0);
    let backup = cluster.backup(0);
    cluster.start_server(0);
    nodes[0].start();
    nodes[0].wait_until(Role::Active);
    put(&nodes[0], "after the backup");
    assert_failed(&nodes[0].ha(&["restored"]), "stop all nodes first");
    cluster.stop_server(0);
    wait_for_standby_problem(&nodes[0], "cannot connect to a PostgreSQL primary");
    cluster.restore(0, &backup);
    cluster.start_server(0);
    assert_failed(&nodes[0].wait_for_exit(), "ha restored");
    let predicted = nodes[0].ha(&["restored", "--dry-run"]).assert_success().stdout;
    assert!(predicted.contains("so acknowledged changes would be lost"), "{predicted}");
    assert!(nodes[0].ha(&["status"]).stdout.contains("PROBLEM: the database has lost"));
    nodes[0].ha(&["restored"]).assert_success();
    nodes[0].start();
    nodes[0].wait_until(Role::Active);
    assert_eq!(drain(&nodes[0]), ["in the backup"]);
    nodes[0].wait_until_logged("the store has a new identity");
    wait_for_status(&nodes[0], "note: node a keeps the files that it has set aside");
}

#[suite::postgres]
#[test]
fn bytes_max_blocks_puts_but_not_gets() {
    let cluster = Cluster::start(0);
    let nodes = start(&cluster, 1, &format!("{SMALL_SEGMENTS}{LONG_LEASE}bytes_max = 4194304"));
    // Messages of the second size are stored in body files.
    for (bytes, expected) in [(200_000, 15..23), (1_500_000, 1..5)] {
        let (mut app, mut accepted) = (app(&nodes[0]), 0);
        // Puts can succeed again after a refusal, when compaction frees the segments of the previous
        // iteration.
        let refusal = wait::until("the limit is reported", TIMEOUT, || {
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
        // A single commit frees all the space, and new messages must then be accepted without any further
        // write.
        let queue = app.open(QUEUE, "", OpenOptions::INPUT_SHARED).unwrap();
        (0..accepted)
            .for_each(|_| assert!(app.get(queue, GetOptions::SYNCPOINT, Duration::ZERO).unwrap().is_some()));
        app.commit().unwrap();
        wait::until("intake resumes", TIMEOUT, || {
            (nodes[0].metric("mqe_store_short_of_room") == 0.0).then_some(())
        });
    }
    put(&nodes[0], "again");
}

#[suite::root]
#[test]
fn put_to_full_database_is_not_acknowledged() {
    let disk = Disk::healthy(32);
    let cluster = Cluster::start(0);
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
