//! Behaviour that the commands share: finding and awaiting the service, remedies, and CSV.

use integration_tests::service::Service;

use crate::production::shell;
use crate::{GATEWAY, expect_refusal, run_tool};

#[test]
fn first_mistakes_get_their_remedy() {
    let mut service =
        Service::prepare(GATEWAY).with_names("QM1", "EDGE").with_config("[gateway]\nname = 'EDGE'");
    assert!(expect_refusal(&service, &["status", "--wait", "0"]).contains("its log has the reason"));
    service.restart();
    for (line, remedy) in [
        ("amqsput ORDERS%DEV_7", "`amqsput 'ORDERS%DEV_7' EDGE`"),
        ("amqsput prices%till QM1", "`amqsput 'prices%till' EDGE`"),
        ("amqsput ORDERS%DEV-7 EDGE", "write DEV_7"),
        ("route ORDERS%aa:01 EDGE", "write aa_01"),
        ("amqsget DEV.QUEUE.1 --user ann", "cannot be combined"),
        ("messages list", "messages list DEVICE"),
    ] {
        let output = crate::command(&service, &Vec::from_iter(line.split(' ')));
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && error.contains(remedy), "{line}: {error}");
    }
}

#[test]
fn lists_export_as_csv() {
    let service = Service::start(GATEWAY);
    let script = format!(
        "export MQE_DATA={:?}; $G devices enrol -- -A1 list; $G groups add north -- -A1 list
         $G operators add =1+1 --role admin; MQ_PASSWORD=secret $G users add @ann --group a --group b
         for to in ORDERS%/north ORDERS%list ORDERS%NOBODY; do echo x | $G amqsput $to GATE1 --data $MQE_DATA; done
         echo reading | $G amqsput DEV.QUEUE.1 --data $MQE_DATA
         $G devices list --csv | $G devices pause --file -; $G groups show north --csv | $G devices disable --file -",
        service.data()
    );
    shell(service.folder(), &script).assert_success();
    service.wait_until_transferred();
    for (line, part) in [
        ("devices list", "\n'-A1,"),
        ("operators list", "operator,role,groups,expires_utc,last_used_utc\n'=1+1,admin,,,\n"),
        ("users list", "user,groups\n'@ann,\"a,b\"\n"),
        ("groups list", "\nnorth,group,,2,2,"),
        ("messages list list", ",ORDERS,"),
        ("deliveries list", "/north,"),
        ("park list", "\nNOBODY,1,"),
        ("queues list *.QUEUE.*", "\nDEV.QUEUE.1,1,5000,0,0\nDEV.QUEUE.2,0,"),
        ("queues browse DEV.QUEUE.1", ",amqsput,MQSTR,0,7\n"),
        ("sources list", "\nlocal,local,GATE1,"),
        ("exits list", "name,calls,"),
    ] {
        let output = run_tool(&service, &Vec::from_iter(line.split(' ').chain(["--csv"])));
        assert!(output.contains(part), "{line}: {output}");
    }
}

#[test]
fn mq_tools_reach_the_same_gateway_as_other_commands() {
    let service = Service::start(GATEWAY);
    let check =
        |line: &str, part| crate::sending::succeeds(&service, &format!("unset MQSERVER; {line}"), part);
    check("echo order | gw amqsput DEV.QUEUE.1", "put 1 message");
    assert_eq!(service.depth("DEV.QUEUE.1"), 1);
    check("echo 'DISPLAY QLOCAL(DEV.QUEUE.1) CURDEPTH' | gw runmqsc -c", "CURDEPTH(1)");
    check("gw dmpmqcfg -c default -n DEV.QUEUE.1", "DEFINE QLOCAL");
    // Without a data directory, the configuration has the address.
    let config = format!("[queue_manager]\nlisten = '{}'\n[store]\ndirectory = 'none'", service.mq());
    std::fs::write(service.folder().join("mqe-gateway.toml"), config).unwrap();
    check("unset MQE_DATA; gw amqsget DEV.QUEUE.1 --limit 1", "order");
}
