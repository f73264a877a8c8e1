//! Support for prepared units that are committed or backed out later, as a remote source's batches are.

use bytes::Bytes;
use store::{Commit, Prepare};

use super::pair::{Pair, device_name, message_number};
use crate::DeviceMessage;
use crate::area::EnqueueOutcome;

impl Pair {
    /// Adds a message for device 0 in a prepared unit. If the unit will be backed out, the ledger does not
    /// record the message as offered.
    pub(super) fn prepare(&mut self, message: &DeviceMessage, will_commit: bool) {
        let number = message_number(&message.payload);
        let (unit, accepted, position) = self.turn(|area, now, batch, _| {
            let unit = batch.new_unit();
            let accepted = area.accept(now, &device_name(0), message, unit, batch).unwrap();
            let note = Bytes::from(format!("{number} {will_commit}"));
            area.prepare_unit(unit, batch);
            batch.prepare(Prepare { unit, kills: Vec::new(), note });
            (unit, accepted, batch.position())
        });
        self.prepared.insert(unit, (number, will_commit));
        if let EnqueueOutcome::Stored(uid) = accepted
            && will_commit
        {
            self.ledger.offered(number, uid, message.priority(), device_name(0));
            self.unsynced.push((position, number));
        }
    }

    /// Commits or backs out the oldest prepared unit. Returns `false` if there is none.
    pub(super) fn resolve_prepared(&mut self) -> bool {
        let Some((unit, (_, will_commit))) = self.prepared.pop_first() else { return false };
        self.turn(|area, now, batch, out| {
            if will_commit {
                let mut commit = Commit { unit: Some(unit), ..Commit::default() };
                area.seal_unit(now, unit, &mut commit);
                batch.commit(commit);
                area.on_commit(now, unit, batch, out);
            } else {
                let deletions = area.on_rollback(unit);
                batch.back_out(unit, deletions);
            }
        });
        true
    }
}
