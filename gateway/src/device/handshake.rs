//! The start of every device connection: the PROXY header, registration as a pending login, the TLS handshake,
//! and mapping a certificate to a device.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mqe::{ConnId, DeviceId, DeviceName};
use mqe_tls::{Acceptor, Certificate, TlsError};

use super::DeviceServer;
use super::core_connection::ClientOrigin;
use super::pending_logins::PendingLogin;
use crate::net::{AcceptedConnection, Pipe, ProxiedClient, ProxyError};
use crate::settings::{CertificateName, DeviceListener, is_listed};

/// Replaces a proxy's address with its client's, and verifies the client of one that may terminate TLS. Returns `false` if
/// the connection must be closed.
pub(super) async fn resolve_proxy(
    server: &DeviceServer,
    listener: &DeviceListener,
    accepted: &mut AcceptedConnection,
) -> bool {
    let conn = ConnId(server.core.connection().conn().0);
    let mut pending_login =
        server.traffic.pending_logins.register(conn, accepted.over_limit.take().is_some());
    let header = tokio::time::timeout(server.handshake_timeout, accepted.pipe.read_proxy_header());
    let client = tokio::select! {
        biased;
        () = server.quiesce.cancelled() => return false,
        () = pending_login.evicted() => return false,
        client = header => client.unwrap_or(Err(ProxyError::TimedOut)),
    };
    let ProxiedClient { address, chain } = match client {
        Ok(client) => client,
        Err(error) => {
            match error {
                // A proxy's health checks end with a reset.
                ProxyError::Socket(error) => {
                    tracing::debug!(peer = %accepted.peer, %error, "connection closed");
                }
                error => tracing::warn!(peer = %accepted.peer, "refused: {error}"),
            }
            return false;
        }
    };
    let may_terminate = is_listed(&server.sharding_proxies, accepted.peer);
    accepted.peer = address.unwrap_or(accepted.peer);
    let Some((chain, acceptor)) =
        chain.filter(|_| may_terminate).zip(server.certificates.for_devices(listener))
    else {
        return true;
    };
    let verified = accepted.pipe.accept_proxied_tls(acceptor, &chain);
    verified
        .inspect_err(|error| tracing::info!(peer = %accepted.peer, why = %error, "refused a proxy's client"))
        .is_ok()
}

/// Registers a new socket as a pending login, and runs the TLS handshake if the listener has an acceptor. A
/// client that does not use TLS is then sent `needs_tls`, an error in the listener's protocol.
pub(super) async fn accept<'a>(
    server: &'a DeviceServer,
    conn: ConnId,
    AcceptedConnection { mut pipe, opened, peer, over_limit, .. }: AcceptedConnection,
    listener: Arc<DeviceListener>,
    needs_tls: Bytes,
) -> Option<(Pipe, ClientOrigin, PendingLogin<'a>)> {
    tracing::debug!("connected");
    pipe.tolerate_slow_link();
    let mut pending_login = server.traffic.pending_logins.register(conn, over_limit.is_some());
    if let Some(acceptor) = server.certificates.for_devices(&listener).filter(|_| !pipe.is_secured()) {
        // Boxed to keep the task small.
        let handshake = Box::pin(handshake(pipe, acceptor, server.handshake_timeout, needs_tls));
        pipe = tokio::select! {
            biased;
            () = server.quiesce.cancelled() => return None,
            () = pending_login.evicted() => return None,
            secured = handshake => secured?,
        };
    }
    let certificate = pipe.client_certificate().map(Arc::new);
    Some((pipe, ClientOrigin { listener, opened, address: peer, certificate }, pending_login))
}

async fn handshake(mut pipe: Pipe, acceptor: &Acceptor, limit: Duration, needs_tls: Bytes) -> Option<Pipe> {
    if pipe.starts_with_tls(limit).await? {
        return pipe.accept_tls(acceptor, limit).await;
    }
    tracing::info!(why = %TlsError::NotTls, "connection closed");
    // Ignore errors, because the connection is closed either way. The read logs an unexpected PROXY header.
    let _ = pipe.read().await;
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
    let name = claimed.name();
    let ids = certified_ids(certificate, field);
    let ids = ids.filter(|id| id.name() != name || [claimed, name.into()].contains(id));
    ids.map(|id| id.name()).max_by_key(|device| *device == name)
}

/// Returns the device ids in a certificate.
pub(super) fn certified_ids(
    certificate: &Certificate,
    field: CertificateName,
) -> impl Iterator<Item = DeviceId> {
    let names: Vec<&str> = match field {
        CertificateName::CommonName => certificate.common_names.iter().map(String::as_str).collect(),
        CertificateName::AlternativeName => {
            certificate.alternative_names.iter().filter_map(|name| device_part(name)).collect()
        }
    };
    names.into_iter().filter_map(|id| DeviceId::new(id).ok())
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
