//! TLS on the device listener: the handshake, and the device that a certificate names.

use std::time::Duration;

use mqe::frame::{ErrorCode, Frame};
use mqe::{DeviceName, RequestId};
use mqe_tls::{Acceptor, Certificate, TlsError};

use crate::net::Pipe;
use crate::settings::CertificateName;

/// Runs the handshake. A caller that speaks the plain protocol is told in that protocol what is wrong.
pub(super) async fn handshake(mut pipe: Pipe, acceptor: &Acceptor, limit: Duration) -> Option<Pipe> {
    if pipe.starts_with_tls(limit).await? {
        return pipe.accept_tls(acceptor, limit).await;
    }
    tracing::info!(why = %TlsError::NotTls, "connection closed");
    let refusal = Frame::error(ErrorCode::PROTOCOL, 0, "this port requires TLS");
    // The connection ends whether or not the caller reads this.
    let _ = pipe.write(refusal.to_bytes(RequestId(0)), limit).await;
    pipe.close().await;
    None
}

/// Returns `claimed` if the certificate names it, otherwise any device that it does name.
pub(super) fn certified(
    certificate: &Certificate,
    field: CertificateName,
    claimed: DeviceName,
) -> Option<DeviceName> {
    let names: Vec<&str> = match field {
        CertificateName::CommonName => certificate.common_names.iter().map(String::as_str).collect(),
        CertificateName::AlternativeName => {
            certificate.alternative_names.iter().filter_map(|name| device_part(name)).collect()
        }
    };
    let devices = names
        .into_iter()
        .filter_map(|name| DeviceName::checked(name).ok().filter(|parsed| parsed.to_string() == name));
    devices.max_by_key(|device| *device == claimed)
}

/// The last part of a URI, or the first label of a DNS name.
fn device_part(name: &str) -> Option<&str> {
    if name.contains(':') { name.rsplit([':', '/']).next() } else { name.split('.').next() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alternative_names_have_a_device_part() {
        for name in
            ["PUMP1", "PUMP1.fleet.example.com", "urn:device:PUMP1", "spiffe://example.com/device/PUMP1"]
        {
            assert_eq!(device_part(name), Some("PUMP1"), "{name}");
        }
    }
}
