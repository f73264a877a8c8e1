//! A sharded summary counts a shop once, with its newest copy, although it has had copies at several members.

use integration_tests::ha::Role;
use integration_tests::postgres::Cluster;
use integration_tests::shards::name;

use super::letters::wait_for_letters;
use super::rollback::reject_next;
use super::versions::{CURRENT, put_version, received};
use super::*;

#[test]
fn summary_counts_a_resent_shop_once_whichever_member_has_finished() {
    for [has_old_finished, has_new_finished] in [[false, false], [true, false], [false, true]] {
        let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
        let hub = &shards[0];
        let owner = |device: &str| -> &Service { &shards[shards.owner(device)] };
        shards.add(1);
        let shops = add_shops(hub, 24);
        let id = put_version(hub, "/all", "list", &format!("{CURRENT} {SUMMARY}"), 24);
        let (at_hub, at_member): (Vec<_>, Vec<_>) = shops.iter().partition(|shop| shards.owner(shop) == 0);
        let finished = if has_old_finished { &at_hub[..] } else { &at_hub[..1] };
        let others = at_member.iter().filter(|_| has_new_finished);
        for shop in finished.iter().chain(others) {
            assert_eq!(received(owner(shop), shop), ["list"]);
        }
        shards.members("drain GATE1").assert_success();
        succeeds(hub, &format!("deliveries resend {}", at_hub[0]), "again");
        assert_eq!(received(owner(at_hub[0]), at_hub[0]), ["list"]);
        for shop in &shops {
            received(owner(shop), shop);
        }

        let summary = replies(hub, 1).remove(0);
        let case = [has_old_finished, has_new_finished];
        assert_eq!([&summary["copies"], &summary["counts"]["delivered"]], [24, 24], "{case:?}");
        wait_for_report(hub, &id, "/copies", 24);
    }
}

#[test]
fn summary_counts_a_resent_shop_whose_old_member_is_the_last_to_finish() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let hub = &shards[0];
    let shops = add_shops(hub, 24);
    // This finds a shop whose slot stays at the hub.
    shards.add(1);
    let last = shops.iter().find(|shop| shards.owner(shop) == 0).unwrap();
    shards.members("drain M1").assert_success();
    let id = put_version(hub, "/all", "list", &format!("{CURRENT} {SUMMARY}"), 24);
    for shop in shops.iter().filter(|shop| *shop != last) {
        assert_eq!(received(hub, shop), ["list"]);
    }
    shards.add(1);
    let moved = shops.iter().find(|shop| shards.owner(shop) == 1).unwrap();
    succeeds(hub, &format!("deliveries resend {moved}"), "again");
    assert_eq!(received(&shards[1], moved), ["list"]);
    wait_for_report(hub, &id, "/copies", 24);
    assert_eq!(received(hub, last), ["list"]);

    let summary = replies(hub, 1).remove(0);
    assert_eq!([&summary["copies"], &summary["counts"]["delivered"]], [24, 24]);
}

#[test]
fn summary_counts_a_shop_once_that_is_resent_its_list_after_each_of_two_moves() {
    let shards = Shards::start(GATEWAY, Layout { members: 2, config: LISTED, ..Layout::default() });
    let hub = &shards[0];
    shards.add(1);
    shards.add(2);
    let owner = |device: &str| -> &Service { &shards[shards.owner(device)] };
    let shops = add_shops(hub, 24);
    put_version(hub, "/all", "list", &format!("{CURRENT} {SUMMARY}"), 24);
    let moving = shops.iter().find(|shop| shards.owner(shop) == 0).unwrap();
    reject_next(hub, moving);
    wait_for_letters(hub, 1);
    for _ in 0..2 {
        shards.members(&format!("drain {}", name(shards.owner(moving)))).assert_success();
        succeeds(hub, &format!("deliveries resend {moving}"), "again");
        assert_eq!(received(owner(moving), moving), ["list"]);
    }
    for shop in &shops {
        received(owner(shop), shop);
    }

    let summary = replies(hub, 1).remove(0);
    assert_eq!(
        [&summary["copies"], &summary["counts"]["delivered"], &summary["missing"]],
        [&json!(24), &json!(24), &json!([])]
    );
}

/// Gives a shop a list at the hub, moves it, and has it reject a further copy. The summary must list it after `disturb`.
fn assert_rejected_resend_is_listed(mut shards: Shards, disturb: impl FnOnce(&mut Shards)) {
    shards.add(1);
    let shops = add_shops(&shards[0], 24);
    put_version(&shards[0], "/all", "list", &format!("{CURRENT} {SUMMARY}"), 24);
    let moving = shops.iter().find(|shop| shards.owner(shop) == 0).unwrap();
    assert_eq!(received(&shards[0], moving), ["list"]);
    shards.members("drain GATE1").assert_success();
    succeeds(&shards[0], &format!("deliveries resend {moving}"), "again");
    reject_next(&shards[1], moving);
    wait_for_letters(&shards[0], 1);
    disturb(&mut shards);
    for shop in &shops {
        received(&shards[1], shop);
    }

    let summary = replies(&shards[0], 1).remove(0);
    let counts = &summary["counts"];
    assert_eq!([&summary["copies"], &counts["delivered"], &counts["dead_lettered"]], [24, 23, 1]);
    assert_eq!(summary["missing"], json!([{ "name": moving, "state": "dead_lettered" }]));
}

#[test]
fn summary_lists_a_shop_that_has_rejected_its_second_copy() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    assert_rejected_resend_is_listed(shards, |shards| {
        for index in 0..2 {
            shards[index].kill();
            shards[index].restart();
        }
    });
}

#[suite::postgres]
#[test]
fn summary_keeps_its_corrections_through_takeovers() {
    let cluster = Cluster::start(0);
    let database = Some(&cluster);
    let layout = Layout { members: 1, config: LISTED, database, has_standbys: true, ..Layout::default() };
    let mut shards = Shards::start(GATEWAY, layout);
    shards.standbys.iter_mut().for_each(|standby| standby.start());
    assert_rejected_resend_is_listed(shards, |shards| {
        shards.gateways.iter_mut().for_each(|gateway| gateway.destroy());
        std::mem::swap(&mut shards.gateways, &mut shards.standbys);
        shards.gateways.iter_mut().for_each(|gateway| gateway.wait_until(Role::Active));
    });
}

#[test]
fn summary_replaces_a_missing_copy_that_is_beyond_its_list() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let [hub, member] = [&shards[0], &shards[1]];
    shards.add(1);
    succeeds(hub, "devices add $(seq -f D%04g 4400)", "");
    let shops = add_shops(hub, 24);
    put_version(hub, "/all", "list", &format!("{CURRENT} {SUMMARY}"), 4_424);
    let mut last_added = (1..=4_400).rev().map(|number| format!("D{number:04}"));
    let moving = last_added.find(|device| shards.owner(device) == 0).unwrap();
    succeeds(hub, "devices purge 'D*' --yes", "");
    shards.members("drain GATE1").assert_success();
    succeeds(hub, &format!("deliveries resend {moving}"), "again");
    for shop in [&moving].into_iter().chain(&shops) {
        assert_eq!(received(member, shop), ["list"]);
    }

    let summary = replies(hub, 1).remove(0);
    let counts = &summary["counts"];
    assert_eq!([&summary["copies"], &counts["delivered"], &summary["devices_omitted"]], [4_424, 25, 2_399]);
    assert_eq!(summary["missing"].as_array().unwrap().len(), 2_000);
}

#[test]
fn summary_does_not_count_a_copy_that_was_made_after_its_part_and_has_moved() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: LISTED, ..Layout::default() });
    let [hub, member] = [&shards[0], &shards[1]];
    shards.add(1);
    let shops = add_shops(hub, 24);
    let id = put_version(hub, "/all", "list", &format!("{CURRENT} {SUMMARY}"), 24);
    let at_hub = Vec::from_iter(shops.iter().filter(|shop| shards.owner(shop) == 0));
    for shop in &at_hub {
        assert_eq!(received(hub, shop), ["list"]);
    }
    // The hub sends its part before it reads this message.
    put(hub, "NEWS%/all", "news", "");
    hub.wait_until_transferred();
    for shop in &at_hub {
        succeeds(hub, &format!("deliveries resend {shop}"), "again");
    }
    shards.members("drain GATE1").assert_success();
    wait_for_report(hub, &id, "/counts/waiting", 24);
    for shop in &shops {
        received(member, shop);
    }

    let summary = replies(hub, 1).remove(0);
    assert_eq!([&summary["copies"], &summary["counts"]["delivered"]], [24, 24]);
}
