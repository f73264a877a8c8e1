//! Compares the results of real handshakes with `openssl verify`, on generated chains and revocation lists.
//!
//! The generator avoids the deliberate differences. `known_openssl_differences_still_hold` has an example of
//! each, and `gateway/docs/reference/tls.md` explains them to operators.

use std::collections::BTreeMap;
use std::io;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnValue, ExtendedKeyUsagePurpose as Purpose,
    GeneralSubtree, IsCa, KeyPair, KeyUsagePurpose as Usage, NameConstraints, SanType,
};

use crate::Pki;
use crate::builder::{Cert, Side, bundle, ca, days, expired, fields, leaf, name, pem, with};

/// Returns the verification results of this crate and of openssl.
async fn verify_with_both(
    pki: &Pki,
    side: Side,
    [chain, trusted]: [&[&Cert]; 2],
    crls: &str,
    options: &str,
) -> [io::Result<()>; 2] {
    let ours = side.verify(pki, chain, trusted, crls).await;
    let purpose = if side == Side::Client { "sslclient" } else { "sslserver" };
    let crls = if crls.is_empty() { "" } else { "-CRLfile lists.pem" };
    pki.write("first.pem", bundle(&chain[..1]));
    let sent = if chain.len() > 1 { "-untrusted own.pem" } else { "" };
    let args = format!("verify -trusted trusted.pem -purpose {purpose} {sent} {crls} {options} first.pem");
    [ours, pki.openssl(&args)]
}

fn constraints(is_permitted: bool, subtree: GeneralSubtree) -> Option<NameConstraints> {
    let [permitted_subtrees, excluded_subtrees] =
        [is_permitted, !is_permitted].map(|is_used| Vec::from_iter(is_used.then(|| subtree.clone())));
    Some(NameConstraints { permitted_subtrees, excluded_subtrees })
}

/// Randomly changes about one in three certificates. The change may or may not be a defect.
fn mutate_randomly(rng: &mut StdRng, params: &mut CertificateParams, is_in_file: bool) {
    let is_ca = params.is_ca != IsCa::ExplicitNoCa;
    match rng.random_range(0..48) {
        0 => params.not_after = days(-2),
        1 => params.not_before = days(2),
        2 => params.extended_key_usages = vec![Purpose::ClientAuth],
        3 => params.extended_key_usages = vec![Purpose::ServerAuth],
        4 => params.extended_key_usages = vec![Purpose::ServerAuth, Purpose::ClientAuth],
        5 => params.extended_key_usages = vec![Purpose::Any],
        6 => {
            let mut extension = CustomExtension::from_oid_content(&[2, 999, 1], vec![5, 0]);
            extension.set_criticality(rng.random_bool(0.7));
            params.custom_extensions.push(extension);
        }
        7 => params.key_usages = vec![Usage::DigitalSignature, Usage::CrlSign],
        8 => params.key_usages.clear(),
        9 => params.is_ca = IsCa::NoCa,
        10 if is_ca => (params.is_ca, params.key_usages) = (IsCa::NoCa, Vec::new()),
        11 if is_ca => params.is_ca = IsCa::ExplicitNoCa,
        12 | 13 if is_ca => params.is_ca = IsCa::Ca(BasicConstraints::Constrained(rng.random_range(0..2))),
        14 | 15 if is_ca => {
            let host = if rng.random() { "localhost" } else { "example.test" };
            params.name_constraints = constraints(rng.random(), GeneralSubtree::DnsName(host.to_owned()));
        }
        16 | 17 if is_ca && is_in_file => {
            let subtree = name(if rng.random() { "Example" } else { "Other" }, None);
            params.name_constraints = constraints(rng.random(), GeneralSubtree::DirectoryName(subtree));
        }
        10 => params.key_usages = vec![Usage::KeyEncipherment],
        11 => params.key_usages = vec![Usage::ContentCommitment],
        12 => params.key_usages = vec![Usage::KeyAgreement],
        _ => {}
    }
}

/// Reissues a CA certificate with its name in a different string type and letter case.
fn with_reencoded_name(cert: &Cert, common_name: &str) -> Cert {
    let value = DnValue::BmpString(common_name.to_uppercase().try_into().unwrap());
    cert.reissue(
        with(cert.params.clone(), |params| params.distinguished_name = name("Example", Some(value))),
        None,
    )
}

async fn compare(pki: &Pki, seed: u64) -> [io::Result<()>; 2] {
    let rng = &mut StdRng::seed_from_u64(seed);
    let (side, length) = (Side::BOTH[rng.random_range(0..2)], rng.random_range(1..=4));
    // The CA file holds the chain from index `first` to `last`. Index 0 is the root.
    let first = if rng.random_bool(0.2) { rng.random_range(0..length) } else { 0 };
    let last =
        if first == 0 && rng.random_bool(0.5) { rng.random_range(0..length.max(2) - 1) } else { first };
    let (mut chain, mut is_respelled) = (Vec::<Cert>::new(), false);
    for index in 0..length {
        let mut params = if index + 1 == length { leaf("end") } else { ca(&format!("ca {index}")) };
        mutate_randomly(rng, &mut params, (first..=last).contains(&index));
        let algorithms =
            [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519];
        let key = KeyPair::generate_for(algorithms[rng.random_range(0..3)]).unwrap();
        let other = (index == last + 1 && rng.random_bool(0.1))
            .then(|| with_reencoded_name(&chain[last], &format!("ca {last}")));
        is_respelled |= other.is_some();
        let issuer = other.as_ref().or(chain.last());
        let cert = Cert::with_key(params, key, issuer);
        let is_version_1 = index + 1 < length && rng.random_bool(0.05);
        chain.push(if is_version_1 { cert.into_version_1(issuer) } else { cert });
    }
    // openssl distinguishes two CAs with the same name only by their key identifiers.
    let has_key_id = chain[0].params.is_ca != IsCa::NoCa && fields(fields(&chain[0].der)[0]).len() > 6;
    let same_name_ca =
        (first == 0 && length > 1 && has_key_id && rng.random_bool(0.3)).then(|| Cert::new(ca("ca 0"), None));
    let unrelated = Cert::new(ca("stranger"), None);
    // A differently encoded issuer name matches only if that CA is in the CA file.
    let mut trusted: Vec<&Cert> =
        chain[first..=last].iter().filter(|_| rng.random_bool(0.97) || is_respelled).collect();
    let is_partial = first > 0 || trusted.len() <= last;
    if is_partial && trusted.len() > 1 {
        trusted.truncate(1);
    }
    trusted.extend(same_name_ca.iter().chain([&unrelated]));
    trusted.shuffle(rng);
    let is_pinned = first + 1 == length;
    let mut sent: Vec<&Cert> =
        chain[..length - 1].iter().filter(|_| !is_pinned && rng.random_bool(0.9)).collect();
    sent.shuffle(rng);
    sent.insert(0, &chain[length - 1]);

    let mut crls = Vec::new();
    if !is_partial && length > 1 && rng.random_bool(0.6) {
        for (index, issuer) in chain[..length - 1].iter().enumerate() {
            let issued = [Some(&chain[index + 1]), (index == 0).then_some(issuer), Some(&unrelated)];
            let revoked: Vec<_> = issued.into_iter().flatten().filter(|_| rng.random_bool(0.15)).collect();
            crls.push(issuer.crl(&revoked));
        }
        crls.extend(same_name_ca.iter().map(|same_name_ca| same_name_ca.crl(&[&chain[1]])));
        crls.shuffle(rng);
    }
    let options = match (is_partial, crls.is_empty()) {
        (true, _) => "-partial_chain",
        (false, false) => "-crl_check_all",
        (false, true) => "",
    };
    verify_with_both(pki, side, [&sent, &trusted], &crls.concat(), options).await
}

#[suite::tools]
#[tokio::test]
async fn handshakes_agree_with_openssl() {
    let count = if std::env::var("MQE_TESTS").is_ok_and(|tests| tests == "full") { 2_000 } else { 100 };
    let first: u64 = std::env::var("MQE_SEED").map_or(1, |seed| seed.parse().unwrap());
    let (pki, mut outcomes, mut differences) = (Pki::new(), BTreeMap::<_, u64>::new(), Vec::new());
    for seed in (0..count).map(|offset| first.wrapping_add(offset)) {
        let [ours, reference] = compare(&pki, seed).await;
        if ours.is_ok() != reference.is_ok() {
            differences.push(format!("MQE_SEED={seed}: here {ours:?}, openssl {reference:?}"));
        }
        *outcomes
            .entry(ours.err().map(|error| error.to_string().rsplit("; ").next().unwrap().to_owned()))
            .or_default() += 1;
    }
    println!("remedies: {outcomes:#?}");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(outcomes[&None] > count / 4 && outcomes.len() > 8, "the cases are too uniform");
}

#[suite::tools]
#[tokio::test]
async fn known_openssl_differences_still_hold() {
    let pki = Pki::new();
    let check = async |why: &str, is_accepted_here: bool, certs: [&[&Cert]; 2], crls: &str, options: &str| {
        let [ours, reference] = verify_with_both(&pki, Side::Client, certs, crls, options).await;
        assert!(
            ours.is_ok() == is_accepted_here && reference.is_ok() != is_accepted_here,
            "{why}: {ours:?} {reference:?}"
        );
    };
    let root = Cert::new(ca("root"), None);
    let issuing = root.issue(ca("issuing"));
    let (direct, below) = (root.issue(leaf("end")), issuing.issue(leaf("end")));
    let all = "-crl_check_all";

    check("any entry is a trust point, as with -partial_chain", true, [&[&below], &[&issuing]], "", "").await;
    let old = issuing.reissue(expired(ca("issuing")), Some(&root));
    check(
        "intermediates sent with a pinned certificate are ignored",
        true,
        [&[&below, &old], &[&below]],
        "",
        "-partial_chain",
    )
    .await;
    check("a CA does not need a CRL", true, [&[&below, &issuing], &[&root]], &root.crl(&[]), all).await;
    let outdated = pem("X509 CRL", &root.crl_until(days(-1), &[]));
    check("an overdue CRL does not reject every certificate", true, [&[&direct], &[&root]], &outdated, all)
        .await;
    let narrow = root.reissue(with(ca("root"), |params| params.key_usages = vec![Usage::KeyCertSign]), None);
    check("a CRL applies even if its CA lacks cRLSign", true, [&[&direct], &[&narrow]], &root.crl(&[]), all)
        .await;
    let hosts = constraints(true, GeneralSubtree::DnsName("example.test".to_owned()));
    let constrained = Cert::new(with(ca("root"), |params| params.name_constraints = hosts), None);
    let dotted = constrained.issue(with(leaf("other.test"), |params| params.subject_alt_names.clear()));
    check("a common name is not a host name", true, [&[&dotted], &[&constrained]], "", "").await;

    let two = root.crl(&[]) + &root.crl(&[&direct]);
    check("all CRLs of a CA apply", false, [&[&direct], &[&root]], &two, all).await;
    let (crls, partial) = (root.crl(&[&issuing]) + &issuing.crl(&[]), "-partial_chain -crl_check");
    check(
        "a CRL applies even if its CA is not in the CA file",
        false,
        [&[&below], &[&issuing]],
        &crls,
        partial,
    )
    .await;

    // The remaining cases are limitations of webpki, which rejects what it cannot check.
    let old = root.issue(leaf("end")).into_version_1(Some(&root));
    check("version 1", false, [&[&old], &[&root]], "", "").await;
    let authority = root.issue(with(ca("end"), |params| params.key_usages.clear()));
    check("a CA certificate used as the end entity", false, [&[&authority], &[&root]], "", "").await;
    let other_spelling = with_reencoded_name(&issuing, "issuing").issue(leaf("end"));
    check("a differently encoded name of a sent CA", false, [&[&other_spelling, &issuing], &[&root]], "", "")
        .await;
    let subjects = constraints(true, GeneralSubtree::DirectoryName(name("Example", None)));
    let sent = issuing.reissue(with(ca("issuing"), |params| params.name_constraints = subjects), Some(&root));
    check("a sent CA that constrains subjects", false, [&[&below, &sent], &[&root]], "", "").await;
    let mail = constraints(true, GeneralSubtree::Rfc822Name("example.test".to_owned()));
    let constrained = root.reissue(with(ca("root"), |params| params.name_constraints = mail), None);
    let address = SanType::Rfc822Name("a@example.test".try_into().unwrap());
    let with_mail = root.issue(with(leaf("end"), |params| params.subject_alt_names.push(address)));
    check("a constraint on mail addresses or URIs", false, [&[&with_mail], &[&constrained]], "", "").await;
    let mut policies =
        CustomExtension::from_oid_content(&[2, 5, 29, 32], vec![0x30, 6, 0x30, 4, 6, 2, 0x88, 0x37]);
    policies.set_criticality(true);
    let with_policy = root.issue(with(leaf("end"), |params| params.custom_extensions.push(policies)));
    check("critical policies in a sent certificate", false, [&[&with_policy], &[&root]], "", "").await;
    for digest in ["sha1", "sha512"] {
        pki.write("root.pem", bundle(&[&root]) + &root.key.serialize_pem());
        pki.write(
            "end.pem",
            bundle(&[&direct.reissue(
                with(leaf("end"), |params| params.use_authority_key_identifier_extension = false),
                None,
            )]),
        );
        pki.openssl(&format!("x509 -in end.pem -CA root.pem -{digest} -outform DER -out end.der")).unwrap();
        let mut signed = direct.reissue(leaf("end"), None);
        signed.der = std::fs::read(pki.folder.path().join("end.der")).unwrap();
        check(digest, false, [&[&signed], &[&root]], "", "").await;
        let error = Side::Client.verify(&pki, &[&signed], &[&root], "").await.unwrap_err().to_string();
        assert!(error.contains(&format!("ecdsa-with-{}, which is not", digest.to_uppercase())), "{error}");
    }
}
