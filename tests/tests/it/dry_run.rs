//! Dry runs predict the result of the real command, and commands without a name argument ask for
//! confirmation.

use std::io::Write;
use std::process::{Command, Stdio};

use integration_tests::frames::FrameClient;
use integration_tests::linked::app;
use integration_tests::service::Service;
use integration_tests::tools;
use mqe::{Incarnation, SessionId};
use pretty_assertions::assert_eq;

use crate::mqtt::{send, start};
use crate::{GATEWAY, command, run_tool};

/// Starts a service with the devices A, B and C, and with messages parked for X and Y. One of A's messages is
/// in doubt.
fn start_fleet() -> Service {
    let service = start("[devices]\nonboarding = 'listed'\nlisted = ['A', 'B', 'C']");
    for (name, count) in [("A", 3), ("B", 2), ("X", 2), ("Y", 1)] {
        send(&service, name, &vec!["m"; count]);
    }
    FrameClient::connect(service.devices(), "A", Incarnation(0), SessionId(0)).get(1);
    service
}

/// Returns the exit status, and the standard output followed by the standard error.
fn run(service: &Service, line: &str) -> (Option<i32>, String) {
    let output = command(service, &line.split(' ').collect::<Vec<_>>());
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn state_snapshot(service: &Service) -> Vec<String> {
    let devices: serde_json::Value = serde_json::from_str(&service.get("/devices").1).unwrap();
    let fields = ["name", "state", "credential", "paused", "waiting", "in_doubt"];
    let devices = devices["items"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|device| fields.map(|field| device[field].to_string()));
    devices.chain([service.get("/park").1]).collect()
}

#[test]
fn dry_run_predicts_status_and_counts() {
    let service = start_fleet();
    let listed: serde_json::Value =
        serde_json::from_str(&run_tool(&service, &["messages", "A", "--json"])).unwrap();
    let remove_in_doubt = format!("messages A --remove {}", listed[0]["id"].as_str().unwrap());
    let forced = format!("{remove_in_doubt} --force");
    for (line, status, text) in [
        ("devices remove A", 1, "3 messages"),
        ("devices remove A --mode purge", 1, "has not confirmed"),
        ("devices revoke NOPE", 1, "NOPE"),
        ("devices reset B NOPE", 1, "1 of 2 devices"),
        ("devices rotate NOPE", 1, "NOPE"),
        ("devices move B --to GATE9", 1, "GATE9"),
        ("devices move B --abandon", 1, "B"),
        ("devices move B --adopt", 1, "not held by an unfinished move"),
        ("sources drop local 1-1", 1, "has no entry"),
        ("sources stop nope", 1, "unknown source"),
        ("accept-clock", 1, "has not jumped"),
        ("park purge A", 1, "nothing is parked"),
        ("messages A --remove 9-9", 1, "has no message"),
        (&remove_in_doubt, 1, "use --force"),
        ("devices purge A", 0, "2 messages ("),
        (&forced, 0, "by force"),
        ("devices remove B --mode return", 0, "its 2 messages"),
        ("devices revoke C", 0, "revoked"),
        ("devices enrol C", 1, "is revoked"),
        ("park release X", 0, "2 messages waiting"),
        ("park purge", 0, "1 message for device Y"),
        ("park purge Y", 1, "nothing is parked"),
        ("park release Y", 1, "nothing is parked"),
        ("devices rotate A --out missing/tokens", 1, "cannot create"),
    ] {
        let before = state_snapshot(&service);
        let predicted = run(&service, &format!("{line} --dry-run"));
        assert_eq!(state_snapshot(&service), before, "{line}");
        for (code, output) in [predicted, run(&service, line)] {
            assert!(code == Some(status) && output.contains(text), "{line}: {code:?} {output}");
        }
        // The removal completes in the background, so wait for it.
        if line.ends_with("return") {
            crate::mqtt::dead_letters(&service, 2);
            integration_tests::wait::until("the removal", std::time::Duration::from_secs(60), || {
                service.device("B").is_none().then_some(())
            });
        }
    }
}

#[test]
fn dry_run_predicts_account_removal() {
    let service = start_fleet();
    let password = service.folder().join("password");
    std::fs::write(&password, "a long password").unwrap();
    run_tool(&service, &["users", "add", "ann", "--password-file", password.to_str().unwrap()]);
    run_tool(&service, &["operators", "add", "ann", "--role", "admin"]);
    for (noun, warning) in [("users", "the last user"), ("operators", "")] {
        for (line, status, text) in [
            ("remove anne --dry-run", 1, "not found"),
            ("remove ann --dry-run", 0, "ann would be removed"),
            ("remove ann --dry-run", 0, warning),
            ("remove ann", 0, warning),
            ("remove ann --dry-run", 1, "not found"),
        ] {
            let (code, output) = run(&service, &format!("{noun} {line}"));
            assert!(code == Some(status) && output.contains(text), "{noun} {line}: {code:?} {output}");
        }
    }
}

#[test]
fn dry_run_lists_names_without_service() {
    let mut service = start_fleet();
    assert_eq!(run_tool(&service, &["devices", "disable", "A", "C", "--dry-run"]), "A\nC\n");
    service.stop();
    let (code, output) = run(&service, "devices disable A C --dry-run");
    assert!(code == Some(0) && output.starts_with("A\nC\nwarning: only the list was checked"), "{output}");
}

#[suite::tools]
#[test]
fn unscoped_commands_prompt_on_terminal() {
    let script = tools::program("script");
    let service = start_fleet();
    let on_terminal = |line: &str, typed: &str| {
        let line = format!("'{GATEWAY}' {line} --data '{}'", service.data().display());
        let mut script = Command::new(&script);
        script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut input = child.stdin.take().unwrap();
        input.write_all(typed.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    };
    let before = state_snapshot(&service);
    for (line, effect) in [
        ("park purge", "2 messages for device X would be purged"),
        ("park release", "device Y would be added"),
        ("sources stop", "would be stopped"),
    ] {
        let (succeeded, output) = on_terminal(line, "\n");
        assert!(!succeeded && output.contains(effect) && output.contains("cancelled"), "{output}");
    }
    let (succeeded, output) = on_terminal("2>/dev/null park purge", "\n");
    assert!(!succeeded && output.contains("Continue?"), "{output}");
    assert_eq!(state_snapshot(&service), before);
    let (succeeded, output) = on_terminal("park purge X", "");
    assert!(succeeded && !output.contains("Continue"), "{output}");
    assert!(on_terminal("park purge", "y\n").0 && on_terminal("sources pause --yes", "").0);
    assert_eq!(service.get("/park").1, "[]");
}

#[test]
fn warns_about_unusable_device() {
    let service = start("[devices]\nonboarding = 'listed'\nrequire_token = true");
    app(&service).put_one("ORDERS%NEW", "GATE1", "m").unwrap();
    service.wait_until_transferred();
    for line in ["park release NEW", "devices add OTHER", "devices show NEW"] {
        let (_, output) = run(&service, line);
        assert!(output.contains("has no token") && output.contains("devices enrol"), "{line}: {output}");
    }
    for (length, warning) in [(48, "too long"), (40, "only 7 characters")] {
        assert!(run(&service, &format!("devices enrol {}", "N".repeat(length))).1.contains(warning));
    }
    assert!(!run(&service, "devices enrol SHORT").1.contains("warning"));
}
