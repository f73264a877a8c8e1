//! Runs each exit of the cookbook with the configuration that the manual gives for it.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use super::*;

fn manual() -> String {
    fs::read_to_string("../gateway/docs/guide/exit-cookbook.md").unwrap()
}

fn section(kind: &str) -> String {
    let (manual, key) = (manual(), format!("kind = \"{kind}\""));
    manual
        .split("```")
        .filter_map(|block| block.strip_prefix("toml"))
        .find(|it| it.contains(&key))
        .unwrap()
        .into()
}

#[test]
fn manual_shows_the_compiled_code() {
    for name in ["prefix", "lookup", "xml_to_json", "sign", "split"] {
        let code = fs::read_to_string(format!("../exits/examples/cookbook/src/{name}.rs")).unwrap();
        assert!(manual().contains(&code) && code.lines().count() < 60, "{name}");
    }
}

#[test]
fn routes_and_converts_an_order() {
    let gateway =
        start(&["[devices]\nlisted = ['SHOP00042']\n", REWRITE, &section("prefix"), &section("xml-to-json")]);
    let json = r#"{"id":"7","items":[{"sku":"MILK","quantity":2}]}"#;
    put(
        &gateway,
        "ORDERS/42",
        r#"<order id="7"><item sku="MILK" quantity="2"/></order>"#,
        "--property till=three",
    );
    assert!(assert_pulls(&gateway, "SHOP00042", &format!("{json:?}")).contains("three"));
    succeeds(
        &gateway,
        "route ORDERS/42 GATE1 --file input",
        &format!("Exit xml-to-json: data 53 -> 48 bytes: {json}"),
    );
    succeeds(&gateway, "route PRICES/42 GATE1", "Exit xml-to-json: does not select this message");
    put(&gateway, "ORDERS/42", r#"<order id="7"><item quantity="2"/></order>"#, "");
    wait_for_explanation(&gateway, "invalid order: missing field `@sku`");
    let order = "<?xml version='1.0'?>\n<order id='7'><item sku='M' quantity='2'/></order>\n";
    for (xml, end) in [
        (order.to_owned(), "=> queue"),
        (order.replace("order", "bill"), "=> undelivered"),
        (format!("{order}<a"), "=> undelivered"),
    ] {
        fs::write(gateway.folder().join("input"), xml).unwrap();
        succeeds(&gateway, "route ORDERS/42 GATE1 --file input", end);
    }
}

#[test]
fn lookup_survives_an_outage() {
    let (listener, is_up) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::<AtomicBool>::default());
    let config = section("lookup").replace("127.0.0.1:8000", &listener.local_addr().unwrap().to_string());
    let serves = Arc::clone(&is_up);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let head = String::from_iter(
                BufReader::new(&stream).lines().map_while(|it| it.ok().filter(|it| !it.is_empty())),
            );
            let status = if head.contains("/404 ") {
                404
            } else if serves.load(SeqCst) {
                200
            } else {
                503
            };
            _ = write!(stream, "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: 4\r\n\r\nDEV1");
        }
    });
    with_each_source(&[REWRITE, &config], |gateway, queue_manager| {
        is_up.store(false, SeqCst);
        put(queue_manager, "DELIVERIES", "first", "--property customer=1");
        put(queue_manager, "ORDERS%DEV1", "second", "");
        gateway.wait_until_problem("exit lookup: the lookup failed");
        succeeds(gateway, "route DELIVERIES GATE1 --property customer=1", "is tried again");
        is_up.store(true, SeqCst);
        assert_eq!(pull(gateway, "DEV1", 2), ["first", "second"]);
        put(queue_manager, "DELIVERIES", "third", "--property customer=404");
        assert_eq!(dead_letters(queue_manager, 1).len(), 1);
        succeeds(gateway, "reload", "exits restarted");
        assert_eq!(gateway.metric("mqe_exit_custom_unknown_customers_total{exit=\"lookup\"}"), 1.0);
    });
}

#[test]
fn signs_copies_and_single_messages_alike() {
    let mut gateway =
        Service::prepare(GATEWAY).with_config(&[DEVICES, NORTH, REWRITE, &section("sign")].concat());
    instruct(&gateway, "signing.key", "hush-hush\n");
    gateway.restart();
    put(&gateway, "PRICES%/north", "list", "");
    put(&gateway, "PRICES%VAN1", "list", "");
    // The signatures were computed with Python's hmac module.
    for (device, signature) in
        [("SHOPN1", "ae5d13014cb84aa8"), ("SHOPN2", "67976c31a00db6a5"), ("VAN1", "f965cc4b14820f71")]
    {
        assert_pulls(&gateway, device, signature);
    }
    succeeds(&gateway, "route PRICES%/north GATE1 --file input", "property signature = ");
}

#[test]
fn split_dead_letters_only_the_refused_part() {
    with_each_source(
        &[DEVICES, "messages_max = 1\n", REWRITE, &section("split")],
        |gateway, queue_manager| {
            put(queue_manager, "PRICES%SHOPN2", "full", "");
            put(queue_manager, "BATCH", "SHOPN1,a\r\nSHOPN2,b\r\nSHOPS1,c\r\nSHOPN1,d\r\n", "");
            assert_eq!(
                ["SHOPN1", "SHOPS1", "SHOPN2"].map(|shop| pull(gateway, shop, 1).concat()),
                ["a\nd", "c", "full"]
            );
            re_drive(queue_manager);
            assert_eq!(pull(gateway, "SHOPN2", 1), ["b"]);
            put(queue_manager, "BATCH", "SHOPN1,a\n/all,b", "");
            wait_for_explanation(queue_manager, "exit split: line 2");
            wait_for_copies(gateway, 0);
        },
    );
}
