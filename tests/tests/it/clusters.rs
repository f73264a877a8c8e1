//! The outbox's puts to cluster queues. A proxy plays the cluster, by choosing an instance as IBM MQ would.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use integration_tests::fault_proxy::{Segment, start_rewriting_proxy};
use integration_tests::frames::FrameClient;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::{Body, Call, OpenOptions};
use mqe::DeviceMessage;

use crate::ibm_mq::device;
use crate::{GATEWAY, mqsc, run_tool};

/// The queue managers with an instance of every queue whose name starts with SALES.
const INSTANCES: [&str; 2] = ["QM.A", "QM.B"];

/// Starts a queue manager, and a gateway whose source is stopped.
fn start() -> (Service, Service) {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    for name in INSTANCES {
        hq.mqsc(&format!("DEFINE QLOCAL({name}) USAGE(XMITQ)"));
    }
    let choices = AtomicUsize::new(0);
    let choose_instance = move |segment: &mut Segment| {
        let od = match &mut segment.body {
            _ if segment.header.segment_type.is_reply() => return true,
            Body::Call(_, Call::Open(open)) if open.options.contains(OpenOptions::BIND_ON_OPEN) => {
                &mut open.od
            }
            Body::Call(_, Call::Put1(put1)) => &mut put1.od,
            _ => return true,
        };
        if od.object_name.to_string().starts_with("SALES") && od.object_q_mgr_name.is_blank() {
            od.object_q_mgr_name = INSTANCES[choices.fetch_add(1, Ordering::Relaxed) % 2].parse().unwrap();
        }
        true
    };
    let proxy = start_rewriting_proxy(hq.mq(), choose_instance).unwrap();
    let mut gateway = remote::gateway_at(GATEWAY, proxy, "start = false\nqueue_manager = 'HQ'", "");
    gateway.restart();
    (hq, gateway)
}

fn push(gateway: &Service, queue: &str, count: usize) {
    device(gateway).push(queue, &vec!["sale".to_owned(); count]);
}

/// Starts the source if it is stopped, and waits until the outbox is empty.
#[track_caller]
fn forward(gateway: &Service) {
    run_tool(gateway, &["sources", "start", "hq"]);
    wait::until("an empty outbox", Duration::from_secs(60), || {
        (gateway.source("outbox")["waiting"] == 0).then_some(())
    });
}

#[test]
fn puts_stay_with_one_instance_until_it_refuses() {
    let (hq, gateway) = start();
    let depths = || INSTANCES.map(|name| hq.depth(name));
    // A batch is put asynchronously, and a single message synchronously.
    for count in [4, 1] {
        push(&gateway, "SALES", count);
        forward(&gateway);
    }
    assert_eq!(depths(), [5, 0]);
    hq.mqsc("ALTER QLOCAL(QM.A) PUT(DISABLED)");
    push(&gateway, "SALES", 1);
    forward(&gateway);
    assert_eq!(depths(), [5, 1]);
}

#[test]
fn bindings_follow_changed_definitions() {
    let (hq, gateway) = start();
    let check = |commands: &str, queue: &str, depth| {
        mqsc(&hq, commands);
        run_tool(&gateway, &["sources", "pause", "hq"]);
        gateway.wait_until_source("outbox", "PAUSED");
        push(&gateway, "ORDERS", 2);
        forward(&gateway);
        assert_eq!(hq.depth(queue), depth, "{commands}");
    };
    forward(&gateway);
    check("DEFINE QLOCAL(ORDERS)", "ORDERS", 2);
    // Neither command would work while the gateway had the queue open.
    check(
        "CLEAR QLOCAL(ORDERS)\nDELETE QLOCAL(ORDERS)\nDEFINE QREMOTE(ORDERS) RNAME(O) RQMNAME(QM.A)",
        "QM.A",
        2,
    );
    run_tool(&gateway, &["sources", "stop", "hq"]);
    gateway.wait_until_source("outbox", "STOPPED");
    check("DISPLAY QMGR QMNAME", "QM.A", 4);
    check("ALTER QREMOTE(ORDERS) RQMNAME(QM.B) FORCE", "QM.B", 2);
    assert!(gateway.source("outbox")["fallback"].is_null());
}

#[test]
fn open_destinations_are_bounded() {
    let (hq, gateway) = start();
    hq.mqsc("ALTER QMGR MAXHANDS(40)");
    let mut client = FrameClient::connect(gateway.devices(), "DEV1", Default::default(), Default::default());
    for number in 1..=50 {
        client.put(number, &DeviceMessage::new(format!("SALES.{number}").parse().unwrap(), "sale".into()));
    }
    forward(&gateway);
    assert_eq!(INSTANCES.map(|name| hq.depth(name)), [25, 25]);
    assert!(!gateway.log().contains("MQRC_HANDLE_NOT_AVAILABLE"), "{}", gateway.log());
}
