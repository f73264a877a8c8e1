//! Features that a production deployment relies on: the generated configuration, systemd notifications,
//! monitoring, and the retirement of unseen devices.

use std::collections::BTreeSet;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::linked::app;
use integration_tests::mq::dead_letter;
use integration_tests::process::{self, Process, ProcessOutput};
use integration_tests::service::{Service, free_address};
use integration_tests::{tools, wait};
use mq_wire::Reason;
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY, run_tool};

const TIMEOUT: Duration = Duration::from_secs(60);

fn monitoring_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../gateway/monitoring").join(name)
}

pub(crate) fn shell(folder: &Path, script: &str) -> ProcessOutput {
    let mut command = Command::new("bash");
    command
        .args(["-eo", "pipefail", "-c", script])
        .current_dir(folder)
        .env("G", GATEWAY)
        .env("D", DEVICE_SIM);
    Process::run("shell", command, folder, TIMEOUT)
}

#[test]
fn production_configuration_requires_tls_and_credentials() {
    let mut service = Service::prepare(GATEWAY);
    let folder = service.folder().to_owned();
    let (mq, devices) = (service.mq().port(), service.devices());
    shell(
        &folder,
        &format!(
            "$G init --production . --data data; sed -i s/127.0.0.1:9415/{}/ mqe-gateway.toml
         echo a-long-password | $G users add orders --group apps --password-file -; $G check",
            free_address()
        ),
    )
    .assert_success();
    assert!(shell(&folder, "$G init --production .").stderr.contains("already exists"));
    service.restart();
    let status =
        shell(&folder, "$G devices enrol PUMP7 PUMP8 --out tokens; $G status --json").assert_success().stdout;
    assert!(status.contains(r#""problems":[]"#), "{status}");
    let application = format!("--connect 'APPS/TCP/127.0.0.1({mq})' --user orders");
    let (password, tls) = ("export MQ_PASSWORD=a-long-password", "--ca tls/ca.pem");
    let device = format!("--gateway {devices} --device PUMP7 --state pump7");
    let delivered = shell(
        &folder,
        &format!(
            "{password}; echo order | $G amqsput ORDERS%PUMP7 GATE1 {application} {tls}
         $D pull {device} {tls} --token-file tokens --max 1
         echo reading | $D push {device} {tls} --token-file tokens --to APP.FROM.DEVICES
         $G amqsget APP.FROM.DEVICES {application} {tls} --count 1"
        ),
    )
    .assert_success()
    .stdout;
    assert!(delivered.contains("\"order") && delivered.contains("reading"), "{delivered}");

    // The dead-letter commands in the guide work without a client channel.
    let letters = format!(
        "{password}; echo astray | $G amqsput ORDERS GATE1 {application} {tls}
         $G amqsbcg DEAD.LETTERS --wait 30 --count 1; $G re-drive --dry-run
         printf 'WAIT(NO)\\nACTION(DISCARD)\\n' > dead.rules
         export MQE_DATA=$PWD/data MQSERVER='DEV.ADMIN.SVRCONN/TCP/127.0.0.1({mq})'
         $G runmqdlq -f dead.rules --data $MQE_DATA"
    );
    let letters = shell(&folder, &letters).assert_success().stdout;
    assert!(letters.contains("astray") && letters.contains("1 discarded"), "{letters}");

    // With an invalid configuration file, `status` still finds the service and `reload` reports the error. A
    // refused enrolment leaves no token file.
    let output = shell(
        &folder,
        "exec 2>&1; echo misspelt = 1 >> mqe-gateway.toml; $G status > /dev/null; $G reload || true
         $G devices enrol PUMP7 --out unused || test ! -e unused",
    )
    .assert_success()
    .stdout;
    assert!(output.contains("misspelt"), "{output}");

    for (script, refusal) in [
        (
            format!("{password}; echo x | $G amqsput APP.FROM.DEVICES {application}"),
            "this channel needs TLS: pass --ca",
        ),
        (format!("echo x | MQ_PASSWORD=wrong $G amqsput APP.FROM.DEVICES {application} {tls}"), "2035"),
        (format!("echo x | $G amqsput APP.FROM.DEVICES --connect 'APPS/TCP/127.0.0.1({mq})' {tls}"), "2035"),
        (
            format!(
                "{password}; echo x | $G amqsput DEV.QUEUE.1 {} {tls}",
                application.replace("APPS", "DEV.APP.SVRCONN")
            ),
            "2540",
        ),
        (format!("$D pull {device} {tls}"), "token"),
        (format!("echo x | $D push {device} {tls} --token-file tokens --to APP.CHAT@PUMP8"), "2035"),
        (format!("echo x | $D push {device} {tls} --token-file tokens --to APP.CHAT%PUMP8@GATE1"), "2035"),
    ] {
        let exited = shell(&folder, &format!("exec 2>&1; {script}"));
        assert!(!exited.status.success() && exited.stdout.contains(refusal), "{script}\n{}", exited.stdout);
    }
}

#[test]
fn notifies_systemd_and_feeds_watchdog() {
    let folder = process::folder();
    let path = folder.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let next = || {
        let mut message = [0; 256];
        let length = socket.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..length]).lines().next().unwrap().to_owned()
    };
    let next_state = || std::iter::repeat_with(next).find(|message| message != "WATCHDOG=1").unwrap();
    let variables = format!("export NOTIFY_SOCKET={} WATCHDOG_USEC=2000000 WATCHDOG_PID=$$", path.display());
    let mut service = Service::prepare(GATEWAY).with_shell_setup(&variables);
    service.restart();
    assert_eq!([next(), next(), next()], ["READY=1", "WATCHDOG=1", "WATCHDOG=1"]);
    service.process().send_sighup();
    assert_eq!([next_state(), next_state()], ["RELOADING=1", "READY=1"]);
    service.process().terminate();
    assert_eq!(next_state(), "STOPPING=1");
}

#[test]
fn retires_inactive_devices_and_returns_messages() {
    let config = "[[class]]\nname = \"trial\"\npattern = \"TRIAL*\"\nretire_after_seconds = 3\n";
    let mut service = Service::prepare(GATEWAY).with_config(&config.replace("= 3", "= 0"));
    service.restart();
    run_tool(&service, &["devices", "add", "TRIAL_NEW"]);
    for name in ["DEV1", "TRIAL_DISABLED", "TRIAL_GONE"] {
        Device::new(DEVICE_SIM, service.devices(), name, service.folder())
            .push("DEV.QUEUE.1", &["x".to_owned()])
            .assert_success();
    }
    run_tool(&service, &["devices", "disable", "TRIAL_DISABLED"]);
    app(&service).put_one("ORDERS%TRIAL_GONE", "GATE1", "late").unwrap();
    service.wait_until_transferred();
    crate::configure(&service, config);
    run_tool(&service, &["reload"]);

    wait::until("the retirement", TIMEOUT, || service.device("TRIAL_GONE").is_none().then_some(()));
    wait::until("the dead letter", TIMEOUT, || (service.depth("DEV.DEAD.LETTER.QUEUE") == 1).then_some(()));
    let (header, data) = dead_letter(&app(&service).drain("DEV.DEAD.LETTER.QUEUE")[0]);
    assert_eq!((header.reason, &data[..]), (Reason::Q_DELETED, &b"late"[..]));
    for kept in ["DEV1", "TRIAL_DISABLED", "TRIAL_NEW"] {
        assert!(service.device(kept).is_some(), "{kept}");
    }
    assert!(std::fs::read_to_string(service.data().join("audit.jsonl")).unwrap().contains("retirement"));
}

#[suite::long]
#[test]
fn frequent_restarts_do_not_postpone_retirement() {
    let mut service = Service::prepare(GATEWAY).with_config("[devices]\nretire_after_seconds = 3");
    service.restart();
    Device::new(DEVICE_SIM, service.devices(), "DEV1", service.folder())
        .push("DEV.QUEUE.1", &["x".to_owned()])
        .assert_success();
    // Each run of the service is shorter than the retirement limit.
    wait::until("the retirement", TIMEOUT, || {
        wait::pause(Duration::from_secs(1));
        service.stop().assert_success();
        service.restart();
        service.device("DEV1").is_none().then_some(())
    });
}

#[suite::tools]
#[test]
fn promtool_accepts_metrics_dashboard_and_alerts() {
    tools::require_programs(&["promtool", "curl"]);
    let service = Service::start(GATEWAY);
    let scrape = format!("curl -sf --noproxy '*' http://{}/metrics", service.admin());
    let counter = |accept: &str| {
        shell(service.folder(), &format!("{scrape} -H 'Accept: {accept}' | grep '^# TYPE mqe_store_syncs'"))
            .stdout
    };
    assert_eq!(counter("application/openmetrics-text, text/plain"), "# TYPE mqe_store_syncs counter\n");
    assert_eq!(counter("text/plain"), "# TYPE mqe_store_syncs_total counter\n");

    // Wrap the dashboard's queries in recording rules, so that promtool parses them.
    let dashboard: Value =
        serde_json::from_slice(&std::fs::read(monitoring_file("dashboard.json")).unwrap()).unwrap();
    let targets =
        dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    let rule =
        |(number, target): (usize, &Value)| format!("  - {{record: q{number}, expr: {}}}\n", target["expr"]);
    let rules = targets.enumerate().map(rule).collect::<String>().replace("$__rate_interval", "1m");
    std::fs::write(
        service.folder().join("queries.yml"),
        format!("groups:\n- name: dashboard\n  rules:\n{rules}"),
    )
    .unwrap();
    shell(
        service.folder(),
        &format!(
            "{scrape} | promtool check metrics; {scrape} -H 'Accept: text/plain' | promtool check metrics
         promtool check rules queries.yml; promtool test rules '{}'",
            monitoring_file("alerts-test.yml").display()
        ),
    )
    .assert_success();
}

#[test]
fn dashboard_and_alert_metrics_exist() {
    let config = "[tls]\ncert_file = \"certs/server.pem\"\nkey_file = \"certs/server.key\"\n[devices]\ntls = true\n\
                  [[class]]\nname = \"pumps\"\npattern = \"PUMP*\"\n";
    let mut service = Service::prepare(GATEWAY).with_config(config);
    shell(service.folder(), "$G gen-certs certs").assert_success();
    service.restart();
    service.mqsc("DEFINE QLOCAL(HQ) USAGE(XMITQ)");
    service.mqsc("DEFINE CHANNEL(TO.HQ) CHLTYPE(SDR) XMITQ(HQ) CONNAME('127.0.0.1(1)')");
    let metrics = service.get("/metrics").1;
    let exported: BTreeSet<_> = metrics.lines().filter_map(|line| line.split([' ', '{']).next()).collect();
    let files = ["dashboard.json", "alerts.yml"]
        .map(|name| std::fs::read_to_string(monitoring_file(name)).unwrap())
        .concat();
    let words = files.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    // These metrics exist only on a highly available node, and the high availability tests check them.
    let ha_only = ["mqe_ha_active", "mqe_ha_standbys", "mqe_ha_problem"];
    let used: BTreeSet<_> =
        words.filter(|word| word.starts_with("mqe_") && !ha_only.contains(word)).collect();
    assert!(used.len() > 30, "{used:?}");
    assert_eq!(used.difference(&exported).collect::<Vec<_>>(), [&""; 0]);
    let kinds = files.split("kind=").skip(1).flat_map(|rest| rest.split("\\\"").nth(1).unwrap().split('|'));
    for kind in kinds {
        assert!(metrics.contains(&format!("mqe_device_messages_counted_total{{kind=\"{kind}\"}}")), "{kind}");
    }
}
