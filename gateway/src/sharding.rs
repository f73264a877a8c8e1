//! The tasks of a hub or member (sharding.md). The core holds the state and the rules, and these tasks only carry requests
//! between the processes. Their one rule is that nothing is sent before it is durable.
//!
//! `client` and `server` are the ends of a link, and `wire` is what they exchange. A member drains its queue at the hub
//! through `source`. For each member, the hub runs `contact`, which sends the topology, and `upstream`, which drains the
//! member's queue.

mod client;
mod contact;
mod lookup;
mod server;
mod source;
mod upstream;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use anyhow::Context;
use mq_wire::{Chars, QName};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub(crate) use client::{CallError, Client};
pub(crate) use source::HubQueue;

use crate::admin::LocalApi;
use crate::core::sharding::{Endpoints, Member, MemberName, Queue, Topology};
use crate::core::{Core, CoreHandle, watch};
use crate::device::{Peer, Peers};
use crate::net::{self, Certificates, IncomingBudget, Listener};
use crate::settings::{Config, DeviceListener, MEMBERS_SOURCE};
use crate::source::{DesiredState, SourceControl, SourceKind};
use crate::supervisor::Supervisor;

/// The delay before a failed call to another member is repeated. It is short, because slots may be waiting for that member.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a start waits for the hub's entries before it serves devices.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);

/// This process's part in a sharded gateway.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) name: MemberName,
    pub(crate) hub: MemberName,
    pub(crate) core: CoreHandle,
    pub(crate) topology: watch::Receiver<Arc<Topology>>,
    /// The hub, as a template for the link to any member.
    template: Peer,
    certificates: Arc<Certificates>,
    incoming: IncomingBudget,
    address_for_devices: String,
    /// The bound address of each device listener, by its name.
    listeners: OnceLock<BTreeMap<String, SocketAddr>>,
    digests: Mutex<BTreeMap<String, String>>,
    /// The listener's task owns the API, because the API's backend owns this.
    api: OnceLock<Weak<LocalApi>>,
    /// Cancelled once the entries that were waiting at the hub have been applied, or the hub has failed to respond.
    caught_up: CancellationToken,
    /// At the hub, the state of the tasks that drain the members' queues.
    pub(crate) upstream: Option<Arc<SourceControl>>,
}

impl Shard {
    /// Returns `None` if the gateway is not sharded.
    pub(crate) fn new(
        config: &Config,
        (core, topology): (CoreHandle, watch::Receiver<Arc<Topology>>),
        certificates: &Arc<Certificates>,
        incoming: &IncomingBudget,
    ) -> anyhow::Result<Option<Arc<Self>>> {
        let Some(template) = hub_as_peer(config)? else { return Ok(None) };
        let queue = QName(Chars::truncated(&Queue::ToHub.name()));
        let upstream = || SourceControl::new(MEMBERS_SOURCE, &queue, SourceKind::Local, DesiredState::Run);
        Ok(Some(Arc::new(Self {
            name: MemberName(template.own_name),
            hub: MemberName(template.name),
            core,
            topology,
            template,
            certificates: Arc::clone(certificates),
            incoming: incoming.clone(),
            address_for_devices: config.sharding.address_for_devices.clone(),
            listeners: OnceLock::new(),
            digests: Mutex::new(crate::ha::member_digests(config)),
            api: OnceLock::new(),
            caught_up: CancellationToken::new(),
            upstream: (!config.is_member()).then(upstream),
        })))
    }

    pub(crate) fn is_hub(&self) -> bool {
        self.name == self.hub
    }

    /// Returns the latest topology, which may not be durable yet.
    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.topology.get())
    }

    /// Waits until the topology differs from this version, or the core has stopped.
    pub(crate) async fn changed_since(&self, version: u64) {
        if self.topology.wait(|topology| (topology.version != version).then_some(())).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Waits briefly for the cancellations, halts and rollbacks that this store has missed. Its devices all connect at once,
    /// and would take their waiting copies first.
    pub(crate) async fn catch_up(&self) {
        if self.core.query(Core::has_tracked_messages).await.unwrap_or(false) {
            _ = tokio::time::timeout(CATCH_UP_MAX, self.caught_up.cancelled()).await;
        }
    }

    /// Returns the digests of the settings that all members should share.
    pub(crate) fn digests(&self) -> BTreeMap<String, String> {
        self.digests.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn on_reload(&self, config: &Config) {
        *self.digests.lock().unwrap_or_else(PoisonError::into_inner) = crate::ha::member_digests(config);
    }

    /// Starts the listener and the tasks. `devices` has the device listeners, with their addresses.
    pub(crate) fn start(
        self: &Arc<Self>,
        (settings, listener): (DeviceListener, Listener),
        devices: &[(DeviceListener, SocketAddr)],
        (api, peers): (LocalApi, Arc<Peers>),
        tasks: &Supervisor,
    ) {
        let api = Arc::new(api);
        self.api.get_or_init(|| Arc::downgrade(&api));
        self.listeners
            .get_or_init(|| devices.iter().map(|(it, address)| (it.name.clone(), *address)).collect());
        let shard = Arc::clone(self);
        let stop = tasks.stopping.clone();
        let serve = move |accepted| {
            let _owned = &api;
            let acceptor = shard.certificates.for_devices(&settings).cloned();
            let link = server::serve(Arc::clone(&shard), acceptor, accepted);
            let stop = stop.clone();
            async move { stop.run_until_cancelled(link).await.unwrap_or_default() }
        };
        let sockets = Arc::new(Semaphore::new(Semaphore::MAX_PERMITS));
        let kind = net::SocketKind::Device;
        let accept =
            net::accept(listener, kind, sockets, tasks.tracker.clone(), tasks.stopping.clone(), serve);
        tasks.spawn("sharding listener", accept);
        tasks.spawn_cancellable("follower of the topology", Arc::clone(self).follow(peers, tasks.clone()));
        if let Some(control) = &self.upstream {
            tasks.spawn_cancellable("source members", upstream::run(Arc::clone(self), Arc::clone(control)));
        }
    }

    /// Keeps the links for moving devices, and the hub's contacts, in line with the members.
    async fn follow(self: Arc<Self>, peers: Arc<Peers>, tasks: Supervisor) {
        let mut contacted = BTreeSet::new();
        loop {
            let topology = self.topology();
            let others = topology.members.iter().filter(|member| member.name != self.name);
            peers.set(others.map(|member| self.peer(member.name, &member.address)).collect());
            for &Member { name, .. } in &topology.members {
                if self.is_hub() && contacted.insert(name) {
                    tasks.spawn_cancellable(
                        format!("contact with {name}"),
                        contact::run(Arc::clone(&self), name),
                    );
                }
            }
            self.changed_since(topology.version).await;
        }
    }

    /// Returns the settings of a link to a member.
    fn peer(&self, name: MemberName, address: &str) -> Peer {
        if name == self.hub { self.template.clone() } else { self.template.for_gateway(name.0, address) }
    }

    fn endpoints(&self) -> Endpoints {
        let listeners = self.listeners.get().cloned().unwrap_or_default();
        Endpoints { host: None, listeners, for_devices: self.address_for_devices.clone() }
    }
}

/// Returns the settings of the link to the hub, and reads its secret. Returns `None` if the gateway is not sharded.
pub(crate) fn hub_as_peer(config: &Config) -> anyhow::Result<Option<Peer>> {
    let sharding = &config.sharding;
    let Some(secret_file) = sharding.secret_file.as_ref().filter(|_| sharding.is_on()) else {
        return Ok(None);
    };
    let names = [sharding.member.unwrap_or(config.gateway.name), config.gateway.name];
    Peer::new(names, &sharding.hub, sharding.tls, secret_file).map(Some).context("[sharding]")
}
