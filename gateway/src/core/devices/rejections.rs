//! Makes dead letters of the messages that devices reject.

use mq_wire::Reason;
use mqe::{DeviceMessage, DeviceName, Uid};
use store::{BodyRef, Record};

use super::Devices;
use crate::core::bodies::read;
use crate::core::placement::Placement;
use crate::core::turn::Turn;
use crate::core::undelivered::letter::DeadLetter;
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// A message that a device rejected permanently.
#[derive(Debug)]
pub(crate) struct RejectedMessage {
    pub(crate) device: DeviceName,
    pub(crate) uid: Uid,
    pub(crate) reason: Reason,
    pub(crate) record: Record,
}

impl Devices {
    /// Spawns a job that reads a permanently rejected message and returns it to the core as a command.
    pub(super) fn read_rejected_message(&self, device: DeviceName, uid: Uid, body: BodyRef, reason: Reason) {
        self.rejections.spawn("reader of a rejected message", |jobs| async move {
            let _permit = jobs.bodies.acquire_for(&body).await;
            match read(body).await {
                Ok(record) => {
                    jobs.finish(RejectedMessage { device, uid, reason, record }).await;
                }
                Err(error) => tracing::error!(%device, %uid, %error, "cannot read a rejected message"),
            }
        });
    }
}

/// Dead-letters a rejected message and deletes it from the device's queue, in one unit.
pub(in crate::core) fn dead_letter_rejected(
    rejected: RejectedMessage,
    placement: &mut Placement,
    stores: &mut Stores,
    turn: &mut Turn,
) {
    let RejectedMessage { device, uid, reason, record } = rejected;
    let Record { envelope, body, file, .. } = record;
    let message = match DeviceMessage::from_envelope(&envelope, body) {
        Ok(message) => message.with_file(file),
        Err(error) => {
            tracing::error!(%device, %uid, %error, "cannot read a rejected message");
            return;
        }
    };
    let mut unit = Unit::begin(stores, turn);

    let dead_letter = DeadLetter::for_device(&message, &device, reason, unit.turn.now.wall_ms);
    let is_discarded = dead_letter.is_discarded();
    if let Err(reason) =
        placement.dead_letter_to_origin(Some(&device), message.origin_qmgr, dead_letter, &mut unit)
    {
        // The message stays in doubt, and this is retried when the device repeats the rejection.
        tracing::warn!(%device, %uid, %reason, "the dead-letter queue refused a rejected message");
        return unit.back_out(placement);
    }
    let is_rejected = unit.stores.area.finish_reject(
        &device,
        uid,
        &mut unit.record,
        &unit.turn.batch,
        &mut unit.turn.area_effects,
    );
    if is_rejected && is_discarded {
        unit.stores.area.record_discarded_letter(&device, uid.id, reason, &mut unit.record);
    }
    unit.commit_or_back_out(is_rejected, placement);
}
