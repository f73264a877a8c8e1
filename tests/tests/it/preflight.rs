//! Tests of the `sources test` command, and of sources that connect over TLS.

use std::process::Command;

use integration_tests::fault_proxy::{Segment, start_rewriting_proxy};
use integration_tests::remote;
use integration_tests::service::{Service, free_address};
use mq_wire::{Body, Call, OpenOptions};
use pretty_assertions::assert_eq;
use serde_json::{Value, json};

use crate::ibm_mq::{add_user, device};
use crate::{GATEWAY, command, mqsc};

const PASSWORD: &str = "hush-hush";

/// Starts a queue manager with certificates and a user for the gateway, but none of the objects that the
/// gateway needs.
fn queue_manager() -> Service {
    let config = "[queue_manager]\nname = 'HQ'\ndev_objects = false\ntls = true\n[gateway]\nname = 'GATEHQ'\n\
                  [tls]\ncert_file = 'server.pem'\nkey_file = 'server.key'\nclient_ca_file = 'ca.pem'\n";
    let mut hq = Service::prepare(GATEWAY).with_names("HQ", "GATEHQ").with_config(config);
    assert!(Command::new(GATEWAY).arg("gen-certs").arg(hq.folder()).output().unwrap().status.success());
    add_user(&hq, "mqegate", PASSWORD, &[]);
    hq.restart();
    mqsc(&hq, "ALTER AUTHINFO(SYSTEM.DEFAULT.AUTHINFO.IDPWOS) AUTHTYPE(IDPWOS) FAILDLAY(0)");
    std::fs::write(hq.folder().join("password"), PASSWORD).unwrap();
    hq
}

/// Prepares a gateway whose source has the configuration `keys`. `HQ/` in `keys` is replaced by the queue
/// manager's folder.
fn gateway(hq: &Service, keys: &str) -> Service {
    let config = format!(
        "[gateway]\nlocal = false\naliases = ['WEST']\n[devices]\nmay_put = ['APP.IN']\n\
         [[source]]\nname = 'hq'\nuser = 'mqegate'\npassword_file = 'HQ/password'\n{keys}\n"
    );
    Service::prepare(GATEWAY).with_config(&config.replace("HQ/", &format!("{}/", hq.folder().display())))
}

/// Runs `sources test`, and returns the checks that did not pass.
pub(crate) fn failed_checks(gateway: &Service, extra_args: &[&str]) -> Vec<Value> {
    let output = command(
        gateway,
        &[&["sources", "test", "hq", "--json", "--config", "under-test.toml"], extra_args].concat(),
    );
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(!text.is_empty() && !text.contains(PASSWORD), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.success(), !text.contains("\"outcome\":\"failed\""), "{text}");
    let checks = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    checks.filter(|check| check["outcome"] != "ok").collect()
}

/// Applies the printed fixes until all checks pass, and returns the checks that needed one.
fn fix_all(hq: &Service, gateway: &Service) -> Vec<String> {
    let mut fixed = Vec::new();
    for _ in 0..6 {
        let found = failed_checks(gateway, &[]);
        if found.is_empty() {
            return fixed;
        }
        for check in found {
            let fix: Vec<_> = check["fix"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
            mqsc(hq, &fix.join("\n"));
            fixed.push(check["check"].as_str().unwrap().to_owned());
        }
    }
    panic!("the fixes do not help: {:#?}", failed_checks(gateway, &[]));
}

#[test]
fn suggested_fixes_make_tls_source_work() {
    let hq = queue_manager();
    let address = json!({ "host": "localhost", "port": hq.mq().port() });
    let table = json!({ "channel": [{
        "name": "MQE.GATEWAY",
        "type": "clientConnection",
        "clientConnection": { "queueManager": "HQ", "connection": [address] },
        "transmissionSecurity": { "cipherSpecification": "ANY_TLS13" },
    }]});
    std::fs::write(hq.folder().join("ccdt.json"), table.to_string()).unwrap();
    let keys = "ccdt_file = 'HQ/ccdt.json'\nca_file = 'HQ/ca.pem'\ncert_file = 'HQ/client.pem'\nkey_file = 'HQ/client.key'\n\
                pipelined_gets = true";
    let mut gateway = gateway(&hq, keys);
    let expected = [
        "channel",
        "login",
        "transmission queue GATE1",
        "dead-letter queue SYSTEM.DEAD.LETTER.QUEUE",
        "device puts to APP.IN",
        "sync queue MQE.SYNCQ",
        "alias WEST",
    ];
    assert_eq!(fix_all(&hq, &gateway), expected);

    mqsc(
        &hq,
        "ALTER QMGR MAXUMSGS(20)\nALTER QLOCAL(GATE1) GET(DISABLED)\nALTER QLOCAL(MQE.SYNCQ) PUT(DISABLED)",
    );
    mqsc(&hq, "ALTER CHANNEL(MQE.GATEWAY) CHLTYPE(SVRCONN) MAXMSGL(9999)");
    let expected = ["batch size", "transmission queue GATE1", "message length", "sync queue MQE.SYNCQ"];
    assert_eq!(fix_all(&hq, &gateway), expected);

    mqsc(
        &hq,
        "DEFINE CHANNEL(APPS) CHLTYPE(SVRCONN) MCAUSER('shop')\nSET AUTHREC OBJTYPE(QMGR) PRINCIPAL('shop') AUTHADD(CONNECT)\n\
         SET AUTHREC PROFILE('**') OBJTYPE(QUEUE) PRINCIPAL('shop') AUTHADD(PUT,GET)",
    );
    let mut app = integration_tests::mq::Mq::connect(&hq.connect_options("APPS")).unwrap();
    app.put_one("ORDERS%DEV1", "WEST", "an order").unwrap();
    assert_eq!(failed_checks(&gateway, &["--trace", "trace"]), [] as [Value; 0]);
    assert_eq!([hq.depth("GATE1"), hq.depth("MQE.SYNCQ")], [1, 0]);
    let trace = std::fs::read_to_string(gateway.folder().join("trace")).unwrap();
    assert!(
        trace.contains("sent CONAUTH_INFO (withheld)") && trace.contains("received MQCONN_REPLY"),
        "{trace}"
    );
    let dumped: String =
        trace.lines().filter_map(|line| line.strip_prefix("    ")?.split(' ').next()).collect();
    let hex = |text: &str| text.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert_eq!(
        ["MQE.SYNCQ", PASSWORD, "an order"].map(|text| dumped.contains(&hex(text))),
        [true, false, false]
    );

    gateway.restart();
    assert_eq!(device(&gateway).pull(1)[0]["payload"], "an order");
    device(&gateway).push("APP.IN", &["an answer".to_owned()]);
    assert_eq!(crate::ibm_mq::receive(&mut app, "APP.IN", 1)[0].data, "an answer");
}

#[test]
fn warns_about_paths_that_are_not_persistent() {
    let hq = queue_manager();
    let gateway = gateway(&hq, &format!("connect = '{}'", hq.server("MQE.GATEWAY")));
    let init =
        Command::new(GATEWAY).args(["init", "--ibm-mq", "--config"]).arg(gateway.config_file()).output();
    mqsc(&hq, &(String::from_utf8(init.unwrap().stdout).unwrap() + "DEFINE QLOCAL(APP.IN)"));
    assert!(hq.mqsc("DISPLAY QREMOTE(WEST)").contains("DEFPSIST(YES)"));
    let fixes = ["ALTER QLOCAL('GATE1') DEFPSIST(YES)", "ALTER QREMOTE('WEST') DEFPSIST(YES)"];
    mqsc(&hq, &fixes.join("\n").replace("YES", "NO"));
    let mut found = failed_checks(&gateway, &[]);
    found.retain(|check| check["check"] != "TLS");
    assert_eq!(Vec::from_iter(found.iter().map(|check| &check["fix"][0])), fixes, "{found:#?}");
}

#[test]
fn distant_queue_manager_gets_advice_on_a_relay() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let distant =
        integration_tests::delay::start_delay_proxy(hq.mq(), std::time::Duration::from_millis(6)).unwrap();
    let gateway = remote::gateway_at(GATEWAY, distant, "", "");
    let output = command(&gateway, &["sources", "test", "hq", "--config", "under-test.toml"]);
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.lines().any(|line| line.contains("round trip: ") && line.contains("A relay")), "{text}");
}

/// IBM MQ lets only privileged applications open a transmission queue for output.
#[test]
fn transmission_queue_is_not_opened_for_output() {
    let mut hq = remote::queue_manager(GATEWAY);
    hq.restart();
    let refuse = |segment: &mut Segment| match &segment.body {
        Body::Call(_, Call::Open(open)) => {
            !(open.od.object_name.to_string() == "GATE1" && open.options.contains(OpenOptions::OUTPUT))
        }
        _ => true,
    };
    let proxy = start_rewriting_proxy(hq.mq(), refuse).unwrap();
    let found = failed_checks(&remote::gateway_at(GATEWAY, proxy, "", ""), &[]);
    assert!(found.iter().all(|check| check["outcome"] == "warning"), "{found:#?}");
}

#[test]
fn connection_error_identifies_failing_layer() {
    let hq = queue_manager();
    mqsc(&hq, "DEFINE CHANNEL(MQE.GATEWAY) CHLTYPE(SVRCONN) SSLCIPH(ANY_TLS13)");
    let connect = format!("connect = '{}'\n", hq.server("MQE.GATEWAY"));
    for (keys, layer, detail) in [
        (format!("connect = 'A/TCP/127.0.0.1({})'", free_address().port()), "TCP", "cannot reach"),
        (format!("{connect}tls = true\nca_file = 'HQ/client.pem'"), "TLS", "not signed by a trusted CA"),
        (
            format!("{connect}tls = true\nca_file = 'HQ/ca.pem'\npeer_name = 'CN=other'"),
            "TLS",
            "does not match",
        ),
        (connect.clone(), "channel", "cannot be started"),
    ] {
        let failed = failed_checks(&gateway(&hq, &keys), &[]).pop().unwrap();
        assert_eq!([&failed["outcome"], &failed["check"]], ["failed", layer], "{failed}");
        assert!(failed["detail"].as_str().unwrap().contains(detail), "{failed}");
    }
}
