//! IBM's JMS clients against the service. The checks themselves are the Java programs in `interop`.

mod night;
mod price_lists;
mod rollout;
mod spring;
mod update;

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use integration_tests::device::Device;
use integration_tests::java::Java;
use integration_tests::jms::{self, Api};
use integration_tests::service::Service;
use integration_tests::tls::Pki;
use integration_tests::tools;
use serde_json::Value;

use crate::groups::succeeds;
use crate::interop::java;
use crate::{DEVICE_SIM, GATEWAY, mqsc, run_tool, set_user};

const TIMEOUT: Duration = Duration::from_secs(600);
const PASSWORD: &str = "longer-than-twelve-characters";
const ALL_CHECKS: &[&str] = &["Sending", "Selecting", "Consuming"];
/// TLS changes only the transport, so a short run leaves the other checks to the plain connections.
const TRANSPORT_CHECKS: &[&str] =
    &["Sending.longMessagesArriveWhole", "Consuming.closingEndsAWaitingReceive"];

pub(crate) fn client(api: Api) -> &'static Java {
    static CLIENTS: [OnceLock<Java>; 2] = [OnceLock::new(), OnceLock::new()];
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("jms-{api:?}"));
    CLIENTS[api as usize].get_or_init(|| api.compile(&folder, &["jms"], Vec::new()))
}

/// Adds a user and returns the Java options to log in as that user. With a user, the client reads with
/// REQUEST_MSGS instead of MQGET.
fn log_in(service: &Service) -> Vec<String> {
    set_user(service, "add", "app", PASSWORD);
    vec!["-Duser=app".to_owned(), format!("-Dpassword={PASSWORD}")]
}

#[track_caller]
fn run(java: &Java, service: &Service, mut options: Vec<String>, program: &str, args: &[&str]) -> String {
    options.push(format!("-Dport={}", service.mq().port()));
    let args: Vec<_> = args.iter().map(ToString::to_string).collect();
    java.start_with(&options, program, &args, service.folder()).wait(TIMEOUT).assert_success().stdout
}

/// Runs all checks if `MQE_TESTS=full` is set, and otherwise `short_checks`.
fn check_all(api: Api, with_user: bool, with_tls: bool, short_checks: &[&str]) {
    let java = client(api);
    tools::require_programs(&["openssl"]);
    let pki = Pki::default();
    let service =
        jms::service(GATEWAY, &format!("{}[queue_manager]\ntls = {with_tls}\n", pki.config_section()));
    let mut options = if with_user { log_in(&service) } else { Vec::new() };
    if with_tls {
        service.mqsc(
            "ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) SSLCIPH(ANY_TLS13_OR_HIGHER) SSLCAUTH(OPTIONAL)",
        );
        options.extend(pki.java_options("TLS_AES_256_GCM_SHA384", None));
    }
    run(java, &service, options, "Checks", tools::count(ALL_CHECKS, short_checks));
}

#[suite::java]
#[test]
fn javax_without_users() {
    check_all(
        Api::Javax,
        false,
        false,
        &["Sending", "Selecting", "Consuming.closingABusyListenerLosesNothing"],
    );
}

#[suite::java]
#[test]
fn javax_with_password_over_tls() {
    check_all(Api::Javax, true, true, TRANSPORT_CHECKS);
}

#[suite::java]
#[test]
fn jakarta_without_users_over_tls() {
    check_all(Api::Jakarta, false, true, TRANSPORT_CHECKS);
}

#[suite::java]
#[test]
fn jakarta_with_password() {
    check_all(Api::Jakarta, true, false, &["Consuming"]);
}

/// With SHARECNV(1), the client opens a socket for each session, and interrupts a receive through another
/// socket.
#[suite::java]
#[test]
fn close_interrupts_receive_with_sharecnv_1() {
    let java = client(Api::Javax);
    let service = jms::service(GATEWAY, "");
    service.mqsc("ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) SHARECNV(1)");
    run(java, &service, Vec::new(), "Checks", &["Consuming.closingEndsAWaitingReceive"]);
    run(java, &service, log_in(&service), "Checks", &["Consuming.closingEndsAWaitingReceive"]);
}

#[suite::java]
#[test]
fn message_listener_does_not_delay_shutdown() {
    let java = client(Api::Javax);
    let mut service = jms::service(GATEWAY, "");
    let (options, args) =
        ([format!("-Dport={}", service.mq().port())], ["Devices.listenUntilShutdown".to_owned()]);
    let mut application = java.start_with(&options, "Checks", &args, service.folder());
    assert_eq!(application.line(TIMEOUT).as_deref(), Some("listening"));
    let log = service.stop().assert_success().stderr;
    assert!(!log.contains("grace period expired"), "{log}");
    application.wait(TIMEOUT).assert_success();
}

#[suite::java]
#[test]
fn quiesced_channel_lets_clients_finish_and_retry() {
    let java = client(Api::Javax);
    let service = jms::service(GATEWAY, "");
    let mut idle = integration_tests::mq::Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
    run(java, &service, Vec::new(), "Checks", &["Stopping"]);
    service.wait_until_logged("an operator stopped the channel");
    assert!(idle.commit().is_err());
}

#[suite::java]
#[test]
fn monitors_receive_requested_status() {
    let java = client(Api::Javax);
    run(java, &jms::service(GATEWAY, ""), Vec::new(), "Checks", &["Monitor"]);
}

#[suite::java]
#[test]
fn joram_suite_passes_except_known_failures() {
    let service = jms::service(GATEWAY, "");
    let joram = jms::maven_class_path("joram", service.folder());
    let java = Api::Javax.compile(service.folder(), &["jms", "joram"], joram);
    let output = run(&java, &service, log_in(&service), "Joram", &[]);
    let failed: Vec<_> = output.lines().filter_map(|line| line.strip_prefix("fail ")).collect();
    let (topics, others): (Vec<&str>, _) =
        failed.into_iter().partition(|line| line.split('.').next().unwrap().contains("Topic"));
    let others: Vec<_> = others.iter().map(|line| line.split(':').next().unwrap()).collect();
    let client_side_failures = [
        // The client writes a temporary reply-to queue as an ordinary queue URI, and reads that back.
        "MessageHeaderTest.testJMSReplyTo_2",
        // The client throws JMSCC1084 for the null session pool before it calls the queue manager.
        "UnifiedSessionTest.testCreateDurableConnectionConsumerOnQueueConnection",
    ];
    assert_eq!(others, client_side_failures, "{output}");
    assert_eq!((output.lines().filter(|line| line.starts_with("pass ")).count(), topics.len()), (184, 10));
}

#[suite::java]
#[test]
fn replies_reach_devices_with_unusual_names() {
    let java = client(Api::Javax);
    let service = jms::service(GATEWAY, "[devices]\nonboarding = \"open\"\n");
    let long = "D".repeat(39);
    let names = [
        "DEV00042",
        "4711",
        "PUMP1",
        "D",
        "1",
        "DX",
        "fe",
        "A%41",
        "A%",
        "%",
        "%%",
        ".",
        "_.x",
        &long,
        &format!("DE{long}"),
    ];
    let devices = names.map(|name| Device::new(DEVICE_SIM, service.devices(), name, service.folder()));
    for device in &devices {
        device
            .start_push("DEV.QUEUE.1", &[device.name().to_owned()], &["--reply-to", "ANSWERS"])
            .wait(TIMEOUT)
            .assert_success();
    }
    run(java, &service, Vec::new(), "Checks", &["Devices.replyToAll"]);
    for device in &devices {
        let reply = &device.pull(1)[0];
        assert_eq!(
            (reply["queue"].as_str(), reply["payload"].as_str()),
            (Some("ANSWERS"), Some(device.name()))
        );
    }
}

#[test]
fn jms_safe_reply_to_can_be_disabled() {
    for (setting, expected) in [(true, "ANSWERS%//DEV00042"), (false, "ANSWERS%DEV00042")] {
        let service = jms::service(GATEWAY, &format!("[gateway]\njms_safe_reply_to = {setting}\n"));
        let device = Device::new(DEVICE_SIM, service.devices(), "DEV00042", service.folder());
        device
            .start_push("DEV.QUEUE.1", &["request".to_owned()], &["--reply-to", "ANSWERS"])
            .wait(TIMEOUT)
            .assert_success();
        let mut application =
            integration_tests::mq::Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
        assert_eq!(application.drain("DEV.QUEUE.1")[0].md.reply_to_q.to_string(), expected);
    }
}

#[suite::java]
#[test]
fn delayed_device_messages_survive_crash() {
    let java = client(Api::Javax);
    let mut service = Service::start(GATEWAY);
    run(java, &service, Vec::new(), "Checks", &["Devices.sendDelayed"]);
    service.kill();
    service.restart();
    let mut pulled = Device::new(DEVICE_SIM, service.devices(), "DEV00042", service.folder()).pull(2);
    pulled.sort_by_key(|message| message["payload"].to_string());
    assert_eq!([&pulled[0]["payload"], &pulled[1]["payload"]], ["delay 0", "delay 1000"]);
    assert_eq!(service.depth("GATE1"), 1, "the third still waits on the transmission queue");

    succeeds(&service, "queues browse GATE1", "delayed until");
    let listed: Value =
        serde_json::from_str(&run_tool(&service, &["deliveries", "list", "--scheduled", "--json"])).unwrap();
    assert_eq!(listed[0]["address"], "ORDERS%//DEV00042@GATE1");
    let id = listed[0]["message_id"].as_str().unwrap();
    succeeds(&service, &format!("deliveries show {id}"), "scheduled for");
    succeeds(&service, &format!("deliveries cancel {id}"), "before any copy");
    service.kill();
    service.restart();
    assert_eq!(service.depth("GATE1"), 0);
}

/// Without shared conversations the client runs in migration mode, in which it evaluates selectors itself and
/// sends at most twelve characters of a password.
#[suite::java]
#[test]
fn poison_messages_are_moved_in_every_mode() {
    let java = java();
    let modes = [(&[][..], 10), (&["app", "twelve-chars"], 10), (&["app", "twelve-chars"], 0)];
    for (login, shared) in tools::sample(modes, 0, 2) {
        let service = Service::start(GATEWAY);
        if let [name, password] = login {
            set_user(&service, "add", name, password);
        }
        mqsc(
            &service,
            &format!(
                "ALTER QLOCAL(DEV.QUEUE.1) BOTHRESH(2) BOQNAME(DEV.QUEUE.3)\nALTER QLOCAL(DEV.QUEUE.2) BOTHRESH(2)\n\
                 ALTER CHANNEL(DEV.APP.SVRCONN) CHLTYPE(SVRCONN) SHARECNV({shared})"
            ),
        );
        let port = service.mq().port().to_string();
        let output = run(java, &service, Vec::new(), "Jms", &[&[port.as_str()], login].concat());
        assert!(output.contains("all checks passed"), "{output}");
    }
}
