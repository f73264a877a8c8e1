//! Tests of the supported key and chain encodings, each confirmed by a handshake.

use mqe_tls::Reload;
use rcgen::KeyPair;

use crate::Pki;
use crate::builder::{Cert, Side, bundle, ca, fields, leaf, pem, sequence};

#[tokio::test]
async fn concatenated_files_are_fully_read() {
    let (pki, other, root) = (Pki::new(), Cert::new(ca("other"), None), Cert::new(ca("root"), None));
    let (end_entity, first, second) = (root.issue(leaf("end")), bundle(&[&other]), bundle(&[&root]));
    let commented: String = second.lines().map(|line| format!("# {line}\n")).collect();
    for (content, is_trusted) in [
        (format!("{}{second}", first.trim_end()).into_bytes(), true),
        (format!("\u{feff}{first}\u{feff}{second}").into_bytes(), true),
        (format!("{first}{second}").replace('\n', " ").into_bytes(), true),
        ([&other.der[..], &root.der].concat(), true),
        (format!("{first}{commented}").into_bytes(), false),
    ] {
        let verifier = pki.server.clone().with_ca(pki.write("joined", content));
        let pair = Side::Client.pair(pki.files_with_chain(&[&end_entity]), verifier);
        assert_eq!(Side::Client.connect(&pair).await.is_ok(), is_trusted);
        assert_eq!(pair.0.findings(), []);
    }
}

#[tokio::test]
async fn ec_key_loads_without_public_key() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384] {
        let [end_entity, other] = [(); 2]
            .map(|()| Cert::with_key(leaf("end"), KeyPair::generate_for(algorithm).unwrap(), Some(&root)));
        let pkcs8 = fields(end_entity.key.serialized_der());
        let sec1 =
            sequence(&fields(&pkcs8[2][pkcs8[2].iter().position(|byte| *byte == 0x30).unwrap()..])[..2]);
        let as_java_writes = sequence(&[pkcs8[0], pkcs8[1], &[4, sec1.len() as u8], &sec1]);
        for key in
            [pem("PRIVATE KEY", &as_java_writes), pem("EC PRIVATE KEY", &sec1), pem("PRIVATE KEY", &sec1)]
        {
            let files = pki.files_with_chain(&[&end_entity]);
            pki.write("own.key", &key);
            let pair = Side::Server.pair(files, pki.files_with_trusted(&[&root], ""));
            Side::Server.connect(&pair).await.unwrap();
            pki.write("own.pem", bundle(&[&other]));
            assert!(pair.0.reload().unwrap_err().to_string().contains("does not match"));
        }
    }
}

#[suite::tools]
#[tokio::test]
async fn reads_openssl_bundles_and_keys() {
    let (pki, root) = (Pki::new(), Cert::new(ca("root"), None));
    let issuing = root.issue(ca("issuing"));
    let end_entity = issuing.issue(leaf("end"));
    pki.write("chain.pem", bundle(&[&issuing, &end_entity]));
    pki.write("root.pem", bundle(&[&root]));
    for (form, key_options) in [("PEM", "-param_enc explicit"), ("DER", "-conv_form compressed")] {
        let (mut presenter, mut verifier) = (pki.files_with_chain(&[&end_entity]), pki.server.clone());
        for args in [
            "crl2pkcs7 -nocrl -certfile chain.pem -out chain.p7b",
            "crl2pkcs7 -nocrl -certfile root.pem -out root.p7b",
            &format!("ec -in own.key {key_options} -out other.key"),
        ] {
            pki.openssl(&format!("{args} -outform {form}")).unwrap();
        }
        [presenter.cert, presenter.key, verifier.ca] =
            ["chain.p7b", "other.key", "root.p7b"].map(|name| Some(pki.folder.path().join(name)));
        Side::Server.connect(&Side::Server.pair(presenter, verifier)).await.unwrap();
    }
}
