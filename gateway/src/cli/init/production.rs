//! `init --production`: writes a secure configuration, its MQSC script and an initial certificate.

use std::io::{self, Write};

use anyhow::Context;
use mqe_tls::issue::{CA_YEARS, DAYS};

use super::{InitArgs, write_new};
use crate::cli::certificates::create::{check_hosts, create_ca_and_server};
use crate::cli::location::system_file;
use crate::command_line::quote;
use crate::settings::DEFAULT_FILE;

const CONFIG: &str = include_str!("../../../examples/production/mqe-gateway.toml");
const SCRIPT: &str = include_str!("../../../examples/production/objects.mqsc");
/// The data directory that [`CONFIG`] specifies.
const DATA: &str = "/var/lib/mqe-gateway";

pub(super) fn write(args: &InitArgs) -> anyhow::Result<()> {
    let (directory, hosts, data) = (&args.directory, &args.host, args.data.as_deref());
    check_hosts(hosts)?;
    let mut config = CONFIG.to_owned();
    for (is_on, section) in [(args.mqtt, "[mqtt]\n"), (args.http, "[http]\n")] {
        if is_on {
            config = config.replace(&format!("{section}#"), section);
        }
    }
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
        let issued = create_ca_and_server(&tls, hosts);
        issued.with_context(|| format!("cannot write to {}", tls.display()))?;
        writeln!(
            out,
            "wrote ca.pem, ca.key, server.pem and server.key to {}\n\n\
             The CA lasts {CA_YEARS} years. Renew the certificate within {DAYS} days: mqe-gateway certificates renew",
            tls.display()
        )?;
        if hosts.is_empty() {
            writeln!(out, "It is valid only for localhost. For other machines, renew it with --host NAME.")?;
        }
    }
    let file = std::path::absolute(directory.join(DEFAULT_FILE))?;
    let (start, option) = if system_file().as_ref() == Some(&file) {
        ("systemctl enable --now mqe-gateway", String::new())
    } else {
        ("mqe-gateway run", format!(" --config {}", quote(&file.to_string_lossy())))
    };
    writeln!(out, "\nStart the gateway:  {start}{option}")?;
    Ok(writeln!(out, "Enrol a device:     mqe-gateway devices enrol NAME{option}")?)
}
