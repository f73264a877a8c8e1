//! Checks that a service's disk use and limits follow what is live, and that a drained service holds nothing.

use std::collections::BTreeMap;

use store::RecoveredMessage;

use super::history::Event;
use super::host::Host;
use super::run::Status;

/// The bytes that a record needs for its head and its entry in the footer, at most.
const RECORD_OVERHEAD_BYTES: u64 = 88 + 84;
/// The manual's bound on disk use (store.md#live-bytes), as percentages of the live bytes and of a segment.
const DISK_PERCENT_MAX: u64 = 150;
const SEGMENT_PERCENT_MAX: u64 = 250;

/// Describes a resource that a service uses beyond its bound, if any. Upkeep may still release it.
pub(super) fn find_excess(host: &Host, status: &Status) -> Option<String> {
    let Some(recount) = &status.recount else { return Some("the core never rests".to_owned()) };
    let limited = shared_bytes(host, &recount.limited);
    if recount.limited_bytes
        > (limited * DISK_PERCENT_MAX / 100).max(bytes_by_segment(host, &recount.limited))
    {
        return Some(format!(
            "total_bytes_max counts {} bytes, but {limited} are live",
            recount.limited_bytes
        ));
    }
    let content = host.disk.content();
    let key_bytes: usize = content.keyed.iter().map(|(key, value)| key.len() + value.len()).sum();
    let overhead = content.keyed.len() as u64 * RECORD_OVERHEAD_BYTES;
    // Moved devices arrive one at a time, so the copies of a message are spread over the segments.
    let has_moved_slots = host.run.history().entries.iter().any(|entry| entry.event == Event::SlotsMoved);
    let message_bytes = if has_moved_slots { bytes_by_segment } else { shared_bytes };
    let live = message_bytes(host, &content.messages) + key_bytes as u64 + overhead;
    let mut files = host.disk.journal.files();
    files.retain(|(path, _)| path != "journal/reserve");
    let used: u64 = files.iter().map(|(_, bytes)| bytes).sum();
    let bound = (live * DISK_PERCENT_MAX + host.disk.segment_bytes * SEGMENT_PERCENT_MAX) / 100;
    (used > bound)
        .then(|| format!("the store uses {used} bytes for {live} live ones, not at most {bound}\n{files:?}"))
}

/// Describes what a service still holds after a full drain, if anything.
pub(super) fn find_remainder(Status { report, health, recount, .. }: &Status) -> Option<String> {
    let area = &report.area;
    let totals = [
        ("records", recount.as_ref().map_or(0, |recount| recount.records as u64)),
        ("messages", area.messages),
        ("bytes", area.bytes),
        ("messages in doubt", area.in_doubt),
        ("devices with messages", area.devices_with_messages),
        ("offloaded queues", area.evicted_devices),
        ("parked bytes", area.parked_bytes),
        ("waiting puts", area.puts_waiting),
        ("bytes of classes", area.classes.iter().map(|class| class.bytes).sum()),
        ("bytes of outboxes", report.sources.iter().map(|source| source.waiting_bytes).sum()),
        ("withdrawn copies", health.deliveries.uncollected),
        ("incoming bytes", report.incoming.bytes + report.incoming.disk_bytes),
    ];
    totals.iter().find(|(_, total)| *total > 0).map(|(name, total)| format!("it still has {total} {name}"))
}

/// Like [`shared_bytes`], with the data of a message once in each segment, because records cannot share it across segments.
fn bytes_by_segment(host: &Host, records: &[RecoveredMessage]) -> u64 {
    let mut records = records.to_vec();
    records.sort_by_key(|record| record.place.segment);
    let segments = records.chunk_by(|one, other| one.place.segment == other.place.segment);
    segments.map(|records| shared_bytes(host, records)).sum()
}

/// Returns the size of some records, in which the data of each message counts once. That of a kept message counts once in each
/// segment, because its copies are made when they are due.
fn shared_bytes(host: &Host, records: &[RecoveredMessage]) -> u64 {
    let history = host.run.history();
    let mut bodies = BTreeMap::new();
    let mut heads = 0;
    for record in records {
        let number = history.message_in(host.name, record.id);
        let data = number.map_or(0, |number| host.run.scenario.messages[number].data_bytes() as u64);
        let data = data.min(record.body_length.into());
        let is_kept = number.is_some_and(|number| host.run.scenario.messages[number].is_kept());
        bodies.insert((number, data, is_kept.then_some(record.place.segment)), data);
        heads += RECORD_OVERHEAD_BYTES + u64::from(record.envelope_length + record.body_length) - data;
    }
    heads + bodies.values().sum::<u64>()
}
