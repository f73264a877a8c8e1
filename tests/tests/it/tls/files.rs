//! Certificate files in the forms that real CAs and key stores produce, tested with `check`, startup,
//! `reload` and the tools.

use integration_tests::tls::PASSWORD;
use integration_tests::tools;

use super::*;
use crate::{expect_refusal, run_tool};

/// Returns whether `check` accepts the service's configuration, and its output.
fn check(pki: &Pki, service: &Service) -> (bool, String) {
    let args =
        format!("check --config {} --data {}", service.config_file().display(), service.data().display());
    let exited = pki.run(GATEWAY, &args);
    (exited.status.success(), exited.stdout + &exited.stderr)
}

/// Puts a message over TLS. Returns stderr if the put fails, and an empty string otherwise.
fn put(pki: &Pki, service: &Service, options: &str) -> String {
    let server = service.server("DEV.APP.SVRCONN");
    let exited = pki.run(GATEWAY, &format!("amqsput DEV.QUEUE.1 --file ca.pem --connect {server} {options}"));
    if exited.status.success() { String::new() } else { exited.stderr }
}

/// Writes a self-signed `NAME.pem` and `NAME.key`, and adds the certificate to `ca.pem`.
fn add_self_signed(pki: &Pki, name: &str, string_mask: &str, options: &str) {
    std::fs::write(
        pki.file("req.cnf"),
        format!("[req]\ndistinguished_name=req\nstring_mask={string_mask}\n"),
    )
    .unwrap();
    let key = format!("-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key");
    let names = format!("-subj /CN={name} -addext subjectAltName=IP:127.0.0.1");
    pki.run(
        "openssl",
        &format!("req -x509 -config req.cnf -days 99 {key} {names} -out {name}.pem {options}"),
    )
    .assert_success();
    let joined =
        ["ca.pem".to_owned(), format!("{name}.pem")].map(|file| std::fs::read(pki.file(&file)).unwrap());
    std::fs::write(pki.file("ca.pem"), joined.concat()).unwrap();
}

#[test]
fn expired_certificate_fails_reload_but_not_startup() {
    let pki = Pki::default();
    let mut service = start_with_tls(&pki, "");
    let expired = "CN=old,O=mqe-gateway trial expired on";
    pki.ca.issue("server", "old", vec!["127.0.0.1".to_owned()], -1).unwrap();
    let (is_accepted, checked) = check(&pki, &service);
    assert!(!is_accepted);
    for output in [
        checked,
        expect_refusal(&service, &["reload", "--dry-run"]),
        expect_refusal(&service, &["reload"]),
        service.problems(),
    ] {
        assert_contains(&output, expired);
    }
    assert_eq!(put(&pki, &service, "--ca ca.pem"), "");

    service.stop();
    service.restart();
    service.wait_until_logged(expired);
    let problems = service.problems();
    assert!(problems.contains(expired) && problems.lines().count() == 1, "{problems}");
    pki.ca.issue("server", "new", vec!["127.0.0.1".to_owned()], 20).unwrap();
    run_tool(&service, &["reload"]);
    assert_eq!(put(&pki, &service, "--ca ca.pem"), "");
    let (is_accepted, checked) = check(&pki, &service);
    assert!(is_accepted && checked.contains("CN=new,O=mqe-gateway trial expires on"), "{checked}");
}

#[suite::tools]
#[test]
fn chlauth_matches_certificates_in_any_encoding() {
    tools::require_programs(&["openssl"]);
    let pki = Pki::default();
    add_self_signed(&pki, "till", "MASK:0x800", "-set_serial 0x9F03");
    let service = start_with_tls(&pki, "");
    let options = "--ca ca.pem --cert till.pem --key till.key";
    alter_app_channel(&service, "SSLCIPH(ANY_TLS12) SSLPEER('CN=till')");
    assert_contains(
        &put(&pki, &service, options),
        "negotiated TLS_AES_256_GCM_SHA384, so pass the channel's SSLCIPH as --cipher",
    );
    let options = format!("{options} --cipher ANY_TLS12");
    assert_eq!(put(&pki, &service, &options), "");
    for names in ["SSLPEER('CN=till')", "SSLPEER('SERIALNUMBER=9F03')", "SSLPEER('CN=*') SSLCERTI('CN=till')"]
    {
        let record = format!("SET CHLAUTH(DEV.APP.SVRCONN) TYPE(SSLPEERMAP) {names}");
        service.mqsc(&format!("{record} USERSRC(NOACCESS)"));
        assert_contains(&put(&pki, &service, &options), "2035");
        service.mqsc(&format!("{record} ACTION(REMOVE)"));
    }
}

#[suite::tools]
#[test]
fn sender_presents_only_client_certificates() {
    tools::require_programs(&["openssl"]);
    let pki = Pki::default();
    add_self_signed(&pki, "public", "utf8only", "-addext extendedKeyUsage=serverAuth");
    pki.ca.client("sender").unwrap();
    let start = |name: &'static str, tls: &str| {
        let config = format!("{tls}[queue_manager]\nname = '{name}'\ntls = true\n");
        let mut service = Service::prepare(GATEWAY).with_names(name, "GATE1").with_config(&config);
        service.restart();
        service
    };
    let (public, two) =
        (pki.config_section().replace("/server.", "/public."), start("QM.TWO", &pki.config_section()));
    let outgoing = format!(
        "{public}outgoing_cert_file = '{}'\noutgoing_key_file = '{}'\n",
        pki.file("sender.pem").display(),
        pki.file("sender.key").display()
    );
    for (tls, receiver, lacks_certificate) in
        [(&public, "SSLCAUTH(OPTIONAL)", true), (&outgoing, "SSLPEER('CN=sender')", false)]
    {
        let one = start("QM.ONE", tls);
        assert_eq!(
            check(&pki, &one).1.contains("outgoing connections present no certificate"),
            lacks_certificate
        );
        one.mqsc("DEFINE QLOCAL(XMITQ) USAGE(XMITQ)");
        let address = format!("CONNAME('127.0.0.1({})')", two.mq().port());
        one.mqsc(&format!("DEFINE CHANNEL(ONE.TWO) CHLTYPE(SDR) {address} XMITQ(XMITQ) SSLCIPH(ANY)"));
        two.mqsc(&format!("DEFINE CHANNEL(ONE.TWO) CHLTYPE(RCVR) SSLCIPH(ANY) {receiver} REPLACE"));
        one.mqsc("PING CHANNEL(ONE.TWO)");
    }
}

#[suite::java]
#[test]
fn accepts_ec_key_store_from_keytool() {
    tools::require_programs(&["keytool"]);
    let pki = Pki::default();
    let key = "-genkeypair -keyalg EC -alias app -dname CN=app";
    pki.run("keytool", &format!("{key} -keystore app.p12 -storepass {PASSWORD}")).assert_success();
    std::fs::write(pki.file("password"), PASSWORD).unwrap();
    let (store, password) = (pki.file("app.p12"), pki.file("password"));
    let mut service = Service::prepare(GATEWAY).with_config(&format!(
        "[tls]\ncert_file = {store:?}\nclient_ca_file = {store:?}\nkey_password_file = {password:?}\n\
         [queue_manager]\ntls = true\n"
    ));
    service.restart();
    alter_app_channel(&service, "SSLCIPH(ANY) SSLPEER('CN=app')");
    assert_eq!(
        put(&pki, &service, "--ca app.p12 --cert app.p12 --key-password-file password --peer-name CN=app"),
        ""
    );
}
