//! Moving a device between gateways with `devices move`, from the operator's and the device's point of view.

use std::io::Write;
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::mq::Mq;
use integration_tests::peers::{Peers, SECRET_FILE};
use integration_tests::service::{Service, free_address};
use integration_tests::wait;
use mqe::RequestId;
use mqe::frame::{ErrorCode, Frame};

use crate::{DEVICE_SIM, GATEWAY, tool};

const TIME: Duration = Duration::from_secs(60);

#[test]
fn a_device_follows_its_move_and_needs_the_old_gateway_no_more() {
    let mut peers = Peers::start(GATEWAY);
    let device = Device::new(DEVICE_SIM, peers.gates[0].devices(), "DEV1", peers.gates[0].folder());
    let mut app = Mq::connect(&peers.gates[0].connect_options("DEV.APP.SVRCONN")).unwrap();
    let mut pull = device.start_pull(&["--max", "4", "--wait", "60"]);
    // Long enough to be stored in its own body file at each gateway.
    let long = "forwarded ".repeat(120_000);
    for (text, order) in
        [("first", None), (&long, Some((0, 2))), ("back", Some((1, 1))), ("there again", Some((0, 2)))]
    {
        if let Some((at, to)) = order {
            let said = peers.move_device(at, &format!("DEV1 --to GATE{to}")).succeeded().stdout;
            assert!(said.contains(&format!("was moved to gateway GATE{to}")), "{said}");
        }
        app.put_one("ORDERS%DEV1", "GATE1", text.to_owned()).unwrap();
        assert!(pull.line(TIME).unwrap().contains(text));
    }
    pull.wait(TIME).succeeded();
    peers.gates[0].kill();
    device.push("DEV.QUEUE.1", &["reading".to_owned()]);
    assert_eq!(peers.gates[1].depth("DEV.QUEUE.1"), 1);
    assert!(!peers.gates[1].stop().stderr.contains("did not end in time"));
}

#[test]
fn a_gateway_with_another_secret_gets_nothing_and_the_device_stays_in_service() {
    let mut peers = Peers::start(GATEWAY);
    peers.gates[1].kill();
    std::fs::write(peers.gates[1].folder().join(SECRET_FILE), "x".repeat(32)).unwrap();
    peers.gates[1].restart();
    let old = &peers.gates[0];
    Mq::connect(&old.connect_options("DEV.APP.SVRCONN"))
        .unwrap()
        .put_one("ORDERS%DEV1", "GATE1", "one")
        .unwrap();
    old.wait_until_handed_over();
    for (words, why) in [
        ("DEV1 --to GATE9", "[[peer]]"),
        ("DEV9 --to GATE2", "DEV9 is not known"),
        ("DEV1 --abandon", "not being moved"),
    ] {
        let refused = peers.move_device(0, words);
        assert!(!refused.status.success() && refused.stderr.contains(why), "{refused:?}");
    }
    peers.move_device(0, "DEV1 --to GATE2 --wait 0").succeeded();
    wait::until("the reason in status", TIME, || {
        old.status()["problems"].to_string().contains("the same secret").then_some(())
    });
    Device::new(DEVICE_SIM, old.devices(), "DEV1", old.folder()).pull(1);
    assert!(peers.move_device(0, "DEV1 --abandon").succeeded().stdout.contains("is served here"));
    assert_eq!(peers.gates[1].device("DEV1"), None);
}

#[test]
fn a_device_that_was_just_moved_is_unseen_at_neither_gateway() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gates;
    Device::new(DEVICE_SIM, old.devices(), "DEV1", old.folder()).push("DEV.QUEUE.1", &["reading".to_owned()]);
    peers.move_device(0, "DEV1 --to GATE2").succeeded();
    for (gate, seconds, is_listed) in [(old, 0, false), (new, 86_400, false), (new, 0, true)] {
        let (status, page) = gate.get(&format!("/devices?unseen_for_s={seconds}"));
        assert_eq!((status, page.contains("DEV1")), (200, is_listed), "{page}");
    }
}

/// Starts GATE1, GATE2 and GATE3 as peers. `before` is prepended to each peer's address list.
fn three_gateways(before: &str) -> [Service; 3] {
    let gates = ["GATE1", "GATE2", "GATE3"].map(|name| Service::prepare(GATEWAY).named("QM1", name));
    let peers = gates.each_ref().map(|gate| (gate.names().1, gate.devices()));
    gates.map(|gate| {
        let own = gate.names().1;
        let mut config = format!("[gateway]\nname = '{own}'\n[limits]\nhandshake_seconds_max = 2\n");
        for (name, address) in peers.iter().filter(|(name, _)| *name != own) {
            config += &format!(
                "[[peer]]\nname = '{name}'\naddress = '{before}{address}'\naddress_for_devices = '{address}'\n\
                 secret_file = '{SECRET_FILE}'\n"
            );
        }
        std::fs::write(gate.folder().join(SECRET_FILE), "s".repeat(32)).unwrap();
        let mut gate = gate.with_config(&config);
        gate.restart();
        gate
    })
}

fn put(gate: &Service, text: &'static str) {
    let mut app = Mq::connect(&gate.connect_options("DEV.APP.SVRCONN")).unwrap();
    app.put_one("ORDERS%DEV1", "GATE1", text).unwrap();
    gate.wait_until_handed_over();
}

#[track_caller]
fn assert_pulls(device: &Device, texts: &[&str]) {
    for (message, text) in device.pull(texts.len()).iter().zip(texts) {
        assert!(message.to_string().contains(text), "{message} is not {text:?}");
    }
}

#[test]
fn a_link_passes_over_a_standby_a_closed_port_and_a_frozen_node() {
    let [standby, frozen] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let before =
        format!("{},{}, {},", standby.local_addr().unwrap(), free_address(), frozen.local_addr().unwrap());
    let (tell, calls) = mpsc::channel();
    std::thread::spawn(move || {
        for mut caller in standby.incoming().flatten() {
            caller
                .write_all(&Frame::error(ErrorCode::LATER, 500, "a standby").to_bytes(RequestId(0)))
                .unwrap();
            tell.send(caller).unwrap();
        }
    });
    let [one, mut two, _] = three_gateways(&before);
    put(&one, "before the move");
    tool(&one, &["devices", "move", "DEV1", "--to", "GATE2"]);
    assert!(calls.try_recv().is_ok());
    assert_pulls(&Device::new(DEVICE_SIM, one.devices(), "DEV1", one.folder()), &["before the move"]);

    two.kill();
    put(&one, "forwarded");
    for reason in ["a standby", "no response", &format!("cannot connect to {}", two.devices())] {
        one.wait_until_problem(reason);
    }
    two.restart();
    assert_pulls(&Device::new(DEVICE_SIM, one.devices(), "DEV1", one.folder()), &["forwarded"]);
}

#[test]
fn a_message_at_a_third_gateway_is_not_overtaken_when_the_device_returns() {
    let [one, mut two, mut three] = three_gateways("");
    put(&one, "number one");
    tool(&one, &["devices", "move", "DEV1", "--to", "GATE2"]);
    tool(&two, &["devices", "move", "DEV1", "--to", "GATE3"]);
    three.kill();
    put(&one, "number two");
    wait::until("the message at GATE2", TIME, || (one.device("DEV1")?["bytes"] == 0).then_some(()));
    two.kill();
    three.restart();
    tool(&three, &["devices", "move", "DEV1", "--to", "GATE1", "--wait", "0"]);
    three.wait_until_problem("waiting for GATE2");
    put(&one, "number three");
    two.restart();
    tool(&three, &["devices", "move", "DEV1", "--to", "GATE1", "--wait", "60"]);
    let device = Device::new(DEVICE_SIM, one.devices(), "DEV1", one.folder());
    assert_pulls(&device, &["number one", "number two", "number three"]);
}

#[test]
fn a_device_is_adopted_when_its_old_gateway_is_lost_and_that_gateway_may_return() {
    let mut peers = Peers::start(GATEWAY);
    let folder = peers.gates[0].folder().to_owned();
    let [at_old, at_new] =
        [0, 1].map(|at| Device::new(DEVICE_SIM, peers.gates[at].devices(), "DEV1", &folder));
    at_old.push("DEV.QUEUE.1", &["earlier reading".to_owned()]);
    put(&peers.gates[0], "transferred");
    // Hold back the response to the transferred batch, so that it is lost.
    let trap = peers.switch.hold_after(5);
    peers.move_device(0, "DEV1 --to GATE2 --wait 0").succeeded();
    let held = trap.recv_timeout(TIME).unwrap();
    put(&peers.gates[0], "left behind");
    assert!(peers.move_device(0, "DEV1 --adopt").stderr.contains("remove its [[peer]] section"));
    peers.gates[0].kill();
    drop(held);

    assert!(peers.move_device(1, "DEV1 --adopt").succeeded().stdout.contains("devices enable"));
    assert!(peers.move_device(1, "DEV1 --adopt").stderr.contains("not held by an unfinished move"));
    tool(&peers.gates[1], &["devices", "enable", "DEV1"]);
    assert_pulls(&at_new, &["transferred"]);
    at_new.push("DEV.QUEUE.1", &["reading".to_owned()]);
    assert_eq!(peers.gates[1].depth("DEV.QUEUE.1"), 1);

    peers.gates[0].restart();
    assert_pulls(&at_new, &["left behind"]);
    assert_eq!(peers.gates[1].device("DEV1").unwrap()["counters"]["accepted"], 2);
}
