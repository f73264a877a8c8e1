//! Tests of successful and failed handshakes and of revocation, as seen from both sides.

use std::time::Duration;

use mqe_tls::{Acceptor, ClientAuth, Connector, Files, Reload, Server, Stream, TlsError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::Pki;

const TIMEOUT: Duration = Duration::from_secs(30);

async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (listener.accept().await.unwrap().0, client)
}

fn endpoints(server: &Files, client: &Files) -> (Acceptor, Connector) {
    (Acceptor::new(server.clone(), ClientAuth::Required).unwrap(), Connector::new(client.clone()).unwrap())
}

/// Connects and sends one byte to the client, which only then knows that its certificate was accepted.
pub(crate) async fn connect(
    (acceptor, connector): &(Acceptor, Connector),
    host: &str,
) -> [std::io::Result<Stream>; 2] {
    let (accepted, dialled) = sockets().await;
    let server = async {
        let mut stream = acceptor.accept(accepted, TIMEOUT).await?;
        stream.write_u8(1).await?;
        Ok(stream)
    };
    let client = async {
        let mut stream = connector.connect(dialled, host, TIMEOUT).await?;
        stream.read_u8().await?;
        Ok(stream)
    };
    tokio::join!(server, client).into()
}

#[tokio::test]
async fn transfers_large_data_and_resumes_session() {
    let pki = Pki::new();
    let pair = endpoints(&pki.server, &pki.client);
    let data: Vec<u8> = (0..2_000_000_u32).flat_map(u32::to_le_bytes).collect();
    for is_resumed in [false, true] {
        let [mut server, mut client] = connect(&pair, "localhost").await.map(Result::unwrap);
        assert_eq!(server.is_resumed(), is_resumed);
        assert_eq!(server.peer().unwrap().subject, "CN=client,O=mqe-gateway trial");
        let send = async {
            client.write_all(&data).await.unwrap();
            client.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        tokio::join!(send, server.read_to_end(&mut received)).1.unwrap();
        assert!(received == data);
    }
}

#[tokio::test]
async fn both_sides_report_bad_certificate() {
    let (pki, other) = (Pki::new(), Pki::new());
    let (server, client) = (&pki.server, &pki.client);
    let expired = pki.ca.issue("old", "old", vec!["localhost".to_owned()], -1).unwrap();
    let untrusted = other.server.clone().with_ca(pki.ca.ca_file());
    let anonymous = Files::default().with_ca(pki.ca.ca_file());
    let crl = pki.ca.revoke(&[server, client]).unwrap();
    let [strict_server, strict_client] = [server, client].map(|files| files.clone().with_crl(&crl));
    for (server, client, host, expected) in [
        (server, &expired, "localhost", ["expired on", "has expired"]),
        (&expired, client, "localhost", ["has expired", "expired on"]),
        (server, &untrusted, "localhost", ["not signed by a trusted CA", "does not trust the CA"]),
        (&untrusted, client, "localhost", ["does not trust the CA", "not signed by a trusted CA"]),
        (server, client, "elsewhere.test", ["check its names", "not valid for the host elsewhere.test"]),
        (server, &anonymous, "localhost", ["none was sent", "requires a client certificate"]),
        (&strict_server, client, "localhost", ["is revoked", "is revoked"]),
        (server, &strict_client, "localhost", ["is revoked", "is revoked"]),
    ] {
        let errors =
            connect(&endpoints(server, client), host).await.map(|result| result.unwrap_err().to_string());
        assert!(
            errors[0].contains(expected[0]) && errors[1].contains(expected[1]),
            "{expected:?}: {errors:#?}"
        );
    }
}

#[tokio::test]
async fn handshake_fails_on_plaintext_or_timeout() {
    let pki = Pki::new();
    let (acceptor, connector) = endpoints(&pki.server, &pki.client);
    let short = Duration::from_millis(50);
    for (sent, limit, expected) in [
        (&b"HTTP/1.0 400 Bad Request\r\n"[..], TIMEOUT, TlsError::NotTls),
        (b"\x16\x03", short, TlsError::TimedOut(short)),
    ] {
        let ((accepted, mut client), (mut server, dialled)) = (sockets().await, sockets().await);
        client.write_all(sent).await.unwrap();
        server.write_all(sent).await.unwrap();
        assert_eq!(acceptor.accept(accepted, limit).await.unwrap_err(), expected);
        assert_eq!(connector.connect(dialled, "localhost", limit).await.unwrap_err(), expected);
    }
}

#[tokio::test]
async fn chain_is_verified_without_host_name_check() {
    let (pki, other) = (Pki::new(), Pki::new());
    let mut server = Server::new("elsewhere.test");
    server.is_name_checked_by_caller = true;
    for (files, is_trusted) in [(pki.server.clone(), true), (other.server.with_ca(pki.ca.ca_file()), false)] {
        let ((acceptor, connector), (accepted, dialled)) = (endpoints(&files, &pki.client), sockets().await);
        let (_, client) =
            tokio::join!(acceptor.accept(accepted, TIMEOUT), connector.connect_to(dialled, &server, TIMEOUT));
        assert_eq!(client.is_ok(), is_trusted);
    }
}

#[tokio::test]
async fn new_crl_closes_only_revoked_connections() {
    let pki = Pki::new();
    let stolen = endpoints(&pki.server.clone().with_crl(pki.ca.revoke(&[]).unwrap()), &pki.client);
    let kept = (stolen.0.clone(), Connector::new(pki.ca.client("kept").unwrap()).unwrap());
    let [mut revoked, _client] = connect(&stolen, "localhost").await.map(Result::unwrap);
    let [mut server, mut client] = connect(&kept, "localhost").await.map(Result::unwrap);
    pki.ca.revoke(&[&pki.client]).unwrap();
    let (waiting, reloaded) = tokio::join!(biased; revoked.read_u8(), async { stolen.0.reload() });
    assert_eq!(reloaded, Ok(true));
    assert!(waiting.unwrap_err().to_string().contains("is revoked"));
    client.write_u8(7).await.unwrap();
    assert_eq!(server.read_u8().await.unwrap(), 7);
    let [_, again] = connect(&stolen, "localhost").await;
    assert!(again.unwrap_err().to_string().contains("is revoked"));
}
