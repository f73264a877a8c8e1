//! Runs the Spring Boot example with a device that replies. The gateway is killed once during the orders and
//! once during the replies.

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

#[test]
fn example_survives_crashes_and_shuts_down() {
    let mut service = Service::start(GATEWAY);
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../gateway/examples/spring-boot");
    let (Some(java), Some(())) =
        (tools::program("java"), jms::maven(&example, &["package"], service.folder()))
    else {
        return;
    };
    set_user(&service, "add", "app", PASSWORD);
    let mut command = Command::new(java);
    command
        .current_dir(service.folder())
        .args(QUICK_START)
        .arg("-jar")
        .arg(example.join("target/orders-1.jar"));
    command.args([
        format!("--ibm.mq.connName=127.0.0.1({})", service.mq().port()),
        format!("--ibm.mq.password={PASSWORD}"),
        format!("--orders.count={ORDERS}"),
    ]);
    // Set a long shutdown timeout, so that the test fails if a listener cannot be stopped.
    command.args(["--ibm.mq.user=app", "--spring.lifecycle.timeout-per-shutdown-phase=1h"]);
    let mut application = Process::start("spring", command, service.folder());

    let mut sent = BTreeSet::new();
    read_until(&mut application, ": sent: ", &mut sent, 20);
    service.kill();
    service.restart();
    read_until(&mut application, ": sent: ", &mut sent, ORDERS);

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
