//! Upgrades from the released versions of the PostgreSQL schema, and of a node's marker file.

use std::process::Command;

use integration_tests::ha::Role;

use super::*;
use crate::groups::{fails, succeeds};
use crate::returning::wait_for_output;
use crate::written_bytes::pull;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures");

fn cluster_with_version(version: u32) -> Cluster {
    let cluster = Cluster::start(0);
    let dump = Command::new("gzip")
        .args(["-dc", &format!("{FIXTURES}/mirror-{version}/dump.sql.gz")])
        .output()
        .unwrap()
        .stdout;
    cluster.sql(0, &format!("SET ROLE gate; {}", String::from_utf8(dump).unwrap()));
    cluster
}

#[suite::postgres]
#[test]
fn version_1_is_migrated_beside_an_older_active_node() {
    let cluster = cluster_with_version(1);
    let sql =
        |statement: &str| cluster.sql(0, &format!("SET ROLE gate; SET search_path = mqe_gate1; {statement}"));
    // These are the statements of a program that knows only version 1.
    let take = "UPDATE head SET epoch = epoch + 1, holder = 7, node = 'old' WHERE state = 'live' AND seq > 0 RETURNING version";
    let heartbeat =
        "SELECT append(true, epoch, 7, seq + 1, '{}', '{}', '{}', '{}', '{}', '{}', '') FROM head";
    let snapshot = "SELECT * FROM head, file ORDER BY id";
    assert_eq!([sql(take), sql(heartbeat)], ["1", "applied"]);
    let (before, mut new) = (sql(snapshot), node(&cluster, "new", LONG_LEASE));
    assert!(new.ha(&["status"]).stdout.contains("held by old"));
    assert_eq!(sql("SELECT to_regclass('migration')"), "");

    new.start();
    cluster.wait_until_sql(0, "SELECT max(number) FROM mqe_gate1.migration", "3");
    assert_eq!(sql(snapshot), before);
    assert_eq!([sql(heartbeat), sql(take), sql(heartbeat)], ["applied", "1", "applied"]);
    assert_failed(&new.ha(&["upgrade"]), "node old holds the lease but is not reporting");
    sql("INSERT INTO node VALUES (0, 'old', '{}', now())");
    sql("UPDATE head SET holder = NULL WHERE holder = 7");
    new.wait_until(Role::Active);
    assert_eq!(drain(&new), ["written by schema version 1"]);
    assert!(run_with_config(&new, &["operators", "list"]).contains("ann"));

    // Older programs need extents without gaps.
    let gaps = "SELECT count(*) > 0 FROM file WHERE length > (SELECT sum(length(bytes)) FROM extent WHERE file = id)";
    let format = |node: &Node| std::fs::read_to_string(node.data().join("format")).unwrap();
    let older = "an older program runs on node old";
    assert!(new.ha(&["status"]).stdout.contains(&format!("not possible yet: {older}")));
    assert_failed(&new.ha(&["upgrade", "--dry-run"]), older);
    assert_failed(&new.ha(&["upgrade"]), older);
    sql("UPDATE node SET reported_at = now() - interval '1 hour' WHERE name = 'old'");
    wait_for_status(&new, "ha upgrade`, which is possible now");
    assert!(new.ha(&["upgrade", "--dry-run"]).assert_success().stdout.contains("would be upgraded"));
    assert_eq!([sql("SELECT version FROM head"), sql(gaps), format(&new)], ["1", "f", "2\n"]);
    let add_member = ["groups", "add", "north", "SHOP1"];
    run_tool(&new, &["devices", "add", "SHOP1"]);
    assert!(crate::expect_refusal(&new, &add_member).contains("run `ha upgrade`"));
    let cancel = |node: &Node| crate::expect_refusal(node, &["cancel", &"AB".repeat(24)]);
    assert!(cancel(&new).contains("run `ha upgrade`"));

    assert!(new.ha(&["upgrade"]).assert_success().stdout.contains("a node that is down must"));
    assert!(new.ha(&["upgrade"]).assert_success().stdout.contains("already"));
    assert!(new.ha(&["status", "--json"]).stdout.contains(r#""upgrade":"done""#));
    // The active node learns of the upgrade from a step, at the latest that of the first put.
    put(&new, "first");
    put(&new, "second");
    run_tool(&new, &add_member);
    assert!(cancel(&new).contains("has no delivery record"));
    assert_eq!([sql("SELECT version FROM head"), sql(gaps), format(&new)], ["2", "t", "3\n"]);
    new.stop().assert_success();
    std::fs::remove_dir_all(new.data()).unwrap();
    new.start();
    new.wait_until(Role::Active);
    assert_eq!(drain(&new), ["first", "second"]);
    padding::check_round_trips(&cluster);
}

#[suite::postgres]
#[test]
fn peer_gets_scheduled_messages_early_only_after_its_upgrade() {
    let cluster = cluster_with_version(1);
    let [old, new] = [(); 2].map(|()| Service::prepare(GATEWAY).with_protocols());
    let secret = old.folder().join("peer.secret");
    std::fs::write(&secret, "0123456789abcdef".repeat(2)).unwrap();
    let [old_section, new_section] = [("GATE2", &old), ("GATE1", &new)].map(|(name, peer)| {
        format!(
            "[[peer]]\nname = '{name}'\naddress = '{}'\nsecret_file = '{}'\n",
            peer.devices(),
            secret.display()
        )
    });
    let mut old =
        old.with_names("QM1", "GATE2").with_config(&format!("[gateway]\nname = 'GATE2'\n{new_section}"));
    let mut new = Node::new(new, &cluster, "a", &old_section);
    old.restart();
    new.start();
    new.wait_until(Role::Active);

    succeeds(&old, "devices add SHOP1 && gw send SHOP1 Q tomorrow --delay 1d", "");
    succeeds(&old, "devices move SHOP1 --to GATE1", "");
    fails(&old, "devices move SHOP1 --scheduled --wait 2", "still has 1 message here");
    succeeds(&old, "send SHOP1 Q soon --delay 1s", "");
    assert_eq!(pull(&new, "SHOP1", 1), ["soon"]);
    succeeds(&old, "devices show SHOP1", "1 message is scheduled");
    old.wait_until_problem("needs a newer version or `ha upgrade`");

    new.ha(&["upgrade"]).assert_success();
    wait_for_output(&new, "devices show SHOP1", "1 message is scheduled");

    // The request to send the message back outlives the node that took it.
    succeeds(&new, "devices move SHOP1 --to GATE2", "");
    old.kill();
    succeeds(&new, "devices move SHOP1 --scheduled --wait 0", "1 scheduled message");
    new.destroy();
    new.start();
    old.restart();
    wait_for_output(&old, "devices show SHOP1", "1 message is scheduled");
}

#[suite::postgres]
#[test]
fn older_node_directory_recovers_a_restored_dump() {
    let cluster = cluster_with_version(1);
    let mut node = node(&cluster, "a", "");
    crate::upgrade::extract_fixture("mirror-1-node", &node.data());
    node.start();
    assert_failed(&node.wait_for_exit(), "the database has lost acknowledged writes");
    node.ha(&["recover"]).assert_success();
    node.start();
    node.wait_until(Role::Active);
    assert_eq!(drain(&node), ["written by schema version 1", "written after the dump"]);
}

#[suite::postgres]
#[test]
fn version_2_is_served_with_or_without_the_nodes_directory() {
    for has_directory in [false, true] {
        let cluster = cluster_with_version(2);
        let mut node = node(&cluster, "a", SMALL_SEGMENTS);
        if has_directory {
            crate::upgrade::extract_fixture("mirror-2", &node.data());
        }
        node.start();
        node.wait_until(Role::Active);
        crate::upgrade::assert_deliveries_intact(&node);
    }
}
