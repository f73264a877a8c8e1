//! `members haproxy`: prints the configuration of the proxy in front of a sharded gateway.

use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;

use crate::cli::location::LocationArgs;
use crate::settings::{Config, DeviceListener, is_address_list};

const SCRIPT: &str = include_str!("haproxy.lua");

#[derive(Debug, Args)]
pub(super) struct HaproxyArgs {
    /// Print the script that the configuration loads instead
    #[arg(long, exclusive = true)]
    script: bool,
    /// The [admin] monitoring_listen of each node of the hub, as the proxy reaches it [default: from the configuration]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    hub: Vec<String>,
    /// The address on which the proxy listens
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::UNSPECIFIED.into())]
    bind: IpAddr,
    /// The proxy's port for a listener [default: the listener's own]. Can be repeated
    #[arg(long, value_name = "LISTENER=PORT", value_parser = parse_port)]
    port: Vec<(String, u16)>,
    /// The proxy's folder with mqe-gateway.lua and, for TLS, server.pem and client-ca.pem
    #[arg(long, value_name = "DIR", default_value = "/etc/haproxy")]
    folder: PathBuf,
    #[command(flatten)]
    location: LocationArgs,
}

pub(super) fn run(args: &HaproxyArgs) -> anyhow::Result<()> {
    let text = if args.script { SCRIPT.to_owned() } else { configuration(args, &args.location.config()?)? };
    Ok(io::stdout().write_all(text.as_bytes())?)
}

fn parse_port(text: &str) -> anyhow::Result<(String, u16)> {
    let (listener, port) = text.split_once('=').context("expected LISTENER=PORT, as in mqtt=1883")?;
    Ok((listener.to_owned(), port.parse()?))
}

fn configuration(args: &HaproxyArgs, config: &Config) -> anyhow::Result<String> {
    anyhow::ensure!(
        !config.sharding.proxies.is_empty(),
        "[sharding] proxies is empty; list the proxy's addresses there, at the hub and at every member"
    );
    let listeners = Vec::from_iter(
        config.device_listeners().filter(|(listener, _)| !config.is_sharding_listener(listener)),
    );
    if let Some((unknown, _)) =
        args.port.iter().find(|(name, _)| !listeners.iter().any(|(listener, _)| listener.name == *name))
    {
        anyhow::bail!("--port: the configuration has no device listener {unknown}");
    }
    let mut text = format!(
        "# Takes each device of {} to its member. Written by `mqe-gateway members haproxy`.

global
    lua-load {}
    # Room for a PROXY header with the device's certificates.
    tune.bufsize 32768
    tune.maxrewrite 8192

resolvers system
    parse-resolv-conf

defaults
    mode tcp
    timeout connect 2s
    # Longer than the devices' keep-alive interval and long polls.
    timeout client 1h
    timeout server 1h

# The script asks these where the slots are. Only the active node answers.
backend mqe_hub
",
        config.gateway.name,
        file(&args.folder, "mqe-gateway.lua")?,
    );
    for (index, address) in hub_addresses(args, config)?.iter().enumerate() {
        text += &format!("    server node{index} {address} resolvers system init-addr libc,none\n");
    }
    text += "\n# The script sets the address.\nbackend mqe_members\n    server member 0.0.0.0:0\n";
    for (listener, address) in &listeners {
        let port = args
            .port
            .iter()
            .find(|(name, _)| *name == listener.name)
            .map_or(address.port(), |(_, port)| *port);
        anyhow::ensure!(port != 0, "listener {0} has no fixed port; pass --port {0}=PORT", listener.name);
        text += &frontend(listener, SocketAddr::new(args.bind, port), &args.folder, config)?;
    }
    Ok(text)
}

fn hub_addresses(args: &HaproxyArgs, config: &Config) -> anyhow::Result<Vec<String>> {
    let is_valid =
        |address: &String| is_address_list(address) && !address.contains(['#', '$', '"', '\'', '\\']);
    if let Some(invalid) = args.hub.iter().find(|address| !is_valid(address)) {
        anyhow::bail!("--hub: {invalid:?} is not host:port");
    }
    if !args.hub.is_empty() {
        return Ok(args.hub.clone());
    }
    let own = config
        .admin
        .monitoring_listen
        .filter(|it| !it.ip().is_unspecified() && !config.ha.is_on() && !config.is_member());
    Ok(vec![
        own.context("pass --hub with the address of [admin] monitoring_listen at each node of the hub")?
            .to_string(),
    ])
}

fn frontend(
    listener: &DeviceListener,
    address: SocketAddr,
    folder: &Path,
    config: &Config,
) -> anyhow::Result<String> {
    let DeviceListener { name, protocol, identity, certificate_name, .. } = listener;
    let mut tls =
        if listener.tls { format!(" ssl crt {}", file(folder, "server.pem")?) } else { String::new() };
    if config.has_client_ca(&listener.title()) {
        let verify = if listener.needs_certificate() { "required" } else { "optional" };
        tls += &format!(" ca-file {} verify {verify}", file(folder, "client-ca.pem")?);
    }
    Ok(format!(
        "
frontend {name}
    bind {address}{tls}
    tcp-request inspect-delay 10s
    tcp-request content lua.mqe_route {name} {protocol} {identity} {certificate_name}
    tcp-request content reject unless {{ var(txn.mqe_host) -m found }}
    tcp-request content set-dst var(txn.mqe_host)
    tcp-request content set-dst-port var(txn.mqe_port)
    default_backend mqe_members
"
    ))
}

/// Returns the path of a file, quoted for HAProxy.
fn file(folder: &Path, name: &str) -> anyhow::Result<String> {
    let path = folder.join(name);
    let text =
        path.to_str().filter(|text| !text.contains(|letter: char| letter == '\'' || letter.is_control()));
    Ok(format!("'{}'", text.context("--folder cannot have a quote or a control character")?))
}
