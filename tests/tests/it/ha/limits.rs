//! A mirrored gateway with a full standby disk, a slow link or an old snapshot.

use std::net::SocketAddr;

use integration_tests::delay::start_slow_proxy;
use integration_tests::disk::Disk;
use integration_tests::ha::Role;
use integration_tests::postgres;

use super::*;

#[suite::root]
#[test]
fn standby_with_full_disk_recovers() {
    let disk = Disk::healthy(96);
    let cluster = Cluster::start(0);
    let config = format!("{SMALL_SEGMENTS}[ha]\nlease_ms = 6000");
    let small =
        Node::new(Service::prepare(GATEWAY).with_data(disk.path().join("data")), &cluster, "b", &config);
    let mut nodes = Nodes::start_all([node(&cluster, "a", &config), small]);
    (0..8).for_each(|_| put(&nodes[0], &padded("obsolete", 900_000)));
    wait_until_caught_up(&cluster, &nodes[1]);
    let filler = disk.fill(0);
    (0..2).for_each(|_| put(&nodes[0], &padded("obsolete", 900_000)));
    wait_for_standby_problem(&nodes[1], "No space left");

    // The standby has seen steps that it could not fetch, so its directory must not replace the database.
    nodes[1].stop().assert_success();
    let other_schema = format!("{config}\nschema = 'empty'");
    let importer =
        Node::new(Service::prepare(GATEWAY).with_data(nodes[1].data()), &cluster, "b", &other_schema);
    assert_failed(&importer.ha(&["import"]), "but the node has seen step");

    assert_eq!(drain(&nodes[0]).len(), 10);
    put(&nodes[0], &padded("kept", 900_000));
    // A backup takes a checkpoint, after which the old segments are removed.
    run_tool(&nodes[0], &["store", "backup", "backup"]);
    cluster.wait_until_sql(0, "SELECT sum(length) < 5000000 FROM mqe_gate1.file", "t");
    nodes[1].start();
    nodes[1].wait_until_logged("removing obsolete files");
    wait_until_caught_up(&cluster, &nodes[1]);
    // An active node also needs its reserve.
    std::fs::remove_file(filler).unwrap();
    nodes[0].stop().assert_success();
    nodes[1].wait_until(Role::Active);
    assert_eq!(drain(&nodes[1]), ["kept"]);
}

#[suite::postgres]
#[test]
fn slow_link_is_reported_and_ends_no_term() {
    let cluster = Cluster::start(0);
    // The message takes longer than a statement may, which is a quarter of the lease time.
    let proxy = start_slow_proxy(SocketAddr::from(([127, 0, 0, 1], cluster.port(0))), 800_000).unwrap();
    let connection = postgres::connection(&[proxy.port()], false);
    let slow = |name| {
        Node::with_database(Service::prepare(GATEWAY), &connection, "external", name, "[ha]\nlease_ms = 8000")
    };
    let mut nodes = Nodes::start_all([slow("a"), slow("b")]);
    put(&nodes[0], &padded("large", 3_000_000));
    nodes[0].wait_until_problem("node a: large transfers to or from the database are slow");
    wait_until_caught_up(&cluster, &nodes[1]);
    assert_eq!(ha_report(&nodes[1])["epoch"], 1);
    nodes[0].stop().assert_success();
    nodes[1].wait_until(Role::Active);
    assert_eq!(drain(&nodes[1]), ["large"]);
}

#[suite::postgres]
#[test]
fn failed_large_step_is_withdrawn_and_sent_in_parts() {
    let cluster = Cluster::start(0);
    let nodes = start(&cluster, 1, LONG_LEASE);
    // A sequence counts the refusals, because it is not rolled back.
    cluster.sql(
        0,
        "CREATE SEQUENCE public.refusals; CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER \
         AS $$ BEGIN RAISE 'refusal %', nextval('public.refusals'); END $$; \
         CREATE TRIGGER refuse BEFORE UPDATE ON mqe_gate1.file_end FOR EACH ROW \
         WHEN (NEW.length - OLD.length > 70000) EXECUTE FUNCTION refuse()",
    );
    put(&nodes[0], &padded("large", 500_000));
    assert_eq!(cluster.sql(0, "SELECT is_called FROM public.refusals"), "t");
    let mut nodes = Nodes(vec![node(&cluster, "b", LONG_LEASE)].into_iter().chain(nodes.0).collect());
    nodes[1].stop().assert_success();
    nodes[0].start();
    nodes[0].wait_until(Role::Active);
    assert_eq!(drain(&nodes[0]), ["large"]);
}

#[suite::postgres]
#[test]
fn old_snapshot_adds_no_work_to_a_step() {
    let cluster = Cluster::start(0);
    start(&cluster, 1, "")[0].stop().assert_success();
    let _snapshot = cluster.spawn_sql(
        0,
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM mqe_gate1.head; SELECT pg_sleep(600)",
    );
    cluster.wait_until_sql(0, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1");
    let step = "SELECT apply_step(true, epoch, holder, seq + 1, '{append}', ARRAY[id], ARRAY[''], ARRAY[length], '{1}', '{0}', \
         ARRAY[id], ARRAY[length], '{x}') FROM head, (SELECT * FROM file WHERE path = 'format') AS file";
    let steps = |count| {
        format!(
            "DO $$ BEGIN FOR i IN 1..{count} LOOP {}; END LOOP; END $$;",
            step.replacen("SELECT", "PERFORM", 1)
        )
    };
    let measure = format!("EXPLAIN (ANALYZE, BUFFERS) {step};");
    let script = format!(
        "SET search_path = mqe_gate1; UPDATE head SET holder = 1; {} {measure} {} {measure}",
        steps(10),
        steps(8_000)
    );
    let plans = cluster.sql(0, &script);
    // The first count of each plan is the total of the pages that the statement has read.
    let pages = |plan: &str| {
        let count =
            plan.split_once("shared hit=").unwrap().1.split(|letter: char| !letter.is_ascii_digit()).next();
        count.unwrap().parse::<u32>().unwrap()
    };
    let (before, after) = plans.split_once("Execution Time").unwrap();
    assert!(pages(after) < pages(before) + 40, "{plans}");
}
