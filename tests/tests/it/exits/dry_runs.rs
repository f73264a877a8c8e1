//! What `route` and `send` report about the exits.

use super::*;

#[test]
fn route_needs_only_the_exits_that_select_its_message() {
    let keyed = "[[exit]]\nkind = 'sign'\nqueues = ['SECRET']\noptions = { key_file = 'key' }\n";
    let mut gateway = Service::prepare(GATEWAY).with_config(&[DEVICES, REWRITE, keyed].concat());
    let key = gateway.folder().join("key");
    fs::write(&key, "a key for the test").unwrap();
    gateway.restart();
    fs::remove_file(key).unwrap();
    succeeds(&gateway, "route ORDERS%VAN1 GATE1", "=> queue ORDERS at device VAN1");
    fails(&gateway, "route SECRET%VAN1 GATE1", "exit sign");
}

#[test]
fn route_concludes_with_the_outcome_of_a_copy() {
    let gateway = start(&[DEVICES, REWRITE, BY_FILE]);
    for (action, end) in [
        ("", "=> queue PRICES at each member"),
        ("rewrite", "=> the copy for SHOPN1 becomes a dead letter"),
        ("discard", "=> the copy for SHOPN1 is discarded"),
        ("retry", "=> the copy for SHOPN1 waits"),
    ] {
        instruct(&gateway, "SHOPN1", action);
        succeeds(&gateway, "route PRICES%/all GATE1", end);
    }
}

#[test]
fn send_names_the_exit_that_discards() {
    let gateway = start(&[DEVICES, REWRITE, BY_FILE]);
    instruct(&gateway, "VAN1", "discard");
    fails(&gateway, "send VAN1 ORDERS --empty", "exit by-file discards the message: not needed");
}

#[test]
fn destination_from_takes_ids_and_jms_names() {
    let exit = "[[exit]]\nkind = 'destination-from'\ndata = 'device=property:JMSCorrelationID'\n";
    let gateway = start(&["[devices]\nlisted = ['pump_7']\n", exit]);
    succeeds(&gateway, "route PRICES GATE1 --property jms.Cid=pump-7", "=> queue PRICES at device pump_7");
}
