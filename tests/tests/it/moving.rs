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

use crate::{DEVICE_SIM, GATEWAY, run_tool};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn device_follows_move_to_new_gateway() {
    let mut peers = Peers::start(GATEWAY);
    let device = Device::new(DEVICE_SIM, peers.gateways[0].devices(), "DEV1", peers.gateways[0].folder());
    let mut app = Mq::connect(&peers.gateways[0].connect_options("DEV.APP.SVRCONN")).unwrap();
    let mut pull = device.start_pull(&["--max", "4", "--wait", "60"]);
    // A body that is long enough to be stored in its own file at each gateway.
    let long = "forwarded ".repeat(120_000);
    for (text, move_step) in
        [("first", None), (&long, Some((0, 2))), ("back", Some((1, 1))), ("there again", Some((0, 2)))]
    {
        if let Some((index, to)) = move_step {
            let output = peers.move_device(index, &format!("DEV1 --to GATE{to}")).assert_success().stdout;
            assert!(output.contains(&format!("was moved to gateway GATE{to}")), "{output}");
        }
        app.put_one("ORDERS%DEV1", "GATE1", text.to_owned()).unwrap();
        assert!(pull.line(TIMEOUT).unwrap().contains(text));
    }
    pull.wait(TIMEOUT).assert_success();
    peers.gateways[0].kill();
    device.push("DEV.QUEUE.1", &["reading".to_owned()]);
    assert_eq!(peers.gateways[1].depth("DEV.QUEUE.1"), 1);
    assert!(!peers.gateways[1].stop().stderr.contains("did not stop in time"));
}

#[test]
fn wrong_peer_secret_leaves_device_in_place() {
    let mut peers = Peers::start(GATEWAY);
    peers.gateways[1].kill();
    std::fs::write(peers.gateways[1].folder().join(SECRET_FILE), "x".repeat(32)).unwrap();
    peers.gateways[1].restart();
    let old = &peers.gateways[0];
    Mq::connect(&old.connect_options("DEV.APP.SVRCONN"))
        .unwrap()
        .put_one("ORDERS%DEV1", "GATE1", "one")
        .unwrap();
    old.wait_until_transferred();
    for (args, expected_error) in [
        ("DEV1 --to GATE9", "[[peer]]"),
        ("DEV9 --to GATE2", "DEV9 is not known"),
        ("DEV1 --abandon", "not being moved"),
    ] {
        let refused = peers.move_device(0, args);
        assert!(!refused.status.success() && refused.stderr.contains(expected_error), "{refused:?}");
    }
    peers.move_device(0, "DEV1 --to GATE2 --wait 0").assert_success();
    wait::until("the reason in status", TIMEOUT, || {
        old.status()["problems"].to_string().contains("the same secret").then_some(())
    });
    Device::new(DEVICE_SIM, old.devices(), "DEV1", old.folder()).pull(1);
    assert!(peers.move_device(0, "DEV1 --abandon").assert_success().stdout.contains("is served here"));
    assert_eq!(peers.gateways[1].device("DEV1"), None);
}

#[test]
fn moved_device_is_not_listed_as_inactive() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    Device::new(DEVICE_SIM, old.devices(), "DEV1", old.folder()).push("DEV.QUEUE.1", &["reading".to_owned()]);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    for (gateway, seconds, is_listed) in [(old, 0, false), (new, 86_400, false), (new, 0, true)] {
        let (status, page) = gateway.get(&format!("/devices?unseen_for_s={seconds}"));
        assert_eq!((status, page.contains("DEV1")), (200, is_listed), "{page}");
    }
}

/// Starts GATE1, GATE2 and GATE3 as peers. `address_prefix` is prepended to each peer's address list.
fn start_three_gateways(address_prefix: &str) -> [Service; 3] {
    let mut gateways = prepare_three_gateways(address_prefix);
    gateways.iter_mut().for_each(Service::restart);
    gateways
}

pub(crate) fn prepare_three_gateways(address_prefix: &str) -> [Service; 3] {
    let gateways = ["GATE1", "GATE2", "GATE3"].map(|name| Service::prepare(GATEWAY).with_names("QM1", name));
    let peers = gateways.each_ref().map(|gateway| (gateway.names().1, gateway.devices()));
    gateways.map(|gateway| {
        let own = gateway.names().1;
        let mut config = format!("[gateway]\nname = '{own}'\n[limits]\nhandshake_seconds_max = 2\n");
        for (name, address) in peers.iter().filter(|(name, _)| *name != own) {
            config += &format!(
                "[[peer]]\nname = '{name}'\naddress = '{address_prefix}{address}'\naddress_for_devices = '{address}'\n\
                 secret_file = '{SECRET_FILE}'\n"
            );
        }
        std::fs::write(gateway.folder().join(SECRET_FILE), "s".repeat(32)).unwrap();
        gateway.with_config(&config)
    })
}

fn put(gateway: &Service, text: &'static str) {
    let mut app = Mq::connect(&gateway.connect_options("DEV.APP.SVRCONN")).unwrap();
    app.put_one("ORDERS%DEV1", "GATE1", text).unwrap();
    gateway.wait_until_transferred();
}

#[track_caller]
fn assert_pulls(device: &Device, texts: &[&str]) {
    for (message, text) in device.pull(texts.len()).iter().zip(texts) {
        assert!(message.to_string().contains(text), "{message} is not {text:?}");
    }
}

#[suite::long]
#[test]
fn peer_link_skips_unavailable_nodes() {
    let [standby, frozen] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let address_prefix =
        format!("{},{}, {},", standby.local_addr().unwrap(), free_address(), frozen.local_addr().unwrap());
    let (calls_tx, calls) = mpsc::channel();
    std::thread::spawn(move || {
        for mut caller in standby.incoming().flatten() {
            caller
                .write_all(&Frame::error(ErrorCode::LATER, 500, "a standby").to_bytes(RequestId(0)))
                .unwrap();
            calls_tx.send(caller).unwrap();
        }
    });
    let [one, mut two, _] = start_three_gateways(&address_prefix);
    put(&one, "before the move");
    run_tool(&one, &["devices", "move", "DEV1", "--to", "GATE2"]);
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
fn order_is_kept_across_three_gateways() {
    let [one, mut two, mut three] = start_three_gateways("");
    put(&one, "number one");
    run_tool(&one, &["devices", "move", "DEV1", "--to", "GATE2"]);
    run_tool(&two, &["devices", "move", "DEV1", "--to", "GATE3"]);
    three.kill();
    put(&one, "number two");
    wait::until("the message at GATE2", TIMEOUT, || (one.device("DEV1")?["bytes"] == 0).then_some(()));
    two.kill();
    three.restart();
    run_tool(&three, &["devices", "move", "DEV1", "--to", "GATE1", "--wait", "0"]);
    three.wait_until_problem("waiting for GATE2");
    put(&one, "number three");
    two.restart();
    run_tool(&three, &["devices", "move", "DEV1", "--to", "GATE1", "--wait", "60"]);
    let device = Device::new(DEVICE_SIM, one.devices(), "DEV1", one.folder());
    assert_pulls(&device, &["number one", "number two", "number three"]);
}

#[test]
fn device_is_adopted_after_losing_old_gateway() {
    let mut peers = Peers::start(GATEWAY);
    let folder = peers.gateways[0].folder().to_owned();
    let [at_old, at_new] =
        [0, 1].map(|index| Device::new(DEVICE_SIM, peers.gateways[index].devices(), "DEV1", &folder));
    at_old.push("DEV.QUEUE.1", &["earlier reading".to_owned()]);
    put(&peers.gateways[0], "transferred");
    // Hold back the response to the transferred batch, so that it is lost.
    let trap = peers.proxy.hold_after(5);
    peers.move_device(0, "DEV1 --to GATE2 --wait 0").assert_success();
    let held = trap.recv_timeout(TIMEOUT).unwrap();
    put(&peers.gateways[0], "left behind");
    assert!(peers.move_device(0, "DEV1 --adopt").stderr.contains("remove its [[peer]] section"));
    peers.gateways[0].kill();
    drop(held);

    assert!(peers.move_device(1, "DEV1 --adopt").assert_success().stdout.contains("devices enable"));
    assert!(peers.move_device(1, "DEV1 --adopt").stderr.contains("not held by an unfinished move"));
    run_tool(&peers.gateways[1], &["devices", "enable", "DEV1"]);
    assert_pulls(&at_new, &["transferred"]);
    at_new.push("DEV.QUEUE.1", &["reading".to_owned()]);
    assert_eq!(peers.gateways[1].depth("DEV.QUEUE.1"), 1);

    peers.gateways[0].restart();
    assert_pulls(&at_new, &["left behind"]);
    assert_eq!(peers.gateways[1].device("DEV1").unwrap()["counters"]["accepted"], 2);
}

#[test]
fn devices_are_freed_after_losing_new_gateway() {
    let Peers { gateways: [mut old, mut new], .. } = Peers::start(GATEWAY);
    let device = Device::new(DEVICE_SIM, old.devices(), "DEV1", old.folder());
    run_tool(&old, &["devices", "add", "DEV1", "DEV2"]);
    device.push("DEV.QUEUE.1", &["at the old gateway".to_owned()]);
    run_tool(&old, &["devices", "move", "DEV1", "DEV2", "--to", "GATE2", "--yes"]);
    device.push("DEV.QUEUE.1", &["at the new gateway".to_owned()]);
    new.kill();
    put(&old, "waiting");
    crate::mqtt::send(&old, "DEV2", &["returned"]);
    old.wait_until_problem("remove its [[peer]] section, reload, and run `devices move DEV1 --adopt`");

    let config = std::fs::read_to_string(old.config_file()).unwrap();
    std::fs::write(old.config_file(), config.split("[[peer]]").next().unwrap()).unwrap();
    run_tool(&old, &["reload"]);
    old.wait_until_problem("run `devices move DEV2 --adopt` or `devices remove DEV2 --mode return`");
    for command in ["devices move DEV1 --adopt", "devices remove DEV2 --mode return"] {
        for option in [" --dry-run", ""] {
            crate::groups::succeeds(&old, &format!("{command}{option} 2>&1"), "duplicates are possible");
        }
    }
    assert_eq!(crate::mqtt::dead_letters(&old, 1)[0].1, "returned");
    old.kill();
    old.restart();
    assert!(!old.problems().contains("GATE2"));
    run_tool(&old, &["devices", "enable", "DEV1"]);
    assert_pulls(&device, &["waiting"]);
    device.push("DEV.QUEUE.1", &["back".to_owned()]);
    assert_eq!(old.depth("DEV.QUEUE.1"), 2);
}

#[test]
fn message_above_a_byte_limit_of_the_new_gateway_moves_too() {
    let mut peers = Peers::start(GATEWAY);
    let new = &mut peers.gateways[1];
    let config = std::fs::read_to_string(new.config_file()).unwrap();
    std::fs::write(new.config_file(), config + "\n[devices]\ntotal_bytes_max = 100000\n").unwrap();
    new.kill();
    new.restart();
    let old = &peers.gateways[0];
    integration_tests::linked::app(old).put_one("ORDERS%DEV1", "GATE1", vec![b'x'; 200_000]).unwrap();
    old.wait_until_transferred();
    assert!(peers.move_device(0, "DEV1 --to GATE2").assert_success().stdout.contains("was moved"));
    assert_eq!(peers.gateways[1].device("DEV1").unwrap()["waiting"], 1);
}

#[test]
fn reload_adds_a_peer() {
    let [mut one, mut two, _] = prepare_three_gateways("");
    let configs = [&mut one, &mut two].map(|gateway| {
        let config = std::fs::read_to_string(gateway.config_file()).unwrap();
        std::fs::write(gateway.config_file(), config.split("[[peer]]").next().unwrap()).unwrap();
        gateway.restart();
        config
    });
    put(&one, "before");
    crate::groups::fails(&one, "devices move DEV1 --to GATE2", "GATE2");
    for (gateway, config) in [&one, &two].into_iter().zip(configs) {
        std::fs::write(gateway.config_file(), config).unwrap();
        run_tool(gateway, &["reload"]);
    }
    run_tool(&one, &["devices", "move", "DEV1", "--to", "GATE2"]);
    put(&one, "after");
    assert_pulls(&Device::new(DEVICE_SIM, one.devices(), "DEV1", one.folder()), &["before", "after"]);
}

#[test]
fn moved_copy_can_be_cancelled_at_its_new_gateway() {
    let peers = Peers::start(GATEWAY);
    let [old, new] = &peers.gateways;
    run_tool(old, &["devices", "add", "DEV1", "DEV2"]);
    let id = crate::delivery::put(old, "PRICES%/all", "sale", "");
    crate::groups::wait_for_copies(old, 2);
    peers.move_device(0, "DEV1 --to GATE2").assert_success();
    crate::groups::succeeds(new, "deliveries list", "/all");
    let cancel =
        format!("echo {id} | gw amqsput --persistent --reply-to DEV.QUEUE.1 SYSTEM.MQE.CANCEL GATE2");
    crate::inputs::assert_shell(new, &cancel, true, "");
    assert_eq!(crate::delivery::replies(new, 1)[0]["counts"]["cancelled"], 1);
    assert_eq!(new.device("DEV1").unwrap()["waiting"], 0);
}
