//! A question to the admin listener of a running service: address, token, one GET, or an operator's wish.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::Args;

use super::place::Place;
use crate::admin::{API, MQ_UPGRADE, OPERATOR_HEADER, Problem, TOKEN_FILE, read_endpoints, read_token};
use crate::audit::login_name;
use crate::report::{MqscAnswer, MqscRequest, Operation, OperationReport};

/// Until somebody accepts.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// Between two pieces of an answer: more than the service takes for a request at most by default.
const READ_TIME_MAX: Duration = Duration::from_secs(60);
/// Bytes of an answer: a hundred thousand devices are about 40 MB.
const ANSWER_BYTES_MAX: u64 = 512 << 20;

/// Bytes of the head of a response to an upgrade.
const HEAD_BYTES_MAX: u64 = 16 << 10;

/// Where the running service is found.
#[derive(Debug, Clone, Args)]
pub(super) struct ServiceArgs {
    /// Address of the admin listener; its token is in the data directory or in MQE_ADMIN_TOKEN [default: from endpoints.json in the data directory, else that of the configuration]
    #[arg(long, value_name = "ADDR")]
    admin: Option<String>,
    #[command(flatten)]
    pub(super) place: Place,
}

/// An answer that is not one of those that were expected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) body: String,
}

impl Answer {
    fn success(self) -> anyhow::Result<String> {
        anyhow::ensure!(
            self.status == 200,
            "the service refuses: {} (status {})",
            self.body.trim(),
            self.status
        );
        Ok(self.body)
    }
}

impl ServiceArgs {
    /// A service that is known already.
    pub(super) fn at(admin: String, data: &Path) -> Self {
        Self { admin: Some(admin), place: Place::of(data) }
    }

    /// The service of a data directory, perhaps at another address than that says.
    pub(super) fn of(admin: Option<&str>, place: &Place) -> Self {
        Self { admin: admin.map(str::to_owned), place: place.clone() }
    }

    /// The JSON of a POST that should succeed, however long it takes.
    pub(super) fn post_and_wait(&self, path: &str, json: &str) -> anyhow::Result<String> {
        self.ask_within(None, "POST", path, json)?.success()
    }

    /// The answer to a GET.
    pub(super) fn get(&self, path: &str) -> anyhow::Result<Answer> {
        self.ask("GET", path, "")
    }

    /// Has something done, and prints what was.
    pub(super) fn operate(&self, operation: &Operation, json: bool) -> anyhow::Result<()> {
        let report = self.operated(operation)?;
        let mut out = std::io::stdout().lock();
        if json {
            return Ok(writeln!(out, "{}", serde_json::to_string(&report)?)?);
        }
        for done in report.done {
            writeln!(out, "{done}")?;
        }
        Ok(())
    }

    /// Has something done, and gives what was.
    pub(super) fn operated(&self, operation: &Operation) -> anyhow::Result<OperationReport> {
        let answer = self.ask("POST", "/operate", &serde_json::to_string(operation)?)?;
        anyhow::ensure!(answer.status == 200, "not done: {} (status {})", answer.body.trim(), answer.status);
        serde_json::from_str(&answer.body).context("the answer is no report")
    }

    /// Has a command of MQSC done. What is wrong with its words is an answer too.
    pub(super) fn mqsc(&self, request: &MqscRequest) -> anyhow::Result<MqscAnswer> {
        let answer = self.ask("POST", "/mqsc", &serde_json::to_string(request)?)?;
        match answer.status {
            200 => serde_json::from_str(&answer.body).context("the answer is none to a command"),
            409 => Ok(MqscAnswer { text: answer.body, failed: true, after: None }),
            status => anyhow::bail!("not done: {} (status {status})", answer.body.trim()),
        }
    }

    /// Opens a connection to the admin listener and upgrades it to MQ's client protocol. The socket is non-blocking.
    pub(super) fn upgrade_to_mq(&self) -> anyhow::Result<TcpStream> {
        let (address, token, (path, protocol)) = (self.address()?, self.token()?, MQ_UPGRADE);
        let upgrade = || -> anyhow::Result<TcpStream> {
            let mut stream = connect(&address)?;
            stream.set_read_timeout(Some(READ_TIME_MAX))?;
            let request = format!(
                "GET {API}{path} HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n{OPERATOR_HEADER}: {}\r\n\
                 Connection: upgrade\r\nUpgrade: {protocol}\r\n\r\n",
                login_name()
            );
            stream.write_all(request.as_bytes())?;
            // The service sends nothing after the head until the client has spoken.
            let mut head = BufReader::new((&stream).take(HEAD_BYTES_MAX)).lines();
            let status = head.next().context("the connection was closed")??;
            anyhow::ensure!(status.starts_with("HTTP/1.1 101 "), "it responded with {status:?}");
            while !head.next().context("the response was cut off")??.is_empty() {}
            stream.set_nodelay(true)?;
            stream.set_nonblocking(true)?;
            Ok(stream)
        };
        upgrade().with_context(|| {
            format!("cannot connect through the service at {address} (is it running? --admin, --data)")
        })
    }

    /// Whether an address was given.
    pub(super) fn is_named(&self) -> bool {
        self.admin.is_some()
    }

    /// The answer to a request, whatever its status.
    pub(super) fn ask(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Answer> {
        self.ask_within(Some(READ_TIME_MAX), method, path, body)
    }

    fn ask_within(
        &self,
        time: Option<Duration>,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<Answer> {
        let address = self.address()?;
        let token = self.token()?;
        let exchange = || -> anyhow::Result<Answer> {
            let mut stream = connect(&address)?;
            stream.set_read_timeout(time)?;
            stream.set_write_timeout(Some(READ_TIME_MAX))?;
            // HTTP/1.0: the answer ends with the connection and is never in chunks.
            let head = format!(
                "{method} {API}{path} HTTP/1.0\r\nHost: {address}\r\nAuthorization: Bearer {token}\r\n{OPERATOR_HEADER}: {}",
                login_name()
            );
            let request = match body {
                "" => format!("{head}\r\n\r\n"),
                body => format!(
                    "{head}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                ),
            };
            stream.write_all(request.as_bytes())?;
            let mut bytes = Vec::new();
            stream.take(ANSWER_BYTES_MAX + 1).read_to_end(&mut bytes)?;
            parse(&bytes)
        };
        exchange().with_context(|| {
            format!("no answer from the service at {address} (is it running? --admin, --data)")
        })
    }

    /// The JSON of a GET that should succeed.
    pub(super) fn get_json(&self, path: &str) -> anyhow::Result<String> {
        self.get(path)?.success()
    }

    /// The data directory.
    pub(super) fn data(&self) -> anyhow::Result<PathBuf> {
        Ok(self.place.directory()?)
    }

    fn address(&self) -> anyhow::Result<String> {
        Ok(match &self.admin {
            Some(address) => address.clone(),
            None => match read_endpoints(&self.data()?) {
                Ok(endpoints) => endpoints.listeners.admin,
                Err(_) => self.place.config().unwrap_or_default().admin.listen.to_string(),
            },
        })
    }

    fn token(&self) -> anyhow::Result<String> {
        let token = match std::env::var("MQE_ADMIN_TOKEN") {
            Ok(token) if !token.is_empty() => token,
            _ => {
                let data = self.data()?;
                read_token(&data).with_context(|| {
                    let file = data.join(TOKEN_FILE);
                    format!(
                        "no admin token in {} (give --config or --data of the service, or MQE_ADMIN_TOKEN)",
                        file.display()
                    )
                })?
            }
        };
        // It becomes a header line.
        anyhow::ensure!(
            token.bytes().all(|b| b.is_ascii_graphic()),
            "MQE_ADMIN_TOKEN has characters that no token has"
        );
        Ok(token)
    }
}

/// A name as a part of a path.
pub(super) fn path_part(name: &str) -> String {
    name.bytes()
        .map(|b| if b.is_ascii_alphanumeric() { char::from(b).to_string() } else { format!("%{b:02X}") })
        .collect()
}

fn connect(address: &str) -> anyhow::Result<TcpStream> {
    let addresses: Vec<SocketAddr> = address.to_socket_addrs().context("not an address HOST:PORT")?.collect();
    let mut last = None;
    for address in addresses {
        match TcpStream::connect_timeout(&address, CONNECT_TIME_MAX) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = Some(error),
        }
    }
    Err(last.map_or_else(|| anyhow::anyhow!("the name has no address"), anyhow::Error::from))
}

fn parse(bytes: &[u8]) -> anyhow::Result<Answer> {
    anyhow::ensure!(bytes.len() as u64 <= ANSWER_BYTES_MAX, "the answer is too long");
    let text = std::str::from_utf8(bytes).context("the answer is not text")?;
    let (head, body) = text.split_once("\r\n\r\n").context("the answer is not HTTP, or was cut off")?;
    let mut lines = head.lines();
    let status = lines
        .next()
        .and_then(|line| line.strip_prefix("HTTP/1."))
        .and_then(|rest| rest.split(' ').nth(1))
        .and_then(|status| status.parse().ok())
        .context("the answer is not HTTP")?;
    for line in lines {
        let Some((name, value)) = line.split_once(':') else { continue };
        if name.eq_ignore_ascii_case("content-length") && value.trim().parse() != Ok(body.len()) {
            anyhow::bail!("the answer was cut off");
        }
    }
    let problem = (status != 200).then(|| serde_json::from_str::<Problem>(body).ok()).flatten();
    Ok(Answer { status, body: problem.map_or_else(|| body.to_owned(), |problem| problem.detail + "\n") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers() {
        let check = |text: &str, status, body: &str| {
            assert_eq!(parse(text.as_bytes()).unwrap(), Answer { status, body: body.to_owned() });
        };
        check("HTTP/1.0 200 OK\r\ncontent-length: 2\r\n\r\n{}", 200, "{}");
        check("HTTP/1.1 401 Unauthorized\r\n\r\nno", 401, "no");
        let refuse = |text: &str, part: &str| {
            let message = parse(text.as_bytes()).unwrap_err().to_string();
            assert!(message.contains(part), "{text:?}: {message}");
        };
        refuse("HTTP/1.0 200 OK\r\nContent-Length: 3\r\n\r\n{}", "cut off");
        refuse("HTTP/1.0 200 OK\r\n", "cut off");
        refuse("", "not HTTP");
        refuse("TSH \0\0\r\n\r\n", "not HTTP");
    }

    #[test]
    fn names_in_paths() {
        assert_eq!(path_part("A%B/C.d_1"), "A%25B%2FC%2Ed%5F1");
    }
}
