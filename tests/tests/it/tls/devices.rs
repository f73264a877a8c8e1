//! Devices and peer gateways over TLS: logins, revocation, resumption and bad input.

use std::io::{Read, Write};
use std::net::TcpStream;

use integration_tests::linked::app;
use integration_tests::swarm;
use mqe_device::{Device, DeviceOptions, PollFailurePolicy, Poller, Status};
use mqe_tls::Connector;

use super::*;
use crate::run_tool;

async fn open(service: &Service, name: &str, token: &str, tls: Option<Connector>) -> Device {
    let options = DeviceOptions::new(service.devices().to_string(), name.parse().unwrap());
    Device::open_with(DeviceOptions { token: token.to_owned().into(), ..options }, tls).await.unwrap()
}

fn describe(status: &Status) -> String {
    let problem = status.error.as_ref().map(ToString::to_string).or(status.trouble.clone());
    if status.ready { "ready".to_owned() } else { problem.unwrap_or_default() }
}

/// Waits until the device's status contains `text`, which is either `ready` or part of an error message.
pub(crate) async fn wait_for_status(device: &Device, text: &str) {
    let mut status = device.watch();
    let seen = tokio::time::timeout(TIMEOUT, status.wait_for(|status| describe(status).contains(text))).await;
    assert!(seen.is_ok_and(|seen| seen.is_ok()), "expected {text:?}: {:?}", device.status());
}

async fn put(device: &mut Device, data: Vec<u8>) {
    let (queue, queue_manager) = ("DEV.QUEUE.1".parse().unwrap(), mq_wire::QMgrName::BLANK);
    let message = mqe_device::text_message(queue, data);
    device.put(mqe_device::NewPut { queue, queue_manager, message }).await.unwrap();
    assert_eq!(device.flush(TIMEOUT).await.unwrap().open, 0);
}

#[test]
fn credentials_authenticate_only_their_device() {
    let pki = Pki::default();
    let service = start_with_tls(&pki, "require_token = true\nonboarding = 'registered'");
    let token = "0123456789abcdef";
    std::fs::write(service.folder().join("tokens"), format!("DEV2 {token}\n")).unwrap();
    run_tool(&service, &["devices", "enrol", "--file", "tokens"]);
    swarm::runtime().block_on(async {
        for (name, token, connector, expected) in [
            ("DEV1", "", pki.connector("DEV1"), "ready"),
            ("DEV2", token, pki.anonymous_connector(), "ready"),
            ("DEV1", "", pki.anonymous_connector(), "credentials are not valid"),
            ("DEV2", token, pki.connector("DEV1"), "credentials are not valid"),
            ("DEV2", token, pki.connector("not a device"), "names no device"),
            ("PUMP1", "", pki.connector("PUMP1"), "is not known"),
        ] {
            wait_for_status(&open(&service, name, token, Some(connector)).await, expected).await;
        }
    });
}

#[test]
fn poller_logs_in_with_certificate() {
    let pki = Pki::default();
    let service = start_with_tls(&pki, "require_certificate = true");
    let options = DeviceOptions::new(service.devices().to_string(), "DEV1".parse().unwrap());
    swarm::runtime().block_on(async {
        let mut poller =
            Poller::new(options, TIMEOUT, PollFailurePolicy::Stop).with_tls(pki.connector("DEV1"));
        wait_for_status(&poller.poll().await.unwrap(), "ready").await;
    });
}

#[test]
fn subject_alternative_name_identifies_device() {
    let pki = Pki::default();
    let service = start_with_tls(&pki, "require_certificate = true\ncertificate_name = 'san'");
    let files = pki.ca.issue("san", "DEV2", vec!["DEV1.fleet.test".to_owned()], 1).unwrap();
    let connector = Connector::new(files).unwrap();
    swarm::runtime().block_on(async {
        for (name, connector, expected) in [
            ("DEV1", connector.clone(), "ready"),
            ("DEV2", connector, "credentials are not valid"),
            ("DEV1", pki.anonymous_connector(), "requires a client certificate"),
        ] {
            wait_for_status(&open(&service, name, "", Some(connector)).await, expected).await;
        }
    });
}

#[test]
fn sessions_resume_and_revocation_disconnects() {
    let pki = Pki::default();
    let service = start_with_tls(&pki, "require_certificate = true");
    let listed = pki.ca.client("DEV1").unwrap();
    swarm::runtime().block_on(async {
        let by_list = open(&service, "DEV1", "", Some(Connector::new(listed.clone()).unwrap())).await;
        let by_command = open(&service, "DEV2", "", Some(pki.connector("DEV2"))).await;
        let (options, tls) = (
            DeviceOptions::new(service.devices().to_string(), "DEV3".parse().unwrap()),
            pki.connector("DEV3"),
        );
        let first = Device::open_with(options.clone(), Some(tls.clone())).await.unwrap();
        for device in [&by_list, &by_command, &first] {
            wait_for_status(device, "ready").await;
        }
        first.close(TIMEOUT).await.unwrap();
        let mut innocent = Device::open_with(options, Some(tls)).await.unwrap();
        wait_for_status(&innocent, "ready").await;
        assert_eq!(service.metric("mqe_tls_handshakes_resumed_total"), 1.0);

        run_tool(&service, &["devices", "revoke", "DEV2"]);
        wait_for_status(&by_command, "revoked").await;
        // The service detects the changed revocation list without a reload command.
        pki.ca.revoke(&[&listed]).unwrap();
        wait_for_status(&by_list, "certificate is revoked").await;
        put(&mut innocent, b"hello".to_vec()).await;
        assert_eq!(innocent.status().sessions, 1);
    });
}

#[test]
fn rejects_plaintext_and_stalled_handshakes() {
    let pki = Pki::default();
    let (service, plain) =
        (start_with_tls(&pki, "[limits]\nhandshake_seconds_max = 1"), Service::start(GATEWAY));
    swarm::runtime().block_on(async {
        wait_for_status(&open(&service, "DEV1", "", None).await, "this port requires TLS").await;
        wait_for_status(&open(&plain, "DEV1", "", Some(pki.anonymous_connector())).await, "not TLS").await;
    });
    service.wait_until_logged("not TLS");
    plain.wait_until_logged("[devices] lacks tls = true");
    let stalled = [service.mq(), service.devices()].map(|address| {
        [&b""[..], b"\x16\x03\x01"].map(|start| {
            let mut socket = TcpStream::connect(address).unwrap();
            socket.set_read_timeout(Some(TIMEOUT)).unwrap();
            socket.write_all(start).unwrap();
            socket
        })
    });
    for mut socket in stalled.into_iter().flatten() {
        assert_eq!(socket.read(&mut [0]).unwrap(), 0);
    }
    service.wait_until_logged("handshake did not finish within 1s");
    service.wait_until_logged("nothing was sent within 1s");
}

#[test]
fn device_moves_between_mutual_tls_gateways() {
    let pki = Pki::default();
    std::fs::write(pki.file("secret"), "0123456789abcdef".repeat(2)).unwrap();
    let (one, two) = (Service::prepare(GATEWAY), Service::prepare(GATEWAY));
    let (address_one, address_two) = (one.devices(), two.devices());
    let [one, two] = [(one, "GATE1", "GATE2", address_two), (two, "GATE2", "GATE1", address_one)].map(
        |(service, own, peer, peer_address)| {
            let mut service = service.with_names("QM1", own).with_config(&format!(
                "{}[gateway]\nname = '{own}'\n[devices]\ntls = true\nrequire_certificate = true\n\
             [[peer]]\nname = '{peer}'\naddress = '{peer_address}'\ntls = true\nsecret_file = '{}'",
                pki.config_section(),
                pki.file("secret").display()
            ));
            service.restart();
            service
        },
    );
    let long = vec![7; 3 << 20];
    app(&one).put_one("ORDERS%DEV1", "GATE1", long.clone()).unwrap();
    one.wait_until_transferred();
    run_tool(&one, &["devices", "move", "DEV1", "--to", "GATE2"]);
    swarm::runtime().block_on(async {
        let mut device = open(&one, "DEV1", "", Some(pki.connector("DEV1"))).await;
        let received = device.next(TIMEOUT).await.unwrap().unwrap();
        assert!(received.message.payload == long);
        put(&mut device, long.clone()).await;
    });
    assert!(app(&two).drain("DEV.QUEUE.1")[0].data == long);
}

#[test]
fn fleet_delivers_exactly_once_over_mtls() {
    let pki = Pki::default();
    let service = start_with_tls(&pki, "require_certificate = true");
    alter_app_channel(&service, "SSLCIPH(ANY) SSLPEER('CN=app')");
    for name in (0..=5).map(|number| format!("DEV{number:05}")).chain(["app".to_owned()]) {
        pki.ca.client(&name).unwrap();
    }
    let args = format!(
        "fleet --devices 5 --messages 10 --gateway {} --ca ca.pem --cert-dir . --mq {} --mq-cert app.pem --mq-key app.key \
         --report fleet.json",
        service.devices(),
        service.server("DEV.APP.SVRCONN")
    );
    pki.run(crate::DEVICE_SIM, &args).assert_success();
    let report: serde_json::Value =
        serde_json::from_slice(&std::fs::read(pki.file("fleet.json")).unwrap()).unwrap();
    assert_eq!(report["exact"], true);
}
