//! Gets with a selector. Properties are not in memory, so a get that reaches an unexamined message waits for
//! a *scan*: the caller reads a bounded number of messages outside the core, evaluates the selectors and
//! returns the results.
//!
//! A queue has one scan at a time, shared by all its waiting gets, so a new message is read once however many
//! selectors wait for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mq_wire::{Coding, Mqmd, Reader};
use store::{Batch, Id, Location};

use crate::manager::QueueManager;
use crate::mqi::get::GetPlan;
use crate::mqi::marks::HandleId;
use crate::mqi::verb::{Effect, Now};
use crate::queue::LocalQueue;
use crate::queue::index::Key;
use crate::selector::{Fields, MessageSelector};

/// The target number of messages in one scan. Each handle gets an equal share, but at least [`SHARE_MIN`], so
/// a scan for many handles can be larger.
const MESSAGES_MAX: usize = 512;
const SHARE_MIN: usize = 8;

/// A set of messages to read and evaluate. It must be passed back to [`QueueManager::scanned`], even if
/// reading fails.
#[derive(Debug)]
pub struct SelectorScan {
    queue: u64,
    messages: Vec<ScannedMessage>,
}

/// A message of a [`SelectorScan`].
#[derive(Debug)]
pub struct ScannedMessage {
    /// The message's id in the store.
    pub id: Id,
    /// The location of the message's record.
    pub place: Location,
    /// The length of the body in bytes.
    pub body_length: u32,
    key: Key,
    backouts: u16,
    /// The handles that requested this message, each with its selector and result.
    selectors: Vec<(HandleId, Arc<MessageSelector>, bool)>,
}

impl SelectorScan {
    /// Returns the messages in queue order. A message that is not evaluated matches no selector.
    pub fn messages(&mut self) -> &mut [ScannedMessage] {
        &mut self.messages
    }
}

impl ScannedMessage {
    /// Evaluates the selectors on the message's record.
    pub fn evaluate(&mut self, envelope: &[u8], body: &[u8]) {
        let Ok(md) = Mqmd::decode(&mut Reader::new(envelope, Coding::NATIVE)) else { return };
        let fields = Fields::new(Mqmd { backout_count: self.backouts.into(), ..md }, body);
        for (_, selector, matches) in &mut self.selectors {
            *matches = selector.matches(&fields);
        }
    }
}

/// The pending and running scans of all queues.
#[derive(Debug, Default)]
pub(crate) struct ScanScheduler {
    /// The handles that need a scan, by queue.
    pending: BTreeMap<u64, BTreeSet<HandleId>>,
    running: BTreeSet<u64>,
}

impl ScanScheduler {
    pub(crate) fn request(&mut self, queue: u64, handle_id: HandleId) {
        self.pending.entry(queue).or_default().insert(handle_id);
    }
}

/// The result of searching for a message.
pub(crate) enum SearchResult {
    Found(Key),
    Nothing,
    /// The next candidate has not been examined.
    NeedsScan,
}

impl LocalQueue {
    /// Finds the first message that matches the plan and the handle's selector, skipping those that the
    /// selector has rejected.
    ///
    /// Unexamined messages that are newer than the plan are skipped at first. Otherwise a steady stream of
    /// them would keep the get from ever finishing.
    pub(crate) fn select(
        &mut self,
        handle_id: HandleId,
        plan: &GetPlan,
        wall_ms: u64,
        expired: &mut Vec<Key>,
    ) -> SearchResult {
        let (mut after, mut has_skipped) = (plan.start_after, false);
        while let Some(key) = self.find(&plan.criteria, &plan.skip_mark_scopes, after, wall_ms, expired) {
            let (Some(selection), Some(horizon)) = (self.selector_caches.get(&handle_id), plan.max_scan_id)
            else {
                return SearchResult::Found(key);
            };
            let possible = selection.next_possible_match(key);
            if possible.key != key {
                after = possible.key.predecessor();
            } else if possible.is_match {
                return SearchResult::Found(key);
            } else if self.index.get(key).is_some_and(|entry| entry.id <= horizon) {
                return SearchResult::NeedsScan;
            } else {
                (after, has_skipped) = (Some(Key { order: u64::MAX, ..key }), true);
            }
        }
        if has_skipped && plan.should_wait() { SearchResult::NeedsScan } else { SearchResult::Nothing }
    }

    /// Adds up to `count` messages that the handle's selector has not examined.
    fn add_to_scan(
        &mut self,
        handle_id: HandleId,
        count: usize,
        messages: &mut BTreeMap<Key, ScannedMessage>,
    ) {
        let Some(selection) = self.selector_caches.get_mut(&handle_id) else { return };
        for key in selection.next_to_scan(&mut self.index, count) {
            let Some(entry) = self.index.get(key) else { continue };
            let message = messages.entry(key).or_insert_with(|| ScannedMessage {
                id: entry.id,
                place: entry.location,
                body_length: entry.body_length,
                key,
                backouts: entry.backouts,
                selectors: Vec::new(),
            });
            message.selectors.push((handle_id, Arc::clone(&selection.selector), false));
        }
    }
}

impl QueueManager {
    /// Returns the next scan that the caller must run. Call this until it returns `None`, whenever the
    /// messages put so far can be read.
    pub fn next_scan(&mut self) -> Option<SelectorScan> {
        loop {
            let ScanScheduler { pending, running } = &mut self.scans;
            let queue = *pending.keys().find(|queue| !running.contains(queue))?;
            let handles = pending.remove(&queue)?;
            if self.directory.local(queue).is_none() {
                continue;
            }
            let share = (MESSAGES_MAX / handles.len()).max(SHARE_MIN);
            let mut messages = BTreeMap::new();
            for handle_id in handles {
                let own_puts = self.expose_all_uncommitted_puts(handle_id.0, queue);
                if let Some(local) = self.directory.local_mut(queue) {
                    local.add_to_scan(handle_id, share, &mut messages);
                }
                self.hide_uncommitted_puts(own_puts);
            }
            // Even an empty scan runs, because the waiting gets resume only when a scan completes.
            self.scans.running.insert(queue);
            return Some(SelectorScan { queue, messages: messages.into_values().collect() });
        }
    }

    /// Records the results of a scan, and continues the gets that waited for one.
    pub fn scanned(&mut self, now: Now, scan: SelectorScan, batch: &mut Batch, out: &mut Vec<Effect>) {
        let SelectorScan { queue, messages } = scan;
        self.scans.running.remove(&queue);
        let Some(local) = self.directory.local_mut(queue) else { return };
        for ScannedMessage { key, selectors, .. } in messages {
            for (handle_id, _, matches) in selectors {
                if let Some(selection) = local.selector_caches.get_mut(&handle_id) {
                    selection.record_result(key, matches);
                }
            }
        }
        for turn in local.waiting.take_awaiting_scan() {
            self.wake(now, queue, turn, None, batch, out);
        }
        self.finish_step(now, batch, out);
    }
}
