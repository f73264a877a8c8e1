//! End-to-end tests of exits on message channels and client channels. The exits are defined in
//! `integration_tests::exits`.

use std::time::Duration;

use integration_tests::linked::{Channel, QueueManagerPair, app, get_texts, wait_for_log};
use integration_tests::mq::{Mq, dead_letter, reason};
use integration_tests::service::Service;
use mq_wire::Reason;

use crate::GATEWAY;
use crate::channels::{dissect_each_channel_type, start};
use crate::interop::java;
use crate::undelivered::{DEAD, channel_counter, next_message};

#[test]
fn all_channel_types_run_their_exits() {
    let (one, two) = (start("QM.ONE"), start("QM.TWO"));
    let both = "SCYEXIT('watchword') SCYDATA('sesame') SENDEXIT('deflate','scramble') SENDDATA('level=6') RCVEXIT('scramble','deflate')";
    let sending = format!("{both} MSGEXIT('when-told','header-stamp') MSGDATA(' ','origin=ONE')");
    let receiving = format!("{both} MSGEXIT('destination-rewrite') MSGDATA('only_if_qmgr=none')");
    let long = "compresses well ".repeat(20_000);
    for channel @ Channel { name, .. } in Channel::ALL {
        channel.define(&one, one.mq(), &two, two.mq(), "");
        channel.alter(&one, &sending, &two, &receiving);
        for text in ["short", &long] {
            app(&one).put_one("DEV.QUEUE.1%QM.TWO", "QM.TWO", text.to_owned()).unwrap();
        }
        channel.start(&one, &two);
        assert_eq!(next_message(&two, "DEV.QUEUE.1").md.appl_origin_data.text(), "ONE", "{name}");
        assert!(get_texts(&mut app(&two), "DEV.QUEUE.1", 1) == [long.as_str()], "{name}");
        let status = two.mqsc(&format!("DISPLAY CHSTATUS({name}) BYTSRCVD"));
        let bytes: usize =
            status.split_once("BYTSRCVD(").unwrap().1.split_once(')').unwrap().0.parse().unwrap();
        assert!(bytes < long.len() / 20, "{status}");
        one.mqsc(&format!("STOP CHANNEL({name}) STATUS(INACTIVE)"));
        channel.wait_until(&one, "INACTIVE");
    }
    one.mqsc("PING CHANNEL(SDR.RCVR) DATALEN(32768)");
}

#[suite::tools]
#[test]
fn tshark_dissects_channels_with_exits() {
    let exits = "SCYEXIT('watchword') SCYDATA('sesame') SENDEXIT('deflate') RCVEXIT('deflate') MSGEXIT('header-stamp')";
    // Expect three security messages, and at least one packet that carries messages.
    dissect_each_channel_type(exits, "mq.tsh.type == 6 || mq.msh.seqnum", 4);
}

#[test]
fn rejected_partner_does_not_disturb_running_channel() {
    let pair = QueueManagerPair::new(GATEWAY);
    let word = "SCYEXIT('watchword') SCYDATA('sesame')";
    pair.restart_channel_with(&format!("{word} SHORTRTY(0) LONGRTY(0)"), word);
    QueueManagerPair::CHANNEL.wait_until(&pair.two, "RUNNING");
    assert!(pair.two.mqsc("DISPLAY CHSTATUS(ONE.TWO) MCAUSER").contains("MCAUSER(app)"));
    let impostor = start("QM.ONE");
    let sender = format!(
        "DEFINE CHANNEL(ONE.TWO) CHLTYPE(SDR) XMITQ(X) CONNAME('127.0.0.1({})') REPLACE",
        pair.two.mq().port()
    );
    for (exit, expected_log) in [
        ("", "no security exit at the partner"),
        ("SCYEXIT('watchword') SCYDATA('barley')", "that is not the word"),
    ] {
        impostor.mqsc(&format!("{sender} {exit}"));
        assert!(impostor.try_mqsc("PING CHANNEL(ONE.TWO)").0.contains("AMQ9496"), "{exit}");
        wait_for_log(&pair.two, expected_log);
    }
    pair.send("DEV.QUEUE.1", "undisturbed");
    pair.expect("DEV.QUEUE.1", &["undisturbed"]);
    // The calling side can also refuse the connection, even if its partner has no security exit.
    pair.restart_channel_with(
        "SCYEXIT('allow-partners') SCYDATA('qmgr=HQ') SHORTRTY(999999)",
        "SCYEXIT(' ')",
    );
    QueueManagerPair::CHANNEL.wait_until(&pair.one, "STOPPED");
    wait_for_log(
        &pair.one,
        "AMQ9536: SCYEXIT('allow-partners') ended the channel: \"QM.TWO\" does not match HQ",
    );
}

#[test]
fn exit_closing_channel_loses_no_messages() {
    let pair = QueueManagerPair::new(GATEWAY);
    let (with, without) = ("MSGEXIT('when-told')", "MSGEXIT(' ')");
    for (sender, receiver, end) in [(with, without, &pair.one), (without, with, &pair.two)] {
        for (text, output) in [
            ("close", "AMQ9536"),
            ("panic", "panicked in receive"),
            ("nonsense", "without its transmission queue header"),
        ] {
            pair.restart_channel_with(&format!("{sender} SHORTRTY(1) LONGRTY(0)"), receiver);
            for text in ["before", text, "behind"] {
                pair.send("DEV.QUEUE.1", text);
            }
            wait_for_log(end, output);
            QueueManagerPair::CHANNEL.wait_until(&pair.one, "STOPPED");
            QueueManagerPair::CHANNEL.alter(&pair.one, without, &pair.two, without);
            pair.one.mqsc("START CHANNEL(ONE.TWO)");
            pair.expect("DEV.QUEUE.1", &["before", text, "behind"]);
        }
    }
    pair.restart_channel_with(without, with);
    pair.send("DEV.QUEUE.1", "suppress");
    assert_eq!(dead_letter(&next_message(&pair.two, DEAD)).0.reason, Reason(268));
    assert_eq!(pair.two.depth("DEV.QUEUE.1"), 0);
}

#[test]
fn forced_stop_ends_receiver_with_hung_exit() {
    let pair = QueueManagerPair::new(GATEWAY);
    pair.restart_channel_with("", "MSGEXIT('when-told')");
    pair.send("DEV.QUEUE.1", "hang");
    wait_for_log(&pair.two, "an exit hangs");
    pair.two.mqsc("STOP CHANNEL(ONE.TWO) MODE(FORCE)");
    QueueManagerPair::CHANNEL.wait_until(&pair.two, "STOPPED");
    pair.two.mqsc("ALTER CHANNEL(ONE.TWO) CHLTYPE(RCVR) MSGEXIT(' ')");
    pair.two.mqsc("START CHANNEL(ONE.TWO)");
    pair.expect("DEV.QUEUE.1", &["hang"]);
}

#[test]
fn retry_exit_runs_for_any_reason_code() {
    let pair = QueueManagerPair::new(GATEWAY);
    pair.send("GONE", "first");
    pair.send("GONE", "second");
    pair.restart_channel_with("", "MRRTY(0) MREXIT('tries') MRDATA('4')");
    for text in ["first", "second"] {
        assert_eq!(dead_letter(&next_message(&pair.two, DEAD)).1, text);
    }
    assert_eq!(channel_counter(&pair.two, "message_retries"), 6);
}

#[test]
fn alter_and_start_validate_exits() {
    let service = Service::start(GATEWAY);
    let alter = "ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN)";
    let (output, _) = service.try_mqsc(&format!("{alter} SCYEXIT('deflate')"));
    assert!(output.contains("for SCYEXIT this program has 'allow-partners', 'watchword'"), "{output}");
    service.mqsc(&format!("{alter} SCYEXIT('/opt/exits/sec(Check)')"));
    assert!(service.try_mqsc("START CHANNEL(DEV.APP.SVRCONN)").0.contains("AMQ9535"));
    let connect = || Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).map(drop);
    assert_eq!(
        reason(connect()),
        Reason::CHANNEL_NOT_AVAILABLE,
        "a missing exit must refuse all connections"
    );
    for (list, accepted) in [("from=10.*", false), ("from=127.0.0.1", true)] {
        service.mqsc(&format!("{alter} SCYEXIT('allow-partners') SCYDATA('{list}')"));
        assert_eq!(connect().is_ok(), accepted, "{list}");
    }
}

/// IBM's Java classes pass only MQI calls to their send exits, and start the security exchange themselves.
#[suite::java]
#[test]
fn ibm_client_exits_interoperate_with_ours() {
    let java = java();
    let service = Service::start(GATEWAY);
    service.mqsc(
        "DEFINE CHANNEL(EXITS) CHLTYPE(SVRCONN) HBINT(1) MCAUSER('nobody') SCYEXIT('watchword') SCYDATA('sesame') \
         SENDEXIT('scramble') RCVEXIT('scramble')",
    );
    let exited =
        java.run("Exits", &[service.mq().port().to_string()], service.folder(), Duration::from_secs(180));
    let expected = "right word: 100000 bytes from app\nwrong word: 2537\nno exit here: 2537\nno exit there: 100000 bytes from app\n";
    assert_eq!(exited.stdout, expected, "{}\n{}", exited.stderr, service.log());
}
