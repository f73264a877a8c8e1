//! A device's duplicate is found whichever gateway gets it.

use integration_tests::fault_proxy::{Fault, FaultProxy};
use integration_tests::peers::Peers;
use integration_tests::remote;

use super::*;

/// Posts orders, and returns those that reach the queue.
fn arrivals(gateway: &Service, device: &str, orders: &[&str], queue_manager: &Service) -> Vec<String> {
    for order in orders {
        assert_eq!(post_order(gateway, device, "DEV.QUEUE.1", order), 201);
    }
    http::call(gateway, &format!("POST /v1/devices/{device}/queues/DEV.QUEUE.3"), &[], "end");
    wait_for_depth(queue_manager, "DEV.QUEUE.3", 1);

    let mut reader = app(queue_manager);
    reader.drain("DEV.QUEUE.3");
    let order_of = |md, data| {
        mq_wire::parse_properties(DataDescription::from_md(md), data).get("order").unwrap().to_string()
    };
    let arrived = reader.drain("DEV.QUEUE.1");
    arrived.iter().map(|got| order_of(&got.md, &got.data)).collect()
}

#[test]
fn members_share_the_keys_of_puts() {
    let config = [REWRITE, DEDUPLICATE].concat();
    let mut shards = Shards::start(GATEWAY, Layout { members: 2, config: &config, ..Layout::default() });
    shards.add(1);
    shards.add(2);
    let devices = [0, 1, 2].map(|gateway| device_of(&shards, gateway));
    assert_eq!(arrivals(&shards[1], &devices[1], &["1", "2"], &shards[0]), ["1", "2"]);
    shards.gateways[0].kill();
    shards.restart(0);
    let hub = &shards[0];
    assert_eq!(arrivals(&shards[2], &devices[2], &["1", "3"], hub), ["3"]);
    wait_for_keys(&shards[2], &["d:3"]);
    wait::until("the discard", TIMEOUT, || {
        run_tool(hub, &["trace", &devices[2]]).contains("key d:1").then_some(())
    });
    assert_eq!(hub.status()["exits"][1]["state_bytes"], 0, "the members' keys must not fill the hub's limit");
    assert_eq!(hub.status()["exits"][1]["discarded"], 1);
    assert_eq!(arrivals(hub, &devices[0], &["3", "4"], hub), ["4"]);

    succeeds(&shards[1], "exits state clear deduplicate d:2 --yes", "");
    assert_eq!(arrivals(&shards[1], &devices[1], &["1", "2"], hub), ["2"]);
    succeeds(&shards[1], "exits state clear deduplicate d:1 --yes", "");
    wait_until_free(hub, "d:1");
    succeeds(hub, "exits state clear deduplicate d:3 --yes", "");
    wait_until_free(&shards[2], "d:3");

    shards.members("drain M1").assert_success();
    assert_eq!(arrivals(&shards[shards.owner(&devices[1])], &devices[1], &["1", "2", "3"], hub), ["1", "3"]);
}

/// Starts a hub and a member, and returns them with a device of the member.
fn hub_and_member(settings: &str) -> (Shards, String) {
    let config = [settings, REWRITE, DEDUPLICATE].concat();
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: &config, ..Layout::default() });
    shards.add(1);
    let device = device_of(&shards, 1);
    (shards, device)
}

/// Waits until the hub has confirmed all of the member's entries.
fn wait_for_empty_queue(shards: &Shards) {
    wait::until("an empty queue", TIMEOUT, || {
        (shards.report()["members"][1]["queued_at_member"] == 0).then_some(())
    });
}

/// Returns a gateway to its backup. Returns the output of `members accept`.
fn restore(shards: &mut Shards, index: usize, device: &str) -> String {
    shards[index].destroy();
    succeeds(&shards[index], "restore copy", "");
    shards.restart(index);
    let accepted = shards.members("accept").assert_success();
    // The member takes orders only after it has learnt of that.
    put(&shards[0], &format!("ORDERS%{device}"), "accepted", "");
    assert_eq!(pull(&shards[1], device, 1), ["accepted"]);
    accepted.stdout
}

#[test]
fn member_frees_a_key_while_its_orders_are_blocked() {
    let (shards, device) = hub_and_member("[devices]\ntotal_messages_max = 2\n");
    let [hub, member] = [&shards[0], &shards[1]];
    for order in ["1", "2", "3"] {
        put(hub, &format!("ORDERS%{device}"), order, "");
    }
    hub.wait_until_problem("total_messages_max");
    for key in ["1", "2"] {
        assert_eq!(post_order(member, &device, "DEV.MISSING", key), 201);
    }
    wait_for_depth(hub, DEAD_LETTERS, 2);
    wait_for_keys(member, &[]);
    assert_eq!(arrivals(member, &device, &["1", "2"], hub), ["1", "2"]);
    assert_eq!(pull(member, &device, 3), ["1", "2", "3"]);
}

#[test]
fn put_that_a_restored_hub_has_lost_can_be_sent_again() {
    let (mut shards, device) = hub_and_member("");
    assert_eq!(arrivals(&shards[1], &device, &["saved"], &shards[0]), ["saved"]);
    succeeds(&shards[0], "backup copy", "");
    assert_eq!(arrivals(&shards[1], &device, &["lost"], &shards[0]), ["lost"]);
    let advice = restore(&mut shards, 0, &device);
    assert!(advice.contains("exit deduplicate has lost its keys"), "{advice}");
    succeeds(&shards[1], "exits state show deduplicate", "only the hub's copy");
    shards[1].kill();
    shards.restart(1);
    assert_eq!(arrivals(&shards[1], &device, &["saved", "lost", "lost"], &shards[0]), ["lost"]);
}

#[test]
fn order_that_a_member_refuses_frees_its_key_although_the_park_area_is_full() {
    let (shards, device) = hub_and_member("[gateway]\nundelivered = 'park-all'\n[park]\nmessages_max = 1\n");
    let hub = &shards[0];
    succeeds(hub, &format!("devices disable {device} --intake refuse"), "");
    for order in ["parked", "dead"] {
        put(hub, &format!("ORDERS%{device}"), order, &format!("--property order={order}"));
    }
    wait_for_depth(hub, DEAD_LETTERS, 1);
    wait_for_keys(hub, &[]);
}

#[test]
fn released_put_is_checked_and_takes_its_key() {
    let (shards, device) = hub_and_member("");
    let [hub, member] = [&shards[0], &shards[1]];
    hub.mqsc(&format!("ALTER QLOCAL({DEAD_LETTERS}) PUT(DISABLED)"));
    for key in ["1", "2"] {
        assert_eq!(post_order(member, &device, "DEV.LATER", key), 201);
    }
    hub.wait_until_problem("2 messages are parked");
    wait_for_keys(member, &[]);
    hub.mqsc("DEFINE QALIAS(DEV.LATER) TARGET(DEV.QUEUE.1)");
    assert_eq!(arrivals(member, &device, &["1"], hub), ["1"]);

    succeeds(hub, "park release GATE1", "");
    wait_for_keys(hub, &["d:1", "d:2"]);
    assert_eq!(arrivals(member, &device, &["2", "3"], hub), ["2", "3"]);
}

#[test]
fn released_put_reaches_a_members_device() {
    let (shards, sender) = hub_and_member("[devices]\nonboarding = 'listed'\nmay_put = ['*@*']\n");
    let [hub, member] = [&shards[0], &shards[1]];
    let recipient = second_device(&shards);
    succeeds(hub, &format!("devices remove {recipient} --yes"), "");
    hub.mqsc(&format!("ALTER QLOCAL({DEAD_LETTERS}) PUT(DISABLED)"));
    assert_eq!(post_order(member, &sender, &format!("ORDERS@{recipient}"), "1"), 201);
    hub.wait_until_problem("parked");
    hub.mqsc(&format!("ALTER QLOCAL({DEAD_LETTERS}) PUT(ENABLED)"));

    succeeds(hub, &format!("devices add {recipient} && gw park release GATE1"), "");
    assert_eq!(pull(member, &recipient, 1).len(), 1);
    wait_for_keys(hub, &["d:1"]);
}

#[test]
fn hub_decides_on_the_puts_of_a_restored_member() {
    let (mut shards, device) = hub_and_member("");
    assert_eq!(arrivals(&shards[1], &device, &["1", "2"], &shards[0]), ["1", "2"]);
    wait_for_empty_queue(&shards);
    succeeds(&shards[1], "backup copy", "");
    assert_eq!(arrivals(&shards[1], &device, &["3"], &shards[0]), ["3"]);
    succeeds(&shards[0], "exits state clear deduplicate d:1 --yes", "");
    let advice = restore(&mut shards, 1, &device);
    assert_eq!(arrivals(&shards[1], &device, &["3", "1", "2", "3"], &shards[0]), ["1"]);
    assert!(advice.contains("exits state clear deduplicate"), "{advice}");
}

#[test]
fn puts_that_waited_in_a_members_backup_arrive_once() {
    let (mut shards, device) = hub_and_member("");
    shards[0].stop();
    assert_eq!(post_order(&shards[1], &device, "DEV.QUEUE.1", "1"), 201);
    succeeds(&shards[1], "backup copy", "");
    shards.restart(0);
    assert_eq!(arrivals(&shards[1], &device, &["2"], &shards[0]), ["1", "2"]);
    restore(&mut shards, 1, &device);
    assert_eq!(arrivals(&shards[1], &device, &["1", "3"], &shards[0]), ["3"]);
}

#[test]
fn member_that_returns_lacks_the_keys_that_were_freed_meanwhile() {
    let (shards, device) = hub_and_member("");
    let [hub, member] = [&shards[0], &shards[1]];
    assert_eq!(arrivals(member, &device, &["1", "2"], hub), ["1", "2"]);
    shards.members("drain M1").assert_success();
    succeeds(hub, "exits state clear deduplicate d:1 --yes", "");
    shards.add(1);
    assert_eq!(shards.owner(&device), 1);
    assert_eq!(arrivals(member, &device, &["1", "2", "1"], hub), ["1"]);
}

#[test]
fn hub_compares_only_keys_of_the_same_property() {
    let config = DEDUPLICATE.replace("property:order", "property:invoice");
    let shards = Shards::start(GATEWAY, Layout { members: 2, config: &config, ..Layout::default() });
    shards.add(1);
    shards.add(2);
    let hub = &shards[0];
    let [one, two] = [1, 2].map(|gateway| device_of(&shards, gateway));
    http::call(
        &shards[1],
        &format!("POST /v1/devices/{one}/queues/DEV.QUEUE.2"),
        &["Mq-Properties: invoice=1"],
        "",
    );
    wait_for_depth(hub, "DEV.QUEUE.2", 1);

    for gateway in &shards.gateways {
        let config = fs::read_to_string(gateway.config_file()).unwrap();
        fs::write(gateway.config_file(), config.replace("property:invoice", "property:order")).unwrap();
        succeeds(gateway, "reload", "");
    }
    assert_eq!(arrivals(&shards[1], &one, &["1"], hub), ["1"]);
    assert_eq!(arrivals(&shards[2], &two, &["1", "2"], hub), ["2"]);
}

#[test]
fn keys_of_puts_follow_their_device_to_a_peer() {
    let mut peers = Peers::start_with(GATEWAY, DEDUPLICATE);
    let long = &"x".repeat(60);
    let old = &peers.gateways[0];
    let headers = ["Mq-Properties: order=1", &format!("Mq-Message-Id: {}", "AB".repeat(24))];
    assert_eq!(http::call(old, "POST /v1/devices/DEV1/queues/DEV.QUEUE.1", &headers, "").status, 201);
    assert_eq!(arrivals(old, "DEV1", &[long], old), ["1", long]);
    assert_eq!(arrivals(old, "DEV2", &["stays"], old), ["stays"]);
    publish_at_qos_0(old, "DEV1", "lost");
    wait_for_depth(old, "DEV.QUEUE.1", 1);

    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    for gateway in &mut peers.gateways {
        gateway.kill();
        gateway.restart();
    }
    let [old, new] = &peers.gateways;
    assert_eq!(post_order(new, "DEV1", "DEV.QUEUE.2", "1"), 201);
    assert_eq!(arrivals(new, "DEV1", &["1", long, "lost", "stays"], new), ["lost", "stays"]);
    assert_eq!(new.depth("DEV.QUEUE.2"), 0);
    assert_eq!(arrivals(new, "DEV3", &[long], new), [long.as_str()]);
    peers.move_device(1, "DEV1 --to GATE1").assert_success();
    assert_eq!(arrivals(old, "DEV1", &["1", "lost", "2"], old), ["2"]);
}

/// Puts orders at a peer, and waits until it has taken them. Their text is their key.
pub(super) fn put_at(gateway: &Service, name: &str, device: &str, orders: &[&str]) {
    for order in orders {
        let put = format!("echo {order} | gw amqsput ORDERS%{device} {name} --property order={order}");
        assert_shell(gateway, &put, true, "");
    }
    wait_for_depth(gateway, name, 0);
}

#[test]
fn order_arrives_once_on_either_route_after_a_move() {
    let per_device = &DEDUPLICATE.replace("retention", "per=device retention");
    for chain in [[REWRITE, DEDUPLICATE], [DEDUPLICATE, REWRITE], [REWRITE, per_device]] {
        let mut peers = Peers::start_with(GATEWAY, &chain.concat());
        let old = &peers.gateways[0];
        put_at(old, "GATE1", "DEV1", &["read", "waits"]);
        put_at(old, "GATE1", "DEV2", &["stays"]);
        assert_eq!(pull(old, "DEV1", 1), ["read"]);
        peers.move_device(0, "DEV1 --to GATE2").assert_success();
        peers.gateways[1].kill();
        peers.gateways[1].restart();

        // Two regions can use the same numbers for different devices.
        let [old, new] = &peers.gateways;
        put_at(new, "GATE2", "DEV1", &["read", "waits", "stays", "new"]);
        put_at(new, "GATE2", "DEV3", &["shared", "waits"]);
        let forwarded = put(old, "ORDERS%DEV1", "new", "--property order=new");
        put_at(old, "GATE1", "DEV1", &["shared", "old"]);
        assert_eq!(pull(new, "DEV1", 5), ["waits", "stays", "new", "shared", "old"], "{chain:?}");
        put_at(new, "GATE2", "DEV1", &["old", "end"]);
        assert_eq!(pull(new, "DEV1", 1), ["end"], "{chain:?}");
        assert_eq!(pull(new, "DEV3", 2), ["shared", "waits"], "{chain:?}");
        assert!(run_tool(new, &["trace", &forwarded]).contains("new, first in message"));
    }
}

#[test]
fn forwarded_order_has_its_key_only_until_it_is_cancelled_or_too_old() {
    let peers = Peers::start_with(GATEWAY, &[REWRITE, DEDUPLICATE].concat());
    let [old, new] = &peers.gateways;
    put_at(old, "GATE1", "DEV1", &["first"]);
    let id = put(old, "ORDERS%DEV1", "wrong", &format!("--property order=1 {IN_AN_HOUR}"));
    wait_for_keys(old, &["m:1", "m:first"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    wait_for_keys(new, &["m:first"]);
    peers.move_device(0, "DEV1 --scheduled").assert_success();
    wait_for_keys(new, &["m:1", "m:first"]);
    succeeds(new, &format!("deliveries cancel {id} --yes"), "");
    put(old, "ORDERS%DEV1", "corrected", "--property order=1");
    assert_eq!(pull(new, "DEV1", 2), ["first", "corrected"]);

    let config = fs::read_to_string(old.config_file()).unwrap();
    fs::write(old.config_file(), config.replace("retention=1h", "retention=1s")).unwrap();
    succeeds(old, "reload", "");
    put_at(new, "GATE2", "DEV1", &["2"]);
    put(old, "ORDERS%DEV1", "due", "--property order=2 --property mqe_not_before=$(($(date +%s) + 4))000");
    assert_eq!(pull(new, "DEV1", 2), ["2", "due"]);
}

#[test]
fn gateways_never_discard_each_others_copy() {
    let peers = Peers::start_with(GATEWAY, &[REWRITE, DEDUPLICATE].concat());
    let [one, two] = &peers.gateways;
    put_at(one, "GATE1", "DEV1", &["cleared"]);
    succeeds(one, "exits state clear deduplicate m:cleared --yes", "");
    put_at(one, "GATE1", "DEV1", &["cleared"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();

    put_at(two, "GATE2", "DEV1", &["crossed"]);
    put_at(one, "GATE1", "DEV1", &["crossed", "end"]);
    wait_for_keys(two, &["m:cleared", "m:crossed", "m:end"]);
    peers.move_device(1, "DEV1 --to GATE1").assert_success();
    put_at(two, "GATE2", "DEV1", &["crossed", "last"]);
    assert_eq!(pull(one, "DEV1", 5), ["cleared", "cleared", "crossed", "end", "last"]);
}

/// Returns whether a frame between peers has END, in either of its forms.
pub(super) fn is_end_of_move(frame: &[u8]) -> bool {
    frame.windows(5).any(|window| matches!(window, [b'D', b'E', b'V', _, 4 | 6]))
}

/// Returns whether a frame between peers has an order.
pub(super) fn has_order(frame: &[u8]) -> bool {
    frame.windows(6).any(|window| window == b"ORDERS")
}

#[test]
fn key_is_where_its_order_is_after_a_broken_link() {
    let peers = Peers::start_with(GATEWAY, &[REWRITE, DEDUPLICATE].concat());
    let [old, new] = &peers.gateways;
    let expiry = |gateway| {
        let shown = run_tool(gateway, &["exits", "state", "show", "deduplicate", "--json"]);
        serde_json::from_str::<serde_json::Value>(&shown).unwrap()[0]["expires_ms"].as_u64().unwrap()
    };
    put_at(old, "GATE1", "DEV1", &["stays"]);
    let first_expiry = expiry(old);
    peers.proxy.refuse(has_order);
    peers.move_device(0, "DEV1 --to GATE2 --wait 0");
    wait::until("the batch", TIMEOUT, || peers.proxy.has_refused().then_some(()));
    peers.move_device(0, "DEV1 --abandon").assert_success();
    assert_eq!(pull(old, "DEV1", 1), ["stays"]);
    assert_eq!(expiry(old), first_expiry);

    put_at(old, "GATE1", "DEV1", &["waits"]);
    peers.proxy.refuse(has_order);
    peers.move_device(0, "DEV1 --to GATE2 --wait 0");
    wait::until("the batch", TIMEOUT, || peers.proxy.has_refused().then_some(()));
    peers.proxy.refuse(|_| false);
    wait_for_keys(new, &["m:stays", "m:waits"]);
    wait_for_keys(old, &["m:stays"]);
    put_at(new, "GATE2", "DEV1", &["stays", "waits", "end"]);
    assert_eq!(pull(new, "DEV1", 2), ["waits", "end"]);
}

#[test]
fn resend_that_arrives_ahead_of_its_device_is_not_delivered() {
    let peers = Peers::start_with(GATEWAY, &[LISTED, REWRITE, DEDUPLICATE].concat());
    let [old, new] = &peers.gateways;
    succeeds(old, "devices add DEV2", "");
    put_at(old, "GATE1", "DEV2", &["parked", "arriving", "waits"]);
    assert_eq!(pull(old, "DEV2", 2), ["parked", "arriving"]);
    put_at(new, "GATE2", "DEV2", &["parked"]);

    peers.proxy.refuse(has_order);
    peers.move_device(0, "DEV2 --to GATE2 --wait 0");
    wait::until("the batch", TIMEOUT, || peers.proxy.has_refused().then_some(()));
    put_at(new, "GATE2", "DEV2", &["arriving", "crossed"]);
    put_at(old, "GATE1", "DEV2", &["crossed", "end"]);
    peers.proxy.refuse(|_| false);
    wait_for_depth(new, DEAD_LETTERS, 3);
    let mut orders = pull(new, "DEV2", 3);
    orders.sort();
    assert_eq!(orders, ["crossed", "end", "waits"]);
    fails(new, "dead-letters retry --all --yes", "duplicate");
    assert!(!new.problems().contains("twice"));
}

#[test]
fn resend_ahead_of_its_device_stays_withdrawn_after_a_kill() {
    let mut peers = Peers::start_with(GATEWAY, &[LISTED, REWRITE, DEDUPLICATE].concat());
    let [old, new] = &peers.gateways;
    succeeds(old, "devices add DEV2", "");
    put_at(old, "GATE1", "DEV2", &["read", "waits"]);
    assert_eq!(pull(old, "DEV2", 1), ["read"]);
    peers.proxy.refuse(has_order);
    peers.move_device(0, "DEV2 --to GATE2 --wait 0");
    wait::until("the batch", TIMEOUT, || peers.proxy.has_refused().then_some(()));
    put_at(new, "GATE2", "DEV2", &["read"]);

    // The keys arrive, but END does not.
    peers.proxy.refuse(is_end_of_move);
    wait::until("the moved key", TIMEOUT, || {
        let shown = run_tool(new, &["exits", "state", "show", "deduplicate"]);
        (shown.matches("at another gateway").count() == 2).then_some(())
    });
    put_at(new, "GATE2", "DEV2", &["end"]);
    peers.gateways[1].kill();
    peers.gateways[1].restart();
    peers.proxy.refuse(|_| false);
    let new = &peers.gateways[1];
    wait::until("the end of the move", TIMEOUT, || {
        run_tool(&peers.gateways[0], &["devices", "list", "--state", "moved"]).contains("DEV2").then_some(())
    });
    assert_eq!(pull(new, "DEV2", 2), ["waits", "end"]);
    wait_for_depth(new, DEAD_LETTERS, 1);
}

/// Restarts a gateway with a remote source behind this proxy.
pub(super) fn add_source(gateway: &mut Service, link: &FaultProxy) {
    let port = link.address().port();
    let source = format!("[[source]]\nname = 'hq'\nconnect = 'DEV.ADMIN.SVRCONN/TCP/127.0.0.1({port})'\n");
    fs::write(gateway.config_file(), fs::read_to_string(gateway.config_file()).unwrap() + &source).unwrap();
    gateway.stop();
    gateway.restart();
}

#[test]
fn only_its_own_move_waits_for_the_outcome_of_a_resend_from_a_remote_source() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let link = FaultProxy::start(hq.mq()).unwrap();
    let mut peers = Peers::start_with(GATEWAY, &[REWRITE, DEDUPLICATE].concat());
    add_source(&mut peers.gateways[0], &link);

    let [one, two] = &peers.gateways;
    put(&hq, "ORDERS%DEV1", "first", "--property order=first");
    wait_for_keys(one, &["m:first"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    put_at(two, "GATE2", "DEV1", &["order", "other"]);
    assert_eq!(pull(two, "DEV1", 3), ["first", "order", "other"]);

    link.arm(Fault::HoldCommit(1), None);
    put(&hq, "ORDERS%DEV1", "resend", "--property order=order");
    let commit = link.wait_for_held(TIMEOUT);
    peers.move_device(1, "DEV1 --to GATE1 --wait 0");
    wait::until("the keys", TIMEOUT, || {
        keys(one, "deduplicate").contains(&"m:other".to_owned()).then_some(())
    });
    put_at(two, "GATE2", "DEV2", &["not-held-up"]);
    peers.move_device(1, "DEV2 --to GATE1").assert_success();
    succeeds(two, "devices show DEV1", "until a source has completed its batch");
    commit.release();
    wait::until("the end of the move", TIMEOUT, || {
        run_tool(two, &["devices", "list", "--state", "moved"]).contains("DEV1").then_some(())
    });
    put(&hq, "ORDERS%DEV1", "end", "");
    assert_eq!(pull(one, "DEV1", 1), ["end"]);
}

#[test]
fn order_whose_device_is_added_during_a_failed_batch_is_no_duplicate_of_itself() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let link = FaultProxy::start(hq.mq()).unwrap();
    let config = ["[gateway]\nlocal = false\n", LISTED, REWRITE, DEDUPLICATE].concat();
    let mut gateway = remote::gateway_at(GATEWAY, link.address(), "", &config);
    gateway.restart();
    put(&hq, "ORDERS%DEV1", "first", "");
    assert_eq!(pull(&gateway, "DEV1", 1), ["first"]);

    link.arm(Fault::HoldCommit(1), None);
    put(&hq, "ORDERS%DEV2", "order", "--property order=1");
    let commit = link.wait_for_held(TIMEOUT);
    succeeds(&gateway, "devices add DEV2", "");
    drop(commit);
    put(&hq, "ORDERS%DEV2", "end", "");
    assert_eq!(pull(&gateway, "DEV2", 1), ["order"]);
}

#[test]
fn order_that_expires_ahead_of_its_device_can_be_sent_again() {
    let gateway = start(&[LISTED, REWRITE, DEDUPLICATE]);
    let put_expiring = |address: &str, order: &str, expiry| {
        let mut properties = Properties::default();
        properties.set("order", order.into()).unwrap();
        let mut md = Mqmd { expiry, ..mq::persistent() };
        let (description, data) =
            prepend_properties(&properties, DataDescription::from_md(&md), &"early".into());
        description.apply_to(&mut md);
        app(&gateway).put_md(address, "GATE1", md, data).unwrap();
        wait_for_depth(&gateway, "GATE1", 0);
    };
    put_expiring("ORDERS%DEV2", "1", 20);
    wait::until("the free keys", Duration::from_secs(15), || {
        keys(&gateway, "deduplicate").is_empty().then_some(())
    });
    succeeds(&gateway, "devices add DEV2", "");
    put_at(&gateway, "GATE1", "DEV2", &["1"]);
    assert_eq!(pull(&gateway, "DEV2", 1), ["1"]);
}

#[test]
fn order_that_ends_on_its_way_to_a_peer_can_be_sent_again() {
    let mut peers = Peers::start_with(GATEWAY, &[REWRITE, DEDUPLICATE].concat());
    put_at(&peers.gateways[0], "GATE1", "DEV1", &["first"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    let old = &peers.gateways[0];
    peers.proxy.refuse(has_order);
    succeeds(old, "send DEV1 ORDERS offered --property order=1 --expiry 3s", "");
    wait_until_free(old, "m:1");

    peers.gateways[1].kill();
    let old = &peers.gateways[0];
    succeeds(old, "send DEV1 ORDERS waits --property order=2 --expiry 2s", "");
    wait_until_free(old, "m:2");
    put_at(old, "GATE1", "DEV1", &["2"]);
    peers.proxy.refuse(|_| false);
    peers.gateways[1].restart();

    let new = &peers.gateways[1];
    assert_eq!(pull(new, "DEV1", 2), ["first", "2"]);
    put_at(new, "GATE2", "DEV1", &["1", "2", "end"]);
    assert_eq!(pull(new, "DEV1", 2), ["1", "end"]);
}

#[test]
fn duplicate_of_a_peers_order_is_kept_and_emits_nothing() {
    let keep = "keep_discarded = 'DEV.QUEUE.2'\n";
    let copy = "[[exit]]\nkind = 'copy'\nmay_emit = ['DEV.QUEUE.3']\n\
                options = { queue = 'DEV.QUEUE.3', queue_manager = 'QM1' }\n";
    for chain in [[DEDUPLICATE, keep, REWRITE, copy], [REWRITE, DEDUPLICATE, keep, copy]] {
        let peers = Peers::start_with(GATEWAY, &chain.concat());
        let [old, new] = &peers.gateways;
        put_at(old, "GATE1", "DEV1", &["1", "2", "3"]);
        peers.move_device(0, "DEV1 --to GATE2").assert_success();
        put_at(new, "GATE2", "DEV1", &["1", "4"]);
        assert_shell(new, "echo 2 | gw amqsput PRICES%DEV1 GATE2 --property order=2", true, "");
        assert_shell(new, "echo 3 | gw send DEV1 ORDERS --property order=3", true, "DEV.QUEUE.2");
        wait_for_depth(new, "GATE2", 0);
        assert_eq!([new.depth("DEV.QUEUE.2"), new.depth("DEV.QUEUE.3")], [3, 1], "{chain:?}");

        // The old gateway does not know this key, and the new one does not run its exits.
        put_at(old, "GATE1", "DEV1", &["4", "end"]);
        assert_eq!(pull(new, "DEV1", 5), ["1", "2", "3", "4", "end"], "{chain:?}");
        assert_eq!([new.depth("DEV.QUEUE.2"), new.depth(DEAD_LETTERS)], [4, 0], "{chain:?}");

        new.mqsc("ALTER QLOCAL(DEV.QUEUE.2) MAXDEPTH(4)");
        put_at(new, "GATE2", "DEV1", &["5"]);
        put_at(old, "GATE1", "DEV1", &["5"]);
        wait_for_depth(new, DEAD_LETTERS, 1);
        new.mqsc("ALTER QLOCAL(DEV.QUEUE.2) MAXDEPTH(5)");
        succeeds(new, "dead-letters retry --all --yes", "");
        assert_eq!(new.depth("DEV.QUEUE.2"), 5, "{chain:?}");
    }
}

#[test]
fn resends_to_a_moved_device_do_not_reach_later_exits() {
    let limit = "[[exit]]\nkind = 'rate-limit'\ndata = 'per_second=1 burst=4 action=refuse'\n";
    let peers = Peers::start_with(GATEWAY, &[DEDUPLICATE, REWRITE, limit].concat());
    let [old, new] = &peers.gateways;
    put_at(old, "GATE1", "DEV1", &["1", "2", "3"]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    put_at(new, "GATE2", "DEV1", &["1", "2", "3", "1", "2", "3", "4", "5", "6", "7"]);
    assert_eq!(pull(new, "DEV1", 7), ["1", "2", "3", "4", "5", "6", "7"]);
    let exits = new.status()["exits"].clone();
    assert_eq!([&exits[0]["discarded"], &exits[2]["calls"]], [6, 4], "{exits}");
}

#[test]
fn resend_that_stays_behind_is_not_delivered_when_its_device_returns() {
    for has_read in [false, true] {
        let peers = Peers::start_with(GATEWAY, &[REWRITE, DEDUPLICATE].concat());
        let [one, two] = &peers.gateways;
        put_at(one, "GATE1", "DEV1", &["first"]);
        peers.move_device(0, "DEV1 --to GATE2").assert_success();
        put_at(two, "GATE2", "DEV1", &["order"]);
        let mut received = pull(two, "DEV1", 1 + usize::from(has_read));

        peers.proxy.refuse(|frame| frame.windows(6).any(|window| window == b"resend"));
        put(one, "ORDERS%DEV1", "resend", "--property order=order");
        wait::until("the batch", TIMEOUT, || peers.proxy.has_refused().then_some(()));
        peers.move_device(1, "DEV1 --to GATE1").assert_success();
        put_at(one, "GATE1", "DEV1", &["end"]);
        received.extend(pull(one, "DEV1", 2 - usize::from(has_read)));
        assert_eq!(received, ["first", "order", "end"]);
        wait_for_depth(one, DEAD_LETTERS, 1);
        succeeds(one, "dead-letters list --causes", "another message has its key m:order");
    }
}

#[test]
fn resend_that_has_created_its_device_at_a_peer_is_not_delivered() {
    for persistence in [mq_wire::Persistence::PERSISTENT, mq_wire::Persistence::NOT_PERSISTENT] {
        let peers = Peers::start_with(GATEWAY, &[REWRITE, DEDUPLICATE].concat());
        let [old, new] = &peers.gateways;
        put_at(old, "GATE1", "DEV1", &["read", "waits"]);
        assert_eq!(pull(old, "DEV1", 1), ["read"]);
        let mut properties = Properties::default();
        properties.set("order", "read".into()).unwrap();
        let mut md = Mqmd { persistence, ..mq::persistent() };
        let (description, data) =
            prepend_properties(&properties, DataDescription::from_md(&md), &"read".into());
        description.apply_to(&mut md);
        app(new).put_md("ORDERS%DEV1", "GATE2", md, data).unwrap();
        put_at(new, "GATE2", "DEV1", &["waits", "other"]);

        peers.move_device(0, "DEV1 --to GATE2").assert_success();
        put_at(new, "GATE2", "DEV1", &["read", "end"]);
        assert_eq!(pull(new, "DEV1", 3), ["waits", "other", "end"]);
        wait_for_depth(new, DEAD_LETTERS, 2);
        fails(new, "dead-letters retry --all --yes", "duplicate");
        let causes = run_tool(new, &["dead-letters", "list", "--causes"]);
        assert!(causes.contains("is a duplicate") && !causes.contains("add the device"), "{causes}");
    }
}

#[test]
fn acknowledged_duplicate_at_a_member_is_safe_from_restarts_of_the_hub() {
    let (mut shards, device) = hub_and_member("");
    publish_at_qos_0(&shards[1], &device, "1");
    wait_for_depth(&shards[0], "DEV.QUEUE.1", 1);
    // The member would send an unconfirmed put again.
    wait_for_empty_queue(&shards);
    shards[0].kill();
    publish_at_qos_0(&shards[1], &device, "2");
    // Nothing acknowledges that put, so the next ones could overtake it.
    wait_for_keys(&shards[1], &["d:1", "d:2"]);
    for order in ["1", "2", "2"] {
        assert_eq!(post_order(&shards[1], &device, "DEV.QUEUE.1", order), 201);
    }
    assert_eq!(post_order(&shards[1], &device, "DEV.QUEUE.2", "end"), 201);
    shards.restart(0);
    wait_for_depth(&shards[0], "DEV.QUEUE.2", 1);
    shards[0].stop();
    shards.restart(0);
    assert_eq!(arrivals(&shards[1], &device, &["1", "2"], &shards[0]), ["2", "1"]);
}

#[test]
fn resend_is_checked_when_a_move_is_abandoned_after_its_keys() {
    let peers = Peers::start_with(GATEWAY, &[REWRITE, DEDUPLICATE].concat());
    let [old, new] = &peers.gateways;
    put_at(old, "GATE1", "DEV1", &["read", "waits"]);
    assert_eq!(pull(old, "DEV1", 1), ["read"]);
    put_at(new, "GATE2", "DEV1", &["read", "other"]);

    // The keys arrive, but END does not.
    peers.proxy.refuse(is_end_of_move);
    peers.move_device(0, "DEV1 --to GATE2 --wait 0");
    wait::until("the moved key", TIMEOUT, || {
        let shown = run_tool(new, &["exits", "state", "show", "deduplicate"]);
        (shown.matches("at another gateway").count() == 2).then_some(())
    });
    peers.move_device(0, "DEV1 --abandon --wait 0");
    peers.proxy.refuse(|_| false);
    assert_eq!(pull_after_abandonment(old, 2), ["waits", "other"]);
}

/// Receives DEV1's next messages, once its abandoned move has ended.
pub(super) fn pull_after_abandonment(gateway: &Service, count: usize) -> Vec<String> {
    wait::until("the end of the move", TIMEOUT, || {
        (!run_tool(gateway, &["devices", "show", "DEV1"]).contains("abandoning")).then_some(())
    });
    pull(gateway, "DEV1", count)
}

#[test]
fn redirected_copy_that_expires_on_its_way_to_a_peer_frees_its_key() {
    let mut peers =
        Peers::start_with(GATEWAY, &["[devices]\nmessages_max = 1\n", REWRITE, DEDUPLICATE].concat());
    let old = &peers.gateways[0];
    succeeds(old, "devices add DEV1 DEV2", "");
    succeeds(old, "groups add north DEV2", "");
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    peers.gateways[1].kill();

    let old = &peers.gateways[0];
    put(old, "ORDERS%DEV2", "filler", "");
    succeeds(old, "send /north ORDERS first --property order=1 --expiry 8s", "");
    wait_for_depth(old, DEAD_LETTERS, 1);
    succeeds(old, "dead-letters redirect --all --yes --to-device DEV1", "");
    wait_until_free(old, "m:1");
}
