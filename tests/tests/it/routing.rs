//! A temporary refusal never causes a message to be misrouted or abandoned, and `status` shows the messages
//! that are blocked.

use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::frames::FrameClient;
use integration_tests::linked::{self, QueueManagerPair};
use integration_tests::mq::{Mq, persistent};
use integration_tests::service::{Service, free_address};
use integration_tests::{remote, wait};
use mq_wire::{Feedback, Mqmd, OpenOptions, QName, ReportOptions};
use mqe::frame::{Frame, Hello, Put, PutOutcome};
use mqe::{DeviceMessage, Sequence};
use pretty_assertions::assert_eq;

use crate::{DEVICE_SIM, GATEWAY, expect_refusal, run_tool};

const TIMEOUT: Duration = Duration::from_secs(30);
const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";
const NOT_LOCAL: &str = "[gateway]\nlocal = false";

fn launch(mut service: Service) -> Service {
    service.restart();
    service
}

fn start(config: &str) -> Service {
    launch(Service::prepare(GATEWAY).with_config(config))
}

fn app(service: &Service) -> Mq {
    Mq::connect(&service.connect_options("DEV.ADMIN.SVRCONN")).unwrap()
}

fn device(service: &Service, name: &str) -> Device {
    Device::new(DEVICE_SIM, service.devices(), name, service.folder())
}

/// Connects a new device, sends its first put, and returns the outcome.
fn first_put(service: &Service, device: &str, q_mgr: &str) -> PutOutcome {
    let mut frames = FrameClient::resume(service.devices(), Hello::new(device.parse().unwrap()), Vec::new());
    let message = DeviceMessage::new(QName::new("DEV.QUEUE.1").unwrap(), "put".into());
    let (queue, envelope, payload) = (message.queue, message.envelope(), message.payload);
    frames.send(&Frame::Put(Put {
        sequence: Sequence(1),
        queue,
        queue_manager: q_mgr.parse().unwrap(),
        envelope,
        payload,
    }));
    match frames.receive() {
        Frame::PutAnswer(_, outcome) => outcome,
        other => panic!("{other:?}"),
    }
}

/// Starts a queue manager named QM1, which is also the default name of the gateway's embedded queue manager.
fn start_remote_qm1() -> Service {
    let service = launch(
        Service::prepare(GATEWAY).with_names("QM1", "OTHER").with_config("[gateway]\nname = \"OTHER\""),
    );
    remote::DEFINITIONS.lines().for_each(|line| drop(service.mqsc(line)));
    service
}

#[test]
fn parking_waits_at_total_message_limit() {
    let service = start("[devices]\ntotal_messages_max = 2");
    let mut app = app(&service);
    for queue in ["ORDERS%DEV1", "ORDERS%DEV1", "ORDERS%PUMP7"] {
        app.put_one(queue, "GATE1", queue).unwrap();
    }
    service.wait_until_source_reason("local", "RETRYING", "total_messages_max");
    device(&service, "DEV1").pull(2);
    service.wait_until_transferred();
    assert_eq!((&service.status()["area"]["parked"], service.depth(DEAD)), (&1.into(), 0));
}

#[test]
fn enrolment_rate_limit_only_delays_messages() {
    let service = start("[devices]\nenrolments_per_minute_max = 1\n[park]\nmessages_max = 0");
    assert!(matches!(first_put(&service, "DEV1", "DEV2"), PutOutcome::Busy(_)));
    app(&service).put_one("ORDERS%DEV3", "GATE1", "waits").unwrap();
    service.wait_until_source_reason("local", "RETRYING", "ORDERS%DEV3");
    assert_eq!(service.depth(DEAD), 0);
}

#[test]
fn name_conflict_prefers_single_remote_source() {
    let hq = start_remote_qm1();
    let gateway = launch(remote::gateway(GATEWAY, &hq, "", NOT_LOCAL));
    device(&gateway, "DEV1").push("DEV.QUEUE.1@QM1", &["reply".to_owned()]);
    wait::until("the reply", TIMEOUT, || app(&hq).drain("DEV.QUEUE.1").pop());
    assert_eq!(gateway.depth("DEV.QUEUE.1"), 0);
}

#[test]
fn source_name_conflict_stops_remote_source() {
    let hq = start_remote_qm1();
    app(&hq).put_one("ORDERS%DEV1", "GATE1", "stays").unwrap();
    let gateway = launch(remote::gateway(GATEWAY, &hq, "", ""));
    for kind in ["remote", "outbox"] {
        gateway.wait_until_source_reason(kind, "STOPPED", "[queue_manager] name");
    }
    assert!(matches!(first_put(&gateway, "DEV1", "QM1"), PutOutcome::Busy(_)));
    assert_eq!(hq.depth("GATE1"), 1);
}

#[test]
fn put_waits_until_source_name_is_known() {
    let unreachable = |source, config| launch(remote::gateway_at(GATEWAY, free_address(), source, config));
    let gateway = unreachable("", "[gateway]\ndevice_puts = \"local\"");
    for (device, q_mgr) in [("DEV1", "QM1"), ("DEV2", "HQ")] {
        assert!(matches!(first_put(&gateway, device, q_mgr), PutOutcome::Busy(_)), "{q_mgr}");
    }
    let gateway = unreachable("queue_manager = \"HQ\"", "[gateway]\ndevice_puts = \"local\"");
    for (device, q_mgr) in [("DEV1", "QM1"), ("DEV2", "HQ")] {
        assert_eq!(first_put(&gateway, device, q_mgr), PutOutcome::Taken);
    }
    assert_eq!((gateway.depth("DEV.QUEUE.1"), &gateway.source("outbox")["waiting"]), (1, &1.into()));
}

#[test]
fn local_source_honours_exclusive_open() {
    for config in ["", "[gateway]\nfurther_transmission_queues = [\"DEV*\"]"] {
        let service = start(config);
        let mut app = app(&service);
        let exclusive = app.open("GATE1", "", OpenOptions::INPUT_EXCLUSIVE).unwrap();
        app.put_one("ORDERS%DEV1", "GATE1", "held").unwrap();
        service.wait_until_source_reason("local", "RETRYING", "2042");
        assert_eq!(service.depth("GATE1"), 1);
        app.close(exclusive).unwrap();
        run_tool(&service, &["sources", "start"]);
        device(&service, "DEV1").pull(1);
    }
}

#[test]
fn status_lists_undrained_messages() {
    let gateway = launch(remote::gateway_at(GATEWAY, free_address(), "sync_queue = \"\"", NOT_LOCAL));
    app(&gateway).put_one("ORDERS%DEV1", "GATE1", "stranded").unwrap();
    device(&gateway, "DEV1").push("SALES", &["stranded".to_owned()]);
    gateway.wait_until_problem("1 message is on the gateway's queue GATE1, which nothing drains");
    gateway.wait_until_problem("1 message is in the outbox of source hq, which nothing drains");
    assert_eq!(gateway.metric("mqe_undrained_messages"), 2.0);
}

#[test]
fn telemetry_setup_points_to_its_replacement() {
    let gateway = Service::start(GATEWAY);
    gateway.mqsc("DEFINE QLOCAL(FIELD.XMITQ) USAGE(XMITQ)");
    gateway.mqsc("ALTER QMGR DEFXMITQ(FIELD.XMITQ)");
    for verb in ["DEFINE", "START", "STOP"] {
        let output = gateway.mqsc(&format!("{verb} CHANNEL(FIELD) CHLTYPE(MQTT)"));
        assert!(
            output.contains("[mqtt] listen") && output.contains("further_transmission_queues"),
            "{output}"
        );
    }
    let mut admin = Mq::connect(&gateway.connect_options("DEV.ADMIN.SVRCONN")).unwrap();
    admin.put_one("ORDERS", "DEV1", "stranded").unwrap();
    gateway.wait_until_problem("FIELD.XMITQ, which nothing drains: if they are for devices, list it");
    gateway.mqsc("DEFINE CHANNEL(OUT) CHLTYPE(SDR) CONNAME('127.0.0.1(1)') XMITQ(FIELD.XMITQ)");
    assert!(!gateway.problems().contains("nothing drains"));
}

#[test]
fn status_lists_remote_dead_letter_problems() {
    let hq = launch(remote::queue_manager(GATEWAY));
    let gateway = launch(remote::gateway(GATEWAY, &hq, "", NOT_LOCAL));
    app(&hq).put_one("NO.SUCH.QUEUE", "GATE1", "dead").unwrap();
    gateway.wait_until_problem("put dead letters on the dead-letter queue of HQ");
    hq.mqsc(&format!("ALTER QLOCAL({DEAD}) PUT(DISABLED)"));
    app(&hq).put_one("NO.SUCH.QUEUE", "GATE1", "parked").unwrap();
    gateway.wait_until_problem("parked under the gateway's own name");
    assert!(run_tool(&gateway, &["park", "list"]).contains("the dead-letter queue: 2051"));
    let advice = expect_refusal(&gateway, &["messages", "GATE1"]);
    assert!(advice.contains("is the name of the gateway") && !advice.contains("devices add"), "{advice}");
}

#[test]
fn reports_channel_states_and_ambiguous_triggers() {
    let service = start("");
    let closed_port = format!("CONNAME('127.0.0.1({})')", free_address().port());
    service.mqsc("DEFINE QLOCAL(HQ) USAGE(XMITQ) TRIGGER INITQ(SYSTEM.CHANNEL.INITQ)");
    for name in ["A.TO.HQ", "B.TO.HQ"] {
        service.mqsc(&format!("DEFINE CHANNEL({name}) CHLTYPE(SDR) {closed_port} XMITQ(HQ)"));
    }
    app(&service).put_one("SALES", "HQ", "waits").unwrap();
    service.wait_until_logged("triggers channel A.TO.HQ, but is also the XMITQ of B.TO.HQ");
    service.wait_until_problem("channel A.TO.HQ is RETRYING");
    for labels in ["channel=\"A.TO.HQ\",state=\"RETRYING\"", "channel=\"B.TO.HQ\",state=\"INACTIVE\""] {
        assert_eq!(service.metric(&format!("mqe_channel_state{{{labels}}}")), 1.0);
    }
    assert_eq!(service.metric("mqe_channel_messages_waiting{channel=\"A.TO.HQ\"}"), 1.0);
}

#[test]
fn cod_report_waits_while_queues_are_inhibited() {
    let service = start("");
    let queues = ["DEV.QUEUE.2", DEAD];
    queues.iter().for_each(|queue| drop(service.mqsc(&format!("ALTER QLOCAL({queue}) PUT(DISABLED)"))));
    let md = Mqmd { report: ReportOptions::COD, reply_to_q: queues[0].parse().unwrap(), ..persistent() };
    app(&service).put_md("ORDERS%DEV1", "GATE1", md, "an order").unwrap();
    assert_eq!(device(&service, "DEV1").pull(1).len(), 1);
    service.wait_until_logged("MQRC_PUT_INHIBITED");
    service.mqsc("ALTER QLOCAL(DEV.QUEUE.2) PUT(ENABLED)");
    assert_eq!(crate::ibm_mq::receive(&mut app(&service), queues[0], 1)[0].md.feedback, Feedback::COD);
}

#[suite::long]
#[test]
fn status_lists_stalled_channel_and_outbox() {
    let mut pair = QueueManagerPair::new(GATEWAY);
    pair.restart_channel_with("", "");
    let mut hq = launch(remote::queue_manager(GATEWAY));
    let gateway = launch(remote::gateway(GATEWAY, &hq, "", NOT_LOCAL));
    gateway.wait_until_source("outbox", "RUNNING");

    let (one, two) = (&pair.one, pair.two.process());
    two.while_suspended(|| {
        hq.process().while_suspended(|| {
            app(one).put_one("DEV.QUEUE.1", "QM.TWO", "by channel").unwrap();
            device(&gateway, "DEV1").push("DEV.QUEUE.1", &["by outbox".to_owned()]);
            one.wait_until_problem("ONE.TWO");
            gateway.wait_until_problem("(outbox) has made no progress");
        });
    });
    pair.expect("DEV.QUEUE.1", &["by channel"]);
    assert_eq!(linked::get_texts(&mut app(&hq), "DEV.QUEUE.1", 1), ["by outbox"]);
    wait::until("no problems", TIMEOUT, || {
        (pair.one.problems() + &gateway.problems()).is_empty().then_some(())
    });
}

#[test]
fn status_lists_closed_queue_with_uncommitted_get() {
    let service = start("");
    let mut app = app(&service);
    app.put_one("DEV.QUEUE.1", "", "held").unwrap();
    let handle = app.open("DEV.QUEUE.1", "", OpenOptions::INPUT_SHARED).unwrap();
    app.get(handle, mq_wire::GetOptions::SYNCPOINT, TIMEOUT).unwrap().unwrap();
    app.close(handle).unwrap();
    let status = service.status();
    let queue = status["queues"].as_array().unwrap().iter().find(|queue| queue["name"] == "DEV.QUEUE.1");
    assert_eq!(queue.map(|queue| &queue["uncommitted"]), Some(&1.into()));
}

#[test]
fn chain_without_a_routing_exit_is_reported() {
    const WARNING: &str = "no exit routes QUEUE%DEVICE";
    let only_for_devices = "[[exit]]\nkind = 'destination-rewrite'\ndirection = 'from-device'\n";
    for (further, is_reported) in
        [("", true), (only_for_devices, true), ("[[exit]]\nkind = 'destination-rewrite'\n", false)]
    {
        let chain = format!("[[exit]]\nkind = 'deduplicate'\ndata = 'key=property:id'\n{further}");
        let mut gateway = crate::groups::start(&[&chain]);
        let check =
            crate::inputs::assert_shell(&gateway, "gw check --config under-test.toml || true", true, "");
        // Applications may address their devices as queue managers, so this must raise no alert.
        assert!(!gateway.problems().contains(WARNING));
        for output in [check, run_tool(&gateway, &["status"]), gateway.stop().stderr] {
            assert_eq!(output.contains(WARNING), is_reported, "{chain}{output}");
        }
    }

    let hq = remote::queue_manager(GATEWAY);
    let only_for_local = "[[exit]]\nkind = 'destination-rewrite'\nsources = ['local']\n";
    let mut gateway = remote::gateway(GATEWAY, &hq, "", only_for_local);
    gateway.restart();
    assert!(gateway.stop().stderr.contains(&format!("{WARNING} from source ")));
}
