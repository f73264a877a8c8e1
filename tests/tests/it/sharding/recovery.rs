//! A gateway becomes a hub and a single gateway again, and a sharded gateway loses or restores stores.

use integration_tests::ha::Role;

use super::*;

/// Puts a message to all devices, and waits until every copy is stored.
fn put_to_all(shards: &Shards, text: &str, waiting: u64) {
    put(&shards[0], "NEWS%/all", text, "");
    wait_for_copies(&shards[0], waiting);
}

#[test]
fn single_gateway_becomes_a_hub_and_single_again() {
    let mut shards = Shards::prepare(GATEWAY, Layout { members: 1, ..Layout::default() });
    let file = shards[0].config_file();
    let sharded = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, "").unwrap();
    shards.restart(0);
    let devices = add_devices(&shards, 8);
    put(&shards[0], "NEWS%/all", "before", "--property mqe_summary=true --reply-to DEV.QUEUE.1");
    wait_for_copies(&shards[0], 8);
    shards[0].kill();

    std::fs::write(&file, &sharded).unwrap();
    shards.restart(0);
    shards.restart(1);
    shards.add(1);
    put_to_all(&shards, "between", 16);
    let chosen: [String; 2] = one_of_each(&shards, &devices);
    for device in &devices {
        assert_eq!(http::receive(&shards[shards.owner(device)], device), "before");
    }
    assert_eq!(delivery::replies(&shards[0], 1)[0]["counts"]["delivered"], 8);

    shards[0].stop();
    std::fs::write(&file, "").unwrap();
    let refusal = shards[0].spawn().wait(TIMEOUT).stderr;
    assert!(refusal.contains("the configuration has no [sharding]"), "{refusal}");
    std::fs::write(&file, &sharded).unwrap();
    shards.restart(0);
    shards.members("drain M1").assert_success();
    shards[0].stop();
    std::fs::write(&file, "").unwrap();
    shards.restart(0);
    for device in &chosen {
        assert_eq!(pull(&shards[0], device, 1), ["between"]);
    }
}

#[test]
fn lost_member_is_replaced_by_an_empty_one() {
    let mut shards = start(1, "");
    let [kept, lost] = one_of_each(&shards, &add_devices(&shards, 8));
    shards[1].destroy();
    put(&shards[0], &format!("NEWS%{lost}"), "meanwhile", "");
    put(&shards[0], &format!("NEWS%{kept}"), "unaffected", "");
    assert_eq!(pull(&shards[0], &kept, 1), ["unaffected"]);
    shards.restart(1);
    shards[0].wait_until_problem("members accept");
    shards.members("accept").assert_success();
    succeeds(&shards[0], &format!("devices add {lost}"), "");
    assert_eq!(pull(&shards[1], &lost, 1), ["meanwhile"]);
}

#[test]
fn lost_hub_learns_the_slots_from_its_members() {
    let mut shards = start(1, "");
    let devices = add_devices(&shards, 8);
    let [_, device] = one_of_each(&shards, &devices);
    put_to_all(&shards, "before", 8);
    shards[0].destroy();
    shards.restart(0);
    put(&shards[0], &format!("NEWS%{device}"), "meanwhile", "");
    shards[0].wait_until_problem("members accept --member M1=");
    assert_eq!(shards[0].depth("GATE1"), 1, "the message is not routed to the hub itself");
    let refusal = shards.members(&format!("add M1 --address {}", shards.address(1))).stderr;
    assert!(refusal.contains("members accept"), "{refusal}");
    shards.members(&format!("accept --member M1={}", shards.address(1))).assert_success();
    put(&shards[0], &format!("NEWS%{device}"), "after", "");
    assert_eq!(pull(&shards[1], &device, 3), ["before", "meanwhile", "after"]);
}

#[test]
fn all_stores_are_restored_from_backups() {
    let mut shards = start(1, "");
    let chosen: [String; 2] = one_of_each(&shards, &add_devices(&shards, 8));
    put_to_all(&shards, "saved", 8);
    wait::until("empty queues", TIMEOUT, || {
        let is_empty = |member: &Value| member["queued_at_hub"] == 0 && member["queued_at_member"] == 0;
        shards.report()["members"].as_array().unwrap().iter().all(is_empty).then_some(())
    });
    shards.gateways.iter().for_each(|gateway| succeeds(gateway, "backup copy", ""));
    put_to_all(&shards, "later", 16);
    for gateway in &mut shards.gateways {
        gateway.destroy();
        succeeds(gateway, "restore copy", "");
    }
    shards.gateways.iter_mut().for_each(|gateway| gateway.start());
    shards.gateways.iter_mut().for_each(|gateway| gateway.wait_until(Role::Active));
    shards.members("accept").assert_success();
    put_to_all(&shards, "restored", 16);
    for (index, device) in chosen.iter().enumerate() {
        assert_eq!(pull(&shards[index], device, 2), ["saved", "restored"]);
    }
}

#[test]
fn stores_with_queued_entries_open_whole() {
    let mut shards = Shards::prepare(GATEWAY, Layout { members: 1, ..Layout::default() });
    let fixture = shards[0].folder().join("fixture");
    crate::upgrade::extract_fixture("sharding-1", &fixture);
    for (index, folder) in ["hub", "m1"].into_iter().enumerate() {
        crate::upgrade::copy_dir(&fixture.join(folder), &shards[index].data());
        shards.restart(index);
    }
    shards.add(1);
    assert_eq!(get_texts(&mut app(&shards[0]), "DEV.QUEUE.2", 1), ["reading"]);
    for device in (0..8).map(|number| format!("TILL{}", 3 * number)) {
        assert_eq!(pull(&shards[shards.owner(&device)], &device, 2), ["monday", "tuesday"]);
    }
    for summary in delivery::replies(&shards[0], 2) {
        assert_eq!(summary["counts"]["delivered"], 8);
    }
}
