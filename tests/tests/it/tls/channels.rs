//! MQ clients and message channels over TLS, and the reloading of certificates.

use integration_tests::linked::QueueManagerPair;
use integration_tests::mq::Mq;
use mq_client::{ClientError, TlsOptions};
use mq_wire::StatusCode;
use mqe_tls::Connector;

use super::*;
use crate::expect_refusal;

fn connect(service: &Service, connector: Option<&Connector>) -> Result<Mq, ClientError> {
    let tls = connector.cloned().map(TlsOptions::new);
    Mq::connect_with(&service.connect_options("DEV.APP.SVRCONN"), tls.as_ref())
}

#[test]
fn channel_enforces_tls_attributes() {
    let pki = Pki::default();
    let service = start_with_tls(&pki, "");
    let (anonymous, till) = (pki.anonymous_connector(), pki.connector("till"));
    let [cipher, certificate, name] =
        [StatusCode::CIPHER_SPEC, StatusCode::SSL_CLIENT_CERTIFICATE, StatusCode::PEER_NAME].map(Some);
    for (attributes, expected) in [
        ("SSLCIPH(' ')", [None, None, None]),
        ("SSLCIPH(ANY_TLS12)", [cipher, cipher, cipher]),
        ("SSLCIPH(ANY_TLS13) SSLCAUTH(REQUIRED)", [cipher, certificate, None]),
        ("SSLCAUTH(OPTIONAL)", [cipher, None, None]),
        ("SSLPEER('CN=other')", [cipher, certificate, name]),
        ("SSLPEER('CN=ti*')", [cipher, certificate, None]),
    ] {
        alter_app_channel(&service, attributes);
        let refusal = |connector| connect(&service, connector).err().map(|error| error.status().unwrap());
        assert_eq!([None, Some(&anonymous), Some(&till)].map(refusal), expected, "{attributes}");
    }
    service.wait_until_logged("does not match SSLPEER(CN=other)");
    let mut app = connect(&service, Some(&till)).unwrap();
    let long = vec![7; 3 << 20];
    app.put_one("DEV.QUEUE.1", "", long.clone()).unwrap();
    assert!(app.drain("DEV.QUEUE.1")[0].data == long);
    assert_contains(
        &service.mqsc("DISPLAY CHSTATUS(DEV.APP.SVRCONN) SSLPEER"),
        ",CN=till,O=mqe-gateway trial)",
    );

    let expired = Connector::new(pki.ca.issue("old", "till", Vec::new(), -1).unwrap()).unwrap();
    let error = connect(&service, Some(&expired)).unwrap_err();
    assert!(matches!(error, ClientError::Tls { .. }) && error.to_string().contains("has expired"), "{error}");
    service.wait_until_logged("certificate expired on");
}

#[test]
fn tls_mismatch_is_explained() {
    let pki = Pki::default();
    let plain = Service::start(GATEWAY);
    assert_contains(&connect(&plain, Some(&pki.anonymous_connector())).unwrap_err().to_string(), "TLS");
    plain.wait_until_logged("[queue_manager] lacks tls = true");

    let config = format!("{}[queue_manager]\ntls = true\nrequire_tls = true\n", pki.config_section());
    let mut strict = Service::prepare(GATEWAY).with_config(&config);
    strict.restart();
    assert_eq!(connect(&strict, None).unwrap_err().status(), Some(StatusCode::CIPHER_SPEC));
    strict.wait_until_logged("require_tls = true");
    connect(&strict, Some(&pki.anonymous_connector())).unwrap();
}

#[test]
fn sender_and_receiver_verify_each_other() {
    let pki = Pki::default();
    let [one, two] = ["QM.ONE", "QM.TWO"].map(|name| {
        let config = format!("{}[queue_manager]\nname = '{name}'\ntls = true\n", pki.config_section());
        let mut service = Service::prepare(GATEWAY).with_names(name, "GATE1").with_config(&config);
        service.restart();
        service
    });
    QueueManagerPair::CHANNEL.define(&one, one.mq(), &two, two.mq(), "");
    let pair = QueueManagerPair { one, two };
    let matching = "SSLCIPH(ECDHE_ECDSA_AES_256_GCM_SHA384) SSLPEER('CN=localhost')";
    for (sender, receiver, expected) in [
        ("SSLCIPH(' ')", matching, "AMQ9641"),
        ("SSLCIPH(ANY) SSLPEER('CN=other')", matching, "does not match CN=other"),
        (matching, "SSLPEER('CN=other')", "AMQ9643"),
    ] {
        QueueManagerPair::CHANNEL.alter(&pair.one, sender, &pair.two, receiver);
        assert_contains(&pair.one.try_mqsc("PING CHANNEL(ONE.TWO)").0, expected);
    }
    pair.restart_channel_with(matching, matching);
    pair.send("DEV.QUEUE.1", "an order");
    pair.expect("DEV.QUEUE.1", &["an order"]);
    for service in [&pair.one, &pair.two] {
        let status = service.mqsc("DISPLAY CHSTATUS(ONE.TWO) ALL");
        assert_contains(&status, ",CN=localhost,");
        assert_contains(&status, "SSLCIPH(ECDHE_ECDSA_AES_256_GCM_SHA384)");
    }
}

#[test]
fn reports_invalid_and_expiring_certificates() {
    let pki = Pki::default();
    let service = start_with_tls(&pki, "");
    let expiring = format!("mqe_certificate_expiring{{file=\"{}\"}}", pki.file("server.pem").display());
    assert_eq!((service.problems().as_str(), service.metric(&expiring)), ("", 0.0));
    let mut app = connect(&service, Some(&pki.anonymous_connector())).unwrap();

    pki.ca.client("other").unwrap();
    std::fs::rename(pki.file("other.key"), pki.file("server.key")).unwrap();
    let (text, failed) = service.try_mqsc("REFRESH SECURITY TYPE(SSL)");
    assert!(failed);
    for output in [text, expect_refusal(&service, &["reload"]), service.problems()] {
        assert_contains(&output, "server.key: the key does not match the certificate");
    }
    connect(&service, Some(&pki.anonymous_connector())).unwrap();

    pki.ca.issue("server", "renewed", vec!["127.0.0.1".to_owned()], 29).unwrap();
    service.mqsc("REFRESH SECURITY TYPE(SSL)");
    let problems = service.problems();
    assert!(problems.contains("CN=renewed") && problems.lines().count() == 1, "{problems}");
    assert_eq!(service.metric(&expiring), 1.0);
    app.put_one("DEV.QUEUE.1", "", "still connected").unwrap();
}
