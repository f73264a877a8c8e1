//! Tests of files that parse but would break handshakes. The initial load reports them, and a reload rejects
//! them.

use mqe_tls::{Acceptor, ClientAuth, Files, Reload, Severity};
use rcgen::ExtendedKeyUsagePurpose;

use crate::Pki;
use crate::builder::{Cert, Side, bundle, ca, days, expired, leaf, pem, resign_as_version_1, with};

fn start(files: &Files) -> Acceptor {
    Acceptor::new(files.clone(), ClientAuth::Optional).unwrap()
}

/// Replaces one file of a working set and asserts that a reload fails with `expected`. If `at_start` is
/// given, an initial load must report the same problem with that severity.
#[track_caller]
fn check(pki: &Pki, files: &Files, name: &str, content: &str, expected: &str, at_start: Option<Severity>) {
    let (running, before) = (start(files), pki.read(name));
    assert_eq!(running.findings(), []);
    let expiries = running.expiries();
    pki.write(name, content);
    for outcome in [running.check_reload(), running.reload().map(drop), running.reload().map(drop)] {
        let error = outcome.expect_err(expected).to_string();
        assert!(error.contains(name) && error.contains(expected), "{expected}: {error}");
    }
    assert_eq!(running.expiries(), expiries);
    if let Some(severity) = at_start {
        let findings = start(files).findings();
        assert!(
            findings.iter().any(|one| one.severity == severity && one.text.contains(expected)),
            "{findings:?}"
        );
    }
    pki.write(name, before);
}

#[test]
fn reload_rejects_unusable_certificate() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let issuing = root.issue(ca("issuing"));
    let end_entity = issuing.issue(leaf("end"));
    let files = pki.files_with_chain(&[&end_entity, &issuing]);
    let renewed = |params| end_entity.reissue(params, Some(&issuing));
    let for_clients = |params: &mut rcgen::CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    };
    for (chain, expected) in [
        ([&renewed(expired(leaf("end"))), &issuing], "CN=end,O=Example expired on"),
        (
            [&renewed(with(leaf("end"), |params| params.not_before = days(2))), &issuing],
            "is not valid before",
        ),
        ([&renewed(with(leaf("end"), for_clients)), &issuing], "serverAuth"),
        ([&renewed(leaf("end")).into_version_1(Some(&issuing)), &issuing], "version 1"),
        (
            [&end_entity, &issuing.reissue(expired(ca("issuing")), Some(&root))],
            "CN=issuing,O=Example, which expired",
        ),
        ([&end_entity, &root.issue(ca("issuing"))], "its own intermediates"),
    ] {
        check(&pki, &files, "own.pem", &bundle(&chain), expected, Some(Severity::Fault));
    }
    check(&pki, &files, "own.pem", &bundle(&[&end_entity]), "no longer has the intermediate", None);
    let nameless = renewed(with(leaf("end"), |params| params.subject_alt_names.clear()));
    check(&pki, &files, "own.pem", &bundle(&[&nameless, &issuing]), "subject alternative names", None);
    let from_next_ca = end_entity.reissue(leaf("end"), Some(&root.issue(ca("next"))));
    check(&pki, &files, "own.pem", &bundle(&[&from_next_ca]), "certificate of the new issuer", None);
    let foreign = renewed(leaf_for_host("other.example.com"));
    check(&pki, &files, "own.pem", &bundle(&[&foreign, &issuing]), "such as localhost", None);
}

fn leaf_for_host(host: &str) -> rcgen::CertificateParams {
    with(leaf("end"), |params| {
        params.subject_alt_names = vec![rcgen::SanType::DnsName(host.try_into().unwrap())];
    })
}

#[test]
fn renewal_accepts_wildcard_and_leftover_certificate() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let (end_entity, old) = (root.issue(leaf_for_host("gate.example.com")), root.issue(expired(leaf("old"))));
    let running = start(&pki.files_with_chain(&[&end_entity, &root]));
    for host in ["*.example.com", "other.example.com"] {
        pki.write("own.pem", bundle(&[&old, &end_entity.reissue(leaf_for_host(host), Some(&root)), &root]));
        assert_eq!(running.reload(), Ok(true));
        assert!(running.expiries().iter().all(|one| !one.certificate.subject.contains("old")));
    }
}

#[test]
fn leaf_marked_as_ca_is_reported() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let device = Cert::new(with(ca("DEV1"), |params| params.key_usages.clear()), None);
    let findings = start(&pki.files_with_trusted(&[&root, &device], "")).findings();
    assert!(
        matches!(&findings[..], [one] if one.text.contains("DEV1,O=Example is marked as a CA")),
        "{findings:?}"
    );
}

#[tokio::test]
async fn missing_or_older_crl_keeps_revocations() {
    let (pki, one, two) = (Pki::new(), Cert::new(ca("one"), None), Cert::new(ca("two"), None));
    let end_entity = one.issue(leaf("end"));
    let older = pem("X509 CRL", &one.crl_between(days(-9), days(9), &[]));
    let pair = Side::Client.pair(
        pki.files_with_chain(&[&end_entity]),
        pki.files_with_trusted(&[&one, &two], &one.crl(&[&end_entity])),
    );
    for crls in [two.crl(&[]), older] {
        pki.write("lists.pem", crls);
        assert_eq!(pair.0.reload(), Ok(true));
        assert!(Side::Client.connect(&pair).await.unwrap_err().to_string().contains("is revoked"));
        assert_eq!(pair.0.findings()[0].severity, Severity::Warning);
    }
    // Only a newer list from the CA can undo a revocation.
    pki.write("lists.pem", pem("X509 CRL", &one.crl_between(days(-1), days(9), &[])));
    assert_eq!((pair.0.reload(), pair.0.findings()), (Ok(true), Vec::new()));
    assert!(Side::Client.connect(&pair).await.is_ok());
}

#[test]
fn reload_rejects_unusable_ca() {
    let (pki, one, two) = (Pki::new(), Cert::new(ca("one"), None), Cert::new(ca("two"), None));
    let (files, old) = (pki.files_with_trusted(&[&one, &two], ""), Cert::new(expired(ca("two")), None));
    for (content, expected, at_start) in [
        (bundle(&[&old]), "CN=two,O=Example expired on", Some(Severity::Fault)),
        (bundle(&[&one, &old]), "CN=two,O=Example expired on", Some(Severity::Warning)),
        (bundle(&[&one, &two.reissue(leaf("two"), None)]), "is not a CA", Some(Severity::Note)),
        (bundle(&[&one.issue(leaf("end"))]), "no longer has a CA", None),
    ] {
        check(&pki, &files, "trusted.pem", &content, expected, at_start);
    }
    let running = start(&files);
    for trusted in [&[&one, &old, &two][..], &[&one]] {
        pki.write("trusted.pem", bundle(trusted));
        assert_eq!(running.reload(), Ok(true));
        assert!(running.findings().iter().all(|finding| finding.severity == Severity::Note));
    }
}

#[test]
fn skipped_file_content_is_reported() {
    let (pki, one, two) = (Pki::new(), Cert::new(ca("one"), None), Cert::new(ca("two"), None));
    let (files, first, second) = (pki.files_with_trusted(&[&one], ""), bundle(&[&one]), bundle(&[&two]));
    for (rest, expected) in [
        (second.replacen("-----", "----", 1), "outside a PEM section"),
        (second.replace("-----", "—–"), "outside a PEM section"),
        (second.lines().skip(1).collect::<Vec<_>>().join("\n"), "outside a PEM section"),
        (String::from_utf8_lossy(&two.der).into_owned(), "outside a PEM section"),
        (second.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), "openssl x509"),
        (pem("CERTIFICATE", &two.der[..100]), "it is damaged"),
    ] {
        check(&pki, &files, "trusted.pem", &(first.clone() + &rest), expected, Some(Severity::Fault));
    }
    for (rest, expected) in
        [(one.crl(&[]), "crl_file"), (one.key.serialize_pem(), "key"), (pem("OTHER", &[1]), "line")]
    {
        pki.write("trusted.pem", first.clone() + &rest);
        assert!(start(&files).findings()[0].text.contains(expected), "{expected}");
    }
}

#[test]
fn reload_rejects_unusable_crl() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let files = pki.files_with_trusted(&[&root], &root.crl(&[]));
    let old = pem("X509 CRL", &resign_as_version_1(&root.crl_until(days(9), &[]), &root.key));
    check(&pki, &files, "lists.pem", &old, "is version 1", None);
}

#[suite::tools]
#[test]
fn reload_rejects_crl_signed_with_sha1() {
    let pki = Pki::new();
    let root = Cert::new(ca("root"), None);
    let files = pki.files_with_trusted(&[&root], &root.crl(&[]));
    pki.write("root.pem", bundle(&[&root]) + &root.key.serialize_pem());
    pki.write("ca.cnf", "[ca]\ndefault_ca=ca\ndatabase=index\ncrlnumber=number\n");
    pki.write("index", "");
    pki.write("number", "01\n");
    let args = "ca -config ca.cnf -cert root.pem -keyfile root.pem -gencrl -crldays 9 -md sha1 -out sha1.pem";
    pki.openssl(args).unwrap();
    check(&pki, &files, "lists.pem", &pki.read("sha1.pem"), "ecdsa-with-SHA1", Some(Severity::Fault));
}

#[tokio::test]
async fn crl_applies_while_key_is_invalid() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let end_entity = root.issue(leaf("end"));
    for break_key in
        [|key: &std::path::Path| std::fs::write(key, ""), |key: &std::path::Path| std::fs::remove_file(key)]
    {
        let key = pki.ca.server(&[]).unwrap().key.unwrap();
        let pair = Side::Client
            .pair(pki.files_with_chain(&[&end_entity]), pki.files_with_trusted(&[&root], &root.crl(&[])));
        break_key(&key).unwrap();
        assert!(pair.0.reload().is_err() && Side::Client.connect(&pair).await.is_ok());
        pki.write("lists.pem", root.crl(&[&end_entity]));
        assert!(pair.0.reload().unwrap_err().to_string().contains("server.key"));
        assert!(Side::Client.connect(&pair).await.unwrap_err().to_string().contains("is revoked"));
    }
}

#[test]
fn existing_fault_does_not_block_reload() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    for (end_entity, expected) in
        [(root.issue(expired(leaf("end"))), "expired on"), (root.issue(leaf("end")), "is revoked")]
    {
        let running =
            start(&pki.files_with_chain(&[&end_entity]).with_crl(pki.write("lists.pem", root.crl(&[]))));
        pki.write("lists.pem", root.crl(&[&end_entity]));
        assert_eq!(running.reload(), Ok(true));
        assert!(running.findings()[0].text.contains(expected), "{:?}", running.findings());
    }
}
