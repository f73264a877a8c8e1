//! Gives a message that is parked for an unknown device to a known one.

use mq_wire::{QMgrName, QName, ReportOptions};
use mqe::area::{EnqueueError, Intake};
use mqe::{DeviceMessage, DeviceName};
use store::Id;

use super::Placement;
use super::sharding::member::send_redirect;
use crate::clock;
use crate::core::turn::Turn;
use crate::core::undelivered::trail::{set_trail, trail_of};
use crate::core::unit::Unit;
use crate::core::unit::stores::Stores;

/// Stands for an operator's redirect among the exits that have changed a message.
const REDIRECT: &str = "(park redirect)";

impl Placement {
    /// Stores a parked message for `to` and deletes it, in one unit. Like a retried dead letter, it never follows a newer
    /// version. Returns `false` if it is no longer parked, or is about to end as expired.
    pub(crate) fn redirect_parked(
        &mut self,
        from: DeviceName,
        id: Id,
        to: DeviceName,
        mut message: DeviceMessage,
        stores: &mut Stores,
        turn: &mut Turn,
    ) -> Result<bool, EnqueueError> {
        if message.to_mq(turn.now.wall_ms).is_none() {
            return Ok(false);
        }
        // The arrival was reported when the message was parked.
        message.descriptor.report.remove(ReportOptions::COA_WITH_FULL_DATA);
        let message = readdress(message, from, to);
        let mut unit = Unit::begin(stores, turn);

        let stored = if self.sharding.is_some() {
            send_redirect(from, to, &message, &mut unit);
            Ok(())
        } else {
            self.redirect_claims(message, from, to, &mut unit, |placement, message, unit| {
                placement.store_here(to, message, Intake::Redirect, unit).map(drop)
            })
        };
        let outcome = stored.map(|()| unit.stores.area.take_parked(&from, id, &mut unit.record));
        if outcome == Ok(true) {
            unit.stores.watched.forget(id, &mut unit.record);
        }
        unit.commit_or_back_out(outcome == Ok(true), self);
        if let Err(EnqueueError::NotInMemory { device }) = &outcome {
            _ = stores.area.ensure_loaded(device);
        }
        outcome
    }

    /// Addresses a redirected message to its device's own name, unless its letter would go to a remote queue manager, which may have
    /// no route to that.
    pub(super) fn without_needless_route(
        &self,
        mut message: DeviceMessage,
        stores: &Stores,
    ) -> DeviceMessage {
        if self.source_for(&message.origin_qmgr, stores).is_some()
            && self.addressing.names.contains(&message.via_qmgr)
        {
            return message;
        }
        let mut trail = trail_of(&message, None);
        trail.changed_by.retain(|name| name != REDIRECT);
        set_trail(&mut message, Some(&trail));
        message.with_via(QName::BLANK, QMgrName::BLANK)
    }
}

/// Makes a later dead letter of a redirected message lead to its new device. A hub of version 0.1.14 does not change it further.
fn readdress(mut message: DeviceMessage, from: DeviceName, to: DeviceName) -> DeviceMessage {
    let mut trail = trail_of(&message, None);
    trail.address = None;
    // An exit would send its retry to the old device again.
    trail.changed_by.push(REDIRECT.to_owned());
    set_trail(&mut message, Some(&trail));
    if message.via_qmgr == from.queue_manager() {
        return message.with_via(QName::BLANK, QMgrName::BLANK);
    }

    let as_put = message.via_queue;
    let mut message = message.readdressed(&from, &to);
    if message.via_queue.is_blank() {
        message.via_queue = as_put;
    }
    message
}

/// Checks that a device of this gateway would accept a redirected message now.
pub(crate) fn check_redirect(
    to: DeviceName,
    message: &DeviceMessage,
    stores: &Stores,
) -> Result<(), EnqueueError> {
    let now = clock::now();
    let now = mqe::Now { wall_ms: now.wall_ms, instant: now.instant };
    match stores.area.plan(now, to, message, Intake::Redirect, None) {
        Ok(_) | Err(EnqueueError::NotInMemory { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}
