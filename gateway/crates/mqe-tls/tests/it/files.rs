//! Tests of loading certificate files, and of the errors for invalid ones.

use mqe_tls::{Acceptor, ClientAuth, Files, Reload};

use crate::Pki;

fn load(files: Files) -> Result<Acceptor, mqe_tls::FileError> {
    Acceptor::new(files, ClientAuth::Optional)
}

#[test]
fn combined_pem_loads_in_any_order() {
    let pki = Pki::new();
    let text = [pki.read("ca.pem"), "a comment\n".to_owned(), pki.read("server.key"), pki.read("server.pem")]
        .concat();
    let mut files = Files::default();
    files.cert = Some(pki.write("all.pem", format!("\u{feff}{}", text.replace('\n', "\r\n"))));
    assert_eq!(load(files).unwrap().expiries().len(), 1);
}

#[test]
fn key_errors_do_not_quote_the_key() {
    let pki = Pki::new();
    let key = pki.read("server.key");
    for (name, content, expected) in [
        ("other.key", pki.read("client.key").into_bytes(), "does not match the certificate"),
        ("cut.key", key[..key.len() - 30].into(), "damaged or incomplete"),
        ("two.key", key.repeat(2).into(), "several private keys"),
        ("cert.key", pki.read("server.pem").into(), "no private key"),
        ("locked.key", key.replace("PRIVATE", "ENCRYPTED PRIVATE").into(), "openssl pkey"),
        ("empty.key", Vec::new(), "not PEM, DER or PKCS#12"),
        ("store.jks", vec![0xFE, 0xED, 0xFE, 0xED, 0, 0, 0, 2], "keytool -importkeystore"),
        ("key.kdb", vec![0x37, 0x48, 6, 2], "runmqakm -keydb -convert"),
    ] {
        let mut files = pki.server.clone();
        files.key = Some(pki.write(name, content));
        let error = load(files).unwrap_err().to_string();
        assert!(error.contains(name) && error.contains(expected), "{error}");
        assert!(!key.lines().skip(1).any(|line| error.contains(line)), "{error}");
    }
}

#[test]
fn rejects_oversized_chain() {
    let pki = Pki::new();
    pki.write("server.pem", pki.read("server.pem") + &pki.read("ca.pem").repeat(200));
    assert!(load(pki.server).unwrap_err().to_string().contains("chain is larger than"));
}

#[test]
fn crl_must_be_signed_by_its_ca() {
    let (pki, other) = (Pki::new(), Pki::new());
    let error = load(pki.server.clone().with_crl(other.ca.revoke(&[]).unwrap())).unwrap_err().to_string();
    assert!(error.contains("not signed by the CA"), "{error}");
    let error = load(pki.server.clone().with_crl(pki.ca.ca_file())).unwrap_err().to_string();
    assert!(error.contains("no revocation list"), "{error}");
}

#[test]
fn failed_reload_keeps_previous_certificate() {
    let pki = Pki::new();
    let acceptor = load(pki.server.clone()).unwrap();
    let before = acceptor.expiries();
    assert_eq!(acceptor.reload(), Ok(false));
    pki.write("server.pem", "");
    assert!(acceptor.reload().is_err() && acceptor.reload().is_err());
    assert_eq!(acceptor.expiries(), before);
    pki.ca.server(&[]).unwrap();
    assert_eq!(acceptor.reload(), Ok(true));
    assert_ne!(acceptor.expiries(), before);
}
