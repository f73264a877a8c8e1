//! Compares the totals that the core maintains with a recount of the records on its disk.

use std::collections::BTreeMap;

use mqe::area::device_of_owner;
use mqe::outbox::is_outbox;
use store::{Recovered, RecoveredMessage};

use crate::core::event_loop::Core;
use crate::core::turn::Turn;

/// The result of a recount.
#[derive(Debug, Clone, Default)]
pub(crate) struct Recount {
    /// A description of each total that differs from its recount.
    pub(crate) differences: Vec<String>,
    /// The records that count towards the gateway-wide limits.
    pub(crate) limited: Vec<RecoveredMessage>,
    /// The bytes that the core counts towards `total_bytes_max`.
    pub(crate) limited_bytes: u64,
    /// The number of records of devices and outboxes, in any state.
    pub(crate) records: usize,
}

/// Named totals. Those that are zero are left out.
#[derive(Debug, Default)]
struct Totals(BTreeMap<String, u64>);

impl Totals {
    fn add(&mut self, name: String, value: u64) {
        if value > 0 {
            *self.0.entry(name).or_default() += value;
        }
    }

    fn add_usage(&mut self, subject: &str, messages: u64, bytes: u64) {
        self.add(format!("messages of {subject}"), messages);
        self.add(format!("bytes of {subject}"), bytes);
    }
}

impl Core {
    /// Recounts the content of the disk. Returns `None` while the core is ahead of the disk, or has withdrawn copies
    /// that it has yet to delete.
    pub(crate) fn recount(&self, turn: &Turn, read_disk: impl FnOnce() -> Recovered) -> Option<Recount> {
        if !turn.batch.is_empty()
            || self.storage.store.in_flight() > 0
            || self.stores.area.tracking_stats().uncollected > 0
        {
            return None;
        }
        let disk = read_disk();
        let mut recount =
            Recount { limited_bytes: self.stores.area.total_usage().bytes, ..Recount::default() };
        recount.differences.extend(self.stores.area.recount().err().map(|error| error.to_string()));
        let mut counted = Totals::default();
        // The depth of an outbox leaves out its uncommitted entries.
        let prepared =
            disk.prepared.iter().flat_map(|unit| &unit.messages).filter(|record| !is_outbox(record.owner));
        for record in disk.messages.iter().chain(prepared) {
            let bytes = u64::from(record.envelope_length + record.body_length);
            if crate::core::segments::is_segment_owner(record.owner) {
                recount.records += 1;
            } else if is_outbox(record.owner) {
                recount.records += 1;
                counted.add_usage("the outboxes", 1, bytes);
            } else if let Some(number) = device_of_owner(record.owner) {
                recount.records += 1;
                if self.stores.area.pending_report(record.id).is_some() {
                    counted.add(
                        "pending reports".to_owned(),
                        u64::from(!self.stores.area.is_only_kept(record.id)),
                    );
                    continue;
                }
                recount.limited.push(*record);
                self.subjects_of(number).iter().for_each(|subject| counted.add_usage(subject, 1, bytes));
            } else {
                counted.add("messages on queues".to_owned(), 1);
            }
        }
        let mut maintained = self.totals();
        // The disk does not show the puts of a unit of work that is still open.
        if self.stores.queue_manager.queues().any(|queue| queue.uncommitted > 0) {
            maintained.0.remove("messages on queues");
            counted.0.remove("messages on queues");
        }
        for name in maintained.0.keys().chain(counted.0.keys()) {
            let [total, count] = [&maintained, &counted].map(|totals| totals.0.get(name).map_or(0, |n| *n));
            if total != count {
                recount
                    .differences
                    .push(format!("the total of {name} is {total}, but a recount gives {count}"));
            }
        }
        Some(recount)
    }

    /// Returns the subjects whose totals include the messages of a device.
    fn subjects_of(&self, number: u32) -> Vec<String> {
        let mut subjects = vec!["all devices".to_owned()];
        let Some(name) = self.stores.area.name_of(number).filter(|name| !name.is_class()) else {
            return subjects;
        };
        if self.stores.area.device(&name).is_none() {
            subjects.push("the park area".to_owned());
            return subjects;
        }
        subjects.push(name.to_string());
        let classes = self.stores.area.classes();
        subjects.extend(classes.index_of(&name).map(|at| format!("class {}", classes.named[at].name)));
        subjects
    }

    fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        totals.add_usage("all devices", self.stores.area.total_usage().messages, self.stores.area.bytes());
        for device in self.stores.area.devices(None) {
            totals.add_usage(
                &device.name.to_string(),
                (device.waiting + device.in_doubt + device.arriving + device.clearing) as u64,
                device.bytes,
            );
        }
        for (class, usage) in self.stores.area.class_usage() {
            totals.add_usage(&format!("class {}", class.name), usage.messages, usage.bytes);
        }
        let (messages, bytes) = self.stores.area.parked_totals();
        totals.add_usage("the park area", messages, bytes);
        for depth in self.stores.outbox.targets().map(|target| self.stores.outbox.depth(target)) {
            totals.add_usage("the outboxes", depth.messages as u64, depth.bytes);
        }
        totals.add("pending reports".to_owned(), self.stores.area.pending_report_count() as u64);
        totals.add(
            "messages on queues".to_owned(),
            self.stores.queue_manager.queues().map(|queue| queue.depth).sum::<u64>()
                + self.stores.queue_manager.undeleted_expired_count() as u64,
        );
        totals
    }
}
