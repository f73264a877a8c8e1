//! The reasons for rejecting a certificate. Each message completes a sentence whose subject is the
//! certificate.

use std::fmt;
use std::sync::Arc;

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, OtherError};

use crate::certificate::date;
use crate::signature::{SUPPORTED_KEYS, SUPPORTED_SIGNATURES};

/// The side of a connection that a certificate identifies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Client,
    Server,
}

/// A defect of a single certificate.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CertDefect {
    #[error("expired on {}; replace it", date(*.0))]
    Expired(i64),
    #[error("is not valid before {}; check the clock, or wait until then", date(*.0))]
    NotYetValid(i64),
    #[error("is revoked, or one of its issuers is; replace it")]
    Revoked,
    #[error("is not signed by a trusted CA; check the CA file, and that intermediate certificates are sent")]
    Untrusted,
    #[error("is self-signed and not in the CA file; add it there, or use one from a trusted CA")]
    SelfSigned,
    #[error(
        "differs from the certificate with the same name that this end trusts; if that file was replaced, check that \
         the other end has loaded the new certificate and its key"
    )]
    Replaced,
    #[error("is not a CA and cannot sign certificates; use a CA with the extension basicConstraints CA:TRUE")]
    NotCa,
    #[error("may not sign certificates; reissue it with the key usage keyCertSign")]
    MayNotIssue,
    #[error("is a CA's certificate; issue one with the extension basicConstraints CA:FALSE")]
    IsCa,
    #[error("does not allow so many CAs below it; shorten the chain, or reissue it with a greater pathlen")]
    PathTooLong,
    #[error("has a name that a CA's name constraints do not allow; reissue it with permitted names only")]
    NameConstraint,
    #[error("is not for {0}s; reissue it with the extended key usage {0}Auth")]
    WrongPurpose(Role),
    #[error("may not sign handshakes; reissue it with the key usage digitalSignature")]
    MayNotSign,
    #[error(
        "has a critical extension that is not supported; reissue it with that extension not marked critical"
    )]
    CriticalExtension,
    #[error("is X.509 version 1; reissue it with an extension, such as subjectAltName, to get version 3")]
    Version1,
    #[error(
        "relies on a signature with {0}, which is not supported; have it signed with {SUPPORTED_SIGNATURES}"
    )]
    UnsupportedAlgorithm(String),
    #[error("has a key that is not supported; use {SUPPORTED_KEYS}")]
    UnsupportedKey,
    #[error(
        "has a chain that is too long or complex; send only the intermediates that it needs, at most six"
    )]
    TooComplex,
    #[error("is not valid X.509; reissue it")]
    Malformed,
}

/// A flaw in a certificate or in one of its issuers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error(transparent)]
    Leaf(#[from] CertDefect),
    #[error("depends on {issuer}, which {defect}")]
    Issuer { issuer: String, defect: CertDefect },
}

impl Rejection {
    pub(crate) fn defect(&self) -> &CertDefect {
        let (Self::Leaf(defect) | Self::Issuer { defect, .. }) = self;
        defect
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Client { "client" } else { "server" })
    }
}

/// rustls chooses the alert that it sends to the peer from the error variant.
impl From<Rejection> for rustls::Error {
    fn from(rejection: Rejection) -> Self {
        let at = |seconds: i64| {
            UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds.try_into().unwrap_or_default()))
        };
        let time = UnixTime::now();
        Self::InvalidCertificate(match rejection {
            Rejection::Leaf(CertDefect::Expired(expiry)) => {
                CertificateError::ExpiredContext { time, not_after: at(expiry) }
            }
            Rejection::Leaf(CertDefect::NotYetValid(start)) => {
                CertificateError::NotValidYetContext { time, not_before: at(start) }
            }
            Rejection::Leaf(CertDefect::Revoked) => CertificateError::Revoked,
            Rejection::Leaf(CertDefect::Untrusted) => CertificateError::UnknownIssuer,
            other => CertificateError::Other(OtherError(Arc::new(other))),
        })
    }
}
