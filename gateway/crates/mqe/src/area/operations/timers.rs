//! Time, and the background work of all parts.

use std::time::Instant;

use store::Batch;

use crate::Now;
use crate::area::Area;
use crate::area::common::AreaEffect;
use crate::area::messages::Transaction;

impl Area {
    /// Sets the current time before a call that does not take it. Delays in a RESUME are measured from this
    /// time.
    pub fn set_time(&mut self, now: Now) {
        self.messages.set_instant(now.instant);
    }

    /// Sets the wall-clock time for the events recorded from now on.
    pub fn set_wall_clock(&mut self, wall_ms: u64) {
        self.messages.set_wall_clock(wall_ms);
    }

    /// Returns when [`Area::handle_timeout`] should be called next.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let now = self.messages.now().instant;
        let times = [
            self.sessions.next_timeout(now),
            self.messages.next_timeout(&self.registry),
            self.groups.next_timeout(&self.registry, &self.messages),
            self.moves.next_check(now),
            self.next_removal_check(),
            self.slot_sweep.due,
        ];
        times.into_iter().flatten().min()
    }

    /// Runs the timers that are due, and one step of each background task.
    pub fn handle_timeout(&mut self, now: Now, batch: &mut Batch, out: &mut Vec<AreaEffect>) {
        self.set_time(now);
        self.exchange().run_timers(now, batch, out);
        self.messages.sweep(now, &self.registry, batch);
        self.messages.continue_purges(&self.registry, batch);
        self.messages.continue_displacing(&self.registry, batch);
        self.continue_removals(now, batch, out);
        self.sweep_slots(now, batch, out);
        self.messages.continue_tracking(now, &self.registry, batch);
        self.groups.advance(&self.registry, &mut self.messages, batch);
        self.groups.check_joins(&mut self.registry, &mut self.messages, batch);
        self.messages.remove_obsolete_marks(batch);
        self.messages.evict_idle_devices(now, &self.registry);
        self.expire_parked(now, batch);
        let mut tx = Transaction::default();
        self.sessions.save_disconnect_times(&mut tx);
        self.moves.check(now, self.sweep_paused_until().is_none(), &mut tx);
        let released = self.groups.request_early_steps(&self.registry, &mut self.messages, &mut tx, out);
        self.messages.commit(tx, batch);
        self.exchange().end_copy_waits(&released, now, batch, out);
        self.messages.emit_due_reports(now.instant, out);
    }

    /// Returns when the sweep resumes, if a clock jump has paused it.
    pub fn sweep_paused_until(&self) -> Option<Instant> {
        self.messages.sweep_paused_until()
    }

    /// Resumes a paused sweep, after an operator has confirmed that the clock is correct.
    pub fn resume_sweep(&mut self) {
        self.messages.resume_sweep();
    }
}
