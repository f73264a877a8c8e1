//! Runs the command-line tools against a service process. Messages that are put must be retrievable, even
//! after a kill.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::running::ServiceProcess;

const PROGRAM: &str = env!("CARGO_BIN_EXE_mqe-gateway");

/// The service process and its listen address.
struct Service {
    _running: ServiceProcess,
    mq: String,
}

impl Service {
    #[expect(clippy::unwrap_used, reason = "without the service there is nothing to test")]
    fn start(folder: &Path) -> Self {
        let (running, ready_field) = ServiceProcess::start(Command::new(PROGRAM).current_dir(folder), &[]);
        let mq = ready_field("mq");
        let (host, port) = mq.rsplit_once(':').unwrap();
        Self { _running: running, mq: format!("DEV.APP.SVRCONN/TCP/{host}({port})") }
    }

    /// Runs a tool with `input` on its standard input.
    #[expect(clippy::unwrap_used, reason = "without the tool there is nothing to test")]
    fn run_tool(&self, folder: &Path, args: &[&str], input: &str) -> Output {
        let mut child = Command::new(PROGRAM)
            .args(args)
            .current_dir(folder)
            .env_remove("MQE_DATA")
            .env_remove("MQE_ADMIN_TOKEN")
            .env("MQSERVER", &self.mq)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // A tool that exits immediately does not read its input.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        child.wait_with_output().unwrap()
    }

    /// Runs a tool that must succeed, and returns its output.
    fn run_ok(&self, folder: &Path, args: &[&str], input: &str) -> String {
        let output = self.run_tool(folder, args, input);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), errors.as_ref()), (Some(0), ""), "{args:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

#[test]
fn put_and_get_round_trip() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let service = Service::start(folder);
    let put = service.run_ok(folder, &["amqsput", "DEV.QUEUE.1"], "one\n\nthree\r\nfour");
    assert_eq!(put, "put 4 messages to DEV.QUEUE.1\n");
    let first = service.run_ok(folder, &["amqsget", "DEV.QUEUE.1", "--wait", "0", "--count", "1"], "");
    assert_eq!(first, "one\n");
    let rest = service.run_ok(folder, &["amqsget", "DEV.QUEUE.1", "--wait", "0"], "");
    assert_eq!(rest, "\nthree\nfour\n");
    assert_eq!(service.run_ok(folder, &["amqsget", "DEV.QUEUE.1", "--wait", "0"], ""), "");

    std::fs::write(folder.join("data"), b"\xff\x00").unwrap();
    let args =
        ["amqsput", "DEV.QUEUE.2", "--file", "data", "--count", "2", "--reply-to", "DEV.QUEUE.3", "--json"];
    let ids: Vec<serde_json::Value> =
        service.run_ok(folder, &args, "").lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let messages: Vec<serde_json::Value> = service
        .run_ok(folder, &["amqsget", "DEV.QUEUE.2", "--wait", "0", "--json"], "")
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!((ids.len(), messages.len()), (2, 2));
    for (id, message) in ids.iter().zip(&messages) {
        assert_eq!(id["message_id"], message["message_id"]);
        assert_eq!(message["payload_base64"], "/wA=");
        assert_eq!(message["reply_to"], "DEV.QUEUE.3");
    }
}

#[test]
fn persistent_messages_survive_kill() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let service = Service::start(folder);
    let lines: String = (0..50).map(|n| format!("message {n}\n")).collect();
    service.run_ok(folder, &["amqsput", "DEV.QUEUE.1", "--persistent"], &lines);
    drop(service);
    let service = Service::start(folder);
    assert_eq!(service.run_ok(folder, &["amqsget", "DEV.QUEUE.1", "--wait", "0"], ""), lines);
    drop(service);
    let service = Service::start(folder);
    assert_eq!(service.run_ok(folder, &["amqsget", "DEV.QUEUE.1", "--wait", "0"], ""), "");
}

#[test]
fn device_message_appears_in_status() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let service = Service::start(folder);
    let put = service.run_ok(folder, &["amqsput", "ORDERS%DEV00042", "GATE1", "--persistent"], "hello\n");
    assert_eq!(put, "put 1 message to ORDERS%DEV00042 at GATE1\n");
    // The gateway transfers the message asynchronously, so poll for it. The number of attempts serves as the
    // deadline.
    let seen = (0..200).any(|_| {
        let output = service.run_tool(folder, &["devices", "show", "DEV00042", "--json"], "");
        let report: Option<serde_json::Value> = serde_json::from_slice(&output.stdout).ok();
        report.is_some_and(|report| report["waiting"] == 1)
    });
    assert!(seen, "{}", service.run_ok(folder, &["status"], ""));
    assert!(service.run_ok(folder, &["status"], "").contains("no problems found"));
}

#[test]
fn errors_include_reason() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let service = Service::start(folder);
    let check = |args: &[&str], part: &str| {
        let output = service.run_tool(folder, args, "x\n");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{args:?}: {errors}");
        assert!(
            errors.contains(part) && errors.lines().filter(|line| !line.contains(" INFO ")).count() == 1,
            "{args:?}: {part:?} is not in: {errors}"
        );
    };
    check(&["amqsput", "NO.SUCH.QUEUE"], "2085 (MQRC_UNKNOWN_OBJECT_NAME)");
    check(&["amqsget", "NO.SUCH.QUEUE"], "2085 (MQRC_UNKNOWN_OBJECT_NAME)");
    check(&["amqsput", "Q", "NO.SUCH.QMGR"], "2087 (MQRC_UNKNOWN_REMOTE_Q_MGR)");
    let port = service.mq.rsplit_once('(').map(|(_, port)| port).unwrap_or_default();
    check(&["amqsput", "Q", "--connect", &format!("NO.SUCH.CHANNEL/TCP/127.0.0.1({port}")], "2540");
    check(&["amqsput", "Q", "--connect", "A/TCP/127.0.0.1(1)"], "cannot reach 127.0.0.1(1)");
    check(&["run", "--listen-mq", "127.0.0.1:0"], "is in use");
}
