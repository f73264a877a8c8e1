//! A service on a simulated host, with a disk that survives its crashes. It is the real service except for
//! signals, the admin listener and threads.

use std::fmt::Write;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::disk::Disk;
use super::exits;
use super::feature::Feature;
use super::net::Listener;
use super::operator::Operator;
use super::run::Run;
use super::scenario::{SHARDS, service_config};
use crate::core::DurabilityNotifier;
use crate::net;
use crate::service::{Invocation, Service, Sockets, start_core_with_store, undelivered_rule};
use crate::settings::{Config, Overrides};

pub(super) const MQ_PORT: u16 = 1414;
pub(super) const NATIVE_PORT: u16 = 7414;
pub(super) const MQTT_PORT: u16 = 1883;
pub(super) const HTTP_PORT: u16 = 8080;
pub(super) const SHARDING_PORT: u16 = 7415;

const CONFIG_FILE: &str = "service.toml";
const QUEUES: &str = "DEFINE QLOCAL(GATE1) USAGE(XMITQ)\nDEFINE QLOCAL(MQE.SYNCQ) DEFPSIST(YES)\nDEFINE QLOCAL(EVENTS)\n\
    DEFINE QLOCAL(REPORTS)\nDEFINE QLOCAL(SALES)\nDEFINE QLOCAL(SENDER.UNITS)\nDEFINE QLOCAL(READER.UNITS)\n\
    DEFINE QLOCAL(GATE2) USAGE(XMITQ)\nDEFINE QLOCAL(CLOSED) PUT(DISABLED)\n";

#[derive(Debug)]
pub(super) struct Host {
    pub(super) name: &'static str,
    pub(super) run: Arc<Run>,
    pub(super) disk: Arc<Disk>,
    folder: PathBuf,
    /// The address of the other gateway or of the hub, if there is one.
    peer: Option<IpAddr>,
}

impl Host {
    pub(super) fn new(name: &'static str, run: &Arc<Run>, parent: &Path, peer: Option<IpAddr>) -> Self {
        let folder = parent.join(name);
        let disk = Arc::new(Disk::new(run.scenario.segment_bytes));
        std::fs::create_dir(&folder).unwrap();
        // No channel would empty a transmission queue from the second gateway to the first.
        let queues = if name == "east" {
            QUEUES.replace("DEFINE QLOCAL(GATE1) USAGE(XMITQ)\n", "")
        } else {
            QUEUES.to_owned()
        };
        std::fs::write(folder.join("queues.mqsc"), queues).unwrap();
        let secret = folder.join("peer.secret");
        std::fs::write(&secret, "the secret that both simulated gateways share").unwrap();
        std::fs::set_permissions(&secret, PermissionsExt::from_mode(0o600)).unwrap();
        run.history().watch(name, Arc::clone(&disk));
        let host = Self { name, run: Arc::clone(run), disk, folder, peer };
        host.write_config_of(name, Some(0));
        host
    }

    /// Returns whether this is the gateway that the applications address.
    pub(super) fn is_gateway(&self) -> bool {
        self.name == "gateway"
    }

    /// Returns the name of the gateway to which this one can move a device.
    pub(super) fn peer_name(&self) -> Option<&'static str> {
        self.peer
            .filter(|_| self.run.scenario.has(Feature::Moves))
            .map(|_| if self.is_gateway() { "GATE2" } else { "GATE1" })
    }

    /// Returns whether this is the hub or a member of a sharded gateway.
    pub(super) fn is_shard(&self) -> bool {
        self.run.scenario.has(Feature::Sharding) && self.name != "hq"
    }

    /// Writes the configuration file with one of the scenario's sets of limits, or with none. All members get the same.
    pub(super) fn write_config(&self, limits: Option<usize>) {
        let hosts = if self.is_shard() { self.run.scenario.gateway_hosts() } else { vec![self.name] };
        hosts.into_iter().for_each(|host| self.write_config_of(host, limits));
    }

    fn write_config_of(&self, host: &str, limits: Option<usize>) {
        let folder = self.folder.with_file_name(host);
        let mut text = match host {
            "east" => self.run.scenario.peer_config(&folder),
            "hq" => service_config("HQ", &folder) + "[gateway]\nname = 'GATEHQ'\nlocal = false\n",
            _ => self.run.scenario.gateway_config(host != "gateway", &folder, limits),
        };
        if let Some(hub) = self.peer.filter(|_| self.is_shard()) {
            let member = SHARDS[1..].iter().find(|(other, _)| *other == host).map_or("", |(_, name)| name);
            let queue_max = if self.run.scenario.has(Feature::GatewayLimit) { 5 } else { 1_000 };
            writeln!(
                text,
                "[sharding]\nlisten = '127.0.0.1:{SHARDING_PORT}'\nsecret_file = 'peer.secret'\nmember = '{member}'\n\
                 hub = '{hub}:{SHARDING_PORT}'\nqueue_messages_max = {queue_max}\nput_wait = {}",
                self.run.scenario.has(Feature::PutWait)
            )
            .unwrap();
        }
        if let Some((name, address)) = self.peer_name().zip(self.peer) {
            let peer =
                format!("name = '{name}'\naddress = '{address}:{NATIVE_PORT}'\nsecret_file = 'peer.secret'");
            writeln!(text, "[[peer]]\n{peer}").unwrap();
        }
        std::fs::write(folder.join(CONFIG_FILE), text).unwrap();
    }

    /// Runs until the host crashes. A service may exit only if its disk fails or is full during a start.
    pub(super) async fn serve(self: Arc<Self>) -> turmoil::Result {
        match self.run_service().await {
            Err(_) if self.disk.journal.has_failed() || self.disk.is_full() => Ok(()),
            // The disk was full for a command of the startup script, but no longer is.
            Err(error)
                if self.run.scenario.has(Feature::FullDisk) && error.to_string().contains("reason 2071") =>
            {
                Ok(())
            }
            outcome => outcome,
        }
    }

    fn config_file(&self) -> PathBuf {
        self.folder.join(CONFIG_FILE)
    }

    async fn run_service(&self) -> turmoil::Result {
        let [listen_mqtt, listen_http] =
            [MQTT_PORT, HTTP_PORT].map(|port| Some(([127, 0, 0, 1], port).into()));
        let (file, overrides) =
            (self.config_file(), Overrides { listen_mqtt, listen_http, ..Overrides::default() });
        let config = Arc::new(Config::load(Some(&file), &overrides)?);
        let (notifier, durable) = DurabilityNotifier::new();
        let (store, recovered) = self.disk.open(Arc::clone(&notifier))?;
        let (core, parts) = start_core_with_store(
            &config,
            qmgr::ExitNames::default(),
            Box::new(store),
            recovered,
            notifier,
            durable,
            None,
        )
        .await?;
        let registry = Arc::new(exits::registry(&self.run));
        let (chain, rule) = (parts.start_chain(&registry).await?, undelivered_rule(&config, &registry)?);
        let invocation = Invocation { file: Some(file), overrides, registry, is_tool: |_| false };
        let listen = async |port| Listener::bind(port).await.map(net::Listener::Simulated);
        let mut sockets = Sockets { mq: listen(MQ_PORT).await?, devices: Vec::new(), admin: None };
        for (settings, address) in config.device_listeners() {
            sockets.devices.push((settings, listen(address.port()).await?));
        }
        let mut service = Service::new(&config, parts, Arc::new(chain), Arc::new(rule), invocation, sockets)?;
        let core = tokio::spawn(core.serve());
        service.start(&config).await?;
        service.set_serving(true);
        let (admin, tasks) = service.backend_and_supervisor();
        let operator = Operator { host: self, admin };
        tokio::select! {
            biased;
            outcome = core => Err(outcome?.err().map_or_else(|| "the core stopped".into(), Into::into)),
            failure = tasks.failure() => Err(failure.into()),
            never = operator.follow_slots() => match never {},
            never = operator.run() => match never {},
        }
    }
}
