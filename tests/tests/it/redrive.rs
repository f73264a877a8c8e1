//! `re-drive` sends dead letters to outboxes and devices in every mode, whether it connects through the data
//! directory or a channel. Its dry run predicts the result.

use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::mq::{Mq, as_dead_letter, persistent};
use integration_tests::service::Service;
use integration_tests::{remote, wait};
use mq_wire::Reason;
use pretty_assertions::assert_eq;

use crate::{DEVICE_SIM, GATEWAY, run_tool};

const TIMEOUT: Duration = Duration::from_secs(30);
const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";

fn admin(service: &Service) -> Mq {
    Mq::connect(&service.connect_options("DEV.ADMIN.SVRCONN")).unwrap()
}

/// Puts a dead letter whose data is the name of its queue.
pub(crate) fn put_dead_letter(service: &Service, queue: &str, q_mgr: &str) {
    let (md, data) = as_dead_letter(Reason::Q_FULL, queue, persistent(), queue.as_bytes());
    let mut data = data.to_vec();
    // Overwrite the DestQMgrName field of the MQDLH.
    data[60..108].copy_from_slice(format!("{q_mgr:48}").as_bytes());
    admin(service).put_md(DEAD, "", md, data).unwrap();
}

/// Returns the number of dead letters that would be put, according to the output of a dry run.
fn predicted_puts(output: &str) -> u64 {
    let put = output.lines().filter(|line| line.contains("would be put"));
    put.map(|line| line.split_whitespace().next().unwrap().parse::<u64>().unwrap()).sum()
}

#[test]
fn redrive_reaches_outbox_and_devices() {
    for (config, by_channel) in
        [("[gateway]\nlocal = false", false), ("[gateway]\nlocal = false", true), ("", false)]
    {
        let mut hq = remote::queue_manager(GATEWAY);
        hq.restart();
        hq.mqsc("ALTER QMGR DEADQ(' ')");
        let mut gateway = remote::gateway(GATEWAY, &hq, "", config);
        gateway.restart();
        let device = Device::new(DEVICE_SIM, gateway.devices(), "DEV1", gateway.folder());
        device.push("SALES", &["sold".to_owned()]);
        gateway.wait_until_problem("1 dead letter is on DEV.DEAD.LETTER.QUEUE");
        put_dead_letter(&gateway, "ORDERS%DEV1", "GATE1");
        put_dead_letter(&gateway, "CHAT", "DEV1");
        assert_eq!(gateway.metric("mqe_dead_letter_queue_messages"), 3.0);
        hq.mqsc("DEFINE QLOCAL(SALES)");

        let server = gateway.server("DEV.ADMIN.SVRCONN");
        let args: &[&str] = if by_channel { &["re-drive", "--connect", &server] } else { &["re-drive"] };
        assert_eq!(predicted_puts(&run_tool(&gateway, &[args, &["--dry-run"]].concat())), 3);
        assert!(run_tool(&gateway, args).contains("3 put, 0 discarded, 0 left"));
        assert_eq!(wait::until("the sale", TIMEOUT, || admin(&hq).drain("SALES").pop()).data, "sold");
        let mut queues: Vec<_> = device.pull(2).iter().map(|message| message["queue"].to_string()).collect();
        queues.sort();
        assert_eq!(queues, ["\"CHAT\"", "\"ORDERS\""]);
        wait::until("no problem", TIMEOUT, || gateway.problems().is_empty().then_some(()));
    }
}

#[test]
fn dry_run_predicts_refused_puts() {
    let service = Service::start(GATEWAY);
    for queue in ["SMALL) MAXDEPTH(1)", "CLOSED) PUT(DISABLED)", "SHORT) MAXMSGL(2)"] {
        service.mqsc(&format!("DEFINE QLOCAL({queue}"));
    }
    service.mqsc("DEFINE QALIAS(ALIAS) TARGET(DEV.QUEUE.1) PUT(DISABLED)");
    for queue in ["SMALL", "SMALL", "CLOSED", "SHORT", "ALIAS", "MISSING", "DEV.QUEUE.1"] {
        put_dead_letter(&service, queue, "QM1");
    }
    put_dead_letter(&service, "SALES", "NOWHERE");
    let dry = run_tool(&service, &["re-drive", "--dry-run"]);
    for reason in [2053, 2051, 2030, 2085, 2087] {
        assert!(dry.contains(&format!("left on the queue: {reason}")), "{reason}: {dry}");
    }
    assert_eq!(predicted_puts(&dry), 2, "{dry}");
    assert!(run_tool(&service, &["re-drive"]).contains("2 put, 0 discarded, 6 left"));
}

#[test]
fn browse_and_redrive_need_no_channel() {
    let mut service = Service::prepare(GATEWAY)
        .with_config("[devices]\nlisted = [\"DEV1\"]\nmessages_max = 1")
        .with_args(&["--no-dev-objects"]);
    service.restart();
    Device::new(DEVICE_SIM, service.devices(), "DEV1", service.folder())
        .push("CHAT@DEV1", &["first".to_owned(), "second".to_owned()]);
    assert!(run_tool(&service, &["amqsbcg", "SYSTEM.DEAD.LETTER.QUEUE"]).contains("second"));
    run_tool(&service, &["devices", "purge", "DEV1"]);
    assert!(run_tool(&service, &["re-drive"]).contains("1 put"));
    wait::until("the letter", TIMEOUT, || (service.device("DEV1")?["waiting"] == 1).then_some(()));
    let trail = std::fs::read_to_string(service.data().join("audit.jsonl")).unwrap();
    assert_eq!(trail.matches("connect-as-mq-client").count(), 2);
}

#[test]
fn refused_dead_letter_is_retried_once_per_run() {
    let service = Service::start(GATEWAY);
    run_tool(&service, &["devices", "add", "DEV1"]);
    run_tool(&service, &["devices", "disable", "DEV1", "--intake", "refuse"]);
    (0..20).for_each(|_| put_dead_letter(&service, "ORDERS%DEV1", "GATE1"));
    let dry = run_tool(&service, &["re-drive", "--dry-run"]);
    assert!(predicted_puts(&dry) == 20 && dry.contains("return if the cause persists"), "{dry}");
    let output = run_tool(&service, &["re-drive"]);
    assert!(output.contains(": 20 put, ") && output.contains("return if the cause persists"), "{output}");
    wait::until("the dead letters", TIMEOUT, || (service.depth(DEAD) == 20).then_some(()));
}
