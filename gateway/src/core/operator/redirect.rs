//! Gives a message that is parked for an unknown device to a known one.

use mq_wire::{QMgrName, QName, ReportOptions};
use mqe::area::{EnqueueError, Intake};
use mqe::{DeviceMessage, DeviceName};
use store::{Commit, Id};

use crate::clock;
use crate::core::event_loop::{Core, Turn};

impl Core {
    /// Stores a parked message for `to` and deletes it, in one unit. Like a retried dead letter, it never follows a newer
    /// version. Returns `false` if it is no longer parked, or is about to end as expired.
    pub(crate) fn redirect_parked(
        &mut self,
        (from, id): (DeviceName, Id),
        (to, message): (DeviceName, DeviceMessage),
        turn: &mut Turn,
    ) -> Result<bool, EnqueueError> {
        if message.to_mq(turn.now.wall_ms).is_none() {
            return Ok(false);
        }
        // A later dead letter must have the new address, and the arrival was reported when the message was parked.
        let mut message = message.with_via(QName::BLANK, QMgrName::BLANK);
        message.descriptor.report.remove(ReportOptions::COA_WITH_FULL_DATA);
        let unit = turn.batch.new_unit();
        let mut commit = Commit { unit: Some(unit), ..Commit::default() };
        let stored = if self.sharding.is_some() {
            self.send_redirect((to, &message), unit, turn);
            Ok(())
        } else {
            self.store_here(to, &message, Intake::Redirect, unit, turn).map(drop)
        };
        let outcome = stored.map(|()| self.area.take_parked(&from, id, &mut commit));
        if outcome == Ok(true) {
            self.area.seal_unit(turn.mqe_now(), unit, &mut commit);
            self.commit_sealed_unit(unit, commit, turn);
        } else {
            self.back_out_unit(unit, turn);
        }
        if let Err(EnqueueError::NotInMemory { device }) = &outcome {
            _ = self.area.ensure_loaded(device);
        }
        outcome
    }

    /// Checks that a device of this gateway would accept a redirected message now.
    pub(crate) fn check_redirect(&self, to: DeviceName, message: &DeviceMessage) -> Result<(), EnqueueError> {
        let now = clock::now();
        let now = mqe::Now { wall_ms: now.wall_ms, instant: now.instant };
        match self.area.plan(now, to, message, Intake::Redirect, None) {
            Ok(_) | Err(EnqueueError::NotInMemory { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
