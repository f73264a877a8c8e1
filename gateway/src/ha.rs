//! High-availability code shared by the service and the commands: the database connection, and the files that
//! the database holds in addition to the store (see mirror.md).

pub(crate) mod accounts;
mod digests;
pub(crate) mod losses;

use std::sync::Arc;

use anyhow::Context;
use mqe_tls::Connector;
use pg_mirror::{Database, Options};

pub(crate) use digests::{digests, member_digests};

use crate::settings::{Config, Replication, SecretFile};

/// Checks the files of `[ha]`, and prepares a connection to the database.
pub(crate) fn database(config: &Config) -> anyhow::Result<Database> {
    database_with_connector(config, connector(config)?)
}

/// Loads the certificate files of `[ha]`, if it names any.
pub(crate) fn connector(config: &Config) -> anyhow::Result<Option<Connector>> {
    let files =
        Some(config.ha.certificates().context("[ha]")?).filter(|files| *files != mqe_tls::Files::default());
    files.map(Connector::new).transpose().context("[ha]")
}

/// Like [`database`], with certificates that are already loaded.
pub(crate) fn database_with_connector(
    config: &Config,
    connector: Option<Connector>,
) -> anyhow::Result<Database> {
    let ha = &config.ha;
    let servers = ha
        .postgres
        .clone()
        .context("this needs a node's configuration, with [ha] postgres; pass that file with --config")?;
    let password =
        ha.password_file.as_deref().map(SecretFile::password).transpose().context("[ha] password_file")?;
    let options = Options {
        servers,
        password: password.map(|file| Arc::new(move || file.current()) as _),
        certificates: ha.certificates().context("[ha]")?,
        schema: config.ha_schema(),
        gateway: config.gateway.name.to_string(),
        node: node_name(config),
        is_replicated_externally: ha.replication == Replication::External,
        // The lease holder steps down after half the lease time, so this leaves time to retry a step on a new
        // connection.
        timeout: ha.lease() / 4,
    };
    Ok(Database::new(options).context("cannot start the database client")?.with_connector(connector))
}

/// Returns the effective name of this node.
pub(crate) fn node_name(config: &Config) -> String {
    if !config.ha.node.is_empty() {
        return config.ha.node.clone();
    }
    crate::system::host_name()
}
