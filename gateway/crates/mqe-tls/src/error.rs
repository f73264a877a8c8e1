//! Errors in certificate files and handshakes, worded for the operator who has to fix them.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};

use crate::rejection::{CertDefect, Rejection};
use crate::signature::SUPPORTED_KEYS;

/// A certificate, key or revocation list that cannot be used. The message never quotes a file's content.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// A file is missing, unreadable or invalid.
    #[error("{}: {problem}", path.display())]
    Invalid {
        /// The path of the file.
        path: PathBuf,
        /// A description of the problem.
        problem: String,
    },
    /// A required file was not specified.
    #[error("{0}")]
    Incomplete(&'static str),
}

impl FileError {
    pub(crate) fn invalid(path: &Path, problem: impl ToString) -> Self {
        Self::Invalid { path: path.to_owned(), problem: problem.to_string() }
    }

    pub(crate) fn unreadable(path: &Path, error: &user_input::ReadError) -> Self {
        let remedy = match error {
            user_input::ReadError::Io(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                "; give this user read access, for example with chown"
            }
            _ => "",
        };
        Self::invalid(path, format!("cannot read the file: {error}{remedy}"))
    }

    /// Converts an error from building a rustls configuration. With parsed files, this fails only if the
    /// system has no random numbers.
    pub(crate) fn from_setup(_: Error) -> Self {
        Self::Incomplete("cannot set up TLS; check that the system provides random numbers")
    }
}

/// The failure of a handshake or of an established connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The handshake timed out.
    #[error(
        "the TLS handshake did not finish within {0:?}; check the network, and that the other end uses TLS on this port"
    )]
    TimedOut(Duration),
    /// The peer closed the connection without an alert.
    #[error(
        "the other end closed the connection during the TLS handshake; check that it uses TLS on this port"
    )]
    Closed,
    /// The peer sent data that is not TLS.
    #[error("the other end sent data that is not TLS; enable TLS at both ends or at neither")]
    NotTls,
    /// The peer's certificate was rejected.
    #[error("the other end's certificate {0}")]
    Certificate(String),
    /// The peer sent an alert.
    #[error("the other end refused the TLS connection: {0}")]
    Refused(String),
    /// The two sides have no protocol version or cipher suite in common.
    #[error("no TLS parameters in common: {0}")]
    Incompatible(String),
    /// Any other protocol or socket error.
    #[error("TLS failed: {0}")]
    Other(String),
}

impl TlsError {
    /// Returns the TLS error wrapped in an I/O error from a [`Stream`](crate::Stream). In TLS 1.3, a client
    /// learns that its certificate was refused only on its first read.
    pub fn find_in_io_error(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Returns the TLS error among the causes of an error from a library that ran the handshake itself.
    #[doc(hidden)]
    pub fn find_in_causes(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        rustls_cause(error).cloned().map(Self::from_rustls)
    }

    /// Returns whether an error from a library that ran the handshake was caused by a certificate that no
    /// trusted CA has signed.
    #[doc(hidden)]
    pub fn is_caused_by_untrusted_ca(error: &(dyn std::error::Error + 'static)) -> bool {
        match rustls_cause(error) {
            Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => true,
            Some(Error::InvalidCertificate(CertificateError::Other(other))) => {
                other.0.downcast_ref().map(Rejection::defect) == Some(&CertDefect::Untrusted)
            }
            _ => false,
        }
    }

    pub(crate) fn revoked() -> Self {
        Rejection::from(CertDefect::Revoked).into()
    }

    pub(crate) fn from_io(error: &io::Error) -> Self {
        match (Self::find_in_io_error(error), error.kind()) {
            (Some(inner), _) => inner.clone(),
            (_, io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) => Self::Closed,
            _ => Self::Other(format!("{error}; check the network, and connect again")),
        }
    }

    pub(crate) fn oversized() -> Self {
        Self::Other("a handshake message, such as the certificate chain, is larger than 64 KiB; send only the certificate and its intermediates".to_owned())
    }

    pub(crate) fn from_rustls(error: Error) -> Self {
        match error {
            Error::InvalidCertificate(error) => Self::Certificate(certificate_problem(error)),
            Error::NoCertificatesPresented => Self::Certificate("is required, but none was sent; configure one there that is for clients and from a trusted CA".to_owned()),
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
            Error::PeerIncompatible(reason) => Self::Incompatible(incompatibility(&reason)),
            Error::DecryptError => Self::Other(
                "a record cannot be decrypted; check for a proxy or network fault that alters the data".to_owned(),
            ),
            Error::NoApplicationProtocol => {
                Self::Incompatible("no application protocol (ALPN) matches; check the port".to_owned())
            }
            Error::FailedToGetCurrentTime | Error::FailedToGetRandomBytes => {
                Self::Other("the system provides no time or random numbers; check its clock and kernel".to_owned())
            }
            Error::InvalidMessage(_)
            | Error::InappropriateMessage { .. }
            | Error::InappropriateHandshakeMessage { .. }
            | Error::PeerMisbehaved(_)
            | Error::PeerSentOversizedRecord => Self::Other(
                "the other end sent an invalid or unexpected message; check the port, and update its TLS library"
                    .to_owned(),
            ),
            _ => Self::Other("the TLS library cannot continue; check both ends' TLS settings, and connect again".to_owned()),
        }
    }
}

impl From<Rejection> for TlsError {
    fn from(rejection: Rejection) -> Self {
        Self::Certificate(rejection.to_string())
    }
}

impl From<TlsError> for io::Error {
    fn from(error: TlsError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

fn rustls_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a Error> {
    std::iter::successors(Some(error), |error| error.source())
        .find_map(|cause| cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
}

fn incompatibility(reason: &PeerIncompatible) -> String {
    use PeerIncompatible as Why;
    match reason {
        Why::NoKxGroupsInCommon | Why::NamedGroupsExtensionRequired | Why::KeyShareExtensionRequired => {
            "no key exchange group matches; enable X25519, P-256 or P-384 at the other end".to_owned()
        }
        Why::NoSignatureSchemesInCommon | Why::NoCertificateRequestSignatureSchemesInCommon => {
            format!("no signature algorithm matches; use keys that both ends support, here {SUPPORTED_KEYS}")
        }
        Why::ServerTlsVersionIsDisabledByOurConfig | Why::Tls12NotOfferedOrEnabled => {
            "no TLS version matches; set the same cipher spec at both ends".to_owned()
        }
        _ => "the other end's TLS is too old; enable TLS 1.2 or 1.3 with ECDHE there".to_owned(),
    }
}

fn certificate_problem(error: CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            CertDefect::Expired(not_after.as_secs().cast_signed()).to_string()
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            CertDefect::NotYetValid(not_before.as_secs().cast_signed()).to_string()
        }
        CertificateError::Revoked => CertDefect::Revoked.to_string(),
        CertificateError::UnknownIssuer => CertDefect::Untrusted.to_string(),
        CertificateError::Other(other) if other.0.is::<Rejection>() => other.0.to_string(),
        // The chain has already been verified at this point, so these errors concern the handshake signature.
        CertificateError::BadSignature
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "does not match the key that it used; install both files of the same pair there".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, mut presented } => {
            presented.truncate(8);
            // rustls reports the names in debug format, such as `DnsName("host")`.
            let bare =
                presented.iter().map(|name| name.split(['(', ')']).nth(1).unwrap_or(name).trim_matches('"'));
            let names =
                if presented.is_empty() { "none".to_owned() } else { bare.collect::<Vec<_>>().join(", ") };
            format!(
                "is not valid for the host {}; its subject alternative names are: {}; connect by one of those, or reissue it with this name",
                expected.to_str(),
                names.replace(char::is_control, "?")
            )
        }
        _ => CertDefect::Malformed.to_string(),
    }
}

fn alert_meaning(alert: AlertDescription) -> String {
    let meaning = match alert {
        AlertDescription::CertificateRequired => {
            "it requires a client certificate; configure one that has the clientAuth usage"
        }
        AlertDescription::CertificateExpired => {
            "this end's certificate has expired or is not valid yet; renew it, or correct the other end's clock"
        }
        AlertDescription::CertificateRevoked => {
            "this end's certificate is revoked, or one of its issuers is; replace it"
        }
        AlertDescription::UnknownCA => {
            "it does not trust the CA of this end's certificate; add that CA there, and send the intermediates"
        }
        AlertDescription::DecryptError => {
            "it cannot verify a signature of this end; check the algorithms that it supports, and its copy of the CA"
        }
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::AccessDenied => {
            "it does not accept this end's certificate; check its names, key usage and issuers, and see the other \
             end's log for the reason"
        }
        AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity => {
            "no cipher suite matches, or it requires a client certificate; compare the TLS settings of both ends"
        }
        AlertDescription::ProtocolVersion => "no TLS version matches; set the same cipher spec at both ends",
        AlertDescription::UnrecognisedName => {
            "it does not know the requested server name (SNI); send another"
        }
        AlertDescription::DecodeError => {
            "it cannot decode a message, such as an oversized certificate chain; send only the intermediates that are needed"
        }
        _ => "see its log for the reason",
    };
    format!("{meaning} (TLS alert {})", u8::from(alert))
}
