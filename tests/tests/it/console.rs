//! The web console, tested in a browser and over plain HTTP.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use integration_tests::console::{between, log_in, request};
use integration_tests::device::Device;
use integration_tests::linked::app;
use integration_tests::mq::{as_dead_letter, persistent};
use integration_tests::process::{self, Process};
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use mq_wire::{Mqmd, Reason};
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY, run_tool};

const TIMEOUT: Duration = Duration::from_secs(300);
const MARKUP: &str = "<script>document.title='run'</script><img src=x onerror=alert(1)><b>bold</b>";

pub(crate) fn add_operator(service: &Service, name: &str, role: &str) -> String {
    run_tool(service, &["operators", "add", name, "--role", role]).trim().to_owned()
}

/// Returns the console actions recorded in an audit file, each formatted as "operator act outcome".
fn audited_actions(service: &Service, file: &str) -> Vec<String> {
    let text = std::fs::read_to_string(service.data().join(file)).unwrap();
    let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let describe = |line: Value| {
        format!("{} {} {}", line["who"]["operator"], line["act"], line["outcome"]).replace('"', "")
    };
    lines.filter(|line| line["who"]["via"] == "console").map(describe).collect()
}

#[test]
fn operator_fixes_faults_in_chromium() {
    let has_selenium = Command::new("/usr/bin/python3").args(["-c", "import selenium"]).output();
    if !has_selenium.is_ok_and(|output| output.status.success()) {
        return tools::skip_or_fail("python3-selenium is not installed");
    }
    let (Some(_), Some(_)) = (tools::program("chromium"), tools::program("chromedriver")) else { return };
    let mut service = Service::prepare(GATEWAY).with_config("[devices]\nonboarding = \"listed\"\n");
    service.restart();
    let many: String = (0..60).map(|number| format!("MANY{number:02}\n")).collect();
    std::fs::write(service.folder().join("names"), many + "MARKUP\nDOOMED\n").unwrap();
    run_tool(&service, &["devices", "enrol", "--file", "names"]);
    run_tool(&service, &["devices", "add", "STUCK"]);
    run_tool(&service, &["devices", "pause", "STUCK"]);
    service.mqsc("DEFINE CHANNEL(SPARE) CHLTYPE(SVRCONN)");
    let mut mq = app(&service);
    run_tool(&service, &["groups", "add", "sale", "MANY20", "MANY21"]);
    crate::inputs::assert_shell(
        &service,
        &format!("echo x | gw amqsput OFFERS%/sale GATE1 --property \"mqe_replace={MARKUP}\""),
        true,
        "",
    );
    for (device, text) in
        [("STUCK", "one"), ("STUCK", "two"), ("MARKUP", MARKUP), ("DOOMED", "x"), ("UNKNOWN", "parked")]
    {
        mq.put_one(&format!("ORDERS%{device}"), "GATE1", text).unwrap();
    }
    for (queue, text) in [("DEV.QUEUE.2", "retried"), ("NO.SUCH.QUEUE", MARKUP)] {
        let (md, data) = as_dead_letter(Reason::Q_FULL, queue, persistent(), text.as_bytes());
        mq.put_md("DEV.DEAD.LETTER.QUEUE", "", md, data).unwrap();
    }
    service.wait_until_transferred();

    let mut browser = Command::new("/usr/bin/python3");
    browser
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("interop/python/console_browser.py"))
        .env("CONSOLE", format!("http://{}/console/", service.admin()))
        .env("ADMIN_TOKEN", add_operator(&service, "ann", "admin"))
        .env("READER_TOKEN", add_operator(&service, "helpdesk", "read-only"));
    let output = Process::run("browser", browser, service.folder(), TIMEOUT).assert_success().stdout;

    assert_eq!(Device::new(DEVICE_SIM, service.devices(), "STUCK", service.folder()).pull(2).len(), 2);
    assert_eq!(mq.drain("DEV.QUEUE.2")[0].data, "retried");
    assert_eq!(service.device("MARKUP").unwrap()["waiting"], 1);
    assert_eq!(service.device("UNKNOWN").unwrap()["waiting"], 1);
    let token = service.folder().join("token");
    std::fs::write(&token, between(&output, "token ", '\n')).unwrap();
    let enrolled = Device::new(DEVICE_SIM, service.devices(), "SHOP-0001", service.folder());
    enrolled
        .start_pull(&["--token-file", token.to_str().unwrap(), "--wait", "1"])
        .wait(TIMEOUT)
        .assert_success();
    let actions = audited_actions(&service, "audit.jsonl");
    for act in [
        "resume-device",
        "enrol-devices",
        "purge-device",
        "revoke-device",
        "re-drive",
        "read-message",
        "mqsc",
    ] {
        assert!(actions.contains(&format!("ann {act} done")), "{act}: {actions:?}");
    }
    let refusal = "helpdesk operate refused".to_owned();
    wait::until("the refusal", TIMEOUT, || {
        audited_actions(&service, "audit-access.jsonl").contains(&refusal).then_some(())
    });
}

#[test]
fn forms_require_session_csrf_token_and_origin() {
    let service = Service::start(GATEWAY);
    run_tool(&service, &["devices", "add", "PUMP7"]);
    let (address, token) = (service.admin(), add_operator(&service, "ann", "admin"));
    let (cookie, other) = (log_in(address, &token), log_in(address, &token));
    let page = request(address, "/console/", &[&cookie], "");
    assert!(
        page.contains("content-security-policy: default-src 'none';") && !page.contains(&token),
        "{page}"
    );
    let form = format!("do=pause-device&device=PUMP7&csrf={}", between(&page, "name=\"csrf\" value=\"", '"'));
    let status = |page, headers: &[&str], form| request(address, page, headers, form)[9..12].to_owned();

    assert_eq!(status("/console/act", &[], &form), "401");
    assert_eq!(status("/console/act", &[&cookie], "do=pause-device&device=PUMP7"), "403");
    assert_eq!(status("/console/act", &[&other], &form), "403");
    assert_eq!(status("/console/act", &[&cookie, "Origin: http://127.0.0.1:1"], &form), "403");
    assert_eq!(status("/console/act", &[&cookie, "Sec-Fetch-Site: same-site"], &form), "403");
    assert_eq!(status("/v1/status", &[&cookie], ""), "401");
    assert_eq!(service.device("PUMP7").unwrap()["paused"], false);
    assert_eq!(status("/console/act", &[&cookie, &format!("Origin: http://{address}")], &form), "303");
    assert_eq!(service.device("PUMP7").unwrap()["paused"], true);

    let injected = form.replace("pause-device", "start-channel&name=A')+X('");
    assert_eq!(status("/console/act", &[&cookie], &injected), "400");
    for next in ["//example.invalid", "https://example.invalid", "x?%0d%0aA:b"] {
        let response = request(address, "/console/login", &[], &format!("token={token}&next={next}"));
        assert_eq!(between(&response, "location: ", '\r'), "./");
    }
    run_tool(&service, &["operators", "remove", "ann"]);
    assert_eq!(status("/console/", &[&cookie], ""), "401");
}

#[test]
fn finds_parked_messages_by_device_id() {
    let mut service = Service::prepare(GATEWAY).with_config("[devices]\nonboarding = \"listed\"\n");
    service.restart();
    app(&service).put_one("ORDERS%NEW_4", "GATE1", "x").unwrap();
    service.wait_until_transferred();
    assert!(run_tool(&service, &["park", "list", "--device", "NEW-4"]).contains("NEW_4"));
    let (address, cookie) =
        (service.admin(), log_in(service.admin(), &add_operator(&service, "ann", "admin")));
    let page = request(address, "/console/parked-device?name=NEW-4", &[&cookie], "");
    let form = format!("do=purge-parked&device=NEW-4&csrf={}", between(&page, "name=\"csrf\" value=\"", '"'));
    assert!(request(address, "/console/act", &[&cookie], &form).contains("Messages affected: 1 "));
}

#[test]
fn console_can_be_disabled() {
    let mut service = Service::prepare(GATEWAY).with_config("[admin]\nconsole = false\n");
    service.restart();
    assert!(request(service.admin(), "/console/login", &[], "").contains("application/problem+json"));
}

#[test]
fn dead_letters_support_paging_and_dry_run() {
    let service = Service::start(GATEWAY);
    let mut mq = app(&service);
    mq.put_md("DEV.DEAD.LETTER.QUEUE", "", Mqmd::default(), &b"\xff no header"[..]).unwrap();
    for queue in ["DEV.QUEUE.1", "DEV.QUEUE.2"] {
        let (md, data) = as_dead_letter(Reason::Q_FULL, queue, persistent(), &[b'x'; 100_000]);
        mq.put_md("DEV.DEAD.LETTER.QUEUE", "", md, data).unwrap();
    }
    let get = |path: &str| serde_json::from_str::<Value>(&service.get(path).1).unwrap();
    let (first, second) = (get("/dead-letters?limit=2"), get("/dead-letters?limit=2&after=2"));
    assert_eq!((&first["items"][0]["reason"], &first["next"]), (&Value::Null, &"2".into()));
    assert_eq!((&second["items"][0]["queue"], &second["next"]), (&"DEV.QUEUE.2".into(), &Value::Null));
    let content =
        |page: &Value| get(&format!("/dead-letters/{}", page["items"][0]["message_id"].as_str().unwrap()));
    assert_eq!(content(&first)["text"], Value::Null);
    assert_eq!(content(&second)["text"].as_str().unwrap().len(), 65_536 - 172);
    assert_eq!(service.get(&format!("/dead-letters/{}", "0".repeat(48))).0, 404);

    let bearer = format!("Authorization: Bearer {}", add_operator(&service, "ann", "admin"));
    let re_drive =
        |body| request(service.admin(), "/v1/re-drive", &[&bearer, "Content-Type: application/json"], body);
    assert!(re_drive(r#"{"dry_run": true}"#).contains("nothing was changed"));
    assert!(re_drive(r#"{"where": "ACTION(DISCARD)"}"#).contains("invalid patterns"));
    assert_eq!(service.depth("DEV.DEAD.LETTER.QUEUE"), 3);
    assert!(re_drive(r#"{"where": "DESTQ(DEV.QUEUE.2)"}"#).contains("1 put, 0 discarded, 2 left"));
}

#[test]
fn demo_serves_fleet_and_cleans_up() {
    let folder = process::folder();
    let mut command = Command::new(GATEWAY);
    command.args(["demo", "--serve", "--devices", "10"]);
    let mut demo = Process::start("demo", command, folder.path());
    let mut output = String::new();
    while !output.contains("Ctrl-C") {
        output += &(demo.line(TIMEOUT).unwrap() + "\n");
    }
    let address = between(&output, "http://", '/').parse().unwrap();
    let cookie = log_in(address, between(&output, "#token=", '\n'));
    let page = |page: &str| request(address, &format!("/console/{page}"), &[&cookie], "");
    for (name, text) in [
        ("device?name=SHOP0007", "it is paused"),
        ("dead-letters", "SHOP0003"),
        ("device?name=PUMP0001", "Delivered"),
        ("parked", "KIOSK1"),
        ("deliveries", "PRICES%"),
    ] {
        wait::until(text, TIMEOUT, || page(name).contains(text).then_some(()));
    }
    while !demo.line(TIMEOUT).unwrap().contains(r#""event":"connected""#) {}
    demo.terminate();
    demo.wait(TIMEOUT).assert_success();
    assert!(!Path::new(between(&output, "--data ", '\n')).exists());
}
