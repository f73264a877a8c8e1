//! Tests of which certificates are accepted in each direction, and of how their names are decoded.

use mqe_tls::{Acceptor, Connector, Reload};
use rcgen::{BasicConstraints, DnValue, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::Pki;
use crate::builder::{Cert, End, ca, days, end, expired, with};

/// Asserts that verification fails with `refusal` in both directions, or succeeds if `refusal` is empty.
async fn check(chain: &[&Cert], trusted: &[&Cert], lists: &str, refusal: &str) {
    let pki = Pki::new();
    for end in End::BOTH {
        let error = end.verdict(&pki, chain, trusted, lists).await.err().unwrap_or_default();
        assert!(
            error.contains(refusal) && error.is_empty() == refusal.is_empty(),
            "{end:?}, {refusal}: {error}"
        );
    }
}

#[tokio::test]
async fn a_certificate_that_is_not_a_ca_vouches_only_for_itself() {
    let root = Cert::new(ca("root"), None);
    let unmarked = with(end("one"), |params| params.is_ca = IsCa::NoCa);
    for pinned in [Cert::new(end("one"), None), Cert::new(unmarked, None), root.issue(end("one"))] {
        check(&[&pinned], &[&pinned], "", "").await;
        check(&[&pinned.issue(end("two"))], &[&pinned], "", "CN=one,O=Example, which is not a CA").await;
        check(&[&root.issue(end("one"))], &[&pinned], "", "differs from the certificate with the same name")
            .await;
    }
    let marked = Cert::new(with(end("one"), |params| params.is_ca = ca("").is_ca), None);
    check(&[&marked], &[&marked], "", "").await;
    check(&[&marked], &[&root], "", "is self-signed and not in the CA file").await;
    let old = Cert::new(expired(end("one")), None);
    check(&[&old], &[&old], "", "expired on").await;
}

#[tokio::test]
async fn every_issuer_is_checked_wherever_it_is() {
    let root = Cert::new(ca("root"), None);
    let middle = root.issue(ca("middle"));
    let issuing = middle.issue(ca("issuing"));
    let own = issuing.issue(end("end"));
    let changed = |change: fn(&mut rcgen::CertificateParams)| with(ca("middle"), change);
    for (params, refusal) in [
        (ca("middle"), ""),
        (expired(ca("middle")), "expired on"),
        (changed(|params| params.not_before = days(2)), "is not valid before"),
        (changed(|params| params.is_ca = IsCa::ExplicitNoCa), "is not a CA"),
        (changed(|params| params.key_usages = vec![KeyUsagePurpose::CrlSign]), "keyCertSign"),
        (changed(|params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))), "pathlen"),
        (
            changed(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning]),
            "extended key",
        ),
    ] {
        let middle = middle.reissue(params, Some(&root));
        check(&[&own, &issuing, &middle], &[&root], "", refusal).await;
        check(&[&own, &issuing], &[&middle], "", refusal).await;
        check(&[&own], &[&issuing, &middle, &root], "", refusal).await;
    }
}

#[tokio::test]
async fn old_and_renewed_roots_work() {
    let root = Cert::new(ca("root"), None);
    let own = root.issue(end("end"));
    check(&[&own], &[&root.reissue(ca("root"), None).into_version_1(None)], "", "").await;
    check(&[&own], &[&root.reissue(expired(ca("root")), None), &root], "", "").await;
    check(&[&own.into_version_1(Some(&root))], &[&root], "", "version 1; reissue it with an extension").await;
}

#[tokio::test]
async fn a_list_applies_to_the_key_that_signed_it() {
    let root = Cert::new(ca("root"), None);
    for issuer in [None, Some(&root)] {
        let [old, new] = [(); 2].map(|()| Cert::new(ca("fleet"), issuer));
        let own = new.issue(end("end"));
        let trusted = issuer.map_or(vec![&old, &new], |root| vec![root]);
        check(&[&own, &new], &trusted, &(old.list(&[&own]) + &new.list(&[])), "").await;
        check(&[&own, &new], &trusted, &(old.list(&[]) + &new.list(&[&own])), "is revoked").await;
    }
    let name = DnValue::PrintableString("ROOT".try_into().unwrap());
    let (own, respelled) = (root.issue(end("end")), root.reissue(end(name), None));
    check(&[&own], &[&root], &respelled.list(&[&own]), "is revoked").await;
}

#[tokio::test]
async fn revoking_an_entry_of_the_ca_file_closes_its_connections() {
    let (pki, root, pinned) = (Pki::new(), Cert::new(ca("root"), None), Cert::new(end("one"), None));
    let (namesake, middle) = (Cert::new(ca("root"), None), root.issue(ca("middle")));
    let issuing = middle.issue(ca("issuing"));
    let (own, direct) = (issuing.issue(end("end")), middle.issue(end("end")));
    for (chain, trusted, (signer, revoked), is_closed) in [
        (vec![&own], vec![&root, &middle, &issuing], (&root, &middle), true),
        (vec![&own, &middle], vec![&root, &issuing], (&root, &middle), true),
        (vec![&direct], vec![&middle], (&root, &middle), true),
        (vec![&direct], vec![&middle], (&middle, &direct), true),
        (vec![&pinned], vec![&pinned], (&pinned, &pinned), true),
        (vec![&direct], vec![&root, &namesake, &middle], (&namesake, &middle), false),
    ] {
        for end in End::BOTH {
            let pair: (Acceptor, Connector) =
                end.pair(pki.presenting(&chain), pki.trusting(&trusted, &signer.list(&[])));
            let connections = [end.connect(&pair).await.unwrap(), end.connect(&pair).await.unwrap()];
            assert!(connections[1].0.is_resumed());
            pki.write("lists.pem", signer.list(&[revoked]));
            assert_eq!(if end == End::Client { pair.0.reload() } else { pair.1.reload() }, Ok(true));
            for (mut verifier, mut presenter) in connections {
                assert_eq!(verifier.write_u8(7).await.is_err(), is_closed);
                assert_eq!(presenter.read_u8().await.is_err(), is_closed);
            }
            assert_eq!(end.connect(&pair).await.is_err_and(|error| error.contains("is revoked")), is_closed);
        }
    }
}

#[tokio::test]
async fn names_are_decoded_by_their_string_type() {
    let pki = Pki::new();
    for (value, expected) in [
        (DnValue::BmpString("Zoë 泵".try_into().unwrap()), "Zoë 泵"),
        (DnValue::UniversalString("Zoë 𝄞".try_into().unwrap()), "Zoë 𝄞"),
        (DnValue::TeletexString("PUMP_7".try_into().unwrap()), "PUMP_7"),
        (DnValue::Ia5String("PUMP_7".try_into().unwrap()), "PUMP_7"),
    ] {
        let own = Cert::new(end(value), None);
        let pair = End::Client.pair(pki.presenting(&[&own]), pki.trusting(&[&own], ""));
        let peer = End::Client.connect(&pair).await.unwrap().0.peer().unwrap();
        assert_eq!(peer.common_names, [expected]);
        assert_eq!([peer.subject, peer.issuer], [(); 2].map(|()| format!("CN={expected},O=Example")));
    }
}

#[tokio::test]
async fn a_ca_file_with_more_names_than_a_handshake_holds_works() {
    let own = Cert::new(end("x".repeat(1000)), None);
    check(&[&own], &[&own; 70], "", "").await;
}

#[tokio::test]
async fn a_shared_certificate_is_presented_only_if_it_is_for_clients() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let own = root.issue(with(end("end"), |params| params.extended_key_usages = usages));
    for (is_optional, expected) in [(true, "none was sent"), (false, "extended key usage clientAuth")] {
        let mut files = pki.presenting(&[&own]);
        files.is_cert_optional = is_optional;
        let error =
            End::Client.connect(&End::Client.pair(files, pki.trusting(&[&root], ""))).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
