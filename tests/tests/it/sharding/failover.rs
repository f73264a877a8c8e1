//! A sharded gateway whose hub and members are mirrored.

use integration_tests::ha::Role;
use integration_tests::postgres::Cluster;

use super::*;

#[suite::postgres]
#[test]
fn standbys_take_over_the_hub_and_a_member() {
    let cluster = Cluster::start(0);
    let layout = Layout { members: 1, database: Some(&cluster), has_standbys: true, ..Layout::default() };
    let mut shards = Shards::start(GATEWAY, layout);
    shards.standbys.iter_mut().for_each(|standby| standby.start());
    shards.add(1);
    let chosen: [String; 2] = one_of_each(&shards, &add_devices(&shards, 8));
    put(&shards[0], "NEWS%/all", "before", "");
    wait_for_copies(&shards[0], 8);
    // The member still has this put when both nodes are lost.
    succeeds(&shards[0], "sources stop members", "");
    let upstream = format!("POST /v1/devices/{}/queues/DEV.QUEUE.2", chosen[1]);
    assert_eq!(http::call(&shards[1], &upstream, &[], "up").status, 201);
    shards[1].destroy();
    put(&shards[0], "NEWS%/all", "between", "");
    shards[0].destroy();

    std::mem::swap(&mut shards.gateways, &mut shards.standbys);
    shards.gateways.iter_mut().for_each(|gateway| gateway.wait_until(Role::Active));
    succeeds(&shards[0], "sources start members", "");
    put(&shards[0], "NEWS%/all", "after", "");
    for (index, device) in chosen.iter().enumerate() {
        assert_eq!(pull(&shards[index], device, 3), ["before", "between", "after"]);
    }
    assert_eq!(get_texts(&mut app(&shards[0]), "DEV.QUEUE.2", 1), ["up"]);
}

#[suite::postgres]
#[test]
fn recovery_adds_the_queued_entries_that_the_database_lost() {
    let mut cluster = Cluster::start(0);
    let config = "[[exit]]\nkind = 'destination-rewrite'\n[[exit]]\nkind = 'exclaim'";
    let layout =
        Layout { members: 1, config, database: Some(&cluster), has_standbys: true, ..Layout::default() };
    let mut shards = Shards::start(GATEWAY, layout);
    shards.add(1);
    let devices = add_devices(&shards, 24);
    let mut at_member = devices.iter().filter(|device| shards.owner(device) == 1);
    let device = at_member.next().unwrap();
    let disabled = at_member.next().unwrap();
    succeeds(&shards[0], &format!("devices disable {disabled} --intake refuse"), "");
    shards.gateways.iter_mut().rev().for_each(|gateway| _ = gateway.stop());
    cluster.stop_server(0);
    let backup = cluster.backup(0);
    cluster.start_server(0);

    // Only the hub's files will have these entries for the member.
    shards.restart(0);
    put(&shards[0], &format!("NEWS%{device}"), "direct", "");
    put(&shards[0], &format!("NEWS%{disabled}"), "refused", "");
    put(&shards[0], "NEWS%/all", "group", "");
    shards[0].wait_until_transferred();
    shards[0].stop();
    cluster.stop_server(0);
    cluster.restore(0, &backup);
    cluster.start_server(0);

    // The hub's other node serves the older database, so the recovery must merge the two histories.
    shards.standbys[0].start();
    shards.standbys[0].wait_until(Role::Active);
    put(&shards.standbys[0], &format!("NEWS%{device}"), "newer", "");
    shards.standbys[0].wait_until_transferred();
    shards[0].start();
    shards.standbys[0].wait_until_problem("has set its files aside");
    shards[0].kill();
    shards.standbys[0].stop();
    shards[0].ha(&["recover"]).assert_success();

    shards.restart(0);
    shards.restart(1);
    shards.members("accept").assert_success();
    assert_eq!(pull(&shards[1], device, 3), ["newer!", "direct!", "group!"]);
    assert_eq!(crate::mqtt::dead_letters(&shards[0], 1)[0], (Reason::PUT_INHIBITED, "refused".into()));
}
