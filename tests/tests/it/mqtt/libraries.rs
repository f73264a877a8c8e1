//! Common MQTT libraries with their default settings: over TCP and WebSocket, directly and through HAProxy.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use integration_tests::jms::{Api, maven_class_path};
use integration_tests::linked::{app, get_texts};
use integration_tests::process::{self, Process};
use integration_tests::service::{Service, free_address};
use integration_tests::tools::PYTHON;
use integration_tests::{tools, wait};

use super::clients::{run, spawn};
use super::{TIMEOUT, enrol, start};
use crate::run_tool;

/// The address that HAProxy connects from. The clients connect from 127.0.0.1.
const PROXY: &str = "127.0.0.9";

/// An enrolled device, and the path by which it reaches the gateway.
struct Device {
    id: &'static str,
    scheme: &'static str,
    address: SocketAddr,
    token: String,
}

impl Device {
    /// Returns the space-separated arguments of the Python and Java programs.
    fn args(&self) -> String {
        let Self { id, scheme, address, token } = self;
        format!("{scheme}://{address} {id} {id} {token} cmd/{id}/# status/{id}")
    }

    /// Receives a command with one tool, publishes `done` with another, and returns the command.
    fn run_tools(&self, service: &Service, [subscribe, publish]: [&str; 2], server: &str) -> String {
        let Self { id, token, .. } = self;
        let options = format!("{server} -i {id} -u {id} -P {token} -q 1");
        // With a wildcard filter, `paho_c_sub` would print more than the payload.
        let command = spawn(service, &format!("{subscribe} {options} -t cmd/{id}/relay"), &[]).line(TIMEOUT);
        run(service, &format!("{publish} {options} -t status/{id} -m done"), &[]);
        command.unwrap()
    }
}

/// Starts HAProxy, and returns it with its MQTT and HTTP addresses.
fn start_haproxy(service: &Service) -> (Process, [SocketAddr; 2]) {
    let mut command = Command::new(tools::program("haproxy"));
    let [mqtt, http] = [free_address(), free_address()];
    let config = format!(
        "defaults\nmode tcp\ntimeout connect 60s\ntimeout client 60s\ntimeout server 60s\n\
         listen mqtt\nbind {mqtt}\nserver gateway {} source {PROXY} send-proxy-v2\n\
         listen http\nbind {http}\nserver gateway {} source {PROXY} send-proxy-v2\n",
        service.mqtt(),
        service.http()
    );
    std::fs::write(service.folder().join("haproxy.cfg"), config).unwrap();
    command.args(["-db", "-n", "100", "-f", "haproxy.cfg"]).current_dir(service.folder());
    let haproxy = Process::start("haproxy", command, service.folder());
    for address in [mqtt, http] {
        wait::until("HAProxy's listener", TIMEOUT, || TcpStream::connect(address).ok());
    }
    (haproxy, [mqtt, http])
}

/// Puts a command for an offline device on each path. `run_devices` returns the commands that they received.
fn check_all_paths(run_devices: impl FnOnce(&Service, &[Device]) -> Vec<String>) {
    let service = start(&format!(
        "[mqtt]\nproxies = ['{PROXY}']\n[http]\nproxies = ['{PROXY}']\n[devices]\nrequire_token = true\n\
         deliver = ['RELAY -> cmd/{{id}}/relay']\nroutes = ['status/{{id}} -> DEV.QUEUE.1']\n"
    ));
    let (_haproxy, [proxied_mqtt, proxied_http]) = start_haproxy(&service);
    let devices = [
        ("TCP", "tcp", service.mqtt()),
        ("WS", "ws", service.http()),
        ("PROXIED_TCP", "tcp", proxied_mqtt),
        ("PROXIED_WS", "ws", proxied_http),
    ]
    .map(|(id, scheme, address)| Device { id, scheme, address, token: enrol(&service, id) });
    let mut app = app(&service);
    let commands = devices.each_ref().map(|device| format!("switch {}", device.id));
    for (device, command) in devices.iter().zip(&commands) {
        app.put_one(&format!("RELAY%{}", device.id), "GATE1", command.clone()).unwrap();
    }
    service.wait_until_transferred();

    assert_eq!(run_devices(&service, &devices), commands);
    assert_eq!(get_texts(&mut app, "DEV.QUEUE.1", 4), ["done"; 4]);
    for device in devices {
        let details = run_tool(&service, &["devices", "show", device.id]);
        assert!(details.contains("127.0.0.1") && !details.contains(PROXY), "{details}");
    }
}

#[suite::tools]
#[test]
fn paho_c_works_on_all_paths() {
    tools::require_programs(&["paho_c_sub"]);
    check_all_paths(|service, devices| {
        let run_device = |device: &Device| {
            let server = format!("-c {}://{}", device.scheme, device.address);
            device.run_tools(service, ["paho_c_sub", "paho_c_pub"], &server)
        };
        devices.iter().map(run_device).collect()
    });
}

#[suite::tools]
#[test]
fn paho_python_works_on_all_paths() {
    tools::require_python_modules("paho.mqtt");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/interop/python/paho_command.py");
    check_all_paths(|service, devices| {
        let run_device = |args: String| {
            let args: Vec<_> = std::iter::once(script).chain(args.split(' ')).collect();
            run(service, PYTHON, &args).trim().to_owned()
        };
        devices.iter().map(Device::args).map(run_device).collect()
    });
}

#[suite::tools]
#[test]
fn hivemq_works_on_all_paths() {
    let folder = process::folder();
    let jars = maven_class_path("hivemq", folder.path());
    let java = Api::Javax.compile(folder.path(), &["hivemq"], jars);
    check_all_paths(|service, devices| {
        let line = devices.iter().map(Device::args).collect::<Vec<_>>().join(" ");
        let args: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let output = java.run("HiveMqCommand", &args, service.folder(), TIMEOUT).assert_success();
        output.stdout.lines().map(str::to_owned).collect()
    });
}

#[suite::tools]
#[test]
fn mqtt_js_works_on_all_paths() {
    tools::require_programs(&["mqtt"]);
    check_all_paths(|service, devices| {
        let run_device = |device: &Device| {
            let server = format!("-C {} -h 127.0.0.1 -p {}", device.scheme, device.address.port());
            device.run_tools(service, ["mqtt subscribe", "mqtt publish"], &server)
        };
        devices.iter().map(run_device).collect()
    });
}
