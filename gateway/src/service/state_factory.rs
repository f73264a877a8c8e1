//! Builds the core's state machines, at startup and after each recovery.

use std::collections::BTreeMap;
use std::sync::Arc;

use mq_wire::QMgrName;
use mqe::DeviceName;
use mqe::area::FleetRules;
use mqe::outbox::{Outbox, TargetSettings};
use qmgr::ExitNames;
use store::{Batch, Recovered};

use super::Identity;
use crate::clock::ClockReading;
use crate::core::sharding::Sharding;
use crate::core::{StateFactory, StateMachines};
use crate::device;
use crate::settings::{Config, SourceSection};
use crate::users::Users;

/// Builds the queue manager, the device store and the outbox from the configuration.
#[derive(Debug, Clone)]
pub(super) struct ConfigStateFactory {
    /// The device rules. They are read once, so that a journal recovery does not depend on the key files.
    pub(super) rules: FleetRules,
    pub(super) config: Arc<Config>,
    pub(super) exits: ExitNames,
    pub(super) users: Arc<Users>,
}

impl StateFactory for ConfigStateFactory {
    fn build(
        &self,
        recovered: &Recovered,
        now: ClockReading,
        batch: &mut Batch,
    ) -> anyhow::Result<StateMachines> {
        let config = &self.config;
        let identity = Identity::recover(recovered, config.queue_manager.name, now, batch)?;
        let mut queue_manager = qmgr::QueueManager::new(
            qmgr::Settings {
                dev_objects: config.queue_manager.dev_objects,
                services: config.queue_manager.services,
                adopts_channels: config.queue_manager.adopt_channels,
                exits: self.exits.clone(),
                hash_key: identity.hash_key,
                accounts: Arc::<Users>::clone(&self.users),
                exposed: !config.queue_manager.listen.ip().is_loopback(),
                listener: Some(config.queue_manager.listen),
                insecure: config.insecure,
                ..qmgr::Settings::new(config.queue_manager.name, identity.qmgr_id, config.gateway.name)
            },
            recovered,
            now.into(),
            batch,
        )?;
        let mut seed = [0; 8];
        crate::system::random(&mut seed)?;
        queue_manager.seed_ids(u64::from_be_bytes(seed));
        let mut area =
            device::build_device_store(config, self.rules.clone(), &identity, recovered, now, batch)?;
        let target = |source: &SourceSection| TargetSettings {
            name: config.source_name(source),
            messages_max: source.outbox_messages_max,
            bytes_max: source.outbox_bytes_max,
        };
        let targets: Vec<TargetSettings> = config.sources.iter().map(target).collect();
        let mut outbox = Outbox::new(&targets, recovered, batch)?;
        let now = mqe::Now { wall_ms: now.wall_ms, instant: now.instant };
        let sharding = Sharding::recover(config, recovered, &mut area, &mut outbox, now, batch)?;
        device::add_listed_devices(config, &mut area, batch);
        Ok(StateMachines { queue_manager, area, outbox, identity, sharding })
    }

    fn lists(&self, device: &DeviceName) -> bool {
        self.config
            .devices
            .listed
            .iter()
            .any(|listed| DeviceName::try_from(*listed).is_ok_and(|name| name == *device))
    }

    fn claim_scopes(&self) -> BTreeMap<String, String> {
        let mut scopes = BTreeMap::new();
        for mqe_exits::ExitSection { config, .. } in &self.config.exits {
            if config.kind == mqe_exits::Deduplicate::KIND
                && let Ok(exit) = mqe_exits::Deduplicate::from_data(&config.data)
            {
                scopes.insert(config.display_name().to_owned(), exit.property().to_owned());
            }
        }
        scopes
    }

    fn peer_secrets(&self) -> BTreeMap<QMgrName, Vec<u8>> {
        // The link to the peer reports an unreadable file.
        let secrets = self
            .config
            .peers
            .iter()
            .filter_map(|peer| Some((peer.name, device::peer_secret(&peer.secret_file).ok()?)));
        secrets.collect()
    }
}
