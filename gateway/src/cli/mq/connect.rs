//! Connection options for the MQ tools. The address comes from `--connect`, then MQSERVER. Without either, a
//! tool uses the same service as the other commands: its admin listener, or a developer channel on its MQ listener.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use mq_client::{
    ClientError, ConnectOptions, Connection, Sni, TlsOptions, expected_qmgr, parse_qmgr_or_group, read_ccdt,
};
use mq_wire::tls::{CipherSpec, PeerName};
use mq_wire::{ChannelName, Chars, Mqod, ObjectName, OpenOptions, QMgrName, Reason, StatusCode};
use mqe_tls::Connector;
use mqsc::Attribute;

use crate::cli::http::{AccessDenied, ServiceArgs};
use crate::cli::location::LocationArgs;
use crate::cli::password::{read_password, read_password_or_stdin};

pub(in crate::cli) const APP_CHANNEL: &str = "DEV.APP.SVRCONN";
/// The default channel for tools that need administrative authority.
pub(in crate::cli) const ADMIN_CHANNEL: &str = "DEV.ADMIN.SVRCONN";

#[derive(Debug, Clone, Default, Args)]
pub(in crate::cli) struct ConnectArgs {
    /// Channel and address, or several addresses separated by commas [default: the local service, or its
    /// developer channel]
    #[arg(long, value_name = "CHANNEL/TCP/host(port)", env = "MQSERVER")]
    connect: Option<String>,
    /// User to connect as; the password is read from MQ_PASSWORD, --password-file or a prompt
    #[arg(long, value_name = "USER", group = "login")]
    user: Option<String>,
    /// Like --user, but the first line of redirected standard input replaces the prompt, as in IBM MQ
    #[arg(short = 'u', value_name = "USER", group = "login")]
    user_of_stdin: Option<String>,
    /// Read the password from the first line of this file
    #[arg(long, value_name = "FILE", requires = "login")]
    password_file: Option<PathBuf>,
    /// Read the channel, addresses and cipher spec from this JSON client channel definition table
    #[arg(long, value_name = "FILE")]
    ccdt: Option<PathBuf>,
    /// Queue manager to look up in the table, and to require; with a leading *, a group of any names
    #[arg(long, value_name = "QMGR", requires = "ccdt", value_parser = parse_qmgr_or_group)]
    ccdt_qmgr: Option<QMgrName>,
    /// TLS cipher spec of the channel, as in SSLCIPH [default: ANY_TLS12_OR_HIGHER]
    #[arg(long, value_name = "SPEC")]
    cipher: Option<CipherSpec>,
    /// Match the queue manager's certificate against this pattern, as in SSLPEER, instead of the host name
    #[arg(long, value_name = "DN")]
    peer_name: Option<PeerName>,
    /// Name to send as SNI: channel or host [default: channel]
    #[arg(long, value_name = "NAME")]
    sni: Option<Sni>,
}

impl ConnectArgs {
    /// Returns `true` if a destination, user or TLS option was given on the command line. MQSERVER alone does
    /// not count, because it is meant for applications.
    pub(in crate::cli) fn has_explicit_options(&self) -> bool {
        let has_tls_option = self.cipher.is_some() || self.peer_name.is_some() || self.sni.is_some();
        self.user.is_some()
            || self.user_of_stdin.is_some()
            || self.ccdt.is_some()
            || has_tls_option
            || self.has_connect_flag()
    }

    fn has_connect_flag(&self) -> bool {
        self.connect.as_ref().is_some_and(|value| std::env::var("MQSERVER").as_ref() != Ok(value))
    }

    /// Returns these options with the channel of a `DEFINE CHANNEL ... CHLTYPE(CLNTCONN)` command.
    pub(in crate::cli) fn with_channel(&self, definition: &str) -> anyhow::Result<Self> {
        let channel = match mqsc::read_command(definition) {
            Ok(mqsc::Command::Define(channel)) if channel.kind == mqsc::ObjectKind::ClientConnection => {
                channel
            }
            _ => anyhow::bail!(
                "-c takes `default` or \"DEFINE CHANNEL(NAME) CHLTYPE(CLNTCONN) CONNAME('host(port)')\""
            ),
        };
        let text = |attribute| channel.attributes.text(attribute).filter(|text| !text.is_empty());
        Ok(Self {
            connect: Some(format!(
                "{}/TCP/{}",
                channel.name,
                text(Attribute::CONNAME).context("-c needs a CONNAME")?
            )),
            cipher: text(Attribute::SSLCIPH).map(str::parse).transpose()?.or(self.cipher),
            peer_name: text(Attribute::SSLPEER).map(str::parse).transpose()?.or(self.peer_name.clone()),
            ..self.clone()
        })
    }

    /// Returns the `--connect` or MQSERVER value, unless a CCDT is used. It is in the format that other
    /// programs expect in MQSERVER.
    pub(in crate::cli) fn server(&self) -> Option<String> {
        self.connect.clone().filter(|text| !text.is_empty() && self.ccdt.is_none())
    }

    /// Returns the addresses to try. The queue manager must be named `q_mgr` unless that is blank.
    pub(in crate::cli) fn destination(
        &self,
        service: &ServiceArgs,
        appl_name: &str,
        default_channel: &str,
        q_mgr: QMgrName,
    ) -> anyhow::Result<Destination> {
        let tls = &service.tls;
        let addresses = if let Some(table) = &self.ccdt {
            anyhow::ensure!(!self.has_connect_flag(), "--connect and --ccdt cannot be used together");
            let entries = read_ccdt(table, self.ccdt_qmgr.unwrap_or(q_mgr))?;
            let mut notes = std::collections::BTreeSet::new();
            for entry in &entries {
                notes.extend(
                    entry
                        .notes(tls.files().cert.is_some())
                        .map_err(|error| anyhow::anyhow!("{error}; pass the certificate with --cert"))?,
                );
            }
            notes.iter().for_each(|note| eprintln!("note: {}", user_input::escape(note)));
            entries.into_iter().map(|entry| (entry.options, entry.cipher, entry.peer_name)).collect()
        } else {
            let text = self.server().unwrap_or_else(|| {
                let address = local_listener(&service.location);
                format!("{default_channel}/TCP/{}({})", address.ip(), address.port())
            });
            let list =
                ConnectOptions::parse_list(&text).with_context(|| format!("cannot connect to {text:?}"))?;
            list.into_iter().map(|options| (options, None, None)).collect::<Vec<_>>()
        };
        let (user, file) =
            (self.user.as_deref().or(self.user_of_stdin.as_deref()), self.password_file.as_deref());
        let password = match &self.user_of_stdin {
            Some(user) => Some(read_password_or_stdin(user, file)?),
            None => user.map(|user| read_password(user, file, false)).transpose()?,
        };
        let q_mgr = self.ccdt_qmgr.and_then(expected_qmgr).filter(|_| q_mgr.is_blank()).unwrap_or(q_mgr);
        let user = user.map_or_else(system_user, str::to_owned);
        let mut routes = Vec::new();
        for (mut options, cipher, peer_name) in addresses {
            (options.appl_name, options.qmgr_name) = (Chars::truncated(appl_name), q_mgr);
            (options.user, options.password) = (user.clone(), password.clone());
            let cipher = self.cipher.or(cipher);
            let mut tls_options = None;
            if tls.is_given() || cipher.is_some() || self.peer_name.is_some() || self.sni.is_some() {
                let tls_options = tls_options.insert(TlsOptions::new(Connector::new(tls.files())?));
                tls_options.cipher = cipher.unwrap_or(CipherSpec::ANY);
                tls_options.peer_name = self.peer_name.clone().or(peer_name);
                tls_options.sni = self.sni.unwrap_or_default();
            }
            routes.push((options, tls_options));
        }
        let first = routes.remove(0);
        Ok(Destination { first, fallbacks: routes, is_from_ccdt: self.ccdt.is_some(), service: None })
    }
}

/// The addresses of a queue manager, in the order to try them.
#[derive(Debug)]
pub(in crate::cli) struct Destination {
    first: (ConnectOptions, Option<TlsOptions>),
    fallbacks: Vec<(ConnectOptions, Option<TlsOptions>)>,
    is_from_ccdt: bool,
    /// The service whose admin listener [`Destination::connect_once`] uses instead of the addresses.
    service: Option<ServiceArgs>,
}

impl Destination {
    pub(in crate::cli) fn channel(&self) -> ChannelName {
        self.first.0.channel
    }

    /// Like [`Destination::connect`], with the error [explained](Destination::explain).
    pub(in crate::cli) async fn connect_once(&self) -> anyhow::Result<Connection> {
        match &self.service {
            Some(service) => self.connect_as_operator(service.upgrade_to_mq().await?).await,
            None => self.connect().await.map_err(|error| self.explain(error)),
        }
    }

    async fn connect_as_operator(&self, stream: Box<dyn mq_client::Transport>) -> anyhow::Result<Connection> {
        // The admin listener has identified the caller already.
        let options = ConnectOptions { user: String::new(), ..self.first.0.clone() };
        Ok(Connection::from_transport(stream, &options).await?)
    }

    /// Adds a hint to `error` if the likely cause is the channel name's letter case, a queue manager group in
    /// the CCDT, or the TLS options.
    pub(in crate::cli) fn explain(&self, error: ClientError) -> anyhow::Error {
        match error.reason() {
            Reason::UNKNOWN_CHANNEL_NAME => with_case_hint(error, &self.channel().to_string()),
            Reason::Q_MGR_NAME_ERROR if self.is_from_ccdt => {
                anyhow::anyhow!(
                    "{error}; for a group of queue managers, pass --ccdt-qmgr '*{}'",
                    self.first.0.qmgr_name
                )
            }
            _ => match error.status().and_then(|status| self.tls_hint(status)) {
                Some(remedy) => anyhow::anyhow!("{remedy} ({error})"),
                None => error.into(),
            },
        }
    }

    fn tls_hint(&self, status: StatusCode) -> Option<String> {
        let mut routes = [&self.first].into_iter().chain(&self.fallbacks);
        Some(match (status, routes.find_map(|(_, tls)| tls.as_ref()?.negotiated())) {
            (StatusCode::CIPHER_SPEC, Some(cipher)) => {
                format!("this connection negotiated {cipher}, so pass the channel's SSLCIPH as --cipher")
            }
            (StatusCode::CIPHER_SPEC, None) => {
                "this channel needs TLS: pass --ca FILE, or --tls if the system trusts its CA".to_owned()
            }
            (StatusCode::SSL_CLIENT_CERTIFICATE | StatusCode::PEER_NAME, _) => {
                "pass a certificate that the channel accepts with --cert and --key".to_owned()
            }
            _ => return None,
        })
    }

    /// Connects to the first address that accepts the connection. If all fail, returns the most informative
    /// error.
    pub(in crate::cli) async fn connect(&self) -> Result<Connection, ClientError> {
        let mut outcome = Connection::connect_with(&self.first.0, self.first.1.as_ref()).await;
        for (options, tls) in &self.fallbacks {
            let Err(failure) = &outcome else { break };
            let next = Connection::connect_with(options, tls.as_ref()).await;
            if next.as_ref().err().is_none_or(|error| error.supersedes(failure)) {
                outcome = next;
            }
        }
        outcome
    }
}

/// Connection options of an MQ tool: a channel, or the admin listener of a service.
#[derive(Debug, Args)]
pub(in crate::cli) struct ToolConnectArgs {
    #[command(flatten)]
    pub(in crate::cli) channel: ConnectArgs,
    #[command(flatten)]
    service: ServiceArgs,
}

impl ToolConnectArgs {
    /// Returns the destination of a sample application, which accepts any queue manager.
    pub(in crate::cli) fn sample_destination(&self, appl_name: &str) -> anyhow::Result<Destination> {
        let mut channel = self.channel.clone();
        if channel.user.is_none() && channel.user_of_stdin.is_none() && !self.names_service() {
            // IBM MQ's sample programs also take the user from this variable.
            channel.user_of_stdin = std::env::var("MQSAMP_USER_ID").ok().filter(|user| !user.is_empty());
        }
        Self { channel, service: self.service.clone() }.client_destination(
            appl_name,
            APP_CHANNEL,
            QMgrName::BLANK,
        )
    }

    /// Returns the destination of a tool that prefers a channel. It is the service's admin listener only if
    /// the options name the service, or if they name nothing and the service has no developer channels.
    pub(in crate::cli) fn client_destination(
        &self,
        appl_name: &str,
        default_channel: &str,
        q_mgr: QMgrName,
    ) -> anyhow::Result<Destination> {
        let Self { channel, service } = self;
        anyhow::ensure!(
            !(self.names_service() && channel.has_explicit_options()),
            "--config, --data and --admin connect as an operator, so they cannot be combined with the options of \
             an MQ channel, such as --connect and --user"
        );
        let names_channel =
            channel.has_explicit_options() || channel.server().is_some() || service.tls.is_given();
        let uses_service = self.names_service()
            || !(names_channel || service.location.valid_settings().queue_manager.dev_objects);
        let service = uses_service.then(|| service.clone());
        Ok(Destination { service, ..self.destination(appl_name, default_channel, q_mgr)? })
    }

    /// Returns the name of the local service's gateway, or else the configured or default name.
    pub(in crate::cli) fn gateway_name(&self) -> String {
        let location = &self.service.location;
        let running = location.directory().ok().and_then(|data| crate::admin::read_endpoints(&data).ok());
        running.map_or_else(|| location.valid_settings().gateway.name.to_string(), |running| running.gateway)
    }

    /// Returns the service whose admin listener [`Self::connect`] tries first, unless the options name a channel.
    pub(in crate::cli) fn preferred_service(&self) -> Option<&ServiceArgs> {
        let names_channel =
            self.channel.has_explicit_options() || (self.channel.server().is_some() && !self.names_service());
        (!names_channel).then_some(&self.service)
    }

    fn names_service(&self) -> bool {
        self.service.has_explicit_address() || self.service.location.is_on_command_line()
    }

    /// Returns the addresses for connecting through an MQ channel.
    pub(in crate::cli) fn destination(
        &self,
        appl_name: &str,
        default_channel: &str,
        q_mgr: QMgrName,
    ) -> anyhow::Result<Destination> {
        self.channel.destination(&self.service, appl_name, default_channel, q_mgr)
    }

    /// Connects to the queue manager, which must be named `q_mgr` unless that is blank. If no option is given
    /// and the default data directory has no running service, falls back to `default_channel` on its MQ listener.
    pub(in crate::cli) async fn connect(
        &self,
        appl_name: &str,
        default_channel: &str,
        q_mgr: QMgrName,
    ) -> anyhow::Result<Connection> {
        let destination = self.destination(appl_name, default_channel, q_mgr)?;
        let is_service_specified = self.names_service();
        if let Some(service) = self.preferred_service() {
            match service.upgrade_to_mq().await {
                Ok(stream) => return destination.connect_as_operator(stream).await,
                Err(error) if is_service_specified || error.is::<AccessDenied>() => return Err(error),
                Err(_) => {}
            }
        }
        destination.connect_once().await
    }
}

/// Opens the queue named on the command line and returns its handle.
pub(in crate::cli) async fn open_queue(
    connection: &mut Connection,
    queue: ObjectName,
    q_mgr: Option<QMgrName>,
    options: OpenOptions,
) -> anyhow::Result<i32> {
    let od = Mqod {
        object_name: queue,
        object_q_mgr_name: q_mgr.unwrap_or(QMgrName::BLANK),
        // The default of IBM's clients, which applies if the queue is a model queue.
        dynamic_q_name: ObjectName(Chars::truncated("AMQ.*")),
        ..Mqod::default()
    };
    let opened = connection.open(od, options | OpenOptions::FAIL_IF_QUIESCING).await;
    Ok(opened
        .map_err(|error| match error.reason() {
            Reason::UNKNOWN_OBJECT_NAME => with_case_hint(error, &queue.to_string()),
            Reason::UNKNOWN_REMOTE_Q_MGR => {
                with_case_hint(error, &q_mgr.unwrap_or(QMgrName::BLANK).to_string())
            }
            _ => error.into(),
        })?
        .handle)
}

/// Returns the address of the local service's MQ listener: the one that it last recorded, or else the configured one.
fn local_listener(location: &LocationArgs) -> SocketAddr {
    let endpoints = location.directory().ok().and_then(|data| crate::admin::read_endpoints(&data).ok());
    let recorded = endpoints.and_then(|endpoints| endpoints.listeners.mq.parse().ok());
    let mut address: SocketAddr = recorded.unwrap_or_else(|| location.valid_settings().queue_manager.listen);
    match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    address
}

/// Returns the name of the operating system's user, or an empty string. IBM's clients assert it when they have
/// no credentials, and CHLAUTH records can match it.
fn system_user() -> String {
    let id = rustix::process::geteuid().as_raw().to_string();
    let accounts = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let account = accounts.lines().find(|line| line.split(':').nth(2) == Some(&id));
    let name = account.and_then(|line| line.split(':').next()).map(str::to_owned);
    // An account from a directory service is not in the file.
    name.or_else(|| std::env::var("USER").ok()).unwrap_or_default()
}

/// Suggests the upper-case name, because MQ names are case-sensitive and MQSC converts unquoted names to
/// upper case.
fn with_case_hint(error: ClientError, name: &str) -> anyhow::Error {
    let upper = name.to_ascii_uppercase();
    if upper == name {
        error.into()
    } else {
        let text = format!("{error}; names are case-sensitive: did you mean {upper}?");
        anyhow::Error::new(error).context(text)
    }
}

#[cfg(test)]
mod tests {
    use mq_channel::Password;

    use super::*;

    #[test]
    fn resolves_destination_and_credentials() {
        let folder = tempfile::tempdir().unwrap();
        let service =
            ServiceArgs::new(None, &LocationArgs::from_data_dir(folder.path()), &Default::default());
        let first = |channel: ConnectArgs| {
            anyhow::Ok(channel.destination(&service, "amqsput", APP_CHANNEL, QMgrName::BLANK)?.first.0)
        };
        let options = first(ConnectArgs::default()).unwrap();
        assert_eq!((options.channel.to_string().as_str(), options.port), ("DEV.APP.SVRCONN", 1414));
        assert_eq!((options.user, options.password), (system_user(), None));

        let file = folder.path().join("password");
        std::fs::write(&file, "secret\nmore\n").unwrap();
        let connect = Some("A/TCP/host(1)".to_owned());
        let args = ConnectArgs {
            connect,
            user: Some("app".to_owned()),
            password_file: Some(file),
            ..ConnectArgs::default()
        };
        let options = first(args).unwrap();
        assert_eq!((options.host.as_str(), options.user.as_str()), ("host", "app"));
        assert_eq!(options.password, Some(Password::new("secret")));

        let args = ConnectArgs { connect: Some("A".to_owned()), ..ConnectArgs::default() };
        let message = format!("{:#}", first(args).unwrap_err());
        assert!(message.contains("CHANNEL/TCP/host(port)"), "{message}");
    }
}
