//! A blocked message keeps its position and its reports, and `status` shows why it is blocked.

use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::linked::app;
use integration_tests::mq::persistent;
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::{Feedback, Mqmd, Reason, ReportOptions};
use pretty_assertions::assert_eq;

use crate::delivery::wait_for_state;
use crate::mqtt::dead_letters;
use crate::undelivered::{DEAD, next_message};
use crate::written_bytes::pull;
use crate::{DEVICE_SIM, GATEWAY};

const TIMEOUT: Duration = Duration::from_secs(60);
const REPORTS: &str = "DEV.QUEUE.2";

fn start(mut service: Service) -> Service {
    service.restart();
    service
}

/// Runs `test` with a local source and then with a remote source. Its arguments are the applications' queue
/// manager and the gateway.
fn with_each_source(config: &str, test: impl Fn(&Service, &Service)) {
    let local = start(Service::prepare(GATEWAY).with_config(config));
    test(&local, &local);
    let hq = start(remote::queue_manager(GATEWAY));
    test(&hq, &start(remote::gateway(GATEWAY, &hq, "", config)));
}

fn md_with_report(report: ReportOptions, queue: &str) -> Mqmd {
    Mqmd { report, reply_to_q: queue.parse().unwrap(), ..persistent() }
}

#[test]
fn message_refused_by_exit_keeps_its_position() {
    let config = "[gateway]\nundelivered = 'compat'\nundelivered_data = 'first=1 max=1 tries=1000'\n\
        [[exit]]\nkind = 'destination-rewrite'\n[[exit]]\nkind = 'size-limit'\ndata = 'max=10'\n";
    with_each_source(config, |source, gateway| {
        let mut sender = app(source);
        let queue = sender.open("ORDERS%DEV1", "GATE1", mq_wire::OpenOptions::OUTPUT).unwrap();
        for data in ["first", "second, which is too long", "third"] {
            sender.put(queue, persistent(), mq_wire::PutOptions::SYNCPOINT, data.to_owned()).unwrap();
        }
        sender.commit().unwrap();
        gateway.wait_until_problem("attempt 2");
        assert_eq!(gateway.device("DEV1").unwrap()["waiting"], 1);
    });
}

#[test]
fn discard_waits_until_report_is_put() {
    with_each_source("[devices]\nmessages_max = 1\n", |source, gateway| {
        source.mqsc(&format!("ALTER QLOCAL({REPORTS}) MAXDEPTH(0)"));
        source.mqsc(&format!("ALTER QLOCAL({DEAD}) MAXDEPTH(0)"));
        let md =
            md_with_report(ReportOptions::EXCEPTION_WITH_FULL_DATA | ReportOptions::DISCARD_MSG, REPORTS);
        for data in ["fills the device", "returns to its sender"] {
            app(source).put_md("ORDERS%DEV1", "GATE1", md.clone(), data).unwrap();
        }
        gateway.wait_until_problem("a message for ORDERS%DEV1 at GATE1 is waiting");
        // Poll the depth, because a remote source gets the message and backs it out on each attempt.
        wait::until("only the second message is left", TIMEOUT, || {
            (source.depth("GATE1") == 1).then_some(())
        });
        source.mqsc(&format!("ALTER QLOCAL({REPORTS}) MAXDEPTH(1)"));
        let report = next_message(source, REPORTS);
        assert_eq!(
            (report.md.feedback, &report.data[..]),
            (Feedback(Reason::Q_FULL.0), &b"returns to its sender"[..])
        );
        assert_eq!(gateway.metric("mqe_reports_dropped_total"), 0.0);
    });
}

#[test]
fn blocking_message_keeps_the_reason_of_its_own_refusal() {
    with_each_source("[devices]\nmessages_max = 1\n", |source, gateway| {
        for queue in [REPORTS, DEAD] {
            source.mqsc(&format!("ALTER QLOCAL({queue}) PUT(DISABLED)"));
        }
        let md = md_with_report(ReportOptions::EXCEPTION | ReportOptions::DISCARD_MSG, REPORTS);
        for data in ["fills the device", "waits for its report"] {
            app(source).put_md("ORDERS%DEV1", "GATE1", md.clone(), data).unwrap();
        }
        let blocking =
            wait::until("a blocking message", TIMEOUT, || gateway.status()["blocking"].get(0).cloned());
        assert_eq!(blocking["reason"], Reason::Q_FULL.0);
    });
}

#[test]
fn message_with_undeliverable_report_is_parked() {
    with_each_source("[devices]\nmessages_max = 1\n", |source, gateway| {
        source.mqsc(&format!("ALTER QLOCAL({DEAD}) MAXMSGL(0)"));
        let md = md_with_report(
            ReportOptions::EXCEPTION_WITH_FULL_DATA | ReportOptions::DISCARD_MSG,
            "NO.SUCH.QUEUE",
        );
        for data in ["fills the device", "has no way back"] {
            app(source).put_md("ORDERS%DEV1", "GATE1", md.clone(), data).unwrap();
        }
        gateway.wait_until_problem("1 message is parked under the gateway's own name");
    });
}

#[test]
fn dropped_report_is_counted_and_identified() {
    with_each_source("", |source, gateway| {
        source.mqsc(&format!("ALTER QLOCAL({DEAD}) MAXMSGL(0)"));
        let md = md_with_report(ReportOptions::COA, "NO.SUCH.QUEUE");
        let sent = app(source).put_md("ORDERS%DEV1", "GATE1", md, "data").unwrap();
        let id: String = sent.msg_id.0.iter().map(|byte| format!("{byte:02x}")).collect();
        let report = format!("the COA report on message {id} for NO.SUCH.QUEUE");
        gateway.wait_until_problem(&report);
        gateway.wait_until_logged(&report);
        assert_eq!(gateway.metric("mqe_reports_dropped_total"), 1.0);
    });
}

#[test]
fn status_shows_blocked_report_until_delivered() {
    let gateway = Service::start(GATEWAY);
    gateway.mqsc(&format!("ALTER QLOCAL({DEAD}) PUT(DISABLED)"));
    app(&gateway)
        .put_md("ORDERS%DEV1", "GATE1", md_with_report(ReportOptions::COD, "LATER"), "data")
        .unwrap();
    Device::new(DEVICE_SIM, gateway.devices(), "DEV1", gateway.folder()).pull(1);
    gateway.wait_until_problem("1 report or dead letter is waiting to be put");
    gateway.mqsc("DEFINE QLOCAL(LATER)");
    assert_eq!(next_message(&gateway, "LATER").md.feedback, Feedback::COD);
    assert_eq!(gateway.problems(), "");
}

fn start_with_device_class(limit: &str) -> Service {
    let listed: Vec<String> = (0..20).map(|number| format!("SHOP{number}")).collect();
    let config =
        format!("[devices]\nlisted = {listed:?}\n{limit}\n[[class]]\nname = 'shops'\npattern = 'SHOP*'\n");
    start(Service::prepare(GATEWAY).with_config(&config))
}

#[test]
fn shared_body_counts_once_towards_limit() {
    let mut gateway = start_with_device_class("total_bytes_max = 8000000");
    let wait_for = |gateway: &Service, count: u64| {
        wait::until("the copies", TIMEOUT, || (gateway.status()["area"]["messages"] == count).then_some(()));
    };
    app(&gateway).put_one("FIRMWARE%/shops", "GATE1", vec![7; 2_000_000]).unwrap();
    wait_for(&gateway, 20);
    gateway.stop();
    gateway.restart();
    for _ in 0..3 {
        app(&gateway).put_one("FIRMWARE%DEV1", "GATE1", vec![8; 2_000_000]).unwrap();
    }
    // Bodies that are not shared each count towards the limit.
    gateway.wait_until_problem("total_bytes_max");
    assert!((21..23).contains(&gateway.status()["area"]["messages"].as_u64().unwrap()));
}

#[test]
fn status_lists_blocked_multicast_message() {
    let gateway = start_with_device_class("total_messages_max = 12");
    app(&gateway).put_one("PRICES%/shops", "GATE1", "data").unwrap();
    gateway.wait_until_problem("a message to /shops has reached 12 members and waits for space");
}

#[test]
fn message_that_can_never_fit_does_not_wait() {
    with_each_source("[devices]\ntotal_bytes_max = 20000\n", |source, gateway| {
        app(source).put_one("FIRMWARE%DEV1", "GATE1", vec![7; 20_001]).unwrap();
        app(source).put_one("ORDERS%DEV2", "GATE1", "next").unwrap();
        assert_eq!(pull(gateway, "DEV2", 1), ["next"]);
        assert_eq!(dead_letters(source, 1), [(Reason::MSG_TOO_BIG_FOR_Q, vec![7; 20_001].into())]);
    });
}

#[test]
fn cancellation_passes_the_message_that_waits_for_its_space() {
    with_each_source(
        "[devices]\ntotal_messages_max = 3\nlisted = ['DEV1', 'DEV2', 'DEV3']\n",
        |source, gateway| {
            let mistake = app(source)
                .put_md("OFFERS%/all", "GATE1", persistent(), "mistake")
                .unwrap()
                .msg_id
                .to_string();
            wait::until("the copies", TIMEOUT, || (gateway.device("DEV3")?["waiting"] == 1).then_some(()));
            for text in ["first", "second"] {
                app(source).put_one("ORDERS%DEV1", "GATE1", text.to_owned()).unwrap();
            }
            gateway.wait_until_problem("total_messages_max");
            app(source).put_one("SYSTEM.MQE.CANCEL", "GATE1", mistake.clone()).unwrap();
            wait_for_state(gateway, &mistake, "finished");
            assert_eq!(pull(gateway, "DEV1", 2), ["first", "second"]);
        },
    );
}

#[test]
fn cancellation_does_not_pass_its_own_message() {
    let config = "[devices]\ntotal_messages_max = 2\nlisted = ['SHOP1']\n[[class]]\nname = 'shops'\npattern = 'SHOP*'\n";
    with_each_source(config, |source, gateway| {
        let send = |queue: &str, text: String| {
            app(source).put_md(queue, "GATE1", persistent(), text).unwrap().msg_id.to_string()
        };
        send("ORDERS%DEV1", "first".to_owned());
        send("ORDERS%DEV1", "second".to_owned());
        let waiting = send("OFFERS%/shops", "mistake".to_owned());
        send("SYSTEM.MQE.CANCEL", waiting);
        gateway.wait_until_problem("total_messages_max");
        assert_eq!(pull(gateway, "DEV1", 2), ["first", "second"]);
        wait::until("the cancellation", TIMEOUT, || (source.depth("GATE1") == 0).then_some(()));
        wait::until("an empty store", TIMEOUT, || (gateway.status()["area"]["messages"] == 0).then_some(()));
        assert_eq!(source.depth(DEAD), 0);
    });
}

#[test]
fn refusal_of_a_dead_letter_is_a_problem_until_its_cause_is_removed() {
    const PROBLEM: &str = "refused the last dead letter";
    let gateway = crate::groups::start(&["[gateway]\nundelivered = 'dlq'\n", crate::rollouts::LISTED]);
    for (fault, repair) in
        [("PUT(DISABLED)", "PUT(ENABLED)"), ("MAXDEPTH(0)", "MAXDEPTH(9)"), ("MAXMSGL(9)", "MAXMSGL(9999)")]
    {
        gateway.mqsc(&format!("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) {fault}"));
        crate::delivery::put(&gateway, "Q%UNKNOWN", "parked instead", "");
        gateway.wait_until_problem(PROBLEM);

        gateway.mqsc(&format!("ALTER QLOCAL(DEV.DEAD.LETTER.QUEUE) {repair}"));
        assert!(!gateway.problems().contains(PROBLEM), "{fault}");
    }
}
