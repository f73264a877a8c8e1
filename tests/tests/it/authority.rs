//! Tests authentication and authorisation as they are set up in practice: users with passwords, IBM's
//! classes, the gateway's tools, and listeners that other hosts can reach. The authorisation decisions are
//! tested in `tests/cases/authority`.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use integration_tests::mq::Mq;
use integration_tests::service::{Service, free_address};
use integration_tests::wait;
use mq_client::{ConnectOptions, Password};
use mq_wire::Reason;
use pretty_assertions::assert_eq;

use crate::interop::java;
use crate::{GATEWAY, run_tool};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A password that must appear only in requests, and never in files or logs.
const SECRET: &str = "correct-horse-battery";

/// Runs a `users` subcommand, with the password in the environment.
fn users(data: &Path, args: &[&str]) -> Output {
    let mut command = Command::new(GATEWAY);
    command.arg("users").args(args).arg("--data").arg(data).env("MQ_PASSWORD", SECRET);
    command.output().unwrap()
}

#[track_caller]
fn add_user(data: &Path, user: &str, extra: &[&str]) {
    let output = users(data, &[&["add", user], extra].concat());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Lets ann and bob use the queue WHO, and removes the delay after a failed login. The user adam is an
/// administrator.
const RULES: &str = "DEFINE QLOCAL(WHO)\n\
    DEFINE CHANNEL(PEOPLE) CHLTYPE(SVRCONN)\n\
    ALTER AUTHINFO(DEV.AUTHINFO) AUTHTYPE(IDPWOS) FAILDLAY(0)\n\
    SET AUTHREC OBJTYPE(QMGR) GROUP('people') AUTHADD(CONNECT,INQ)\n\
    SET AUTHREC PROFILE(WHO) OBJTYPE(QUEUE) GROUP('people') AUTHADD(PUT,GET)\n";

fn service(extra: &str) -> Service {
    let service = Service::prepare(GATEWAY);
    add_user(&service.data(), "ann", &["--group", "people"]);
    add_user(&service.data(), "bob", &["--group", "people"]);
    add_user(&service.data(), "adam", &["--group", "mqm"]);
    let script = service.folder().join("rules.mqsc");
    std::fs::write(&script, format!("{RULES}{extra}")).unwrap();
    let mut service = service.with_args(&["--mqsc", &script.display().to_string()]);
    service.restart();
    service
}

fn options(address: &str, channel: &str, user: &str, password: &str) -> ConnectOptions {
    let mut options = ConnectOptions::parse(&format!("{channel}/TCP/{address}")).unwrap();
    options.user = user.to_owned();
    options.password = (!password.is_empty()).then(|| Password::new(password));
    options
}

/// Asserts that none of the service's files, including its log, contains the password.
#[track_caller]
fn assert_no_secret(service: &Service) {
    let mut folders = vec![service.folder().to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.is_file() {
                let bytes = std::fs::read(&path).unwrap();
                let found = bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes());
                assert!(!found, "{} has a password in it", path.display());
            }
        }
    }
}

#[suite::java]
#[test]
fn ibm_classes_log_in_with_both_modes() {
    let java = java();
    let service = service("");
    let cases = [
        // MQCSP, and compatibility mode with its short passwords.
        ("PEOPLE", "ann", SECRET, "csp", "ann"),
        ("PEOPLE", "ann", "wrong", "csp", "2035"),
        ("PEOPLE", "ann", "wrong", "compat", "2035"),
        ("PEOPLE", "eve", SECRET, "csp", "2035"),
        ("DEV.ADMIN.SVRCONN", "eve", "short", "compat", "2035"),
        // Some clients send only the first 12 characters.
        ("PEOPLE", "ann", &SECRET[..12], "compat", "2035"),
        ("PEOPLE", "ann", "-", "csp", "ann"),
        ("DEV.APP.SVRCONN", "ann", SECRET, "csp", "app"),
        ("DEV.APP.SVRCONN", "ann", "wrong", "csp", "2035"),
        ("DEV.APP.SVRCONN", "-", "-", "csp", "app"),
        ("DEV.ADMIN.SVRCONN", "-", "-", "compat", "mqm"),
        ("SYSTEM.DEF.SVRCONN", "adam", SECRET, "csp", "2035"),
    ];
    let case_args =
        cases.iter().flat_map(|(channel, user, password, mode, _)| [channel, user, password, mode]);
    let port = service.mq().port().to_string();
    let args: Vec<String> = std::iter::once(port).chain(case_args.map(|word| (*word).to_owned())).collect();
    let finished = java.run("Login", &args, service.folder(), TIMEOUT).assert_success();
    let found: Vec<&str> = finished.stdout.lines().collect();
    let expected: Vec<&str> = cases.iter().map(|case| case.4).collect();
    assert_eq!(found, expected, "{}", service.log());
    service.wait_until_logged("may have shortened the password");
    assert_no_secret(&service);
}

#[test]
fn tools_authenticate_and_denial_logs_fix() {
    let service = service("");
    let run = |args: &[&str], password: &str| {
        let mut command = Command::new(GATEWAY);
        command.args(args).args(["--connect", &service.server("PEOPLE")]).env("MQ_PASSWORD", password);
        command
            .current_dir(service.folder())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // A client that is refused may exit before it reads its input.
        let _ = child.stdin.take().unwrap().write_all(b"hello\n");
        child.wait_with_output().unwrap()
    };
    assert!(run(&["amqsput", "WHO", "--user", "ann"], SECRET).status.success());
    let output = run(&["amqsget", "WHO", "--wait", "0", "--user", "bob"], SECRET);
    assert_eq!(String::from_utf8_lossy(&output.stdout), "hello\n");
    let bad_login = run(&["amqsput", "WHO", "--user", "ann"], "guess");
    assert!(!bad_login.status.success() && String::from_utf8_lossy(&bad_login.stderr).contains("2035"));
    assert!(service.log().contains("the password is wrong"), "{}", service.log());

    // Run the command that the log suggests, after which the put succeeds.
    let refused = run(&["amqsput", "DEV.QUEUE.1", "--user", "ann"], SECRET);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("2035"));
    let log = service.log();
    let line = log
        .lines()
        .find(|line| line.contains("may not open queue DEV.QUEUE.1"))
        .expect("the refusal is logged");
    let (_, remedy) = line.split_once("to allow it: ").unwrap();
    run_mqsc(&service, remedy);
    assert!(run(&["amqsput", "DEV.QUEUE.1", "--user", "ann"], SECRET).status.success());

    // Changes to users take effect on the next connection.
    assert!(users(&service.data(), &["remove", "ann"]).status.success());
    assert_eq!(run_tool(&service, &["users", "list"]), "USER  GROUPS\nadam  mqm\nbob   people\n");
    assert!(!run(&["amqsput", "WHO", "--user", "ann"], SECRET).status.success());
    assert_no_secret(&service);
}

#[track_caller]
fn run_mqsc(service: &Service, command: &str) -> String {
    let file = service.folder().join("command.mqsc");
    std::fs::write(&file, format!("{command}\n")).unwrap();
    run_tool(service, &["runmqsc", "-f", &file.display().to_string()])
}

#[test]
fn public_listener_requires_credentials() {
    let port = free_address().port();
    let service = service(&format!(
        "DEFINE LISTENER(OPEN) TRPTYPE(TCP) IPADDR('0.0.0.0') PORT({port})\nSTART LISTENER(OPEN)\n"
    ));
    let address = format!("127.0.0.1({port})");
    let log_in = |channel: &str, user: &str, password: &str| {
        let options = options(&address, channel, user, password);
        let connected = wait::until("the listener", TIMEOUT, || match Mq::connect(&options) {
            Err(error) if error.reason() == Reason::HOST_NOT_AVAILABLE => None,
            connected => Some(connected),
        });
        connected.map(|_| ()).map_err(|error| error.reason())
    };
    for channel in ["DEV.APP.SVRCONN", "DEV.ADMIN.SVRCONN", "PEOPLE"] {
        assert_eq!(log_in(channel, "", ""), Err(Reason::NOT_AUTHORIZED), "{channel}");
        assert_eq!(log_in(channel, "ann", "guess"), Err(Reason::NOT_AUTHORIZED), "{channel}");
        assert_eq!(log_in(channel, "ann", SECRET), Ok(()), "{channel}");
    }
    // The loopback listener still accepts connections without credentials.
    Mq::connect(&service.connect_options("DEV.APP.SVRCONN")).unwrap();
}

/// A production gateway relies on this when it starts without users.
#[test]
fn public_listener_without_users_refuses_every_password() {
    let (service, port) = (Service::start(GATEWAY), free_address().port());
    run_mqsc(
        &service,
        &format!("DEFINE LISTENER(OPEN) TRPTYPE(TCP) IPADDR('0.0.0.0') PORT({port})\nSTART LISTENER(OPEN)"),
    );
    for (user, password) in [("", ""), ("app", "guess"), ("mqm", "guess")] {
        let options = options(&format!("127.0.0.1({port})"), "DEV.APP.SVRCONN", user, password);
        let refusal = wait::until("the listener", TIMEOUT, || {
            let reason = Mq::connect(&options).err().map(|error| error.reason());
            (reason != Some(Reason::HOST_NOT_AVAILABLE)).then_some(reason)
        });
        assert_eq!(refusal, Some(Reason::NOT_AUTHORIZED), "{user}");
    }
}
