//! Interprets the connection string: the servers to try, and the TLS and TCP settings for reaching them.
//!
//! The client library has a parser too, but it lacks many of libpq's keys and URL forms.

mod syntax;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use mqe_tls::Files;
use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, Host, SslNegotiation};

use syntax::Parameter;

const DEFAULT_PORT: u16 = 5432;
/// The value of `sslrootcert` that selects the system's CAs.
const SYSTEM_CAS: &str = "system";

/// The keys whose values are free text.
const TEXT_KEYS: [&str; 10] = [
    "host",
    "user",
    "dbname",
    "options",
    "application_name",
    "fallback_application_name",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "sslcrl",
];

/// The keys that are accepted only with the values that describe what the gateway does anyway.
const FIXED_KEYS: [(&str, &[&str]); 12] = [
    ("target_session_attrs", &["primary", "read-write", "any"]),
    ("load_balance_hosts", &["disable"]),
    ("gssencmode", &["disable", "prefer"]),
    ("gssdelegation", &["0"]),
    ("sslcompression", &["0"]),
    ("sslcertmode", &["allow"]),
    ("ssl_min_protocol_version", &["TLSv1.2", "TLSv1.1", "TLSv1"]),
    ("ssl_max_protocol_version", &["TLSv1.3"]),
    ("min_protocol_version", &["3.0"]),
    ("max_protocol_version", &["3.0", "3.2", "latest"]),
    ("client_encoding", &["UTF8", "UTF-8"]),
    ("replication", &["false", "off", "no", "0"]),
];

/// A connection string in libpq's key/value or URL form. It never contains a password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Servers {
    text: String,
    /// The settings for logging in.
    pub(crate) config: Config,
    pub(crate) list: Vec<Server>,
    pub(crate) tls: TlsSettings,
    pub(crate) tcp: TcpSettings,
    pub(crate) connect_timeout: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Server {
    pub(crate) host: Host,
    pub(crate) address: Option<IpAddr>,
    pub(crate) port: u16,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TlsSettings {
    pub(crate) mode: TlsMode,
    pub(crate) omits_sni: bool,
    uses_system_cas: bool,
    files: Files,
}

/// The meaning of `sslmode`. The server's certificate is always verified, so `require` means `verify-full`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TlsMode {
    Disable,
    #[default]
    Prefer,
    VerifyCa,
    VerifyFull,
}

/// The socket options. As in libpq, 0 selects the operating system's default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TcpSettings {
    pub(crate) has_keepalive: bool,
    pub(crate) keepalive_idle_s: u32,
    pub(crate) keepalive_interval_s: u32,
    pub(crate) keepalive_count: u32,
    pub(crate) user_timeout_ms: u32,
}

impl Default for TcpSettings {
    /// Detects a vanished peer within a minute. The operating system's default takes over two hours.
    fn default() -> Self {
        Self {
            has_keepalive: true,
            keepalive_idle_s: 30,
            keepalive_interval_s: 10,
            keepalive_count: 3,
            user_timeout_ms: 0,
        }
    }
}

/// An invalid connection string. The message never quotes a value, which could be a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectionStringError {
    /// The string cannot be parsed.
    #[error(
        "expected a connection string such as \"host=db1,db2 user=gate dbname=mqe\" or \
         \"postgresql://gate@db1,db2/mqe\""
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
    /// The string has a setting that the gateway cannot apply.
    #[error("{0}")]
    Unsupported(&'static str),
    /// The string has a key that libpq does not know, or that the gateway does not support.
    #[doc(hidden)]
    #[error("the key {0} is not supported; remove it from the connection string")]
    Key(String),
    /// A key has an invalid or unsupported value.
    #[doc(hidden)]
    #[error("{key} must be {expected}")]
    Value {
        /// The key.
        key: String,
        /// A description of the supported values.
        expected: String,
    },
}

/// The values of the keys that describe the servers. A repeated key extends its list.
#[derive(Default)]
struct ServerLists {
    hosts: Vec<String>,
    addresses: Vec<Option<IpAddr>>,
    /// One list for each occurrence of the key.
    ports: Vec<Vec<u16>>,
}

impl FromStr for Servers {
    type Err = ConnectionStringError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parameters = syntax::parameters(text)?;
        // Check this first, because the words of an unquoted password could be mistaken for keys.
        if parameters.iter().any(|parameter| parameter.key == "password") {
            return Err(ConnectionStringError::Password);
        }
        let mut servers = Self {
            text: text.to_owned(),
            config: Config::new(),
            list: Vec::new(),
            tls: TlsSettings::default(),
            tcp: TcpSettings::default(),
            connect_timeout: None,
        };
        let mut lists = ServerLists::default();
        parameters.iter().try_for_each(|parameter| servers.apply(parameter, &mut lists))?;
        servers.config.get_user().ok_or(ConnectionStringError::Missing("user"))?;
        servers.list = lists.into_servers()?;
        if servers.tls.uses_system_cas && servers.tls.mode == TlsMode::Prefer {
            servers.tls.mode = TlsMode::VerifyFull;
        }
        Ok(servers)
    }
}

impl Servers {
    /// Returns `true` if the string sets `sslmode=disable`.
    pub fn disables_tls(&self) -> bool {
        self.tls.mode == TlsMode::Disable
    }

    /// Resolves the relative paths of the certificate files against `folder`.
    #[doc(hidden)]
    pub fn rebase(&mut self, folder: &Path) {
        let Files { ca, cert, key, crl, .. } = &mut self.tls.files;
        [ca, cert, key, crl].into_iter().flatten().for_each(|path| *path = folder.join(&*path));
    }

    /// Combines the certificate files of the string with those that are `configured` outside it. Fails if
    /// they contradict each other or `sslmode`.
    #[doc(hidden)]
    pub fn certificates(&self, configured: &Files) -> Result<Files, ConnectionStringError> {
        let (own, mut files) = (&self.tls.files, configured.clone());
        let mut is_repeated = self.tls.uses_system_cas && files.ca.is_some();
        for (own, combined) in [
            (&own.ca, &mut files.ca),
            (&own.cert, &mut files.cert),
            (&own.key, &mut files.key),
            (&own.crl, &mut files.crl),
        ] {
            is_repeated |= own.is_some() && combined.is_some() && *own != *combined;
            *combined = combined.take().or_else(|| own.clone());
        }
        let conflicts = [
            (
                is_repeated,
                "sslrootcert, sslcert and sslkey mean the same as ca_file, cert_file and key_file; set each file \
                 only once",
            ),
            (
                self.disables_tls() && (self.tls.uses_system_cas || *own != Files::default()),
                "sslrootcert, sslcert, sslkey and sslcrl have no effect with sslmode=disable",
            ),
            (
                self.tls.mode == TlsMode::VerifyCa && files.ca.is_none(),
                "sslmode=verify-ca needs the database's own CA in ca_file or sslrootcert, because anyone can get a \
                 certificate from the system's CAs",
            ),
        ];
        let conflict = conflicts.into_iter().find(|(is_found, _)| *is_found);
        conflict.map_or(Ok(files), |(_, message)| Err(ConnectionStringError::Unsupported(message)))
    }

    /// Returns `true` if a connection to `server` uses TLS. There is never a fallback to plain text.
    ///
    /// Without an explicit mode, TLS is skipped only for a local server, and only if no certificate files are
    /// configured.
    pub(crate) fn uses_tls(&self, server: &Server, has_certificates: bool) -> bool {
        let Host::Tcp(host) = &server.host else { return false };
        let address = server.address.or(host.parse().ok());
        let is_local = address.map_or(host == "localhost", |address| address.is_loopback());
        match self.tls.mode {
            TlsMode::Disable => false,
            TlsMode::Prefer => has_certificates || !is_local,
            TlsMode::VerifyCa | TlsMode::VerifyFull => true,
        }
    }

    fn apply(&mut self, parameter: &Parameter, lists: &mut ServerLists) -> Result<(), ConnectionStringError> {
        let (Self { config, tls, tcp, connect_timeout, .. }, value) = (self, parameter.value.as_str());
        let path = || (!value.is_empty()).then(|| PathBuf::from(value));
        match parameter.key.as_str() {
            "port" => {
                lists.ports.push(parameter.list(DEFAULT_PORT, |port| port.parse().ok(), "port numbers")?);
            }
            "sslrootcert" => {
                tls.uses_system_cas = value == SYSTEM_CAS;
                tls.files.ca = path().filter(|_| !tls.uses_system_cas);
            }
            "sslcert" => tls.files.cert = path(),
            "sslkey" => tls.files.key = path(),
            "sslcrl" => tls.files.crl = path(),
            // As in libpq, an empty value selects the default.
            _ if value.is_empty() => {}
            "host" => lists.hosts.extend(value.split(',').map(str::to_owned)),
            "hostaddr" => {
                lists.addresses.extend(parameter.list(
                    None,
                    |text| text.parse().ok().map(Some),
                    "IP addresses",
                )?);
            }
            "user" => _ = config.user(value),
            "dbname" => _ = config.dbname(value),
            "options" => _ = config.options(value),
            "fallback_application_name" if config.get_application_name().is_some() => {}
            "application_name" | "fallback_application_name" => _ = config.application_name(value),
            "channel_binding" => {
                config.channel_binding(parameter.choice(&[
                    ("disable", ChannelBinding::Disable),
                    ("prefer", ChannelBinding::Prefer),
                    ("require", ChannelBinding::Require),
                ])?);
            }
            "sslnegotiation" => {
                let choices = [("postgres", SslNegotiation::Postgres), ("direct", SslNegotiation::Direct)];
                config.ssl_negotiation(parameter.choice(&choices)?);
            }
            "sslmode" => {
                tls.mode = parameter.choice(&[
                    ("disable", TlsMode::Disable),
                    ("prefer", TlsMode::Prefer),
                    ("require", TlsMode::VerifyFull),
                    ("verify-ca", TlsMode::VerifyCa),
                    ("verify-full", TlsMode::VerifyFull),
                ])?;
            }
            "sslsni" => tls.omits_sni = parameter.choice(&[("0", true), ("1", false)])?,
            "connect_timeout" => {
                let seconds = parameter.number(i32::MAX)?;
                *connect_timeout = (seconds > 0).then(|| Duration::from_secs(seconds.into()));
            }
            "keepalives" => tcp.has_keepalive = parameter.number(i32::MAX)? > 0,
            // These limits are Linux's.
            "keepalives_idle" => tcp.keepalive_idle_s = parameter.number(32_767)?,
            "keepalives_interval" => tcp.keepalive_interval_s = parameter.number(32_767)?,
            "keepalives_count" => tcp.keepalive_count = parameter.number(127)?,
            "tcp_user_timeout" if cfg!(target_os = "linux") => {
                tcp.user_timeout_ms = parameter.number(i32::MAX)?;
            }
            "passfile" => {
                return Err(ConnectionStringError::Unsupported(
                    "passfile is not supported; use password_file",
                ));
            }
            key => {
                let fixed = FIXED_KEYS.iter().find(|(known, _)| *known == key);
                let (_, accepted) = fixed.ok_or_else(|| unsupported_key(key))?;
                if !accepted.iter().any(|accepted| accepted.eq_ignore_ascii_case(value)) {
                    return Err(parameter.invalid(accepted.join(" or ")));
                }
            }
        }
        Ok(())
    }
}

/// Names a key only if it looks like one, because other text may be part of a mistyped URL with a password.
fn unsupported_key(key: &str) -> ConnectionStringError {
    let is_word =
        !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if is_word { ConnectionStringError::Key(key.to_owned()) } else { ConnectionStringError::Syntax }
}

impl Parameter {
    fn choice<T: Copy>(&self, choices: &[(&str, T)]) -> Result<T, ConnectionStringError> {
        let found = choices.iter().find(|(name, _)| *name == self.value).map(|(_, choice)| *choice);
        found.ok_or_else(|| self.invalid(Vec::from_iter(choices.iter().map(|(name, _)| *name)).join(" or ")))
    }

    /// Parses a number. As in libpq, a negative one means 0.
    fn number(&self, max: i32) -> Result<u32, ConnectionStringError> {
        let number = self.value.trim().parse::<i32>().ok().filter(|number| *number <= max);
        let number = number.ok_or_else(|| self.invalid(format!("a whole number up to {max}")))?;
        Ok(number.try_into().unwrap_or(0))
    }

    /// Parses a list, in which an empty item means `default`.
    fn list<T: Copy>(
        &self,
        default: T,
        parse: impl Fn(&str) -> Option<T>,
        items: &str,
    ) -> Result<Vec<T>, ConnectionStringError> {
        let item = |text: &str| if text.is_empty() { Some(default) } else { parse(text) };
        let list: Option<_> = self.value.split(',').map(str::trim).map(item).collect();
        list.ok_or_else(|| self.invalid(format!("one or more {items}, separated by commas")))
    }

    fn invalid(&self, expected: String) -> ConnectionStringError {
        ConnectionStringError::Value { key: self.key.clone(), expected }
    }
}

impl ServerLists {
    fn into_servers(mut self) -> Result<Vec<Server>, ConnectionStringError> {
        if self.hosts.is_empty() {
            self.hosts.resize(self.addresses.len(), String::new());
        }
        let count = self.hosts.len();
        let mut ports = self.ports.concat();
        if ports.len() != count {
            // The last list replaces the others, as in `postgresql://db/mqe?port=5433`.
            ports = self.ports.pop().unwrap_or_default();
        }
        if ![0, 1, count].contains(&ports.len()) || ![0, count].contains(&self.addresses.len()) {
            return Err(ConnectionStringError::Lists);
        }
        let server = |(at, host): (usize, String)| {
            let address: Option<IpAddr> = self.addresses.get(at).copied().flatten();
            let host = match host {
                host if host.is_empty() => Host::Tcp(address?.to_string()),
                host if host.starts_with('/') => Host::Unix(host.into()),
                host => Host::Tcp(host),
            };
            Some(Server {
                host,
                address,
                port: ports.get(at).or(ports.first()).copied().unwrap_or(DEFAULT_PORT),
            })
        };
        let servers: Vec<_> = self.hosts.into_iter().enumerate().filter_map(server).collect();
        if servers.is_empty() { Err(ConnectionStringError::Missing("host")) } else { Ok(servers) }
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
