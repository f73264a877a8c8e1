//! The counters of a local queue, for RESET QSTATS, DISPLAY QSTATUS and performance events (IBM MQ, "Queue
//! depth events" and "Queue service interval events").
//!
//! Each performance event fires once and arms its opposite, regardless of the queue's attributes. The
//! opposite event then re-arms it. Enabling the queue-high event thus also yields a queue-low event when the
//! queue drains.

use std::ops::Bound;
use std::time::{Duration, Instant};

use mq_wire::Reason;
use mq_wire::pcf::ParameterId;
use mqsc::{Attribute, Attributes, DisplayedObject, Keyword, ObjectKind, Pattern, Value};
use store::Id;

use crate::manager::QueueManager;
use crate::monitoring::events::Event;
use crate::mqi::verb::Now;
use crate::queue::QueueObject;

/// The counters of a local queue.
#[derive(Debug, Default)]
pub(crate) struct QueueStats {
    /// The number of messages put since the reset. The next two fields are the number of messages retrieved
    /// and the peak depth in the same period.
    pub(crate) puts: u32,
    pub(crate) gets: u32,
    pub(crate) peak_depth: u64,
    reset_ms: u64,
    /// The time of the last put, in wall clock milliseconds.
    pub(crate) last_put_ms: Option<u64>,
    pub(crate) last_get_ms: Option<u64>,
    /// The short-term and long-term averages of the time that messages spent on the queue, in microseconds.
    pub(crate) time_on_queue: Option<(u64, u64)>,
    /// The armed events, or `None` to derive them from the queue's attributes.
    armed: Option<ArmedEvents>,
    /// The start of the service interval. Since then, the queue has had messages and no get has occurred.
    waiting_since: Option<Instant>,
}

/// The performance events that a queue can raise next.
#[derive(Debug, Clone, Copy)]
struct ArmedEvents {
    high: bool,
    low: bool,
    full: bool,
    /// The armed service interval event: HIGH, OK or NONE.
    service: Keyword,
}

impl ArmedEvents {
    fn from_attributes(attributes: &Attributes) -> Self {
        let on = |attribute| attributes.is(attribute, Keyword::ENABLED);
        Self {
            high: on(Attribute::QDPHIEV),
            low: on(Attribute::QDPLOEV),
            full: on(Attribute::QDPMAXEV),
            service: attributes.keyword(Attribute::QSVCIEV).unwrap_or(Keyword::NONE),
        }
    }
}

/// The attributes that control performance events. Altering any of them resets the armed events.
const EVENT_ATTRIBUTES: &[Attribute] = &[
    Attribute::QDEPTHHI,
    Attribute::QDEPTHLO,
    Attribute::QDPHIEV,
    Attribute::QDPLOEV,
    Attribute::QDPMAXEV,
    Attribute::QSVCIEV,
    Attribute::QSVCINT,
];

/// A queue operation that can raise a performance event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueueOperation {
    Put,
    Get,
    Full,
}

impl QueueStats {
    /// Resets the armed events if `attributes` includes one that controls them.
    pub(crate) fn on_alter(&mut self, attributes: &Attributes) {
        if EVENT_ATTRIBUTES.iter().any(|attribute| attributes.contains(*attribute)) {
            self.armed = None;
        }
    }

    fn reset(&mut self, now: Now, depth: u64) {
        (self.puts, self.gets, self.peak_depth, self.reset_ms) = (0, 0, depth, now.wall_ms);
    }

    /// Counts a put.
    pub(crate) fn record_put(&mut self, now: Now, depth: u64) {
        self.puts = self.puts.saturating_add(1);
        self.peak_depth = self.peak_depth.max(depth);
        self.last_put_ms = Some(now.wall_ms);
    }
}

/// Returns the moving averages, updated for a message that was on the queue for `us` microseconds.
fn update_averages(before: Option<(u64, u64)>, us: u64) -> (u64, u64) {
    let weighted = |average: u64, weight: u64| (average * (weight - 1) + us) / weight;
    before.map_or((us, us), |(short, long)| (weighted(short, 8), weighted(long, 256)))
}

impl QueueManager {
    /// Updates message ages and performance events after a put, which may be uncommitted.
    /// [`QueueStats::record_put`] has already counted it.
    pub(crate) fn monitor_put(&mut self, now: Now, number: u64, id: Id) {
        self.ages.record_arrival(now, id);
        self.raise_performance_events(now, number, QueueOperation::Put);
    }

    /// Updates the counters and performance events after gets, which may be uncommitted.
    pub(crate) fn monitor_gets(&mut self, now: Now, number: u64, ids: impl Iterator<Item = Id>) {
        let Some(object) = self.directory.get_mut(number) else { return };
        let is_monitored = self.monitoring.queue_monitoring.is_on(object.attrs.monitoring);
        let Some(QueueStats { gets, last_get_ms, time_on_queue, .. }) =
            object.local.as_deref_mut().map(|local| &mut local.stats)
        else {
            return;
        };
        for id in ids {
            *gets = gets.saturating_add(1);
            if is_monitored && let Some(us) = self.ages.age(now, id) {
                *time_on_queue = Some(update_averages(*time_on_queue, us));
            }
        }
        *last_get_ms = Some(now.wall_ms);
        self.raise_performance_events(now, number, QueueOperation::Get);
    }

    /// Raises the queue-full event, if armed, after a put found the queue full.
    pub(crate) fn monitor_queue_full(&mut self, now: Now, number: u64) {
        self.raise_performance_events(now, number, QueueOperation::Full);
    }

    /// Returns the queue's effective MONQ level.
    pub(crate) fn monitoring_level(&self, object: &QueueObject) -> Keyword {
        let inherited = self.qmgr_definition.attributes.keyword(Attribute::MONQ).unwrap_or(Keyword::OFF);
        match object.definition.attributes.keyword(Attribute::MONQ) {
            _ if inherited == Keyword::NONE => Keyword::NONE,
            Some(Keyword::QMGR) | None => inherited,
            Some(own) => own,
        }
    }

    /// Raises the depth and service interval events that a change to the queue triggers.
    fn raise_performance_events(&mut self, now: Now, number: u64, change: QueueOperation) {
        if !self.monitoring.performance {
            return;
        }
        let Some(object) = self.directory.get_mut(number) else { return };
        let since_ms = self.started_ms.max(object.definition.created_ms);
        let (attributes, depth_max) = (&object.definition.attributes, object.attrs.max_depth);
        let Some(local) = object.local.as_deref_mut() else { return };
        let (depth, stats) = (local.depth(), &mut local.stats);
        let mut armed = stats.armed.unwrap_or_else(|| ArmedEvents::from_attributes(attributes));
        let percent = |attribute| {
            let percent = u64::try_from(attributes.int(attribute).unwrap_or_default()).unwrap_or_default();
            percent * depth_max
        };
        let mut reasons = Vec::new();
        match change {
            QueueOperation::Put if armed.high && depth * 100 >= percent(Attribute::QDEPTHHI) => {
                (armed.high, armed.low, armed.full) = (false, true, true);
                reasons.push(Reason::Q_DEPTH_HIGH);
            }
            QueueOperation::Get if armed.low && depth * 100 <= percent(Attribute::QDEPTHLO) => {
                (armed.high, armed.low, armed.full) = (true, false, true);
                reasons.push(Reason::Q_DEPTH_LOW);
            }
            QueueOperation::Full if armed.full => {
                (armed.low, armed.full) = (true, false);
                reasons.push(Reason::Q_FULL);
            }
            _ => {}
        }
        let interval = attributes.int(Attribute::QSVCINT).unwrap_or_default().try_into().unwrap_or_default();
        let waited = stats.waiting_since.map(|since| now.instant.saturating_duration_since(since));
        let is_late = waited.map(|waited| waited > Duration::from_millis(interval));
        match (change, armed.service, is_late) {
            (QueueOperation::Put, ..) if depth <= 1 => stats.waiting_since = Some(now.instant),
            (QueueOperation::Put | QueueOperation::Get, Keyword::HIGH, Some(true)) => {
                armed.service = Keyword::OK;
                reasons.push(Reason::Q_SERVICE_INTERVAL_HIGH);
            }
            (QueueOperation::Get, Keyword::OK, Some(false)) => {
                armed.service = Keyword::HIGH;
                reasons.push(Reason::Q_SERVICE_INTERVAL_OK);
            }
            _ => {}
        }
        if change == QueueOperation::Get {
            stats.waiting_since = (depth > 0).then_some(now.instant);
        }
        stats.armed = Some(armed);
        let name = object.definition.queue_name();
        let mut events = Vec::new();
        for reason in reasons {
            let event =
                Event::new(Attribute::PERFMEV, reason).chars(ParameterId::CA_BASE_OBJECT_NAME, name.0);
            let counters = stats.to_parameters(now, since_ms);
            events.push(counters.into_iter().fold(event, |event, (id, value)| event.int(id, value)));
            stats.reset(now, depth);
        }
        for event in events {
            self.raise_event(event);
        }
    }

    /// Runs RESET QSTATS, which returns the counters of the matching local queues and resets them.
    pub(crate) fn reset_queue_stats(&mut self, now: Now, pattern: &Pattern) -> Vec<DisplayedObject> {
        let (Pattern::Specific(first) | Pattern::Generic(first)) = pattern;
        let matching = self.directory.iter_from(Bound::Included(first.queue()));
        let matching = matching.take_while(|object| pattern.matches(object.definition.name));
        let matching = matching.filter(|object| self.may_reset(object.definition.name));
        let numbers: Vec<u64> = matching.map(QueueObject::number).collect();
        let (kind, mut counters) = (ObjectKind::QueueStatistics, Vec::new());
        for number in numbers {
            let Some(object) = self.directory.get_mut(number) else { continue };
            let since_ms = self.started_ms.max(object.definition.created_ms);
            let Some(local) = object.local.as_deref_mut() else { continue };
            let attribute = |(id, value): (ParameterId, i32)| {
                Some((mqsc::row_by_selector(kind, id.0)?.attribute(), Value::Int(value)))
            };
            let attributes =
                local.stats.to_parameters(now, since_ms).into_iter().filter_map(attribute).collect();
            counters.push(DisplayedObject { kind, name: object.definition.name, attributes });
            let depth = local.depth();
            local.stats.reset(now, depth);
        }
        counters
    }
}

impl QueueStats {
    /// Returns the counters as PCF parameter ids and values.
    fn to_parameters(&self, now: Now, since_ms: u64) -> [(ParameterId, i32); 4] {
        let seconds = now.wall_ms.saturating_sub(self.reset_ms.max(since_ms)) / 1_000;
        let number = |value: u64| i32::try_from(value).unwrap_or(i32::MAX);
        [
            (ParameterId::IA_TIME_SINCE_RESET, number(seconds)),
            (ParameterId::IA_HIGH_Q_DEPTH, number(self.peak_depth)),
            (ParameterId::IA_MSG_ENQ_COUNT, number(self.puts.into())),
            (ParameterId::IA_MSG_DEQ_COUNT, number(self.gets.into())),
        ]
    }
}
