//! Opens the socket to one server, negotiates TLS and logs in.

use mqe_tls::Connector;
use tokio::net::{TcpStream, UnixStream};
use tokio_postgres::NoTls;
use tokio_postgres::config::{Host, SslMode};
use tokio_postgres::tls::MakeTlsConnect;
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::Options;
use crate::connect::{Failure, Session, log_in};
use crate::servers::Server;

/// Connects to `server` and logs in.
pub(crate) async fn log_in_to(
    options: &Options,
    connector: Option<Connector>,
    server: &Server,
) -> Result<Session, Failure> {
    let mut config = options.servers.config.clone();
    if let Some(password) = &options.password {
        config.password(password());
    }
    if config.get_application_name().is_none() {
        config.application_name(format!("mqe-gateway {}", options.node));
    }
    let uses_tls = options.servers.uses_tls(server, options.certificates != mqe_tls::Files::default());
    config.ssl_mode(if uses_tls { SslMode::Require } else { SslMode::Disable });
    let session = match &server.host {
        Host::Unix(_) => log_in(&config, UnixStream::connect(server.to_string()).await?, NoTls).await?,
        Host::Tcp(host) => {
            let socket = match server.address {
                Some(address) => TcpStream::connect((address, server.port)).await?,
                None => TcpStream::connect((host.as_str(), server.port)).await?,
            };
            socket.set_nodelay(true)?;
            if uses_tls {
                let mut tls = connector
                    .map_or_else(|| Connector::new(options.certificates.clone()), Ok)?
                    .client_config();
                tls.alpn_protocols = vec![b"postgresql".to_vec()];
                let tls =
                    MakeTlsConnect::<TcpStream>::make_tls_connect(&mut MakeRustlsConnect::new(tls), host)?;
                log_in(&config, socket, tls).await?
            } else {
                log_in(&config, socket, NoTls).await?
            }
        }
    };
    Ok(session)
}
