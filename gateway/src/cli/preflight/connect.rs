//! Checks TCP, TLS, the channel and the login separately, so that a failure identifies its layer.

use mq_client::{ClientError, ConnectOptions, Connection, TlsOptions, Transport};
use mq_wire::Reason;
use mq_wire::tls::CipherSpec;
use mqe_tls::TlsError;
use tokio::net::TcpStream;

use super::{Outcome, Preflight};
use crate::remote::{Endpoint, Link};

impl Preflight<'_> {
    /// Opens a TCP connection to `endpoint`, and reports the given outcome if it is unreachable.
    pub(super) async fn connect_tcp(
        &mut self,
        endpoint: &Endpoint,
        if_unreachable: Outcome,
    ) -> Option<TcpStream> {
        let (options, _) = self.settings.connect_options(endpoint);
        let port = options.port;
        match open_socket(&options).await {
            Ok(socket) => {
                self.report_ok("TCP", format!("connected to {endpoint}"));
                Some(socket)
            }
            Err(error) => {
                let fix = format!(
                    "* Check the host name and any firewall. If the queue manager has no listener on this port:\n\
                     DEFINE LISTENER('MQE.{port}') TRPTYPE(TCP) PORT({port}) CONTROL(QMGR) NOREPLACE\n\
                     START LISTENER('MQE.{port}')"
                );
                self.report(if_unreachable, "TCP", format!("cannot reach {endpoint}: {error}"), &fix);
                None
            }
        }
    }

    pub(super) async fn log_in(&mut self, endpoint: &Endpoint, socket: TcpStream) -> Option<Link> {
        let (options, tls) = self.settings.connect_options(endpoint);
        let stream = self.negotiate_tls(socket, &options, tls.as_ref()).await?;
        // A source does not request asynchronous puts. Only its outbox does.
        let options = ConnectOptions { asynchronous_puts: false, ..options };
        let connected = self.start_channel(stream, &options, tls.as_ref()).await;
        let connection = connected.inspect_err(|error| self.report_refusal(endpoint, error)).ok()?;
        let terms = connection.terms();
        let user = if options.user.is_empty() {
            "without a user".to_owned()
        } else {
            format!("as {}", options.user)
        };
        self.report_ok("login", format!("connected {user}, protocol level {}", terms.fap_level));
        match Link::from_connection(connection, endpoint.to_string()).await {
            Ok(link) => match self.settings.q_mgr.filter(|expected| *expected != link.q_mgr) {
                None => return Some(link),
                Some(expected) => {
                    let detail = format!("it is {}, not {expected}", link.q_mgr);
                    self.report(
                        Outcome::Failed,
                        "queue manager",
                        detail,
                        "* Correct queue_manager in the source.",
                    );
                }
            },
            Err(cause) => {
                self.report(
                    Outcome::Failed,
                    "queue manager",
                    cause.to_string(),
                    &self.script.grant_queue_manager(),
                );
            }
        }
        None
    }

    /// Connects again, without repeating the reports of [`Self::log_in`].
    pub(super) async fn connect_again(
        &self,
        endpoint: &Endpoint,
        asynchronous_puts: bool,
    ) -> anyhow::Result<Link> {
        let (options, tls) = self.settings.connect_options(endpoint);
        let options = ConnectOptions { asynchronous_puts, ..options };
        let socket = open_socket(&options).await?;
        let stream: Box<dyn Transport> = match &tls {
            Some(tls) => Box::new(
                tls.handshake(socket, &options.host, options.channel, options.connect_timeout).await?,
            ),
            None => Box::new(socket),
        };
        let connection = self.start_channel(stream, &options, tls.as_ref()).await?;
        Ok(Link::from_connection(connection, endpoint.to_string()).await?)
    }

    async fn start_channel(
        &self,
        mut stream: Box<dyn Transport>,
        options: &ConnectOptions,
        tls: Option<&TlsOptions>,
    ) -> Result<Connection, ClientError> {
        if let Some(trace) = &self.trace {
            stream = Box::new(trace.record(stream));
        }
        let connected = Connection::from_transport(stream, options).await;
        let is_ascii = options.password.as_ref().is_none_or(|password| password.as_bytes().is_ascii());
        if !is_ascii && connected.as_ref().is_err_and(|error| error.reason() == Reason::NOT_AUTHORIZED) {
            // A source retries a non-ASCII password in a second encoding, so this check does too.
            return Connection::connect_with(options, tls).await;
        }
        connected
    }

    async fn negotiate_tls(
        &mut self,
        socket: TcpStream,
        options: &ConnectOptions,
        tls: Option<&TlsOptions>,
    ) -> Option<Box<dyn Transport>> {
        let Some(tls) = tls else {
            let detail = "not used, so the password and all messages cross the network in clear text";
            let fix = format!(
                "* To use it, set tls = true in the source, and:\n{}",
                self.alter_tls(options, CipherSpec::ANY)
            );
            self.report(Outcome::Warning, "TLS", detail, &fix);
            return Some(Box::new(socket));
        };
        match tls.handshake(socket, &options.host, options.channel, options.connect_timeout).await {
            Ok(stream) => {
                let cipher = CipherSpec::from_suite(stream.cipher_suite()).unwrap_or(tls.cipher);
                let peer = stream
                    .peer()
                    .map(|peer| format!(", {}, valid until {}", peer.subject, peer.expiry_date()));
                self.report_ok("TLS", format!("{cipher}{}", peer.unwrap_or_default()));
                Some(Box::new(stream))
            }
            Err(error) => {
                let fix = self.tls_fix(options, tls.cipher, &error);
                self.report(Outcome::Failed, "TLS", error, &fix);
                None
            }
        }
    }

    fn alter_tls(&self, options: &ConnectOptions, cipher: CipherSpec) -> String {
        format!(
            "ALTER CHANNEL('{}') CHLTYPE(SVRCONN) {}",
            options.channel,
            self.script.tls_attributes(cipher)
        )
    }

    fn tls_fix(&self, options: &ConnectOptions, cipher: CipherSpec, error: &TlsError) -> String {
        if let TlsError::Certificate(_) = error {
            return "* Set ca_file in the source to the CA of the queue manager's certificate. If that certificate does not\n\
                    * name the host, set peer_name. If a router answered instead of the queue manager, try another sni."
                .to_owned();
        }
        format!(
            "* The queue manager's key repository needs its own certificate, and the CA of the source's cert_file.\n\
             DISPLAY QMGR SSLKEYR CERTLABL\n{}\nREFRESH SECURITY TYPE(SSL)",
            self.alter_tls(options, cipher)
        )
    }

    /// Reports why the channel did not start or the login failed.
    fn report_refusal(&mut self, endpoint: &Endpoint, error: &ClientError) {
        let (options, cipher) = (&endpoint.options, endpoint.cipher);
        let channel = options.channel.to_string();
        let (check, fix) = match (error, error.reason()) {
            // TLS 1.3 reports a refused client certificate only after the handshake.
            (ClientError::Tls { source, .. }, _) => {
                ("TLS", self.tls_fix(options, cipher.unwrap_or(CipherSpec::ANY), source))
            }
            (_, Reason::UNKNOWN_CHANNEL_NAME) => (
                "channel",
                self.script.define_channel(&channel, cipher) + &self.script.chlauth_user_record(&channel),
            ),
            (_, Reason::Q_MGR_NAME_ERROR) => {
                ("queue manager", "* Correct queue_manager in the source.".to_owned())
            }
            (_, Reason::NOT_AUTHORIZED) => {
                let advice = "* The queue manager's error log gives the cause. Check user and password_file in the source.\n\
                              * If they are right, a CHLAUTH record blocks the user, or the user may not connect:\n";
                (
                    "login",
                    [advice, &self.script.chlauth_user_record(&channel), &self.script.grant_queue_manager()]
                        .concat(),
                )
            }
            (_, Reason::CHANNEL_NOT_AVAILABLE | Reason::MAX_CONNS_LIMIT_REACHED) => {
                let advice = "* The channel is stopped, or has too many instances. A source needs two.";
                ("channel", format!("{advice}\nDISPLAY CHSTATUS('{channel}')\nSTART CHANNEL('{channel}')"))
            }
            _ => {
                let advice = "* The channel must be a SVRCONN. If it has an SSLCIPH, set the same cipher_spec in the source;\n\
                              * if it has none, the source must not use TLS. SSLCAUTH(REQUIRED) needs cert_file and key_file in\n\
                              * the source, with a subject that matches SSLPEER. The queue manager's error log has more.";
                (
                    "channel",
                    format!("{advice}\nDISPLAY CHANNEL('{channel}') CHLTYPE SSLCIPH SSLCAUTH SSLPEER"),
                )
            }
        };
        self.report(Outcome::Failed, check, error, &fix);
    }
}

async fn open_socket(options: &ConnectOptions) -> std::io::Result<TcpStream> {
    let connecting = TcpStream::connect((options.host.as_str(), options.port));
    let socket = tokio::time::timeout(options.connect_timeout, connecting).await??;
    // Ignore a failure, because it only makes the checks slower.
    let _ = socket.set_nodelay(true);
    Ok(socket)
}
