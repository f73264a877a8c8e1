//! Tests of the output and exit status of `mqe-gateway check` and `init`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

/// Runs the program in `folder`, without the gateway's environment variables.
#[expect(clippy::unwrap_used, reason = "without the program there is nothing to test")]
fn program(folder: &Path, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_mqe-gateway"))
        .args(args)
        .current_dir(folder)
        .env_remove("MQE_DATA")
        .env_remove("MQSERVER")
        .env_remove("MQE_ADMIN_TOKEN")
        .output()
        .unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn reports_all_errors_with_locations() {
    let folder = tempfile::tempdir().unwrap();
    let config = "[queue_manager]\nmqsc = [\"broken.mqsc\", \"missing.mqsc\"]\n\n[devices]\npattren = \"DEV*\"\n\
                  heartbeat_seconds = 0\n\n[[exit]]\nkind = \"destination-rewrit\"\n";
    fs::write(folder.path().join("broken.toml"), config).unwrap();
    let script = "* A script\nDEFINE QLOCAL(A) MAXDEPTH(ten)\nDEFNE QLOCAL(B)\nDEFINE QLOCAL('C D')\n";
    fs::write(folder.path().join("broken.mqsc"), script).unwrap();

    let output = program(folder.path(), &["check", "--config", "broken.toml"]);
    assert_eq!(output.status.code(), Some(1));
    let errors = text(&output.stderr);
    for part in [
        "mqe-gateway: broken.toml:5:1: unknown key `pattren` in [devices], did you mean `pattern`?\n",
        "mqe-gateway: broken.toml:6:21: [devices] heartbeat_seconds: 0 is out of range: must be from 1 \
         to 3600\n",
        "unknown kind \"destination-rewrit\"",
        "did you mean `destination-rewrite`?\n",
        "mqe-gateway: broken.mqsc:2:",
        "mqe-gateway: broken.mqsc:3:1: AMQ8405: ",
        "mqe-gateway: broken.mqsc:4:",
        "mqe-gateway: cannot read the script missing.mqsc: ",
    ] {
        assert!(errors.contains(part), "{part:?} is not in:\n{errors}");
    }
    let files: Vec<_> =
        fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(files.len(), 2, "check created files: {files:?}");
}

#[test]
fn reports_problems_as_json() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("mqe-gateway.toml"), "[log]\nformat = 1\n").unwrap();
    let output = program(folder.path(), &["check", "--json"]);
    assert_eq!(output.status.code(), Some(1));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let problem = &report["problems"][0];
    assert_eq!(problem["file"], "mqe-gateway.toml");
    assert_eq!((problem["line"].as_u64(), problem["column"].as_u64()), (Some(2), Some(10)));
}

#[test]
fn init_writes_valid_files_without_overwriting() {
    let folder = tempfile::tempdir().unwrap();
    let output = program(folder.path(), &["init", "new"]);
    assert_eq!((output.status.code(), text(&output.stderr)), (Some(0), String::new()));
    assert_eq!(text(&output.stdout), "wrote new/mqe-gateway.toml\nwrote new/objects.mqsc\n");

    let new = folder.path().join("new");
    let output = program(&new, &["check", "--mqsc", "objects.mqsc"]);
    assert_eq!((output.status.code(), text(&output.stderr)), (Some(0), String::new()));
    let out = text(&output.stdout);
    assert!(
        out.contains("mqe-gateway.toml: no problems found\nobjects.mqsc: 3 commands, no problems found\n"),
        "{out}"
    );

    fs::remove_file(new.join("mqe-gateway.toml")).unwrap();
    fs::write(new.join("objects.mqsc"), "* mine\n").unwrap();
    let output = program(folder.path(), &["init", "new"]);
    assert_eq!(output.status.code(), Some(1));
    let errors = text(&output.stderr);
    assert!(errors.starts_with("mqe-gateway: new/objects.mqsc already exists"), "{errors}");
    assert_eq!(fs::read_to_string(new.join("objects.mqsc")).unwrap(), "* mine\n");
    assert!(!new.join("mqe-gateway.toml").exists());
}

#[test]
fn exit_status_distinguishes_usage_errors() {
    let folder = tempfile::tempdir().unwrap();
    let check = |args: &[&str], status: i32, part: &str| {
        let output = program(folder.path(), args);
        let errors = text(&output.stderr);
        assert_eq!(output.status.code(), Some(status), "{args:?}: {errors}");
        assert!(errors.contains(part), "{args:?}: {part:?} is not in: {errors}");
        if status == 1 {
            assert_eq!(errors.lines().count(), 1, "one line: {errors}");
        }
    };
    check(&[], 2, "Usage");
    check(&["ruin"], 2, "run");
    check(&["run", "--listen-mq", "here"], 2, "--listen-mq");
    check(&["run", "--config", "missing.toml"], 1, "cannot read the configuration missing.toml");
    check(&["run", "--listen-mq", "0.0.0.0:0"], 1, "--insecure");
    check(&["status"], 1, "no admin token in mqe-data/admin.token");
    check(&["mqrc", "MQRC_NOT_AUTHORISED"], 1, "did you mean `NOT_AUTHORIZED`?");
    check(&["amqsput", "Q", "--connect", "nonsense"], 1, "CHANNEL/TCP/host(port)");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "a failed command created files");
}
