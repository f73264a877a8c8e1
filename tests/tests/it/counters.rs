//! Checks counters and totals after a unit of work is backed out or a connection breaks.

use std::process::Command;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::fault_proxy::{Fault, FaultProxy};
use integration_tests::mq::Mq;
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use pretty_assertions::assert_eq;

use crate::{DEVICE_SIM, GATEWAY};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a queue manager, a proxy that injects faults, and a gateway that stores at most one message per
/// device.
fn start_with_fault_proxy() -> (Service, FaultProxy, Service) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let proxy = FaultProxy::start(hq.mq()).unwrap();
    let mut gateway = remote::gateway_at(GATEWAY, proxy.address(), "", "[devices]\nmessages_max = 1\n");
    gateway.restart();
    gateway.wait_until_source("remote", "RUNNING");
    // The outbox commits a sync message when it first connects. Wait for that, so that this commit does not
    // trigger the fault.
    gateway.wait_until_source("outbox", "RUNNING");
    (hq, proxy, gateway)
}

/// Injects `fault` into the commit of a remote source's batch of three messages for one device, and checks
/// the counters.
fn check_remote_batch(fault: Fault) {
    let (hq, proxy, gateway) = start_with_fault_proxy();
    proxy.arm(fault, None);
    let mut app = Mq::connect(&hq.connect_options("DEV.APP.SVRCONN")).unwrap();
    let queue = app.open("ORDERS%DEV1", "GATE1", mq_wire::OpenOptions::OUTPUT).unwrap();
    for _ in 0..3 {
        app.put(queue, integration_tests::mq::persistent(), mq_wire::PutOptions::SYNCPOINT, "order").unwrap();
    }
    app.commit().unwrap();
    let counted = || Some(gateway.source("remote")).filter(|source| source["moved"] != 0);
    let source = wait::until("the batch is counted", TIMEOUT, counted);
    assert!(proxy.all_fired());
    let refused = &gateway.device("DEV1").unwrap()["counters"]["refused_full"];
    assert_eq!(
        [&source["moved"], &source["dead_lettered"], refused].map(serde_json::Value::as_u64),
        [1, 2, 2].map(Some)
    );
    assert_eq!(hq.depth("DEV.DEAD.LETTER.QUEUE"), 2);
}

#[test]
fn retried_remote_batch_is_counted_once() {
    check_remote_batch(Fault::BackOut(1));
}

#[test]
fn amqsget_reports_backed_out_messages() {
    let service = Service::start(GATEWAY);
    let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    for text in ["one", "two"] {
        app.put_one("DEV.QUEUE.1", "", text).unwrap();
    }
    let proxy = FaultProxy::start(service.mq()).unwrap();
    proxy.arm(Fault::BackOut(1), None);
    let mut command = Command::new(GATEWAY);
    command.args(["amqsget", "DEV.QUEUE.1", "--wait", "0"]);
    command.arg("--connect").arg(format!("DEV.APP.SVRCONN/TCP/127.0.0.1({})", proxy.address().port()));
    let exited = Process::run("amqsget", command, service.folder(), TIMEOUT);
    assert_eq!((exited.status.code(), exited.stdout.as_str()), (Some(1), "one\ntwo\n"));
    assert!(
        exited.stderr.contains("the last 2 of the printed messages are still on the queue"),
        "{}",
        exited.stderr
    );
    assert_eq!(service.depth("DEV.QUEUE.1"), 2);
}

#[test]
fn recovered_remote_batch_is_counted() {
    check_remote_batch(Fault::ReportFailure(1));
}

#[test]
fn recovered_outbox_batch_is_counted() {
    let (hq, proxy, gateway) = start_with_fault_proxy();
    let device = Device::new(DEVICE_SIM, gateway.devices(), "DEV1", gateway.folder());
    proxy.arm(Fault::ReportFailure(1), None);
    device.push("DEV.QUEUE.1", &["reply".to_owned()]).assert_success();
    wait::until("the batch is counted", TIMEOUT, || (gateway.source("outbox")["moved"] == 1).then_some(()));
    assert_eq!((proxy.all_fired(), hq.depth("DEV.QUEUE.1")), (true, 1));
}
