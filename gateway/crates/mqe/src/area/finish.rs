//! Ends a message.

use store::Commit;

use super::Area;
use super::outcome::Outcome;
use super::queue::Entry;

impl Area {
    /// Ends a message that has left its queue.
    pub(super) fn finish(&mut self, number: u32, entry: &Entry, outcome: Outcome, commit: &mut Commit) {
        let Some(device) = self.devices.get_mut(number) else { return };
        device.bytes -= u64::from(entry.length());
        self.bytes -= u64::from(entry.length());
        match outcome.follow_up(entry.requests_report()) {
            Some(report) => {
                self.pending_reports.add(entry.id, entry.location, device.name, report, self.now, commit)
            }
            None => commit.delete(entry.id, entry.location),
        }
        if let Some(counter) = outcome.counter() {
            device.count(counter, 1);
        }
        if let Some(event) = outcome.event() {
            self.history.record(number, entry.id, event);
        }
        if let Some(state) = outcome.copy_state() {
            self.tracking.on_finished(number, entry.id, state, self.history.now_ms, commit);
        }
        self.remove_attempts(number, entry.id, commit);
        self.remove_from_park(number, entry.id, commit);
    }
}
