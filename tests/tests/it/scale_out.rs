//! Runs `gateway/examples/scale-out`: three gateways serve one queue manager, and a region moves from one
//! gateway to another.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use integration_tests::ledger::{Ledger, PutStatus, message};
use integration_tests::mq::Mq;
use integration_tests::service::Service;
use integration_tests::traffic::{Devices, Getter};
use integration_tests::wait;

use crate::groups::succeeds;
use crate::returning::wait_for_output;
use crate::{GATEWAY, run_tool};

const TIMEOUT: Duration = Duration::from_secs(90);
/// The regions, each with the index of the gateway that serves it initially.
const REGIONS: [(&str, usize); 4] = [("NORTH", 1), ("EAST", 1), ("SOUTH", 2), ("WEST", 3)];
const READINGS: &str = "METER.READINGS";
const MESSAGES_PER_ROUND: u64 = 5;

/// Starts HQ and the three gateways from the example's files, in which only the ports are replaced.
fn start_example() -> [Service; 4] {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../gateway/examples/scale-out");
    let names = [("HQ", "GATEHQ"), ("QM1", "GATE1"), ("QM1", "GATE2"), ("QM1", "GATE3")];
    let services =
        names.map(|(queue_manager, gateway)| Service::prepare(GATEWAY).with_names(queue_manager, gateway));
    let mut ports = vec![("(14140)".to_owned(), format!("({})", services[0].mq().port()))];
    for (index, service) in services.iter().enumerate() {
        for (prefix, address) in [(1414, service.mq()), (1741, service.devices()), (1941, service.admin())] {
            ports.push((format!(":{prefix}{index}\""), format!(":{}\"", address.port())));
        }
    }
    let mut files = ["hq.toml", "gate1.toml", "gate2.toml", "gate3.toml"].into_iter();
    services.map(|service| {
        let text = std::fs::read_to_string(example.join(files.next().unwrap())).unwrap();
        let replaced: usize = ports.iter().map(|(from, _)| text.matches(from).count()).sum();
        assert_eq!(replaced, text.matches("127.0.0.1").count(), "an address would keep its port:\n{text}");
        std::fs::copy(example.join("hq.mqsc"), service.folder().join("hq.mqsc")).unwrap();
        std::fs::write(service.folder().join("peer.secret"), "s".repeat(32)).unwrap();
        let mut service =
            service.with_config(&ports.iter().fold(text, |text, (from, to)| text.replace(from, to)));
        service.restart();
        service
    })
}

fn device_names(region: &str) -> [String; 2] {
    [1, 2].map(|number| format!("DEV.{region}{number}"))
}

/// Puts `MESSAGES_PER_ROUND` messages for every device, as an application would.
fn put_round(hq: &Service, round: u64, ledger: &Ledger) {
    let mut app = Mq::connect(&hq.connect_options("DEV.ADMIN.SVRCONN")).unwrap();
    for number in round * MESSAGES_PER_ROUND + 1..=(round + 1) * MESSAGES_PER_ROUND {
        for (region, _) in REGIONS {
            for device in device_names(region) {
                let (name, bytes) = message(&device, number, 200);
                app.put_one(&format!("ORDERS%{device}"), region, bytes).unwrap();
                ledger.record_put(&[name], PutStatus::Acknowledged);
            }
        }
    }
    app.disconnect().unwrap();
}

#[test]
fn region_moves_between_three_gateways() {
    let (services, ledger) = (start_example(), Arc::new(Ledger::default()));
    let [hq, one, _, three] = &services;
    let mut fleets = REGIONS
        .map(|(region, index)| Devices::new(services[index].devices(), &device_names(region), &ledger));
    let mut readings = Getter::new(&hq.connect_options("DEV.ADMIN.SVRCONN"), READINGS, &ledger);
    let mut wait_for = |rounds: u64| {
        wait::until("all messages", TIMEOUT, || {
            readings.get(100, Duration::from_millis(50)).unwrap();
            (ledger.arrived_count() as u64 >= rounds * MESSAGES_PER_ROUND * 8).then_some(())
        });
    };
    let mut run_fleets = |rounds, meanwhile: &dyn Fn()| {
        fleets.iter_mut().for_each(|fleet| fleet.start(READINGS, MESSAGES_PER_ROUND, 200));
        meanwhile();
        wait_for(rounds);
        fleets.iter_mut().for_each(Devices::stop);
    };
    run_fleets(2, &|| put_round(hq, 0, &ledger));

    // One device of EAST moves while it is offline with a backlog, and the other while it is exchanging
    // messages.
    put_round(hq, 1, &ledger);
    wait::until("the backlog", TIMEOUT, || {
        (one.device("DEV.EAST1")?["waiting"] == MESSAGES_PER_ROUND).then_some(())
    });
    run_tool(one, &["devices", "move", "DEV.EAST1", "--to", "GATE3"]);
    run_fleets(5, &|| {
        run_tool(one, &["devices", "move", "DEV.EAST2", "--to", "GATE3", "--wait", "0"]);
        put_round(hq, 2, &ledger);
        run_tool(one, &["devices", "move", "DEV.EAST2", "--to", "GATE3"]);
    });

    // The guide's command must work while an application has a queue open.
    let mut running = Mq::connect(&hq.connect_options("DEV.ADMIN.SVRCONN")).unwrap();
    running.open("ORDERS%DEV.EAST1", "EAST", mq_wire::OpenOptions::OUTPUT).unwrap();
    let guide = include_str!("../../../gateway/docs/guide/regions.md");
    hq.mqsc(guide.split('`').find(|code| code.starts_with("ALTER QREMOTE")).unwrap());
    for name in REGIONS.map(|(region, _)| region).into_iter().chain(["GATE1", "GATE2", "GATE3"]) {
        assert!(hq.mqsc(&format!("DISPLAY QUEUE({name}) DEFPSIST")).contains("DEFPSIST(YES)"), "{name}");
    }
    let accepted =
        || device_names("EAST").map(|device| one.device(&device).unwrap()["counters"]["accepted"].clone());
    assert_eq!(accepted(), [3 * MESSAGES_PER_ROUND; 2]);
    run_fleets(7, &|| put_round(hq, 3, &ledger));
    assert_eq!(accepted(), [3 * MESSAGES_PER_ROUND; 2], "GATE1 has nothing more to forward");
    assert!(three.device("DEV.EAST1").unwrap()["moving"].is_null());
    assert_eq!(readings.get(100, Duration::ZERO), Some(0));
    ledger.assert_exactly_once();
}

#[test]
fn moved_messages_dead_letter_returns_without_the_old_gateway() {
    let [hq, mut one, _, three] = start_example();
    let mut app = Mq::connect(&hq.connect_options("DEV.ADMIN.SVRCONN")).unwrap();
    app.put_one("ORDERS%DEV.EAST1", "EAST", "order").unwrap();
    wait_for_output(&one, "messages list DEV.EAST1", "ORDERS");
    succeeds(&one, "devices move DEV.EAST1 --to GATE3", "");
    one.kill();

    succeeds(&three, "devices remove DEV.EAST1 --mode return --yes", "");
    wait_for_output(&hq, "dead-letters list", "GATE3");
    wait_for_output(&three, "devices add DEV.EAST1", "is added");
    succeeds(&hq, "dead-letters retry --all --yes", "");
    wait_for_output(&three, "messages list DEV.EAST1", "ORDERS");
}
