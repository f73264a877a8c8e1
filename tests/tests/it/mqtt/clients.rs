//! Third-party clients acting as devices: mosquitto's clients, Paho for Python, MQTT.js over WebSocket, and
//! curl.

use std::process::Command;

use integration_tests::linked::{app, get_texts};
use integration_tests::process::Process;
use integration_tests::service::Service;
use integration_tests::tls::Pki;
use integration_tests::tools;
use integration_tests::tools::PYTHON;

use super::{TIMEOUT, send, start};

/// Starts a process from the space-separated arguments in `line`, followed by `extra_args`.
pub(crate) fn spawn(service: &Service, line: &str, extra_args: &[&str]) -> Process {
    let mut args = line.split_whitespace();
    let program = args.next().unwrap();
    let mut command = Command::new(program);
    // Make Debian's modules available to a Node.js that was installed from another source.
    command.env("NODE_PATH", "/usr/share/nodejs");
    command.args(args).args(extra_args).current_dir(service.folder());
    Process::start(program.rsplit('/').next().unwrap(), command, service.folder())
}

#[track_caller]
pub(super) fn run(service: &Service, line: &str, extra_args: &[&str]) -> String {
    spawn(service, line, extra_args).wait(TIMEOUT).assert_success().stdout
}

#[suite::tools]
#[test]
fn each_client_replies_to_java_request() {
    tools::require_programs(&["mosquitto_sub", "mqtt", "curl"]);
    tools::require_python_modules("paho.mqtt");
    let java = crate::interop::java();
    let service = start("[devices]\npattern = 'SHOP-*'\n");
    let (mqtt, http) = (service.mqtt().port(), service.http().port());
    let args = [&service.mq().port().to_string(), "SHOP_1", "SHOP_2", "SHOP_3", "SHOP_4"].map(str::to_owned);
    let application = java.start("Requests", &args, service.folder());

    let mosquitto = format!("-h 127.0.0.1 -p {mqtt} -V 5 -q 1 -i SHOP-1");
    let request =
        run(&service, &format!("mosquitto_sub {mosquitto} -t devices/SHOP-1/in/# -C 1 -F"), &["%p %R %D"]);
    let [text, topic, data] = request.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{request}") };
    let line = format!("mosquitto_pub {mosquitto} -t {topic} -D publish correlation-data {data} -m");
    run(&service, &line, &[&format!("SHOP-1 got {text}")]);

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/interop/python/paho_device.py");
    let mut paho = spawn(&service, PYTHON, &[script, &mqtt.to_string(), "SHOP-2"]);

    // The MQTT.js command line uses MQTT 3.1.1, which has no correlation data.
    let web = format!("-C ws -h 127.0.0.1 -p {http} --path /mqtt -q 1 -i SHOP-3");
    let text =
        spawn(&service, &format!("mqtt subscribe {web} -t devices/SHOP-3/in/+"), &[]).line(TIMEOUT).unwrap();
    let line = format!("mqtt publish {web} -t devices/SHOP-3/out/DEV.QUEUE.1 -m");
    run(&service, &line, &[&format!("SHOP-3 got {text}")]);

    let (curl, url) = ("curl --noproxy * -fsS", format!("http://127.0.0.1:{http}/v1/devices/SHOP-4"));
    let format = " %header{mq-uid} %header{mq-reply-to} %header{mq-correlation-id}";
    let request = run(&service, &format!("{curl} {url}/messages/next?wait=30 -w"), &[format]);
    let [text, uid, queue, id] = request.split_whitespace().collect::<Vec<_>>()[..] else {
        panic!("{request}")
    };
    let line = format!("{curl} {url}/queues/{queue} -H Mq-Correlation-Id:{id} -d");
    run(&service, &line, &[&format!("SHOP-4 got {text}")]);
    run(&service, &format!("{curl} -X DELETE {url}/messages/{uid}"), &[]);

    let output = application.wait(TIMEOUT).assert_success().stdout;
    let mut replies: Vec<_> = output.lines().map(str::trim).collect();
    replies.sort_unstable();
    let correlated = |device| format!("SHOP-{device} got price? request{device:017}");
    assert_eq!(replies, [correlated(1), correlated(2), "SHOP-3 got price?".to_owned(), correlated(4)]);
    assert_eq!(paho.line(TIMEOUT).unwrap(), "request 1: noon");
}

#[suite::tools]
#[test]
fn certificates_identify_devices_over_mqtts_wss_and_https() {
    tools::require_programs(&["mosquitto_sub", "mqtt", "curl"]);
    let pki = Pki::default();
    pki.ca.client("DEV-1").unwrap();
    let listeners =
        "[devices]\ntls = true\nrequire_certificate = true\n[mqtt]\ntls = true\n[http]\ntls = true\n";
    let service = start(&format!("{}{listeners}", pki.config_section()));
    let (mqtt, http, folder) = (service.mqtt().port(), service.http().port(), pki.folder().display());
    let identity = format!("--cert {folder}/DEV-1.pem --key {folder}/DEV-1.key");
    let mosquitto = format!("-h 127.0.0.1 -p {mqtt} -q 2 --cafile {folder}/ca.pem");
    let curl = format!("curl --noproxy * -sS -w %{{http_code}} --cacert {folder}/ca.pem");
    let url = |id| format!("https://127.0.0.1:{http}/v1/devices/{id}/queues/DEV.QUEUE.1");

    send(&service, "DEV_1", &["sealed"]);
    let line = format!("mosquitto_sub {mosquitto} {identity} -i DEV-1 -t devices/DEV-1/# -C 1");
    assert_eq!(run(&service, &line, &[]), "sealed\n");
    let web =
        format!("-C wss -h localhost -p {http} --path /mqtt --ca {folder}/ca.pem {identity} -q 2 -i DEV-1");
    run(&service, &format!("mqtt publish {web} -t devices/DEV-1/out/DEV.QUEUE.1 -m wss"), &[]);
    assert_eq!(run(&service, &format!("{curl} {identity} {} -d https", url("DEV-1")), &[]).trim(), "201");

    for other in ["DEV-2", "DEV:1"] {
        assert!(
            run(&service, &format!("{curl} {identity} {} -d forged", url(other)), &[])
                .trim()
                .ends_with("401")
        );
    }
    for line in [
        format!("{curl} {} -d anonymous", url("DEV-1")),
        format!("mosquitto_pub {mosquitto} {identity} -i DEV-2 -t devices/DEV-2/out/DEV.QUEUE.1 -m forged"),
    ] {
        assert!(!spawn(&service, &line, &[]).wait(TIMEOUT).status.success(), "{line}");
    }
    assert_eq!(service.depth("DEV.QUEUE.1"), 2);
    assert_eq!(get_texts(&mut app(&service), "DEV.QUEUE.1", 2), ["wss", "https"]);
}
