//! `certificates create`: creates a CA and certificates for trying out TLS.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use mq_wire::QMgrName;
use mqe_tls::issue::{Authority, DAYS};

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  mqe-gateway certificates create certs\n  \
    mqe-gateway certificates create certs --host gate.example.com --device PUMP1 --device PUMP2\n\n\
    Keep ca.key secret: it can sign a certificate for any name. Only `certificates renew` needs it.")]
pub(in crate::cli) struct CreateArgs {
    /// Output directory; created if missing
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Host name or address for the server's certificate, in addition to localhost, 127.0.0.1 and ::1; can be
    /// repeated
    #[arg(long, value_name = "HOST")]
    host: Vec<String>,
    /// Device to issue a certificate for; can be repeated
    #[arg(long, value_name = "NAME", value_parser = device_name, default_values = ["DEV00001", "DEV00002", "DEV00003", "DEV00042"])]
    device: Vec<String>,
}

/// Accepts a device id, or the name of a queue manager.
fn device_name(text: &str) -> anyhow::Result<String> {
    Ok(match text.parse::<QMgrName>() {
        Ok(name) => name.to_string(),
        Err(_) => mqe::DeviceId::new(text)?.to_string(),
    })
}

pub(in crate::cli) fn run(args: &CreateArgs) -> anyhow::Result<()> {
    let directory = &args.directory;
    let devices: BTreeSet<String> = args.device.iter().cloned().collect();
    let reserved = ["ca", "server", "client"];
    if let Some(name) = devices.iter().find(|name| name.contains('/') || reserved.contains(&name.as_str())) {
        anyhow::bail!("the device name {name} cannot be used as a file name here");
    }
    check_hosts(&args.host)?;
    let stems = reserved.into_iter().chain(devices.iter().map(String::as_str));
    let mut files =
        stems.flat_map(|stem| ["pem", "key"].map(|extension| directory.join(format!("{stem}.{extension}"))));
    if let Some(file) = files.find(|file| file.symlink_metadata().is_ok()) {
        anyhow::bail!("{} already exists, so nothing was written; choose another directory", file.display());
    }
    crate::cli::owner::adopt_file_owner(directory, &[]);
    let write = || {
        let authority = create_ca_and_server(directory, &args.host)?;
        authority.client("client")?;
        devices.iter().try_for_each(|device| authority.client(device).map(drop))
    };
    write().with_context(|| format!("cannot write to {}", directory.display()))?;
    let path = |name: &str| toml::Value::from(directory.join(name).to_string_lossy().as_ref());
    writeln!(
        io::stdout(),
        "wrote ca.pem, ca.key, and NAME.pem and NAME.key for server, client, {} to {} (valid for {DAYS} days)\n\n\
         Add this to the configuration, and `tls = true` to each listener's section:\n\n\
         [tls]\ncert_file = {}\nkey_file = {}\nclient_ca_file = {ca}\nca_file = {ca}",
        Vec::from_iter(devices.clone()).join(", "),
        directory.display(),
        path("server.pem"),
        path("server.key"),
        ca = path("ca.pem"),
    )?;
    Ok(())
}

/// Writes a new CA, and a server certificate for `hosts` and the loopback names.
pub(in crate::cli) fn create_ca_and_server(directory: &Path, hosts: &[String]) -> io::Result<Authority> {
    let (authority, mut seen) =
        (Authority::create_with_key_file(directory)?, BTreeSet::from(["localhost", "127.0.0.1", "::1"]));
    authority.server(&Vec::from_iter(hosts.iter().filter(|host| seen.insert(host.as_str())).cloned()))?;
    Ok(authority)
}

pub(in crate::cli) fn check_hosts(hosts: &[String]) -> anyhow::Result<()> {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-*_".contains(&byte))
    };
    let is_host = |host: &str| host.parse::<IpAddr>().is_ok() || host.split_terminator('.').all(is_label);
    if let Some(host) = hosts.iter().find(|host| host.is_empty() || !is_host(host)) {
        anyhow::bail!(
            "{host:?} is not a host name or IP address; write one, without a port, as in gate.example.com"
        );
    }
    Ok(())
}
