//! The way to a first secured device: the manual's six steps, the printed client commands, and the renewal of
//! the trial certificate.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use integration_tests::process::{self, Process};
use integration_tests::service::{Service, free_address};
use integration_tests::tools;
use mqe_tls::issue::Authority;
use serde_json::{Value, json};

use crate::production::shell;
use crate::{DEVICE_SIM, GATEWAY, expect_refusal, run_tool};

const FIRST_DEVICE: &str = include_str!("../../../gateway/docs/guide/first-device.md");
const CERTIFICATES: &str = include_str!("../../../gateway/docs/guide/certificates.md");
/// The abbreviated token in the manual.
const TOKEN: &str = "3f9c1e...";
const TLS: &str = "[tls]\ncert_file = 'tls/server.pem'\nkey_file = 'tls/server.key'\n[devices]\ntls = true\n";

/// Stand-ins for the package and systemd. The configuration is checked as written, and then moved to free
/// loopback ports.
const PRELUDE: &str = r#"
exec 2>&1; trap 'kill $(jobs -p) 2> /dev/null || true; wait' EXIT
export MQE_SYSTEM_CONFIG=$PWD/etc/mqe-gateway.toml no_proxy='*'
sudo() { "$@"; }
mqe-gateway() { "$G" "$@"; }
device-sim() { "$D" "$@" --limit 1; }
mosquitto_sub() { command mosquitto_sub "$@" -C 1; }
systemctl() {
  sed -i "s|/var/lib/mqe-gateway|$PWD/data|" etc/mqe-gateway.toml
  "$G" check
  sed -i -E "s/0\.0\.0\.0/127.0.0.1/; s/:(1414|7414|941.)/:0/; s/:8883/:$PORT/" etc/mqe-gateway.toml
  "$G" run --config "$MQE_SYSTEM_CONFIG" > gateway.log 2>&1 &
  "$G" status --wait 60
}
"#;

fn blocks<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    page.split("```")
        .skip(1)
        .step_by(2)
        .filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n'))
        .collect()
}

#[track_caller]
fn run(folder: &Path, script: &str) -> String {
    // `timeout` stops the whole process group, background services included.
    let mut command = Command::new("timeout");
    command.args(["120", "bash", "-euo", "pipefail", "-c", &format!("{PRELUDE}{script}")]);
    command.current_dir(folder).env("G", GATEWAY).env("D", DEVICE_SIM);
    let output = Process::run("steps", command, folder, Duration::from_secs(150));
    assert!(output.status.success(), "{script}\n{}", output.stdout);
    output.stdout
}

#[suite::tools]
#[test]
fn six_steps_deliver_and_survive_renewal() {
    tools::require_programs(&["mosquitto_sub"]);
    tools::require_python_modules("paho.mqtt");
    let (folder, port) = (process::folder(), free_address().port().to_string());
    let localize = |text: &str| {
        let etc = folder.path().canonicalize().unwrap().join("etc");
        let text = text.replace("gate.example.com", "127.0.0.1").replace("8883", &port);
        text.replace("/etc/mqe-gateway", etc.to_str().unwrap())
    };
    let [_install, init, start, enrol, send, reply] = blocks(FIRST_DEVICE, "sh")[..] else {
        panic!("expected five steps before the pasted command, and the reply example");
    };
    std::fs::write(folder.path().join("device.py"), localize(blocks(FIRST_DEVICE, "python")[0])).unwrap();
    let renew = blocks(CERTIFICATES, "sh")[..2].concat();
    let reply =
        reply.replace(TOKEN, "$(head -1 screen | cut -d' ' -f2)").replace("python3", "/usr/bin/python3");
    let steps = format!(
        "PORT=8883\n{init}{start}({enrol}) 2>&1 | tee screen\n{send}source <(sed -n '/^echo/,$p' screen)\n{renew}{reply}"
    );
    let output = run(folder.path(), &localize(&steps));
    let shown = localize(&blocks(FIRST_DEVICE, "text").concat()).replace(TOKEN, "...");
    shown.lines().flat_map(|line| line.split("...")).fold(output.as_str(), |rest, part| {
        rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing in:\n{output}")).1
    });
    assert!(output.contains("the service has loaded it"), "{output}");
}

#[suite::tools]
#[test]
fn command_of_every_listener_receives() {
    tools::require_programs(&["mosquitto_sub", "curl"]);
    let mut config = format!(
        "{TLS}[[class]]\nname = 'tills'\npattern = 'T*'\nqos_min = 2\ndeliver = [\"* -> it's $x/{{id}}/{{queue}}\"]\n"
    );
    let mutual = "tls = true\nrequire_certificate = true\nclient_ca_file = 'tls/ca.pem'";
    let listeners = [
        ("mqtt", "identity = 'user-name'"),
        ("mqtt", mutual),
        ("http", "tls = true"),
        ("http", mutual),
        ("native", mutual),
    ];
    for (number, (protocol, keys)) in listeners.iter().enumerate() {
        config += &format!(
            "[[listener]]\nname = 'l{number}'\nlisten = '127.0.0.1:0'\nprotocol = '{protocol}'\n{keys}\n"
        );
    }
    let mut service = Service::prepare(GATEWAY).with_config(&config);
    run(service.folder(), "$G certificates create tls --device=T:{0..5}; cp tls/T* .");
    service.restart();
    let details = |id: &str| -> Value {
        serde_json::from_str(&service.get(&format!("/devices/{id}/connection")).1).unwrap()
    };
    for number in 0..=listeners.len() {
        let id = format!("T:{number}");
        let (line, report) = (run_tool(&service, &["devices", "enrol", &id]), details(&id));
        let [ca_file, ca, command] =
            [&report["ca_file"], &report["ca_pem"], &report["endpoints"][number]["command"]]
                .map(|text| text.as_str().unwrap());
        std::fs::write(service.folder().join(ca_file), ca).unwrap();
        let (token, data) = (line.split(' ').nth(1).unwrap(), service.data());
        let script =
            format!("TOKEN={token}echo hello | $G send {id} A/B --data {data:?} > /dev/null; {command}");
        assert!(run(service.folder(), &script).contains("hello"), "{command}");
    }
    assert_eq!(details("T:0")["subscriptions"], json!([{ "filter": "it's $x/T:0/#", "qos": 2 }]));
    assert_eq!(details("T:0")["mqtt_version"], "3.1.1");
}

#[test]
fn captured_token_stays_out_of_the_command() {
    let service = Service::start(GATEWAY);
    for (line, word) in [("enrol A > 'a b'", "\"$TOKEN\""), ("rotate A --out 'a b'", "/a b')\"")] {
        let script = format!("export MQE_DATA={:?}; $G devices {line}; cat 'a b'; rm 'a b'", service.data());
        let output = shell(service.folder(), &script).assert_success();
        let token = output.stdout.trim().strip_prefix("A ").unwrap();
        assert!(output.stderr.contains(word) && !output.stderr.contains(token), "{}", output.stderr);
    }
}

#[test]
fn renewal_needs_the_right_ca_and_ends_expiry() {
    let mut service = Service::prepare(GATEWAY).with_config(TLS);
    let tls = service.folder().join("tls");
    let names = ["localhost", "192.0.2.7", "*.example.com"].map(str::to_owned);
    Authority::create_with_key_file(&tls).unwrap().issue("server", "localhost", names.into(), -1).unwrap();
    service.restart();
    assert!(service.problems().contains("`mqe-gateway certificates renew`"));

    let read = || ["server.pem", "server.key", "ca.pem"].map(|name| std::fs::read(tls.join(name)).unwrap());
    let renew = |options: &[&'static str]| {
        [&["certificates", "renew", "--config", "under-test.toml"], options].concat()
    };
    let before = read();
    std::fs::rename(tls.join("ca.key"), tls.with_file_name("offline.key")).unwrap();
    for (options, refusal) in [
        (&[][..], "ca.key does not exist; if it is elsewhere, pass --ca-key"),
        (&["--ca-key", "tls/server.key"], "key of CN=mqe-gateway trial CA"),
        (&["--host", "gate:8883"], "without a port"),
    ] {
        let error = expect_refusal(&service, &renew(options));
        assert!(error.contains(refusal), "{error}");
    }
    run_tool(&service, &renew(&["--ca-key", "offline.key", "--dry-run"]));
    assert!(read() == before);

    let output = run_tool(&service, &renew(&["--ca-key", "offline.key", "--host", "::1"]));
    assert!(output.contains("for localhost, 192.0.2.7, *.example.com, ::1\n"), "{output}");
    assert!(read()[1..] == before[1..] && !service.problems().contains("certificate"));
}

#[suite::tools]
#[test]
fn renewal_satisfies_openssl_and_refuses_another_issuer() {
    tools::require_programs(&["openssl"]);
    let mut service = Service::prepare(GATEWAY).with_config(TLS);
    let tls = service.folder().join("tls");
    let names = vec!["localhost".to_owned()];
    Authority::create_with_key_file(&tls).unwrap().issue("server", "localhost", names, -1).unwrap();
    service.restart();

    let renew = ["certificates", "renew", "--config", "under-test.toml"];
    run_tool(&service, &renew);
    run(
        &tls,
        "openssl verify -CAfile ca.pem server.pem; openssl req -x509 -key server.key -subj /CN=Other -out server.pem",
    );
    assert!(expect_refusal(&service, &renew).contains("issued by CN=Other, not by the trial CA"));
}
