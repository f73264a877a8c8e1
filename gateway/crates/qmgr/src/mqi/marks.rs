//! Browse marks (IBM MQ reference, "MQGMO options"): MQGMO_MARK_BROWSE_HANDLE marks a message for one handle,
//! and MQGMO_MARK_BROWSE_CO_OP for all co-operating handles of a queue.
//!
//! A browse for unmarked messages must not visit every marked one, because the first half million messages of
//! a queue may be marked. Each set therefore keeps a high-water mark, up to which all messages are marked
//! except for a list of exceptions. A search resumes from there.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Instant;

use crate::mqi::verb::ConnId;
use crate::queue::index::{Index, Key};

/// Identifies a handle by its connection and its number on that connection.
pub(crate) type HandleId = (ConnId, i32);

/// The scope of a set of browse marks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MarkScope {
    /// Marks shared by the co-operating handles.
    CoOp,
    /// Marks private to one handle.
    Handle(HandleId),
}

/// The browse marks of one queue.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    sets: BTreeMap<MarkScope, MarkSet>,
    /// Co-operative browse marks, ordered by expiry time.
    by_time: BTreeSet<(Instant, Key)>,
}

#[derive(Debug, Default)]
struct MarkSet {
    marked: BTreeMap<Key, Mark>,
    /// The high-water mark. All messages up to this key are marked, except those in `unmarked`.
    high_water_mark: Option<Key>,
    /// Keys up to `up_to` whose messages are unmarked or have been removed.
    unmarked: BTreeSet<Key>,
}

#[derive(Debug, Clone, Copy)]
struct Mark {
    marked_by: HandleId,
    expires_at: Option<Instant>,
}

impl Marks {
    pub(crate) fn is_empty(&self) -> bool {
        self.sets.is_empty()
    }

    pub(crate) fn is_marked(&self, scope: MarkScope, key: Key) -> bool {
        self.sets.get(&scope).is_some_and(|set| set.marked.contains_key(&key))
    }

    /// Marks a message for `scope`. A co-operative mark may have an expiry time, `expires_at`.
    pub(crate) fn mark(
        &mut self,
        scope: MarkScope,
        key: Key,
        marked_by: HandleId,
        expires_at: Option<Instant>,
    ) {
        let set = self.sets.entry(scope).or_default();
        set.unmarked.remove(&key);
        let before = set.marked.insert(key, Mark { marked_by, expires_at });
        if let Some(expires_at) = before.and_then(|mark| mark.expires_at) {
            self.by_time.remove(&(expires_at, key));
        }
        if let Some(expires_at) = expires_at {
            self.by_time.insert((expires_at, key));
        }
    }

    /// Removes a browse mark. Returns `true` if it existed.
    pub(crate) fn unmark(&mut self, scope: MarkScope, key: Key) -> bool {
        let Some(set) = self.sets.get_mut(&scope) else { return false };
        let Some(mark) = set.marked.remove(&key) else { return false };
        if let Some(expires_at) = mark.expires_at {
            self.by_time.remove(&(expires_at, key));
        }
        if set.high_water_mark.is_some_and(|up_to| key <= up_to) {
            set.unmarked.insert(key);
        }
        if set.marked.is_empty() {
            self.sets.remove(&scope);
        }
        true
    }

    /// Records that a message was inserted at `key`.
    pub(crate) fn on_insert(&mut self, key: Key) {
        for set in self.sets.values_mut() {
            if set.high_water_mark.is_some_and(|up_to| key <= up_to) && !set.marked.contains_key(&key) {
                set.unmarked.insert(key);
            }
        }
    }

    /// Drops the browse marks of the message that was removed from `key`.
    pub(crate) fn on_remove(&mut self, key: Key) {
        let by_time = &mut self.by_time;
        self.sets.retain(|_, set| {
            set.unmarked.remove(&key);
            if let Some(expires_at) = set.marked.remove(&key).and_then(|mark| mark.expires_at) {
                by_time.remove(&(expires_at, key));
            }
            !set.marked.is_empty()
        });
    }

    /// Removes the marks of a closed handle, including the co-operative marks that it made. Returns the keys
    /// of those co-operative marks.
    pub(crate) fn close(&mut self, handle_id: HandleId) -> Vec<Key> {
        self.sets.remove(&MarkScope::Handle(handle_id));
        let made_by_handle = |(key, mark): (&Key, &Mark)| (mark.marked_by == handle_id).then_some(*key);
        let co_op = self.sets.get(&MarkScope::CoOp);
        let keys: Vec<Key> =
            co_op.map(|set| set.marked.iter().filter_map(made_by_handle).collect()).unwrap_or_default();
        keys.iter().for_each(|key| _ = self.unmark(MarkScope::CoOp, *key));
        keys
    }

    /// Returns the earliest expiry time of any browse mark.
    pub(crate) fn next_expiry(&self) -> Option<Instant> {
        self.by_time.first().map(|(expires_at, _)| *expires_at)
    }

    /// Removes the expired browse marks and returns their keys.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<Key> {
        let expired: Vec<Key> = self
            .by_time
            .iter()
            .take_while(|(expires_at, _)| *expires_at <= now)
            .map(|(_, key)| *key)
            .collect();
        expired.iter().for_each(|key| _ = self.unmark(MarkScope::CoOp, *key));
        expired
    }

    /// If the message at `key` is marked for any of `scopes`, returns the key after which to resume the
    /// search. Returns `None` otherwise.
    pub(crate) fn skip_marked(&mut self, scopes: &[MarkScope], index: &Index, key: Key) -> Option<Key> {
        let mut resume_after = None;
        for scope in scopes {
            let Some(set) = self.sets.get_mut(scope) else { continue };
            if set.marked.contains_key(&key) {
                resume_after = resume_after.max(Some(set.resume_key(index, key)));
            }
        }
        resume_after
    }
}

impl MarkSet {
    /// Returns the key after which to search for the next unmarked message. The message at `key` must be
    /// marked.
    fn resume_key(&mut self, index: &Index, key: Key) -> Key {
        match self.high_water_mark {
            Some(up_to) if key <= up_to => {
                let next_unmarked = self.unmarked.range((Excluded(key), Unbounded)).next();
                next_unmarked
                    .and_then(|next_unmarked| next_unmarked.predecessor())
                    .map_or(up_to, |next_unmarked| next_unmarked.min(up_to))
                    .max(key)
            }
            up_to => {
                let next = index.iter_after(up_to).next().map(|(next, _)| next);
                if next == Some(key) {
                    self.high_water_mark = Some(key);
                }
                key
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::queue::index::tests::entry;

    fn key(order: u64) -> Key {
        Key { class: 9, order }
    }

    const HANDLE: HandleId = (ConnId(1), 1);
    const HANDLE_SCOPE: MarkScope = MarkScope::Handle(HANDLE);

    fn queue(messages: u64) -> Index {
        let mut index = Index::default();
        (1..=messages).for_each(|order| index.insert(key(order), entry(order, [0; 2], 0), None));
        index
    }

    /// Returns the first unmarked message and the number of steps taken to find it.
    fn first_unmarked(marks: &mut Marks, index: &Index, scopes: &[MarkScope]) -> (Option<u64>, usize) {
        let (mut after, mut steps) = (None, 0);
        while let Some((key, _)) = index.iter_after(after).next() {
            steps += 1;
            match marks.skip_marked(scopes, index, key) {
                None => return (Some(key.order), steps),
                Some(resume_after) => after = Some(resume_after),
            }
        }
        (None, steps)
    }

    #[test]
    fn marked_messages_are_not_rescanned() {
        let (mut marks, index) = (Marks::default(), queue(10_000));
        let mut steps = 0;
        for order in 1..=10_000 {
            let (found, search_steps) = first_unmarked(&mut marks, &index, &[HANDLE_SCOPE]);
            assert_eq!(found, Some(order));
            steps += search_steps;
            marks.mark(HANDLE_SCOPE, key(order), HANDLE, None);
        }
        assert!(steps <= 30_000, "{steps}");
        assert_eq!(first_unmarked(&mut marks, &index, &[HANDLE_SCOPE]).0, None);
        assert_eq!(first_unmarked(&mut marks, &index, &[MarkScope::CoOp]).0, Some(1));
        assert!(marks.unmark(HANDLE_SCOPE, key(5_000)) && !marks.unmark(HANDLE_SCOPE, key(5_000)));
        assert_eq!(first_unmarked(&mut marks, &index, &[HANDLE_SCOPE]), (Some(5_000), 2));
    }

    #[test]
    fn reinserted_message_is_unmarked() {
        let (mut marks, mut index) = (Marks::default(), queue(10));
        for order in [1, 2, 3, 4] {
            marks.mark(HANDLE_SCOPE, key(order), HANDLE, None);
            first_unmarked(&mut marks, &index, &[HANDLE_SCOPE]);
        }
        index.remove(key(2));
        marks.on_remove(key(2));
        assert_eq!(first_unmarked(&mut marks, &index, &[HANDLE_SCOPE]).0, Some(5));
        index.insert(key(2), entry(2, [0; 2], 0), None);
        marks.on_insert(key(2));
        assert_eq!(first_unmarked(&mut marks, &index, &[HANDLE_SCOPE]).0, Some(2));
    }

    #[test]
    fn timeout_or_close_clears_co_op_marks() {
        let (mut marks, index, start) = (Marks::default(), queue(4), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        marks.mark(MarkScope::CoOp, key(1), HANDLE, Some(at(5)));
        marks.mark(MarkScope::CoOp, key(2), (ConnId(1), 2), Some(at(9)));
        marks.mark(HANDLE_SCOPE, key(3), HANDLE, None);
        assert_eq!(first_unmarked(&mut marks, &index, &[HANDLE_SCOPE, MarkScope::CoOp]).0, Some(4));
        assert_eq!((marks.next_expiry(), marks.expire(at(4))), (Some(at(5)), vec![]));
        assert_eq!(marks.expire(at(5)), [key(1)]);
        assert_eq!(first_unmarked(&mut marks, &index, &[HANDLE_SCOPE, MarkScope::CoOp]).0, Some(1));
        assert_eq!(marks.close((ConnId(1), 2)), [key(2)]);
        assert_eq!(marks.close(HANDLE), []);
        assert!(marks.is_empty() && marks.by_time.is_empty());
    }
}
