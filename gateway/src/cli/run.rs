//! `run`: sets up the configuration and logging, then starts the service.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use mqe_exits::Registry;

use super::PROGRAM;
use super::location::LocationArgs;
use crate::service::{self, Invocation};
use crate::settings::{Config, LogFormat, Overrides, QueueManager, Section};
use crate::{program, telemetry, users};

#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  mqe-gateway run --data /var/lib/mqe --mqsc objects.mqsc --listen-mq 127.0.0.1:1414"
)]
pub(super) struct RunArgs {
    #[command(flatten)]
    settings: Settings,
}

/// The options of `run`. `check` accepts them too, so that it validates the same settings.
#[derive(Debug, Args)]
pub(super) struct Settings {
    #[command(flatten)]
    pub(super) location: LocationArgs,
    /// MQSC script to apply at startup, after the configured scripts; can be repeated
    #[arg(long, value_name = "FILE")]
    mqsc: Vec<PathBuf>,
    /// Continue startup if a script command fails
    #[arg(long)]
    mqsc_continue: bool,
    /// Do not create the DEV.* queues and channels
    #[arg(long)]
    no_dev_objects: bool,
    /// Listen address for MQ clients; port 0 selects a free port [default: 127.0.0.1:1414]
    #[arg(long, value_name = "ADDR")]
    listen_mq: Option<SocketAddr>,
    /// Listen address for devices [default: 127.0.0.1:7414]
    #[arg(long, value_name = "ADDR")]
    listen_devices: Option<SocketAddr>,
    /// Listen address for MQTT devices, such as 127.0.0.1:1883 [default: none]
    #[arg(long, value_name = "ADDR")]
    listen_mqtt: Option<SocketAddr>,
    /// Listen address for HTTP devices and MQTT over WebSocket, such as 127.0.0.1:8080 [default: none]
    #[arg(long, value_name = "ADDR")]
    listen_http: Option<SocketAddr>,
    /// Listen address for the admin API [default: 127.0.0.1:9414]
    #[arg(long, value_name = "ADDR")]
    listen_admin: Option<SocketAddr>,
    /// Allow listening on non-loopback addresses without credentials or TLS
    #[arg(long)]
    insecure: bool,
    /// Log format: text or json [default: text]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<LogFormat>,
}

impl Settings {
    pub(super) fn overrides(&self) -> Overrides {
        Overrides {
            mqsc: self.mqsc.clone(),
            mqsc_continue: self.mqsc_continue,
            no_dev_objects: self.no_dev_objects,
            listen_mq: self.listen_mq,
            listen_devices: self.listen_devices,
            listen_mqtt: self.listen_mqtt,
            listen_http: self.listen_http,
            listen_admin: self.listen_admin,
            log_format: self.log_format,
            insecure: self.insecure,
            ..self.location.overrides()
        }
    }
}

pub(super) fn run(args: &RunArgs, registry: Registry) -> anyhow::Result<()> {
    // Resolve the file once, so that a reload treats a deleted file as an error instead of reverting to the
    // defaults. Ignore the system-wide file, so that a trial run does not open the installed service's store.
    let (file, overrides) = (args.settings.location.without_system_file().file(), args.settings.overrides());
    if let Some(system) = args.settings.location.file().filter(|_| file.is_none()) {
        eprintln!(
            "{PROGRAM}: warning: starting a new gateway in ./mqe-data; to use {}, pass it as --config",
            system.display()
        );
    }
    let config = Config::load(file.as_deref(), &overrides)?;
    super::owner::adopt_file_owner(&config.store.directory, &[]);
    ensure_not_exposed(&config)?;
    telemetry::init_buffered(&config.log)?;
    tracing::info!(program = program::name(), version = program::version(), "starting");
    log_exposure_warnings(&config);
    if let Some(gap) = config.routing_gap() {
        tracing::warn!("{gap}");
    }
    let invocation = Invocation { file, overrides, registry: Arc::new(registry), is_tool: super::is_tool };
    service::run(config, invocation, super::check::ensure_usable)
}

/// Fails if a listener is reachable from other hosts without credentials (or, for the admin listener, without
/// TLS), unless `--insecure` was given.
pub(super) fn ensure_not_exposed(config: &Config) -> anyhow::Result<()> {
    // Without --insecure, an MQ listener that has no users admits only certificates that are named in a
    // channel or CHLAUTH record.
    let takes_certificates =
        config.listener_files(QueueManager::NAME).is_some_and(|files| files.ca.is_some());
    // It therefore refuses every password. A production configuration may start that way, and get users later.
    let needs_no_user =
        takes_certificates || config.queue_manager.require_tls && !config.queue_manager.dev_objects;
    let exposed: Vec<String> = unauthenticated_listeners(config)?
        .iter()
        .filter(|(section, _)| !(needs_no_user && *section == QueueManager::NAME))
        .map(|(section, address)| format!("[{section}] listens on {address}"))
        .collect();
    if exposed.is_empty() || config.insecure {
        return Ok(());
    }
    anyhow::bail!(
        "{}: reachable from other machines without credentials; for MQ clients, add a user with \
         `{PROGRAM} users add USER`, or set tls = true with a client_ca_file; for devices, set [devices] \
         require_token = true and issue tokens with `{PROGRAM} devices enrol`, or set require_certificate = \
         true; for [admin], set tls = true; otherwise listen on a loopback address such as 127.0.0.1, or pass \
         --insecure if the network is trusted",
        exposed.join(", "),
    )
}

fn unauthenticated_listeners(config: &Config) -> anyhow::Result<Vec<(&'static str, SocketAddr)>> {
    let directory = &config.store.directory;
    // A new node of a mirrored gateway gets its users from the database, and is checked again then.
    let is_joining = config.ha.is_on() && !store::mirror::is_replica(directory);
    let has_users = is_joining || !users::read(directory)?.is_empty();
    let mut exposed = config.exposed();
    exposed.retain(|(section, _)| !(has_users && *section == QueueManager::NAME));
    Ok(exposed)
}

/// Describes what `--insecure` exposes.
pub(super) fn insecure_flag_warnings(config: &Config) -> Vec<String> {
    let exposed = unauthenticated_listeners(config).ok().filter(|_| config.insecure).unwrap_or_default();
    let describe = |(section, address)| {
        let risk = match section {
            QueueManager::NAME => "anyone who can reach it can use its channels without a password",
            _ if Config::is_device_listener(section) => {
                "anyone who can reach it can act as a device that has no token"
            }
            _ => "its tokens and responses cross the network in clear text",
        };
        format!("[{section}] listens on non-loopback address {address} because of --insecure: {risk}")
    };
    exposed.into_iter().map(describe).collect()
}

fn log_exposure_warnings(config: &Config) {
    insecure_flag_warnings(config).iter().for_each(|warning| tracing::warn!("{warning}"));
    let mq = (QueueManager::NAME, config.queue_manager.listen, config.queue_manager.tls);
    let devices =
        config.device_listeners().map(|(listener, address)| (listener.section(), address, listener.tls));
    for (section, address, tls) in std::iter::once(mq).chain(devices) {
        if !tls && !address.ip().is_loopback() {
            tracing::warn!(
                "[{section}] listens on {address} without TLS: credentials and messages cross the network in clear text"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exposed_listeners_need_tls_or_insecure_flag() {
        let parse = |keys: [&str; 3]| {
            let text = format!(
                "[tls]\ncert_file = 'c'\nclient_ca_file = 'ca'\n[queue_manager]\nlisten = '0.0.0.0:1'\n{}\n\
                 [devices]\nlisten = '0.0.0.0:2'\n{}\n[admin]\nlisten = '0.0.0.0:3'\n{}",
                keys[0], keys[1], keys[2]
            );
            Config::parse("f.toml".as_ref(), &text).0
        };
        let secured = ["tls = true", "tls = true\nrequire_certificate = true", "tls = true"];
        ensure_not_exposed(&parse(secured)).unwrap();
        for index in 0..3 {
            let mut keys = secured;
            keys[index] = "";
            assert!(ensure_not_exposed(&parse(keys)).is_err(), "{keys:?}");
        }
        assert_eq!(insecure_flag_warnings(&Config { insecure: true, ..parse([""; 3]) }).len(), 3);
    }

    #[test]
    fn public_device_listener_requires_tokens() {
        for (line, starts) in
            [("", false), ("require_token = true", true), ("enrolment_key_file = 'key'", true)]
        {
            for listener in ["listen", "[mqtt]\nlisten", "[http]\nlisten"] {
                let text = format!("[devices]\n{line}\n{listener} = '0.0.0.0:1'");
                assert_eq!(
                    ensure_not_exposed(&Config::parse("f.toml".as_ref(), &text).0).is_ok(),
                    starts,
                    "{text}"
                );
            }
        }
    }
}
