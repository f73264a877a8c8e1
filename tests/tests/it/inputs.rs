//! Input handling in `mqe-gateway` and `device-sim`. Tests every command that reads a user's file with each
//! encoding, line ending and size, and covers untrusted text and slightly wrong input.

use std::fs::{self, File};
use std::process::Command;

use integration_tests::service::{STOP_TIMEOUT, Service};
use integration_tests::tls::Pki;
use integration_tests::tools;
use mq_wire::{QMgrName, Reason};
use mqe::frame::PutOutcome;
use mqe_device::{Device, DeviceOptions, NewPut, text_message};

use crate::{DEVICE_SIM, GATEWAY, run_tool, set_user};

const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// Runs a shell command in the service's folder, and returns whether it succeeded and its combined output.
pub(crate) fn shell(service: &Service, line: &str) -> (bool, String) {
    let functions =
        r#"gw() { "$GATEWAY" "$@"; }; sim() { c=$1; shift; "$SIM" $c --gateway "$DEVICES" "$@"; }"#;
    let output = Command::new("sh")
        .args(["-c", &format!("exec 2>&1; {functions}; {line}")])
        .envs([("GATEWAY", GATEWAY), ("SIM", DEVICE_SIM)])
        .envs([("MQSERVER", service.server("DEV.APP.SVRCONN")), ("DEVICES", service.devices().to_string())])
        .env("MQE_DATA", service.data())
        .env("HOME", service.folder())
        .current_dir(service.folder())
        .output()
        .unwrap();
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

/// Runs a shell command, asserts that its status matches `succeeds` and that its output contains `part`, and
/// returns the output.
#[track_caller]
pub(crate) fn assert_shell(service: &Service, line: &str, succeeds: bool, part: &str) -> String {
    let (succeeded, output) = shell(service, line);
    assert!(succeeded == succeeds && output.contains(part), "{line}: expected {part:?} in\n{output}");
    output
}

struct FileCommand {
    file: &'static str,
    contents: String,
    command: &'static str,
    /// Text that the output must contain when the file is plain UTF-8.
    expected_text: &'static str,
}

/// Starts a service with a user and a device, and returns it with the commands that read a file.
fn file_commands() -> (Service, Vec<FileCommand>) {
    let service = Service::start(GATEWAY);
    let folder = service.folder();
    set_user(&service, "add", "ann", "pässword");
    run_tool(&service, &["operators", "add", "olga", "--role", "admin"]);
    fs::write(folder.join("enrol"), format!("PUMP1 {TOKEN}")).unwrap();
    run_tool(&service, &["devices", "enrol", "--file", "enrol"]);
    let pki = Pki::default();
    let (server, key) = (pki.file("server.pem"), pki.file("server.key"));
    let source =
        format!("[[source]]\nconnect = '{}'\nuser = 'ann'\npassword_file", service.server("DEV.APP.SVRCONN"));
    for (name, text) in [
        ("source", source),
        ("peer", "[[peer]]\nname = 'GATE2'\naddress = '127.0.0.1:1'\nsecret_file".to_owned()),
        ("enrolment", "[devices]\nenrolment_key_file".to_owned()),
        ("cert", "[devices]\ntls = true\n[tls]\nkey_file = 'server.key'\ncert_file".to_owned()),
        ("key", "[devices]\ntls = true\n[tls]\ncert_file = 'server.pem'\nkey_file".to_owned()),
    ] {
        fs::write(folder.join(format!("{name}.toml")), format!("{text} = 'f'\n")).unwrap();
    }
    fs::copy(&server, folder.join("server.pem")).unwrap();
    fs::copy(&key, folder.join("server.key")).unwrap();
    fs::create_dir(folder.join("other")).unwrap();
    fs::copy(service.data().join("endpoints.json"), folder.join("other/endpoints.json")).unwrap();
    let text = |path| fs::read_to_string(path).unwrap();
    let stored = |name| text(service.data().join(name));
    let (port, script) =
        (service.mq().port(), "* Dépôt\nDEFINE QLOCAL(A) +\n  DESCR('é') REPLACE\nDISPLAY QLOCAL(A) DESCR\n");
    let ccdt = format!(
        "{{\"channel\": [\n{{\"name\": \"DEV.APP.SVRCONN\", \"type\": \"clientConnection\",\n\
         \"clientConnection\": {{\"connection\": [{{\"host\": \"127.0.0.1\", \"port\": {port}}}]}}}}]}}\n"
    );
    let (rules, lines, password) = ("* Dépôt\nWAIT(NO)\nACTION(RETRY)\n", "café\nthé\n", "pässword\n");
    let (list, secret) = (format!("Place;Name;Token\nDépôt;PUMP1;{TOKEN}\n"), format!("{TOKEN}\n"));
    let table: Vec<(_, String, _, _)> = vec![
        ("f", "# Dépôt\n[gateway]\nname = 'GATE7'\n".into(), "gw check --config f", "no problems"),
        ("f", script.into(), "gw check --mqsc f", "2 commands, no problems"),
        ("f", script.into(), "gw runmqsc -f f", "DESCR(é)"),
        ("f", script.into(), "gw runmqsc < f", "DESCR(é)"),
        ("f", rules.into(), "MQSERVER= gw runmqdlq --dry-run -f f", "0 dead letters"),
        ("f", rules.into(), "MQSERVER= gw runmqdlq --dry-run < f", "0 dead letters"),
        ("f", list.clone(), "gw devices enrol --dry-run --file f", "1 of 1 token"),
        ("f", list.clone(), "gw groups add g --dry-run --file f", "1 device would be added"),
        (
            "f",
            "name,Région\nPUMP1,north\n".into(),
            "gw groups import --dry-run --file f --group-column région",
            "group north",
        ),
        ("f", list.clone(), "gw devices pause --dry-run --file - < f", "\nPUMP1\n"),
        ("f", lines.into(), "gw amqsput DEV.QUEUE.1 < f && gw amqsget DEV.QUEUE.1 --wait 0 | od -c", "t   h"),
        (
            "f",
            lines.into(),
            "sim push --device DEV1 --to DEV.QUEUE.2 < f && gw amqsget DEV.QUEUE.2 --wait 0 | od -c",
            "t   h",
        ),
        ("f", password.into(), "gw amqsput DEV.QUEUE.3 --user ann --password-file f < /dev/null", "put 0"),
        ("f", ccdt, "gw amqsput DEV.QUEUE.3 --ccdt f < /dev/null", "put 0"),
        ("f", list, "echo a | sim push --device PUMP1 --token-file f --to DEV.QUEUE.3", "1 confirmed"),
        (
            "f",
            secret.clone(),
            "echo a | sim push --device PUMP1 --token-file f --to DEV.QUEUE.3",
            "1 confirmed",
        ),
        ("f", password.into(), "gw check --config source.toml", "no problems"),
        ("f", secret.clone(), "gw check --config peer.toml", "no problems"),
        ("f", secret, "gw check --config enrolment.toml", "no problems"),
        ("f", text(server), "gw check --config cert.toml", "no problems"),
        ("f", text(key), "gw check --config key.toml", "no problems"),
        ("other/users.toml", stored("users.toml"), "gw users list --data other", "ann"),
        ("other/operators.toml", stored("operators.toml"), "gw operators list --data other", "olga"),
        ("other/admin.token", stored("admin.token"), "gw query /devices --data other", "PUMP1"),
        ("f", stored("audit.jsonl"), "gw store replay f --since 2100-01-01T00:00:00Z", "no"),
    ];
    let commands = table
        .into_iter()
        .map(|(file, contents, command, expected_text)| FileCommand {
            file,
            contents,
            command,
            expected_text,
        })
        .collect();
    (service, commands)
}

/// Returns `text` in the encodings and line endings that other systems use, as (name, bytes, cause). If a
/// variant has a cause, a command may refuse it with an error that contains the cause.
fn encoded_variants(text: &str) -> Vec<(&'static str, Vec<u8>, Option<&'static str>)> {
    let (crlf, marked) = (text.replace('\n', "\r\n"), format!("\u{feff}{text}"));
    let utf_16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
    vec![
        ("byte order mark", marked.clone().into(), None),
        ("CRLF and Ctrl-Z", format!("{crlf}\x1a").into(), None),
        ("CR", text.replace('\n', "\r").into(), None),
        ("no last line ending", text.trim_end().into(), None),
        ("UTF-16LE", utf_16(&format!("\u{feff}{crlf}"), u16::to_le_bytes), None),
        ("UTF-16BE", utf_16(&marked, u16::to_be_bytes), None),
        ("UTF-16LE without a mark", utf_16(text, u16::to_le_bytes), None),
        ("UTF-32", marked.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect(), Some("UTF-32")),
        ("Windows-1252", crlf.chars().map(|c| u8::try_from(c).unwrap()).collect(), Some("UTF-8")),
    ]
}

#[test]
fn accepts_all_encodings_and_line_endings() {
    let (service, commands) = file_commands();
    for (number, FileCommand { file, contents, command, expected_text }) in commands.into_iter().enumerate() {
        let path = service.folder().join(file);
        fs::write(&path, &contents).unwrap();
        let expected = assert_shell(&service, command, true, expected_text);
        // Skip Windows-1252 for message input, because message lines are not converted from a code page.
        let forms = encoded_variants(&contents)
            .into_iter()
            .filter(|(form, ..)| !(command.contains("od -c") && *form == "Windows-1252"));
        for (form, bytes, cause) in tools::sample(forms, number, 4) {
            fs::write(&path, bytes).unwrap();
            let (succeeded, output) = shell(&service, command);
            let names_cause = !succeeded && cause.is_some_and(|cause| output.contains(cause));
            assert!(
                names_cause || (succeeded && output == expected),
                "{command}, {form}:\n{output}\nnot:\n{expected}"
            );
        }
    }
}

#[suite::long]
#[test]
fn rejects_oversized_files_with_bounded_memory() {
    let (service, commands) = file_commands();
    let commands = commands.iter().map(|entry| (entry.file, entry.command));
    for (file, command) in commands.chain([("f", "gw amqsput DEV.QUEUE.1 --file f")]) {
        File::create(service.folder().join(file)).unwrap().set_len(4 << 30).unwrap();
        let output =
            assert_shell(&service, &format!("ulimit -v 1000000; {command}"), false, " MiB, the limit for ");
        assert!(output.len() < 1_000, "{command}: {output}");
    }
}

#[suite::long]
#[test]
fn reads_configuration_sized_for_million_devices() {
    let service = Service::prepare(GATEWAY);
    fs::write(service.folder().join("f"), format!("#{}\n", " ".repeat(14_000_000))).unwrap();
    assert_shell(&service, "gw check --config f", true, "no problems");
}

#[test]
fn parse_errors_are_capped_and_hide_secrets() {
    let service = Service::start(GATEWAY);
    fs::write(service.folder().join("f"), format!("a{TOKEN} is,not here\n").repeat(2_000)).unwrap();
    for command in ["check --config f", "check --mqsc f", "runmqdlq -f f", "devices enrol --file f"] {
        let output = assert_shell(&service, &format!("gw {command}"), false, " more\n");
        assert!(output.lines().count() < 50 && !output.to_lowercase().contains(TOKEN), "{command}: {output}");
    }
    let output = assert_shell(&service, "gw runmqsc -e -f f", false, "does not look like MQSC");
    assert!(!output.contains(TOKEN), "{output}");
}

#[test]
fn prints_properties_and_escapes_control_characters() {
    let service = Service::start(GATEWAY);
    let put = "echo hello | gw amqsput DEV.QUEUE.1 --property k=v --count 2 > /dev/null";
    let output = assert_shell(
        &service,
        &format!("{put}; gw amqsget DEV.QUEUE.1 --count 1 --json"),
        true,
        r#""properties":{"k":"v"}"#,
    );
    assert!(output.contains(r#""payload":"hello""#), "{output}");
    assert_shell(&service, "gw amqsget DEV.QUEUE.1 --count 1", true, "--json prints them\nhello\n");
    let define = r#"printf "DEFINE QLOCAL(E) DESCR('\033[2J')\nDISPLAY QLOCAL(E) DESCR\n" | gw runmqsc"#;
    assert!(!assert_shell(&service, define, true, r"DESCR(\u001b[2J)").contains('\x1b'));
    assert!(
        !assert_shell(&service, r#"gw check --config "$(printf 'a\033b')""#, false, r"a\u001bb")
            .contains('\x1b')
    );
}

#[test]
fn typos_are_accepted_or_get_suggestions() {
    let service = Service::start(GATEWAY);
    let config = |text: &str| format!("printf '{text}' > c.toml; gw check --config '~/c.toml'");
    let (unused, mq) = (integration_tests::service::free_address(), service.mq());
    for (line, succeeds, part) in [
        (config(r#"[devices]\nbytes_max = "2 MiB""#), false, "; write 2097152"),
        (config(r"[devices]\nage_seconds_max = 2h"), false, "; write 7200"),
        (config(r#"[devices]\nrequire_token = "yes""#), false, "; write true"),
        (config(r#"[admin]\nlisten = "localhost:9""#), false, r#"; write "127.0.0.1:9""#),
        (config(r#"[store]\ndirectory = "$DATA/mq""#), false, "write the full path"),
        (config(r#"[log]\nformat = "JSON""#), true, "no problems"),
        ("gw check --listen-mq localhost:9".to_owned(), false, "write 127.0.0.1:9"),
        ("gw amqsget DEV.QUEUE.1 --wait 2m".to_owned(), false, "write 120"),
        ("gw amqsget dev.queue.1".to_owned(), false, "did you mean DEV.QUEUE.1?"),
        ("gw devices list --sort WAITING".to_owned(), true, "DEVICE"),
        (
            "echo \"DISPLAY QLOCAL('Dev.Queue.1')\" | gw runmqsc".to_owned(),
            false,
            "Did you mean 'DEV.QUEUE.1'?",
        ),
        (
            format!("echo a | MQSERVER=DEV.APP.SVRCONN/TCP/{unused},{mq} gw amqsput ORDERS%DEV1 GATE1"),
            true,
            "put 1",
        ),
    ] {
        assert_shell(&service, &line, succeeds, part);
    }
    service.wait_until_transferred();
    assert_shell(&service, "sim pull --device DEV1 --wait 0", true, r#""payload":"a""#);
    assert_eq!(shell(&service, "sim pull --device DEV2 --wait 0"), (true, String::new()));
}

#[test]
fn put_with_invalid_property_name_is_refused() {
    let service = Service::start(GATEWAY);
    let outcomes = integration_tests::swarm::runtime().block_on(async {
        let options = DeviceOptions::new(service.devices().to_string(), "DEV1".parse().unwrap());
        let mut device = Device::open(options).await.unwrap();
        for name in ["km/h", "kmh"] {
            let queue = "DEV.QUEUE.1".parse().unwrap();
            let mut message = text_message(queue, b"a".to_vec());
            message.properties.set(name, mqe::fields::Value::Int(9)).unwrap();
            device.put(NewPut { queue, queue_manager: QMgrName::BLANK, message }).await.unwrap();
        }
        device.flush(STOP_TIMEOUT).await.unwrap().outcomes
    });
    let outcomes: Vec<_> = outcomes.into_iter().map(|(_, outcome)| outcome).collect();
    assert_eq!(outcomes, [PutOutcome::Refused(Reason::PROPERTY_NAME_ERROR), PutOutcome::Taken]);
    assert_shell(&service, "gw amqsget DEV.QUEUE.1 --wait 0 --json", true, r#""properties":{"kmh":9}"#);
    assert_shell(&service, "gw devices show dev1", false, "did you mean DEV1?");
}

#[test]
fn ccdt_checks_qmgr_name_except_for_groups() {
    let service = Service::start(GATEWAY);
    let channel = |name: &str| {
        serde_json::json!({
            "name": "DEV.APP.SVRCONN",
            "type": "clientConnection",
            "clientConnection": { "queueManager": name, "connection": [{ "host": "127.0.0.1", "port": service.mq().port() }] },
            "connectionManagement": { "clientWeight": 3 },
        })
    };
    let table = service.folder().join("table.json");
    fs::write(&table, serde_json::json!({ "channel": [channel("BILLING"), channel("QM1")] }).to_string())
        .unwrap();
    for (name, succeeds, text) in
        [("BILLING", false, "2058"), ("*BILLING", true, "clientWeight"), ("QM1", true, "")]
    {
        let mut command = Command::new(GATEWAY);
        let output = command
            .args(["amqsput", "DEV.QUEUE.1", "--ccdt-qmgr", name, "--ccdt"])
            .arg(&table)
            .output()
            .unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success() == succeeds && errors.contains(text), "{name}: {errors}");
    }

    let source = format!(
        "[[source]]\nname = 'hq'\nccdt_file = {table:?}\nqueue_manager = '*BILLING'\nsync_queue = ''"
    );
    let mut gateway = Service::prepare(GATEWAY).with_config(&source);
    gateway.restart();
    integration_tests::wait::until("a connection", std::time::Duration::from_secs(60), || {
        (gateway.source("remote")["queue_manager"] == "QM1").then_some(())
    });
}

#[test]
fn runmqsc_retypes_system_queue_and_rejects_yaml() {
    let mut service = Service::start(GATEWAY);
    for _ in 0..2 {
        service.mqsc("DEFINE QLOCAL('SYSTEM.REST.REPLY.QUEUE') MAXDEPTH(7) REPLACE");
        service.stop().assert_success();
        service.restart();
        assert!(service.mqsc("DISPLAY QLOCAL(SYSTEM.REST.REPLY.QUEUE) MAXDEPTH").contains("MAXDEPTH(7)"));
    }
    fs::write(
        service.folder().join("map"),
        "# objects\nkind: ConfigMap\ndata:\n  a.mqsc: |\n    DEFINE QLOCAL(A)\n",
    )
    .unwrap();
    let refusal = crate::command(&service, &["runmqsc", "-f", "map"]);
    assert!(!refusal.status.success() && String::from_utf8_lossy(&refusal.stderr).contains("is YAML"));
}
