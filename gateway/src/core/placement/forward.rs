//! Takes a device's put to another device, an outbox, the hub or the embedded queue manager.

use mq_wire::{ApplName, ApplType, Chars, MsgId, QMgrName, Reason};
use mqe::area::EnqueueError;
use mqe::result::{DeviceResult, is_result_queue};
use mqe::{DeviceMessage, DeviceName};
use mqe_exits::Stage;
use qmgr::{PutContext, PutIdentity, Rights, TransactionalPut};
use store::Id;

use super::Placement;
use super::resends::{Route, admit_resend};
use super::sharding::Sender;
use crate::core::messages::DevicePutBody;
use crate::core::placement::claims::Stay;
use crate::core::undelivered::letter::DeadLetter;
use crate::core::undelivered::policy::{Custody, Verdict};
use crate::core::undelivered::trail::{set_sender_trail, trail_of};
use crate::core::unit::Unit;
use crate::core::unit::reports::reporter;
use crate::core::unit::stores::Stores;
use crate::refusal::RefusedBy;
use crate::settings::QueueAddress;

/// The result of forwarding a device's message in its unit.
#[derive(Clone, Copy)]
pub(in crate::core) enum Forwarded {
    /// The destination has accepted it. The response must wait for this outbox entry, if any.
    Accepted(Option<Id>),
    /// The device that it is for has refused it.
    DeadLetter(Reason),
}

/// Where a device's put goes.
pub(super) enum PutTarget {
    /// A source's outbox, with the queue manager that the put names there.
    Source(String, QMgrName),
    Device(DeviceName),
    /// The embedded queue manager. If that does not know the name, it may be a new device's.
    Embedded,
    /// The name may be that of a source which has not connected yet.
    Ambiguous,
}

impl Placement {
    /// Authorises a device's message, and forwards it or sends it to the hub.
    ///
    /// Sets `msg_id` if the queue manager
    /// generates one.
    pub(in crate::core) fn route_device_message(
        &mut self,
        device: DeviceName,
        body: &DevicePutBody,
        msg_id: &mut MsgId,
        unit: &mut Unit<'_>,
    ) -> Result<Forwarded, Reason> {
        if is_result_queue(&body.queue) {
            let result = DeviceResult::parse(&body.message.payload).map_err(|_| Reason::FORMAT_ERROR)?;
            let subject = MsgId(body.message.descriptor.correl_id.0);
            return unit
                .stores
                .area
                .accept_result(&device, (subject, result), unit.id)
                .map(|()| Forwarded::Accepted(None))
                .map_err(|error| error.reason());
        }
        let rights = self.authorise_put(device, body, unit.stores)?;
        self.route_with_rights(device, rights, body, msg_id, unit)
    }

    /// Forwards an authorised message, or sends it to the hub.
    pub(in crate::core) fn route_with_rights(
        &mut self,
        device: DeviceName,
        rights: Rights,
        body: &DevicePutBody,
        msg_id: &mut MsgId,
        unit: &mut Unit<'_>,
    ) -> Result<Forwarded, Reason> {
        if self.sharding.is_some() {
            let first_op = unit.turn.batch.ops().len();
            let entry = self.send_put(device, rights, body, unit)?;
            self.watch_claims(&body.message, first_op, Stay::Transit, unit);
            return Ok(Forwarded::Accepted(entry));
        }
        let is_to_device =
            DeviceName::try_from(body.q_mgr).is_ok_and(|target| unit.stores.area.has_device(&target));
        self.forward_device_message(device, rights, body, is_to_device, msg_id, unit)
    }

    /// Returns where a device's put to a queue manager goes. `is_to_device` is whether a device has that name.
    pub(super) fn put_target(&self, q_mgr: QMgrName, is_to_device: bool, stores: &Stores) -> PutTarget {
        if self.addressing.names.contains(&q_mgr) {
            return PutTarget::Embedded;
        }
        if let Some(source) = self.source_for(&q_mgr, stores) {
            return PutTarget::Source(source, QMgrName::BLANK);
        }

        let default = self.addressing.default_source.clone().filter(|_| q_mgr != stores.queue_manager.name());
        // An unknown name that may enrol is treated as a device. MQ resolves any other name.
        let is_device = |name: &DeviceName| is_to_device || self.may_enrol_anywhere(name, stores);
        match self.device_named(q_mgr, stores).filter(is_device) {
            Some(device) if is_to_device || default.is_some() => PutTarget::Device(device),
            None if !q_mgr.is_blank() && self.is_ambiguous(&q_mgr, default.as_deref(), stores) => {
                PutTarget::Ambiguous
            }
            _ => default.map_or(PutTarget::Embedded, |source| PutTarget::Source(source, q_mgr)),
        }
    }

    /// Returns the device that a queue manager's name could stand for. One with the name of this queue manager or the gateway must
    /// not receive their messages.
    fn device_named(&self, q_mgr: QMgrName, stores: &Stores) -> Option<DeviceName> {
        let is_local = q_mgr == stores.queue_manager.name() || self.addressing.names.contains(&q_mgr);
        DeviceName::try_from(q_mgr).ok().filter(|_| !q_mgr.is_blank() && !is_local)
    }

    /// Forwards a device's message to its [`Self::put_target`].
    pub(super) fn forward_device_message(
        &mut self,
        device: DeviceName,
        rights: Rights,
        body: &DevicePutBody,
        is_to_device: bool,
        msg_id: &mut MsgId,
        unit: &mut Unit<'_>,
    ) -> Result<Forwarded, Reason> {
        let DevicePutBody { queue, q_mgr, ref message, .. } = *body;
        match self.put_target(q_mgr, is_to_device, unit.stores) {
            PutTarget::Source(source, q_mgr) => {
                let entry = self.put_into_outbox(&source, &device, q_mgr, message.clone(), unit)?;
                return Ok(Forwarded::Accepted(entry));
            }
            PutTarget::Device(target) => return self.put_to_device(device, &target, message, unit),
            PutTarget::Ambiguous => {
                tracing::warn!(%device, %q_mgr, "put deferred until the queue manager name can be matched to a source");
                return Err(Reason::Q_MGR_QUIESCING);
            }
            PutTarget::Embedded => {}
        }

        message.check_properties_for_mq()?;
        let Some((md, payload)) = message.to_mq_with_properties(unit.turn.now.wall_ms) else {
            // The message expired in transit, so accept it without a put.
            self.free_claims(Some(&trail_of(message, None)), unit);
            return Ok(Forwarded::Accepted(None));
        };

        admit_resend(message, |stores| Route::of_put(queue, q_mgr, stores), unit)
            .map_err(|it| it.reason())?;
        let putter = PutIdentity {
            // Use the authenticated name, never one that the device supplied.
            user: Chars::truncated(device.as_str()),
            appl_name: ApplName::truncated(device.as_str()),
            appl_type: ApplType::USER,
            rights,
            context: PutContext::Default,
        };
        let put = TransactionalPut { queue, q_mgr, md, body: payload };
        let first_op = unit.turn.batch.ops().len();
        match unit.put(&putter, put, message.file.clone()) {
            Ok(generated) => {
                *msg_id = generated;
                self.watch_claims(message, first_op, Stay::Put(QueueAddress { queue, q_mgr }), unit);
                Ok(Forwarded::Accepted(None))
            }
            Err(reason) if trail_of(message, None).is_kept => {
                self.dead_letter_kept(message, Some(device), reason, unit)?;
                Ok(Forwarded::Accepted(None))
            }
            // The name is not a known queue manager, but may be a device that is not enrolled yet.
            Err(Reason::UNKNOWN_REMOTE_Q_MGR) => match self.device_named(q_mgr, unit.stores) {
                Some(target) if self.sharding.is_none() || self.may_enrol_anywhere(&target, unit.stores) => {
                    self.put_to_device(device, &target, message, unit)
                }
                _ => Err(Reason::UNKNOWN_REMOTE_Q_MGR),
            },
            Err(Reason::NOT_AUTHORIZED) => {
                let user = self.rules(&device, unit.stores).user;
                Err(self.not_authorized(device, format!("put to {queue}: user {user} is not authorised")))
            }
            Err(reason) => Err(reason),
        }
    }

    /// Makes a dead letter of a discarded message that its queue at the embedded queue manager has refused to keep.
    pub(super) fn dead_letter_kept(
        &self,
        message: &DeviceMessage,
        sender: Option<DeviceName>,
        reason: Reason,
        unit: &mut Unit<'_>,
    ) -> Result<(), Reason> {
        let q_mgr = unit.stores.queue_manager.name();
        let mut letter = DeadLetter::of_message(message, message.queue, q_mgr, reason, unit.turn.now.wall_ms);
        if let Some(device) = sender {
            letter.set_sender(device, Stage::CheckedPut);
        }
        if let Err(refused) = self.put_dead_letter(letter.clone(), None, unit) {
            self.fall_back(&letter, message.clone(), refused, unit).map_err(|_| reason)?;
        }
        Ok(())
    }

    fn put_to_device(
        &mut self,
        sender: DeviceName,
        target: &DeviceName,
        message: &DeviceMessage,
        unit: &mut Unit<'_>,
    ) -> Result<Forwarded, Reason> {
        let message = &mut message.clone();
        set_sender_trail(message, &sender);
        match self.accept(*target, message, None, Sender::Device(sender), unit) {
            Ok(None) => Ok(Forwarded::Accepted(None)),
            Ok(Some(report)) => {
                self.put_report(Some(target), message.origin_qmgr, &report, unit)?;
                Ok(Forwarded::Accepted(None))
            }
            Err(error) if Custody::Sender.decide(RefusedBy::DeviceStore(&error)) == Verdict::DeadLetter => {
                let dead_letter =
                    DeadLetter::for_device(message, target, error.reason(), unit.turn.now.wall_ms);
                self.put_dead_letter(dead_letter, reporter(target), unit)?;
                self.free_claims(Some(&trail_of(message, None)), unit);
                Ok(Forwarded::DeadLetter(error.reason()))
            }
            // The device is unknown only until the enrolment rate limit admits it.
            Err(EnqueueError::UnknownDevice { .. }) if unit.stores.area.may_enrol(target) => {
                Err(Reason::Q_SPACE_NOT_AVAILABLE)
            }
            // The unit has only this put, and the messages that exits emitted for it.
            Err(full @ (EnqueueError::AllFull { .. } | EnqueueError::TooMany { .. })) => {
                let needed = unit.stores.area.unit_usage(unit.id).with_message(message);
                Err(unit.stores.area.total_limits().check(needed).err().unwrap_or(full).reason())
            }
            Err(undelivered) => Err(undelivered.reason()),
        }
    }
}
