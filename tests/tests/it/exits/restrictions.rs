//! The shipped exits that restrict by device, class or size, with the copies of group messages.

use super::*;

const ALL: [&str; 4] = ["SHOPN1", "SHOPN2", "SHOPS1", "VAN1"];
const FOR_SHOPS: &str = "classes = ['shops']\n";

fn exit(kind: &str, data: &str) -> String {
    format!("[[exit]]\nkind = '{kind}'\ndata = '{data}'\n")
}

/// Waits until the devices in [`ALL`] have these numbers of messages, and the queue manager has `letters`.
#[track_caller]
fn assert_outcome(gateway: &Service, queue_manager: &Service, waiting: [u64; 4], letters: u64) {
    let total = waiting.iter().sum::<u64>() + letters;
    let outcome = wait::until("the outcomes", TIMEOUT, || {
        let waiting = ALL.map(|name| gateway.device(name).unwrap()["waiting"].as_u64().unwrap());
        let letters = queue_manager.depth("DEV.DEAD.LETTER.QUEUE");
        (waiting.iter().sum::<u64>() + letters >= total).then_some((waiting, letters))
    });
    assert_eq!(outcome, (waiting, letters));
}

#[test]
fn denied_member_gets_a_dead_letter_from_each_source() {
    let deny = exit("access-list", "deny_devices=VAN*");
    with_each_source(&[DEVICES, REWRITE, &deny], |gateway, queue_manager| {
        put(queue_manager, "PAY%/all", "secret", "");
        assert_outcome(gateway, queue_manager, [1, 1, 1, 0], 1);
        wait_for_explanation(queue_manager, "device VAN1 is not allowed");
    });
}

#[test]
fn allow_list_of_a_remote_source_must_name_the_group() {
    let allow = exit("access-list", "allow_devices=SHOP*|/all");
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let config = [DEVICES, NORTH, REWRITE, &allow, "sources = ['hq']\n"].concat();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &config);
    gateway.restart();
    put(&hq, "PAY%/all", "secret", "");
    assert_outcome(&gateway, &hq, [1, 1, 1, 0], 1);
    succeeds(&gateway, "send /all PAY --empty", "/all");
    assert_outcome(&gateway, &hq, [2, 2, 2, 1], 1);
    put(&hq, "PAY%/north", "secret", "");
    assert_outcome(&gateway, &hq, [2, 2, 2, 1], 2);
}

#[test]
fn allow_list_applies_to_members_also_on_retry() {
    let gateway = start(&[DEVICES, REWRITE, &exit("access-list", "allow_devices=SHOPN*")]);
    succeeds(&gateway, "send /all PAY --empty", "/all");
    assert_outcome(&gateway, &gateway, [1, 1, 0, 0], 2);
    fails(&gateway, "dead-letters retry --all", "device VAN1 is not allowed");
    assert_outcome(&gateway, &gateway, [1, 1, 0, 0], 2);
    succeeds(&gateway, "dead-letters redirect --device VAN1 --to-device /all", "1 dead letter");
    assert_outcome(&gateway, &gateway, [2, 2, 0, 0], 3);
}

#[test]
fn denied_group_address_is_refused_whole() {
    let gateway = start(&[DEVICES, NORTH, REWRITE, &exit("access-list", "deny_devices=/a*")]);
    fails(&gateway, "send /all PAY --empty", "device /all is not allowed");
    succeeds(&gateway, "send /north PAY --empty", "/north");
    assert_outcome(&gateway, &gateway, [1, 1, 0, 0], 0);
}

#[test]
fn queue_list_of_a_class_applies_to_its_copies() {
    let gateway = start(&[DEVICES, SHOPS, REWRITE, &exit("access-list", "deny_queues=PAY"), FOR_SHOPS]);
    put(&gateway, "PAY%/all", "secret", "");
    assert_outcome(&gateway, &gateway, [0, 0, 0, 1], 3);
}

#[test]
fn size_limit_of_a_class_counts_the_properties_of_copies() {
    let gateway = start(&[DEVICES, SHOPS, REWRITE, &exit("size-limit", "max=10"), FOR_SHOPS]);
    put(&gateway, "PRICES%/all", "ten bytes.", "");
    assert_outcome(&gateway, &gateway, [1, 1, 1, 1], 0);
    put(&gateway, "PRICES%SHOPN1", "short", "--property shop=north");
    assert_outcome(&gateway, &gateway, [1, 1, 1, 1], 1);
    put(&gateway, "PRICES%/all", "short", "--property shop=north");
    assert_outcome(&gateway, &gateway, [1, 1, 1, 2], 4);
    let letters: serde_json::Value = serde_json::from_str(&gateway.get("/dead-letters").1).unwrap();
    let explanation = |index: usize| letters["items"][index]["explanation"].as_str().unwrap();
    assert_eq!(explanation(0), explanation(3));
    fails(&gateway, "dead-letters retry --all", "the limit is 10");
}

#[test]
fn rate_limit_per_device_sees_each_copy() {
    let limit = exit("rate-limit", "per_second=1000");
    let gateway = start(&[DEVICES, REWRITE, &limit]);
    put(&gateway, "PRICES%/all", "list", "");
    assert_outcome(&gateway, &gateway, [1, 1, 1, 1], 0);
    assert_eq!(gateway.status()["exits"][1]["calls"], 1 + ALL.len());
}
