//! Tunnels through an HTTP forward proxy, with `CONNECT` (RFC 9110, section 9.3.6).

use std::str::FromStr;
use std::{env, fmt, io};

use base64::prelude::{BASE64_STANDARD, Engine};
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The maximum length of the status line and headers of the proxy's response.
const HEAD_BYTES_MAX: usize = 16 * 1024;

/// An HTTP proxy through which a device reaches the gateway. The proxy resolves the gateway's name.
///
/// Parse it from `http://HOST:PORT` or `http://USER:PASSWORD@HOST:PORT`, with the user and password percent-encoded.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForwardProxy {
    /// `host:port`.
    address: String,
    /// `user:password`.
    credentials: Option<Vec<u8>>,
}

/// The URL of a proxy is invalid. The error omits the URL, which may contain a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the proxy's URL is invalid; write http://HOST:PORT or http://USER:PASSWORD@HOST:PORT")]
#[non_exhaustive]
pub struct InvalidProxyUrl;

impl ForwardProxy {
    /// Parses the URL in an environment variable. Returns `None` if the variable is unset or empty.
    pub fn from_env(variable: &str) -> Result<Option<Self>, InvalidProxyUrl> {
        match env::var_os(variable) {
            Some(url) if !url.is_empty() => url.to_str().ok_or(InvalidProxyUrl)?.parse().map(Some),
            _ => Ok(None),
        }
    }

    /// Logs in to the proxy with Basic authentication, which sends the password in clear text.
    pub fn with_credentials(self, user: &str, password: &str) -> Self {
        Self { credentials: Some(format!("{user}:{password}").into_bytes()), ..self }
    }

    /// Opens a tunnel to `target`, which is `host:port`.
    pub(super) async fn connect(&self, target: &str) -> io::Result<TcpStream> {
        self.open_tunnel(target)
            .await
            .map_err(|error| io::Error::new(error.kind(), format!("proxy {}: {error}", self.address)))
    }

    async fn open_tunnel(&self, target: &str) -> io::Result<TcpStream> {
        if !is_host_and_port(target) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the gateway's address is not host:port",
            ));
        }
        let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
        if let Some(credentials) = &self.credentials {
            request += &format!("Proxy-Authorization: Basic {}\r\n", BASE64_STANDARD.encode(credentials));
        }
        request += "\r\n";

        let mut stream = TcpStream::connect(&self.address).await?;
        stream.write_all(request.as_bytes()).await?;
        match read_status(&mut stream).await? {
            200..300 => Ok(stream),
            status @ (401 | 407) => Err(io::Error::other(format!(
                "status {status}; give the device the proxy's user and password"
            ))),
            403 => Err(io::Error::other("status 403; the proxy must allow CONNECT to the gateway's port")),
            status => Err(io::Error::other(format!("status {status}"))),
        }
    }
}

impl FromStr for ForwardProxy {
    type Err = InvalidProxyUrl;

    fn from_str(url: &str) -> Result<Self, InvalidProxyUrl> {
        let rest = url.strip_prefix("http://").ok_or(InvalidProxyUrl)?;
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        let (credentials, address) = match authority.rsplit_once('@') {
            Some((login, address)) => {
                let (user, password) = login.split_once(':').unwrap_or((login, ""));
                (Some(percent_decode_str(&format!("{user}:{password}")).collect()), address)
            }
            None => (None, authority),
        };
        if !is_host_and_port(address) {
            return Err(InvalidProxyUrl);
        }
        Ok(Self { address: address.to_owned(), credentials })
    }
}

/// Omits the credentials.
impl fmt::Debug for ForwardProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ForwardProxy").field("address", &self.address).finish_non_exhaustive()
    }
}

/// Reads the head of a response one byte at a time, so that the bytes of the tunnel stay in the socket.
async fn read_status(stream: &mut TcpStream) -> io::Result<u16> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "the response is not HTTP");
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == HEAD_BYTES_MAX {
            return Err(invalid());
        }
        head.push(stream.read_u8().await?);
    }

    let head = String::from_utf8_lossy(&head);
    let status = head.strip_prefix("HTTP/1.").and_then(|rest| rest.split_ascii_whitespace().nth(1));
    status.and_then(|status| status.parse().ok()).ok_or_else(invalid)
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]%".contains(&byte);
    !host.is_empty() && host.bytes().all(is_allowed) && port.parse::<u16>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_parsed() {
        for (url, expected) in [
            ("http://proxy:3128", Some(("proxy:3128", None))),
            ("http://[::1]:3128/", Some(("[::1]:3128", None))),
            ("http://till:p%40ss:%25@proxy:80", Some(("proxy:80", Some("till:p@ss:%")))),
            ("http://till@proxy:80", Some(("proxy:80", Some("till:")))),
            ("http://till:%4@proxy:80", Some(("proxy:80", Some("till:%4")))),
            ("https://proxy:3128", None),
            ("proxy:3128", None),
            ("http://proxy", None),
            ("http://:3128", None),
            ("http://proxy:3128/path", None),
            ("http://pro\r\nxy:3128", None),
        ] {
            let expected = expected.map(|(address, credentials)| ForwardProxy {
                address: address.to_owned(),
                credentials: credentials.map(Vec::from),
            });
            assert_eq!(url.parse().ok(), expected, "{url}");
        }
    }

    #[test]
    fn debug_output_omits_the_credentials() {
        let proxy: ForwardProxy = "http://till:secret@proxy:80".parse().unwrap();
        assert_eq!(format!("{proxy:?}"), r#"ForwardProxy { address: "proxy:80", .. }"#);
    }
}
