//! The core's connections to the rest of the service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use mq_wire::QMgrName;
use qmgr::RunRequest;
use tokio::sync::{Notify, mpsc};

use super::{Announcer, Bodies, Machinery, OutboxBell, ToChannels};
use crate::audit::Audit;
use crate::supervisor::Supervisor;

/// What connects the core with what is around it.
#[derive(Debug)]
pub(crate) struct Wiring {
    /// The audit trail.
    pub(crate) audit: Audit,
    /// What the store calls out.
    pub(crate) announcer: Arc<Announcer>,
    /// Something has arrived on the gateway's transmission queue.
    pub(crate) arrived: Arc<Notify>,
    /// A retried dead letter has arrived on the re-drive queue.
    pub(crate) redriven: Arc<Notify>,
    /// Supervises the core's helper tasks.
    pub(crate) tasks: Supervisor,
    /// Whether the gateway's transmission queue in the embedded queue manager is drained.
    pub(crate) local: bool,
    /// A command has arrived in a message, or the command server is to start or to stop.
    pub(crate) commands: Arc<Notify>,
    /// Listeners and services that are to start or to stop.
    pub(crate) runs: mpsc::UnboundedSender<RunRequest>,
    /// Message channels that are to start or to stop.
    pub(crate) channels: mpsc::UnboundedSender<ToChannels>,
    /// The budget for bodies that the core itself needs.
    pub(crate) bodies: Bodies,
    /// The names under which the gateway is addressed; the first is its own.
    pub(crate) names: Arc<[QMgrName]>,
    /// What the tasks of the outboxes share with the core, by the names of their sources.
    pub(crate) outboxes: BTreeMap<String, Arc<OutboxBell>>,
    /// Where puts of devices go that name no queue manager, or an unknown one; none is the embedded queue manager.
    pub(crate) device_puts: Option<String>,
    /// Where devices may put.
    pub(crate) device_rights: crate::core::DeviceRights,
    /// Whether the service has begun to serve, and does not stop yet: only then a failed journal is recovered.
    pub(crate) serving: Arc<AtomicBool>,
    /// The lease, if the store is mirrored.
    pub(crate) lease: Option<Arc<store::mirror::Lease>>,
    /// Makes queue manager and area, again after a failure.
    pub(crate) machinery: Arc<dyn Machinery>,
}
