//! Support for prepared units that are committed or backed out later, as a remote source's batches are.

use bytes::Bytes;
use store::{Commit, Prepare};

use super::pair::{Pair, name, number_of};
use crate::DeviceMessage;
use crate::area::Accepted;

impl Pair {
    /// Adds a message for device 0 in a prepared unit. If the unit will be backed out, the ledger does not
    /// record the message as offered.
    pub(super) fn prepare(&mut self, message: &DeviceMessage, becomes_real: bool) {
        let number = number_of(&message.payload);
        let (unit, accepted, position) = self.turn(|area, now, batch, _| {
            let unit = batch.new_unit();
            let accepted = area.accept(now, &name(0), message, unit, batch).unwrap();
            let note = Bytes::from(format!("{number} {becomes_real}"));
            batch.prepare(Prepare { unit, kills: Vec::new(), note });
            (unit, accepted, batch.position())
        });
        self.prepared.insert(unit, (number, becomes_real));
        if let Accepted::Stored(uid) = accepted
            && becomes_real
        {
            self.ledger.offered(number, uid, message.priority(), name(0));
            self.undurable.push((position, number));
        }
    }

    /// Commits or backs out the oldest prepared unit. Returns `false` if there is none.
    pub(super) fn decide_prepared(&mut self) -> bool {
        let Some((unit, (_, becomes_real))) = self.prepared.pop_first() else { return false };
        self.turn(|area, now, batch, out| {
            if becomes_real {
                let mut commit = Commit { unit: Some(unit), ..Commit::default() };
                area.seal_unit(now, unit, &mut commit);
                batch.commit(commit);
                area.unit_is_real(now, unit, batch, out);
            } else {
                let written = area.unit_dropped(unit);
                batch.back_out(unit, written);
            }
        });
        true
    }
}
