//! `init --production`: writes a secure configuration, its MQSC script and an initial certificate.

use std::io::{self, Write};
use std::path::Path;

use anyhow::Context;
use mqe_tls::issue::{Authority, DAYS};

use super::write_new;
use crate::cli::gen_certs::check_hosts;
use crate::settings::DEFAULT_FILE;

const CONFIG: &str = include_str!("../../../examples/production/mqe-gateway.toml");
const SCRIPT: &str = include_str!("../../../examples/production/objects.mqsc");
/// The data directory that [`CONFIG`] specifies.
const DATA: &str = "/var/lib/mqe-gateway";

pub(super) fn write(directory: &Path, hosts: &[String], data: Option<&Path>) -> anyhow::Result<()> {
    check_hosts(hosts)?;
    let mut config = CONFIG.to_owned();
    if let Some(data) = data {
        let data = std::path::absolute(data)?;
        let data = data.to_str().context("the path of the data directory is not UTF-8")?;
        config = config.replace(&format!("{DATA:?}"), &toml::Value::from(data).to_string());
    }
    crate::cli::owner::adopt_file_owner(directory, &[data.unwrap_or(DATA.as_ref())]);
    write_new(directory, [(DEFAULT_FILE, &config), ("objects.mqsc", SCRIPT)])?;
    let (tls, mut out) = (directory.join("tls"), io::stdout());
    if tls.symlink_metadata().is_ok() {
        writeln!(out, "kept {}, which must have server.pem and server.key", tls.display())?;
    } else {
        let issued = Authority::create(&tls).and_then(|authority| authority.server(hosts));
        issued.with_context(|| format!("cannot write to {}", tls.display()))?;
        writeln!(
            out,
            "wrote ca.pem, server.pem and server.key to {}\n\n\
             The certificate lasts {DAYS} days and cannot be renewed, because its CA's key was not kept.\n\
             Replace it with one from your own CA before you roll out devices.",
            tls.display()
        )?;
    }
    let file = directory.join(DEFAULT_FILE);
    writeln!(
        out,
        "\nBefore the first start, add a user: mqe-gateway users add NAME --group apps --config {}",
        file.display()
    )?;
    Ok(())
}
