//! Tests of files that parse but would break handshakes. The initial load reports them, and a reload rejects
//! them.

use mqe_tls::{Acceptor, ClientAuth, Files, Reload, Severity};
use rcgen::ExtendedKeyUsagePurpose;

use crate::Pki;
use crate::builder::{Cert, End, bundle, ca, days, end, expired, openssl, pem, with, without_outer_fields};

fn start(files: &Files) -> Acceptor {
    Acceptor::new(files.clone(), ClientAuth::Optional).unwrap()
}

/// Replaces one file of a working set and asserts that a reload fails with `expected`. If `at_start` is
/// given, an initial load must report the same problem with that severity.
#[track_caller]
fn check(
    pki: &Pki,
    files: &Files,
    (name, content): (&str, &str),
    expected: &str,
    at_start: Option<Severity>,
) {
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
fn an_unusable_certificate_never_replaces_one_that_works() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let issuing = root.issue(ca("issuing"));
    let own = issuing.issue(end("end"));
    let files = pki.presenting(&[&own, &issuing]);
    let renewed = |params| own.reissue(params, Some(&issuing));
    let for_clients = |params: &mut rcgen::CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    };
    for (chain, expected) in [
        ([&renewed(expired(end("end"))), &issuing], "CN=end,O=Example expired on"),
        ([&renewed(with(end("end"), |params| params.not_before = days(2))), &issuing], "is not valid before"),
        ([&renewed(with(end("end"), for_clients)), &issuing], "serverAuth"),
        ([&renewed(end("end")).into_version_1(Some(&issuing)), &issuing], "version 1"),
        (
            [&own, &issuing.reissue(expired(ca("issuing")), Some(&root))],
            "CN=issuing,O=Example, which expired",
        ),
        ([&own, &root.issue(ca("issuing"))], "its own intermediates"),
    ] {
        check(&pki, &files, ("own.pem", &bundle(&chain)), expected, Some(Severity::Fault));
    }
    check(&pki, &files, ("own.pem", &bundle(&[&own])), "no longer has the intermediate", None);
    let nameless = renewed(with(end("end"), |params| params.subject_alt_names.clear()));
    check(&pki, &files, ("own.pem", &bundle(&[&nameless, &issuing])), "subject alternative names", None);
    let of_next_ca = own.reissue(end("end"), Some(&root.issue(ca("next"))));
    check(&pki, &files, ("own.pem", &bundle(&[&of_next_ca])), "certificate of the new issuer", None);
    let foreign = renewed(named("other.example.com"));
    check(&pki, &files, ("own.pem", &bundle(&[&foreign, &issuing])), "such as localhost", None);
}

fn named(host: &str) -> rcgen::CertificateParams {
    with(end("end"), |params| {
        params.subject_alt_names = vec![rcgen::SanType::DnsName(host.try_into().unwrap())];
    })
}

#[test]
fn a_renewal_may_use_a_wildcard_and_leave_the_old_certificate_in_the_file() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let (own, old) = (root.issue(named("gate.example.com")), root.issue(expired(end("old"))));
    let running = start(&pki.presenting(&[&own, &root]));
    for host in ["*.example.com", "other.example.com"] {
        pki.write("own.pem", bundle(&[&old, &own.reissue(named(host), Some(&root)), &root]));
        assert_eq!(running.reload(), Ok(true));
        assert!(running.expiries().iter().all(|one| !one.certificate.subject.contains("old")));
    }
}

#[test]
fn a_self_signed_end_that_is_marked_as_a_ca_gets_a_note() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let device = Cert::new(with(ca("DEV1"), |params| params.key_usages.clear()), None);
    let findings = start(&pki.trusting(&[&root, &device], "")).findings();
    assert!(
        matches!(&findings[..], [one] if one.text.contains("DEV1,O=Example is marked as a CA")),
        "{findings:?}"
    );
}

#[tokio::test]
async fn a_missing_or_older_list_readmits_nobody() {
    let (pki, one, two) = (Pki::new(), Cert::new(ca("one"), None), Cert::new(ca("two"), None));
    let own = one.issue(end("end"));
    let older = pem("X509 CRL", &one.list_of(days(-9), days(9), &[]));
    let pair = End::Client.pair(pki.presenting(&[&own]), pki.trusting(&[&one, &two], &one.list(&[&own])));
    for lists in [two.list(&[]), older] {
        pki.write("lists.pem", lists);
        assert_eq!(pair.0.reload(), Ok(true));
        assert!(End::Client.connect(&pair).await.unwrap_err().contains("is revoked"));
        assert_eq!(pair.0.findings()[0].severity, Severity::Warning);
    }
    // Only a newer list from the CA can undo a revocation.
    pki.write("lists.pem", pem("X509 CRL", &one.list_of(days(-1), days(9), &[])));
    assert_eq!((pair.0.reload(), pair.0.findings()), (Ok(true), Vec::new()));
    assert!(End::Client.connect(&pair).await.is_ok());
}

#[test]
fn an_unusable_ca_never_replaces_one_that_works() {
    let (pki, one, two) = (Pki::new(), Cert::new(ca("one"), None), Cert::new(ca("two"), None));
    let (files, old) = (pki.trusting(&[&one, &two], ""), Cert::new(expired(ca("two")), None));
    for (content, expected, at_start) in [
        (bundle(&[&old]), "CN=two,O=Example expired on", Some(Severity::Fault)),
        (bundle(&[&one, &old]), "CN=two,O=Example expired on", Some(Severity::Warning)),
        (bundle(&[&one, &two.reissue(end("two"), None)]), "is not a CA", Some(Severity::Note)),
        (bundle(&[&one.issue(end("end"))]), "no longer has a CA", None),
    ] {
        check(&pki, &files, ("trusted.pem", &content), expected, at_start);
    }
    let running = start(&files);
    for trusted in [&[&one, &old, &two][..], &[&one]] {
        pki.write("trusted.pem", bundle(trusted));
        assert_eq!(running.reload(), Ok(true));
        assert!(running.findings().iter().all(|finding| finding.severity == Severity::Note));
    }
}

#[test]
fn no_part_of_a_file_is_skipped_silently() {
    let (pki, one, two) = (Pki::new(), Cert::new(ca("one"), None), Cert::new(ca("two"), None));
    let (files, first, second) = (pki.trusting(&[&one], ""), bundle(&[&one]), bundle(&[&two]));
    for (rest, expected) in [
        (second.replacen("-----", "----", 1), "outside a PEM section"),
        (second.replace("-----", "—–"), "outside a PEM section"),
        (second.lines().skip(1).collect::<Vec<_>>().join("\n"), "outside a PEM section"),
        (String::from_utf8_lossy(&two.der).into_owned(), "outside a PEM section"),
        (second.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), "openssl x509"),
        (pem("CERTIFICATE", &two.der[..100]), "it is damaged"),
    ] {
        check(&pki, &files, ("trusted.pem", &(first.clone() + &rest)), expected, Some(Severity::Fault));
    }
    for (rest, expected) in
        [(one.list(&[]), "crl_file"), (one.key.serialize_pem(), "key"), (pem("OTHER", &[1]), "line")]
    {
        pki.write("trusted.pem", first.clone() + &rest);
        assert!(start(&files).findings()[0].text.contains(expected), "{expected}");
    }
}

#[test]
fn an_unusable_list_never_replaces_one_that_works() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let files = pki.trusting(&[&root], &root.list(&[]));
    let old = pem("X509 CRL", &without_outer_fields(&root.list_until(days(9), &[]), &root.key));
    check(&pki, &files, ("lists.pem", &old), "is version 1", None);
    let Some(openssl) = openssl() else { return };
    pki.write("root.pem", bundle(&[&root]) + &root.key.serialize_pem());
    pki.write("ca.cnf", "[ca]\ndefault_ca=ca\ndatabase=index\ncrlnumber=number\n");
    pki.write("index", "");
    pki.write("number", "01\n");
    let args = "ca -config ca.cnf -cert root.pem -keyfile root.pem -gencrl -crldays 9 -md sha1 -out sha1.pem";
    pki.openssl(&openssl, args).unwrap();
    check(&pki, &files, ("lists.pem", &pki.read("sha1.pem")), "ecdsa-with-SHA1", Some(Severity::Fault));
}

#[tokio::test]
async fn a_revocation_does_not_wait_for_another_file() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let own = root.issue(end("end"));
    for break_key in
        [|key: &std::path::Path| std::fs::write(key, ""), |key: &std::path::Path| std::fs::remove_file(key)]
    {
        let key = pki.ca.server(&[]).unwrap().key.unwrap();
        let pair = End::Client.pair(pki.presenting(&[&own]), pki.trusting(&[&root], &root.list(&[])));
        break_key(&key).unwrap();
        assert!(pair.0.reload().is_err() && End::Client.connect(&pair).await.is_ok());
        pki.write("lists.pem", root.list(&[&own]));
        assert!(pair.0.reload().unwrap_err().to_string().contains("server.key"));
        assert!(End::Client.connect(&pair).await.unwrap_err().contains("is revoked"));
    }
}

#[test]
fn a_fault_that_is_already_in_use_does_not_block_a_reload() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    for (own, expected) in
        [(root.issue(expired(end("end"))), "expired on"), (root.issue(end("end")), "is revoked")]
    {
        let running = start(&pki.presenting(&[&own]).with_crl(pki.write("lists.pem", root.list(&[]))));
        pki.write("lists.pem", root.list(&[&own]));
        assert_eq!(running.reload(), Ok(true));
        assert!(running.findings()[0].text.contains(expected), "{:?}", running.findings());
    }
}
