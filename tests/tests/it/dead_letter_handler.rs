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

use crate::trigger_monitor::{admin, lines, monitor, put_trigger, script, trigger};
use crate::{DEVICE_SIM, GATEWAY, mqsc};

const DEAD: &str = "DEV.DEAD.LETTER.QUEUE";
const TIME: Duration = Duration::from_secs(60);

pub(crate) fn tool(service: &Service, args: &[&str]) -> Output {
    let mut command = std::process::Command::new(GATEWAY);
    command.args(args).current_dir(service.folder()).env("MQSERVER", service.server("DEV.ADMIN.SVRCONN"));
    command.env_remove("MQE_DATA").output().unwrap()
}

/// Returns the exit code, and stdout followed by stderr.
#[track_caller]
fn ended(output: &Output) -> (i32, String) {
    let text = String::from_utf8(output.stdout.clone()).unwrap();
    (output.status.code().unwrap(), text + &String::from_utf8_lossy(&output.stderr))
}

/// Puts a dead letter, as if a put to `queue` had failed with `reason`.
fn die(app: &mut Mq, reason: Reason, queue: &str, md: Mqmd, text: &str) -> Mqmd {
    let (md, data) =
        as_dead_letter(reason, queue, Mqmd { format: FormatName::STRING, ..md }, text.as_bytes());
    app.put_md(DEAD, "", md, data).unwrap()
}

fn texts(app: &mut Mq, queue: &str) -> Vec<String> {
    app.drain(queue).iter().map(|got| String::from_utf8_lossy(&got.data).into_owned()).collect()
}

#[test]
fn p29_letters_are_retried_forwarded_and_discarded_as_a_table_says() {
    let service = Service::start(GATEWAY);
    let mut app = admin(&service);
    mqsc(
        &service,
        "DEFINE QLOCAL(SHOP.IN)\nDEFINE QLOCAL(SHOP.FULL) MAXDEPTH(1)\nDEFINE QLOCAL(REALLY.DEAD)\n",
    );
    app.put_one("SHOP.FULL", "", "it is full").unwrap();
    // Enough messages for several units of work, including some that force a backout.
    let orders: Vec<String> = (0..120).map(|number| format!("order {number}")).collect();
    for (number, text) in orders.iter().enumerate() {
        die(&mut app, Reason::Q_FULL, "SHOP.IN", persistent(), text);
        match number {
            30 => _ = die(&mut app, Reason::Q_FULL, "SHOP.FULL", persistent(), "no room"),
            60 => _ = die(&mut app, Reason::UNKNOWN_OBJECT_NAME, "GONE", persistent(), "no queue"),
            61 => {
                let md = Mqmd { persistence: Persistence::NOT_PERSISTENT, ..persistent() };
                die(&mut app, Reason::UNKNOWN_OBJECT_NAME, "GONE", md, "nobody misses it");
            }
            90 => {
                app.put_one(DEAD, "", "no dead letter").unwrap();
                let cut = Mqmd { format: FormatName::DEAD_LETTER_HEADER, ..persistent() };
                app.put_md(DEAD, "", cut, "DLH ").unwrap();
            }
            _ => {}
        }
    }
    let all = service.depth(DEAD);
    std::fs::write(
        service.folder().join("dead.rules"),
        "RETRYINT(1) WAIT(NO)\n\
         REASON(MQRC_Q_FULL) ACTION(RETRY) RETRY(2)\n\
         PERSIST(MQPER_NOT_PERSISTENT) ACTION(DISCARD)\n\
         ACTION(FWD) FWDQ(REALLY.DEAD)\n",
    )
    .unwrap();
    let (status, told) = ended(&tool(&service, &["runmqdlq", "-f", "dead.rules", "--dry-run"]));
    assert_eq!(status, 4, "{told}");
    for part in [
        "2053 MQRC_Q_FULL: ",
        "     120 for SHOP.IN at QM1, since 2026-12-24 20:15 GMT: line 2: put to its original \
         destination\n",
        " for GONE at QM1, reason 2085: line 3: discarded\n",
        "fix: DEFINE the queue",
    ] {
        assert!(told.contains(part), "{told}");
    }
    assert_eq!(service.depth(DEAD), all, "a dry run touches nothing");

    let (status, told) = ended(&tool(&service, &["runmqdlq", DEAD, "QM1", "-f", "dead.rules"]));
    assert_eq!(status, 4, "{told}");
    assert!(told.ends_with("122 put, 1 discarded, 2 left\n"), "{told}");
    assert_eq!(told.matches("no dead-letter header").count(), 2, "{told}");
    assert!(told.contains("attempt 2 of 2"), "{told}");
    let put = app.drain("SHOP.IN");
    assert_eq!(put.iter().map(|got| String::from_utf8_lossy(&got.data)).collect::<Vec<_>>(), orders);
    assert!(put.iter().all(|got| got.md.format == FormatName::STRING));
    let mut forwarded = texts(&mut app, "REALLY.DEAD");
    forwarded.sort_by_key(|text| text[172..].to_owned());
    assert_eq!(forwarded.iter().map(|text| &text[172..]).collect::<Vec<_>>(), ["no queue", "no room"]);
    assert_eq!(service.depth(DEAD), 2);
}

#[test]
fn p30_a_table_with_mistakes_is_not_used_and_letters_that_go_round_are_left() {
    let service = Service::start(GATEWAY);
    let mut app = admin(&service);
    die(&mut app, Reason::Q_FULL, DEAD, persistent(), "for the dead-letter queue itself");
    std::fs::write(service.folder().join("bad.rules"), "REASON(2053) DROP\nACTION(KEEP)\n").unwrap();
    let (status, told) = ended(&tool(&service, &["runmqdlq", "-f", "bad.rules"]));
    assert_eq!(status, 8);
    for part in [
        "bad.rules:1:14: DROP: ",
        "did you mean ACTION(DISCARD)?",
        "bad.rules:2:1: ACTION: KEEP: ",
        "no messages were processed",
    ] {
        assert!(told.contains(part), "{told}");
    }
    std::fs::write(service.folder().join("round.rules"), "WAIT(NO)\nACTION(RETRY)\n").unwrap();
    let (status, told) = ended(&tool(&service, &["runmqdlq", "-f", "round.rules"]));
    assert_eq!(status, 4);
    assert!(told.contains("is the handler's own input queue"), "{told}");
    assert_eq!(service.depth(DEAD), 1);
}

#[test]
fn dead_letters_are_sent_again_by_their_id_and_by_patterns() {
    let service = Service::start(GATEWAY);
    let mut app = admin(&service);
    mqsc(&service, "DEFINE QLOCAL(SHOP.IN)\nDEFINE QLOCAL(SHOP.OUT)\n");
    let first = die(&mut app, Reason::Q_FULL, "SHOP.IN", persistent(), "one");
    die(&mut app, Reason::Q_FULL, "SHOP.IN", persistent(), "two");
    die(&mut app, Reason::PUT_INHIBITED, "SHOP.OUT", persistent(), "three");
    die(&mut app, Reason::Q_FULL, "GONE", persistent(), "four");
    let id = format!("{}", first.msg_id);
    let (status, told) = ended(&tool(&service, &["re-drive", "--id", &id]));
    assert_eq!((status, texts(&mut app, "SHOP.IN")), (0, vec!["one".to_owned()]), "{told}");
    let args = ["re-drive", "--where", "REASON(MQRC_Q_FULL)", "--rate", "1000"];
    let (status, told) = ended(&tool(&service, &args));
    assert_eq!((status, texts(&mut app, "SHOP.IN")), (0, vec!["two".to_owned()]), "{told}");
    assert!(told.contains("2085") && told.ends_with("1 put, 0 discarded, 2 left\n"), "{told}");
    assert_eq!((service.depth(DEAD), service.depth("SHOP.OUT")), (2, 0));
    let (status, told) = ended(&tool(&service, &["re-drive", "--where", "REASON(NONSENSE)"]));
    assert_eq!(status, 1);
    assert!(told.contains("NONSENSE is not a valid constant"), "{told}");
}

#[test]
fn p31_tries_that_fail_are_no_loop() {
    let service = Service::start(GATEWAY);
    let mut app = admin(&service);
    die(&mut app, Reason::Q_FULL, "GONE", persistent(), "at last");
    let rules =
        format!("WAIT(NO)\n{}ACTION(FWD) FWDQ(DEV.QUEUE.1) HEADER(NO)\n", "ACTION(RETRY)\n".repeat(12));
    std::fs::write(service.folder().join("dead.rules"), rules).unwrap();
    let (status, told) = ended(&tool(&service, &["runmqdlq", "-f", "dead.rules"]));
    assert_eq!((status, texts(&mut app, "DEV.QUEUE.1")), (0, vec!["at last".to_owned()]), "{told}");
}

#[test]
fn a_letter_that_comes_back_by_another_name_is_left_and_one_in_another_loses_one_header() {
    let service = Service::start(GATEWAY);
    let mut app = admin(&service);
    service.mqsc(&format!("DEFINE QALIAS(ROUND) TARGET({DEAD})"));
    die(&mut app, Reason::Q_FULL, "GONE", persistent(), "round and round");
    std::fs::write(service.folder().join("dead.rules"), "WAIT(NO)\nACTION(FWD) FWDQ(ROUND)\n").unwrap();
    let (status, told) = ended(&tool(&service, &["runmqdlq", "-f", "dead.rules"]));
    assert!(status == 4 && told.contains("appears to be looping"), "{told}");
    let inner = app.drain(DEAD).pop().unwrap();
    let (md, data) = as_dead_letter(Reason::Q_FULL, "DEV.QUEUE.1", inner.md, &inner.data);
    app.put_md(DEAD, "", md, data).unwrap();
    tool(&service, &["re-drive"]);
    let again = app.drain("DEV.QUEUE.1").pop().unwrap();
    assert_eq!((again.md.format, again.data), (FormatName::DEAD_LETTER_HEADER, inner.data));
}

#[test]
fn a_handler_that_is_a_service_comes_and_goes_with_its_queue_manager() {
    let mut service = Service::prepare(GATEWAY).with_config("[queue_manager]\nservices = true\n");
    service.restart();
    std::fs::write(service.data().join("dead.rules"), "ACTION(RETRY)\n").unwrap();
    service.mqsc(
        "DEFINE SERVICE(DLQ) CONTROL(QMGR) SERVTYPE(SERVER) STARTCMD('+MQ_INSTALL_PATH+/bin/runmqdlq') \
         STARTARG('-f +MQ_Q_MGR_DATA_PATH+/dead.rules')",
    );
    service.stop();
    service.restart();
    die(&mut admin(&service), Reason::Q_FULL, "DEV.QUEUE.1", persistent(), "by itself");
    assert_eq!(linked::texts(&mut admin(&service), "DEV.QUEUE.1", 1), ["by itself"]);
    let waits =
        || service.mqsc("DISPLAY CHSTATUS(DEV.ADMIN.SVRCONN)").contains("SUBSTATE(MQGET)").then_some(());
    wait::until("a handler that waits", TIME, waits);
    service.stop();
    assert!(!service.log().contains("exit status: 8"), "{}", service.log());
}

#[test]
fn what_a_trigger_monitor_could_not_start_is_re_driven() {
    let service = Service::start(GATEWAY);
    let _monitor = monitor(&service, "monitor", &[]);
    let install = || script(&service, "program", "echo started >> started");
    let program = install();
    std::fs::remove_file(&program).unwrap();
    put_trigger(&mut admin(&service), &trigger(&program, ""));
    wait::until("a dead letter", TIME, || {
        ended(&tool(&service, &["re-drive", "--dry-run"])).1.contains("would be put").then_some(())
    });
    install();
    tool(&service, &["re-drive"]);
    assert_eq!(lines(&service.folder().join("started"), 1), ["started"]);
}

#[test]
fn what_a_full_device_refused_is_re_driven_and_arrives_like_its_twin() {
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
        let mut app = admin(&service);
        let [_, dead] =
            [(); 2].map(|()| app.put_md("ORDERS%DEV00001", "GATE1", md.clone(), data.clone()).unwrap());
        wait::until("a dead letter", TIME, || (service.depth(DEAD) == 1).then_some(()));
        let mut twin = device.pull(1).remove(0);
        let (_, told) = ended(&tool(&service, &["re-drive"]));
        assert!(told.ends_with("1 put, 0 discarded, 0 left\n"), "{md:?}: {told}");
        let again = device.pull(1).remove(0);
        twin["message_id"] = dead.msg_id.to_string().to_lowercase().into();
        twin["uid"] = again["uid"].clone();
        assert_eq!(again, twin);
    }
}
