//! The start of every device connection: registration as a pending login, the TLS handshake, and mapping a
//! certificate to a device.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mqe::{ConnId, DeviceId, DeviceName};
use mqe_tls::{Acceptor, Certificate, TlsError};

use super::DeviceServer;
use super::core_connection::ClientOrigin;
use super::pending_logins::PendingLogin;
use crate::net::{AcceptedConnection, Pipe};
use crate::settings::CertificateName;

/// Registers a new socket as a pending login, and runs the TLS handshake if the listener has an acceptor. A
/// client that does not use TLS is then sent `needs_tls`, an error in the listener's protocol.
pub(super) async fn accept<'a>(
    server: &'a DeviceServer,
    conn: ConnId,
    AcceptedConnection { mut pipe, peer, over_limit, .. }: AcceptedConnection,
    acceptor: Option<&Acceptor>,
    needs_tls: Bytes,
) -> Option<(Pipe, ClientOrigin, PendingLogin<'a>)> {
    tracing::debug!("connected");
    pipe.tolerate_slow_link();
    let mut pending_login = server.traffic.pending_logins.register(conn, over_limit.is_some());
    if let Some(acceptor) = acceptor {
        // Boxed to keep the task small.
        let handshake = Box::pin(handshake(pipe, acceptor, server.handshake_timeout, needs_tls));
        pipe = tokio::select! {
            biased;
            () = server.quiesce.cancelled() => return None,
            () = pending_login.evicted() => return None,
            secured = handshake => secured?,
        };
    }
    let certificate = pipe.tls().and_then(mqe_tls::Stream::peer).map(Arc::new);
    Some((pipe, ClientOrigin { address: peer, certificate }, pending_login))
}

async fn handshake(mut pipe: Pipe, acceptor: &Acceptor, limit: Duration, needs_tls: Bytes) -> Option<Pipe> {
    if pipe.starts_with_tls(limit).await? {
        return pipe.accept_tls(acceptor, limit).await;
    }
    tracing::info!(why = %TlsError::NotTls, "connection closed");
    // Ignore the error, because the connection is closed either way.
    let _ = pipe.write(needs_tls, limit).await;
    pipe.close().await;
    None
}

/// Returns the device that a certificate identifies: `claimed` if the certificate has that id or name, and
/// otherwise any other device that it names.
pub(super) fn certified_device(
    certificate: &Certificate,
    field: CertificateName,
    claimed: DeviceId,
) -> Option<DeviceName> {
    let names: Vec<&str> = match field {
        CertificateName::CommonName => certificate.common_names.iter().map(String::as_str).collect(),
        CertificateName::AlternativeName => {
            certificate.alternative_names.iter().filter_map(|name| device_part(name)).collect()
        }
    };
    let name = claimed.name();
    let ids = names.into_iter().filter_map(|id| DeviceId::new(id).ok());
    let ids = ids.filter(|id| id.name() != name || [claimed, name.into()].contains(id));
    ids.map(|id| id.name()).max_by_key(|device| *device == name)
}

/// Returns the last part of a URI, or the first label of a DNS name.
fn device_part(name: &str) -> Option<&str> {
    if name.contains(':') { name.rsplit([':', '/']).next() } else { name.split('.').next() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_device_from_alternative_name() {
        for name in
            ["PUMP1", "PUMP1.fleet.example.com", "urn:device:PUMP1", "spiffe://example.com/device/PUMP1"]
        {
            assert_eq!(device_part(name), Some("PUMP1"), "{name}");
        }
    }
}
