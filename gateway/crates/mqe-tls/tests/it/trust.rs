//! Tests of which certificates are accepted in each direction, and of how their names are decoded.

use mqe_tls::{Acceptor, Connector, Reload};
use rcgen::{BasicConstraints, DnValue, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::Pki;
use crate::builder::{Cert, Side, ca, days, expired, leaf, with};

/// Asserts that verification fails with `refusal` in both directions, or succeeds if `refusal` is empty.
async fn check(chain: &[&Cert], trusted: &[&Cert], crls: &str, refusal: &str) {
    let pki = Pki::new();
    for side in Side::BOTH {
        let error = side
            .verify(&pki, chain, trusted, crls)
            .await
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default();
        assert!(
            error.contains(refusal) && error.is_empty() == refusal.is_empty(),
            "{side:?}, {refusal}: {error}"
        );
    }
}

#[tokio::test]
async fn pinned_certificate_matches_only_itself() {
    let root = Cert::new(ca("root"), None);
    let unmarked = with(leaf("one"), |params| params.is_ca = IsCa::NoCa);
    for pinned in [Cert::new(leaf("one"), None), Cert::new(unmarked, None), root.issue(leaf("one"))] {
        check(&[&pinned], &[&pinned], "", "").await;
        check(&[&pinned.issue(leaf("two"))], &[&pinned], "", "CN=one,O=Example, which is not a CA").await;
        check(&[&root.issue(leaf("one"))], &[&pinned], "", "differs from the certificate with the same name")
            .await;
    }
    let marked = Cert::new(with(leaf("one"), |params| params.is_ca = ca("").is_ca), None);
    check(&[&marked], &[&marked], "", "").await;
    check(&[&marked], &[&root], "", "is self-signed and not in the CA file").await;
    let old = Cert::new(expired(leaf("one")), None);
    check(&[&old], &[&old], "", "expired on").await;
}

#[tokio::test]
async fn checks_both_sent_and_trusted_issuers() {
    let root = Cert::new(ca("root"), None);
    let middle = root.issue(ca("middle"));
    let issuing = middle.issue(ca("issuing"));
    let end_entity = issuing.issue(leaf("end"));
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
        check(&[&end_entity, &issuing, &middle], &[&root], "", refusal).await;
        check(&[&end_entity, &issuing], &[&middle], "", refusal).await;
        check(&[&end_entity], &[&issuing, &middle, &root], "", refusal).await;
    }
}

#[tokio::test]
async fn accepts_v1_and_renewed_roots() {
    let root = Cert::new(ca("root"), None);
    let end_entity = root.issue(leaf("end"));
    check(&[&end_entity], &[&root.reissue(ca("root"), None).into_version_1(None)], "", "").await;
    check(&[&end_entity], &[&root.reissue(expired(ca("root")), None), &root], "", "").await;
    check(
        &[&end_entity.into_version_1(Some(&root))],
        &[&root],
        "",
        "version 1; reissue it with an extension",
    )
    .await;
}

#[tokio::test]
async fn crl_applies_only_to_its_signing_key() {
    let root = Cert::new(ca("root"), None);
    for issuer in [None, Some(&root)] {
        let [old, new] = [(); 2].map(|()| Cert::new(ca("fleet"), issuer));
        let end_entity = new.issue(leaf("end"));
        let trusted = issuer.map_or(vec![&old, &new], |root| vec![root]);
        check(&[&end_entity, &new], &trusted, &(old.crl(&[&end_entity]) + &new.crl(&[])), "").await;
        check(&[&end_entity, &new], &trusted, &(old.crl(&[]) + &new.crl(&[&end_entity])), "is revoked").await;
    }
    let name = DnValue::PrintableString("ROOT".try_into().unwrap());
    let (end_entity, respelled) = (root.issue(leaf("end")), root.reissue(leaf(name), None));
    check(&[&end_entity], &[&root], &respelled.crl(&[&end_entity]), "is revoked").await;
}

#[tokio::test]
async fn revoking_trusted_certificate_closes_connections() {
    let (pki, root, pinned) = (Pki::new(), Cert::new(ca("root"), None), Cert::new(leaf("one"), None));
    let (same_name_ca, middle) = (Cert::new(ca("root"), None), root.issue(ca("middle")));
    let issuing = middle.issue(ca("issuing"));
    let (end_entity, direct) = (issuing.issue(leaf("end")), middle.issue(leaf("end")));
    for (chain, trusted, (signer, revoked), is_closed) in [
        (vec![&end_entity], vec![&root, &middle, &issuing], (&root, &middle), true),
        (vec![&end_entity, &middle], vec![&root, &issuing], (&root, &middle), true),
        (vec![&direct], vec![&middle], (&root, &middle), true),
        (vec![&direct], vec![&middle], (&middle, &direct), true),
        (vec![&pinned], vec![&pinned], (&pinned, &pinned), true),
        (vec![&direct], vec![&root, &same_name_ca, &middle], (&same_name_ca, &middle), false),
    ] {
        for side in Side::BOTH {
            let pair: (Acceptor, Connector) =
                side.pair(pki.files_with_chain(&chain), pki.files_with_trusted(&trusted, &signer.crl(&[])));
            let connections = [side.connect(&pair).await.unwrap(), side.connect(&pair).await.unwrap()];
            assert!(connections[1].0.is_resumed());
            pki.write("lists.pem", signer.crl(&[revoked]));
            assert_eq!(if side == Side::Client { pair.0.reload() } else { pair.1.reload() }, Ok(true));
            for (mut verifier, mut presenter) in connections {
                assert_eq!(verifier.write_u8(7).await.is_err(), is_closed);
                assert_eq!(presenter.read_u8().await.is_err(), is_closed);
            }
            assert_eq!(
                side.connect(&pair).await.is_err_and(|error| error.to_string().contains("is revoked")),
                is_closed
            );
        }
    }
}

#[tokio::test]
async fn names_are_decoded_by_string_type() {
    let pki = Pki::new();
    for (value, expected) in [
        (DnValue::BmpString("Zoë 泵".try_into().unwrap()), "Zoë 泵"),
        (DnValue::UniversalString("Zoë 𝄞".try_into().unwrap()), "Zoë 𝄞"),
        (DnValue::TeletexString("PUMP_7".try_into().unwrap()), "PUMP_7"),
        (DnValue::Ia5String("PUMP_7".try_into().unwrap()), "PUMP_7"),
    ] {
        let end_entity = Cert::new(leaf(value), None);
        let pair = Side::Client
            .pair(pki.files_with_chain(&[&end_entity]), pki.files_with_trusted(&[&end_entity], ""));
        let peer = Side::Client.connect(&pair).await.unwrap().0.peer().unwrap();
        assert_eq!(peer.common_names, [expected]);
        assert_eq!([peer.subject, peer.issuer], [(); 2].map(|()| format!("CN={expected},O=Example")));
    }
}

#[tokio::test]
async fn oversized_ca_hints_do_not_break_handshake() {
    let end_entity = Cert::new(leaf("x".repeat(1000)), None);
    check(&[&end_entity], &[&end_entity; 70], "", "").await;
}

#[tokio::test]
async fn optional_certificate_needs_client_usage() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let end_entity = root.issue(with(leaf("end"), |params| params.extended_key_usages = usages));
    for (is_optional, expected) in [(true, "none was sent"), (false, "extended key usage clientAuth")] {
        let mut files = pki.files_with_chain(&[&end_entity]);
        files.is_cert_optional = is_optional;
        let error = Side::Client
            .connect(&Side::Client.pair(files, pki.files_with_trusted(&[&root], "")))
            .await
            .unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}
