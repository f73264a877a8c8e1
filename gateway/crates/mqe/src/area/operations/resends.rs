//! Withdraws the messages that were put for an arriving device here, and that repeat one from its previous gateway.

use mq_wire::Reason;
use store::{Batch, Commit, Id};

use crate::area::Area;
use crate::area::messages::{CopyRef, Transaction};
use crate::area::registry::{Recipient, Registry, Role};
use crate::{DeviceMessage, DeviceName};

impl Area {
    /// Sets the function that returns until when a message has keys by which it can be found to be such a resend.
    #[doc(hidden)]
    pub fn set_claim_reader(&mut self, reader: fn(&DeviceMessage) -> Option<u64>) {
        self.messages.set_claim_reader(reader);
    }

    /// Returns whether a device is arriving, and has never been served here.
    #[doc(hidden)]
    pub fn is_arriving_for_first_time(&self, device: &DeviceName) -> bool {
        arriving(&self.registry, device).is_some_and(|owner| !owner.has_connected())
    }

    /// Returns whether a device is arriving, and has messages or versions that have not come with it.
    #[doc(hidden)]
    pub fn may_have_resends(&self, device: &DeviceName) -> bool {
        arriving(&self.registry, device).is_some_and(|owner| {
            let mut waiting = self.messages.mailbox(owner.number).queue.iter();
            self.messages.offloaded().contains(owner.number)
                || waiting.any(|entry| !self.moves.is_incoming(owner.number, entry.id))
                || self.messages.ended_claimants(owner).next().is_some()
        })
    }

    /// Removes a waiting resend. It becomes a dead letter with this reason, unless it is a copy of a group's message. Returns
    /// whether it has removed such a copy. The queue must be loaded.
    #[doc(hidden)]
    pub fn withdraw_resend(
        &mut self,
        device: &DeviceName,
        id: Id,
        reason: Reason,
        batch: &mut Batch,
    ) -> bool {
        let Some(owner) = arriving(&self.registry, device) else { return false };
        let mut tx = Transaction::default();
        let is_copy = self.messages.withdraw_resend(owner, id, reason, &mut tx);
        self.messages.commit(tx, batch);
        is_copy
    }

    /// Returns whether a message that is to be put again is a version which such a resend had replaced.
    #[doc(hidden)]
    pub fn is_returning_spare(&self, id: Id) -> bool {
        self.messages.is_returning_spare(id)
    }

    /// Ends such a version instead: with a refusal as a dead letter, and otherwise as expired. Its pending action changes.
    #[doc(hidden)]
    pub fn end_spare(
        &mut self,
        id: Id,
        message: &DeviceMessage,
        refusal: Option<Reason>,
        commit: &mut Commit,
    ) {
        let mut tx = Transaction::continuing(commit);
        self.messages.end_spare(&self.registry, id, message, refusal, &mut tx);
        *commit = self.messages.save(tx, None);
    }

    /// Keeps the resends that have left the queue from replacing any version. `is_resend` gets the annotation of each candidate.
    #[doc(hidden)]
    pub fn forget_ended_resends(
        &mut self,
        device: &DeviceName,
        is_resend: impl Fn(&str) -> bool,
        batch: &mut Batch,
    ) {
        let Some(owner) = arriving(&self.registry, device) else { return };
        let resends = self.messages.ended_claimants(owner).filter(|(_, annotation)| is_resend(annotation));
        let resends: Vec<CopyRef> = resends.map(|(at, _)| at).collect();
        let mut tx = Transaction::default();
        for at in resends {
            self.messages.forget_resend(owner, at, &mut tx);
        }
        self.messages.commit(tx, batch);
    }
}

fn arriving<'a>(registry: &'a Registry, device: &DeviceName) -> Option<&'a Recipient> {
    registry.find(device).filter(|found| found.role() == Role::Arriving)
}
