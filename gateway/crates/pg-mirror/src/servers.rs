//! Parses the connection string into the servers to try and their TLS modes.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts, SslMode, TargetSessionAttrs};

const DEFAULT_PORT: u16 = 5432;

/// A connection string in libpq's key/value or URL form. It never contains a password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Servers {
    text: String,
    pub(crate) config: Config,
    pub(crate) list: Vec<Server>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Server {
    pub(crate) host: Host,
    pub(crate) address: Option<IpAddr>,
    pub(crate) port: u16,
}

/// An invalid connection string. The message never quotes a value, which could be a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionStringError {
    /// The string cannot be parsed.
    #[error(
        "expected a connection string such as \"host=db1,db2 user=gate dbname=mqe\"; the keys are host, hostaddr, \
         port, user, dbname, options, application_name, channel_binding and sslmode (disable, require or verify-full), \
         and certificates are set with ca_file, cert_file and key_file"
    )]
    Syntax,
    /// The string contains a password.
    #[error("the connection string must not contain the password; use password_file")]
    Password,
    /// A required key is missing.
    #[error("the connection string needs a {0}")]
    Missing(&'static str),
    /// The number of ports or host addresses does not match the number of hosts.
    #[error(
        "the connection string needs one port or one for each host, and no hostaddr or one for each host"
    )]
    Lists,
    /// The string has an option that would have no effect.
    #[error(
        "{0} is not supported: the gateway uses whichever host is the primary, with timeouts from lease_ms"
    )]
    Unsupported(&'static str),
}

impl FromStr for Servers {
    type Err = ConnectionStringError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // TLS certificates are always verified, so `verify-full` and `require` are equivalent.
        let config = text.replace("sslmode=verify-full", "sslmode=require").parse::<Config>();
        let config = config.map_err(|_| ConnectionStringError::Syntax)?;
        if config.get_password().is_some() {
            return Err(ConnectionStringError::Password);
        }
        refuse_unsupported(&config)?;
        let (hosts, addresses, ports) = (config.get_hosts(), config.get_hostaddrs(), config.get_ports());
        config.get_user().ok_or(ConnectionStringError::Missing("user"))?;
        hosts.first().ok_or(ConnectionStringError::Missing("host"))?;
        if ![0, 1, hosts.len()].contains(&ports.len()) || ![0, hosts.len()].contains(&addresses.len()) {
            return Err(ConnectionStringError::Lists);
        }
        let server = |(at, host): (usize, &Host)| Server {
            host: host.clone(),
            address: addresses.get(at).copied(),
            port: ports.get(at).or(ports.first()).copied().unwrap_or(DEFAULT_PORT),
        };
        let list = hosts.iter().enumerate().map(server).collect();
        Ok(Self { text: text.to_owned(), config, list })
    }
}

fn refuse_unsupported(config: &Config) -> Result<(), ConnectionStringError> {
    let keepalives = |config: &Config| {
        let times = (config.get_keepalives_idle(), config.get_keepalives_interval());
        (config.get_keepalives(), times, config.get_keepalives_retries())
    };
    let unsupported = [
        ("connect_timeout", config.get_connect_timeout().is_some()),
        ("tcp_user_timeout", config.get_tcp_user_timeout().is_some()),
        ("keepalives", keepalives(config) != keepalives(&Config::new())),
        ("load_balance_hosts", config.get_load_balance_hosts() != LoadBalanceHosts::Disable),
        ("target_session_attrs=read-only", config.get_target_session_attrs() == TargetSessionAttrs::ReadOnly),
    ];
    let found = unsupported.into_iter().find(|(_, is_set)| *is_set);
    found.map_or(Ok(()), |(key, _)| Err(ConnectionStringError::Unsupported(key)))
}

impl Servers {
    /// Returns `true` if the string sets `sslmode=disable`.
    pub fn disables_tls(&self) -> bool {
        self.config.get_ssl_mode() == SslMode::Disable
    }

    /// Returns `true` if a connection to `server` uses TLS. There is never a fallback to plain text.
    ///
    /// Without an explicit mode, TLS is skipped only for a local server, and only if no certificate files are
    /// configured.
    pub(crate) fn uses_tls(&self, server: &Server, has_certificates: bool) -> bool {
        let Host::Tcp(host) = &server.host else { return false };
        let address = server.address.or(host.parse().ok());
        let is_local = address.map_or(host == "localhost", |address| address.is_loopback());
        match self.config.get_ssl_mode() {
            SslMode::Disable => false,
            SslMode::Prefer => has_certificates || !is_local,
            _ => true,
        }
    }
}

impl fmt::Display for Servers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            Host::Tcp(host) => write!(f, "{host}:{}", self.port),
            Host::Unix(directory) => write!(f, "{}/.s.PGSQL.{}", directory.display(), self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_port_and_tls_per_host() {
        let described = |text: &str, has_certificates| {
            let servers: Servers = text.parse().unwrap();
            let describe = |server| format!("{server} {}", servers.uses_tls(server, has_certificates));
            servers.list.iter().map(describe).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(described("host=db,127.0.0.1 port=1,2 user=u", false), "db:1 true, 127.0.0.1:2 false");
        assert_eq!(
            described("host=localhost,/run user=u", true),
            "localhost:5432 true, /run/.s.PGSQL.5432 false"
        );
        assert_eq!(described("postgres://u@db:7/mqe?sslmode=disable", false), "db:7 false");
        assert_eq!(described("host=::1 user=u sslmode=verify-full", false), "::1:5432 true");
    }

    #[test]
    fn rejects_passwords_and_unsupported_options() {
        for (text, expected) in [
            ("host=db user=u password=hush", "password_file"),
            ("postgres://u:hush@db", "password_file"),
            ("host=db user=u hush=1", "the keys are"),
            ("host=db user=u sslmode=hush", "the keys are"),
            ("host=db", "needs a user"),
            ("user=u", "needs a host"),
            ("host=a,b,c port=1,2 user=u", "one for each host"),
            ("host=db user=u connect_timeout=3", "connect_timeout is not"),
            ("host=db user=u keepalives_idle=3", "keepalives is not"),
        ] {
            let error = text.parse::<Servers>().unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hush"), "{text}: {error}");
        }
    }
}
