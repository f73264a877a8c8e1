//! Errors in certificate files and handshakes, worded for the operator who has to fix them.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};

use crate::certificate::date;

/// A certificate, key or revocation list that cannot be used. The message never quotes a file's content.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// A file is missing, unreadable or invalid.
    #[error("{}: {problem}", path.display())]
    Invalid {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        problem: String,
    },
    /// A file that is needed was not specified.
    #[error("{0}")]
    Incomplete(&'static str),
}

impl FileError {
    pub(crate) fn invalid(path: &Path, problem: impl ToString) -> Self {
        Self::Invalid { path: path.to_owned(), problem: problem.to_string() }
    }
}

/// The failure of a handshake or of an established connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The handshake stalled.
    #[error("the TLS handshake did not finish within {0:?}")]
    TimedOut(Duration),
    /// The other end closed the connection without an alert.
    #[error(
        "the other end closed the connection during the TLS handshake; check that it uses TLS on this port"
    )]
    Closed,
    /// The other end speaks another protocol.
    #[error("the other end sent data that is not TLS; enable TLS at both ends or at neither")]
    NotTls,
    /// This end rejected the other end's certificate.
    #[error("the other end's certificate {0}")]
    Certificate(String),
    /// The other end sent an alert.
    #[error("the other end refused the TLS connection: {0}")]
    Refused(String),
    /// The two ends have no protocol version or cipher suite in common.
    #[error("no TLS parameters in common: {0}")]
    Incompatible(String),
    /// Any other protocol or socket error.
    #[error("TLS failed: {0}")]
    Other(String),
}

impl TlsError {
    /// Returns the TLS error inside an error of a [`Stream`](crate::Stream). In TLS 1.3, a client learns that its certificate
    /// was refused only when it first reads.
    pub fn inside(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    pub(crate) fn revoked() -> Self {
        Self::Certificate("is revoked".to_owned())
    }

    pub(crate) fn of_socket(error: &io::Error) -> Self {
        match (Self::inside(error), error.kind()) {
            (Some(inner), _) => inner.clone(),
            (_, io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) => Self::Closed,
            _ => Self::Other(error.to_string()),
        }
    }

    pub(crate) fn oversized() -> Self {
        Self::Other("a handshake message, such as the certificate chain, is larger than 64 KiB".to_owned())
    }

    pub(crate) fn of_protocol(error: Error) -> Self {
        match error {
            Error::InvalidCertificate(error) => Self::Certificate(certificate_problem(error)),
            Error::NoCertificatesPresented => Self::Certificate("is required, but none was sent".to_owned()),
            Error::AlertReceived(alert) => Self::Refused(alert_meaning(alert)),
            Error::InvalidMessage(
                InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
            ) => Self::NotTls,
            Error::InvalidMessage(
                InvalidMessage::HandshakePayloadTooLarge | InvalidMessage::CertificatePayloadTooLarge,
            ) => Self::oversized(),
            Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => Self::Incompatible(
                "no cipher suite matches; use TLS 1.3, or ECDHE with AES-GCM and the type of the server's key"
                    .to_owned(),
            ),
            Error::PeerIncompatible(why) => {
                Self::Incompatible(format!("{why:?}; TLS 1.2 or 1.3 with ECDHE is required"))
            }
            error => Self::Other(error.to_string()),
        }
    }
}

impl From<TlsError> for io::Error {
    fn from(error: TlsError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

fn certificate_problem(error: CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired on {}", date(not_after.as_secs().cast_signed()))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}; check the clock", date(not_before.as_secs().cast_signed()))
        }
        CertificateError::Expired => "has expired".to_owned(),
        CertificateError::Revoked => "is revoked".to_owned(),
        // A CA with the expected name but another key gives a bad signature.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not signed by a trusted CA; check the CA file, and that intermediate certificates are sent"
                .to_owned()
        }
        CertificateError::NotValidForNameContext { expected, mut presented } => {
            presented.truncate(8);
            // rustls gives them in debug format, such as `DnsName("host")`.
            let bare =
                presented.iter().map(|name| name.split(['(', ')']).nth(1).unwrap_or(name).trim_matches('"'));
            let names =
                if presented.is_empty() { "none".to_owned() } else { bare.collect::<Vec<_>>().join(", ") };
            format!(
                "is not valid for the host {}; its subject alternative names are: {}",
                expected.to_str(),
                names.replace(char::is_control, "?")
            )
        }
        error => format!("is not acceptable: {error}"),
    }
}

fn alert_meaning(alert: AlertDescription) -> String {
    let meaning = match alert {
        AlertDescription::CertificateRequired => "it requires a client certificate",
        AlertDescription::CertificateExpired => "this end's certificate has expired or is not valid yet",
        AlertDescription::CertificateRevoked => "this end's certificate is revoked",
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it does not trust the CA of this end's certificate"
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate => {
            "it does not accept this end's certificate; check its names and key usage"
        }
        AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity => {
            "no cipher suite matches, or it requires a client certificate"
        }
        AlertDescription::ProtocolVersion => "no TLS version matches",
        AlertDescription::UnrecognisedName => "it does not know the requested server name (SNI)",
        AlertDescription::DecodeError => "it cannot decode a message, such as an oversized certificate chain",
        _ => "see its log",
    };
    format!("{meaning} (alert {alert:?})")
}
