//! The delivery limit of MQTT clients behind nginx, which closes its socket after a broken link as after a crash.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use integration_tests::mqtt::{Client, QoS, encode_v3_packet, string};
use integration_tests::process::Process;
use integration_tests::service::{Service, free_address};
use integration_tests::tools::{self, PYTHON};
use integration_tests::wait;
use mq_wire::Reason;

use super::clients::spawn;
use super::{TIMEOUT, dead_letters, send, start};
use crate::http::websocket::frame;
use crate::nginx;
use crate::run_tool;

const LIMIT: &str = "[devices]\ndeliveries_max = 2\n";
/// Far more deliveries than the limit allows.
const BREAKS: usize = 16;
/// Half of a suspect's deliveries probe the link, so this many leave nothing to chance.
const CRASHES_MAX: usize = 80;
const BINARY: u8 = 0x82;
const UPGRADE: &str = "GET /mqtt HTTP/1.1\r\nHost: gateway\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";

struct Nginx {
    tcp: SocketAddr,
    /// Like `tcp`, with a PROXY header from the address 127.0.0.9.
    tcp_with_header: SocketAddr,
    websocket: SocketAddr,
    _process: Process,
}

impl Nginx {
    fn start(service: &Service) -> Self {
        let tcp = free_address();
        let tcp_with_header = free_address();
        let mqtt = service.mqtt();
        let websocket = free_address();
        let stream = format!(
            "server {{ listen {tcp}; proxy_pass {mqtt}; }}
            server {{ listen {tcp_with_header}; proxy_pass {mqtt}; proxy_bind 127.0.0.9; proxy_protocol on; }}"
        );
        let http = format!(
            "proxy_http_version 1.1;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection upgrade;
            proxy_set_header Host $http_host;
            proxy_set_header X-Forwarded-For $remote_addr;
            server {{ listen {websocket}; location / {{ proxy_pass http://{}; }} }}",
            service.http()
        );
        let process = nginx::start(service, &stream, &http, &[tcp, tcp_with_header, websocket]);
        Self { tcp, tcp_with_header, websocket, _process: process }
    }
}

pub(crate) fn read_through(stream: &mut TcpStream, end: &[u8]) -> Vec<u8> {
    let mut input = Vec::new();
    while !input.ends_with(end) {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        input.extend(byte);
    }
    input
}

/// Resumes the session of DEV1.
fn resume(proxy: SocketAddr, is_websocket: bool) -> TcpStream {
    let mut stream = TcpStream::connect(proxy).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    let mut connect = encode_v3_packet(0x10, &[&string("MQTT"), &[4, 0, 0, 0], &string("DEV1")]);
    if is_websocket {
        stream.write_all(UPGRADE.as_bytes()).unwrap();
        read_through(&mut stream, b"\r\n\r\n");
        connect = frame(BINARY, &connect);
    }
    stream.write_all(&connect).unwrap();
    stream
}

/// Acts as a client with a stored session, which handles a message of QoS 2 at its PUBREL and crashes there.
fn crash_at_release(nginx: &Nginx) {
    let mut stream = resume(nginx.websocket, true);
    let mut input = Vec::new();
    loop {
        let mut head = [0; 2];
        stream.read_exact(&mut head).unwrap();
        let mut data = vec![0; head[1].into()];
        stream.read_exact(&mut data).unwrap();
        input.extend(data);
        match input[..] {
            [.., high, low, b'b', b'a', b'd'] => {
                stream.write_all(&frame(BINARY, &[0x50, 2, high, low])).unwrap();
            }
            [.., 0x62, 2, _, _] => return,
            _ => {}
        }
    }
}

/// Runs Paho until it has a message, and returns the text.
fn receive_with_paho(service: &Service, nginx: &Nginx) -> String {
    tools::require_python_modules("paho.mqtt");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/interop/python/paho_websocket.py");
    let paho = spawn(service, PYTHON, &[script, &nginx.websocket.port().to_string(), "DEV1"]);
    paho.wait(TIMEOUT).stdout.trim().to_owned()
}

#[suite::tools]
#[test]
fn broken_link_is_no_failed_delivery_but_is_named_while_it_blocks() {
    type Address = fn(&Nginx) -> SocketAddr;
    let cases: [(&str, Address); 3] = [
        ("[mqtt]\nbehind_proxy = true\n", |nginx| nginx.tcp),
        ("[mqtt]\nbehind_proxy = true\nproxies = ['127.0.0.9']\n", |nginx| nginx.tcp_with_header),
        ("", |nginx| nginx.websocket),
    ];
    for (settings, address) in cases {
        let service = start(&format!("{LIMIT}{settings}"));
        let nginx = Nginx::start(&service);
        drop(Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce));
        send(&service, "DEV1", &["order"]);
        for _ in 0..BREAKS {
            read_through(&mut resume(address(&nginx), address(&nginx) == nginx.websocket), b"ord");
        }
        service.wait_until_problem("again and again to 1 device (DEV1)");

        let mut direct = resume(service.mqtt(), false);
        let mut input = read_through(&mut direct, b"order");
        input.truncate(input.len() - b"order".len());
        direct.write_all(&[&[0x40, 2], &input[input.len() - 2..]].concat()).unwrap();
        wait::until("a healthy status", TIMEOUT, || service.problems().is_empty().then_some(()));
    }
}

#[suite::tools]
#[test]
fn message_that_crashes_a_websocket_client_becomes_a_dead_letter() {
    for settings in ["", "count_proxied_deliveries = true\n"] {
        let service = start(&format!("{LIMIT}{settings}"));
        let nginx = Nginx::start(&service);
        drop(Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce));
        send(&service, "DEV1", &["poison", "after"]);
        assert!((0..CRASHES_MAX).any(|_| receive_with_paho(&service, &nginx) == "after"));
        assert_eq!(dead_letters(&service, 1)[0].0, Reason::BACKOUT_THRESHOLD_REACHED);
    }
}

#[suite::tools]
#[test]
fn proxy_header_alone_leaves_the_counting_as_it_is() {
    let service = start(&format!("{LIMIT}[mqtt]\nproxies = ['127.0.0.9']\n"));
    let nginx = Nginx::start(&service);
    drop(Client::connect_and_subscribe(&service, "DEV1", QoS::AtLeastOnce));
    send(&service, "DEV1", &["poison"]);
    for failures in ["and has had 1", "when the device next asks"] {
        read_through(&mut resume(nginx.tcp_with_header, false), b"poison");
        wait::until("the close", TIMEOUT, || {
            run_tool(&service, &["devices", "show", "DEV1"]).contains(failures).then_some(())
        });
    }
}

#[suite::tools]
#[test]
fn crash_at_a_repeated_release_counts() {
    let service = start("");
    let nginx = Nginx::start(&service);
    drop(Client::connect_and_subscribe(&service, "DEV1", QoS::ExactlyOnce));
    send(&service, "DEV1", &["bad"]);
    let is_counted = |_| {
        crash_at_release(&nginx);
        run_tool(&service, &["devices", "show", "DEV1"]).contains("and has had 1")
    };
    assert!((0..CRASHES_MAX).any(is_counted));
}
