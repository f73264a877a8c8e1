//! Verifies messages that the user's application put. The simulator does not know what was put, so it checks
//! what the messages themselves show: the gateway's uid, and a sequence number in a property.

use std::collections::{BTreeMap, BTreeSet};

use mqe::fields::Value;
use mqe_device::Received;
use serde::{Deserialize, Serialize};

use super::content::property_text;
use super::ledger::DeliverySummary;
use super::online::fraction;
use super::plan::Plan;

/// The property with which one message overrides its devices' failure rate.
const FAILURE_RATE_PROPERTY: &str = "sim_failure_rate";

/// The `[devices_only]` section of a scenario.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct ExternalChecks {
    /// The property that numbers the messages of each device and queue.
    pub(super) sequence_property: Option<String>,
    /// The property with a message's creation time, in milliseconds since the Unix epoch.
    pub(super) time_property: Option<String>,
    pub(super) messages_per_device: Option<u64>,
}

/// A received message of the user's application.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ExternalMessage {
    queue: String,
    uid: String,
    /// Whether it came from the device's own store after a crash, and so may have been recorded already.
    is_from_store: bool,
    sequence: Option<u64>,
    /// The creation time, in microseconds since the Unix epoch.
    pub(super) created_us: Option<u64>,
    /// Whether the device has applied it, if it requests a result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) is_applied: Option<bool>,
}

impl ExternalChecks {
    pub(super) fn read(
        &self,
        Received { uid, again, message, .. }: &Received,
        failure_rate: f64,
        seed: u64,
    ) -> ExternalMessage {
        let text = |name| property_text(&message.properties, name);
        let wants_result = message.properties.get("mqe_result") == Some(&Value::Boolean(true))
            || text("mqe_result").is_some_and(|text| text.eq_ignore_ascii_case("true") || text == "1");
        let failure_rate =
            text(FAILURE_RATE_PROPERTY).and_then(|text| text.parse().ok()).unwrap_or(failure_rate);
        let number = |name: &Option<String>| {
            property_text(&message.properties, name.as_ref()?)?.trim().parse::<u64>().ok()
        };
        ExternalMessage {
            queue: message.queue.to_string(),
            // Leave out the store's identity, where the MQTT client keeps its packet id.
            uid: uid.id.to_string(),
            is_from_store: *again,
            sequence: number(&self.sequence_property),
            created_us: number(&self.time_property).map(|ms| ms.saturating_mul(1_000)),
            // A repeated delivery has the same result, and a retry has another uid.
            is_applied: wants_result.then(|| fraction(seed, uid.id.as_u64()) >= failure_rate),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct ExternalLedger {
    devices: BTreeMap<u32, DeviceRecord>,
    pub(super) delivered: u64,
    /// The number of messages without a valid sequence number.
    pub(super) unnumbered: u64,
    /// The numbers of messages that were `applied`, and that `failed`.
    pub(super) results: BTreeMap<String, u64>,
}

#[derive(Debug, Default)]
struct DeviceRecord {
    delivered: u64,
    uids: BTreeSet<String>,
    /// The sequence numbers that have arrived on each queue.
    sequences: BTreeMap<String, BTreeSet<u64>>,
    /// The messages that the gateway delivered again.
    repeated: Vec<String>,
    /// The messages that had the sequence number of another.
    duplicated: Vec<String>,
    reordered: Vec<String>,
}

impl ExternalLedger {
    /// Records an arrival. Returns `true` if it is the message's first.
    pub(super) fn record(&mut self, device: u32, message: ExternalMessage) -> bool {
        let ExternalMessage { queue, uid, is_from_store, sequence, is_applied, .. } = message;
        let record = self.devices.entry(device).or_default();
        let name =
            || format!("{queue}/{}", sequence.map_or_else(|| uid.clone(), |number| number.to_string()));
        if !record.uids.insert(uid.clone()) {
            record.repeated.extend((!is_from_store).then(name));
            return false;
        }
        if let Some(is_applied) = is_applied {
            *self.results.entry(if is_applied { "applied" } else { "failed" }.to_owned()).or_default() += 1;
        }
        if let Some(sequence) = sequence {
            let seen = record.sequences.entry(queue.clone()).or_default();
            if !seen.insert(sequence) {
                record.duplicated.push(name());
                return false;
            }
            record.reordered.extend((seen.last() != Some(&sequence)).then(name));
        }
        record.delivered += 1;
        self.delivered += 1;
        self.unnumbered += u64::from(sequence.is_none());
        true
    }

    pub(super) fn delivered_to(&self, device: u32) -> u64 {
        self.devices.get(&device).map_or(0, |record| record.delivered)
    }

    /// Returns the findings, with gaps as `lost`, and the number of repeats that QoS 1 allowed. Each of `devices`
    /// must have `expected` messages.
    pub(super) fn summarize(
        &self,
        plan: &Plan,
        devices: impl Iterator<Item = u32>,
        expected: u64,
    ) -> (DeliverySummary, u64) {
        let mut summary = DeliverySummary::default();
        let (mut allowed_repeats, empty) = (0, DeviceRecord::default());
        for (device, id) in devices.filter_map(|device| Some((device, plan.device_id(device).ok()?))) {
            let record = self.devices.get(&device).unwrap_or(&empty);
            summary.delivered += record.delivered;
            let name = |rest: &str| format!("down/{id}/{rest}");
            if plan.protocol(device).may_repeat() {
                allowed_repeats += record.repeated.len() as u64;
            } else {
                record.repeated.iter().for_each(|it| summary.duplicated.add(1, name(it)));
            }
            record.duplicated.iter().for_each(|it| summary.duplicated.add(1, name(it)));
            record.reordered.iter().for_each(|it| summary.reordered.add(1, name(it)));
            let mut shortfall = expected.saturating_sub(record.delivered);
            for (queue, seen) in &record.sequences {
                for (before, after) in seen.iter().zip(seen.iter().skip(1)).filter(|(a, b)| **b - **a > 1) {
                    let length = after - before - 1;
                    let last = if length > 1 { format!("-{}", after - 1) } else { String::new() };
                    summary.lost.add(length, name(&format!("{queue}/{}{last}", before + 1)));
                    shortfall = shortfall.saturating_sub(length);
                }
            }
            if shortfall > 0 {
                summary.lost.add(shortfall, name(&format!("{shortfall} fewer than {expected}")));
            }
        }
        (summary, allowed_repeats)
    }
}
