//! `runmqdlq` and `re-drive` on a real dead-letter queue. Retried messages arrive unchanged and in order. A
//! message that cannot be put stays on the queue or is handled by the next rule.

use std::process::Output;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::mq::{Mq, as_dead_letter, persistent};
use integration_tests::service::Service;
use integration_tests::{linked, wait};
use mq_wire::{FormatName, MessageFlags, Mqmd, Persistence, Reason};
use pretty_assertions::assert_eq;

use crate::trigger_monitor::{
    connect_admin, put_trigger, start_monitor, trigger_for, wait_for_lines, write_script,
};
use crate::{DEVICE_SIM, GATEWAY, mqsc};

const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn tool(service: &Service, args: &[&str]) -> Output {
    let mut command = std::process::Command::new(GATEWAY);
    command.args(args).current_dir(service.folder()).env("MQSERVER", service.server("DEV.ADMIN.SVRCONN"));
    command.env_remove("MQE_DATA").output().unwrap()
}

/// Returns the exit code, and stdout followed by stderr.
#[track_caller]
fn status_and_output(output: &Output) -> (i32, String) {
    let text = String::from_utf8(output.stdout.clone()).unwrap();
    (output.status.code().unwrap(), text + &String::from_utf8_lossy(&output.stderr))
}

/// Puts a dead letter, as if a put to `queue` had failed with `reason`.
fn put_dead_letter(app: &mut Mq, reason: Reason, queue: &str, md: Mqmd, text: &str) -> Mqmd {
    let (md, data) =
        as_dead_letter(reason, queue, Mqmd { format: FormatName::STRING, ..md }, text.as_bytes());
    app.put_md(DEAD, "", md, data).unwrap()
}

fn drain_texts(app: &mut Mq, queue: &str) -> Vec<String> {
    app.drain(queue).iter().map(|got| String::from_utf8_lossy(&got.data).into_owned()).collect()
}

#[test]
fn rules_retry_forward_and_discard_dead_letters() {
    let service = Service::start(GATEWAY);
    let mut app = connect_admin(&service);
    mqsc(
        &service,
        "DEFINE QLOCAL(SHOP.IN)\nDEFINE QLOCAL(SHOP.FULL) MAXDEPTH(1)\nDEFINE QLOCAL(REALLY.DEAD)\n",
    );
    app.put_one("SHOP.FULL", "", "it is full").unwrap();
    // Enough messages for several units of work, including some that force a backout.
    let orders: Vec<String> = (0..120).map(|number| format!("order {number}")).collect();
    for (number, text) in orders.iter().enumerate() {
        put_dead_letter(&mut app, Reason::Q_FULL, "SHOP.IN", persistent(), text);
        match number {
            30 => _ = put_dead_letter(&mut app, Reason::Q_FULL, "SHOP.FULL", persistent(), "no room"),
            60 => {
                _ = put_dead_letter(&mut app, Reason::UNKNOWN_OBJECT_NAME, "GONE", persistent(), "no queue");
            }
            61 => {
                let md = Mqmd { persistence: Persistence::NOT_PERSISTENT, ..persistent() };
                put_dead_letter(&mut app, Reason::UNKNOWN_OBJECT_NAME, "GONE", md, "nobody misses it");
            }
            90 => {
                app.put_one(DEAD, "", "no dead letter").unwrap();
                let truncated = Mqmd { format: FormatName::DEAD_LETTER_HEADER, ..persistent() };
                app.put_md(DEAD, "", truncated, "DLH ").unwrap();
            }
            _ => {}
        }
    }
    let initial_depth = service.depth(DEAD);
    std::fs::write(
        service.folder().join("dead.rules"),
        "RETRYINT(1) WAIT(NO)\n\
         REASON(MQRC_Q_FULL) ACTION(RETRY) RETRY(2)\n\
         PERSIST(MQPER_NOT_PERSISTENT) ACTION(DISCARD)\n\
         ACTION(FWD) FWDQ(REALLY.DEAD)\n",
    )
    .unwrap();
    let (status, output) = status_and_output(&tool(&service, &["runmqdlq", "-f", "dead.rules", "--dry-run"]));
    assert_eq!(status, 4, "{output}");
    for part in [
        "2053 MQRC_Q_FULL: ",
        "     120 for SHOP.IN at QM1, since 2026-12-24 20:15 GMT: line 2: put to its original \
         destination\n",
        " for GONE at QM1, reason 2085: line 3: discarded\n",
        "fix: DEFINE the queue",
    ] {
        assert!(output.contains(part), "{output}");
    }
    assert_eq!(service.depth(DEAD), initial_depth, "a dry run changes nothing");

    let (status, output) = status_and_output(&tool(&service, &["runmqdlq", DEAD, "QM1", "-f", "dead.rules"]));
    assert_eq!(status, 4, "{output}");
    assert!(output.ends_with("122 put, 1 discarded, 2 left\n"), "{output}");
    assert_eq!(output.matches("no dead-letter header").count(), 2, "{output}");
    assert!(output.contains("attempt 2 of 2"), "{output}");
    let put = app.drain("SHOP.IN");
    assert_eq!(put.iter().map(|got| String::from_utf8_lossy(&got.data)).collect::<Vec<_>>(), orders);
    assert!(put.iter().all(|got| got.md.format == FormatName::STRING));
    let mut forwarded = drain_texts(&mut app, "REALLY.DEAD");
    forwarded.sort_by_key(|text| text[172..].to_owned());
    assert_eq!(forwarded.iter().map(|text| &text[172..]).collect::<Vec<_>>(), ["no queue", "no room"]);
    assert_eq!(service.depth(DEAD), 2);
}

#[test]
fn invalid_and_looping_rules_leave_messages() {
    let service = Service::start(GATEWAY);
    let mut app = connect_admin(&service);
    put_dead_letter(&mut app, Reason::Q_FULL, DEAD, persistent(), "for the dead-letter queue itself");
    std::fs::write(service.folder().join("bad.rules"), "REASON(2053) DROP\nACTION(KEEP)\n").unwrap();
    let (status, output) = status_and_output(&tool(&service, &["runmqdlq", "-f", "bad.rules"]));
    assert_eq!(status, 8);
    for part in [
        "bad.rules:1:14: DROP: ",
        "did you mean ACTION(DISCARD)?",
        "bad.rules:2:1: ACTION: KEEP: ",
        "no messages were processed",
    ] {
        assert!(output.contains(part), "{output}");
    }
    std::fs::write(service.folder().join("round.rules"), "WAIT(NO)\nACTION(RETRY)\n").unwrap();
    let (status, output) = status_and_output(&tool(&service, &["runmqdlq", "-f", "round.rules"]));
    assert_eq!(status, 4);
    assert!(output.contains("is the handler's own input queue"), "{output}");
    assert_eq!(service.depth(DEAD), 1);
}

#[test]
fn redrive_selects_by_id_or_pattern() {
    let service = Service::start(GATEWAY);
    let mut app = connect_admin(&service);
    mqsc(&service, "DEFINE QLOCAL(SHOP.IN)\nDEFINE QLOCAL(SHOP.OUT)\n");
    let first = put_dead_letter(&mut app, Reason::Q_FULL, "SHOP.IN", persistent(), "one");
    put_dead_letter(&mut app, Reason::Q_FULL, "SHOP.IN", persistent(), "two");
    put_dead_letter(&mut app, Reason::PUT_INHIBITED, "SHOP.OUT", persistent(), "three");
    put_dead_letter(&mut app, Reason::Q_FULL, "GONE", persistent(), "four");
    let id = format!("{}", first.msg_id);
    let (status, output) = status_and_output(&tool(&service, &["re-drive", "--id", &id]));
    assert_eq!((status, drain_texts(&mut app, "SHOP.IN")), (0, vec!["one".to_owned()]), "{output}");
    let args = ["re-drive", "--where", "REASON(MQRC_Q_FULL)", "--rate", "1000"];
    let (status, output) = status_and_output(&tool(&service, &args));
    assert_eq!((status, drain_texts(&mut app, "SHOP.IN")), (0, vec!["two".to_owned()]), "{output}");
    assert!(output.contains("2085") && output.ends_with("1 put, 0 discarded, 2 left\n"), "{output}");
    assert_eq!((service.depth(DEAD), service.depth("SHOP.OUT")), (2, 0));
    let (status, output) = status_and_output(&tool(&service, &["re-drive", "--where", "REASON(NONSENSE)"]));
    assert_eq!(status, 1);
    assert!(output.contains("NONSENSE is not a valid constant"), "{output}");
}

#[test]
fn failed_retries_do_not_count_as_loop() {
    let service = Service::start(GATEWAY);
    let mut app = connect_admin(&service);
    put_dead_letter(&mut app, Reason::Q_FULL, "GONE", persistent(), "at last");
    let rules =
        format!("WAIT(NO)\n{}ACTION(FWD) FWDQ(DEV.QUEUE.1) HEADER(NO)\n", "ACTION(RETRY)\n".repeat(12));
    std::fs::write(service.folder().join("dead.rules"), rules).unwrap();
    let (status, output) = status_and_output(&tool(&service, &["runmqdlq", "-f", "dead.rules"]));
    assert_eq!((status, drain_texts(&mut app, "DEV.QUEUE.1")), (0, vec!["at last".to_owned()]), "{output}");
}

#[test]
fn handles_alias_loops_and_nested_headers() {
    let service = Service::start(GATEWAY);
    let mut app = connect_admin(&service);
    service.mqsc(&format!("DEFINE QALIAS(ROUND) TARGET({DEAD})"));
    put_dead_letter(&mut app, Reason::Q_FULL, "GONE", persistent(), "round and round");
    std::fs::write(service.folder().join("dead.rules"), "WAIT(NO)\nACTION(FWD) FWDQ(ROUND)\n").unwrap();
    let (status, output) = status_and_output(&tool(&service, &["runmqdlq", "-f", "dead.rules"]));
    assert!(status == 4 && output.contains("appears to be looping"), "{output}");
    let inner = app.drain(DEAD).pop().unwrap();
    let (md, data) = as_dead_letter(Reason::Q_FULL, "DEV.QUEUE.1", inner.md, &inner.data);
    app.put_md(DEAD, "", md, data).unwrap();
    tool(&service, &["re-drive"]);
    let again = app.drain("DEV.QUEUE.1").pop().unwrap();
    assert_eq!((again.md.format, again.data), (FormatName::DEAD_LETTER_HEADER, inner.data));
}

#[test]
fn handler_service_starts_and_stops_with_qmgr() {
    let mut service = Service::prepare(GATEWAY).with_config("[queue_manager]\nservices = true\n");
    service.restart();
    std::fs::write(service.data().join("dead.rules"), "ACTION(RETRY)\n").unwrap();
    service.mqsc(
        "DEFINE SERVICE(DLQ) CONTROL(QMGR) SERVTYPE(SERVER) STARTCMD('+MQ_INSTALL_PATH+/bin/runmqdlq') \
         STARTARG('-f +MQ_Q_MGR_DATA_PATH+/dead.rules')",
    );
    service.stop();
    service.restart();
    put_dead_letter(&mut connect_admin(&service), Reason::Q_FULL, "DEV.QUEUE.1", persistent(), "by itself");
    assert_eq!(linked::get_texts(&mut connect_admin(&service), "DEV.QUEUE.1", 1), ["by itself"]);
    let is_waiting =
        || service.mqsc("DISPLAY CHSTATUS(DEV.ADMIN.SVRCONN)").contains("SUBSTATE(MQGET)").then_some(());
    wait::until("the handler is waiting in MQGET", TIMEOUT, is_waiting);
    service.stop();
    assert!(!service.log().contains("exit status: 8"), "{}", service.log());
}

#[test]
fn failed_trigger_message_can_be_redriven() {
    let service = Service::start(GATEWAY);
    let _monitor = start_monitor(&service, "monitor", &[]);
    let install = || write_script(&service, "program", "echo started >> started");
    let program = install();
    std::fs::remove_file(&program).unwrap();
    put_trigger(&mut connect_admin(&service), &trigger_for(&program, ""));
    wait::until("a dead letter", TIMEOUT, || {
        status_and_output(&tool(&service, &["re-drive", "--dry-run"]))
            .1
            .contains("would be put")
            .then_some(())
    });
    install();
    tool(&service, &["re-drive"]);
    assert_eq!(wait_for_lines(&service.folder().join("started"), 1), ["started"]);
}

#[test]
fn redriven_device_message_arrives_unchanged() {
    let mut service = Service::prepare(GATEWAY).with_config("[devices]\nmessages_max = 1\n");
    service.restart();
    let device = Device::new(DEVICE_SIM, service.devices(), "DEV00001", service.folder());
    let folder = b"<usr><a>bc</a></usr>";
    let numbers =
        |numbers: &[i32]| numbers.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>();
    let with_properties =
        [&b"RFH "[..], &numbers(&[2, 60, 546, 1208]), b"MQSTR   ", &numbers(&[0, 1208, 20]), folder, b"data"]
            .concat();
    let rfh2 = Mqmd { format: FormatName::RF_HEADER_2, ..persistent() };
    let in_group = |md| Mqmd { version: 2, msg_flags: MessageFlags::MSG_IN_GROUP, ..md };
    for (md, data) in [
        (Mqmd { ccsid: mq_wire::Ccsid(500), priority: 7, ..persistent() }, b"\x96\x95\x85".to_vec()),
        (in_group(persistent()), b"in a group".to_vec()),
        (rfh2.clone(), with_properties.clone()),
        (in_group(rfh2), with_properties),
        (persistent(), vec![b'x'; 1_100_000]),
    ] {
        let mut app = connect_admin(&service);
        let [_, dead] =
            [(); 2].map(|()| app.put_md("ORDERS%DEV00001", "GATE1", md.clone(), data.clone()).unwrap());
        wait::until("a dead letter", TIMEOUT, || (service.depth(DEAD) == 1).then_some(()));
        let mut expected = device.pull(1).remove(0);
        let (_, output) = status_and_output(&tool(&service, &["re-drive"]));
        assert!(output.ends_with("1 put, 0 discarded, 0 left\n"), "{md:?}: {output}");
        let again = device.pull(1).remove(0);
        expected["message_id"] = dead.msg_id.to_string().to_lowercase().into();
        if let Some(group) = expected.get_mut("message_group") {
            group["id"] = dead.group_id.to_string().to_lowercase().into();
        }
        expected["uid"] = again["uid"].clone();
        assert_eq!(again, expected);
    }
}
