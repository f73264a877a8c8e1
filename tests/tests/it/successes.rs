//! Commands and routes must not report success for work that they have not done.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output};

use integration_tests::linked::app;
use integration_tests::mq::as_dead_letter;
use integration_tests::service::Service;
use integration_tests::shards::{Layout, Shards};
use mq_wire::{Mqmd, Reason};
use serde_json::json;

use crate::groups::{DEVICES, NORTH, fails, start, succeeds};
use crate::{GATEWAY, run_tool};

fn run_with_closed_output(service: &Service, line: &str) -> Output {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = Command::new(GATEWAY);
    command.args(line.split(' ')).env("MQE_DATA", service.data()).current_dir(service.folder());
    command.stdout(writer).output().unwrap()
}

#[test]
fn closed_output_fails_a_command_that_it_interrupts() {
    let gateway = start(&[DEVICES]);
    for (line, error) in [
        ("devices enrol NEW", "cannot print the last 1 new token"),
        ("operators add bob --role admin", "cannot print the token"),
        ("init --production other --data other/data", "may be incomplete"),
        ("install-links links", "may be incomplete"),
    ] {
        let output = run_with_closed_output(&gateway, line);
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && text.contains(error), "{line}: {text}");
    }
    for line in ["devices list", "status", "dmpmqcfg", "devices pause VAN1 --dry-run", "sources pause local"]
    {
        let output = run_with_closed_output(&gateway, line);
        assert!(output.status.success(), "{line}: {output:?}");
    }
}

#[test]
fn commands_report_what_they_leave_undone() {
    let gateway = start(&[DEVICES, NORTH]);
    fails(&gateway, "devices enrol NEW --group north --out tokens", "device NEW is not known");
    fails(&gateway, "devices revoke SHOPN1 SHOPN9 --group north --yes", "nothing was changed");
    succeeds(&gateway, "devices remove VAN1", "adds device VAN1 again");

    let other = fs::read_to_string(gateway.config_file()).unwrap() + "[limits]\nhandshake_seconds_max = 7\n";
    fs::write(gateway.folder().join("other.toml"), other).unwrap();
    for command in ["reload", "exits reload"] {
        fails(&gateway, &format!("{command} --config other.toml"), "differs from other.toml");
        succeeds(&gateway, &format!("{command} --config {}", gateway.config_file().display()), "");
    }

    let (md, letter) = as_dead_letter(Reason::Q_FULL, "MISSING", Mqmd::default(), b"letter");
    app(&gateway).put_md("DEV.DEAD.LETTER.QUEUE", "", md, letter).unwrap();
    let re_drive = |options: &[&str]| crate::expect_refusal(&gateway, &[&["re-drive"], options].concat());
    assert!(re_drive(&[]).contains("every retry was refused"));
    assert!(re_drive(&["--id", &"07".repeat(24)]).contains("no dead letter with that MsgId"));
    run_tool(&gateway, &["re-drive", "--where", "DESTQ(OTHER)"]);

    let busy = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = busy.local_addr().unwrap().port();
    gateway.mqsc(&format!("DEFINE LISTENER(BUSY) TRPTYPE(TCP) IPADDR('127.0.0.1') PORT({port})"));
    gateway.mqsc("START LISTENER(BUSY)");
    gateway.wait_until_problem("LISTENER(BUSY) could not be started");
}

/// Posts to the admin API, and returns the whole response.
fn post(gateway: &Service, route: &str, body: &str) -> String {
    let token = fs::read_to_string(gateway.data().join("admin.token")).unwrap();
    let mut socket = TcpStream::connect(gateway.admin()).unwrap();
    let head = format!("Host: localhost\r\nAuthorization: Bearer {}\r\nConnection: close", token.trim());
    let content = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
    socket
        .write_all(format!("POST /v1/{route} HTTP/1.1\r\n{head}\r\n{content}\r\n\r\n{body}").as_bytes())
        .unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn misplaced_dry_run_is_refused() {
    let gateway = start(&[DEVICES]);
    app(&gateway).put_one("DEV.QUEUE.1", "", "kept").unwrap();
    for (route, body) in [
        ("mqsc", r#"{"command":"CLEAR QLOCAL(DEV.QUEUE.1)","dry_run":true}"#),
        ("mqsc?dry_run=true", r#"{"command":"CLEAR QLOCAL(DEV.QUEUE.1)"}"#),
        ("operate", r#"{"do":"reload-exits","dry_run":true}"#),
        ("operate?dry_run=true", r#"{"do":"reload-exits"}"#),
    ] {
        let response = post(&gateway, route, body);
        assert!(["400", "422"].contains(&&response[9..12]), "{route}: {response}");
    }
    assert_eq!(gateway.depth("DEV.QUEUE.1"), 1);
}

#[test]
fn hub_passes_on_an_operation_with_an_unrelated_query() {
    let shards = Shards::start(GATEWAY, Layout { members: 1, ..Layout::default() });
    shards.add(1);
    let hub = &shards[0];
    let tills = Vec::from_iter((0..100).map(|number| format!("TILL{number}")));
    succeeds(hub, &format!("devices add {}", tills.join(" ")), "");
    let device = tills.iter().find(|name| shards.owner(name) == 1).unwrap();
    let pause = json!({ "do": "pause-device", "device": device });
    let resume = json!({ "operations": [{ "do": "resume-device", "device": device }] });

    for (route, body, status, is_paused) in [
        ("operate?dry_run", &pause, "400", false),
        ("operate/dry-run?_=1", &pause, "200", false),
        ("operate?_=1", &pause, "200", true),
        ("operate/batch?dry_run", &resume, "400", true),
        ("operate/batch?_=1", &resume, "200", false),
    ] {
        let response = post(hub, route, &body.to_string());
        assert_eq!(&response[9..12], status, "{route}: {response}");
        assert_eq!(shards[1].device(device).unwrap()["paused"], is_paused, "{route}");
    }
}
