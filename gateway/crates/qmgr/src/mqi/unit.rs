//! MQCMIT and MQBACK: commits or backs out a unit of work of an application or of the gateway.
//!
//! HARDENBO persists the count of each backout that this process performs. A get that is interrupted by a
//! crash is not counted, because that would cost a record for every get in a unit of work.

use store::{Batch, Commit, Deletion};

use crate::manager::{QueueManager, Response, success_reply};
use crate::mqi::verb::{ConnId, Effect, Now};
use crate::object::key;
use crate::queue::delete_message;
use crate::queue::held::{HeldMessage, UnitMessages};

impl QueueManager {
    pub(crate) fn commit(
        &mut self,
        now: Now,
        conn: ConnId,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Response {
        self.interrupt_uncommitted_put_reads(now, conn, batch, out);
        let Some(connection) = self.connections.get_mut(&conn) else {
            return Response::immediate(success_reply());
        };
        let mut unit = std::mem::take(&mut connection.unit);
        if let Some(id) = unit.id {
            self.undelivered_counters.commit(id);
        }
        if unit.messages() == 0 {
            return Response::immediate(success_reply());
        }
        let mut commit = Commit { unit: unit.id.filter(|_| !unit.puts.is_empty()), ..Commit::default() };
        // A message that the unit has both put and retrieved is stored and deleted by one commit record.
        unit.puts.retain(|id| !unit.uncommitted_put_index.retrieved.contains(id));
        for id in &unit.uncommitted_put_index.retrieved {
            self.triggers.resolve(*id, true);
        }
        let unit = self.held.take_unit(unit);
        self.add_deletions(&unit, &mut commit);
        for held in unit.puts.iter().filter(|held| self.directory.local(held.queue).is_some()) {
            self.extra_attributes.write(&held.entry, &mut commit);
        }
        batch.commit(commit);
        self.apply_committed_unit(now, unit, batch, out);
        Response::deferred(Some(batch.position()), success_reply())
    }

    pub(crate) fn handle_mqback(
        &mut self,
        now: Now,
        conn: ConnId,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) -> Response {
        self.back_out(now, conn, batch, out);
        Response::immediate(success_reply())
    }

    /// Backs out a connection's unit of work. Its puts are discarded, and the messages that it retrieved
    /// return to their queue positions.
    pub(crate) fn back_out(&mut self, now: Now, conn: ConnId, batch: &mut Batch, out: &mut Vec<Effect>) {
        self.interrupt_uncommitted_put_reads(now, conn, batch, out);
        self.undo_uncommitted_put_gets(conn);
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        let mut unit = std::mem::take(&mut connection.unit);
        connection.restore_group_state(std::mem::take(&mut unit.group_snapshots));
        if let Some(id) = unit.id {
            self.undelivered_counters.back_out(id);
        }
        let unit = self.held.take_unit(unit);
        self.discard_puts(&unit, batch);
        self.requeue_backed_out(now, unit.gets, batch, out);
    }

    /// Adds to `commit` the deletions of a committing unit: the messages that it retrieved, and those that it
    /// put to queues that have since been deleted.
    pub(crate) fn add_deletions(&self, unit: &UnitMessages, commit: &mut Commit) {
        for held in &unit.gets {
            delete_message(&held.entry, commit);
        }
        for held in unit.puts.iter().filter(|held| self.directory.local(held.queue).is_none()) {
            delete_message(&held.entry, commit);
        }
    }

    /// Applies a committed unit in memory: drops the messages that it retrieved and makes its puts visible.
    pub(crate) fn apply_committed_unit(
        &mut self,
        now: Now,
        unit: UnitMessages,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let position = batch.position();
        for held in unit.gets {
            self.extra_attributes.remove(&held.entry);
            if let Some(local) = self.directory.local_mut(held.queue) {
                local.uncommitted_gets = local.uncommitted_gets.saturating_sub(1);
                local.last_change_position = position;
            }
        }
        self.make_visible(now, unit.puts, Some(position), batch, out);
    }

    /// Discards the puts of a backed-out unit.
    pub(crate) fn discard_puts(&mut self, unit: &UnitMessages, batch: &mut Batch) {
        for held in &unit.puts {
            self.on_put_backed_out(held.entry.id);
            self.extra_attributes.remove(&held.entry);
            if let Some(local) = self.directory.local_mut(held.queue) {
                local.uncommitted_puts.decrement(held.entry.priority);
            }
        }
        if let (Some(id), false) = (unit.id, unit.puts.is_empty()) {
            let deletion = |held: &HeldMessage| Deletion { id: held.entry.id, place: held.entry.location };
            batch.back_out(id, unit.puts.iter().map(deletion).collect());
        }
    }

    /// Returns retrieved messages to their queue positions and increments their backout counts. The counts of
    /// persistent messages are written first, so that a waiting get that takes one immediately can delete its
    /// count again.
    pub(crate) fn requeue_backed_out(
        &mut self,
        now: Now,
        gets: Vec<HeldMessage>,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let mut commit = Commit::default();
        let mut requeued = Vec::with_capacity(gets.len());
        for mut held in gets {
            let Some(object) = self.directory.get_mut(held.queue) else {
                delete_message(&held.entry, &mut commit);
                self.extra_attributes.remove(&held.entry);
                continue;
            };
            held.entry.backouts = held.entry.backouts.saturating_add(1);
            if held.entry.persistent() && object.attrs.harden_backout {
                commit.set(key::backouts(held.entry.id), held.entry.backouts.to_le_bytes().to_vec());
            }
            if let Some(local) = object.local.as_deref_mut() {
                local.uncommitted_gets = local.uncommitted_gets.saturating_sub(1);
            }
            requeued.push(held);
        }
        batch.commit(commit);
        let enqueued = requeued.into_iter().filter_map(|held| self.enqueue(now, held)).collect();
        self.dispatch_to_waiters(now, enqueued, batch, out);
    }
}
