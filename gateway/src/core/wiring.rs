//! The core's connections to the rest of the service.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use mq_wire::QMgrName;
use mqe_exits::Rule;
use qmgr::RunRequest;
use tokio::sync::{Notify, mpsc};

use crate::audit::Audit;
use crate::core::bodies::BodyBudget;
use crate::core::channels::ChannelStarterRequest;
use crate::core::command::Command;
use crate::core::exit_state::SharedState;
use crate::core::jobs::Jobs;
use crate::core::jobs::SharedChain;
use crate::core::lanes::{Lane, LaneSender};
use crate::core::placement::Addressing;
use crate::core::placement::permissions::DeviceRights;
use crate::core::placement::sharding::Topology;
use crate::core::presence::PresenceSettings;
use crate::core::recovery::StateFactory;
use crate::core::storage::durable::DurabilityNotifier;
use crate::core::unit::readers::OutboxShared;
use crate::core::watch;
use crate::settings::SourceQueues;
use crate::supervisor::Supervisor;

/// The handles and settings that connect the core to other tasks.
#[derive(Debug)]
pub(crate) struct CoreContext {
    pub(crate) audit: Audit,
    /// Publishes the store's notifications.
    pub(crate) notifier: Arc<DurabilityNotifier>,
    /// Notified when a message arrives on the gateway's transmission queue.
    pub(crate) message_arrived: Arc<Notify>,
    /// Notified when a retried dead letter arrives on the re-drive queue.
    pub(crate) redrive_arrived: Arc<Notify>,
    /// Supervises the core's helper tasks.
    pub(crate) tasks: Supervisor,
    /// Whether the gateway's transmission queue in the embedded queue manager is drained.
    pub(crate) drains_local_queue: bool,
    /// That queue, and the further ones that are drained with it.
    pub(crate) source_queues: SourceQueues,
    /// Notified when a command message arrives, or the command server must start or stop.
    pub(crate) commands: Arc<Notify>,
    /// Requests to start or stop listeners and services.
    pub(crate) run_requests: mpsc::UnboundedSender<RunRequest>,
    /// Requests to start or stop message channels.
    pub(crate) channels: mpsc::UnboundedSender<ChannelStarterRequest>,
    /// The memory budget for the core's own body reads.
    pub(crate) bodies: BodyBudget,
    /// The names under which the gateway is addressed. The first is its primary name.
    pub(crate) names: Arc<[QMgrName]>,
    /// The state shared with each outbox task, by source name.
    pub(crate) outboxes: BTreeMap<String, Arc<OutboxShared>>,
    /// The source that takes device puts for a blank or unknown queue manager. `None` means the embedded
    /// queue manager.
    pub(crate) default_source: Option<String>,
    /// The destinations that devices may put to.
    pub(crate) device_rights: Arc<DeviceRights>,
    pub(crate) presence: PresenceSettings,
    /// Whether the service has started and is not yet stopping. A failed journal is recovered only in that
    /// state.
    pub(crate) serving: Arc<AtomicBool>,
    /// The exits for the copies of group messages. `None` in tests of the core alone.
    pub(crate) exits: Option<SharedChain>,
    /// The undelivered rule, once the service has started.
    pub(crate) rule: Arc<OnceLock<Arc<Rule>>>,
    /// The committed state of the exits.
    pub(crate) exit_state: Arc<SharedState>,
    /// The lease, if the store is mirrored.
    pub(crate) lease: Option<Arc<store::mirror::Lease>>,
    /// Publishes the topology of a sharded gateway, which may not be durable yet.
    pub(crate) topology: Arc<watch::Sender<Arc<Topology>>>,
    /// Rebuilds the state machines after a journal failure.
    pub(crate) state_factory: Arc<dyn StateFactory>,
}

impl CoreContext {
    pub(super) fn addressing(&self) -> Addressing {
        Addressing {
            names: Arc::clone(&self.names),
            drains_local_queue: self.drains_local_queue,
            source_queues: self.source_queues.clone(),
            outboxes: self.outboxes.clone(),
            default_source: self.default_source.clone(),
            rights: Arc::clone(&self.device_rights),
        }
    }

    pub(super) fn jobs<T: 'static>(
        &self,
        lanes: &LaneSender<Command>,
        lane: Lane,
        to_command: fn(T) -> Command,
    ) -> Arc<Jobs<T>> {
        Jobs::new(&self.tasks, &self.bodies, lanes, lane, to_command)
    }
}
