//! The reports of `device-sim`, and its resilience to an unwritable standard error.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use integration_tests::mq::Mq;
use integration_tests::service::Service;
use integration_tests::wait;
use serde_json::Value;

use crate::{DEVICE_SIM, GATEWAY};

const TIMEOUT: Duration = Duration::from_secs(60);

fn simulator(service: &Service, args: &[&str]) -> Command {
    let mut command = Command::new(DEVICE_SIM);
    command.args(args).args(["--gateway", &service.devices().to_string()]).current_dir(service.folder());
    command
}

#[test]
fn fleet_reports_despite_unwritable_stderr() {
    let service = Service::start(GATEWAY);
    let closed = std::io::pipe().unwrap().1;
    let full = File::options().write(true).open("/dev/full").unwrap();
    let (mut unread, _reader) = UnixStream::pair().unwrap();
    unread.set_nonblocking(true).unwrap();
    while unread.write(&[0; 1024]).is_ok() {}
    unread.set_nonblocking(false).unwrap();
    let server = service.server("DEV.APP.SVRCONN");
    for stderr in [Stdio::from(closed), full.into(), OwnedFd::from(unread).into()] {
        let args = ["fleet", "--devices", "3", "--messages", "1", "--mq", &server, "--report", "fleet.json"];
        let mut command = simulator(&service, &args);
        let mut fleet =
            command.env("RUST_LOG", "trace").stdout(Stdio::null()).stderr(stderr).spawn().unwrap();
        assert!(wait::until("the fleet exits", TIMEOUT, || fleet.try_wait().unwrap()).success());
        let report = std::fs::read(service.folder().join("fleet.json")).unwrap();
        let report: Value = serde_json::from_slice(&report).unwrap();
        let connects = &report["connect_latency"];
        assert!(
            connects["count"].as_u64() >= Some(3) && connects["p99_ms"].as_f64() > Some(0.0),
            "{report:#}"
        );
        assert_eq!(report["exact"], true);
    }
}

#[test]
fn pull_reports_reconnection() {
    let mut service = Service::start(GATEWAY);
    let put = |service: &Service| {
        let mut app = Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
        app.put_one("ORDERS%DEV1", "GATE1", "order").unwrap();
    };
    put(&service);
    let mut command = simulator(&service, &["pull", "--device", "DEV1", "--max", "2", "--wait", "30"]);
    let mut pull = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    BufReader::new(pull.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
    service.kill();
    service.restart();
    put(&service);
    let stderr = String::from_utf8(pull.wait_with_output().unwrap().stderr).unwrap();
    assert!(stderr.contains("lost the connection to the gateway, reconnecting: "), "{stderr}");
    assert!(stderr.contains("reconnected to the gateway"), "{stderr}");
}

#[test]
fn fleet_stays_connected_when_queues_fill() {
    let service = Service::start(GATEWAY);
    for queue in ["GATE1", "DEV.QUEUE.1"] {
        service.mqsc(&format!("ALTER QLOCAL({queue}) MAXDEPTH(25)"));
    }
    let server = service.server("DEV.APP.SVRCONN");
    let args = ["fleet", "--devices", "20", "--unit", "10", "--direction", "both", "--mq", &server, "--json"];
    let output = simulator(&service, &args).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["exact"], true, "{report:#}");
    assert!(report.to_string().contains("\"mq_connections_lost\":0"), "{report:#}");
}
