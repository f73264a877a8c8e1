//! The settings for a source's remote queue manager: the configuration with its defaults filled in.

use std::time::Duration;

use anyhow::Context;
use mq_client::{ConnectOptions, Password, TlsOptions};
use mq_wire::{ApplName, QMgrName, QName};
use mqe_tls::Connector;

use super::endpoint::{Endpoint, certificate_files};
use crate::settings::{Config, MessageContext, PutsWhenStopped, SecretFile, SourceSection};

/// The timeouts for connecting to one address, and for any reply.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The settings of a remote source and its outbox.
#[derive(Debug, Clone)]
pub(crate) struct RemoteSettings {
    pub(crate) name: String,
    /// The addresses, in the order in which they are tried.
    pub(crate) endpoints: Vec<Endpoint>,
    /// The certificates, if any address uses TLS.
    pub(crate) connector: Option<Connector>,
    /// The expected queue manager name, or `None` to accept any.
    pub(crate) q_mgr: Option<QMgrName>,
    pub(crate) user: String,
    /// The password from the environment, used if the source has no password file.
    password: Option<Password>,
    password_file: Option<SecretFile>,
    pub(crate) queue: QName,
    pub(crate) sync_queue: Option<QName>,
    /// The dead-letter queue, or `None` to use the queue manager's default.
    pub(crate) dead_letter_queue: Option<QName>,
    pub(crate) wait: Duration,
    pub(crate) pipelined_gets: bool,
    pub(crate) explain_dead_letters: bool,
    pub(crate) asynchronous_puts: bool,
    pub(crate) puts_when_stopped: PutsWhenStopped,
    pub(crate) context: MessageContext,
}

impl RemoteSettings {
    /// Builds the settings from the configuration. Fails if a file cannot be read.
    pub(crate) fn from_config(config: &Config, source: &SourceSection) -> anyhow::Result<Self> {
        let password_file = source.password_file.as_deref().map(SecretFile::password);
        let password = std::env::var("MQ_PASSWORD").ok().filter(|_| !source.user.is_empty());
        let endpoints = Endpoint::for_source(source)?;
        let uses_tls = endpoints.iter().any(|endpoint| endpoint.cipher.is_some());
        let (files, mut notes) = (certificate_files(config, source), std::collections::BTreeSet::new());
        for entry in endpoints.iter().filter_map(|endpoint| endpoint.entry.as_ref()) {
            notes.extend(
                entry
                    .notes(files.cert.is_some())
                    .map_err(|error| anyhow::anyhow!("{error}; set cert_file"))?,
            );
        }
        notes.iter().for_each(|note| tracing::info!(source = config.source_name(source), "{note}"));
        Ok(Self {
            name: config.source_name(source),
            endpoints,
            connector: uses_tls.then(|| Connector::new(files)).transpose()?,
            q_mgr: source.queue_manager.and_then(mq_client::expected_qmgr),
            user: source.user.clone(),
            password: password.map(Password::new),
            password_file: password_file.transpose().context("password_file")?,
            queue: config.transmission_queue_of(source),
            sync_queue: source.sync_queue,
            dead_letter_queue: source.dead_letter_queue,
            wait: Duration::from_secs(source.wait_seconds.into()),
            pipelined_gets: source.pipelined_gets,
            explain_dead_letters: source.explain_dead_letters,
            asynchronous_puts: source.asynchronous_puts,
            puts_when_stopped: source.puts_when_stopped,
            context: source.context,
        })
    }

    /// Returns the options for connecting to `endpoint`. Rereads the password file.
    pub(crate) fn connect_options(&self, endpoint: &Endpoint) -> (ConnectOptions, Option<TlsOptions>) {
        let file_password = self.password_file.as_ref().map(|file| Password::new(file.current()));
        let options = ConnectOptions {
            qmgr_name: self.q_mgr.unwrap_or(QMgrName::BLANK),
            user: self.user.clone(),
            password: file_password.or_else(|| self.password.clone()),
            appl_name: ApplName::truncated(crate::core::APPL_NAME),
            connect_timeout: CONNECT_TIMEOUT,
            reply_timeout: REPLY_TIMEOUT,
            ..endpoint.options.clone()
        };
        (options, self.connector.as_ref().and_then(|connector| endpoint.tls(connector)))
    }
}
