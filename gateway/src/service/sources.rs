//! Builds and starts the tasks that move messages: a listener for each transmission queue, and an outbox for
//! each remote source.

use std::sync::Arc;
use std::time::Duration;

use mq_wire::{Chars, QName};
use mqe::DeviceName;
use mqe_exits::{Chain, Rule};
use qmgr::LockOwner;

use super::CoreParts;
use crate::core::sharding::Queue;
use crate::core::{BatchLimits, CoreHandle, redrive_queue};
use crate::net::Certificates;
use crate::net::IncomingBudget;
use crate::outbox::OutboxTask;
use crate::remote::RemoteSettings;
use crate::settings::{Config, HUB_SOURCE, LOCAL_SOURCE, SourceQueues};
use crate::sharding::{HubQueue, Shard};
use crate::source::{
    DesiredState, Exits, Listener, LocalQueue, REDRIVE_SOURCE, RemoteQueue, SourceControl, SourceKind,
    Sources, UndeliveredHandler, Waiting, sweep_segments,
};
use crate::supervisor::Supervisor;

/// The lock owners of the two local listeners.
const LOCAL_LOCK_OWNER: LockOwner = LockOwner(1);
const REDRIVE_LOCK_OWNER: LockOwner = LockOwner(4);

/// The source and outbox tasks, built but not yet started.
#[derive(Default)]
pub(super) struct SourceTasks {
    local_listeners: Vec<Listener<LocalQueue>>,
    remote_listeners: Vec<Listener<RemoteQueue>>,
    hub_listener: Option<Listener<HubQueue>>,
    outboxes: Vec<(String, OutboxTask)>,
    settings: Vec<Arc<RemoteSettings>>,
    segment_sweep: Option<(CoreHandle, Duration)>,
}

impl SourceTasks {
    /// Returns the tasks and their controls.
    pub(super) fn new(
        config: &Config,
        parts: &CoreParts,
        shard: Option<&Arc<Shard>>,
        chain: &Arc<Chain>,
        rule: &Arc<Rule>,
        incoming: &IncomingBudget,
    ) -> anyhow::Result<(Self, Sources)> {
        let (mut tasks, mut sources) = (Self::default(), Sources::default());
        let (core, store, stop) = (&parts.core, parts.identity.store, &parts.tasks.stopping);
        let gateway = DeviceName::try_from(config.gateway.name)?;
        let hub = shard.and_then(Shard::device_lookup);
        let exits = |redrives| {
            Exits::new(config, Arc::clone(chain), redrives).with_hub(hub.clone()).with_budget(incoming)
        };
        let limits = |messages_max: u32, bytes_max: u64| BatchLimits {
            messages_max: messages_max as usize,
            bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
        };
        let local = |name, queues: SourceQueues, lock_owner, arrived: &Arc<_>| {
            let control = SourceControl::new(name, &queues.main, SourceKind::Local, DesiredState::Run);
            let (q_mgr, bodies) = (config.queue_manager.name, parts.bodies.clone());
            Listener {
                core: core.connection(),
                queue: LocalQueue::new(
                    q_mgr,
                    queues,
                    lock_owner,
                    bodies,
                    Arc::clone(arrived),
                    Arc::clone(&control),
                ),
                control,
                exits: exits(name == REDRIVE_SOURCE),
                waiting: Waiting::default(),
                undelivered: UndeliveredHandler::new(Arc::clone(rule), gateway),
                limits: limits(config.gateway.batch_messages_max, config.gateway.batch_bytes_max),
                stop: stop.clone(),
            }
        };
        if config.gateway.local {
            let listener =
                local(LOCAL_SOURCE, config.source_queues(), LOCAL_LOCK_OWNER, &parts.message_arrived);
            sources.add(Arc::clone(&listener.control));
            tasks.local_listeners.push(listener);
        }
        for section in &config.sources {
            let settings = Arc::new(RemoteSettings::from_config(config, section)?);
            tasks.settings.push(Arc::clone(&settings));
            let desired = if section.start { DesiredState::Run } else { DesiredState::Stop };
            if let (Some(shared), Some(queue)) = (parts.outboxes.get(&settings.name), settings.sync_queue) {
                let control = SourceControl::new(&settings.name, &queue, SourceKind::Outbox, desired);
                sources.add(Arc::clone(&control));
                let outbox = OutboxTask::new(
                    core.connection(),
                    Arc::clone(&settings),
                    store,
                    control,
                    Arc::clone(shared),
                    limits(section.batch_messages_max, section.batch_bytes_max),
                    stop.clone(),
                );
                tasks.outboxes.push((settings.name.clone(), outbox));
            }
            let control = SourceControl::new(&settings.name, &settings.queue, SourceKind::Remote, desired);
            sources.add(Arc::clone(&control));
            tasks.remote_listeners.push(Listener {
                core: core.connection(),
                queue: RemoteQueue::new(settings, store, Arc::clone(&control)),
                control,
                exits: exits(false),
                waiting: Waiting::default(),
                undelivered: UndeliveredHandler::new(Arc::clone(rule), gateway),
                limits: limits(section.batch_messages_max, section.batch_bytes_max),
                stop: stop.clone(),
            });
        }
        if let Some(shard) = shard {
            let queue = QName(Chars::truncated(&Queue::To(shard.name).name()));
            let control = SourceControl::new(HUB_SOURCE, &queue, SourceKind::Local, DesiredState::Run);
            [&control]
                .into_iter()
                .chain(&shard.upstream)
                .for_each(|control| sources.add(Arc::clone(control)));
            tasks.hub_listener = Some(Listener {
                core: core.connection(),
                queue: HubQueue::new(shard, config.queue_manager.name, Arc::clone(&control)),
                control,
                exits: exits(false),
                waiting: Waiting::default(),
                undelivered: UndeliveredHandler::for_hub_source(Arc::clone(rule), gateway),
                // The hub limits a batch.
                limits: limits(u32::MAX, u64::MAX),
                stop: stop.clone(),
            });
        }
        let redrive = local(
            REDRIVE_SOURCE,
            SourceQueues::only(redrive_queue()),
            REDRIVE_LOCK_OWNER,
            &parts.redrive_notify,
        );
        sources.add(Arc::clone(&redrive.control));
        tasks.local_listeners.push(redrive);
        tasks.segment_sweep =
            Some((core.connection(), Duration::from_secs(config.gateway.segment_wait_seconds_max.into())));
        Ok((tasks, sources))
    }

    /// Includes the sources' certificates in reloads and in `status`.
    pub(super) fn watch_certificates(&self, certificates: &Certificates) {
        for settings in &self.settings {
            if let Some(connector) = &settings.connector {
                certificates.watch(format!("[[source]] {}", settings.name), connector.clone());
            }
        }
    }

    pub(super) fn start(self, tasks: &Supervisor) {
        if let Some((core, wait_max)) = self.segment_sweep {
            let local = self.local_listeners.iter().map(|listener| &listener.control);
            let remote = self.remote_listeners.iter().map(|listener| &listener.control);
            let sweep = sweep_segments(core, local.chain(remote).cloned().collect(), wait_max);
            let stop = tasks.stopping.clone();
            tasks.spawn("incomplete messages".to_owned(), async move {
                _ = stop.run_until_cancelled(sweep).await;
            });
        }
        for local in self.local_listeners {
            tasks.spawn(format!("source {}", local.control.name()), local.run());
        }
        for remote in self.remote_listeners {
            tasks.spawn(format!("source {}", remote.control.name()), remote.run());
        }
        if let Some(listener) = self.hub_listener {
            tasks.spawn(format!("source {HUB_SOURCE}"), listener.run());
        }
        for (name, outbox) in self.outboxes {
            tasks.spawn(format!("outbox {name}"), outbox.run());
        }
    }
}
