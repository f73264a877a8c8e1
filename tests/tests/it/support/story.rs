//! A device's history, and the devices that need attention.

use std::process::Command;

use integration_tests::console::{between, log_in, request};
use integration_tests::device::Device;
use integration_tests::identity_provider::IdentityProvider;
use integration_tests::mqtt::{Client, connect};
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::{tools, wait};
use pretty_assertions::assert_eq;
use rumqttc::v5::mqttbytes::v5::Connect;
use serde_json::{Value, json};

use super::{Caller, TIMEOUT};
use crate::groups::{fails, start, succeeds};
use crate::inputs::assert_shell;
use crate::{DEVICE_SIM, GATEWAY, console, http, run_tool};

/// Returns the lines of `trace`, from the column of the event on.
fn story(service: &Service, device: &str) -> Vec<String> {
    let text = run_tool(service, &["trace", device]);
    let column = text.lines().next().unwrap().find("EVENT").unwrap();
    text.lines().skip(1).filter(|line| line.contains(device)).map(|line| line[column..].to_owned()).collect()
}

fn wait_until_offline(service: &Service, device: &str) {
    wait::until("the disconnection", TIMEOUT, || {
        (service.device(device)?["connected"] == false).then_some(())
    });
}

/// Connects with MQTT, and sends an invalid packet.
fn visit_and_drop(service: &Service, device: &str) {
    let mut client = Client::connect(service, connect(device, true), false);
    client.send_bytes(&[0x80, 0]);
    client.read_to_end();
    wait_until_offline(service, device);
}

/// Starts a gateway with paused northern tills and a broken till in each region. Their messages have waited for an hour.
fn with_broken_tills(service: Service, paused: usize) -> Service {
    let preload =
        Command::new(tools::program("faketime")).args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output();
    let preload = String::from_utf8(preload.unwrap().stdout).unwrap();
    let mut service = service.with_shell_setup(&format!(
        "[ -e present ] || export LD_PRELOAD='{}' FAKETIME=-1h FAKETIME_DONT_FAKE_MONOTONIC=1",
        preload.trim()
    ));
    service.restart();
    let names = String::from_iter((0..paused).map(|number| format!("NORTH-{number:03}\n")));
    std::fs::write(service.folder().join("names"), names).unwrap();
    let script = "gw devices add --file names && gw devices pause 'NORTH*' --yes --note 'refit <b>today</b>' && \
                  gw devices add NORTH-777 NORTH-888 SOUTH-001 && gw groups add north 'NORTH*' && \
                  gw send SOUTH-001 PRICES a-secret-payload && gw send /north PRICES a-secret-payload";
    assert_shell(&service, script, true, "");
    crate::groups::wait_for_copies(&service, paused as u64 + 3);
    service.stop().assert_success();
    std::fs::write(service.folder().join("present"), "").unwrap();
    service.restart();
    assert_eq!(service.problems(), "");
    for device in ["NORTH-777", "SOUTH-001", "NORTH-000"].repeat(3) {
        visit_and_drop(&service, device);
    }
    service
}

#[test]
fn history_tells_a_devices_story_through_a_restart() {
    let mut service = start(&[]);
    let desk = Caller::add(&service, "nora --role support");
    succeeds(&service, "devices add TILL-1", "");
    visit_and_drop(&service, "TILL-1");
    assert_shell(
        &service,
        &format!("{} devices pause TILL-1 --note 'Müller, ticket 7'", desk.gw()),
        true,
        "",
    );
    fails(&service, &format!("devices resume TILL-1 --note {}", "x".repeat(201)), "at most 200 bytes");
    succeeds(&service, "devices resume TILL-1", "");
    succeeds(&service, "send TILL-1 ORDERS hello", "");
    assert_eq!(http::receive(&service, "TILL-1"), "hello");
    assert_eq!(http::call(&service, "POST /v1/devices/TILL-1/queues/DEV.QUEUE.1", &[], "sale").status, 201);
    succeeds(&service, "devices enrol TILL-1", "");
    Client::try_connect(&service, connect("TILL-1", true), None, "wrong");
    let told = story(&service, "TILL-1");
    let expected = [
        "connected over MQTT from 127.0.0.1",
        "disconnected: the gateway closed the connection after an error",
        "paused by nora: Müller, ticket 7",
        "resumed by admin.token",
        "a message sent by admin.token",
        "stored (ORDERS)",
        "connected over HTTP from 127.0.0.1",
        "sent (ORDERS)",
        "delivered (ORDERS)",
        "put taken (to DEV.QUEUE.1)",
        "enrolled by admin.token",
        "refused: ",
    ];
    let mut lines = told.iter();
    for part in expected {
        assert!(lines.any(|line| line.starts_with(part)), "{part} in {told:#?}");
    }
    let _connected = Client::connect(&service, connect("DEV2", true), false);
    service.stop().assert_success();
    service.restart();
    assert_eq!(story(&service, "TILL-1")[..told.len()], told);
    assert_eq!(story(&service, "DEV2").last().unwrap(), "disconnected: the gateway was stopping");

    let mut silent = Client::connect(&service, Connect { keep_alive: 1, ..connect("DEV3", true) }, false);
    silent.read_to_end();
    assert_eq!(story(&service, "DEV3").last().unwrap(), "disconnected: it was silent for too long");
    assert_eq!(service.device("DEV3").unwrap()["states"], json!(["offline"]));

    Device::new(DEVICE_SIM, service.devices(), "DEV7", service.folder())
        .push("DEV.QUEUE.1", &["x".to_owned()])
        .assert_success();
    wait_until_offline(&service, "DEV7");
    let events: Value = serde_json::from_str(&run_tool(&service, &["query", "/trace/DEV7"])).unwrap();
    let events = &events["events"];
    assert_eq!(
        [&events[0]["protocol"], &events[0]["address"], &events[2]["event"]],
        ["native", "127.0.0.1", "disconnected"]
    );
}

#[suite::tools]
#[test]
fn broken_till_stands_out_from_held_and_offline_ones() {
    let service = with_broken_tills(Service::prepare(GATEWAY).with_protocols(), 20);
    let area = &service.status()["area"];
    assert_eq!(
        area["causes"],
        json!([{ "state": "not-receiving", "devices": 2, "examples": ["NORTH-777", "SOUTH-001"] }])
    );
    assert_eq!([&area["states"]["attention"], &area["states"]["held"]], [2, 20]);
    assert_eq!(service.metric("mqe_devices_in_state{state=\"not-receiving\"}"), 2.0);
    let status =
        assert_shell(&service, "gw status; true", true, "PROBLEM: 2 devices connect but receive nothing");
    assert!(
        status.contains("2 not-receiving: NORTH-777, SOUTH-001") && status.contains("20 paused"),
        "{status}"
    );

    for device in ["NORTH-777", "SOUTH-001"] {
        assert_eq!(http::receive(&service, device), "a-secret-payload");
    }
    wait::until("the recovery", TIMEOUT, || service.problems().is_empty().then_some(()));
}

#[test]
fn server_page_masks_secrets() {
    let service = start(&["[[exit]]\nkind = 'size-limit'\ndata = 'max=987654'\n"]);
    succeeds(&service, "backup saved", "");
    for (role, has_config) in [("admin", true), ("support", false)] {
        let cookie = log_in(service.admin(), &Caller::add(&service, &format!("{role} --role {role}")).token);
        let page = request(service.admin(), "/console/server", &[&cookie], "");
        assert!(
            between(&page, "Free disk space</dt><dd>", '<').contains(" of ") && page.contains("saved"),
            "{page}"
        );
        assert_eq!((page.contains("size-limit"), page.contains("987654")), (has_config, false), "{page}");
    }
}

#[suite::browser]
#[test]
fn support_desk_finds_the_broken_till_in_chromium() {
    let mut browser = console::browser_tests("console_support.py", "Support");
    let service = Service::prepare(GATEWAY).with_protocols();
    let mut provider = IdentityProvider::prepare(&service);
    let service = with_broken_tills(service.with_config(&provider.config()), 500);
    provider.restart();
    let empty = Service::start(GATEWAY);
    browser.env("CONSOLE", format!("http://{}/console/", service.admin())).env(
        "EMPTY_CONSOLE",
        format!(
            "http://{}/console/login#token={}",
            empty.admin(),
            Caller::add(&empty, "ann --role admin").token
        ),
    );
    Process::run("browser", browser, service.folder(), console::TIMEOUT).assert_success();
    assert_eq!(service.device("NORTH-123").unwrap()["paused"], Value::Bool(false));
    assert_eq!(story(&service, "NORTH-123").last().unwrap(), "resumed by nora");
}
