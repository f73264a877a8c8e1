//! The expiry sweep, which ends the waiting messages that have expired (exactly-once.md#gateway-to-device).

use std::time::Instant;

use store::Batch;

use super::Messages;
use super::finish::Taken;
use super::outcome::Outcome;
use super::queue::ExpiredEntries;
use super::transaction::Transaction;
use crate::Now;
use crate::area::registry::{Recipient, Registry};

/// The maximum number of messages deleted, and of devices examined, in one step.
const STEP_MAX: usize = 1_000;
/// The maximum number of messages examined in one step.
const SCANNED_MESSAGES_MAX: usize = 100_000;

impl Messages {
    pub(crate) fn sweep_paused_until(&self) -> Option<Instant> {
        self.expiry.paused_until
    }

    pub(crate) fn resume_sweep(&mut self) {
        self.expiry.paused_until = None;
    }

    /// Runs one step of the expiry sweep. It visits only devices that may have an expired message, and
    /// examines only messages that can expire.
    pub(crate) fn sweep(&mut self, now: Now, registry: &Registry, batch: &mut Batch) {
        self.expiry.detect_clock_jump(now);
        if self.expiry.next > now.instant || self.expiry.paused_until.is_some() {
            return;
        }
        let mut expired = 0;
        let mut devices = 0;
        let mut scanned = 0;
        while let Some(number) = self.expiry.first_due(now.wall_ms) {
            if expired >= STEP_MAX || devices >= STEP_MAX || scanned >= SCANNED_MESSAGES_MAX {
                // More work remains, so continue in the next step.
                self.expiry.work += devices + scanned;
                return;
            }
            devices += 1;
            scanned += self.mailboxes[number].queue.expiring_count();
            let mut tx = Transaction::default();
            expired += self.expire_messages(&registry[number], STEP_MAX - expired, now, &mut tx);
            self.commit(tx, batch);
            #[cfg(test)]
            {
                self.expiry.examined += 1;
            }
        }
        self.expiry.work += devices + scanned;
        self.expiry.end_sweep(now.instant, self.settings.sweep_every);
    }

    /// Catches up with what could not be done while a move held the device's messages.
    pub(crate) fn on_move_ended(&mut self, owner: &Recipient, tx: &mut Transaction) {
        let mailbox = &mut self.mailboxes[owner.number];
        self.expiry.reschedule(owner.number, mailbox, mailbox.queue.next_expiry_ms());
        for id in Vec::from_iter(mailbox.queue.iter().map(|entry| entry.id)) {
            if !self.withdraw_if_obsolete(owner, id, tx) {
                self.recall_if_early(owner, id, tx);
            }
        }
    }

    /// Ends up to `max` of a recipient's expired messages, and returns how many there were.
    pub(crate) fn expire_messages(
        &mut self,
        owner: &Recipient,
        max: usize,
        now: Now,
        tx: &mut Transaction,
    ) -> usize {
        let number = owner.number;
        if owner.is_held() {
            self.expiry.reschedule(number, &mut self.mailboxes[number], None);
            return 0;
        }
        let ExpiredEntries { entries, next_expiry_ms } =
            self.change_queue(number, |queue| queue.take_expired(now.wall_ms, max));
        entries.iter().for_each(|entry| self.finish(Taken::new(owner, *entry), Outcome::Expired, tx));
        let next_ms = next_expiry_ms.into_iter().chain(self.offloaded.poll_expiry(number, now.wall_ms)).min();
        self.expiry.reschedule(number, &mut self.mailboxes[number], next_ms);
        entries.len()
    }
}

#[cfg(test)]
mod tests;
