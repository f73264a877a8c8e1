//! Certificate revocation lists. A list applies to the certificates that were issued with the key that signed
//! it.

use std::collections::HashSet;
use std::path::Path;

use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::authorities::Authorities;
use crate::certificate::date;
use crate::der;
use crate::error::FileError;
use crate::finding::{Finding, Severity};
use crate::name::{self, Name};
use crate::parsed::{KeyId, ParsedCert};
use crate::signature::{self, SUPPORTED_SIGNATURES, Signature};

#[derive(Debug, Default)]
pub(crate) struct Crls(Vec<Crl>);

#[derive(Debug, Clone)]
struct Crl {
    /// The issuer, formatted for messages.
    issuer_display_name: String,
    issuer: Name,
    key_id: KeyId,
    signer: Signer,
    /// The revoked serial numbers, without leading zeros.
    serials: HashSet<Box<[u8]>>,
    /// The issue time and the CRL number, which order the lists of one CA.
    version: (i64, Option<BigUint>),
    next_update: Option<i64>,
    unsupported_algorithm: Option<String>,
    /// Whether the CA file has the issuer's name, but only with keys that did not sign this list.
    is_from_other_key: bool,
    /// Whether the list was retained from an earlier load because the current file has no replacement for it.
    is_retained: bool,
}

#[derive(Debug, Clone)]
enum Signer {
    /// The key of the CA file entry that signed the list.
    Known(Vec<u8>),
    /// The signer is not in the CA file, and may be an intermediate that the peer sends. Holds the encoded
    /// list, to be verified during the handshake.
    Unknown(Vec<u8>),
}

impl Crls {
    pub(crate) fn new(
        path: &Path,
        encoded: Vec<Vec<u8>>,
        authorities: &Authorities,
    ) -> Result<Self, FileError> {
        let lists: Vec<_> =
            encoded.into_iter().map(|der| Crl::new(path, der, authorities)).collect::<Result<_, _>>()?;
        // After a CA key rollover, the old key's list may accompany the new one, but must not be the only
        // list for that CA.
        let is_alone =
            |list: &Crl| lists.iter().all(|other| other.issuer != list.issuer || other.is_from_other_key);
        if let Some(Crl { issuer_display_name, .. }) =
            lists.iter().find(|list| list.is_from_other_key && is_alone(list))
        {
            let problem = format!(
                "the revocation list is not signed by the CA that it names, {issuer_display_name}; use that CA's current list, or \
                 add the CA's other key to the CA file"
            );
            return Err(FileError::invalid(path, problem));
        }
        Ok(Self(lists))
    }

    /// Returns these lists plus the previous ones whose revocations would otherwise be lost, or `None` if
    /// there are none. Rejecting the file instead would delay its new revocations.
    pub(crate) fn with_retained(&self, previous: &Self, authorities: &Authorities) -> Option<Self> {
        let is_retired = |old: &Crl| match &old.signer {
            Signer::Known(key) => {
                authorities.with_subject(&old.issuer).all(|entry| entry.certificate.key != *key)
            }
            Signer::Unknown(_) => false,
        };
        let is_lost = |old: &&Crl| {
            !old.serials.is_empty() && !is_retired(old) && !self.0.iter().any(|new| new.supersedes(old))
        };
        let mut kept =
            previous.0.iter().filter(is_lost).map(|old| Crl { is_retained: true, ..old.clone() }).peekable();
        kept.peek()?;
        Some(Self(self.0.iter().cloned().chain(kept).collect()))
    }

    /// Returns `true` if any list contains the certificate's issuer name and serial number. Signatures are
    /// not checked.
    pub(crate) fn contains_serial(&self, certificate: &ParsedCert) -> bool {
        self.0.iter().any(|list| list.contains_serial(certificate))
    }

    /// Returns `true` if a certificate is revoked. If the issuer's key is unknown, a list applies unless it
    /// was evidently signed by another key.
    pub(crate) fn is_revoked(&self, certificate: &ParsedCert, issuer_key: Option<&[u8]>) -> bool {
        self.0.iter().filter(|list| list.contains_serial(certificate)).any(|list| {
            let signature = match (&list.signer, issuer_key) {
                (Signer::Known(signer), Some(key)) => return signer == key,
                (Signer::Known(signer), None) => signature::verify(&certificate.der, signer),
                (Signer::Unknown(der), Some(key)) => signature::verify(der, key),
                (Signer::Unknown(_), None) => Signature::Unverifiable,
            };
            let has_same_id = list.key_id.equals(&certificate.issuer_key_id);
            signature == Signature::Valid || has_same_id.unwrap_or(signature == Signature::Unverifiable)
        })
    }

    pub(crate) fn findings(&self, path: &Path, now: i64) -> Vec<Finding> {
        let mut findings = Vec::new();
        for list in &self.0 {
            let mut add = |severity, description: &str| {
                findings.push(Finding::new(
                    severity,
                    path,
                    format!("the revocation list of {} {description}", list.issuer_display_name),
                ));
            };
            if let Some(algorithm) = &list.unsupported_algorithm {
                let remedy = format!("have it signed with {SUPPORTED_SIGNATURES}");
                add(
                    Severity::Fault,
                    &format!("is signed with {algorithm}, which is not supported; {remedy}"),
                );
            }
            if list.is_retained {
                add(
                    Severity::Warning,
                    "is missing, or older than the one in use, which stays in force until a restart; put the current \
                     list of every CA into the file",
                );
            }
            if list.is_from_other_key {
                add(
                    Severity::Note,
                    "is signed by a key that is not in the CA file; remove the list if that key is retired",
                );
            }
            if let Some(due) = list.next_update.filter(|due| *due < now) {
                add(
                    Severity::Note,
                    &format!("was due for an update on {}, and stays in force; fetch a new one", date(due)),
                );
            }
        }
        findings
    }
}

impl Crl {
    fn new(path: &Path, der: Vec<u8>, authorities: &Authorities) -> Result<Self, FileError> {
        let Ok((_, list)) = CertificateRevocationList::from_der(&der) else {
            return Err(FileError::invalid(path, "a revocation list is damaged; fetch it again"));
        };
        let (issuer_display_name, issuer) = (name::display(list.issuer()), Name::new(list.issuer()));
        if let Some(description) = unsupported_form(&list) {
            return Err(FileError::invalid(
                path,
                format!("the revocation list of {issuer_display_name} {description}"),
            ));
        }
        let keys = authorities.with_subject(&issuer).map(|entry| &entry.certificate.key);
        let signatures: Vec<_> = keys.map(|key| (key, signature::verify(&der, key))).collect();
        let signer = signatures.iter().find(|(_, signature)| *signature == Signature::Valid);
        let serials =
            list.iter_revoked_certificates().map(|entry| der::without_leading_zeros(entry.raw_serial()));
        Ok(Self {
            key_id: KeyId::from_authority_extension(list.extensions()),
            signer: signer
                .map_or_else(|| Signer::Unknown(der.clone()), |(key, _)| Signer::Known((*key).clone())),
            serials: serials.map(Box::from).collect(),
            version: (list.last_update().timestamp(), list.crl_number().cloned()),
            is_retained: false,
            next_update: list.next_update().map(|time| time.timestamp()),
            unsupported_algorithm: signature::unsupported_algorithm(&der),
            is_from_other_key: !signatures.is_empty()
                && signatures.iter().all(|(_, signature)| *signature == Signature::Invalid),
            issuer_display_name,
            issuer,
        })
    }

    fn supersedes(&self, old: &Self) -> bool {
        let has_same_key = match (&self.signer, &old.signer) {
            (Signer::Known(key), Signer::Known(old_key)) => key == old_key,
            _ => self.key_id.equals(&old.key_id) != Some(false),
        };
        let is_current = self.version >= old.version || self.serials.is_superset(&old.serials);
        self.issuer == old.issuer && has_same_key && is_current
    }

    fn contains_serial(&self, certificate: &ParsedCert) -> bool {
        self.issuer == certificate.issuer && self.serials.contains(certificate.serial.as_slice())
    }
}

/// Returns an error message unless the list is a complete, direct, version 2 CRL that conforms to RFC 5280.
fn unsupported_form(list: &CertificateRevocationList<'_>) -> Option<&'static str> {
    use webpki::Error as E;
    if list.version().is_none() {
        return Some(
            "is version 1; create it as version 2, for example with `crlnumber` set in the configuration of `openssl ca`",
        );
    }
    let entries = webpki::BorrowedCertRevocationList::from_der(list.as_raw());
    Some(
        match entries.and_then(|entries| entries.into_iter().try_for_each(|entry| entry.map(drop))).err()? {
            E::UnsupportedDeltaCrl => "is a delta list; use the CA's complete list",
            E::UnsupportedIndirectCrl => "is an indirect list; use the list of each CA itself",
            E::UnsupportedRevocationReasonsPartitioning | E::UnsupportedCrlIssuingDistributionPoint => {
                "covers only some certificates or reasons; use the CA's complete list"
            }
            E::UnsupportedCriticalExtension => {
                "has a critical extension that is not supported; create it without"
            }
            _ => "does not conform to RFC 5280; create it again, with a CRL number and a next-update time",
        },
    )
}
