//! Counters of calls and messages for statistics and accounting, and their PCF form (IBM MQ reference, "Queue
//! statistics message data" and the adjacent topics).

use mq_wire::pcf::{Parameter, ParameterId, ParameterValue};

/// The length of the lists that are indexed by object type (MQOT), up to and including topics.
const TYPES: usize = 9;

/// The call and message counters for one scope: the queue manager, a connection, a queue, or a connection's
/// use of a queue.
#[derive(Debug, Clone, Default)]
pub(crate) struct CallCounters {
    pub(crate) opens: ObjectCounts,
    pub(crate) closes: ObjectCounts,
    pub(crate) inquires: ObjectCounts,
    pub(crate) sets: ObjectCounts,
    pub(crate) puts: MessageCounts,
    pub(crate) put1s: MessageCounts,
    pub(crate) gets: MessageCounts,
    pub(crate) browses: MessageCounts,
    pub(crate) commits: i32,
    pub(crate) back_outs: i32,
}

/// Call counts by object type.
#[derive(Debug, Clone, Default)]
pub(crate) struct ObjectCounts {
    succeeded: [i32; TYPES],
    failed: [i32; TYPES],
}

impl ObjectCounts {
    pub(crate) fn count(&mut self, object_type: usize, succeeded: bool) {
        let counts = if succeeded { &mut self.succeeded } else { &mut self.failed };
        if let Some(count) = counts.get_mut(object_type) {
            *count = count.saturating_add(1);
        }
    }

    fn sum(&self) -> i32 {
        self.succeeded.iter().sum()
    }
}

/// Message counters. Index 0 is for non-persistent messages, and index 1 for persistent ones.
#[derive(Debug, Clone, Default)]
pub(crate) struct MessageCounts {
    succeeded: [i32; 2],
    failed: i32,
    bytes: [i64; 2],
    min_bytes: [i32; 2],
    max_bytes: [i32; 2],
}

impl MessageCounts {
    pub(crate) fn count(&mut self, persistent: bool, bytes: u32) {
        let (at, length) = (usize::from(persistent), i32::try_from(bytes).unwrap_or(i32::MAX));
        self.min_bytes[at] = if self.succeeded[at] == 0 { length } else { self.min_bytes[at].min(length) };
        self.max_bytes[at] = self.max_bytes[at].max(length);
        self.succeeded[at] = self.succeeded[at].saturating_add(1);
        self.bytes[at] = self.bytes[at].saturating_add(i64::from(bytes));
    }

    pub(crate) fn fail(&mut self) {
        self.failed = self.failed.saturating_add(1);
    }
}

fn bytes(id: ParameterId, bytes: [i64; 2]) -> Parameter {
    Parameter { id, value: ParameterValue::Int64List(bytes.to_vec()) }
}

fn sum(one: [i64; 2], other: [i64; 2]) -> [i64; 2] {
    [one[0].saturating_add(other[0]), one[1].saturating_add(other[1])]
}

impl CallCounters {
    /// Returns the parameters for MQI statistics and MQI accounting messages.
    pub(crate) fn mqi_parameters(&self) -> Vec<Parameter> {
        use ParameterId as P;
        let by_type = |id, counts: &[i32; TYPES]| Parameter::ints(id, &counts[..]);
        vec![
            by_type(P::IAMO_OPENS, &self.opens.succeeded),
            by_type(P::IAMO_OPENS_FAILED, &self.opens.failed),
            by_type(P::IAMO_CLOSES, &self.closes.succeeded),
            by_type(P::IAMO_CLOSES_FAILED, &self.closes.failed),
            by_type(P::IAMO_INQS, &self.inquires.succeeded),
            by_type(P::IAMO_INQS_FAILED, &self.inquires.failed),
            by_type(P::IAMO_SETS, &self.sets.succeeded),
            by_type(P::IAMO_SETS_FAILED, &self.sets.failed),
            Parameter::ints(P::IAMO_PUTS, self.puts.succeeded),
            Parameter::int(P::IAMO_PUTS_FAILED, self.puts.failed),
            Parameter::ints(P::IAMO_PUT1S, self.put1s.succeeded),
            Parameter::int(P::IAMO_PUT1S_FAILED, self.put1s.failed),
            bytes(P::IAMO64_PUT_BYTES, sum(self.puts.bytes, self.put1s.bytes)),
            Parameter::ints(P::IAMO_GETS, self.gets.succeeded),
            Parameter::int(P::IAMO_GETS_FAILED, self.gets.failed),
            bytes(P::IAMO64_GET_BYTES, self.gets.bytes),
            Parameter::ints(P::IAMO_BROWSES, self.browses.succeeded),
            Parameter::int(P::IAMO_BROWSES_FAILED, self.browses.failed),
            bytes(P::IAMO64_BROWSE_BYTES, self.browses.bytes),
            Parameter::int(P::IAMO_COMMITS, self.commits),
            Parameter::int(P::IAMO_COMMITS_FAILED, 0),
            Parameter::int(P::IAMO_BACKOUTS, self.back_outs),
        ]
    }

    /// Returns the parameters for queue statistics and queue accounting messages.
    pub(crate) fn queue_parameters(&self) -> Vec<Parameter> {
        use ParameterId as P;
        vec![
            Parameter::int(P::IAMO_OPENS, self.opens.sum()),
            Parameter::int(P::IAMO_CLOSES, self.closes.sum()),
            Parameter::ints(P::IAMO_PUTS, self.puts.succeeded),
            Parameter::int(P::IAMO_PUTS_FAILED, self.puts.failed),
            Parameter::ints(P::IAMO_PUT1S, self.put1s.succeeded),
            Parameter::int(P::IAMO_PUT1S_FAILED, self.put1s.failed),
            bytes(P::IAMO64_PUT_BYTES, sum(self.puts.bytes, self.put1s.bytes)),
            Parameter::ints(P::IAMO_PUT_MIN_BYTES, self.puts.min_bytes),
            Parameter::ints(P::IAMO_PUT_MAX_BYTES, self.puts.max_bytes),
            Parameter::ints(P::IAMO_GETS, self.gets.succeeded),
            Parameter::int(P::IAMO_GETS_FAILED, self.gets.failed),
            bytes(P::IAMO64_GET_BYTES, self.gets.bytes),
            Parameter::ints(P::IAMO_GET_MIN_BYTES, self.gets.min_bytes),
            Parameter::ints(P::IAMO_GET_MAX_BYTES, self.gets.max_bytes),
            Parameter::ints(P::IAMO_BROWSES, self.browses.succeeded),
            Parameter::int(P::IAMO_BROWSES_FAILED, self.browses.failed),
            bytes(P::IAMO64_BROWSE_BYTES, self.browses.bytes),
            Parameter::ints(P::IAMO_BROWSE_MIN_BYTES, self.browses.min_bytes),
            Parameter::ints(P::IAMO_BROWSE_MAX_BYTES, self.browses.max_bytes),
        ]
    }
}
