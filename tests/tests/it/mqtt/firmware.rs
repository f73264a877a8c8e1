//! The classes in mqtt-firmware.md, with mosquitto's clients acting as each firmware at its own QoS.
//!
//! `.ci/vendors` runs the classes with the vendors' libraries.

use integration_tests::linked::app;
use integration_tests::service::free_address;
use integration_tests::tls::Pki;
use integration_tests::{tools, wait};

use super::clients::{run, spawn};
use super::{TIMEOUT, command, start};
use crate::run_tool;

const MANUAL: &str = include_str!("../../../../gateway/docs/reference/mqtt-firmware.md");

struct Firmware {
    id: &'static str,
    /// The options of the connection. Without a password, the device uses a certificate.
    login: &'static str,
    filters: &'static str,
    /// The queue of a command, and the options to put it with.
    command: (&'static str, &'static str),
    command_topic: &'static str,
    will_topic: &'static str,
    status_topic: &'static str,
}

const FIRMWARE: [Firmware; 11] = [
    Firmware {
        id: "DVES_A1B2C3",
        login: "-u DVES_USER -P DVES_PASS",
        filters: "-t cmnd/tasmota_A1B2C3/# -t cmnd/tasmotas/# -t cmnd/DVES_A1B2C3_fb/#",
        command: ("POWER", ""),
        command_topic: "cmnd/tasmota_A1B2C3/POWER",
        will_topic: "tele/tasmota_A1B2C3/LWT --will-qos 1 --will-retain",
        status_topic: "stat/tasmota_A1B2C3/POWER",
    },
    Firmware {
        id: "shelly1-B929CC",
        login: "-u shelly -P pw1",
        filters: "-t shellies/command -t shellies/shelly1-B929CC/command -t shellies/shelly1-B929CC/relay/0/command",
        command: ("RELAY", ""),
        command_topic: "shellies/shelly1-B929CC/relay/0/command",
        will_topic: "shellies/shelly1-B929CC/online",
        status_topic: "shellies/shelly1-B929CC/relay/0",
    },
    Firmware {
        id: "shellyplus1-a8032ab12345",
        login: "-q 1 -u shelly -P pw2",
        filters: "-t shellyplus1-a8032ab12345/rpc -t shellies/command",
        command: ("RPC", ""),
        command_topic: "shellyplus1-a8032ab12345/rpc",
        will_topic: "shellyplus1-a8032ab12345/online --will-retain",
        status_topic: "shellyplus1-a8032ab12345/events/rpc",
    },
    Firmware {
        id: "porch-light-a4cf12b3c4d5",
        login: "-c -u esphome -P pw3",
        filters: "-t esphome/discover -t esphome/ping/porch-light -t porch-light/switch/relay/command",
        command: ("SWITCH", "--property entity=relay"),
        command_topic: "porch-light/switch/relay/command",
        will_topic: "porch-light/status --will-retain",
        status_topic: "porch-light/switch/relay/state -r",
    },
    Firmware {
        id: "node-4",
        login: "-u node-4 -P pw5",
        filters: "-t node-4/cmd/#",
        command: ("VALVE", ""),
        command_topic: "node-4/cmd/VALVE",
        will_topic: "node-4/online",
        status_topic: "node-4/level",
    },
    Firmware {
        id: "edge-7",
        login: "-V 5 -u edge-7 -P pw4",
        filters: "-t spBv1.0/plant1/NCMD/edge-7/# -t spBv1.0/plant1/DCMD/edge-7/# -t spBv1.0/STATE/scada",
        command: ("DCMD", "--property device=press"),
        command_topic: "spBv1.0/plant1/DCMD/edge-7/press",
        will_topic: "spBv1.0/plant1/NDEATH/edge-7",
        status_topic: "spBv1.0/plant1/NBIRTH/edge-7",
    },
    Firmware {
        id: "sensor-12",
        login: "-q 1 -c -u hub.example.com/sensor-12/?api-version=2021-04-12",
        filters: "-t devices/sensor-12/messages/devicebound/#",
        command: ("C2D", "--property level=a/b"),
        command_topic: "devices/sensor-12/messages/devicebound/level=a%2Fb",
        will_topic: "devices/sensor-12/messages/events/",
        status_topic: "devices/sensor-12/messages/events/%24.ct=text",
    },
    Firmware {
        id: "sensor-13",
        login: "-c -u hub.example.com/sensor-13/?api-version=2021-04-12",
        filters: "-t $iothub/methods/POST/# -t $iothub/twin/res/#",
        command: ("METHOD", "--property method=reboot --property rid=1"),
        command_topic: "$iothub/methods/POST/reboot/?$rid=1",
        will_topic: "devices/sensor-13/messages/events/",
        status_topic: "devices/sensor-13/messages/events/",
    },
    Firmware {
        id: "thing-1",
        login: "",
        filters: "-t $aws/things/thing-1/shadow/update/delta",
        command: ("shadow/update/delta", ""),
        command_topic: "$aws/things/thing-1/shadow/update/delta",
        will_topic: "$aws/things/thing-1/shadow/update",
        status_topic: "$aws/rules/store/telemetry",
    },
    Firmware {
        id: "thing-2",
        login: "-q 1",
        filters: "-t $aws/things/thing-2/jobs/start-next/accepted -t $aws/things/thing-2/jobs/+/update/accepted",
        command: ("JOB.UPDATE", "--property job=job-1"),
        command_topic: "$aws/things/thing-2/jobs/job-1/update/accepted",
        will_topic: "$aws/things/thing-2/shadow/update",
        status_topic: "$aws/things/thing-2/jobs/start-next",
    },
    Firmware {
        id: "thing-3",
        login: "-q 1",
        filters: "-t $aws/things/thing-3/jobs/notify-next -t $aws/things/thing-3/shadow/update/delta",
        command: ("JOB", ""),
        command_topic: "$aws/things/thing-3/jobs/notify-next",
        will_topic: "$aws/things/thing-3/shadow/update",
        status_topic: "$aws/things/thing-3/jobs/job1/update",
    },
];

#[suite::tools]
#[test]
fn documented_settings_serve_each_firmware() {
    tools::require_programs(&["mosquitto_sub", "mosquitto_passwd"]);
    let (pki, secure) = (Pki::default(), free_address());
    let settings = MANUAL.split_once("## Firmware settings").unwrap().1;
    let classes: String = settings.split("```").filter_map(|block| block.strip_prefix("toml")).collect();
    let service = start(&format!(
        "{}[devices]\nrequire_token = true\n{classes}\
         [[listener]]\nname = 'secure'\nlisten = '{secure}'\ntls = true\nidentity = 'certificate'\n",
        pki.config_section()
    ));
    service.mqsc("DEFINE QLOCAL(STATUS)");
    let expect_status = |topic: &str, payload: &str| {
        let got = wait::until(topic, TIMEOUT, || app(&service).drain("STATUS").pop());
        let text = String::from_utf8_lossy(&got.data);
        assert!(text.contains(topic.split(' ').next().unwrap()) && text.ends_with(payload), "{text}");
    };
    for Firmware { id, login, filters, command: (queue, options), command_topic, will_topic, status_topic } in
        FIRMWARE
    {
        let server = if let [.., user, "-P", password] = login.split(' ').collect::<Vec<_>>()[..] {
            run(&service, &format!("mosquitto_passwd -c -b {id}.passwd {user} {password}"), &[]);
            std::fs::write(service.folder().join("ids"), id).unwrap();
            let file = format!("{id}.passwd");
            run_tool(&service, &["devices", "import-passwords", &file, "--user", user, "--devices", "ids"]);
            format!("-p {}", service.mqtt().port())
        } else {
            pki.ca.client(id).unwrap();
            run_tool(&service, &["devices", "add", id]);
            let folder = pki.folder().display();
            format!(
                "-p {} --cafile {folder}/ca.pem --cert {folder}/{id}.pem --key {folder}/{id}.key",
                secure.port()
            )
        };
        command(&service, &format!("{queue}%{}", id.replace('-', "_")), "on", options);

        let client = format!("-h 127.0.0.1 {server} {login}");
        let line = format!(
            "mosquitto_sub {client} -i {id} {filters} -v --will-payload gone --will-topic {will_topic}"
        );
        assert_eq!(spawn(&service, &line, &[]).line(TIMEOUT).unwrap(), format!("{command_topic} on"));
        expect_status(will_topic, "gone");
        // A certificate identifies the device whatever its client id.
        let id = if login.contains("-P") { id } else { "random/4f1c" };
        run(&service, &format!("mosquitto_pub {client} -i {id} -m done -t {status_topic}"), &[]);
        expect_status(status_topic, "done");
    }
}

#[test]
fn trial_certificates_accept_device_ids() {
    let pki = Pki::default();
    let mut command = std::process::Command::new(crate::GATEWAY);
    command.args(["gen-certs", "--device", "sensor-1"]).arg(pki.file("trial"));
    assert!(command.output().unwrap().status.success() && pki.file("trial/sensor-1.pem").exists());
}
