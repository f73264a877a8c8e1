//! Lets a unit of work get and browse the messages that it has put and not yet committed.
//!
//! An uncommitted put is not in its queue's index. It is inserted there for the duration of one call of its
//! own connection, so that matching, groups and selectors treat it like any other message, and no other
//! connection ever sees it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use mq_wire::GetOptions;
use store::{Batch, Id};

use crate::manager::QueueManager;
use crate::mqi::connection::Unit;
use crate::mqi::get::{GetPlan, SyncpointMode};
use crate::mqi::verb::{CallId, ConnId, Effect, Now};
use crate::queue::extra_attributes::ExtraAttributeTable;
use crate::queue::held::HeldMessage;
use crate::queue::index::{Entry, Key, MatchCriteria};

/// The uncommitted puts of a unit of work, indexed for its own gets.
#[derive(Debug, Default)]
pub(crate) struct UncommittedPutIndex {
    /// The number of the unit's puts that are in `available` or `retrieved`. Most units never need these two
    /// collections, so they are filled on demand.
    indexed: usize,
    /// Puts that the unit has not retrieved, by queue and key.
    available: BTreeMap<(u64, Key), Id>,
    /// Puts that the unit has also retrieved. Their queues count them as uncommitted gets.
    pub(crate) retrieved: BTreeSet<Id>,
}

/// Uncommitted puts that are temporarily in the index of a queue.
#[must_use = "other connections see these messages until `hide_own_puts` is called"]
pub(crate) struct VisiblePuts {
    conn: ConnId,
    queue: u64,
    messages: Vec<(Key, Id)>,
}

impl QueueManager {
    /// Temporarily inserts into the index those of the connection's uncommitted puts that this get or browse
    /// may return. The criteria include the browse cursor.
    pub(crate) fn expose_uncommitted_puts(
        &mut self,
        now: Now,
        conn: ConnId,
        plan: &GetPlan,
        criteria: &MatchCriteria,
    ) -> VisiblePuts {
        let is_reassembled = plan.has_option(GetOptions::COMPLETE_MSG);
        let is_visible = |entry: &Entry, specials: &ExtraAttributeTable| match plan.syncpoint {
            _ if entry.is_expired(now.wall_ms) || specials.pending_due_time(entry, now).is_some() => false,
            // A browse lock outlasts the unit of work, so only committed messages can be locked.
            _ if plan.is_browse() => !plan.has_option(GetOptions::LOCK),
            // The first segment decides whether the whole message is retrieved in the unit, and that segment
            // may be non-persistent.
            SyncpointMode::IfPersistent if is_reassembled => false,
            unit => unit.applies_to(entry.persistent()),
        };
        let after = plan.start_after.filter(|_| !plan.action.is_under_cursor());
        let needs_all = is_reassembled || plan.needs_search() || criteria.group_id.is_some();
        self.expose_matching_puts(conn, plan.queue, (!needs_all).then_some((criteria, after)), is_visible)
    }

    /// Inserts all of the connection's uncommitted puts on a queue, so that its selectors can examine them.
    pub(crate) fn expose_all_uncommitted_puts(&mut self, conn: ConnId, queue: u64) -> VisiblePuts {
        self.expose_matching_puts(conn, queue, None, |_, _| true)
    }

    /// Removes the temporarily inserted puts from the index, and records those that the call has retrieved.
    pub(crate) fn hide_uncommitted_puts(&mut self, VisiblePuts { conn, queue, messages }: VisiblePuts) {
        for (key, id) in messages {
            let Some(local) = self.directory.local_mut(queue) else { return };
            // Selector results and browse marks are kept for the next call.
            if let Some(entry) = local.index.remove(key) {
                local.uncommitted_puts.increment(entry.priority);
            } else if let Some(connection) = self.connections.get_mut(&conn) {
                connection.unit.uncommitted_put_index.available.remove(&(queue, key));
                connection.unit.uncommitted_put_index.retrieved.insert(id);
            }
        }
    }

    /// Undoes the get of a message that the unit has put. Returns `false` for any other message.
    pub(crate) fn undo_get_of_uncommitted_put(&mut self, conn: ConnId, id: Id) -> bool {
        let Some(connection) = self.connections.get_mut(&conn) else { return false };
        let own = &mut connection.unit.uncommitted_put_index;
        let Some(held) = self.held.get(id).filter(|_| own.retrieved.remove(&id)) else { return false };
        own.available.insert((held.queue, held.key), id);
        if let Some(local) = self.directory.local_mut(held.queue) {
            local.uncommitted_gets = local.uncommitted_gets.saturating_sub(1);
            local.uncommitted_puts.increment(held.entry.priority);
            local.selector_caches.values_mut().for_each(|selection| selection.on_insert(held.key));
        }
        true
    }

    /// Undoes the gets of the unit's own puts whose records are still being read, because the unit is about
    /// to end. These gets start again when their read completes.
    pub(crate) fn interrupt_uncommitted_put_reads(
        &mut self,
        now: Now,
        conn: ConnId,
        batch: &mut Batch,
        out: &mut Vec<Effect>,
    ) {
        let Some(connection) = self.connections.get(&conn) else { return };
        let calls = self.pending_reads.range_mut((conn, CallId(0))..=(conn, CallId(u64::MAX)));
        let lists = calls.map(|(_, reading)| &mut reading.ids);
        let affected = lists
            .filter(|ids| ids.iter().any(|id| connection.unit.uncommitted_put_index.retrieved.contains(id)));
        let ids = affected.flat_map(std::mem::take).collect();
        self.requeue_read_messages(now, conn, ids, batch, out);
    }

    /// Prepares the backout of a unit by undoing the gets of its own puts, so that these messages are
    /// discarded like its other puts.
    pub(crate) fn undo_uncommitted_put_gets(&mut self, conn: ConnId) {
        let Some(connection) = self.connections.get(&conn) else { return };
        for id in connection.unit.uncommitted_put_index.retrieved.clone() {
            self.undo_get_of_uncommitted_put(conn, id);
        }
        let own = self.connections.get(&conn).map(|connection| &connection.unit.uncommitted_put_index);
        for (queue, key) in own.into_iter().flat_map(|own| own.available.keys()) {
            // Drops the selector results and browse marks.
            self.directory.local_mut(*queue).and_then(|local| local.remove(*key));
        }
    }

    /// Inserts the connection's uncommitted puts that satisfy `is_visible`. With `first_match`, inserts only
    /// the first match after the given key, so that the cost of a simple get does not depend on the size of
    /// the unit.
    fn expose_matching_puts(
        &mut self,
        conn: ConnId,
        queue: u64,
        first_match: Option<(&MatchCriteria, Option<Key>)>,
        is_visible: impl Fn(&Entry, &ExtraAttributeTable) -> bool,
    ) -> VisiblePuts {
        let mut visible = VisiblePuts { conn, queue, messages: Vec::new() };
        let local = self.directory.local_mut(queue).filter(|local| local.uncommitted_puts.total() > 0);
        let Some((local, connection)) = local.zip(self.connections.get_mut(&conn)) else { return visible };
        let Unit { puts, uncommitted_put_index, .. } = &mut connection.unit;
        let new = puts.iter().skip(uncommitted_put_index.indexed).filter_map(|id| self.held.get(*id));
        uncommitted_put_index.available.extend(new.map(|held| ((held.queue, held.key), held.entry.id)));
        uncommitted_put_index.indexed = puts.len();
        let after = first_match.and_then(|(_, after)| after);
        let start = after.map_or(Included((queue, Key { class: 0, order: 0 })), |key| Excluded((queue, key)));
        for ((_, key), id) in uncommitted_put_index
            .available
            .range((start, Unbounded))
            .take_while(|((put_queue, _), _)| *put_queue == queue)
        {
            let Some(HeldMessage { entry, .. }) = self.held.get(*id) else { continue };
            let is_match = first_match.is_none_or(|(criteria, _)| local.index.matches(criteria, *key, entry));
            if is_match && is_visible(entry, &self.extra_attributes) {
                local.uncommitted_puts.decrement(entry.priority);
                local.index.insert(*key, *entry, self.extra_attributes.for_entry(entry));
                local.marks.on_insert(*key);
                visible.messages.push((*key, *id));
                if first_match.is_some() {
                    break;
                }
            }
        }
        visible
    }
}
