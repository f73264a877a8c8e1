//! Scenarios of `device-sim`, and what its ledger says of messages that do not arrive.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use integration_tests::device::Device;
use integration_tests::mq::{self, Mq};
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::simulator::{Simulator, TIMEOUT};
use integration_tests::{tools, wait};
use mq_wire::{DataDescription, Properties, prepend_properties};
use serde_json::{Value, json};

use crate::{DEVICE_SIM, GATEWAY, upgrade};

const SCENARIOS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../device-sim/scenarios");
const UNPACKING: &str = "[[exit]]\nkind = 'destination-rewrite'\n[[exit]]\nkind = 'decompress'\ndirection = 'from-mq'\ndata = 'other=fail'\n";

fn start(config: &str) -> Service {
    let mut service = Service::prepare(GATEWAY).with_protocols().with_config(config);
    service.restart();
    service
}

fn fleet(service: &Service, flags: &str) -> Simulator {
    Simulator::start(DEVICE_SIM, service, &format!("fleet {flags}"))
}

fn command(program: &str, service: &Service, line: &str) -> String {
    let mut command = Command::new(program);
    command.args(line.split_whitespace()).current_dir(service.folder());
    Process::run("command", command, service.folder(), TIMEOUT).assert_success().stdout
}

fn application(service: &Service) -> Mq {
    Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap()
}

fn ended(service: &Service, end: &str) -> u64 {
    service.status()["area"]["ends"][end].as_u64().unwrap_or(0)
}

/// A slow machine only raises the latency, so these lower bounds do not depend on its speed.
#[test]
fn frozen_gateway_shows_in_latency_and_fails_threshold() {
    let (mut service, (messages, frozen_ms, limit_ms)) =
        (start(""), tools::count((100, 5_000, 4_000), (30, 1_500, 1_000)));
    let flags = format!(
        "--devices 10 --messages {messages} --rate 100 --online 1 --direction both --threshold down.once_online.p99<{limit_ms}ms"
    );
    let mut simulator = fleet(&service, &flags);
    simulator.wait_until("a delivery", |_| ended(&service, "delivered") > 0);
    service.process().while_suspended(|| wait::pause(Duration::from_millis(frozen_ms)));
    let report = simulator.report(3);
    println!("{}", report["thresholds"]);
    assert_eq!([&report["exact"], &report["thresholds"][0]["passed"]], [true, false]);
    for way in [&report["down"], &report["up"]] {
        assert!(way["latency"]["p99_ms"].as_f64() > Some(limit_ms.into()), "{way:#}");
        assert_eq!(way["requested_per_second"], 100.0);
    }
    assert_eq!(report["connect_latency"]["count"], 10);
}

/// Runs a shipped scenario in shards, and kills the gateway and each simulator in the middle.
fn check_shipped(name: &str, short_form: &str, deliveries_before_kill: u64, shards: u32) {
    let mut service = start(&fs::read_to_string(format!("{SCENARIOS}/gateway.toml")).unwrap());
    fs::copy(format!("{SCENARIOS}/order.json"), service.folder().join("order.json")).unwrap();
    // The thresholds depend on the machine's speed.
    let text = fs::read_to_string(format!("{SCENARIOS}/{name}.toml")).unwrap();
    let lines = Vec::from_iter(text.lines().filter(|line| !line.contains(" < ")));
    let run = format!("run scenario.toml {}", tools::count("", short_form));
    // A first run creates the devices, so that even a shard that starts late is in the group.
    let mut enrolment = "duration = '1ms'\n".to_owned();
    for line in
        lines.iter().filter(|line| ["[[devices]]", "count", "prefix"].iter().any(|key| line.starts_with(key)))
    {
        enrolment += &format!("{line}\n");
    }
    Simulator::run(DEVICE_SIM, &service, &enrolment, tools::count("", short_form)).report(0);
    fs::write(service.folder().join("scenario.toml"), lines.join("\n")).unwrap();
    let at = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() + tools::count(15, 1);
    let mut simulators = Vec::from_iter((1..=shards).map(|n| {
        let flags = format!("--shard {n}/{shards} --start-at {at} --take-leftovers --faults kill=1 --state state{n} --report {n}.json");
        Simulator::start(DEVICE_SIM, &service, &format!("{run} {flags} --seed 1"))
    }));
    simulators.iter_mut().for_each(Simulator::wait_until_started);
    simulators[0].wait_until("deliveries", |_| {
        wait::pause(Duration::from_millis(tools::count(1_000, 20)));
        ended(&service, "delivered") >= deliveries_before_kill
    });
    service.kill();
    service.restart();
    let mut report = Vec::from_iter(simulators.into_iter().map(|simulator| simulator.report(0))).remove(0);
    if shards == 2 {
        report = serde_json::from_str(&command(
            DEVICE_SIM,
            &service,
            "merge 2.json 1.json --json --html all.html",
        ))
        .unwrap();
    }
    let down = &report["down"];
    println!(
        "{name}, shards {shards}: delivered {} and {}, replaced {}",
        down["delivered"], report["up"]["delivered"], down["replaced"]
    );
    assert_eq!((&report["hardships"]["simulator_restarts"], &report["foreign"]), (&json!(shards), &json!(0)));
    assert_eq!(
        [&down["delivered"], &down["replaced"]],
        [ended(&service, "delivered"), ended(&service, "purged")]
    );
    assert_eq!(down["latency"]["count"], down["delivered"]);
    assert_eq!((&service.status()["area"]["messages"], service.depth("DEV.QUEUE.1")), (&json!(0), 0));
}

#[test]
fn retail_day_is_exact_across_kills() {
    for shards in tools::sample([1, 2], 0, 2) {
        check_shipped("retail-day", "--scale 0.01 --speed 30000", tools::count(9_000, 60), shards);
    }
}

#[suite::long]
#[test]
fn logistics_shift_is_exact_across_kills() {
    for shards in tools::sample([1, 2], 1, 2) {
        check_shipped("logistics-shift", "--scale 0.002 --speed 10000", tools::count(35_000, 50), shards);
    }
}

#[suite::long]
#[test]
fn shop_update_report_shows_the_bad_links() {
    let read = |name| fs::read_to_string(format!("{SCENARIOS}/{name}")).unwrap();
    let config =
        read("large-gateway.toml").replace("large-gateway.mqsc", &format!("{SCENARIOS}/large-gateway.mqsc"));
    let service = start(&format!("{config}notice_above_bytes = {}\n", tools::count(4 << 20, 100_000)));
    let mut scenario = read("shop-update.toml");
    if !tools::is_full_run() {
        scenario = scenario.replace("\"10MiB", "\"1MiB").replace("\"2MiB", "\"400KiB").replace("30s", "3s");
    }
    let report = Simulator::run(DEVICE_SIM, &service, &scenario, "--seed 1").report(0);
    assert!(report["exact"] == true && report["hardships"]["links_cut"].as_u64() >= Some(3), "{report:#}");
    let kinds = report["kinds"].as_array().unwrap();
    let devices = Vec::from_iter(
        kinds.iter().map(|kind| (kind["name"].as_str().unwrap(), kind["devices"].as_u64().unwrap())),
    );
    assert_eq!(devices, [("fibre", 21), ("dsl", 6), ("rural", 3)]);
    assert_eq!(ended(&service, "delivered"), 30);
}

#[suite::java]
#[test]
fn java_application_feeds_devices_through_rewriting_exit() {
    let java = crate::interop::java();
    let (service, (devices, messages)) = (start(UNPACKING), tools::count((500, 5), (9, 3)));
    let scenario = format!(
        "duration = '10m'\n[devices_only]\nsequence_property = 'number'\ntime_property = 'created'\n\
         messages_per_device = {messages}\n[[devices]]\ncount = {devices}\nprotocol = 'mixed'\nreply = 100\n"
    );
    let mut simulator = Simulator::run(DEVICE_SIM, &service, &scenario, "--faults crash=0.1 --seed 1");
    simulator.wait_until_started();
    let args = [service.mq().port(), devices, messages].map(|number| number.to_string());
    let replies = java.run("Feed", &args, service.folder(), TIMEOUT).assert_success().stdout;
    assert_eq!(replies.trim(), (devices * messages).to_string());
    let report = simulator.report(0);
    assert_eq!([&report["down"]["latency"]["count"], &report["up"]["delivered"]], [devices * messages; 2]);
}

#[test]
fn devices_only_finds_gaps_duplicates_and_disorder() {
    let service = start("");
    let mut application = application(&service);
    for (device, numbers) in (1..).zip([[7, 8, 11], [1, 1, 2], [1, 3, 2]]) {
        for number in numbers {
            let (mut properties, mut md) = (Properties::default(), mq::persistent());
            properties.set("n", number.into()).unwrap();
            let (description, data) =
                prepend_properties(&properties, DataDescription::from_md(&md), &Bytes::from("x"));
            description.apply_to(&mut md);
            application.put_md(&format!("Q%DEVSIM{device:05}"), "GATE1", md, data).unwrap();
        }
    }
    service.wait_until_transferred();
    let scenario = "name = '<b>x'\nduration = '1ms'\n[devices_only]\nsequence_property = 'n'\n[[devices]]\ncount = 3\nprotocol = 'mixed'";
    let report = Simulator::run(DEVICE_SIM, &service, scenario, "--take-leftovers --html run.html").report(1);
    assert_eq!(report["down"]["lost"], json!({ "count": 2, "ids": ["down/DEVSIM00001/Q/9-10"] }));
    assert_eq!(report["down"]["duplicated"]["ids"], json!(["down/DEVSIM00002/Q/1"]));
    assert_eq!(report["down"]["reordered"]["ids"], json!(["down/DEVSIM00003/Q/2"]));
    let page = fs::read_to_string(service.folder().join("run.html")).unwrap();
    assert!(
        page.contains("<h1>&lt;b&gt;x</h1>") && page.contains("NOT EXACT") && page.contains("<svg"),
        "{page}"
    );
}

#[suite::long]
#[test]
fn undelivered_messages_are_not_called_lost() {
    let outcome = |report: Value, way: &str, name: &str| {
        assert_eq!(report[way]["lost"]["count"], 0);
        report[way][name].clone()
    };
    let refusing = start(UNPACKING);
    let report = fleet(&refusing, "--devices 2 --messages 3").report(1);
    assert_eq!(outcome(report, "down", "dead_lettered"), json!({ "2110": 6 }));
    fleet(&refusing, "--devices 2 --messages 3 --request-reply --threshold down.dead_lettered<=6").report(0);

    let service = start("");
    fleet(&service, "--devices 1 --device-prefix DEV-").report(0);
    service.mqsc("ALTER QLOCAL(DEV.QUEUE.1) MAXMSGL(10)");
    let report = fleet(&service, "--devices 3 --messages 2 --direction up --protocol mixed").report(1);
    assert_eq!(outcome(report, "up", "refused"), json!({ "0": 2, "2030": 4 }));
    service.mqsc("ALTER QLOCAL(GATE1) GET(DISABLED)");
    let report = fleet(&service, "--devices 1 --messages 2 --give-up 3").report(1);
    assert_eq!(outcome(report, "down", "waiting")["count"], 2);
}

#[test]
fn expired_and_replaced_messages_agree_with_the_gateway() {
    let service = start("");
    fs::write(service.folder().join("binary"), [0, 255, 1]).unwrap();
    let scenario = "duration = '2s'\n[[devices]]\ncount = 3\nprotocol = 'mixed'\nonline = { from = '1.9s' }\n\
        [[devices.receive]]\nqueue = 'A'\nat = '0s'\nexpiry = '100ms'\nreply = 100\n\
        [[devices.receive]]\nqueue = 'B'\nat = ['0s', '0s']\nreplace = true\npayload = { file = 'binary' }\nreply = { file = 'binary' }\n";
    let report = Simulator::run(DEVICE_SIM, &service, scenario, "").report(0);
    let count = |name: &str| report["down"][name].as_u64().unwrap();
    assert_eq!(
        (count("delivered"), count("replaced")),
        (ended(&service, "delivered"), ended(&service, "purged"))
    );
    assert_eq!(count("delivered") + count("replaced") + count("expired"), 9);
    assert_eq!(report["up"]["delivered"], count("delivered"));
    let longest = |name: &str| report["down"][name]["max_ms"].as_f64().unwrap();
    assert!(longest("put_to_delivery") - longest("latency") > 1_800.0, "{:#}", report["down"]);
}

/// The gateway dead-letters a message whose download is broken off too often.
#[test]
fn download_outlasts_a_short_time_online() {
    let scenario = "duration = '2s'\n[[devices]]\ncount = 3\nprotocol = 'mixed'\nonline = { on = '10ms', off = '10ms' }\n\
        link = { speed = '800kbit/s' }\n[[devices.receive]]\nqueue = 'A'\nat = '0s'\npayload = 10000\n";
    assert_eq!(Simulator::run(DEVICE_SIM, &start(""), scenario, "").report(0)["down"]["delivered"], 3);
}

#[suite::long]
#[test]
fn slow_download_is_not_a_stall() {
    let scenario = "duration = '1s'\n[[devices]]\ncount = 1\nlink = { speed = '80kbit/s' }\n\
        [[devices.receive]]\nqueue = 'A'\nat = '0s'\npayload = 100000\n";
    assert_eq!(
        Simulator::run(DEVICE_SIM, &start(""), scenario, "--give-up 3").report(0)["down"]["delivered"],
        1
    );
}

#[test]
fn mistakes_in_flags_are_named_before_the_run() {
    let service = start("");
    for (prefix, flags, expected) in [
        ("DEV", "--html missing/run.html", "a directory that exists"),
        ("DEV", "--report scenario.toml", "is an input"),
        ("UNKNOWN", "", "check its name and --token-file"),
    ] {
        let scenario = format!("duration = '1s'\n[[devices]]\ncount = 1\nprefix = '{prefix}'");
        let stderr = Simulator::run(DEVICE_SIM, &service, &scenario, flags).0.wait(TIMEOUT).stderr;
        assert!(stderr.contains(expected) && !stderr.contains("seed="), "{stderr}");
    }
}

#[test]
fn messages_of_real_devices_are_left_alone() {
    let service = start("");
    let real = Device::new(DEVICE_SIM, service.devices(), "DEV00001", service.folder());
    let put = |address| application(&service).put_one(address, "GATE1", "real").unwrap();
    put("ORDERS%DEV00001");
    real.pull(1);
    for address in ["ORDERS%DEV00001", "ORDERS%DEVM00001", "ORDERS%DEVH00001"] {
        put(address);
    }
    service.wait_until_transferred();
    for flags in ["", "--protocol mqtt --device-prefix DEVM", "--protocol http --device-prefix DEVH"] {
        let finished = fleet(&service, &format!("--devices 1 {flags}")).0.wait(TIMEOUT);
        assert!(
            !finished.status.success() && finished.stderr.contains("already waiting"),
            "{}",
            finished.stderr
        );
    }
    real.pull(1);

    let mut simulator = Simulator::run(DEVICE_SIM, &service, "duration = '10m'\n[[devices]]\ncount = 1", "");
    simulator.wait_until_started();
    put("ORDERS%DEVSIM00001");
    assert!(simulator.report(1)["gave_up"].as_str().unwrap().contains("not from this run"));
    assert_eq!(service.status()["area"]["messages"], 3);
    assert_eq!(
        fleet(&service, "--devices 1 --device-prefix DEVSIM --take-leftovers").report(0)["foreign"],
        1
    );

    service.mqsc("ALTER QLOCAL(DEV.QUEUE.1) MAXDEPTH(1)");
    application(&service).put_one("DEV.QUEUE.1", "", "old").unwrap();
    assert!(fleet(&service, "--direction up").0.wait(TIMEOUT).stderr.contains("CLEAR QLOCAL(DEV.QUEUE.1)"));
}

#[test]
fn signal_gives_partial_report_and_run_resumes() {
    let (service, flags) = (start(""), "--devices 1 --messages 3 --online 0 --state state");
    let mut simulator = fleet(&service, &format!("{flags} --rate 0.001"));
    simulator.wait_until("a progress line", |process| {
        process.log().contains("12 %: connected 0, delivered 0, backlog 1")
    });
    simulator.0.terminate();
    let report = simulator.report(143);
    assert_eq!([&report["down"]["waiting"]["count"], &report["down"]["lost"]["count"]], [1, 0]);
    assert_eq!(fleet(&service, flags).report(0)["down"]["delivered"], 3);
}

#[test]
fn unfinished_run_of_older_version_resumes() {
    ["fleet-1", "fleet-2"].into_iter().for_each(check_run_resumes);
}

fn check_run_resumes(fixture: &str) {
    let mut service = Service::prepare(GATEWAY).with_protocols();
    upgrade::extract_fixture(fixture, &service.data());
    fs::rename(service.data().join("fleet"), service.folder().join("fleet")).unwrap();
    service.restart();
    let report =
        fleet(&service, "--devices 4 --queues 2 --messages 5 --unit 3 --direction both --state fleet")
            .report(0);
    assert_eq!(
        [
            &report["down"]["delivered"],
            &report["up"]["delivered"],
            &report["hardships"]["simulator_restarts"]
        ],
        [40, 40, 1]
    );
    assert_eq!(ended(&service, "delivered"), 40);
}
