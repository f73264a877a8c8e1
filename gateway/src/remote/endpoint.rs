//! Resolves where a source connects and with which TLS options, from its `connect` list or its CCDT.

use std::fmt;

use anyhow::Context;
use mq_client::{CcdtEntry, ConnectOptions, Sni, TlsOptions, read_ccdt};
use mq_wire::QMgrName;
use mq_wire::tls::{CipherSpec, PeerName};
use mqe_tls::{Connector, Files};

use crate::settings::{Address, Config, SourceSection};

/// One address of a source's queue manager.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    /// The channel, host, port and the channel's limits.
    pub(crate) options: ConnectOptions,
    /// The cipher spec, or `None` for a connection without TLS.
    pub(crate) cipher: Option<CipherSpec>,
    peer_name: Option<PeerName>,
    sni: Sni,
    /// The CCDT entry that this address comes from, if any.
    pub(super) entry: Option<CcdtEntry>,
}

impl Endpoint {
    /// Returns a source's addresses in the order in which they are tried. The source's keys override those of
    /// a CCDT.
    pub(crate) fn for_source(source: &SourceSection) -> anyhow::Result<Vec<Self>> {
        let cipher: Option<CipherSpec> = parse_unless_empty(&source.cipher_spec).context("cipher_spec")?;
        let peer_name: Option<PeerName> = parse_unless_empty(&source.peer_name).context("peer_name")?;
        let endpoint = |options, own_cipher: Option<_>, own_peer_name: Option<_>| Self {
            options,
            cipher: cipher.or(own_cipher).or(source.tls.then_some(CipherSpec::ANY)),
            peer_name: peer_name.clone().or(own_peer_name),
            sni: source.sni,
            entry: None,
        };
        let listed = |Address { channel, host, port }: &Address| {
            endpoint(ConnectOptions::new(*channel, host.clone(), *port), None, None)
        };
        let mut all: Vec<Self> = source.connect.0.iter().map(listed).collect();
        if let Some(file) = &source.ccdt_file {
            anyhow::ensure!(all.is_empty(), "set either connect or ccdt_file, not both");
            let entries = read_ccdt(file, source.queue_manager.unwrap_or(QMgrName::BLANK))?;
            all.extend(entries.into_iter().map(|entry| Self {
                entry: Some(entry.clone()),
                ..endpoint(entry.options, entry.cipher, entry.peer_name)
            }));
        }
        let files = [&source.ca_file, &source.cert_file, &source.key_file, &source.key_password_file];
        let has_tls_keys = files.into_iter().any(Option::is_some) || source.sni != Sni::default();
        if let Some(plain) = all
            .iter()
            .find(|candidate| candidate.cipher.is_none() && (has_tls_keys || candidate.peer_name.is_some()))
        {
            anyhow::bail!("{plain} has TLS options but would not use TLS; set tls = true");
        }
        Ok(all)
    }

    /// Returns the TLS options, if this address uses TLS.
    pub(super) fn tls(&self, connector: &Connector) -> Option<TlsOptions> {
        let mut tls = TlsOptions::new(connector.clone());
        (tls.cipher, tls.peer_name, tls.sni) = (self.cipher?, self.peer_name.clone(), self.sni);
        Some(tls)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ConnectOptions { channel, host, port, .. } = &self.options;
        Address { channel: *channel, host: host.clone(), port: *port }.fmt(f)
    }
}

/// Returns a source's certificate files, which default to those of `[tls]`.
pub(crate) fn certificate_files(config: &Config, source: &SourceSection) -> Files {
    let mut files = config.tls.outbound_files();
    if source.cert_file.is_some() || source.key_file.is_some() {
        (files.cert, files.key) = (source.cert_file.clone(), source.key_file.clone());
        files.is_cert_optional = false;
    }
    files.password = source.key_password_file.clone().or(files.password.take());
    files.ca = source.ca_file.clone().or(files.ca.take());
    files
}

fn parse_unless_empty<T: std::str::FromStr>(text: &str) -> Result<Option<T>, T::Err> {
    (!text.is_empty()).then(|| text.parse()).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(keys: &str) -> anyhow::Result<Vec<Endpoint>> {
        let (config, _) =
            Config::parse("f.toml".as_ref(), &format!("[[source]]\nconnect = 'A/TCP/h(1)'\n{keys}"));
        Endpoint::for_source(&config.sources[0])
    }

    #[test]
    fn tls_options_are_never_ignored() {
        assert_eq!(endpoints("").unwrap()[0].cipher, None);
        assert_eq!(endpoints("tls = true").unwrap()[0].cipher, Some(CipherSpec::ANY));
        assert_eq!(endpoints("cipher_spec = 'ANY_TLS13'").unwrap()[0].cipher, "ANY_TLS13".parse().ok());
        for (keys, expected) in [
            ("ca_file = 'ca.pem'", "set tls = true"),
            ("peer_name = 'CN=HQ'", "set tls = true"),
            ("sni = 'host'", "set tls = true"),
            ("cipher_spec = 'RC4_MD5_US'", "cipher_spec"),
            ("ccdt_file = 'ccdt.json'", "not both"),
        ] {
            let error = format!("{:#}", endpoints(keys).unwrap_err());
            assert!(error.contains(expected), "{keys}: {error}");
        }
    }
}
