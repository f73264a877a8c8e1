//! The device registry from an operator's point of view: enrolment, permissions, classes, limits and removal.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::frames::FrameClient;
use integration_tests::mq::{Mq, dead_letter, persistent};
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_client::GetResult;
use mq_wire::{Chars, Mqmd, QMgrName, QName, Reason, ReportOptions};
use mqe::frame::{Frame, PutOutcome};
use mqe::{DeviceMessage, Incarnation, SessionId};
use pretty_assertions::assert_eq;

use crate::{DEVICE_SIM, GATEWAY, configure, expect_refusal, run_tool};

const TIMEOUT: Duration = Duration::from_secs(30);
const PUMPS: &str = "[[class]]\nname = 'pumps'\npattern = 'PUMP*'\n";

fn start(config: &str) -> (Service, Mq) {
    let mut service = Service::prepare(GATEWAY).with_config(config);
    std::fs::write(service.folder().join("fleet.key"), "the-key-of-this-fleet\n").unwrap();
    service.restart();
    let app = app(&service);
    (service, app)
}

fn app(service: &Service) -> Mq {
    Mq::connect(&service.connect_options("DEV.ADMIN.SVRCONN")).unwrap()
}

#[track_caller]
fn devices_command(service: &Service, args: &str) -> String {
    run_tool(service, &["devices"].into_iter().chain(args.split(' ')).collect::<Vec<_>>())
}

fn device(service: &Service, name: &str) -> Device {
    Device::new(DEVICE_SIM, service.devices(), name, service.folder())
}

fn pull_payloads(service: &Service, name: &str, count: usize) -> Vec<String> {
    device(service, name).pull(count).iter().map(|got| got["payload"].as_str().unwrap().to_owned()).collect()
}

/// Returns whether the device can log in with the token in `file`.
#[track_caller]
fn can_log_in(service: &Service, name: &str, file: &str) -> bool {
    let file = service.folder().join(file).display().to_string();
    let exited = device(service, name)
        .start_push("DEV.QUEUE.1", &["up".to_owned()], &["--token-file", &file])
        .wait(TIMEOUT);
    assert!(
        exited.status.success() || exited.stderr.contains("credentials are not valid"),
        "{}",
        exited.stderr
    );
    exited.status.success()
}

#[track_caller]
fn wait_for_messages(app: &mut Mq, queue: &str, count: usize) -> Vec<GetResult> {
    let mut all = Vec::new();
    wait::until(queue, TIMEOUT, || {
        all.extend(app.drain(queue));
        (all.len() >= count).then_some(())
    });
    all
}

/// Waits for `count` dead letters, and returns their reasons and destinations, sorted.
#[track_caller]
fn dead_letter_summaries(app: &mut Mq, count: usize) -> Vec<String> {
    let headers =
        wait_for_messages(app, "DEV.DEAD.LETTER.QUEUE", count).into_iter().map(|got| dead_letter(&got).0);
    let mut all: Vec<_> =
        headers.map(|header| format!("{} {}", header.reason.0, header.dest_q_name)).collect();
    all.sort();
    all
}

#[track_caller]
fn wait_for_audit(service: &Service, action: &str, count: usize) -> String {
    let trail = || std::fs::read_to_string(service.data().join("audit-access.jsonl")).ok();
    wait::until(action, TIMEOUT, || trail().filter(|trail| trail.matches(action).count() == count))
}

#[test]
fn enrols_rotates_and_revokes_from_files() {
    let (mut service, _) = start("[devices]\nrequire_token = true");
    let folder = service.folder().to_owned();
    std::fs::write(folder.join("names"), (0..250).map(|n| format!("PUMP{n}\n")).collect::<String>()).unwrap();
    devices_command(&service, "enrol --file names --out old");
    assert_eq!(folder.join("old").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    devices_command(&service, "enrol --file old");
    assert!(
        expect_refusal(&service, &["devices", "enrol", "NEW", "PUMP1"]).contains("PUMP1 already has a token")
    );
    assert!(expect_refusal(&service, &["devices", "rotate", "PUMP1", "--out", "old"]).contains("exists"));
    std::fs::write(folder.join("new"), devices_command(&service, "rotate --file names")).unwrap();
    std::fs::write(folder.join("stolen"), "GHOST\nPUMP2\n").unwrap();
    assert!(
        expect_refusal(&service, &["devices", "revoke", "--file", "stolen"])
            .contains("1 of 2 devices failed")
    );
    service.kill();
    service.restart();
    assert_eq!(service.status()["area"]["devices"], 250);
    assert_eq!(["old", "new", "old"].map(|file| can_log_in(&service, "PUMP249", file)), [true, true, false]);
    assert!(!can_log_in(&service, "PUMP2", "new"));
    let trail = wait_for_audit(&service, "login-refused", 2);
    assert!(trail.contains("revoked (from 127.0.0.1)"), "{trail}");
    let tokens = std::fs::read_to_string(folder.join("old")).unwrap();
    let token = tokens.split_whitespace().last().unwrap();
    assert!(!trail.contains(token) && !service.log().contains(token));
}

#[test]
fn self_registered_device_gets_parked_messages() {
    let (service, mut app) = start("[devices]\nonboarding = 'registered'\nenrolment_key_file = 'fleet.key'");
    app.put_one("ORDERS%DEV777", "GATE1", "early").unwrap();
    service.wait_until_transferred();
    assert_eq!(service.device("DEV777"), None);
    std::fs::write(service.folder().join("own"), "a-token-of-its-own").unwrap();
    std::fs::write(service.folder().join("both"), "the-key-of-this-fleet:a-token-of-its-own").unwrap();
    assert_eq!(["own", "both", "own"].map(|file| can_log_in(&service, "DEV777", file)), [false, true, true]);
    assert!(!can_log_in(&service, "XYZ1", "both"));
    assert_eq!(service.device("DEV777").unwrap()["waiting"], 1);
    wait_for_audit(&service, "device-enrolled", 1);
}

#[test]
fn device_puts_enforce_permissions_and_identity() {
    let (service, _) =
        start(&format!("{PUMPS}user = 'pump'\nmay_put = ['DEV.*', 'CHAT@PUMP*']\nmay_reply_to = []"));
    service.mqsc("SET AUTHREC PROFILE(DEV.QUEUE.1) OBJTYPE(QUEUE) PRINCIPAL('pump') AUTHADD(PUT)");
    service.mqsc("DEFINE QLOCAL(WORK) INITQ(DEV.QUEUE.3)");
    let connect = |name| FrameClient::connect(service.devices(), name, Incarnation(0), SessionId(0));
    let (mut senders, mut peer) = (["PUMP1", "DEV1"].map(connect), connect("PUMP2"));
    let rows = [
        ("DEV.QUEUE.1", "", [true, true]),
        ("DEV.QUEUE.1", "QM1", [false, true]),
        ("DEV.QUEUE.2", "", [false, true]),
        ("WORK", "", [false, true]),
        ("CHAT%PUMP2", "", [true, true]),
        ("ORDERS%PUMP2", "", [false, true]),
        ("CHAT%/pumps", "", [false, false]),
        ("DEV.QUEUE.3", "", [false, false]),
        ("GATE1", "", [false, false]),
        ("SYSTEM.ADMIN.COMMAND.QUEUE", "", [false, false]),
    ];
    for (sequence, (queue, reply_q_mgr, allowed)) in (1..).zip(rows) {
        let mut message = DeviceMessage::new(QName::new(queue).unwrap(), "x".into());
        let md = &mut message.descriptor;
        (md.reply_to_q, md.reply_to_q_mgr) =
            (QName::new("ANSWERS").unwrap(), QMgrName(Chars::truncated(reply_q_mgr)));
        md.user_identifier = Chars::truncated("mqm");
        let expected = allowed.map(|allowed| {
            if allowed { PutOutcome::Taken } else { PutOutcome::Refused(Reason::NOT_AUTHORIZED) }
        });
        assert_eq!(senders.each_mut().map(|device| device.put(sequence, &message)), expected, "{queue}");
    }
    assert_eq!(service.device("PUMP1").unwrap()["counters"]["put_not_authorized"], 8);
    wait_for_audit(&service, "put-not-authorized", 12);
    peer.send(&Frame::Get { messages: 1, bytes: 4_096, wait_ms: 0 });
    let Frame::Message(_, envelope, payload) = peer.receive() else { panic!("no message") };
    let sender = DeviceMessage::from_envelope(&envelope, payload).unwrap().descriptor.user_identifier;
    assert_eq!(sender.to_string(), "PUMP1");
}

#[test]
fn removes_device_with_messages_in_each_mode() {
    let (mut service, mut app) = start("");
    for name in ["DEV1", "DEV2", "DEV3", "DEV4"] {
        app.put_one(&format!("ORDERS%{name}"), "GATE1", name).unwrap();
    }
    service.wait_until_transferred();
    assert!(expect_refusal(&service, &["devices", "remove", "DEV1"]).contains("still has 1 message"));
    assert_eq!(devices_command(&service, "remove DEV1 --mode purge --dry-run"), "DEV1\n");
    for args in ["DEV2 --mode drain", "DEV3 --mode return", "DEV4 --mode purge"] {
        devices_command(&service, &format!("remove {args}"));
    }
    service.kill();
    service.restart();
    let mut app = self::app(&service);
    app.put_one("ORDERS%DEV2", "GATE1", "late").unwrap();
    assert_eq!(dead_letter_summaries(&mut app, 2), ["2051 ORDERS%DEV2", "2052 ORDERS%DEV3"]);
    // The exit status is not checked, because the device may be notified of its removal before it
    // disconnects.
    assert!(device(&service, "DEV2").start_pull(&["--max", "1"]).wait(TIMEOUT).stdout.contains("ORDERS"));
    wait::until("the drained device is removed", TIMEOUT, || service.device("DEV2").is_none().then_some(()));
    let area = &service.status()["area"];
    let ends = &area["ends"];
    assert_eq!(
        [&area["devices"], &area["messages"], &ends["delivered"], &ends["returned"], &ends["purged"]],
        [1; 5]
    );
}

#[test]
fn message_to_device_class_reaches_each_member() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let mut service = remote::gateway(GATEWAY, &hq, "wait_seconds = 1", PUMPS);
    service.restart();
    for args in ["add PUMP1", "add PUMP2", "add PUMP3", "add DEV1", "disable PUMP3 --intake refuse"] {
        devices_command(&service, args);
    }
    // A body that is long enough to be stored in its own file, which the copies of the message share.
    let long = "x".repeat(1_100_000);
    for (mut app, text) in [(app(&hq), "short"), (app(&service), long.as_str())] {
        devices_command(&service, "pause PUMP2");
        app.put_one("ORDERS%/pumps", "GATE1", text.to_owned()).unwrap();
        app.put_one("ORDERS%/valves", "GATE1", "nobody").unwrap();
        assert_eq!(dead_letter_summaries(&mut app, 2), ["2051 ORDERS%PUMP3", "2086 ORDERS%/valves"]);
        assert!(pull_payloads(&service, "PUMP1", 1) == [text]);
        if text == long {
            service.kill();
            service.restart();
        }
        devices_command(&service, "resume PUMP2");
        assert!(pull_payloads(&service, "PUMP2", 1) == [text]);
    }
    let mut app = app(&service);
    let object = mq_wire::Mqod {
        object_name: QName(Chars::truncated("ORDERS%@pumps")).into(),
        object_q_mgr_name: QMgrName::new("GATE1").unwrap(),
        ..Default::default()
    };
    let handle = app.open_object(object, mq_wire::OpenOptions::OUTPUT).unwrap();
    app.put(handle, persistent(), mq_wire::PutOptions::NO_SYNCPOINT, "at").unwrap();
    assert_eq!(pull_payloads(&service, "PUMP1", 1), ["at"]);
    assert_eq!(service.device("DEV1").unwrap()["waiting"], 0);
}

#[test]
fn sender_gets_report_for_each_outcome() {
    let config = format!(
        "[devices]\nmessages_max = 2\n{PUMPS}when_full = 'drop-oldest'\n[[class]]\nname = 'brief'\npattern = 'B*'\nage_seconds_max = 1"
    );
    let (service, mut app) = start(&config);
    let all = ReportOptions::EXCEPTION
        | ReportOptions::COD
        | ReportOptions::EXPIRATION
        | ReportOptions::PASS_CORREL_ID;
    let names = ["DEV1", "DEV1", "DEV1", "DEV1", "PUMP1", "PUMP1", "PUMP1"];
    let put = |app: &mut Mq, number: u8, name: &str| {
        let report = if number == 4 { ReportOptions::empty() } else { all };
        let md = Mqmd {
            report,
            reply_to_q: QName::new("DEV.QUEUE.2").unwrap(),
            correl_id: mq_wire::CorrelId([number; 24]),
            ..persistent()
        };
        app.put_md(&format!("ORDERS%{name}"), "GATE1", md, number.to_string()).unwrap();
    };
    (1..).zip(names).for_each(|(number, name)| put(&mut app, number, name));
    put(&mut app, 8, "B1");
    service.wait_until_transferred();
    assert_eq!(
        [pull_payloads(&service, "DEV1", 2), pull_payloads(&service, "PUMP1", 2)],
        [["1", "2"], ["6", "7"]]
    );
    // A GET deletes expired messages without waiting for the periodic sweep. Until the message expires, each
    // RESUME makes it available again.
    let mut client = FrameClient::connect(service.devices(), "B1", Incarnation(0), SessionId(0));
    wait::until("the age limit", TIMEOUT, || {
        client = client.reconnect(service.devices(), "B1");
        client.send(&Frame::Get { messages: 1, bytes: 4_096, wait_ms: 0 });
        matches!(client.receive(), Frame::End { .. }).then_some(())
    });
    let mut reports: Vec<_> = wait_for_messages(&mut app, "DEV.QUEUE.2", 7)
        .iter()
        .map(|got| (got.md.correl_id.0[0], got.md.feedback.0))
        .collect();
    reports.sort_unstable();
    assert_eq!(reports, [(1, 260), (2, 260), (3, 2053), (5, 2053), (6, 260), (7, 260), (8, 258)]);
    assert_eq!(dead_letter_summaries(&mut app, 2), ["2053 ORDERS%DEV1"; 2]);
    assert_eq!(service.device("DEV1").unwrap()["counters"]["refused_full"], 2);
}

#[test]
fn inactive_devices_are_removed_by_filter() {
    let (service, _) = start("[devices]\nlisted = ['A', 'B', 'C']");
    let _connected = FrameClient::connect(service.devices(), "B", Incarnation(0), SessionId(0));
    assert_eq!(devices_command(&service, "list --unseen-for 90d --json"), "[]\n", "they were enrolled today");
    let unseen = |filter: &str| devices_command(&service, &format!("list {filter} --json"));
    wait::until("a second since the enrolment", TIMEOUT, || {
        (unseen("--unseen-for 1s") == unseen("--never-seen")).then_some(())
    });
    std::fs::write(service.folder().join("stale"), unseen("--unseen-for 1s")).unwrap();
    assert_eq!(devices_command(&service, "remove --file stale --dry-run"), "A\nC\n");
    let removed = devices_command(&service, "remove --file stale");
    let effects = Vec::from_iter(removed.lines().filter(|line| !line.starts_with("warning: ")));
    assert_eq!(effects, ["device A is removed", "device C is removed"]);
    assert_eq!(service.status()["area"]["devices"], 1);
}

/// Returns a configuration that lists the devices `PUMP<n>` and admits no others.
fn listed_pumps_config(pumps: std::ops::Range<u32>, extra_config: &str) -> String {
    let names: Vec<_> = pumps.map(|number| format!("PUMP{number}")).collect();
    format!("[devices]\nonboarding = 'listed'\nlisted = {names:?}\n{extra_config}\n")
}

#[test]
fn reload_applies_changed_configuration() {
    let (service, mut app) = start(&listed_pumps_config(0..2, ""));
    for text in ["a", "b", "c"] {
        app.put_one("ORDERS%PUMP0", "GATE1", text).unwrap();
    }
    service.wait_until_transferred();
    let connected = device(&service, "PUMP1").start_pull(&["--max", "1", "--wait", "60"]);
    wait::until("a session", TIMEOUT, || (service.status()["device_connections"] == 1).then_some(()));
    assert_eq!(run_tool(&service, &["reload"]), "no change\n");

    let new_config =
        listed_pumps_config(0..12, &format!("messages_max = 2\n{PUMPS}[limits]\ngrace_seconds = 3"));
    configure(&service, &format!("{new_config}{}nonsense = 1", "\n".repeat(49 - new_config.lines().count())));
    assert!(expect_refusal(&service, &["reload"]).contains("under-test.toml:50:"));
    configure(&service, &new_config);
    let output = run_tool(&service, &["reload", "--dry-run"]);
    for line in [
        "messages_max: 100000 -> 2",
        "PUMP11 would be added",
        "needs a restart: [limits] grace_seconds: 10 -> 3",
    ] {
        assert!(output.contains(line), "{output}");
    }
    assert_eq!(service.status()["area"]["devices"], 2);

    assert_eq!(run_tool(&service, &["reload"]).matches("is added").count(), 10);
    assert_eq!(run_tool(&service, &["reload"]), "needs a restart: [limits] grace_seconds: 10 -> 3\n");
    app.put_one("ORDERS%/pumps", "GATE1", "to all").unwrap();
    assert_eq!(dead_letter_summaries(&mut app, 1), ["2053 ORDERS%PUMP0"]);
    assert!(connected.wait(TIMEOUT).assert_success().stdout.contains("to all"));
    assert_eq!(service.status()["device_connections_total"], 1);
    assert_eq!(pull_payloads(&service, "PUMP0", 3), ["a", "b", "c"]);
}

#[test]
fn removing_configured_device_requires_removal_mode() {
    for mode in ["purge", "return", "drain"] {
        let (mut service, mut app) = start(&listed_pumps_config(0..2, ""));
        app.put_one("ORDERS%PUMP1", "GATE1", "kept").unwrap();
        service.wait_until_transferred();
        configure(&service, &listed_pumps_config(2..3, ""));
        let known =
            |service: &Service| ["PUMP0", "PUMP1", "PUMP2"].map(|name| service.device(name).is_some());
        assert!(expect_refusal(&service, &["reload"]).contains("PUMP0 is no longer listed"));
        assert!(
            expect_refusal(&service, &["reload", "--remove", "refuse"]).contains("PUMP1 still has 1 message")
        );
        assert_eq!(known(&service), [true, true, false]);
        run_tool(&service, &["reload", "--remove", mode]);
        match mode {
            "return" => assert_eq!(dead_letter_summaries(&mut app, 1), ["2052 ORDERS%PUMP1"]),
            "drain" => {
                configure(&service, &listed_pumps_config(1..3, ""));
                assert!(
                    expect_refusal(&service, &["reload"]).contains("PUMP1 is listed but is being removed")
                );
                configure(&service, &listed_pumps_config(2..3, ""));
                assert_eq!(pull_payloads(&service, "PUMP1", 1), ["kept"]);
            }
            _ => {}
        }
        service.kill();
        service.restart();
        wait::until(mode, TIMEOUT, || (known(&service) == [false, false, true]).then_some(()));
    }
}

#[test]
fn new_class_applies_to_existing_members() {
    let (service, mut app) = start(&listed_pumps_config(0..2, ""));
    app.put_one("ORDERS%PUMP0", "GATE1", "fills the class").unwrap();
    service.wait_until_transferred();
    configure(&service, &listed_pumps_config(0..2, &format!("{PUMPS}total_messages_max = 1\nmay_put = []")));
    run_tool(&service, &["reload"]);
    app.put_one("ORDERS%PUMP1", "GATE1", "one too many").unwrap();
    assert_eq!(dead_letter_summaries(&mut app, 1), ["2053 ORDERS%PUMP1"]);
    let pushed = device(&service, "PUMP1").start_push("DEV.QUEUE.1", &["up".to_owned()], &[]).wait(TIMEOUT);
    assert!(pushed.stderr.contains("2035"), "{}", pushed.stderr);
}

#[test]
fn partly_copied_message_survives_class_removal() {
    let (mut service, mut first) =
        start(&listed_pumps_config(0..4, &format!("total_messages_max = 2\n{PUMPS}")));
    first.put_one("ORDERS%/pumps", "GATE1", "to all").unwrap();
    wait::until("two copies", TIMEOUT, || {
        (service.status()["area"]["classes"][0]["messages"] == 2).then_some(())
    });
    configure(&service, &listed_pumps_config(0..4, ""));
    assert!(expect_refusal(&service, &["reload"]).contains("a message to class pumps is being copied"));
    service.kill();
    service.restart();
    assert_eq!(dead_letter_summaries(&mut app(&service), 1), ["2086 ORDERS%/pumps"]);
}
