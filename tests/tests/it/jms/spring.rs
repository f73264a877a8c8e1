//! Runs the Spring Boot example.

use std::collections::BTreeSet;
use std::process::Command;

use integration_tests::java::QUICK_START;
use integration_tests::process::Process;

use super::*;

const ORDERS: usize = 300;

/// Reads the application's log until `seen` has `count` distinct orders. An order is the text that follows
/// `prefix` in a line.
fn read_until(application: &mut Process, prefix: &str, seen: &mut BTreeSet<String>, count: usize) {
    while seen.len() < count {
        let line = application.line(TIMEOUT).expect("the application exited");
        seen.extend(line.split_once(prefix).map(|(_, order)| order.to_owned()));
    }
}

/// Builds and starts the example.
fn start_example(service: &Service, args: &[&str]) -> Process {
    static BUILT: OnceLock<()> = OnceLock::new();
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../gateway/examples/spring-boot");
    let mut command = Command::new(tools::program("java"));
    BUILT.get_or_init(|| jms::maven(&example, &["package"], service.folder()));
    command
        .current_dir(service.folder())
        .args(QUICK_START)
        .arg("-jar")
        .arg(example.join("target/orders-1.jar"));
    command.arg(format!("--ibm.mq.connName=127.0.0.1({})", service.mq().port())).args(args);
    Process::start("spring", command, service.folder())
}

/// Checks that the example sends an order to each of `devices` devices without a failure.
fn check_reaches(service: &Service, devices: usize, args: &[&str]) {
    let count = format!("--orders.devices={devices}");
    let mut application = start_example(service, &[&["--orders.count=1", &count], args].concat());
    let mut sent = 0;
    while sent < devices {
        let line = application.line(TIMEOUT).expect("the application exited");
        assert!(!line.contains("retrying"), "{line}");
        sent += usize::from(line.contains(": sent to "));
    }
    service.wait_until_transferred();
    let area = &service.status()["area"];
    assert_eq!([&area["devices"], &area["messages"]], [devices; 2], "{area}");
}

#[suite::java]
#[test]
fn example_reaches_fleet_with_ibm_handle_limit() {
    let service = Service::start(GATEWAY);
    service.mqsc("ALTER QMGR MAXHANDS(256)");
    check_reaches(&service, tools::count(2_000, 300), &[]);
}

#[suite::java]
#[test]
fn cached_producers_reach_fleet() {
    check_reaches(
        &Service::start(GATEWAY),
        tools::count(16_000, 300),
        &["--spring.jms.cache.producers=true"],
    );
}

/// A device replies to the orders. The gateway is killed once during the orders and once during the replies.
#[suite::java]
#[test]
fn example_survives_crashes_and_shuts_down() {
    let mut service = Service::start(GATEWAY);
    set_user(&service, "add", "app", PASSWORD);
    let (password, count) = (format!("--ibm.mq.password={PASSWORD}"), format!("--orders.count={ORDERS}"));
    // Set a long shutdown timeout, so that the test fails if a listener cannot be stopped.
    let args = ["--ibm.mq.user=app", &password, &count, "--spring.lifecycle.timeout-per-shutdown-phase=1h"];
    let mut application = start_example(&service, &args);

    let mut sent = BTreeSet::new();
    read_until(&mut application, ": sent to DEV00042: ", &mut sent, 20);
    service.kill();
    service.restart();
    read_until(&mut application, ": sent to DEV00042: ", &mut sent, ORDERS);

    service.wait_until_transferred();
    let device = Device::new(DEVICE_SIM, service.devices(), "DEV00042", service.folder());
    let waiting = service.status()["area"]["messages"].as_u64().unwrap();
    let orders = device.pull(waiting as usize);
    let orders: Vec<_> = orders.iter().map(|order| order["payload"].as_str().unwrap().to_owned()).collect();
    assert_eq!(orders.iter().cloned().collect::<BTreeSet<_>>(), sent);

    let mut replies = BTreeSet::new();
    let pushing = device.start_push("DEV.QUEUE.1", &orders, &[]);
    read_until(&mut application, ": reply: ", &mut replies, 20);
    service.kill();
    service.restart();
    pushing.wait(TIMEOUT).assert_success();
    read_until(&mut application, ": reply: ", &mut replies, ORDERS);
    assert_eq!(replies, sent);

    application.terminate();
    application.wait(Duration::from_secs(60));
}
