//! Verifies the signatures of certificates and revocation lists with the algorithms that handshakes use.

use std::sync::LazyLock;

use rustls::crypto::WebPkiSupportedAlgorithms;
use x509_parser::asn1_rs::{FromDer, Oid};
use x509_parser::objects::{oid_registry, oid2sn};

use crate::der;

pub(crate) const SUPPORTED_KEYS: &str =
    "RSA with 2048 to 4096 bits, ECDSA on the named curve P-256 or P-384, or Ed25519";
pub(crate) const SUPPORTED_SIGNATURES: &str = "SHA-256 or SHA-384";

pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| crate::provider().signature_verification_algorithms);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signature {
    Valid,
    /// The signature was made with another key, or the data is corrupt.
    Invalid,
    /// The algorithm or the key is not supported.
    Unverifiable,
}

/// Verifies a certificate or revocation list against an encoded SubjectPublicKeyInfo.
pub(crate) fn verify(signed: &[u8], key: &[u8]) -> Signature {
    let ([data, algorithm, signature], [kind, public]) = (&der::fields(signed)[..], &der::fields(key)[..])
    else {
        return Signature::Invalid;
    };
    if unsupported_algorithm(signed).is_some() || !is_supported_key(key) {
        return Signature::Unverifiable;
    }
    // The first byte of a bit string counts its unused bits.
    let [public, signature] = [public, signature].map(|bits| bits.content.get(1..).unwrap_or_default());
    let is_valid = ALGORITHMS.all.iter().any(|candidate| {
        *candidate.signature_alg_id() == *algorithm.content
            && *candidate.public_key_alg_id() == *kind.content
            && candidate.verify_signature(public, data.raw, signature).is_ok()
    });
    if is_valid { Signature::Valid } else { Signature::Invalid }
}

/// Returns the name of the signature algorithm of a certificate or revocation list, or `None` if it is
/// supported.
pub(crate) fn unsupported_algorithm(signed: &[u8]) -> Option<String> {
    let identifier = der::fields(signed).get(1)?.content;
    let is_supported = ALGORITHMS.all.iter().any(|known| *known.signature_alg_id() == *identifier);
    (!is_supported).then(|| algorithm_name(identifier))
}

/// Returns whether a certificate is signed with MD2, MD4, MD5 or SHA-1, which other TLS implementations
/// refuse too.
pub(crate) fn is_obsolete(signed: &[u8]) -> bool {
    const PKCS1: [u8; 8] = [0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1];
    const ECDSA_WITH_SHA1: [u8; 7] = [0x2A, 0x86, 0x48, 0xCE, 0x3D, 4, 1];
    let oid = der::fields(signed).get(1).and_then(|identifier| Some(identifier.children().first()?.content));
    oid.is_some_and(|oid| oid == ECDSA_WITH_SHA1 || matches!(oid.strip_prefix(&PKCS1), Some([2..=5])))
}

/// Returns the name of an algorithm, given the content of its AlgorithmIdentifier.
fn algorithm_name(identifier: &[u8]) -> String {
    let Ok((_, oid)) = Oid::from_der(identifier) else { return "an invalid algorithm".to_owned() };
    match oid.to_id_string().as_str() {
        "1.2.840.10045.4.1" => "ecdsa-with-SHA1".to_owned(),
        "1.2.840.113549.1.1.10" => "RSASSA-PSS with unusual parameters".to_owned(),
        number => oid2sn(&oid, oid_registry()).unwrap_or(number).to_owned(),
    }
}

/// Returns `true` if signatures made with this SubjectPublicKeyInfo can be verified.
pub(crate) fn is_supported_key(key: &[u8]) -> bool {
    use rustls::pki_types::alg_id::{ECDSA_P256, ECDSA_P384, ED25519, RSA_ENCRYPTION};
    let [kind, public] = der::fields(key)[..] else { return false };
    let public = public.content.get(1..).unwrap_or_default();
    if *RSA_ENCRYPTION == *kind.content {
        let modulus = der::fields(public).first().map(|modulus| der::without_leading_zeros(modulus.content));
        return modulus.is_some_and(|modulus| (2048..=8192).contains(&(modulus.len() * 8)));
    }
    let is_uncompressed_point = public.first() == Some(&4);
    *ED25519 == *kind.content
        || is_uncompressed_point && [ECDSA_P256, ECDSA_P384].iter().any(|curve| **curve == *kind.content)
}
