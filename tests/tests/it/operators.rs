//! Access control for the admin API: named operators and their roles, TLS, and the separate monitoring
//! listener.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use integration_tests::linked::app;
use integration_tests::service::{Service, free_address};
use integration_tests::wait;
use pretty_assertions::assert_eq;
use serde_json::Value;

use crate::{GATEWAY, expect_refusal, run_tool};

const TIMEOUT: Duration = Duration::from_secs(30);

fn add_operator(service: &Service, name: &str, role: &str) -> String {
    run_tool(service, &["operators", "add", name, "--role", role]).trim().to_owned()
}

/// Sends a request and returns the HTTP status. The method is POST if there is a body, and GET otherwise.
fn http_status(address: SocketAddr, token: &str, path: &str, body: &str) -> u16 {
    let mut stream = TcpStream::connect(address).unwrap();
    let method = if body.is_empty() { "GET" } else { "POST" };
    let request = format!(
        "{method} {path} HTTP/1.0\r\nAuthorization: Bearer {token}\r\nMqe-Operator: mallory\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut head = [0; 12];
    stream.read_exact(&mut head).unwrap();
    String::from_utf8_lossy(&head[9..]).parse().unwrap()
}

/// Waits for an audit entry for the action `act`, and returns the operator of the latest one.
fn audited_operator(service: &Service, file: &str, act: &str) -> Value {
    wait::until(act, TIMEOUT, || {
        let text = std::fs::read_to_string(service.data().join(file)).ok()?;
        let mut lines = text.lines().rev().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines.find(|line| line["act"] == act).map(|line| line["who"]["operator"].clone())
    })
}

#[test]
fn roles_are_enforced_audited_and_reloaded() {
    let service = Service::start(GATEWAY);
    let (reader, admin) =
        (add_operator(&service, "helpdesk", "read-only"), add_operator(&service, "ann", "admin"));
    assert_eq!(
        run_tool(&service, &["operators", "list", "--csv"]),
        "operator,role,groups,expires_utc,last_used_utc\nann,admin,,,\nhelpdesk,read-only,,,\n"
    );
    assert!(
        expect_refusal(&service, &["operators", "add", "ann", "--role", "admin"]).contains("already exists")
    );
    let request_status =
        |token: &str, path: &str, body: &str| http_status(service.admin(), token, path, body);
    for (path, body, as_reader, as_admin) in [
        ("/v1/status", "", 200, 200),
        ("/v1/mqsc", r#"{"command":"DISPLAY QLOCAL(*)"}"#, 200, 200),
        ("/v1/mqsc", r#"{"command":"DEFINE QLOCAL(NEW)"}"#, 403, 200),
        ("/v1/operate", r#"{"do":"add-device","device":"PUMP7"}"#, 403, 200),
        ("/v1/devices/PUMP7/messages", "", 200, 200),
        ("/v1/devices/NOBODY/messages/1-1", "", 403, 404),
        ("/v1/store/backup", r#"{"to":"relative"}"#, 403, 400),
        ("/v1/clock/accept", "{}", 403, 409),
        ("/v1/mq", "", 403, 400),
    ] {
        assert_eq!(
            [request_status(&reader, path, body), request_status(&admin, path, body)],
            [as_reader, as_admin],
            "{path} {body}"
        );
    }
    assert_eq!(audited_operator(&service, "audit.jsonl", "add-device"), "ann");
    assert_eq!(audited_operator(&service, "audit-access.jsonl", "operate"), "helpdesk");

    // Without options, the tool finds the service through the environment. It must not fall back to a client
    // channel.
    let mut browse = Command::new(GATEWAY);
    browse.args(["amqsbcg", "DEV.QUEUE.1"]).env("MQE_DATA", service.data()).env("MQE_ADMIN_TOKEN", &reader);
    let error = String::from_utf8(browse.output().unwrap().stderr).unwrap();
    assert!(error.contains("needs the admin role"), "{error}");

    run_tool(&service, &["operators", "remove", "ann"]);
    assert_eq!(
        [request_status(&admin, "/v1/status", ""), request_status(&reader, "/v1/status", "")],
        [401, 200]
    );
    for file in ["operators.toml", "audit.jsonl", "audit-access.jsonl"] {
        let text = std::fs::read_to_string(service.data().join(file)).unwrap();
        assert!(!text.contains(&reader) && !text.contains(&admin), "{file}");
    }
    let file = service.data().join("operators.toml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("read-only", "Read-Only")).unwrap();
    assert_eq!((request_status(&reader, "/v1/status", ""), service.problems().as_str()), (200, ""));
    std::fs::write(&file, "[damaged").unwrap();
    assert!(service.problems().contains("operators.toml, line 1"));
    std::fs::write(service.data().join("users.toml"), "[damaged").unwrap();
    assert!(service.problems().contains("users.toml, line 1"));
    assert_eq!(request_status(&reader, "/v1/status", ""), 401);
    assert_eq!(service.get("/status").0, 200);
}

#[test]
fn restore_replays_operator_removals() {
    let service = Service::start(GATEWAY);
    for name in ["ann", "bob"] {
        add_operator(&service, name, "admin");
    }
    run_tool(&service, &["store", "backup", "backup"]);
    run_tool(&service, &["operators", "remove", "bob"]);
    let restored = Service::prepare(GATEWAY);
    let [backup, old] =
        [service.folder().join("backup"), service.data()].map(|path| path.display().to_string());
    run_tool(&restored, &["store", "restore", &backup, "--replay", &old]);
    let list = run_tool(&restored, &["operators", "list"]);
    assert!(list.contains("\nann ") && !list.contains("bob"), "{list}");
}

#[test]
fn admin_and_monitoring_listeners_restrict_access() {
    let monitoring = free_address();
    let mut service = Service::prepare(GATEWAY).with_config(&format!(
        "[tls]\ncert_file = 'own/server.pem'\nkey_file = 'own/server.key'\n\
         [admin]\ntls = true\nclient_ca_file = 'own/ca.pem'\nmonitoring_listen = '{monitoring}'\n"
    ));
    for directory in ["own", "other"] {
        let output =
            Command::new(GATEWAY).args(["gen-certs", directory]).current_dir(service.folder()).output();
        assert!(output.unwrap().status.success());
    }
    service.restart();
    app(&service).put_one("DEV.QUEUE.1", "", "over the upgraded connection").unwrap();
    let address = service.admin().to_string();
    let remote = |args: &[&'static str]| [args, &["--admin", &address]].concat();
    let with_client_cert =
        |args| [remote(args), vec!["--cert", "own/client.pem", "--key", "own/client.key"]].concat();
    assert!(
        run_tool(&service, &with_client_cert(&["status", "--ca", "own/ca.pem"]))
            .contains("client certificate required")
    );
    assert!(
        run_tool(&service, &with_client_cert(&["amqsbcg", "DEV.QUEUE.1", "--ca", "own/ca.pem"]))
            .contains("over the")
    );
    assert!(run_tool(&service, &with_client_cert(&["store", "stat", "--ca", "own/ca.pem"])).contains("sled"));
    run_tool(&service, &with_client_cert(&["store", "backup", "backup", "--ca", "own/ca.pem"]));
    for (args, expected) in [
        (remote(&["amqsbcg", "DEV.QUEUE.1"]), "requires TLS"),
        (remote(&["store", "stat", "--ca", "own/ca.pem"]), "check --ca, --cert and --key"),
        (remote(&["status"]), "this listener requires TLS"),
        (remote(&["status", "--ca", "own/ca.pem"]), "requires a client certificate"),
        (with_client_cert(&["status", "--ca", "other/ca.pem"]), "not signed by a trusted CA"),
    ] {
        let error = expect_refusal(&service, &args);
        assert!(error.contains(expected), "{args:?}: {error}");
    }
    // Without the admin socket, as with an older release, a command connects over TCP and trusts the
    // certificate named in the configuration.
    std::fs::remove_file(service.data().join("admin.sock")).unwrap();
    let local =
        ["status", "--config", "under-test.toml", "--cert", "own/client.pem", "--key", "own/client.key"];
    assert!(run_tool(&service, &local).contains("QM1"));
    std::fs::write(service.folder().join("own/server.pem"), "damaged").unwrap();
    assert!(expect_refusal(&service, &local).contains("pass --ca"));

    let token = std::fs::read_to_string(service.data().join("admin.token")).unwrap();
    let paths = ["/healthz", "/readyz", "/metrics", "/v1/status", "/openapi.json"];
    assert_eq!(paths.map(|path| http_status(monitoring, token.trim(), path, "")), [200, 200, 200, 404, 404]);
}

#[test]
fn array_bodies_are_refused() {
    let service = Service::start(GATEWAY);
    let token = add_operator(&service, "ann", "admin");
    let file: Value = serde_json::from_str(include_str!("../../../gateway/openapi.json")).unwrap();
    for (path, _) in file["paths"].as_object().unwrap().iter().filter(|(_, route)| route["post"].is_object())
    {
        for body in ["[]", " [null,null]", r#"["reload-exits"]"#] {
            assert_eq!(http_status(service.admin(), &token, path, body), 400, "{path} {body}");
        }
    }
}
