//! Tests channel auto-definition.

use integration_tests::linked::{QueueManagerPair, wait_for_log};
use integration_tests::mq::{Mq, reason};
use integration_tests::service::Service;
use mq_wire::Reason;

use crate::GATEWAY;
use crate::dead_letter_handler::tool;
use crate::undelivered::next_message;

/// Returns the reason of the next channel event, and its ErrorIdentifier if it has one.
fn next_event(service: &Service) -> (i32, Option<i32>) {
    let data = next_message(service, "SYSTEM.ADMIN.CHANNEL.EVENT").data;
    let words: Vec<i32> = data.as_chunks().0.iter().copied().map(i32::from_le_bytes).collect();
    // Word 7 is MQCFH.Reason. An MQCFIN consists of type, length, parameter and value.
    (words[7], words.windows(4).find(|found| found[..3] == [3, 16, 1013]).map(|found| found[3]))
}

/// An auto-defined receiver survives a kill, and the dead-letter handler forwards its misaddressed message.
#[test]
fn auto_defined_receiver_dead_letter_is_forwarded() {
    let mut pair = QueueManagerPair::new(GATEWAY);
    pair.two.mqsc("DELETE CHANNEL(ONE.TWO)");
    pair.one.mqsc("ALTER CHANNEL(ONE.TWO) CHLTYPE(SDR) SEQWRAP(5000)");
    pair.send("ORDRES", "misspelt");
    pair.one.mqsc("START CHANNEL(ONE.TWO)");
    wait_for_log(&pair.two, "AMQ9519");
    wait_for_log(&pair.one, "AMQ9520");
    pair.two.mqsc("ALTER CHANNEL(SYSTEM.AUTO.RECEIVER) CHLTYPE(RCVR) BATCHSZ(7)");
    pair.two.mqsc("ALTER QMGR CHAD(ENABLED) CHADEV(ENABLED)");
    assert_eq!(next_event(&pair.two), (2233, None));
    wait_for_log(&pair.one, "AMQ9544");
    pair.two.kill();
    pair.two.restart();
    let output = pair.two.mqsc("DISPLAY CHANNEL(ONE.TWO)");
    assert!(
        ["CHLTYPE(RCVR)", "BATCHSZ(7)", "SEQWRAP(5000)", "by QM.ONE"]
            .iter()
            .all(|part| output.contains(part)),
        "{output}"
    );

    let summary = || String::from_utf8(tool(&pair.two, &["re-drive", "--dry-run"]).stdout).unwrap();
    assert!(summary().contains("1 for ORDRES at QM.TWO"), "{}", summary());
    let rules = "WAIT(NO)\nDESTQ(ORDRES) ACTION(FWD) FWDQ(DEV.QUEUE.1) HEADER(NO)\n";
    std::fs::write(pair.two.folder().join("dead.rules"), rules).unwrap();
    assert!(tool(&pair.two, &["runmqdlq", "-f", "dead.rules"]).status.success());
    pair.expect("DEV.QUEUE.1", &["misspelt"]);
    assert_eq!(summary(), "DEV.DEAD.LETTER.QUEUE: 0 dead letters; dry run, nothing was changed\n");
}

#[test]
fn address_without_access_gets_no_channel() {
    let service = Service::start(GATEWAY);
    service.mqsc("ALTER QMGR CHAD(ENABLED)");
    service.mqsc("SET CHLAUTH('NEW') TYPE(ADDRESSMAP) ADDRESS('*') USERSRC(NOACCESS)");
    Mq::connect(&service.connect_options("NEW")).unwrap_err();
    assert!(service.try_mqsc("DISPLAY CHANNEL(NEW)").1);
}

#[test]
fn exit_modifies_or_refuses_auto_definition() {
    let service = Service::start(GATEWAY);
    let connect = |channel| Mq::connect(&service.connect_options(channel)).map(drop);
    assert_eq!(reason(connect("NEW")), Reason::UNKNOWN_CHANNEL_NAME);
    for (exit, channel, error) in [
        ("missing", "NEW", 4039),
        ("by-name", "REFUSED", 4085),
        ("by-name", "PANIC", 4085),
        ("by-name", "NONSENSE", 4083),
    ] {
        service.mqsc(&format!("ALTER QMGR CHAD(ENABLED) CHADEV(ENABLED) CHADEXIT('{exit}')"));
        assert_eq!(reason(connect(channel)), Reason::UNKNOWN_CHANNEL_NAME, "{channel}");
        assert_eq!(next_event(&service), (2234, Some(error)), "{channel}");
    }
    connect("NEW").unwrap();
    assert_eq!(next_event(&service), (2233, None));
    let output = service.mqsc("DISPLAY CHANNEL(NEW)");
    assert!(output.contains("CHLTYPE(SVRCONN)") && output.contains("MCAUSER(app)"), "{output}");
}
