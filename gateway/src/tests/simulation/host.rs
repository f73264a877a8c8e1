//! A service on a simulated host, with a disk that survives its crashes. It is the real service except for
//! signals, the admin listener and threads.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::feature::Feature;
use super::net::Listener;
use super::operator::Operator;
use super::run::Run;
use super::scenario::service_config;
use super::{context, exits};
use crate::core::DurabilityNotifier;
use crate::core::tests::faulty::{Disk, FaultyStore};
use crate::net;
use crate::service::{Invocation, Service, Sockets, start_core_with_store, undelivered_rule};
use crate::settings::{Config, Overrides};

pub(super) const MQ_PORT: u16 = 1414;
pub(super) const NATIVE_PORT: u16 = 7414;
pub(super) const MQTT_PORT: u16 = 1883;
pub(super) const HTTP_PORT: u16 = 8080;

const QUEUES: &str = "DEFINE QLOCAL(GATE1) USAGE(XMITQ)\nDEFINE QLOCAL(MQE.SYNCQ) DEFPSIST(YES)\nDEFINE QLOCAL(EVENTS)\n\
    DEFINE QLOCAL(REPORTS)\nDEFINE QLOCAL(SALES)\nDEFINE QLOCAL(SENDER.UNITS)\nDEFINE QLOCAL(READER.UNITS)\n";

/// The maximum duration of a sync in milliseconds, and of a slow one. A third of the syncs are slow.
const SYNC_MS_MAX: u64 = 4;
const SLOW_SYNC_MS_MAX: u64 = 300;

#[derive(Debug)]
pub(super) struct Host {
    pub(super) name: &'static str,
    pub(super) run: Arc<Run>,
    pub(super) disk: Arc<Disk>,
    folder: PathBuf,
}

impl Host {
    pub(super) fn new(name: &'static str, run: &Arc<Run>, parent: &Path) -> Self {
        let (folder, disk) = (parent.join(name), Arc::new(Disk::new(DurabilityNotifier::new().0)));
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join("queues.mqsc"), QUEUES).unwrap();
        run.history().watch(name, Arc::clone(&disk));
        let host = Self { name, run: Arc::clone(run), disk, folder };
        host.write_config(Some(0));
        host
    }

    pub(super) fn is_gateway(&self) -> bool {
        self.name == "gateway"
    }

    /// Writes the configuration file with one of the scenario's sets of limits, or with none.
    pub(super) fn write_config(&self, limits: Option<usize>) {
        let text = if self.is_gateway() {
            self.run.scenario.gateway_config(&self.folder, limits)
        } else {
            assert!(self.run.scenario.has(Feature::RemoteSource));
            service_config("HQ", &self.folder) + "[gateway]\nname = 'GATEHQ'\nlocal = false\n"
        };
        std::fs::write(self.config_file(), text).unwrap();
    }

    /// Runs until the host crashes. A service may exit only if its disk fails or is full during a start.
    pub(super) async fn serve(self: Arc<Self>) -> turmoil::Result {
        match self.run_service().await {
            Err(_) if self.disk.has_failed() || self.disk.is_full() => Ok(()),
            outcome => outcome,
        }
    }

    fn config_file(&self) -> PathBuf {
        self.folder.join("service.toml")
    }

    async fn run_service(&self) -> turmoil::Result {
        let [listen_mqtt, listen_http] =
            [MQTT_PORT, HTTP_PORT].map(|port| Some(([127, 0, 0, 1], port).into()));
        let (file, overrides) =
            (self.config_file(), Overrides { listen_mqtt, listen_http, ..Overrides::default() });
        let config = Arc::new(Config::load(Some(&file), &overrides)?);
        let (notifier, durable) = DurabilityNotifier::new();
        let (store, recovered) = FaultyStore::start(&self.disk, Arc::clone(&notifier));
        tokio::spawn(sync(Arc::clone(&self.disk)));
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
            never = operator.run() => match never {},
        }
    }
}

/// Simulates the store's committer.
async fn sync(disk: Arc<Disk>) {
    loop {
        disk.submitted().await;
        loop {
            let longest = if context::random_below(3) == 0 { SLOW_SYNC_MS_MAX } else { SYNC_MS_MAX };
            tokio::time::sleep(context::random_duration(longest)).await;
            if !disk.sync() {
                break;
            }
        }
    }
}
