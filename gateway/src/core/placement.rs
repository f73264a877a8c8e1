//! Decides where a message, report or dead letter goes: to this store, a source's outbox, the hub or a member. No other
//! part knows whether this is a single gateway, a hub or a member.

mod accept;
pub(super) mod answers;
mod authorise;
pub(super) mod claims;
pub(super) mod control;
pub(super) mod departures;
mod events;
pub(super) mod explain;
pub(super) mod forward;
pub(super) mod letters;
pub(super) mod order;
pub(super) mod peer_claims;
pub(super) mod permissions;
pub(super) mod redirect;
pub(super) mod resends;
pub(crate) mod sharding;
pub(super) mod sources;
mod spares;
mod transit;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::departures::Departures;
use mq_wire::QMgrName;
use mqe::DeviceName;
use store::UnitId;

use self::permissions::DeviceRights;
use self::sharding::{Sharding, Topology};
use self::sources::OutboxTargets;
use crate::audit::Audit;
use crate::core::placement::order::EntryOrder;
use crate::core::unit::Participant;
use crate::core::unit::readers::OutboxShared;
use crate::core::watch;
use crate::settings::SourceQueues;

/// The configured names, sources and rights by which destinations are resolved.
#[derive(Debug)]
pub(super) struct Addressing {
    /// The names under which the gateway is addressed. The first is its primary name.
    pub(super) names: Arc<[QMgrName]>,
    pub(super) drains_local_queue: bool,
    pub(super) source_queues: SourceQueues,
    pub(super) outboxes: BTreeMap<String, Arc<OutboxShared>>,
    pub(super) default_source: Option<String>,
    pub(super) rights: Arc<DeviceRights>,
}

#[derive(Debug)]
pub(crate) struct Placement {
    addressing: Addressing,
    targets: OutboxTargets,
    pub(super) order: EntryOrder,
    pub(super) departures: Departures,
    /// The members' devices that a hub has looked up for their dead letters.
    found_devices: BTreeSet<DeviceName>,
    /// `None` unless this is the hub or a member of a sharded gateway.
    sharding: Option<Sharding>,
    published: Arc<watch::Sender<Arc<Topology>>>,
    audit: Audit,
}

impl Participant for Placement {
    fn on_unit_ended(&mut self, unit: UnitId, is_committed: bool) {
        self.order.on_unit_ended(unit);
        if let Some(sharding) = &mut self.sharding {
            sharding.on_unit_ended(unit, is_committed);
        }
    }
}

impl Placement {
    pub(super) fn new(
        addressing: Addressing,
        targets: OutboxTargets,
        mut order: EntryOrder,
        departures: Departures,
        sharding: Option<Sharding>,
        published: Arc<watch::Sender<Arc<Topology>>>,
        audit: Audit,
    ) -> Self {
        let starting = addressing.outboxes.iter().filter(|(_, source)| source.auto_start);
        order.expect_sources(starting.map(|(name, _)| name.clone()));
        Self {
            targets: targets.retain_configured(&addressing.outboxes),
            addressing,
            order,
            departures,
            found_devices: BTreeSet::new(),
            sharding,
            published,
            audit,
        }
    }

    pub(super) fn set_rights(&mut self, rights: Arc<DeviceRights>) {
        self.addressing.rights = rights;
    }

    pub(super) fn primary_name(&self) -> QMgrName {
        self.addressing.names.first().copied().unwrap_or_default()
    }

    /// Returns the gateway's aliases, unless its devices move only between members that have them too.
    pub(crate) fn unshared_aliases(&self) -> &[QMgrName] {
        self.addressing.names.get(1..).filter(|_| self.has_whole_fleet()).unwrap_or_default()
    }

    /// Returns whether this store has all devices, groups and copies, so that its own answer is the gateway's.
    pub(crate) fn has_whole_fleet(&self) -> bool {
        self.sharding.is_none()
    }

    /// Returns whether this process holds the messages that wait for their time or their waves.
    pub(super) fn holds_messages(&self) -> bool {
        !self.is_remote_member()
    }

    /// Returns whether this is one of the gateway's names. Messages that match no device are parked under the
    /// first of them.
    pub(super) fn is_gateway_name(&self, device: &DeviceName) -> bool {
        self.addressing.names.contains(&device.queue_manager())
    }
}
