//! Devices behind HAProxy: TLS, certificate identities, revocation and WebSocket.

use std::io::{Read, Write};
use std::net::TcpStream;

use integration_tests::service::free_address;
use integration_tests::swarm;
use integration_tests::tls::Pki;
use mqe_device::{Device, DeviceOptions};
use mqe_tls::Connector;

use super::*;
use crate::inputs::shell;
use crate::tls::devices::wait_for_status;

const SECURE: &str = "
    [devices]
    tls = true
    [sharding]
    tls = true
    proxies = ['127.0.0.1']
    [[listener]]
    name = 'secure-mqtt'
    listen = '127.0.0.1:0'
    tls = true
    identity = 'certificate'
    [[listener]]
    name = 'secure-http'
    listen = '127.0.0.1:0'
    protocol = 'http'
    tls = true
";

#[suite::tools]
#[test]
fn certificates_identify_devices_behind_haproxy() {
    let pki = Pki::default();
    let shards = start(1, &format!("{}{SECURE}", pki.config_section()));
    let hub = &shards[0];
    let devices: [String; 2] = one_of_each(&shards, &add_devices(&shards, 8));
    let files = devices.each_ref().map(|device| pki.ca.client(device).unwrap());
    let folder = pki.folder().display();
    let copy = format!("cp {folder}/* . && cat server.key >> server.pem && cp ca.pem client-ca.pem");
    assert_shell(hub, &copy, true, "");
    let proxy = shards.haproxy();

    let mqtt = proxy.address("secure-mqtt").port();
    let https = proxy.address("secure-http").port();
    for device in &devices {
        let mqtt_login = format!(
            "--cafile ca.pem --cert {device}.pem --key {device}.key -t devices/{device}/in/# -q 1 -C 1"
        );
        let curl = format!(
            "curl -sS --cacert ca.pem --cert {device}.pem --key {device}.key https://localhost:{https}/v1/devices"
        );
        put(&shards[0], &format!("NEWS%{device}"), "hello", "");
        assert_shell(hub, &format!("{curl}/{device}/messages/next?wait=30"), true, "hello");
        let other = devices.iter().find(|other| *other != device).unwrap();
        assert_shell(hub, &format!("{curl}/{other}/messages/next --fail"), false, "40");
        assert_shell(
            hub,
            &format!("mosquitto_sub -h localhost -p {mqtt} -i any -W 60 {mqtt_login}"),
            true,
            "hello",
        );
    }

    swarm::runtime().block_on(async {
        let open = async |name: &str, tls| {
            let options = DeviceOptions::new(proxy.address("devices").to_string(), name.parse().unwrap());
            Device::open_with(options, Some(tls)).await.unwrap()
        };
        let connector = |index: usize| Connector::new(files[index].clone()).unwrap();
        wait_for_status(&open(&devices[1], connector(0)).await, "credentials are not valid").await;
        let by_command = open(&devices[0], connector(0)).await;
        let by_list = open(&devices[1], connector(1)).await;
        wait_for_status(&by_command, "ready").await;
        wait_for_status(&by_list, "ready").await;
        run_tool(hub, &["devices", "revoke", &devices[0]]);
        wait_for_status(&by_command, "revoked").await;
        pki.ca.revoke(&[&files[1]]).unwrap();
        let mut status = by_list.watch();
        tokio::time::timeout(TIMEOUT, status.wait_for(|status| !status.ready)).await.unwrap().unwrap();
    });
    let device = &devices[1];
    let curl = format!(
        "curl --fail -sS --cacert ca.pem --cert {device}.pem --key {device}.key https://localhost:{https}"
    );
    // Each listener rereads the list separately.
    let poll = format!("{curl}/v1/devices/{device}/messages/next");
    wait::until("the refusal", TIMEOUT, || (!shell(hub, &poll).0).then_some(()));
}

#[suite::tools]
#[test]
fn websocket_is_routed_by_its_query() {
    let shards = start(1, "[sharding]\nproxies = ['127.0.0.1']");
    let devices: [String; 2] = one_of_each(&shards, &add_devices(&shards, 8));
    let proxy = shards.haproxy();
    for device in &devices {
        let mut stream = TcpStream::connect(proxy.address("http")).unwrap();
        write!(
            stream,
            "GET /mqtt?device={device} HTTP/1.1\r\nHost: gateway\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"
        )
        .unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).unwrap();
            head.extend(byte);
        }
        let text = integration_tests::mqtt::string;
        let connect =
            integration_tests::mqtt::encode_v3_packet(0x10, &[&text("MQTT"), &[4, 2, 0, 0], &text(device)]);
        stream.write_all(&[&[0x82, 0x80 | connect.len() as u8, 0, 0, 0, 0], &connect[..]].concat()).unwrap();
        let mut connack = [0; 6];
        stream.read_exact(&mut connack).unwrap();
        assert_eq!(connack, [0x82, 4, 0x20, 2, 0, 0], "{device}");
    }
}

#[test]
fn proxy_header_counts_only_from_a_listed_address() {
    let header =
        [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0C"[..], &[192, 0, 2, 7, 127, 0, 0, 1, 0, 1, 0, 2]].concat();
    for (proxies, is_trusted) in [("127.0.0.1", true), ("192.0.2.1", false)] {
        let listener = free_address();
        let config = format!(
            "[sharding]\nproxies = ['{proxies}']\n[[listener]]\nname = 'web'\nprotocol = 'http'\nlisten = '{listener}'"
        );
        let shards = start(0, &config);
        let mut stream = TcpStream::connect(listener).unwrap();
        stream
            .write_all(&[&header[..], b"GET /v1/devices/DEV1/messages/next HTTP/1.0\r\n\r\n"].concat())
            .unwrap();
        let mut response = String::new();
        _ = stream.read_to_string(&mut response);
        assert_eq!(response.contains(" 204 "), is_trusted, "{response}");
        assert_eq!(shards[0].device("DEV1").is_some(), is_trusted);
    }
}
