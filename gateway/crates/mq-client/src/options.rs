//! Connection options: the address, credentials, limits and timeouts.

use std::time::Duration;

use mq_channel::Password;
use mq_wire::{ApplName, ChannelName, Chars, NameError, QMgrName};

/// MQ's default listener port.
pub(crate) const DEFAULT_PORT: u16 = 1414;

/// The options for opening a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectOptions {
    /// The server-connection channel.
    pub channel: ChannelName,
    /// Host name or address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// The requested queue manager. Blank accepts any.
    pub qmgr_name: QMgrName,
    /// The user name to send, if any.
    pub user: String,
    /// The password of `user`. Without TLS it is sent in clear text, because FAP 12 cannot protect it.
    pub password: Option<Password>,
    /// The name under which the queue manager shows this application.
    pub appl_name: ApplName,
    /// The maximum message length that this end accepts, in bytes. The channel may allow less.
    pub max_msg_length: u32,
    /// Seconds between the queue manager's heartbeats during a waiting get, or 0 for none. The larger value
    /// of the two ends applies. A queue manager that is silent for much longer is considered dead.
    pub heartbeat_s: u32,
    /// Whether to request asynchronous puts. If the queue manager agrees, a put with
    /// `PutOptions::ASYNC_RESPONSE` does not wait for a response. Otherwise it is a normal put.
    pub asynchronous_puts: bool,
    /// The time limit for connecting to one address, from opening the socket to the response to MQCONN.
    pub connect_timeout: Duration,
    /// The time limit for a response, in addition to the wait interval of a get.
    pub reply_timeout: Duration,
}

impl ConnectOptions {
    /// Returns default options for a channel at a host and port.
    pub fn new(channel: ChannelName, host: impl Into<String>, port: u16) -> Self {
        Self {
            channel,
            host: host.into(),
            port,
            qmgr_name: QMgrName::BLANK,
            user: String::new(),
            password: None,
            appl_name: Chars::truncated("mq-client"),
            max_msg_length: 100 * 1024 * 1024,
            heartbeat_s: 60,
            asynchronous_puts: true,
            connect_timeout: Duration::from_secs(30),
            reply_timeout: Duration::from_secs(60),
        }
    }

    /// Parses `CHANNEL/TCP/host(port)`, the format of MQSERVER. `host:port` is accepted too. The default port
    /// is 1414.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let format_error = || ParseError::Form { text: text.to_owned() };
        let mut parts = text.trim().splitn(3, '/');
        let (Some(channel), Some(transport), Some(address)) = (parts.next(), parts.next(), parts.next())
        else {
            return Err(format_error());
        };
        let channel = channel.parse().map_err(ParseError::Channel)?;
        if address.contains(',') {
            return Err(format_error());
        }
        if !transport.eq_ignore_ascii_case("TCP") {
            return Err(ParseError::Transport { transport: transport.to_owned() });
        }
        let (host, port) = user_input::value::host_and_port(address)
            .filter(|(host, _)| !host.is_empty())
            .ok_or_else(format_error)?;
        let port = port.map_or(Ok(DEFAULT_PORT), |digits| {
            let port = digits.parse().ok().filter(|port| *port != 0);
            port.ok_or_else(|| ParseError::Port { port: digits.to_owned() })
        })?;
        Ok(Self::new(channel, host, port))
    }

    /// Parses addresses separated by commas. An address without a channel uses the previous one, as in
    /// CONNAME.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, ParseError> {
        let mut channel = None;
        let parse = |part: &'_ str| match (part.rsplit_once('/'), &channel) {
            (None, Some(channel)) => Self::parse(&format!("{channel}/{}", part.trim())),
            (start, _) => {
                channel = start.map(|(start, _)| start.to_owned());
                Self::parse(part)
            }
        };
        text.trim().trim_matches(['\'', '"']).split(',').map(parse).collect()
    }
}

/// An invalid connection string.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The string does not have the expected format.
    #[error("{text:?} is not of the form CHANNEL/TCP/host(port), for one host")]
    Form {
        /// The string that was given.
        text: String,
    },
    /// The channel name is invalid.
    #[error("the channel: {0}")]
    Channel(NameError),
    /// The transport is not TCP.
    #[error("unsupported transport {transport:?}: only TCP can be used")]
    Transport {
        /// The transport that was given.
        transport: String,
    },
    /// The port is not a valid number.
    #[error("invalid port {port:?}: expected a number from 1 to 65535")]
    Port {
        /// The port that was given.
        port: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_valid_connection_strings() {
        let check = |text: &str, channel: &str, host: &str, port: u16| {
            let options = ConnectOptions::parse(text).unwrap();
            let found = (options.channel.to_string(), options.host.as_str(), options.port);
            assert_eq!(found, (channel.to_owned(), host, port), "{text}");
        };
        check("DEV.APP.SVRCONN/TCP/127.0.0.1(1414)", "DEV.APP.SVRCONN", "127.0.0.1", 1414);
        check("A/tcp/mq.example.com(2000)", "A", "mq.example.com", 2000);
        check(" A/TCP/localhost ", "A", "localhost", 1414);
        check("A/TCP/::1(1415)", "A", "::1", 1415);
    }

    #[test]
    fn parse_errors_describe_the_problem() {
        let check = |text: &str, part: &str| {
            let message = ConnectOptions::parse(text).unwrap_err().to_string();
            assert!(message.contains(part), "{text}: {message}");
        };
        check("", "CHANNEL/TCP/host(port)");
        check("A/TCP", "CHANNEL/TCP/host(port)");
        check("A/TCP/", "CHANNEL/TCP/host(port)");
        check("A/TCP/h(1", "CHANNEL/TCP/host(port)");
        check("A/TCP/h(1),i(2)", "one host");
        check("A/LU62/h(1)", "only TCP");
        check("A/TCP/h(0)", "65535");
        check("A/TCP/h(99999)", "65535");
        check("/TCP/h(1)", "blank");
        check("A B/TCP/h(1)", "the channel");
        check("TWENTY.ONE.CHARACTERS/TCP/h(1)", "more than 20");
    }
}
