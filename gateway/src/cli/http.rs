//! The client of the admin API: finds the address and token of a running service and sends requests to it.

mod transport;

use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use mq_client::Transport;
use mqe_tls::{TlsArgs, TlsError};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use ureq::Agent;
use ureq::unversioned::resolver::DefaultResolver;

use self::transport::{AdminTls, Link};
use super::location::LocationArgs;
use crate::admin::{
    API, MQ_UPGRADE, NOTE_HEADER, OPERATOR_HEADER, TOKEN_FILE, connect_to_socket, read_endpoints, read_token,
};
use crate::audit::login_name;
use crate::net::{QUEUED_TIME_MAX, SPOOLED_BYTES_MIN};
use crate::schema::Problem;
use crate::schema::{MqscAnswer, MqscRequest, Operation, OperationReport};
use crate::settings::{Admin, Section};

/// The timeout for connecting to one address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for each read and write. It exceeds the service's default request timeout.
const IO_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a response body. A list of 100,000 devices is about 40 MB.
const RESPONSE_BYTES_MAX: u64 = 512 << 20;

/// The maximum size of the status line and headers of an upgrade response.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// The options that locate the running service.
#[derive(Debug, Clone, Args)]
pub(super) struct ServiceArgs {
    /// Address of the admin listener, or of several nodes separated by commas to use the active one; the
    /// token is in the data directory or in MQE_ADMIN_TOKEN [default: the socket in the data directory]
    #[arg(long, value_name = "ADDR")]
    admin: Option<String>,
    #[command(flatten)]
    pub(super) location: LocationArgs,
    #[command(flatten)]
    pub(super) tls: TlsArgs,
    /// The index in `admin` of the node that was active at the last request.
    #[arg(skip)]
    last_active: Arc<AtomicUsize>,
    /// The operator's note on an action.
    #[arg(skip)]
    note: Option<String>,
}

/// The status and body of a response. For an error, the body is the problem's detail text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) body: String,
}

/// An error response from the service to an operation.
#[derive(Debug, thiserror::Error)]
#[error("{}: {detail}", if self.is_refusal() { "not done" } else { "outcome unknown" })]
pub(super) struct OperationError {
    pub(super) detail: String,
    pub(super) status: u16,
}

impl OperationError {
    pub(super) fn from_response(response: &Response) -> Self {
        Self { detail: response.detail(), status: response.status }
    }

    /// Returns `true` if the service rejected the operation without applying anything. After a server error,
    /// the outcome is unknown.
    pub(super) fn is_refusal(&self) -> bool {
        (400..500).contains(&self.status)
    }
}

/// The service is running but rejects this client's token or TLS settings. Callers must not fall back to
/// another way of connecting, which would hide the cause.
#[derive(Debug, thiserror::Error)]
pub(super) enum AccessDenied {
    #[error(
        "the token is read-only or otherwise limited, and this command needs the admin role for the whole gateway"
    )]
    ReadOnly,
    #[error("the service at {0} requires TLS; pass its --config, or --ca")]
    TlsRequired(String),
    #[error("no TLS connection to the service at {0} (check --ca, --cert and --key)")]
    Tls(String),
    #[error("cannot read the service's certificate in order to trust it; pass --ca instead")]
    OwnCertificate,
}

/// Adds troubleshooting advice to an error from connecting to the service at `address`.
fn connection_error(error: anyhow::Error, address: &str, start_command: &str) -> anyhow::Error {
    if error.is::<AccessDenied>() {
        error
    } else if error.downcast_ref().and_then(TlsError::find_in_io_error).is_some() {
        error.context(AccessDenied::Tls(address.to_owned()))
    } else {
        // Convert the error to text, because a broken pipe would otherwise be mistaken for a closed standard
        // output, which counts as success.
        anyhow::anyhow!("{error:#}").context(format!(
            "no response from the service at {address} (start it with `{start_command}`, or locate it with --data or --admin)"
        ))
    }
}

impl Response {
    /// Returns the text of an error response. One from a proxy may have only a status.
    pub(super) fn detail(&self) -> String {
        match self.body.trim() {
            "" => format!("the server responded with HTTP status {} and no explanation", self.status),
            detail => detail.to_owned(),
        }
    }

    pub(super) fn into_success_body(self) -> anyhow::Result<String> {
        match self.status {
            200 => Ok(self.body),
            401 => anyhow::bail!(
                "{}; commands take the token from MQE_ADMIN_TOKEN; if the service uses another data directory, pass --data DIR",
                self.body.trim()
            ),
            _ => anyhow::bail!(self.detail()),
        }
    }
}

impl ServiceArgs {
    /// Creates the options for a service with a known admin address and data directory.
    pub(super) fn with_address(admin: String, data: &Path) -> Self {
        Self::new(Some(&admin), &LocationArgs::from_data_dir(data), &TlsArgs::default())
    }

    /// Creates the options for the service of a data directory. `admin` overrides the address recorded there.
    pub(super) fn new(admin: Option<&str>, location: &LocationArgs, tls: &TlsArgs) -> Self {
        Self {
            admin: admin.map(str::to_owned),
            location: location.clone(),
            tls: tls.clone(),
            last_active: Arc::default(),
            note: None,
        }
    }

    /// Returns the options with a note, which every request then carries.
    pub(super) fn with_note(&self, note: Option<&str>) -> Self {
        Self { note: note.map(str::to_owned), ..self.clone() }
    }

    /// Sends a POST request, and waits indefinitely for the response.
    pub(super) fn post_and_wait(&self, path: &str, json: &str) -> anyhow::Result<Response> {
        self.request_with_timeout(None, "POST", path, json)
    }

    /// Sends a POST request, and returns the body of a successful response.
    pub(super) fn post_json(&self, path: &str, body: &impl serde::Serialize) -> anyhow::Result<String> {
        self.request("POST", path, &serde_json::to_string(body)?)?.into_success_body()
    }

    /// Sends a GET request and returns the response.
    pub(super) fn get(&self, path: &str) -> anyhow::Result<Response> {
        self.request("GET", path, "")
    }

    /// Posts `operation` and prints the report.
    pub(super) fn operate(&self, operation: &Operation, json: bool) -> anyhow::Result<()> {
        let report = self.post_operation(operation)?;
        let text = match json {
            true => serde_json::to_string(&report)? + "\n",
            false => report.done.iter().map(|line| format!("{}\n", user_input::escape(line))).collect(),
        };
        match std::io::stdout().write_all(text.as_bytes()) {
            // The operation is complete, whether or not its report is read.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            result => Ok(result?),
        }
    }

    /// Posts `operation` and returns the report. Fails on any status other than 200.
    pub(super) fn post_operation(&self, operation: &Operation) -> anyhow::Result<OperationReport> {
        self.post_change("/operate", operation)
    }

    /// Posts a change and returns its report. An error response becomes an [`OperationError`].
    pub(super) fn post_change<T: serde::de::DeserializeOwned>(
        &self,
        path: &str,
        change: &impl serde::Serialize,
    ) -> anyhow::Result<T> {
        let body = serde_json::to_string(change)?;
        let timeout = if body.len() > SPOOLED_BYTES_MIN { IO_TIMEOUT + QUEUED_TIME_MAX } else { IO_TIMEOUT };
        let response = self.request_with_timeout(Some(timeout), "POST", path, &body)?;
        anyhow::ensure!(response.status == 200, OperationError::from_response(&response));
        serde_json::from_str(&response.body).context("the response is not a valid report")
    }

    /// Runs an MQSC command. A syntax error is returned as a failed response, not as an error.
    pub(super) fn mqsc(&self, request: &MqscRequest) -> anyhow::Result<MqscAnswer> {
        let response = self.request("POST", "/mqsc", &serde_json::to_string(request)?)?;
        match response.status {
            200 => serde_json::from_str(&response.body).context("the response is not a valid MQSC result"),
            409 => Ok(MqscAnswer { text: response.body, failed: true, after: None }),
            _ => Err(OperationError::from_response(&response).into()),
        }
    }

    /// Opens a connection to the admin listener and upgrades it to MQ's client protocol.
    ///
    /// ureq cannot return the socket of an upgraded connection, so this request is written directly.
    pub(super) async fn upgrade_to_mq(&self) -> anyhow::Result<Box<dyn Transport>> {
        let ((address, link), token, (path, protocol)) =
            (self.select_transport()?, self.token()?, MQ_UPGRADE);
        let (is_plain, host) = (matches!(link, Link::Plain), link.host(&address).to_owned());
        let upgrade = async {
            let mut stream = link.open(&address).await?;
            let request = format!(
                "GET {API}{path} HTTP/1.1\r\nHost: {host}\r\nAuthorization: Bearer {token}\r\n{OPERATOR_HEADER}: {}\r\n\
                 Connection: upgrade\r\nUpgrade: {protocol}\r\n\r\n",
                login_name()
            );
            stream.write_all(request.as_bytes()).await?;
            stream.flush().await?;
            // Reading ahead is safe, because the service sends nothing after the headers until the client has
            // sent data.
            let mut head = Vec::new();
            while !head.windows(4).any(|window| window == b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX {
                anyhow::ensure!(stream.read_buf(&mut head).await? > 0, "the response was cut off");
            }
            let head = String::from_utf8_lossy(&head);
            let status = head.lines().next().unwrap_or_default();
            anyhow::ensure!(!status.contains(" 403 "), AccessDenied::ReadOnly);
            anyhow::ensure!(
                !(is_plain && status.contains(" 400 ")),
                AccessDenied::TlsRequired(address.clone())
            );
            anyhow::ensure!(status.starts_with("HTTP/1.1 101 "), "it responded with {status:?}");
            Ok(stream)
        };
        let upgraded = tokio::time::timeout(IO_TIMEOUT, upgrade).await;
        upgraded
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| connection_error(error, &address, self.start_command()))
    }

    /// Returns `true` if an admin address was given explicitly.
    pub(super) fn has_explicit_address(&self) -> bool {
        self.admin.is_some()
    }

    /// Sends a request and returns the response, whatever its status.
    pub(super) fn request(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Response> {
        self.request_with_timeout(Some(IO_TIMEOUT), method, path, body)
    }

    fn request_with_timeout(
        &self,
        timeout: Option<Duration>,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<Response> {
        // Read the token before connecting, because a connection error would hide that the data directory is
        // wrong.
        self.token()?;
        let (address, link) = self.select_transport()?;
        self.request_via(
            &address,
            link,
            timeout,
            ApiRequest { method, path, body, note: self.note.as_deref() },
        )
    }

    fn request_via(
        &self,
        address: &str,
        link: Link,
        timeout: Option<Duration>,
        request: ApiRequest<'_>,
    ) -> anyhow::Result<Response> {
        let (token, host) = (self.token()?, link.host(address));
        let send = || send_request(host, host, link, &token, timeout, request);
        // Use a separate thread, because the caller may be inside a Tokio runtime and the TLS transport
        // blocks on its own runtime.
        let response = std::thread::scope(|scope| scope.spawn(send).join());
        response
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            .map_err(|error| connection_error(error, address, self.start_command()))
    }

    /// Sends a GET request and returns the JSON body. Fails on any status other than 200.
    pub(super) fn get_json(&self, path: &str) -> anyhow::Result<String> {
        self.get(path)?.into_success_body()
    }

    /// Like [`Self::get_json`], but waits at most `timeout` for each part of the response.
    pub(super) fn get_json_within(&self, path: &str, timeout: Duration) -> anyhow::Result<String> {
        self.request_with_timeout(Some(timeout), "GET", path, "")?.into_success_body()
    }

    /// Returns the data directory.
    pub(super) fn data_directory(&self) -> anyhow::Result<PathBuf> {
        // Do not send the installed service's token to an explicit address unless its directory was also
        // specified.
        Ok(if self.has_explicit_address() {
            self.location.without_system_file().directory()
        } else {
            self.location.directory()
        }?)
    }

    /// Returns the service's address, for use in error messages, and the transport that reaches it.
    ///
    /// The admin socket is preferred because it needs no certificate. TCP is the fallback, because a service
    /// may have no socket, and the socket of a killed service or in a copied directory refuses connections.
    fn select_transport(&self) -> anyhow::Result<(String, Link)> {
        let data = self.admin.is_none().then(|| self.data_directory()).transpose()?;
        match data.and_then(|data| Some((connect_to_socket(&data).ok()?, data))) {
            Some((socket, data)) => {
                Ok((data.join(store::tools::ADMIN_SOCKET).display().to_string(), Link::Socket(socket)))
            }
            None => self.transport_for_address(self.address()?),
        }
    }

    fn transport_for_address(&self, address: String) -> anyhow::Result<(String, Link)> {
        let link = self.admin_tls(&address)?.map_or(Link::Plain, Link::Tls);
        Ok((address, link))
    }

    fn address(&self) -> anyhow::Result<String> {
        let Some(list) = &self.admin else {
            return Ok(match read_endpoints(&self.data_directory()?) {
                Ok(endpoints) => endpoints.listeners.admin,
                Err(_) => self.location.valid_settings().admin.listen.to_string(),
            });
        };
        let mut nodes =
            list.split(',').map(|entry| host_and_port(entry.trim())).collect::<Result<Vec<_>, _>>()?;
        let chosen = if nodes.len() == 1 { 0 } else { self.find_active_node(&nodes)? };
        Ok(nodes.swap_remove(chosen))
    }

    /// Returns the index of the active node. Probes each node's role first, so that the actual request is
    /// sent only once.
    fn find_active_node(&self, nodes: &[String]) -> anyhow::Result<usize> {
        self.token()?;
        let (first, mut reasons) = (self.last_active.load(Ordering::Relaxed), Vec::new());
        for (index, node) in nodes.iter().enumerate().cycle().skip(first).take(nodes.len()) {
            let request = ApiRequest { method: "GET", path: "/ha", body: "", note: None };
            let probe = |(address, link): (String, _)| {
                self.request_via(&address, link, Some(CONNECT_TIMEOUT), request)
            };
            let reason = match self.transport_for_address(node.clone()).and_then(probe) {
                Ok(Response { status: 200, body }) if is_standby(&body) => "a standby".to_owned(),
                // A gateway without [ha] may not have the route.
                Ok(Response { status: 200 | 404, .. }) => {
                    self.last_active.store(index, Ordering::Relaxed);
                    return Ok(index);
                }
                Ok(response) => response.detail(),
                Err(error) => error.root_cause().to_string(),
            };
            reasons.push(format!("{node}: {reason}"));
        }
        anyhow::bail!("found no active node: {}", reasons.join("; "))
    }

    /// Returns the TLS options, or `None` for a plain connection. Without `--admin` and `--ca`, if the
    /// configured admin listener uses TLS, that listener's own certificate is trusted regardless of the names
    /// in it.
    fn admin_tls(&self, address: &str) -> anyhow::Result<Option<AdminTls>> {
        let mut files = self.tls.files();
        let mut server = mqe_tls::Server::new(address.rsplit_once(':').map_or(address, |(host, _)| host));
        if self.admin.is_none()
            && files.ca.is_none()
            && let Some(listener_files) = self.location.valid_settings().listener_files(Admin::NAME)
        {
            (files.ca, files.password) =
                (listener_files.cert, files.password.take().or(listener_files.password));
            server.is_name_checked_by_caller = true;
            let mut trust_only = files.clone();
            (trust_only.cert, trust_only.key) = (None, None);
            mqe_tls::Connector::new(trust_only).context(AccessDenied::OwnCertificate)?;
        } else if !self.tls.is_given() {
            return Ok(None);
        }
        Ok(Some(AdminTls { connector: mqe_tls::Connector::new(files)?, server }))
    }

    /// Returns the command that starts the service. `run` would skip the unit's user and sandbox.
    fn start_command(&self) -> &'static str {
        let is_installed = !self.has_explicit_address() && self.location.is_installed_service();
        if is_installed { "sudo systemctl start mqe-gateway" } else { "mqe-gateway run" }
    }

    fn token(&self) -> anyhow::Result<String> {
        let token = match std::env::var("MQE_ADMIN_TOKEN") {
            Ok(token) if !token.is_empty() => token.trim().to_owned(),
            _ => {
                let data = self.data_directory()?;
                read_token(&data).with_context(|| {
                    let file = data.join(TOKEN_FILE);
                    if !self.has_explicit_address() && file.try_exists().is_ok_and(|exists| !exists) && !store::tools::is_data_directory(&data) {
                        return format!(
                            "no gateway has been started in {}, so there is no admin token in {}: start one with `{}`, or \
                             locate another with --config, --data or --admin (the installed service needs sudo)",
                            data.display(), file.display(), self.start_command()
                        );
                    }
                    format!(
                        "no admin token in {} (pass the service's --config or --data, or set MQE_ADMIN_TOKEN; the installed service needs sudo)",
                        file.display()
                    )
                })?
            }
        };
        // Validate the token, because it is written into an HTTP header.
        anyhow::ensure!(
            token.bytes().all(|b| b.is_ascii_graphic()),
            "MQE_ADMIN_TOKEN must contain only visible ASCII characters"
        );
        Ok(token)
    }
}

fn is_standby(report: &str) -> bool {
    serde_json::from_str::<serde_json::Value>(report).is_ok_and(|report| report["role"] == "standby")
}

fn host_and_port(address: &str) -> anyhow::Result<String> {
    match user_input::value::host_and_port(address) {
        Some((host, Some(port)))
            if !host.is_empty() && !host.contains(':') && !address.starts_with("https:") =>
        {
            Ok(format!("{host}:{port}"))
        }
        Some((_, Some(_))) if address.starts_with('[') => Ok(address.to_owned()),
        _ => {
            anyhow::bail!("--admin {address:?} is not host:port, as in 127.0.0.1:9414; for https, add --tls")
        }
    }
}

/// Percent-encodes a name for use in a path or query.
pub(super) fn percent_encode(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

/// Calls `attempt` with each socket address that `address` resolves to, until a call succeeds. Returns the
/// last error if none does.
fn try_each_address<T>(
    address: impl ToSocketAddrs,
    mut attempt: impl FnMut(SocketAddr) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut last = anyhow::anyhow!("the host name has no address");
    for address in address.to_socket_addrs().context("invalid address; expected HOST:PORT")? {
        match attempt(address) {
            Ok(value) => return Ok(value),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// A request to the admin API.
#[derive(Clone, Copy)]
struct ApiRequest<'a> {
    method: &'a str,
    path: &'a str,
    body: &'a str,
    note: Option<&'a str>,
}

/// Sends one request to the first of `addresses` that accepts a connection. A request is never sent twice.
fn send_request(
    host: &str,
    addresses: impl ToSocketAddrs,
    link: Link,
    token: &str,
    read_timeout: Option<Duration>,
    ApiRequest { method, path, body, note }: ApiRequest<'_>,
) -> anyhow::Result<Response> {
    let config = Agent::config_builder()
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_per_read(read_timeout)
        .timeout_per_write(read_timeout.max(Some(IO_TIMEOUT)))
        .build();
    let agent = Agent::with_parts(config, link, DefaultResolver::default());
    let response = try_each_address(addresses, |address| {
        let request = ureq::http::Request::builder()
            .method(method)
            .uri(format!("http://{address}{API}{path}"))
            .header("Host", host)
            .header("Connection", "close")
            .header("Authorization", format!("Bearer {token}"))
            .header(OPERATOR_HEADER, login_name());
        let request =
            note.into_iter().fold(request, |request, note| request.header(NOTE_HEADER, percent_encode(note)));
        let result = match body {
            "" => agent.run(request.body(())?),
            body => agent.run(request.header("Content-Type", "application/json").body(body)?),
        };
        match result {
            Err(ureq::Error::Other(not_connected)) => Err(not_connected
                .downcast::<std::io::Error>()
                .map_or_else(|other| anyhow::anyhow!(other), |error| (*error).into())),
            sent => Ok(sent),
        }
    })?;
    let mut response = response.map_err(convert_ureq_error)?;
    let status = response.status().as_u16();
    // ureq's limit is exclusive.
    let body = response
        .body_mut()
        .with_config()
        .limit(RESPONSE_BYTES_MAX + 1)
        .read_to_vec()
        .map_err(convert_ureq_error)?;
    let body = String::from_utf8(body).context("the response is not UTF-8")?;
    let problem = (status != 200).then(|| serde_json::from_str::<Problem>(&body).ok()).flatten();
    Ok(Response { status, body: problem.map_or(body, |problem| problem.detail + "\n") })
}

fn convert_ureq_error(error: ureq::Error) -> anyhow::Error {
    match error {
        ureq::Error::Io(error) if error.kind() != ErrorKind::UnexpectedEof => error.into(),
        ureq::Error::Io(_) | ureq::Error::Protocol(_) => {
            anyhow::Error::new(error).context("the response is not HTTP, or was cut off")
        }
        other => other.into(),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    fn listener() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    /// Starts a server that reads one request with the body `{}`, sends `response` and closes the connection.
    fn serve(response: &str) -> SocketAddr {
        let ((listener, address), response) = (listener(), response.to_owned());
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).skip_until(b'}').unwrap();
            stream.write_all(response.as_bytes()).unwrap();
        });
        address
    }

    fn post(addresses: &[SocketAddr]) -> anyhow::Result<Response> {
        let request = ApiRequest { method: "POST", path: "/operate", body: "{}", note: None };
        send_request("gateway", addresses, Link::Plain, "token", Some(Duration::from_secs(10)), request)
    }

    #[test]
    fn parses_responses_and_rejects_malformed_ones() {
        let check = |text: &str, status, body: &str| {
            assert_eq!(post(&[serve(text)]).unwrap(), Response { status, body: body.to_owned() });
        };
        check("HTTP/1.0 200 OK\r\ncontent-length: 2\r\n\r\n{}", 200, "{}");
        check("HTTP/1.1 401 Unauthorized\r\n\r\nno", 401, "no");
        check("HTTP/1.1 302 Found\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n", 302, "");
        let refuse = |text: &str, part: &str| {
            let message = post(&[serve(text)]).unwrap_err().to_string();
            assert!(message.contains(part), "{text:?}: {message}");
        };
        refuse("HTTP/1.0 200 OK\r\nContent-Length: 3\r\n\r\n{}", "cut off");
        refuse("HTTP/1.0 200 OK\r\n", "cut off");
        refuse("", "not HTTP");
        refuse("TSH \0\0\r\n\r\n", "not HTTP");
    }

    #[test]
    fn failed_connection_tries_next_address() {
        // A socket that is bound but not listening refuses connections, and no other test can take its port.
        let closed = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        closed.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let refusing = closed.local_addr().unwrap().as_socket().unwrap();
        assert_eq!(post(&[refusing, serve("HTTP/1.0 200 OK\r\n\r\n")]).unwrap().status, 200);
    }

    #[test]
    fn sent_request_is_not_retried() {
        let (second, address) = listener();
        post(&[serve(""), address]).unwrap_err();
        second.set_nonblocking(true).unwrap();
        assert_eq!(second.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }

    #[test]
    fn path_names_are_percent_encoded() {
        assert_eq!(percent_encode("A%B/C.d_1"), "A%25B%2FC%2Ed%5F1");
    }
}
