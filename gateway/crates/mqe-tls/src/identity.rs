//! Pairs a private key with its certificate and intermediates.

use std::sync::Arc;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SigningKey};

use crate::content::FileContent;
use crate::der;
use crate::error::FileError;
use crate::parsed::ParsedCert;
use crate::signature::{SUPPORTED_KEYS, is_supported_key};

/// The maximum size of a certificate chain. It leaves space for framing in a 64 KiB handshake message.
const CHAIN_BYTES_MAX: usize = 60 << 10;

/// The local certificate and key.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) certified: Arc<CertifiedKey>,
    pub(crate) leaf: ParsedCert,
    /// The other certificates in the file.
    pub(crate) issuers: Vec<ParsedCert>,
}

impl Identity {
    pub(crate) fn new(
        cert_file: &FileContent,
        mut chain: Vec<ParsedCert>,
        key_file: &FileContent,
        key: &[u8],
    ) -> Result<Self, FileError> {
        let loaded = load(key);
        // PKCS#12 and PKCS#7 files store certificates in any order, but the one that matches the key must be
        // sent first.
        let pair = chain.iter().enumerate().find_map(|(index, certificate)| {
            let signer = loaded.clone().or_else(|| load_elliptic(key, &certificate.key))?;
            let matches_key = signer.public_key().is_some_and(|public| *public == *certificate.key);
            matches_key.then_some((index, signer))
        });
        let Some((index, signer)) = pair else {
            let is_readable = loaded.is_some() || elliptic_scalar(key).is_some();
            return Err(key_file.invalid(if is_readable && chain.first().is_some_and(|leaf| is_supported_key(&leaf.key)) {
                let path = cert_file.path.display();
                format!("the key does not match the certificate in {path}; install both files of the same pair")
            } else {
                format!("unsupported key; use {SUPPORTED_KEYS}")
            }));
        };
        let leaf = chain.remove(index);
        let sent: Vec<_> = [&leaf].into_iter().chain(&chain).map(|cert| cert.der.clone()).collect();
        // The peer would close the connection without an alert if the chain were larger.
        if sent.iter().map(|der| der.len()).sum::<usize>() > CHAIN_BYTES_MAX {
            let problem = "the chain is larger than 60 KiB; keep only the certificate and its intermediates";
            return Err(cert_file.invalid(problem));
        }
        Ok(Self { certified: Arc::new(CertifiedKey::new(sent, signer)), leaf, issuers: chain })
    }

    /// Iterates over the local certificate and its issuers. Unrelated certificates in the file, such as a
    /// previous one, are skipped.
    pub(crate) fn path(&self) -> impl Iterator<Item = &ParsedCert> {
        let issuer = |below: &&ParsedCert| {
            let issuers =
                self.issuers.iter().filter(|cert| !below.is_self_signed() && below.is_issued_by(cert));
            issuers.max_by_key(|cert| cert.not_after)
        };
        // Limit the length, because two CAs may have signed each other.
        std::iter::successors(Some(&self.leaf), issuer).take(1 + self.issuers.len())
    }
}

/// Loads a PKCS#1, PKCS#8 or SEC1 key, regardless of its PEM label.
fn load(key: &[u8]) -> Option<Arc<dyn SigningKey>> {
    any_supported_type(&PrivateKeyDer::try_from(key).ok()?).ok()
}

/// Loads an elliptic-curve key in an encoding that ring rejects, by re-encoding it with the certificate's
/// public key. ring checks that the two match.
///
/// This covers keys with no public key (as Java writes them), a compressed public key, explicit curve
/// parameters, or a scalar of non-standard length.
fn load_elliptic(key: &[u8], certificate_key: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let scalar = der::without_leading_zeros(elliptic_scalar(key)?);
    let point = *der::fields(certificate_key).get(1)?;
    // The bit string has two bytes before the two coordinates.
    let padding = (point.content.len().checked_sub(2)? / 2).checked_sub(scalar.len())?;
    let fields = [
        der::encode(der::INTEGER, &[1]),
        der::encode(der::OCTET_STRING, &[&vec![0; padding], scalar].concat()),
        der::encode(der::CONTEXT[1], point.raw),
    ];
    load(&der::encode(der::SEQUENCE, &fields.concat()))
}

/// Returns the private scalar of a SEC1 key, which may be wrapped in PKCS#8.
fn elliptic_scalar(key: &[u8]) -> Option<&[u8]> {
    let sec1 = match der::fields(key)[..] {
        [_, algorithm, inner, ..] if algorithm.tag == der::SEQUENCE => inner.content,
        _ => key,
    };
    der::fields(sec1).get(1).filter(|scalar| scalar.tag == der::OCTET_STRING).map(|scalar| scalar.content)
}
