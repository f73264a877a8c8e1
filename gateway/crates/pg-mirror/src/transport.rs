//! Opens the socket to one server, negotiates TLS and logs in.

use std::io;
use std::time::Duration;

use mqe_tls::{Connector, Files};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, UnixStream};
use tokio_postgres::NoTls;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::Options;
use crate::connect::{Failure, Session, log_in};
use crate::servers::{Server, TcpSettings, TlsMode};

/// Connects to `server` and logs in, within the connection string's `connect_timeout`.
pub(crate) async fn log_in_to(
    options: &Options,
    connector: Option<Connector>,
    server: &Server,
) -> Result<Session, Failure> {
    let attempt = connect(options, connector, server);
    let Some(limit) = options.servers.connect_timeout else { return attempt.await };
    tokio::time::timeout(limit, attempt).await.map_err(|_| "no response within connect_timeout")?
}

async fn connect(
    options: &Options,
    connector: Option<Connector>,
    server: &Server,
) -> Result<Session, Failure> {
    let servers = &options.servers;
    let mut config = servers.config.clone();
    if let Some(password) = &options.password {
        config.password(password());
    }
    if config.get_application_name().is_none() {
        config.application_name(format!("mqe-gateway {}", options.node));
    }
    let files = servers.certificates(&options.certificates)?;
    let uses_tls = servers.uses_tls(server, files != Files::default());
    config.ssl_mode(if uses_tls { SslMode::Require } else { SslMode::Disable });
    let Host::Tcp(host) = &server.host else {
        return Ok(log_in(&config, UnixStream::connect(server.to_string()).await?, NoTls).await?);
    };
    let socket = match server.address {
        Some(address) => TcpStream::connect((address, server.port)).await?,
        None => TcpStream::connect((host.as_str(), server.port)).await?,
    };
    configure(&SockRef::from(&socket), servers.tcp)?;
    let session = if uses_tls {
        let connector = connector.map_or_else(|| Connector::new(files), Ok)?;
        let mut tls = match servers.tls.mode {
            TlsMode::VerifyCa => connector.client_config_for_any_host()?,
            _ => connector.client_config(),
        };
        (tls.alpn_protocols, tls.enable_sni) = (vec![b"postgresql".to_vec()], !servers.tls.omits_sni);
        let tls = MakeTlsConnect::<TcpStream>::make_tls_connect(&mut MakeRustlsConnect::new(tls), host)?;
        log_in(&config, socket, tls).await?
    } else {
        log_in(&config, socket, NoTls).await?
    };
    if servers.tcp.has_keepalive {
        request_server_keepalive(&session, servers.tcp).await?;
    }
    Ok(session)
}

fn configure(socket: &SockRef<'_>, tcp: TcpSettings) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(Duration::from_millis(tcp.user_timeout_ms.into())))?;
    if !tcp.has_keepalive {
        return Ok(());
    }
    let mut keepalive = TcpKeepalive::new();
    if tcp.keepalive_idle_s > 0 {
        keepalive = keepalive.with_time(Duration::from_secs(tcp.keepalive_idle_s.into()));
    }
    if tcp.keepalive_interval_s > 0 {
        keepalive = keepalive.with_interval(Duration::from_secs(tcp.keepalive_interval_s.into()));
    }
    if tcp.keepalive_count > 0 {
        keepalive = keepalive.with_retries(tcp.keepalive_count);
    }
    socket.set_tcp_keepalive(&keepalive)
}

/// Makes the server probe the connection too, unless its administrator has configured that. Only the
/// server's own probes end the sessions of a node that has vanished.
async fn request_server_keepalive(session: &Session, tcp: TcpSettings) -> Result<(), tokio_postgres::Error> {
    let TcpSettings { keepalive_idle_s, keepalive_interval_s, keepalive_count, .. } = tcp;
    let sql = format!(
        "SELECT set_config(name, wanted::text, false) FROM pg_settings JOIN (VALUES \
         ('tcp_keepalives_idle', {keepalive_idle_s}), ('tcp_keepalives_interval', {keepalive_interval_s}), \
         ('tcp_keepalives_count', {keepalive_count})) AS keepalive (name, wanted) USING (name) WHERE source = 'default'"
    );
    session.client.batch_execute(&sql).await
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use crate::Servers;

    #[test]
    fn tcp_settings_reach_socket() {
        let applied = |keys: &str| {
            let servers: Servers = format!("host=db user=u {keys}").parse().unwrap();
            let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
            configure(&SockRef::from(&socket), servers.tcp).unwrap();
            let times = [socket.tcp_keepalive_time(), socket.tcp_keepalive_interval()]
                .map(|time| time.unwrap().as_secs());
            let probes =
                socket.keepalive().unwrap().then(|| (times, socket.tcp_keepalive_retries().unwrap()));
            (probes, socket.tcp_user_timeout().unwrap())
        };
        assert_eq!(applied(""), (Some(([30, 10], 3)), None));
        assert_eq!(applied("keepalives=0"), (None, None));
        assert_eq!(
            applied("keepalives_idle=7 keepalives_interval=2 keepalives_count=5 tcp_user_timeout=9000"),
            (Some(([7, 2], 5)), Some(Duration::from_secs(9)))
        );
    }
}
