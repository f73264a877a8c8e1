//! A gateway connected to a second instance that acts as the IBM MQ queue manager.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use integration_tests::device::Device;
use integration_tests::frames::FrameClient;
use integration_tests::mq::{Mq, dead_letter, persistent, reason};
use integration_tests::relay::CapturingProxy;
use integration_tests::service::Service;
use integration_tests::{linked, remote, wait};
use mq_client::{ConnectOptions, GetResult, Password};
use mq_wire::{
    Body, Call, Ccsid, Coding, Feedback, GetOptions, MatchOptions, Mqmd, OpenOptions, Reason, ReportOptions,
    SegmentHeader, Selector,
};
use mqe::DeviceMessage;
use pretty_assertions::assert_eq;

use crate::code_pages::xmitq_message;
use crate::{DEVICE_SIM, GATEWAY, mqsc};

const TIMEOUT: Duration = Duration::from_secs(60);

#[track_caller]
pub(crate) fn add_user(service: &Service, user: &str, password: &str, extra_args: &[&str]) {
    let mut command = Command::new(GATEWAY);
    command.args(["users", "add", user]).args(extra_args).arg("--data").arg(service.data());
    let output = command.env("MQ_PASSWORD", password).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Waits for `count` committed messages on a queue.
#[track_caller]
pub(crate) fn receive(mq: &mut Mq, queue: &str, count: usize) -> Vec<GetResult> {
    let mut all = Vec::new();
    wait::until(queue, TIMEOUT, || {
        all.extend(mq.drain(queue));
        (all.len() >= count).then_some(())
    });
    all
}

pub(crate) fn device(gateway: &Service) -> Device {
    Device::new(DEVICE_SIM, gateway.devices(), "DEV1", gateway.folder())
}

fn with_reports(report: ReportOptions, queue: &str) -> Mqmd {
    Mqmd { report, reply_to_q: queue.parse().unwrap(), ..persistent() }
}

#[test]
fn generated_mqsc_grants_only_required_access() {
    let config = "[queue_manager]\nname = 'HQ'\ndev_objects = false\n[gateway]\nname = 'GATEHQ'\n";
    let mut hq = Service::prepare(GATEWAY).with_names("HQ", "GATEHQ").with_config(config);
    add_user(&hq, "mqegate", "secret", &[]);
    add_user(&hq, "admin", "other", &["--group", "mqm"]);
    hq.restart();
    let password = hq.folder().join("password");
    std::fs::write(&password, "secret\n").unwrap();
    let mut gateway = Service::prepare(GATEWAY).with_config(&format!(
        "[gateway]\nlocal = false\naliases = ['WEST']\n[[source]]\nconnect = '{}'\nuser = 'mqegate'\npassword_file = '{}'\n",
        hq.server("MQE.GATEWAY"),
        password.display()
    ));
    let config = gateway.folder().join("under-test.toml");
    let init = Command::new(GATEWAY).args(["init", "--ibm-mq", "--config"]).arg(config).output().unwrap();
    let output = mqsc(&hq, &String::from_utf8(init.stdout).unwrap());
    assert!(output.contains("No commands have a syntax error.") && !output.contains("E: "), "{output}");
    // Define the applications' objects and authorities. None of these apply to the gateway's user.
    mqsc(
        &hq,
        "DEFINE QLOCAL(APP.IN)\nDEFINE QLOCAL(APP.REPORTS)\nDEFINE QLOCAL(PAYROLL)\n\
         DEFINE CHANNEL(APPS) CHLTYPE(SVRCONN) MCAUSER('shop')\n\
         ALTER AUTHINFO(SYSTEM.DEFAULT.AUTHINFO.IDPWOS) AUTHTYPE(IDPWOS) FAILDLAY(0)\n\
         SET AUTHREC OBJTYPE(QMGR) PRINCIPAL('shop') AUTHADD(CONNECT)\n\
         SET AUTHREC PROFILE('**') OBJTYPE(QUEUE) PRINCIPAL('shop') AUTHADD(PUT,GET)",
    );
    gateway.restart();

    let mut app = Mq::connect(&hq.connect_options("APPS")).unwrap();
    let md = with_reports(ReportOptions::COA | ReportOptions::COD, "APP.REPORTS");
    app.put_md("ORDERS%DEV1", "WEST", md, "an order").unwrap();
    app.put_one("NO.DEVICE", "GATE1", "undeliverable").unwrap();
    assert_eq!(device(&gateway).pull(1)[0]["payload"], "an order");
    device(&gateway).push("APP.IN", &["an answer".to_owned()]);
    assert_eq!(receive(&mut app, "APP.IN", 1)[0].data, "an answer");
    let reports: Vec<_> = receive(&mut app, "APP.REPORTS", 2).iter().map(|got| got.md.feedback).collect();
    assert_eq!(reports, [Feedback::COA, Feedback::COD]);
    assert_eq!(dead_letter(&receive(&mut app, "SYSTEM.DEAD.LETTER.QUEUE", 1)[0]).1, "undeliverable");

    let connect = |user: &str, password: Option<&str>| {
        let (user, password) = (user.to_owned(), password.map(Password::new));
        Mq::connect(&ConnectOptions { user, password, ..hq.connect_options("MQE.GATEWAY") })
    };
    for (user, password) in
        [("", None), ("mqegate", None), ("mqegate", Some("wrong")), ("admin", Some("other"))]
    {
        assert_eq!(reason(connect(user, password).map(drop)), Reason::NOT_AUTHORIZED, "{user} {password:?}");
    }
    let mut as_gateway = connect("mqegate", Some("secret")).unwrap();
    // `park release` opens device queues in this way.
    for name in ["GATE1", "WEST"] {
        as_gateway.open("ORDERS%DEV1", name, OpenOptions::OUTPUT | OpenOptions::SET_ALL_CONTEXT).unwrap();
    }
    for (queue, options) in [
        ("APP.IN", OpenOptions::INPUT_SHARED),
        ("PAYROLL", OpenOptions::OUTPUT),
        ("SYSTEM.ADMIN.COMMAND.QUEUE", OpenOptions::OUTPUT),
    ] {
        assert_eq!(reason(as_gateway.open(queue, "", options)), Reason::NOT_AUTHORIZED, "{queue}");
    }
}

#[test]
fn batches_shrink_to_fit_maxumsgs() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    hq.mqsc("ALTER QMGR MAXUMSGS(12)");
    let mut app = linked::app(&hq);
    let lines: Vec<_> = (0..12).map(|number| number.to_string()).collect();
    // Six messages fit within MAXUMSGS, but not together with their reports and the sync message.
    for line in &lines[..6] {
        app.put_md("ORDERS%DEV1", "GATE1", with_reports(ReportOptions::COA, "DEV.QUEUE.2"), line.clone())
            .unwrap();
    }
    let mut gateway = remote::gateway(GATEWAY, &hq, "start = false", "");
    gateway.restart();
    device(&gateway).push("DEV.QUEUE.1", &lines);
    crate::run_tool(&gateway, &["sources", "start", "hq"]);
    let pulled: Vec<_> =
        device(&gateway).pull(6).iter().map(|got| got["payload"].as_str().unwrap().to_owned()).collect();
    assert_eq!(pulled, lines[..6]);
    assert_eq!(linked::get_texts(&mut app, "DEV.QUEUE.1", 12), lines);
    assert_eq!((app.drain("DEV.QUEUE.2").len(), hq.depth("DEV.DEAD.LETTER.QUEUE")), (6, 0));
}

#[test]
fn dead_letter_keeps_remaining_expiry() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut gateway = remote::gateway(GATEWAY, &hq, "", "");
    gateway.restart();
    // Test the remote source first, then the local source.
    for mut app in [&hq, &gateway].map(linked::app) {
        let msg_desc = Mqmd { expiry: 90_000, ..persistent() };
        let (md, data) = xmitq_message("NO.DEVICE", msg_desc, Coding::NATIVE, 819);
        app.put_md("GATE1", "", Mqmd { expiry: 6_000, ..md }, data).unwrap();
        let expiry = receive(&mut app, "DEV.DEAD.LETTER.QUEUE", 1)[0].md.expiry;
        assert!((1..=6_000).contains(&expiry), "{expiry}");
    }
}

#[test]
fn remote_calls_are_ibm_mq_compatible() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let relay = CapturingProxy::start(hq.mq(), &hq.folder().join("calls.pcap")).unwrap();
    let mut gateway = remote::gateway_at(GATEWAY, relay.address(), "", "");
    let recorded = relay.record(|| {
        gateway.restart();
        let mut app = linked::app(&hq);
        app.put_one("ORDERS%DEV1", "GATE1", "an order").unwrap();
        device(&gateway).pull(1);
        let message = DeviceMessage::new("DEV.QUEUE.1".parse().unwrap(), "no CCSID".into());
        assert_eq!(message.descriptor.ccsid, Ccsid::Q_MGR);
        FrameClient::connect(gateway.devices(), "DEV2", Default::default(), Default::default())
            .put(1, &message);
        assert_eq!(receive(&mut app, "DEV.QUEUE.1", 1)[0].md.ccsid, Ccsid::UTF_8);
    });
    let (mut rest, mut seen) = (Bytes::from(recorded), BTreeSet::new());
    while let Ok(Some((header, length))) = SegmentHeader::peek(&rest, usize::MAX) {
        match Body::decode(&header, &rest.split_to(length).slice(header.length()..), 12).unwrap() {
            Body::Call(_, Call::Inquire(body)) if body.selectors.contains(&Selector::CA_Q_MGR_NAME) => {
                seen.insert("name inquired");
            }
            Body::Call(_, Call::Get(body)) if body.gmo.options.contains(GetOptions::WAIT) => {
                assert!(body.gmo.options.contains(GetOptions::PROPERTIES_FORCE_MQRFH2));
                seen.insert("properties forced");
            }
            Body::Call(_, Call::Get(body)) if body.gmo.match_options.contains(MatchOptions::MSG_ID) => {
                assert!(body.gmo.match_options.contains(MatchOptions::CORREL_ID));
                seen.insert("sync message removed by both ids");
            }
            _ => {}
        }
    }
    assert_eq!(seen.len(), 3, "{seen:?}");
}
