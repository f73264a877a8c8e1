//! However a dead letter or parked message returns, each exit changes it once.

use std::time::Duration;

use integration_tests::mqtt::{self, Client, QoS};
use integration_tests::peers::Peers;
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};
use integration_tests::{remote, wait};

use crate::GATEWAY;
use crate::groups::{fails, start, succeeds};
use crate::inputs::{assert_shell, shell};

/// The last exit refuses a message that it sees twice, because the data is then no longer packed.
const EXITS: &str = "[[exit]]\nkind = 'destination-rewrite'\n\
                     [[exit]]\nkind = 'access-list'\ndata = 'deny_devices=SAFE'\n\
                     [[exit]]\nkind = 'decompress'\ndata = 'other=fail max=9000000'\n";
const DEVICES: &str = "[devices]\nonboarding = 'listed'\nmessage_bytes_max = 9000000\n";
const LETTERS: &str = "DEV.DEAD.LETTER.QUEUE";

/// Repeats a command until its output has a text.
#[track_caller]
pub(crate) fn wait_for_output(gateway: &Service, command: &str, text: &str) {
    wait::until(&format!("{text} from {command}"), Duration::from_secs(60), || {
        shell(gateway, &format!("gw {command}")).1.contains(text).then_some(())
    });
}

fn put_packed(queue_manager: &Service, address: &str) {
    let line =
        format!("echo -n firmware | gzip >wire && gw amqsput --persistent --file wire {address} GATE1");
    assert_shell(queue_manager, &line, true, "");
}

/// Makes a dead letter of a message that was stored for OLD, and adds that device again.
fn return_stored(gateway: &Service, queue_manager: &Service) {
    put_packed(queue_manager, "UPDATES%OLD");
    return_backlog(gateway, queue_manager);
}

fn return_backlog(gateway: &Service, queue_manager: &Service) {
    wait_for_output(gateway, "messages list OLD", "UPDATES");
    succeeds(gateway, "devices remove OLD --mode return --yes", "");
    wait_for_output(queue_manager, "dead-letters list", "OLD");
    wait_for_output(gateway, "devices add OLD", "is added");
}

/// Writes the data of a device's only message to the file `got`, and deletes the message.
#[track_caller]
fn take(gateway: &Service, device: &str) {
    wait_for_output(gateway, &format!("messages list {device}"), "waiting");
    let id = format!("$(gw messages list {device} | awk '/UPDATES/ {{ print $1 }}')");
    succeeds(
        gateway,
        &format!("messages show {device} {id} --raw >got && gw devices purge {device} --yes"),
        "purged 1 message",
    );
}

#[track_caller]
fn expect_unpacked(gateway: &Service, device: &str) {
    take(gateway, device);
    assert_eq!(assert_shell(gateway, "cat got", true, ""), "firmware");
}

fn check_every_way_back(gateway: &Service, device_server: &Service) {
    succeeds(gateway, "devices add OLD NEW SAFE TILL", "");
    let handler = |rule: &str| format!("printf 'WAIT(NO)\\n{rule}\\n' | gw runmqdlq");
    for (command, device) in [
        ("gw dead-letters retry --all --dry-run && gw dead-letters retry --all --yes".to_owned(), "OLD"),
        ("gw dead-letters retry --all --yes --skip-exits".to_owned(), "OLD"),
        ("gw dead-letters redirect --all --yes --to-device NEW".to_owned(), "NEW"),
        ("gw re-drive".to_owned(), "OLD"),
        (handler("ACTION(RETRY)"), "OLD"),
        (handler("ACTION(FWD) FWDQ(UPDATES%%NEW) FWDQM(GATE1) HEADER(NO)"), "NEW"),
    ] {
        return_stored(gateway, gateway);
        assert_shell(gateway, &command, true, "");
        expect_unpacked(gateway, device);

        assert_shell(
            device_server,
            "echo -n firmware | gzip >wire && sim push --device TILL --state till --to UPDATES@OLD --file wire",
            true,
            "",
        );
        return_backlog(gateway, gateway);
        assert_shell(gateway, &format!("unset MQSERVER; {command}"), true, "");
        expect_unpacked(gateway, device);
    }

    // A record does not take its message past the checks for another address.
    return_stored(gateway, gateway);
    fails(gateway, "dead-letters redirect --all --yes --to-device SAFE", "access-list");
    // The handler's exit status depends on whether it still sees the new letter, for which it has no rule.
    let (_, output) = shell(
        gateway,
        &handler("DESTQ(UPDATES%%OLD) ACTION(FWD) FWDQ(UPDATES%%SAFE) FWDQM(GATE1) HEADER(NO)"),
    );
    assert!(output.contains("1 put"), "{output}");
    wait_for_output(gateway, "dead-letters list", "NOT_AUTHORIZED");
    succeeds(gateway, "dead-letters redirect --all --yes --to-device NEW", "");
    expect_unpacked(gateway, "NEW");
}

#[test]
fn stored_message_returns_by_every_way() {
    let gateway = start(&[EXITS, DEVICES]);
    check_every_way_back(&gateway, &gateway);
}

#[suite::long]
#[test]
fn stored_message_returns_by_every_way_when_sharded() {
    let config = format!("{EXITS}{DEVICES}");
    let shards = Shards::start(GATEWAY, Layout { members: 1, config: &config, ..Layout::default() });
    shards.add(1);
    shards.members("drain GATE1").assert_success();
    check_every_way_back(&shards[0], &shards[1]);
}

#[test]
fn letter_returns_through_a_remote_source_after_a_restart() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", &format!("{EXITS}{DEVICES}"));
    gateway.restart();
    succeeds(&gateway, "devices add OLD", "");
    return_stored(&gateway, &hq);
    succeeds(&hq, "dead-letters list --json", "source hq");

    gateway.kill();
    gateway.restart();
    succeeds(&hq, "re-drive", "");
    expect_unpacked(&gateway, "OLD");

    return_stored(&gateway, &hq);
    succeeds(&hq, "dead-letters retry --all --yes", "");
    expect_unpacked(&gateway, "OLD");

    hq.mqsc("DEFINE QREMOTE(DEV.BACK) RNAME('UPDATES%OLD') RQMNAME(GATE1)");
    assert_shell(&gateway, "echo -n firmware | gzip | gw send OLD UPDATES", true, "");
    return_backlog(&gateway, &gateway);
    let rule = format!("ACTION(FWD) FWDQ(DEV.BACK) FWDQM({}) HEADER(NO)", hq.names().0);
    assert_shell(&gateway, &format!("unset MQSERVER; printf 'WAIT(NO)\\n{rule}\\n' | gw runmqdlq"), true, "");
    expect_unpacked(&gateway, "OLD");
}

#[test]
fn letter_of_a_moved_message_has_its_record() {
    let peers = Peers::start_with(GATEWAY, EXITS);
    let [old, new] = &peers.gateways;
    assert_shell(old, "gw devices add OLD && echo -n firmware | gzip | gw send OLD UPDATES", true, "");
    peers.move_device(0, &format!("OLD --to {}", new.names().1)).assert_success();
    succeeds(new, "devices remove OLD --mode return --yes && gw devices add NEW", "");
    wait_for_output(new, "dead-letters list --json", "decompress");
    succeeds(new, "dead-letters redirect --all --yes --to-device NEW", "");
    expect_unpacked(new, "NEW");
}

#[test]
fn copy_is_checked_again_but_not_changed_again() {
    let gateway = start(&[EXITS, DEVICES]);
    succeeds(&gateway, "devices add OLD SAFE && gw devices disable OLD --intake refuse", "");
    put_packed(&gateway, "UPDATES%/all");
    wait::until("both letters", Duration::from_secs(60), || (gateway.depth(LETTERS) == 2).then_some(()));

    succeeds(&gateway, "devices enable OLD", "");
    fails(&gateway, "dead-letters retry --all --yes", "access-list");
    expect_unpacked(&gateway, "OLD");
    assert_eq!(gateway.depth(LETTERS), 1);
}

#[test]
fn record_leaves_a_forwarded_message_with_its_dead_letter_header() {
    let gateway = start(&[EXITS, DEVICES]);
    succeeds(&gateway, "devices add OLD", "");
    let forward = |header| {
        return_stored(&gateway, &gateway);
        let rule = format!("ACTION(FWD) FWDQ(DEV.QUEUE.1) HEADER({header})");
        assert_shell(&gateway, &format!("printf 'WAIT(NO)\\n{rule}\\n' | gw runmqdlq"), true, "");
    };

    forward("YES");
    assert_shell(&gateway, "printf 'WAIT(NO)\\nACTION(RETRY)\\n' | gw runmqdlq DEV.QUEUE.1", true, "");
    expect_unpacked(&gateway, "OLD");

    forward("NO");
    gateway.mqsc("ALTER QLOCAL(DEV.QUEUE.1) PROPCTL(ALL)");
    let mut connection = integration_tests::linked::app(&gateway);
    assert_eq!(&crate::ibm_mq::receive(&mut connection, "DEV.QUEUE.1", 1)[0].data[..], b"firmware");
}

#[test]
fn record_survives_the_park_area() {
    let gateway = start(&[EXITS, DEVICES]);
    succeeds(&gateway, "devices add OLD", "");
    return_stored(&gateway, &gateway);
    assert_shell(&gateway, &format!("echo 'ALTER QLOCAL({LETTERS}) PUT(DISABLED)' | gw runmqsc"), true, "");
    succeeds(&gateway, "devices disable OLD --intake refuse && gw re-drive", "");
    wait_for_output(&gateway, "park list", "GATE1");

    succeeds(&gateway, "devices enable OLD && gw park release GATE1", "");
    expect_unpacked(&gateway, "OLD");
}

#[test]
fn parked_message_with_a_devices_own_address_is_released() {
    let gateway = start(&[EXITS, DEVICES]);
    succeeds(&gateway, "devices add OLD NEW && gw devices disable NEW --intake refuse", "");
    return_stored(&gateway, &gateway);
    assert_shell(&gateway, &format!("echo 'ALTER QLOCAL({LETTERS}) PUT(DISABLED)' | gw runmqsc"), true, "");
    let handler = "unset MQSERVER; printf 'WAIT(NO)\\nACTION(FWD) FWDQ(UPDATES) FWDQM(NEW) HEADER(NO)\\n' | gw runmqdlq";
    assert_shell(&gateway, handler, true, "");
    wait_for_output(&gateway, "park list", "GATE1");

    succeeds(&gateway, "devices enable NEW && gw park release GATE1", "");
    expect_unpacked(&gateway, "NEW");
}

#[test]
fn parked_message_returns_to_a_remote_queue_that_has_no_space_for_its_record() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", DEVICES);
    gateway.restart();
    succeeds(&gateway, "devices add OLD && gw devices disable OLD --intake refuse", "");
    let limits = format!(
        "printf 'ALTER QLOCAL(GATE1) MAXMSGL(4004)\\nALTER QLOCAL({LETTERS}) PUT(DISABLED)\\n' | gw runmqsc"
    );
    assert_shell(&hq, &limits, true, "");
    crate::delivery::put(&hq, "UPDATES%OLD", "back", "");
    wait_for_output(&gateway, "park list", "GATE1");

    succeeds(&gateway, "devices enable OLD && gw park release GATE1", "");
    take(&gateway, "OLD");
    assert_eq!(assert_shell(&gateway, "cat got", true, ""), "back");
}

#[test]
fn record_is_valid_only_for_its_own_message() {
    let gateway = start(&[EXITS, DEVICES]);
    succeeds(&gateway, "devices add OLD", "");
    return_stored(&gateway, &gateway);
    let mut connection = integration_tests::linked::app(&gateway);
    let letter = crate::ibm_mq::receive(&mut connection, LETTERS, 1).remove(0);
    assert_eq!(&letter.data[172..], b"firmware", "an application that asks for no properties gets none");

    let record = r#"{"reason":2052,"queue":"UPDATES%OLD","q_mgr":"GATE1","has_id":false,"changed_by":["decompress"],"address":["UPDATES","SAFE"]}"#;
    put_packed(
        &gateway,
        &format!(
            "--property 'gateway.record={record}' --property gateway.signature={} UPDATES%OLD",
            "0".repeat(32)
        ),
    );
    expect_unpacked(&gateway, "OLD");
}

#[test]
fn record_of_an_unchanged_message_needs_no_space() {
    let gateway = start(&["[devices]\nonboarding = 'listed'\n"]);
    succeeds(&gateway, "devices add OLD && gw devices disable OLD --intake refuse", "");
    // A transmission queue reserves 4,000 bytes for headers.
    assert_shell(&gateway, "echo 'ALTER QLOCAL(GATE1) MAXMSGL(4004)' | gw runmqsc", true, "");
    let mut connection = integration_tests::linked::app(&gateway);
    for text in ["read", "back"] {
        connection.put_one("UPDATES%OLD", "GATE1", text).unwrap();
    }
    wait::until("both letters", Duration::from_secs(60), || (gateway.depth(LETTERS) == 2).then_some(()));

    let handle = connection.open(LETTERS, "", mq_wire::OpenOptions::INPUT_SHARED).unwrap();
    let letter = connection.get_into(handle, 176).unwrap().unwrap();
    assert_eq!(&letter.data[172..], b"read");
    assert_eq!(gateway.depth(LETTERS), 1);

    succeeds(&gateway, "devices enable OLD && gw re-drive", "");
    take(&gateway, "OLD");
    assert_eq!(assert_shell(&gateway, "cat got", true, ""), "back");
}

#[suite::long]
#[test]
fn large_scheduled_message_is_changed_once() {
    let gateway = start(&[EXITS, DEVICES]);
    let limits = format!(
        "printf 'ALTER QMGR MAXMSGL(9000000)\\nALTER QLOCAL({LETTERS}) MAXMSGL(9000000)\\n' | gw runmqsc"
    );
    assert_shell(
        &gateway,
        &format!("{limits} && head -c 5000000 /dev/urandom >image && gzip -1 <image >wire"),
        true,
        "",
    );
    succeeds(
        &gateway,
        "devices add OLD && gw devices disable OLD --intake refuse && gw send OLD UPDATES --file wire --delay 8s",
        "",
    );
    wait_for_output(&gateway, "dead-letters list", "OLD");

    succeeds(&gateway, "devices enable OLD && gw dead-letters retry --all --yes", "");
    take(&gateway, "OLD");
    assert_shell(&gateway, "cmp got image", true, "");
}

#[test]
fn put_that_an_exit_has_refused_must_pass_it() {
    let gateway = start(&["[[exit]]\nkind = 'size-limit'\ndata = 'max=1'\nqueues = ['DEV.QUEUE.2']\n"]);
    let mut client = Client::connect_and_subscribe(&gateway, "DEV1", QoS::AtLeastOnce);
    client.send(mqtt::Packet::Publish(mqtt::publish(
        "devices/DEV1/out/DEV.QUEUE.2",
        QoS::AtMostOnce,
        0,
        "long",
    )));
    wait_for_output(&gateway, "dead-letters list --json", "device DEV1");

    fails(&gateway, "dead-letters retry --all --dry-run", "size-limit");
    fails(&gateway, "dead-letters retry --all --yes", "size-limit");
    for as_application_or_administrator in ["gw re-drive", "unset MQSERVER; gw re-drive"] {
        shell(&gateway, as_application_or_administrator);
        wait_for_output(&gateway, "dead-letters list --json", "device DEV1");
    }
    assert_eq!(gateway.depth("DEV.QUEUE.2"), 0);

    assert_shell(
        &gateway,
        &format!("sed -i s/max=1/max=999/ {} && gw exits reload", gateway.config_file().display()),
        true,
        "",
    );
    succeeds(&gateway, "dead-letters retry --all --yes && gw amqsget DEV.QUEUE.2 --wait 0", "long");
}

#[test]
fn changed_put_that_a_queue_has_refused_is_forwarded_without_another_change() {
    let gateway = start(&[
        "[gateway]\nfurther_transmission_queues = ['DEV2']\n",
        "[[exit]]\nkind = 'destination-rewrite'\n[[exit]]\nkind = 'exclaim'\n",
    ]);
    let mut client = Client::connect_and_subscribe(&gateway, "DEV1", QoS::AtLeastOnce);
    gateway.mqsc("DEFINE QREMOTE(TODEV) RNAME('Q%DEV2') RQMNAME(GATE1)");
    gateway.mqsc("DEFINE QLOCAL(FAR) USAGE(XMITQ)");
    gateway.mqsc("DEFINE QLOCAL(DEV2) USAGE(XMITQ)");
    let mut send_on = |command: &str| {
        client.send(mqtt::Packet::Publish(mqtt::publish(
            "devices/DEV1/out/DEV.UNKNOWN",
            QoS::AtMostOnce,
            0,
            "sale",
        )));
        wait_for_output(&gateway, "dead-letters list --json", "exclaim");
        assert_shell(&gateway, &format!("unset MQSERVER; {command}"), true, "");
    };
    let forward = |target| format!("printf 'WAIT(NO)\\nACTION(FWD) {target} HEADER(NO)\\n' | gw runmqdlq");

    for (target, queue) in [("FWDQ(DEV.QUEUE.1)", "DEV.QUEUE.1"), ("FWDQ(APP) FWDQM(FAR)", "FAR")] {
        send_on(&forward(target));
        let browsed = assert_shell(&gateway, &format!("unset MQSERVER; gw amqsbcg {queue}"), true, "sale!");
        assert!(!browsed.contains("MQHRF2"), "{browsed}");
    }
    send_on(&forward("FWDQ(Q) FWDQM(DEV2)"));
    send_on(&forward("FWDQ(Q%%DEV2) FWDQM(GATE1)"));
    send_on(&forward("FWDQ(TODEV)"));
    send_on("gw dead-letters redirect --all --yes --to-queue TODEV");
    assert_eq!(crate::written_bytes::pull(&gateway, "DEV2", 4), ["sale!"; 4]);
}
