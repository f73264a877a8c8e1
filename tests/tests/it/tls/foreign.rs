//! Other TLS implementations: IBM's Java client and `openssl s_client` as clients, and stunnel as a server.

use std::fmt::Write;
use std::process::Command;

use integration_tests::linked::{self, QueueManagerPair};
use integration_tests::process::Process;
use integration_tests::service::free_address;
use integration_tests::tls::PASSWORD;
use integration_tests::{swarm, tools, wait};
use mqe_device::{Connector, Device, DeviceOptions, TlsFiles};

use super::*;
use crate::interop::java;

#[suite::java]
#[test]
fn ibm_java_supports_server_and_mutual_tls() {
    let java = java();
    tools::require_programs(&["openssl"]);
    let pki = Pki::default();
    let service = start_with_tls(&pki, "");
    let args: Vec<_> =
        format!("put {} 2 10 5 40000", service.mq().port()).split(' ').map(str::to_owned).collect();
    let (tls12, tls13) = ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384");
    let cases = [
        ("SSLCIPH(ANY_TLS12_OR_HIGHER) SSLCAUTH(OPTIONAL)", tls13, None, None),
        ("SSLCIPH(ECDHE_ECDSA_AES_128_GCM_SHA256)", tls12, None, None),
        ("SSLCAUTH(REQUIRED)", tls12, None, Some("AMQ9637")),
        ("SSLPEER('CN=java')", tls12, Some("java"), None),
        ("SSLCIPH(TLS_AES_256_GCM_SHA384)", tls12, Some("java"), Some("AMQ9631")),
        ("SSLCAUTH(REQUIRED)", tls13, Some("java"), None),
    ];
    let sampled = tools::count(&[0, 1, 2, 3, 4, 5][..], &[1, 2, 5]);
    let mut messages = 0;
    for (number, (attributes, suite, identity, refusal)) in cases.into_iter().enumerate() {
        // Each case keeps the attributes of the earlier ones.
        alter_app_channel(&service, attributes);
        if !sampled.contains(&number) {
            continue;
        }
        messages += if refusal.is_none() { 10 } else { 0 };
        let exited = java
            .start_with(&pki.java_options(suite, identity), "Fleet", &args, service.folder())
            .wait(TIMEOUT);
        assert_eq!(exited.status.success(), refusal.is_none(), "{attributes}: {}", exited.stderr);
        refusal.into_iter().for_each(|message| service.wait_until_logged(message));
    }
    wait::until("the messages", TIMEOUT, || (service.status()["area"]["messages"] == messages).then_some(()));
}

#[suite::tools]
#[test]
fn openssl_supports_server_and_mutual_tls() {
    tools::require_programs(&["openssl"]);
    let pki = Pki::default();
    pki.ca.client("DEV1").unwrap();
    let service = start_with_tls(&pki, "require_certificate = true\n[limits]\nhandshake_seconds_max = 2");
    let client = |address: std::net::SocketAddr, options: &str| {
        let verify = "-CAfile ca.pem -verify_return_error -verify_hostname localhost";
        let exited = pki.run("openssl", &format!("s_client -connect {address} {verify} {options}"));
        (exited.status.success(), exited.stdout + &exited.stderr)
    };
    std::fs::write(pki.file("long.pem"), std::fs::read(pki.file("ca.pem")).unwrap().repeat(200)).unwrap();
    let mutual = "-cert DEV1.pem -key DEV1.key";
    for (address, options, is_accepted, expected) in [
        (service.mq(), "-tls1_3", true, "New, TLSv1.3"),
        (service.mq(), "-tls1_2 -servername dev2e-app2e-svrconn.chl.mq.ibm.com", true, "New, TLSv1.2"),
        (service.mq(), &format!("-tls1_3 {mutual}"), true, "New, TLSv1.3"),
        (service.mq(), "-tls1_1 -cipher DEFAULT@SECLEVEL=0", false, "alert"),
        (service.mq(), "-tls1_2 -cipher AES128-SHA", false, "handshake failure"),
        (service.devices(), &format!("-tls1_2 {mutual} -sess_out session"), true, "New, TLSv1.2"),
        (service.devices(), "-tls1_2 -sess_in session", true, "Reused, TLSv1.2"),
        (service.devices(), &format!("-tls1_3 {mutual}"), true, "New, TLSv1.3"),
        (service.devices(), "-tls1_3 -ign_eof", false, "certificate required"),
    ] {
        let (succeeded, output) = client(address, options);
        assert!(succeeded == is_accepted && output.contains(expected), "{options}:\n{output}");
    }
    client(service.devices(), &format!("-tls1_3 -ign_eof {mutual} -cert_chain long.pem"));
    service.wait_until_logged("larger than 64 KiB");
    wait::until("the server's count", TIMEOUT, || {
        (service.metric("mqe_tls_handshakes_failed_total") == 4.0).then_some(())
    });
}

/// stunnel requires client certificates, and routes by SNI as an OpenShift route does, so only the expected
/// names reach the plaintext backend. Its own certificate is self-signed RSA without alternative names, which
/// is common for queue managers.
#[suite::tools]
#[test]
fn tools_channels_and_devices_connect_to_stunnel() {
    let stunnel = tools::program("stunnel4");
    tools::require_programs(&["openssl"]);
    let pki = Pki::default();
    let mut backend = linked::queue_manager(GATEWAY, "QM.TWO");
    backend.restart();
    pki.ca.client("app").unwrap();
    pki.run("openssl", "req -x509 -newkey rsa:2048 -nodes -subj /CN=qm2 -keyout qm2.key -out qm2.pem")
        .assert_success();
    pki.run(
        "openssl",
        &format!(
            "pkcs12 -export -in app.pem -inkey app.key -certfile ca.pem -out app.p12 -passout pass:{PASSWORD}"
        ),
    )
    .assert_success();
    std::fs::write(pki.file("password"), format!("{PASSWORD}\n")).unwrap();
    let (front, nowhere) = (free_address(), free_address());
    let mut config = format!(
        "foreground = yes\nsyslog = no\npid =\ncert = qm2.pem\nkey = qm2.key\nCAfile = ca.pem\nverifyChain = yes\n\
         [front]\naccept = {front}\nconnect = {nowhere}\n"
    );
    for (name, target, extra_config) in [
        ("dev2e-app2e-svrconn.chl.mq.ibm.com", backend.mq(), ""),
        ("one2e-two.chl.mq.ibm.com", backend.mq(), ""),
        ("localhost", backend.devices(), "cert = server.pem\nkey = server.key"),
    ] {
        writeln!(config, "[{name}]\nsni = front:{name}\nconnect = {target}\n{extra_config}").unwrap();
    }
    std::fs::write(pki.file("stunnel.conf"), config).unwrap();
    let mut command = Command::new(stunnel);
    command.arg("stunnel.conf").current_dir(pki.folder());
    let _stunnel = Process::start("stunnel", command, pki.folder());
    wait::until("stunnel", TIMEOUT, || std::net::TcpStream::connect(front).ok());

    let addresses =
        [nowhere, front].map(|address| serde_json::json!({ "host": "127.0.0.1", "port": address.port() }));
    let table = serde_json::json!({ "channel": [{
        "name": "DEV.APP.SVRCONN",
        "type": "clientConnection",
        "clientConnection": { "queueManager": "QM.TWO", "connection": addresses },
        "transmissionSecurity": { "cipherSpecification": "ECDHE_RSA_AES_128_GCM_SHA256", "certificatePeerName": "CN=qm2" },
    }] });
    std::fs::write(pki.file("ccdt.json"), table.to_string()).unwrap();
    let direct = format!("--connect DEV.APP.SVRCONN/TCP/127.0.0.1({})", front.port());
    let (pem, p12) = ("--cert app.pem --key app.key", "--cert app.p12 --key-password-file password");
    for (options, error) in [
        (format!("{direct} --ca qm2.pem {pem} --peer-name CN=qm2"), ""),
        (format!("--ccdt ccdt.json --ca qm2.pem {p12}"), ""),
        (format!("{direct} --ca qm2.pem {pem}"), "not valid for the host 127.0.0.1"),
        (format!("{direct} --ca ca.pem {pem} --peer-name CN=qm2"), "certificate is"),
        (format!("{direct} --ca qm2.pem --peer-name CN=qm2"), "requires a client certificate"),
        (format!("{direct} --ca qm2.pem {pem} --peer-name CN=qm2 --sni host"), "reconnect"),
        ("--ccdt ccdt.json --ca qm2.pem --cert app.p12".to_owned(), "password is wrong or missing"),
    ] {
        let exited = pki.run(GATEWAY, &format!("amqsput DEV.QUEUE.2 --file ccdt.json {options}"));
        assert!(
            exited.status.success() == error.is_empty() && exited.stderr.contains(error),
            "{options}: {}",
            exited.stderr
        );
    }
    assert_eq!(backend.depth("DEV.QUEUE.2"), 2);

    swarm::runtime().block_on(async {
        let files = TlsFiles::default()
            .with_ca(pki.file("ca.pem"))
            .with_identity(pki.file("app.pem"), pki.file("app.key"));
        let options = DeviceOptions::new(format!("localhost:{}", front.port()), "DEV1".parse().unwrap());
        let mut device = Device::open_with(options, Some(Connector::new(files).unwrap())).await.unwrap();
        assert!(device.until(TIMEOUT, |status| status.ready).await.unwrap(), "{:?}", device.status());
    });

    let section = pki.config_section().replace("/ca.pem'\ncrl", "/qm2.pem'\ncrl");
    let mut sender = Service::prepare(GATEWAY).with_config(&section);
    sender.restart();
    QueueManagerPair::CHANNEL.define(
        &sender,
        sender.mq(),
        &backend,
        front,
        "SSLCIPH(ANY_TLS13) SSLPEER('CN=qm2')",
    );
    QueueManagerPair::CHANNEL.start(&sender, &backend);
    let pair = QueueManagerPair { one: sender, two: backend };
    pair.send("DEV.QUEUE.1", "through the tunnel");
    pair.expect("DEV.QUEUE.1", &["through the tunnel"]);
}
