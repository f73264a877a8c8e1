//! Takes presence events to their queue.

use bytes::Bytes;
use mq_wire::{Mqmd, QMgrName, Reason};
use mqe::outbox::{EntryKind, OutboxEntry};
use mqe::{DeviceMessage, DeviceName};
use qmgr::{PutContext, PutIdentity, Rights, TransactionalPut};
use store::Id;

use super::Placement;
use super::sharding::member::send_to_hub;
use super::sharding::{Queue, Upstream};
use crate::core::presence::ENTRY_BYTES_MAX;
use crate::core::presence::EventSink;
use crate::core::undelivered::letter::to_mq_even_if_expired;
use crate::core::unit::Unit;
use crate::core::unit::puts::gateway_put_identity;
use crate::core::unit::stores::Stores;
use crate::settings::QueueAddress;

impl Placement {
    /// Puts a member's event, unless the outbox for it is half full.
    pub(super) fn put_members_event(
        &self,
        q_mgr: QMgrName,
        event: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        let (source, address) = self.route_event(QueueAddress { queue: event.queue, q_mgr }, unit.stores)?;
        if source.as_ref().is_some_and(|it| {
            unit.stores.outbox.free_entries(it, ENTRY_BYTES_MAX) <= unit.stores.outbox.depth(it).messages
        }) {
            return Err(Reason::Q_FULL);
        }
        let (md, body) = to_mq_even_if_expired(event, unit.turn.now.wall_ms);
        self.put_event(source.as_deref(), address, md, body, unit).map(drop)
    }
}

impl EventSink for Placement {
    fn gateway_name(&self) -> QMgrName {
        self.primary_name()
    }

    fn route_event(
        &self,
        mut address: QueueAddress,
        stores: &Stores,
    ) -> Result<(Option<String>, QueueAddress), Reason> {
        if self.is_remote_member() {
            return Ok((Some(Queue::ToHub.name()), address));
        }
        let q_mgr = address.q_mgr;
        let named = self.source_for(&q_mgr, stores);
        let is_local = q_mgr == stores.queue_manager.name() || self.addressing.names.contains(&q_mgr);
        let default = self.addressing.default_source.clone().filter(|_| !is_local);
        if named.is_some() {
            address.q_mgr = QMgrName::BLANK;
        } else if !q_mgr.is_blank() && self.is_ambiguous(&q_mgr, default.as_deref(), stores) {
            return Err(Reason::Q_MGR_NOT_AVAILABLE);
        }
        Ok((named.or(default), address))
    }

    fn put_event(
        &self,
        source: Option<&str>,
        QueueAddress { queue, q_mgr }: QueueAddress,
        md: Mqmd,
        body: Bytes,
        unit: &mut Unit<'_>,
    ) -> Result<Option<Id>, Reason> {
        let Some(source) = source else {
            let putter = PutIdentity { context: PutContext::Default, ..gateway_put_identity(Rights::Device) };
            return unit.put(&putter, TransactionalPut { queue, q_mgr, md, body }, None).map(|_| None);
        };
        let message = DeviceMessage::from_mq(queue, self.primary_name(), &md, body, unit.turn.now.wall_ms);
        let entry = OutboxEntry { kind: EntryKind::Put, device: None, q_mgr, message };
        if self.is_remote_member() {
            return Ok(send_to_hub(self.events_lane(), &entry, &Upstream::Event, unit));
        }
        // Events are ordered under the gateway's name, so that a full queue holds back no device's puts.
        let owner = DeviceName::try_from(self.primary_name()).ok();
        unit.add_outbox_entry(source, owner.as_ref(), &entry).map(Some)
    }
}
